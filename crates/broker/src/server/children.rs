//! Which child JVMs the properties ask for, and how each is launched.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use weir_jvm::{Installation, Launch, Program, is_agent_option};
use weir_metadata::properties::tiering::{StoreLocation, store_location, store_settings};
use weir_metadata::properties::{BrokerConfig, PropertySet, keys};
use weir_tier::store::{PluginConfig, StoreKind};

use crate::cluster::quorum;
use crate::plan::ChildPlan;
use crate::telemetry::advice::INSTALL_JAVA;

const MIB: u64 = 1 << 20;

/// The settings of plug-ins and config providers have no declared types, so secret settings are recognized by their names.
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
        Program::ConfigProviders => keys::KAFKA_PROVIDER_HEAP_BYTES,
        _ => keys::KAFKA_CONTROLLER_HEAP_BYTES,
    };
    let is_derived = program == Program::Plugin && !config.is_set(key.name);
    (
        if is_derived { plugin_heap_bytes(&store_settings(config)) } else { config.get(key).max(0) as u64 },
        key.name,
    )
}

/// The JVM heap that the storage plug-in needs for the buffers of all concurrent calls. The sizes, and the settings that
/// raise them, are those of Aiven's plug-in; without such settings the result is the default heap size.
fn plugin_heap_bytes(settings: &BTreeMap<String, String>) -> u64 {
    plugin_heap_and_read_bytes(settings).0
}

/// The most downloads that the storage plug-in's heap allows, if there is a plug-in. Further downloads get only half of the
/// heap beyond the default, because the operator may have raised it for larger buffers.
pub(super) fn max_plugin_downloads(config: &BrokerConfig) -> Option<u64> {
    plugin_class(config)?;
    let (default_bytes, read_bytes) = plugin_heap_and_read_bytes(&store_settings(config));
    let further = heap(config, Program::Plugin).0.saturating_sub(default_bytes) / 2 / read_bytes;
    Some(StoreKind::Plugin.download_slots() as u64 + further)
}

fn plugin_heap_and_read_bytes(settings: &BTreeMap<String, String>) -> (u64, u64) {
    /// The storage plug-in's JVM heap for class data, its client of the remote store, and its caches of manifests and
    /// indexes.
    const BASE_BYTES: u64 = 64 * MIB;
    const UPLOAD_BUFFERS: [&str; 3] = [
        "storage.s3.multipart.upload.part.size",
        "storage.gcs.resumable.upload.chunk.size",
        "storage.azure.upload.block.size",
    ];
    // Each of the plug-in's size settings is capped, so that their sum cannot overflow.
    let size = |name: &str| {
        settings.get(name).and_then(|it| it.trim().parse::<u64>().ok()).unwrap_or(0).min(1 << 40)
    };
    let chunk = size("chunk.size").max(4 * MIB);
    let upload_buffer = UPLOAD_BUFFERS.into_iter().map(size).fold(25 * MIB, u64::max);
    // Allow twice the buffer sizes for each segment upload: the remote store's client may duplicate its upload buffer, and
    // compression and encryption each duplicate a chunk.
    let copy = 2 * (upload_buffer + chunk);
    let read = size("fetch.chunk.cache.prefetch.max.size").max(4 * chunk);
    let is_on_heap = settings.get("fetch.chunk.cache.class").is_some_and(|it| it.contains("Memory"));
    let caches =
        size("fetch.indexes.cache.size") + if is_on_heap { size("fetch.chunk.cache.size") } else { 0 };
    let (copies, reads) =
        (StoreKind::Plugin.reserved_uploads() as u64, StoreKind::Plugin.download_slots() as u64);
    // Long-lived objects must fit in the old generation, which is two thirds of the heap.
    ((BASE_BYTES + copies * copy + reads * read + caches * 3 / 2).next_multiple_of(MIB), read)
}

/// The class of the storage plug-in that this node hosts.
pub(super) fn plugin_class(config: &BrokerConfig) -> Option<String> {
    match store_location(config) {
        Ok(StoreLocation::Plugin(class)) if config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) => Some(class),
        _ => None,
    }
}

/// The child JVMs of `config`.
pub(super) fn plans(config: &BrokerConfig) -> Vec<ChildPlan> {
    let programs = [
        config.is_combined_node().then_some(Program::Controller),
        plugin_class(config).map(|_| Program::Plugin),
        config.has_java_providers().then_some(Program::ConfigProviders),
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
        format!("{what} in a JVM, on Kafka's jars: {reason}{INSTALL_JAVA}")
    })
}

pub(super) fn launch(
    config: &BrokerConfig,
    program: Program,
    properties: BTreeMap<String, String>,
) -> Result<Launch, String> {
    let mut launch = Launch::new(installation(config, program)?, program, heap(config, program));
    let inherits_agents =
        program == Program::Controller || (program == Program::Plugin && !config.is_combined_node());
    configure(&mut launch, config.written(), inherits_agents);
    // Kafka refuses an unknown directory in a log directory, but ignores one in the directory of the metadata log.
    launch.spare_directory = Some(Path::new(&config.metadata_log_dir()).join(format!("{}-0", quorum::TOPIC)));
    launch.properties = properties;
    Ok(launch)
}

/// Gives `launch` the JVM options and the secrets of the `written` properties.
pub(super) fn configure(launch: &mut Launch, written: &PropertySet, inherits_agents: bool) {
    let jaas_file =
        written.get("sasl.jaas.config.file").map(|it| it.value.trim_ascii()).filter(|it| !it.is_empty());
    launch.options.extend(jaas_file.map(|path| format!("-Djava.security.auth.login.config={path}")));
    let options = |name: &str| written.get(name).map_or("", |it| &it.value);
    let own = match launch.program {
        Program::Controller => Some("kafka.controller.jvm.options"),
        Program::Plugin => Some("remote.log.storage.plugin.jvm.options"),
        _ => None,
    };
    // Not every child JVM inherits the Java agents in `kafka.jvm.options`, because an agent may open a port and two children
    // cannot listen on the same one.
    launch.add_options(options("kafka.jvm.options"), inherits_agents);
    launch.add_options(own.map_or("", options), true);
    launch.inherits_agents = inherits_agents;
    launch.secrets = written
        .iter()
        .filter(|(name, _)| written.is_provided(name) || is_secret(name))
        .flat_map(|(_, it)| with_quoted_parts(&it.value))
        .collect();
}

pub(super) fn is_secret(name: &str) -> bool {
    SECRET_WORDS.iter().any(|it| name.to_lowercase().contains(it))
}

/// Returns a secret and its quoted parts, because an error about a JAAS entry may quote one of its values.
fn with_quoted_parts(secret: &str) -> impl Iterator<Item = String> {
    std::iter::once(secret).chain(secret.split('"').skip(1).step_by(2)).map(str::to_owned)
}

/// The launch settings of the storage plug-in. With `is_trial`, the node may already be running and hold the ports
/// that the options name.
pub(super) fn plugin(config: &BrokerConfig, class: String, is_trial: bool) -> Result<PluginConfig, String> {
    let timeout = Duration::from_millis(config.get(keys::REMOTE_LOG_STORAGE_PLUGIN_TIMEOUT_MS).max(0) as u64);
    let mut launch = launch(config, Program::Plugin, store_settings(config))?;
    launch.timeout = launch.timeout.max(timeout);
    if is_trial {
        (launch.inherits_agents, launch.spare_directory) = (false, None);
        launch.options.retain(|it| !is_agent_option(it));
    }
    let mut plugin = PluginConfig::new(class, config.node_id(), launch);
    plugin.class_path = config.get(keys::REMOTE_LOG_STORAGE_MANAGER_CLASS_PATH).unwrap_or_default();
    plugin.max_custom_bytes = config.get(keys::REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES).max(0) as usize;
    plugin.timeout = timeout;
    Ok(plugin)
}
