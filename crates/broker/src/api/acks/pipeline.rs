//! A connection's delayed produce responses, sent in order by a task that exists only while there are any.
//!
//! Invariant: the connection's own task sends nothing while the pipeline is busy.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_budget::Budget;
use weir_net::{ConnectionState, Receiver, Transport};
use weir_protocol::messages::ApiKey;

use super::DelayedProduce;
use crate::broker::Broker;
use crate::net::Holding;
use crate::runtime::task::Task;

/// Responses that one connection may have outstanding. Idempotent producers need 5; librdkafka sends a request for each
/// partition.
const MAX_RESPONSES: u16 = 64;
/// How long a connection reads on after a batch without a producer id that awaits its replicas. If the leader changes, all that
/// it has appended meanwhile is stored twice.
const READ_AHEAD: Duration = Duration::from_millis(20);
/// The same limit in requests, for a burst. It is the default `max.in.flight.requests.per.connection` of Java's producer.
const READ_AHEAD_REQUESTS: u16 = 5;
/// How long responses are still sent after the peer's last request, for a client that has closed only its sending side.
const LINGER: Duration = Duration::from_secs(5);

/// A connection's queue of delayed produce responses. Dropping it discards the outstanding responses.
#[derive(Default)]
pub(in crate::api) struct Pipeline(Option<Arc<Shared>>);

impl Drop for Pipeline {
    fn drop(&mut self) {
        drop(self.0.as_ref().and_then(|shared| shared.queue.lock().task.take()));
    }
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    sent: Notify,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Box<DelayedProduce>>,
    /// The number of unsent Produce responses: those in the queue plus those that the sending task has taken. That task ends
    /// when this reaches 0.
    unsent: u16,
    /// The connection resumes reading once at most this many responses are unsent.
    resume_at: u16,
    /// [`DelayedProduce::risks_duplicates_since`] of the oldest unsent response.
    risks_duplicates_since: Option<ShortInstant>,
    /// The task that sends the delayed responses. It is removed with the last response, so that an idle connection keeps no
    /// memory for it.
    task: Option<Task>,
}

/// An [`Instant`] in four bytes, because the queue is part of every connection's charge. It counts odd milliseconds, and wraps.
#[derive(Clone, Copy)]
struct ShortInstant(NonZeroU32);

impl ShortInstant {
    fn of(instant: Instant) -> Self {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self(NonZeroU32::MIN | instant.saturating_duration_since(*ORIGIN).as_millis() as u32)
    }

    fn elapsed(self) -> Duration {
        Duration::from_millis(Self::of(Instant::now()).0.get().wrapping_sub(self.0.get()).into())
    }
}

impl Pipeline {
    /// The size of the shared queue of delayed responses, with its reference counts. It outlives the sending task.
    #[cfg(test)]
    pub(in crate::api) const REMAINDER_BYTES: usize = size_of::<Shared>() + 16;

    /// Whether the connection has delayed responses outstanding. Also frees what an ended response task left.
    #[inline]
    pub(in crate::api) fn is_busy(&mut self) -> bool {
        self.0.take_if(|shared| shared.queue.lock().unsent == 0);
        self.0.is_some()
    }

    /// Whether the next Produce request must wait for the outstanding responses: see [`READ_AHEAD`].
    pub(in crate::api) fn is_late(&self) -> bool {
        let since = self.0.as_ref().and_then(|shared| shared.queue.lock().risks_duplicates_since);
        since.is_some_and(|since| since.elapsed() >= READ_AHEAD)
    }

    /// Queues a delayed Produce response. It is sent once it is complete and all earlier responses are sent.
    pub(in crate::api) fn push(
        &mut self,
        broker: &Arc<Broker>,
        receiver: &Receiver,
        delayed: Box<DelayedProduce>,
    ) {
        let risks_duplicates_since = delayed.risks_duplicates_since().map(ShortInstant::of);
        let most = if risks_duplicates_since.is_some() { READ_AHEAD_REQUESTS } else { MAX_RESPONSES };
        let resume_at =
            if delayed.occupies_replies() { 0 } else { depth(&broker.memory.budgets.streams).min(most) - 1 };
        if let Some(shared) = &self.0 {
            let mut queue = shared.queue.lock();
            if queue.unsent > 0 {
                queue.unsent += 1;
                queue.resume_at = resume_at;
                return queue.waiting.push_back(delayed);
            }
        }
        let queue = Mutex::new(Queue {
            waiting: VecDeque::new(),
            unsent: 1,
            resume_at,
            risks_duplicates_since,
            task: None,
        });
        let shared = Arc::new(Shared { queue, sent: Notify::new() });
        let responder = Responder {
            broker: Arc::clone(broker),
            transport: Arc::clone(&receiver.transport),
            state: Arc::clone(&receiver.state),
            shared: Arc::clone(&shared),
        };
        let task = Task::spawn(responder.run(delayed));
        let mut queue = self.0.insert(shared).queue.lock();
        if queue.unsent > 0 {
            queue.task = Some(task);
        }
    }

    /// Waits until the connection may read another request.
    pub(in crate::api) async fn ready(&self) {
        let Some(shared) = &self.0 else { return };
        while shared.is_full() {
            shared.sent.notified().await;
        }
    }

    /// Makes [`Pipeline::ready`] wait until all responses are sent.
    pub(in crate::api) fn drain(&self) -> impl Future<Output = ()> {
        if let Some(shared) = &self.0 {
            shared.queue.lock().resume_at = 0;
        }
        self.ready()
    }

    /// Waits briefly for the outstanding responses of a closing connection to be sent.
    pub(in crate::api) async fn linger(&self) {
        let _ = tokio::time::timeout(LINGER, self.drain()).await;
    }
}

/// How many produce responses a connection may have outstanding. Once half of the `streams` budget is used it is one, so
/// that the producers of a stalled partition leave memory for the others.
fn depth(streams: &Budget) -> u16 {
    if streams.stays_within(0, streams.limit() / 2) && !streams.is_contended() { MAX_RESPONSES } else { 1 }
}

impl Shared {
    fn is_full(&self) -> bool {
        let queue = self.queue.lock();
        queue.unsent > queue.resume_at
    }

    fn take(&self) -> Option<Box<DelayedProduce>> {
        self.queue.lock().waiting.pop_front()
    }

    /// Counts a delayed Produce response as sent, and returns the next one. `taken` is that next response if the sending
    /// task has already removed it from the queue.
    fn advance(&self, taken: Option<Box<DelayedProduce>>) -> Option<Box<DelayedProduce>> {
        let mut queue = self.queue.lock();
        queue.unsent -= 1;
        if queue.unsent == 0 {
            queue.task = None;
        }
        let next = taken.or_else(|| queue.waiting.pop_front());
        queue.risks_duplicates_since =
            next.as_ref().and_then(|next| next.risks_duplicates_since()).map(ShortInstant::of);
        if next.is_none() {
            queue.waiting = VecDeque::new();
        }
        let resumes = queue.unsent == queue.resume_at;
        drop(queue);
        if resumes {
            self.sent.notify_one();
        }
        next
    }
}

/// The task that sends a connection's delayed Produce responses.
struct Responder {
    broker: Arc<Broker>,
    transport: Arc<Transport>,
    state: Arc<ConnectionState>,
    shared: Arc<Shared>,
}

impl Responder {
    async fn run(self, first: Box<DelayedProduce>) {
        let mut next = Some(first);
        while let Some(mut current) = next {
            current.complete(&self.broker, self.state.listener).await;
            next = self.shared.take();
            // One follower fetch often commits several Produce requests, so send their responses in one packet if the next
            // is ready too.
            let more = next.as_mut().is_some_and(|next| next.settle());
            let began = Instant::now();
            let owes_progress = self.state.holds(Holding::Acks);
            let sent = self.transport.send_bytes(&self.state, current.response.bytes(), more).await;
            drop(owes_progress);
            current.took.send_us = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
            let apis = &self.broker.telemetry.metrics.apis;
            apis.responded(ApiKey::Produce, current.response.first_error);
            apis.ended(ApiKey::Produce, sent.is_ok().then_some(current.took));
            if let Err(error) = sent {
                tracing::debug!(connection = self.state.id, peer = %self.state.peer, "connection closed: {error}");
                return self.broker.network.registry.close(self.state.id);
            }
            drop(current);
            next = self.shared.advance(next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::acks::DELAYED_BYTES;
    use crate::api::acks::delayed::{BATCH_BYTES, FREE_BATCHES};
    use crate::api::context::{CLIENT_ID_BYTES, RequestContext};
    use crate::api::response::FREE_RESPONSE_BYTES;
    use crate::runtime::task::task_bytes;

    #[test]
    fn a_delayed_response_and_its_task_fit_in_their_lease() {
        fn size_of_task<A, B, F>(_: fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        // The memory leased for a delayed response must also cover the sending task's waker, the response's queue entry, and
        // the timer of a closing connection.
        const OTHERWISE_BYTES: usize = 64 + 32 + 256;
        let sum = task_bytes(size_of_task(Responder::run))
            + size_of::<tokio::time::Sleep>()
            + size_of::<DelayedProduce>()
            + FREE_RESPONSE_BYTES
            + FREE_BATCHES * BATCH_BYTES
            + Pipeline::REMAINDER_BYTES
            + OTHERWISE_BYTES;
        assert!(sum as u64 <= DELAYED_BYTES, "{sum}");
    }

    #[test]
    fn an_ended_task_keeps_less_than_a_request_context() {
        let (kept, context) = (Pipeline::REMAINDER_BYTES, size_of::<RequestContext>() + CLIENT_ID_BYTES);
        assert!(kept <= context, "{kept} > {context}");
    }
}
