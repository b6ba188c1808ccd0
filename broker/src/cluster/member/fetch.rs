//! Reads a Fetch response for the metadata log as it arrives: batches go to the log, and the rest is decoded.
//!
//! Kafka 3.9 sends up to 8 MiB whatever the request says, so the response is never held. Input is untrusted.

use std::io::IoSlice;

use weir_net::{Frame, FrameError};
use weir_protocol::messages::FetchResponse;
use weir_protocol::records::{BatchHeader, Crc32c, HEADER_SIZE_BYTES};
use weir_protocol::wire::Reader;
use weir_storage::{Log, StorageError};

use crate::net::peer::PeerError;
use crate::runtime::now_ms;

/// The first version with the leader's endpoint in the response. Every supported Kafka has it.
pub(super) const MIN_VERSION: i16 = 17;
/// A larger batch is spooled.
pub(super) const BUFFER_BYTES: usize = 32 * 1024;
/// What precedes the records in a response for one partition without aborted transactions.
const PREFIX_BYTES: usize = 63;
/// The most that a response may have beside its records, on the wire and decoded.
const MAX_REST_BYTES: usize = 16 * 1024;
/// The CRC of a batch covers everything from here on.
const CRC_START: usize = 21;

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<FrameError> for FetchError {
    fn from(error: FrameError) -> Self {
        Self::Peer(error.into())
    }
}

fn invalid(reason: impl std::fmt::Display) -> FetchError {
    PeerError::Protocol(format!("invalid metadata fetch response: {reason}")).into()
}

/// Appends the batches up to `max_epoch` to `log`, and returns the response without its records.
pub(super) async fn read_response(
    frame: &mut Frame<'_>,
    version: i16,
    log: &Log,
    max_epoch: i32,
    buffer: &mut [u8],
) -> Result<FetchResponse, FetchError> {
    let mut rest = Vec::new();
    if frame.remaining() > PREFIX_BYTES {
        rest.resize(PREFIX_BYTES, 0);
        fill(frame, &mut rest).await?;
        // The compact lengths of topics, partitions and aborted transactions.
        if let (2, 2, 0 | 1) = (rest[10], rest[27], rest[58]) {
            let bytes = frame.bytes_length("records", true).await?.unwrap_or(0);
            append_batches(frame, bytes, log, max_epoch, buffer).await?;
            rest.push(0);
        }
    }
    let (start, remaining) = (rest.len(), frame.remaining());
    if remaining > MAX_REST_BYTES {
        return Err(invalid(format_args!(
            "{remaining} bytes beside the records, the limit is {MAX_REST_BYTES}"
        )));
    }
    rest.resize(start + remaining, 0);
    fill(frame, &mut rest[start..]).await?;
    frame.receiver().release_if_empty();
    FetchResponse::decode(&mut Reader::new(&rest, MAX_REST_BYTES), version).map_err(invalid)
}

async fn append_batches(
    frame: &mut Frame<'_>,
    mut left: usize,
    log: &Log,
    max_epoch: i32,
    buffer: &mut [u8],
) -> Result<(), FetchError> {
    while left >= HEADER_SIZE_BYTES {
        let mut head = [0; HEADER_SIZE_BYTES];
        fill(frame, &mut head).await?;
        left -= HEADER_SIZE_BYTES;
        let header = BatchHeader::parse(&head).map_err(invalid)?;
        let body_bytes = header.body_size_bytes();
        // The last batch may be cut off. One of a later epoch may replace what the leader has truncated (KAFKA-18723).
        if body_bytes > left || header.partition_leader_epoch > max_epoch {
            break;
        }
        let expected = log.log_end_offset().get();
        if header.base_offset != expected {
            return Err(invalid(format_args!("a batch at offset {}, not {expected}", header.base_offset)));
        }
        let mut crc = Crc32c::new();
        crc.update(&head[CRC_START..]);
        let mut spool = if body_bytes > buffer.len() { Some(log.spool()?) } else { None };
        let mut unread = body_bytes;
        while unread > 0 {
            let count = unread.min(buffer.len());
            let piece = &mut buffer[..count];
            fill(frame, piece).await?;
            crc.update(piece);
            if let Some(spool) = &mut spool {
                spool.write(&[IoSlice::new(piece)])?;
            }
            unread -= count;
        }
        left -= body_bytes;
        if crc.value() != header.crc {
            return Err(invalid(format_args!("the batch at offset {expected} has a wrong CRC")));
        }
        match &spool {
            Some(spool) => log.append_spooled_as_is(&header, spool, now_ms())?,
            None => log.append_as_is(&header, &[IoSlice::new(&buffer[..body_bytes])], now_ms())?,
        };
    }
    Ok(frame.skip(left).await?)
}

async fn fill(frame: &mut Frame<'_>, mut out: &mut [u8]) -> Result<(), FrameError> {
    while !out.is_empty() {
        let count = frame.read("metadata fetch response", out).await?;
        out = &mut out[count..];
    }
    Ok(())
}
