//! Why SASL cannot be configured, and why a client's exchange fails. No error contains a password or a token.

use std::ops::RangeInclusive;

use super::Mechanism;
use super::oauthbearer::TOKEN_URL;
use crate::file::FileError;
use crate::tls::TlsConfigError;

/// A JAAS configuration is malformed. The error never shows what was found, because that may be part of a password.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: expected {expected}")]
pub struct SyntaxError {
    pub(super) line: usize,
    pub(super) expected: String,
}

/// Why the `sasl.*` properties or a JAAS configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{name}: {error}")]
    Property { name: String, error: Box<ConfigError> },
    #[error("{0:?} is not one of {all}", all = Mechanism::ALL.map(Mechanism::name).join(", "))]
    UnknownMechanism(String),
    #[error("weir cannot run the Java class {0:?}; use one of Kafka's built-in mechanisms")]
    UnsupportedClass(String),
    #[error(
        "weir cannot run the login module {0:?}; it has Kafka's PlainLoginModule, ScramLoginModule and OAuthBearerLoginModule, and \
         Krb5LoginModule"
    )]
    UnsupportedModule(String),
    #[error("sasl.mechanism is {}, which needs {}", .0.name(), .0.login_module())]
    WrongModule(Mechanism),
    #[error("sasl.jaas.config, {0}")]
    JaasProperty(SyntaxError),
    #[error("{0} in the JAAS file needs values without ${{...}}: Java system properties are not expanded")]
    JaasReference(String),
    #[error("the JAAS file {path:?}, {error}")]
    JaasFile { path: String, error: SyntaxError },
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} needs username and password in sasl.jaas.config, or sasl.username and sasl.password", .0.name())]
    NoPassword(Mechanism),
    #[error("an OAUTHBEARER extension needs a value and a name of letters other than auth")]
    InvalidExtension,
    #[error("OAUTHBEARER needs {TOKEN_URL}")]
    NoTokenUrl,
    #[error("OAUTHBEARER needs {TOKEN_URL}, or the JAAS option unsecuredLoginStringClaim_{0}")]
    NoSubjectClaim(String),
    #[error("{TOKEN_URL} needs {0}")]
    NoClientCredential(String),
    #[error("the claim {0:?} is not a number")]
    InvalidClaim(String),
    #[error("unsecuredLoginLifetimeSeconds is not a whole number")]
    InvalidLifetime,
    #[error("{0} is not a whole number of milliseconds")]
    InvalidTimeout(&'static str),
    #[error("expected a file:, http: or https: URL without a user name")]
    InvalidUrl,
    #[error("the JAAS option {0} is not supported")]
    UnsupportedOption(String),
    #[error("the JAAS option {0}")]
    Revocation(TlsConfigError),
    #[error(transparent)]
    Tls(TlsConfigError),
    #[error("sasl.mechanism is GSSAPI, the default, which needs sasl.kerberos.service.name")]
    NoServiceName,
    #[error("Krb5LoginModule needs the option principal")]
    NoPrincipal,
    #[error("cannot accept Kerberos logins as {principal:?}: {error}")]
    Acceptor { principal: String, error: KerberosError },
    #[error(transparent)]
    Kerberos(#[from] KerberosError),
}

impl ConfigError {
    /// Wraps this error with the name of the property whose value caused it.
    pub(super) fn of(self, property: &str) -> Self {
        Self::Property { name: property.to_owned(), error: Box::new(self) }
    }
}

/// Why the client's side of a SASL exchange has failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("the system's random source failed")]
    RandomSource,
    #[error("the server's first SCRAM message is malformed")]
    MalformedChallenge,
    #[error("the server's SCRAM nonce does not extend the client's")]
    WrongNonce,
    #[error("the server asks for {iterations} SCRAM iterations, outside of {allowed:?}")]
    Iterations { iterations: u32, allowed: RangeInclusive<u32> },
    #[error("the server's SCRAM signature is wrong: it does not know this user's credential")]
    WrongSignature,
    #[error("the token was refused: {0}")]
    TokenRefused(String),
    #[error(transparent)]
    Kerberos(#[from] KerberosError),
}

/// Why a Kerberos exchange fails, on either side.
#[derive(Debug, Clone, thiserror::Error)]
#[cfg_attr(not(feature = "gssapi"), expect(dead_code, reason = "only the library reports most of these"))]
pub enum KerberosError {
    #[error("{0}")]
    Unavailable(String),
    #[error("Kerberos: {0}")]
    Library(String),
    #[error("{variable} names the Kerberos configuration {path:?}: set KRB5_CONFIG to that path too")]
    OtherConfiguration { variable: &'static str, path: String },
    #[error("a Kerberos path contains a null character")]
    NullInPath,
    #[error("the Kerberos ticket is anonymous")]
    AnonymousTicket,
    #[error("the Kerberos principal is not UTF-8")]
    PrincipalNotUtf8,
    #[error("the server requires a SASL security layer")]
    LayerRequired,
}

impl KerberosError {
    pub(super) fn is_kdc_unreachable(&self) -> bool {
        matches!(self, Self::Library(text) if text.contains("Cannot contact any KDC"))
    }
}

impl From<ConfigError> for String {
    fn from(error: ConfigError) -> Self {
        error.to_string()
    }
}

#[cfg(test)]
mod tests {
    use crate::sasl::client::{Login, Settings};

    #[test]
    fn nested_errors_read_as_one_message() {
        const URL: &str = "sasl.oauthbearer.token.endpoint.url";
        let error = |properties: &[(&str, &str)]| {
            let mut settings = Settings::default();
            properties.iter().for_each(|(name, value)| assert!(settings.set(name, value)));
            Login::new(&settings).unwrap_err()
        };
        assert_eq!(
            error(&[("sasl.mechanism", "X")]),
            "sasl.mechanism: \"X\" is not one of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI"
        );
        assert_eq!(
            error(&[("sasl.jaas.config", "a.B required\nname;")]),
            "sasl.jaas.config, line 2: expected '='"
        );
        assert_eq!(
            error(&[("sasl.mechanism", "OAUTHBEARER"), (URL, "nonsense")]),
            format!("{URL}: expected a file:, http: or https: URL without a user name")
        );
    }
}
