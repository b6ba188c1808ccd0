//! The consumer.
//!
//! `driver` starts one `fetch` task per broker. Those admit batches to `memory` and queue them in the `assignment`. `poll`
//! takes them from there through `delivery` and `decode`.
//!
//! Each partition has a version that a seek, eviction, revocation or leader change replaces. The result of a request
//! applies only if the version is unchanged, so nothing has to be cancelled. A position moves only in the locked step
//! that returns records, which makes `poll` cancel-safe.

mod assignment;
mod caller;
mod changes;
mod config;
mod decode;
mod delivery;
mod driver;
pub mod embed;
mod eviction;
pub(crate) mod failures;
mod fetch;
pub(crate) mod fuzz;
mod handle;
mod listener;
mod lookups;
mod member;
mod memory;
mod partition;
mod poll;
mod quota;
mod record;
mod returned;
mod shared;
mod shares;
mod slot;
mod status;
mod stored;
mod turns;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

pub use self::config::{ConsumerConfig, HeldPolicy, OffsetReset};
use self::driver::Driver;
pub use self::handle::ConsumerHandle;
pub use self::listener::RebalanceListener;
use self::member::GroupMember;
pub use self::memory::{LimitMetrics, MemoryLimit, MemoryPool, PoolMetrics};
use self::poll::{Limits, Poller, Polling};
pub use self::record::Record;
use self::shared::Shared;
pub use self::status::ConsumerStatus;
use crate::cluster::{Cluster, deadline};
use crate::group::{Group, Hosting, Subscription};
use crate::{Error, Result, TopicPartition};

/// Bounds the vector that `poll` returns, which is outside `buffer.memory`, to 640 KiB.
const MAX_POLL_RECORDS: u32 = 10_000;
/// How long `recv` waits for the application to drop records before it returns [`Error::BudgetHeld`].
const RECV_HELD_TIMEOUT: Duration = Duration::from_secs(5);

/// The default timeout of `close`, which is the same as in Java.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a pending stream wakes its task, to learn whether it is still being awaited.
const STREAM_WAKE_INTERVAL: Duration = Duration::from_millis(250);

/// What [`Consumer::recv_event`] returns.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ConsumerEvent {
    /// The next record that the consumer has read.
    Record(Record),
    /// All records that the partition had at its last fetch have been returned. It is repeated when the end has moved and is
    /// reached again.
    #[non_exhaustive]
    EndOfPartition {
        /// The partition that was read to its end.
        partition: TopicPartition,
        /// The offset at which the partition ends: its high watermark, or its last stable offset under `read_committed`.
        offset: i64,
    },
}

/// Reads records from Kafka within `buffer.memory`, which covers received batches, decompression and the records that the
/// application still holds.
///
/// It prefetches and sends heartbeats on background tasks of the Tokio runtime that connected it. Dropping it stops them
/// without a commit; [`close`](Self::close) commits first. It dereferences to a [`ConsumerHandle`] for seeking, pausing and
/// committing.
#[derive(Debug)]
pub struct Consumer {
    handle: ConsumerHandle,
    member: Arc<GroupMember>,
    driver: JoinHandle<()>,
    poller: Poller,
    is_subscribed: bool,
    /// The result buffer that `recv` reuses. It is empty between calls.
    single: Vec<Record>,
}

impl Consumer {
    /// Connects to the cluster.
    ///
    /// # Errors
    /// [`Error::Config`], or the error of the last bootstrap server if none responds.
    pub async fn connect(config: ConsumerConfig) -> Result<Self> {
        config.validate()?;
        let pool = config.pool.clone().map_or_else(|| MemoryPool::new(config.buffer_memory), Ok)?;
        let cluster = Cluster::connect(config.client.clone()).await?;
        Ok(Self::start(config, cluster, pool, None))
    }

    /// Like [`connect`](Self::connect), but makes no request, so it succeeds while the cluster is down.
    /// [`status`](ConsumerHandle::status) tells why later requests fail.
    ///
    /// # Errors
    /// [`Error::Config`], or [`Error::Usage`] outside a Tokio runtime.
    pub fn connect_lazy(config: ConsumerConfig) -> Result<Self> {
        config.validate()?;
        tokio::runtime::Handle::try_current().map_err(|error| Error::Usage(error.to_string()))?;
        let pool = config.pool.clone().map_or_else(|| MemoryPool::new(config.buffer_memory), Ok)?;
        let cluster = Cluster::new(config.client.clone())?;
        Ok(Self::start(config, cluster, pool, None))
    }

    fn start(config: ConsumerConfig, cluster: Cluster, pool: MemoryPool, hosting: Option<Hosting>) -> Self {
        if hosting.as_ref().is_some_and(|hosting| hosting.follows_java) {
            cluster.follow_java(config.group_protocol);
        }
        let settings = config.group_settings(hosting);
        let shared = Shared::new(config, cluster.clone(), pool);
        let member = Arc::new(GroupMember { shared: shared.clone(), listener: Mutex::new(None) });
        let group = settings.map(|settings| Group::start(cluster, settings, member.clone()));
        let driver = tokio::spawn(crate::origin::inherit(Driver::new(shared.clone(), group.clone()).run()));
        let handle = ConsumerHandle { shared, group };
        Self { handle, member, driver, poller: Poller::new(), is_subscribed: false, single: Vec::new() }
    }

    /// Joins the group for `topics`, replacing an earlier subscription.
    ///
    /// # Errors
    /// [`Error::Usage`] without a `group.id`, without topics, or while partitions are assigned manually.
    pub fn subscribe(&mut self, topics: impl IntoIterator<Item = impl AsRef<str>>) -> Result<()> {
        let topics: BTreeSet<Arc<str>> = topics.into_iter().map(|topic| topic.as_ref().into()).collect();
        if topics.is_empty() || topics.contains("") {
            return Err(Error::Usage(
                "subscribe needs at least one topic, and no name may be empty".to_owned(),
            ));
        }
        self.join(Subscription::Topics(topics))
    }

    /// Joins the group for all topics whose whole name matches the regular expression, including those created later.
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe), or an invalid expression.
    pub fn subscribe_pattern(&mut self, pattern: &str) -> Result<()> {
        self.join(Subscription::Pattern(pattern.to_owned()))
    }

    fn join(&mut self, subscription: Subscription) -> Result<()> {
        if !self.is_subscribed && !self.assignment().is_empty() {
            return Err(Error::Usage(
                "cannot subscribe while partitions are assigned manually; unsubscribe first".to_owned(),
            ));
        }
        self.handle.group("subscribe")?.subscribe(subscription)?;
        self.is_subscribed = true;
        Ok(())
    }

    /// Sets the callbacks for rebalances. Call it before subscribing.
    pub fn set_rebalance_listener(&mut self, listener: impl RebalanceListener) {
        *self.member.listener.lock() = Some((Arc::new(listener), self.handle.clone()));
    }

    /// Reads exactly `partitions`, without joining a group. Partitions that stay keep their positions. New ones start at the
    /// committed offset of the `group.id`, if there is one, or by `auto.offset.reset`. Those that go are not committed.
    ///
    /// # Errors
    /// [`Error::Usage`] while subscribed, or for an empty topic name or a negative partition.
    pub fn assign(&mut self, partitions: impl IntoIterator<Item = TopicPartition>) -> Result<()> {
        if self.is_subscribed {
            return Err(Error::Usage(
                "cannot assign partitions while subscribed; unsubscribe first".to_owned(),
            ));
        }
        let wanted: BTreeSet<_> = partitions.into_iter().collect();
        if let Some(invalid) = wanted.iter().find(|id| id.topic.is_empty() || id.partition < 0) {
            return Err(Error::Usage(format!(
                "{:?} partition {} is not a valid partition",
                invalid.topic, invalid.partition
            )));
        }
        self.handle.shared.update(|assignment| {
            let removed: Vec<_> =
                assignment.partitions.keys().filter(|id| !wanted.contains(id)).cloned().collect();
            assignment.remove(&removed);
            assignment.paused_when_revoked.clear();
            assignment.add(&Vec::from_iter(wanted));
        });
        Ok(())
    }

    /// Gives up all partitions, after an automatic commit if enabled, and leaves the group.
    ///
    /// # Errors
    /// The commit or leaving failed. The partitions are given up anyway.
    pub async fn unsubscribe(&mut self) -> Result<()> {
        let polling = Polling::begin(&self.handle.shared);
        let result = match &self.handle.group {
            Some(group) if self.is_subscribed => self.handle.shared.with_steps(group.unsubscribe()).await,
            Some(group) => group.auto_commit().await,
            None => Ok(()),
        };
        drop(polling);
        self.is_subscribed = false;
        self.assign([]).and(result)
    }

    /// Returns up to `max.poll.records` records, or none after `timeout`. It is cancel-safe.
    ///
    /// Calling it declares the records of earlier calls processed: they may be committed automatically, and a pending
    /// rebalance may proceed. The assignment changes, and a [`RebalanceListener`] runs, only inside a poll.
    ///
    /// # Errors
    /// No error ends the consumer. [`Error::BudgetHeld`] replaces an empty result while the application holds the memory.
    /// An error that names a partition, such as [`Error::RecordTooLarge`], is returned once, after the records before it.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<Record>> {
        let shared = &self.handle.shared;
        let mut records = Vec::new();
        let max_records = shared.config.max_poll_records.min(MAX_POLL_RECORDS) as usize;
        self.poller.poll(shared, &mut records, Limits::records(max_records), timeout).await?;
        Ok(records)
    }

    /// Collects records until there are `max_records`, their keys and values reach `max_bytes`, or `timeout` has passed. The
    /// last record may cross `max_bytes`, and `max.poll.records` does not apply.
    ///
    /// It returns earlier when the batch leaves no memory for more, and before a rebalance or an error. Cancelling it loses
    /// nothing, but what it had collected is fetched again.
    ///
    /// # Errors
    /// As [`poll`](Self::poll), or [`Error::Usage`] if a limit is 0.
    pub async fn poll_batch(
        &mut self,
        max_records: usize,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<Vec<Record>> {
        if max_records == 0 || max_bytes == 0 {
            return Err(Error::Usage("poll_batch needs max_records and max_bytes of at least 1".to_owned()));
        }
        let limits = Limits { bytes: max_bytes, ..Limits::records(max_records) };
        self.poller.collect(&self.handle.shared, limits, timeout).await
    }

    /// Waits for the next record. It is cancel-safe, and otherwise like a [`poll`](Self::poll) for one record.
    ///
    /// # Errors
    /// As `poll`. [`Error::BudgetHeld`] is returned every 5 seconds while it applies.
    pub async fn recv(&mut self) -> Result<Record> {
        loop {
            self.poller
                .poll(&self.handle.shared, &mut self.single, Limits::records(1), RECV_HELD_TIMEOUT)
                .await?;
            if let Some(record) = self.single.pop() {
                return Ok(record);
            }
        }
    }

    /// Like [`recv`](Self::recv), but also tells when a partition has been read to its end, even if that is not a record.
    ///
    /// # Errors
    /// As `recv`.
    pub async fn recv_event(&mut self) -> Result<ConsumerEvent> {
        let limits = Limits { announces_ends: true, ..Limits::records(1) };
        loop {
            self.poller.poll(&self.handle.shared, &mut self.single, limits, RECV_HELD_TIMEOUT).await?;
            if let Some(record) = self.single.pop() {
                return Ok(ConsumerEvent::Record(record));
            }
            if let Some((partition, offset)) = self.poller.end.take() {
                return Ok(ConsumerEvent::EndOfPartition { partition, offset });
            }
        }
    }

    /// An endless stream of the results of [`recv`](Self::recv). Dropping it loses no record. The consumer counts as polling
    /// only while the stream is being awaited.
    pub fn stream(&mut self) -> impl Stream<Item = Result<Record>> + Send + Unpin + '_ {
        let shared = self.handle.shared.clone();
        let interval =
            STREAM_WAKE_INTERVAL.min(shared.config.max_poll_interval / 4).max(Duration::from_millis(1));
        let mut records = Box::pin(futures_util::stream::unfold(self, |consumer| async {
            Some((consumer.recv().await, consumer))
        }));
        // This timer is set while the stream is pending. The stream's `recv` call then stays alive, even if the application
        // no longer awaits it.
        let mut wake: Option<std::pin::Pin<Box<tokio::time::Sleep>>> = None;
        futures_util::stream::poll_fn(move |context| {
            if wake.take().is_some() {
                Polling::resume(&shared);
            }
            let next = records.poll_next_unpin(context);
            if next.is_pending() {
                let now = Instant::now();
                shared.state.lock().idle_since = Some(now);
                if wake.insert(Box::pin(sleep_until(now + interval))).poll_unpin(context).is_ready() {
                    context.waker().wake_by_ref();
                }
            }
            next
        })
    }

    /// Returns a handle through which other tasks can seek, pause and commit for this consumer.
    pub fn handle(&self) -> ConsumerHandle {
        self.handle.clone()
    }

    /// Commits all delivered records if `enable.auto.commit` is set, leaves the group and frees the prefetched data. It takes at
    /// most 30 seconds, and does not wait for records that the application holds.
    ///
    /// # Errors
    /// The commit or leaving failed. The consumer is closed anyway.
    pub async fn close(self) -> Result<()> {
        self.close_within(CLOSE_TIMEOUT).await
    }

    /// Like [`close`](Self::close), but with the given timeout, which includes the listener's `revoked` callback.
    ///
    /// # Errors
    /// As `close`, or [`Error::Timeout`]. The consumer is closed anyway.
    pub async fn close_within(mut self, timeout: Duration) -> Result<()> {
        let polling = Polling::begin(&self.handle.shared);
        let result = match &self.handle.group {
            Some(group) => {
                let closed =
                    timeout_at(deadline(timeout), self.handle.shared.with_steps(group.close())).await;
                closed.unwrap_or_else(|_| {
                    Err(Error::timeout("closing the consumer", timeout, group.status().1))
                })
            }
            None => Ok(()),
        };
        drop(polling);
        self.handle.shared.close();
        let _ = (&mut self.driver).await;
        result
    }

    /// [`close`](Self::close), then waits up to `timeout` for the application to drop its records. Returns the bytes that are
    /// still held, in the whole pool if that is shared.
    ///
    /// # Errors
    /// As `close`.
    pub async fn close_and_wait(self, timeout: Duration) -> Result<usize> {
        let pool = self.memory_pool().clone();
        self.close().await?;
        let _ = tokio::time::timeout(timeout, pool.wait_until(|metrics| metrics.held_bytes == 0)).await;
        Ok(pool.metrics().held_bytes)
    }
}

impl Deref for Consumer {
    type Target = ConsumerHandle;

    fn deref(&self) -> &ConsumerHandle {
        &self.handle
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.driver.abort();
        self.member.listener.lock().take();
        self.handle.shared.close();
        if let Some(group) = &self.handle.group {
            group.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_modules_of_the_consumer_form_no_circle() {
        let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/consumer");
        assert_eq!(weir_testkit::modules_in_circles(&directory, "crate::consumer"), [""; 0]);
    }
}
