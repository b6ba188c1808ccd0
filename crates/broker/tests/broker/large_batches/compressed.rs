//! Compressed batches: recompression, zstd windows, timestamp lookups and the limits on decompressed size.

use std::io::Write;

use weir_protocol::messages::k02_list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use weir_protocol::records::MIN_BATCH_LENGTH;

use super::*;

fn noise(length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    fastrand::Rng::with_seed(length).fill(&mut bytes);
    bytes
}

/// Builds a batch of `values` whose records have the timestamps 100, 101 and so on.
fn batch_of(codec: Codec, values: &[&[u8]]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(codec);
    for (timestamp, value) in (100..).zip(values) {
        builder.append(timestamp, None, Some(value), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// A zstd batch that declares a window of 128 MiB, as Java's level 22 does.
fn wide_zstd(values: &[&[u8]]) -> Vec<u8> {
    let plain = batch_of(Codec::None, values);
    let mut encoder = zstd::Encoder::new(plain[..HEADER_SIZE_BYTES].to_vec(), 3).unwrap();
    encoder.window_log(27).unwrap();
    encoder.write_all(&plain[HEADER_SIZE_BYTES..]).unwrap();
    let bytes = encoder.finish().unwrap();
    with_header(&bytes, |header| {
        header.set_compression(Codec::Zstd);
        header.batch_length = MIN_BATCH_LENGTH + (bytes.len() - HEADER_SIZE_BYTES) as i32;
    })
}

fn offset_at(client: &mut Client, topic: &str, timestamp: i64) -> Result<i64, ErrorCode> {
    let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic.to_string(), partitions, ..Default::default() }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    let found = client.call(&request, 7).topics.remove(0).partitions.remove(0);
    if found.error_code == ErrorCode::NONE { Ok(found.offset) } else { Err(found.error_code) }
}

#[test]
fn every_codec_is_stored_recompressed_and_searched_at_every_size() {
    let server = start("");
    let mut client = server.client();
    // The sizes cover each way to process a batch: in place, in memory, spooled to disk, and in memory with an output that
    // must be spooled.
    for value in [noise(100), noise(200_000), noise(1_300_000), vec![0; 5 << 20]] {
        let values = [&b"first"[..], &value, b"last"];
        let plain = batch_of(Codec::None, &values);
        for codec in Codec::ALL {
            let sent = batch_of(codec, &values);
            let other = if codec == Codec::None { "uncompressed" } else { codec.name() };
            for (number, (compression, batch, stored_codec, expected)) in [
                ("producer", &sent, codec, Some(&sent)),
                ("uncompressed", &sent, Codec::None, Some(&plain)),
                (other, &plain, codec, None),
            ]
            .into_iter()
            .enumerate()
            {
                let topic = format!("{codec}-{}-{number}", value.len());
                client.create(&[(&topic, 1, &[("compression.type", compression)])]);
                client.produce_batch(&topic, 0, batch.clone());
                let (header, body) = stored(&server, &topic).remove(0);
                assert_eq!(header.compression(), Ok(stored_codec), "{topic}");
                assert!(expected.is_none_or(|batch| batch[HEADER_SIZE_BYTES..] == body), "{topic}");
                assert_eq!(offset_at(&mut client, &topic, 102), Ok(2), "{topic}");
            }
        }
    }
    server.assert_at_rest();
}

#[test]
fn a_spooled_batch_is_renumbered_and_its_retry_is_deduplicated() {
    let server = start("");
    let mut client = server.client();
    client.create(&[("t", 1, &[])]);
    let mut builder = BatchBuilder::new(Codec::Lz4).producer(7, 0, 0);
    builder.append_at(0, 100, None, Some(&noise(1_300_000)), &[]).unwrap();
    builder.append_at(5, 101, None, None, &[]).unwrap();
    let batch = with_header(&builder.build().unwrap(), |header| header.last_offset_delta = 1);
    for _ in 0..2 {
        assert_eq!(client.produce_batch("t", 0, batch.clone()).base_offset, 0);
    }
    assert_eq!((stored(&server, "t").len(), offset_at(&mut client, "t", 101)), (1, Ok(1)));
}

#[test]
fn zstd_is_refused_only_when_its_matches_reach_beyond_the_budget() {
    let mut server = start("");
    let mut client = server.client();
    let (noise, zeros) = (noise(20_000), vec![0; 70 << 20]);
    for (topic, gap_bytes, last) in
        [("tiny", 0, &noise[..]), ("near", zeros.len(), b"x"), ("far", 11 << 20, &noise)]
    {
        client.create(&[(topic, 1, &[])]);
        client.produce_batch(topic, 0, wide_zstd(&[&noise, &zeros[..gap_bytes], last]));
        assert_eq!(offset_at(&mut client, topic, 102), Ok(2), "{topic}");
    }
    client.create(&[("t", 1, &[])]);
    let too_far = wide_zstd(&[&noise, &zeros, &noise]);
    let response = produce_once(&mut client, "t", &too_far);
    assert_eq!(response.error_code, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
    assert!(response.error_message.unwrap().contains("memory.budget.bytes"));
    assert_eq!(server.limit_reached("memory.budget.bytes"), 1);

    let budget = |size| format!("log.retention.ms=-1\nmemory.budget.bytes={size}");
    server.restart_with(&budget("512MiB"));
    assert_eq!(server.client().produce_batch("t", 0, too_far).base_offset, 0);
    server.restart_with(&budget("64MiB"));
    assert_eq!(offset_at(&mut server.client(), "t", 102), Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE));
}

#[test]
fn records_batches_and_recompressed_batches_have_separate_limits() {
    let server = start("max.decompressed.batch.bytes=3000000");
    let mut client = server.client();
    client.create(&[
        ("record", 1, &[("max.decompressed.message.bytes", "2000")]),
        ("plain", 1, &[("compression.type", "uncompressed"), ("max.message.bytes", "2000000")]),
    ]);
    let batch = |count, bytes| batch_of(Codec::Zstd, &vec![&vec![0; bytes][..]; count]);
    client.produce_batch("record", 0, batch(10, 500));
    for (topic, batch, code, property) in [
        ("record", batch(1, 2001), ErrorCode::INVALID_RECORD, "max.decompressed.message.bytes = 2000"),
        ("record", batch(3000, 1000), ErrorCode::MESSAGE_TOO_LARGE, "max.decompressed.batch.bytes = 3000000"),
        ("plain", batch(2000, 1000), ErrorCode::MESSAGE_TOO_LARGE, "max.message.bytes = 2000000"),
    ] {
        let response = produce_once(&mut client, topic, &batch);
        assert_eq!(response.error_code, code, "{response:?}");
        assert!(response.error_message.unwrap().contains(property), "{property}");
    }
    assert_eq!(server.limit_reached("max.decompressed.batch.bytes"), 1);
    assert_eq!((stored(&server, "record").len(), stored(&server, "plain").len()), (1, 0));
}
