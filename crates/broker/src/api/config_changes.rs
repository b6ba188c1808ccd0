//! AlterConfigs and IncrementalAlterConfigs, on a standalone server and on a cluster member.
//!
//! Kafka's controller relies on the broker's checks: it takes a null value for a deletion, and accepts any broker config. Both
//! roles therefore make the same checks first, and differ only in the controller that gets the remaining resources. An
//! AlterConfigs request is handled in the form of an incremental one, whose response has the same layout.

use std::collections::BTreeMap;

use tokio::sync::Mutex;
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::{BrokerRefusals, ConfigMode, Controller, check_config_resources};
use weir_metadata::image::resource_type::{BROKER, BROKER_LOGGER, GROUP, TOPIC};
use weir_metadata::properties::{ConfigOp, Scope, apply_config_op};
use weir_protocol::messages::{
    AlterConfigsRequest, AlterConfigsRequestAlterableConfig, AlterConfigsResource, ApiKey, ErrorCode,
    IncrementalAlterConfigsRequest as Changes,
    IncrementalAlterConfigsRequestAlterConfigsResource as ChangedResource, IncrementalAlterConfigsResponse,
    IncrementalAlterConfigsResponseAlterConfigsResourceResponse as ResourceResponse,
};
use weir_protocol::wire::Reader;

use super::error::ConnectionError;
use super::outcome::{Refusal, Responded};
use super::request::{Request, block_holding};
use super::{forward, forwarded_changes, loggers};
use crate::broker::{MemberRole, Role, StandaloneRole};
use crate::cluster::errors::controller_code;

/// The memory for one resource of a request, during validation and as a result.
const RESOURCE_BYTES: usize = 1024;
/// The fixed memory for one config. Its name and value are charged separately, because each stage of handling the request
/// holds a copy of them.
const CONFIG_BYTES: usize = 768;

/// Is held while a change of broker configs is validated, so that slow ones do not occupy all blocking threads. A standalone
/// server holds it until the change is in force, so that the next one is validated against it.
static TURN: Mutex<()> = Mutex::const_new(());

/// The error code and message of each decided resource, by its type and name.
#[derive(Default)]
struct Outcomes(BTreeMap<(i8, String), (ErrorCode, Option<String>)>);

impl Outcomes {
    fn add(&mut self, results: Vec<ResourceResponse>) {
        for it in results {
            self.0.insert((it.resource_type, it.resource_name), (it.error_code, it.error_message));
        }
    }
}

/// The controller's results, or the error of all resources that were sent to it.
type Decided = Result<Vec<ResourceResponse>, Refusal>;

/// Responds with a result for each resource, in the order of the request.
pub(super) async fn handle(mut request: Request, mut asked: Changes) -> Responded {
    request.lease_more(asked.resources.iter().map(work_bytes).sum()).await?;
    let order = Vec::from_iter(asked.resources.iter().map(|it| (it.resource_type, it.resource_name.clone())));
    let mut outcomes = preprocess(&request, &mut asked);
    let decided = match request.broker.role.clone() {
        Role::Standalone(role) => apply(&mut request, &role, asked, &mut outcomes).await?,
        Role::Member(role) => forward(&mut request, &role, asked, &mut outcomes).await?,
    };
    let (results, undecided) = match decided {
        Ok(results) => (results, (ErrorCode::UNKNOWN_SERVER_ERROR, None)),
        Err(refusal) => (Vec::new(), (refusal.code, refusal.message)),
    };
    outcomes.add(results);
    // As in Kafka, the controller's throttle time does not reach the client.
    let mut response = IncrementalAlterConfigsResponse::default();
    response.responses.extend(order.into_iter().map(|resource| {
        let (error_code, error_message) = outcomes.0.get(&resource).unwrap_or(&undecided).clone();
        let (resource_type, resource_name) = resource;
        ResourceResponse { error_code, error_message, resource_type, resource_name, ..Default::default() }
    }));
    let version = response_version(&request);
    Ok(Some(request.respond(|w| response.encode(w, version)).await?))
}

fn work_bytes(resource: &ChangedResource) -> usize {
    let configs = resource.configs.iter().map(|config| {
        let texts = config.name.len() + config.value.as_ref().map_or(0, String::len);
        CONFIG_BYTES + resource.resource_name.len() + 4 * texts
    });
    RESOURCE_BYTES + 4 * resource.resource_name.len() + configs.sum::<usize>()
}

fn mode(request: &Request) -> ConfigMode {
    if request.api == ApiKey::AlterConfigs { ConfigMode::Replace } else { ConfigMode::Incremental }
}

/// The version of the IncrementalAlterConfigs response that has the layout which `request` expects.
fn response_version(request: &Request) -> i16 {
    i16::from(request.api.is_flexible(request.version))
}

/// Removes the resources that need no controller from `asked`: the malformed ones, the denied ones, and log levels, which
/// are applied here.
fn preprocess(request: &Request, asked: &mut Changes) -> Outcomes {
    let (access, is_member, mut outcomes) =
        (request.access(), request.broker.role.is_member(), Outcomes::default());
    let checks = check_config_resources(asked, mode(request));
    for (resource, check) in std::mem::take(&mut asked.resources).into_iter().zip(checks) {
        let kind = resource.resource_type;
        // Kafka's controller authorizes what is forwarded. Validating broker configs reads files, so that cannot wait for it.
        let authorize = || match is_member && !matches!(kind, BROKER | BROKER_LOGGER) {
            true => Ok(()),
            false => access.check(Operation::AlterConfigs, protected_by(kind, &resource.resource_name)),
        };
        let result = check
            .map_err(|error| Refusal { code: error.code, message: Some(error.message) })
            .and_then(|()| authorize().map_err(Refusal::from));
        if result.is_ok() && kind != BROKER_LOGGER {
            asked.resources.push(resource);
            continue;
        }
        let result =
            result.and_then(|()| loggers::alter(&resource, request.broker.node.id, asked.validate_only));
        let outcome = result.err().map_or((ErrorCode::NONE, None), |it| (it.code, it.message));
        outcomes.0.insert((kind, resource.resource_name), outcome);
    }
    outcomes
}

/// Prepares the validation of the broker configs in `asked`. It may read key stores and run config providers, so it needs a
/// blocking thread. It returns the request without the refused resources, and their results.
fn broker_validation(
    request: &Request,
    mut asked: Changes,
) -> impl FnOnce() -> (Changes, Vec<ResourceResponse>) + use<> {
    let (image, config, mode) = (request.broker.image(), request.broker.config.load_full(), mode(request));
    move || {
        let resources = asked.resources.extract_if(.., |it| it.resource_type == BROKER).collect();
        let trial = Changes { resources, validate_only: true, ..Default::default() };
        let mut results = Controller::new(&image, &config).change_configs(&trial, mode).reply.responses;
        let valid = trial.resources.into_iter().zip(&results).filter(|(_, result)| result.error_code.is_ok());
        asked.resources.extend(valid.map(|(resource, _)| resource));
        results.retain(|it| !it.error_code.is_ok());
        (asked, results)
    }
}

fn names_broker(asked: &Changes) -> bool {
    asked.resources.iter().any(|it| it.resource_type == BROKER)
}

/// Runs `asked` on a standalone server's controller, and returns once its changes are in force.
async fn apply(
    request: &mut Request,
    role: &StandaloneRole,
    mut asked: Changes,
    outcomes: &mut Outcomes,
) -> Result<Decided, ConnectionError> {
    let mut held_turn = None;
    if names_broker(&asked) {
        let turn = TURN.lock().await;
        let validate = broker_validation(request, asked);
        let ((valid, refused), turn) = request.block(move || (validate(), turn)).await?;
        (asked, held_turn) = (valid, Some(turn));
        outcomes.add(refused);
    }
    let (mode, no_refusals) = (mode(request), BrokerRefusals::new());
    let altered = request
        .command(&role.controller, move |it| {
            it.with_broker_refusals(&no_refusals).change_configs(&asked, mode)
        })
        .await;
    if held_turn.is_some() {
        let mut changes = request.broker.metadata.config_changes.subscribe();
        // The wait cannot fail, because the request keeps the broker alive.
        let _ = changes.wait_for(|it| !it.is_pending()).await;
    }
    Ok(altered
        .map(|it| it.responses)
        .map_err(|error| Refusal { code: controller_code(&error), message: Some(error.to_string()) }))
}

/// Sends `asked` to the cluster's active controller.
async fn forward(
    request: &mut Request,
    role: &MemberRole,
    mut asked: Changes,
    outcomes: &mut Outcomes,
) -> Result<Decided, ConnectionError> {
    if names_broker(&asked) {
        // The validation has a lease of its own, because the request's must still move to the budget of waiting requests.
        let lease = request.lease_work(asked.resources.iter().map(work_bytes).sum::<usize>() as u64).await?;
        let turn = TURN.lock().await;
        let validate = broker_validation(request, asked);
        let (valid, refused) = block_holding((lease, turn), validate).await?;
        asked = valid;
        outcomes.add(refused);
    }
    if asked.resources.is_empty() {
        return Ok(Ok(Vec::new()));
    }
    asked.resources.iter_mut().for_each(canonicalize);
    let (count, validate_only, version) = (asked.resources.len(), asked.validate_only, request.version);
    let envelope = match mode(request) {
        ConfigMode::Incremental => forward::envelope(request, |out| asked.encode(out, version))?,
        ConfigMode::Replace => {
            let original = from_incremental(asked);
            forward::envelope(request, |out| original.encode(out, version))?
        }
    };
    let decided = forward::exchange(request, &role.cluster, envelope).await?.and_then(|body| {
        let mut reader = Reader::new(&body, count * RESOURCE_BYTES + 2 * body.len());
        let response = IncrementalAlterConfigsResponse::decode(&mut reader, response_version(request));
        response.map(|it| it.responses).map_err(|error| Refusal {
            code: ErrorCode::UNKNOWN_SERVER_ERROR,
            message: Some(format!("The controller's response is invalid: {error}")),
        })
    });
    for result in decided.iter().flatten().filter(|it| it.error_code.is_ok() && !validate_only) {
        forwarded_changes::log(request, &result.resource_name);
    }
    Ok(decided)
}

/// The inverse of [`weir_metadata::controller::to_incremental`].
fn from_incremental(asked: Changes) -> AlterConfigsRequest {
    let resources = asked.resources.into_iter().map(|resource| AlterConfigsResource {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: (resource.configs.into_iter())
            .map(|it| AlterConfigsRequestAlterableConfig {
                name: it.name,
                value: it.value,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    AlterConfigsRequest {
        resources: resources.collect(),
        validate_only: asked.validate_only,
        ..Default::default()
    }
}

/// Rewrites sizes with a unit, such as `2MiB`, as plain numbers, which Apache Kafka's brokers and controllers can read.
fn canonicalize(resource: &mut ChangedResource) {
    let scope = match resource.resource_type {
        BROKER => Scope::Broker,
        TOPIC => Scope::Topic,
        _ => return,
    };
    for config in &mut resource.configs {
        if let Some(text) = &config.value
            && let Ok(canonical) = apply_config_op(scope, &config.name, None, ConfigOp::Set, Some(text))
        {
            config.value = canonical;
        }
    }
}

/// The resource whose ACLs protect the configs of a config resource.
pub(super) fn protected_by(config_resource_type: i8, name: &str) -> Resource<'_> {
    match config_resource_type {
        TOPIC => Resource::Topic(name),
        GROUP => Resource::Group(name),
        _ => Resource::Cluster,
    }
}
