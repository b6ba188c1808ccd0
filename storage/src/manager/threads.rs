//! The threads that open and close logs.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Calls `work` for each of `logs`, on this thread and others. If the system refuses a thread, the remaining threads do the
/// work.
pub(super) fn on_threads<T: Sync>(logs: &[T], configured: usize, work: impl Fn(&T) + Sync) {
    // With very many logs, use up to 16 threads even if fewer are configured. Each log takes several small reads or writes
    // in a row, so more threads than cores are needed to keep a disk busy.
    let threads = configured.max((logs.len() / 4096).min(16)).min(logs.len());
    let next = AtomicUsize::new(0);
    let work = || std::iter::from_fn(|| logs.get(next.fetch_add(1, Ordering::Relaxed))).for_each(&work);
    std::thread::scope(|scope| {
        for _ in 1..threads {
            if let Err(error) = std::thread::Builder::new().spawn_scoped(scope, work) {
                tracing::warn!(%error, "cannot spawn log worker; continuing with fewer threads");
                break;
            }
        }
        work();
    });
}
