//! A connection's SASL login, and its renewal before the session ends (KIP-368).

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;
use weir_net::sasl::client::Login;
use weir_protocol::messages::{ErrorCode, SaslAuthenticateRequest, SaslHandshakeRequest};

use crate::address::host_of;
use crate::{Connection, Error, Result};

/// The fraction of a SASL session's lifetime after which the connection authenticates again. It is larger than the fraction
/// of a token's lifetime after which the token is replaced.
const RENEW_AFTER: f64 = 0.85;
/// The longest session lifetime: about 30 years, which an [`Instant`] can hold.
const MAX_SESSION: Duration = Duration::from_secs(1 << 30);

impl Connection {
    /// Authenticates the connection with SASL, or renews its SASL session. No request may be in flight.
    pub async fn log_in(&mut self, login: &Login) -> Result<()> {
        let (address, mechanism) = (&self.writer.address, login.mechanism().name());
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
        let (mut exchange, message) =
            login.start(host_of(address), now_ms).await.map_err(|error| match error.is_retriable {
                true => Error::connection(address, io::Error::other(error.reason)),
                false => Error::Authentication { address: address.clone(), mechanism, reason: error.reason },
            })?;
        self.authenticate(mechanism, message, move |response: &[u8]| {
            exchange.step(response).map_err(|error| error.to_string())
        })
        .await
    }

    /// Like [`Connection::log_in`], with a custom SASL exchange: sends `message`, then passes each response to `step` and
    /// sends its result, until `step` returns `None`.
    pub async fn authenticate(
        &mut self,
        mechanism: &'static str,
        mut message: Vec<u8>,
        mut step: impl FnMut(&[u8]) -> Result<Option<Vec<u8>>, String>,
    ) -> Result<()> {
        let address = self.writer.address.clone();
        let refused = |reason: String| Error::Authentication { address: address.clone(), mechanism, reason };
        let handshake = self.call(|_| SaslHandshakeRequest { mechanism: mechanism.to_owned() }).await?;
        match handshake.error_code {
            ErrorCode::NONE => {}
            ErrorCode::UNSUPPORTED_SASL_MECHANISM => {
                return Err(refused(format!(
                    "the listener supports only {:.200}; set sasl.mechanism",
                    handshake.mechanisms.join(", ")
                )));
            }
            code => {
                return Err(refused(format!(
                    "{code}; the listener may not use SASL, so check security.protocol"
                )));
            }
        }
        loop {
            let began = Instant::now();
            let response =
                self.call(|_| SaslAuthenticateRequest { auth_bytes: message, ..Default::default() }).await?;
            if !response.error_code.is_ok() {
                let reason = response.error_message.unwrap_or_else(|| response.error_code.to_string());
                return Err(refused(format!("{reason:.500}")));
            }
            match step(&response.auth_bytes).map_err(refused)? {
                Some(next) => message = next,
                None => {
                    let lifetime = u64::try_from(response.session_lifetime_ms)
                        .ok()
                        .filter(|ms| *ms > 0)
                        .map(Duration::from_millis);
                    self.writer.renew_at =
                        lifetime.map(|it| began + it.mul_f64(RENEW_AFTER).min(MAX_SESSION));
                    return Ok(());
                }
            }
        }
    }
}
