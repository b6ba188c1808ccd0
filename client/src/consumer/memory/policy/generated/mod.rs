//! Runs generated applications on the model of `simulation`, with the policy and as Kafka's consumer, and compares them.

mod application;

use std::time::Duration;

use self::application::Application;
use super::simulation::consumer::{Consumer, Kind};
use super::simulation::spec::{Pattern, Spec};
use super::simulation::world::{LIMIT_BYTES, Network, World};

const NETWORK: Network = Network { tick: Duration::from_millis(10), bytes_per_tick: 1 << 20 };
const MIN_TICKS: usize = 200;
const MAX_TICKS: usize = 1000;
/// Kafka's consumer may reach its last partition in the last poll of a run, so the policy gets the time for a few more.
const GRACE_TICKS: usize = 100;

/// An application on one kind of consumer.
struct Run<'a> {
    application: &'a Application,
    world: World,
}

impl<'a> Run<'a> {
    fn new(application: &'a Application, kind: Kind) -> Self {
        let mut world = World::new(kind, LIMIT_BYTES, NETWORK, application.seed);
        for _ in 0..application.threads {
            world.add_thread(Duration::ZERO);
        }
        Self { application, world }
    }

    fn step(&mut self) {
        let (Application { consumers, threads, spec, .. }, started) =
            (*self.application, &self.world.consumers);
        // The consumers start one after another, so that the first ones size their fetches for too few readers.
        let is_due = match spec.pattern {
            Pattern::Idling => started.iter().all(Consumer::is_done),
            _ => self.world.ticks >= started.len() * MIN_TICKS / 2 / consumers,
        };
        if is_due && started.len() < consumers {
            self.world.add_consumer(spec, started.len() % threads);
        }
        self.world.step();
    }

    fn is_done(&self) -> bool {
        self.world.consumers.len() == self.application.consumers
            && self.world.consumers.iter().all(Consumer::is_done)
    }

    fn outcome(&self) -> Outcome {
        let served = |partition| {
            let counts = self.world.consumers.iter().filter_map(|it| it.delivered().nth(partition));
            match self.application.spec.pattern {
                // These consumers start one after another, so the last one's count says nothing about fairness.
                Pattern::Idling => counts.sum(),
                _ => counts.min().unwrap_or(0),
            }
        };
        // A partition with only one batch counts until that has been read.
        let Spec { partitions, hot_partitions, batch_records, .. } = self.application.spec;
        let unread = (hot_partitions..partitions).map(served).filter(|records| *records < batch_records);
        Outcome {
            least_served: (0..hot_partitions).map(served).chain(unread).min().unwrap_or(0),
            records: self.world.consumers.iter().flat_map(Consumer::delivered).sum(),
            received_bytes: self.world.consumers.iter().map(|it| it.received_bytes).sum(),
            pending_bytes: self.world.consumers.iter().map(Consumer::pending_bytes).sum(),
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
fn run_both(application: &Application, kind: Kind) -> [Run<'_>; 2] {
    let mut runs = [Kind::Stock, kind].map(|kind| Run::new(application, kind));
    while runs[0].world.ticks < if runs[0].is_done() { MIN_TICKS } else { MAX_TICKS } {
        runs.iter_mut().for_each(Run::step);
    }
    runs
}

/// Whether a partition stays unread although Kafka's consumer has read from all.
fn leaves_partition_unread(runs: &mut [Run<'_>; 2]) -> bool {
    let [stock, own] = runs.each_ref().map(|run| run.outcome().least_served);
    own == 0 && stock > 0 && {
        (0..GRACE_TICKS).for_each(|_| runs.iter_mut().for_each(Run::step));
        runs[1].outcome().least_served == 0
    }
}

/// Whether the least-served partition has less than half of what Kafka's consumer gives it. That consumer reads a whole
/// fetch of each partition in turn, so a shortfall is a matter of chance until its first round ends. A round can take minutes,
/// so only a run with a shortfall continues.
fn is_unfair(runs: &mut [Run<'_>; 2]) -> bool {
    let falls_short =
        |[stock, own]: &[Run<'_>; 2]| own.outcome().least_served * 2 < stock.outcome().least_served;
    falls_short(runs) && {
        while runs[0].outcome().records < runs[0].application.round_records() {
            runs.iter_mut().for_each(Run::step);
        }
        falls_short(runs)
    }
}

/// How `kind` falls short of Kafka's consumer in the same time. Traffic is compared for each delivered record.
fn faults(application: &Application, kind: Kind) -> Vec<Fault> {
    let mut runs = run_both(application, kind);
    let [stock, own] = runs.each_ref().map(Run::outcome);
    let exceeds =
        |bytes: fn(&Outcome) -> usize| bytes(&own) * stock.records * 4 > bytes(&stock) * own.records * 5;
    let is_unread = leaves_partition_unread(&mut runs);
    let checks = [
        (Fault::UnreadPartition, is_unread),
        (Fault::Unfair, !is_unread && is_unfair(&mut runs)),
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
        println!("WEIR_SEED={}", application.seed);
        let mut runs = run_both(&application, Kind::Divided);
        assert!(runs[1].outcome().records > 0, "{application:?}");
        assert!(!leaves_partition_unread(&mut runs), "{application:?}");
    }
}

/// The seeds are fixed, because chance decides the ratios of some applications.
#[test]
fn every_partition_is_served_as_by_kafkas_consumer() {
    let applications = Application::generate(0, weir_testkit::rounds(18).min(450));
    let all = applications.iter().map(|it| (it.seed, faults(it, Kind::Divided)));
    assert_eq!(Vec::from_iter(all.filter(|(_, faults)| !faults.is_empty())), []);
}

#[test]
fn seeks_waste_little_more_than_in_kafkas_consumer() {
    for seed in [21, 357, 20469, 20517] {
        assert_eq!(faults(&Application::generate(seed, 1)[0], Kind::Divided), []);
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
