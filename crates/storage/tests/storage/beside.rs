//! Tests what other threads see while one log operation is paused at a disk access.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weir_protocol::wire::Uuid;
use weir_storage::disk::{Attempt, Disk, FaultHook, Op, Verdict};
use weir_storage::faults::{EIO, Faults};
use weir_storage::{
    AppendOptions, AppendOrigin, Claim, Isolation, Log, LogConfig, LogManager, LogManagerConfig,
    StorageError, TopicPartition, in_memory,
};

use crate::common::{Batch, NOW, bytes_of, headers, read_all};

/// How long a test watches an operation to confirm that it is blocked.
const WATCHED: Duration = Duration::from_millis(200);

/// A disk hook that pauses the first access of one kind until the test releases it.
struct Gate {
    op: Op,
    suffix: &'static str,
    shut: Mutex<Option<(Sender<()>, Receiver<()>)>>,
    faults: Faults,
}

impl FaultHook for Gate {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        if attempt.op == self.op
            && attempt.path.to_string_lossy().ends_with(self.suffix)
            && let Some((arrived, go)) = self.take()
        {
            arrived.send(()).unwrap();
            go.recv_timeout(Duration::from_secs(120)).unwrap();
        }
        self.faults.before(attempt)
    }
}

impl Gate {
    fn new(op: Op, suffix: &'static str) -> Arc<Gate> {
        Arc::new(Gate { op, suffix, shut: Mutex::default(), faults: Faults::new() })
    }

    fn take(&self) -> Option<(Sender<()>, Receiver<()>)> {
        self.shut.lock().unwrap().take()
    }

    /// Pauses the next disk access of the kind that this hook watches. Returns a channel that reports the pause, and one
    /// that ends it.
    fn shut(&self) -> (Receiver<()>, Sender<()>) {
        let ((arrived, has_arrived), (go, may_go)) = (channel(), channel());
        *self.shut.lock().unwrap() = Some((arrived, may_go));
        (has_arrived, go)
    }
}

fn partition() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn open(root: &std::path::Path, gate: &Arc<Gate>, topic_id: Uuid) -> LogManager {
    let disk = Disk::with_hook(Arc::clone(gate) as Arc<dyn FaultHook>);
    let config = LogManagerConfig { recovery_threads: 1, ..LogManagerConfig::default() };
    let manager = LogManager::lock(&disk, &[root.to_path_buf()], &config).unwrap();
    let claim = |_: &TopicPartition| Claim::Open { config: small(), topic_id: Some(topic_id) };
    let summary = manager.load(&claim, NOW, &|_, _| {}).unwrap();
    assert!(summary.failed.is_empty() && summary.strays.is_empty(), "{summary:?}");
    manager
}

fn small() -> Arc<LogConfig> {
    let config = LogConfig { segment_bytes: 600, index_interval_bytes: 1, ..LogConfig::default() };
    Arc::new(LogConfig { retention_ms: 1000, file_delete_delay_ms: 0, ..config })
}

fn create(manager: &LogManager, topic_id: Uuid) -> Arc<Log> {
    manager.get_or_create(&partition(), Some(topic_id), None, small(), NOW).unwrap()
}

#[test]
fn retention_of_a_deleted_topic_takes_nothing_of_a_new_one_of_its_name() {
    let root = tempfile::tempdir().unwrap();
    let gate = Gate::new(Op::Remove, "00000000000000000000.log");
    let (first, second) = (Uuid([1; 16]), Uuid([2; 16]));
    let manager = open(root.path(), &gate, first);
    let old = create(&manager, first);
    for _ in 0..10 {
        Batch::new(1, 200, NOW - 5000).append(&old).unwrap();
    }
    let (has_arrived, go) = gate.shut();
    let batch = Batch::new(3, 50, NOW);
    std::thread::scope(|scope| {
        let retention = scope.spawn(|| old.apply_retention(NOW).unwrap());
        has_arrived.recv().unwrap();
        let manager = &manager;
        let batch = &batch;
        scope.spawn(move || {
            manager.delete(&partition(), Instant::now()).unwrap();
            let new = create(manager, second);
            batch.append(&new).unwrap();
        });
        // Give the concurrent operation time: it either waits for the files that are being removed, or finishes meanwhile.
        std::thread::sleep(WATCHED);
        go.send(()).unwrap();
        retention.join().unwrap();
    });
    manager.close(0, NOW).unwrap();
    drop((manager, old));
    let manager = open(root.path(), &gate, second);
    let new = manager.get(&partition()).unwrap();
    assert_eq!(read_all(&new, 0).unwrap(), batch.stored(0, 0));
}

#[test]
fn who_still_holds_a_deleted_log_touches_no_file_of_a_new_one_of_its_name() {
    let root = tempfile::tempdir().unwrap();
    let gate = Gate::new(Op::Remove, "nothing");
    let (first, second) = (Uuid([1; 16]), Uuid([2; 16]));
    let manager = open(root.path(), &gate, first);
    let old = create(&manager, first);
    for _ in 0..30 {
        Batch::new(1, 200, NOW).append(&old).unwrap();
    }
    manager.delete(&partition(), Instant::now()).unwrap();
    let new = create(&manager, second);
    for _ in 0..30 {
        Batch::new(7, 10, NOW).append(&new).unwrap();
    }
    let before = read_all(&new, 0).unwrap();
    for offset in [0, 1, 17, 29, 1000] {
        let error = old.read(offset, 1000, true, Isolation::HighWatermark).unwrap_err();
        assert!(matches!(error, StorageError::Closed { .. }), "offset {offset}: {error}");
    }
    for error in [
        in_memory::offset_for_timestamp(&old, NOW).unwrap_err(),
        in_memory::offset_of_max_timestamp(&old).unwrap_err(),
        old.delete_records(3).unwrap_err(),
        old.flush(NOW).unwrap_err(),
    ] {
        assert!(matches!(error, StorageError::Closed { .. }), "{error}");
    }
    assert_eq!(old.apply_retention(NOW + 10_000).unwrap().deleted_segments, 0);
    assert_eq!(manager.counters().index_rebuilds.load(Ordering::Relaxed), 0);
    assert_eq!(manager.counters().corrupt_batches.load(Ordering::Relaxed), 0);
    for offset in 0..210 {
        let read = new.read(offset, 1, true, Isolation::HighWatermark).unwrap();
        assert_eq!(read.base_offset, offset / 7 * 7);
    }
    assert_eq!(read_all(&new, 0).unwrap(), before);
}

#[test]
fn a_batch_that_is_being_appended_is_never_out_of_range() {
    let root = tempfile::tempdir().unwrap();
    let gate = Gate::new(Op::Write, ".index");
    let id = Uuid([1; 16]);
    let manager = open(root.path(), &gate, id);
    let config = LogConfig { index_interval_bytes: 1, ..LogConfig::default() };
    let log = manager.get_or_create(&partition(), Some(id), None, Arc::new(config), NOW).unwrap();
    // This reader fetches at the end of the log and takes whatever is there.
    let read = |offset| log.read(offset, 1 << 20, true, Isolation::HighWatermark);
    let options = AppendOptions { leader_epoch: 0, origin: AppendOrigin::Client, now_ms: NOW };
    let batch = Batch::new(1, 20, NOW);
    let append = || log.append_as_leader(&batch.header, &[std::io::IoSlice::new(&batch.body)], &options);
    append().unwrap();
    let (has_arrived, go) = gate.shut();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            // Append enough batches to cause a write of the index, whose entries are written in groups.
            for _ in 0..64 {
                append().unwrap();
            }
        });
        has_arrived.recv().unwrap();
        let end = log.log_end_offset().get();
        // Read one of the most recent batches, which needs no index lookup, because the writer has the index locked.
        let seen = headers(&bytes_of(&read(end - 1).unwrap().range.unwrap()));
        let next = seen.last().unwrap().next_offset();
        assert!(
            next > end,
            "the batch that is being appended is not seen: the test stops at the wrong place"
        );
        let reader = scope.spawn(move || read(next));
        std::thread::sleep(WATCHED);
        go.send(()).unwrap();
        let read = reader.join().unwrap().unwrap();
        assert!(read.log_end_offset.get() >= next);
        writer.join().unwrap();
    });
    assert!(matches!(read(1000), Err(StorageError::OffsetOutOfRange { .. })));
}

#[test]
fn a_flush_of_segments_that_retention_takes_meanwhile_is_no_failure_of_the_disk() {
    let root = tempfile::tempdir().unwrap();
    let gate = Gate::new(Op::Sync, "00000000000000000000.log");
    let id = Uuid([1; 16]);
    let manager = open(root.path(), &gate, id);
    let log = create(&manager, id);
    for _ in 0..6 {
        Batch::new(1, 200, NOW - 5000).append(&log).unwrap();
    }
    let (has_arrived, go) = gate.shut();
    std::thread::scope(|scope| {
        let flush = scope.spawn(|| log.flush(NOW));
        has_arrived.recv().unwrap();
        assert!(log.apply_retention(NOW).unwrap().deleted_segments > 2);
        go.send(()).unwrap();
        assert_eq!(flush.join().unwrap().unwrap().get(), 6);
    });
    assert!(!log.is_read_only());
    let batch = Batch::new(1, 200, NOW);
    assert_eq!(batch.append(&log).unwrap().first_offset, 6);
    log.flush(NOW).unwrap();
}

#[test]
fn a_flush_fails_if_the_sync_of_a_concurrent_truncation_fails() {
    let (root, gate, id) = (tempfile::tempdir().unwrap(), Gate::new(Op::Sync, ".log"), Uuid([1; 16]));
    let manager = open(root.path(), &gate, id);
    let log = create(&manager, id);
    for _ in 0..2 {
        Batch::new(1, 10, NOW).append(&log).unwrap();
    }
    let (has_arrived, go) = gate.shut();
    std::thread::scope(|scope| {
        let flush = scope.spawn(|| log.flush(NOW));
        has_arrived.recv().unwrap();
        gate.faults.fail(&[Op::Sync], ".log", EIO, 0);
        log.truncate_to(1, NOW).unwrap_err();
        gate.faults.lift();
        go.send(()).unwrap();
        flush.join().unwrap().unwrap_err();
    });
    assert_eq!(log.recovery_point().get(), 0, "the failed sync may have dropped the first batch");
    manager.tick(NOW + 10_000);
    assert_eq!((log.recovery_point().get(), log.is_read_only()), (1, false));
}

/// A disk hook that records which directories are synced, and can make those syncs fail.
#[derive(Default)]
struct Syncs {
    done: Mutex<Vec<std::path::PathBuf>>,
    refuses: std::sync::atomic::AtomicBool,
}

impl FaultHook for Syncs {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        if attempt.op != Op::SyncDir {
            return Verdict::Proceed;
        }
        if self.refuses.load(Ordering::Relaxed) {
            return Verdict::Fail(weir_storage::faults::EIO);
        }
        self.done.lock().unwrap().push(attempt.path.to_path_buf());
        Verdict::Proceed
    }
}

#[test]
fn what_is_flushed_has_a_name_on_the_disk_also_when_the_first_try_failed() {
    let root = tempfile::tempdir().unwrap();
    let syncs = Arc::new(Syncs::default());
    let disk = Disk::with_hook(Arc::clone(&syncs) as Arc<dyn FaultHook>);
    let config = LogManagerConfig { recovery_threads: 1, ..LogManagerConfig::default() };
    let manager = LogManager::lock(&disk, &[root.path().to_path_buf()], &config).unwrap();
    manager.load(&|_: &TopicPartition| Claim::Ignore, NOW, &|_, _| {}).unwrap();
    let log = create(&manager, Uuid([1; 16]));
    let flush = |now_ms| {
        syncs.done.lock().unwrap().clear();
        let flushed = log.flush(now_ms);
        flushed.map(|_| syncs.done.lock().unwrap().clone())
    };
    Batch::new(1, 200, NOW).append(&log).unwrap();
    syncs.refuses.store(true, Ordering::Relaxed);
    flush(NOW).unwrap_err();
    assert_eq!(log.recovery_point().get(), 0);
    syncs.refuses.store(false, Ordering::Relaxed);
    let (dir, parent) = (root.path().join("t-0"), root.path().to_path_buf());
    // The partition's directory is synced twice: once for `partition.metadata`, and once for the segment.
    assert_eq!(flush(NOW + 2000).unwrap(), [dir.clone(), dir.clone(), parent]);
    Batch::new(1, 200, NOW + 2000).append_at(&log, NOW + 2000, 0).unwrap();
    assert!(flush(NOW + 2000).unwrap().is_empty(), "nothing has a new name");
    log.roll(NOW + 2000).unwrap();
    assert_eq!(flush(NOW + 2000).unwrap(), [dir]);
}

#[test]
fn one_sync_of_the_log_directory_covers_only_the_logs_that_existed_before_it() {
    let (root, syncs) = (tempfile::tempdir().unwrap(), Arc::new(Syncs::default()));
    let disk = Disk::with_hook(Arc::clone(&syncs) as Arc<dyn FaultHook>);
    let manager = LogManager::lock(&disk, &[root.path().into()], &LogManagerConfig::default()).unwrap();
    manager.load(&|_: &TopicPartition| Claim::Ignore, NOW, &|_, _| {}).unwrap();
    let create =
        |index| manager.get_or_create(&TopicPartition::new("t", index), None, None, small(), NOW).unwrap();
    let flush_syncs_log_dir = |log: Arc<Log>| {
        Batch::new(1, 10, NOW).append(&log).unwrap();
        syncs.done.lock().unwrap().clear();
        log.flush(NOW).unwrap();
        syncs.done.lock().unwrap().iter().any(|dir| dir == root.path())
    };
    assert_eq!([create(0), create(1)].map(flush_syncs_log_dir), [true, false]);
    assert!(flush_syncs_log_dir(create(2)));
}

/// Runs `interfere` while a read of offset 0 is stopped at its first access to the segment.
fn interrupted_read(
    isolation: Isolation,
    interfere: impl FnOnce(&Log),
) -> Result<weir_storage::LogRead, StorageError> {
    let (root, gate) = (tempfile::tempdir().unwrap(), Gate::new(Op::Read, ".log"));
    let manager = open(root.path(), &gate, Uuid([1; 16]));
    let log = manager.get_or_create(&partition(), None, None, small(), NOW).unwrap();
    log.set_manual_high_watermark(isolation == Isolation::HighWatermark);
    Batch::new(1, 10, NOW).append(&log).unwrap();
    log.advance_high_watermark(1);
    log.shrink_if_idle(NOW, 0);
    let (arrived, go) = gate.shut();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| log.read(0, u32::MAX, true, isolation));
        arrived.recv().unwrap();
        interfere(&log);
        go.send(()).unwrap();
        reader.join().unwrap()
    })
}

#[test]
fn a_read_whose_segment_is_deleted_midway_is_out_of_range() {
    let read = interrupted_read(Isolation::LogEnd, |log| {
        assert_eq!(log.apply_retention(NOW + 5000).unwrap().deleted_segments, 1)
    });
    assert!(matches!(read, Err(StorageError::OffsetOutOfRange { start: 1, .. })), "{read:?}");
}

#[test]
fn a_read_excludes_an_unstable_or_unreplicated_batch_appended_midway() {
    for isolation in [Isolation::Committed, Isolation::HighWatermark] {
        let read = interrupted_read(isolation, |log| {
            Batch::transactional(1, 7, 0, 0).append(log).unwrap();
        });
        assert_eq!(headers(&bytes_of(&read.unwrap().range.unwrap())).len(), 1, "{isolation:?}");
    }
}

#[test]
fn reads_proceed_during_the_copy_of_a_spool_and_do_not_see_it() {
    let (root, gate) = (tempfile::tempdir().unwrap(), Gate::new(Op::Read, ".spool.tmp"));
    let manager = open(root.path(), &gate, Uuid([1; 16]));
    let log = manager.get_or_create(&partition(), None, None, small(), NOW).unwrap();
    let batch = Batch::new(1, 10, NOW);
    batch.append(&log).unwrap();
    let (arrived, go) = gate.shut();
    std::thread::scope(|scope| {
        scope.spawn(|| crate::spool::append(&batch, &log).unwrap());
        arrived.recv().unwrap();
        assert!(log.is_copying_spool());
        assert_eq!(read_all(&log, 0).unwrap(), batch.stored(0, 0));
        go.send(()).unwrap();
    });
    assert!(!log.is_copying_spool());
}
