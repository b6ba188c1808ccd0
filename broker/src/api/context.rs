//! Who sent a request and what it asks for, known before its body is read or any memory is leased for it.

use std::sync::Arc;

use weir_metadata::acl::{Operation, Resource};
use weir_net::ConnectionState;
use weir_protocol::messages::ApiKey;

use super::response::ResponseHeader;
use crate::broker::Broker;

/// Bytes of the API key, version and correlation id.
pub(super) const FIXED_HEADER_BYTES: usize = 8;
/// The byte position in a request header at which the client id begins, after its 2-byte length.
pub(super) const CLIENT_ID_POSITION: usize = FIXED_HEADER_BYTES + 2;
/// Bytes of a client id that are kept without a lease, as part of the connection's charge.
pub(super) const CLIENT_ID_BYTES: usize = crate::security::quotas::CLIENT_ID_BYTES;

/// The context of one request. Every API has one, Produce included.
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
