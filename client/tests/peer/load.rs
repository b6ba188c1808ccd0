//! This client's producers in the randomized runs. `tests/weirtest/randomized/programs.py` describes their lines.

use std::time::Duration;

use weir_client::{
    Error, GroupMetadata, OffsetAndMetadata, Offsets, Producer, ProducerConfig, ProducerRecord, Result,
    TopicPartition,
};

use crate::input_lines;

/// How long a transaction stays open, so that a late request can meet it.
const OPEN_TIME: Duration = Duration::from_millis(400);

pub(crate) async fn write(config: ProducerConfig, topic: &str) -> Result<()> {
    let (producer, mut lines) = (Producer::connect_lazy(config)?, input_lines());
    while let Some(line) = lines.recv().await {
        let (value, partition) = line.split_once(' ').unwrap();
        let sent = producer
            .send(ProducerRecord::new(topic).partition(partition.parse().unwrap()).value(value))
            .await;
        let value = value.to_owned();
        tokio::spawn(async move {
            match async { sent?.await }.await {
                Ok(acked) => println!("acked {value} {}", acked.offset().unwrap_or(-1)),
                Err(error) => println!("error {error}"),
            }
        });
    }
    Ok(())
}

pub(crate) async fn transact(config: ProducerConfig, topic: &str) -> Result<()> {
    let (mut producer, mut lines) = (start(&config).await, input_lines());
    while let Some(line) = lines.recv().await {
        let [name, partitions, end] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let mut result = run(&producer, topic, name, partitions, end == "commit").await;
        if let Err(error @ Error::AbortRequired(_)) = &result {
            println!("error {error}");
            result = abort(&producer, name).await;
        }
        if let Err(error) = result {
            println!("error {error}");
            producer = start(&config).await;
        }
        println!("done {name}");
    }
    Ok(())
}

async fn start(config: &ProducerConfig) -> Producer {
    loop {
        match Producer::connect(config.clone()).await {
            Ok(producer) => return producer,
            Err(error) => println!("error {error}"),
        }
        tokio::time::sleep(OPEN_TIME).await;
    }
}

async fn run(producer: &Producer, topic: &str, name: &str, partitions: &str, commits: bool) -> Result<()> {
    producer.begin_transaction()?;
    let mut deliveries = Vec::new();
    for partition in partitions.split(',') {
        let value = format!("{name}/{partition}");
        let record = ProducerRecord::new(topic).partition(partition.parse().unwrap()).value(&value);
        deliveries.push((producer.send(record).await?, value));
    }
    for (delivery, value) in deliveries {
        if let Ok(acked) = delivery.await {
            println!("acked {value} {}", acked.offset().unwrap_or(-1));
        }
    }
    let offsets = Offsets::from([(TopicPartition::new("plain", 0), OffsetAndMetadata::new(1))]);
    producer.send_offsets_to_transaction(&offsets, &GroupMetadata::new(name)).await?;
    tokio::time::sleep(OPEN_TIME).await;
    if !commits {
        return abort(producer, name).await;
    }
    producer.commit_transaction().await?;
    println!("committed {name}");
    Ok(())
}

async fn abort(producer: &Producer, name: &str) -> Result<()> {
    producer.abort_transaction().await?;
    println!("aborted {name}");
    Ok(())
}
