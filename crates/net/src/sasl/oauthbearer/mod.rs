//! The messages of the SASL mechanism OAUTHBEARER (RFC 7628). The submodules handle tokens, signing keys and their sources.

mod endpoint;
mod jwks;
mod jwt;
mod token;

pub use self::endpoint::{Endpoint, FETCH_BYTES};
pub use self::jwks::KeySet;
pub use self::jwt::{Invalid, Validator, validation_bytes};
pub(super) use self::token::{TOKEN_URL, TokenSource};
use super::{Refusal, scram};

/// The challenge that tells a client that its token was refused.
pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// A client's first message.
pub struct Message<'a> {
    /// The identity that the client wants to act as, if it names one.
    pub authorization_id: Option<String>,
    /// The bearer token.
    pub token: &'a str,
}

impl<'a> Message<'a> {
    /// Parses a client's first message. Extensions are ignored, as Kafka's validators do. Input is untrusted.
    pub fn parse(message: &'a [u8]) -> Result<Self, Refusal> {
        let parse = || {
            let (id, pairs) = std::str::from_utf8(message).ok()?.strip_prefix("n,")?.split_once(",\x01")?;
            let authorization_id = match id {
                "" | "a=" => None,
                id => Some(scram::unescape(id.strip_prefix("a=")?)?),
            };
            let auth =
                pairs.strip_suffix("\x01\x01")?.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?;
            let (scheme, token) = auth.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then_some(Self { authorization_id, token: token.trim() })
        };
        parse().ok_or_else(|| Refusal::new("malformed OAUTHBEARER message"))
    }
}

/// A client's first message.
pub(super) fn message(token: &str, extensions: &[(String, super::Secret)]) -> Vec<u8> {
    let mut message = format!("n,,\x01auth=Bearer {token}\x01");
    for (name, value) in extensions {
        message.extend([name, "=", value.expose(), "\x01"]);
    }
    (message + "\x01").into_bytes()
}

/// Parses a JSON object, unless it could take more than `limit_bytes` in memory. Input is untrusted.
fn json_object(text: &[u8], limit_bytes: usize) -> Option<serde_json::Map<String, serde_json::Value>> {
    let cost = |byte: &u8| match byte {
        b'{' => 768,
        b'[' | b',' => 160,
        _ => 2,
    };
    (text.iter().map(cost).sum::<usize>() <= limit_bytes).then(|| serde_json::from_slice(text).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_carries_its_token_among_extensions() {
        let bytes = message("a.b.c", &[("cluster".to_owned(), "x".into())]);
        assert_eq!(Message::parse(&bytes).unwrap().token, "a.b.c");
        let named = Message::parse(b"n,a=al,\x01x=y\x01auth=bearer t\x01\x01").unwrap();
        assert_eq!(named.authorization_id.as_deref(), Some("al"));
        for wrong in ["", "n,,\x01\x01", "n,,\x01auth=Basic t\x01\x01", "n,,\x01auth=Bearer t"] {
            assert!(Message::parse(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn json_that_would_take_too_much_memory_is_not_parsed() {
        let text = format!(r#"{{"a":[{}0]}}"#, r#"{"b":0},"#.repeat(1000));
        assert!(json_object(text.as_bytes(), 1 << 20).is_some());
        assert!(json_object(text.as_bytes(), 1 << 16).is_none());
    }
}
