//! Tracks transactions while a cleaner pass reads the log, to tell which batches were aborted and which transaction markers
//! still have records of their transaction.
//!
//! Transaction indexes are read ahead in portions, so memory use depends on the number of overlapping transactions and not
//! on the log's size.

use std::collections::BTreeSet;

use weir_budget::{Budget, Holder, Lease};
use weir_protocol::records::BatchHeader;

use super::CleanerError;
use crate::log::Log;
use crate::segment::transaction_index::AbortedTxn;

/// The memory per entry in the cleaner's B-tree of open transactions, whose nodes may be half empty.
const OPEN_BYTES: usize = 48;
/// The number of transaction index entries that the cleaner reads at a time, beside those of overlapping transactions.
const PORTION: usize = 2048;

/// The transaction that a marker ended.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ended {
    /// Whether the cleaner saw any batch of the transaction, even an empty one, before its marker.
    pub(super) has_batches: bool,
    /// Whether records of the transaction were treated as committed.
    pub(super) has_visible_records: bool,
    pub(super) aborted: Option<AbortedTxn>,
}

pub(super) struct Transactions<'a> {
    log: &'a Log,
    /// The aborted transactions from the current batch to `known_below`, sorted by producer id and marker offset.
    aborted: Vec<AbortedTxn>,
    /// The producers that have written batches since their last transaction marker, each with whether any of those records
    /// were treated as committed.
    open: BTreeSet<(i64, bool)>,
    /// Every aborted transaction that begins below this offset has been read.
    known_below: i64,
    lease: Lease,
}

impl<'a> Transactions<'a> {
    pub(super) fn new(log: &'a Log, memory: &Budget) -> Self {
        Self {
            log,
            aborted: Vec::new(),
            open: BTreeSet::new(),
            known_below: 0,
            lease: memory.empty_lease(Holder::new("transactions", 0)),
        }
    }

    /// Updates the cleaner's transaction state with a data batch, and returns whether the batch belongs to an aborted
    /// transaction.
    pub(super) fn on_data(&mut self, header: &BatchHeader) -> Result<bool, CleanerError> {
        if !header.is_transactional() {
            return Ok(false);
        }
        let (producer_id, offset) = (header.producer_id, header.last_offset());
        self.read_ahead(offset)?;
        let is_aborted = self.next_abort(producer_id, offset).is_some_and(|txn| txn.first_offset <= offset);
        self.cover(self.aborted.len())?;
        self.open.insert((producer_id, !is_aborted && header.record_count > 0));
        Ok(is_aborted)
    }

    pub(super) fn on_marker(&mut self, header: &BatchHeader) -> Result<Ended, CleanerError> {
        let (producer_id, offset) = (header.producer_id, header.base_offset);
        self.read_ahead(offset)?;
        let [hidden, visible] = [false, true].map(|visible| self.open.remove(&(producer_id, visible)));
        Ok(Ended {
            has_batches: hidden || visible,
            has_visible_records: visible,
            aborted: self.next_abort(producer_id, offset).filter(|txn| txn.last_offset == offset),
        })
    }

    /// The producer's first aborted transaction whose marker is at or above `offset`.
    fn next_abort(&self, producer_id: i64, offset: i64) -> Option<AbortedTxn> {
        let at =
            self.aborted.partition_point(|txn| (txn.producer_id, txn.last_offset) < (producer_id, offset));
        self.aborted.get(at).copied().filter(|txn| txn.producer_id == producer_id)
    }

    /// Leases the memory of `aborted` entries, and of one more open transaction.
    fn cover(&mut self, aborted: usize) -> Result<(), CleanerError> {
        Ok(self
            .lease
            .try_cover((aborted * size_of::<AbortedTxn>() + (self.open.len() + 1) * OPEN_BYTES) as u64)?)
    }

    /// Reads the entries of all aborted transactions that are open at `offset`, which is below the last stable offset.
    fn read_ahead(&mut self, offset: i64) -> Result<(), CleanerError> {
        if offset >= self.known_below {
            self.aborted = Vec::new();
            // The list doubles its capacity if transactions overlap the end of the portion.
            self.cover(if self.log.aborts.has_indexes() { 2 * PORTION } else { 0 })?;
            (self.aborted, self.known_below) =
                self.log.retry_on_removal(|| self.log.aborted_in(offset..i64::MAX, PORTION))?;
            self.aborted.sort_unstable_by_key(|txn| (txn.producer_id, txn.last_offset));
        }
        Ok(())
    }
}
