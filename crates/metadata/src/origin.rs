//! Which Kafka release a node's metadata comes from.
//!
//! `metadata.version` alone does not determine it: weir and Kafka 4 also run at 3.9's level. The registrations do, because each names
//! the lowest level that its software supports. They are in every snapshot, so the result needs no file of its own.

use crate::image::MetadataImage;
use crate::metadata_version::{FEATURE_NAME, MINIMUM_LEVEL};
use crate::properties::{BrokerConfig, Release};

/// `metadata.version` 3.9-IV0, the highest that Kafka 3.9 runs at.
pub const LEVEL_OF_3_9: i16 = 21;
/// The lowest `metadata.version` that Kafka 4 supports; Kafka 3 supports all.
const LOWEST_LEVEL_OF_4: i16 = 7;

/// Infers a node's Kafka release from `min_level`, the lowest `metadata.version` that it supports; `None` if the node runs
/// weir.
fn software(min_level: i16) -> Option<Release> {
    match min_level {
        ..LOWEST_LEVEL_OF_4 => Some(Release::Kafka3_9),
        LOWEST_LEVEL_OF_4..MINIMUM_LEVEL => Some(Release::Kafka4),
        _ => None,
    }
}

fn oldest(releases: impl Iterator<Item = Release>) -> Option<Release> {
    releases.max_by_key(|release| *release == Release::Kafka3_9)
}

/// The Kafka release with which a broker last registered; `None` if it is weir or not registered.
pub fn of_broker(image: &MetadataImage, id: i32) -> Option<Release> {
    let feature = image.cluster().broker(id)?.features.iter().find(|it| it.name == FEATURE_NAME)?;
    software(feature.min_supported_version)
}

/// The release whose defaults and validation the node with `config` follows; `None` if the metadata has no
/// trace of Kafka. The node's own registration as a broker does not count, because weir replaces it.
pub fn release(image: &MetadataImage, config: &BrokerConfig) -> Option<Release> {
    if image.features().metadata_version() > LEVEL_OF_3_9 {
        return Some(Release::Kafka4);
    }
    let features = image.cluster().controllers().values().flat_map(|it| &it.features);
    let levels = features.filter(|it| it.name == FEATURE_NAME).map(|it| it.min_supported_version);
    let controllers = oldest(levels.filter_map(software));
    // Only Kafka 3 writes a ZkMigrationStateRecord, and it does so in a new log and in every snapshot.
    let writer = image.features().zk_migration_state().map(|_| Release::Kafka3_9);
    if !config.is_cluster_member() {
        return controllers.or(writer);
    }
    // Prefer the other brokers' Kafka release to that of the controllers, which are upgraded first and so say less about
    // what clients see. Use the release that wrote the metadata log last: it can differ between a cluster's copies of the
    // log, and all brokers must reach the same result.
    let others = image.cluster().brokers().keys().filter(|id| **id != config.node_id());
    oldest(others.filter_map(|id| of_broker(image, *id))).or(controllers).or(writer)
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::*;

    use super::*;
    use crate::MetadataRecord;
    use crate::properties::PropertySet;

    const KAFKA_3: i16 = 1;
    const KAFKA_4: i16 = 7;
    const WEIR: i16 = MINIMUM_LEVEL;
    const MEMBER: &str = "process.roles=broker\nnode.id=1\ncontroller.quorum.voters=9@c:1\n\
                          controller.listener.names=C\nlistener.security.protocol.map=C:PLAINTEXT,PLAINTEXT:PLAINTEXT";

    fn level(feature_level: i16) -> MetadataRecord {
        FeatureLevelRecord { name: FEATURE_NAME.to_owned(), feature_level, ..Default::default() }.into()
    }

    fn broker(broker_id: i32, min_supported_version: i16) -> MetadataRecord {
        let name = FEATURE_NAME.to_owned();
        let features = vec![BrokerFeature { name, min_supported_version, ..Default::default() }];
        RegisterBrokerRecord { broker_id, features, ..Default::default() }.into()
    }

    fn controller(controller_id: i32, min_supported_version: i16) -> MetadataRecord {
        let name = FEATURE_NAME.to_owned();
        let features = vec![ControllerFeature { name, min_supported_version, ..Default::default() }];
        RegisterControllerRecord { controller_id, features, ..Default::default() }.into()
    }

    fn written_by_3() -> MetadataRecord {
        ZkMigrationStateRecord::default().into()
    }

    /// The Kafka release detected from `records`. Asserts that it stays the same after weir has registered and after a
    /// snapshot.
    fn release_of(properties: &str, records: &[MetadataRecord]) -> Option<Release> {
        let set = PropertySet::parse(properties.as_bytes()).unwrap();
        let config = BrokerConfig::from_properties(&set).unwrap().config;
        let replay = |records: Vec<MetadataRecord>| {
            let mut image = MetadataImage::empty();
            records.iter().for_each(|record| image.apply(record, image.last_offset() + 1).unwrap());
            image
        };
        let before = replay([&[level(LEVEL_OF_3_9)], records].concat());
        let after = replay(before.snapshot_records().map(|it| it.record).chain([broker(1, WEIR)]).collect());
        assert_eq!(release(&before, &config), release(&after, &config));
        release(&after, &config)
    }

    #[test]
    fn a_standalone_server_follows_the_kafka_that_ran_last() {
        let of = |records: &[MetadataRecord]| release_of("", records);
        assert_eq!(of(&[broker(1, WEIR)]), None);
        assert_eq!(of(&[written_by_3(), broker(1, KAFKA_3)]), Some(Release::Kafka3_9));
        assert_eq!(of(&[broker(1, WEIR), controller(1, KAFKA_3)]), Some(Release::Kafka3_9));
        assert_eq!(of(&[written_by_3(), controller(1, KAFKA_4)]), Some(Release::Kafka4));
        assert_eq!(of(&[written_by_3(), controller(1, KAFKA_3), level(22)]), Some(Release::Kafka4));
    }

    #[test]
    fn a_member_follows_the_oldest_jvm_broker_and_without_one_the_cluster() {
        let of = |records: &[MetadataRecord]| release_of(MEMBER, records).unwrap();
        assert_eq!(of(&[controller(9, KAFKA_3), broker(2, WEIR)]), Release::Kafka3_9);
        assert_eq!(of(&[controller(9, KAFKA_4), broker(2, WEIR)]), Release::Kafka4);
        assert_eq!(of(&[controller(9, KAFKA_4), broker(2, KAFKA_3), broker(3, KAFKA_4)]), Release::Kafka3_9);
        assert_eq!(of(&[written_by_3(), controller(9, KAFKA_4), broker(2, KAFKA_4)]), Release::Kafka4);
        assert_eq!(of(&[written_by_3(), controller(9, KAFKA_4), broker(2, WEIR)]), Release::Kafka4);
        assert_eq!(of(&[written_by_3(), broker(2, WEIR)]), Release::Kafka3_9);
    }
}
