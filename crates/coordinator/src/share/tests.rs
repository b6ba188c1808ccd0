//! A leader and its share coordinator under random requests, failed appends, a lack of memory, restarts and pruning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use super::state::{combine, combine_into};
use super::*;
use crate::scarce_memory::ScarceMemory;
use crate::{AppendError, CoordinatorRecord, GroupMemory, Growth, Token, Usage};

struct Coordinator {
    shard: ShareShard,
    log: Vec<CoordinatorRecord>,
    log_start: usize,
}

fn key(partition: i32) -> ShareKey {
    ShareKey::new(&"g".into(), (Uuid([1; 16]), partition))
}

impl Coordinator {
    fn new(usage: Usage) -> Self {
        let mut shard = ShareShard::new(Arc::new(usage), 5, 1_000);
        shard.loaded(0);
        Coordinator { shard, log: Vec::new(), log_start: 0 }
    }

    fn apply_effects(
        &mut self,
        mut effects: ShareEffects,
        fails: bool,
    ) -> Option<Result<ShareState, ErrorCode>> {
        for append in effects.appends {
            let result = if fails { Err(AppendError::NotAvailable) } else { Ok(self.log.len() as i64) };
            self.log.extend(append.records.into_iter().filter(|_| !fails));
            effects.replies.extend(self.shard.append_done(append.id, result).replies);
        }
        effects.replies.pop().map(|(_, reply)| reply)
    }

    fn call(&mut self, partition: i32, command: StateCommand, fails: bool) -> Result<ShareState, ErrorCode> {
        let effects = self.shard.handle(0, Token(0), &key(partition), &command);
        self.apply_effects(effects, fails).unwrap()
    }

    fn prune_and_restart(&mut self) {
        self.log_start = self.shard.first_needed_offset().unwrap() as usize;
        self.shard = ShareShard::new(Arc::default(), 5, 1_000);
        for (offset, record) in self.log.iter().enumerate().skip(self.log_start) {
            assert_eq!(self.shard.replay(offset as i64, &record.key, record.value.as_deref()), Ok(true));
        }
        self.shard.loaded(0);
    }
}

#[test]
fn the_state_of_lost_records_is_forgotten_durably() {
    let mut it = Coordinator::new(Usage::default());
    let done = |last_offset| {
        vec![StateBatch { first_offset: 102, last_offset, delivery_state: 2, delivery_count: 1 }]
    };
    for partition in 0..3 {
        it.call(partition, StateCommand::Initialize(0, 0), false).unwrap();
        let state = ShareState {
            start_offset: 100,
            delivery_complete_count: 8,
            batches: done(109),
            ..Default::default()
        };
        it.call(partition, StateCommand::Write(state), false).unwrap();
    }
    let startup_offset = it.log.len() as i64;
    let effects = it.shard.forget_lost(0, startup_offset, |key| Some([40, 105, 110][key.partition as usize]));
    it.apply_effects(effects, false);
    it.prune_and_restart();
    let states = [0, 1, 2].map(|partition| it.call(partition, StateCommand::Read(0), false).unwrap());
    assert!(it.shard.forget_lost(0, startup_offset, |_| Some(0)).appends.is_empty(), "state in use is kept");
    let found = states.map(|it| (it.start_offset, it.delivery_complete_count, it.batches));
    assert_eq!(found, [(40, 0, Vec::new()), (100, 3, done(104)), (100, 8, done(109))]);
}

#[test]
fn combined_batches_have_the_highest_rank_of_each_offset() {
    let mut rng = weir_testkit::rng();
    for _ in 0..2_000 {
        let (count, start) = (rng.usize(..8), rng.i64(-1..10));
        let batch = |_| StateBatch {
            first_offset: rng.i64(-2..30),
            last_offset: rng.i64(-2..30),
            delivery_state: rng.i8(0..5),
            delivery_count: rng.i16(0..3),
        };
        let batches: Vec<StateBatch> = (0..count).map(batch).collect();
        let combined = combine(&batches, start);
        let (known, update) = batches.split_at(rng.usize(..=count));
        assert_eq!(
            combine_into(&combine(known, rng.i64(-1..=start)), update, start),
            combined,
            "{batches:?}"
        );
        assert!(combined.windows(2).all(|pair| pair[0].last_offset < pair[1].first_offset));
        for offset in 0..31 {
            let rank = |all: &[StateBatch]| {
                let covering = all.iter().filter(|it| (it.first_offset..=it.last_offset).contains(&offset));
                covering.map(|it| (it.delivery_count, it.delivery_state)).max()
            };
            assert_eq!(rank(&combined), rank(&batches).filter(|_| offset >= start), "{batches:?}");
        }
    }
}

#[test]
fn every_record_ends_and_none_returns_after_a_confirmed_acknowledgement() {
    let mut rng = weir_testkit::rng();
    for _ in 0..40 {
        let settings = DeliverySettings {
            max_record_locks: 40,
            lock_duration_ms: 60,
            delivery_limit: rng.i16(2..6),
            has_dead_letter_topic: true,
            ..Default::default()
        };
        let (mut log, mut end) = (Vec::new(), 0);
        while end < 200 {
            let first = end + rng.i64(0..8) / 6;
            end = first + rng.i64(1..12);
            log.push(FetchedBatch::new(first, end - 1, rng.u8(..8) == 0));
        }
        let records: BTreeSet<i64> =
            log.iter().filter(|it| !it.is_aborted).flat_map(|it| it.first_offset..=it.last_offset).collect();
        let mut coordinator = Coordinator::new(Usage::default());
        let mut leader =
            SharePartition::new(&coordinator.call(0, StateCommand::Initialize(0, 0), false).unwrap(), 0);
        let (mut locks, mut held) = (BTreeMap::new(), Vec::new());
        let (mut ended, mut unconfirmed, mut confirmed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for now_ms in 0.. {
            assert!(now_ms < 200_000, "no progress: {leader:?}");
            leader.expire(now_ms, &settings);
            locks.retain(|_, deadline_ms| *deadline_ms > now_ms);
            held.retain(|(_, _, since_ms)| since_ms + 60 > now_ms);
            let has_memory = rng.u8(..10) > 0;
            match rng.u8(..100) {
                0..35 => {
                    let fetch = Acquisition {
                        owner: rng.u64(..3),
                        max_records: rng.i64(1..20),
                        is_strict: rng.bool(),
                        max_ranges: 4,
                        batch_size: rng.i32(0..8),
                    };
                    let Some((from, last)) = leader.wanted(fetch.max_records, &settings) else { continue };
                    let rest = &log[log.partition_point(|it| it.last_offset < from)..];
                    let read = &rest[..rest.len().min(1 + rest.partition_point(|it| it.last_offset < last))];
                    let before = locks.len();
                    for range in
                        leader.acquire(now_ms, from, read.iter().copied(), &fetch, &settings, &mut |_| {
                            has_memory
                        })
                    {
                        assert!(range.delivery_count <= settings.delivery_limit);
                        for offset in range.first_offset..=range.last_offset {
                            assert!(records.contains(&offset) && !confirmed.contains(&offset), "{offset}");
                            assert_eq!(locks.insert(offset, now_ms + 60), None, "{offset} has two owners");
                        }
                        held.push((fetch.owner, range, now_ms));
                    }
                    assert!(!fetch.is_strict || locks.len() - before <= fetch.max_records as usize);
                }
                35..65 if !held.is_empty() => {
                    let (owner, range, _) = held.swap_remove(rng.usize(..held.len()));
                    let offsets = range.first_offset..=range.last_offset;
                    let kinds: Vec<i8> = offsets.clone().map(|_| rng.i8(1..5)).collect();
                    let sent = || std::iter::once((range.first_offset, range.last_offset, &kinds[..]));
                    assert_eq!(
                        leader.acknowledge(now_ms, 9, sent(), &settings, &mut |_| true),
                        Err(ErrorCode::INVALID_RECORD_STATE)
                    );
                    let before = (!has_memory).then(|| format!("{leader:?}"));
                    if leader.acknowledge(now_ms, owner, sent(), &settings, &mut |_| has_memory).is_err() {
                        assert_eq!(Some(format!("{leader:?}")), before, "a refusal has changed the records");
                        continue;
                    }
                    for (offset, &kind) in offsets.zip(&kinds) {
                        locks.insert(offset, if kind == 4 { now_ms + 60 } else { 0 });
                        ended.extend((kind == 1).then_some(offset));
                        unconfirmed.extend(matches!(kind, 1 | 3).then_some(offset));
                    }
                }
                65..85 => {
                    if let Some(update) = leader.unwritten()
                        && coordinator.call(0, StateCommand::Write(update), rng.u8(..5) == 0).is_ok()
                    {
                        leader.written(leader.version());
                        confirmed.append(&mut unconfirmed);
                    }
                }
                85..97 => {
                    if let Some(range) = leader.next_dead_letters() {
                        ended.extend(range.first_offset..=range.last_offset);
                        leader.archive(range.first_offset, range.last_offset);
                    }
                }
                97 => coordinator.prune_and_restart(),
                98 => {
                    let stored = coordinator.call(0, StateCommand::Read(0), false).unwrap();
                    if stored.start_offset == end {
                        break;
                    }
                    leader = SharePartition::new(&stored, stored.start_offset);
                    (locks, held, unconfirmed) = Default::default();
                }
                _ => {}
            }
        }
        assert_eq!(ended, records);
    }
}

#[test]
fn maintenance_lets_the_log_be_pruned_past_idle_keys_and_deleted_topics() {
    let mut coordinator = Coordinator::new(Usage::default());
    for partition in 0..200 {
        coordinator.call(partition, StateCommand::Initialize(1, 7), false).unwrap();
    }
    for (exists, log_start, start_offset) in [(true, 200, 7), (false, 599, -1)] {
        for _ in 0..20 {
            let effects = coordinator.shard.tick(0, |_| exists);
            coordinator.apply_effects(effects, false);
        }
        coordinator.prune_and_restart();
        assert_eq!(coordinator.log_start, log_start);
        assert_eq!(coordinator.call(0, StateCommand::Summarize, false).unwrap().start_offset, start_offset);
    }
}

#[test]
fn a_full_coordinator_refuses_new_keys_and_lets_existing_ones_advance() {
    #[derive(Debug)]
    struct Limit;
    impl GroupMemory for Limit {
        fn reserve(&self, total_bytes: usize, _: Growth) -> Result<(), usize> {
            if total_bytes <= 10_000 { Ok(()) } else { Err(10_000) }
        }
    }
    let mut coordinator = Coordinator::new(Usage::with_memory(Arc::new(Limit)));
    let refusal = (0..100)
        .find_map(|partition| coordinator.call(partition, StateCommand::Initialize(0, 0), false).err());
    assert_eq!(refusal, Some(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    coordinator
        .call(0, StateCommand::Write(ShareState { start_offset: 9, ..Default::default() }), false)
        .unwrap();
    coordinator.call(1, StateCommand::Delete, false).unwrap();
    coordinator.call(100, StateCommand::Initialize(0, 0), false).unwrap();
}

#[test]
fn a_command_that_lacks_memory_changes_no_state() {
    let (mut rng, memory, mut refusals) = (weir_testkit::rng(), Arc::new(ScarceMemory::new()), [0; 2]);
    let mut coordinator = Coordinator::new(Usage::with_memory(memory.clone()));
    for _ in 0..1_000 {
        let (partition, offset) = (rng.i32(0..4), rng.i64(0..100));
        let batch =
            StateBatch { first_offset: offset, last_offset: offset, delivery_state: 2, delivery_count: 1 };
        let command = match rng.u8(..10) {
            0 => StateCommand::Delete,
            1..4 => StateCommand::Initialize(0, 0),
            4 => StateCommand::Read(0),
            _ => StateCommand::Write(ShareState { batches: vec![batch], ..Default::default() }),
        };
        let before = format!("{:?}", coordinator.shard);
        let effects = memory
            .granting(rng.usize(..2), || coordinator.shard.handle(0, Token(0), &key(partition), &command));
        if effects.lacked_memory {
            assert_eq!((format!("{:?}", coordinator.shard), effects.appends.len()), (before, 0));
            refusals[usize::from(matches!(command, StateCommand::Write(_)))] += 1;
        }
        coordinator.apply_effects(effects, false);
    }
    weir_testkit::assert_on_fixed_seeds!(!refusals.contains(&0), "{refusals:?}");
}

#[test]
fn without_memory_the_first_records_can_still_be_finished() {
    let (mut leader, settings) =
        (SharePartition::new(&ShareState::default(), 0), DeliverySettings::default());
    let fetch = Acquisition { max_records: 10, max_ranges: 1, ..Default::default() };
    leader.acquire(0, 0, [FetchedBatch::new(0, 9, false)], &fetch, &settings, &mut |_| false);
    let mut send = |sent| leader.acknowledge(0, 0, std::iter::once(sent), &settings, &mut |_| false);
    assert_eq!(send((1, 2, &[1])), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!(send((0, 2, &[1, 2, 1])), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!(send((0, 2, &[1, 3, 1])), Ok(()));
    assert_eq!(leader.unwritten().unwrap().start_offset, 3);
}

#[test]
fn the_leader_of_a_deleted_group_cannot_write_into_its_successor() {
    let mut coordinator = Coordinator::new(Usage::default());
    for command in [StateCommand::Initialize(5, 0), StateCommand::Delete, StateCommand::Initialize(1, 0)] {
        coordinator.call(0, command, false).unwrap();
    }
    let stale = ShareState { state_epoch: 5, start_offset: 9, ..Default::default() };
    assert_eq!(
        coordinator.call(0, StateCommand::Write(stale), false).err(),
        Some(ErrorCode::FENCED_STATE_EPOCH)
    );
    assert_eq!(coordinator.call(0, StateCommand::Summarize, false).unwrap().start_offset, 0);
}

#[test]
fn a_repeated_initialization_keeps_progress_that_only_a_snapshot_has() {
    // The coordinator writes a snapshot in the place of every sixth update.
    for updates in 1..14 {
        let (mut coordinator, initialize) =
            (Coordinator::new(Usage::default()), StateCommand::Initialize(3, 0));
        coordinator.call(0, initialize.clone(), false).unwrap();
        for start_offset in 1..=updates {
            coordinator.prune_and_restart();
            let progress = ShareState { state_epoch: 3, start_offset, ..Default::default() };
            coordinator.call(0, StateCommand::Write(progress), false).unwrap();
        }
        coordinator.prune_and_restart();
        coordinator.call(0, initialize, false).unwrap();
        assert_eq!(coordinator.call(0, StateCommand::Summarize, false).unwrap().start_offset, updates);
    }
}

#[test]
fn a_repeated_initialization_keeps_the_progress_and_a_reset_does_not() {
    let start_offset =
        |it: &mut Coordinator| it.call(0, StateCommand::Summarize, false).unwrap().start_offset;
    for (initial_offset, restarts) in [-1, 0, 7].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut coordinator = Coordinator::new(Usage::default());
        let initialize = StateCommand::Initialize(3, initial_offset);
        let progress = ShareState { state_epoch: 3, start_offset: 50, ..Default::default() };
        for command in [initialize.clone(), StateCommand::Read(0), StateCommand::Write(progress)] {
            coordinator.call(0, command, false).unwrap();
        }
        if restarts {
            coordinator.prune_and_restart();
        }
        for _ in 0..2 {
            coordinator.call(0, initialize.clone(), false).unwrap();
            assert_eq!(start_offset(&mut coordinator), 50, "{initial_offset} {restarts}");
        }
        // Kafka's group coordinator resets an empty group several times within one epoch.
        for offset in [0, 20, 0, 9] {
            coordinator.call(0, StateCommand::Initialize(4, offset), false).unwrap();
            assert_eq!(start_offset(&mut coordinator), offset);
            if restarts {
                coordinator.prune_and_restart();
            }
        }
    }
}
