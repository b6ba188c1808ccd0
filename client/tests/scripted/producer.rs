//! The producer's batching, retries, timeouts and memory bound.

use std::time::Duration;

use futures_util::FutureExt;
use weir_client::{Acks, Codec, Delivery, Error, ErrorCode, Producer, ProducerConfig, ProducerRecord};
use weir_protocol::messages::{
    ApiKey, InitProducerIdResponse, MetadataRequest, MetadataResponse, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceResponse,
};

use crate::broker::{Action, Cluster, Gate, Request, TIMEOUT, wait_until};

const FOREVER: Duration = Duration::from_secs(3600);

/// A cluster with the topic `t`, and a configuration that retries quickly.
pub(crate) fn setup(brokers: usize, partitions: i32) -> (Cluster, ProducerConfig) {
    let cluster = Cluster::start(brokers);
    cluster.create_topic("t", partitions);
    let mut config = ProducerConfig::new(cluster.bootstrap());
    config.set("retry.backoff.ms", "2").unwrap().set("retry.backoff.max.ms", "20").unwrap();
    (cluster, config)
}

pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("timed out")
}

/// Sends a record whose value is `number` to partition 0.
pub(crate) async fn send(producer: &Producer, number: i64) -> Delivery {
    within(producer.send(ProducerRecord::new("t").partition(0).value(&number.to_be_bytes()))).await.unwrap()
}

pub(crate) async fn offset(delivery: Delivery) -> i64 {
    within(delivery).await.unwrap().offset().unwrap()
}

/// Reads the records of a partition, and returns the number with which each record's value begins.
pub(crate) fn numbers(cluster: &Cluster, partition: i32) -> Vec<i64> {
    let records = cluster.partition("t", partition, |partition| partition.records());
    records
        .iter()
        .map(|record| i64::from_be_bytes(*record.value.as_ref().unwrap().first_chunk().unwrap()))
        .collect()
}

/// The epoch and base sequence of each batch in partition 0.
pub(crate) fn sequences(cluster: &Cluster) -> Vec<(i16, i32)> {
    let headers = cluster.partition("t", 0, |partition| partition.headers());
    headers.iter().map(|header| (header.producer_epoch, header.base_sequence)).collect()
}

/// Responds to a Produce request with `error_code` for every partition.
pub(crate) fn refuse(request: &Request, error_code: ErrorCode) -> Action {
    request.respond(&refusal(request, error_code))
}

pub(crate) fn refusal(request: &Request, error_code: ErrorCode) -> ProduceResponse {
    let result = |index| PartitionProduceResponse { index, error_code, ..Default::default() };
    let responses =
        request.decode::<ProduceRequest>().topic_data.into_iter().map(|topic| TopicProduceResponse {
            partition_responses: topic.partition_data.iter().map(|data| result(data.index)).collect(),
            name: topic.name,
            ..Default::default()
        });
    ProduceResponse { responses: responses.collect(), ..Default::default() }
}

fn hold_produce(cluster: &Cluster) -> Gate {
    let gate = Gate::default();
    let held = gate.clone();
    cluster.intercept(ApiKey::Produce, move |_| Action::Hold(held.clone()));
    gate
}

#[tokio::test]
async fn a_batch_is_split_also_after_an_error_that_can_follow_an_append() {
    let (cluster, config) = setup(1, 1);
    for code in [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::MESSAGE_TOO_LARGE] {
        cluster.intercept_once(ApiKey::Produce, move |request| refuse(request, code));
    }
    let producer = Producer::connect(config.linger(FOREVER).delivery_timeout(2 * FOREVER)).await.unwrap();
    for number in 0..4 {
        send(&producer, number).await;
    }
    within(producer.flush()).await.unwrap();
    assert_eq!((numbers(&cluster, 0), sequences(&cluster)), (vec![0, 1, 2, 3], vec![(0, 0), (1, 0)]));
}

#[tokio::test]
async fn all_fields_arrive_with_every_codec_on_old_and_new_brokers() {
    for (codec, is_old) in Codec::ALL.into_iter().flat_map(|codec| [(codec, false), (codec, true)]) {
        let (cluster, config) = setup(1, 1);
        if is_old {
            cluster.advertise_kafka_2_1();
        }
        let producer =
            Producer::connect(config.compression(codec).linger(FOREVER).delivery_timeout(2 * FOREVER))
                .await
                .unwrap();
        let full = ProducerRecord::new("t").key(b"k").value("v").timestamp_ms(900).header("a", "1");
        let first = producer.send(full.headers(&[(b"b", None)])).await.unwrap();
        producer.send(ProducerRecord::new("t").timestamp_ms(5)).await.unwrap();
        let last = producer.send(ProducerRecord::new("t").key("").value("")).await.unwrap();
        assert!(!first.is_ready());
        within(producer.flush()).await.unwrap();
        let (first, last) = (first.await.unwrap(), last.await.unwrap());
        assert_eq!(
            (first.topic(), first.partition(), first.offset(), first.timestamp_ms()),
            ("t", 0, Some(0), 900)
        );
        assert!(last.offset() == Some(2) && last.timestamp_ms() > 1_700_000_000_000);
        let (headers, records) = cluster.partition("t", 0, |log| (log.headers(), log.records()));
        assert_eq!(
            (headers.len(), headers[0].compression(), headers[0].max_timestamp),
            (1, Ok(codec), last.timestamp_ms())
        );
        let fields: Vec<_> =
            records.iter().map(|it| (it.key.as_deref(), it.value.as_deref(), it.timestamp_ms)).collect();
        let empty = Some(&[][..]);
        assert_eq!(
            fields,
            [(Some(&b"k"[..]), Some(&b"v"[..]), 900), (None, None, 5), (empty, empty, last.timestamp_ms())]
        );
        assert_eq!(records[0].headers, [(b"a".to_vec(), Some(b"1".to_vec())), (b"b".to_vec(), None)]);
    }
}

#[tokio::test]
async fn keys_select_partitions_and_keyless_batches_rotate_over_those_with_leaders() {
    let (cluster, config) = setup(2, 12);
    cluster.move_leader("t", 5, -1);
    let producer = Producer::connect(config).await.unwrap();
    assert_eq!(producer.partitions_for("t").await.unwrap().len(), 12);
    let partition = async |record| within(producer.send(record).await.unwrap()).await.unwrap().partition();
    assert_eq!(partition(ProducerRecord::new("t").key("foobar")).await, 6);
    assert_eq!(partition(ProducerRecord::new("t").key("foobar").partition(1)).await, 1);
    let mut used = Vec::new();
    for _ in 0..11 {
        used.push(partition(ProducerRecord::new("t")).await);
    }
    used.sort_unstable();
    assert_eq!(used, [0, 1, 2, 3, 4, 6, 7, 8, 9, 10, 11]);
}

#[tokio::test]
async fn a_full_batch_does_not_linger() {
    let (cluster, config) = setup(1, 3);
    let producer = Producer::connect(config.batch_size(1000).linger(FOREVER).delivery_timeout(2 * FOREVER))
        .await
        .unwrap();
    let mut deliveries = Vec::new();
    for _ in 0..4 {
        deliveries.push(producer.send(ProducerRecord::new("t").value(&[0; 280])).await.unwrap());
    }
    let last = deliveries.pop().unwrap();
    for (expected, delivery) in (0..).zip(deliveries) {
        assert_eq!(offset(delivery).await, expected);
    }
    assert!(!last.is_ready() && cluster.count(ApiKey::Produce) == 1);
    within(producer.send(ProducerRecord::new("t").value(&[0; 1000])).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn pipelined_batches_keep_their_order_after_any_failure_of_the_first() {
    let faults: [fn(&Request) -> Action; 6] = [
        |_| Action::DropResponse,
        |_| Action::Close,
        |_| Action::Cut(10),
        |request| refuse(request, ErrorCode::NOT_ENOUGH_REPLICAS),
        |request| refuse(request, ErrorCode::NOT_LEADER_OR_FOLLOWER),
        |request| {
            request.edit(|response: &mut ProduceResponse| {
                response.responses[0].partition_responses[0].error_code = ErrorCode::REQUEST_TIMED_OUT;
            })
        },
    ];
    for fault in faults {
        let (cluster, config) = setup(1, 1);
        let producer = Producer::connect(config.batch_size(0)).await.unwrap();
        offset(send(&producer, 0).await).await;
        // The first request is held so that the other batches queue behind it. The batch that fails then has successors in
        // flight.
        let gate = Gate::default();
        let held = gate.clone();
        cluster.intercept_once(ApiKey::Produce, move |_| Action::Hold(held.clone()));
        cluster.intercept_once(ApiKey::Produce, fault);
        let mut deliveries = Vec::new();
        for number in 1..20 {
            deliveries.push(send(&producer, number).await);
        }
        gate.open();
        for (expected, delivery) in (1..).zip(deliveries) {
            assert_eq!(offset(delivery).await, expected);
        }
        assert_eq!(numbers(&cluster, 0), Vec::from_iter(0..20));
        assert!(cluster.count(ApiKey::Produce) > 20 && producer.metrics().retries > 0);
    }
}

#[tokio::test]
async fn exactly_five_requests_are_in_flight() {
    let (cluster, config) = setup(1, 1);
    let mut config = config.batch_size(0).delivery_timeout(FOREVER);
    config.set("request.timeout.ms", "3600000").unwrap();
    let producer = Producer::connect(config).await.unwrap();
    offset(send(&producer, 0).await).await;
    // The broker reads and handles all requests, but never responds.
    cluster.intercept(ApiKey::Produce, |_| Action::Raw(Vec::new()));
    for number in 1..20 {
        send(&producer, number).await;
    }
    wait_until("five requests arrive", || cluster.count(ApiKey::Produce) >= 6).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(cluster.count(ApiKey::Produce), 6);
}

#[tokio::test]
async fn a_request_without_a_response_is_repeated_after_the_request_timeout() {
    let (cluster, mut config) = setup(1, 1);
    config.set("request.timeout.ms", "2000").unwrap();
    cluster.intercept_once(ApiKey::Produce, |_| Action::StallAfter(0, Gate::default()));
    let producer = Producer::connect(config).await.unwrap();
    assert_eq!(offset(send(&producer, 0).await).await, 0);
    assert!(cluster.count(ApiKey::Produce) >= 2);
    assert_eq!(numbers(&cluster, 0), [0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_senders_lose_and_repeat_nothing_while_brokers_fail() {
    const RECORDS: i64 = 3000;
    let mut rng = weir_testkit::rng();
    let (cluster, config) = setup(3, 4);
    let mut faults = rng.fork();
    cluster.intercept(ApiKey::Produce, move |_| {
        if faults.u8(..20) == 0 { Action::DropResponse } else { Action::Pass }
    });
    let producer = Producer::connect(config.batch_size(500).buffer_memory(64 << 10)).await.unwrap();
    let senders = [0, 1, 2, 3].map(|partition| {
        let producer = producer.clone();
        tokio::spawn(async move {
            for number in 0..RECORDS {
                let value = number.to_be_bytes();
                producer.send(ProducerRecord::new("t").partition(partition).value(&value)).await.unwrap();
            }
            producer.flush().await.unwrap();
        })
    });
    within(async {
        while !senders.iter().all(|sender| sender.is_finished()) {
            let (victim, heir) = (rng.i32(0..3), rng.i32(1..3));
            cluster.set_down(victim, true);
            cluster.move_leader("t", rng.i32(0..4), (victim + heir) % 3);
            tokio::time::sleep(Duration::from_millis(10)).await;
            cluster.set_down(victim, false);
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    })
    .await;
    for (partition, sender) in (0..).zip(senders) {
        sender.await.unwrap();
        assert_eq!(numbers(&cluster, partition), Vec::from_iter(0..RECORDS));
    }
    within(tokio::spawn(async move { producer.close().await })).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_refused_batch_or_lost_broker_state_starts_a_new_epoch() {
    for code in
        [ErrorCode::INVALID_RECORD, ErrorCode::UNKNOWN_PRODUCER_ID, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER]
    {
        let (cluster, config) = setup(1, 1);
        let producer = Producer::connect(config.batch_size(0)).await.unwrap();
        offset(send(&producer, 0).await).await;
        cluster.intercept_once(ApiKey::Produce, move |request| refuse(request, code));
        let deliveries = [send(&producer, 1).await, send(&producer, 2).await, send(&producer, 3).await];
        let [first, ..] = deliveries;
        let result = within(first).await;
        within(producer.flush()).await.unwrap();
        if code == ErrorCode::INVALID_RECORD {
            assert_eq!(result.unwrap_err().code(), Some(code));
            assert_eq!(
                (numbers(&cluster, 0), sequences(&cluster)),
                (vec![0, 2, 3], vec![(0, 0), (1, 0), (1, 1)])
            );
        } else {
            assert_eq!(result.unwrap().offset(), Some(1));
            assert_eq!(sequences(&cluster), [(0, 0), (1, 0), (1, 1), (1, 2)]);
        }
    }
}

#[tokio::test]
async fn the_last_epoch_is_followed_by_a_new_producer_id() {
    let (cluster, config) = setup(1, 1);
    cluster.intercept_once(ApiKey::InitProducerId, |request| {
        request.edit(|response: &mut InitProducerIdResponse| response.producer_epoch = i16::MAX)
    });
    let producer = Producer::connect(config).await.unwrap();
    offset(send(&producer, 0).await).await;
    cluster.intercept_once(ApiKey::Produce, |request| refuse(request, ErrorCode::UNKNOWN_PRODUCER_ID));
    assert_eq!(offset(send(&producer, 1).await).await, 1);
    assert_eq!(
        (sequences(&cluster), cluster.count(ApiKey::InitProducerId)),
        (vec![(i16::MAX, 0), (0, 0)], 2)
    );
}

#[tokio::test]
async fn a_denied_producer_id_names_the_acl_on_the_topic() {
    let (cluster, config) = setup(1, 1);
    let denied = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    cluster.intercept(ApiKey::InitProducerId, move |request| {
        request.edit(move |response: &mut InitProducerIdResponse| response.error_code = denied)
    });
    let error = Producer::connect(config).await.unwrap_err();
    assert_eq!(error.code(), Some(denied));
    assert!(error.to_string().contains("needs Write on the topic"), "{error}");
}

#[tokio::test]
async fn without_idempotence_retries_are_limited_and_acks_0_has_no_offset() {
    let (cluster, config) = setup(1, 1);
    let producer = Producer::connect(config.clone().acks(Acks::None)).await.unwrap();
    assert_eq!(within(send(&producer, 0).await).await.unwrap().offset(), None);
    producer.close().await.unwrap();
    wait_until("the record arrives", || sequences(&cluster) == [(-1, -1)]).await;
    cluster.intercept(ApiKey::Produce, |request| refuse(request, ErrorCode::NOT_ENOUGH_REPLICAS));
    let producer = Producer::connect(config.acks(Acks::Leader).retries(2)).await.unwrap();
    assert_eq!(
        within(send(&producer, 1).await).await.unwrap_err().code(),
        Some(ErrorCode::NOT_ENOUGH_REPLICAS)
    );
    assert_eq!((cluster.count(ApiKey::Produce), cluster.count(ApiKey::InitProducerId)), (4, 0));
}

/// Moves the client's clock forward. It runs in real time otherwise, or timeouts would overtake the cluster's responses.
pub(crate) async fn advance(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

/// Waits until the producer has handled a Metadata response and requested metadata again.
async fn metadata_retry(cluster: &Cluster) {
    let before = cluster.count(ApiKey::Metadata);
    wait_until("metadata is requested again", || cluster.count(ApiKey::Metadata) >= before + 3).await;
}

#[tokio::test]
async fn the_delivery_timeout_applies_in_flight_and_without_a_leader() {
    let (cluster, config) = setup(1, 1);
    let gate = hold_produce(&cluster);
    // This delivery timeout is longer than the test waits in real time, so it expires only when the test advances the clock.
    let timeout = Duration::from_secs(100);
    let mut config = config.batch_size(0).delivery_timeout(timeout);
    config.set("request.timeout.ms", "3600000").unwrap();
    let producer = Producer::connect(config).await.unwrap();
    let deliveries = [send(&producer, 0).await, send(&producer, 1).await];
    wait_until("a request is in flight", || cluster.count(ApiKey::Produce) > 0).await;
    advance(timeout).await;
    for delivery in deliveries {
        assert!(matches!(within(delivery).await, Err(Error::Timeout { .. })));
    }
    producer.flush().await.unwrap();
    gate.open();
    wait_until("the memory returns", || producer.metrics().used_bytes == 0).await;
    cluster.move_leader("t", 0, -1);
    send(&producer, 2).await;
    metadata_retry(&cluster).await;
    advance(timeout).await;
    let error = within(producer.flush()).await.unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("1 record was not delivered: delivery to t-0 timed out after 100000 ms: "),
        "{error}"
    );
    producer.flush().await.unwrap();
    cluster.move_leader("t", 0, 0);
    offset(send(&producer, 3).await).await;
    assert_eq!(numbers(&cluster, 0), [0, 3]);
}

#[tokio::test]
async fn a_full_buffer_blocks_send_and_all_memory_returns() {
    const LIMIT: usize = 1 << 20;
    let (cluster, config) = setup(1, 2);
    let gate = hold_produce(&cluster);
    let config = config.buffer_memory(LIMIT).compression(Codec::Lz4).max_block(Duration::from_secs(2));
    let producer = Producer::connect(config).await.unwrap();
    let record = || ProducerRecord::new("t").value(&[0; 1000]);
    let mut accepted = 0;
    let error = loop {
        match producer.send(record()).await {
            Ok(_) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < LIMIT / 1000);
    };
    assert_eq!(
        error.to_string(),
        "waiting for space in buffer.memory (1048576 bytes) timed out after 2000 ms"
    );
    let full = producer.metrics();
    assert!(
        accepted > 300 && full.waiters == 0 && full.blocked > Duration::from_secs(1),
        "{accepted}, {full:?}"
    );
    // A cancelled `send` sends nothing, and gives up its position in the queue for memory.
    assert!(tokio::time::timeout(Duration::from_millis(20), producer.send(record())).await.is_err());
    gate.open();
    within(producer.flush()).await.unwrap();
    producer.send(record()).await.unwrap();
    within(producer.flush()).await.unwrap();
    let stored: usize = (0..2).map(|partition| numbers(&cluster, partition).len()).sum();
    let metrics = producer.metrics();
    assert_eq!((stored, metrics.delivered_records, metrics.used_bytes), (accepted + 1, stored as u64, 0));
    assert!((LIMIT * 3 / 4..=LIMIT).contains(&metrics.peak_bytes), "{metrics:?}");
    wait_until("idle memory is freed", || producer.metrics().idle_bytes == 0).await;
}

#[tokio::test]
async fn open_batches_of_many_partitions_do_not_block_send() {
    let (cluster, config) = setup(2, 1500);
    let config = config.buffer_memory(256 << 10).linger(FOREVER).delivery_timeout(2 * FOREVER);
    let producer = Producer::connect(config).await.unwrap();
    for number in 0..3000_i64 {
        let value = number.to_be_bytes();
        producer.send(ProducerRecord::new("t").partition(number as i32 % 1500).value(&value)).await.unwrap();
    }
    producer.send(ProducerRecord::new("t").partition(7).value(&vec![0; 250 << 10])).await.unwrap();
    within(producer.close()).await.unwrap();
    assert!(producer.metrics().peak_bytes <= 256 << 10);
    assert_eq!((numbers(&cluster, 7), numbers(&cluster, 1499)), (vec![7, 1507, 0], vec![1499, 2999]));
}

#[tokio::test]
async fn one_request_carries_more_batches_than_a_system_call_takes() {
    let (cluster, config) = setup(1, 4200);
    let producer = Producer::connect(config.linger(FOREVER).delivery_timeout(2 * FOREVER)).await.unwrap();
    for partition in 0..4200 {
        producer.send(ProducerRecord::new("t").partition(partition)).await.unwrap();
    }
    within(producer.flush()).await.unwrap();
    let batches = |request: &Request| request.decode::<ProduceRequest>().topic_data[0].partition_data.len();
    assert_eq!(cluster.requests(ApiKey::Produce).iter().map(batches).collect::<Vec<_>>(), [4096, 104]);
}

#[tokio::test]
async fn a_record_of_79_mib_fits_in_the_default_memory() {
    let value = vec![0; 79 << 20];
    for codec in [Codec::None, Codec::Zstd] {
        let (cluster, config) = setup(1, 1);
        let producer = Producer::connect(config.max_request_size(90 << 20).compression(codec)).await.unwrap();
        send(&producer, 0).await;
        assert_eq!(offset(producer.send(ProducerRecord::new("t").value(&value)).await.unwrap()).await, 1);
        let header = cluster.partition("t", 0, |partition| partition.headers()[1]);
        assert_eq!(
            (header.compression(), header.size_bytes() > value.len()),
            (Ok(codec), codec == Codec::None)
        );
        assert!(producer.metrics().peak_bytes < 85 << 20);
    }
}

#[tokio::test]
async fn a_record_that_can_never_fit_names_the_size_that_would_do() {
    let (_cluster, config) = setup(1, 1);
    let value = vec![0; 2 << 20];
    let mut config = config.buffer_memory(1 << 20).compression(Codec::Snappy);
    for expected in ["max.request.size", "buffer.memory"] {
        let mut needed = None;
        for _ in 0..2 {
            let producer = Producer::connect(config.clone()).await.unwrap();
            let error = producer.send(ProducerRecord::new("t").value(&value)).await.unwrap_err();
            let Error::SendTooLarge { property, needed_bytes, .. } = error else { panic!("{error}") };
            assert_eq!((property, needed_bytes), (expected, *needed.get_or_insert(needed_bytes)));
            offset(send(&producer, 0).await).await;
            config.set(property, &(needed_bytes - 1).to_string()).unwrap();
        }
        config.set(expected, &needed.unwrap().to_string()).unwrap();
    }
    let producer = Producer::connect(config).await.unwrap();
    offset(producer.send(ProducerRecord::new("t").value(&value)).await.unwrap()).await;
}

#[tokio::test]
async fn invalid_records_are_refused_and_the_producer_continues() {
    let (cluster, config) = setup(1, 2);
    let producer = Producer::connect(config).await.unwrap();
    let long = "t".repeat(250);
    let topics = ["", "..", "a b\n", &long].map(ProducerRecord::new);
    for record in topics
        .into_iter()
        .chain([ProducerRecord::new("t").partition(-1), ProducerRecord::new("t").timestamp_ms(-2)])
    {
        let error = producer.send(record).await.unwrap_err();
        assert!(matches!(&error, Error::Usage(text) if !text.contains('\n')), "{error}");
    }
    let error = producer.send(ProducerRecord::new("t").partition(2)).await.unwrap_err();
    assert!(error.to_string().ends_with("(the topic has 2 partitions)"), "{error}");
    cluster.create_topic("t", 3);
    offset(producer.send(ProducerRecord::new("t").partition(2)).await.unwrap()).await;
    assert!(matches!(producer.begin_transaction(), Err(Error::Usage(_))));
    cluster.intercept(ApiKey::Metadata, |request| {
        request.edit(|response: &mut MetadataResponse| {
            response
                .topics
                .iter_mut()
                .for_each(|topic| topic.error_code = ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        })
    });
    let error = producer.send(ProducerRecord::new("secret")).await.unwrap_err();
    assert!(matches!(error, Error::Broker { code: ErrorCode::TOPIC_AUTHORIZATION_FAILED, .. }), "{error}");
}

#[tokio::test]
async fn send_waits_for_a_missing_topic_up_to_max_block() {
    let (cluster, config) = setup(1, 1);
    let timeout = Duration::from_secs(100);
    let mut config = config.allow_auto_create_topics(false).max_block(timeout);
    config.set("request.timeout.ms", "3600000").unwrap();
    let producer = Producer::connect(config).await.unwrap();
    let (sent, ()) = tokio::join!(producer.send(ProducerRecord::new("later")), async {
        metadata_retry(&cluster).await;
        advance(timeout).await;
    });
    let error = sent.unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }), "{error}");
    assert_eq!(error.code(), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    cluster.create_topic("later", 1);
    offset(producer.send(ProducerRecord::new("later")).await.unwrap()).await;
}

#[tokio::test]
async fn an_unused_topic_and_its_connection_expire() {
    let (cluster, config) = setup(1, 1);
    cluster.create_topic("other", 1);
    let producer = Producer::connect(config.metadata_max_idle(Duration::from_millis(500))).await.unwrap();
    offset(send(&producer, 0).await).await;
    wait_until("the topic expires", || producer.metrics().topics == 0).await;
    wait_until("only the metadata connection is left", || {
        cluster.state(|state| state.brokers[0].open_connections) == 1
    })
    .await;
    cluster.take_requests();
    offset(producer.send(ProducerRecord::new("other")).await.unwrap()).await;
    let topics = cluster.requests(ApiKey::Metadata)[0].decode::<MetadataRequest>().topics.unwrap();
    assert_eq!(topics.len(), 1);
    // The topic's sequence numbers were forgotten when it expired. If the producer restarted at sequence 0 in the old epoch,
    // the broker would take this record for a duplicate.
    assert_eq!(offset(send(&producer, 1).await).await, 1);
}

#[tokio::test]
async fn closing_or_dropping_the_producer_delivers_what_it_accepted() {
    let (cluster, config) = setup(1, 1);
    let config = config.linger(FOREVER).delivery_timeout(2 * FOREVER);
    let producer = Producer::connect(config.clone()).await.unwrap();
    let clone = producer.clone();
    send(&producer, 0).await;
    within(producer.close()).await.unwrap();
    assert_eq!(numbers(&cluster, 0), [0]);
    assert!(matches!(clone.send(ProducerRecord::new("t")).await, Err(Error::Closed)));
    clone.close().await.unwrap();
    drop((producer, clone));
    let delivery = send(&Producer::connect(config).await.unwrap(), 1).await;
    assert_eq!(offset(delivery).await, 1);
    wait_until("the connections close", || cluster.state(|state| state.brokers[0].open_connections) == 0)
        .await;
}

#[test]
fn deliveries_fail_when_the_runtime_ends() {
    let (cluster, config) = setup(1, 1);
    let _gate = hold_produce(&cluster);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let producer = runtime.block_on(Producer::connect(config)).unwrap();
    let delivery = runtime.block_on(send(&producer, 0));
    drop(runtime);
    assert!(matches!(delivery.now_or_never(), Some(Err(Error::Closed))));
}

#[tokio::test]
async fn try_send_refuses_instead_of_waiting() {
    let (cluster, config) = setup(1, 1);
    let producer = Producer::connect(config.buffer_memory(1 << 20)).await.unwrap();
    let gate = Gate::default();
    let held = gate.clone();
    cluster.intercept(ApiKey::Produce, move |_| Action::Hold(held.clone()));
    let value = [0; 10_000];
    let record = || ProducerRecord::new("t").value(&value);
    assert!(producer.try_send(record()).unwrap().is_none(), "the topic is not known yet");
    wait_until("the topic is known", || producer.try_send(record()).unwrap().is_some()).await;
    let accepted = 1 + (0..1000).take_while(|_| producer.try_send(record()).unwrap().is_some()).count();
    assert!(accepted < 105, "{accepted} records exceed buffer.memory");
    let error = producer.try_send(record().partition(1)).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    gate.open();
    within(producer.close()).await.unwrap();
    assert_eq!(numbers(&cluster, 0).len(), accepted);
}

#[tokio::test]
async fn librdkafkas_partitioner_uses_the_crc32_of_the_key() {
    let (cluster, mut config) = setup(1, 12);
    config.set("partitioner", "consistent_random").unwrap();
    let producer = Producer::connect(config).await.unwrap();
    // The CRC-32 of each key, as zlib computes it.
    for (key, crc) in [("123456789", 0xcbf4_3926_u32), ("a", 0xe8b7_be43), ("abc", 0x3524_41c2)] {
        let before = numbers(&cluster, (crc % 12) as i32).len();
        offset(producer.send(ProducerRecord::new("t").key(key).value(&[0; 8])).await.unwrap()).await;
        assert_eq!(numbers(&cluster, (crc % 12) as i32).len(), before + 1, "{key}");
    }
    within(producer.close()).await.unwrap();
}

#[tokio::test]
async fn a_cloud_providers_properties_are_accepted_and_an_idle_connection_is_replaced() {
    let (cluster, mut config) = setup(1, 1);
    for (name, value) in [
        ("client.dns.lookup", "use_all_dns_ips"),
        ("session.timeout.ms", "45000"),
        ("schema.registry.ssl.truststore.location", "unused"),
        ("basic.auth.user.info", "a:b"),
        ("socket.keepalive.enable", "true"),
        ("linger.ms", "0.5"),
        ("connections.max.idle.ms", "50"),
    ] {
        config.set(name, value).unwrap();
    }
    assert!(config.set("client.dns.lookup", "resolve_canonical_bootstrap_servers_only").is_err());
    assert!(matches!(config.set("ack", "all"), Err(Error::UnknownProperty(_))));
    let producer = Producer::connect(config).await.unwrap();
    offset(send(&producer, 0).await).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    offset(send(&producer, 1).await).await;
    let requests = cluster.requests(ApiKey::Produce);
    assert_ne!(requests[0].connection, requests[1].connection);
}

#[tokio::test]
async fn a_lazy_producer_starts_without_a_broker_and_is_idempotent() {
    let (cluster, config) = setup(1, 1);
    cluster.set_down(0, true);
    let producer = Producer::connect_lazy(config).unwrap();
    assert!(matches!(producer.init_transactions().await, Err(Error::Usage(_))));
    assert!(producer.try_send(ProducerRecord::new("t")).unwrap().is_none());
    cluster.set_down(0, false);
    for number in 0..2 {
        assert_eq!(offset(send(&producer, number).await).await, number);
    }
    assert_eq!(sequences(&cluster), [(0, 0), (0, 1)]);
}
