//! The thread that prints records, so that a blocked standard output never blocks heartbeats or signals.
//!
//! Invariant: a record is *unwritten* from `push` until the system has accepted its last byte. If that byte is in a pipe,
//! the record is then *unread* until the reader takes it. No offset at or after an unwritten or unread record is committed.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;
use weir_client::{OffsetAndMetadata, Offsets, Record, TopicPartition};

use super::Format;
use super::unread::Unread;

/// Linux's `PIPE_BUF`. A pipe accepts a write of up to this size whole or not at all, so a blocked write has printed nothing.
const ATOMIC_WRITE_BYTES: usize = 4096;
/// A regular file has no reader that could block a write.
const FILE_WRITE_BYTES: usize = 128 << 10;
/// How often a wait checks whether the pipe's reader has taken more, of which there is no notification.
const READER_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A handle to the printer thread.
#[derive(Clone)]
pub(super) struct Printer(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    has_work: Condvar,
    has_progressed: Notify,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Record>,
    /// The records that the printer thread has taken but not yet written. An entry is `None` if its partition was revoked.
    taken: VecDeque<Option<(TopicPartition, i64)>>,
    /// Set only if the output is a pipe and offsets are committed.
    unread: Option<Unread>,
    /// How many more records the printer thread may take before it reaches the record limit.
    remaining: u64,
    failure: Option<io::Error>,
}

impl State {
    fn take(&mut self) -> Option<Record> {
        let remaining = self.remaining.checked_sub(1)?;
        let record = self.queue.pop_front()?;
        self.remaining = remaining;
        self.taken.push_back(Some((record.topic_partition().clone(), record.offset())));
        Some(record)
    }

    /// The records that the printer thread has taken and the reader has not, oldest first.
    fn in_transit(&mut self) -> impl DoubleEndedIterator<Item = (&TopicPartition, i64)> {
        let taken = self.taken.iter().flatten().map(|(partition, offset)| (partition, *offset));
        self.unread.iter_mut().flat_map(Unread::records).chain(taken)
    }

    fn is_idle(&self) -> bool {
        self.failure.is_some() || self.taken.is_empty() && (self.queue.is_empty() || self.remaining == 0)
    }
}

impl Printer {
    /// Starts a thread that prints at most `limit` records. It ends with the process.
    pub(super) fn start(format: Format, limit: u64, commits: bool) -> io::Result<Self> {
        // Write to the file descriptor directly, because the buffer in `Stdout` would hide which bytes have really been written.
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let unread = if commits { Unread::of(&file)? } else { None };
        let state = Mutex::new(State { remaining: limit, unread, ..State::default() });
        let shared = Arc::new(Shared { state, has_work: Condvar::new(), has_progressed: Notify::new() });
        let write_bytes = if file.metadata()?.is_file() { FILE_WRITE_BYTES } else { ATOMIC_WRITE_BYTES };
        let mut output = Output {
            file,
            write_bytes,
            written_bytes: 0,
            buffer: Vec::with_capacity(write_bytes),
            complete_bytes: 0,
            record_ends: Vec::new(),
            shared: Arc::clone(&shared),
        };
        std::thread::Builder::new().name("printer".to_owned()).spawn(move || {
            let Err(error) = output.run(&format);
            output.shared.state.lock().failure = Some(error);
            output.shared.has_progressed.notify_waiters();
        })?;
        Ok(Self(shared))
    }

    pub(super) fn push(&self, records: Vec<Record>) {
        self.0.state.lock().queue.extend(records);
        self.0.has_work.notify_one();
    }

    /// Makes the printer accept no more records. Those that it has already accepted are still written.
    pub(super) fn stop(&self) {
        self.0.state.lock().remaining = 0;
    }

    /// Waits until the printer thread is not writing. Returns false on timeout.
    pub(super) async fn wait_idle(&self, timeout: Duration) -> bool {
        let wait = async {
            loop {
                let progressed = self.0.has_progressed.notified();
                if self.0.state.lock().is_idle() {
                    return;
                }
                progressed.await;
            }
        };
        tokio::time::timeout(timeout, wait).await.is_ok()
    }

    /// Waits until the reader has taken all that was begun of `partitions`, or writing has failed. Returns false on timeout.
    pub(super) async fn wait_read(&self, partitions: &[TopicPartition], timeout: Duration) -> bool {
        let is_read = || {
            let mut state = self.0.state.lock();
            state.failure.is_some() || !state.in_transit().any(|(id, _)| partitions.contains(id))
        };
        let wait = async {
            while !is_read() {
                tokio::time::sleep(READER_CHECK_INTERVAL).await;
            }
        };
        tokio::time::timeout(timeout, wait).await.is_ok()
    }

    /// Whether the printer has reached its record limit or has failed to write.
    pub(super) fn is_finished(&self) -> bool {
        let state = self.0.state.lock();
        state.failure.is_some() || state.remaining == 0 && state.taken.is_empty()
    }

    /// Returns the reason why writing to standard output failed, if it did. A closed pipe does not count as a failure.
    pub(super) fn failure(&self) -> Option<String> {
        let state = self.0.state.lock();
        let error = state.failure.as_ref().filter(|error| error.kind() != ErrorKind::BrokenPipe)?;
        Some(format!("cannot write to standard output: {error}"))
    }

    /// Moves the consumer's `positions` back to the first unwritten or unread record of each partition.
    pub(super) fn written(&self, mut positions: Offsets) -> Offsets {
        let mut state = self.0.state.lock();
        let mut move_back = |(partition, offset): (&TopicPartition, i64)| {
            if let Some(position) = positions.get_mut(partition).filter(|position| position.offset > offset) {
                *position = OffsetAndMetadata::new(offset);
            }
        };
        state.in_transit().for_each(&mut move_back);
        state.queue.iter().for_each(|record| move_back((record.topic_partition(), record.offset())));
        positions
    }

    /// Forgets the unwritten and unread records of `partitions`, after giving the reader `timeout` to take those that were begun.
    /// `rewind` must move the consumer's position back to a forgotten record, or it could be committed.
    pub(super) async fn revoke(
        &self,
        partitions: &[TopicPartition],
        timeout: Duration,
        rewind: impl Fn(&TopicPartition, i64),
    ) {
        // Read the queues of records backwards, so that each partition is rewound to its lowest offset last.
        {
            let mut state = self.0.state.lock();
            let is_revoked = |record: &Record| partitions.contains(record.topic_partition());
            for record in state.queue.iter().rev().filter(|record| is_revoked(record)) {
                rewind(record.topic_partition(), record.offset());
            }
            state.queue.retain(|record| !is_revoked(record));
        }
        self.wait_read(partitions, timeout).await;
        let mut state = self.0.state.lock();
        for (partition, offset) in state.in_transit().rev().filter(|(id, _)| partitions.contains(id)) {
            rewind(partition, offset);
        }
        state.taken.iter_mut().for_each(|taken| drop(taken.take_if(|(id, _)| partitions.contains(id))));
        state.unread.iter_mut().for_each(|unread| unread.forget(partitions));
    }
}

/// A buffered standard output that ends each write at the end of a record, unless the record is larger than the buffer.
struct Output {
    file: File,
    /// The limit of `buffer`.
    write_bytes: usize,
    written_bytes: u64,
    buffer: Vec<u8>,
    /// The length of the prefix of `buffer` that ends at a record boundary.
    complete_bytes: usize,
    /// For each record that ends in that prefix, the position of its end in the output.
    record_ends: Vec<u64>,
    shared: Arc<Shared>,
}

impl Output {
    fn run(&mut self, format: &Format) -> io::Result<std::convert::Infallible> {
        loop {
            let next = self.shared.state.lock().take();
            if let Some(record) = next {
                format.write(self, &record)?;
                self.complete_bytes = self.buffer.len();
                self.record_ends.push(self.written_bytes + self.buffer.len() as u64);
            } else {
                self.flush()?;
                self.shared.has_progressed.notify_waiters();
                let mut state = self.shared.state.lock();
                self.shared.has_work.wait_while(&mut state, |state| state.is_idle());
            }
        }
    }

    /// Takes bytes for which the buffer has no space.
    #[cold]
    fn overflow(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.flush()?;
        if self.buffer.len() + bytes.len() > self.write_bytes {
            self.written_bytes += write_blocking(&self.file, &self.buffer)?;
            self.buffer.clear();
        }
        if bytes.len() > self.write_bytes {
            self.written_bytes += write_blocking(&self.file, bytes)?;
        } else {
            self.buffer.extend_from_slice(bytes);
        }
        Ok(())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    /// JSON calls this twice for each escaped character.
    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.buffer.len() + bytes.len() > self.write_bytes {
            return self.overflow(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes the completely formatted records to the output, and keeps a partial one in the buffer.
    fn flush(&mut self) -> io::Result<()> {
        self.written_bytes += write_blocking(&self.file, &self.buffer[..self.complete_bytes])?;
        self.buffer.drain(..std::mem::take(&mut self.complete_bytes));
        let State { taken, unread, .. } = &mut *self.shared.state.lock();
        let written = taken.drain(..self.record_ends.len()).zip(self.record_ends.drain(..));
        if let Some(unread) = unread {
            unread.extend(
                self.written_bytes,
                written.filter_map(|(record, end)| record.map(|(id, offset)| (end, id, offset))),
            );
        }
        Ok(())
    }
}

/// `write_all`, also for a descriptor that the parent process has made non-blocking. It returns the number of bytes.
fn write_blocking(mut file: &File, mut bytes: &[u8]) -> io::Result<u64> {
    let size_bytes = bytes.len() as u64;
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                std::thread::sleep(Duration::from_millis(1))
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(size_bytes)
}
