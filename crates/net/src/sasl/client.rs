//! A client's login: its `sasl.*` properties, and the messages of an exchange with any mechanism.

use std::collections::BTreeMap;

use super::error::{ConfigError, ExchangeError};
use super::gssapi::{self, Initiator};
use super::jaas::{self, Module};
use super::oauthbearer::{self, TokenSource};
use super::{Mechanism, Secret, check_class, plain, scram};

/// The client's SASL properties that weir reads, under Java's and librdkafka's names.
const PROPERTIES: [&str; 20] = [
    "sasl.jaas.config",
    "sasl.kerberos.keytab",
    "sasl.kerberos.principal",
    "sasl.kerberos.service.name",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.oauthbearer.extensions",
    "sasl.oauthbearer.header.urlencode",
    "sasl.oauthbearer.method",
    "sasl.oauthbearer.scope",
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.password",
    "sasl.username",
    "sasl.jaas.config.file",
];
/// Prefixes of properties that tune Java's background renewal or concern brokers. Credentials are renewed on demand here.
const WITHOUT_EFFECT: [&str; 11] = [
    "sasl.kerberos.kinit.cmd",
    "sasl.kerberos.min.time.before.relogin",
    "sasl.kerberos.ticket.renew.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.oauthbearer.allow.unverified.",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.expected.",
    "sasl.oauthbearer.jwks.",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
];
const CLIENT_SECTIONS: &[&str] = &["KafkaClient"];

/// A client's `sasl.*` properties.
#[derive(Clone, Debug, Default)]
pub struct Settings(BTreeMap<String, Secret>);

impl Settings {
    /// Sets a property. Returns false if there is none of this name.
    pub fn set(&mut self, name: &str, value: &str) -> bool {
        let is_known = PROPERTIES.contains(&name)
            || (name.starts_with("sasl.") && name.ends_with(".class"))
            || WITHOUT_EFFECT.iter().any(|prefix| name.starts_with(prefix));
        if is_known {
            let name = if name == "sasl.mechanisms" { "sasl.mechanism" } else { name };
            self.0.insert(
                name.to_owned(),
                if name == "sasl.password" { value } else { crate::java::trim(value) }.into(),
            );
        }
        is_known
    }

    /// Whether any SASL credentials are configured. They are used only if `security.protocol` has SASL.
    pub fn has_credentials(&self) -> bool {
        ["sasl.jaas.config", "sasl.password", "sasl.oauthbearer.token.endpoint.url"]
            .iter()
            .any(|name| self.get(name).is_some())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(Secret::expose).filter(|value| !value.is_empty())
    }

    /// The JAAS login module from `sasl.jaas.config`. Without that property, as in Java, it comes from the first of
    /// `sections` that the JAAS file has.
    fn module(&self, mechanism: Mechanism, sections: &[&str]) -> Result<Option<Module>, ConfigError> {
        let modules = match self.get("sasl.jaas.config") {
            Some(text) => {
                vec![jaas::parse_module(text).map_err(ConfigError::JaasProperty)?]
            }
            None if self.has_credentials() && sections == CLIENT_SECTIONS => return Ok(None),
            None => jaas::load(self.get("sasl.jaas.config.file"))?
                .and_then(|mut it| sections.iter().find_map(|name| it.remove(*name)))
                .unwrap_or_default(),
        };
        modules.iter().try_for_each(Module::check)?;
        // Like Java, accept a user name and a password from either the PLAIN or the SCRAM login module.
        let has_password = |it: Mechanism| matches!(it, Mechanism::Plain | Mechanism::Scram(_));
        let fits = |module: &&Module| has_password(mechanism) && module.option("username").is_some();
        match modules.iter().find(|module| module.is_for(mechanism)).or_else(|| modules.iter().find(fits)) {
            None if !modules.is_empty() => Err(ConfigError::WrongModule(mechanism)),
            module => Ok(module.cloned()),
        }
    }
}

/// Why a client cannot log in.
#[derive(Debug)]
pub struct LoginError {
    /// A description of why the login failed.
    pub reason: String,
    /// Whether a retry may succeed, because a token endpoint or a KDC could not be reached.
    pub is_retriable: bool,
}

impl LoginError {
    pub(super) fn fatal(error: impl std::fmt::Display) -> Self {
        error.to_string().into()
    }
}

impl From<String> for LoginError {
    fn from(reason: String) -> Self {
        Self { reason, is_retriable: false }
    }
}

/// A client's credentials, shared by its connections.
#[derive(Debug)]
pub struct Login {
    mechanism: Mechanism,
    credentials: Credentials,
}

#[derive(Debug)]
enum Credentials {
    Password {
        name: String,
        password: Secret,
        is_token: bool,
    },
    Bearer {
        source: TokenSource,
        extensions: Vec<(String, Secret)>,
    },
    Kerberos(Initiator),
    /// Every login fails for this reason.
    Missing(String),
}

impl Login {
    /// Checks the settings. An error names the property to change.
    pub fn new(settings: &Settings) -> Result<Self, String> {
        Self::with_sections(settings, CLIENT_SECTIONS)
    }

    /// Like [`Login::new`], with other sections of the JAAS file: a broker logs in with those of its listener.
    pub fn with_sections(settings: &Settings, sections: &[&str]) -> Result<Self, String> {
        Self::configure(settings, sections).map_err(|error| error.to_string())
    }

    /// A login that always fails, if the settings have a login module that only accepts logins and has no credentials.
    pub fn without_credentials(settings: &Settings, sections: &[&str]) -> Option<Self> {
        let mechanism = Self::mechanism_of(settings).ok()?;
        let error = Self::configure(settings, sections).err()?;
        let has_module = matches!(settings.module(mechanism, sections), Ok(Some(_)));
        (has_module && matches!(error, ConfigError::NoPassword(_) | ConfigError::NoSubjectClaim(_)))
            .then(|| Self { mechanism, credentials: Credentials::Missing(error.to_string()) })
    }

    fn mechanism_of(settings: &Settings) -> Result<Mechanism, ConfigError> {
        Mechanism::parse(settings.get("sasl.mechanism").unwrap_or("GSSAPI"))
            .map_err(|error| error.of("sasl.mechanism"))
    }

    fn configure(settings: &Settings, sections: &[&str]) -> Result<Self, ConfigError> {
        for name in settings.0.keys().filter(|name| name.ends_with(".class")) {
            settings.get(name).map(check_class).transpose().map_err(|error| error.of(name))?;
        }
        let mechanism = Self::mechanism_of(settings)?;
        let module = settings.module(mechanism, sections)?;
        let module = module.as_ref();
        let value =
            |property, option| settings.get(property).or_else(|| module?.option(option)).map(str::to_owned);
        let credentials = match mechanism {
            Mechanism::Plain | Mechanism::Scram(_) => {
                let (name, password) = value("sasl.username", "username")
                    .zip(value("sasl.password", "password"))
                    .ok_or(ConfigError::NoPassword(mechanism))?;
                Credentials::Password {
                    name,
                    password: password.into(),
                    is_token: module.is_some_and(|it| it.is_set("tokenauth")),
                }
            }
            Mechanism::OAuthBearer => Credentials::Bearer {
                source: TokenSource::new(settings, module)?,
                extensions: extensions(settings, module)?,
            },
            Mechanism::Gssapi => Credentials::Kerberos(Initiator {
                service: value("sasl.kerberos.service.name", "serviceName")
                    .ok_or(ConfigError::NoServiceName)?,
                principal: value("sasl.kerberos.principal", "principal"),
                keytab: value("sasl.kerberos.keytab", "keyTab")
                    .filter(|_| module.is_none_or(|it| it.is_set("useKeyTab"))),
                ticket_cache: module.and_then(|it| it.option("ticketCache")).map(str::to_owned),
            }),
        };
        Ok(Self { mechanism, credentials })
    }

    /// The SASL mechanism with which this client logs in.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Begins an exchange with `host`, and returns its first message.
    pub async fn start(&self, host: &str, now_ms: i64) -> Result<(Exchange, Vec<u8>), LoginError> {
        let (state, first) = match (&self.credentials, self.mechanism) {
            (Credentials::Password { name, password, is_token }, Mechanism::Scram(hash)) => {
                let (client, first) = scram::Client::start(
                    hash,
                    name,
                    password.clone(),
                    *is_token,
                    scram::random_text().map_err(LoginError::fatal)?,
                );
                (State::Scram(client), first)
            }
            (Credentials::Password { name, password, .. }, _) => {
                (State::Sent, plain::message(name, password.expose()))
            }
            (Credentials::Bearer { source, extensions }, _) => {
                (State::Bearer, oauthbearer::message(source.token(now_ms).await?.expose(), extensions))
            }
            (Credentials::Missing(reason), _) => return Err(LoginError::fatal(reason)),
            (Credentials::Kerberos(initiator), _) => {
                let (initiator, host) = (initiator.clone(), host.to_owned());
                let started = tokio::task::spawn_blocking(move || initiator.start(&host)).await;
                let (client, first) = started.map_err(LoginError::fatal)?.map_err(|error| LoginError {
                    is_retriable: error.is_kdc_unreachable(),
                    reason: error.to_string(),
                })?;
                (State::Kerberos(client), first)
            }
        };
        Ok((Exchange(state), first))
    }
}

fn extensions(settings: &Settings, module: Option<&Module>) -> Result<Vec<(String, Secret)>, ConfigError> {
    let listed = settings.get("sasl.oauthbearer.extensions").into_iter().flat_map(|list| list.split(','));
    let options = module
        .into_iter()
        .flat_map(|it| it.prefixed("extension_").chain(it.prefixed("unsecuredLoginExtension_")));
    let check = |(name, value): (&str, &str)| {
        let is_name =
            name != "auth" && !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        match is_name && !value.is_empty() && !value.contains('\x01') {
            true => Ok((name.to_owned(), value.into())),
            false => Err(ConfigError::InvalidExtension),
        }
    };
    listed.map(|pair| pair.trim().split_once('=').unwrap_or_default()).chain(options).map(check).collect()
}

/// A client's SASL exchange that waits for the server's response.
#[derive(Debug)]
pub struct Exchange(State);

#[derive(Debug)]
enum State {
    Scram(scram::Client),
    ScramVerifier(Secret),
    Bearer,
    Kerberos(gssapi::Client),
    /// The client has sent its last message of the SASL exchange.
    Sent,
}

impl Exchange {
    /// Takes the server's response. Returns the next message, or `None` when the client is authenticated. Input is untrusted.
    pub fn step(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, ExchangeError> {
        match &mut self.0 {
            State::Scram(client) => {
                let (message, verifier) = client.respond(response)?;
                self.0 = State::ScramVerifier(verifier);
                Ok(Some(message))
            }
            State::ScramVerifier(verifier) => scram::check_verifier(verifier, response).map(|()| None),
            State::Bearer if !response.is_empty() => Err(ExchangeError::TokenRefused(
                String::from_utf8_lossy(response).chars().take(200).collect(),
            )),
            State::Kerberos(client) => {
                let (message, is_last) = client.step(response)?;
                if is_last {
                    self.0 = State::Sent;
                }
                Ok(Some(message))
            }
            State::Bearer | State::Sent => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::oauthbearer::{Message, Validator};

    fn login(properties: &[(&str, &str)]) -> Result<Login, String> {
        let mut settings = Settings::default();
        properties.iter().for_each(|(name, value)| assert!(settings.set(name, value), "{name}"));
        assert!(!format!("{settings:?}").contains("canary"));
        Login::new(&settings)
    }

    #[tokio::test]
    async fn java_and_librdkafka_properties_give_the_same_login() {
        let jaas = format!("{} required username=al password=canary;", Mechanism::Plain.login_module());
        let java = login(&[("sasl.mechanism", "PLAIN"), ("sasl.jaas.config", &jaas)]);
        let librdkafka =
            login(&[("sasl.mechanisms", "PLAIN"), ("sasl.username", "al"), ("sasl.password", "canary")]);
        for login in [java.unwrap(), librdkafka.unwrap()] {
            assert_eq!(login.start("host", 0).await.unwrap().1, b"\0al\0canary");
            assert!(!format!("{login:?}").contains("canary"));
        }
    }

    #[tokio::test]
    async fn an_unsecured_token_carries_the_claims_of_the_options() {
        let options = r#"unsecuredLoginStringClaim_sub=al unsecuredLoginListClaim_scope="|a|b" unsecuredValidatorRequiredScope"#;
        for (required, is_valid) in [("b a", true), ("a c", false)] {
            let jaas = format!("{} required {options}={required:?};", Mechanism::OAuthBearer.login_module());
            let login = login(&[("sasl.mechanism", "OAUTHBEARER"), ("sasl.jaas.config", &jaas)]).unwrap();
            let (_, first) = login.start("host", 5000).await.unwrap();
            let validator = Validator::unsecured(&jaas::parse_module(&jaas).unwrap()).unwrap();
            assert_eq!(validator.validate(&Message::parse(&first).unwrap(), None, 5000).is_ok(), is_valid);
        }
    }

    #[test]
    fn what_cannot_work_is_refused_with_the_property_to_change() {
        for (properties, part) in [
            ([("sasl.mechanism", "PLAIN"), ("sasl.password", "canary")], "sasl.username"),
            ([("sasl.mechanism", "AWS_MSK_IAM"), ("sasl.password", "canary")], "SCRAM-SHA-512"),
            ([("sasl.mechanism", "PLAIN"), ("sasl.login.class", "com.example.Login")], "com.example.Login"),
            ([("sasl.mechanism", "PLAIN"), ("sasl.jaas.config", "a.B required password=canary;")], "a.B"),
            (
                [
                    ("sasl.mechanism", "OAUTHBEARER"),
                    ("sasl.oauthbearer.token.endpoint.url", "http://a:canary@b"),
                ],
                "user name",
            ),
        ] {
            let error = login(&properties).unwrap_err();
            assert!(error.contains(part) && !error.contains("canary"), "{error}");
        }
    }
}
