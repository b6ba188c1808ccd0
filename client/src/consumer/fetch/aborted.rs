//! Decides which batches belong to aborted transactions, for `read_committed`.

use std::collections::HashSet;

use weir_protocol::records::BatchHeader;

/// The most aborted transactions in one partition's response; they take 2 MiB.
pub(super) const MAX_ABORTED: usize = 1 << 17;

#[derive(Debug, Default)]
pub(super) struct Aborted {
    /// The first offset and producer id of each aborted transaction that reading has not reached yet. The next one is at the
    /// end.
    upcoming: Vec<(i64, i64)>,
    open: HashSet<i64>,
}

impl Aborted {
    pub(super) fn new(mut transactions: Vec<(i64, i64)>) -> Self {
        transactions.sort_unstable_by(|a, b| b.cmp(a));
        Self { upcoming: transactions, open: HashSet::new() }
    }

    /// Whether the batch belongs to an aborted transaction. Call it for each batch in order, including
    /// control batches.
    pub(super) fn contains(&mut self, batch: &BatchHeader) -> bool {
        while let Some((_, producer_id)) =
            self.upcoming.pop_if(|(first_offset, _)| *first_offset <= batch.last_offset())
        {
            self.open.insert(producer_id);
        }
        match (self.open.is_empty() || !batch.is_transactional(), batch.is_control()) {
            (true, _) => false,
            (false, true) => self.open.remove(&batch.producer_id),
            (false, false) => self.open.contains(&batch.producer_id),
        }
    }
}
