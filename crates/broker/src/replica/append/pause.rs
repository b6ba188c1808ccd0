//! Pauses a partition's producers while it switches to another log directory, so that they need no retry.
//!
//! New batches wait in their sockets, and those in progress finish first. Both waits are limited, because a client or a disk may
//! stall. A batch that meets the closed log after that gets NOT_LEADER_OR_FOLLOWER.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use weir_budget::Holder;
use weir_net::ConnectionState;
use weir_protocol::messages::ErrorCode;
use weir_queue::Wait;

use super::{Appender, FUTURE_BYTES};
use crate::replica::{Partition, Topic, Watch};

/// How long the batches in progress get to be appended and replicated.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_STEP: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_secs(5);
const PAUSED: u32 = 1 << 31;

/// The number of a partition's batches in progress, and the bit [`PAUSED`].
#[derive(Debug, Default)]
pub(in crate::replica) struct ProducerGate(AtomicU32);

impl Partition {
    fn gate(&self) -> &AtomicU32 {
        &self.leadership.producers.0
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.gate().load(Ordering::Acquire) & PAUSED != 0
    }

    fn resume_producers(&self) {
        self.gate().fetch_and(!PAUSED, Ordering::AcqRel);
        self.watchers.wake();
    }
}

/// A partition for which a batch is in progress. A pause that begins later waits until this value is dropped.
pub(crate) struct Producing(Arc<Partition>);

impl Producing {
    pub(crate) fn new(partition: Arc<Partition>) -> Self {
        partition.gate().fetch_add(1, Ordering::AcqRel);
        Self(partition)
    }
}

impl Deref for Producing {
    type Target = Arc<Partition>;

    fn deref(&self) -> &Arc<Partition> {
        &self.0
    }
}

impl Drop for Producing {
    fn drop(&mut self) {
        self.0.gate().fetch_sub(1, Ordering::AcqRel);
    }
}

/// The pause of one partition's producers. It ends when it is dropped, or after [`MAX_PAUSE`].
pub(crate) struct Pause {
    topic: Arc<Topic>,
    partition: Arc<Partition>,
    timeout: JoinHandle<()>,
}

impl Pause {
    /// Pauses the producers of a partition that this broker leads, and blocks until their batches are committed.
    pub(crate) fn begin(topic: Arc<Topic>, index: i32) -> Option<Self> {
        let partition = topic.partition(index).filter(|it| it.check_leader(-1).is_ok())?;
        partition.gate().fetch_or(PAUSED, Ordering::AcqRel);
        let paused = Arc::clone(&partition);
        let timeout = tokio::spawn(async move {
            tokio::time::sleep(MAX_PAUSE).await;
            paused.resume_producers();
        });
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let wait_until = |is_done: &dyn Fn() -> bool| {
            while !is_done() && Instant::now() < deadline {
                std::thread::sleep(DRAIN_STEP);
            }
        };
        wait_until(&|| partition.gate().load(Ordering::Acquire) == PAUSED);
        let end = partition.log_end_offset().get();
        wait_until(&|| partition.high_watermark().get() >= end);
        Some(Self { topic, partition, timeout })
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.timeout.abort();
        if is_current(&self.topic, &self.partition) {
            self.partition.resume_producers();
        } else {
            // A replaced partition stays paused, so that a request that has just looked it up goes on to its successor.
            self.partition.watchers.wake();
        }
    }
}

fn is_current(topic: &Topic, partition: &Arc<Partition>) -> bool {
    topic.partition(partition.index()).is_some_and(|it| Arc::ptr_eq(&it, partition))
}

impl Appender {
    /// Waits for the end of a partition's pause, and returns the partition that is in service then.
    pub(crate) async fn wait_for_move(
        &self,
        topic: &Topic,
        paused: Producing,
        state: &Arc<ConnectionState>,
    ) -> Result<Producing, ErrorCode> {
        let partition = Arc::clone(&paused.0);
        drop(paused);
        let Ok(_lease) = self.streams.try_lease(FUTURE_BYTES, Holder::new("paused batch", state.id)) else {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        let _waiting = (state.waits_for_memory(), Wait::ReplicaMoves.begin());
        let mut watch = Watch::default();
        watch.add(Arc::clone(&partition));
        while partition.is_paused() && is_current(topic, &partition) {
            watch.changed().await;
        }
        topic.served(partition.index()).map(Producing::new)
    }
}
