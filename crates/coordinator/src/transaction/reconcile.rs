//! Compares the replayed state with what the partitions hold.
//!
//! A power failure can cut a different suffix off each log, leaving a transaction open in a partition that the
//! coordinator would never end. It is committed if the state proves that outcome, and aborted otherwise. If the state log
//! itself lost records, the producer is fenced, so that it cannot commit the rest of a partly aborted transaction.

use std::sync::Arc;

use super::TransactionState::{CompleteAbort, CompleteCommit, Ongoing, PrepareAbort, PrepareCommit};
use super::metadata::EPOCH_BUMP_VERSION;
use super::{
    Marker, Markers, Partitions, Producer, TransactionMetadata, TransactionNotice, TransactionShard,
};

/// A transaction that is open in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The partition's topic.
    pub topic: Arc<str>,
    /// The partition's index.
    pub index: i32,
    /// The producer's epoch in that partition.
    pub epoch: i16,
    /// Whether the partition knows that the transaction was aborted, and has only lost the marker.
    pub is_aborted: bool,
}

impl OpenTransaction {
    /// Returns the marker that commits or aborts this transaction. It carries the producer's next epoch.
    pub fn markers(&self, producer_id: i64, commit: bool) -> Markers {
        let producer = Producer { id: producer_id, epoch: self.epoch.saturating_add(1) };
        Markers {
            marker: Marker { producer, commit, bumps_epoch: true },
            partitions: Arc::new(Partitions::one(Arc::clone(&self.topic), self.index)),
        }
    }
}

/// The producer state that the partitions' logs hold for one producer id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProducerTraces {
    /// The producer's highest epoch in any partition.
    pub max_epoch: i16,
    /// The producer's open transactions.
    pub open: Vec<OpenTransaction>,
}

impl TransactionMetadata {
    /// Whether the transaction that is open in a partition (`open`) is the one that the coordinator's stored state
    /// describes.
    fn accounts_for(&self, open: &OpenTransaction) -> bool {
        let was_bumped = self.client_version >= EPOCH_BUMP_VERSION;
        let behind = i32::from(self.producer.epoch) - i32::from(open.epoch);
        let is_listed = self.partitions.contains(&open.topic, open.index);
        match self.state {
            Ongoing => is_listed && behind == 0,
            PrepareCommit => is_listed && behind == i32::from(was_bumped),
            PrepareAbort => is_listed && behind >= i32::from(was_bumped),
            // Only an epoch bump proves that the partition's open transaction is the committed one. Without a bump, it could
            // also be the producer's next transaction.
            CompleteCommit => was_bumped && behind == 1,
            _ => false,
        }
    }

    fn reconcile(&mut self, traces: &ProducerTraces) -> Vec<Markers> {
        let is_stale = traces.max_epoch > self.producer.epoch
            || traces.open.iter().any(|open| open.epoch >= self.producer.epoch && !self.accounts_for(open));
        let is_committed = matches!(self.state, PrepareCommit | CompleteCommit);
        let repair = |open: &OpenTransaction| {
            if is_stale || self.state.is_idle() || !self.accounts_for(open) {
                return Some(open.markers(self.producer.id, is_committed && self.accounts_for(open)));
            }
            // The state may describe a later transaction with the same epoch, which goes on after this marker.
            let producer = Producer { epoch: open.epoch, ..self.producer };
            let marker = Marker { producer, commit: false, bumps_epoch: false };
            let is_earlier = open.is_aborted && self.client_version < EPOCH_BUMP_VERSION;
            is_earlier.then(|| Markers { marker, ..open.markers(producer.id, false) })
        };
        let repairs = traces.open.iter().filter_map(repair).collect();
        if is_stale {
            // This repair of the transaction's state is not written to the log: the markers carry a higher epoch, so the
            // next startup reaches the same decision.
            self.last_epoch = traces.max_epoch.max(self.producer.epoch);
            self.producer.epoch = self.last_epoch.saturating_add(1);
            self.state = CompleteAbort;
            self.next_producer_id = -1;
            self.partitions = Arc::default();
        }
        repairs
    }
}

impl TransactionShard {
    /// Repairs the transactions on which the state log and the partitions disagree. Call it between the
    /// replay and [`Self::loaded`]. `traces` is called once for each producer id of this shard.
    pub fn reconcile(
        &mut self,
        mut traces: impl FnMut(i64) -> Option<ProducerTraces>,
    ) -> Vec<TransactionNotice> {
        let mut changed = Vec::new();
        for (id, entry) in &mut self.entries {
            let Some(metadata) = &mut entry.metadata else { continue };
            let Some(traces) = traces(metadata.producer.id) else { continue };
            let before = metadata.producer;
            entry.repairs = metadata.reconcile(&traces);
            if !entry.repairs.is_empty() || metadata.producer != before {
                changed.push((Arc::clone(id), entry.repairs.len()));
            }
        }
        let notice = |(transactional_id, partitions)| {
            self.settle(&transactional_id);
            TransactionNotice::Repaired { transactional_id, partitions }
        };
        changed.into_iter().map(notice).collect()
    }
}
