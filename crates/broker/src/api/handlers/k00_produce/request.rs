//! Parses a Produce request as it arrives, apart from its records. Input is untrusted.

use weir_net::{Frame, FrameError};
use weir_protocol::messages::ApiKey;
use weir_protocol::wire::Uuid;

use crate::api::context::FIXED_HEADER_BYTES;
use crate::api::error::ConnectionError;
use crate::api::transactional::TransactionalId;
use crate::broker::Broker;
use crate::runtime::scheduling::yield_now;

/// From this version on, topics are identified by id.
const FIRST_BY_ID: i16 = 13;
/// After this many bytes of records, the task yields so that other connections can run.
const YIELD_EVERY_BYTES: usize = 512 << 10;

/// What is known of a request before its first topic.
pub(super) struct ProduceParams {
    pub(super) request_bytes: usize,
    transactional_id: Option<Box<TransactionalId>>,
    pub(super) acks: i16,
    pub(super) timeout_ms: i32,
    pub(super) topic_count: usize,
}

impl ProduceParams {
    pub(super) fn transactional_id(&self) -> Option<&str> {
        self.transactional_id.as_ref().map(|id| id.text.as_str())
    }
}

/// How the request names a topic.
pub(super) enum TopicKey {
    Id(Uuid),
    Name(String),
}

/// The fields that precede a partition's records.
pub(super) struct PartitionHeader {
    pub(super) index: i32,
    /// `None` if the records are null.
    pub(super) records_bytes: Option<usize>,
}

/// The unread part of a request. Call its methods in the order of the request's fields.
pub(super) struct RequestReader<'a> {
    frame: Frame<'a>,
    flexible: bool,
    uses_topic_ids: bool,
    bytes_since_yield: usize,
}

impl<'a> RequestReader<'a> {
    pub(super) fn new(frame: Frame<'a>, version: i16) -> Self {
        let flexible = ApiKey::Produce.is_flexible(version);
        Self { frame, flexible, uses_topic_ids: version >= FIRST_BY_ID, bytes_since_yield: 0 }
    }

    pub(super) async fn params(&mut self, broker: &Broker) -> Result<ProduceParams, ConnectionError> {
        let (frame, flexible) = (&mut self.frame, self.flexible);
        let request_bytes = FIXED_HEADER_BYTES + frame.remaining();
        frame.skip_string("client id", false).await?;
        frame.skip_tags(flexible).await?;
        let transactional_id = match frame.string_length("transactional id", flexible).await? {
            Some(length) => Some(Box::pin(TransactionalId::read(broker, frame, length)).await?),
            None => None,
        };
        let acks = frame.i16("acks").await?;
        let timeout_ms = frame.i32("timeout").await?;
        let topic_count = frame.array_length("number of topics", flexible).await?;
        Ok(ProduceParams { request_bytes, transactional_id, acks, timeout_ms, topic_count })
    }

    pub(super) async fn topic_key(&mut self) -> Result<TopicKey, FrameError> {
        if self.uses_topic_ids {
            Ok(TopicKey::Id(Uuid(self.frame.uuid("topic id").await?)))
        } else {
            Ok(TopicKey::Name(self.frame.string("topic name", self.flexible).await?.unwrap_or_default()))
        }
    }

    pub(super) async fn partition_count(&mut self) -> Result<usize, FrameError> {
        self.frame.array_length("number of partitions", self.flexible).await
    }

    pub(super) async fn begin_partition(&mut self) -> Result<PartitionHeader, FrameError> {
        if self.bytes_since_yield >= YIELD_EVERY_BYTES {
            self.bytes_since_yield = 0;
            yield_now().await;
        }
        let index = self.frame.i32("partition index").await?;
        let records_bytes = self.frame.bytes_length("records", self.flexible).await?;
        self.bytes_since_yield += records_bytes.unwrap_or(0);
        Ok(PartitionHeader { index, records_bytes })
    }

    /// The frame, from which the caller must consume exactly [`PartitionHeader::records_bytes`].
    pub(super) fn records(&mut self) -> &mut Frame<'a> {
        &mut self.frame
    }

    pub(super) async fn skip_tagged_fields(&mut self) -> Result<(), FrameError> {
        self.frame.skip_tags(self.flexible).await
    }

    pub(super) async fn finish(&mut self) -> Result<(), FrameError> {
        self.skip_tagged_fields().await?;
        self.frame.finish()
    }
}
