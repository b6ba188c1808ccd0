//! Leader changes, log truncation (KIP-320) and fetching from followers (KIP-392).

use super::support::*;

#[tokio::test]
async fn leader_changes_under_load_lose_and_repeat_nothing() {
    let cluster = cluster(3, 6);
    let mut consumer = assigned(&cluster, config(&cluster, MIB).max_poll_records(20)).await;
    let mut progress = Progress::default();
    for round in 0..30 {
        Data::new(10, 2000).fill(&cluster, 2);
        progress.poll(&mut consumer).await;
        cluster.move_leader(TOPIC, round % 6, round / 2 % 3);
    }
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_partition_is_read_again_after_its_leader_fails() {
    let cluster = cluster(2, 2);
    Data::new(10, 100).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let mut progress = Progress::default();
    progress.read_to_end(&mut consumer, &cluster).await;
    cluster.set_down(0, true);
    cluster.move_leader(TOPIC, 0, -1);
    Data::new(10, 100).fill(&cluster, 1);
    progress.read_until(&mut consumer, |read| read.of(1) == 20).await;
    assert_quiet(&mut consumer).await;
    cluster.move_leader(TOPIC, 0, 1);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_topic_is_read_once_it_is_created() {
    let cluster = Cluster::start(1);
    let mut consumer = Consumer::connect(config(&cluster, MIB)).await.unwrap();
    consumer.assign([tp(0)]).unwrap();
    let _ = consumer.poll(4 * BRIEF).await;
    cluster.create_topic(TOPIC, 1);
    Data::new(10, 100).fill(&cluster, 1);
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_topic_that_is_created_again_is_read_from_its_beginning() {
    let cluster = cluster(1, 1);
    (0..3).for_each(|_| cluster.move_leader(TOPIC, 0, 0));
    Data::new(10, 100).fill(&cluster, 3);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    cluster.state(|state| state.topics.clear());
    cluster.create_topic(TOPIC, 1);
    Data::new(10, 100).fill(&cluster, 1);
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

/// Elects broker 1, whose log diverges at offset 10 and has `new_batches` of 10 records after it.
fn elect_unclean(cluster: &Cluster, new_batches: i64) {
    cluster.partition(TOPIC, 0, |log| {
        log.truncate(10);
        log.elect(1);
        for base_offset in (1..=new_batches).map(|index| index * 10) {
            log.append(batch(Codec::None, Data::new(10, 200).values(0, base_offset)));
        }
    });
}

#[tokio::test]
async fn a_truncated_log_is_read_again_from_where_it_diverges() {
    for (fetch_version, new_batches) in [(11, 1), (11, 5), (12, 1), (12, 5)] {
        let cluster = cluster(2, 1);
        cluster.advertise(ApiKey::Fetch, 4..=fetch_version);
        Data::new(10, 100).fill(&cluster, 3);
        let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
        Progress::default().read_to_end(&mut consumer, &cluster).await;
        elect_unclean(&cluster, new_batches);
        Progress([(0, 10)].into()).read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_truncated_log_is_an_error_without_a_reset_policy() {
    let cluster = cluster(2, 1);
    Data::new(10, 100).fill(&cluster, 3);
    let mut consumer = assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::None)).await;
    let mut progress = Progress::default();
    progress.seek(&consumer, 0, 0);
    progress.read_to_end(&mut consumer, &cluster).await;
    elect_unclean(&cluster, 5);
    let error = progress.read_to_error(&mut consumer).await;
    assert!(matches!(error, Error::LogTruncated { position: 30, divergent_offset: 10, .. }), "{error}");
    assert_quiet(&mut consumer).await;
    progress.seek(&consumer, 0, 10);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn truncation_of_records_that_were_only_prefetched_is_not_an_error() {
    let cluster = cluster(2, 1);
    Data::new(10, 100).fill(&cluster, 3);
    let mut consumer = assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::None)).await;
    consumer.seek(&tp(0), 0).unwrap();
    prefetch(&cluster, &consumer).await;
    elect_unclean(&cluster, 5);
    let has_moved = || cluster.requests(ApiKey::Fetch).iter().any(|request| request.node == 1);
    wait_until("the new leader is asked for records", has_moved).await;
    prefetch(&cluster, &consumer).await;
    for offset in 0..60 {
        let record = recv(&mut consumer).await.unwrap();
        assert_eq!(
            (record.offset(), record.value().unwrap().len()),
            (offset, if offset < 10 { 100 } else { 200 })
        );
    }
    finish(consumer).await;
}

/// Sets up a consumer in the rack of the follower, broker 1, that has read the log from that follower. Broker 0 is the
/// leader.
async fn following() -> (Cluster, Consumer, Progress) {
    let cluster = cluster(2, 1);
    cluster.state(|state| state.brokers[1].rack = Some("near".to_owned()));
    cluster.partition(TOPIC, 0, |log| log.followers = vec![1]);
    Data::new(10, 100).fill(&cluster, 3);
    let mut consumer = assigned(&cluster, config(&cluster, MIB).client_rack("near")).await;
    let mut progress = Progress::default();
    progress.read_to_end(&mut consumer, &cluster).await;
    (cluster, consumer, progress)
}

#[tokio::test]
async fn the_consumer_stays_with_the_follower_in_its_rack() {
    let (cluster, mut consumer, mut progress) = following().await;
    cluster.intercept(ApiKey::Fetch, |request| if request.node == 0 { Action::Stall } else { Action::Pass });
    Data::new(10, 10_000).fill(&cluster, 30);
    progress.read_to_end(&mut consumer, &cluster).await;
    assert!(cluster.requests(ApiKey::Fetch).iter().filter(|request| request.node == 0).count() <= 2);
    finish(consumer).await;
}

#[tokio::test]
async fn the_consumer_returns_to_the_leader_when_the_follower_fails_or_is_removed() {
    for is_down in [false, true] {
        let (cluster, mut consumer, mut progress) = following().await;
        cluster.set_down(1, is_down);
        cluster.partition(TOPIC, 0, |log| log.followers.clear());
        Data::new(10, 100).fill(&cluster, 3);
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_lagging_follower_does_not_reset_the_position() {
    let (cluster, mut consumer, mut progress) = following().await;
    cluster.take_requests();
    cluster.intercept_once(ApiKey::Fetch, |request| {
        if request.node == 0 {
            return Action::Pass;
        }
        request.edit(|response: &mut FetchResponse| {
            response.responses.resize_with(1, Default::default);
            response.responses[0].topic = TOPIC.to_owned();
            response.responses[0].partitions = vec![Default::default()];
            response.responses[0].partitions[0].error_code = ErrorCode::OFFSET_OUT_OF_RANGE;
        })
    });
    let asked_leader = |_: &Consumer| cluster.requests(ApiKey::Fetch).iter().any(|request| request.node == 0);
    poll_until(&mut consumer, "the leader is asked", asked_leader).await;
    Data::new(10, 100).fill(&cluster, 1);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}
