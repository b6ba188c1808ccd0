//! The way from a transaction coordinator to the leaders of a transaction's partitions.

use std::pin::Pin;
use std::sync::Arc;

use weir_coordinator::transaction::{Marker, Markers, Partitions};
use weir_protocol::messages::ErrorCode;

use crate::coordinators::groups::{Groups, OFFSETS_TOPIC};
use crate::replica::Topics;
use crate::replica::errors::storage_code;
use crate::runtime::now_ms;
use crate::telemetry::Telemetry;

/// Delivers markers, wherever their partitions are led.
pub(crate) trait MarkerChannel: Send + Sync {
    /// Makes one attempt, and returns the partitions that still need the marker.
    fn send<'a>(
        &'a self,
        markers: &'a Markers,
        coordinator_epoch: i32,
    ) -> Pin<Box<dyn Future<Output = Partitions> + Send + 'a>>;
}

/// Writes markers to the partitions that this broker leads.
#[derive(Clone)]
pub(crate) struct LocalMarkers {
    pub(crate) topics: Arc<Topics>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) telemetry: Arc<Telemetry>,
}

impl LocalMarkers {
    /// Returns once the marker is committed. The errors are those of WriteTxnMarkers.
    pub(crate) async fn write(
        &self,
        topic: &str,
        index: i32,
        marker: Marker,
        coordinator_epoch: i32,
    ) -> Result<(), ErrorCode> {
        let partition = self.topics.led_partition(topic, index, -1)?;
        if topic == OFFSETS_TOPIC {
            return self.groups.end_transaction(index, marker, coordinator_epoch).await;
        }
        let (leader_epoch, now_ms) = (partition.leader_epoch(), now_ms());
        let appended = partition
            .append_marker(marker, coordinator_epoch, now_ms)
            .and_then(|appended| partition.sync_if_needed(&appended, now_ms).map(|()| appended))
            .map_err(|error| {
                self.telemetry.storage_failed("append a transaction marker", partition.name(), &error);
                storage_code(&error)
            })?;
        partition.committed(appended.last_offset, leader_epoch).await
    }
}

impl MarkerChannel for LocalMarkers {
    fn send<'a>(
        &'a self,
        markers: &'a Markers,
        coordinator_epoch: i32,
    ) -> Pin<Box<dyn Future<Output = Partitions> + Send + 'a>> {
        Box::pin(async move {
            let mut remaining = Vec::new();
            for (topic, indexes) in markers.partitions.by_topic() {
                let mut failed = Vec::new();
                for index in indexes {
                    match self.write(topic, *index, markers.marker, coordinator_epoch).await {
                        // The topic is deleted, or a later epoch shows that the transaction has ended there.
                        Ok(())
                        | Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_PRODUCER_EPOCH) => {}
                        Err(_) => failed.push(*index),
                    }
                }
                remaining.extend((!failed.is_empty()).then(|| (Arc::clone(topic), failed)));
            }
            Partitions::of(remaining)
        })
    }
}
