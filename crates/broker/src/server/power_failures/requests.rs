//! The Kafka requests of a run. Each must succeed unless the server dies.

use weir_coordinator::transaction::Producer;
use weir_protocol::messages::*;
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::Reader;

use super::TOPIC;
use super::process::{Died, Process};

/// The errors after which a client waits for the coordinator to load, or to write the markers of a transaction.
const TRANSIENT: [ErrorCode; 3] = [
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::CONCURRENT_TRANSACTIONS,
    ErrorCode::UNSTABLE_OFFSET_COMMIT,
];

/// Builds a message whose other fields have their defaults.
macro_rules! message {
    ($name:ident { $($field:ident $(: $value:expr)?),* }) => { $name { $($field $(: $value)?,)* ..Default::default() } };
}

/// Sends a request until the error code that `$code` takes from its response is not transient, and returns that response.
macro_rules! call {
    ($process:expr, $version:literal, $request:expr, $response:ident, $code:expr) => {{
        let (mut body, api) = (Vec::new(), $response::API_KEY);
        let code_of: fn(&$response) -> ErrorCode = $code;
        $request.encode(&mut body, $version).unwrap();
        $process.until(api.name(), || {
            let bytes = $process.exchange(api, $version, &body)?;
            let response = $response::decode(&mut Reader::new(&bytes, 1 << 20), $version).unwrap();
            let code = code_of(&response);
            assert!(
                code.is_ok() || TRANSIENT.contains(&code),
                "{response:?}: {:?}",
                $process.stuck_coordinator()
            );
            Ok(code.is_ok().then_some(response))
        })
    }};
}

impl Process {
    fn stuck_coordinator(&self) -> Option<String> {
        let coordinators = &self.broker().coordinators;
        coordinators.groups.stuck().or_else(|| coordinators.transactions.stuck())
    }

    pub(super) fn create_topic(&self, name: &str, num_partitions: i32) -> Result<(), Died> {
        let topic = message!(CreatableTopic { name: name.into(), num_partitions, replication_factor: 1 });
        let request = message!(CreateTopicsRequest { topics: vec![topic] });
        call!(self, 7, request, CreateTopicsResponse, |it| it.topics[0].error_code).map(drop)
    }

    pub(super) fn delete_topic(&self, name: &str) -> Result<(), Died> {
        let request = message!(DeleteTopicsRequest { topic_names: vec![name.into()], timeout_ms: 60_000 });
        call!(self, 5, request, DeleteTopicsResponse, |it| it.responses[0].error_code).map(drop)
    }

    /// Creates the coordinators' topics if necessary, and waits until their logs are loaded.
    pub(super) fn find_coordinators(&self) -> Result<(), Died> {
        for key_type in [0, 1] {
            let request = message!(FindCoordinatorRequest { key: "any".into(), key_type });
            call!(self, 3, request, FindCoordinatorResponse, |it| it.error_code)?;
        }
        call!(self, 4, ListGroupsRequest::default(), ListGroupsResponse, |it| it.error_code)?;
        call!(self, 0, ListTransactionsRequest::default(), ListTransactionsResponse, |it| it.error_code)
            .map(drop)
    }

    pub(super) fn commit_offset(&self, group: &str, committed_offset: i64) -> Result<(), Died> {
        let partitions = vec![message!(OffsetCommitRequestPartition { committed_offset })];
        let topics = vec![message!(OffsetCommitRequestTopic { name: TOPIC.into(), partitions })];
        let request = message!(OffsetCommitRequest { group_id: group.into(), topics });
        call!(self, 8, request, OffsetCommitResponse, |it| it.topics[0].partitions[0].error_code).map(drop)
    }

    pub(super) fn delete_group(&self, group: &str) -> Result<(), Died> {
        let request = message!(DeleteGroupsRequest { groups_names: vec![group.into()] });
        call!(self, 2, request, DeleteGroupsResponse, |it| it.results[0].error_code).map(drop)
    }

    /// The group's committed offset, or -1.
    pub(super) fn fetch_offset(&self, group: &str, require_stable: bool) -> Result<i64, Died> {
        let topic = message!(OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0] });
        let request = message!(OffsetFetchRequest {
            group_id: group.into(),
            topics: Some(vec![topic]),
            require_stable
        });
        let response =
            call!(self, 7, request, OffsetFetchResponse, |it| it.topics[0].partitions[0].error_code)?;
        Ok(response.topics[0].partitions[0].committed_offset)
    }

    pub(super) fn init_producer(&self, id: &str) -> Result<Producer, Died> {
        let request = message!(InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: 900_000
        });
        let response = call!(self, 5, request, InitProducerIdResponse, |it| it.error_code)?;
        Ok(Producer { id: response.producer_id, epoch: response.producer_epoch })
    }

    /// Begins a transaction that has `value` as the timestamp of a record, and as the offset of the group `id`.
    pub(super) fn begin_transaction(
        &self,
        id: &str,
        producer: Producer,
        index: i32,
        value: i64,
    ) -> Result<(), Died> {
        let mut batch =
            BatchBuilder::new(Codec::None).producer(producer.id, producer.epoch, 0).transactional();
        batch.append(value, None, None, &[]).unwrap();
        let partition_data = vec![message!(PartitionProduceData { index, records: batch.build().ok() })];
        let topic_data = vec![message!(TopicProduceData { name: TOPIC.into(), partition_data })];
        let request = message!(ProduceRequest {
            transactional_id: Some(id.into()),
            acks: -1,
            timeout_ms: 60_000,
            topic_data
        });
        call!(self, 12, request, ProduceResponse, |it| it.responses[0].partition_responses[0].error_code)?;
        let partitions = vec![message!(TxnOffsetCommitRequestPartition { committed_offset: value })];
        let request = message!(TxnOffsetCommitRequest {
            transactional_id: id.into(),
            group_id: id.into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topics: vec![message!(TxnOffsetCommitRequestTopic { name: TOPIC.into(), partitions })]
        });
        call!(self, 5, request, TxnOffsetCommitResponse, |it| it.topics[0].partitions[0].error_code).map(drop)
    }

    pub(super) fn end_transaction(
        &self,
        id: &str,
        producer: Producer,
        committed: bool,
    ) -> Result<Producer, Died> {
        let Producer { id: producer_id, epoch: producer_epoch } = producer;
        let request =
            message!(EndTxnRequest { transactional_id: id.into(), producer_id, producer_epoch, committed });
        let response = call!(self, 5, request, EndTxnResponse, |it| it.error_code)?;
        Ok(Producer { id: response.producer_id, epoch: response.producer_epoch })
    }
}
