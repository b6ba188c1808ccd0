//! Records the sizes of requests for the status page's table of the largest requests.

use std::sync::Arc;

use weir_net::ConnectionState;
use weir_protocol::messages::{ApiKey, ErrorCode};

use super::context::RequestContext;
use crate::broker::Broker;
use crate::replica::Topic;
use crate::replica::append::PartitionResponse;
use crate::runtime::now_ms;
use crate::telemetry::largest::{NAME_BYTES, Observation, Outcome, truncated};

/// The heap memory of a [`ProduceSizes`], which tracks a Produce request's largest batches: the names of two topics that do
/// not exist or may not be written.
pub(super) const HEAP_BYTES: usize = 2 * (NAME_BYTES + 32);

/// The connection, API and client id of a request.
pub(super) struct Origin<'a> {
    pub(super) connection: &'a ConnectionState,
    pub(super) api: Option<ApiKey>,
    pub(super) client_id: &'a str,
}

impl<'a> Origin<'a> {
    fn of(context: &'a RequestContext) -> Self {
        Origin { connection: &context.connection, api: Some(context.api), client_id: &context.client_id }
    }

    #[cold]
    pub(super) fn record(
        &self,
        broker: &Broker,
        request_bytes: usize,
        batch: Option<(&str, u32)>,
        outcome: Outcome,
    ) {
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
