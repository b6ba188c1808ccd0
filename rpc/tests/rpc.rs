//! Runs the fuzz target of the streaming Fetch decoder on its corpus, on every truncation of it, and with each byte changed.

use weir_rpc::fuzz::fuzz_fetch_stream;

#[test]
fn the_streaming_decoder_agrees_with_the_generated_one() {
    for input in weir_testkit::corpus("fetch_stream") {
        fuzz_fetch_stream(&input);
        for position in 0..input.len() {
            fuzz_fetch_stream(&input[..position]);
            for change in [1, 0x80, 0xff] {
                let mut changed = input.clone();
                changed[position] = changed[position].wrapping_add(change);
                fuzz_fetch_stream(&changed);
            }
        }
    }
}
