//! This client as a peer of the Java client and librdkafka. `tests/client/peers.py` describes the commands and their lines.

mod load;

use std::time::Duration;

use tokio::sync::mpsc;
use weir_client::{
    Consumer, ConsumerConfig, ConsumerHandle, Delivery, Producer, ProducerConfig, ProducerRecord,
    RebalanceListener, Record, Result, TopicPartition,
};

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [command, topics, properties @ ..] = &arguments[..] else { panic!("expected a command and topics") };
    let properties = properties.iter().map(|pair| pair.split_once('=').expect("expected PROPERTY=VALUE"));
    if command != "consume" {
        let mut config = ProducerConfig::default();
        for (name, value) in properties {
            config.set(name, value)?;
        }
        match command.as_str() {
            "write" => load::write(config, topics).await,
            "transact" => load::transact(config, topics).await,
            _ => produce(Producer::connect(config).await?, topics).await,
        }
    } else {
        let mut config = ConsumerConfig::default();
        for (name, value) in properties {
            config.set(name, value)?;
        }
        consume(Consumer::connect(config).await?, topics).await
    }
}

fn input_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1024);
    std::thread::spawn(move || {
        std::io::stdin().lines().try_for_each(|line| sender.blocking_send(line.unwrap()))
    });
    receiver
}

async fn produce(producer: Producer, topic: &str) -> Result<()> {
    let (deliveries, mut pending) = mpsc::unbounded_channel::<Delivery>();
    let reporter = tokio::spawn(async move {
        while let Some(delivery) = pending.recv().await {
            match delivery.await {
                Ok(acked) => println!("acked {} {}", acked.partition(), acked.offset().unwrap()),
                Err(error) => println!("error {error}"),
            }
        }
    });
    let mut lines = input_lines();
    while let Some(line) = lines.recv().await {
        let (timestamp, fields) = line.split_once(' ').unwrap();
        let fields: Vec<_> = fields.split(' ').map(parse_field).collect();
        let headers: Vec<_> =
            fields[2..].chunks(2).map(|pair| (pair[0].as_deref().unwrap(), pair[1].as_deref())).collect();
        let record = ProducerRecord::new(topic)
            .timestamp_ms(timestamp.parse().unwrap())
            .nullable_key(fields[0].as_deref())
            .nullable_value(fields[1].as_deref())
            .headers(&headers);
        deliveries.send(producer.send(record).await?).unwrap();
    }
    drop(deliveries);
    reporter.await.unwrap();
    producer.close().await
}

async fn consume(mut consumer: Consumer, topics: &str) -> Result<()> {
    consumer.set_rebalance_listener(Reporter);
    consumer.subscribe(topics.split(','))?;
    let input = input_lines();
    while !input.is_closed() {
        match consumer.poll(Duration::from_millis(100)).await {
            Ok(records) => records.iter().for_each(print_record),
            Err(error) => println!("error {error}"),
        }
    }
    consumer.close().await
}

struct Reporter;

impl RebalanceListener for Reporter {
    async fn assigned(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        print_event("assigned", partitions);
    }

    async fn revoked(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        print_event("revoked", partitions);
    }

    async fn lost(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        print_event("lost", partitions);
    }
}

fn print_event(event: &str, partitions: &[TopicPartition]) {
    println!("{event} {}", partitions.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
}

fn print_record(record: &Record) {
    let headers = record.headers().flat_map(|header| [Some(header.key), header.value]);
    let fields: Vec<_> =
        [record.key(), record.value()].into_iter().chain(headers).map(format_field).collect();
    let (topic, partition, offset) = (record.topic(), record.partition(), record.offset());
    println!("record {topic} {partition} {offset} {} {}", record.timestamp_ms(), fields.join(" "));
}

fn parse_field(field: &str) -> Option<Vec<u8>> {
    let hex = field.strip_prefix('x')?;
    Some((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect())
}

fn format_field(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return "-".to_owned() };
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    "x".chars().chain(digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))).collect()
}
