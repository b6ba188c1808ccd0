//! The records that were written to a pipe, and that its reader has not taken yet.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt;

use weir_client::TopicPartition;

/// It has an entry for each record in the pipe, so the pipe's capacity bounds its memory.
pub(super) struct Unread {
    pipe: File,
    /// The bytes of all writes that have returned. The pipe may have more, so a record never counts as taken too early.
    written_bytes: u64,
    /// Each record with the position of its end in the output, oldest first.
    records: VecDeque<(u64, TopicPartition, i64)>,
}

impl Unread {
    /// `None` unless `output` is a pipe.
    pub(super) fn of(output: &File) -> io::Result<Option<Self>> {
        let is_pipe = output.metadata()?.file_type().is_fifo();
        is_pipe
            .then(|| Ok(Self { pipe: output.try_clone()?, written_bytes: 0, records: VecDeque::new() }))
            .transpose()
    }

    /// Notes a write that has brought the output to `written_bytes`, and the records that it has completed.
    pub(super) fn extend(
        &mut self,
        written_bytes: u64,
        records: impl Iterator<Item = (u64, TopicPartition, i64)>,
    ) {
        self.written_bytes = written_bytes;
        for record in records {
            // A record that prints nothing is taken with its predecessor.
            if self.records.back().is_none_or(|last| (last.0, &last.1) != (record.0, &record.1)) {
                self.records.push_back(record);
            }
        }
        self.forget_taken();
    }

    /// The kernel reports the unread bytes even after the reader has closed the pipe.
    fn forget_taken(&mut self) {
        let unread_bytes = rustix::io::ioctl_fionread(&self.pipe).unwrap_or(u64::MAX);
        let taken_bytes = self.written_bytes.saturating_sub(unread_bytes);
        self.records.drain(..self.records.partition_point(|(end, ..)| *end <= taken_bytes));
    }

    /// The partition and the offset of each record whose last byte is still in the pipe, oldest first.
    pub(super) fn records(&mut self) -> impl DoubleEndedIterator<Item = (&TopicPartition, i64)> {
        self.forget_taken();
        self.records.iter().map(|(_, partition, offset)| (partition, *offset))
    }

    pub(super) fn forget(&mut self, partitions: &[TopicPartition]) {
        self.records.retain(|(_, partition, _)| !partitions.contains(partition));
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn a_record_is_unread_until_its_last_byte_is_taken_also_after_the_reader_has_left() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut writer = File::from(OwnedFd::from(writer));
        let mut unread = Unread::of(&writer).unwrap().unwrap();
        writer.write_all(b"a\nb\nc\n").unwrap();
        unread.extend(6, (0..3).map(|offset| (2 * offset as u64 + 2, TopicPartition::new("t", 0), offset)));
        reader.read_exact(&mut [0; 3]).unwrap();
        drop(reader);
        assert_eq!(Vec::from_iter(unread.records().map(|(_, offset)| offset)), [1, 2]);
        assert!(Unread::of(&tempfile::tempfile().unwrap()).unwrap().is_none());
    }
}
