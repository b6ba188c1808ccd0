//! Reads one listener's SASL properties and JAAS modules. What weir cannot run refuses startup.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::{BrokerConfig, ListenerSetting};
use weir_net::sasl::gssapi::{Acceptor, Rules};
use weir_net::sasl::jaas::{self, Module, Sections};
use weir_net::sasl::oauthbearer::{Endpoint, Validator};
use weir_net::sasl::plain::Accounts;
use weir_net::sasl::scram::{self, Credential, Hash};
use weir_net::sasl::{Mechanism, Secret, check_class};

use super::keys::Keys;
use crate::plan::Memory;
use crate::telemetry::counter::Counter;

const SERVER_HANDLER: &str = "sasl.server.callback.handler.class";
const UNSECURED_HANDLER: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
const JWKS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const JWKS_TIMEOUT: Duration = Duration::from_secs(10);

/// A listener that uses SASL.
#[derive(Debug)]
pub(crate) struct SaslListener {
    pub(crate) verifiers: Vec<Verifier>,
    /// The maximum size in bytes of a frame that a client may send during a SASL login.
    pub(crate) max_frame_bytes: usize,
    /// How long a login may take.
    pub(crate) timeout: Duration,
    /// The pause before an authentication failure is sent to the client.
    pub(crate) failure_delay: Duration,
    /// The counts of successful first logins and of successful re-authentications, in that order.
    pub(crate) successes: [Counter; 2],
    pub(crate) failures: [Counter; 2],
    /// The number of SASL logins by clients that do not support re-authentication.
    pub(crate) without_reauthentication: Counter,
    /// Connections closed because their session had expired.
    pub(crate) expired: Counter,
}

/// The settings of one SASL mechanism that a listener has enabled.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) mechanism: Mechanism,
    /// The longest lifetime of a SASL session (`connections.max.reauth.ms`), if that property is positive.
    pub(crate) max_session_ms: Option<i64>,
    pub(super) method: Method,
}

#[derive(Debug)]
pub(super) enum Method {
    Plain(Accounts),
    /// The SCRAM mechanism: its hash function, the secret key from which a salt is derived for a user that does not
    /// exist, and the users of the JAAS module. A credential in the metadata log takes precedence over those.
    Scram(Hash, Secret, BTreeMap<String, Credential>),
    /// The OAUTHBEARER mechanism: its token validator, and the keys that verify token signatures. Without keys, it uses
    /// unsecured (unsigned) tokens.
    Bearer(Validator, Option<Arc<Keys>>),
    Kerberos(Acceptor),
}

impl SaslListener {
    pub(super) fn new(
        config: &BrokerConfig,
        name: &str,
        memory: &Memory,
        all_keys: &mut Vec<Arc<Keys>>,
    ) -> Result<Self, String> {
        let common = Settings { config, listener: name, mechanism: None };
        let file = &jaas::load(common.text("sasl.jaas.config.file").as_deref())?.unwrap_or_default();
        let mut verifiers: Vec<Verifier> = Vec::new();
        for text in common.list("sasl.enabled.mechanisms") {
            let mechanism: Mechanism =
                text.parse().map_err(|error| format!("sasl.enabled.mechanisms: {error}"))?;
            if verifiers.iter().all(|other| other.mechanism != mechanism) {
                let settings = Settings { mechanism: Some(mechanism), ..common };
                let method = settings.method(mechanism, file, memory, all_keys);
                verifiers.push(Verifier {
                    mechanism,
                    method: method.map_err(|error| {
                        format!("{} in sasl.enabled.mechanisms: {error}", mechanism.name())
                    })?,
                    max_session_ms: Some(settings.parsed("connections.max.reauth.ms")?).filter(|ms| *ms > 0),
                });
            }
        }
        if verifiers.is_empty() {
            return Err("sasl.enabled.mechanisms is empty".to_owned());
        }
        Ok(Self {
            verifiers,
            max_frame_bytes: common.parsed("sasl.server.max.receive.size")?,
            timeout: Duration::from_millis(common.parsed("sasl.server.authentication.timeout.ms")?),
            failure_delay: Duration::from_millis(common.parsed("connection.failed.authentication.delay.ms")?),
            successes: Default::default(),
            failures: Default::default(),
            without_reauthentication: Counter::default(),
            expired: Counter::default(),
        })
    }

    pub(super) fn needs_stored_scram_users(&self) -> bool {
        self.verifiers.iter().any(|it| matches!(&it.method, Method::Scram(_, _, users) if users.is_empty()))
    }
}

/// Derives credentials from the options `weir_user_<name>`. The prefix is not PLAIN's `user_`, because many files have such
/// options in a SCRAM module, where Kafka ignores them.
fn scram_users(hash: Hash, modules: &[Module]) -> Result<BTreeMap<String, Credential>, String> {
    let users = modules.iter().flat_map(|module| module.prefixed("weir_user_")).map(|(name, password)| {
        if password.is_empty() {
            return Err(format!("the password in weir_user_{name} is empty"));
        }
        let (salt, iterations) = (
            scram::random_text().map_err(|error| error.to_string())?.into_bytes(),
            *scram::ITERATIONS.start(),
        );
        let (stored_key, server_key) =
            hash.keys(&hash.salted_password(password.as_bytes(), &salt, iterations));
        Ok((name.to_owned(), Credential { salt, iterations, stored_key, server_key }))
    });
    users.collect()
}

/// A view of the broker properties that apply to one listener, and optionally to one of its SASL mechanisms.
#[derive(Clone, Copy)]
struct Settings<'a> {
    config: &'a BrokerConfig,
    listener: &'a str,
    mechanism: Option<Mechanism>,
}

impl Settings<'_> {
    fn get(&self, property: &str) -> Option<ListenerSetting> {
        let setting =
            self.config.listener_setting(self.listener, self.mechanism.map(Mechanism::name), property);
        setting.filter(|setting| !setting.value.is_empty())
    }

    fn text(&self, property: &str) -> Option<String> {
        self.get(property).map(|setting| setting.value)
    }

    fn list(&self, property: &str) -> Vec<String> {
        let text = self.text(property).unwrap_or_default();
        // Trim the list items as Java does, which keeps Unicode white space.
        text.split(',')
            .map(weir_protocol::java::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    }

    fn parsed<T: FromStr<Err: std::fmt::Display>>(&self, property: &str) -> Result<T, String> {
        let ListenerSetting { name, value, .. } =
            self.get(property).ok_or_else(|| format!("{property} is empty"))?;
        value
            .to_ascii_lowercase()
            .parse()
            .map_err(|error| format!("invalid value {value:?} for {name}: {error}"))
    }

    /// Finds the JAAS login modules: the one set in the properties, else those of the JAAS file's section for the listener,
    /// else those of its `KafkaServer` section.
    fn modules(&self, mechanism: Mechanism, file: &Sections) -> Result<Vec<Module>, String> {
        let mut modules = match self.get("sasl.jaas.config") {
            Some(ListenerSetting { name, value, .. }) if name == self.jaas_property(mechanism) => {
                vec![jaas::parse_module(&value).map_err(|error| format!("{name}, {error}"))?]
            }
            unprefixed => {
                if let Some(ListenerSetting { name, .. }) = unprefixed {
                    tracing::warn!(
                        property = name,
                        "has no effect, as in Kafka: name it {}",
                        self.jaas_property(mechanism)
                    );
                }
                let own = file.get(&format!("{}.KafkaServer", self.listener.to_lowercase()));
                own.or_else(|| file.get("KafkaServer")).cloned().unwrap_or_default()
            }
        };
        modules.iter().try_for_each(Module::check)?;
        modules.retain(|module| module.is_for(mechanism));
        Ok(modules)
    }

    fn jaas_property(&self, mechanism: Mechanism) -> String {
        format!("listener.name.{}.{}.sasl.jaas.config", self.listener, mechanism.name()).to_lowercase()
    }

    fn method(
        &self,
        mechanism: Mechanism,
        file: &Sections,
        memory: &Memory,
        all_keys: &mut Vec<Arc<Keys>>,
    ) -> Result<Method, String> {
        for property in [
            SERVER_HANDLER,
            "sasl.client.callback.handler.class",
            "sasl.login.callback.handler.class",
            "sasl.login.class",
            "sasl.oauthbearer.jwt.retriever.class",
            "sasl.oauthbearer.jwt.validator.class",
        ] {
            if let Some(ListenerSetting { name, value, .. }) = self.get(property) {
                check_class(&value).map_err(|error| format!("{name}: {error}"))?;
            }
        }
        let modules = self.modules(mechanism, file)?;
        let module = modules.first().ok_or_else(|| {
            format!(
                "no {} is configured; set {}, or name a JAAS file with a section KafkaServer in sasl.jaas.config.file",
                mechanism.login_module(),
                self.jaas_property(mechanism)
            )
        });
        let listener = self.listener;
        Ok(match mechanism {
            Mechanism::Plain => {
                module?;
                let accounts = Accounts::of(&modules);
                if accounts.is_empty() {
                    tracing::warn!(
                        listener,
                        "no user can log in with PLAIN: its JAAS module has no user_<name> option"
                    );
                }
                Method::Plain(accounts)
            }
            Mechanism::Scram(hash) => Method::Scram(
                hash,
                scram::random_text().map_err(|error| error.to_string())?.into(),
                scram_users(hash, &modules)?,
            ),
            Mechanism::OAuthBearer => match self.text(JWKS_URL) {
                Some(url) => {
                    let validator = self.validator()?;
                    let keys = self.keys(&url, module.ok(), memory)?;
                    all_keys.push(Arc::clone(&keys));
                    Method::Bearer(validator, Some(keys))
                }
                None if self
                    .text(SERVER_HANDLER)
                    .is_some_and(|class| !class.contains("UnsecuredValidator")) =>
                {
                    return Err(format!("{SERVER_HANDLER} needs {JWKS_URL}"));
                }
                None if self.text(SERVER_HANDLER).is_none() => {
                    return Err(format!(
                        "without {JWKS_URL}, anybody could log in under any name. Set it, or write the line \
                         `listener.name.{}.oauthbearer.{SERVER_HANDLER}={UNSECURED_HANDLER}` to accept unsigned tokens",
                        listener.to_lowercase()
                    ));
                }
                None => {
                    let validator = Validator::unsecured(
                        module.map_err(|error| format!("{JWKS_URL} is not set, and {error}"))?,
                    )?;
                    tracing::warn!(
                        listener,
                        "OAUTHBEARER accepts unsecured tokens, so anybody can log in under any name; set {JWKS_URL}"
                    );
                    Method::Bearer(validator, None)
                }
            },
            Mechanism::Gssapi => {
                const RULES: &str = "sasl.kerberos.principal.to.local.rules";
                let rules = Rules::parse(&self.text(RULES).unwrap_or_default())
                    .map_err(|error| format!("{RULES}: {error}"))?;
                Method::Kerberos(Acceptor::new(
                    module?,
                    self.text("sasl.kerberos.service.name").as_deref(),
                    rules,
                )?)
            }
        })
    }

    fn validator(&self) -> Result<Validator, String> {
        let (audiences, issuer) =
            (self.list("sasl.oauthbearer.expected.audience"), self.text("sasl.oauthbearer.expected.issuer"));
        for (claim, is_missing, waiver) in [
            ("audience", audiences.is_empty(), "sasl.oauthbearer.allow.unverified.audience"),
            ("issuer", issuer.is_none(), "sasl.oauthbearer.allow.unverified.issuer"),
        ] {
            if is_missing && !self.parsed::<bool>(waiver)? {
                return Err(format!(
                    "set sasl.oauthbearer.expected.{claim}, or {waiver}=true to accept tokens of any {claim}"
                ));
            }
        }
        Ok(Validator {
            subject_claim: self.required("sasl.oauthbearer.sub.claim.name")?,
            scope_claim: self.required("sasl.oauthbearer.scope.claim.name")?,
            clock_skew_ms: i64::from(self.parsed::<u32>("sasl.oauthbearer.clock.skew.seconds")?) * 1000,
            audiences,
            issuer,
            ..Validator::default()
        })
    }

    fn required(&self, property: &str) -> Result<String, String> {
        self.text(property).ok_or_else(|| format!("{property} is empty"))
    }

    fn keys(&self, url: &str, module: Option<&Module>, memory: &Memory) -> Result<Arc<Keys>, String> {
        let endpoint =
            Endpoint::new(url, module, JWKS_TIMEOUT).map_err(|error| format!("{JWKS_URL}: {error}"))?;
        endpoint.check_jvm_revocation(module).map_err(|error| format!("{JWKS_URL}: {error}"))?;
        let millis = |property| self.parsed(property).map(Duration::from_millis);
        let backoff = millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms")?
            ..millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms")?;
        Ok(Keys::new(endpoint, millis("sasl.oauthbearer.jwks.endpoint.refresh.ms")?, backoff, memory))
    }
}
