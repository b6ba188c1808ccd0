//! A pause costs neither a second fetch of the same data nor a long poll.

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
