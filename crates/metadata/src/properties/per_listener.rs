//! Properties that a listener can override: `listener.name.<listener>.[<mechanism>.]<property>`.

use std::fmt;

use super::BrokerConfig;
use super::java::trim;
use super::table::{Handling, Property, Scope, lookup};

/// The value of a property on one listener.
#[derive(Clone, PartialEq, Eq)]
pub struct ListenerSetting {
    /// The full name under which the property is set, including its prefix. Errors should use this name.
    pub name: String,
    /// The property's value on this listener, as trimmed text. It may be a secret.
    pub value: String,
    /// Whether the value is the property's default, because the property is not set for this listener.
    pub is_default: bool,
}

impl fmt::Debug for ListenerSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListenerSetting").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Whether this property can be overridden for one listener with the prefix `listener.name.<listener>.`.
pub(super) fn is_per_listener(property: &str) -> bool {
    property.starts_with("ssl.")
        || property.starts_with("sasl.")
        || [
            "connection.failed.authentication.delay.ms",
            "connections.max.reauth.ms",
            "max.connection.creation.rate",
            "max.connections",
        ]
        .contains(&property)
}

/// The property that `listener.name.<listener>.[<mechanism>.]<property>` overrides; `None` for any other name.
///
/// A listener's name may look like the beginning of a property (`SASL`, `SSL`, `LOG`) and may have dots, so the property is
/// the longest known name at the end that leaves the listener a name.
pub fn overridden_property(name: &str) -> Option<&'static Property> {
    let rest = name.strip_prefix("listener.name.")?;
    let rows = || rest.match_indices('.').filter_map(|(at, _)| lookup(Scope::Broker, &rest[at + 1..]));
    rows().find(|row| is_per_listener(row.name)).or_else(|| rows().next())
}

/// Whether `name` is a listener-prefixed form of a property that weir honours per listener.
pub(super) fn is_listener_override(name: &str) -> bool {
    overridden_property(name).is_some_and(|row| row.handling == Handling::Served && is_per_listener(row.name))
}

impl BrokerConfig {
    /// The value of `property` on a listener: with the prefix of listener and SASL mechanism, else with that of the listener,
    /// else without a prefix, else the default. For each of these names a dynamic value wins over the file's.
    pub fn listener_setting(
        &self,
        listener: &str,
        mechanism: Option<&str>,
        property: &str,
    ) -> Option<ListenerSetting> {
        let prefix = format!("listener.name.{}.", listener.to_lowercase());
        let names = [
            mechanism.map(|mechanism| format!("{prefix}{}.{property}", mechanism.to_lowercase())),
            Some(format!("{prefix}{property}")),
            Some(property.to_owned()),
        ];
        let set = names.into_iter().flatten().find_map(|name| {
            let written = || self.written().get(&name).map(|setting| setting.value.as_str());
            let value = self.dynamic_value(&name).or_else(written)?;
            Some(ListenerSetting { value: trim(value).to_owned(), name, is_default: false })
        });
        set.or_else(|| {
            let value = lookup(Scope::Broker, property)?.default_value()?.to_string();
            Some(ListenerSetting { name: property.to_owned(), value, is_default: true })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{ConfigMap, PropertySet};

    #[test]
    fn no_name_of_a_listener_is_taken_for_a_part_of_the_property() {
        use crate::properties::{is_authentication_property, properties, validate_broker_configs};
        let rows = || properties().iter().filter(|row| row.scope == Scope::Broker);
        let mut words: Vec<String> =
            rows().flat_map(|row| row.name.split('.')).map(str::to_lowercase).collect();
        words.sort();
        words.dedup();
        let dotted = ["a.sasl", "sasl.a", "a.zookeeper", "sasl_ssl"].map(str::to_owned);
        for listener in words.iter().chain(&dotted) {
            for row in rows().filter(|row| is_per_listener(row.name)) {
                let name = format!("listener.name.{listener}.{}", row.name);
                assert_eq!(overridden_property(&name).map(|it| it.name), Some(row.name), "{name}");
                let is_for_login = row.name.starts_with("sasl.") || row.name.ends_with("reauth.ms");
                assert_eq!(is_authentication_property(&name), is_for_login, "{name}");
            }
        }
        let text = "listeners=SASL://:1\nlistener.security.protocol.map=SASL:SASL_SSL\ninter.broker.listener.name=SASL";
        let broker =
            BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap()).unwrap().config;
        let change = |name: &str| {
            validate_broker_configs(
                &broker,
                &ConfigMap::unit(format!("listener.name.sasl.{name}"), "x".to_owned()),
                true,
            )
        };
        change("ssl.keystore.location").unwrap();
        change("plain.sasl.jaas.config").unwrap_err();
    }

    #[test]
    fn the_most_specific_name_wins() {
        let text = "sasl.jaas.config=all\nlistener.name.a.sasl.jaas.config=a\n\
                    listener.name.a.scram-sha-256.sasl.jaas.config=scram\n";
        let set = PropertySet::parse(text.as_bytes()).unwrap();
        let config = BrokerConfig::from_properties(&set).unwrap().config;
        let dynamic = ConfigMap::unit("listener.name.c.sasl.jaas.config".to_owned(), "changed".to_owned());
        let config = config.with_dynamic(&ConfigMap::new(), &dynamic).0;
        let jaas = |listener, mechanism| config.listener_setting(listener, mechanism, "sasl.jaas.config");
        assert_eq!(jaas("A", Some("SCRAM-SHA-256")).unwrap().value, "scram");
        assert_eq!(jaas("A", Some("PLAIN")).unwrap().name, "listener.name.a.sasl.jaas.config");
        assert_eq!(jaas("B", None).unwrap().value, "all");
        assert_eq!(jaas("C", None).unwrap().value, "changed");
        assert!(!format!("{:?}", jaas("C", None)).contains("changed"));
        let protocols = config.listener_setting("A", None, "ssl.enabled.protocols").unwrap();
        assert_eq!((protocols.value.as_str(), protocols.is_default), ("TLSv1.2,TLSv1.3", true));
        assert_eq!(config.listener_setting("A", None, "ssl.key.password"), None);
    }
}
