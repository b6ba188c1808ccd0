//! Copies a log's files into another directory in passes, while the log is in use. A pass after it is closed makes the copy exact.
//!
//! A file is skipped while its inode, length and change time stay the same. The copy of a segment is continued while the log
//! has the same segment and was not truncated. Any other file is copied whole.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::UNIX_EPOCH;

use crate::error::{IoContext, StorageError};
use crate::log::Log;
use crate::log::recovery::files::{CLEANED_SUFFIX, DELETED_SUFFIX, SWAP_SUFFIX};
use crate::segment::{LOG_SUFFIX, Segment};

const STEP_BYTES: u64 = 256 << 10;
/// The most bytes copied between two syncs, so that the copy's dirty pages do not delay other syncs in the target directory.
const SYNC_EVERY_BYTES: u64 = 32 << 20;
/// A file that changed less than this long ago may change again without a new timestamp, because the file system's clock is
/// coarse.
const SETTLED_SECONDS: i64 = 2;

/// The file system attributes of a file that change whenever its content changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    length: u64,
    ctime_seconds: i64,
    ctime_nanos: i64,
}

/// A callback that throttles the copying of a log. It receives the bytes copied in each step and may sleep. If it returns
/// false, the copy pass ends with an error.
pub(crate) type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

/// The state of one of the log's files at one moment.
#[derive(Debug, Default)]
struct Version {
    /// The file's inode, length and change time, by which a later copy pass detects that the file has changed. It is `None`
    /// if a change to the file might leave all three the same.
    stamp: Option<Stamp>,
    /// For a copied `.log` file, the segment that it was copied from and how often the log had been truncated by then.
    segment: Option<(Weak<Segment>, u64)>,
    length: u64,
}

impl Version {
    /// The number of bytes of this copied file that still match the start of `segment`; 0 if the segment was replaced or
    /// truncated.
    fn prefix_of(&self, (segment, truncations): &(Weak<Segment>, u64)) -> u64 {
        let is_same =
            self.segment.as_ref().is_some_and(|(own, count)| own.ptr_eq(segment) && count == truncations);
        if is_same { self.length } else { 0 }
    }
}

/// An unfinished copy of a log's files in another directory.
#[derive(Debug)]
pub(crate) struct Mirror {
    log: Arc<Log>,
    dir: PathBuf,
    /// What each file of the copy holds, by name.
    files: BTreeMap<String, Version>,
}

impl Mirror {
    /// Starts a copy of the log's files in `dir`, which must exist and be empty.
    pub(crate) fn new(log: Arc<Log>, dir: PathBuf) -> Self {
        Self { log, dir, files: BTreeMap::new() }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The bytes of the log's records that have not been copied to the target directory yet.
    pub(crate) fn missing_bytes(&self) -> u64 {
        let truncations = *self.log.segments.truncations().read();
        let missing = |segment: &Arc<Segment>| {
            let copied = self.files.get(&format!("{:020}{LOG_SUFFIX}", segment.base_offset));
            let copied = copied.map_or(0, |it| it.prefix_of(&(Arc::downgrade(segment), truncations)));
            segment.size_bytes().saturating_sub(copied)
        };
        self.log.all_segments().iter().map(missing).sum()
    }

    /// Brings the copy of the log up to date: copies what has changed since the last pass, and syncs it.
    pub(crate) fn pass(&mut self, pace: Pace<'_>) -> Result<(), StorageError> {
        let (disk, is_closed) = (self.log.shared.handles.disk().clone(), self.log.is_out_of_service());
        let mut names = Vec::new();
        self.log.visit_lasting_files(|name| names.push(name))?;
        names.sort_unstable();
        for (name, _) in self.files.extract_if(.., |name, _| names.binary_search(name).is_err()) {
            let path = self.dir.join(name);
            disk.remove_file(&path).context("remove", &path)?;
        }
        for name in names {
            let before = self.files.remove(&name).unwrap_or_default();
            let version = match self.copy_file(&name, &before, pace) {
                // Ignore a file that the open log deleted or truncated while it was being copied.
                Err(error)
                    if !is_closed
                        && matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) =>
                {
                    Version::default()
                }
                copied => copied.context("copy", &self.log.dir().join(&name))?,
            };
            self.files.insert(name, version);
        }
        disk.sync_dir(&self.dir).context("sync", &self.dir)
    }

    fn open(&self, name: &str) -> io::Result<(File, Metadata, Version)> {
        let (truncations, _no_swap) = (self.log.segments.truncations().read(), self.log.pin_files());
        let file = self.log.shared.handles.disk().open_read(&self.log.dir().join(name))?;
        let base_offset = name.strip_suffix(LOG_SUFFIX).and_then(|digits| digits.parse().ok());
        let segment =
            base_offset.map(|it| self.log.segment_for(it).0).filter(|it| Some(it.base_offset) == base_offset);
        let found = file.metadata()?;
        // Copy a segment only up to its recorded size, because any later bytes belong to an append that may yet fail.
        let length = segment.as_ref().map_or(found.len(), |it| it.size_bytes().min(found.len()));
        let now_seconds = UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs() as i64);
        let is_settled = length == found.len() && now_seconds - found.ctime() >= SETTLED_SECONDS;
        let version = Version {
            stamp: is_settled.then_some(Stamp {
                inode: found.ino(),
                length,
                ctime_seconds: found.ctime(),
                ctime_nanos: found.ctime_nsec(),
            }),
            segment: segment.map(|it| (Arc::downgrade(&it), *truncations)),
            length,
        };
        Ok((file, found, version))
    }

    fn copy_file(&self, name: &str, before: &Version, pace: Pace<'_>) -> io::Result<Version> {
        let (source, found, version) = self.open(name)?;
        if version.stamp.is_some() && version.stamp == before.stamp {
            return Ok(version);
        }
        let (disk, from, to) =
            (self.log.shared.handles.disk(), self.log.dir().join(name), self.dir.join(name));
        let kept =
            version.segment.as_ref().map_or(0, |segment| before.prefix_of(segment)).min(version.length);
        let target = disk.open_write(&to)?;
        disk.set_length(&target, &to, kept)?;
        for start in (kept..version.length).step_by(STEP_BYTES as usize) {
            let end = version.length.min(start + STEP_BYTES);
            if !pace(end - start) {
                return Err(ErrorKind::Interrupted.into());
            }
            disk.copy((&source, &from), (&target, &to), 0, start..end)?;
            if (end - kept).is_multiple_of(SYNC_EVERY_BYTES) {
                // Not simulated: this only limits the dirty pages.
                disk.sync_data(&target, &to)?;
            }
        }
        // Keep the file's modification time in the copy, because retention uses it for records without timestamps.
        target.set_modified(found.modified()?)?;
        disk.sync_data(&target, &to)?;
        Ok(version)
    }
}

impl Log {
    /// Calls `visit` with the name of each file that a copy of the log needs.
    pub(super) fn visit_lasting_files(&self, mut visit: impl FnMut(String)) -> Result<(), StorageError> {
        let (disk, mut is_swapping) = (self.log_dir.disk(), false);
        disk.visit_entries(&self.dir, |name, _| is_swapping |= name.ends_with(SWAP_SUFFIX))
            .context("list", &self.dir)?;
        // While a `.swap` file exists, recovery uses the `.cleaned` and `.deleted` files to decide whether to complete the swap.
        let is_wanted =
            |name: &str| is_swapping || !(name.ends_with(CLEANED_SUFFIX) || name.ends_with(DELETED_SUFFIX));
        let listed = disk.visit_entries(&self.dir, |name, is_dir| {
            if !is_dir && is_wanted(&name) {
                visit(name);
            }
        });
        listed.context("list", &self.dir)
    }

    /// Closes a log that is about to be reopened. It drops the log's producer state, so that the producers do not count
    /// twice against their limit.
    pub(crate) fn abandon_for_successor(&self) {
        self.abandon();
        let mut writer = self.writer.lock();
        // Stop updates of the last stable offset before the producer state is dropped. An update would otherwise let readers
        // past the open transactions.
        self.offsets.set_first_unstable_stale(false);
        writer.producers.clear(self.log_end_offset().get());
    }
}
