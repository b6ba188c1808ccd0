//! Tests of the transaction coordinator, with one scenario for each of its rules.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use super::TransactionReply::{Done, NeedsProducerId, Refused};
use super::TransactionState::{CompleteAbort, CompleteCommit, Ongoing, PrepareCommit};
use super::metadata::encode;
use super::*;
use crate::{CoordinatorRecord, GroupMemory, Growth, Token, Usage};

/// A shard whose appends are committed at once.
struct Fixture {
    shard: TransactionShard,
    usage: Arc<Usage>,
    log: Vec<CoordinatorRecord>,
    now_ms: i64,
    next_id: i64,
}

impl Fixture {
    fn load(log: Vec<CoordinatorRecord>, usage: Usage, traces: Option<ProducerTraces>) -> Self {
        let usage = Arc::new(usage);
        let mut shard = TransactionShard::new(Arc::default(), Arc::clone(&usage));
        shard.set_transaction_version(2);
        log.iter().for_each(|it| assert_eq!(shard.replay(&it.key, it.value.as_deref()), Ok(true)));
        shard.reconcile(|_| traces.clone());
        drop(shard.loaded(0));
        Fixture { shard, usage, log, now_ms: 0, next_id: 100 }
    }

    fn new() -> Self {
        Self::load(Vec::new(), Usage::default(), None)
    }

    fn at_epoch(epoch: i16) -> (Self, Producer) {
        let producer = Producer { id: 7, epoch };
        let record = encode("a", Some(&TransactionMetadata::new(producer, 1000, 0)), 2).unwrap();
        (Self::load(vec![record], Usage::default(), None), producer)
    }

    fn commit(&mut self, mut effects: TransactionEffects) -> Option<TransactionReply> {
        for append in effects.appends {
            self.log.extend(append.records);
            effects.replies.extend(self.shard.append_done(self.now_ms, append.id, Ok(0)).replies);
        }
        effects.replies.pop().map(|(_, reply)| reply)
    }

    fn run(&mut self, id: &str, command: TransactionCommand) -> TransactionReply {
        let effects = self.shard.handle(self.now_ms, Token(0), id, command.clone(), None);
        let reply = self.commit(effects).unwrap();
        if reply != NeedsProducerId {
            return reply;
        }
        self.next_id += 1;
        let effects = self.shard.handle(self.now_ms, Token(0), id, command, Some(self.next_id));
        self.commit(effects).unwrap()
    }

    fn init(&mut self, expected: Option<Producer>) -> TransactionReply {
        self.run("a", TransactionCommand::Init { timeout_ms: 1000, expected })
    }

    fn add(&mut self, producer: Producer) -> TransactionReply {
        let partitions = Partitions::one("t".into(), 0);
        self.run("a", TransactionCommand::Add { producer, partitions, bumps_epoch: false })
    }

    fn end(&mut self, producer: Producer, commit: bool, bumps_epoch: bool) -> TransactionReply {
        self.run("a", TransactionCommand::End { producer, commit, bumps_epoch })
    }

    fn deliver(&mut self) -> Marker {
        let markers = self.shard.take_markers("a").unwrap();
        assert_eq!(self.shard.take_markers("a"), None, "one delivery at a time");
        let effects = self.shard.markers_done(self.now_ms, "a", Arc::default());
        self.commit(effects);
        markers.marker
    }

    fn tick(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        let effects = self.shard.tick(now_ms);
        self.commit(effects);
    }

    fn state(&self) -> TransactionState {
        self.shard.describe("a").unwrap().state
    }
}

fn next(producer: Producer) -> Producer {
    Producer { epoch: producer.epoch + 1, ..producer }
}

#[test]
fn an_old_client_keeps_its_epoch_and_may_repeat_its_commit() {
    let (mut it, producer) = Fixture::at_epoch(0);
    assert_eq!(it.end(producer, true, false), Refused(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(it.shard.verify("a", producer, "t", 0), Err(ErrorCode::TRANSACTION_ABORTABLE));
    assert_eq!(it.add(producer), Done(producer));
    assert_eq!(it.shard.verify("a", producer, "t", 0), Ok(()));
    assert_eq!(it.end(producer, true, false), Done(producer));
    assert_eq!(it.shard.verify("a", producer, "t", 0), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(it.deliver(), Marker { producer, commit: true, bumps_epoch: false });
    assert_eq!(it.end(producer, true, false), Done(producer));
    assert_eq!(it.end(producer, false, false), Refused(ErrorCode::INVALID_TXN_STATE));
}

#[test]
fn a_new_client_gets_an_epoch_per_transaction_and_a_new_id_when_they_are_exhausted() {
    let (mut it, first) = Fixture::at_epoch(i16::MAX - 2);
    it.add(first);
    assert_eq!(it.end(first, true, true), Done(next(first)));
    it.deliver();
    assert_eq!(it.end(first, true, true), Done(next(first)), "a retry");
    assert_eq!(it.add(first), Refused(ErrorCode::PRODUCER_FENCED));
    let (last, fresh) = (next(first), Producer { id: 101, epoch: 0 });
    it.add(last);
    assert_eq!(it.end(last, true, true), Done(fresh));
    assert_eq!(it.add(fresh), Refused(ErrorCode::CONCURRENT_TRANSACTIONS));
    let mut it = Fixture::load(it.log.clone(), Usage::default(), None);
    assert_eq!(it.state(), PrepareCommit);
    assert_eq!(it.deliver().producer, next(last));
    assert_eq!(it.end(last, true, true), Done(fresh), "a retry");
    assert_eq!(it.add(fresh), Done(fresh));
}

#[test]
fn a_second_producer_aborts_the_open_transaction_and_fences_the_first() {
    let (mut it, first) = Fixture::at_epoch(i16::MAX - 1);
    it.add(first);
    assert_eq!(it.init(None), Refused(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert!(!it.deliver().commit);
    assert_eq!(it.end(first, false, true), Refused(ErrorCode::PRODUCER_FENCED));
    assert_eq!(it.init(None), Done(Producer { id: 101, epoch: 0 }));
    assert_eq!(it.init(Some(first)), Refused(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn a_producer_may_bump_its_own_epoch_and_repeat_the_request() {
    let (mut it, producer) = Fixture::at_epoch(3);
    assert_eq!(it.init(Some(producer)), Done(next(producer)));
    assert_eq!(it.init(Some(producer)), Done(next(producer)));
    assert_eq!(it.init(None), Done(next(next(producer))));
    assert_eq!(it.init(Some(next(producer))), Refused(ErrorCode::PRODUCER_FENCED));
    let too_long = TransactionCommand::Init { timeout_ms: 900_001, expected: None };
    assert_eq!(it.run("a", too_long), Refused(ErrorCode::INVALID_TRANSACTION_TIMEOUT));
}

#[test]
fn a_transaction_times_out_and_its_id_expires() {
    let (mut it, producer) = Fixture::at_epoch(0);
    it.add(producer);
    it.tick(1000);
    assert_eq!(it.state(), Ongoing);
    it.tick(11_000);
    assert_eq!(it.deliver(), Marker { producer: next(producer), commit: false, bumps_epoch: true });
    assert_eq!(it.end(producer, true, false), Refused(ErrorCode::PRODUCER_FENCED));
    it.tick(604_800_000);
    assert_eq!(it.state(), CompleteAbort);
    it.tick(609_000_000);
    assert_eq!(it.add(producer), Refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    assert_eq!(it.usage.bytes(), 0);
    assert_eq!(Fixture::load(it.log.clone(), Usage::default(), None).usage.bytes(), 0);
}

#[test]
fn without_memory_new_ids_are_refused_and_open_transactions_still_end() {
    #[derive(Debug)]
    struct Small;
    impl GroupMemory for Small {
        fn reserve(&self, total_bytes: usize, _: Growth) -> Result<(), usize> {
            if total_bytes <= 10_000 { Ok(()) } else { Err(10_000) }
        }
    }
    let mut it = Fixture::load(Vec::new(), Usage::with_memory(Arc::new(Small)), None);
    let Done(producer) = it.init(None) else { panic!() };
    it.add(producer);
    let init = TransactionCommand::Init { timeout_ms: 1, expected: None };
    let refusal = (0..100).map(|n| it.run(&n.to_string(), init.clone())).find(|it| !matches!(it, Done(_)));
    assert_eq!(refusal, Some(Refused(ErrorCode::COORDINATOR_NOT_AVAILABLE)));
    assert!(it.usage.bytes() <= 10_000);
    assert_eq!(it.end(producer, true, false), Done(producer));
    it.deliver();
    assert_eq!(it.state(), CompleteCommit);
}

#[test]
fn a_lost_marker_is_written_again_and_a_lost_state_fences() {
    let (mut it, producer) = Fixture::at_epoch(4);
    it.add(producer);
    it.end(producer, true, true);
    it.deliver();
    let open = |epoch| ProducerTraces {
        max_epoch: epoch,
        open: vec![OpenTransaction { topic: "t".into(), index: 0, epoch, is_aborted: false }],
    };
    let mut lost_marker = Fixture::load(it.log.clone(), Usage::default(), Some(open(4)));
    assert_eq!(lost_marker.add(next(producer)), Refused(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert!(lost_marker.deliver().commit);
    assert_eq!(lost_marker.add(next(producer)), Done(next(producer)));
    let mut lost_state = Fixture::load(it.log.clone(), Usage::default(), Some(open(5)));
    assert!(!lost_state.deliver().commit);
    assert_eq!(lost_state.end(next(producer), true, true), Refused(ErrorCode::INVALID_TXN_STATE));
}

#[test]
fn a_lost_abort_marker_is_written_again_before_the_next_transaction_of_that_epoch_goes_on() {
    let (mut it, producer) = Fixture::at_epoch(4);
    it.add(producer);
    it.end(producer, false, false);
    it.deliver();
    it.add(producer);
    let open = vec![OpenTransaction { topic: "t".into(), index: 0, epoch: 4, is_aborted: true }];
    let mut it = Fixture::load(it.log, Usage::default(), Some(ProducerTraces { max_epoch: 4, open }));
    assert_eq!(it.shard.verify("a", producer, "t", 0), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(it.deliver(), Marker { producer, commit: false, bumps_epoch: false });
    assert_eq!(it.end(producer, true, false), Done(producer));
    assert!(it.deliver().commit);
}

#[test]
fn records_have_the_format_of_the_feature_level_and_any_prefix_is_an_error() {
    let mut it = Fixture::new();
    for (level, version) in [(0, 0), (1, 1), (2, 1)] {
        it.shard.set_transaction_version(level);
        it.init(None);
        let CoordinatorRecord { key, value } = it.log.pop().unwrap();
        let value = value.unwrap();
        assert_eq!((&key[..], value[1]), (&b"\0\0\0\x01a"[..], version));
        assert!((0..value.len()).all(|end| metadata::decode_value(&value[..end]).is_err()));
    }
}

impl Fixture {
    fn init_id(&mut self, id: &str) -> Producer {
        self.now_ms += 1;
        let reply = self.run(id, TransactionCommand::Init { timeout_ms: 1000, expected: None });
        let Done(producer) = reply else { panic!("{reply:?}") };
        producer
    }

    /// Evicts up to `count` idle transactional ids, and returns the ids that are left.
    fn evict(&mut self, takes_recent: bool, count: usize) -> Vec<String> {
        let (before, effects) = (self.usage.bytes(), self.shard.evict(self.now_ms, takes_recent, count));
        let left = self.usage.bytes() - self.shard.evicting_bytes();
        self.commit(effects);
        assert!(self.usage.bytes() == left && left <= before);
        self.shard.list().unwrap().map(|(id, _)| id.to_owned()).collect()
    }
}

#[test]
fn idle_ids_are_evicted_oldest_first_and_an_unfinished_transaction_never() {
    let mut it = Fixture::new();
    let producer = it.init_id("a");
    it.add(producer);
    for id in ["reused", "reused", "z", "y", "x"] {
        it.init_id(id);
    }
    assert_eq!(it.evict(false, 9), ["a", "reused", "x", "y", "z"]);
    assert_eq!(it.evict(true, 2), ["a", "reused", "x"]);
    assert_eq!(it.shard.long_idle_bytes(it.now_ms), 0);
    it.now_ms += 900_001;
    assert!(it.shard.long_idle_bytes(it.now_ms) > it.shard.single_use_bytes());
    assert_eq!(it.evict(false, 1), ["a", "x"]);
    assert_eq!(it.evict(true, 9), ["a"]);
    it.end(producer, true, true);
    assert_eq!(it.evict(true, 9), ["a"], "it lacks its markers");
    it.deliver();
    assert!(it.evict(true, 9).is_empty());
    assert_eq!((it.usage.bytes(), it.shard.counters().evicted, it.shard.counters().expired), (0, 5, 0));
    assert_eq!(Fixture::load(it.log.clone(), Usage::default(), None).usage.bytes(), 0);
}

#[test]
fn an_id_with_a_second_transaction_is_not_evicted_while_it_is_in_use() {
    let mut it = Fixture::new();
    let producer = it.init_id("a");
    for _ in 0..2 {
        it.add(producer);
        it.end(producer, true, false);
        it.deliver();
    }
    assert_eq!(it.evict(true, 1), ["a"]);
    assert_eq!(Fixture::load(it.log.clone(), Usage::default(), None).evict(true, 1), ["a"]);
}

#[test]
fn a_fenced_producer_stays_fenced_after_an_eviction_and_a_sole_one_recovers() {
    let mut it = Fixture::new();
    let sole = it.init_id("a");
    it.evict(true, 1);
    assert_eq!(it.add(sole), Refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    let Done(zombie) = it.init(Some(sole)) else { panic!() };
    assert_ne!(zombie.id, sole.id);
    it.init_id("a");
    it.now_ms += 900_001;
    assert!(it.evict(false, 1).is_empty());
    for mut it in [Fixture::load(it.log.clone(), Usage::default(), None), it] {
        assert_eq!(it.add(zombie), Refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
        assert_eq!(it.end(zombie, true, true), Refused(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
        assert_eq!(it.init(Some(zombie)), Refused(ErrorCode::PRODUCER_FENCED));
        it.now_ms = 604_801_000;
        assert_eq!(
            it.init(Some(zombie)),
            Refused(ErrorCode::PRODUCER_FENCED),
            "after the id would have expired"
        );
    }
}

#[test]
fn the_owner_of_an_evicted_id_recovers_and_so_does_that_of_an_unrelated_one() {
    let mut it = Fixture::new();
    let (unrelated, zombie, owner) = (it.init_id("b"), it.init_id("a"), it.init_id("a"));
    it.now_ms += 900_001;
    assert!(it.evict(false, 2).is_empty());
    for mut it in [Fixture::load(it.log.clone(), Usage::default(), None), it] {
        it.next_id = 200;
        let init = TransactionCommand::Init { timeout_ms: 1000, expected: Some(unrelated) };
        assert!(matches!(it.run("b", init), Done(_)));
        assert_eq!(it.init(Some(zombie)), Refused(ErrorCode::PRODUCER_FENCED));
        let Done(owner) = it.init(Some(owner)) else { panic!("the owner is fenced") };
        assert!(it.evict(true, 2).is_empty());
        assert_eq!(it.init(Some(zombie)), Refused(ErrorCode::PRODUCER_FENCED));
        assert!(matches!(it.init(Some(owner)), Done(_)), "after a second eviction");
    }
}

#[test]
fn nobody_resumes_an_id_whose_owner_is_forgotten() {
    let mut it = Fixture::new();
    let (zombie, owner) = (it.init_id("a"), it.init_id("a"));
    for n in 0..eviction::REMEMBERED_IDS {
        it.init_id(&n.to_string());
    }
    it.now_ms += 900_001;
    assert!(it.evict(false, 1 + eviction::REMEMBERED_IDS).is_empty());
    let compacted = Fixture::load(Vec::new(), Usage::default(), None);
    for mut it in [Fixture::load(it.log.clone(), Usage::default(), None), compacted, it] {
        assert_eq!(
            [zombie, owner].map(|old| it.init(Some(old))),
            [(); 2].map(|()| Refused(ErrorCode::PRODUCER_FENCED))
        );
        assert!(matches!(it.init(None), Done(_)), "a new producer");
    }
}

#[test]
fn a_loaded_shard_drops_idle_ids_without_writing() {
    let mut it = Fixture::new();
    let producer = it.init_id("a");
    it.add(producer);
    it.init_id("b");
    it.shard.drop_idle(it.now_ms, true, 9);
    assert_eq!(it.evict(true, 0), ["a"]);
    assert_eq!(Fixture::load(it.log.clone(), Usage::default(), None).evict(true, 0), ["a", "b"]);
}

fn loading(log: &[CoordinatorRecord]) -> TransactionShard {
    let mut shard = TransactionShard::new(Arc::default(), Arc::default());
    log.iter().for_each(|it| assert_eq!(shard.replay(&it.key, it.value.as_deref()), Ok(true)));
    shard
}

#[test]
fn a_replay_drops_the_oldest_idle_ids_and_the_estimate_knows_which_it_could() {
    let mut it = Fixture::new();
    let producer = it.init_id("a");
    it.add(producer);
    for id in ["c", "b", "reused", "reused"] {
        it.init_id(id);
    }
    let mut estimate = crate::StateEstimate::new(16);
    it.log.iter().for_each(|it| estimate.add_transaction_record(&it.key, it.value.as_deref()));
    assert_eq!(estimate.bytes(), it.usage.bytes() as u64);
    assert_eq!(estimate.bytes() - estimate.pinned_bytes(5000), {
        (it.shard.single_use_bytes() + it.shard.long_idle_bytes(1_000_000)) as u64
    });
    for (count, left) in [(1, &["a", "b", "reused"][..]), (usize::MAX, &["a", "reused"])] {
        let mut shard = loading(&it.log);
        shard.drop_idle(it.now_ms, true, count);
        drop(shard.loaded(0));
        assert_eq!(shard.list().unwrap().map(|(id, _)| id).collect::<Vec<_>>(), left);
    }
}

#[test]
fn below_the_high_watermark_only_ids_without_later_records_are_acted_on() {
    let mut it = Fixture::new();
    let producer = it.init_id("a");
    it.add(producer);
    it.end(producer, true, false);
    let loading_code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
    let (mut shard, mut later) = (loading(&it.log), crate::UncommittedIds::default());
    later.insert(b"a");
    shard.serve_committed(later);
    assert_eq!((shard.describe("a").err(), shard.list().err()), (Some(loading_code), Some(loading_code)));
    assert_eq!(shard.committed().count(), 1);
    assert_eq!((shard.verify("a", producer, "t", 0), shard.take_markers("a")), (Err(loading_code), None));

    shard.serve_committed(crate::UncommittedIds::default());
    assert_eq!(shard.describe("a").unwrap().state, PrepareCommit);
    assert!(shard.take_markers("a").is_some());
    assert_eq!(shard.longest_unfinished_ms(it.now_ms + 7), Some(7));
    assert!(shard.markers_done(0, "a", Arc::default()).appends.is_empty());
    let init = TransactionCommand::Init { timeout_ms: 1, expected: None };
    assert_eq!(shard.handle(0, Token(1), "b", init, Some(1)).replies, [(Token(1), Refused(loading_code))]);
    assert!(shard.take_markers("a").is_none() && shard.loaded(0).has_markers);
    assert!(shard.take_markers("a").unwrap().partitions.is_empty());
    assert_eq!(shard.markers_done(0, "a", Arc::default()).appends.len(), 1);
}
