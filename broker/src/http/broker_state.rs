//! `/v1/broker-state` on `http.state.listener`: the route of Strimzi's Kafka agent, from which its operator learns that an
//! unready broker is recovering and must not be restarted.
//!
//! The port has the TLS settings of the inter-broker listener, and its TLS memory is leased like that of a Kafka connection.
//! A request is never buffered: only the beginning of its first line is kept.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use weir_budget::{Budget, ChunkPool};
use weir_net::{ConnectionState, Receiver, Transport, WINDOW_BYTES};
use weir_storage::RecoveryBacklog;

use super::admission::{Slot, Slots};
use super::site::{Site, Stage, State};
use super::{CONNECTION_DEADLINE, HEADER_BYTES, MAX_CONNECTIONS, REST};
use crate::security::tls::InterBrokerTls;
use crate::telemetry::LogLimiter;

/// The codes of Kafka's `BrokerState`.
const STARTING: u8 = 1;
const RECOVERY: u8 = 2;
const RUNNING: u8 = 3;
const PENDING_CONTROLLED_SHUTDOWN: u8 = 6;
const SHUTTING_DOWN: u8 = 7;

/// The beginnings of a request for the state. The operator sends the path with the final slash.
const REQUEST_LINES: [&[u8]; 2] = [b"GET /v1/broker-state ", b"GET /v1/broker-state/ "];
/// The empty line that ends a request's headers.
const END_OF_HEADERS: u32 = u32::from_be_bytes(*b"\r\n\r\n");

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
        let mut slots = Slots::new(MAX_CONNECTIONS);
        for id in 0..=u64::MAX {
            let Ok((stream, peer)) = socket.accept().await else {
                tokio::time::sleep(REST).await;
                continue;
            };
            let (endpoint, log, slot) = (Arc::clone(&endpoint), Arc::clone(&log), slots.take().await);
            tokio::spawn(async move {
                let exchange = endpoint.exchange(id, stream, peer, &slot);
                let ended = tokio::select! {
                    biased;
                    ended = tokio::time::timeout(CONNECTION_DEADLINE, exchange) => ended,
                    () = slot.evicted() => return,
                };
                if let Ok(Err(error)) = ended
                    && let Some(suppressed) = log.allow()
                {
                    let listener = "http.state.listener";
                    tracing::warn!(%peer, listener, suppressed, "TLS handshake failed: {error}");
                }
            });
        }
    }

    /// Responds to one request. Only a failed handshake is an error.
    async fn exchange(
        &self,
        id: u64,
        stream: TcpStream,
        peer: SocketAddr,
        slot: &Slot,
    ) -> Result<(), String> {
        let state = Arc::new(ConnectionState::new(id, peer, 0));
        // With an empty budget for windows, the receiver reads through its own small buffer.
        let (windows, pool) = (Budget::root("broker state", 0), ChunkPool::of(WINDOW_BYTES));
        let mut receiver = Receiver::new(Transport::plaintext(stream), state, windows, pool);
        if let Some(tls) = &self.tls {
            let listeners = self.site.state().broker.and_then(|broker| broker.security.tls.clone());
            if !tls.handshake(listeners.as_deref(), &receiver).await? {
                return Ok(());
            }
        }
        let mut request = Request::default();
        while !request.is_complete {
            if request.size_bytes > HEADER_BYTES || receiver.ensure(1).await.is_err() {
                return Ok(());
            }
            let count = receiver.available().len();
            request.feed(receiver.available());
            receiver.consume(count);
        }
        slot.note_request();
        let (status, content_type, body) = if request.asks_for_state() {
            ("200 OK", super::JSON, self.document())
        } else {
            ("404 Not Found", super::TEXT, "here is only GET /v1/broker-state\n".to_owned())
        };
        let response = format!(
            "HTTP/1.1 {status}\r\ncontent-type: {content_type}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        );
        // A peer that has gone needs no response.
        let _ = receiver.transport.send_bytes(&receiver.state, response.as_bytes(), false).await;
        Ok(())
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

/// What is kept of an HTTP request while it arrives.
#[derive(Default)]
struct Request {
    beginning: [u8; 32],
    last_four_bytes: u32,
    size_bytes: usize,
    is_complete: bool,
}

impl Request {
    /// Takes the next bytes of the request. Input is untrusted.
    fn feed(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if let Some(place) = self.beginning.get_mut(self.size_bytes) {
                *place = byte;
            }
            self.size_bytes += 1;
            self.last_four_bytes = (self.last_four_bytes << 8) | u32::from(byte);
            self.is_complete |= self.last_four_bytes == END_OF_HEADERS;
        }
    }

    fn asks_for_state(&self) -> bool {
        REQUEST_LINES.iter().any(|line| self.beginning.starts_with(line))
    }
}

/// Checks that a request means the same however its bytes are divided.
pub(crate) fn fuzz(bytes: &[u8]) {
    let mut request = Request::default();
    let piece_bytes = bytes.last().map_or(1, |last| usize::from(*last) + 1);
    bytes.chunks(piece_bytes).for_each(|piece| request.feed(piece));
    assert_eq!(request.is_complete, bytes.windows(4).any(|it| it == b"\r\n\r\n"));
    assert_eq!(request.asks_for_state(), REQUEST_LINES.iter().any(|line| bytes.starts_with(line)));
}
