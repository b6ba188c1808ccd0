//! A follower's log start: makes it durable, and moves it without fetching.

use std::sync::atomic::Ordering;
use std::time::Duration;

use weir_replication::follower;
use weir_storage::StorageError;

use super::Assignment;
use super::records::Target;
use super::reset::{EARLIEST, list_offset};
use crate::net::peer::Peers;
use crate::replica::Partition;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the log start to the disk. After an error the write stays due, and a reset repeats it before the next fetch.
pub(super) fn persist(partition: &Partition) -> Result<(), StorageError> {
    partition.is_log_start_due.store(true, Ordering::Relaxed);
    partition.log().delete_records(partition.log_start_offset().get())?;
    partition.is_log_start_due.store(false, Ordering::Relaxed);
    Ok(())
}

pub(super) fn is_due(partition: &Partition) -> bool {
    partition.is_log_start_due.load(Ordering::Relaxed)
}

/// Follows the leader's log start, so that DeleteRecords frees the disk of a follower that is too full to fetch. It asks the
/// leader once. After an error, the log start stays where it is.
pub(crate) async fn follow_log_start(assignment: &Assignment, peers: &Peers, node_id: i32) {
    let partition = &assignment.partition;
    let (log_start, high_watermark) = (partition.log_start_offset().get(), partition.high_watermark().get());
    let mut target = Target { assignment, log_end: partition.log_end_offset().get() };
    if log_start < high_watermark
        && let Ok(leader_start) = list_offset(assignment, peers, node_id, EARLIEST, TIMEOUT).await
        && leader_start > log_start
    {
        let new_start = follower::log_start_offset(log_start, leader_start, high_watermark);
        let _ = target.write(|log| log.move_log_start(new_start)).await;
    }
}
