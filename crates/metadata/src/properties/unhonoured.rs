//! Settings that have an effect in Kafka, but none or a different one in weir.

use super::broker_config::BrokerConfig;
use super::note::{Note, NoteLevel, note};
use super::per_listener::{is_listener_override, overridden_property};
use super::release::{Aspect, Release, differences_of_3_9};
use super::suggest;
use super::table::{Handling, Property, Restriction, Scope, is_dynamic_only, lookup};
use super::value::Value;

/// The name prefixes of properties that weir reads although its property table does not list them.
const READ_FAMILIES: [&str; 4] =
    ["config.providers.", "rsm.config.", "rlmm.config.remote.log.metadata.topic.", CRUISE_CONTROL];
const CRUISE_CONTROL: &str = "cruise.control.metrics.";
const METRIC_REPORTERS: &str = "metric.reporters";
const REPORTERS: [&str; 2] = [METRIC_REPORTERS, "kafka.metrics.reporters"];
const JMX_REPORTER: &str = "org.apache.kafka.common.metrics.JmxReporter";

/// Families of properties that are not in the table: each prefix, and how weir handles it.
const FAMILIES: &[(&str, &str)] = &[
    ("rsm.config.", "a setting of remote log storage; its value is never shown"),
    (
        "rlmm.config.",
        "of these settings only those that begin with remote.log.metadata.topic. have an effect",
    ),
    ("config.providers.", "configures a config provider"),
    (CRUISE_CONTROL, "configures Cruise Control's reporter, if metric.reporters names it"),
    ("quota.", "has no effect; set quotas with `weir quota`"),
    ("client.quota.callback.", "Java plug-ins are not loaded"),
    ("confluent.", "belongs to Confluent's server and has no effect"),
    ("strimzi.", "belongs to Strimzi's plug-ins, which are not loaded"),
    ("oauth.", "belongs to Strimzi's OAuth plug-in, which is not loaded"),
    ("ldap.", "belongs to a Java plug-in, which is not loaded"),
];

/// Whether `class` is Cruise Control's reporter, which weir implements itself. Forks may have it in another package.
fn is_cruise_control(class: &str) -> bool {
    class.trim().ends_with(".CruiseControlMetricsReporter")
}

/// Builds the note that is reported for a name which is not a known property of the properties file.
pub(super) fn unknown(name: &str, value: &str) -> Note {
    if let Some((_, text)) = FAMILIES.iter().find(|(family, _)| name.starts_with(family)) {
        return note(NoteLevel::Info, name, (*text).to_owned());
    }
    if is_dynamic_only(name) {
        return note(
            NoteLevel::Warning,
            name,
            "has no effect here, as in Kafka; set it as a dynamic config".to_owned(),
        );
    }
    if let Some(base) =
        name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.')).map(|(_, base)| base)
    {
        return match overridden_property(name) {
            Some(row) if row.handling == Handling::Served => note(
                NoteLevel::Warning,
                name,
                format!("has no effect: {} applies to all listeners; set it without the prefix", row.name),
            ),
            Some(row) => note(NoteLevel::Info, name, row.text.to_owned()),
            None => note(NoteLevel::Warning, name, format!("has no effect: {base} is not a known property")),
        };
    }
    if let Some(row) = lookup(Scope::Topic, name) {
        let remedy = match row.broker_names.first() {
            Some(broker) => format!("the broker property is {broker}"),
            None => "set it on topics".to_owned(),
        };
        return note(NoteLevel::Warning, name, format!("a topic config, which has no effect here; {remedy}"));
    }
    let meant = suggest::meant(Scope::Broker, name, value)
        .map(|near| format!("; did you mean {near}?"))
        .unwrap_or_default();
    note(NoteLevel::Warning, name, format!("unknown property, ignored{meant}"))
}

/// Describes how weir's handling of the property `row` with this `value` differs from Kafka's. Returns `None` if there is no
/// difference, or if `value` is the default.
fn reason(release: Release, row: &Property, value: &Value) -> Option<String> {
    if Some(value) == release.default_of(row).as_ref() || row.is_restricted_to(Restriction::Controllers) {
        return None;
    }
    if let Value::List(classes) = value
        && row.name == METRIC_REPORTERS
        && classes.iter().any(|class| is_cruise_control(class))
    {
        let has_others = classes.iter().any(|class| class != JMX_REPORTER && !is_cruise_control(class));
        let text =
            "Java plug-ins are not loaded, so the reporters other than Cruise Control's report nothing";
        return has_others.then(|| text.to_owned());
    }
    if let Value::List(classes) = value
        && REPORTERS.contains(&row.name)
        && classes.iter().any(|class| class != JMX_REPORTER)
    {
        return Some(format!(
            "Java plug-ins are not loaded, so these reporters report nothing; {}",
            row.text
        ));
    }
    match row.handling {
        Handling::Served if release.has(row) || row.since_4 => None,
        Handling::Served => Some(
            "has no effect, as in Kafka 4; set the limits that end in timestamp.before.max.ms and timestamp.after.max.ms"
                .to_owned(),
        ),
        _ => Some(row.text.to_owned()),
    }
}

/// Returns a warning for each explicitly set property that names a metrics reporter other than Kafka's JMX reporter.
pub(super) fn reporters(config: &BrokerConfig) -> impl Iterator<Item = Note> {
    REPORTERS.into_iter().filter_map(|name| {
        let value = config.value(name).filter(|_| config.written().get(name).is_some())?;
        let is_plugin = matches!(value, Value::List(classes) if classes.iter().any(|it| it != JMX_REPORTER));
        let text = reason(config.release(), lookup(Scope::Broker, name)?, value).filter(|_| is_plugin)?;
        Some(note(NoteLevel::Warning, name, text))
    })
}

impl BrokerConfig {
    /// Whether the static or dynamic `metric.reporters` names Cruise Control's reporter.
    pub fn reports_to_cruise_control(&self) -> bool {
        let written = || self.written().get(METRIC_REPORTERS).map(|it| it.value.as_str());
        self.dynamic_value(METRIC_REPORTERS)
            .or_else(written)
            .is_some_and(|it| it.split(',').any(is_cruise_control))
    }

    /// How weir's handling of a static or dynamic broker property differs from Kafka's. The result never
    /// contains the value.
    pub fn unhonoured_property(&self, name: &str, text: &str) -> Option<String> {
        let Some(row) = lookup(Scope::Broker, name).filter(|row| !is_dynamic_only(row.name)) else {
            let is_read = is_listener_override(name)
                || super::authorization::is_of_the_authorizer(name)
                || READ_FAMILIES.iter().any(|family| name.starts_with(family));
            return (!is_read).then(|| unknown(name, text).text);
        };
        reason(self.release(), row, &row.parse_stored(text).ok()?)
    }

    /// Describes how weir's handling of the dynamic config `name` differs from Kafka's, like
    /// [`BrokerConfig::unhonoured_property`]. `None` if the config is not applied, which [`BrokerConfig::with_dynamic`]
    /// reports.
    pub fn unhonoured_dynamic(&self, name: &str) -> Option<String> {
        let text = self.dynamic_value(name).filter(|_| !is_dynamic_only(name))?;
        if name.starts_with("config.providers") {
            let stored = super::ConfigMap::unit(name.to_owned(), text.to_owned());
            let differs = !super::providers::redeclared(self.written(), &stored).is_empty();
            differs.then(|| "has no effect: only the properties file configures providers".to_owned())
        } else if super::authorization::is_of_the_authorizer(name)
            || name.starts_with("rsm.config.")
            || name.starts_with(CRUISE_CONTROL)
        {
            Some("has no effect: it is read from the properties file only".to_owned())
        } else {
            self.unhonoured_property(name, text)
        }
    }

    /// The warning for a dynamic config of a broker, topic or group that is stored as `text` and has no effect. It does not
    /// contain the value.
    pub fn why_without_effect(&self, scope: Scope, name: &str, text: &str) -> Option<String> {
        let text = if scope == Scope::Broker { self.dynamic_value(name)? } else { text };
        let reason = match lookup(scope, name) {
            _ if scope == Scope::Broker && super::is_authentication_property(name) => {
                "SASL is configured by the properties file only"
            }
            _ if scope == Scope::Broker && name == "config.providers" => {
                return self.unhonoured_dynamic(name);
            }
            None if scope == Scope::Broker => return self.unhonoured_dynamic(name),
            None => "it is unknown",
            Some(_) if name == METRIC_REPORTERS && self.reports_to_cruise_control() => {
                return self.unhonoured_dynamic(name);
            }
            Some(row) if row.handling == Handling::Served => return None,
            Some(row) if row.is_restricted_to(Restriction::Controllers) && self.is_cluster_member() => {
                return None;
            }
            // Do not warn about a topic config that has its default value, because tools that copy topics also set the
            // defaults.
            Some(row) if scope == Scope::Topic && row.parse_stored(text).ok() == row.default_value() => {
                return None;
            }
            Some(_) if name == "log.cleaner.threads" => return None,
            Some(row) => row.text,
        };
        Some(format!("this dynamic config has no effect: {reason}"))
    }

    /// How weir's handling of a stored topic config differs from Kafka's, or why the value could not be set
    /// again.
    pub fn unhonoured_topic_config(&self, name: &str, text: &str) -> Option<String> {
        let Some(row) = lookup(Scope::Topic, name) else { return Some("unknown config, ignored".to_owned()) };
        match (self.release().parse(row, text), row.parse_stored(text)) {
            (Ok(value), _) => reason(self.release(), row, &value),
            (Err(_), Ok(_)) => {
                Some("the stored value applies, but Kafka 4's validation refuses it in a request".to_owned())
            }
            (Err(_), Err(_)) => Some("the stored value is invalid, so the default applies".to_owned()),
        }
    }

    /// The unset properties whose default differs from Kafka 3.9's even on a node that follows 3.9, each with a description
    /// of the difference.
    pub fn defaults_unlike_3_9(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let differing =
            differences_of_3_9().iter().filter(|it| !it.is_applied && it.aspect == Aspect::Default);
        differing.map(|it| (it.property.name, it.text)).filter(|(name, _)| !self.is_set(name))
    }
}
