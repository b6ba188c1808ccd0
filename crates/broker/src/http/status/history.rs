//! `/status/history`: memory use over time.

use std::fmt;

use serde_json::json;

use super::list::{Object, ROWS_BYTES};
use super::now_and_startup_ms;
use crate::broker::Broker;
use crate::http::document::Document;
use crate::telemetry::range::Range;

pub(super) fn render(broker: &Broker, range: Range, document: &mut Document) -> fmt::Result {
    let points = broker.telemetry.history.lock().points(range);
    let (now_ms, startup_ms) = now_and_startup_ms(broker);
    let fields = json!({
        "now_ms": now_ms,
        "range_seconds": range.seconds(),
        "step_seconds": range.step_seconds(),
        "budget_bytes": broker.layout().plan.limit,
        "columns": ["time_ms", "anonymous_bytes", "leased_bytes", "largest_request_bytes", "waiting"],
    });
    let rows = points.iter().map(|point| {
        json!([
            startup_ms + i64::from(point.uptime_seconds) * 1000,
            u64::from(point.anonymous_kib) * 1024,
            u64::from(point.leased_kib) * 1024,
            point.largest_request_bytes,
            point.is_waiting,
        ])
    });
    Object::begin(document, &fields)?.list("points", rows, false, ROWS_BYTES)?.end()
}
