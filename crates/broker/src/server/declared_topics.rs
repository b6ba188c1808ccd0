//! Creates the topics of `create.topics` at startup.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use weir_protocol::messages::k19_create_topics::CreatableTopic;

use crate::broker::Broker;

const PROBLEM: &str = "declared_topics";
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// Creates the topics that are missing, and returns a task that keeps trying if any still are. A cluster may have too few
/// brokers for their replicas at first.
pub(super) async fn create(broker: &Arc<Broker>) -> Option<JoinHandle<()>> {
    let mut topics = broker.node.static_config.declared_topics().unwrap_or_default();
    if !keep_missing(broker, &mut topics) {
        return None;
    }
    broker.topic_creator().create_topics(topics.clone(), ()).await;
    let broker = Arc::clone(broker);
    keep_missing(&broker, &mut topics).then(|| {
        tokio::spawn(async move {
            while keep_missing(&broker, &mut topics) {
                let names = Vec::from_iter(topics.iter().map(|it| it.name.as_str())).join(", ");
                let reason =
                    format!("topics of create.topics do not exist yet, and the log says why: {names}");
                broker.telemetry.problems.set(PROBLEM, reason);
                tokio::time::sleep(RETRY_EVERY).await;
                broker.topic_creator().create_topics(topics.clone(), ()).await;
            }
            broker.telemetry.problems.clear(PROBLEM);
        })
    })
}

/// Drops the topics that exist, and returns whether any is left.
fn keep_missing(broker: &Broker, topics: &mut Vec<CreatableTopic>) -> bool {
    let image = broker.image();
    topics.retain(|topic| image.topics().by_name(&topic.name).is_none());
    !topics.is_empty()
}
