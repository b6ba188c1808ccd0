//! Counters of the metadata quorum: of a standalone server's controller, and of a cluster member's observer.

use std::time::{Duration, Instant};

use super::counter::Counter;
use super::rate::Rate;
use super::times::Times;

/// The metrics of the controller of a standalone server.
#[derive(Debug, Default)]
pub(crate) struct ControllerMetrics {
    pub(crate) appended_records: Rate,
    commits: Rate,
    commit_us: Rate,
    /// How long commands waited for the controller's thread.
    pub(crate) queue_times: Times,
    /// How long the controller's thread worked on commands.
    pub(crate) processing_times: Times,
}

impl ControllerMetrics {
    /// Counts a batch that was appended and synced.
    pub(crate) fn committed(&self, records: usize, took: Duration) {
        self.appended_records.inc_by(records as u64);
        self.commits.inc_by(1);
        self.commit_us.inc_by(took.as_micros() as u64);
    }

    /// The recent average commit latency. As in Kafka, it is NaN without a recent commit.
    pub(crate) fn average_commit_ms(&self) -> f64 {
        match self.commits.recent() {
            0 => f64::NAN,
            commits => self.commit_us.recent() as f64 / 1000.0 / commits as f64,
        }
    }

    pub(crate) fn turn(&self, now: Instant) {
        for rate in [&self.appended_records, &self.commits, &self.commit_us] {
            rate.turn(now);
        }
        self.queue_times.turn();
        self.processing_times.turn();
    }
}

/// Counters of the requests sent to a peer and of its responses. The byte counts cover whole frames, before encryption.
#[derive(Debug, Default)]
pub(crate) struct ChannelMetrics {
    pub(crate) requests: Counter,
    pub(crate) outgoing_bytes: Counter,
    pub(crate) responses: Counter,
    pub(crate) incoming_bytes: Counter,
}
