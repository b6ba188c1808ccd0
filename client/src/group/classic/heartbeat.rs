//! The Heartbeat requests of the classic protocol.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use weir_protocol::messages::HeartbeatRequest;

use super::verdict;
use crate::cluster::{Backoff, deadline};
use crate::group::shared::{End, Shared};
use crate::{Error, ErrorCode, Result};

/// Keeps one generation's session alive, and signals `rebalancing` when the coordinator asks the members to join again.
/// Like Java's consumer, a member whose heartbeats fail for a whole session looks for its coordinator again, and keeps its
/// partitions until the coordinator says otherwise.
pub(super) async fn run(
    shared: Arc<Shared>,
    member_id: String,
    generation: i32,
    rebalancing: Arc<Notify>,
) -> End {
    let settings = &shared.settings;
    let request = HeartbeatRequest {
        group_id: settings.group_id.clone(),
        generation_id: generation,
        member_id,
        group_instance_id: settings.instance_id.clone(),
        ..Default::default()
    };
    let mut backoff = Backoff::new(shared.cluster.config());
    let mut expiry = deadline(settings.session_timeout);
    let mut pause = settings.heartbeat_interval;
    loop {
        let beat = async {
            sleep(pause).await;
            send(&shared, request.clone()).await
        };
        let Ok(result) = timeout_at(expiry, beat).await else {
            shared.coordinator.forget();
            expiry = deadline(settings.session_timeout);
            continue;
        };
        match result {
            Ok(()) => {}
            Err(error) if error.code() == Some(ErrorCode::REBALANCE_IN_PROGRESS) => rebalancing.notify_one(),
            Err(error) => {
                tracing::debug!(%error, "a heartbeat failed");
                if let Some(end) = verdict(&shared, error.clone()) {
                    return end;
                }
                pause = shared.after_failed_heartbeat(error, &mut backoff).min(settings.heartbeat_interval);
                continue;
            }
        }
        backoff.reset();
        (expiry, pause) = (deadline(settings.session_timeout), settings.heartbeat_interval);
    }
}

/// Completes when the coordinator has been silent for a session timeout. A JoinGroup may rightly take minutes, so without this
/// a coordinator whose host died would go unnoticed for as long.
pub(super) async fn probe(shared: &Shared) -> Error {
    let (settings, mut contact) = (&shared.settings, Instant::now());
    loop {
        sleep(settings.session_timeout / 3).await;
        let request = HeartbeatRequest {
            group_id: settings.group_id.clone(),
            generation_id: shared.generation().unwrap_or(-1),
            member_id: shared.member_id(),
            ..Default::default()
        };
        match send(shared, request).await {
            Err(error) if error.is_retriable() => {
                if contact.elapsed() >= settings.session_timeout {
                    return error;
                }
            }
            _ => contact = Instant::now(),
        }
    }
}

async fn send(shared: &Shared, request: HeartbeatRequest) -> Result<()> {
    let response = shared.coordinator.call_within(shared.heartbeat_timeout(), |_| request).await?;
    shared.coordinator.check(response.error_code, "sending a heartbeat to", None)
}
