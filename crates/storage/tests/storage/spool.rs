//! Spooled appends store the same bytes as ordinary ones, and their failures leave nothing behind.

use std::io::IoSlice;

use weir_storage::disk::Op;
use weir_storage::faults::{EIO, ENOSPC};
use weir_storage::{AppendInfo, AppendOptions, AppendOrigin, Log, StorageError};

use crate::common::{Batch, Home, NOW, read_all};

pub(crate) fn append(batch: &Batch, log: &Log) -> Result<AppendInfo, StorageError> {
    let mut spool = log.spool()?;
    for window in batch.body.chunks(100_000) {
        spool.write(&[IoSlice::new(window)])?;
    }
    let origin = if batch.header.is_control() { AppendOrigin::Coordinator } else { AppendOrigin::Client };
    log.append_spooled_as_leader(
        &batch.header,
        &spool,
        &AppendOptions { leader_epoch: 0, origin, now_ms: NOW },
    )
}

fn spool_files(home: &Home) -> usize {
    let names = std::fs::read_dir(home.dir()).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().contains("spool")).count()
}

/// Disables `O_TMPFILE` and `copy_file_range`.
fn force_fallbacks(home: &Home) {
    home.faults.fail(&[Op::OpenWrite], "t-0", EIO, 0);
    home.faults.short_writes(30_000);
}

#[test]
fn spooled_batches_are_stored_deduplicated_and_end_transactions() {
    let batches =
        [Batch::transactional(1, 7, 0, 0), Batch::new(1, 9 << 20, NOW), Batch::marker(7, 0, false, 0)];
    for fallbacks in [false, true] {
        let home = Home::default();
        let log = home.open(false);
        if fallbacks {
            force_fallbacks(&home);
        }
        let mut expected = Vec::new();
        for batch in &batches {
            expected.extend(batch.stored(append(batch, &log).unwrap().first_offset, 0));
        }
        assert!(append(&batches[0], &log).unwrap().duplicate);
        assert_eq!((log.last_stable_offset().get(), spool_files(&home)), (3, 0));
        drop(log);
        assert!(read_all(&home.open(false), 0).unwrap() == expected);
    }
}

#[test]
fn a_failure_leaves_nothing_and_only_a_segment_failure_makes_the_log_read_only() {
    for (op, suffix, read_only) in
        [(Op::Write, ".spool.tmp", false), (Op::Write, ".log", true), (Op::Read, ".spool.tmp", true)]
    {
        let (home, batch) = (Home::default(), Batch::new(1, 200_000, NOW));
        let log = home.open(false);
        home.faults.fail(&[op], suffix, ENOSPC, 30);
        assert!(append(&batch, &log).unwrap_err().is_disk_failure());
        assert_eq!(log.is_read_only(), read_only);
        assert_eq!(std::fs::metadata(home.file(0, ".log")).unwrap().len(), 0);
        home.faults.lift();
        assert_eq!(append(&batch, &log).unwrap().first_offset, 0);
    }
}

#[test]
fn an_incomplete_spool_is_refused() {
    let (home, mut batch) = (Home::default(), Batch::new(1, 100, NOW));
    batch.body.pop();
    assert!(matches!(append(&batch, &home.open(false)), Err(StorageError::InvalidBatch { .. })));
}

#[test]
fn a_crash_at_any_step_leaves_the_whole_batch_or_nothing() {
    let batch = Batch::new(1, 150_000, NOW);
    for fallbacks in [false, true] {
        for step in 0.. {
            let home = Home::default();
            let log = home.open(false);
            if fallbacks {
                force_fallbacks(&home);
            }
            home.faults.crash_at(step, 40);
            let expected = append(&batch, &log).map_or(Vec::new(), |_| batch.stored(0, 0));
            let crashed = home.faults.has_crashed();
            drop(log);
            home.faults.lift();
            assert!(read_all(&home.open(false), 0).unwrap() == expected, "step {step}");
            assert_eq!(spool_files(&home), 0, "step {step}");
            if !crashed {
                break;
            }
        }
    }
}
