//! What a log can contain: every field of a record, compaction's leftovers, corruption and old formats.

use weir_client::TimestampType;
use weir_protocol::records::BatchBuilder;

use super::support::*;

#[tokio::test]
async fn every_field_of_a_record_is_delivered_in_every_codec() {
    for codec in Codec::ALL {
        let cluster = cluster(1, 1);
        cluster.move_leader(TOPIC, 0, 0);
        let headers: [(&[u8], _); 3] = [(b"a", Some(b"1".as_slice())), (b"a", None), (b"", Some(b""))];
        let mut created = BatchBuilder::new(codec);
        created.append(2000, Some(b"key"), None, &headers).unwrap();
        created.append(1000, Some(b""), Some(b""), &[]).unwrap();
        cluster.append(TOPIC, 0, created.build().unwrap());
        cluster.append(TOPIC, 0, builder(codec, [b"value"]).log_append_time(5000).build().unwrap());
        let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
        for (offset, timestamp, key, value, headers) in [
            (0, (2000, TimestampType::CreateTime), Some(b"key".as_slice()), None, headers.as_slice()),
            (1, (1000, TimestampType::CreateTime), Some(b""), Some(b"".as_slice()), &[]),
            (2, (5000, TimestampType::LogAppendTime), None, Some(b"value"), &[]),
        ] {
            let record = recv(&mut consumer).await.unwrap();
            for record in [record.detach(), record] {
                assert_eq!((record.topic(), record.partition(), record.offset()), (TOPIC, 0, offset));
                assert_eq!((record.timestamp_ms(), record.timestamp_type()), timestamp);
                assert_eq!((record.key(), record.value(), record.leader_epoch()), (key, value, Some(1)));
                assert_eq!(
                    record.headers().map(|header| (header.key, header.value)).collect::<Vec<_>>(),
                    headers
                );
            }
        }
        finish(consumer).await;
    }
}

#[tokio::test]
async fn an_lz4_batch_without_a_content_size_costs_no_multiple_of_its_size() {
    let cluster = cluster(1, 1);
    let values =
        (0..800).map(|offset| Data { is_random: offset % 2 == 0, ..Data::new(1, 10_000) }.value(0, offset));
    let bytes = batch(Codec::Lz4, values);
    assert!((4_000_000..5_000_000).contains(&bytes.len()));
    cluster.append(TOPIC, 0, bytes);
    read_everything(&cluster, config(&cluster, 6 * MIB)).await;
}

#[tokio::test]
async fn a_trailing_partial_batch_is_fetched_again() {
    let cluster = cluster(1, 2);
    Data::new(2, 50).fill(&cluster, 3);
    let batch_bytes = Data::new(2, 50).next_batch(&cluster, 0).len();
    for extra_bytes in [1, 11, 12, 16, 17, 60, 61, 62, batch_bytes - 1] {
        read_everything(&cluster, config(&cluster, MIB).max_partition_fetch_bytes(batch_bytes + extra_bytes))
            .await;
    }
}

#[tokio::test]
async fn compaction_gaps_and_empty_batches_are_skipped() {
    for codec in Codec::ALL {
        let cluster = cluster(1, 1);
        // A batch keeps its first and last offset when compaction removes its records.
        let compacted = |base_offset: i64, deltas: &[i32]| {
            let mut kept = BatchBuilder::new(codec);
            for delta in deltas {
                let value = Data::new(1, 20).value(0, base_offset + i64::from(*delta));
                kept.append_at(*delta, 0, None, Some(&value), &[]).unwrap();
            }
            cluster.partition(TOPIC, 0, |log| {
                log.end_offset = base_offset;
                log.append(reseal(kept.build().unwrap(), |header| header.last_offset_delta = 9));
            });
        };
        compacted(5, &[2, 4]);
        compacted(15, &[]);
        compacted(100, &[0, 9]);
        compacted(110, &[3]);
        compacted(200, &[]);
        for fetch_bytes in [1, MIB] {
            let config = config(&cluster, 4 * MIB).max_partition_fetch_bytes(fetch_bytes);
            let mut consumer = assigned(&cluster, config).await;
            assert_eq!(offsets(&mut consumer, 5).await, [7, 9, 100, 109, 113], "{codec:?}");
            reach_position(&mut consumer, 0, 210).await;
            consumer.seek(&tp(0), 10).unwrap();
            assert_eq!(offsets(&mut consumer, 1).await, [100]);
            finish(consumer).await;
        }
    }
}

/// Checks that the invalid batch `bytes`, at offsets 10 to 19 of one partition, causes exactly one error and that the
/// consumer can seek past it. Returns the error's reason.
async fn reason_for(bytes: impl Fn(&Cluster) -> Vec<u8>) -> String {
    let cluster = cluster(1, 2);
    Data::new(10, 100).fill(&cluster, 1);
    let bytes = bytes(&cluster);
    cluster.partition(TOPIC, 0, |log| log.append_raw(bytes, 10));
    Data::new(10, 100).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
    let mut progress = Progress::default();
    let error = progress.read_to_error(&mut consumer).await;
    let Error::UnreadableBatch { partition, base_offset: 10, reason, .. } = error else { panic!("{error}") };
    assert_eq!((partition, progress.of(0)), (tp(0), 10));
    Data::new(10, 100).append(&cluster, 1, 1);
    progress.read_until(&mut consumer, |read| read.of(1) == 30).await;
    assert_quiet(&mut consumer).await;
    progress.seek(&consumer, 0, 20);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
    reason
}

#[tokio::test]
async fn a_batch_with_a_wrong_checksum_is_reported_and_none_of_it_is_delivered() {
    for data in [Data::new(10, 100), Data::new(10, 100).codec(Codec::Zstd), Data::new(10, 100 * KIB)] {
        let reason = reason_for(|cluster| {
            let mut bytes = data.next_batch(cluster, 0);
            let near_end = bytes.len() - 3;
            bytes[near_end] ^= 1;
            bytes
        })
        .await;
        assert!(reason.contains("CRC") || reason.contains("checksum"), "{reason}");
    }
}

#[tokio::test]
async fn a_message_format_before_v2_is_reported() {
    for (magic, value_bytes) in [(0, 1), (1, 1), (1, 200)] {
        let reason = reason_for(|_| {
            // Build a message in the old format: checksum, magic, attributes, the timestamp of v1, a null key and the value.
            let mut message = vec![0, 0, 0, 0, magic, 0];
            message.extend(vec![0; 8 * usize::from(magic)]);
            message.extend([-1, value_bytes].into_iter().flat_map(i32::to_be_bytes));
            message.extend(vec![b'v'; value_bytes as usize]);
            [[0; 8].as_slice(), &(message.len() as i32).to_be_bytes(), &message].concat()
        })
        .await;
        assert!(reason.contains("format") || reason.contains("magic"), "{reason}");
    }
}

#[tokio::test]
async fn a_truncated_compressed_stream_is_reported() {
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        reason_for(|cluster| {
            reseal(Data::new(10, 1000).codec(codec).random().next_batch(cluster, 0)[..200].to_vec(), |_| ())
        })
        .await;
    }
}
