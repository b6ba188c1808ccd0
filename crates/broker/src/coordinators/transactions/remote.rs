//! Sends the transaction requests that cross brokers: WriteTxnMarkers from a coordinator to partition leaders, and
//! AddPartitionsToTxn from a partition leader to a coordinator.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use tokio::sync::oneshot;
use weir_budget::{Budget, Holder, Lease};
use weir_coordinator::transaction::{Marker, Markers, Partitions, Producer};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction, ErrorCode, WritableTxnMarker, WritableTxnMarkerTopic,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};

use super::TRANSACTION_STATE_TOPIC;
use super::batching::{Batcher, Item};
use super::markers::{LocalMarkers, MarkerWrite, is_settled};
use crate::coordinators::runtime::{Services, coordinator_of};
use crate::net::peer::Peers;
use crate::telemetry::Telemetry;

/// How often a wait for another broker checks whether that broker still leads.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The memory for a task, or for an item in a queue with its channel.
const FIXED_BYTES: usize = 1024;

/// The state with which a transaction coordinator in a cluster sends requests to other brokers.
pub(crate) struct Remote {
    node_id: i32,
    image: Arc<ArcSwap<MetadataImage>>,
    budget: Budget,
    telemetry: Arc<Telemetry>,
    markers: Arc<Batcher<BrokerMarker>>,
    additions: Arc<Batcher<Addition>>,
}

impl Remote {
    pub(crate) fn new(config: &BrokerConfig, peers: &Peers, budget: &Budget, services: &Services) -> Self {
        let timeout = Duration::from_millis(config.get(keys::REQUEST_TIMEOUT_MS).max(1) as u64);
        Remote {
            node_id: config.node_id(),
            image: Arc::clone(&services.image),
            budget: budget.clone(),
            telemetry: Arc::clone(&services.telemetry),
            markers: Batcher::new(peers, timeout, &services.telemetry),
            additions: Batcher::new(peers, timeout, &services.telemetry),
        }
    }

    /// Leases the memory that [`Remote::send_markers`] needs. It includes one local marker write in progress for each
    /// partition, up to the limit on concurrent writes.
    pub(super) fn lease_delivery(&self, id: &str, partitions: &Partitions) -> Option<Lease> {
        let count = partitions.iter().count();
        self.lease(
            2 * FIXED_BYTES + id.len() + partitions_bytes(partitions) + LocalMarkers::work_bytes(count),
        )
    }

    fn lease(&self, bytes: usize) -> Option<Lease> {
        self.budget.try_lease(bytes as u64, Holder::new("transaction", 0)).ok()
    }

    /// Sends transaction markers once to each partition's leader, and returns the partitions that still need the marker.
    pub(super) async fn send_markers(
        &self,
        local: &LocalMarkers,
        markers: &Markers,
        coordinator_epoch: i32,
        is_retry: bool,
    ) -> Partitions {
        let mut sends = Vec::new();
        for (leader, partitions) in by_leader(&self.image.load_full(), &markers.partitions) {
            let part = BrokerMarker {
                marker: markers.marker,
                coordinator_epoch,
                partitions: Arc::new(partitions),
                is_retry,
            };
            sends.push(self.send_to(leader, local, part));
        }
        let remaining = join_all(sends).await;
        Partitions::of(remaining.iter().flat_map(|it| it.by_topic().iter().cloned()))
    }

    async fn send_to(&self, leader: i32, local: &LocalMarkers, part: BrokerMarker) -> Arc<Partitions> {
        let partitions = Arc::clone(&part.partitions);
        if leader == self.node_id {
            let mut writes = Vec::new();
            for (topic, index) in partitions.iter() {
                writes.push(MarkerWrite::new(topic, index, part.marker, part.coordinator_epoch));
            }
            local.write_all(&mut writes).await;
            let mut writes = writes.iter();
            return Arc::new(filter(&partitions, |_, _| {
                !writes.next().is_some_and(|it| is_settled(it.code))
            }));
        }
        let Some(lease) = self.lease(FIXED_BYTES + partitions_bytes(&partitions)).filter(|_| leader >= 0)
        else {
            return partitions;
        };
        let has_moved = |image: &MetadataImage| {
            partitions.iter().any(|(topic, index)| leader_of(image, topic, index) != Some(leader))
        };
        let Some((remaining, code)) = self.unless(has_moved, self.markers.send(leader, part, lease)).await
        else {
            return partitions;
        };
        if !code.is_ok()
            && !code.is_retriable()
            && let Some(suppressed) = self.telemetry.group_log.allow()
        {
            tracing::warn!(
                broker = leader,
                suppressed,
                "a transaction marker was rejected with {code}, will retry"
            );
        }
        Arc::new(remaining)
    }

    /// Asks the coordinator of the transactional id `id` whether the partition is in the producer's transaction. If `adds`
    /// is set, it asks the coordinator to add the partition instead.
    pub(super) async fn verify(
        &self,
        id: &str,
        producer: Producer,
        (topic, index): (&str, i32),
        adds: bool,
    ) -> Result<(), ErrorCode> {
        const UNAVAILABLE: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        let locate = |image: &MetadataImage| coordinator_of(image, TRANSACTION_STATE_TOPIC, id);
        let coordinator = locate(&self.image.load()).filter(|it| *it != self.node_id).ok_or(UNAVAILABLE)?;
        let lease = self.lease(FIXED_BYTES + 2 * (id.len() + topic.len())).ok_or(UNAVAILABLE)?;
        let addition = Addition { id: id.to_owned(), producer, topic: topic.to_owned(), index, adds };
        let outcome = self.additions.send(coordinator, addition, lease);
        match self.unless(|image| locate(image) != Some(coordinator), outcome).await.unwrap_or(UNAVAILABLE) {
            ErrorCode::NONE => Ok(()),
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
                if let Some(suppressed) = self.telemetry.group_log.allow() {
                    tracing::warn!(
                        coordinator,
                        suppressed,
                        "cannot verify transactions: this broker's principal needs ClusterAction on the cluster"
                    );
                }
                // As in Kafka, the producer gets INVALID_TXN_STATE, because its own permissions are not at fault.
                Err(ErrorCode::INVALID_TXN_STATE)
            }
            code => Err(code),
        }
    }

    /// Waits for the `outcome` of a request to another broker. Gives up if `has_moved` finds in newer metadata that the
    /// request went to the wrong broker.
    async fn unless<T>(
        &self,
        has_moved: impl Fn(&MetadataImage) -> bool,
        mut outcome: oneshot::Receiver<T>,
    ) -> Option<T> {
        loop {
            if let Ok(outcome) = tokio::time::timeout(CHECK_EVERY, &mut outcome).await {
                return outcome.ok();
            }
            if has_moved(&self.image.load()) {
                return None;
            }
        }
    }
}

/// The memory for two copies of a transaction's set of partitions, one of them with the topic names.
fn partitions_bytes(partitions: &Partitions) -> usize {
    partitions.by_topic().iter().map(|(topic, indexes)| 256 + topic.len() + 16 * indexes.len()).sum()
}

/// The id of a partition's leader: negative while it has none, and `None` if the partition does not exist.
fn leader_of(image: &MetadataImage, topic: &str, index: i32) -> Option<i32> {
    Some(image.topics().by_name(topic)?.partition(index)?.leader)
}

/// Partitions of deleted topics need no marker, and are left out.
fn by_leader(image: &MetadataImage, partitions: &Partitions) -> Vec<(i32, Partitions)> {
    let mut leaders = BTreeMap::<i32, Vec<(Arc<str>, Vec<i32>)>>::new();
    for (topic, index) in partitions.iter() {
        let Some(leader) = leader_of(image, topic, index) else { continue };
        let topics = leaders.entry(leader).or_default();
        match topics.last_mut().filter(|(last, _)| last == topic) {
            Some((_, indexes)) => indexes.push(index),
            None => topics.push((Arc::clone(topic), vec![index])),
        }
    }
    leaders.into_iter().map(|(leader, topics)| (leader, Partitions::of(topics))).collect()
}

/// Returns the partitions for which `keep` is true. `keep` is called in the order of `partitions`.
fn filter(partitions: &Partitions, mut keep: impl FnMut(&str, i32) -> bool) -> Partitions {
    let topics = partitions.by_topic().iter();
    Partitions::of(
        topics.map(|(topic, all)| {
            (Arc::clone(topic), all.iter().copied().filter(|it| keep(topic, *it)).collect())
        }),
    )
}

/// A transaction marker to be written to the partitions that one broker leads.
struct BrokerMarker {
    marker: Marker,
    coordinator_epoch: i32,
    partitions: Arc<Partitions>,
    is_retry: bool,
}

impl Item for BrokerMarker {
    type Request = WriteTxnMarkersRequest;
    /// The partitions that still need the transaction marker, and the first error code returned for them.
    type Outcome = (Partitions, ErrorCode);

    fn key(&self) -> impl Hash {
        self.marker.producer.id
    }

    fn is_retry(&self) -> bool {
        self.is_retry
    }

    fn would_stall_like(&self, overdue: &[Self]) -> bool {
        let mut named = overdue.iter().flat_map(|it| it.partitions.iter());
        named.all(|(topic, index)| self.partitions.contains(topic, index))
    }

    fn request(items: &[Self]) -> WriteTxnMarkersRequest {
        let topic = |(name, indexes): &(Arc<str>, Vec<i32>)| WritableTxnMarkerTopic {
            name: name.to_string(),
            partition_indexes: indexes.clone(),
            ..Default::default()
        };
        let marker = |it: &Self| WritableTxnMarker {
            producer_id: it.marker.producer.id,
            producer_epoch: it.marker.producer.epoch,
            transaction_result: it.marker.commit,
            topics: it.partitions.by_topic().iter().map(topic).collect(),
            coordinator_epoch: it.coordinator_epoch,
            transaction_version: if it.marker.bumps_epoch { 2 } else { 0 },
            ..Default::default()
        };
        WriteTxnMarkersRequest { markers: items.iter().map(marker).collect(), ..Default::default() }
    }

    fn outcome(&self, response: &WriteTxnMarkersResponse) -> Option<Self::Outcome> {
        let topics = &response.markers.iter().find(|it| it.producer_id == self.marker.producer.id)?.topics;
        let settled = Partitions::of(topics.iter().map(|topic| {
            let settled = topic.partitions.iter().filter(|it| is_settled(it.error_code));
            (topic.name.as_str().into(), settled.map(|it| it.partition_index).collect())
        }));
        let mut codes = topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
        let code = codes.find(|code| !is_settled(*code)).unwrap_or(ErrorCode::NONE);
        Some((filter(&self.partitions, |topic, index| !settled.contains(topic, index)), code))
    }
}

/// A partition to add to a transaction, or to verify as part of one (KIP-890).
struct Addition {
    id: String,
    producer: Producer,
    topic: String,
    index: i32,
    adds: bool,
}

impl Item for Addition {
    type Request = AddPartitionsToTxnRequest;
    type Outcome = ErrorCode;

    fn key(&self) -> impl Hash {
        &self.id
    }

    fn request(items: &[Self]) -> AddPartitionsToTxnRequest {
        let transaction = |it: &Self| AddPartitionsToTxnTransaction {
            transactional_id: it.id.clone(),
            producer_id: it.producer.id,
            producer_epoch: it.producer.epoch,
            verify_only: !it.adds,
            topics: vec![AddPartitionsToTxnTopic {
                name: it.topic.clone(),
                partitions: vec![it.index],
                ..Default::default()
            }],
            ..Default::default()
        };
        AddPartitionsToTxnRequest {
            transactions: items.iter().map(transaction).collect(),
            ..Default::default()
        }
    }

    fn outcome(&self, response: &AddPartitionsToTxnResponse) -> Option<ErrorCode> {
        if !response.error_code.is_ok() {
            return Some(response.error_code);
        }
        let result = response.results_by_transaction.iter().find(|it| it.transactional_id == self.id)?;
        let topic = result.topic_results.iter().find(|it| it.name == self.topic)?;
        Some(
            topic
                .results_by_partition
                .iter()
                .find(|it| it.partition_index == self.index)?
                .partition_error_code,
        )
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::{
        WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    };

    use super::*;

    #[test]
    fn a_partition_needs_its_marker_until_its_leader_confirms_it() {
        let marker = Marker { producer: Producer { id: 7, epoch: 1 }, commit: true, bumps_epoch: true };
        let partitions = Arc::new(Partitions::of([("t".into(), vec![0, 1, 2, 3])]));
        let item = BrokerMarker { marker, coordinator_epoch: 3, partitions, is_retry: false };
        let response = |producer_id| {
            let codes =
                [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::INVALID_PRODUCER_EPOCH];
            let result = |(partition_index, error_code)| WritableTxnMarkerPartitionResult {
                partition_index,
                error_code,
                ..Default::default()
            };
            let partitions = (0..).zip(codes).map(result).collect();
            let topics =
                vec![WritableTxnMarkerTopicResult { name: "t".to_owned(), partitions, ..Default::default() }];
            WriteTxnMarkersResponse {
                markers: vec![WritableTxnMarkerResult { producer_id, topics, ..Default::default() }],
                ..Default::default()
            }
        };
        // A partition still needs its marker if the broker does not know its topic, because that broker may only be behind,
        // or if the response omits it.
        let remaining = Partitions::of([("t".into(), vec![1, 3])]);
        assert_eq!(item.outcome(&response(7)), Some((remaining, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)));
        assert_eq!(item.outcome(&response(8)), None);
    }
}
