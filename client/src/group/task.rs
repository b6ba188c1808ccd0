//! The consumer's background task for its group. It joins, and joins again whenever the membership is lost, until the
//! consumer closes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::failures::{REJOIN_PAUSE, is_denial};
use super::heartbeats::Heartbeats;
use super::shared::{End, Shared};
use super::topics::TopicWatch;
use super::{GroupProtocol, classic, commit, kip848, rebalance};
use crate::cluster::{Backoff, retry};
use crate::{Error, ErrorCode, Result};

/// The pause after an error that needs an operator, such as a missing ACL. The consumer recovers once that is fixed.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// The timeout for leaving the group. Leaving only saves the other members a session timeout, so it is not worth a long
/// wait.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(shared: Arc<Shared>) {
    let _leave = LeaveAtShutdown(shared.clone());
    let mut intent = shared.intent.clone();
    let aborted = async { drop(intent.wait_for(|intent| intent.is_aborted).await) };
    tokio::select! {
        biased;
        () = aborted => {}
        never = commit::periodically(&shared) => match never {},
        () = serve(&shared) => return,
    }
    shared.expel();
    leave(&shared, "the consumer was dropped").await;
}

async fn serve(shared: &Arc<Shared>) {
    let mut topics = TopicWatch::new(shared);
    loop {
        let mut heartbeats = Heartbeats::default();
        let end = participate(shared, &mut topics, &mut heartbeats).await;
        if let End::Departing = end {
            rebalance::release(shared).await;
            heartbeats.stop().await;
            shared.member.resume();
            shared.expel();
            leave(shared, "the consumer unsubscribed or closed").await;
            if finish_departure(shared) {
                return;
            }
            topics = TopicWatch::new(shared);
        } else {
            heartbeats.stop().await;
            shared.expel();
            recover(shared, end).await;
        }
    }
}

async fn participate(shared: &Arc<Shared>, topics: &mut TopicWatch, heartbeats: &mut Heartbeats) -> End {
    // Join only once the application polls. A member that does not poll would only keep partitions from the others.
    let ready = async {
        shared.until(|intent| intent.selector.is_some()).await;
        shared.member.polled().await;
    };
    if shared.unless_departing(ready).await.is_none() {
        return End::Departing;
    }
    let Err(end) = match shared.settings.protocol {
        GroupProtocol::Classic => classic::participate(shared, topics, heartbeats).await,
        GroupProtocol::Consumer => kip848::participate(shared, topics, heartbeats).await,
    };
    end
}

/// Gives up the partitions of a member that was expelled, and waits until it may join again.
async fn recover(shared: &Arc<Shared>, end: End) {
    let mut pause = Backoff::new(shared.cluster.config()).next_delay();
    if let End::Failed(error) = end {
        tracing::warn!(group = ?shared.settings.group_id, %error, "cannot participate in the group");
        let is_replaced = error.code() == Some(ErrorCode::FENCED_INSTANCE_ID);
        let subscriptions = shared.intent.borrow().subscriptions;
        drop(shared.member.suspend());
        shared.membership.send_modify(|membership| membership.failure = Some(error.clone()));
        let is_denied = is_denial(&error);
        shared.report_failure(error);
        if is_replaced {
            shared.set_member_id(String::new());
        }
        // A member that is denied access cannot leave the group, so it keeps its member id. With a new id, it would have to
        // wait for its former session to expire.
        if !is_denied {
            leave(shared, "the consumer failed").await;
        }
        if shared.is_hosted() {
            shared.unless_departing(shared.errors_delivered()).await;
        }
        rebalance::release(shared).await;
        if is_replaced && shared.follows_java() && shared.settings.protocol == GroupProtocol::Classic {
            // Java's consumer rejoins after being fenced if the application keeps polling, so do not wait for a new
            // `subscribe`.
            return;
        }
        if is_replaced {
            // A fenced static member waits for a new `subscribe`. Joining again would fence the other instance, which would
            // then do the same.
            shared.unless_departing(shared.until(|intent| intent.subscriptions > subscriptions)).await;
            return;
        }
        pause = if shared.is_hosted() { REJOIN_PAUSE } else { FAILURE_PAUSE };
    } else {
        rebalance::release(shared).await;
        if shared.settings.protocol == GroupProtocol::Consumer && shared.settings.instance_id.is_some() {
            // Leave the group before rejoining, because the coordinator may still hold this static member's
            // `group.instance.id` for its former membership.
            leave(shared, "the consumer lost its partitions").await;
        }
    }
    shared.unless_departing(sleep(pause)).await;
}

/// Marks the running `unsubscribe` or `close` as complete, and returns whether the consumer is closing.
fn finish_departure(shared: &Shared) -> bool {
    let intent = shared.intent.borrow();
    shared.membership.send_modify(|membership| {
        membership.departures = intent.departures;
        membership.is_subscribed = intent.selector.is_some();
        membership.last_valid = None;
        membership.topics = Arc::default();
        membership.failure = None;
    });
    intent.is_closing
}

/// Tells the coordinator that the member is gone. If that fails, its session expires.
pub(super) async fn leave(shared: &Shared, reason: &str) {
    let member_id = shared.member_id();
    if member_id.is_empty() {
        return;
    }
    let config = shared.cluster.config();
    let attempt = || leave_once(shared, &member_id, reason);
    let limit = LEAVE_TIMEOUT.min(config.request_timeout);
    let attempts = async {
        if !shared.is_hosted() {
            return retry(&shared.cluster, "leaving the group", attempt).await;
        }
        // Try to leave the group at most twice, because Java and librdkafka do not wait for a coordinator either. The second
        // attempt finds a coordinator that has moved.
        match attempt().await {
            Err(error) if error.is_retriable() => attempt().await,
            result => result,
        }
    };
    let result = timeout(limit, attempts).await;
    match result.unwrap_or_else(|_| Err(Error::timeout("leaving the group", limit, None))) {
        Ok(()) => tracing::debug!(group = ?shared.settings.group_id, reason, "left the group"),
        Err(error) => tracing::debug!(%error, "could not leave the group"),
    }
    shared.set_member_id(String::new());
}

async fn leave_once(shared: &Shared, member_id: &str, reason: &str) -> Result<()> {
    match shared.settings.protocol {
        GroupProtocol::Classic => classic::leave(shared, member_id, reason).await,
        GroupProtocol::Consumer => kip848::leave(shared, member_id).await,
    }
}

/// Leaves the group if the runtime shuts down first, as it does when `main` returns without `close`. Otherwise the program's next
/// run would wait for this member's session to expire. It blocks the shutdown for one attempt.
struct LeaveAtShutdown(Arc<Shared>);

impl Drop for LeaveAtShutdown {
    fn drop(&mut self) {
        let shared = &*self.0;
        let member_id = shared.member_id();
        // Do not try to leave after a `close` that timed out or was cancelled, because it has used up the time that the
        // application allows.
        if member_id.is_empty() || shared.intent.borrow().is_close_called {
            return;
        }
        let leave = || {
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
                return;
            };
            // Close the idle connections, because they are registered with the runtime that is shutting down and cannot be
            // reused.
            shared.cluster.close_idle();
            let limit = LEAVE_TIMEOUT.min(shared.cluster.config().request_timeout);
            let attempt = leave_once(shared, &member_id, "the consumer's runtime shut down");
            let result = runtime.block_on(async { timeout(limit, attempt).await });
            tracing::debug!(group = ?shared.settings.group_id, ?result, "tried to leave the group at shutdown");
            runtime.shutdown_background();
        };
        // Leave the group from a new thread, because a thread that is inside one Tokio runtime cannot run another.
        std::thread::scope(|scope| {
            let _ = std::thread::Builder::new().spawn_scoped(scope, leave).map(|thread| thread.join());
        });
    }
}
