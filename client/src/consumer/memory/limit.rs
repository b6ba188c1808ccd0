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

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Inner, MIN_LIMIT_BYTES, MemoryPool, Urgency};
use crate::Result;
use crate::config::at_least;

/// How often a pool that waits for memory asks again: near the head of the wait queue, and further back.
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
    /// The used and idle bytes of all pools.
    pub used_bytes: usize,
    /// The highest `used_bytes` so far.
    pub peak_bytes: usize,
    /// The pools that have an open consumer.
    pub pools: usize,
    /// The pools that wait for memory which others have.
    pub waiters: usize,
}

/// What memory is borrowed for. Later stages of decoding free the memory of earlier ones, so they have priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// Received batches of a consumer that still has others to deliver. Such a request never waits in the queue.
    Prefetch,
    /// Received batches of a consumer that has nothing else to deliver.
    Batch,
    /// A codec's state.
    State,
    /// Decompressed records.
    Output,
}

/// One pool's memory use and activity, as it reports them to the shared limit.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    /// All of the pool's bytes, including the prefetched ones and those that the application holds.
    pub(super) bytes: usize,
    pub(super) prefetched: usize,
    pub(super) held: usize,
    pub(super) is_open: bool,
    /// Whether the application has polled lately.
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
    next_number: u64,
    members: BTreeMap<u64, Member>,
    /// The pools that wait for memory, keyed by their position in the queue.
    queue: BTreeMap<u64, Want>,
    pruned_at: Instant,
}

#[derive(Debug)]
struct Member {
    pool: Weak<Inner>,
    changed: Arc<Notify>,
    usage: Usage,
    ticket: Option<u64>,
    /// When the pool last got memory for a batch or a codec's state, or delivered its first record after a wait.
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
    /// Whether this pool has waited longer than the one that wants its memory. It then gives up only what it cannot use.
    is_protected: bool,
}

/// The waiting requests for memory that have priority over a given request.
#[derive(Default)]
struct Ahead {
    bytes: usize,
    batch_bytes: usize,
    /// Whether a request with higher priority needs so much memory that even pools within their reserved share have to wait.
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

    /// The limit's gauges.
    pub fn metrics(&self) -> LimitMetrics {
        let mut book = self.0.lock();
        book.prune();
        LimitMetrics {
            limit_bytes: book.limit,
            used_bytes: book.used,
            peak_bytes: book.peak,
            pools: book.open,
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

    /// Whether a pool's application holds more delivered records than it leaves for all other pools. Such a pool gets no
    /// more memory.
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
            // Hundreds of waiters ask again and again, and the rest of the queue would not change their result.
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
        // Decompression needs memory for both the codec's state and its output. So received batches are limited, to leave
        // space for the state, and both must leave some for the output.
        let headroom = (self.limit / 4).min((self.limit - own.bytes - bytes) / 2);
        let is_only_batch = self.prefetched == own.prefetched && ahead.batch_bytes == 0;
        let may_receive = is_only_batch || self.prefetched + ahead.batch_bytes + bytes <= self.limit / 3;
        bytes + ahead.bytes + headroom <= free && (purpose == Purpose::State || may_receive)
    }

    /// The memory that a pool waits for, if it is near enough to the head of the wait queue to take memory from other pools.
    fn claim(&self, id: u64) -> Option<Want> {
        let want = *self.queue.get(&self.members[&id].ticket?)?;
        let ahead = self.ahead(id, want.purpose);
        (!ahead.has_older || ahead.bytes + want.bytes <= self.limit / 4).then_some(want)
    }

    /// Wakes the first waiting pool for each kind of memory use. When that pool is served, it wakes the next.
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
    /// Whether this pool has a position in the wait queue. It lets most polls skip the shared limit's lock.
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

    pub(super) fn is_contended(&self) -> bool {
        !self.limit.0.lock().queue.is_empty()
    }

    pub(super) fn is_hoarding(&self) -> bool {
        self.limit.0.lock().is_hoarding(self.id)
    }

    /// The consumer has delivered a record, so its next wait begins at the end of the queue.
    pub(super) fn progressed(&self) {
        if self.has_ticket.load(Ordering::Relaxed) {
            let mut guard = self.limit.0.lock();
            let Book { members, queue, .. } = &mut *guard;
            let Some(member) = members.get_mut(&self.id) else { return };
            // A pool that is already waiting for its next batch keeps its position in the queue, even if it delivers records
            // from the previous batch.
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

    /// Takes the memory that this pool waits for from other pools, starting with what costs them least. Returns whether that
    /// was enough. The caller must hold no lock.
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

    /// The pools that this one may take memory from, the least recently served first. Those within their reserved share come
    /// last.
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
    /// Frees the memory that this pool's consumers can spare for another pool, given that they have had it for `turn`.
    /// Returns whether anything was freed.
    fn surrender(&self, urgency: Urgency, turn: Duration) -> bool {
        let before = self.metrics();
        let consumers: Vec<_> = self.0.consumers.lock().iter().filter_map(|(_, it)| it.upgrade()).collect();
        consumers.iter().for_each(|consumer| consumer.surrender(urgency, turn));
        self.trim(Duration::ZERO);
        self.metrics().used_bytes < before.used_bytes + before.idle_bytes
    }
}
