//! The keys of a segment's objects. Native stores use the layout of Kafka's LocalTieredStorage. A plug-in has its own,
//! so its keys only name objects in the cache.

use weir_protocol::wire::Uuid;

use crate::metadata::{PartitionId, RemoteSegment};

/// The length of an id in a key. Keys are split by this length, because an id may contain dashes.
const ID_LENGTH: usize = 22;

/// One of the objects of a remote segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The object that holds the remote segment's record batches.
    Log,
    /// The segment's offset index, which maps offsets to byte positions.
    OffsetIndex,
    /// The index from timestamps to offsets.
    TimeIndex,
    /// The index of aborted transactions. A segment without any has no such object.
    TransactionIndex,
    /// The producer snapshot at the end of the segment.
    ProducerSnapshot,
    /// The leader epochs up to the end of the segment.
    LeaderEpochs,
}

impl Part {
    /// All kinds of object that a remote segment can have.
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

/// The common prefix of a partition's keys, including the final `/`.
pub fn partition_prefix(partition: &PartitionId) -> String {
    format!("kafka-tiered-storage/{}-{}-{}/", partition.topic, partition.partition, partition.topic_id)
}

/// Returns the prefix that the object keys of a remote segment's files share.
pub fn segment_prefix(partition: &PartitionId, segment: &RemoteSegment) -> String {
    format!("{}{:020}-{}.", partition_prefix(partition), segment.start_offset, segment.id)
}

/// Returns the key under which one part of a segment, such as its log or an index, is stored in the remote store.
pub fn key(partition: &PartitionId, segment: &RemoteSegment, part: Part) -> String {
    segment_prefix(partition, segment) + part.suffix()
}

/// The parts of a remote object's key: the partition, the segment, and which of the segment's objects it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named {
    /// The topic id and index of the partition that the segment belongs to.
    pub partition: (Uuid, i32),
    /// The segment's base offset.
    pub start_offset: i64,
    /// The segment's id.
    pub id: Uuid,
    /// Which of the segment's objects the key names.
    pub part: Part,
}

/// Parses a remote object's key, as built by [`key`], back into its partition, segment and kind of object.
pub(crate) fn named_by(key: &str) -> Option<Named> {
    let (dir, file) = key.rsplit_once('/')?;
    let (name, topic_id) = dir.split_at_checked(dir.len().checked_sub(ID_LENGTH)?)?;
    let (start_offset, rest) = file.split_once('-')?;
    let (id, suffix) = rest.split_once('.')?;
    Some(Named {
        partition: (topic_id.parse().ok()?, name.rsplit('-').nth(1)?.parse().ok()?),
        start_offset: start_offset.parse().ok()?,
        id: id.parse().ok()?,
        part: Part::ALL.into_iter().find(|part| part.suffix() == suffix)?,
    })
}

/// Describes the remote object `key` for a message. A plug-in's segment is described by partition, offset and id, because
/// the plug-in knows it by those.
pub(crate) fn subject(key: &str, is_of_plugin: bool) -> String {
    let dir = key.split('/').nth(1).filter(|_| is_of_plugin);
    let partition = dir.and_then(|dir| dir.get(..dir.len().checked_sub(ID_LENGTH + 1)?));
    match (partition, named_by(key)) {
        (Some(partition), Some(Named { start_offset, id, part, .. })) => {
            format!("the {} of remote segment {id} of {partition} at offset {start_offset}", part.suffix())
        }
        (Some(partition), None) => format!("a remote segment of {partition}"),
        (None, _) => format!("remote object {key}"),
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::wire::Uuid;

    use super::*;

    #[test]
    fn a_key_names_its_object() {
        let mut random = weir_testkit::rng();
        for part in Part::ALL.repeat(200) {
            let [topic_id, id] = [(); 2].map(|()| Uuid(random.u128(..).to_be_bytes()));
            let (index, start_offset) = (random.i32(0..), random.i64(0..));
            let segment = RemoteSegment::new(id, start_offset..=start_offset, 0, 1, true);
            let key = key(&PartitionId::new("a-1.b-".into(), topic_id, index), &segment, part);
            assert_eq!(named_by(&key), Some(Named { partition: (topic_id, index), start_offset, id, part }));
        }
    }

    #[test]
    fn keys_are_those_of_local_tiered_storage() {
        let partition = PartitionId::new("a-b".into(), "UyOmXdhNQm-dAlMjFnnRfA".parse().unwrap(), 3);
        let segment = RemoteSegment::new(Uuid::from_halves(0, 1), 200..=299, 0, 1, true);
        assert_eq!(
            key(&partition, &segment, Part::LeaderEpochs),
            "kafka-tiered-storage/a-b-3-UyOmXdhNQm-dAlMjFnnRfA/00000000000000000200-AAAAAAAAAAAAAAAAAAAAAQ.leader_epoch_checkpoint"
        );
        assert_eq!(
            subject(&key(&partition, &segment, Part::OffsetIndex), true),
            "the index of remote segment AAAAAAAAAAAAAAAAAAAAAQ of a-b-3 at offset 200"
        );
    }
}
