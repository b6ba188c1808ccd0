//! The memory that is charged for a response.

/// Bytes of a response that may accumulate while its request is still being received. They are part of every
/// connection's charge.
pub(crate) const FREE_RESPONSE_BYTES: usize = 256;

/// Bytes for the future that sends a response, which is on the heap during the send.
pub(in crate::api) const SEND_BYTES: u64 = 768;
