//! Every fuzz entry on its committed corpus and on some thousand damaged copies of it.

mod damage;

use damage::run;
use weir_coordinator::fuzz::{fuzz_replay, fuzz_subscription, fuzz_topic_pattern};

#[test]
fn replay_survives_damaged_records() {
    run("replay", fuzz_replay);
}

#[test]
fn regular_expressions_survive_damage() {
    run("topic_pattern", fuzz_topic_pattern);
}

#[test]
fn subscriptions_survive_damage() {
    run("subscription", fuzz_subscription);
}

#[test]
fn transaction_replay_survives_damaged_records() {
    run("transaction_replay", weir_coordinator::fuzz::fuzz_transaction_replay);
}
