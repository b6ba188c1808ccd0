//! Keeps only the top rows of a long scan.

use std::collections::BTreeMap;

/// The most rows in a list of the status page.
pub(super) const STATUS_ROWS: usize = 100;

/// The rows with the lowest sort keys.
pub(super) struct TopRows<K, V> {
    pub(super) rows: BTreeMap<K, V>,
    /// The number of rows that were offered to the list, including those it dropped.
    pub(super) total: usize,
    limit: usize,
}

impl<K: Ord, V> TopRows<K, V> {
    pub(super) fn with_limit(limit: usize) -> Self {
        TopRows { rows: BTreeMap::new(), total: 0, limit }
    }

    pub(super) fn offer(&mut self, key: K, row: V) {
        self.total += 1;
        if self.rows.len() < self.limit || self.rows.last_key_value().is_some_and(|(last, _)| key < *last) {
            self.rows.insert(key, row);
        }
        if self.rows.len() > self.limit {
            self.rows.pop_last();
        }
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.total > self.rows.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_keys_are_kept_and_all_are_counted() {
        let mut top = TopRows::with_limit(STATUS_ROWS);
        (0..10_000).for_each(|n| top.offer(n * 7 % 10_000, ()));
        assert!(top.is_truncated() && top.total == 10_000);
        assert!(top.rows.into_keys().eq(0..STATUS_ROWS));
    }
}
