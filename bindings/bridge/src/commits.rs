//! The queue of commits. One task sends them in order, and merges those that have waited together into one request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use weir_client::GroupProtocol;
use weir_client::embed::Control;

use crate::events::Events;
use crate::{Dialect, Error, ErrorCode, Event, Kind, Offsets, Result};

/// The most offsets in commits that wait to be sent, or whose results wait for the application.
const MAX_WAITING_OFFSETS: usize = 100_000;
/// The pause before a commit is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Who is told the result of an offset commit.
pub(crate) enum Recipient {
    Nobody,
    Event(u64),
    Caller(oneshot::Sender<Result<()>>),
}

struct Entry {
    offsets: Offsets,
    recipient: Recipient,
    /// The time until which this commit is retried after a temporary failure.
    deadline: Instant,
}

impl Entry {
    fn is_awaited(&self) -> bool {
        Instant::now() < self.deadline
            && !matches!(&self.recipient, Recipient::Caller(sender) if sender.is_closed())
    }
}

pub(crate) struct Commits {
    dialect: Dialect,
    events: Arc<Events>,
    reports_automatic: bool,
    queue: Mutex<Vec<Entry>>,
    queued: Notify,
    /// The total [`weight`] (number of offsets, at least 1 per commit) of the commits that wait to be sent or whose results
    /// the application has not taken yet.
    waiting: AtomicUsize,
    progress: watch::Sender<Progress>,
    pub(crate) succeeded: AtomicU64,
}

#[derive(Default)]
struct Progress {
    submitted: u64,
    ended: u64,
    /// The time at which a running `unsubscribe` or `close` stops waiting for commits.
    deadline: Option<Instant>,
}

fn weight(offsets: &Offsets) -> usize {
    offsets.len().max(1)
}

fn have_same_partitions(entries: &[Entry]) -> bool {
    entries.windows(2).all(|pair| pair[0].offsets.keys().eq(pair[1].offsets.keys()))
}

/// Whether a commit failed because the coordinator could not be found or reached. The coordinator's own refusal names a topic.
fn lacks_coordinator(error: &Error) -> bool {
    matches!(error.kind, Kind::Connection | Kind::Timeout)
        || error.code == Some(ErrorCode::COORDINATOR_NOT_AVAILABLE) && error.topic.is_none()
}

impl Commits {
    pub(crate) fn new(dialect: Dialect, events: Arc<Events>, reports_automatic: bool) -> Self {
        Self {
            dialect,
            events,
            reports_automatic,
            queue: Mutex::default(),
            queued: Notify::new(),
            waiting: AtomicUsize::new(0),
            progress: watch::Sender::default(),
            succeeded: AtomicU64::new(0),
        }
    }

    pub(crate) fn submit(&self, offsets: Offsets, recipient: Recipient, deadline: Instant) -> Result<()> {
        if let Some((id, next)) = offsets.iter().find(|(_, next)| next.offset < 0) {
            let message = format!("cannot commit the negative offset {} for {id}", next.offset);
            return Err(Error::new(Kind::InvalidArgument, message));
        }
        let mut queue = self.queue.lock();
        if let (
            Some(Entry { offsets: earlier, recipient: Recipient::Nobody, deadline: until }),
            Recipient::Nobody,
        ) = (queue.last_mut(), &recipient)
            && offsets.keys().all(|id| earlier.contains_key(id))
        {
            earlier.extend(offsets);
            *until = deadline;
            return Ok(());
        }
        if self.waiting.load(Ordering::Relaxed) >= MAX_WAITING_OFFSETS {
            let message = format!(
                "cannot commit: {MAX_WAITING_OFFSETS} offsets of earlier commits wait for the coordinator or for a poll; commit \
                 less often"
            );
            return Err(Error::new(Kind::QueueFull, message));
        }
        self.waiting.fetch_add(weight(&offsets), Ordering::Relaxed);
        queue.push(Entry { offsets, recipient, deadline });
        self.progress.send_modify(|progress| progress.submitted += 1);
        self.queued.notify_one();
        Ok(())
    }

    /// Reports the result of an automatic commit to the application, unless the queue of commit results is half full. The
    /// other half is left for the application's own commits.
    pub(crate) fn report_automatic(&self, offsets: Offsets, error: Option<Error>) {
        if self.reports_automatic && self.waiting.load(Ordering::Relaxed) < MAX_WAITING_OFFSETS / 2 {
            self.waiting.fetch_add(weight(&offsets), Ordering::Relaxed);
            self.events.tell(Event::Committed { id: None, offsets, error });
        }
    }

    /// Frees the queue capacity of a commit of `offsets`, once the application has taken its result.
    pub(crate) fn release(&self, offsets: &Offsets) {
        self.waiting.fetch_sub(weight(offsets), Ordering::Relaxed);
    }

    pub(crate) fn set_deadline(&self, deadline: Option<Instant>) {
        self.progress.send_modify(|progress| progress.deadline = deadline);
    }

    /// Completes when the commits submitted so far have ended, or at the deadline of a running `unsubscribe` or `close`.
    pub(crate) async fn flush(&self) {
        let mut progress = self.progress.subscribe();
        let submitted = progress.borrow().submitted;
        let deadline = progress.wait_for(|now| now.ended >= submitted || now.deadline.is_some()).await;
        let Some(deadline) = deadline.ok().and_then(|now| now.deadline) else { return };
        tokio::select! {
            biased;
            _ = progress.wait_for(|now| now.ended >= submitted) => {}
            () = sleep_until(deadline) => {}
        }
    }

    pub(crate) async fn run(self: Arc<Self>, control: Control) {
        loop {
            self.queued.notified().await;
            let entries = std::mem::take(&mut *self.queue.lock());
            for entry in self.send(&control, entries).await {
                self.send(&control, vec![entry]).await;
            }
        }
    }

    /// Sends the queued commits in `entries` as one request, and reports their results. Returns any commits that must be
    /// resent one by one, so that one commit's invalid topic or metadata does not fail the others.
    async fn send(&self, control: &Control, mut entries: Vec<Entry>) -> Vec<Entry> {
        while !entries.is_empty() {
            let mut offsets = Offsets::new();
            entries.iter().for_each(|entry| offsets.extend(entry.offsets.clone()));
            let Err(error) = control.try_commit(&offsets).await.map_err(Error::from) else {
                self.succeeded.fetch_add(u64::from(!offsets.is_empty()), Ordering::Relaxed);
                entries.drain(..).for_each(|entry| self.end(entry, Ok(())));
                break;
            };
            // With the consumer protocol, Java keeps every commit until it has a coordinator, or the consumer leaves.
            if self.dialect == Dialect::Java
                && control.group_protocol() == GroupProtocol::Consumer
                && lacks_coordinator(&error)
            {
                if self.progress.borrow().deadline.is_some() {
                    let message =
                        format!("the consumer left its group without reaching the coordinator: {error}");
                    for entry in entries.extract_if(.., |entry| !entry.is_awaited()) {
                        self.end(entry, Err(Error::new(Kind::CommitFailed, message.clone())));
                    }
                }
                if !entries.is_empty() {
                    sleep(RETRY_PAUSE).await;
                }
                continue;
            }
            let (is_specific, may_retry) = match error.code {
                Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                    (!have_same_partitions(&entries), self.dialect == Dialect::Java)
                }
                _ if error.is_retriable => (false, true),
                // librdkafka reports a failed login to `error_cb`, and its commits go on waiting for the coordinator.
                _ if matches!(error.kind, Kind::Authentication | Kind::Tls) => {
                    (false, self.dialect == Dialect::Librdkafka)
                }
                _ => (error.kind == Kind::InvalidArgument || error.topic.is_some(), false),
            };
            if is_specific && entries.len() > 1 {
                break;
            }
            if may_retry && entries.iter().any(Entry::is_awaited) {
                sleep(RETRY_PAUSE).await;
            }
            for entry in entries.extract_if(.., |entry| !(may_retry && entry.is_awaited())) {
                let is_single_attempt =
                    self.dialect == Dialect::Java && !matches!(entry.recipient, Recipient::Caller(_));
                let error = match may_retry && !is_single_attempt {
                    true => Error::new(Kind::Timeout, format!("committing offsets timed out: {error}")),
                    false => error.clone(),
                };
                self.end(entry, Err(error));
            }
        }
        entries
    }

    fn end(&self, Entry { offsets, recipient, .. }: Entry, result: Result<()>) {
        match recipient {
            Recipient::Event(id) => {
                self.events.tell(Event::Committed { id: Some(id), offsets, error: result.err() })
            }
            Recipient::Caller(sender) => {
                self.release(&offsets);
                // Count the commit as ended before waking its caller, so that a callback that has committed finds the queue
                // flushed.
                self.progress.send_modify(|progress| progress.ended += 1);
                let _ = sender.send(result);
                return;
            }
            Recipient::Nobody => {
                self.release(&offsets);
                if let Err(error) = result {
                    tracing::warn!(%error, "an asynchronous commit failed");
                }
            }
        }
        self.progress.send_modify(|progress| progress.ended += 1);
    }
}
