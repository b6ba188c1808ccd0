//! The broker's fuzz targets. Each takes untrusted bytes, and must neither panic nor allocate more memory than their size
//! justifies.

use crate::cluster::quorum::untrusted;

/// Fuzzes the reader of metadata snapshots.
pub fn fuzz_snapshot(data: &[u8]) {
    untrusted::snapshot(data);
}

/// Fuzzes the parser of the `quorum-state` file.
pub fn fuzz_quorum_state(data: &[u8]) {
    untrusted::quorum_state(data);
}

/// Fuzzes the reader of a controller's response to a fetch of the metadata log.
pub fn fuzz_metadata_fetch(data: &[u8]) {
    crate::cluster::member::fuzz_fetch_response(data);
}

/// Fuzzes the parser of the start of a request that exceeds `socket.request.max.bytes`.
pub fn fuzz_oversized_request(data: &[u8]) {
    std::hint::black_box(crate::api::oversized::first_batch(data));
}
