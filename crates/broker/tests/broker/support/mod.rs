//! A server in this process on a port of its own in a temporary directory, and a small blocking client for it.

#![allow(dead_code, reason = "each test binary uses its part")]

pub(crate) mod errors;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use weir_broker::Server;
use weir_metadata::properties::{BrokerConfig, PropertySet};
use weir_protocol::messages::*;
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

/// A request and the response that belongs to it.
pub(crate) trait Call {
    /// The type of the response to this request.
    type Response: std::fmt::Debug;
    /// The api key.
    const API: ApiKey;
    /// Encodes this Kafka request in the given API version.
    fn write(&self, w: &mut dyn Sink, version: i16) -> Result<(), EncodeError>;
    /// Decodes the response to this type of request.
    fn read(r: &mut Reader<'_>, version: i16) -> Result<Self::Response, DecodeError>;
}

macro_rules! calls {
    ($($request:ident => $response:ident;)*) => {
        $(impl Call for $request {
            type Response = $response;
            const API: ApiKey = $request::API_KEY;
            fn write(&self, w: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
                self.encode(w, version)
            }
            fn read(r: &mut Reader<'_>, version: i16) -> Result<$response, DecodeError> {
                $response::decode(r, version)
            }
        })*
    };
}

calls! {
    AlterClientQuotasRequest => AlterClientQuotasResponse;
    AddOffsetsToTxnRequest => AddOffsetsToTxnResponse;
    AddPartitionsToTxnRequest => AddPartitionsToTxnResponse;
    DescribeTransactionsRequest => DescribeTransactionsResponse;
    EndTxnRequest => EndTxnResponse;
    ListTransactionsRequest => ListTransactionsResponse;
    TxnOffsetCommitRequest => TxnOffsetCommitResponse;
    WriteTxnMarkersRequest => WriteTxnMarkersResponse;
    AlterConfigsRequest => AlterConfigsResponse;
    AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse;
    ApiVersionsRequest => ApiVersionsResponse;
    ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse;
    ConsumerGroupHeartbeatRequest => ConsumerGroupHeartbeatResponse;
    CreateAclsRequest => CreateAclsResponse;
    CreatePartitionsRequest => CreatePartitionsResponse;
    CreateTopicsRequest => CreateTopicsResponse;
    DeleteAclsRequest => DeleteAclsResponse;
    DeleteGroupsRequest => DeleteGroupsResponse;
    DeleteRecordsRequest => DeleteRecordsResponse;
    DeleteTopicsRequest => DeleteTopicsResponse;
    DescribeAclsRequest => DescribeAclsResponse;
    DescribeClientQuotasRequest => DescribeClientQuotasResponse;
    DescribeClusterRequest => DescribeClusterResponse;
    DescribeConfigsRequest => DescribeConfigsResponse;
    DescribeGroupsRequest => DescribeGroupsResponse;
    CreateDelegationTokenRequest => CreateDelegationTokenResponse;
    RenewDelegationTokenRequest => RenewDelegationTokenResponse;
    ExpireDelegationTokenRequest => ExpireDelegationTokenResponse;
    DescribeDelegationTokenRequest => DescribeDelegationTokenResponse;
    InitializeShareGroupStateRequest => InitializeShareGroupStateResponse;
    ReadShareGroupStateRequest => ReadShareGroupStateResponse;
    WriteShareGroupStateRequest => WriteShareGroupStateResponse;
    DeleteShareGroupStateRequest => DeleteShareGroupStateResponse;
    ReadShareGroupStateSummaryRequest => ReadShareGroupStateSummaryResponse;
    ShareGroupHeartbeatRequest => ShareGroupHeartbeatResponse;
    StreamsGroupHeartbeatRequest => StreamsGroupHeartbeatResponse;
    ShareFetchRequest => ShareFetchResponse;
    ShareAcknowledgeRequest => ShareAcknowledgeResponse;
    ShareGroupDescribeRequest => ShareGroupDescribeResponse;
    StreamsGroupDescribeRequest => StreamsGroupDescribeResponse;
    DescribeShareGroupOffsetsRequest => DescribeShareGroupOffsetsResponse;
    AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse;
    DeleteShareGroupOffsetsRequest => DeleteShareGroupOffsetsResponse;
    StreamsGroupTopologyDescriptionUpdateRequest => StreamsGroupTopologyDescriptionUpdateResponse;
    AlterReplicaLogDirsRequest => AlterReplicaLogDirsResponse;
    DescribeLogDirsRequest => DescribeLogDirsResponse;
    DescribeProducersRequest => DescribeProducersResponse;
    DescribeQuorumRequest => DescribeQuorumResponse;
    DescribeTopicPartitionsRequest => DescribeTopicPartitionsResponse;
    SaslHandshakeRequest => SaslHandshakeResponse;
    SaslAuthenticateRequest => SaslAuthenticateResponse;
    AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse;
    DescribeUserScramCredentialsRequest => DescribeUserScramCredentialsResponse;
    ElectLeadersRequest => ElectLeadersResponse;
    FetchRequest => FetchResponse;
    FindCoordinatorRequest => FindCoordinatorResponse;
    HeartbeatRequest => HeartbeatResponse;
    IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse;
    InitProducerIdRequest => InitProducerIdResponse;
    JoinGroupRequest => JoinGroupResponse;
    LeaveGroupRequest => LeaveGroupResponse;
    ListConfigResourcesRequest => ListConfigResourcesResponse;
    ListGroupsRequest => ListGroupsResponse;
    ListOffsetsRequest => ListOffsetsResponse;
    ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse;
    MetadataRequest => MetadataResponse;
    OffsetCommitRequest => OffsetCommitResponse;
    OffsetDeleteRequest => OffsetDeleteResponse;
    OffsetFetchRequest => OffsetFetchResponse;
    OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse;
    ProduceRequest => ProduceResponse;
    SyncGroupRequest => SyncGroupResponse;
    UnregisterBrokerRequest => UnregisterBrokerResponse;
    UpdateFeaturesRequest => UpdateFeaturesResponse;
}

/// A running test server, which is stopped on drop.
pub(crate) struct Running {
    runtime: tokio::runtime::Runtime,
    server: Option<Server>,
    address: SocketAddr,
    dir: TempDir,
    properties: String,
}

impl Running {
    /// Starts a server with the given properties in addition to those that every test needs. Retention is disabled, because
    /// test records may have any timestamp.
    pub(crate) fn start(properties: &str) -> Running {
        Running::start_plain(&format!(
            "log.initial.task.delay.ms=86400000\nreceive.stall.timeout.ms=60000\n{properties}"
        ))
    }

    /// Starts a server like [`Running::start`], but does not disable retention, because a test of all properties would
    /// notice that setting.
    pub(crate) fn start_plain(properties: &str) -> Running {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        Running::start_on(runtime, properties)
    }

    /// As [`Running::start_plain`], on the caller's runtime.
    pub(crate) fn start_on(runtime: tokio::runtime::Runtime, properties: &str) -> Running {
        let dir = tempfile::tempdir().unwrap();
        let (server, address) = start(&runtime, dir.path(), properties);
        Running { runtime, server: Some(server), address, dir, properties: properties.to_string() }
    }

    /// Stops the test server and starts it again on the same directory.
    pub(crate) fn restart(&mut self) {
        self.stop();
        let (server, address) = start(&self.runtime, self.dir.path(), &self.properties);
        (self.server, self.address) = (Some(server), address);
    }

    /// As [`Running::restart`], with other properties.
    pub(crate) fn restart_with(&mut self, properties: &str) {
        self.properties = properties.to_string();
        self.restart();
    }

    pub(crate) fn stop(&mut self) {
        if let Some(server) = self.server.take() {
            self.runtime.block_on(server.stop()).unwrap();
            errors::assert_none();
        }
    }

    /// Stops the server, and runs a callback on its directory before that is deleted.
    pub(crate) fn stop_and(mut self, work: impl FnOnce()) {
        self.stop();
        work();
    }

    /// The log directory.
    pub(crate) fn log_dir(&self) -> &Path {
        self.dir.path()
    }

    /// The address of the first listener.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The port of the first listener.
    pub(crate) fn port(&self) -> u16 {
        self.address.port()
    }

    /// The value of a metric on `/metrics`. The server must have been started with an `http.listener`.
    pub(crate) fn metric(&self, name: &str) -> u64 {
        let page = self.page("/metrics");
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{name} is not on the page:\n{page}")).parse().unwrap()
    }

    /// Requests `path` from the server's HTTP listener, and returns the whole response.
    pub(crate) fn page(&self, path: &str) -> String {
        let address = self.server.as_ref().unwrap().http_address().unwrap();
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: weir\r\n\r\n").as_bytes()).unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        page
    }

    /// Returns how often the server has reached the limit that `property` sets.
    pub(crate) fn limit_reached(&self, property: &str) -> u64 {
        self.metric(&format!("weir_limit_reached_total{{property=\"{property}\"}}"))
    }

    /// Waits until no memory budget has anything leased, except for the HTTP request that checks this.
    pub(crate) fn assert_at_rest(&self) {
        self.wait_until("still leased", || self.budgets().iter().all(|budget| budget.used == 0));
    }

    /// Waits until `condition` holds. On a timeout, fails with the message `otherwise` and the state of the memory budgets.
    pub(crate) fn wait_until(&self, otherwise: &str, condition: impl FnMut() -> bool) {
        weir_testkit::wait_until_or(condition, || format!("{otherwise}: {:?}", self.budgets()));
    }

    /// Leases all memory for batches.
    pub(crate) fn exhaust_receive(&self) -> weir_budget::Lease {
        let budget = self.server.as_ref().unwrap().receive_budget_for_tests();
        let mut lease = budget.empty_lease(weir_budget::Holder::new("test", 0));
        while lease.try_grow(4096).is_ok() {}
        lease
    }

    /// Every budget of the memory plan, parents first.
    pub(crate) fn budgets(&self) -> Vec<weir_budget::BudgetReport> {
        self.server.as_ref().unwrap().budgets()
    }

    /// Opens a new client connection to the test server.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.address)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop();
        }
    }
}

fn start(runtime: &tokio::runtime::Runtime, dir: &Path, properties: &str) -> (Server, SocketAddr) {
    errors::record();
    let text = format!(
        "log.dirs={}\nlisteners=PLAINTEXT://127.0.0.1:0\nhttp.listener=\nnode.id=7\n{properties}\n",
        dir.display()
    );
    let config = BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap()).unwrap().config;
    let server = runtime.block_on(Server::start(config, false, std::future::pending())).unwrap();
    let address = server.addresses()[0];
    (server, address)
}

/// A topic to create: its name, number of partitions and configs.
pub(crate) type NewTopic<'a> = (&'a str, i32, &'a [(&'a str, &'a str)]);

/// A blocking Kafka client for tests, with one connection to a broker.
pub(crate) struct Client {
    stream: TcpStream,
    correlation_id: i32,
}

impl Client {
    /// Connects to the broker at `address`, which may be weir or Kafka.
    pub(crate) fn connect(address: SocketAddr) -> Client {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        stream.set_nodelay(true).unwrap();
        Client { stream, correlation_id: 0 }
    }

    /// Returns this client with the given timeout for responses.
    pub(crate) fn timeout(self, limit: Duration) -> Client {
        self.set_timeout(limit);
        self
    }

    /// From now on waits no longer than this for a response.
    pub(crate) fn set_timeout(&self, limit: Duration) {
        self.stream.set_read_timeout(Some(limit)).unwrap();
    }

    /// Sends a request in a version and waits for its response, which must decode to its last byte.
    pub(crate) fn call<C: Call>(&mut self, request: &C, version: i16) -> C::Response {
        self.exchange(request, version, &[]).unwrap()
    }

    /// Sends a request like [`Client::call`], with the extra bytes `tail` after its last field.
    pub(crate) fn call_with_tail<C: Call>(&mut self, request: &C, version: i16, tail: &[u8]) -> C::Response {
        self.exchange(request, version, tail).unwrap()
    }

    /// Sends a request like [`Client::call`], but returns the reason if there is no response.
    pub(crate) fn call_or_reason<C: Call>(
        &mut self,
        request: &C,
        version: i16,
    ) -> Result<C::Response, &'static str> {
        self.exchange(request, version, &[]).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => "does not respond",
            _ => "closes the connection",
        })
    }

    /// As [`Client::call`]; `None` if the server cut the connection instead of responding.
    pub(crate) fn try_call<C: Call>(&mut self, request: &C, version: i16) -> Option<C::Response> {
        match self.exchange(request, version, &[]) {
            Ok(response) => Some(response),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => panic!("no response: {error}"),
            Err(_) => None,
        }
    }

    /// Sends a request without waiting for the response, and returns a handle to its connection.
    pub(crate) fn send_only<C: Call>(&self, request: &C, version: i16) -> TcpStream {
        (&self.stream).write_all(&frame(request, version, self.correlation_id + 1, &[])).unwrap();
        self.stream.try_clone().unwrap()
    }

    /// Sends a request whose response is read by [`Client::receive`].
    pub(crate) fn send<C: Call>(&mut self, request: &C, version: i16, tail: &[u8]) -> std::io::Result<()> {
        self.correlation_id += 1;
        self.stream.write_all(&frame(request, version, self.correlation_id, tail))
    }

    fn exchange<C: Call>(&mut self, request: &C, version: i16, tail: &[u8]) -> std::io::Result<C::Response> {
        self.send(request, version, tail)?;
        self.receive::<C>(version)
    }

    /// Sends a request with a raw body, in a version that need not exist, and returns the response's bytes after the
    /// correlation id. Returns `None` if the server closed the connection.
    pub(crate) fn call_raw(&mut self, (key, version): (i16, i16), body: &[u8]) -> Option<Vec<u8>> {
        self.correlation_id += 1;
        let header = RequestHeader {
            request_api_key: key,
            request_api_version: version,
            correlation_id: self.correlation_id,
            client_id: Some("test".to_string()),
            ..RequestHeader::default()
        };
        let mut frame = vec![0; 4];
        header.encode(&mut frame, 1).unwrap();
        frame.extend_from_slice(body);
        let size = (frame.len() - 4) as u32;
        frame[..4].copy_from_slice(&size.to_be_bytes());
        self.stream.write_all(&frame).ok()?;
        let mut prefix = [0; 8];
        self.stream.read_exact(&mut prefix).ok()?;
        let mut body = vec![0; u32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]) as usize - 4];
        self.stream.read_exact(&mut body).ok()?;
        Some(body)
    }

    /// Waits for the response to the request that [`Client::send_only`] sent.
    pub(crate) fn read_response<C: Call>(&mut self, version: i16) -> C::Response {
        self.correlation_id += 1;
        self.receive::<C>(version).unwrap()
    }

    /// Reads the response to the request that was sent last; it must decode to its last byte.
    pub(crate) fn receive<C: Call>(&mut self, version: i16) -> std::io::Result<C::Response> {
        let mut prefix = [0; 4];
        self.stream.read_exact(&mut prefix)?;
        let mut body = vec![0; u32::from_be_bytes(prefix) as usize];
        self.stream.read_exact(&mut body)?;
        let mut reader = Reader::new(&body, 64 << 20);
        assert_eq!(reader.i32().unwrap(), self.correlation_id);
        if C::API.response_header_version(version) >= 1 {
            assert!(reader.unknown_tags().unwrap().is_empty());
        }
        let response = C::read(&mut reader, version).unwrap_or_else(|error| {
            panic!("{} version {version}: {error}: {body:02x?}", C::API.name());
        });
        reader.finish().unwrap();
        Ok(response)
    }

    /// The lowest and the highest version in which the server serves an API.
    pub(crate) fn versions(&mut self, api: ApiKey) -> (i16, i16) {
        let response = self.call(&ApiVersionsRequest::default(), 0);
        let row = response.api_keys.iter().find(|row| row.api_key == api.code());
        row.map(|row| (row.min_version, row.max_version))
            .unwrap_or_else(|| panic!("{} is not served", api.name()))
    }

    /// Creates topics with this many partitions; all must succeed.
    pub(crate) fn create(&mut self, topics: &[NewTopic<'_>]) -> CreateTopicsResponse {
        let topics = topics.iter().map(|(name, num_partitions, configs)| CreatableTopic {
            name: (*name).to_string(),
            num_partitions: *num_partitions,
            replication_factor: 1,
            configs: configs
                .iter()
                .map(|(name, value)| CreatableTopicConfig {
                    name: (*name).to_string(),
                    value: Some((*value).to_string()),
                    ..CreatableTopicConfig::default()
                })
                .collect(),
            ..CreatableTopic::default()
        });
        let request = CreateTopicsRequest { topics: topics.collect(), ..CreateTopicsRequest::default() };
        let response = self.call(&request, 7);
        for topic in &response.topics {
            assert_eq!(topic.error_code, ErrorCode::NONE, "{topic:?}");
        }
        response
    }

    /// Finds a group's coordinator and waits until all groups are loaded. The first look-up creates the offsets topic.
    pub(crate) fn find_coordinator(&mut self, group: &str) -> Coordinator {
        let request =
            FindCoordinatorRequest { coordinator_keys: vec![group.to_string()], ..Default::default() };
        let found = self.call(&request, 6).coordinators.remove(0);
        assert_eq!((found.error_code, found.key.as_str()), (ErrorCode::NONE, group));
        let no_groups = ListGroupsRequest { states_filter: vec!["Dead".to_string()], ..Default::default() };
        weir_testkit::wait_until("the groups are loaded", || {
            self.call(&no_groups, 4).error_code != ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        });
        found
    }

    /// Produces one batch of records with these timestamps; returns its base offset.
    pub(crate) fn produce(&mut self, topic: &str, index: i32, codec: Codec, timestamps: &[i64]) -> i64 {
        let mut batch = BatchBuilder::new(codec);
        for timestamp in timestamps {
            batch.append(*timestamp, Some(b"key"), Some(&[b'v'; 100]), &[]).unwrap();
        }
        self.produce_batch(topic, index, batch.build().unwrap()).base_offset
    }

    /// Produces a batch that is already encoded, which the server must accept.
    pub(crate) fn produce_batch(
        &mut self,
        topic: &str,
        index: i32,
        batch: Vec<u8>,
    ) -> PartitionProduceResponse {
        let mut response = self.call(&produce_request(topic, index, batch), 9);
        let partition = response.responses.remove(0).partition_responses.remove(0);
        assert_eq!(partition.error_code, ErrorCode::NONE, "{partition:?}");
        partition
    }
}

/// A request that produces one batch, with acks=all.
pub(crate) fn produce_request(topic: &str, index: i32, batch: Vec<u8>) -> ProduceRequest {
    let data = PartitionProduceData { index, records: Some(batch), ..Default::default() };
    let topic_data =
        TopicProduceData { name: topic.to_string(), partition_data: vec![data], ..Default::default() };
    ProduceRequest { acks: -1, timeout_ms: 120_000, topic_data: vec![topic_data], ..Default::default() }
}

/// A request with its size and header, and `tail` after it.
pub(crate) fn frame<C: Call>(request: &C, version: i16, correlation_id: i32, tail: &[u8]) -> Vec<u8> {
    frame_of("test", request, version, correlation_id, tail)
}

/// The bytes of a request of a client that calls itself `client_id`.
pub(crate) fn frame_of<C: Call>(
    client_id: &str,
    request: &C,
    version: i16,
    correlation_id: i32,
    tail: &[u8],
) -> Vec<u8> {
    let header = RequestHeader {
        request_api_key: C::API.code(),
        request_api_version: version,
        correlation_id,
        client_id: Some(client_id.to_string()),
        ..RequestHeader::default()
    };
    let mut frame = vec![0; 4];
    header.encode(&mut frame, C::API.request_header_version(version)).unwrap();
    request.write(&mut frame, version).unwrap();
    frame.extend_from_slice(tail);
    let size = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&size.to_be_bytes());
    frame
}
