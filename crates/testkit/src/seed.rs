//! Seeds and case counts of randomized tests. A seed is printed to the captured output, which a failing test shows.

use fastrand::Rng;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, not a number")))
}

fn first_seed() -> u64 {
    number("WEIR_SEED", 0)
}

fn print(seed: u64) -> u64 {
    println!("WEIR_SEED={seed}");
    seed
}

/// Prints and returns the random seed for a test that uses only one seed.
pub fn seed() -> u64 {
    print(first_seed())
}

/// A generator that starts from [`seed`].
pub fn rng() -> Rng {
    Rng::with_seed(seed())
}

/// Returns one seed for each of [`rounds(count)`](rounds) runs. Setting `WEIR_SEED` to the last seed printed repeats the
/// failed run first.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let first = first_seed();
    (0..rounds(count)).map(move |index| print(first.wrapping_add(index)))
}

/// The number of random cases to run: `count` multiplied by the environment variable `WEIR_ROUNDS`.
pub fn rounds(count: u64) -> u64 {
    count * number("WEIR_ROUNDS", 1).max(1)
}

/// Whether the tests have their default seeds, as in every run without `WEIR_SEED` and `WEIR_ROUNDS`.
pub fn has_fixed_seeds() -> bool {
    first_seed() == 0 && rounds(1) == 1
}

/// Like `assert!`, for a ratio or for how much the random cases have covered. A new seed can miss such a figure without any
/// fault, so the condition is evaluated only with [the default seeds](has_fixed_seeds).
#[macro_export]
macro_rules! assert_on_fixed_seeds {
    ($($arguments:tt)+) => {
        if $crate::has_fixed_seeds() {
            assert!($($arguments)+);
        }
    };
}
