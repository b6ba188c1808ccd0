//! Rules for compressed batches that apply when they are produced, and not once they are stored.

use super::*;

fn batch_of(codec: Codec, value_sizes: &[usize]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(codec);
    for size in value_sizes {
        builder.append(1, None, Some(&vec![0; *size]), &[]).unwrap();
    }
    builder.build().unwrap()
}

#[test]
fn the_decompressed_size_limit_applies_to_each_record() {
    for codec in Codec::ALL {
        for (value_bytes, record_bytes) in [(600, 607), (9000, 9008), (300_000, 300_008)] {
            let batch = batch_of(codec, &[500, 500, 500, value_bytes, 500]);
            let (header, body) = parts(&batch);
            let verdict = |limit| {
                let validator = BatchValidator::new(&header, &ValidateOptions::default()).unwrap();
                let mut validator = validator.max_decompressed_record_bytes(limit as usize);
                validator.update(body);
                validator.finish(&[IoSlice::new(body)], &mut Scratch::new(0)).err()
            };
            assert_eq!(verdict(record_bytes), None);
            let fault = RecordFault::TooLarge { size_bytes: record_bytes, limit: record_bytes - 1 };
            let expected = (codec != Codec::None).then_some(BatchError::Record { index: 3, fault });
            assert_eq!(verdict(record_bytes - 1), expected, "{codec}");
        }
    }
}

#[test]
fn streams_that_java_cannot_read_are_refused_but_stay_readable_in_a_log() {
    let body = |codec| batch_of(codec, &[10]).split_off(HEADER_SIZE_BYTES);
    let (plain, mut gzip, lz4) = (body(Codec::None), body(Codec::Gzip), body(Codec::Lz4));
    gzip[3] = 2;
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &gzip[..10]) as u16;
    let with_header_crc = |crc: u16| [&gzip[..10], &crc.to_le_bytes(), &gzip[10..]].concat();
    check(&around(Codec::Gzip, 1, &with_header_crc(crc)), &ValidateOptions::default()).unwrap();
    let empty_block = [&lz4[..7], &[0, 0, 0, 0x80], &lz4[7..]].concat();
    let ends_in_match = [&lz4[..7], &[11, 0, 0, 0, 0x76], &plain[..7], &[1, 0, 0], &[0; 4]].concat();
    for (codec, body) in
        [(Codec::Gzip, with_header_crc(!crc)), (Codec::Lz4, empty_block), (Codec::Lz4, ends_in_match)]
    {
        let batch = around(codec, 1, &body);
        let verdict = check(&batch, &ValidateOptions::default());
        assert!(matches!(verdict, Err(BatchError::Decompress { .. })), "{body:02x?}: {verdict:?}");
        check(&batch, &log_options()).unwrap();
    }
}
