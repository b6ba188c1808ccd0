//! Turns the `ssl.*` properties into rustls's configuration for a listener or a client.
//!
//! Sessions are never resumed: Kafka's connections are long-lived, there is no cache to bound, and every connection is
//! checked against the current trust store.

use std::fmt;
use std::sync::Arc;

use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use weir_budget::{Budget, Holder};

use super::certificate::Certificate;
use super::der::Outline;
use super::engine::Engine;
use super::error::{TlsConfigError, TlsError};
use super::handshake::{self, Unthrottled};
use super::keys;
use super::link::Link;
use super::mapping::Rules;
use super::session::{Session, TlsMemory};
use super::settings::TlsSettings;
use super::stores::{self, Identity};
use super::trust::Trust;
use super::verify::{BrokerVerifier, ClientVerifier};
use crate::{Principal, Receiver};

const PLUGIN: &str = "weir cannot run Java plug-ins; remove the property";
const CONVERT: &str = "use a JKS, PKCS12 or PEM store";
/// The `ssl.*` properties that select a Java implementation, each with the values that select the JDK's default one.
const BUILT_IN: [(&str, &[&str], &str); 7] = [
    ("security.providers", &[], PLUGIN),
    ("ssl.engine.factory.class", &["org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"], PLUGIN),
    ("ssl.provider", &["SunJSSE"], PLUGIN),
    ("ssl.keymanager.algorithm", &["SunX509", "NewSunX509", "PKIX"], PLUGIN),
    ("ssl.trustmanager.algorithm", &["PKIX", "SunPKIX", "SunX509", "X509", "X.509"], PLUGIN),
    ("ssl.keystore.type", &["JKS", "PKCS12", "PEM"], CONVERT),
    ("ssl.truststore.type", &["JKS", "PKCS12", "PEM"], CONVERT),
];
/// The memory of a parsed key, the settings' names and rustls's own structures.
const CONFIG_BYTES: u64 = 16 * 1024;

/// The TLS configuration of a listener.
pub struct ServerTls {
    pub(super) config: Arc<ServerConfig>,
    /// The approximate bytes that the listener sends in a handshake.
    pub(super) flight_bytes: u64,
    rules: Rules,
    /// The trust store; `None` unless the listener requests client certificates.
    trust: Option<Arc<Trust>>,
    certificate: Certificate,
    encoded_certificate: CertificateDer<'static>,
    warnings: Vec<TlsConfigError>,
    heap_bytes: u64,
}

impl ServerTls {
    /// Builds the configuration. It reads the key store and the trust store, which blocks.
    pub fn load(settings: &TlsSettings) -> Result<Self, TlsConfigError> {
        Self::load_tolerating(settings, &is_intermediate)
    }

    /// Like [`ServerTls::load`], but its own certificate may be outside its validity period if `is_tolerated` says so.
    pub fn load_tolerating(
        settings: &TlsSettings,
        is_tolerated: &dyn Fn(&Certificate) -> bool,
    ) -> Result<Self, TlsConfigError> {
        const RULES: &str = "ssl.principal.mapping.rules";
        let mut warnings = Vec::new();
        let (provider, versions) = cryptography(settings, true, &mut warnings)?;
        let identity = stores::identity(settings)?.ok_or_else(|| {
            settings.error("ssl.keystore.location", "it is not set, and a TLS listener needs a certificate")
        })?;
        let property = identity.property;
        let (key, certificate) = certified_key(settings, identity, &provider, is_tolerated)?;
        if certificate.is_version_1 {
            warnings.push(settings.error(
                property,
                "the certificate is X.509 version 1, which some clients refuse; issue it again with an extension, such as \
                 subjectAltName (openssl x509 -req -extfile)",
            ));
        }
        let chain_bytes: usize = key.cert.iter().map(|it| it.len()).sum();
        let (mut flight_bytes, mut trust_bytes, mut trust) = (1024 + chain_bytes, 0, None);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .map_err(|error| settings.error("ssl.cipher.suites", error))?;
        let client_auth = ["none", "requested", "required"];
        let client_auth =
            settings.choice("ssl.client.auth", &client_auth, "use none, requested or required")?;
        let verifies_clients = !matches!(client_auth, None | Some("none"));
        let builder = match (client_auth, stores::trusted(settings, verifies_clients)?) {
            (None | Some("none"), _) => builder.with_no_client_auth(),
            (_, None) => {
                let reason =
                    "it needs ssl.truststore.location, with the authorities that issue client certificates";
                return Err(settings.error("ssl.client.auth", reason));
            }
            (mode, Some((property, trusted))) => {
                let (crls, now) = (stores::crls(settings)?, now_seconds());
                trust_bytes = trusted.iter().map(|it| it.len() + 256).sum::<usize>()
                    + crls.as_ref().map_or(0, |it| it.encoded_bytes());
                let loaded = Trust::new(trusted, crls).map_err(|reason| settings.error(property, reason))?;
                warnings.extend(loaded.warnings(now).into_iter().map(|it| settings.error(property, it)));
                let expired = loaded.crls().and_then(|it| it.expired(now));
                warnings.extend(expired.map(|it| settings.error(TlsSettings::CRL_LOCATION, it)));
                let verifier =
                    ClientVerifier::new(Arc::clone(trust.insert(Arc::new(loaded))), mode == Some("required"));
                flight_bytes +=
                    verifier.root_hint_subjects().iter().map(|it| it.as_ref().len()).sum::<usize>();
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let encoded_certificate = key.cert[0].clone();
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.ignore_client_order = settings.get("ssl.cipher.suites").is_some();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let rules = Rules::parse(settings.get_even_empty(RULES).unwrap_or("DEFAULT"))
            .map_err(|why| settings.error(RULES, why))?;
        warnings.extend(rules.warnings().map(|why| settings.error(RULES, why)));
        if trust.is_some() && settings.get_even_empty(RULES) == Some("") {
            warnings.push(
                settings.error(RULES, "it is empty, so no client certificate has a user name, as in Kafka"),
            );
        }
        Ok(ServerTls {
            config: Arc::new(config),
            flight_bytes: flight_bytes as u64,
            heap_bytes: CONFIG_BYTES + 4 * (chain_bytes + trust_bytes) as u64 + rules.heap_bytes(),
            rules,
            trust,
            certificate,
            encoded_certificate,
            warnings,
        })
    }

    /// The listener's own certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// The names for which the listener's certificate is valid, if `host` is not among them.
    pub fn names_instead_of(&self, host: &str) -> Option<Vec<String>> {
        let link = Link::parse(Outline::parse(&self.encoded_certificate)?).ok()?;
        link.names().check_host(&ServerName::try_from(host).ok()?).err()
    }

    /// Returns the problems in the TLS settings that are not errors, but that the operator should know about.
    pub fn warnings(&self) -> &[TlsConfigError] {
        &self.warnings
    }

    /// Whether the listener requests client certificates.
    pub fn verifies_clients(&self) -> bool {
        self.trust.is_some()
    }

    /// Whether the listener checks client certificates against revocation lists.
    pub fn has_crls(&self) -> bool {
        self.trust.as_ref().is_some_and(|trust| trust.crls().is_some())
    }

    /// Reports a certificate authority whose revocation list has expired, is missing or has the wrong signer. All clients
    /// with a certificate from that authority are then refused.
    pub fn expired_crl(&self) -> Option<String> {
        self.trust.as_ref()?.crl_problem(now_seconds())
    }

    /// The bytes to reserve in the memory budget for this TLS configuration.
    pub fn heap_bytes(&self) -> u64 {
        self.heap_bytes
    }

    /// Checks Kafka's rule for replacing a listener's certificate at run time: the subject and the alternative names must
    /// stay the same, unless `settings` allow otherwise.
    pub fn check_replaces(&self, old: &ServerTls, settings: &TlsSettings) -> Result<(), TlsConfigError> {
        let (old, new) = (&old.certificate, &self.certificate);
        let lost = old.alternative_names.iter().find(|name| !new.alternative_names.contains(name));
        let forbids =
            |property| !settings.get(property).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let reason = match lost {
            _ if !old.subject.eq_ignore_ascii_case(&new.subject) && forbids("ssl.allow.dn.changes") => {
                format!(
                    "the subject changes from {:?} to {:?}; see ssl.allow.dn.changes",
                    old.subject, new.subject
                )
            }
            Some(name) if forbids("ssl.allow.san.changes") => {
                format!("the certificate lacks the current one's name {name:?}; see ssl.allow.san.changes")
            }
            _ => return Ok(()),
        };
        Err(settings.error("ssl.keystore.location", reason))
    }

    pub(super) fn principal_of(&self, leaf: &[u8]) -> Result<Principal, TlsError> {
        let subject =
            Certificate::parse(leaf).map_err(|error| TlsError::Rejected(error.to_string()))?.subject;
        match self.rules.apply(&subject) {
            Ok(Some(name)) => Ok(Principal::user(&name)),
            Ok(None) => {
                Err(TlsError::Rejected(format!("no rule of ssl.principal.mapping.rules matches {subject:?}")))
            }
            Err(why) => {
                Err(TlsError::Rejected(format!("ssl.principal.mapping.rules cannot map {subject:?}: {why}")))
            }
        }
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").field("subject", &self.certificate.subject).finish_non_exhaustive()
    }
}

/// The TLS configuration of a client, and the encryption buffers that its connections share.
#[derive(Clone)]
pub struct ClientTls {
    pub(crate) config: Arc<ClientConfig>,
    certificate: Option<Arc<Certificate>>,
    memory: TlsMemory,
}

impl ClientTls {
    /// Builds the configuration. It reads the stores, which blocks. Without a trust store, the system's
    /// authorities are trusted.
    pub fn load(settings: &TlsSettings) -> Result<Self, TlsConfigError> {
        Self::load_tolerating(settings, &is_intermediate)
    }

    /// Like [`ClientTls::load`], but its own certificate may be outside its validity period if `is_tolerated` says so.
    pub fn load_tolerating(
        settings: &TlsSettings,
        is_tolerated: &dyn Fn(&Certificate) -> bool,
    ) -> Result<Self, TlsConfigError> {
        const HOST_CHECK: &str = "ssl.endpoint.identification.algorithm";
        let (provider, versions) = cryptography(settings, false, &mut Vec::new())?;
        settings.choice(
            "enable.ssl.certificate.verification",
            &["true"],
            "add the issuer to ssl.truststore.location",
        )?;
        let checks_host =
            match settings.choice(HOST_CHECK, &["https", "none"], "use https, or nothing to turn it off")? {
                Some(algorithm) => algorithm == "https",
                None => settings.get_even_empty(HOST_CHECK).is_none(),
            };
        let crls = stores::crls(settings)?;
        let trust = match stores::trusted(settings, true)? {
            Some((property, trusted)) => {
                Trust::new(trusted, crls).map_err(|why| settings.error(property, why))?
            }
            None => Trust::new(rustls_native_certs::load_native_certs().certs, crls).map_err(|_| {
                settings.error(
                    "ssl.truststore.location",
                    "it is not set, and the system has no trusted certificates",
                )
            })?,
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .map_err(|error| settings.error("ssl.cipher.suites", error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(BrokerVerifier { trust, checks_host }));
        let (mut config, certificate) = match stores::identity(settings)? {
            Some(identity) => {
                let (key, certificate) = certified_key(settings, identity, &provider, is_tolerated)?;
                let resolver = Arc::new(SingleCertAndKey::from(key));
                (builder.with_client_cert_resolver(resolver), Some(Arc::new(certificate)))
            }
            None => (builder.with_no_client_auth(), None),
        };
        config.resumption = Resumption::disabled();
        // A client needs no limit on TLS memory: each session bounds its own memory, and the client bounds the number of its
        // connections.
        let unlimited = Budget::root("tls", u64::MAX / 4);
        let memory = TlsMemory::new(unlimited.clone(), unlimited);
        Ok(ClientTls { config: Arc::new(config), certificate, memory })
    }

    /// The client's own certificate, if it has one.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_deref()
    }

    /// Makes this client reserve the memory for TLS sessions, handshakes and records in the budgets of `memory`, as a
    /// broker's connections to its peers do.
    #[must_use]
    pub fn with_memory(self, memory: TlsMemory) -> Self {
        ClientTls { memory, ..self }
    }

    /// Runs the client's handshake with `host` on a new connection. Not cancel-safe: the connection must end.
    ///
    /// In TLS 1.3, a broker's rejection of the client's certificate arrives later, as the error of a read or a send.
    pub async fn connect(&self, host: &str, receiver: &Receiver) -> Result<(), TlsError> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| TlsError::Rejected(format!("{host:?} is not a valid host name for TLS")))?;
        let holder = Holder::new("tls handshake", receiver.state.id);
        let mut throttle = Unthrottled(self.memory.buffers.try_lease(Unthrottled::BASE_BYTES, holder)?);
        let mut engine =
            Box::new(Engine::Client(UnbufferedClientConnection::new(Arc::clone(&self.config), name)?));
        handshake::run(&mut engine, receiver, &mut throttle).await?;
        receiver.transport.secure(Session::new(engine, &self.memory, receiver.state.id)?);
        Ok(())
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

/// An intermediate authority outside its validity period does no harm if the peer trusts it directly.
fn is_intermediate(certificate: &Certificate) -> bool {
    certificate.is_intermediate
}

fn now_seconds() -> i64 {
    UnixTime::now().as_secs() as i64
}

type Versions = Vec<&'static SupportedProtocolVersion>;

/// Selects the cipher suites and TLS versions that the settings allow. Those that rustls does not support are left out,
/// provided that others remain.
fn cryptography(
    settings: &TlsSettings,
    is_server: bool,
    warnings: &mut Vec<TlsConfigError>,
) -> Result<(Arc<CryptoProvider>, Versions), TlsConfigError> {
    for (property, choices, hint) in BUILT_IN {
        settings.choice(property, choices, hint)?;
    }
    let protocol =
        settings.choice("ssl.protocol", &["TLS", "SSL", "TLSv1.2", "TLSv1.3"], "use TLSv1.2 or TLSv1.3")?;
    let all = [("TLSv1.3".to_owned(), &TLS13), ("TLSv1.2".to_owned(), &TLS12)];
    let mut versions = select(settings, "ssl.enabled.protocols", &all, warnings)?;
    // As in Java, `ssl.protocol` limits only a client.
    if !is_server && protocol == Some("TLSv1.2") {
        versions.retain(|version| version.version == TLS12.version);
    }
    #[expect(
        deprecated,
        reason = "ring is the workspace's provider, although it has no post-quantum key exchange"
    )]
    let provider = ring::default_provider();
    let named =
        |suite: &SupportedCipherSuite| (format!("{:?}", suite.suite()).replace("TLS13_", "TLS_"), *suite);
    let all: Vec<_> = provider.cipher_suites.iter().map(named).collect();
    let mut cipher_suites = select(settings, "ssl.cipher.suites", &all, warnings)?;
    cipher_suites.retain(|suite| versions.contains(&suite.version()));
    versions.retain(|version| cipher_suites.iter().any(|suite| suite.version() == *version));
    if versions.is_empty() {
        return Err(
            settings.error("ssl.enabled.protocols", "none of them fits ssl.protocol and ssl.cipher.suites")
        );
    }
    Ok((Arc::new(CryptoProvider { cipher_suites, ..provider }), versions))
}

/// Selects the items of `supported` that the list in `property` names, in the list's order. An empty list selects all of
/// them.
fn select<T: Copy>(
    settings: &TlsSettings,
    property: &'static str,
    supported: &[(String, T)],
    warnings: &mut Vec<TlsConfigError>,
) -> Result<Vec<T>, TlsConfigError> {
    let find = |name: &str| supported.iter().find(|(known, _)| known == name).map(|(_, item)| *item);
    let (known, unknown): (Vec<_>, Vec<_>) =
        settings.list(property).into_iter().partition(|name| find(name).is_some());
    if known.is_empty() && !unknown.is_empty() {
        let names = supported.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        return Err(
            settings.error(property, format_args!("none of {unknown:?} is supported; use any of {names}"))
        );
    }
    if !unknown.is_empty() {
        warnings
            .push(settings.error(property, format_args!("{unknown:?} are not supported and stay disabled")));
    }
    Ok(match known.is_empty() {
        true => supported.iter().map(|(_, item)| *item).collect(),
        false => known.into_iter().filter_map(find).collect(),
    })
}

/// Checks that the certificate belongs to the key, and that it and its intermediate authority are valid now or tolerated.
fn certified_key(
    settings: &TlsSettings,
    Identity { key, chain, property }: Identity,
    provider: &CryptoProvider,
    is_tolerated: &dyn Fn(&Certificate) -> bool,
) -> Result<(CertifiedKey, Certificate), TlsConfigError> {
    let error = |reason: String| settings.error(property, reason);
    let certificate = Certificate::parse_own(&chain[0], chain.get(1).map(|it| &it[..]))
        .map_err(|reason| settings.error(property, reason))?;
    for it in certificate.chain().filter(|it| !is_tolerated(it)) {
        it.check_validity(now_seconds()).map_err(|reason| settings.error(property, reason))?;
    }
    let key = keys::load(&key, provider).ok_or_else(|| {
        error(
            "the key is not supported; use RSA with 2048 to 4096 bits (not RSASSA-PSS), ECDSA with P-256, P-384 or P-521, or \
             Ed25519"
                .to_owned(),
        )
    })?;
    if key.public_key().is_some_and(|public| public[..] != certificate.public_key[..]) {
        return Err(error(format!(
            "the private key is not that of the first certificate, {:?}",
            certificate.subject
        )));
    }
    Ok((CertifiedKey::new(chain, key), certificate))
}
