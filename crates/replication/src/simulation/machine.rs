//! A broker's machine: one log directory on a simulated disk, and the process that has the partition's log open.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use fastrand::Rng;
use weir_protocol::wire::Uuid;
use weir_storage::disk::Disk;
use weir_storage::faults::SimulatedDisk;
use weir_storage::{
    Claim, Log, LogConfig, LogManager, LogManagerConfig, LogTopics, StorageError, TopicPartition,
};

const TOPIC_ID: Option<Uuid> = Some(Uuid([9; 16]));
/// How long a log stays read-only after a failed sync.
pub(super) const PROBE_MS: i64 = 30;

/// How a broker's process ends uncleanly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crash {
    Kill,
    PowerFailure,
    DiskLoss,
}

pub(super) struct Machine {
    pub(super) disk: Arc<SimulatedDisk>,
    /// The crash that happens when the disk stops.
    pub(super) planned_crash: Option<Crash>,
    /// The offset below which the next startup must find the records that this replica has acknowledged.
    pub(super) promised_end: i64,
    pub(super) incarnation: u32,
    config: Arc<LogConfig>,
    root: PathBuf,
}

impl LogTopics for Machine {
    fn claim(&self, _: &TopicPartition) -> Claim {
        Claim::Open { config: Arc::clone(&self.config), topic_id: TOPIC_ID }
    }
}

impl Machine {
    pub(super) fn new(root: PathBuf, config: LogConfig) -> Self {
        fs::create_dir(&root).unwrap();
        let (disk, config) = (Arc::new(SimulatedDisk::new(&root).unwrap()), Arc::new(config));
        Machine { disk, planned_crash: None, promised_end: 0, incarnation: 0, config, root }
    }

    pub(super) fn open(
        &mut self,
        was_kafka: bool,
        now_ms: i64,
    ) -> Result<(LogManager, Arc<Log>), StorageError> {
        self.incarnation += 1;
        let limits =
            LogManagerConfig { recovery_threads: 1, probe_interval_ms: PROBE_MS, ..Default::default() };
        let disk = Disk::with_hook(self.disk.clone());
        if was_kafka {
            // Kafka writes no roll markers, so in its logs only the leader can tell a lost end of a segment from compaction.
            for path in fs::read_dir(self.root.join("t-0")).into_iter().flatten().map(|it| it.unwrap().path())
            {
                if path.to_string_lossy().ends_with(".rolled.deleted") {
                    disk.remove_file(&path).map_err(|source| StorageError::Io {
                        action: "remove",
                        path,
                        source,
                    })?;
                }
            }
        }
        let logs = LogManager::lock(&disk, std::slice::from_ref(&self.root), &limits)?;
        logs.enable_replication();
        if let Some((_, error)) = logs.load(&*self, now_ms, &|_, _| {})?.failed.pop() {
            return Err(error);
        }
        let log = logs.get_or_create(
            &TopicPartition::new("t", 0),
            TOPIC_ID,
            None,
            Arc::clone(&self.config),
            now_ms,
        )?;
        log.set_manual_high_watermark(true);
        Ok((logs, log))
    }

    /// Leaves on the disk what `crash` may leave. The process must have ended.
    pub(super) fn crash(&mut self, crash: Crash, rng: &mut Rng) {
        // The number of choices depends on the files, so they have a generator of their own.
        let mut rng = rng.fork();
        match crash {
            Crash::Kill => self.disk.resume(),
            Crash::PowerFailure => self.disk.cut_power(|bound| rng.usize(..bound)).unwrap(),
            Crash::DiskLoss => {
                fs::remove_dir_all(&self.root).and_then(|()| fs::create_dir(&self.root)).unwrap();
                self.disk = Arc::new(SimulatedDisk::new(&self.root).unwrap());
            }
        }
    }
}
