//! FindCoordinator: locates the coordinator of a group or transactional id, which is the leader of the id's partition.
//!
//! Method: the first lookup creates the coordinator's topic. Every lookup waits briefly for the id's partition to load,
//! so that a client that learns of the coordinator finds it ready.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::k10_find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{EncodeError, Sink, put_array_len, put_empty_tags, put_i32};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};
use crate::broker::Role;
use crate::coordinators::groups::OFFSETS_TOPIC;
use crate::coordinators::runtime::{self, Runtime};
use crate::coordinators::share::SHARE_STATE_TOPIC;
use crate::coordinators::transactions::TRANSACTION_STATE_TOPIC;
use crate::security::authorizer::{denial_code, denial_message};

/// From this version on, a FindCoordinator request can name several keys.
const FIRST_WITH_KEYS: i16 = 4;
const FIRST_WITH_SHARE_KEYS: i16 = 6;
/// Key type of a group.
const GROUP: i8 = 0;
/// Key type of a transactional id.
const TRANSACTION: i8 = 1;
/// Key type of a share group's partition.
const SHARE: i8 = 2;
/// The longest wait for coordinator partitions that are loading. After it, requests to their groups get
/// COORDINATOR_LOAD_IN_PROGRESS.
const LOADING_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(FindCoordinatorRequest::decode)?;
    let version = request.version;
    let broker = Arc::clone(&request.broker);
    let keys = if version < FIRST_WITH_KEYS {
        std::slice::from_ref(&asked.key)
    } else {
        asked.coordinator_keys.as_slice()
    };
    let access = request.access();
    let mut is_any_permitted = false;
    for key in keys {
        let (operation, resource) = rule(asked.key_type, key);
        is_any_permitted |= access.check(operation, resource).is_ok();
        tokio::task::coop::consume_budget().await;
    }
    if asked.key_type == GROUP && is_any_permitted {
        prepare_coordinator(&mut request, &broker.coordinators.groups, keys).await;
    } else if asked.key_type == TRANSACTION && is_any_permitted {
        prepare_coordinator(&mut request, &broker.coordinators.transactions, keys).await;
    } else if asked.key_type == SHARE && is_any_permitted && keys.iter().any(|key| is_share_key(key, version))
    {
        prepare_coordinator(&mut request, &broker.coordinators.share_states, keys).await;
    }
    let (image, listener) = (broker.image(), request.connection.listener);
    let locate = |topic: &str, key: &str, is_here: bool| {
        let node_id = match broker.role {
            Role::Member(_) => runtime::coordinator_of(&image, topic, key),
            Role::Standalone(_) => is_here.then_some(broker.node.id),
        };
        let node = node_id.and_then(|id| {
            broker.address_of(&image, id, listener).map(|(host, port)| Node { node_id: id, host, port })
        });
        let code = if node.is_some() { ErrorCode::NONE } else { ErrorCode::COORDINATOR_NOT_AVAILABLE };
        Found { code, message: None, node }
    };
    let find = |key: &str| {
        let (operation, resource) = rule(asked.key_type, key);
        if (GROUP..=SHARE).contains(&asked.key_type) && !access.allows(operation, resource) {
            return Found { code: denial_code(resource), message: None, node: None };
        }
        match asked.key_type {
            GROUP => locate(OFFSETS_TOPIC, key, broker.coordinators.groups.home(key).is_ok()),
            TRANSACTION => {
                locate(TRANSACTION_STATE_TOPIC, key, broker.coordinators.transactions.home(key).is_ok())
            }
            SHARE if is_share_key(key, version) => {
                locate(SHARE_STATE_TOPIC, key, broker.coordinators.share_states.home(key).is_ok())
            }
            // An invalid key gets no error message, unlike an unknown key type.
            SHARE => Found { code: ErrorCode::INVALID_REQUEST, message: None, node: None },
            _ => {
                let code = ErrorCode::INVALID_REQUEST;
                Found { code, message: Some(text_of(code)), node: None }
            }
        }
    };
    let coordinator = |key: &str| {
        let found = find(key);
        let Node { node_id, host, port } = found.node.unwrap_or(Node { node_id: -1, host: "", port: -1 });
        Coordinator {
            key: key.to_string(),
            node_id,
            host: host.to_owned(),
            port,
            error_code: found.code,
            error_message: Some(found.message.unwrap_or_default().to_string()),
            ..Coordinator::default()
        }
    };
    if version < FIRST_WITH_KEYS {
        let found = coordinator(&asked.key);
        let message = match found.error_message {
            Some(message) if !message.is_empty() => message,
            _ if found.error_code.is_ok() => "NONE".to_string(),
            _ => denial_message(found.error_code).unwrap_or_else(|| text_of(found.error_code).to_string()),
        };
        let response = FindCoordinatorResponse {
            error_code: found.error_code,
            error_message: Some(message),
            node_id: found.node_id,
            host: found.host,
            port: found.port,
            ..FindCoordinatorResponse::default()
        };
        return Ok(Some(request.respond(|w| response.encode(w, version)).await?));
    }
    // Encode one coordinator at a time: each repeats the host and port, and a request may name very many keys.
    let flexible = ApiKey::FindCoordinator.is_flexible(version);
    let encode = |part, w: &mut dyn Sink| -> Result<(), EncodeError> {
        match part {
            Part::Head => {
                put_i32(w, 0);
                put_array_len(w, flexible, Some(keys.len()))
            }
            Part::Item(index) => keys.get(index).map_or(Ok(()), |key| coordinator(key).encode(w, version)),
            Part::Tail => {
                put_empty_tags(w);
                Ok(())
            }
        }
    };
    Ok(Some(request.respond_with_items(keys.len(), encode).await?))
}

/// Returns the ACL operation and resource that a client needs in order to find the coordinator of `key`.
fn rule(key_type: i8, key: &str) -> (Operation, Resource<'_>) {
    match key_type {
        GROUP => (Operation::Describe, Resource::Group(key)),
        TRANSACTION => (Operation::Describe, Resource::TransactionalId(key)),
        _ => (Operation::ClusterAction, Resource::Cluster),
    }
}

/// Whether `key` has the form `group:topicId:partition`, in a version that has share keys.
fn is_share_key(key: &str, version: i16) -> bool {
    let mut parts = key.rsplitn(3, ':');
    version >= FIRST_WITH_SHARE_KEYS
        && parts.next().is_some_and(|it| it.parse::<i32>().is_ok())
        && parts.next().is_some_and(|it| it.parse::<weir_protocol::wire::Uuid>().is_ok())
        && parts.next().is_some_and(|it| !it.trim().is_empty())
}

#[derive(Clone, Copy)]
struct Node<'a> {
    node_id: i32,
    host: &'a str,
    port: i32,
}

struct Found<'a> {
    code: ErrorCode,
    node: Option<Node<'a>>,
    message: Option<&'static str>,
}

/// The messages that Kafka's clients print for the error codes of FindCoordinator.
fn text_of(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::COORDINATOR_NOT_AVAILABLE => "The coordinator is not available.",
        _ => {
            "This most likely occurs because of a request being malformed by the client library or the message was \
             sent to an incompatible broker. See the broker logs for more details."
        }
    }
}

/// Creates the coordinator's topic if it is missing. Then waits for the partitions of `ids` to load, unless waiting would
/// hold memory that other requests need.
async fn prepare_coordinator<C: runtime::Coordinator>(
    request: &mut Request,
    coordinator: &Runtime<C>,
    ids: &[String],
) {
    let broker = Arc::clone(&request.broker);
    if broker.image().topics().by_name(C::TOPIC).is_none() {
        broker.topic_creator().create_topics_on_demand(BTreeSet::from([C::TOPIC.to_string()]), ()).await;
    }
    if coordinator.are_loading(ids) && request.may_wait() {
        coordinator.wait_loaded(ids, Instant::now() + LOADING_TIMEOUT).await;
    }
}
