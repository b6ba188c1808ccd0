//! `weir config`: describes and changes the configs of topics, brokers and groups, with the flags of `kafka-configs.sh`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum, value_parser};
use serde_json::json;
use weir_client::{Admin, ConfigChange, ConfigResource, Configs};
use weir_metadata::properties::{Scope, lookup, meant, overridden_property};

use super::admin::{AdminArgs, Outcome, Report, wrong_arguments};
use super::connection::{name_value, read_properties, warn};

const EXAMPLES: &str = "\
Examples:
  weir config describe orders --all
  weir config alter orders --add-config 'retention.ms=3600000,cleanup.policy=[compact,delete]'
  weir config -b localhost:9092 --alter --entity-type brokers --entity-default --delete-config log.retention.ms";

/// Arguments of `weir config`.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    group = ArgGroup::new("action").required(true).args(["describe", "alter"]),
    group = ArgGroup::new("entity").required(true).args(["entity_type", "topic", "broker", "broker_defaults", "group"]),
    group = ArgGroup::new("name").args(["entity_name", "entity_default", "topic", "broker", "broker_defaults", "group"]),
    group = ArgGroup::new("change").multiple(true).conflicts_with("describe"),
)]
pub(crate) struct Arguments {
    /// Show the configs that are set on the entity, or on each entity of the type
    #[arg(long)]
    describe: bool,
    /// Change the entity's configs atomically
    #[arg(long, requires_all = ["name", "change"])]
    alter: bool,
    /// The kind of entity
    #[arg(long, value_enum, value_name = "TYPE")]
    entity_type: Option<EntityType>,
    /// A topic's name, a broker's id or a group's id
    #[arg(long, value_name = "NAME")]
    entity_name: Option<String>,
    /// The defaults of all brokers
    #[arg(long)]
    entity_default: bool,
    /// Short for --entity-type topics --entity-name TOPIC
    #[arg(long, short = 't', value_parser = super::partitions::one_topic)]
    topic: Option<String>,
    /// Short for --entity-type brokers --entity-name ID
    #[arg(long, value_name = "ID", value_parser = value_parser!(i32).range(0..))]
    broker: Option<i32>,
    /// Short for --entity-type brokers --entity-default
    #[arg(long)]
    broker_defaults: bool,
    /// Short for --entity-type groups --entity-name GROUP
    #[arg(long)]
    group: Option<String>,
    /// Also describe inherited and default values
    #[arg(long, conflicts_with = "alter")]
    all: bool,
    /// Configs to set; a value with commas goes in square brackets
    #[arg(long, value_name = "NAME=VALUE,…", group = "change", value_parser = settings)]
    add_config: Vec<Settings>,
    /// Only to suggest --add-config for a word of the form NAME=VALUE
    #[arg(long, hide = true, group = "change")]
    setting_as_word: Vec<String>,
    /// A Java properties file of configs to set
    #[arg(long, value_name = "FILE", group = "change")]
    add_config_file: Option<PathBuf>,
    /// Configs to remove, so that their defaults apply
    #[arg(long, value_name = "NAME,…", group = "change", value_delimiter = ',')]
    delete_config: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EntityType {
    #[value(alias = "topic")]
    Topics,
    #[value(alias = "broker")]
    Brokers,
    #[value(alias = "group")]
    Groups,
}

type Settings = Vec<(String, String)>;

/// Parses `a=1,b=[x,y]`.
fn settings(mut text: &str) -> Result<Settings, String> {
    let expected = || {
        "expected NAME=VALUE,…, with a list in square brackets, as in cleanup.policy=[compact,delete]"
            .to_owned()
    };
    let mut settings = Vec::new();
    loop {
        let (name, _) = name_value(text).ok().filter(|(name, _)| !name.contains(',')).ok_or_else(expected)?;
        let rest = text.split_once('=').map_or("", |(_, rest)| rest.trim_start());
        let (value, rest) = match rest.strip_prefix('[') {
            Some(list) => list.split_once(']').ok_or_else(expected)?,
            None => rest.split_at(rest.find(',').unwrap_or(rest.len())),
        };
        settings.push((name, value.trim_ascii().to_owned()));
        if rest.trim().is_empty() {
            return Ok(settings);
        }
        text = rest.trim_start().strip_prefix(',').ok_or_else(expected)?;
    }
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    if !arguments.setting_as_word.is_empty() {
        wrong_arguments(&format!(
            "to set a config, write --add-config {}",
            arguments.setting_as_word.join(",")
        ));
    }
    let resource = arguments.resource();
    if let Some(resource) = resource.as_ref().filter(|_| arguments.alter) {
        let changes = arguments.changes()?;
        return arguments.admin.run(async |admin, report| alter(admin, resource, &changes, report).await);
    }
    arguments.admin.run(async |admin, report| {
        let resources: Vec<_> = match resource {
            Some(resource) => vec![resource],
            None if arguments.entity_type == Some(EntityType::Topics) => admin
                .list_topics()
                .await?
                .into_iter()
                .map(|topic| ConfigResource::Topic(topic.name))
                .collect(),
            None if arguments.entity_type == Some(EntityType::Groups) => {
                let groups = admin.list_groups().await?.into_iter();
                groups.map(|group| ConfigResource::Group(group.group_id)).collect()
            }
            None => {
                let brokers = admin.describe_cluster().await?.brokers.into_iter();
                brokers
                    .map(|broker| ConfigResource::Broker(broker.id))
                    .chain([ConfigResource::BrokerDefaults])
                    .collect()
            }
        };
        // Describe in chunks, because all configs of a topic take far more memory than the few that are
        // usually printed.
        for resources in resources.chunks(100) {
            for (resource, configs) in admin.describe_configs(resources).await? {
                if let Some(configs) = report.note(configs.map_err(Into::into)) {
                    describe(&resource, configs, arguments.all, report);
                }
            }
        }
        Ok(())
    })
}

impl Arguments {
    /// The resource that the flags name, or `None` for all entities of the type.
    fn resource(&self) -> Option<ConfigResource> {
        match (self.entity_type, &self.entity_name) {
            (Some(EntityType::Topics | EntityType::Groups), _) if self.entity_default => wrong_arguments(
                "topics and groups take their defaults from the brokers; use --entity-type brokers --entity-default",
            ),
            (Some(EntityType::Topics), name) => name.clone().map(ConfigResource::Topic),
            (Some(EntityType::Groups), name) => name.clone().map(ConfigResource::Group),
            _ if self.group.is_some() => self.group.clone().map(ConfigResource::Group),
            (Some(EntityType::Brokers), Some(name)) => match name.parse() {
                Ok(id @ 0..) => Some(ConfigResource::Broker(id)),
                _ => wrong_arguments(&format!("--entity-name {name:?} is not a broker's id, such as 1")),
            },
            _ if self.entity_default || self.broker_defaults => Some(ConfigResource::BrokerDefaults),
            _ => self.topic.clone().map(ConfigResource::Topic).or(self.broker.map(ConfigResource::Broker)),
        }
    }

    /// The new config values by config name. A value of `None` deletes the config.
    fn changes(&self) -> Result<BTreeMap<String, Option<String>>, String> {
        let from_file = self.add_config_file.as_deref().map(read_properties).transpose()?.unwrap_or_default();
        let added = from_file.into_iter().chain(self.add_config.concat());
        let mut changes: BTreeMap<_, _> = added.map(|(name, value)| (name, Some(value))).collect();
        for name in &self.delete_config {
            if changes.insert(name.trim().to_owned(), None).flatten().is_some() {
                wrong_arguments(&format!("{name:?} is both added and deleted"));
            }
        }
        if changes.is_empty() {
            return Err("--add-config-file has no properties".to_owned());
        }
        Ok(changes)
    }
}

/// The resource as `kafka-configs.sh` names it in text, and as its flags do.
fn names(resource: &ConfigResource) -> (String, &'static str, Option<String>) {
    match resource {
        ConfigResource::Topic(name) => (format!("topic {name}"), "topics", Some(name.clone())),
        ConfigResource::Broker(id) => (format!("broker {id}"), "brokers", Some(id.to_string())),
        ConfigResource::Group(id) => (format!("group {id}"), "groups", Some(id.clone())),
        _ => ("brokers in the cluster".to_owned(), "brokers", None),
    }
}

async fn alter(
    admin: &Admin,
    resource: &ConfigResource,
    changes: &BTreeMap<String, Option<String>>,
    report: &mut Report,
) -> Outcome {
    let (added, deleted): (Vec<_>, Vec<_>) = changes.keys().partition(|name| changes[*name].is_some());
    // A broker accepts the deletion of any config name, so deleting a misspelled one would appear to succeed.
    if !deleted.is_empty() {
        let current = admin.describe_config(resource).await?;
        let is_set =
            |name: &String| current.get(name).is_some_and(|entry| entry.source == resource.own_source());
        if let Some(name) = deleted.iter().find(|name| !is_set(name)) {
            return Err(format!("{name:?} is not set on {resource}; nothing was changed").into());
        }
    }
    let operations = changes.iter().map(|(name, value)| match value {
        Some(value) => ConfigChange::set(name, value),
        None => ConfigChange::delete(name),
    });
    admin.alter_config(resource, operations).await?;
    if matches!(resource, ConfigResource::Broker(_) | ConfigResource::BrokerDefaults) {
        warn_of_misspellings(changes);
    }
    let (title, entity_type, entity_name) = names(resource);
    let kind = if entity_name.is_some() { "config" } else { "default config" };
    report.line(&format!("Completed updating {kind} for {title}."));
    report.item(
        json!({ "entity_type": entity_type, "entity_name": entity_name, "added": added, "deleted": deleted }),
    );
    Ok(())
}

/// A broker stores a config of any name, because a plug-in may read it. A misspelled name therefore causes no error.
fn warn_of_misspellings(changes: &BTreeMap<String, Option<String>>) {
    for (name, value) in changes {
        if let Some(meant) = value.as_ref().and_then(|value| meant_broker_config(name, value)) {
            warn(&format!(
                "{name} is not a known broker config; did you mean {meant}? It was stored, and --delete-config removes it"
            ));
        }
    }
}

fn meant_broker_config(name: &str, value: &str) -> Option<String> {
    if lookup(Scope::Broker, name).is_some() {
        return None;
    }
    if let Some((listener, base)) = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'))
    {
        let meant = meant(Scope::Broker, base, value).filter(|_| overridden_property(name).is_none())?;
        return Some(format!("listener.name.{listener}.{meant}"));
    }
    let of_topic = lookup(Scope::Topic, name).and_then(|row| row.broker_names.first());
    of_topic.map(ToString::to_string).or_else(|| meant(Scope::Broker, name, value))
}

fn describe(resource: &ConfigResource, mut configs: Configs, all: bool, report: &mut Report) {
    configs.retain(|_, entry| all || entry.source == resource.own_source());
    let (title, entity_type, entity_name) = names(resource);
    let kind = match entity_name {
        None => "Default",
        Some(_) if all => "All",
        Some(_) => "Dynamic",
    };
    report.line(&format!("{kind} configs for {title} are:"));
    let mut items = BTreeMap::new();
    for (name, entry) in &configs {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "null".to_owned());
        let synonyms: Vec<_> = (entry.synonyms.iter())
            .map(|synonym| format!("{}:{}={}", synonym.source, synonym.name, text(&synonym.value)))
            .collect();
        let (value, sensitive, synonyms) = (text(&entry.value), entry.is_sensitive, synonyms.join(", "));
        report.line(&format!("  {name}={value} sensitive={sensitive} synonyms={{{synonyms}}}"));
        let item = json!({
            "value": entry.value,
            "source": entry.source.to_string(),
            "sensitive": sensitive,
            "read_only": entry.is_read_only,
        });
        items.insert(name, item);
    }
    report.item(json!({ "entity_type": entity_type, "entity_name": entity_name, "configs": items }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_misspelled_broker_config_gets_a_suggestion() {
        for (name, expected) in [
            ("memory.budget", Some("memory.budget.bytes")),
            ("retention.ms", Some("log.retention.ms")),
            ("listener.name.a.ssl.keystore.locaton", Some("listener.name.a.ssl.keystore.location")),
            ("memory.budget.bytes", None),
            ("listener.name.a.plain.sasl.jaas.config", None),
            ("leader.replication.throttled.rate", None),
            ("follower.replication.throttled.rate", None),
            ("replica.alter.log.dirs.io.max.bytes.per.second", None),
            ("config.providers.file.class", None),
        ] {
            assert_eq!(meant_broker_config(name, "1").as_deref(), expected, "{name}");
        }
    }
}
