//! Runs the policy against modelled applications and brokers, in simulated time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::{CHECK_INTERVAL, Holding, Link, MAX_TURN, Policy, Progress, Purpose, Release, Usage};

const MIB: usize = 1 << 20;
const LIMIT: usize = 24 * MIB;
/// One step of the simulation, which is also the round trip to a broker.
const TICK: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Habit {
    Reads,
    /// Its topic is empty.
    Idle,
    /// It pauses for good after its first records, and keeps polling.
    Pauses,
    /// It is not polled after its first records.
    Leaks,
}

#[derive(Debug, Clone, Copy)]
struct Spec {
    habit: Habit,
    batch_bytes: usize,
    /// The codec's state, or 0 without compression.
    state_bytes: usize,
    output_bytes: usize,
    polls_per_batch: usize,
    /// The time that the application needs for the records of one poll.
    work: Duration,
    /// The bytes that arrive in a tick. With 0, the broker falls silent after each batch's header.
    link_bytes: usize,
}

const FAST: Spec = Spec {
    habit: Habit::Reads,
    batch_bytes: MIB,
    state_bytes: 0,
    output_bytes: 128 << 10,
    polls_per_batch: 2,
    work: Duration::ZERO,
    link_bytes: usize::MAX,
};
const SLOW: Spec = Spec { polls_per_batch: 5, work: SECOND, ..FAST };

/// A batch that has its memory and is arriving.
struct Arrival {
    progress: Progress,
    bytes: usize,
    began: Instant,
    check_at: Instant,
}

struct Consumer {
    spec: Spec,
    id: u64,
    thread: usize,
    link: Link,
    has_response: bool,
    slow_number: Option<u64>,
    arrival: Option<Arrival>,
    batches: usize,
    /// The memory and the number of polls that are left of the only batch, if it has been halved.
    excerpt: Option<(usize, usize)>,
    has_state: bool,
    is_blocked: bool,
    polled_at: Instant,
    delivered_at: Instant,
    longest_break: Duration,
    longest_wait: Duration,
    deliveries: usize,
    empty_polls: usize,
    received_bytes: usize,
    discarded_bytes: usize,
}

impl Consumer {
    fn has_stopped(&self, habit: Habit) -> bool {
        self.spec.habit == habit && self.deliveries > 0
    }

    fn first_bytes(&self) -> usize {
        self.excerpt.map_or(self.spec.batch_bytes, |(bytes, _)| bytes)
    }

    fn polls_left(&self) -> usize {
        let polls = self.spec.polls_per_batch;
        self.excerpt.map_or(polls - self.deliveries % polls, |(_, left)| left)
    }

    /// Frees half of the batches, or all. A batch that loses any of its records has to be fetched again as a whole.
    fn evict(&mut self, keeps_half: bool) {
        let (Spec { batch_bytes, polls_per_batch, state_bytes, .. }, bytes) =
            (self.spec, self.first_bytes() / 2);
        let expansion = if state_bytes > 0 { 4 } else { 1 };
        let polls = self.polls_left().min(polls_per_batch * bytes / batch_bytes / expansion);
        let before = self.complete_batches();
        match self.batches {
            1 if keeps_half && polls > 0 && self.arrival.is_none() => self.excerpt = Some((bytes, polls)),
            2.. if keeps_half => self.batches /= 2,
            _ => (self.batches, self.excerpt) = (0, None),
        }
        self.discarded_bytes += (before - self.complete_batches()) * batch_bytes;
    }

    fn complete_batches(&self) -> usize {
        self.batches
            - usize::from(!(self.deliveries + self.polls_left()).is_multiple_of(self.spec.polls_per_batch))
    }

    fn usage(&self, now: Instant) -> Usage {
        let Spec { batch_bytes, state_bytes, polls_per_batch, .. } = self.spec;
        let is_held =
            state_bytes == 0 && self.batches > 0 && !self.deliveries.is_multiple_of(polls_per_batch);
        Usage {
            prefetched: (self.batches + usize::from(self.arrival.is_some()) - usize::from(is_held))
                * batch_bytes
                - if is_held { 0 } else { batch_bytes - self.first_bytes() },
            decoding: usize::from(self.has_state) * state_bytes,
            held: usize::from(is_held) * self.first_bytes(),
            idle: 0,
            is_open: true,
            is_reading: self.spec.habit != Habit::Idle,
            is_active: now - self.polled_at < SECOND,
            is_compressed: state_bytes > 0,
        }
    }

    fn holding(&self, now: Instant) -> Holding {
        Holding {
            has_batches: self.batches > 0,
            unread_bytes: self.batches.saturating_sub(1) * self.spec.batch_bytes
                + self.spec.batch_bytes * self.polls_left() / self.spec.polls_per_batch,
            has_unused_state: self.has_state && self.batches == 0,
            restart_bytes: (self.has_state && self.batches > 0).then_some(self.spec.batch_bytes),
            is_blocked: self.is_blocked,
            idle_for: now - self.polled_at,
            paused_for: if self.has_stopped(Habit::Pauses) {
                now - self.delivered_at
            } else {
                Duration::ZERO
            },
            longest_break: self.longest_break,
            thread: Some(self.thread),
            ..Holding::default()
        }
    }
}

/// A thread of the application, which polls its consumers in a cycle.
struct Thread {
    consumers: VecDeque<usize>,
    timeout: Duration,
    /// When the current poll began, or when the next one will.
    poll_at: Instant,
}

struct World {
    policy: Policy,
    now: Instant,
    rng: Rng,
    consumers: Vec<Consumer>,
    threads: Vec<Thread>,
    advice: Option<usize>,
}

impl World {
    fn new(limit: usize, seed: u64) -> Self {
        let (now, rng) = (Instant::now(), Rng::with_seed(seed));
        Self {
            policy: Policy::new(limit, now),
            now,
            rng,
            consumers: Vec::new(),
            threads: Vec::new(),
            advice: None,
        }
    }

    fn with_threads(self, count: usize, spec: Spec) -> Self {
        (0..count).fold(self, |world, _| world.with_one_thread(1, spec, SECOND))
    }

    fn with_one_thread(mut self, count: usize, spec: Spec, timeout: Duration) -> Self {
        let (first, now) = (self.consumers.len(), self.now);
        for index in first..first + count {
            self.consumers.push(Consumer {
                spec,
                id: self.policy.join(now),
                thread: self.threads.len(),
                link: Link::default(),
                has_response: false,
                slow_number: None,
                arrival: None,
                batches: 0,
                excerpt: None,
                has_state: false,
                is_blocked: false,
                polled_at: now,
                delivered_at: now,
                longest_break: Duration::ZERO,
                longest_wait: Duration::ZERO,
                deliveries: 0,
                empty_polls: 0,
                received_bytes: 0,
                discarded_bytes: 0,
            });
            self.report(index);
        }
        self.threads.push(Thread { consumers: (first..first + count).collect(), timeout, poll_at: now });
        self
    }

    fn run(mut self, seconds: u32) -> Self {
        let (end, count) = (self.now + SECOND * seconds, self.consumers.len());
        let mut tasks: Vec<_> = (0..count + self.threads.len()).collect();
        while self.now < end {
            self.now += TICK;
            self.rng.shuffle(&mut tasks);
            for task in &tasks {
                match task.checked_sub(count) {
                    Some(thread) => self.run_thread(thread),
                    None => {
                        self.fetch(*task);
                        self.report(*task);
                    }
                }
            }
            self.advice = self.policy.take_advice().or(self.advice);
            let used: usize = self.consumers.iter().map(|it| it.usage(self.now).working()).sum();
            assert!(used == self.policy.used() && self.policy.peak <= self.policy.limit);
            for it in &mut self.consumers {
                it.longest_wait = it.longest_wait.max(self.now - it.delivered_at);
            }
        }
        self
    }

    fn report(&mut self, index: usize) {
        let it = &self.consumers[index];
        self.policy.report(it.id, it.usage(self.now), self.now);
    }

    /// Asks for memory, and takes from the others what the policy allows.
    fn borrow(&mut self, index: usize, purpose: Purpose, bytes: usize) -> bool {
        let (it, now) = (&self.consumers[index], self.now);
        let (id, thread) = (it.id, &self.threads[it.thread]);
        let is_polling = thread.consumers.len() > 1 && thread.consumers[0] == index;
        let own = Holding { blocks_thread_for: now - thread.poll_at, ..it.holding(now) };
        let blocked_thread = own.blocked_thread().filter(|_| is_polling);
        while !self.policy.borrow(id, purpose, bytes, now) {
            if purpose == Purpose::Prefetch || blocked_thread.is_none() && !self.policy.is_near_head(id, now)
            {
                return false;
            }
            let others = self.consumers.iter().filter(|other| other.id != id);
            let holdings: Vec<_> = others.map(|other| (other.id, other.holding(now))).collect();
            let Some((at, release)) = self.policy.next_release(id, blocked_thread, &holdings, now) else {
                return false;
            };
            let at = at + usize::from(at >= index);
            let victim = &mut self.consumers[at];
            (victim.has_state, victim.is_blocked) = (false, false);
            if matches!(release, Release::Batches | Release::Half | Release::Paused(_)) {
                victim.evict(release != Release::Batches);
            }
            self.report(at);
        }
        true
    }

    fn fetch(&mut self, index: usize) {
        let (it, now) = (&mut self.consumers[index], self.now);
        let bytes = it.spec.batch_bytes;
        if it.arrival.is_some() {
            return self.receive(index);
        }
        if it.complete_batches() < it.batches {
            it.has_response = false;
            return;
        }
        if !it.has_response {
            let queued = it.usage(now).prefetched;
            it.has_response = it.spec.habit != Habit::Idle
                && !it.has_stopped(Habit::Pauses)
                && (queued == 0 || queued + bytes <= self.policy.allowance(it.id, now).bytes)
                && (it.batches == 0 || !self.policy.delays_fetch(it.id, now));
            return;
        }
        if it.link.is_slow() && !self.policy.slow_transfers.claim(&mut it.slow_number, bytes) {
            return;
        }
        let is_needed = it.batches == 0 && !it.has_stopped(Habit::Pauses);
        if !it.is_blocked
            && self.borrow(index, if is_needed { Purpose::Batch } else { Purpose::Prefetch }, bytes)
        {
            let arrival = Arrival {
                progress: Progress::new(bytes),
                bytes: 0,
                began: now,
                check_at: now + CHECK_INTERVAL,
            };
            self.consumers[index].arrival = Some(arrival);
            self.receive(index);
        }
    }

    fn receive(&mut self, index: usize) {
        let (it, is_contended) = (&mut self.consumers[index], self.policy.waiters() > 0);
        let (arrival, slow) = (it.arrival.as_mut().unwrap(), &mut self.policy.slow_transfers);
        let count = it.spec.link_bytes.min(it.spec.batch_bytes - arrival.bytes);
        arrival.bytes += count;
        arrival.progress.advance(count);
        it.received_bytes += count;
        let mut has_failed = count == 0 && self.now - arrival.began >= REQUEST_TIMEOUT;
        if self.now >= arrival.check_at {
            arrival.check_at += CHECK_INTERVAL;
            has_failed |= arrival
                .progress
                .must_yield(is_contended, || slow.claim(&mut it.slow_number, it.spec.batch_bytes));
        }
        if has_failed {
            it.discarded_bytes += arrival.bytes;
        } else if arrival.bytes == it.spec.batch_bytes {
            it.batches += 1;
        } else {
            return;
        }
        it.link.record(&arrival.progress);
        if let Some(number) = it.slow_number.take() {
            slow.remove(number);
        }
        (it.arrival, it.has_response) = (None, false);
    }

    fn run_thread(&mut self, number: usize) {
        let Thread { ref consumers, timeout, poll_at } = self.threads[number];
        let index = consumers[0];
        if self.now < poll_at || self.consumers[index].has_stopped(Habit::Leaks) {
            return;
        }
        let has_records = self.poll(index);
        if has_records || self.now - poll_at >= timeout {
            let (it, thread) = (&mut self.consumers[index], &mut self.threads[number]);
            it.empty_polls += usize::from(!has_records && it.batches > 0);
            thread.poll_at = self.now + it.spec.work * u32::from(has_records);
            thread.consumers.rotate_left(1);
        }
    }

    fn poll(&mut self, index: usize) -> bool {
        let it = &mut self.consumers[index];
        it.longest_break = it.longest_break.max(self.now - std::mem::replace(&mut it.polled_at, self.now));
        let (spec, has_state, has_batch) =
            (it.spec, it.has_state, it.batches > 0 && !it.has_stopped(Habit::Pauses));
        self.report(index);
        if !has_batch {
            return false;
        }
        if spec.state_bytes > 0 {
            let has_state = has_state || self.borrow(index, Purpose::State, spec.state_bytes);
            let is_blocked = !has_state || !self.borrow(index, Purpose::Output, spec.output_bytes);
            let it = &mut self.consumers[index];
            (it.has_state, it.is_blocked) = (has_state, is_blocked);
            if is_blocked {
                return false;
            }
        }
        let it = &mut self.consumers[index];
        it.batches -= usize::from(it.polls_left() == 1);
        it.excerpt = it.excerpt.map(|(bytes, left)| (bytes, left - 1)).filter(|(_, left)| *left > 0);
        it.deliveries += 1;
        it.delivered_at = self.now;
        self.policy.progressed(it.id);
        self.report(index);
        true
    }

    fn readers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter().filter(|it| it.spec.habit == Habit::Reads && it.spec.link_bytes > 0)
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

#[test]
fn any_mix_keeps_the_limit_starves_nobody_and_fetches_little_twice() {
    for seed in weir_testkit::seeds(4) {
        let (mut world, mut rng) = (World::new(LIMIT, seed), Rng::with_seed(seed));
        for _ in 0..rng.usize(2..7) {
            let base = Spec {
                batch_bytes: [16 << 10, 250_000, 1_000_000, 4_000_000][rng.usize(..4)],
                state_bytes: [0, 0, 128 << 10, 5 * MIB / 2][rng.usize(..4)],
                output_bytes: [128 << 10, 128 << 10, 4_000_000][rng.usize(..3)],
                polls_per_batch: rng.usize(1..6),
                ..FAST
            };
            let count = rng.usize(1..12);
            world = match rng.u8(..8) {
                0 => world.with_threads(count, base),
                1 => world.with_threads(count, Spec { work: TICK * rng.u32(1..75), ..base }),
                2 => world.with_threads(count, Spec { habit: Habit::Idle, ..base }),
                3 => world.with_threads(count, Spec { habit: Habit::Pauses, ..base }),
                4 => world.with_threads(count, Spec { habit: Habit::Leaks, ..base }),
                5 => world
                    .with_threads(count, Spec { link_bytes: base.batch_bytes / rng.usize(10..300), ..base }),
                6 => world.with_threads(count.min(3), Spec { link_bytes: 0, ..base }),
                _ => world.with_one_thread(count, base, TICK * rng.u32(..3)),
            };
        }
        let world = world.run(240);
        world.assert_waits_below(4 * MAX_TURN);
        let (received, discarded) = (world.sum(|it| it.received_bytes), world.sum(|it| it.discarded_bytes));
        assert!(discarded <= received / 5, "{discarded} of {received} bytes were discarded");
    }
}

#[test]
fn slow_consumers_finish_their_batches_in_turns_and_the_advised_limit_ends_the_turns() {
    for spec in [SLOW, Spec { state_bytes: 5 * MIB / 2, ..SLOW }] {
        let world = World::new(LIMIT, 0).with_threads(50, spec).run(30);
        world.assert_waits_below(20 * SECOND);
        assert_eq!(world.sum(|it| it.discarded_bytes), 0);
        let world = World::new(world.advice.unwrap(), 0).with_threads(50, spec).run(30);
        world.assert_waits_below(spec.work + 5 * TICK);
        assert_eq!(world.advice, None);
    }
}

#[test]
fn a_fast_consumer_keeps_its_rate_whatever_its_neighbours_do() {
    for fast in [FAST, Spec { state_bytes: 5 * MIB / 2, ..FAST }] {
        let deliveries = |count, spec| {
            let world = World::new(LIMIT, 0).with_threads(count, spec).run(2).with_threads(1, fast).run(12);
            let before = world.consumers[count].deliveries;
            world.run(5).consumers[count].deliveries - before
        };
        let alone = deliveries(0, fast);
        let habits = [Habit::Idle, Habit::Pauses, Habit::Leaks].map(|habit| Spec { habit, ..fast });
        let links = [0, 600, 20_000].map(|link_bytes| Spec { link_bytes, ..fast });
        for spec in habits.into_iter().chain(links).chain([SLOW]) {
            let beside = deliveries(30, spec);
            assert!(beside * 5 >= alone * 4, "{beside} polls instead of {alone} beside {spec:?}");
        }
    }
}

#[test]
fn on_one_thread_each_poll_of_a_consumer_with_a_batch_has_records() {
    for spec in [FAST, Spec { batch_bytes: 250_000, state_bytes: 5 * MIB / 2, ..FAST }] {
        let world = World::new(LIMIT, 0).with_one_thread(30, spec, Duration::ZERO).run(30);
        world.assert_waits_below(5 * SECOND);
        assert_eq!((world.sum(|it| it.empty_polls), world.sum(|it| it.discarded_bytes)), (0, 0));
    }
}

#[test]
fn a_poll_without_a_timeout_does_not_wait_for_the_other_consumers_of_its_thread() {
    World::new(LIMIT, 0).with_one_thread(30, FAST, Duration::MAX).run(30).assert_waits_below(4 * SECOND);
}

#[test]
fn a_batch_that_takes_an_hour_delays_others_for_one_turn() {
    let world = World::new(LIMIT, 0).with_threads(30, Spec { polls_per_batch: 3600, ..SLOW }).run(70);
    world.assert_waits_below(MAX_TURN + 3 * SECOND);
}

#[test]
fn a_fast_consumer_that_starts_late_does_not_wait_for_a_turn() {
    let slow = Spec { polls_per_batch: 100, ..SLOW };
    for delay_seconds in [3, 10, 40] {
        let world =
            World::new(LIMIT, 0).with_threads(40, slow).run(delay_seconds).with_threads(1, FAST).run(15);
        let fast = &world.consumers[40];
        assert!(
            fast.longest_wait < SECOND && fast.deliveries > 300,
            "{:?}",
            (fast.longest_wait, fast.deliveries)
        );
    }
}

#[test]
fn polls_of_100_ms_on_one_thread_reach_every_consumer() {
    let spec = Spec { polls_per_batch: 1000, ..FAST };
    World::new(LIMIT, 0).with_one_thread(30, spec, 5 * TICK).run(20).assert_waits_below(5 * SECOND);
}

#[test]
fn a_thread_that_blocks_on_each_of_too_many_consumers_fetches_a_batch_at_most_twice() {
    let spec = Spec { polls_per_batch: 50, ..FAST };
    let world = World::new(LIMIT, 0).with_one_thread(30, spec, SECOND).run(120);
    world.assert_waits_below(4 * SECOND);
    let (received, discarded) = (world.sum(|it| it.received_bytes), world.sum(|it| it.discarded_bytes));
    assert!(discarded <= received / 2 && world.advice.is_some(), "{discarded} of {received} bytes");
}

#[test]
fn a_blocked_thread_keeps_the_memory_that_it_frees_while_others_wait() {
    let slow = Spec { polls_per_batch: 20, ..SLOW };
    let spec = Spec { polls_per_batch: 50, ..FAST };
    let world = World::new(LIMIT, 0).with_one_thread(30, spec, SECOND).run(5).with_threads(20, slow).run(20);
    let longest_wait = world.consumers[..30].iter().map(|it| it.longest_wait).max().unwrap();
    assert!(longest_wait < 4 * SECOND, "{longest_wait:?}");
}

#[test]
fn only_frequent_evictions_add_up_to_a_warning() {
    for (interval, warns) in [(SECOND, true), (60 * SECOND, false)] {
        let start = Instant::now();
        let mut policy = Policy::new(LIMIT, start);
        let id = policy.join(start);
        for count in 0..20 {
            policy.advance(start + count * interval);
            policy.report_crowding(id, LIMIT);
        }
        assert_eq!(policy.take_advice().is_some(), warns);
    }
}
