//! A full disk or quota, and the reserve of disk space.

use std::path::Path;
use std::sync::Arc;

use crate::common::{Batch, NOW};
use weir_protocol::wire::Uuid;
use weir_storage::disk::{Disk, Op};
use weir_storage::faults::{EIO, ENOSPC, Faults};
use weir_storage::{Claim, Log, LogConfig, LogManager, LogManagerConfig, TopicPartition};

/// Opens a log manager with two log directories on one file system, and returns it with its fault injector.
fn open(root: &Path) -> (LogManager, Faults) {
    let faults = Faults::new();
    let disk = Disk::with_hook(Arc::new(faults.clone()));
    let config = LogManagerConfig { probe_interval_ms: 0, ..LogManagerConfig::default() };
    let manager = LogManager::lock(&disk, &[root.join("d0"), root.join("d1")], &config).unwrap();
    let claim = |_: &TopicPartition| Claim::Open { config: Arc::new(LogConfig::default()), topic_id: None };
    manager.load(&claim, NOW, &|_, _| {}).unwrap();
    (manager, faults)
}

fn create(manager: &LogManager, topic: &str) -> Arc<Log> {
    let (name, config) = (TopicPartition::new(topic, 0), Arc::new(LogConfig::default()));
    manager.get_or_create(&name, Some(Uuid([9; 16])), None, config, NOW).unwrap()
}

#[test]
fn a_quota_that_statvfs_does_not_show_makes_the_directory_nearly_full() {
    for (errno, is_full) in [(libc::EDQUOT, true), (ENOSPC, true), (EIO, false)] {
        let root = tempfile::tempdir().unwrap();
        let (manager, faults) = open(root.path());
        let log = create(&manager, "t");
        faults.fail(&[Op::Write], ".log", errno, 0);
        Batch::new(1, 10, NOW).append(&log).unwrap_err();
        manager.maintain_reserves();
        assert_eq!(log.log_dir().is_nearly_full(), is_full, "errno {errno}");
    }
}

#[test]
fn a_short_reserve_refuses_appends_on_its_whole_file_system_while_it_is_online() {
    for goes_offline in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let (manager, faults) = open(root.path());
        let (log, batch) = (create(&manager, "t"), Batch::new(1, 10, NOW));
        let other = manager.dirs().iter().find(|dir| !Arc::ptr_eq(dir, log.log_dir())).unwrap();
        faults.fail(&[Op::Allocate], other.path().join("weir-reserve").to_str().unwrap(), ENOSPC, 0);
        manager.maintain_reserves();
        batch.append(&log).unwrap_err();
        assert!(log.log_dir().is_nearly_full());
        if goes_offline {
            other.mark_offline("the disk failed");
        } else {
            faults.lift();
        }
        manager.maintain_reserves();
        batch.append(&log).unwrap();
    }
}

#[test]
fn a_shutdown_fails_if_records_cannot_be_synced_for_lack_of_space() {
    for failed_before in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let (manager, faults) = open(root.path());
        let log = create(&manager, "t");
        Batch::new(1, 10, NOW).append(&log).unwrap();
        faults.fail(&[Op::Sync], ".log", ENOSPC, 0);
        if failed_before {
            log.flush(NOW).unwrap_err();
        }
        manager.close(1, NOW).unwrap_err();
        assert!(log.log_dir().is_nearly_full());
    }
}

#[test]
fn a_follower_appends_remote_log_metadata_while_the_reserve_is_short() {
    let root = tempfile::tempdir().unwrap();
    let (manager, faults) = open(root.path());
    let (metadata, other) = (create(&manager, "__remote_log_metadata"), create(&manager, "t"));
    faults.fail(&[Op::Allocate], "weir-reserve", ENOSPC, 0);
    manager.maintain_reserves();
    let bytes = Batch::new(1, 10, NOW).stored(0, 0);
    other.append_replicated(&bytes, 0, NOW).unwrap_err();
    metadata.append_replicated(&bytes, 0, NOW).unwrap();
    assert_eq!(metadata.log_end_offset().get(), 1);
}
