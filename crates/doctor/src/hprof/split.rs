//! Divides a dump into parts that can be walked side by side: runs of whole records.

use std::io;

use super::source::Origin;
use super::visitor::number;
use super::walk::Place;

/// A byte range of a heap dump that can be read separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    /// The position in the dump at which reading of this part begins.
    pub from: Place,
    /// The offset in the heap dump at which this part ends, or `u64::MAX` if it runs to the end of the dump.
    pub end: u64,
}

/// Divides the dump after `from` into parts of at least `part_bytes`. It reads only record headers, starting at or after
/// `undivided`. A record whose length cannot be trusted goes into the last part.
pub(crate) fn split(
    origin: &Origin,
    from: Place,
    undivided: Place,
    part_bytes: u64,
) -> io::Result<Vec<Part>> {
    let mut parts = Vec::new();
    let size_bytes = origin.size_bytes;
    let mut begin = from;
    let mut at = undivided.record_end.max(undivided.at).max(from.at);
    loop {
        let mut head = [0; 9];
        let last = at >= size_bytes || origin.fill(at, &mut head)? < head.len();
        let length = number(&head[5..]);
        let next = at.saturating_add(9).saturating_add(length);
        // Old writers truncate lengths of 4 GiB or more to 32 bits, and killed writers leave 0. The walk resolves such records.
        let dump = matches!(head[0], 0x0c | 0x1c);
        let doubtful = dump && (length == 0 || head[0] == 0x0c && size_bytes - at.min(size_bytes) >= 1 << 32);
        if last || doubtful || next > size_bytes {
            parts.push(Part { from: begin, end: u64::MAX });
            return Ok(parts);
        }
        at = next;
        if at - begin.at >= part_bytes {
            parts.push(Part { from: begin, end: at });
            begin = Place { at, record_end: at };
        }
    }
}
