//! Levels of the feature `metadata.version`: their names, and which of them change what the log holds.

/// The name of the feature `metadata.version`.
pub const FEATURE_NAME: &str = "metadata.version";

/// Lowest level that this server works with: the newest that Kafka 3.9 and 4.x both read.
pub const MINIMUM_LEVEL: i16 = 21;

/// Highest level whose records this server reads and writes.
pub const MAXIMUM_LEVEL: i16 = 33;

/// The `metadata.version` level of a new metadata log, chosen so that both Kafka 3.9 and 4.x can open it.
pub const DEFAULT_LEVEL: i16 = 21;

/// First level that Kafka 4.x software supports.
const FIRST_NAMED: i16 = 7;

const NAMES: [&str; 28] = [
    "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2", "3.7-IV0",
    "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0", "4.0-IV1", "4.0-IV2",
    "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0", "4.4-IV0", "4.4-IV1", "4.4-IV2",
    "4.5-IV0",
];

/// The `metadata.version` levels that change what the metadata log holds. A downgrade below one of them could lose metadata.
const CHANGING: [i16; 9] = [8, 11, 14, 15, 17, 23, 30, 32, 33];

/// Kafka's name of a level, such as `3.9-IV0`.
pub fn name(level: i16) -> Option<&'static str> {
    usize::try_from(level - FIRST_NAMED).ok().and_then(|index| NAMES.get(index)).copied()
}

/// Whether lowering `metadata.version` from `from` to `to` crosses a level that changes the metadata records, and so could
/// lose metadata.
pub(crate) fn downgrade_loses_metadata(from: i16, to: i16) -> bool {
    CHANGING.iter().any(|level| to < *level && *level <= from)
}

/// Whether the log of this level may hold metadata transactions (KIP-868).
pub(crate) fn has_transactions(level: i16) -> bool {
    level >= 14
}

/// Whether controllers of this level know cordoned log directories (KIP-1066).
pub fn has_cordoned_log_dirs(level: i16) -> bool {
    level >= 30
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_levels_agree() {
        assert_eq!(name(21), Some("3.9-IV0"));
        assert_eq!(name(25), Some("4.0-IV3"));
        assert_eq!(name(27), Some("4.1-IV1"));
        assert_eq!(name(29), Some("4.2-IV1"));
        assert_eq!(name(33), Some("4.4-IV2"));
        assert_eq!(name(34), Some("4.5-IV0"));
        assert_eq!(name(6), None);
        assert_eq!(name(35), None);
    }

    #[test]
    fn only_changing_levels_hold_a_downgrade_up() {
        assert!(!downgrade_loses_metadata(22, 21));
        assert!(downgrade_loses_metadata(23, 22));
        assert!(downgrade_loses_metadata(33, 21));
        assert!(!downgrade_loses_metadata(29, 23));
    }
}
