//! Group traffic never waits for `buffer.memory`, and a rebalance does not undo backpressure.

use std::collections::HashSet;

use super::support::*;

const GROUP: &str = "g";

async fn member(cluster: &Cluster, properties: &[(&str, &str)]) -> Consumer {
    let config = config(cluster, MIB).group_id(GROUP);
    let config = with(config, &[("group.protocol", "classic"), ("heartbeat.interval.ms", "50")]);
    let mut consumer = Consumer::connect(with(config, properties)).await.unwrap();
    consumer.subscribe([TOPIC]).unwrap();
    consumer
}

#[tokio::test]
async fn heartbeats_commits_and_metadata_continue_while_the_application_holds_all_memory() {
    // Use enough partitions that the group's responses are larger than the small frames that never wait for memory.
    let cluster = cluster(1, 300);
    Data::new(2, 5000).fill(&cluster, 1);
    let mut consumer = member(&cluster, &[]).await;
    let mut progress = Progress::default();
    let (held, _) = progress.hold_all(&mut consumer).await;
    let (generation, before) =
        (cluster.group(GROUP, |group| group.generation), cluster.count(ApiKey::Heartbeat));
    wait_until("heartbeats continue", || cluster.count(ApiKey::Heartbeat) > before + 50).await;

    consumer.commit().await.unwrap();
    let committed = consumer.committed(&tps(0..300)).await.unwrap();
    assert!(progress.0.iter().all(|(partition, next)| committed[&tp(*partition)].offset == *next));
    assert_eq!(consumer.partitions_for(TOPIC).await.unwrap().len(), 300);
    drop(held);
    progress.read_to_end(&mut consumer, &cluster).await;
    assert_eq!(cluster.group(GROUP, |group| group.generation), generation);
    finish(consumer).await;

    let requests = cluster.take_requests();
    let fetching: HashSet<_> =
        requests.iter().filter(|r| r.key == ApiKey::Fetch).map(|r| r.connection).collect();
    // Recognizes the Metadata request that checks the cluster id on a new connection, right after ApiVersions.
    let is_handshake =
        |request: &crate::broker::Request| request.key == ApiKey::Metadata && request.correlation_id == 2;
    for request in requests.iter().filter(|request| fetching.contains(&request.connection)) {
        assert!(
            matches!(request.key, ApiKey::Fetch | ApiKey::ApiVersions) || is_handshake(request),
            "{:?} on a fetch connection",
            request.key
        );
    }
}

#[tokio::test]
async fn a_rebalance_keeps_partitions_paused_and_held_records_charged() {
    for strategy in ["range", "cooperative-sticky"] {
        let cluster = cluster(2, 4);
        Data::new(10, 10_000).fill(&cluster, 10);
        let mut consumer = member(&cluster, &[("partition.assignment.strategy", strategy)]).await;
        let mut progress = Progress::default();
        let (held, _) = progress.hold_all(&mut consumer).await;
        consumer.pause(&tps(0..4)).unwrap();
        consumer.commit().await.unwrap();
        let generation = cluster.group(GROUP, |group| {
            group.is_rebalancing = true;
            group.generation
        });
        poll_until(&mut consumer, "the member has joined again", |consumer| {
            cluster.group(GROUP, |group| group.generation) > generation && consumer.assignment().len() == 4
        })
        .await;
        assert_quiet(&mut consumer).await;
        assert_eq!(consumer.paused(), tps(0..4), "{strategy}");
        assert!(used(&consumer) >= value_bytes(&held));
        held.iter().for_each(verify);
        drop(held);
        consumer.resume(&tps(0..4)).unwrap();
        progress.read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_resume_during_an_eager_rebalance_takes_effect() {
    for names_paused in [true, false] {
        let cluster = cluster(1, 1);
        let mut consumer = member(&cluster, &[("partition.assignment.strategy", "range")]).await;
        poll_until(&mut consumer, "the partition is assigned", |consumer| !consumer.assignment().is_empty())
            .await;
        consumer.pause(&[tp(0)]).unwrap();
        let gate = Gate::default();
        let hold = gate.clone();
        cluster.intercept(ApiKey::JoinGroup, move |_| Action::Hold(hold.clone()));
        cluster.group(GROUP, |group| group.is_rebalancing = true);
        poll_until(&mut consumer, "the partition is revoked", |consumer| consumer.assignment().is_empty())
            .await;
        consumer.resume(&if names_paused { consumer.paused() } else { consumer.assignment() }).unwrap();
        gate.open();
        Data::new(10, 100).fill(&cluster, 1);
        Progress::default().read_to_end(&mut consumer, &cluster).await;
        finish(consumer).await;
    }
}
