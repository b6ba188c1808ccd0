//! Tests that compare the log cleaner's results with a model, including crashes and failures at every step and concurrent
//! readers.

use std::collections::{BTreeMap, HashMap};
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use weir_budget::Budget;
use weir_protocol::records::{
    BatchBuilder, BatchHeader, Codec, InflateLimits, RecordCursor, Scratch, crc_of,
};
use weir_storage::disk::{Attempt, Disk, FaultHook, Verdict};
use weir_storage::{
    Claim, CleanerConfig, CleanerError, Isolation, Log, LogConfig, LogManager, LogManagerConfig, Scrubber,
    TopicPartition,
};
use weir_testkit::Rng;

use crate::common::{Batch, Home, NOW, bytes_of, flip, headers, read_all};

const DAY: i64 = 86_400_000;

/// A record's timestamp, key and value.
type Record = (i64, Vec<u8>, Option<Vec<u8>>);
/// The committed records of a log, keyed by offset.
type Records = BTreeMap<i64, Record>;

fn compacted(segment_bytes: u32) -> LogConfig {
    LogConfig {
        segment_bytes,
        index_interval_bytes: 100,
        compact: true,
        delete: false,
        ..LogConfig::default()
    }
}

fn with_map(max_map_bytes: u64) -> CleanerConfig {
    let mut config = CleanerConfig::default();
    (config.max_map_bytes, config.min_cleanable_dirty_ratio) = (max_map_bytes, 0.0);
    config
}

fn build(mut builder: BatchBuilder, records: &[Record]) -> Batch {
    for (timestamp, key, value) in records {
        builder.append(*timestamp, Some(key), value.as_deref(), &[(b"h", Some(key))]).unwrap();
    }
    Batch::from_bytes(&builder.build().unwrap())
}

fn put(log: &Log, key: &str, value: Option<&str>) {
    build(BatchBuilder::new(Codec::None), &[(NOW, key.into(), value.map(Into::into))]).append(log).unwrap();
}

fn seal(log: &Log) {
    log.roll(NOW).unwrap();
    log.flush(NOW).unwrap();
}

/// Runs log cleaner passes until no more are due, and returns how many ran.
fn clean(log: &Log, config: &CleanerConfig, now_ms: i64) -> Result<usize, CleanerError> {
    let (memory, mut passes) = (Budget::root("cleaner", 8 << 20), 0);
    while log.cleaner_backlog(config, now_ms)?.is_due {
        log.clean(config, &memory, now_ms, &mut |_| true)?;
        assert_eq!(memory.used(), 0);
        passes += 1;
    }
    Ok(passes)
}

/// What a `read_committed` consumer gets, in fetches of a few batches.
fn consume(log: &Log) -> Records {
    let (mut records, mut offset) = (Records::new(), log.log_start_offset().get());
    let end = log.last_stable_offset().get();
    while offset < end {
        let read = log.read(offset, 1000, true, Isolation::Committed).unwrap();
        let bytes = bytes_of(&read.range.expect("a consumer must reach the last stable offset"));
        let (mut rest, mut aborted) = (&bytes[..], read.aborted);
        while let Some(header) = BatchHeader::parse_prefix(rest).map(Result::unwrap)
            && let Some(body) = rest.get(61..header.size_bytes())
        {
            let body = [IoSlice::new(body)];
            assert_eq!(header.crc, crc_of(&header, &body));
            (rest, offset) = (&rest[header.size_bytes()..], header.next_offset());
            let position = aborted
                .iter()
                .position(|txn| txn.producer_id == header.producer_id && txn.first_offset < offset);
            if header.is_control() && header.record_count > 0 {
                position.map(|position| aborted.remove(position));
            }
            if header.is_control() || (header.is_transactional() && position.is_some()) {
                continue;
            }
            let (limits, mut scratch) = (InflateLimits::default(), Scratch::new(0));
            let mut cursor = RecordCursor::new(&header, &body, usize::MAX, &limits, &mut scratch).unwrap();
            while let Some(record) = cursor.next_record().unwrap() {
                assert!(record.timestamp <= header.max_timestamp);
                let (key, value) = (record.key.unwrap().to_vec(), record.value.map(<[u8]>::to_vec));
                records.insert(record.offset, (record.timestamp, key, value));
            }
        }
    }
    records
}

/// The offset and value of every key that exists after `records`.
fn table(records: &Records) -> BTreeMap<&[u8], (i64, &[u8])> {
    let mut table = BTreeMap::new();
    for (offset, (_, key, value)) in records {
        match value {
            Some(value) => table.insert(&key[..], (*offset, &value[..])),
            None => table.remove(&key[..]),
        };
    }
    table
}

/// Appends random batches of plain, idempotent and transactional producers, and remembers what was committed.
#[derive(Default)]
struct Model {
    committed: Records,
    open: HashMap<i64, Records>,
    sequences: HashMap<i64, i32>,
}

impl Model {
    fn write(&mut self, log: &Log, random: &mut Rng, batches: usize) {
        for _ in 0..batches {
            let producer = random.i64(0..6);
            if self.open.contains_key(&producer) && random.u64(..2) == 0 {
                self.end(log, producer, random);
                continue;
            }
            let records: Vec<Record> = (0..=random.u64(..5))
                .map(|_| {
                    let value = (random.u64(..5) > 0).then(|| random.u64(..).to_string().into_bytes());
                    (NOW - random.i64(0..1000), "k".repeat(random.usize(..25)).into_bytes(), value)
                })
                .collect();
            let mut builder =
                BatchBuilder::new(Codec::ALL.get(random.usize(..10)).copied().unwrap_or_default());
            if producer > 1 {
                let sequence = self.sequences.entry(producer).or_default();
                builder = builder.producer(producer, 0, *sequence);
                *sequence += records.len() as i32;
            }
            let base_offset = log.log_end_offset().get();
            let (builder, target) = match producer {
                3.. => (builder.transactional(), self.open.entry(producer).or_default()),
                _ => (builder, &mut self.committed),
            };
            build(builder, &records).append(log).unwrap();
            target.extend((base_offset..).zip(records));
        }
    }

    fn end(&mut self, log: &Log, producer: i64, random: &mut Rng) {
        let (Some(records), commits) = (self.open.remove(&producer), random.u64(..2) == 0) else { return };
        Batch::marker(producer, 0, commits, 0).append(log).unwrap();
        if commits {
            self.committed.extend(records);
        }
    }

    fn end_all(&mut self, log: &Log, random: &mut Rng) {
        (3..6).for_each(|producer| self.end(log, producer, random));
        seal(log);
    }

    /// Checks that every record in the compacted log was committed with the same content, and that every key has its latest
    /// value.
    fn check(&self, log: &Log) -> Records {
        let (found, mut expected) = (consume(log), self.committed.clone());
        expected.split_off(&log.last_stable_offset().get());
        assert!(found.iter().all(|(offset, record)| expected.get(offset) == Some(record)));
        assert_eq!(table(&found), table(&expected));
        found
    }
}

fn assert_sound(log: &Arc<Log>) {
    let report = Scrubber::new().step_over(std::slice::from_ref(log), u64::MAX).unwrap();
    assert_eq!((report.damaged, report.gaps), (0, 0));
}

fn leftovers(home: &Home) -> Vec<String> {
    let names = Disk::new().list(&home.dir()).unwrap().into_iter().map(|(name, _)| name);
    let names = names.filter(|name| !name.ends_with(".rolled.deleted"));
    names.filter(|name| [".cleaned", ".swap", ".deleted"].iter().any(|end| name.ends_with(end))).collect()
}

#[test]
fn random_logs_keep_the_latest_value_of_each_key_and_end_with_nothing_else() {
    let mut random = weir_testkit::rng();
    for _ in 0..6 {
        let home = Home::new(compacted(500 + random.u32(..4000)));
        let (mut log, mut model, mut now_ms) = (home.open(false), Model::default(), NOW);
        let config = with_map([200, 400, 1 << 20][random.usize(..3)]);
        for _ in 0..5 {
            model.write(&log, &mut random, 30);
            log.flush(NOW).unwrap();
            now_ms += random.i64(0..2) * DAY;
            clean(&log, &config, now_ms).unwrap();
            model.check(&log);
            if random.u64(..3) == 0 {
                drop(log);
                log = home.open(false);
            }
        }
        model.end_all(&log, &mut random);
        // The cleaner removes a transaction's records first. Its marker then gets a delete horizon, and is removed after
        // that time.
        for round in 1..=4 {
            put(&log, "last", Some("value"));
            model
                .committed
                .insert(log.log_end_offset().get() - 1, (NOW, "last".into(), Some("value".into())));
            seal(&log);
            clean(&log, &config, now_ms + round * DAY).unwrap();
        }
        let found = model.check(&log);
        assert_eq!(found.len(), table(&found).len(), "superseded records or expired tombstones remain");
        let batches = headers(&read_all(&log, 0).unwrap());
        let markers = batches.iter().filter(|it| it.is_control()).count();
        assert!(markers <= batches.iter().filter(|it| it.is_transactional() && !it.is_control()).count());
        let report = Scrubber::new().step_over(std::slice::from_ref(&log.log), u64::MAX).unwrap();
        assert_eq!((report.damaged, report.gaps, report.rebuilt, leftovers(&home).len()), (0, 0, 0, 0));
        // Each producer's sequence can still be recovered from the compacted log alone.
        drop(log);
        for (name, _) in
            Disk::new().list(&home.dir()).unwrap().iter().filter(|it| it.0.ends_with(".snapshot"))
        {
            std::fs::remove_file(home.dir().join(name)).unwrap();
        }
        let producers = home.open(false).active_producers(usize::MAX);
        let sequences = producers.iter().map(|it| (it.producer_id, it.last_sequence + 1)).collect();
        assert_eq!(model.sequences, sequences);
    }
}

#[test]
fn a_compacted_log_keeps_no_snapshots_inside_its_segments() {
    let home = Home::new(compacted(1 << 20));
    for _ in 0..5 {
        let log = home.open(true);
        put(&log, "key", Some("before a shutdown"));
        log.close(NOW, true).unwrap();
        drop(log);
        let log = home.open(true);
        put(&log, "key", Some("after it"));
        seal(&log);
        clean(&log, &with_map(1 << 20), NOW).unwrap();
        log.close(NOW, true).unwrap();
    }
    let files = Disk::new().list(&home.dir()).unwrap();
    let snapshots: Vec<_> = files.iter().map(|it| &it.0).filter(|name| name.ends_with(".snapshot")).collect();
    assert_eq!(snapshots, ["00000000000000000010.snapshot"]);
}

/// Fills `log` so that the next cleaner passes merge segments, rewrite batches, and remove tombstones and transaction
/// markers. Returns the model of the log's content.
fn prepare(log: &Log, seed: u64) -> Model {
    let (mut model, mut random) = (Model::default(), Rng::with_seed(seed));
    model.write(log, &mut random, 20);
    model.end_all(log, &mut random);
    clean(log, &with_map(1 << 20), NOW).unwrap();
    model.write(log, &mut random, 12);
    model.end_all(log, &mut random);
    model
}

#[test]
fn a_crash_at_any_step_of_a_pass_or_of_the_next_startup_loses_nothing() {
    let mut random = weir_testkit::rng();
    let (seed, config) = (random.u64(..), with_map(300));
    for step in 0.. {
        let home = Home::new(compacted(1200));
        let log = home.open(false);
        let model = prepare(&log, seed);
        home.faults.crash_at(step, random.usize(..100));
        let _ = clean(&log, &config, NOW + DAY);
        drop(log);
        if !home.faults.has_crashed() {
            weir_testkit::assert_on_fixed_seeds!(step > 40, "only {step} steps");
            return;
        }
        home.faults.lift();
        home.faults.crash_at(random.u64(..12), 0);
        drop(home.try_open(false));
        home.faults.lift();
        let log = home.open(false);
        model.check(&log);
        assert_sound(&log.log);
        log.flush(NOW).unwrap();
        clean(&log, &with_map(1 << 20), NOW + DAY).unwrap();
        model.check(&log);
        assert_eq!(leftovers(&home), [""; 0], "step {step}");
    }
}

/// A disk hook that counts down on each disk modification, and fails the one at which the count is zero.
struct FailOnce(AtomicI64);

impl FaultHook for FailOnce {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        let fails = attempt.op.is_mutation() && self.0.fetch_sub(1, Ordering::Relaxed) == 0;
        if fails { Verdict::Fail(weir_storage::faults::ENOSPC) } else { Verdict::Proceed }
    }
}

fn open_managed(disk: &Disk, root: &std::path::Path) -> (LogManager, Arc<Log>) {
    let manager = LogManager::lock(disk, &[root.to_path_buf()], &LogManagerConfig::default()).unwrap();
    let config = Arc::new(compacted(1200));
    let claim = |_: &TopicPartition| Claim::Open { config: Arc::clone(&config), topic_id: None };
    manager.load(&claim, NOW, &|_, _| {}).unwrap();
    let log = manager.get_or_create(&TopicPartition::new("t", 0), None, None, config, NOW).unwrap();
    (manager, log)
}

#[test]
fn a_failure_at_any_step_leaves_the_log_readable_and_cleanable() {
    let (seed, config) = (weir_testkit::seed(), with_map(1 << 20));
    for step in 0.. {
        let (root, hook) = (tempfile::tempdir().unwrap(), Arc::new(FailOnce(AtomicI64::new(-1))));
        let disk = Disk::with_hook(hook.clone());
        let (manager, log) = open_managed(&disk, root.path());
        let model = prepare(&log, seed);
        hook.0.store(step, Ordering::Relaxed);
        let _ = clean(&log, &config, NOW + DAY);
        if hook.0.swap(-1, Ordering::Relaxed) >= 0 {
            weir_testkit::assert_on_fixed_seeds!(step > 20, "only {step} steps");
            return;
        }
        model.check(&log);
        if let Err(error) = clean(&log, &config, NOW + DAY) {
            assert!(error.to_string().contains("restart the broker"), "{error}");
        }
        drop((manager, log));
        let (_manager, log) = open_managed(&disk, root.path());
        log.flush(NOW).unwrap();
        clean(&log, &config, NOW + DAY).unwrap();
        model.check(&log);
    }
}

#[test]
fn the_checkpoint_survives_a_restart_but_not_its_topic() {
    let (root, name) = (tempfile::tempdir().unwrap(), TopicPartition::new("t", 0));
    let checkpoint = || std::fs::read_to_string(root.path().join("cleaner-offset-checkpoint")).unwrap();
    let (manager, log) = open_managed(&Disk::new(), root.path());
    (0..3).for_each(|_| put(&log, "k", Some("v")));
    seal(&log);
    clean(&log, &with_map(1000), NOW).unwrap();
    manager.close(0, NOW).unwrap();
    assert_eq!(checkpoint(), "0\n1\nt 0 3\n");
    let (manager, log) = open_managed(&Disk::new(), root.path());
    assert_eq!((log.cleaner_checkpoint(), clean(&log, &with_map(1000), NOW).unwrap()), (Some(3), 0));
    manager.delete(&name, std::time::Instant::now()).unwrap();
    manager.get_or_create(&name, None, None, log.config(), NOW).unwrap();
    assert_eq!(checkpoint(), "0\n0\n");
}

#[test]
fn readers_and_the_scrub_see_a_consistent_log_while_segments_are_swapped() {
    let (home, mut random) = (Home::new(compacted(1500)), weir_testkit::rng());
    let (log, mut model, is_done) = (home.open(false), Model::default(), AtomicBool::new(false));
    model.write(&log, &mut random, 300);
    model.end_all(&log, &mut random);
    let held = log.read(0, 1000, true, Isolation::LogEnd).unwrap().range.unwrap();
    let held_bytes = bytes_of(&held);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut scrubber = Scrubber::new();
            while !is_done.load(Ordering::Relaxed) {
                model.check(&log);
                assert_eq!(scrubber.step_over(std::slice::from_ref(&log.log), 200).unwrap().damaged, 0);
            }
        });
        let passes = clean(&log, &with_map(300), NOW);
        is_done.store(true, Ordering::Relaxed);
        let passes = passes.unwrap();
        weir_testkit::assert_on_fixed_seeds!(passes > 5, "only {passes} passes");
    });
    assert_eq!(bytes_of(&held), held_bytes);
    assert_eq!(log.shared.counters.index_rebuilds.load(Ordering::Relaxed), 0);
}

#[test]
fn batches_and_keys_larger_than_the_memory_are_streamed_and_whole_batches_are_not_rewritten() {
    let mut random = weir_testkit::rng();
    let noise: Vec<u8> = (0..40_000).flat_map(|_| random.u64(..).to_le_bytes()).collect();
    for codec in Codec::ALL {
        let home = Home::new(compacted(1 << 30));
        let log = home.open(false);
        let mut records = vec![(NOW, noise.clone(), Some(noise.clone())), (NOW, noise.clone(), None)];
        let large = if codec == Codec::Gzip { 1 << 20 } else { 9 << 20 };
        records.push((NOW + 1, "large".into(), Some(vec![7; large])));
        let whole = build(BatchBuilder::new(codec), &[(NOW, "whole".into(), Some(noise.clone()))]);
        whole.append(&log).unwrap();
        build(BatchBuilder::new(codec), &records).append(&log).unwrap();
        seal(&log);
        clean(&log, &with_map(1000), NOW).unwrap();
        let stored = read_all(&log, 0).unwrap();
        assert!(stored.starts_with(&whole.stored(0, 0)), "{codec}");
        let rewritten = headers(&stored)[1];
        assert_eq!((rewritten.compression(), rewritten.delete_horizon()), (Ok(codec), Some(NOW + DAY)));
        assert!(consume(&log).into_values().skip(1).eq(records.into_iter().skip(1)), "{codec}");
    }
}

#[test]
fn lag_ratio_and_unsynced_records_bound_the_cleanable_section() {
    let home = Home::new(compacted(1 << 20));
    let (log, mut config) = (home.open(false), CleanerConfig::default());
    ["a", "b", "c"].iter().for_each(|key| put(&log, key, Some("v")));
    log.roll(NOW).unwrap();
    assert_eq!(clean(&log, &config, NOW).unwrap(), 0, "not synced");
    log.flush(NOW).unwrap();
    config.min_compaction_lag_ms = 10;
    assert_eq!([NOW + 9, NOW + 10].map(|now_ms| clean(&log, &config, now_ms).unwrap()), [0, 1]);
    put(&log, "a", None);
    seal(&log);
    config.max_compaction_lag_ms = 100;
    assert_eq!([NOW + 100, NOW + 101].map(|now_ms| clean(&log, &config, now_ms).unwrap()), [0, 1]);
    for (now_ms, has_tombstone) in [(NOW + 100 + DAY, true), (NOW + 101 + DAY, false)] {
        put(&log, "b", Some("v"));
        seal(&log);
        clean(&log, &config, now_ms).unwrap();
        assert_eq!(consume(&log).contains_key(&3), has_tombstone);
    }
}

#[test]
fn corruption_a_lost_transaction_index_and_lack_of_memory_remove_no_committed_record() {
    let home = Home::new(compacted(1 << 20));
    let (log, config) = (home.open(false), with_map(1000));
    put(&log, "k", Some("committed"));
    let aborted = BatchBuilder::new(Codec::None).producer(1, 0, 0).transactional();
    build(aborted, &[(NOW, "k".into(), None)]).append(&log).unwrap();
    Batch::marker(1, 0, false, 0).append(&log).unwrap();
    seal(&log);
    let before = read_all(&log, 0).unwrap();
    let starved = log.clean(&config, &Budget::root("cleaner", 1000), NOW, &mut |_| true);
    assert!(matches!(starved, Err(CleanerError::Memory(_))));
    flip(&home.file(0, ".log"), 70);
    assert!(clean(&log, &config, NOW).unwrap_err().to_string().contains("CRC"));
    flip(&home.file(0, ".log"), 70);
    std::fs::remove_file(home.file(0, ".txnindex")).unwrap();
    assert_eq!(read_all(&log, 0).unwrap(), before);
    clean(&log, &config, NOW).unwrap();
    assert_eq!(consume(&log).into_keys().collect::<Vec<_>>(), [0]);
}

#[test]
fn truncation_and_retention_interrupt_a_pass() {
    for truncates in [true, false] {
        let home = Home::new(compacted(1 << 20));
        let log = home.open(false);
        for value in ["old", "new"] {
            put(&log, "k", Some(value));
            seal(&log);
        }
        let mut calls = 0;
        let result = log.clean(&with_map(1000), &Budget::root("cleaner", 1 << 20), NOW, &mut |_| {
            calls += 1;
            // By the third call of this pacing callback, the cleaner has added both records to its key map.
            if calls == 3 && truncates {
                log.truncate_to(1, NOW).unwrap();
            } else if calls == 3 {
                log.delete_records(1).unwrap();
                log.apply_retention(NOW).unwrap();
            }
            true
        });
        assert!(matches!(result, Err(CleanerError::Interrupted)), "{result:?}");
        assert_eq!(consume(&log).into_keys().collect::<Vec<_>>(), [i64::from(!truncates)]);
        assert_eq!(leftovers(&home), [""; 0]);
    }
}

#[test]
fn a_moved_log_whose_only_gaps_are_between_segments_keeps_its_records() {
    let (home, batch) = (Home::default(), Batch::new(1, 10, NOW));
    let segments = [(0, Vec::new()), (5, batch.stored(5, 0)), (9, batch.stored(9, 0))];
    segments.iter().for_each(|(base_offset, bytes)| home.write_segment(*base_offset, bytes));
    for _startup in 0..2 {
        let dirs = [home.root.path().to_path_buf()];
        let manager = LogManager::lock(&Disk::new(), &dirs, &LogManagerConfig::default()).unwrap();
        let claim = |_: &TopicPartition| Claim::Open { config: Arc::default(), topic_id: None };
        manager.load(&claim, NOW, &|_, _| {}).unwrap();
        assert_eq!(
            read_all(&manager.logs()[0], 0).unwrap(),
            [&segments[1].1[..], &segments[2].1[..]].concat()
        );
        manager.close(0, NOW).unwrap();
    }
}

#[test]
fn a_once_compacted_log_keeps_its_records_after_a_crash_at_any_step_of_its_first_startup() {
    let stored = |offset| Batch::new(1, 10, NOW).stored(offset, 0);
    let mut torn = stored(6);
    *torn.last_mut().unwrap() ^= 1;
    let layouts = [
        // Only the batch that recovery truncates shows that offset 5 is not corrupt.
        vec![(0, [stored(0), stored(5), torn].concat())],
        // Only the lack of a recovery point allows this gap.
        vec![(0, stored(0)), (5, stored(5))],
    ];
    for (layout, segments) in layouts.iter().enumerate() {
        for step in 0.. {
            let home = Home::default();
            segments.iter().for_each(|(base_offset, bytes)| home.write_segment(*base_offset, bytes));
            let start = |disk| {
                let dirs = [home.root.path().to_path_buf()];
                let manager = LogManager::lock(&disk, &dirs, &LogManagerConfig::default())?;
                let claim = |_: &TopicPartition| Claim::Open { config: Arc::default(), topic_id: None };
                manager.load(&claim, NOW, &|_, _| {}).map(|_| manager)
            };
            home.faults.crash_at(step, 0);
            drop(start(Disk::with_hook(Arc::new(home.faults.clone()))));
            let records = read_all(&start(Disk::new()).unwrap().logs()[0], 0).unwrap();
            assert!(records == [stored(0), stored(5)].concat(), "layout {layout}, step {step}");
            if !home.faults.has_crashed() {
                break;
            }
        }
    }
}

#[test]
fn a_transaction_stays_open_if_a_power_failure_takes_its_marker_but_not_the_next_segment() {
    let mut home = Home::new(compacted(1 << 20));
    let log = home.open(false);
    put(&log, "k", Some("committed"));
    let committed = consume(&log);
    let transaction = BatchBuilder::new(Codec::None).producer(1, 0, 0).transactional();
    build(transaction, &[(NOW, "k".into(), Some("aborted".into()))]).append(&log).unwrap();
    let without_marker = read_all(&log, 0).unwrap();
    Batch::marker(1, 0, false, 0).append(&log).unwrap();
    log.roll(NOW).unwrap();
    drop(log);
    home.write_segment(0, &without_marker);
    assert!(home.file(3, ".snapshot").exists());
    // In a log of Kafka, nothing shows that the cleaner has not made the gap.
    std::fs::remove_file(home.file(3, ".rolled.deleted")).unwrap();

    // The second recovery begins after the gap, so it has the producers from the snapshot.
    home.recovery_point = home.open(false).flush(NOW).unwrap().get();
    let log = home.open(false);
    assert_eq!((home.recovery_point, log.last_stable_offset().get()), (3, 1));
    Batch::marker(1, 0, false, 0).append(&log).unwrap();
    assert_eq!(consume(&log), committed);
    seal(&log);
    assert_eq!(clean(&log, &with_map(1000), NOW).unwrap(), 1);
    assert_eq!(consume(&log), committed);
}

/// Opens the log `t-0` below `root` with `config`, as a broker does at startup.
fn start(root: &std::path::Path, config: &LogConfig) -> (LogManager, Arc<Log>) {
    let manager = LogManager::lock(&Disk::new(), &[root.to_owned()], &LogManagerConfig::default()).unwrap();
    let config = Arc::new(config.clone());
    let claim = |_: &TopicPartition| Claim::Open { config: Arc::clone(&config), topic_id: None };
    manager.load(&claim, NOW, &|_, _| {}).unwrap();
    let log = manager.get_or_create(&TopicPartition::new("t", 0), None, None, config, NOW).unwrap();
    (manager, log)
}

#[test]
fn a_log_that_is_killed_in_its_first_compaction_keeps_its_records_under_any_policy() {
    for is_recovery_point_stored in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let (manager, log) = start(root.path(), &compacted(150));
        manager.checkpoint().unwrap();
        for _ in 0..4 {
            put(&log, "key", Some("value"));
            seal(&log);
        }
        if is_recovery_point_stored {
            manager.checkpoint().unwrap();
        }
        let mut until_first_swap = |_| log.segments()[0].1 > 0;
        let stopped =
            log.clean(&with_map(1000), &Budget::root("cleaner", 8 << 20), NOW, &mut until_first_swap);
        assert!(matches!(stopped, Err(CleanerError::Interrupted)));
        drop((log, manager));
        let (_manager, log) = start(root.path(), &LogConfig::default());
        assert_eq!(Vec::from_iter(consume(&log).into_keys()), [1, 2, 3]);
    }
}

#[test]
fn a_follower_that_is_killed_after_it_copied_a_gap_keeps_its_records_under_any_policy() {
    let (root, batch) = (tempfile::tempdir().unwrap(), Batch::new(1, 50, NOW));
    let (manager, log) = start(root.path(), &compacted(150));
    manager.checkpoint().unwrap();
    let fetched = [batch.stored(0, 0), batch.stored(5, 0)].concat();
    log.append_replicated(&fetched, 0, NOW).unwrap();
    assert_eq!(log.segment_count(), 2);
    drop((log, manager));
    assert!(read_all(&start(root.path(), &LogConfig::default()).1, 0).unwrap() == fetched);
}

#[test]
fn an_aborted_value_replaces_no_committed_one_after_the_index_beyond_the_pass_was_lost() {
    let home = Home::new(compacted(1 << 20));
    let log = home.open(false);
    put(&log, "k", Some("committed"));
    let aborted = BatchBuilder::new(Codec::None).producer(1, 0, 0).transactional();
    build(aborted, &[(NOW, "k".into(), Some("aborted".into()))]).append(&log).unwrap();
    seal(&log);
    Batch::marker(1, 0, false, 0).append(&log).unwrap();
    log.close(NOW, true).unwrap();
    drop(log);
    std::fs::remove_file(home.file(2, ".txnindex")).unwrap();
    let log = home.open(true);
    assert_eq!(clean(&log, &with_map(1000), NOW).unwrap(), 1);
    assert_eq!(Vec::from_iter(consume(&log).into_keys()), [0]);
}

#[test]
fn a_gap_before_a_rolled_segment_ends_the_log_unless_a_cleaner_may_have_made_it() {
    for (config, is_checkpointed) in [(compacted(1 << 20), true), (LogConfig::default(), false)] {
        for has_other_broker_run in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let (manager, log) = start(root.path(), &config);
            Batch::transactional(1, 1, 0, 0).append(&log).unwrap();
            log.flush(NOW).unwrap();
            if is_checkpointed {
                manager.checkpoint().unwrap();
            }
            let (dir, synced_bytes) = (log.dir().to_owned(), log.size_bytes());
            Batch::marker(1, 0, false, 0).append(&log).unwrap();
            log.roll(NOW).unwrap();
            Batch::marker(1, 0, true, 0).append(&log).unwrap();
            drop((log, manager));
            let first = std::fs::File::options().write(true).open(dir.join("00000000000000000000.log"));
            first.unwrap().set_len(synced_bytes).unwrap();
            if has_other_broker_run {
                std::fs::remove_file(dir.join("00000000000000000002.rolled.deleted")).unwrap();
            }
            let (manager, log) = start(root.path(), &config);
            assert_eq!(log.log_end_offset().get(), if has_other_broker_run { 3 } else { 1 });
            log.roll(NOW).unwrap();
            manager.close(1, NOW).unwrap();
            let names = Disk::new().list(&dir).unwrap();
            assert!(!names.iter().any(|(name, _)| name.contains(".rolled")), "{names:?}");
        }
    }
}

#[test]
fn a_moved_log_does_not_reopen_a_transaction_whose_marker_was_cleaned() {
    let mut home = Home::new(compacted(1 << 20));
    let log = home.open(false);
    Batch::transactional(1, 1, 0, 0).append(&log).unwrap();
    seal(&log);
    Batch::marker(1, 0, true, 0).append(&log).unwrap();
    log.delete_records(1).unwrap();
    log.apply_retention(NOW).unwrap();
    for now_ms in [NOW, NOW + 2 * DAY] {
        put(&log, "k", Some("v"));
        seal(&log);
        clean(&log, &with_map(1000), now_ms).unwrap();
    }
    assert!(headers(&read_all(&log, 1).unwrap()).iter().all(|it| !it.is_control()));
    drop(log);
    home.recovery_point = -1;
    let log = home.open(false);
    assert_eq!(log.last_stable_offset().get(), log.log_end_offset().get());
}

#[test]
fn a_gap_that_begins_below_the_recovery_point_keeps_no_abort_without_a_marker() {
    let home = Home { recovery_point: 2, ..Home::new(compacted(1 << 20)) };
    let log = home.open(false);
    Batch::transactional(1, 1, 0, 0).append(&log).unwrap();
    let copy = std::fs::read(home.file(0, ".log")).unwrap();
    Batch::marker(1, 0, false, 0).append(&log).unwrap();
    put(&log, "k", Some("v"));
    log.roll(NOW).unwrap();
    drop(log);
    home.write_segment(0, &copy);
    std::fs::remove_file(home.file(3, ".rolled.deleted")).unwrap();
    let log = home.open(false);
    assert_eq!((log.aborted_transactions(0, 3).unwrap(), log.last_stable_offset().get()), (vec![], 0));
}
