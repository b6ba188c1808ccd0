//! Empties the thread caches of sleeping workers after a burst.
//!
//! jemalloc trims a cache only while its thread allocates, and each cached object keeps a slab resident. Tokio wakes the worker
//! that slept last, so on a large machine most workers sleep until the next burst.

use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::controls::empty_cache;

const CHECK_EVERY: Duration = Duration::from_secs(3);
/// The workers that stay free for requests meanwhile.
const FREE_WORKERS: usize = 2;
/// With fewer workers, the caches are too small to matter.
const MIN_WORKERS: usize = 10;
/// A smaller change of the resident memory is not a burst.
const BURST_BYTES: u64 = 1 << 20;
const GATHER_TIMEOUT: Duration = Duration::from_millis(100);
/// A hung disk can keep workers away for good.
const ATTEMPTS: u32 = 5;

/// Runs until the runtime stops. It acts only while all workers together use less than a tenth of one core.
pub(crate) async fn empty_idle_caches() {
    let metrics = Handle::current().metrics();
    let workers = metrics.num_workers();
    if workers < MIN_WORKERS {
        return;
    }
    let busy_time = || (0..workers).map(|it| metrics.worker_total_busy_duration(it)).sum::<Duration>();
    let (mut busy, mut settled_bytes, mut attempts) = (Duration::ZERO, 0, 0);
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let before = busy;
        busy = busy_time();
        if busy.saturating_sub(before) >= CHECK_EVERY / 10 {
            continue;
        }
        let bytes = super::anonymous_bytes("/proc/self/status").unwrap_or(0);
        if bytes.abs_diff(settled_bytes) >= BURST_BYTES {
            (settled_bytes, attempts) = (bytes, ATTEMPTS);
        }
        if attempts > 0 {
            // Idle blocking threads take tasks in turn. Many were workers, and periodic work keeps them alive.
            for _ in 0..workers {
                let _ = tokio::task::spawn_blocking(empty_cache).await;
            }
            attempts = if empty_on_workers(workers - FREE_WORKERS).await { 0 } else { attempts - 1 };
            // The workers' wait for each other is not load.
            busy = busy_time();
        }
    }
}

/// Tokio cannot address a worker, so each of `count` tasks occupies one until all have started. Returns false if that took too long.
async fn empty_on_workers(count: usize) -> bool {
    let (gathering, began) = (Arc::new((Mutex::new(count), Condvar::new())), Instant::now());
    let visit = |gathering: Arc<(Mutex<usize>, Condvar)>| async move {
        empty_cache();
        let (missing, complete) = &*gathering;
        let Ok(mut missing) = missing.lock() else { return false };
        *missing -= 1;
        if *missing == 0 {
            complete.notify_all();
        }
        let left = GATHER_TIMEOUT.saturating_sub(began.elapsed());
        complete.wait_timeout_while(missing, left, |it| *it > 0).is_ok_and(|(_, it)| !it.timed_out())
    };
    let mut visits: JoinSet<_> = std::iter::repeat_n(gathering, count).map(visit).collect();
    // `join_all` would panic if the runtime stopped meanwhile.
    let mut has_reached_all = true;
    while let Some(visited) = visits.join_next().await {
        has_reached_all &= visited.unwrap_or(false);
    }
    // A worker publishes its busy time when it sleeps again.
    tokio::time::sleep(GATHER_TIMEOUT).await;
    has_reached_all
}
