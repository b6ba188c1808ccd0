//! IncrementalAlterConfigs of broker loggers, which the broker applies itself, also in a cluster.

use tracing::level_filters::LevelFilter;
use weir_metadata::properties::ConfigOp;
use weir_protocol::messages::{
    ErrorCode, IncrementalAlterConfigsRequestAlterConfigsResource as AlteredResource,
};

use super::outcome::Refusal;
use crate::telemetry::log_levels::{self, LEVELS, ROOT_LOGGER};

fn invalid_request<T>(message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal { code: ErrorCode::INVALID_REQUEST, message: Some(message.into()) })
}

fn invalid_config<T>(message: String) -> Result<T, Refusal> {
    Err(Refusal { code: ErrorCode::INVALID_CONFIG, message: Some(message) })
}

/// Applies the log levels of an authorized BROKER_LOGGER resource.
pub(super) fn alter(resource: &AlteredResource, node_id: i32, validate_only: bool) -> Result<(), Refusal> {
    let changes = validate(resource, node_id)?;
    if !validate_only {
        log_levels::change(&changes).or_else(invalid_request)?;
        for config in &resource.configs {
            tracing::warn!(logger = config.name, level = config.value, "changed a log level");
        }
    }
    Ok(())
}

/// Validates a change of log levels with Kafka's checks, in Kafka's order. Returns each logger's new level.
fn validate(resource: &AlteredResource, node_id: i32) -> Result<Vec<(&str, Option<LevelFilter>)>, Refusal> {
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
    let changes = resource.configs.iter().map(|config| {
        let (name, value) = (config.name.as_str(), config.value.as_deref().unwrap_or_default());
        match ConfigOp::from_id(config.config_operation) {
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
