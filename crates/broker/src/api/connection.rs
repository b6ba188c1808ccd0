//! One connection: frames in, responses out, in order.
//!
//! Method: one task reads a frame's size and header, streams a produce request through its handler, receives any
//! other request whole under a lease, and sends the response before it looks at the next frame, as Kafka does. Only produce
//! requests are read while earlier ones wait for replication or a sync (`acks`).
//! Invariants: a handler's future is on the heap only while it runs, so an idle connection costs its task, its socket
//! and nothing else; what waits for the peer beyond the plan's charge of a connection holds a lease.
//!
//! A stalled connection is closed by shutting down its read side (`ConnectionState::give_up`), not by aborting its
//! task, so a request that has arrived completely still gets its response.
#![expect(
    clippy::manual_async_fn,
    reason = "the future of an `async fn` holds its arguments twice, in every connection"
)]

mod header;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Instant;

use weir_budget::{Holder, Lease};
use weir_net::{ConnectionState, Frame, ReceiveError, Receiver, SMALL_BYTES, Transport};
use weir_protocol::messages::{ApiKey, ErrorCode};

use self::header::Header;
use super::acks::{DELAYED_BYTES, DelayedProduce, Pipeline};
use super::context::{FIXED_HEADER_BYTES, RequestContext};
use super::error::ConnectionError;
use super::login::{self, Session};
use super::outcome::Handling;
use super::sizes;
use super::stale_metadata::delay_refusal;
use super::table::{Api, Buffered, Handler};
use super::throttle::{Throttle, mute};
use crate::api::handlers::{k00_produce, k18_api_versions};
use crate::api::request::{Request, lease_bytes};
use crate::api::response::{FREE_RESPONSE_BYTES, Response};
use crate::broker::Broker;
use crate::net::Holding;
use crate::net::registry::Registered;
use crate::runtime::lease_or_retry;
use crate::security::sasl::Login;
use crate::telemetry::metrics::RequestTimes;

/// An upper bound on the size of the future that receives a produce request. A test compares it with the real size.
const PRODUCE_FUTURE_BYTES: usize = 1632;
/// Bytes leased for a produce request while it is received, excluding its batches: its future and the start of its response.
const STREAM_BYTES: u64 = (PRODUCE_FUTURE_BYTES + sizes::HEAP_BYTES + FREE_RESPONSE_BYTES) as u64;

/// What a connection's task owns. Fields are dropped in this order, so the connection stays counted until everything else is freed.
struct Connection {
    pipeline: Pipeline,
    receiver: Receiver,
    broker: Arc<Broker>,
    registered: Registered,
}

/// Serves a connection until it ends.
pub(crate) fn serve(
    broker: Arc<Broker>,
    registered: Registered,
    transport: Transport,
) -> impl Future<Output = ()> + Send {
    let (windows, pool) = (broker.memory.budgets.windows.clone(), broker.memory.window_pool.clone());
    let receiver = Receiver::new(transport, Arc::clone(&registered.state), windows, pool);
    let is_tls = broker.listener_protocol(registered.state.listener).uses_tls();
    // Count the connection as a SASL login in progress now, before the next connection is admitted. A TLS connection is not
    // counted yet, because TLS handshakes have their own limit.
    let mut login = if is_tls { None } else { begin_login(&broker, &registered.state) };
    let mut connection = Connection { pipeline: Pipeline::default(), receiver, broker, registered };
    async move {
        let Connection { pipeline, receiver, broker, registered } = &mut connection;
        if is_tls {
            let tls = broker.security.tls.as_ref().expect("a TLS listener's stores are loaded at startup");
            if !Box::pin(tls.handshake(receiver, &broker.network.registry, &broker.telemetry)).await {
                return;
            }
            login = begin_login(broker, &registered.state);
        }
        if let Err(error) = run(broker, receiver, pipeline, login).await {
            note_end(broker, &registered.state, error);
        }
        if pipeline.is_busy() {
            Box::pin(pipeline.linger()).await;
        }
    }
}

fn begin_login(broker: &Broker, state: &ConnectionState) -> Option<Box<Login>> {
    broker
        .security
        .sasl
        .listener(state.listener)
        .map(|_| Box::new(broker.security.sasl.logins.begin(state.id)))
}

/// Logs why a connection ends.
fn note_end(broker: &Broker, state: &ConnectionState, error: ConnectionError) {
    match error {
        ConnectionError::Receive(_) | ConnectionError::Io(_) | ConnectionError::Refused => {
            tracing::debug!(connection = state.id, peer = %state.peer, "connection closed: {error}");
        }
        ConnectionError::Records { .. } => {
            broker.telemetry.read_failed(&error);
            if let Some(suppressed) = broker.telemetry.storage_log.allow() {
                tracing::error!(connection = state.id, peer = %state.peer, suppressed, "closing the connection: {error}");
            }
        }
        ConnectionError::Encode(_) | ConnectionError::ResponseChanged(_) => {
            // A client can make the encoding of a response fail, with strings that an error message repeats. This log line
            // is therefore rate-limited like those of other client errors.
            if let Some(suppressed) = broker.telemetry.client_log.allow() {
                tracing::error!(
                    connection = state.id, peer = %state.peer, suppressed,
                    "closing the connection: {error}",
                );
            }
        }
        error @ (ConnectionError::FrameSize { .. } | ConnectionError::Budget(_)) => {
            let property = match error {
                ConnectionError::FrameSize { .. } => "socket.request.max.bytes",
                _ => "memory.budget.bytes",
            };
            let (id, peer) = (state.id, state.peer);
            broker
                .telemetry
                .limit_reached(property, &format_args!("closing connection {id} from {peer}: {error}"));
        }
        error => {
            if matches!(error, ConnectionError::Foreign(_)) {
                broker.telemetry.metrics.foreign_protocols.inc();
            }
            if let Some(suppressed) = broker.telemetry.client_log.allow() {
                let listener = broker.listener_name(state.listener);
                tracing::warn!(
                    connection = state.id, peer = %state.peer, listener, suppressed,
                    "closing the connection: {error}",
                );
            }
        }
    }
}

/// The request loop. Returns when the peer closes between two frames. This future is the memory cost of an idle connection: anything
/// larger is boxed while it runs, and is leased if it waits for the peer.
fn run<'a>(
    broker: &'a Arc<Broker>,
    receiver: &'a mut Receiver,
    pipeline: &'a mut Pipeline,
    login: Option<Box<Login>>,
) -> impl Future<Output = Result<(), ConnectionError>> {
    let mut is_first = login.is_none();
    let mut requests =
        Requests { broker, receiver, pipeline, throttle: Throttle::default(), session: None, context: None };
    async move {
        requests.log_in(login).await?;
        loop {
            requests.pause_for_quota().await;
            let Some(header) = Header::read(requests.broker, requests.receiver, is_first).await? else {
                return Ok(());
            };
            is_first = false;
            requests.await_earlier_responses(&header).await;
            if requests.begins_new_login(&header)? {
                requests.log_in_again(&header).await?;
            } else if header.has_supported_version() {
                requests.serve(&header).await?;
            } else {
                requests.list_versions(&header).await?;
            }
        }
    }
}

/// What the request loop keeps from one request to the next. Its methods are the steps of [`run`].
struct Requests<'a> {
    broker: &'a Arc<Broker>,
    receiver: &'a mut Receiver,
    pipeline: &'a mut Pipeline,
    throttle: Throttle,
    /// The SASL session, if it expires.
    session: Option<Session>,
    /// The context of the last request. It is part of the connection's charge.
    context: Option<Arc<RequestContext>>,
}

impl Requests<'_> {
    async fn log_in(&mut self, login: Option<Box<Login>>) -> Result<(), ConnectionError> {
        if let Some(login) = login {
            self.session = login::authenticate(self.broker, self.receiver, login, None).await?;
        }
        Ok(())
    }

    async fn pause_for_quota(&mut self) {
        if let Some(delay_ms) = self.throttle.due(self.receiver) {
            self.context = None;
            Box::pin(mute(self.receiver, delay_ms)).await;
        }
    }

    /// Only a Produce request may be read while earlier ones wait for replication or a sync.
    async fn await_earlier_responses(&mut self, header: &Header) {
        if header.api.key == ApiKey::Produce && self.broker.lifecycle.is_draining.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        if self.pipeline.is_busy() && (header.api.key != ApiKey::Produce || self.pipeline.is_late()) {
            self.pipeline.drain().await;
        }
    }

    fn begins_new_login(&self, header: &Header) -> Result<bool, ConnectionError> {
        self.session.map_or(Ok(false), |it| it.is_renewed_by(header.api.key, self.broker, self.receiver))
    }

    async fn log_in_again(&mut self, header: &Header) -> Result<(), ConnectionError> {
        let login = Box::new(self.broker.security.sasl.logins.resume(self.receiver.state.id));
        let renewal = self.session.map(|old| (old, header.size));
        self.session = login::authenticate(self.broker, self.receiver, login, renewal).await?;
        Ok(())
    }

    /// An unknown version of ApiVersions may have any header and body. The response lists the known versions.
    async fn list_versions(&mut self, header: &Header) -> Result<(), ConnectionError> {
        self.receiver.skip(header.size).await?;
        let response = k18_api_versions::unsupported_version(self.broker, header.correlation_id)?;
        send_response(self.broker, self.receiver, header.api.key, Some(response)).await
    }

    /// Receives the rest of a request, and responds to it.
    fn serve(&mut self, header: &Header) -> impl Future<Output = Result<(), ConnectionError>> {
        async move {
            let context = header.read_context(self.receiver, &mut self.context).await?;
            self.broker.telemetry.metrics.apis.began(header.api.key, header.version);
            self.throttle.begin(self.broker, context);
            let (receiver, throttle) = (&mut *self.receiver, &mut self.throttle);
            let took = match &header.api.handler {
                Handler::Produce => {
                    serve_produce(self.broker, receiver, self.pipeline, context, header.size, throttle).await
                }
                Handler::Buffered(handler) => serve_request(
                    self.broker,
                    receiver,
                    (header.api, handler),
                    context,
                    header.size,
                    throttle,
                )
                .await
                .map(Some),
            };
            // A delayed response is counted when it is sent.
            let Some(took) = took.transpose() else { return Ok(()) };
            self.broker.telemetry.metrics.apis.ended(header.api.key, took.as_ref().ok().copied());
            took.map(drop)
        }
    }
}

/// Receives a Produce request of `size` bytes, and responds to it. Returns `None` if the response is delayed, and so is sent
/// later by the connection's response task.
fn serve_produce(
    broker: &Arc<Broker>,
    receiver: &mut Receiver,
    pipeline: &mut Pipeline,
    context: &RequestContext,
    size: usize,
    throttle: &mut Throttle,
) -> impl Future<Output = Result<Option<RequestTimes>, ConnectionError>> {
    async move {
        let mut began = Instant::now();
        // A request that has arrived in full never waits for the peer between its batches.
        let stream_bytes = if receiver.available().len() >= size { 0 } else { STREAM_BYTES };
        let holder = Holder::new("produce", receiver.state.id);
        let lease = broker.memory.budgets.streams.lease(stream_bytes + DELAYED_BYTES, holder).await?;
        let (response, mut delayed) =
            throttle.timed(Box::pin(stream(broker, receiver, context, size, lease))).await?;
        let response = throttle.charge(broker, (context.api, context.version), size, response);
        receiver.release_if_empty();
        // The time in which batches waited for their admission counts as time in the request queue.
        let queue_us = receiver.state.take_waited_us();
        let took = RequestTimes {
            queue_us,
            local_us: lap(&mut began).saturating_sub(queue_us),
            ..RequestTimes::default()
        };
        match response {
            Some(response) if delayed.must_wait() || response.first_error.is_some() || pipeline.is_busy() => {
                delayed.begin(broker, response, took);
                pipeline.push(broker, receiver, delayed);
            }
            response => {
                drop(delayed);
                throttle.timed(send_response(broker, receiver, ApiKey::Produce, response)).await?;
                return Ok(Some(RequestTimes { send_us: lap(&mut began), ..took }));
            }
        }
        pipeline.ready().await;
        Ok(None)
    }
}

/// Streams a Produce request. `lease` has the memory that it needs in addition to its batches, of which the delayed response
/// keeps a part.
async fn stream(
    broker: &Arc<Broker>,
    receiver: &mut Receiver,
    context: &RequestContext,
    size: usize,
    lease: Lease,
) -> Result<(Option<Response>, Box<DelayedProduce>), ConnectionError> {
    let (own, rest) = match lease {
        mut lease if lease.bytes() > DELAYED_BYTES => (lease.split(DELAYED_BYTES), Some(lease)),
        whole => (whole, None),
    };
    let mut delayed = DelayedProduce::new(context.header(), own);
    let _owes_progress = rest.is_some().then(|| receiver.state.holds(Holding::Stream));
    receiver.consume(FIXED_HEADER_BYTES);
    let frame = Frame::new(receiver, size - FIXED_HEADER_BYTES);
    let response = k00_produce::stream(broker, context, frame, &mut delayed).await?;
    Ok((response, delayed))
}

/// Receives a request of `api` in a frame of `size` bytes, and responds to it.
fn serve_request(
    broker: &Arc<Broker>,
    receiver: &mut Receiver,
    (api, handler): (&Api, &Buffered),
    context: &Arc<RequestContext>,
    size: usize,
    throttle: &mut Throttle,
) -> impl Future<Output = Result<RequestTimes, ConnectionError>> {
    async move {
        let (mut began, version) = (Instant::now(), context.version);
        let is_replication = context.is_from_fetcher(broker);
        let share = match size {
            _ if is_replication => &broker.memory.budgets.replication,
            ..=SMALL_BYTES => &broker.memory.budgets.small,
            _ => &broker.memory.budgets.control,
        };
        let lease = lease_or_retry(
            share,
            lease_bytes(api.decode_factor, size),
            Holder::new(api.key.name(), receiver.state.id),
        )
        .await
        .inspect_err(|_| sizes::note_request(broker, context, size, false))?;
        sizes::note_request(broker, context, size, true);
        let (context, body) = if size <= SMALL_BYTES {
            let frame = &receiver.available()[..size];
            let (context, start) = context.finish_header(frame)?;
            let body = frame[start..].to_vec();
            receiver.consume(size);
            (context, body)
        } else {
            Box::pin(receive_body(receiver, context, size, is_replication)).await?
        };
        receiver.release_if_empty();
        let queue_us = lap(&mut began);
        let handling = handler.handle(Request::new(Arc::clone(broker), context, body, lease, is_replication));
        let handling = delay_refusal(broker, receiver.state.id, handling);
        let response =
            throttle.timed(unless_disconnected(handling, api.is_delayed.then_some(receiver))).await?;
        let response = throttle.charge(broker, (api.key, version), size, response);
        receiver.state.active();
        let remote_us = receiver.state.take_waited_us();
        let local_us = lap(&mut began).saturating_sub(remote_us);
        // Follower fetches are exempt from client quotas; consumer fetches are not.
        let is_follower = response.as_ref().is_some_and(|response| response.is_unmetered);
        throttle.timed(send_response(broker, receiver, api.key, response)).await?;
        let took = RequestTimes { queue_us, local_us, remote_us, send_us: lap(&mut began) };
        if api.key == ApiKey::Fetch && broker.role.is_member() {
            broker.telemetry.metrics.apis.fetch_ended(is_follower, version, took);
        }
        Ok(took)
    }
}

/// Waits for the handler, unless the peer of `watched` disconnects first.
fn unless_disconnected(
    mut handling: Handling,
    watched: Option<&Receiver>,
) -> impl Future<Output = Result<Option<Response>, ConnectionError>> + Unpin {
    let mut gone = None;
    // The handler is polled first, so that an immediate response needs no poll of the socket.
    std::future::poll_fn(move |context| match (handling.as_mut().poll(context), watched) {
        (Poll::Pending, Some(receiver)) => {
            let gone = gone.get_or_insert_with(|| Box::pin(receiver.peer_gone()));
            gone.as_mut().poll(context).map(|()| Err(ReceiveError::Closed.into()))
        }
        (response, _) => response,
    })
}

/// Returns the microseconds from `since` until now, and sets it to now.
fn lap(since: &mut Instant) -> u32 {
    let before = std::mem::replace(since, Instant::now());
    u32::try_from(since.duration_since(before).as_micros()).unwrap_or(u32::MAX)
}

/// The name of the broker property whose limit causes this error code.
fn limit_behind(api: ApiKey, code: i16) -> Option<&'static str> {
    match (api, ErrorCode(code)) {
        (ApiKey::JoinGroup, ErrorCode::GROUP_MAX_SIZE_REACHED) => Some("group.max.size"),
        (ApiKey::OffsetCommit, ErrorCode::OFFSET_METADATA_TOO_LARGE) => Some("offset.metadata.max.bytes"),
        _ => None,
    }
}

/// Sends a response, and counts its first error in the metrics. Not an `async fn`, whose future would make every
/// connection's task larger by the response.
fn send_response<'a>(
    broker: &Broker,
    receiver: &'a Receiver,
    api: ApiKey,
    response: Option<Response>,
) -> impl Future<Output = Result<(), ConnectionError>> + Unpin + use<'a> {
    let begin = |mut response: Response| -> Result<_, ConnectionError> {
        note_response(broker, receiver, api, response.first_error);
        if response.try_send(receiver)? {
            if api == ApiKey::Fetch {
                broker.replicas.appender.tails.keep_buffer(response.into_buffer());
            }
            return Ok(None);
        }
        let lease = response.lease_to_wait(&broker.memory.budgets.replies, receiver.state.id)?;
        Ok(Some(Box::pin(response.send(receiver, lease))))
    };
    let mut rest: Result<_, Option<ConnectionError>> = response.map_or(Ok(None), begin).map_err(Some);
    std::future::poll_fn(move |context| match &mut rest {
        Ok(Some(sending)) => sending.as_mut().poll(context),
        Ok(None) => Poll::Ready(Ok(())),
        Err(error) => Poll::Ready(error.take().map_or(Ok(()), Err)),
    })
}

fn note_response(broker: &Broker, receiver: &Receiver, api: ApiKey, first_error: Option<i16>) {
    broker.telemetry.metrics.apis.responded(api, first_error);
    if let Some(property) = first_error.and_then(|code| limit_behind(api, code)) {
        let (id, peer) = (receiver.state.id, receiver.state.peer);
        let what = format_args!("rejected a {} request from {peer} on connection {id}", api.name());
        broker.telemetry.limit_reached(property, &what);
    }
}

/// Receives a request whose memory is leased, and returns its complete context and its body.
async fn receive_body(
    receiver: &mut Receiver,
    context: &Arc<RequestContext>,
    size: usize,
    is_replication: bool,
) -> Result<(Arc<RequestContext>, Vec<u8>), ConnectionError> {
    let _owes_progress =
        receiver.state.holds(if is_replication { Holding::Replication } else { Holding::Control });
    let mut frame = Vec::new();
    receiver.read_into(&mut frame, size).await?;
    let (context, start) = context.finish_header(&frame)?;
    frame.drain(..start);
    Ok((context, frame))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_task<A, B, C, F>(_: impl Fn(A, B, C) -> F) -> usize {
        size_of::<F>()
    }

    fn size_of_stream<'a, F>(
        _: impl Fn(&'a Arc<Broker>, &'a mut Receiver, &'a RequestContext, usize, Lease) -> F,
    ) -> usize {
        size_of::<F>()
    }

    fn size_of_wait<'a, F>(_: impl Fn(&'a Receiver) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_connection_fits_in_its_charge() {
        // The runtime allocates a socket registration. The broker allocates the connection state and a registry entry.
        const RUNTIME_BYTES: usize = 256;
        const STATE_BYTES: usize = size_of::<ConnectionState>() + 16 + 64 + size_of::<Transport>() + 16;
        let task = crate::runtime::task::task_bytes(size_of_task(serve));
        let sum = task
            + RUNTIME_BYTES
            + STATE_BYTES
            + Pipeline::REMAINDER_BYTES
            + SMALL_BYTES
            + (16 + size_of::<RequestContext>())
            + crate::api::context::CLIENT_ID_BYTES;
        assert!(sum as u64 <= crate::plan::CONNECTION_BYTES, "task {task}, sum {sum}");
    }

    #[test]
    fn a_produce_request_between_batches_fits_in_its_lease() {
        let stream = size_of_stream(stream);
        assert!(stream <= PRODUCE_FUTURE_BYTES, "{stream}");
    }

    #[test]
    fn a_member_that_waits_is_charged_with_the_look_at_its_peer_too() {
        let wait = size_of_wait(Receiver::peer_gone);
        assert!(wait <= crate::api::table::LOOK_BYTES, "{wait}");
    }
}
