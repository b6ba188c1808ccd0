//! Replica fetchers: assigns the partitions that this broker follows to `num.replica.fetchers` tasks for each leader.
//!
//! | file | job |
//! |---|---|
//! | `fetcher` | one connection's requests and responses |
//! | `session` | which partitions a request lists, and their backoff |
//! | `request` | the encoding of a Fetch request |
//! | `records` | batches from the socket to the log |
//! | `reset` | partitions whose offset the leader does not have |
//!
//! Invariant: under one leader epoch, one fetcher at a time changes a log, and only inside `Partition::with_follower_role`.
//! A fetcher's state is thus the log itself: after any error it reads its position from there.
//!
//! A fetcher never waits for a window: without one it appends in parts. `Log::truncations` is taken before every other lock of a
//! log.
//!
//! CRCs, offsets and leader epochs are verified. Nothing is decompressed, and no batch is refused for its size or its producer.
//!
//! A log whose last batch has no leader epoch is truncated to its high watermark. An empty log has no leader epoch to compare.
//! Unless it is in the ISR or eligible as leader, it restarts at the leader's log start if that is lower, and so gets what an
//! unclean leader wrote there.

mod fetcher;
pub(crate) mod log_start;
mod records;
mod request;
mod reset;
mod session;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_budget::{Budget, Holder, Lease};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::wire::Uuid;

pub(crate) use self::records::Intake;
use super::Partition;
use super::remote::RemoteLogManager;
use super::throttle::ReplicationThrottle;
use crate::net::peer::Peers;
use crate::runtime::delaying_interval;
use crate::runtime::task::Task;
use crate::telemetry::Telemetry;
use crate::telemetry::advice::SET_BUDGET;

/// The memory for a followed partition: its entries in tables that may be half empty, and in a full fetch request.
pub(super) const FOLLOWED_BYTES: u64 = 512;
/// The name under which `/health` reports replication problems.
const PROBLEM: &str = "replication";
/// The memory for a fetcher's task.
pub(super) const FETCHER_BYTES: u64 = 12 << 10;
const TICK: Duration = Duration::from_secs(1);
/// The fetchers' idle receive buffers are freed after this many timer ticks.
const TRIM_TICKS: u32 = 5;

/// A topic id and a partition number.
type Key = (Uuid, i32);

/// A replica and the leader that it follows.
#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub(crate) partition: Arc<Partition>,
    pub(crate) leader: i32,
    pub(crate) leader_epoch: i32,
    /// Whether the replica is in the ISR or is an eligible leader replica, so no unclean election has replaced its
    /// committed records.
    pub(crate) is_electable: bool,
}

/// The broker state that fetchers read and that can change while the broker runs.
pub(crate) trait Membership: Send + Sync {
    fn broker_epoch(&self) -> i64;
    fn metadata_version(&self) -> i16;
    fn fetchers_per_leader(&self) -> usize;
    /// How many log directories are hung.
    fn hung_dirs(&self) -> usize;
    /// How many followed partitions had their replication memory reserved together with their logs. The replica fetchers
    /// lease memory only for partitions beyond this number.
    fn prepaid_followers(&self) -> usize;
}

/// The state that the fetchers of a broker share.
pub(crate) struct Context {
    pub(crate) membership: Arc<dyn Membership>,
    pub(crate) settings: Settings,
    pub(crate) intake: Intake,
    pub(crate) peers: Peers,
    pub(crate) throttle: Arc<ReplicationThrottle>,
    pub(crate) remote: Option<Arc<RemoteLogManager>>,
    pub(crate) telemetry: Arc<Telemetry>,
}

/// The replica fetcher settings that do not change while the broker runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    node_id: i32,
    min_bytes: i32,
    response_max_bytes: i32,
    partition_max_bytes: i32,
    max_wait: Duration,
    backoff: Duration,
    timeout: Duration,
}

impl Settings {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let millis = |key| Duration::from_millis(i32::max(config.get(key), 0) as u64);
        Self {
            node_id: config.node_id(),
            min_bytes: config.get(keys::REPLICA_FETCH_MIN_BYTES),
            response_max_bytes: config.get(keys::REPLICA_FETCH_RESPONSE_MAX_BYTES),
            partition_max_bytes: config.get(keys::REPLICA_FETCH_MAX_BYTES),
            max_wait: millis(keys::REPLICA_FETCH_WAIT_MAX_MS),
            backoff: millis(keys::REPLICA_FETCH_BACKOFF_MS),
            timeout: millis(keys::REPLICA_SOCKET_TIMEOUT_MS),
        }
    }

    /// The backoff after `failures` consecutive fetch errors. It starts short, because most errors only mean that one broker
    /// has newer metadata than the other.
    fn pause(&self, failures: u8) -> Duration {
        Duration::from_millis(10 << failures.min(16)).min(self.backoff).max(Duration::from_millis(1))
    }
}

/// A fetcher task's mailbox, which keeps only the latest message about each partition.
#[derive(Debug)]
struct Mailbox<T> {
    messages: Mutex<HashMap<Key, T>>,
    arrived: Notify,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self { messages: Mutex::default(), arrived: Notify::new() }
    }
}

impl<T> Mailbox<T> {
    fn put(&self, key: Key, message: T) {
        self.messages.lock().insert(key, message);
        self.arrived.notify_one();
    }

    fn take(&self) -> HashMap<Key, T> {
        std::mem::take(&mut self.messages.lock())
    }
}

/// The replica fetchers of a broker. They exist while [`Followers::run`] runs.
#[derive(Debug, Default)]
pub(crate) struct Followers(Mailbox<Option<Assignment>>);

impl Followers {
    /// Starts or changes the replication of a partition, or stops it if `assignment` is `None`. This broker's role for the
    /// partition must already have been applied.
    pub(crate) fn assign(&self, topic_id: Uuid, index: i32, assignment: Option<Assignment>) {
        self.0.put((topic_id, index), assignment);
    }

    /// Runs the replica fetchers. The memory of their tasks is charged to the budget `state`.
    pub(crate) async fn run(&self, context: Context, state: &Budget) {
        let mut table = Table {
            per_leader: context.membership.fetchers_per_leader(),
            context: Arc::new(context),
            prepaid: 0,
            hung_dirs: 0,
            assigned: HashMap::new(),
            fetchers: HashMap::new(),
            lease: state.empty_lease(Holder::new("replica fetchers", 0)),
        };
        let (mut refused, mut ticks, mut timer) = (HashMap::new(), 0_u32, delaying_interval(TICK));
        loop {
            tokio::select! {
                () = self.0.arrived.notified() => {}
                _ = timer.tick() => {
                    ticks = ticks.wrapping_add(1);
                    if ticks.is_multiple_of(TRIM_TICKS) {
                        table.context.intake.trim();
                    }
                }
            }
            assert!(table.fetchers.values().all(|it| !it.task.is_finished()), "a replica fetcher panicked");
            refused.extend(table.restart().await);
            refused.extend(self.0.take());
            refused = table.apply(refused);
            table.report(refused.len());
        }
    }
}

/// While a log directory is hung, a cancelled replica fetcher that has not ended after this time is taken to be stuck on
/// that directory.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The assignment of followed partitions to replica fetchers.
struct Table {
    context: Arc<Context>,
    per_leader: usize,
    hung_dirs: usize,
    /// The number of followed partitions whose memory is already reserved. See [`Membership::prepaid_followers`].
    prepaid: usize,
    /// For each followed partition, its assignment to a replica fetcher and the number of that fetcher.
    assigned: HashMap<Key, (Assignment, usize)>,
    /// The replica fetchers, keyed by leader id and fetcher number. Each fetches at least one partition.
    fetchers: HashMap<(i32, usize), Handle>,
    lease: Lease,
}

struct Handle {
    mailbox: Arc<Mailbox<Option<Assignment>>>,
    /// The reason why the replica fetcher is stuck, or `None` if it is not.
    problem: Arc<Mutex<Option<String>>>,
    partitions: usize,
    task: Task,
}

impl Table {
    /// If `num.replica.fetchers` has changed, or a fetcher may be stuck in a newly hung directory, stops all fetchers and
    /// returns their partitions.
    async fn restart(&mut self) -> Vec<(Key, Option<Assignment>)> {
        let per_leader = self.context.membership.fetchers_per_leader();
        let hung_dirs = self.context.membership.hung_dirs();
        let is_newly_hung = std::mem::replace(&mut self.hung_dirs, hung_dirs) < hung_dirs;
        if std::mem::replace(&mut self.per_leader, per_leader) == per_leader && !is_newly_hung {
            return Vec::new();
        }
        tracing::info!(per_leader, "restarting the replica fetchers");
        // Wait for the old fetchers to end, because a fetcher's last truncation must not come after its successor's first
        // append.
        let mut cancelled = join_all(self.fetchers.drain().map(|(_, fetcher)| fetcher.task.cancel()));
        while tokio::time::timeout(CANCEL_TIMEOUT, &mut cancelled).await.is_err()
            && self.context.membership.hung_dirs() == 0
        {}
        self.assigned.drain().map(|(key, (assignment, _))| (key, Some(assignment))).collect()
    }

    /// Applies changes in the set of followed partitions, and returns those for which there is no memory.
    fn apply(&mut self, mut changes: HashMap<Key, Option<Assignment>>) -> HashMap<Key, Option<Assignment>> {
        self.prepaid = self.context.membership.prepaid_followers();
        changes.retain(|key, change| !self.change(*key, change.as_ref()));
        changes.shrink_to_fit();
        if self.assigned.len() < self.assigned.capacity() / 4 {
            self.assigned.shrink_to_fit();
        }
        self.lease.shrink_to(self.memory_bytes(0, 0));
        if !changes.is_empty() {
            let what = format_args!("no memory to replicate {} more partitions", changes.len());
            self.context.telemetry.state_refused(keys::MEMORY_BUDGET_BYTES.name, &what);
        }
        changes
    }

    /// Degrades `/health` while a replica fetcher is stuck, or while there are `refused` partitions, which have no fetcher
    /// for lack of memory.
    fn report(&self, refused: usize) {
        let no_memory =
            || format!("no memory to replicate {refused} partitions; raise memory.budget.bytes{SET_BUDGET}");
        let stuck = || self.fetchers.values().find_map(|it| it.problem.lock().clone());
        let problems = &self.context.telemetry.problems;
        match (refused > 0).then(no_memory).or_else(stuck) {
            Some(reason) => problems.set(PROBLEM, reason),
            None => problems.clear(PROBLEM),
        };
    }

    /// The memory needed for all replica fetchers and their followed partitions after adding `partitions` partitions and
    /// `fetchers` fetchers.
    fn memory_bytes(&self, partitions: usize, fetchers: usize) -> u64 {
        let unpaid = (self.assigned.len() + partitions).saturating_sub(self.prepaid);
        unpaid as u64 * FOLLOWED_BYTES + (self.fetchers.len() + fetchers) as u64 * FETCHER_BYTES
    }

    /// Applies one partition's new assignment. Returns false if there is no memory for it.
    fn change(&mut self, key: Key, new: Option<&Assignment>) -> bool {
        if let Some((old, number)) = self.assigned.get_mut(&key) {
            let id = (old.leader, *number);
            let fetcher = self.fetchers.get_mut(&id).expect("an assigned partition has a fetcher");
            if let Some(new) = new.filter(|new| new.leader == old.leader) {
                if new.leader_epoch != old.leader_epoch || !Arc::ptr_eq(&new.partition, &old.partition) {
                    fetcher.mailbox.put(key, Some(new.clone()));
                }
                old.clone_from(new);
                return true;
            }
            fetcher.mailbox.put(key, None);
            fetcher.partitions -= 1;
            if fetcher.partitions == 0 {
                self.fetchers.remove(&id);
            }
            self.assigned.remove(&key);
        }
        let Some(new) = new else { return true };
        let load = |number: &usize| self.fetchers.get(&(new.leader, *number)).map_or(0, |it| it.partitions);
        let number = (0..self.per_leader.min(self.fetchers.len() + 1)).min_by_key(load).unwrap_or(0);
        let is_first = !self.fetchers.contains_key(&(new.leader, number));
        if self.lease.try_cover(self.memory_bytes(1, usize::from(is_first))).is_err() {
            return false;
        }
        let fetcher = self.fetchers.entry((new.leader, number)).or_insert_with(|| {
            let (mailbox, problem) = (Arc::default(), Arc::default());
            let run = fetcher::run(
                Arc::clone(&self.context),
                new.leader,
                number,
                Arc::clone(&mailbox),
                Arc::clone(&problem),
            );
            debug_assert!(size_of_val(&run) as u64 <= FETCHER_BYTES, "{}", size_of_val(&run));
            Handle { mailbox, problem, partitions: 0, task: Task::spawn(run) }
        });
        fetcher.partitions += 1;
        fetcher.mailbox.put(key, Some(new.clone()));
        self.assigned.insert(key, (new.clone(), number));
        true
    }
}
