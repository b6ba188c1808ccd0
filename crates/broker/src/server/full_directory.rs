//! Keeps the followers in a full log directory out of their ISRs, so that `acks=all` does not wait for them.
//!
//! Such a follower is assigned to the directory `LOST`, which makes the controller remove it from the ISR. It is then assigned
//! to its real directory again, and does not fetch until there is space. Its log stays open, so retention goes on.
//!
//! The controller does not check `min.insync.replicas` for such a removal, and equal disks fill together. The replicas of a
//! partition therefore take turns by the wall clock, so that each sees the ISR that the one before has left.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use weir_budget::Holder;
use weir_metadata::image::{Partition as PartitionState, directory_id};
use weir_metadata::properties::tiering::METADATA_TOPIC;

use super::offline_replicas::is_complete;
use crate::broker::{Broker, MemberRole};
use crate::cluster::directory_assignments::{ASSIGNMENT_BYTES, MAX_ASSIGNMENTS, request};
use crate::replica::disk::DiskQueues;
use crate::replica::follower::Assignment;
use crate::replica::follower::log_start::follow_log_start;
use crate::replica::{Partition, Topic};
use crate::runtime::now_ms;
use crate::runtime::task::block_in_place;

/// The name under which `/health` reports full directories.
const PROBLEM: &str = "full_log_dir";
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A full quota does not show in the free space, and one large batch can fail although much is free. Unless space was freed,
/// the followers therefore try again only after this time.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The time between two followers of a partition. Each asks to leave only in the first third of its time.
const TURN_MS: i64 = 1500;

/// Whether the replica's directory has no space for its records. The remote log's metadata can use the reserve file.
pub(super) fn lacks_space(partition: &Partition) -> bool {
    partition.disk.is_full.load(Relaxed) && partition.name().topic() != METADATA_TOPIC
}

/// Whether this broker is an in-sync follower, `acks=all` can succeed without it, and its turn has come.
fn leaves_isr(node_id: i32, topic: &Topic, state: &PartitionState, now_ms: i64) -> bool {
    let mut followers = state.replicas.iter().filter(|id| **id != state.leader);
    let turn = (now_ms / TURN_MS) as usize % followers.clone().count().max(1);
    followers.nth(turn) == Some(&node_id)
        && now_ms % TURN_MS < TURN_MS / 3
        && state.leader >= 0
        && state.isr.contains(&node_id)
        && state.isr.len() as i32 > topic.settings.load().config.min_insync_replicas
}

/// Runs until it is aborted.
pub(super) async fn run(broker: Arc<Broker>, member: Arc<MemberRole>) {
    tokio::join!(watch(&broker, &member), leave_isrs(&broker, &member), follow_log_starts(&broker, &member));
}

fn full_replicas(broker: &Broker) -> impl Iterator<Item = (Arc<Topic>, Arc<Partition>)> + Send {
    let is_any_full = broker.replicas.disks.all().iter().any(|it| it.is_full.load(Relaxed));
    let topics = if is_any_full { broker.replicas.topics.all() } else { Vec::new() };
    topics.into_iter().flat_map(|topic| {
        topic.partitions().into_iter().filter(|it| lacks_space(it)).map(move |it| (Arc::clone(&topic), it))
    })
}

async fn leave_isrs(broker: &Broker, member: &MemberRole) {
    let (channel, node_id) = (member.cluster.link.channel("full-directory"), broker.node.id);
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let mut replicas = full_replicas(broker).peekable();
        while replicas.peek().is_some() {
            let (bytes, holder) =
                ((MAX_ASSIGNMENTS * ASSIGNMENT_BYTES) as u64, Holder::new("full replicas", 0));
            let Ok(_lease) = broker.memory.budgets.controller.try_lease(bytes, holder) else { break };
            let (image, now_ms) = (broker.image(), now_ms());
            let leaving = replicas.by_ref().filter_map(|(topic, partition)| {
                let state = image.topics().partition(topic.id, partition.index())?;
                leaves_isr(node_id, &topic, state, now_ms)
                    .then(|| (topic.id, partition.index(), directory_id::LOST))
            });
            let request =
                request(node_id, member.cluster.broker_epoch(), leaving.take(MAX_ASSIGNMENTS).collect());
            if !request.directories.is_empty() {
                // A failed request is not repeated, because the ISR or the leader may have changed by then.
                let _ = channel.call(&request, Duration::from_millis(TURN_MS as u64 * 2 / 3)).await;
            }
        }
    }
}

async fn follow_log_starts(broker: &Broker, member: &MemberRole) {
    let (peers, node_id) = (member.cluster.peers.for_fetchers(), broker.node.id);
    loop {
        let began = Instant::now();
        for (topic, partition) in full_replicas(broker) {
            let assignment = match broker.image().topics().partition(topic.id, partition.index()) {
                Some(state) if state.leader >= 0 && state.leader != node_id => Assignment {
                    partition,
                    leader: state.leader,
                    leader_epoch: state.leader_epoch,
                    is_electable: is_complete(state, node_id),
                },
                _ => continue,
            };
            follow_log_start(&assignment, &peers, node_id).await;
        }
        tokio::time::sleep(Duration::from_secs(1) + 4 * began.elapsed()).await;
    }
}

async fn watch(broker: &Broker, member: &MemberRole) {
    let disks = broker.replicas.disks.all();
    // For each full directory: since when it is full, and the least free bytes since then.
    let mut shortages = vec![None::<(Instant, u64)>; disks.len()];
    loop {
        for (disk, shortage) in disks.iter().zip(&mut shortages) {
            let (dir, was_full) = (disk.dir(), disk.is_full.load(Relaxed));
            let is_full = if was_full {
                let free = block_in_place(|| dir.space_bytes()).map_or(0, |(_, free)| free);
                let (since, least_free) = shortage.get_or_insert((Instant::now(), free));
                *least_free = free.min(*least_free);
                dir.is_nearly_full() || (free == *least_free && since.elapsed() < RETRY_AFTER)
            } else {
                *shortage = None;
                dir.is_nearly_full()
                    && broker.replicas.logs.any_log(|it| it.is_read_only() && Arc::ptr_eq(it.log_dir(), dir))
            };
            if is_full != was_full && dir.is_online() {
                block_in_place(|| apply(broker, member, disk, is_full));
            }
        }
        report(broker);
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

fn apply(broker: &Broker, member: &MemberRole, disk: &Arc<DiskQueues>, is_full: bool) {
    // The lock's holder may be waiting for a hung directory. The next check tries again.
    let Some(switches) = broker.metadata.apply_lock.try_lock_for(CHECK_EVERY) else { return };
    let (image, node_id) = (broker.image(), broker.node.id);
    disk.is_full.store(is_full, Relaxed);
    for topic in broker.replicas.topics.all() {
        for partition in topic.partitions().iter().filter(|it| Arc::ptr_eq(&it.disk, disk)) {
            let Some(state) = image.topics().partition(topic.id, partition.index()) else { continue };
            if !state.isr.contains(&node_id) && !switches.contains(partition.name()) {
                member.follow_leader(node_id, &topic, partition, Some(state));
            }
        }
    }
}

fn report(broker: &Broker) {
    let (mut disks, problems) = (broker.replicas.disks.all().iter(), &broker.telemetry.problems);
    if let Some(disk) = disks.find(|it| it.is_full.load(Relaxed) && it.dir().is_online()) {
        let reason = format!(
            "{} is full, so its followers stay out of their ISRs; lower a topic's retention, move replicas or add space",
            disk.dir().path().display()
        );
        if problems.set(PROBLEM, &reason) {
            tracing::warn!("{reason}");
        }
    } else if problems.clear(PROBLEM) {
        tracing::info!("no follower waits for disk space any more");
    }
}
