//! Seeded runs of the standalone metadata log on a disk whose power fails at any call, and again during recovery.
//!
//! Every startup must succeed, lead in a new epoch, and find every acknowledged change. A refused change is found whole or not
//! at all, and never after a later change was acknowledged.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use fastrand::Rng;
use weir_metadata::controller::bootstrap_records;
use weir_metadata::metadata_version::DEFAULT_LEVEL;
use weir_metadata::{MetadataRecord, VersionedRecord};
use weir_protocol::messages::ConfigRecord;
use weir_protocol::wire::Uuid;
use weir_storage::disk::Disk;
use weir_storage::faults::SimulatedDisk;
use weir_storage::{LogConfig, LogManager, LogManagerConfig};

use super::{MetadataLog, MetadataLogError, OpenOptions, Voter};

const NOW: i64 = 1_800_000_000_000;
const BROKER_RESOURCE: i8 = 4;
const DIRECTORY_ID: Uuid = Uuid([3; 16]);

type Configs = BTreeMap<String, String>;

struct Run {
    rng: Rng,
    root: PathBuf,
    disk: Arc<SimulatedDisk>,
    /// The voter of a dynamic quorum.
    voter: Option<Voter>,
    acknowledged: Configs,
    /// The results of the changes that were refused since the last acknowledged one.
    refused: Vec<Configs>,
    led_epoch: i32,
    snapshots: u64,
}

fn configs_of(log: &MetadataLog) -> Configs {
    let config = |it: VersionedRecord| match it.record {
        MetadataRecord::Config(config) => Some((config.name, config.value?)),
        _ => None,
    };
    log.image().snapshot_records().filter_map(config).collect()
}

impl Run {
    fn start(&mut self) -> Result<(LogManager, MetadataLog), MetadataLogError> {
        let limits = LogManagerConfig { recovery_threads: 1, probe_interval_ms: 0, ..Default::default() };
        let logs =
            LogManager::lock(&Disk::with_hook(self.disk.clone()), std::slice::from_ref(&self.root), &limits)?;
        let dir = Arc::clone(&logs.dirs()[0]);
        let config = Arc::new(LogConfig {
            segment_bytes: 900,
            index_interval_bytes: 200,
            retention_ms: -1,
            ..LogConfig::default()
        });
        let options = OpenOptions { node_id: 1, config, clean: dir.had_clean_shutdown(), now_ms: NOW };
        let mut log = MetadataLog::open(Arc::clone(logs.shared()), dir, &options)?;
        logs.begin_writing()?;
        log.lead(1, self.voter.as_ref(), NOW)?;
        let found = configs_of(&log);
        if !std::mem::take(&mut self.refused).contains(&found) {
            assert_eq!(found, self.acknowledged);
        }
        assert!(log.epoch() > self.led_epoch, "epoch {} is used again", log.epoch());
        assert_eq!(log.voter_directory_id() == DIRECTORY_ID, self.voter.is_some());
        (self.acknowledged, self.led_epoch) = (found, log.epoch());
        if log.lacks_bootstrap() {
            log.append(&bootstrap_records(DEFAULT_LEVEL, &[]), NOW)?;
        }
        assert_eq!(log.image().features().metadata_version(), DEFAULT_LEVEL);
        Ok((logs, log))
    }

    fn change(&mut self, log: &mut MetadataLog) -> Result<(), MetadataLogError> {
        let (mut changed, mut records) = (self.acknowledged.clone(), Vec::new());
        for _ in 0..self.rng.u32(1..5) {
            let name = format!("key.{}", self.rng.u32(..30));
            let value = (self.rng.u32(..4) > 0).then(|| self.rng.u32(..).to_string());
            match &value {
                Some(value) => changed.insert(name.clone(), value.clone()),
                None => changed.remove(&name),
            };
            let record = ConfigRecord { resource_type: BROKER_RESOURCE, name, value, ..Default::default() };
            records.push(MetadataRecord::Config(record).at_level(DEFAULT_LEVEL));
        }
        let appended = log.append(&records, NOW);
        match appended {
            Ok(()) => (self.acknowledged, self.refused) = (changed, Vec::new()),
            Err(_) => self.refused.push(changed),
        }
        assert_eq!(configs_of(log), self.acknowledged);
        appended
    }

    /// Runs one process from its startup until its disk stops or it has shut down.
    fn serve(&mut self) {
        let (logs, mut log) = match self.start() {
            Ok(started) => started,
            Err(error) => return assert!(self.disk.is_stopped(), "the startup is refused: {error}"),
        };
        while !self.disk.is_stopped() {
            let (failed_syncs, step) = (self.disk.failed_syncs(), self.rng.u32(..40));
            let outcome = match step {
                0 => log.log().close(NOW, true).and_then(|()| logs.close(1, NOW)).map_err(Into::into),
                1..3 => logs.checkpoint().map_err(Into::into),
                3..5 => {
                    self.disk.fail_sync_after(self.rng.u64(..4));
                    continue;
                }
                5..13 => log.snapshot(NOW).inspect(|()| self.snapshots += 1),
                _ => self.change(&mut log),
            };
            let has_fault = self.disk.is_stopped() || self.disk.failed_syncs() > failed_syncs;
            assert!(outcome.is_ok() || has_fault, "step {step} fails without a fault: {outcome:?}");
            if step == 0 {
                return;
            }
        }
    }
}

#[test]
fn acknowledged_metadata_survives_power_failures_and_no_startup_is_refused() {
    let (mut power_failures, mut snapshots) = (0, 0);
    for seed in weir_testkit::seeds(40) {
        // The simulated disk decides what is durable, so real syncs would only take time.
        let scratch = weir_testkit::memory_tempdir();
        let (mut rng, root) = (Rng::with_seed(seed), scratch.path().to_owned());
        let (listener, host) = ("CONTROLLER".to_owned(), "localhost".to_owned());
        let voter = rng.bool().then_some(Voter {
            node_id: 1,
            directory_id: DIRECTORY_ID,
            listener,
            host,
            port: 9093,
        });
        let disk = Arc::new(SimulatedDisk::new(&root).unwrap());
        let (acknowledged, refused) = Default::default();
        let mut run = Run { rng, root, disk, voter, acknowledged, refused, led_epoch: 0, snapshots: 0 };
        for _ in 0..25 {
            let most_calls = if run.rng.bool() { 40 } else { 250 };
            run.disk.stop_after(run.rng.u64(..most_calls));
            run.serve();
            run.disk.resume();
            // No process can learn that an earlier one saw a sync fail, so a mere kill does not follow that.
            if run.rng.u32(..4) > 0 || run.disk.failed_syncs() > 0 {
                run.disk.cut_power(|bound| run.rng.usize(..bound)).unwrap();
                power_failures += 1;
            }
        }
        run.start().unwrap();
        snapshots += run.snapshots;
    }
    println!("{power_failures} power failures, {snapshots} snapshots");
    weir_testkit::assert_on_fixed_seeds!(power_failures > 0 && snapshots > 0);
}
