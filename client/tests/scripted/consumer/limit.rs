//! One `MemoryLimit` over the pools of many consumers.

use std::sync::Arc;

use weir_client::MemoryLimit;
use weir_client::embed::{partial_limit, with_limit};

use super::support::*;

async fn member(cluster: &Cluster, limit: &MemoryLimit, max_poll_records: u32) -> Consumer {
    let pool = limit.pool(100 * MIB).unwrap();
    assigned(cluster, config(cluster, 100 * MIB).memory_pool(pool).max_poll_records(max_poll_records)).await
}

async fn assert_returned(limit: &MemoryLimit) {
    wait_until("nothing is borrowed", || limit.metrics().used_bytes == 0).await;
    let metrics = limit.metrics();
    assert!(metrics.peak_bytes <= metrics.limit_bytes && metrics.pools == 0, "{metrics:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_that_need_many_times_the_limit_all_read_everything() {
    let cluster = Arc::new(cluster(2, 2));
    Codec::ALL.into_iter().for_each(|codec| Data::new(10, 5000).codec(codec).random().fill(&cluster, 1));
    Data::new(50, 20_000).codec(Codec::Zstd).fill(&cluster, 1);
    Data::new(1, MIB).codec(Codec::Zstd).append(&cluster, 0, 1);
    Data::new(1, MIB).append(&cluster, 1, 1);
    let limit = MemoryLimit::new(4 * MIB).unwrap();
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..24 {
        let (cluster, limit) = (cluster.clone(), limit.clone());
        readers.spawn(async move {
            let mut consumer = member(&cluster, &limit, 20).await;
            Progress::default().read_to_end(&mut consumer, &cluster).await;
            finish(consumer).await;
        });
    }
    readers.join_all().await;
    assert!(limit.metrics().peak_bytes > 2 * MIB);
    assert_returned(&limit).await;
}

#[tokio::test]
async fn one_task_can_poll_more_consumers_in_turn_than_the_limit_has_state_for() {
    let cluster = cluster(1, 1);
    Data::new(40, 20_000).codec(Codec::Zstd).fill(&cluster, 2);
    let limit = MemoryLimit::new(3 * MIB).unwrap();
    let mut readers = Vec::new();
    for _ in 0..12 {
        readers.push((member(&cluster, &limit, 10).await, Progress::default()));
    }
    let began = Instant::now();
    while readers.iter().any(|(_, progress)| progress.of(0) < 80) {
        assert!(began.elapsed() < TIMEOUT, "{:?}", limit.metrics());
        for (consumer, progress) in &mut readers {
            progress.accept(&consumer.poll(Duration::from_millis(1)).await.unwrap());
        }
    }
    drop(readers);
    assert_returned(&limit).await;
}

#[tokio::test]
async fn consumers_that_are_paused_or_not_polled_give_way_to_a_batch_of_most_of_the_limit() {
    let cluster = cluster(1, 1);
    Data::new(20, 20_000).codec(Codec::Zstd).fill(&cluster, 1);
    Data::new(1, 3 * MIB).fill(&cluster, 1);
    let limit = MemoryLimit::new(4 * MIB).unwrap();
    let mut idle = Vec::new();
    for number in 0..6 {
        let (mut consumer, mut progress) = (member(&cluster, &limit, 1).await, Progress::default());
        if number % 3 > 0 {
            progress.poll(&mut consumer).await;
        }
        if number % 3 == 2 {
            consumer.pause(&[tp(0)]).unwrap();
        }
        idle.push((consumer, progress));
    }
    let mut busy = member(&cluster, &limit, 500).await;
    Progress::default().read_to_end(&mut busy, &cluster).await;
    finish(busy).await;
    for (mut consumer, mut progress) in idle {
        consumer.resume(&[tp(0)]).unwrap();
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
    assert_returned(&limit).await;
}

#[tokio::test]
async fn a_consumer_that_keeps_its_records_leaves_memory_to_the_others() {
    let cluster = cluster(1, 1);
    Data::new(10, 10_000).fill(&cluster, 60);
    let limit = MemoryLimit::new(4 * MIB).unwrap();
    let (mut keeper, mut other) = (member(&cluster, &limit, 500).await, member(&cluster, &limit, 500).await);
    let (held, _) = Progress::default().hold_all(&mut keeper).await;
    assert!((MIB..3 * MIB).contains(&value_bytes(&held)), "{}", value_bytes(&held));
    Progress::default().read_to_end(&mut other, &cluster).await;
    drop((held, keeper, other));
    assert_returned(&limit).await;
}

#[tokio::test]
async fn consumers_with_nothing_to_read_do_not_shrink_the_fetches_of_another() {
    let (quiet, backlog) = (cluster(1, 1), cluster(1, 1));
    Data::new(10, 10_000).fill(&backlog, 30);
    let limit = MemoryLimit::new(8 * MIB).unwrap();
    let mut idle = Vec::new();
    for _ in 0..16 {
        idle.push(member(&quiet, &limit, 500).await);
    }
    let has_fetched = |consumer: &Consumer| consumer.lag(&tp(0)) == Some(0);
    wait_until("all are idle", || idle.iter().all(has_fetched) && limit.metrics().reading_pools == 0).await;
    let mut busy = member(&backlog, &limit, 500).await;
    Progress::default().read_to_end(&mut busy, &backlog).await;
    assert_eq!(backlog.requests(ApiKey::Fetch)[0].decode::<FetchRequest>().max_bytes as usize, MIB);

    // All of them wake up at once, while their fetches in flight are sized for one reader.
    Data::new(10, 10_000).fill(&quiet, 20);
    wait_until("all have a backlog", || limit.metrics().reading_pools >= idle.len()).await;
    for mut consumer in idle {
        Progress::default().read_to_end(&mut consumer, &quiet).await;
        finish(consumer).await;
    }
    finish(busy).await;
    assert_returned(&limit).await;
}

#[tokio::test]
async fn a_batch_that_is_evicted_counts_as_discarded() {
    let cluster = cluster(1, 1);
    Data::new(1, 3 * MIB).fill(&cluster, 1);
    let batch_bytes = cluster.partition(TOPIC, 0, |log| log.headers()[0].size_bytes()) as u64;
    let limit = MemoryLimit::new(4 * MIB).unwrap();
    let paused = member(&cluster, &limit, 500).await;
    wait_until("the batch has arrived", || paused.status().last_fetch.is_some()).await;
    paused.pause(&[tp(0)]).unwrap();
    let mut busy = member(&cluster, &limit, 500).await;
    Progress::default().read_to_end(&mut busy, &cluster).await;
    assert_eq!([&paused, &busy].map(|it| it.memory_pool().metrics().discarded_bytes), [batch_bytes, 0]);
}

#[tokio::test]
async fn the_lower_of_the_two_limits_applies() {
    let cluster = cluster(1, 1);
    Data::new(10, 10_000).fill(&cluster, 30);
    Data::new(1, 3 * MIB).fill(&cluster, 1);
    for (shared, own) in [(64 * MIB, 2 * MIB), (2 * MIB, 64 * MIB)] {
        let limit = MemoryLimit::new(shared).unwrap();
        let mut consumer =
            assigned(&cluster, config(&cluster, own).memory_pool(limit.pool(own).unwrap())).await;
        let error = Progress::default().read_to_error(&mut consumer).await;
        assert!(
            matches!(error, Error::RecordTooLarge { limit_bytes, .. } if limit_bytes == 2 * MIB),
            "{error}"
        );
        finish(consumer).await;
        assert!(limit.metrics().peak_bytes <= 2 * MIB);
    }
    assert!(MemoryLimit::new(MIB - 1).is_err());
}

#[tokio::test]
async fn a_record_above_a_shared_limit_names_that_setting_and_a_size_that_delivers_it() {
    for data in [
        Data::new(1, 5 * MIB),
        Data::new(1, 5 * MIB).codec(Codec::Gzip),
        Data::new(1, 5 * MIB).codec(Codec::Lz4).random(),
    ] {
        let cluster = cluster(1, 1);
        data.fill(&cluster, 1);
        let limited = |mib: usize, own_bytes| {
            let limit = partial_limit(mib * MIB, mib * MIB / 4 * 3).unwrap();
            assigned(&cluster, with_limit(config(&cluster, own_bytes), &limit, "weir.memory").unwrap())
        };
        let error = async |mib, own_bytes| {
            Progress::default().read_to_error(&mut limited(mib, own_bytes).await).await.to_string()
        };
        assert!(error(64, 2 * MIB).await.contains("but buffer.memory is 2097152; raise it or seek"));
        assert!(error(4, 2 * MIB).await.contains("MiB and buffer.memory to "));
        let text = error(4, usize::MAX).await;
        let (_, rest) = text
            .split_once("weir.memory is 4194304, of which batches get 3145728; raise it to ")
            .expect(&text);
        let mib = rest.strip_suffix("MiB or seek past them").expect(&text).parse().unwrap();
        Progress::default().read_to_end(&mut limited(mib, usize::MAX).await, &cluster).await;
    }
}

fn discarded_bytes(consumer: &Consumer) -> u64 {
    consumer.memory_pool().metrics().discarded_bytes
}

#[tokio::test]
async fn slow_and_briefly_paused_consumers_finish_their_batches_and_a_warning_names_a_limit() {
    crate::warnings::record();
    let cluster = Arc::new(cluster(1, 1));
    Data::new(3, 330_000).fill(&cluster, 2);
    let limit = MemoryLimit::new(5 * MIB).unwrap();
    let mut readers = tokio::task::JoinSet::new();
    for number in 0..10 {
        let mut consumer = member(&cluster, &limit, 1).await;
        readers.spawn(async move {
            let mut progress = Progress::default();
            while progress.of(0) < 6 {
                progress.poll(&mut consumer).await;
                consumer.pause(&[tp(0)][..number % 2]).unwrap();
                tokio::time::sleep(Duration::from_millis(250)).await;
                consumer.resume(&[tp(0)]).unwrap();
            }
            discarded_bytes(&consumer)
        });
    }
    assert_eq!(readers.join_all().await, [0; 10]);
    crate::warnings::logged(&["memory limit of 5 MiB is too low", "MiB would suffice"]).await;
    assert_returned(&limit).await;
}

#[tokio::test]
async fn codec_state_changes_hands_within_one_poll_and_without_a_second_fetch() {
    let cluster = cluster(1, 1);
    Data::new(40, 100_000).codec(Codec::Zstd).fill(&cluster, 1);
    let limit = MemoryLimit::new(6 * MIB).unwrap();
    let mut readers = Vec::new();
    for _ in 0..4 {
        let consumer = member(&cluster, &limit, 10).await;
        wait_until("the batch has arrived", || consumer.status().last_fetch.is_some()).await;
        readers.push((consumer, Progress::default()));
    }
    while readers.iter().any(|(_, progress)| progress.of(0) < 40) {
        for (consumer, progress) in readers.iter_mut().filter(|(_, progress)| progress.of(0) < 40) {
            let records = consumer.poll(Duration::ZERO).await.unwrap();
            assert!(!records.is_empty() && discarded_bytes(consumer) == 0, "{:?}", limit.metrics());
            progress.accept(&records);
            drop(records);
            tokio::time::sleep(Duration::from_millis(60)).await;
        }
    }
}

#[tokio::test]
async fn a_warning_names_a_limit_when_codec_state_keeps_changing_hands() {
    crate::warnings::record();
    let cluster = cluster(1, 1);
    Data::new(100, 9000).codec(Codec::Zstd).fill(&cluster, 1);
    let limit = MemoryLimit::new(7 * MIB).unwrap();
    let mut readers = Vec::new();
    for _ in 0..24 {
        readers.push((member(&cluster, &limit, 10).await, Progress::default()));
    }
    for _ in 0..10 {
        for (consumer, progress) in &mut readers {
            progress.poll(consumer).await;
        }
    }
    crate::warnings::logged(&["memory limit of 7 MiB is too low", "MiB would suffice"]).await;
}

#[tokio::test]
async fn a_broker_that_stalls_within_its_batches_delays_only_its_own_partitions() {
    let (cluster, gate) = (Arc::new(cluster(2, 2)), Gate::default());
    Data::new(10, 100_000).append(&cluster, 0, 2);
    let stall = gate.clone();
    cluster.intercept(ApiKey::Fetch, move |request| match request.node {
        0 => Action::StallAfter(1000, stall.clone()),
        _ => Action::Pass,
    });
    let (limit, count) = (MemoryLimit::new(8 * MIB).unwrap(), 10);
    let (mut readers, barrier) = (tokio::task::JoinSet::new(), Arc::new(tokio::sync::Barrier::new(count)));
    for _ in 0..count {
        let config = config(&cluster, 8 * MIB).memory_pool(limit.pool(8 * MIB).unwrap());
        let mut consumer = assigned(&cluster, with(config, &[("request.timeout.ms", "600000")])).await;
        let (cluster, gate, barrier) = (cluster.clone(), gate.clone(), barrier.clone());
        readers.spawn(async move {
            let mut progress = Progress::default();
            while progress.of(1) < 30 {
                progress.poll(&mut consumer).await;
            }
            barrier.wait().await;
            gate.open();
            progress.read_to_end(&mut consumer, &cluster).await;
        });
    }
    wait_until("the stalled batches have taken memory", || limit.metrics().peak_bytes > 3 * MIB).await;
    Data::new(10, 100_000).append(&cluster, 1, 3);
    readers.join_all().await;
    assert_returned(&limit).await;
}
