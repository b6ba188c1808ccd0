//! Builds the settings of share and streams groups, in which a group's configs override the broker's properties.

use std::str::FromStr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_coordinator::share::DeliverySettings;
use weir_coordinator::{MembershipSettings, ShareSettings, StreamsSettings};
use weir_metadata::controller::{SHARE_VERSION, STREAMS_VERSION};
use weir_metadata::image::{MetadataImage, resource_type};
use weir_metadata::properties::{BrokerConfig, FromValue, OffsetReset, keys};

/// The name of a group config, and the names of the broker properties for its default, minimum and maximum. An empty
/// property name means no bound.
#[derive(Clone, Copy)]
struct BoundedConfig {
    name: &'static str,
    default: &'static str,
    min: &'static str,
    max: &'static str,
}

const SHARE_MEMBERSHIP: [BoundedConfig; 3] = [
    BoundedConfig {
        name: "share.session.timeout.ms",
        default: "group.share.session.timeout.ms",
        min: "group.share.min.session.timeout.ms",
        max: "group.share.max.session.timeout.ms",
    },
    BoundedConfig {
        name: "share.heartbeat.interval.ms",
        default: "group.share.heartbeat.interval.ms",
        min: "group.share.min.heartbeat.interval.ms",
        max: "group.share.max.heartbeat.interval.ms",
    },
    BoundedConfig {
        name: "share.assignment.interval.ms",
        default: "group.share.assignment.interval.ms",
        min: "group.share.min.assignment.interval.ms",
        max: "group.share.max.assignment.interval.ms",
    },
];
const STREAMS_MEMBERSHIP: [BoundedConfig; 3] = [
    BoundedConfig {
        name: "streams.session.timeout.ms",
        default: "group.streams.session.timeout.ms",
        min: "group.streams.min.session.timeout.ms",
        max: "group.streams.max.session.timeout.ms",
    },
    BoundedConfig {
        name: "streams.heartbeat.interval.ms",
        default: "group.streams.heartbeat.interval.ms",
        min: "group.streams.min.heartbeat.interval.ms",
        max: "group.streams.max.heartbeat.interval.ms",
    },
    BoundedConfig {
        name: "streams.assignment.interval.ms",
        default: "group.streams.assignment.interval.ms",
        min: "group.streams.min.assignment.interval.ms",
        max: "group.streams.max.assignment.interval.ms",
    },
];
const LOCK_DURATION: BoundedConfig = BoundedConfig {
    name: "share.record.lock.duration.ms",
    default: "group.share.record.lock.duration.ms",
    min: "group.share.min.record.lock.duration.ms",
    max: "group.share.max.record.lock.duration.ms",
};
const DELIVERY_LIMIT: BoundedConfig = BoundedConfig {
    name: "share.delivery.count.limit",
    default: "group.share.delivery.count.limit",
    min: "group.share.min.delivery.count.limit",
    max: "group.share.max.delivery.count.limit",
};
const RECORD_LOCKS: BoundedConfig = BoundedConfig {
    name: "share.partition.max.record.locks",
    default: "group.share.partition.max.record.locks",
    min: "group.share.min.partition.max.record.locks",
    max: "group.share.max.partition.max.record.locks",
};
const INITIAL_DELAY: BoundedConfig = BoundedConfig {
    name: "streams.initial.rebalance.delay.ms",
    default: "group.streams.initial.rebalance.delay.ms",
    min: "",
    max: "",
};
const STANDBY_REPLICAS: BoundedConfig = BoundedConfig {
    name: "streams.num.standby.replicas",
    default: "group.streams.num.standby.replicas",
    min: "",
    max: "group.streams.max.standby.replicas",
};
const TASK_OFFSET_INTERVAL: BoundedConfig = BoundedConfig {
    name: "streams.task.offset.interval.ms",
    default: "group.streams.task.offset.interval.ms",
    min: "group.streams.min.task.offset.interval.ms",
    max: "",
};

#[derive(Debug)]
pub(crate) struct GroupConfigs {
    image: Arc<ArcSwap<MetadataImage>>,
    broker: BrokerConfig,
    /// The broker's configuration with its dynamic configs applied.
    current: ArcSwap<BrokerConfig>,
}

impl GroupConfigs {
    pub(super) fn new(config: &BrokerConfig, image: &Arc<ArcSwap<MetadataImage>>) -> Self {
        GroupConfigs {
            image: Arc::clone(image),
            broker: config.clone(),
            current: ArcSwap::from_pointee(config.clone()),
        }
    }

    pub(crate) fn follow(&self, config: &BrokerConfig) {
        self.current.store(Arc::new(config.clone()));
    }

    /// The value of the broker property `name`, if a dynamic config sets it.
    pub(super) fn dynamic(&self, name: &str) -> Option<i32> {
        let current = self.current.load();
        current.dynamic_value(name).and_then(|_| i32::from_value(current.value(name)))
    }

    fn level(&self, feature: &str) -> i16 {
        self.image.load().features().level(feature)
    }

    /// Why share groups are disabled, if they are.
    pub(crate) fn share_disabled(&self) -> Option<&'static str> {
        (self.level(SHARE_VERSION) < 1)
            .then_some("Share groups are disabled: run `weir features --upgrade --feature share.version=2`.")
    }

    /// Why streams groups are disabled, if they are.
    pub(crate) fn streams_disabled(&self) -> Option<&'static str> {
        if !self.broker.get(keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS).iter().any(|name| name == "streams")
        {
            return Some(
                "Streams groups are disabled: add `streams` to group.coordinator.rebalance.protocols.",
            );
        }
        (self.level(STREAMS_VERSION) < 1).then_some(
            "Streams groups are disabled: run `weir features --upgrade --feature streams.version=1`.",
        )
    }

    fn stored<T: FromStr>(&self, resource_type: i8, resource: &str, name: &str) -> Option<T> {
        self.image.load().configs().get(resource_type, resource)?.get(name)?.trim().parse().ok()
    }

    fn text(&self, group_id: &str, name: &str) -> Option<String> {
        self.stored(resource_type::GROUP, group_id, name)
    }

    fn is(&self, group_id: &str, name: &str, value: &str) -> bool {
        self.text(group_id, name).is_some_and(|text| text.eq_ignore_ascii_case(value))
    }

    fn number(&self, group_id: &str, BoundedConfig { name, default, min, max }: BoundedConfig) -> i32 {
        let property = |name| i32::from_value(self.broker.value(name));
        match self.stored::<i32>(resource_type::GROUP, group_id, name).or_else(|| self.dynamic(default)) {
            // Clamp the group's config override, because the broker's bounds may have been narrowed since it was accepted.
            Some(own) => own.min(property(max).unwrap_or(i32::MAX)).max(property(min).unwrap_or(0)),
            None => property(default).unwrap_or(0),
        }
    }

    fn membership(
        &self,
        group_id: &str,
        names: [BoundedConfig; 3],
        max_size: keys::Key<i32>,
    ) -> MembershipSettings {
        let mut it = MembershipSettings::default();
        [it.session_timeout_ms, it.heartbeat_interval_ms, it.assignment_interval_ms] =
            names.map(|name| self.number(group_id, name));
        it.max_size = self.broker.get(max_size).max(0) as usize;
        it
    }

    pub(super) fn share(&self, group_id: &str) -> ShareSettings {
        ShareSettings {
            membership: self.membership(group_id, SHARE_MEMBERSHIP, keys::GROUP_SHARE_MAX_SIZE),
            initialize_retry_ms: self.broker.get(keys::GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS),
        }
    }

    pub(super) fn streams(&self, group_id: &str) -> StreamsSettings {
        StreamsSettings {
            membership: self.membership(group_id, STREAMS_MEMBERSHIP, keys::GROUP_STREAMS_MAX_SIZE),
            initial_rebalance_delay_ms: self.number(group_id, INITIAL_DELAY),
            standby_replicas: self.number(group_id, STANDBY_REPLICAS).max(0) as usize,
            task_offset_interval_ms: self.number(group_id, TASK_OFFSET_INTERVAL),
            acceptable_recovery_lag: (self.stored(
                resource_type::GROUP,
                group_id,
                "streams.acceptable.recovery.lag",
            ))
            .unwrap_or_else(|| self.broker.get(keys::GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG)),
            rack_aware_tags: match self.text(group_id, "streams.rack.aware.assignment.tags") {
                Some(tags) => {
                    tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect()
                }
                None => self.broker.get(keys::GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS),
            },
        }
    }

    pub(crate) fn delivery(&self, group_id: &str) -> DeliverySettings {
        DeliverySettings {
            lock_duration_ms: self.number(group_id, LOCK_DURATION),
            delivery_limit: self.number(group_id, DELIVERY_LIMIT).try_into().unwrap_or(i16::MAX),
            max_record_locks: self.number(group_id, RECORD_LOCKS).into(),
            allows_renewal: !self.is(group_id, "share.renew.acknowledge.enable", "false"),
            read_committed: self.is(group_id, "share.isolation.level", "read_committed"),
            has_dead_letter_topic: self.dead_letter_topic(group_id).is_some(),
        }
    }

    pub(crate) fn offset_reset(&self, group_id: &str) -> OffsetReset {
        self.text(group_id, "share.auto.offset.reset")
            .and_then(|text| OffsetReset::parse(&text))
            .unwrap_or_default()
    }

    pub(crate) fn dead_letter_topic(&self, group_id: &str) -> Option<String> {
        self.text(group_id, "errors.deadletterqueue.topic.name")
            .filter(|name| !name.is_empty() && self.level(SHARE_VERSION) >= 2)
    }

    pub(crate) fn copies_dead_letters(&self, group_id: &str) -> bool {
        self.is(group_id, "errors.deadletterqueue.copy.record.enable", "true")
    }
}
