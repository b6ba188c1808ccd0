//! The consumer's options.

use std::time::Duration;

use super::memory::MemoryPool;
use crate::config::{Value, at_least, one_of, options};
use crate::group::{Assignor, GroupProtocol, GroupSettings, Hosting};
use crate::{ClientConfig, Error, IsolationLevel, Result};

/// Where a partition starts when it has no committed offset, or when its position is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetReset {
    /// Reset the position to the partition's log start offset.
    Earliest,
    /// Start reading at the end of the log.
    Latest,
    /// At the first record of this age or younger (KIP-1106): `by_duration:PT1H`.
    ByDuration(Duration),
    /// Do not reset the position: `poll` returns an error and the partition stops until a seek.
    None,
}

impl Value for OffsetReset {
    fn parse(text: &str) -> Result<Self, String> {
        if let Some(duration) = text.strip_prefix("by_duration:") {
            let expected = || "by_duration: with an ISO 8601 duration such as P1DT12H".to_owned();
            return weir_protocol::java::parse_duration(duration).map(Self::ByDuration).ok_or_else(expected);
        }
        // Accept librdkafka's synonyms for the values of `auto.offset.reset`.
        let text = match text {
            "smallest" | "beginning" => "earliest",
            "largest" | "end" => "latest",
            "error" => "none",
            text => text,
        };
        one_of(text, &[("earliest", Self::Earliest), ("latest", Self::Latest), ("none", Self::None)])
    }
}

/// What `poll` does at its timeout when records that the application holds leave no memory for more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HeldPolicy {
    /// `poll` returns [`Error::BudgetHeld`] when the records that the application holds leave no memory for more.
    Error,
    /// `poll` returns no records instead of an error. Use this when worker threads hold records and backpressure is
    /// expected.
    Wait,
}

impl Value for HeldPolicy {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &[("error", Self::Error), ("wait", Self::Wait)])
    }
}

options! {
    /// The options of a [`Consumer`](super::Consumer). Only `buffer.memory` affects its memory bound.
    ConsumerConfig extends ClientConfig {
        /// The hard limit in bytes for received batches, decompression and records that the application still holds. It is
        /// allocated on demand. Default: 100 MiB; minimum: 1 MiB.
        "buffer.memory" buffer_memory: usize = 100 << 20,
        /// What `poll` does when the application holds all of `buffer.memory`. Default: [`HeldPolicy::Error`].
        "buffer.held.policy" held_policy: HeldPolicy = HeldPolicy::Error,
        /// The most records that one `poll` returns. Values above 10,000 mean 10,000. Default: 500.
        "max.poll.records" max_poll_records: u32 = 500,
        /// The most bytes that one fetch asks for. A fetch asks for less when the consumer's buffer memory is short.
        /// Default: 50 MiB.
        "fetch.max.bytes" fetch_max_bytes: usize = 50 << 20,
        /// The most bytes that one fetch asks for from one partition. A larger batch is still received. Default: 1 MiB.
        "max.partition.fetch.bytes" max_partition_fetch_bytes: usize = 1 << 20,
        /// How many bytes a broker waits for before it responds to a fetch. Default: 1.
        "fetch.min.bytes" fetch_min_bytes: usize = 1,
        /// How long a broker waits for `fetch.min.bytes`. Default: 500 ms.
        "fetch.max.wait.ms" fetch_max_wait: Duration = Duration::from_millis(500),
        /// Whether each batch's checksum is verified. Default: true.
        "check.crcs" check_crcs: bool = true,
        /// Which records of transactions are delivered. Default: [`IsolationLevel::ReadCommitted`].
        "isolation.level" isolation_level: IsolationLevel = IsolationLevel::ReadCommitted,
        /// Where to start without a valid position. By default, a consumer starts at the end of a topic in which its group
        /// has no offset, and skips nothing after that: it reads a new partition, or one whose position is out of range, from
        /// the oldest record.
        "auto.offset.reset" auto_offset_reset: Option<OffsetReset> [OffsetReset] = None,
        /// The client's rack, which lets brokers redirect fetches to a nearby follower (KIP-392). Default: none.
        "client.rack" client_rack: Option<String> [String] = None,
        /// Whether brokers may create a topic that is subscribed to or assigned. Default: false.
        "allow.auto.create.topics" allow_auto_create_topics: bool = false,
        /// The consumer group. It is required to subscribe and to commit. Default: none.
        "group.id" group_id: Option<String> [String] = None,
        /// Makes the consumer a static member (KIP-345). Default: none.
        "group.instance.id" group_instance_id: Option<String> [String] = None,
        /// The classic protocol or KIP-848's. Default: [`GroupProtocol::Classic`].
        "group.protocol" group_protocol: GroupProtocol = GroupProtocol::Classic,
        /// The broker's assignor under KIP-848. Default: the broker's choice.
        "group.remote.assignor" group_remote_assignor: Option<String> [String] = None,
        /// The assignors of the classic protocol, most preferred first. Default: range, cooperative sticky.
        "partition.assignment.strategy" assignors: Vec<Assignor> [Vec<Assignor>] = vec![Assignor::Range, Assignor::CooperativeSticky],
        /// How long a classic group keeps a member without heartbeats. Default: 45 s.
        "session.timeout.ms" session_timeout: Duration = Duration::from_secs(45),
        /// The time between heartbeats in a classic group. Default: 3 s.
        "heartbeat.interval.ms" heartbeat_interval: Duration = Duration::from_secs(3),
        /// The longest time between polls before the consumer leaves its group. Default: 5 minutes.
        "max.poll.interval.ms" max_poll_interval: Duration = Duration::from_secs(300),
        /// Whether a consumer with a `group.id` commits what earlier polls returned. Default: true.
        "enable.auto.commit" enable_auto_commit: bool = true,
        /// Whether commits use the positions after the returned records. If false, they use the offsets given to
        /// [`store_offset`](super::ConsumerHandle::store_offset). Default: true.
        "enable.auto.offset.store" enable_auto_offset_store: bool = true,
        /// The time between automatic commits. Default: 5 s.
        "auto.commit.interval.ms" auto_commit_interval: Duration = Duration::from_secs(5),
    } with { pool: MemoryPool }
}

impl ConsumerConfig {
    /// Takes memory from `pool` instead of `buffer.memory`, so that several consumers share one limit.
    #[must_use]
    pub fn memory_pool(mut self, pool: MemoryPool) -> Self {
        self.pool = Some(pool);
        self
    }

    pub(super) fn validate(&self) -> Result<()> {
        at_least("max.poll.records", self.max_poll_records, 1)?;
        at_least("fetch.max.bytes", self.fetch_max_bytes, 1)?;
        at_least("max.partition.fetch.bytes", self.max_partition_fetch_bytes, 1)?;
        at_least("max.poll.interval.ms", self.max_poll_interval.as_millis(), 1)?;
        at_least("heartbeat.interval.ms", self.heartbeat_interval.as_millis(), 1)?;
        let names = [
            ("group.id", &self.group_id),
            ("group.instance.id", &self.group_instance_id),
            ("client.rack", &self.client_rack),
        ];
        for (name, value) in names {
            if value
                .as_ref()
                .is_some_and(|value| !(1..=weir_protocol::wire::MAX_STRING_BYTES).contains(&value.len()))
            {
                return Err(Error::config(name, "it must have 1 to 32767 bytes"));
            }
        }
        let is_classic = self.group_protocol == GroupProtocol::Classic;
        if is_classic && self.heartbeat_interval >= self.session_timeout {
            let reason =
                format!("it must be below session.timeout.ms ({})", self.session_timeout.as_millis());
            return Err(Error::config("heartbeat.interval.ms", reason));
        }
        if is_classic && self.assignors.is_empty() {
            return Err(Error::config("partition.assignment.strategy", "it must name at least one assignor"));
        }
        if is_classic && self.group_remote_assignor.is_some() {
            return Err(Error::config("group.remote.assignor", "it requires group.protocol=consumer"));
        }
        Ok(())
    }

    pub(super) fn group_settings(&self, hosting: Option<Hosting>) -> Option<GroupSettings> {
        Some(GroupSettings {
            group_id: self.group_id.clone()?,
            instance_id: self.group_instance_id.clone(),
            protocol: self.group_protocol,
            assignors: self.assignors.clone(),
            remote_assignor: self.group_remote_assignor.clone(),
            rack: self.client_rack.clone(),
            session_timeout: self.session_timeout,
            heartbeat_interval: self.heartbeat_interval,
            max_poll_interval: self.max_poll_interval,
            auto_commit_interval: self.enable_auto_commit.then_some(self.auto_commit_interval),
            auto_create_topics: self.allow_auto_create_topics,
            hosting,
        })
    }
}
