//! Sends a command to the share coordinator of its key, which may be on another broker, including an Apache
//! Kafka broker.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use weir_budget::Holder;
use weir_coordinator::partition_for;
use weir_coordinator::share::{ShareKey, ShareState, StateCommand};
use weir_protocol::messages::*;

use super::{SHARE_STATE_TOPIC, ShareStates};
use crate::coordinators::runtime::coordinator_of;
use crate::net::peer::{PeerError, Peers, Turn};
use crate::replica::COMMIT_TIMEOUT;
use crate::replica::share::PartitionId;

/// How many commands of one request are under way at a time.
pub(crate) const CONCURRENT_CALLS: usize = 8;
/// The memory for a call to another broker while it waits for a connection.
const WAITING_CALL_BYTES: usize = 1024;
/// The additional memory for a call to another broker's share coordinator once the call has a connection.
const REMOTE_CALL_BYTES: usize = 6 * 1024;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

type Outcome = Result<ShareState, ErrorCode>;

impl ShareStates {
    /// The memory in bytes for one call to the share coordinator, not counting its state batches.
    pub(crate) fn call_bytes(&self, group_id: &str) -> usize {
        768 + 3 * group_id.len() + self.peers().map_or(0, |_| WAITING_CALL_BYTES)
    }

    /// Sends a command to the share coordinator, and retries it until `deadline` while that coordinator is moving or
    /// unavailable.
    pub(crate) async fn call(
        &self,
        key: &ShareKey,
        command: &StateCommand,
        deadline: Option<Instant>,
    ) -> Outcome {
        let mut backoff = FIRST_BACKOFF;
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            match self.call_once(key, command).await {
                Err(code) if code.is_retriable() && code != ErrorCode::FENCED_LEADER_EPOCH => {
                    tokio::time::sleep(backoff).await
                }
                outcome => return outcome,
            }
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
        Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// Runs a command for each of a group's partitions, and returns the outcomes in their order.
    pub(crate) async fn call_all(
        &self,
        group_id: &Arc<str>,
        partitions: &[PartitionId],
        command: impl Fn(PartitionId) -> StateCommand,
    ) -> Vec<Outcome> {
        let deadline = Some(Instant::now() + COMMIT_TIMEOUT);
        let call = |index: usize| {
            let (key, command) = (ShareKey::new(group_id, partitions[index]), command(partitions[index]));
            async move { self.call(&key, &command, deadline).await }
        };
        stream::iter(0..partitions.len()).map(call).buffered(CONCURRENT_CALLS).collect().await
    }

    async fn call_once(&self, key: &ShareKey, command: &StateCommand) -> Outcome {
        if matches!(command, StateCommand::Summarize | StateCommand::Delete)
            && self.partition_count().is_none()
        {
            return Ok(ShareState::default());
        }
        let Some(peers) = self.peers() else { return self.run_here(key, command).await };
        let node_id = coordinator_of(&self.services.image.load(), SHARE_STATE_TOPIC, &key.to_string());
        let Some(node_id) = node_id.filter(|id| *id != self.coordinator.node_id) else {
            return self.run_here(key, command).await;
        };
        // Writes to one partition of the share state topic stall together, so they share one lane (a dedicated connection)
        // to the coordinator.
        let lane = partition_for(&key.to_string(), self.partition_count().map_or(1, |it| it.max(1) as i32));
        let call = Box::pin(call_in_turn(peers, (node_id, lane as u64), key, command));
        debug_assert!(size_of_val(&*call) <= WAITING_CALL_BYTES, "{}", size_of_val(&*call));
        call.await.unwrap_or_else(|error| {
            if let Some(suppressed) = self.services.telemetry.group_log.allow() {
                tracing::warn!(
                    broker = node_id,
                    suppressed,
                    "a request to a share coordinator failed, will retry: {error}"
                );
            }
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
        })
    }
}

async fn call_in_turn(
    peers: &Peers,
    (node_id, lane): (i32, u64),
    key: &ShareKey,
    command: &StateCommand,
) -> Result<Outcome, PeerError> {
    let turn = peers.turn(node_id, lane, CALL_TIMEOUT).await?;
    let holder = Holder::new("share state request", node_id as u64);
    let _lease = peers.dialer().messages().try_lease(REMOTE_CALL_BYTES as u64, holder)?;
    let call = Box::pin(call_remote(&turn, key, command));
    debug_assert!(size_of_val(&*call) <= REMOTE_CALL_BYTES, "{}", size_of_val(&*call));
    call.await
}

async fn call_remote(turn: &Turn<'_>, key: &ShareKey, command: &StateCommand) -> Result<Outcome, PeerError> {
    // This macro sends a request of any of the five share state APIs, which all wrap a partition in the same topic
    // structure.
    macro_rules! exchange {
        ($request:ident, $topic:ident, $partition:expr) => {{
            let topics =
                vec![$topic { topic_id: key.topic_id, partitions: vec![$partition], ..Default::default() }];
            let request = $request { group_id: key.group_id.to_string(), topics, ..Default::default() };
            let mut response = turn.call(&request, CALL_TIMEOUT).await?;
            let result = response.results.pop().and_then(|mut topic| topic.partitions.pop());
            result.ok_or_else(|| PeerError::Protocol("the response has no partition".to_owned()))?
        }};
    }
    let (partition, mut state) = (key.partition, ShareState::default());
    let code = match *command {
        StateCommand::Initialize(state_epoch, start_offset) => {
            let data = InitializePartitionData { partition, state_epoch, start_offset, ..Default::default() };
            exchange!(InitializeShareGroupStateRequest, InitializeStateData, data).error_code
        }
        StateCommand::Read(leader_epoch) => {
            let data = ReadPartitionData { partition, leader_epoch, ..Default::default() };
            let result = exchange!(ReadShareGroupStateRequest, ReadStateData, data);
            (state.state_epoch, state.start_offset) = (result.state_epoch, result.start_offset);
            state.batches = result.state_batches.iter().map(Into::into).collect();
            result.error_code
        }
        StateCommand::Write(ShareState {
            state_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count,
            ref batches,
            ..
        }) => {
            let state_batches = batches.iter().map(Into::into).collect();
            let data = WritePartitionData {
                partition,
                state_epoch,
                leader_epoch,
                start_offset,
                delivery_complete_count,
                state_batches,
                ..Default::default()
            };
            exchange!(WriteShareGroupStateRequest, WriteStateData, data).error_code
        }
        StateCommand::Delete => {
            let data = DeletePartitionData { partition, ..Default::default() };
            exchange!(DeleteShareGroupStateRequest, DeleteStateData, data).error_code
        }
        StateCommand::Summarize => {
            let data = SummaryPartitionData { partition, ..Default::default() };
            let result = exchange!(ReadShareGroupStateSummaryRequest, ReadStateSummaryData, data);
            (state.leader_epoch, state.start_offset) = (result.leader_epoch, result.start_offset);
            state.delivery_complete_count = result.delivery_complete_count;
            result.error_code
        }
    };
    Ok(if code.is_ok() { Ok(state) } else { Err(code) })
}
