//! Reads a Fetch response for the metadata log as it arrives: batches go to the log, and the rest is decoded.
//!
//! Kafka 3.9 sends up to 8 MiB whatever the request says, so the response is never held. Input is untrusted.

use std::io::IoSlice;

use weir_net::{Frame, FrameError};
use weir_protocol::messages::{ErrorCode, FetchResponse};
use weir_protocol::records::{BatchHeader, CRC_COVERED_START, Crc32c, HEADER_SIZE_BYTES};
use weir_protocol::wire::Reader;
use weir_rpc::fetch::{PartitionHeader, PartitionTags, ResponseStream, Watchdog};
use weir_storage::{Log, Spool, StorageError};

use super::Member;
use crate::net::peer::PeerError;
use crate::runtime::now_ms;

/// The first Fetch version whose response has the leader's endpoint. Every supported Kafka release has this version.
pub(super) const MIN_VERSION: i16 = 17;
/// The buffer size for a fetched metadata batch. A larger batch is spooled to a file.
pub(super) const BUFFER_BYTES: usize = 32 * 1024;
/// The maximum size of a response, excluding its records.
const MAX_REST_BYTES: usize = 16 * 1024;

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

fn invalid(reason: impl std::fmt::Display) -> FetchError {
    PeerError::Protocol(format!("invalid metadata fetch response: {reason}")).into()
}

impl From<FrameError> for FetchError {
    fn from(error: FrameError) -> Self {
        PeerError::from(error).into()
    }
}

/// A Fetch response for the metadata log, without its records.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) error: ErrorCode,
    pub(super) partition: Option<(PartitionHeader, PartitionTags)>,
    /// The host and the port of the partition's current leader.
    pub(super) leader_endpoint: Option<(String, i32)>,
}

/// The local log to which fetched metadata batches are appended.
pub(super) trait Destination {
    fn end_offset(&self) -> i64;
    /// Spools the next piece of a metadata batch that is larger than the receive buffer.
    fn spool(&mut self, piece: &[u8]) -> Result<(), StorageError>;
    /// Appends a verified metadata batch. Its records are the spooled bytes if there are any, and otherwise `body`.
    fn append(&mut self, header: &BatchHeader, body: &[u8]) -> Result<(), StorageError>;
}

pub(super) struct LogDestination<'a> {
    member: &'a Member,
    log: &'a Log,
    spool: Option<Spool>,
}

impl<'a> LogDestination<'a> {
    pub(super) fn new(member: &'a Member, log: &'a Log) -> Self {
        Self { member, log, spool: None }
    }
}

impl Destination for LogDestination<'_> {
    fn end_offset(&self) -> i64 {
        self.log.log_end_offset().get()
    }

    fn spool(&mut self, piece: &[u8]) -> Result<(), StorageError> {
        self.member.write_metadata(|| {
            let spool = self.spool.take().map_or_else(|| self.log.spool(), Ok)?;
            self.spool.insert(spool).write(&[IoSlice::new(piece)])
        })
    }

    fn append(&mut self, header: &BatchHeader, body: &[u8]) -> Result<(), StorageError> {
        let appended = self.member.write_metadata(|| match self.spool.take() {
            Some(spool) => self.log.append_spooled_as_is(header, &spool, now_ms()),
            None => self.log.append_as_is(header, &[IoSlice::new(body)], now_ms()),
        });
        appended.map(drop)
    }
}

/// Reads a Fetch response for the metadata log. Appends its batches up to leader epoch `max_epoch` to `log`, and returns the
/// response's other fields.
pub(super) async fn read_response(
    frame: &mut Frame<'_>,
    version: i16,
    log: &mut impl Destination,
    max_epoch: i32,
    buffer: &mut [u8],
) -> Result<Response, FetchError> {
    let (mut stream, mut partition) = (ResponseStream::begin(frame, version).await?, None);
    while let Some(header) = stream.next_partition(frame, 0).await? {
        let mut rest_bytes = frame.remaining();
        // Records are appended to the metadata log only from a response of the expected shape: one partition, without
        // aborted transactions.
        if partition.is_none() && stream.is_last_partition() && header.aborted.is_some() {
            rest_bytes -= header.records_bytes;
            append_batches(frame, &stream, log, max_epoch, buffer).await?;
        }
        if rest_bytes > MAX_REST_BYTES {
            return Err(invalid(format_args!(
                "{rest_bytes} bytes in addition to the records; the limit is {MAX_REST_BYTES}"
            )));
        }
        let tags = stream.end_partition(frame, &Watchdog::default()).await?;
        let (_, first) = partition.get_or_insert((header, tags));
        stream.wanted_endpoint = first.current_leader.map(|(leader_id, _)| leader_id);
    }
    Ok(Response { error: stream.error, partition, leader_endpoint: stream.endpoint })
}

async fn append_batches(
    frame: &mut Frame<'_>,
    stream: &ResponseStream,
    log: &mut impl Destination,
    max_epoch: i32,
    buffer: &mut [u8],
) -> Result<(), FetchError> {
    let capacity = buffer.len();
    while stream.records_left(frame) >= HEADER_SIZE_BYTES {
        let mut header_bytes = [0; HEADER_SIZE_BYTES];
        stream.read_records(frame, &mut header_bytes).await?;
        let header = BatchHeader::parse(&header_bytes).map_err(invalid)?;
        let body_bytes = header.body_size_bytes();
        // Stop at an incomplete batch, which can only be the last, or at one whose epoch is above `max_epoch`. Such a batch
        // may have replaced records that the leader truncated (KAFKA-18723).
        if body_bytes > stream.records_left(frame) || header.partition_leader_epoch > max_epoch {
            break;
        }
        let expected = log.end_offset();
        if header.base_offset != expected {
            return Err(invalid(format_args!(
                "found a batch at offset {}, expected offset {expected}",
                header.base_offset
            )));
        }
        let mut crc = Crc32c::new();
        crc.update(&header_bytes[CRC_COVERED_START..]);
        for position in (0..body_bytes).step_by(capacity) {
            let piece = &mut buffer[..capacity.min(body_bytes - position)];
            stream.read_records(frame, piece).await?;
            crc.update(piece);
            if body_bytes > capacity {
                log.spool(piece)?;
            }
        }
        if crc.value() != header.crc {
            return Err(invalid(format_args!("the batch at offset {expected} has a wrong CRC")));
        }
        log.append(&header, buffer.get(..body_bytes).unwrap_or_default())?;
    }
    Ok(())
}

/// An in-memory stand-in for the metadata log, which collects the fetched bytes in tests.
#[derive(Default)]
struct Collected {
    end_offset: i64,
    bytes: Vec<u8>,
    spooled: Vec<u8>,
}

impl Destination for Collected {
    fn end_offset(&self) -> i64 {
        self.end_offset
    }

    fn spool(&mut self, piece: &[u8]) -> Result<(), StorageError> {
        self.spooled.extend(piece);
        Ok(())
    }

    fn append(&mut self, header: &BatchHeader, body: &[u8]) -> Result<(), StorageError> {
        self.bytes.extend(header.to_bytes().iter().chain(&std::mem::take(&mut self.spooled)).chain(body));
        self.end_offset = header.next_offset();
        Ok(())
    }
}

/// Reads the Fetch response in `data` through a small buffer, accepting batches up to epoch 5. Returns the response and the
/// bytes that were appended.
fn read_in_memory(data: &[u8]) -> (Result<Response, FetchError>, Vec<u8>) {
    let mut log = Collected::default();
    let response = weir_rpc::fuzz::with_frame(data, async |frame| {
        read_response(frame, MIN_VERSION, &mut log, 5, &mut [0; 40]).await
    });
    (response, log.bytes)
}

/// The entry for [`crate::fuzz`]. It checks that whatever the streaming reader appends is a prefix of the records that the
/// generated Fetch decoder finds.
pub(crate) fn fuzz(data: &[u8]) {
    let (_, appended) = read_in_memory(data);
    if let Ok(whole) = FetchResponse::decode(&mut Reader::new(data, 1 << 20), MIN_VERSION) {
        let first = whole.responses.iter().flat_map(|topic| &topic.partitions).next();
        assert!(first.and_then(|it| it.records.as_deref()).unwrap_or_default().starts_with(&appended));
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::{FetchResponsePartitionData, FetchableTopicResponse};
    use weir_protocol::records::{BatchBuilder, Codec};

    use super::*;

    fn batch(offset: i64, epoch: i32, value_bytes: usize) -> Vec<u8> {
        let mut batch = BatchBuilder::new(Codec::None).base_offset(offset).partition_leader_epoch(epoch);
        batch.append(1, None, Some(&vec![7; value_bytes]), &[]).unwrap();
        batch.build().unwrap()
    }

    fn response(records: Vec<u8>, partitions: usize) -> Vec<u8> {
        let mut partition =
            FetchResponsePartitionData { high_watermark: 9, records: Some(records), ..Default::default() };
        partition.current_leader.leader_id = 101;
        let topic = FetchableTopicResponse { partitions: vec![partition; partitions], ..Default::default() };
        let mut bytes = Vec::new();
        FetchResponse { responses: vec![topic], ..Default::default() }
            .encode(&mut bytes, MIN_VERSION)
            .unwrap();
        bytes
    }

    #[test]
    fn whole_batches_of_known_epochs_are_appended_and_the_fields_after_them_are_read() {
        let whole = [batch(0, 4, 1), batch(1, 5, 33), batch(2, 5, 100_000)].concat();
        let next = batch(3, 5, 200);
        for tail in [&[][..], &next[..30], &next[..100], &batch(3, 6, 200)] {
            let (read, appended) = read_in_memory(&response([&whole, tail].concat(), 1));
            let (header, tags) = read.unwrap().partition.unwrap();
            assert_eq!((header.high_watermark, tags.current_leader), (9, Some((101, -1))));
            assert!(appended == whole);
        }
    }

    #[test]
    fn a_gap_a_wrong_crc_and_an_oversized_response_append_nothing() {
        let mut corrupt = batch(0, 5, 100);
        corrupt[99] ^= 1;
        for (bytes, reason) in [
            (response(batch(1, 5, 1), 1), "offset 1, expected offset 0"),
            (response(corrupt, 1), "wrong CRC"),
            (response(batch(0, 5, MAX_REST_BYTES), 2), "the limit is 16384"),
        ] {
            let (read, appended) = read_in_memory(&bytes);
            assert!(read.unwrap_err().to_string().contains(reason) && appended.is_empty(), "{reason}");
        }
    }
}
