//! The producer's public interface, and how `send` waits for metadata and memory.
//!
//! `send` copies a record into a batch under one lock ([`accumulator`]). A background task ([`sender`]) seals ready
//! batches in place and passes them to one task per broker ([`link`]), which writes them from their buffers.
//!
//! Progress under a full `buffer.memory`: a waiting `send` holds no memory, no batch lingers while one waits, and a batch
//! needs no further memory to be compressed, split or sent. So every byte returns within `delivery.timeout.ms`, or when
//! its request ends.

mod accumulator;
mod config;
mod coordinator;
mod delivery;
mod link;
mod memory;
mod partitioner;
mod payload;
mod queue;
mod record;
mod sender;
#[cfg(test)]
mod simulation;
mod topics;
mod transaction;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use self::accumulator::{Accumulator, Blocked, Request, Signals};
use self::config::Settings;
pub use self::config::{Acks, ProducerConfig};
use self::coordinator::Coordinator;
pub use self::delivery::{Delivery, RecordMetadata};
use self::memory::Memory;
pub use self::partitioner::Partitioner;
use self::queue::{Attempt, Response};
pub use self::record::ProducerRecord;
use self::transaction::Phase;
use crate::cluster::{Cluster, deadline};
use crate::{Error, ErrorCode, GroupMetadata, Offsets, Result, TopicPartition};

/// How many metadata refreshes must lack a partition before `send` gives up. Brokers learn of a new partition one by one.
const REFRESHES_FOR_MISSING_PARTITION: u64 = 10;

/// Sends records to a cluster. Clones share batches, memory and connections.
///
/// By default it is idempotent: the records of a partition are written once and in the order in which their `send` calls
/// returned, whatever is retried.
///
/// Call [`close`](Self::close) before the program exits. When the last clone is dropped instead, the remaining records
/// are sent in the background for as long as the runtime lives.
///
/// ```no_run
/// # async fn example() -> weir_client::Result<()> {
/// use weir_client::{Producer, ProducerConfig, ProducerRecord};
///
/// let producer = Producer::connect(ProducerConfig::new("localhost:9092")).await?;
/// let delivery = producer.send(ProducerRecord::new("orders").key("17").value("paid")).await?;
/// println!("offset {:?}", delivery.await?.offset());
/// producer.close().await
/// # }
/// ```
#[derive(Clone)]
pub struct Producer(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    sender: tokio::sync::Mutex<Option<JoinHandle<()>>>,
}

/// The state that the producer shares with its background tasks.
struct Shared {
    settings: Arc<Settings>,
    cluster: Cluster,
    memory: Arc<Memory>,
    signals: Arc<Signals>,
    state: Mutex<Accumulator>,
    coordinator: Coordinator,
    /// The queue of the `send` calls that wait for memory. It is fair, so a large record does not starve.
    turn: tokio::sync::Mutex<()>,
    /// The total time during which a `send` waited for memory, and the start of the current wait.
    blocked: Mutex<(Duration, Option<Instant>)>,
}

/// A snapshot of a producer's memory and counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerMetrics {
    /// The configured `buffer.memory`.
    pub limit_bytes: usize,
    /// The bytes that open, queued and in-flight batches hold.
    pub used_bytes: usize,
    /// The bytes that the producer keeps for reuse, in empty buffers and the compressor. They are freed after about two
    /// seconds without use.
    pub idle_bytes: usize,
    /// The most memory that the producer has held at one time, in use or kept for reuse. It never exceeds `buffer.memory`.
    pub peak_bytes: usize,
    /// The `send` calls that wait for memory now.
    pub waiters: usize,
    /// The total time during which a `send` call waited for memory.
    pub blocked: Duration,
    /// Records that were acknowledged.
    pub delivered_records: u64,
    /// The size of the acknowledged batches as sent, after compression.
    pub delivered_bytes: u64,
    /// The number of records that `send` accepted but whose delivery failed.
    pub failed_records: u64,
    /// How often a batch was sent again after a retriable error.
    pub retries: u64,
    /// The topics whose metadata is kept.
    pub topics: usize,
}

impl Producer {
    /// Connects, and gets a producer id if the producer is idempotent. With `transactional.id`, this fences earlier
    /// producers with that id and completes or aborts their transaction.
    ///
    /// # Errors
    /// If the configuration is invalid or no bootstrap server responds; [`Error::Unsupported`] if `transactional.id` is
    /// set and the broker has no transactions.
    pub async fn connect(config: ProducerConfig) -> Result<Self> {
        let settings = Settings::new(config)?;
        let cluster = Cluster::connect(settings.config.client.clone()).await?;
        let shared = Shared::new(settings, cluster);
        shared.initialize().await?;
        Ok(Self::start(shared))
    }

    /// Like [`connect`](Self::connect), but makes no request, so it succeeds while the cluster is down. The first record
    /// connects. With `transactional.id`, call [`init_transactions`](Self::init_transactions) before the first transaction.
    ///
    /// # Errors
    /// [`Error::Config`], or [`Error::Usage`] outside a Tokio runtime.
    pub fn connect_lazy(config: ProducerConfig) -> Result<Self> {
        let settings = Settings::new(config)?;
        tokio::runtime::Handle::try_current().map_err(|error| Error::Usage(error.to_string()))?;
        let cluster = Cluster::new(settings.config.client.clone())?;
        Ok(Self::start(Shared::new(settings, cluster)))
    }

    fn start(shared: Arc<Shared>) -> Self {
        let span = tracing::info_span!("producer", client_id = ?shared.settings.config.client.client_id);
        let sender = tokio::spawn(sender::run(shared.clone()).instrument(span));
        Self(Arc::new(Handle { shared, sender: Some(sender).into() }))
    }

    /// Copies `record` into a batch and returns its [`Delivery`]. It waits only for the topic's metadata and for memory,
    /// for up to `max.block.ms`. Await the delivery later, or drop it: awaiting each one at once prevents batching.
    ///
    /// It is cancel-safe. If it is cancelled or fails, the record is not sent.
    ///
    /// # Errors
    /// [`Error::SendTooLarge`]; [`Error::Timeout`] after `max.block.ms`; [`Error::Broker`] for a partition that does not
    /// exist or a topic that may not be used; [`Error::Usage`] for an invalid record or outside a transaction;
    /// [`Error::AbortRequired`], [`Error::ProducerFailed`] or [`Error::Closed`].
    #[inline]
    pub async fn send(&self, record: ProducerRecord<'_>) -> Result<Delivery> {
        match self.0.shared.try_send(&record) {
            Some(delivery) => Ok(delivery),
            None => Box::pin(self.0.shared.send(&record)).await,
        }
    }

    /// Like [`send`](Self::send), but never waits. It returns `None`, and does not take the record, while `buffer.memory` is
    /// full or the topic's metadata is being loaded; [`partitions_for`](Self::partitions_for) loads that in advance.
    ///
    /// # Errors
    /// As `send`, without the timeout.
    pub fn try_send(&self, record: ProducerRecord<'_>) -> Result<Option<Delivery>> {
        let shared = &self.0.shared;
        let (timestamp_ms, partition) = timestamp_and_partition(&record)?;
        let mut state = shared.state.lock();
        match state.append(&record, timestamp_ms, false, Instant::now) {
            Ok(delivery) => Ok(Some(delivery)),
            Err(Blocked::Refused(error)) => Err(*error),
            Err(Blocked::Memory) => Ok(None),
            Err(Blocked::Metadata) => {
                let now = Instant::now();
                let index = state.topics.find_or_add(record.topic, &shared.settings, now)?;
                let topic = &mut state.topics[index];
                (topic.used_at, topic.is_stale) = (now, true);
                shared.signals.refresher.notify_one();
                match topic.error.clone() {
                    Some(error) if !error.is_retriable() => Err(error),
                    None if topic.count > 0 => Err(missing_partition(record.topic, partition, topic.count)),
                    _ => Ok(None),
                }
            }
        }
    }

    /// Sends all batches now, and waits until the records that were accepted before the call have their result.
    ///
    /// # Errors
    /// [`Error::Undelivered`] if, since the last flush, records failed whose [`Delivery`] has not returned the error.
    pub async fn flush(&self) -> Result<()> {
        self.0.shared.wait_for_batches().await;
        self.0.shared.state.lock().tally.take_unobserved()
    }

    /// Stops accepting records in all clones, delivers the remaining ones and closes the connections. An open transaction
    /// is aborted. Delivery takes at most `delivery.timeout.ms`, and continues in the background if this is cancelled.
    ///
    /// # Errors
    /// As [`flush`](Self::flush), or the failure of the abort.
    pub async fn close(&self) -> Result<()> {
        let shared = &self.0.shared;
        let is_open = |transaction: &mut transaction::Transaction| {
            !matches!(transaction.phase, Phase::Ready | Phase::Committing)
        };
        let must_abort = shared.state.lock().transaction().is_ok_and(is_open);
        let mut aborted = Ok(());
        if must_abort {
            tracing::warn!("closing the producer aborts its open transaction");
            aborted = shared.abort_transaction().await;
        }
        shared.state.lock().end(Error::Closed);
        shared.wait_for_batches().await;
        let mut sender = self.0.sender.lock().await;
        if let Some(task) = &mut *sender {
            task.abort();
            let _ = task.await;
        }
        *sender = None;
        aborted.and(shared.state.lock().tally.take_unobserved())
    }

    /// The partitions of `topic`, from metadata that is at most `metadata.max.age.ms` old.
    ///
    /// # Errors
    /// As [`send`](Self::send) when it waits for metadata.
    pub async fn partitions_for(&self, topic: &str) -> Result<Vec<TopicPartition>> {
        let shared = &self.0.shared;
        let count = shared.wait_for_metadata(topic, 0, deadline(shared.settings.config.max_block)).await?;
        let topic: Arc<str> = topic.into();
        Ok((0..count).map(|index| TopicPartition::new(topic.clone(), index as i32)).collect())
    }

    /// A snapshot of the producer's memory use and of its counts of records and retries.
    pub fn metrics(&self) -> ProducerMetrics {
        let shared = &self.0.shared;
        let state = shared.state.lock();
        let (usage, (blocked, since)) = (shared.memory.usage(), *shared.blocked.lock());
        ProducerMetrics {
            limit_bytes: shared.settings.config.buffer_memory,
            used_bytes: usage.batch_bytes,
            idle_bytes: usage.idle_bytes + usage.compressor_bytes,
            peak_bytes: usage.peak_bytes,
            waiters: state.waiters,
            blocked: blocked + since.map_or(Duration::ZERO, |since| since.elapsed()),
            delivered_records: state.tally.delivered_records,
            delivered_bytes: state.tally.delivered_bytes,
            failed_records: state.tally.failed_records,
            retries: state.tally.retries,
            topics: state.topics.len(),
        }
    }

    /// Fences earlier producers with this `transactional.id`, and completes or aborts their transaction. It has no effect after
    /// [`connect`](Self::connect), or once it has succeeded. It is cancel-safe.
    ///
    /// # Errors
    /// [`Error::Timeout`] after `default.api.timeout.ms`: call it again. [`Error::Usage`] without `transactional.id`;
    /// [`Error::Unsupported`] if the broker has no transactions.
    pub async fn init_transactions(&self) -> Result<()> {
        self.0.shared.init_transactions().await
    }

    /// Begins a transaction. A producer with `transactional.id` sends records only within one.
    ///
    /// # Errors
    /// [`Error::Usage`] without `transactional.id`, before `init_transactions` or within a transaction;
    /// [`Error::AbortRequired`]; [`Error::ProducerFailed`].
    pub fn begin_transaction(&self) -> Result<()> {
        self.0.shared.begin_transaction()
    }

    /// Makes the transaction commit a consumer's `offsets`, which are those of the next records to read. The coordinator
    /// refuses them if the member that `group` describes has lost its partitions (KIP-447). A broker before Kafka 2.5 cannot
    /// check that, so the producer then fails, unless `group` is from [`GroupMetadata::new`].
    ///
    /// If it is cancelled, the transaction must be aborted.
    ///
    /// # Errors
    /// [`Error::AbortRequired`], [`Error::ProducerFailed`], or [`Error::Usage`] outside a transaction.
    pub async fn send_offsets_to_transaction(&self, offsets: &Offsets, group: &GroupMetadata) -> Result<()> {
        self.0.shared.send_offsets(offsets, group).await
    }

    /// Delivers the transaction's records, then commits it. It succeeds only if all of them were delivered.
    ///
    /// # Errors
    /// - [`Error::AbortRequired`]: call [`abort_transaction`](Self::abort_transaction).
    /// - [`Error::Timeout`]: the outcome is unknown. Call this again, as after cancelling it.
    /// - [`Error::ProducerFailed`]: close the producer.
    pub async fn commit_transaction(&self) -> Result<()> {
        self.0.shared.commit_transaction().await
    }

    /// Aborts the transaction. Its unacknowledged records fail with [`Error::TransactionAborted`].
    ///
    /// # Errors
    /// - [`Error::Timeout`]: call this again, as after cancelling it.
    /// - [`Error::ProducerFailed`]: close the producer. The transaction is not known to be aborted.
    pub async fn abort_transaction(&self) -> Result<()> {
        self.0.shared.abort_transaction().await
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("metrics", &self.metrics()).finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.state.lock().end(Error::Closed);
    }
}

impl Shared {
    fn new(settings: Settings, cluster: Cluster) -> Arc<Self> {
        let settings = Arc::new(settings);
        let (memory, signals) = (Memory::new(&settings), Arc::<Signals>::default());
        Arc::new(Self {
            cluster,
            state: Mutex::new(Accumulator::new(settings.clone(), memory.clone(), signals.clone())),
            settings,
            memory,
            signals,
            coordinator: Coordinator::default(),
            turn: tokio::sync::Mutex::default(),
            blocked: Mutex::default(),
        })
    }

    /// Appends a record to a batch without waiting, which succeeds for almost all records. If it returns `None`,
    /// [`Self::send`] handles the record and reports any error.
    fn try_send(&self, record: &ProducerRecord<'_>) -> Option<Delivery> {
        let now_ms = now_ms();
        let timestamp_ms = Some(record.timestamp_ms.unwrap_or(now_ms)).filter(|ms| *ms >= -1)?;
        let mut state = self.state.lock();
        if state.should_yield(now_ms) {
            return None;
        }
        state.append(record, timestamp_ms, false, Instant::now).ok()
    }

    async fn send(&self, record: &ProducerRecord<'_>) -> Result<Delivery> {
        let (timestamp_ms, partition) = timestamp_and_partition(record)?;
        tokio::task::yield_now().await;
        let deadline = deadline(self.settings.config.max_block);
        let (mut waiter, mut turn) = (None, None);
        loop {
            let appended = self.state.lock().append(record, timestamp_ms, turn.is_some(), Instant::now);
            match appended {
                Ok(delivery) => return Ok(delivery),
                Err(Blocked::Refused(error)) => return Err(*error),
                Err(Blocked::Metadata) => {
                    (waiter, turn) = (None, None);
                    self.wait_for_metadata(record.topic, partition, deadline).await?;
                }
                Err(Blocked::Memory) => {
                    waiter.get_or_insert_with(|| Waiter::new(self));
                    let waited = match turn {
                        None => timeout_at(deadline, self.turn.lock()).await.map(|mine| turn = Some(mine)),
                        Some(_) => timeout_at(deadline, self.memory.released.notified()).await,
                    };
                    waited.map_err(|_| {
                        let (limit, after) =
                            (self.settings.config.buffer_memory, self.settings.config.max_block);
                        Error::timeout(
                            format!("waiting for space in buffer.memory ({limit} bytes)"),
                            after,
                            None,
                        )
                    })?;
                }
            }
        }
    }

    /// Waits until `partition` is known to exist, and returns the number of partitions.
    async fn wait_for_metadata(&self, name: &str, partition: usize, deadline: Instant) -> Result<usize> {
        let mut first_refresh = None;
        loop {
            let refreshed = self.signals.refreshed.notified();
            let last_error = {
                let (mut state, now) = (self.state.lock(), Instant::now());
                state.end.clone().map_or(Ok(()), Err)?;
                let index = state.topics.find_or_add(name, &self.settings, now)?;
                let topic = &mut state.topics[index];
                topic.used_at = now;
                if partition < topic.count {
                    return Ok(topic.count);
                }
                let refreshes = topic.refreshes.saturating_sub(*first_refresh.get_or_insert(topic.refreshes));
                let error = topic
                    .error
                    .clone()
                    .or_else(|| (topic.count > 0).then(|| missing_partition(name, partition, topic.count)));
                let is_missing = topic.error.is_none() && refreshes >= REFRESHES_FOR_MISSING_PARTITION;
                match error {
                    Some(error) if is_missing || refreshes > 0 && !error.is_retriable() => return Err(error),
                    error => {
                        topic.is_stale = true;
                        error
                    }
                }
            };
            self.signals.refresher.notify_one();
            if timeout_at(deadline, refreshed).await.is_err() {
                let operation = format!("waiting for the metadata of topic {name}");
                return Err(Error::timeout(operation, self.settings.config.max_block, last_error));
            }
        }
    }

    async fn wait_for_batches(&self) {
        let outcomes = self.state.lock().flush(Instant::now());
        for outcome in outcomes {
            outcome.settled().await;
        }
    }

    fn resolve(&self, request: Request, respond: impl FnMut(&Attempt) -> Response) {
        self.state.lock().resolve(request, respond, Duration::ZERO, Instant::now());
    }

    fn shut_down(&self) {
        let mut state = self.state.lock();
        state.end(Error::Closed);
        state.fail_all(&Error::Closed);
        self.memory.close();
    }
}

/// A guard that counts one `send` call as waiting for buffer memory.
struct Waiter<'a>(&'a Shared);

impl<'a> Waiter<'a> {
    fn new(shared: &'a Shared) -> Self {
        let mut state = shared.state.lock();
        state.waiters += 1;
        shared.blocked.lock().1.get_or_insert_with(Instant::now);
        shared.signals.sender.notify_one();
        Self(shared)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.waiters -= 1;
        let (total, since) = &mut *self.0.blocked.lock();
        if let Some(since) = since.take_if(|_| state.waiters == 0) {
            *total += since.elapsed();
        }
    }
}

/// Returns the record's timestamp, and the index of a partition that the topic must have before the record can be sent.
fn timestamp_and_partition(record: &ProducerRecord<'_>) -> Result<(i64, usize)> {
    let timestamp_ms = record.timestamp_ms.unwrap_or_else(now_ms);
    if timestamp_ms < -1 {
        return Err(Error::Usage(format!("the timestamp {timestamp_ms} is negative")));
    }
    let partition = record.partition.unwrap_or(0);
    let partition = usize::try_from(partition)
        .map_err(|_| Error::Usage(format!("the partition {partition} is negative")))?;
    Ok((timestamp_ms, partition))
}

fn missing_partition(topic: &str, partition: usize, count: usize) -> Error {
    let message = Some(format!("the topic has {count} partitions"));
    Error::broker(format!("producing to {topic}-{partition}"), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message)
}

fn now_ms() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    elapsed.as_secs() as i64 * 1000 + i64::from(elapsed.subsec_millis())
}
