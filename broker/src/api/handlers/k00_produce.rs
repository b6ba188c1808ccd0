//! Produce, streamed: the unit of admission is a batch, not a request.
//!
//! The request is parsed as it arrives. Each batch is authorized, resolved and checked against its topic's limit before its
//! body is read, and then handed to `replica::append`. A batch that cannot be appended is skipped, and only its partition gets
//! the error. The response is encoded incrementally, under a lease that follows its size.

use std::sync::Arc;

use weir_coordinator::transaction::Producer;
use weir_metadata::acl::{Operation, Resource};
use weir_net::Frame;
use weir_protocol::messages::k00_produce::PartitionProduceResponse;
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::records::{BatchHeader, Codec, HEADER_SIZE_BYTES};
use weir_protocol::wire::{
    EncodeError, Uuid, put_array_len, put_empty_tags, put_i16, put_i32, put_i64, put_string, put_uuid,
};

use crate::api::acks::{DelayedProduce, Refusals};
use crate::api::context::{FIXED_HEADER_BYTES, RequestContext};
use crate::api::error::ConnectionError;
use crate::api::response::{GrowingResponse, Response};
use crate::api::sizes::ProduceSizes;
use crate::api::transactional::{TransactionalId, verify};
use crate::broker::Broker;
use crate::net::Holding;
use crate::replica::Topic;
use crate::replica::append::pause::Producing;
use crate::replica::append::{PartitionResponse, PendingBatch, Uncommitted};
use crate::runtime::scheduling::yield_now;
use crate::telemetry::metrics::Traffic;

/// A placeholder for the response's throttle time. The request loop overwrites it with the quota's delay.
const THROTTLE_TIME_MS: i32 = 0;
/// After this many bytes of one Produce request, the task yields so that other connections can run.
const TURN_BYTES: usize = 512 << 10;
/// First version whose clients may send zstd (KIP-110).
const FIRST_ZSTD: i16 = 7;
/// The most bytes that end a topic and the whole response: tagged fields and the throttle time.
const END_BYTES: usize = 6;
/// The room that a topic needs in the response, excluding the text of its name.
const TOPIC_BYTES: usize = 21 + END_BYTES;
/// The room that a partition and each of its record errors need in the response, excluding the text of their messages.
const PARTITION_BYTES: usize = 39 + END_BYTES;
const RECORD_ERROR_BYTES: usize = 8;

/// Reads one produce request, after its correlation id, and appends its batches. `None`: the client wants no response
/// (acks=0). A cluster member passes `delayed`, which collects the batches that the response must wait for.
pub(in crate::api) async fn stream(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut frame: Frame<'_>,
    mut delayed: Option<&mut DelayedProduce>,
    refusals: &mut Refusals,
) -> Result<Option<Response>, ConnectionError> {
    refusals.begin_request();
    let connection = &context.connection;
    let version = context.version;
    let mut sizes = ProduceSizes::new(broker, context, FIXED_HEADER_BYTES + frame.remaining());
    frame.skip_string("client id", false).await?;
    let flexible = ApiKey::Produce.is_flexible(version);
    if flexible {
        frame.skip_tags(true).await?;
    }
    let transactional_id = match frame.string_length("transactional id", flexible).await? {
        Some(length) => Some(Box::pin(TransactionalId::read(broker, &mut frame, length)).await?),
        None => None,
    };
    let transactional_id = transactional_id.as_ref().map(|id| id.text.as_str());
    let permitted =
        transactional_id.map_or(Ok(()), |id| may_write(broker, context, Resource::TransactionalId(id)));
    let acks = frame.i16("acks").await?;
    let timeout_ms = frame.i32("timeout").await?;
    if let Some(delayed) = &mut delayed {
        delayed.set_timeout(timeout_ms);
    }

    let mut responses = Responses { encoded: None, first_error: None };
    let (mut owes_progress, mut turn_bytes) = (None, 0);
    let topic_count = frame.array_length("number of topics", flexible).await?;
    if acks != 0 {
        let encoded = responses.encoded.insert(GrowingResponse::new(context.header()));
        put_array_len(&mut encoded.bytes, flexible, Some(topic_count))?;
    }
    for _ in 0..topic_count {
        let topic = if version >= 13 {
            let id = Uuid(frame.uuid("topic id").await?);
            if let Some(encoded) = responses.too_small_for(TOPIC_BYTES) {
                encoded.grow(&broker.memory.budgets.replies, TOPIC_BYTES).await?;
            }
            if let Some(out) = responses.out() {
                put_uuid(out, id);
            }
            permitted
                .and_then(|()| broker.replicas.topics.by_id(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID))
                .and_then(|topic| may_write(broker, context, Resource::Topic(&topic.name)).map(|()| topic))
                .inspect_err(|_| sizes.note_unresolved(""))
        } else {
            let name = frame.string("topic name", flexible).await?.unwrap_or_default();
            if let Some(encoded) = responses.too_small_for(TOPIC_BYTES + name.len()) {
                encoded.grow(&broker.memory.budgets.replies, TOPIC_BYTES + name.len()).await?;
            }
            if let Some(out) = responses.out() {
                put_string(out, flexible, &name)?;
            }
            permitted
                .and_then(|()| may_write(broker, context, Resource::Topic(&name)))
                .and_then(|()| {
                    broker.replicas.topics.by_name(&name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                })
                .inspect_err(|_| sizes.note_unresolved(&name))
        };
        let partition_count = frame.array_length("number of partitions", flexible).await?;
        if let Some(out) = responses.out() {
            put_array_len(out, flexible, Some(partition_count))?;
        }
        for _ in 0..partition_count {
            if responses.is_leased() && owes_progress.is_none() {
                owes_progress = Some(connection.holds(Holding::ProduceResponses));
            }
            if turn_bytes >= TURN_BYTES {
                turn_bytes = 0;
                yield_now().await;
            }
            if let Some(delayed) = delayed.as_mut().filter(|delayed| delayed.is_full()) {
                Box::pin(delayed.grow(&broker.memory.budgets.replies)).await?;
            }
            let index = frame.i32("partition index").await?;
            let length = frame.bytes_length("records", flexible).await?;
            turn_bytes += length.unwrap_or(0);
            let follows_refusal = topic.as_ref().is_ok_and(|it| refusals.follows_refusal(it.id, index));
            let target =
                Target { topic: &topic, index, version, acks, timeout_ms, transactional_id, follows_refusal };
            let mut response = match length {
                None => {
                    PartitionResponse::error(ErrorCode::INVALID_RECORD, "the partition's records are null")
                }
                Some(length) => {
                    let response = one_batch(broker, &mut frame, &target, length).await;
                    sizes.note_batch(&topic, length, response.as_ref().ok());
                    response?
                }
            };
            if broker.role.is_member() {
                refusals.review(topic.as_ref().map(|it| it.id).unwrap_or_default(), index, &mut response);
            }
            if let Some(uncommitted) = response.uncommitted.take().or_else(|| target.redirected(&response)) {
                match (uncommitted.outcome(), &mut delayed, responses.out()) {
                    (None | Some(ErrorCode::NOT_LEADER_OR_FOLLOWER), Some(delayed), Some(out)) => {
                        // In a Produce response, a partition's error code follows its 4-byte index.
                        delayed.push(uncommitted, out.len() + 4);
                    }
                    (outcome, ..) => response.error_code = outcome.unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
                }
            }
            if flexible {
                frame.skip_tags(true).await?;
            }
            note_limit(broker, context, &response);
            if response.error_code != ErrorCode::NONE {
                responses.first_error.get_or_insert(response.error_code);
            }
            if let Some(encoded) = responses.too_small_for(encoded_bytes(&response)) {
                encoded.grow(&broker.memory.budgets.replies, encoded_bytes(&response)).await?;
            }
            if let Some(out) = responses.out() {
                match response.message.is_none() && response.record_errors.is_empty() {
                    true => put_plain_partition(out, version, index, &response),
                    false => put_partition(out, version, index, response)?,
                }
            }
            connection.progressed_if_holding();
        }
        if flexible {
            frame.skip_tags(true).await?;
            if let Some(out) = responses.out() {
                put_empty_tags(out);
            }
        }
    }
    if flexible {
        frame.skip_tags(true).await?;
    }
    frame.finish()?;

    match (responses.encoded, responses.first_error) {
        (Some(mut encoded), first_error) => {
            put_i32(&mut encoded.bytes, THROTTLE_TIME_MS);
            if flexible {
                put_empty_tags(&mut encoded.bytes);
            }
            Ok(Some(encoded.finish(first_error.map(|it| it.0))))
        }
        // Without a response the only way to report an error to the client is to end the connection, as Kafka does.
        (None, Some(error)) => Err(ConnectionError::Unacknowledged(error)),
        (None, None) => Ok(None),
    }
}

/// Checks against the current ACLs, so that a slow sender does not keep an old metadata image in memory.
fn may_write(broker: &Broker, context: &RequestContext, resource: Resource<'_>) -> Result<(), ErrorCode> {
    broker.security.authorizer.access(&context.connection, context.api).check(Operation::Write, resource)
}

/// Logs and counts that a limit refused a batch.
fn note_limit(broker: &Broker, context: &RequestContext, response: &PartitionResponse) {
    if let (Some(limit), Some(message)) = (response.limit, &response.message) {
        let (peer, id, client) = (context.connection.peer, context.connection.id, &context.client_id);
        broker.telemetry.limit_reached(
            limit,
            &format_args!("rejected batch from client {client:?} at {peer} on connection {id}: {message}"),
        );
    }
}

struct Target<'a> {
    topic: &'a Result<Arc<Topic>, ErrorCode>,
    index: i32,
    version: i16,
    acks: i16,
    timeout_ms: i32,
    transactional_id: Option<&'a str>,
    follows_refusal: bool,
}

impl Target<'_> {
    fn traffic(&self) -> Option<&Traffic> {
        self.topic.as_ref().ok().map(|topic| &*topic.traffic)
    }

    /// If a batch was refused with NOT_LEADER_OR_FOLLOWER and that error must be delayed until the partition's new leader is
    /// ready, returns the batch to wait on.
    fn redirected(&self, response: &PartitionResponse) -> Option<Uncommitted> {
        let topic =
            self.topic.as_ref().ok().filter(|_| response.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let partition = topic.served(self.index).ok()?;
        partition.redirection_delay().map(|_| Uncommitted::refused(partition))
    }
}

/// Reads the `length` bytes of one partition and appends them. Validation errors go into the response.
async fn one_batch(
    broker: &Arc<Broker>,
    frame: &mut Frame<'_>,
    target: &Target<'_>,
    length: usize,
) -> Result<PartitionResponse, ConnectionError> {
    frame.receiver().note_batch(length);
    let mut batch = admit(broker, frame, target, length).await?;
    match batch {
        Ok(ref mut batch) => Ok(batch.receive(frame, target.timeout_ms).await?),
        Err(response) => {
            frame.skip(length).await?;
            broker.telemetry.metrics.failed_produce(target.traffic(), length);
            Ok(response)
        }
    }
}

/// Runs the checks that do not need the batch's body.
async fn admit<'a>(
    broker: &'a Broker,
    frame: &mut Frame<'_>,
    target: &Target<'_>,
    length: usize,
) -> Result<Result<PendingBatch<'a>, PartitionResponse>, ConnectionError> {
    let refuse = |code, message: String| Ok(Err(PartitionResponse::error(code, message)));
    let topic = match target.topic {
        Ok(topic) => topic,
        Err(code) => return Ok(Err(PartitionResponse::code(*code))),
    };
    let partition = match topic.served(target.index).map(Producing::new) {
        Ok(paused) if paused.is_paused() => {
            Box::pin(broker.replicas.appender.wait_for_move(topic, paused, &frame.receiver().state)).await
        }
        served => served,
    };
    let partition = match partition {
        Ok(partition) => partition,
        Err(code) => return Ok(Err(PartitionResponse::code(code))),
    };
    let is_member = broker.role.is_member();
    if is_member && let Err(code) = partition.check_leader(-1) {
        return Ok(Err(PartitionResponse::code(code)));
    }
    if !matches!(target.acks, -1..=1) {
        return refuse(ErrorCode::INVALID_REQUIRED_ACKS, format!("acks is {}, not -1, 0 or 1", target.acks));
    }
    if topic.internal {
        return refuse(ErrorCode::INVALID_TOPIC_EXCEPTION, format!("topic {} is internal", topic.name));
    }
    let settings = topic.settings.load_full();
    let limit = settings.config.max_message_bytes;
    if length > limit.max(0) as usize {
        let text =
            format!("a batch of {length} bytes exceeds max.message.bytes = {limit} of topic {}", topic.name);
        return refuse(ErrorCode::MESSAGE_TOO_LARGE, text);
    }
    if length < HEADER_SIZE_BYTES {
        return refuse(
            ErrorCode::INVALID_RECORD,
            format!("{length} bytes are not a single record batch with magic 2"),
        );
    }
    let mut bytes = [0; HEADER_SIZE_BYTES];
    bytes.copy_from_slice(match frame.arrived(HEADER_SIZE_BYTES) {
        Some(arrived) => arrived,
        None => frame.peek("record batch", HEADER_SIZE_BYTES).await?,
    });
    let header = match BatchHeader::parse(&bytes) {
        Ok(header) => header,
        Err(error) => return Ok(Err(PartitionResponse::invalid(&error))),
    };
    if header.size_bytes() != length {
        let text = format!(
            "expected exactly one batch per partition: the batch has {} bytes, the records field has \
             {length}",
            header.size_bytes()
        );
        return refuse(ErrorCode::INVALID_RECORD, text);
    }
    if header.is_transactional() && target.transactional_id.is_none() {
        // Nobody is authorized to write a transactional batch without a transactional id.
        return refuse(
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            "a transactional batch without a transactional id".to_string(),
        );
    }
    if target.version < FIRST_ZSTD && header.compression() == Ok(Codec::Zstd) {
        return refuse(
            ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            format!("zstd requires Produce v{FIRST_ZSTD} or later, but the request is v{}", target.version),
        );
    }
    let awaits_replicas = is_member && target.acks == -1;
    if awaits_replicas {
        let min = settings.config.min_insync_replicas;
        if let Err(code) = partition.check_min_isr(min) {
            let name = partition.name();
            return refuse(
                code,
                format!("{name} has fewer in-sync replicas than min.insync.replicas = {min}"),
            );
        }
    }
    let mut guard = None;
    if let Some(id) = target.transactional_id.filter(|_| header.is_transactional()) {
        let producer = Producer { id: header.producer_id, epoch: header.producer_epoch };
        match Box::pin(verify(broker, id, producer, &partition, target.version)).await {
            Ok(verified) => guard = Some(verified),
            Err(response) => return Ok(Err(response)),
        }
    }
    if !guard.as_ref().is_some_and(|it| it.bumps_epoch())
        && broker
            .replicas
            .appender
            .deferred
            .defers(topic.id, &partition, &header, target.follows_refusal)
            .await
    {
        // Every client retries after this error, and needs no new metadata for it.
        let text = "an earlier batch for this partition may be missing; retry in order";
        return refuse(ErrorCode::NOT_ENOUGH_REPLICAS, text.to_owned());
    }
    Ok(Ok(PendingBatch::new(&broker.replicas.appender, settings, partition, header, guard, awaits_replicas)))
}

/// The partition responses of a request, in the request's order.
struct Responses {
    /// The encoded response, or `None` if the client wants no response (acks=0).
    encoded: Option<GrowingResponse>,
    first_error: Option<ErrorCode>,
}

impl Responses {
    fn is_leased(&self) -> bool {
        self.encoded.as_ref().is_some_and(GrowingResponse::is_leased)
    }

    /// Returns the response if it must grow before it can take `bytes` more. No batch is held while it waits for that memory.
    fn too_small_for(&mut self, bytes: usize) -> Option<&mut GrowingResponse> {
        self.encoded.as_mut().filter(|it| !it.has_room(bytes))
    }

    fn out(&mut self) -> Option<&mut Vec<u8>> {
        self.encoded.as_mut().map(|it| &mut it.bytes)
    }
}

/// An upper bound on the encoded size of a partition's response.
fn encoded_bytes(response: &PartitionResponse) -> usize {
    let text = |it: &Option<String>| it.as_ref().map_or(0, String::len);
    let errors =
        response.record_errors.iter().map(|it| RECORD_ERROR_BYTES + text(&it.batch_index_error_message));
    PARTITION_BYTES + text(&response.message) + errors.sum::<usize>()
}

/// Writes a response without messages as [`put_partition`] would, in a fifth of the instructions.
fn put_plain_partition(out: &mut Vec<u8>, version: i16, index: i32, response: &PartitionResponse) {
    put_i32(out, index);
    put_i16(out, response.error_code.0);
    put_i64(out, response.base_offset);
    if version >= 2 {
        put_i64(out, response.log_append_time_ms);
    }
    if version >= 5 {
        put_i64(out, response.log_start_offset);
    }
    // No record errors, a null message, and no tagged fields.
    match version {
        ..8 => {}
        8 => out.extend_from_slice(&[0, 0, 0, 0, 0xff, 0xff]),
        9.. => out.extend_from_slice(&[1, 0, 0]),
    }
}

fn put_partition(
    out: &mut Vec<u8>,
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
    fn a_partition_is_encoded_alike_in_both_ways_and_fits_in_its_room() {
        let plain = || PartitionResponse {
            base_offset: 1,
            log_append_time_ms: 2,
            log_start_offset: 3,
            ..PartitionResponse::code(ErrorCode::NOT_ENOUGH_REPLICAS)
        };
        for version in ProduceResponse::MIN_VERSION..=ProduceResponse::MAX_VERSION {
            let (mut short, mut general) = (Vec::new(), Vec::new());
            put_plain_partition(&mut short, version, 7, &plain());
            put_partition(&mut general, version, 7, plain()).unwrap();
            assert_eq!(short, general, "version {version}");
            for (count, length) in [(0, 0), (1, 200), (200, 20_000)] {
                let mut response = PartitionResponse { message: Some("m".repeat(length)), ..plain() };
                response.record_errors.resize_with(count, Default::default);
                response
                    .record_errors
                    .iter_mut()
                    .for_each(|it| it.batch_index_error_message = Some("e".repeat(length)));
                let (room, mut out) = (encoded_bytes(&response), Vec::new());
                put_partition(&mut out, version, 7, response).unwrap();
                assert!(out.len() + END_BYTES <= room, "version {version}");
            }
        }
    }
}
