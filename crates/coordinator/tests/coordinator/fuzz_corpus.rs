//! Runs every fuzz target on its committed corpus and on seeded mutations of that corpus.

use weir_coordinator::fuzz::{fuzz_replay, fuzz_subscription, fuzz_topic_pattern};
use weir_testkit::{corpus, fuzz};

const MUTATIONS_PER_FILE: u64 = 1_000;

fn run(name: &str, entry: fn(&[u8])) {
    let inputs = corpus(name);
    assert!(inputs.len() > 3, "{} files in the corpus {name}", inputs.len());
    fuzz(&inputs, MUTATIONS_PER_FILE * inputs.len() as u64, entry);
}

#[test]
fn mutated_group_records_cause_no_panic() {
    run("replay", fuzz_replay);
}

#[test]
fn mutated_regular_expressions_cause_no_panic() {
    run("topic_pattern", fuzz_topic_pattern);
}

#[test]
fn mutated_subscriptions_cause_no_panic() {
    run("subscription", fuzz_subscription);
}

#[test]
fn mutated_transaction_records_cause_no_panic() {
    run("transaction_replay", weir_coordinator::fuzz::fuzz_transaction_replay);
}

#[test]
fn mutated_share_state_records_cause_no_panic() {
    run("share_replay", weir_coordinator::fuzz::fuzz_share_replay);
}
