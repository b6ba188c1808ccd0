//! SASL mechanisms for both ends of a connection, and their JAAS configuration. Kafka's framing is the caller's job.
//!
//! PLAIN, SCRAM and OAUTHBEARER exchanges are pure: time, nonces and stored credentials are arguments. No error text and
//! no `Debug` output contains a password or a token.

pub mod client;
pub mod delegation;
mod error;
pub mod fuzz;
pub mod gssapi;
pub mod jaas;
pub mod oauthbearer;
pub mod plain;
pub mod scram;

use std::fmt;

use zeroize::Zeroizing;

pub use self::error::{ConfigError, ExchangeError, KerberosError, SyntaxError};

/// The longest user name, in bytes.
pub const MAX_NAME_BYTES: usize = 1024;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// PLAIN (RFC 4616).
    Plain,
    /// SCRAM (RFC 5802 and 7677).
    Scram(scram::Hash),
    /// OAUTHBEARER (RFC 7628).
    OAuthBearer,
    /// GSSAPI with Kerberos (RFC 4752).
    Gssapi,
}

impl Mechanism {
    const ALL: [Self; 5] = [
        Self::Plain,
        Self::Scram(scram::Hash::Sha256),
        Self::Scram(scram::Hash::Sha512),
        Self::OAuthBearer,
        Self::Gssapi,
    ];

    fn parse(name: &str) -> Result<Self, ConfigError> {
        let found = Self::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(name.trim()));
        found.ok_or_else(|| ConfigError::UnknownMechanism(name.to_owned()))
    }

    /// The mechanism's registered SASL name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(scram::Hash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(scram::Hash::Sha512) => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }

    /// The JAAS login module that configures this mechanism.
    pub fn login_module(self) -> &'static str {
        match self {
            Self::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
            Self::Scram(_) => "org.apache.kafka.common.security.scram.ScramLoginModule",
            Self::OAuthBearer => "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
            Self::Gssapi => "com.sun.security.auth.module.Krb5LoginModule",
        }
    }
}

impl std::str::FromStr for Mechanism {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::parse(name).map_err(|error| error.to_string())
    }
}

/// Text that `Debug` hides and that is overwritten when it is dropped.
#[derive(Clone, Default)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Returns the secret as plain text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Self {
        Self(Zeroizing::new(text.into()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// A client that has proven who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user's name.
    pub name: String,
    /// When the client's credential expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
}

/// What a server does next after it has accepted a client's SASL message.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The server must send this challenge and wait for the client's next message.
    Challenge(Vec<u8>),
    /// The client is authenticated. Some mechanisms end with a message.
    Done(Identity, Option<Vec<u8>>),
}

/// Why a server refuses a client. It is for the log: the client gets less detail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Why the client's authentication was refused.
    pub reason: String,
    /// The name that the client claimed, truncated. It must be escaped when it is printed.
    pub user: Option<String>,
}

impl Refusal {
    /// Creates the error that refuses a login for `reason`, when the client has not given a user name.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), user: None }
    }

    /// Creates the error that refuses the login of `user` for `reason`.
    pub fn of(user: &str, reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), user: Some(user.chars().take(128).collect()) }
    }
}

/// Refuses a Java class other than Kafka's own callback handlers, logins, token retrievers and validators, whose work is
/// built in.
pub fn check_class(class: &str) -> Result<(), ConfigError> {
    const BUILT_IN: [&str; 20] = [
        "authenticator.DefaultLogin",
        "authenticator.SaslClientCallbackHandler",
        "authenticator.SaslServerCallbackHandler",
        "kerberos.KerberosClientCallbackHandler",
        "kerberos.KerberosLogin",
        "oauthbearer.BrokerJwtValidator",
        "oauthbearer.ClientCredentialsJwtRetriever",
        "oauthbearer.ClientJwtValidator",
        "oauthbearer.DefaultJwtRetriever",
        "oauthbearer.DefaultJwtValidator",
        "oauthbearer.FileJwtRetriever",
        "oauthbearer.OAuthBearerLoginCallbackHandler",
        "oauthbearer.OAuthBearerValidatorCallbackHandler",
        "oauthbearer.internals.OAuthBearerRefreshingLogin",
        "oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler",
        "oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler",
        "oauthbearer.secured.OAuthBearerLoginCallbackHandler",
        "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
        "plain.internals.PlainServerCallbackHandler",
        "scram.internals.ScramServerCallbackHandler",
    ];
    match class.strip_prefix("org.apache.kafka.common.security.") {
        Some(name) if BUILT_IN.contains(&name) => Ok(()),
        _ => Err(ConfigError::UnsupportedClass(class.to_owned())),
    }
}
