//! Validates JSON Web Tokens (RFC 7519) as Kafka's two validators do: signed ones, and unsecured ones for development.
//!
//! As in Kafka, only spaces and ASCII control characters are trimmed from a signed token's user name, and its `iat`
//! may be in the future. A key whose `use` is not `sig`, or whose `key_ops` lack `verify`, is ignored. A signed token
//! is refused if a scope in `sasl.oauthbearer.scope.claim.name` is blank or repeated.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Map, Value};

use super::{KeySet, Message, json_object};
use crate::java;
use crate::sasl::jaas::Module;
use crate::sasl::{Identity, Refusal};

/// The most bytes that validating the token in a SASL message of the given size may allocate.
pub fn validation_bytes(message_bytes: usize) -> usize {
    2 * json_bytes(message_bytes) + 2 * message_bytes
}

fn json_bytes(encoded_bytes: usize) -> usize {
    (32 << 10) + 12 * encoded_bytes
}

/// Why a token is not accepted.
#[derive(Debug, PartialEq, Eq)]
pub enum Invalid {
    /// The key set lacks the token's key; a newer set may have it.
    UnknownKey,
    /// The token is refused for a reason other than an unknown signing key.
    Refused(Refusal),
}

/// What a token must satisfy.
#[derive(Clone, Debug, Default)]
pub struct Validator {
    /// The claim that names the user.
    pub subject_claim: String,
    /// The accepted audiences. Unless the list is empty, the token's `aud` must contain one of them.
    pub audiences: Vec<String>,
    /// The issuer that the token's `iss` claim must name.
    pub issuer: Option<String>,
    /// How far the token issuer's clock may differ from this host's when the token's times are checked.
    pub clock_skew_ms: i64,
    /// The claim that lists scopes.
    pub scope_claim: String,
    /// The scopes that the token must all have.
    pub required_scopes: Vec<String>,
}

impl Validator {
    /// The validator that the `unsecuredValidator...` options describe.
    pub fn unsecured(module: &Module) -> Result<Self, String> {
        let option = |name: &str, default| {
            let value = module.option(&format!("unsecuredValidator{name}"));
            value.map(java::trim).filter(|value| !value.is_empty()).unwrap_or(default)
        };
        let skew_ms = option("AllowableClockSkewMs", "0").parse::<u32>();
        Ok(Self {
            subject_claim: option("PrincipalClaimName", "sub").to_owned(),
            scope_claim: option("ScopeClaimName", "scope").to_owned(),
            required_scopes: option("RequiredScope", "")
                .split(' ')
                .map(java::trim)
                .filter(|it| !it.is_empty())
                .map(str::to_owned)
                .collect(),
            clock_skew_ms: skew_ms
                .map_err(|_| "unsecuredValidatorAllowableClockSkewMs is not a whole number")?
                .into(),
            ..Self::default()
        })
    }

    /// Validates the token of `message`. With `keys` it must be signed by one of them; without, it must be unsecured.
    /// Input is untrusted.
    pub fn validate(
        &self,
        message: &Message<'_>,
        keys: Option<&KeySet>,
        now_ms: i64,
    ) -> Result<Identity, Invalid> {
        let refuse = |reason: &str| Invalid::Refused(Refusal::new(reason));
        let malformed = || refuse("the token is not a JSON Web Token");
        let (signed, signature) = message.token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = signed.split_once('.').ok_or_else(malformed)?;
        let header = decode(header).ok_or_else(malformed)?;
        let algorithm = header.get("alg").and_then(Value::as_str).ok_or_else(malformed)?;
        match keys {
            _ if header.contains_key("crit") => return Err(refuse("the token has critical extensions")),
            None if algorithm == "none" && signature.is_empty() => {}
            None => {
                return Err(refuse("the token is signed, but sasl.oauthbearer.jwks.endpoint.url is not set"));
            }
            Some(_) if algorithm == "none" => return Err(refuse("the token is not signed")),
            Some(keys) => {
                let signature = BASE64.decode(signature).map_err(|_| malformed())?;
                let id = header.get("kid").and_then(Value::as_str);
                if !keys.verify(id, algorithm, signed.as_bytes(), &signature).ok_or(Invalid::UnknownKey)? {
                    return Err(refuse("the token's signature is wrong, or its algorithm is not supported"));
                }
            }
        }
        let claims = decode(claims).ok_or_else(malformed)?;
        let name =
            claims.get(&self.subject_claim).and_then(Value::as_str).filter(|it| !java::trim(it).is_empty());
        // Trim the user name only in a signed token, because Kafka's validator of unsecured tokens does not trim it.
        let name = name.map(|name| if keys.is_some() { java::trim(name) } else { name });
        let name = name.ok_or_else(|| refuse(&format!("the token has no {} claim", self.subject_claim)))?;
        let checked = match &message.authorization_id {
            Some(id) if id != name => Err("the authorization id differs from the token's subject"),
            _ if keys.is_some() && time_ms(&claims, "iat").is_none_or(|ms| ms < 0) => {
                Err("the token has no iat claim")
            }
            _ if keys.is_some() && !has_valid_scopes(&claims, &self.scope_claim) => {
                Err("one of the token's scopes is blank, repeated or not a string")
            }
            // A signed token may come from an issuer whose clock is ahead.
            _ => self.check(&claims, if keys.is_some() { "nbf" } else { "iat" }, now_ms),
        };
        let expires_ms = checked.map_err(|reason| Invalid::Refused(Refusal::of(name, reason)))?;
        Ok(Identity { name: name.to_owned(), expires_ms: Some(expires_ms) })
    }

    /// Checks the token's claims and returns its expiry time in milliseconds. The token is not valid before the time in
    /// `start_claim` or in `nbf`.
    fn check(
        &self,
        claims: &Map<String, Value>,
        start_claim: &str,
        now_ms: i64,
    ) -> Result<i64, &'static str> {
        let expires_ms = time_ms(claims, "exp").ok_or("the token has no exp claim")?;
        if now_ms.saturating_sub(self.clock_skew_ms) >= expires_ms {
            return Err("the token has expired");
        }
        for claim in ["nbf", start_claim].into_iter().filter(|claim| claims.contains_key(*claim)) {
            if time_ms(claims, claim).is_none_or(|ms| ms > now_ms.saturating_add(self.clock_skew_ms)) {
                return Err("the token is not valid yet");
            }
        }
        if self.issuer.is_some() && claims.get("iss").and_then(Value::as_str) != self.issuer.as_deref() {
            return Err("the token's issuer is not sasl.oauthbearer.expected.issuer");
        }
        let is_expected = |audience: &str| self.audiences.iter().any(|expected| expected == audience);
        if !self.audiences.is_empty() && !strings(claims, "aud").any(is_expected) {
            return Err("the token's audience is not in sasl.oauthbearer.expected.audience");
        }
        let has = |scope: &String| strings(claims, &self.scope_claim).map(java::trim).any(|it| it == scope);
        if !self.required_scopes.iter().all(has) {
            return Err("the token lacks a required scope");
        }
        Ok(expires_ms)
    }
}

/// When a token expires, without any check. `None` for a token that is not a JWT.
pub(super) fn expiry_ms(token: &str) -> Option<i64> {
    time_ms(&decode(token.split('.').nth(1)?)?, "exp")
}

/// Creates an unsecured (unsigned) JSON Web Token.
pub(super) fn encode_unsecured(claims: Map<String, Value>) -> String {
    format!("{}.{}.", BASE64.encode(r#"{"alg":"none"}"#), BASE64.encode(Value::Object(claims).to_string()))
}

fn decode(part: &str) -> Option<Map<String, Value>> {
    json_object(&BASE64.decode(part.trim_end_matches('=')).ok()?, json_bytes(part.len()))
}

fn time_ms(claims: &Map<String, Value>, name: &str) -> Option<i64> {
    Some((claims.get(name)?.as_f64()? * 1000.0).round() as i64)
}

/// Checks the scopes of a signed token by Kafka's rule. A claim that is neither a string nor a list counts as
/// no scopes.
fn has_valid_scopes(claims: &Map<String, Value>, name: &str) -> bool {
    let is_mixed =
        claims.get(name).and_then(Value::as_array).is_some_and(|all| !all.iter().all(Value::is_string));
    let mut scopes: Vec<_> = strings(claims, name).map(java::trim).collect();
    scopes.sort_unstable();
    !is_mixed && !scopes.contains(&"") && scopes.windows(2).all(|pair| pair[0] != pair[1])
}

/// A claim that is a string or a list of them.
fn strings<'a>(claims: &'a Map<String, Value>, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = match claims.get(name) {
        Some(Value::Array(values)) => values.as_slice(),
        value => value.map(std::slice::from_ref).unwrap_or_default(),
    };
    values.iter().filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    fn sign(seed: u8, header: &Value, claims: &Value) -> String {
        let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        format!("{signed}.{}", BASE64.encode(pair(seed).sign(signed.as_bytes())))
    }

    fn validate(token: &str) -> Result<Identity, Invalid> {
        let key =
            json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": BASE64.encode(pair(1).public_key())});
        let keys = KeySet::parse(json!({"keys": [{"kty": "oct"}, key]}).to_string().as_bytes()).unwrap();
        let validator = Validator {
            subject_claim: "sub".into(),
            audiences: vec!["kafka".into()],
            issuer: Some("idp".into()),
            clock_skew_ms: 30_000,
            ..Validator::default()
        };
        validator.validate(&Message { authorization_id: None, token }, Some(&keys), 1_000_000)
    }

    fn claims() -> Value {
        json!({"sub": "al", "iss": "idp", "aud": ["x", "kafka"], "iat": 900, "exp": 2000})
    }

    #[test]
    fn each_claim_is_checked_within_the_clock_skew() {
        let header = json!({"alg": "EdDSA", "kid": "k"});
        let with = |name: &str, value: Value| {
            let mut claims = claims();
            claims[name] = value;
            validate(&sign(1, &header, &claims))
        };
        assert_eq!(
            with("aud", json!("kafka")),
            Ok(Identity { name: "al".into(), expires_ms: Some(2_000_000) })
        );
        assert!(with("exp", json!(971)).is_ok() && with("nbf", json!(1030)).is_ok());
        for (name, value) in [
            ("exp", json!(970)),
            ("exp", json!("2000")),
            ("nbf", json!(1031)),
            ("iat", json!(null)),
            ("iss", json!("other")),
            ("aud", json!("x kafka")),
            ("sub", json!(" ")),
        ] {
            assert!(with(name, value.clone()).is_err(), "{name}={value}");
        }
    }

    #[test]
    fn only_ascii_controls_and_spaces_are_trimmed_from_the_name() {
        for (claim, name) in [
            (" al\t", "al"),
            ("al\u{a0}", "al\u{a0}"),
            ("\u{3000}al", "\u{3000}al"),
            ("al\u{85}", "al\u{85}"),
        ] {
            let mut claims = claims();
            claims["sub"] = json!(claim);
            assert_eq!(validate(&sign(1, &json!({"alg": "EdDSA"}), &claims)).unwrap().name, name);
        }
    }

    #[test]
    fn only_a_signature_of_a_listed_key_counts() {
        assert!(validate(&sign(1, &json!({"alg": "EdDSA"}), &claims())).is_ok());
        assert_eq!(
            validate(&sign(1, &json!({"alg": "EdDSA", "kid": "new"}), &claims())),
            Err(Invalid::UnknownKey)
        );
        for token in [
            sign(2, &json!({"alg": "EdDSA", "kid": "k"}), &claims()),
            sign(1, &json!({"alg": "HS256", "kid": "k"}), &claims()),
            sign(1, &json!({"alg": "EdDSA", "crit": ["b64"]}), &claims()),
            encode_unsecured(claims().as_object().unwrap().clone()),
        ] {
            assert!(matches!(validate(&token), Err(Invalid::Refused(_))), "{token}");
        }
    }
}
