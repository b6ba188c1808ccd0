//! The periodic work on logs, on blocking threads.
//!
//! Each log directory flushes on its own, and separately runs its deletes, checkpoints and retention. So a slow sync delays
//! neither retention nor another directory. One more thread does the work that spans directories, such as the scrub.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, spawn_blocking};
use weir_metadata::controller::ControllerResult;
use weir_metadata::properties::keys;
use weir_storage::Scrubber;

use super::hung_directories::unless_one_hangs;
use crate::broker::{Broker, Role};
use crate::plan::Work;
use crate::replica::log_set::LogSet;
use crate::runtime::{delaying_interval, now_ms};

/// How often log maintenance runs.
const LOGS_EVERY: Duration = Duration::from_millis(500);

/// While a disk is nearly full, retention runs at this interval. After each run it also pauses for a multiple of the time
/// that the run took.
const URGENT_RETENTION_EVERY: (Duration, u32) = (Duration::from_secs(1), 10);

/// How often the disk usage of the `-stray` partition directories is measured.
const STRAYS_EVERY: Duration = Duration::from_secs(60);

/// After a flush, the recovery points are written within this time, so that crash recovery need not reread data that
/// is already on disk.
const CHECKPOINT_AFTER_FLUSH: Duration = Duration::from_secs(5);

/// When each job of one log directory is next due.
#[derive(Clone, Copy)]
struct DirSchedule {
    checkpoint: Instant,
    /// The directory's number of flushes when log maintenance last ran.
    flushes_seen: u64,
    retention: Instant,
    urgent_retention: Instant,
}

/// The state of the jobs that span directories.
struct Schedule {
    strays: Instant,
    scrub: Scrubber,
    /// The bytes that the scrubber has read beyond its rate, because it checks a batch as a whole.
    scrubbed_ahead: u64,
}

impl Schedule {
    fn begin() -> Self {
        Schedule { strays: Instant::now(), scrub: Scrubber::new(), scrubbed_ahead: 0 }
    }
}

impl DirSchedule {
    fn begin(broker: &Broker) -> Self {
        let now = Instant::now();
        let delay = broker.config.load().get(keys::LOG_INITIAL_TASK_DELAY_MS).max(0) as u64;
        let retention = now + Duration::from_millis(delay);
        // An operator may have set the initial delay of log maintenance to keep records from expiring.
        let is_delay_set =
            broker.node.static_config.written().get(keys::LOG_INITIAL_TASK_DELAY_MS.name).is_some();
        DirSchedule {
            checkpoint: now,
            flushes_seen: 0,
            retention,
            urgent_retention: if is_delay_set { retention } else { now },
        }
    }
}

/// Runs `work` on a blocking thread in the turn of `set`. `None` if the broker is stopping, or the thread has failed.
async fn on_thread<T: Send + 'static>(
    broker: &Arc<Broker>,
    set: &LogSet,
    work: impl FnOnce(&Broker, &LogSet) -> T + Send + 'static,
) -> Option<T> {
    let (broker, own) = (Arc::clone(broker), set.clone());
    let work = move || {
        // Shutdown waits for this lock before it closes the logs.
        let is_stopping = broker.lifecycle.is_stopping.read();
        (!*is_stopping).then(|| work(&broker, &own))
    };
    let outcome = set.in_turn(|| spawn_blocking(work)).await;
    outcome.inspect_err(|error| tracing::error!("a log maintenance thread failed: {error}")).ok()?
}

pub(super) async fn flush_logs(broker: Arc<Broker>) {
    let sets = LogSet::divide(&broker.replicas.logs, broker.layout().concurrency.of(Work::Flushes));
    let start = |set: &LogSet, is_first| {
        let (broker, set) = (Arc::clone(&broker), set.clone());
        async move {
            on_thread(&broker, &set, move |broker, set| flush(broker, set, is_first)).await;
            set.index
        }
    };
    let mut flushes: JoinSet<usize> = sets.iter().map(|set| start(set, true)).collect();
    let mut is_flushing = vec![true; sets.len()];
    let mut timer = delaying_interval(LOGS_EVERY);
    loop {
        timer.tick().await;
        while let Some(ended) = flushes.try_join_next() {
            is_flushing[ended.expect("a flush could not be started")] = false;
        }
        // One pass over the logs serves all sets, so that an idle broker's CPU use does not grow with its directories.
        let (now, is_due) = (now_ms(), vec![Cell::new(false); sets.len()]);
        broker.replicas.logs.any_log(|log| {
            log.is_flush_due(now) && {
                sets.iter()
                    .filter(|set| !is_due[set.index].get() && set.contains(log))
                    .for_each(|set| is_due[set.index].set(true));
                is_due.iter().all(Cell::get)
            }
        });
        for set in &sets {
            if is_due[set.index].get() && !is_flushing[set.index] && !set.dir.is_hung() {
                is_flushing[set.index] = true;
                flushes.spawn(start(set, false));
            }
        }
    }
}

/// The first flush writes the recovery points without the usual delay. Otherwise a broker that crashes within seconds of each
/// startup would check an ever longer tail of each log.
fn flush(broker: &Broker, set: &LogSet, is_first: bool) {
    let logs = &broker.replicas.logs;
    logs.flush_due(now_ms(), &|log| set.contains(log));
    if !is_first || set.dir.is_hung() {
        return;
    }
    // A log whose high watermark waits for the disk is not due, because its sync has already begun.
    let recovered = logs.logs().into_iter().filter(|log| set.contains(log) && log.recovered_end() > Some(0));
    let flushed = recovered.filter(|log| log.flush(now_ms()).is_ok()).count();
    // The log manager logs a failed checkpoint, and log maintenance tries again later.
    if flushed > 0 && logs.checkpoint_in(&set.dir).is_ok() {
        tracing::info!(logs = flushed, dir = %set.dir.path().display(), "flushed the recovered logs");
    }
}

pub(super) async fn maintain_directories(broker: Arc<Broker>) {
    let sets = LogSet::divide(&broker.replicas.logs, broker.layout().concurrency.of(Work::Retention));
    JoinSet::from_iter(sets.into_iter().map(|set| maintain_directory(Arc::clone(&broker), set)))
        .join_all()
        .await;
}

async fn maintain_directory(broker: Arc<Broker>, set: LogSet) {
    let (mut timer, mut schedule) = (delaying_interval(LOGS_EVERY), DirSchedule::begin(&broker));
    // A short initial delay is not rounded up to the next round.
    if schedule.retention < Instant::now() + LOGS_EVERY {
        timer.reset_at(schedule.retention.into());
    }
    loop {
        timer.tick().await;
        let (logs, now) = (&broker.replicas.logs, Instant::now());
        let flushes = set.dir.flushes();
        if flushes != schedule.flushes_seen {
            schedule.flushes_seen = flushes;
            schedule.checkpoint = schedule.checkpoint.min(now + CHECKPOINT_AFTER_FLUSH);
        }
        let has_work = now >= schedule.checkpoint.min(schedule.retention)
            || logs.has_due_deletes(&set.dir, now)
            || lacks_space(&broker);
        if has_work && !set.dir.is_hung() {
            let round =
                on_thread(&broker, &set, move |broker, set| run_directory_round(broker, set, schedule));
            schedule = round.await.unwrap_or_else(|| DirSchedule::begin(&broker));
        }
    }
}

fn run_directory_round(broker: &Broker, set: &LogSet, mut schedule: DirSchedule) -> DirSchedule {
    let (config, logs, dir) = (broker.config.load(), &broker.replicas.logs, &set.dir);
    logs.run_deletes_in(dir, Instant::now());
    let now = Instant::now();
    if now >= schedule.checkpoint {
        let every = config.get(keys::LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS).max(1) as u64;
        let of_high_watermarks =
            config.get(keys::REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS).max(1) as u64;
        let every = if broker.role.is_member() { every.min(of_high_watermarks) } else { every };
        schedule.checkpoint = now + Duration::from_millis(every);
        // The log manager logs a failed checkpoint, and the next maintenance round tries again.
        let _ = logs.checkpoint_in(dir);
    }
    if now >= schedule.retention || (lacks_space(broker) && now >= schedule.urgent_retention) {
        let every = config.get(keys::LOG_RETENTION_CHECK_INTERVAL_MS).max(1) as u64;
        schedule.retention = now + Duration::from_millis(every);
        let retained = logs.apply_retention(now_ms(), &|log| set.contains(log));
        let (least, factor) = URGENT_RETENTION_EVERY;
        schedule.urgent_retention = now + least.max(factor * now.elapsed());
        if retained.deleted_segments > 0 {
            tracing::info!(
                segments = retained.deleted_segments,
                bytes = retained.deleted_bytes,
                "retention deleted segments"
            );
        }
    }
    schedule
}

/// Whether any directory is nearly full. The others may be on the same file system.
fn lacks_space(broker: &Broker) -> bool {
    broker.replicas.logs.dirs().iter().any(|dir| dir.is_online() && dir.is_nearly_full())
}

pub(super) async fn maintain_logs(broker: Arc<Broker>) {
    let mut schedule = Schedule::begin();
    let mut timer = delaying_interval(LOGS_EVERY);
    loop {
        timer.tick().await;
        let own = Arc::clone(&broker);
        let round = spawn_blocking(move || {
            run_maintenance_round(&own, &mut schedule);
            schedule
        });
        match unless_one_hangs(&broker, round).await {
            None => schedule = Schedule::begin(),
            Some(Ok(back)) => {
                schedule = back;
                if let Role::Standalone(standalone) = &broker.role
                    && broker.replicas.disks.hung_count() == 0
                    && !broker.metadata.pending_assignments.lock().is_empty()
                {
                    // An empty command is enough, because the controller records pending directory assignments after
                    // each command.
                    let nothing = standalone.controller.run(|_| ControllerResult::without_records(()));
                    if let Some(Err(error)) = unless_one_hangs(&broker, nothing).await {
                        tracing::debug!("{error}");
                    }
                }
            }
            Some(Err(error)) => {
                tracing::error!("the log maintenance thread failed: {error}");
                schedule = Schedule::begin();
            }
        }
    }
}

fn run_maintenance_round(broker: &Broker, schedule: &mut Schedule) {
    // Aborting the maintenance task does not end this thread. Holding this lock makes shutdown wait for the round, which
    // would otherwise work on closed logs.
    let is_stopping = broker.lifecycle.is_stopping.read();
    if *is_stopping {
        return;
    }
    let config = broker.config.load();
    let now_ms = now_ms();
    let logs = &broker.replicas.logs;
    logs.retry_failed_renames(Instant::now());
    logs.tick(now_ms);
    logs.maintain_reserves();
    broker.retry_offline_replicas();
    let now = Instant::now();
    if now >= schedule.strays {
        schedule.strays = now + STRAYS_EVERY;
        super::strays::measure(broker);
    }
    let rate = config.get(keys::SCRUB_BYTES_PER_SECOND).max(0) as u64;
    let portion = rate.saturating_mul(LOGS_EVERY.as_millis() as u64) / 1000;
    if let allowed @ 1.. = portion.saturating_sub(schedule.scrubbed_ahead) {
        match schedule.scrub.step(logs, allowed) {
            Ok(report) => schedule.scrubbed_ahead += report.bytes,
            Err(error) => tracing::warn!("the scrubber skipped a log: {error}"),
        }
    }
    schedule.scrubbed_ahead = schedule.scrubbed_ahead.saturating_sub(portion);
}
