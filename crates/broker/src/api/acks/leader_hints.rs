//! Adds the current leader to a produce response with NOT_LEADER_OR_FOLLOWER (KIP-951).

use weir_budget::Lease;
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k00_produce::{ProduceResponse, ProduceResponseNodeEndpoint};
use weir_protocol::wire::{Reader, Sink, Uuid};

use crate::api::response::{Response, ResponseHeader, count};
use crate::broker::Broker;

const FIRST_WITH_HINTS: i16 = 10;
/// The memory that a decoded Produce response may take for each of its encoded bytes.
const DECODE_FACTOR: usize = 8;

/// Returns the Produce response `encoded` with the fields `current_leader` and `node_endpoints` added, and charges its
/// memory to `lease`. Returns `None` if there is nothing to add or no memory for it; the client then asks for metadata.
pub(super) fn add(
    broker: &Broker,
    listener: usize,
    header: ResponseHeader,
    encoded: &Response,
    lease: &mut Lease,
) -> Option<Response> {
    if header.version < FIRST_WITH_HINTS {
        return None;
    }
    let body = encoded.bytes().get(header.size_bytes()..)?;
    let decoded_bytes = DECODE_FACTOR * body.len();
    lease.try_grow(decoded_bytes as u64).ok()?;
    let mut response = ProduceResponse::decode(&mut Reader::new(body, decoded_bytes), header.version).ok()?;
    let image = broker.image();
    for topic in &mut response.responses {
        let topics = image.topics();
        let known = if topic.topic_id == Uuid::default() {
            topics.by_name(&topic.name)
        } else {
            topics.by_id(topic.topic_id)
        };
        for partition in &mut topic.partition_responses {
            let state = known.and_then(|known| known.partition(partition.index));
            let Some(state) = state.filter(|state| {
                partition.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER && state.leader != broker.node.id
            }) else {
                continue;
            };
            if !response.node_endpoints.iter().any(|endpoint| endpoint.node_id == state.leader) {
                let Some(endpoint) = endpoint(broker, &image, state.leader, listener) else {
                    continue;
                };
                let text_bytes = endpoint.host.len() + endpoint.rack.as_ref().map_or(0, String::len);
                lease.try_grow((2 * size_of_val(&endpoint) + text_bytes) as u64).ok()?;
                response.node_endpoints.push(endpoint);
            }
            partition.current_leader.leader_id = state.leader;
            partition.current_leader.leader_epoch = state.leader_epoch;
        }
    }
    if response.node_endpoints.is_empty() {
        return None;
    }
    let encode = |w: &mut dyn Sink| response.encode(w, header.version);
    let size = header.size_bytes() + count(&encode).ok()?;
    lease.try_grow(size as u64).ok()?;
    Response::write(header, None, size, &encode).ok()
}

fn endpoint(
    broker: &Broker,
    image: &MetadataImage,
    node_id: i32,
    listener: usize,
) -> Option<ProduceResponseNodeEndpoint> {
    let (host, port) = broker.address_of(image, node_id, listener)?;
    let rack = image.cluster().broker(node_id)?.rack.clone();
    Some(ProduceResponseNodeEndpoint { node_id, host: host.to_owned(), port, rack, ..Default::default() })
}
