//! Handles a produced batch from its admission until its response: chooses how it is appended, applies its topic's rules,
//! and counts the result.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use weir_budget::{Holder, Lease};
use weir_metadata::properties::{CompressionType, TimestampType};
use weir_net::{ConnectionState, Frame, FrameError, Receiver};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{
    BatchError, BatchErrorKind, BatchHeader, BatchSummary, BatchValidator, Body, Codec, Compression,
    HEADER_SIZE_BYTES, Origin, Rewrite, Scratch, TimestampType as RecordTimestampType, ValidateOptions,
};
use weir_storage::{AppendInfo, AppendOrigin, StorageError};

use super::pause::Producing;
use super::{Appender, FUTURE_BYTES, MAX_IN_MEMORY_BYTES, PartitionResponse, Uncommitted};
use crate::replica::jobs::JobError;
use crate::replica::{TopicSettings, VerificationGuard};
use crate::runtime::{lease_or_retry, lease_with_timeout, now_ms};

/// The value of `acks` with which a producer waits for the high watermark.
pub(crate) const ACKS_ALL: i16 = -1;
/// A request may wait this long for followers, however short its timeout is.
const SHORTEST_WAIT_MS: i32 = 1000;

/// A batch that is in the log but not yet acknowledged.
pub(super) struct Appended {
    pub(super) info: AppendInfo,
    pub(super) size_bytes: usize,
    /// The leader epoch just before the append. Under a later one, the batch's offsets may have been truncated and written again.
    pub(super) leader_epoch: i32,
}

/// Where a batch is received, and the memory for doing so.
enum Destination {
    Memory(Lease),
    Spool(Lease),
}

/// A produced batch that has passed the first checks, and of which only the header has been seen.
pub(crate) struct PendingBatch<'a> {
    pub(super) appender: &'a Appender,
    pub(super) partition: Producing,
    pub(crate) header: BatchHeader,
    pub(super) received_ms: i64,
    /// The guard from verifying the producer's transaction. Set only for a transactional batch.
    pub(super) guard: Option<VerificationGuard>,
    settings: Arc<TopicSettings>,
    acks: i16,
    /// The timeout of the batch's request.
    timeout_ms: i32,
    /// A spooled batch can wait for followers twice, but counts as one delayed batch.
    was_delayed: AtomicBool,
}

impl<'a> PendingBatch<'a> {
    pub(crate) fn new(
        appender: &'a Appender,
        settings: Arc<TopicSettings>,
        partition: Producing,
        header: BatchHeader,
        guard: Option<VerificationGuard>,
        acks: i16,
    ) -> Self {
        Self {
            appender,
            partition,
            header,
            guard,
            acks,
            timeout_ms: 0,
            was_delayed: AtomicBool::new(false),
            received_ms: now_ms(),
            settings,
        }
    }

    /// Consumes the batch from `frame`, header included, whether or not it can be appended. `timeout_ms` is the request's.
    pub(crate) async fn receive(
        &mut self,
        frame: &mut Frame<'_>,
        timeout_ms: i32,
    ) -> Result<PartitionResponse, FrameError> {
        self.timeout_ms = timeout_ms;
        if !self.is_admitted(self.header.size_bytes()) {
            Box::pin(self.wait_for_followers(&frame.receiver().state, self.header.size_bytes())).await;
            self.received_ms = now_ms();
        }
        let appended = match self.read_and_append(frame).await? {
            Ok(appended) => appended,
            Err(error) => return Ok(self.reject(&error)),
        };
        Ok(self.acknowledge(&appended))
    }

    /// As [`PendingBatch::receive`], for the body of a batch that the broker has built.
    pub(crate) async fn append_own(&self, body: &[u8]) -> PartitionResponse {
        let appended = self.append_from_memory(body);
        appended.await.map_or_else(|error| self.reject(&error), |appended| self.acknowledge(&appended))
    }

    async fn read_and_append(&self, frame: &mut Frame<'_>) -> Result<Result<Appended, JobError>, FrameError> {
        let size = self.header.size_bytes();
        if frame.arrived(size).is_some()
            && let receiver = frame.receiver()
            && let Some(result) =
                self.try_in_place(&receiver.available()[HEADER_SIZE_BYTES..size], &receiver.state).await
        {
            frame.take_arrived(size);
            return Ok(result);
        }
        let is_large = self.header.body_size_bytes() > MAX_IN_MEMORY_BYTES;
        if !is_large {
            // Wait for the batch to arrive before leasing its memory. Bytes that have arrived are read at once, so the
            // memory is held only briefly.
            frame.receiver().await_arrival(size).await;
        }
        let destination = self.lease(frame.receiver(), is_large).await;
        let result = match destination {
            Ok(Destination::Spool(lease)) => Box::pin(self.receive_spooled(frame, lease)).await?,
            Ok(Destination::Memory(lease)) => Box::pin(self.receive_in_memory(frame, lease)).await?,
            Err(error) => frame.skip(size).await.map(|()| Err(error))?,
        };
        Ok(result)
    }

    /// Whether the partition's followers can take `bytes` more now.
    pub(super) fn is_admitted(&self, bytes: usize) -> bool {
        self.partition.admit(bytes, self.acks == ACKS_ALL, &self.appender.backpressure).is_ok()
    }

    /// Waits until `bytes` are admitted. The batches of a request wait for at most half of its timeout, because a producer that
    /// gives up sends them again.
    pub(super) async fn wait_for_followers(&self, state: &Arc<ConnectionState>, bytes: usize) {
        // Without memory for the wait, the batch is admitted: replication must not make other requests fail.
        let holder = Holder::new("delayed batch", state.id);
        let Ok(_lease) = self.appender.streams.try_lease(FUTURE_BYTES, holder) else { return };
        let _waiting = state.waits_for_memory();
        if !self.was_delayed.swap(true, Ordering::Relaxed) {
            self.appender.telemetry.metrics.replication.delayed_batches.inc();
        }
        let began = Instant::now() - Duration::from_micros(state.take_waited_us().into());
        let deadline = began + Duration::from_millis((self.timeout_ms / 2).max(SHORTEST_WAIT_MS) as u64);
        self.partition
            .wait_for_followers(bytes, self.acks == ACKS_ALL, &self.appender.backpressure, deadline)
            .await;
        state.waited(began);
    }

    async fn lease(&self, receiver: &Receiver, is_large: bool) -> Result<Destination, JobError> {
        let (_waiting, holder) =
            (receiver.state.waits_for_memory(), Holder::new("produce batch", receiver.state.id));
        // While writes to this partition's disk are queued, leave the batch in its socket, so that the memory stays free for
        // batches that go to other disks.
        if self.partition.disk.has_waiting_writes()
            && let Ok(_future) = self.appender.streams.try_lease(FUTURE_BYTES, holder)
        {
            self.partition.disk.wait_for_writes().await?;
        }
        if is_large {
            return Ok(Destination::Spool(
                lease_with_timeout(&self.appender.streams, FUTURE_BYTES, holder).await?,
            ));
        }
        if let Some(lease) = self.try_lease_ahead(holder) {
            return Ok(Destination::Memory(lease));
        }
        if !receiver.has_arrived(self.header.size_bytes())
            && let Ok(lease) = self.appender.streams.try_lease(FUTURE_BYTES, holder)
        {
            return Ok(Destination::Spool(lease));
        }
        Ok(Destination::Memory(lease_or_retry(&self.appender.receive, self.lease_bytes(), holder).await?))
    }

    pub(super) fn codec(&self) -> Codec {
        self.header.compression().unwrap_or(Codec::None)
    }

    /// The topic's `compression.type`, if it differs from the batch's.
    pub(super) fn target_compression(&self) -> Option<Compression> {
        let (codec, level) = match self.settings.config.compression_type {
            CompressionType::Producer => return None,
            CompressionType::Uncompressed => (Codec::None, None),
            CompressionType::Gzip(level) => (Codec::Gzip, Some(level)),
            CompressionType::Snappy => (Codec::Snappy, None),
            CompressionType::Lz4(level) => (Codec::Lz4, Some(level)),
            CompressionType::Zstd(level) => (Codec::Zstd, Some(level)),
        };
        (codec != self.codec()).then_some(Compression { codec, level })
    }

    pub(super) fn validator(&self) -> Result<BatchValidator, BatchError> {
        let config = &self.settings.config;
        let options = ValidateOptions {
            origin: Origin::Client,
            key_required: config.compact,
            timestamp_type: match config.message_timestamp_type {
                TimestampType::CreateTime => RecordTimestampType::CreateTime,
                TimestampType::LogAppendTime => RecordTimestampType::LogAppendTime,
            },
            now_ms: self.received_ms,
            timestamp_before_max_ms: config.message_timestamp_before_max_ms,
            timestamp_after_max_ms: config.message_timestamp_after_max_ms,
            limits: self.appender.limits,
        };
        let max_record_bytes = config.max_decompressed_message_bytes.max(0) as usize;
        Ok(BatchValidator::new(&self.header, &options)?.max_decompressed_record_bytes(max_record_bytes))
    }

    /// Returns how the batch's body must be rewritten, if at all: recompressed, or with its offset deltas renumbered, which
    /// some clients leave to the broker for compressed batches.
    pub(super) fn rewrite(&self, summary: &BatchSummary) -> Option<Rewrite> {
        let renumbers = summary.offset_deltas_differ;
        let to = self.target_compression().or(renumbers.then(|| self.codec().into()))?;
        Some(Rewrite { to, renumbers, records_size_bytes: Some(summary.records_size_bytes) })
    }

    /// Returns the batch header to store. It has the log append time if the topic uses `LogAppendTime`, and otherwise a
    /// corrected maximum timestamp if one is needed.
    pub(super) fn stamped(&self, summary: &BatchSummary, now_ms: i64) -> BatchHeader {
        let mut header = self.header;
        if self.settings.config.message_timestamp_type == TimestampType::LogAppendTime {
            header.stamp_log_append_time(now_ms);
        } else if summary.max_timestamp_differs {
            header.correct_max_timestamp(summary.max_timestamp);
        }
        header
    }

    /// Writes the recompressed batch body to `sink`, limited by `max.message.bytes`, and returns the batch header to append.
    pub(super) fn recompress<E: From<BatchError>>(
        &self,
        body: Body<'_>,
        summary: &BatchSummary,
        rewrite: Rewrite,
        scratch: &mut Scratch,
        mut sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<BatchHeader, E> {
        let limit = self.settings.config.max_message_bytes.max(0) as u64;
        let mut size = HEADER_SIZE_BYTES as u64;
        let header = self.stamped(summary, now_ms());
        let converted = &self.appender.telemetry.metrics.converted_records;
        body.recompress(&header, rewrite, &self.appender.limits, scratch, &mut |bytes| {
            size += bytes.len() as u64;
            if size > limit { Err(BatchError::BatchTooLarge { limit }.into()) } else { sink(bytes) }
        })
        .inspect(|header| converted.inc_by(header.record_count as u64))
    }

    pub(super) fn append(&self, header: &BatchHeader, body: &[IoSlice<'_>]) -> Result<Appended, JobError> {
        let leader_epoch = self.partition.leader_epoch();
        let info = VerificationGuard::protect(self.guard.as_ref(), header, || {
            self.partition.append(header, body, (AppendOrigin::Client, -1), self.received_ms)
        })?;
        self.appender.tails.offer((&self.partition, leader_epoch), &info, header, body);
        Ok(Appended { info, size_bytes: header.size_bytes(), leader_epoch })
    }

    fn acknowledge(&self, Appended { info, size_bytes, leader_epoch }: &Appended) -> PartitionResponse {
        let metrics = &self.appender.telemetry.metrics;
        metrics.produced(&self.partition.traffic, self.header.record_count as u32, *size_bytes);
        let is_acks_all = self.acks == ACKS_ALL;
        let must_wait = is_acks_all || (self.acks != 0 && info.needs_flush);
        PartitionResponse {
            base_offset: info.first_offset,
            log_append_time_ms: info.log_append_time_ms,
            log_start_offset: info.log_start_offset.get(),
            uncommitted: must_wait.then(|| Uncommitted {
                partition: Arc::clone(&self.partition),
                last_offset: info.last_offset,
                leader_epoch: *leader_epoch,
                is_acks_all,
                retry_duplicates: !self.header.has_producer_id(),
            }),
            ..PartitionResponse::code(ErrorCode::NONE)
        }
    }

    fn reject(&self, error: &JobError) -> PartitionResponse {
        let telemetry = &self.appender.telemetry;
        telemetry.metrics.failed_produce(Some(&self.partition.traffic), self.header.size_bytes());
        match error {
            JobError::Batch(error) => match error.kind() {
                BatchErrorKind::Corrupt => telemetry.metrics.invalid_crc.inc(),
                BatchErrorKind::UnsupportedMagic => telemetry.metrics.invalid_magic.inc(),
                BatchErrorKind::Internal if telemetry.storage_log.allow().is_some() => {
                    tracing::error!("cannot append to {}: {error}", self.partition.name());
                }
                _ => {}
            },
            JobError::Storage(StorageError::OutOfOrderSequence { .. }) => {
                telemetry.metrics.invalid_sequence.inc()
            }
            JobError::Storage(error) => telemetry.storage_failed("append", self.partition.name(), error),
            _ => {}
        }
        PartitionResponse::failed(error).with_log_start(&self.partition)
    }
}
