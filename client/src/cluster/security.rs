//! The TLS stores and the SASL credentials of a client's configuration.

use std::io;

use weir_net::sasl::client::Login;
use weir_net::tls::ClientTls;
use weir_rpc::{Address, Connection};

use crate::config::TokenCallback;
use crate::{ClientConfig, Error, Result, SecurityProtocol};

/// Reads the trust store and the key store, if `security.protocol` asks for TLS.
pub(super) fn load_tls(config: &ClientConfig) -> Result<Option<ClientTls>> {
    match (config.security_protocol, config.tls.settings.first()) {
        (SecurityProtocol::Plaintext, Some(property)) => Err(Error::config(
            property,
            "it configures TLS, but security.protocol is PLAINTEXT; set that to SSL or SASL_SSL",
        )),
        (protocol, _) if !protocol.uses_tls() => Ok(None),
        _ => ClientTls::load(&config.tls.resolve()?)
            .map(Some)
            .map_err(|error| Error::config(error.property, error.reason)),
    }
}

/// Loads and checks the client's SASL credentials, if `security.protocol` uses SASL.
pub(super) fn load_login(config: &ClientConfig) -> Result<Option<Login>> {
    let settings = &config.sasl.0;
    match config.security_protocol.uses_sasl() {
        true if config.token_callback.is_some() => Ok(None),
        false if config.token_callback.is_some() => Err(Error::config(
            "security.protocol",
            "a token callback is set, so it must be SASL_SSL or SASL_PLAINTEXT",
        )),
        true => Login::new(settings)
            .map(Some)
            .map_err(|reason| Error::config("SASL configuration", explain(reason))),
        false if config.security_protocol == SecurityProtocol::Plaintext && settings.has_credentials() => {
            Err(Error::config(
                "security.protocol",
                "SASL credentials are set, so it must be SASL_SSL or SASL_PLAINTEXT",
            ))
        }
        false => Ok(None),
    }
}

/// Replaces the error for Amazon MSK's IAM settings with advice. Those settings name Java classes, which no
/// built-in mechanism replaces.
fn explain(reason: String) -> String {
    if !reason.contains("software.amazon.msk.") && !reason.contains("AWS_MSK_IAM") {
        return reason;
    }
    "Amazon MSK's IAM authentication needs a token from an AWS signer, which weir does not include; replace the sasl.* properties \
     with sasl.mechanism=OAUTHBEARER and sasl.oauthbearer.token.endpoint.url=file:PATH, or set an OAuth token callback"
        .to_owned()
}

/// Authenticates with a token from the application. No request may be in flight.
pub(super) async fn log_in_with_token(
    connection: &mut Connection,
    address: &Address,
    callback: &TokenCallback,
) -> Result<()> {
    let mechanism = "OAUTHBEARER";
    let token = callback.token().await.map_err(|reason| {
        let reason = reason.replace(char::is_control, " ");
        weir_rpc::Error::connection(address, io::Error::other(format!("the token callback failed: {reason}")))
    })?;
    let message = token.message().map_err(|reason| Error::Authentication {
        address: address.clone(),
        mechanism,
        reason,
    })?;
    let step = |response: &[u8]| match response {
        [] => Ok(None),
        _ => Err(format!("the token was refused: {:.200}", String::from_utf8_lossy(response))),
    };
    Ok(connection.authenticate(mechanism, message, step).await?)
}
