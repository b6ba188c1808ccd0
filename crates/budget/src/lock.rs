//! How this crate takes its locks.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(test)]
    crate::schedules::wait_until_free(mutex);
    // A poisoned lock is ignored: each critical section is a few plain assignments, so a panic cannot leave the counters
    // inconsistent.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
