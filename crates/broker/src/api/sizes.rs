//! Records the sizes of requests for the status page's table of the largest requests.

use std::sync::Arc;

use weir_net::ConnectionState;
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{DecodeError, Reader, Uuid};

use super::context::{FIXED_HEADER_BYTES, RequestContext, client_id};
use super::table;
use crate::broker::Broker;
use crate::replica::Topic;
use crate::replica::append::PartitionResponse;
use crate::runtime::now_ms;
use crate::telemetry::largest::{NAME_BYTES, Observation, Outcome, truncated};

/// The heap memory of a [`ProduceSizes`], which tracks a Produce request's largest batches: the names of two topics that do
/// not exist or may not be written.
pub(super) const HEAP_BYTES: usize = 2 * (NAME_BYTES + 32);

/// The connection, API and client id of a request.
struct Origin<'a> {
    connection: &'a ConnectionState,
    api: Option<ApiKey>,
    client_id: &'a str,
}

impl<'a> Origin<'a> {
    fn of(context: &'a RequestContext) -> Self {
        Origin { connection: &context.connection, api: Some(context.api), client_id: &context.client_id }
    }

    #[cold]
    fn record(&self, broker: &Broker, request_bytes: usize, batch: Option<(&str, u32)>, outcome: Outcome) {
        let (topic, batch_bytes) = batch.unwrap_or_default();
        broker.telemetry.largest.record(Observation {
            api: self.api,
            outcome,
            client_id: self.client_id,
            principal: self.connection.principal().as_str(),
            address: self.connection.peer.ip().to_canonical(),
            topic,
            request_bytes: request_bytes as u32,
            batch_bytes,
            time_ms: now_ms(),
        });
    }
}

/// Records a request other than Produce in the table of largest requests. `fits` tells whether the request fits in its
/// memory budget.
pub(super) fn note_request(broker: &Broker, context: &RequestContext, request_bytes: usize, fits: bool) {
    if !fits || broker.telemetry.largest.admits(request_bytes) {
        let outcome = if fits { Outcome::Received } else { Outcome::NoMemory };
        Origin::of(context).record(broker, request_bytes, None, outcome);
    }
}

/// Reports a request that exceeds `socket.request.max.bytes`, using only the first bytes (`prefix`) that arrived together
/// with its size. Nothing more is read.
pub(super) fn note_oversized(
    broker: &Broker,
    connection: &ConnectionState,
    request_bytes: usize,
    prefix: &[u8],
) {
    let api = supported_api(prefix).map(|(api, _)| api);
    let origin = Origin { connection, api, client_id: api.map_or("", |_| client_id(prefix)) };
    let by_id;
    let batch = match first_batch(prefix) {
        Some((TopicRef::Name(name), bytes)) => Some((name, bytes)),
        Some((TopicRef::Id(id), bytes)) => {
            by_id = broker.replicas.topics.by_id(id);
            Some((by_id.as_ref().map_or("", |topic| &topic.name), bytes))
        }
        None => None,
    };
    origin.record(broker, request_bytes, batch, Outcome::Oversized);
}

fn supported_api(prefix: &[u8]) -> Option<(ApiKey, i16)> {
    let mut reader = Reader::new(prefix, 0);
    let (api, version) = (table::find(reader.i16().ok()?)?, reader.i16().ok()?);
    api.versions.contains(version).then_some((api.key, version))
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TopicRef<'a> {
    Name(&'a str),
    Id(Uuid),
}

/// Parses the topic and the declared size of the first batch from the start of a Produce request. Returns `None` if `prefix`
/// is too short or begins another request. Input is untrusted.
pub(crate) fn first_batch(prefix: &[u8]) -> Option<(TopicRef<'_>, u32)> {
    fn string<'a>(reader: &mut Reader<'a>, flexible: bool) -> Result<&'a [u8], DecodeError> {
        let length = reader.length16(flexible)?;
        reader.take(length.unwrap_or(0))
    }
    let (_, version) = supported_api(prefix).filter(|(api, _)| *api == ApiKey::Produce)?;
    let flexible = ApiKey::Produce.is_flexible(version);
    let mut reader = Reader::new(prefix.get(FIXED_HEADER_BYTES..)?, 0);
    let _client_id = string(&mut reader, false).ok()?;
    if flexible {
        let _no_tagged_fields = reader.uvarint().ok().filter(|count| *count == 0)?;
    }
    let _transactional_id = string(&mut reader, flexible).ok()?;
    let (_acks, _timeout_ms) = (reader.i16().ok()?, reader.i32().ok()?);
    let _topics = reader.length32(flexible).ok()?.filter(|count| *count > 0)?;
    let topic = match version {
        13.. => TopicRef::Id(reader.uuid().ok()?),
        _ => TopicRef::Name(std::str::from_utf8(string(&mut reader, flexible).ok()?).ok()?),
    };
    let _partitions = reader.length32(flexible).ok()?.filter(|count| *count > 0)?;
    let _index = reader.i32().ok()?;
    Some((topic, reader.length32(flexible).ok()?? as u32))
}

struct Batch {
    topic: Option<Arc<str>>,
    bytes: u32,
    outcome: Outcome,
}

/// Tracks the sizes of a Produce request's batches. When dropped, it reports the largest batch that was appended and the
/// largest that failed.
pub(super) struct ProduceSizes<'a> {
    broker: &'a Broker,
    context: &'a RequestContext,
    request_bytes: u32,
    is_admitted: bool,
    /// The name of the topic whose batches are being read, if that topic could not be resolved.
    unresolved: Option<Arc<str>>,
    largest: [Option<Batch>; 2],
}

impl<'a> ProduceSizes<'a> {
    pub(super) fn new(broker: &'a Broker, context: &'a RequestContext, request_bytes: usize) -> Self {
        ProduceSizes {
            broker,
            context,
            request_bytes: request_bytes as u32,
            is_admitted: broker.telemetry.largest.admits(request_bytes),
            unresolved: None,
            largest: [None, None],
        }
    }

    /// Notes that the following batches of the Produce request are for a topic that does not exist or that the client may
    /// not write.
    pub(super) fn note_unresolved(&mut self, name: &str) {
        self.unresolved = self.is_admitted.then(|| truncated(name, NAME_BYTES).into());
    }

    /// Notes the size and result of one produced batch. `response` is `None` if the connection failed during the batch.
    #[inline]
    pub(super) fn note_batch(
        &mut self,
        topic: &Result<Arc<Topic>, ErrorCode>,
        bytes: usize,
        response: Option<&PartitionResponse>,
    ) {
        if self.is_admitted || response.is_some_and(|response| response.limit.is_some()) {
            let outcome = match response.map(|response| response.error_code) {
                Some(ErrorCode::NONE) => Outcome::Received,
                Some(code) => Outcome::Rejected(code),
                None => Outcome::Interrupted,
            };
            let (bytes, largest) =
                (bytes as u32, &mut self.largest[usize::from(outcome != Outcome::Received)]);
            if largest.as_ref().is_none_or(|largest| largest.bytes < bytes) {
                let topic =
                    topic.as_ref().ok().map(|topic| &topic.name).or(self.unresolved.as_ref()).cloned();
                *largest = Some(Batch { topic, bytes, outcome });
            }
        }
    }
}

impl Drop for ProduceSizes<'_> {
    fn drop(&mut self) {
        for Batch { topic, bytes, outcome } in self.largest.iter().flatten() {
            let batch = Some((topic.as_deref().unwrap_or_default(), *bytes));
            Origin::of(self.context).record(self.broker, self.request_bytes as usize, batch, *outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use weir_protocol::wire::{put_array_len, put_empty_tags, put_i32, put_string, put_uuid};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(weir_testkit::seed()),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_first_batch_is_found_only_in_a_prefix_that_reaches_it(
            version in 3..=13_i16,
            topic in "[a-z.]{1,249}",
            id in any::<[u8; 16]>(),
            bytes in 0..i32::MAX as u32,
        ) {
            let flexible = ApiKey::Produce.is_flexible(version);
            let mut frame = [[0, 0], version.to_be_bytes(), [0, 0], [0, 7]].concat();
            put_string(&mut frame, false, "client").unwrap();
            if flexible {
                put_empty_tags(&mut frame);
            }
            put_string(&mut frame, flexible, "transaction").unwrap();
            frame.extend([0, 1, 0, 0, 0, 9]);
            put_array_len(&mut frame, flexible, Some(1)).unwrap();
            match version {
                13.. => put_uuid(&mut frame, Uuid(id)),
                _ => put_string(&mut frame, flexible, &topic).unwrap(),
            }
            put_array_len(&mut frame, flexible, Some(1)).unwrap();
            put_i32(&mut frame, 0);
            put_array_len(&mut frame, flexible, Some(bytes as usize)).unwrap();
            let expected = if version >= 13 { TopicRef::Id(Uuid(id)) } else { TopicRef::Name(&topic) };
            prop_assert_eq!(first_batch(&frame), Some((expected, bytes)));
            prop_assert!((0..frame.len()).all(|end| first_batch(&frame[..end]).is_none()));
        }
    }
}
