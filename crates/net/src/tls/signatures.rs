//! The signature algorithms that peers may use: ring's, and RustCrypto's for the ECDSA variants that ring lacks.

use std::sync::LazyLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use x509_parser::der_parser::asn1_rs::{FromDer, Oid};

use super::der::{INTEGER, PublicKey, Signed, Values};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The advice that error messages give about a key of an unsupported type or size.
const USE_KEYS: &str = "use RSA with 2048 bits or more, ECDSA with P-256, P-384 or P-521, or Ed25519";

/// Names for the object identifiers of algorithms that are not supported.
const NAMES: [(&str, &str); 13] = [
    ("1.2.840.113549.1.1.4", "MD5"),
    ("1.2.840.113549.1.1.5", "SHA-1"),
    ("1.2.840.10045.4.1", "SHA-1"),
    ("1.2.840.113549.1.1.14", "SHA-224"),
    ("1.2.840.10045.4.3.1", "SHA-224"),
    ("2.16.840.1.101.3.4.3.10", "SHA-3"),
    ("2.16.840.1.101.3.4.3.11", "SHA-3"),
    ("2.16.840.1.101.3.4.3.14", "SHA-3"),
    ("2.16.840.1.101.3.4.3.15", "SHA-3"),
    ("1.2.840.113549.1.1.10", "RSASSA-PSS"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10045.2.1", "ECDSA with another curve"),
    ("1.3.101.113", "Ed448"),
];

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    id: AlgorithmIdentifier,
    digest: &'static digest::Algorithm,
}

static P256_SHA512: Ecdsa = Ecdsa { curve: alg_id::ECDSA_P256, id: alg_id::ECDSA_SHA512, digest: &SHA512 };
static P384_SHA512: Ecdsa = Ecdsa { curve: alg_id::ECDSA_P384, id: alg_id::ECDSA_SHA512, digest: &SHA512 };
static P521_SHA256: Ecdsa = Ecdsa { curve: alg_id::ECDSA_P521, id: alg_id::ECDSA_SHA256, digest: &SHA256 };
static P521_SHA384: Ecdsa = Ecdsa { curve: alg_id::ECDSA_P521, id: alg_id::ECDSA_SHA384, digest: &SHA384 };
static P521_SHA512: Ecdsa = Ecdsa { curve: alg_id::ECDSA_P521, id: alg_id::ECDSA_SHA512, digest: &SHA512 };

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let digest = digest::digest(self.digest, message);
        macro_rules! verify_on {
            ($curve:ident) => {
                $curve::ecdsa::Signature::from_der(signature).and_then(|signature| {
                    $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                        .verify_prehash(digest.as_ref(), &signature)
                })
            };
        }
        let verified = match self.curve {
            curve if curve == alg_id::ECDSA_P256 => verify_on!(p256),
            curve if curve == alg_id::ECDSA_P384 => verify_on!(p384),
            _ => verify_on!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

fn of_ring() -> WebPkiSupportedAlgorithms {
    #[expect(deprecated, reason = "ring is the workspace's provider")]
    let provider = rustls::crypto::ring::default_provider();
    provider.signature_verification_algorithms
}

static ALL: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
    let added: [Algorithm; 5] = [&P256_SHA512, &P384_SHA512, &P521_SHA256, &P521_SHA384, &P521_SHA512];
    [of_ring().all, &added].concat()
});

/// The signature schemes for a TLS handshake in order of preference, each with its verification algorithms. TLS 1.3 allows
/// only the first algorithm of each scheme.
static SCHEMES: LazyLock<Vec<(SignatureScheme, Vec<Algorithm>)>> = LazyLock::new(|| {
    let mut schemes: Vec<_> = of_ring().mapping.iter().map(|(scheme, all)| (*scheme, all.to_vec())).collect();
    for (scheme, algorithms) in &mut schemes {
        match *scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => algorithms.push(&P521_SHA256),
            SignatureScheme::ECDSA_NISTP384_SHA384 => algorithms.push(&P521_SHA384),
            _ => {}
        }
    }
    schemes.push((SignatureScheme::ECDSA_NISTP521_SHA512, vec![&P521_SHA512, &P384_SHA512, &P256_SHA512]));
    schemes
});

pub(super) fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|(scheme, _)| *scheme).collect()
}

/// Whether `key` made a handshake's signature.
pub(super) fn verify_handshake(
    key: PublicKey<'_>,
    (scheme, signature): (SignatureScheme, &[u8]),
    message: &[u8],
    is_tls13: bool,
) -> bool {
    use SignatureScheme::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512};
    // TLS 1.3 forbids RSA PKCS#1 handshake signatures, and allows one algorithm per scheme (RFC 8446, section 4.4.3).
    let allowed = match scheme {
        _ if !is_tls13 => usize::MAX,
        RSA_PKCS1_SHA256 | RSA_PKCS1_SHA384 | RSA_PKCS1_SHA512 => 0,
        _ => 1,
    };
    (SCHEMES.iter().filter(|(known, _)| *known == scheme))
        .flat_map(|(_, algorithms)| algorithms.iter().take(allowed))
        .find(|it| *it.public_key_alg_id() == *key.algorithm)
        .is_some_and(|it| it.verify_signature(key.bits, message, signature).is_ok())
}

/// Whether `key` signed a certificate or a CRL.
pub(super) fn verify(key: PublicKey<'_>, signed: &Signed<'_>) -> bool {
    (ALL.iter())
        .find(|it| *it.public_key_alg_id() == *key.algorithm && *it.signature_alg_id() == *signed.algorithm)
        .is_some_and(|it| it.verify_signature(key.bits, signed.body.encoded, signed.signature).is_ok())
}

/// A signature algorithm that is not supported. The message is the end of a sentence whose subject is a certificate or a
/// CRL.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unsupported {
    #[error("is signed with {0}, which is not supported; sign it again with SHA-256, SHA-384 or SHA-512")]
    Signature(String),
    #[error("has a key that is not supported ({0}); {USE_KEYS}")]
    Key(String),
}

/// Checks that the signature algorithm is supported.
pub(super) fn check_algorithm(signed: &Signed<'_>) -> Result<(), Unsupported> {
    if ALL.iter().any(|it| *it.signature_alg_id() == *signed.algorithm) {
        return Ok(());
    }
    let name = name_of(signed.algorithm).replace("PSS", "PSS and unusual parameters");
    Err(Unsupported::Signature(name))
}

/// Checks that the key's type and size are supported.
pub(super) fn check_key(key: PublicKey<'_>) -> Result<(), Unsupported> {
    let kind = if *key.algorithm == *alg_id::RSA_ENCRYPTION {
        let modulus = Values::of_sequence(key.bits).and_then(|mut it| it.tagged(INTEGER));
        let modulus = modulus.map_or(&[][..], |it| it.content);
        match 8 * modulus.iter().skip_while(|byte| **byte == 0).count() {
            2048..=8192 => return Ok(()),
            bits => format!("RSA with {bits} bits"),
        }
    } else if ALL.iter().any(|it| *it.public_key_alg_id() == *key.algorithm) {
        return Ok(());
    } else {
        name_of(key.algorithm)
    };
    Err(Unsupported::Key(kind))
}

fn name_of(algorithm: &[u8]) -> String {
    // Print an algorithm's object identifier only up to 32 bytes. No real one is longer, and a longer one could fill the
    // log.
    let oid = Oid::from_der(algorithm).ok().filter(|(_, oid)| oid.as_bytes().len() <= 32);
    let oid = oid.map_or_else(|| "?".to_owned(), |(_, oid)| oid.to_id_string());
    let known = NAMES.iter().find(|(known, _)| *known == oid);
    known.map_or_else(|| format!("the algorithm {oid}"), |(_, name)| (*name).to_owned())
}
