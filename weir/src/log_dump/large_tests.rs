//! The dump of segments with large records, large zstd windows and legacy messages.

use std::io::IoSlice;

use serde_json::Value;
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, HEADER_SIZE_BYTES, MIN_BATCH_LENGTH, crc_of};

use super::*;

/// Dumps `segment` as JSON. Returns the output lines of type `kind`, and the number of corruptions that were found.
fn lines_of(segment: &[u8], kind: &str) -> (Vec<Value>, u64) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, segment).unwrap();
    let options = Options { json: true, deep: true, quiet: false, width: 4, records_as: RecordsAs::Plain };
    let mut out = Vec::new();
    let mut printer = Printer::new(&mut out, &options);
    segment::dump(file.path(), segment::Kind::Segment { base_offset: 0 }, &options, &mut printer).unwrap();
    let damages = printer.totals().unwrap().damages;
    let lines = serde_json::Deserializer::from_slice(&out).into_iter::<Value>().map(Result::unwrap);
    (lines.filter(|line| line["type"] == kind).collect(), damages)
}

#[test]
fn every_record_is_shown_once_whatever_its_size_and_window() {
    // The last record's value repeats that of the first record, so zstd needs a larger history buffer than the log dump
    // initially allocates.
    let repeated: String = (0..5000).map(|n| format!("{n:04}")).collect();
    let mut builder = BatchBuilder::new(Codec::None);
    for value in [repeated.as_bytes(), &vec![b'x'; MAX_RECORD_BYTES + 1], repeated.as_bytes()] {
        builder.append(1, None, Some(value), &[]).unwrap();
    }
    let plain = builder.build().unwrap();
    let mut encoder = zstd::Encoder::new(Vec::new(), 3).unwrap();
    encoder.window_log(27).unwrap();
    encoder.write_all(&plain[HEADER_SIZE_BYTES..]).unwrap();
    let body = encoder.finish().unwrap();
    let mut header = BatchHeader::parse_prefix(&plain).unwrap().unwrap();
    header.set_compression(Codec::Zstd);
    header.batch_length = MIN_BATCH_LENGTH + body.len() as i32;
    header.crc = crc_of(&header, &[IoSlice::new(&body)]);
    for batch in [plain, [&header.to_bytes()[..], &body].concat()] {
        let (records, damages) = lines_of(&batch, "record");
        let values: Vec<_> = records.iter().map(|r| format!("{} {}", r["value"], r["value_bytes"])).collect();
        assert_eq!(values, [r#""0000" 20000"#, r#""xxxx" 16777217"#, r#""0000" 20000"#]);
        assert_eq!(damages, 0);
    }
}

#[test]
fn the_crc_of_legacy_messages_is_verified() {
    for (magic, timestamp) in [(0, &[][..]), (1, &[0; 8])] {
        let content = [&[magic, 0], timestamp, b"\xff\xff\xff\xff\0\0\0\x01v"].concat();
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &content) as u32;
        let length = (content.len() as u32 + 4).to_be_bytes();
        let message = |offset: i64, crc: u32| {
            [&offset.to_be_bytes()[..], &length, &crc.to_be_bytes(), &content].concat()
        };
        let (lines, damages) =
            lines_of(&[message(0, crc), message(1, !crc), message(2, crc)].concat(), "message");
        assert_eq!(lines.iter().map(|line| line["crc_ok"] == true).collect::<Vec<_>>(), [true, false, true]);
        assert_eq!(damages, 1);
    }
}
