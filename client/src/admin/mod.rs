//! The admin client, and how its calls reach the controller, a coordinator or any broker.

mod acls;
mod brokers;
mod configs;
mod features;
mod groups;
mod offsets;
mod outcomes;
mod permissions;
mod quorum;
mod quotas;
mod records;
mod replicas;
mod topics;
mod transactions;
mod typed_groups;
mod users;

use weir_protocol::messages::{ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponse};

pub use self::acls::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
pub use self::brokers::{Broker, BrokerMemory, ClusterDescription};
pub use self::configs::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ConfigSynonym, Configs};
pub use self::features::Feature;
pub use self::groups::{GroupDescription, GroupListing, MemberDescription};
pub use self::quorum::{Quorum, Voter};
pub use self::quotas::QuotaEntity;
pub use self::records::SeenLog;
pub use self::replicas::Reassignment;
pub use self::topics::{NewPartitions, NewTopic, PartitionDescription, TopicDescription};
pub use self::transactions::{OpenTransaction, TransactionDescription};
pub use self::users::{ScramCredentials, ScramMechanism, ScramPassword};
use crate::cluster::{Cluster, address_of, retry};
use crate::partition::by_topic;
use crate::{ClientConfig, Error, Result, TopicPartition};

/// Manages topics, replicas, configs, groups, offsets, transactions, ACLs and quotas. Clones share their connections, and
/// calls may run concurrently.
///
/// Each step of a call is retried for up to `default.api.timeout.ms` while brokers are unreachable or the controller, a
/// leader or a coordinator moves. A topic or group that does not exist is an error at once; [`Error::code`] identifies it.
///
/// A change whose call is cancelled or times out may still take effect. If a response is lost, the retry may report the
/// result of the first attempt as an error, such as `TOPIC_ALREADY_EXISTS`.
///
/// ```no_run
/// # async fn example() -> weir_client::Result<()> {
/// use weir_client::{Admin, ClientConfig, NewTopic};
///
/// let admin = Admin::connect(ClientConfig::new("localhost:9092")).await?;
/// admin.create_topic(NewTopic::new("orders").partitions(3).config("retention.ms", "86400000")).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Admin {
    cluster: Cluster,
}

impl Admin {
    /// Connects to the cluster.
    ///
    /// # Errors
    /// An invalid configuration, or no bootstrap server responds. Each server is tried once.
    pub async fn connect(config: ClientConfig) -> Result<Self> {
        Ok(Self { cluster: Cluster::connect(config).await? })
    }

    /// Like [`connect`](Self::connect), but makes no request, so it succeeds while the cluster is down. The first call connects.
    ///
    /// # Errors
    /// An invalid configuration.
    pub fn connect_lazy(config: ClientConfig) -> Result<Self> {
        Ok(Self { cluster: Cluster::new(config)? })
    }

    /// Sends the next calls to another broker, in case the present one has old metadata. Not part of the stable API.
    #[doc(hidden)]
    pub fn ask_another_broker(&self) {
        self.cluster.doubt_metadata();
    }

    /// Retries `attempt` on retriable errors. A missing topic is not retried, although a consumer or producer would wait for
    /// it.
    async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        operation: &str,
        attempt: impl FnMut() -> F,
    ) -> Result<T> {
        self.retry_unless(&[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION], operation, attempt).await
    }

    async fn retry_unless<T, F: Future<Output = Result<T>>>(
        &self,
        final_codes: &[ErrorCode],
        operation: &str,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T> {
        let attempt = || {
            let outcome = attempt();
            async move {
                match outcome.await {
                    Err(error) if error.code().is_some_and(|code| final_codes.contains(&code)) => {
                        Ok(Err(error))
                    }
                    outcome => outcome.map(Ok),
                }
            }
        };
        retry(&self.cluster, operation, attempt).await?
    }

    /// Requests the metadata of `topics`, or of all topics if it is `None`. The topics in the response are not cached.
    async fn metadata(&self, topics: Option<&[&str]>) -> Result<MetadataResponse> {
        let response = self.cluster.call_any(|_| metadata_request(topics)).await?;
        let known = self.cluster.metadata();
        let is_current = !response.brokers.is_empty()
            && response.brokers.len() == known.brokers.len()
            && (response.brokers.iter()).all(|broker| {
                known.brokers.get(&broker.node_id) == Some(&address_of(&broker.host, broker.port))
            });
        if !is_current {
            self.cluster.refresh(&[], false).await?;
        }
        Ok(response)
    }
}

fn metadata_request(topics: Option<&[&str]>) -> MetadataRequest {
    let topic = |name: &&str| MetadataRequestTopic { name: Some((*name).to_owned()), ..Default::default() };
    let topics = topics.map(|names| names.iter().map(topic).collect());
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

/// The name of each topic with the indexes of its partitions, as requests list them.
fn indexes_by_topic(partitions: &[TopicPartition]) -> impl Iterator<Item = (String, Vec<i32>)> {
    by_topic(partitions.iter().map(|it| (it.topic.clone(), it.partition))).into_iter()
}

/// Turns an error code and the broker's explanation into a result.
fn check(context: &str, code: ErrorCode, message: Option<String>) -> Result<()> {
    if code.is_ok() { Ok(()) } else { Err(Error::broker(context, code, message)) }
}

/// Returns a response's entry for the requested item, or an error if the broker left it out.
fn entry<T>(context: &str, entries: impl IntoIterator<Item = T>) -> Result<T> {
    entries.into_iter().next().ok_or_else(|| {
        Error::broker(
            context,
            ErrorCode::UNKNOWN_SERVER_ERROR,
            Some("the response has no result for it".to_owned()),
        )
    })
}
