//! The checks of a produced batch that do not need its body. Their order decides which error a client gets.

use std::sync::Arc;

use weir_coordinator::transaction::Producer;
use weir_net::{ConnectionState, Frame, FrameError};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, Codec, HEADER_SIZE_BYTES};

use super::request::ProduceParams;
use crate::api::transactional::verify;
use crate::broker::Broker;
use crate::replica::append::pause::Producing;
use crate::replica::append::{ACKS_ALL, PartitionResponse, PendingBatch, Sequenced};
use crate::replica::{Partition, Topic, VerificationGuard};

/// First version whose clients may send zstd (KIP-110).
const FIRST_ZSTD: i16 = 7;

pub(super) enum NotAdmitted {
    /// The partition gets this response, and the request continues.
    Refused(PartitionResponse),
    /// The connection must be closed.
    Unreadable(FrameError),
}

impl From<ErrorCode> for NotAdmitted {
    fn from(code: ErrorCode) -> Self {
        Self::Refused(PartitionResponse::code(code))
    }
}

fn refuse(code: ErrorCode, message: impl ToString) -> Result<(), NotAdmitted> {
    Err(NotAdmitted::Refused(PartitionResponse::error(code, message)))
}

/// What is known of a batch before any of its bytes are read.
pub(super) struct Admission<'a> {
    pub(super) broker: &'a Broker,
    pub(super) version: i16,
    pub(super) params: &'a ProduceParams,
    pub(super) topic: &'a Topic,
    pub(super) index: i32,
    pub(super) size_bytes: usize,
}

impl<'a> Admission<'a> {
    /// Checks the batch with which `frame` continues, and consumes none of it.
    pub(super) async fn admit(&self, frame: &mut Frame<'_>) -> Result<PendingBatch<'a>, NotAdmitted> {
        let partition = self.find_leader(&frame.receiver().state).await?;
        self.check_request()?;
        let settings = self.topic.settings.load_full();
        self.check_size(settings.config.max_message_bytes)?;
        let header = peek_header(frame).await?;
        self.check_header(&header)?;
        if self.params.acks == ACKS_ALL {
            check_min_isr(&partition, settings.config.min_insync_replicas)?;
        }
        let guard = self.verify_transaction(&partition, &header).await?;
        if !guard.as_ref().is_some_and(|guard| guard.bumps_epoch()) {
            self.check_order(&partition, &header).await?;
        }
        let appender = &self.broker.replicas.appender;
        Ok(PendingBatch::new(appender, settings, partition, header, guard, self.params.acks))
    }

    /// Returns the partition if this broker leads it. Waits while it switches to another log directory.
    async fn find_leader(&self, connection: &Arc<ConnectionState>) -> Result<Producing, ErrorCode> {
        let mut partition = Producing::new(self.topic.served(self.index)?);
        if partition.is_paused() {
            let appender = &self.broker.replicas.appender;
            partition = Box::pin(appender.wait_for_move(self.topic, partition, connection)).await?;
        }
        if self.broker.role.is_member() {
            partition.check_leader(-1)?;
        }
        Ok(partition)
    }

    fn check_request(&self) -> Result<(), NotAdmitted> {
        let (acks, topic) = (self.params.acks, self.topic);
        if !matches!(acks, -1..=1) {
            return refuse(ErrorCode::INVALID_REQUIRED_ACKS, format!("acks is {acks}, not -1, 0 or 1"));
        }
        if topic.internal {
            return refuse(ErrorCode::INVALID_TOPIC_EXCEPTION, format!("topic {} is internal", topic.name));
        }
        Ok(())
    }

    fn check_size(&self, limit: i32) -> Result<(), NotAdmitted> {
        let (size, name) = (self.size_bytes, &self.topic.name);
        if size > limit.max(0) as usize {
            let text = format!("a batch of {size} bytes exceeds max.message.bytes = {limit} of topic {name}");
            return refuse(ErrorCode::MESSAGE_TOO_LARGE, text);
        }
        if size < HEADER_SIZE_BYTES {
            let text = format!("{size} bytes are not a single record batch with magic 2");
            return refuse(ErrorCode::INVALID_RECORD, text);
        }
        Ok(())
    }

    fn check_header(&self, header: &BatchHeader) -> Result<(), NotAdmitted> {
        if header.size_bytes() != self.size_bytes {
            let text = format!(
                "expected exactly one batch per partition: the batch has {} bytes, the records field has {}",
                header.size_bytes(),
                self.size_bytes
            );
            return refuse(ErrorCode::INVALID_RECORD, text);
        }
        if header.is_transactional() && self.params.transactional_id().is_none() {
            // Nobody is authorized to write such a batch.
            let text = "a transactional batch without a transactional id";
            return refuse(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, text);
        }
        let version = self.version;
        if version < FIRST_ZSTD && header.compression() == Ok(Codec::Zstd) {
            let text = format!("zstd requires Produce v{FIRST_ZSTD} or later, but the request is v{version}");
            return refuse(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, text);
        }
        Ok(())
    }

    /// Checks that a transactional batch belongs to an open transaction. Any other batch needs no guard.
    async fn verify_transaction(
        &self,
        partition: &Arc<Partition>,
        header: &BatchHeader,
    ) -> Result<Option<VerificationGuard>, NotAdmitted> {
        let Some(id) = self.params.transactional_id().filter(|_| header.is_transactional()) else {
            return Ok(None);
        };
        let producer = Producer { id: header.producer_id, epoch: header.producer_epoch };
        let verified = Box::pin(verify(self.broker, id, producer, partition, self.version)).await;
        verified.map(Some).map_err(NotAdmitted::Refused)
    }

    /// Refuses a batch that may have overtaken the first batch of its producer.
    async fn check_order(&self, partition: &Partition, header: &BatchHeader) -> Result<(), NotAdmitted> {
        if let Some(batch) = Sequenced::of(Some(self.topic.id), self.index, header)
            && self.broker.replicas.appender.retry_order.defers(batch, partition).await
        {
            // Every client retries after this error, and needs no new metadata for it.
            let text = "an earlier batch for this partition may be missing; retry in order";
            return refuse(ErrorCode::NOT_ENOUGH_REPLICAS, text);
        }
        Ok(())
    }
}

pub(super) async fn peek_header(frame: &mut Frame<'_>) -> Result<BatchHeader, NotAdmitted> {
    let arrived = frame.peek("record batch", HEADER_SIZE_BYTES).await.map_err(NotAdmitted::Unreadable)?;
    let mut bytes = [0; HEADER_SIZE_BYTES];
    bytes.copy_from_slice(arrived);
    BatchHeader::parse(&bytes).map_err(|error| NotAdmitted::Refused(PartitionResponse::invalid(&error)))
}

fn check_min_isr(partition: &Partition, min: i32) -> Result<(), NotAdmitted> {
    partition.check_min_isr(min).or_else(|code| {
        let name = partition.name();
        refuse(code, format!("{name} has fewer in-sync replicas than min.insync.replicas = {min}"))
    })
}
