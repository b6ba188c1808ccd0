//! One consumer's access to its memory pool (`buffer.memory`): which fetches and decompressions get memory, and which wait.

use std::sync::Weak;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use tokio::sync::Semaphore;

use super::ledger::{Balance, Ledger, Use};
use super::limit::{FAR_RETRY, Loan};
use super::policy::{Allowance, Holding, MIN_THREAD_WAIT, Need, Paused, Purpose, Release};
use super::{Block, Charge, MemoryPool};
use crate::{Error, TopicPartition};

/// The record decoder needs this many bytes of the memory pool, and they are not free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consumer) struct Shortage(pub(in crate::consumer) usize);

/// The interface through which a memory pool asks a consumer to free memory. It is called without any lock held.
pub(in crate::consumer) trait Reclaim: Send + Sync {
    /// Whether the consumer's next poll would have to wait for a fetch.
    fn needs_batch(&self) -> bool;

    fn paused(&self) -> Paused;

    /// A consumer whose state is locked is at work. It then reports nothing, unless the caller `may_block`.
    fn holding(&self, may_block: bool) -> Holding;

    fn release(&self, release: Release);
}

#[derive(Debug)]
pub(in crate::consumer) struct Account {
    pub(in crate::consumer) pool: MemoryPool,
    id: u64,
    consumer: Weak<dyn Reclaim>,
    /// The queues of the fetches that wait for memory. They are first in, first out, so that neither a broker nor a large
    /// batch is starved.
    grant_turn: Semaphore,
    admission_turn: Semaphore,
}

/// A soft reservation of memory for one fetch's `max_bytes`. Other fetches cannot request the same memory, so a response
/// normally gets memory without waiting. Batches that have already arrived may still use it, because a long poll must not
/// delay a large batch from another broker.
#[derive(Debug)]
pub(in crate::consumer) struct Grant<'a> {
    account: &'a Account,
    pub(in crate::consumer) bytes: usize,
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        self.account.update(&mut self.account.ledger(), |balance| balance.granted -= self.bytes);
        self.account.pool.wake();
    }
}

/// Counts a task as waiting for memory. If a waiting fetch is cancelled, it withdraws that fetch's request for memory.
struct Waiter<'a> {
    account: &'a Account,
    has_demand: bool,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut ledger = self.account.ledger();
        ledger.end_wait();
        if self.has_demand && !self.account.balance(&ledger).is_decoder_waiting {
            self.account.set_demand(&mut ledger, None);
        }
        drop(ledger);
        self.account.pool.wake();
    }
}

impl Account {
    pub(in crate::consumer) fn open(pool: MemoryPool, consumer: Weak<dyn Reclaim>) -> Self {
        let mut ledger = pool.0.ledger.lock();
        let id = ledger.next_id();
        ledger.accounts.insert(id, Balance::default());
        ledger.report();
        drop(ledger);
        let mut consumers = pool.0.consumers.lock();
        consumers.push((id, consumer.clone()));
        drop(consumers);
        Self { pool, id, consumer, grant_turn: Semaphore::new(1), admission_turn: Semaphore::new(1) }
    }

    /// Removes this consumer from the memory pool, so that the other consumers get its share. Memory that is already charged
    /// to it stays charged until it is freed.
    pub(in crate::consumer) fn close(&self) {
        self.set_decoder_shortage(None);
        self.pool.0.consumers.lock().retain(|(id, _)| *id != self.id);
        let mut ledger = self.ledger();
        self.set_demand(&mut ledger, None);
        ledger.accounts.remove(&self.id);
        ledger.trim(Duration::ZERO);
        drop(ledger);
        self.pool.wake();
    }

    pub(in crate::consumer) fn allowance(&self) -> Allowance {
        self.ledger().allowance()
    }

    /// Limits the prefetched data of each consumer of this memory pool to `bytes`. A consumer may exceed that by one batch
    /// at a time.
    pub(in crate::consumer) fn limit_prefetch(&self, bytes: usize) {
        self.ledger().max_allowance = bytes;
    }

    /// The size for a buffer that several small batches share. It is `bytes`, or less under a shared memory limit, so that
    /// it fits in the part of that limit that is reserved for this consumer.
    pub(in crate::consumer) fn buffer_bytes(&self, bytes: usize) -> usize {
        bytes.min(self.loan().reserve() / 2)
    }

    /// Notes that a poll has returned records.
    pub(in crate::consumer) fn progressed(&self) {
        self.loan().progressed();
    }

    /// Takes back what the policy allows for `need`, and returns whether the other pools have now left enough.
    pub(in crate::consumer) fn make_room(&self, need: Need) -> bool {
        self.consumer.upgrade().is_some_and(|consumer| self.loan().make_room(&self.pool, consumer, need))
    }

    pub(in crate::consumer) fn shares_limit(&self) -> bool {
        self.loan().is_shared()
    }

    pub(super) fn loan(&self) -> &Loan {
        &self.pool.0.loan
    }

    /// Whether the shared limit has refused memory since the last poll with records.
    pub(in crate::consumer) fn waits_for_others(&self) -> bool {
        self.loan().was_refused()
    }

    fn needs_batch(&self) -> bool {
        self.consumer.upgrade().is_some_and(|consumer| consumer.needs_batch())
    }

    fn paused(&self) -> Paused {
        self.consumer.upgrade().map(|consumer| consumer.paused()).unwrap_or_default()
    }

    /// Withdraws a refused request for memory to decode, unless a poll made it.
    pub(in crate::consumer) fn withdraw_decoding(&self) {
        if !self.is_decoder_waiting() {
            self.loan().withdraw_decoding();
        }
    }

    pub(super) fn count_slow(&self, change: impl FnOnce(&mut usize)) {
        self.update(&mut self.ledger(), |balance| change(&mut balance.slow));
        self.pool.wake();
    }

    /// Tells a shared limit whether the next batch will need memory for decompression.
    pub(in crate::consumer) fn expect_batch(&self, is_compressed: bool) {
        let mut ledger = self.ledger();
        if std::mem::replace(&mut ledger.is_compressed, is_compressed) != is_compressed {
            ledger.report();
        }
    }

    /// Waits until there is memory for a fetch from one of `brokers` brokers. It does not wait for the data of paused
    /// partitions, which is evicted only for batches that have actually arrived.
    pub(in crate::consumer) async fn grant(&self, brokers: usize, max_bytes: usize) -> Grant<'_> {
        let _turn = self.grant_turn.acquire().await;
        let mut waiter = None;
        loop {
            let changed = self.pool.changed();
            let paused = self.paused();
            let is_delayed = self.loan().delays_fetch() && !self.needs_batch();
            {
                let mut ledger = self.ledger();
                let (balance, allowance) = (self.balance(&ledger), ledger.allowance());
                let bytes = allowance.grant_bytes(brokers).min(max_bytes);
                let fits = allowance.allows(paused.readable_bytes(balance.queued()), balance.granted + bytes);
                if fits && !is_delayed && self.demand(&ledger).is_none() {
                    self.update(&mut ledger, |balance| balance.granted += bytes);
                    return Grant { account: self, bytes };
                }
                waiter.get_or_insert_with(|| self.begin_wait(&mut ledger));
            }
            if is_delayed {
                let _ = tokio::time::timeout(FAR_RETRY, changed).await;
            } else {
                changed.await;
            }
        }
    }

    /// Waits until `bytes` can be charged for received batches. It calls `is_wanted` after each [`MemoryPool::wake`], and
    /// returns `None` once that is false. The callback's argument says whether this wait needs memory beyond the consumer's
    /// own prefetched data.
    pub(in crate::consumer) async fn admit(
        &self,
        bytes: usize,
        grant: &mut Grant<'_>,
        is_wanted: impl Fn(bool) -> bool,
    ) -> Option<Charge> {
        self.set_caught_up(false);
        let _turn = self.admission_turn.acquire().await;
        let mut waiter: Option<(Waiter<'_>, Instant)> = None;
        // The first attempt usually succeeds without a scan for the paused partitions.
        let mut is_first = true;
        loop {
            let changed = self.pool.changed();
            if waiter.as_ref().is_some_and(|(waiter, _)| !is_wanted(waiter.has_demand)) {
                return None;
            }
            let is_needed = self.shares_limit() && self.needs_batch();
            let paused = if is_first { Paused::default() } else { self.paused() };
            let (waited, is_starved, is_refused) = {
                let mut ledger = self.ledger();
                let balance = self.balance(&ledger);
                let promised = self.promised(&ledger);
                let allowance = ledger.allowance();
                let is_allowed = allowance.allows(balance.queued(), bytes)
                    || allowance.allows(paused.readable_bytes(balance.queued()), bytes)
                        && Paused::may_fill(ledger.used + bytes, ledger.limit);
                let fits_pool =
                    !balance.is_decoder_waiting && is_allowed && bytes + promised <= ledger.free();
                let purpose = if is_needed { Purpose::Batch } else { Purpose::Prefetch };
                if fits_pool && ledger.borrow(purpose, bytes) {
                    let spent = bytes.min(grant.bytes);
                    grant.bytes -= spent;
                    self.update(&mut ledger, |balance| balance.granted -= spent);
                    ledger.add(self.id, Use::Prefetched, bytes);
                    return Some(Charge::new(&self.pool, self.id, Use::Prefetched, bytes));
                }
                if std::mem::take(&mut is_first) {
                    continue;
                }
                let (waiter, since) =
                    waiter.get_or_insert_with(|| (self.begin_wait(&mut ledger), Instant::now()));
                // If other pools have the memory, nothing that this one holds or has asked for is discarded.
                let is_refused = fits_pool && !self.loan().is_hoarding();
                let has_demand = balance.prefetched == 0 && !balance.is_decoder_waiting && !is_refused;
                if has_demand || waiter.has_demand && !balance.is_decoder_waiting {
                    self.set_demand(&mut ledger, has_demand.then_some(bytes));
                }
                waiter.has_demand = has_demand;
                (since.elapsed(), has_demand, is_refused)
            };
            // The partition may have been paused or revoked while this fetch was queued for memory.
            if !is_wanted(is_starved) {
                return None;
            }
            let is_crowded = paused.is_blocking && (is_needed || !is_refused);
            if is_starved {
                self.relieve(self.starvation(waited), changed).await;
            } else if is_crowded || is_refused && is_needed {
                self.relieve(Need { waited, is_crowded, ..Need::default() }, changed).await;
            } else if is_refused {
                let _ = tokio::time::timeout(FAR_RETRY, changed).await;
            } else {
                changed.await;
            }
        }
    }

    /// The need of a consumer that has `waited` without progress. Only one that is polled can be the first in its pool.
    pub(in crate::consumer) fn starvation(&self, waited: Duration) -> Need {
        let ledger = self.ledger();
        let is_pool_full = ledger.demands.iter().map(|(_, bytes)| bytes).sum::<usize>() > ledger.free();
        let is_first =
            self.balance(&ledger).is_active && self.demand(&ledger).is_some() && self.promised(&ledger) == 0;
        Need { waited, is_crowded: false, is_starved: true, is_pool_full, is_first }
    }

    /// Takes memory back for `need`. Unless that is enough, it waits until `changed` completes or more may be taken.
    pub(in crate::consumer) async fn relieve(&self, need: Need, changed: impl Future<Output = ()>) {
        if !self.make_room(need) {
            let max_delay = if need.is_crowded { MIN_THREAD_WAIT } else { Duration::MAX };
            let _ = tokio::time::timeout(self.loan().retry_after().min(max_delay), changed).await;
        }
    }

    /// The bytes of memory that other consumers wait for, counting only those that are being polled and began to wait before
    /// this one.
    fn promised(&self, ledger: &Ledger) -> usize {
        let is_active = |id: &u64| ledger.accounts.get(id).is_some_and(|balance| balance.is_active);
        let active = ledger.demands.iter().filter(|(id, _)| is_active(id));
        active.take_while(|(id, _)| *id != self.id).map(|(_, bytes)| bytes).sum()
    }

    pub(in crate::consumer) fn set_active(&self, is_active: bool) {
        let mut ledger = self.ledger();
        self.update(&mut ledger, |balance| balance.is_active = is_active);
        ledger.report();
        drop(ledger);
        self.pool.wake();
    }

    /// Records whether the consumer has nothing to read, so that it takes no share of a shared memory limit.
    pub(in crate::consumer) fn set_caught_up(&self, is_caught_up: bool) {
        let mut ledger = self.ledger();
        if self.balance(&ledger).is_caught_up != is_caught_up {
            self.update(&mut ledger, |balance| balance.is_caught_up = is_caught_up);
            ledger.report();
        }
    }

    pub(in crate::consumer) fn is_decoder_waiting(&self) -> bool {
        self.balance(&self.ledger()).is_decoder_waiting
    }

    /// Charges the memory of a codec's decompression state to the consumer's memory pool.
    pub(in crate::consumer) fn charge_decoding(&self, bytes: usize) -> Result<Charge, Shortage> {
        self.charge(Purpose::State, bytes)
    }

    fn charge(&self, purpose: Purpose, bytes: usize) -> Result<Charge, Shortage> {
        self.pool.charge_decoding(self.id, purpose, bytes)?;
        Ok(Charge::new(&self.pool, self.id, Use::Decoding, bytes))
    }

    /// Allocates a buffer for decompressed records. A large buffer is charged to the memory pool as it fills, through
    /// [`Block::cover`], so that it can use the memory that its compressed input frees.
    pub(in crate::consumer) fn output_block(&self, len: usize) -> Result<Block, Shortage> {
        if !self.pool.is_reused(len) {
            return Ok(Block::uncharged(&self.pool, self.id, len));
        }
        let cost = self.pool.cost(len);
        Ok(self.charge(Purpose::Output, cost)?.allocate(len))
    }

    /// Whether evicting this consumer's prefetched data could free the memory that its decoder lacks.
    pub(in crate::consumer) fn could_fit(&self, Shortage(bytes): Shortage) -> bool {
        let ledger = self.ledger();
        // If the limit that several memory pools share refused the memory, it has to come from other pools, so evicting this
        // consumer's data would not help.
        let is_own = !self.shares_limit() || bytes > ledger.free();
        is_own && bytes <= ledger.free() + self.balance(&ledger).prefetched
    }

    /// Records how much memory the consumer's batch decoder is waiting for. While it waits, this consumer prefetches
    /// nothing, and the other consumers of the memory pool leave that much free.
    pub(in crate::consumer) fn set_decoder_shortage(&self, shortage: Option<Shortage>) {
        let mut ledger = self.ledger();
        let Some(balance) = ledger.accounts.get_mut(&self.id) else { return };
        match (std::mem::replace(&mut balance.is_decoder_waiting, shortage.is_some()), shortage) {
            (false, None) => return,
            (false, Some(_)) => ledger.begin_wait(),
            (true, None) => ledger.end_wait(),
            (true, Some(_)) => {}
        }
        self.set_demand(&mut ledger, shortage.map(|Shortage(bytes)| bytes));
        drop(ledger);
        if shortage.is_none() {
            self.pool.wake();
        }
    }

    /// The error for the offsets of a batch or record that needs more than the whole pool.
    pub(in crate::consumer) fn too_large_error(
        &self,
        partition: TopicPartition,
        (base_offset, last_offset): (i64, i64),
        needed_bytes: usize,
    ) -> Error {
        let limit_bytes = self.pool.limit();
        let needed_bytes = needed_bytes.max(limit_bytes + 1);
        let advice = self.loan().advice(needed_bytes);
        Error::RecordTooLarge { partition, base_offset, last_offset, needed_bytes, limit_bytes, advice }
    }

    /// The error that says why this consumer cannot progress, if records that the application holds are the reason.
    pub(in crate::consumer) fn held_error(&self) -> Option<Error> {
        let ledger = self.ledger();
        let needed_bytes = self.promised(&ledger) + ledger.demands[self.demand(&ledger)?].1;
        let evictable = ledger.prefetched - self.balance(&ledger).prefetched;
        let metrics = ledger.metrics();
        (needed_bytes > ledger.free() + evictable || self.loan().is_hoarding()).then_some(Error::BudgetHeld {
            held_bytes: metrics.held_bytes,
            leases: metrics.held_buffers,
            oldest_age: ledger.oldest_hold()?,
            needed_bytes,
            limit_bytes: metrics.limit_bytes,
            setting: self.loan().setting(),
        })
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.pool.0.ledger.lock()
    }

    fn balance(&self, ledger: &Ledger) -> Balance {
        ledger.accounts.get(&self.id).copied().unwrap_or_default()
    }

    fn update(&self, ledger: &mut Ledger, change: impl FnOnce(&mut Balance)) {
        ledger.accounts.get_mut(&self.id).map(change);
    }

    fn demand(&self, ledger: &Ledger) -> Option<usize> {
        ledger.demands.iter().position(|(id, _)| *id == self.id)
    }

    fn set_demand(&self, ledger: &mut Ledger, bytes: Option<usize>) {
        match (self.demand(ledger), bytes) {
            (Some(index), Some(bytes)) => ledger.demands[index].1 = bytes,
            (Some(index), None) => drop(ledger.demands.remove(index)),
            (None, bytes) => ledger.demands.extend(bytes.map(|bytes| (self.id, bytes))),
        }
    }

    fn begin_wait(&self, ledger: &mut Ledger) -> Waiter<'_> {
        ledger.begin_wait();
        Waiter { account: self, has_demand: false }
    }
}

impl MemoryPool {
    /// Charges memory for decoding. It may take all free memory, because the decoder frees prefetched memory
    /// as it progresses.
    pub(super) fn charge_decoding(
        &self,
        account: u64,
        purpose: Purpose,
        bytes: usize,
    ) -> Result<(), Shortage> {
        let mut ledger = self.0.ledger.lock();
        if bytes > ledger.free() || !ledger.borrow(purpose, bytes) {
            return Err(Shortage(bytes));
        }
        ledger.add(account, Use::Decoding, bytes);
        Ok(())
    }
}
