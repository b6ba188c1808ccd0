//! One attempt at a request to the remote store: its concurrency slot, its leased memory, and the timeout that ends it when
//! it stops making progress.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use weir_budget::{Budget, Holder, Lease};
use weir_queue::{OwnedPermit, Queue, Wait};

use super::error::Failure;

/// A request that moves fewer bytes than this in one timeout has stalled.
pub(super) const STEP_BYTES: u64 = 4096;

/// A class of requests to the remote store that share a concurrency limit.
pub(super) struct Class {
    slots: Queue,
    memory: Memory,
    /// The bytes transferred by all requests that share this concurrency limit. A request that waits for its turn does not
    /// time out while this number grows.
    progress: Arc<AtomicU64>,
}

enum Memory {
    /// Each attempt at a remote store request leases the given number of bytes from the store's memory budget.
    Reserved(&'static str, u64),
    /// The memory lease of an extra upload that runs beyond the store's own concurrency limit and memory budget.
    Borrowed(Arc<Lease>),
}

/// One attempt at a request to the remote store. Clones share its concurrency slot and memory lease, so that a system call
/// that outlives its timeout still holds both.
#[derive(Clone)]
pub(crate) struct Attempt(Arc<Held>);

struct Held {
    _lease: Arc<Lease>,
    is_borrowed: bool,
    _slot: OwnedPermit,
    progress: AtomicU64,
    class_progress: Arc<AtomicU64>,
    has_ended: AtomicBool,
}

impl Class {
    pub(super) fn new(what: &'static str, slots: Queue, lease_bytes: u64) -> Self {
        let memory = Memory::Reserved(what, lease_bytes);
        Class { slots, memory, progress: Arc::default() }
    }

    /// Creates a class of remote store requests that runs one request at a time, using the memory of `lease`.
    pub(super) fn borrowed(lease: Lease) -> Self {
        let memory = Memory::Borrowed(Arc::new(lease));
        Class { slots: Queue::new(Wait::RemoteUploads, 1), memory, progress: Arc::default() }
    }

    /// Waits until the concurrency limit allows another request, and leases that request's memory.
    pub(super) async fn begin(&self, budget: &Budget, timeout: Duration) -> Result<Attempt, Failure> {
        let wait = async {
            let slot = self.slots.acquire_owned().await;
            let lease = match &self.memory {
                Memory::Reserved(what, bytes) => {
                    Arc::new(budget.lease(*bytes, Holder::new(what, 0)).await.map_err(Failure::unavailable)?)
                }
                Memory::Borrowed(lease) => Arc::clone(lease),
            };
            Ok(Attempt(Arc::new(Held {
                _lease: lease,
                is_borrowed: matches!(self.memory, Memory::Borrowed(_)),
                _slot: slot,
                progress: AtomicU64::new(0),
                class_progress: Arc::clone(&self.progress),
                has_ended: AtomicBool::new(false),
            })))
        };
        while_progressing(wait, &self.progress, timeout).await
    }
}

impl Attempt {
    /// Records that this request to the remote store has transferred `bytes` more.
    pub(super) fn progress(&self, bytes: u64) {
        self.0.progress.fetch_add(bytes, Relaxed);
        self.0.class_progress.fetch_add(bytes, Relaxed);
    }

    /// Whether this attempt is an extra upload, which runs outside the store's own concurrency limit and threads.
    pub(super) fn is_borrowed(&self) -> bool {
        self.0.is_borrowed
    }

    /// Fails once the caller has stopped waiting for this attempt at a remote store request. Blocking work calls this
    /// between its steps.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.0.has_ended.load(Relaxed) { Err(Failure::unavailable("cancelled")) } else { Ok(()) }
    }

    /// Runs `work` until it ends or makes no progress for `timeout`.
    pub(super) async fn watch<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
        timeout: Duration,
    ) -> Result<T, Failure> {
        struct End<'a>(&'a AtomicBool);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.store(true, Relaxed);
            }
        }
        let _end = End(&self.0.has_ended);
        while_progressing(work, &self.0.progress, timeout).await.inspect(|_| self.progress(STEP_BYTES))
    }
}

async fn while_progressing<T>(
    work: impl Future<Output = Result<T, Failure>>,
    progress: &AtomicU64,
    timeout: Duration,
) -> Result<T, Failure> {
    let mut work = pin!(work);
    loop {
        let before = progress.load(Relaxed);
        match tokio::time::timeout(timeout, &mut work).await {
            Ok(result) => return result,
            Err(_) if progress.load(Relaxed) - before >= STEP_BYTES => {}
            Err(_) => {
                let timeout_ms = timeout.as_millis();
                return Err(Failure::unavailable(format!(
                    "the store made no progress for {timeout_ms} ms (rsm.config.request.timeout.ms)"
                )));
            }
        }
    }
}
