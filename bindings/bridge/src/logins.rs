//! The logins that each wait for an OAUTHBEARER token of their own, which a thread of the binding supplies.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::OAuthToken;
use crate::request::deadline;

/// The queue has at most one login for each connection that is being opened or reauthenticated.
#[derive(Default)]
pub(crate) struct Logins {
    waiting: Mutex<VecDeque<oneshot::Sender<OAuthToken>>>,
    added: Condvar,
}

impl Logins {
    pub(crate) async fn token(&self) -> Result<OAuthToken, String> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            waiting.retain(|login| !login.is_closed());
            waiting.push_back(sender);
        }
        self.added.notify_one();
        receiver.await.map_err(|_| "the consumer is closed".to_owned())
    }

    /// Blocks for up to `slice`, and returns whether a login is waiting.
    pub(crate) fn wait(&self, slice: Duration) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.retain(|login| !login.is_closed());
        self.added.wait_while_until(&mut waiting, |waiting| waiting.is_empty(), deadline(slice).into_std());
        !waiting.is_empty()
    }

    /// Gives `token` to the login that has waited longest.
    pub(crate) fn answer(&self, token: OAuthToken) {
        if let Some(login) = self.waiting.lock().pop_front() {
            let _ = login.send(token);
        }
    }
}
