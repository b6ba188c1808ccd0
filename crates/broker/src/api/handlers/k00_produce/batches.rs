//! Takes each batch of a Produce request from its authorization to its result.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_net::{Frame, FrameError};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES};

use super::admission::{Admission, NotAdmitted, peek_header};
use super::request::{PartitionHeader, ProduceParams, TopicKey};
use crate::api::context::RequestContext;
use crate::api::sizes::ProduceSizes;
use crate::broker::Broker;
use crate::replica::Topic;
use crate::replica::append::{PartitionResponse, Sequenced, Uncommitted};

/// A topic that the client may write, or the error that all of its batches get.
type AuthorizedTopic = Result<Arc<Topic>, ErrorCode>;

/// The state that the batches of one request share.
pub(super) struct Batches<'a> {
    broker: &'a Broker,
    context: &'a RequestContext,
    params: &'a ProduceParams,
    /// An error if the client may not use the request's transactional id.
    transaction_access: Result<(), ErrorCode>,
    sizes: ProduceSizes<'a>,
}

impl<'a> Batches<'a> {
    pub(super) fn new(broker: &'a Broker, context: &'a RequestContext, params: &'a ProduceParams) -> Self {
        let transaction_access = match params.transactional_id() {
            Some(id) => may_write(broker, context, Resource::TransactionalId(id)),
            None => Ok(()),
        };
        let sizes = ProduceSizes::new(broker, context, params.request_bytes);
        Self { broker, context, params, transaction_access, sizes }
    }

    /// Finds the topic of the next batches. This consumes the key, because no lease covers a topic's name
    /// while the request waits for the client.
    pub(super) fn authorize_topic(&mut self, key: TopicKey) -> AuthorizedTopic {
        self.find_writable(&key).inspect_err(|_| match &key {
            TopicKey::Id(_) => self.sizes.note_unresolved(""),
            TopicKey::Name(name) => self.sizes.note_unresolved(name),
        })
    }

    fn find_writable(&self, key: &TopicKey) -> AuthorizedTopic {
        self.transaction_access?;
        let topics = &self.broker.replicas.topics;
        match key {
            TopicKey::Id(id) => {
                let topic = topics.by_id(*id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
                may_write(self.broker, self.context, Resource::Topic(&topic.name))?;
                Ok(topic)
            }
            TopicKey::Name(name) => {
                // Authorize first, so that the error does not reveal whether the topic exists.
                may_write(self.broker, self.context, Resource::Topic(name))?;
                topics.by_name(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            }
        }
    }

    /// Consumes a partition's records from `frame`, and appends them if they are a valid batch.
    pub(super) async fn append(
        &mut self,
        topic: &AuthorizedTopic,
        partition: &PartitionHeader,
        frame: &mut Frame<'_>,
    ) -> Result<PartitionResponse, FrameError> {
        let Some(size_bytes) = partition.records_bytes else {
            return Ok(PartitionResponse::error(
                ErrorCode::INVALID_RECORD,
                "the partition's records are null",
            ));
        };
        frame.receiver().note_batch(size_bytes);
        let mut admitted = match topic {
            Ok(topic) => self.admission(topic, partition.index, size_bytes).admit(frame).await,
            Err(code) => Err(NotAdmitted::from(*code)),
        };
        let result = match admitted {
            Ok(ref mut batch) => (batch.receive(frame, self.params.timeout_ms).await)
                .map(|response| self.keep_retries_in_order(topic, partition.index, &batch.header, response)),
            Err(NotAdmitted::Refused(response)) => {
                self.skip(topic, (partition.index, size_bytes), response, frame).await
            }
            Err(NotAdmitted::Unreadable(error)) => Err(error),
        };
        self.sizes.note_batch(topic, size_bytes, result.as_ref().ok());
        let mut response = result?;
        delay_redirection(topic, partition.index, &mut response);
        self.note_limit(&response);
        Ok(response)
    }

    fn admission<'t>(&self, topic: &'t Topic, index: i32, size_bytes: usize) -> Admission<'t>
    where
        'a: 't,
    {
        Admission {
            broker: self.broker,
            version: self.context.version,
            params: self.params,
            topic,
            index,
            size_bytes,
        }
    }

    /// Skips a refused batch, and counts it as failed.
    async fn skip(
        &self,
        topic: &AuthorizedTopic,
        (index, size_bytes): (i32, usize),
        mut response: PartitionResponse,
        frame: &mut Frame<'_>,
    ) -> Result<PartitionResponse, FrameError> {
        // If the header cannot be read, skipping fails too.
        if size_bytes >= HEADER_SIZE_BYTES
            && self.broker.replicas.appender.retry_order.reviews(response.error_code)
            && let Ok(header) = peek_header(frame).await
        {
            response = self.keep_retries_in_order(topic, index, &header, response);
        }
        frame.skip(size_bytes).await?;
        let traffic = topic.as_ref().ok().map(|topic| &*topic.traffic);
        self.broker.telemetry.metrics.failed_produce(traffic, size_bytes);
        Ok(response)
    }

    /// Remembers a refused batch of an idempotent producer, and makes a sequence gap retriable.
    fn keep_retries_in_order(
        &self,
        topic: &AuthorizedTopic,
        index: i32,
        header: &BatchHeader,
        mut response: PartitionResponse,
    ) -> PartitionResponse {
        if let Some(batch) = Sequenced::of(topic.as_ref().ok().map(|topic| topic.id), index, header) {
            self.broker.replicas.appender.retry_order.review(batch, &mut response);
        }
        response
    }

    /// Logs and counts a batch that a limit has refused.
    fn note_limit(&self, response: &PartitionResponse) {
        if let (Some(limit), Some(message)) = (response.limit, &response.message) {
            let RequestContext { connection, client_id: client, .. } = self.context;
            let (peer, id) = (connection.peer, connection.id);
            let what =
                format_args!("rejected batch from client {client:?} at {peer} on connection {id}: {message}");
            self.broker.telemetry.limit_reached(limit, &what);
        }
    }
}

/// Delays NOT_LEADER_OR_FOLLOWER until the new leader is ready, as [`crate::api::acks`] explains.
fn delay_redirection(topic: &AuthorizedTopic, index: i32, response: &mut PartitionResponse) {
    if response.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER
        && let Ok(topic) = topic
        && let Ok(partition) = topic.served(index)
        && partition.redirection_delay().is_some()
    {
        response.uncommitted = Some(Uncommitted::refused(partition));
    }
}

/// Checks against the current ACLs, so that a slow sender does not keep an old metadata image in memory.
fn may_write(broker: &Broker, context: &RequestContext, resource: Resource<'_>) -> Result<(), ErrorCode> {
    broker.security.authorizer.access(&context.connection, context.api).check(Operation::Write, resource)
}
