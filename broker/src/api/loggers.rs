//! IncrementalAlterConfigs of broker loggers, which the broker applies itself, also in a cluster.

use std::collections::BTreeSet;

use tracing::level_filters::LevelFilter;
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::controller::check_config_entries;
use weir_metadata::image::resource_type::BROKER_LOGGER;
use weir_metadata::properties::ConfigOp;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k44_incremental_alter_configs::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsRequestAlterConfigsResource as AlteredResource,
    IncrementalAlterConfigsResponseAlterConfigsResourceResponse as ResourceResponse,
};

use super::request::Request;
use crate::security::authorizer::denial_message;
use crate::telemetry::log_levels::{self, LEVELS, ROOT_LOGGER};

type Refusal = (ErrorCode, Option<String>);

fn invalid_request<T>(message: impl Into<String>) -> Result<T, Refusal> {
    Err((ErrorCode::INVALID_REQUEST, Some(message.into())))
}

fn invalid_config<T>(message: String) -> Result<T, Refusal> {
    Err((ErrorCode::INVALID_CONFIG, Some(message)))
}

/// Removes the BROKER_LOGGER resources from the IncrementalAlterConfigs request `asked`, applies their log level changes,
/// and returns a response for each.
pub(super) fn alter(
    request: &mut Request,
    asked: &mut IncrementalAlterConfigsRequest,
) -> Vec<ResourceResponse> {
    let resources: Vec<_> = asked.resources.extract_if(.., |it| it.resource_type == BROKER_LOGGER).collect();
    if resources.is_empty() {
        return Vec::new();
    }
    let allowed = request.access().check(Operation::AlterConfigs, Resource::Cluster);
    let mut names = BTreeSet::new();
    let repeated: BTreeSet<_> =
        resources.iter().map(|it| &it.resource_name).filter(|name| !names.insert(*name)).collect();
    let apply = |resource: &AlteredResource| {
        allowed.map_err(|code| (code, denial_message(code)))?;
        if repeated.contains(&resource.resource_name) {
            return invalid_request("Each resource must appear at most once.");
        }
        let changes = validate(resource, request.broker.node.id)?;
        if !asked.validate_only {
            log_levels::change(&changes).or_else(invalid_request)?;
            for config in &resource.configs {
                tracing::warn!(logger = config.name, level = config.value, "changed a log level");
            }
        }
        Ok(())
    };
    let respond = |resource: &AlteredResource| {
        let (error_code, error_message) = apply(resource).err().unwrap_or((ErrorCode::NONE, None));
        ResourceResponse {
            error_code,
            error_message,
            resource_type: BROKER_LOGGER,
            resource_name: resource.resource_name.clone(),
            ..Default::default()
        }
    };
    resources.iter().map(respond).collect()
}

/// Validates a change of log levels with Kafka's checks, in Kafka's order. Returns each logger's new level.
fn validate(resource: &AlteredResource, node_id: i32) -> Result<Vec<(&str, Option<LevelFilter>)>, Refusal> {
    let operations = || resource.configs.iter().map(|it| (it, ConfigOp::from_id(it.config_operation)));
    check_config_entries(
        operations().map(|(it, operation)| (it.name.as_str(), operation, it.value.as_deref())),
    )
    .map_err(|error| (error.code, Some(error.message)))?;
    match resource.resource_name.parse::<i32>() {
        Ok(id) if id == node_id => {}
        Ok(id) => {
            return invalid_request(format!("Unexpected node id. Expected {node_id}, but received {id}"));
        }
        Err(_) => {
            return invalid_request(format!(
                "Node id must be an integer, but it is: {}",
                resource.resource_name
            ));
        }
    }
    let loggers = log_levels::describe();
    let not_allowed = |operation: &str| {
        invalid_request(format!("{operation} is not allowed for the BROKER_LOGGER resource"))
    };
    let changes = operations().map(|(config, operation)| {
        let (name, value) = (config.name.as_str(), config.value.as_deref().unwrap_or_default());
        match operation {
            None => not_allowed(&format!("Unknown operation type {}", config.config_operation)),
            Some(ConfigOp::Append) => not_allowed("APPEND operation"),
            Some(ConfigOp::Subtract) => not_allowed("SUBTRACT operation"),
            _ if !log_levels::is_java_logger(name) && loggers.iter().all(|(logger, _)| logger != name) => {
                invalid_config(format!("Logger {name} does not exist!"))
            }
            Some(ConfigOp::Delete) if name == ROOT_LOGGER => {
                invalid_request("Removing the log level of the root logger is not allowed")
            }
            Some(ConfigOp::Delete) => Ok((name, None)),
            Some(ConfigOp::Set) => match LEVELS.iter().find(|(level, _)| *level == value) {
                Some((_, level)) => Ok((name, Some(*level))),
                None => invalid_config(format!(
                    "Cannot set the log level of {name} to {value} as it is not a supported log level. \
                     Valid log levels are {}",
                    LEVELS.map(|(level, _)| level).join(", ")
                )),
            },
        }
    });
    changes.collect()
}
