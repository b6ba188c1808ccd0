//! Supplies the group coordinator with what consumer groups (KIP-848) depend on: settings, topics and the feature level.

use std::panic::RefUnwindSafe;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_coordinator::{
    Assignor, ConsumerEnvironment, ConsumerSettings, ShareSettings, StreamsSettings, TopicCatalog,
};
use weir_metadata::controller::GROUP_VERSION;
use weir_metadata::image::{MetadataImage, resource_type};
use weir_metadata::properties::{BrokerConfig, assignor_name, keys};
use weir_protocol::wire::Uuid;

use super::configs::GroupConfigs;

/// The broker-wide value of a group config, with the minimum and maximum for a group's override of it.
#[derive(Debug)]
struct Bounded {
    value: i32,
    min: i32,
    max: i32,
}

/// Supplies consumer groups with the `group.consumer.*` properties and the cluster metadata.
#[derive(Debug)]
pub(crate) struct Consumers {
    image: Arc<ArcSwap<MetadataImage>>,
    is_listed: bool,
    session_timeout_ms: Bounded,
    heartbeat_interval_ms: Bounded,
    assignment_interval_ms: Bounded,
    max_size: usize,
    assignors: Vec<Assignor>,
    migration_policy: (bool, bool),
    pub(super) configs: GroupConfigs,
}

// A panic cannot leave `Consumers` inconsistent, because it only reads immutable metadata images.
impl RefUnwindSafe for Consumers {}

impl Consumers {
    pub(crate) fn new(config: &BrokerConfig, image: Arc<ArcSwap<MetadataImage>>) -> Self {
        let bounded = |value, min, max| Bounded {
            value: config.get(value),
            min: config.get(min),
            max: config.get(max),
        };
        let assignor = |name: &String| {
            [Assignor::Uniform, Assignor::Range].into_iter().find(|it| Some(it.name()) == assignor_name(name))
        };
        let policy = config.get(keys::GROUP_CONSUMER_MIGRATION_POLICY).to_ascii_lowercase();
        let allows = |direction: &str| policy == direction || policy == "bidirectional";
        Consumers {
            configs: GroupConfigs::new(config, &image),
            image,
            is_listed: config
                .get(keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS)
                .iter()
                .any(|name| name == "consumer"),
            session_timeout_ms: bounded(
                keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS,
                keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
                keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
            ),
            heartbeat_interval_ms: bounded(
                keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
            ),
            assignment_interval_ms: bounded(
                keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
                keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
            ),
            max_size: config.get(keys::GROUP_CONSUMER_MAX_SIZE).max(0) as usize,
            assignors: config.get(keys::GROUP_CONSUMER_ASSIGNORS).iter().filter_map(assignor).collect(),
            migration_policy: (allows("upgrade"), allows("downgrade")),
        }
    }

    /// The partition assignors that `group.consumer.assignors` enables.
    pub(crate) fn assignors(&self) -> &[Assignor] {
        &self.assignors
    }

    /// Why the consumer group protocol (KIP-848) is disabled, if it is.
    pub(crate) fn disabled(&self) -> Option<&'static str> {
        if !self.is_listed {
            Some(
                "The consumer group protocol is disabled: add `consumer` to group.coordinator.rebalance.protocols.",
            )
        } else if self.image.load().features().level(GROUP_VERSION) < 1 {
            Some(
                "The consumer group protocol is disabled: run `weir features --upgrade --feature group.version=1`.",
            )
        } else {
            None
        }
    }
}

impl ConsumerEnvironment for Consumers {
    fn settings(&self, group_id: &str) -> ConsumerSettings<'_> {
        let image = self.image.load();
        let of_group = |name: &str| -> Option<i32> {
            image.configs().get(resource_type::GROUP, group_id)?.get(name)?.trim().parse().ok()
        };
        // Clamp a group's config override, because the broker's bounds may have been narrowed since it was accepted.
        let within = |own: Option<i32>, broker: &Bounded| {
            own.map_or(broker.value, |ms| ms.min(broker.max).max(broker.min))
        };
        let assignment_interval_ms = of_group("consumer.assignment.interval.ms")
            .or_else(|| self.configs.dynamic(keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS.name));
        let (allows_upgrade, allows_downgrade) = self.migration_policy;
        ConsumerSettings {
            session_timeout_ms: within(of_group("consumer.session.timeout.ms"), &self.session_timeout_ms),
            heartbeat_interval_ms: within(
                of_group("consumer.heartbeat.interval.ms"),
                &self.heartbeat_interval_ms,
            ),
            assignment_interval_ms: within(assignment_interval_ms, &self.assignment_interval_ms),
            max_size: self.max_size,
            assignors: &self.assignors,
            allows_upgrade,
            allows_downgrade,
        }
    }

    fn share_settings(&self, group_id: &str) -> ShareSettings {
        self.configs.share(group_id)
    }

    fn streams_settings(&self, group_id: &str) -> StreamsSettings {
        self.configs.streams(group_id)
    }

    fn topics(&self) -> Box<dyn TopicCatalog> {
        Box::new(Catalog(self.image.load_full()))
    }
}

struct Catalog(Arc<MetadataImage>);

impl TopicCatalog for Catalog {
    fn version(&self) -> i64 {
        self.0.last_offset()
    }

    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        let topic = self.0.topics().by_name(name)?;
        Some((topic.id(), i32::try_from(topic.partitions().len()).ok()?))
    }

    fn name_of(&self, id: Uuid) -> Option<&str> {
        self.0.topics().by_id(id).map(|topic| topic.name())
    }
}
