//! Records and batches that are large compared with `buffer.memory`: they are delivered if they can fit, and reported once
//! if they cannot.

use super::support::*;

/// Reads one large record between small ones, while two other partitions have a backlog.
async fn read_large_record(data: Data, configure: impl Fn(&Cluster) -> ConsumerConfig) {
    println!("{data:?}");
    let cluster = cluster(2, 3);
    Data::new(10, 10_000).fill(&cluster, 5);
    data.append(&cluster, 0, 1);
    Data::new(10, 10_000).fill(&cluster, 20);
    read_everything(&cluster, configure(&cluster)).await;
}

#[tokio::test]
async fn a_record_of_a_third_of_the_budget_is_delivered_in_every_codec() {
    for budget in [MIB, 3 * MIB, 16 * MIB] {
        for codec in Codec::ALL {
            let data = Data::new(1, budget / 3).codec(codec);
            read_large_record(data, |cluster| config(cluster, budget)).await;
            read_large_record(data.random(), |cluster| config(cluster, budget)).await;
        }
    }
}

fn default_budget(cluster: &Cluster) -> ConsumerConfig {
    ConsumerConfig::new(cluster.bootstrap()).auto_offset_reset(OffsetReset::Earliest)
}

#[tokio::test]
async fn a_compressible_record_of_79_mib_is_delivered_at_the_default_in_every_codec() {
    for codec in Codec::ALL {
        read_large_record(Data::new(1, 79 * MIB).codec(codec), default_budget).await;
    }
}

#[tokio::test]
async fn a_random_record_of_79_mib_is_delivered_at_the_default_in_every_codec() {
    for codec in Codec::ALL {
        read_large_record(Data::new(1, 79 * MIB).codec(codec).random(), default_budget).await;
    }
}

#[tokio::test]
async fn a_batch_that_expands_far_beyond_the_budget_is_delivered_record_by_record() {
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let cluster = cluster(1, 2);
        // Snappy gets fewer records, because it compresses by a factor of at most 21.
        Data::new(if codec == Codec::Snappy { 400 } else { 640 }, 100 * KIB)
            .codec(codec)
            .append(&cluster, 0, 1);
        Data::new(10, 1000).codec(codec).fill(&cluster, 3);
        read_everything(&cluster, config(&cluster, 4 * MIB)).await;
    }
}

#[tokio::test]
async fn a_batch_above_the_fetch_limits_is_delivered() {
    let cluster = cluster(1, 10);
    Data::new(3, 100 * KIB).fill(&cluster, 3);
    let config = config(&cluster, 2 * MIB).fetch_max_bytes(64 * KIB).max_partition_fetch_bytes(KIB);
    read_everything(&cluster, config).await;
}

#[tokio::test]
async fn large_records_on_several_brokers_take_turns() {
    for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
        let cluster = cluster(4, 4);
        Data::new(1, 5 * MIB).codec(codec).fill(&cluster, 1);
        Data::new(1, 2 * MIB).codec(codec).random().fill(&cluster, 2);
        read_everything(&cluster, config(&cluster, 8 * MIB)).await;
    }
}

#[tokio::test]
async fn a_large_record_waits_for_held_records_instead_of_failing() {
    for codec in [Codec::None, Codec::Lz4] {
        let cluster = cluster(1, 1);
        Data::new(1, 2 * MIB + MIB / 2).codec(codec).fill(&cluster, 2);
        let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
        let mut progress = Progress::default();
        let (held, _) = progress.hold_all(&mut consumer).await;
        assert_eq!(held.len(), 1);
        drop(held);
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_record_that_cannot_fit_is_reported_once_with_a_budget_that_suffices() {
    let oversized = Codec::ALL.map(|codec| Data::new(1, 3 * MIB).codec(codec));
    for data in oversized.into_iter().flat_map(|data| [data, data.random()]) {
        println!("{data:?}");
        let cluster = cluster(1, 3);
        Data::new(10, 1000).fill(&cluster, 1);
        data.append(&cluster, 1, 1);
        Data::new(10, 1000).fill(&cluster, 1);
        let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB)).await;
        let mut progress = Progress::default();
        let error = progress.read_to_error(&mut consumer).await;
        let Error::RecordTooLarge {
            ref partition, base_offset, last_offset, needed_bytes, limit_bytes, ..
        } = error
        else {
            panic!("{error}");
        };
        assert_eq!((partition, base_offset, last_offset, limit_bytes), (&tp(1), 10, 10, 2 * MIB));
        assert_eq!(progress.of(1), 10, "the records before it come first");
        assert!((3 * MIB..=9 * MIB).contains(&needed_bytes), "{error}");

        let fetched = fetched_bytes(&cluster);
        Data::new(10, 1000).fill(&cluster, 1);
        progress.read_until(&mut consumer, |read| read.of(0) == 30 && read.of(2) == 30).await;
        assert_quiet(&mut consumer).await;
        assert!(fetched_bytes(&cluster) - fetched < MIB, "the record was fetched again");
        assert_eq!(consumer.position(&tp(1)).await.unwrap(), 10);

        progress.seek(&consumer, 1, last_offset + 1);
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
        read_everything(&cluster, config(&cluster, needed_bytes)).await;
    }
}

#[tokio::test]
async fn the_records_around_an_oversized_one_in_a_compressed_batch_can_be_read() {
    let cluster = cluster(1, 1);
    let size = |offset| if offset == 2 { 8 * MIB } else { 100 };
    cluster.append(
        TOPIC,
        0,
        batch(Codec::Lz4, (0..5).map(|offset| Data::new(1, size(offset)).value(0, offset))),
    );
    let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB)).await;
    let mut progress = Progress::default();
    let error = progress.read_to_error(&mut consumer).await;
    assert!(matches!(error, Error::RecordTooLarge { base_offset: 2, .. }), "{error}");
    assert_eq!(progress.of(0), 2);
    progress.seek(&consumer, 0, 3);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn every_size_near_the_budget_is_either_delivered_or_reported() {
    for codec in Codec::ALL {
        let cluster = cluster(1, 1);
        for value_bytes in (256 * KIB..1100 * KIB).step_by(61 * KIB) {
            Data::new(1, value_bytes).codec(codec).append(&cluster, 0, 1);
            Data::new(1, value_bytes).codec(codec).random().append(&cluster, 0, 1);
        }
        let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
        let mut progress = Progress::default();
        while progress.of(0) < end_offsets(&cluster)[0] {
            match recv(&mut consumer).await {
                Ok(record) => progress.accept(&[record]),
                Err(Error::RecordTooLarge { base_offset, needed_bytes, .. }) if needed_bytes > MIB => {
                    assert_eq!(base_offset, progress.of(0));
                    progress.seek(&consumer, 0, base_offset + 1);
                }
                Err(error) => panic!("{codec:?}: {error}"),
            }
        }
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_seek_withdraws_an_error_that_has_not_been_returned() {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 1);
    Data::new(1, 2 * MIB).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    wait_until("the record is fetched", || fetched_bytes(&cluster) > 2 * MIB).await;
    prefetch(&cluster, &consumer).await;
    let mut progress = Progress::default();
    progress.read_until(&mut consumer, |read| read.of(0) == 10).await;
    progress.seek(&consumer, 0, 0);
    let error = progress.read_to_error(&mut consumer).await;
    assert!(matches!(error, Error::RecordTooLarge { .. }) && progress.of(0) == 10, "{error} at {progress:?}");
    finish(consumer).await;
}

#[tokio::test]
async fn another_codecs_state_does_not_keep_a_large_record_from_fitting() {
    let cluster = cluster(1, 1);
    Data::new(1, 100).codec(Codec::Zstd).fill(&cluster, 1);
    Data::new(1, 15 * MIB).codec(Codec::Lz4).fill(&cluster, 1);
    read_everything(&cluster, config(&cluster, 16 * MIB)).await;
}
