//! Verifies a peer's certificate with rustls's WebPKI rules, and two of Java's beside them: a certificate that is itself in
//! the trust store is trusted, and one without DNS names is valid for its common name.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate::Certificate;
use super::stores::Certificates;

/// The JDK's limit. A session keeps its peer's chain.
const MAX_CHAIN_LENGTH: usize = 10;
/// Java clients refuse a larger list of authorities; without a list they offer any certificate.
const MAX_HINT_BYTES: usize = 24 * 1024;

/// A trust store.
#[derive(Debug)]
pub(super) struct Trust {
    roots: Arc<RootCertStore>,
    certificates: Certificates,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn new(certificates: Certificates, provider: &CryptoProvider) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        // Bundles of public authorities contain a few that cannot be parsed.
        if let (0, _) = roots.add_parsable_certificates(certificates.iter().cloned()) {
            return Err("it holds no valid certificate".to_owned());
        }
        Ok(Trust {
            roots: Arc::new(roots),
            certificates,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Whether `leaf` needs no chain.
    fn is_pinned(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<bool, Error> {
        if chain.len() >= MAX_CHAIN_LENGTH {
            return Err(Error::General(format!("the peer sent more than {MAX_CHAIN_LENGTH} certificates")));
        }
        let is_usable = |it: Certificate| !it.is_version_1 && it.check_validity(now.as_secs() as i64).is_ok();
        Ok(self.certificates.iter().any(|it| it[..] == leaf[..])
            && Certificate::parse(leaf).is_ok_and(is_usable))
    }
}

/// The methods that both of rustls's verifier traits have.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, leaf, signature, &self.trust.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, leaf, signature, &self.trust.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.trust.algorithms.supported_schemes()
        }
    };
}

/// A client's check of a broker.
#[derive(Debug)]
pub(super) struct BrokerVerifier {
    pub(super) trust: Trust,
    pub(super) checks_host: bool,
}

impl ServerCertVerifier for BrokerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (parsed, trust) = (ParsedCertificate::try_from(leaf)?, &self.trust);
        if !trust.is_pinned(leaf, chain, now)? {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &trust.roots,
                chain,
                now,
                trust.algorithms.all,
            )?;
        }
        if self.checks_host
            && let Err(error) = verify_server_name(&parsed, host)
        {
            match (host, Certificate::parse(leaf).ok().and_then(|it| it.fallback_host)) {
                (ServerName::DnsName(host), Some(name)) if name.eq_ignore_ascii_case(host.as_ref()) => {}
                _ => return Err(error),
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

/// A broker's check of a client.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Trust,
    chains: Arc<dyn ClientCertVerifier>,
    is_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(
        trust: Trust,
        provider: Arc<CryptoProvider>,
        is_required: bool,
    ) -> Result<Self, String> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trust.roots), provider);
        let hint_bytes: usize = trust.roots.roots.iter().map(|root| root.subject.len() + 6).sum();
        let builder = if hint_bytes > MAX_HINT_BYTES { builder.clear_root_hint_subjects() } else { builder };
        Ok(ClientVerifier { trust, chains: builder.build().map_err(|error| error.to_string())?, is_required })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.trust.is_pinned(leaf, chain, now)? {
            true => Ok(ClientCertVerified::assertion()),
            false => self.chains.verify_client_cert(leaf, chain, now),
        }
    }

    signature_methods!();
}
