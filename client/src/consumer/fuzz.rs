//! Fuzz entries for the path from a Fetch response to records.

use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES, InflateLimits, RecordCursor, Scratch};
use weir_protocol::wire::Uuid;
use weir_rpc::fetch::Watchdog;

use super::decode::{Chunk, Decoder, Outcome, Position, Sink};
use super::fetch::response::ResponseParser;
use super::fetch::session::Wanted;
use super::poll::{Limits, Poller};
use super::record::Span;
use super::shared::Shared;
use super::{ConsumerConfig, MemoryPool};
use crate::cluster::Cluster;
use crate::{IsolationLevel, TopicPartition};

const LIMIT_BYTES: usize = 4 << 20;
const MAX_INPUT_BYTES: usize = 32 << 10;
const START: Position = Position { offset: 0, epoch: -1 };

/// Creates a consumer for fuzzing, which never connects to a broker.
fn consumer() -> Arc<Shared> {
    let config =
        ConsumerConfig::new("127.0.0.1:1").check_crcs(false).isolation_level(IsolationLevel::ReadCommitted);
    let cluster = Cluster::new(config.client.clone()).expect("a valid configuration");
    Shared::new(config, cluster, MemoryPool::new(LIMIT_BYTES).expect("a valid limit"))
}

/// Decodes `bytes` as one batch. It checks that the broker's decoder also reads each record that the consumer
/// delivers, and that no memory stays charged.
pub fn fuzz_batch(bytes: &[u8]) {
    let Some(Ok(header)) = BatchHeader::parse_prefix(bytes) else { return };
    let Some(bytes) = bytes.get(..header.size_bytes()).filter(|bytes| bytes.len() <= MAX_INPUT_BYTES) else {
        return;
    };
    let (shared, id) = (consumer(), TopicPartition::new("t", 0));
    let mut block = shared.account.output_block(bytes.len()).expect("an empty pool");
    block[..bytes.len()].copy_from_slice(bytes);
    let mut decoder = Decoder::default();
    decoder.begin(id.clone(), Chunk { spans: [Span::new(&id, block, bytes.len())].into(), end: START });

    let (body, mut scratch) = ([IoSlice::new(&bytes[HEADER_SIZE_BYTES..])], Scratch::new(0));
    let limits = InflateLimits { max_inflated_bytes: u64::MAX, ..InflateLimits::default() };
    let mut cursor = RecordCursor::new(&header, &body, LIMIT_BYTES, &limits, &mut scratch).ok();
    let mut position = START;
    for _ in 0..100 {
        let mut records = Vec::new();
        let mut sink = Sink {
            records: &mut records,
            max_records: 7,
            free_bytes: usize::MAX,
            work_bytes: LIMIT_BYTES / 4,
            parsed_bytes: 0,
            stops_at_last_record: false,
        };
        let outcome = decoder.read(&mut position, &mut sink, &shared.account);
        for record in records {
            let cursor = cursor.as_mut().expect("a readable batch");
            let copy = record.detach();
            loop {
                let expected = cursor.next_record().expect("a valid record").expect("a record");
                if expected.offset == record.offset() {
                    let found = (copy.timestamp_ms(), copy.key(), copy.value(), copy.headers());
                    assert_eq!(found, (expected.timestamp, expected.key, expected.value, expected.headers));
                    break;
                }
            }
        }
        if !matches!(outcome, Outcome::Full) {
            break;
        }
    }
    drop(decoder);
    let metrics = shared.account.pool.metrics();
    assert_eq!((metrics.used_bytes, metrics.detached_bytes), (0, 0));
}

/// Parses a byte that selects the version, then the body of a Fetch response for partitions 0 and 1 of topic
/// `t`. It checks that offsets never decrease and that no memory stays charged.
pub fn fuzz_fetch_response(bytes: &[u8]) {
    let Some((version, body)) = bytes.split_first().filter(|_| bytes.len() <= MAX_INPUT_BYTES) else {
        return;
    };
    weir_rpc::fuzz::with_frame(body, async |frame| {
        let shared = consumer();
        let ids = [0, 1].map(|index| TopicPartition::new("t", index));
        let wanted = shared.update(|assignment| {
            assignment.add(&ids);
            ids.iter().for_each(|id| assignment.seek(id, START));
            let wanted = |version| Wanted {
                topic_id: Uuid([1; 16]),
                offset: 0,
                leader_epoch: -1,
                max_bytes: LIMIT_BYTES,
                version,
            };
            assignment
                .partitions
                .iter()
                .map(|(id, partition)| (id.clone(), wanted(partition.version)))
                .collect()
        });
        let mut grant = shared.account.grant(1, LIMIT_BYTES).await;
        let (watchdog, version) = (Watchdog::default(), 4 + i16::from(version % 10));
        let parser = ResponseParser {
            link: &mut Default::default(),
            shared: &shared,
            wanted: &wanted,
            grant: &mut grant,
            watchdog: &watchdog,
            version,
        };
        let _ = parser.parse(frame).await;

        let (mut poller, mut last) = (Poller::new(), [-1; 2]);
        for _ in 0..100 {
            if shared.state.lock().assignment.ready.is_empty() {
                break;
            }
            let mut records = Vec::new();
            let _ = futures_util::FutureExt::now_or_never(poller.poll(
                &shared,
                &mut records,
                Limits::records(50),
                Duration::ZERO,
            ));
            for record in records {
                assert!(
                    record.offset()
                        >= std::mem::replace(&mut last[record.partition() as usize], record.offset())
                );
            }
        }
        shared.close();
        assert_eq!(shared.account.pool.metrics().used_bytes, 0);
    });
}
