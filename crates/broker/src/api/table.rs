//! The API table: everything that the request loop knows about an API. An API without a row is not supported.
//!
//! Each row states its authorization: `open`, `cluster` (checked before the handler) or `resources` (the handler must
//! call `Request::access`, which a debug assertion checks). The differential test of ACLs fails for an API without a
//! probe. The ACL index is part of the metadata image, so a request sees one version of it.
//!
//! A controller API has two functions in its row (`Buffered::Controller`). A standalone server runs the handler, and a
//! cluster member sends the request to the active controller through `forward`. If the broker has to check the request's
//! content first, the API has one handler for both roles, and its row is marked `forwarding`.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ApiKey;
use weir_protocol::messages::api_key::VersionRange;

use super::error::ConnectionError;
use super::outcome::Handling;
use super::request::Request;
use super::{denied, forward, handlers, tokens};
use crate::broker::{MemberRole, Role, StandaloneRole};

/// The memory, in bytes, for the boxed future that detects a client's disconnect while its request is being handled.
#[cfg(test)]
pub(crate) const LOOK_BYTES: usize = 368;

/// How a request's body reaches its handler.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// The request body is streamed to the Produce handler batch by batch.
    Produce,
    /// The whole request body is received into leased memory before the handler runs.
    Buffered(Buffered),
}

/// The handler of a request that is received whole before it is handled. Each handler boxes its future, so a request
/// allocates only what its own API needs.
#[derive(Clone, Copy)]
pub(super) enum Buffered {
    /// A standalone server and a cluster member run the same handler.
    Broker(fn(Request) -> Handling),
    /// The request is for the controller. A standalone server's own controller handles it, and a cluster member forwards it
    /// to the active controller.
    Controller {
        handle: fn(Request, Arc<StandaloneRole>) -> Handling,
        forward: fn(Request, Arc<MemberRole>) -> Handling,
    },
}

impl Buffered {
    pub(super) fn handle(&self, request: Request) -> Handling {
        match self {
            Buffered::Broker(handle) => handle(request),
            Buffered::Controller { handle, forward } => match request.broker.role.clone() {
                Role::Standalone(role) => handle(request, role),
                Role::Member(role) => forward(request, role),
            },
        }
    }
}

/// One supported API.
pub(super) struct Api {
    pub(super) key: ApiKey,
    pub(super) versions: VersionRange,
    advertised_min: i16,
    pub(super) handler: Handler,
    /// Whether only cluster members support the API. A standalone server does not.
    is_for_members: bool,
    /// Whether a cluster member sends the API to the active controller.
    is_forwarded: bool,
    /// Whether the API's handler may wait for minutes. Such a handler is cancelled when the peer disconnects.
    pub(super) is_delayed: bool,
    /// The bytes of memory that are leased for the decoded request, per byte of its frame.
    pub(super) decode_factor: u64,
}

impl Api {
    const fn new(key: ApiKey, min: i16, max: i16, handler: Handler) -> Self {
        Api {
            key,
            versions: VersionRange { min, max },
            advertised_min: min,
            handler,
            is_for_members: false,
            is_forwarded: matches!(handler, Handler::Buffered(Buffered::Controller { .. })),
            is_delayed: false,
            decode_factor: 6,
        }
    }

    /// An API of the controller quorum.
    const fn of_quorum(key: ApiKey, max: i16, forward: fn(Request, Arc<MemberRole>) -> Handling) -> Self {
        let handler = Handler::Buffered(Buffered::Controller { handle: unsupported, forward });
        Api { is_for_members: true, ..Api::new(key, 0, max, handler) }
    }

    pub(super) fn is_supported(&self, is_member: bool) -> bool {
        is_member || !self.is_for_members
    }

    const fn forwarding(self) -> Self {
        Api { is_forwarded: true, ..self }
    }

    const fn delayed(self) -> Self {
        Api { is_delayed: true, ..self }
    }

    /// Marks an API whose large requests consist of byte strings, so that a decoded request takes no more memory than its
    /// encoded form.
    const fn opaque(self) -> Self {
        Api { decode_factor: 1, ..self }
    }
}

/// The placeholder for the standalone handler of an API that only cluster members support. [`Api::is_supported`] keeps
/// requests from reaching it.
fn unsupported(request: Request, _: Arc<StandaloneRole>) -> Handling {
    Box::pin(std::future::ready(Err(ConnectionError::Unsupported(request.api.name().to_owned()))))
}

/// Applies an API's authorization rule before its handler:
///
/// - `open`: every authenticated client may call it.
/// - `cluster(Operation, response)`: enforced here. Without that operation on the cluster the handler does not run, and the
///   named function of `denied` responds.
/// - `resources`: the handler checks each resource with `request.access()`. Debug builds panic if it responds without that.
macro_rules! authorized {
    (open, $request:ident, $handle:expr) => {{
        $request.authorized();
        Box::pin($handle)
    }};
    (cluster($operation:ident, $denied:ident), $request:ident, $handle:expr) => {
        match $request.access().check(Operation::$operation, Resource::Cluster) {
            Ok(()) => Box::pin($handle),
            Err(code) => Box::pin(denied::$denied($request, code.into())),
        }
    };
    (resources, $request:ident, $handle:expr) => {
        Box::pin($handle)
    };
}

/// Defines a row of the API table: the API, its versions, its handler's module and its authorization rule. A controller API
/// has a fifth argument, the function that forwards it on a cluster member; its handler takes the standalone server's state.
macro_rules! api {
    ($key:ident, $min:literal..=$max:literal, $module:ident, $rule:ident $(($($of:ident),*))?) => {
        Api::new(ApiKey::$key, $min, $max, Handler::Buffered(Buffered::Broker(|request| {
            authorized!($rule $(($($of),*))?, request, handlers::$module::handle(request))
        })))
    };
    ($key:ident, $min:literal..=$max:literal, $module:ident, $rule:ident $(($($of:ident),*))?, $forward:expr) => {
        Api::new(ApiKey::$key, $min, $max, Handler::Buffered(Buffered::Controller {
            handle: |request, role| {
                authorized!($rule $(($($of),*))?, request, handlers::$module::handle(request, role))
            },
            forward: $forward,
        }))
    };
}

/// Forwards a request unchanged to the controller, which authorizes it. If the controller does not respond, the named
/// function of the `denied` module builds the error response.
macro_rules! forward {
    ($failed:ident) => {
        |request, role| {
            Box::pin(forward::handle(request, role, |request, why| Box::pin(denied::$failed(request, why))))
        }
    };
}

/// Kafka 4.4's version ranges, and the lower versions of 3.9 that need no old message format.
static APIS: &[Api] = &[
    // Produce is advertised from version 0, as Kafka does for librdkafka, although record batches of magic 2 need version 3.
    // It is authorized topic by topic while it is streamed.
    Api { advertised_min: 0, ..Api::new(ApiKey::Produce, 3, 13, Handler::Produce) },
    api!(Fetch, 4..=18, k01_fetch, resources).delayed(),
    api!(ListOffsets, 0..=11, k02_list_offsets, resources),
    api!(Metadata, 0..=13, k03_metadata, resources),
    api!(OffsetCommit, 0..=10, k08_offset_commit, resources),
    api!(OffsetFetch, 0..=10, k09_offset_fetch, resources),
    api!(FindCoordinator, 0..=6, k10_find_coordinator, resources),
    api!(JoinGroup, 0..=9, k11_join_group, resources).delayed().opaque(),
    api!(Heartbeat, 0..=4, k12_heartbeat, resources),
    api!(LeaveGroup, 0..=5, k13_leave_group, resources),
    api!(SyncGroup, 0..=5, k14_sync_group, resources).delayed().opaque(),
    api!(DescribeGroups, 0..=6, k15_describe_groups, resources),
    api!(ListGroups, 0..=5, k16_list_groups, resources),
    api!(SaslHandshake, 0..=1, k17_sasl_handshake, open),
    api!(ApiVersions, 0..=5, k18_api_versions, open),
    api!(CreateTopics, 0..=7, k19_create_topics, resources, forward!(create_topics)),
    api!(DeleteTopics, 0..=6, k20_delete_topics, resources, forward!(delete_topics)),
    api!(DeleteRecords, 0..=2, k21_delete_records, resources),
    api!(InitProducerId, 0..=5, k22_init_producer_id, resources),
    api!(OffsetForLeaderEpoch, 0..=4, k23_offset_for_leader_epoch, resources),
    api!(AddPartitionsToTxn, 0..=5, k24_add_partitions_to_txn, resources),
    api!(AddOffsetsToTxn, 0..=4, k25_add_offsets_to_txn, resources),
    api!(EndTxn, 0..=5, k26_end_txn, resources),
    api!(WriteTxnMarkers, 0..=2, k27_write_txn_markers, resources),
    api!(TxnOffsetCommit, 0..=6, k28_txn_offset_commit, resources),
    api!(DescribeAcls, 0..=3, k29_describe_acls, cluster(Describe, describe_acls)),
    api!(CreateAcls, 0..=3, k30_create_acls, cluster(Alter, create_acls), forward!(create_acls)),
    api!(DeleteAcls, 0..=3, k31_delete_acls, cluster(Alter, delete_acls), forward!(delete_acls)),
    api!(DescribeConfigs, 0..=4, k32_describe_configs, resources),
    api!(AlterConfigs, 0..=2, k33_alter_configs, resources).forwarding(),
    api!(AlterReplicaLogDirs, 0..=2, k34_alter_replica_log_dirs, cluster(Alter, alter_replica_log_dirs)),
    api!(DescribeLogDirs, 0..=5, k35_describe_log_dirs, cluster(Describe, describe_log_dirs)),
    api!(SaslAuthenticate, 0..=2, k36_sasl_authenticate, open),
    api!(CreatePartitions, 0..=3, k37_create_partitions, resources, forward!(create_partitions)),
    api!(CreateDelegationToken, 0..=3, k38_create_delegation_token, resources).forwarding(),
    api!(RenewDelegationToken, 0..=2, k39_renew_delegation_token, open, tokens::forward),
    api!(ExpireDelegationToken, 0..=2, k40_expire_delegation_token, open, tokens::forward),
    api!(DescribeDelegationToken, 0..=3, k41_describe_delegation_token, resources),
    api!(DeleteGroups, 0..=3, k42_delete_groups, resources),
    api!(ElectLeaders, 0..=2, k43_elect_leaders, cluster(Alter, elect_leaders), forward!(elect_leaders)),
    api!(IncrementalAlterConfigs, 0..=1, k44_incremental_alter_configs, resources).forwarding(),
    api!(
        AlterPartitionReassignments,
        0..=1,
        k45_alter_partition_reassignments,
        cluster(Alter, alter_partition_reassignments),
        forward!(alter_partition_reassignments)
    ),
    api!(
        ListPartitionReassignments,
        0..=0,
        k46_list_partition_reassignments,
        cluster(Describe, list_partition_reassignments),
        forward!(list_partition_reassignments)
    ),
    api!(OffsetDelete, 0..=0, k47_offset_delete, resources),
    api!(
        DescribeClientQuotas,
        0..=1,
        k48_describe_client_quotas,
        cluster(DescribeConfigs, describe_client_quotas)
    ),
    api!(
        AlterClientQuotas,
        0..=1,
        k49_alter_client_quotas,
        cluster(AlterConfigs, alter_client_quotas),
        forward!(alter_client_quotas)
    ),
    api!(
        DescribeUserScramCredentials,
        0..=0,
        k50_describe_user_scram_credentials,
        cluster(Describe, describe_user_scram_credentials)
    ),
    api!(
        AlterUserScramCredentials,
        0..=0,
        k51_alter_user_scram_credentials,
        cluster(Alter, alter_user_scram_credentials),
        forward!(alter_user_scram_credentials)
    ),
    api!(
        DescribeQuorum,
        0..=2,
        k55_describe_quorum,
        cluster(Describe, describe_quorum),
        forward!(describe_quorum)
    ),
    api!(
        UpdateFeatures,
        0..=2,
        k57_update_features,
        cluster(Alter, update_features),
        forward!(update_features)
    ),
    api!(DescribeCluster, 0..=2, k60_describe_cluster, open),
    api!(DescribeProducers, 0..=0, k61_describe_producers, resources),
    api!(
        UnregisterBroker,
        0..=0,
        k64_unregister_broker,
        cluster(Alter, unregister_broker),
        forward!(unregister_broker)
    ),
    api!(DescribeTransactions, 0..=0, k65_describe_transactions, resources),
    api!(ListTransactions, 0..=2, k66_list_transactions, resources),
    api!(ConsumerGroupHeartbeat, 0..=1, k68_consumer_group_heartbeat, resources),
    api!(ConsumerGroupDescribe, 0..=1, k69_consumer_group_describe, resources),
    api!(
        ListConfigResources,
        0..=1,
        k74_list_config_resources,
        cluster(DescribeConfigs, list_config_resources)
    ),
    api!(DescribeTopicPartitions, 0..=0, k75_describe_topic_partitions, resources),
    api!(ShareGroupHeartbeat, 1..=1, k76_share_group_heartbeat, resources),
    api!(ShareGroupDescribe, 1..=1, k77_share_group_describe, resources),
    api!(ShareFetch, 1..=2, k78_share_fetch, resources).delayed(),
    api!(ShareAcknowledge, 1..=2, k79_share_acknowledge, resources),
    Api::of_quorum(ApiKey::AddRaftVoter, 1, forward!(add_raft_voter)),
    Api::of_quorum(ApiKey::RemoveRaftVoter, 0, forward!(remove_raft_voter)),
    api!(InitializeShareGroupState, 0..=0, k83_initialize_share_group_state, resources),
    api!(ReadShareGroupState, 0..=0, k84_read_share_group_state, resources),
    api!(WriteShareGroupState, 0..=1, k85_write_share_group_state, resources),
    api!(DeleteShareGroupState, 0..=0, k86_delete_share_group_state, resources),
    api!(ReadShareGroupStateSummary, 0..=1, k87_read_share_group_state_summary, resources),
    api!(StreamsGroupHeartbeat, 0..=1, k88_streams_group_heartbeat, resources),
    api!(StreamsGroupDescribe, 0..=1, k89_streams_group_describe, resources),
    api!(DescribeShareGroupOffsets, 0..=1, k90_describe_share_group_offsets, resources),
    api!(AlterShareGroupOffsets, 0..=0, k91_alter_share_group_offsets, resources),
    api!(DeleteShareGroupOffsets, 0..=0, k92_delete_share_group_offsets, resources),
    api!(
        StreamsGroupTopologyDescriptionUpdate,
        0..=0,
        k93_streams_group_topology_description_update,
        resources
    ),
    Api::of_quorum(ApiKey::UnregisterController, 0, forward!(unregister_controller)),
];

/// Looks up a supported API by its numeric API key.
pub(super) fn find(code: i16) -> Option<&'static Api> {
    APIS.iter().find(|api| api.key.code() == code)
}

/// The APIs that a cluster member sends to the active controller.
pub(crate) fn forwarded() -> impl Iterator<Item = ApiKey> {
    APIS.iter().filter(|api| api.is_forwarded).map(|api| api.key)
}

/// The versions of an API that are supported, on a cluster member or a standalone server.
pub(crate) fn versions(key: ApiKey, is_member: bool) -> Option<VersionRange> {
    find(key.code()).filter(|api| api.is_supported(is_member)).map(|api| api.versions)
}

/// What ApiVersions advertises, on a cluster member or a standalone server.
pub(crate) fn advertised(is_member: bool) -> impl Iterator<Item = (ApiKey, VersionRange)> {
    APIS.iter()
        .filter(move |api| api.is_supported(is_member))
        .map(|api| (api.key, VersionRange { min: api.advertised_min, ..api.versions }))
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
        // In addition to its future, a waiting JoinGroup or SyncGroup request holds a channel, an entry among the waiting
        // requests, the names that it keeps, and the future that detects a disconnect.
        const OTHERWISE_BYTES: usize = 128 + 96 + 2 * 256 + LOOK_BYTES;
        for future in [size_of_future(k11_join_group::handle), size_of_future(k14_sync_group::handle)] {
            assert!(future + OTHERWISE_BYTES <= weir_coordinator::WAITING_REQUEST_BYTES, "{future}");
        }
    }

    #[test]
    fn a_fetch_that_waits_fits_in_what_the_plan_charges() {
        // In addition to its future, a waiting Fetch request holds its timer, its waker and the future that
        // detects a disconnect.
        const OTHERWISE_BYTES: usize =
            size_of::<tokio::time::Sleep>() + 112 + LOOK_BYTES + k01_fetch::PREPAID_BYTES;
        let future = size_of_future(k01_fetch::handle);
        assert!((future + OTHERWISE_BYTES) as u64 <= crate::plan::WAITING_BYTES, "{future}");
    }
}
