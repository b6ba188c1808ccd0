//! The transaction coordinator in the coordinator runtime: one shard per partition of `__transaction_state`.
//!
//! A marker revokes its producer's verification guards, so a slow batch cannot reopen a transaction. At startup, a
//! standalone server ends the transactions that no coordinator state covers. A cluster member must not end them,
//! because another broker may be their coordinator.

mod batching;
mod delivery;
mod eviction;
mod markers;
mod remote;
mod survey;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_coordinator::transaction::{
    Partitions, Producer, TransactionCommand, TransactionConfig, TransactionEffects, TransactionNotice,
    TransactionReply, TransactionShard,
};
use weir_coordinator::{AppendError, AppendId, ReplayError, Token, UncommittedIds, Usage};
use weir_metadata::controller::TRANSACTION_VERSION;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::BatchHeader;

pub(crate) use self::eviction::eviction_threshold_bytes;
pub(crate) use self::markers::{LocalMarkers, MarkerWrite};
pub(crate) use self::remote::Remote;
use self::survey::Survey;
use super::charge::StateCharge;
use super::runtime::{BatchKind, Coordinator, Runtime, Services, Step, response};
use crate::replica::{Partition, VerificationGuard};
use crate::telemetry::Telemetry;

/// The topic that holds the state of transactional ids.
pub(crate) const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";
/// In a cluster, a producer's previous transaction completes only after EndTxn has returned. Its next batch waits for
/// that this long, as in Kafka, before the producer gets a retriable error.
const COMPLETION_WAIT: Duration = Duration::from_millis(100);
const FIRST_COMPLETION_BACKOFF: Duration = Duration::from_millis(1);
/// A decided transaction that lacks a marker for this long is reported as stuck.
const STUCK_MARKERS_MS: i64 = 60_000;

/// All transaction shards of the server.
pub(crate) type Transactions = Runtime<TransactionCoordinator>;

/// The state that all shards of the transaction coordinator share.
pub(crate) struct TransactionCoordinator {
    config: Arc<TransactionConfig>,
    usage: Arc<Usage>,
    charge: Arc<StateCharge>,
    /// The lock that is held while transactional ids are evicted, taken before any shard's lock. It guards the time of the
    /// last log line about eviction.
    evicting: Mutex<Option<Instant>>,
    /// After a loading shard has asked for memory, it does not ask again until the transactional ids take this many bytes.
    next_replay_check_bytes: AtomicU64,
    local: LocalMarkers,
    /// The means to reach other brokers, or `None` on a standalone server.
    remote: Option<Remote>,
    has_markers: Notify,
    survey: Mutex<Survey>,
    image: Arc<ArcSwap<MetadataImage>>,
    telemetry: Arc<Telemetry>,
}

impl TransactionCoordinator {
    pub(crate) fn new(
        config: TransactionConfig,
        charge: Arc<StateCharge>,
        local: LocalMarkers,
        remote: Option<Remote>,
        services: &Services,
    ) -> Self {
        TransactionCoordinator {
            config: Arc::new(config),
            usage: Arc::new(Usage::with_memory(charge.clone())),
            charge,
            evicting: Mutex::default(),
            next_replay_check_bytes: AtomicU64::new(0),
            local,
            remote,
            has_markers: Notify::new(),
            survey: Mutex::default(),
            image: Arc::clone(&services.image),
            telemetry: Arc::clone(&services.telemetry),
        }
    }

    fn follow_feature_level(&self, shard: &mut TransactionShard) {
        shard.set_transaction_version(self.image.load().features().level(TRANSACTION_VERSION));
    }
}

impl Coordinator for TransactionCoordinator {
    type Shard = TransactionShard;
    type Effects = TransactionEffects;
    type Response = TransactionReply;
    const TOPIC: &'static str = TRANSACTION_STATE_TOPIC;

    fn usage(&self) -> &Usage {
        &self.usage
    }

    fn settle(&self) {
        self.charge.settle(&self.usage);
    }

    fn new_shard(&self) -> TransactionShard {
        TransactionShard::new(Arc::clone(&self.config), Arc::clone(&self.usage))
    }

    fn replay(
        &self,
        shard: &mut TransactionShard,
        _: i64,
        batch: &BatchHeader,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        if batch.is_control() {
            return Ok(true);
        }
        self.limit_replay()?;
        shard.replay(key, value)
    }

    fn serve_committed(shard: &mut TransactionShard, uncommitted: UncommittedIds) {
        shard.serve_committed(uncommitted);
    }

    fn stuck(shard: &TransactionShard, now_ms: i64) -> Option<String> {
        let seconds = shard.longest_unfinished_ms(now_ms).filter(|it| *it >= STUCK_MARKERS_MS)? / 1000;
        Some(format!(
            "a transaction ended {seconds} s ago and still lacks markers; check that its partitions have leaders and \
             enough in-sync replicas"
        ))
    }

    fn loaded(&self, shard: &mut TransactionShard, _: &Partition, now_ms: i64) -> Vec<TransactionEffects> {
        self.follow_feature_level(shard);
        let mut survey = self.survey.lock();
        let notices = shard.reconcile(|producer_id| survey.claim(producer_id));
        let mut effects = shard.loaded(now_ms);
        effects.notices = notices;
        // This may be the last shard whose load was awaited before aborting the open transactions that no coordinator knows.
        effects.has_markers = true;
        vec![effects]
    }

    fn append_done(
        shard: &mut TransactionShard,
        now_ms: i64,
        id: AppendId,
        result: Result<i64, AppendError>,
    ) -> TransactionEffects {
        shard.append_done(now_ms, id, result)
    }

    fn tick(&self, shard: &mut TransactionShard, now_ms: i64) -> TransactionEffects {
        self.follow_feature_level(shard);
        shard.tick(now_ms)
    }

    fn next_deadline_ms(shard: &TransactionShard) -> Option<i64> {
        shard.next_deadline_ms()
    }

    fn cancel(_: &mut TransactionShard, _: i64, _: Token) -> TransactionEffects {
        TransactionEffects::default()
    }

    fn unload(shard: &mut TransactionShard) -> TransactionEffects {
        shard.unload()
    }

    fn step(&self, effects: TransactionEffects, partition: i32) -> Step<TransactionReply> {
        for notice in &effects.notices {
            if let TransactionNotice::MemoryExhausted { .. } = notice {
                self.telemetry.state_refused(keys::MEMORY_BUDGET_BYTES.name, notice);
            } else if let Some(suppressed) = self.telemetry.group_log.allow() {
                tracing::warn!(partition, suppressed, "{notice}");
            }
        }
        if effects.has_markers {
            self.has_markers.notify_one();
        }
        Step { replies: effects.replies, appends: effects.appends }
    }
}

impl Transactions {
    /// Runs a command. If it ends a transaction on a standalone server, the markers are written before it returns, so that
    /// the producer's next transaction need not wait.
    pub(crate) async fn run(
        self: &Arc<Self>,
        id: &str,
        command: TransactionCommand,
        unused_producer_id: Option<i64>,
    ) -> TransactionReply {
        let slot = match self.home(id) {
            Ok(slot) => slot,
            Err(_) if id.is_empty() => return TransactionReply::Refused(ErrorCode::INVALID_REQUEST),
            Err(code) => return TransactionReply::Refused(code),
        };
        if matches!(command, TransactionCommand::Init { .. }) && unused_producer_id.is_some() {
            self.evict_for_new_id().await;
        }
        let may_end = !matches!(command, TransactionCommand::Add { .. });
        let submitted = self.request(&slot, BatchKind::Plain, |shard, now_ms, token| {
            self.coordinator.follow_feature_level(shard);
            shard.handle(now_ms, token, id, command, unused_producer_id)
        });
        let response = response(submitted).await.unwrap_or_else(TransactionReply::Refused);
        if may_end {
            self.deliver(&slot, id).await;
            if self.coordinator.remote.is_none() {
                // Wait for the transaction's markers to be written, because the background task may have taken them first.
                slot.wait_for_writes(|shard| !shard.is_writing(id)).await;
            }
        }
        response
    }

    /// Adds partitions to the producer's transaction.
    pub(crate) async fn add(
        self: &Arc<Self>,
        id: &str,
        producer: Producer,
        partitions: Partitions,
        bumps_epoch: bool,
    ) -> Result<(), ErrorCode> {
        match self.run(id, TransactionCommand::Add { producer, partitions, bumps_epoch }, None).await {
            TransactionReply::Refused(code) => Err(code),
            _ => Ok(()),
        }
    }

    /// Checks that a partition is in the producer's transaction.
    pub(crate) fn verify(
        &self,
        id: &str,
        producer: Producer,
        topic: &str,
        index: i32,
    ) -> Result<(), ErrorCode> {
        self.look(&*self.home(id)?, |shard| shard.verify(id, producer, topic, index))
    }

    /// Makes sure that a batch for `partition` is going to get a marker. With `bumps_epoch` (transaction version 2) the
    /// partition is added to the transaction; otherwise the client must have added it.
    ///
    /// # Errors
    /// The coordinator's code, but INVALID_PRODUCER_EPOCH for a fenced producer.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        id: &str,
        producer: Producer,
        partition: &Arc<Partition>,
        bumps_epoch: bool,
    ) -> Result<VerificationGuard, ErrorCode> {
        let admitted = match &self.coordinator.remote {
            Some(remote) => {
                Box::pin(self.admit_in_cluster(remote, id, producer, partition, bumps_epoch)).await
            }
            None => {
                let guard = VerificationGuard::new(partition, producer, bumps_epoch);
                let name = (partition.name().topic(), partition.index());
                self.verify_or_add(id, producer, name, bumps_epoch).await.map(|()| guard)
            }
        };
        admitted.map_err(|code| {
            if code == ErrorCode::PRODUCER_FENCED { ErrorCode::INVALID_PRODUCER_EPOCH } else { code }
        })
    }

    async fn verify_or_add(
        self: &Arc<Self>,
        id: &str,
        producer: Producer,
        (topic, index): (&str, i32),
        adds: bool,
    ) -> Result<(), ErrorCode> {
        match self.verify(id, producer, topic, index) {
            Err(ErrorCode::TRANSACTION_ABORTABLE) if adds => {
                self.add(id, producer, Partitions::one(topic.into(), index), true).await
            }
            verified => verified,
        }
    }

    async fn admit_in_cluster(
        self: &Arc<Self>,
        remote: &Remote,
        id: &str,
        producer: Producer,
        partition: &Arc<Partition>,
        adds: bool,
    ) -> Result<VerificationGuard, ErrorCode> {
        let name = (partition.name().topic(), partition.index());
        let (began, mut backoff) = (Instant::now(), FIRST_COMPLETION_BACKOFF);
        loop {
            let guard = VerificationGuard::new(partition, producer, adds);
            let verified = match self.home(id) {
                _ if guard.continues_transaction().await => return Ok(guard),
                Ok(_) => self.verify_or_add(id, producer, name, adds).await,
                Err(_) => remote.verify(id, producer, name, adds).await,
            };
            match verified {
                // Retry if a transaction marker has revoked the verification meanwhile. The marker may be the previous
                // transaction's: before Kafka 4.2, a marker does not show that it bumps the epoch.
                Ok(()) if adds && guard.is_revoked() => {}
                Err(ErrorCode::CONCURRENT_TRANSACTIONS) if adds => {}
                verified => return verified.map(|()| guard),
            }
            if began.elapsed() >= COMPLETION_WAIT {
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            tokio::time::sleep(backoff).await;
            backoff *= 2;
        }
    }
}
