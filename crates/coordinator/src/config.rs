//! The group coordinator's properties and limits, and the memory accounting that all of its shards share.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// Kafka's properties of the classic group coordinator. All times are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`.
    pub min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`.
    pub max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`: how long the first rebalance of an empty group waits for more members.
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`: the maximum number of members in one group.
    pub group_max_size: usize,
    /// How long a new member may wait in its first JoinGroup before it is dropped; Kafka's fixed five minutes.
    pub new_member_join_timeout_ms: i32,
    /// `offset.metadata.max.bytes`; Kafka counts UTF-16 units.
    pub offset_metadata_max_bytes: usize,
    /// `offsets.retention.minutes`, in milliseconds.
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_retention_check_interval_ms: i64,
    /// The maximum bytes of keys and values in one [`crate::Append`]: `max.message.bytes` of the offsets topic less the
    /// overhead of a batch and its records.
    pub max_append_bytes: usize,
}

impl Default for GroupConfig {
    fn default() -> Self {
        GroupConfig {
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            group_max_size: i32::MAX as usize,
            new_member_join_timeout_ms: 300_000,
            offset_metadata_max_bytes: 4_096,
            offsets_retention_ms: 10_080 * 60_000,
            offsets_retention_check_interval_ms: 600_000,
            max_append_bytes: 1_000_000,
        }
    }
}

/// The limits, as counts and bytes, on the total state of all group coordinator shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of groups.
    pub groups: usize,
    /// The maximum number of members in all groups together.
    pub members: usize,
    /// The maximum number of members, in all groups, that were given an id and have not joined with it yet
    /// (KIP-394). Each group may have a few beyond this, so that one group cannot lock out the others.
    pub pending_members: usize,
    /// The maximum number of committed offsets in all groups together.
    pub offsets: usize,
    /// The maximum bytes of one member's protocols, metadata and names together. The same limit applies separately to the
    /// member's assignment.
    pub member_bytes: usize,
    /// The maximum bytes of all state together, as [`crate::Shard::memory_bytes`] counts them.
    pub state_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            groups: 20_000,
            members: 50_000,
            pending_members: 10_000,
            offsets: 500_000,
            member_bytes: 1 << 20,
            state_bytes: 16 << 20,
        }
    }
}

/// The combined usage of all shards of a broker. Each shard adds and subtracts its own part, and limits are
/// checked against the total.
///
/// Two shards may check a limit at the same instant, so it can be exceeded by at most one request per shard.
#[derive(Debug, Default)]
pub struct Usage {
    pub(crate) groups: AtomicUsize,
    pub(crate) members: AtomicUsize,
    pub(crate) pending_members: AtomicUsize,
    pub(crate) offsets: AtomicUsize,
    pub(crate) bytes: AtomicUsize,
    pub(crate) reserved_bytes: AtomicUsize,
    /// The number of groups for which memory is reserved so that members that left recently can rejoin.
    pub(crate) absences: AtomicUsize,
    wall_ahead_ms: AtomicI64,
    memory: Option<Arc<dyn GroupMemory>>,
}

/// The reason why group state grows, which decides how much memory it may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// The coordinator's state grows because a group is created.
    NewGroup,
    /// The coordinator's state grows because an existing group gains members, assignments or offsets.
    ExistingGroup,
    /// The coordinator's state grows because records from its log are replayed.
    Replay,
    /// The coordinator's state grows because offsets are committed for a group without members. Such offsets stay for days,
    /// so they must not take the memory that members need.
    Offsets,
    /// State grows because members return to a group. They use the memory that was reserved when they left.
    Return,
}

/// The memory budget from which group state is reserved as it grows.
pub trait GroupMemory: std::fmt::Debug + Send + Sync + std::panic::RefUnwindSafe {
    /// Reserves memory for `total_bytes` of state in all shards.
    ///
    /// # Errors
    /// The total bytes that are available for this kind of growth now.
    fn reserve(&self, total_bytes: usize, growth: Growth) -> Result<(), usize>;

    /// The maximum size that the state of all shards could reach now.
    fn capacity_bytes(&self) -> usize {
        usize::MAX
    }
}

impl Usage {
    /// Creates the coordinator's usage counters, starting at zero. The coordinator's state may grow only within
    /// [`Limits::state_bytes`], and only if `memory` grants a reservation for it.
    pub fn with_memory(memory: Arc<dyn GroupMemory>) -> Self {
        Usage { memory: Some(memory), ..Usage::default() }
    }

    /// Checks that the coordinator's state may grow by `more` bytes, or returns the memory limit that it would exceed.
    pub(crate) fn admit(&self, more: usize, limit: usize, growth: Growth) -> Result<(), usize> {
        let reserved =
            if matches!(growth, Growth::Replay | Growth::Return) { 0 } else { self.reserved_bytes() };
        let total = (self.bytes() + reserved).saturating_add(more);
        if total > limit {
            return Err(limit);
        }
        self.memory.as_ref().map_or(Ok(()), |memory| memory.reserve(total, growth))
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        self.memory.as_ref().map_or(usize::MAX, |memory| memory.capacity_bytes())
    }

    /// Bytes reserved, in addition to [`Self::bytes`], for members that have left their groups recently.
    pub fn reserved_bytes(&self) -> usize {
        self.reserved_bytes.load(Ordering::Relaxed)
    }

    /// The number of groups in all coordinator shards.
    pub fn groups(&self) -> usize {
        self.groups.load(Ordering::Relaxed)
    }

    /// Members in all groups.
    pub fn members(&self) -> usize {
        self.members.load(Ordering::Relaxed)
    }

    /// The number of members that were given a member id and have not joined their group yet.
    pub fn pending_members(&self) -> usize {
        self.pending_members.load(Ordering::Relaxed)
    }

    /// Committed offsets in all groups.
    pub fn offsets(&self) -> usize {
        self.offsets.load(Ordering::Relaxed)
    }

    /// Bytes of state in all shards, including pending appends.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Sets how far the wall clock is ahead of the monotonic clock with which shards are called. Timers use
    /// the monotonic clock, so a step of the wall clock neither ends sessions nor delays a rebalance for
    /// hours. Stored timestamps, which a later process reads, use the wall clock.
    pub fn set_wall_ahead_ms(&self, ahead_ms: i64) {
        // Every request calls this, and a write would take the cache line from all other cores.
        if self.wall_ahead_ms.load(Ordering::Relaxed) != ahead_ms {
            self.wall_ahead_ms.store(ahead_ms, Ordering::Relaxed);
        }
    }

    /// Converts the monotonic time `now_ms` to wall clock time.
    pub(crate) fn wall_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_add(self.wall_ahead_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn shift(counter: &AtomicUsize, before: usize, after: usize) {
        if after > before {
            counter.fetch_add(after - before, Ordering::Relaxed);
        } else if after < before {
            counter.fetch_sub(before - after, Ordering::Relaxed);
        }
    }
}
