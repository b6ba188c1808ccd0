//! The offsets, sizes and moves that a description shows if the brokers report them soon. A description must also work on a broken
//! cluster and without the permission to read sizes, so a figure that is missing is only a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_client::{
    Admin, Error, ErrorCode, OffsetSpec, PartitionDescription, Reassignment, TopicDescription, TopicPartition,
};

use super::connection::warn;
use super::offsets::lookup;

/// How long a broker may take, unless `--timeout` is given.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The reassignments that are in progress.
#[derive(Default)]
pub(super) struct Moves(BTreeMap<TopicPartition, Reassignment>);

impl Moves {
    /// The number of a partition's replicas, without those that are being added (KIP-352).
    pub(super) fn replication_factor(&self, topic: &str, partition: &PartitionDescription) -> usize {
        let moving = self.0.get(&TopicPartition::new(topic, partition.partition));
        // The broker's metadata may be older or newer than the controller's list.
        let moving = moving.filter(|it| it.replicas.len() == partition.replicas.len());
        moving.map_or(partition.replicas.len(), |it| it.replicas.len().saturating_sub(it.adding.len()))
    }
}

/// Asks brokers for figures. Each of its results lacks the partitions whose figure is unknown.
pub(super) struct Figures<'a> {
    admin: &'a Admin,
    timeout: Duration,
    /// The brokers that have not responded. They are not asked again, so each delays the command only once.
    silent: BTreeSet<i32>,
    are_sizes_denied: bool,
}

impl<'a> Figures<'a> {
    pub(super) fn new(admin: &'a Admin, timeout: Option<Duration>) -> Self {
        Self { admin, timeout: timeout.unwrap_or(TIMEOUT), silent: BTreeSet::new(), are_sizes_denied: false }
    }

    /// The offsets of partitions that `leader` leads.
    pub(super) async fn offsets(
        &mut self,
        leader: i32,
        partitions: &[TopicPartition],
        spec: OffsetSpec,
    ) -> BTreeMap<TopicPartition, i64> {
        self.ask(leader, "offsets", lookup(self.admin, partitions, spec)).await
    }

    /// The sizes of a broker's replicas, in bytes.
    pub(super) async fn sizes(
        &mut self,
        broker: i32,
        partitions: &[TopicPartition],
    ) -> BTreeMap<TopicPartition, u64> {
        if self.are_sizes_denied {
            return BTreeMap::new();
        }
        self.ask(broker, "sizes", self.admin.describe_replica_sizes(broker, partitions)).await
    }

    /// The moves of `topics`. Without them, a replica that is being added counts as out of sync, as it does in Kafka's tool.
    pub(super) async fn moves(&self, topics: &[TopicDescription]) -> Moves {
        // A move ends when its replicas are in sync, so a healthy cluster needs no request to the controller.
        if topics.iter().flat_map(|topic| &topic.partitions).all(|it| it.isr.len() >= it.replicas.len()) {
            return Moves::default();
        }
        let cause = match tokio::time::timeout(self.timeout, self.admin.list_reassignments()).await {
            Ok(Ok(moves)) => return Moves(moves),
            Ok(Err(Error::Unsupported(_))) => return Moves::default(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the controller has not listed the reassignments in time".to_owned(),
        };
        warn(&format!("replicas that are being added may count as out of sync: {cause}"));
        Moves::default()
    }

    async fn ask<T: Default>(
        &mut self,
        broker: i32,
        what: &str,
        call: impl Future<Output = weir_client::Result<T>>,
    ) -> T {
        if self.silent.contains(&broker) {
            return T::default();
        }
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(figures)) => return figures,
            Ok(Err(error)) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                self.are_sizes_denied = true;
                warn("sizes are not shown, because they need Describe on the cluster");
            }
            Ok(Err(Error::Timeout { .. })) | Err(_) => {
                self.silent.insert(broker);
                warn(&format!(
                    "broker {broker} has not reported {what} in time, so its figures are not shown"
                ));
            }
            Ok(Err(error)) => warn(&format!("some {what} of broker {broker} are not shown: {error}")),
        }
        T::default()
    }
}
