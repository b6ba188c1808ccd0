//! Describes and changes the configs of topics, brokers and groups.

use std::collections::BTreeMap;
use std::fmt;

use weir_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, ErrorCode,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsRequestAlterConfigsResource as AlteredResource,
    IncrementalAlterConfigsRequestAlterableConfig as AlteredConfig,
};

use super::{Admin, check, entry};
use crate::cluster::Request;
use crate::{Error, Result};

/// The most resources in one DescribeConfigs request. It keeps the response well below `control.memory`, as a topic's
/// configs take about 4 KiB.
const RESOURCES_PER_REQUEST: usize = 100;

/// A resource that has configs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ConfigResource {
    /// The configs of the topic with this name.
    Topic(String),
    /// One broker, by id. It must be active.
    Broker(i32),
    /// The dynamic defaults of all brokers (KIP-226).
    BrokerDefaults,
    /// A group with the consumer protocol, by id (KIP-848). It need not exist. It needs Kafka 4.0 or newer.
    Group(String),
}

impl ConfigResource {
    /// The config resource for the topic `name`.
    pub fn topic(name: impl Into<String>) -> Self {
        Self::Topic(name.into())
    }

    /// The config source that marks the values which are set on this resource itself, rather than inherited.
    pub fn own_source(&self) -> ConfigSource {
        match self {
            Self::Topic(_) => ConfigSource::DynamicTopic,
            Self::Broker(_) => ConfigSource::DynamicBroker,
            Self::BrokerDefaults => ConfigSource::DynamicDefaultBroker,
            Self::Group(_) => ConfigSource::DynamicGroup,
        }
    }

    pub(super) fn type_and_name(&self) -> (i8, String) {
        match self {
            Self::Topic(name) => (2, name.clone()),
            Self::Broker(id) => (4, id.to_string()),
            Self::BrokerDefaults => (4, String::new()),
            Self::Group(id) => (32, id.clone()),
        }
    }

    /// The id of the broker that must handle requests about this config resource, or `None` if any broker can.
    fn broker_id(&self) -> Option<i32> {
        if let Self::Broker(id) = self { Some(*id) } else { None }
    }
}

impl fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name:?}"),
            Self::Broker(id) => write!(f, "broker {id}"),
            Self::BrokerDefaults => f.write_str("the broker defaults"),
            Self::Group(id) => write!(f, "group {id:?}"),
        }
    }
}

/// The configs of a resource, by name.
pub type Configs = BTreeMap<String, ConfigEntry>;

/// The effective value of a config.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigEntry {
    /// The value, or `None` if it is unset or sensitive.
    pub value: Option<String>,
    /// The source of the config's value, such as a topic override or a default.
    pub source: ConfigSource,
    /// Whether the broker withholds the value.
    pub is_sensitive: bool,
    /// Whether the config cannot be changed at run time.
    pub is_read_only: bool,
    /// All settings that apply to this config, such as a topic override and a broker default, in order of precedence.
    pub synonyms: Vec<ConfigSynonym>,
}

/// One of the settings that determine a config's value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigSynonym {
    /// The name of the config synonym, such as `log.retention.ms` for a topic's `retention.ms`.
    pub name: String,
    /// The setting's value, or `None` if it is unset or sensitive.
    pub value: Option<String>,
    /// The source of the config's value, such as a topic override or the default.
    pub source: ConfigSource,
}

/// Where a config's value is set. It displays as Kafka's name, such as `DYNAMIC_TOPIC_CONFIG`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigSource {
    /// The value comes from a config that is set on the topic.
    DynamicTopic,
    /// A dynamic config of one broker.
    DynamicBroker,
    /// A dynamic default for all brokers.
    DynamicDefaultBroker,
    /// The broker's properties file.
    StaticBroker,
    /// The built-in default.
    Default,
    /// A source that this client does not know.
    Unknown,
    /// The value is set by a dynamic config of the group.
    DynamicGroup,
}

impl ConfigSource {
    fn from_code(code: i8) -> Self {
        match code {
            1 => Self::DynamicTopic,
            2 => Self::DynamicBroker,
            3 => Self::DynamicDefaultBroker,
            4 => Self::StaticBroker,
            5 => Self::Default,
            8 => Self::DynamicGroup,
            _ => Self::Unknown,
        }
    }
}

impl fmt::Display for ConfigSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DynamicTopic => "DYNAMIC_TOPIC_CONFIG",
            Self::DynamicGroup => "DYNAMIC_GROUP_CONFIG",
            Self::DynamicBroker => "DYNAMIC_BROKER_CONFIG",
            Self::DynamicDefaultBroker => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            Self::StaticBroker => "STATIC_BROKER_CONFIG",
            Self::Default => "DEFAULT_CONFIG",
            Self::Unknown => "UNKNOWN",
        })
    }
}

/// A change to one config (KIP-339). Its `Debug` output omits the value, which may be a password.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigChange {
    name: String,
    operation: Operation,
    value: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Set = 0,
    Delete = 1,
    Append = 2,
    Subtract = 3,
}

impl ConfigChange {
    /// A change that sets a config to a value.
    pub fn set(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { name: name.into(), operation: Operation::Set, value: Some(value.into()) }
    }

    /// A change that removes a config's value, so that the default applies.
    pub fn delete(name: impl Into<String>) -> Self {
        Self { name: name.into(), operation: Operation::Delete, value: None }
    }

    /// Creates a change that appends comma-separated items to a config whose value is a list, such as `cleanup.policy`.
    pub fn append(name: impl Into<String>, items: impl Into<String>) -> Self {
        Self { name: name.into(), operation: Operation::Append, value: Some(items.into()) }
    }

    /// Creates a change that removes the comma-separated `items` from the list-valued config `name`.
    pub fn subtract(name: impl Into<String>, items: impl Into<String>) -> Self {
        Self { name: name.into(), operation: Operation::Subtract, value: Some(items.into()) }
    }
}

impl fmt::Debug for ConfigChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}({:?})", self.operation, self.name)
    }
}

impl Admin {
    /// All configs of a resource, including defaults. For [`ConfigResource::BrokerDefaults`], only those that are set.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION` or `BROKER_NOT_AVAILABLE` if the resource does not exist.
    pub async fn describe_config(&self, resource: &ConfigResource) -> Result<Configs> {
        let results = self.describe_configs_at(resource.broker_id(), &[resource]).await?;
        entry("describing configs", results)?
    }

    /// As [`describe_config`](Self::describe_config) for many resources, in few requests. The inner error is a broker's
    /// refusal to describe that resource.
    pub async fn describe_configs(
        &self,
        resources: &[ConfigResource],
    ) -> Result<BTreeMap<ConfigResource, Result<Configs>>> {
        let mut by_broker: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for resource in resources {
            by_broker.entry(resource.broker_id()).or_default().push(resource);
        }
        let mut described = BTreeMap::new();
        for (broker_id, resources) in by_broker {
            for chunk in resources.chunks(RESOURCES_PER_REQUEST) {
                let results = self.describe_configs_at(broker_id, chunk).await?;
                described.extend(chunk.iter().copied().cloned().zip(results));
            }
        }
        Ok(described)
    }

    /// Describes the configs of `resources`, and returns the results in the same order.
    async fn describe_configs_at(
        &self,
        broker_id: Option<i32>,
        resources: &[&ConfigResource],
    ) -> Result<Vec<Result<Configs>>> {
        let wanted = resources.iter().map(|resource| {
            let (resource_type, resource_name) = resource.type_and_name();
            DescribeConfigsResource {
                resource_type,
                resource_name,
                configuration_keys: None,
                ..Default::default()
            }
        });
        let request = DescribeConfigsRequest {
            resources: wanted.collect(),
            include_synonyms: true,
            ..Default::default()
        };
        let response = self.retry("describing configs", || self.call_broker(broker_id, &request)).await?;
        let result = |resource: &&ConfigResource| {
            let context = format!("describing the configs of {resource}");
            let (kind, name) = resource.type_and_name();
            let found = (response.results.iter())
                .find(|result| result.resource_type == kind && result.resource_name == name);
            let found = entry(&context, found)?;
            check(&context, found.error_code, found.error_message.clone())?;
            Ok(found.configs.iter().map(|config| (config.name.clone(), ConfigEntry::new(config))).collect())
        };
        Ok(resources.iter().map(result).collect())
    }

    /// Applies all `changes` or none, and leaves other configs as they are. Brokers apply them shortly after this returns.
    ///
    /// # Errors
    /// `INVALID_CONFIG` or `INVALID_REQUEST` for a name or value that the broker rejects. [`Error::Unsupported`] before
    /// Kafka 2.3, which can only replace all configs of a resource and would lose passwords and concurrent changes.
    pub async fn alter_config(
        &self,
        resource: &ConfigResource,
        changes: impl IntoIterator<Item = ConfigChange>,
    ) -> Result<()> {
        let context = &format!("changing the configs of {resource}");
        let (resource_type, resource_name) = resource.type_and_name();
        let config = |change: ConfigChange| AlteredConfig {
            name: change.name,
            config_operation: change.operation as i8,
            value: change.value,
            ..Default::default()
        };
        let configs = changes.into_iter().map(config).collect();
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlteredResource { resource_type, resource_name, configs, ..Default::default() }],
            ..Default::default()
        };
        let attempt = || async {
            let result = entry(context, self.call_broker(resource.broker_id(), &request).await?.responses)?;
            check(context, result.error_code, result.error_message)
        };
        self.retry(context, attempt).await.map_err(|error| match error {
            Error::Unsupported(reason) => {
                Error::Unsupported(format!("{context} needs Kafka 2.3 or newer: {reason}"))
            }
            error => error,
        })
    }

    /// Calls the broker with this id, or any broker.
    pub(super) async fn call_broker<R: Request + Clone>(
        &self,
        id: Option<i32>,
        request: &R,
    ) -> Result<R::Response> {
        let Some(id) = id else { return self.cluster.call_any(|_| request.clone()).await };
        let cluster = self.load_cluster().await?;
        let Some(broker) = cluster.broker(id) else {
            let ids: Vec<_> = cluster.brokers.iter().map(|broker| broker.id.to_string()).collect();
            let message = Some(format!("the active brokers are {}", ids.join(", ")));
            return Err(Error::broker(
                format!("finding broker {id}"),
                ErrorCode::BROKER_NOT_AVAILABLE,
                message,
            ));
        };
        self.cluster.call(&broker.address(), |_| request.clone()).await
    }
}

impl ConfigEntry {
    fn new(config: &DescribeConfigsResourceResult) -> Self {
        let synonyms = config.synonyms.iter().map(|synonym| ConfigSynonym {
            name: synonym.name.clone(),
            value: synonym.value.clone(),
            source: ConfigSource::from_code(synonym.source),
        });
        Self {
            value: config.value.clone(),
            source: ConfigSource::from_code(config.config_source),
            is_sensitive: config.is_sensitive,
            is_read_only: config.read_only,
            synonyms: synonyms.collect(),
        }
    }
}
