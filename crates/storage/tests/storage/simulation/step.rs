//! The settings and steps of a run. A step carries all its random choices, so that removing one leaves the others alone.

use weir_storage::LogConfig;
use weir_testkit::Rng;

#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) is_compacted: bool,
    pub(super) is_tiered: bool,
    /// Whether the log belongs to a cluster member.
    pub(super) is_replica: bool,
    pub(super) flush_messages: Option<i64>,
    segment_bytes: u32,
}

impl Settings {
    pub(super) fn random(random: &mut Rng) -> Self {
        let kind = random.u8(..5);
        Self {
            is_compacted: kind < 2,
            is_tiered: kind == 2,
            is_replica: random.bool(),
            flush_messages: [Some(1), Some(5), Some(i64::MAX), None][random.usize(..4)],
            segment_bytes: [700, 2000][random.usize(..2)],
        }
    }

    pub(super) fn log_config(self) -> LogConfig {
        LogConfig {
            segment_bytes: self.segment_bytes,
            index_interval_bytes: 150,
            retention_bytes: 600,
            delete: !self.is_compacted,
            compact: self.is_compacted,
            flush_messages: self.flush_messages,
            file_delete_delay_ms: 0,
            ..LogConfig::default()
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Producer {
    Plain,
    Idempotent,
    Transactional(i64),
}

impl Producer {
    pub(super) const WITH_ID: [Self; 3] = [Self::Idempotent, Self::Transactional(2), Self::Transactional(3)];

    pub(super) fn id(self) -> i64 {
        match self {
            Self::Plain => -1,
            Self::Idempotent => 1,
            Self::Transactional(id) => id,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Appends a batch. Without `syncs`, the sync that `flush.messages` requires is left to a later step.
    Append {
        producer: Producer,
        key: u8,
        records: i32,
        syncs: bool,
    },
    /// Ends the producer's transaction, if it has one.
    End {
        producer: Producer,
        commits: bool,
    },
    NewEpoch,
    Roll,
    Flush,
    Checkpoint,
    /// Truncates as a follower does, whose next batches may continue the leader epoch before the truncation.
    Truncate {
        batches: usize,
        continues_epoch: bool,
    },
    /// Empties the log and starts it after its end, as a follower does that is too far behind. A tiered log starts after
    /// its last remote segment.
    TruncateFully,
    /// Compacts the log, or copies a segment of a tiered log to remote storage.
    CompactOrCopy,
    /// Runs the periodic work that retries a read-only log, flushes it, and removes deleted directories.
    Tick,
    /// Lets the disk fill up, or with `None` gives it space again.
    Space {
        free_bytes: Option<u64>,
        has_reserve: bool,
    },
    Retain {
        expires_all: bool,
    },
    DeleteRecords {
        kept_batches: usize,
    },
    Move,
    /// Plans the failure of a sync.
    FailSync {
        after_syncs: u64,
    },
    /// Plans a power failure or a kill -9 within a later step.
    Crash {
        after_calls: u64,
        cuts_power: bool,
        seed: u64,
    },
    PowerFailure {
        seed: u64,
    },
    /// Shuts down cleanly, cuts the power, and starts again.
    Shutdown {
        seed: u64,
    },
    /// Copies the files one by one while the log is written, and starts from the copy.
    Restore {
        seed: u64,
    },
}

impl Step {
    pub(super) fn random(random: &mut Rng, has_backups: bool) -> Self {
        let seed = random.u64(..1 << 20);
        match random.u8(..110) {
            3..6 => Self::Truncate { batches: random.usize(1..6), continues_epoch: random.bool() },
            6 => Self::TruncateFully,
            7..12 => Self::CompactOrCopy,
            12..15 => Self::Retain { expires_all: random.u8(..4) == 0 },
            15 | 45..47 => Self::DeleteRecords { kept_batches: random.usize(..8) },
            16 => Self::Move,
            17..19 => Self::FailSync { after_syncs: random.u64(..6) },
            19..26 => Self::Crash {
                after_calls: random.u64(..160) >> random.u8(..4),
                cuts_power: random.u8(..4) > 0,
                seed,
            },
            26..28 | 42..45 => Self::PowerFailure { seed },
            28 => Self::Shutdown { seed },
            29..33 if has_backups => Self::Restore { seed },
            33 => Self::Space { free_bytes: Some(random.u64(..800)), has_reserve: random.bool() },
            34..40 => Self::Space { free_bytes: None, has_reserve: false },
            40..42 => Self::Tick,
            _ => Self::random_write(random),
        }
    }

    /// A step that removes nothing from the log.
    pub(super) fn random_write(random: &mut Rng) -> Self {
        match random.u8(..21) {
            20 => Self::NewEpoch,
            0 => Self::Roll,
            1..3 => Self::Flush,
            3..5 => Self::Checkpoint,
            5..10 => {
                Self::End { producer: Producer::Transactional(random.i64(2..4)), commits: random.bool() }
            }
            _ => Self::Append {
                producer: Producer::WITH_ID.get(random.usize(..4)).copied().unwrap_or(Producer::Plain),
                key: random.u8(..3),
                records: random.i32(1..3),
                syncs: random.u8(..4) > 0,
            },
        }
    }
}
