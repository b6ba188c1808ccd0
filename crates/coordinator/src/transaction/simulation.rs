//! Competing producers against one shard, with delayed and failed appends, lost responses, a lack of memory, crashes and
//! power failures.
//!
//! A request that is refused changes nothing, and no transaction may stay open.
//! Without power failures, every transaction is also atomic and ends as reported to its producer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use super::*;
use crate::scarce_memory::ScarceMemory;
use crate::{Append, AppendError, CoordinatorRecord, Token, Usage};

const PARTITIONS: usize = 3;
const IDS: [&str; 2] = ["a", "b"];

#[derive(Clone, Copy)]
enum Batch {
    Data(Producer, u64),
    Marker(Marker),
}

/// The producer epochs and transaction outcomes derived from a partition's batches.
#[derive(Default)]
struct View {
    epochs: BTreeMap<i64, i16>,
    open: BTreeMap<i64, Vec<u64>>,
    outcomes: Vec<(u64, bool)>,
}

fn view(log: &[Batch]) -> View {
    let mut view = View::default();
    for batch in log {
        let (Batch::Data(producer, _) | Batch::Marker(Marker { producer, .. })) = *batch;
        view.epochs.insert(producer.id, producer.epoch);
        match *batch {
            Batch::Data(_, number) => view.open.entry(producer.id).or_default().push(number),
            Batch::Marker(marker) => {
                let ended = view.open.remove(&producer.id).unwrap_or_default();
                view.outcomes.extend(ended.into_iter().map(|number| (number, marker.commit)));
            }
        }
    }
    view
}

#[derive(Default)]
struct Client {
    producer: Option<Producer>,
    /// The number of the client's current transaction.
    number: u64,
    /// The outcome that the client has requested; true for a commit.
    ending: Option<bool>,
    waiting: Option<Token>,
}

struct World {
    random: fastrand::Rng,
    counter: u64,
    now_ms: i64,
    memory: Arc<ScarceMemory>,
    refusals: usize,
    usage: Arc<Usage>,
    shard: TransactionShard,
    state_log: Vec<CoordinatorRecord>,
    appends: VecDeque<Append>,
    logs: [Vec<Batch>; PARTITIONS],
    clients: [Client; 3],
    told: BTreeMap<u64, bool>,
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random.usize(..bound)
    }

    fn fresh(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn absorb(&mut self, effects: TransactionEffects) {
        self.appends.extend(effects.appends);
        for (token, reply) in effects.replies {
            let (number, is_lost) = (self.fresh(), self.below(10) == 0);
            let client =
                self.clients.iter_mut().find(|it| it.waiting == Some(token)).expect("one reply each");
            client.waiting = None;
            match reply {
                _ if is_lost => {}
                TransactionReply::Done(producer) if client.producer.is_none() || client.ending.is_some() => {
                    self.told.extend(client.ending.map(|commit| (client.number, commit)));
                    *client = Client { producer: Some(producer), number, ..Client::default() };
                }
                TransactionReply::Refused(
                    ErrorCode::PRODUCER_FENCED
                    | ErrorCode::INVALID_PRODUCER_ID_MAPPING
                    | ErrorCode::INVALID_TXN_STATE,
                ) => *client = Client::default(),
                _ => {}
            }
        }
    }

    fn write(&mut self, index: usize, batch: Batch) {
        let (Batch::Data(producer, _) | Batch::Marker(Marker { producer, .. })) = batch;
        if view(&self.logs[index]).epochs.get(&producer.id).is_none_or(|epoch| *epoch <= producer.epoch) {
            self.logs[index].push(batch);
        }
    }

    fn act(&mut self, who: usize, bumps_epoch: bool) {
        let (id, index, choice) = (IDS[who % 2], self.below(PARTITIONS), self.below(8));
        let Client { producer, number, ending, waiting: None } = self.clients[who] else { return };
        let command = match (producer, ending) {
            (None, _) if who == 2 && choice > 0 => return,
            (None, _) => TransactionCommand::Init { timeout_ms: 20_000, expected: None },
            (Some(producer), None) if choice > 1 => {
                if self.shard.verify(id, producer, "t", index as i32).is_ok() {
                    return self.write(index, Batch::Data(producer, number));
                }
                TransactionCommand::Add {
                    producer,
                    partitions: Partitions::one("t".into(), index as i32),
                    bumps_epoch,
                }
            }
            (Some(producer), _) => {
                let commit = *self.clients[who].ending.get_or_insert(choice == 0);
                TransactionCommand::End { producer, commit, bumps_epoch }
            }
        };
        let token = Token(self.fresh());
        self.clients[who].waiting = Some(token);
        let before = (self.below(8) == 0).then(|| format!("{:?}", self.shard));
        let handle = || self.shard.handle(self.now_ms, token, id, command, Some(token.0 as i64));
        let effects = self.memory.granting(usize::from(before.is_none()), handle);
        if let (Some(before), [(_, TransactionReply::Refused(code))]) = (before, &effects.replies[..]) {
            assert_eq!((format!("{:?}", self.shard), effects.appends.len()), (before, 0), "{code:?}");
            self.refusals += usize::from(*code == ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        self.absorb(effects);
    }

    fn finish_append(&mut self, fails: bool) {
        let Some(append) = self.appends.pop_front() else { return };
        if !fails {
            self.state_log.extend(append.records);
        }
        let result = if fails { Err(AppendError::NotAvailable) } else { Ok(0) };
        let effects = self.shard.append_done(self.now_ms, append.id, result);
        self.absorb(effects);
    }

    fn deliver(&mut self, id: &str, failing: Option<i32>) {
        let Some(Markers { marker, partitions }) = self.shard.take_markers(id) else { return };
        let mut remaining = Partitions::default();
        for (topic, index) in partitions.iter() {
            if Some(index) == failing {
                remaining = Partitions::one(Arc::clone(topic), index);
            } else {
                self.write(index as usize, Batch::Marker(marker));
            }
        }
        let effects = self.shard.markers_done(self.now_ms, id, Arc::new(remaining));
        self.absorb(effects);
    }

    fn restart(&mut self, loses_power: bool, is_intact: bool) {
        let written = self.below(self.appends.len() + 1);
        self.state_log.extend(self.appends.drain(..).take(written).flat_map(|append| append.records));
        let effects = self.shard.unload();
        self.absorb(effects);
        assert_eq!(self.usage.bytes(), 0);
        let mut traces: BTreeMap<i64, ProducerTraces> = BTreeMap::new();
        for index in 0..=PARTITIONS {
            let lost = if loses_power { self.below(6) } else { 0 };
            let Some(log) = self.logs.get_mut(index) else {
                self.state_log.truncate(self.state_log.len().saturating_sub(lost));
                break;
            };
            log.truncate(log.len().saturating_sub(lost));
            let view = view(log);
            for (id, epoch) in view.epochs {
                let trace = traces.entry(id).or_default();
                trace.max_epoch = trace.max_epoch.max(epoch);
                let open =
                    OpenTransaction { topic: "t".into(), index: index as i32, epoch, is_aborted: false };
                trace.open.extend(view.open.contains_key(&id).then_some(open));
            }
        }
        self.shard = TransactionShard::new(Arc::default(), Arc::clone(&self.usage));
        self.shard.set_transaction_version(2);
        for record in &self.state_log {
            self.shard.replay(&record.key, record.value.as_deref()).unwrap();
        }
        let repaired = self.shard.reconcile(|id| traces.remove(&id));
        assert!(!is_intact || repaired.is_empty(), "a crash alone needs no repair: {repaired:?}");
        for (id, orphan) in traces {
            for open in orphan.open {
                assert!(!is_intact, "a crash alone leaves no orphan");
                self.write(open.index as usize, Batch::Marker(open.markers(id, false).marker));
            }
        }
        drop(self.shard.loaded(self.now_ms));
    }

    fn tick(&mut self, step_ms: i64) {
        self.now_ms += step_ms;
        let effects = self.shard.tick(self.now_ms);
        self.absorb(effects);
    }
}

/// Runs one simulation with this seed, and returns how many records were committed and how many requests lacked memory.
fn simulate(seed: u64) -> (usize, usize) {
    let (bumps_epoch, loses_power) = (seed & 1 == 0, seed & 2 == 0);
    let memory = Arc::new(ScarceMemory::new());
    let usage = Arc::new(Usage::with_memory(memory.clone()));
    let mut world = World {
        random: fastrand::Rng::with_seed(seed),
        counter: 0,
        now_ms: 0,
        shard: TransactionShard::new(Arc::default(), Arc::clone(&usage)),
        memory,
        refusals: 0,
        usage,
        state_log: Vec::new(),
        appends: VecDeque::new(),
        logs: Default::default(),
        clients: Default::default(),
        told: BTreeMap::new(),
    };
    world.restart(false, true);
    for _ in 0..1500 {
        let choice = world.below(12);
        match world.below(100) {
            0 => world.restart(loses_power, !loses_power),
            1..5 => world.tick(4000),
            5..35 => world.finish_append(choice == 0),
            35..50 => world.deliver(IDS[choice % 2], Some(choice as i32)),
            _ => world.act(choice % 3, bumps_epoch),
        }
    }
    for _ in 0..20 {
        world.tick(30_000);
        world.finish_append(false);
        IDS.iter().for_each(|id| world.deliver(id, None));
    }
    let mut committed = 0;
    for view in world.logs.iter().map(|log| view(log)) {
        assert!(view.open.is_empty(), "hanging transactions: {:?}", view.open);
        for (number, commit) in view.outcomes.into_iter().filter(|_| !loses_power) {
            assert_eq!(*world.told.entry(number).or_insert(commit), commit, "transaction {number}");
            committed += usize::from(commit);
        }
    }
    (committed, world.refusals)
}

#[test]
fn transactions_are_atomic_and_never_hang() {
    let runs = weir_testkit::seeds(200).map(simulate);
    let (committed, refusals) = runs.fold((0, 0), |sum, run| (sum.0 + run.0, sum.1 + run.1));
    weir_testkit::assert_on_fixed_seeds!(committed > 500 && refusals > 500, "{committed}, {refusals}");
}
