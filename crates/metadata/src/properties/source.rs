//! Where the value of a config comes from.

use std::sync::OnceLock;

use super::table::Property;

/// Where a config's value comes from. The discriminants are the codes of Kafka's DescribeConfigs response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    /// The value comes from a config override of the topic.
    DynamicTopic = 1,
    /// The value comes from a dynamic config of this broker.
    DynamicBroker = 2,
    /// The value comes from a dynamic config of all brokers.
    DynamicDefaultBroker = 3,
    /// The value comes from the properties file or the command line.
    StaticBroker = 4,
    /// The value is the config's default.
    Default = 5,
    /// The value comes from a client-metrics subscription.
    ClientMetrics = 7,
    /// The value comes from a config override of the group.
    Group = 8,
}

impl ConfigSource {
    /// The number of this config source in DescribeConfigs responses.
    pub fn id(self) -> i8 {
        self as i8
    }
}

/// One source of a config's value. Synonyms are listed in order of precedence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The name under which the config is set in one synonym of a DescribeConfigs response.
    pub name: String,
    /// The config's value in one synonym of a DescribeConfigs response; `None` if it must not be shown.
    pub value: Option<String>,
    /// Where this value is set.
    pub source: ConfigSource,
}

/// What every topic inherits from the broker for one config.
pub(super) struct Inherited {
    pub(super) row: &'static Property,
    pub(super) value: Option<String>,
    /// The broker's synonyms, from the property with the highest precedence on.
    pub(super) synonyms: Vec<ConfigSynonym>,
    /// The source in CreateTopics. Unlike in DescribeConfigs, a value that only an older broker property supplies also counts.
    pub(super) new_topic_source: ConfigSource,
}

/// What topics inherit, computed at its first use. A copy starts empty, because a configuration is copied to change it.
#[derive(Default)]
pub(super) struct InheritedByTopics(pub(super) OnceLock<Vec<Inherited>>);

impl Clone for InheritedByTopics {
    fn clone(&self) -> Self {
        Self::default()
    }
}
