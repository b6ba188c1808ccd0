//! Decides what explains a heap failure in a dump: a holder, or the allocation that failed.
//!
//! | the dump shows | the cause |
//! |---|---|
//! | a requested size that is another protocol's first bytes | that protocol |
//! | a request for a quarter of the heap, and for more than the suspect holds | the allocation |
//! | a quarter of the heap free, unless the allocation was for the suspect | the allocation; the suspect is a candidate |
//! | anything else | the suspect |
//!
//! The suspect is the largest holder that can grow. What has its size from startup on, such as the cleaner's buffer, is the
//! suspect only if nothing else stands out.

use super::response::has_small_responses;
use crate::catalog::{Cause, is_kafka};
use crate::evidence::{MemoryKind, OutOfMemory, Repeats, ThreadRole};
use crate::graph::{FailedThread, HeapUse, Holder, Holders};
use crate::model::Model;

/// A holder is not reported as the cause of a full heap if it has less than a tenth of the live bytes.
pub(crate) const LEAST_SHARE: u64 = 10;

/// A collector can fail with this much free, because it needs a few regions and a dump omits the classes' own objects.
pub(crate) const RESERVE_BYTES: u64 = 6 << 20;

/// Apart from the cleaner's buffer, a holder of more than this has grown since startup.
const MAX_FIXED_BYTES: u64 = 32 << 20;

pub(crate) fn is_fixed(holder: &Holder) -> bool {
    holder.row().is_fixed && (holder.key() == "cleaner" || holder.bytes <= MAX_FIXED_BYTES)
}

/// Whether a holder may be an application's fixed data, such as a catalog. One dump cannot tell that from a leak.
pub(crate) fn may_be_constant(holder: &Holder) -> bool {
    !holder.was_growing && holder.row().id == "unknown" && !is_kafka(&holder.field)
}

/// The heap dump that is most relevant to the failure, with what holds its heap and the maximum heap size.
pub(crate) struct Measured<'a> {
    pub(crate) model: &'a Model<'a>,
    pub(crate) heap: &'a HeapUse,
    pub(crate) holders: &'a Holders,
    pub(crate) max_bytes: Option<u64>,
    /// Whether `max_bytes` is only a low estimate.
    pub(crate) is_least: bool,
}

/// The failure as a log would report it, so that the rules for logs apply to a dump too.
pub(crate) fn as_logged(thread: &FailedThread) -> OutOfMemory {
    OutOfMemory {
        kind: MemoryKind::Heap,
        requested: thread.requested_bytes,
        allocated: None,
        limit: None,
        role: thread.stack.iter().find_map(|frame| ThreadRole::of_frame(frame)).unwrap_or(ThreadRole::Other),
        threads: thread.name.iter().cloned().collect(),
        repeats: Repeats::at(0),
        message: String::new(),
        stack: thread.stack.clone(),
    }
}

impl<'a> Measured<'a> {
    pub(crate) fn of(model: &'a Model<'a>) -> Option<Self> {
        let heap = model.heap?;
        let holders = heap.holders.as_ref().ok()?;
        let known = model.max_heap().map(|max| max.value);
        let least = holders.least_heap_bytes.filter(|_| heap.is_of_failure);
        Some(Self { model, heap, holders, max_bytes: known.or(least), is_least: known.is_none() })
    }

    pub(crate) fn fixed_bytes(&self) -> u64 {
        self.holders.largest.iter().filter(|holder| is_fixed(holder)).map(|holder| holder.bytes).sum()
    }

    /// Whether objects that the collector cannot free take `percent` percent of the heap that the cleaner leaves; `None` if
    /// the heap's size is unknown.
    pub(crate) fn fills(&self, percent: u64) -> Option<bool> {
        let fixed = self.holders.sizes.get("cleaner").copied().unwrap_or(0);
        let held = self.holders.live_bytes.saturating_sub(self.holders.soft_bytes).saturating_sub(fixed);
        self.max_bytes.map(|max| held >= max.saturating_sub(fixed) / 100 * percent)
    }

    pub(crate) fn free_bytes(&self) -> Option<u64> {
        Some(self.holders.free_bytes(self.max_bytes?))
    }

    pub(crate) fn suspect(&self) -> Option<&'a Holder> {
        // In a dump that ends early, a holder can stand out merely because the others are missing.
        let all = self.holders.live_bytes.saturating_add(self.missing_bytes());
        self.outstanding().filter(|holder| self.heap.is_complete || holder.bytes >= all / LEAST_SHARE)
    }

    /// The part of the heap that a dump has lost. If the heap's size is unknown, it is at least as large as the file.
    pub(crate) fn missing_bytes(&self) -> u64 {
        let all = self.max_bytes.unwrap_or(self.heap.size_bytes);
        if self.heap.is_complete { 0 } else { self.holders.free_bytes(all) }
    }

    fn outstanding(&self) -> Option<&'a Holder> {
        let Holders { largest, live_bytes, .. } = self.holders;
        // A buffer for which threads wait has reached its bound, so what grows is the queue in front of it.
        let unbounded = largest.iter().find(|holder| !is_fixed(holder) && holder.key() != "producer-buffer");
        if let Some(queue) = unbounded.filter(|holder| holder.waits_for_producer()) {
            return Some(queue);
        }
        let allocated = self.holders.failed_thread.as_ref().and_then(|thread| self.allocated_for(thread));
        if let Some(first) =
            largest.first().filter(|first| allocated.is_some_and(|row| row.id == first.key()))
        {
            return Some(first);
        }
        let fixed = self.fixed_bytes();
        let rest = live_bytes.saturating_sub(fixed);
        let mut growing = largest.iter().filter(|holder| !is_fixed(holder));
        let first = growing.clone().next().filter(|first| first.bytes >= (rest / 4).max(fixed / 24));
        // Among holders of similar size, the one that the failed thread was enlarging comes first.
        let first = first.map(|first| {
            growing.find(|other| other.was_growing && other.bytes >= first.bytes / 2).unwrap_or(first)
        });
        first.or(largest.first().filter(|first| first.bytes >= live_bytes / LEAST_SHARE))
    }

    /// Whether the failed allocation explains the failure better than any holder does.
    pub(crate) fn blames_allocation(&self, thread: &FailedThread) -> bool {
        let suspect = self.suspect();
        let Some((free, max)) = self.free_bytes().zip(self.max_bytes) else {
            return suspect.is_none_or(|holder| holder.row().id == "jvm-table") && self.heap.is_complete;
        };
        let suspect = suspect.filter(|holder| !is_fixed(holder));
        let held = suspect.map_or(0, |holder| holder.bytes);
        let much = (max.saturating_sub(self.fixed_bytes()) / 4).max(max / 8).max(RESERVE_BYTES);
        let row = self.allocated_for(thread);
        let is_for_suspect = suspect.is_some_and(|holder| {
            // An array that doubles needs three times its size within one generation, and may grow by more.
            let was_doubling = (holder.was_growing && held >= free / 6)
                || (holder.was_enlarged && held > self.holders.live_bytes / 2);
            // The free heap may have had no place for another of the holder's arrays.
            let largest = holder.largest_object_bytes;
            let has_large_entries = largest >= free / 4
                && held / 2 >= largest
                && held >= free
                && thread.requested_bytes.is_none();
            was_doubling
                || has_large_entries
                || (row.is_some_and(|row| row.id == holder.key()) && held >= free / 2)
        });
        match thread.requested_bytes {
            Some(requested) if requested >= much.max(held) => true,
            // A small request fails only in a full heap. Another thread may have freed memory before the dump.
            Some(requested) if requested < free / 8 => false,
            _ => self.heap.is_complete && free >= much && !is_for_suspect,
        }
    }

    /// The known holder for which the thread was allocating.
    pub(crate) fn allocated_for(&self, thread: &FailedThread) -> Option<&'static Cause> {
        Cause::allocated_by(self.holders.configuration.process, &thread.callers().collect::<Vec<_>>())
            .filter(|_| !has_small_responses(&as_logged(thread)))
    }
}
