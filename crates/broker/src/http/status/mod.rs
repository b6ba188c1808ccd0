//! The status page at `/` and its JSON under `/status/`. `docs/reference/monitoring.md` describes the fields.
//!
//! Invariant: every response fits in one [`Document`]. A list that does not fit is cut and has `"truncated": true`.
//!
//! The history and the table of requests take at most 224 KiB of the plan's `base` term. Memory is sampled four
//! times a second. A point covers 2 s in the shortest range and 30 min in the longest.

mod disks;
mod history;
mod lag;
mod list;
mod listeners;
mod requests;
mod topics;
mod waits;

use std::fmt::{self, Write};

use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Request, Response, StatusCode};

use super::document::Document;
use super::lag::OtherLeaders;
use super::names::Names;
use super::{Content, HTML, JSON, TEXT, plain, rendered};
use crate::broker::Broker;
use crate::runtime::now_ms;
use crate::telemetry::range::Range;

/// Whether `path` is a URL path of the status page, which [`respond`] handles.
pub(super) fn serves(path: &str) -> bool {
    path == "/" || path.starts_with("/status/")
}

pub(super) async fn respond<B>(broker: &Broker, request: &Request<B>, names: Names) -> Response<Content> {
    let mut response = match (request.uri().path(), range_of(request.uri().query())) {
        ("/", _) => page(broker).await,
        ("/status/topics", _) => json(broker, |document| topics::render(broker, names, document)).await,
        ("/status/disks", _) => json(broker, |document| disks::render(broker, document)).await,
        ("/status/listeners", _) => json(broker, |document| listeners::render(broker, names, document)).await,
        ("/status/waits", _) => json(broker, |document| waits::render(broker, document)).await,
        ("/status/lag", _) => {
            let others = OtherLeaders::ask(broker).await;
            json(broker, |document| lag::render(broker, &others, names, document)).await
        }
        ("/status/history", Some(range)) => {
            json(broker, |document| history::render(broker, range, document)).await
        }
        ("/status/requests", Some(range)) => {
            json(broker, |document| requests::render(broker, range, names, document)).await
        }
        ("/status/history" | "/status/requests", None) => {
            plain(StatusCode::BAD_REQUEST, TEXT, "range must be 10m, 1h, 24h or 7d\n")
        }
        _ => plain(
            StatusCode::NOT_FOUND,
            TEXT,
            "not found; use /status/history, /status/requests, /status/waits, /status/topics, /status/disks, /status/listeners \
             or /status/lag\n",
        ),
    };
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn json(broker: &Broker, render: impl FnOnce(&mut Document) -> fmt::Result) -> Response<Content> {
    rendered(broker, JSON, |document| render(document).map(|()| StatusCode::OK)).await
}

/// Parses the time range in the URL's `range` parameter, which is an hour by default. Returns `None` if it is invalid.
fn range_of(query: Option<&str>) -> Option<Range> {
    match query.unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("range=")) {
        Some(name) => Range::ALL.into_iter().find(|range| range.name() == name),
        None => Some(Range::Hour),
    }
}

/// The status page as one response, with its style sheet and script inline. Its content security policy allows only those
/// two, and forbids building markup from strings.
async fn page(broker: &Broker) -> Response<Content> {
    let nonce = uuid::Uuid::new_v4().simple();
    let mut response = rendered(broker, HTML, |document| {
        let (style, script) = (include_str!("page.css"), include_str!("page.js"));
        write!(document, include_str!("page.html"), nonce = nonce, style = style, script = script)?;
        Ok(StatusCode::OK)
    })
    .await;
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    );
    let policy = HeaderValue::try_from(policy).expect("the policy is ASCII");
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    response
}

/// Returns the wall-clock time now, and what that clock would have read at startup. Nothing else on the status page depends
/// on a clock that can be set.
fn now_and_startup_ms(broker: &Broker) -> (i64, i64) {
    let now_ms = now_ms();
    (now_ms, now_ms - broker.node.started.elapsed().as_millis() as i64)
}
