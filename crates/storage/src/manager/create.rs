//! Creates the log of a partition, or opens one that startup left closed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weir_protocol::wire::Uuid;

use super::turns::Turn;
use super::{LogManager, Unopened};
use crate::config::LogConfig;
use crate::dir::log_dir::LogDir;
use crate::dir::summary::LogSummary;
use crate::error::StorageError;
use crate::log::{Log, LogOptions};
use crate::topic_partition::TopicPartition;

impl LogManager {
    /// Returns the log of a partition, creating it if needed: in the log directory with the id `home`, or with `None` in
    /// the one with the fewest logs. A log that startup did not open is opened where it is.
    ///
    /// # Errors
    /// [`StorageError::HomeOffline`] when `home` cannot be used;
    /// [`StorageError::NoLogDir`] when no directory is online; [`StorageError::TopicIdMismatch`];
    /// [`StorageError::Io`], also while a deleted partition of the same name cannot be renamed in the same log directory.
    pub fn get_or_create(
        &self,
        name: &TopicPartition,
        topic_id: Option<Uuid>,
        home: Option<Uuid>,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Arc<Log>, StorageError> {
        if let Some(log) = self.get(name) {
            return Ok(log);
        }
        self.get_or_create_in(&self.turns.take(name), topic_id, home, config, now_ms)
    }

    pub(super) fn get_or_create_in(
        &self,
        turn: &Turn<'_>,
        topic_id: Option<Uuid>,
        home: Option<Uuid>,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Arc<Log>, StorageError> {
        let name = turn.name;
        if let Some(log) = self.get(name) {
            return Ok(log);
        }
        let unopened = self.unopened.lock().get(name).map(|it| Unopened::clone(it));
        let _placement = unopened.is_none().then(|| self.placement.lock());
        let dir = match &unopened {
            Some(Unopened { dir, .. }) => {
                dir.check_presence();
                if let Some(reason) = dir.offline_reason() {
                    return Err(StorageError::NoLogDir { reason });
                }
                Arc::clone(dir)
            }
            None => self.choose_dir(name, home)?,
        };
        dir.check_not_timed_out()?;
        let new = LogOptions {
            topic_partition: name.clone(),
            topic_id,
            dir: dir.path().join(name.dir_name()),
            config: Arc::clone(&config),
            // If the partition's directory already exists, treat its log as not closed cleanly.
            clean: false,
            recovery_point: 0,
            log_start_offset: 0,
            compacted: false,
            synced_appends: false,
            now_ms,
        };
        // Retry the rename of a deleted partition of the same name only in this log directory. One in another log directory,
        // which may have failed, does not block the creation.
        self.retry_renames(Instant::now(), &new.dir)?;
        let checkpointed = unopened.as_ref().map(|it| it.options.recovery_point.max(it.high_watermark));
        let opened = match unopened {
            Some(it) => {
                let options = LogOptions { config, topic_id, now_ms, ..it.options };
                self.open_log(&dir, &options, it.is_tiered, it.high_watermark, None)
            }
            None => {
                if home.is_some() {
                    self.check_not_moved_away(&dir, name, topic_id)?;
                }
                if self.is_foreign(&dir, name, topic_id, || false) {
                    self.rename_stray(&new.dir, name)?;
                }
                self.open_log(&dir, &new, false, 0, None)
            }
        };
        let log = match opened {
            Err(StorageError::TopicIdMismatch { .. }) => {
                self.rename_stray(&new.dir, name)?;
                self.open_log(&dir, &new, false, 0, None)?
            }
            other => other?,
        };
        self.forget_predecessor(log.log_dir(), name)?;
        // Block checkpoints while the log moves from the unopened logs to the open ones, because a checkpoint must find it
        // in one of the two.
        let no_checkpoint = checkpointed.map(|_| dir.checkpointing.lock());
        self.unopened.lock().remove(name);
        self.logs.write().insert(name.clone(), Arc::clone(&log));
        drop(no_checkpoint);
        // After a crash, checkpoints beyond the log end would vouch for the records that are appended next.
        if checkpointed > Some(log.log_end_offset().get()) {
            let _reserve = dir.use_reserve();
            if let Err(error) = self.checkpoint_one(&dir) {
                tracing::warn!(dir = %dir.path().display(), %error, "cannot write a checkpoint");
            }
        }
        Ok(log)
    }

    pub(super) fn open_log(
        &self,
        dir: &Arc<LogDir>,
        options: &LogOptions,
        is_tiered: bool,
        high_watermark: i64,
        summary: Option<&LogSummary<'_>>,
    ) -> Result<Arc<Log>, StorageError> {
        let high_watermark = self.is_replicated().then_some(high_watermark);
        let (shared, options) = (Arc::clone(&self.shared), options.clone());
        Log::open_as(shared, Arc::clone(dir), options, is_tiered, high_watermark, summary).inspect_err(
            |error| {
                dir.failed_opens.fetch_add(u64::from(error.is_disk_failure()), Ordering::Relaxed);
            },
        )
    }
}
