//! The arguments that name topics and partitions, and their lookup in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, value_parser};
use serde_json::{Value, json};
use weir_client::{
    AclOperation, Admin, ConfigResource, ErrorCode, PartitionDescription, TopicDescription, TopicPartition,
};

use super::admin::{Outcome, commas, wrong_arguments};

/// Partitions that exist, with their leaders and replicas.
pub(super) type Partitions = BTreeMap<TopicPartition, PartitionDescription>;

/// The topics of one argument.
pub(super) type TopicScopes = Vec<TopicScope>;

/// A topic, or some of its partitions.
#[derive(Debug, Clone)]
pub(super) struct TopicScope {
    pub(super) name: String,
    /// The selected partitions, or `None` for all.
    partitions: Option<Vec<i32>>,
}

impl TopicScope {
    /// Parses `orders`, `orders,payments` or `orders:0,1`.
    pub(super) fn parse(text: &str) -> Result<TopicScopes, String> {
        let index = |index: &str| index.trim().parse().ok().filter(|index| *index >= 0);
        let scope = |name: &str, partitions| {
            (!name.is_empty() && !name.contains(',')).then(|| Self { name: name.to_owned(), partitions })
        };
        let scopes = match text.split_once(':') {
            Some((name, list)) => (list.split(',').map(index).collect::<Option<_>>())
                .and_then(|list| Some(vec![scope(name, Some(list))?])),
            None => text.split(',').map(|name| scope(name.trim(), None)).collect(),
        };
        scopes.ok_or_else(|| "expected a topic, or a topic and partitions, such as orders:0,1".to_owned())
    }

    /// The selected partitions. It fails if one does not exist.
    pub(super) async fn resolve(&self, admin: &Admin) -> Outcome<Partitions> {
        let name = self.name.as_str();
        let mut found: Partitions = match admin.describe_topic(name).await {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                return Err(format!("topic {name:?} does not exist").into());
            }
            outcome => partitions_of(outcome?).collect(),
        };
        if found.is_empty() {
            return Err(format!("the metadata of topic {name:?} has no partitions").into());
        }
        if let Some(wanted) = &self.partitions {
            let count = found.len();
            if let Some(index) = wanted.iter().find(|index| **index as usize >= count) {
                return Err(format!(
                    "topic {name:?} has no partition {index}; its partition count is {count}"
                )
                .into());
            }
            found.retain(|partition, _| wanted.contains(&partition.partition));
        }
        Ok(found)
    }
}

/// Topics as words or with `--topic`, and some of their partitions.
#[derive(Debug, Args)]
pub(super) struct PartitionArgs {
    /// A topic or some of its partitions, such as orders:0,1
    #[arg(value_name = "TOPIC[:N,…]", value_parser = TopicScope::parse)]
    topics: Vec<TopicScopes>,
    /// The same as a topic without a flag; repeatable
    #[arg(long, short = 't', value_name = "TOPIC[:N,…]", value_parser = TopicScope::parse)]
    topic: Vec<TopicScopes>,
    /// Only these partitions of the topics
    #[arg(long, short = 'p', value_name = "N,…", value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
}

impl PartitionArgs {
    /// The named topics. It exits with 2 if `--partition` does not fit them.
    pub(super) fn scopes(&self) -> Vec<TopicScope> {
        let mut scopes: Vec<_> = self.topics.iter().chain(&self.topic).flatten().cloned().collect();
        if !self.partition.is_empty() {
            if scopes.is_empty() || scopes.iter().any(|scope| scope.partitions.is_some()) {
                wrong_arguments("--partition needs a topic, without a list of partitions after its name");
            }
            scopes.iter_mut().for_each(|scope| scope.partitions = Some(self.partition.clone()));
        }
        scopes
    }
}

/// The partitions of `scopes`, or those of all topics if there is no scope.
pub(super) async fn resolve(admin: &Admin, scopes: &[TopicScope]) -> Outcome<Partitions> {
    if scopes.is_empty() {
        return Ok(admin.list_topics().await?.into_iter().flat_map(partitions_of).collect());
    }
    let mut found = Partitions::new();
    for scope in scopes {
        found.extend(scope.resolve(admin).await?);
    }
    Ok(found)
}

fn partitions_of(topic: TopicDescription) -> impl Iterator<Item = (TopicPartition, PartitionDescription)> {
    let name: std::sync::Arc<str> = topic.name.into();
    topic.partitions.into_iter().map(move |it| (TopicPartition::new(name.clone(), it.partition), it))
}

/// The object that names a partition in JSON output.
pub(super) fn to_json(partition: &TopicPartition) -> Value {
    json!({ "topic": &*partition.topic, "partition": partition.partition })
}

/// The names of the topics of `partitions`.
pub(super) fn topics_of<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> BTreeSet<&'a str> {
    partitions.into_iter().map(|partition| &*partition.topic).collect()
}

/// The value of a topic's config, or `None` if the user may not describe it.
pub(super) async fn topic_config(admin: &Admin, topic: &str, name: &str) -> Outcome<Option<String>> {
    match admin.describe_config(&ConfigResource::topic(topic)).await {
        Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => Ok(None),
        configs => Ok(Some(configs?.remove(name).and_then(|entry| entry.value).unwrap_or_default())),
    }
}

/// Fails if the user's ACLs are known to deny one of `operations` on a topic.
pub(super) async fn require_permissions(admin: &Admin, topic: &str, operations: &[AclOperation]) -> Outcome {
    match &admin.denied_on_topic(topic, operations).await?[..] {
        [] => Ok(()),
        denied => {
            let code = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            Err(format!("the command needs {} on topic {topic:?}: {code}", commas(denied)).into())
        }
    }
}

/// Parses the topic of a command that takes only one.
pub(super) fn one_topic(text: &str) -> Result<String, &'static str> {
    if text.contains(',') { Err("this command takes one topic") } else { Ok(text.to_owned()) }
}
