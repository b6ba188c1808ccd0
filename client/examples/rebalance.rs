//! Consumes in a group, and commits manually: after each poll, and before partitions move to another member.
//!
//! Start it several times to watch the partitions move:
//!
//! ```sh
//! cargo run -p weir-client --example rebalance -- localhost:9092 my-group my-topic
//! ```

use std::time::Duration;

use weir_client::{
    Consumer, ConsumerConfig, ConsumerHandle, Error, OffsetReset, RebalanceListener, TopicPartition,
};

struct CommitOnRevoke;

impl RebalanceListener for CommitOnRevoke {
    async fn assigned(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        partitions.iter().for_each(|partition| eprintln!("assigned {partition}"));
    }

    // The main loop is back in `poll`, so every record that it was given has been processed.
    async fn revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        partitions.iter().for_each(|partition| eprintln!("revoked {partition}"));
        if let Err(error) = consumer.commit().await {
            eprintln!("{error}");
        }
    }

    // Another member may already own the lost partitions, so it is too late to commit their offsets.
    async fn lost(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        partitions.iter().for_each(|partition| eprintln!("lost {partition}"));
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [bootstrap, group, topic] = &arguments[..] else {
        return Err("usage: rebalance HOST:PORT GROUP TOPIC".into());
    };
    let mut config = ConsumerConfig::new(bootstrap)
        .group_id(group)
        .auto_offset_reset(OffsetReset::Earliest)
        .enable_auto_commit(false);
    config.set("partition.assignment.strategy", "cooperative-sticky")?;
    let mut consumer = Consumer::connect(config).await?;
    consumer.set_rebalance_listener(CommitOnRevoke);
    consumer.subscribe([topic])?;
    loop {
        let records = consumer.poll(Duration::from_secs(1)).await?;
        for record in &records {
            println!("partition {} offset {}", record.partition(), record.offset());
        }
        if !records.is_empty() {
            match consumer.commit().await {
                // A rejected commit is not fatal: the next poll joins the group again.
                Err(error @ Error::CommitFailed { .. }) => eprintln!("{error}"),
                result => result?,
            }
        }
    }
}
