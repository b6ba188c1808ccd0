//! Whether a log is in service, and whether it accepts writes.

use std::sync::atomic::Ordering;

use crate::sync::rank::REMOVAL;
use crate::sync::{AtomicBool, Mutex, MutexGuard};

/// Whether a log is in service and writable, for threads that must not wait for the writer's lock.
///
/// Invariant: a log leaves service once, under the removal lock. A thread that holds that lock and finds the log in service
/// therefore knows that the log's paths do not belong to a newer topic of the same name.
///
/// The removal lock is taken after the truncation lock, and before the cleaner's lock on the files and the writer's lock.
#[derive(Debug, Default)]
pub(in crate::log) struct Lifecycle {
    removal: Mutex<(), REMOVAL>,
    /// The log is closed or abandoned.
    is_out_of_service: AtomicBool,
    /// Whether the log is read-only. It mirrors `Writer::read_only`, and changes under the writer's lock.
    is_read_only: AtomicBool,
    /// Whether the last truncation failed halfway. It changes under the writer's lock.
    has_failed_truncation: AtomicBool,
}

impl Lifecycle {
    /// Takes the lock under which files are removed or renamed without the writer's lock.
    pub(in crate::log) fn lock_removal(&self) -> MutexGuard<'_, (), REMOVAL> {
        self.removal.lock()
    }

    pub(in crate::log) fn end_service(&self, _no_removal: &MutexGuard<'_, (), REMOVAL>) {
        self.is_out_of_service.store(true, Ordering::Release);
    }

    pub(in crate::log) fn is_out_of_service(&self) -> bool {
        self.is_out_of_service.load(Ordering::Acquire)
    }

    pub(in crate::log) fn has_failed_truncation(&self) -> bool {
        self.has_failed_truncation.load(Ordering::Acquire)
    }

    pub(in crate::log) fn set_failed_truncation(&self, has_failed: bool) {
        self.has_failed_truncation.store(has_failed, Ordering::Release);
    }

    pub(in crate::log) fn is_read_only(&self) -> bool {
        self.is_read_only.load(Ordering::Acquire)
    }

    pub(in crate::log) fn set_read_only(&self, is_read_only: bool) {
        self.is_read_only.store(is_read_only, Ordering::Release);
    }
}
