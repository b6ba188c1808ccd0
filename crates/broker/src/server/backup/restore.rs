//! Checks a backup before a server first starts on it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use weir_storage::checkpoint::read_offsets;
use weir_storage::disk::Disk;
use weir_storage::log_dir::META_PROPERTIES;

use super::{MANIFEST, MARKER, RESTORED, UNCHECKED_LINE, at, for_each_part, top_level};
use crate::server::error::ServerError;

const MAX_MARKER_BYTES: u64 = 1 << 20;

/// The file that marks these log directories as restored from a backup, if one has it.
pub(in crate::server) fn marker(paths: &[PathBuf]) -> Option<PathBuf> {
    paths.iter().map(|path| path.join(RESTORED)).find(|path| path.exists())
}

/// If the log directories are a backup, marks them as restored.
///
/// # Errors
/// The backup is incomplete, or they are not all the directories of one backup.
pub(in crate::server) fn adopt(disk: &Disk, paths: &[PathBuf]) -> Result<(), ServerError> {
    adopt_all(disk, paths)
        .map_err(|error| ServerError::Identity(format!("cannot start on the backup: {error}")))
}

fn adopt_all(disk: &Disk, paths: &[PathBuf]) -> io::Result<()> {
    let identity = |dir: &Path| {
        let bytes = disk.read_small(&dir.join(META_PROPERTIES), MAX_MARKER_BYTES).ok()??;
        bytes.strip_suffix(UNCHECKED_LINE).map(<[u8]>::to_vec)
    };
    let copies =
        Vec::from_iter(paths.iter().filter(|dir| dir.join(MARKER).exists() || identity(dir).is_some()));
    let Some(first) = copies.first() else { return Ok(()) };
    let fresh = Vec::from_iter(copies.iter().filter(|dir| !dir.join(RESTORED).exists()));
    if let Some(dir) = fresh.iter().find(|dir| !dir.join(MARKER).exists()) {
        return Err(incomplete(dir, &format!("{MARKER} is missing")));
    }
    check_together(disk, first, paths)?;
    fresh.iter().try_for_each(|dir| check_complete(disk, dir))?;
    for dir in fresh {
        fs::rename(dir.join(MARKER), dir.join(RESTORED)).map_err(at(dir))?;
    }
    for dir in copies {
        // This also makes the rename durable, before recovery changes what was checked.
        identity(dir)
            .map_or(Ok(()), |it| disk.replace(&dir.join(META_PROPERTIES), &it, true))
            .map_err(at(dir))?;
        disk.remove_file(&dir.join(MANIFEST)).map_err(at(dir))?;
    }
    tracing::info!("starting on a backup, which is complete");
    Ok(())
}

fn incomplete(dir: &Path, why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("{} is incomplete: {why}", dir.display()))
}

fn check_together(disk: &Disk, first: &Path, paths: &[PathBuf]) -> io::Result<()> {
    let read = |dir: &Path| match disk.read_small(&dir.join(MARKER), MAX_MARKER_BYTES)? {
        None => disk.read_small(&dir.join(RESTORED), MAX_MARKER_BYTES),
        found => Ok(found),
    };
    let marker = read(first).map_err(at(first))?;
    let text = String::from_utf8_lossy(marker.as_deref().unwrap_or_default());
    let places = Vec::from_iter(text.lines().skip(1));
    let found = paths.iter().filter(|dir| read(dir).is_ok_and(|it| it == marker)).count();
    if found == places.len() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it has {} directories, but log.dirs and metadata.log.dir name {found} of them: {}",
        places.len(),
        places.join(", ")
    )))
}

fn check_complete(disk: &Disk, dir: &Path) -> io::Result<()> {
    let incomplete = |why: String| incomplete(dir, &why);
    let mut expected =
        read_offsets(disk, &dir.join(MANIFEST)).map_err(|error| incomplete(error.to_string()))?;
    if expected.is_empty() {
        return Err(incomplete(format!(
            "{MANIFEST} is missing, so it was not written or extracted to its end"
        )));
    }
    for_each_part(dir, |partition, files| {
        let found: u64 = files.iter().map(|(_, metadata)| metadata.len()).sum();
        let added = if partition == top_level() { UNCHECKED_LINE.len() as u64 } else { 0 };
        let wanted = expected.remove(&partition).unwrap_or(0).unsigned_abs() + added;
        let name = if partition == top_level() { "the top level".to_owned() } else { partition.to_string() };
        match found == wanted {
            true => Ok(()),
            false => Err(incomplete(format!("the files of {name} have {found} bytes instead of {wanted}"))),
        }
    })?;
    expected.pop_first().map_or(Ok(()), |(partition, _)| Err(incomplete(format!("{partition} is missing"))))
}
