//! `/status/topics`: the topics that take the most disk space on this broker.

use std::cmp::Reverse;
use std::fmt;

use serde_json::json;

use super::list::{Object, ROWS_BYTES};
use crate::broker::Broker;
use crate::http::document::Document;
use crate::http::names::Names;
use crate::http::top_rows::{STATUS_ROWS, TopRows};

pub(super) fn render(broker: &Broker, names: Names, document: &mut Document) -> fmt::Result {
    let image = broker.image();
    let (mut top, mut total_bytes) = (TopRows::with_limit(STATUS_ROWS), 0);
    for known in image.topics().iter() {
        let Some(topic) = broker.replicas.topics.by_id(known.id()) else { continue };
        let (mut size_bytes, mut led) = (0, 0_u32);
        for partition in (0..known.partitions().len() as i32).filter_map(|index| topic.partition(index)) {
            size_bytes += partition.size_bytes();
            led += u32::from(partition.check_leader(-1).is_ok());
        }
        total_bytes += size_bytes;
        top.offer((Reverse(size_bytes), known.name()), (known.partitions(), topic, led));
    }
    let fields = json!({
        "names_shown": names.are_shown,
        "cluster_member": broker.role.is_member(),
        "total": top.total,
        "total_size_bytes": total_bytes,
    });
    let rows = top.rows.iter().map(|((Reverse(size_bytes), name), (partitions, topic, led))| {
        json!({
            "topic": names.show(name),
            "internal": topic.internal,
            "partitions": partitions.len(),
            "led_partitions": led,
            "under_replicated_partitions": partitions.iter().filter(|it| it.isr.len() < it.replicas.len()).count(),
            "size_bytes": size_bytes,
            "messages_in": topic.traffic.messages_in.get(),
            "bytes_in": topic.traffic.bytes_in.get(),
            "bytes_out": topic.traffic.bytes_out.get(),
            "bytes_rejected": topic.traffic.bytes_rejected.get(),
        })
    });
    Object::begin(document, &fields)?.list("topics", rows, top.is_truncated(), ROWS_BYTES)?.end()
}
