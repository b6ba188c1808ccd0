//! Tests compressing a record batch in place, within its own buffer.

use super::*;

const BODY_BYTES: usize = 200 << 10;

/// Generates `length` bytes of test data. The first `noise` bytes are fully random, and each later byte has only `bits`
/// random bits, so that it compresses.
fn data(rng: &mut Rng, length: usize, bits: u32, noise: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length);
    while bytes.len() < length {
        let word = rng.u64(..).to_le_bytes();
        let is_noise = bytes.len() < noise;
        bytes.extend(word.map(|byte| if is_noise { byte } else { word[0] >> (8 - bits) }));
    }
    bytes.truncate(length);
    bytes
}

#[test]
fn bodies_of_any_size_survive_or_stay_unchanged() {
    let mut rng = weir_testkit::rng();
    let levels = [(Codec::Gzip, 1), (Codec::Snappy, 0), (Codec::Lz4, 9), (Codec::Lz4, 3), (Codec::Zstd, 1)];
    for (codec, level) in levels {
        let compression = Compression { codec, level: Some(level) };
        let mut compressor = InPlaceCompressor::new(compression, BODY_BYTES);
        let mut reader = InPlaceCompressor::new(compression, 1 << 20);
        // The cases: a small body; one that is larger than the output buffer but needs one compression pass; one that needs
        // two passes; and a small and a large incompressible body.
        for (length, noise) in
            [(1000, 0), (400_000, 0), (900_000, 400_000), (500, 500), (300_000, 300_000), (1000, 0)]
        {
            let original = data(&mut rng, length, 2, noise);
            let mut buffer = original.clone();
            let compressed = compressor.compress(&mut buffer, length).unwrap();
            assert_eq!(compressed.is_some(), noise < length, "{compression:?}, {length} bytes");
            if let Some(compressed) = compressed {
                assert_eq!(reader.decompress(&mut buffer, compressed), Ok(length));
            }
            assert!(buffer == original, "{compression:?}, {length} bytes");
        }
    }
}

#[test]
fn a_body_that_expands_beyond_its_buffer_is_an_error() {
    let mut compressor = InPlaceCompressor::new(Codec::Zstd.into(), BODY_BYTES);
    let mut buffer = vec![0; 1000];
    let compressed = compressor.compress(&mut buffer, 1000).unwrap().unwrap();
    assert!(compressor.decompress(&mut buffer[..999], compressed).is_err());
}
