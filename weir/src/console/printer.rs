//! The thread that prints records, so that a blocked standard output never blocks heartbeats or signals.
//!
//! Invariant: a record is *unwritten* from `push` until the system has accepted its last byte. No offset at or after an
//! unwritten record is committed.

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

/// Linux's `PIPE_BUF`. A pipe accepts a write of up to this size whole or not at all, so a blocked write has printed nothing.
const ATOMIC_WRITE_BYTES: usize = 4096;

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

    fn is_idle(&self) -> bool {
        self.failure.is_some() || self.taken.is_empty() && (self.queue.is_empty() || self.remaining == 0)
    }
}

impl Printer {
    /// Starts a thread that prints at most `limit` records. It ends with the process.
    pub(super) fn start(format: Format, limit: u64) -> io::Result<Self> {
        let state = Mutex::new(State { remaining: limit, ..State::default() });
        let shared = Arc::new(Shared { state, has_work: Condvar::new(), has_progressed: Notify::new() });
        let mut output = Output {
            // Write to the file descriptor directly, because the buffer in `Stdout` would hide which bytes have really been
            // written.
            file: io::stdout().as_fd().try_clone_to_owned()?.into(),
            buffer: Vec::with_capacity(ATOMIC_WRITE_BYTES),
            complete_bytes: 0,
            complete_records: 0,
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
        self.wait_until(timeout, State::is_idle).await
    }

    async fn wait_until(&self, timeout: Duration, condition: impl Fn(&State) -> bool) -> bool {
        let wait = async {
            loop {
                let progressed = self.0.has_progressed.notified();
                if condition(&self.0.state.lock()) {
                    return;
                }
                progressed.await;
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

    /// Moves the consumer's `positions` back to the first unwritten record of each partition.
    pub(super) fn written(&self, mut positions: Offsets) -> Offsets {
        let state = self.0.state.lock();
        let taken = state.taken.iter().flatten().map(|(partition, offset)| (partition, *offset));
        let queued = state.queue.iter().map(|record| (record.topic_partition(), record.offset()));
        for (partition, offset) in taken.chain(queued) {
            if let Some(position) = positions.get_mut(partition).filter(|position| position.offset > offset) {
                *position = OffsetAndMetadata::new(offset);
            }
        }
        positions
    }

    /// Forgets the unwritten records of `partitions`, after giving those that are being written `timeout` to finish.
    /// `rewind` must move the consumer's position back to a forgotten record, or it could be committed.
    pub(super) async fn revoke(
        &self,
        partitions: &[TopicPartition],
        timeout: Duration,
        rewind: impl Fn(&TopicPartition, i64),
    ) {
        // Read both queues of unwritten records backwards, so that each partition is rewound to its lowest offset last.
        {
            let mut state = self.0.state.lock();
            let is_revoked = |record: &Record| partitions.contains(record.topic_partition());
            for record in state.queue.iter().rev().filter(|record| is_revoked(record)) {
                rewind(record.topic_partition(), record.offset());
            }
            state.queue.retain(|record| !is_revoked(record));
        }
        let is_writing = |state: &State| state.taken.iter().flatten().any(|(id, _)| partitions.contains(id));
        self.wait_until(timeout, |state| state.failure.is_some() || !is_writing(state)).await;
        for taken in self.0.state.lock().taken.iter_mut().rev() {
            if let Some((partition, offset)) = taken.take_if(|(id, _)| partitions.contains(id)) {
                rewind(&partition, offset);
            }
        }
    }
}

/// A buffered standard output that ends each write at the end of a record, unless the record is larger than the buffer.
struct Output {
    file: File,
    buffer: Vec<u8>,
    /// The length of the prefix of `buffer` that ends at a record boundary, and the number of records that
    /// end in it.
    complete_bytes: usize,
    complete_records: usize,
    shared: Arc<Shared>,
}

impl Output {
    fn run(&mut self, format: &Format) -> io::Result<std::convert::Infallible> {
        loop {
            let next = self.shared.state.lock().take();
            if let Some(record) = next {
                format.write(self, &record)?;
                self.complete_bytes = self.buffer.len();
                self.complete_records += 1;
            } else {
                self.flush()?;
                self.shared.has_progressed.notify_waiters();
                let mut state = self.shared.state.lock();
                self.shared.has_work.wait_while(&mut state, |state| state.is_idle());
            }
        }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() > ATOMIC_WRITE_BYTES {
            self.flush()?;
        }
        if self.buffer.len() + bytes.len() > ATOMIC_WRITE_BYTES {
            write_blocking(&self.file, &self.buffer)?;
            self.buffer.clear();
        }
        if bytes.len() > ATOMIC_WRITE_BYTES {
            write_blocking(&self.file, bytes)?;
        } else {
            self.buffer.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    /// Writes the completely formatted records to the output, and keeps a partial one in the buffer.
    fn flush(&mut self) -> io::Result<()> {
        write_blocking(&self.file, &self.buffer[..self.complete_bytes])?;
        self.buffer.drain(..std::mem::take(&mut self.complete_bytes));
        self.shared.state.lock().taken.drain(..std::mem::take(&mut self.complete_records));
        Ok(())
    }
}

/// `write_all`, also for a descriptor that the parent process has made non-blocking.
fn write_blocking(mut file: &File, mut bytes: &[u8]) -> io::Result<()> {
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
    Ok(())
}
