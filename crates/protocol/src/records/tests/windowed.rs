//! Tests that a batch body that is read by position gives the same results as one in memory, and that a failed read is
//! reported as a read error.

use std::io::{self, Read};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

type Results = (usize, BatchSummary, Option<TimestampedOffset>, Vec<u8>);

fn every_operation(header: &BatchHeader, body: Body<'_>) -> Result<Results, BatchError> {
    let limits = InflateLimits::default();
    let memory = body.working_memory_bytes(header, &limits)?;
    let scratch = &mut Scratch::with_limit(memory);
    let mut validator = BatchValidator::new(header, &log_options())?;
    body.for_each_piece(|piece| validator.update(piece))?;
    let summary = validator.try_finish(body, &limits, scratch)?;
    let found = body.find_offset_of_max_timestamp(header, 0, &limits, scratch)?;
    let mut plain = Vec::new();
    let rewrite = Rewrite { renumbers: true, ..Codec::None.into() };
    body.recompress(header, rewrite, &limits, scratch, &mut |bytes| {
        plain.extend_from_slice(bytes);
        Ok::<_, BatchError>(())
    })?;
    Ok((memory, summary, found, plain))
}

#[test]
fn a_reader_gives_the_results_of_slices_or_its_own_error() {
    let mut rng = weir_testkit::rng();
    for codec in Codec::ALL {
        let mut records = random_records(&mut rng, 0);
        records.truncate(5);
        records[0].value = Some(rng.noise(3 * READ_WINDOW_BYTES));
        let batch = build(codec, &records);
        let (header, bytes) = parts(&batch);
        let expected = every_operation(&header, Body::from_slices(&[IoSlice::new(bytes)])).unwrap();
        for failing in 0.. {
            let reads = AtomicUsize::new(0);
            let read = |out: &mut [u8], at: u64| {
                assert!(out.len() <= READ_WINDOW_BYTES);
                if reads.fetch_add(1, Ordering::Relaxed) == failing {
                    return Err(io::Error::other("bad sector"));
                }
                (&bytes[at as usize..]).read_exact(out)
            };
            let result = every_operation(&header, Body::from_reader(&read, bytes.len()));
            if reads.into_inner() <= failing {
                assert!(result.unwrap() == expected, "{codec}");
                break;
            }
            assert_eq!(result.err(), Some(BatchError::Read { detail: "bad sector".into() }), "{codec}");
        }
    }
}

#[test]
fn a_truncated_record_keeps_its_real_sizes_and_the_next_record_follows() {
    let mut builder = BatchBuilder::new(Codec::Lz4);
    builder.append(1, None, Some(&[7; 9000]), &[(&b"name"[..], Some(&b"value"[..])); 1030]).unwrap();
    builder.append(2, None, Some(b"next"), &[]).unwrap();
    let batch = builder.build().unwrap();
    let (header, body) = parts(&batch);
    let (body, mut scratch) = ([IoSlice::new(body)], Scratch::new(0));
    let mut cursor = RecordCursor::new(&header, &body, 100, &InflateLimits::default(), &mut scratch).unwrap();
    let (view, truncated) = cursor.next_truncated(4096).unwrap().unwrap();
    assert_eq!((view.key, view.value), (None, Some(&[7; 4096][..])));
    assert_eq!(view.headers.collect::<Vec<_>>(), [Header { key: b"na", value: Some(b"va") }; 1024]);
    let truncated = truncated.unwrap();
    assert_eq!((&truncated.lengths[..4], truncated.omitted_headers), (&[0, 9000, 4, 5][..], 6));
    let (view, truncated) = cursor.next_truncated(1).unwrap().unwrap();
    assert_eq!((view.value, truncated), (Some(&b"next"[..]), None));
}

#[test]
fn a_snappy_copy_beyond_the_limit_of_the_scratch_asks_for_more_memory() {
    let literal = weir_testkit::rng().noise((1 << 20) - 4);
    // Build a snappy block that decompresses to 1 MiB: one long literal, then a copy of that literal's first four bytes.
    let length = literal.len() as u32;
    let body = [
        &[0x80, 0x80, 0x40, 0xfc][..],
        &(length - 1).to_le_bytes(),
        &literal,
        &[0x0f],
        &length.to_le_bytes(),
    ]
    .concat();
    assert!(decompress(Codec::Snappy, &body, 2 << 20).unwrap() == [&literal, &literal[..4]].concat());
    assert!(matches!(decompress(Codec::Snappy, &body, 512 << 10), Err(BatchError::DecompressMemory { .. })));
}

#[test]
fn cursors_keep_their_auto_traits() {
    fn check<T: Send + Sync + Unpin + std::panic::RefUnwindSafe>() {}
    check::<RecordCursor<'_, '_>>();
    check::<BatchError>();
}
