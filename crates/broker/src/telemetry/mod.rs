//! Metrics and rate-limited logging, shared by every layer.

pub(crate) mod advice;
pub(crate) mod audit;
pub(crate) mod counter;
pub(crate) mod history;
pub(crate) mod largest;
pub(crate) mod log_levels;
mod log_limiter;
pub(crate) mod meter;
pub(crate) mod metrics;
pub(crate) mod problems;
pub(crate) mod progress;
pub(crate) mod quorum;
pub(crate) mod range;
pub(crate) mod rate;
pub(crate) mod replication;
pub(crate) mod sharded;
pub(crate) mod shortage;
pub(crate) mod times;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_metadata::properties::keys;
use weir_protocol::messages::ApiKey;
use weir_protocol::messages::api_key::VersionRange;
use weir_storage::{StorageError, TopicPartition};

use self::history::{HISTORY_BYTES, History, Point};
use self::largest::{LargestRequests, TABLE_BYTES};
use self::log_limiter::LimitLog;
pub(crate) use self::log_limiter::LogLimiter;
use self::metrics::Metrics;
use self::problems::Problems;

const _: () = assert!((HISTORY_BYTES + TABLE_BYTES) as u64 <= crate::plan::STATUS_BYTES);

/// The server's counters, and a rate limiter for each kind of log line that clients can trigger.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) metrics: Metrics,
    pub(crate) history: Mutex<History>,
    pub(crate) largest: LargestRequests,
    pub(crate) problems: Problems,
    pub(crate) client_log: LogLimiter,
    pub(crate) storage_log: LogLimiter,
    pub(crate) group_log: LogLimiter,
    /// Limits the log lines about failed SASL logins.
    pub(crate) login_log: LogLimiter,
    /// Limits the log lines about ISR changes.
    pub(crate) change_log: LogLimiter,
    /// Limits the log lines about denied requests.
    pub(crate) audit_log: LogLimiter,
    limit_log: LimitLog,
    /// For each property that sets a limit, when that limit last made the broker refuse new state.
    refusals: Mutex<BTreeMap<&'static str, Instant>>,
}

impl Telemetry {
    /// Telemetry for a server that supports `apis` and uses `cores`.
    pub(crate) fn new(apis: impl IntoIterator<Item = (ApiKey, VersionRange)>, cores: usize) -> Self {
        Telemetry {
            metrics: Metrics::new(apis, cores),
            history: Mutex::new(History::new()),
            largest: LargestRequests::new(),
            problems: Problems::default(),
            client_log: LogLimiter::new(),
            storage_log: LogLimiter::new(),
            group_log: LogLimiter::new(),
            login_log: LogLimiter::new(),
            change_log: LogLimiter::new(),
            audit_log: LogLimiter::new(),
            limit_log: LimitLog::default(),
            refusals: Mutex::default(),
        }
    }

    /// Counts that the limit set by `property`, one of `metrics::LIMITS`, was reached, and logs a warning at most a few
    /// times a second. `what` describes what was refused or ended, and includes the limit's value.
    pub(crate) fn limit_reached(&self, property: &'static str, what: &dyn std::fmt::Display) {
        self.metrics.limit_reached(property);
        if let Some(suppressed) = self.limit_log.allow(property) {
            let advice = advice::SET_BUDGET.text().filter(|_| property == keys::MEMORY_BUDGET_BYTES.name);
            tracing::warn!(property, suppressed, advice, "limit reached: {what}");
        }
    }

    /// Records that a limit was reached, like [`Telemetry::limit_reached`], when the limit made the broker refuse new state.
    /// It degrades `/health` for a while.
    pub(crate) fn state_refused(&self, property: &'static str, what: &dyn std::fmt::Display) {
        self.metrics.state_refusals.inc();
        self.refusals.lock().insert(property, Instant::now());
        self.limit_reached(property, what);
    }

    /// Adds a sample to the memory history, and ages the table of largest requests.
    pub(crate) fn sample(&self, uptime: Duration, anonymous_bytes: u64, is_waiting: bool) {
        let uptime_seconds = uptime.as_secs() as u32;
        let kib = |bytes: u64| u32::try_from(bytes / 1024).unwrap_or(u32::MAX);
        let point = Point {
            uptime_seconds,
            anonymous_kib: kib(anonymous_bytes),
            leased_kib: kib(weir_budget::accounted_bytes()),
            largest_request_bytes: self.largest.tick(uptime_seconds),
            is_waiting,
        };
        self.metrics.note_anonymous(anonymous_bytes);
        self.history.lock().record(point);
    }

    /// The names of the broker properties whose limits have recently made the broker refuse new state.
    pub(crate) fn recent_refusals(&self) -> Vec<&'static str> {
        const RECENT: Duration = Duration::from_secs(60);
        self.refusals
            .lock()
            .iter()
            .filter(|(_, at)| at.elapsed() < RECENT)
            .map(|(property, _)| *property)
            .collect()
    }

    /// Degrades `/health` for a minute, because records could not be read or sent.
    pub(crate) fn read_failed(&self, error: &impl std::fmt::Display) {
        self.problems.set_for("local_reads", error, Duration::from_secs(60));
    }

    /// Logs that `action` failed on a partition, unless the client caused it.
    pub(crate) fn storage_failed(&self, action: &str, partition: &TopicPartition, error: &StorageError) {
        let limit = match error {
            StorageError::TooManyProducerIds { limit: Some(_), .. } => Some(keys::MAX_PRODUCER_IDS.name),
            StorageError::TooManySegments { .. } => Some(keys::MAX_SEGMENTS.name),
            StorageError::TooManyProducerIds { .. } | StorageError::SegmentMemoryExhausted { .. } => {
                Some(keys::MEMORY_BUDGET_BYTES.name)
            }
            _ => None,
        };
        if let Some(property) = limit {
            self.state_refused(property, error);
            return;
        }
        if action == "read" && matches!(error, StorageError::Io { .. }) {
            self.read_failed(error);
        }
        let ours = error.is_disk_failure()
            || matches!(error, StorageError::CorruptBatch { .. } | StorageError::SegmentGap { .. });
        if ours && let Some(suppressed) = self.storage_log.allow() {
            tracing::error!(
                topic = partition.topic(),
                partition = partition.partition(),
                suppressed,
                "cannot {action}: {error}"
            );
        }
    }
}
