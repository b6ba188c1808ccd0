//! The consumer's background task. It refreshes metadata, starts lookups and fetchers, and returns idle memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::assignment::Lookups;
use super::fetch;
use super::handle::ConsumerHandle;
use super::lookups::{self, Target};
use super::partition::{Partition, Phase};
use super::shared::Shared;
use crate::cluster::{Address, Backoff, deadline};
use crate::group::Group;
use crate::origin::inherit;

const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// How long requests may fail before a warning names the error. An ordinary change of a leader or a coordinator takes less.
const STALL_WARNING_DELAY: Duration = Duration::from_secs(5);
const STALL_WARNING_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Driver {
    shared: Arc<Shared>,
    group: Option<Group>,
    /// The background tasks that the consumer's driver has started. They all end when the driver is dropped.
    tasks: JoinSet<()>,
    fetchers: BTreeMap<i32, (Address, AbortHandle)>,
    refresh: Option<AbortHandle>,
    refresh_backoff: Backoff,
    /// The earliest time for the next metadata refresh that an error prompts.
    refresh_after: Instant,
    metadata_expires: Instant,
    housekeeping_at: Instant,
    /// The number of polls that the application had made at the last periodic cleanup.
    polls: u64,
    /// While requests fail: since when, and when the next warning is due.
    stall: Option<(Instant, Instant)>,
}

/// The requests that the consumer must now send for its partitions: committed offset lookups, offset resets, position
/// validations and fetches.
#[derive(Default)]
struct Needs {
    committed: Vec<Target>,
    resets: BTreeMap<i32, Vec<Target>>,
    validations: BTreeMap<i32, Vec<Target>>,
    sources: BTreeSet<i32>,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, group: Option<Group>) -> Self {
        let now = Instant::now();
        Self {
            refresh_backoff: Backoff::new(&shared.config.client),
            shared,
            group,
            tasks: JoinSet::new(),
            fetchers: BTreeMap::new(),
            refresh: None,
            refresh_after: now,
            metadata_expires: now,
            housekeeping_at: now,
            polls: 0,
            stall: None,
        }
    }

    pub(super) async fn run(mut self) {
        let shared = self.shared.clone();
        loop {
            let changed = shared.changed.notified();
            if shared.state.lock().is_closed {
                // Wait for the fetch tasks to end, because they free their buffers as they do.
                return self.tasks.shutdown().await;
            }
            let now = Instant::now();
            if now >= self.housekeeping_at {
                self.housekeep(now);
                self.warn_of_stall(now);
            }
            let mut wake_at = self.housekeeping_at;
            self.refresh_metadata(now, &mut wake_at);
            let needs = self.needs(now, &mut wake_at);
            self.start(needs);
            tokio::select! {
                () = changed => {}
                () = sleep_until(wake_at) => {}
                Some(ended) = self.tasks.join_next() => {
                    if let Some(panic) = ended.err().filter(|error| error.is_panic()) {
                        tracing::error!(%panic, "a task of the consumer panicked");
                    }
                }
            }
        }
    }

    fn housekeep(&mut self, now: Instant) {
        self.housekeeping_at = now + HOUSEKEEPING_INTERVAL;
        let mut state = self.shared.state.lock();
        if state.idle_since.is_some_and(|since| now - since >= HOUSEKEEPING_INTERVAL)
            && !std::mem::replace(&mut state.is_dormant, true)
        {
            self.shared.account.set_active(false);
        }
        let is_idle = std::mem::replace(&mut self.polls, state.polls) == state.polls;
        let assignment = &mut state.assignment;
        if is_idle || assignment.ready.is_empty() {
            assignment.decoder.release_unused();
        }
        let is_done = |(id, partition): (_, &Partition)| {
            partition.is_caught_up() || partition.is_paused_for_long() && !assignment.has_data(id, partition)
        };
        self.shared.account.set_caught_up(assignment.partitions.iter().all(is_done));
        let has_paused_data = assignment.has_paused_data;
        drop(state);
        if has_paused_data {
            // Wake the tasks that wait for memory, because a partition may now have been paused for long enough that its
            // prefetched data can be evicted.
            self.shared.account.pool.wake();
        }
        if let Some(callback) = self.shared.detach_callback() {
            self.tasks.spawn(inherit(callback));
        }
        self.shared.account.pool.trim(HOUSEKEEPING_INTERVAL);
    }

    /// Retriable errors reach no poll, so only this warning distinguishes them from an idle topic.
    fn warn_of_stall(&mut self, now: Instant) {
        let handle = ConsumerHandle { shared: self.shared.clone(), group: self.group.clone() };
        let Some(error) = handle.status().error.filter(crate::Error::is_retriable) else {
            self.stall = None;
            return;
        };
        let (since, warn_at) = self.stall.get_or_insert((now, now + STALL_WARNING_DELAY));
        if now >= *warn_at {
            tracing::warn!(
                "{error}; requests have failed for {} s, and are retried",
                (now - *since).as_secs()
            );
            *warn_at = now + STALL_WARNING_INTERVAL;
        }
    }

    fn refresh_metadata(&mut self, now: Instant, wake_at: &mut Instant) {
        if self.refresh.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let mut state = self.shared.state.lock();
        let assignment = &mut state.assignment;
        if assignment.partitions.is_empty() || !assignment.is_metadata_stale && now < self.metadata_expires {
            if now > self.refresh_after + HOUSEKEEPING_INTERVAL {
                self.refresh_backoff.reset();
            }
            return;
        }
        // Newly assigned partitions get their leaders at once, because the metadata refresh backoff is only meant for
        // errors.
        if std::mem::take(&mut assignment.has_new_partitions) && assignment.metadata_failure.is_none() {
            self.refresh_backoff.reset();
        } else if now < self.refresh_after {
            *wake_at = self.refresh_after.min(*wake_at);
            return;
        } else {
            self.shared.cluster.doubt_metadata();
        }
        assignment.is_metadata_stale = false;
        let topics: BTreeSet<_> = assignment.partitions.keys().map(|id| id.topic.clone()).collect();
        drop(state);
        self.refresh_after = now + self.refresh_backoff.next_delay();
        self.metadata_expires = deadline(self.shared.config.client.metadata_max_age);
        let shared = self.shared.clone();
        self.refresh = Some(self.tasks.spawn(inherit(async move {
            shared.cluster.retain_topics(|topic| topics.contains(topic));
            let result = shared.cluster.refresh(&topics, shared.config.allow_auto_create_topics).await;
            shared.update(|assignment| match result {
                Ok(metadata) => assignment.apply_metadata(&shared.cluster, &metadata, &topics),
                Err(error) => {
                    tracing::warn!(%error, "cannot refresh metadata; retrying");
                    assignment.is_metadata_stale = true;
                    assignment.metadata_failure = Some(error.clone());
                    if !error.is_retriable() && assignment.errors.is_empty() {
                        assignment.report(error);
                    }
                }
            });
        })));
    }

    fn needs(&self, now: Instant, wake_at: &mut Instant) -> Needs {
        let mut needs = Needs::default();
        let mut state = self.shared.state.lock();
        let (mut expired, is_deferred) = (Vec::new(), state.assignment.lookups == Lookups::Deferred);
        for (id, partition) in &mut state.assignment.partitions {
            if partition.preferred_replica.is_some_and(|(_, until)| now >= until) {
                expired.push(id.clone());
            }
            needs.sources.insert(partition.source());
            if let Some(retry_at) = partition.retry_at.filter(|at| *at > now) {
                *wake_at = retry_at.min(*wake_at);
                continue;
            }
            let leader = partition.leadership.leader;
            let targets = match partition.phase {
                _ if partition.lookup == Some(partition.version) => continue,
                Phase::Committed | Phase::Resetting(_) if is_deferred => continue,
                Phase::Committed => &mut needs.committed,
                Phase::Resetting(_) if leader >= 0 => needs.resets.entry(leader).or_default(),
                Phase::Validating if leader >= 0 => needs.validations.entry(leader).or_default(),
                _ => continue,
            };
            partition.lookup = Some(partition.version);
            targets.push(Target {
                id: id.clone(),
                version: partition.version,
                leader_epoch: partition.leadership.epoch,
                phase: partition.phase,
                position: partition.position,
            });
        }
        drop(state);
        if !expired.is_empty() {
            self.shared.update(|assignment| expired.iter().for_each(|id| assignment.prefer(id, None)));
        }
        needs
    }

    fn start(&mut self, needs: Needs) {
        let (shared, brokers) = (&self.shared, &self.shared.cluster.metadata().brokers);
        if !needs.committed.is_empty() {
            self.tasks.spawn(inherit(lookups::committed(
                shared.clone(),
                self.group.clone(),
                needs.committed,
            )));
        }
        // A broker that has just left the metadata gets an empty address, which fails and prompts a refresh.
        let address = |id: i32| brokers.get(&id).cloned().unwrap_or_default();
        for (leader, targets) in needs.resets {
            self.tasks.spawn(inherit(lookups::reset(shared.clone(), address(leader), targets)));
        }
        for (leader, targets) in needs.validations {
            self.tasks.spawn(inherit(lookups::validate(shared.clone(), address(leader), targets)));
        }
        self.fetchers.retain(|id, (old, task)| {
            let is_needed = needs.sources.contains(id) && address(*id) == *old && !task.is_finished();
            if !is_needed {
                task.abort();
            }
            is_needed
        });
        // The first fetchers get memory first. In a fixed order, short-lived consumers would rarely read from the last broker.
        let mut missing = Vec::from_iter(
            needs.sources.into_iter().filter(|id| *id >= 0 && !self.fetchers.contains_key(id)),
        );
        fastrand::shuffle(&mut missing);
        for id in missing {
            let task = self.tasks.spawn(inherit(fetch::run(shared.clone(), id, address(id))));
            self.fetchers.insert(id, (address(id), task));
        }
    }
}
