//! Races leases, waits, cancellations and the reclaiming of a cache under shuttle, which reports a lost wakeup as a deadlock.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, TryLockError};
use std::task::{Context, Waker};

use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::RandomScheduler;
use shuttle::{Config, Runner, future, thread};

use crate::lock::lock;
use crate::{Budget, Holder, Lifetime, Pool};

const POOL_BYTES: u64 = 12;
const RESERVE_BYTES: u64 = 4;

thread_local! {
    static IS_EXPLORING: Cell<bool> = const { Cell::new(false) };
}

/// Lets other threads run before `mutex` is locked. They share one thread of the system, which must therefore never block.
pub(crate) fn wait_until_free<T>(mutex: &Mutex<T>) {
    while IS_EXPLORING.get() && !std::thread::panicking() {
        thread::yield_now();
        if !matches!(mutex.try_lock(), Err(TryLockError::WouldBlock)) {
            return;
        }
    }
}

/// The number of the simulated thread, which chooses its shard.
pub(crate) fn thread_number() -> Option<usize> {
    (IS_EXPLORING.get() && !std::thread::panicking()).then(|| usize::from(thread::current().id()) + 1)
}

/// Gets a lease in one of three ways, and changes its size. `in_use` counts the leased bytes apart from the ledger.
fn use_memory(budget: &Budget, in_use: &AtomicU64) {
    let (mut random, holder) = (thread_rng(), Holder::default());
    let most = if random.gen_bool(0.5) { 3 } else { POOL_BYTES };
    let bytes = random.gen_range(1..=most);
    let lease = match random.gen_range(0..4) {
        0 => budget.try_lease(bytes, holder),
        1 => return drop(pin!(budget.lease(bytes, holder)).poll(&mut Context::from_waker(Waker::noop()))),
        _ => future::block_on(budget.lease(bytes, holder)).inspect_err(|error| {
            assert!(bytes > RESERVE_BYTES, "a request within the reserve fails: {error}")
        }),
    };
    let Ok(mut lease) = lease else { return };
    let _ = lease.try_resize(random.gen_range(0..=most));
    let bytes = lease.bytes();
    assert!(in_use.fetch_add(bytes, Relaxed) + bytes <= POOL_BYTES + 2 * RESERVE_BYTES);
    let part = lease.split(bytes / 2);
    lease.absorb(part);
    in_use.fetch_sub(bytes, Relaxed);
}

fn scenario() {
    let (pool, in_use) = (Pool::new(POOL_BYTES, POOL_BYTES / 2), AtomicU64::new(0));
    // The lower limit makes the credits small enough to be opened in this pool.
    let (pool, limit) = if thread_rng().gen_bool(0.5) { (pool.for_threads(2), 24) } else { (pool, 100) };
    let lifetimes =
        [Lifetime::Transient, [Lifetime::Transient, Lifetime::State][thread_rng().gen_range(0..2)]];
    let budgets = lifetimes.map(|lifetime| pool.budget("use", lifetime, RESERVE_BYTES, limit));
    let cache = pool.budget("cache", Lifetime::Cache, 0, 100).try_lease(5, Holder::default());
    let cache = Arc::new(Mutex::new(Some(cache.unwrap())));
    let reclaim = move || drop(lock(&cache).take());
    pool.on_pressure(reclaim.clone());
    thread::scope(|scope| {
        for budget in budgets.iter().cycle().take(5) {
            scope.spawn(|| (0..2).for_each(|_| use_memory(budget, &in_use)));
        }
    });
    reclaim();
    assert!(budgets.iter().all(|budget| budget.used() == 0 && !budget.has_waiters()));
    assert!(pool.report().used == 0 && pool.report().peak <= POOL_BYTES, "{pool:?}");
}

#[test]
fn the_bound_holds_and_every_wait_ends_under_any_schedule() {
    IS_EXPLORING.set(true);
    for seed in weir_testkit::seeds(3) {
        Runner::new(RandomScheduler::new_from_seed(seed, 1000), Config::new()).run(scenario);
    }
}
