//! Readers that each ask one broker for their partitions and count whole batches.
//!
//! They use the raw connection, not the library's consumer: this measures the broker, by the latency of each Fetch request
//! and without the cost of decompressing and parsing records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use weir_client::raw::Fetcher;
use weir_client::{ClientConfig, OffsetSpec};
use weir_protocol::messages::k01_fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::records::BatchHeader;

use super::target::Target;
use super::{Lane, Lanes, Report};
use crate::load::LoadError;

/// The longest time that the broker may hold a Fetch request while it waits for data, in milliseconds.
const MAX_WAIT_MS: i32 = 500;
/// The bytes by which a Fetch response may exceed the requested fetch size, because its first batch can be larger than that
/// size.
const BESIDE_BYTES: usize = 8 << 20;

/// The options of `weir bench fetch`.
#[derive(Clone, Debug)]
pub(crate) struct FetchOptions {
    pub(crate) client: ClientConfig,
    pub(crate) topic: String,
    pub(crate) consumers: usize,
    /// The most bytes of records in one Fetch response.
    pub(crate) fetch_size_bytes: i32,
    /// Stop after this many records, summed over all consumers.
    pub(crate) records: Option<u64>,
    pub(crate) time: Option<Duration>,
    /// Whether to restart from the beginning at the end of the topic, until the time or the number of records
    /// is reached.
    pub(crate) repeat: bool,
}

/// A consumer's position in one partition, and the range of offsets that it reads.
#[derive(Clone, Debug)]
struct Position {
    index: i32,
    start: i64,
    next: i64,
    end: i64,
}

/// Runs the benchmark's consumers over the records that the topic holds when they start.
///
/// # Errors
/// If the topic or a broker cannot be reached. Later failures are in the report.
pub(crate) async fn fetch(options: &FetchOptions) -> Result<Report, String> {
    let consumers = connect(options).await?;
    let lanes = Lanes::new("fetched", consumers.len());
    let watch = lanes.watch();
    let began = Instant::now();
    let end = options.time.map(|time| began + time);
    let mut tasks = JoinSet::new();
    for ((client, positions), lane) in consumers.into_iter().zip(&lanes.lanes) {
        let (lane, all, options) = (Arc::clone(lane), lanes.clone(), options.clone());
        tasks.spawn(async move {
            let is_over = || {
                end.is_some_and(|end| Instant::now() >= end)
                    || options.records.is_some_and(|records| all.sum(|lane| &lane.records) >= records)
            };
            if let Err(error) = run(&lane, client, positions, &options, is_over).await {
                lane.failed(&error);
            }
        });
    }
    while tasks.join_next().await.is_some() {}
    drop(watch);
    Ok(lanes.report(began.elapsed()))
}

/// Opens a connection from each consumer to each broker that leads some of that consumer's partitions.
async fn connect(options: &FetchOptions) -> Result<Vec<(Fetcher, Vec<Position>)>, String> {
    let target = Target::open(&options.client, &options.topic, None).await?;
    let (starts, ends) =
        (target.offsets(OffsetSpec::Earliest).await?, target.offsets(OffsetSpec::Latest).await?);
    let brokers = target.admin.describe_cluster().await.map_err(|error| error.to_string())?.brokers;
    let mut led: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for ((partition, start), end) in target.partitions.iter().zip(starts).zip(ends) {
        let index = partition.partition;
        let leader = (brokers.iter().find(|broker| Some(broker.id) == partition.leader))
            .ok_or_else(|| format!("{}-{index} has no leader", options.topic))?;
        let address = (leader.host.as_str(), leader.port);
        led.entry(address).or_default().push(Position { index, start, next: start, end });
    }
    // Allow three times the size of a Fetch response, because the response is held both as received and as decoded.
    let config =
        options.client.clone().control_memory(3 * (options.fetch_size_bytes as usize + BESIDE_BYTES));
    let mut consumers = Vec::new();
    for ((host, port), positions) in led {
        for consumer in 0..options.consumers.min(positions.len()) {
            let client =
                Fetcher::connect(config.clone(), host, port).await.map_err(|error| error.to_string())?;
            consumers.push((
                client,
                positions.iter().skip(consumer).step_by(options.consumers).cloned().collect(),
            ));
        }
    }
    Ok(consumers)
}

async fn run(
    lane: &Lane,
    client: Fetcher,
    mut positions: Vec<Position>,
    options: &FetchOptions,
    is_over: impl Fn() -> bool,
) -> Result<(), String> {
    while !is_over() {
        if positions.iter().all(|position| position.next >= position.end) {
            let is_empty = positions.iter().all(|position| position.start >= position.end);
            if !options.repeat || is_empty {
                return Ok(());
            }
            positions.iter_mut().for_each(|position| position.next = position.start);
        }
        let began = Instant::now();
        let response = ask(&client, &positions, options).await.map_err(|error| error.to_string())?;
        lane.note(|latencies| latencies.note(began.elapsed()));
        let (records, bytes) =
            take(response, &mut positions, &options.topic).map_err(|error| error.to_string())?;
        lane.done(records, bytes, bytes);
        // Rotate the partitions, so that the same one is not always served first.
        positions.rotate_left(1);
    }
    Ok(())
}

async fn ask(
    client: &Fetcher,
    positions: &[Position],
    options: &FetchOptions,
) -> weir_client::Result<FetchResponse> {
    let unread = positions.iter().filter(|position| position.next < position.end);
    let partitions = unread.map(|position| FetchPartition {
        partition: position.index,
        fetch_offset: position.next,
        partition_max_bytes: options.fetch_size_bytes,
        ..FetchPartition::default()
    });
    let request = FetchRequest {
        max_wait_ms: MAX_WAIT_MS,
        min_bytes: 1,
        max_bytes: options.fetch_size_bytes,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: options.topic.clone(),
            partitions: partitions.collect(),
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    client.fetch(&request).await
}

/// Counts the response's records and bytes from its batch headers, and advances the positions.
fn take(response: FetchResponse, positions: &mut [Position], topic: &str) -> Result<(u64, u64), LoadError> {
    let refused = |what: String, code| LoadError::Refused { api: ApiKey::Fetch, what, code, message: None };
    if response.error_code != ErrorCode::NONE {
        return Err(refused(topic.to_string(), response.error_code));
    }
    let (mut records, mut bytes) = (0, 0);
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        let index = partition.partition_index;
        if partition.error_code != ErrorCode::NONE {
            return Err(refused(format!("{topic}-{index}"), partition.error_code));
        }
        let Some(position) = positions.iter_mut().find(|position| position.index == index) else { continue };
        let mut rest = partition.records.as_deref().unwrap_or_default();
        // The last batch of a Fetch response may be truncated.
        while let Some(header) = BatchHeader::parse_prefix(rest).transpose()?
            && let Some(after) = rest.get(header.size_bytes()..)
        {
            let skipped = position.next.saturating_sub(header.base_offset).max(0);
            records += u64::try_from(i64::from(header.record_count) - skipped).unwrap_or(0);
            bytes += header.size_bytes() as u64;
            position.next = position.next.max(header.next_offset());
            rest = after;
        }
    }
    Ok((records, bytes))
}
