//! Discovery: ApiVersions, Metadata and FindCoordinator.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;

use super::{Message, Partition, Request, State};

/// The API versions that the scripted brokers advertise: those of Kafka 4.4, up to the last that the default handlers
/// implement. Later versions use topic ids or batches of keys. Fetch version 13 is also implemented, and a test may
/// advertise it.
pub(super) fn default_versions() -> BTreeMap<i16, RangeInclusive<i16>> {
    let versions = |key: ApiKey| {
        let range = key.kafka_4_4().filter(|_| key.is_on_broker())?;
        let max = match key {
            ApiKey::Fetch | ApiKey::Produce => 12,
            ApiKey::FindCoordinator => 3,
            ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
            _ => range.max,
        };
        Some((key.code(), range.min..=max))
    };
    ApiKey::all().filter_map(versions).collect()
}

pub(super) fn kafka_2_1_versions() -> BTreeMap<i16, RangeInclusive<i16>> {
    const MAX_VERSION_BY_KEY: [i16; 43] = [
        7, 10, 4, 7, 1, 0, 4, 1, 6, 5, 2, 3, 2, 2, 2, 2, 2, 1, 2, 3, 3, 1, 1, 2, 1, 1, 1, 0, 2, 1, 1, 1, 2,
        1, 1, 1, 0, 1, 1, 1, 1, 1, 1,
    ];
    (0..).zip(MAX_VERSION_BY_KEY).map(|(key, max)| (key, 0..=max)).collect()
}

pub(super) fn api_versions(state: &State, version: i16, is_supported: bool) -> Vec<u8> {
    if !is_supported {
        return ApiVersionsResponse { error_code: ErrorCode::UNSUPPORTED_VERSION, ..Default::default() }
            .to_bytes(0);
    }
    let api = |(key, versions): (&i16, &RangeInclusive<i16>)| ApiVersion {
        api_key: *key,
        min_version: *versions.start(),
        max_version: *versions.end(),
        ..Default::default()
    };
    let feature = |(name, level): (&String, &i16)| FinalizedFeatureKey {
        name: name.clone(),
        min_version_level: *level,
        max_version_level: *level,
        ..Default::default()
    };
    ApiVersionsResponse {
        api_keys: state.versions.iter().map(api).collect(),
        finalized_features: state.features.iter().filter(|_| version >= 3).map(feature).collect(),
        ..Default::default()
    }
    .to_bytes(version)
}

pub(super) fn metadata(state: &mut State, from: &Request, request: MetadataRequest) -> MetadataResponse {
    let names: Vec<_> = match request.topics {
        Some(topics) => topics.into_iter().filter_map(|topic| topic.name).collect(),
        None => state.topics.keys().cloned().collect(),
    };
    let partition = |(partition_index, partition): (i32, &Partition)| {
        let replicas: Vec<_> =
            partition.followers.iter().copied().chain([partition.leader]).filter(|node| *node >= 0).collect();
        MetadataResponsePartition {
            error_code: if partition.leader < 0 { ErrorCode::LEADER_NOT_AVAILABLE } else { ErrorCode::NONE },
            partition_index,
            leader_id: partition.leader,
            leader_epoch: partition.epoch,
            replica_nodes: replicas.clone(),
            isr_nodes: replicas,
            ..Default::default()
        }
    };
    let topic = |name: String| match state.topics.get(&name) {
        Some(partitions) => MetadataResponseTopic {
            name: Some(name),
            topic_id: Uuid::from_halves(1, partitions[0].id),
            partitions: (0..).zip(partitions).map(partition).collect(),
            ..Default::default()
        },
        None => MetadataResponseTopic {
            name: Some(name),
            error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ..Default::default()
        },
    };
    let brokers = (0..).zip(&state.brokers).filter(|(_, broker)| !broker.is_down).map(|(node_id, broker)| {
        MetadataResponseBroker {
            node_id,
            host: broker.address.ip().to_string(),
            port: broker.address.port().into(),
            rack: broker.rack.clone(),
            ..Default::default()
        }
    });
    MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(state.brokers[from.node as usize].cluster_id.clone()),
        controller_id: 0,
        topics: names.into_iter().map(topic).collect(),
        ..Default::default()
    }
}

pub(super) fn find_coordinator(
    state: &mut State,
    _: &Request,
    _: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    match state.brokers.get(state.coordinator as usize).filter(|broker| !broker.is_down) {
        Some(broker) => FindCoordinatorResponse {
            node_id: state.coordinator,
            host: broker.address.ip().to_string(),
            port: broker.address.port().into(),
            ..Default::default()
        },
        None => {
            FindCoordinatorResponse { error_code: ErrorCode::COORDINATOR_NOT_AVAILABLE, ..Default::default() }
        }
    }
}
