//! Fixes the state of many logs at one instant, and keeps their files as hard links while the logs go on changing.
//!
//! The instant is the store to one flag. After it, a log notes its bounds before it changes them, and links its files before it
//! removes or replaces one. [`Capture::finish`] does both for the other logs. Whatever depends on a change after the instant
//! sees the flag too, so the state never has an effect without its cause.
//!
//! The links of the active segments still grow. [`ACTIVE_BYTES`] has their lengths at the instant, and their indexes are left
//! out, because recovery rebuilds them.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use crate::dir::checkpoint::{
    CLEANER_OFFSET_CHECKPOINT, LOG_START_OFFSET_CHECKPOINT, RECOVERY_POINT_CHECKPOINT, write_offsets,
};
use crate::dir::log_dir::LogDir;
use crate::error::{IoContext, StorageError};
use crate::log::recovery::files::split_name;
use crate::log::{Log, LogShared, Writer};
use crate::producer::snapshot::SNAPSHOT_SUFFIX;
use crate::segment::LOG_SUFFIX;
use crate::sync::MutexGuard;
use crate::sync::rank::REMOVAL;

/// The directory, in each log directory, that receives the links. Kafka and earlier releases remove it as a deleted partition.
pub const STAGING_DIR: &str = "weir-backup-0.00000000000000000000000000000000-delete";
/// An offset checkpoint in [`STAGING_DIR`] with the length of each log's last segment.
pub const ACTIVE_BYTES: &str = "active-segment-bytes";

#[derive(Debug, Clone, Copy)]
struct Bounds {
    start: i64,
    end: i64,
    active_base: i64,
    active_bytes: u64,
}

/// The checkpoint entries of a log whose files are linked.
#[derive(Debug, Clone, Copy)]
struct Linked {
    recovery_point: i64,
    cleaner_offset: Option<i64>,
}

#[derive(Debug)]
struct Entry {
    log: Arc<Log>,
    bounds: OnceLock<Bounds>,
    linked: OnceLock<Result<Linked, Box<StorageError>>>,
}

/// The logs of the capture in progress, in the order of their addresses.
#[derive(Debug, Default)]
pub(crate) struct Captured {
    is_active: AtomicBool,
    entries: RwLock<Option<Arc<Vec<Entry>>>>,
}

/// A capture in progress. There must be at most one at a time.
#[derive(Debug)]
pub struct Capture<'a>(&'a Captured);

impl<'a> Capture<'a> {
    /// The memory that a capture takes for each log.
    pub const LOG_BYTES: usize = size_of::<Entry>() + 3 * size_of::<usize>();

    /// Fixes the instant. [`STAGING_DIR`] must exist and be empty, and no log may be created or closed during this call.
    pub fn begin(shared: &'a LogShared, mut logs: Vec<Arc<Log>>) -> Self {
        logs.sort_unstable_by_key(Arc::as_ptr);
        let entry = |log| Entry { log, bounds: OnceLock::new(), linked: OnceLock::new() };
        *shared.captured.entries.write() = Some(Arc::new(logs.into_iter().map(entry).collect()));
        shared.captured.is_active.store(true, Ordering::SeqCst);
        Self(&shared.captured)
    }

    /// Links the files of `log` now.
    pub fn link(&self, log: &Log) {
        drop(log.lock_removal());
    }

    /// Links the files of all logs, and writes the checkpoints of `dirs` beside them.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn finish(self, dirs: &[Arc<LogDir>]) -> Result<(), StorageError> {
        let entries = self.0.entries.read().clone().unwrap_or_default();
        for Entry { log, linked, .. } in entries.iter() {
            self.link(log);
            if let Some(Err(error)) = linked.get() {
                return Err(std::io::Error::other(error.to_string())).context("keep the files of", log.dir());
            }
        }
        type Of = fn(&Bounds, &Linked) -> Option<i64>;
        let checkpoints: [(&str, Of); 4] = [
            (LOG_START_OFFSET_CHECKPOINT, |bounds, _| Some(bounds.start)),
            (RECOVERY_POINT_CHECKPOINT, |_, linked| Some(linked.recovery_point)),
            (CLEANER_OFFSET_CHECKPOINT, |_, linked| linked.cleaner_offset),
            (ACTIVE_BYTES, |bounds, _| i64::try_from(bounds.active_bytes).ok()),
        ];
        for dir in dirs {
            for (name, of) in checkpoints {
                let here = entries.iter().filter(|it| Arc::ptr_eq(it.log.log_dir(), dir));
                let offsets = Vec::from_iter(here.filter_map(|it| {
                    Some((it.log.topic_partition(), of(it.bounds.get()?, it.linked.get()?.as_ref().ok()?)?))
                }));
                write_offsets(dir.disk(), &dir.path().join(STAGING_DIR).join(name), offsets.iter().copied())?;
            }
        }
        Ok(())
    }
}

impl Drop for Capture<'_> {
    fn drop(&mut self) {
        self.0.is_active.store(false, Ordering::SeqCst);
        let _entries = self.0.entries.write().take();
    }
}

impl Log {
    fn if_captured(&self, call: impl FnOnce(&Entry)) {
        let captured = &self.shared.captured;
        if captured.is_active.load(Ordering::SeqCst)
            && let Some(entries) = { captured.entries.read().clone() }
            && let Ok(index) = entries.binary_search_by_key(&(&raw const *self), |it| Arc::as_ptr(&it.log))
        {
            call(&entries[index]);
        }
    }

    /// Call it before the log's start or end moves.
    pub(super) fn capture_bounds(&self, writer: &Writer) {
        self.if_captured(|entry| {
            entry.bounds.get_or_init(|| self.bounds(writer));
        });
    }

    fn bounds(&self, writer: &Writer) -> Bounds {
        Bounds {
            start: self.offsets.log_start(),
            end: self.offsets.log_end(),
            active_base: writer.active.base_offset,
            active_bytes: writer.active.size_bytes(),
        }
    }

    /// Takes the lock under which the log's files are removed or renamed. A capture in progress gets its links first.
    pub(super) fn lock_removal(&self) -> MutexGuard<'_, (), REMOVAL> {
        let guard = self.lifecycle.lock_removal();
        self.if_captured(|entry| {
            entry.linked.get_or_init(|| {
                let now = self.bounds(&self.writer.lock());
                self.link_files(entry.bounds.get_or_init(|| now)).map_err(Box::new)
            });
        });
        guard
    }

    /// Takes the log out of service, after any removal of files that is in progress.
    pub(super) fn end_service(&self) {
        self.lifecycle.end_service(&self.lock_removal());
    }

    fn link_files(&self, bounds: &Bounds) -> Result<Linked, StorageError> {
        // The indexes below the recovery point are complete, so it is read first.
        let recovery_point = self.recovery_point().get().min(bounds.active_base);
        let cleaner_offset = self.cleaner_checkpoint().map(|offset| offset.min(bounds.active_base));
        let (disk, staging) = (self.log_dir.disk(), self.log_dir.path().join(STAGING_DIR));
        let target = staging.join(self.topic_partition.dir_name());
        disk.create_dir(&target).context("create", &target)?;
        let mut linked = Ok(());
        self.visit_lasting_files(|name| {
            let is_wanted = match split_name(&name) {
                Some((offset, LOG_SUFFIX)) => offset <= bounds.active_base,
                Some((offset, SNAPSHOT_SUFFIX)) => offset <= bounds.end,
                Some((offset, _)) => offset < bounds.active_base,
                None => true,
            };
            if !is_wanted || linked.is_err() || name.ends_with(".tmp") || name.ends_with(".part") {
                return;
            }
            let source = self.dir.join(&name);
            linked = match disk.hard_link(&source, &target.join(&name)) {
                // Only what can be derived from the segments is removed without the lock.
                Err(error) if error.kind() == ErrorKind::NotFound && !name.ends_with(LOG_SUFFIX) => Ok(()),
                other => other.context("make a hard link to", &source),
            };
        })?;
        linked.map(|()| Linked { recovery_point, cleaner_offset })
    }
}
