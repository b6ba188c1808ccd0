//! The producer's transactions: the order of requests, and which errors end a transaction or the producer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weir_client::{
    Error, GroupMetadata, OffsetAndMetadata, Offsets, Producer, ProducerConfig, ProducerRecord,
    TopicPartition,
};
use weir_protocol::messages::*;

use crate::broker::{Action, Cluster, Gate, wait_until};
use crate::producer::{numbers, offset, refusal, refuse, send, sequences, within};

/// The error codes of the coordinator's next responses, by API key. Each list is used from its end.
#[derive(Clone, Default)]
struct Errors(Arc<Mutex<HashMap<i16, Vec<ErrorCode>>>>);

impl Errors {
    fn push(&self, key: ApiKey, code: ErrorCode) {
        self.0.lock().entry(key.code()).or_default().push(code);
    }

    fn pop(&self, key: ApiKey) -> ErrorCode {
        self.0.lock().get_mut(&key.code()).and_then(Vec::pop).unwrap_or(ErrorCode::NONE)
    }
}

fn coordinate(cluster: &Cluster) -> Errors {
    let errors = Errors::default();
    for key in [ApiKey::AddPartitionsToTxn, ApiKey::AddOffsetsToTxn, ApiKey::TxnOffsetCommit, ApiKey::EndTxn]
    {
        let errors = errors.clone();
        cluster.intercept(key, move |request| {
            let error_code = errors.pop(key);
            match key {
                ApiKey::AddPartitionsToTxn => {
                    let result = |partition_index| AddPartitionsToTxnPartitionResult {
                        partition_index,
                        partition_error_code: error_code,
                        ..Default::default()
                    };
                    let topics = request.decode::<AddPartitionsToTxnRequest>().v3_and_below_topics;
                    let topics = topics.into_iter().map(|topic| AddPartitionsToTxnTopicResult {
                        name: topic.name,
                        results_by_partition: topic.partitions.into_iter().map(result).collect(),
                        ..Default::default()
                    });
                    request.respond(&AddPartitionsToTxnResponse {
                        results_by_topic_v3_and_below: topics.collect(),
                        ..Default::default()
                    })
                }
                ApiKey::TxnOffsetCommit => {
                    let partitions =
                        vec![TxnOffsetCommitResponsePartition { error_code, ..Default::default() }];
                    let topics = vec![TxnOffsetCommitResponseTopic {
                        name: "in".into(),
                        partitions,
                        ..Default::default()
                    }];
                    request.respond(&TxnOffsetCommitResponse { topics, ..Default::default() })
                }
                ApiKey::AddOffsetsToTxn => {
                    request.respond(&AddOffsetsToTxnResponse { error_code, ..Default::default() })
                }
                _ => request.respond(&EndTxnResponse { error_code, ..Default::default() }),
            }
        });
    }
    errors
}

fn setup(is_old: bool) -> (Cluster, ProducerConfig) {
    let (cluster, config) = crate::producer::setup(2, 1);
    if is_old {
        cluster.advertise_kafka_2_1();
    }
    (cluster, config.transactional_id("id"))
}

async fn begin(config: ProducerConfig) -> Producer {
    let producer = Producer::connect(config).await.unwrap();
    producer.begin_transaction().unwrap();
    producer
}

async fn send_offsets(producer: &Producer) -> Result<(), Error> {
    let offsets = Offsets::from([(TopicPartition::new("in", 0), OffsetAndMetadata::new(7))]);
    let mut group = GroupMetadata::new("g");
    (group.generation_id, group.member_id) = (3, "m".to_owned());
    within(producer.send_offsets_to_transaction(&offsets, &group)).await
}

async fn commit(producer: &Producer, number: i64) {
    producer.begin_transaction().unwrap();
    send(producer, number).await;
    within(producer.commit_transaction()).await.unwrap();
}

fn ends(cluster: &Cluster) -> Vec<bool> {
    cluster
        .requests(ApiKey::EndTxn)
        .iter()
        .map(|request| request.decode::<EndTxnRequest>().committed)
        .collect()
}

#[tokio::test]
async fn a_transaction_sends_its_requests_in_order_on_old_and_new_brokers() {
    use ApiKey::*;
    for is_old in [false, true] {
        let (cluster, config) = setup(is_old);
        coordinate(&cluster).push(AddPartitionsToTxn, ErrorCode::CONCURRENT_TRANSACTIONS);
        let producer = Producer::connect(config).await.unwrap();
        assert!(matches!(producer.send(ProducerRecord::new("t")).await, Err(Error::Usage(_))));
        assert!(matches!(producer.commit_transaction().await, Err(Error::Usage(_))));
        producer.begin_transaction().unwrap();
        assert!(matches!(producer.begin_transaction(), Err(Error::Usage(_))));
        // An empty transaction needs no request.
        producer.commit_transaction().await.unwrap();
        producer.begin_transaction().unwrap();
        offset(send(&producer, 0).await).await;
        let (offsets, group) = (
            Offsets::from([(TopicPartition::new("in", 0), OffsetAndMetadata::new(7))]),
            GroupMetadata::new("g"),
        );
        match is_old {
            true => producer.send_offsets_to_transaction(&offsets, &group).await.unwrap(),
            false => send_offsets(&producer).await.unwrap(),
        }
        within(producer.commit_transaction()).await.unwrap();
        commit(&producer, 1).await;
        let member = cluster.requests(TxnOffsetCommit)[0].decode::<TxnOffsetCommitRequest>();
        assert_eq!(
            (member.generation_id_or_member_epoch, &*member.member_id),
            if is_old { (-1, "") } else { (3, "m") }
        );
        let keys = cluster.take_requests().into_iter().map(|request| request.key);
        let keys: Vec<_> =
            keys.filter(|key| !matches!(key, ApiVersions | Metadata | FindCoordinator)).collect();
        let first = [
            InitProducerId,
            AddPartitionsToTxn,
            AddPartitionsToTxn,
            Produce,
            AddOffsetsToTxn,
            TxnOffsetCommit,
            EndTxn,
        ];
        let new_epoch = if is_old { &[][..] } else { &[InitProducerId] };
        assert_eq!(keys, [&first, new_epoch, &[AddPartitionsToTxn, Produce, EndTxn], new_epoch].concat());
        assert_eq!(sequences(&cluster), [(0, 0), if is_old { (0, 1) } else { (1, 0) }]);
        assert!(cluster.partition("t", 0, |log| log.headers()[0].is_transactional()));
    }
}

#[tokio::test]
async fn a_transaction_splits_a_batch_also_after_an_error_that_can_follow_an_append() {
    let (cluster, config) = setup(false);
    coordinate(&cluster);
    for code in [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::MESSAGE_TOO_LARGE] {
        cluster.intercept_once(ApiKey::Produce, move |request| refuse(request, code));
    }
    let producer = begin(config.linger(Duration::from_secs(60))).await;
    for number in 0..4 {
        send(&producer, number).await;
    }
    within(producer.commit_transaction()).await.unwrap();
    assert_eq!((numbers(&cluster, 0), sequences(&cluster)), (vec![0, 1, 2, 3], vec![(0, 0), (0, 2)]));
}

#[tokio::test]
async fn an_abort_just_after_the_split_of_a_written_batch_starts_a_new_epoch() {
    let (cluster, config) = setup(false);
    coordinate(&cluster);
    cluster.intercept_once(ApiKey::Produce, |_| Action::DropResponse);
    // The throttle time holds the first piece back until the abort.
    cluster.intercept_once(ApiKey::Produce, |request| {
        let refusal = refusal(request, ErrorCode::MESSAGE_TOO_LARGE);
        request.respond(&ProduceResponse { throttle_time_ms: 1000, ..refusal })
    });
    let producer = begin(config.linger(Duration::from_secs(60))).await;
    // These records are large, so that the next transaction's two still fit in one batch after the split.
    for number in [0_i64, 1] {
        let value = number.to_be_bytes().repeat(100);
        within(producer.send(ProducerRecord::new("t").partition(0).value(&value))).await.unwrap();
    }
    let split = async {
        wait_until("the batch is retried", || cluster.count(ApiKey::Produce) >= 2).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    tokio::select! {
        result = producer.flush() => assert!(result.is_err()),
        () = split => {}
    }
    within(producer.abort_transaction()).await.unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, 2).await;
    send(&producer, 3).await;
    within(producer.commit_transaction()).await.unwrap();
    assert_eq!((numbers(&cluster, 0), sequences(&cluster)), (vec![0, 1, 2, 3], vec![(0, 0), (1, 0)]));
}

#[tokio::test]
async fn a_failed_record_requires_an_abort_after_which_a_new_epoch_starts() {
    for (is_old, code) in [(false, ErrorCode::INVALID_RECORD), (true, ErrorCode::UNKNOWN_PRODUCER_ID)] {
        let (cluster, config) = setup(is_old);
        coordinate(&cluster);
        let producer = begin(config).await;
        offset(send(&producer, 0).await).await;
        cluster.intercept_once(ApiKey::Produce, move |request| refuse(request, code));
        send(&producer, 1).await;
        let error = within(producer.commit_transaction()).await.unwrap_err();
        assert!(matches!(error, Error::AbortRequired(_)) && error.code() == Some(code), "{error}");
        assert!(matches!(producer.send(ProducerRecord::new("t")).await, Err(Error::AbortRequired(_))));
        within(producer.abort_transaction()).await.unwrap();
        commit(&producer, 2).await;
        producer.close().await.unwrap();
        assert_eq!((ends(&cluster), sequences(&cluster)), (vec![false, true], vec![(0, 0), (1, 0)]));
        let bump = cluster.requests(ApiKey::InitProducerId)[1].decode::<InitProducerIdRequest>();
        assert_eq!(bump.producer_epoch, if is_old { -1 } else { 0 });
    }
}

#[tokio::test]
async fn the_coordinators_errors_are_retried_abortable_or_fatal() {
    use ApiKey::*;
    for (key, code, expected) in [
        (AddPartitionsToTxn, ErrorCode::NOT_COORDINATOR, "ok"),
        (TxnOffsetCommit, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, "ok"),
        (EndTxn, ErrorCode::COORDINATOR_NOT_AVAILABLE, "ok"),
        (AddPartitionsToTxn, ErrorCode::TOPIC_AUTHORIZATION_FAILED, "abort"),
        (AddPartitionsToTxn, ErrorCode::INVALID_PRODUCER_ID_MAPPING, "fatal"),
        (AddOffsetsToTxn, ErrorCode::GROUP_AUTHORIZATION_FAILED, "abort"),
        (TxnOffsetCommit, ErrorCode::ILLEGAL_GENERATION, "abort"),
        (AddPartitionsToTxn, ErrorCode::PRODUCER_FENCED, "fatal"),
        (AddOffsetsToTxn, ErrorCode::INVALID_PRODUCER_EPOCH, "fatal"),
        (AddPartitionsToTxn, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "fatal"),
        (EndTxn, ErrorCode::TRANSACTION_ABORTABLE, "abort"),
        (EndTxn, ErrorCode::PRODUCER_FENCED, "fatal"),
        (EndTxn, ErrorCode::INVALID_TXN_STATE, "fatal"),
    ] {
        let (cluster, config) = setup(false);
        coordinate(&cluster).push(key, code);
        let producer = begin(config).await;
        send(&producer, 0).await;
        let _ = send_offsets(&producer).await;
        match (within(producer.commit_transaction()).await, expected) {
            (Ok(()), "ok") => commit(&producer, 1).await,
            (Err(Error::AbortRequired(cause)), "abort") if cause.code() == Some(code) => {
                within(producer.abort_transaction()).await.unwrap();
                commit(&producer, 1).await;
            }
            (Err(Error::ProducerFailed(cause)), "fatal") if cause.code() == Some(code) => {
                assert!(matches!(producer.abort_transaction().await, Err(Error::ProducerFailed(_))));
                assert!(matches!(
                    producer.send(ProducerRecord::new("t")).await,
                    Err(Error::ProducerFailed(_))
                ));
            }
            (result, _) => panic!("{code} from {key:?}: {result:?} instead of {expected}"),
        }
    }
}

#[tokio::test]
async fn an_abort_waits_for_the_batch_in_flight_and_fails_the_others() {
    let (cluster, config) = setup(false);
    coordinate(&cluster);
    let gate = Gate::default();
    let held = gate.clone();
    cluster.intercept_once(ApiKey::Produce, move |_| Action::Hold(held.clone()));
    let producer = begin(config.batch_size(0)).await;
    let (_, queued) = (send(&producer, 0).await, send(&producer, 1).await);
    wait_until("the first batch is in flight", || cluster.count(ApiKey::Produce) == 1).await;
    assert!(tokio::time::timeout(Duration::from_millis(100), producer.abort_transaction()).await.is_err());
    assert!(matches!(within(queued).await, Err(Error::TransactionAborted)) && ends(&cluster).is_empty());
    gate.open();
    within(producer.abort_transaction()).await.unwrap();
    commit(&producer, 2).await;
    producer.begin_transaction().unwrap();
    offset(send(&producer, 3).await).await;
    within(producer.close()).await.unwrap();
    assert_eq!((numbers(&cluster, 0), ends(&cluster)), (vec![0, 2, 3], vec![false, true, false]));
}

#[tokio::test]
async fn a_commit_with_an_unknown_outcome_can_only_be_repeated() {
    let (cluster, config) = setup(false);
    cluster.intercept_once(ApiKey::EndTxn, |_| Action::Stall);
    coordinate(&cluster);
    let producer = begin(config).await;
    send(&producer, 0).await;
    tokio::select! {
        result = producer.commit_transaction() => panic!("{result:?}"),
        () = wait_until("EndTxn arrives", || cluster.count(ApiKey::EndTxn) == 1) => {}
    }
    assert!(matches!(producer.abort_transaction().await, Err(Error::Usage(_))));
    within(producer.commit_transaction()).await.unwrap();
    assert_eq!(ends(&cluster), [true, true]);
}

#[tokio::test]
async fn cancelling_the_offsets_requires_an_abort() {
    let (cluster, config) = setup(false);
    cluster.intercept_once(ApiKey::TxnOffsetCommit, |_| Action::Stall);
    coordinate(&cluster);
    let producer = begin(config).await;
    tokio::select! {
        result = send_offsets(&producer) => panic!("{result:?}"),
        () = wait_until("the offsets arrive", || cluster.count(ApiKey::TxnOffsetCommit) == 1) => {}
    }
    assert!(matches!(producer.commit_transaction().await, Err(Error::AbortRequired(_))));
    within(producer.abort_transaction()).await.unwrap();
    assert_eq!((ends(&cluster), cluster.count(ApiKey::InitProducerId)), (vec![false], 2));
}

#[tokio::test]
async fn a_topic_that_expired_continues_in_a_new_epoch() {
    let (cluster, config) = setup(false);
    coordinate(&cluster);
    let producer = Producer::connect(config.metadata_max_idle(Duration::from_millis(500))).await.unwrap();
    commit(&producer, 0).await;
    wait_until("the topic expires", || producer.metrics().topics == 0).await;
    commit(&producer, 1).await;
    // The first commit has taken epoch 1.
    assert_eq!(sequences(&cluster), [(0, 0), (2, 0)]);
}

#[tokio::test]
async fn a_broker_without_transactions_is_a_clear_error() {
    let (cluster, config) = setup(false);
    cluster.state(|state| state.versions.remove(&ApiKey::EndTxn.code()));
    let error = Producer::connect(config).await.unwrap_err();
    assert_eq!(error.to_string(), "the broker does not support transactions; unset transactional.id");
}

#[tokio::test]
async fn a_lazy_producer_fences_its_predecessor_in_init_transactions() {
    let (cluster, config) = setup(false);
    coordinate(&cluster);
    (0..2).for_each(|node| cluster.set_down(node, true));
    let producer = Producer::connect_lazy(config).unwrap();
    assert!(
        matches!(producer.begin_transaction(), Err(Error::Usage(text)) if text.contains("init_transactions"))
    );
    assert!(tokio::time::timeout(Duration::from_millis(100), producer.init_transactions()).await.is_err());
    (0..2).for_each(|node| cluster.set_down(node, false));
    for number in 0..2 {
        within(producer.init_transactions()).await.unwrap();
        commit(&producer, number).await;
    }
    let inits = cluster.requests(ApiKey::InitProducerId);
    let fencing = inits.iter().filter(|it| it.decode::<InitProducerIdRequest>().producer_id < 0);
    assert_eq!((fencing.count(), ends(&cluster)), (1, vec![true, true]));
}

/// Gives the cluster version 2 of the transaction protocol, in which EndTxn returns the next epoch.
fn enable_v2(cluster: &Cluster) {
    cluster.state(|state| state.features.insert("transaction.version".to_owned(), 2));
    cluster.intercept(ApiKey::EndTxn, |request| {
        let EndTxnRequest { producer_id, producer_epoch, .. } = request.decode();
        request.respond(&EndTxnResponse {
            producer_id,
            producer_epoch: producer_epoch + 1,
            ..Default::default()
        })
    });
}

#[tokio::test]
async fn with_version_2_records_and_offsets_join_the_transaction_by_themselves() {
    use ApiKey::*;
    let (cluster, config) = setup(false);
    enable_v2(&cluster);
    coordinate(&cluster);
    let producer = begin(config).await;
    offset(send(&producer, 0).await).await;
    send_offsets(&producer).await.unwrap();
    within(producer.abort_transaction()).await.unwrap();
    commit(&producer, 1).await;
    let requests = cluster.take_requests().into_iter().map(|request| (request.key, request.version));
    assert_eq!(
        Vec::from_iter(requests.filter(|(key, _)| !matches!(key, ApiVersions | Metadata | FindCoordinator))),
        [(InitProducerId, 4), (Produce, 12), (TxnOffsetCommit, 5), (EndTxn, 5), (Produce, 12), (EndTxn, 5)]
    );
    assert_eq!(sequences(&cluster), [(0, 0), (1, 0)]);
}

#[tokio::test]
async fn an_end_that_may_still_arrive_has_an_older_epoch_than_the_next_transaction() {
    for (protocol, commits) in ["2.1", "v1", "v2"].into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let (cluster, config) = setup(protocol == "2.1");
        cluster.intercept_once(ApiKey::EndTxn, |_| Action::Close);
        if protocol == "v2" {
            enable_v2(&cluster);
        }
        coordinate(&cluster);
        let producer = begin(config).await;
        offset(send(&producer, 0).await).await;
        match commits {
            true => within(producer.commit_transaction()).await.unwrap(),
            false => within(producer.abort_transaction()).await.unwrap(),
        }
        commit(&producer, 1).await;
        let late = cluster.requests(ApiKey::EndTxn)[0].decode::<EndTxnRequest>();
        assert_eq!(
            (late.producer_epoch, sequences(&cluster)),
            (0, vec![(0, 0), (1, 0)]),
            "{protocol} {commits}"
        );
    }
}

#[tokio::test]
async fn a_refused_abort_fails_unless_nothing_was_sent_in_the_transaction() {
    for has_records in [true, false] {
        let (cluster, config) = setup(false);
        let errors = coordinate(&cluster);
        errors.push(ApiKey::EndTxn, ErrorCode::INVALID_TXN_STATE);
        if !has_records {
            errors.push(ApiKey::AddPartitionsToTxn, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        let producer = begin(config).await;
        assert_eq!(within(send(&producer, 0).await).await.is_ok(), has_records);
        match within(producer.abort_transaction()).await {
            Err(Error::ProducerFailed(cause)) if has_records => {
                assert_eq!(cause.code(), Some(ErrorCode::INVALID_TXN_STATE))
            }
            Ok(()) if !has_records => commit(&producer, 1).await,
            result => panic!("{result:?}"),
        }
    }
}

#[tokio::test]
async fn offsets_of_a_member_are_not_sent_to_a_broker_that_cannot_fence_it() {
    let (cluster, config) = setup(true);
    coordinate(&cluster);
    let error = send_offsets(&begin(config).await).await.unwrap_err();
    assert!(
        matches!(error, Error::ProducerFailed(_)) && error.to_string().contains("before Kafka 2.5"),
        "{error}"
    );
    assert_eq!(cluster.count(ApiKey::TxnOffsetCommit), 0);
}
