//! No error of a fetched partition stalls it in silence.

use super::support::*;
use crate::warnings;

/// The codes for which Java's consumer repeats the fetch, from `FetchCollector.handleInitializeErrors`. It throws all others.
const RETRIED_BY_JAVA: [ErrorCode; 10] = [
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REPLICA_NOT_AVAILABLE,
    ErrorCode::KAFKA_STORAGE_ERROR,
    ErrorCode::FENCED_LEADER_EPOCH,
    ErrorCode::OFFSET_NOT_AVAILABLE,
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::UNKNOWN_TOPIC_ID,
    ErrorCode::INCONSISTENT_TOPIC_ID,
    ErrorCode::UNKNOWN_LEADER_EPOCH,
    ErrorCode::UNKNOWN_SERVER_ERROR,
];

#[tokio::test]
async fn a_poll_returns_each_code_that_javas_consumer_throws() {
    let known = (-1..1000).map(ErrorCode).filter(|code| !code.is_ok() && code.name().is_some());
    for code in known.chain([ErrorCode(9999)]) {
        let cluster = cluster(1, 1);
        Data::new(1, 100).fill(&cluster, 1);
        cluster.intercept_once(ApiKey::Fetch, move |request| {
            request.edit(move |response: &mut FetchResponse| {
                let partition = &mut response.responses[0].partitions[0];
                (partition.error_code, partition.records) = (code, None);
            })
        });
        let mut consumer =
            assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::None)).await;
        consumer.seek(&tp(0), 0).unwrap();
        match (recv(&mut consumer).await, code) {
            (Err(Error::UnreadableBatch { base_offset: 0, .. }), ErrorCode::CORRUPT_MESSAGE)
            | (Err(Error::OffsetOutOfRange { offset: 0, .. }), ErrorCode::OFFSET_OUT_OF_RANGE) => {
                consumer.seek(&tp(0), 0).unwrap();
            }
            // Java only logs UNKNOWN_SERVER_ERROR.
            (Err(error), _) if !RETRIED_BY_JAVA[..9].contains(&code) => {
                assert_eq!((error.code(), error.is_retriable()), (Some(code), false), "{error}");
            }
            (Ok(_), _) if RETRIED_BY_JAVA.contains(&code) => continue,
            (result, _) => panic!("{code} gives {result:?}"),
        }
        assert_eq!(offsets(&mut consumer, 1).await, [0], "after {code}");
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_retried_error_of_a_fetch_a_lookup_or_a_join_is_named_if_it_lasts() {
    warnings::record();
    let cluster = cluster(1, 3);
    cluster.partition(TOPIC, 1, |it| it.error = Some(ErrorCode::KAFKA_STORAGE_ERROR));
    cluster.partition(TOPIC, 2, |it| it.error = Some(ErrorCode::OFFSET_NOT_AVAILABLE));
    cluster.state(|state| state.coordinator = 9);
    let mut consumers = Vec::new();
    for partition in [1, 2] {
        consumers.push(Consumer::connect(config(&cluster, MIB)).await.unwrap());
        consumers.last_mut().unwrap().assign([tp(partition)]).unwrap();
    }
    consumers[0].seek(&tp(1), 0).unwrap();
    let mut member = Consumer::connect(config(&cluster, MIB).group_id("stalled")).await.unwrap();
    member.subscribe([TOPIC]).unwrap();
    assert_quiet(&mut member).await;
    warnings::logged(&["fetching t-1", "KAFKA_STORAGE_ERROR", "requests have failed for"]).await;
    warnings::logged(&["offset of t-2", "OFFSET_NOT_AVAILABLE", "requests have failed for"]).await;
    warnings::logged(&["\"stalled\"", "COORDINATOR_NOT_AVAILABLE", "requests have failed for"]).await;
}
