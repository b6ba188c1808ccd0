//! Lets a request see the records that were acknowledged before it, although they still await their sync.
//!
//! On a single Kafka broker, the end offset includes a record as soon as its producer has the response. With `acks=1`, weir
//! responds before the sync that the high watermark waits for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::request::Request;
use crate::replica::Partition;
use crate::runtime::until;

/// The longest wait. A request for a slower disk is answered from the high watermark.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The partitions of a request that await a sync, each with its last offset.
pub(super) struct PendingSyncs(Vec<(Arc<Partition>, i64)>);

impl PendingSyncs {
    /// The memory for each partition that the request names, in a list that grows by doubling.
    pub(super) const PARTITION_BYTES: usize = 2 * size_of::<(Arc<Partition>, i64)>();

    pub(super) fn of(partitions: impl Iterator<Item = Arc<Partition>>) -> Self {
        let with_last_offset = |partition: Arc<Partition>| {
            let last_offset = partition.log_end_offset().get() - 1;
            (partition, last_offset)
        };
        Self(partitions.filter(|it| it.awaits_sync()).map(with_last_offset).collect())
    }

    /// Waits until the high watermarks have passed those offsets. Returns whether it has used [`Request::may_wait`].
    pub(super) async fn wait(self, request: &mut Request) -> bool {
        if self.0.is_empty() || !request.may_wait() {
            return false;
        }
        let began = Instant::now();
        let all = async {
            for (partition, last_offset) in &self.0 {
                // After a failed sync or a new leader, the request gets the partition's state as it is.
                let _ = partition.committed(*last_offset, partition.leader_epoch()).await;
            }
        };
        Box::pin(until(began + TIMEOUT, all)).await;
        request.connection.waited(began);
        true
    }
}
