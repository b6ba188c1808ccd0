//! Reads the segment files of a log that another process may be writing. Input is untrusted.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES};
use weir_storage::LOG_SUFFIX;

use super::replay::{ReplayError, StoredBatch, for_each_batch_of};

/// The files in `dir` whose name is an offset and `suffix`, in order.
pub(crate) fn list(dir: &Path, suffix: &str) -> io::Result<Vec<(i64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        let offset =
            entry.file_name().to_str().and_then(|name| name.strip_suffix(suffix)?.parse::<i64>().ok());
        files.extend(offset.map(|offset| (offset, entry.path())));
    }
    files.sort();
    Ok(files)
}

/// Calls `each` for the batches in `dir` from the one that holds `from`. A segment ends at a batch that is still being
/// written, or at preallocated space.
pub(crate) fn for_each_batch<E: From<ReplayError>>(
    dir: &Path,
    from: i64,
    mut each: impl FnMut(&StoredBatch) -> Result<(), E>,
) -> Result<(), E> {
    let failed = |path: &Path, error| ReplayError::Io { what: path.display().to_string(), error };
    let segments = list(dir, LOG_SUFFIX).map_err(|error| failed(dir, error))?;
    let first = segments.partition_point(|(base_offset, _)| *base_offset <= from).saturating_sub(1);
    for (_, path) in &segments[first..] {
        let file = File::open(path).map_err(|error| failed(path, error))?;
        let size = whole_batches_bytes(&file).map_err(|error| failed(path, error))?;
        for_each_batch_of(
            &|out, at| file.read_exact_at(out, at),
            size,
            &path.display().to_string(),
            |batch| {
                if batch.header.last_offset() < from { Ok(()) } else { each(batch) }
            },
        )?;
    }
    Ok(())
}

fn whole_batches_bytes(file: &File) -> io::Result<u64> {
    let (size, mut position) = (file.metadata()?.len(), 0);
    let mut bytes = [0; HEADER_SIZE_BYTES];
    while size - position >= HEADER_SIZE_BYTES as u64 {
        file.read_exact_at(&mut bytes, position)?;
        match BatchHeader::parse(&bytes) {
            Ok(header) if header.size_bytes() as u64 <= size - position => {
                position += header.size_bytes() as u64
            }
            Err(error) if bytes != [0; HEADER_SIZE_BYTES] => {
                return Err(io::Error::other(format!("at byte {position}: {error}")));
            }
            _ => break,
        }
    }
    Ok(position)
}
