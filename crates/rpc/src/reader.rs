//! The receiving half of a connection. It splits the stream into responses, matches them to requests by correlation id, and
//! enforces size limits. Input is untrusted.

use std::io;

use weir_budget::{Budget, Holder};
use weir_net::{Frame, FrameError, ReceiveError, Receiver, SMALL_BYTES};
use weir_protocol::messages::ApiKey;
use weir_protocol::wire::{DecodeError, Reader};

use crate::observer::Observed;
use crate::{Address, Error, Request, Result, Sent};

/// A decoded response takes at most about this many times its size on the wire.
const DECODED_BYTES_PER_BYTE: usize = 64;

/// The half of a connection that receives responses.
#[derive(Debug)]
pub struct ResponseReader {
    pub(crate) address: Address,
    pub(crate) receiver: Receiver,
    pub(crate) responses: Budget,
    pub(crate) observed: Option<Observed>,
}

impl ResponseReader {
    /// Receives and decodes a whole response. Its memory is charged to the budget for responses only until the call returns.
    pub async fn receive<R: Request>(&mut self, sent: Sent) -> Result<R::Response> {
        self.receive_with(sent, R::read).await
    }

    /// Reads a response's header and returns its body, to be parsed as it arrives and read to its end.
    pub async fn body(&mut self, sent: Sent) -> Result<Frame<'_>> {
        let prefix =
            Frame::new(&mut self.receiver, 4).i32("size").await.map_err(|error| self.error(error))?;
        if let Some(protocol) =
            weir_net::foreign_protocol(prefix.to_be_bytes()).filter(|_| sent.key == ApiKey::ApiVersions)
        {
            let hint = if protocol.contains("TLS") {
                "set security.protocol to SSL or SASL_SSL"
            } else {
                "check the port"
            };
            return Err(self.invalid(format!("it sent {protocol} instead of Kafka's protocol; {hint}")));
        }
        let Ok(size @ 4..) = usize::try_from(prefix) else {
            return Err(self.invalid(format!("the frame size is {prefix}")));
        };
        if sent.key != ApiKey::Fetch && size as u64 > self.responses.limit() {
            return Err(match sent.key {
                ApiKey::ApiVersions => {
                    self.invalid(format!("the frame size is {size}; this may not be a Kafka listener"))
                }
                _ => self.too_large(sent, size),
            });
        }
        let mut frame = Frame::new(&mut self.receiver, size);
        let header = async {
            let correlation_id = frame.i32("correlation id").await?;
            frame.skip_tags(sent.key.response_header_version(sent.version) >= 1).await?;
            Ok((correlation_id, frame.remaining()))
        };
        match header.await {
            Ok((correlation_id, remaining)) if correlation_id == sent.correlation_id => {
                if let Some(Observed(observer)) = &self.observed {
                    observer.received(&self.address, sent.key, 4 + size, sent.at.elapsed());
                }
                Ok(Frame::new(&mut self.receiver, remaining))
            }
            Ok((other, _)) => {
                Err(self.invalid(format!("correlation id {other} instead of {}", sent.correlation_id)))
            }
            Err(error) => Err(self.error(error)),
        }
    }

    pub(crate) async fn receive_with<T>(
        &mut self,
        sent: Sent,
        decode: impl FnOnce(&mut Reader<'_>, i16) -> Result<T, DecodeError>,
    ) -> Result<T> {
        let size = self.body(sent).await?.remaining();
        if size as u64 > self.responses.limit() {
            return Err(self.too_large(sent, size));
        }
        let most = size
            .saturating_mul(DECODED_BYTES_PER_BYTE)
            .max(4 * SMALL_BYTES)
            .min(self.responses.limit() as usize);
        let _lease = match size {
            ..=SMALL_BYTES => None,
            _ => {
                let lease = self.responses.lease(most as u64, Holder::new(sent.key.name(), 0)).await;
                Some(lease.map_err(|_| self.too_large(sent, size))?)
            }
        };
        let mut body = Vec::new();
        self.receiver.read_into(&mut body, size).await.map_err(|error| self.error(error.into()))?;
        self.receiver.release_if_empty();
        decode(&mut Reader::new(&body, most - size), sent.version).map_err(|error| match error {
            DecodeError::OverBudget { .. } => self.too_large(sent, size),
            error => self.invalid(format!("{} v{}: {error}", sent.key.name(), sent.version)),
        })
    }

    /// Whether an idle connection can take a request: the peer has neither closed it nor sent anything.
    pub fn is_usable(&mut self) -> bool {
        matches!(Frame::new(&mut self.receiver, 1).read_arrived(&mut [0]), Ok(0))
    }

    /// Converts an error from reading a [`ResponseReader::body`] into one that names the peer.
    pub fn error(&self, error: FrameError) -> Error {
        match error {
            FrameError::Receive(ReceiveError::Io(cause)) => Error::connection(&self.address, cause),
            FrameError::Malformed { what, value, .. } => self.invalid(format!("malformed {what} ({value})")),
            _ => Error::connection(
                &self.address,
                io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed it"),
            ),
        }
    }

    pub(crate) fn invalid(&self, reason: impl Into<String>) -> Error {
        Error::Protocol { address: self.address.clone(), reason: reason.into() }
    }

    fn too_large(&self, sent: Sent, size_bytes: usize) -> Error {
        let limit_bytes = self.responses.limit() as usize;
        Error::ResponseTooLarge {
            address: self.address.clone(),
            api: sent.key.name(),
            size_bytes,
            limit_bytes,
        }
    }
}
