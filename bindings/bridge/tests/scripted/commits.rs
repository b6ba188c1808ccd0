//! Tests the order in which offset commits are sent, how queued commits are merged, and the limit on their number.

use weir_bridge::*;
use weir_protocol::messages::{ApiKey, OffsetCommitRequest, OffsetCommitResponse};

use crate::broker::{Action, Cluster, Gate, TIMEOUT};
use crate::support::*;

/// A consumer whose first commit is held at the broker until the test opens the returned gate.
fn behind_a_commit(cluster: &Cluster) -> (Consumer, Gate) {
    let (consumer, gate) = (Consumer::new(options(cluster, Dialect::Java, &[])).unwrap(), Gate::default());
    let held = gate.clone();
    cluster.intercept_once(ApiKey::OffsetCommit, move |_| Action::Hold(held.clone()));
    consumer.commit_async(offsets(0, 0), None).unwrap();
    until(|| (cluster.count(ApiKey::OffsetCommit) == 1).then_some(()));
    (consumer, gate)
}

#[test]
fn waiting_commits_are_merged_and_end_in_order_before_a_synchronous_one() {
    let cluster = cluster();
    let (consumer, gate) = behind_a_commit(&cluster);
    (1..=50).for_each(|id| consumer.commit_async(offsets(id as i32 % 2, 100 - id as i64), Some(id)).unwrap());
    let mut request = consumer.commit(offsets(0, 7), TIMEOUT);
    consumer.wakeup();
    assert_eq!(consumer.wait(&mut request, SLICE).unwrap_err().kind, Kind::Wakeup);
    assert_eq!(consumer.wait(&mut request, SLICE), Ok(Step::Pending));
    gate.open();
    let mut ended = Vec::new();
    finish_with(&consumer, request, |event| match event {
        Event::Committed { id: Some(id), error: None, .. } => ended.push(id),
        event => panic!("unexpected {event:?}"),
    })
    .unwrap();
    assert_eq!(ended, Vec::from_iter(1..=50));
    assert_eq!((committed(&cluster, 0), committed(&cluster, 1)), (Some(7), Some(51)));
    assert_eq!(cluster.count(ApiKey::OffsetCommit), 2);
}

#[test]
fn one_refused_commit_does_not_fail_those_merged_with_it() {
    let cluster = cluster();
    let (consumer, gate) = behind_a_commit(&cluster);
    cluster.intercept(ApiKey::OffsetCommit, |request| {
        if request.decode::<OffsetCommitRequest>().topics[0]
            .partitions
            .iter()
            .all(|entry| entry.partition_index == 0)
        {
            return Action::Pass;
        }
        request.edit(|response: &mut OffsetCommitResponse| {
            response.topics[0].partitions.last_mut().unwrap().error_code =
                ErrorCode::OFFSET_METADATA_TOO_LARGE;
        })
    });
    consumer.commit_async(offsets(1, 1), Some(1)).unwrap();
    let request = consumer.commit(offsets(0, 2), TIMEOUT);
    gate.open();
    let mut codes = Vec::new();
    finish_with(&consumer, request, |event| {
        let Event::Committed { error, .. } = event else { panic!("unexpected {event:?}") };
        codes.push(error.and_then(|error| error.code));
    })
    .unwrap();
    assert_eq!(codes, [Some(ErrorCode::OFFSET_METADATA_TOO_LARGE)]);
}

#[test]
fn a_missing_topic_or_an_invalid_argument_fails_only_its_own_commit() {
    for dialect in [Dialect::Java, Dialect::Librdkafka] {
        let (cluster, gate) = (cluster(), Gate::default());
        let consumer =
            Consumer::new(options(&cluster, dialect, &["default.api.timeout.ms=3600000"])).unwrap();
        let held = gate.clone();
        cluster.intercept(ApiKey::OffsetCommit, move |request| {
            let first = &request.decode::<OffsetCommitRequest>().topics[0];
            match (&*first.name, first.partitions[0].committed_offset) {
                ("gone", _) => request.edit(|response: &mut OffsetCommitResponse| {
                    response.topics[0].partitions[0].error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
                }),
                (_, 0) => Action::Hold(held.clone()),
                _ => Action::Pass,
            }
        });
        consumer.commit_async(offsets(0, 0), None).unwrap();
        until(|| (cluster.count(ApiKey::OffsetCommit) == 1).then_some(()));
        let missing = Offsets::from([(TopicPartition::new("gone", 0), OffsetAndMetadata::new(1))]);
        let mut invalid = offsets(1, 1);
        invalid.values_mut().for_each(|next| next.metadata = "x".repeat(1 << 15));
        consumer.commit_async(missing.clone(), Some(1)).unwrap();
        consumer.commit_async(invalid, Some(2)).unwrap();
        let request = consumer.commit(offsets(0, 2), TIMEOUT);
        gate.open();
        let mut kinds = Vec::new();
        finish_with(&consumer, request, |event| {
            let Event::Committed { error: Some(error), .. } = event else { panic!("unexpected {event:?}") };
            kinds.push((error.kind, error.is_retriable));
        })
        .unwrap();
        assert_eq!(kinds, [(Kind::Broker, true), (Kind::InvalidArgument, false)]);
        assert_eq!(committed(&cluster, 0), Some(2));

        let count = cluster.count(ApiKey::OffsetCommit);
        let request = consumer.commit(missing, TIMEOUT);
        if dialect == Dialect::Java {
            until(|| (cluster.count(ApiKey::OffsetCommit) > count + 1).then_some(()));
        } else {
            let code = finish(&consumer, request).unwrap_err().code;
            assert_eq!(code, Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        }
    }
}

#[test]
fn closing_does_not_commit_a_position_in_a_deleted_topic() {
    let cluster = cluster();
    let automatic = ["enable.auto.commit=true", "auto.commit.interval.ms=3600000"];
    let consumer = Consumer::new(options(&cluster, Dialect::Java, &automatic)).unwrap();
    consumer.assign(&[(t(0), at(0))]).unwrap();
    read(&consumer, 2);
    cluster.state(|state| state.topics.clear());
    until(|| consumer.status().error);
    finish(&consumer, consumer.close(Leave::Default, TIMEOUT)).unwrap();
    assert_eq!(cluster.count(ApiKey::OffsetCommit), 0);
}

#[test]
fn the_queue_is_limited_until_its_results_are_taken() {
    let cluster = cluster();
    let (consumer, gate) = behind_a_commit(&cluster);
    let many: Offsets = (0..1000).map(|index| (t(index), OffsetAndMetadata::new(1))).collect();
    (0..100).for_each(|id| consumer.commit_async(many.clone(), Some(id)).unwrap());
    assert_eq!(consumer.commit_async(offsets(0, 1), Some(100)).unwrap_err().kind, Kind::QueueFull);
    gate.open();
    until(|| consumer.next_commit());
    consumer.commit_async(offsets(0, 1), Some(100)).unwrap();
}

#[test]
fn a_commit_outlives_its_request_and_a_lookup_waits_for_it() {
    let cluster = cluster();
    let (consumer, gate) = behind_a_commit(&cluster);
    assert_eq!(finish(&consumer, consumer.commit(offsets(0, 5), SLICE)).unwrap_err().kind, Kind::Timeout);
    let mut lookup = consumer.committed(&[t(0)], TIMEOUT);
    assert_eq!(consumer.wait(&mut lookup, SLICE), Ok(Step::Pending));
    gate.open();
    assert_eq!(finish(&consumer, lookup), Ok(offsets(0, 5)));
}

#[test]
fn closing_commits_automatically_and_unsubscribing_does_not() {
    for closes in [false, true] {
        let cluster = cluster();
        let automatic = ["enable.auto.commit=true", "auto.commit.interval.ms=3600000"];
        let consumer =
            joined(Options { reports_auto_commits: true, ..options(&cluster, Dialect::Java, &automatic) });
        read(&consumer, 4);
        let request = if closes { consumer.close(Leave::Default, TIMEOUT) } else { consumer.unsubscribe() };
        let mut reported = 0;
        finish_with(&consumer, request, |event| match event {
            Event::Committed { id: None, error: None, offsets } => reported += offsets.len(),
            Event::Revoked { id, .. } => consumer.answer(id, Answer::Done).unwrap(),
            event => panic!("unexpected {event:?}"),
        })
        .unwrap();
        assert_eq!((committed(&cluster, 0), reported), if closes { (Some(2), 2) } else { (None, 0) });
        assert_eq!(consumer.assignment(), []);
    }
}
