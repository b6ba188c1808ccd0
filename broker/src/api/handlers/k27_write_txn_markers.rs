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
use crate::api::response::Reply;

/// Memory of a marker, topic or partition in the response, in vectors that double.
const ITEM_BYTES: usize = 256;

/// Handles one request.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Reply>, ConnectionError> {
    let asked = request.decode(WriteTxnMarkersRequest::decode)?;
    let topics = asked.markers.iter().flat_map(|marker| &marker.topics);
    let items = asked.markers.len() + topics.map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>();
    request.lease_more(items * ITEM_BYTES).await?;
    let permitted = match request.access() {
        access if access.allows(Operation::Alter, Resource::Cluster) => Ok(()),
        access => access.check(Operation::ClusterAction, Resource::Cluster),
    };
    let mut response = WriteTxnMarkersResponse::default();
    for asked in asked.markers {
        let producer = Producer { id: asked.producer_id, epoch: asked.producer_epoch };
        let marker = Marker {
            producer,
            commit: asked.transaction_result,
            bumps_epoch: asked.transaction_version >= 2,
        };
        let mut topics = Vec::new();
        for topic in asked.topics {
            let mut partitions = Vec::new();
            for partition_index in topic.partition_indexes {
                let written = match permitted {
                    Err(code) => Err(code),
                    Ok(()) if producer.id < 0 || producer.epoch < 0 => Err(ErrorCode::INVALID_REQUEST),
                    Ok(()) => {
                        request
                            .broker
                            .markers
                            .write(&topic.name, partition_index, marker, asked.coordinator_epoch)
                            .await
                    }
                };
                let error_code = written.err().unwrap_or(ErrorCode::NONE);
                partitions.push(WritableTxnMarkerPartitionResult {
                    partition_index,
                    error_code,
                    ..Default::default()
                });
                tokio::task::coop::consume_budget().await;
            }
            topics.push(WritableTxnMarkerTopicResult { name: topic.name, partitions, ..Default::default() });
        }
        response.markers.push(WritableTxnMarkerResult {
            producer_id: producer.id,
            topics,
            ..Default::default()
        });
    }
    Ok(Some(request.reply(|w| response.encode(w, request.version)).await?))
}
