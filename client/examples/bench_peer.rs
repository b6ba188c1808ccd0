//! weir's peer for `bench/client.py`, which describes the commands. It uses the system's allocator and one thread.

use std::collections::VecDeque;
use std::error::Error;
use std::io::stdin;
use std::time::Duration;

use weir_client::{Consumer, ConsumerConfig, Producer, ProducerConfig, ProducerRecord, TopicPartition};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let bootstrap = std::env::args().nth(1).ok_or("usage: bench_peer HOST:PORT")?;
    println!("weir {}", env!("CARGO_PKG_VERSION"));
    while let Some(line) = read_line()? {
        match line.splitn(6, ' ').collect::<Vec<_>>()[..] {
            ["produce", topic, codec, size, count, path] => {
                produce(&bootstrap, topic, codec, size.parse()?, count.parse()?, path).await?;
            }
            ["consume", topic, partitions, count] => {
                consume(&bootstrap, topic, partitions.parse()?, count.parse()?).await?;
            }
            _ => return Err(format!("unknown command: {line}").into()),
        }
    }
    Ok(())
}

/// Blocks the runtime, so that the client does no work outside the measured interval.
fn read_line() -> Result<Option<String>> {
    Ok(stdin().lines().next().transpose()?)
}

/// Prints a benchmark step's result, then waits for a line on standard input while the benchmark driver reads this process's
/// CPU time.
fn step(name: &str, records: usize, checksum: usize) -> Result {
    println!("{name} {records} {checksum}");
    read_line().map(drop)
}

async fn produce(bootstrap: &str, topic: &str, codec: &str, size: usize, count: usize, path: &str) -> Result {
    let values = std::fs::read(path)?;
    let mut config = ProducerConfig::new(bootstrap);
    config.set("enable.idempotence", "true")?.set("compression.type", codec)?.set("linger.ms", "10")?;
    config.set("batch.size", "262144")?.set("buffer.memory", "32MiB")?;
    let producer = Producer::connect(config).await?;
    producer.send(ProducerRecord::new(topic).value(b"first")).await?.await?;
    step("ready", 0, 0)?;
    // Allow as many unacknowledged records as fit in the producer's buffer, and check the result of every delivery.
    let window = (32 << 20) / size;
    let mut deliveries = VecDeque::new();
    for value in values.chunks_exact(size).cycle().take(count) {
        deliveries.push_back(producer.send(ProducerRecord::new(topic).value(value)).await?);
        if deliveries.len() > window
            && let Some(oldest) = deliveries.pop_front()
        {
            oldest.await?;
        }
    }
    for delivery in deliveries {
        delivery.await?;
    }
    step("done", count, 0)?;
    Ok(producer.close().await?)
}

async fn consume(bootstrap: &str, topic: &str, partitions: i32, count: usize) -> Result {
    let mut consumer = Consumer::connect(ConsumerConfig::new(bootstrap).buffer_memory(16 << 20)).await?;
    consumer.partitions_for(topic).await?;
    step("ready", 0, 0)?;
    consumer.assign((0..partitions).map(|partition| TopicPartition::new(topic, partition)))?;
    for partition in consumer.assignment() {
        consumer.seek(&partition, 0)?;
    }
    let (mut records, mut checksum) = (0, 0);
    while records < count {
        for record in consumer.poll(Duration::from_secs(1)).await? {
            let value = record.value().ok_or("a record has no value")?;
            checksum += value.len() + usize::from(value[value.len() / 2]);
            records += 1;
        }
    }
    step("done", records, checksum)?;
    Ok(consumer.close().await?)
}
