//! The producer against a real broker, which checks its batches, codecs and sequence numbers.

use std::time::Duration;

use weir_client::{
    Acks, Codec, Consumer, ConsumerConfig, Error, ErrorCode, Producer, ProducerConfig, ProducerRecord,
    TopicPartition,
};

use crate::support::{bootstrap, create_topic, create_topic_with, within};

fn config() -> ProducerConfig {
    ProducerConfig::new(bootstrap())
}

/// Text that compresses to about half its size.
fn text(index: usize, bytes: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(index as u64);
    std::iter::repeat_with(|| rng.u8(b'a'..=b'p')).take(bytes).collect()
}

/// Produces one generated record for each of `sizes` to partition 0. Checks that their offsets are consecutive from `first`,
/// and reads the records back.
async fn produce(config: ProducerConfig, topic: &str, first: i64, sizes: &[usize]) {
    let producer = Producer::connect(config).await.unwrap();
    let mut deliveries = Vec::new();
    for (index, size) in sizes.iter().enumerate() {
        let value = text(index, *size);
        deliveries.push(producer.send(ProducerRecord::new(topic).partition(0).value(&value)).await.unwrap());
    }
    within("close", producer.close()).await.unwrap();
    for (offset, delivery) in (first..).zip(deliveries) {
        assert_eq!(delivery.await.unwrap().offset(), Some(offset));
    }
    assert_eq!(producer.metrics().used_bytes, 0);

    let (mut consumer, partition) =
        (Consumer::connect(ConsumerConfig::new(bootstrap())).await.unwrap(), TopicPartition::new(topic, 0));
    consumer.assign([partition.clone()]).unwrap();
    consumer.seek(&partition, first).unwrap();
    for (index, size) in sizes.iter().enumerate() {
        let record = within("a record", consumer.recv()).await.unwrap();
        assert!(record.value() == Some(&text(index, *size)), "record {index}");
    }
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn every_codec_and_level_is_accepted() {
    let sizes = [vec![0, 1, 150_000], vec![300; 500]].concat();
    let topic = create_topic("codecs", 1).await;
    let configs = Codec::ALL.map(|codec| config().compression(codec)).into_iter().chain([
        config().compression(Codec::Gzip).gzip_level(1),
        config().compression(Codec::Lz4).lz4_level(3),
        config().compression(Codec::Zstd).zstd_level(-5),
        config().compression(Codec::Zstd).zstd_level(9),
        config().acks(Acks::Leader),
    ]);
    for (round, config) in configs.enumerate() {
        produce(config.batch_size(100_000), &topic, (round * sizes.len()) as i64, &sizes).await;
    }
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn batches_above_the_topic_limit_are_split() {
    for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
        let topic = create_topic_with("split", 1, &[("max.message.bytes", "8000")]).await;
        produce(config().compression(codec).linger(Duration::from_secs(5)), &topic, 0, &[300; 2000]).await;
    }
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_refused_record_fails_alone() {
    let topic = create_topic_with("refused", 1, &[("max.message.bytes", "2000")]).await;
    let producer = Producer::connect(config().linger(Duration::from_secs(5))).await.unwrap();
    let mut deliveries = Vec::new();
    for size in [10, 10, 5000, 10, 10] {
        deliveries.push(producer.send(ProducerRecord::new(&topic).value(&text(0, size))).await.unwrap());
    }
    let error = within("flush", producer.flush()).await.unwrap_err();
    assert!(matches!(error, Error::Undelivered { records: 1, .. }), "{error}");
    let mut results = Vec::new();
    for delivery in deliveries {
        results.push(delivery.await.map(|metadata| metadata.offset().unwrap()).map_err(|error| error.code()));
    }
    assert_eq!(results, [Ok(0), Ok(1), Err(Some(ErrorCode::MESSAGE_TOO_LARGE)), Ok(2), Ok(3)]);
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn log_append_time_replaces_the_timestamp() {
    let topic = create_topic_with("stamped", 1, &[("message.timestamp.type", "LogAppendTime")]).await;
    let producer = Producer::connect(config()).await.unwrap();
    let delivery = producer.send(ProducerRecord::new(&topic).timestamp_ms(7)).await.unwrap();
    assert!(within("delivery", delivery).await.unwrap().timestamp_ms() > 1_700_000_000_000);
}
