//! The API table: everything that the request loop knows about an API. An API without a row is not supported.

use std::pin::Pin;

use weir_protocol::messages::ApiKey;
use weir_protocol::messages::api_key::VersionRange;

use super::error::ConnectionError;
use super::handlers;
use super::request::Request;
use super::response::Reply;

/// What a handler comes to.
pub(crate) type Handling = Pin<Box<dyn Future<Output = Result<Option<Reply>, ConnectionError>> + Send>>;

/// What waits beside a handler for its peer to go, on the heap meanwhile.
#[cfg(test)]
pub(crate) const LOOK_BYTES: usize = 384;

/// How a request's body reaches its handler.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// Streamed batch by batch.
    Produce,
    /// Received whole, under a lease. Each handler boxes a future of its own size.
    Buffered(fn(Request) -> Handling),
}

/// One supported API.
pub(super) struct Api {
    pub(super) key: ApiKey,
    pub(super) versions: VersionRange,
    advertised_min: i16,
    pub(super) handler: Handler,
    /// The handler may wait for minutes, and is cancelled when the peer disconnects.
    pub(super) is_delayed: bool,
    /// Bytes leased for decoded values, per byte of the frame.
    pub(super) decode_factor: u64,
}

impl Api {
    const fn new(key: ApiKey, min: i16, max: i16, handler: Handler) -> Self {
        Api {
            key,
            versions: VersionRange { min, max },
            advertised_min: min,
            handler,
            is_delayed: false,
            decode_factor: 6,
        }
    }

    const fn delayed(self) -> Self {
        Api { is_delayed: true, ..self }
    }

    /// A large request consists of byte strings, which do not grow when decoded.
    const fn opaque(self) -> Self {
        Api { decode_factor: 1, ..self }
    }
}

macro_rules! api {
    ($key:ident, $min:literal..=$max:literal, $module:ident) => {
        Api::new(
            ApiKey::$key,
            $min,
            $max,
            Handler::Buffered(|request| Box::pin(handlers::$module::handle(request))),
        )
    };
}

/// Kafka 4.4's version ranges, and the lower versions of 3.9 that need no old message format.
static APIS: &[Api] = &[
    // Advertised from 0, as Kafka does for librdkafka; record batches of magic 2 need version 3.
    Api { advertised_min: 0, ..Api::new(ApiKey::Produce, 3, 13, Handler::Produce) },
    api!(Fetch, 4..=18, k01_fetch).delayed(),
    api!(ListOffsets, 0..=11, k02_list_offsets),
    api!(Metadata, 0..=13, k03_metadata),
    api!(OffsetCommit, 0..=10, k08_offset_commit),
    api!(OffsetFetch, 0..=10, k09_offset_fetch),
    api!(FindCoordinator, 0..=6, k10_find_coordinator),
    api!(JoinGroup, 0..=9, k11_join_group).delayed().opaque(),
    api!(Heartbeat, 0..=4, k12_heartbeat),
    api!(LeaveGroup, 0..=5, k13_leave_group),
    api!(SyncGroup, 0..=5, k14_sync_group).delayed().opaque(),
    api!(DescribeGroups, 0..=6, k15_describe_groups),
    api!(ListGroups, 0..=5, k16_list_groups),
    api!(ApiVersions, 0..=5, k18_api_versions),
    api!(CreateTopics, 0..=7, k19_create_topics),
    api!(DeleteTopics, 0..=6, k20_delete_topics),
    api!(DeleteRecords, 0..=2, k21_delete_records),
    api!(InitProducerId, 0..=5, k22_init_producer_id),
    api!(OffsetForLeaderEpoch, 0..=4, k23_offset_for_leader_epoch),
    api!(DescribeAcls, 0..=3, k29_describe_acls),
    api!(CreateAcls, 0..=3, k30_create_acls),
    api!(DeleteAcls, 0..=3, k31_delete_acls),
    api!(DescribeConfigs, 0..=4, k32_describe_configs),
    api!(AlterConfigs, 0..=2, k33_alter_configs),
    api!(DescribeLogDirs, 0..=5, k35_describe_log_dirs),
    api!(CreatePartitions, 0..=3, k37_create_partitions),
    api!(DeleteGroups, 0..=3, k42_delete_groups),
    api!(ElectLeaders, 0..=2, k43_elect_leaders),
    api!(IncrementalAlterConfigs, 0..=1, k44_incremental_alter_configs),
    api!(AlterPartitionReassignments, 0..=1, k45_alter_partition_reassignments),
    api!(ListPartitionReassignments, 0..=0, k46_list_partition_reassignments),
    api!(OffsetDelete, 0..=0, k47_offset_delete),
    api!(DescribeClientQuotas, 0..=1, k48_describe_client_quotas),
    api!(DescribeUserScramCredentials, 0..=0, k50_describe_user_scram_credentials),
    api!(DescribeQuorum, 0..=2, k55_describe_quorum),
    api!(UpdateFeatures, 0..=2, k57_update_features),
    api!(DescribeCluster, 0..=2, k60_describe_cluster),
    api!(DescribeProducers, 0..=0, k61_describe_producers),
    api!(UnregisterBroker, 0..=0, k64_unregister_broker),
    api!(ConsumerGroupHeartbeat, 0..=1, k68_consumer_group_heartbeat),
    api!(ConsumerGroupDescribe, 0..=1, k69_consumer_group_describe),
    api!(ListConfigResources, 0..=1, k74_list_config_resources),
    api!(DescribeTopicPartitions, 0..=0, k75_describe_topic_partitions),
];

/// The row of the API with this wire code.
pub(super) fn find(code: i16) -> Option<&'static Api> {
    APIS.iter().find(|api| api.key.code() == code)
}

/// What ApiVersions advertises.
pub(crate) fn advertised() -> impl Iterator<Item = (ApiKey, VersionRange)> {
    APIS.iter().map(|api| (api.key, VersionRange { min: api.advertised_min, ..api.versions }))
}

#[cfg(test)]
mod tests {
    use super::handlers::{k01_fetch, k11_join_group, k14_sync_group};
    use super::*;

    fn size_of_future<A, F>(_: impl Fn(A) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_waiting_request_fits_in_what_its_member_is_charged_with() {
        // Besides its future: a channel, an entry in a table, the names that it keeps, the look at its peer.
        const OTHERWISE_BYTES: usize = 128 + 96 + 2 * 256 + LOOK_BYTES;
        for future in [size_of_future(k11_join_group::handle), size_of_future(k14_sync_group::handle)] {
            assert!(future + OTHERWISE_BYTES <= weir_coordinator::WAITING_REQUEST_BYTES, "{future}");
        }
    }

    #[test]
    fn a_fetch_that_waits_fits_in_what_the_plan_charges() {
        // Besides its future, of which a timer is part: what it is woken by, the look at its peer.
        const OTHERWISE_BYTES: usize = 64 + LOOK_BYTES;
        let future = size_of_future(k01_fetch::handle);
        assert!((future + OTHERWISE_BYTES) as u64 <= crate::plan::WAITING_BYTES, "{future}");
    }
}
