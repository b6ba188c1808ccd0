//! Opens the logs at startup, and takes the directories that no topic claims out of service.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::claim::{Claim, LogTopics, StartSummary};
use super::moving::is_copy_of_move;
use super::summary;
use super::threads::{on_threads, on_threads_by_dir};
use super::{LogManager, Unopened};
use crate::dir::checkpoint::{
    CLEANER_OFFSET_CHECKPOINT, OffsetMap, RECOVERY_POINT_CHECKPOINT, REPLICATION_OFFSET_CHECKPOINT,
};
use crate::dir::log_dir::LogDir;
use crate::dir::partition_metadata;
use crate::dir::summary::{Found, Located, SummaryFile};
use crate::error::{IoContext, StorageError};
use crate::log::LogOptions;
use crate::topic_partition::{DirName, TopicPartition, parse_dir_name};

/// A log that startup has to open.
pub(super) struct Job {
    dir: Arc<LogDir>,
    pub(super) options: LogOptions,
    summarized: Option<(Arc<SummaryFile>, Located)>,
}

impl LogManager {
    /// Removes the clean-shutdown markers. Call it before the first write to a log; otherwise [`Self::load`] does. A
    /// directory whose marker cannot be removed goes offline.
    ///
    /// # Errors
    /// [`StorageError::Io`] if that leaves every directory offline.
    pub fn begin_writing(&self) -> Result<(), StorageError> {
        let failure = Mutex::new(None);
        self.in_online_dirs(|dir| {
            if let Err(error) = dir.take_clean_shutdown_marker() {
                dir.mark_offline(error.to_string());
                failure.lock().get_or_insert(error);
            }
        });
        match failure.into_inner() {
            Some(error) if !self.dirs.iter().any(|dir| dir.is_online()) => Err(error),
            _ => Ok(()),
        }
    }

    fn in_online_dirs(&self, work: impl Fn(&Arc<LogDir>) + Sync) {
        let online: Vec<_> = self.dirs.iter().filter(|dir| dir.is_online()).cloned().collect();
        on_threads(&online, self.load_threads.1, work);
    }

    /// Opens the logs of all partitions that `topics` claims, several at a time. `progress` is called after each log with
    /// the number of logs done and the total.
    ///
    /// # Errors
    /// [`StorageError::Io`] when a directory cannot be listed: its content is unknown, and its partitions must not be
    /// recreated elsewhere. Also when every directory has a log that this process may not write. A single log that
    /// cannot be opened is reported in the summary.
    pub fn load(
        &self,
        topics: &dyn LogTopics,
        now_ms: i64,
        progress: &(dyn Fn(usize, usize) + Sync),
    ) -> Result<StartSummary, StorageError> {
        self.begin_writing()?;
        self.dirs.iter().for_each(|dir| dir.recovery_backlog().begin());
        let futures = self.find_futures(topics)?;
        let mut summary = StartSummary::default();
        let mut jobs = Vec::new();
        let mut foreign = HashSet::new();
        for dir in self.partition_dirs().filter(|dir| dir.is_online()) {
            self.plan_dir(dir, topics, now_ms, &mut summary, &mut jobs, &mut foreign)?;
        }
        self.note_missing(topics, &jobs, &foreign, &mut summary);
        let is_replicated = self.is_replicated();
        let high_watermarks: HashMap<&Path, OffsetMap> = self
            .partition_dirs()
            .filter(|dir| is_replicated && dir.is_online())
            .map(|dir| (dir.path(), dir.read_checkpoint(REPLICATION_OFFSET_CHECKPOINT)))
            .collect();
        jobs.iter().for_each(|job| job.dir.recovery_backlog().add_log());
        let done = AtomicUsize::new(0);
        let opened = Mutex::new(Vec::with_capacity(jobs.len()));
        let failed = Mutex::new(Vec::new());
        let (denied, shortened) = (Mutex::new(HashMap::new()), Mutex::new(Vec::new()));
        let by_dir = jobs.chunk_by(|a, b| Arc::ptr_eq(&a.dir, &b.dir));
        on_threads_by_dir(by_dir, self.load_threads, |_, Job { dir, options, summarized }| {
            let is_tiered = topics.is_tiered(&options.topic_partition);
            let known = high_watermarks.get(dir.path()).and_then(|it| it.get(&options.topic_partition));
            let high_watermark = known.copied().unwrap_or(0);
            let is_deferred = topics.is_deferred(&options.topic_partition);
            let unopened = || {
                let (dir, options) = (Arc::clone(dir), options.clone());
                Box::new(Unopened { dir, options, is_tiered, high_watermark, is_deferred })
            };
            let mut active_segment = None;
            if is_deferred {
                self.unopened.lock().insert(options.topic_partition.clone(), unopened());
            } else {
                let mut buffer = Vec::new();
                let entry = summarized.as_ref().and_then(|(file, entry)| file.read(entry, &mut buffer));
                match self.open_log(dir, options, is_tiered, high_watermark, entry.as_ref()) {
                    Ok(log) => {
                        active_segment = Some(log.active_segment_path());
                        if log.log_end_offset().get() < options.recovery_point {
                            shortened.lock().push(options.topic_partition.clone());
                        }
                        opened.lock().push(log);
                    }
                    Err(error) => failed.lock().push((unopened(), error)),
                }
            }
            // One check suffices, because a user who created the partition's directory also created its active segment.
            let path = active_segment.unwrap_or_else(|| options.dir.clone());
            if dir.disk().is_write_denied(&path) {
                denied.lock().entry(dir.path().to_path_buf()).or_insert(path);
            }
            dir.recovery_backlog().finish_log();
            progress(done.fetch_add(1, Ordering::Relaxed) + 1, jobs.len());
        });
        drop((jobs, high_watermarks));
        self.shared.segments.end_reservation();
        self.fail_unwritable_dirs(denied.into_inner())?;
        let opened = opened.into_inner();
        (summary.opened, summary.shortened) = (opened.len(), shortened.into_inner());
        let unchanged = opened.iter().filter(|log| log.is_from_summary()).count();
        if unchanged > 0 {
            tracing::info!(unchanged, total = opened.len(), "opened the unchanged logs from the summary");
        }
        for dir in self.partition_dirs().filter(|dir| dir.is_online()) {
            let cleaned = dir.read_checkpoint(CLEANER_OFFSET_CHECKPOINT);
            for log in opened.iter().filter(|log| Arc::ptr_eq(log.log_dir(), dir)) {
                if let Some(offset) = cleaned.get(log.topic_partition()) {
                    log.restore_cleaner_checkpoint(*offset);
                    log.mark_checkpointed();
                }
            }
        }
        self.logs.write().extend(opened.into_iter().map(|log| (log.topic_partition().clone(), log)));
        for (unopened, error) in failed.into_inner() {
            let Unopened { dir, options, .. } = &*unopened;
            if matches!(error, StorageError::TopicIdMismatch { .. }) {
                tracing::warn!(partition = %options.topic_partition, %error, "the directory belongs to another topic");
                self.retire_unclaimed(dir, &options.dir, &options.topic_partition, topics, &mut summary)?;
            } else {
                tracing::error!(partition = %options.topic_partition, %error, "cannot open the log");
                summary.failed.push((options.topic_partition.clone(), error));
                self.unopened.lock().insert(options.topic_partition.clone(), unopened);
            }
        }
        self.resume_moves(futures, topics);
        // Drop missing partitions from the checkpoints, so that a new partition of the same name does not inherit their
        // offsets.
        self.in_online_dirs(|dir| {
            let _reserve = dir.use_reserve();
            if let Err(error) = self.checkpoint_one(dir) {
                tracing::warn!(dir = %dir.path().display(), %error, "cannot write the checkpoints after startup");
            }
        });
        Ok(summary)
    }

    /// Takes the log directories in `denied` offline, as Kafka does. Each maps to a file in it that this process may not
    /// write. Fails if no directory for partitions stays online.
    fn fail_unwritable_dirs(&self, mut denied: HashMap<PathBuf, PathBuf>) -> Result<(), StorageError> {
        let mut failure = None;
        for dir in self.partition_dirs() {
            let Some(path) = denied.remove(dir.path()) else { continue };
            let advice = format!(
                "permission denied; if the server once ran as another user, run `chown -R` on {} to give its files \
                 to the current user",
                dir.path().display()
            );
            let source = io::Error::new(io::ErrorKind::PermissionDenied, advice);
            let error = StorageError::Io { action: "write", path, source };
            dir.mark_offline(error.to_string());
            failure.get_or_insert(error);
        }
        match failure {
            Some(error) if !self.partition_dirs().any(|dir| dir.is_online()) => Err(error),
            _ => Ok(()),
        }
    }

    /// Lists the partitions in `dir` with the names of their directories, and queues the directories of deleted ones for
    /// removal.
    fn list_for_load(
        &self,
        dir: &LogDir,
        summary: &mut StartSummary,
    ) -> Result<Vec<Found<String>>, StorageError> {
        let mut topic_names: HashSet<Arc<str>> = HashSet::new();
        let mut found = Vec::new();
        let visit = |name: String, is_dir: bool| match parse_dir_name(&name) {
            DirName::Partition(partition) if is_dir => {
                // Let all partitions of a topic share one allocation of the topic's name.
                let topic = topic_names.get(partition.topic()).unwrap_or(partition.topic_shared()).clone();
                topic_names.insert(Arc::clone(&topic));
                found.push((TopicPartition::new(topic, partition.partition()), None, name));
            }
            DirName::Delete if is_dir => {
                summary.deleting += 1;
                self.queue_delete(dir.path().join(name), Instant::now());
            }
            _ => {}
        };
        dir.disk().visit_entries(dir.path(), visit).context("list", dir.path())?;
        Ok(found)
    }

    fn plan_dir(
        &self,
        dir: &Arc<LogDir>,
        topics: &dyn LogTopics,
        now_ms: i64,
        summary: &mut StartSummary,
        jobs: &mut Vec<Job>,
        foreign: &mut HashSet<TopicPartition>,
    ) -> Result<(), StorageError> {
        let recovery_points = dir.read_checkpoint(RECOVERY_POINT_CHECKPOINT);
        let cleaned = dir.read_checkpoint(CLEANER_OFFSET_CHECKPOINT);
        let mut found = self.list_for_load(dir, summary)?;
        let file = summary::locate(dir, &mut found).map(|(file, outcome)| {
            if let Err(error) = outcome {
                tracing::warn!(%error, "cannot use the whole summary; opening the other logs from their files");
            }
            Arc::new(file)
        });
        jobs.reserve(found.len());
        for (partition, entry, name) in found {
            let path = dir.path().join(name);
            // Only a cluster member checks the topic id this early, and the summary spares it reading `partition.metadata`.
            let is_known_as = |topic_id| {
                self.is_replicated()
                    && entry.is_some_and(|it| {
                        Some(it.topic_id) == topic_id && summary::describes_directory(&it, &path)
                    })
            };
            match topics.claim(&partition) {
                Claim::Ignore => {}
                Claim::Open { topic_id, .. }
                    if !is_known_as(topic_id)
                        && self.is_foreign(dir, &partition, topic_id, || {
                            topics.adopts_without_id(&partition)
                        }) =>
                {
                    self.retire_unclaimed(dir, &path, &partition, topics, summary)?;
                    foreign.insert(partition);
                }
                Claim::Open { topic_id, .. }
                    if let Some(home) = self.home_of_copy(dir, &partition, topics.home(&partition)) =>
                {
                    if is_copy_of_move(home, dir, &partition, topic_id) {
                        tracing::warn!(path = %path.display(), "a crash has interrupted the move of a replica; deleting its copy");
                        summary.deleting += 1;
                        self.rename_and_queue_delete(dir, &path, &partition, Instant::now())?;
                    } else {
                        tracing::error!(path = %path.display(), "the partition is assigned to another log directory \
                             and exists there; renaming this copy as stray");
                        summary.strays.push(self.rename_stray(&path, &partition)?);
                    }
                }
                Claim::Stray => self.retire_unclaimed(dir, &path, &partition, topics, summary)?,
                Claim::Delete => {
                    summary.deleting += 1;
                    self.rename_and_queue_delete(dir, &path, &partition, Instant::now())?;
                }
                Claim::Open { config, topic_id } => jobs.push(Job {
                    dir: Arc::clone(dir),
                    summarized: file.clone().zip(entry),
                    options: LogOptions {
                        topic_id,
                        dir: path,
                        config,
                        clean: dir.had_clean_shutdown(),
                        recovery_point: recovery_points.get(&partition).copied().unwrap_or(-1),
                        log_start_offset: dir.log_start_offset(&partition),
                        compacted: cleaned.contains_key(&partition),
                        synced_appends: false,
                        topic_partition: partition,
                        now_ms,
                    },
                }),
            }
        }
        Ok(())
    }

    /// Handles a directory that no topic claims: deletes it if its topic was deleted, and otherwise sets it aside.
    fn retire_unclaimed(
        &self,
        dir: &LogDir,
        path: &Path,
        partition: &TopicPartition,
        topics: &dyn LogTopics,
        summary: &mut StartSummary,
    ) -> Result<(), StorageError> {
        match partition_metadata::read(dir.disk(), path)? {
            Some(topic_id) if topics.was_deleted(topic_id) => {
                tracing::info!(%partition, %topic_id, "resuming a deletion that a crash interrupted");
                summary.deleting += 1;
                self.rename_and_queue_delete(dir, path, partition, Instant::now())
            }
            _ => {
                tracing::warn!(%partition, "the directory belongs to no topic; renaming it as stray");
                summary.strays.push(self.rename_stray(path, partition)?);
                Ok(())
            }
        }
    }
}
