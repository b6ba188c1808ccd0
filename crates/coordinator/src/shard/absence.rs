//! Reserves the memory of departed members for their group, so that they can rejoin however much other groups
//! grow meanwhile.
//!
//! The reserved bytes count against the growth of all other groups. Their total is limited by how long a
//! group had been active, so that short-lived groups can neither lock out new ones nor take what a
//! long-running one needs.
//!
//! All reservations together may take 1/2 of the `groups` budget. A group that worked for less than a minute
//! gets one only while they take less than 1/4, and one that worked for less than a second, 1/8. After a
//! restart or a move of the coordinator, a group keeps its place but not the size of its reservation.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::{Limits, Usage};
use crate::shard::shrink_if_sparse;

/// How long memory stays reserved for members that have left.
const ABSENCE_MS: i64 = 300_000;
/// An upper bound of the memory of one entry in the table of groups that have recently lost members.
const ENTRY_BYTES: usize = 256;
/// The bytes reserved for a group whose members left before the shard was loaded.
pub(super) const UNKNOWN_MEMBERS_BYTES: usize = 4096;

#[derive(Debug, Clone, Copy)]
struct Absence {
    /// When a member last left the group.
    since_ms: i64,
    /// The group's memory in bytes before its members left, excluding offsets. `current_bytes` is the same figure now.
    former_bytes: usize,
    current_bytes: usize,
}

impl Absence {
    fn reserved_bytes(&self) -> usize {
        ENTRY_BYTES + self.former_bytes.saturating_sub(self.current_bytes)
    }
}

/// The groups of one shard that have lost members recently.
#[derive(Debug, Default)]
pub(crate) struct Absences(HashMap<Arc<str>, Absence>);

impl Absences {
    /// Reserves memory so that a group's departed members can rejoin. The group was active for `worked_ms`, and shrank from
    /// `former_bytes` to `current_bytes` when they left.
    pub(super) fn begin(
        &mut self,
        (usage, limits): (&Usage, &Limits),
        group_id: &Arc<str>,
        (former_bytes, current_bytes): (usize, usize),
        (now_ms, worked_ms): (i64, i64),
    ) {
        let earlier = self.end(usage, group_id).filter(|it| now_ms.saturating_sub(it.since_ms) < ABSENCE_MS);
        let divisor = match worked_ms {
            ..1_000 => 8,
            1_000..60_000 => 4,
            _ => 2,
        };
        let most_bytes = usage.capacity_bytes().min(limits.state_bytes) / divisor;
        let free_bytes = most_bytes.saturating_sub(usage.reserved_bytes() + ENTRY_BYTES);
        let is_allowed = free_bytes > 0 && usage.absences.load(Ordering::Relaxed) < limits.groups / divisor;
        if !is_allowed && earlier.is_none() {
            return;
        }
        let former_bytes = former_bytes.min(current_bytes.saturating_add(free_bytes));
        let former_bytes = former_bytes.max(earlier.map_or(0, |it| it.former_bytes));
        let absence = Absence { since_ms: now_ms, former_bytes, current_bytes };
        Usage::shift(&usage.reserved_bytes, 0, absence.reserved_bytes());
        Usage::shift(&usage.absences, 0, 1);
        self.0.insert(Arc::clone(group_id), absence);
    }

    /// Adjusts the memory reserved for a group's departed members to the group's new size, `current_bytes`, which excludes
    /// offsets.
    pub(super) fn follow(&mut self, usage: &Usage, group_id: &str, current_bytes: usize) {
        if let Some(absence) = self.0.get_mut(group_id) {
            let before = absence.reserved_bytes();
            absence.current_bytes = current_bytes;
            Usage::shift(&usage.reserved_bytes, before, absence.reserved_bytes());
        }
    }

    /// Whether the memory reserved for the group's departed members covers `more_bytes`. Returning members briefly need a
    /// multiple of their former size for their records and their assignment.
    pub(super) fn covers(&self, group_id: &str, more_bytes: usize) -> bool {
        self.0.get(group_id).is_some_and(|it| {
            it.current_bytes <= it.former_bytes + it.former_bytes / 8 && more_bytes <= 4 * it.former_bytes
        })
    }

    /// Whether a member of the group has left after `time_ms`.
    pub(super) fn began_after(&self, group_id: &str, time_ms: i64) -> bool {
        self.0.get(group_id).is_some_and(|it| it.since_ms > time_ms)
    }

    /// Releases the memory that was reserved for the departed members of a group that has been deleted.
    pub(super) fn forget(&mut self, usage: &Usage, group_id: &str) {
        if self.end(usage, group_id).is_some() {
            shrink_if_sparse(&mut self.0);
        }
    }

    /// Frees the memory reserved for departed members that have not rejoined in time.
    pub(super) fn expire(&mut self, usage: &Usage, now_ms: i64) {
        self.0.retain(|_, absence| {
            let is_kept = now_ms.saturating_sub(absence.since_ms) < ABSENCE_MS;
            if !is_kept {
                release(usage, absence);
            }
            is_kept
        });
        shrink_if_sparse(&mut self.0);
    }

    pub(super) fn clear(&mut self, usage: &Usage) {
        std::mem::take(&mut self.0).values().for_each(|absence| release(usage, absence));
    }

    fn end(&mut self, usage: &Usage, group_id: &str) -> Option<Absence> {
        self.0.remove(group_id).inspect(|absence| release(usage, absence))
    }
}

fn release(usage: &Usage, absence: &Absence) {
    Usage::shift(&usage.reserved_bytes, absence.reserved_bytes(), 0);
    Usage::shift(&usage.absences, 1, 0);
}
