//! Which child JVMs the properties ask for, and how each is launched.

use std::collections::BTreeMap;
use std::time::Duration;

use weir_jvm::{Installation, Launch, Program};
use weir_metadata::properties::tiering::{StoreLocation, store_location, store_settings};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_tier::store::PluginConfig;

use crate::plan::ChildPlan;

/// A plug-in's settings have no types, so secrets are recognized by their names.
const SECRET_WORDS: [&str; 15] = [
    "password",
    "secret",
    "token",
    "credential",
    "jaas",
    "connection.string",
    "account.key",
    "access.key",
    "keystore.key",
    "passphrase",
    "api.key",
    "apikey",
    "private.key",
    "accesskey",
    "jvm.options",
];

fn heap(config: &BrokerConfig, program: Program) -> (u64, &'static str) {
    let key = match program {
        Program::Plugin => keys::REMOTE_LOG_STORAGE_PLUGIN_HEAP_BYTES,
        _ => keys::KAFKA_CONTROLLER_HEAP_BYTES,
    };
    (config.get(key).max(0) as u64, key.name)
}

/// The class of the storage plug-in that this node hosts.
pub(super) fn plugin_class(config: &BrokerConfig) -> Option<String> {
    match store_location(config) {
        Ok(StoreLocation::Plugin(class)) if config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) => Some(class),
        _ => None,
    }
}

pub(super) fn plans(config: &BrokerConfig) -> Vec<ChildPlan> {
    let programs = [
        config.is_combined_node().then_some(Program::Controller),
        plugin_class(config).map(|_| Program::Plugin),
    ];
    let plan = |program: Program| {
        let (heap_bytes, property) = heap(config, program);
        let bytes = weir_jvm::memory_bytes(heap_bytes);
        ChildPlan { name: program.id(), description: program.to_string(), bytes, heap_bytes, property }
    };
    programs.into_iter().flatten().map(plan).collect()
}

pub(super) fn installation(config: &BrokerConfig, program: Program) -> Result<Installation, String> {
    Installation::find(config.get(keys::KAFKA_LIBS).as_deref()).map_err(|reason| {
        let what = match plugin_class(config).filter(|_| program == Program::Plugin) {
            Some(class) => format!("the storage plug-in {class} runs"),
            None => "a combined node runs Apache Kafka's controller".to_owned(),
        };
        format!("{what} in a JVM, on Kafka's jars: {reason}")
    })
}

pub(super) fn launch(
    config: &BrokerConfig,
    program: Program,
    properties: BTreeMap<String, String>,
) -> Result<Launch, String> {
    let mut launch = Launch::new(installation(config, program)?, program, heap(config, program));
    let written = config.written();
    let jaas_file =
        written.get("sasl.jaas.config.file").map(|it| it.value.trim_ascii()).filter(|it| !it.is_empty());
    launch.options.extend(jaas_file.map(|path| format!("-Djava.security.auth.login.config={path}")));
    let options = written.get("kafka.jvm.options").map_or("", |it| &it.value);
    launch.options.extend(options.split_whitespace().map(str::to_owned));
    let is_secret = |name: &str| {
        written.is_provided(name) || SECRET_WORDS.iter().any(|it| name.to_lowercase().contains(it))
    };
    launch.secrets = written
        .iter()
        .filter(|(name, _)| is_secret(name))
        .flat_map(|(_, it)| with_quoted_parts(&it.value))
        .collect();
    launch.properties = properties;
    Ok(launch)
}

/// An error about a JAAS entry may quote one of its values.
fn with_quoted_parts(secret: &str) -> impl Iterator<Item = String> {
    std::iter::once(secret).chain(secret.split('"').skip(1).step_by(2)).map(str::to_owned)
}

pub(super) fn plugin(config: &BrokerConfig, class: String) -> Result<PluginConfig, String> {
    let timeout = Duration::from_millis(config.get(keys::REMOTE_LOG_STORAGE_PLUGIN_TIMEOUT_MS).max(0) as u64);
    let mut launch = launch(config, Program::Plugin, store_settings(config))?;
    launch.timeout = launch.timeout.max(timeout);
    let mut plugin = PluginConfig::new(class, config.node_id(), launch);
    plugin.class_path = config.get(keys::REMOTE_LOG_STORAGE_MANAGER_CLASS_PATH).unwrap_or_default();
    plugin.max_custom_bytes = config.get(keys::REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES).max(0) as usize;
    plugin.timeout = timeout;
    Ok(plugin)
}
