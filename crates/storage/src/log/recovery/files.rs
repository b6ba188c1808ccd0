//! Lists a partition's directory, and cleans up after an interrupted deletion or compaction.
//!
//! `.deleted` and `.cleaned` files are removed; `.swap` files are the finished result of a compaction whose originals were
//! not yet removed: the originals are removed and the swap files take their names. Indexes without a segment are removed.

use std::path::Path;
use std::sync::Arc;

use crate::dir::partition_metadata::PARTITION_METADATA;
use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandles;
use crate::log::leader_epoch::LEADER_EPOCH_CHECKPOINT;
use crate::log::roll_marker::ROLL_MARKER_SUFFIX;
use crate::producer::snapshot;
use crate::segment::index_file::Place;
use crate::segment::offset_index::INDEX_SUFFIX;
use crate::segment::scan::{SCAN_WINDOW_BYTES, Scanner};
use crate::segment::time_index::TIME_INDEX_SUFFIX;
use crate::segment::transaction_index::TXN_INDEX_SUFFIX;
use crate::segment::{LOG_SUFFIX, Segment};

pub(crate) const DELETED_SUFFIX: &str = ".deleted";
pub(crate) const CLEANED_SUFFIX: &str = ".cleaned";
pub(crate) const SWAP_SUFFIX: &str = ".swap";
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The files found in a log's directory, by kind. Each list holds the offsets from the file names, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(crate) segments: Vec<i64>,
    pub(crate) snapshots: Vec<i64>,
    pub(crate) transaction_indexes: Vec<i64>,
    pub(crate) roll_markers: Vec<i64>,
}

/// The offset in the name of a file: its first twenty digits. Names are untrusted.
pub(crate) fn offset_of(name: &str) -> Option<i64> {
    let (digits, _) = name.split_once('.')?;
    (digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok())?
}

/// The listing of a partition's directory. It stores base offsets instead of file names, because there may be hundreds of
/// thousands of files.
#[derive(Default)]
pub(crate) struct Listing {
    files: Files,
    indexes: [Vec<i64>; 3],
    has_swaps: bool,
    has_leftovers: bool,
}

impl Listing {
    /// The log's files, or `None` if [`remove_leftovers`] would change the directory.
    pub(crate) fn without_leftovers(mut self) -> Option<Files> {
        self.files.segments.sort_unstable();
        self.files.snapshots.sort_unstable();
        let has_orphans =
            self.indexes.iter().flatten().any(|offset| self.files.segments.binary_search(offset).is_err());
        (!self.has_swaps && !self.has_leftovers && !has_orphans && self.files.roll_markers.is_empty())
            .then_some(self.files)
    }
}

const INDEX_SUFFIXES: [&str; 3] = [INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX];

/// Splits the name of a segment's file into its base offset and its suffix.
pub(crate) fn split_name(name: &str) -> Option<(i64, &str)> {
    Some((offset_of(name)?, name.get(name.find('.')?..)?))
}

pub(crate) fn list(disk: &Disk, dir: &Path) -> std::io::Result<Listing> {
    let mut listing = Listing::default();
    disk.visit_entries(dir, |name, is_dir| match split_name(&name) {
        _ if is_dir => {}
        Some((offset, LOG_SUFFIX)) => listing.files.segments.push(offset),
        Some((offset, snapshot::SNAPSHOT_SUFFIX)) => listing.files.snapshots.push(offset),
        Some((offset, ROLL_MARKER_SUFFIX)) => listing.files.roll_markers.push(offset),
        Some((offset, suffix))
            if let Some(kind) = INDEX_SUFFIXES.iter().position(|known| *known == suffix) =>
        {
            listing.files.transaction_indexes.extend((suffix == TXN_INDEX_SUFFIX).then_some(offset));
            listing.indexes[kind].push(offset);
        }
        _ => {
            listing.has_swaps |= name.ends_with(SWAP_SUFFIX);
            listing.has_leftovers |= is_leftover(&name);
        }
    })?;
    Ok(listing)
}

/// Removes leftover files from a partition's directory, finishes interrupted segment swaps, and returns the files that
/// remain.
pub(crate) fn remove_leftovers(disk: &Disk, dir: &Path, mut listing: Listing) -> Result<Files, StorageError> {
    if listing.has_swaps && finish_swaps(disk, dir)? {
        listing = list(disk, dir).context("list", dir)?;
    }
    if listing.has_leftovers {
        let mut removed = Ok(());
        disk.visit_entries(dir, |name, is_dir| {
            if removed.is_ok() && !is_dir && is_leftover(&name) {
                removed = remove(disk, &dir.join(name));
            }
        })
        .context("list", dir)?;
        removed?;
    }
    let mut files = listing.files;
    files.segments.sort_unstable();
    files.snapshots.sort_unstable();
    files.transaction_indexes.sort_unstable();
    files.roll_markers.sort_unstable();
    for offset in files.roll_markers.iter().filter(|offset| files.segments.binary_search(offset).is_err()) {
        remove(disk, &dir.join(format!("{offset:020}{ROLL_MARKER_SUFFIX}")))?;
    }
    for (offsets, suffix) in listing.indexes.iter().zip(INDEX_SUFFIXES) {
        for offset in offsets.iter().filter(|offset| files.segments.binary_search(offset).is_err()) {
            let path = dir.join(format!("{offset:020}{suffix}"));
            tracing::warn!(path = %path.display(), "removing an index without a segment");
            remove(disk, &path)?;
        }
    }
    Ok(files)
}

/// Whether an interrupted operation of weir or Kafka left this file behind. Metadata snapshots (`.checkpoint`) are left to
/// the metadata log.
fn is_leftover(name: &str) -> bool {
    let of_ours = |name: &str| {
        name == LEADER_EPOCH_CHECKPOINT || name == PARTITION_METADATA || offset_of(name).is_some()
    };
    if name.contains(".checkpoint") || name.ends_with(ROLL_MARKER_SUFFIX) {
        return false;
    }
    [DELETED_SUFFIX, CLEANED_SUFFIX, TEMPORARY_SUFFIX]
        .iter()
        .any(|suffix| name.strip_suffix(suffix).is_some_and(of_ours))
}

fn remove(disk: &Disk, path: &Path) -> Result<(), StorageError> {
    tracing::debug!(path = %path.display(), "removing a leftover file");
    disk.remove_file(path).context("remove", path)
}

/// The names of the files in `dir` that `is_wanted` accepts.
fn names_where(
    disk: &Disk,
    dir: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<String>, StorageError> {
    let mut names = Vec::new();
    disk.visit_entries(dir, |name, is_dir| names.extend((!is_dir && is_wanted(&name)).then_some(name)))
        .context("list", dir)?;
    Ok(names)
}

/// Completes interrupted compaction swaps. Returns whether any file changed.
fn finish_swaps(disk: &Disk, dir: &Path) -> Result<bool, StorageError> {
    let listed =
        names_where(disk, dir, |name| name.ends_with(SWAP_SUFFIX) || name.ends_with(CLEANED_SUFFIX))?;
    let swaps: Vec<&str> =
        listed.iter().map(String::as_str).filter(|name| name.ends_with(SWAP_SUFFIX)).collect();
    if swaps.is_empty() {
        return Ok(false);
    }
    // Find the lowest offset of a partly written `.cleaned` file. Any `.swap` file at or above that offset belongs to a
    // compaction step that was not finished.
    let unfinished = listed
        .iter()
        .filter(|name| name.ends_with(CLEANED_SUFFIX))
        .filter_map(|name| offset_of(name))
        .min()
        .unwrap_or(i64::MAX);
    let (mut lowest, mut highest) = (i64::MAX, i64::MIN);
    let mut valid = Vec::new();
    for name in swaps {
        let Some(offset) = offset_of(name) else { continue };
        let path = dir.join(name);
        if offset >= unfinished {
            remove(disk, &path)?;
            continue;
        }
        if name.ends_with(&format!("{LOG_SUFFIX}{SWAP_SUFFIX}")) {
            lowest = lowest.min(offset);
            // A cleaned segment that is empty must also replace the indexes of its original.
            highest = highest.max(next_offset_of(disk, &path, offset)?.max(offset.saturating_add(1)));
            // Rename the `.log` file first. Otherwise a startup after another crash would mistake renamed indexes for
            // originals.
            valid.insert(0, name);
        } else {
            valid.push(name);
        }
    }
    let is_replaced = |name: &str| {
        !name.ends_with(SWAP_SUFFIX)
            && offset_of(name).is_some_and(|offset| (lowest..highest).contains(&offset))
            && !name.contains(".checkpoint")
            && split_name(name) != Some((lowest, snapshot::SNAPSHOT_SUFFIX))
    };
    for name in names_where(disk, dir, is_replaced)? {
        tracing::info!(path = %dir.join(&name).display(), "removing a file that a swap replaces");
        remove(disk, &dir.join(name))?;
    }
    for name in valid {
        let (from, to) = (dir.join(name), dir.join(name.trim_end_matches(SWAP_SUFFIX)));
        tracing::info!(path = %to.display(), "finishing an interrupted swap");
        disk.rename(&from, &to).context("rename", &from)?;
    }
    Ok(true)
}

/// The offset after the last whole batch of a segment file.
fn next_offset_of(disk: &Disk, path: &Path, base_offset: i64) -> Result<i64, StorageError> {
    let handles = FileHandles::new(disk.clone(), 8);
    let slot = Arc::default();
    let handle = handles
        .get(&slot, crate::fs::file_handles::Access::Read, || path.to_path_buf())
        .context("open", path)?;
    let size = disk.length(path).context("stat", path)?;
    let mut window = vec![0; SCAN_WINDOW_BYTES];
    let mut scanner = Scanner::new(disk, &handle, &mut window, 0, size);
    let mut next = base_offset;
    while let Ok(Some(batch)) = scanner.next_batch() {
        next = batch.header.last_offset() + 1;
    }
    Ok(next)
}

/// Renames the files of a segment to `.deleted`, so that the next startup removes them.
pub(crate) fn set_aside(disk: &Disk, place: Place<'_>) -> Result<(), StorageError> {
    for suffix in [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX] {
        let from = place.path(suffix);
        let to = place.path(&format!("{suffix}{DELETED_SUFFIX}"));
        match disk.rename(&from, &to) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            other => other.context("rename", &from)?,
        }
    }
    remove(disk, &place.path(ROLL_MARKER_SUFFIX))
}

/// Removes the producer snapshots above `end`, from where the log may lack batches. Truncated offsets may be rewritten with
/// other records, and a stale snapshot would be trusted once the log reaches its offset again.
pub(crate) fn remove_snapshots_above(
    disk: &Disk,
    dir: &Path,
    snapshots: &mut Vec<i64>,
    end: i64,
) -> Result<(), StorageError> {
    let beyond = snapshots.split_off(snapshots.partition_point(|offset| *offset <= end));
    beyond.iter().try_for_each(|offset| remove(disk, &snapshot::path(dir, *offset)))
}

/// Deletes stray producer snapshots. It keeps those that belong to a segment, and the latest one if it is after all
/// segments.
pub(crate) fn remove_stray_snapshots(
    disk: &Disk,
    dir: &Path,
    snapshots: &mut Vec<i64>,
    segments: &[Arc<Segment>],
) -> Result<(), StorageError> {
    let latest = snapshots.last().copied();
    let last_base = segments.last().map_or(0, |segment| segment.base_offset);
    let mut stray = Vec::new();
    snapshots.retain(|offset| {
        let keep = segments.binary_search_by_key(offset, |segment| segment.base_offset).is_ok()
            || (Some(*offset) == latest && *offset > last_base);
        if !keep {
            stray.push(*offset);
        }
        keep
    });
    for offset in stray {
        remove(disk, &snapshot::path(dir, offset))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_are_told_from_files_that_belong_to_somebody_else() {
        for leftover in [
            "00000000000000000010.log.deleted",
            "00000000000000000010.timeindex.cleaned",
            "00000000000000000010.snapshot.tmp",
            "leader-epoch-checkpoint.tmp",
            "partition.metadata.tmp",
        ] {
            assert!(is_leftover(leftover), "{leftover}");
        }
        for kept in [
            "00000000000000000010-0000000001.checkpoint.deleted",
            "quorum-state.tmp",
            "notes.tmp",
            "00000000000000000010.log",
        ] {
            assert!(!is_leftover(kept), "{kept}");
        }
        assert_eq!(offset_of("00000000000000000010.log"), Some(10));
        for other in
            ["10.log", "0000000000000000001x.log", "99999999999999999999.log", "00000000000000000010", ""]
        {
            assert_eq!(offset_of(other), None, "{other}");
        }
    }

    #[test]
    fn only_the_kinds_of_files_that_kafka_names_are_taken_for_a_log() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["00000000000000000010.log", "00000000000000000010.index", "00000000000000000005.index"] {
            std::fs::write(dir.path().join(name), b"").unwrap();
        }
        let disk = Disk::new();
        let files = remove_leftovers(&disk, dir.path(), list(&disk, dir.path()).unwrap()).unwrap();
        assert_eq!(files.segments, [10]);
        assert!(!dir.path().join("00000000000000000005.index").exists(), "an orphaned index stays");
    }
}
