//! The offsets and sizes that a description shows if the brokers report them soon. A description must also work on a broken
//! cluster and without the permission to read sizes, so a figure that is missing is only a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weir_client::{Admin, ErrorCode, OffsetSpec, TopicPartition};

use super::connection::warn;
use super::offsets::lookup;

/// How long a broker may take, unless `--timeout` is given.
const TIMEOUT: Duration = Duration::from_secs(5);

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
            Ok(Err(weir_client::Error::Timeout { .. })) | Err(_) => {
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
