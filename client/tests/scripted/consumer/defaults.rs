//! Where a consumer starts and continues while `auto.offset.reset` is unset.

use super::support::*;

fn unset(cluster: &Cluster) -> ConsumerConfig {
    with(config(cluster, MIB).group_id("g"), &[("auto.offset.reset", ""), ("metadata.max.age.ms", "50")])
}

#[tokio::test]
async fn only_a_group_without_any_offset_starts_at_its_end() {
    for (other, reset, expected) in
        [(Some(TOPIC), "", 0), (Some(TOPIC), "latest", 10), (Some("other"), "", 0), (None, "", 10)]
    {
        let cluster = cluster(1, 2);
        Data::new(10, 100).fill(&cluster, 1);
        if let Some(topic) = other {
            cluster.group("g", |group| group.commit(topic, 0, 3));
        }
        let mut consumer =
            Consumer::connect(with(unset(&cluster), &[("auto.offset.reset", reset)])).await.unwrap();
        consumer.assign([tp(1)]).unwrap();
        assert_eq!(consumer.position(&tp(1)).await.unwrap(), expected, "{other:?} {reset}");
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_topic_that_is_created_after_the_subscription_is_read_from_its_start() {
    let cluster = Cluster::start(1);
    cluster.create_topic("other", 1);
    let mut consumer = Consumer::connect(unset(&cluster)).await.unwrap();
    consumer.subscribe_pattern(".*").unwrap();
    poll_until(&mut consumer, "it has joined", |consumer| consumer.assignment().len() == 1).await;
    // The consumer joins again only in a poll, so the records precede the assignment.
    cluster.create_topic(TOPIC, 1);
    Data::new(10, 100).fill(&cluster, 1);
    assert_eq!(offsets(&mut consumer, 10).await, Vec::from_iter(0..10));
    finish(consumer).await;
}

#[tokio::test]
async fn a_position_outside_the_log_continues_at_the_oldest_record() {
    for committed in [9, 99] {
        let cluster = cluster(1, 1);
        Data::new(10, 100).fill(&cluster, 3);
        cluster.partition(TOPIC, 0, |log| log.start_offset = 10);
        cluster.group("g", |group| group.commit(TOPIC, 0, committed));
        let mut consumer = assigned(&cluster, unset(&cluster)).await;
        assert_eq!(offsets(&mut consumer, 20).await, Vec::from_iter(10..30));
        finish(consumer).await;
    }
}
