//! Admits disk calls per log directory, so that a slow disk blocks a bounded number of threads.
//!
//! Appends run on the worker that received them, and the runtime has more workers than are admitted. Other calls take a
//! blocking thread. Further callers wait without a thread, and get an error once the directory has timed out.
//!
//! A task waits in only one queue at a time. A fetch first looks its records up in a mode that gives up instead of
//! waiting (`fs/no_wait.rs` in the storage crate), and repeats a miss in the queue.
//!
//! One directory admits one append per core up to 4, and on larger machines just under half of the cores in use. It
//! admits one other call per 8 MiB of the budget, from 4 to 64; with several directories half of that, but at least 4.
//! All directories together get twice as many calls as one. The plan's term `threads` pays for their threads, and
//! `plan/concurrency` raises these numbers. Two slow directories can thus take all calls, so with more than two, each
//! has a spare call on a blocking thread.
//!
//! Small batches wait for the disk in their read windows. Once the windows or the `streams` memory run out, further
//! small batches queue for memory with large batches.
//!
//! Small batches, commits and replicated records pass a backlog of larger produced batches.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::AbortHandle;
use weir_queue::{Queue, Wait};
use weir_storage::{Isolation, LogDir, StorageError};

use super::counted::Counted;
use super::page_cache::PageCache;
use super::prefetch::Prefetch;
use super::read_ahead::ReadAhead;
use super::syncs::Syncs;
use crate::plan::{CallLimit, Work};
use crate::runtime::failure::Failure;
use crate::runtime::machine;
use crate::runtime::scheduling::{release_lifo_slot, yield_now};
use crate::runtime::task::block_in_place;
use crate::telemetry::Telemetry;

/// How often a waiting caller checks whether it must give up.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The queues in which blocking disk calls wait, for each log directory.
#[derive(Debug)]
pub(crate) struct Disks {
    dirs: Vec<Arc<DiskQueues>>,
    sync_tasks: Vec<AbortHandle>,
}

impl Drop for Disks {
    fn drop(&mut self) {
        self.sync_tasks.iter().for_each(AbortHandle::abort);
    }
}

impl Disks {
    pub(crate) fn new(
        dirs: &[Arc<LogDir>],
        inline: CallLimit,
        blocking: CallLimit,
        limit_of: impl Fn(Work) -> usize,
    ) -> Self {
        let limit = |count| Queue::new(Wait::DiskThreads, count);
        let (all_workers, all_threads) = (limit(inline.total), limit(blocking.total));
        let all_spares = Some(limit_of(Work::SpareCalls)).filter(|count| *count > 0).map(limit);
        let memory_bytes = machine::memory_limit().map_or(0, |it| it.bytes);
        let queues = |dir: &Arc<LogDir>| {
            let spare = all_spares.clone().filter(|_| dirs.len() > 2).map(|all| [limit(1), all]);
            let queue = |limits| DiskQueue {
                dir: Arc::clone(dir),
                limits,
                check: LogDir::check_not_timed_out,
                spare: spare.clone(),
                waiting: AtomicU64::new(0),
            };
            let threads = limit(blocking.per_dir);
            let on_threads =
                |name, count| queue(vec![Queue::new(name, count), threads.clone(), all_threads.clone()]);
            let shared_workers = (inline.total > inline.per_dir).then(|| all_workers.clone());
            let [bulk_writes, writes] =
                [Wait::BulkWrites, Wait::Writes].map(|it| Queue::new(it, inline.per_dir));
            let workers: Vec<_> = [writes].into_iter().chain(shared_workers).collect();
            Arc::new(DiskQueues {
                bulk_writes: queue([bulk_writes].into_iter().chain(workers.clone()).collect()),
                writes: queue(workers),
                reads: on_threads(Wait::Reads, blocking.per_dir * 3 / 4),
                follower_reads: DiskQueue {
                    check: LogDir::check_responsive,
                    ..on_threads(Wait::FollowerReads, blocking.per_dir / 2)
                },
                syncs: on_threads(Wait::Syncs, blocking.per_dir * 3 / 4),
                requested_syncs: Arc::default(),
                spool_writes: on_threads(Wait::SpoolWrites, limit_of(Work::SpoolWrites)),
                spooled_batches: on_threads(Wait::SpooledAppends, limit_of(Work::SpooledAppends)),
                timestamp_lookups: on_threads(Wait::TimestampLookups, 2),
                replication: on_threads(Wait::ReplicaChanges, 2),
                is_full: AtomicBool::new(dir.is_nearly_full()),
                page_cache: PageCache::new(memory_bytes),
                read_ahead: ReadAhead::default(),
                prefetch: Prefetch::new(memory_bytes / dirs.len() as u64, limit_of(Work::ReadAhead)),
            })
        };
        Self { dirs: dirs.iter().map(queues).collect(), sync_tasks: Vec::new() }
    }

    /// Starts the tasks that make the requested syncs. They outlast the server's other tasks, because requests that end during
    /// a shutdown still wait for them.
    pub(crate) fn with_syncs(mut self, failure: &Arc<Failure>, telemetry: &Arc<Telemetry>) -> Self {
        let start = |disk: &Arc<DiskQueues>| {
            let task = Arc::clone(&disk.requested_syncs).run(Arc::clone(telemetry));
            failure.watch("a log directory's syncs", task).abort_handle()
        };
        self.sync_tasks = self.dirs.iter().map(start).collect();
        self
    }

    pub(crate) fn of(&self, dir: &Arc<LogDir>) -> Arc<DiskQueues> {
        Arc::clone(
            self.dirs.iter().find(|it| Arc::ptr_eq(it.dir(), dir)).expect("the log directories are fixed"),
        )
    }

    pub(crate) fn hung_count(&self) -> usize {
        self.dirs.iter().filter(|it| it.dir().is_hung()).count()
    }

    pub(crate) fn all(&self) -> &[Arc<DiskQueues>] {
        &self.dirs
    }
}

/// One directory's queues. Each kind of call has its own, so that a backlog of one kind does not delay the others.
#[derive(Debug)]
pub(crate) struct DiskQueues {
    writes: DiskQueue,
    /// The queue for produced batches that need leased memory. Only a few of them at a time queue with the other writes.
    bulk_writes: DiskQueue,
    /// The queue for lookups and sends whose data is not in the page cache.
    pub(crate) reads: DiskQueue,
    /// The same for followers, which must not wait behind consumers that read a backlog. It gives up as soon as the
    /// directory is hung, because the same fetch keeps the partitions of other directories in their ISRs.
    pub(super) follower_reads: DiskQueue,
    pub(crate) syncs: DiskQueue,
    pub(super) requested_syncs: Arc<Syncs>,
    /// The queue for copies from sockets to spool files, which the kernel may throttle.
    pub(super) spool_writes: DiskQueue,
    /// The queue for decompressing, recompressing and appending spooled batches.
    pub(super) spooled_batches: DiskQueue,
    pub(super) timestamp_lookups: DiskQueue,
    /// The disk queue for a follower's log truncations and syncs.
    pub(super) replication: DiskQueue,
    /// On a cluster member, whether the directory's followers stay out of their ISRs for lack of space.
    pub(crate) is_full: AtomicBool,
    pub(crate) page_cache: PageCache,
    pub(crate) read_ahead: ReadAhead,
    pub(super) prefetch: Prefetch,
}

impl DiskQueues {
    #[cfg(test)]
    pub(crate) fn for_test(dir: &Arc<LogDir>) -> Arc<Self> {
        let limit = CallLimit { per_dir: 4, total: 4 };
        Disks::new(std::slice::from_ref(dir), limit, limit, |_| 1).of(dir)
    }

    pub(crate) fn dir(&self) -> &Arc<LogDir> {
        &self.writes.dir
    }

    /// The queue for uncached reads up to `bound`. Only followers read up to the log end.
    pub(super) fn reads_up_to(&self, bound: Isolation) -> &DiskQueue {
        if bound == Isolation::LogEnd { &self.follower_reads } else { &self.reads }
    }

    /// The number of callers that are waiting in a disk queue.
    pub(crate) fn waiting(&self) -> u64 {
        let Self {
            writes, reads, syncs, spool_writes, spooled_batches, timestamp_lookups, replication, ..
        } = self;
        let all = [writes, reads, syncs, spool_writes, spooled_batches, timestamp_lookups, replication];
        all.into_iter()
            .chain([&self.bulk_writes, &self.follower_reads])
            .map(|queue| queue.waiting.load(Ordering::Relaxed))
            .sum()
    }

    /// Runs, on this worker, a write into the page cache or anything else that takes a log's writer lock.
    pub(crate) async fn write<T, E: From<StorageError>>(
        &self,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let permit = self.writes.admit().await?;
        self.release_woken_task();
        if permit.spare.is_some() { block_in_place(write) } else { write() }
    }

    /// Like [`DiskQueues::write`], but other writes can overtake a backlog of bulk writes.
    pub(super) async fn write_bulk<T, E: From<StorageError>>(
        &self,
        write: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let permit = self.bulk_writes.admit().await?;
        self.release_woken_task();
        if permit.spare.is_some() { block_in_place(write) } else { write() }
    }

    /// Runs `write` like [`DiskQueues::write`], or returns `None` if it would have to wait in the disk queue.
    pub(super) fn try_write<R>(&self, write: impl FnOnce() -> R) -> Option<R> {
        let _permit = self.writes.try_admit()?;
        self.release_woken_task();
        Some(write())
    }

    /// Starts `read` on a blocking thread and does not wait for it. Returns false if it would have to wait in the disk queue.
    pub(super) fn try_spawn_read(self: &Arc<Self>, read: fn(&Self)) -> bool {
        let permits = self.reads.limits.iter().map(Queue::try_acquire_owned);
        let Some(permits) = permits.collect::<Option<Vec<_>>>() else { return false };
        let disk = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let _permits = permits;
            read(&disk);
        });
        true
    }

    /// Starts `sync` on a blocking thread once the disk queue admits it. Drops it instead if the directory has timed out.
    pub(super) async fn spawn_sync(self: &Arc<Self>, sync: impl FnOnce() + Send + 'static) {
        if self.syncs.check().is_ok()
            && let Ok(permit) = self.syncs.admit().await.map(ManuallyDrop::new)
        {
            let (disk, count, is_spare) = (Arc::clone(self), permit.held.len(), permit.spare.is_some());
            tokio::task::spawn_blocking(move || {
                let DiskQueue { limits, spare, .. } = &disk.syncs;
                let _permit = Permit { held: &limits[..count], spare: spare.as_ref().filter(|_| is_spare) };
                sync();
            });
        }
    }

    pub(super) fn has_waiting_writes(&self) -> bool {
        [&self.writes, &self.bulk_writes].iter().any(|queue| queue.waiting.load(Ordering::Relaxed) > 0)
    }

    /// Waits until the disk writes that are queued now have been allowed to start.
    pub(super) async fn wait_for_writes(&self) -> Result<(), StorageError> {
        self.bulk_writes.admit().await.map(drop)
    }

    /// Waits for a lock that is held across a disk call, and fails if the log directory times out.
    pub(super) fn unless_timed_out<T>(
        &self,
        lock: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, StorageError>> {
        Box::pin(self.writes.unless_given_up(lock))
    }

    /// Lets other Tokio workers steal the task that this worker woke last, if this worker's previous write was to another
    /// log directory. A task woken by that write must not get stuck if this directory hangs.
    fn release_woken_task(&self) {
        thread_local! {
            static LAST_WRITTEN: Cell<*const DiskQueues> = const { Cell::new(std::ptr::null()) };
        }
        if !std::ptr::eq(LAST_WRITTEN.replace(self), self) {
            release_lifo_slot();
        }
    }
}

/// A first-in, first-out queue for one kind of disk call in a log directory.
#[derive(Debug)]
pub(crate) struct DiskQueue {
    dir: Arc<LogDir>,
    /// A disk call needs a permit from each of these queues. The one with the narrowest scope is acquired first.
    limits: Vec<Queue>,
    check: fn(&LogDir) -> Result<(), StorageError>,
    /// Keeps this directory working while slow directories hold all permits of the last of `limits`. A call may
    /// then take one permit from each of these queues instead: the first allows one such call in this directory,
    /// and the second limits such calls in the whole broker.
    spare: Option<[Queue; 2]>,
    waiting: AtomicU64,
}

/// A permit to make one disk call, which blocks a thread. Dropping the permit releases it.
pub(crate) struct Permit<'a> {
    held: &'a [Queue],
    spare: Option<&'a [Queue; 2]>,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.held.iter().for_each(Queue::release);
        if let Some(spare) = self.spare {
            spare.iter().for_each(Queue::release);
        }
    }
}

impl DiskQueue {
    /// Fails if this queue has given up waiting for its directory.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        (self.check)(&self.dir)
    }

    /// Runs `call` while this worker's other tasks move to other workers. Fails if [`DiskQueue::check`] does.
    pub(crate) async fn run<T, E: From<StorageError>>(
        &self,
        call: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.check()?;
        let _permit = self.admit().await?;
        block_in_place(call)
    }

    /// Waits for a permit to make one disk call.
    ///
    /// # Errors
    /// No permit is free, and [`DiskQueue::check`] fails.
    pub(crate) async fn admit(&self) -> Result<Permit<'_>, StorageError> {
        if let Some(permit) = self.try_admit() {
            return Ok(permit);
        }
        // Box the future that waits for a disk permit, so that its timer does not enlarge every request's future.
        Box::pin(self.wait()).await
    }

    fn try_admit(&self) -> Option<Permit<'_>> {
        let mut permit = Permit { held: &[], spare: None };
        for (index, limit) in self.limits.iter().enumerate() {
            limit.try_keep().then_some(())?;
            permit.held = &self.limits[..=index];
        }
        Some(permit)
    }

    async fn wait(&self) -> Result<Permit<'_>, StorageError> {
        let _waiting = Counted::new(&self.waiting, 1);
        // Yield once before queueing for a disk permit. A released permit goes to the first waiter before that waiter runs,
        // so if callers queued immediately, the queue would never empty.
        yield_now().await;
        let mut permit = Permit { held: &[], spare: None };
        for (index, limit) in self.limits.iter().enumerate() {
            let spare = async {
                let [own, all] = self.spare.as_ref().filter(|_| index + 1 == self.limits.len())?;
                Some([own.acquire_uncounted(1).await, all.acquire_uncounted(1).await])
            };
            tokio::select! {
                biased;
                acquired = self.unless_given_up(limit.acquire(1)) => {
                    acquired?.forget();
                    permit.held = &self.limits[..=index];
                }
                Some(acquired) = spare => {
                    acquired.into_iter().for_each(|it| it.forget());
                    permit.spare = self.spare.as_ref();
                }
            }
        }
        Ok(permit)
    }

    async fn unless_given_up<T>(&self, wait: impl Future<Output = T>) -> Result<T, StorageError> {
        let mut wait = std::pin::pin!(wait);
        loop {
            self.check()?;
            if let Ok(done) = tokio::time::timeout(CHECK_EVERY, &mut wait).await {
                return Ok(done);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_storage::disk::Disk;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_directory_delays_only_its_own_calls_and_refuses_them_once_it_times_out() {
        let root = tempfile::tempdir().unwrap();
        let dirs = ["a", "b", "c"]
            .map(|name| Arc::new(LogDir::lock(&Disk::new(), &root.path().join(name)).unwrap()));
        let disks =
            Disks::new(&dirs, CallLimit { per_dir: 1, total: 2 }, CallLimit { per_dir: 4, total: 8 }, |_| 1);
        let [a, b, c] = dirs.each_ref().map(|dir| disks.of(dir));
        let stuck = a.writes.try_admit().unwrap();
        let reads: Vec<_> = std::iter::from_fn(|| a.reads.try_admit()).collect();
        let _sync = a.syncs.try_admit().expect("reads leave a thread");
        assert!(reads.len() == 3 && a.replication.try_admit().is_none() && b.reads.try_admit().is_some());
        assert_eq!(b.try_write(|| c.try_write(|| ())), Some(None), "the total holds too");
        assert_eq!(c.try_write(|| ()), Some(()));

        dirs[0].set_hung(true);
        let mut waiting = std::pin::pin!(a.wait_for_writes());
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut waiting).await.is_err());
        assert_eq!(a.waiting(), 1);
        assert!(a.follower_reads.admit().await.is_err());
        dirs[0].set_timed_out(true);
        assert!(waiting.await.unwrap_err().is_disk_failure());
        drop(stuck);
        assert_eq!((a.waiting(), a.try_write(|| ())), (0, Some(())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_passes_a_backlog_of_bulk_writes() {
        let root = tempfile::tempdir().unwrap();
        let dirs = [Arc::new(LogDir::lock(&Disk::new(), root.path()).unwrap())];
        let limit = CallLimit { per_dir: 1, total: 1 };
        let disk = Disks::new(&dirs, limit, limit, |_| 1).of(&dirs[0]);
        let stuck = disk.writes.try_admit().unwrap();
        let (written, order) = std::sync::mpsc::channel();
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..5 {
            let (disk, written) = (Arc::clone(&disk), written.clone());
            let write = move || Ok::<_, StorageError>(written.send(number));
            tasks.spawn(async move {
                if number < 4 { disk.write_bulk(write).await } else { disk.write(write).await }
            });
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(disk.waiting(), 5);
        drop(stuck);
        tasks.join_all().await;
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [0, 4, 1, 2, 3]);
    }
}
