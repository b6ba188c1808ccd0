//! Who sent a request and what it asks for, known before its body is read or any memory is leased for it.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_net::{ConnectionState, SMALL_BYTES};
use weir_protocol::messages::{ApiKey, RequestHeader};
use weir_protocol::wire::Reader;

use super::error::ConnectionError;
use super::response::ResponseHeader;
use crate::broker::Broker;

/// Bytes of the API key, version and correlation id.
pub(super) const FIXED_HEADER_BYTES: usize = 8;
/// The byte position in a request header at which the client id begins, after its 2-byte length.
pub(super) const CLIENT_ID_POSITION: usize = FIXED_HEADER_BYTES + 2;
/// Bytes of a client id that are kept without a lease, as part of the connection's charge.
pub(super) const CLIENT_ID_BYTES: usize = crate::security::quotas::CLIENT_ID_BYTES;

/// The context of one request. Every API has one, Produce included.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) connection: Arc<ConnectionState>,
    pub(crate) api: ApiKey,
    /// Version of the request and of its response.
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    /// The request's client id, empty if the client sent none. Truncated to [`CLIENT_ID_BYTES`] until memory is leased for
    /// the whole request.
    pub(crate) client_id: String,
}

impl RequestContext {
    /// The context of the request that starts with `prefix`, which ends with the client id. It reuses `last`, the context of
    /// an earlier request on the same connection.
    pub(super) fn new(
        last: Option<Arc<Self>>,
        connection: &Arc<ConnectionState>,
        (api, version, correlation_id): (ApiKey, i16, i32),
        prefix: &[u8],
    ) -> Arc<Self> {
        match last.filter(|it| prefix.get(CLIENT_ID_POSITION..) == Some(it.client_id.as_bytes())) {
            Some(mut last) => {
                let context = Arc::make_mut(&mut last);
                (context.api, context.version, context.correlation_id) = (api, version, correlation_id);
                last
            }
            None => {
                let (connection, client_id) = (Arc::clone(connection), client_id(prefix).to_owned());
                Arc::new(Self { connection, api, version, correlation_id, client_id })
            }
        }
    }

    /// Checks the header of the whole request `frame`. Returns the context with the complete client id, and the position of
    /// the body.
    pub(super) fn finish_header(
        self: &Arc<Self>,
        frame: &[u8],
    ) -> Result<(Arc<Self>, usize), ConnectionError> {
        let (mut context, version) = (Arc::clone(self), self.api.request_header_version(self.version));
        let (length, end) = (self.client_id.len() as i16, CLIENT_ID_POSITION + self.client_id.len());
        // Most headers have a short client id and no tagged field, so that nothing is left to decode.
        if frame.get(FIXED_HEADER_BYTES..CLIENT_ID_POSITION) == Some(&length.to_be_bytes()) {
            match (version, frame.get(end)) {
                (1, _) => return Ok((context, end)),
                (2, Some(0)) => return Ok((context, end + 1)),
                _ => {}
            }
        }
        let mut reader = Reader::new(frame, SMALL_BYTES + frame.len());
        let header = RequestHeader::decode(&mut reader, version).map_err(ConnectionError::Header)?;
        if let Some(client_id) = header.client_id.filter(|it| *it != self.client_id) {
            Arc::make_mut(&mut context).client_id = client_id;
        }
        Ok((context, reader.position()))
    }

    /// Builds the header of the response to this request.
    pub(crate) fn header(&self) -> ResponseHeader {
        ResponseHeader {
            api: self.api,
            version: self.version,
            correlation_id: self.correlation_id,
            connection: self.connection.id,
        }
    }

    /// Whether a replica fetcher sent this request, judging by its header. Kafka's and weir's fetchers have the client id
    /// `broker-<id>-fetcher-<name>`.
    pub(super) fn is_from_fetcher(&self, broker: &Broker) -> bool {
        broker.role.is_member()
            && matches!(self.api, ApiKey::Fetch | ApiKey::ListOffsets | ApiKey::OffsetForLeaderEpoch)
            && self.client_id.strip_prefix("broker-").is_some_and(|rest| rest.contains("-fetcher-"))
            && (broker.security.authorizer.access(&self.connection, self.api))
                .allows(Operation::ClusterAction, Resource::Cluster)
    }
}

/// The position at which the client id ends in a request that starts with `prefix`. A long client id counts only up to the
/// length that the broker keeps.
pub(super) fn client_id_end(prefix: &[u8]) -> usize {
    let length = prefix
        .get(FIXED_HEADER_BYTES..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, |it| i16::from_be_bytes(*it));
    CLIENT_ID_POSITION + (length.max(0) as usize).min(CLIENT_ID_BYTES)
}

/// Returns as much of the client id as `prefix`, the start of a request, holds. It ends before the first byte that is not
/// UTF-8.
pub(super) fn client_id(prefix: &[u8]) -> &str {
    let bytes = prefix.get(CLIENT_ID_POSITION..client_id_end(prefix).min(prefix.len())).unwrap_or_default();
    bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_as_the_generated_decoder_reads_it() {
        let connection = Arc::new(ConnectionState::new(1, ([127, 0, 0, 1], 1).into(), 0));
        let ids: [&[u8]; 6] =
            [b"", b"a", b"b", b"a\xff", &[b'x'; CLIENT_ID_BYTES], &[b'x'; CLIENT_ID_BYTES + 1]];
        let (tails, mut spare): ([&[u8]; 4], _) = ([b"", b"\0body", b"\x01\0\0body", b"\x80"], None);
        for (id, tail) in tails.iter().flat_map(|tail| ids.map(|id| (id, *tail))) {
            for (version, length) in
                [11, 12].into_iter().flat_map(|it| [-2, -1, 0, 1].map(|more| (it, id.len() as i16 + more)))
            {
                let frame = [&[0; FIXED_HEADER_BYTES], &length.to_be_bytes()[..], id, tail].concat();
                let prefix = &frame[..client_id_end(&frame).min(frame.len())];
                let new =
                    |spare| RequestContext::new(spare, &connection, (ApiKey::Fetch, version, 0), prefix);
                let (context, mut reader) = (new(spare.take()), Reader::new(&frame, 4096));
                let expected =
                    RequestHeader::decode(&mut reader, ApiKey::Fetch.request_header_version(version));
                assert_eq!(
                    context.finish_header(&frame).ok().map(|(it, end)| (end, it.client_id.clone())),
                    expected.ok().map(|it| (reader.position(), it.client_id.unwrap_or_default())),
                );
                spare = Some(context);
            }
        }
    }

    #[test]
    fn a_client_id_is_read_from_any_prefix_and_truncated() {
        let id = "é".repeat(200);
        let frame = [&[0; FIXED_HEADER_BYTES][..], &400_i16.to_be_bytes(), id.as_bytes()].concat();
        for end in 0..=frame.len() {
            let expected = end.saturating_sub(CLIENT_ID_POSITION).min(CLIENT_ID_BYTES) / 2 * 2;
            assert_eq!(client_id(&frame[..end]), &id[..expected]);
        }
        assert_eq!(client_id(&[0xff; 20]), "", "null");
    }
}
