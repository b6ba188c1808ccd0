//! Fetch sessions (KIP-227) and the versions of Fetch.

use super::support::*;

fn fetches(cluster: &Cluster) -> Vec<FetchRequest> {
    cluster.requests(ApiKey::Fetch).iter().map(|request| request.decode()).collect()
}

#[tokio::test]
async fn an_incremental_fetch_names_only_what_changed() {
    let cluster = cluster(1, 50);
    Data::new(1, 100).fill(&cluster, 1);
    let mut consumer = assigned(&cluster, config(&cluster, 16 * MIB)).await;
    let mut progress = Progress::default();
    progress.read_to_end(&mut consumer, &cluster).await;
    let is_empty = |fetch: &FetchRequest| fetch.session_epoch > 0 && fetch.topics.is_empty();
    poll_until(&mut consumer, "a fetch names nothing", |_| fetches(&cluster).last().is_some_and(is_empty))
        .await;

    cluster.take_requests();
    for _ in 0..5 {
        Data::new(1, 100).append(&cluster, 7, 1);
        progress.read_to_end(&mut consumer, &cluster).await;
    }
    consumer.pause(&[tp(9)]).unwrap();
    let forgets =
        |fetch: &FetchRequest| fetch.forgotten_topics_data.iter().any(|topic| topic.partitions.contains(&9));
    poll_until(&mut consumer, "the paused partition is forgotten", |_| fetches(&cluster).iter().any(forgets))
        .await;
    for fetch in fetches(&cluster) {
        assert!(fetch.session_epoch > 0, "{fetch:?}");
        assert!(
            fetch.topics.iter().flat_map(|topic| &topic.partitions).all(|named| named.partition == 7),
            "{fetch:?}"
        );
    }
    finish(consumer).await;
}

#[tokio::test]
async fn an_evicted_or_rejected_session_is_replaced_without_an_error() {
    let cluster = cluster(1, 4);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let mut progress = Progress::default();
    for error in
        [None, Some(ErrorCode::INVALID_FETCH_SESSION_EPOCH), Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)]
    {
        let is_incremental = |fetch: &FetchRequest| fetch.session_epoch > 0;
        poll_until(&mut consumer, "there is a session", |_| {
            fetches(&cluster).last().is_some_and(is_incremental)
        })
        .await;
        cluster.take_requests();
        match error {
            None => cluster.evict_fetch_sessions(),
            Some(error_code) => cluster.intercept_once(ApiKey::Fetch, move |request| {
                request.respond(&FetchResponse { error_code, ..Default::default() })
            }),
        }
        Data::new(10, 10_000).fill(&cluster, 5);
        progress.read_to_end(&mut consumer, &cluster).await;
        assert!(fetches(&cluster).iter().any(|fetch| fetch.session_epoch == 0));
    }
    finish(consumer).await;
}

#[tokio::test]
async fn a_lost_response_does_not_desynchronize_the_session() {
    let cluster = cluster(1, 4);
    Data::new(10, 10_000).fill(&cluster, 20);
    let mut count = 0;
    cluster.intercept(ApiKey::Fetch, move |_| {
        count += 1;
        if count % 3 == 0 { Action::DropResponse } else { Action::Pass }
    });
    read_everything(&cluster, config(&cluster, MIB)).await;
}

#[tokio::test]
async fn a_throttled_fetch_delays_the_next_and_loses_nothing() {
    // Over its quota, a client gets an empty response at once and is expected to wait (KIP-219).
    for throttled in [1, 3] {
        let cluster = cluster(1, 4);
        Data::new(10, 10_000).fill(&cluster, 10);
        let mut count = 0;
        cluster.intercept_once(ApiKey::Fetch, move |request| {
            count += 1;
            let session_id = request.decode::<FetchRequest>().session_id;
            if count < throttled {
                return Action::Pass;
            }
            request.edit(move |response: &mut FetchResponse| {
                *response = FetchResponse { throttle_time_ms: 300, session_id, ..Default::default() };
            })
        });
        read_everything(&cluster, config(&cluster, MIB)).await;
        let requests = cluster.requests(ApiKey::Fetch);
        assert!(
            requests[throttled].received - requests[throttled - 1].received >= Duration::from_millis(300)
        );
    }
}

#[tokio::test]
async fn every_version_of_fetch_is_read() {
    for version in 4..=13 {
        let cluster = cluster(1, 3);
        cluster.advertise(ApiKey::Fetch, 0..=version);
        Data::new(10, 10_000).fill(&cluster, 5);
        read_everything(&cluster, config(&cluster, MIB)).await;
        assert!(cluster.requests(ApiKey::Fetch).iter().all(|request| request.version == version));
    }
}

#[tokio::test]
async fn kafka_2_1_is_read_across_a_leader_change() {
    let cluster = cluster(2, 4);
    cluster.advertise_kafka_2_1();
    Codec::ALL.into_iter().for_each(|codec| Data::new(10, 1000).codec(codec).fill(&cluster, 2));
    let mut consumer = assigned(&cluster, config(&cluster, 4 * MIB).client_rack("a")).await;
    let mut progress = Progress::default();
    progress.read_to_end(&mut consumer, &cluster).await;
    cluster.move_leader(TOPIC, 0, 1);
    cluster.move_leader(TOPIC, 1, 1);
    Data::new(10, 1000).fill(&cluster, 2);
    progress.read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_broker_without_a_usable_version_of_fetch_is_reported() {
    let cluster = cluster(1, 1);
    cluster.advertise(ApiKey::Fetch, 0..=3);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let error = Progress::default().read_to_error(&mut consumer).await;
    assert!(matches!(&error, Error::Unsupported(text) if text.contains("Fetch v0-v3")), "{error}");
    finish(consumer).await;
}
