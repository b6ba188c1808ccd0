//! Counters of the data path, of requests by API, of topics, and of limits that were reached: what
//! `http/metrics_page.rs` renders besides the budgets.
//!
//! Invariant: nothing here is labelled by a name that a client chooses, except topics, whose counters are part of the topic
//! and are deleted with it. The number of other series is bounded by the code: supported APIs and their versions, Kafka's
//! error codes, and the properties of [`LIMITS`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use weir_protocol::messages::api_key::VersionRange;
use weir_protocol::messages::{ApiKey, ErrorCode};

use super::counter::Counter;
use super::quorum::ControllerMetrics;
use super::replication::ReplicationMetrics;
use super::sharded::Sharded;
use super::times::Times;

/// This many cores share a copy of the metrics that most requests write. A copy takes 11 KiB of their threads' planned memory.
const CORES_PER_SHARD: usize = 4;

/// The traffic counters of one topic, or of all topics.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) messages_in: Counter,
    pub(crate) bytes_in: Counter,
    pub(crate) bytes_out: Counter,
    pub(crate) bytes_rejected: Counter,
    /// Batches received, including refused ones.
    pub(crate) produces: Counter,
    pub(crate) failed_produces: Counter,
    /// The number of partition reads by Fetch requests, including failed ones.
    pub(crate) fetches: Counter,
    pub(crate) failed_fetches: Counter,
    /// In a topic's traffic counters, a reference to the broker-wide counters of all topics.
    total: OnceLock<Arc<Sharded<Traffic>>>,
}

impl Traffic {
    /// Makes [`Traffic::appended`] also add this topic's traffic to the broker-wide counters `total`.
    pub(crate) fn count_in(&self, total: &Arc<Sharded<Traffic>>) {
        self.total.get_or_init(|| Arc::clone(total));
    }

    /// Notes a batch that a leader appended. As in Kafka, the broker's own batches count too, such as commits and markers.
    pub(crate) fn appended(&self, records: u32, bytes: usize) {
        for traffic in [self].into_iter().chain(self.total.get().map(|it| it.own())) {
            traffic.produces.inc();
            traffic.messages_in.inc_by(u64::from(records));
            traffic.bytes_in.inc_by(bytes as u64);
        }
    }
}

/// The names of the properties that set a limit that can be reached while the server runs.
pub(crate) const LIMITS: &[&str] = &[
    "connections.max.idle.ms",
    "max.connections",
    "max.connections.per.ip",
    "group.max.size",
    "group.share.max.share.sessions",
    "max.connection.creation.rate",
    "max.decompressed.batch.bytes",
    "max.fetch.session.partitions",
    "max.group.members",
    "max.group.offsets",
    "max.groups",
    "max.incremental.fetch.session.cache.slots",
    "max.message.bytes",
    "max.metadata.bytes",
    "max.partitions",
    "max.producer.ids",
    "max.segments",
    "max.spool.bytes",
    "max.waiting.requests",
    "memory.budget.bytes",
    "offset.metadata.max.bytes",
    "receive.stall.timeout.ms",
    "sasl.server.authentication.timeout.ms",
    "socket.buffers.max.bytes",
    "socket.request.max.bytes",
];

/// All counters of the server.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// The traffic of all topics, including deleted ones.
    pub(crate) traffic: Arc<Sharded<Traffic>>,
    pub(crate) produce_batches: Sharded<Counter>,
    pub(crate) invalid_crc: Counter,
    pub(crate) invalid_magic: Counter,
    pub(crate) invalid_sequence: Counter,
    pub(crate) requests: Sharded<Counter>,
    pub(crate) connections_accepted: Counter,
    pub(crate) connections_refused: Counter,
    pub(crate) foreign_protocols: Counter,
    /// Fetch requests whose wait timed out.
    pub(crate) expired_fetches: Counter,
    /// Fetch requests that wait now.
    pub(crate) waiting_fetches: Sharded<AtomicU64>,
    pub(crate) replication: ReplicationMetrics,
    /// The peak of the sampled anonymous memory, in bytes.
    peak_rss_anon: AtomicU64,
    /// The latest sample of anonymous memory, in bytes.
    rss_anon: AtomicU64,
    /// Requests by API.
    pub(crate) apis: Apis,
    /// Operations that the authorizer denied.
    pub(crate) denials: Counter,
    limits: [AtomicU64; LIMITS.len()],
    /// The recent idle fraction of the runtime's threads, in thousandths.
    pub(crate) idle_thousandths: AtomicU64,
    /// The one-minute moving average of the fraction of time that the runtime's threads are idle, in millionths.
    pub(crate) idle_minute_millionths: AtomicU64,
    /// The metrics of a standalone server's controller.
    pub(crate) controller: ControllerMetrics,
    /// Records in batches that were recompressed for their topic.
    pub(crate) converted_records: Counter,
    /// How often the broker refused to create new state because of a limit.
    pub(crate) state_refusals: Counter,
    /// The number of `-stray` partition directories, as last measured.
    pub(crate) stray_partitions: AtomicU64,
    pub(crate) stray_bytes: AtomicU64,
}

/// A guard that keeps one fetch counted in the metric of waiting fetches until the guard is dropped.
pub(crate) struct WaitingFetch<'a>(&'a AtomicU64);

impl Drop for WaitingFetch<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Metrics {
    pub(super) fn new(apis: impl IntoIterator<Item = (ApiKey, VersionRange)>, cores: usize) -> Self {
        let shards = cores / CORES_PER_SHARD;
        Metrics {
            traffic: Arc::new(Sharded::new(shards)),
            produce_batches: Sharded::new(shards),
            requests: Sharded::new(shards),
            waiting_fetches: Sharded::new(shards),
            apis: Apis::new(apis, shards),
            ..Metrics::default()
        }
    }

    /// Counts a fetch as waiting until the result is dropped.
    pub(crate) fn waiting_fetch(&self) -> WaitingFetch<'_> {
        let count = self.waiting_fetches.own();
        count.fetch_add(1, Ordering::Relaxed);
        WaitingFetch(count)
    }

    /// Counts a produced batch that was appended, and adds it to its topic's traffic.
    pub(crate) fn produced(&self, topic: &Traffic, records: u32, bytes: usize) {
        topic.appended(records, bytes);
        self.produce_batches.inc();
    }

    /// Counts a produced batch that was refused, also in the counters of its topic if `topic` is given.
    pub(crate) fn failed_produce(&self, topic: Option<&Traffic>, bytes: usize) {
        for traffic in [Some(self.traffic.own()), topic].into_iter().flatten() {
            traffic.produces.inc();
            traffic.failed_produces.inc();
            traffic.bytes_rejected.inc_by(bytes as u64);
        }
    }

    /// Counts one partition of a fetch response in the broker's and the topic's traffic metrics.
    pub(crate) fn fetched(&self, topic: Option<&Traffic>, bytes: u64, failed: bool) {
        for traffic in [Some(self.traffic.own()), topic].into_iter().flatten() {
            traffic.fetches.inc();
            traffic.bytes_out.inc_by(bytes);
            traffic.failed_fetches.inc_by(u64::from(failed));
        }
    }

    /// Notes a sample of the process's anonymous memory and returns the largest so far.
    pub(crate) fn note_anonymous(&self, bytes: u64) -> u64 {
        self.rss_anon.store(bytes, Ordering::Relaxed);
        self.peak_rss_anon.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    /// The latest sample of anonymous memory, and the largest.
    pub(crate) fn anonymous_bytes(&self) -> [u64; 2] {
        [&self.rss_anon, &self.peak_rss_anon].map(|it| it.load(Ordering::Relaxed))
    }

    pub(crate) fn accepted_connection(&self) {
        self.connections_accepted.inc();
    }

    pub(crate) fn refused_connection(&self) {
        self.connections_refused.inc();
    }

    /// Counts in the metrics that the resource limit set by `property`, one of [`LIMITS`], was reached.
    pub(crate) fn limit_reached(&self, property: &str) {
        let at = LIMITS.iter().position(|limit| *limit == property);
        debug_assert!(at.is_some(), "{property} is not in the table of limits");
        if let Some(count) = at.and_then(|at| self.limits.get(at)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// How often each resource limit was reached, by the limit's name.
    pub(crate) fn limits_reached(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LIMITS.iter().zip(self.limits.iter()).map(|(name, count)| (*name, count.load(Ordering::Relaxed)))
    }
}

/// The parts of the time that a request took, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestTimes {
    /// The time until the request was fully received, spent waiting for its bytes and for memory.
    pub(crate) queue_us: u32,
    /// The time spent processing the request.
    pub(crate) local_us: u32,
    /// The time spent waiting for others, such as for records or for group members.
    pub(crate) remote_us: u32,
    /// The time spent sending the response.
    pub(crate) send_us: u32,
}

/// Requests of the supported APIs.
#[derive(Debug, Default)]
pub(crate) struct Apis {
    rows: Vec<Api>,
    /// On a cluster member, Fetch requests are counted again here, split into consumers and followers.
    fetches: Vec<Api>,
    errors: Mutex<BTreeMap<(ApiKey, i16), u64>>,
}

/// The request metrics of one Kafka API.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) key: ApiKey,
    name: &'static str,
    first_version: i16,
    versions: Vec<Sharded<Counter>>,
    /// The number of requests that caused their connection to close, because they were malformed, permanently refused or
    /// incomplete.
    pub(crate) ended: AtomicU64,
    without_error: Sharded<Counter>,
    /// The time from a request's header to the last byte of its response.
    pub(crate) total: Times,
    /// The times of the phases that make up a request's total time, in the order of [`RequestTimes`].
    pub(crate) parts: [Times; 4],
}

impl Apis {
    fn new(apis: impl IntoIterator<Item = (ApiKey, VersionRange)>, shards: usize) -> Self {
        let (mut rows, mut fetches) = (Vec::new(), Vec::new());
        for (key, range) in apis {
            let is_frequent = matches!(key, ApiKey::Produce | ApiKey::Fetch | ApiKey::OffsetCommit);
            rows.push(Api::new(key, key.name(), range, if is_frequent { shards } else { 1 }));
            if key == ApiKey::Fetch {
                fetches.extend(
                    ["FetchConsumer", "FetchFollower"].map(|name| Api::new(key, name, range, shards)),
                );
            }
        }
        Apis { rows, fetches, errors: Mutex::default() }
    }

    fn row(&self, key: ApiKey) -> Option<&Api> {
        self.rows.iter().find(|row| row.key == key)
    }

    /// The request metrics of every API that has received a request since startup.
    pub(crate) fn used(&self) -> impl Iterator<Item = &Api> {
        self.rows.iter().filter(|row| row.is_used())
    }

    /// The request metrics of [`Apis::used`], under Kafka's names for requests. On a server without followers, all fetches
    /// count as consumer fetches.
    pub(crate) fn named(&self, has_followers: bool) -> impl Iterator<Item = (&'static str, &Api)> {
        let all_fetches = self.row(ApiKey::Fetch).filter(|row| !has_followers && row.is_used());
        let rows = self.used().chain(self.fetches.iter().filter(|row| row.is_used()));
        rows.map(|row| (row.name, row)).chain(all_fetches.map(|row| ("FetchConsumer", row)))
    }

    /// Counts a request whose header has arrived.
    pub(crate) fn began(&self, key: ApiKey, version: i16) {
        if let Some(row) = self.row(key) {
            row.count(version);
        }
    }

    /// Records that a request has ended, and the time that it took. `took` is `None` if the connection ended before the
    /// request was completed.
    pub(crate) fn ended(&self, key: ApiKey, took: Option<RequestTimes>) {
        let Some(row) = self.row(key) else { return };
        let Some(took) = took else {
            row.ended.fetch_add(1, Ordering::Relaxed);
            return;
        };
        row.note(took);
    }

    /// Counts a Fetch request on a cluster member a second time, as either a consumer fetch or a follower fetch.
    pub(crate) fn fetch_ended(&self, is_follower: bool, version: i16, took: RequestTimes) {
        if let Some(row) = self.fetches.get(usize::from(is_follower)) {
            row.count(version);
            row.note(took);
        }
    }

    /// Counts a response: `first_error` is the first error code in it, if it has one.
    pub(crate) fn responded(&self, key: ApiKey, first_error: Option<i16>) {
        match first_error {
            None => {
                if let Some(row) = self.row(key) {
                    row.without_error.inc();
                }
            }
            Some(code) => *self.errors.lock().entry((key, code)).or_insert(0) += 1,
        }
    }

    /// The number of responses for each API and error code. A response is counted under its first error code, or under
    /// `NONE` if it has no error.
    pub(crate) fn errors(&self) -> Vec<(ApiKey, &'static str, u64)> {
        let mut all: Vec<_> = self
            .rows
            .iter()
            .map(|row| (row.key, "NONE", row.without_error.get()))
            .filter(|(_, _, count)| *count > 0)
            .collect();
        let errors = self.errors.lock();
        all.extend(
            errors.iter().map(|((key, code), count)| (*key, ErrorCode(*code).name().unwrap_or("?"), *count)),
        );
        all
    }

    /// Starts a new one-minute interval for the quantiles of request times.
    pub(crate) fn turn_window(&self) {
        for row in self.rows.iter().chain(&self.fetches) {
            row.total.turn();
            row.parts.iter().for_each(Times::turn);
        }
    }
}

impl Api {
    fn new(key: ApiKey, name: &'static str, range: VersionRange, shards: usize) -> Self {
        Api {
            key,
            name,
            first_version: range.min,
            versions: (range.min..=range.max).map(|_| Sharded::new(shards)).collect(),
            ended: AtomicU64::new(0),
            without_error: Sharded::new(shards),
            total: Times::sharded(shards),
            parts: std::array::from_fn(|_| Times::sharded(shards)),
        }
    }

    fn is_used(&self) -> bool {
        self.versions.iter().any(|count| count.get() > 0)
    }

    fn count(&self, version: i16) {
        let at = usize::try_from(i32::from(version) - i32::from(self.first_version));
        if let Some(count) = at.ok().and_then(|at| self.versions.get(at)) {
            count.inc();
        }
    }

    fn note(&self, took: RequestTimes) {
        let parts = [took.queue_us, took.local_us, took.remote_us, took.send_us].map(u64::from);
        self.total.note_us(parts.iter().sum());
        self.parts.iter().zip(parts).for_each(|(times, part)| times.note_us(part));
    }

    /// The request counts of one API, by version.
    pub(crate) fn by_version(&self) -> impl Iterator<Item = (i16, u64)> {
        (self.first_version..).zip(self.versions.iter().map(Sharded::get))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apis() -> Apis {
        Apis::new(
            [ApiKey::Produce, ApiKey::Fetch, ApiKey::Metadata]
                .map(|key| (key, VersionRange { min: 0, max: 18 })),
            4,
        )
    }

    #[test]
    fn requests_are_counted_by_version_and_responses_by_their_first_error() {
        let apis = apis();
        apis.began(ApiKey::Fetch, 12);
        apis.began(ApiKey::Fetch, 12);
        apis.began(ApiKey::Fetch, 99);
        apis.responded(ApiKey::Fetch, None);
        apis.responded(ApiKey::Fetch, Some(3));
        let used: Vec<_> = apis.used().map(|api| api.key).collect();
        assert_eq!(used, [ApiKey::Fetch]);
        let fetch = apis.used().next().unwrap();
        assert_eq!(fetch.by_version().filter(|(_, count)| *count > 0).collect::<Vec<_>>(), [(12, 2)]);
        assert_eq!(
            apis.errors(),
            [(ApiKey::Fetch, "NONE", 1), (ApiKey::Fetch, "UNKNOWN_TOPIC_OR_PARTITION", 1)]
        );
    }

    #[test]
    fn quantiles_forget_what_is_two_minutes_old() {
        let apis = apis();
        apis.began(ApiKey::Produce, 9);
        let took = |us| Some(RequestTimes { local_us: us, ..RequestTimes::default() });
        for _ in 0..99 {
            apis.ended(ApiKey::Produce, took(100));
        }
        apis.ended(ApiKey::Produce, took(900_000));
        apis.ended(ApiKey::Produce, None);
        let produce = &apis.used().next().unwrap().total;
        assert!(produce.recent_quantile_ms(0.5) < 0.128);
        assert!(produce.recent_quantile_ms(0.999) > 500.0);
        apis.turn_window();
        assert!(produce.recent_quantile_ms(0.999) > 500.0, "the last minute still counts");
        apis.turn_window();
        assert_eq!(produce.recent_quantile_ms(0.999), 0.0);
        let (counts, sum_us) = produce.since_start();
        assert_eq!((counts.iter().sum::<u64>(), sum_us), (100, 99 * 100 + 900_000));
    }

    #[test]
    fn every_limit_has_a_counter_of_its_own() {
        let metrics = Metrics::default();
        metrics.limit_reached("max.groups");
        metrics.limit_reached("max.groups");
        let reached: Vec<_> = metrics.limits_reached().filter(|(_, count)| *count > 0).collect();
        assert_eq!(reached, [("max.groups", 2)]);
    }
}
