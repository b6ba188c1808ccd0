//! Divides the logs into sets whose background work proceeds independently: one for each log directory, or more if the plan has
//! more threads than directories.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use weir_queue::{Queue, Wait};
use weir_storage::{Log, LogDir, LogManager};

/// How often running work checks whether its directory is hung.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Some logs of one directory. Each log is in exactly one set.
#[derive(Clone, Debug)]
pub(crate) struct LogSet {
    pub(crate) dir: Arc<LogDir>,
    /// The position in the result of [`LogSet::divide`].
    pub(crate) index: usize,
    per_dir: usize,
    threads: Queue,
}

impl LogSet {
    /// Divides all logs into sets that share this many threads.
    pub(crate) fn divide(logs: &LogManager, threads: usize) -> Vec<LogSet> {
        let per_dir = threads.div_ceil(logs.partition_dirs().count().max(1));
        let threads = Queue::new(Wait::DiskThreads, threads);
        let dirs = logs.dirs().iter().flat_map(|dir| std::iter::repeat_n(dir, per_dir));
        let set = |(index, dir)| LogSet { dir: Arc::clone(dir), index, per_dir, threads: threads.clone() };
        dirs.enumerate().map(set).collect()
    }

    /// The position of the set's directory in [`LogManager::dirs`].
    pub(super) fn dir_index(&self) -> usize {
        self.index / self.per_dir
    }

    pub(crate) fn contains(&self, log: &Log) -> bool {
        let hash = || BuildHasherDefault::<DefaultHasher>::new().hash_one(log.topic_partition()) as usize;
        Arc::ptr_eq(log.log_dir(), &self.dir)
            && (self.per_dir == 1 || hash() % self.per_dir == self.index % self.per_dir)
    }

    /// Starts `work` once a thread is free. If the directory hangs meanwhile, the other sets get the turn back.
    pub(crate) async fn in_turn<F: Future>(&self, work: impl FnOnce() -> F) -> F::Output {
        // The wait is not counted, because it delays no request.
        let turn = self.threads.acquire_uncounted(1).await;
        let mut work = std::pin::pin!(work());
        while !self.dir.is_hung() {
            if let Ok(done) = tokio::time::timeout(CHECK_EVERY, &mut work).await {
                return done;
            }
        }
        drop(turn);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;
    use weir_storage::disk::Disk;
    use weir_storage::{LogManagerConfig, TopicPartition};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_log_has_one_set_and_a_hung_directory_gives_up_its_turn() {
        let (root, minute) = (tempfile::tempdir().unwrap(), Duration::from_secs(60));
        let paths = ["a", "b"].map(|name| root.path().join(name));
        let logs = LogManager::lock(&Disk::new(), &paths, &LogManagerConfig::default()).unwrap();
        for index in 0..8 {
            let log =
                logs.get_or_create(&TopicPartition::new("t", index), None, None, Arc::default(), 0).unwrap();
            for threads in 1..8 {
                assert_eq!(LogSet::divide(&logs, threads).iter().filter(|set| set.contains(&log)).count(), 1);
            }
        }
        let [a, b] = LogSet::divide(&logs, 1).try_into().unwrap();
        tokio::spawn(async move { a.in_turn(std::future::pending::<()>).await });
        tokio::time::sleep(minute).await;
        assert!(timeout(minute, b.in_turn(async || ())).await.is_err());
        logs.dirs()[0].set_hung(true);
        assert!(timeout(minute, b.in_turn(async || ())).await.is_ok());
    }
}
