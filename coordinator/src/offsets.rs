//! The committed offsets of one group, with a running count of their memory.

use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::charge;

/// One committed offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset from which the group resumes consuming the partition.
    pub offset: i64,
    /// Leader epoch of the last consumed record, -1 if unknown.
    pub leader_epoch: i32,
    /// When the offset was committed, in milliseconds since the epoch.
    pub commit_timestamp_ms: i64,
    /// When the offset expires, in milliseconds since the epoch; -1 if `offsets.retention.minutes` decides.
    pub expire_timestamp_ms: i64,
    /// The metadata string that the client stored with the offset.
    pub metadata: Box<str>,
}

/// One partition's offset as it is stored.
pub(crate) type Entry = (i32, CommittedOffset);

/// A group's committed offsets for the partitions of one topic name.
#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: Arc<str>,
    pub(crate) partitions: Vec<Entry>,
    /// For each entry of `partitions`, the id of the topic for which it was committed. It is zero if the record has none.
    ids: Vec<Uuid>,
}

impl Topic {
    fn find(&self, partition: i32) -> Result<usize, usize> {
        self.partitions.binary_search_by_key(&partition, |(index, _)| *index)
    }

    /// Each partition with its offset and its topic id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (i32, &CommittedOffset, Uuid)> + Clone {
        self.partitions.iter().zip(&self.ids).map(|((index, offset), id)| (*index, offset, *id))
    }
}

/// Whether an offset with the topic id `stored` belongs to another topic than `current`. As in Kafka, a zero matches any id.
pub(crate) fn is_of_other_topic(stored: Uuid, current: Uuid) -> bool {
    stored != Uuid::ZERO && current != Uuid::ZERO && stored != current
}

impl CommittedOffset {
    pub(crate) fn charge_bytes(&self) -> usize {
        let metadata = if self.metadata.is_empty() { 0 } else { charge::block(self.metadata.len()) };
        charge::vector_entry(size_of::<Entry>() + size_of::<Uuid>()) + metadata
    }
}

pub(crate) fn topic_charge_bytes(topic: &str) -> usize {
    charge::vector_entry(size_of::<Topic>()) + charge::shared(topic.len()) + 2 * charge::block(0)
}

/// Offsets by topic and partition: sorted vectors, because most groups have few topics, and a tree's first node alone
/// takes as much as a dozen offsets.
#[derive(Debug, Default)]
pub(crate) struct GroupOffsets {
    topics: Vec<Topic>,
    count: usize,
    bytes: usize,
}

/// Inserts `item` at index `at`. A full vector grows by an eighth instead of doubling.
fn insert<T>(list: &mut Vec<T>, at: usize, item: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(1 + list.len() / 8);
    }
    list.insert(at, item);
}

/// Removes the element at index `at`, keeping the order. Shrinks the vector once it is less than three quarters full.
fn remove<T>(list: &mut Vec<T>, at: usize) -> T {
    let item = list.remove(at);
    if list.len() < list.capacity() / 4 * 3 {
        list.shrink_to(list.len() + list.len() / 8);
    }
    item
}

impl GroupOffsets {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn find_topic(&self, topic: &str) -> Result<usize, usize> {
        self.topics.binary_search_by(|it| (*it.name).cmp(topic))
    }

    fn topic(&self, topic: &str) -> Option<&Topic> {
        self.find_topic(topic).ok().and_then(|at| self.topics.get(at))
    }

    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.get_with_id(topic, partition).map(|(offset, _)| offset)
    }

    pub(crate) fn get_with_id(&self, topic: &str, partition: i32) -> Option<(&CommittedOffset, Uuid)> {
        let topic = self.topic(topic)?;
        let at = topic.find(partition).ok()?;
        Some((&topic.partitions.get(at)?.1, *topic.ids.get(at)?))
    }

    /// Returns the stored copy of a topic's name, so that the caller can share it instead of allocating another.
    pub(crate) fn topic_name(&self, topic: &str) -> Option<Arc<str>> {
        self.topic(topic).map(|it| Arc::clone(&it.name))
    }

    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        self.find_topic(topic).is_ok()
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics.iter().map(|it| &it.name)
    }

    pub(crate) fn by_topic(&self) -> &[Topic] {
        &self.topics
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, i32, &CommittedOffset)> {
        self.topics
            .iter()
            .flat_map(|topic| topic.iter().map(|(index, offset, _)| (&topic.name, index, offset)))
    }

    pub(crate) fn put(&mut self, name: &Arc<str>, id: Uuid, partition: i32, offset: CommittedOffset) {
        let at = match self.find_topic(name) {
            Ok(at) => at,
            Err(at) => {
                insert(
                    &mut self.topics,
                    at,
                    Topic { name: Arc::clone(name), partitions: Vec::new(), ids: Vec::new() },
                );
                self.bytes += topic_charge_bytes(name);
                at
            }
        };
        let Some(topic) = self.topics.get_mut(at) else { return };
        self.bytes += offset.charge_bytes();
        match topic.find(partition) {
            Ok(at) => {
                if let Some(((_, previous), previous_id)) =
                    topic.partitions.get_mut(at).zip(topic.ids.get_mut(at))
                {
                    self.bytes -= previous.charge_bytes();
                    (*previous, *previous_id) = (offset, id);
                }
            }
            Err(at) => {
                insert(&mut topic.partitions, at, (partition, offset));
                insert(&mut topic.ids, at, id);
                self.count += 1;
            }
        }
    }

    pub(crate) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Ok(topic_at) = self.find_topic(topic) else { return false };
        let Some(found) = self.topics.get_mut(topic_at) else { return false };
        let Ok(at) = found.find(partition) else { return false };
        let (_, previous) = remove(&mut found.partitions, at);
        remove(&mut found.ids, at);
        self.bytes -= previous.charge_bytes();
        self.count -= 1;
        if found.partitions.is_empty() {
            remove(&mut self.topics, topic_at);
            self.bytes -= topic_charge_bytes(topic);
        }
        true
    }

    /// Recomputes the memory of the group's offsets from scratch, to check the incrementally maintained count.
    pub(crate) fn recount_bytes(&self) -> usize {
        let topics: usize = self.topics().map(|topic| topic_charge_bytes(topic)).sum();
        topics + self.iter().map(|(_, _, offset)| offset.charge_bytes()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offset(offset: i64, metadata: &str) -> CommittedOffset {
        CommittedOffset {
            offset,
            leader_epoch: -1,
            commit_timestamp_ms: 0,
            expire_timestamp_ms: -1,
            metadata: metadata.into(),
        }
    }

    #[test]
    fn count_and_bytes_follow_every_change() {
        let mut offsets = GroupOffsets::default();
        let orders: Arc<str> = Arc::from("orders");
        offsets.put(&orders, Uuid::ZERO, 0, offset(5, "note"));
        offsets.put(&orders, Uuid::ZERO, 1, offset(6, ""));
        offsets.put(&orders, Uuid::ZERO, 0, offset(7, "a longer note"));
        assert_eq!(offsets.count(), 2);
        assert_eq!(offsets.bytes(), offsets.recount_bytes());
        assert_eq!(offsets.get("orders", 0).map(|found| found.offset), Some(7));
        assert!(!offsets.remove("orders", 2));
        assert!(!offsets.remove("other", 0));
        assert!(offsets.remove("orders", 0));
        assert_eq!(offsets.bytes(), offsets.recount_bytes());
        assert!(offsets.remove("orders", 1));
        assert!(offsets.is_empty());
        assert_eq!(offsets.bytes(), 0);
    }
}
