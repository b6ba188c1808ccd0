//! Who holds a lease, and what a budget reports about its use.

use std::time::Duration;

/// Identifies the holder of a memory lease, for the `/memory` page and for log messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holder {
    /// The purpose of the leased memory, such as `"produce batch"`.
    pub what: &'static str,
    /// A connection or partition number that identifies the holder, or 0 if there is only one of its kind.
    pub id: u64,
}

impl Holder {
    /// Describes a lease's holder by its purpose (`what`) and its connection or partition number (`id`).
    pub const fn new(what: &'static str, id: u64) -> Self {
        Holder { what, id }
    }
}

/// One budget in [`Budget::report`](crate::Budget::report); children follow their parent.
#[derive(Clone, Debug)]
pub struct BudgetReport {
    /// The budget's name, preceded by those of its ancestors and joined by `/`.
    pub name: String,
    /// The budget's hard limit, in bytes.
    pub limit: u64,
    /// The bytes leased, including those of child budgets.
    pub used: u64,
    /// The most bytes leased at once since startup. For a parent, this is at least the largest peak of its children.
    pub peak: u64,
    /// The number of memory requests that are waiting for this budget now.
    pub waiters: usize,
    /// The number of memory requests that have had to wait for this budget.
    pub waited: u64,
    /// The total time during which at least one request was waiting.
    pub dry: Duration,
    /// The holders of the oldest leases, oldest first.
    pub oldest: Vec<HolderReport>,
}

/// One memory lease in a [`BudgetReport`], with its holder, size and age.
#[derive(Clone, Copy, Debug)]
pub struct HolderReport {
    /// The lease's holder.
    pub holder: Holder,
    /// The bytes that the lease holds.
    pub bytes: u64,
    /// How long the lease has been held.
    pub age: Duration,
}
