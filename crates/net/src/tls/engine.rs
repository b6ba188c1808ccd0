//! Drives rustls's unbuffered connections: records in, plaintext and records out. No I/O.

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CommonState, Error};

/// The size of a TLS record's header, which holds its type, version and length.
pub(super) const HEADER_BYTES: usize = 5;
/// The most plaintext in one record (RFC 8446, 5.1).
pub(super) const PLAINTEXT_BYTES: usize = 16 * 1024;
/// The largest record on the wire (RFC 5246, 6.2.3).
pub(super) const RECORD_BYTES: usize = HEADER_BYTES + PLAINTEXT_BYTES + 2048;

/// The size of the TLS record that `bytes` begin with, or the size of a record header if `bytes` do not hold a whole header
/// yet. Input is untrusted.
pub(super) fn record_bytes(bytes: &[u8]) -> usize {
    match *bytes {
        [_, _, _, high, low, ..] => HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])),
        _ => HEADER_BYTES,
    }
}

/// The size of the complete records that `bytes` begin with. Input is untrusted.
pub(super) fn whole_records(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    while let Some(after) = rest.get(record_bytes(rest)..) {
        rest = after;
    }
    bytes.len() - rest.len()
}

pub(super) enum Engine {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

macro_rules! either {
    ($engine:expr, $connection:ident => $body:expr) => {
        match $engine {
            Engine::Server($connection) => $body,
            Engine::Client($connection) => $body,
        }
    };
}

/// The result of passing received TLS records to rustls.
#[derive(Default)]
pub(super) struct Processed {
    /// The number of input bytes that rustls has consumed. The rest, which rustls may have changed, must begin the next
    /// input.
    pub(super) consumed: usize,
    /// The peer sent close_notify.
    pub(super) is_closed: bool,
}

impl Engine {
    pub(super) fn common(&self) -> &CommonState {
        either!(self, connection => connection)
    }

    /// Processes every complete record of `input`, which is untrusted. Records to send, also the alert for an error, are
    /// appended to `output`.
    pub(super) fn process(
        &mut self,
        input: &mut [u8],
        output: &mut Vec<u8>,
        deliver: &mut impl FnMut(&[u8]),
    ) -> Result<Processed, Error> {
        let (mut processed, mut failure) = (Processed::default(), None);
        loop {
            let rest = &mut input[processed.consumed..];
            let has_more = either!(self, connection => handle(connection.process_tls_records(rest), &mut processed, output, deliver));
            match has_more {
                Ok(true) => {}
                Ok(false) => return failure.map_or(Ok(processed), Err),
                Err(error) if failure.is_some() => return Err(error),
                Err(error) => failure = Some(error),
            }
            if let Some(error) = failure.take_if(|_| !self.common().wants_write()) {
                return Err(error);
            }
        }
    }

    /// Encrypts `plaintext` into `out`, or writes a close_notify alert if it is `None`. `held` is the received input that
    /// [`Engine::process`] has not consumed.
    pub(super) fn encrypt(
        &mut self,
        held: &mut [u8],
        plaintext: Option<&[u8]>,
        out: &mut [u8],
    ) -> Result<usize, Error> {
        either!(self, connection => match (connection.process_tls_records(held).state?, plaintext) {
            (ConnectionState::WriteTraffic(mut traffic), Some(plaintext)) => traffic.encrypt(plaintext, out),
            (ConnectionState::WriteTraffic(mut traffic), None) => traffic.queue_close_notify(out),
            _ => return Err(Error::EncryptError),
        })
        .map_err(|error| Error::General(error.to_string()))
    }
}

/// Handles one connection state that rustls reports. Returns whether processing can continue without more input.
fn handle<Side>(
    status: UnbufferedStatus<'_, '_, Side>,
    processed: &mut Processed,
    output: &mut Vec<u8>,
    deliver: &mut impl FnMut(&[u8]),
) -> Result<bool, Error> {
    processed.consumed += status.discard;
    match status.state? {
        ConnectionState::ReadTraffic(mut traffic) => {
            while let Some(record) = traffic.next_record().transpose()? {
                processed.consumed += record.discard;
                deliver(record.payload);
            }
        }
        ConnectionState::EncodeTlsData(mut data) => {
            if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
                let start = output.len();
                output.reserve_exact(size.required_size);
                output.resize(start + size.required_size, 0);
                data.encode(&mut output[start..]).map_err(|error| Error::General(error.to_string()))?;
            }
        }
        ConnectionState::TransmitTlsData(data) => data.done(),
        ConnectionState::PeerClosed => processed.is_closed = true,
        _ => return Ok(false),
    }
    Ok(true)
}
