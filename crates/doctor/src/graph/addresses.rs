//! What the addresses of a dump's objects say about the heap: its least size, and the space that large arrays waste.

use super::objects::Graph;
use crate::hprof::FieldType;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const GENERATION_ALIGNMENT: u64 = 64 << 10;
/// Smaller arrays leave little of a region unused.
const MIN_ARRAY_BYTES: u64 = MIB / 16;
/// The largest region that G1 chooses by itself.
const MAX_REGION_BYTES: u64 = 32 * MIB;
/// The common alignment of fewer arrays than this may exceed the size of a region by chance.
const MIN_ARRAYS: usize = 4;

/// A low estimate of the heap's size. To compress references, HotSpot lets a heap end at 4 GiB if it fits between 2 GiB and
/// that, and otherwise at 32 GiB, or 1 GiB lower to leave space for classes. `addresses` is sorted.
pub(super) fn least_heap_bytes(addresses: &[u64]) -> Option<u64> {
    let lowest = addresses.iter().find(|address| **address > 0).filter(|lowest| **lowest >= 2 * GIB)?;
    let end = [4 * GIB, 31 * GIB, 32 * GIB].into_iter().find(|end| Some(end) > addresses.last())?;
    // A heap and its regions begin at whole MiB. Any other start is that of the old generation, above an empty young one
    // that by default has half its size.
    let young = if lowest % MIB >= GENERATION_ALIGNMENT { (end - lowest) / 2 } else { 0 };
    Some((end - lowest + young).next_multiple_of(MIB))
}

/// The unusable rest of the regions of G1 or ZGC that end with a large array, and how much of that rest the dump shows as
/// objects: newer JDKs write the collector's filler as an `int[]`.
pub(super) fn wasted_bytes(graph: &Graph<'_>, addresses: &[u64]) -> (u64, u64) {
    let rest = |object: u32| {
        let bytes = Some(graph.bytes(object)).filter(|bytes| *bytes > MIN_ARRAY_BYTES)?;
        let [at, next] = *addresses[object as usize..].first_chunk()?;
        let is_filler = at.is_multiple_of(MIB)
            && !next.is_multiple_of(MIB)
            && graph.class(object + 1) == FieldType::Int as u32;
        let filler = if is_filler { graph.bytes(object + 1) } else { 0 };
        let end = next.checked_add(filler).filter(|end| end.is_multiple_of(MIB))?;
        Some((end, (end - at).saturating_sub(bytes), filler))
    };
    let rests = (1..graph.count()).filter_map(rest);
    let (count, bits) =
        rests.clone().fold((0, MAX_REGION_BYTES), |(count, bits), (end, ..)| (count + 1, bits | end));
    let region = if count < MIN_ARRAYS { MIB } else { 1 << bits.trailing_zeros() };
    rests.fold((0, 0), |(all, fillers), (_, rest, filler)| (all + rest % region, fillers + filler % region))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_of_compressed_references_show_a_size() {
        assert_eq!(least_heap_bytes(&[0, 0xfc00_0010, 0xfc10_0000]), Some(64 * MIB));
        assert_eq!(
            least_heap_bytes(&[0, 0xfd55_0000]),
            Some(65 * MIB),
            "the serial collector's old generation"
        );
        assert_eq!(least_heap_bytes(&[0, 16 * GIB, 32 * GIB - 8]), Some(16 * GIB));
        assert_eq!((least_heap_bytes(&[0, 8]), least_heap_bytes(&[0, u64::MAX])), (None, None));
    }
}
