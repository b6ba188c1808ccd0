//! Runs the policy against modelled applications and brokers, in simulated time.
//!
//! These tests have the consumers that exceed the limit, their codecs and slow connections. `generated` runs applications with
//! many partitions on the same model.

pub(super) mod consumer;
pub(super) mod spec;
pub(super) mod world;

use std::time::{Duration, Instant};

use fastrand::Rng;

use self::consumer::{Consumer, Kind};
use self::spec::{Pattern, Spec};
use self::world::{LIMIT_BYTES, Network, World};
use super::{MAX_TURN, Policy};

const MIB: usize = 1 << 20;
const TICK: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);

/// It reads an endless partition, with one record in each poll and one poll in each tick.
const FAST: Spec = Spec {
    pattern: Pattern::Steady,
    brokers: 1,
    partitions: 1,
    hot_partitions: 1,
    backlog_batches: 1 << 30,
    batch_records: 2,
    batch_bytes: MIB,
    is_compressed: false,
    state_bytes: 0,
    output_bytes: 128 << 10,
    link_bytes: usize::MAX,
    poll_records: 1,
    record_work: TICK,
    period_polls: 1,
};
const SLOW: Spec = Spec { batch_records: 5, record_work: SECOND, ..FAST };

fn compressed(spec: Spec) -> Spec {
    Spec { is_compressed: true, state_bytes: 5 * MIB / 2, ..spec }
}

/// Consumers that stop reading: the topic of the first is empty.
fn stopping(spec: Spec) -> [Spec; 3] {
    let with = |pattern| Spec { pattern, ..spec };
    [Spec { backlog_batches: 0, ..spec }, with(Pattern::Pausing), with(Pattern::Leaking)]
}

impl World {
    fn limited(limit_bytes: usize, seed: u64) -> Self {
        Self::new(Kind::Divided, limit_bytes, Network { tick: TICK, bytes_per_tick: usize::MAX }, seed)
    }

    fn with_threads(self, count: usize, spec: Spec) -> Self {
        (0..count).fold(self, |world, _| world.with_one_thread(1, spec, SECOND))
    }

    fn with_one_thread(mut self, count: usize, spec: Spec, timeout: Duration) -> Self {
        let thread = self.add_thread(timeout);
        (0..count).for_each(|_| self.add_consumer(spec, thread));
        self
    }

    fn run(mut self, seconds: u128) -> Self {
        (0..seconds * 1000 / TICK.as_millis()).for_each(|_| self.step());
        self
    }

    fn readers(&self) -> impl Iterator<Item = &Consumer> {
        let reads = |it: Spec| it.pattern == Pattern::Steady && it.backlog_batches > 0 && it.link_bytes > 0;
        self.consumers.iter().filter(move |it| reads(it.spec))
    }

    fn sum(&self, count: impl Fn(&Consumer) -> usize) -> usize {
        self.readers().map(count).sum()
    }

    #[track_caller]
    fn assert_waits_below(&self, bound: Duration) {
        for it in self.readers() {
            assert!(it.longest_wait < bound, "{} waited for {:?}: {:?}", it.id, it.longest_wait, it.spec);
        }
    }
}

/// Runs a random mix of consumers, and checks that none starves.
fn run_mix(seed: u64) -> World {
    let (mut world, mut rng) = (World::limited(LIMIT_BYTES, seed), Rng::with_seed(seed));
    for _ in 0..rng.usize(2..7) {
        let batch_bytes = [16 << 10, 250_000, 1_000_000, 4_000_000][rng.usize(..4)];
        let state_bytes = [0, 0, 128 << 10, 5 * MIB / 2][rng.usize(..4)];
        let base = Spec {
            batch_bytes,
            is_compressed: state_bytes > 0,
            state_bytes,
            output_bytes: [128 << 10, 128 << 10, 4_000_000][rng.usize(..3)],
            batch_records: rng.usize(1..6),
            ..FAST
        };
        let count = rng.usize(1..12);
        world = match rng.u8(..8) {
            0 => world.with_threads(count, base),
            1 => world.with_threads(count, Spec { record_work: TICK * rng.u32(1..75), ..base }),
            kind @ 2..5 => world.with_threads(count, stopping(base)[usize::from(kind - 2)]),
            5 => world.with_threads(count, Spec { link_bytes: batch_bytes / rng.usize(10..300), ..base }),
            6 => world.with_threads(count.min(3), Spec { link_bytes: 0, ..base }),
            _ => world.with_one_thread(count, base, TICK * rng.u32(..3)),
        };
    }
    let world = world.run(240);
    world.assert_waits_below(4 * MAX_TURN);
    world
}

/// The ratio is checked only on fixed seeds, which are also the default ones.
#[test]
fn any_mix_keeps_the_limit_starves_nobody_and_fetches_little_twice() {
    let fixed_seeds = 0..4;
    for seed in fixed_seeds.clone() {
        println!("fixed seed {seed}");
        let world = run_mix(seed);
        let (received, discarded) = (world.sum(|it| it.buffered_bytes), world.sum(|it| it.discarded_bytes));
        assert!(discarded <= received / 5, "{discarded} of {received} bytes were discarded");
    }
    for seed in weir_testkit::seeds(4).filter(|seed| !fixed_seeds.contains(seed)) {
        run_mix(seed);
    }
}

#[test]
fn slow_consumers_finish_their_batches_in_turns_and_the_advised_limit_ends_the_turns() {
    for spec in [SLOW, compressed(SLOW)] {
        let world = World::limited(LIMIT_BYTES, 0).with_threads(50, spec).run(30);
        world.assert_waits_below(20 * SECOND);
        assert_eq!(world.sum(|it| it.discarded_bytes), 0);
        let world = World::limited(world.advice.unwrap(), 0).with_threads(50, spec).run(30);
        world.assert_waits_below(spec.record_work + 5 * TICK);
        assert_eq!(world.advice, None);
    }
}

#[test]
fn a_fast_consumer_keeps_its_rate_whatever_its_neighbours_do() {
    for fast in [FAST, compressed(FAST)] {
        let deliveries = |count, spec| {
            let world =
                World::limited(LIMIT_BYTES, 0).with_threads(count, spec).run(2).with_threads(1, fast).run(12);
            let before = world.consumers[count].records;
            world.run(5).consumers[count].records - before
        };
        let alone = deliveries(0, fast);
        let links = [0, 600, 20_000].map(|link_bytes| Spec { link_bytes, ..fast });
        for spec in stopping(fast).into_iter().chain(links).chain([SLOW]) {
            let beside = deliveries(30, spec);
            assert!(beside * 5 >= alone * 4, "{beside} polls instead of {alone} beside {spec:?}");
        }
    }
}

#[test]
fn on_one_thread_each_poll_of_a_consumer_with_a_batch_has_records() {
    for spec in [FAST, compressed(Spec { batch_bytes: 250_000, ..FAST })] {
        let world = World::limited(LIMIT_BYTES, 0).with_one_thread(30, spec, Duration::ZERO).run(30);
        world.assert_waits_below(5 * SECOND);
        assert_eq!((world.sum(|it| it.needless_empty_polls), world.sum(|it| it.discarded_bytes)), (0, 0));
    }
}

#[test]
fn a_poll_without_a_timeout_does_not_wait_for_the_other_consumers_of_its_thread() {
    World::limited(LIMIT_BYTES, 0)
        .with_one_thread(30, FAST, Duration::MAX)
        .run(30)
        .assert_waits_below(4 * SECOND);
}

#[test]
fn a_batch_that_takes_an_hour_delays_others_for_one_turn() {
    let world = World::limited(LIMIT_BYTES, 0).with_threads(30, Spec { batch_records: 3600, ..SLOW }).run(70);
    world.assert_waits_below(MAX_TURN + 3 * SECOND);
}

#[test]
fn a_fast_consumer_that_starts_late_does_not_wait_for_a_turn() {
    let slow = Spec { batch_records: 100, ..SLOW };
    for delay_seconds in [3, 10, 40] {
        let world = World::limited(LIMIT_BYTES, 0)
            .with_threads(40, slow)
            .run(delay_seconds)
            .with_threads(1, FAST)
            .run(15);
        let fast = &world.consumers[40];
        assert!(fast.longest_wait < SECOND && fast.records > 300, "{:?}", (fast.longest_wait, fast.records));
    }
}

#[test]
fn polls_of_100_ms_on_one_thread_reach_every_consumer() {
    let spec = Spec { batch_records: 1000, ..FAST };
    World::limited(LIMIT_BYTES, 0).with_one_thread(30, spec, 5 * TICK).run(20).assert_waits_below(5 * SECOND);
}

#[test]
fn a_thread_that_blocks_on_each_of_too_many_consumers_fetches_a_batch_at_most_twice() {
    let spec = Spec { batch_records: 50, ..FAST };
    let world = World::limited(LIMIT_BYTES, 0).with_one_thread(30, spec, SECOND).run(120);
    world.assert_waits_below(4 * SECOND);
    let (received, discarded) = (world.sum(|it| it.buffered_bytes), world.sum(|it| it.discarded_bytes));
    assert!(discarded <= received / 2 && world.advice.is_some(), "{discarded} of {received} bytes");
}

#[test]
fn a_blocked_thread_keeps_the_memory_that_it_frees_while_others_wait() {
    let slow = Spec { batch_records: 20, ..SLOW };
    let spec = Spec { batch_records: 50, ..FAST };
    for count in [20, 30] {
        let world = World::limited(LIMIT_BYTES, 0)
            .with_one_thread(30, spec, SECOND)
            .run(5)
            .with_threads(count, slow)
            .run(20);
        let longest_wait = world.consumers[..30].iter().map(|it| it.longest_wait).max().unwrap();
        assert!(longest_wait < 4 * SECOND, "{longest_wait:?}");
    }
}

#[test]
fn only_frequent_evictions_add_up_to_a_warning() {
    for (interval, warns) in [(SECOND, true), (60 * SECOND, false)] {
        let start = Instant::now();
        let mut policy = Policy::new(LIMIT_BYTES, start);
        let id = policy.join(start);
        for count in 0..20 {
            policy.report_crowding(id, LIMIT_BYTES, start + count * interval);
        }
        assert_eq!(policy.take_advice().is_some(), warns);
    }
}
