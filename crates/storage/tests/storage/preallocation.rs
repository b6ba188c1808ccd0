//! A growing segment is preallocated, and the space is released when it is no longer useful.

use std::os::unix::fs::MetadataExt;

use weir_storage::LogConfig;
use weir_storage::disk::Op;
use weir_storage::faults::ENOSPC;

use crate::common::{Batch, Home, NOW, Opened, read_all};

const MIB: u64 = 1 << 20;
/// The disk space that a file system may use for a file in addition to its content.
const SLACK: u64 = MIB / 4;

/// Bytes on the disk beyond the length of the segment that begins with `base_offset`.
fn preallocated_bytes(home: &Home, base_offset: i64) -> u64 {
    let file = std::fs::metadata(home.file(base_offset, ".log")).unwrap();
    (file.blocks() * 512).saturating_sub(file.len())
}

/// A log of 3 MiB, and its next offset; `None` where the file system does not preallocate.
fn grown(home: &Home) -> Option<(Opened, i64)> {
    let log = home.open(false);
    let mut next = 0;
    for _ in 0..12 {
        next = Batch::new(1, 256 << 10, NOW).append(&log).unwrap().last_offset + 1;
    }
    if log.shared.room.used_bytes() == 0 {
        weir_testkit::skip("preallocation", "the temporary directory lacks fallocate or 4 GiB of free space");
        return None;
    }
    assert!(preallocated_bytes(home, 0) > SLACK, "nothing was preallocated");
    Some((log, next))
}

fn assert_given_back(home: &Home, log: &Opened) {
    assert!(preallocated_bytes(home, 0) < SLACK, "{} preallocated bytes remain", preallocated_bytes(home, 0));
    assert_eq!(log.shared.room.used_bytes(), 0);
}

#[test]
fn a_rolled_segment_keeps_no_preallocation() {
    let home = Home::default();
    let Some((log, next)) = grown(&home) else { return };
    let before = read_all(&log, 0).unwrap();
    log.roll(NOW).unwrap();
    assert_given_back(&home, &log);
    Batch::new(1, 10, NOW).append(&log).unwrap();
    assert_eq!(preallocated_bytes(&home, next) / SLACK, 0, "a small segment is preallocated");
    assert!(read_all(&log, 0).unwrap().starts_with(&before));
}

#[test]
fn preallocation_is_released_by_a_shutdown_a_crash_a_truncation_and_a_pause() {
    let ends: [fn(Opened, &Home, i64) -> Opened; 4] = [
        |log, home, _| {
            log.close(NOW, true).unwrap();
            drop(log);
            home.open(true)
        },
        |log, home, _| {
            drop(log);
            home.open(false)
        },
        |log, _, next| {
            log.truncate_to(next - 1, NOW).unwrap();
            log
        },
        |log, home, _| {
            log.apply_retention(NOW + 1000).unwrap();
            assert!(preallocated_bytes(home, 0) > SLACK, "it is in use");
            log.apply_retention(NOW + 60_000).unwrap();
            log
        },
    ];
    for end in ends {
        let home = Home::new(LogConfig { retention_ms: -1, ..LogConfig::default() });
        let Some((log, next)) = grown(&home) else { return };
        let log = end(log, &home, next);
        assert_given_back(&home, &log);
        let info = Batch::new(1, 256 << 10, NOW).append(&log).unwrap();
        assert!((next - 1..=next).contains(&info.first_offset));
        assert_eq!(
            read_all(&log, 0).unwrap().len() as u64,
            std::fs::metadata(home.file(0, ".log")).unwrap().len()
        );
    }
}

#[test]
fn appends_work_without_preallocation() {
    let home = Home::default();
    home.faults.fail(&[Op::Allocate], ".log", ENOSPC, 0);
    let log = home.open(false);
    for offset in 0..100 {
        assert_eq!(Batch::new(1, 256 << 10, NOW).append(&log).unwrap().first_offset, offset);
    }
    assert!(!log.is_read_only());
    assert_eq!(log.shared.room.used_bytes(), 0);
    // The failing preallocation is attempted once per 16 MiB, not at each append.
    assert!(home.faults.count(Op::Allocate) < 8, "{}", home.faults.count(Op::Allocate));
}

#[test]
fn a_failed_write_releases_the_preallocation() {
    let home = Home::default();
    let Some((log, next)) = grown(&home) else { return };
    home.faults.fail(&[Op::Write], ".log", ENOSPC, 100);
    assert!(Batch::new(1, 256 << 10, NOW).append(&log).unwrap_err().is_disk_failure());
    assert_given_back(&home, &log);
    home.faults.lift();
    assert_eq!(Batch::new(1, 256 << 10, NOW).append(&log).unwrap().first_offset, next);
}
