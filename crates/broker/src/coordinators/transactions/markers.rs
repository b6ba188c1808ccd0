//! Writes transaction markers to the partitions that this broker leads.
//!
//! In a cluster, EndTxn responds once the outcome is replicated. Markers follow, and are retried until every
//! partition's leader has confirmed them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};
use weir_budget::Holder;
use weir_coordinator::transaction::{Marker, Markers, Partitions};
use weir_protocol::messages::ErrorCode;

use crate::coordinators::groups::{Groups, OFFSETS_TOPIC};
use crate::replica::errors::storage_code;
use crate::replica::{Partition, Topics};
use crate::runtime::now_ms;
use crate::telemetry::Telemetry;

/// The number of markers of one request that wait for their commit at the same time.
const CONCURRENT_WRITES: usize = 64;
/// The memory for the futures of one marker write.
const WRITE_BYTES: usize = 1024;
/// The timeout of a marker write. It is well within `request.timeout.ms`, after which a coordinator would discard the
/// results of the other partitions too.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// One marker for one partition, and its result.
pub(crate) struct MarkerWrite<'a> {
    topic: &'a str,
    index: i32,
    marker: Marker,
    coordinator_epoch: i32,
    /// The result of writing the marker, as the error code of a WriteTxnMarkers response.
    pub(crate) code: ErrorCode,
}

impl<'a> MarkerWrite<'a> {
    pub(crate) fn new(topic: &'a str, index: i32, marker: Marker, coordinator_epoch: i32) -> Self {
        MarkerWrite { topic, index, marker, coordinator_epoch, code: ErrorCode::REQUEST_TIMED_OUT }
    }
}

/// Whether a partition that returned `code` no longer needs the transaction marker. INVALID_PRODUCER_EPOCH means that the
/// partition has a later producer epoch, so the transaction has ended there.
pub(super) fn is_settled(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH)
}

#[derive(Clone)]
pub(crate) struct LocalMarkers {
    pub(crate) topics: Arc<Topics>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) telemetry: Arc<Telemetry>,
}

impl LocalMarkers {
    /// The memory that [`LocalMarkers::write_all`] holds for `count` writes, including the writes themselves.
    pub(crate) fn work_bytes(count: usize) -> usize {
        2 * count * size_of::<MarkerWrite<'_>>() + count.min(CONCURRENT_WRITES) * WRITE_BYTES
    }

    /// Appends the transaction markers in `writes` in order, and waits for their commits concurrently.
    pub(crate) async fn write_all(&self, writes: &mut [MarkerWrite<'_>]) {
        let appending = Mutex::new(());
        let (mut running, deadline) = (FuturesUnordered::new(), Instant::now() + WRITE_TIMEOUT);
        for write in writes {
            if running.len() == CONCURRENT_WRITES {
                running.next().await;
            }
            running.push(self.write_until(&appending, deadline, write));
            tokio::task::coop::consume_budget().await;
        }
        while running.next().await.is_some() {}
    }

    async fn write_until(&self, appending: &Mutex<()>, deadline: Instant, write: &mut MarkerWrite<'_>) {
        let written = self.write(appending, write.topic, write.index, write.marker, write.coordinator_epoch);
        if let Ok(result) = timeout_at(deadline, written).await {
            write.code = result.err().unwrap_or(ErrorCode::NONE);
        }
    }

    /// Writes a transaction marker, and returns once it is committed. The mutex `appending` serializes the appends of one
    /// task: while one blocks, the others are not polled, so they must not be granted disk permits.
    async fn write(
        &self,
        appending: &Mutex<()>,
        topic: &str,
        index: i32,
        marker: Marker,
        coordinator_epoch: i32,
    ) -> Result<(), ErrorCode> {
        if marker.producer.id < 0 || marker.producer.epoch < 0 {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let partition = self.topics.led_partition(topic, index, -1)?;
        partition.check_min_isr(partition.replication_status().min_isr as i32)?;
        match topic {
            OFFSETS_TOPIC => self.groups.end_transaction(index, marker, coordinator_epoch).await?,
            _ => self.append(appending, &partition, marker, coordinator_epoch).await?,
        }
        // Only this marker separates the aborted records from the producer's next transaction. If a power failure took its
        // only copy, that transaction would commit them. So it is synced even where `flush.messages` has switched syncs off.
        let is_only_cached =
            || partition.replication_status().isr_size <= 1 && partition.has_unsynced_commits();
        if !marker.commit && !marker.bumps_epoch && is_only_cached() {
            let _alone = appending.lock().await;
            partition.disk.syncs.run(|| partition.flush(now_ms())).await.map_err(|error| {
                self.telemetry.storage_failed("sync a transaction marker", partition.name(), &error);
                storage_code(&error)
            })?;
        }
        Ok(())
    }

    async fn append(
        &self,
        appending: &Mutex<()>,
        partition: &Arc<Partition>,
        marker: Marker,
        coordinator_epoch: i32,
    ) -> Result<(), ErrorCode> {
        let (leader_epoch, now_ms) = (partition.leader_epoch(), now_ms());
        let append = async {
            let _alone = appending.lock().await;
            let _no_copy = partition.wait_for_copy().await?;
            partition
                .disk
                .write(|| partition.append_marker(marker, coordinator_epoch, leader_epoch, now_ms))
                .await
        };
        let appended = append.await.map_err(|error| {
            self.telemetry.storage_failed("append a transaction marker", partition.name(), &error);
            storage_code(&error)
        })?;
        partition.committed(appended.last_offset, leader_epoch).await
    }

    /// Makes one attempt to write a transaction's markers on a standalone server. Returns the partitions that still need the
    /// marker.
    pub(super) async fn send<'a>(&self, markers: &'a Markers, coordinator_epoch: i32) -> Partitions {
        let (mut partitions, mut remaining) = (markers.partitions.iter(), Vec::new());
        let bytes = Self::work_bytes(markers.partitions.iter().take(CONCURRENT_WRITES).count());
        // Without memory for concurrent writes, each marker waits for its own sync.
        let lease = self.groups.services.work.try_lease(bytes as u64, Holder::new("transaction", 0));
        let at_once = if lease.is_ok() { CONCURRENT_WRITES } else { 1 };
        let new = |(topic, index): (&'a Arc<str>, i32)| {
            MarkerWrite::new(topic, index, markers.marker, coordinator_epoch)
        };
        while let mut writes = Vec::from_iter(partitions.by_ref().take(at_once).map(new))
            && !writes.is_empty()
        {
            self.write_all(&mut writes).await;
            // A topic that is unknown was deleted, so it needs no transaction marker.
            writes.retain(|it| !is_settled(it.code) && it.code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            let by_topic = writes.chunk_by(|a, b| a.topic == b.topic);
            remaining
                .extend(by_topic.map(|all| (all[0].topic.into(), all.iter().map(|it| it.index).collect())));
        }
        Partitions::of(remaining)
    }
}
