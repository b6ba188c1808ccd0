//! Tests of the events through which the application handles rebalances, assignors and subscription patterns.

use std::time::Duration;

use weir_bridge::*;
use weir_protocol::messages::{ApiKey, JoinGroupRequest, LeaveGroupRequest, MetadataRequest};

use crate::broker::{Action, Cluster, Gate, TIMEOUT};
use crate::support::*;

/// A consumer's encoded subscription to topic `t`, and its encoded assignment of partition `t-1`. Both are in version 0 and
/// have user data.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x02hi";
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x01\0\0\0\x02ho";

fn rebalance(cluster: &Cluster) {
    cluster.group("g", |group| group.is_rebalancing = true);
}

fn heartbeats(cluster: &Cluster) {
    let count = cluster.count(ApiKey::Heartbeat);
    until(|| (cluster.count(ApiKey::Heartbeat) >= count + 3).then_some(()));
}

#[test]
fn callbacks_may_call_the_consumer_while_heartbeats_continue() {
    for dialect in [Dialect::Java, Dialect::Librdkafka] {
        let cluster = cluster();
        let consumer = Consumer::new(options(&cluster, dialect, &[])).unwrap();
        consumer.subscribe(Subscription::Topics(vec!["t".into()])).unwrap();
        let (id, partitions) =
            expect_event!(&consumer, Event::Assigned { id, partitions } => (id, partitions));
        assert_eq!(partitions, [t(0), t(1)]);
        heartbeats(&cluster);
        assert_eq!(consumer.poll(&mut Vec::new(), ALL, SLICE), Ok(Step::Pending));
        assert_eq!(finish(&consumer, consumer.position(&t(0), TIMEOUT)), Ok(0));
        consumer.seek(&t(0), at(1)).unwrap();
        consumer.pause(&[t(1)]).unwrap();
        consumer.answer(id, Answer::Done).unwrap();
        assert_eq!(read(&consumer, 1), [(0, 1)]);

        rebalance(&cluster);
        let id = expect_event!(&consumer, Event::Revoked { id, .. } => id);
        finish(&consumer, consumer.commit(consumer.committable(), TIMEOUT)).unwrap();
        consumer.answer(id, Answer::Failed).unwrap();
        assert_eq!((consumer.assignment(), committed(&cluster, 0)), (vec![], Some(2)));
        expect_event!(&consumer, Event::Assigned { .. } => ());
        assert_eq!(consumer.paused(), if dialect == Dialect::Java { vec![] } else { vec![t(1)] });
        assert!(consumer.drain_logs().iter().any(|line| line.message.contains("event=Revoked")));
    }
}

#[test]
fn a_member_joins_again_only_after_the_commits_of_its_revocation() {
    let (cluster, gate) = (cluster(), Gate::default());
    let consumer = joined(options(&cluster, Dialect::Librdkafka, &[]));
    let held = gate.clone();
    cluster.intercept_once(ApiKey::OffsetCommit, move |_| Action::Hold(held.clone()));
    rebalance(&cluster);
    let id = expect_event!(&consumer, Event::Revoked { id, .. } => id);
    consumer.commit_async(offsets(0, 1), None).unwrap();
    consumer.answer(id, Answer::Done).unwrap();
    heartbeats(&cluster);
    assert_eq!(consumer.poll(&mut Vec::new(), ALL, SLICE), Ok(Step::Pending));
    assert_eq!(cluster.group("g", |group| group.generation), 1);
    gate.open();
    expect_event!(&consumer, Event::Assigned { id, .. } => consumer.answer(id, Answer::Done).unwrap());
    assert_eq!(read(&consumer, 3), [(0, 1), (1, 0), (1, 1)]);
}

#[test]
fn only_librdkafka_assigns_other_partitions_while_subscribed() {
    let cluster = cluster();
    let java = joined(options(&cluster, Dialect::Java, &["group.id=other"]));
    assert_eq!(java.assign(&[(t(1), at(1))]).unwrap_err().kind, Kind::IllegalState);
    assert_eq!(java.subscribe(Subscription::Matched).unwrap_err().kind, Kind::IllegalState);

    let consumer = Consumer::new(options(&cluster, Dialect::Librdkafka, &[])).unwrap();
    consumer.subscribe(Subscription::Regex("t|u".into())).unwrap();
    let id = expect_event!(&consumer, Event::Assigned { id, .. } => id);
    consumer.assign(&[(t(1), at(1))]).unwrap();
    consumer.answer(id, Answer::Done).unwrap();
    assert_eq!((read(&consumer, 1), consumer.assignment()), (vec![(1, 1)], vec![t(1)]));
    cluster.group("g", |group| group.member_id = None);
    assert_eq!(expect_event!(&consumer, Event::Lost { partitions, .. } => partitions), [t(0), t(1)]);
}

#[test]
fn the_bindings_assignor_gets_and_gives_user_data() {
    for is_cooperative in [false, true] {
        let cluster = cluster();
        let options = options(&cluster, Dialect::Java, &[]);
        let consumer =
            Consumer::new(Options { assignors: vec!["mine".into()], is_cooperative, ..options }).unwrap();
        consumer.subscribe(Subscription::Topics(vec!["t".into()])).unwrap();
        expect_event!(&consumer, Event::Join { id, .. } => consumer.answer(id, Answer::Failed).unwrap());
        for generation in [1, 2] {
            let keeps = generation == 2 && is_cooperative;
            if generation == 2 && !is_cooperative {
                expect_event!(&consumer, Event::Revoked { id, .. } => consumer.answer(id, Answer::Done).unwrap());
            }
            let (id, owned) = expect_event!(&consumer, Event::Join { id, owned, .. } => (id, owned));
            assert_eq!(owned, Vec::from_iter(keeps.then(|| t(1))));
            consumer.answer(id, Answer::Subscriptions(vec![SUBSCRIPTION.into()])).unwrap();

            let (id, members, info) = expect_event!(&consumer, Event::Assign { id, members, cluster, .. } => (id, members, cluster));
            assert_eq!((&*members[0].subscription, info.topics[0].partitions.len()), (SUBSCRIPTION, 2));
            consumer
                .answer(id, Answer::Assignments(vec![(members[0].member_id.clone(), ASSIGNMENT.into())]))
                .unwrap();

            let (id, name, bytes) = expect_event!(&consumer, Event::Assignment { id, assignor, assignment } => (id, assignor, assignment));
            assert_eq!((&*name, &*bytes), ("mine", ASSIGNMENT));
            assert_eq!(consumer.group_metadata().unwrap().generation_id, generation);
            consumer.answer(id, Answer::Done).unwrap();

            let (id, added) =
                expect_event!(&consumer, Event::Assigned { id, partitions } => (id, partitions));
            assert_eq!(added, Vec::from_iter((!keeps).then(|| t(1))));
            consumer.answer(id, Answer::Done).unwrap();
            consumer.enforce_rebalance("a test").unwrap();
        }
        let join = cluster.requests(ApiKey::JoinGroup)[0].decode::<JoinGroupRequest>();
        assert_eq!(Vec::from_iter(join.protocols.iter().map(|protocol| &*protocol.name)), ["mine"]);

        if is_cooperative {
            // The group join needs this thread to run the assignor, so a commit that the coordinator refuses must fail
            // instead of waiting for the join.
            expect_event!(&consumer, Event::Join { .. } => ());
            cluster.group("g", |group| group.generation += 1);
            let error = finish(&consumer, consumer.commit(offsets(1, 1), TIMEOUT)).unwrap_err();
            assert_eq!((error.kind, error.code), (Kind::Broker, Some(ErrorCode::REBALANCE_IN_PROGRESS)));
        }
    }
}

#[test]
fn the_binding_matches_each_new_topic_once() {
    let cluster = cluster();
    cluster.create_topic("a", 1);
    let properties = ["metadata.max.age.ms=20", "partition.assignment.strategy=cooperative-sticky"];
    let consumer = Consumer::new(options(&cluster, Dialect::Java, &properties)).unwrap();
    consumer.subscribe(Subscription::Matched).unwrap();
    for (asked, matching) in [(&["a", "t"][..], "t"), (&["u"], "u")] {
        let (id, topics) = expect_event!(&consumer, Event::MatchTopics { id, topics } => (id, topics));
        assert_eq!(Vec::from_iter(topics.iter().map(|(name, _)| &**name)), asked);
        consumer.answer(id, Answer::Topics(vec![matching.into()])).unwrap();
        let (id, added) = expect_event!(&consumer, Event::Assigned { id, partitions } => (id, partitions));
        assert_eq!(&*added[0].topic, matching);
        consumer.answer(id, Answer::Done).unwrap();
        cluster.create_topic("u", 1);
    }
    assert_eq!(consumer.subscription(), ["t".into(), "u".into()]);
    consumer.subscribe(Subscription::Matched).unwrap();
    assert_eq!(expect_event!(&consumer, Event::MatchTopics { topics, .. } => topics.len()), 3);
}

#[test]
fn closing_leaves_or_remains_as_asked() {
    let (dynamic, fixed) = (&[][..], &["group.instance.id=i"][..]);
    for (properties, leave, leaves) in [
        (dynamic, Leave::Default, true),
        (dynamic, Leave::Remain, false),
        (fixed, Leave::Default, false),
        (fixed, Leave::Leave, true),
    ] {
        let cluster = cluster();
        let consumer = joined(options(&cluster, Dialect::Java, properties));
        finish_with(&consumer, consumer.close(leave, TIMEOUT), |event| {
            let Event::Revoked { id, .. } = event else { panic!("unexpected {event:?}") };
            consumer.answer(id, Answer::Done).unwrap();
        })
        .unwrap();
        let requests = cluster.requests(ApiKey::LeaveGroup);
        let is_static = |request: LeaveGroupRequest| request.members[0].group_instance_id.is_some();
        let left = requests.first().map(|request| is_static(request.decode()));
        assert_eq!(left, leaves.then_some(properties == fixed), "{properties:?} {leave:?}");
        assert_eq!(consumer.try_poll(&mut Vec::new(), ALL).unwrap_err().kind, Kind::Closed);
    }
}

#[test]
fn closing_without_time_from_a_callback_and_after_a_wakeup_still_revokes() {
    let cluster = cluster();
    let consumer = Consumer::new(options(&cluster, Dialect::Java, &[])).unwrap();
    consumer.subscribe(Subscription::Topics(vec!["t".into()])).unwrap();
    expect_event!(&consumer, Event::Assigned { .. } => ());
    cluster.intercept(ApiKey::LeaveGroup, |_| Action::Stall);
    consumer.wakeup();
    finish_with(&consumer, consumer.close(Leave::Default, Duration::ZERO), |event| {
        let Event::Revoked { id, .. } = event else { panic!("unexpected {event:?}") };
        finish(&consumer, consumer.commit(offsets(0, 1), TIMEOUT)).unwrap();
        consumer.answer(id, Answer::Done).unwrap();
    })
    .unwrap();
    assert_eq!(committed(&cluster, 0), Some(1));
}

#[test]
fn a_consumer_subscribes_again_after_unsubscribing() {
    let cluster = cluster();
    let consumer = joined(options(&cluster, Dialect::Java, &[]));
    for _ in 0..2 {
        finish_with(&consumer, consumer.unsubscribe(), |event| {
            let Event::Revoked { id, .. } = event else { panic!("unexpected {event:?}") };
            consumer.answer(id, Answer::Done).unwrap();
        })
        .unwrap();
        consumer.subscribe(Subscription::Topics(vec!["t".into()])).unwrap();
        expect_event!(&consumer, Event::Assigned { id, .. } => consumer.answer(id, Answer::Done).unwrap());
        assert_eq!(read(&consumer, 4).len(), 4);
    }
}

#[test]
fn java_starts_at_an_offset_that_its_listener_commits_and_looks_it_up_without_another_poll() {
    let cluster = cluster();
    let consumer = Consumer::new(options(&cluster, Dialect::Java, &[])).unwrap();
    consumer.subscribe(Subscription::Topics(vec!["t".into()])).unwrap();
    let id = expect_event!(&consumer, Event::Assigned { id, .. } => id);
    heartbeats(&cluster);
    finish(&consumer, consumer.commit(offsets(0, 1), TIMEOUT)).unwrap();
    consumer.answer(id, Answer::Done).unwrap();
    assert_eq!(until(|| consumer.partition_state(&t(0)).unwrap().position), 1);
}

#[test]
fn closing_does_not_wait_for_metadata() {
    let cluster = cluster();
    let consumer = joined(options(&cluster, Dialect::Java, &[]));
    read(&consumer, 4);
    let asks_for_topics = |request: &crate::broker::Request| {
        request.decode::<MetadataRequest>().topics.is_some_and(|topics| !topics.is_empty())
    };
    let count = || cluster.requests(ApiKey::Metadata).into_iter().filter(asks_for_topics).count();
    let before = count();
    finish_with(&consumer, consumer.close(Leave::Default, TIMEOUT), |event| {
        let Event::Revoked { id, .. } = event else { panic!("unexpected {event:?}") };
        consumer.answer(id, Answer::Done).unwrap();
    })
    .unwrap();
    assert_eq!(count(), before);
}
