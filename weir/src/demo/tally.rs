//! Counts the requests, errors and latencies of the demo's clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::load::LoadError;
use crate::load::latency::Latencies;

/// Counts the requests, errors and latencies of one kind of client in the demo.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    sent: AtomicU64,
    pub(super) completed: AtomicU64,
    pub(super) errors: AtomicU64,
    first_error: std::sync::Mutex<Option<String>>,
    latencies: std::sync::Mutex<Latencies>,
}

/// A snapshot of a [`Tally`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) sent: u64,
    pub(crate) completed: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    pub(crate) latencies: Latencies,
}

pub(super) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl Tally {
    pub(super) fn sending(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts one response, and records a latency for each item that it covers.
    pub(super) fn completed(&self, latencies: impl IntoIterator<Item = Duration>) {
        self.completed.fetch_add(1, Ordering::Relaxed);
        let mut all = lock(&self.latencies);
        latencies.into_iter().for_each(|latency| all.note(latency));
    }

    pub(super) fn failed(&self, error: &LoadError) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        lock(&self.first_error).get_or_insert_with(|| error.to_string());
    }

    pub(super) fn outcome(&self) -> Outcome {
        Outcome {
            sent: self.sent.load(Ordering::Relaxed),
            completed: self.completed.load(Ordering::Relaxed),
            errors: self.errors.load(Ordering::Relaxed),
            first_error: lock(&self.first_error).clone(),
            latencies: lock(&self.latencies).clone(),
        }
    }
}
