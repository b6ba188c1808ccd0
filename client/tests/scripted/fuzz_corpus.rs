//! Runs every fuzz target of the client on its committed corpus and on seeded mutations of that corpus.

use weir_client::fuzz::{fuzz_batch, fuzz_fetch_response, fuzz_group_protocol, fuzz_properties};
use weir_testkit::{corpus, fuzz};

const MUTATIONS_PER_FILE: u64 = 1_000;

fn run(name: &str, entry: fn(&[u8])) {
    let inputs = corpus(name);
    assert!(inputs.len() > 3, "{} files in the corpus {name}", inputs.len());
    fuzz(&inputs, MUTATIONS_PER_FILE * inputs.len() as u64, entry);
}

#[test]
fn mutated_batches_decode_as_in_the_broker() {
    run("batch", fuzz_batch);
}

#[test]
fn mutated_fetch_responses_leak_no_memory() {
    run("fetch_response", fuzz_fetch_response);
}

#[test]
fn mutated_subscriptions_and_assignments_round_trip() {
    run("group_protocol", fuzz_group_protocol);
}

#[test]
fn mutated_properties_give_one_line_errors() {
    run("properties", fuzz_properties);
}
