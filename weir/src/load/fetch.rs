//! Fetches of one partition, without a group and without a session.

use std::io::IoSlice;

use weir_net::Frame;
use weir_protocol::messages::k01_fetch::{FetchPartition, FetchRequest, FetchTopic};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::records::{
    BatchHeader, HEADER_SIZE_BYTES, InflateLimits, RecordCursor, RecordView, Scratch,
};
use weir_rpc::fetch::ResponseStream;

use super::LoadError;
use super::client::Client;

/// The Fetch version that is sent, which is the last one that identifies topics by name.
const VERSION: i16 = 12;
/// Most bytes of records in one response.
const MAX_BYTES: i32 = 1 << 20;
/// How long the broker may wait for records before it responds to a Fetch request.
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

fn refused(topic: &str, partition: i32, code: ErrorCode) -> LoadError {
    LoadError::Refused { api: ApiKey::Fetch, what: format!("{topic}-{partition}"), code, message: None }
}

/// The records of a response, which are still in the socket.
pub(crate) struct Records<'a> {
    frame: Frame<'a>,
    stream: ResponseStream,
}

impl Records<'_> {
    pub(crate) fn left_bytes(&self) -> usize {
        self.stream.records_left(&self.frame)
    }

    pub(crate) async fn read_exact(&mut self, out: &mut [u8]) -> Result<(), LoadError> {
        Ok(self.stream.read_records(&mut self.frame, out).await?)
    }

    /// Skips the rest of the response, which must precede the next request.
    pub(crate) async fn finish(mut self) -> Result<(), LoadError> {
        Ok(self.frame.skip(self.frame.remaining()).await?)
    }
}

/// Fetches from partition 0.
pub(crate) async fn fetch_stream<'a>(
    client: &'a mut Client,
    topic: &str,
    offset: i64,
    max_bytes: i32,
) -> Result<Records<'a>, LoadError> {
    let sent = client.connection.writer.send(&request(topic, 0, offset, max_bytes), VERSION).await?;
    let mut frame = client.connection.reader.body(sent).await?;
    let mut stream = ResponseStream::begin(&mut frame, VERSION).await?;
    match stream.next_partition(&mut frame, 0).await?.map_or(stream.error, |header| header.error) {
        ErrorCode::NONE => Ok(Records { frame, stream }),
        code => Err(refused(topic, 0, code)),
    }
}

/// Waits for the batches of a partition from `offset` on and returns their bytes.
pub(crate) async fn fetch_bytes(
    client: &mut Client,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<Vec<u8>, LoadError> {
    let request = request(topic, partition, offset, MAX_BYTES);
    let response = client.call(&request, VERSION).await?;
    let refused = |code| refused(topic, partition, code);
    if response.error_code != ErrorCode::NONE {
        return Err(refused(response.error_code));
    }
    match response.responses.into_iter().flat_map(|topic| topic.partitions).next() {
        Some(partition) if partition.error_code != ErrorCode::NONE => Err(refused(partition.error_code)),
        partition => Ok(partition.and_then(|partition| partition.records).unwrap_or_default()),
    }
}

/// Waits for records of a partition from `offset` on, passes them to `each`, and returns the next offset.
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
    // The last batch of a Fetch response may be truncated.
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
