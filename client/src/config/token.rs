//! The application's own source of OAUTHBEARER tokens.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::ClientConfig;

/// A bearer token, with its SASL extensions (KIP-342).
#[derive(Clone)]
pub struct OAuthToken {
    value: String,
    extensions: Vec<(String, String)>,
    /// Why a language binding has no token. The authentication then fails with this reason.
    failure: Option<String>,
}

impl OAuthToken {
    /// The token as its issuer gave it, without "Bearer".
    pub fn new(value: impl Into<String>) -> Self {
        Self { value: value.into(), extensions: Vec::new(), failure: None }
    }

    pub(crate) fn failed(reason: String) -> Self {
        Self { failure: Some(reason), ..Self::new("") }
    }

    /// Adds an extension, such as Confluent Cloud's `logicalCluster`.
    #[must_use]
    pub fn extension(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.extensions.push((name.into(), value.into()));
        self
    }

    /// Builds the client's first SASL/OAUTHBEARER message (RFC 7628), which carries the token.
    pub(crate) fn message(&self) -> Result<Vec<u8>, String> {
        if let Some(reason) = &self.failure {
            return Err(reason.clone());
        }
        if self.value.is_empty() || !self.value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(
                "the callback's token is empty, or has a space or a character that is not printable ASCII"
                    .to_owned(),
            );
        }
        let mut message = format!("n,,\x01auth=Bearer {}\x01", self.value);
        for (name, value) in &self.extensions {
            let is_name =
                name != "auth" && !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
            if !is_name || value.is_empty() || value.contains('\x01') {
                return Err(format!(
                    "the extension {name:?} needs a value, and a name of letters other than auth"
                ));
            }
            message.push_str(&format!("{name}={value}\x01"));
        }
        message.push('\x01');
        Ok(message.into_bytes())
    }
}

/// Omits the token, which is a secret.
impl fmt::Debug for OAuthToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OAuthToken").finish_non_exhaustive()
    }
}

type Callback = dyn Fn() -> BoxFuture<'static, Result<OAuthToken, String>> + Send + Sync;

/// The application's token callback, wrapped so that [`ClientConfig`] stays unwind-safe.
pub(crate) struct TokenCallback(AssertUnwindSafe<Arc<Callback>>);

impl TokenCallback {
    pub(crate) fn token(&self) -> BoxFuture<'static, Result<OAuthToken, String>> {
        let callback: &Callback = &*self.0.0;
        callback()
    }
}

impl Clone for TokenCallback {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(Arc::clone(&self.0.0)))
    }
}

impl fmt::Debug for TokenCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenCallback")
    }
}

impl ClientConfig {
    /// Logs in with OAUTHBEARER and the tokens that `callback` returns, in place of all `sasl.*` properties.
    /// `security.protocol` must be `SASL_SSL` or `SASL_PLAINTEXT`.
    ///
    /// It is called for each new connection and before a session expires, within `socket.connection.setup.timeout.ms`, so it
    /// should cache a token that is costly to get. Its error fails that connection, which is retried like any other.
    #[must_use]
    pub fn oauth_token_callback<F, E>(mut self, callback: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<OAuthToken, E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        let boxed = move || -> BoxFuture<'static, Result<OAuthToken, String>> {
            let token = callback();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        };
        let callback: Arc<Callback> = Arc::new(boxed);
        self.token_callback = Some(TokenCallback(AssertUnwindSafe(callback)));
        self
    }
}
