//! A pause costs neither a second fetch of the same data nor a long poll.

use weir_client::MemoryLimit;

use super::support::*;

#[tokio::test]
async fn pausing_after_every_poll_fetches_nothing_twice() {
    for pauses_all in [true, false] {
        // The test topic's last partition gets no records, so a fetch for it alone is a long poll.
        let cluster = cluster(1, 7);
        let data = Data::new(10, 5000);
        (0..6).for_each(|partition| data.append(&cluster, partition, 60));
        let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB).max_poll_records(40)).await;
        let (mut progress, mut delivered) = (Progress::default(), 0);
        while (0..6).any(|partition| progress.of(partition) < 600) {
            delivered += value_bytes(&progress.poll(&mut consumer).await);
            consumer.pause(&tps(0..if pauses_all { 7 } else { 6 })).unwrap();
            assert!(consumer.poll(Duration::from_millis(5)).await.unwrap().is_empty());
            consumer.resume(&consumer.paused()).unwrap();
        }
        let fetched = fetched_bytes(&cluster);
        assert!(fetched <= delivered * 12 / 10 + 4 * MIB, "{fetched} bytes were fetched for {delivered}");
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_resumed_partition_does_not_wait_for_the_long_poll_of_an_idle_one() {
    let cluster = cluster(1, 2);
    Data::new(1, 100).append(&cluster, 0, 1);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    consumer.pause(&[tp(0)]).unwrap();
    let waits = || -> Vec<i32> {
        cluster
            .requests(ApiKey::Fetch)
            .iter()
            .map(|request| request.decode::<FetchRequest>().max_wait_ms)
            .collect()
    };
    // Each attempt starts a new, short pause. It is repeated because a slow machine may make one pause too long.
    poll_until(&mut consumer, "a fetch does not wait", |consumer| {
        consumer.resume(&[tp(0)]).unwrap();
        consumer.pause(&[tp(0)]).unwrap();
        waits().contains(&0)
    })
    .await;
    cluster.take_requests();
    poll_until(&mut consumer, "a long pause allows long polls", |_| waits().contains(&100)).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_long_pause_keeps_its_data_while_nothing_needs_the_memory() {
    let cluster = cluster(1, 2);
    Data::new(10, 10_000).append(&cluster, 0, 60);
    let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB)).await;
    prefetch(&cluster, &consumer).await;
    consumer.pause(&[tp(0)]).unwrap();
    let before = used(&consumer);
    assert!(consumer.poll(Duration::from_millis(4500)).await.unwrap().is_empty());
    assert!(used(&consumer) >= before);
    finish(consumer).await;
}

#[tokio::test]
async fn a_loop_that_resumes_and_pauses_before_each_poll_does_not_starve_the_others() {
    let cluster = cluster(1, 2);
    cluster.advertise(ApiKey::Fetch, 4..=13);
    Data::new(10, 10_000).append(&cluster, 0, 60);
    let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB)).await;
    prefetch(&cluster, &consumer).await;
    consumer.pause(&[tp(0)]).unwrap();
    Data::new(60, 10_000).append(&cluster, 1, 3);
    let (mut progress, start) = (Progress::default(), Instant::now());
    while progress.of(1) < 180 {
        assert!(start.elapsed() < TIMEOUT, "stuck at {progress:?}");
        consumer.resume(&[tp(0)]).unwrap();
        consumer.pause(&[tp(0)]).unwrap();
        progress.accept(&consumer.poll(BRIEF).await.unwrap());
    }
    consumer.resume(&[tp(0)]).unwrap();
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

/// Reads all records with only one partition resumed for each poll, as a merge by timestamp does. Returns the discarded bytes.
async fn read_in_rotation(cluster: &Cluster, pool: MemoryPool, records_per_poll: u32) -> u64 {
    let config = config(cluster, 100 * MIB).memory_pool(pool.clone()).max_poll_records(records_per_poll);
    let (mut consumer, ends) = (assigned(cluster, config).await, end_offsets(cluster));
    let (mut progress, all) = (Progress::default(), 0..ends.len() as i32);
    while let Some(next) =
        all.clone().filter(|it| progress.of(*it) < ends[0]).min_by_key(|it| progress.of(*it))
    {
        consumer.pause(&tps(all.clone())).unwrap();
        consumer.resume(&[tp(next)]).unwrap();
        progress.poll(&mut consumer).await;
    }
    finish(consumer).await;
    pool.metrics().discarded_bytes
}

#[tokio::test]
async fn paused_partitions_keep_more_than_the_prefetch_share_while_the_limit_is_free() {
    for codec in [Codec::None, Codec::Lz4] {
        let cluster = cluster(1, 10);
        Data::new(50, 10_000).codec(codec).random().fill(&cluster, 1);
        let pool = MemoryLimit::new(8 * MIB).unwrap().pool(8 * MIB).unwrap();
        assert_eq!(read_in_rotation(&cluster, pool, 5).await, 0);
    }
}

#[tokio::test]
async fn paused_partitions_that_exceed_the_limit_keep_their_next_records() {
    crate::warnings::record();
    let shapes = [(Codec::None, 1), (Codec::None, 25), (Codec::Lz4, 1), (Codec::Gzip, 1), (Codec::Gzip, 25)];
    futures_util::future::join_all(shapes.map(|(codec, batches)| {
        // All logs are filled before any consumer connects, because that blocks the thread.
        let cluster = cluster(1, 16);
        Data::new(50 / batches, 5000).codec(codec).random().fill(&cluster, batches);
        async move {
            let pool = MemoryLimit::new(4 * MIB).unwrap().pool(4 * MIB).unwrap();
            let (discarded, fetched) = (read_in_rotation(&cluster, pool, 1).await, fetched_bytes(&cluster));
            assert!(fetched < 3 * 16 * 250_000, "{codec:?}: {discarded} of {fetched} bytes");
            assert_eq!(discarded > 0, batches == 1, "{codec:?}: only a batch above its share is halved");
        }
    }))
    .await;
    crate::warnings::logged(&["a consumer's partitions take turns", "MiB would suffice"]).await;
}
