//! Reads what only the cluster knows: a broker's live configuration, the topics' `max.message.bytes`, and how many of the
//! broker's partitions are under-replicated. Configs are written as `kafka-configs.sh` prints them.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use weir_client::{Admin, ClientConfig, ConfigEntry, ConfigResource, Result};
use weir_doctor::affects_memory;
use weir_doctor::terminal::plain;

use crate::commands::connection::block_on;

/// The most topics that are listed, the highest limit first.
const MAX_TOPICS: usize = 20;
/// The topics whose configs are in memory at once.
const TOPICS_PER_STEP: usize = 100;
const MIN_HANG: Duration = Duration::from_secs(1);
const TOPIC_LIMIT: &str = "max.message.bytes";

/// The text of the capture's file.
///
/// # Errors
/// The process is no broker with a known id, or the cluster refuses a request or does not respond within `timeout`.
pub(super) fn describe(
    config: ClientConfig,
    node_id: Option<i32>,
    timeout: Duration,
) -> Result<String, String> {
    let id = node_id
        .ok_or("the process is no broker, or its properties file has neither node.id nor broker.id")?;
    block_on(async {
        let text = tokio::time::timeout(timeout, Box::pin(read(config, id))).await;
        let text =
            text.map_err(|_| format!("the cluster has not responded within {} s", timeout.as_secs()))?;
        text.map_err(|error| error.to_string())
    })
}

/// A broker that has run out of memory leaves the connections of its dead network threads unanswered, but the next one may get
/// another thread. A failure that comes at once is final.
async fn connect(config: ClientConfig) -> Result<Admin> {
    loop {
        let began = Instant::now();
        match Admin::connect(config.clone()).await {
            Err(error) if error.is_retriable() && began.elapsed() >= MIN_HANG => {}
            outcome => return outcome,
        }
    }
}

async fn read(config: ClientConfig, id: i32) -> Result<String> {
    let admin = connect(config).await?;
    let mut text = format!("All configs for broker {id} are:\n");
    let configs = admin.describe_config(&ConfigResource::Broker(id)).await?;
    text.extend(
        configs.iter().filter(|(name, _)| affects_memory(name)).filter_map(|(name, entry)| line(name, entry)),
    );
    let (topics, mut limits) = (admin.list_topics().await?, Vec::new());
    let mut skipped = 0_usize;
    for topics in topics.chunks(TOPICS_PER_STEP) {
        let resources: Vec<_> = topics.iter().map(|topic| ConfigResource::topic(&topic.name)).collect();
        let mut described = admin.describe_configs(&resources).await?;
        for (topic, resource) in topics.iter().zip(&resources) {
            // A topic may have been deleted since it was listed, or the user may lack DescribeConfigs for it.
            match described.remove(resource) {
                Some(Ok(mut configs)) => {
                    limits.extend(configs.remove(TOPIC_LIMIT).map(|entry| (&topic.name, entry)));
                }
                _ => skipped += 1,
            }
        }
        limits.sort_by_key(|(_, entry)| {
            Reverse(entry.value.as_ref().and_then(|value| value.parse::<u64>().ok()))
        });
        limits.truncate(MAX_TOPICS);
    }
    for (name, entry) in &limits {
        text += &format!("All configs for topic {} are:\n", plain(name));
        text.extend(line(TOPIC_LIMIT, entry));
    }
    if skipped > 0 {
        text += &format!("# Topics whose configs could not be read: {skipped}\n");
    }
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let behind =
        partitions.filter(|it| it.replicas.contains(&id) && it.isr.len() < it.replicas.len()).count();
    Ok(text + &format!("kafka_server_replicamanager_underreplicatedpartitions {behind}\n"))
}

fn line(name: &str, entry: &ConfigEntry) -> Option<String> {
    let (name, value) = (plain(name), plain(entry.value.as_ref().filter(|_| !entry.is_sensitive)?));
    Some(format!("  {name}={value} sensitive=false synonyms={{{}:{name}={value}}}\n", entry.source))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_connection_that_hangs_is_tried_again_and_one_that_is_closed_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = ClientConfig::default();
        config.set("bootstrap.servers", &listener.local_addr().unwrap().to_string()).unwrap();
        config.set("socket.connection.setup.timeout.ms", "1000").unwrap();
        let server = std::thread::spawn(move || {
            let _hanging = listener.accept().unwrap();
            drop(listener.accept().unwrap());
        });
        let error = describe(config, Some(1), Duration::from_secs(60)).unwrap_err();
        assert!(!error.contains("within"), "{error}");
        server.join().unwrap();
    }
}
