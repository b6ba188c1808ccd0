//! Runs a protocol's heartbeats in a task of their own, and enforces `max.poll.interval.ms` there.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::shared::{End, Shared};
use super::task::leave;
use crate::Error;

/// The task that sends the heartbeats. Dropping this handle stops it.
#[derive(Debug, Default)]
pub(super) struct Heartbeats(Option<JoinHandle<End>>);

impl Heartbeats {
    /// Starts the heartbeat task. `beat` is the future that sends heartbeats until the membership ends.
    pub(super) fn start(&mut self, shared: &Arc<Shared>, beat: impl Future<Output = End> + Send + 'static) {
        let shared = shared.clone();
        *self = Self(Some(tokio::spawn(crate::origin::inherit(async move {
            let end = tokio::select! {
                biased;
                never = warn_of_delays(&shared) => match never {},
                end = beat => Some(end),
                () = stalled(&shared) => None,
            };
            shared.expel();
            // The membership has ended, so suspend delivery at once. No record may be delivered before the group's task has
            // handled that.
            drop(shared.member.suspend());
            if end.is_none() {
                tracing::warn!(
                    group = ?shared.settings.group_id,
                    "no poll within max.poll.interval.ms ({} ms); leaving the group until the next poll",
                    shared.settings.max_poll_interval.as_millis()
                );
                leave(&shared, "max.poll.interval.ms was exceeded").await;
            }
            end.unwrap_or(End::Lost)
        }))));
    }

    /// Completes when the membership has ended. Cancel-safe.
    pub(super) async fn ended(&mut self) -> End {
        let Some(task) = &mut self.0 else { return std::future::pending().await };
        let end = task.await;
        self.0 = None;
        end.unwrap_or(End::Failed(Error::Closed))
    }

    /// Fails with the reason if the consumer's group membership has ended.
    pub(super) async fn check(&mut self, shared: &Shared) -> Result<(), End> {
        if self.0.is_some() && shared.generation().is_none() { Err(self.ended().await) } else { Ok(()) }
    }

    /// Stops the heartbeat task. When this returns, that task no longer changes the membership.
    pub(super) async fn stop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
            self.ended().await;
        }
    }
}

impl Drop for Heartbeats {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

async fn stalled(shared: &Shared) {
    while let Some(left) = shared.settings.max_poll_interval.checked_sub(shared.member.since_last_poll()) {
        sleep(left.max(Duration::from_millis(1))).await;
    }
}

/// Warns when timers run late. Otherwise a session that expires because the application blocks the runtime
/// looks like a failure of the coordinator.
async fn warn_of_delays(shared: &Shared) -> Infallible {
    let session = shared.settings.session_timeout;
    let interval = (session / 10).max(Duration::from_millis(10));
    loop {
        let due = Instant::now() + interval;
        sleep(interval).await;
        let delay = due.elapsed();
        if delay > session / 2 {
            tracing::warn!(
                group = ?shared.settings.group_id,
                "no heartbeat could be sent for {} ms, and session.timeout.ms is {}: the Tokio runtime was blocked, or the \
                 process was suspended; move long synchronous calls to spawn_blocking",
                delay.as_millis(),
                session.as_millis()
            );
        }
    }
}
