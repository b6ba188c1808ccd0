//! CreateTopics.
//!
//! Method: the topics go to the controller a few at a time, so that a request of any number of them takes the memory of
//! those few; their outcomes are kept, and the configs of each created topic are described while the response is sent. The
//! records of new partitions need no lease: their memory is that of the partitions' own charge, whose logs are opened
//! after the records are gone.

use std::collections::HashSet;
use std::sync::Arc;

use weir_budget::Lease;
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::creation_configs;
use weir_protocol::messages::k19_create_topics::{
    CreatableTopic, CreatableTopicConfig, CreatableTopicResult, CreateTopicsRequest,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{Uuid, put_array_len, put_empty_tags, put_i32};

use crate::api::error::ConnectionError;
use crate::api::request::{Request, Shared};
use crate::api::response::{Part, Response};
use crate::broker::StandaloneRole;
use crate::cluster::errors::controller_code;
use crate::cluster::topic_creation::create_locally;
use crate::security::authorizer::Access;
use crate::security::quotas::Mutations;
use crate::telemetry::audit::Caller;

/// The maximum number of topics in one command to the controller.
const TOPICS_AT_ONCE: usize = 64;
/// The maximum memory of one command to the controller. Topics with long configs are sent in smaller groups to stay within
/// it.
const BYTES_AT_ONCE: usize = 128 * 1024;
/// The memory for a topic while it is validated, encoded and replayed, excluding its partitions and configs.
const TOPIC_BYTES: usize = 1024;
/// The memory for one topic config of a CreateTopics request. It excludes the config's name and value, of which each
/// processing stage holds a copy.
const CONFIG_BYTES: usize = 768;
/// The memory for the manual assignment of one partition.
const ASSIGNMENT_BYTES: usize = 256;
/// The bytes of memory needed to describe one created topic in a CreateTopics response.
const DESCRIPTION_BYTES: usize = 48 * 1024;

/// The result for one topic of the request.
struct Outcome {
    /// The topic's index in the request.
    topic: usize,
    error_code: ErrorCode,
    message: Option<String>,
    topic_id: Uuid,
    partitions: i32,
    replication_factor: i16,
}

/// Handles CreateTopics, and responds once the broker serves the new topics.
pub(crate) async fn handle(
    mut request: Request,
    role: Arc<StandaloneRole>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(CreateTopicsRequest::decode)?;
    let asked = request.share(asked);
    let each = size_of::<Outcome>() + 3 * size_of::<usize>() + 2 * size_of::<&str>();
    let mut leases = vec![request.lease_work_unless_small(asked.topics.len() * each).await?];
    let mut outcomes = Vec::with_capacity(asked.topics.len());
    let mut order = order(&asked.topics);
    let access = request.access();
    if !access.allows(Operation::Create, Resource::Cluster) {
        order.retain(|index| {
            let permitted = access.check(Operation::Create, Resource::Topic(&asked.topics[*index].name));
            outcomes.extend(permitted.err().map(|code| Outcome::denied(*index, code)));
            permitted.is_ok()
        });
    }
    let mutations = request.mutations(6);
    let mut rest = order.as_slice();
    while !rest.is_empty() {
        let (now, later) = rest.split_at(portion(&asked, rest));
        rest = later;
        let before = outcomes.len();
        create(&request, &role, &asked, now, &mutations, &mut outcomes).await?;
        let messages: usize = outcomes[before..].iter().map(|outcome| outcome.message_bytes()).sum();
        leases.push(request.lease_work_unless_small(messages).await?);
    }
    drop(order);
    Ok(Some(respond(&request, access, asked, outcomes, leases).await?.throttled(mutations.delay_ms())))
}

impl Outcome {
    /// The outcome for a denied topic. The error message is added when the response is encoded.
    fn denied(topic: usize, error_code: ErrorCode) -> Self {
        Outcome {
            topic,
            error_code,
            message: None,
            topic_id: Uuid::ZERO,
            partitions: -1,
            replication_factor: -1,
        }
    }

    fn message_bytes(&self) -> usize {
        self.message.as_ref().map_or(0, String::capacity)
    }
}

/// Topics that are named twice come last, so that the controller sees them together.
fn order(topics: &[CreatableTopic]) -> Vec<usize> {
    let mut seen = HashSet::with_capacity(topics.len());
    let repeated: HashSet<&str> =
        topics.iter().map(|topic| topic.name.as_str()).filter(|name| !seen.insert(*name)).collect();
    let is_repeated = |index: &usize| repeated.contains(topics[*index].name.as_str());
    let mut order: Vec<usize> = (0..topics.len()).filter(|index| !is_repeated(index)).collect();
    order.extend((0..topics.len()).filter(is_repeated));
    order
}

/// How many of the remaining topics go into the next command to the controller. Entries with the same name stay together.
fn portion(asked: &CreateTopicsRequest, rest: &[usize]) -> usize {
    let (mut count, mut bytes) = (0, 0);
    let mut names: HashSet<&str> = HashSet::new();
    for index in rest {
        let Some(topic) = asked.topics.get(*index) else { break };
        bytes += work_bytes(topic);
        let is_new = names.insert(topic.name.as_str());
        if count > 0 && is_new && (count >= TOPICS_AT_ONCE || bytes > BYTES_AT_ONCE) {
            break;
        }
        count += 1;
    }
    count
}

fn work_bytes(topic: &CreatableTopic) -> usize {
    let config = |config: &CreatableTopicConfig| {
        CONFIG_BYTES
            + topic.name.len()
            + 4 * (config.name.len() + config.value.as_ref().map_or(0, String::len))
    };
    TOPIC_BYTES
        + 4 * topic.name.len()
        + topic.configs.iter().map(config).sum::<usize>()
        + topic.assignments.iter().map(|it| ASSIGNMENT_BYTES + 8 * it.broker_ids.len()).sum::<usize>()
}

/// Has the controller create the topics at `indexes`, and records their outcomes.
async fn create(
    request: &Request,
    role: &StandaloneRole,
    asked: &Shared<CreateTopicsRequest>,
    indexes: &[usize],
    mutations: &Arc<Mutations>,
    outcomes: &mut Vec<Outcome>,
) -> Result<(), ConnectionError> {
    let topics = || indexes.iter().filter_map(|index| asked.topics.get(*index));
    // The memory lease is shared with the controller, which goes on creating the topics if the connection closes.
    let work = Arc::new(request.lease_work_unless_small(topics().map(work_bytes).sum()).await?);
    let portion = CreateTopicsRequest {
        topics: topics().cloned().collect(),
        timeout_ms: asked.timeout_ms,
        validate_only: asked.validate_only,
        ..CreateTopicsRequest::default()
    };
    let controller = role.controller.on_behalf_of(Some(Caller::of(&request.connection)));
    let created = create_locally(&controller, Some(mutations.clone()), portion, Arc::clone(&work)).await;
    let outcome = |topic, result: &CreatableTopicResult| Outcome {
        topic,
        error_code: result.error_code,
        message: result.error_message.clone(),
        topic_id: result.topic_id,
        partitions: result.num_partitions,
        replication_factor: result.replication_factor,
    };
    let place = |name: &str| indexes.iter().copied().find(|index| asked.topics[*index].name == name);
    match created {
        // The controller's response has one result for each topic name.
        Ok(response) => outcomes
            .extend(response.topics.iter().filter_map(|result| Some(outcome(place(&result.name)?, result)))),
        Err(error) => {
            let refused = CreatableTopicResult {
                error_code: controller_code(&error),
                error_message: Some(error.to_string()),
                ..CreatableTopicResult::default()
            };
            outcomes.extend(indexes.iter().map(|index| outcome(*index, &refused)));
        }
    }
    Ok(())
}

async fn respond(
    request: &Request,
    access: Access,
    asked: Shared<CreateTopicsRequest>,
    outcomes: Vec<Outcome>,
    leases: Vec<Option<Lease>>,
) -> Result<Response, ConnectionError> {
    let version = request.version;
    let flexible = ApiKey::CreateTopics.is_flexible(version);
    let config = request.broker.config.load_full();
    let count = outcomes.len();
    request
        .respond_in_parts(count, DESCRIPTION_BYTES, move |part, w| match part {
            Part::Head => {
                let _held_with_the_outcomes = &leases;
                if version >= 2 {
                    put_i32(w, 0);
                }
                put_array_len(w, flexible, Some(count))
            }
            Part::Item(index) => {
                let Some((outcome, topic)) =
                    outcomes.get(index).and_then(|outcome| Some((outcome, asked.topics.get(outcome.topic)?)))
                else {
                    return Ok(());
                };
                let is_created = outcome.error_code == ErrorCode::NONE;
                if is_created
                    && version >= 5
                    && !access.allows(Operation::DescribeConfigs, Resource::Topic(&topic.name))
                {
                    return CreatableTopicResult {
                        name: topic.name.clone(),
                        topic_id: outcome.topic_id,
                        error_message: None,
                        topic_config_error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                        ..CreatableTopicResult::default()
                    }
                    .encode(w, version);
                }
                let is_denied = outcome.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED;
                let configs = match is_created && version >= 5 {
                    true => Some(creation_configs(&config, topic)),
                    false if is_created => None,
                    false => Some(Vec::new()),
                };
                CreatableTopicResult {
                    name: topic.name.clone(),
                    topic_id: outcome.topic_id,
                    error_code: outcome.error_code,
                    error_message: if is_denied {
                        Some("Authorization failed.".to_owned())
                    } else {
                        outcome.message.clone()
                    },
                    num_partitions: outcome.partitions,
                    replication_factor: outcome.replication_factor,
                    configs,
                    ..CreatableTopicResult::default()
                }
                .encode(w, version)
            }
            Part::Tail => {
                if flexible {
                    put_empty_tags(w);
                }
                Ok(())
            }
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, config_bytes: usize) -> CreatableTopic {
        let value = Some("x".repeat(config_bytes));
        CreatableTopic {
            name: name.to_string(),
            configs: vec![CreatableTopicConfig { value, ..CreatableTopicConfig::default() }],
            ..CreatableTopic::default()
        }
    }

    #[test]
    fn topics_are_taken_in_portions_and_those_of_one_name_together() {
        let mut topics: Vec<CreatableTopic> =
            (0..100).map(|number| topic(&format!("t{number}"), 0)).collect();
        topics.push(topic("t3", 0));
        let asked = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
        let order = order(&asked.topics);
        assert_eq!(order[98..], [99, 3, 100]);
        let first = portion(&asked, &order);
        assert!(first > 0 && first <= TOPICS_AT_ONCE, "{first}");
        assert_eq!(portion(&asked, &order[99..]), 2);
        let large = CreateTopicsRequest {
            topics: vec![topic("a", 1 << 20), topic("b", 1)],
            ..CreateTopicsRequest::default()
        };
        assert_eq!(portion(&large, &[0, 1]), 1);
    }
}
