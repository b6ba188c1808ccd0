//! The task of a share partition: reads its state, writes its changes one update at a time, and expires its locks.
//!
//! Requests only change memory and wait, so one that is cancelled leaves nothing half done.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_coordinator::share::{ShareKey, SharePartition, StateCommand};
use weir_metadata::properties::OffsetReset;
use weir_protocol::messages::ErrorCode;

use super::dead_letters;
use crate::broker::Broker;
use crate::replica::Partition;
use crate::replica::remote::find_timestamp;
use crate::replica::share::{PartitionId, Session, ShareLeader, ShareLeaders};
use crate::runtime::now_ms;

/// How often a share partition checks for expired record locks. No lock is shorter than this, so the timer need not be
/// notified of new locks.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The bytes that Tokio allocates for a task in addition to its future.
const TASK_BYTES: usize = 512;

/// Opens the share partition of a partition that this broker leads. Returns `None` if no memory is available.
pub(crate) fn open(
    broker: &Arc<Broker>,
    session: &Session,
    id: PartitionId,
    led: (Arc<Partition>, i32),
) -> Option<Arc<ShareLeader>> {
    fn size_of_future<A, B, C, F>(_: fn(A, B, C) -> F) -> usize {
        size_of::<F>()
    }
    let bytes = ShareLeaders::ENTRY_BYTES
        + TASK_BYTES
        + size_of_future(drive)
        + broker.coordinators.share_states.call_bytes(session.group_id());
    let leaders = &broker.replicas.share_leaders;
    let start = |leader| drop(tokio::spawn(drive(Arc::clone(broker), leader, Arc::clone(&leaders.tasks))));
    let leader = leaders.open(ShareKey::new(session.group_id(), id), led, (session, bytes as u64), start);
    if leader.is_none() {
        lacks_memory(broker);
    }
    leader
}

fn lacks_memory(broker: &Broker) {
    broker.telemetry.state_refused("memory.budget.bytes", &"no memory to open a share partition");
}

async fn drive(broker: Arc<Broker>, leader: Arc<ShareLeader>, _counted: Arc<()>) {
    let code = tokio::select! {
        Err(code) = persist(&broker, &leader) => code,
        Err(_) = expire_locks(&broker, &leader) => return,
        Err(_) = dead_letters::run(&broker, &leader) => return,
        // Wait for a version of the share state that is never reached, so that the wait ends only when the share partition
        // is closed.
        _ = leader.written(u64::MAX) => return,
    };
    let is_fenced = matches!(
        code,
        ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH | ErrorCode::NOT_LEADER_OR_FOLLOWER
    );
    if !is_fenced && let Some(suppressed) = broker.telemetry.group_log.allow() {
        let (group, partition) = (format!("{:.256}", leader.key.group_id), leader.partition());
        tracing::warn!(
            ?group,
            suppressed,
            "cannot read or write the share state of {}: {code}",
            partition.name()
        );
    }
    let code = if is_fenced { ErrorCode::NOT_LEADER_OR_FOLLOWER } else { ErrorCode::UNKNOWN_SERVER_ERROR };
    broker.replicas.share_leaders.close_if_finished(&leader, Some(code));
}

async fn expire_locks(broker: &Broker, leader: &Arc<ShareLeader>) -> Result<Infallible, ErrorCode> {
    loop {
        let deadline_ms = leader.inspect(SharePartition::next_deadline_ms)?.flatten().unwrap_or(i64::MAX);
        tokio::time::sleep(
            Duration::from_millis((deadline_ms - leader.now_ms()).max(1) as u64).min(CHECK_EVERY),
        )
        .await;
        if leader.now_ms() >= deadline_ms {
            let settings = broker.coordinators.groups.configs().delivery(&leader.key.group_id);
            leader.change(&settings, |records, context| records.expire(context.now_ms, &settings))?;
        }
        broker.replicas.share_leaders.close_if_finished(leader, None);
    }
}

async fn persist(broker: &Broker, leader: &ShareLeader) -> Result<Infallible, ErrorCode> {
    let state_epoch = load(broker, leader).await?;
    loop {
        let Some((version, Some(mut update))) =
            leader.inspect(|records| (records.version(), records.unwritten()))?
        else {
            leader.dirty.notified().await;
            continue;
        };
        (update.state_epoch, update.leader_epoch) = (state_epoch, leader.epoch);
        let deadline = Some(Instant::now() + CHECK_EVERY);
        match broker.coordinators.share_states.call(&leader.key, &StateCommand::Write(update), deadline).await
        {
            // Retry the write of share state: the coordinator may lack memory, and later acknowledgements can make the state
            // smaller.
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE) => continue,
            outcome => drop(outcome?),
        }
        leader
            .change(&broker.coordinators.groups.configs().delivery(&leader.key.group_id), |records, _| {
                records.written(version)
            })?;
        leader.progress.notify_waiters();
    }
}

/// Loads the share partition's state from the share coordinator, and returns the state epoch.
async fn load(broker: &Broker, leader: &ShareLeader) -> Result<i32, ErrorCode> {
    loop {
        let mut stored = broker
            .coordinators
            .share_states
            .call(&leader.key, &StateCommand::Read(leader.epoch), None)
            .await?;
        if stored.start_offset < 0 {
            // The share partition's initial state is written before any delivery, or the next leader could begin after
            // records that are still in flight.
            stored.start_offset = first_offset(broker, leader).await?;
            (stored.leader_epoch, stored.delivery_complete_count) = (leader.epoch, 0);
            broker
                .coordinators
                .share_states
                .call(&leader.key, &StateCommand::Write(stored.clone()), None)
                .await?;
        }
        if leader.loaded(SharePartition::new(&stored, stored.start_offset)) {
            leader.progress.notify_waiters();
            return Ok(stored.state_epoch);
        }
        drop(stored);
        lacks_memory(broker);
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// The offset at which a new share partition starts, according to `share.auto.offset.reset`.
async fn first_offset(broker: &Broker, leader: &ShareLeader) -> Result<i64, ErrorCode> {
    let partition = &leader.partition();
    let latest = partition.high_watermark().get();
    match broker.coordinators.groups.configs().offset_reset(&leader.key.group_id) {
        OffsetReset::Earliest => Ok(partition.log_start_offset().get()),
        OffsetReset::ByDuration(age_ms) => {
            let (reads, timestamp) = (
                broker.replicas.remote.as_ref().map(|it| &*it.reads),
                now_ms().saturating_sub(age_ms).max(0),
            );
            let found = Box::pin(find_timestamp(
                &broker.replicas.lookups,
                reads,
                partition,
                Some(timestamp),
                0,
                Instant::now() + LOOKUP_TIMEOUT,
            ));
            Ok(found
                .await
                .map_err(|_| ErrorCode::OFFSET_NOT_AVAILABLE)?
                .map_or(latest, |(it, _)| it.offset.min(latest)))
        }
        _ => Ok(latest),
    }
}
