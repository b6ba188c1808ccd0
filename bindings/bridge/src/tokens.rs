//! Keeps the application's OAUTHBEARER token, so that connections can log in while the application is busy.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::events::Events;
use crate::logins::Logins;
use crate::request::deadline;
use crate::{Event, OAuthToken};

/// The fraction of an OAUTHBEARER token's lifetime after which a new token is requested, as in Java and librdkafka.
const REFRESH_FACTOR: f64 = 0.8;
/// The pause after the application failed to get a token, as in librdkafka.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The shortest lifetime that is assumed for a token, so that tokens that arrive already expired are not requested in a busy
/// loop.
const MIN_LIFETIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Tokens {
    state: watch::Sender<State>,
    /// Set if each login asks for a token of its own. No token is kept then.
    pub(crate) logins: OnceLock<Logins>,
}

#[derive(Default)]
struct State {
    /// The current OAUTHBEARER token, and when it expires.
    token: Option<(OAuthToken, Instant)>,
    /// Why the application's last attempt to get a token failed.
    failure: Option<String>,
    /// When the application must be asked for the next OAUTHBEARER token, or `None` before it has responded to the first
    /// request for one.
    refresh_at: Option<Instant>,
}

impl Tokens {
    pub(crate) fn set(&self, token: Result<(OAuthToken, Duration), String>) {
        self.state.send_modify(|state| match token {
            Ok((token, lifetime)) => {
                let lifetime = lifetime.clamp(MIN_LIFETIME, Duration::from_secs(u32::MAX.into()));
                state.refresh_at = Some(deadline(lifetime.mul_f64(REFRESH_FACTOR)));
                (state.token, state.failure) = (Some((token, deadline(lifetime))), None);
            }
            Err(reason) => (state.failure, state.refresh_at) = (Some(reason), Some(deadline(RETRY_PAUSE))),
        });
    }

    /// Returns the current OAUTHBEARER token. If there is none, it waits until the application provides one.
    pub(crate) async fn get(self: Arc<Self>) -> Result<OAuthToken, String> {
        if let Some(logins) = self.logins.get() {
            return logins.token().await;
        }
        let mut changes = self.state.subscribe();
        loop {
            match &*changes.borrow_and_update() {
                State { token: Some((token, expiry)), .. } if Instant::now() < *expiry => {
                    return Ok(token.clone());
                }
                State { failure: Some(reason), .. } => return Err(reason.clone()),
                _ => {}
            }
            let _ = changes.changed().await;
        }
    }

    /// Asks the application for a new token whenever a refresh is due. It does not ask for the first token.
    pub(crate) async fn refresh(self: Arc<Self>, events: Arc<Events>) {
        let mut changes = self.state.subscribe();
        loop {
            let refresh_at = changes.borrow_and_update().refresh_at;
            if let Some(refresh_at) = refresh_at {
                tokio::select! {
                    _ = changes.changed() => continue,
                    () = sleep_until(refresh_at) => {
                        events.take_if(|event| matches!(event, Event::Token));
                        events.tell(Event::Token);
                    }
                }
            }
            let _ = changes.changed().await;
        }
    }
}
