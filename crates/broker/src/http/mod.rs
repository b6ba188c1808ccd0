//! What operators see: `/metrics`, `/memory`, `/health`, the probes and a page that draws the budgets, on `http.listener`.
//!
//! Method: at most [`MAX_CONNECTIONS`] connections, each for one request with small headers, cut off after
//! [`CONNECTION_DEADLINE`]. A document is rendered into a buffer of fixed size under a lease of the `http` budget and
//! keeps a lease of its own size until its last byte is sent or its reader is cut off; `/metrics`, which grows with the
//! partitions, is written piece by piece while it is sent.
//!
//! Invariant: whatever its clients do, the HTTP server takes no more memory than the plan's base term provides for it.

mod admission;
mod broker_state;
mod cleaner_metrics;
mod connection_metrics;
mod document;
mod health;
mod in_sync;
mod lag;
mod lag_metrics;
mod memory_page;
mod metrics_page;
mod names;
mod own_metrics;
mod probes;
pub(crate) mod process;
mod quorum_metrics;
mod remote_metrics;
mod replication_metrics;
mod sasl_metrics;
mod shown;
mod site;
mod status;
mod text;
mod tls_metrics;
mod top_rows;
mod transaction_metrics;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use weir_budget::Holder;
use weir_metadata::properties::keys;

use crate::broker::Broker;
use crate::net::listener::bind;
use crate::telemetry::LogLimiter;
use admission::{Slot, Slots, is_local_host};
use document::Document;
use names::{Endpoints, Names};
pub(crate) use site::HttpServer;
use site::{Site, Stage};
use text::{PAGE_BYTES, Page};

/// The most HTTP connections that are served at once. A further one replaces a connection that has sent no request, or
/// waits.
const MAX_CONNECTIONS: usize = 8;
/// The listen backlog of the HTTP listener: how many connections the kernel may queue before they are accepted.
const BACKLOG: i32 = 32;
/// The longest time that an HTTP connection may stay open after it is accepted.
const CONNECTION_DEADLINE: Duration = Duration::from_secs(15);
/// How long a client may take to send the headers of an HTTP request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an HTTP request may wait for the memory for its response body.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of an HTTP connection's buffer, which is the smallest that hyper accepts. Requests with larger headers are
/// refused.
const HEADER_BYTES: usize = 8192;
/// How long to pause after `accept` has failed.
const REST: Duration = Duration::from_millis(100);

const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// The HTTP content type of Prometheus' text format.
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Binds the HTTP listener.
pub(crate) async fn open(host: &str, port: u16) -> std::io::Result<TcpListener> {
    bind(host, port, BACKLOG).await
}

/// Serves `http.listener` until the task is aborted.
async fn serve(site: Arc<Site>) {
    let serve_connection = |stream: TcpStream, peer: SocketAddr, slot: Arc<Slot>| {
        let site = Arc::clone(&site);
        serve_request(stream, peer, slot, move |request| {
            let site = Arc::clone(&site);
            async move { respond(&site, &request, peer).await }
        })
    };
    accept_all("http.listener", || site.accept(), serve_connection).await;
}

/// Accepts the connections of the property `listener`, and serves each in a task that ends at its deadline, or when its slot
/// is needed.
async fn accept_all<A, S>(
    listener: &'static str,
    accept: impl Fn() -> A,
    serve_connection: impl Fn(TcpStream, SocketAddr, Arc<Slot>) -> S,
) where
    A: Future<Output = std::io::Result<(TcpStream, SocketAddr)>>,
    S: Future<Output = ()> + Send + 'static,
{
    let mut slots = Slots::new(MAX_CONNECTIONS);
    let log = LogLimiter::new();
    loop {
        match accept().await {
            Ok((stream, peer)) => {
                let slot = slots.take().await;
                let connection = Box::pin(serve_connection(stream, peer, Arc::clone(&slot)));
                tokio::spawn(limit(connection, peer, slot));
            }
            Err(error) => {
                if let Some(suppressed) = log.allow() {
                    tracing::error!(listener, suppressed, "cannot accept a connection: {error}");
                }
                tokio::time::sleep(REST).await;
            }
        }
    }
}

async fn limit(connection: Pin<Box<dyn Future<Output = ()> + Send>>, peer: SocketAddr, slot: Arc<Slot>) {
    tokio::select! {
        // Poll the connection first, so that a request that has arrived is seen before the connection is treated as
        // silent.
        biased;
        ended = tokio::time::timeout(CONNECTION_DEADLINE, connection) => {
            if ended.is_err() {
                tracing::debug!(%peer, "HTTP connection timed out after {CONNECTION_DEADLINE:?}");
            }
        }
        () = slot.evicted() => tracing::debug!(%peer, "closed an idle HTTP connection to admit a new one"),
    }
}

/// Reads the one request of a connection, and sends the response that `respond` gives.
async fn serve_request<R: Future<Output = Response<Content>> + Send + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: SocketAddr,
    slot: Arc<Slot>,
    respond: impl Fn(Request<Incoming>) -> R + Send + 'static,
) {
    let service = service_fn(move |request| {
        slot.note_request();
        let response = respond(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .keep_alive(false)
        .max_buf_size(HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%peer, "HTTP connection closed: {error}");
    }
}

/// A response body: either complete bytes, or pieces that are streamed as they are rendered.
enum Content {
    Whole(Bytes),
    Pieces(mpsc::Receiver<Bytes>),
}

impl Body for Content {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut *self {
            Content::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Content::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Content::Pieces(pieces) => pieces.poll_recv(context).map(|piece| Some(Ok(Frame::data(piece?)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Content::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Content::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Pieces(_) => SizeHint::default(),
        }
    }
}

async fn respond(site: &Site, request: &Request<Incoming>, peer: SocketAddr) -> Response<Content> {
    if let Some(host) = request.headers().get(HOST).filter(|_| site.is_loopback)
        && !is_local_host(host.as_bytes(), &site.host)
    {
        let text =
            "http.listener is on loopback and refuses this Host header; send localhost or an IP address\n";
        return plain(StatusCode::FORBIDDEN, TEXT, text);
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut refused = plain(StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET and HEAD are supported\n");
        refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refused;
    }
    let broker = &match request.uri().path() {
        "/livez" => return probe(probes::liveness(site)),
        "/readyz" => return probe(probes::readiness(site)),
        "/readyz/in-sync" => return probe(probes::in_sync(site)),
        _ => match site.broker().await {
            Ok(broker) => broker,
            Err(Stage::Stopping) => return unavailable(JSON, "{ \"status\": \"stopping\" }\n"),
            Err(_) => return unavailable(JSON, "{ \"status\": \"starting\" }\n"),
        },
    };
    let endpoints = Endpoints { listener_is_loopback: site.is_loopback, peer: peer.ip() };
    let names = Names::of(&broker.config.load(), request.headers(), endpoints);
    match request.uri().path() {
        path if status::serves(path) => status::respond(broker, request, names).await,
        "/metrics" => metrics(broker, names, probes::readiness(site).is_ok()).await,
        "/memory" => {
            rendered(broker, JSON, |document| {
                memory_page::render(broker, names, document).map(|()| StatusCode::OK)
            })
            .await
        }
        "/health" => rendered(broker, JSON, |document| health::render(broker, names, document)).await,
        _ => plain(
            StatusCode::NOT_FOUND,
            TEXT,
            "here are /, /metrics (Prometheus), /memory (JSON), /health (JSON), /livez and /readyz\n",
        ),
    }
}

fn probe(verdict: Result<&'static str, impl Into<String>>) -> Response<Content> {
    match verdict {
        Ok(text) => plain(StatusCode::OK, TEXT, text),
        Err(reason) => {
            unavailable(TEXT, "").map(|_| Content::Whole(Bytes::from(Into::<String>::into(reason))))
        }
    }
}

/// Starts to render the `/metrics` page, and streams it to the client while it is rendered.
async fn metrics(broker: &Arc<Broker>, names: Names, is_ready: bool) -> Response<Content> {
    let lease = broker.memory.budgets.http.lease(PAGE_BYTES, Holder::new("metrics", 0));
    let Ok(Ok(lease)) = tokio::time::timeout(MEMORY_TIMEOUT, lease).await else { return too_many() };
    let (sender, pieces) = mpsc::channel(1);
    let mut page = Page::new(sender, lease);
    if names.are_in_metrics {
        page.max_named = broker.config.load().get(keys::MAX_METRIC_PARTITIONS).max(0) as usize;
    }
    // The spawned task ends when it has rendered the whole metrics page, or when sending fails because the client has
    // disconnected.
    tokio::spawn(metrics_page::render(Arc::clone(broker), is_ready, page));
    response(StatusCode::OK, PROMETHEUS, Content::Pieces(pieces))
}

fn too_many() -> Response<Content> {
    unavailable(TEXT, "too many responses in progress; retry later\n")
}

fn unavailable(content_type: &'static str, text: &'static str) -> Response<Content> {
    let mut refused = plain(StatusCode::SERVICE_UNAVAILABLE, content_type, text);
    refused.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    refused
}

/// Renders an HTTP response body in memory that is leased from the `http` memory budget.
async fn rendered(
    broker: &Broker,
    content_type: &'static str,
    render: impl FnOnce(&mut Document) -> Result<StatusCode, std::fmt::Error>,
) -> Response<Content> {
    let lease = tokio::time::timeout(MEMORY_TIMEOUT, Document::lease(&broker.memory.budgets.http)).await;
    let Ok(Ok(lease)) = lease else { return too_many() };
    let mut document = Document::new(lease);
    match render(&mut document) {
        Ok(status) => response(status, content_type, Content::Whole(document.into_bytes())),
        Err(_) => {
            tracing::error!(limit = document::MAX_BYTES, "a response of http.listener is too large");
            plain(StatusCode::INTERNAL_SERVER_ERROR, TEXT, "the response is too large\n")
        }
    }
}

fn plain(status: StatusCode, content_type: &'static str, text: &'static str) -> Response<Content> {
    response(status, content_type, Content::Whole(Bytes::from_static(text.as_bytes())))
}

fn response(status: StatusCode, content_type: &'static str, content: Content) -> Response<Content> {
    let mut response = Response::new(content);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
