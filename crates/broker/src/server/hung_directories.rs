//! Finds the log directories whose disk does not respond, reports them, and fails them on a cluster member.
//!
//! Each directory has a thread that probes it. Timing other calls would not work: a large sync or an index rebuild takes
//! long on a healthy disk too.
//!
//! A maintenance round or a fetcher that may be stuck in a hung directory is replaced. Requests keep waiting, as in Kafka,
//! until the directory times out: after `log.dir.hang.timeout.ms`, or when other requests lack the memory that they hold.
//!
//! Every 2 s, weir writes 4 KiB of an unlinked file in each directory, past the page cache. That call blocks on a frozen
//! file system and on a hung device.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use weir_metadata::properties::keys;
use weir_storage::{LogDir, probe_device};

use crate::broker::Broker;
use crate::net::Holding;

const PROBLEM: &str = "hung_log_dir";
const TICK: Duration = Duration::from_millis(250);
const PROBE_EVERY: Duration = Duration::from_secs(2);
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// The probe of one directory. Dropping it ends the probe's thread.
pub(super) struct Probe {
    begin: SyncSender<()>,
    ended: Receiver<()>,
    is_running: bool,
    /// The time since the last probe began. It is counted in ticks, so that a pause of the process is not mistaken for a
    /// hung disk.
    age: Duration,
}

impl Probe {
    fn start(probe: impl Fn() + Send + 'static) -> io::Result<Self> {
        let ((begin, begun), (end, ended)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
        std::thread::Builder::new().name("weir-probe".to_owned()).spawn(move || {
            begun.iter().try_for_each(|()| {
                probe();
                end.send(())
            })
        })?;
        Ok(Self { begin, ended, is_running: false, age: Duration::ZERO })
    }

    /// Returns for how long the log directory's disk has not responded to its probe.
    fn tick(&mut self) -> Duration {
        self.age += TICK;
        self.is_running &= self.ended.try_recv().is_err();
        if !self.is_running && self.age >= PROBE_EVERY {
            (self.is_running, self.age) = (self.begin.try_send(()).is_ok(), Duration::ZERO);
        }
        if self.is_running { self.age } else { Duration::ZERO }
    }
}

pub(super) fn start_probes(dirs: &[Arc<LogDir>]) -> io::Result<Vec<Probe>> {
    dirs.iter()
        .map(|dir| dir.path().to_owned())
        .map(|path| Probe::start(move || probe_device(&path)))
        .collect()
}

/// Watches for hung log directories until the task is aborted. `probes` are in the order of the directories.
pub(super) async fn watch(broker: Arc<Broker>, mut probes: Vec<Probe>) {
    let timeout_ms = broker.config.load().get(keys::LOG_DIR_HANG_TIMEOUT_MS);
    let timeout = Duration::from_millis(timeout_ms.max(0) as u64);
    loop {
        tokio::time::sleep(TICK).await;
        let mut hung = Vec::new();
        for (dir, probe) in broker.replicas.logs.dirs().iter().zip(&mut probes) {
            let (silence, path) = (probe.tick(), dir.path().display());
            let (is_hung, seconds) = (silence >= HUNG_AFTER.min(timeout / 2), silence.as_secs());
            match (dir.is_hung(), is_hung) {
                (false, true) => {
                    tracing::warn!(dir = %path, seconds, "the disk of a log directory does not respond")
                }
                (true, false) => tracing::info!(dir = %path, "the disk of a log directory responds again"),
                _ => {}
            }
            dir.set_hung(is_hung);
            if !is_hung {
                dir.set_timed_out(false);
            } else if !dir.is_timed_out() && (silence >= timeout || is_memory_short(&broker)) {
                let property = if silence >= timeout {
                    keys::LOG_DIR_HANG_TIMEOUT_MS.name
                } else {
                    keys::MEMORY_BUDGET_BYTES.name
                };
                tracing::warn!(dir = %path, property, "requests no longer wait for a hung log directory");
                dir.set_timed_out(true);
                // Requests that await a sync learn of the timeout only when they are woken.
                let partitions = broker.replicas.topics.all().into_iter().flat_map(|it| it.partitions());
                partitions.filter(|it| it.disk.dir().is_timed_out()).for_each(|it| it.wake());
            }
            hung.extend(is_hung.then(|| format!("the disk of {path} has not responded for {seconds} s")));
            if silence >= timeout && dir.is_online() && broker.role.is_member() {
                let property = keys::LOG_DIR_HANG_TIMEOUT_MS.name;
                dir.mark_offline(format!("its disk has not responded within {property}={timeout_ms}"));
            }
        }
        match hung.is_empty() {
            true => broker.telemetry.problems.clear(PROBLEM),
            false => broker.telemetry.problems.set(PROBLEM, hung.join("; ")),
        };
    }
}

/// Whether requests wait for a budget that is also held during a wait for the disk.
fn is_memory_short(broker: &Broker) -> bool {
    let budgets = &broker.memory.budgets;
    !Holding::contended(budgets).is_empty() || budgets.small.is_contended() || budgets.work.is_contended()
}

/// Waits for `round`, a pass of log maintenance over all log directories, but stops waiting if one of them becomes hung. The
/// pass may be stuck there, and the next one skips that directory.
pub(super) async fn unless_one_hangs<T>(broker: &Broker, round: impl Future<Output = T>) -> Option<T> {
    let (mut round, before) = (std::pin::pin!(round), broker.replicas.disks.hung_count());
    while broker.replicas.disks.hung_count() <= before
        || broker.replicas.disks.hung_count() == broker.replicas.disks.all().len()
    {
        if let Ok(done) = tokio::time::timeout(TICK, &mut round).await {
            return Some(done);
        }
    }
    None
}
