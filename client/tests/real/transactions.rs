//! Transactions against a real coordinator, and what consumers see of them.

use std::time::Duration;

use weir_client::{
    Codec, Consumer, ConsumerConfig, Error, ErrorCode, IsolationLevel, OffsetAndMetadata, OffsetReset,
    OffsetSpec, Offsets, Producer, ProducerConfig, ProducerRecord, TopicPartition,
};

use crate::support::{admin, bootstrap, create_topic, create_topic_with, unique, wait_until, within};

fn config(id: &str) -> ProducerConfig {
    ProducerConfig::new(bootstrap()).transactional_id(id)
}

async fn connect(config: ProducerConfig) -> Producer {
    within("connect", Producer::connect(config)).await.unwrap()
}

/// Begins a transaction and delivers `values` to partition 0.
async fn begin(producer: &Producer, topic: &str, values: &[&str]) {
    producer.begin_transaction().unwrap();
    for value in values {
        producer.send(ProducerRecord::new(topic).partition(0).value(value)).await.unwrap();
    }
    within("flush", producer.flush()).await.unwrap();
}

async fn commit(producer: &Producer, topic: &str, values: &[&str]) {
    begin(producer, topic, values).await;
    producer.commit_transaction().await.unwrap();
}

fn consumer_config(level: IsolationLevel) -> ConsumerConfig {
    ConsumerConfig::new(bootstrap()).auto_offset_reset(OffsetReset::Earliest).isolation_level(level)
}

async fn reader(topic: &str, level: IsolationLevel) -> Consumer {
    let mut consumer = Consumer::connect(consumer_config(level)).await.unwrap();
    consumer.assign([TopicPartition::new(topic, 0)]).unwrap();
    consumer
}

async fn read(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        let record = within("a record", consumer.recv()).await.unwrap();
        values.push(String::from_utf8(record.value().unwrap().to_vec()).unwrap());
    }
    values
}

async fn read_committed(topic: &str, count: usize) -> Vec<String> {
    read(&mut reader(topic, IsolationLevel::ReadCommitted).await, count).await
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn read_committed_skips_aborted_transactions_and_stops_at_an_open_one() {
    let topic = create_topic("isolation", 1).await;
    let (first, second) =
        (connect(config(&unique("a"))).await, connect(config(&unique("b")).compression(Codec::Zstd)).await);
    commit(&first, &topic, &["a", "b"]).await;
    begin(&first, &topic, &["aborted"]).await;
    commit(&second, &topic, &["c"]).await;
    first.abort_transaction().await.unwrap();
    begin(&first, &topic, &["open"]).await;
    commit(&second, &topic, &["d"]).await;

    let all = read(&mut reader(&topic, IsolationLevel::ReadUncommitted).await, 6).await;
    assert_eq!(all, ["a", "b", "aborted", "c", "open", "d"]);
    let mut consumer = reader(&topic, IsolationLevel::ReadCommitted).await;
    assert_eq!(read(&mut consumer, 3).await, ["a", "b", "c"]);
    assert!(consumer.poll(Duration::from_millis(500)).await.unwrap().is_empty());
    first.commit_transaction().await.unwrap();
    assert_eq!(read(&mut consumer, 2).await, ["open", "d"]);
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_new_producer_fences_the_old_one_and_aborts_its_transaction() {
    for sends_again in [false, true] {
        let (topic, id) = (create_topic("fenced", 1).await, unique("id"));
        let old = connect(config(&id)).await;
        begin(&old, &topic, &["zombie"]).await;
        let new = connect(config(&id)).await;
        if sends_again {
            old.send(ProducerRecord::new(&topic).value("zombie")).await.unwrap();
        }
        let error = match old.commit_transaction().await.unwrap_err() {
            Error::AbortRequired(_) if sends_again => old.abort_transaction().await.unwrap_err(),
            error => error,
        };
        assert!(
            matches!(error, Error::ProducerFailed(_)) && error.to_string().contains("a newer producer"),
            "{error}"
        );
        commit(&new, &topic, &["new"]).await;
        assert_eq!(read_committed(&topic, 1).await, ["new"]);
    }
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_transaction_splits_large_batches_and_recovers_from_a_refused_record() {
    let topic = create_topic_with("recover", 1, &[("max.message.bytes", "2000")]).await;
    let producer = connect(config(&unique("id")).batch_size(5000).linger(Duration::from_secs(5))).await;
    let values: Vec<_> = (0..200).map(|number| format!("{number:0100}")).collect();
    let values: Vec<_> = values.iter().map(String::as_str).collect();
    commit(&producer, &topic, &values).await;
    begin(&producer, &topic, &["aborted"]).await;
    producer.send(ProducerRecord::new(&topic).value(&[0; 3000])).await.unwrap();
    let error = producer.commit_transaction().await.unwrap_err();
    assert!(
        matches!(error, Error::AbortRequired(_)) && error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE),
        "{error}"
    );
    producer.abort_transaction().await.unwrap();
    commit(&producer, &topic, &["after"]).await;
    producer.close().await.unwrap();
    assert_eq!(read_committed(&topic, 201).await, [&values[..], &["after"]].concat());
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_transaction_that_timed_out_cannot_commit() {
    let topic = create_topic("timeout", 1).await;
    let producer = connect(config(&unique("id")).transaction_timeout(Duration::from_secs(3))).await;
    begin(&producer, &topic, &["late"]).await;
    let (admin, end) = (admin().await, [(TopicPartition::new(&*topic, 0), OffsetSpec::Latest)]);
    wait_until("the coordinator aborts", async || {
        admin.list_offsets(&end, IsolationLevel::ReadCommitted).await.unwrap()[&end[0].0].offset > 0
    })
    .await;
    let error = producer.commit_transaction().await.unwrap_err();
    assert!(
        matches!(error, Error::ProducerFailed(_)) && error.to_string().contains("transaction.timeout.ms"),
        "{error}"
    );
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn consume_transform_produce_commits_output_and_offsets_together() {
    let (input, output, group) = (create_topic("in", 1).await, create_topic("out", 1).await, unique("group"));
    let (producer, source) = (connect(config(&unique("id"))).await, TopicPartition::new(&*input, 0));
    commit(&producer, &input, &["a", "b", "c"]).await;
    let admin = admin().await;
    // Each round of the loop starts a new group member, which commits one record and then fails on the next.
    for round in 0..2 {
        let config =
            consumer_config(IsolationLevel::ReadCommitted).group_id(&group).enable_auto_commit(false);
        let mut consumer = Consumer::connect(config).await.unwrap();
        consumer.subscribe([&input]).unwrap();
        let value = read(&mut consumer, 1).await[0].to_uppercase();
        begin(&producer, &output, &[&value]).await;
        producer
            .send_offsets_to_transaction(&consumer.positions(), &consumer.group_metadata().unwrap())
            .await
            .unwrap();
        producer.commit_transaction().await.unwrap();

        let value = read(&mut consumer, 1).await[0].to_uppercase();
        begin(&producer, &output, &[&value]).await;
        let (offsets, member) = (consumer.positions(), consumer.group_metadata().unwrap());
        producer.send_offsets_to_transaction(&offsets, &member).await.unwrap();
        producer.abort_transaction().await.unwrap();
        consumer.close().await.unwrap();
        wait_until("the offset is committed", async || {
            admin.group_offsets(&group).await.unwrap().get(&source).map(|at| at.offset) == Some(round + 1)
        })
        .await;

        // The member has left, so it may commit no more.
        producer.begin_transaction().unwrap();
        let stale = Offsets::from([(source.clone(), OffsetAndMetadata::new(3))]);
        let error = producer.send_offsets_to_transaction(&stale, &member).await.unwrap_err();
        assert!(matches!(error, Error::AbortRequired(_)), "{error}");
        producer.abort_transaction().await.unwrap();
    }
    commit(&producer, &output, &["end"]).await;
    assert_eq!(read_committed(&output, 3).await, ["A", "B", "end"]);
}
