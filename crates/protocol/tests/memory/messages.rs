//! Tests the memory bound of the message decoders with a counting allocator. Whatever lengths a frame claims, decoding never
//! allocates more than the reader has charged, and the reader never charges more than its budget.

use weir_budget::{allocated_bytes, peak_allocated_bytes, reset_peaks};
use weir_protocol::messages::{MESSAGES, MessageInfo};
use weir_protocol::wire::{Counter, DecodeError, Reader};
use xtask::random::message;

/// The bytes that the test harness itself may allocate during a measurement.
const HARNESS_BYTES: u64 = 2048;

/// Decodes a message and returns the peak memory that the reader charged to its decode budget.
fn decode(
    info: &MessageInfo,
    version: i16,
    frame: &[u8],
    budget_bytes: usize,
) -> (Option<DecodeError>, usize) {
    let before = allocated_bytes();
    reset_peaks();
    let mut r = Reader::new(frame, budget_bytes);
    // The message is re-encoded only into a counter, which allocates nothing, so the measured peak is the decoder's.
    let error = (info.recode)(&mut r, version, &mut Counter::default(), version).err();
    let peak = peak_allocated_bytes() - before;
    let charged = r.peak_charged();
    assert!(charged <= budget_bytes, "{} v{version}: {charged} charged of {budget_bytes}", info.name);
    assert!(
        peak <= charged as u64 + HARNESS_BYTES,
        "{} v{version}: {peak} bytes live, {charged} charged, {} in the frame",
        info.name,
        frame.len()
    );
    (error, charged)
}

#[test]
fn live_bytes_never_exceed_the_charge_nor_the_charge_the_budget() {
    weir_testkit::count_own_allocations!();
    let mut schemas = xtask::generate::schema_files().unwrap();
    schemas.sort_by(|a, b| a.module.cmp(&b.module));
    let schema: Vec<_> = schemas.into_iter().flat_map(|r| r.messages).collect();
    let mut rng = weir_testkit::rng();
    let mut largest = 0;
    for (info, schema) in MESSAGES.iter().zip(&schema) {
        for version in [info.min_version, info.max_version] {
            // Decode twenty-byte frames in which a list claims to have two billion elements.
            for promise in [[0x7f, 0xff, 0xff, 0xff], [0xff, 0xff, 0xff, 0x7f]] {
                for at in 0..16 {
                    let mut frame = [0u8; 20];
                    frame[at..at + 4].copy_from_slice(&promise);
                    let (_, charged) = decode(info, version, &frame, usize::MAX);
                    assert!(charged <= 2048, "{} v{version}: {charged} bytes for a promise", info.name);
                }
            }
            // Decode frames that repeat a single byte, because they hold as many of the smallest elements as fit.
            for byte in [0u8, 1, 2, 3, 0x7f, 0x80, 0xff] {
                let mut frame = vec![byte; 32 << 10];
                for budget_bytes in [0, 1 << 10, 64 << 10, 1 << 20, usize::MAX] {
                    largest = largest.max(decode(info, version, &frame, budget_bytes).1);
                }
                // Decode the frame of repeated bytes again with a large element count at positions where a count is likely.
                for at in [0, 2, 4, 8, 12] {
                    frame[at..at + 4].copy_from_slice(&[0, 0, 0x1f, 0xff]);
                    largest = largest.max(decode(info, version, &frame, 1 << 20).1);
                }
            }
            // Decode valid messages with a few random bytes corrupted.
            for _ in 0..40 {
                let mut frame = message(schema, version, &mut rng);
                for _ in 0..rng.u64(..4) {
                    let at = rng.usize(..frame.len().max(1));
                    if let Some(byte) = frame.get_mut(at) {
                        *byte = rng.u8(..);
                    }
                }
                let (error, charged) = decode(info, version, &frame, usize::MAX);
                if error.is_none() && charged > 0 {
                    let (error, _) = decode(info, version, &frame, charged - 1);
                    assert!(
                        matches!(error, Some(DecodeError::OverBudget { .. })),
                        "{}: {error:?}",
                        info.name
                    );
                    assert_eq!(decode(info, version, &frame, charged), (None, charged), "{}", info.name);
                }
            }
        }
    }
    println!("largest charge for a frame of 32 KiB: {largest} bytes");
}
