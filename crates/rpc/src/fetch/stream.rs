//! Decodes a Fetch response of version 4 to 18 as it arrives, and leaves the records to the caller. Input is untrusted.

use std::sync::Arc;

use weir_net::{Frame, FrameError, WINDOW_BYTES};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::Uuid;

use super::{PartitionTags, Watchdog, tags};

/// A response whose header has been read. Call [`ResponseStream::next_partition`], read any part of that partition's records
/// from the frame, call [`ResponseStream::end_partition`], and repeat.
#[derive(Debug, Default)]
pub struct ResponseStream {
    /// How long the broker wants the client to pause.
    pub throttle_time_ms: i32,
    /// The Fetch response's top-level error code, which concerns the whole request or its fetch session.
    pub error: ErrorCode,
    /// The fetch session's id; 0 if the broker keeps no session.
    pub session_id: i32,
    /// The name of the current partition's topic, in Fetch versions up to 12.
    pub topic: Option<Arc<str>>,
    /// The id of the current partition's topic, in Fetch versions from 13 on.
    pub topic_id: Uuid,
    /// The id of a node whose address the caller wants from this Fetch response. Set it before the response is read to its
    /// end; the address then appears in [`ResponseStream::endpoint`].
    pub wanted_endpoint: Option<i32>,
    /// The host and port of the node `wanted_endpoint`, if the response lists it. It is set at the end of a Fetch response
    /// of version 16 or later.
    pub endpoint: Option<(String, i32)>,
    version: i16,
    is_flexible: bool,
    topics_left: usize,
    /// The partitions left in the current topic; `None` before the first topic.
    partitions_left: Option<usize>,
    /// The number of bytes in the Fetch response's frame that follow the current partition's records.
    after_records: usize,
}

/// The fields that precede a partition's records in a Fetch response.
#[derive(Debug)]
pub struct PartitionHeader {
    /// The partition index.
    pub index: i32,
    /// The partition's error code.
    pub error: ErrorCode,
    /// The high watermark; -1 if unknown.
    pub high_watermark: i64,
    /// The last stable offset; -1 if unknown.
    pub last_stable_offset: i64,
    /// The log start offset; -1 if unknown.
    pub log_start_offset: i64,
    /// The first offset and the producer id of each aborted transaction; `None` if the response lists more than the caller's
    /// limit.
    pub aborted: Option<Vec<(i64, i64)>>,
    /// The replica that the consumer should fetch from (KIP-392); -1 for none.
    pub preferred_replica: i32,
    /// The size in bytes of the partition's records, which come next in the Fetch response. The last batch may be partial.
    pub records_bytes: usize,
}

impl ResponseStream {
    /// Reads the fields of a Fetch response that precede its first topic.
    pub async fn begin(frame: &mut Frame<'_>, version: i16) -> Result<Self, FrameError> {
        let mut stream = Self { version, is_flexible: ApiKey::Fetch.is_flexible(version), ..Self::default() };
        stream.throttle_time_ms = frame.i32("throttle time").await?;
        if version >= 7 {
            stream.error = ErrorCode(frame.i16("error code").await?);
            stream.session_id = frame.i32("session id").await?;
        }
        stream.topics_left = frame.array_length("topics", stream.is_flexible).await?;
        Ok(stream)
    }

    /// Reads up to the next partition's records, or to the end of the response.
    pub async fn next_partition(
        &mut self,
        frame: &mut Frame<'_>,
        max_aborted: usize,
    ) -> Result<Option<PartitionHeader>, FrameError> {
        let (version, flexible) = (self.version, self.is_flexible);
        while matches!(self.partitions_left, None | Some(0)) {
            frame.skip_tags(flexible && self.partitions_left.is_some()).await?;
            if self.topics_left == 0 {
                match self.wanted_endpoint.filter(|_| version >= 16) {
                    Some(node_id) => self.endpoint = Box::pin(tags::endpoint(frame, node_id)).await?,
                    None => frame.skip_tags(flexible).await?,
                }
                frame.finish()?;
                frame.receiver().release_if_empty();
                return Ok(None);
            }
            self.topics_left -= 1;
            if version >= 13 {
                self.topic_id = Uuid(frame.uuid("topic id").await?);
            } else {
                self.topic = frame.string("topic", flexible).await?.map(Arc::from);
            }
            self.partitions_left = Some(frame.array_length("partitions", flexible).await?);
        }
        self.partitions_left = self.partitions_left.map(|left| left - 1);
        let index = frame.i32("partition").await?;
        let error = ErrorCode(frame.i16("error code").await?);
        let high_watermark = frame.i64("high watermark").await?;
        let last_stable_offset = frame.i64("last stable offset").await?;
        let log_start_offset = if version >= 5 { frame.i64("log start offset").await? } else { -1 };
        let count = frame.array_length("aborted transactions", flexible).await?;
        let mut aborted = (count <= max_aborted).then(Vec::new);
        for _ in 0..count {
            let (producer_id, first_offset) =
                (frame.i64("producer id").await?, frame.i64("first offset").await?);
            frame.skip_tags(flexible).await?;
            if let Some(aborted) = &mut aborted {
                aborted.push((first_offset, producer_id));
            }
        }
        let preferred_replica = if version >= 11 { frame.i32("preferred read replica").await? } else { -1 };
        let records_bytes = frame.bytes_length("records", flexible).await?.unwrap_or(0);
        self.after_records = frame.remaining() - records_bytes;
        Ok(Some(PartitionHeader {
            index,
            error,
            high_watermark,
            last_stable_offset,
            log_start_offset,
            aborted,
            preferred_replica,
            records_bytes,
        }))
    }

    /// Whether no partition follows the current one.
    pub fn is_last_partition(&self) -> bool {
        self.topics_left == 0 && self.partitions_left == Some(0)
    }

    /// Bytes of the current partition's records that have not been read.
    pub fn records_left(&self, frame: &Frame<'_>) -> usize {
        frame.remaining().saturating_sub(self.after_records)
    }

    /// Fills `out` from the current partition's records, which must have that many bytes left.
    pub async fn read_records(&self, frame: &mut Frame<'_>, mut out: &mut [u8]) -> Result<(), FrameError> {
        debug_assert!(out.len() <= self.records_left(frame));
        while !out.is_empty() {
            let count = frame.read("records", out).await?;
            out = &mut out[count..];
        }
        Ok(())
    }

    /// Skips the partition's unread records, and reads its tagged fields.
    pub async fn end_partition(
        &self,
        frame: &mut Frame<'_>,
        watchdog: &Watchdog,
    ) -> Result<PartitionTags, FrameError> {
        while self.records_left(frame) > 0 {
            frame.skip(self.records_left(frame).min(WINDOW_BYTES)).await?;
            watchdog.progress();
        }
        watchdog.progress();
        if self.is_flexible { PartitionTags::read(frame).await } else { Ok(PartitionTags::default()) }
    }
}
