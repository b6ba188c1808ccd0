//! Encoding sinks that count bytes and record the first error code.

use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::{Counter, EncodeError, Sink};

/// An encoding sink that stores bytes up to a limit, and counts all bytes.
pub(in crate::api) struct Bounded {
    pub(in crate::api) bytes: Vec<u8>,
    pub(in crate::api) limit: usize,
    pub(in crate::api) wanted: usize,
    pub(in crate::api) first_error: Option<i16>,
}

impl Bounded {
    pub(in crate::api) fn new(bytes: Vec<u8>, limit: usize) -> Self {
        Bounded { wanted: bytes.len(), bytes, limit, first_error: None }
    }
}

impl Sink for Bounded {
    fn put(&mut self, bytes: &[u8]) {
        self.wanted += bytes.len();
        if self.wanted <= self.limit {
            self.bytes.extend_from_slice(bytes);
        }
    }

    fn put_error(&mut self, code: i16) {
        note_error(&mut self.first_error, code);
        self.put(&code.to_be_bytes());
    }
}

/// An encoding sink that stores bytes and records the first error code among them.
pub(in crate::api) struct Watched<'a> {
    pub(in crate::api) out: &'a mut Vec<u8>,
    pub(in crate::api) first_error: Option<i16>,
}

impl Sink for Watched<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    fn put_error(&mut self, code: i16) {
        note_error(&mut self.first_error, code);
        self.put(&code.to_be_bytes());
    }
}

pub(in crate::api) fn note_error(first: &mut Option<i16>, code: i16) {
    if code != ErrorCode::NONE.0 {
        first.get_or_insert(code);
    }
}

pub(in crate::api) fn count(
    encode: &impl Fn(&mut dyn Sink) -> Result<(), EncodeError>,
) -> Result<usize, EncodeError> {
    let mut count = Counter::default();
    encode(&mut count)?;
    Ok(count.0)
}
