//! Opens a connection: TCP, the TLS handshake and ApiVersions.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use weir_net::tls::{ClientTls, TlsError};
use weir_net::{ConnectionState, Receiver, Transport};
use weir_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, ErrorCode};
use weir_protocol::wire::Reader;

use crate::address::host_of;
use crate::observer::Observed;
use crate::race::{Progress, race};
use crate::{Address, Error, Options, Request, RequestWriter, ResponseReader, Result};

/// The longest idle time before a keepalive probe. The kernel's default of two hours exceeds the idle timeouts of cloud load
/// balancers; a shorter `tcp_keepalive_time` applies, as it does to Kafka.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// An open connection. Its halves can be used at the same time, to pipeline requests.
///
/// No method is cancel-safe or has a timeout. After a cancelled or failed call, drop the connection.
#[derive(Debug)]
pub struct Connection {
    /// The half of the connection that sends requests.
    pub writer: RequestWriter,
    /// The half of the connection that reads responses.
    pub reader: ResponseReader,
}

impl Connection {
    /// Connects, runs the TLS handshake and negotiates versions. If the host has several addresses, the first to get that
    /// far is used.
    pub async fn open(address: &Address, options: &Options) -> Result<Self> {
        let failed = |cause| Error::connection(address, cause);
        let peers = weir_net::host::resolve(&**address).await.map_err(failed)?;
        let opened = race(peers, |peer, progress| Self::open_at(address, peer, options, progress)).await;
        opened.unwrap_or_else(|| Err(failed(io::Error::other("the host has no address"))))
    }

    async fn open_at(
        address: &Address,
        peer: SocketAddr,
        options: &Options,
        progress: Progress,
    ) -> Result<Self> {
        let Options { tls, client_id, windows, chunks, responses, observer, .. } = options;
        let observed = observer.clone().map(Observed);
        let stream = connect(peer, options).await.map_err(|cause| Error::connection(address, cause))?;
        progress.note_connected();
        let state = Arc::new(ConnectionState::new(0, peer, 0));
        let transport = match &options.sockets {
            Some(total) => Transport::plaintext(stream).with_buffers(total),
            None => Transport::plaintext(stream),
        };
        let receiver = Receiver::new(transport, state, windows.clone(), chunks.clone());
        if let Some(observer) = observer {
            observer.connected(&receiver.transport);
        }
        if let Some(tls) = tls {
            Box::pin(handshake(tls, address, &receiver)).await?;
        }
        let writer = RequestWriter::new(address, client_id, &receiver, observer.clone());
        let reader =
            ResponseReader { address: address.clone(), receiver, responses: responses.clone(), observed };
        let mut connection = Self { writer, reader };
        connection.negotiate().await.map_err(|error| match error {
            Error::Connection { cause, .. } if is_hangup(&cause) => {
                let hint = match tls {
                    Some(_) => "it was closed after the TLS handshake; the broker may not accept the client's certificate",
                    None => "it was closed before the first response; the port may expect TLS or not be a Kafka listener",
                };
                Error::connection(address, io::Error::new(cause.kind(), hint))
            }
            error => final_if_rejected(error),
        })?;
        Ok(connection)
    }

    async fn negotiate(&mut self) -> Result<()> {
        let request = ApiVersionsRequest {
            client_software_name: "weir".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Default::default()
        };
        // A broker that does not support the request's ApiVersions version responds with UNSUPPORTED_VERSION in the format
        // of version 0.
        let decode = |reader: &mut Reader<'_>, version| {
            if reader.rest().starts_with(&ErrorCode::UNSUPPORTED_VERSION.0.to_be_bytes()) {
                return Ok(None);
            }
            ApiVersionsResponse::decode(reader, version).map(Some)
        };
        for version in [*ApiVersionsRequest::CLIENT_VERSIONS.end(), 0] {
            let sent = self.writer.send(&request, version).await?;
            let Some(response) = self.reader.receive_with(sent, decode).await? else { continue };
            if !response.error_code.is_ok() {
                return Err(Error::ApiVersions {
                    address: self.writer.address.clone(),
                    code: response.error_code,
                });
            }
            self.writer.versions = response
                .api_keys
                .iter()
                .map(|api| (api.api_key, api.min_version..=api.max_version))
                .collect();
            return Ok(());
        }
        Err(self.reader.invalid("it supports no version of ApiVersions"))
    }

    /// Sends a request and receives its response. `build` creates the request for the highest version that both a client and
    /// the peer support.
    pub async fn call<R: Request>(&mut self, build: impl FnOnce(i16) -> R) -> Result<R::Response> {
        let version = self.writer.version::<R>()?;
        let sent = self.writer.send(&build(version), version).await?;
        self.reader.receive::<R>(sent).await.map_err(|error| match error {
            // If the broker hangs up on the first request after ApiVersions, suggest SASL: that is when a SASL listener
            // disconnects an unauthenticated client.
            Error::Connection { address, cause }
                if sent.correlation_id == 2 && is_hangup(&cause) && R::KEY == ApiKey::Metadata =>
            {
                let hint = "the broker closed it; if the listener requires SASL, set security.protocol";
                Error::connection(&address, io::Error::new(cause.kind(), hint))
            }
            error => error,
        })
    }
}

async fn connect(peer: SocketAddr, options: &Options) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(peer).await?;
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(&stream);
    if options.keepalive {
        let idle = socket.tcp_keepalive_time().map_or(KEEPALIVE_IDLE, |system| system.min(KEEPALIVE_IDLE));
        socket.set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(idle))?;
    }
    options.receive_buffer_bytes.map(|bytes| socket.set_recv_buffer_size(bytes)).transpose()?;
    options.send_buffer_bytes.map(|bytes| socket.set_send_buffer_size(bytes)).transpose()?;
    Ok(stream)
}

async fn handshake(tls: &ClientTls, address: &Address, receiver: &Receiver) -> Result<()> {
    tls.connect(host_of(address), receiver).await.map_err(|error| match error {
        // A close during the TLS handshake is retriable, because a broker that is shutting down or full also closes like
        // this.
        TlsError::Silent => {
            let hint = "it was closed during the TLS handshake; the listener may not use TLS";
            Error::connection(address, io::Error::new(io::ErrorKind::UnexpectedEof, hint))
        }
        error => final_if_rejected(Error::connection(address, error.into())),
    })
}

/// Makes a TLS rejection before the first response non-retriable, because another attempt would be rejected
/// too.
fn final_if_rejected(error: Error) -> Error {
    let Error::Connection { address, cause } = &error else { return error };
    match cause.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause @ (TlsError::Rejected(_) | TlsError::NotTls(_))) => {
            Error::Tls { address: address.clone(), reason: cause.to_string() }
        }
        _ => error,
    }
}

fn is_hangup(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}
