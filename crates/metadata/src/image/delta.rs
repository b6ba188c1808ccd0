//! What changed between two images. It is computed from the images, so it is also correct after a snapshot is
//! loaded.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use weir_protocol::wire::Uuid;

use super::{MetadataImage, TopicImage, resource_type};

/// The id and name of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicName {
    /// The topic id.
    pub id: Uuid,
    /// The topic name.
    pub name: Arc<str>,
}

/// Identifies a partition by topic and index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPartitionName {
    /// The topic id.
    pub topic_id: Uuid,
    /// The topic name.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition_id: i32,
}

/// A resource whose configs changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigResourceName {
    /// The type of the resource whose configs changed; see [`resource_type`].
    pub resource_type: i8,
    /// The resource name, such as a topic name or a broker id.
    pub name: String,
}

/// The difference between two images.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataDelta {
    /// Topics whose ids are only in the newer image.
    pub topics_created: Vec<TopicName>,
    /// Topics whose ids are only in the older image. A recreated topic is both deleted and created.
    pub topics_deleted: Vec<TopicName>,
    /// Partitions that are only in the newer image, including those of created topics.
    pub partitions_created: Vec<TopicPartitionName>,
    /// Partitions whose state differs: leader, epochs, ISR, directories.
    pub partitions_changed: Vec<TopicPartitionName>,
    /// The resources whose config overrides differ between the two images. Deleted topics that had overrides are included.
    pub configs_changed: Vec<ConfigResourceName>,
    /// Brokers that registered, changed or are gone.
    pub brokers_changed: Vec<i32>,
    /// Whether the level of any feature has changed.
    pub features_changed: bool,
    /// Whether a block of producer ids was allocated between the two images.
    pub producer_ids_changed: bool,
    /// Whether client quotas, SCRAM credentials, ACLs or delegation tokens differ between the two metadata images.
    pub security_changed: bool,
}

impl MetadataDelta {
    /// Computes the changes from `old` to `new`.
    pub fn between(old: &MetadataImage, new: &MetadataImage) -> Self {
        let mut delta = Self {
            features_changed: old.features != new.features,
            producer_ids_changed: old.producer_ids != new.producer_ids,
            security_changed: old.security != new.security,
            ..Self::default()
        };
        for item in old.topics.ids_map().diff(new.topics.ids_map()) {
            match item {
                DiffItem::Add(_, topic) => {
                    delta.topics_created.push(topic_name(topic));
                    delta.partitions_created.extend(all_partitions(topic));
                }
                DiffItem::Remove(_, topic) => delta.topics_deleted.push(topic_name(topic)),
                DiffItem::Update { old: (_, old), new: (_, new) } => delta.compare(old, new),
            }
        }
        for item in old.cluster.brokers().diff(new.cluster.brokers()) {
            match item {
                DiffItem::Add(id, _) | DiffItem::Remove(id, _) | DiffItem::Update { new: (id, _), .. } => {
                    delta.brokers_changed.push(*id);
                }
            }
        }
        let types = [
            resource_type::TOPIC,
            resource_type::BROKER,
            resource_type::CLIENT_METRICS,
            resource_type::GROUP,
        ];
        for resource_type in types {
            let of = |image: &MetadataImage| {
                image.configs.by_type().get(&resource_type).cloned().unwrap_or_default()
            };
            let (old, new) = (of(old), of(new));
            for item in old.diff(&new) {
                let name = match item {
                    DiffItem::Add(name, _)
                    | DiffItem::Remove(name, _)
                    | DiffItem::Update { new: (name, _), .. } => name,
                };
                delta.configs_changed.push(ConfigResourceName { resource_type, name: name.clone() });
            }
        }
        delta
    }

    /// Whether the two metadata images are the same.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the dynamic configs of this broker or of all brokers differ.
    pub fn broker_configs_changed(&self, broker_id: i32) -> bool {
        let id = broker_id.to_string();
        let configs = self.configs_changed.iter();
        configs
            .filter(|config| config.resource_type == resource_type::BROKER)
            .any(|config| config.name.is_empty() || config.name == id)
    }

    fn compare(&mut self, old: &TopicImage, new: &TopicImage) {
        for partition in new.partitions() {
            let name = || TopicPartitionName {
                topic_id: new.id(),
                topic: new.shared_name(),
                partition_id: partition.partition_id,
            };
            match old.partition(partition.partition_id) {
                None => self.partitions_created.push(name()),
                Some(before) if before != partition => self.partitions_changed.push(name()),
                Some(_) => {}
            }
        }
    }
}

/// Returns the entries that differ between two versions of a metadata image's map, each as its key, old value and new value.
/// Parts that both versions share in memory are skipped.
pub fn changed_entries<'a, K: Ord, V: PartialEq>(
    old: &'a imbl::OrdMap<K, V>,
    new: &'a imbl::OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    old.diff(new).map(|item| match item {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
        DiffItem::Update { old: (key, old), new: (_, new) } => (key, Some(old), Some(new)),
    })
}

fn topic_name(topic: &TopicImage) -> TopicName {
    TopicName { id: topic.id(), name: topic.shared_name() }
}

fn all_partitions(topic: &TopicImage) -> impl Iterator<Item = TopicPartitionName> {
    topic.partitions().iter().map(|partition| TopicPartitionName {
        topic_id: topic.id(),
        topic: topic.shared_name(),
        partition_id: partition.partition_id,
    })
}
