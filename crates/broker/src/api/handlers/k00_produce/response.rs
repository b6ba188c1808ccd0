//! Encodes a Produce response while its request is read.
//!
//! The response waits for memory only between batches, when the request holds no memory for a batch.

use weir_budget::Budget;
use weir_net::HoldGuard;
use weir_protocol::messages::k00_produce::PartitionProduceResponse;
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i32, put_string, put_uuid};

use super::request::{ProduceParams, TopicKey};
use crate::api::acks::DelayedProduce;
use crate::api::context::RequestContext;
use crate::api::error::ConnectionError;
use crate::api::response::{GrowingResponse, Response};
use crate::net::Holding;
use crate::replica::append::{PartitionResponse, Uncommitted};

/// A placeholder for the response's throttle time. The request loop overwrites it with the quota's delay.
const THROTTLE_TIME_MS: i32 = 0;
/// The most bytes that end a topic and the whole response: tagged fields and the throttle time.
const END_BYTES: usize = 6;
/// The bytes to reserve for a topic and its number of partitions, excluding the text of its name.
const TOPIC_BYTES: usize = 21 + END_BYTES;
/// The bytes to reserve for a partition and for each record error, excluding the text of their messages.
const PARTITION_BYTES: usize = 39 + END_BYTES;
const RECORD_ERROR_BYTES: usize = 8;

/// The response so far. Call its methods in the order of the response's fields.
pub(super) struct ResponseWriter<'a> {
    replies: &'a Budget,
    context: &'a RequestContext,
    flexible: bool,
    /// `None` if the client wants no response (acks=0).
    out: Option<GrowingResponse>,
    first_error: Option<ErrorCode>,
    delayed: &'a mut DelayedProduce,
    /// Once the response holds a lease, the client must keep sending its request.
    owes_progress: Option<HoldGuard>,
}

impl<'a> ResponseWriter<'a> {
    pub(super) fn new(
        replies: &'a Budget,
        context: &'a RequestContext,
        params: &ProduceParams,
        delayed: &'a mut DelayedProduce,
    ) -> Result<Self, EncodeError> {
        delayed.set_timeout(params.timeout_ms);
        let flexible = ApiKey::Produce.is_flexible(context.version);
        let mut out = (params.acks != 0).then(|| GrowingResponse::new(context.header()));
        if let Some(out) = &mut out {
            put_array_len(out, flexible, Some(params.topic_count))?;
        }
        Ok(Self { replies, context, flexible, out, first_error: None, delayed, owes_progress: None })
    }

    pub(super) async fn begin_topic(&mut self, key: &TopicKey) -> Result<(), ConnectionError> {
        let Some(out) = &mut self.out else { return Ok(()) };
        match key {
            TopicKey::Id(id) => {
                out.reserve(self.replies, TOPIC_BYTES).await?;
                put_uuid(out, *id);
            }
            TopicKey::Name(name) => {
                out.reserve(self.replies, TOPIC_BYTES + name.len()).await?;
                put_string(out, self.flexible, name)?;
            }
        }
        Ok(())
    }

    pub(super) fn put_partition_count(&mut self, count: usize) -> Result<(), EncodeError> {
        let Some(out) = &mut self.out else { return Ok(()) };
        put_array_len(out, self.flexible, Some(count))
    }

    /// Ensures that the response can wait for one more batch, before that is appended.
    pub(super) async fn prepare_for_batch(&mut self) -> Result<(), ConnectionError> {
        if self.owes_progress.is_none() && self.out.as_ref().is_some_and(GrowingResponse::is_leased) {
            self.owes_progress = Some(self.context.connection.holds(Holding::ProduceResponses));
        }
        if self.delayed.is_full() {
            Box::pin(self.delayed.grow(self.replies)).await?;
        }
        Ok(())
    }

    pub(super) async fn put_partition(
        &mut self,
        index: i32,
        mut result: PartitionResponse,
    ) -> Result<(), ConnectionError> {
        let awaited = self.settle(&mut result);
        if result.error_code != ErrorCode::NONE {
            self.first_error.get_or_insert(result.error_code);
        }
        let Some(out) = &mut self.out else { return Ok(()) };
        out.reserve(self.replies, encoded_bytes(&result)).await?;
        encode_partition(out, self.context.version, index, result)?;
        if let Some(batch) = awaited {
            self.delayed.push(batch, out.last_error_field());
        }
        Ok(())
    }

    /// Gives `result` its final error code, or else returns the batch that the response must wait for.
    fn settle(&self, result: &mut PartitionResponse) -> Option<Uncommitted> {
        let batch = result.uncommitted.take()?;
        match batch.outcome() {
            None | Some(ErrorCode::NOT_LEADER_OR_FOLLOWER) if self.out.is_some() => Some(batch),
            outcome => {
                result.error_code = outcome.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
                None
            }
        }
    }

    pub(super) fn end_topic(&mut self) {
        if self.flexible
            && let Some(out) = &mut self.out
        {
            put_empty_tags(out);
        }
    }

    pub(super) fn finish(self) -> Result<Option<Response>, ConnectionError> {
        match (self.out, self.first_error) {
            (Some(mut out), first_error) => {
                put_i32(&mut out, THROTTLE_TIME_MS);
                if self.flexible {
                    put_empty_tags(&mut out);
                }
                Ok(Some(out.finish(first_error.map(|code| code.0))))
            }
            // Without a response, only closing the connection can report an error. Kafka does the same.
            (None, Some(error)) => Err(ConnectionError::Unacknowledged(error)),
            (None, None) => Ok(None),
        }
    }
}

/// An upper bound on the encoded size of a partition's response.
fn encoded_bytes(response: &PartitionResponse) -> usize {
    let text = |it: &Option<String>| it.as_ref().map_or(0, String::len);
    let errors =
        response.record_errors.iter().map(|it| RECORD_ERROR_BYTES + text(&it.batch_index_error_message));
    PARTITION_BYTES + text(&response.message) + errors.sum::<usize>()
}

fn encode_partition(
    out: &mut dyn Sink,
    version: i16,
    index: i32,
    response: PartitionResponse,
) -> Result<(), EncodeError> {
    let response = PartitionProduceResponse {
        index,
        error_code: response.error_code,
        base_offset: response.base_offset,
        log_append_time_ms: response.log_append_time_ms,
        log_start_offset: response.log_start_offset,
        record_errors: response.record_errors,
        error_message: response.message,
        ..PartitionProduceResponse::default()
    };
    response.encode(out, version)
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::k00_produce::ProduceResponse;

    use super::*;

    #[test]
    fn a_partition_fits_in_its_reservation() {
        let plain = || PartitionResponse {
            base_offset: 1,
            log_append_time_ms: 2,
            log_start_offset: 3,
            ..PartitionResponse::code(ErrorCode::NOT_ENOUGH_REPLICAS)
        };
        for version in ProduceResponse::MIN_VERSION..=ProduceResponse::MAX_VERSION {
            for (count, length) in [(0, 0), (1, 200), (200, 20_000)] {
                let mut response = PartitionResponse { message: Some("m".repeat(length)), ..plain() };
                response.record_errors.resize_with(count, Default::default);
                response
                    .record_errors
                    .iter_mut()
                    .for_each(|it| it.batch_index_error_message = Some("e".repeat(length)));
                let (reservation, mut out) = (encoded_bytes(&response), Vec::new());
                encode_partition(&mut out, version, 7, response).unwrap();
                assert!(out.len() + END_BYTES <= reservation, "version {version}");
            }
        }
    }
}
