//! `security.protocol`: whether connections use TLS, SASL or both.

use super::{Value, one_of};

/// How connections to brokers are secured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityProtocol {
    /// Neither encryption nor authentication.
    #[default]
    Plaintext,
    /// TLS without SASL.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    /// Whether connections are encrypted.
    pub fn uses_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether connections authenticate with SASL.
    pub fn uses_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

impl Value for SecurityProtocol {
    fn parse(text: &str) -> Result<Self, String> {
        let choices = [
            ("PLAINTEXT", Self::Plaintext),
            ("SSL", Self::Ssl),
            ("SASL_PLAINTEXT", Self::SaslPlaintext),
            ("SASL_SSL", Self::SaslSsl),
        ];
        one_of(text, &choices)
    }
}

/// The `sasl.*` properties.
#[derive(Debug, Clone, Default)]
pub(crate) struct SaslSettings(pub(crate) weir_net::sasl::client::Settings);

impl SaslSettings {
    /// Sets a `sasl.*` property. Returns false for any other property.
    pub(super) fn set(&mut self, property: &str, _: &str, value: &str) -> bool {
        self.0.set(property, value)
    }
}
