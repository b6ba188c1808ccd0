//! Seeded runs of a real `LogManager` on a simulated disk, whose power fails at any call and again during recovery.
//!
//! A seed gives the log's settings and a list of steps (`step`). `world` runs them, and after each restart `check` compares
//! the log with `model`. A failing run is shrunk to the steps that it needs. `WEIR_ROUNDS` multiplies the number of runs.

mod check;
mod model;
mod step;
mod world;

use weir_testkit::Rng;

use self::step::{Settings, Step};
use self::world::World;

const STEPS: usize = 80;

/// Runs `steps`, and returns the number of power failures or the first violation.
fn run(settings: Settings, steps: &[Step]) -> Result<u64, String> {
    let mut world = World::new(settings)?;
    steps.iter().try_for_each(|step| world.run(*step))?;
    Ok(world.power_failures)
}

/// Removes steps for as long as the run still fails.
fn shrink(settings: Settings, mut steps: Vec<Step>, mut violation: String) -> (Vec<Step>, String) {
    for width in [16, 4, 1, 1] {
        for start in (0..steps.len()).step_by(width).rev() {
            let shorter = [&steps[..start], &steps[steps.len().min(start + width)..]].concat();
            if let Err(found) = run(settings, &shorter) {
                (steps, violation) = (shorter, found);
            }
        }
    }
    (steps, violation)
}

/// Runs the seeds that have found a fault, and then `runs` others.
fn simulate(known_seeds: &[u64], runs: u64, has_backups: bool) {
    let mut power_failures = 0;
    for seed in known_seeds.iter().copied().chain(weir_testkit::seeds(runs)) {
        let mut random = Rng::with_seed(seed);
        let settings = Settings::random(&mut random);
        let mut steps: Vec<_> = (0..STEPS).map(|_| Step::random(&mut random, has_backups)).collect();
        steps.push(Step::PowerFailure { seed });
        match run(settings, &steps) {
            Ok(count) => power_failures += count,
            Err(violation) => {
                let (steps, violation) = shrink(settings, steps, violation);
                let steps: Vec<_> = steps.iter().map(|step| format!("  {step:?}")).collect();
                panic!("WEIR_SEED={seed}: {violation}\n{settings:?}\n{}", steps.join("\n"));
            }
        }
    }
    println!("{power_failures} power failures");
}

#[test]
fn a_log_keeps_its_promises_through_power_failures() {
    simulate(&[223, 234, 350, 456, 979], 60, false);
}

#[test]
fn a_log_that_was_copied_file_by_file_while_in_use_is_consistent() {
    simulate(&[205], 40, true);
}
