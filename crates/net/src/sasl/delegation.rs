//! Derives the secret of a delegation token from the cluster's secret key and the token's id.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac;

use super::Secret;
use super::scram::{Credential, Hash, ITERATIONS};

/// The number of cached credentials, at about 300 bytes each. Few are needed, because all executors of a job
/// log in with one token.
const CACHED_CREDENTIALS: usize = 64;

/// A cached SCRAM credential that was derived from a token's password.
struct Derived {
    token_id: String,
    hash: Hash,
    credential: Credential,
}

/// `delegation.token.secret.key`.
pub struct TokenKey {
    key: hmac::Key,
    derived: Mutex<VecDeque<Derived>>,
    /// Keys from other decodings of the same configured secret, under which delegation tokens may have been issued.
    older: Vec<TokenKey>,
}

impl std::fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenKey").finish_non_exhaustive()
    }
}

impl TokenKey {
    /// Creates the key that signs delegation tokens with HMAC-SHA-512, as in Kafka.
    pub fn new(secret: &Secret) -> Self {
        TokenKey {
            key: hmac::Key::new(hmac::HMAC_SHA512, secret.expose().as_bytes()),
            derived: Mutex::default(),
            older: Vec::new(),
        }
    }

    /// Makes this key also accept tokens whose HMAC was computed with one of `secrets`. [`TokenKey::hmac`] does not use
    /// those secrets.
    pub fn with_older(self, secrets: &[Secret]) -> Self {
        TokenKey { older: secrets.iter().map(Self::new).collect(), ..self }
    }

    /// A token's HMAC.
    pub fn hmac(&self, token_id: &str) -> Vec<u8> {
        hmac::sign(&self.key, token_id.as_bytes()).as_ref().to_vec()
    }

    /// Whether `hmac` is the token's HMAC, compared in constant time.
    pub fn is_hmac_of(&self, token_id: &str, hmac: &[u8]) -> bool {
        hmac::verify(&self.key, token_id.as_bytes(), hmac).is_ok()
            || self.older.iter().any(|key| key.is_hmac_of(token_id, hmac))
    }

    /// The token's SCRAM credentials, as from [`TokenKey::credential`], under each older secret that
    /// [`TokenKey::with_older`] has added.
    pub fn older_credentials(&self, token_id: &str, hash: Hash, salt: &[u8]) -> Vec<Credential> {
        self.older.iter().map(|key| key.credential(token_id, hash, salt)).collect()
    }

    /// The SCRAM credential whose password is the token's HMAC in Base64. Unless it is cached, it takes a few milliseconds.
    pub fn credential(&self, token_id: &str, hash: Hash, salt: &[u8]) -> Credential {
        let derived = || self.derived.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Derived { credential: known, .. }) = derived()
            .iter()
            .find(|it| it.token_id == token_id && it.hash == hash && it.credential.salt == salt)
        {
            return known.clone();
        }
        let (password, iterations) = (Secret::from(BASE64.encode(self.hmac(token_id))), *ITERATIONS.start());
        let (stored_key, server_key) =
            hash.keys(&hash.salted_password(password.expose().as_bytes(), salt, iterations));
        let (credential, mut derived) =
            (Credential { salt: salt.to_vec(), iterations, stored_key, server_key }, derived());
        derived.truncate(CACHED_CREDENTIALS - 1);
        derived.push_front(Derived { token_id: token_id.to_owned(), hash, credential: credential.clone() });
        credential
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::Step;
    use crate::sasl::scram::{Client, Server, check_verifier};

    #[test]
    fn a_token_of_an_older_key_logs_in() {
        let (key, hash) = (TokenKey::new(&"key".into()).with_older(&["key\n".into()]), Hash::Sha256);
        for (secret, is_valid) in [("key", true), ("key\n", true), ("key ", false)] {
            let password = BASE64.encode(TokenKey::new(&secret.into()).hmac("id"));
            let (client, first) = Client::start(hash, "id", password.into(), true, "c".to_owned());
            let lookup = |_: &str| Some(key.credential("id", hash, b"salt"));
            let lookup_token = |id: &str, _: &[u8]| Ok(lookup(id));
            let (server, challenge) =
                Server::start_with_tokens(hash, &first, "s", &"decoy".into(), |_| None, lookup_token)
                    .unwrap();
            let (last, verifier) = client.respond(&challenge).unwrap();
            match server.with_alternatives(key.older_credentials("id", hash, b"salt")).finish(&last) {
                Ok(Step::Done(_, Some(response))) if is_valid => {
                    check_verifier(&verifier, &response).unwrap()
                }
                step => assert!(!is_valid && step.is_err(), "{secret:?}"),
            }
        }
    }

    #[test]
    fn the_cache_is_bounded_and_returns_what_would_be_derived() {
        let new = || TokenKey::new(&Secret::from("secret".to_owned()));
        let key = new();
        for number in (0..8).chain(0..=CACHED_CREDENTIALS) {
            let (id, hash, salt) =
                ((number / 4).to_string(), [Hash::Sha256, Hash::Sha512][number % 2], [number as u8 & 2]);
            assert_eq!(
                key.credential(&id, hash, &salt).stored_key,
                new().credential(&id, hash, &salt).stored_key
            );
        }
        assert_eq!(key.derived.lock().unwrap().len(), CACHED_CREDENTIALS);
    }
}
