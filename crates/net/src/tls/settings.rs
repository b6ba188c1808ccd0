//! The `ssl.*` properties of a listener or a client, as text.

use std::collections::BTreeMap;
use std::fmt;

use zeroize::Zeroizing;

use super::error::TlsConfigError;
use crate::java;

/// The values of the properties that are set. `Debug` shows only their names.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TlsSettings(BTreeMap<&'static str, Setting>);

#[derive(Clone, PartialEq, Eq)]
struct Setting {
    name: String,
    value: Zeroizing<String>,
}

impl TlsSettings {
    /// The TLS properties that Kafka defines.
    pub const PROPERTIES: [&str; 23] = [
        "security.providers",
        "ssl.allow.dn.changes",
        "ssl.allow.san.changes",
        "ssl.cipher.suites",
        "ssl.client.auth",
        "ssl.enabled.protocols",
        "ssl.engine.factory.class",
        "ssl.key.password",
        "ssl.keymanager.algorithm",
        "ssl.keystore.certificate.chain",
        "ssl.keystore.key",
        "ssl.keystore.location",
        "ssl.keystore.password",
        "ssl.keystore.type",
        "ssl.principal.mapping.rules",
        "ssl.protocol",
        "ssl.provider",
        "ssl.secure.random.implementation",
        "ssl.trustmanager.algorithm",
        "ssl.truststore.certificates",
        "ssl.truststore.location",
        "ssl.truststore.password",
        "ssl.truststore.type",
    ];
    /// The file of certificate revocation lists. Kafka has no such property; the name is librdkafka's.
    pub const CRL_LOCATION: &str = "ssl.crl.location";
    /// The TLS properties that only a client has. The first is Kafka's, and the others are librdkafka's.
    const CLIENT_PROPERTIES: [&str; 4] = [
        "ssl.endpoint.identification.algorithm",
        "enable.ssl.certificate.verification",
        "ssl.certificate.location",
        "ssl.key.location",
    ];
    /// Maps librdkafka's names of TLS properties to Kafka's names.
    const ALIASES: [(&str, &str); 4] = [
        ("ssl.ca.location", "ssl.truststore.location"),
        ("ssl.ca.pem", "ssl.truststore.certificates"),
        ("ssl.certificate.pem", "ssl.keystore.certificate.chain"),
        ("ssl.key.pem", "ssl.keystore.key"),
    ];

    /// Sets `property`, which errors will call `name`. Returns false if it is not a TLS property.
    pub fn set(&mut self, property: &str, name: &str, value: &str) -> bool {
        let property =
            Self::ALIASES.iter().find(|(alias, _)| *alias == property).map_or(property, |(_, own)| *own);
        let known = Self::PROPERTIES
            .into_iter()
            .chain(Self::CLIENT_PROPERTIES)
            .chain([Self::CRL_LOCATION])
            .find(|known| *known == property);
        if let Some(property) = known {
            self.0.insert(
                property,
                Setting { name: name.to_owned(), value: java::trim(value).to_owned().into() },
            );
        }
        known.is_some()
    }

    /// The name of the first TLS property that has a non-empty value.
    pub fn first(&self) -> Option<&'static str> {
        self.0.keys().copied().find(|property| self.get(property).is_some())
    }

    /// Refuses TLS settings that check certificates for revocation less strictly than the JVM options in the environment ask
    /// for. It blocks.
    ///
    /// Call it for a broker's settings that verify peers. Kafka has no property for these checks, so replacing a Kafka
    /// broker with weir would otherwise disable them unnoticed.
    pub fn check_jvm_revocation(&self) -> Result<(), TlsConfigError> {
        let asked = java::Revocation::of_environment();
        (asked.and_then(|it| it.map_or(Ok(()), |it| it.check(self.get(Self::CRL_LOCATION).is_some()))))
            .map_err(|reason| self.error(Self::CRL_LOCATION, reason))
    }

    /// The paths of the files that the TLS settings name, such as the key store and the trust store.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.0
            .keys()
            .filter(|property| property.ends_with(".location"))
            .filter_map(|property| self.get(property))
    }

    /// The value of a TLS property, or `None` if it is unset or empty.
    pub(super) fn get(&self, property: &str) -> Option<&str> {
        self.get_even_empty(property).filter(|value| !value.is_empty())
    }

    pub(super) fn get_even_empty(&self, property: &str) -> Option<&str> {
        self.0.get(property).map(|setting| setting.value.as_str())
    }

    pub(super) fn list(&self, property: &str) -> Vec<&str> {
        self.get(property)
            .unwrap_or_default()
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect()
    }

    /// Returns the item of `choices` that a TLS property's value names, ignoring case. For any other value, the error
    /// includes the advice `hint`.
    pub(super) fn choice(
        &self,
        property: &'static str,
        choices: &[&'static str],
        hint: &str,
    ) -> Result<Option<&'static str>, TlsConfigError> {
        let Some(value) = self.get(property) else { return Ok(None) };
        match choices.iter().find(|choice| choice.eq_ignore_ascii_case(value)) {
            Some(choice) => Ok(Some(choice)),
            None => Err(self.error(property, format!("{value:?} is not supported; {hint}"))),
        }
    }

    /// Builds a configuration error for the TLS property `property`. If the property's value is a file location, the message
    /// includes that path.
    pub(super) fn error(&self, property: &'static str, reason: impl fmt::Display) -> TlsConfigError {
        let name = self.0.get(property).map_or(property, |setting| &setting.name).to_owned();
        let reason = match self.get(property).filter(|_| property.ends_with(".location")) {
            Some(path) => format!("{path:?}: {reason}"),
            None => reason.to_string(),
        };
        TlsConfigError { property, name, reason }
    }
}

impl fmt::Debug for TlsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
