//! Tests of the batch checks and index searches on remote segments that need no remote store.

use weir_budget::Budget;
use weir_protocol::records::{BatchBuilder, Codec};
use weir_protocol::wire::Uuid;
use weir_storage::offset_index::OffsetPosition;
use weir_storage::transaction_index::AbortedTxn;

use super::batches::verify;
use super::*;
use crate::cache::CacheConfig;
use crate::metadata::RemoteSegment;
use crate::store::{Store, StoreConfig};

fn reader(data: &[u8]) -> impl Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync {
    |out: &mut [u8], at| {
        out.copy_from_slice(&data[at as usize..at as usize + out.len()]);
        Ok(())
    }
}

/// Builds a log of transactional batches with one record each. Returns its bytes and the end position of each batch.
fn log(value_bytes: impl IntoIterator<Item = usize>) -> (Vec<u8>, Vec<u64>) {
    let (mut bytes, mut ends) = (Vec::new(), Vec::new());
    for (offset, size) in (0..).zip(value_bytes) {
        let mut batch = BatchBuilder::new(Codec::None).base_offset(offset).producer(7, 0, 0).transactional();
        batch.append(5, None, Some(&vec![1; size]), &[]).unwrap();
        bytes.extend(batch.build().unwrap());
        ends.push(bytes.len() as u64);
    }
    (bytes, ends)
}

#[test]
fn a_read_ends_before_a_cut_corrupt_or_foreign_batch() {
    let (bytes, ends) = log([10, 65_380, 200_000, 0, 30]);
    let verified =
        |data: &[u8], end| verify(&reader(data), data.len() as u64, &(0..end), false).ok().map(|it| it.bytes);
    assert_eq!([verified(&bytes, 5), verified(&bytes, 2)], [Some(ends[4]), Some(ends[1])]);
    let mut random = weir_testkit::rng();
    for _ in 0..300 {
        let batch = random.usize(..ends.len());
        let before = batch.checked_sub(1).map(|before| ends[before]);
        let at = random.u64(before.unwrap_or(0) + 17..ends[batch]) as usize;
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << random.u8(..8);
        assert_eq!([verified(&bytes[..at], 5), verified(&flipped, 5)], [before; 2], "byte {at}");
    }
}

#[test]
fn a_committed_read_ends_after_the_most_transactional_batches() {
    let (bytes, ends) = log([1; MAX_TRANSACTIONAL_BATCHES + 5]);
    let verified = verify(&reader(&bytes), bytes.len() as u64, &(0..i64::MAX), true).unwrap();
    assert_eq!(verified.bytes, ends[MAX_TRANSACTIONAL_BATCHES - 1]);
}

#[test]
fn the_offset_index_is_searched_past_preallocated_zeros() {
    let entry = |n: u32| OffsetPosition { offset: 100 + i64::from(n) * 10, position: n * 4096 };
    let mut bytes: Vec<u8> = (1..=9).flat_map(|n| entry(n).encode(100).unwrap()).collect();
    bytes.resize(800, 0);
    let search = |length, offset| indexes::position_before(&reader(&bytes), length, 100, offset).ok();
    assert_eq!(
        [search(800, 109), search(800, 139), search(800, 999)],
        [None, Some(entry(3)), Some(entry(9))].map(Some)
    );
    assert_eq!(search(13, 139), None);
}

#[test]
fn the_search_for_aborts_ends_when_the_last_stable_offset_has_passed_the_batches() {
    let txn = |producer_id, first_offset, last_offset, last_stable_offset| AbortedTxn {
        producer_id,
        first_offset,
        last_offset,
        last_stable_offset,
    };
    let entries = [txn(1, 0, 5, 6), txn(1, 8, 12, 9), txn(3, 9, 30, 15), txn(2, 15, 40, 41)];
    let bytes: Vec<u8> = entries.iter().flat_map(AbortedTxn::encode).collect();
    let mut search = AbortedSearch::new(10..20, vec![2, 1], 2);
    search.scan(&reader(&bytes), bytes.len() as u64, 0, &(0..35)).unwrap();
    assert!(!search.is_complete());
    search.scan(&reader(&bytes), bytes.len() as u64, 0, &(0..50)).unwrap();
    assert!(search.is_complete());
    assert_eq!(search.into_found(), [entries[1], entries[3]]);
}

#[test]
fn no_mutation_of_an_object_panics() {
    let (bytes, _) = log([3, 0, 40]);
    let mut random = weir_testkit::rng();
    for _ in 0..5000 {
        let mut mutated = bytes[..random.usize(1..=bytes.len())].to_vec();
        for _ in 0..3 {
            let at = random.usize(..mutated.len());
            mutated[at] = random.choice([0, 1, 0x7f, 0xff]).unwrap();
        }
        crate::fuzz::fuzz_remote_segment(&mutated);
    }
}

#[tokio::test]
async fn a_read_is_short_while_all_threads_are_busy_but_has_its_first_batch() {
    const MIB: usize = 1 << 20;
    let (bytes, ends) = log([9 * MIB, 5 * MIB, 2 * MIB, 2 * MIB]);
    let partition = PartitionId::new("t".into(), Uuid::ZERO, 0);
    let segment = RemoteSegment::new(Uuid::ZERO, 0..=3, 5, bytes.len() as u32, true);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(layout::key(&partition, &segment, Part::Log));
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, &bytes).unwrap();
    let store = Store::open(&StoreConfig::directory(dir.path()), Budget::root("remote", 1 << 20)).unwrap();
    let segments = Segments::new(Cache::open(store, &CacheConfig::new(dir.path(), 1 << 30)).unwrap());
    let reader = segments.open(&partition, Readable { segment, end: 4 });
    let read = async |position| {
        let first = reader.batch_at(position).await.unwrap().unwrap();
        reader.read(0, &first, u64::from(u32::MAX), false).await.unwrap().next_position
    };
    // Read until the whole segment is cached.
    while read(0).await < ends[3] {}
    for (position, end) in [(0, ends[0]), (ends[0], ends[2])] {
        let busy = segments.threads.acquire(THREADS as u32).await;
        let (reached, ()) = tokio::join!(biased; read(position), async { drop(busy) });
        assert_eq!(reached, end);
    }
}
