//! Runs steps on one partition in two log directories.

mod restart;

use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use weir_budget::Budget;
use weir_protocol::wire::Uuid;
use weir_storage::disk::Disk;
use weir_storage::faults::SimulatedDisk;
use weir_storage::log_dir::{CLEAN_SHUTDOWN_FILE, parse_clean_shutdown};
use weir_storage::{
    Claim, CleanerConfig, Log, LogManager, LogManagerConfig, LogTopics, MetaProperties, Tiering,
    TopicPartition,
};
use weir_testkit::Rng;

use super::check::{self, require};
use super::model::{Content, Entry, Model};
use super::remote::RemoteSegment;
use super::step::{Producer, Settings, Step};
use super::syncs::SyncSite;
use crate::common::NOW;

const TOPIC_ID: Option<Uuid> = Some(Uuid([9; 16]));
const DIRS: [(&str, Uuid); 2] = [("a", Uuid([1; 16])), ("b", Uuid([2; 16]))];
const YEAR_MS: i64 = 365 * 86_400_000;

/// The outcome of calls into the log, which may fail only after a fault.
type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The cluster metadata of the partition.
struct Metadata {
    settings: Settings,
    /// The partition's position in [`DIRS`].
    home: usize,
}

impl LogTopics for Metadata {
    fn claim(&self, _: &TopicPartition) -> Claim {
        Claim::Open { config: Arc::new(self.settings.log_config()), topic_id: TOPIC_ID }
    }

    fn is_tiered(&self, _: &TopicPartition) -> bool {
        self.settings.is_tiered
    }

    fn home(&self, _: &TopicPartition) -> Option<Uuid> {
        Some(DIRS[self.home].1)
    }
}

pub(super) struct World {
    /// The running process.
    process: Option<(LogManager, Arc<Log>)>,
    pub(super) disk: Arc<SimulatedDisk>,
    metadata: Metadata,
    pub(super) model: Model,
    leader_epoch: i32,
    highest_epoch: i32,
    timestamp: i64,
    /// Whether the planned crash cuts the power, and its seed.
    crash: (bool, u64),
    pub(super) power_failures: u64,
    root: PathBuf,
    scratch: tempfile::TempDir,
}

impl World {
    pub(super) fn new(settings: Settings, removed_sync: Option<SyncSite>) -> Result<Self, String> {
        // The simulated disk decides what is durable, so real syncs would only take time.
        let scratch = weir_testkit::memory_tempdir();
        let root = scratch.path().join("live");
        for (name, id) in DIRS {
            let (cluster_id, other) = Default::default();
            let properties = MetaProperties { cluster_id, node_id: 1, directory_id: Some(id), other };
            fs::create_dir_all(root.join(name)).unwrap();
            fs::write(root.join(name).join("meta.properties"), properties.format()).unwrap();
        }
        let mut world = Self {
            process: None,
            disk: Arc::new(SimulatedDisk::new(&root).unwrap().without_sync(removed_sync)),
            metadata: Metadata { settings, home: 0 },
            model: Model::default(),
            leader_epoch: 0,
            highest_epoch: 0,
            timestamp: NOW,
            crash: (false, 0),
            power_failures: 0,
            root,
            scratch,
        };
        world.start().map_err(|error| format!("the first startup fails: {error}"))?;
        Ok(world)
    }

    fn manager(&self) -> &LogManager {
        &self.process.as_ref().unwrap().0
    }

    pub(super) fn log(&self) -> Arc<Log> {
        Arc::clone(&self.process.as_ref().unwrap().1)
    }

    fn start(&mut self) -> Outcome {
        let config = LogManagerConfig { recovery_threads: 1, probe_interval_ms: 0, ..Default::default() };
        let paths = DIRS.map(|(name, _)| self.root.join(name));
        let manager = LogManager::lock(&Disk::with_hook(self.disk.clone()), &paths, &config)?;
        manager.dirs().iter().try_for_each(|dir| dir.meta_properties().map(drop))?;
        if self.metadata.settings.is_replica {
            manager.enable_replication();
        }
        if let Some((_, error)) = manager.load(&self.metadata, NOW, &|_, _| {})?.failed.pop() {
            return Err(error.into());
        }
        self.attach(manager)
    }

    /// Makes `manager` the running process, with the log that it has for the partition now.
    fn attach(&mut self, manager: LogManager) -> Outcome {
        let (name, config) = (TopicPartition::new("t", 0), Arc::new(self.metadata.settings.log_config()));
        let log = manager.get_or_create(&name, TOPIC_ID, self.metadata.home(&name), config, NOW)?;
        self.metadata.home = usize::from(log.log_dir().id() == Some(DIRS[1].1));
        log.set_manual_high_watermark(false);
        log.advance_high_watermark(i64::MAX);
        if self.metadata.settings.is_tiered {
            log.set_tiering(Tiering::Copying { local_retention_ms: YEAR_MS / 2, local_retention_bytes: 300 });
            log.set_copied_end(self.model.remote.as_ref().map_or(0, |it| it.end));
        }
        self.process = Some((manager, log));
        Ok(())
    }

    pub(super) fn run(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::PowerFailure { seed } => return self.restart(true, seed),
            Step::Restore { seed } => return self.restore(seed),
            _ => {}
        }
        let failed_syncs = self.disk.failed_syncs();
        let outcome = self.apply(step);
        if let Some((_, log)) = &self.process {
            self.model.highest_start = self.model.highest_start.max(log.log_start_offset().get());
        }
        if self.disk.is_stopped() {
            return self.restart(self.crash.0, self.crash.1);
        }
        match (outcome, step) {
            (Err(error), _) if self.disk.failed_syncs() == failed_syncs && !self.disk.is_full() => {
                return Err(format!("{step:?} fails without a fault: {error}"));
            }
            (Ok(()), Step::Shutdown { seed }) if !self.disk.is_full() => {
                self.cut_power(&mut Rng::with_seed(seed));
                let marker = fs::read(self.root.join(DIRS[self.metadata.home].0).join(CLEAN_SHUTDOWN_FILE));
                let broker_epoch = parse_clean_shutdown(&marker.unwrap_or_default());
                require!(broker_epoch == Some(1), "the marker of a clean shutdown is lost");
                check::snapshots(&self.root.join(DIRS[self.metadata.home].0).join("t-0"))?;
                return self.restart(false, seed);
            }
            (_, Step::Shutdown { seed }) => return self.restart(true, seed),
            (Err(_), Step::Truncate { .. } | Step::TruncateFully | Step::Move) => {
                return self.restart(true, 0);
            }
            _ => {}
        }
        let log = self.log();
        self.model.written_end = log.log_end_offset().get();
        if self.model.history.0.last().is_some_and(|last| last.offset >= self.model.written_end) {
            // A refused batch may still be in the log after a crash.
            self.model.truncate(self.model.written_end);
        }
        self.model.note_synced(log.recovery_point().get());
        self.check_high_watermark(&log)
    }

    fn check_high_watermark(&self, log: &Log) -> Result<(), String> {
        let (visible, synced) = (log.high_watermark().get(), self.model.synced_end);
        let settings = &self.metadata.settings;
        let most_unsynced = settings.flush_messages.or((!settings.is_replica).then_some(1));
        let is_early = most_unsynced.is_some_and(|most| visible - synced >= most);
        require!(!is_early, "the high watermark {visible} passes a batch that needs a sync, at {synced}");
        let is_late = visible < log.recovery_point().get();
        require!(!is_late, "the high watermark {visible} is below the recovery point");
        Ok(())
    }

    fn apply(&mut self, step: Step) -> Outcome {
        let (log, is_compacted) = (self.log(), self.metadata.settings.is_compacted);
        let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
        let history = &self.model.history;
        match step {
            Step::Append { producer, key, records, syncs } => {
                let content =
                    Content::Records { key, count: records, sequence: history.next_sequence(producer) };
                self.append(producer, content, syncs)?;
            }
            Step::End { producer, commits } if history.unstable().any(|it| it.producer == producer) => {
                self.append(producer, Content::Marker { commits }, true)?;
            }
            Step::NewEpoch => {
                self.begin_epoch();
                log.begin_leader_epoch(self.leader_epoch)?;
            }
            Step::Roll => log.roll(NOW)?,
            Step::Flush => {
                log.flush(NOW)?;
                self.model.note_synced(end);
            }
            Step::Checkpoint => self.manager().checkpoint()?,
            Step::Truncate { batches, continues_epoch } => {
                // A replica never truncates what was compacted, because that is below the high watermark.
                let floor = self.model.highest_local_start().max(self.model.compacted_end);
                if let Some(first) = history.0.iter().rev().take(batches).rfind(|it| it.offset >= floor) {
                    self.truncate(first.offset)?;
                    if let Some(last) = self.model.history.0.last().filter(|_| continues_epoch) {
                        self.leader_epoch = last.leader_epoch;
                    }
                }
            }
            Step::TruncateFully => self.empty_log(end + 3)?,
            Step::Tick => {
                self.manager().tick(NOW);
                self.manager().flush_due(NOW, &|_| true);
                crate::common::run_deletes(self.manager(), std::time::Instant::now());
            }
            Step::Space { free_bytes, has_reserve } => self.disk.set_free_bytes(free_bytes, has_reserve),
            Step::CompactOrCopy if self.metadata.settings.is_tiered => {
                if let Some(sealed) = log.segment_to_copy(self.model.highest_local_start(), NOW)? {
                    log.set_copied_end(sealed.next_offset);
                    self.model.note_synced(sealed.next_offset);
                    self.model.remote = Some(RemoteSegment::copy_of(sealed));
                }
            }
            Step::CompactOrCopy if is_compacted => {
                let backlog = log.cleaner_backlog(&CleanerConfig::default(), NOW)?;
                self.model.cleaned_end = self.model.cleaned_end.max(backlog.end_offset);
                self.model.compacted_end = end;
                log.clean(&CleanerConfig::default(), &Budget::root("cleaner", 8 << 20), NOW, &mut |_| true)?;
            }
            Step::Retain { expires_all } => {
                log.apply_retention(if expires_all { NOW + YEAR_MS } else { NOW })?;
            }
            Step::DeleteRecords { kept_batches } if !is_compacted => {
                let first_kept = history.0.iter().rev().take(kept_batches).next_back();
                let offset =
                    first_kept.map_or(end, |it| it.offset).min(log.high_watermark().get()).max(start);
                self.model.lowest_start = log.delete_records(offset)?.get();
            }
            Step::Move => self.move_log(log)?,
            Step::FailSync { after_syncs } => self.disk.fail_sync_after(after_syncs),
            Step::Crash { after_calls, cuts_power, seed } => {
                self.crash = (cuts_power, seed);
                self.disk.stop_after(after_calls);
            }
            Step::Shutdown { .. } => {
                self.manager().close(1, NOW)?;
                self.model.note_synced(end);
            }
            _ => {}
        }
        Ok(())
    }

    fn begin_epoch(&mut self) {
        self.highest_epoch += 1;
        self.leader_epoch = self.highest_epoch;
    }

    fn append(&mut self, producer: Producer, content: Content, syncs: bool) -> Outcome {
        let log = self.log();
        self.timestamp += 1;
        let (offset, leader_epoch, timestamp) =
            (log.log_end_offset().get(), self.leader_epoch, self.timestamp);
        let entry = Entry { offset, leader_epoch, timestamp, producer, content };
        self.model.history.0.push(entry);
        let appended = entry.batch().append_at(&log, NOW, leader_epoch)?;
        if appended.duplicate {
            return Err("a new batch counts as a duplicate".into());
        }
        self.model.written_end = entry.next_offset();
        if log.awaits_sync() && syncs {
            log.flush_to(entry.next_offset(), NOW)?;
            self.model.note_synced(entry.next_offset());
        }
        Ok(())
    }

    fn truncate(&mut self, offset: i64) -> Outcome {
        self.model.truncate(offset);
        self.begin_epoch();
        Ok(self.log().truncate_to(offset, NOW).map(drop)?)
    }

    /// Removes all local records. The log continues after its remote part if it has one, and otherwise at `end`.
    fn empty_log(&mut self, end: i64) -> Outcome {
        let (log, start) = (self.log(), self.model.highest_start);
        let Some(remote) = self.model.remote.as_mut().filter(|it| it.end > start) else {
            self.model.truncate_fully(end);
            log.truncate_fully_and_start_at(end, NOW)?;
            self.model.is_emptied = false;
            return Ok(());
        };
        remote.is_log_start = true;
        let (end, download) = (remote.end, remote.download(start));
        self.begin_epoch();
        self.model.truncate(end);
        self.model.is_emptied = true;
        log.truncate_fully_and_start_at(start, NOW)?;
        self.model.is_emptied = false;
        Ok(log.start_after_remote(download, NOW)?)
    }

    fn move_log(&mut self, log: Arc<Log>) -> Outcome {
        let (manager, _) = self.process.take().unwrap();
        let lease = || Budget::root("move", 1 << 20).empty_lease(Default::default());
        manager.plan_move(&log, &manager.dirs()[1 - self.metadata.home], lease())?;
        let mut moving = manager.begin_move(manager.next_move(|_| true).unwrap(), lease())?;
        moving.catch_up(|| NOW, |_| true)?;
        moving.switch(NOW)?;
        self.attach(manager)
    }
}
