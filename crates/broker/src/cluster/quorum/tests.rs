//! Tests of the controller's thread: panics during and after a decision, and records that do not fit.

use std::sync::atomic::{AtomicBool, Ordering};

use weir_metadata::MetadataRecord;
use weir_metadata::controller::bootstrap_records;
use weir_metadata::metadata_version;
use weir_metadata::properties::PropertySet;
use weir_protocol::messages::RemoveTopicRecord;
use weir_storage::disk::{Disk, Op};
use weir_storage::faults::Faults;
use weir_storage::{FileHandles, LogConfig, LogDir, LogShared, ProducerIdQuota};

use super::*;

struct Probe {
    panics: bool,
    has_failed: Arc<AtomicBool>,
}

impl Publisher for Probe {
    fn config(&self) -> Arc<BrokerConfig> {
        Arc::new(BrokerConfig::from_properties(&PropertySet::embedded()).unwrap().config)
    }

    fn publish(&mut self, _: &MetadataImage, _: &MetadataImage, _: Option<&crate::telemetry::audit::Caller>) {
        assert!(!self.panics, "as the test wants");
    }

    fn follow_up(&mut self, _: &MetadataImage) -> Vec<VersionedRecord> {
        Vec::new()
    }

    fn limit_reached(&self, _: &LimitReached) {}

    fn now_ms(&self) -> i64 {
        1
    }

    fn failed(&self) {
        self.has_failed.store(true, Ordering::SeqCst);
    }
}

/// Opens the metadata log of node 1 in a directory, without leading it.
pub(super) fn open(dir: &Path) -> Result<MetadataLog, MetadataLogError> {
    open_on(&Disk::new(), dir)
}

fn open_on(disk: &Disk, dir: &Path) -> Result<MetadataLog, MetadataLogError> {
    let shared = LogShared::new(FileHandles::new(disk.clone(), 16), ProducerIdQuota::new(10));
    let log_dir = LogDir::lock(disk, dir).unwrap();
    let options = OpenOptions { node_id: 1, config: Arc::new(LogConfig::default()), clean: false, now_ms: 1 };
    MetadataLog::open(Arc::new(shared), Arc::new(log_dir), &options)
}

fn open_log(dir: &Path) -> MetadataLog {
    let mut log = open(dir).unwrap();
    log.lead(1, None, 1).unwrap();
    log
}

/// Starts a controller on its own thread. If `panics` is set, publishing a change panics.
fn start(dir: &Path, panics: bool) -> (ControllerHandle, Arc<AtomicBool>, std::thread::JoinHandle<()>) {
    let log = open_log(dir);
    let has_failed = Arc::new(AtomicBool::new(false));
    let probe = Probe { panics, has_failed: Arc::clone(&has_failed) };
    let (handle, queue) = channel();
    let policy = SnapshotPolicy { max_bytes: u64::MAX, max_interval: None };
    let budget = weir_budget::Budget::root("metadata", u64::MAX);
    (
        handle,
        has_failed,
        std::thread::spawn(move || run(log, queue, probe, policy, &MetadataCharge::new(&budget, &budget))),
    )
}

fn some_records() -> ControllerResult<()> {
    let records = bootstrap_records(metadata_version::DEFAULT_LEVEL, &[]);
    ControllerResult { records, ..ControllerResult::without_records(()) }
}

#[tokio::test]
async fn a_decision_that_panics_is_an_error_and_the_next_command_is_carried_out() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, has_failed, thread) = start(dir.path(), false);
    let refused = handle.run(|_| -> ControllerResult<()> { panic!("as the test wants") }).await;
    assert!(
        matches!(&refused, Err(ControllerError::Panicked(text)) if text == "as the test wants"),
        "{refused:?}"
    );
    handle.run(|_| some_records()).await.unwrap();
    handle.stop().await;
    thread.join().unwrap();
    assert!(!has_failed.load(Ordering::SeqCst));
    assert_eq!(open_log(dir.path()).image().features().metadata_version(), metadata_version::DEFAULT_LEVEL);
}

#[tokio::test]
async fn a_panic_behind_the_decision_ends_the_controller_loudly_and_everybody_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, has_failed, thread) = start(dir.path(), true);
    let lost = handle.run(|_| some_records()).await;
    assert!(matches!(lost, Err(ControllerError::Stopping)), "{lost:?}");
    thread.join().unwrap();
    assert!(has_failed.load(Ordering::SeqCst));
    let later = handle.run(|_| ControllerResult::without_records(())).await;
    assert!(matches!(later, Err(ControllerError::Stopping)), "{later:?}");
}

#[test]
fn records_that_do_not_fit_the_ones_before_them_are_refused_and_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_log(dir.path());
    log.append(&bootstrap_records(metadata_version::DEFAULT_LEVEL, &[]), 1).unwrap();
    let (image, end) = (log.image().clone(), log.log().log_end_offset());
    let misfit = MetadataRecord::from(RemoveTopicRecord::default()).at_level(metadata_version::DEFAULT_LEVEL);
    let error = log.append(&[misfit], 1).unwrap_err();
    assert!(matches!(error, MetadataLogError::Record { .. }), "{error}");
    assert_eq!((log.image().last_offset(), log.log().log_end_offset()), (image.last_offset(), end));
    drop(log);
    // The inconsistent record must not be written, because it would keep every later startup from reading the metadata log.
    assert_eq!(open_log(dir.path()).image().last_offset(), end.get());
}

#[test]
fn a_snapshot_that_was_cut_between_two_batches_is_not_taken_for_metadata_without_topics() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_log(dir.path());
    log.append(&bootstrap_records(metadata_version::DEFAULT_LEVEL, &[]), 1).unwrap();
    log.snapshot(1).unwrap();
    drop(log);
    let snapshots = snapshot::list(&Disk::new(), &dir.path().join("__cluster_metadata-0")).unwrap();
    let [newest] = snapshots.as_slice() else { panic!("{snapshots:?}") };
    let whole = std::fs::read(&newest.path).unwrap();
    let mut ends = vec![0];
    while let Some(head) = whole.get(*ends.last().unwrap()..).and_then(|rest| rest.first_chunk()) {
        let size = weir_protocol::records::BatchHeader::parse(head).unwrap().size_bytes();
        ends.push(ends.last().unwrap() + size);
    }
    // The snapshot consists of a header, the feature levels and a footer.
    assert_eq!((ends.len(), ends.last()), (4, Some(&whole.len())));
    for end in &ends[..3] {
        std::fs::write(&newest.path, &whole[..*end]).unwrap();
        let read = snapshot::read(&Disk::new(), newest);
        assert!(read.is_err_and(|error| error.to_string().contains("footer")));
        let image = open(dir.path()).unwrap().image().clone();
        assert_eq!(image.features().metadata_version(), metadata_version::DEFAULT_LEVEL);
    }
    std::fs::write(&newest.path, &whole).unwrap();
    let image = open(dir.path()).unwrap().image().clone();
    assert_eq!(image.features().metadata_version(), metadata_version::DEFAULT_LEVEL);
}

#[test]
fn a_recovered_log_is_synced_before_its_next_batch_is_written() {
    let (root, faults) = (tempfile::tempdir().unwrap(), Faults::new());
    drop(open_log(root.path()));
    let mut log = open_on(&Disk::with_hook(Arc::new(faults.clone())), root.path()).unwrap();
    faults.fail(&[Op::Write], ".log", weir_storage::faults::EIO, 0);
    log.lead(1, None, 1).unwrap_err();
    assert_eq!((log.log().recovery_point().get(), log.log().log_end_offset().get()), (1, 1));
}

#[test]
fn a_full_disk_leaves_no_partial_snapshot_or_quorum_state() {
    const ENOSPC: i32 = 28;
    let root = tempfile::tempdir().unwrap();
    let faults = Faults::new();
    let mut log = open_on(&Disk::with_hook(Arc::new(faults.clone())), root.path()).unwrap();
    let files_named = |part: &str| {
        let files = Disk::new().list(&root.path().join("__cluster_metadata-0")).unwrap();
        files.iter().filter(|(name, _)| name.contains(part)).count()
    };
    faults.fail(&[Op::Write], "quorum-state.tmp", ENOSPC, 5);
    log.lead(1, None, 1).unwrap_err();
    assert_eq!(files_named("quorum-state"), 0);
    faults.lift();
    log.lead(1, None, 1).unwrap();
    log.append(&bootstrap_records(metadata_version::DEFAULT_LEVEL, &[]), 1).unwrap();
    faults.fail(&[Op::Write], ".checkpoint.part", ENOSPC, 5);
    log.snapshot(1).unwrap_err();
    assert_eq!(files_named(".checkpoint"), 0);
    faults.lift();
    log.snapshot(1).unwrap();
    assert_eq!((files_named("quorum-state"), files_named(".checkpoint")), (1, 1));
}
