//! `/status/requests`: who sent the largest requests.

use std::fmt;

use serde_json::{Value, json};
use weir_protocol::messages::ApiKey;

use super::list::{Object, ROWS_BYTES};
use super::now_and_startup_ms;
use crate::broker::Broker;
use crate::http::document::Document;
use crate::http::names::Names;
use crate::telemetry::largest::{COUNTED_BYTES, MIN_BYTES, Outcome, Row};
use crate::telemetry::range::Range;

pub(super) fn render(broker: &Broker, range: Range, names: Names, document: &mut Document) -> fmt::Result {
    let report = broker.telemetry.largest.report(range);
    let (now_ms, startup_ms) = now_and_startup_ms(broker);
    let fields = json!({
        "now_ms": now_ms,
        "since_ms": startup_ms + i64::from(report.since_uptime_seconds) * 1000,
        "names_shown": names.are_shown,
        "min_bytes": MIN_BYTES,
        "sampled_below_bytes": COUNTED_BYTES,
    });
    let mut object = Object::begin(document, &fields)?;
    for (name, ranking, fifths) in [("received", &report.received, 3), ("failed", &report.failed, 2)] {
        let rows = ranking.rows.iter().map(|it| row(it, names));
        object = object.list(name, rows, ranking.is_truncated, ROWS_BYTES / 5 * fifths)?;
    }
    object.end()
}

fn row(Row { sender, sizes }: &Row, names: Names) -> Value {
    let (outcome, error) = match sender.outcome {
        Outcome::Received => ("received", None),
        Outcome::Rejected(code) => ("rejected", code.name()),
        Outcome::Oversized => ("oversized", None),
        Outcome::NoMemory => ("no_memory", None),
        Outcome::Interrupted => ("interrupted", None),
    };
    json!({
        "api": sender.api.map(ApiKey::name),
        "outcome": outcome,
        "error": error,
        "client_id": names.show(&*sender.client_id),
        "topic": names.show(&*sender.topic),
        "principal": names.show(&*sender.principal),
        "address": names.show(sender.address.to_string()),
        "request_bytes": sizes.request_bytes,
        "batch_bytes": (sizes.batch_bytes > 0).then_some(sizes.batch_bytes),
        "largest_at_ms": sizes.largest_at_ms,
        "count": sizes.count,
        "count_min_bytes": sizes.count_min_bytes(),
        "last_at_ms": sizes.last_at_ms,
    })
}
