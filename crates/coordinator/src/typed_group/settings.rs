//! The settings of share and streams groups. The defaults are Kafka's.

/// The properties that `group.share.*` and `group.streams.*` have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MembershipSettings {
    /// The session timeout of the group's members (`session.timeout.ms`).
    pub session_timeout_ms: i32,
    /// The interval between a group member's heartbeats (`heartbeat.interval.ms`).
    pub heartbeat_interval_ms: i32,
    /// `assignment.interval.ms`: the shortest time between two target assignments.
    pub assignment_interval_ms: i32,
    /// `max.size`: the maximum number of members in one group.
    pub max_size: usize,
}

impl Default for MembershipSettings {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            max_size: i32::MAX as usize,
        }
    }
}

/// The `group.share.*` properties that the group coordinator applies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareSettings {
    /// A share group's settings for member sessions, heartbeats, assignment and group size.
    pub membership: MembershipSettings,
    /// `group.share.initialize.retry.interval.ms`: when a state change that never reported its result is given up.
    pub initialize_retry_ms: i32,
}

impl Default for ShareSettings {
    fn default() -> Self {
        Self {
            membership: MembershipSettings { max_size: 200, ..Default::default() },
            initialize_retry_ms: 30_000,
        }
    }
}

/// The `group.streams.*` properties.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsSettings {
    /// A streams group's settings for member sessions, heartbeats, assignment and group size.
    pub membership: MembershipSettings,
    /// `group.streams.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: i32,
    /// `group.streams.num.standby.replicas`.
    pub standby_replicas: usize,
    /// The client tags that are used for rack-aware task assignment (`group.streams.rack.aware.assignment.tags`).
    pub rack_aware_tags: Vec<String>,
    /// `group.streams.task.offset.interval.ms`, which is passed on to the members.
    pub task_offset_interval_ms: i32,
    /// `group.streams.acceptable.recovery.lag`, which is passed on to the members.
    pub acceptable_recovery_lag: i64,
}

impl Default for StreamsSettings {
    fn default() -> Self {
        Self {
            membership: MembershipSettings::default(),
            initial_rebalance_delay_ms: 3_000,
            standby_replicas: 0,
            rack_aware_tags: Vec::new(),
            task_offset_interval_ms: 60_000,
            acceptable_recovery_lag: 10_000,
        }
    }
}
