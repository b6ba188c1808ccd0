//! Encodes a ShareFetch response: headers in memory, and between them the file ranges of the records.

use weir_budget::Lease;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::{
    put_array_len, put_bytes_len, put_empty_tags, put_i16, put_i32, put_i64, put_nullable_string, put_uuid,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::api::share_session::SessionRequest;
use crate::net::Holding;

/// The memory for the futures that acquire and send, and for the response's own fields.
pub(super) const FIXED_BYTES: usize = 2048;

/// Encodes the ShareFetch response.
pub(super) fn encode(
    request: &Request,
    mut share: SessionRequest,
    mut lease: Lease,
) -> Result<Response, ConnectionError> {
    let endpoints = share.leader_endpoints(request);
    let first_error =
        share.results.iter().flat_map(|it| [it.fetch_code, it.acknowledge_code]).find(|code| !code.is_ok());
    let (mut bytes, mut files, mut record_bytes) =
        (Vec::with_capacity(64 + 64 * share.results.len()), Vec::new(), 0);
    let w = &mut bytes;
    request.header().put(w, 0);
    put_i32(w, 0);
    put_i16(w, ErrorCode::NONE.0);
    put_nullable_string(w, true, None)?;
    put_i32(w, share.settings.lock_duration_ms);
    put_array_len(w, true, Some(share.results.chunk_by(|a, b| a.id.0 == b.id.0).count()))?;
    for results in share.results.chunk_by_mut(|a, b| a.id.0 == b.id.0) {
        put_uuid(w, results[0].id.0);
        put_array_len(w, true, Some(results.len()))?;
        for result in results {
            put_i32(w, result.id.1);
            for code in [result.fetch_code, result.acknowledge_code] {
                put_i16(w, code.0);
                put_nullable_string(w, true, None)?;
            }
            let (leader_id, leader_epoch) = result.current_leader(&request.broker).unwrap_or_default();
            put_i32(w, leader_id);
            put_i32(w, leader_epoch);
            put_empty_tags(w);
            let (records, acquired) = result.delivery.take().map(|it| (it.records, it.acquired)).unzip();
            let size_bytes = records.as_ref().map_or(0, |it| it.size_bytes());
            record_bytes += size_bytes;
            put_bytes_len(w, true, Some(size_bytes as usize))?;
            files.extend(records.map(|records| (w.len(), records)));
            put_array_len(w, true, Some(acquired.as_ref().map_or(0, Vec::len)))?;
            for range in acquired.into_iter().flatten() {
                put_i64(w, range.first_offset);
                put_i64(w, range.last_offset);
                put_i16(w, range.delivery_count);
                put_empty_tags(w);
            }
            put_empty_tags(w);
        }
        put_empty_tags(w);
    }
    put_array_len(w, true, Some(endpoints.len()))?;
    endpoints.iter().try_for_each(|endpoint| endpoint.encode(w, request.version))?;
    put_empty_tags(w);

    let frame_bytes = i32::try_from(bytes.len() as u64 - 4 + record_bytes)
        .map_err(|_| ConnectionError::TooLarge(request.api))?;
    bytes[..4].copy_from_slice(&frame_bytes.to_be_bytes());
    drop(share);
    lease.shrink_to((FIXED_BYTES + bytes.capacity() + 2 * size_of_val(&*files)) as u64);
    Ok(Response::with_files(bytes, files, (Some(lease), Holding::LargeFetch), first_error.map(|code| code.0)))
}
