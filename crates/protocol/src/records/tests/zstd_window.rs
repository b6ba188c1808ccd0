//! Tests that zstd decompression needs only as much memory as the data uses, not the frame's declared window, and that too
//! little memory never produces wrong bytes.

use std::io::Write;

use super::*;

/// Compresses `data` into a streamed zstd frame without a checksum, flushing after every `flush_bytes` bytes.
fn frame(window_log: u32, data: &[u8], flush_bytes: usize) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 3).unwrap();
    encoder.window_log(window_log).unwrap();
    encoder.long_distance_matching(true).unwrap();
    for piece in data.chunks(flush_bytes) {
        encoder.write_all(piece).unwrap();
        encoder.flush().unwrap();
    }
    encoder.finish().unwrap()
}

#[test]
fn small_frames_need_little_whatever_they_declare() {
    let mut builder = BatchBuilder::new(Codec::None);
    builder.append(1, None, Some(&[7; 1000]), &[]).unwrap();
    let plain = builder.build().unwrap();
    let (first, second) = parts(&plain).1.split_at(500);
    let skippable = vec![0x53, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 9, 9];
    for window_log in [10, 23, 24, 27, 28] {
        let body =
            [skippable.clone(), frame(17, first, 500), frame(window_log, second, 999), skippable.clone()];
        let batch = around(Codec::Zstd, 1, &body.concat());
        let (header, body) = parts(&batch);
        let memory = working_memory_bytes(&header, &[IoSlice::new(body)], &InflateLimits::default());
        assert!(memory.unwrap() < 300 << 10);
        check(&batch, &log_options()).unwrap();
        // Validation refuses zstd windows above 2^27 bytes by default, because Java consumers cannot read them.
        assert_eq!(check(&batch, &ValidateOptions::default()).is_ok(), window_log <= 27);
    }
}

#[test]
fn a_match_beyond_the_kept_history_is_an_error_and_never_wrong_data() {
    const LIMIT_BYTES: usize = 1 << 20;
    let mut rng = weir_testkit::rng();
    let noise = rng.noise(4 << 20);
    for distance in (50_000..2_000_000).step_by(30_011) {
        let mut data = noise[..distance + rng.usize(..2 << 20)].to_vec();
        let from = data.len() - distance;
        data.extend_from_within(from..from + 40_000);
        let body = frame(24, &data, 20_000 + rng.usize(..200_000));
        match decompress(Codec::Zstd, &body, LIMIT_BYTES) {
            Ok(found) => assert!(found == data && distance < LIMIT_BYTES, "{distance}"),
            Err(BatchError::DecompressMemory { .. }) => assert!(distance > LIMIT_BYTES / 2, "{distance}"),
            Err(error) => panic!("{distance}: {error}"),
        }
        assert!(decompress(Codec::Zstd, &body, distance + (512 << 10)).unwrap() == data, "{distance}");
    }
}

#[test]
fn a_match_reaches_the_first_byte_of_the_frame_and_none_before_it() {
    const HEADER: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd, 0, 0];
    for history in [&b""[..], b"a", b"abc"] {
        for distance in 1..=4 {
            let raw_block = [&[history.len() as u8 * 8, 0, 0], history].concat();
            // The last block is one match of three bytes, whose offset has two extra bits.
            let match_block = [0x3d, 0, 0, 0, 1, 0x54, 0, 2, 0, 3 + distance as u8];
            let body = [HEADER, &raw_block, &match_block].concat();
            let expected = zstd::decode_all(&body[..]).ok();
            assert_eq!(expected.is_some(), distance <= history.len());
            assert_eq!(decompress(Codec::Zstd, &body, 1 << 20).ok(), expected, "{distance} in {history:?}");
        }
    }
}

#[test]
fn the_ring_keeps_the_whole_declared_window() {
    let mut rng = weir_testkit::rng();
    for window_log in [10, 15, 17, 18, 20] {
        let period = (1 << window_log) - 1 - rng.usize(..100);
        let mut data = rng.bytes(period).repeat((3 << 20) / period);
        for _ in 0..5000 {
            let at = rng.usize(..data.len());
            data[at] ^= 1;
        }
        let body = frame(window_log, &data, 1000 + rng.usize(..300_000));
        assert!(decompress(Codec::Zstd, &body, usize::MAX).unwrap() == data, "{window_log}");
    }
}

#[test]
fn a_false_content_size_is_corruption() {
    for declared in [2, 3, 4, u32::MAX] {
        // A raw block of three bytes, then an empty last block.
        let body =
            [&[0x28, 0xb5, 0x2f, 0xfd, 0x80, 0x88][..], &declared.to_le_bytes(), b"\x18\0\0abc\x01\0\0"];
        let corrupt = |detail| Err(BatchError::Decompress { codec: Codec::Zstd, detail });
        // The library notices too few bytes at the frame's end, and weir notices too many at once.
        let expected = match declared {
            2 => corrupt("content size mismatch"),
            3 => Ok(b"abc".to_vec()),
            _ => corrupt("Data corruption detected"),
        };
        assert_eq!(decompress(Codec::Zstd, &body.concat(), 200 << 10), expected);
    }
}
