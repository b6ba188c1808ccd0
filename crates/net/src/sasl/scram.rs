//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802) as Kafka uses them: without SASLprep and without channel binding.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq;

use super::error::ExchangeError;
use super::{Identity, Refusal, Secret, Step};

/// The iteration counts that Kafka allows.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;
/// The maximum size of a SCRAM message from a client or a server, in bytes.
const MAX_MESSAGE_BYTES: usize = 8192;
/// Nonces and salts have the length and the alphabet of Java's.
const RANDOM_CHARACTERS: usize = 26;

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl Hash {
    /// Returns the hash of the SCRAM mechanism that has the number `id` in Kafka's requests and records.
    pub fn from_id(id: i8) -> Option<Self> {
        [Self::Sha256, Self::Sha512].into_iter().find(|hash| *hash as i8 == id)
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), data).as_ref().to_vec()
    }

    fn digest(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm().digest_algorithm(), data).as_ref().to_vec()
    }

    /// Computes RFC 5802's `SaltedPassword`, which the admin API sends in place of the password.
    pub fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.algorithm().digest_algorithm().output_len()];
        pbkdf2::derive(
            algorithm,
            NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN),
            salt,
            password,
            &mut salted,
        );
        salted
    }

    /// Derives RFC 5802's `StoredKey` and `ServerKey`, which a server stores instead of the password.
    pub fn keys(self, salted_password: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.digest(&self.hmac(salted_password, b"Client Key")), self.hmac(salted_password, b"Server Key"))
    }
}

/// Generates text for a SCRAM nonce or salt from the system's secure random source.
pub fn random_text() -> Result<String, ExchangeError> {
    let mut bytes = [0; RANDOM_CHARACTERS];
    SystemRandom::new().fill(&mut bytes).map_err(|_| ExchangeError::RandomSource)?;
    Ok(base36(&bytes))
}

fn base36(bytes: &[u8]) -> String {
    bytes
        .iter()
        .take(RANDOM_CHARACTERS)
        .filter_map(|byte| char::from_digit(u32::from(byte % 36), 36))
        .collect()
}

/// The SCRAM credential that a server stores in place of a password.
#[derive(Clone)]
pub struct Credential {
    /// The salt with which the password was hashed.
    pub salt: Vec<u8>,
    /// The number of hash iterations with which the password was salted.
    pub iterations: u32,
    /// The `StoredKey` of RFC 5802, with which the server verifies a client's proof.
    pub stored_key: Vec<u8>,
    /// The `ServerKey` of RFC 5802, with which the server signs its final message.
    pub server_key: Vec<u8>,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// The server's state in a SCRAM exchange after it has sent its first message.
#[derive(Debug)]
pub struct Server {
    hash: Hash,
    name: String,
    /// The user's credential; `None` for an unknown user, whose exchange looks like any other until it fails.
    credential: Option<Credential>,
    alternatives: Vec<Credential>,
    header: String,
    client_nonce_bytes: usize,
    nonce: String,
    /// The start of RFC 5802's `AuthMessage`, the transcript that both sides sign.
    transcript: String,
}

impl Server {
    /// Responds to a client's first message. An unknown user's salt is derived from `decoy_key`, so that it is the same in
    /// every attempt. Input is untrusted.
    pub(crate) fn start(
        hash: Hash,
        message: &[u8],
        server_nonce: &str,
        decoy_key: &Secret,
        lookup: impl FnOnce(&str) -> Option<Credential>,
    ) -> Result<(Self, Vec<u8>), Refusal> {
        let no_tokens = |id: &str, _: &[u8]| Err(Refusal::of(id, "delegation tokens are not enabled"));
        Self::start_with_tokens(hash, message, server_nonce, decoy_key, lookup, no_tokens)
    }

    /// Responds to a client's first message, like [`Server::start`]. If the client logs in with a delegation token, the
    /// credential comes from `lookup_token`, which is called with the token's id and a salt.
    ///
    /// # Errors
    /// The message is malformed, or `lookup_token` refuses.
    pub fn start_with_tokens(
        hash: Hash,
        message: &[u8],
        server_nonce: &str,
        decoy_key: &Secret,
        lookup: impl FnOnce(&str) -> Option<Credential>,
        lookup_token: impl FnOnce(&str, &[u8]) -> Result<Option<Credential>, Refusal>,
    ) -> Result<(Self, Vec<u8>), Refusal> {
        let malformed = || Refusal::new("malformed first SCRAM message");
        let message = text(message).ok_or_else(malformed)?;
        let (authorization_id, bare) =
            message.strip_prefix("n,").and_then(|rest| rest.split_once(',')).ok_or_else(malformed)?;
        let mut fields = bare.split(',');
        let name = field(&mut fields, "n=").and_then(unescape).ok_or_else(malformed)?;
        let client_nonce = field(&mut fields, "r=").filter(|nonce| is_nonce(nonce)).ok_or_else(malformed)?;
        if !authorization_id.is_empty()
            && authorization_id.strip_prefix("a=").and_then(unescape).as_ref() != Some(&name)
        {
            return Err(Refusal::of(&name, "the authorization id differs from the user name"));
        }
        let is_token = fields.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true"));
        let decoy = base36(&hash.hmac(decoy_key.expose().as_bytes(), name.as_bytes()));
        let credential = if is_token { lookup_token(&name, decoy.as_bytes())? } else { lookup(&name) };
        let (salt, iterations) = credential
            .as_ref()
            .map_or((decoy.as_bytes(), *ITERATIONS.start()), |it| (it.salt.as_slice(), it.iterations));
        let nonce = [client_nonce, server_nonce].concat();
        let first = format!("r={nonce},s={},i={iterations}", BASE64.encode(salt));
        let server = Self {
            hash,
            name,
            credential,
            alternatives: Vec::new(),
            header: BASE64.encode(&message[..message.len() - bare.len()]),
            client_nonce_bytes: client_nonce.len(),
            nonce,
            transcript: [bare, &first].join(","),
        };
        Ok((server, first.into_bytes()))
    }

    /// Makes the exchange also accept the passwords of the credentials in `alternatives`, which must have the same salt and
    /// iteration count as the user's credential.
    pub fn with_alternatives(self, alternatives: Vec<Credential>) -> Self {
        Self { alternatives, ..self }
    }

    /// Checks a client's final message. Input is untrusted.
    pub fn finish(self, message: &[u8]) -> Result<Step, Refusal> {
        let refuse = |reason: &str| Refusal::of(&self.name, reason);
        let malformed = || refuse("malformed final SCRAM message");
        let (signed, proof) = text(message).and_then(|text| text.rsplit_once(",p=")).ok_or_else(malformed)?;
        let proof = BASE64.decode(proof).map_err(|_| malformed())?;
        let mut fields = signed.split(',');
        if field(&mut fields, "c=") != Some(&self.header) {
            return Err(refuse("the channel binding differs from the first SCRAM message"));
        }
        let nonce = field(&mut fields, "r=").ok_or_else(malformed)?;
        // librdkafka before 2.6.1 puts its own nonce in front of the combined one.
        if nonce != self.nonce
            && nonce.strip_prefix(&self.nonce[..self.client_nonce_bytes]) != Some(&self.nonce)
        {
            return Err(refuse("wrong SCRAM nonce"));
        }
        let transcript = [&self.transcript, signed].join(",");
        let is_proven = |stored_key: &[u8]| {
            let signature = self.hash.hmac(stored_key, transcript.as_bytes());
            let matches: bool = self.hash.digest(&xor(&proof, &signature)).ct_eq(stored_key).into();
            matches && proof.len() == signature.len()
        };
        let stored_key = self.credential.as_ref().map_or(&[][..], |it| &it.stored_key);
        let matches = is_proven(stored_key);
        let mut credential = self.credential.as_ref().ok_or_else(|| refuse("unknown user"))?;
        if !matches {
            let alternative = self.alternatives.iter().find(|it| is_proven(&it.stored_key));
            credential = alternative.ok_or_else(|| refuse("wrong password"))?;
        }
        let verifier = BASE64.encode(self.hash.hmac(&credential.server_key, transcript.as_bytes()));
        Ok(Step::Done(
            Identity { name: self.name, expires_ms: None },
            Some(format!("v={verifier}").into_bytes()),
        ))
    }
}

/// A client's side of one exchange.
#[derive(Debug)]
pub(super) struct Client {
    hash: Hash,
    password: Secret,
    nonce: String,
    bare: String,
}

impl Client {
    /// Begins an exchange, and returns the client and its first message. With `is_token` the name is the id
    /// of a delegation token.
    pub(super) fn start(
        hash: Hash,
        name: &str,
        password: Secret,
        is_token: bool,
        nonce: String,
    ) -> (Self, Vec<u8>) {
        let name = name.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={name},r={nonce}{}", if is_token { ",tokenauth=true" } else { "" });
        let first = format!("n,,{bare}").into_bytes();
        (Self { hash, password, nonce, bare }, first)
    }

    /// Returns the client's final SCRAM message, and the only response to it that proves the server's identity. Input is
    /// untrusted.
    pub(super) fn respond(&self, message: &[u8]) -> Result<(Vec<u8>, Secret), ExchangeError> {
        let first = text(message).ok_or(ExchangeError::MalformedChallenge)?;
        let mut fields = first.split(',');
        let nonce = field(&mut fields, "r=")
            .filter(|nonce| is_nonce(nonce))
            .ok_or(ExchangeError::MalformedChallenge)?;
        let salt = field(&mut fields, "s=")
            .and_then(|salt| BASE64.decode(salt).ok())
            .ok_or(ExchangeError::MalformedChallenge)?;
        let iterations: u32 = field(&mut fields, "i=")
            .and_then(|count| count.parse().ok())
            .ok_or(ExchangeError::MalformedChallenge)?;
        if nonce.strip_prefix(&self.nonce).is_none_or(str::is_empty) {
            return Err(ExchangeError::WrongNonce);
        }
        if !ITERATIONS.contains(&iterations) {
            return Err(ExchangeError::Iterations { iterations, allowed: ITERATIONS });
        }
        let hash = self.hash;
        let salted = hash.salted_password(self.password.expose().as_bytes(), &salt, iterations);
        let (stored_key, server_key) = hash.keys(&salted);
        let signed = format!("c=biws,r={nonce}");
        let transcript = [&self.bare, first, &signed].join(",");
        let proof = xor(&hash.hmac(&salted, b"Client Key"), &hash.hmac(&stored_key, transcript.as_bytes()));
        let verifier = format!("v={}", BASE64.encode(hash.hmac(&server_key, transcript.as_bytes())));
        Ok((format!("{signed},p={}", BASE64.encode(proof)).into_bytes(), verifier.into()))
    }
}

/// Checks that the server knows the password too. Input is untrusted.
pub(super) fn check_verifier(expected: &Secret, message: &[u8]) -> Result<(), ExchangeError> {
    let given = message.split(|byte| *byte == b',').next().unwrap_or_default();
    if given.ct_eq(expected.expose().as_bytes()).into() { Ok(()) } else { Err(ExchangeError::WrongSignature) }
}

fn text(message: &[u8]) -> Option<&str> {
    std::str::from_utf8(message).ok().filter(|text| text.len() <= MAX_MESSAGE_BYTES)
}

fn field<'a>(fields: &mut impl Iterator<Item = &'a str>, prefix: &str) -> Option<&'a str> {
    fields.next()?.strip_prefix(prefix)
}

fn is_nonce(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Decodes a SCRAM user name (`saslname` in RFC 5802), in which `=2C` stands for a comma and `=3D` for an equals sign.
pub(super) fn unescape(name: &str) -> Option<String> {
    let is_escaped = name.split('=').skip(1).all(|rest| rest.starts_with("2C") || rest.starts_with("3D"));
    (is_escaped && !name.is_empty()).then(|| name.replace("=2C", ",").replace("=3D", "="))
}

fn xor(a: &[u8], b: &[u8]) -> Vec<u8> {
    a.iter().zip(b).map(|(a, b)| a ^ b).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(hash: Hash, password: &str, salt: &[u8]) -> Credential {
        let (stored_key, server_key) = hash.keys(&hash.salted_password(password.as_bytes(), salt, 4096));
        Credential { salt: salt.to_vec(), iterations: 4096, stored_key, server_key }
    }

    fn start(first: &[u8], stored: Option<Credential>) -> Result<(Server, Vec<u8>), Refusal> {
        Server::start(Hash::Sha256, first, "SERVER", &"key".into(), |_| stored)
    }

    #[test]
    fn both_sides_reproduce_the_example_of_rfc_7677() {
        let stored = credential(Hash::Sha256, "pencil", &BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap());
        let (client, first) =
            Client::start(Hash::Sha256, "user", "pencil".into(), false, "rOprNGfwEbeRWgbNEkqO".into());
        let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let (server, challenge) =
            Server::start(Hash::Sha256, &first, nonce, &"".into(), |_| Some(stored)).unwrap();
        let (last, verifier) = client.respond(&challenge).unwrap();
        assert!(last.ends_with(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        let Ok(Step::Done(_, Some(response))) = server.finish(&last) else { panic!() };
        assert_eq!(response, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        check_verifier(&verifier, &response).unwrap();
        assert!(check_verifier(&verifier, b"").is_err());
    }

    #[test]
    fn exactly_two_forms_of_the_nonce_are_accepted() {
        let hash = Hash::Sha256;
        let salted = hash.salted_password(b"p", b"salt", 4096);
        for (nonce, is_valid) in
            [("cSERVER", true), ("ccSERVER", true), ("xcSERVER", false), ("cccSERVER", false), ("c", false)]
        {
            let stored = credential(hash, "p", b"salt");
            let (server, _) = start(b"n,,n=a=2Cb,r=c", Some(stored.clone())).unwrap();
            let transcript = format!("{},c=biws,r={nonce}", server.transcript);
            let proof = xor(
                &hash.hmac(&salted, b"Client Key"),
                &hash.hmac(&stored.stored_key, transcript.as_bytes()),
            );
            let step = server.finish(format!("c=biws,r={nonce},p={}", BASE64.encode(proof)).as_bytes());
            assert_eq!(
                matches!(step, Ok(Step::Done(Identity { name, .. }, _)) if name == "a,b"),
                is_valid,
                "{nonce}"
            );
        }
    }

    #[test]
    fn an_unknown_user_fails_in_the_same_round_as_a_wrong_password() {
        let (client, first) = Client::start(Hash::Sha256, "al", "wrong".into(), false, "c".into());
        assert_eq!(start(&first, None).unwrap().1, start(&first, None).unwrap().1);
        for (stored, reason) in
            [(None, "unknown user"), (Some(credential(Hash::Sha256, "p", b"s")), "wrong password")]
        {
            let (server, challenge) = start(&first, stored).unwrap();
            assert_eq!(server.finish(&client.respond(&challenge).unwrap().0).unwrap_err().reason, reason);
        }
    }

    #[test]
    fn malformed_first_messages_are_refused() {
        let long = format!("n,,n=u,r={}", "x".repeat(MAX_MESSAGE_BYTES));
        for first in [
            "n,,a",
            "n,,",
            "n,,n=u,r",
            "y,,n=u,r=c",
            "n,a=v,n=u,r=c",
            "n,,n=u=,r=c",
            "n,,n=u,r=c,tokenauth=true",
            &long,
        ] {
            assert!(start(first.as_bytes(), None).is_err(), "{first}");
        }
        assert!(start(b"n,a=u,n=u,r=c,x=y", None).is_ok());
    }

    #[test]
    fn a_client_refuses_a_foreign_nonce_and_weak_or_endless_hashing() {
        let (client, _) = Client::start(Hash::Sha512, "u", "p".into(), false, "c".into());
        for first in
            ["r=xs,s=cw==,i=4096", "r=c,s=cw==,i=4096", "r=cs,s=cw==,i=1", "r=cs,s=cw==,i=2000000000"]
        {
            assert!(client.respond(first.as_bytes()).is_err(), "{first}");
        }
    }
}
