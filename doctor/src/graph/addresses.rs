//! What the addresses of a dump's objects say about the heap: its least size, and the space that large arrays waste.

use super::objects::Graph;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The largest region that G1 chooses by itself.
const MAX_REGION_BYTES: u64 = 32 * MIB;
/// The common alignment of fewer arrays than this may exceed the size of a region by chance.
const MIN_ARRAYS: usize = 4;

/// A lower bound of the heap's size. To compress references, HotSpot lets a heap end at 4 GiB if it fits between 2 GiB and
/// that, and otherwise at 32 GiB, or 1 GiB lower to leave space for classes. `addresses` is sorted.
pub(super) fn least_heap_bytes(addresses: &[u64]) -> Option<u64> {
    let lowest = addresses.iter().find(|address| **address > 0).filter(|lowest| **lowest >= 2 * GIB)?;
    let end = [4 * GIB, 31 * GIB, 32 * GIB].into_iter().find(|end| Some(end) > addresses.last())?;
    Some((end - lowest).next_multiple_of(MIB))
}

/// The unusable rest of the regions that G1 gives to each array of more than half a region.
pub(super) fn wasted_bytes(graph: &Graph<'_>, addresses: &[u64]) -> u64 {
    let objects =
        (0..).zip(addresses.windows(2)).map(|(object, pair)| (pair[0], pair[1], graph.bytes(object)));
    let large = objects.filter(|(at, next, bytes)| *bytes > MIB / 2 && (at | next).is_multiple_of(MIB));
    let (count, bits) =
        large.clone().fold((0, MAX_REGION_BYTES), |(count, bits), (at, ..)| (count + 1, bits | at));
    let region = if count < MIN_ARRAYS { MIB } else { 1 << bits.trailing_zeros() };
    large.map(|(at, next, bytes)| bytes.next_multiple_of(region).min(next - at).saturating_sub(bytes)).sum()
}
