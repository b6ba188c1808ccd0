//! Why TLS cannot be configured, and why a handshake or a session fails.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, OtherError};

use super::certificate::date;

const NO_CERTIFICATE: &str = "the peer sent no certificate, and one is required; a client also sends none if its issuer is \
                              not trusted or its type of key is not supported";

/// Why a peer's certificate is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("is not signed by a trusted authority; add its issuer to ssl.truststore.location")]
    UnknownIssuer,
    #[error("is refused: {0}")]
    Because(String),
    /// The certificate expired at this time, in seconds since 1970. Expiry has a TLS alert of its own.
    #[error("expired on {}", date(*.0))]
    Expired(i64),
}

impl Refusal {
    pub(super) fn malformed() -> Self {
        Refusal::Because("a certificate of the chain is malformed".to_owned())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Error::InvalidCertificate(match refusal {
            Refusal::UnknownIssuer => CertificateError::UnknownIssuer,
            Refusal::Expired(seconds) => CertificateError::ExpiredContext {
                time: UnixTime::now(),
                not_after: UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0))),
            },
            refusal => CertificateError::Other(OtherError(Arc::new(refusal))),
        })
    }
}

/// A property or a store that cannot be used. It never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name}: {reason}")]
pub struct TlsConfigError {
    /// The TLS property that cannot be used, without a listener's prefix.
    pub property: &'static str,
    /// The name of the TLS property as the operator wrote it.
    pub name: String,
    /// A message that names the file, what is wrong with it, and what to do.
    pub reason: String,
}

/// Why a handshake or a session failed. After the handshake it is the inner error of an [`io::Error`].
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The peer closed the connection without sending anything.
    #[error("the peer closed the connection without a TLS handshake")]
    Silent,
    /// The peer closed the connection during the handshake.
    #[error("the peer closed the connection during the TLS handshake")]
    Closed,
    /// The peer's first bytes are not a TLS record.
    #[error("the peer sent {0} instead of TLS")]
    NotTls(&'static str),
    /// One end rejected the other's certificate, versions, cipher suites or records.
    #[error("{0}")]
    Rejected(String),
    /// The handshake took longer than [`HandshakeLimits::timeout`](super::HandshakeLimits).
    #[error("the TLS handshake did not finish within {0} ms")]
    TimedOut(u128),
    /// The handshake was evicted for another one, because it was the oldest that had stalled.
    #[error("the TLS handshake stalled while other connections were waiting for a handshake slot")]
    Evicted,
    /// The memory budget cannot provide the memory for a TLS session or buffer.
    #[error("no memory for TLS: {0}")]
    Memory(#[from] weir_budget::BudgetError),
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Error> for TlsError {
    fn from(error: Error) -> Self {
        TlsError::Rejected(explain(&error))
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        match error {
            TlsError::Io(error) => error,
            TlsError::Silent | TlsError::Closed => io::Error::new(io::ErrorKind::UnexpectedEof, error),
            _ => io::Error::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// Describes a rustls error in terms of Kafka's properties.
pub(super) fn explain(error: &Error) -> String {
    use AlertDescription as Alert;
    match error {
        Error::InvalidCertificate(error) => format!("the peer's certificate {}", explain_certificate(error)),
        Error::NoCertificatesPresented => NO_CERTIFICATE.to_owned(),
        Error::PeerIncompatible(why) => format!(
            "the peer has no TLS version, cipher suite or signature scheme in common with this end ({why:?}); check \
             ssl.enabled.protocols and ssl.cipher.suites"
        ),
        Error::AlertReceived(alert) => {
            let meaning = match alert {
                Alert::CertificateRequired => "it requires a client certificate; set ssl.keystore.location",
                Alert::UnknownCA => "it does not trust the issuer of this end's certificate",
                Alert::CertificateExpired => "this end's certificate has expired",
                Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
                    "it did not accept this end's certificate, or missed one"
                }
                Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::InsufficientSecurity => {
                    "check ssl.enabled.protocols, ssl.cipher.suites, and whether it requires a client certificate"
                }
                _ => "see its log",
            };
            format!("the peer sent the TLS alert {alert:?}: {meaning}")
        }
        error => error.to_string(),
    }
}

fn explain_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => Refusal::UnknownIssuer.to_string(),
        CertificateError::ExpiredContext { not_after, .. } => {
            Refusal::Expired(not_after.as_secs() as i64).to_string()
        }
        CertificateError::BadSignature => "does not belong to the key that signed the handshake".to_owned(),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "is not valid for the host name {:?}, only for [{}]; connect to one of its names, or see \
             ssl.endpoint.identification.algorithm",
            expected.to_str(),
            presented
                .iter()
                .take(8)
                .map(|name| name.replace(char::is_control, "?"))
                .collect::<Vec<_>>()
                .join(", ")
        ),
        CertificateError::Other(refusal) => refusal.to_string(),
        error => format!("is invalid: {error}"),
    }
}
