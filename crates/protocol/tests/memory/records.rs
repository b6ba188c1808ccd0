//! Peak memory of validation, reading and recompression, counted by the allocator, against the bound that is known
//! before each begins.

use std::io::IoSlice;

use weir_budget::{allocated_bytes, peak_allocated_bytes, reset_peaks};
use weir_protocol::records::*;

/// Runs `work` and returns its peak memory use in bytes, above what was allocated before it started.
fn peak_of<T>(work: impl FnOnce() -> T) -> (u64, T) {
    let before = allocated_bytes();
    reset_peaks();
    let result = work();
    (peak_allocated_bytes() - before, result)
}

fn batch(compression: Compression, value_bytes: usize, count: usize, noise: bool) -> Vec<u8> {
    let mut builder = BatchBuilder::new(compression);
    let mut rng = weir_testkit::rng();
    for _ in 0..count {
        let value: Vec<u8> =
            (0..value_bytes).map(|i| if noise { rng.u8(..) } else { (i / 64) as u8 }).collect();
        builder.append(1, Some(b"key"), Some(&value), &[]).unwrap();
    }
    builder.build().unwrap()
}

#[test]
fn no_batch_holds_more_than_was_announced() {
    weir_testkit::count_own_allocations!();
    well_formed();
    large_lz4_blocks();
    mutated();
    larger_than_memory();
}

/// One record of 79 MiB in each codec, and as the single raw snappy block that librdkafka writes.
fn larger_than_memory() {
    const LIMIT_BYTES: usize = 1536 << 10;
    let build = |codec| {
        let mut builder = BatchBuilder::new(Compression { codec, level: Some(1) });
        builder.append(1, None, Some(&vec![7; 79 << 20]), &[]).unwrap();
        let mut batch = builder.build().unwrap();
        (BatchHeader::parse(batch.first_chunk().unwrap()).unwrap(), batch.split_off(HEADER_SIZE_BYTES))
    };
    let (mut header, plain) = build(Codec::None);
    let raw = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
    header.set_compression(Codec::Snappy);
    header.batch_length = MIN_BATCH_LENGTH + raw.len() as i32;
    header.crc = crc_of(&header, &[IoSlice::new(&raw)]);
    let mut cases = Vec::from(Codec::ALL.map(build));
    cases.push((header, raw));
    let (peak, ()) = peak_of(|| {
        let (options, mut scratch) = (ValidateOptions::default(), Scratch::with_limit(LIMIT_BYTES));
        for (header, bytes) in &cases {
            let read = |out: &mut [u8], at: u64| std::io::Read::read_exact(&mut &bytes[at as usize..], out);
            let body = Body::from_reader(&read, bytes.len());
            let mut validator = BatchValidator::new(header, &options).unwrap();
            body.for_each_piece(|piece| validator.update(piece)).unwrap();
            let summary = validator.try_finish(body, &options.limits, &mut scratch).unwrap();
            assert_eq!(summary.records_size_bytes, plain.len() as u64);
        }
    });
    assert!(peak <= (LIMIT_BYTES + READ_WINDOW_BYTES) as u64, "held {peak}");
}

/// Checks that corrupt batches of every compression format stay within their predicted memory bound, whatever sizes they
/// declare.
fn mutated() {
    let options = ValidateOptions { origin: Origin::Log, ..ValidateOptions::default() };
    let (corpus, mut rng) = (weir_testkit::corpus("fuzz_record_batch"), weir_testkit::rng());
    let mut random = |limit: usize| rng.usize(..limit);
    let (mut planned, mut valid) = (0, 0);
    for _ in 0..4000 {
        let mut bytes = corpus[random(corpus.len())].clone();
        for _ in 0..1 + random(3) {
            // Aim half of the mutations at the start of the body, where the compression formats have their frame and first
            // block headers.
            let within = if random(2) == 0 { 24 } else { bytes.len() };
            let at = 61 + random(within);
            if let Some(byte) = bytes.get_mut(at) {
                *byte = [0, 0x7f, 0x80, 0xff, random(256) as u8, *byte ^ (1 << random(8))][random(6)];
            }
        }
        let (front, body) = bytes.split_first_chunk().unwrap();
        let mut header = BatchHeader::parse(front).unwrap();
        let body: Vec<IoSlice<'_>> = body.chunks(1 + random(3000)).map(IoSlice::new).collect();
        header.crc = crc_of(&header, &body);
        let Ok(announced) = working_memory_bytes(&header, &body, &options.limits) else { continue };
        planned += 1;
        let mut scratch = Scratch::new(usize::MAX);
        let (peak, verdict) = peak_of(|| validate(&header, &body, &options, &mut scratch));
        valid += u32::from(verdict.is_ok());
        assert!(peak <= announced as u64, "held {peak}, announced {announced}: {bytes:02x?}");
    }
    println!("{planned} planned, {valid} valid");
    weir_testkit::assert_on_fixed_seeds!(planned > 2000 && valid > 100, "{planned} planned, {valid} valid");
}

/// The memory bound computed from only the batch header and the first 64 bytes of the body, which may be all that a receiver
/// has when it leases memory.
fn announced_of_prefix(header: &BatchHeader, body: &[u8]) -> usize {
    let prefix = [IoSlice::new(&body[..body.len().min(64)])];
    working_memory_bytes(header, &prefix, &InflateLimits::default()).unwrap()
}

/// Checks the memory bound for every LZ4 block size, with the body in one slice and in several.
fn large_lz4_blocks() {
    use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
    let plain = |noise| batch(Codec::None.into(), 3_000_000, 2, noise);
    for (plain, noise) in [(plain(false), false), (plain(true), true)] {
        for size in [BlockSize::Max64KB, BlockSize::Max256KB, BlockSize::Max1MB, BlockSize::Max4MB] {
            let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().block_size(size), Vec::new());
            std::io::Write::write_all(&mut encoder, &plain[HEADER_SIZE_BYTES..]).unwrap();
            let body = encoder.finish().unwrap();
            let mut header = BatchHeader::parse(plain.first_chunk().unwrap()).unwrap();
            header.set_compression(Codec::Lz4);
            header.batch_length = MIN_BATCH_LENGTH + body.len() as i32;
            for slice_bytes in [16 << 10, body.len()] {
                let slices: Vec<IoSlice<'_>> = body.chunks(slice_bytes).map(IoSlice::new).collect();
                header.crc = crc_of(&header, &slices);
                let announced = announced_of_prefix(&header, &body);
                let mut scratch = Scratch::new(0);
                let options = ValidateOptions::default();
                let (peak, verdict) = peak_of(|| validate(&header, &slices, &options, &mut scratch));
                verdict.unwrap();
                println!("lz4 {size:?}, noise {noise}: held {peak}, announced {announced}");
                assert!(peak <= announced as u64, "{size:?}: held {peak}, announced {announced}");
            }
        }
    }
}

fn well_formed() {
    let options = ValidateOptions::default();
    let limits = InflateLimits::default();
    for codec in Codec::ALL {
        for (value_bytes, count) in [(0, 1), (100, 10), (1000, 500), (100_000, 8), (1_500_000, 1)] {
            for noise in [false, true] {
                let batch = batch(codec.into(), value_bytes, count, noise);
                let (front, body) = batch.split_first_chunk().unwrap();
                let header = BatchHeader::parse(front).unwrap();
                let body: Vec<IoSlice<'_>> = body.chunks(16 << 10).map(IoSlice::new).collect();
                let name = format!("{codec}, {count} × {value_bytes}, noise {noise}");

                let announced = working_memory_bytes(&header, &body, &limits).unwrap();
                let at_most = max_working_memory_bytes(codec, header.body_size_bytes(), &limits);
                assert!(announced <= at_most, "{name}: {announced} > {at_most}");
                let mut scratch = Scratch::new(usize::MAX);
                let (peak, summary) = peak_of(|| validate(&header, &body, &options, &mut scratch));
                assert_eq!(summary.unwrap().record_count as usize, count);
                assert!(peak <= announced as u64, "{name}: held {peak}, announced {announced}");
                if !matches!(codec, Codec::None | Codec::Snappy) {
                    let of_prefix = announced_of_prefix(&header, &batch[HEADER_SIZE_BYTES..]);
                    // The memory bound for zstd depends on all block headers, so a prefix of a longer batch gives only the
                    // worst-case bound.
                    let cut = codec == Codec::Zstd && header.body_size_bytes() > 64;
                    assert_eq!(of_prefix, if cut { at_most } else { announced }, "{name}");
                }
                println!("{name}: held {peak}, announced {announced}, at most {at_most}");
                // At least as much memory must stay allocated as the `Scratch` reports, apart from its rounding of gzip's
                // state.
                assert!(
                    allocated_bytes()
                        >= scratch.held_bytes() as u64 - if codec == Codec::Gzip { 96 << 10 } else { 0 }
                );
                assert!(scratch.held_bytes() <= announced, "{name}");
                drop(scratch);

                // Validating a second batch with the same `Scratch` must allocate nothing.
                let mut scratch = Scratch::new(usize::MAX);
                validate(&header, &body, &options, &mut scratch).unwrap();
                let (peak, _) = peak_of(|| validate(&header, &body, &options, &mut scratch).unwrap());
                assert_eq!(peak, 0, "{name}, again");

                // A `Scratch` that may retain 0 bytes leaves nothing allocated after validation.
                let mut scratch = Scratch::new(0);
                let before = allocated_bytes();
                validate(&header, &body, &options, &mut scratch).unwrap();
                assert_eq!(allocated_bytes(), before, "{name}");

                // A record reader also needs a buffer for a record that spans two input slices. While it grows, that buffer
                // takes up to twice the record's size.
                let (peak, ()) = peak_of(|| {
                    let mut cursor =
                        RecordCursor::new(&header, &body, 2_000_000, &limits, &mut scratch).unwrap();
                    while cursor.next_record().unwrap().is_some() {}
                });
                let bound = announced as u64 + 2 * (value_bytes as u64 + 32).max(16 << 10);
                assert!(peak <= bound, "{name}: reader held {peak}, bound {bound}");
            }
        }
    }

    for to in Codec::ALL {
        for level in [None, Some(-5), Some(1), Some(2), Some(4), Some(9), Some(14), Some(22)] {
            let to = Compression { codec: to, level };
            let batch = batch(Codec::None.into(), 5000, 100, true);
            let (front, body) = batch.split_first_chunk().unwrap();
            let header = BatchHeader::parse(front).unwrap();
            let body = [IoSlice::new(body)];
            let mut scratch = Scratch::new(0);
            let (peak, result) = peak_of(|| {
                recompress::<BatchError>(&header, &body, to.into(), &limits, &mut scratch, &mut |_| Ok(()))
            });
            result.unwrap();
            let announced = compressor_memory_bytes(to) as u64;
            println!("to {to:?}: held {peak}, announced {announced}");
            assert!(peak <= announced, "to {to:?}: held {peak}, announced {announced}");
        }
    }

    // A zstd frame that declares a large window but has little content must be charged only for that content.
    for level in [1, 3, 9, 19] {
        let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), level).unwrap();
        std::io::Write::write_all(&mut encoder, &[12, 0, 0, 0, 1, 1, 0]).unwrap();
        let body = encoder.finish().unwrap();
        let mut header = BatchHeader { record_count: 1, last_offset_delta: 0, ..BatchHeader::default() };
        header.set_compression(Codec::Zstd);
        header.batch_length += body.len() as i32;
        let body = [IoSlice::new(&body)];
        header.crc = crc_of(&header, &body);
        let announced = working_memory_bytes(&header, &body, &limits).unwrap();
        let mut scratch = Scratch::new(0);
        let (peak, result) = peak_of(|| validate(&header, &body, &options, &mut scratch));
        println!("zstd level {level}: held {peak}, announced {announced}");
        result.unwrap();
        assert!(peak <= announced as u64 && peak * 2 > announced as u64 && announced < 300 << 10);
    }
}
