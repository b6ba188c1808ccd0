//! Loads the private key that signs TLS handshakes. It uses the `ring` crate, and RustCrypto's crates for valid keys that
//! `ring` refuses.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::{DecodePrivateKey, EncodePrivateKey};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// Loads a signing key; `None` if its type or size is not supported.
pub(super) fn load(key: &PrivateKeyDer<'_>, provider: &CryptoProvider) -> Option<Arc<dyn SigningKey>> {
    let with_ring = |key| provider.key_provider.load_private_key(key).ok();
    macro_rules! secret_on {
        ($curve:ident) => {
            match key {
                PrivateKeyDer::Sec1(key) => $curve::SecretKey::from_sec1_der(key.secret_sec1_der()).ok(),
                key => $curve::SecretKey::from_pkcs8_der(key.secret_der()).ok(),
            }
        };
    }
    // ring needs the optional public key of an EC key (RFC 5915), which the JDK omits. Encoding the key again adds it.
    let completed = || {
        let document = (secret_on!(p256).map(|it| it.to_pkcs8_der()))
            .or_else(|| secret_on!(p384).map(|it| it.to_pkcs8_der()))?;
        with_ring(PrivateKeyDer::Pkcs8(document.ok()?.as_bytes().to_vec().into()))
    };
    (with_ring(key.clone_key()).or_else(completed))
        .or_else(|| Some(Arc::new(P521(secret_on!(p521)?.into())) as Arc<dyn SigningKey>))
}

#[derive(Debug, Clone)]
struct P521(p521::ecdsa::SigningKey);

impl SigningKey for P521 {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521 {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::Signature =
            self.0.try_sign(message).map_err(|_| Error::General("signing failed".to_owned()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
