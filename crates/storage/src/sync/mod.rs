//! The locks of `parking_lot`, each with a rank in one order (`rank`). In a release build they add nothing.
//!
//! In this crate's unit tests, they and the atomics below are also where shuttle switches threads (`explore`).

#[cfg(test)]
pub(crate) mod explore;
pub(crate) mod rank;

use std::ops::{Deref, DerefMut};
#[cfg(not(test))]
pub(crate) use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::lock_api::{self, RawRwLock};

#[cfg(test)]
pub(crate) use self::explore::{AtomicBool, AtomicI64, AtomicU64};
use self::rank::{Held, LEAF};

/// The guard `G` of a lock with the rank `R`.
#[derive(Debug)]
#[must_use]
pub(crate) struct Guard<G, const R: u8>(G, Held<R>);

pub(crate) type MutexGuard<'a, T, const R: u8 = LEAF> = Guard<parking_lot::MutexGuard<'a, T>, R>;
pub(crate) type RwLockReadGuard<'a, T, const R: u8> = Guard<parking_lot::RwLockReadGuard<'a, T>, R>;
pub(crate) type RecursiveRwLockReadGuard<'a, T, const R: u8> =
    Guard<parking_lot::RecursiveRwLockReadGuard<'a, T>, R>;

impl<G, const R: u8> Guard<G, R> {
    fn new(guard: G) -> Self {
        Self(guard, Held::new())
    }

    #[track_caller]
    #[inline]
    fn acquire(is_recursive: bool, wait: impl FnOnce() -> G, _attempt: impl Fn() -> Option<G>) -> Self {
        rank::check(R, is_recursive);
        #[cfg(test)]
        if explore::is_on() {
            return Self::new(explore::wait_for(_attempt));
        }
        Self::new(wait())
    }
}

impl<G: Deref, const R: u8> Deref for Guard<G, R> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.0
    }
}

impl<G: DerefMut, const R: u8> DerefMut for Guard<G, R> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.0
    }
}

#[derive(Debug, Default)]
pub(crate) struct Mutex<T, const R: u8 = LEAF>(parking_lot::Mutex<T>);

impl<T, const R: u8> Mutex<T, R> {
    pub(crate) fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    #[track_caller]
    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T, R> {
        Guard::acquire(false, || self.0.lock(), || self.0.try_lock())
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T, R>> {
        self.0.try_lock().map(Guard::new)
    }

    pub(crate) fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T, R>> {
        #[cfg(test)]
        if explore::is_on() {
            explore::switch();
            return self.try_lock();
        }
        self.0.try_lock_for(timeout).map(Guard::new)
    }

    /// Takes the lock and hands it to the thread that has waited longest.
    pub(crate) fn yield_to_waiter(&self) {
        parking_lot::MutexGuard::unlock_fair(self.lock().0);
    }

    pub(crate) fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Releases the lock until a notification. It can also return without one.
    pub(crate) fn wait<'a, T>(&self, mut guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        #[cfg(test)]
        if explore::is_on() {
            let mutex = parking_lot::MutexGuard::mutex(&guard.0);
            explore::wait_for_notification(guard);
            return Guard::new(explore::wait_for(|| mutex.try_lock()));
        }
        self.0.wait(&mut guard.0);
        guard
    }

    pub(crate) fn notify_all(&self) {
        #[cfg(test)]
        explore::notify();
        self.0.notify_all();
    }
}

pub(crate) type RwLock<T, const R: u8 = LEAF> = Ranked<parking_lot::RwLock<T>, R, false>;
/// A lock that a reader may take again, also while a writer waits.
pub(crate) type RecursiveRwLock<T, const R: u8> = Ranked<parking_lot::RecursiveRwLock<T>, R, true>;

/// The read-write lock `L` with the rank `R`.
#[derive(Debug, Default)]
pub(crate) struct Ranked<L, const R: u8, const IS_RECURSIVE: bool>(L);

impl<Raw: RawRwLock, T, const R: u8, const IS_RECURSIVE: bool>
    Ranked<lock_api::RwLock<Raw, T>, R, IS_RECURSIVE>
{
    pub(crate) fn new(value: T) -> Self {
        Self(lock_api::RwLock::new(value))
    }

    #[track_caller]
    #[inline]
    pub(crate) fn read(&self) -> Guard<lock_api::RwLockReadGuard<'_, Raw, T>, R> {
        Guard::acquire(IS_RECURSIVE, || self.0.read(), || self.0.try_read())
    }

    #[track_caller]
    pub(crate) fn write(&self) -> Guard<lock_api::RwLockWriteGuard<'_, Raw, T>, R> {
        Guard::acquire(false, || self.0.write(), || self.0.try_write())
    }
}

impl<T, const R: u8> RecursiveRwLock<T, R> {
    pub(crate) fn try_read_for(&self, timeout: Duration) -> Option<RecursiveRwLockReadGuard<'_, T, R>> {
        self.0.try_read_for(timeout).map(Guard::new)
    }
}
