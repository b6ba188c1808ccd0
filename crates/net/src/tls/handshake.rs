//! The TLS handshake, for both clients and brokers. It reads one TLS record at a time, so that the bytes after the handshake
//! stay in the socket.

use std::future::poll_fn;
use std::io;

use weir_budget::Lease;

use super::engine::{Engine, HEADER_BYTES, RECORD_BYTES, record_bytes};
use super::error::TlsError;
use crate::{Receiver, foreign_protocol};

/// The handshake's input buffer grows by this much at a time, whatever size a record header declares.
const READ_BYTES: usize = 2048;

/// Limits the memory and CPU time of a TLS handshake.
pub(super) trait Throttle: Send {
    /// The maximum bytes that the peer may send in a handshake.
    const MAX_RECEIVED_BYTES: usize;

    /// Waits until the handshake has the memory to hold `received` bytes from the peer.
    fn grow(&mut self, received: usize) -> impl Future<Output = Result<(), TlsError>> + Send;

    /// Runs `work`, a handshake step that processes `input` bytes, once memory and CPU time are available for it.
    fn compute<T>(
        &mut self,
        input: usize,
        work: impl FnOnce() -> T + Send,
    ) -> impl Future<Output = Result<T, TlsError>> + Send;
}

/// The limits of a client's handshake. A client chooses how many connections it opens, so its handshake never waits, and
/// only accounts for the memory that it holds.
pub(super) struct Unthrottled(pub(super) Lease);

impl Unthrottled {
    /// The memory for the key exchange and the client's own messages.
    pub(super) const BASE_BYTES: u64 = 16 * 1024;
    /// The bytes of memory charged for each byte received in a TLS handshake. They cover the input and the messages parsed
    /// from it.
    const HELD_PER_BYTE: u64 = 4;
}

impl Throttle for Unthrottled {
    const MAX_RECEIVED_BYTES: usize = 128 * 1024;

    async fn grow(&mut self, received: usize) -> Result<(), TlsError> {
        Ok(self.0.try_cover(Self::BASE_BYTES + Self::HELD_PER_BYTE * received as u64)?)
    }

    async fn compute<T>(&mut self, _: usize, work: impl FnOnce() -> T + Send) -> Result<T, TlsError> {
        Ok(work())
    }
}

/// Runs the handshake to its end. The peer's bytes are untrusted.
pub(super) async fn run<T: Throttle>(
    engine: &mut Engine,
    receiver: &Receiver,
    throttle: &mut T,
) -> Result<(), TlsError> {
    let (mut input, mut received) = (Vec::new(), 0);
    if matches!(engine, Engine::Server(_)) {
        read_record(receiver, &mut input, &mut received, throttle).await?;
    }
    loop {
        let mut output = Vec::new();
        // No plaintext can be lost here, because no single TLS record both ends the handshake and carries application data.
        let processed =
            throttle.compute(input.len(), || engine.process(&mut input, &mut output, &mut |_| {})).await?;
        let sent = receiver.transport.send_bytes(&receiver.state, &output, false).await;
        drop(output);
        let processed = processed?;
        // A failure to send is ignored while the handshake continues, because the next read finds the peer's TLS alert, if
        // there is one.
        if !engine.common().is_handshaking() {
            sent?;
        }
        input = input.split_off(processed.consumed);
        match engine.common().is_handshaking() {
            _ if processed.is_closed => return Err(TlsError::Closed),
            true => read_record(receiver, &mut input, &mut received, throttle).await?,
            false if input.is_empty() => return Ok(()),
            false => return Err(TlsError::Rejected("the TLS handshake ends within a message".to_owned())),
        }
    }
}

/// Reads one TLS record and appends it to `input`. `received` counts all bytes received during the handshake.
async fn read_record<T: Throttle>(
    receiver: &Receiver,
    input: &mut Vec<u8>,
    received: &mut usize,
    throttle: &mut T,
) -> Result<(), TlsError> {
    let start = input.len();
    loop {
        let record = &input[start..];
        let size = record_bytes(record);
        if let [a, b, c, d, _] = *record
            && (!(20..=23).contains(&a) || b != 3 || size > RECORD_BYTES)
        {
            return Err(match *received {
                HEADER_BYTES => TlsError::NotTls(foreign_protocol([a, b, c, d]).unwrap_or("plaintext")),
                _ => TlsError::Rejected("the peer sent an invalid TLS record".to_owned()),
            });
        }
        let wanted = (size - record.len()).min(READ_BYTES);
        if wanted == 0 {
            return Ok(());
        }
        if *received + wanted > T::MAX_RECEIVED_BYTES {
            let limit = T::MAX_RECEIVED_BYTES;
            return Err(TlsError::Rejected(format!("the peer's TLS handshake exceeds {limit} bytes")));
        }
        throttle.grow(*received + wanted).await?;
        let end = input.len();
        input.reserve_exact(wanted);
        input.resize(end + wanted, 0);
        let count = read(receiver, &mut input[end..]).await?;
        if count == 0 {
            return Err(if *received == 0 { TlsError::Silent } else { TlsError::Closed });
        }
        input.truncate(end + count);
        *received += count;
    }
}

/// Reads from the socket; 0 at its end.
pub(super) async fn read(receiver: &Receiver, buffer: &mut [u8]) -> io::Result<usize> {
    let _awaited = receiver.state.awaits(1);
    loop {
        poll_fn(|context| receiver.transport.poll_readable(context)).await?;
        match receiver.transport.read_socket(buffer) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(0),
            read => return read,
        }
    }
}
