//! The certificate verifiers that rustls calls on the client and the server side. They check certificates against the
//! [`Trust`] store.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::der::Outline;
use super::error::Refusal;
use super::link::Role;
use super::signatures;
use super::trust::Trust;

fn verify_signature(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let key = Outline::parse(leaf).ok_or_else(Refusal::malformed)?.key;
    match signatures::verify_handshake(key, (signed.scheme, signed.signature()), message, is_tls13) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Defines the signature methods that rustls's client and server certificate verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(message, leaf, signature, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(message, leaf, signature, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            signatures::schemes()
        }
    };
}

/// The verifier with which a client checks a broker's TLS certificate.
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
        let leaf = self.trust.verify(leaf, chain, Role::Broker, now.as_secs() as i64)?;
        if self.checks_host
            && let Err(presented) = leaf.names().check_host(host)
        {
            return Err(
                CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into()
            );
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

/// Verifies the certificate that a client presents to the broker in a TLS handshake.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Arc<Trust>,
    hints: Vec<DistinguishedName>,
    is_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(trust: Arc<Trust>, is_required: bool) -> Self {
        ClientVerifier { hints: trust.hints(), trust, is_required }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify(leaf, chain, Role::Client, now.as_secs() as i64)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}
