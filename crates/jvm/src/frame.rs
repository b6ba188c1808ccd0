//! The frames on a child's socket. `java/weir/host/Parent.java` is the other end.
//!
//! A request is an int64 id and a body. A response is that id, a status byte and a payload. Bodies, payloads and strings
//! have an int32 length in front. All numbers are big-endian.

use std::io::{self, Read};

use bytes::{Buf, BufMut};

/// The maximum size in bytes of the payload in a child JVM's response.
pub const MAX_PAYLOAD_BYTES: usize = 16 * 1024;
/// The id of the first request to a child JVM, which carries its configuration properties. The response to it ends the
/// child's startup.
pub(crate) const START_ID: u64 = 0;
/// The id of the heartbeat frame, which a child JVM sends once a second without a request.
pub(crate) const HEARTBEAT_ID: u64 = u64::MAX;
/// The id of the frame with the controller's [`crate::Metrics`], which the controller sends once a second.
pub(crate) const METRICS_ID: u64 = u64::MAX - 1;
/// The id of the frame that reports an operation that the controller's authorizer has denied ([`crate::Denial`]).
pub(crate) const DENIAL_ID: u64 = u64::MAX - 2;

/// The outcome of a call to the child JVM. If the call failed, the response's payload is the error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The call to the child JVM succeeded.
    Done,
    /// The call threw an exception in the child JVM.
    Failed,
    /// The requested object does not exist.
    NotFound,
    /// The result exceeds a limit, so a retry would fail too.
    TooLarge,
    /// The child could not write one of weir's local files.
    LocalFailure,
}

/// A child JVM's response to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status with which the call to the child JVM ended.
    pub status: Status,
    /// The result of the call to the child JVM, or the error message if the call failed.
    pub payload: Vec<u8>,
}

/// Appends `bytes` to a frame's `body`, preceded by their length as a 32-bit integer.
pub fn put_bytes(body: &mut Vec<u8>, bytes: impl AsRef<[u8]>) {
    body.put_u32(bytes.as_ref().len() as u32);
    body.put_slice(bytes.as_ref());
}

pub(crate) fn request(id: u64, body: &[u8]) -> Vec<u8> {
    let mut frame = id.to_be_bytes().to_vec();
    put_bytes(&mut frame, body);
    frame
}

/// Reads the next response and its id. Input is untrusted.
pub(crate) fn read_response(socket: &mut impl Read) -> io::Result<(u64, Response)> {
    let mut header = [0; 13];
    socket.read_exact(&mut header)?;
    let mut header = header.as_slice();
    let (id, code, length) = (header.get_u64(), header.get_u8(), header.get_u32() as usize);
    let statuses = [Status::Done, Status::Failed, Status::NotFound, Status::TooLarge, Status::LocalFailure];
    let Some(&status) = statuses.get(usize::from(code)).filter(|_| length <= MAX_PAYLOAD_BYTES) else {
        let reason = format!("a response has status {code} and {length} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    };
    let mut payload = vec![0; length];
    socket.read_exact(&mut payload)?;
    Ok((id, Response { status, payload }))
}

/// Fuzzes the parsers of what a child writes to its socket.
pub fn fuzz_child_response(mut data: &[u8]) {
    crate::providers::fuzz(data);
    while let Ok((_, response)) = read_response(&mut data) {
        assert!(response.payload.len() <= MAX_PAYLOAD_BYTES);
        crate::report::fuzz(&response.payload);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(length: usize) -> Vec<u8> {
        let mut frame = vec![0, 0, 0, 0, 0, 0, 0, 7, 2];
        put_bytes(&mut frame, vec![1; length]);
        frame
    }

    #[test]
    fn a_payload_is_limited() {
        let (id, read) = read_response(&mut response(MAX_PAYLOAD_BYTES).as_slice()).unwrap();
        assert_eq!((id, read.status, read.payload.len()), (7, Status::NotFound, MAX_PAYLOAD_BYTES));
        let error = read_response(&mut response(MAX_PAYLOAD_BYTES + 1).as_slice()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn a_cut_response_is_an_error_and_a_changed_one_no_panic() {
        let mut random = weir_testkit::rng();
        for _ in 0..2000 {
            let mut frame = response(random.usize(..20));
            let at = random.usize(..frame.len());
            assert!(read_response(&mut &frame[..at]).is_err());
            frame[at] = random.u8(..);
            fuzz_child_response(&frame);
        }
    }
}
