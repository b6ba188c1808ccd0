//! Describes one modelled consumer: its topic, its connection and its application.

use std::time::Duration;

/// The default of `max.partition.fetch.bytes`.
pub(crate) const PARTITION_BYTES: usize = 1 << 20;

/// `tests/weirtest/applications.py` documents the first six.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pattern {
    Steady,
    Workers,
    Aligned,
    Seeking,
    Idling,
    Restarting,
    /// It pauses for good after its first records, and keeps polling.
    Pausing,
    /// It is not polled after its first records.
    Leaking,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Spec {
    pub(crate) pattern: Pattern,
    pub(crate) brokers: usize,
    pub(crate) partitions: usize,
    /// The first partitions have `backlog_batches` each, and the others have one batch.
    pub(crate) hot_partitions: usize,
    pub(crate) backlog_batches: usize,
    pub(crate) batch_records: usize,
    /// The size of a batch as it is stored.
    pub(crate) batch_bytes: usize,
    pub(crate) is_compressed: bool,
    /// The codec's state and the decompressed records of a poll. With 0, polls need no memory.
    pub(crate) state_bytes: usize,
    pub(crate) output_bytes: usize,
    /// The bytes that arrive in a tick. With 0, the broker falls silent after each batch's header.
    pub(crate) link_bytes: usize,
    pub(crate) poll_records: usize,
    pub(crate) record_work: Duration,
    pub(crate) period_polls: usize,
}
