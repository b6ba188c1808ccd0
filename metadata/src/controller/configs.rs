//! IncrementalAlterConfigs and AlterConfigs for topics, brokers, groups and client metrics.

use std::collections::BTreeSet;

use weir_protocol::messages::*;
use weir_protocol::wire::UnknownTags;

use super::batch::Batch;
use super::topic_name::validate_topic_name;
use super::{ApiError, Controller, ControllerResult};
use crate::MetadataError;
use crate::image::{MetadataImage, resource_type};
use crate::metadata_version::has_cordoned_log_dirs;
use crate::properties::{
    ConfigMap, ConfigOp, Scope, apply_config_op, keys, references, validate_broker_change,
    validate_client_metrics_configs, validate_group_configs, validate_topic_change,
};
use crate::record_frame::MetadataRecord;

/// One operation on one config in an AlterConfigs or IncrementalAlterConfigs request.
struct Operation<'a> {
    name: &'a str,
    operation: ConfigOp,
    value: Option<&'a str>,
}

/// Kafka's first checks of the entries of one resource: no name twice, and a value unless the entry is deleted. Each entry
/// is a name, its operation (`None`: unknown) and its value. The broker applies them to log levels.
///
/// # Errors
/// INVALID_REQUEST.
#[doc(hidden)]
pub fn check_config_entries<'a>(
    entries: impl Iterator<Item = (&'a str, Option<ConfigOp>, Option<&'a str>)>,
) -> Result<(), ApiError> {
    let (mut names, mut nulls) = (BTreeSet::new(), Vec::new());
    for (name, operation, value) in entries {
        if !names.insert(name) {
            return Err(ApiError::invalid_request("Error due to duplicate config keys"));
        }
        if value.is_none() && operation != Some(ConfigOp::Delete) {
            nulls.push(name);
        }
    }
    if !nulls.is_empty() {
        return Err(ApiError::invalid_request(format!(
            "Null value not supported for : {}",
            nulls.join(", ")
        )));
    }
    Ok(())
}

impl Controller<'_> {
    /// Handles IncrementalAlterConfigs. Each resource is handled separately, and gets all of its operations
    /// or none.
    pub fn incremental_alter_configs(
        &self,
        request: &IncrementalAlterConfigsRequest,
    ) -> ControllerResult<IncrementalAlterConfigsResponse> {
        let mut batch = Batch::new(self);
        let resources = request
            .resources
            .iter()
            .map(|resource| (resource.resource_type, resource.resource_name.as_str()));
        let repeated = repeated(resources);
        let mut responses = Vec::with_capacity(request.resources.len());
        for resource in &request.resources {
            let (resource_type, name) = (resource.resource_type, resource.resource_name.as_str());
            let operations = resource.configs.iter().map(|config| {
                let operation = ConfigOp::from_id(config.config_operation).ok_or_else(|| {
                    ApiError::invalid_request(format!("Unknown operations type {}", config.config_operation))
                })?;
                Ok(Operation { name: &config.name, operation, value: config.value.as_deref() })
            });
            let result = check_repeated(&repeated, (resource_type, name))
                .and_then(|()| operations.collect::<Result<Vec<_>, ApiError>>())
                .and_then(|operations| {
                    self.alter_incrementally(resource_type, name, &operations, &mut batch)
                });
            let (error_code, error_message) = ApiError::parts(result);
            responses.push(IncrementalAlterConfigsResponseAlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name: name.to_owned(),
                ..Default::default()
            });
        }
        let response = IncrementalAlterConfigsResponse { responses, ..Default::default() };
        batch.finish(response, request.validate_only)
    }

    /// AlterConfigs: each resource gets exactly the configs named, the others lose their overrides.
    pub fn alter_configs(&self, request: &AlterConfigsRequest) -> ControllerResult<AlterConfigsResponse> {
        let mut batch = Batch::new(self);
        let resources = request
            .resources
            .iter()
            .map(|resource| (resource.resource_type, resource.resource_name.as_str()));
        let repeated = repeated(resources);
        let mut responses = Vec::with_capacity(request.resources.len());
        for resource in &request.resources {
            let (resource_type, name) = (resource.resource_type, resource.resource_name.as_str());
            let set = resource.configs.iter().map(|config| Operation {
                name: &config.name,
                operation: ConfigOp::Set,
                value: config.value.as_deref(),
            });
            let set: Vec<_> = set.collect();
            let result = check_repeated(&repeated, (resource_type, name))
                .and_then(|()| self.replace_all(resource_type, name, &set, &mut batch));
            let (error_code, error_message) = ApiError::parts(result);
            responses.push(AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type,
                resource_name: name.to_owned(),
                ..Default::default()
            });
        }
        let response = AlterConfigsResponse { responses, ..Default::default() };
        batch.finish(response, request.validate_only)
    }

    fn alter_incrementally(
        &self,
        resource_type: i8,
        name: &str,
        operations: &[Operation<'_>],
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        self.check_resource(resource_type, name, operations)?;
        let current = batch.image().configs().of(resource_type, name);
        let mut changes = Vec::with_capacity(operations.len());
        for operation in operations {
            let old = current.get(operation.name).map(String::as_str);
            let new = apply_config_op(
                scope(resource_type),
                operation.name,
                old,
                operation.operation,
                operation.value,
            );
            changes.push((operation.name, new.map_err(|error| ApiError::invalid_config(&error))?));
        }
        self.record_changes(resource_type, name, &current, changes, batch)
    }

    fn replace_all(
        &self,
        resource_type: i8,
        name: &str,
        set: &[Operation<'_>],
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        // Log levels cannot be replaced as a whole, as AlterConfigs would do.
        if resource_type == resource_type::BROKER_LOGGER {
            return Err(ApiError::invalid_request(format!("Unknown resource type {resource_type}")));
        }
        self.check_resource(resource_type, name, set)?;
        let current = batch.image().configs().of(resource_type, name);
        let mut changes = Vec::with_capacity(set.len());
        for operation in set {
            let new =
                apply_config_op(scope(resource_type), operation.name, None, ConfigOp::Set, operation.value);
            changes.push((operation.name, new.map_err(|error| ApiError::invalid_config(&error))?));
        }
        let named: BTreeSet<&str> = set.iter().map(|operation| operation.name).collect();
        let lost = current.keys().map(String::as_str).filter(|name| !named.contains(name));
        changes.extend(lost.map(|name| (name, None)));
        self.record_changes(resource_type, name, &current, changes, batch)
    }

    /// Validates the configs that result from the changes, and records those that differ. A broker's configs
    /// are recorded even when unchanged, because that makes the broker reload the files that they name.
    fn record_changes(
        &self,
        resource_type: i8,
        resource_name: &str,
        current: &ConfigMap,
        changes: Vec<(&str, Option<String>)>,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        let mut after = current.clone();
        for (name, value) in &changes {
            match value {
                Some(value) => after.insert((*name).to_owned(), value.clone()),
                None => after.remove(*name),
            };
        }
        // A value that refers to a config provider is resolved again whenever it is set, so it is checked like a new value.
        let mut before = current.clone();
        for (name, value) in changes.iter().filter(|_| resource_type == resource_type::BROKER) {
            if value.as_ref().is_some_and(|value| !references(value).is_empty()) {
                before.remove(*name);
            }
        }
        self.validate(resource_type, resource_name, &before, &after)?;
        let cordoned = keys::CORDONED_LOG_DIRS.name;
        if resource_type == resource_type::BROKER
            && changes.iter().any(|(name, value)| *name == cordoned && value.is_some())
            && !has_cordoned_log_dirs(self.image.features().metadata_version())
        {
            let message = format!(
                "The {cordoned} configuration value cannot be set because it requires metadata.version >= 4.3-IV0"
            );
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        if resource_type == resource_type::TOPIC {
            crate::properties::tiering::validate_change(self.config, current, &after)
                .map_err(|error| ApiError::invalid_config(&error))?;
        }
        self.check_exists(batch.image(), resource_type, resource_name)?;
        let differs = |name: &str, value: &Option<String>| current.get(name) != value.as_ref();
        let records = changes
            .into_iter()
            .filter(|(name, value)| resource_type == resource_type::BROKER || differs(name, value))
            .map(|(name, value)| {
                MetadataRecord::Config(ConfigRecord {
                    resource_type,
                    resource_name: resource_name.to_owned(),
                    name: name.to_owned(),
                    value,
                    unknown_tags: UnknownTags::NONE,
                })
            });
        batch.accept(records.collect())
    }

    fn check_resource(
        &self,
        resource_type: i8,
        name: &str,
        operations: &[Operation<'_>],
    ) -> Result<(), ApiError> {
        check_config_entries(operations.iter().map(|it| (it.name, Some(it.operation), it.value)))?;
        match resource_type {
            resource_type::TOPIC if name.is_empty() => {
                Err(ApiError::invalid_request("Default topic resources are not allowed."))
            }
            resource_type::TOPIC => validate_topic_name(name),
            resource_type::BROKER => self.check_broker_name(name),
            resource_type::CLIENT_METRICS if name.is_empty() => {
                Err(ApiError::invalid_request("Subscription name can't be empty"))
            }
            resource_type::GROUP if name.is_empty() => {
                Err(ApiError::invalid_request("Default group resources are not allowed."))
            }
            resource_type::CLIENT_METRICS | resource_type::GROUP => Ok(()),
            resource_type::BROKER_LOGGER => {
                Err(ApiError::invalid_request("Log levels are altered by the broker, not by its controller."))
            }
            other => Err(ApiError::invalid_request(format!("Unknown resource type {other}"))),
        }
    }

    fn check_broker_name(&self, name: &str) -> Result<(), ApiError> {
        if name.is_empty() {
            return Ok(());
        }
        let node_id = self.config.node_id();
        match name.parse::<i32>() {
            Err(_) => {
                Err(ApiError::invalid_request(format!("Node id must be an integer, but it is: {name}")))
            }
            Ok(id) if id != node_id => Err(ApiError::invalid_request(format!(
                "Unexpected broker id, expected {node_id}, but received {name}"
            ))),
            // A broker id must be in canonical form, because `01` would name a different config resource than `1`.
            Ok(_) if name != node_id.to_string() => Err(ApiError::invalid_request(format!(
                "Unexpected broker id, expected {node_id}, but received {name}"
            ))),
            Ok(_) => Ok(()),
        }
    }

    fn validate(
        &self,
        resource_type: i8,
        name: &str,
        before: &ConfigMap,
        configs: &ConfigMap,
    ) -> Result<(), ApiError> {
        match resource_type {
            resource_type::BROKER => match self.broker_refusals.map(|refusals| refusals.get(name)) {
                Some(Some((code, message))) => Err(ApiError::new(*code, message.clone())),
                Some(None) => Ok(()),
                None => validate_broker_change(self.config, before, configs, !name.is_empty())
                    .map_err(|error| ApiError::invalid_request(error.kafka_message())),
            },
            resource_type::CLIENT_METRICS => {
                validate_client_metrics_configs(configs).map_err(|error| match error {
                    MetadataError::Conflict(_) => ApiError::invalid_config(&error),
                    _ => ApiError::invalid_request(error.kafka_message()),
                })
            }
            resource_type::GROUP => {
                validate_group_configs(self.config, configs).map_err(|error| ApiError::invalid_config(&error))
            }
            _ => validate_topic_change(self.config, before, configs)
                .map_err(|error| ApiError::invalid_config(&error)),
        }
    }

    fn check_exists(&self, image: &MetadataImage, resource_type: i8, name: &str) -> Result<(), ApiError> {
        let missing = |code, message: String| Err(ApiError::new(code, message));
        match resource_type {
            resource_type::TOPIC if image.topics().by_name(name).is_none() => {
                missing(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("The topic '{name}' does not exist."))
            }
            resource_type::BROKER
                if !name.is_empty() && image.cluster().broker(self.config.node_id()).is_none() =>
            {
                missing(ErrorCode::BROKER_ID_NOT_REGISTERED, format!("No broker with id {name} found."))
            }
            _ => Ok(()),
        }
    }
}

fn scope(resource_type: i8) -> Scope {
    match resource_type {
        resource_type::BROKER => Scope::Broker,
        resource_type::CLIENT_METRICS => Scope::ClientMetrics,
        resource_type::GROUP => Scope::Group,
        _ => Scope::Topic,
    }
}

/// Resources that a request names more than once.
fn repeated<'a>(resources: impl Iterator<Item = (i8, &'a str)>) -> BTreeSet<(i8, &'a str)> {
    let mut seen = BTreeSet::new();
    resources.filter(|resource| !seen.insert(*resource)).collect()
}

fn check_repeated(repeated: &BTreeSet<(i8, &str)>, resource: (i8, &str)) -> Result<(), ApiError> {
    if repeated.contains(&resource) {
        return Err(ApiError::invalid_request("Each resource must appear at most once."));
    }
    Ok(())
}
