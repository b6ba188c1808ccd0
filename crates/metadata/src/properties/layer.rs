//! The dynamic configs of one broker or of all brokers: what is stored, what its references resolve to, and what applies.

use std::collections::{BTreeMap, BTreeSet};

use super::broker_config::parse_ip_overrides;
use super::file::{Origin, PropertySet};
use super::note::{Note, NoteLevel, note};
use super::per_listener::overridden_property;
use super::providers::{PROVIDERS, Resolver};
use super::secrets::references;
use super::table::{Change, Property, Scope, lookup};
use super::value::Value;
use super::{ConfigMap, Release, keys};
use crate::MetadataError;

/// The listener properties that may be set for all brokers at once.
const OF_ALL_LISTENERS: [&str; 3] =
    ["max.connections", "max.connection.creation.rate", "num.network.threads"];
/// If a config provider reference can no longer be resolved, its previous value of up to this length is kept even if other
/// references have used up the shared size limit.
const ALWAYS_KEPT_BYTES: usize = 256;
/// The prefixes of key store and trust store properties, which are dynamic only with a listener prefix.
const OF_STORES: [&str; 3] = ["ssl.keystore.", "ssl.truststore.", "ssl.key.password"];

fn row_of(name: &str) -> Option<&'static Property> {
    lookup(Scope::Broker, name).or_else(|| overridden_property(name))
}

fn is_known(name: &str) -> bool {
    row_of(name).is_some()
}

/// The stored values whose references [`Layer::new`] resolves.
pub(super) fn resolvable<'a>(
    stored: &'a ConfigMap,
    is_of_all_brokers: bool,
    ignored: &'a [String],
) -> impl Iterator<Item = &'a str> {
    let applies = move |name: &str| {
        name != PROVIDERS && is_known(name) && ignored_reason(name, is_of_all_brokers, ignored).is_none()
    };
    stored.iter().filter(move |(name, _)| applies(name)).map(|(_, text)| text.as_str())
}

/// Whether `name` can be set only for a single broker.
pub(super) fn is_per_broker(name: &str) -> bool {
    match lookup(Scope::Broker, name) {
        Some(row) => row.change == Change::PerBroker,
        None => {
            name.starts_with("listener.name.")
                && !overridden_property(name).is_some_and(|row| OF_ALL_LISTENERS.contains(&row.name))
        }
    }
}

/// Parses the value of a dynamic broker config; `None` for an unknown name. Input is untrusted.
pub(super) fn parse(release: Release, name: &str, text: &str) -> Result<Option<Value>, MetadataError> {
    let value = row_of(name).map(|row| release.parse(row, text)).transpose()?;
    // Kafka checks these rules apart from its table of properties.
    let reason = match (name, &value) {
        ("log.retention.ms", Some(Value::Long(0))) => "it must be at least 1, or -1 for no limit",
        ("log.roll.ms", Some(Value::Long(..=0))) => "it must be at least 1",
        ("log.roll.jitter.ms", Some(Value::Long(..0))) => "it must be at least 0",
        ("max.connections.per.ip.overrides", _) if parse_ip_overrides(text).is_none() => {
            "expected address:count,address:count"
        }
        _ => return Ok(value),
    };
    Err(MetadataError::InvalidValue {
        name: name.to_owned(),
        value: text.to_owned(),
        reason: reason.to_owned(),
    })
}

/// One level of dynamic configs: this broker's, or the cluster-wide defaults. Values that came from a config provider are
/// kept only in the field `provided`.
#[derive(Clone, Default)]
pub(super) struct Layer {
    /// The dynamic configs as the metadata log stores them, with references to config providers unresolved.
    pub(super) stored: ConfigMap,
    /// The resolved values of the stored configs that contain references.
    pub(super) provided: PropertySet,
    /// For each config whose provider references could not be resolved, the reason.
    pub(super) failures: BTreeMap<String, String>,
    skipped: BTreeSet<String>,
}

/// The inputs shared by a configuration's two levels of dynamic configs: this broker's and the cluster-wide defaults.
pub(super) struct Context<'a> {
    pub(super) resolver: Resolver<'a>,
    /// The dynamic configs that are not applied, as listed in `dynamic.config.ignore`.
    pub(super) ignored: &'a [String],
}

impl Layer {
    /// Builds one level of dynamic configs, and resolves each config provider reference again. A reference that cannot be
    /// resolved keeps its value from `previous`, because a secret's file may be absent for a moment, and falling back to the
    /// default could delete data or trust an old certificate authority.
    pub(super) fn new(
        stored: &ConfigMap,
        is_of_all_brokers: bool,
        previous: &Self,
        context: &Context<'_>,
        notes: &mut Vec<Note>,
    ) -> Self {
        let mut layer = Self { stored: stored.clone(), ..Self::default() };
        for (name, text) in stored.iter().filter(|(name, _)| is_known(name)) {
            if let Some(reason) = ignored_reason(name, is_of_all_brokers, context.ignored) {
                layer.skip(name, reason, notes);
                continue;
            }
            let found = if name == PROVIDERS { Vec::new() } else { references(text) };
            let declared = found.iter().filter(|it| context.resolver.has(it.provider)).count();
            if declared < found.len() {
                let text = "its ${provider:...} is taken literally, because config.providers does not declare that provider";
                notes.push(note(NoteLevel::Warning, name, text.to_owned()));
            }
            if declared > 0 {
                if let Err(reason) = layer.resolve(name, text, &context.resolver) {
                    layer.keep(name, reason, previous, &context.resolver, notes);
                }
            // Do not validate the values of listener properties here: the listener validates them itself, and never falls
            // back to a weaker setting.
            } else if !name.starts_with("listener.name.")
                && let Err(error) = parse(Release::Kafka3_9, name, text)
            {
                if found.is_empty() {
                    layer.skip(name, error.to_string(), notes);
                } else {
                    let reason = format!("{PROVIDERS} does not declare its provider: {error}");
                    layer.keep(name, reason, previous, &context.resolver, notes);
                }
            }
        }
        layer
    }

    fn resolve(&mut self, name: &str, text: &str, resolver: &Resolver<'_>) -> Result<(), String> {
        let mut one = PropertySet::new();
        one.insert(name, text, Origin::Override);
        one.resolve(name, |reference| match resolver.has(reference.provider) {
            true => resolver.get(reference),
            false => Ok(text[reference.range.clone()].to_owned()),
        })?;
        match parse(Release::Kafka3_9, name, one.get(name).map_or(text, |it| &it.value)) {
            Ok(_) => {
                self.provided.copy_from(&one, name);
                Ok(())
            }
            Err(MetadataError::InvalidValue { reason, .. }) => {
                Err(format!("the provider's value is invalid: {}", one.hide(&reason)))
            }
            Err(_) => Err("the provider's value is invalid".to_owned()),
        }
    }

    fn keep(
        &mut self,
        name: &str,
        reason: String,
        previous: &Self,
        resolver: &Resolver<'_>,
        notes: &mut Vec<Note>,
    ) {
        match previous
            .applied(name)
            .filter(|text| resolver.admits(text.len()) || text.len() <= ALWAYS_KEPT_BYTES)
        {
            Some(text) => {
                self.provided.insert(name, text, Origin::Override);
                self.provided.copy_from(&previous.provided, name);
                let text = format!("keeping the previous value; cannot resolve the dynamic one: {reason}");
                notes.push(note(NoteLevel::Warning, name, text));
            }
            None => self.skip(name, format!("cannot resolve its dynamic value: {reason}"), notes),
        }
        self.failures.insert(name.to_owned(), reason);
    }

    pub(super) fn skip(&mut self, name: &str, reason: String, notes: &mut Vec<Note>) {
        self.skipped.insert(name.to_owned());
        notes.push(note(NoteLevel::Warning, name, self.provided.hide(&reason)));
    }

    /// The value of the dynamic config `name` with its config provider references resolved, even if that config is not
    /// applied.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.provided.get(name).map(|it| &it.value).or_else(|| self.stored.get(name)).map(String::as_str)
    }

    pub(super) fn applied(&self, name: &str) -> Option<&str> {
        self.text(name).filter(|_| !self.skipped.contains(name))
    }
}

/// Why a stored dynamic config is not applied, if it is not. A request to a broker cannot store such a
/// config, but a request to Kafka's controller or to an older release could.
fn ignored_reason(name: &str, is_of_all_brokers: bool, ignored: &[String]) -> Option<String> {
    let reason = if lookup(Scope::Broker, name).is_some_and(Property::is_read_only) {
        "only a restart can change it"
    } else if ignored.iter().any(|it| it == name) {
        let list = keys::DYNAMIC_CONFIG_IGNORE.name;
        return Some(format!("its dynamic value is not applied because it is listed in {list}"));
    } else if OF_STORES.iter().any(|start| name.starts_with(start)) {
        "its dynamic value is ignored, as in Kafka, because it has no listener's prefix"
    } else if is_of_all_brokers && is_per_broker(name) {
        "its dynamic value for all brokers is ignored, as in Kafka; set it for each broker"
    } else {
        return None;
    };
    Some(reason.to_owned())
}
