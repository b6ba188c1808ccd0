//! Descriptions for DescribeConfigs: value, source, synonyms, type and documentation of each config.

use std::collections::BTreeMap;

use super::broker_config::BrokerConfig;
use super::group_config::{broker_property, group_value};
use super::per_listener::overridden_property;
use super::source::{ConfigSource, ConfigSynonym, Inherited};
use super::table::{Property, Scope, lookup, properties};
use super::topic_config::topic_value;
use super::value::PropertyType;
use super::{ConfigMap, Release};

/// The description of one config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The config name.
    pub name: String,
    /// The effective value; `None` if there is none or it must not be shown.
    pub value: Option<String>,
    /// The source of the config's effective value.
    pub source: ConfigSource,
    /// Whether changing the config requires a restart.
    pub read_only: bool,
    /// Whether the value is a secret that must not be shown.
    pub sensitive: bool,
    /// The config's type as [`PropertyType::config_type_id`](super::PropertyType::config_type_id) numbers it, or 0 for an
    /// unknown property.
    pub config_type: i8,
    /// The config's synonyms, which are the places that its value could come from, if they were requested.
    pub synonyms: Vec<ConfigSynonym>,
    /// The config's description, or how weir handles it, if documentation was requested.
    pub documentation: Option<String>,
}

/// The options of a DescribeConfigs request for one resource.
#[derive(Debug, Clone, Copy, Default)]
pub struct Describe<'a> {
    /// The config names to describe, or `None` for all.
    pub names: Option<&'a [String]>,
    /// Whether the description must include each config's synonyms.
    pub synonyms: bool,
    /// Whether the DescribeConfigs request asks for each config's documentation.
    pub documentation: bool,
}

impl Describe<'_> {
    fn wants(&self, name: &str) -> bool {
        self.names.is_none_or(|names| names.is_empty() || names.iter().any(|wanted| wanted == name))
    }

    fn entry(
        &self,
        row: &Property,
        value: Option<String>,
        read_only: bool,
        synonyms: Vec<ConfigSynonym>,
    ) -> ConfigEntry {
        let sensitive = row.kind.is_sensitive();
        ConfigEntry {
            name: row.name.to_owned(),
            value: value.filter(|_| !sensitive),
            source: source_of(&synonyms),
            read_only,
            sensitive,
            config_type: row.kind.config_type_id(),
            synonyms: if self.synonyms { synonyms } else { Vec::new() },
            documentation: self.documentation.then(|| documentation(row)),
        }
    }

    /// The entry for a broker config. Kafka reports a name with a listener's prefix as read-only, although it can be changed.
    fn named_entry(
        &self,
        name: &str,
        row: &Property,
        value: Option<String>,
        synonyms: Vec<ConfigSynonym>,
    ) -> ConfigEntry {
        let read_only = row.is_read_only() || name != row.name;
        ConfigEntry { name: name.to_owned(), ..self.entry(row, value, read_only, synonyms) }
    }

    /// The entry for an unknown config. Its value is hidden, because it may be a secret.
    fn hidden(&self, name: &str, sources: &[ConfigSource]) -> ConfigEntry {
        let synonym =
            |source: &ConfigSource| ConfigSynonym { name: name.to_owned(), value: None, source: *source };
        ConfigEntry {
            name: name.to_owned(),
            value: None,
            source: sources.first().copied().unwrap_or(ConfigSource::Default),
            read_only: true,
            sensitive: true,
            config_type: 0,
            synonyms: if self.synonyms { sources.iter().map(synonym).collect() } else { Vec::new() },
            documentation: None,
        }
    }
}

fn documentation(row: &Property) -> String {
    match row.memory {
        Some(memory) => format!("{}. Memory: {memory}.", row.text),
        None => format!("{}.", row.text),
    }
}

fn shown(release: Release, row: &Property, is_set: bool) -> bool {
    is_set || (release.has(row) && !row.internal)
}

fn source_of(synonyms: &[ConfigSynonym]) -> ConfigSource {
    synonyms.first().map_or(ConfigSource::Default, |synonym| synonym.source)
}

/// The topic configs of a topic without overrides.
fn inherited_by_topics(broker: &BrokerConfig) -> Vec<Inherited> {
    let inherited = |row: &'static Property| {
        let synonyms = |strongest: Option<&&str>| {
            strongest.map_or_else(Vec::new, |name| broker_synonyms(broker, &row.broker_names, name))
        };
        let giving = row.broker_names.iter().find(|name| broker.value(name).is_some());
        Inherited {
            row,
            value: topic_value(broker, &ConfigMap::new(), row).map(|value| value.to_string()),
            synonyms: synonyms(row.broker_names.first()),
            new_topic_source: source_of(&synonyms(giving)),
        }
    };
    properties().iter().filter(|row| row.scope == Scope::Topic).map(inherited).collect()
}

/// The configs of a topic.
pub fn describe_topic(
    broker: &BrokerConfig,
    overrides: &ConfigMap,
    wanted: &Describe<'_>,
) -> Vec<ConfigEntry> {
    topic_entries(broker, overrides, wanted, |inherited| source_of(&inherited.synonyms))
}

/// The configs of a topic as CreateTopics reports them.
pub(crate) fn describe_new_topic(broker: &BrokerConfig, overrides: &ConfigMap) -> Vec<ConfigEntry> {
    topic_entries(broker, overrides, &Describe::default(), |inherited| inherited.new_topic_source)
}

/// Describes a topic's configs. `source` gives the source of a config that the topic does not override.
fn topic_entries(
    broker: &BrokerConfig,
    overrides: &ConfigMap,
    wanted: &Describe<'_>,
    source: fn(&Inherited) -> ConfigSource,
) -> Vec<ConfigEntry> {
    let all = broker.inherited_by_topics(inherited_by_topics);
    let mut entries = Vec::with_capacity(all.len());
    for inherited @ Inherited { row, .. } in all {
        let is_own = overrides.contains_key(row.name);
        if !wanted.wants(row.name) || !shown(broker.release(), row, is_own) {
            continue;
        }
        let (value, source) = match is_own {
            true => {
                (topic_value(broker, overrides, row).map(|it| it.to_string()), ConfigSource::DynamicTopic)
            }
            false => (inherited.value.clone(), source(inherited)),
        };
        let mut synonyms = Vec::new();
        if wanted.synonyms {
            synonyms.extend(is_own.then(|| synonym(row, row.name, value.clone(), source)));
            synonyms.extend_from_slice(&inherited.synonyms);
        }
        entries.push(ConfigEntry { source, ..wanted.entry(row, value, false, synonyms) });
    }
    entries
}

/// Describes the configs of this broker that `wanted` selects, as DescribeConfigs reports them.
pub fn describe_broker(broker: &BrokerConfig, wanted: &Describe<'_>) -> Vec<ConfigEntry> {
    let rows = properties().iter().filter(|row| {
        row.scope == Scope::Broker
            && wanted.wants(row.name)
            && shown(broker.release(), row, broker.is_set(row.name))
    });
    let mut entries: Vec<_> =
        rows.map(|row| broker_entry(broker, wanted, row, &broker_names(row.name), row.name)).collect();
    let mut others: BTreeMap<&str, Vec<ConfigSource>> = BTreeMap::new();
    let layers: [(Vec<&str>, ConfigSource); 3] = [
        (broker.dynamic().keys().map(String::as_str).collect(), ConfigSource::DynamicBroker),
        (broker.dynamic_default().keys().map(String::as_str).collect(), ConfigSource::DynamicDefaultBroker),
        (broker.written().iter().map(|(name, _)| name).collect(), ConfigSource::StaticBroker),
    ];
    for (names, source) in layers {
        for name in names.into_iter().filter(|name| lookup(Scope::Broker, name).is_none()) {
            others.entry(name).or_default().push(source);
        }
    }
    for (name, sources) in others.into_iter().filter(|(name, _)| wanted.wants(name)) {
        entries.push(match described_row(name) {
            Some(row) => broker_entry(broker, wanted, row, &[name, row.name], name),
            None => wanted.hidden(name, &sources),
        });
    }
    entries
}

fn is_text(row: &Property) -> bool {
    matches!(row.kind, PropertyType::String | PropertyType::List | PropertyType::Class)
}

/// The row that gives the type of a broker config, which may have a listener's prefix. Free text under a longer prefix has
/// none, as in Kafka: it may be a plug-in's secret.
fn described_row(name: &str) -> Option<&'static Property> {
    let base = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    lookup(Scope::Broker, base.map_or(name, |(_, base)| base)).or_else(|| {
        overridden_property(name).filter(|row| !matches!(row.kind, PropertyType::String | PropertyType::List))
    })
}

/// Describes the broker config `name`, which is the property `row` or a listener's value of it. `names` are its synonyms.
fn broker_entry(
    broker: &BrokerConfig,
    wanted: &Describe<'_>,
    row: &Property,
    names: &[&str],
    name: &str,
) -> ConfigEntry {
    let written = broker.written();
    let value = match broker.dynamic_reference(name) {
        // Text from a config provider may be a secret. Numbers stay visible, because tools parse them.
        Some(reference) if is_text(row) => Some(reference.to_owned()),
        _ if name == row.name => broker.value(name).map(ToString::to_string),
        _ => broker.dynamic_value(name).or(written.get(name).map(|it| it.value.as_str())).map(str::to_owned),
    };
    let mut entry = wanted.named_entry(name, row, value, broker_synonyms(broker, names, name));
    let is_secret = |name: &str| is_text(row) && written.is_provided(name);
    if is_secret(name) {
        (entry.value, entry.sensitive) = (None, true);
    }
    entry.synonyms.iter_mut().filter(|it| is_secret(&it.name)).for_each(|it| it.value = None);
    entry
}

/// The dynamic configs of all brokers.
pub fn describe_broker_defaults(broker: &BrokerConfig, wanted: &Describe<'_>) -> Vec<ConfigEntry> {
    let mut entries = Vec::new();
    for (name, text) in broker.dynamic_default().iter().filter(|(name, _)| wanted.wants(name)) {
        entries.push(match described_row(name) {
            Some(row) => {
                let synonyms =
                    vec![synonym(row, name, Some(text.clone()), ConfigSource::DynamicDefaultBroker)];
                wanted.named_entry(name, row, Some(text.clone()), synonyms)
            }
            None => wanted.hidden(name, &[ConfigSource::DynamicDefaultBroker]),
        });
    }
    entries
}

/// The configs of a group.
pub fn describe_group(
    broker: &BrokerConfig,
    overrides: &ConfigMap,
    wanted: &Describe<'_>,
) -> Vec<ConfigEntry> {
    let rows = properties().iter().filter(|row| {
        row.scope == Scope::Group
            && wanted.wants(row.name)
            && shown(Release::Kafka4, row, overrides.contains_key(row.name))
    });
    rows.map(|row| {
        let value = group_value(broker, overrides, row).map(|value| value.to_string());
        let mut synonyms = Vec::new();
        if overrides.contains_key(row.name) {
            synonyms.push(synonym(row, row.name, value.clone(), ConfigSource::Group));
        }
        match broker_property(row) {
            Some(broker_row) => synonyms.extend(broker_synonyms(broker, &[broker_row.name], broker_row.name)),
            None => {
                let default = row.default_value().map(|value| value.to_string());
                synonyms
                    .extend(default.map(|value| synonym(row, row.name, Some(value), ConfigSource::Default)));
            }
        }
        wanted.entry(row, value, false, synonyms)
    })
    .collect()
}

fn synonym(row: &Property, name: &str, value: Option<String>, source: ConfigSource) -> ConfigSynonym {
    ConfigSynonym { name: name.to_owned(), value: value.filter(|_| !row.kind.is_sensitive()), source }
}

/// All names under which a broker property can be set, in order of precedence.
fn broker_names(name: &'static str) -> Vec<&'static str> {
    const GROUPS: [&[&str]; 4] = [
        &["log.roll.ms", "log.roll.hours"],
        &["log.roll.jitter.ms", "log.roll.jitter.hours"],
        &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
        &["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
    ];
    let group =
        GROUPS.iter().find(|group| group.contains(&name) && name != "log.flush.scheduler.interval.ms");
    group.map_or_else(|| vec![name], |group| group.to_vec())
}

/// The synonyms of a broker property: each layer's values for `names` in order of precedence, starting at the
/// first value for `own`. As in Kafka, a value that only an older name such as `log.retention.hours` supplies
/// is not reported as the source.
fn broker_synonyms(broker: &BrokerConfig, names: &[&str], own: &str) -> Vec<ConfigSynonym> {
    let rows = || names.iter().filter_map(|name| Some((*name, described_row(name)?)));
    let canonical = |row: &Property, text: &str| {
        Some(row.parse_stored(text).map_or_else(|_| text.to_owned(), |value| value.to_string()))
    };
    let mut found = Vec::new();
    for (layer, source) in [
        (broker.dynamic(), ConfigSource::DynamicBroker),
        (broker.dynamic_default(), ConfigSource::DynamicDefaultBroker),
    ] {
        found.extend(rows().filter_map(|(name, row)| {
            layer.get(name).map(|text| synonym(row, name, canonical(row, text), source))
        }));
    }
    found.extend(rows().filter_map(|(name, row)| {
        let setting = broker.written().get(name)?;
        Some(synonym(row, name, canonical(row, &setting.value), ConfigSource::StaticBroker))
    }));
    found.extend(rows().filter(|(name, row)| *name == row.name).filter_map(|(_, row)| {
        Some(synonym(row, row.name, Some(broker.default_of(row)?.to_string()), ConfigSource::Default))
    }));
    let own = found.iter().position(|synonym| synonym.name == own).unwrap_or(found.len());
    found.split_off(own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::PropertySet;

    fn broker(text: &str) -> BrokerConfig {
        BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap()).unwrap().config
    }

    fn map(pairs: &[(&str, &str)]) -> ConfigMap {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    const ALL: Describe<'static> = Describe { names: None, synonyms: true, documentation: true };

    fn find(entries: Vec<ConfigEntry>, name: &str) -> ConfigEntry {
        entries.into_iter().find(|entry| entry.name == name).unwrap()
    }

    fn sources(entry: &ConfigEntry) -> Vec<(&str, &str, ConfigSource)> {
        let row = |synonym: &'_ ConfigSynonym| {
            (synonym.name.clone(), synonym.value.clone().unwrap_or_default(), synonym.source)
        };
        entry
            .synonyms
            .iter()
            .map(row)
            .map(|(name, value, source)| (&*name.leak(), &*value.leak(), source))
            .collect()
    }

    #[test]
    fn a_topics_synonyms_go_from_its_override_to_the_default() {
        let config = broker("log.retention.hours=2");
        let (config, _) =
            config.with_dynamic(&map(&[("log.retention.ms", "77")]), &map(&[("log.retention.ms", "78")]));
        let entry = find(describe_topic(&config, &map(&[("retention.ms", "79")]), &ALL), "retention.ms");
        assert_eq!(
            sources(&entry),
            [
                ("retention.ms", "79", ConfigSource::DynamicTopic),
                ("log.retention.ms", "78", ConfigSource::DynamicBroker),
                ("log.retention.ms", "77", ConfigSource::DynamicDefaultBroker),
                ("log.retention.hours", "2", ConfigSource::StaticBroker),
                ("log.retention.hours", "168", ConfigSource::Default),
            ]
        );
        assert_eq!(
            (entry.value.as_deref(), entry.source, entry.config_type),
            (Some("79"), ConfigSource::DynamicTopic, 5)
        );
        assert!(entry.documentation.unwrap().contains("-1 for no limit"));
        let entry =
            find(describe_topic(&broker("log.retention.hours=2"), &ConfigMap::new(), &ALL), "retention.ms");
        assert_eq!((entry.value.as_deref(), entry.source), (Some("7200000"), ConfigSource::Default));
        assert!(entry.synonyms.is_empty(), "hours are no source of milliseconds");
        let entry =
            find(describe_new_topic(&broker("log.retention.hours=2"), &ConfigMap::new()), "retention.ms");
        assert_eq!((entry.value.as_deref(), entry.source), (Some("7200000"), ConfigSource::StaticBroker));
    }

    #[test]
    fn a_topic_shows_what_kafka_4_shows() {
        let entries = describe_topic(&broker(""), &ConfigMap::new(), &Describe::default());
        assert_eq!(entries.len(), 41 - 3 - 1, "all but what ended with 3.9 and what is internal");
        assert!(
            entries.iter().all(|entry| entry.source == ConfigSource::Default && entry.synonyms.is_empty())
        );
        let names = ["cleanup.policy".to_owned(), "nosuch".to_owned()];
        let one = describe_topic(
            &broker(""),
            &ConfigMap::new(),
            &Describe { names: Some(&names), ..Describe::default() },
        );
        assert_eq!(one.len(), 1);
    }

    #[test]
    fn a_brokers_secrets_and_unknown_settings_are_not_shown() {
        let config = broker("ssl.key.password=secret\nmy.token=secret\nmy.own=1\nmessage.max.bytes=2MiB");
        let (config, _) = config.with_dynamic(&map(&[("my.own", "2")]), &map(&[("my.own", "3")]));
        let entries = describe_broker(&config, &ALL);
        let entry = find(entries.clone(), "my.own");
        let layers =
            [ConfigSource::DynamicBroker, ConfigSource::DynamicDefaultBroker, ConfigSource::StaticBroker];
        assert!(entry.synonyms.iter().map(|synonym| synonym.source).eq(layers));
        assert_eq!(entry.source, ConfigSource::DynamicBroker);
        for name in ["ssl.key.password", "my.token", "my.own"] {
            let entry = find(entries.clone(), name);
            assert!(entry.sensitive && entry.value.is_none());
            assert!(entry.synonyms.iter().all(|synonym| synonym.value.is_none()));
        }
        let entry = find(entries.clone(), "message.max.bytes");
        assert_eq!(
            (entry.value.as_deref(), entry.source, entry.read_only),
            (Some("2097152"), ConfigSource::StaticBroker, false)
        );
        assert!(find(entries, "num.partitions").read_only);
    }

    #[test]
    fn cluster_wide_defaults_and_groups_are_described() {
        let (config, _) = broker("").with_dynamic(&map(&[("log.retention.ms", "77")]), &ConfigMap::new());
        let entries = describe_broker_defaults(&config, &ALL);
        assert_eq!(entries.len(), 1);
        assert_eq!(entries[0].source, ConfigSource::DynamicDefaultBroker);
        let group = describe_group(&config, &map(&[("consumer.session.timeout.ms", "50000")]), &ALL);
        assert_eq!(find(group.clone(), "consumer.session.timeout.ms").source, ConfigSource::Group);
        assert_eq!(find(group, "share.auto.offset.reset").source, ConfigSource::Default);
    }
}
