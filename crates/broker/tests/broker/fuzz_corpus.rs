//! Runs each of the broker's fuzz targets on its committed corpus and on seeded mutations of that corpus.

use weir_broker::fuzz::{fuzz_metadata_fetch, fuzz_oversized_request, fuzz_quorum_state, fuzz_snapshot};
use weir_testkit::{corpus, fuzz};

const MUTATIONS_PER_FILE: u64 = 1_000;

fn run(name: &str, entry: fn(&[u8])) {
    let inputs = corpus(name);
    assert!(inputs.len() > 3, "{} files in the corpus {name}", inputs.len());
    fuzz(&inputs, MUTATIONS_PER_FILE * inputs.len() as u64, entry);
}

#[test]
fn mutated_snapshots_cause_no_panic() {
    run("snapshot", fuzz_snapshot);
}

#[test]
fn mutated_quorum_states_cause_no_panic() {
    run("quorum_state", fuzz_quorum_state);
}

#[test]
fn mutated_metadata_fetch_responses_cause_no_panic() {
    run("metadata_fetch", fuzz_metadata_fetch);
}

#[test]
fn mutated_oversized_requests_cause_no_panic() {
    run("oversized_request", fuzz_oversized_request);
}
