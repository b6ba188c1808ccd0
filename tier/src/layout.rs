//! The keys of a segment's objects. Every store uses the layout of Kafka's LocalTieredStorage.

use crate::metadata::{PartitionId, RemoteSegment};

/// One of the objects of a remote segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// The record batches.
    Log,
    /// Offsets to positions.
    OffsetIndex,
    /// Timestamps to offsets.
    TimeIndex,
    /// Aborted transactions; absent if there are none.
    TransactionIndex,
    /// The producers at the end of the segment.
    ProducerSnapshot,
    /// The leader epochs up to the end of the segment.
    LeaderEpochs,
}

impl Part {
    /// Every part.
    pub const ALL: [Part; 6] = [
        Part::Log,
        Part::OffsetIndex,
        Part::TimeIndex,
        Part::TransactionIndex,
        Part::ProducerSnapshot,
        Part::LeaderEpochs,
    ];

    fn suffix(self) -> &'static str {
        match self {
            Part::Log => "log",
            Part::OffsetIndex => "index",
            Part::TimeIndex => "timeindex",
            Part::TransactionIndex => "txnindex",
            Part::ProducerSnapshot => "snapshot",
            Part::LeaderEpochs => "leader_epoch_checkpoint",
        }
    }
}

/// What the keys of a partition begin with, including the final `/`.
pub fn partition_prefix(partition: &PartitionId) -> String {
    format!("kafka-tiered-storage/{}-{}-{}/", partition.topic, partition.partition, partition.topic_id)
}

/// What the keys of a segment begin with.
pub fn segment_prefix(partition: &PartitionId, segment: &RemoteSegment) -> String {
    format!("{}{:020}-{}.", partition_prefix(partition), segment.start_offset, segment.id)
}

/// The key of one object.
pub fn key(partition: &PartitionId, segment: &RemoteSegment, part: Part) -> String {
    segment_prefix(partition, segment) + part.suffix()
}

#[cfg(test)]
mod tests {
    use weir_protocol::wire::Uuid;

    use super::*;

    #[test]
    fn keys_are_those_of_local_tiered_storage() {
        let partition = PartitionId::new("a-b".into(), "UyOmXdhNQm-dAlMjFnnRfA".parse().unwrap(), 3);
        let segment = RemoteSegment::new(Uuid::from_halves(0, 1), 200..=299, 0, 1, true);
        assert_eq!(
            key(&partition, &segment, Part::LeaderEpochs),
            "kafka-tiered-storage/a-b-3-UyOmXdhNQm-dAlMjFnnRfA/00000000000000000200-AAAAAAAAAAAAAAAAAAAAAQ.leader_epoch_checkpoint"
        );
    }
}
