//! A process-wide counter of the bytes that budgets cover, so that the allocator can detect bytes without a lease. It changes
//! only when a lease or an idle chunk is created or dropped.

use std::sync::atomic::{Ordering, fence};

use crate::tally::Tally;

pub(crate) static ACCOUNTED: Tally = Tally::new();
/// All bytes that have ever left [`ACCOUNTED`]. It grows before that counter shrinks, and may wrap around.
pub(crate) static RELEASED: Tally = Tally::new();

/// The bytes that all live [`crate::Lease`] values cover, plus those of the idle chunks that are kept for reuse.
pub fn accounted_bytes() -> u64 {
    ACCOUNTED.sum().max(0) as u64
}

/// A claim on bytes of the process-wide counter of leased memory. Dropping the claim subtracts its bytes.
#[derive(Debug)]
pub struct Accounted(u64);

impl Accounted {
    /// Adds `bytes` to the process-wide counter of leased memory until the returned claim is dropped.
    pub fn new(bytes: u64) -> Self {
        ACCOUNTED.add(bytes as i64);
        Accounted(bytes)
    }

    /// Moves `bytes` from this claim to another one, without changing the process-wide counter of leased memory.
    pub(crate) fn split(&mut self, bytes: u64) -> Self {
        self.0 -= bytes;
        Accounted(bytes)
    }

    pub(crate) fn set(&mut self, bytes: u64) {
        if bytes < self.0 {
            RELEASED.add((self.0 - bytes) as i64);
            fence(Ordering::Release);
        }
        if bytes != self.0 {
            ACCOUNTED.add(bytes.wrapping_sub(self.0) as i64);
        }
        self.0 = bytes;
    }
}

impl Drop for Accounted {
    fn drop(&mut self) {
        self.set(0);
    }
}
