//! Tests that the fast path for records with one timestamp and consecutive offsets gives the same result as parsing byte by
//! byte.

use super::super::run::Run;
use super::super::walk::RecordMeta;
use super::*;

const NOW_MS: i64 = 1_700_000_000_000;

/// Builds a batch of one record followed by `count` records that are `later_ms` newer and have offset deltas from `first`
/// on. Their sizes are on both sides of the point where the length field needs two bytes.
fn run(first: i32, count: i32, later_ms: i64, key: Option<&[u8]>) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Codec::None);
    builder.append_at(0, NOW_MS, Some(b"first"), None, &[]).unwrap();
    for index in 0..count {
        let value = &[0; 80][..[5, 5, 60, 70][index as usize % 4]];
        let headers = &[(&b"h"[..], Some(&b"v"[..])), (b"", None)][..index as usize % 3];
        builder.append_at(first + index, NOW_MS + later_ms, key, Some(value), headers).unwrap();
    }
    builder.build().unwrap()
}

fn assert_judged_as_bytewise(batch: &[u8], what: std::fmt::Arguments<'_>) {
    let client = ValidateOptions { now_ms: NOW_MS, ..ValidateOptions::default() };
    let strict = ValidateOptions { key_required: true, timestamp_after_max_ms: 100, ..client };
    let (header, body) = parts(batch);
    let bytes: Vec<_> = body.chunks(1).map(IoSlice::new).collect();
    for options in [client, strict, log_options()] {
        match (check(batch, &options), validate(&header, &bytes, &options, &mut Scratch::new(0))) {
            // Do not compare the number of trailing bytes in the two errors, because it depends on how the input is split.
            (Err(BatchError::TrailingBytes { .. }), Err(BatchError::TrailingBytes { .. })) => {}
            (whole, bytewise) => assert_eq!(whole, bytewise, "{what}, {options:?}"),
        }
    }
}

#[test]
fn a_run_is_passed_up_to_its_limit_and_to_where_its_offsets_take_another_byte() {
    for key in [None, Some(&b"key"[..])] {
        let start = parts(&run(1, 0, 0, key)).1.len();
        for (first, passed) in [(1, 63), (64, 300), (8000, 192), (16_300, 300), ((1 << 20) - 5, 5)] {
            for timestamp_delta in [0, 63, 64, 8192] {
                let batch = run(first, 300, timestamp_delta, key);
                let records = &parts(&batch).1[start..];
                let last =
                    RecordMeta { index: 0, offset_delta: first - 1, timestamp_delta, has_key: key.is_some() };
                let behind = Run::behind(last).unwrap();
                assert_eq!(behind.pass(records, u32::MAX).1, passed, "{last:?}");
                assert_eq!(behind.pass(records, 3).1, 3, "{last:?}");
                assert_judged_as_bytewise(&batch, format_args!("{last:?}"));
            }
        }
    }
}

#[test]
fn no_flipped_bit_hides_in_a_run() {
    for key in [None, Some(&b""[..]), Some(b"key")] {
        for (first, later_ms) in [(1, 0), (1, 200), (1, -1), (60, 0), (8188, 9000)] {
            let good = run(first, 9, later_ms, key);
            // Flip each bit from the header's last offset delta on.
            for bit in 8 * 23..8 * good.len() {
                let mut batch = good.clone();
                batch[bit / 8] ^= 1 << (bit % 8);
                seal(&mut batch);
                assert_judged_as_bytewise(&batch, format_args!("bit {bit} of {key:?}, {first}, {later_ms}"));
            }
        }
    }
}
