//! Collects the transactional producers that the partitions know at startup, so that no transaction stays open without state
//! in a coordinator.
//!
//! Each transaction shard claims its producers as it loads. Once all shards have loaded, the open transactions of unclaimed
//! producers are aborted. This is valid only while every partition and every shard is on this broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_budget::{Holder, Lease};
use weir_coordinator::transaction::{OpenTransaction, ProducerTraces};

use super::Transactions;
use crate::replica::Topics;
use crate::telemetry::advice::SET_BUDGET;

/// The memory for one producer id in the startup survey's map, or for one open transaction in that producer's list.
const ENTRY_BYTES: u64 = 128;

/// The producers that the startup scan found in the partitions' logs, and that no transaction coordinator shard has claimed
/// yet.
#[derive(Default)]
pub(super) struct Survey {
    producers: BTreeMap<i64, ProducerTraces>,
    /// The highest coordinator epoch in any transaction marker. No partition rejects a marker with this epoch as fenced.
    coordinator_epoch: i32,
    lease: Option<Lease>,
}

impl Survey {
    pub(super) fn claim(&mut self, producer_id: i64) -> Option<ProducerTraces> {
        self.producers.remove(&producer_id)
    }
}

impl Transactions {
    /// Collects the transactional producers of all partitions. Call it after recovery, before shards load and
    /// requests are accepted. It does nothing in a cluster, where other brokers coordinate most of the
    /// transactions that are open here.
    pub(crate) fn survey(&self, topics: &Topics) {
        if self.coordinator.remote.is_some() {
            return;
        }
        let mut survey = self.coordinator.survey.lock();
        let mut lease = self.services.work.empty_lease(Holder::new("transaction survey", 0));
        let mut unchecked = 0_u64;
        // Collect producers with open transactions first, in case memory is short. Knowing the other producers' epochs only
        // spares them some retries.
        for open_ones in [true, false] {
            for topic in topics.all() {
                for partition in topic.partitions() {
                    for producer in partition.active_producers(usize::MAX) {
                        let is_open = producer.current_txn_start_offset >= 0;
                        if is_open != open_ones || (!is_open && producer.coordinator_epoch < 0) {
                            continue;
                        }
                        survey.coordinator_epoch = survey.coordinator_epoch.max(producer.coordinator_epoch);
                        let is_new = !survey.producers.contains_key(&producer.producer_id);
                        if lease.try_grow(ENTRY_BYTES * (u64::from(is_new) + u64::from(is_open))).is_err() {
                            unchecked += u64::from(is_open);
                            continue;
                        }
                        let traces = survey.producers.entry(producer.producer_id).or_default();
                        let (index, epoch) = (partition.index(), producer.producer_epoch);
                        traces.max_epoch = traces.max_epoch.max(epoch);
                        traces.open.extend(is_open.then(|| OpenTransaction {
                            topic: Arc::clone(&topic.name),
                            index,
                            epoch,
                            is_aborted: partition.has_lost_abort_marker(producer.current_txn_start_offset),
                        }));
                    }
                }
            }
        }
        if unchecked > 0 {
            tracing::warn!(
                "{unchecked} open transactions are not checked against their state; raise memory.budget.bytes{SET_BUDGET}"
            );
        }
        survey.lease = (!survey.producers.is_empty()).then_some(lease);
    }

    /// Once all transaction coordinator shards are loaded, aborts the open transactions in the partitions whose producers no
    /// shard has claimed.
    pub(super) async fn abort_orphans(&self) {
        let survey = &self.coordinator.survey;
        if survey.lock().lease.is_none()
            || self.partitions_by_state().active != self.partition_count().unwrap_or(0) as u64
        {
            return;
        }
        let mut left = std::mem::take(&mut *survey.lock());
        for (producer_id, traces) in &mut left.producers {
            for open in std::mem::take(&mut traces.open) {
                let markers = open.markers(*producer_id, false);
                if !self.coordinator.local.send(&markers, left.coordinator_epoch).await.is_empty() {
                    traces.open.push(open);
                } else if let Some(suppressed) = self.services.telemetry.group_log.allow() {
                    let (topic, partition) = (&*open.topic, open.index);
                    tracing::warn!(
                        topic,
                        partition,
                        producer_id,
                        suppressed,
                        "aborted a hanging transaction that is unknown to its coordinator"
                    );
                }
            }
        }
        left.producers.retain(|_, traces| !traces.open.is_empty());
        if !left.producers.is_empty() {
            *survey.lock() = left;
        }
    }
}
