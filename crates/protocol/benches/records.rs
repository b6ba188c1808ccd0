//! Measures the speed of validating, reading and changing record batches: `cargo bench -p weir-protocol --bench records`.
//!
//! It reports the best wall-clock time of several rounds. Batch bodies are in 16 KiB slices, as the broker holds them.

use std::hint::black_box;
use std::io::IoSlice;
use std::time::{Duration, Instant};

use weir_protocol::records::*;

const SLICE_BYTES: usize = 16 << 10;

fn main() {
    crc();
    runs();
    json();
    for record_bytes in [100, 1024] {
        for codec in Codec::ALL {
            batch(codec, record_bytes);
        }
    }
}

/// Runs a benchmark repeatedly for about 200 ms and returns the shortest time.
fn best(mut work: impl FnMut()) -> Duration {
    let start = Instant::now();
    let mut best = Duration::MAX;
    while start.elapsed() < Duration::from_millis(200) {
        let round = Instant::now();
        work();
        best = best.min(round.elapsed());
    }
    best
}

fn report(name: &str, bytes: usize, records: usize, time: Duration) {
    let mib_s = bytes as f64 / (1 << 20) as f64 / time.as_secs_f64();
    let ns = time.as_secs_f64() * 1e9 / records as f64;
    println!("{name:<44} {mib_s:>9.0} MiB/s {ns:>9.2} ns/record");
}

fn crc() {
    let body = vec![7_u8; 1 << 20];
    for slice_bytes in [64, 1024, SLICE_BYTES] {
        let time = best(|| {
            let mut crc = Crc32c::new();
            for slice in body.chunks(slice_bytes) {
                crc.update(black_box(slice));
            }
            black_box(crc.value());
        });
        report(&format!("crc-32c, slices of {slice_bytes} B"), body.len(), body.len() / slice_bytes, time);
    }
    let time = best(|| {
        for slice in body.chunks(SLICE_BYTES) {
            black_box(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, black_box(slice)));
        }
    });
    report("the same by crc-fast alone", body.len(), body.len() / SLICE_BYTES, time);
    let header = BatchHeader { batch_length: 1 << 20, ..BatchHeader::default() };
    let time = best(|| {
        let mut header = black_box(header);
        for now in 0..1000 {
            header.stamp_log_append_time(now);
        }
        black_box(header);
    });
    report("stamp a 1 MiB batch with the append time", 0, 1000, time);
}

/// Benchmarks batches of small records of differing sizes, with 1 to 1000 records sharing each millisecond timestamp.
fn runs() {
    const RECORDS: usize = 10_000;
    for per_ms in [1, 2, 10, 1000] {
        let mut builder = BatchBuilder::new(Codec::None);
        for index in 0..RECORDS {
            let value = &[7; 130][..70 + index * 37 % 60];
            builder.append((index / per_ms) as i64, None, Some(value), &[]).unwrap();
        }
        let batch = builder.build().unwrap();
        let (header, body) = as_held(&batch);
        let (options, mut scratch) = (ValidateOptions::default(), Scratch::new(0));
        let time = best(|| {
            black_box(validate(black_box(&header), &body, &options, &mut scratch).unwrap());
        });
        report(&format!("70 to 130 B, {per_ms} a millisecond: validate"), batch.len(), RECORDS, time);
    }
}

/// Benchmarks JSON-like records in batches of Java's and librdkafka's default sizes, with and without reusing the
/// decompression buffers.
fn json() {
    for (codec, batch_bytes) in
        [Codec::Lz4, Codec::Zstd].into_iter().flat_map(|c| [(c, 16_000), (c, 1_000_000)])
    {
        let (mut builder, mut records) = (BatchBuilder::new(codec), 0_usize);
        while builder.uncompressed_size_bytes() < batch_bytes {
            let id = records.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
            let (user, event, price) = (id % 99_991, ["view", "click", "purchase"][id % 3], id % 997);
            let value = format!(
                r#"{{"id":"{id:x}","user":{user},"event":"{event}","price":{price},"currency":"EUR"}}"#
            );
            builder.append(records as i64 / 100, None, Some(value.as_bytes()), &[]).unwrap();
            records += 1;
        }
        let batch = builder.build().unwrap();
        let (header, body) = as_held(&batch);
        for (name, retain_bytes) in [("new", 0), ("reused", usize::MAX)] {
            let mut scratch = Scratch::new(retain_bytes);
            let time = best(|| {
                black_box(validate(&header, &body, &ValidateOptions::default(), &mut scratch).unwrap());
            });
            report(&format!("{codec}, {batch_bytes} B of JSON, {name} scratch"), batch_bytes, records, time);
        }
    }
}

fn as_held(batch: &[u8]) -> (BatchHeader, Vec<IoSlice<'_>>) {
    let (front, body) = batch.split_first_chunk().unwrap();
    (BatchHeader::parse(front).unwrap(), body.chunks(SLICE_BYTES).map(IoSlice::new).collect())
}

fn batch(codec: Codec, record_bytes: usize) {
    // To resemble text, each record value is a different slice of one fixed buffer of random letters.
    let pool: Vec<u8> = {
        let mut state = 1_u64;
        (0..4096)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                b'a' + ((state >> 59) as u8 % 16)
            })
            .collect()
    };
    let mut builder = BatchBuilder::new(codec);
    let mut records = 0;
    while builder.uncompressed_size_bytes() < 1_000_000 {
        let from = records * 37 % 3000;
        let value = &pool[from..from + record_bytes.min(1000) - 20];
        builder
            .append(1_700_000_000_000 + records as i64 / 10, Some(b"0123456789"), Some(value), &[])
            .unwrap();
        records += 1;
    }
    let plain_bytes = builder.uncompressed_size_bytes();
    let batch = builder.build().unwrap();
    let (header, body) = as_held(&batch);
    let name = format!("{codec}, {record_bytes} B records");
    let mut scratch = Scratch::new(Scratch::USUAL_RETAIN_BYTES);
    let options = ValidateOptions {
        now_ms: 1_700_000_000_000,
        timestamp_after_max_ms: 3_600_000,
        ..Default::default()
    };

    let time = best(|| {
        black_box(validate(black_box(&header), &body, &options, &mut scratch).unwrap());
    });
    report(&format!("{name}: validate (CRC and walk)"), plain_bytes, records, time);
    let limits = InflateLimits::default();
    let time = best(|| {
        black_box(find_offset_of_max_timestamp(black_box(&header), &body, 0, &limits, &mut scratch).unwrap());
    });
    report(&format!("{name}: walk alone"), plain_bytes, records, time);
    let time = best(|| {
        let mut cursor = RecordCursor::new(&header, &body, 1 << 20, &limits, &mut scratch).unwrap();
        while let Some(view) = cursor.next_record().unwrap() {
            black_box(view);
        }
    });
    report(&format!("{name}: cursor"), plain_bytes, records, time);
    let time = best(|| {
        recompress::<BatchError>(&header, &body, Codec::Lz4.into(), &limits, &mut scratch, &mut |bytes| {
            black_box(bytes);
            Ok(())
        })
        .unwrap();
    });
    report(&format!("{name}: recompress to lz4"), plain_bytes, records, time);
}
