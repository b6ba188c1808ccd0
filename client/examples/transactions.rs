//! Copies a topic to another in upper case, exactly once: the output and the input's offsets commit in one transaction.
//! It needs a broker with transactions, and ends when it has copied all input.
//!
//! ```sh
//! cargo run -p weir-client --example transactions -- localhost:9092 words shouted
//! ```

use std::time::Duration;

use weir_client::{
    Consumer, ConsumerConfig, Error, IsolationLevel, OffsetAndMetadata, OffsetReset, Offsets, Producer,
    ProducerConfig, ProducerRecord, Record,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [bootstrap, input, output] = &std::env::args().skip(1).collect::<Vec<_>>()[..] else {
        return Err("usage: transactions HOST:PORT INPUT OUTPUT".into());
    };
    // Each instance needs its own transactional.id, and keeps it across restarts.
    let name = format!("{input}-to-{output}");
    let producer = Producer::connect(ProducerConfig::new(bootstrap).transactional_id(&name)).await?;
    let config = ConsumerConfig::new(bootstrap)
        .group_id(&name)
        .enable_auto_commit(false)
        .auto_offset_reset(OffsetReset::Earliest)
        .isolation_level(IsolationLevel::ReadCommitted);
    let mut consumer = Consumer::connect(config).await?;
    consumer.subscribe([input])?;

    loop {
        let records = consumer.poll(Duration::from_secs(1)).await?;
        if records.is_empty() {
            // An empty poll does not mean the end: the consumer may still be joining, or a broker may be down.
            let assigned = consumer.assignment();
            match consumer.status().error {
                Some(error) => eprintln!("waiting: {error}"),
                None if !assigned.is_empty() && assigned.iter().all(|id| consumer.lag(id) == Some(0)) => {
                    break;
                }
                None => {}
            }
            continue;
        }
        match copy(&producer, &consumer, &records, output).await {
            Ok(()) => println!("committed {} records", records.len()),
            Err(Error::AbortRequired(cause)) => {
                eprintln!("aborting: {cause}");
                producer.abort_transaction().await?;
                // Seek back to read the aborted transaction's input again. Seeking in reverse order leaves each partition at
                // its first record.
                let assigned = consumer.assignment();
                for record in
                    records.iter().rev().filter(|record| assigned.contains(record.topic_partition()))
                {
                    consumer.seek(record.topic_partition(), record.offset())?;
                }
            }
            // Exit on any other error. At its next startup, the program completes or aborts the transaction and resumes at
            // the committed offsets.
            Err(error) => return Err(error.into()),
        }
    }
    consumer.close().await?;
    Ok(producer.close().await?)
}

async fn copy(
    producer: &Producer,
    consumer: &Consumer,
    records: &[Record],
    output: &str,
) -> Result<(), Error> {
    // Take the group metadata under which these records were read. If that membership ends before the commit, the
    // coordinator refuses the offsets.
    let group = consumer.group_metadata()?;
    let mut offsets = Offsets::new();
    producer.begin_transaction()?;
    for record in records {
        let value = record.value().map(<[u8]>::to_ascii_uppercase);
        // The record's delivery need not be awaited, because committing the transaction fails if it was not delivered.
        producer
            .send(ProducerRecord::new(output).nullable_key(record.key()).nullable_value(value.as_deref()))
            .await?;
        offsets.insert(record.topic_partition().clone(), OffsetAndMetadata::new(record.offset() + 1));
    }
    producer.send_offsets_to_transaction(&offsets, &group).await?;
    producer.commit_transaction().await
}
