//! Tests of producing several large batches at once: how the broker accepts, timestamps, corrects or refuses them, and that
//! the log holds what was sent.

mod compressed;
mod spool;

use std::io::IoSlice;

use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k00_produce::{PartitionProduceResponse, ProduceRequest};
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, HEADER_SIZE_BYTES, crc_of};

use crate::support::{self, Client, Running, produce_request};

/// The number of requests sent before the first response is read, so that some have fully arrived by the time the broker
/// reads them.
const AT_ONCE: usize = 8;

fn start(properties: &str) -> Running {
    Running::start(&format!(
        "memory.budget.bytes=64MiB\nmessage.max.bytes=300MiB\nhttp.listener=127.0.0.1:0\n{properties}"
    ))
}

fn produce_once(client: &mut Client, topic: &str, batch: &[u8]) -> PartitionProduceResponse {
    client
        .call(&produce_request(topic, 0, batch.to_vec()), 9)
        .responses
        .remove(0)
        .partition_responses
        .remove(0)
}

/// Builds an uncompressed batch of 300 records, each with a value of `value_bytes` bytes.
fn batch(value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Codec::None);
    for n in 0..300 {
        builder.append(1_700_000_000_000 + n, Some(b"key"), Some(&vec![n as u8; value_bytes]), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// Returns the batch with its header modified by `change`, and with a matching CRC.
fn with_header(bytes: &[u8], change: impl FnOnce(&mut BatchHeader)) -> Vec<u8> {
    let (header, body) = bytes.split_first_chunk::<HEADER_SIZE_BYTES>().unwrap();
    let mut header = BatchHeader::parse(header).unwrap();
    change(&mut header);
    header.crc = crc_of(&header, &[IoSlice::new(body)]);
    [&header.to_bytes()[..], body].concat()
}

/// Produces the same batch several times, and returns all the responses.
fn produce(client: &mut Client, topic: &str, batch: &[u8]) -> Vec<PartitionProduceResponse> {
    let request = produce_request(topic, 0, batch.to_vec());
    for _ in 0..AT_ONCE {
        client.send_only(&request, 9);
    }
    let response = |n| {
        let mut response = match n {
            0 => client.read_response::<ProduceRequest>(9),
            _ => client.receive::<ProduceRequest>(9).unwrap(),
        };
        response.responses.remove(0).partition_responses.remove(0)
    };
    (0..AT_ONCE).map(response).collect()
}

/// The batches in the only segment of a topic's partition, each with its right CRC.
fn stored(server: &Running, topic: &str) -> Vec<(BatchHeader, Vec<u8>)> {
    let file = server.log_dir().join(format!("{topic}-0/00000000000000000000.log"));
    let bytes = std::fs::read(file).unwrap();
    let mut rest = &bytes[..];
    let mut batches = Vec::new();
    while let Some((head, _)) = rest.split_first_chunk::<HEADER_SIZE_BYTES>() {
        let header = BatchHeader::parse(head).unwrap();
        let (one, behind) = rest.split_at(header.size_bytes());
        let body = one[HEADER_SIZE_BYTES..].to_vec();
        assert_eq!(header.crc, crc_of(&header, &[IoSlice::new(&body)]));
        batches.push((header, body));
        rest = behind;
    }
    assert!(rest.is_empty(), "{} bytes behind the last batch", rest.len());
    batches
}

#[test]
fn large_batches_are_taken_stamped_corrected_and_refused() {
    assert_eq!(take_stamp_correct_and_refuse(batch(1000)), 0);
    assert_eq!(take_stamp_correct_and_refuse(batch(5000)), 5 * AT_ONCE as u64 + 1);
}

/// Returns the number of batches that were spooled.
fn take_stamp_correct_and_refuse(good: Vec<u8>) -> u64 {
    let server = start("");
    let mut client = server.client();
    client.create(&[
        ("taken", 1, &[]),
        ("stamped", 1, &[("message.timestamp.type", "LogAppendTime")]),
        ("corrected", 1, &[]),
        ("refused", 1, &[]),
    ]);
    let body = &good[HEADER_SIZE_BYTES..];

    let responses = produce(&mut client, "taken", &good);
    for (n, response) in responses.iter().enumerate() {
        assert_eq!(
            (response.error_code, response.base_offset),
            (ErrorCode::NONE, 300 * n as i64),
            "{response:?}"
        );
    }
    let batches = stored(&server, "taken");
    assert_eq!(batches.len(), responses.len());
    for (n, (header, stored)) in batches.iter().enumerate() {
        assert!(header.base_offset == 300 * n as i64 && stored == body);
    }

    let responses = produce(&mut client, "stamped", &good);
    for ((header, stored), response) in stored(&server, "stamped").iter().zip(&responses) {
        assert!(response.log_append_time_ms > 1_700_000_000_000 && stored == body);
        assert_eq!(header.max_timestamp, response.log_append_time_ms);
    }

    let late = with_header(&good, |header| header.max_timestamp += 1000);
    produce(&mut client, "corrected", &late);
    for (header, _) in stored(&server, "corrected") {
        assert_eq!(header.max_timestamp, 1_700_000_000_299);
    }

    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let miscounted = with_header(&good, |header| {
        header.record_count -= 1;
        header.last_offset_delta -= 1;
    });
    for (bad, code) in [(flipped, ErrorCode::CORRUPT_MESSAGE), (miscounted, ErrorCode::INVALID_RECORD)] {
        for response in produce(&mut client, "refused", &bad) {
            assert_eq!((response.error_code, response.base_offset), (code, -1), "{response:?}");
        }
        assert_eq!(stored(&server, "refused").len(), 0);
    }
    assert_eq!(client.produce_batch("refused", 0, good.clone()).base_offset, 0);

    server.assert_at_rest();
    assert_eq!(server.metric("weir_spool_files"), 0);
    server.metric("weir_spool_batches_total")
}
