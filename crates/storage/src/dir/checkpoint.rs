//! Kafka's text checkpoints: line 1 is the version (0), line 2 the number of entries, then one entry a line.
//!
//! The offset checkpoints of a log directory ("topic partition offset") are here; the leader epochs of a partition
//! ("epoch offset") use the same format. They are replaced as a whole through a `.tmp` file, so a reader never sees
//! a part of one. A malformed file is an error: the caller rebuilds its content.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::topic_partition::TopicPartition;

/// The file of recovery points: each partition is flushed up to its offset.
pub const RECOVERY_POINT_CHECKPOINT: &str = "recovery-point-offset-checkpoint";
/// The name of the checkpoint file that stores the partitions' high watermarks.
pub const REPLICATION_OFFSET_CHECKPOINT: &str = "replication-offset-checkpoint";
/// The file of log start offsets that are above the base offset of the first segment.
pub const LOG_START_OFFSET_CHECKPOINT: &str = "log-start-offset-checkpoint";
/// The name of the checkpoint file that holds each compacted partition's first dirty offset.
pub const CLEANER_OFFSET_CHECKPOINT: &str = "cleaner-offset-checkpoint";

/// The largest checkpoint that is read, bytes: more than a hundred thousand partitions with the longest names.
const CHECKPOINT_LIMIT_BYTES: u64 = 32 << 20;

/// The content of an offset checkpoint: one offset per partition.
pub type OffsetMap = BTreeMap<TopicPartition, i64>;

/// Parses a checkpoint's header and passes each entry's line to `entry`. Input is untrusted.
///
/// # Errors
/// A description of the problem: invalid UTF-8, an unknown version, a wrong count, or a line that `entry` rejects.
pub(crate) fn parse_lines(bytes: &[u8], mut entry: impl FnMut(&str) -> Option<()>) -> Result<(), String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text".to_owned())?;
    let mut lines = text.lines();
    let version = lines.next().ok_or("it is empty")?;
    if version.trim() != "0" {
        return Err(format!("unknown version {:?}", shorten(version)));
    }
    let promised = lines.next().ok_or("it has no count")?;
    let promised: usize =
        promised.trim().parse().map_err(|_| format!("the count {:?} is not a number", shorten(promised)))?;
    let mut found = 0usize;
    for line in lines.filter(|line| !line.trim().is_empty()) {
        entry(line).ok_or_else(|| format!("entry {found} is malformed: {:?}", shorten(line)))?;
        found += 1;
    }
    if found == promised {
        Ok(())
    } else {
        Err(format!("it declares {promised} entries but contains {found}"))
    }
}

fn shorten(line: &str) -> &str {
    let end = line.char_indices().nth(80).map_or(line.len(), |(index, _)| index);
    line.get(..end).unwrap_or_default()
}

/// Reads an offset checkpoint. Input is untrusted.
///
/// # Errors
/// [`StorageError::CorruptFile`] that names `path`.
pub fn parse_offsets(bytes: &[u8], path: &Path) -> Result<OffsetMap, StorageError> {
    let mut offsets = OffsetMap::new();
    parse_lines(bytes, |line| {
        let mut words = line.split_ascii_whitespace();
        let (topic, partition, offset) = (words.next()?, words.next()?, words.next()?);
        let partition = partition.parse().ok().filter(|partition: &i32| *partition >= 0)?;
        let offset = offset.parse().ok().filter(|offset: &i64| *offset >= 0)?;
        if words.next().is_some() {
            return None;
        }
        offsets.insert(TopicPartition::new(topic, partition), offset);
        Some(())
    })
    .map_err(|reason| StorageError::corrupt(path, reason))?;
    Ok(offsets)
}

/// Returns the content of an offset checkpoint file that holds `offsets`.
pub fn format_offsets<'a>(
    offsets: impl ExactSizeIterator<Item = (&'a TopicPartition, i64)> + Clone,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Writing to a vector cannot fail.
    let _ = stream_offsets(&mut bytes, offsets);
    bytes
}

fn stream_offsets<'a>(
    out: &mut dyn Write,
    mut offsets: impl ExactSizeIterator<Item = (&'a TopicPartition, i64)>,
) -> io::Result<()> {
    write!(out, "0\n{}\n", offsets.len())?;
    offsets.try_for_each(|(name, offset)| writeln!(out, "{} {} {offset}", name.topic(), name.partition()))
}

/// Reads the offset checkpoint at `path`. A missing or empty file has no entries.
///
/// # Errors
/// [`StorageError::CorruptFile`], or [`StorageError::Io`] when it cannot be read.
pub fn read_offsets(disk: &Disk, path: &Path) -> Result<OffsetMap, StorageError> {
    match disk.read_small(path, CHECKPOINT_LIMIT_BYTES) {
        Ok(None) => Ok(OffsetMap::new()),
        Ok(Some(bytes)) if bytes.is_empty() => Ok(OffsetMap::new()),
        Ok(Some(bytes)) => parse_offsets(&bytes, path),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            Err(StorageError::corrupt(path, format!("it is larger than {CHECKPOINT_LIMIT_BYTES} bytes")))
        }
        Err(error) => Err(error).context("read", path),
    }
}

/// Replaces the offset checkpoint at `path`, durably.
///
/// # Errors
/// [`StorageError::Io`].
pub fn write_offsets<'a>(
    disk: &Disk,
    path: &Path,
    offsets: impl ExactSizeIterator<Item = (&'a TopicPartition, i64)> + Clone,
) -> Result<(), StorageError> {
    disk.replace_with(path, ".tmp", true, |out| stream_offsets(out, offsets)).context("write", path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_checkpoint_reads_back_as_written() {
        let mut offsets = OffsetMap::new();
        offsets.insert(TopicPartition::new("orders", 0), 17);
        offsets.insert(TopicPartition::new("a.b_c-d", 11), i64::MAX);
        let bytes = format_offsets(offsets.iter().map(|(name, offset)| (name, *offset)));
        assert_eq!(bytes, b"0\n2\na.b_c-d 11 9223372036854775807\norders 0 17\n");
        assert_eq!(parse_offsets(&bytes, Path::new("x")).unwrap(), offsets);
    }

    #[test]
    fn a_garbled_checkpoint_is_an_error_that_names_the_file_and_the_reason() {
        for (bytes, reason) in [
            (&b"garbage"[..], "unknown version"),
            (b"0\n", "no count"),
            (b"0\n2\nt 0 1\n", "declares 2 entries but contains 1"),
            (b"0\n1\nt 0\n", "malformed"),
            (b"0\n1\nt 0 -4\n", "malformed"),
            (b"0\n1\nt 0 1 2\n", "malformed"),
            (b"0\n18446744073709551615\n", "declares"),
            (b"0\n1\n\xff\xfe 0 1\n", "not text"),
        ] {
            let error = parse_offsets(bytes, Path::new("/d/recovery-point-offset-checkpoint"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(reason) && error.contains("recovery-point"), "{error}");
        }
    }

    #[test]
    fn an_empty_or_missing_checkpoint_holds_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RECOVERY_POINT_CHECKPOINT);
        assert!(read_offsets(&Disk::new(), &path).unwrap().is_empty());
        std::fs::write(&path, b"").unwrap();
        assert!(read_offsets(&Disk::new(), &path).unwrap().is_empty());
    }
}
