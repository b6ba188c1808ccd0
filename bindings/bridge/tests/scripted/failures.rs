//! Commits and closing while the coordinator is away, or after a wakeup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use weir_bridge::*;
use weir_protocol::messages::ApiKey;

use crate::broker::{Action, Cluster, TIMEOUT};
use crate::support::*;

/// Makes the scripted coordinator reject commits with a temporary error, without storing them, until the test clears the
/// returned flag.
fn without_coordinator(cluster: &Cluster) -> Arc<AtomicBool> {
    let is_away = Arc::new(AtomicBool::new(true));
    let flag = is_away.clone();
    cluster.intercept(ApiKey::OffsetCommit, move |_| match flag.load(Ordering::Relaxed) {
        true => Action::Close,
        false => Action::Pass,
    });
    is_away
}

#[test]
fn only_librdkafka_repeats_an_asynchronous_commit() {
    for dialect in [Dialect::Java, Dialect::Librdkafka] {
        let cluster = cluster();
        let is_away = without_coordinator(&cluster);
        let consumer = Consumer::new(options(&cluster, dialect, &[])).unwrap();
        consumer.commit_async(offsets(0, 1), Some(1)).unwrap();
        if dialect == Dialect::Librdkafka {
            until(|| (cluster.count(ApiKey::OffsetCommit) > 2).then_some(()));
            is_away.store(false, Ordering::Relaxed);
        }
        let Event::Committed { error, .. } = until(|| consumer.next_commit()) else { unreachable!() };
        assert_eq!(error.map(|error| error.is_retriable), (dialect == Dialect::Java).then_some(true));
    }
}

#[test]
fn with_the_consumer_protocol_a_commit_waits_for_the_coordinator_until_close() {
    let cluster = cluster();
    let is_away = without_coordinator(&cluster);
    let consumer = Consumer::new(options(&cluster, Dialect::Java, &["group.protocol=consumer"])).unwrap();
    consumer.commit_async(offsets(0, 1), Some(1)).unwrap();
    until(|| (cluster.count(ApiKey::OffsetCommit) > 2).then_some(()));
    is_away.store(false, Ordering::Relaxed);
    assert!(matches!(until(|| consumer.next_commit()), Event::Committed { error: None, .. }));

    is_away.store(true, Ordering::Relaxed);
    consumer.commit_async(offsets(0, 2), Some(2)).unwrap();
    let mut kinds = Vec::new();
    finish_with(&consumer, consumer.close(Leave::Default, TIMEOUT * 10), |event| {
        let Event::Committed { error, .. } = event else { panic!("unexpected {event:?}") };
        kinds.push(error.map(|error| error.kind));
    })
    .unwrap();
    assert_eq!(kinds, [Some(Kind::CommitFailed)]);
}

#[test]
fn a_commit_is_not_repeated_once_its_caller_has_gone() {
    let cluster = cluster();
    let is_away = without_coordinator(&cluster);
    let consumer = Consumer::new(options(&cluster, Dialect::Java, &[])).unwrap();
    assert_eq!(finish(&consumer, consumer.commit(offsets(0, 1), SLICE)).unwrap_err().kind, Kind::Timeout);
    drop(consumer.commit(offsets(1, 1), TIMEOUT * 10));
    // The lookup of the committed offsets waits until both earlier commits have ended.
    finish(&consumer, consumer.committed(&[t(0)], TIMEOUT)).unwrap();
    is_away.store(false, Ordering::Relaxed);
    assert_eq!(finish(&consumer, consumer.committed(&[t(0), t(1)], TIMEOUT)), Ok(Offsets::new()));
}

#[test]
fn closing_ends_after_a_wakeup_has_interrupted_a_commit() {
    let cluster = cluster();
    for round in 0..40 {
        let consumer = joined(options(&cluster, Dialect::Java, &[]));
        let mut request = consumer.commit(offsets(0, 0), TIMEOUT);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(SLICE * round / 200);
                consumer.wakeup();
            });
            let _ = consumer.wait(&mut request, TIMEOUT);
            drop(request);
            let mut revocations = 0;
            finish_with(&consumer, consumer.close(Leave::Default, TIMEOUT * 10), |event| {
                let Event::Revoked { id, .. } = event else { panic!("unexpected {event:?}") };
                revocations += 1;
                consumer.answer(id, Answer::Done).unwrap();
            })
            .unwrap();
            assert_eq!(revocations, 1);
        });
    }
}
