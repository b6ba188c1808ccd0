//! Topics that the broker creates by itself: on demand of a metadata request, and its coordinators' topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_metadata::controller::{Controller, ControllerResult, MutationQuota};
use weir_metadata::properties::{BrokerConfig, keys, tiering};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k19_create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};

use super::random_uuid;
use crate::cluster::quorum::{ControllerError, ControllerHandle};
use crate::coordinators::groups::OFFSETS_TOPIC;
use crate::coordinators::transactions::TRANSACTION_STATE_TOPIC;
use crate::telemetry::Telemetry;

/// Creates topics through the controller.
pub(crate) struct TopicCreator<'a> {
    pub(crate) controller: &'a ControllerHandle,
    pub(crate) config: &'a ArcSwap<BrokerConfig>,
    pub(crate) telemetry: &'a Telemetry,
    pub(crate) quota: Option<Arc<dyn MutationQuota + Send>>,
}

impl TopicCreator<'_> {
    /// The same creator for a client, whose new partitions count against `quota`.
    pub(crate) fn limited_by(self, quota: Arc<dyn MutationQuota + Send>) -> Self {
        TopicCreator { quota: Some(quota), ..self }
    }

    /// Creates the topics with the broker's defaults; a coordinator's topic with its own settings. What fails is logged.
    /// `held` covers their memory, if it is not small.
    pub(crate) async fn create_topics_on_demand(
        &self,
        names: BTreeSet<String>,
        held: impl Clone + Send + 'static,
    ) {
        let topics = names.into_iter().map(|name| self.on_demand(name)).collect();
        let request = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
        match self.create_topics(request, held.clone()).await {
            Ok(response) => {
                for topic in response.topics {
                    match topic.error_code {
                        ErrorCode::NONE => tracing::info!(topic = topic.name, "created on demand"),
                        ErrorCode::TOPIC_ALREADY_EXISTS => {}
                        // The limit behind it, if there is one, has its own line.
                        code => {
                            if let Some(unsaid) = self.telemetry.client_log.allow() {
                                let why = topic.error_message.unwrap_or_default();
                                tracing::warn!(
                                    topic = topic.name,
                                    ?code,
                                    unsaid,
                                    "cannot create a topic on demand: {why}"
                                );
                            }
                        }
                    }
                }
            }
            Err(error) => tracing::warn!("cannot create topics on demand: {error}"),
        }
    }

    fn on_demand(&self, name: String) -> CreatableTopic {
        let config = self.config.load();
        let broker_default =
            CreatableTopic { name, num_partitions: -1, replication_factor: -1, ..CreatableTopic::default() };
        let setting = |name: &str, value: String| CreatableTopicConfig {
            name: name.to_string(),
            value: Some(value),
            ..CreatableTopicConfig::default()
        };
        if tiering::is_protected(&config, &broker_default.name) {
            let settings = [
                ("cleanup.policy", "delete"),
                ("retention.ms", "-1"),
                ("retention.bytes", "-1"),
                // Records that are no longer needed are deleted by the segment.
                ("segment.bytes", "16777216"),
            ];
            return CreatableTopic {
                num_partitions: tiering::metadata_partitions(&config),
                configs: settings.map(|(name, value)| setting(name, value.to_string())).into(),
                ..broker_default
            };
        }
        let (partitions, segment_bytes, compression) = match broker_default.name.as_str() {
            OFFSETS_TOPIC => {
                (keys::OFFSETS_TOPIC_NUM_PARTITIONS, keys::OFFSETS_TOPIC_SEGMENT_BYTES, "producer")
            }
            TRANSACTION_STATE_TOPIC => (
                keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS,
                keys::TRANSACTION_STATE_LOG_SEGMENT_BYTES,
                "uncompressed",
            ),
            _ => return broker_default,
        };
        CreatableTopic {
            num_partitions: config.get(partitions),
            // Whatever the topic's own replication factor says: startup has warned of it.
            replication_factor: config.default_replication_factor(),
            configs: vec![
                setting("cleanup.policy", "compact".to_string()),
                setting("compression.type", compression.to_string()),
                setting("segment.bytes", config.get(segment_bytes).to_string()),
            ],
            ..broker_default
        }
    }

    /// CreateTopics through the controller; served once it returns. `held` covers the request's memory and that of the
    /// response, and is dropped when the controller is done.
    pub(crate) async fn create_topics(
        &self,
        request: CreateTopicsRequest,
        held: impl Send + 'static,
    ) -> Result<CreateTopicsResponse, ControllerError> {
        let quota = self.quota.clone();
        let create = move |controller: Controller<'_>| -> ControllerResult<CreateTopicsResponse> {
            let controller =
                quota.as_deref().map_or(controller, |quota| controller.with_mutation_quota(quota));
            controller.create_topics(&request, &mut random_uuid)
        };
        self.controller.run_holding(held, create).await
    }
}
