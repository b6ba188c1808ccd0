//! The TLS stores and SASL credentials with which this broker connects to a listener of other nodes.
//!
//! As in Kafka, they are those of the broker's own listener of that name: `listener.name.<name>.*`, then the plain
//! properties, then the JAAS file's sections `<name>.KafkaServer` and `KafkaServer`.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weir_budget::{Budget, Lease};
use weir_metadata::properties::{BrokerConfig, Key, ListenerSetting, SecurityProtocol, keys};
use weir_net::sasl::client::{Login, Settings};
use weir_net::tls::{ClientTls, TlsMemory, TlsSettings};

use crate::net::reloading::Reloading;
use crate::net::tls_source::{Source, Status, Tolerance, is_in_use};
use crate::plan::TlsBudgets;

const JAAS: &str = "sasl.jaas.config";
/// The broker properties that a login reads.
const LOGIN_PROPERTIES: [&str; 14] = [
    JAAS,
    "sasl.client.callback.handler.class",
    "sasl.jaas.config.file",
    "sasl.kerberos.service.name",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.header.urlencode",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.token.endpoint.url",
];

pub(super) fn inter_broker_listener(config: &BrokerConfig) -> Result<(String, SecurityProtocol), String> {
    let listeners = config.listeners();
    let found = listeners.advertised.iter().find(|listener| listener.name == listeners.inter_broker);
    let found = found.ok_or("no listener is the inter-broker listener; set inter.broker.listener.name")?;
    Ok((found.name.clone(), found.security_protocol))
}

/// The credentials for connecting to one listener. Invariant: they include everything that the listener's protocol
/// needs. A failed reload leaves the previous state in use.
pub(super) struct Security {
    pub(super) listener: String,
    mechanism_property: Key<String>,
    /// The memory for outgoing TLS connections, and the budgets for loading their key stores and trust stores.
    tls_memory: Option<(TlsMemory, TlsBudgets)>,
    tls: Option<Reloading<Source, (ClientTls, Lease)>>,
    login: Option<Reloading<LoginSource, Login>>,
}

/// The settings that a login to a peer is built from: the SASL mechanism, and the values of [`LOGIN_PROPERTIES`].
type LoginSource = (String, Vec<(&'static str, ListenerSetting)>);

impl Security {
    /// Loads the credentials for connecting to `listener`. `tls` has the server's TLS budgets, and the budgets for the
    /// sessions and records of these connections.
    pub(super) fn load(
        config: &BrokerConfig,
        (listener, protocol): (String, SecurityProtocol),
        mechanism_property: Key<String>,
        tls: Option<(&TlsBudgets, Budget, Budget)>,
    ) -> Result<Self, String> {
        let tls_memory =
            tls.map(|(all, sessions, records)| (all.memory.with_budgets(sessions, records), all.clone()));
        let mut security = Self { listener, mechanism_property, tls_memory, tls: None, login: None };
        if protocol.uses_tls() {
            let source = security.tls_source(config);
            let tls = security.load_tls(&source, &|_| true)?;
            security.tls = Some(Reloading::new("TLS configuration", source, tls));
        }
        if protocol.uses_sasl() {
            let source = security.login_source(config);
            let login = security.load_login(&source)?;
            security.login = Some(Reloading::new("login", source, login));
        }
        Ok(security)
    }

    pub(super) fn tls(&self) -> Option<ClientTls> {
        self.tls.as_ref().map(|it| it.current().0.clone())
    }

    pub(super) fn tls_status(&self) -> Option<Status> {
        let tls = self.tls.as_ref()?;
        Some(Status { certificate: tls.current().0.certificate().cloned(), is_stale: tls.is_stale() })
    }

    pub(super) fn login(&self) -> Option<Arc<Login>> {
        self.login.as_ref().map(Reloading::current)
    }

    pub(super) fn reload(&self, config: &ArcSwap<BrokerConfig>, is_forced: bool) {
        if let Some(tls) = &self.tls {
            tls.reload(
                config,
                is_forced,
                |config| self.tls_source(config),
                |_, source, (old, _)| {
                    self.load_tls(source, &|new| old.certificate().is_some_and(|it| is_in_use(it, new)))
                },
            );
        }
        if let Some(login) = &self.login {
            login.reload(
                config,
                false,
                |config| self.login_source(config),
                |_, source, _| self.load_login(source),
            );
        }
    }

    fn about(&self, what: impl fmt::Display) -> String {
        format!("connections to listener {}: {what}", self.listener)
    }

    fn tls_source(&self, config: &BrokerConfig) -> Source {
        let mut settings = TlsSettings::default();
        for property in TlsSettings::PROPERTIES
            .into_iter()
            .chain(["ssl.endpoint.identification.algorithm", TlsSettings::CRL_LOCATION])
        {
            if let Some(setting) = config.listener_setting(&self.listener, None, property) {
                settings.set(property, &setting.name, &setting.value);
            }
        }
        Source::of(settings)
    }

    fn load_tls(&self, source: &Source, is_tolerated: Tolerance<'_>) -> Result<(ClientTls, Lease), String> {
        let (memory, stores) =
            self.tls_memory.as_ref().ok_or_else(|| self.about("the memory plan lacks TLS"))?;
        source.settings.check_jvm_revocation().map_err(|error| self.about(error))?;
        let heap_bytes = |_: &ClientTls| source.client_bytes();
        let load = |settings: &_| ClientTls::load_tolerating(settings, is_tolerated);
        let (tls, lease) = source.load(stores, load, heap_bytes).map_err(|error| self.about(error))?;
        Ok((tls.with_memory(memory.clone()), lease))
    }

    fn login_source(&self, config: &BrokerConfig) -> LoginSource {
        let mechanism = config.get(self.mechanism_property);
        let jaas_name = self.jaas_property(&mechanism);
        let setting = |property| {
            let setting = config.listener_setting(&self.listener, Some(&mechanism), property)?;
            // Kafka reads a broker's `sasl.jaas.config` only if its name is prefixed with both the listener and the SASL
            // mechanism.
            (!setting.is_default && (property != JAAS || setting.name == jaas_name))
                .then_some((property, setting))
        };
        let settings = LOGIN_PROPERTIES.into_iter().filter_map(setting).collect();
        (mechanism, settings)
    }

    fn jaas_property(&self, mechanism: &str) -> String {
        format!("listener.name.{}.{mechanism}.{JAAS}", self.listener).to_lowercase()
    }

    fn load_login(&self, (mechanism, values): &LoginSource) -> Result<Login, String> {
        let mut settings = Settings::default();
        settings.set("sasl.mechanism", mechanism);
        for (property, setting) in values {
            settings.set(property, &setting.value);
        }
        let own_section = format!("{}.KafkaServer", self.listener.to_lowercase());
        let sections = [own_section.as_str(), "KafkaServer"];
        let error = match Login::with_sections(&settings, &sections) {
            Ok(login) => return Ok(login),
            Err(error) => error,
        };
        let (property, jaas) = (self.mechanism_property.name, self.jaas_property(mechanism));
        let error = self
            .about(format_args!("{error} ({property} is {mechanism:?}; its login module belongs in {jaas})"));
        // A broker needs its controller. As in Kafka, it starts without a login to other brokers, because it may have none.
        match Login::without_credentials(&settings, &sections) {
            Some(login) if property == keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL.name => {
                tracing::warn!("this broker cannot log in to other brokers: {error}");
                Ok(login)
            }
            _ => Err(error),
        }
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").field("listener", &self.listener).finish_non_exhaustive()
    }
}
