//! A move between log directories keeps the log, whatever happens to it meanwhile and wherever the process dies.

use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Instant;

use weir_budget::{Budget, Lease};
use weir_protocol::wire::Uuid;
use weir_storage::disk::{Attempt, Disk, FaultHook, Op, Verdict};
use weir_storage::faults::Faults;
use weir_storage::{
    Claim, Log, LogConfig, LogManager, LogManagerConfig, LogTopics, MetaProperties, MoveError, Scrubber,
    TopicPartition,
};

use crate::common::{Batch, NOW, read_all};

const TOPIC_ID: Option<Uuid> = Some(Uuid([9; 16]));
const DIR_IDS: [Uuid; 2] = [Uuid([1; 16]), Uuid([2; 16])];

/// Stub cluster metadata that assigns the partition to the log directory with this index.
struct Home(usize);

impl LogTopics for Home {
    fn claim(&self, _: &TopicPartition) -> Claim {
        Claim::Open { config: config(), topic_id: TOPIC_ID }
    }

    fn home(&self, _: &TopicPartition) -> Option<Uuid> {
        Some(DIR_IDS[self.0])
    }
}

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 2000, file_delete_delay_ms: 0, ..LogConfig::default() })
}

fn open(root: &Path, disk: &Disk, home: usize) -> (LogManager, Arc<Log>) {
    let manager =
        LogManager::lock(disk, &[root.join("a"), root.join("b")], &LogManagerConfig::default()).unwrap();
    for (dir, id) in
        manager.dirs().iter().zip(DIR_IDS).filter(|(dir, _)| dir.meta_properties().unwrap().is_none())
    {
        let (cluster_id, other) = Default::default();
        dir.write_meta_properties(&MetaProperties { cluster_id, node_id: 1, directory_id: Some(id), other })
            .unwrap();
    }
    let summary = manager.load(&Home(home), NOW, &|_, _| {}).unwrap();
    assert!(summary.failed.is_empty() && summary.gone.is_empty(), "{summary:?}");
    let log = log_of(&manager);
    (manager, log)
}

fn log_of(manager: &LogManager) -> Arc<Log> {
    manager.get_or_create(&TopicPartition::new("t", 0), TOPIC_ID, Some(DIR_IDS[0]), config(), NOW).unwrap()
}

/// Fills a log with two segments and an open transaction, and moves its log start offset into the first segment.
fn fill(log: &Log) {
    for batch in [Batch::new(1, 900, NOW), Batch::new(1, 900, NOW), Batch::transactional(2, 7, 0, 0)] {
        batch.append(log).unwrap();
    }
    log.delete_records(1).unwrap();
}

fn state(log: &Log) -> (i64, i64, usize, Vec<u8>) {
    let start = log.log_start_offset().get();
    (start, log.last_stable_offset().get(), log.producer_count(), read_all(log, start).unwrap())
}

fn lease(limit: u64) -> Lease {
    Budget::root("test", limit).empty_lease(Default::default())
}

fn move_log(
    manager: &LogManager,
    log: &Arc<Log>,
    memory: u64,
    mut meanwhile: impl FnMut(),
) -> Result<(), MoveError> {
    manager.plan_move(log, &manager.dirs()[1], lease(memory))?;
    let mut moving = manager.begin_move(manager.next_move(|_| true).unwrap(), lease(memory))?;
    moving.catch_up(
        || NOW,
        |_| {
            meanwhile();
            true
        },
    )?;
    meanwhile();
    moving.switch(NOW)
}

#[test]
fn appends_truncations_and_deletions_during_a_move_are_followed() {
    for seed in weir_testkit::seeds(12) {
        let (root, mut random) = (tempfile::tempdir().unwrap(), weir_testkit::Rng::with_seed(seed));
        let (manager, log) = open(root.path(), &Disk::new(), 0);
        let mut expected = state(&log);
        let mut change = || {
            let within = random.i64(log.log_start_offset().get()..=log.log_end_offset().get());
            match random.u8(..6) {
                0 => _ = log.truncate_to(within, NOW).unwrap(),
                1 => _ = (log.delete_records(within).unwrap(), log.apply_retention(NOW).unwrap()),
                _ => {}
            }
            // Append batches of equal size, so that a segment that is rewritten during the move differs from its earlier
            // copy only in content.
            (0..3).for_each(|_| _ = Batch::new(1, 300, NOW + random.i64(0..1000)).append(&log).unwrap());
            expected = state(&log);
        };
        (0..4).for_each(|_| change());
        move_log(&manager, &log, 1 << 20, change).unwrap();
        assert_eq!(log_of(&manager).dir(), root.path().join("b/t-0"));
        assert!(state(&log_of(&manager)) == expected, "seed {seed}");
    }
}

#[test]
fn a_moving_replica_is_listed_once_at_every_step() {
    /// At each disk call, notes whether the replica has an open log, and whether it is listed with its move.
    #[derive(Default)]
    struct Listings(OnceLock<Weak<LogManager>>, Mutex<Vec<(bool, bool)>>);
    impl FaultHook for Listings {
        fn before(&self, _: &Attempt<'_>) -> Verdict {
            if let Some(manager) = self.0.get().and_then(Weak::upgrade) {
                // Another thread lists, as in a broker, because this one may hold any lock.
                let list = || {
                    let name = TopicPartition::new("t", 0);
                    assert_eq!(manager.replicas_at_most(1).unwrap().len(), 1);
                    let has_move = manager.replica(&name).unwrap().1.is_some();
                    self.1.lock().unwrap().push((manager.get(&name).is_some(), has_move));
                };
                std::thread::scope(|scope| drop(scope.spawn(list)));
            }
            Verdict::Proceed
        }
    }

    let (root, listings) = (tempfile::tempdir().unwrap(), Arc::new(Listings::default()));
    let (manager, log) = open(root.path(), &Disk::with_hook(listings.clone()), 0);
    let manager = Arc::new(manager);
    listings.0.set(Arc::downgrade(&manager)).unwrap();
    move_log(&manager, &log, 1 << 20, || ()).unwrap();
    assert!(
        listings.1.lock().unwrap().contains(&(false, true)),
        "the copy is opened while the move is listed"
    );
    assert!(manager.replica(log.topic_partition()).is_some_and(|(_, planned)| planned.is_none()));
}

#[test]
fn a_crash_at_any_step_of_a_move_loses_nothing() {
    for step in 1.. {
        let (root, faults) = (tempfile::tempdir().unwrap(), Arc::new(Faults::new()));
        let (manager, log) = open(root.path(), &Disk::with_hook(faults.clone()), 0);
        fill(&log);
        let expected = state(&log);
        faults.crash_at(step, 0);
        let outcome = move_log(&manager, &log, 1 << 20, || {});
        drop((manager, log));
        let (manager, log) = open(root.path(), &Disk::new(), 0);
        assert!(state(&log) == expected, "step {step}");
        assert_eq!(crate::common::run_deletes(&manager, Instant::now()), 0);
        assert_ne!(root.path().join("a/t-0").exists(), root.path().join("b/t-0").exists(), "step {step}");
        if !faults.has_crashed() {
            return assert!(
                outcome.is_ok() && step > 20 && log.dir().ends_with("b/t-0"),
                "{step} {outcome:?}"
            );
        }
    }
}

#[test]
fn a_move_that_fails_leaves_the_log_in_service() {
    for (op, suffix, memory) in [
        (Op::Sync, "copy", 100),
        (Op::Sync, "copy", 1000),
        (Op::SyncDir, "copy", 1 << 20),
        (Op::Rename, "t-0", 1 << 20),
    ] {
        let (root, faults) = (tempfile::tempdir().unwrap(), Arc::new(Faults::new()));
        let (manager, log) = open(root.path(), &Disk::with_hook(faults.clone()), 0);
        fill(&log);
        let expected = state(&log);
        faults.fail(&[op], suffix, 5, 0);
        let error = move_log(&manager, &log, memory, || {}).unwrap_err();
        assert_eq!(matches!(error, MoveError::Memory(_)), memory < 1 << 20, "{error}");
        let log = log_of(&manager);
        assert!(state(&log) == expected && log.dir().ends_with("a/t-0"), "{error}");
        Batch::transactional(1, 7, 0, 2).append(&log).unwrap();
    }
}

#[test]
fn a_future_log_that_kafka_had_promoted_becomes_the_log() {
    let root = tempfile::tempdir().unwrap();
    let (manager, log) = open(root.path(), &Disk::new(), 0);
    Batch::new(3, 10, NOW).append(&log).unwrap();
    let expected = state(&log);
    drop((manager, log));
    std::fs::rename(root.path().join("a/t-0"), root.path().join("b/t-0.0123abcd-future")).unwrap();
    assert!(state(&open(root.path(), &Disk::new(), 1).1) == expected);
}

#[test]
fn a_moved_log_does_not_begin_anew_while_its_target_is_missing() {
    let root = tempfile::tempdir().unwrap();
    let (manager, log) = open(root.path(), &Disk::new(), 0);
    fill(&log);
    let (expected, name) = (state(&log), log.topic_partition().clone());
    move_log(&manager, &log, 1 << 20, || {}).unwrap();
    drop((manager, log));
    let manager =
        LogManager::lock(&Disk::new(), &[root.path().join("a")], &LogManagerConfig::default()).unwrap();
    manager.dirs()[0].meta_properties().unwrap();
    manager.load(&Home(0), NOW, &|_, _| {}).unwrap();
    let error = manager.get_or_create(&name, TOPIC_ID, Some(DIR_IDS[0]), config(), NOW).unwrap_err();
    assert!(
        matches!(error, weir_storage::StorageError::HomeOffline { directory, .. } if directory == DIR_IDS[1])
    );
    drop(manager);
    assert!(state(&open(root.path(), &Disk::new(), 0).1) == expected);
}

#[test]
fn the_scrubber_skips_a_log_that_has_moved_since_it_was_listed() {
    let root = tempfile::tempdir().unwrap();
    let (manager, log) = open(root.path(), &Disk::new(), 0);
    fill(&log);
    move_log(&manager, &log, 1 << 20, || {}).unwrap();
    let report = Scrubber::new().step_over(&[log], u64::MAX).unwrap();
    assert_eq!((report.bytes, report.rebuilt, report.pass_finished), (0, 0, true));
}
