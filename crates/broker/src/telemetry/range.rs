//! The time ranges, from ten minutes to a week, for which the status page shows statistics.

/// A time range that the memory history and the table of largest requests are kept for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Range {
    TenMinutes,
    Hour,
    Day,
    Week,
}

impl Range {
    pub(crate) const ALL: [Range; 4] = [Range::TenMinutes, Range::Hour, Range::Day, Range::Week];

    /// The range's name in a URL.
    pub(crate) fn name(self) -> &'static str {
        ["10m", "1h", "24h", "7d"][self as usize]
    }

    pub(crate) fn seconds(self) -> u32 {
        [600, 3600, 86_400, 7 * 86_400][self as usize]
    }

    /// The number of seconds that one point of the memory history covers in this time range.
    pub(crate) fn step_seconds(self) -> u32 {
        [2, 10, 240, 1800][self as usize]
    }
}
