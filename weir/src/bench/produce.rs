//! Producers of the client library, at full speed or at a rate.
//!
//! At a rate each record is due at a time of its own, and its latency counts from there: a broker that stalls cannot
//! hide it by slowing the producer down. At full speed latency counts from the call of `send`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use weir_client::{Acks, Codec, Delivery, OffsetSpec, Producer, ProducerConfig, ProducerRecord};

use super::target::Target;
use super::{Lane, Lanes, Report};

/// The most bytes that a batch of one record takes in addition to its value.
const FRAMING_BYTES: usize = 1024;
/// The maximum number of unacknowledged records per benchmark producer, whatever their size.
const MAX_WINDOW_RECORDS: usize = 1 << 18;
/// With `acks=0`, records that have not reached the partitions' logs count as lost once those logs have stopped growing for
/// this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of `weir bench produce`.
#[derive(Clone, Debug)]
pub(crate) struct ProduceOptions {
    pub(crate) client: weir_client::ClientConfig,
    pub(crate) topic: String,
    /// Partitions of the topic if it has to be created.
    pub(crate) partitions: i32,
    pub(crate) producers: usize,
    pub(crate) record_size_bytes: usize,
    pub(crate) batch_size_bytes: usize,
    pub(crate) linger: Duration,
    pub(crate) acks: Acks,
    pub(crate) codec: Codec,
    pub(crate) in_flight: u32,
    /// The target records per second, summed over all producers, or `None` for no limit.
    pub(crate) rate: Option<f64>,
    /// Stop after this many records, summed over all producers.
    pub(crate) records: Option<u64>,
    pub(crate) time: Option<Duration>,
}

impl ProduceOptions {
    fn config(&self) -> ProducerConfig {
        let largest_bytes = self.batch_size_bytes.max(self.record_size_bytes) + FRAMING_BYTES;
        ProducerConfig::from(self.client.clone())
            .batch_size(self.batch_size_bytes)
            .max_request_size(largest_bytes.max(1 << 20))
            // The producer caps a batch at an eighth of `buffer.memory`.
            .buffer_memory((8 * largest_bytes).max(32 << 20))
            .linger(self.linger)
            .acks(self.acks)
            .compression(self.codec)
            .max_in_flight(self.in_flight)
    }

    /// The limit on a producer's unacknowledged records: enough to fill every request in flight and the next one. More would
    /// only add latency.
    fn window_records(&self, partitions: usize) -> usize {
        let per_batch = self.batch_size_bytes.div_ceil(self.record_size_bytes.max(1));
        (per_batch * partitions).saturating_mul(self.in_flight as usize + 1).clamp(1, MAX_WINDOW_RECORDS)
    }
}

/// Runs the producers.
///
/// # Errors
/// If the topic or a broker cannot be reached. Later failures are in the report.
pub(crate) async fn produce(options: &ProduceOptions) -> Result<Report, String> {
    let target = Target::open(&options.client, &options.topic, Some(options.partitions)).await?;
    let ends_before: i64 = target.offsets(OffsetSpec::Latest).await?.iter().sum();
    let mut producers = Vec::new();
    for _ in 0..options.producers {
        let producer = Producer::connect(options.config()).await.map_err(|error| error.to_string())?;
        producer.partitions_for(&options.topic).await.map_err(|error| error.to_string())?;
        producers.push(producer);
    }
    let values: Arc<[u8]> =
        letters(options.batch_size_bytes.min(1 << 20) + options.record_size_bytes).collect();
    let lanes = Lanes::new("sent", producers.len());
    let watch = lanes.watch();
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for (index, (producer, lane)) in producers.into_iter().zip(&lanes.lanes).enumerate() {
        let (lane, values, options) = (Arc::clone(lane), Arc::clone(&values), options.clone());
        let (pending, deliveries) = mpsc::channel(options.window_records(target.partitions.len()));
        tasks.spawn(async move {
            let (sent, ()) = tokio::join!(
                send(&producer, &options, &values, index as u64, began, pending),
                count(&lane, options.record_size_bytes as u64, deliveries)
            );
            if let Err(error) = sent.and(producer.close().await) {
                lane.failed(&error);
            }
            lane.done(0, 0, producer.metrics().delivered_bytes);
        });
    }
    while tasks.join_next().await.is_some() {}
    if let (Acks::None, Some(lane)) = (options.acks, lanes.lanes.first())
        && let Err(error) =
            wait_for_appends(&target, ends_before + lanes.sum(|lane| &lane.records) as i64).await
    {
        lane.failed(&error);
    }
    drop(watch);
    Ok(lanes.report(began.elapsed()))
}

/// Random capital letters, as Kafka's tools send. They compress to about 60 % of their size.
fn letters(count: usize) -> impl Iterator<Item = u8> {
    let mut random = fastrand::Rng::with_seed(0);
    (0..count).map(move |_| random.u8(b'A'..=b'Z'))
}

/// Sends this producer's share of the benchmark's records, which are divided among the producers round-robin.
async fn send(
    producer: &Producer,
    options: &ProduceOptions,
    values: &[u8],
    index: u64,
    began: Instant,
    pending: mpsc::Sender<(Instant, Delivery)>,
) -> weir_client::Result<()> {
    let numbers = (index..options.records.unwrap_or(u64::MAX)).step_by(options.producers);
    for (number, value) in numbers.zip(values.chunks_exact(options.record_size_bytes).cycle()) {
        let Ok(slot) = pending.reserve().await else { break };
        let elapsed = began.elapsed();
        let due =
            options.rate.map_or(elapsed, |rate| Duration::from_secs_f64((number as f64 / rate).min(1e9)));
        if options.time.is_some_and(|time| elapsed.max(due) >= time) {
            break;
        }
        if due > elapsed {
            sleep_until(began + due).await;
        }
        slot.send((began + due, producer.send(ProducerRecord::new(&options.topic).value(value)).await?));
    }
    // Ignore the result of the flush, because each record's delivery result reports any failure.
    let _ = producer.flush().await;
    Ok(())
}

async fn count(lane: &Lane, record_size_bytes: u64, mut deliveries: mpsc::Receiver<(Instant, Delivery)>) {
    while let Some((due, delivery)) = deliveries.recv().await {
        match delivery.await {
            Ok(_) => {
                lane.note(|latencies| latencies.note(due.elapsed()));
                lane.done(1, record_size_bytes, 0);
            }
            Err(error) => lane.failed(&error),
        }
    }
}

/// Waits until the sum of the log end offsets reaches `expected`. With `acks=0`, records count as sent while
/// they are still in socket buffers.
async fn wait_for_appends(target: &Target, expected: i64) -> Result<(), String> {
    let (mut reached, mut grown_at) = (0, Instant::now());
    loop {
        let ends: i64 = target.offsets(OffsetSpec::Latest).await?.iter().sum();
        if ends >= expected {
            return Ok(());
        } else if ends > reached {
            (reached, grown_at) = (ends, Instant::now());
        } else if grown_at.elapsed() > STALL_TIMEOUT {
            return Err(format!("{} records sent with acks=0 were not appended", expected - ends));
        }
        sleep(Duration::from_millis(5)).await;
    }
}
