//! A buffered request while it is handled: its decoded values and the memory that covers them.
//!
//! The frame and its decoded values share one lease, taken before the frame is received. A handler releases it before a
//! long wait. Work that can outlive the connection takes its lease along ([`Shared`], [`Request::command`],
//! [`Request::block`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Instant;

use weir_budget::{Budget, Holder, Lease};
use weir_coordinator::{Command, Reply as GroupReply};
use weir_metadata::controller::{Controller, ControllerResult};
use weir_metadata::properties::keys;
use weir_net::SMALL_BYTES;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::{DecodeError, Reader, Uuid};

use super::context::RequestContext;
use crate::api::error::ConnectionError;
use crate::api::response::ResponseHeader;
use crate::broker::{Broker, Role};
use crate::cluster::quorum::{ControllerError, ControllerHandle};
use crate::coordinators::groups::Slot;
use crate::runtime::lease_with_timeout;
use crate::security::authorizer::Access;
use crate::security::quotas::Mutations;
use crate::telemetry::audit::Caller;

/// Bytes for a handler's future, which is on the heap while it runs.
const FUTURE_BYTES: u64 = 2048;

/// The bytes of memory for the futures and timers of a request that waits for other nodes.
const PEER_WAIT_BYTES: u64 = 2048;

/// The most bytes that decoding a request frame of up to [`SMALL_BYTES`] bytes may allocate.
const SMALL_DECODE_BYTES: u64 = 15 * 1024;
/// Bytes that a handler may use in addition to the decoded values without taking another lease.
pub(super) const SMALL_WORK_BYTES: usize = 8 * 1024;

/// Bytes to lease for a frame and what is decoded from it.
pub(crate) fn lease_bytes(decode_factor: u64, frame_bytes: usize) -> u64 {
    if frame_bytes <= SMALL_BYTES {
        SMALL_BYTES as u64 + SMALL_DECODE_BYTES + FUTURE_BYTES
    } else {
        (frame_bytes as u64).saturating_mul(1 + decode_factor) + SMALL_DECODE_BYTES + FUTURE_BYTES
    }
}

/// A decoded request that is shared with other tasks, with the lease that covers it. The last owner releases the lease.
pub(crate) struct Shared<T>(Arc<(T, Lease)>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Shared(Arc::clone(&self.0))
    }
}

impl<T> std::ops::Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.0
    }
}

/// The leases of a request, shared with work that may outlive its connection. They are released when both the request and the
/// work are done.
#[derive(Debug)]
struct Held {
    #[expect(dead_code, reason = "held for its drop")]
    lease: Lease,
    #[expect(dead_code, reason = "held for its drop")]
    work: Option<Lease>,
    #[expect(dead_code, reason = "held for its drop")]
    before: Option<Arc<Held>>,
}

/// Runs `work` on a blocking thread. `held` is dropped after `work` ends, and after its result if nobody takes the result.
pub(super) async fn block_holding<R: Send + 'static>(
    held: impl Send + 'static,
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, ConnectionError> {
    let done = tokio::task::spawn_blocking(move || (work(), held)).await;
    // A panic in `work` closes this connection, as it would have on the connection's own task.
    done.map(|(result, _held)| result).map_err(|error| std::io::Error::other(error).into())
}

/// One request whose frame has arrived.
pub(crate) struct Request {
    pub(crate) broker: Arc<Broker>,
    context: Arc<RequestContext>,
    body: Vec<u8>,
    lease: Lease,
    /// The bytes of the request's memory lease that are not needed for the decoded request.
    spare: usize,
    /// The bytes that the handler has taken as working memory from the unused part of the request's memory lease.
    taken: usize,
    work: Option<Lease>,
    /// The memory leases that this request shares with any work started on its behalf.
    held: Option<Arc<Held>>,
    /// Whether the handler has asked for the client's permissions, or has declared that it needs no authorization.
    is_authorized: AtomicBool,
    /// Whether a replica fetcher sent the request. If so, its working memory and its response are leased from the
    /// replication budget, like its frame.
    pub(super) is_replication: bool,
}

impl std::ops::Deref for Request {
    type Target = RequestContext;

    fn deref(&self) -> &RequestContext {
        &self.context
    }
}

impl Request {
    /// Creates a request from its body. `lease` covers the body and the values that are decoded from it.
    pub(crate) fn new(
        broker: Arc<Broker>,
        context: Arc<RequestContext>,
        body: Vec<u8>,
        lease: Lease,
        is_replication: bool,
    ) -> Self {
        let is_authorized = AtomicBool::new(false);
        Request {
            broker,
            context,
            body,
            lease,
            spare: 0,
            taken: 0,
            work: None,
            held: None,
            is_authorized,
            is_replication,
        }
    }

    /// What the client may do: `request.access().check(Operation::Read, Resource::Group(id))`. A response that is encoded
    /// more than once must use the same value each time.
    pub(crate) fn access(&self) -> Access {
        self.authorized();
        self.broker.security.authorizer.access(&self.connection, self.api)
    }

    /// Marks the request as authorized. Use it when the response names no resource, and so needs no ACL check.
    pub(super) fn authorized(&self) {
        self.is_authorized.store(true, Ordering::Relaxed);
    }

    /// The client's `controller_mutation_rate`, which refuses mutations from version `strict_from` of this API on (KIP-599).
    pub(crate) fn mutations(&self, strict_from: i16) -> Arc<Mutations> {
        let quotas = &self.broker.security.quotas;
        quotas.mutations(quotas.client(&self.connection, &self.client_id), self.version >= strict_from)
    }

    /// The header of the response.
    pub(crate) fn header(&self) -> ResponseHeader {
        let is_authorized = self.is_authorized.load(Ordering::Relaxed);
        debug_assert!(
            is_authorized,
            "the handler of {:?} responds without calling request.access()",
            self.api
        );
        self.context.header()
    }

    /// Decodes the body, once: the frame's bytes are dropped. Leases more where the values need it and memory is free.
    /// Bytes after the message are skipped, as in Kafka: librdkafka sends some in Metadata requests of version 13.
    pub(crate) fn decode<T>(
        &mut self,
        decode: fn(&mut Reader<'_>, i16) -> Result<T, DecodeError>,
    ) -> Result<T, ConnectionError> {
        let body = std::mem::take(&mut self.body);
        loop {
            let limit = (self.lease.bytes().saturating_sub(FUTURE_BYTES) as usize).saturating_sub(body.len());
            let mut reader = Reader::new(&body, limit);
            // Bytes after the request's last field are skipped, as in Kafka: librdkafka's request for the metadata of all
            // topics ends with three bytes too many.
            match decode(&mut reader, self.version) {
                Ok(value) => {
                    // Count the request body's bytes as spare memory, because the body is freed when this function returns.
                    self.spare = (limit + body.len()).saturating_sub(reader.charged());
                    return Ok(value);
                }
                Err(DecodeError::OverBudget { needed, limit }) => {
                    let more = (needed.max(limit.saturating_mul(2)) - limit) as u64;
                    self.lease.try_grow(more)?;
                }
                Err(error) => {
                    return Err(ConnectionError::Decode { api: self.api, version: self.version, error });
                }
            }
        }
    }

    /// Shares the decoded request with tasks that may outlive it, together with the part of the memory lease that covers the
    /// decoded values. The request keeps its working memory, because the results of the work outlive the shared value.
    pub(crate) fn share<T>(&mut self, value: T) -> Shared<T> {
        let stays = (self.taken as u64).saturating_add(FUTURE_BYTES);
        let lease = self.lease.split(self.lease.bytes().saturating_sub(stays));
        self.spare = 0;
        Shared(Arc::new((value, lease)))
    }

    /// Moves the request's memory to the `waiting` budget before a long wait, so that other requests can use the memory it
    /// held. If that budget is full, this returns false at once and the request must not wait. Call it at most once.
    pub(crate) fn may_wait(&mut self) -> bool {
        let holder = Holder::new(self.api.name(), self.connection.id);
        let Ok(lease) = self.broker.memory.budgets.waiting.try_lease(self.used_bytes(), holder) else {
            return false;
        };
        (self.lease, self.work, self.spare) = (lease, None, 0);
        true
    }

    /// The memory of the decoded request and of its work.
    fn used_bytes(&self) -> u64 {
        self.lease.bytes().saturating_sub(self.spare as u64) + self.work.as_ref().map_or(0, Lease::bytes)
    }

    /// Whether the sockets are full, and later requests are queued behind this one. A long poll then ends early, because
    /// only reading those requests frees their memory.
    pub(crate) fn holds_up_full_sockets(&self) -> bool {
        self.broker.network.socket_buffers.is_full() && self.connection.has_unread_requests()
    }

    /// Completes once [`Request::holds_up_full_sockets`]. It needs no waker: while a connection has unread bytes, its check for
    /// a disconnect polls a delayed request every second.
    pub(crate) fn crowded_out(&self) -> impl Future<Output = ()> {
        std::future::poll_fn(|_| if self.holds_up_full_sockets() { Poll::Ready(()) } else { Poll::Pending })
    }

    /// Moves the decoded request's memory to `budget`: returns a lease of that budget with `more` extra bytes, and releases
    /// the request's own lease.
    pub(crate) async fn move_to(&mut self, budget: &Budget, more: usize) -> Result<Lease, ConnectionError> {
        let bytes = self.lease.bytes().saturating_sub(self.spare as u64).saturating_add(more as u64);
        let lease = if self.lease.budget().name() == budget.name() && self.lease.try_cover(bytes).is_ok() {
            self.lease.split(self.lease.bytes())
        } else {
            lease_with_timeout(budget, bytes, Holder::new(self.api.name(), self.connection.id)).await?
        };
        self.park();
        Ok(lease)
    }

    /// Prepares a cluster member's request to wait for replication or for the controller. A follower's fetch needs the budgets
    /// that the request holds, so all of the request's memory moves to the budget of waiting requests. Returns false if no memory
    /// is free; the request must then not wait.
    pub(crate) fn may_wait_for_peers(&mut self) -> bool {
        // Long polls can fill the memory budget for waiting requests, which would block all commits. The budget for
        // transaction markers is therefore the fallback.
        let (waiting, markers) = (&self.broker.memory.budgets.waiting, &self.broker.memory.budgets.markers);
        if !self.broker.role.is_member()
            || [waiting.name(), markers.name()].contains(&self.lease.budget().name())
        {
            return true;
        }
        let bytes = self.used_bytes() + PEER_WAIT_BYTES;
        let holder = Holder::new(self.api.name(), self.connection.id);
        let Ok(lease) = waiting.try_lease(bytes, holder).or_else(|_| markers.try_lease(bytes, holder)) else {
            let what = format_args!("no memory to delay a {} request", self.api.name());
            self.broker.telemetry.limit_reached(keys::MAX_WAITING_REQUESTS.name, &what);
            return false;
        };
        (self.lease, self.work, self.spare) = (lease, None, 0);
        true
    }

    /// Like [`Request::may_wait_for_peers`], but reports a refusal as COORDINATOR_LOAD_IN_PROGRESS, which makes the client
    /// retry. On a standalone server the request waits only for a disk write, which needs none of the request's budgets. It
    /// may therefore keep its own lease if the budget of waiting requests is full.
    pub(crate) fn prepare_to_replicate(&mut self) -> Result<(), ErrorCode> {
        if !self.broker.role.is_member()
            && self.lease.budget().name() != self.broker.memory.budgets.waiting.name()
        {
            self.may_wait();
        }
        self.may_wait_for_peers().then_some(()).ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// The request's body, which is available until it is decoded.
    pub(super) fn body(&self) -> &[u8] {
        &self.body
    }

    /// Declares that the request will not be decoded, and needs memory only for its body and `more_bytes`. The rest of its
    /// memory lease becomes available as working memory.
    pub(super) fn keep_undecoded(&mut self, more_bytes: usize) {
        let held = FUTURE_BYTES as usize + self.body.capacity() + more_bytes;
        self.spare = (self.lease.bytes() as usize).saturating_sub(held);
    }

    /// Runs `decide` on the controller. The memory leased for the command and its response is held until the controller is done,
    /// even if the connection closes first.
    pub(crate) async fn command<R: Send + 'static>(
        &mut self,
        controller: &ControllerHandle,
        decide: impl FnOnce(Controller<'_>) -> ControllerResult<R> + Send + 'static,
    ) -> Result<R, ControllerError> {
        let held = self.hold();
        controller.on_behalf_of(Some(Caller::of(&self.connection))).run_holding(held, decide).await
    }

    /// Runs `work` on a blocking thread. As with [`Request::command`], the memory leased for the work is held until it is done.
    pub(crate) async fn block<R: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, ConnectionError> {
        block_holding(self.hold(), work).await
    }

    /// Runs a group coordinator command. If the request has to wait, its memory moves to the budget for waiting requests.
    pub(crate) fn coordinate(
        &mut self,
        slot: &Slot,
        command: Command,
    ) -> impl Future<Output = Result<GroupReply, ErrorCode>> {
        // An async function would hold a second copy of the command while a member waits.
        self.coordinate_resolved(slot, command, &[])
    }

    /// As [`Request::coordinate`], with the id for which the handler has accepted each topic of an OffsetCommit.
    pub(crate) async fn coordinate_resolved(
        &mut self,
        slot: &Slot,
        command: Command,
        topic_ids: &[Uuid],
    ) -> Result<GroupReply, ErrorCode> {
        let groups = Arc::clone(&self.broker.coordinators.groups);
        // A request that is refused because it cannot wait must not have changed its group.
        if self.broker.role.is_member() && groups.waits_for_its_change(slot, &command) {
            self.prepare_to_replicate()?;
        }
        let waits_for_members = matches!(command, Command::JoinGroup(_) | Command::SyncGroup(_));
        let pending = match groups.submit(slot, command, topic_ids) {
            Ok(response) => return Ok(response),
            Err(pending) => pending,
        };
        match self.broker.role {
            // Release the request's memory during the wait: the memory charged for the group member covers its waiting
            // request.
            Role::Standalone(_) if waits_for_members => self.park(),
            _ => self.prepare_to_replicate()?,
        }
        let began = Instant::now();
        let response = pending.response().await;
        self.connection.waited(began);
        response
    }

    fn hold(&mut self) -> Arc<Held> {
        let lease = self.lease.split(self.lease.bytes());
        let held = Arc::new(Held { lease, work: self.work.take(), before: self.held.take() });
        self.held = Some(Arc::clone(&held));
        held
    }

    /// Releases the request's memory lease before a wait. By then the decoded request must have been dropped, or be covered
    /// by another lease.
    pub(crate) fn park(&mut self) {
        // A context that the connection shares is part of the connection's charge.
        if let Some(own) = Arc::get_mut(&mut self.context) {
            own.client_id = String::new();
        }
        self.lease.shrink_to(0);
        self.spare = 0;
        self.taken = 0;
        self.work = None;
        self.held = None;
    }

    /// Leases work memory in addition to the request's own lease, from a separate budget. Holders of that budget wait only for
    /// response memory, so requests that each hold their own lease cannot deadlock.
    pub(crate) async fn lease_work(&self, bytes: u64) -> Result<Lease, ConnectionError> {
        let holder = Holder::new(self.api.name(), self.connection.id);
        let budgets = &self.broker.memory.budgets;
        let budget = if self.is_replication { &budgets.replication } else { &budgets.work };
        Ok(lease_with_timeout(budget, bytes, holder).await?)
    }

    /// Like [`Request::lease_work`], but takes no lease if `bytes` is at most `SMALL_WORK_BYTES`.
    pub(crate) async fn lease_work_unless_small(
        &self,
        bytes: usize,
    ) -> Result<Option<Lease>, ConnectionError> {
        if bytes <= SMALL_WORK_BYTES { Ok(None) } else { self.lease_work(bytes as u64).await.map(Some) }
    }

    /// Leases memory for the request's work until the request has its response or is parked. Uses the spare bytes of the
    /// request's own lease first, and leases more if they are not enough.
    pub(crate) async fn lease_more(&mut self, bytes: usize) -> Result<(), ConnectionError> {
        let more = bytes.saturating_sub(self.spare);
        self.taken += bytes - more;
        self.spare -= bytes - more;
        if more == 0 {
            return Ok(());
        }
        let more = self.lease_work(more as u64).await?;
        match &mut self.work {
            Some(work) => work.absorb(more),
            none => *none = Some(more),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use weir_budget::{Budget, Holder};

    use super::*;

    #[tokio::test]
    async fn work_that_goes_on_without_its_connection_keeps_its_memory() {
        let budget = Budget::root("work", 1000);
        let lease = budget.try_lease(600, Holder::new("test", 1)).unwrap();
        let (begun, begins) = mpsc::channel();
        let (go_on, goes_on) = mpsc::channel::<()>();
        let work = block_holding(lease, move || {
            begun.send(()).unwrap();
            goes_on.recv().unwrap_err();
        });
        let connection = tokio::spawn(work);
        // The test waits on another thread, because the connection's task needs the current thread to run.
        tokio::task::spawn_blocking(move || begins.recv().unwrap()).await.unwrap();
        connection.abort();
        assert!(connection.await.unwrap_err().is_cancelled());
        assert_eq!(budget.used(), 600, "the thread still works");
        drop(go_on);
        while budget.used() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
