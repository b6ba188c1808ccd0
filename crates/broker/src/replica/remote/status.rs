//! What `/metrics` and `/health` show of tiered storage. Lags are computed from state, so a stuck copy shows in them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weir_storage::Tiering;

use super::tasks::Task;
use super::{LedPartition, RemoteLogManager};
use crate::telemetry::counter::Counter;
use crate::telemetry::rate::Rate;
use crate::telemetry::times::Times;

/// Copying is stuck when a closed segment has waited this long, beyond two task intervals, without any being copied.
const STUCK_AFTER: Duration = Duration::from_secs(300);
/// The number of partitions whose problem is shown. The rest are only counted.
const MAX_NAMED: usize = 20;

/// Counters of tiered storage events since startup.
#[derive(Default)]
pub(crate) struct RemoteCounters {
    pub(crate) fetch_requests: Counter,
    pub(crate) fetch_bytes: Counter,
    pub(crate) fetch_errors: Counter,
    pub(crate) fetch_times: Times,
    pub(crate) copy_requests: Counter,
    pub(crate) copy_bytes: Rate,
    pub(crate) copy_errors: Counter,
    pub(crate) delete_requests: Counter,
    pub(crate) delete_errors: Counter,
}

/// A count of log segments and their total size in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct SegmentTotals {
    pub(crate) segments: u64,
    pub(crate) bytes: u64,
}

impl SegmentTotals {
    fn add(&mut self, other: SegmentTotals) {
        self.segments += other.segments;
        self.bytes += other.bytes;
    }
}

/// The remote segments of one topic or of all topics, and the segments that wait to be copied or deleted.
#[derive(Clone, Copy, Default)]
pub(crate) struct RemoteStatus {
    pub(crate) finished: SegmentTotals,
    pub(crate) copy_lag: SegmentTotals,
    pub(crate) delete_lag: SegmentTotals,
}

impl RemoteStatus {
    fn add(&mut self, other: &RemoteStatus) {
        self.finished.add(other.finished);
        self.copy_lag.add(other.copy_lag);
        self.delete_lag.add(other.delete_lag);
    }
}

impl RemoteLogManager {
    /// Returns the tiered storage status summed over all topics, and that of each of the first `most` topics in name order.
    pub(crate) fn status(&self, most: usize) -> (RemoteStatus, BTreeMap<Arc<str>, RemoteStatus>) {
        let (mut total, mut topics) = (RemoteStatus::default(), BTreeMap::<_, RemoteStatus>::new());
        for remote in self.all() {
            let mut status = RemoteStatus::default();
            let lead = self.led(&remote);
            // As in Kafka, only the leader reports a partition, so that sums over brokers are right.
            if lead.is_none() && self.is_replicated() && !remote.state.lock().replay.may_delete_all() {
                continue;
            }
            if let Some(LedPartition { partition, .. }) = lead
                && matches!(partition.log().tiering(), Tiering::Copying { .. })
            {
                let (count, bytes, _) = partition.log().segments_above(remote.copied_end(partition.log()));
                status.copy_lag = SegmentTotals { segments: count as u64, bytes };
            }
            for segment in remote.state.lock().table.iter() {
                let one = SegmentTotals { segments: 1, bytes: segment.size_bytes.into() };
                if segment.is_finished() {
                    status.finished.add(one);
                } else if segment.is_deleting() {
                    status.delete_lag.add(one);
                }
            }
            total.add(&status);
            topics.entry(Arc::clone(&remote.id.topic)).or_default().add(&status);
            if topics.len() > most {
                topics.pop_last();
            }
        }
        (total, topics)
    }

    /// Returns the number of partitions whose segments cannot be copied to or deleted from remote storage, and the names of
    /// the first few with their reasons.
    pub(crate) fn problems(&self) -> (usize, Vec<(String, String)>) {
        let (mut count, mut named) = (0, Vec::new());
        let limit = STUCK_AFTER.saturating_add(self.task_interval.saturating_mul(2));
        for remote in self.all() {
            let state = remote.state.lock();
            let error_of = |task: Task| state.errors[task as usize].as_deref();
            let overdue = state.waiting_since.map(|since| since.elapsed()).filter(|waited| *waited > limit);
            let reason = if let Some(error) = error_of(Task::CatchUp) {
                format!("cannot read the metadata: {error}")
            } else if let Some(error) = error_of(Task::Copy) {
                format!("cannot copy segments: {error}")
            } else if let Some(waited) = overdue {
                format!(
                    "no segment was copied for {} s; check the store, the copy quota and open transactions",
                    waited.as_secs()
                )
            } else if let Some(error) = error_of(Task::Delete) {
                format!("cannot delete segments: {error}")
            } else {
                continue;
            };
            count += 1;
            if named.len() < MAX_NAMED {
                named.push((remote.id.to_string(), reason));
            }
        }
        (count, named)
    }

    /// The fraction of the slots for copying and deleting remote segments that was idle recently.
    pub(crate) fn idle_ratio(&self) -> f64 {
        self.idle.update(0)
    }

    /// The average delay of the copy quota and of the fetch quota, in milliseconds.
    pub(crate) fn throttle_ms(&self) -> [f64; 2] {
        [self.copy_quota.average_throttle_ms(), self.reads.quota.average_throttle_ms()]
    }
}
