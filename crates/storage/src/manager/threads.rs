//! The threads that open and close logs.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// With very many logs, up to 16 threads are used even if fewer are configured. Each log takes several small reads or writes
/// in a row, so more threads than cores are needed to keep a disk busy.
fn thread_count(logs: usize, configured: usize) -> usize {
    configured.max((logs / 4096).min(16)).min(logs)
}

/// Calls `work` for each of `logs`, on this thread and others.
pub(super) fn on_threads<T: Sync>(logs: &[T], configured: usize, work: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    run(thread_count(logs.len(), configured), || {
        std::iter::from_fn(|| logs.get(next.fetch_add(1, Ordering::Relaxed))).for_each(&work);
    });
}

/// Calls `work` for the logs of several directories, each with its directory's index. A free thread goes to the directory
/// that has the fewest, so a slow disk does not collect the threads of the others.
pub(super) fn on_threads_by_dir<'a, T: Sync + 'a>(
    dirs: impl Iterator<Item = &'a [T]>,
    (per_dir, total): (usize, usize),
    work: impl Fn(usize, &T) + Sync,
) {
    let dirs: Vec<_> = dirs.map(|logs| (0, logs.iter())).collect();
    let logs = dirs.iter().map(|(_, left)| left.len()).sum();
    let per_dir = thread_count(logs, per_dir);
    let threads = thread_count(logs, total).min(per_dir * dirs.len());
    let dirs = Mutex::new(dirs);
    let next = |finished: Option<usize>| {
        let mut dirs = dirs.lock();
        if let Some(index) = finished {
            dirs[index].0 -= 1;
        }
        let open = dirs.iter_mut().enumerate().filter(|(_, (busy, left))| *busy < per_dir && left.len() > 0);
        let (index, (busy, left)) = open.min_by_key(|(_, (busy, _))| *busy)?;
        *busy += 1;
        Some((index, left.next()?))
    };
    run(threads, || {
        let mut finished = None;
        while let Some((index, log)) = next(finished) {
            work(index, log);
            finished = Some(index);
        }
    });
}

/// If the system refuses a thread, the remaining threads do the work.
fn run(threads: usize, work: impl Fn() + Sync) {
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

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_stuck_directory_keeps_only_its_share_of_the_threads() {
        let (dirs, deadline) = ([[0; 20], [1; 20], [2; 20]], Instant::now() + Duration::from_secs(60));
        let (done, stuck) = (AtomicUsize::new(0), AtomicUsize::new(0));
        on_threads_by_dir(dirs.iter().map(|it| &it[..]), (2, 3), |_, dir| {
            if *dir == 0 {
                assert!(stuck.fetch_add(1, Ordering::SeqCst) < 2);
                while done.load(Ordering::SeqCst) < 40 {
                    assert!(Instant::now() < deadline, "the other directories have no thread");
                    std::thread::sleep(Duration::from_millis(1));
                }
                stuck.fetch_sub(1, Ordering::SeqCst);
            }
            done.fetch_add(1, Ordering::SeqCst);
        });
        assert_eq!(done.into_inner(), 60);
    }
}
