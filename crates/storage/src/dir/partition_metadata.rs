//! `partition.metadata`: which topic id a partition's directory belongs to.
//!
//! A different id means that the directory belongs to another incarnation of the topic. A file that is missing, empty
//! or corrupt is rewritten if the log is opened; [`crate::LogTopics::adopts_without_id`] decides whether it is.

use std::io::ErrorKind;
use std::path::Path;

use weir_protocol::wire::Uuid;

use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;

/// The name of the file in a partition's directory that stores the topic id.
pub const PARTITION_METADATA: &str = "partition.metadata";

const LIMIT_BYTES: u64 = 4096;

/// Reads the content of the file. Input is untrusted.
///
/// # Errors
/// [`StorageError::CorruptFile`] when it is not version 0 with a topic id.
pub fn parse(bytes: &[u8], path: &Path) -> Result<Uuid, StorageError> {
    let text = std::str::from_utf8(bytes).map_err(|_| StorageError::corrupt(path, "it is not text"))?;
    let mut version = None;
    let mut topic_id = None;
    for line in text.lines() {
        match line.split_once(':') {
            Some(("version", value)) => version = Some(value.trim()),
            Some(("topic_id", value)) => topic_id = Some(value.trim()),
            _ => {}
        }
    }
    match version {
        Some("0") => {}
        Some(other) => return Err(StorageError::corrupt(path, format!("unknown version {other:?}"))),
        None => return Err(StorageError::corrupt(path, "it has no version")),
    }
    let topic_id = topic_id.ok_or_else(|| StorageError::corrupt(path, "it has no topic_id"))?;
    let parsed: Uuid = topic_id
        .parse()
        .map_err(|_| StorageError::corrupt(path, format!("{topic_id:?} is not a topic id")))?;
    if parsed == Uuid([0; 16]) {
        return Err(StorageError::corrupt(path, "the topic id is zero"));
    }
    Ok(parsed)
}

/// Returns the content of a `partition.metadata` file for `topic_id`.
pub fn format(topic_id: Uuid) -> Vec<u8> {
    format!("version: 0\ntopic_id: {topic_id}").into_bytes()
}

/// The topic id that the file in `dir` names; `None` when it is missing, empty or corrupt.
///
/// # Errors
/// [`StorageError::Io`].
pub(crate) fn read(disk: &Disk, dir: &Path) -> Result<Option<Uuid>, StorageError> {
    let path = dir.join(PARTITION_METADATA);
    match disk.read_small(&path, LIMIT_BYTES) {
        Ok(bytes) => Ok(bytes.and_then(|bytes| parse(&bytes, &path).ok())),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Ok(None),
        Err(error) => Err(error).context("read", &path),
    }
}

/// Ensures that the file in `dir` names `topic_id`. Rewrites it with a warning if it is empty, corrupt, or missing
/// from an existing log. Returns whether the file was written; if so, the caller must call [`sync`].
///
/// # Errors
/// [`StorageError::TopicIdMismatch`] when it names another topic id, [`StorageError::Io`].
pub(crate) fn ensure(disk: &Disk, dir: &Path, topic_id: Uuid, is_new: bool) -> Result<bool, StorageError> {
    let path = dir.join(PARTITION_METADATA);
    let problem = match disk.read_small(&path, LIMIT_BYTES) {
        Ok(Some(bytes)) => match parse(&bytes, &path) {
            Ok(found) if found == topic_id => return Ok(false),
            Ok(found) => {
                return Err(StorageError::TopicIdMismatch {
                    path: dir.to_path_buf(),
                    found,
                    expected: topic_id,
                });
            }
            Err(error) => error.to_string(),
        },
        Ok(None) => "it is missing".to_owned(),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => "it is too large".to_owned(),
        Err(error) => return Err(error).context("read", &path),
    };
    if !is_new {
        tracing::warn!(path = %path.display(), %topic_id, reason = problem, "rewriting partition.metadata");
    }
    disk.replace(&path, &format(topic_id), false).context("write", &path).map(|()| true)
}

/// Syncs the `partition.metadata` file in `dir`, and its directory entry.
#[track_caller]
pub(crate) fn sync(disk: &Disk, dir: &Path) -> Result<(), StorageError> {
    let path = dir.join(PARTITION_METADATA);
    let file = disk.open_read(&path).context("sync", &path)?;
    disk.sync_data(&file, &path).context("sync", &path)?;
    disk.sync_dir(dir).context("sync", dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_empty_or_garbled_file_is_written_anew_and_a_foreign_id_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new();
        let ours = Uuid([3; 16]);
        let path = dir.path().join(PARTITION_METADATA);
        for content in
            [None, Some(&b""[..]), Some(b"version: 0\n"), Some(b"\0\0\0\0"), Some(b"version: 0\ntopic_id: ?")]
        {
            let _ = std::fs::remove_file(&path);
            if let Some(content) = content {
                std::fs::write(&path, content).unwrap();
            }
            ensure(&disk, dir.path(), ours, false).unwrap();
            assert_eq!(parse(&std::fs::read(&path).unwrap(), &path).unwrap(), ours);
        }
        std::fs::write(&path, format(Uuid([4; 16]))).unwrap();
        let error = ensure(&disk, dir.path(), ours, false).unwrap_err();
        assert!(matches!(error, StorageError::TopicIdMismatch { .. }));
    }
}
