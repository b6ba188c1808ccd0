//! What a test does when the machine lacks something.
//!
//! A test that needs a JVM is marked `#[ignore = "needs a JVM"]` and fails if anything is missing; `cargo xtask test --all`
//! runs it. [`skip`] is only for what no setup can install, such as a feature of the file system.

/// The value of a variable that `tests/all.sh` sets, such as the path of Kafka's jars.
#[track_caller]
pub fn required_variable(name: &str) -> String {
    let Ok(value) = std::env::var(name) else { panic!("{name} is not set; tests/all.sh sets it") };
    value
}

/// Reports that a test cannot run because `name` is missing.
///
/// Panics if `WEIR_ALLOWED_SKIPS` is set, as it is by `tests/all.sh`, and its comma-separated list lacks `name`.
#[track_caller]
pub fn skip(name: &str, reason: &str) {
    if let Ok(allowed) = std::env::var("WEIR_ALLOWED_SKIPS") {
        assert!(allowed.split(',').any(|it| it == name), "{reason}; '{name}' is not in WEIR_ALLOWED_SKIPS");
    }
    eprintln!("skipped ({name}): {reason}");
}
