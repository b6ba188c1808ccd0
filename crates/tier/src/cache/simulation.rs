//! Seeded simulations of many readers on one lane of the remote storage cache, with simulated time, downloads and sockets.

use std::fs::File;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use fastrand::Rng;
use weir_storage::{FileHandle, FileRange};

use super::lane::{Download, Lane, Outcome, ReadRequest};
use super::{CacheConfig, Lookup, Wait};
use crate::store::{ErrorKind, StoreError};

const MIB: u64 = 1 << 20;
const WANT_BYTES: u64 = 55 * MIB;
const OBJECT_BYTES: u64 = 320 * MIB;
const TICK: Duration = Duration::from_millis(10);

struct Load {
    cache_bytes: u64,
    readers: u64,
    objects: u64,
    batch_bytes: u64,
    /// One in this many downloads fails, and as often an object is invalidated or a reader leaves
    /// permanently.
    trouble: Option<u32>,
    /// Whether the store keeps its streams open, as a plug-in's child does.
    keeps_streams: bool,
}

struct Counts {
    /// The ratio of bytes downloaded to bytes read.
    amplification: f64,
    /// The share of downloads that did not begin where one of the eight open streams stood.
    openings: f64,
}

struct Reader {
    key: Arc<str>,
    position: u64,
    end: u64,
    /// Readers ask again only when they are woken, so a lost wake-up hangs the run.
    wait: Option<Wait>,
    sending: Option<(Vec<FileRange>, u32)>,
}

fn run(load: &Load, seed: u64) -> Counts {
    println!("seed {seed}");
    let mut shape = CacheConfig::new("", load.cache_bytes).shapes()[2];
    shape.max_continued = if load.keeps_streams { 7 } else { 0 };
    let (mut lane, mut random, mut now) = (Lane::new(shape), Rng::with_seed(seed), Instant::now());
    let span = WANT_BYTES.next_multiple_of(load.batch_bytes);
    let mut readers: Vec<Reader> = (0..load.readers)
        .map(|n| {
            let position = random.u64(..=(OBJECT_BYTES - span) / load.batch_bytes) * load.batch_bytes;
            Reader {
                key: format!("{}/", n % load.objects).into(),
                position,
                end: position + span,
                wait: None,
                sending: None,
            }
        })
        .collect();
    let mut downloads: Vec<(Download, u32)> = Vec::new();
    let (mut downloaded, mut read, mut started, mut opened) = (0, 0, 0, 0);
    let mut idle_streams: Vec<(Arc<str>, u64)> = Vec::new();
    let batch_units = (load.batch_bytes.div_ceil(shape.unit_bytes) + 1) * shape.unit_bytes;
    let excess = if batch_units > shape.capacity_bytes { batch_units } else { 0 };
    let trouble = |random: &mut Rng| load.trouble.is_some_and(|one_in| random.u32(..one_in) == 0);
    for tick in 0.. {
        assert!(
            tick < 200_000,
            "{} readers starve",
            readers.iter().filter(|it| it.position < it.end).count()
        );
        now += TICK;
        for (owner, reader) in (0..).zip(&mut readers) {
            reader.sending.take_if(|(_, until)| *until <= tick);
            reader.wait.take_if(|wait| {
                std::pin::Pin::new(wait).poll(&mut Context::from_waker(Waker::noop())).is_ready()
            });
            if reader.wait.is_some() || reader.sending.is_some() || reader.position >= reader.end {
                continue;
            }
            let need = reader.position..reader.position + load.batch_bytes;
            let want_end = (reader.position + WANT_BYTES).clamp(need.end, OBJECT_BYTES);
            let key = Arc::clone(&reader.key);
            let request = ReadRequest {
                key,
                owner,
                size_bytes: Some(OBJECT_BYTES),
                need,
                want_end,
                is_sequential: true,
            };
            match lane.request(&request, now) {
                Lookup::Ready(ranges) => {
                    let bytes: u64 = ranges.iter().map(|range| u64::from(range.length)).sum();
                    assert!((load.batch_bytes..=want_end - reader.position).contains(&bytes));
                    let whole = bytes - bytes % load.batch_bytes;
                    (reader.position, read) = (reader.position + whole, read + whole);
                    reader.sending = Some((ranges, tick + random.u32(1..20)));
                    if trouble(&mut random) {
                        let key = format!("{}/", random.u64(..load.objects)).into();
                        lane.prefetch(&ReadRequest { key, need: 0..1, want_end: WANT_BYTES, ..request }, now);
                    }
                }
                Lookup::Pending(_) if trouble(&mut random) => reader.end = 0,
                Lookup::Pending(wait) => reader.wait = Some(wait),
                Lookup::Failed(_) => assert!(load.trouble.is_some()),
            }
        }
        for (download, _) in downloads.extract_if(.., |(_, until)| *until <= tick) {
            downloaded += download.range.end - download.range.start;
            idle_streams.push((Arc::clone(&download.key), download.range.end));
            let outcome = match trouble(&mut random) {
                true => Outcome::Failed(StoreError::new(ErrorKind::Unavailable, &download.key, "503")),
                false => Outcome::Loaded(
                    Arc::new(FileHandle::adopt(File::open("/dev/null").unwrap(), "".into())),
                    0,
                ),
            };
            if trouble(&mut random) {
                lane.invalidate(&download.key);
            }
            lane.finish(&download, outcome, now);
        }
        lane.schedule(usize::MAX, now);
        lane.files_to_close.clear();
        while downloads.len() < 8
            && let Some(download) = lane.start_download(downloads.len() < 7)
        {
            match idle_streams
                .iter()
                .position(|(key, at)| *key == download.key && *at == download.range.start)
            {
                Some(index) => drop(idle_streams.remove(index)),
                None => opened += 1,
            }
            started += 1;
            downloads.push((download, tick + random.u32(1..5)));
        }
        idle_streams.drain(..(idle_streams.len() + downloads.len()).saturating_sub(8));
        assert!(lane.used_bytes <= shape.capacity_bytes + excess && lane.entry_count() <= shape.max_entries);
        if downloads.is_empty() && readers.iter().all(|reader| reader.position >= reader.end) {
            break;
        }
    }
    drop(readers);
    lane.invalidate("");
    lane.schedule(usize::MAX, now);
    assert_eq!((lane.used_bytes, lane.entry_count(), lane.has_claims()), (0, 0, false));
    Counts {
        amplification: downloaded as f64 / read as f64,
        openings: f64::from(opened) / f64::from(started),
    }
}

const INCIDENT: Load = Load {
    cache_bytes: 256 * MIB,
    readers: 200,
    objects: 200,
    batch_bytes: MIB + 77,
    trouble: None,
    keeps_streams: false,
};

#[test]
fn two_hundred_readers_of_many_times_the_cache_progress_without_thrashing() {
    for (seed, batch_bytes) in [(1, MIB + 77), (2, 9 * MIB), (3, 79 * MIB)] {
        for keeps_streams in [false, true] {
            let amplification = run(&Load { batch_bytes, keeps_streams, ..INCIDENT }, seed).amplification;
            assert!(amplification < 1.6, "{amplification} with batches of {batch_bytes} bytes");
        }
    }
}

#[test]
fn most_downloads_of_readers_that_share_nothing_continue_a_stream() {
    for (cache_bytes, readers) in [(512 * MIB, 24), (2048 * MIB, 200)] {
        let load = Load { cache_bytes, readers, keeps_streams: true, ..INCIDENT };
        let Counts { amplification, openings } = run(&load, 6);
        assert!(
            amplification < 1.3 && openings < 0.35,
            "{amplification} and {openings} for {readers} readers"
        );
    }
}

#[test]
fn batches_larger_than_the_cache_are_read_one_at_a_time() {
    let load = Load { cache_bytes: 32 * MIB, readers: 8, batch_bytes: 79 * MIB, ..INCIDENT };
    assert!(run(&load, 4).amplification < 1.1);
}

#[test]
fn more_readers_than_claims_all_progress() {
    run(&Load { readers: 700, objects: 2, batch_bytes: 55 * MIB, ..INCIDENT }, 5);
}

#[test]
fn failures_invalidations_and_readers_that_leave_block_nobody() {
    for seed in weir_testkit::seeds(8) {
        let batch_bytes = [MIB + 77, 17 * MIB][seed as usize % 2];
        for keeps_streams in [false, true] {
            run(
                &Load { readers: 30, objects: 4, batch_bytes, trouble: Some(40), keeps_streams, ..INCIDENT },
                seed,
            );
        }
    }
}
