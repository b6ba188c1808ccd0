//! Tests of `poll_batch`, and of how a consumer reports reaching the end of a partition.

use weir_client::{ConsumerEvent, IsolationLevel};

use super::support::*;
use crate::producer::within;

const FOREVER: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn a_batch_ends_at_its_count_its_size_or_its_timeout() {
    for codec in [Codec::None, Codec::Zstd] {
        let cluster = cluster(2, 2);
        Data::new(10, 1000).codec(codec).fill(&cluster, 50);
        let mut consumer = assigned(&cluster, config(&cluster, 16 * MIB).max_poll_records(7)).await;
        let mut progress = Progress::default();
        for (max_records, max_bytes, expected) in [(600, usize::MAX, 600), (600, 100_500, 101), (600, 1, 1)] {
            let batch = within(consumer.poll_batch(max_records, max_bytes, FOREVER)).await.unwrap();
            assert_eq!(batch.len(), expected, "{codec:?}");
            progress.accept(&batch);
        }
        while progress.of(0) + progress.of(1) < 1000 {
            progress.accept(&within(consumer.poll_batch(600, usize::MAX, BRIEF)).await.unwrap());
        }
        assert!(matches!(consumer.poll_batch(0, 1, BRIEF).await, Err(Error::Usage(_))));
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_batch_ends_when_it_holds_the_memory() {
    for codec in [Codec::None, Codec::Lz4] {
        let cluster = cluster(1, 2);
        Data::new(10, 4000).codec(codec).fill(&cluster, 100);
        let mut consumer = assigned(&cluster, config(&cluster, 2 * MIB)).await;
        let mut progress = Progress::default();
        for _ in 0..3 {
            let batch = within(consumer.poll_batch(10_000, usize::MAX, FOREVER)).await.unwrap();
            assert!(!batch.is_empty());
            progress.accept(&batch);
        }
        finish(consumer).await;
    }
}

#[tokio::test]
async fn a_cancelled_batch_is_delivered_again() {
    let cluster = cluster(1, 1);
    Data::new(10, 100).fill(&cluster, 3);
    let mut consumer = assigned(&cluster, config(&cluster, MIB)).await;
    let handle = consumer.handle();
    tokio::select! {
        _ = consumer.poll_batch(100, usize::MAX, FOREVER) => panic!("the batch is not full"),
        () = wait_until("all is collected", || handle.lag(&tp(0)) == Some(0)) => {}
    }
    assert_eq!(consumer.position(&tp(0)).await.unwrap(), 0);
    Progress::default().read_to_end(&mut consumer, &cluster).await;
    finish(consumer).await;
}

#[tokio::test]
async fn the_end_is_announced_for_an_empty_log_and_after_an_aborted_transaction() {
    let cluster = cluster(1, 1);
    let mut consumer =
        assigned(&cluster, config(&cluster, MIB).isolation_level(IsolationLevel::ReadCommitted)).await;
    let mut next = async || match within(consumer.recv_event()).await.unwrap() {
        ConsumerEvent::Record(record) => ("record", record.offset()),
        ConsumerEvent::EndOfPartition { offset, .. } => ("end", offset),
        other => panic!("{other:?}"),
    };
    assert_eq!(next().await, ("end", 0));
    let data = Data::new(2, 100);
    let aborted = builder(Codec::None, data.values(0, 2)).producer(1, 0, 0).transactional().build().unwrap();
    cluster.partition(TOPIC, 0, |log| {
        log.append(batch(Codec::None, data.values(0, 0)));
        log.append(aborted);
        log.end_transaction(1, false);
    });
    assert_eq!([next().await, next().await, next().await], [("record", 0), ("record", 1), ("end", 5)]);
    assert!(tokio::time::timeout(5 * BRIEF, next()).await.is_err());
    finish(consumer).await;
}
