//! Runs generated applications in simulated time, with the policy and with a model of Kafka's consumer, and compares them.
//!
//! `simulation` has the consumers that exceed the limit, their codecs and slow connections. This one has their partitions.

mod application;
mod consumer;

use std::time::{Duration, Instant};

use self::application::{Application, Pattern};
use self::consumer::{Consumer, Kind};
use super::{Policy, Purpose};

/// The pools' part of a process's 32 MiB.
const LIMIT_BYTES: usize = 24 << 20;
/// One step of the simulation, which is also the round trip to a broker.
const TICK: Duration = Duration::from_millis(10);
const NETWORK_BYTES_PER_TICK: usize = 1 << 20;
const MIN_TICKS: usize = 200;
const MAX_TICKS: usize = 1000;
/// Kafka's consumer may reach its last partition in the last poll of a run, so the policy gets the time for a few more.
const GRACE_TICKS: usize = 100;
/// Expected failures. After a seek, weir fetches the partition again at once, while Kafka's consumer waits for its turn.
const WASTEFUL_SEEDS: [u64; 3] = [357, 20469, 20517];

struct World<'a> {
    application: &'a Application,
    kind: Kind,
    policy: Policy,
    now: Instant,
    ticks: usize,
    consumers: Vec<Consumer<'a>>,
    /// For each thread, when it polls next and how many polls it has made.
    threads: Vec<(Instant, usize)>,
    /// The bytes that the network has yet to carry, and the consumer that has its next turn.
    network_debt: usize,
    next_consumer: usize,
}

impl<'a> World<'a> {
    fn new(application: &'a Application, kind: Kind) -> Self {
        let now = Instant::now();
        let (policy, threads) = (Policy::new(LIMIT_BYTES, now), vec![(now, 0); application.threads]);
        Self {
            application,
            kind,
            policy,
            now,
            ticks: 0,
            consumers: Vec::new(),
            threads,
            network_debt: 0,
            next_consumer: 0,
        }
    }

    fn step(&mut self) {
        (self.now, self.ticks) = (self.now + TICK, self.ticks + 1);
        // The consumers start one after another, so that the first ones size their fetches for too few readers.
        let is_due = match self.application.pattern {
            Pattern::Idling => self.consumers.iter().all(Consumer::is_done),
            _ => self.ticks > self.consumers.len() * MIN_TICKS / 2 / self.application.consumers,
        };
        if is_due && self.consumers.len() < self.application.consumers {
            self.consumers.push(Consumer::new(self.application, self.kind, &mut self.policy, self.now));
        }
        self.run_network();
        (0..self.threads.len()).for_each(|thread| self.run_thread(thread));
        self.consumers.iter_mut().for_each(|it| it.fetch(&self.policy, self.now));
        let held_bytes: usize = self.consumers.iter().map(Consumer::held_bytes).sum();
        assert!(self.kind == Kind::Stock || held_bytes <= LIMIT_BYTES, "{:?}", self.application);
    }

    fn run_network(&mut self) {
        let mut idle = 0;
        self.network_debt = self.network_debt.saturating_sub(NETWORK_BYTES_PER_TICK);
        while idle < self.consumers.len() && self.network_debt < NETWORK_BYTES_PER_TICK {
            self.next_consumer = (self.next_consumer + 1) % self.consumers.len();
            let index = self.next_consumer;
            idle += 1;
            if let Some(bytes) = self.consumers[index].next_buffer_bytes(&self.policy)
                && self.admit(index, bytes)
            {
                self.consumers[index].receive(bytes);
                self.network_debt += bytes;
                idle = 0;
            }
        }
    }

    /// Asks for a buffer's memory, and takes from the other consumers what the policy allows.
    fn admit(&mut self, index: usize, bytes: usize) -> bool {
        let (it, now) = (&self.consumers[index], self.now);
        if self.kind == Kind::Stock {
            return true;
        }
        if !it.may_prefetch(&self.policy, bytes, now) {
            return false;
        }
        let (id, purpose) = (it.id, if it.needs_batch() { Purpose::Batch } else { Purpose::Prefetch });
        while !self.policy.borrow(id, purpose, bytes, now) {
            if !self.policy.is_near_head(id, now) {
                return false;
            }
            let others = self.consumers.iter().filter(|other| other.id != id);
            let holdings = Vec::from_iter(others.map(|other| (other.id, other.holding(&self.policy, now))));
            let Some((at, release)) = self.policy.next_release(id, None, &holdings, now) else {
                return false;
            };
            self.consumers[at + usize::from(at >= index)].release(release, &mut self.policy, now);
        }
        true
    }

    fn run_thread(&mut self, thread: usize) {
        let mut own = Vec::from_iter(self.consumers.iter_mut().skip(thread).step_by(self.threads.len()));
        let ((poll_at, polls), count, mut empty_polls) = (&mut self.threads[thread], own.len(), 0);
        *poll_at = self.now.max(*poll_at);
        while *poll_at < self.now + TICK && empty_polls < count {
            *polls += 1;
            match own[*polls % count].poll(&mut self.policy, self.now) {
                Some(work) => (*poll_at, empty_polls) = (*poll_at + work, 0),
                None => empty_polls += 1,
            }
        }
    }

    fn is_done(&self) -> bool {
        self.consumers.len() == self.application.consumers && self.consumers.iter().all(Consumer::is_done)
    }

    fn outcome(&self) -> Outcome {
        let served = |partition| {
            let counts = self.consumers.iter().filter_map(|it| it.delivered().nth(partition));
            match self.application.pattern {
                // These consumers start one after another, so the last one's count says nothing about fairness.
                Pattern::Idling => counts.sum(),
                _ => counts.min().unwrap_or(0),
            }
        };
        // A partition with only one batch counts until that has been read.
        let Application { partitions, hot_partitions, batch_records, .. } = *self.application;
        let unread = (hot_partitions..partitions).map(served).filter(|records| *records < batch_records);
        Outcome {
            least_served: (0..hot_partitions).map(served).chain(unread).min().unwrap_or(0),
            records: self.consumers.iter().flat_map(Consumer::delivered).sum(),
            received_bytes: self.consumers.iter().map(|it| it.received_bytes).sum(),
            pending_bytes: self.consumers.iter().map(Consumer::pending_bytes).sum(),
        }
    }
}

#[derive(Debug)]
struct Outcome {
    least_served: usize,
    records: usize,
    received_bytes: usize,
    /// The part of `received_bytes` that only the end of the run has kept from being delivered.
    pending_bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Fault {
    UnreadPartition,
    Unfair,
    Slow,
    Wasteful,
}

/// Runs `kind` and Kafka's consumer for the same time: until that has read everything, but for at most `MAX_TICKS`.
fn run_both(application: &Application, kind: Kind) -> [World<'_>; 2] {
    let mut worlds = [Kind::Stock, kind].map(|kind| World::new(application, kind));
    while worlds[0].ticks < if worlds[0].is_done() { MIN_TICKS } else { MAX_TICKS } {
        worlds.iter_mut().for_each(World::step);
    }
    worlds
}

/// Whether a partition stays unread although Kafka's consumer has read from all.
fn leaves_partition_unread(worlds: &mut [World<'_>; 2]) -> bool {
    let [stock, own] = worlds.each_ref().map(|world| world.outcome().least_served);
    own == 0 && stock > 0 && {
        (0..GRACE_TICKS).for_each(|_| worlds.iter_mut().for_each(World::step));
        worlds[1].outcome().least_served == 0
    }
}

/// Whether the least-served partition has less than half of what Kafka's consumer gives it. That consumer reads a whole
/// fetch of each partition in turn, so a shortfall is a matter of chance until its first round ends. A round can take minutes,
/// so only a run with a shortfall continues.
fn is_unfair(worlds: &mut [World<'_>; 2]) -> bool {
    let falls_short =
        |[stock, own]: &[World<'_>; 2]| own.outcome().least_served * 2 < stock.outcome().least_served;
    falls_short(worlds) && {
        while worlds[0].outcome().records < worlds[0].application.round_records() {
            worlds.iter_mut().for_each(World::step);
        }
        falls_short(worlds)
    }
}

/// How `kind` falls short of Kafka's consumer in the same time. Traffic is compared for each delivered record.
fn faults(application: &Application, kind: Kind) -> Vec<Fault> {
    let mut worlds = run_both(application, kind);
    let [stock, own] = worlds.each_ref().map(World::outcome);
    let exceeds =
        |bytes: fn(&Outcome) -> usize| bytes(&own) * stock.records * 4 > bytes(&stock) * own.records * 5;
    let is_unread = leaves_partition_unread(&mut worlds);
    let checks = [
        (Fault::UnreadPartition, is_unread),
        (Fault::Unfair, !is_unread && is_unfair(&mut worlds)),
        (Fault::Slow, own.records * 5 < stock.records * 4),
        // The first figure alone also rises if the run ends between a fetch and the same one of Kafka's consumer.
        (
            Fault::Wasteful,
            exceeds(|it| it.received_bytes) && exceeds(|it| it.received_bytes - it.pending_bytes),
        ),
    ];
    let faults = Vec::from_iter(checks.into_iter().filter_map(|(fault, applies)| applies.then_some(fault)));
    if !faults.is_empty() {
        println!("{faults:?}: {own:?} against {stock:?} in {application:?}");
    }
    faults
}

#[test]
fn any_application_keeps_the_limit_and_reads_every_partition() {
    for application in Application::generate(weir_testkit::seed(), weir_testkit::rounds(18)) {
        let mut worlds = run_both(&application, Kind::Divided);
        assert!(worlds[1].outcome().records > 0, "{application:?}");
        assert!(!leaves_partition_unread(&mut worlds), "{application:?}");
    }
}

/// The seeds are fixed, because chance decides the ratios of some applications.
#[test]
fn every_partition_is_served_as_by_kafkas_consumer() {
    let applications = Application::generate(0, weir_testkit::rounds(18).min(450));
    let others = applications.iter().filter(|it| !WASTEFUL_SEEDS.contains(&(it.seed as u64)));
    let all = others.map(|it| (it.seed, faults(it, Kind::Divided)));
    assert_eq!(Vec::from_iter(all.filter(|(_, faults)| !faults.is_empty())), []);
}

#[test]
fn the_expected_failures_miss_only_the_ratio_of_traffic() {
    for seed in WASTEFUL_SEEDS {
        let faults = faults(&Application::generate(seed, 1)[0], Kind::Divided);
        assert_eq!(faults, [Fault::Wasteful], "if seed {seed} passes, move it to the fixed seeds");
    }
}

#[test]
fn a_shortfall_within_the_first_round_is_not_unfair() {
    for seed in [39, 368] {
        assert_eq!(faults(&Application::generate(seed, 1)[0], Kind::Divided), []);
    }
}

#[test]
fn the_applications_find_that_undivided_fetches_leave_partitions_unread() {
    let applications = Application::generate(0, 100);
    assert!(applications.iter().any(|it| leaves_partition_unread(&mut run_both(it, Kind::Undivided))));
}

#[test]
fn slow_consumers_that_start_first_leave_memory_for_the_later_ones() {
    assert_eq!(faults(&Application::generate(246, 1)[0], Kind::Divided), []);
}
