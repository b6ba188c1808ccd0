//! WriteTxnMarkers: from another broker's coordinator, or from an administrator who aborts a transaction.

use weir_coordinator::transaction::{Marker, Producer};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k27_write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::coordinators::transactions::{LocalMarkers, MarkerWrite};

/// The memory for one marker, topic or partition in the WriteTxnMarkers response, allowing for vectors that grow by
/// doubling.
const ITEM_BYTES: usize = 256;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(WriteTxnMarkersRequest::decode)?;
    let topics = asked.markers.iter().flat_map(|marker| &marker.topics);
    let items = asked.markers.len() + topics.map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>();
    request.lease_more(items * ITEM_BYTES + LocalMarkers::work_bytes(items)).await?;
    let permitted = match request.access() {
        access if access.allows(Operation::Alter, Resource::Cluster) => Ok(()),
        access => access.check(Operation::ClusterAction, Resource::Cluster),
    };
    let mut writes = Vec::new();
    if permitted.is_ok() && request.may_wait_for_peers() {
        for asked in &asked.markers {
            let marker = Marker {
                producer: Producer { id: asked.producer_id, epoch: asked.producer_epoch },
                commit: asked.transaction_result,
                bumps_epoch: asked.transaction_version >= 2,
            };
            for topic in &asked.topics {
                let write =
                    |index: &i32| MarkerWrite::new(&topic.name, *index, marker, asked.coordinator_epoch);
                writes.extend(topic.partition_indexes.iter().map(write));
            }
        }
        request.broker.coordinators.markers.write_all(&mut writes).await;
    }
    let mut codes = writes.iter().map(|write| write.code).collect::<Vec<_>>().into_iter();
    // REQUEST_TIMED_OUT is one of the few errors after which Kafka's transaction coordinators resend a marker.
    let otherwise = permitted.err().unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
    let mut response = WriteTxnMarkersResponse::default();
    for asked in asked.markers {
        let mut topics = Vec::new();
        for topic in asked.topics {
            let result = |partition_index| WritableTxnMarkerPartitionResult {
                partition_index,
                error_code: codes.next().unwrap_or(otherwise),
                ..Default::default()
            };
            let partitions = topic.partition_indexes.into_iter().map(result).collect();
            topics.push(WritableTxnMarkerTopicResult { name: topic.name, partitions, ..Default::default() });
        }
        response.markers.push(WritableTxnMarkerResult {
            producer_id: asked.producer_id,
            topics,
            ..Default::default()
        });
    }
    let response = request.respond(|w| response.encode(w, request.version)).await?;
    // Quotas do not apply between brokers.
    Ok(Some(if permitted.is_ok() && request.broker.role.is_member() {
        response.unmetered()
    } else {
        response
    }))
}
