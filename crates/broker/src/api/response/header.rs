//! The size prefix and header of a response.

use weir_protocol::messages::ApiKey;
use weir_protocol::wire::put_i32;

/// The fields of a request that its response needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseHeader {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    pub(crate) connection: u64,
}

impl ResponseHeader {
    /// Bytes of a frame's size and header.
    pub(crate) fn size_bytes(self) -> usize {
        8 + usize::from(self.api.response_header_version(self.version) >= 1)
    }

    /// Writes a frame's size and header for a body of `body_bytes`.
    pub(crate) fn put(self, out: &mut Vec<u8>, body_bytes: usize) {
        put_i32(out, (self.size_bytes() - 4 + body_bytes) as i32);
        put_i32(out, self.correlation_id);
        if self.api.response_header_version(self.version) >= 1 {
            out.push(0);
        }
    }
}
