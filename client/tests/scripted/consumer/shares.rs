//! A consumer divides its memory among the partitions that have a backlog.

use weir_client::MemoryLimit;

use super::support::*;

/// Pauses each partition at its first records, as if its worker stayed busy, until all are paused.
async fn occupy_workers(consumer: &mut Consumer) -> Progress {
    let mut progress = Progress::default();
    while progress.0.len() < consumer.assignment().len() {
        let partitions = tps(progress.poll(consumer).await.iter().map(Record::partition));
        consumer.pause(&partitions).unwrap();
    }
    progress
}

/// The sizes that the fetches so far have asked their partitions for.
fn asked_sizes(cluster: &Cluster) -> Vec<usize> {
    let topics =
        cluster.requests(ApiKey::Fetch).into_iter().flat_map(|it| it.decode::<FetchRequest>().topics);
    topics.flat_map(|topic| topic.partitions).map(|it| it.partition_max_bytes as usize).collect()
}

#[tokio::test]
async fn every_paused_partition_gets_records_and_none_is_evicted() {
    for (brokers, is_burst) in [(1, false), (3, false), (1, true)] {
        let cluster = cluster(brokers, 24);
        let fill = || Data::new(4, 4000).fill(&cluster, 20);
        if !is_burst {
            fill();
        }
        let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB).max_poll_records(1)).await;
        if is_burst {
            poll_until(&mut consumer, "the logs' ends are known", |it| it.lag(&tp(23)) == Some(0)).await;
            fill();
        }
        occupy_workers(&mut consumer).await;
        assert_eq!(consumer.memory_pool().metrics().discarded_bytes, 0);
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_share_that_holds_the_configured_size_does_not_change_it() {
    let cluster = cluster(1, 12);
    Data::new(4, 4000).fill(&cluster, 5);
    read_everything(&cluster, config(&cluster, 100 * MIB)).await;
    assert!(asked_sizes(&cluster).iter().all(|size| *size == MIB));
}

#[tokio::test]
async fn uneven_batches_above_the_share_come_several_to_a_response_and_once() {
    let (cluster, mut rng) = (cluster(1, 100), weir_testkit::rng());
    let (batches, mut stored_bytes) = (600, 0);
    for number in 0..batches {
        let data = Data::new(1, rng.usize(12_000..24_000));
        data.append(&cluster, number % 100, 1);
        stored_bytes += data.value_bytes;
    }
    read_everything(&cluster, config(&cluster, 2 * MIB)).await;
    let (fetches, fetched_bytes) = (cluster.count(ApiKey::Fetch), fetched_bytes(&cluster));
    weir_testkit::assert_on_fixed_seeds!(fetches < batches as usize / 3, "{fetches} fetches");
    weir_testkit::assert_on_fixed_seeds!(
        fetched_bytes < stored_bytes / 4 * 5,
        "{fetched_bytes} bytes were fetched for {stored_bytes}"
    );
}

#[tokio::test]
async fn a_partition_that_is_read_at_once_outgrows_the_share_of_paused_ones() {
    let cluster = cluster(1, 200);
    Data::new(4, 4000).append(&cluster, 0, 400);
    let mut consumer = assigned(&cluster, config(&cluster, 8 * MIB)).await;
    consumer.pause(&tps(1..200)).unwrap();
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    let sizes = asked_sizes(&cluster);
    assert!(sizes.iter().any(|size| *size > 2 * sizes[0]), "{sizes:?}");
    finish(consumer).await;
}

#[tokio::test]
async fn a_broker_that_serves_one_partition_in_a_response_is_asked_for_more_until_it_serves_all() {
    let cluster = cluster(1, 48);
    cluster.state(|state| state.is_remote = true);
    Data::new(4, 4000).fill(&cluster, 30);
    let (mut consumer, mut progress) =
        (assigned(&cluster, config(&cluster, 2 * MIB)).await, Progress::default());
    progress.read_until(&mut consumer, |read| read.0.len() == 12).await;
    let (share_bytes, fetch_bytes) = (MIB / 48, fetched_bytes(&cluster) / cluster.count(ApiKey::Fetch));
    assert!(fetch_bytes > 5 * share_bytes, "{fetch_bytes} bytes in each fetch");

    cluster.state(|state| state.is_remote = false);
    progress.read_until(&mut consumer, |read| read.0.len() == 48).await;
    cluster.take_requests();
    progress.read_to_end(&mut consumer, &cluster).await;
    assert!(asked_sizes(&cluster).iter().any(|size| *size < 5 * share_bytes));
    finish(consumer).await;
}

#[tokio::test]
async fn paused_partitions_of_such_a_broker_leave_the_others_their_shares() {
    let cluster = cluster(1, 24);
    cluster.state(|state| state.is_remote = true);
    Data::new(4, 4000).fill(&cluster, 30);
    let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB).max_poll_records(1)).await;
    occupy_workers(&mut consumer).await;
    assert_eq!(consumer.memory_pool().metrics().discarded_bytes, 0);
    finish(consumer).await;
}

#[tokio::test]
async fn a_partition_that_loses_its_data_to_a_seek_is_fetched_at_its_turn() {
    for pauses_other in [false, true] {
        let cluster = cluster(1, 2);
        Data::new(4, 4000).fill(&cluster, 1);
        let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB).max_poll_records(1)).await;
        wait_until("both have arrived", || consumer.status().last_fetch.is_some()).await;
        let mut progress = Progress::default();
        let first = progress.poll(&mut consumer).await[0].partition();
        consumer.seek(&tp(1 - first), 1).unwrap();
        progress.0.insert(1 - first, 1);
        let (fetches, bytes) = (cluster.count(ApiKey::Fetch), fetched_bytes(&cluster));
        wait_until("other fetches follow", || cluster.count(ApiKey::Fetch) > fetches + 2).await;
        assert_eq!(fetched_bytes(&cluster), bytes);
        consumer.pause(&tps(pauses_other.then_some(first))).unwrap();
        progress.read_until(&mut consumer, |read| read.of(1 - first) == 4).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn after_repeated_seeks_a_fetch_asks_for_about_what_is_read_between_them() {
    let cluster = cluster(1, 1);
    Data::new(4, 4000).fill(&cluster, 500);
    let (mut consumer, mut progress) =
        (assigned(&cluster, config(&cluster, 8 * MIB).max_poll_records(10)).await, Progress::default());
    let mut delivered = 0;
    for _ in 0..10 {
        let goal = progress.of(0) + 100;
        while progress.of(0) < goal {
            delivered += value_bytes(&progress.poll(&mut consumer).await);
        }
        progress.0.insert(0, goal - 10);
        consumer.seek(&tp(0), goal - 10).unwrap();
    }
    let last_sizes = Vec::from_iter(asked_sizes(&cluster).into_iter().rev().take(5));
    assert!(last_sizes.iter().all(|size| *size < delivered / 5), "{last_sizes:?}");
    finish(consumer).await;
}

#[tokio::test]
async fn a_full_share_ends_a_long_poll_for_more_bytes() {
    let cluster = cluster(1, 100);
    Data::new(4, 4000).append(&cluster, 0, 20);
    let config = config(&cluster, 4 * MIB).fetch_max_wait(2 * TIMEOUT);
    let mut consumer =
        assigned(&cluster, with(config, &[("fetch.min.bytes", "200000"), ("request.timeout.ms", "300000")]))
            .await;
    Progress::default().poll(&mut consumer).await;
    finish(consumer).await;
}

#[tokio::test]
async fn at_the_ends_of_the_logs_a_long_poll_waits_for_the_configured_bytes() {
    let cluster = cluster(1, 100);
    let mut consumer =
        assigned(&cluster, with(config(&cluster, 4 * MIB), &[("fetch.min.bytes", "200000")])).await;
    let last_min_bytes =
        || cluster.requests(ApiKey::Fetch).last().map(|it| it.decode::<FetchRequest>().min_bytes);
    poll_until(&mut consumer, "a fetch waits for all of them", |_| last_min_bytes() == Some(200_000)).await;
    finish(consumer).await;
}

#[tokio::test]
async fn consumers_that_began_with_larger_shares_give_their_surplus_to_later_ones() {
    let cluster = cluster(1, 4);
    Data::new(4, 4000).fill(&cluster, 20);
    let (limit, mut readers) = (MemoryLimit::new(4 * MIB).unwrap(), Vec::new());
    for _ in 0..10 {
        let config = config(&cluster, 4 * MIB).memory_pool(limit.pool(4 * MIB).unwrap());
        let mut consumer = assigned(&cluster, config.max_poll_records(1)).await;
        readers.push((occupy_workers(&mut consumer).await, consumer));
    }
    for (mut progress, mut consumer) in readers {
        consumer.resume(&tps(0..4)).unwrap();
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}
