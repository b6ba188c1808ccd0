//! Tells the readiness probe that startup found more stored state than the container has memory for.

use parking_lot::Mutex;

/// The stored state needs a larger budget than its container allows.
#[derive(Clone)]
pub(crate) struct Shortage {
    /// The budget that is too small.
    pub(crate) budget_bytes: u64,
    /// Names the container limit that is enough.
    pub(crate) text: String,
}

/// What the last choice of a budget found. It is global, as the container's limit is.
pub(crate) static SHORTAGE: Mutex<Option<Shortage>> = Mutex::new(None);
