//! A model of one consumer: its partitions, its brokers' responses and the application's polls.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::super::{
    CHECK_INTERVAL, CHUNK_BYTES, History, Holding, Link, Load, Paused, Policy, Progress, QUANTUM_BYTES,
    Receipt, Release, SMALL_FETCH_BYTES, Shares, Usage,
};
use super::spec::{PARTITION_BYTES, Pattern, Spec};

/// The defaults of `fetch.max.bytes` and `request.timeout.ms`.
const FETCH_BYTES: usize = 50 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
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
    /// The offset that follows each buffer, and the buffer's size. Only a halved buffer ends within a batch.
    buffers: VecDeque<(usize, usize)>,
    held_bytes: usize,
    history: History,
    paused_since: Option<Instant>,
    busy_until: Option<Instant>,
    /// When the partition last got records. The least recently served one joins a fetch session first.
    served: usize,
    /// Whether the partition awaits its turn after a seek.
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

/// A buffer of the last broker's response that has its memory and is arriving.
struct Arrival {
    bytes: usize,
    arrived_bytes: usize,
    progress: Progress,
    began: Instant,
    check_at: Instant,
}

pub(crate) struct Consumer {
    pub(super) spec: Spec,
    pub(super) id: u64,
    pub(super) thread: usize,
    pub(super) has_state: bool,
    /// Whether its decoder waits for memory.
    pub(super) is_blocked: bool,
    pub(super) records: usize,
    pub(super) delivered_at: Instant,
    pub(super) longest_wait: Duration,
    /// The polls that returned nothing although there was a batch.
    pub(super) needless_empty_polls: usize,
    /// The size of all responses, the part of it that has arrived in buffers, and the part of that which was dropped unread.
    pub(crate) received_bytes: usize,
    pub(super) buffered_bytes: usize,
    pub(super) discarded_bytes: usize,
    kind: Kind,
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
    link: Link,
    slow_number: Option<u64>,
    arrival: Option<Arrival>,
    polled_at: Instant,
    longest_break: Duration,
}

impl Consumer {
    pub(super) fn new(spec: Spec, kind: Kind, thread: usize, policy: &mut Policy, now: Instant) -> Self {
        let partition = |number| Partition {
            end_batch: if number < spec.hot_partitions { spec.backlog_batches } else { 1 },
            ..Partition::default()
        };
        let mut link = Link::default();
        link.batch_bytes = spec.batch_bytes;
        let consumer = Self {
            spec,
            id: policy.join(now),
            thread,
            has_state: false,
            is_blocked: false,
            records: 0,
            delivered_at: now,
            longest_wait: Duration::ZERO,
            needless_empty_polls: 0,
            received_bytes: 0,
            buffered_bytes: 0,
            discarded_bytes: 0,
            kind,
            partitions: (0..spec.partitions).map(partition).collect(),
            responses: (0..spec.brokers).map(|_| VecDeque::new()).collect(),
            sessions: vec![Vec::new(); spec.brokers],
            last_broker: 0,
            ready: VecDeque::new(),
            decoding: None,
            link,
            slow_number: None,
            arrival: None,
            polled_at: now,
            longest_break: Duration::ZERO,
        };
        consumer.report(policy, now);
        consumer
    }

    pub(crate) fn delivered(&self) -> impl Iterator<Item = usize> {
        self.partitions.iter().map(|it| it.delivered)
    }

    fn has_backlog(&self, partition: &Partition) -> bool {
        partition.position < partition.end_batch * self.spec.batch_records
    }

    pub(crate) fn is_done(&self) -> bool {
        !self.partitions.iter().any(|it| self.has_backlog(it))
    }

    pub(super) fn is_leaked(&self) -> bool {
        self.spec.pattern == Pattern::Leaking && self.records > 0
    }

    pub(super) fn has_records(&self) -> bool {
        self.partitions.iter().any(Partition::has_records)
    }

    /// Whether the next poll would have to wait for a fetch.
    pub(super) fn needs_batch(&self) -> bool {
        !self.has_records() && self.partitions.iter().any(|it| it.paused_since.is_none())
    }

    fn held_bytes(&self) -> usize {
        self.partitions.iter().map(|it| it.held_bytes).sum()
    }

    /// The bytes that have been fetched and can still be delivered.
    pub(crate) fn pending_bytes(&self) -> usize {
        let batches: usize = self.responses.iter().flatten().map(|part| part.batches).sum();
        self.held_bytes() + batches * self.spec.batch_bytes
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

    pub(super) fn usage(&self, now: Instant) -> Usage {
        let Spec { is_compressed, state_bytes, .. } = self.spec;
        let decoding = self.decoding.filter(|_| !is_compressed);
        let held = decoding.map_or(0, |number| self.partitions[number].buffers[0].1);
        Usage {
            prefetched: self.held_bytes() - held + self.arrival.as_ref().map_or(0, |it| it.bytes),
            decoding: usize::from(self.has_state) * state_bytes,
            held,
            idle: 0,
            is_open: true,
            is_reading: !self.is_done(),
            is_active: now - self.polled_at < Duration::from_secs(1),
            is_compressed,
        }
    }

    pub(super) fn report(&self, policy: &mut Policy, now: Instant) {
        if self.kind != Kind::Stock {
            policy.report(self.id, self.usage(now), now);
        }
    }

    fn may_prefetch(&self, policy: &Policy, bytes: usize, now: Instant) -> bool {
        let paused = self.partitions.iter().filter(|it| it.paused_since.is_some());
        let paused = Paused { bytes: paused.map(|it| it.held_bytes).sum(), is_blocking: false };
        let held_bytes = self.held_bytes();
        policy.allowance(self.id, now).allows(paused.readable_bytes(held_bytes), bytes)
            && Paused::may_fill(held_bytes + bytes, policy.limit)
    }

    /// Whether a partition is fetched if its share allows that. A halved buffer is read to its end first.
    fn needs_fetch(&self, number: usize) -> bool {
        let it = &self.partitions[number];
        let taken_bytes = if self.decoding == Some(number) { it.buffers[0].1 } else { 0 };
        it.held_bytes - taken_bytes <= SMALL_FETCH_BYTES
            && self.responses[number % self.spec.brokers].is_empty()
            && it.paused_since.is_none()
            && !it.is_stale
            && !(it.is_end_known && it.next_batch == it.end_batch)
            && it.buffers.back().is_none_or(|(end, _)| end % self.spec.batch_records == 0)
    }

    /// Sends a fetch to each broker whose last response has been received.
    pub(super) fn fetch(&mut self, policy: &Policy, now: Instant) {
        let (Spec { brokers, partitions, .. }, mut max_bytes) = (self.spec, FETCH_BYTES);
        if !(0..partitions).any(|number| self.needs_fetch(number)) {
            return;
        }
        if self.kind != Kind::Stock {
            let grant_bytes = policy.allowance(self.id, now).grant_bytes(brokers.min(partitions));
            max_bytes = self.link.whole_batches(grant_bytes);
            if !self.may_prefetch(policy, max_bytes, now)
                || policy.delays_fetch(self.id, now) && self.has_records()
            {
                return;
            }
        }
        let shares = (self.kind == Kind::Divided).then(|| self.shares(policy, now));
        for broker in 0..brokers {
            let led = (broker..partitions).step_by(brokers).filter(|number| self.needs_fetch(*number));
            let mut wanted = Vec::from_iter(led.filter_map(|number| {
                let load = self.load(&self.partitions[number]);
                let bytes = match shares {
                    Some(shares) => (load.held_bytes <= shares.refill_bytes(&load))
                        .then(|| shares.fetch_bytes(&load, None, 0)),
                    None => (load.held_bytes == 0).then_some(PARTITION_BYTES),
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
        let (batch_bytes, response) = (self.spec.batch_bytes, &mut self.responses[broker]);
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

    /// The size of the next buffer of a response, if the consumer would ask for its memory now.
    pub(super) fn next_buffer_bytes(&mut self, policy: &mut Policy, now: Instant) -> Option<usize> {
        let (part, batch_bytes) = (&self.responses[self.next_broker()?][0], self.spec.batch_bytes);
        let shared_bytes = CHUNK_BYTES.min(policy.reserve() / 2);
        let bytes = (shared_bytes / batch_bytes).clamp(1, part.batches) * batch_bytes;
        let is_due = self.kind == Kind::Stock
            || self.arrival.is_none()
                && (!self.link.is_slow() || policy.slow_transfers.claim(&mut self.slow_number, bytes))
                && !self.is_blocked
                && self.may_prefetch(policy, bytes, now);
        is_due.then_some(bytes)
    }

    /// Begins to receive that buffer, which has got its `bytes` of memory.
    pub(super) fn begin_buffer(&mut self, bytes: usize, policy: &mut Policy, now: Instant) {
        self.last_broker = self.next_broker().unwrap();
        let (progress, check_at) = (Progress::new(bytes), now + CHECK_INTERVAL);
        self.arrival = Some(Arrival { bytes, arrived_bytes: 0, progress, began: now, check_at });
        self.receive(policy, now);
    }

    /// Receives one tick's bytes of the buffer that is arriving. A transfer that fails takes its response along.
    pub(super) fn receive(&mut self, policy: &mut Policy, now: Instant) {
        let Some(it) = &mut self.arrival else { return };
        let (bytes, count) = (it.bytes, self.spec.link_bytes.min(it.bytes - it.arrived_bytes));
        it.arrived_bytes += count;
        it.progress.advance(count);
        self.buffered_bytes += count;
        let mut has_failed = count == 0 && now - it.began >= REQUEST_TIMEOUT;
        if now >= it.check_at {
            it.check_at += CHECK_INTERVAL;
            let (is_contended, slow) = (policy.waiters() > 0, &mut policy.slow_transfers);
            has_failed |= it.progress.must_yield(is_contended, || slow.claim(&mut self.slow_number, bytes));
        }
        if has_failed || it.arrived_bytes == bytes {
            self.link.record(&it.progress);
            self.end_transfer(has_failed, policy);
        }
        if has_failed {
            self.responses[self.last_broker].clear();
            self.report(policy, now);
        } else if self.arrival.is_none() {
            self.add_buffer(bytes);
        }
    }

    fn end_transfer(&mut self, has_failed: bool, policy: &mut Policy) {
        self.discarded_bytes += self.arrival.take().filter(|_| has_failed).map_or(0, |it| it.arrived_bytes);
        if let Some(number) = self.slow_number.take() {
            policy.slow_transfers.remove(number);
        }
    }

    fn add_buffer(&mut self, bytes: usize) {
        let broker = self.last_broker;
        let (part, batches) = (&mut self.responses[broker][0], bytes / self.spec.batch_bytes);
        let it = &mut self.partitions[part.partition];
        if let Some(receipt) = part.receipt.take() {
            it.history.receive(receipt, it.held_bytes == 0, it.next_batch + part.batches == it.end_batch);
        }
        it.next_batch += batches;
        it.held_bytes += bytes;
        it.buffers.push_back((it.next_batch * self.spec.batch_records, bytes));
        part.batches -= batches;
        let number = part.partition;
        self.responses[broker].pop_front_if(|part| part.batches == 0);
        self.mark_ready(number);
    }

    fn mark_ready(&mut self, number: usize) {
        let it = &mut self.partitions[number];
        if it.has_records() && !std::mem::replace(&mut it.is_ready, true) {
            self.ready.insert(if it.credit > 0 { 0 } else { self.ready.len() }, number);
        }
    }

    pub(super) fn holding(&self, policy: &Policy, now: Instant) -> Holding {
        let Spec { batch_bytes, batch_records, .. } = self.spec;
        let holders = || self.partitions.iter().filter(|it| it.held_bytes > 0);
        let paused_since = holders().filter_map(|it| it.paused_since).min();
        let unread_records: usize = holders().map(|it| it.buffers.back().unwrap().0 - it.position).sum();
        let shares = paused_since.filter(|_| self.kind == Kind::Divided).map(|_| self.shares(policy, now));
        let has_batches = unread_records > 0;
        Holding {
            has_batches,
            unread_bytes: unread_records * batch_bytes / batch_records,
            excess: shares.and_then(|shares| holders().filter_map(|it| shares.excess(&self.load(it))).max()),
            has_unused_state: self.has_state && !has_batches,
            restart_bytes: (self.has_state && has_batches).then_some(batch_bytes),
            is_blocked: self.is_blocked,
            idle_for: now - self.polled_at,
            paused_for: paused_since.map(|since| now - since),
            longest_break: self.longest_break,
            thread: Some(self.thread),
            ..Holding::default()
        }
    }

    /// Frees memory for another consumer. For a surplus, it drops a partition's data where the real consumer keeps half.
    pub(super) fn release(&mut self, release: Release, policy: &mut Policy, now: Instant) {
        (self.has_state, self.is_blocked) = (false, false);
        let largest = |pause: Option<Duration>| {
            let all = self.partitions.iter().enumerate();
            let paused = all.filter(|(_, it)| it.paused_since.map(|since| now - since) >= pause);
            paused.max_by_key(|(_, it)| it.held_bytes).unwrap().0
        };
        match release {
            Release::Unused | Release::State => {}
            Release::Excess(_) => self.discard(largest(Some(Duration::ZERO)), policy),
            Release::Half { paused_for } => self.halve(largest(paused_for), policy),
            Release::Batches => (0..self.partitions.len()).for_each(|number| self.discard(number, policy)),
        }
        self.report(policy, now);
    }

    /// Keeps half of a partition's buffers, or the records that fit in half of its only one when they are decompressed.
    fn halve(&mut self, number: usize, policy: &mut Policy) {
        let (Spec { batch_bytes, batch_records, is_compressed, .. }, it) =
            (self.spec, &mut self.partitions[number]);
        let mut count = it.buffers.len() / 2;
        if count == 0 {
            let ((end, bytes), expansion) = (&mut it.buffers[0], if is_compressed { 4 } else { 1 });
            *bytes /= 2;
            *end = (*end).min(it.position + batch_records * *bytes / batch_bytes / expansion);
            count = usize::from(*end > it.position);
        }
        self.keep_buffers(number, count, policy);
    }

    fn discard(&mut self, number: usize, policy: &mut Policy) {
        self.keep_buffers(number, 0, policy);
    }

    /// Drops all but `count` buffers of a partition. A batch that loses any of its records has to be fetched again as a whole.
    fn keep_buffers(&mut self, number: usize, count: usize, policy: &mut Policy) {
        let (Spec { batch_bytes, batch_records, brokers, .. }, it) =
            (self.spec, &mut self.partitions[number]);
        it.buffers.truncate(count);
        it.held_bytes = it.buffers.iter().map(|(_, bytes)| bytes).sum();
        let next_batch = it.buffers.back().map_or(it.position, |(end, _)| *end) / batch_records;
        self.discarded_bytes +=
            (std::mem::replace(&mut it.next_batch, next_batch) - next_batch) * batch_bytes;
        it.history.rewind();
        it.is_stale = false;
        self.decoding.take_if(|current| *current == number && count == 0);
        if self.responses[self.last_broker].front().is_some_and(|part| part.partition == number) {
            self.end_transfer(true, policy);
        }
        self.responses[number % brokers].retain(|part| part.partition != number);
    }

    pub(super) fn begin_poll(&mut self, policy: &mut Policy, now: Instant) {
        self.longest_break = self.longest_break.max(now - std::mem::replace(&mut self.polled_at, now));
        self.report(policy, now);
    }

    /// Polls, and returns how long the thread works on the records, if there are any.
    pub(super) fn poll(&mut self, policy: &mut Policy, now: Instant) -> Option<Duration> {
        let Spec { pattern, poll_records, record_work, period_polls, .. } = self.spec;
        let count = self.deliver(policy, now);
        self.pause_and_resume(now);
        if count == 0 {
            return None;
        }
        policy.progressed(self.id);
        // Short polls count in part, so that every kind of consumer is interrupted equally often.
        let period = |records: usize| records / poll_records / period_polls;
        (self.records, self.delivered_at) = (self.records + count, now);
        match pattern {
            _ if period(self.records) == period(self.records - count) => {}
            Pattern::Seeking => self.seek_back(period(self.records) % self.spec.hot_partitions, policy),
            Pattern::Restarting => self.restart(policy, now),
            _ => {}
        }
        self.report(policy, now);
        Some(if pattern == Pattern::Workers { Duration::ZERO } else { record_work * count as u32 })
    }

    /// Kafka's consumer drops a fetch that no longer matches the position when its turn comes. weir's drops it at once,
    /// and fetches again at that turn.
    fn seek_back(&mut self, number: usize, policy: &mut Policy) {
        let it = &mut self.partitions[number];
        let records = it.position.min(self.spec.poll_records);
        it.position -= records;
        if records > 0 && (self.kind != Kind::Stock || it.held_bytes == 0) {
            let unread_batches =
                it.next_batch.saturating_sub((it.position + records) / self.spec.batch_records);
            it.history.seek(unread_batches * self.spec.batch_bytes);
            self.discard(number, policy);
            self.partitions[number].is_stale = self.partitions[number].is_ready;
        } else if records > 0 {
            it.is_stale = true;
            self.decoding.take_if(|current| *current == number);
        }
    }

    /// Takes one poll's records.
    fn deliver(&mut self, policy: &mut Policy, now: Instant) -> usize {
        let Spec { poll_records, record_work, .. } = self.spec;
        let mut left = poll_records;
        self.decoding.take_if(|number| !self.partitions[*number].has_records());
        while left > 0
            && let Some(number) = self.decoding.take().or_else(|| self.next_partition(policy))
        {
            let it = &mut self.partitions[number];
            let (end, bytes) = it.buffers[0];
            let count = left.min(end - it.position);
            (it.position, left) = (it.position + count, left - count);
            it.delivered += count;
            it.busy_until = Some(it.busy_until.map_or(now, |at| at.max(now)) + record_work * count as u32);
            if it.position < end {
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
    fn next_partition(&mut self, policy: &mut Policy) -> Option<usize> {
        loop {
            let number = *self.ready.front()?;
            let it = &mut self.partitions[number];
            let awaits_turn = it.is_stale && self.kind != Kind::Stock;
            if awaits_turn && it.credit > 0 {
                (it.is_stale, it.is_ready) = (false, false);
                self.ready.pop_front();
            } else if !awaits_turn && !it.has_records() {
                (it.is_ready, it.credit) = (false, it.credit.min(0));
                self.ready.pop_front();
            } else if !awaits_turn && it.is_stale {
                self.discard(number, policy);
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
        let max_position = match self.spec.pattern {
            Pattern::Workers => None,
            Pattern::Pausing => Some(0),
            Pattern::Aligned => {
                let slowest =
                    self.partitions.iter().filter(|it| self.has_backlog(it)).map(|it| it.position).min();
                Some(slowest.unwrap_or(0) + self.spec.poll_records)
            }
            _ => return,
        };
        for number in 0..self.partitions.len() {
            let it = &mut self.partitions[number];
            if max_position.map_or(it.busy_until > Some(now), |max| it.position > max) {
                it.paused_since.get_or_insert(now);
            } else if let Some(since) = it.paused_since.take().filter(|_| it.held_bytes > 0) {
                it.history.resume(now - since);
                self.longest_break = self.longest_break.max(now - since);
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
            self.discard(number, policy);
            let it = &mut self.partitions[number];
            (it.history, it.is_end_known, it.served) = (History::default(), false, 0);
            (it.is_ready, it.credit) = (false, 0);
        }
    }
}
