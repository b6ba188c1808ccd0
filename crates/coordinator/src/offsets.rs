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
    /// The topic for which the offsets were committed, apart from those in [`GroupOffsets::exceptions`].
    tag: TopicTag,
}

impl Topic {
    fn find(&self, partition: i32) -> Result<usize, usize> {
        self.partitions.binary_search_by_key(&partition, |(index, _)| *index)
    }
}

/// Half the bits of a random topic id, or zero if a record has none. With a whole id, the offsets that filled the budget of a release
/// without ids might not load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicTag(u64);

impl From<Uuid> for TopicTag {
    fn from(id: Uuid) -> Self {
        let bits = u128::from_be_bytes(id.0);
        Self(((bits >> 64) as u64).wrapping_add(bits as u64))
    }
}

impl TopicTag {
    /// As in Kafka, a zero matches any id.
    pub(crate) fn is_other_than(self, other: impl Into<Self>) -> bool {
        let other = other.into();
        self.0 != 0 && other.0 != 0 && self != other
    }
}

/// A topic name and a partition whose offset has another tag than its [`Topic`].
type Exception = (Arc<str>, i32, TopicTag);
const EXCEPTION_BYTES: usize = charge::vector_entry(size_of::<Exception>());

impl CommittedOffset {
    pub(crate) fn charge_bytes(&self) -> usize {
        let metadata = if self.metadata.is_empty() { 0 } else { charge::block(self.metadata.len()) };
        charge::vector_entry(size_of::<Entry>()) + metadata
    }
}

pub(crate) fn topic_charge_bytes(topic: &str) -> usize {
    charge::vector_entry(size_of::<Topic>()) + charge::shared(topic.len()) + charge::block(0)
}

/// Offsets by topic and partition: sorted vectors, because most groups have few topics, and a tree's first node alone
/// takes as much as a dozen offsets.
#[derive(Debug, Default)]
pub(crate) struct GroupOffsets {
    topics: Vec<Topic>,
    /// Sorted. It is empty unless a topic was created again before the offsets of its predecessor were deleted, or an offset
    /// without a topic id followed one with it.
    exceptions: Vec<Exception>,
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
        self.get_with_tag(topic, partition).map(|(offset, _)| offset)
    }

    pub(crate) fn get_with_tag(&self, topic: &str, partition: i32) -> Option<(&CommittedOffset, TopicTag)> {
        let topic = self.topic(topic)?;
        let (_, offset) = topic.partitions.get(topic.find(partition).ok()?)?;
        Some((offset, self.tag_of(topic, partition)))
    }

    pub(crate) fn tag_of(&self, topic: &Topic, partition: i32) -> TopicTag {
        let exception =
            self.find_exception(&topic.name, partition).ok().and_then(|at| self.exceptions.get(at));
        exception.map_or(topic.tag, |it| it.2)
    }

    fn find_exception(&self, topic: &str, partition: i32) -> Result<usize, usize> {
        self.exceptions.binary_search_by(|(name, index, _)| (&**name, *index).cmp(&(topic, partition)))
    }

    fn remove_exception(&mut self, topic: &str, partition: i32) {
        if let Ok(at) = self.find_exception(topic, partition) {
            remove(&mut self.exceptions, at);
            self.bytes -= EXCEPTION_BYTES;
        }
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
            .flat_map(|topic| topic.partitions.iter().map(|(index, offset)| (&topic.name, *index, offset)))
    }

    pub(crate) fn put(&mut self, name: &Arc<str>, id: Uuid, partition: i32, offset: CommittedOffset) {
        let tag = TopicTag::from(id);
        let at = match self.find_topic(name) {
            Ok(at) => at,
            Err(at) => {
                insert(&mut self.topics, at, Topic { name: Arc::clone(name), partitions: Vec::new(), tag });
                self.bytes += topic_charge_bytes(name);
                at
            }
        };
        self.remove_exception(name, partition);
        let (Ok(exception_at) | Err(exception_at)) = self.find_exception(name, partition);
        let Some(topic) = self.topics.get_mut(at) else { return };
        if tag != topic.tag && topic.tag != Uuid::ZERO.into() {
            insert(&mut self.exceptions, exception_at, (Arc::clone(&topic.name), partition, tag));
            self.bytes += EXCEPTION_BYTES;
        } else {
            topic.tag = tag;
        }
        self.bytes += offset.charge_bytes();
        match topic.find(partition) {
            Ok(at) => {
                if let Some((_, previous)) = topic.partitions.get_mut(at) {
                    self.bytes -= previous.charge_bytes();
                    *previous = offset;
                }
            }
            Err(at) => {
                insert(&mut topic.partitions, at, (partition, offset));
                self.count += 1;
            }
        }
    }

    pub(crate) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Ok(topic_at) = self.find_topic(topic) else { return false };
        let Some(found) = self.topics.get_mut(topic_at) else { return false };
        let Ok(at) = found.find(partition) else { return false };
        let (_, previous) = remove(&mut found.partitions, at);
        self.bytes -= previous.charge_bytes();
        self.count -= 1;
        if found.partitions.is_empty() {
            remove(&mut self.topics, topic_at);
            self.bytes -= topic_charge_bytes(topic);
        }
        self.remove_exception(topic, partition);
        true
    }

    /// Recomputes the memory of the group's offsets from scratch, to check the incrementally maintained count.
    pub(crate) fn recount_bytes(&self) -> usize {
        let topics: usize = self.topics().map(|topic| topic_charge_bytes(topic)).sum();
        let offsets: usize = self.iter().map(|(_, _, offset)| offset.charge_bytes()).sum();
        topics + offsets + self.exceptions.len() * EXCEPTION_BYTES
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
    fn each_offset_keeps_the_id_of_its_own_topic() {
        let (mut offsets, name) = (GroupOffsets::default(), Arc::from("orders"));
        let (old, new) = (Uuid([1; 16]), Uuid([2; 16]));
        for (id, partition) in [(old, 0), (old, 1), (new, 1), (new, 2), (old, 2), (Uuid::ZERO, 3)] {
            offsets.put(&name, id, partition, offset(5, ""));
        }
        let tags = [0, 1, 2, 3].map(|it| offsets.get_with_tag("orders", it).unwrap().1);
        assert_eq!(tags, [old, new, old, Uuid::ZERO].map(TopicTag::from));
        assert_eq!(offsets.bytes(), offsets.recount_bytes());
        assert!([0, 1, 2, 3].iter().all(|it| offsets.remove("orders", *it)));
        assert_eq!(offsets.bytes(), 0);
    }

    /// 0.5.0 admitted offsets until a margin of 3/32 was left, and all of them must load. It charged these sizes.
    #[test]
    fn offsets_that_filled_the_budget_of_0_5_0_fit_in_its_margin() {
        let (offset_bytes, topic_bytes) = (84, 111);
        assert!(offset(5, "").charge_bytes() <= offset_bytes);
        let smallest_topic = topic_charge_bytes("t") + offset_bytes;
        assert!(smallest_topic * 32 <= (topic_bytes + offset_bytes) * 35, "{smallest_topic}");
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
