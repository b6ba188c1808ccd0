//! The secrets of delegation tokens, which follow from the cluster's key and the token's id.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac;

use super::Secret;
use super::scram::{Credential, Hash, ITERATIONS};

/// `delegation.token.secret.key`.
#[derive(Debug)]
pub struct TokenKey(hmac::Key);

impl TokenKey {
    /// The key for HMAC-SHA-512, as in Kafka.
    pub fn new(secret: &Secret) -> Self {
        TokenKey(hmac::Key::new(hmac::HMAC_SHA512, secret.expose().as_bytes()))
    }

    /// A token's HMAC.
    pub fn hmac(&self, token_id: &str) -> Vec<u8> {
        hmac::sign(&self.0, token_id.as_bytes()).as_ref().to_vec()
    }

    /// Compares in constant time.
    pub fn is_hmac_of(&self, token_id: &str, hmac: &[u8]) -> bool {
        hmac::verify(&self.0, token_id.as_bytes(), hmac).is_ok()
    }

    /// The SCRAM credential whose password is the token's HMAC in Base64. It takes a few milliseconds.
    pub fn credential(&self, token_id: &str, hash: Hash, salt: &[u8]) -> Credential {
        let (password, iterations) = (Secret::from(BASE64.encode(self.hmac(token_id))), *ITERATIONS.start());
        let (stored_key, server_key) =
            hash.keys(&hash.salted_password(password.expose().as_bytes(), salt, iterations));
        Credential { salt: salt.to_vec(), iterations, stored_key, server_key }
    }
}
