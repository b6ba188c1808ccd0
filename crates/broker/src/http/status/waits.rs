//! `/status/waits`: what requests wait for, in the queues and in the memory budgets.

use std::fmt;

use serde_json::json;
use weir_queue::Wait;

use super::list::{Object, ROWS_BYTES};
use crate::broker::Broker;
use crate::http::document::Document;

pub(super) fn render(broker: &Broker, document: &mut Document) -> fmt::Result {
    let queues = Wait::ALL.iter().map(|wait| {
        let it = wait.report();
        (it.waiters, it.time, it.waits, wait.name(), wait.description())
    });
    let budgets = broker.memory.budgets.root.report(0);
    let memory = budgets.iter().map(|it| {
        (
            it.waiters as u64,
            it.dry,
            it.waited,
            it.name.as_str(),
            "Requests wait for memory within memory.budget.bytes.",
        )
    });
    let mut all: Vec<_> = queues.chain(memory).filter(|(_, _, waits, ..)| *waits > 0).collect();
    all.sort_unstable();
    let rows = all.iter().rev().map(|(waiters, time, waits, name, description)| {
        json!({ "name": name, "description": description, "waiters": waiters, "waits": waits, "seconds": time.as_secs_f64() })
    });
    Object::begin(document, &json!({ "total": all.len() }))?.list("waits", rows, false, ROWS_BYTES)?.end()
}
