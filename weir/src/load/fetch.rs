//! Fetches of one partition, without a group and without a session.

use std::io::IoSlice;

use tokio::io::{AsyncReadExt, Take};
use tokio::net::TcpStream;
use weir_protocol::messages::k01_fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::records::{
    BatchHeader, HEADER_SIZE_BYTES, InflateLimits, RecordCursor, RecordView, Scratch,
};

use super::LoadError;
use super::client::Client;

/// The version that is sent: the last that names topics by name.
const VERSION: i16 = 12;
/// Most bytes of records in one answer.
const MAX_BYTES: i32 = 1 << 20;
/// Longest wait for data at the broker.
const MAX_WAIT_MS: i32 = 500;

fn request(topic: &str, partition: i32, offset: i64, max_bytes: i32) -> FetchRequest {
    FetchRequest {
        max_wait_ms: MAX_WAIT_MS,
        min_bytes: 1,
        max_bytes,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: topic.to_string(),
            partitions: vec![FetchPartition {
                partition,
                fetch_offset: offset,
                partition_max_bytes: max_bytes,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

/// Fetches from partition 0 and leaves the records in the socket. The caller must read all of them.
pub(crate) async fn fetch_stream<'a>(
    client: &'a mut Client,
    topic: &str,
    offset: i64,
    max_bytes: i32,
) -> Result<Take<&'a mut TcpStream>, LoadError> {
    /// In this version the records end the response, and all before them has a fixed size.
    const VERSION: i16 = 4;
    let request = request(topic, 0, offset, max_bytes);
    client.send(ApiKey::Fetch, VERSION, |w| request.encode(w, VERSION)).await?;
    let stream = &mut client.stream;
    // Size, correlation id, throttle time, one topic and one partition.
    stream.read_exact(&mut vec![0; 18 + topic.len() + 8]).await?;
    let code = ErrorCode(stream.read_i16().await?);
    if code != ErrorCode::NONE {
        return Err(LoadError::Answer {
            api: ApiKey::Fetch,
            what: format!("{topic}-0"),
            code,
            message: None,
        });
    }
    // High watermark, last stable offset and no aborted transactions.
    stream.read_exact(&mut [0; 20]).await?;
    let length = stream.read_i32().await?;
    Ok(stream.take(u64::try_from(length).unwrap_or(0)))
}

/// Waits for the batches of a partition from `offset` on and returns their bytes.
pub(crate) async fn fetch_bytes(
    client: &mut Client,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<Vec<u8>, LoadError> {
    let request = request(topic, partition, offset, MAX_BYTES);
    let answer =
        client.call(ApiKey::Fetch, VERSION, |w| request.encode(w, VERSION), FetchResponse::decode).await?;
    let refused = |code| LoadError::Answer {
        api: ApiKey::Fetch,
        what: format!("{topic}-{partition}"),
        code,
        message: None,
    };
    if answer.error_code != ErrorCode::NONE {
        return Err(refused(answer.error_code));
    }
    match answer.responses.into_iter().flat_map(|topic| topic.partitions).next() {
        Some(partition) if partition.error_code != ErrorCode::NONE => Err(refused(partition.error_code)),
        partition => Ok(partition.and_then(|partition| partition.records).unwrap_or_default()),
    }
}

/// Waits for records of a partition from `offset` on, shows them to `each`, and returns the next offset.
pub(crate) async fn fetch(
    client: &mut Client,
    topic: &str,
    partition: i32,
    offset: i64,
    mut each: impl FnMut(&RecordView<'_>),
) -> Result<i64, LoadError> {
    let records = fetch_bytes(client, topic, partition, offset).await?;
    let mut next_offset = offset;
    let mut rest = &records[..];
    // The last batch may be cut.
    while let Some(Ok(header)) = BatchHeader::parse_prefix(rest)
        && let Some(body) = rest.get(HEADER_SIZE_BYTES..header.size_bytes())
    {
        let body = [IoSlice::new(body)];
        let mut scratch = Scratch::new(0);
        let limits = InflateLimits::default();
        let mut cursor = RecordCursor::new(&header, &body, MAX_BYTES as usize, &limits, &mut scratch)?;
        while let Some(record) = cursor.next_record()? {
            if record.offset >= next_offset {
                each(&record);
            }
        }
        next_offset = next_offset.max(header.next_offset());
        rest = rest.get(header.size_bytes()..).unwrap_or_default();
    }
    Ok(next_offset)
}
