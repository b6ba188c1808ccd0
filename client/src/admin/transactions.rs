//! Lists transactions, as their coordinators and their partitions see them, and aborts one (KIP-664).

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use weir_protocol::messages::{
    DescribeProducersRequest, DescribeProducersRequestTopicRequest, DescribeTransactionsRequest, ErrorCode,
    ListTransactionsRequest, WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

use super::groups::ordered;
use super::outcomes::{all, in_order};
use super::{Admin, Broker, check, entry, indexes_by_topic};
use crate::cluster::Address;
use crate::{Error, Result, TopicPartition};

/// The most transactional ids or partitions in one request. It keeps the response well below `control.memory`.
const ITEMS_PER_REQUEST: usize = 500;
const DESCRIBING_PRODUCERS: &str = "describing the producers";
/// The states in which a transactional id has no partitions.
const IDLE_STATES: [&str; 4] = ["Empty", "CompleteCommit", "CompleteAbort", "Dead"];

/// A transactional id, as its coordinator sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The producer's `transactional.id`.
    pub transactional_id: String,
    /// The id of the broker that coordinates it.
    pub coordinator_id: i32,
    /// The id of its current producer.
    pub producer_id: i64,
    /// Kafka's name of its state, such as `Ongoing` or `CompleteCommit`.
    pub state: String,
    /// When its unfinished transaction began, in milliseconds since the epoch.
    pub start_time_ms: Option<i64>,
    /// The partitions to which the coordinator has yet to write a marker, without topics that the client may not describe.
    pub partitions: Vec<TopicPartition>,
}

/// A transaction that is open in a partition, as the partition's leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The partition in which the transaction is open.
    pub partition: TopicPartition,
    /// The offset of its first record. `read_committed` consumers stop there.
    pub start_offset: i64,
    /// The id of its producer.
    pub producer_id: i64,
    /// The epoch of its producer.
    pub producer_epoch: i16,
    /// The coordinator's epoch in the producer's last marker, if the partition has one.
    pub coordinator_epoch: Option<i32>,
    /// The timestamp of its last batch, in milliseconds since the epoch, or -1.
    pub last_timestamp_ms: i64,
}

impl Admin {
    /// The transactional ids that the client may describe, in order. An empty filter selects all. Needs Kafka 3.0 or newer.
    ///
    /// It fails rather than leave out the ids of an active broker.
    pub async fn list_transactions(
        &self,
        states: &[String],
        producer_ids: &[i64],
    ) -> Result<Vec<TransactionDescription>> {
        let request = &ListTransactionsRequest {
            state_filters: states.to_vec(),
            producer_id_filters: producer_ids.to_vec(),
            ..Default::default()
        };
        let attempt = || async {
            let cluster = self.load_cluster().await?;
            try_join_all(cluster.brokers.iter().map(|broker| self.list_transactions_at(broker, request)))
                .await
        };
        // An id whose coordinator is moving may be listed twice.
        let found: BTreeMap<_, _> =
            self.retry("listing transactions", attempt).await?.into_iter().flatten().collect();
        Ok(found.into_values().collect())
    }

    async fn list_transactions_at(
        &self,
        broker: &Broker,
        request: &ListTransactionsRequest,
    ) -> Result<BTreeMap<String, TransactionDescription>> {
        let (address, context) =
            (broker.address(), format!("listing the transactions of broker {}", broker.id));
        let response = self.cluster.call(&address, |_| request).await?;
        check(&context, response.error_code, None)?;
        if let Some(state) = response.unknown_state_filters.first() {
            return Err(Error::Usage(format!("broker {} knows no transaction state {state:?}", broker.id)));
        }
        let (mut found, mut unfinished) = (BTreeMap::new(), Vec::new());
        for listed in response.transaction_states {
            if !IDLE_STATES.contains(&&*listed.transaction_state) {
                unfinished.push(listed.transactional_id.clone());
            }
            let description = TransactionDescription {
                transactional_id: listed.transactional_id.clone(),
                coordinator_id: broker.id,
                producer_id: listed.producer_id,
                state: listed.transaction_state,
                start_time_ms: None,
                partitions: Vec::new(),
            };
            found.insert(listed.transactional_id, description);
        }
        for ids in unfinished.chunks(ITEMS_PER_REQUEST) {
            let request =
                DescribeTransactionsRequest { transactional_ids: ids.to_vec(), ..Default::default() };
            let states = self.cluster.call(&address, |_| request).await?.transaction_states;
            let mut states =
                BTreeMap::from_iter(states.into_iter().map(|it| (it.transactional_id.clone(), it)));
            for id in ids {
                // Without its partitions, a live transaction would look hanging.
                let described = entry(&format!("describing the transaction of {id:?}"), states.remove(id))?;
                if described.error_code == ErrorCode::TRANSACTIONAL_ID_NOT_FOUND {
                    found.remove(&described.transactional_id);
                } else if let Some(it) = found.get_mut(&described.transactional_id) {
                    check(&context, described.error_code, None)?;
                    it.state = described.transaction_state;
                    it.start_time_ms = Some(described.transaction_start_time_ms)
                        .filter(|ms| *ms >= 0 && !IDLE_STATES.contains(&&*it.state));
                    it.partitions = ordered(described.topics.into_iter().map(|it| (it.topic, it.partitions)));
                }
            }
        }
        Ok(found)
    }

    /// The transactions that are open in these partitions, ordered by partition and offset. Needs Kafka 3.0 or newer, and
    /// Read on the topics.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` if a partition does not exist.
    pub async fn list_open_transactions(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<OpenTransaction>> {
        let mut found = Vec::new();
        for chunk in partitions.chunks(ITEMS_PER_REQUEST) {
            let at_leader = |leader, partitions, _| self.list_open_transactions_at(leader, partitions);
            found.extend(
                all(self.at_leaders(DESCRIBING_PRODUCERS, chunk, at_leader).await?)?.into_values().flatten(),
            );
        }
        found.sort_by(|a, b| (&a.partition, a.start_offset).cmp(&(&b.partition, b.start_offset)));
        Ok(found)
    }

    async fn list_open_transactions_at(
        &self,
        leader: Address,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<Result<Vec<OpenTransaction>>>> {
        let topic = |(name, partition_indexes)| DescribeProducersRequestTopicRequest {
            name,
            partition_indexes,
            ..Default::default()
        };
        let request = DescribeProducersRequest {
            topics: indexes_by_topic(&partitions).map(topic).collect(),
            ..Default::default()
        };
        let topics = self.cluster.call(&leader, |_| request).await?.topics;
        let entries = topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it)));
        Ok(in_order(DESCRIBING_PRODUCERS, &partitions, entries, |context, partition, result| {
            check(context, result.error_code, result.error_message.clone())?;
            let open = result.active_producers.iter().filter(|it| it.current_txn_start_offset >= 0);
            Ok(Vec::from_iter(open.map(|it| OpenTransaction {
                partition: partition.clone(),
                start_offset: it.current_txn_start_offset,
                producer_id: it.producer_id,
                // Only this API sends the epoch as 32 bits.
                producer_epoch: it.producer_epoch as i16,
                coordinator_epoch: (it.coordinator_epoch >= 0).then_some(it.coordinator_epoch),
                last_timestamp_ms: it.last_timestamp,
            })))
        }))
    }

    /// Writes an abort marker for a hanging transaction to its partition. Needs Alter on the cluster (ClusterAction before
    /// Kafka 3.8).
    ///
    /// The coordinator does not learn of the marker. If it still has the transaction and commits it, only the records of
    /// the other partitions become visible.
    pub async fn abort_transaction(&self, transaction: &OpenTransaction) -> Result<()> {
        let OpenTransaction { partition, start_offset, .. } = transaction;
        let operation = &format!("aborting the transaction at offset {start_offset}");
        let marker = WritableTxnMarker {
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            transaction_result: false,
            topics: vec![WritableTxnMarkerTopic {
                name: partition.topic.to_string(),
                partition_indexes: vec![partition.partition],
                ..Default::default()
            }],
            // The epoch 0 fences no coordinator.
            coordinator_epoch: transaction.coordinator_epoch.unwrap_or(0),
            ..Default::default()
        };
        let request = &WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
        let at_leader = |leader: Address, partitions: Vec<TopicPartition>, _| async move {
            let markers = self.cluster.call(&leader, |_| request).await?.markers;
            let entries = (markers.iter().flat_map(|marker| &marker.topics)).flat_map(|topic| {
                topic.partitions.iter().map(|it| (&topic.name, it.partition_index, it.error_code))
            });
            Ok(in_order(operation, &partitions, entries, |context, _, code| check(context, *code, None)))
        };
        all(self.at_leaders(operation, std::slice::from_ref(partition), at_leader).await?).map(drop)
    }
}
