//! Seeded runs of a real `LogManager` on a simulated disk, whose power fails at any call and again during recovery.
//!
//! A seed gives the log's settings and a list of steps (`step`). `world` runs them, and after each restart `check` compares
//! the log with `model`. A failing run is shrunk to the steps that it needs. `WEIR_ROUNDS` multiplies the number of runs.

mod check;
mod kafka;
mod model;
mod remote;
mod step;
mod syncs;
mod world;

use std::mem::discriminant;

use weir_testkit::Rng;

use self::step::{Settings, Step};
use self::syncs::SyncSite;
use self::world::World;

const STEPS: usize = 100;

fn plan(seed: u64, has_backups: bool) -> (Settings, Vec<Step>) {
    let mut random = Rng::with_seed(seed);
    let settings = Settings::random(&mut random);
    // Most runs lack some kinds of steps. A flush or a restart would otherwise hide what the steps before it left unsynced.
    let omitted: Vec<_> =
        (0..random.usize(..24)).map(|_| discriminant(&Step::random(&mut random, has_backups))).collect();
    let is_kept = |step: &Step| {
        matches!(step, Step::Append { .. } | Step::End { .. } | Step::PowerFailure { .. })
            || !omitted.contains(&discriminant(step))
    };
    let steps = std::iter::repeat_with(|| Step::random(&mut random, has_backups)).filter(is_kept).take(STEPS);
    (settings, steps.chain([Step::PowerFailure { seed }]).collect())
}

/// Runs `steps`, and returns what they leave or the first violation.
fn run(settings: Settings, steps: &[Step], removed_sync: Option<SyncSite>) -> Result<World, String> {
    let mut world = World::new(settings, removed_sync)?;
    steps.iter().try_for_each(|step| world.run(*step))?;
    Ok(world)
}

/// Removes steps for as long as the run still fails.
fn shrink(settings: Settings, mut steps: Vec<Step>, mut violation: String) -> (Vec<Step>, String) {
    for width in [16, 4, 1, 1] {
        for start in (0..steps.len()).step_by(width).rev() {
            let shorter = [&steps[..start], &steps[steps.len().min(start + width)..]].concat();
            if let Err(found) = run(settings, &shorter, None) {
                (steps, violation) = (shorter, found);
            }
        }
    }
    (steps, violation)
}

/// Runs the seeds that have found a fault, and then `runs` others. It reports the first few that fail.
fn simulate(known_seeds: &[u64], runs: u64, has_backups: bool) {
    let mut power_failures = 0;
    let failure = |seed| {
        let (settings, steps) = plan(seed, has_backups);
        let violation = run(settings, &steps, None).map(|it| power_failures += it.power_failures).err()?;
        let (steps, violation) = shrink(settings, steps, violation);
        let steps: Vec<_> = steps.iter().map(|step| format!("  {step:?}")).collect();
        Some(format!("WEIR_SEED={seed}: {violation}\n{settings:?}\n{}", steps.join("\n")))
    };
    let seeds = known_seeds.iter().copied().chain(weir_testkit::seeds(runs));
    let failures: Vec<_> = seeds.filter_map(failure).take(8).collect();
    println!("{power_failures} power failures");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_log_keeps_its_promises_through_power_failures() {
    simulate(&[173, 1353, 1722, 5477], 80, false);
}

#[test]
fn a_log_that_was_copied_file_by_file_while_in_use_is_consistent() {
    simulate(&[43, 818, 1002], 30, true);
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in 0..5 {
        let (settings, steps) = plan(seed, true);
        let [first, second] = [(); 2].map(|()| {
            let world = run(settings, &steps, None).unwrap();
            format!("{} {:?} {:?}", world.power_failures, world.log().segments(), world.model)
        });
        assert_eq!(first, second);
    }
}

#[test]
fn a_torn_write_does_not_come_back_in_a_sealed_segment() {
    let append = Step::Append { producer: step::Producer::Plain, key: 0, records: 2, syncs: true };
    let [fill, free] = [Some(70), None].map(|free_bytes| Step::Space { free_bytes, has_reserve: false });
    for seed in 0..40 {
        let steps = [
            append,
            Step::Flush,
            Step::Checkpoint,
            fill,
            append,
            free,
            Step::Roll,
            Step::PowerFailure { seed },
        ];
        run(plan(seed, false).0, &steps, None).unwrap();
    }
}
