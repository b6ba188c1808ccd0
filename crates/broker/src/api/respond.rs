//! The ways in which a handler responds to a buffered request.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use weir_budget::{BudgetError, Holder, Lease};
use weir_net::SMALL_BYTES;
use weir_protocol::wire::{Counter, EncodeError, Sink};

use super::request::{Request, SMALL_WORK_BYTES};
use super::response::{
    Bounded, FRONT_BYTES, Part, Parts, Response, SEND_BYTES, StateResponse, count, put_items,
};
use crate::api::error::ConnectionError;
use crate::net::Holding;
use crate::runtime::lease_with_timeout;

/// The result of [`Request::try_respond`].
pub(crate) enum RespondAttempt {
    Response(Response),
    /// The response needs this many bytes of memory, which are not available now.
    Needs(u64),
}

impl Request {
    /// Leases `bytes` of memory for a response.
    pub(crate) async fn lease_response(&self, bytes: u64) -> Result<Lease, ConnectionError> {
        let holder = Holder::new("reply", self.connection.id);
        Ok(lease_with_timeout(&self.broker.memory.budgets.replies, bytes, holder).await?)
    }

    /// Leases memory for a response and encodes the response.
    pub(crate) async fn respond(
        &self,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Response, ConnectionError> {
        let budgets = &self.broker.memory.budgets;
        let (budget, holding) = match self.is_replication {
            true => (&budgets.replication, Holding::Replication),
            false => (&budgets.replies, Holding::Replies),
        };
        Ok(Response::encode(budget, self.header(), encode).await?.holding(holding))
    }

    /// Encodes a response like [`Request::respond`], but never waits for memory. If none is free, it returns the bytes that
    /// the response needs, so that the caller can drop the response's source data before it waits.
    pub(crate) fn try_respond(
        &self,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<RespondAttempt, ConnectionError> {
        let header = self.header();
        let size = header.size_bytes() + count(&encode)?;
        let lease = if size <= SMALL_BYTES {
            None
        } else {
            let needed = size as u64 + SEND_BYTES;
            match self
                .broker
                .memory
                .budgets
                .replies
                .try_lease(needed, Holder::new("reply", header.connection))
            {
                Ok(lease) => Some(lease),
                Err(_) => return Ok(RespondAttempt::Needs(needed)),
            }
        };
        Ok(RespondAttempt::Response(Response::write(header, lease, size, &encode)?))
    }

    /// Encodes a response under an existing lease. Returns `None` if the response is larger than the lease.
    pub(crate) fn respond_under(
        &self,
        lease: Lease,
        encode: impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Option<Response>, ConnectionError> {
        let header = self.header();
        let size = header.size_bytes() + count(&encode)?;
        if size as u64 > lease.bytes() {
            return Ok(None);
        }
        Response::write(header, Some(lease), size, &encode).map(Some)
    }

    /// Encodes a response directly from state that may change concurrently, so that no copy of the state is held. The
    /// response is counted, leased with a margin and written, and this repeats if it has outgrown the lease. `body` may
    /// write different bytes on each call. `front` writes the fields that precede the body and depend on what `body`
    /// returned.
    pub(crate) async fn respond_with_state<T>(
        &self,
        body: impl Fn(&mut dyn Sink) -> Result<T, EncodeError>,
        front: impl Fn(&mut dyn Sink, T) -> Result<(), EncodeError>,
    ) -> Result<Response, ConnectionError> {
        let mut counter = Counter::default();
        body(&mut counter)?;
        let mut needed = counter.0;
        loop {
            let mut state = self.state_response(needed).await?;
            let summary = body(&mut state.sink)?;
            match state.finish(self.header(), |w| front(w, summary))? {
                Ok(response) => return Ok(response),
                Err(outgrown) => needed = outgrown,
            }
        }
    }

    /// Like [`Request::respond_with_state`], but encodes item by item and yields to other tasks between items, because a
    /// request may name a large item many times. Stops at the first item that takes the response above the maximum size.
    pub(crate) async fn respond_with_items(
        &self,
        items: usize,
        encode: impl Fn(Part, &mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<Response, ConnectionError> {
        let most = self.broker.memory.budgets.replies.limit();
        let mut counter = Bounded::new(Vec::new(), 0);
        put_items(items, &encode, &mut counter, most).await?;
        let mut needed = counter.wanted;
        loop {
            let mut state = self.state_response(needed).await?;
            put_items(items, &encode, &mut state.sink, most).await?;
            match state.finish(self.header(), |_| Ok(()))? {
                Ok(response) => return Ok(response),
                Err(outgrown) => needed = outgrown,
            }
        }
    }

    /// Allocates the buffer for a response whose body has `body_bytes`, with a margin in case the body grows.
    async fn state_response(&self, body_bytes: usize) -> Result<StateResponse, BudgetError> {
        let size = body_bytes + body_bytes / 8 + 2 * FRONT_BYTES;
        let lease = match size {
            0..=SMALL_BYTES => None,
            size => {
                let holder = Holder::new("reply", self.connection.id);
                Some(
                    lease_with_timeout(&self.broker.memory.budgets.replies, size as u64 + SEND_BYTES, holder)
                        .await?,
                )
            }
        };
        let mut bytes = Vec::with_capacity(size);
        bytes.resize(FRONT_BYTES, 0);
        Ok(StateResponse { sink: Bounded::new(bytes, size), lease })
    }

    /// Creates a response of many items that is encoded while it is sent, so that at any size it needs memory only for one
    /// send buffer and one item's values. `encode` must write the same bytes each time it is called for the same part, and
    /// `work_bytes` are leased for each call.
    pub(crate) async fn respond_in_parts(
        &self,
        items: usize,
        work_bytes: usize,
        encode: impl Fn(Part, &mut dyn Sink) -> Result<(), EncodeError> + Send + Sync + 'static,
    ) -> Result<Response, ConnectionError> {
        let broker = Arc::clone(&self.broker);
        let image_changes_at_start = broker.metadata.image_changes.load(Ordering::Relaxed);
        let (work, replies) = (broker.memory.budgets.work.clone(), broker.memory.budgets.replies.clone());
        let work_bytes = if work_bytes > SMALL_WORK_BYTES { work_bytes as u64 } else { 0 };
        let encode = Box::new(encode);
        let header = self.header();
        let parts = Parts {
            image_bytes: broker.metadata.image.load().memory_bytes() as u64,
            broker,
            image_changes_at_start,
            work,
            replies,
            header,
            items,
            body_bytes: 0,
            work_bytes,
            encode,
            throttle_ms: 0,
        };
        Response::in_parts(parts).await
    }
}
