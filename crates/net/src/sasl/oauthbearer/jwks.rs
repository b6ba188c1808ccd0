//! The public keys of a JSON Web Key Set (RFC 7517), and signature checks with them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;

use super::json_object;

/// The most bytes that parsing a JSON Web Key Set may allocate.
pub(super) const PARSE_BYTES: usize = 768 << 10;

#[derive(Debug)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An elliptic curve public key, and the only signature algorithm that its curve allows.
    Curve(&'static str, &'static dyn VerificationAlgorithm, Vec<u8>),
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<String>,
    material: Material,
}

/// The keys that may sign tokens.
#[derive(Debug, Default)]
pub struct KeySet(Vec<Key>);

impl KeySet {
    /// Parses a key set. Keys for encryption and keys of unsupported types are left out. Input is untrusted.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let set = json_object(json, PARSE_BYTES);
        let keys =
            set.as_ref().and_then(|set| set.get("keys")?.as_array()).ok_or("it is not a JSON Web Key Set")?;
        Ok(Self(keys.iter().filter_map(Key::parse).collect()))
    }

    /// Whether the key set has no keys, so that no token can be valid.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns an upper bound on the memory that this JSON Web Key Set uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let key_bytes = |key: &Key| {
            let texts: usize = [&key.id, &key.algorithm].into_iter().flatten().map(String::len).sum();
            let material = match &key.material {
                Material::Rsa(key) => key.n.len() + key.e.len(),
                Material::Curve(.., point) => point.len(),
            };
            2 * (size_of::<Key>() + texts + material)
        };
        self.0.iter().map(key_bytes).sum()
    }

    /// Whether a key with this id made the signature; `None` if there is no such key. Without an id all keys are tried.
    pub(super) fn verify(
        &self,
        id: Option<&str>,
        algorithm: &str,
        signed: &[u8],
        signature: &[u8],
    ) -> Option<bool> {
        let mut keys = self.0.iter().filter(|key| id.is_none() || key.id.as_deref() == id).peekable();
        keys.peek()?;
        Some(keys.any(|key| key.verify(algorithm, signed, signature)))
    }
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        let text = |name: &str| key.get(name).and_then(Value::as_str);
        let bytes = |name: &str| BASE64.decode(text(name)?.trim_end_matches('=')).ok();
        // Some identity providers put Java's leading zero sign byte in front of a key's numbers.
        let integer = |name: &str| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let may_verify =
            |operations: &Value| operations.as_array().is_some_and(|all| all.iter().any(|it| it == "verify"));
        if text("use").is_some_and(|purpose| purpose != "sig")
            || key.get("key_ops").is_some_and(|it| !it.is_null() && !may_verify(it))
        {
            return None;
        }
        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => Material::Rsa(RsaPublicKeyComponents { n: integer("n")?, e: integer("e")? }),
            ("EC", Some("P-256")) => Material::Curve("ES256", &signature::ECDSA_P256_SHA256_FIXED, point()?),
            ("EC", Some("P-384")) => Material::Curve("ES384", &signature::ECDSA_P384_SHA384_FIXED, point()?),
            ("OKP", Some("Ed25519")) => Material::Curve("EdDSA", &signature::ED25519, bytes("x")?),
            _ => return None,
        };
        Some(Self { id: text("kid").map(str::to_owned), algorithm: text("alg").map(str::to_owned), material })
    }

    fn verify(&self, algorithm: &str, signed: &[u8], signature: &[u8]) -> bool {
        if self.algorithm.as_ref().is_some_and(|own| own != algorithm) {
            return false;
        }
        match &self.material {
            Material::Rsa(key) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, signed, signature).is_ok()
            }
            Material::Curve(name, verifier, point) => {
                *name == algorithm
                    && UnparsedPublicKey::new(*verifier, point).verify(signed, signature).is_ok()
            }
        }
    }
}
