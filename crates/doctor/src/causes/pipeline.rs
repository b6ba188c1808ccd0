//! Finds the holders that the same records pass through. A bound on one of them lets the others grow to their own bounds.

use super::heap::{LEAST_SHARE, Measured, is_fixed};
use super::place::carriers;
use crate::catalog::{CAUSES, Cause, Process, Sharers, Side, table};
use crate::graph::Holder;

/// A holder without a known bound is a stage only if it has a twentieth of the live bytes.
const LEAST_STAGE_SHARE: u64 = 20;

#[derive(Debug)]
pub(crate) struct Stage<'a> {
    pub(crate) row: &'static Cause,
    /// `None` if the stage is nearly empty now.
    pub(crate) holder: Option<&'a Holder>,
    /// The bytes of all holders of this kind.
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Pipeline<'a> {
    /// The stage that was asked for comes first.
    pub(crate) stages: Vec<Stage<'a>>,
    /// The live bytes outside the stages.
    pub(crate) other_bytes: u64,
    /// Whether the dump is whole, and has no further large holder that may grow.
    pub(crate) is_measured: bool,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn of(found: &Measured<'a>, row: &'static Cause, holder: Option<&'a Holder>) -> Self {
        let mut first = Stage { row, holder, bytes: holder.map_or(0, |holder| holder.bytes) };
        if first.is_splitting(found) {
            first.row = &table::SPLIT_BATCHES;
        }
        let has_stages = first.row.passes_records && found.holders.configuration.process != Process::Broker;
        let (mut stages, mut is_measured) = (vec![first], found.heap.is_complete);
        let live_bytes = found.holders.live_bytes;
        for other in
            found.holders.largest.iter().filter(|other| holder.is_none_or(|it| !std::ptr::eq(it, *other)))
        {
            let row = other.row();
            let is_client = [table::FETCHES.id, table::PRODUCER_BUFFER.id].contains(&row.id);
            if !(has_stages
                && row.passes_records
                && (is_client || other.bytes >= live_bytes / LEAST_STAGE_SHARE))
            {
                is_measured &= is_fixed(other) || other.bytes < live_bytes / LEAST_SHARE;
            } else if let Some(stage) = stages.iter_mut().find(|stage| stage.row.id == row.id) {
                stage.bytes = stage.bytes.saturating_add(other.bytes);
            } else {
                stages.push(Stage { row, holder: Some(other), bytes: other.bytes });
            }
        }
        for row in CAUSES.iter().filter(|row| has_stages && is_present(found, row)) {
            if stages.iter().all(|stage| stage.row.id != row.id) {
                stages.push(Stage { row, holder: None, bytes: 0 });
            }
        }
        let other_bytes = stages.iter().map(|stage| stage.bytes).fold(live_bytes, u64::saturating_sub);
        Self { stages, other_bytes, is_measured }
    }
}

/// Whether records pass through a kind of holder in this process, however little it holds now.
fn is_present(found: &Measured<'_>, row: &Cause) -> bool {
    let has_sent = found.holders.configuration.pooled_bytes > Some(0);
    match row.side {
        Some(side @ Side::Consumer) => row.id == table::FETCHES.id && !carriers(found.model, side).is_empty(),
        Some(side) => {
            row.passes_records
                && carriers(found.model, side).iter().any(|it| has_sent || it.creator.is_some())
        }
        None => row.passes_records && found.model.instances(row.filler) > 0,
    }
}

impl Stage<'_> {
    fn is_producer(&self) -> bool {
        self.row.side == Some(Side::Producer)
    }

    /// The bytes of the producers that count toward `buffer.memory`.
    pub(crate) fn counted_bytes(&self, found: &Measured<'_>) -> Option<u64> {
        let pooled = found
            .holders
            .configuration
            .pooled_bytes
            .filter(|_| self.is_producer() && self.holder.is_some())?;
        Some(pooled.saturating_mul(found.model.instances("RecordAccumulator").max(1)))
    }

    /// How many bytes of heap the stage takes for each byte that its setting counts, rounded.
    pub(crate) fn overhead(&self, found: &Measured<'_>) -> u64 {
        self.counted_bytes(found)
            .map_or(1, |counted| (self.bytes.saturating_add(counted / 2) / counted.max(1)).max(1))
    }

    /// Whether most of a producer's bytes come from splitting batches, so that `buffer.memory` does not bound them.
    fn is_splitting(&self, found: &Measured<'_>) -> bool {
        let is_logged = found.model.repeated(table::SPLIT_BATCHES.warning).is_some();
        self.overhead(found) >= 2 && (found.holders.configuration.has_split_batch || is_logged)
    }

    /// The number of things that may each use as much as the stage's setting allows.
    pub(crate) fn sharers(&self, found: &Measured<'_>) -> u64 {
        let Some(sharers) = self.row.shared_by else { return 1 };
        let planned = found.holders.configuration.number(sharers.setting).map_or(0, i64::unsigned_abs);
        let all =
            sharers.classes.iter().map(|class| found.model.instances(class)).fold(0, u64::saturating_add);
        let side = self.row.side.filter(|_| sharers != Sharers::TASKS);
        let idle = side.map_or(0, |side| {
            found.holders.clients.iter().filter(|client| client.side == side).count()
                - carriers(found.model, side).len()
        });
        all.saturating_sub(idle as u64).max(planned).max(1)
    }

    /// The number of brokers to which the stage's setting applies separately.
    pub(crate) fn brokers(&self, found: &Measured<'_>) -> u64 {
        if self.row.id == table::FETCHES.id { found.holders.configuration.brokers } else { 1 }
    }

    /// The most that the present settings let the stage hold, if the dump shows them.
    pub(crate) fn bound_bytes(&self, found: &Measured<'_>) -> Option<u64> {
        let clients = carriers(found.model, self.row.side?);
        let largest =
            |name: &str| clients.iter().filter_map(|client| client.settings.get(name).copied()).max();
        let times = self.sharers(found).saturating_mul(self.brokers(found));
        let bound = match self.row.id {
            _ if self.is_producer() => {
                largest("buffer.memory")?.saturating_mul(times).saturating_mul(self.overhead(found))
            }
            id if id == table::FETCHES.id => {
                let partitions = found.model.instances("SubscriptionState$TopicPartitionState");
                let by_partition = largest("max.partition.fetch.bytes")?.saturating_mul(partitions);
                // A consumer has two fetches at once.
                largest("fetch.max.bytes")?.saturating_mul(times).min(by_partition).saturating_mul(2)
            }
            _ => return None,
        };
        Some(bound.max(self.bytes))
    }
}
