//! The producer's state: it collects records into batches and decides which batches go into the next requests.
//!
//! It does no I/O, and time is an argument.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use weir_protocol::records::{HEADER_SIZE_BYTES, NewRecord};

use super::config::Settings;
use super::delivery::{Delivery, Outcome, Tally};
use super::memory::{BATCH_OVERHEAD_BYTES, Memory};
use super::payload::Payload;
use super::queue::{Attempt, Batch, Identity, Response, bump_epoch};
use super::record::ProducerRecord;
use super::topics::{Key, Topic, Topics};
use super::transaction::Transaction;
use crate::cluster::Metadata;
use crate::{Error, ErrorCode, Result, TopicPartition};

/// The framing of a batch in a request, without its topic's name.
const FRAMING_BYTES: usize = HEADER_SIZE_BYTES + 16;
/// The most batches in one Produce request, which bounds the size of its response.
const MAX_BATCHES_PER_REQUEST: usize = 4096;

/// Notifications from the accumulator to the background tasks and to waiting calls.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// Wakes the sender task when a batch may be ready.
    pub(super) sender: Notify,
    /// Wakes the metadata refresh when a topic's metadata is stale.
    pub(super) refresher: Notify,
    /// Wakes the task that makes coordinator requests, when a producer id is needed or a partition must be added to the
    /// transaction.
    pub(super) coordinator: Notify,
    /// Wakes all waiters when a metadata request has ended.
    pub(super) refreshed: Notify,
    /// Wakes all waiting tasks when the producer has no unfinished batch left.
    pub(super) emptied: Notify,
}

/// Why a record was not appended.
#[derive(Debug)]
pub(super) enum Blocked {
    Metadata,
    Memory,
    Refused(Box<Error>),
}

impl From<Error> for Blocked {
    fn from(error: Error) -> Self {
        Self::Refused(error.into())
    }
}

/// The batches for one Produce request, at most one per partition.
pub(super) struct Request {
    pub(super) broker: i32,
    pub(super) batches: Vec<(Key, Attempt)>,
    size_bytes: usize,
}

#[derive(Debug, Default)]
struct Broker {
    in_flight: u32,
    throttled_until: Option<Instant>,
}

pub(super) struct Accumulator {
    settings: Arc<Settings>,
    memory: Arc<Memory>,
    signals: Arc<Signals>,
    pub(super) topics: Topics,
    /// The partitions with batches, the least recently served first.
    active: VecDeque<Key>,
    brokers: BTreeMap<i32, Broker>,
    /// The producer id and epoch that a partition uses when it starts numbering its batches from sequence 0.
    pub(super) identity: Option<Identity>,
    pub(super) transaction: Option<Transaction>,
    /// Why the producer accepts no more records, once it has closed or failed.
    pub(super) end: Option<Error>,
    pub(super) tally: Tally,
    /// When the sender task will next check for ready batches if nothing wakes it earlier.
    wake_at: Option<Instant>,
    /// The `send` calls that wait for memory. While there are any, no batch lingers.
    pub(super) waiters: usize,
    /// The time at which a `send` call last yielded to other tasks, or 0 if the next call should yield.
    yielded_ms: i64,
}

impl Accumulator {
    pub(super) fn new(settings: Arc<Settings>, memory: Arc<Memory>, signals: Arc<Signals>) -> Self {
        Self {
            transaction: settings.is_transactional().then(Transaction::default),
            settings,
            memory,
            signals,
            topics: Topics::default(),
            active: VecDeque::new(),
            brokers: BTreeMap::new(),
            identity: None,
            end: None,
            tally: Tally::default(),
            wake_at: None,
            waiters: 0,
            yielded_ms: 0,
        }
    }

    /// Whether a `send` call should yield to other tasks. A loop of `send` calls would otherwise keep the sender task from
    /// running until `buffer.memory` is full.
    #[inline]
    pub(super) fn should_yield(&mut self, now_ms: i64) -> bool {
        std::mem::replace(&mut self.yielded_ms, now_ms) != now_ms && !self.active.is_empty()
    }

    /// Copies `record` into a batch. While `send` calls are waiting for memory, only the first of them may take any.
    #[inline]
    pub(super) fn append(
        &mut self,
        record: &ProducerRecord<'_>,
        timestamp_ms: i64,
        is_first_waiter: bool,
        clock: impl FnOnce() -> Instant,
    ) -> Result<Delivery, Blocked> {
        self.check_accepts_records()?;
        let fields = record.fields();
        if fields.max_size_bytes() > self.settings.body_bytes {
            self.check_size(&fields)?;
        }
        let index = self.topics.find(record.topic).ok_or(Blocked::Metadata)?;
        let topic = &mut self.topics[index];
        let partitioner = self.settings.config.partitioner;
        let key = partitioner.effective_key(record.key);
        let partition = match (record.partition, key) {
            (Some(partition), _) => partition as usize,
            (None, Some(key)) if topic.count > 0 => partitioner.partition_of(key, topic.count),
            (None, _) => topic.sticky,
        };
        if partition >= topic.count {
            return Err(Blocked::Metadata);
        }
        let body_bytes = topic.body_bytes;
        if let Some(batch) = topic.partitions[partition].open_batch()
            && let Some(payload) = &batch.payload
            && payload.size_bytes() + fields.max_size_bytes() <= payload.capacity().min(body_bytes)
        {
            return Ok(push(batch, &fields, timestamp_ms));
        }
        if self.waiters > 0 && !is_first_waiter {
            return Err(Blocked::Memory);
        }
        let is_sticky = record.partition.is_none() && key.is_none();
        let batch =
            self.make_room(Key { topic: index, partition }, is_sticky, &fields, timestamp_ms, clock())?;
        Ok(push(batch, &fields, timestamp_ms))
    }

    #[inline]
    pub(super) fn check_accepts_records(&self) -> Result<()> {
        match (&self.end, &self.transaction) {
            (None, None) => Ok(()),
            (Some(error), _) => Err(error.clone()),
            (None, Some(transaction)) => transaction.check_is_open(),
        }
    }

    fn check_size(&self, record: &NewRecord<'_>) -> Result<()> {
        let (config, size) = (&self.settings.config, record.size_bytes(0, 0));
        let (property, needed_bytes, limit_bytes) = if size + HEADER_SIZE_BYTES > config.max_request_size {
            ("max.request.size", size + HEADER_SIZE_BYTES, config.max_request_size)
        } else if size + BATCH_OVERHEAD_BYTES + self.settings.compressor_bytes > config.buffer_memory {
            ("buffer.memory", config.memory_for(size + BATCH_OVERHEAD_BYTES), config.buffer_memory)
        } else {
            return Ok(());
        };
        Err(Error::SendTooLarge { property, needed_bytes, limit_bytes })
    }

    /// Grows the open batch or opens another one. It takes all the memory that it needs or none.
    #[inline(never)]
    fn make_room(
        &mut self,
        mut key: Key,
        is_sticky: bool,
        record: &NewRecord<'_>,
        timestamp_ms: i64,
        now: Instant,
    ) -> Result<&mut Batch, Blocked> {
        if !self.grow(key, record)? {
            self.send_open_batch(key, now);
            if is_sticky {
                key.partition = self.topics[key.topic].next_sticky();
            }
            if !self.grow(key, record)? {
                self.send_open_batch(key, now);
                self.open(key, record.size_bytes(0, 0), timestamp_ms, now)?;
            }
        }
        let topic = &mut self.topics[key.topic];
        if is_sticky {
            topic.sticky = key.partition;
        }
        Ok(topic.partitions[key.partition].open_batch().expect("it was just grown or opened"))
    }

    /// Makes `record` fit in the open batch. Returns false if there is none, or if it is full.
    fn grow(&mut self, key: Key, record: &NewRecord<'_>) -> Result<bool, Blocked> {
        let topic = &mut self.topics[key.topic];
        let open = topic.partitions[key.partition].open_batch();
        let Some(payload) = open.and_then(|batch| batch.payload.as_mut()) else { return Ok(false) };
        let size = payload.size_bytes() + record.max_size_bytes();
        if size > topic.body_bytes {
            return Ok(false);
        }
        if size > payload.capacity() {
            payload.move_to(self.memory.take(size).ok_or(Blocked::Memory)?);
        }
        Ok(true)
    }

    /// Ends the lingering of a batch that is full.
    fn send_open_batch(&mut self, key: Key, now: Instant) {
        let partition = &mut self.topics[key.topic].partitions[key.partition];
        let Some(batch) = partition.open_batch() else { return };
        batch.due = now;
        partition.expected_bytes = batch.payload.as_ref().map_or(0, Payload::size_bytes);
        self.yielded_ms = 0;
        self.signals.sender.notify_one();
    }

    fn open(&mut self, key: Key, size_bytes: usize, timestamp_ms: i64, now: Instant) -> Result<(), Blocked> {
        let topic = &mut self.topics[key.topic];
        let partition = &mut topic.partitions[key.partition];
        let batches = &mut partition.queue.batches;
        let expected_bytes = size_bytes.max(partition.expected_bytes.min(topic.body_bytes));
        // Fall back to a buffer that just fits the record only if the partition has no queued batches. Otherwise the small
        // buffer would have to grow later, which displaces recycled buffers.
        let smallest = || batches.is_empty().then(|| self.memory.take(size_bytes)).flatten();
        let buffer = self.memory.take(expected_bytes).or_else(smallest).ok_or(Blocked::Memory)?;
        let outcome = Outcome::new(TopicPartition::new(topic.name.clone(), key.partition as i32));
        let mut batch = Batch::new(outcome, Payload::new(buffer, timestamp_ms), &self.settings, now);
        if size_bytes >= topic.body_bytes {
            (batch.due, self.yielded_ms) = (now, 0);
        }
        if self.wake_at.is_none_or(|at| batch.due < at) {
            self.signals.sender.notify_one();
        }
        batches.push_back(batch);
        topic.used_at = now;
        if !std::mem::replace(&mut partition.is_active, true) {
            self.active.push_back(key);
        }
        if self.transaction.as_mut().is_some_and(|transaction| transaction.want(key)) {
            self.signals.coordinator.notify_one();
        }
        Ok(())
    }

    /// Expires the producer's overdue batches, and collects the ready batches into at most one Produce request per broker.
    /// Also returns the time at which to call this function again.
    pub(super) fn drain(&mut self, now: Instant) -> (Vec<Request>, Option<Instant>) {
        for key in &self.active {
            let queue = &mut self.topics[key.topic].partitions[key.partition].queue;
            queue.expire(&self.settings, &mut self.tally, now);
        }
        self.fail_transaction_after_failure();
        let (mut requests, mut served) = (Vec::new(), Vec::new());
        self.wake_at = None;
        for _ in 0..self.active.len() {
            let Some(key) = self.active.pop_front() else { break };
            let partition = &mut self.topics[key.topic].partitions[key.partition];
            if partition.queue.batches.is_empty() {
                partition.is_active = false;
                partition.queue.batches.shrink_to(4);
                continue;
            }
            let expires = partition.queue.expires();
            let wait = match self.drain_partition(key, &mut requests, now) {
                Ok(()) => {
                    served.push(key);
                    Some(now)
                }
                Err(wait) => {
                    self.active.push_back(key);
                    wait
                }
            };
            self.wake_at = [self.wake_at, expires, wait].into_iter().flatten().min();
        }
        self.active.extend(served);
        if self.active.is_empty() {
            self.signals.emptied.notify_waiters();
        }
        for request in &requests {
            self.brokers.entry(request.broker).or_default().in_flight += 1;
        }
        (requests, self.wake_at)
    }

    /// Adds one of the partition's batches to a request, or returns the time at which that may be possible. `None` means
    /// that only an event can make it possible.
    fn drain_partition(
        &mut self,
        key: Key,
        requests: &mut Vec<Request>,
        now: Instant,
    ) -> Result<(), Option<Instant>> {
        let after = |at: Option<Instant>| if at.is_some_and(|at| now < at) { Err(at) } else { Ok(()) };
        let config = &self.settings.config;
        let topic = &mut self.topics[key.topic];
        let partition = &mut topic.partitions[key.partition];
        let (leader, queue) = (partition.leader, &mut partition.queue);
        after(queue.retry_at)?;
        if leader < 0 {
            let context = format!("finding the leader of {}-{}", topic.name, key.partition);
            let no_leader = || Error::broker(context, ErrorCode::LEADER_NOT_AVAILABLE, None);
            queue.postpone(topic.error.clone().unwrap_or_else(no_leader), now);
            topic.is_stale = true;
            self.signals.refresher.notify_one();
            return Err(queue.retry_at);
        }
        if let Some(broker) = self.brokers.get(&leader) {
            if broker.in_flight >= config.max_in_flight {
                return Err(None);
            }
            after(broker.throttled_until)?;
        }
        if self.transaction.as_ref().is_some_and(|transaction| !transaction.includes(key)) {
            return Err(None);
        }
        let index = queue.candidate(leader, now).ok_or(None)?;
        let batch = &queue.batches[index];
        if batch.is_open() && self.waiters == 0 && self.end.is_none() {
            after(Some(batch.due))?;
        }
        let body_bytes = batch.payload.as_ref().map_or(0, Payload::size_bytes);
        let size_bytes = body_bytes + FRAMING_BYTES + topic.name.len();
        let request = requests.iter_mut().find(|request| request.broker == leader);
        if request.as_ref().is_some_and(|request| {
            request.size_bytes + size_bytes > config.max_request_size
                || request.batches.len() == MAX_BATCHES_PER_REQUEST
        }) {
            return Err(Some(now));
        }
        let Some(attempt) =
            queue.dispatch(index, leader, topic.body_bytes, &mut self.identity, &self.settings)
        else {
            self.signals.coordinator.notify_one();
            return Err(None);
        };
        partition.expected_bytes = body_bytes;
        match request {
            Some(request) => {
                request.size_bytes += size_bytes;
                request.batches.push((key, attempt));
            }
            None => requests.push(Request { broker: leader, batches: vec![(key, attempt)], size_bytes }),
        }
        Ok(())
    }

    /// Completes a Produce request, and applies to each of its batches the result that `respond` returns for it.
    pub(super) fn resolve(
        &mut self,
        request: Request,
        mut respond: impl FnMut(&Attempt) -> Response,
        throttle: Duration,
        now: Instant,
    ) {
        let broker = self.brokers.entry(request.broker).or_default();
        broker.in_flight -= 1;
        if !throttle.is_zero() {
            broker.throttled_until = Some(now + throttle);
        }
        for (key, attempt) in request.batches {
            let (response, topic) = (respond(&attempt), &mut self.topics[key.topic]);
            if let Response::Failed(error) | Response::NotSent(error) = &response
                && error.code().is_none_or(ErrorCode::is_invalid_metadata)
            {
                (topic.is_stale, topic.partitions[key.partition].is_leader_named) = (true, false);
                self.signals.refresher.notify_one();
            }
            let (queue, sent_bytes) =
                (&mut topic.partitions[key.partition].queue, attempt.payload.sealed_raw_bytes());
            if queue.resolve(attempt, response, &self.settings, &mut self.tally, now) {
                topic.body_bytes = topic.body_bytes.min(sent_bytes / 2);
            }
        }
        self.fail_transaction_after_failure();
        self.signals.sender.notify_one();
    }

    /// Makes all batches ready to send without lingering, and returns handles to their future results.
    pub(super) fn flush(&mut self, now: Instant) -> Vec<Arc<Outcome>> {
        let mut outcomes = Vec::new();
        for key in &self.active {
            for batch in &mut self.topics[key.topic].partitions[key.partition].queue.batches {
                batch.due = now;
                outcomes.push(batch.outcome.clone());
            }
        }
        self.signals.sender.notify_one();
        outcomes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub(super) fn is_busy(&self, broker: i32) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.in_flight > 0)
    }

    /// Fails all batches with `error`, and wakes the waiting `send` calls so that they check whether they can still proceed.
    pub(super) fn fail_all(&mut self, error: &Error) {
        for key in &self.active {
            let queue = &mut self.topics[key.topic].partitions[key.partition].queue;
            queue.fail_while(|_| true, error, &mut self.tally);
        }
        self.tally.new_failure = None;
        self.wake_all();
    }

    /// Stops the producer from accepting records. If it is called again, the first error is kept.
    pub(super) fn end(&mut self, error: Error) {
        self.end.get_or_insert(error);
        self.wake_all();
    }

    fn wake_all(&self) {
        self.signals.sender.notify_one();
        self.signals.refreshed.notify_waiters();
        self.signals.emptied.notify_waiters();
        self.memory.released.notify_one();
    }

    fn fail_transaction_after_failure(&mut self) {
        if let Some(error) = self.tally.new_failure.take() {
            self.fail_transaction(error);
        }
    }

    /// Marks all topics for a refresh. Limits learned from MESSAGE_TOO_LARGE may be outdated too.
    pub(super) fn mark_all_stale(&mut self) {
        for topic in self.topics.iter_mut() {
            (topic.is_stale, topic.body_bytes) = (true, self.settings.body_bytes);
        }
        self.signals.refresher.notify_one();
    }

    /// Returns the topics whose metadata needs a refresh, and clears their stale flags.
    pub(super) fn take_stale(&mut self) -> Vec<Arc<str>> {
        let take = |topic: &mut Topic| std::mem::take(&mut topic.is_stale).then(|| topic.name.clone());
        self.topics.iter_mut().filter_map(take).collect()
    }

    /// Applies the result of a metadata refresh for the topics `names`. Returns true if all of them were new and are now
    /// known.
    pub(super) fn update(&mut self, names: &[Arc<str>], metadata: Result<&Metadata, &Error>) -> bool {
        let mut are_new = true;
        for name in names {
            let Some(index) = self.topics.find(name) else { continue };
            let topic = &mut self.topics[index];
            match metadata {
                Ok(metadata) => topic.update(metadata, &self.settings),
                Err(error) => topic.error = Some(error.clone()),
            }
            topic.refreshes += 1;
            are_new &= topic.refreshes == 1 && topic.error.is_none();
            if let Some(error) =
                topic.error.as_ref().filter(|error| metadata.is_ok() && !error.is_retriable())
            {
                for partition in &mut topic.partitions {
                    partition.queue.fail_while(|_| true, error, &mut self.tally);
                }
            }
        }
        self.fail_transaction_after_failure();
        self.signals.sender.notify_one();
        self.signals.refreshed.notify_waiters();
        are_new
    }

    /// Forgets unused topics and brokers, and returns whether a topic expired.
    pub(super) fn expire_unused(&mut self, now: Instant) -> bool {
        self.brokers
            .retain(|_, broker| broker.in_flight > 0 || broker.throttled_until.is_some_and(|at| now < at));
        // The producer forgets idle topics only if its epoch can change, because forgetting a topic drops its sequence
        // numbers.
        if self.transaction.as_ref().is_some_and(|transaction| !transaction.can_change_epoch()) {
            return false;
        }
        let max_idle = self.settings.config.metadata_max_idle;
        let has_expired = self.topics.remove_if(|topic| {
            topic.used_at + max_idle <= now && !topic.partitions.iter().any(|partition| partition.is_active)
        });
        match &mut self.transaction {
            _ if !has_expired => {}
            Some(transaction) => transaction.needs_new_epoch = true,
            None => bump_epoch(&mut self.identity),
        }
        has_expired
    }
}

#[inline]
fn push(batch: &mut Batch, record: &NewRecord<'_>, timestamp_ms: i64) -> Delivery {
    batch.payload.as_mut().expect("an open batch is not in flight").append(record, timestamp_ms);
    batch.records += 1;
    Delivery::new(batch.outcome.clone(), batch.records - 1, timestamp_ms)
}
