//! The requests for a producer id and those to the transaction coordinator.
//!
//! No request names its transaction, so one that arrives late would act on the next. Each transaction therefore has an epoch of
//! its own. With KIP-890, the response to EndTxn has the next one. Otherwise InitProducerId precedes the next transaction.
//! Before Kafka 2.5, that request could fence a newer producer, so it is sent only right after a failure or a repeated EndTxn.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use weir_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, ApiKey, ApiVersionsRequest,
    EndTxnRequest, EndTxnResponse, InitProducerIdRequest, InitProducerIdResponse, TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
};

use weir_rpc::InVersions;

use super::Shared;
use super::link::ADDING_VERSION;
use super::queue::Identity;
use super::transaction::{Phase, Transaction};
use crate::cluster::{Address, CoordinatorKind, Request, retry};
use crate::config::millis;
use crate::error::check;
use crate::partition::by_topic;
use crate::{Error, ErrorCode, GroupMetadata, Offsets, Result};

/// The pauses before the first retries of a request while the coordinator still writes the markers of the previous
/// transaction. That usually takes a few milliseconds, far less than `retry.backoff.ms`.
const CONCURRENT_TRANSACTION_PAUSES_MS: [u64; 5] = [2, 4, 8, 16, 32];

/// An EndTxn or TxnOffsetCommit request of version 2 of the transaction protocol.
type OfV2<R> = InVersions<R, 5, 5>;
/// A TxnOffsetCommit request with the member's id and generation (KIP-447).
type OfMember = InVersions<TxnOffsetCommitRequest, 3, 3>;

#[derive(Debug, Default)]
pub(super) struct Coordinator {
    /// Whether earlier producers with this `transactional.id` have been fenced.
    is_initialized: AtomicBool,
    /// A lock that is held for the whole of a transactional call: the initialization, a commit, an abort or an offset
    /// commit.
    operation: Mutex<()>,
    /// A lock that is held during each request that changes the transaction, so that no such request overtakes another.
    requests: Mutex<()>,
    transaction_address: parking_lot::Mutex<Option<(String, Address)>>,
    group_address: parking_lot::Mutex<Option<(String, Address)>>,
}

/// Fails the transaction if a call is cancelled while its effect is unknown.
struct FailOnDrop<'a>(Option<&'a Shared>);

impl Drop for FailOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(shared) = self.0 {
            shared
                .state
                .lock()
                .fail_transaction(Error::Usage("send_offsets_to_transaction was cancelled".to_owned()));
        }
    }
}

impl Shared {
    /// Gets the first producer id. For a transactional producer, this fences its predecessors and ends their transaction.
    pub(super) async fn initialize(&self) -> Result<()> {
        if self.settings.is_transactional() {
            self.init_transactions().await
        } else if self.settings.is_idempotent {
            self.new_producer_id().await
        } else {
            Ok(())
        }
    }

    pub(super) async fn init_transactions(&self) -> Result<()> {
        let _operation = self.coordinator.operation.lock().await;
        self.state.lock().transaction()?;
        if !self.coordinator.is_initialized.load(Ordering::Acquire) {
            let uses_v2 = retry(&self.cluster, "initializing transactions", || self.supports_v2()).await?;
            self.state.lock().transaction()?.uses_v2 = uses_v2;
            self.new_epoch().await?;
            self.coordinator.is_initialized.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Makes the requests that must succeed before batches can be sent. A transactional producer adds partitions to its
    /// transaction; any other producer replaces a producer id whose epochs are used up.
    pub(super) async fn serve_batches(&self) {
        loop {
            self.signals.coordinator.notified().await;
            if self.settings.is_transactional() {
                let _requests = self.coordinator.requests.lock().await;
                match self.add_partitions().await {
                    Ok(()) => self.signals.sender.notify_one(),
                    Err(error) => drop(self.fail_by_coordinator(error)),
                }
            } else if self.state.lock().identity.is_none() {
                match self.new_producer_id().await {
                    Err(error) if !error.is_retriable() => drop(self.state.lock().fail_producer(error)),
                    _ => self.signals.sender.notify_one(),
                }
            }
        }
    }

    pub(super) fn begin_transaction(&self) -> Result<()> {
        let mut state = self.state.lock();
        let transaction = state.transaction()?;
        if !self.coordinator.is_initialized.load(Ordering::Acquire) {
            return Err(Error::Usage(
                "the producer connected lazily; call init_transactions first".to_owned(),
            ));
        }
        let Phase::Ready = transaction.phase else { return Err(transaction.wrong_phase()) };
        transaction.phase = Phase::Open;
        Ok(())
    }

    pub(super) async fn commit_transaction(&self) -> Result<()> {
        let _operation = self.coordinator.operation.lock().await;
        self.advance(|phase| match phase {
            Phase::Open | Phase::Flushing => Some(Phase::Flushing),
            Phase::Committing => Some(Phase::Committing),
            _ => None,
        })?;
        self.wait_for_batches().await;
        let _requests = self.coordinator.requests.lock().await;
        self.advance(|phase| {
            matches!(phase, Phase::Flushing | Phase::Committing).then_some(Phase::Committing)
        })?;
        match self.end_transaction(true).await {
            Err(error) if error.code() == Some(ErrorCode::TRANSACTION_ABORTABLE) => {
                self.advance(|_| Some(Phase::Flushing))?;
                return Err(self.fail_by_coordinator(error));
            }
            result => result.map_err(|error| self.fail_unless_retriable(error))?,
        }
        // The new epoch cannot wait for the next transaction. The producer may be fenced by then, and Kafka aborts the
        // successor's open transaction before it compares the epochs.
        let (renews_now, supports_bump) = self.state.lock().transaction().map(|transaction| {
            let renews_now = transaction.needs_new_epoch && transaction.is_started;
            // If this call is cancelled, a repeated commit must not send EndTxn with an epoch that may be outdated.
            transaction.is_started &= !transaction.supports_bump;
            (renews_now, transaction.supports_bump)
        })?;
        let renewed = match if renews_now { self.new_epoch().await } else { Ok(()) } {
            Err(Error::Timeout { .. }) if supports_bump => Ok(()),
            result => result,
        };
        let mut state = self.state.lock();
        state.transaction()?.finish();
        // The transaction is committed, even if the producer cannot begin another.
        if let Err(error) = renewed {
            state.fail_producer(error);
        }
        Ok(())
    }

    pub(super) async fn abort_transaction(&self) -> Result<()> {
        let _operation = self.coordinator.operation.lock().await;
        self.advance(|phase| {
            (!matches!(phase, Phase::Ready | Phase::Committing)).then_some(Phase::Aborting)
        })?;
        self.state.lock().fail_all(&Error::TransactionAborted);
        // Wait until no batch is left, because one that arrived after the transaction marker would become part of the next
        // transaction.
        loop {
            let emptied = self.signals.emptied.notified();
            self.state.lock().transaction()?;
            if self.state.lock().is_empty() {
                break;
            }
            emptied.await;
        }
        let _requests = self.coordinator.requests.lock().await;
        self.end_aborted().await.map_err(|error| self.fail_unless_retriable(error))?;
        let mut state = self.state.lock();
        // Discard the unreported record failures, because the application gave those records up when it aborted.
        let _ = state.tally.take_unobserved();
        state.transaction()?.finish();
        Ok(())
    }

    async fn end_aborted(&self) -> Result<()> {
        let (is_started, is_confirmed, supports_bump) = {
            let mut state = self.state.lock();
            let has_gap = state.has_gap();
            let transaction = state.transaction()?;
            transaction.needs_new_epoch |= has_gap;
            (transaction.is_started, transaction.is_confirmed, transaction.supports_bump)
        };
        match self.end_transaction(false).await {
            // The coordinator never started this transaction, and nothing was sent in it. After a confirmation, the same code
            // can mean that the transaction was committed.
            Err(Error::Broker { code: ErrorCode::INVALID_TXN_STATE, .. }) if !is_confirmed => {}
            result => result?,
        }
        let needs_new_epoch = {
            let mut state = self.state.lock();
            let transaction = state.transaction()?;
            // If the epoch bump times out, a repeated abort must not send EndTxn with an epoch that may be outdated.
            transaction.is_started &= !supports_bump;
            transaction.needs_new_epoch
        };
        // Without KIP-360, a new epoch is requested only if the EndTxn request above was sent, because only its response
        // proves that a new epoch would not fence a newer producer.
        if needs_new_epoch && (supports_bump || is_started) {
            self.new_epoch().await?;
        }
        Ok(())
    }

    pub(super) async fn send_offsets(&self, offsets: &Offsets, group: &GroupMetadata) -> Result<()> {
        let _operation = self.coordinator.operation.lock().await;
        let _requests = self.coordinator.requests.lock().await;
        self.state.lock().transaction()?.check_is_open()?;
        if offsets.is_empty() {
            return Ok(());
        }
        let mut guard = FailOnDrop(Some(self));
        let result = self.commit_offsets(offsets, group).await;
        guard.0 = None;
        result.map_err(|error| self.fail_by_coordinator(error))
    }

    async fn commit_offsets(&self, offsets: &Offsets, group: &GroupMetadata) -> Result<()> {
        let Identity { id: producer_id, epoch: producer_epoch } = self.start().await?;
        let (transactional_id, group_id) = (self.transactional_id(), &group.group_id);
        let context = || format!("adding the offsets of group {group_id:?} to the transaction");
        let request = AddOffsetsToTxnRequest {
            transactional_id: transactional_id.to_owned(),
            producer_id,
            producer_epoch,
            group_id: group_id.clone(),
            ..Default::default()
        };
        if !self.uses_v2() {
            self.call(None, |_| request.clone(), |response| check(response.error_code, context)).await?;
        }
        self.state.lock().transaction()?.confirm(&[]);
        let partitions = offsets.iter().map(|(partition, offset)| {
            let entry = TxnOffsetCommitRequestPartition {
                partition_index: partition.partition,
                committed_offset: offset.offset,
                committed_leader_epoch: offset.leader_epoch.unwrap_or(-1),
                committed_metadata: Some(offset.metadata.clone()),
                ..Default::default()
            };
            (partition.topic.clone(), entry)
        });
        let topic =
            |(name, partitions)| TxnOffsetCommitRequestTopic { name, partitions, ..Default::default() };
        let request = TxnOffsetCommitRequest {
            transactional_id: transactional_id.to_owned(),
            group_id: group_id.clone(),
            producer_id,
            producer_epoch,
            generation_id_or_member_epoch: group.generation_id,
            member_id: group.member_id.clone(),
            group_instance_id: group.group_instance_id.clone(),
            topics: by_topic(partitions).into_iter().map(topic).collect(),
            ..Default::default()
        };
        let read = |response: TxnOffsetCommitResponse| {
            let results = response.topics.iter().flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|partition| (&*topic.name, partition.partition_index, partition.error_code))
            });
            check_partitions(results, offsets.len(), |partition| {
                format!("committing the offset of {partition} for group {group_id:?} in the transaction")
            })
        };
        if self.uses_v2() {
            self.call(Some(group_id), |_| -> OfV2<_> { InVersions(&request) }, read).await
        } else if *group == GroupMetadata::new(group_id) {
            self.call(Some(group_id), |_| &request, read).await
        } else {
            let result =
                self.call(Some(group_id), |_| -> OfMember { InVersions(request.clone()) }, read).await;
            result.map_err(|error| match error {
                Error::Unsupported(reason) => Error::Unsupported(format!(
                    "{reason}; before Kafka 2.5, a transaction cannot fence a group's member, so pass GroupMetadata::new and \
                     give each input partition its own transactional.id"
                )),
                error => error,
            })
        }
    }

    async fn add_partitions(&self) -> Result<()> {
        let (keys, partitions): (Vec<_>, Vec<_>) = {
            let state = self.state.lock();
            let wanted = state.transaction.iter().filter(|open| open.is_live()).flat_map(|open| &open.wanted);
            wanted.map(|key| (*key, (state.topics[key.topic].name.clone(), key.partition as i32))).unzip()
        };
        if keys.is_empty() {
            return Ok(());
        }
        let identity = self.start().await?;
        if self.uses_v2() {
            return self.state.lock().transaction().map(|transaction| transaction.confirm(&keys));
        }
        let topic = |(name, partitions)| AddPartitionsToTxnTopic { name, partitions, ..Default::default() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.transactional_id().to_owned(),
            v3_and_below_producer_id: identity.id,
            v3_and_below_producer_epoch: identity.epoch,
            v3_and_below_topics: by_topic(partitions).into_iter().map(topic).collect(),
            ..Default::default()
        };
        self.call(
            None,
            |_| request.clone(),
            |response| {
                let results = response.results_by_topic_v3_and_below.iter().flat_map(|topic| {
                    let partitions = topic.results_by_partition.iter();
                    partitions.map(|partition| {
                        (&*topic.name, partition.partition_index, partition.partition_error_code)
                    })
                });
                match check_partitions(results, keys.len(), |partition| {
                    format!("adding {partition} to the transaction")
                }) {
                    // Stop retrying once the transaction can no longer send records, because an abort waits for this
                    // request.
                    Err(error) if error.is_retriable() && !self.is_live() => Err(Error::TransactionAborted),
                    result => result,
                }
            },
        )
        .await?;
        self.state.lock().transaction.iter_mut().for_each(|transaction| transaction.confirm(&keys));
        Ok(())
    }

    /// Returns the producer id and epoch for a request that may start the transaction at the coordinator. It must be called
    /// before each such request.
    async fn start(&self) -> Result<Identity> {
        let can_renew = |open: &Transaction| open.needs_new_epoch && open.supports_bump && !open.is_started;
        if self.state.lock().transaction.as_ref().is_some_and(can_renew) {
            self.new_epoch().await?;
        }
        let mut state = self.state.lock();
        state.transaction.iter_mut().for_each(|transaction| transaction.is_started = true);
        state.identity.ok_or(Error::Closed)
    }

    async fn end_transaction(&self, committed: bool) -> Result<()> {
        let identity = {
            let mut state = self.state.lock();
            let is_started = state.transaction()?.is_started;
            state.identity.filter(|_| is_started)
        };
        let Some(Identity { id: producer_id, epoch: producer_epoch }) = identity else { return Ok(()) };
        let transactional_id = self.transactional_id().to_owned();
        let request =
            EndTxnRequest { transactional_id, producer_id, producer_epoch, committed, ..Default::default() };
        let context = || format!("{} the transaction", if committed { "committing" } else { "aborting" });
        if self.uses_v2() {
            let read =
                |it: EndTxnResponse| identity_of(it.error_code, it.producer_id, it.producer_epoch, context);
            let identity = self.call(None, |_| -> OfV2<_> { InVersions(&request) }, read).await?;
            self.state.lock().change_epoch(identity);
        } else {
            let build = |_| {
                if let Some(transaction) = &mut self.state.lock().transaction {
                    transaction.ends_sent += 1;
                    transaction.needs_new_epoch |= transaction.supports_bump || transaction.ends_sent > 1;
                }
                &request
            };
            self.call(None, build, |response| check(response.error_code, context)).await?;
        }
        tracing::debug!(committed, "the transaction ended");
        Ok(())
    }

    async fn new_epoch(&self) -> Result<()> {
        let (id, current) = (self.transactional_id(), self.state.lock().identity);
        let build = |version| {
            let mut state = self.state.lock();
            state.transaction.iter_mut().for_each(|transaction| transaction.supports_bump = version >= 3);
            let current = current.filter(|_| version >= 3).unwrap_or(Identity { id: -1, epoch: -1 });
            InitProducerIdRequest {
                transactional_id: Some(id.to_owned()),
                transaction_timeout_ms: millis(self.settings.config.transaction_timeout),
                producer_id: current.id,
                producer_epoch: current.epoch,
                ..Default::default()
            }
        };
        let context = || format!("initializing transactional.id {id:?}");
        let read = |it: InitProducerIdResponse| {
            identity_of(it.error_code, it.producer_id, it.producer_epoch, context)
        };
        let identity = self.call(None, build, read).await?;
        self.state.lock().change_epoch(identity);
        Ok(())
    }

    async fn new_producer_id(&self) -> Result<()> {
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            ..Default::default()
        };
        let attempt = || async {
            let response = self.cluster.call_any(|_| request.clone()).await?;
            let context = "getting a producer id for enable.idempotence";
            if response.error_code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED {
                // Since KIP-679, a principal that may write to any topic gets a producer id.
                let advice = "the principal needs Write on the topic, and before Kafka 2.8 also IdempotentWrite on the cluster";
                return Err(Error::broker(context, response.error_code, Some(advice.to_owned())));
            }
            identity_of(response.error_code, response.producer_id, response.producer_epoch, || {
                context.to_owned()
            })
        };
        let identity = retry(&self.cluster, "getting a producer id", attempt).await?;
        self.state.lock().identity = Some(identity);
        Ok(())
    }

    /// Whether the cluster has version 2 of the transaction protocol. It fails early if the broker does not support
    /// transactions, because the coordinator lookup would only time out.
    async fn supports_v2(&self) -> Result<bool> {
        let request = ApiVersionsRequest {
            client_software_name: "weir".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        let response = self.cluster.call_any(|_| request.clone()).await?;
        let has = |key: ApiKey, version| {
            response.api_keys.iter().any(|api| api.api_key == key.code() && api.max_version >= version)
        };
        if has(ApiKey::EndTxn, 0) {
            let is_enabled = (response.finalized_features.iter())
                .any(|it| it.name == "transaction.version" && it.max_version_level >= 2);
            return Ok(is_enabled && has(ApiKey::EndTxn, 5) && has(ApiKey::Produce, ADDING_VERSION));
        }
        Err(Error::Unsupported("the broker does not support transactions; unset transactional.id".to_owned()))
    }

    /// Sends a request to the coordinator of `group`, or else of the transaction, with retries.
    async fn call<R: Request, T>(
        &self,
        group: Option<&str>,
        build: impl Fn(i16) -> R,
        read: impl Fn(R::Response) -> Result<T>,
    ) -> Result<T> {
        let (kind, key, cached) = match group {
            Some(group) => (CoordinatorKind::Group, group, &self.coordinator.group_address),
            None => {
                (CoordinatorKind::Transaction, self.transactional_id(), &self.coordinator.transaction_address)
            }
        };
        let attempt = || async {
            let known = cached.lock().take().filter(|(known, _)| known == key);
            let (key, address) = match known {
                Some(known) => known,
                None => (key.to_owned(), self.cluster.find_coordinator(kind, key).await?),
            };
            let mut pauses = CONCURRENT_TRANSACTION_PAUSES_MS.into_iter();
            loop {
                let result = read(self.cluster.call(&address, &build).await?);
                match (result.as_ref().err().and_then(Error::code), pauses.next()) {
                    (Some(ErrorCode::CONCURRENT_TRANSACTIONS), Some(ms)) => {
                        tokio::time::sleep(Duration::from_millis(ms)).await;
                    }
                    (Some(ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE), _) => {
                        return result;
                    }
                    _ => {
                        *cached.lock() = Some((key, address));
                        return result;
                    }
                }
            }
        };
        retry(&self.cluster, R::KEY.name(), attempt).await
    }

    /// Moves the transaction to the phase that `next` returns, or fails if its current phase does not allow the call.
    fn advance(&self, next: impl FnOnce(&Phase) -> Option<Phase>) -> Result<()> {
        let mut state = self.state.lock();
        let transaction = state.transaction()?;
        transaction.phase = next(&transaction.phase).ok_or_else(|| transaction.wrong_phase())?;
        Ok(())
    }

    fn fail_by_coordinator(&self, error: Error) -> Error {
        let mut state = self.state.lock();
        // The next transaction needs a new producer epoch, because the failed request may still reach the coordinator.
        state.transaction.iter_mut().for_each(|transaction| transaction.needs_new_epoch = true);
        match error.code() {
            // Brokers before Kafka 2.7 send INVALID_PRODUCER_EPOCH instead of PRODUCER_FENCED.
            Some(ErrorCode::INVALID_PRODUCER_EPOCH) => state.fail_producer(error),
            _ => state.fail_transaction(error),
        }
    }

    fn fail_unless_retriable(&self, error: Error) -> Error {
        match error {
            Error::Closed | Error::ProducerFailed(_) | Error::Timeout { .. } => error,
            error => self.state.lock().fail_producer(error),
        }
    }

    pub(super) fn uses_v2(&self) -> bool {
        self.settings.is_transactional()
            && self.state.lock().transaction.as_ref().is_some_and(|it| it.uses_v2)
    }

    fn is_live(&self) -> bool {
        self.state.lock().transaction.as_ref().is_some_and(|transaction| transaction.is_live())
    }

    fn transactional_id(&self) -> &str {
        self.settings.config.transactional_id.as_deref().unwrap_or_default()
    }
}

fn identity_of(code: ErrorCode, id: i64, epoch: i16, context: impl Fn() -> String) -> Result<Identity> {
    check(code, &context)?;
    if id < 0 || epoch < 0 {
        let message = format!("the response has producer id {id} and epoch {epoch}");
        return Err(Error::broker(context(), ErrorCode::UNKNOWN_SERVER_ERROR, Some(message)));
    }
    tracing::debug!(id, epoch, "got a producer id");
    Ok(Identity { id, epoch })
}

/// Fails with the most specific partition error, or if there are fewer than `expected` results.
fn check_partitions<'a>(
    results: impl Iterator<Item = (&'a str, i32, ErrorCode)> + Clone,
    expected: usize,
    context: impl Fn(&str) -> String,
) -> Result<()> {
    let failed = results.clone().filter(|(.., code)| !code.is_ok());
    match failed.min_by_key(|(.., code)| (*code == ErrorCode::OPERATION_NOT_ATTEMPTED, code.is_retriable())) {
        Some((topic, index, code)) => {
            Err(Error::broker(context(&format!("{}-{index}", topic.escape_debug())), code, None))
        }
        None if results.count() < expected => {
            let message = Some("the response omits it".to_owned());
            Err(Error::broker(context("a partition"), ErrorCode::UNKNOWN_SERVER_ERROR, message))
        }
        None => Ok(()),
    }
}
