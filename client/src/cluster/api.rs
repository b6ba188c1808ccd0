//! The APIs that the client calls, with the versions it implements.

use std::ops::RangeInclusive;

use weir_protocol::messages::*;
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

/// A request and its response.
pub(crate) trait Request {
    type Response;
    const KEY: ApiKey;
    const VERSIONS: RangeInclusive<i16>;

    fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError>;
    fn read(reader: &mut Reader<'_>, version: i16) -> Result<Self::Response, DecodeError>;
}

macro_rules! apis {
    ($($request:ident $response:ident $versions:expr;)*) => {$(
        impl Request for $request {
            type Response = $response;
            const KEY: ApiKey = $request::API_KEY;
            const VERSIONS: RangeInclusive<i16> = $versions;

            fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
                self.encode(out, version)
            }

            fn read(reader: &mut Reader<'_>, version: i16) -> Result<$response, DecodeError> {
                $response::decode(reader, version)
            }
        }
    )*};
}

apis! {
    // Cluster.
    ApiVersionsRequest ApiVersionsResponse 0..=3;
    SaslHandshakeRequest SaslHandshakeResponse 1..=1;
    SaslAuthenticateRequest SaslAuthenticateResponse 0..=2;
    MetadataRequest MetadataResponse 4..=12;
    FindCoordinatorRequest FindCoordinatorResponse 1..=3;
    ListOffsetsRequest ListOffsetsResponse 2..=7;

    // Consumer.
    FetchRequest FetchResponse 4..=12;
    OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse 3..=4;

    // Groups.
    OffsetCommitRequest OffsetCommitResponse 3..=9;
    OffsetFetchRequest OffsetFetchResponse 3..=7;
    JoinGroupRequest JoinGroupResponse 2..=9;
    SyncGroupRequest SyncGroupResponse 1..=5;
    HeartbeatRequest HeartbeatResponse 1..=4;
    LeaveGroupRequest LeaveGroupResponse 1..=5;
    ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse 0..=1;

    // Producer. Produce v12 and EndTxn v5 would select the implicit transaction flow of KIP-890.
    ProduceRequest ProduceResponse 3..=9;
    InitProducerIdRequest InitProducerIdResponse 0..=4;
    AddPartitionsToTxnRequest AddPartitionsToTxnResponse 0..=3;
    AddOffsetsToTxnRequest AddOffsetsToTxnResponse 0..=3;
    TxnOffsetCommitRequest TxnOffsetCommitResponse 0..=3;
    EndTxnRequest EndTxnResponse 0..=3;

    // Admin.
    CreateTopicsRequest CreateTopicsResponse 2..=7;
    DeleteTopicsRequest DeleteTopicsResponse 1..=5;
    UpdateFeaturesRequest UpdateFeaturesResponse 1..=2;
    CreatePartitionsRequest CreatePartitionsResponse 0..=3;
    DeleteRecordsRequest DeleteRecordsResponse 0..=2;
    DescribeConfigsRequest DescribeConfigsResponse 1..=4;
    IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse 0..=1;
    DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse 0..=0;
    AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse 0..=0;
    DescribeAclsRequest DescribeAclsResponse 1..=3;
    CreateAclsRequest CreateAclsResponse 1..=3;
    DeleteAclsRequest DeleteAclsResponse 1..=3;
    DescribeClientQuotasRequest DescribeClientQuotasResponse 0..=1;
    AlterClientQuotasRequest AlterClientQuotasResponse 0..=1;
    ListGroupsRequest ListGroupsResponse 0..=5;
    DescribeGroupsRequest DescribeGroupsResponse 0..=6;
    ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse 0..=1;
    DeleteGroupsRequest DeleteGroupsResponse 0..=2;
    OffsetDeleteRequest OffsetDeleteResponse 0..=0;
}
