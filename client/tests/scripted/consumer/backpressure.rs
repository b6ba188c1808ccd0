//! Tests that the consumer stops fetching when the application reads slowly, does not poll or keeps its records, however
//! large the backlog is.
//!
//! Other Kafka clients check their memory limit only before a fetch, per partition, or as a number of messages. They count
//! neither the raw responses nor the records that the application holds.

use super::support::*;

#[tokio::test]
async fn a_slow_reader_of_a_highly_compressed_backlog_stays_within_the_budget() {
    let cluster = cluster(3, 100);
    Data::new(2, 256 * KIB).codec(Codec::Zstd).fill(&cluster, 2);
    let mut consumer = assigned(&cluster, config(&cluster, 16 * MIB)).await;
    let mut progress = Progress::default();
    let records = progress.poll(&mut consumer).await;
    prefetch(&cluster, &consumer).await;
    assert!(value_bytes(&records) <= used(&consumer));
    drop(records);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn holding_every_record_stops_the_consumer_and_poll_says_why() {
    for codec in Codec::ALL {
        let cluster = cluster(2, 4);
        Data::new(20, 5000).codec(codec).fill(&cluster, 30);
        let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
        let mut progress = Progress::default();
        let (held, error) = progress.hold_all(&mut consumer).await;
        let Error::BudgetHeld { held_bytes, leases, limit_bytes, needed_bytes, .. } = error else {
            unreachable!()
        };
        assert!((value_bytes(&held)..=4 * MIB).contains(&held_bytes), "{codec:?}: {error}");
        assert!(
            value_bytes(&held) > MIB,
            "{codec:?}: only {} bytes could be held: {error}",
            value_bytes(&held)
        );
        assert!(leases > 0 && needed_bytes > 0 && limit_bytes == 4 * MIB, "{error}");
        assert_eq!(consumer.memory_pool().metrics().held_bytes, held_bytes);
        held.iter().for_each(verify);
        drop(held);
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn dropping_records_on_another_thread_wakes_a_waiting_poll() {
    let cluster = cluster(1, 1);
    Data::new(10, 10_000).fill(&cluster, 30);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let mut progress = Progress::default();
    let (held, _) = progress.hold_all(&mut consumer).await;
    let dropper = std::thread::spawn(move || {
        std::thread::sleep(2 * BRIEF);
        drop(held);
    });
    progress.read_to_end(&mut consumer, &cluster).await;
    dropper.join().unwrap();
    finish(consumer).await;
}

#[tokio::test]
async fn detached_records_are_outside_the_budget() {
    let cluster = cluster(1, 2);
    Data::new(10, 10_000).fill(&cluster, 20);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let (mut progress, mut copies) = (Progress::default(), Vec::new());
    while copies.len() < 400 {
        copies.extend(progress.poll(&mut consumer).await.iter().map(Record::detach));
    }
    finish(consumer).await;
    Progress::default().accept(&copies);
}

#[tokio::test]
async fn a_buffer_is_charged_until_its_last_record_is_dropped() {
    let cluster = cluster(1, 1);
    Data::new(2, 100 * KIB).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
    let pool = consumer.memory_pool().clone();
    let records = Progress::default().poll(&mut consumer).await;
    let clone = records[0].clone();
    consumer.close().await.unwrap();
    drop(records);
    assert!(pool.metrics().held_bytes >= 100 * KIB && pool.metrics().used_bytes >= 100 * KIB);
    verify(&clone);
    drop(clone);
    assert_released(&pool).await;
}

#[tokio::test]
async fn a_held_record_does_not_pin_its_response() {
    let cluster = cluster(1, 8);
    Data::new(10, 10_000).fill(&cluster, 8);
    let mut consumer = assigned(&cluster, config(&cluster, 32 * MIB)).await;
    let mut progress = Progress::default();
    let record = progress.poll(&mut consumer).await.swap_remove(0);
    progress.read_to_end(&mut consumer, &cluster).await;
    wait_until("only the record's buffer is in use", || used(&consumer) <= 512 * KIB).await;
    drop(record);
    finish(consumer).await;
}

#[tokio::test]
async fn a_consumer_that_never_polls_stops_fetching() {
    let cluster = cluster(3, 12);
    Data::new(5, 20_000).fill(&cluster, 30);
    let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB)).await;
    prefetch(&cluster, &consumer).await;
    // Fetched data that does not fit in `buffer.memory` waits in the sockets, at most one response per broker.
    assert!(fetched_bytes(&cluster) <= (1 + 3) * 2 * MIB, "{} bytes were fetched", fetched_bytes(&cluster));
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn the_budget_is_shared_by_all_partitions_and_bounds_each_request() {
    let cluster = cluster(3, 90);
    Data::new(2, 20_000).fill(&cluster, 5);
    let config = config(&cluster, 2 * MIB).fetch_max_bytes(1 << 30).max_partition_fetch_bytes(1 << 30);
    read_everything(&cluster, config).await;
    for request in cluster.requests(ApiKey::Fetch) {
        assert!(request.decode::<FetchRequest>().max_bytes as usize <= 2 * MIB);
    }
}

#[tokio::test]
async fn tiny_records_are_charged_for_their_overhead() {
    for codec in [Codec::None, Codec::Zstd] {
        let cluster = cluster(1, 1);
        let empty_values = std::sync::Arc::new(batch(codec, vec![b""; 20_000]));
        (0..20).for_each(|_| _ = cluster.append(TOPIC, 0, empty_values.clone()));
        let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB).max_poll_records(1_000_000)).await;
        let records = consumer.poll(TIMEOUT).await.unwrap();
        assert!(!records.is_empty());
        let handle_bytes = records.len() * size_of::<Record>();
        assert!(handle_bytes <= 2 * MIB, "{codec:?}: one poll returned {handle_bytes} bytes of handles");
        drop(records);
        finish(consumer).await;
    }
}

#[tokio::test]
async fn batches_of_one_tiny_record_are_all_delivered() {
    let cluster = cluster(1, 2);
    Data::new(1, 16).fill(&cluster, 20_000);
    read_everything(&cluster, config(&cluster, MIB)).await;
}

#[tokio::test]
async fn an_idle_consumer_gives_all_memory_back() {
    let cluster = cluster(3, 6);
    Codec::ALL.into_iter().for_each(|codec| Data::new(10, 10_000).codec(codec).fill(&cluster, 2));
    let mut consumer = assigned(&cluster, config(&cluster, 8 * MIB)).await;
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    poll_until(&mut consumer, "nothing is used or cached", |consumer| {
        let metrics = consumer.memory_pool().metrics();
        metrics.used_bytes + metrics.idle_bytes == 0
    })
    .await;
    finish(consumer).await;
}

#[tokio::test]
async fn waiting_for_memory_is_measured_and_is_not_a_request_timeout() {
    let cluster = cluster(4, 8);
    Data::new(10, 10_000).fill(&cluster, 10);
    let config = with(config(&cluster, MIB), &[("request.timeout.ms", "1000")]);
    let mut consumer = assigned(&cluster, config).await;
    let mut progress = Progress::default();
    let (held, _) = progress.hold_all(&mut consumer).await;
    // Traffic must stop for at least one observation interval. A late response can disturb one interval, but a consumer that
    // reconnects or fetches again while it waits disturbs all.
    let traffic = || (cluster.count(ApiKey::ApiVersions), fetched_bytes(&cluster));
    for windows in 1.. {
        prefetch(&cluster, &consumer).await;
        let before = traffic();
        tokio::time::sleep(Duration::from_millis(2500)).await;
        if traffic() == before {
            break;
        }
        assert!(windows < 5, "handshakes and fetched bytes went from {before:?} to {:?}", traffic());
    }
    drop(held);
    progress.read_to_end(&mut consumer, &cluster).await;
    assert!(consumer.memory_pool().metrics().depleted >= Duration::from_secs(2));
    finish(consumer).await;
}

#[tokio::test]
async fn prefetching_is_bounded_in_bytes_whatever_the_record_size() {
    for data in [Data::new(1000, 100), Data::new(1, 100_000), Data::new(1, MIB)] {
        let cluster = cluster(1, 4);
        data.fill(&cluster, 4 * MIB / (data.records * data.value_bytes));
        let consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
        wait_until("a quarter of the budget is prefetched", || used(&consumer) >= MIB).await;
        prefetch(&cluster, &consumer).await;
        assert!(fetched_bytes(&cluster) <= 2 * 4 * MIB, "{data:?}: {}", fetched_bytes(&cluster));
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_pool_full_of_compressed_batches_can_still_decompress_them() {
    for codec in Codec::ALL {
        let cluster = cluster(3, 12);
        Data::new(8, 4000).codec(codec).random().fill(&cluster, 15);
        let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB)).await;
        prefetch(&cluster, &consumer).await;
        Progress::default().read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn the_smallest_budget_reads_every_codec_and_a_smaller_one_is_refused() {
    let cluster = cluster(2, 4);
    Codec::ALL.into_iter().for_each(|codec| Data::new(16, 1000).codec(codec).random().fill(&cluster, 10));
    read_everything(&cluster, config(&cluster, MIB)).await;
    let error = Consumer::connect(config(&cluster, MIB - 1)).await.unwrap_err();
    assert!(matches!(error, Error::Config { name: "buffer.memory", .. }), "{error}");
    assert!(error.to_string().contains(&MIB.to_string()), "{error}");
    assert!(MemoryPool::new(MIB - 1).is_err());
}
