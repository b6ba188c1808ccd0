//! `/status/disks`: the free space of each log directory's file system.

use std::fmt;

use serde_json::json;

use super::list::{Object, ROWS_BYTES};
use crate::broker::Broker;
use crate::http::document::Document;

pub(super) fn render(broker: &Broker, document: &mut Document) -> fmt::Result {
    let dirs = broker.replicas.logs.dirs();
    let rows = dirs.iter().map(|dir| {
        // A log directory whose disk hangs is not queried for its capacity and free space.
        let (capacity_bytes, free_bytes) = dir.space_bytes().ok().unzip();
        json!({
            "path": dir.path().display().to_string(),
            "online": dir.is_online(),
            "capacity_bytes": capacity_bytes,
            "free_bytes": free_bytes,
        })
    });
    Object::begin(document, &json!({ "total": dirs.len() }))?.list("log_dirs", rows, false, ROWS_BYTES)?.end()
}
