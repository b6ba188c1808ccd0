//! Creates the metrics topic, or brings an existing one up to the reporter's settings.

use std::time::Duration;

use weir_client::{Admin, ConfigChange, ConfigResource, ErrorCode, NewPartitions, NewTopic, Result};

use super::settings::{Creation, Settings};
use crate::broker::Broker;

/// The pause after the first failed attempt. It doubles up to [`MAX_PAUSE`], while the other brokers may still be starting.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Prepares the topic if `cruise.control.metrics.topic.auto.create` is set. A failure is only logged, because another broker
/// or the operator may create the topic.
pub(super) async fn prepare(broker: &Broker, settings: &Settings) {
    let Some(creation) = &settings.creation else { return };
    let mut pause = FIRST_PAUSE;
    for attempt in 1..=creation.attempts {
        let Err(error) = create_or_update(&settings.topic, creation).await else { return };
        let is_last =
            attempt == creation.attempts || broker.replicas.topics.by_name(&settings.topic).is_some();
        if attempt == 1 || is_last {
            let reason = broker.node.static_config.hide(&error.to_string());
            tracing::warn!(
                attempt,
                "cannot create or update the topic of Cruise Control's metrics: {reason}"
            );
        }
        if is_last {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(MAX_PAUSE);
    }
}

async fn create_or_update(name: &str, creation: &Creation) -> Result<()> {
    let admin = Admin::connect_lazy(creation.client.clone())?;
    let retention_ms = creation.retention_ms.to_string();
    let enforced = [("retention.ms", retention_ms.as_str()), ("cleanup.policy", "delete")];
    let mut topic = NewTopic::new(name).partitions(creation.partitions).replication_factor(creation.replicas);
    for (name, value) in enforced {
        topic = topic.config(name, value);
    }
    if creation.min_insync_replicas > 0 {
        topic = topic.config("min.insync.replicas", creation.min_insync_replicas.to_string());
    }
    match admin.create_topic(topic).await {
        Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
        result => return result,
    }
    let resource = ConfigResource::topic(name);
    let current = admin.describe_config(&resource).await?;
    let changes: Vec<ConfigChange> = enforced
        .into_iter()
        .filter(|(name, value)| current.get(*name).and_then(|it| it.value.as_deref()) != Some(*value))
        .map(|(name, value)| ConfigChange::set(name, value))
        .collect();
    if !changes.is_empty() {
        admin.alter_config(&resource, changes).await?;
    }
    if admin.describe_topic(name).await?.partitions.len() < creation.partitions as usize {
        admin.create_partitions(name, NewPartitions::increase_to(creation.partitions)).await?;
    }
    Ok(())
}
