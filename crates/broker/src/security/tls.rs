//! The TLS listeners: their current certificates, the handshake of a new connection, and rotation.
//!
//! A TLS listener adds four terms to the memory plan:
//!
//! - `tls` holds 5 KiB per connection, its client certificates, and the stores. When it is full, a new connection
//!   replaces a long idle one or is refused, and stores still reload.
//! - `tls buffers` holds 24 KiB per partial or unread record. When it is full, small requests pass and large ones wait,
//!   and a peer that holds a record for `receive.stall.timeout.ms` is closed.
//! - `tls handshakes` holds about 12 KiB per handshake, and three times what the peer has sent. Stalled handshakes are
//!   also closed when handshakes take half of the connection limit. At most half of the worker threads compute
//!   handshakes at a time.
//! - `tls windows` holds 160 KiB per thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weir_budget::{Budget, Lease};
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::Receiver;
use weir_net::tls::{
    Acceptor, Certificate, ClientTls, HandshakeLimits, ServerTls, TlsConfigError, TlsError, TlsSettings,
};

use crate::net::peer::Dialer;
use crate::net::registry::Registry;
use crate::net::reloading::Reloading;
use crate::net::tls_source::{Source, Status, Tolerance, is_in_use};
use crate::plan::{Layout, TlsBudgets};
use crate::runtime::now_ms;
use crate::telemetry::Telemetry;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
const EXPIRY_WARNING_SECONDS: i64 = 7 * 24 * 3600;
const EXPIRY_WARNING_EVERY: Duration = Duration::from_secs(6 * 3600);

/// Loads the stores of every TLS listener, as startup does. Returns warnings.
///
/// # Errors
/// The listener, the property, the file and the cause.
pub fn check_tls(config: &BrokerConfig) -> Result<Vec<String>, String> {
    let mut warnings = Vec::new();
    for listener in config.listeners().bind.iter().filter(|it| it.security_protocol.uses_tls()) {
        check_references(config, listener)?;
        let tls =
            load_checked(&settings(config, listener), &|_| true).map_err(|error| about(listener, error))?;
        warnings.extend(date_problem(&listener.name, tls.certificate()));
        let peer = serves_brokers(config, listener).then(|| load_peer(&settings(config, listener)).ok());
        warnings.extend(warnings_of(config, listener, &tls, peer.flatten().as_ref()));
    }
    Ok(warnings)
}

/// Fails if a listener's dynamic TLS config has an unresolved reference. The key stores of the properties file must not
/// silently replace those that the dynamic config names.
fn check_references(config: &BrokerConfig, listener: &Listener) -> Result<(), String> {
    let prefix = format!("listener.name.{}.ssl.", listener.name.to_lowercase());
    let Some((name, reason)) = config.unresolved_dynamic().find(|(name, _)| name.starts_with(&prefix)) else {
        return Ok(());
    };
    let list = keys::DYNAMIC_CONFIG_IGNORE.name;
    let text =
        format!("cannot resolve the dynamic config {name}: {reason}; restore it, or add the name to {list}");
    Err(about(listener, text))
}

fn date_problem(listener: &str, certificate: &Certificate) -> Option<String> {
    let problem = certificate.date_problem(now_ms() / 1000)?;
    Some(format!("listener {listener}: {problem}, so peers refuse it; replace the key store"))
}

fn load_checked(settings: &TlsSettings, is_tolerated: Tolerance<'_>) -> Result<ServerTls, TlsConfigError> {
    let tls = ServerTls::load_tolerating(settings, is_tolerated)?;
    if tls.verifies_clients() {
        settings.check_jvm_revocation()?;
    }
    Ok(tls)
}

/// Whether other brokers connect to the listener. None connects to a standalone server.
fn serves_brokers(config: &BrokerConfig, listener: &Listener) -> bool {
    config.is_cluster_member() && listener.name == config.listeners().inter_broker
}

/// The client's side of a listener's settings. It stands for the other brokers in trial handshakes.
fn load_peer(settings: &TlsSettings) -> Result<ClientTls, TlsConfigError> {
    const HOST_CHECK: &str = "ssl.endpoint.identification.algorithm";
    let mut settings = settings.clone();
    settings.set(HOST_CHECK, HOST_CHECK, "");
    ClientTls::load_tolerating(&settings, &|_| true)
}

fn about(listener: &Listener, what: impl std::fmt::Display) -> String {
    format!("listener {}: {what}", listener.name)
}

fn settings(config: &BrokerConfig, listener: &Listener) -> TlsSettings {
    let mut settings = TlsSettings::default();
    for property in TlsSettings::PROPERTIES.into_iter().chain([TlsSettings::CRL_LOCATION]) {
        if let Some(setting) = config.listener_setting(&listener.name, None, property)
            && !is_ignored(listener, &setting.name)
        {
            settings.set(property, &setting.name, &setting.value);
        }
    }
    settings
}

/// Kafka's rule (KIP-684): a SASL_SSL listener asks for client certificates only by its own prefixed property.
fn is_ignored(listener: &Listener, name: &str) -> bool {
    listener.security_protocol.uses_sasl() && name == "ssl.client.auth"
}

fn warnings_of(
    config: &BrokerConfig,
    listener: &Listener,
    tls: &ServerTls,
    peer: Option<&ClientTls>,
) -> Vec<String> {
    let client_auth = config.listener_setting(&listener.name, None, "ssl.client.auth");
    let ignored = client_auth.filter(|it| is_ignored(listener, &it.name) && it.value != "none").map(|_| {
        let name = listener.name.to_lowercase();
        format!("ssl.client.auth does not apply to SASL_SSL, as in Kafka; set listener.name.{name}.ssl.client.auth")
    });
    let untrusted = peer.and_then(|peer| peer.try_handshake(tls).err());
    let untrusted = untrusted
        .map(|error| format!("brokers with these TLS settings cannot connect to each other: {error}"));
    let advertised =
        config.listeners().advertised.iter().find(|it| it.name == listener.name && !it.is_wildcard());
    let unnamed = advertised.and_then(|Listener { host, .. }| {
        let names = tls.names_instead_of(host)?;
        Some(format!(
            "the certificate is valid for {names:?}, but not for the advertised host {host:?}; clients that verify host names refuse it"
        ))
    });
    let warnings =
        tls.warnings().iter().map(ToString::to_string).chain(ignored).chain(untrusted).chain(unnamed);
    warnings.map(|text| about(listener, text)).collect()
}

fn source_of(config: &BrokerConfig, listener: &Listener) -> Source {
    Source::of(settings(config, listener))
}

/// Loads a listener's stores, which replace `old` unless this is the startup.
fn load(
    config: &BrokerConfig,
    source: &Source,
    listener: &Listener,
    budgets: &TlsBudgets,
    old: Option<&Loaded>,
) -> Result<Loaded, String> {
    let is_tolerated = |new: &Certificate| old.is_none_or(|old| is_in_use(old.tls.certificate(), new));
    let has_peer = serves_brokers(config, listener);
    let loaded = source.load(
        budgets,
        |settings| {
            Ok((load_checked(settings, &is_tolerated)?, has_peer.then(|| load_peer(settings)).transpose()?))
        },
        |(tls, _)| tls.heap_bytes() + if has_peer { source.client_bytes() } else { 0 },
    );
    loaded.map(|((tls, peer), _lease)| Loaded { tls, peer, _lease }).map_err(|error| about(listener, error))
}

struct Loaded {
    tls: ServerTls,
    /// Set for the inter-broker listener of a cluster; see [`load_peer`].
    peer: Option<ClientTls>,
    _lease: Lease,
}

impl Loaded {
    /// Checks that brokers can connect to each other while only some have replaced `old`, and when all have. Settings that
    /// fail already, for example with an expired certificate, may always be replaced.
    fn check_peers(&self, old: &Loaded) -> Result<(), String> {
        let connect = |from: &Loaded, to: &Loaded| {
            from.peer.as_ref().map_or(Ok(()), |peer| peer.try_handshake(&to.tls))
        };
        if connect(old, old).is_err() {
            return Ok(());
        }
        let (old, new) = ((old, "current"), (self, "new"));
        [(old, new), (new, old), (new, new)].into_iter().try_for_each(|((from, client), (to, server))| {
            connect(from, to).map_err(|error| {
                format!("a broker with the {client} TLS settings cannot connect to one with the {server} settings: {error}")
            })
        })
    }
}

/// A listener that uses TLS.
pub(crate) struct TlsListener {
    pub(crate) listener: Listener,
    stores: Reloading<Source, Loaded>,
    pub(crate) succeeded: AtomicU64,
    pub(crate) failed: AtomicU64,
    /// Handshakes that timed out or were evicted.
    pub(crate) stalled: AtomicU64,
}

impl TlsListener {
    fn announce(&self, config: &BrokerConfig) {
        let Loaded { tls, peer, .. } = &*self.stores.current();
        let (listener, certificate) = (&self.listener.name, tls.certificate());
        tracing::info!(listener, subject = ?certificate.subject, expires = certificate.expiry(), "TLS certificate loaded");
        for warning in warnings_of(config, &self.listener, tls, peer.as_ref()) {
            tracing::warn!("{}", config.hide(&warning));
        }
    }

    fn reload(&self, config: &ArcSwap<BrokerConfig>, budgets: &TlsBudgets, is_forced: bool) {
        let is_replaced = self.stores.reload(
            config,
            is_forced,
            |config| source_of(config, &self.listener),
            |config, source, old| load(config, source, &self.listener, budgets, Some(old)),
        );
        if is_replaced {
            self.announce(&config.load());
        }
    }
}

/// The TLS state of a server that has at least one TLS listener.
pub(crate) struct Tls {
    /// The TLS state by listener index. `None` for a listener without TLS.
    listeners: Vec<Option<TlsListener>>,
    pub(crate) acceptor: Acceptor,
    budgets: TlsBudgets,
    /// By listener name: when the log last warned of the certificate's dates, and whether peers refused it then.
    warned: Mutex<BTreeMap<String, (Instant, bool)>>,
}

impl Tls {
    /// Loads the TLS key stores and trust stores. This blocks the thread.
    pub(crate) fn load(config: &BrokerConfig, layout: &Layout, budgets: &TlsBudgets) -> Result<Self, String> {
        let open = |listener: &Listener| {
            check_references(config, listener)?;
            let source = source_of(config, listener);
            let stores = load(config, &source, listener, budgets, None)?;
            let loaded = TlsListener {
                listener: listener.clone(),
                stores: Reloading::new("TLS configuration", source, stores),
                succeeded: AtomicU64::new(0),
                failed: AtomicU64::new(0),
                stalled: AtomicU64::new(0),
            };
            loaded.announce(config);
            Ok(loaded)
        };
        let listeners = config.listeners().bind.iter();
        let listeners = listeners.map(|it| it.security_protocol.uses_tls().then(|| open(it)).transpose());
        let limits = HandshakeLimits {
            count: (layout.counts.connections / 2) as usize,
            threads: layout.thread_plan.cores.div_ceil(2),
            timeout: HANDSHAKE_TIMEOUT,
        };
        Ok(Tls {
            listeners: listeners.collect::<Result<_, String>>()?,
            acceptor: Acceptor::new(budgets.memory.clone(), budgets.handshakes.clone(), limits),
            budgets: budgets.clone(),
            warned: Mutex::default(),
        })
    }

    pub(crate) fn listeners(&self) -> impl Iterator<Item = &TlsListener> {
        self.listeners.iter().flatten()
    }

    /// The memory budget for the listener's TLS sessions, or `None` for a listener without TLS.
    pub(crate) fn sessions_of(&self, listener: usize) -> Option<&Budget> {
        self.listeners.get(listener)?.as_ref().map(|_| &self.budgets.sessions)
    }

    /// Reloads the TLS configuration of each listener whose properties or files have changed, or of all if `is_forced`. It
    /// blocks.
    pub(crate) fn reload(&self, config: &ArcSwap<BrokerConfig>, is_forced: bool) {
        self.listeners().for_each(|listener| listener.reload(config, &self.budgets, is_forced));
    }

    /// The state of the stores by listener name. It covers the listener and the connections that `dialers` open to its namesakes.
    pub(crate) fn statuses<'a>(
        &'a self,
        dialers: impl Iterator<Item = &'a Dialer>,
    ) -> BTreeMap<&'a str, Status> {
        let incoming = self.listeners().map(|it| {
            let certificate = Some(it.stores.current().tls.certificate().clone());
            (it.listener.name.as_str(), Status { certificate, is_stale: it.stores.is_stale() })
        });
        let outgoing = dialers.filter_map(|it| Some((it.listener_name(), it.tls_status()?)));
        let mut statuses = BTreeMap::<_, Status>::new();
        for (listener, status) in incoming.chain(outgoing) {
            statuses.entry(listener).or_default().merge(status);
        }
        statuses
    }

    /// Warns of certificates that expire soon, and degrades `/health` while one is outside its validity period.
    pub(crate) fn report_certificates<'a>(
        &'a self,
        dialers: impl Iterator<Item = &'a Dialer>,
        telemetry: &Telemetry,
    ) {
        const KIND: &str = "tls_certificate";
        let (mut warned, mut problems) = (self.warned.lock(), Vec::new());
        for (listener, status) in self.statuses(dialers) {
            let Some(certificate) = status.certificate else { continue };
            let problem = date_problem(listener, &certificate);
            let certificate = certificate.first_to_expire();
            let is_recent = |(at, was_refused): &(Instant, bool)| {
                at.elapsed() < EXPIRY_WARNING_EVERY && *was_refused == problem.is_some()
            };
            if problem.is_none() && certificate.not_after - now_ms() / 1000 >= EXPIRY_WARNING_SECONDS {
                warned.remove(listener);
            } else if !warned.get(listener).is_some_and(is_recent) {
                warned.insert(listener.to_owned(), (Instant::now(), problem.is_some()));
                let (subject, expiry) = (&certificate.subject, certificate.expiry());
                match &problem {
                    Some(problem) => tracing::error!("{problem}"),
                    None => tracing::warn!(
                        listener,
                        ?subject,
                        "the TLS certificate expires on {expiry}; replace it"
                    ),
                }
            }
            problems.extend(problem);
        }
        if problems.is_empty() {
            telemetry.problems.clear(KIND);
        } else {
            telemetry.problems.set(KIND, problems.join("; "));
        }
    }

    /// Degrades `/health` while a listener's revocation lists have expired or cannot be replaced.
    pub(crate) fn report_crls(&self, telemetry: &Telemetry) {
        const KIND: &str = "tls_revocation";
        let problem = self.listeners().find_map(|it| {
            let tls = &it.stores.current().tls;
            let is_stale = tls.has_crls() && it.stores.is_stale();
            let stale =
                || "its changed stores or CRLs do not load, so new revocations have no effect".to_owned();
            tls.expired_crl().or_else(|| is_stale.then(stale)).map(|what| about(&it.listener, what))
        });
        match problem {
            Some(problem) if telemetry.problems.set(KIND, &problem) => tracing::warn!("{problem}"),
            Some(_) => {}
            None => {
                telemetry.problems.clear(KIND);
            }
        }
    }

    /// Refuses a dynamic config change from `current` to `proposed` if the resulting TLS configuration would not load, or
    /// would separate the brokers. It blocks.
    pub(crate) fn check_change(&self, current: &BrokerConfig, proposed: &BrokerConfig) -> Result<(), String> {
        for it in self.listeners() {
            let source = source_of(proposed, &it.listener);
            if source.settings != settings(current, &it.listener) {
                let old = it.stores.current();
                let new = load(proposed, &source, &it.listener, &self.budgets, Some(&old))?;
                new.tls
                    .check_replaces(&old.tls, &source.settings)
                    .map_err(|error| about(&it.listener, error))?;
                new.check_peers(&old).map_err(|error| about(&it.listener, error))?;
            }
        }
        Ok(())
    }

    /// Runs the handshake if the connection's listener uses TLS. Returns whether the connection may continue.
    pub(crate) async fn handshake(
        &self,
        receiver: &Receiver,
        registry: &Registry,
        telemetry: &Telemetry,
    ) -> bool {
        let state = &receiver.state;
        let Some(Some(it)) = self.listeners.get(state.listener) else { return true };
        let loaded = it.stores.current();
        let outcome = self.acceptor.accept(&loaded.tls, receiver).await;
        let (listener, peer) = (&it.listener.name, state.peer);
        let out_of_memory = |error: &dyn std::fmt::Display| {
            it.failed.fetch_add(1, Ordering::Relaxed);
            telemetry.state_refused(
                keys::MEMORY_BUDGET_BYTES.name,
                &format_args!("rejected a connection from {peer}: {error}"),
            );
        };
        match outcome {
            Ok(principal) => {
                // On a SASL_SSL listener, the principal comes from the SASL login, not from the TLS certificate.
                let is_named = !it.listener.security_protocol.uses_sasl();
                if is_named && let Err(refused) = registry.authenticate(state, principal) {
                    out_of_memory(&refused);
                    return false;
                }
                it.succeeded.fetch_add(1, Ordering::Relaxed);
                return true;
            }
            // A peer that sends nothing is taken for a load balancer's health check, and ignored.
            Err(TlsError::Silent) => {}
            Err(error @ TlsError::Memory(_)) => out_of_memory(&error),
            Err(error) => {
                let is_stalled = matches!(error, TlsError::TimedOut(_) | TlsError::Evicted);
                (if is_stalled { &it.stalled } else { &it.failed }).fetch_add(1, Ordering::Relaxed);
                if let Some(suppressed) = telemetry.client_log.allow() {
                    let hint = match error {
                        TlsError::NotTls(_) => {
                            format!(
                                "; its security.protocol must be {}",
                                it.listener.security_protocol.name()
                            )
                        }
                        _ => String::new(),
                    };
                    tracing::warn!(connection = state.id, %peer, listener, suppressed, "TLS handshake failed: {error}{hint}");
                }
            }
        }
        false
    }

    /// Closes the connections that have held memory for a TLS record for `timeout` without progress, but only while other
    /// connections wait for that memory. A connection that `is_our_delay` stays open.
    pub(crate) fn close_stalled(
        &self,
        registry: &Registry,
        telemetry: &Telemetry,
        timeout: Duration,
        is_our_delay: impl Fn(&weir_net::ConnectionState) -> bool,
    ) {
        if !self.budgets.buffers.has_waiters() {
            return;
        }
        for state in registry.states() {
            if state.transport().and_then(|it| it.tls_stalled_for()).is_some_and(|stalled| stalled >= timeout)
                && !is_our_delay(&state)
            {
                let (id, peer, ms) = (state.id, state.peer, timeout.as_millis());
                let what = format_args!(
                    "closed connection {id} from {peer}: it held a TLS record buffer for {ms} ms while \
                     other connections were waiting"
                );
                telemetry.limit_reached(keys::RECEIVE_STALL_TIMEOUT_MS.name, &what);
                registry.close(id);
            }
        }
    }
}

/// TLS for a port that has the settings of the inter-broker listener, and that opens before the metadata is read.
pub(crate) struct InterBrokerTls {
    listener: String,
    /// The stores that the properties file names. They are used until the listener's own are available.
    initial: Arc<Loaded>,
    acceptor: Acceptor,
}

impl InterBrokerTls {
    /// Loads the stores, which blocks. Returns `None` if the inter-broker listener does not use TLS.
    pub(crate) fn load(config: &BrokerConfig, budgets: Option<&TlsBudgets>) -> Result<Option<Self>, String> {
        let listeners = config.listeners();
        let is_wanted = |it: &&Listener| it.name == listeners.inter_broker && it.security_protocol.uses_tls();
        let Some((listener, budgets)) = listeners.bind.iter().find(is_wanted).zip(budgets) else {
            return Ok(None);
        };
        // The caller limits the number of connections.
        let limits = HandshakeLimits { count: usize::MAX, threads: 1, timeout: HANDSHAKE_TIMEOUT };
        Ok(Some(Self {
            listener: listener.name.clone(),
            initial: Arc::new(load(config, &source_of(config, listener), listener, budgets, None)?),
            acceptor: Acceptor::new(budgets.memory.clone(), budgets.handshakes.clone(), limits),
        }))
    }

    /// Runs the handshake, with the current stores of `listeners` if the broker exists. Returns false if the peer sent
    /// nothing, as a health check does.
    pub(crate) async fn handshake(
        &self,
        listeners: Option<&Tls>,
        receiver: &Receiver,
    ) -> Result<bool, String> {
        let current = listeners.and_then(|tls| tls.listeners().find(|it| it.listener.name == self.listener));
        let loaded = current.map_or_else(|| Arc::clone(&self.initial), |it| it.stores.current());
        match self.acceptor.accept(&loaded.tls, receiver).await {
            Ok(_) => Ok(true),
            Err(TlsError::Silent) => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size_of_handshake<'a, F>(
        _: impl Fn(&'a Tls, &'a Receiver, &'a Registry, &'a Telemetry) -> F,
    ) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_handshake_before_its_admission_fits_in_the_buffer_that_its_connection_does_not_use_yet() {
        /// The memory for a TLS handshake's entry in the acceptor's tree of handshakes, assuming that the tree's nodes are
        /// half full.
        const ENTRY_BYTES: usize = 96;
        let future = size_of_handshake(Tls::handshake);
        assert!(future + ENTRY_BYTES <= weir_net::SMALL_BYTES, "{future}");
    }
}
