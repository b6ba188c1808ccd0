//! `/status/listeners`: the addresses that the broker advertises to clients.

use std::fmt;

use serde_json::json;

use super::list::{Object, ROWS_BYTES};
use crate::broker::Broker;
use crate::http::document::Document;
use crate::http::names::Names;

pub(super) fn render(broker: &Broker, names: Names, document: &mut Document) -> fmt::Result {
    let listeners = &broker.network.listeners;
    let rows = listeners.iter().map(|listener| {
        let address = weir_rpc::address_of(&listener.host, listener.port.into());
        json!({ "name": listener.name, "address": names.show(address.to_string()) })
    });
    Object::begin(document, &json!({ "total": listeners.len() }))?
        .list("listeners", rows, false, ROWS_BYTES)?
        .end()
}
