//! Lets shuttle choose which thread runs at each lock and atomic of `sync`.
//!
//! Shuttle's threads are coroutines on one thread of the system. A lock therefore never blocks that thread: the coroutine parks
//! until some lock is released, and tries again. Shuttle reports a deadlock if all of them are parked.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::sync::atomic;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::sync::mpsc::{Sender, channel};
use shuttle::{Config, FailurePersistence, Runner};

use super::rank::HELD;

type Waiters = RefCell<Vec<Sender<()>>>;

thread_local! {
    static IS_ON: Cell<bool> = const { Cell::new(false) };
    static AWAITING_RELEASE: Waiters = const { RefCell::new(Vec::new()) };
    static AWAITING_NOTIFICATION: Waiters = const { RefCell::new(Vec::new()) };
}

/// Runs `scenario` under about `count` schedules. Most of them preempt a thread only a few times, as races need.
pub(crate) fn schedules(count: u64, scenario: fn()) {
    let mut config = Config::new();
    (config.stack_size, config.failure_persistence) = (1 << 20, FailurePersistence::None);
    for seed in weir_testkit::seeds(count / 50) {
        Runner::new(PctScheduler::new_from_seed(seed, 5, 40), config.clone()).run(scenario);
        Runner::new(RandomScheduler::new_from_seed(seed, 10), config.clone()).run(scenario);
    }
}

/// Runs each of `threads` concurrently, within a scenario of [`schedules`].
pub(crate) fn concurrently(threads: &[&(dyn Fn() + Sync)]) {
    IS_ON.set(true);
    shuttle::thread::scope(|scope| threads.iter().for_each(|thread| drop(scope.spawn(thread))));
    IS_ON.set(false);
}

pub(super) fn is_on() -> bool {
    IS_ON.get() && !std::thread::panicking()
}

/// Calls shuttle, which may run other coroutines. They share the thread's record of held locks.
fn suspended(call: impl FnOnce()) {
    if is_on() {
        let held = HELD.take();
        call();
        HELD.set(held);
    }
}

/// Lets another thread run.
pub(crate) fn switch() {
    suspended(|| shuttle::thread::sleep(std::time::Duration::ZERO));
}

/// Blocks until `waiters` is emptied, which closes the channel. `guard` is released once this thread is among them.
fn park<G>(waiters: &'static std::thread::LocalKey<Waiters>, guard: G) {
    let (sender, receiver) = channel();
    waiters.with_borrow_mut(|it| it.push(sender));
    drop(guard);
    suspended(|| _ = receiver.recv());
}

pub(super) fn wait_for<G>(attempt: impl Fn() -> Option<G>) -> G {
    switch();
    loop {
        match attempt() {
            Some(guard) => return guard,
            None => park(&AWAITING_RELEASE, ()),
        }
    }
}

pub(super) fn note_release() {
    suspended(|| drop(AWAITING_RELEASE.take()));
}

pub(super) fn wait_for_notification<G>(guard: G) {
    park(&AWAITING_NOTIFICATION, guard);
}

pub(super) fn notify() {
    suspended(|| drop(AWAITING_NOTIFICATION.take()));
}

/// An atomic before whose every use another thread can run.
#[derive(Debug, Default)]
pub(crate) struct Atomic<A>(A);

pub(crate) type AtomicBool = Atomic<atomic::AtomicBool>;
pub(crate) type AtomicI64 = Atomic<atomic::AtomicI64>;
pub(crate) type AtomicU64 = Atomic<atomic::AtomicU64>;

impl<A> Atomic<A> {
    pub(crate) fn new<T>(value: T) -> Self
    where
        A: From<T>,
    {
        Self(value.into())
    }
}

impl<A> Deref for Atomic<A> {
    type Target = A;

    fn deref(&self) -> &A {
        switch();
        &self.0
    }
}
