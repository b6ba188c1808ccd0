//! One memory limit that several consumers' pools share: which pool may borrow from it, which waits, and which has to give
//! memory back.
//!
//! Invariants:
//! - A pool borrows before it charges, and reports after it has freed. All borrowed memory together never exceeds the limit.
//! - A pool that is refused memory gets a ticket, its position in the wait queue, and keeps it until it has delivered a
//!   record. Older tickets are served first, and a polled pool with an older ticket loses nothing that it can use. So the
//!   oldest waiter always gets what it needs, and eventually all do.
//! - Only a pool that keeps asking stays in the queue, so one that is not polled delays nobody.
//!
//! Lock order: a consumer's state, its pool's `Ledger`, then the limit's `Book`.
//!
//! A quarter of the limit is divided into equal reserves, and consumers take turns at the rest, the longest waiting first.
//! Consumers that have nothing to read keep their reserves, but do not count when prefetch is divided.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Inner, MIN_LIMIT_BYTES, MemoryPool, Urgency};
use crate::Result;
use crate::config::at_least;

/// How often a memory pool that waits for memory from the shared limit asks again: one interval for pools near the head of
/// the wait queue, and one for those further back.
const NEAR_RETRY: Duration = Duration::from_millis(10);
const FAR_RETRY: Duration = Duration::from_millis(100);
/// A waiting pool that has not asked for memory for this long leaves the wait queue. It regains its position when it asks
/// again.
const STALE_AFTER: Duration = Duration::from_millis(250);

/// One hard limit for many consumers, each of which keeps a [`MemoryPool`] and a `buffer.memory` of its own.
///
/// A quarter of the limit is divided into equal reserves, within which a consumer does not queue for memory. Consumers take
/// turns at the rest. One that is paused, slow or not polled gives back what others need, and fetches it again later. Clones
/// refer to the same limit.
///
/// ```
/// # use weir_client::{ConsumerConfig, MemoryLimit};
/// let limit = MemoryLimit::new(32 << 20)?;
/// let orders = ConsumerConfig::new("localhost:9092").memory_pool(limit.pool(32 << 20)?);
/// let audit = ConsumerConfig::new("localhost:9092").memory_pool(limit.pool(4 << 20)?);
/// # Ok::<(), weir_client::Error>(())
/// ```
#[derive(Debug, Clone)]
pub struct MemoryLimit(Arc<Mutex<Book>>);

/// The state of a [`MemoryLimit`] at one instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LimitMetrics {
    /// The shared memory limit, in bytes.
    pub limit_bytes: usize,
    /// The bytes that all memory pools under this limit use or keep in idle buffers.
    pub used_bytes: usize,
    /// The most bytes that the memory pools under this limit have held at one time.
    pub peak_bytes: usize,
    /// The number of memory pools under this limit that have an open consumer.
    pub pools: usize,
    /// The number of those pools whose consumers have something to read. One that has reached the end of all its partitions
    /// stops counting within a second.
    pub reading_pools: usize,
    /// The number of memory pools that wait for memory which other pools are using.
    pub waiters: usize,
}

/// The stage of decoding for which a consumer borrows memory. Later stages have priority, because they free the memory of
/// earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// Memory for the received batches of a consumer that still has other batches to deliver. A request for it never joins
    /// the wait queue.
    Prefetch,
    /// Memory for the received batches of a consumer that has nothing else to deliver.
    Batch,
    /// Memory for a codec's decompression state.
    State,
    /// Memory for decompressed records.
    Output,
}

/// One pool's memory use and activity, as it reports them to the shared limit.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    /// All bytes that one consumer's memory pool uses, including prefetched batches and the records that the application
    /// holds.
    pub(super) bytes: usize,
    pub(super) prefetched: usize,
    pub(super) held: usize,
    pub(super) is_open: bool,
    /// Whether a consumer of this memory pool has something to read.
    pub(super) is_reading: bool,
    /// Whether the application has recently polled a consumer of this memory pool.
    pub(super) is_active: bool,
}

#[derive(Debug)]
struct Book {
    limit: usize,
    used: usize,
    peak: usize,
    prefetched: usize,
    held: usize,
    open: usize,
    reading: usize,
    next_number: u64,
    members: BTreeMap<u64, Member>,
    /// The memory requests of the consumer pools that are waiting, keyed by their position in the wait queue.
    queue: BTreeMap<u64, Want>,
    pruned_at: Instant,
}

#[derive(Debug)]
struct Member {
    pool: Weak<Inner>,
    changed: Arc<Notify>,
    usage: Usage,
    ticket: Option<u64>,
    /// When this memory pool last got memory from the shared limit for a batch or a codec's state, or delivered its first
    /// record after waiting for memory.
    served_at: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Want {
    member: u64,
    purpose: Purpose,
    bytes: usize,
    asked_at: Instant,
}

struct Victim {
    pool: Weak<Inner>,
    served_at: Instant,
    /// Whether this memory pool has waited for memory longer than the pool that is reclaiming memory from it. If so, this
    /// pool gives up only memory that it cannot use itself.
    is_protected: bool,
}

/// A summary of the waiting memory requests that must be served before one particular request.
#[derive(Default)]
struct Ahead {
    bytes: usize,
    batch_bytes: usize,
    /// Whether a request with higher priority needs so much memory that even memory pools within their reserved share of the
    /// limit have to wait.
    has_large: bool,
    has_older: bool,
}

impl MemoryLimit {
    /// A limit of `limit_bytes`, which are allocated on demand.
    ///
    /// # Errors
    /// [`Error::Config`](crate::Error::Config) for less than 1 MiB.
    pub fn new(limit_bytes: usize) -> Result<Self> {
        at_least("the memory limit", limit_bytes, MIN_LIMIT_BYTES)?;
        Ok(Self(Arc::new(Mutex::new(Book {
            limit: limit_bytes,
            used: 0,
            peak: 0,
            prefetched: 0,
            held: 0,
            open: 0,
            reading: 0,
            next_number: 0,
            members: BTreeMap::new(),
            queue: BTreeMap::new(),
            pruned_at: Instant::now(),
        }))))
    }

    /// A pool for one consumer, with a `buffer.memory` of `limit_bytes` or of this limit, whichever is lower.
    ///
    /// # Errors
    /// [`Error::Config`](crate::Error::Config) for less than 1 MiB.
    pub fn pool(&self, limit_bytes: usize) -> Result<MemoryPool> {
        at_least("buffer.memory", limit_bytes, MIN_LIMIT_BYTES)?;
        let limit_bytes = limit_bytes.min(self.0.lock().limit);
        Ok(MemoryPool::build(limit_bytes, |pool, changed| {
            let mut book = self.0.lock();
            book.next_number += 1;
            let (id, usage, served_at) = (book.next_number, Usage::default(), Instant::now());
            book.members.insert(id, Member { pool, changed, usage, ticket: None, served_at });
            Some(Arc::new(Loan { limit: self.clone(), id, has_ticket: AtomicBool::new(false) }))
        }))
    }

    /// The current metrics of this shared memory limit.
    pub fn metrics(&self) -> LimitMetrics {
        let mut book = self.0.lock();
        book.prune();
        LimitMetrics {
            limit_bytes: book.limit,
            used_bytes: book.used,
            peak_bytes: book.peak,
            pools: book.open,
            reading_pools: book.reading,
            waiters: book.queue.len(),
        }
    }
}

impl Book {
    fn reserve(&self) -> usize {
        self.limit / 4 / self.open.max(1)
    }

    fn prune(&mut self) {
        if !self.queue.is_empty() && self.pruned_at.elapsed() >= NEAR_RETRY {
            let now = Instant::now();
            self.pruned_at = now;
            self.queue.retain(|_, want| now.saturating_duration_since(want.asked_at) < STALE_AFTER);
        }
    }

    /// Whether one memory pool's delivered records, which the application still holds, take more of the shared limit than
    /// remains after the held records of all pools. Such a pool gets no more memory.
    fn is_hoarding(&self, id: u64) -> bool {
        self.open > 1 && self.members[&id].usage.held > self.limit - self.held
    }

    fn ahead(&self, id: u64, purpose: Purpose) -> Ahead {
        let ticket = self.members[&id].ticket.unwrap_or(u64::MAX);
        let mut ahead = Ahead::default();
        for (other, want) in self.queue.iter().filter(|(_, want)| want.member != id) {
            let is_older = *other < ticket;
            let precedes = match is_older {
                true => want.purpose >= purpose,
                false => want.purpose == Purpose::Output && purpose < Purpose::Output,
            };
            if precedes {
                ahead.bytes += want.bytes;
                ahead.batch_bytes += if want.purpose == Purpose::Batch { want.bytes } else { 0 };
                ahead.has_large |= want.bytes + self.members[&want.member].usage.bytes > self.limit / 3;
                ahead.has_older |= is_older;
            }
            // Stop scanning the wait queue once the requests ahead exceed the whole memory limit. The rest of the queue
            // cannot change the result, and hundreds of waiters repeat this scan.
            if ahead.bytes > self.limit {
                break;
            }
        }
        ahead
    }

    fn fits(&self, id: u64, purpose: Purpose, bytes: usize) -> bool {
        let (own, free) = (self.members[&id].usage, self.limit - self.used);
        if bytes > free || self.is_hoarding(id) {
            return false;
        }
        let ahead = self.ahead(id, purpose);
        if purpose == Purpose::Output {
            return bytes + ahead.bytes <= free;
        }
        if own.bytes + bytes <= self.reserve() && !ahead.has_large {
            return true;
        }
        // Decompression needs memory for both the codec's state and its output. So received batches must leave part of the
        // shared limit for codec state, and batches and codec state together must leave part of it for the output.
        let headroom = (self.limit / 4).min((self.limit - own.bytes - bytes) / 2);
        let is_only_batch = self.prefetched == own.prefetched && ahead.batch_bytes == 0;
        let may_receive = is_only_batch || self.prefetched + ahead.batch_bytes + bytes <= self.limit / 3;
        bytes + ahead.bytes + headroom <= free && (purpose == Purpose::State || may_receive)
    }

    /// The pending memory request of the consumer pool `id`, if that request is near enough to the head of the wait queue to
    /// take memory from other pools.
    fn claim(&self, id: u64) -> Option<Want> {
        let want = *self.queue.get(&self.members[&id].ticket?)?;
        let ahead = self.ahead(id, want.purpose);
        (!ahead.has_older || ahead.bytes + want.bytes <= self.limit / 4).then_some(want)
    }

    /// Wakes the first waiting memory pool for each purpose of memory, if its request now fits. Once that pool has its
    /// memory, it wakes the next one.
    fn wake(&mut self) {
        self.prune();
        for purpose in [Purpose::Output, Purpose::State, Purpose::Batch] {
            if let Some(want) = self.queue.values().find(|want| want.purpose == purpose)
                && self.fits(want.member, purpose, want.bytes)
            {
                self.members[&want.member].changed.notify_waiters();
            }
        }
    }

    fn update(&mut self, id: u64, usage: Usage) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let old = std::mem::replace(&mut member.usage, usage);
        self.used = self.used - old.bytes + usage.bytes;
        self.prefetched = self.prefetched - old.prefetched + usage.prefetched;
        self.held = self.held - old.held + usage.held;
        self.open = self.open - usize::from(old.is_open) + usize::from(usage.is_open);
        self.reading = self.reading - usize::from(old.is_reading) + usize::from(usage.is_reading);
        debug_assert!(self.used <= self.limit);
        self.peak = self.peak.max(self.used);
        if usage.bytes < old.bytes || usage.prefetched < old.prefetched {
            self.wake();
        }
    }
}

/// One pool's registration with a shared memory limit, through which it borrows memory.
#[derive(Debug)]
pub(super) struct Loan {
    limit: MemoryLimit,
    id: u64,
    /// Whether this memory pool is in the shared limit's wait queue. When it is not, a poll need not take the shared limit's
    /// lock.
    has_ticket: AtomicBool,
}

impl Loan {
    /// Borrows `bytes` from the shared limit and returns true, or else queues for them and returns false.
    pub(super) fn borrow(&self, purpose: Purpose, bytes: usize) -> bool {
        let mut guard = self.limit.0.lock();
        let book = &mut *guard;
        book.prune();
        let (fits, is_hoarding) = (book.fits(self.id, purpose, bytes), book.is_hoarding(self.id));
        let Some(member) = book.members.get_mut(&self.id) else { return false };
        if fits {
            if matches!(purpose, Purpose::Batch | Purpose::State) {
                member.served_at = Instant::now();
            }
            let usage = Usage { bytes: member.usage.bytes + bytes, ..member.usage };
            let has_waited = member.ticket.is_some_and(|ticket| book.queue.remove(&ticket).is_some());
            book.update(self.id, usage);
            if has_waited {
                book.wake();
            }
        } else if purpose != Purpose::Prefetch && member.usage.is_active && !is_hoarding {
            book.next_number += 1;
            let ticket = *member.ticket.get_or_insert(book.next_number);
            self.has_ticket.store(true, Ordering::Relaxed);
            book.queue.insert(ticket, Want { member: self.id, purpose, bytes, asked_at: Instant::now() });
        }
        fits
    }

    /// Reports the pool's current usage, which is at most what it has borrowed from the shared limit.
    pub(super) fn report(&self, usage: Usage) {
        self.limit.0.lock().update(self.id, usage);
    }

    pub(super) fn reserve(&self) -> usize {
        self.limit.0.lock().reserve()
    }

    /// The most that this pool may prefetch: a quarter of the limit, divided among it and the others that have something to
    /// read. What exceeds its reserve is lent only if it is free.
    pub(super) fn prefetch_share(&self) -> usize {
        let book = self.limit.0.lock();
        let is_counted = book.members.get(&self.id).is_some_and(|member| member.usage.is_reading);
        book.limit / 4 / (book.reading + usize::from(!is_counted))
    }

    pub(super) fn is_contended(&self) -> bool {
        !self.limit.0.lock().queue.is_empty()
    }

    pub(super) fn is_hoarding(&self) -> bool {
        self.limit.0.lock().is_hoarding(self.id)
    }

    /// Records that the consumer has delivered a record, so that it goes to the end of the wait queue when it next waits for
    /// memory.
    pub(super) fn progressed(&self) {
        if self.has_ticket.load(Ordering::Relaxed) {
            let mut guard = self.limit.0.lock();
            let Book { members, queue, .. } = &mut *guard;
            let Some(member) = members.get_mut(&self.id) else { return };
            // A consumer's memory pool that is already waiting for memory keeps its position in the wait queue, even if the
            // consumer delivers records from its previous batch.
            if member.ticket.take_if(|ticket| !queue.contains_key(ticket)).is_some() {
                member.served_at = Instant::now();
                self.has_ticket.store(false, Ordering::Relaxed);
            }
        }
    }

    /// How long to wait before asking for memory again without a wakeup. Other pools' memory becomes reclaimable as time
    /// passes.
    pub(super) fn retry_after(&self) -> Duration {
        if self.limit.0.lock().claim(self.id).is_some() { NEAR_RETRY } else { FAR_RETRY }
    }

    /// Reclaims the memory that this memory pool waits for from other pools, starting with the memory that they miss least.
    /// Returns whether that was enough. The caller must hold no lock.
    pub(super) fn make_room(&self) -> bool {
        let Some((want, victims)) = self.victims() else { return false };
        for urgency in [Urgency::Unused, Urgency::Decoding, Urgency::Prefetched] {
            for victim in victims.iter().filter(|victim| urgency == Urgency::Unused || !victim.is_protected) {
                let Some(pool) = victim.pool.upgrade().map(MemoryPool) else { continue };
                if pool.surrender(urgency, victim.served_at.elapsed())
                    && self.limit.0.lock().fits(self.id, want.purpose, want.bytes)
                {
                    return true;
                }
            }
        }
        false
    }

    /// The other memory pools that this one may reclaim memory from, the least recently served first. Those within their
    /// reserved share of the limit come last.
    fn victims(&self) -> Option<(Want, Vec<Victim>)> {
        let book = self.limit.0.lock();
        let want = book.claim(self.id).filter(|want| !book.fits(self.id, want.purpose, want.bytes))?;
        let (ticket, reserve) = (book.members[&self.id].ticket?, book.reserve());
        let others =
            book.members.values().filter(|member| member.usage.bytes > 0 && member.ticket != Some(ticket));
        let mut others: Vec<_> = others.collect();
        others.sort_by_key(|member| (member.usage.bytes <= reserve, member.served_at));
        let victim = |member: &Member| Victim {
            pool: member.pool.clone(),
            served_at: member.served_at,
            is_protected: member.usage.is_active && member.ticket.is_some_and(|other| other < ticket),
        };
        Some((want, others.into_iter().map(victim).collect()))
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut book = self.limit.0.lock();
        book.queue.retain(|_, want| want.member != self.id);
        book.update(self.id, Usage::default());
        book.members.remove(&self.id);
    }
}

impl MemoryPool {
    /// Asks this memory pool's consumers to free what they can spare for another pool, and returns whether anything was
    /// freed. `turn` is how long the consumers have had their memory.
    fn surrender(&self, urgency: Urgency, turn: Duration) -> bool {
        let before = self.metrics();
        let consumers: Vec<_> = self.0.consumers.lock().iter().filter_map(|(_, it)| it.upgrade()).collect();
        consumers.iter().for_each(|consumer| consumer.surrender(urgency, turn));
        self.trim(Duration::ZERO);
        self.metrics().used_bytes < before.used_bytes + before.idle_bytes
    }
}
