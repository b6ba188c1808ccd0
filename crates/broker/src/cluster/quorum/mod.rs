//! The controller of a quorum of one: a thread that decides, appends, syncs, publishes and then responds.
//!
//! Method: handlers send closures that turn the committed image into records and a response. The thread takes the queued commands,
//! appends each command's records as one batch, replays them, publishes the new image and only then releases the responses.
//! Invariants: the result of a successful command is durable and visible; a command that panics has changed nothing, and a panic at
//! any later step ends the server ([`Failure`](crate::runtime::failure::Failure)).

mod inspect;
mod log;
mod observed;
#[cfg(test)]
mod power_failures;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod voters;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};
use weir_metadata::VersionedRecord;
use weir_metadata::controller::{Controller, ControllerResult, LimitReached};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::disk::Disk;

use super::charge::MetadataCharge;
use crate::runtime::failure;
use crate::telemetry::audit::Caller;
use crate::telemetry::quorum::ControllerMetrics;

pub(crate) use inspect::{Inspected, StoredQuorum, inspect, stored_quorum};
pub(crate) use log::{MetadataLog, MetadataLogError, OpenOptions, TOPIC, TOPIC_ID};
pub(crate) use observed::{ObservedLog, SnapshotId, was_sole_voter};
pub(crate) use voters::Voter;

/// The capacity of the command queue. Further commands wait in their handlers.
const QUEUE: usize = 64;
/// The beginning of the message of [`MetadataLogError::Memory`], which reaches startup as text from the observer's thread.
pub(crate) const NO_MEMORY: &str = "the cluster metadata does not fit in memory";
pub(crate) const BOOTSTRAP_FILE: &str = "bootstrap.checkpoint";

/// Why the controller did not carry out a command.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ControllerError {
    /// The metadata log refused the records.
    #[error("the metadata log is not writable: {0}")]
    Log(String),
    /// The server is shutting down.
    #[error("the controller is shutting down")]
    Stopping,
    /// The controller panicked while it was deciding the command, and changed nothing.
    #[error("the command failed with an internal error: {0}")]
    Panicked(String),
}

type Done = Box<dyn FnOnce(Result<(), ControllerError>) + Send>;
type Decide = Box<dyn FnOnce(Controller<'_>) -> Decision + Send>;

/// The records that a command wants to commit, and the limits that it reached.
struct Decision {
    records: Vec<VersionedRecord>,
    limits: Vec<LimitReached>,
    /// The callback that is told whether the metadata records of this controller command were committed.
    done: Done,
}

enum Job {
    /// A command, with the time at which it was submitted and the client that asked for it.
    Decide(Decide, Instant, Option<Caller>),
    Stop(oneshot::Sender<()>),
}

/// The handle through which request handlers send commands to the controller.
#[derive(Clone, Debug)]
pub(crate) struct ControllerHandle {
    jobs: mpsc::Sender<Job>,
    caller: Option<Caller>,
}

/// The receiving end of the command queue, for the controller's thread.
#[derive(Debug)]
pub(crate) struct ControllerQueue(mpsc::Receiver<Job>);

/// Creates a handle for sending commands to the controller, and the queue that receives them.
pub(crate) fn channel() -> (ControllerHandle, ControllerQueue) {
    let (sender, receiver) = mpsc::channel(QUEUE);
    (ControllerHandle { jobs: sender, caller: None }, ControllerQueue(receiver))
}

impl ControllerHandle {
    /// Returns a controller handle whose metadata changes are logged as made by `caller`.
    pub(crate) fn on_behalf_of(&self, caller: Option<Caller>) -> Self {
        ControllerHandle { jobs: self.jobs.clone(), caller }
    }

    /// Lets the controller decide, and returns its response once the records are durable and published.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        decide: impl FnOnce(Controller<'_>) -> ControllerResult<R> + Send + 'static,
    ) -> Result<R, ControllerError> {
        self.run_holding((), decide).await
    }

    /// Like [`ControllerHandle::run`], for a caller that may be cancelled before the controller is done. `held` is dropped after
    /// everything that the command allocated.
    pub(crate) async fn run_holding<R: Send + 'static>(
        &self,
        held: impl Send + 'static,
        decide: impl FnOnce(Controller<'_>) -> ControllerResult<R> + Send + 'static,
    ) -> Result<R, ControllerError> {
        let (sender, receiver) = oneshot::channel();
        let job: Decide = Box::new(move |controller| {
            let decided = catch_unwind(AssertUnwindSafe(|| decide(controller)));
            let ControllerResult { records, reply, limits, .. } = match decided {
                Ok(result) => result,
                // A panic while deciding a command can be caught safely: decisions are pure, so unwinding discards any
                // partial work.
                Err(payload) => {
                    let error = ControllerError::Panicked(failure::message(&*payload).to_owned());
                    let done: Done = Box::new(move |_| drop(sender.send(Err(error))));
                    return Decision { records: Vec::new(), limits: Vec::new(), done };
                }
            };
            let done: Done = Box::new(move |outcome| {
                // If the client has disconnected, nobody receives the response, but the records stay committed.
                drop(sender.send(outcome.map(|()| reply)));
                drop(held);
            });
            Decision { records, limits, done }
        });
        let job = Job::Decide(job, Instant::now(), self.caller.clone());
        self.jobs.send(job).await.map_err(|_| ControllerError::Stopping)?;
        receiver.await.map_err(|_| ControllerError::Stopping)?
    }

    /// Stops the controller after all queued commands.
    pub(crate) async fn stop(&self) {
        let (sender, receiver) = oneshot::channel();
        if self.jobs.send(Job::Stop(sender)).await.is_ok() {
            let _ = receiver.await;
        }
    }
}

/// The thresholds at which the controller writes a metadata snapshot automatically.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    /// The bytes of metadata records after which a snapshot is due (`metadata.log.max.record.bytes.between.snapshots`).
    pub(crate) max_bytes: u64,
    /// The time after which a metadata snapshot is due (`metadata.log.max.snapshot.interval.ms`); `None` for never.
    pub(crate) max_interval: Option<Duration>,
}

impl SnapshotPolicy {
    pub(crate) fn of(config: &BrokerConfig) -> Self {
        let interval_ms = config.get(keys::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS);
        SnapshotPolicy {
            max_bytes: config.get(keys::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS).max(1) as u64,
            max_interval: (interval_ms > 0).then(|| Duration::from_millis(interval_ms as u64)),
        }
    }

    /// Whether a snapshot is due, given that `bytes` were appended since the snapshot at `last`.
    pub(crate) fn is_due(&self, bytes: u64, last: Instant) -> bool {
        bytes >= self.max_bytes || (bytes > 0 && self.max_interval.is_some_and(|it| last.elapsed() >= it))
    }
}

/// The interface through which the controller's thread uses the rest of the server.
pub(crate) trait Publisher: Send {
    /// The broker configuration with which the controller handles commands.
    fn config(&self) -> Arc<BrokerConfig>;
    /// Applies the changes between the metadata images `old` and `new` to the server.
    fn publish(&mut self, old: &MetadataImage, new: &MetadataImage, caller: Option<&Caller>);
    /// Returns the next batch of records that publishing has made necessary, such as the directory assignments of new partitions.
    /// The result is empty when none are left.
    fn follow_up(&mut self, image: &MetadataImage) -> Vec<VersionedRecord>;
    /// Called when the controller has refused a part of a command because a limit was reached.
    fn limit_reached(&self, limit: &LimitReached);
    /// The metrics that count the controller's work, if there are any.
    fn metrics(&self) -> Option<&ControllerMetrics> {
        None
    }
    /// The wall clock in milliseconds.
    fn now_ms(&self) -> i64;
    /// Called when the controller has failed; the server must not continue without it.
    fn failed(&self);
}

/// Runs the controller's command loop until [`ControllerHandle::stop`] is called, or until a panic occurs after a command
/// was decided. After such a panic, the queued commands are refused and the server is notified.
pub(crate) fn run(
    log: MetadataLog,
    queue: ControllerQueue,
    mut publisher: impl Publisher,
    policy: SnapshotPolicy,
    charge: &MetadataCharge,
) {
    if catch_unwind(AssertUnwindSafe(|| serve(log, queue, &mut publisher, policy, charge))).is_err() {
        publisher.failed();
    }
}

fn serve(
    mut log: MetadataLog,
    queue: ControllerQueue,
    publisher: &mut impl Publisher,
    policy: SnapshotPolicy,
    charge: &MetadataCharge,
) {
    let mut last_snapshot = Instant::now();
    let ControllerQueue(mut queue) = queue;
    follow_up(&mut log, publisher);
    while let Some(job) = queue.blocking_recv() {
        match job {
            Job::Decide(decide, submitted, caller) => {
                let began = Instant::now();
                let before = log.image().clone();
                let Decision { records, limits, done } =
                    decide(Controller::new(&before, &publisher.config()).with_memory(charge));
                limits.iter().for_each(|limit| publisher.limit_reached(limit));
                let outcome = commit(&mut log, &records, publisher);
                let count = records.len();
                // Drop the metadata records before publishing opens the new partitions' logs, because the memory charged for
                // a partition covers its records or its log, not both.
                drop(records);
                if let Err(error) = &outcome {
                    tracing::error!("cannot append {count} metadata records: {error}");
                } else if count > 0 {
                    publisher.publish(&before, log.image(), caller.as_ref());
                }
                follow_up(&mut log, publisher);
                charge.settle(log.image());
                // Kafka 3.9 fails on the record that enabled a feature it lacks, even if a later one disables it.
                if log.image().features().levels().len() < before.features().levels().len()
                    && let Err(error) = log.snapshot(publisher.now_ms())
                {
                    tracing::error!("cannot write a metadata snapshot after a feature was disabled: {error}");
                }
                if let Some(metrics) = publisher.metrics() {
                    metrics.queue_times.note(began - submitted);
                    metrics.processing_times.note(began.elapsed());
                }
                done(outcome.map_err(|error| ControllerError::Log(error.to_string())));
            }
            Job::Stop(stopped) => {
                let _ = stopped.send(());
                return;
            }
        }
        if policy.is_due(log.bytes_since_snapshot(), last_snapshot) {
            match log.snapshot(publisher.now_ms()) {
                Ok(()) => last_snapshot = Instant::now(),
                Err(error) => tracing::error!("cannot write a metadata snapshot: {error}"),
            }
        }
    }
}

fn commit(
    log: &mut MetadataLog,
    records: &[VersionedRecord],
    publisher: &impl Publisher,
) -> Result<(), MetadataLogError> {
    let began = Instant::now();
    log.append(records, publisher.now_ms())?;
    if let Some(metrics) = publisher.metrics().filter(|_| !records.is_empty()) {
        metrics.committed(records.len(), began.elapsed());
    }
    Ok(())
}

fn follow_up(log: &mut MetadataLog, publisher: &mut impl Publisher) {
    loop {
        let before = log.image().clone();
        let records = publisher.follow_up(&before);
        if records.is_empty() {
            return;
        }
        if let Err(error) = commit(log, &records, publisher) {
            // Failing to append these metadata records loses nothing, because the next startup derives them again.
            tracing::error!("cannot append {} metadata records: {error}", records.len());
            return;
        }
        publisher.publish(&before, log.image(), None);
    }
}

/// Writes the `bootstrap.checkpoint` of a newly formatted directory, as Kafka's storage tool does.
pub(crate) fn write_bootstrap(
    disk: &Disk,
    dir: &Path,
    records: &[VersionedRecord],
    now_ms: i64,
) -> std::io::Result<()> {
    let static_quorum = voters::Quorum::default();
    snapshot::write_file(
        disk,
        &dir.join(BOOTSTRAP_FILE),
        records.iter().cloned(),
        &static_quorum,
        0,
        0,
        now_ms,
    )
}

/// Reads the metadata image from `bootstrap.checkpoint` in `dir`, if that file exists.
pub(crate) fn read_bootstrap(disk: &Disk, dir: &Path) -> Result<Option<MetadataImage>, MetadataLogError> {
    let file = snapshot::SnapshotFile { end_offset: 0, epoch: 0, path: dir.join(BOOTSTRAP_FILE) };
    Ok(file.path.exists().then(|| snapshot::read(disk, &file)).transpose()?.map(|(image, _)| image))
}

/// Entry points through which [`crate::fuzz`] tests the parsers of metadata snapshots and of the `quorum-state` file.
pub(crate) mod untrusted {
    use std::io::IoSlice;

    use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES, crc_of};

    use super::{snapshot, state};
    use crate::replica::replay::ReplayError;

    /// Fuzzes the metadata snapshot parser, and checks that the quorum records that it reads can be written again. The input
    /// is parsed both unchanged and with corrected checksums, because hardly any corruption would pass the checksums
    /// otherwise.
    pub(crate) fn snapshot(data: &[u8]) {
        for data in [data, &with_right_checksums(data)] {
            let source = |out: &mut [u8], at: u64| {
                std::io::Read::read_exact(&mut data.get(at as usize..).unwrap_or_default(), out)
            };
            snapshot::has_stamp(&source);
            let unlimited = |_: &_, _| Ok::<(), ReplayError>(());
            if let Ok((_, quorum)) = snapshot::parse(&source, data.len() as u64, "fuzz", (1000, 1), unlimited)
            {
                assert!(quorum.records().is_ok());
                quorum.is_alone(1);
            }
        }
    }

    fn with_right_checksums(data: &[u8]) -> Vec<u8> {
        let mut data = data.to_vec();
        let mut rest = data.as_mut_slice();
        while let Some((head, behind)) = rest.split_first_chunk_mut::<HEADER_SIZE_BYTES>() {
            let Ok(header) = BatchHeader::parse(head) else { break };
            let Some((body, next)) = behind.split_at_mut_checked(header.body_size_bytes()) else { break };
            head[17..21].copy_from_slice(&crc_of(&header, &[IoSlice::new(body)]).to_be_bytes());
            rest = next;
        }
        data
    }

    /// Parses `data` as the content of a `quorum-state` file.
    pub(crate) fn quorum_state(data: &[u8]) {
        let _ = state::parse(data, 1);
    }
}
