//! Who sends the largest requests: a bounded table for each [`Range`].
//!
//! A range has a current and a previous period of its length, each with its own rows, so a row is shown for at least
//! that long and at most twice as long. A full period replaces its smallest row. Failed requests have rows of their own,
//! so that neither kind displaces the other.
//!
//! A request is recorded if it reaches a threshold, which is all that an ordinary request reads. The threshold rises
//! above each recorded request, up to [`COUNTED_BYTES`], and falls back at every tick: small requests are sampled, a few
//! per tick, and large ones are all counted.
//!
//! Each period keeps the 24 largest rows of received requests and the 12 largest of failed ones. A row counts the
//! requests that reach its largest request, rounded down to a power of two. A Produce request is listed under the topic
//! of its largest appended batch and, if any failed, under that of its largest failed batch.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use weir_protocol::messages::{ApiKey, ErrorCode};

use super::range::Range;

/// Requests smaller than this are recorded in the table of largest requests only if a limit rejects them.
pub(crate) const MIN_BYTES: usize = 1024;
/// Every request of this size or more is recorded in the table of largest requests; smaller ones are only sampled.
pub(crate) const COUNTED_BYTES: usize = 256 * 1024;
/// Client ids and principals longer than this many bytes are truncated in the table of largest requests.
pub(crate) const NAME_BYTES: usize = 128;
/// Kafka's limit on the length of a topic name.
const TOPIC_BYTES: usize = 249;
/// The maximum number of rows that the table of largest requests keeps per period, separately for received and for failed
/// requests.
const MAX_ROWS: [usize; 2] = [24, 12];
/// The memory for a row whose sender has the longest names and is shared with no other row, including the allocator's
/// rounding.
const ROW_BYTES: usize = size_of::<Row>()
    + (size_of::<Sender>() + 2 * size_of::<usize>()).next_multiple_of(16)
    + 2 * NAME_BYTES
    + TOPIC_BYTES.next_power_of_two();
/// The most memory that [`LargestRequests`] can take.
pub(super) const TABLE_BYTES: usize = Range::ALL.len() * 2 * (MAX_ROWS[0] + MAX_ROWS[1]) * ROW_BYTES;

/// What became of a request, or of a batch in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Received,
    /// The request's batch was rejected with this error code.
    Rejected(ErrorCode),
    /// The request exceeds `socket.request.max.bytes`.
    Oversized,
    /// The request did not fit in the memory budget.
    NoMemory,
    /// The connection closed before the request was complete.
    Interrupted,
}

/// One request to record in the table of largest requests. Its names are untrusted and may have any length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation<'a> {
    /// The request's API, or `None` if the header of an oversized request had not arrived or names no supported API.
    pub(crate) api: Option<ApiKey>,
    pub(crate) outcome: Outcome,
    pub(crate) client_id: &'a str,
    pub(crate) principal: &'a str,
    pub(crate) address: IpAddr,
    /// The topic, or an empty string if there is none or it is not known.
    pub(crate) topic: &'a str,
    pub(crate) request_bytes: u32,
    /// The size in bytes of the record batch in the request, or 0 if it has none.
    pub(crate) batch_bytes: u32,
    /// The wall-clock time of the request.
    pub(crate) time_ms: i64,
}

/// The key of a row in the ranking of the largest requests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) api: Option<ApiKey>,
    pub(crate) outcome: Outcome,
    pub(crate) client_id: Box<str>,
    pub(crate) principal: Box<str>,
    pub(crate) address: IpAddr,
    pub(crate) topic: Box<str>,
}

impl Sender {
    fn of(seen: &Observation<'_>) -> Self {
        Sender {
            api: seen.api,
            outcome: seen.outcome,
            client_id: seen.client_id.into(),
            principal: seen.principal.into(),
            address: seen.address,
            topic: seen.topic.into(),
        }
    }

    fn sent(&self, seen: &Observation<'_>) -> bool {
        (self.api, self.outcome, self.address) == (seen.api, seen.outcome, seen.address)
            && (&*self.client_id, &*self.topic, &*self.principal)
                == (seen.client_id, seen.topic, seen.principal)
    }
}

/// Size statistics of the requests from one sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) request_bytes: u32,
    pub(crate) batch_bytes: u32,
    /// When the sender's largest request arrived, in milliseconds.
    pub(crate) largest_at_ms: i64,
    /// The number of the sender's requests of at least [`Sizes::count_min_bytes`] bytes. Counting smaller requests too would
    /// hide how rare the large ones are.
    pub(crate) count: u64,
    /// When the last request included in `count` arrived.
    pub(crate) last_at_ms: i64,
}

impl Sizes {
    /// The size of the sender's largest request, rounded down to a power of two.
    pub(crate) fn count_min_bytes(&self) -> u32 {
        1 << self.request_bytes.max(1).ilog2()
    }

    fn merge(&mut self, other: Sizes) {
        let (own, others) = (self.count_min_bytes(), other.count_min_bytes());
        if others > own {
            (self.count, self.last_at_ms) = (other.count, other.last_at_ms);
        } else if others == own {
            (self.count, self.last_at_ms) = (self.count + other.count, self.last_at_ms.max(other.last_at_ms));
        }
        if other.request_bytes > self.request_bytes {
            (self.request_bytes, self.largest_at_ms) = (other.request_bytes, other.largest_at_ms);
        }
        self.batch_bytes = self.batch_bytes.max(other.batch_bytes);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) sender: Arc<Sender>,
    pub(crate) sizes: Sizes,
}

/// The senders of the largest requests of one kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranking {
    pub(crate) rows: Vec<Row>,
    /// Whether the ranking is incomplete, because senders of smaller requests were left out.
    pub(crate) is_truncated: bool,
}

impl Ranking {
    fn record(&mut self, seen: &Observation<'_>, max_rows: usize, sender: impl FnOnce() -> Arc<Sender>) {
        let &Observation { request_bytes, batch_bytes, time_ms, .. } = seen;
        let sizes =
            Sizes { request_bytes, batch_bytes, largest_at_ms: time_ms, count: 1, last_at_ms: time_ms };
        if let Some(row) = self.rows.iter_mut().find(|row| row.sender.sent(seen)) {
            row.sizes.merge(sizes);
        } else if self.rows.len() < max_rows {
            self.rows.reserve_exact(max_rows - self.rows.len());
            self.rows.push(Row { sender: sender(), sizes });
        } else {
            self.is_truncated = true;
            let smallest = self.rows.iter_mut().min_by_key(|row| row.sizes.request_bytes);
            if let Some(row) = smallest.filter(|row| row.sizes.request_bytes < request_bytes) {
                *row = Row { sender: sender(), sizes };
            }
        }
    }

    /// Merges the rankings of two periods into one, largest request first.
    fn merged(&self, later: &Ranking) -> Ranking {
        let mut rows = self.rows.clone();
        for row in &later.rows {
            match rows.iter_mut().find(|earlier| earlier.sender == row.sender) {
                Some(earlier) => earlier.sizes.merge(row.sizes),
                None => rows.push(row.clone()),
            }
        }
        rows.sort_by_key(|row| Reverse(row.sizes.request_bytes));
        Ranking { rows, is_truncated: self.is_truncated || later.is_truncated }
    }
}

/// The current and the previous period of a time range. Each has rankings of the largest requests, of up to [`MAX_ROWS`]
/// rows.
#[derive(Debug, Default)]
struct Periods {
    /// The number of the current period, counted from startup.
    number: u32,
    previous: [Ranking; 2],
    current: [Ranking; 2],
}

#[derive(Debug, Default)]
struct Table {
    ranges: [Periods; Range::ALL.len()],
    largest_since_tick_bytes: u32,
}

/// The largest requests that were recorded in one time range.
#[derive(Debug)]
pub(crate) struct Report {
    /// The start of the time that the report covers, in seconds since startup.
    pub(crate) since_uptime_seconds: u32,
    pub(crate) received: Ranking,
    pub(crate) failed: Ranking,
}

/// The size from which a request is recorded. It has its own cache line, because every request reads it.
#[derive(Debug)]
#[repr(align(64))]
struct Threshold(AtomicUsize);

#[derive(Debug)]
pub(crate) struct LargestRequests {
    threshold_bytes: Threshold,
    table: Mutex<Table>,
}

/// `text` up to the last character that ends within `max_bytes`.
pub(crate) fn truncated(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

impl LargestRequests {
    pub(super) fn new() -> Self {
        LargestRequests { threshold_bytes: Threshold(AtomicUsize::new(MIN_BYTES)), table: Mutex::default() }
    }

    /// Whether a request of this size is large enough to be recorded in the table of largest requests.
    #[inline]
    pub(crate) fn admits(&self, request_bytes: usize) -> bool {
        let threshold = self.threshold_bytes.0.load(Ordering::Relaxed);
        if request_bytes < threshold {
            return false;
        }
        if threshold < COUNTED_BYTES {
            let next = request_bytes.saturating_add(request_bytes / 8).min(COUNTED_BYTES);
            self.threshold_bytes.0.fetch_max(next, Ordering::Relaxed);
        }
        true
    }

    pub(crate) fn record(&self, seen: Observation<'_>) {
        let seen = Observation {
            client_id: truncated(seen.client_id, NAME_BYTES),
            principal: truncated(seen.principal, NAME_BYTES),
            topic: truncated(seen.topic, TOPIC_BYTES),
            ..seen
        };
        let kind = usize::from(seen.outcome != Outcome::Received);
        let mut shared = None;
        let mut table = self.table.lock();
        for periods in &mut table.ranges {
            let sender = || Arc::clone(shared.get_or_insert_with(|| Arc::new(Sender::of(&seen))));
            periods.current[kind].record(&seen, MAX_ROWS[kind], sender);
        }
        // An oversized request does not count as the largest: it is never read, and its declared size may be any four bytes.
        if seen.outcome != Outcome::Oversized {
            table.largest_since_tick_bytes = table.largest_since_tick_bytes.max(seen.request_bytes);
        }
    }

    /// Expires old rows of the table of largest requests, and lowers the size from which requests are recorded. Returns the
    /// size of the largest request recorded since the last call.
    pub(super) fn tick(&self, uptime_seconds: u32) -> u32 {
        self.threshold_bytes.0.store(MIN_BYTES, Ordering::Relaxed);
        let mut table = self.table.lock();
        for (range, periods) in Range::ALL.into_iter().zip(&mut table.ranges) {
            let number = uptime_seconds / range.seconds();
            for _ in 0..number.saturating_sub(periods.number).min(2) {
                periods.previous = std::mem::take(&mut periods.current);
            }
            periods.number = number;
        }
        std::mem::take(&mut table.largest_since_tick_bytes)
    }

    pub(crate) fn report(&self, range: Range) -> Report {
        let table = self.table.lock();
        let Periods { number, previous, current } = &table.ranges[range as usize];
        let [received, failed] = [0, 1].map(|kind| previous[kind].merged(&current[kind]));
        Report { since_uptime_seconds: number.saturating_sub(1) * range.seconds(), received, failed }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const MIB: u32 = 1 << 20;

    fn request(client_id: &str, request_bytes: u32, time_ms: i64) -> Observation<'_> {
        Observation {
            api: Some(ApiKey::Produce),
            outcome: Outcome::Received,
            client_id,
            principal: "User:alice",
            address: Ipv4Addr::LOCALHOST.into(),
            topic: "t",
            request_bytes,
            batch_bytes: request_bytes - 100,
            time_ms,
        }
    }

    fn received(largest: &LargestRequests, range: Range) -> Vec<(String, u32)> {
        let rows = largest.report(range).received.rows;
        rows.iter().map(|row| (row.sender.client_id.to_string(), row.sizes.request_bytes)).collect()
    }

    #[test]
    fn small_requests_are_sampled_and_large_ones_are_all_admitted() {
        let largest = LargestRequests::new();
        assert!(!largest.admits(MIN_BYTES - 1));
        assert_eq!((0..1000).filter(|_| largest.admits(16_384)).count(), 1);
        largest.tick(0);
        assert!((1..50).contains(&(0..COUNTED_BYTES).filter(|bytes| largest.admits(*bytes)).count()));
        assert!(largest.admits(100 << 20) && (0..1000).all(|_| largest.admits(COUNTED_BYTES)));
    }

    #[test]
    fn a_row_counts_only_requests_near_its_largest_also_across_periods() {
        let largest = LargestRequests::new();
        for (time_ms, mib) in [1, 1, 70, 1, 79, 63].into_iter().enumerate() {
            largest.record(request("a", mib * MIB, time_ms as i64));
        }
        assert_eq!((largest.tick(600), largest.tick(600)), (79 * MIB, 0));
        largest.record(request("a", 64 * MIB, 10));
        largest.record(request("a", MIB, 11));
        let (request_bytes, batch_bytes) = (79 * MIB, 79 * MIB - 100);
        for range in Range::ALL {
            let sizes: Vec<_> = largest.report(range).received.rows.iter().map(|row| row.sizes).collect();
            assert_eq!(
                sizes,
                [Sizes { request_bytes, batch_bytes, largest_at_ms: 4, count: 3, last_at_ms: 10 }]
            );
            assert_eq!(sizes[0].count_min_bytes(), 64 * MIB);
        }
    }

    #[test]
    fn a_size_is_kept_for_at_least_its_range_and_at_most_twice_that() {
        const INCIDENT: u32 = 30_000_000;
        let largest = LargestRequests::new();
        for now in (0..366 * 86_400).step_by(300) {
            largest.tick(now);
            largest.record(request("a", if now == INCIDENT { 79 * MIB } else { MIB }, 0));
            for range in Range::ALL.into_iter().filter(|_| now >= INCIDENT) {
                let is_shown = received(&largest, range)[0].1 == 79 * MIB;
                assert_eq!(is_shown, largest.report(range).since_uptime_seconds <= INCIDENT);
                assert!(is_shown || now - INCIDENT > range.seconds(), "{range:?} at {now}");
                assert!(!is_shown || now - INCIDENT < 2 * range.seconds(), "{range:?} at {now}");
            }
        }
        largest.tick(400 * 86_400);
        assert_eq!(received(&largest, Range::Week), []);
    }

    #[test]
    fn a_million_long_client_ids_fit_and_do_not_displace_a_larger_sender() {
        let largest = LargestRequests::new();
        largest.record(request("large", 79 * MIB, 0));
        let mut name = "é".repeat(16_380) + "0000000";
        name.insert_str(0, "0000000");
        for n in 0..1_000_000 {
            name.replace_range(..7, &format!("{n:07}"));
            let (outcome, bytes) =
                if n % 2 == 0 { (Outcome::Received, MIB) } else { (Outcome::Oversized, 200 * MIB) };
            largest.record(Observation {
                outcome,
                principal: &name,
                topic: &name,
                ..request(&name, bytes + n, 0)
            });
        }
        let report = largest.report(Range::Hour);
        assert_eq!([report.received.rows.len(), report.failed.rows.len()], MAX_ROWS);
        assert!(report.received.is_truncated && report.failed.is_truncated);
        assert_eq!(&*report.received.rows[0].sender.client_id, "large");
        let Sender { client_id, principal, topic, .. } = &*report.received.rows[1].sender;
        assert!(client_id.starts_with("0999998é"));
        assert_eq!([client_id.len(), principal.len(), topic.len()], [127, 127, TOPIC_BYTES]);
        for periods in &largest.table.lock().ranges {
            assert_eq!(periods.current.each_ref().map(|ranking| ranking.rows.capacity()), MAX_ROWS);
        }
    }
}
