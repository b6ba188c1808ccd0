//! Isolation levels: aborted and open transactions, and their markers.

use weir_client::IsolationLevel;

use super::support::*;

fn write(cluster: &Cluster, producer_id: i64, data: Data) {
    let values = data.values(0, end_offsets(cluster)[0]);
    cluster.append(
        TOPIC,
        0,
        builder(data.codec, values).producer(producer_id, 0, 0).transactional().build().unwrap(),
    );
}

fn end(cluster: &Cluster, producer_id: i64, commit: bool) {
    cluster.partition(TOPIC, 0, |log| log.end_transaction(producer_id, commit));
}

fn read_committed(cluster: &Cluster, buffer_bytes: usize) -> ConsumerConfig {
    config(cluster, buffer_bytes).isolation_level(IsolationLevel::ReadCommitted)
}

/// Two producers that each abort one transaction and commit one, interleaved, with an abort at the end.
fn interleaved(codec: Codec) -> Cluster {
    let (cluster, data) = (cluster(1, 1), Data::new(2, 100).codec(codec));
    write(&cluster, 1, data); // 0 and 1, aborted
    write(&cluster, 2, data); // 2 and 3
    data.append(&cluster, 0, 1); // 4 and 5
    write(&cluster, 1, data); // 6 and 7, aborted
    end(&cluster, 2, true);
    write(&cluster, 2, data); // 9 and 10, aborted
    end(&cluster, 1, false);
    write(&cluster, 1, data); // 12 and 13
    end(&cluster, 1, true);
    end(&cluster, 2, false);
    cluster
}

#[tokio::test]
async fn read_committed_skips_aborted_transactions_from_any_position_and_at_any_fetch_size() {
    for (codec, fetch_bytes) in [(Codec::None, 1), (Codec::None, 700), (Codec::None, MIB), (Codec::Zstd, MIB)]
    {
        let cluster = interleaved(codec);
        let config = read_committed(&cluster, 4 * MIB).max_partition_fetch_bytes(fetch_bytes);
        let mut consumer = assigned(&cluster, config.fetch_max_wait(Duration::from_millis(10))).await;
        for start in 0..16 {
            consumer.seek(&tp(0), start).unwrap();
            let expected: Vec<_> =
                [2, 3, 4, 5, 12, 13].into_iter().filter(|offset| *offset >= start).collect();
            assert_eq!(offsets(&mut consumer, expected.len()).await, expected, "from {start}");
            reach_position(&mut consumer, 0, 16).await;
        }
        finish(consumer).await;
    }
}

#[tokio::test]
async fn read_uncommitted_delivers_aborted_records_but_no_markers() {
    let cluster = interleaved(Codec::None);
    let mut consumer =
        assigned(&cluster, with(config(&cluster, MIB), &[("isolation.level", "read_uncommitted")])).await;
    assert_eq!(offsets(&mut consumer, 12).await, [0, 1, 2, 3, 4, 5, 6, 7, 9, 10, 12, 13]);
    reach_position(&mut consumer, 0, 16).await;
    finish(consumer).await;
}

#[tokio::test]
async fn an_open_transaction_holds_back_everything_after_it() {
    let (cluster, data) = (cluster(1, 1), Data::new(1, 100));
    data.append(&cluster, 0, 1);
    write(&cluster, 1, data);
    data.append(&cluster, 0, 1);
    let mut consumer = assigned(&cluster, read_committed(&cluster, MIB)).await;
    assert_eq!(offsets(&mut consumer, 1).await, [0]);
    assert_quiet(&mut consumer).await;
    assert_eq!(consumer.lag(&tp(0)), Some(0));
    consumer.seek_to_end(&[tp(0)]).unwrap();
    assert_eq!(consumer.position(&tp(0)).await.unwrap(), 1);
    end(&cluster, 1, true);
    assert_eq!(offsets(&mut consumer, 2).await, [1, 2]);
    finish(consumer).await;
}

#[tokio::test]
async fn an_aborted_batch_that_cannot_fit_is_skipped_without_an_error() {
    let cluster = cluster(1, 1);
    write(&cluster, 1, Data::new(1, 3 * MIB));
    end(&cluster, 1, false);
    Data::new(1, 100).append(&cluster, 0, 1);
    let mut consumer = assigned(&cluster, read_committed(&cluster, MIB)).await;
    assert_eq!(offsets(&mut consumer, 1).await, [2]);
    finish(consumer).await;
}

#[tokio::test]
async fn a_long_run_of_aborted_transactions_is_skipped_in_the_smallest_budget() {
    let cluster = cluster(1, 1);
    for producer_id in 0..10_000 {
        write(&cluster, producer_id % 7, Data::new(1, 16));
        end(&cluster, producer_id % 7, false);
    }
    Data::new(1, 100).append(&cluster, 0, 1);
    let mut consumer = assigned(&cluster, read_committed(&cluster, MIB)).await;
    assert_eq!(offsets(&mut consumer, 1).await, [20_000]);
    finish(consumer).await;
}
