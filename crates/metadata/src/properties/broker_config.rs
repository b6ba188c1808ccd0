//! The configuration of a broker: typed access to static and dynamic properties.
//!
//! A `BrokerConfig` is immutable and cheap to clone. A dynamic change makes a new one with [`BrokerConfig::with_dynamic`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use super::file::PropertySet;
use super::keys::{self, Key};
use super::layer::{Context, Layer, resolvable};
use super::listeners::{Listeners, split_host_port};
use super::note::{Note, NoteLevel, note};
use super::providers::{ConfigProviders, Resolver};
use super::source::{Inherited, InheritedByTopics};
use super::table::{Property, Scope, index_of, properties};
use super::value::{FromValue, Value};
use super::{ConfigMap, Release};
use crate::MetadataError;

/// The properties of a broker. In order of precedence, a value is this broker's dynamic config, the
/// cluster-wide dynamic default, the static property or the built-in default.
#[derive(Clone)]
pub struct BrokerConfig {
    inner: Arc<Inner>,
}

/// Omits the values, because they include passwords.
impl fmt::Debug for BrokerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BrokerConfig").field("written", &self.inner.written).finish_non_exhaustive()
    }
}

/// The capacity of a running server's memory plan. No dynamic config change may exceed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ceilings {
    /// The maximum number of connections.
    pub connections: u64,
    /// The maximum size of one record batch, in bytes.
    pub batch_bytes: u64,
}

impl Default for Ceilings {
    /// Returns the highest possible ceilings, which restrict no dynamic config change.
    fn default() -> Self {
        Self { connections: u64::MAX, batch_bytes: u64::MAX }
    }
}

/// The memory budget of a running server.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningBudget {
    pub(super) bytes: u64,
    /// A function that returns the highest value, in bytes, to which the memory budget can be raised.
    pub(super) ceiling_bytes: fn() -> u64,
}

type Check = dyn Fn(&BrokerConfig, &BrokerConfig) -> Result<(), String> + Send + Sync;

/// A server's own check of dynamic configs, for what this crate cannot judge, such as a key store's file. It takes the
/// current and the proposed configuration, and returns why the change is refused.
struct ChangeCheck(AssertUnwindSafe<Arc<Check>>);

impl Clone for ChangeCheck {
    fn clone(&self) -> Self {
        ChangeCheck(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

#[derive(Clone)]
struct Inner {
    ceilings: Ceilings,
    running_budget: Option<RunningBudget>,
    change_check: Option<ChangeCheck>,
    written: PropertySet,
    providers: Option<Arc<dyn ConfigProviders>>,
    dynamic: Layer,
    dynamic_default: Layer,
    /// The defaults derived from the memory budget, which replace those of the property table. They are indexed by table
    /// row.
    derived: BTreeMap<usize, Value>,
    /// The rows of the property table whose effective value is a dynamic config.
    overridden: BTreeSet<usize>,
    /// The effective value of each property, indexed by its row in the property table.
    values: Vec<Option<Value>>,
    listeners: Listeners,
    inherited: InheritedByTopics,
}

impl BrokerConfig {
    /// Creates a broker configuration without dynamic or derived values. `values` has one entry for each row of the property
    /// table.
    pub(super) fn new(written: PropertySet, values: Vec<Option<Value>>, listeners: Listeners) -> Self {
        Self {
            inner: Arc::new(Inner {
                ceilings: Ceilings::default(),
                running_budget: None,
                change_check: None,
                written,
                providers: None,
                dynamic: Layer::default(),
                dynamic_default: Layer::default(),
                derived: BTreeMap::new(),
                overridden: BTreeSet::new(),
                values,
                listeners,
                inherited: InheritedByTopics::default(),
            }),
        }
    }

    /// Returns a copy with other dynamic configs, as the metadata image has them: `dynamic_default` for all
    /// brokers and `dynamic` for this one. A dynamic value that is invalid, or that only a restart can
    /// change, is skipped with a note, because another version may have written the log. References to config
    /// providers are read again, which may block.
    pub fn with_dynamic(&self, dynamic_default: &ConfigMap, dynamic: &ConfigMap) -> (Self, Vec<Note>) {
        let mut notes = Vec::new();
        let ignored = self.get(keys::DYNAMIC_CONFIG_IGNORE);
        let context =
            Context { resolver: self.resolver_of_values(dynamic_default, dynamic), ignored: &ignored };
        let all = Layer::new(dynamic_default, true, &self.inner.dynamic_default, &context, &mut notes);
        let own = Layer::new(dynamic, false, &self.inner.dynamic, &context, &mut notes);
        self.with_layers(all, own, notes)
    }

    /// Returns a copy with the resolved dynamic configs of `all` brokers and this broker's `own`.
    fn with_layers(&self, mut all: Layer, mut own: Layer, mut notes: Vec<Note>) -> (Self, Vec<Note>) {
        // Find the value of `max.connections.per.ip.overrides` that will be in effect, regardless of any earlier dynamic
        // value.
        let overrides = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name;
        let written = self.inner.written.get(overrides).map(|setting| setting.value.as_str());
        let effective = own.applied(overrides).or(all.applied(overrides)).or(written);
        let merged = ConfigMap::unit(overrides.to_owned(), effective.unwrap_or_default().to_owned());
        let (mut values, mut overridden) = (self.static_values(), BTreeSet::new());
        for layer in [&mut all, &mut own] {
            let stored = layer.stored.clone();
            for name in stored.keys() {
                let Some((index, text)) = index_of(Scope::Broker, name).zip(layer.applied(name)) else {
                    continue;
                };
                match properties()[index]
                    .parse_stored(text)
                    .and_then(|value| check_admits_clients(self, &merged, name, &value).map(|()| value))
                {
                    Ok(value) => {
                        values[index] = Some(value);
                        overridden.insert(index);
                    }
                    Err(error) => layer.skip(name, error.to_string(), &mut notes),
                }
            }
        }
        let inner = Inner { dynamic: own, dynamic_default: all, overridden, values, ..(*self.inner).clone() };
        let config = Self { inner: Arc::new(inner) };
        // An entry of `cordoned.log.dirs` that is not in `log.dirs` is only a warning, because a drained directory is
        // usually removed from there. The other entries still apply.
        if let Err(error) = super::cordon::check(&config) {
            notes.push(note(
                NoteLevel::Warning,
                keys::CORDONED_LOG_DIRS.name,
                config.hide(&error.to_string()),
            ));
        }
        (config, notes)
    }

    /// Returns a copy that resolves references in dynamic configs with `providers`.
    pub fn with_providers(&self, providers: Arc<dyn ConfigProviders>) -> Self {
        Self { inner: Arc::new(Inner { providers: Some(providers), ..(*self.inner).clone() }) }
    }

    /// Whether the file declares a config provider that runs in a child JVM.
    pub fn has_java_providers(&self) -> bool {
        self.resolver(&[]).needs_jvm()
    }

    /// Whether [`BrokerConfig::with_dynamic`] would start a JVM to resolve these dynamic configs.
    pub fn asks_java_providers(&self, dynamic_default: &ConfigMap, dynamic: &ConfigMap) -> bool {
        self.resolver_of_values(dynamic_default, dynamic).will_start_jvm()
    }

    /// Creates a resolver that expects the references in these dynamic configs.
    fn resolver_of_values(&self, dynamic_default: &ConfigMap, dynamic: &ConfigMap) -> Resolver<'_> {
        let ignored = self.get(keys::DYNAMIC_CONFIG_IGNORE);
        let texts = resolvable(dynamic_default, true, &ignored).chain(resolvable(dynamic, false, &ignored));
        self.resolver(&[dynamic_default, dynamic]).expecting(texts)
    }

    /// Creates a resolver for config provider references. `layers` are the dynamic configs of all brokers and
    /// of this one.
    fn resolver(&self, layers: &[&ConfigMap]) -> Resolver<'_> {
        Resolver::new(self.inner.providers.as_deref(), &self.inner.written, layers)
    }

    /// The two levels of dynamic configs: this broker's own, then the cluster-wide defaults.
    pub(super) fn layers(&self) -> [&Layer; 2] {
        [&self.inner.dynamic, &self.inner.dynamic_default]
    }

    /// The dynamic value of `name` that is in effect, with its references resolved. It may be a secret.
    pub fn dynamic_value(&self, name: &str) -> Option<&str> {
        self.layers().into_iter().find_map(|layer| layer.applied(name))
    }

    /// The bytes per second of the replication throttle `name`, if a dynamic config sets it.
    pub fn throttle_rate(&self, name: &str) -> Option<i64> {
        self.dynamic_value(name).and_then(|_| i64::from_value(self.value(name)))
    }

    /// The stored text of the dynamic config `name`, with its references unresolved, if part of its effective value came
    /// from a config provider.
    pub fn dynamic_reference(&self, name: &str) -> Option<&str> {
        let layer = self.layers().into_iter().find(|layer| layer.applied(name).is_some())?;
        layer.stored.get(name).filter(|_| layer.provided.is_provided(name)).map(String::as_str)
    }

    /// Whether a dynamic config refers to a config provider.
    pub fn has_dynamic_references(&self) -> bool {
        self.layers().iter().any(|it| it.provided.iter().next().is_some() || !it.failures.is_empty())
    }

    /// The dynamic configs whose references could not be resolved, each with the reason. A config of all
    /// brokers is omitted if this broker has its own value.
    pub fn unresolved_dynamic(&self) -> impl Iterator<Item = (&str, &str)> {
        let [own, all] = self.layers();
        let inherited = all.failures.iter().filter(move |(name, _)| own.applied(name).is_none());
        own.failures.iter().chain(inherited).map(|(name, reason)| (name.as_str(), reason.as_str()))
    }

    /// Redacts `message`: each static or dynamic value from a config provider is replaced with its reference.
    pub fn hide(&self, message: &str) -> String {
        let [own, all] = self.layers();
        PropertySet::hide_all(&[self.written(), &own.provided, &all.provided], message)
    }

    /// Returns a copy of the configuration in which `defaults`, the limits derived from the memory budget, replace the
    /// built-in defaults. Explicitly configured and dynamic values stay in effect, and unknown names and invalid values are
    /// ignored.
    pub fn with_defaults(&self, defaults: &[(&str, i64)]) -> Self {
        let mut derived = self.inner.derived.clone();
        for (name, number) in defaults {
            let Some(index) = index_of(Scope::Broker, name) else { continue };
            let is_written = self.inner.written.get(name).is_some();
            if let Ok(value) = properties()[index].parse(&number.to_string())
                && !is_written
            {
                derived.insert(index, value);
            }
        }
        let mut values = self.inner.values.clone();
        for (index, value) in derived.iter().filter(|(index, _)| !self.inner.overridden.contains(index)) {
            values[*index] = Some(value.clone());
        }
        Self { inner: Arc::new(Inner { derived, values, ..(*self.inner).clone() }) }
    }

    /// Whether [`Self::with_defaults`] has given the property a default, even one that equals the built-in one.
    pub fn has_replaced_default(&self, name: &str) -> bool {
        index_of(Scope::Broker, name).is_some_and(|index| self.inner.derived.contains_key(&index))
    }

    /// The Kafka release whose defaults and validation apply to this configuration.
    pub fn release(&self) -> Release {
        self.inner.written.release()
    }

    /// Returns a copy with the defaults and the validation of `release`. A written value stays in effect even
    /// if `release` would refuse it; [`BrokerConfig::from_properties`] reports that.
    pub fn with_release(&self, release: Release) -> Self {
        let written = self.inner.written.with_release(release);
        let config = Self { inner: Arc::new(Inner { written, ..(*self.inner).clone() }) };
        config.with_layers(self.inner.dynamic_default.clone(), self.inner.dynamic.clone(), Vec::new()).0
    }

    /// Whether the file or a dynamic config sets `name`.
    pub fn is_set(&self, name: &str) -> bool {
        self.written().get(name).is_some()
            || self.dynamic().contains_key(name)
            || self.dynamic_default().contains_key(name)
    }

    /// Returns a copy whose dynamic changes are limited by `ceilings`, the capacity of the server's memory
    /// plan.
    pub fn with_ceilings(&self, ceilings: Ceilings) -> Self {
        Self { inner: Arc::new(Inner { ceilings, ..(*self.inner).clone() }) }
    }

    /// Returns a copy of the configuration for a server that runs with a memory budget of `bytes`. A dynamic
    /// `memory.budget.bytes` must lie between `bytes` and the result of `ceiling_bytes` at the time of the check.
    pub fn with_running_budget(&self, bytes: u64, ceiling_bytes: fn() -> u64) -> Self {
        Self {
            inner: Arc::new(Inner {
                running_budget: Some(RunningBudget { bytes, ceiling_bytes }),
                ..(*self.inner).clone()
            }),
        }
    }

    pub(super) fn running_budget(&self) -> Option<RunningBudget> {
        self.inner.running_budget
    }

    /// Returns a copy in which a change of this broker's dynamic configs must also pass `check`, which takes
    /// the current and the proposed configuration.
    pub fn with_change_check(
        &self,
        check: impl Fn(&Self, &Self) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let change_check = Some(ChangeCheck(AssertUnwindSafe(Arc::new(check))));
        Self { inner: Arc::new(Inner { change_check, ..(*self.inner).clone() }) }
    }

    pub(super) fn check_change(&self, proposed: &Self) -> Result<(), String> {
        self.inner.change_check.as_ref().map_or(Ok(()), |ChangeCheck(check)| check.0(self, proposed))
    }

    /// The limits that the server's memory plan puts on dynamic config changes: the number of connections and the size of a
    /// batch.
    pub fn ceilings(&self) -> Ceilings {
        self.inner.ceilings
    }

    /// A property's default on this server: the one derived from the memory budget, or else that of the Kafka release that
    /// the server follows.
    pub(super) fn default_of(&self, row: &Property) -> Option<Value> {
        let index = index_of(row.scope, row.name)?;
        self.inner.derived.get(&index).cloned().or_else(|| self.release().default_of(row))
    }

    /// What topics inherit from this configuration. `compute` runs only at the first call.
    pub(super) fn inherited_by_topics(&self, compute: fn(&Self) -> Vec<Inherited>) -> &[Inherited] {
        self.inner.inherited.0.get_or_init(|| compute(self))
    }

    fn static_values(&self) -> Vec<Option<Value>> {
        let parsed = |row: &Property| match self.inner.written.get(row.name) {
            Some(setting) if row.scope == Scope::Broker => row.parse_stored(&setting.value).ok(),
            _ => self.default_of(row),
        };
        properties().iter().map(parsed).collect()
    }

    /// The effective value of a key.
    ///
    /// # Panics
    /// When the key does not fit the table, which a test excludes.
    pub fn get<T: FromValue>(&self, key: Key<T>) -> T {
        T::from_value(self.value(key.name)).unwrap_or_else(|| panic!("{} does not fit its row", key.name))
    }

    /// The effective value of a broker property, `None` when it has none or is not known.
    pub fn value(&self, name: &str) -> Option<&Value> {
        index_of(Scope::Broker, name).and_then(|index| self.inner.values.get(index)).and_then(Option::as_ref)
    }

    /// The broker's static properties as they were written.
    pub fn written(&self) -> &PropertySet {
        &self.inner.written
    }

    /// The dynamic configs of this broker, as they are stored. [`BrokerConfig::dynamic_value`] has what is in effect.
    pub fn dynamic(&self) -> &ConfigMap {
        &self.inner.dynamic.stored
    }

    /// The cluster-wide dynamic defaults of the broker configs.
    pub fn dynamic_default(&self) -> &ConfigMap {
        &self.inner.dynamic_default.stored
    }

    /// The broker's configured listeners.
    pub fn listeners(&self) -> &Listeners {
        &self.inner.listeners
    }

    /// Id of this node.
    pub fn node_id(&self) -> i32 {
        self.get(keys::NODE_ID)
    }

    /// `memory.budget.bytes`.
    pub fn memory_budget_bytes(&self) -> u64 {
        u64::try_from(self.get(keys::MEMORY_BUDGET_BYTES)).unwrap_or(0)
    }

    /// The log directories, in order.
    pub fn log_dirs(&self) -> Vec<String> {
        self.get(keys::LOG_DIRS).filter(|dirs| !dirs.is_empty()).unwrap_or_else(|| self.get(keys::LOG_DIR))
    }

    /// The directory of the metadata log.
    pub fn metadata_log_dir(&self) -> String {
        let own = self.get(keys::METADATA_LOG_DIR).filter(|dir| !dir.is_empty());
        own.or_else(|| self.log_dirs().into_iter().next()).unwrap_or_default()
    }

    /// The listener, host and port of a dynamic quorum's only controller. `None` if the properties name a
    /// static quorum (`controller.quorum.voters`), or not exactly one bootstrap server.
    pub fn dynamic_quorum(&self) -> Option<(&str, String, u16)> {
        let servers = self.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
        let is_static = !self.get(keys::CONTROLLER_QUORUM_VOTERS).is_empty();
        let [server] = servers.as_slice() else { return None };
        let listener = self.listeners().controller.first().filter(|_| !is_static)?;
        let (host, port) = split_host_port(server)?;
        Some((listener.name.as_str(), host, port))
    }

    /// Host and port of `http.listener`, `None` for no listener.
    pub fn http_listener(&self) -> Option<(String, u16)> {
        split_host_port(&self.get(keys::HTTP_LISTENER))
    }

    /// The host and port of `http.state.listener`, unless it is disabled.
    pub fn http_state_listener(&self) -> Option<(String, u16)> {
        split_host_port(&self.get(keys::HTTP_STATE_LISTENER))
    }

    /// Exceptions to `max.connections.per.ip` by host or address.
    pub fn max_connections_per_ip_overrides(&self) -> BTreeMap<String, i32> {
        parse_ip_overrides(&self.get(keys::MAX_CONNECTIONS_PER_IP_OVERRIDES)).unwrap_or_default()
    }

    /// Whether this broker joins Kafka's controllers instead of being its own: with `process.roles=broker`, or as a combined node.
    pub fn is_cluster_member(&self) -> bool {
        let roles = self.get(keys::PROCESS_ROLES);
        (!roles.is_empty() && roles.iter().all(|role| role == "broker")) || self.is_combined_node()
    }

    /// Whether this is a `broker,controller` node in a cluster of several nodes. Such a node runs Kafka's controller.
    pub fn is_combined_node(&self) -> bool {
        super::combined::is_combined(self.written())
    }

    /// The replication factor of a new topic that specifies none. It is 1 on a standalone server.
    pub fn default_replication_factor(&self) -> i16 {
        if self.is_cluster_member() {
            i16::try_from(self.get(keys::DEFAULT_REPLICATION_FACTOR)).unwrap_or(i16::MAX)
        } else {
            1
        }
    }
}

/// Parses `max.connections.per.ip.overrides`, which has the form `host:count,...`.
pub(super) fn parse_ip_overrides(text: &str) -> Option<BTreeMap<String, i32>> {
    text.split(',')
        .map(str::trim)
        .filter(|pair| !pair.is_empty())
        .map(|pair| {
            let (host, count) = pair.rsplit_once(':')?;
            let count: i32 = count.trim().parse().ok()?;
            (!host.trim().is_empty() && count >= 0).then(|| (host.trim().to_owned(), count))
        })
        .collect()
}

/// Refuses a dynamic value that would lock out every client, so that nobody could revert it. `configs` are
/// the configs set together with it.
pub(super) fn check_admits_clients(
    broker: &BrokerConfig,
    configs: &ConfigMap,
    name: &str,
    value: &Value,
) -> Result<(), MetadataError> {
    let overrides = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES;
    let has_overrides =
        || !configs.get(overrides.name).cloned().unwrap_or_else(|| broker.get(overrides)).trim().is_empty();
    let reason = match super::per_listener::overridden_property(name).map_or(name, |row| row.name) {
        _ if *value != Value::Int(0) => return Ok(()),
        "max.connections" | "max.connection.creation.rate" => {
            "it must be at least 1, or no client could connect"
        }
        "max.connections.per.ip" if !has_overrides() => {
            "it can be 0 only if max.connections.per.ip.overrides is set"
        }
        _ => return Ok(()),
    };
    Err(MetadataError::InvalidValue {
        name: name.to_owned(),
        value: value.to_string(),
        reason: reason.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{Loaded, StartErrors};

    fn load(text: &str) -> Result<Loaded, StartErrors> {
        BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap())
    }

    #[test]
    fn embedded_defaults_make_a_server_on_the_loopback_address() {
        let loaded = BrokerConfig::embedded().unwrap();
        assert!(loaded.notes.is_empty(), "of what nobody set: {:?}", loaded.notes);
        let config = loaded.config;
        assert_eq!(config.listeners().bind[0].host, "127.0.0.1");
        assert_eq!(config.log_dirs(), ["./weir-data"]);
        assert_eq!(config.metadata_log_dir(), "./weir-data");
        assert_eq!(config.memory_budget_bytes(), 256 << 20);
        assert_eq!(config.http_listener(), Some(("127.0.0.1".to_owned(), 9404)));
        assert!(config.get(keys::AUTO_CREATE_TOPICS_ENABLE));
        assert_eq!(config.get(keys::NUM_PARTITIONS), 1);
    }

    #[test]
    fn every_wrong_value_is_reported_at_once() {
        let errors = load("num.partitions=0\nlog.retention.ms=x\nmessage.max.bytes=1mb").unwrap_err();
        assert_eq!(errors.0.len(), 3, "{errors}");
        assert!(errors.to_string().contains("write 1MiB"));
    }

    #[test]
    fn unknown_properties_warn_with_the_nearest_name() {
        let loaded = load("num.partition=3\nretention.ms=5\nrsm.config.bucket=b\nlistener.name.plaintext.ssl.keystore.type=PEM\nlistener.name.plaintext.num.partitions=5").unwrap();
        let text =
            |name: &str| loaded.notes.iter().find(|note| note.property == name).map(|note| note.text.clone());
        assert!(text("num.partition").unwrap().contains("did you mean num.partitions?"));
        assert!(text("retention.ms").unwrap().contains("the broker property is log.retention.ms"));
        assert!(text("rsm.config.bucket").unwrap().contains("remote log storage"));
        assert_eq!(text("listener.name.plaintext.ssl.keystore.type"), None);
        assert!(text("listener.name.plaintext.num.partitions").unwrap().contains("all listeners"));
    }

    #[test]
    fn dynamic_values_win_over_static_ones_and_broken_ones_are_left_out() {
        let config = load("message.max.bytes=1000\nbroker.id=4").unwrap().config;
        assert_eq!(config.node_id(), 4);
        let defaults = ConfigMap::from(vec![("message.max.bytes".to_owned(), "2000".to_owned())]);
        let own = ConfigMap::from(vec![
            ("message.max.bytes".to_owned(), "3000".to_owned()),
            ("max.connections".to_owned(), "many".to_owned()),
            ("num.partitions".to_owned(), "7".to_owned()),
        ]);
        let (changed, notes) = config.with_dynamic(&defaults, &own);
        assert_eq!(changed.get(keys::MESSAGE_MAX_BYTES), 3000);
        assert_eq!(changed.get(keys::NUM_PARTITIONS), 1);
        assert_eq!(changed.node_id(), 4);
        assert_eq!(notes.len(), 2, "{notes:?}");
        let (changed, _) = changed.with_dynamic(&defaults, &ConfigMap::new());
        assert_eq!(changed.get(keys::MESSAGE_MAX_BYTES), 2000);
        let (changed, _) = changed.with_dynamic(&ConfigMap::new(), &ConfigMap::new());
        assert_eq!(changed.get(keys::MESSAGE_MAX_BYTES), 1000);
    }

    #[test]
    fn a_derived_default_replaces_only_dynamic_values_that_are_not_in_effect() {
        for (dynamic, expected) in [("5", 5), ("many", 9)] {
            let own = ConfigMap::from(vec![("max.connections".to_owned(), dynamic.to_owned())]);
            let (config, _) = load("").unwrap().config.with_dynamic(&ConfigMap::new(), &own);
            let config = config.with_defaults(&[("max.connections", 9)]);
            assert_eq!(config.get(keys::MAX_CONNECTIONS), expected);
            let (config, _) = config.with_dynamic(&ConfigMap::new(), &ConfigMap::new());
            assert_eq!(config.get(keys::MAX_CONNECTIONS), 9);
        }
    }

    #[test]
    fn a_default_that_follows_from_the_budget_gives_way_to_what_is_written() {
        let config = load("max.groups=7").unwrap().config;
        let config = config.with_defaults(&[("max.groups", 1), ("max.partitions", 3), ("nonsense", 4)]);
        assert_eq!((config.get(keys::MAX_GROUPS), config.get(keys::MAX_PARTITIONS)), (7, 3));
        let (changed, _) = config.with_dynamic(&ConfigMap::new(), &ConfigMap::new());
        assert_eq!(changed.get(keys::MAX_PARTITIONS), 3);
        let wanted = crate::properties::Describe::default();
        let described = crate::properties::describe_broker(&changed, &wanted);
        let row = described.iter().find(|entry| entry.name == "max.partitions").unwrap();
        assert_eq!(row.value.as_deref(), Some("3"));
        assert_eq!(row.source, crate::properties::ConfigSource::Default);
    }
}
