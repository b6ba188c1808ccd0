//! Topics that the broker creates by itself: on demand for a metadata request, and its coordinators' topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_budget::Holder;
use weir_metadata::controller::{Controller, ControllerResult, MutationQuota};
use weir_metadata::properties::{BrokerConfig, keys, tiering};
use weir_net::ConnectionState;
use weir_protocol::messages::k19_create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::Reader;

use super::forwarder::{Client, ForwardError, Forwarder};
use super::random_uuid;
use crate::cluster::quorum::{ControllerError, ControllerHandle};
use crate::coordinators::groups::OFFSETS_TOPIC;
use crate::coordinators::share::SHARE_STATE_TOPIC;
use crate::coordinators::transactions::TRANSACTION_STATE_TOPIC;
use crate::net::peer::PeerError;
use crate::telemetry::Telemetry;
use crate::telemetry::audit::Caller;

/// The memory for the task that creates topics in a cluster.
const TASK_BYTES: usize = 4096;
/// The memory for one topic that is being auto-created in a cluster: in the set of pending names, the CreateTopics request
/// and its envelope.
const TOPIC_BYTES: usize = 1536;
/// The version of CreateTopics that every controller has.
const VERSION: i16 = 7;

/// How a broker reaches the active controller.
#[derive(Clone, Copy)]
pub(crate) enum ControllerRoute<'a> {
    /// A standalone server runs the controller in its own process.
    Local(&'a ControllerHandle),
    Forwarded(&'a Arc<Forwarder>),
}

/// Creates topics through the controller.
pub(crate) struct TopicCreator<'a> {
    pub(crate) controller: ControllerRoute<'a>,
    pub(crate) config: &'a ArcSwap<BrokerConfig>,
    pub(crate) telemetry: &'a Arc<Telemetry>,
    pub(crate) quota: Option<Arc<dyn MutationQuota + Send>>,
    /// The client on whose behalf topics are created. If `None`, the controller authorizes the broker itself.
    pub(crate) client: Option<Client>,
    /// The client that a standalone server logs as having created the topics.
    pub(crate) caller: Option<Caller>,
}

impl TopicCreator<'_> {
    fn is_member(&self) -> bool {
        matches!(self.controller, ControllerRoute::Forwarded(_))
    }

    /// Returns this topic creator with the new partitions counted against a client's mutation `quota`.
    pub(crate) fn limited_by(self, quota: Arc<dyn MutationQuota + Send>) -> Self {
        TopicCreator { quota: Some(quota), ..self }
    }

    /// Returns this topic creator acting on behalf of a client. In a cluster, the controller then authorizes that client.
    pub(crate) fn on_behalf_of(self, connection: &ConnectionState, client_id: &str) -> Self {
        let client = self.is_member().then(|| Client::new(connection, client_id));
        TopicCreator { client, caller: Some(Caller::of(connection)), ..self }
    }

    /// Creates topics with the broker's defaults, or with its own settings for a coordinator's internal topic. Failures are
    /// logged. `held` covers the memory for the creation, unless that is small. A cluster member only begins the creation,
    /// as Kafka does.
    pub(crate) async fn create_topics_on_demand(
        &self,
        names: BTreeSet<String>,
        held: impl Clone + Send + 'static,
    ) {
        self.create_topics(names.into_iter().map(|name| self.on_demand(name)).collect(), held).await;
    }

    /// As [`TopicCreator::create_topics_on_demand`], for topics whose settings the caller has chosen.
    pub(crate) async fn create_topics(&self, topics: Vec<CreatableTopic>, held: impl Clone + Send + 'static) {
        let controller = match self.controller {
            ControllerRoute::Local(controller) => controller.on_behalf_of(self.caller.clone()),
            ControllerRoute::Forwarded(forwarder) => return self.begin_creation(forwarder, topics),
        };
        let request = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
        match create_locally(&controller, self.quota.clone(), request, held.clone()).await {
            Ok(response) => log_results(self.telemetry, &response),
            Err(error) => tracing::warn!("cannot auto-create topics: {error}"),
        }
    }

    /// Starts creating topics in the background. Without memory it does nothing, because clients keep asking for a
    /// missing topic.
    fn begin_creation(&self, forwarder: &Arc<Forwarder>, mut topics: Vec<CreatableTopic>) {
        let mut creating = forwarder.creating.lock();
        topics.retain(|topic| !creating.contains(&topic.name));
        let configs = topics.iter().flat_map(|topic| &topic.configs);
        let config_bytes: usize = configs
            .map(|it| 2 * (size_of_val(it) + it.name.len() + it.value.as_ref().map_or(0, String::len)))
            .sum();
        let bytes = TASK_BYTES
            + topics.len() * TOPIC_BYTES
            + config_bytes
            + self.client.as_ref().map_or(0, Client::envelope_bytes);
        let lease = forwarder.waiting.try_lease(bytes as u64, Holder::new("topic creation", 0));
        let (false, Ok(lease)) = (topics.is_empty(), lease) else { return };
        creating.extend(topics.iter().map(|topic| topic.name.clone()));
        drop(creating);
        let timeout_ms = i32::try_from(forwarder.timeout.as_millis()).unwrap_or(i32::MAX);
        let request = CreateTopicsRequest { topics, timeout_ms, ..CreateTopicsRequest::default() };
        let (forwarder, client, telemetry) =
            (Arc::clone(forwarder), self.client.clone(), Arc::clone(self.telemetry));
        tokio::spawn(async move {
            if let Err(error) = create_remotely(&forwarder, client, &request, &telemetry).await
                && let Some(suppressed) = telemetry.client_log.allow()
            {
                tracing::warn!(suppressed, "cannot auto-create topics: {error}");
            }
            let mut creating = forwarder.creating.lock();
            for topic in request.topics {
                creating.remove(&topic.name);
            }
            drop(lease);
        });
    }

    fn on_demand(&self, name: String) -> CreatableTopic {
        let (config, is_member) = (self.config.load(), self.is_member());
        // A cluster's controller has its own defaults, which apply where the broker's properties are silent.
        let is_set = |property: &str| is_member && config.written().get(property).is_some();
        let broker_default = CreatableTopic {
            name,
            num_partitions: if is_set(keys::NUM_PARTITIONS.name) {
                config.get(keys::NUM_PARTITIONS)
            } else {
                -1
            },
            replication_factor: match is_set(keys::DEFAULT_REPLICATION_FACTOR.name) {
                true => config.default_replication_factor(),
                false => -1,
            },
            ..CreatableTopic::default()
        };
        let setting = |name: &str, value: String| CreatableTopicConfig {
            name: name.to_string(),
            value: Some(value),
            ..CreatableTopicConfig::default()
        };
        if tiering::is_protected(&config, &broker_default.name) {
            let prefix =
                config.get(keys::REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX) + "remote.log.metadata.topic.";
            let written = |name: &str, default: &'static str| match is_member {
                true => {
                    config.written().get(&format!("{prefix}{name}")).map_or(default, |it| it.value.trim())
                }
                false => "1",
            };
            let settings = [
                ("cleanup.policy", "delete"),
                ("retention.ms", if is_member { written("retention.ms", "-1") } else { "-1" }),
                ("retention.bytes", "-1"),
                // Use small segments, because this topic's obsolete records are deleted a whole segment at a time.
                ("segment.bytes", "16777216"),
            ];
            return CreatableTopic {
                num_partitions: tiering::metadata_partitions(&config),
                // A replication factor that is not a number is sent as 0, so that the controller refuses it.
                replication_factor: written("replication.factor", "3").parse().unwrap_or(0),
                configs: (settings.into_iter())
                    .chain(is_member.then(|| ("min.insync.replicas", written("min.isr", "2"))))
                    .map(|(name, value)| setting(name, value.to_string()))
                    .collect(),
                ..broker_default
            };
        }
        if broker_default.name == SHARE_STATE_TOPIC {
            let in_cluster = |key| if is_member { config.get(key) } else { 1 };
            return CreatableTopic {
                num_partitions: config.get(keys::SHARE_STATE_NUM_PARTITIONS),
                replication_factor: in_cluster(keys::SHARE_STATE_REPLICATION_FACTOR),
                configs: vec![
                    setting("cleanup.policy", "delete".to_string()),
                    setting("compression.type", "producer".to_string()),
                    setting("segment.bytes", config.get(keys::SHARE_STATE_SEGMENT_BYTES).to_string()),
                    setting("min.insync.replicas", in_cluster(keys::SHARE_STATE_MIN_ISR).to_string()),
                    setting("retention.ms", "-1".to_string()),
                    setting("retention.bytes", "-1".to_string()),
                ],
                ..broker_default
            };
        }
        let (partitions, replicas, segment_bytes, compression) = match broker_default.name.as_str() {
            OFFSETS_TOPIC => (
                keys::OFFSETS_TOPIC_NUM_PARTITIONS,
                keys::OFFSETS_TOPIC_REPLICATION_FACTOR,
                keys::OFFSETS_TOPIC_SEGMENT_BYTES,
                "producer",
            ),
            TRANSACTION_STATE_TOPIC => (
                keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS,
                keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR,
                keys::TRANSACTION_STATE_LOG_SEGMENT_BYTES,
                "uncompressed",
            ),
            _ => return broker_default,
        };
        let mut configs = vec![
            setting("cleanup.policy", "compact".to_string()),
            setting("compression.type", compression.to_string()),
            setting("segment.bytes", config.get(segment_bytes).to_string()),
        ];
        if is_member && broker_default.name == TRANSACTION_STATE_TOPIC {
            configs.push(setting(
                "min.insync.replicas",
                config.get(keys::TRANSACTION_STATE_LOG_MIN_ISR).to_string(),
            ));
            configs.push(setting("unclean.leader.election.enable", "false".to_string()));
        }
        CreatableTopic {
            num_partitions: config.get(partitions),
            // A standalone server uses replication factor 1 whatever is configured. Startup has already warned about that.
            replication_factor: if is_member { config.get(replicas) } else { 1 },
            configs,
            ..broker_default
        }
    }
}

/// Runs a CreateTopics request on the controller in this process; the topics exist once it returns. `held` covers the memory
/// of the request and of the response, and is dropped when the controller is done.
pub(crate) async fn create_locally(
    controller: &ControllerHandle,
    quota: Option<Arc<dyn MutationQuota + Send>>,
    request: CreateTopicsRequest,
    held: impl Send + 'static,
) -> Result<CreateTopicsResponse, ControllerError> {
    let create = move |controller: Controller<'_>| -> ControllerResult<CreateTopicsResponse> {
        let controller = quota.as_deref().map_or(controller, |quota| controller.with_mutation_quota(quota));
        controller.create_topics(&request, &mut random_uuid)
    };
    controller.run_holding(held, create).await
}

async fn create_remotely(
    forwarder: &Forwarder,
    client: Option<Client>,
    request: &CreateTopicsRequest,
    telemetry: &Telemetry,
) -> Result<(), ForwardError> {
    let Some(client) = client else {
        log_results(telemetry, &forwarder.channel.call(request, forwarder.timeout).await?.body);
        return Ok(());
    };
    let api = (ApiKey::CreateTopics, VERSION);
    let envelope = client.envelope(api, 0, |out| request.encode(out, VERSION));
    let envelope = envelope.map_err(|error| PeerError::Protocol(error.to_string()))?;
    let mut response = forwarder.forward(api, &envelope).await?;
    // A CreateTopics response lists all configs of each topic, which take memory when decoded.
    let decoded_bytes = 8 * response.len() + TOPIC_BYTES;
    response.lease.try_grow(decoded_bytes as u64).map_err(PeerError::from)?;
    let decoded = CreateTopicsResponse::decode(&mut Reader::new(&response, decoded_bytes), VERSION);
    log_results(telemetry, &decoded.map_err(|_| ForwardError::Malformed)?);
    Ok(())
}

fn log_results(telemetry: &Telemetry, response: &CreateTopicsResponse) {
    for topic in &response.topics {
        match topic.error_code {
            ErrorCode::NONE => tracing::info!(topic = topic.name, "topic auto-created"),
            ErrorCode::TOPIC_ALREADY_EXISTS => {}
            // If the topic was refused because a limit was reached, a separate log line reports that limit.
            code => {
                if let Some(suppressed) = telemetry.client_log.allow() {
                    let why = topic.error_message.as_deref().unwrap_or_default();
                    tracing::warn!(
                        topic = topic.name,
                        ?code,
                        suppressed,
                        "cannot auto-create a topic: {why}"
                    );
                }
            }
        }
    }
}
