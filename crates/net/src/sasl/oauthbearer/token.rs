//! Where a client gets its tokens: a file, the client credentials grant (RFC 6749), or its own unsecured claims.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value};
use tokio::sync::Mutex;

use super::{Endpoint, json_object, jwt};
use crate::sasl::Secret;
use crate::sasl::client::{LoginError, Settings};
use crate::sasl::error::ConfigError;
use crate::sasl::jaas::Module;

pub(in crate::sasl) const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";

#[derive(Debug)]
pub(in crate::sasl) enum TokenSource {
    /// A token file, which is read for every login so that another process can replace it.
    File(Endpoint),
    /// Tokens are requested with OAuth's client credentials grant. `cached` holds the last token and the time at which to
    /// replace it.
    Grant {
        endpoint: Endpoint,
        authorization: Secret,
        form: Secret,
        cached: Mutex<Option<(Secret, i64)>>,
    },
    Unsecured {
        claims: Map<String, Value>,
        lifetime_s: u32,
    },
}

impl TokenSource {
    pub(in crate::sasl) fn new(settings: &Settings, module: Option<&Module>) -> Result<Self, ConfigError> {
        let Some(url) = settings.get(TOKEN_URL) else {
            let is_secured =
                settings.get("sasl.login.callback.handler.class").is_some_and(|it| !it.contains("Unsecured"));
            return match module.filter(|_| !is_secured) {
                Some(module) => Self::unsecured(module),
                None => Err(ConfigError::NoTokenUrl),
            };
        };
        let timeout_ms = |name| {
            settings
                .get(name)
                .map_or(Ok(5000), |text| text.parse::<u32>().map_err(|_| ConfigError::InvalidTimeout(name)))
        };
        let timeout_ms = u64::from(timeout_ms("sasl.login.connect.timeout.ms")?)
            + u64::from(timeout_ms("sasl.login.read.timeout.ms")?);
        let endpoint = Endpoint::new(url, module, Duration::from_millis(timeout_ms))
            .map_err(|error| error.of(TOKEN_URL))?;
        if endpoint.is_file() {
            return Ok(Self::File(endpoint));
        }
        // Look a client credential up under Java's property name, librdkafka's property name, and the JAAS option of Kafka
        // 3.
        let credential = |name: &str, option: &str| {
            let property = format!("sasl.oauthbearer.client.credentials.client.{name}");
            let value =
                settings.get(&property).or_else(|| settings.get(&format!("sasl.oauthbearer.client.{name}")));
            let value =
                value.or_else(|| module?.option(option)).ok_or(ConfigError::NoClientCredential(property))?;
            let is_encoded = settings
                .get("sasl.oauthbearer.header.urlencode")
                .is_some_and(|it| it.eq_ignore_ascii_case("true"));
            Ok::<_, ConfigError>(if is_encoded { form_encode(value) } else { value.to_owned() })
        };
        let pair = [credential("id", "clientId")?, credential("secret", "clientSecret")?].join(":");
        let scope = settings.get("sasl.oauthbearer.scope").or_else(|| module?.option("scope"));
        let scope = scope.map(|scope| format!("&scope={}", form_encode(scope))).unwrap_or_default();
        Ok(Self::Grant {
            endpoint,
            authorization: format!("Basic {}", BASE64.encode(pair)).into(),
            form: format!("grant_type=client_credentials{scope}").into(),
            cached: Mutex::default(),
        })
    }

    fn unsecured(module: &Module) -> Result<Self, ConfigError> {
        let mut claims = Map::new();
        for (name, value) in module.prefixed("unsecuredLoginStringClaim_") {
            claims.insert(name.to_owned(), value.into());
        }
        for (name, value) in module.prefixed("unsecuredLoginNumberClaim_") {
            let number = value.parse().map_err(|_| ConfigError::InvalidClaim(name.to_owned()))?;
            claims.insert(name.to_owned(), Value::Number(number));
        }
        for (name, value) in module.prefixed("unsecuredLoginListClaim_") {
            // The first character of a list claim's value is the separator of its items.
            let mut chars = value.chars();
            let items = chars.next().map(|separator| chars.as_str().split(separator));
            claims.insert(name.to_owned(), items.into_iter().flatten().collect());
        }
        let subject = module.option("unsecuredLoginPrincipalClaimName").unwrap_or("sub");
        if !claims.contains_key(subject) {
            return Err(ConfigError::NoSubjectClaim(subject.to_owned()));
        }
        let lifetime_s = module.option("unsecuredLoginLifetimeSeconds").unwrap_or("3600").parse();
        Ok(Self::Unsecured { claims, lifetime_s: lifetime_s.map_err(|_| ConfigError::InvalidLifetime)? })
    }

    pub(in crate::sasl) async fn token(&self, now_ms: i64) -> Result<Secret, LoginError> {
        match self {
            Self::File(endpoint) => {
                checked(&String::from_utf8_lossy(&endpoint.request(None).await.map_err(LoginError::fatal)?))
            }
            Self::Unsecured { claims, lifetime_s } => {
                let (mut claims, now_s) = (claims.clone(), now_ms / 1000);
                claims.insert("iat".to_owned(), now_s.into());
                claims.insert("exp".to_owned(), (now_s + i64::from(*lifetime_s)).into());
                Ok(jwt::encode_unsecured(claims).into())
            }
            Self::Grant { endpoint, authorization, form, cached } => {
                // The token cache stays locked during the token request, so that connections that open together share one
                // token.
                let mut cached = cached.lock().await;
                if let Some((token, _)) = cached.as_ref().filter(|(_, until_ms)| now_ms < *until_ms) {
                    return Ok(token.clone());
                }
                let body = endpoint.request(Some((authorization.expose(), form.expose()))).await.map_err(
                    |error| LoginError {
                        reason: format!("cannot get a token from {error}"),
                        is_retriable: error.is_retriable(),
                    },
                )?;
                let response = json_object(&body, 1 << 20).unwrap_or_default();
                let token =
                    response.get("access_token").or_else(|| response.get("id_token")).and_then(Value::as_str);
                let token = checked(
                    token.ok_or_else(|| format!("the response of {endpoint:?} has no access_token"))?,
                )?;
                let lifetime_ms = (jwt::expiry_ms(token.expose()).map(|ms| ms.saturating_sub(now_ms)))
                    .or_else(|| Some(response.get("expires_in")?.as_i64()?.saturating_mul(1000)));
                *cached = Some((token.clone(), now_ms.saturating_add(lifetime_ms.unwrap_or(0) / 5 * 4)));
                Ok(token)
            }
        }
    }
}

fn checked(token: &str) -> Result<Secret, LoginError> {
    let token = token.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{TOKEN_URL} gave an empty or malformed token").into());
    }
    Ok(token.into())
}

fn form_encode(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}
