//! Describes the cluster's brokers and finds its controller.

use std::collections::BTreeSet;

use weir_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeLogDirsRequest, ErrorCode,
};

use super::{Admin, ConfigResource, check, entry};
use crate::cluster::{Address, address_of};
use crate::{Error, Result};

/// A cluster and its active brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterDescription {
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The broker that accepts requests for the controller. A KRaft cluster names an arbitrary broker, which forwards them.
    pub controller_id: Option<i32>,
    /// The active brokers, ordered by id.
    pub brokers: Vec<Broker>,
}

/// An active broker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broker {
    /// The broker's `node.id`.
    pub id: i32,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: i32,
    /// The broker's `broker.rack`.
    pub rack: Option<String>,
}

/// The anonymous memory of a weir broker, without its child processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerMemory {
    /// The broker's `memory.budget.bytes`.
    pub budget_bytes: u64,
    /// The memory that the broker uses now. Older brokers do not report it.
    pub used_bytes: Option<u64>,
    /// The most memory that the broker has used.
    pub peak_bytes: Option<u64>,
}

impl Broker {
    pub(super) fn address(&self) -> Address {
        address_of(&self.host, self.port)
    }
}

impl ClusterDescription {
    pub(super) fn broker(&self, id: i32) -> Option<&Broker> {
        self.brokers.iter().find(|broker| broker.id == id)
    }
}

impl Admin {
    /// The cluster's id, controller and active brokers.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription> {
        self.retry("describing the cluster", || self.load_cluster()).await
    }

    /// Asks an active broker for its memory; `None` if it is not weir. Needs DescribeConfigs on the cluster.
    pub async fn describe_broker_memory(&self, id: i32) -> Result<Option<BrokerMemory>> {
        const OPERATION: &str = "describing a broker's memory";
        const NAMES: [&str; 3] = ["memory.budget.bytes", "memory.used.bytes", "memory.peak.bytes"];
        let (resource_type, resource_name) = ConfigResource::Broker(id).type_and_name();
        let configuration_keys = Some(NAMES.map(str::to_owned).into());
        let resource = DescribeConfigsResource {
            resource_type,
            resource_name,
            configuration_keys,
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let response = self.retry(OPERATION, || self.call_broker(Some(id), &request)).await?;
        let result = entry(OPERATION, response.results)?;
        check(OPERATION, result.error_code, result.error_message)?;
        // A Kafka broker also lists unknown properties from its file, but without values, so only a value identifies a weir
        // broker.
        let [budget_bytes, used_bytes, peak_bytes] =
            NAMES.map(|name| result.configs.iter().find(|it| it.name == name)?.value.as_ref()?.parse().ok());
        Ok(budget_bytes.map(|budget_bytes| BrokerMemory { budget_bytes, used_bytes, peak_bytes }))
    }

    /// The topics of which an active broker has a replica. Needs Describe on the cluster, but not on the topics.
    pub async fn list_broker_topics(&self, id: i32) -> Result<BTreeSet<String>> {
        const OPERATION: &str = "describing a broker's log directories";
        let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
        let response = self.retry(OPERATION, || self.call_broker(Some(id), &request)).await?;
        check(OPERATION, response.error_code, None)?;
        Ok(response.results.into_iter().flat_map(|dir| dir.topics).map(|topic| topic.name).collect())
    }

    pub(super) async fn load_cluster(&self) -> Result<ClusterDescription> {
        let response = self.metadata(Some(&[])).await?;
        let mut brokers: Vec<_> = (response.brokers.into_iter())
            .map(|broker| Broker {
                id: broker.node_id,
                host: broker.host,
                port: broker.port,
                rack: broker.rack,
            })
            .collect();
        brokers.sort_by_key(|broker| broker.id);
        let controller_id = (response.controller_id >= 0).then_some(response.controller_id);
        Ok(ClusterDescription { cluster_id: response.cluster_id, controller_id, brokers })
    }

    /// Runs `attempt` against the current controller, with retries. In a ZooKeeper cluster, only the controller can change
    /// topics.
    pub(super) async fn at_controller<T, F: Future<Output = Result<T>>>(
        &self,
        operation: &str,
        attempt: impl Fn(Broker) -> F,
    ) -> Result<T> {
        // After REQUEST_TIMED_OUT the change is still in progress, and a retry would report a conflict with it.
        let final_codes = [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::REQUEST_TIMED_OUT];
        self.retry_unless(&final_codes, operation, || async {
            let cluster = self.load_cluster().await?;
            let Some(controller) = cluster.controller_id.and_then(|id| cluster.broker(id)) else {
                let message = Some("the cluster has no controller".to_owned());
                return Err(Error::broker(operation, ErrorCode::NOT_CONTROLLER, message));
            };
            attempt(controller.clone()).await
        })
        .await
    }

    /// How long a broker may work on a request, so that its response arrives within `request.timeout.ms`.
    pub(super) fn broker_timeout_ms(&self) -> i32 {
        (crate::config::millis(self.cluster.config().request_timeout) / 10 * 9).max(1)
    }
}
