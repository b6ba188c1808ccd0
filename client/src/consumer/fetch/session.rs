//! Builds Fetch requests, incrementally within a fetch session (KIP-227).

use std::collections::BTreeMap;

use weir_protocol::messages::{FetchPartition, FetchRequest, FetchRequestForgottenTopic, FetchTopic};
use weir_protocol::wire::Uuid;
use weir_rpc::fetch::SessionEpoch;

use crate::TopicPartition;

/// The version of Fetch that names topics by id (KIP-516). A fetch by name continues at its old offset in a topic that was
/// deleted and created again.
pub(super) const TOPIC_ID_VERSION: i16 = 13;
/// The version of Fetch whose errors name the new leader (KIP-951).
pub(super) const NEW_LEADER_VERSION: i16 = 16;

/// The parameters with which a Fetch request asks for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consumer) struct Wanted {
    /// The topic's id, or zero if it is unknown.
    pub(in crate::consumer) topic_id: Uuid,
    pub(in crate::consumer) offset: i64,
    pub(in crate::consumer) leader_epoch: i32,
    pub(in crate::consumer) max_bytes: usize,
    /// The version of the consumer's state for this partition, which detects an outdated response. It is not sent to the
    /// broker.
    pub(in crate::consumer) version: u64,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) epoch: SessionEpoch,
    /// The partitions of the Fetch request in flight. Unless the next request is a full fetch, the broker's fetch session
    /// has the same partitions.
    pub(super) partitions: BTreeMap<TopicPartition, Wanted>,
    /// Whether the Fetch request in flight names its topics by id.
    pub(super) uses_ids: bool,
}

impl Session {
    /// Builds a Fetch request for the `wanted` partitions, in that order, without setting its limits. `supports_ids` says
    /// whether the broker has [`TOPIC_ID_VERSION`].
    pub(super) fn request(
        &mut self,
        wanted: Vec<(TopicPartition, Wanted)>,
        supports_ids: bool,
    ) -> FetchRequest {
        let mut known = std::mem::take(&mut self.partitions);
        let uses_ids = supports_ids && wanted.iter().all(|(_, new)| new.topic_id != Uuid::default());
        let has_new_id = |(id, new): &(TopicPartition, Wanted)| {
            known.get(id).is_some_and(|old| old.topic_id != new.topic_id)
        };
        // Start a new fetch session if the topic ids or their use have changed, because a session cannot change how it names
        // a topic.
        if std::mem::replace(&mut self.uses_ids, uses_ids) != uses_ids || wanted.iter().any(has_new_id) {
            self.epoch.restart();
        }
        let name = |topic: &str, id| {
            if uses_ids { (String::new(), id) } else { (topic.to_owned(), Uuid::default()) }
        };
        if self.epoch.is_full() {
            known.clear();
        }
        // Only adjacent partitions share a topic entry, because the order decides who is served first.
        let (mut topics, mut last_topic) = (Vec::<FetchTopic>::new(), None);
        for (id, new) in &wanted {
            if known.remove(id).is_some_and(|old| {
                (old.offset, old.leader_epoch, old.max_bytes) == (new.offset, new.leader_epoch, new.max_bytes)
            }) {
                continue;
            }
            let partition = FetchPartition {
                partition: id.partition,
                current_leader_epoch: new.leader_epoch,
                fetch_offset: new.offset,
                partition_max_bytes: i32::try_from(new.max_bytes).unwrap_or(i32::MAX),
                ..Default::default()
            };
            let is_adjacent =
                last_topic.replace((&id.topic, new.topic_id)) == Some((&id.topic, new.topic_id));
            match topics.last_mut().filter(|_| is_adjacent) {
                Some(topic) => topic.partitions.push(partition),
                None => {
                    let (topic, topic_id) = name(&id.topic, new.topic_id);
                    topics.push(FetchTopic {
                        topic,
                        topic_id,
                        partitions: vec![partition],
                        ..Default::default()
                    });
                }
            }
        }
        self.partitions = wanted.into_iter().collect();
        let mut forgotten: BTreeMap<_, Vec<i32>> = BTreeMap::new();
        for (id, old) in known {
            forgotten.entry(name(&id.topic, old.topic_id)).or_default().push(id.partition);
        }
        let forgotten_topics_data = (forgotten.into_iter())
            .map(|((topic, topic_id), partitions)| FetchRequestForgottenTopic {
                topic,
                topic_id,
                partitions,
                ..Default::default()
            })
            .collect();
        FetchRequest {
            session_id: self.epoch.id,
            session_epoch: self.epoch.epoch,
            topics,
            forgotten_topics_data,
            ..Default::default()
        }
    }
}
