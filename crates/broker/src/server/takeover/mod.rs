//! Whether weir can replace a Kafka node: startup's checks, and the budget that the node's state needs.
//!
//! Invariant: nothing is locked, written or contacted, so the node may be running. Only [`try_plugin`] contacts the remote store.
//! The machine's own name is looked up if a listener advertises it.

mod advertised;
mod defaults;
mod differences;
mod plugin;
mod sizing;
mod stored_state;
mod survey;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use weir_jvm::Program;
use weir_metadata::controller::unsupported_features;
use weir_metadata::image::MetadataImage;
use weir_metadata::metadata_version::FEATURE_NAME;
use weir_metadata::properties::cluster::controllers;
use weir_metadata::properties::standalone::unidentified_server;
use weir_metadata::properties::{BrokerConfig, Release, is_authentication_property, keys};
use weir_net::SocketBuffers;
use weir_storage::MetaProperties;
use weir_storage::disk::Disk;
use weir_storage::log_dir::META_PROPERTIES;

pub use self::plugin::{decline_plugin, try_plugin};
pub use self::sizing::Budget;
pub(super) use self::stored_state::StoredState;
use super::{children, config, own_quorum, ownership, plan_of, references, release, tiering};
use crate::cluster::member::check_features;
use crate::cluster::quorum::{self, Inspected, StoredQuorum};
use crate::net::peer::Dialer;
use crate::security::authorizer::check_stored_acls;
use crate::security::sasl::Sasl;
use crate::security::tls::check_tls;

/// How many times the takeover check tries to read the node's files, because a running Kafka may delete a snapshot or a
/// segment after it was listed.
const ATTEMPTS: usize = 3;
/// The number of items that a finding names. The rest are only counted.
const MAX_NAMED: usize = 5;

/// One finding of the check whether weir can take over a Kafka node.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The finding's machine-readable category: `properties`, `directories`, `metadata`, `features`, `quorum`, `partitions`,
    /// `tls`, `sasl`, `listeners`, `tiered-storage`, `budget`, `topics`, `requests`, `metrics`, `defaults` or `zookeeper`.
    pub id: &'static str,
    /// The message for the operator: what the takeover check found and what to do.
    pub text: String,
}

impl Finding {
    /// Creates a finding of the takeover check with the identifier `id`.
    pub fn new(id: &'static str, text: impl ToString) -> Self {
        Self { id, text: text.to_string() }
    }
}

/// A summary of the data in the directories of the Kafka node to take over.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The `node.id` of the Kafka node to take over.
    pub node_id: i32,
    /// The cluster id from `meta.properties`.
    pub cluster_id: String,
    /// Whether the node is a cluster member that follows Apache Kafka's controllers.
    pub is_member: bool,
    /// Whether the node runs one of those controllers as its own child process.
    pub is_combined: bool,
    /// The level of `metadata.version`.
    pub metadata_version: i16,
    /// The Kafka release whose defaults and validation weir will follow.
    pub release: Release,
    /// The number of topics in the cluster.
    pub topics: u64,
    /// The number of partitions on this node.
    pub partitions: u64,
    /// The number of local segments on this node.
    pub segments: u64,
    /// The total size of this node's local log segments, in bytes.
    pub log_bytes: u64,
    /// The number of producer entries in the newest producer snapshots of the node's partitions.
    pub producer_entries: u64,
    /// Estimated memory of the groups, offsets and transactional ids in the local coordinator partitions.
    pub coordinator_bytes: u64,
    /// The part of the estimated coordinator memory that is for idle transactional ids, which a smaller budget would evict.
    /// It includes no safety margin.
    evictable_id_bytes: u64,
    /// The estimated memory of all transactional ids in the partitions whose preferred leader is this node, without a margin.
    led_id_bytes: u64,
    /// The estimated lease of the groups in those partitions.
    led_group_bytes: u64,
}

/// The result of [`check`]. weir can take over if there is no blocker.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The contents of the node's directories, or `None` if they could not be read.
    pub node: Option<Node>,
    /// The memory budget that the node needs. `None` if `node` is `None`, or if no budget is enough.
    pub budget: Option<Budget>,
    /// Problems that would refuse startup or break the cluster.
    pub blockers: Vec<Finding>,
    /// Behaviour that will differ from Kafka's.
    pub warnings: Vec<Finding>,
    /// The checks that the takeover report could not make, because only a real startup can.
    pub not_checked: Vec<Finding>,
    /// The optional takeover checks that the user requested and that passed.
    pub verified: Vec<Finding>,
}

impl Report {
    fn block(&mut self, id: &'static str, text: impl ToString) {
        self.blockers.push(Finding::new(id, text));
    }

    fn warn(&mut self, id: &'static str, text: impl ToString) {
        self.warnings.push(Finding::new(id, text));
    }
}

/// Checks the node that `config` describes. Memory grows with the cluster's metadata and with the keys of one coordinator
/// partition.
pub fn check(config: &BrokerConfig) -> Report {
    let mut report = Report::default();
    let stored = identify(config, &mut report).and_then(|id| Some((id, read_metadata(config, &mut report)?)));
    check_own_quorum(config, &mut report);
    let Some((cluster_id, Inspected { image, cannot_lead, cannot_observe })) = stored else {
        check_security(config, config, &mut report);
        return report;
    };
    let config = &release::configure(config, &image).unwrap_or_else(|reason| {
        report.block("properties", reason);
        config.with_release(Release::Kafka4)
    });
    let (quorum_error, unsupported) = if config.is_cluster_member() {
        let text = "the connection and the login to the controllers and the other brokers";
        report.not_checked.push(Finding::new("quorum", text));
        if config.is_combined_node() {
            check_controller(config, &image, &mut report);
        }
        (cannot_observe.filter(|_| !config.is_combined_node()), member_features(config, &image).err())
    } else {
        check_alone(config, &image, &mut report);
        (cannot_lead, unsupported_features(&image))
    };
    report.blockers.extend(quorum_error.map(|error| Finding::new("quorum", error)));
    if image.is_empty() {
        let text = "the feature levels: this node has not fetched any metadata yet";
        report.not_checked.push(Finding::new("features", text));
    } else if let Some(reason) = unsupported {
        report.block("features", reason);
    }
    let dynamic = check_dynamic_configs(config, &image, &mut report);
    check_security(config, &dynamic, &mut report);
    report.blockers.extend(check_stored_acls(config, &image).err().map(|it| Finding::new("properties", it)));
    check_tiering(config, &image, &mut report);
    super::cruise_control::problems(&dynamic).into_iter().for_each(|text| report.warn("metrics", text));
    advertised::compare(config, &image, &mut report);
    defaults::list(config, &image, &mut report);
    differences::list(&dynamic, &image, &mut report);
    let mut node = Node {
        node_id: config.node_id(),
        cluster_id,
        is_member: config.is_cluster_member(),
        is_combined: config.is_combined_node(),
        metadata_version: image.features().metadata_version(),
        release: config.release(),
        topics: image.topics().len() as u64,
        ..Node::default()
    };
    let charged_segments = survey::partitions(config, &image, None, &mut node, &mut report);
    sizing::size(config, &sizing::State { image: &image, node: &node, charged_segments }, &mut report);
    report.node = Some(node);
    report
}

/// The release that the node of `config` follows according to its directories; `None` if they have no metadata yet, or none
/// that can be read. Memory grows with the cluster's metadata.
pub fn stored_release(config: &BrokerConfig) -> Option<Release> {
    let image =
        read_metadata(config, &mut Report::default()).map_or_else(MetadataImage::empty, |it| it.image);
    release::of_kafka(config, &image).or((!image.is_empty()).then_some(Release::Kafka4))
}

/// Formats a list for a message: the first few of `items`, and the number of the others.
fn abbreviated_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = items.into_iter();
    let named: Vec<String> = items.by_ref().take(MAX_NAMED).map(|item| item.to_string()).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

fn meta_properties(dir: &Path) -> Result<MetaProperties, String> {
    let path = dir.join(META_PROPERTIES);
    match Disk::new().read_small(&path, 1 << 20) {
        Ok(Some(bytes)) => MetaProperties::parse(&bytes, &path).map_err(|error| error.to_string()),
        Ok(None) => Err(format!(
            "{} does not exist, so this is not a Kafka log directory; check log.dirs and the mounts",
            path.display()
        )),
        Err(error) => Err(format!("cannot read {}: {error}; run the check as Kafka's user", path.display())),
    }
}

/// The cluster id, if every directory belongs to this node and to one cluster.
fn identify(config: &BrokerConfig, report: &mut Report) -> Option<String> {
    let (paths, _) = config::directories(config);
    let mut clusters: Vec<(String, &PathBuf)> = Vec::new();
    for path in &paths {
        let dir = path.display();
        match meta_properties(path) {
            Err(reason) => report.block("directories", reason),
            Ok(found) if found.node_id != config.node_id() => report.block(
                "directories",
                format!("{dir} belongs to node {}, but node.id is {}", found.node_id, config.node_id()),
            ),
            Ok(found) => {
                if let Err(error) = access(path, Access::WRITE_OK) {
                    report.warn(
                        "directories",
                        format!("this user cannot write to {dir} ({error}); weir's user must"),
                    );
                }
                if let Some(warning) = ownership::warning(path) {
                    report.warn("directories", warning);
                }
                clusters.push((found.cluster_id, path));
            }
        }
    }
    let (id, first) = clusters.first()?;
    if let Some((other_id, other)) = clusters.iter().find(|(other, _)| other != id) {
        let (first, other) = (first.display(), other.display());
        report.block(
            "directories",
            format!("{first} belongs to cluster {id}, but {other} to cluster {other_id}"),
        );
    }
    report.blockers.is_empty().then(|| id.clone())
}

fn read_metadata(config: &BrokerConfig, report: &mut Report) -> Option<Inspected> {
    let dir = PathBuf::from(config.metadata_log_dir());
    let read = || quorum::inspect(&dir, config.node_id());
    (1..ATTEMPTS)
        .fold(read(), |result, _| result.or_else(|_| read()))
        .map_err(|error| {
            report.block("metadata", format!("{error}; check metadata.log.dir, and that Kafka starts on it"))
        })
        .ok()
}

fn member_features(config: &BrokerConfig, image: &MetadataImage) -> Result<(), String> {
    let controller =
        controllers(config).first().map(|it| format!("{}:{}", it.host, it.port)).unwrap_or_default();
    let features = image.features();
    let levels = features.levels().iter().map(|(name, level)| (name.as_str(), *level));
    check_features(levels.chain([(FEATURE_NAME, features.metadata_version())]), &controller)
}

fn check_controller(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    if let Err(reason) =
        super::combined::check_voters(config).and(children::installation(config, Program::Controller))
    {
        report.block("quorum", reason);
    }
    // The advised controller heap is an estimate: 10,000 partitions took 16 MiB, and a snapshot that is being loaded doubles
    // that.
    let (partitions, key) = (image.topics().partition_count() as i64, keys::KAFKA_CONTROLLER_HEAP_BYTES);
    let advised_mib = 64 + partitions / 256;
    if config.get(key) >> 20 < advised_mib {
        let name = key.name;
        report.warn(
            "budget",
            format!("for the cluster's {partitions} partitions, set {name}={advised_mib}MiB or more"),
        );
    }
}

/// The other brokers that are active or have replicas.
pub(super) fn other_brokers(config: &BrokerConfig, image: &MetadataImage) -> BTreeSet<i32> {
    let replicas =
        image.topics().iter().flat_map(|topic| topic.partitions()).flat_map(|it| it.replicas.iter());
    let active = image.cluster().brokers().keys().filter(|id| image.cluster().is_active(**id));
    replicas.chain(active).copied().filter(|id| *id != config.node_id()).collect()
}

/// Checks that the node is alone in its cluster, because a standalone server opens no controller listener and replicates
/// nothing.
fn check_alone(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    let others = other_brokers(config, image);
    if !others.is_empty() {
        let text = format!(
            "this node is the controller of other brokers ({}), and a standalone server cannot be; set \
             kafka.controller.enable=true to run Kafka's controller beside weir",
            abbreviated_list(others)
        );
        report.block("quorum", text);
    }
}

/// Checks the node's quorum settings like [`own_quorum::check`], but without a DNS lookup.
fn check_own_quorum(config: &BrokerConfig, report: &mut Report) {
    match (own_quorum::check_directory(config), unidentified_server(config)) {
        (Err(reason), _) => report.block("quorum", reason),
        (Ok(StoredQuorum::Established), _) | (Ok(_), None) => {}
        (Ok(_), Some(server)) if server.is_another => report.block("quorum", server.refusal),
        (Ok(_), Some(server)) => {
            let text = format!("whether {} in controller.quorum.bootstrap.servers is this node", server.host);
            report.not_checked.push(Finding::new("quorum", text));
        }
    }
}

/// Applies the dynamic broker configs in `image` to `config` and returns the result. Problems with those configs are added
/// to `report`.
fn check_dynamic_configs(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) -> BrokerConfig {
    let configs = image.configs();
    let (dynamic, notes) = config.with_dynamic(&configs.broker_default(), &configs.broker(config.node_id()));
    if let Err(reason) = references::check(&dynamic) {
        report.block("properties", reason);
    }
    for note in notes {
        report.warn("properties", format!("a dynamic config is not applied; move it to the file: {note}"));
    }
    let names = dynamic.dynamic().keys().chain(dynamic.dynamic_default().keys());
    for name in names.filter(|name| is_authentication_property(name)) {
        report.warn("sasl", format!("the dynamic config {name} has no effect; move it to the file"));
    }
    if let count @ 1.. = image.security().tokens().len()
        && crate::security::tokens::key(&dynamic).is_none()
    {
        report
            .warn("sasl", format!("there are {count} delegation tokens, but no delegation.token.secret.key"));
    }
    dynamic
}

fn check_security(config: &BrokerConfig, dynamic: &BrokerConfig, report: &mut Report) {
    match check_tls(dynamic) {
        Ok(warnings) => warnings.into_iter().for_each(|warning| report.warn("tls", dynamic.hide(&warning))),
        Err(reason) => report.block("tls", dynamic.hide(&reason)),
    }
    // A memory budget that is too small is reported separately, and must not prevent the check of the SASL settings.
    let layout = plan_of(config).ok().or_else(|| sizing::layout(config, sizing::MAX_BUDGET_BYTES));
    let Some(memory) = layout.and_then(|layout| layout.memory().ok()) else { return };
    match Sasl::offline(config, &memory) {
        Ok(sasl) if sasl.refreshers().next().is_some() => {
            report.not_checked.push(Finding::new("sasl", "the OAuth key set, which is loaded at startup"));
        }
        Ok(_) => {}
        Err(reason) => report.block("sasl", reason),
    }
    if config.is_cluster_member() {
        let sockets = SocketBuffers::new(0, -1, -1);
        let dialers = [Dialer::controller(config, &memory), Dialer::inter_broker(config, &memory, &sockets)];
        report
            .blockers
            .extend(dialers.into_iter().filter_map(Result::err).map(|it| Finding::new("quorum", it)));
    }
}

fn check_tiering(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    const ID: &str = "tiered-storage";
    let names = image.topics().iter_from("").map(|topic| topic.name());
    let tiered: Vec<&str> = names.filter(|name| tiering::of_topic(config, image, name).is_some()).collect();
    if config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) {
        if let Err(reason) = tiering::check_remote_store(config) {
            report.block(ID, reason);
        }
        if children::plugin_class(config).is_some() {
            return plugin::check(config, report);
        }
        let text = "access to the remote store, the layout of its objects, and 64 B of budget per remote segment; \
                    startup refuses a layout that it cannot read";
        report.not_checked.push(Finding::new(ID, text));
    } else if !tiered.is_empty() {
        let text =
            "remote.log.storage.system.enable is false, but these topics have remote.storage.enable=true";
        report.block(ID, format!("{text}: {}", abbreviated_list(tiered)));
    }
}
