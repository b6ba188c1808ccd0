//! Races the operations of one log under shuttle, and then cuts the power. `WEIR_ROUNDS` multiplies the schedules.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use parking_lot::Mutex;
use shuttle::rand::{Rng as _, thread_rng};
use weir_budget::Budget;
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, HEADER_SIZE_BYTES};

use crate::fs::disk::{Attempt, Change, Disk, FaultHook, Verdict};
use crate::fs::faults::SimulatedDisk;
use crate::fs::file_handles::Access;
use crate::sync::explore::{concurrently, schedules, switch};
use crate::{
    AppendOptions, AppendOrigin, Claim, CleanerConfig, CleanerError, Isolation, Log, LogConfig, LogManager,
    LogManagerConfig, StorageError, TopicPartition,
};

/// The batches that come first share a key, so that compaction removes all but the last of them.
const SUPERSEDED: i64 = 4;

/// A disk before whose every call another thread can run.
struct Switching(Arc<SimulatedDisk>);

impl FaultHook for Switching {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        switch();
        self.0.before(attempt)
    }

    fn after(&self, change: &Change<'_>) {
        self.0.after(change);
    }
}

/// A batch of one record, which its timestamp identifies.
fn batch(timestamp: i64) -> (BatchHeader, Vec<u8>) {
    let mut builder = BatchBuilder::new(Codec::None);
    builder.append(timestamp, Some(&timestamp.max(SUPERSEDED).to_be_bytes()), Some(b"value"), &[]).unwrap();
    let bytes = builder.build().unwrap();
    (BatchHeader::parse_prefix(&bytes).unwrap().unwrap(), bytes[HEADER_SIZE_BYTES..].to_vec())
}

/// The result of a call that may lose the race with a shutdown, a truncation or retention.
#[track_caller]
fn unless_overtaken<T>(result: Result<T, StorageError>) -> Option<T> {
    match result {
        Err(StorageError::Closed { .. } | StorageError::OffsetOutOfRange { .. }) => None,
        other => Some(other.unwrap()),
    }
}

/// A log with three batches in each segment.
pub(super) struct Partition {
    pub(super) log: Arc<Log>,
    manager: LogManager,
    pub(super) disk: Arc<SimulatedDisk>,
    root: tempfile::TempDir,
    clock: AtomicI64,
    /// The offset that each timestamp got.
    appended: Mutex<BTreeMap<i64, i64>>,
    /// The offset to which a truncation has begun.
    truncated_to: AtomicI64,
}

impl Partition {
    pub(super) fn new(is_compacted: bool, flushed: i64, end: i64) -> Self {
        let root = weir_testkit::memory_tempdir();
        let config = LogConfig {
            segment_bytes: 250,
            index_interval_bytes: 50,
            retention_bytes: 100,
            compact: is_compacted,
            ..LogConfig::default()
        };
        let partition =
            Self::open(Arc::new(SimulatedDisk::new(root.path()).unwrap()), root, Arc::new(config));
        for _ in 0..end {
            if partition.append().unwrap() + 1 == flushed {
                partition.log.flush(0).and_then(|_| partition.manager.checkpoint()).unwrap();
            }
        }
        partition
    }

    fn open(disk: Arc<SimulatedDisk>, root: tempfile::TempDir, config: Arc<LogConfig>) -> Self {
        let limits = LogManagerConfig {
            recovery_threads: 1,
            max_open_files: 8,
            probe_interval_ms: 0,
            ..Default::default()
        };
        let hooked = Disk::with_hook(Arc::new(Switching(Arc::clone(&disk))));
        let manager = LogManager::lock(&hooked, &[root.path().into()], &limits).unwrap();
        let claim = |_: &TopicPartition| Claim::Open { config: Arc::clone(&config), topic_id: None };
        manager.load(&claim, 0, &|_, _| {}).unwrap();
        let log = manager.get_or_create(&TopicPartition::new("t", 0), None, None, config, 0).unwrap();
        Self {
            log,
            manager,
            disk,
            root,
            clock: 0.into(),
            appended: Mutex::default(),
            truncated_to: i64::MAX.into(),
        }
    }

    pub(super) fn after_power_failure(self, seed: u64) -> Self {
        let Self { log, manager, disk, root, .. } = self;
        let (config, mut random) = (log.config(), weir_testkit::Rng::with_seed(seed));
        drop((log, manager));
        disk.cut_power(|bound| random.usize(..bound)).unwrap();
        Self::open(disk, root, config)
    }

    pub(super) fn append(&self) -> Result<i64, StorageError> {
        let (header, body) = batch(self.clock.fetch_add(1, Relaxed));
        let options = AppendOptions { leader_epoch: 0, origin: AppendOrigin::Client, now_ms: 0 };
        let offset = self.log.append_as_leader(&header, &[IoSlice::new(&body)], &options)?.first_offset;
        self.appended.lock().insert(header.max_timestamp, offset);
        Ok(offset)
    }

    /// Appends a batch in parts, as a follower does, and returns whether it is in the log. `pause` runs before the last call.
    fn append_in_parts(&self, pause: impl FnOnce() -> bool) -> Result<bool, StorageError> {
        let (mut header, body) = batch(self.clock.fetch_add(1, Relaxed));
        (header.base_offset, header.partition_leader_epoch) = (self.log.log_end_offset().get(), 0);
        let mut partial = self.log.begin_partial(&header, 0, 0)?;
        Ok(self.log.write_part(&mut partial, &body, 0)?
            && pause()
            && self.log.finish_partial(partial, 0)?.is_some())
    }

    /// Reads the log, and returns the offset of each timestamp. Only compaction and a power failure may leave a gap.
    fn read(&self) -> BTreeMap<i64, i64> {
        let (mut found, mut offset) = (BTreeMap::new(), self.log.log_start_offset().get());
        while let Some(read) = unless_overtaken(self.log.read(offset, 1, true, Isolation::HighWatermark))
            && let Some(range) = read.range
        {
            let mut bytes = [0; HEADER_SIZE_BYTES];
            range.read_at(&mut bytes, 0).unwrap();
            let header = BatchHeader::parse(&bytes).unwrap();
            let is_next = (offset..=offset.max(SUPERSEDED)).contains(&header.base_offset);
            assert!(
                is_next || self.log.unverified_gap().is_some_and(|gap| gap <= offset),
                "a read at {offset} returns {}",
                header.base_offset
            );
            offset = header.next_offset();
            found.extend((header.record_count > 0).then_some((header.max_timestamp, header.base_offset)));
        }
        found
    }

    fn append_and_flush(&self) {
        if let Some(offset) = unless_overtaken(self.append())
            && let Some(synced) = unless_overtaken(self.log.flush_to(offset + 1, 0))
        {
            assert!(synced.get() > offset || offset >= self.truncated_to.load(Relaxed));
        }
    }

    fn truncate(&self) {
        self.truncated_to.store(5, Relaxed);
        unless_overtaken(self.log.truncate_to(5, 0));
    }

    fn clean(&self) {
        let memory = Budget::root("cleaner", 8 << 20);
        if self.log.config().compact {
            let cleaned = self.log.clean(&CleanerConfig::default(), &memory, 0, &mut |_| true);
            assert!(
                matches!(
                    cleaned,
                    Ok(_)
                        | Err(CleanerError::Interrupted | CleanerError::Storage(StorageError::Closed { .. }))
                ),
                "{cleaned:?}"
            );
        }
    }

    /// The log has every batch that was not removed on purpose, and a power failure keeps those below the recovery point.
    fn verify(self) {
        let (start, synced) =
            (self.log.log_start_offset().get().max(SUPERSEDED), self.log.recovery_point().get());
        assert_eq!(self.log.read_only_reason(), None);
        let mut expected = self.appended.lock().clone();
        expected.retain(|_, offset| (start..self.truncated_to.load(Relaxed)).contains(offset));
        let has_all = |found: &BTreeMap<_, _>, expected: &BTreeMap<_, _>| {
            expected.iter().all(|(it, offset)| found.get(it) == Some(offset))
        };
        if !self.log.is_out_of_service() {
            let found = self.read();
            assert!(has_all(&found, &expected), "the log has {found:?} instead of {expected:?}");
            expected = found;
            expected.retain(|_, offset| (start..synced).contains(offset));
        }
        let recovered = self.after_power_failure(thread_rng().r#gen());
        let found = recovered.read();
        assert!(has_all(&found, &expected), "a power failure leaves {found:?} instead of {expected:?}");
    }
}

#[test]
fn any_four_operations_can_run_at_once() {
    schedules(1000, || {
        let mut random = thread_rng();
        let it = Partition::new(random.r#gen(), random.gen_range(1..8), 8);
        let operations: [&(dyn Fn() + Sync); 11] = [
            &|| (0..3).for_each(|_| _ = unless_overtaken(it.append())),
            &|| (0..2).for_each(|_| it.append_and_flush()),
            &|| _ = it.read(),
            &|| _ = unless_overtaken(it.log.flush(0)),
            &|| it.truncate(),
            &|| it.clean(),
            &|| _ = unless_overtaken(it.log.apply_retention(0)),
            &|| _ = unless_overtaken(it.log.segment_to_copy(3, 0)),
            &|| it.manager.checkpoint().unwrap(),
            &|| _ = it.manager.memory_bytes(),
            &|| it.log.close(0, true).unwrap(),
        ];
        let mut operations = operations.to_vec();
        concurrently(&[(); 4].map(|()| operations.swap_remove(random.gen_range(0..operations.len()))));
        it.verify();
    });
}

#[test]
fn the_check_of_an_evicted_file_does_not_mistake_a_truncation_for_corruption() {
    schedules(200, || {
        let it = Partition::new(false, 3, 6);
        it.log.all_segments().iter().for_each(|segment| segment.mark_evicted_writes());
        concurrently(&[&|| _ = it.log.flush(0).unwrap(), &|| it.truncate()]);
        it.verify();
    });
}

#[test]
fn a_shutdown_leaves_no_part_of_a_followers_batch() {
    schedules(100, || {
        let it = Partition::new(false, 1, 2);
        concurrently(&[&|| it.log.close(0, true).unwrap(), &|| {
            _ = unless_overtaken(it.append_in_parts(|| false))
        }]);
        assert_eq!(std::fs::metadata(it.log.active_segment_path()).unwrap().len(), it.log.size_bytes());
    });
}

/// The kernel forgets a write-back error once the file is closed, so only the check in the next flush can find it.
#[test]
fn a_flush_never_vouches_for_parts_that_were_lost_from_an_evicted_file() {
    schedules(100, || {
        let it = Partition::new(false, 1, 2);
        let lose_parts = || {
            let path = it.log.active_segment_path();
            let file = std::fs::File::options().write(true).open(&path).unwrap();
            let (size_bytes, length) = (it.log.size_bytes(), file.metadata().unwrap().len());
            file.set_len(size_bytes).and_then(|()| file.set_len(length)).unwrap();
            // Opening other files evicts the segment.
            for slot in &[(); 24].map(|()| Arc::default()) {
                it.log.shared.handles.get(slot, Access::Read, || path.clone()).unwrap();
            }
            true
        };
        concurrently(&[&|| _ = it.log.flush(0), &|| _ = it.append_in_parts(lose_parts)]);
        let _ = it.log.flush(0);
        assert!(it.log.recovery_point().get() <= 2, "the lost batch counts as synced");
    });
}
