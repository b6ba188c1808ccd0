//! Properties from the environment: `KAFKA_*` as the apache/kafka image reads it, and Bitnami's `KAFKA_CFG_*`.
//!
//! Invariant: no message holds a variable's value, other than a log directory, because it may be a secret.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use weir_metadata::properties::{
    Note, NoteLevel, Property, PropertySet, Scope, keys, lookup, overridden_property, properties,
};

use crate::commands::connection::read_text;

const PREFIX: &str = "KAFKA_";
pub(super) const BITNAMI_PREFIX: &str = "KAFKA_CFG_";
const CLUSTER_ID: &str = "CLUSTER_ID";
const LOG_DIRS: [&str; 2] = [keys::LOG_DIRS.name, keys::LOG_DIR.name];

/// The environment variables that configure the JVM, Log4j or Kafka's scripts, and so are not broker properties. They are
/// listed without the `KAFKA_` prefix.
const NOT_PROPERTIES: [&str; 16] = [
    "DEBUG",
    "GC_LOG_OPTS",
    "HEAP_OPTS",
    "HOME",
    "JMX_HOSTNAME",
    "JMX_OPTS",
    "JMX_PORT",
    "JVM_PERFORMANCE_OPTS",
    "LOG4J_CMD_OPTS",
    "LOG4J_LOGGERS",
    "LOG4J_OPTS",
    "LOG4J_ROOT_LOGLEVEL",
    "OPTS",
    "TOOLS_LOG4J_LOGLEVEL",
    "VERSION",
    "ENABLE_KRAFT",
];

/// Where the apache/kafka image expects key stores and their passwords.
const SECRETS_DIR: &str = "/etc/kafka/secrets";
/// Variables that name a file in `SECRETS_DIR`. A location property gets the file's path, and a password
/// property its content.
const SECRET_FILES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];
const MAX_PASSWORD_BYTES: u64 = 64 << 10;

/// A variable that sets a property.
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) property: String,
    pub(super) value: String,
}

impl Variable {
    pub(super) fn sets_log_dirs(&self) -> bool {
        LOG_DIRS.contains(&self.property.as_str())
    }
}

/// Whether an environment variable with this name may configure a weir server.
pub(crate) fn configures_server(name: &OsStr) -> bool {
    name == CLUSTER_ID || name.as_encoded_bytes().starts_with(PREFIX.as_bytes())
}

pub(super) fn row(property: &str) -> Option<&'static Property> {
    lookup(Scope::Broker, property)
}

/// The name under which the property set `written` sets `property`: its own, or a synonym such as `log.retention.hours` for
/// `log.retention.ms`.
pub(super) fn written_as<'a>(written: &PropertySet, property: &'a str) -> Option<&'a str> {
    let pairs = [LOG_DIRS, [keys::NODE_ID.name, keys::BROKER_ID.name]];
    let of_topics = properties().iter().map(|row| row.broker_names.as_slice());
    let mut names = vec![property];
    for synonyms in pairs.iter().map(|pair| pair.as_slice()).chain(of_topics) {
        if synonyms.contains(&property) {
            names.extend_from_slice(synonyms);
        }
    }
    names.into_iter().find(|name| written.get(name).is_some())
}

/// Returns the environment variables that take effect, and warnings for those that `explicit` (the properties file and
/// `--override`) overrides.
pub(super) fn read(
    environment: impl Iterator<Item = (OsString, OsString)>,
    explicit: &PropertySet,
) -> Result<(Vec<Variable>, Vec<Note>), String> {
    let mut found: Vec<_> = (environment.filter(|(name, _)| configures_server(name)))
        .map(|(name, value)| (name.to_string_lossy().escape_debug().to_string(), value))
        .collect();
    // If two environment variables set the same property, the more specific one wins, whatever their order in the
    // environment.
    found.sort_by_key(|(name, _)| (!name.starts_with(BITNAMI_PREFIX), !is_secret_file(name), name.clone()));
    let (mut applied, mut notes) = (BTreeMap::<String, Variable>::new(), Vec::new());
    for (name, value) in found {
        let Some(property) = property_of(&name, &value.to_string_lossy()) else { continue };
        let mut lose = |winner: String| {
            let text = format!("the environment variable {name} is not applied: {winner} takes precedence");
            notes.push(Note { level: NoteLevel::Warning, property: property.clone(), text });
        };
        if let Some(written) = written_as(explicit, &property) {
            if explicit.get(&property).is_none_or(|setting| value != *setting.value) {
                lose(format!("{written} in the file or in --override"));
            }
        } else if let Some(first) = applied.get(&property) {
            if value != *first.value {
                lose(first.name.clone());
            }
        } else {
            let value = value_of(&name, &property, &value)
                .map_err(|reason| format!("the environment variable {name}: {reason}"))?;
            applied.insert(property.clone(), Variable { name, property, value });
        }
    }
    let listeners = "listeners";
    if let Some(advertised) = applied.get("advertised.listeners")
        && !advertised.value.is_empty()
        && !applied.contains_key(listeners)
        && explicit.get(listeners).is_none()
    {
        let name = format!("{}, with 0.0.0.0 for each host", advertised.name);
        let value = on_all_interfaces(&advertised.value);
        applied.insert(listeners.to_owned(), Variable { name, property: listeners.to_owned(), value });
    }
    Ok((applied.into_values().collect(), notes))
}

/// Every log directory that a variable names, whether or not it applies, with the variable.
pub(super) fn log_dirs(environment: impl Iterator<Item = (OsString, OsString)>) -> Vec<(String, String)> {
    let mut dirs = Vec::new();
    for (name, value) in environment {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        if property_of(&name, &value).is_some_and(|property| LOG_DIRS.contains(&property.as_str())) {
            dirs.extend(value.split(',').map(|dir| (dir.trim().to_owned(), format!("named by {name}"))));
        }
    }
    dirs
}

pub(super) fn is_secret_file(name: &str) -> bool {
    SECRET_FILES.iter().any(|(known, _)| *known == name)
}

/// The property that a variable sets, if any.
pub(super) fn property_of(name: &str, value: &str) -> Option<String> {
    let when_set = |property: &str| (!value.is_empty()).then(|| property.to_owned());
    if [CLUSTER_ID, "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"].contains(&name) {
        return when_set(keys::CLUSTER_ID.name);
    }
    if let Some((_, property)) = SECRET_FILES.iter().find(|(known, _)| *known == name) {
        return when_set(property);
    }
    let rest = name.strip_prefix(PREFIX).filter(|rest| !rest.is_empty() && !NOT_PROPERTIES.contains(rest))?;
    if is_service_link(name, value) {
        return None;
    }
    let dotted = |rest: &str| rest.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    match name.strip_prefix(BITNAMI_PREFIX) {
        Some(rest) => {
            let plain = dotted(rest);
            let joined = plain.replace("sasl.ssl", "sasl_ssl").replace("sasl.plaintext", "sasl_plaintext");
            // Do not take `SASL_SSL` as the listener's name if that would split a property's name: in
            // LISTENER_NAME_SASL_SSL_KEYSTORE_TYPE, the listener is SASL.
            let splits_property =
                overridden_property(&joined).is_none() && overridden_property(&plain).is_some();
            when_set(if splits_property { &plain } else { &joined })
        }
        None => Some(dotted(rest)),
    }
}

/// The variable that sets a property.
pub(super) fn variable_of(property: &str) -> String {
    PREFIX.to_owned() + &property.replace('_', "__").replace('-', "___").replace('.', "_").to_uppercase()
}

/// Whether Kubernetes injected the variable for a service named `kafka` or `kafka-...`.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_address = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    name.ends_with("_SERVICE_HOST")
        || (name.ends_with("_PORT") && is_address)
        || words.windows(2).any(|pair| pair == ["SERVICE", "PORT"])
        || words.windows(3).any(|three| matches!(three, ["PORT", _, "TCP" | "UDP" | "SCTP"]))
}

fn value_of(name: &str, property: &str, value: &OsStr) -> Result<String, String> {
    let value = value.to_str().ok_or("its value is not UTF-8")?;
    if !is_secret_file(name) {
        return unescape(value)
            .ok_or_else(|| "its value has a malformed \\u escape; write \\\\ for a backslash".into());
    }
    let path = Path::new(SECRETS_DIR).join(value);
    if property.ends_with(".location") {
        return Ok(path.display().to_string());
    }
    // Leave the cause out of the error message: it would repeat the path, and the variable may hold the password itself by
    // mistake.
    let text = read_text(&path, MAX_PASSWORD_BYTES)
        .map_err(|_| format!("it must name a readable text file in {SECRETS_DIR}"))?;
    Ok(text.trim_end_matches('\n').to_owned())
}

/// Kafka's container images copy a variable's value into a properties file, so escapes and continuation lines work in it.
/// Other line breaks are kept.
fn unescape(value: &str) -> Option<String> {
    let mut text = "value=".to_owned();
    let mut lines = value.lines().peekable();
    while let Some(line) = lines.next() {
        text.push_str(&crate::providers::escaped(line).replace('\r', "\\r"));
        let continues = (line.len() - line.trim_end_matches('\\').len()) % 2 == 1;
        if lines.peek().is_some() {
            text.push_str(if continues { "\n" } else { "\\n" });
        }
    }
    Some(PropertySet::parse(text.as_bytes()).ok()?.get("value")?.value.clone())
}

pub(super) fn on_all_interfaces(advertised: &str) -> String {
    let bound = |listener: &str| match (listener.split_once("://"), listener.rsplit_once(':')) {
        (Some((name, _)), Some((_, port))) => format!("{name}://0.0.0.0:{port}"),
        _ => listener.to_owned(),
    };
    advertised.split(',').map(bound).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(variables: &[(&str, &str)], file: &str) -> Vec<String> {
        let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let (variables, _) = read(environment, &PropertySet::parse(file.as_bytes()).unwrap()).unwrap();
        variables.iter().map(|it| format!("{}={}", it.property, it.value)).collect()
    }

    #[test]
    fn every_property_can_be_set_under_both_prefixes() {
        for row in properties().iter().filter(|row| row.scope == Scope::Broker) {
            let name = row.name.replace('_', "__").replace('-', "___").replace('.', "_").to_uppercase();
            for prefix in [PREFIX, BITNAMI_PREFIX] {
                assert_eq!(property_of(&format!("{prefix}{name}"), "1"), Some(row.name.to_lowercase()));
            }
        }
    }

    #[test]
    fn listener_names_keep_their_underscores_and_dashes() {
        for name in [
            "KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___256_SASL_JAAS_CONFIG",
            "KAFKA_CFG_LISTENER_NAME_SASL_SSL_SCRAM___SHA___256_SASL_JAAS_CONFIG",
        ] {
            assert_eq!(
                property_of(name, "x").unwrap(),
                "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config"
            );
        }
    }

    #[test]
    fn a_listener_named_sasl_is_told_from_one_named_sasl_ssl() {
        for (variable, listener) in [("SASL", "sasl"), ("SASL_SSL", "sasl_ssl"), ("A__SASL", "a_sasl")] {
            assert_eq!(
                property_of(&format!("KAFKA_CFG_LISTENER_NAME_{variable}_SSL_KEYSTORE_TYPE"), "x").unwrap(),
                format!("listener.name.{listener}.ssl.keystore.type")
            );
        }
    }

    #[test]
    fn listeners_follow_the_advertised_ones_unless_they_are_set() {
        let advertised = ("KAFKA_ADVERTISED_LISTENERS", "A://host:1,B://[::1]:2");
        assert_eq!(applied(&[advertised], "")[1], "listeners=A://0.0.0.0:1,B://0.0.0.0:2");
        assert_eq!(applied(&[advertised, ("KAFKA_LISTENERS", "A://b:3")], "")[1], "listeners=A://b:3");
        assert_eq!(applied(&[advertised], "listeners=A://b:3").len(), 1);
    }

    #[test]
    fn values_are_read_as_in_a_properties_file() {
        for (value, expected) in [
            ("", ""),
            ("a=b: #c é", "a=b: #c é"),
            ("module required \\\n   user=\"a\";\n", "module required user=\"a\";"),
            ("one\ntwo\\nthree\\\\", "one\ntwo\nthree\\"),
        ] {
            assert_eq!(unescape(value).as_deref(), Some(expected));
        }
        assert_eq!(unescape("\\u12"), None);
    }

    #[test]
    fn no_value_sets_a_second_property_or_panics() {
        let pieces = ["\\", "\n", "\r", "=", " ", "u", "é", "log.dirs=/x", "#", "://", ":", ","];
        let mut random = weir_testkit::rng();
        for _ in 0..2000 {
            let value: String =
                (0..random.usize(..8)).map(|_| pieces[random.usize(..pieces.len())]).collect();
            let environment = [("KAFKA_BROKER_RACK".into(), value.as_str().into())];
            if let Ok((variables, _)) = read(environment.into_iter(), &PropertySet::new()) {
                assert!(matches!(&variables[..], [only] if only.property == "broker.rack"), "{value:?}");
            }
            assert_eq!(on_all_interfaces(&value).split(',').count(), value.split(',').count());
        }
    }
}
