//! Tests the memory budget for segments and the limit on their number. Retention must keep working at the limits, and
//! startup must count the segments before it loads them.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Instant;

use weir_storage::disk::{Disk, Op};
use weir_storage::faults::{ENOSPC, Faults};
use weir_storage::{LogConfig, LogManager, StorageError, TopicPartition};

use crate::budgeted::{Budgeted, log_with};
use crate::common::{Batch, Home, NOW};

fn keep_all() -> LogConfig {
    LogConfig { segment_bytes: 1000, retention_ms: -1, ..LogConfig::default() }
}

/// Two test setups: one limits segments by a memory budget, and the other by `max.segments`.
fn homes() -> [Budgeted; 2] {
    let mut capped = Budgeted::new(0, 1000);
    capped.config.max_segments = 10;
    [Budgeted::new(0, 30), capped]
}

/// Appends to partition 0 until its segments use up the quota on the segments of all logs.
fn exhaust(manager: &LogManager) {
    let log = log_with(manager, 0, keep_all());
    for _ in 0..30 {
        Batch::new(1, 900, NOW).append(&log).unwrap();
    }
    assert!(manager.shared().segments.is_deferring_rolls());
}

#[test]
fn retention_works_without_capacity_and_the_result_fits_at_startup() {
    for home in homes() {
        let manager = home.start(NOW).unwrap();
        exhaust(&manager);
        let by_size = log_with(&manager, 1, LogConfig { retention_bytes: 5000, ..keep_all() });
        let by_time = log_with(&manager, 2, LogConfig { retention_ms: 10, ..keep_all() });
        for step in 0..100 {
            for log in [&by_size, &by_time] {
                Batch::new(1, 900, NOW + step).append_at(log, NOW + step, 0).unwrap();
                assert!(log.segment_count() <= 2);
            }
            by_time.apply_retention(NOW + step).unwrap();
            manager.tick(NOW + step);
            if step > 10 {
                assert!((5000..12_000).contains(&by_size.size_bytes()), "{step}");
                assert!((10..=22).contains(&(step - by_time.log_start_offset().get())), "{step}");
            }
        }
        by_time.apply_retention(NOW + 1000).unwrap();
        assert_eq!(by_time.size_bytes(), 0);
        let used = manager.shared().segments.used();
        drop((manager, by_size, by_time));
        assert_eq!(home.segments.used(), 0);
        assert_eq!(home.start(NOW).unwrap().shared().segments.used(), used);
    }
}

#[test]
fn deferred_rolls_resume_without_an_append_when_capacity_returns() {
    for home in homes() {
        let manager = home.start(NOW).unwrap();
        exhaust(&manager);
        let other = log_with(&manager, 1, keep_all());
        for _ in 0..5 {
            Batch::new(1, 900, NOW).append(&other).unwrap();
        }
        manager.delete(&TopicPartition::new("t", 0), Instant::now()).unwrap();
        assert!(manager.shared().segments.is_deferring_rolls());
        manager.tick(NOW);
        assert!(!manager.shared().segments.is_deferring_rolls());
    }
}

#[test]
fn a_log_with_retention_rolls_at_two_gib_without_capacity() {
    for home in homes() {
        let manager = home.start(NOW).unwrap();
        let log = log_with(&manager, 1, keep_all());
        let mut batch = Batch::new(1, 900, NOW);
        for _ in 0..2 {
            batch.append(&log).unwrap();
        }
        manager.close(0, NOW).unwrap();
        // A sparse segment of one huge batch, whose body a clean startup does not read.
        let file = std::fs::File::create(log.dir().join("00000000000000000001.log")).unwrap();
        batch.header.batch_length = i32::MAX - 100;
        file.write_all_at(&batch.stored(1, 0), 0).unwrap();
        file.set_len(batch.header.size_bytes() as u64).unwrap();
        drop((log, manager));
        let manager = home.start(NOW).unwrap();
        exhaust(&manager);
        let append = |config| Batch::new(1, 900, NOW).append(&log_with(&manager, 1, config));
        let refused = append(keep_all()).unwrap_err();
        assert!(matches!(
            refused,
            StorageError::TooManySegments { .. } | StorageError::SegmentMemoryExhausted { .. }
        ));
        assert_eq!(append(LogConfig { retention_bytes: 10 << 30, ..keep_all() }).unwrap().first_offset, 2);
        manager.close(0, NOW).unwrap();
        drop(manager);
        home.start(NOW).unwrap();
    }
}

#[test]
fn startup_refuses_too_many_segments_before_any_write() {
    for (mut home, expected) in homes()
        .into_iter()
        .zip([["40 segments", "memory.budget.bytes"], ["39 segments", "max.segments is 10"]])
    {
        let dir = home.root.path().join("t-0");
        std::fs::create_dir(&dir).unwrap();
        for offset in 0..40 {
            std::fs::write(dir.join(format!("{offset:020}.log")), Batch::new(1, 1, NOW).stored(offset, 0))
                .unwrap();
        }
        let faults = Faults::new();
        home.disk = Disk::with_hook(Arc::new(faults.clone()));
        let error = home.start(NOW).unwrap_err().to_string();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
        assert_eq!([Op::Write, Op::Remove, Op::Rename, Op::SetLength].map(|op| faults.count(op)), [0; 4]);
    }
}

#[test]
fn a_full_disk_does_not_keep_retention_from_deleting_sealed_segments() {
    let home = Home::new(LogConfig { retention_ms: 10, ..keep_all() });
    let log = home.open(false);
    for _ in 0..10 {
        Batch::new(1, 900, NOW).append(&log).unwrap();
    }
    home.faults.fail(&[Op::Write], "", ENOSPC, 0);
    log.apply_retention(NOW + 100).unwrap_err();
    assert!(log.segment_count() == 1 && !home.file(8, ".log").exists());
    home.faults.lift();
    assert_eq!(log.apply_retention(NOW + 200).unwrap().deleted_segments, 1);
}
