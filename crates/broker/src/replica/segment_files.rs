//! Reads the segment files of a log that another process may be writing. Input is untrusted.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES, READ_WINDOW_BYTES};
use weir_storage::LOG_SUFFIX;
use weir_storage::offset_index::{INDEX_SUFFIX, OFFSET_ENTRY_BYTES, OffsetPosition};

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
    for (base_offset, path) in &segments[first..] {
        let file = File::open(path).map_err(|error| failed(path, error))?;
        let start = indexed_position(dir, *base_offset, &file, from).unwrap_or(0);
        let end = end_of_whole_batches(&file, start).map_err(|error| failed(path, error))?;
        for_each_batch_of(
            &|out, at| file.read_exact_at(out, start + at),
            end - start,
            &path.display().to_string(),
            |batch| {
                if batch.header.last_offset() < from { Ok(()) } else { each(batch) }
            },
        )?;
    }
    Ok(())
}

/// The position of a batch shortly before `offset`, if the segment confirms what its index says. The metadata log's segment
/// holds up to a week of records before the latest snapshot.
fn indexed_position(dir: &Path, base_offset: i64, segment: &File, offset: i64) -> Option<u64> {
    let mut index = BufReader::new(File::open(dir.join(format!("{base_offset:020}{INDEX_SUFFIX}"))).ok()?);
    let entries = std::iter::from_fn(|| {
        let mut bytes = [0; OFFSET_ENTRY_BYTES];
        index.read_exact(&mut bytes).ok().map(|()| OffsetPosition::decode(&bytes, base_offset))
    });
    // Kafka preallocates an index with zeros.
    let entry = entries.take_while(|it| it.position > 0 && it.offset < offset).last()?;
    let mut bytes = [0; HEADER_SIZE_BYTES];
    segment.read_exact_at(&mut bytes, entry.position.into()).ok()?;
    let header = BatchHeader::parse(&bytes).ok()?;
    (base_offset..=entry.offset).contains(&header.base_offset).then_some(entry.position.into())
}

fn end_of_whole_batches(file: &File, mut position: u64) -> io::Result<u64> {
    let (size, mut reader) = (file.metadata()?.len(), BufReader::with_capacity(READ_WINDOW_BYTES, file));
    reader.seek(SeekFrom::Start(position))?;
    let mut bytes = [0; HEADER_SIZE_BYTES];
    while size.saturating_sub(position) >= HEADER_SIZE_BYTES as u64 {
        reader.read_exact(&mut bytes)?;
        match BatchHeader::parse(&bytes) {
            Ok(header) if header.size_bytes() as u64 <= size - position => {
                reader.seek_relative(header.body_size_bytes() as i64)?;
                position += header.size_bytes() as u64;
            }
            Err(error) if bytes != [0; HEADER_SIZE_BYTES] => {
                return Err(io::Error::other(format!("at byte {position}: {error}")));
            }
            _ => break,
        }
    }
    Ok(position)
}

#[cfg(test)]
mod tests {
    use weir_protocol::records::{BatchBuilder, Codec};

    use super::*;

    #[test]
    fn the_index_skips_earlier_batches_and_a_corrupt_one_changes_no_result() {
        let (dir, mut log, mut index) = (tempfile::tempdir().unwrap(), Vec::new(), Vec::new());
        for offset in 0..50_i64 {
            if offset % 10 == 9 {
                index.extend(OffsetPosition { offset, position: log.len() as u32 }.encode(0).unwrap());
            }
            let mut batch = BatchBuilder::new(Codec::None);
            batch.append(1, None, Some(b"value"), &[]).unwrap();
            log.extend(offset.to_be_bytes());
            log.extend(&batch.build().unwrap()[8..]);
        }
        index.extend([0; OFFSET_ENTRY_BYTES]);
        let check = |log: &[u8], index: &[u8], from| {
            for (suffix, bytes) in [(LOG_SUFFIX, log), (INDEX_SUFFIX, index)] {
                std::fs::write(dir.path().join(format!("{:020}{suffix}", 0)), bytes).unwrap();
            }
            let mut offsets = Vec::new();
            let read = for_each_batch(dir.path(), from, |batch| {
                offsets.push(batch.header.base_offset);
                Ok::<(), ReplayError>(())
            });
            assert_eq!(read.map(|()| offsets).unwrap(), Vec::from_iter(from..50));
        };
        for seed in weir_testkit::seeds(100) {
            let (mut random, mut corrupt) = (weir_testkit::Rng::with_seed(seed), index.clone());
            corrupt[random.usize(..index.len())] = random.u8(..);
            check(&log, &corrupt, random.i64(0..=50));
        }
        log[..HEADER_SIZE_BYTES].fill(0xff);
        (10..=50).for_each(|from| check(&log, &index, from));
    }
}
