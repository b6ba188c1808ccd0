//! Runs the simulation with and without planted bugs. `WEIR_ROUNDS` multiplies the number of runs.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::faults::{Settings, Tolerance};
use super::{Event, Planted, Simulation, Violation};
use crate::leader::Bug;

/// The kinds of events without which the runs would prove too little.
const REQUIRED_EVENTS: [&str; 14] = [
    "appends of a deposed leader",
    "batches that admission delayed",
    "clean shutdowns",
    "compactions",
    "crashes during recovery",
    "divergences",
    "elections from the ELR",
    "elections of the last known leader",
    "failed syncs",
    "fetches that waited for a sync",
    "kills",
    "lost disks",
    "power failures",
    "refused ISR changes",
];

/// Runs a seed, and prints its trace if it finds a violation.
fn passed(seed: u64) -> Simulation {
    passed_with(seed, Settings::random)
}

fn passed_with(seed: u64, choose: fn(&mut Rng) -> Settings) -> Simulation {
    let mut simulation = Simulation::new(seed, choose, None);
    if let Err(violation) = simulation.run() {
        for Event { now_ms, node, kind, offsets } in &simulation.trace {
            println!("{now_ms} ms, node {node}: {kind} {offsets:?}");
        }
        panic!(
            "WEIR_SEED={seed}: {violation:?}\n{:?}\n{:?}",
            simulation.settings, simulation.controller.image
        );
    }
    simulation
}

/// Checks that one of the first runs whose settings are `suitable` finds a bug, and passes without it.
fn assert_caught(planted: Planted, choose: fn(&mut Rng) -> Settings, is_suitable: impl Fn(Settings) -> bool) {
    let caught = (0..2000).find_map(|seed| {
        let mut simulation =
            Some(Simulation::new(seed, choose, Some(planted))).filter(|it| is_suitable(it.settings))?;
        Some((seed, simulation.run().err().filter(|it| *it != Violation::NoConvergence)?))
    });
    let (seed, violation) = caught.unwrap_or_else(|| panic!("{planted:?} was not caught"));
    println!("{planted:?}: seed {seed}: {violation:?}");
    passed_with(seed, choose);
}

#[test]
fn nothing_acknowledged_is_lost_and_replicas_converge() {
    let mut counts = BTreeMap::<_, usize>::new();
    for simulation in weir_testkit::seeds(60).map(passed) {
        simulation.trace.iter().for_each(|event| *counts.entry(event.kind).or_default() += 1);
        *counts.entry("committed batches").or_default() += simulation.history.committed.len();
    }
    println!("{counts:?}");
    let missing = REQUIRED_EVENTS.iter().find(|kind| !counts.contains_key(*kind));
    weir_testkit::assert_on_fixed_seeds!(missing.is_none(), "no run had {missing:?}");
}

#[test]
fn at_default_settings_any_one_broker_may_lose_its_power() {
    let runs = weir_testkit::seeds(30).map(|seed| passed_with(seed, Settings::at_defaults));
    let kinds: Vec<_> = runs.flat_map(|run| run.trace).map(|event| event.kind).collect();
    let required = ["elections of the last known leader", "ISR changes", "power failures"];
    weir_testkit::assert_on_fixed_seeds!(required.iter().all(|kind| kinds.contains(kind)));
}

#[test]
fn a_leader_that_is_alone_with_unsynced_commits_is_caught() {
    for planted in [Planted::TrustsOnlyCopy, Planted::SyncsOnlyAfterShrinking] {
        assert_caught(planted, Settings::at_defaults, |it| it.replicas == 2);
    }
}

#[test]
fn no_electable_replica_diverges_below_the_leaders_log_start() {
    passed(533);
    passed(1429);
    passed(1766);
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in weir_testkit::seeds(3) {
        let (first, second) = (passed(seed), passed(seed));
        assert!(
            first.trace == second.trace && first.history.committed == second.history.committed,
            "seed {seed}"
        );
    }
}

#[test]
fn each_planted_high_watermark_bug_is_caught() {
    for bug in [Bug::IgnoresPendingExpansion, Bug::TrustsPendingShrink, Bug::IgnoresMinIsr] {
        assert_caught(Planted::InLeader(bug), Settings::random, |_| true);
    }
}

#[test]
fn a_follower_that_acknowledges_unsynced_records_is_caught() {
    // Each of the two faults that leave records unsynced must reveal the bug alone.
    for faults in [(true, false), (false, true)] {
        assert_caught(Planted::FetchesPastUnsynced, Settings::random, |it| {
            it.tolerance == Tolerance::AllLosePower && (it.fails_syncs, it.breaks_responses) == faults
        });
    }
}

#[test]
fn a_follower_that_keeps_the_gap_of_a_power_failure_is_caught() {
    assert_caught(Planted::IgnoresGap, Settings::random, |it| {
        it.is_compacted && it.tolerance == Tolerance::OneLoss
    });
}
