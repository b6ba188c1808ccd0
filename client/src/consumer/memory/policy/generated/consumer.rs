//! A model of one consumer: its partitions, its brokers' responses and the application's polls.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::super::{
    CHUNK_BYTES, History, Holding, Link, Load, Paused, Policy, QUANTUM_BYTES, Receipt, Release,
    SMALL_FETCH_BYTES, Shares, Usage,
};
use super::application::{Application, Pattern};

/// The defaults of `max.partition.fetch.bytes` and `fetch.max.bytes`.
pub(super) const PARTITION_BYTES: usize = 1 << 20;
const FETCH_BYTES: usize = 50 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Kafka's consumer, which has no limit.
    Stock,
    Divided,
    /// The limit lowers only the size of a whole fetch.
    Undivided,
}

#[derive(Default)]
struct Partition {
    position: usize,
    /// The records that polls have returned. Unlike the position, a seek does not lower this.
    delivered: usize,
    /// The number of the next batch to fetch, and the number of batches in the log.
    next_batch: usize,
    end_batch: usize,
    is_end_known: bool,
    /// The number of the batch that follows each buffer, and the buffer's size.
    buffers: VecDeque<(usize, usize)>,
    held_bytes: usize,
    history: History,
    paused_since: Option<Instant>,
    busy_until: Option<Instant>,
    /// When the partition last got records. The least recently served one joins a fetch session first.
    served: usize,
    /// Whether Kafka's consumer holds a fetch from before a seek.
    is_stale: bool,
    is_ready: bool,
    credit: isize,
}

impl Partition {
    fn has_records(&self) -> bool {
        self.paused_since.is_none() && self.held_bytes > 0
    }
}

/// What is left to receive of one partition's records in a response.
struct Part {
    partition: usize,
    batches: usize,
    /// It is taken when the first buffer arrives.
    receipt: Option<Receipt>,
}

pub(super) struct Consumer<'a> {
    application: &'a Application,
    kind: Kind,
    pub(super) id: u64,
    pub(super) received_bytes: usize,
    partitions: Vec<Partition>,
    responses: Vec<VecDeque<Part>>,
    /// The partitions of each broker's fetch session, in the order in which it serves them.
    sessions: Vec<Vec<usize>>,
    /// The broker whose response last got memory. They get it in turn.
    last_broker: usize,
    /// The partitions that polls read, in the order in which their records arrived or they were resumed.
    ready: VecDeque<usize>,
    /// The partition whose first buffer is being read.
    decoding: Option<usize>,
    records: usize,
}

impl<'a> Consumer<'a> {
    pub(super) fn new(application: &'a Application, kind: Kind, policy: &mut Policy, now: Instant) -> Self {
        let partition = |number| Partition {
            end_batch: if number < application.hot_partitions { application.backlog_batches } else { 1 },
            ..Partition::default()
        };
        let partitions = (0..application.partitions).map(partition).collect();
        let responses = (0..application.brokers).map(|_| VecDeque::new()).collect();
        let consumer = Self {
            application,
            kind,
            id: policy.join(now),
            received_bytes: 0,
            partitions,
            responses,
            sessions: vec![Vec::new(); application.brokers],
            last_broker: 0,
            ready: VecDeque::new(),
            decoding: None,
            records: 0,
        };
        consumer.report(policy, now);
        consumer
    }

    pub(super) fn delivered(&self) -> impl Iterator<Item = usize> {
        self.partitions.iter().map(|it| it.delivered)
    }

    fn has_backlog(&self, partition: &Partition) -> bool {
        partition.position < partition.end_batch * self.application.batch_records
    }

    pub(super) fn is_done(&self) -> bool {
        !self.partitions.iter().any(|it| self.has_backlog(it))
    }

    fn has_records(&self) -> bool {
        self.partitions.iter().any(Partition::has_records)
    }

    /// Whether the next poll would have to wait for a fetch.
    pub(super) fn needs_batch(&self) -> bool {
        !self.has_records() && self.partitions.iter().any(|it| it.paused_since.is_none())
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.partitions.iter().map(|it| it.held_bytes).sum()
    }

    /// The bytes that have been fetched and can still be delivered.
    pub(super) fn pending_bytes(&self) -> usize {
        let batches: usize = self.responses.iter().flatten().map(|part| part.batches).sum();
        self.held_bytes() + batches * self.application.batch_bytes
    }

    fn load(&self, it: &Partition) -> Load {
        Load {
            history: it.history,
            held_bytes: it.held_bytes,
            has_backlog: !it.is_end_known || self.has_backlog(it),
            is_fetched: it.is_end_known && it.next_batch == it.end_batch,
            is_paused: it.paused_since.is_some(),
        }
    }

    fn shares(&self, policy: &Policy, now: Instant) -> Shares {
        Shares::new(
            policy.allowance(self.id, now),
            PARTITION_BYTES,
            self.partitions.iter().map(|it| self.load(it)),
        )
    }

    fn report(&self, policy: &mut Policy, now: Instant) {
        if self.kind != Kind::Stock {
            let (prefetched, is_reading, is_compressed) =
                (self.held_bytes(), !self.is_done(), self.application.is_compressed);
            let usage = Usage {
                prefetched,
                is_reading,
                is_compressed,
                is_open: true,
                is_active: true,
                ..Usage::default()
            };
            policy.report(self.id, usage, now);
        }
    }

    pub(super) fn may_prefetch(&self, policy: &Policy, bytes: usize, now: Instant) -> bool {
        let paused = self.partitions.iter().filter(|it| it.paused_since.is_some());
        let paused = Paused { bytes: paused.map(|it| it.held_bytes).sum(), is_blocking: false };
        let held_bytes = self.held_bytes();
        policy.allowance(self.id, now).allows(paused.readable_bytes(held_bytes), bytes)
            && Paused::may_fill(held_bytes + bytes, policy.limit)
    }

    /// Sends a fetch to each broker whose last response has been received.
    pub(super) fn fetch(&mut self, policy: &Policy, now: Instant) {
        let Application { brokers, batch_bytes, .. } = *self.application;
        let mut max_bytes = FETCH_BYTES;
        if self.kind != Kind::Stock {
            let mut link = Link::default();
            link.batch_bytes = batch_bytes;
            max_bytes = link.whole_batches(
                policy.allowance(self.id, now).grant_bytes(brokers.min(self.partitions.len())),
            );
            if !self.may_prefetch(policy, max_bytes, now)
                || policy.delays_fetch(self.id, now) && self.has_records()
            {
                return;
            }
        }
        let shares = (self.kind == Kind::Divided).then(|| self.shares(policy, now));
        for broker in 0..brokers {
            if !self.responses[broker].is_empty() {
                continue;
            }
            let led = self.partitions.iter().enumerate().skip(broker).step_by(brokers);
            let mut wanted = Vec::from_iter(led.filter_map(|(number, it)| {
                let load = self.load(it);
                let taken_bytes = if self.decoding == Some(number) { it.buffers[0].1 } else { 0 };
                let has_fetch = it.held_bytes - taken_bytes > SMALL_FETCH_BYTES;
                let bytes = match shares {
                    _ if load.is_paused || load.is_fetched || has_fetch => None,
                    Some(shares) => {
                        (it.held_bytes <= shares.refill_bytes(&load)).then(|| shares.fetch_bytes(&load, None))
                    }
                    None => (it.held_bytes == 0).then_some(PARTITION_BYTES),
                };
                Some((number, bytes?))
            }));
            if wanted.is_empty() {
                continue;
            }
            // A partition goes to the end of a session when it joins, and when it gets records (KIP-227).
            wanted.sort_by_cached_key(|(number, _)| {
                let place = self.sessions[broker].iter().position(|other| other == number);
                (place.unwrap_or(usize::MAX), self.partitions[*number].served)
            });
            let served_before = self.received_bytes;
            self.respond(broker, &wanted, max_bytes);
            self.sessions[broker] = wanted.iter().map(|(number, _)| *number).collect();
            self.sessions[broker].sort_by_key(|number| self.partitions[*number].served > served_before);
        }
    }

    /// Fills a response as a broker does. Only its first batch may exceed the sizes, and a later one may be cut off.
    fn respond(&mut self, broker: usize, wanted: &[(usize, usize)], mut free_bytes: usize) {
        let (batch_bytes, response) = (self.application.batch_bytes, &mut self.responses[broker]);
        for &(partition, asked_bytes) in wanted {
            let it = &mut self.partitions[partition];
            it.is_end_known = true;
            let min_bytes = if response.is_empty() { batch_bytes } else { 0 };
            let bytes =
                asked_bytes.min(free_bytes).max(min_bytes).min((it.end_batch - it.next_batch) * batch_bytes);
            let batches = bytes / batch_bytes;
            if batches > 0 {
                let next_batch_bytes = (bytes > batches * batch_bytes).then_some(batch_bytes);
                let receipt = Some(Receipt { batches, bytes: batches * batch_bytes, next_batch_bytes });
                response.push_back(Part { partition, batches, receipt });
                free_bytes = free_bytes.saturating_sub(bytes);
                self.received_bytes += bytes;
                it.served = self.received_bytes;
            } else if it.next_batch < it.end_batch && asked_bytes <= free_bytes {
                it.history.miss(asked_bytes, batch_bytes);
            }
        }
    }

    fn next_broker(&self) -> Option<usize> {
        let brokers = self.responses.len();
        (1..=brokers)
            .map(|step| (self.last_broker + step) % brokers)
            .find(|it| !self.responses[*it].is_empty())
    }

    pub(super) fn next_buffer_bytes(&self, policy: &Policy) -> Option<usize> {
        let (part, batch_bytes) = (&self.responses[self.next_broker()?][0], self.application.batch_bytes);
        let shared_bytes = CHUNK_BYTES.min(policy.reserve() / 2);
        Some((shared_bytes / batch_bytes).clamp(1, part.batches) * batch_bytes)
    }

    /// Receives the next buffer of a response, which has `bytes`.
    pub(super) fn receive(&mut self, bytes: usize) {
        let broker = self.next_broker().unwrap();
        self.last_broker = broker;
        let (part, batches) = (&mut self.responses[broker][0], bytes / self.application.batch_bytes);
        let it = &mut self.partitions[part.partition];
        if let Some(receipt) = part.receipt.take() {
            it.history.receive(receipt, it.held_bytes == 0, it.next_batch + part.batches == it.end_batch);
        }
        it.next_batch += batches;
        it.held_bytes += bytes;
        it.buffers.push_back((it.next_batch, bytes));
        part.batches -= batches;
        let number = part.partition;
        self.responses[broker].pop_front_if(|part| part.batches == 0);
        self.mark_ready(number);
    }

    fn mark_ready(&mut self, number: usize) {
        let it = &mut self.partitions[number];
        if it.has_records() && !std::mem::replace(&mut it.is_ready, true) {
            self.ready.push_back(number);
        }
    }

    pub(super) fn holding(&self, policy: &Policy, now: Instant) -> Holding {
        let (shares, unread_bytes) = (self.shares(policy, now), self.held_bytes());
        let has_surplus =
            self.kind == Kind::Divided && self.partitions.iter().any(|it| shares.has_surplus(&self.load(it)));
        Holding { has_batches: unread_bytes > 0, unread_bytes, has_surplus, ..Holding::default() }
    }

    /// Frees memory for another consumer. It drops a partition's data where the real consumer keeps half.
    pub(super) fn release(&mut self, release: Release, policy: &mut Policy, now: Instant) {
        let all = 0..self.partitions.len();
        if release == Release::Surplus {
            let paused = all.filter(|number| self.partitions[*number].paused_since.is_some());
            self.discard(paused.max_by_key(|number| self.partitions[*number].held_bytes).unwrap());
        } else {
            all.for_each(|number| self.discard(number));
        }
        self.report(policy, now);
    }

    fn discard(&mut self, number: usize) {
        let it = &mut self.partitions[number];
        (it.next_batch, it.held_bytes) = (it.position / self.application.batch_records, 0);
        it.buffers.clear();
        it.history.rewind();
        it.is_stale = false;
        self.decoding.take_if(|current| *current == number);
        self.responses[number % self.application.brokers].retain(|part| part.partition != number);
    }

    /// Polls, and returns how long the thread works on the records, if there are any.
    pub(super) fn poll(&mut self, policy: &mut Policy, now: Instant) -> Option<Duration> {
        let Application { pattern, poll_records, record_work, period_polls, .. } = *self.application;
        let count = self.deliver(now);
        self.pause_and_resume(now);
        if count == 0 {
            return None;
        }
        policy.progressed(self.id);
        // Short polls count in part, so that every kind of consumer is interrupted equally often.
        let period = |records: usize| records / poll_records / period_polls;
        self.records += count;
        match pattern {
            _ if period(self.records) == period(self.records - count) => {}
            Pattern::Seeking => self.seek_back(period(self.records) % self.application.hot_partitions),
            Pattern::Restarting => self.restart(policy, now),
            _ => {}
        }
        self.report(policy, now);
        Some(if pattern == Pattern::Workers { Duration::ZERO } else { record_work * count as u32 })
    }

    /// Kafka's consumer drops a fetch that no longer matches the position when its turn comes. weir's drops it at once.
    fn seek_back(&mut self, number: usize) {
        let it = &mut self.partitions[number];
        let records = it.position.min(self.application.poll_records);
        it.position -= records;
        if records > 0 && (self.kind != Kind::Stock || it.held_bytes == 0) {
            self.discard(number);
        } else if records > 0 {
            it.is_stale = true;
            self.decoding.take_if(|current| *current == number);
        }
    }

    /// Takes one poll's records.
    fn deliver(&mut self, now: Instant) -> usize {
        let Application { poll_records, batch_records, record_work, .. } = *self.application;
        let mut left = poll_records;
        self.decoding.take_if(|number| !self.partitions[*number].has_records());
        while left > 0
            && let Some(number) = self.decoding.take().or_else(|| self.next_partition())
        {
            let it = &mut self.partitions[number];
            let (end_batch, bytes) = it.buffers[0];
            let count = left.min(end_batch * batch_records - it.position);
            (it.position, left) = (it.position + count, left - count);
            it.delivered += count;
            it.busy_until = Some(it.busy_until.map_or(now, |at| at.max(now)) + record_work * count as u32);
            if it.position < end_batch * batch_records {
                self.decoding = Some(number);
            } else {
                it.buffers.pop_front();
                it.held_bytes -= bytes;
                if self.kind == Kind::Stock && it.held_bytes == 0 {
                    it.is_ready = false;
                    self.ready.pop_front();
                }
            }
        }
        poll_records - left
    }

    /// Kafka's `FetchCollector` finishes a partition's fetch before it goes on. weir's `begin_next_chunk` is a deficit round
    /// robin.
    fn next_partition(&mut self) -> Option<usize> {
        loop {
            let number = *self.ready.front()?;
            let it = &mut self.partitions[number];
            if !it.has_records() {
                (it.is_ready, it.credit) = (false, it.credit.min(0));
                self.ready.pop_front();
            } else if it.is_stale {
                self.discard(number);
            } else if self.kind == Kind::Stock {
                return Some(number);
            } else if it.credit <= 0 {
                it.credit += QUANTUM_BYTES;
                self.ready.rotate_left(1);
            } else {
                it.credit -= it.buffers[0].1 as isize;
                return Some(number);
            }
        }
    }

    fn pause_and_resume(&mut self, now: Instant) {
        let max_position = match self.application.pattern {
            Pattern::Workers => None,
            Pattern::Aligned => {
                let slowest =
                    self.partitions.iter().filter(|it| self.has_backlog(it)).map(|it| it.position).min();
                Some(slowest.unwrap_or(0) + self.application.poll_records)
            }
            _ => return,
        };
        for number in 0..self.partitions.len() {
            let it = &mut self.partitions[number];
            if max_position.map_or(it.busy_until > Some(now), |max| it.position > max) {
                it.paused_since.get_or_insert(now);
            } else if let Some(since) = it.paused_since.take().filter(|_| it.held_bytes > 0) {
                it.history.resume(now - since);
                self.mark_ready(number);
            }
        }
    }

    fn restart(&mut self, policy: &mut Policy, now: Instant) {
        policy.leave(self.id, now);
        self.id = policy.join(now);
        self.ready.clear();
        self.sessions.fill(Vec::new());
        for number in 0..self.partitions.len() {
            self.discard(number);
            let it = &mut self.partitions[number];
            (it.history, it.is_end_known, it.served) = (History::default(), false, 0);
            (it.is_ready, it.credit) = (false, 0);
        }
    }
}
