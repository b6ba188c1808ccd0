//! Creates a topic, changes it, sets a group's offsets, prints the group's lag, and deletes both.
//!
//! ```sh
//! cargo run -p weir-client --example admin -- localhost:9092
//! ```

use weir_client::{
    Admin, ClientConfig, ConfigChange, ConfigResource, IsolationLevel, NewPartitions, NewTopic,
    OffsetAndMetadata, OffsetSpec, Offsets, TopicPartition,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bootstrap = std::env::args().nth(1).ok_or("usage: admin HOST:PORT")?;
    let admin = Admin::connect(ClientConfig::new(bootstrap)).await?;
    for broker in admin.describe_cluster().await?.brokers {
        println!("broker {} is at {}:{}", broker.id, broker.host, broker.port);
    }

    let topic = format!("admin-example-{}", std::process::id());
    admin.create_topic(NewTopic::new(&topic).partitions(2).config("retention.ms", "3600000")).await?;
    admin.create_partitions(&topic, NewPartitions::increase_to(3)).await?;
    admin
        .alter_config(&ConfigResource::topic(&topic), [ConfigChange::set("compression.type", "zstd")])
        .await?;

    let partitions = admin.describe_topic(&topic).await?.partitions;
    let wanted: Vec<_> = partitions
        .iter()
        .map(|entry| (TopicPartition::new(&*topic, entry.partition), OffsetSpec::Latest))
        .collect();
    let group = format!("{topic}-readers");
    let offsets: Offsets =
        wanted.iter().map(|(partition, _)| (partition.clone(), OffsetAndMetadata::new(0))).collect();
    for result in admin.alter_group_offsets(&group, &offsets).await?.into_values() {
        result?;
    }

    let committed = admin.group_offsets(&group).await?;
    for (partition, end) in admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await? {
        if let Some(position) = committed.get(&partition) {
            println!("{group} lags by {} in {partition}", end.offset - position.offset);
        }
    }

    admin.delete_group(&group).await?;
    admin.delete_topic(&topic).await?;
    Ok(())
}
