//! Producer ids for idempotent producers, from blocks that the controller allocates.
//!
//! Invariant: an id is given out once, also across restarts, because a block is durable in the metadata log before its
//! first id is used. What is left of a block at shutdown is not used again.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_metadata::controller::ApiError;
use weir_protocol::messages::{AllocateProducerIdsRequest, ErrorCode};
use weir_queue::{Queue, Wait};

use super::link::ControllerChannel;
use super::quorum::ControllerHandle;
use crate::cluster::errors::controller_code;

/// The next block of producer ids is requested when only this many ids are left in the current block.
const PREFETCH_BELOW: i64 = 100;
/// How long a request waits for a new block of producer ids before its client gets a retriable error.
const BLOCK_WAIT: Duration = Duration::from_secs(2);
/// The pause after a failed request for a block of producer ids.
const BACKOFF: Duration = Duration::from_millis(200);

/// The source of producer ids on a standalone server. It holds the unused ids of the current block.
#[derive(Debug)]
pub(crate) struct ProducerIds {
    left: Mutex<Range<i64>>,
    /// A permit held by the one request that asks the controller for the next block of producer ids.
    allocation_permit: Queue,
}

impl Default for ProducerIds {
    fn default() -> Self {
        ProducerIds { left: Mutex::new(0..0), allocation_permit: Queue::new(Wait::ProducerIds, 1) }
    }
}

impl ProducerIds {
    /// An id that no producer has had.
    ///
    /// # Errors
    /// The code for the client when no block can be had.
    pub(crate) async fn next(
        &self,
        controller: &ControllerHandle,
        broker_id: i32,
        broker_epoch: i64,
    ) -> Result<i64, ErrorCode> {
        loop {
            if let Some(id) = self.left.lock().next() {
                return Ok(id);
            }
            let _asking = self.allocation_permit.acquire(1).await;
            // Another request may have fetched a block of producer ids while this one waited for the permit.
            if !self.left.lock().is_empty() {
                continue;
            }
            let allocated = controller
                .run(move |controller| controller.allocate_producer_ids(broker_id, broker_epoch).into())
                .await;
            match allocated {
                Ok(Ok(block)) => {
                    *self.left.lock() = block.first_id..block.first_id + i64::from(block.size);
                }
                Ok(Err(ApiError { code, message })) => {
                    tracing::error!("cannot allocate more producer ids: {message}");
                    return Err(code);
                }
                Err(error) => return Err(controller_code(&error)),
            }
        }
    }
}

/// The source of producer ids on a cluster member, which requests each block of ids before it is needed.
#[derive(Debug)]
pub(crate) struct RemoteProducerIds {
    channel: ControllerChannel,
    broker_id: i32,
    timeout: Duration,
    blocks: Mutex<Blocks>,
    allocated: Notify,
}

#[derive(Debug, Default)]
struct Blocks {
    current: Range<i64>,
    next: Range<i64>,
    is_allocating: bool,
}

impl RemoteProducerIds {
    pub(super) fn new(channel: ControllerChannel, broker_id: i32, timeout: Duration) -> Self {
        Self { channel, broker_id, timeout, blocks: Mutex::default(), allocated: Notify::new() }
    }

    /// An id that no producer has had, or COORDINATOR_LOAD_IN_PROGRESS, which clients retry.
    pub(crate) async fn next(self: &Arc<Self>, broker_epoch: i64) -> Result<i64, ErrorCode> {
        let wait = async {
            loop {
                let allocated = self.allocated.notified();
                if let Some(id) = self.take(broker_epoch) {
                    return id;
                }
                allocated.await;
            }
        };
        tokio::time::timeout(BLOCK_WAIT, wait).await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    fn take(self: &Arc<Self>, broker_epoch: i64) -> Option<i64> {
        let blocks = &mut *self.blocks.lock();
        if blocks.current.is_empty() {
            blocks.current = std::mem::take(&mut blocks.next);
        }
        let is_low = blocks.next.is_empty() && blocks.current.end - blocks.current.start < PREFETCH_BELOW;
        if is_low && !std::mem::replace(&mut blocks.is_allocating, true) {
            tokio::spawn(Arc::clone(self).allocate(broker_epoch));
        }
        blocks.current.next()
    }

    async fn allocate(self: Arc<Self>, broker_epoch: i64) {
        let request =
            AllocateProducerIdsRequest { broker_id: self.broker_id, broker_epoch, ..Default::default() };
        let block = match self.channel.call(&request, self.timeout).await {
            Ok(it) if !it.error_code.is_ok() => Err(it.error_code.to_string()),
            Ok(it) => (it.producer_id_start.checked_add(it.producer_id_len.into()))
                .map(|end| it.producer_id_start..end)
                .filter(|block| block.start >= 0 && !block.is_empty())
                .ok_or_else(|| {
                    format!(
                        "invalid block of {} ids starting at {}",
                        it.producer_id_len, it.producer_id_start
                    )
                }),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = &block {
            tracing::warn!("cannot allocate producer ids: {error}");
            tokio::time::sleep(BACKOFF).await;
        }
        let mut blocks = self.blocks.lock();
        (blocks.next, blocks.is_allocating) = (block.unwrap_or_default(), false);
        self.allocated.notify_waiters();
    }
}
