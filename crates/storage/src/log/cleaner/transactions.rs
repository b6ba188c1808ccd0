//! Tracks transactions while a cleaner pass reads the log, to tell which batches were aborted and which transaction markers
//! still have records of their transaction.
//!
//! Transaction indexes are read ahead in portions, so memory use depends on the number of overlapping transactions and not
//! on the log's size.

use std::collections::{BTreeMap, BTreeSet};

use weir_budget::{Budget, Holder, Lease};
use weir_protocol::records::BatchHeader;

use super::CleanerError;
use crate::error::StorageError;
use crate::log::Log;
use crate::segment::transaction_index::{self, AbortedTxn};

/// The memory per entry in the cleaner's B-trees of aborted and of open transactions, whose nodes may be half empty.
const ENTRY_BYTES: u64 = 112;
/// The minimum number of transaction index entries that the cleaner reads at a time.
const PORTION: usize = 1024;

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
    /// Aborted transactions, keyed by producer id and marker offset.
    aborted: BTreeMap<(i64, i64), AbortedTxn>,
    /// The producers that have written batches since their last transaction marker, each with whether any of those records
    /// were treated as committed.
    open: BTreeSet<(i64, bool)>,
    /// Every aborted transaction that begins below this offset has been read.
    known_below: i64,
    /// The cleaner has read the transaction index entries of all abort markers below this offset.
    next_marker: i64,
    lease: Lease,
}

impl<'a> Transactions<'a> {
    pub(super) fn new(log: &'a Log, memory: &Budget) -> Self {
        Self {
            log,
            aborted: BTreeMap::new(),
            open: BTreeSet::new(),
            known_below: 0,
            next_marker: 0,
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
        let next = self.aborted.range((producer_id, offset)..=(producer_id, i64::MAX)).next();
        let is_aborted = next.is_some_and(|(_, txn)| txn.first_offset <= offset);
        self.lease.try_cover((self.aborted.len() + self.open.len() + 1) as u64 * ENTRY_BYTES)?;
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
            aborted: self.aborted.remove(&(producer_id, offset)),
        })
    }

    /// Reads the entries of all aborted transactions that are open at `offset`, which is below the last stable offset.
    fn read_ahead(&mut self, offset: i64) -> Result<(), CleanerError> {
        self.next_marker = self.next_marker.max(offset);
        let (mut taken, mut next_base) = (0, Some(self.next_marker));
        while self.known_below <= offset {
            let Some(from) = next_base else {
                self.known_below = i64::MAX;
                break;
            };
            let segment;
            (segment, next_base) = self.log.segment_for(from);
            let mut leased = Ok(());
            let scanned = transaction_index::scan(self.log.place(segment.base_offset), |txn| {
                if txn.last_offset < self.next_marker {
                    return true;
                }
                leased =
                    self.lease.try_cover((self.aborted.len() + self.open.len() + 1) as u64 * ENTRY_BYTES);
                if leased.is_ok() {
                    self.aborted.insert((txn.producer_id, txn.last_offset), *txn);
                    (self.next_marker, self.known_below) = (txn.last_offset + 1, txn.last_stable_offset);
                    taken += 1;
                }
                leased.is_ok() && (taken < PORTION || self.known_below <= offset)
            });
            leased?;
            if let Err(StorageError::CorruptFile { reason, .. }) = &scanned {
                self.log.rebuild_transaction_index(&segment, reason)?;
            }
            scanned?;
            if segment.has_ended() {
                // The segment's transaction index may have been removed before it was read.
                return Err(CleanerError::Interrupted);
            }
        }
        Ok(())
    }
}
