//! Schedules log compaction: picks the logs that are due, throttles the passes and keeps their outcome for reports.
//!
//! A log that fails is marked uncleanable and tried again later; the others go on. Each [`LogSet`] is cleaned by one thread
//! at a time. All threads share the throttle and the memory for key maps.
//!
//! The cleaner reserves nothing. During a pass it borrows from the pool as the `cleaner` use:
//!
//! | purpose | size |
//! |---|---|
//! | buffers and its thread | 0.7 MiB |
//! | key map | 16 bytes per slot; at most `log.cleaner.dedupe.buffer.size`, and half of what the use can borrow |
//! | compressed batches | 0.6 MiB or more to decompress (2.5 MiB for default zstd), up to 3 MiB to compress |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex, RwLock};
use weir_budget::Budget;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::{CleanerConfig, CleanerError, CleanerStats, Log, LogManager, TopicPartition};

use super::Topics;
use super::counted::Counted;
use super::log_set::LogSet;
use crate::runtime::now_ms;

/// An uncleanable log is tried again after this many times `log.cleaner.backoff.ms`.
const RETRY_BACKOFFS: i64 = 20;
/// The most uncleanable logs for which the cleaner keeps the error message.
const MAX_REASONS: usize = 20;
/// The smallest size of the cleaner's key map, in bytes. A cleaner pass that runs out of memory is repeated with smaller
/// maps, down to this size.
const MIN_MAP_BYTES: u64 = 64 << 10;
/// The log cleaner applies its I/O throttle, and checks whether it must stop, each time it has done this many bytes of I/O.
const PACE_BYTES: u64 = 64 << 10;
/// What a pass needs beside its key map, with the default settings of any codec.
const PASS_BYTES: u64 = 7 << 20;
/// How long a pass that lacks memory waits for the other passes to end.
const ALONE_TIMEOUT: Duration = Duration::from_secs(60);
const MEMORY_POLL: Duration = Duration::from_millis(50);

/// What metrics and `/health` report about the cleaner.
#[derive(Debug, Clone, Default)]
pub(crate) struct CleanerStatus {
    /// When the cleaner last looked for work.
    pub(crate) last_run: Option<Instant>,
    pub(crate) max_dirty_ratio: f64,
    pub(crate) max_delay_ms: i64,
    pub(crate) last_pass: CleanerStats,
    pub(crate) last_pass_time: Duration,
    pub(crate) passes: u64,
    pub(crate) mapped_bytes: u64,
    pub(crate) removed_bytes: u64,
    pub(crate) io_bytes: u64,
    /// The partitions that could not be cleaned, with one entry for each log directory, in the order of the directories.
    pub(crate) uncleanable: Vec<Uncleanable>,
    /// Some of the partitions that could not be cleaned, with their errors.
    pub(crate) reasons: Vec<(TopicPartition, String)>,
}

/// The partitions of one log directory that the cleaner failed to clean.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uncleanable {
    pub(crate) partitions: u64,
    pub(crate) dirty_bytes: u64,
}

/// What the cleaner last found in one set of logs.
#[derive(Debug)]
struct Survey {
    dir_index: usize,
    max_ratio: f64,
    max_delay_ms: i64,
    uncleanable: Uncleanable,
}

/// The log cleaner of a broker.
#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    status: Mutex<CleanerStatus>,
    is_stopping: Mutex<bool>,
    stopping: Condvar,
    is_suspended: AtomicBool,
    /// Each thread holds this lock for reading while it executes [`Self::run`].
    running: RwLock<()>,
    /// Each pass holds this lock: for writing if it needs all of the cleaner's memory.
    passes: RwLock<()>,
    /// The threads that have logs to clean.
    busy: AtomicU64,
    /// The time up to which the throttle's rate is used. It is locked during a pause.
    paced_at: Mutex<Option<Instant>>,
    surveys: Mutex<BTreeMap<usize, Survey>>,
}

/// The parts of the broker that the log cleaner works with.
pub(crate) struct CleanerContext<'a> {
    pub(crate) logs: &'a LogManager,
    pub(crate) set: &'a LogSet,
    pub(crate) topics: &'a Topics,
    pub(crate) config: &'a ArcSwap<BrokerConfig>,
    pub(crate) memory: &'a Budget,
}

impl CleanerContext<'_> {
    /// The compaction settings of `log`, or `None` if it is not to be compacted.
    fn config_of(&self, log: &Log) -> Option<CleanerConfig> {
        let settings = self.topics.by_name(log.topic_partition().topic())?.settings.load_full();
        let (topic, broker) = (&settings.config, self.config.load());
        let config = CleanerConfig {
            delete_retention_ms: topic.delete_retention_ms,
            min_compaction_lag_ms: topic.min_compaction_lag_ms,
            max_compaction_lag_ms: topic.max_compaction_lag_ms,
            min_cleanable_dirty_ratio: topic.min_cleanable_dirty_ratio,
            max_map_bytes: broker.get(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE).max(0) as u64,
            map_load_factor: broker.get(keys::LOG_CLEANER_IO_BUFFER_LOAD_FACTOR),
        };
        (topic.compact && !settings.is_provisional && is_enabled(&broker) && log.log_dir().is_online())
            .then_some(config)
    }
}

pub(crate) fn is_enabled(config: &BrokerConfig) -> bool {
    config.get(keys::LOG_CLEANER_ENABLE) && config.get(keys::LOG_CLEANER_THREADS) > 0
}

impl Cleaner {
    pub(crate) fn status(&self) -> CleanerStatus {
        let mut status = self.status.lock().clone();
        for survey in self.surveys.lock().values() {
            status.max_dirty_ratio = status.max_dirty_ratio.max(survey.max_ratio);
            status.max_delay_ms = status.max_delay_ms.max(survey.max_delay_ms);
            // The sets are in the order of their directories.
            status.uncleanable.resize(survey.dir_index + 1, Uncleanable::default());
            status.uncleanable[survey.dir_index].partitions += survey.uncleanable.partitions;
            status.uncleanable[survey.dir_index].dirty_bytes += survey.uncleanable.dirty_bytes;
        }
        status
    }

    /// Interrupts the cleaning passes in progress and waits for them to end. No further pass starts.
    pub(crate) fn stop(&self) {
        *self.is_stopping.lock() = true;
        self.stopping.notify_all();
        drop(self.running.write());
    }

    /// Interrupts the passes in progress, without waiting for them. None starts until [`Self::resume`].
    pub(crate) fn suspend(&self) {
        self.is_suspended.store(true, Ordering::Relaxed);
        self.stopping.notify_all();
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    /// Allows passes again, over other sets of logs.
    pub(crate) fn resume(&self) {
        self.surveys.lock().clear();
        self.is_suspended.store(false, Ordering::Relaxed);
    }

    /// Gives each due log of the set one pass, the dirtiest first. Returns whether to call it again at once.
    pub(crate) fn run(&self, context: &CleanerContext<'_>) -> bool {
        let _running = self.running.read();
        if *self.is_stopping.lock() {
            return false;
        }
        let (due, mut has_progressed) = (self.due_logs(context), false);
        let _busy = (!due.is_empty()).then(|| Counted::new(&self.busy, 1));
        for (_, log) in due {
            has_progressed |= self.clean(context, &log);
        }
        if has_progressed {
            // The log manager logs a failed checkpoint. A stale checkpoint only makes the cleaner repeat work.
            let _ = context.logs.checkpoint_in(&context.set.dir);
        }
        has_progressed
    }

    fn due_logs(&self, context: &CleanerContext<'_>) -> Vec<(f64, Arc<Log>)> {
        let now_ms = now_ms();
        let retry_ms =
            context.config.load().get(keys::LOG_CLEANER_BACKOFF_MS).max(50).saturating_mul(RETRY_BACKOFFS);
        let (mut due, mut uncleanable) = (Vec::new(), Uncleanable::default());
        let (mut max_ratio, mut max_delay_ms) = (0_f64, 0);
        for log in context.logs.responsive_logs(&|log| context.set.contains(log)) {
            let Some(config) = context.config_of(&log) else {
                log.set_uncleanable_since_ms(None);
                continue;
            };
            let backlog = log.cleaner_backlog(&config, now_ms).unwrap_or_else(|error| {
                self.report(&log, &error.into());
                Default::default()
            });
            max_ratio = max_ratio.max(backlog.dirty_ratio());
            max_delay_ms = max_delay_ms.max(backlog.delay_ms);
            let failed_ms = log.uncleanable_since_ms();
            if failed_ms.is_some() {
                uncleanable.partitions += 1;
                uncleanable.dirty_bytes += backlog.dirty_bytes;
            }
            if failed_ms.map_or(backlog.is_due, |failed_ms| !(0..retry_ms).contains(&(now_ms - failed_ms))) {
                due.push((backlog.dirty_ratio(), log));
            }
        }
        due.sort_by(|a, b| b.0.total_cmp(&a.0));
        let survey = Survey { dir_index: context.set.dir_index(), max_ratio, max_delay_ms, uncleanable };
        self.surveys.lock().insert(context.set.index, survey);
        let mut status = self.status.lock();
        status.reasons.retain(|(name, _)| {
            context.logs.get(name).is_some_and(|log| log.uncleanable_since_ms().is_some())
        });
        status.last_run = Some(Instant::now());
        due
    }

    /// Runs one compaction pass over a log. Returns false if the pass was interrupted, or if it failed on a log that had
    /// failed before.
    fn clean(&self, context: &CleanerContext<'_>, log: &Log) -> bool {
        let Some(mut config) = self.wait_for_memory(context, log) else { return false };
        let began = Instant::now();
        let mut unpaced_bytes = 0;
        let mut pace = |bytes: u64| {
            unpaced_bytes += bytes;
            unpaced_bytes < PACE_BYTES || self.throttle(context, std::mem::take(&mut unpaced_bytes), began)
        };
        let (mut beside_others, mut _alone) = (Some(self.passes.read()), None);
        let cleaned = loop {
            match log.clean(&config, context.memory, now_ms(), &mut pace) {
                Err(CleanerError::Memory(_)) if config.max_map_bytes > MIN_MAP_BYTES => {
                    config.max_map_bytes =
                        (config.max_map_bytes.min(context.memory.limit()) / 8).max(MIN_MAP_BYTES);
                }
                Err(CleanerError::Memory(_)) if beside_others.take().is_some() => {
                    _alone = self.passes.try_write_for(ALONE_TIMEOUT);
                    config = context.config_of(log).unwrap_or(config);
                }
                other => break other,
            }
        };
        let stats = match cleaned {
            Ok(stats) => stats,
            Err(error) => return self.report(log, &error),
        };
        log.set_uncleanable_since_ms(None);
        tracing::info!(
            partition = %log.topic_partition(),
            end_offset = stats.end_offset,
            keys = stats.keys,
            read_bytes = stats.read_bytes,
            retained_bytes = stats.retained_bytes,
            milliseconds = began.elapsed().as_millis() as u64,
            "compacted"
        );
        let mut status = self.status.lock();
        (status.last_pass, status.last_pass_time) = (stats, began.elapsed());
        status.passes += 1;
        status.mapped_bytes += stats.mapped_bytes;
        status.removed_bytes += stats.read_bytes.saturating_sub(stats.retained_bytes);
        status.io_bytes += unpaced_bytes;
        true
    }

    /// Waits until a pass over `log` can get its share of the key maps, because a smaller map multiplies the passes
    /// that the log needs. Returns the settings of the pass, or `None` if it is no longer wanted.
    ///
    /// This polls instead of queueing for a lease, because the share changes with the number of busy threads.
    fn wait_for_memory(&self, context: &CleanerContext<'_>, log: &Log) -> Option<CleanerConfig> {
        let mut config = self.pass_config(context, log)?;
        let mut is_logged = false;
        while self.should_wait(context, &config) {
            if !is_logged {
                tracing::info!(partition = %log.topic_partition(), "a compaction waits for the memory of others");
                is_logged = true;
            }
            std::thread::sleep(MEMORY_POLL);
            config = self.pass_config(context, log)?;
        }
        Some(config)
    }

    /// The settings of a pass over `log` that begins now, or `None` if none should begin.
    fn pass_config(&self, context: &CleanerContext<'_>, log: &Log) -> Option<CleanerConfig> {
        let mut config = context.config_of(log)?;
        if *self.is_stopping.lock() || self.is_suspended() {
            return None;
        }
        let busy_threads = self.busy.load(Ordering::Relaxed);
        if busy_threads > 1 {
            let all_maps_bytes = context.memory.attainable() / 2;
            config.max_map_bytes = config.max_map_bytes.min(all_maps_bytes / busy_threads);
        }
        Some(config)
    }

    /// Whether a pass lacks memory that other passes will release. A pass in a hung directory may never do so.
    fn should_wait(&self, context: &CleanerContext<'_>, config: &CleanerConfig) -> bool {
        let others_run = self.passes.is_locked();
        let is_any_dir_hung = context.logs.dirs().iter().any(|dir| dir.is_hung());
        let needed_bytes = config.max_map_bytes + PASS_BYTES;
        others_run && !is_any_dir_hung && context.memory.available() < needed_bytes
    }

    /// Pauses a pass until its latest `bytes` of I/O no longer exceed the rate `log.cleaner.io.max.bytes.per.second`. Returns
    /// false if the pass is to end.
    fn throttle(&self, context: &CleanerContext<'_>, bytes: u64, began: Instant) -> bool {
        self.status.lock().io_bytes += bytes;
        let mut turn = self.paced_at.lock();
        let paced_at = turn.map_or(began, |at| at.max(began));
        let mut is_stopping = self.is_stopping.lock();
        while !*is_stopping && !self.is_suspended() {
            // Read the cleaner's I/O limit on each iteration, so that raising it ends a long wait.
            let rate = context.config.load().get(keys::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND).max(1.0);
            let wait = Duration::from_secs_f64(bytes as f64 / rate).saturating_sub(paced_at.elapsed());
            if wait.is_zero() {
                break;
            }
            self.stopping.wait_for(&mut is_stopping, wait.min(Duration::from_secs(1)));
        }
        *turn = Some(Instant::now());
        !*is_stopping && !self.is_suspended()
    }

    /// Marks a log uncleanable. Returns true if it was not already marked.
    fn report(&self, log: &Log, error: &CleanerError) -> bool {
        if matches!(error, CleanerError::Interrupted) || log.is_out_of_service() {
            return false;
        }
        let (name, is_news) = (log.topic_partition(), log.uncleanable_since_ms().is_none());
        match error {
            _ if !is_news => tracing::debug!(partition = %name, "still cannot compact the log: {error}"),
            CleanerError::Memory(_) => {
                tracing::warn!(partition = %name, "cannot compact the log; will retry: {error}")
            }
            _ => tracing::error!(partition = %name, "cannot compact the log; will retry: {error}"),
        }
        log.set_uncleanable_since_ms(Some(now_ms()));
        let reasons = &mut self.status.lock().reasons;
        reasons.retain(|(other, _)| other != name);
        if reasons.len() < MAX_REASONS {
            reasons.push((name.clone(), error.to_string()));
        }
        is_news
    }
}
