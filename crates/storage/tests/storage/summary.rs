//! `weir-summary`: a startup with it must give the same logs as one without it, whatever has happened to the directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use weir_protocol::records::Crc32c;
use weir_protocol::wire::Uuid;
use weir_storage::disk::{Attempt, Disk, FaultHook, Op, Verdict};
use weir_storage::faults::{ENOSPC, Faults};
use weir_storage::{
    Claim, Isolation, Log, LogConfig, LogManager, LogManagerConfig, TopicPartition, in_memory,
    partition_metadata,
};

use crate::common::{Batch, NOW, flip, read_all};

const TOPIC_ID: Uuid = Uuid([9; 16]);
/// The smallest number of logs for which a summary is written.
const LOGS: i32 = 1000;
/// The number of logs with records. The others are empty.
const FILLED: i32 = 24;
const SUMMARY: &str = "weir-summary";
const MARKER: &str = ".kafka_cleanshutdown";

/// Records the partitions in whose directories a file is opened, listed or changed.
#[derive(Default)]
struct Accesses(Mutex<BTreeSet<i32>>);

impl FaultHook for Accesses {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        let index =
            attempt.path.iter().find_map(|name| name.to_str()?.strip_prefix("t-")?.parse::<i32>().ok());
        self.0.lock().unwrap().extend(index);
        Verdict::Proceed
    }
}

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 2300, index_interval_bytes: 200, ..LogConfig::default() })
}

fn start_on(disk: &Disk, dir: &Path, is_member: bool) -> LogManager {
    let options = LogManagerConfig { max_open_files: 64, ..LogManagerConfig::default() };
    let manager = LogManager::lock(disk, &[dir.to_path_buf()], &options).unwrap();
    if is_member {
        manager.enable_replication();
    }
    manager.check_segments_fit().unwrap();
    let claim = |_: &TopicPartition| Claim::Open { config: config(), topic_id: Some(TOPIC_ID) };
    let summary = manager.load(&claim, NOW, &|_, _| {}).unwrap();
    assert!(summary.failed.is_empty(), "{summary:?}");
    manager
}

fn log(manager: &LogManager, index: i32) -> Arc<Log> {
    manager.get_or_create(&TopicPartition::new("t", index), Some(TOPIC_ID), None, config(), NOW).unwrap()
}

/// Creates the logs. Each filled one has several segments and leader epochs, an aborted and an open transaction, an idempotent
/// producer, and a largest timestamp that is not its last.
fn create(disk: &Disk, dir: &Path) -> LogManager {
    let manager = start_on(disk, dir, false);
    for index in 0..LOGS {
        let log = log(&manager, index);
        if index >= FILLED {
            continue;
        }
        for n in 0..20 {
            let timestamp = if n == 18 { NOW + 5000 } else { NOW + i64::from(n) * 10 };
            Batch::new(2, 100, timestamp).append_at(&log, NOW, n / 8).unwrap();
        }
        let (aborted, marker) = (Batch::transactional(1, 7, 0, 0), Batch::marker(7, 0, false, 1));
        for batch in [aborted, marker, Batch::idempotent(2, 8, 0, 0), Batch::transactional(1, 9, 0, 0)] {
            batch.append_at(&log, NOW, 2).unwrap();
        }
        log.delete_records(i64::from(index % 2) * 3).unwrap();
        log.begin_leader_epoch(2 + index % 3).unwrap();
    }
    manager
}

/// Everything that a client or a replica can learn about each log.
fn describe(manager: &LogManager) -> Vec<String> {
    let one = |log: &Arc<Log>| {
        let start = log.log_start_offset().get();
        let offsets = (start, log.last_stable_offset(), log.high_watermark(), log.recovery_point());
        format!(
            "{:?}",
            (
                (log.topic_partition(), offsets, log.log_end_offset(), log.segments()),
                (log.leader_epochs().entries(), log.active_producers(usize::MAX)),
                read_all(log, start).ok().map(|bytes| (bytes.len(), Crc32c::of(&bytes))),
                log.read(start.max(40), 1 << 20, true, Isolation::Committed).ok().map(|read| read.aborted),
                in_memory::offset_of_max_timestamp(log).ok(),
                in_memory::offset_for_timestamp(log, NOW + 175).ok(),
            )
        )
    };
    manager.logs().iter().map(one).collect()
}

fn assert_same(manager: &LogManager, expected: &[String]) {
    let found = describe(manager);
    assert_eq!(found.len(), expected.len());
    std::iter::zip(&found, expected).for_each(|(found, expected)| assert_eq!(found, expected));
}

/// Starts on `dir`, and on a copy of it without the summary, and compares their logs. Returns both, and the partitions whose
/// files the first startup accessed.
fn start_and_compare(dir: &Path, is_member: bool) -> (LogManager, LogManager, Vec<i32>) {
    let copy = tempfile::tempdir_in(dir.parent().unwrap()).unwrap().keep();
    assert!(Command::new("cp").arg("-a").arg(dir.join(".")).arg(&copy).status().unwrap().success());
    fs::remove_file(copy.join(SUMMARY)).unwrap();
    let accesses = Arc::new(Accesses::default());
    let manager = start_on(&Disk::with_hook(accesses.clone()), dir, is_member);
    let accessed = accesses.0.lock().unwrap().iter().copied().collect();
    let plain = start_on(&Disk::new(), &copy, is_member);
    assert_same(&manager, &describe(&plain));
    let gaps = |manager: &LogManager| manager.counters().gaps_found.load(Ordering::Relaxed);
    assert_eq!(gaps(&manager), gaps(&plain));
    (manager, plain, accessed)
}

/// The files of a partition with this suffix, in order.
fn files(partition: &Path, suffix: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(partition).unwrap().map(|entry| entry.unwrap().path());
    let found: BTreeSet<PathBuf> = paths.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
    found.into_iter().collect()
}

fn last(partition: &Path, suffix: &str) -> PathBuf {
    files(partition, suffix).pop().unwrap()
}

fn writable(path: &Path) -> fs::File {
    fs::OpenOptions::new().write(true).open(path).unwrap()
}

fn shorten(path: &Path) {
    writable(path).set_len(fs::metadata(path).unwrap().len() - 10).unwrap();
}

#[test]
fn unchanged_logs_open_without_their_files_after_a_shutdown_and_after_a_crash() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("d");
    create(&Disk::new(), &dir).close(1, NOW).unwrap();
    let (manager, plain, accessed) = start_and_compare(&dir, false);
    assert_eq!(accessed, [0; 0]);

    // A log that was opened from the summary continues as one that was opened from its files does.
    for manager in [&manager, &plain] {
        let log = log(manager, 1);
        assert!(Batch::idempotent(2, 8, 0, 0).append_at(&log, NOW, 5).unwrap().duplicate);
        Batch::marker(9, 0, false, 1).append_at(&log, NOW, 5).unwrap();
        Batch::new(1, 300, NOW + 9000).append_at(&log, NOW, 5).unwrap();
        manager.close(2, NOW).unwrap();
    }
    let contents = |manager: &LogManager| {
        let mut paths = files(log(manager, 1).dir(), "");
        paths.retain(|path| path.extension().is_none_or(|it| it != "snapshot"));
        paths.iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(contents(&manager), contents(&plain));
    drop(manager);

    // Before this crash, one log grows, and another is truncated and rewritten to the same size and offset.
    let manager = start_on(&Disk::new(), &dir, false);
    Batch::new(1, 10, NOW).append_at(&log(&manager, 2), NOW, 6).unwrap();
    let rewritten = log(&manager, 3);
    rewritten.truncate_to(rewritten.log_end_offset().get() - 1, NOW).unwrap();
    Batch::transactional(1, 10, 0, 0).append_at(&rewritten, NOW, 6).unwrap();
    rewritten.flush(NOW).unwrap();
    manager.checkpoint().unwrap();
    // Deleting records changes only the directory's checkpoint.
    log(&manager, 4).delete_records(20).unwrap();
    drop((rewritten, manager));
    let (manager, _, accessed) = start_and_compare(&dir, true);
    assert_eq!(accessed, [2, 3]);
    assert_eq!(log(&manager, 4).log_start_offset().get(), 20);
}

#[test]
fn a_log_whose_files_have_changed_is_opened_from_them() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("d");
    let partition = |index: usize| dir.join(format!("t-{index}"));
    let changes: [fn(&Path); 13] = [
        |it| shorten(&last(it, ".log")),
        |it| shorten(&files(it, ".log")[1]),
        |it| fs::remove_file(last(it, ".log")).unwrap(),
        |it| fs::remove_file(&files(it, ".log")[1]).unwrap(),
        |it| fs::write(it.join(format!("{:020}.log", 45)), Batch::new(1, 5, NOW).stored(45, 4)).unwrap(),
        |it| fs::write(it.join(format!("{:020}.log.cleaned", 0)), "partial").unwrap(),
        |it| fs::remove_file(last(it, ".snapshot")).unwrap(),
        |it| fs::write(last(it, ".index"), [0xff; 16]).unwrap(),
        |it| fs::write(last(it, ".timeindex"), "").unwrap(),
        |it| fs::write(it.join("leader-epoch-checkpoint"), "0\n1\n1 0\n").unwrap(),
        |it| fs::write(it.join("partition.metadata"), partition_metadata::format(Uuid([8; 16]))).unwrap(),
        |it| fs::remove_dir_all(it).unwrap(),
        // A restored file can have the size and the modification time of the one that it overwrites.
        |it| {
            let path = last(it, ".log");
            let modified = fs::metadata(&path).unwrap().modified().unwrap();
            writable(&path).write_all_at(&[0xff; 20], 0).unwrap();
            writable(&path).set_modified(modified).unwrap();
        },
    ];
    let manager = create(&Disk::new(), &dir);
    // These two logs change while they are open, so their state in memory must not be summarized.
    shorten(&last(&partition(13), ".log"));
    fs::write(partition(14).join(format!("{:020}.log", 45)), Batch::new(1, 5, NOW).stored(45, 4)).unwrap();
    manager.close(1, NOW).unwrap();
    drop(manager);
    changes.iter().enumerate().for_each(|(index, change)| change(&partition(index)));
    // Another partition's directory takes this name, and one has a name that only parses as its own.
    fs::remove_dir_all(partition(15)).unwrap();
    fs::rename(partition(16), partition(15)).unwrap();
    fs::rename(partition(17), dir.join("t-017")).unwrap();
    // A truncation lowers the recovery point before it changes a file, and a power failure can lose the rest.
    let points = dir.join("recovery-point-offset-checkpoint");
    fs::write(&points, fs::read_to_string(&points).unwrap().replace("t 18 45\n", "t 18 44\n")).unwrap();

    let (manager, _, accessed) = start_and_compare(&dir, false);
    assert_eq!(accessed, (0..=18).filter(|index| ![11, 16].contains(index)).collect::<Vec<_>>());
    // The emptied time index is rebuilt, or the next summary would keep a wrong largest timestamp.
    let largest = in_memory::offset_of_max_timestamp(&log(&manager, 8)).unwrap();
    assert_eq!(largest.map(|(found, _)| found.timestamp), Some(NOW + 5001));
    assert_eq!(log(&manager, 17).log_end_offset().get(), 45);
    for index in [10, 11, 16] {
        log(&manager, index);
    }
    manager.close(2, NOW).unwrap();
    drop(manager);

    // The logs with missing records stay out of the next summary, so that each startup reports them.
    fs::remove_file(partition(19).join("partition.metadata")).unwrap();
    fs::write(partition(20).join("partition.metadata"), partition_metadata::format(Uuid([8; 16]))).unwrap();
    fs::remove_file(dir.join(MARKER)).unwrap();
    let (manager, _, accessed) = start_and_compare(&dir, true);
    assert!([1, 3, 19, 20].iter().all(|index| accessed.contains(index)), "{accessed:?}");
    assert!(accessed.iter().all(|index| *index <= 20), "{accessed:?}");
    assert!(manager.get(&TopicPartition::new("t", 20)).is_none());
}

#[test]
fn a_summary_that_is_corrupt_or_cannot_be_written_loses_nothing() {
    let (root, faults, mut random) = (tempfile::tempdir().unwrap(), Faults::new(), weir_testkit::rng());
    let dir = root.path().join("d");
    let (path, disk) = (dir.join(SUMMARY), Disk::with_hook(Arc::new(faults.clone())));
    faults.fail(&[Op::Write], "weir-summary.tmp", ENOSPC, 5);
    create(&disk, &dir).close(1, NOW).unwrap();
    assert!(dir.join(MARKER).exists() && files(&dir, ".tmp").is_empty() && !path.exists());
    let manager = start_on(&Disk::new(), &dir, false);
    let expected = describe(&manager);
    manager.close(2, NOW).unwrap();
    drop(manager);

    let whole = fs::read(&path).unwrap();
    for round in 0..5 {
        let position = random.usize(..whole.len());
        fs::write(&path, &whole).unwrap();
        match round {
            0 => fs::write(&path, "").unwrap(),
            1 => fs::write(&path, &whole[..position]).unwrap(),
            2 => fs::write(&path, [&whole[..position], &[0; 100_000]].concat()).unwrap(),
            _ => flip(&path, position),
        }
        assert_same(&start_on(&Disk::new(), &dir, false), &expected);
    }

    // A directory that has become small loses its summary.
    let manager = start_on(&Disk::new(), &dir, false);
    manager.delete(&TopicPartition::new("t", 0), std::time::Instant::now()).unwrap();
    manager.close(3, NOW).unwrap();
    assert!(!path.exists());
}
