//! One replica fetcher: fetches its partitions from one leader, on a connection of its own, and applies the responses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use weir_net::{Frame, FrameError};
use weir_protocol::messages::ErrorCode;
use weir_replication::fetch_offset::Cause;
use weir_replication::{EpochEnd, follower};
use weir_rpc::fetch::{PartitionHeader, ResponseStream, Watchdog};
use weir_storage::StorageError;

use super::records::{Failure, Intake, RecordReader, StopReason, Target};
use super::request::{self, Changes, ReplicaFetch};
use super::reset::{Reset, Resets, truncate};
use super::session::{Session, State};
use super::{Assignment, Context, Key, Mailbox, log_start};
use crate::net::peer::{PeerConnection, PeerError};
use crate::replica::Partition;
use crate::runtime::now_ms;

/// How often a replica fetcher updates its metrics, which requires a pass over all its partitions.
const STATUS_EVERY: Duration = Duration::from_millis(250);
/// The longest wait of a replica fetch while a new fetch offset is being found for one of its partitions.
const RESETTING_WAIT: Duration = Duration::from_millis(50);
/// The longest wait of a replica fetch while producers wait for it to confirm a partition's new leader (see
/// `leader/succession`).
const SUCCESSION_WAIT: Duration = Duration::from_millis(10);
/// After this many early responses without records, the fetcher pauses instead of spinning.
const MAX_FRUITLESS_FETCHES: u8 = 8;
/// A fetch error that newer metadata would resolve is logged only once it has occurred this many times in a row.
const LOGGED_FAILURES: u8 = 8;
/// Errors that last this long degrade `/health`. A dead leader is fenced sooner with the default session timeout.
const STUCK_AFTER: Duration = Duration::from_secs(15);

/// The effect of a leader's Fetch response on one followed partition.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The partition's part of the Fetch response was applied to the replica. The value is the replica's lag behind the
    /// leader.
    Followed(u64),
    Truncated,
    /// The leader does not have the fetch offset. The value is true if the reason is that the offset is only in remote
    /// storage.
    NeedsReset(bool),
    Failed(Failure),
}

struct Fetcher<'a> {
    context: &'a Context,
    leader: i32,
    number: usize,
    resets: &'a Resets,
    session: Session,
    /// The last error that a partition has had [`LOGGED_FAILURES`] times in a row.
    partition_error: Option<String>,
    failing_since: Option<Instant>,
    /// Until this time, producers may be waiting for this fetcher to confirm that a partition's new leader is serving it.
    succession_ends: Option<Instant>,
}

pub(super) async fn run(
    context: Arc<Context>,
    leader: i32,
    number: usize,
    mailbox: Arc<Mailbox<Option<Assignment>>>,
    problem: Arc<Mutex<Option<String>>>,
) {
    let resets = Resets::default();
    let mut fetcher = Fetcher {
        context: &context,
        leader,
        number,
        resets: &resets,
        session: Session::default(),
        partition_error: None,
        failing_since: None,
        succession_ends: None,
    };
    tokio::join!(fetcher.run(&mailbox, &problem), resets.run(&context));
}

impl Fetcher<'_> {
    async fn run(&mut self, mailbox: &Mailbox<Option<Assignment>>, problem: &Mutex<Option<String>>) {
        let Context { settings, throttle, telemetry, peers, .. } = self.context;
        let (status, mut status_due) = (telemetry.metrics.replication.fetcher(), Instant::now());
        let (mut connection, mut failures, mut fruitless) = (None::<PeerConnection>, 0_u8, 0_u8);
        let mut connection_error = None;
        loop {
            self.take_messages(mailbox);
            // Drop the connection if the leader's address has changed, because another broker may listen at the old one.
            if connection.take_if(|it| peers.endpoint(self.leader).as_ref() != Some(it.endpoint())).is_some()
            {
                self.session.epoch.restart();
            }
            let now = Instant::now();
            if now >= status_due {
                let (max_lag, failed) = self.session.status();
                status.set(max_lag, failed);
                *problem.lock() = self.problem(connection_error.as_ref(), now);
                status_due = now + STATUS_EVERY;
            }
            let is_throttled =
                |it: &Assignment| throttle.is_throttled(it.partition.name().topic(), it.partition.index());
            let changes = self.session.plan(now, throttle.is_exceeded().then_some(is_throttled));
            for key in self.session.take_unchecked() {
                self.resume(key);
            }
            let mut wait = if changes.is_some() { settings.max_wait } else { STATUS_EVERY };
            if let Some(at) = self.session.next_retry() {
                wait = wait.min(at.saturating_duration_since(now) + Duration::from_millis(1));
            }
            if self.resets.is_busy() {
                wait = wait.min(RESETTING_WAIT);
            }
            if self.succession_ends.is_some_and(|ends| now < ends) {
                wait = wait.min(SUCCESSION_WAIT);
            }
            let Some(changes) = changes else {
                let _ = timeout(wait, mailbox.arrived.notified()).await;
                continue;
            };
            match self.fetch(&mut connection, changes, wait).await {
                Ok(has_records) => {
                    (failures, connection_error) = (0, None);
                    status.fetches.inc_by(1);
                    fruitless =
                        if has_records || now.elapsed() > wait / 2 { 0 } else { fruitless.saturating_add(1) };
                    if fruitless > MAX_FRUITLESS_FETCHES {
                        sleep(settings.pause(0)).await;
                    }
                }
                Err(error) => {
                    connection = None;
                    self.session.epoch.restart();
                    failures = failures.saturating_add(1);
                    if matches!(failures, 1 | LOGGED_FAILURES)
                        && let Some(suppressed) = telemetry.storage_log.allow()
                    {
                        tracing::warn!(
                            leader = self.leader,
                            suppressed,
                            "cannot fetch replicas; retrying: {error}"
                        );
                    }
                    connection_error = Some(error.to_string());
                    sleep(settings.pause(failures)).await;
                }
            }
        }
    }

    /// Why this fetcher is stuck, once it has been stuck for [`STUCK_AFTER`].
    fn problem(&mut self, connection_error: Option<&String>, now: Instant) -> Option<String> {
        self.partition_error.take_if(|_| !self.session.has_failed(LOGGED_FAILURES));
        let error =
            connection_error.or(self.partition_error.as_ref()).cloned().or_else(|| self.resets.failure());
        self.failing_since = error.as_ref().and(self.failing_since.or(Some(now)));
        let error = error.filter(|_| self.failing_since.is_some_and(|since| now - since >= STUCK_AFTER))?;
        Some(format!("cannot replicate from broker {}: {error}", self.leader))
    }

    fn take_messages(&mut self, mailbox: &Mailbox<Option<Assignment>>) {
        for (key, assignment) in mailbox.take() {
            self.resets.cancel(key);
            let delay = assignment.as_ref().and_then(|it| it.partition.redirection_delay());
            self.succession_ends = self.succession_ends.max(delay.map(|delay| Instant::now() + delay));
            self.session.assign(key, assignment);
            self.resume(key);
        }
        for (key, result) in self.resets.take_results() {
            match result {
                Ok(()) => self.session.set_state(key, State::Fetching),
                Err(failure) => self.fail(key, &failure),
            }
        }
    }

    /// Resumes fetching a partition that is new, was truncated or has become empty. If it needs a new fetch offset, that is
    /// found first.
    fn resume(&mut self, key: Key) {
        let Some(replica) = self.session.get(key) else { return };
        let cause = replica.assignment.reset_cause();
        // An empty replica's log is reset before it fetches, and that reset is repeated until it succeeds.
        replica.is_checked = matches!(cause, Some(Cause::Empty));
        let state = match cause {
            Some(cause) => {
                let assignment = replica.assignment.clone();
                let log_end = assignment.partition.log_end_offset().get();
                self.resets.add(key, Reset { assignment, log_end, cause });
                State::Resetting
            }
            None => State::Fetching,
        };
        self.session.set_state(key, state);
    }

    /// Sends one Fetch request to the leader and processes the response. Returns whether it had records.
    async fn fetch(
        &mut self,
        connection: &mut Option<PeerConnection>,
        changes: Changes,
        max_wait: Duration,
    ) -> Result<bool, PeerError> {
        let Context { settings, membership, peers, .. } = self.context;
        let connection = match connection {
            Some(connection) => connection,
            None => {
                let endpoint = peers.endpoint(self.leader).ok_or(PeerError::UnknownBroker(self.leader))?;
                let dialer = peers.dialer().named(&format!("fetcher-{}", self.number));
                connection.insert(dialer.connect(&endpoint).await?)
            }
        };
        let (watchdog, version) = (Watchdog::default(), request::version(membership.metadata_version()));
        let exchange = async {
            let request =
                ReplicaFetch { settings, broker_epoch: membership.broker_epoch(), max_wait, changes };
            let pending = connection.send(&request, version).await?;
            drop(request);
            self.receive(&mut connection.receive(pending).await?, version, &watchdog).await
        };
        let limit = settings.timeout + max_wait;
        tokio::select! {
            biased;
            result = exchange => result,
            () = watchdog.expired(limit) => Err(PeerError::Timeout(limit)),
        }
    }

    async fn receive(
        &mut self,
        frame: &mut Frame<'_>,
        version: i16,
        watchdog: &Watchdog,
    ) -> Result<bool, PeerError> {
        let Context { intake, throttle, telemetry, .. } = self.context;
        frame.receiver().transport.prefer_buffers();
        let mut stream = ResponseStream::begin(frame, version).await?;
        let mut has_records = false;
        while let Some(header) = stream.next_partition(frame, 0).await? {
            let key = (stream.topic_id, header.index);
            let Some((assignment, position)) = self.session.requested(key) else {
                stream.end_partition(frame, watchdog).await?;
                continue;
            };
            if header.records_bytes > 0
                && throttle.is_throttled(assignment.partition.name().topic(), header.index)
            {
                throttle.record(header.records_bytes as u64);
            }
            let target = Target { assignment, log_end: position.offset };
            let (outcome, appended_bytes) =
                apply(intake, (frame, &stream, watchdog), &header, target).await?;
            telemetry.metrics.replication.bytes_in.inc_by(appended_bytes as u64);
            has_records |= appended_bytes > 0;
            self.note(key, position.offset, outcome, appended_bytes > 0);
        }
        match self.session.epoch.advance(stream.error, stream.session_id) {
            ErrorCode::NONE => Ok(has_records),
            error => Err(PeerError::Protocol(Failure::Refused(error).to_string())),
        }
    }

    fn note(&mut self, key: Key, log_end: i64, outcome: Outcome, is_served: bool) {
        let requests = self.session.requests;
        let Some(replica) = self.session.get(key) else { return };
        if is_served {
            replica.served = requests;
        }
        if replica.lag.is_none() && !matches!(outcome, Outcome::Failed(_)) {
            replica.assignment.partition.confirm_leader(replica.assignment.leader_epoch);
        }
        let state = match outcome {
            Outcome::Followed(lag) => {
                (replica.lag, replica.failures, replica.is_failed) = (Some(lag), 0, false);
                replica.is_checked = true;
                State::Fetching
            }
            Outcome::Truncated => {
                replica.lag = None;
                return self.resume(key);
            }
            Outcome::NeedsReset(is_remote) => {
                (replica.lag, replica.is_checked) = (None, false);
                let cause = if is_remote { Cause::Tiered } else { Cause::OutOfRange };
                self.resets.add(key, Reset { assignment: replica.assignment.clone(), log_end, cause });
                State::Resetting
            }
            Outcome::Failed(failure) => return self.fail(key, &failure),
        };
        self.session.set_state(key, state);
    }

    fn fail(&mut self, key: Key, failure: &Failure) {
        let Context { settings, telemetry, .. } = self.context;
        let Some(replica) = self.session.get(key) else { return };
        replica.failures = replica.failures.saturating_add(1);
        let is_local = matches!(failure, Failure::Halted(StopReason::Storage(_) | StopReason::Batch(_)));
        let is_news = is_local && !replica.is_failed;
        replica.is_failed = is_local;
        let name = replica.assignment.partition.name();
        if replica.failures >= LOGGED_FAILURES {
            self.partition_error = Some(format!("{name}: {failure}"));
        }
        // A paused disk has not failed, and its directory is reported as hung.
        let is_paused = replica.assignment.partition.disk.dir().is_hung();
        match failure {
            Failure::Halted(StopReason::Storage(error)) if is_news && error.is_retriable() && !is_paused => {
                telemetry.storage_failed("replicate", name, error);
            }
            _ if is_news || replica.failures == LOGGED_FAILURES => {
                if let Some(suppressed) = telemetry.storage_log.allow() {
                    tracing::warn!(partition = %name, leader = self.leader, suppressed, "cannot replicate; retrying: {failure}");
                }
            }
            _ => {}
        }
        // After a local error, wait the longest backoff, because each attempt downloads the partition's records again.
        let pause = settings.pause(if is_local { u8::MAX } else { replica.failures });
        self.session.set_state(key, State::DelayedUntil(Instant::now() + pause));
    }
}

/// Applies one partition of the leader's Fetch response, whose `header` has been read. Returns the outcome and the number of
/// bytes that were appended.
pub(super) async fn apply(
    intake: &Intake,
    (frame, stream, watchdog): (&mut Frame<'_>, &ResponseStream, &Watchdog),
    header: &PartitionHeader,
    target: Target<'_>,
) -> Result<(Outcome, usize), FrameError> {
    let mut reader = RecordReader::new(intake, watchdog, target);
    let mut read = Ok(());
    if header.error.is_ok() && header.records_bytes > 0 {
        read = reader.read(frame, header.records_bytes).await;
        if let Err(StopReason::Connection(error)) = read {
            return Err(error);
        }
    }
    let diverging = stream.end_partition(frame, watchdog).await?.diverging_epoch;
    let RecordReader { mut target, appended_bytes, needs_flush, .. } = reader;
    let partition = &*target.assignment.partition;
    if needs_flush {
        let _stopped = watchdog.stop();
        read = read.and(target.blocking(|log| log.flush(now_ms())).await.map(drop));
    }
    let outcome = match (header.error, read, diverging) {
        (ErrorCode::NONE, Err(halt), _) => Err(halt.into()),
        // Moving the follower's log start takes the log's writer lock, and may write a checkpoint.
        (ErrorCode::NONE, Ok(()), None) if header.log_start_offset > partition.log_start_offset().get() => {
            let _stopped = watchdog.stop();
            target.blocking(|_| follow(partition, header)).await.map_err(Failure::from)
        }
        (ErrorCode::NONE, Ok(()), None) => {
            target.change(|_| follow(partition, header)).map_err(Failure::from)
        }
        (ErrorCode::NONE, Ok(()), Some((epoch, end_offset))) => {
            let _stopped = watchdog.stop();
            diverge(&mut target, EpochEnd { epoch, end_offset }).await
        }
        (ErrorCode::OFFSET_OUT_OF_RANGE, ..) => Ok(Outcome::NeedsReset(false)),
        (ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE, ..) => Ok(Outcome::NeedsReset(true)),
        (error, ..) => Err(Failure::Refused(error)),
    };
    Ok((outcome.unwrap_or_else(Outcome::Failed), appended_bytes))
}

/// Advances the follower's high watermark and log start offset to follow those in the leader's Fetch response.
fn follow(partition: &Partition, leader: &PartitionHeader) -> Result<Outcome, StorageError> {
    let log = partition.log();
    let (log_start, log_end) = (log.log_start_offset().get(), log.log_end_offset().get());
    let must_persist = follower::must_persist_log_start(leader.log_start_offset, log.high_watermark().get());
    let high_watermark = follower::high_watermark(log.high_watermark().get(), leader.high_watermark, log_end);
    log.advance_high_watermark(high_watermark);
    let new_start = follower::log_start_offset(log_start, leader.log_start_offset, high_watermark);
    if new_start > log_start {
        // As in Kafka, the new log start offset normally becomes durable with the next periodic checkpoint.
        let _moved = log.move_log_start(new_start)?;
        if must_persist {
            log_start::persist(partition)?;
        }
    }
    Ok(Outcome::Followed(leader.high_watermark.saturating_sub(log_end).max(0) as u64))
}

async fn diverge(target: &mut Target<'_>, leader: EpochEnd) -> Result<Outcome, Failure> {
    let log_end = target.log_end;
    target
        .blocking(|log| {
            let own = log
                .end_offset_for_epoch(leader.epoch)
                .map(|(epoch, end_offset)| EpochEnd { epoch, end_offset });
            let offset = follower::truncation_offset(leader, own, log_end, log.high_watermark().get());
            truncate(log, offset, "it diverges from the leader's log")
        })
        .await?;
    if target.log_end == log_end {
        let EpochEnd { epoch, end_offset } = leader;
        return Err(Failure::Other(format!(
            "the leader's epoch {epoch} ends at {end_offset}, which truncates nothing"
        )));
    }
    Ok(Outcome::Truncated)
}
