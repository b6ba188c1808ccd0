//! Tests the tiered storage cache in a real directory, with a remote store into which faults are injected.

use std::fs;
use std::time::Duration;

use tempfile::TempDir;
use weir_budget::Budget;
use weir_testkit::eventually;

use super::*;
use crate::store::faulty::{self, Fault, Faults};
use crate::store::{ErrorKind, StoreConfig};

const MIB: u64 = 1 << 20;

struct Rig {
    dir: TempDir,
    cache: Cache,
    faults: Arc<Faults>,
}

impl Rig {
    fn new() -> Rig {
        let dir = tempfile::tempdir().unwrap();
        let (store, faults, _) = faulty::open(dir.path(), Duration::from_secs(600), 0);
        let config = CacheConfig { max_entries: 64, ..CacheConfig::new(dir.path().join("cache"), 4 * MIB) };
        Rig { cache: Cache::open(store, &config).unwrap(), dir, faults }
    }

    fn put(&self, key: &str, size_bytes: u64) -> Vec<u8> {
        let mut bytes = vec![0; size_bytes as usize];
        fastrand::Rng::with_seed(size_bytes).fill(&mut bytes);
        fs::write(self.dir.path().join(key), &bytes).unwrap();
        bytes
    }

    async fn read(
        &self,
        key: &str,
        size_bytes: u64,
        position: u64,
        need: u64,
    ) -> Result<Vec<FileRange>, StoreError> {
        until_ready(|| self.cache.read(0, Object { key, size_bytes }, position, need, need)).await
    }
}

fn content(ranges: &[FileRange]) -> Vec<u8> {
    let read = |range: &FileRange| {
        let mut bytes = vec![0; range.length as usize];
        assert_eq!(range.read_at(&mut bytes, 0).unwrap(), bytes.len());
        bytes
    };
    ranges.iter().map(read).collect::<Vec<_>>().concat()
}

#[tokio::test]
async fn all_three_calls_return_the_objects_bytes_copied_or_in_place() {
    let mut rig = Rig::new();
    let direct = Store::open(&StoreConfig::directory(rig.dir.path()), Budget::root("remote", MIB)).unwrap();
    let direct = Cache::open(direct, &CacheConfig::new("/nonexistent", 4 * MIB)).unwrap();
    let (log, index, empty) = (rig.put("log", MIB + 1), rig.put("index", 2 * MIB), rig.put("empty", 0));
    for cache in [rig.cache.clone(), direct] {
        rig.cache = cache;
        for (key, bytes) in [("index", &index), ("empty", &empty)] {
            assert!(content(&[until_ready(|| rig.cache.whole(key)).await.unwrap()]) == *bytes);
        }
        let (object, mut header) = (Object { key: "log", size_bytes: MIB + 1 }, [0; 61]);
        for position in [16 * 1024 - 30, MIB - 60] {
            until_ready(|| rig.cache.peek(object, position, &mut header)).await.unwrap();
            assert_eq!(header, log[position as usize..][..61]);
        }
        assert!(
            content(&rig.read("log", MIB + 1, 300_000, MIB + 1 - 300_000).await.unwrap()) == log[300_000..]
        );
        assert!(matches!(rig.cache.peek(object, 600_000, &mut header), Lookup::Ready(())), "a chunk has it");
    }
}

#[tokio::test]
async fn readers_share_a_download_that_goes_on_without_them() {
    let rig = Rig::new();
    rig.put("log", 1000);
    let object = Object { key: "log", size_bytes: 1000 };
    for reader in 0..10 {
        let _ = rig.cache.read(reader, object, 0, 100, 1000);
    }
    eventually("the range is downloaded", || rig.cache.stats().downloaded_bytes == 1000).await;
    assert!(matches!(rig.cache.read(11, object, 0, 100, 1000), Lookup::Ready(_)));
    let stats = rig.cache.stats();
    assert_eq!((rig.faults.requests(), stats.hits + stats.misses, stats.waiting_reads), (1, 11, 0));
}

#[tokio::test]
async fn a_prefetched_object_is_read_without_waiting() {
    let rig = Rig::new();
    rig.put("log", 2 * MIB);
    let object = Object { key: "log", size_bytes: 2 * MIB };
    rig.cache.prefetch(0, object, MIB / 2);
    assert_eq!(rig.cache.stats().waiting_reads, 0);
    eventually("the range is downloaded", || rig.cache.stats().downloaded_bytes == MIB / 2).await;
    assert!(matches!(rig.cache.read(0, object, 0, MIB / 2, MIB / 2), Lookup::Ready(_)));
}

#[tokio::test]
async fn missing_and_short_objects_are_errors_with_their_key() {
    let rig = Rig::new();
    rig.put("short", 999);
    assert_eq!(until_ready(|| rig.cache.whole("none")).await.unwrap_err().kind(), ErrorKind::NotFound);
    let error = rig.read("short", 1000, 0, 10).await.unwrap_err();
    assert_eq!(error.to_string(), "remote object short is corrupt: it has 999 bytes, expected 1000");
    assert_eq!(rig.read("short", 999, 990, u64::MAX).await.unwrap_err().kind(), ErrorKind::Corrupt);
}

#[tokio::test]
async fn it_recovers_from_each_fault_and_never_serves_a_part() {
    let rig = Rig::new();
    for fault in [Fault::Unavailable, Fault::Cut, Fault::Panic, Fault::CacheDiskFull] {
        let key = format!("{fault:?}");
        let bytes = rig.put(&key, MIB);
        rig.faults.set(move |_| Some(fault));
        assert!(rig.read(&key, MIB, 0, MIB).await.unwrap_err().is_transient());
        rig.faults.set(|_| None);
        let request = || rig.cache.read(0, Object { key: &key, size_bytes: MIB }, 0, MIB, MIB);
        eventually(
            "the range is ready",
            || matches!(request(), Lookup::Ready(ranges) if content(&ranges) == bytes),
        )
        .await;
    }
}

#[tokio::test]
async fn open_responses_are_neither_evicted_nor_invalidated_away() {
    let rig = Rig::new();
    let (first, second) = (rig.put("a", 3 * MIB), rig.put("b", 3 * MIB - 1));
    let response = rig.read("a", 3 * MIB, 0, 3 * MIB).await.unwrap();
    rig.cache.invalidate("a");
    assert!(matches!(
        rig.cache.read(0, Object { key: "b", size_bytes: 3 * MIB - 1 }, 0, 2 * MIB, 0),
        Lookup::Pending(_)
    ));
    eventually("a reader waits for space", || rig.cache.is_contended()).await;
    assert!(content(&response) == first);
    drop(response);
    assert!(content(&rig.read("b", 3 * MIB - 1, 0, 2 * MIB).await.unwrap()) == second[..2 * MIB as usize]);
    fs::remove_file(rig.dir.path().join("a")).unwrap();
    assert_eq!(rig.read("a", 3 * MIB, 0, 1).await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn small_objects_are_limited_by_their_number() {
    let rig = Rig::new();
    for number in 0..100 {
        let key = number.to_string();
        rig.put(&key, 10);
        until_ready(|| rig.cache.whole(&key)).await.unwrap();
        rig.read(&key, 10, 0, 10).await.unwrap();
    }
    assert_eq!(rig.cache.stats().entries, 16 + 32);
    assert_eq!(fs::read_dir(rig.dir.path().join("cache")).unwrap().count(), 0, "cached files have no names");
}
