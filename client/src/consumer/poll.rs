//! Waits for records. Records leave the shared state only in the step that returns them, which makes waiting cancel-safe.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::changes::MAX_INTERRUPTION;
use super::config::HeldPolicy;
use super::decode::Sink;
use super::memory::Need;
use super::quota::FetchQuota;
use super::record::Record;
use super::shared::{Shared, State};
use crate::cluster::deadline;
use crate::{Result, TopicPartition};

/// The most bytes that a poll decompresses or parses before it releases the lock on the consumer's state. A poll of
/// the Java binding may also work through the records that it returns.
const MAX_WORK_BYTES: usize = 4 << 20;
/// The most bytes that a poll decompresses again in addition, to get back to its position in an interrupted batch.
const MAX_REPEATED_BYTES: usize = 32 << 20;
/// A poll lets other tasks run at least this often, so that heartbeats and prefetch continue on a single thread.
const YIELD_INTERVAL: Duration = Duration::from_millis(2);

/// How often `poll_batch` checks whether the records that it has collected hold the memory that the next fetch needs.
const COLLECT_INTERVAL: Duration = Duration::from_millis(25);

/// The limits on the records that one poll may return.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) records: usize,
    /// The poll's size limit in bytes. The record that reaches it is the last one that the poll returns.
    pub(super) bytes: usize,
    /// Whether the poll also ends when a partition reaches its end.
    pub(super) announces_ends: bool,
}

impl Limits {
    pub(super) fn records(records: usize) -> Self {
        Self { records, bytes: usize::MAX, announces_ends: false }
    }
}

/// A guard that marks the application as inside `poll`, and so as finished with all records that were returned before.
pub(super) struct Polling<'a> {
    shared: &'a Shared,
    has_ended: bool,
}

impl<'a> Polling<'a> {
    pub(super) fn begin(shared: &'a Shared) -> Self {
        let mut state = shared.state.lock();
        state.polls += 1;
        let idle_since = state.idle_since.take();
        if shared.account.shares_limit() {
            state.observe_poll(idle_since);
        }
        state.assignment.sought.clear();
        state.assignment.skipped.clear();
        if std::mem::take(&mut state.is_dormant) {
            shared.account.set_active(true);
        }
        if std::mem::take(&mut state.is_poll_awaited) {
            shared.polled.notify_waiters();
        }
        Self { shared, has_ended: false }
    }

    /// Marks the application as being inside `poll` again. No new guard is kept, because the `Polling` guard of an earlier
    /// call will end the poll.
    pub(super) fn resume(shared: &'a Shared) {
        Self::begin(shared).has_ended = true;
    }

    fn end(&mut self, state: &mut State, now: Instant) {
        state.idle_since = Some(now);
        state.has_progressed = true;
        (state.caller.waiting_since, state.caller.waited) = (None, Duration::ZERO);
        self.has_ended = true;
    }
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.shared.state.lock().idle_since = Some(Instant::now());
        }
    }
}

/// A guard for the records that `poll_batch` is collecting. If the call is cancelled, they are delivered again.
struct Collecting<'a> {
    shared: &'a Shared,
    is_complete: bool,
}

impl Drop for Collecting<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            self.shared.take_back();
        }
        self.shared.state.lock().is_collecting = false;
    }
}

/// Tells a poll that has just received records whether more records can follow, or whether it must return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// More records may already be prefetched.
    Records,
    /// No records follow until a fetch brings more.
    Fetch,
    /// The poll must return its records now, because a rebalance, an error or a lack of memory is waiting for that.
    Return,
}

/// What a poll may still return after a round.
#[derive(Debug)]
struct Rest {
    limits: Limits,
    quota: Option<FetchQuota>,
}

enum Attempt {
    /// The poll must first run a step of a rebalance.
    Rebalancing,
    Done(Result<()>),
    /// Decoding made progress but has not produced a record yet.
    Busy,
    Starved,
    Empty,
}

#[derive(Debug)]
pub(super) struct Poller {
    last_yield: Instant,
    /// Whether the last poll was cancelled while it yielded to other tasks. The next must not yield first, or a poll whose
    /// future is polled only once would never progress.
    was_yielding: bool,
    /// When the record decoder began to wait for memory, if it is waiting.
    starved_since: Option<Instant>,
    next: Next,
    /// The partition and its end offset, if the last poll returned without a record because it reached the end of that
    /// partition. It is set only with [`Limits::announces_ends`].
    pub(super) end: Option<(TopicPartition, i64)>,
    /// A poll stops after this many bytes, and continues with [`next_round`](Self::next_round).
    pub(super) round_bytes: usize,
    rest: Option<Rest>,
}

impl Poller {
    pub(super) fn new() -> Self {
        Self {
            last_yield: Instant::now(),
            was_yielding: false,
            starved_since: None,
            next: Next::Fetch,
            end: None,
            round_bytes: usize::MAX,
            rest: None,
        }
    }

    /// Collects records until a limit or `timeout` is reached, or until holding the collected records would keep the
    /// consumer from progressing.
    pub(super) async fn collect(
        &mut self,
        shared: &Shared,
        limits: Limits,
        timeout: Duration,
    ) -> Result<Vec<Record>> {
        let (mut records, deadline) = (Vec::new(), deadline(timeout));
        self.poll(shared, &mut records, limits, timeout).await?;
        if records.is_empty() {
            return Ok(records);
        }
        // While more records are collected, the application counts as outside `poll`. This keeps the collected records from
        // being committed, and their partitions from being revoked, before they are returned.
        shared.state.lock().is_collecting = true;
        let mut collecting = Collecting { shared, is_complete: false };
        let mut polling = Polling { shared, has_ended: true };
        let size =
            |record: &Record| record.key().map_or(0, <[u8]>::len) + record.value().map_or(0, <[u8]>::len);
        let mut bytes: usize = records.iter().map(size).sum();
        while records.len() < limits.records && bytes < limits.bytes {
            let (deliverable, count, now) = (shared.deliverable.notified(), records.len(), Instant::now());
            self.attempt(&mut polling, &mut records, Limits { bytes: limits.bytes - bytes, ..limits }, now);
            bytes += records[count..].iter().map(size).sum::<usize>();
            match self.next {
                _ if now >= deadline || records.len() >= limits.records || bytes >= limits.bytes => break,
                Next::Return => break,
                Next::Fetch if shared.account.held_error().is_some() => break,
                Next::Fetch => {
                    let _ = timeout_at(deadline.min(now + COLLECT_INTERVAL), deliverable).await;
                }
                Next::Records => tokio::task::yield_now().await,
            }
        }
        collecting.is_complete = true;
        Ok(records)
    }

    /// Polls for records and appends them to `records`, which must be empty. It waits up to `timeout` for the first record.
    pub(super) async fn poll(
        &mut self,
        shared: &Shared,
        records: &mut Vec<Record>,
        limits: Limits,
        timeout: Duration,
    ) -> Result<()> {
        let mut polling = Polling::begin(shared);
        let now = Instant::now();
        if std::mem::take(&mut self.was_yielding) || now - self.last_yield < YIELD_INTERVAL {
            if let Attempt::Done(result) = self.attempt(&mut polling, records, limits, now) {
                return result;
            }
        } else {
            (self.last_yield, self.was_yielding) = (now, true);
            tokio::task::yield_now().await;
            self.was_yielding = false;
        }
        let deadline = deadline(timeout);
        loop {
            let (deliverable, memory) = (shared.deliverable.notified(), shared.account.pool.changed());
            let now = Instant::now();
            let attempt = self.attempt(&mut polling, records, limits, now);
            if let Attempt::Rebalancing = attempt {
                // As in Java, the poll's timeout does not interrupt a rebalance callback, unless that callback may itself be
                // waiting for this poll to return.
                if timeout_at(deadline.max(now + MAX_INTERRUPTION), shared.run_step()).await.is_err() {
                    return Ok(());
                }
                continue;
            }
            let starved_for = self.starved_since.map_or(Duration::ZERO, |since| now - since);
            let wait = async {
                match attempt {
                    Attempt::Busy => tokio::task::yield_now().await,
                    Attempt::Starved => {
                        shared.account.relieve(shared.account.starvation(starved_for), memory).await;
                    }
                    _ => deliverable.await,
                }
            };
            if let Attempt::Done(result) = &attempt {
                return result.clone();
            }
            // The future that waits for memory is polled once even after the deadline, so that a poll with a zero timeout
            // reclaims memory too.
            if timeout_at(deadline, wait).await.is_err() || now >= deadline {
                if shared.account.waits_for_others() {
                    shared.state.lock().caller.waited += timeout;
                }
                let error =
                    shared.account.held_error().filter(|_| shared.config.held_policy == HeldPolicy::Error);
                return error.map_or(Ok(()), Err);
            }
        }
    }

    /// Appends the records that can be delivered without waiting to `records`, which must be empty.
    pub(super) fn try_poll(
        &mut self,
        shared: &Shared,
        records: &mut Vec<Record>,
        limits: Limits,
    ) -> Result<()> {
        match self.attempt(&mut Polling::begin(shared), records, limits, Instant::now()) {
            Attempt::Done(result) => result,
            _ => Ok(()),
        }
    }

    pub(super) fn has_next_round(&self) -> bool {
        self.rest.is_some()
    }

    /// Replaces `records`, which are the last round of a poll, with its next round. That round can be empty.
    pub(super) fn next_round(&mut self, shared: &Shared, records: &mut Vec<Record>) {
        // One record stays meanwhile, because a poll that has records neither waits for memory nor takes an error.
        let last = records.pop();
        records.clear();
        if let (Some(last), Some(Rest { limits, .. })) = (last, &self.rest) {
            let limits = Limits { records: limits.records + 1, ..*limits };
            records.push(last);
            self.deliver(&mut Polling { shared, has_ended: true }, records, limits, Instant::now());
            records.remove(0);
        }
    }

    /// Takes the records that are ready. If other consumers can spare the memory to decompress them, it does not wait for that.
    fn attempt(
        &mut self,
        polling: &mut Polling<'_>,
        records: &mut Vec<Record>,
        limits: Limits,
        now: Instant,
    ) -> Attempt {
        loop {
            match self.deliver(polling, records, limits, now) {
                Attempt::Starved if polling.shared.account.make_room(Need::default()) => {}
                attempt => return attempt,
            }
        }
    }

    fn deliver(
        &mut self,
        polling: &mut Polling<'_>,
        records: &mut Vec<Record>,
        limits: Limits,
        now: Instant,
    ) -> Attempt {
        let (shared, count) = (polling.shared, records.len());
        let rest = self.rest.take().filter(|_| count > 0);
        let mut state = shared.state.lock();
        let State { assignment, polls, is_suspended, caller, repeated_bytes, .. } = &mut *state;
        if assignment.request_lookups() {
            shared.changed.notify_waiters();
        }
        if *is_suspended && records.is_empty() && shared.step.is_filled() {
            return Attempt::Rebalancing;
        }
        let (follows_java, max_bytes) = (shared.cluster.follows_java(), shared.account.pool.limit() / 4);
        let free_bytes = limits.bytes.min(max_bytes);
        // A poll of Java's consumer returns all that has been fetched, so it may decompress and then parse that much.
        let work_bytes = MAX_WORK_BYTES.min(max_bytes) + if follows_java { 2 * free_bytes } else { 0 };
        let mut sink = Sink {
            records,
            max_records: limits.records,
            free_bytes: free_bytes.min(self.round_bytes),
            work_bytes: work_bytes + 2 * MAX_REPEATED_BYTES.min(*repeated_bytes),
            parsed_bytes: 0,
            stops_at_last_record: follows_java,
        };
        self.next = Next::Return;
        let may_deliver = assignment.errors.is_empty() && !*is_suspended;
        let announces_ends = may_deliver && limits.announces_ends;
        self.end = announces_ends.then(|| assignment.next_end()).flatten();
        if may_deliver && self.end.is_none() {
            let mut quota =
                rest.map_or_else(|| follows_java.then(|| FetchQuota::new(&shared.config)), |rest| rest.quota);
            let effects = assignment.deliver(&mut sink, &mut quota, *polls, &shared.account);
            if sink.free_bytes == 0 && free_bytes > self.round_bytes {
                let bytes =
                    free_bytes.saturating_sub(sink.records[count..].iter().map(Record::size_bytes).sum());
                let limits = Limits { records: limits.records - sink.records.len(), bytes, ..limits };
                self.rest = (limits.records > 0 && bytes > 0).then_some(Rest { limits, quota });
            }
            if !sink.records.is_empty() {
                *repeated_bytes = 0;
                shared.account.progressed();
            }
            if !effects.must_return {
                self.next = if sink.is_full() { Next::Records } else { Next::Fetch };
            }
            if announces_ends && sink.records.is_empty() {
                self.end = assignment.next_end();
            }
            if effects.shortage.is_some() || effects.needs_requests || self.starved_since.is_some() {
                shared.account.set_decoder_shortage(effects.shortage);
                self.starved_since = effects.shortage.map(|_| self.starved_since.unwrap_or(now));
            }
            if effects.has_finished_chunk
                && shared.account.shares_limit()
                && assignment.decoder.current().is_none()
            {
                // A fetch that was refused memory for prefetch may now queue for it.
                shared.account.pool.wake();
            }
            if effects.needs_requests {
                shared.changed.notify_waiters();
            }
        }
        let is_empty = sink.records.is_empty() && self.end.is_none() && assignment.skipped.is_empty();
        if is_empty {
            caller.waiting_since.get_or_insert(now);
        }
        let result = match is_empty.then(|| assignment.errors.pop_front()) {
            None => Ok(()),
            Some(Some(error)) => Err(error),
            Some(None) if sink.is_full() => return Attempt::Busy,
            Some(None) if self.starved_since.is_some() && !*is_suspended => return Attempt::Starved,
            Some(None) => return Attempt::Empty,
        };
        polling.end(&mut state, now);
        Attempt::Done(result)
    }
}
