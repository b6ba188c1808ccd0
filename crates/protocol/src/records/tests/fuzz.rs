//! Runs the record batch fuzz target on its corpus, and on a few thousand mutations of that corpus.

use weir_testkit::{corpus, fuzz};

#[test]
fn corpus_of_record_batches_replays() {
    for input in corpus("fuzz_record_batch") {
        super::super::fuzz::fuzz_record_batch(&input);
    }
}

#[test]
fn corpus_of_control_records_replays() {
    for input in corpus("fuzz_control_record") {
        super::super::fuzz::fuzz_control_record(&input);
    }
}

#[test]
fn mutations_of_the_corpus_pass_both_entries() {
    fuzz(&corpus("fuzz_record_batch"), 3000, super::super::fuzz::fuzz_record_batch);
    fuzz(&corpus("fuzz_control_record"), 3000, super::super::fuzz::fuzz_control_record);
}
