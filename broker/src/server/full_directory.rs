//! Keeps the followers in a full log directory out of their ISRs, so that `acks=all` does not wait for them.
//!
//! Such a follower is assigned to the directory `LOST`, which makes the controller remove it from the ISR. It is then assigned
//! to its real directory again, and does not fetch until there is space. Its log stays open, so retention goes on.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use weir_metadata::image::Partition as PartitionState;
use weir_metadata::properties::tiering::METADATA_TOPIC;

use crate::broker::Broker;
use crate::replica::disk::DiskQueues;
use crate::replica::{Partition, Topic};
use crate::runtime::task::block_in_place;

/// The name under which `/health` reports full directories.
const PROBLEM: &str = "full_log_dir";
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A full quota does not show in the free space, and one large batch can fail although much is free. Unless space was freed,
/// the followers therefore try again only after this time.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Whether the replica's directory has no space for its records. The remote log's metadata can use the reserve file.
pub(super) fn lacks_space(partition: &Partition) -> bool {
    partition.disk.is_full.load(Relaxed) && partition.name().topic() != METADATA_TOPIC
}

/// Whether this broker is an in-sync follower that cannot append, and `acks=all` can succeed without it.
pub(super) fn must_leave_isr(node_id: i32, topic: &Topic, state: &PartitionState) -> bool {
    topic.partition(state.partition_id).is_some_and(|it| lacks_space(&it))
        && state.leader >= 0
        && state.leader != node_id
        && state.isr.contains(&node_id)
        && state.isr.len() as i32 > topic.settings.load().config.min_insync_replicas
}

/// Watches the directories' space until the task is aborted.
pub(super) async fn watch(broker: Arc<Broker>) {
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
                block_in_place(|| apply(&broker, disk, is_full));
            }
        }
        report(&broker);
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

fn apply(broker: &Broker, disk: &Arc<DiskQueues>, is_full: bool) {
    // The lock's holder may be waiting for a hung directory. The next check tries again.
    let Some(_applying) = broker.metadata.apply_lock.try_lock_for(CHECK_EVERY) else { return };
    let (Some(member), image, node_id) = (broker.role.member(), broker.image(), broker.node.id) else {
        return;
    };
    disk.is_full.store(is_full, Relaxed);
    for topic in broker.replicas.topics.all() {
        for partition in topic.partitions().iter().filter(|it| Arc::ptr_eq(&it.disk, disk)) {
            let Some(state) = image.topics().partition(topic.id, partition.index()) else { continue };
            if !state.isr.contains(&node_id) {
                member.follow_leader(node_id, &topic, partition, Some(state));
            }
            broker.report_directory(&image, &topic, state);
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
