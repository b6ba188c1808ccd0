//! How many threads a server has, and how many of them one log directory may block.

use super::{PlanInputs, THREAD_BYTES, Threads};

/// Threads for work that blocks but belongs to no request for one log directory: long decompression, logins, loading of
/// coordinators, log maintenance.
const BLOCKING_THREADS: usize = 8;
/// How many log directory probes are charged as one thread. A probe's thread touches only a fraction of [`THREAD_BYTES`].
const PROBES_PER_THREAD: usize = 4;

/// The limits on concurrent disk calls of one kind, per log directory and in total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallLimit {
    pub(crate) per_dir: usize,
    /// The limit on concurrent disk calls for all log directories together. With several directories it is at least twice the limit
    /// per directory, so that one hung directory leaves the others their full number.
    pub(crate) total: usize,
}

/// The thread counts that the memory plan provides for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ThreadPlan {
    pub(super) runtime: Threads,
    /// The number of worker threads that can run at the same time.
    pub(crate) cores: usize,
    /// The limit on the disk calls that run directly on a worker thread of the runtime.
    pub(crate) inline: CallLimit,
    /// The limit on disk calls that run on a blocking thread.
    pub(crate) blocking: CallLimit,
    /// The memory for the threads that probe the log directories, expressed as a number of ordinary threads.
    pub(super) probes: usize,
}

impl ThreadPlan {
    /// Plans the least thread counts. Unless `has_spares` is set, disk calls share the threads of all other work, and a hung disk
    /// can block all of them.
    pub(super) fn new(inputs: &PlanInputs, log_dirs: usize, has_spares: bool) -> Self {
        let affordable = (inputs.budget_bytes / 64 / THREAD_BYTES).max(2);
        let cores = inputs.processors.clamp(1, affordable) as usize;
        let shares = log_dirs.clamp(1, 2);
        let limit = |per_dir| CallLimit { per_dir, total: per_dir * shares };
        let inline = limit(cores.min(4).max((cores - 1) / 2));
        let blocking = limit((affordable.min(64) as usize / shares).max(4));
        let (runtime, probes) = if has_spares {
            let workers = cores.max(inline.total + 1);
            (Threads { workers, blocking: BLOCKING_THREADS + blocking.total }, log_dirs / PROBES_PER_THREAD)
        } else {
            (Threads { workers: cores, blocking: BLOCKING_THREADS }, 0)
        };
        Self { runtime, cores, inline, blocking, probes }
    }

    /// Whether some threads remain available even if all disk calls that may run at once hang.
    pub(crate) fn has_spares(&self) -> bool {
        self.runtime.workers > self.inline.total
            && self.runtime.blocking >= self.blocking.total + BLOCKING_THREADS
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::inputs;
    use super::super::{Feature, Layout, MIB};
    use super::*;

    #[test]
    fn hung_directories_leave_threads_free_on_any_machine() {
        for budget in [32, 64, 256, 4096] {
            for (processors, dirs) in [1, 2, 8, 64].into_iter().flat_map(|it| [(it, 1), (it, 2), (it, 24)]) {
                let inputs = PlanInputs { processors, ..inputs(budget * MIB) };
                let plan =
                    Layout::new(&inputs, &[Feature::Cluster, Feature::LogDirs(dirs)]).unwrap().thread_plan;
                assert!(plan.has_spares(), "{plan:?}");
                for limit in [plan.inline, plan.blocking] {
                    assert!(dirs == 1 || limit.total - limit.per_dir >= limit.per_dir, "{plan:?}");
                }
            }
        }
    }

    #[test]
    fn the_smallest_budget_goes_without_spare_threads() {
        let smallest = (64..).find_map(|it| Layout::new(&inputs(it * MIB / 4), &[]).ok()).unwrap();
        assert!(!smallest.thread_plan.has_spares());
    }
}
