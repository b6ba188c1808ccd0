//! The APIs that weir calls, with the versions that a client and a broker send.

use std::ops::RangeInclusive;

use weir_protocol::messages::*;
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

const NO_VERSIONS: RangeInclusive<i16> = RangeInclusive::new(0, -1);

/// A Kafka request type, with its API key, its versions and the type of its response.
pub trait Request: Sync {
    /// The type into which the response to this request is decoded.
    type Response: Send;
    /// The API key.
    const KEY: ApiKey;
    /// The versions that a client sends; empty if it does not call the API.
    const CLIENT_VERSIONS: RangeInclusive<i16> = NO_VERSIONS;
    /// The versions of this request that a broker sends to its peers. The range is empty if brokers never send it.
    const BROKER_VERSIONS: RangeInclusive<i16> = NO_VERSIONS;

    /// Encodes the request's body.
    fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError>;
    /// Decodes the response's body. Input is untrusted.
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self::Response, DecodeError>;

    /// Whether the response comes from a controller that is not the active one.
    fn is_not_controller(_: &Self::Response) -> bool {
        false
    }
}

impl<R: Request> Request for &R {
    type Response = R::Response;
    const KEY: ApiKey = R::KEY;
    const CLIENT_VERSIONS: RangeInclusive<i16> = R::CLIENT_VERSIONS;
    const BROKER_VERSIONS: RangeInclusive<i16> = R::BROKER_VERSIONS;

    fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
        R::write(self, out, version)
    }

    fn read(reader: &mut Reader<'_>, version: i16) -> Result<R::Response, DecodeError> {
        R::read(reader, version)
    }

    fn is_not_controller(response: &R::Response) -> bool {
        R::is_not_controller(response)
    }
}

/// A request that a client sends only in the versions from `MIN` to `MAX`, because other versions would change its meaning.
#[derive(Debug, Clone)]
pub struct InVersions<R, const MIN: i16, const MAX: i16>(pub R);

impl<R: Request, const MIN: i16, const MAX: i16> Request for InVersions<R, MIN, MAX> {
    type Response = R::Response;
    const KEY: ApiKey = R::KEY;
    const CLIENT_VERSIONS: RangeInclusive<i16> = MIN..=MAX;

    fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
        self.0.write(out, version)
    }

    fn read(reader: &mut Reader<'_>, version: i16) -> Result<R::Response, DecodeError> {
        R::read(reader, version)
    }
}

/// Implements the request trait for each row. A row for a request to the active controller ends with a
/// closure that extracts the error code that can be `NOT_CONTROLLER`.
macro_rules! apis {
    ($($request:ident $response:ident $(client($client:expr))? $(broker($broker:expr))? $(|$it:ident| $code:expr)?;)*) => {$(
        impl Request for $request {
            type Response = $response;
            const KEY: ApiKey = $request::API_KEY;
            $(const CLIENT_VERSIONS: RangeInclusive<i16> = $client;)?
            $(const BROKER_VERSIONS: RangeInclusive<i16> = $broker;)?

            fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
                self.encode(out, version)
            }

            fn read(reader: &mut Reader<'_>, version: i16) -> Result<$response, DecodeError> {
                $response::decode(reader, version)
            }

            $(fn is_not_controller($it: &$response) -> bool {
                $code == ErrorCode::NOT_CONTROLLER
            })?
        }
    )*};
}

apis! {
    // APIs for connecting and for looking up metadata, coordinators and offsets.
    ApiVersionsRequest ApiVersionsResponse client(0..=3) broker(3..=4);
    SaslHandshakeRequest SaslHandshakeResponse client(1..=1);
    SaslAuthenticateRequest SaslAuthenticateResponse client(0..=2);
    MetadataRequest MetadataResponse client(4..=12);
    FindCoordinatorRequest FindCoordinatorResponse client(1..=3);
    ListOffsetsRequest ListOffsetsResponse client(2..=7) broker(4..=9);

    // APIs for fetching records.
    FetchRequest FetchResponse client(4..=12) broker(12..=18);
    OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse client(3..=4) broker(3..=4);

    // Consumer group APIs.
    OffsetCommitRequest OffsetCommitResponse client(3..=9);
    OffsetFetchRequest OffsetFetchResponse client(3..=7);
    JoinGroupRequest JoinGroupResponse client(2..=9);
    SyncGroupRequest SyncGroupResponse client(1..=5);
    HeartbeatRequest HeartbeatResponse client(1..=4);
    LeaveGroupRequest LeaveGroupResponse client(1..=5);
    ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse client(0..=1);

    // The producer's APIs. Produce v12, and v5 of TxnOffsetCommit and EndTxn, select the transaction protocol of KIP-890, so
    // the producer asks for those versions itself.
    ProduceRequest ProduceResponse client(3..=11) broker(3..=9);
    InitProducerIdRequest InitProducerIdResponse client(0..=4);
    AddPartitionsToTxnRequest AddPartitionsToTxnResponse client(0..=3) broker(4..=5);
    AddOffsetsToTxnRequest AddOffsetsToTxnResponse client(0..=3);
    TxnOffsetCommitRequest TxnOffsetCommitResponse client(0..=3);
    EndTxnRequest EndTxnResponse client(0..=3);

    // Admin APIs.
    CreateTopicsRequest CreateTopicsResponse client(2..=7) broker(7..=7)
        |it| it.topics.first().map_or(ErrorCode::NONE, |it| it.error_code);
    DeleteTopicsRequest DeleteTopicsResponse client(1..=5);
    UpdateFeaturesRequest UpdateFeaturesResponse client(1..=2);
    CreatePartitionsRequest CreatePartitionsResponse client(0..=3);
    DeleteRecordsRequest DeleteRecordsResponse client(0..=2);
    DescribeConfigsRequest DescribeConfigsResponse client(1..=4);
    IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse client(0..=1);
    DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse client(0..=0);
    AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse client(0..=0);
    DescribeAclsRequest DescribeAclsResponse client(1..=3);
    CreateAclsRequest CreateAclsResponse client(1..=3);
    DeleteAclsRequest DeleteAclsResponse client(1..=3);
    DescribeClientQuotasRequest DescribeClientQuotasResponse client(0..=1);
    AlterClientQuotasRequest AlterClientQuotasResponse client(0..=1);
    ListGroupsRequest ListGroupsResponse client(0..=5);
    DescribeGroupsRequest DescribeGroupsResponse client(0..=6);
    ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse client(0..=1);
    ShareGroupDescribeRequest ShareGroupDescribeResponse client(1..=1);
    DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse client(0..=1);
    StreamsGroupDescribeRequest StreamsGroupDescribeResponse client(0..=1);
    DeleteGroupsRequest DeleteGroupsResponse client(0..=2);
    OffsetDeleteRequest OffsetDeleteResponse client(0..=0);
    DescribeLogDirsRequest DescribeLogDirsResponse client(1..=4);
    ElectLeadersRequest ElectLeadersResponse client(0..=2);
    AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse client(0..=0);
    ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse client(0..=0);
    ListTransactionsRequest ListTransactionsResponse client(0..=0);
    DescribeTransactionsRequest DescribeTransactionsResponse client(0..=0);
    DescribeProducersRequest DescribeProducersResponse client(0..=0);

    // APIs that brokers send to controllers and to other brokers.
    FetchSnapshotRequest FetchSnapshotResponse broker(0..=1);
    DescribeClusterRequest DescribeClusterResponse broker(1..=2);
    DescribeQuorumRequest DescribeQuorumResponse client(1..=1) broker(0..=0);
    WriteTxnMarkersRequest WriteTxnMarkersResponse client(1..=1) broker(1..=2);
    InitializeShareGroupStateRequest InitializeShareGroupStateResponse broker(0..=0);
    ReadShareGroupStateRequest ReadShareGroupStateResponse broker(0..=0);
    WriteShareGroupStateRequest WriteShareGroupStateResponse broker(0..=1);
    DeleteShareGroupStateRequest DeleteShareGroupStateResponse broker(0..=0);
    ReadShareGroupStateSummaryRequest ReadShareGroupStateSummaryResponse broker(0..=1);
    BrokerRegistrationRequest BrokerRegistrationResponse broker(3..=4) |it| it.error_code;
    BrokerHeartbeatRequest BrokerHeartbeatResponse broker(1..=2) |it| it.error_code;
    AlterPartitionRequest AlterPartitionResponse broker(3..=3) |it| it.error_code;
    AllocateProducerIdsRequest AllocateProducerIdsResponse broker(0..=0) |it| it.error_code;
    AssignReplicasToDirsRequest AssignReplicasToDirsResponse broker(0..=0) |it| it.error_code;
    EnvelopeRequest EnvelopeResponse broker(0..=0) |it| it.error_code;
}
