//! Hooks: a test sees each request first and decides what happens to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use weir_protocol::messages::*;
use weir_protocol::wire::Reader;

use super::Handle;

/// A request as a broker received it.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) node: i32,
    /// The id of the connection that the request arrived on, which is unique in the cluster.
    pub(crate) connection: i32,
    pub(crate) key: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    pub(crate) client_id: String,
    pub(crate) received: Instant,
    pub(crate) body: Arc<Vec<u8>>,
}

/// What a broker does with a request. A connection's later requests wait for it, as in Kafka.
pub(crate) enum Action {
    /// Leaves the request to the next hook, or to the default handler.
    Pass,
    /// Sends this response body without handling the request. See [`Request::respond`].
    Respond(Vec<u8>),
    /// Handles the request and changes the response body. See [`Request::edit`].
    Edit(Box<dyn FnOnce(Vec<u8>) -> Vec<u8> + Send>),
    /// Sends these raw bytes in place of a response frame, and keeps the connection open.
    Raw(Vec<u8>),
    /// Handles the request, sends at most this many bytes of the response frame, and closes the connection.
    Cut(usize),
    /// Handles the request and sends this many bytes of the response, then the rest when the test opens the gate.
    StallAfter(usize, Gate),
    /// Neither handles the request nor responds, and keeps the connection open.
    Stall,
    /// Holds the request until the test opens the gate, and then handles it.
    Hold(Gate),
    /// Handles the request after a delay.
    Delay(Duration),
    /// Handles the request, and closes the connection instead of responding.
    DropResponse,
    /// Closes the connection without handling the request.
    Close,
}

/// Holds requests or responses back until the test opens it.
#[derive(Clone, Default)]
pub(crate) struct Gate(watch::Sender<bool>);

impl Gate {
    pub(crate) fn open(&self) {
        self.0.send_replace(true);
    }

    pub(super) async fn opened(&self) {
        self.0.subscribe().wait_for(|is_open| *is_open).await.unwrap();
    }
}

pub(super) type Hook = (ApiKey, Box<dyn FnMut(&Request) -> Action + Send>);

impl Handle {
    /// Calls `hook` for each request of one API that no earlier hook has handled. The hook may access the cluster through a
    /// [`Handle`], but must not change the hooks.
    pub(crate) fn intercept(&self, key: ApiKey, hook: impl FnMut(&Request) -> Action + Send + 'static) {
        self.0.hooks.lock().push((key, Box::new(hook)));
    }

    /// Like [`Self::intercept`], until `hook` has returned something other than [`Action::Pass`].
    pub(crate) fn intercept_once(
        &self,
        key: ApiKey,
        mut hook: impl FnMut(&Request) -> Action + Send + 'static,
    ) {
        let mut is_spent = false;
        self.intercept(key, move |request| {
            let action = if is_spent { Action::Pass } else { hook(request) };
            is_spent |= !matches!(action, Action::Pass);
            action
        });
    }

    pub(crate) fn clear_hooks(&self) {
        self.0.hooks.lock().clear();
    }

    pub(super) fn action(&self, request: &Request) -> Action {
        let mut hooks = self.0.hooks.lock();
        let mut actions =
            hooks.iter_mut().filter(|(key, _)| *key == request.key).map(|(_, hook)| hook(request));
        actions.find(|action| !matches!(action, Action::Pass)).unwrap_or(Action::Pass)
    }
}

impl Request {
    pub(crate) fn decode<M: Message>(&self) -> M {
        M::from_bytes(&self.body, self.version)
    }

    /// Sends `response` without handling the request.
    pub(crate) fn respond(&self, response: &impl Message) -> Action {
        Action::Respond(response.to_bytes(self.version))
    }

    /// Handles the request, then lets `change` alter the response.
    pub(crate) fn edit<M: Message>(&self, change: impl FnOnce(&mut M) + Send + 'static) -> Action {
        let version = self.version;
        Action::Edit(Box::new(move |body| {
            let mut response = M::from_bytes(&body, version);
            change(&mut response);
            response.to_bytes(version)
        }))
    }

    /// The size and header that precede a response body of `body_bytes`.
    pub(crate) fn response_header(&self, body_bytes: usize) -> Vec<u8> {
        let mut bytes = vec![0; 4];
        let header = ResponseHeader { correlation_id: self.correlation_id, ..Default::default() };
        header.encode(&mut bytes, self.key.response_header_version(self.version)).unwrap();
        let size = (bytes.len() - 4 + body_bytes) as i32;
        bytes[..4].copy_from_slice(&size.to_be_bytes());
        bytes
    }
}

/// A request or response body. A body that is invalid for its version fails the test.
pub(crate) trait Message {
    fn from_bytes(bytes: &[u8], version: i16) -> Self;
    fn to_bytes(&self, version: i16) -> Vec<u8>;
}

macro_rules! messages {
    ($($message:ident)*) => {$(
        impl Message for $message {
            fn from_bytes(bytes: &[u8], version: i16) -> Self {
                let mut reader = Reader::new(bytes, 1 << 30);
                let message = Self::decode(&mut reader, version).expect(Self::NAME);
                reader.finish().expect(Self::NAME);
                message
            }

            fn to_bytes(&self, version: i16) -> Vec<u8> {
                let mut bytes = Vec::with_capacity(self.encoded_len(version).expect(Self::NAME));
                self.encode(&mut bytes, version).expect(Self::NAME);
                bytes
            }
        }
    )*};
}

messages! {
    AddOffsetsToTxnRequest AddOffsetsToTxnResponse
    AddPartitionsToTxnRequest AddPartitionsToTxnResponse
    ApiVersionsRequest ApiVersionsResponse
    ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse
    CreateTopicsRequest CreateTopicsResponse
    DeleteRecordsRequest DeleteRecordsResponse
    DescribeConfigsRequest DescribeConfigsResponse
    DescribeGroupsRequest DescribeGroupsResponse
    EndTxnRequest EndTxnResponse
    FetchRequest FetchResponse
    FindCoordinatorRequest FindCoordinatorResponse
    HeartbeatRequest HeartbeatResponse
    IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse
    InitProducerIdRequest InitProducerIdResponse
    JoinGroupRequest JoinGroupResponse
    LeaveGroupRequest LeaveGroupResponse
    ListGroupsRequest ListGroupsResponse
    ListOffsetsRequest ListOffsetsResponse
    MetadataRequest MetadataResponse
    OffsetCommitRequest OffsetCommitResponse
    OffsetFetchRequest OffsetFetchResponse
    OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse
    ProduceRequest ProduceResponse
    SaslAuthenticateRequest SaslAuthenticateResponse
    SaslHandshakeRequest SaslHandshakeResponse
    SyncGroupRequest SyncGroupResponse
    TxnOffsetCommitRequest TxnOffsetCommitResponse
}
