//! Runs every fuzz target on its committed corpus and on seeded mutations of that corpus.

use weir_metadata::fuzz::{fuzz_metadata_record, fuzz_metadata_replay, fuzz_properties};
use weir_testkit::{corpus, fuzz};

#[test]
fn metadata_records() {
    fuzz(&corpus("fuzz_metadata_record"), 100_000, fuzz_metadata_record);
}

#[test]
fn metadata_replay() {
    fuzz(&corpus("fuzz_metadata_replay"), 2_000, fuzz_metadata_replay);
}

#[test]
fn properties() {
    fuzz(&corpus("fuzz_properties"), 2_000, fuzz_properties);
}
