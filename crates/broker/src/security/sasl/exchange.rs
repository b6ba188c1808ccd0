//! Runs the broker's side of one client's SASL exchange. It supplies the mechanism with the stored credentials, the token
//! keys and the current time.

use weir_budget::{Budget, Holder};
use weir_metadata::image::MetadataImage;
use weir_net::sasl::delegation::TokenKey;
use weir_net::sasl::oauthbearer::{Invalid, Message, Validator, validation_bytes};
use weir_net::sasl::scram::{self, Credential, Hash};
use weir_net::sasl::{Identity, Refusal, Step, gssapi};

use super::StoredCredential;
use super::keys::Keys;
use super::listener::{Method, Verifier};
use crate::runtime::task::block_in_place;
use crate::runtime::{lease_with_timeout, now_ms};
use crate::security::tokens;

/// The size limit of an OAuth token. Parsing a token can take many times its size, and that memory is shared with
/// authenticated clients.
const MAX_TOKEN_BYTES: usize = 64 << 10;

/// The state that a SASL mechanism keeps between a client's messages.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    scram: Option<Box<scram::Server>>,
    kerberos: Option<Box<gssapi::Server>>,
    is_with_token: bool,
    /// The credential in the metadata that the client uses, if any.
    pub(crate) stored: Option<Box<StoredCredential>>,
    /// Set when a login with a delegation token has succeeded.
    pub(crate) token_owner: Option<weir_net::Principal>,
}

impl Verifier {
    /// The memory that a SASL exchange with this mechanism holds, in addition to copies of its messages.
    pub(crate) fn exchange_bytes(&self) -> u64 {
        match self.method {
            Method::Kerberos(_) => gssapi::CONTEXT_BYTES as u64,
            // A SCRAM exchange holds the server's state, and a stored salt with its encoded form.
            Method::Scram(..) => 4096,
            Method::Plain(_) | Method::Bearer(..) => 0,
        }
    }
}

impl Exchange {
    /// Responds to a client's SASL message. `image` supplies the SCRAM credentials, and the memory for parsing a token is
    /// leased from `work`.
    pub(crate) async fn step(
        &mut self,
        verifier: &Verifier,
        message: &[u8],
        image: impl Fn() -> std::sync::Arc<MetadataImage>,
        token_key: Option<&TokenKey>,
        work: &Budget,
    ) -> Result<Step, Refusal> {
        match &verifier.method {
            Method::Plain(accounts) => accounts.verify(message),
            Method::Scram(hash, decoy_key, users) => match self.scram.take() {
                Some(server) => match server.finish(message)? {
                    Step::Done(Identity { name: id, .. }, last) if self.is_with_token => {
                        let valid = tokens::owner(&image(), &id);
                        let (owner, expires_ms) =
                            valid.ok_or_else(|| Refusal::of(&id, "the delegation token has expired"))?;
                        self.stored = Some(Box::new(StoredCredential::Token(id)));
                        let name = self.token_owner.insert(owner).name().to_owned();
                        Ok(Step::Done(Identity { name, expires_ms: Some(expires_ms) }, last))
                    }
                    step => Ok(step),
                },
                None => {
                    let nonce = scram::random_text().map_err(|error| Refusal::new(error.to_string()))?;
                    let lookup = |name: &str| {
                        let stored = credential(&image(), *hash, name);
                        let key = || Box::new(StoredCredential::Scram((*hash as i8, name.to_owned())));
                        self.stored = stored.is_some().then(key);
                        stored.or_else(|| users.get(name).cloned())
                    };
                    let mut older = Vec::new();
                    let lookup_token = |id: &str, salt: &[u8]| {
                        let key = token_key
                            .ok_or_else(|| Refusal::of(id, "delegation.token.secret.key is not set"))?;
                        self.is_with_token = true;
                        let is_known = image().security().tokens().contains_key(id);
                        if !is_known {
                            return Ok(None);
                        }
                        let (current, others) = block_in_place(|| {
                            (key.credential(id, *hash, salt), key.older_credentials(id, *hash, salt))
                        });
                        older = others;
                        Ok(Some(current))
                    };
                    let (server, challenge) = scram::Server::start_with_tokens(
                        *hash,
                        message,
                        &nonce,
                        decoy_key,
                        lookup,
                        lookup_token,
                    )?;
                    self.scram = Some(Box::new(server.with_alternatives(older)));
                    Ok(Step::Challenge(challenge))
                }
            },
            Method::Bearer(..) if message.len() > MAX_TOKEN_BYTES => Err(Refusal::new(format!(
                "the token has {} bytes, more than {MAX_TOKEN_BYTES}",
                message.len()
            ))),
            Method::Bearer(validator, keys) => {
                let (keys, mut is_refreshed) = (keys.as_deref(), false);
                loop {
                    match (validate(validator, keys, message, work).await, keys) {
                        (Ok(identity), _) => return Ok(Step::Done(identity, Some(Vec::new()))),
                        (Err(Invalid::Refused(refusal)), _) => return Err(refusal),
                        (Err(Invalid::UnknownKey), Some(keys)) if !is_refreshed => keys.refresh().await,
                        (Err(Invalid::UnknownKey), _) => {
                            return Err(Refusal::new("the token's key is not in the key set"));
                        }
                    }
                    is_refreshed = true;
                }
            }
            Method::Kerberos(acceptor) => block_in_place(|| {
                let server = match self.kerberos.take() {
                    Some(server) => server,
                    None => Box::new(acceptor.start()?),
                };
                self.kerberos.insert(server).step(acceptor, message)
            }),
        }
    }
}

fn credential(image: &MetadataImage, hash: Hash, name: &str) -> Option<Credential> {
    let record = image.security().credentials().get(&(hash as i8, name.to_owned()))?;
    Some(Credential {
        salt: record.salt.clone(),
        iterations: record.iterations.try_into().ok()?,
        stored_key: record.stored_key.clone(),
        server_key: record.server_key.clone(),
    })
}

/// Validates a client's OAUTHBEARER token. The memory for that is leased only during this call, never while waiting for the
/// client.
async fn validate(
    validator: &Validator,
    keys: Option<&Keys>,
    message: &[u8],
    work: &Budget,
) -> Result<Identity, Invalid> {
    let bytes = validation_bytes(message.len()) as u64;
    let _lease = (lease_with_timeout(work, bytes, Holder::new("token", 0)).await).map_err(|error| {
        Invalid::Refused(Refusal::new(format!("no memory to validate the token: {error}")))
    })?;
    let keys = keys.map(|keys| keys.current.load_full());
    validator.validate(
        &Message::parse(message).map_err(Invalid::Refused)?,
        keys.as_ref().map(|keys| &keys.0),
        now_ms(),
    )
}
