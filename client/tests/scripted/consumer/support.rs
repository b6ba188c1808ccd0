//! Test data that identifies itself, and the checks that all consumer tests share.

use std::collections::BTreeMap;
pub(super) use std::time::{Duration, Instant};

pub(super) use weir_client::{
    Codec, Consumer, ConsumerConfig, Error, ErrorCode, MemoryPool, OffsetReset, Record, TopicPartition,
};
pub(super) use weir_protocol::messages::{ApiKey, FetchRequest, FetchResponse};
use weir_protocol::records::{Compression, Crc32c};

pub(super) use crate::broker::{Action, Cluster, Gate, TIMEOUT, batch, builder, reseal, wait_until};

pub(super) const KIB: usize = 1 << 10;
pub(super) const MIB: usize = 1 << 20;
pub(super) const TOPIC: &str = "t";
/// The timeout for a poll that is expected to time out, or whose result does not matter.
pub(super) const BRIEF: Duration = Duration::from_millis(50);

pub(super) fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new(TOPIC, partition)
}

pub(super) fn tps(partitions: impl IntoIterator<Item = i32>) -> Vec<TopicPartition> {
    partitions.into_iter().map(tp).collect()
}

/// A cluster with an empty [`TOPIC`].
pub(super) fn cluster(brokers: usize, partitions: i32) -> Cluster {
    let cluster = Cluster::start(brokers);
    cluster.create_topic(TOPIC, partitions);
    cluster
}

pub(super) fn end_offsets(cluster: &Cluster) -> Vec<i64> {
    cluster.state(|state| state.topics[TOPIC].iter().map(|partition| partition.end_offset).collect())
}

pub(super) fn fetched_bytes(cluster: &Cluster) -> usize {
    cluster.state(|state| state.fetched_bytes)
}

/// The parameters from which a test batch is generated. Each record's value begins with its partition and offset and ends
/// with a checksum, which [`verify`] checks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Data {
    pub(super) codec: Codec,
    pub(super) records: usize,
    /// The size of each record's value, which must be at least 16 bytes.
    pub(super) value_bytes: usize,
    pub(super) is_random: bool,
}

impl Data {
    /// Describes an uncompressed test batch of `records` records, each with a value of `value_bytes`.
    pub(super) fn new(records: usize, value_bytes: usize) -> Self {
        Self { codec: Codec::None, records, value_bytes, is_random: false }
    }

    pub(super) fn codec(self, codec: Codec) -> Self {
        Self { codec, ..self }
    }

    pub(super) fn random(self) -> Self {
        Self { is_random: true, ..self }
    }

    pub(super) fn value(self, partition: i32, offset: i64) -> Vec<u8> {
        let mut value = vec![b'.'; self.value_bytes];
        if self.is_random {
            fastrand::Rng::with_seed(offset as u64 ^ ((partition as u64) << 40)).fill(&mut value);
        }
        value[..4].copy_from_slice(&partition.to_be_bytes());
        value[4..12].copy_from_slice(&offset.to_be_bytes());
        let (body, checksum) = value.split_last_chunk_mut().unwrap();
        *checksum = Crc32c::of(body).to_be_bytes();
        value
    }

    pub(super) fn values(self, partition: i32, base_offset: i64) -> impl Iterator<Item = Vec<u8>> {
        (base_offset..).take(self.records).map(move |offset| self.value(partition, offset))
    }

    /// Builds the batch that follows the partition's last one, without appending it.
    pub(super) fn next_batch(self, cluster: &Cluster, partition: i32) -> Vec<u8> {
        let base_offset = cluster.partition(TOPIC, partition, |log| log.end_offset);
        let level = matches!(self.codec, Codec::Gzip | Codec::Zstd).then_some(1);
        batch(Compression { codec: self.codec, level }, self.values(partition, base_offset))
    }

    pub(super) fn append(self, cluster: &Cluster, partition: i32, batches: usize) {
        for _ in 0..batches {
            cluster.append(TOPIC, partition, self.next_batch(cluster, partition));
        }
    }

    /// Appends `batches` test batches, built as `self` describes, to every partition.
    pub(super) fn fill(self, cluster: &Cluster, batches: usize) {
        (0..end_offsets(cluster).len()).for_each(|partition| self.append(cluster, partition as i32, batches));
    }
}

/// Checks that a record's value has a valid checksum, and contains the record's own partition and offset.
pub(super) fn verify(record: &Record) {
    let place = (record.partition(), record.offset());
    let (body, checksum) = record.value().unwrap().split_last_chunk().unwrap();
    assert_eq!(Crc32c::of(body).to_be_bytes(), *checksum, "the value at {place:?} is corrupt");
    let written = (
        i32::from_be_bytes(body[..4].try_into().unwrap()),
        i64::from_be_bytes(body[4..12].try_into().unwrap()),
    );
    assert_eq!(written, place, "the value belongs to another record");
}

/// A consumer configuration that reads from the beginning and has short waits.
pub(super) fn config(cluster: &Cluster, buffer_bytes: usize) -> ConsumerConfig {
    let config = ConsumerConfig::new(cluster.bootstrap())
        .buffer_memory(buffer_bytes)
        .auto_offset_reset(OffsetReset::Earliest)
        .enable_auto_commit(false)
        .fetch_max_wait(Duration::from_millis(100));
    with(config, &[("retry.backoff.ms", "5"), ("retry.backoff.max.ms", "50")])
}

pub(super) fn with(mut config: ConsumerConfig, properties: &[(&str, &str)]) -> ConsumerConfig {
    for (name, value) in properties {
        config.set(name, value).unwrap();
    }
    config
}

/// Connects a consumer and assigns it all partitions of the test topic.
pub(super) async fn assigned(cluster: &Cluster, config: ConsumerConfig) -> Consumer {
    let mut consumer = Consumer::connect(config).await.unwrap();
    consumer.assign(tps(0..end_offsets(cluster).len() as i32)).unwrap();
    consumer
}

/// The next offset of each partition. It fails the test when a record is lost, repeated, reordered or corrupt.
#[derive(Debug, Default)]
pub(super) struct Progress(pub(super) BTreeMap<i32, i64>);

impl Progress {
    pub(super) fn of(&self, partition: i32) -> i64 {
        self.0.get(&partition).copied().unwrap_or(0)
    }

    pub(super) fn accept(&mut self, records: &[Record]) {
        for record in records {
            let next = self.0.entry(record.partition()).or_default();
            assert_eq!(record.offset(), *next, "the next offset of partition {}", record.partition());
            verify(record);
            *next += 1;
        }
    }

    pub(super) fn seek(&mut self, consumer: &Consumer, partition: i32, offset: i64) {
        consumer.seek(&tp(partition), offset).unwrap();
        self.0.insert(partition, offset);
    }

    /// Waits for records.
    pub(super) async fn poll(&mut self, consumer: &mut Consumer) -> Vec<Record> {
        let records = consumer.poll(TIMEOUT).await.unwrap_or_else(|error| panic!("{error}, at {self:?}"));
        assert!(!records.is_empty(), "stuck at {self:?} with {:?}", consumer.memory_pool().metrics());
        self.accept(&records);
        records
    }

    /// Polls the consumer and drops the records until `is_done` returns true.
    pub(super) async fn read_until(&mut self, consumer: &mut Consumer, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            self.poll(consumer).await;
        }
    }

    pub(super) async fn read_to_end(&mut self, consumer: &mut Consumer, cluster: &Cluster) {
        let ends = end_offsets(cluster);
        self.read_until(consumer, |read| (0..).zip(&ends).all(|(partition, end)| read.of(partition) == *end))
            .await;
    }

    /// Reads and drops records until there is an error.
    pub(super) async fn read_to_error(&mut self, consumer: &mut Consumer) -> Error {
        loop {
            match consumer.poll(TIMEOUT).await {
                Ok(records) if records.is_empty() => panic!("no error, at {self:?}"),
                Ok(records) => self.accept(&records),
                Err(error) => return error,
            }
        }
    }

    /// Reads and keeps records until the consumer reports that they take its memory.
    pub(super) async fn hold_all(&mut self, consumer: &mut Consumer) -> (Vec<Record>, Error) {
        let (mut held, start) = (Vec::new(), Instant::now());
        loop {
            assert!(start.elapsed() < TIMEOUT, "no BudgetHeld with {:?}", consumer.memory_pool().metrics());
            match consumer.poll(4 * BRIEF).await {
                Ok(records) => {
                    self.accept(&records);
                    held.extend(records);
                }
                Err(error @ Error::BudgetHeld { .. }) => return (held, error),
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Reads all partitions from their beginning to their end with a new consumer.
pub(super) async fn read_everything(cluster: &Cluster, config: ConsumerConfig) {
    let mut consumer = assigned(cluster, config).await;
    Progress::default().read_to_end(&mut consumer, cluster).await;
    finish(consumer).await;
}

pub(super) async fn recv(consumer: &mut Consumer) -> Result<Record, Error> {
    let received = tokio::time::timeout(TIMEOUT, consumer.recv()).await;
    received.unwrap_or_else(|_| panic!("no record, with {:?}", consumer.memory_pool().metrics()))
}

/// The offsets of the next `count` records.
pub(super) async fn offsets(consumer: &mut Consumer, count: usize) -> Vec<i64> {
    let mut offsets = Vec::new();
    while offsets.len() < count {
        let record = recv(consumer).await.unwrap();
        verify(&record);
        offsets.push(record.offset());
    }
    offsets
}

/// Checks that there is neither a record nor an error for a while.
pub(super) async fn assert_quiet(consumer: &mut Consumer) {
    let records = consumer.poll(5 * BRIEF).await.unwrap();
    assert_eq!(records.first().map(|record| (record.partition(), record.offset())), None);
}

/// Polls until `condition` holds, and expects those polls to return no records.
pub(super) async fn poll_until(
    consumer: &mut Consumer,
    what: &str,
    mut condition: impl FnMut(&Consumer) -> bool,
) {
    let start = Instant::now();
    while !condition(consumer) {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        assert!(consumer.poll(BRIEF).await.unwrap().is_empty(), "a record before {what}");
    }
}

/// Polls until the consumer's position in `partition` is `offset`. No record may arrive meanwhile.
pub(super) async fn reach_position(consumer: &mut Consumer, partition: i32, offset: i64) {
    let what = format!("the position is {offset}");
    poll_until(consumer, &what, |consumer| {
        consumer.positions().get(&tp(partition)).is_some_and(|at| at.offset == offset)
    })
    .await;
}

/// Waits until data has been prefetched and no more arrives.
pub(super) async fn prefetch(cluster: &Cluster, consumer: &Consumer) {
    let (mut last, mut since) = ((0, 0), Instant::now());
    wait_until("prefetching stops", || {
        let now = (fetched_bytes(cluster), used(consumer));
        if std::mem::replace(&mut last, now) != now {
            since = Instant::now();
        }
        now.1 > 0 && since.elapsed() > 4 * BRIEF
    })
    .await;
}

pub(super) fn used(consumer: &Consumer) -> usize {
    consumer.memory_pool().metrics().used_bytes
}

pub(super) fn value_bytes(records: &[Record]) -> usize {
    records.iter().map(|record| record.value().map_or(0, <[u8]>::len)).sum()
}

/// Closes the consumer, and checks its pool with [`assert_released`].
pub(super) async fn finish(consumer: Consumer) {
    let pool = consumer.memory_pool().clone();
    consumer.close().await.unwrap();
    assert_released(&pool).await;
}

/// Checks that the pool never exceeded its limit, and that every charge was released exactly once.
pub(super) async fn assert_released(pool: &MemoryPool) {
    wait_until("the pool is empty", || pool.metrics().used_bytes == 0).await;
    let metrics = pool.metrics();
    assert!(metrics.peak_bytes <= metrics.limit_bytes, "{metrics:?}");
    assert_eq!((metrics.held_bytes, metrics.waiters), (0, 0), "{metrics:?}");
}
