//! Where reading begins and continues: resets, seeks and offset lookups.

use weir_client::OffsetSpec;
use weir_protocol::records::BatchBuilder;

use super::support::*;

/// Creates a cluster with one partition, whose log holds the offsets 10 to 29.
fn trimmed() -> Cluster {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 3);
    cluster.partition(TOPIC, 0, |log| log.start_offset = 10);
    cluster
}

#[tokio::test]
async fn a_missing_or_invalid_position_is_reset_to_the_earliest_offset() {
    let cluster = trimmed();
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    assert_eq!(offsets(&mut consumer, 2).await, [10, 11]);
    for invalid in [9, 31] {
        consumer.seek(&tp(0), invalid).unwrap();
        assert_eq!(offsets(&mut consumer, 2).await, [10, 11]);
    }
    finish(consumer).await;
}

#[tokio::test]
async fn a_missing_or_invalid_position_is_reset_to_the_latest_offset() {
    let cluster = trimmed();
    let mut consumer = assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::Latest)).await;
    assert_eq!(consumer.position(&tp(0)).await.unwrap(), 30);
    consumer.seek(&tp(0), 9).unwrap();
    reach_position(&mut consumer, 0, 30).await;
    Data::new(1, 100).fill(&cluster, 1);
    assert_eq!(offsets(&mut consumer, 1).await, [30]);
    finish(consumer).await;
}

#[tokio::test]
async fn a_missing_or_invalid_position_is_one_error_without_a_reset_policy() {
    let cluster = trimmed();
    let mut consumer = assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::None)).await;
    let error = recv(&mut consumer).await.unwrap_err();
    assert!(matches!(&error, Error::NoOffset(partition) if *partition == tp(0)), "{error}");
    assert_quiet(&mut consumer).await;
    consumer.seek(&tp(0), 9).unwrap();
    let error = recv(&mut consumer).await.unwrap_err();
    assert!(matches!(error, Error::OffsetOutOfRange { offset: 9, .. }), "{error}");
    assert_quiet(&mut consumer).await;
    consumer.seek_to_beginning(&[tp(0)]).unwrap();
    assert_eq!(offsets(&mut consumer, 1).await, [10]);
    finish(consumer).await;
}

#[tokio::test]
async fn prefetched_records_are_delivered_before_a_reset_that_retention_causes() {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    prefetch(&cluster, &consumer).await;
    cluster.partition(TOPIC, 0, |log| (log.start_offset, log.end_offset) = (50, 50));
    Data::new(1, 100).fill(&cluster, 1);
    prefetch(&cluster, &consumer).await;
    assert_eq!(offsets(&mut consumer, 11).await, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 50]);
    finish(consumer).await;
}

#[tokio::test]
async fn a_seek_into_a_batch_starts_at_that_record() {
    for codec in Codec::ALL {
        let cluster = cluster(1, 1);
        Data::new(100, 5000).codec(codec).fill(&cluster, 3);
        let config = config(&cluster, 4 * MIB).fetch_max_wait(Duration::from_millis(10));
        let mut consumer = assigned(&cluster, config).await;
        for offset in [150, 0, 99, 298, 100, 101, 1] {
            consumer.seek(&tp(0), offset).unwrap();
            assert_eq!(consumer.position(&tp(0)).await.unwrap(), offset);
            assert_eq!(offsets(&mut consumer, 2).await, [offset, offset + 1], "{codec:?}");
        }
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_response_to_a_fetch_from_before_a_seek_is_discarded() {
    for stall_after in [0, 150_000] {
        let cluster = cluster(1, 1);
        Data::new(10, 10_000).fill(&cluster, 10);
        let gate = Gate::default();
        let stall = gate.clone();
        cluster.intercept_once(ApiKey::Fetch, move |_| Action::StallAfter(stall_after, stall.clone()));
        let mut consumer = assigned(&cluster, config(&cluster, 8 * MIB)).await;
        let mut progress = Progress::default();
        progress.seek(&consumer, 0, 50);
        wait_until("the response has begun", || fetched_bytes(&cluster) > 0).await;
        tokio::time::sleep(BRIEF).await;
        progress.seek(&consumer, 0, 5);
        gate.open();
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_seek_overrides_a_reset_in_progress() {
    let cluster = trimmed();
    let gate = Gate::default();
    let hold = gate.clone();
    cluster.intercept(ApiKey::ListOffsets, move |_| Action::Hold(hold.clone()));
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    wait_until("the reset has begun", || cluster.count(ApiKey::ListOffsets) > 0).await;
    consumer.seek(&tp(0), 28).unwrap();
    gate.open();
    assert_eq!(offsets(&mut consumer, 2).await, [28, 29]);
    assert_quiet(&mut consumer).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_leader_that_hangs_on_a_reset_does_not_delay_other_partitions() {
    let cluster = cluster(2, 2);
    Data::new(10, 100).fill(&cluster, 1);
    cluster.intercept(
        ApiKey::ListOffsets,
        |request| if request.node == 0 { Action::Stall } else { Action::Pass },
    );
    let config = with(
        config(&cluster, MIB),
        &[("request.timeout.ms", "300000"), ("default.api.timeout.ms", "300000")],
    );
    let mut consumer = assigned(&cluster, config).await;
    Progress::default().read_until(&mut consumer, |read| read.of(1) == 10).await;
    finish(consumer).await;
}

#[tokio::test]
async fn the_position_and_lag_count_only_what_was_returned() {
    let cluster = trimmed();
    let mut consumer = assigned(&cluster, config(&cluster, MIB).max_poll_records(3)).await;
    prefetch(&cluster, &consumer).await;
    assert_eq!(consumer.position(&tp(0)).await.unwrap(), 10);
    assert_eq!(consumer.poll(TIMEOUT).await.unwrap().len(), 3);
    assert_eq!(offsets(&mut consumer, 1).await, [13]);
    assert_eq!((consumer.position(&tp(0)).await.unwrap(), consumer.lag(&tp(0))), (14, Some(16)));
    finish(consumer).await;
}

#[tokio::test]
async fn offsets_are_found_by_time() {
    let cluster = cluster(1, 1);
    let mut timed = BatchBuilder::new(Codec::None);
    [100, 200, 300].into_iter().for_each(|timestamp| _ = timed.append(timestamp, None, None, &[]).unwrap());
    cluster.append(TOPIC, 0, timed.build().unwrap());
    let consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let found = consumer.list_offsets(&[(tp(0), OffsetSpec::Timestamp(101))]).await.unwrap()[&tp(0)];
    assert_eq!((found.offset, found.timestamp_ms), (1, Some(200)));
    finish(consumer).await;
}

#[tokio::test]
async fn invalid_arguments_are_refused_and_change_nothing() {
    let cluster = trimmed();
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    for result in [
        consumer.seek(&tp(0), -1),
        consumer.seek(&tp(1), 0),
        consumer.pause(&[tp(0), tp(1)]),
        consumer.seek_to_end(&[tp(0), tp(1)]),
        consumer.assign([tp(-1)]),
        consumer.position(&tp(1)).await.map(drop),
    ] {
        assert!(matches!(result, Err(Error::Usage(_))), "{result:?}");
    }
    assert_eq!(offsets(&mut consumer, 1).await, [10]);
    finish(consumer).await;
}

#[tokio::test]
async fn another_assignment_does_not_wait_for_the_backoff_of_metadata() {
    let cluster = cluster(1, 3);
    Data::new(1, 100).fill(&cluster, 1);
    let backoff = [("retry.backoff.ms", "3600000"), ("retry.backoff.max.ms", "3600000")];
    let mut consumer = Consumer::connect(with(config(&cluster, MIB), &backoff)).await.unwrap();
    for partition in 0..3 {
        consumer.assign([tp(partition)]).unwrap();
        let record = tokio::time::timeout(TIMEOUT, consumer.recv()).await.unwrap().unwrap();
        assert_eq!(record.partition(), partition);
    }
    finish(consumer).await;
}
