//! Measures the load of the broker, its topics and its partitions for one report.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_budget::{BudgetError, Lease};
use weir_metadata::image::MetadataImage;
use weir_protocol::wire::Uuid;

use super::record::{self, MetricType, Subject, Writer};
use super::statistics::{Meter, Recent, Totals};
use super::{ReportError, cpu};
use crate::broker::Broker;
use crate::telemetry::metrics::{Api, Traffic};
use crate::telemetry::times::Times;

const MINUTE: Duration = Duration::from_secs(60);
/// The memory for one topic's rates, in a map whose nodes are at least about half full.
const TOPIC_BYTES: u64 = 9 * size_of::<(Uuid, [Meter; 5])>() as u64 / 4;

/// What is kept from one report to the next.
pub(super) struct Load {
    measured_at: Instant,
    /// The time over which rates are averaged.
    window: Duration,
    cpu_seconds: f64,
    traffic: [Meter; 5],
    replication: [Meter; 2],
    requests: [(Meter, [Recent; 3]); 3],
    flushes: (Meter, Recent),
    /// The rates of the topics that have had traffic on this broker, which `lease` covers.
    topics: BTreeMap<Uuid, [Meter; 5]>,
    lease: Lease,
    /// Whether `topics` has every topic that had traffic when it was last updated.
    has_all_topics: bool,
}

/// The counters in the order of [`record::BROKER_TRAFFIC`].
fn counts(traffic: &Traffic) -> [u64; 5] {
    let Traffic { bytes_in, bytes_out, produces, fetches, messages_in, .. } = traffic;
    [bytes_in.get(), bytes_out.get(), produces.get(), fetches.get(), messages_in.get()]
}

fn total_counts(broker: &Broker) -> [u64; 5] {
    std::array::from_fn(|index| broker.telemetry.metrics.traffic.sum(|it| counts(it)[index]))
}

fn replicated_bytes(broker: &Broker) -> [u64; 2] {
    let replication = &broker.telemetry.metrics.replication;
    [replication.bytes_in.get(), replication.bytes_out.get()]
}

/// The queue, total and local times of the requests with Kafka's name `name`.
fn request_times(broker: &Broker, name: &str) -> [Totals; 3] {
    let totals = |times: &Times| {
        let (counts, sum_us) = times.since_start();
        Totals { counts, sum_us, max_us: times.max_us() }
    };
    let of_api = |api: &Api| [&api.parts[0], &api.total, &api.parts[1]].map(totals);
    let mut apis = broker.telemetry.metrics.apis.named(broker.role.is_member());
    apis.find(|(own, _)| *own == name).map(|(_, api)| of_api(api)).unwrap_or_default()
}

fn flush_times(broker: &Broker) -> Totals {
    let times = &broker.replicas.logs.counters().flush_times;
    let (counts, sum_us) = times.read();
    Totals { counts, sum_us, max_us: times.max_us() }
}

impl Load {
    /// Begins to measure. As in Kafka, rates cover one, five or fifteen minutes, depending on the reporting `interval`.
    pub(super) fn new(broker: &Broker, interval: Duration, lease: Lease) -> Self {
        let window = [MINUTE, 5 * MINUTE].into_iter().find(|it| interval <= *it).unwrap_or(15 * MINUTE);
        let meter = |totals: Totals| Meter::starting_at(totals.counts.iter().sum());
        let mut load = Self {
            measured_at: Instant::now(),
            window,
            cpu_seconds: cpu::used_seconds(),
            traffic: total_counts(broker).map(Meter::starting_at),
            replication: replicated_bytes(broker).map(Meter::starting_at),
            requests: record::REQUESTS
                .map(|it| (meter(request_times(broker, it.name)[1]), Default::default())),
            flushes: (meter(flush_times(broker)), Recent::default()),
            topics: BTreeMap::new(),
            lease,
            has_all_topics: false,
        };
        // If the memory does not suffice, the first report fails in the same way and logs it.
        let _ = load.measure_topics(broker, &broker.image(), Duration::ZERO);
        load
    }

    /// Writes one report. Nothing is written unless all topics can be measured, because the sampler takes a missing rate for 0.
    pub(super) async fn report(&mut self, broker: &Broker, out: &mut Writer<'_>) -> Result<(), ReportError> {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.measured_at, now);
        let of_broker = self.measure_broker(broker, elapsed);
        self.measure_topics(broker, &broker.image(), elapsed)?;
        for (metric, value) in of_broker {
            out.write(Subject::Broker, metric, value).await?;
        }
        let metadata_bytes = broker.metadata.log.size_bytes() as f64;
        out.write(Subject::Partition("__cluster_metadata", 0), record::PARTITION_SIZE, metadata_bytes)
            .await?;
        // No metadata image is held while the producer waits, because an outdated image is memory that nothing accounts for.
        let next = |after: &str| {
            let image = broker.image();
            let mut names = image.topics().iter_from(after).map(|it| it.name()).filter(|name| *name != after);
            names.find_map(|name| broker.replicas.topics.by_name(name))
        };
        let mut following = next("");
        while let Some(topic) = following {
            let rates = self.topics.get(&topic.id).copied().unwrap_or_default();
            for (metric, meter) in record::TOPIC_TRAFFIC.into_iter().zip(rates) {
                if let Some(rate) = meter.per_second() {
                    out.write(Subject::Topic(&topic.name), metric, rate).await?;
                }
            }
            for index in 0..topic.partition_count() as i32 {
                if let Some(bytes) = topic.partition(index).map(|it| it.size_bytes()) {
                    out.write(Subject::Partition(&topic.name, index), record::PARTITION_SIZE, bytes as f64)
                        .await?;
                }
            }
            following = next(&topic.name);
        }
        Ok(())
    }

    fn measure_broker(&mut self, broker: &Broker, elapsed: Duration) -> Vec<(MetricType, f64)> {
        let (metrics, window) = (&broker.telemetry.metrics, self.window);
        let cpu_seconds = cpu::used_seconds();
        let busy = (cpu_seconds - std::mem::replace(&mut self.cpu_seconds, cpu_seconds))
            / elapsed.as_secs_f64().max(1e-3);
        let waiting: usize = broker.memory.budgets.root.report(0).iter().map(|it| it.waiters).sum();
        let mut values = vec![
            (record::CPU_UTIL, (busy / cpu::processors()).clamp(0.0, 1.0)),
            (record::HANDLER_IDLE, metrics.idle_minute_millionths.load(Ordering::Relaxed) as f64 / 1e6),
            // A request is queued only while it waits for memory, and a connection's task sends its responses itself.
            (record::REQUEST_QUEUE_SIZE, waiting as f64),
            (record::RESPONSE_QUEUE_SIZE, 0.0),
        ];
        let types = record::BROKER_TRAFFIC.into_iter().chain(record::REPLICATION);
        let meters = self.traffic.iter_mut().chain(&mut self.replication);
        let counted = total_counts(broker).into_iter().chain(replicated_bytes(broker));
        values.extend(
            types.zip(meters.zip(counted).map(|(meter, count)| meter.update(count, elapsed, window))),
        );
        for (types, (meter, recent)) in record::REQUESTS.iter().zip(&mut self.requests) {
            let times = request_times(broker, types.name);
            values.push((types.rate, meter.update(times[1].counts.iter().sum(), elapsed, window)));
            for ((types, recent), totals) in types.times.into_iter().zip(recent).zip(&times) {
                values.extend(types.into_iter().zip(recent.update(totals, elapsed)));
            }
        }
        let ((meter, recent), totals) = (&mut self.flushes, flush_times(broker));
        values.push((record::FLUSH_RATE, meter.update(totals.counts.iter().sum(), elapsed, 5 * MINUTE)));
        values.extend(record::FLUSH_TIME.into_iter().zip(recent.update(&totals, elapsed)));
        values
    }

    fn measure_topics(
        &mut self,
        broker: &Broker,
        image: &MetadataImage,
        elapsed: Duration,
    ) -> Result<(), BudgetError> {
        self.topics.retain(|id, _| image.topics().by_id(*id).is_some());
        self.lease.shrink_to(self.topics.len() as u64 * TOPIC_BYTES);
        // The counts of a topic that is new to a complete map are from this interval. Otherwise their age is unknown.
        let was_complete = std::mem::take(&mut self.has_all_topics);
        let mut result = Ok(());
        for topic in image.topics().iter() {
            let local = broker.replicas.topics.by_id(topic.id());
            let Some(counts) = local.map(|it| counts(&it.traffic)).filter(|it| *it != [0; 5]) else {
                continue;
            };
            let is_new = !self.topics.contains_key(&topic.id());
            if is_new && let Err(error) = self.lease.try_grow(TOPIC_BYTES) {
                result = Err(error);
                continue;
            }
            let meters = self.topics.entry(topic.id()).or_default();
            for (meter, count) in meters.iter_mut().zip(counts) {
                meter.update(count, elapsed, self.window);
            }
            // As in Kafka, a topic's rates end when the broker loses its last leadership. Consumers that fetch from a follower
            // begin new ones.
            let was_written = meters[0].per_second().is_some();
            let is_led = || topic.partitions().iter().any(|it| it.leader == broker.node.id);
            if (is_new && !was_complete) || (was_written && !is_led()) {
                *meters = counts.map(Meter::starting_at);
            }
        }
        self.has_all_topics = result.is_ok();
        result
    }
}
