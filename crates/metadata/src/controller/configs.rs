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

type ChangedResource = IncrementalAlterConfigsRequestAlterConfigsResource;

/// What happens to the configs of a resource that a request does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigMode {
    /// They stay, as in IncrementalAlterConfigs.
    Incremental,
    /// They lose their overrides, as in AlterConfigs.
    Replace,
}

/// Expresses an AlterConfigs request as SET operations, for [`ConfigMode::Replace`].
pub fn to_incremental(request: AlterConfigsRequest) -> IncrementalAlterConfigsRequest {
    let set = |config: AlterConfigsRequestAlterableConfig| IncrementalAlterConfigsRequestAlterableConfig {
        name: config.name,
        value: config.value,
        ..Default::default()
    };
    let resources = request.resources.into_iter().map(|resource| ChangedResource {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: resource.configs.into_iter().map(set).collect(),
        ..Default::default()
    });
    IncrementalAlterConfigsRequest {
        resources: resources.collect(),
        validate_only: request.validate_only,
        ..Default::default()
    }
}

/// Checks the form of each resource of a request, which needs no metadata. Kafka's controller leaves this to the broker.
pub fn check_config_resources(
    request: &IncrementalAlterConfigsRequest,
    mode: ConfigMode,
) -> Vec<Result<(), ApiError>> {
    let mut seen = BTreeSet::new();
    let names = request.resources.iter().map(|it| (it.resource_type, it.resource_name.as_str()));
    let repeated: BTreeSet<_> = names.filter(|name| !seen.insert(*name)).collect();
    let checks = request.resources.iter().map(|resource| {
        if repeated.contains(&(resource.resource_type, resource.resource_name.as_str())) {
            return Err(ApiError::invalid_request("Each resource must appear at most once."));
        }
        check_config_entries(resource.configs.iter().map(|config| {
            (config.name.as_str(), ConfigOp::from_id(config.config_operation), config.value.as_deref())
        }))?;
        match resource.resource_type {
            resource_type::BROKER_LOGGER if mode == ConfigMode::Incremental => Ok(()),
            resource_type::TOPIC
            | resource_type::BROKER
            | resource_type::CLIENT_METRICS
            | resource_type::GROUP => operations(resource).map(drop),
            other => Err(ApiError::invalid_request(format!("Unknown resource type {other}"))),
        }
    });
    checks.collect()
}

/// Checks that no config is named twice, and that each has a value unless it is deleted.
/// Each entry is a name, its operation (`None`: unknown) and its value.
///
/// # Errors
/// INVALID_REQUEST.
pub(crate) fn check_config_entries<'a>(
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

fn operations(resource: &ChangedResource) -> Result<Vec<Operation<'_>>, ApiError> {
    let operations = resource.configs.iter().map(|config| {
        let operation = ConfigOp::from_id(config.config_operation).ok_or_else(|| {
            ApiError::invalid_request(format!("Unknown operations type {}", config.config_operation))
        })?;
        Ok(Operation { name: &config.name, operation, value: config.value.as_deref() })
    });
    operations.collect()
}

impl Controller<'_> {
    /// Handles IncrementalAlterConfigs and AlterConfigs. Each resource gets all of its operations or none. The results are in the order of the request.
    pub fn change_configs(
        &self,
        request: &IncrementalAlterConfigsRequest,
        mode: ConfigMode,
    ) -> ControllerResult<IncrementalAlterConfigsResponse> {
        let mut batch = Batch::new(self);
        let mut responses = Vec::with_capacity(request.resources.len());
        for (resource, check) in request.resources.iter().zip(check_config_resources(request, mode)) {
            let (error_code, error_message) =
                ApiError::parts(check.and_then(|()| self.change_resource(resource, mode, &mut batch)));
            responses.push(IncrementalAlterConfigsResponseAlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                ..Default::default()
            });
        }
        let response = IncrementalAlterConfigsResponse { responses, ..Default::default() };
        batch.finish(response, request.validate_only)
    }

    fn change_resource(
        &self,
        resource: &ChangedResource,
        mode: ConfigMode,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        let (resource_type, resource_name) = (resource.resource_type, resource.resource_name.as_str());
        self.check_resource(resource_type, resource_name)?;
        let current = batch.image().configs().of(resource_type, resource_name);
        let mut changes = Vec::with_capacity(resource.configs.len());
        for Operation { name, operation, value } in operations(resource)? {
            let old = current.get(name).map(String::as_str);
            let new = apply_config_op(scope(resource_type), name, old, operation, value);
            changes.push((name, new.map_err(|error| ApiError::invalid_config(&error))?));
        }
        if mode == ConfigMode::Replace {
            let named: BTreeSet<&str> = changes.iter().map(|(name, _)| *name).collect();
            let lost = current.keys().map(String::as_str).filter(|name| !named.contains(name));
            changes.extend(lost.map(|name| (name, None)));
        }
        self.record_changes(resource_type, resource_name, &current, changes, batch)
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

    fn check_resource(&self, resource_type: i8, name: &str) -> Result<(), ApiError> {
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
            resource_type::BROKER_LOGGER => {
                Err(ApiError::invalid_request("Log levels are altered by the broker, not by its controller."))
            }
            _ => Ok(()),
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
