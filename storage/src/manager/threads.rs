//! The threads that open and close logs.

/// Each log takes several small reads or writes in a row, so with very many of them more threads than cores keep a disk busy.
pub(super) fn threads_for(logs: usize, configured: usize) -> usize {
    configured.max((logs / 4096).min(16)).min(logs)
}

/// Runs `work` on this thread and on as many others as make `threads` of them. Those that the system refuses are done
/// without.
pub(super) fn on_threads(threads: usize, work: impl Fn() + Sync) {
    std::thread::scope(|scope| {
        for _ in 1..threads {
            if let Err(error) = std::thread::Builder::new().spawn_scoped(scope, &work) {
                tracing::warn!(%error, "cannot spawn log worker; continuing with fewer threads");
                break;
            }
        }
        work();
    });
}
