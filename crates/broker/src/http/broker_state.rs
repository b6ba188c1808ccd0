//! `/v1/broker-state` on `http.state.listener`: the route of Strimzi's Kafka agent, from which its operator learns that an
//! unready broker is recovering and must not be restarted.
//!
//! The port has the TLS settings of the inter-broker listener, and its TLS memory is leased like that of a Kafka connection.
//!
//! `brokerState` is 1 while the broker reads its metadata, 2 from the recovery of its logs until it serves, then 3, and 6 or
//! 7 during shutdown. In state 2, `recoveryState` has `remainingLogsToRecover` and `remainingSegmentsToRecover`.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use weir_budget::{Budget, ChunkPool};
use weir_net::{ConnectionState, ReceiveError, Receiver, Transport, WINDOW_BYTES};
use weir_storage::RecoveryBacklog;

use super::admission::Slot;
use super::site::{Site, Stage, State};
use super::{Content, JSON, TEXT, accept_all, plain, response, serve_request};
use crate::security::tls::InterBrokerTls;
use crate::telemetry::LogLimiter;

/// The codes of Kafka's `BrokerState`.
const STARTING: u8 = 1;
const RECOVERY: u8 = 2;
const RUNNING: u8 = 3;
const PENDING_CONTROLLED_SHUTDOWN: u8 = 6;
const SHUTTING_DOWN: u8 = 7;

const LISTENER: &str = "http.state.listener";
/// The operator sends the path with the final slash.
const PATHS: [&str; 2] = ["/v1/broker-state", "/v1/broker-state/"];

/// What the connections of `http.state.listener` share.
pub(super) struct Endpoint {
    pub(super) site: Arc<Site>,
    pub(super) tls: Option<InterBrokerTls>,
    /// The backlog of each log directory.
    pub(super) backlogs: Vec<Arc<RecoveryBacklog>>,
}

impl Endpoint {
    /// Serves connections until the task is aborted.
    pub(super) async fn serve(self, socket: TcpListener) {
        let (endpoint, log) = (Arc::new(self), Arc::new(LogLimiter::new()));
        let serve_connection = |stream: TcpStream, peer: SocketAddr, slot: Arc<Slot>| {
            Arc::clone(&endpoint).serve_connection(stream, peer, slot, Arc::clone(&log))
        };
        accept_all(LISTENER, || socket.accept(), serve_connection).await;
    }

    async fn serve_connection(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        slot: Arc<Slot>,
        log: Arc<LogLimiter>,
    ) {
        let state = Arc::new(ConnectionState::new(0, peer, 0));
        // With an empty budget for windows, the receiver reads through its own small buffer.
        let (windows, pool) = (Budget::root("broker state", 0), ChunkPool::of(WINDOW_BYTES));
        let receiver = Receiver::new(Transport::plaintext(stream), state, windows, pool);
        if let Some(tls) = &self.tls {
            let listeners = self.site.state().broker.and_then(|broker| broker.security.tls.clone());
            match tls.handshake(listeners.as_deref(), &receiver).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    if let Some(suppressed) = log.allow() {
                        tracing::warn!(%peer, listener = LISTENER, suppressed, "TLS handshake failed: {error}");
                    }
                    return;
                }
            }
        }
        let respond = move |request: Request<Incoming>| std::future::ready(self.respond(&request));
        serve_request(Stream { receiver, writable: None }, peer, slot, respond).await;
    }

    fn respond(&self, request: &Request<Incoming>) -> Response<Content> {
        if request.method() == Method::GET && PATHS.contains(&request.uri().path()) {
            response(StatusCode::OK, JSON, Content::Whole(self.document().into()))
        } else {
            plain(StatusCode::NOT_FOUND, TEXT, "here is only GET /v1/broker-state\n")
        }
    }

    fn document(&self) -> String {
        let State { stage, broker, .. } = self.site.state();
        let code = match stage {
            Stage::Starting if self.backlogs.iter().any(|it| it.has_begun()) => RECOVERY,
            Stage::Starting => STARTING,
            Stage::Serving => RUNNING,
            Stage::Stopping if broker.is_some() => PENDING_CONTROLLED_SHUTDOWN,
            Stage::Stopping => SHUTTING_DOWN,
        };
        let mut document = json!({ "brokerState": code });
        if code == RECOVERY {
            document["recoveryState"] = json!({
                "remainingLogsToRecover": self.backlogs.iter().map(|it| it.logs()).sum::<usize>(),
                "remainingSegmentsToRecover": self.backlogs.iter().map(|it| it.segments()).sum::<usize>(),
            });
        }
        document.to_string()
    }
}

/// Lets hyper use a [`Transport`], which has the broker's TLS.
struct Stream {
    receiver: Receiver,
    /// The wait for a socket that took no bytes.
    writable: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send>>>,
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let receiver = &mut self.get_mut().receiver;
        // The socket keeps the waker, so each poll may use a new future.
        let received = ready!(pin!(receiver.ensure(1)).poll(context));
        if let Err(ReceiveError::Io(error)) = received {
            return Poll::Ready(Err(error));
        }
        let count = receiver.available().len().min(out.remaining());
        out.put_slice(&receiver.available()[..count]);
        receiver.consume(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { receiver, writable } = self.get_mut();
        loop {
            if let Some(wait) = writable {
                let ended = ready!(wait.as_mut().poll(context));
                *writable = None;
                ended?;
            }
            let count = receiver.transport.try_send(bytes)?;
            if count > 0 || bytes.is_empty() {
                return Poll::Ready(Ok(count));
            }
            let transport = Arc::clone(&receiver.transport);
            *writable = Some(Box::pin(async move { transport.writable().await }));
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The transport closes the connection when it is dropped.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
