//! Tests that the application can see broker outages, partitions stopped by an error and recreated topics.

use super::support::*;

#[tokio::test]
async fn the_status_names_a_broker_that_is_down_from_the_start_or_later() {
    let cluster = cluster(1, 1);
    let mut consumer = Consumer::connect_lazy(config(&cluster, MIB)).unwrap();
    cluster.set_down(0, true);
    consumer.assign([tp(0)]).unwrap();
    for _ in 0..2 {
        cluster.set_down(0, true);
        let names_it = |error: Error| error.to_string().contains(&cluster.bootstrap());
        poll_until(&mut consumer, "it fails", |it| {
            it.status().error.is_some_and(names_it) && it.lag(&tp(0)).is_none()
        })
        .await;
        let before = consumer.status().last_fetch;
        cluster.set_down(0, false);
        poll_until(&mut consumer, "it recovers", |consumer| {
            let status = consumer.status();
            status.error.is_none() && status.last_fetch > before && consumer.lag(&tp(0)) == Some(0)
        })
        .await;
    }
    finish(consumer).await;
}

#[tokio::test]
async fn a_stopped_partition_is_listed_until_a_seek() {
    let cluster = cluster(1, 1);
    let mut consumer = assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::None)).await;
    recv(&mut consumer).await.unwrap_err();
    assert!(matches!(&consumer.status().stopped[..], [(_, Error::NoOffset(_))]));
    consumer.seek(&tp(0), 0).unwrap();
    assert!(consumer.status().stopped.is_empty());
    finish(consumer).await;
}

#[tokio::test]
async fn a_topic_that_is_created_again_with_more_records_is_reset() {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 1);
    let mut consumer =
        assigned(&cluster, with(config(&cluster, MIB), &[("metadata.max.age.ms", "50")])).await;
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    cluster.state(|state| state.topics.clear());
    poll_until(&mut consumer, "the topic is missing", |consumer| consumer.status().error.is_some()).await;
    consumer.pause(&[tp(0)]).unwrap();
    cluster.create_topic(TOPIC, 1);
    Data::new(25, 100).fill(&cluster, 1);
    reach_position(&mut consumer, 0, 0).await;
    consumer.resume(&[tp(0)]).unwrap();
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn a_position_of_zero_is_kept_when_the_topic_is_created_again() {
    let cluster = cluster(1, 1);
    cluster.advertise(ApiKey::Fetch, 4..=13);
    let mut consumer = assigned(&cluster, config(&cluster, MIB).auto_offset_reset(OffsetReset::Latest)).await;
    reach_position(&mut consumer, 0, 0).await;
    crate::identity::create_again(&cluster, [batch(Codec::None, Data::new(5, 100).values(0, 0))]);
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}
