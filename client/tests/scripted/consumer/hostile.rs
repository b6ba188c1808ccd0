//! Tests that the consumer does not trust sizes that a peer or a batch declares, and names the protocol of a peer that does
//! not speak Kafka.

use weir_protocol::messages::FetchableTopicResponse;
use weir_protocol::records::HEADER_SIZE_BYTES;
use weir_protocol::wire::put_varint;

use super::support::*;

const TLS_ALERT: &[u8] = b"\x15\x03\x03\x00\x02\x02\x50";
const HTTP_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\r\n";

#[tokio::test]
async fn a_foreign_protocol_or_an_absurd_size_fails_the_connect_with_its_cause() {
    for (bytes, cause) in [
        (TLS_ALERT, "TLS"),
        (HTTP_RESPONSE, "HTTP"),
        (b"\x7f\xff\xff\xff", "2147483647"),
        (b"\xff\xff\xff\xfe", "-2"),
        (b"\0\0\0\0", "size is 0"),
    ] {
        let cluster = Cluster::start(1);
        cluster.intercept(ApiKey::ApiVersions, |_| Action::Raw(bytes.to_vec()));
        let error = Consumer::connect(config(&cluster, MIB)).await.unwrap_err();
        assert!(matches!(error, Error::Protocol { .. }), "{error}");
        assert!(
            error.to_string().contains(cause) && error.to_string().contains(&cluster.bootstrap()),
            "{error}"
        );
    }
}

/// Consumes all partitions to their end. The consumer may report invalid responses, but they must not stop a partition.
async fn read_despite_protocol_errors(cluster: &Cluster) {
    let config = with(config(cluster, MIB), &[("request.timeout.ms", "500")]);
    let mut consumer = assigned(cluster, config).await;
    let mut progress = Progress::default();
    while progress.0.values().sum::<i64>() < end_offsets(cluster).iter().sum() {
        match recv(&mut consumer).await {
            Ok(record) => progress.accept(&[record]),
            Err(error) => assert!(matches!(error, Error::Protocol { .. }), "{error}"),
        }
    }
    finish(consumer).await;
}

#[tokio::test]
async fn garbage_in_place_of_a_fetch_response_only_costs_the_connection() {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 1);
    for bytes in
        [TLS_ALERT, HTTP_RESPONSE, b"\x7f\xff\xff\xff", b"\xff\xff\xff\xfe", b"\0\0\0\x05\x7f\0\0\0\0"]
    {
        cluster.intercept_once(ApiKey::Fetch, |_| Action::Raw(bytes.to_vec()));
    }
    for filler in [0x7f, 0xff] {
        cluster.intercept_once(ApiKey::Fetch, move |_| {
            Action::Respond([vec![0; 10], vec![filler; 100]].concat())
        });
    }
    read_despite_protocol_errors(&cluster).await;
}

#[tokio::test]
async fn partitions_that_were_not_requested_or_appear_twice_are_not_delivered() {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 2);
    cluster.intercept_once(ApiKey::Fetch, |request| {
        request.edit(|response: &mut FetchResponse| {
            let topic = response.responses[0].clone();
            let mut other_partition = topic.clone();
            other_partition.partitions[0].partition_index = 7;
            let other_topic = FetchableTopicResponse { topic: "other".to_owned(), ..topic.clone() };
            response.responses = vec![other_topic, other_partition, topic.clone(), topic];
        })
    });
    Data::new(1, 900 * KIB / 2).fill(&cluster, 2);
    read_despite_protocol_errors(&cluster).await;
}

#[tokio::test]
async fn an_announced_frame_costs_nothing_until_its_bytes_arrive() {
    let cluster = cluster(1, 1);
    cluster.intercept(ApiKey::Fetch, |request| {
        Action::Raw([request.response_header(100_000_000), vec![0]].concat())
    });
    let mut consumer = assigned(&cluster, config(&cluster, 200 * MIB)).await;
    wait_until("a fetch is sent", || cluster.count(ApiKey::Fetch) > 0).await;
    assert_quiet(&mut consumer).await;
    assert!(consumer.memory_pool().metrics().peak_bytes <= 64 * KIB);
    finish(consumer).await;
}

#[tokio::test]
async fn a_control_response_beyond_its_own_limit_is_a_typed_error() {
    let cluster = cluster(1, 5000);
    let consumer =
        Consumer::connect(with(config(&cluster, MIB), &[("control.memory", "64KiB")])).await.unwrap();
    let error = consumer.partitions_for(TOPIC).await.unwrap_err();
    assert!(matches!(error, Error::ResponseTooLarge { api: "Metadata", .. }), "{error}");
    assert_eq!(consumer.memory_pool().metrics().peak_bytes, 0);
    finish(consumer).await;
}

/// Builds a batch of one offset that has the given `body` and a valid CRC.
fn forged(codec: Codec, body: &[u8]) -> Vec<u8> {
    let header = &batch(codec, [b""])[..HEADER_SIZE_BYTES];
    reseal([header, body].concat(), |_| ())
}

/// A zstd frame with the given header and one raw block.
fn zstd_frame(header: &[u8], block: &[u8]) -> Vec<u8> {
    let block_header = (((block.len() as u32) << 3) | 1).to_le_bytes();
    [b"\x28\xb5\x2f\xfd", header, &block_header[..3], block].concat()
}

fn varints(values: &[i32]) -> Vec<u8> {
    let mut bytes = Vec::new();
    values.iter().for_each(|value| put_varint(&mut bytes, *value));
    bytes
}

#[tokio::test]
async fn sizes_declared_inside_a_batch_are_never_allocated() {
    // The fields of each forged record are its size, attributes, timestamp, offset, key size, value size and header count.
    let huge_record = varints(&[i32::MAX, 0, 0, 0, -1, 0, 0]);
    let huge_value = varints(&[10, 0, 0, 0, -1, i32::MAX, 0]);
    let many_headers = varints(&[10, 0, 0, 0, -1, 0, i32::MAX]);
    let negative_size = varints(&[-5, 0, 0, 0, -1, 0, 0]);
    let mut batches = Vec::new();
    for record in [&huge_record, &huge_value, &many_headers, &negative_size] {
        batches.push(forged(Codec::None, record));
        batches.push(forged(Codec::Zstd, &zstd_frame(b"\x00\x00", record)));
    }
    let xerial_header = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
    batches.extend([
        // These zstd frames declare a content size of 1 TiB and a window of 2 GiB.
        forged(Codec::Zstd, &zstd_frame(&[b"\xe0".as_slice(), &(1u64 << 40).to_le_bytes()].concat(), b"")),
        forged(Codec::Zstd, &zstd_frame(b"\x00\xa8", b"\x7e")),
        // The first two Snappy bodies declare a decompressed size of 4 GiB, one raw and one in Java's framing. The third
        // declares a block of 2 GiB.
        forged(Codec::Snappy, b"\xff\xff\xff\xff\x0f\x00\x7e"),
        forged(
            Codec::Snappy,
            &[xerial_header.as_slice(), b"\0\0\0\x07\xff\xff\xff\xff\x0f\x00\x7e"].concat(),
        ),
        forged(Codec::Snappy, &[xerial_header.as_slice(), b"\x7f\xff\xff\xff\x01\x00\x7e"].concat()),
        forged(Codec::Lz4, b"\x04\x22\x4d\x18\x60\x40\x82\xff\xff\xff\x7f\x00"),
        // This batch is an empty gzip stream whose trailer declares a size of 4 GiB.
        forged(Codec::Gzip, b"\x1f\x8b\x08\0\0\0\0\0\0\0\x03\0\0\0\0\0\xff\xff\xff\xff"),
        reseal(forged(Codec::None, b""), |header| header.record_count = i32::MAX),
        reseal(forged(Codec::None, b""), |header| header.record_count = -1),
        reseal(forged(Codec::None, b"\0"), |header| header.attributes = 7),
    ]);
    let cluster = cluster(1, 1);
    let count = batches.len() as i64;
    batches.into_iter().for_each(|bytes| _ = cluster.partition(TOPIC, 0, |log| log.append_raw(bytes, 1)));
    Data::new(1, 100).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
    for offset in 0..count {
        match recv(&mut consumer).await.map(|record| record.offset()) {
            Err(Error::UnreadableBatch { base_offset, .. } | Error::RecordTooLarge { base_offset, .. }) => {
                assert_eq!(base_offset, offset);
            }
            other => panic!("batch {offset}: {other:?}"),
        }
        consumer.seek(&tp(0), offset + 1).unwrap();
    }
    assert_eq!(offsets(&mut consumer, 1).await, [count]);
    finish(consumer).await;
}

#[tokio::test]
async fn a_batch_with_an_impossible_length_is_reported() {
    for length in [-1, 0, 20, i32::MIN] {
        let cluster = cluster(1, 1);
        let mut bytes = Data::new(1, 100).next_batch(&cluster, 0);
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        cluster.partition(TOPIC, 0, |log| log.append_raw(bytes, 1));
        let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
        let error = Progress::default().read_to_error(&mut consumer).await;
        assert!(matches!(error, Error::UnreadableBatch { .. }), "{length}: {error}");
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_first_batch_that_never_arrives_whole_is_reported_instead_of_fetched_forever() {
    for length in [10_000, i32::MAX - 12] {
        let cluster = cluster(1, 1);
        let mut bytes = Data::new(1, 100).next_batch(&cluster, 0);
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        cluster.partition(TOPIC, 0, |log| log.append_raw(bytes, 1));
        let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
        let error = Progress::default().read_to_error(&mut consumer).await;
        assert!(
            matches!(error, Error::UnreadableBatch { .. } | Error::RecordTooLarge { .. }),
            "{length}: {error}"
        );
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_small_batch_that_declares_a_large_window_is_read_in_a_small_budget() {
    let cluster = cluster(1, 1);
    let body = |cluster: &Cluster| Data::new(1, 1000).next_batch(cluster, 0).split_off(HEADER_SIZE_BYTES);
    // Java streams zstd without a content size, with a window of 2 MiB at its default level and 128 MiB at the highest.
    for window in [b"\x00\x58", b"\x00\x88"] {
        cluster.append(TOPIC, 0, forged(Codec::Zstd, &zstd_frame(window, &body(&cluster))));
    }
    // This LZ4 frame declares blocks of up to 4 MiB, as franz-go writes them.
    let records = body(&cluster);
    let stored_size = (records.len() as u32 | (1 << 31)).to_le_bytes();
    let frame = [b"\x04\x22\x4d\x18\x60\x70\x73".as_slice(), &stored_size, &records, &[0; 4]].concat();
    cluster.append(TOPIC, 0, forged(Codec::Lz4, &frame));
    read_everything(&cluster, config(&cluster, MIB)).await;
}
