//! Every fuzz entry on its committed corpus, and on mutations of it.

use weir_protocol::fuzz;
use weir_testkit::corpus;

type Entry = (&'static str, fn(&[u8]));

const ENTRIES: &[Entry] = &[
    ("fuzz_message", fuzz::fuzz_message),
    ("fuzz_record_frame", fuzz::fuzz_record_frame),
    ("fuzz_reader", fuzz::fuzz_reader),
    ("fuzz_uuid_text", fuzz::fuzz_uuid_text),
];

#[test]
fn the_corpus_passes_every_entry() {
    for (name, entry) in ENTRIES {
        for seed in corpus(name) {
            entry(&seed);
        }
    }
}

#[test]
fn mutations_of_the_corpus_pass_every_entry() {
    for (name, entry) in ENTRIES {
        let inputs = corpus(name);
        weir_testkit::fuzz(&inputs, 60 * inputs.len() as u64, *entry);
    }
}
