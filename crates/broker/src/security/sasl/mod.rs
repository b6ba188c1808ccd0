//! SASL on the broker: what each listener accepts, the exchange with one client, and the memory of logins in progress.

mod exchange;
mod keys;
mod listener;
mod logins;
mod revocation;

use std::sync::Arc;

use weir_metadata::properties::BrokerConfig;
use weir_net::sasl::scram::Hash;

pub(crate) use self::exchange::Exchange;
use self::keys::Keys;
pub(crate) use self::listener::{SaslListener, Verifier};
pub(crate) use self::logins::{LOGIN_BYTES, Login, Logins};
pub(crate) use self::revocation::{StoredCredential, close_revoked};
use crate::plan::Memory;

/// The SASL state of a server.
#[derive(Debug)]
pub(crate) struct Sasl {
    /// The SASL settings by listener index. `None` for a listener without SASL.
    listeners: Vec<Option<SaslListener>>,
    keys: Vec<Arc<Keys>>,
    pub(crate) logins: Arc<Logins>,
}

impl Sasl {
    /// Reads JAAS files, key tabs and key sets. An error names the listener and the property or file.
    pub(crate) async fn new(config: &BrokerConfig, memory: &Memory) -> Result<Self, String> {
        let sasl = Self::offline(config, memory)?;
        for keys in &sasl.keys {
            keys.load_at_startup().await?;
        }
        Ok(sasl)
    }

    /// Builds the SASL state like [`Sasl::new`], but loads no OAuth key set, so it makes no network request.
    pub(crate) fn offline(config: &BrokerConfig, memory: &Memory) -> Result<Self, String> {
        let mut sasl =
            Self { listeners: Vec::new(), keys: Vec::new(), logins: Logins::new(&memory.connections) };
        let bound = &config.listeners().bind;
        if !bound.iter().any(|listener| listener.security_protocol.uses_sasl()) {
            return Ok(sasl);
        }
        for listener in bound {
            let built = (listener.security_protocol.uses_sasl())
                .then(|| SaslListener::new(config, &listener.name, memory, &mut sasl.keys));
            sasl.listeners
                .push(built.transpose().map_err(|error| format!("listener {}: {error}", listener.name))?);
        }
        Ok(sasl)
    }

    /// The listener with this index, if it uses SASL.
    pub(crate) fn listener(&self, index: usize) -> Option<&SaslListener> {
        self.listeners.get(index)?.as_ref()
    }

    /// The tasks that keep OAuth key sets fresh.
    pub(crate) fn refreshers(&self) -> impl Iterator<Item = impl Future<Output = ()> + Send + use<>> {
        self.keys.iter().cloned().map(Keys::refresh_forever)
    }

    /// Warns if a listener has SCRAM, and nobody can log in with it.
    pub(crate) fn warn_if_scram_is_unusable(&self, has_scram_users: bool, is_cluster_member: bool) {
        if !has_scram_users && self.listeners.iter().flatten().any(SaslListener::needs_stored_scram_users) {
            let remedy = if is_cluster_member {
                "run `weir user create NAME -b ADDRESS` on a listener that needs no SCRAM login, or format the controllers of a \
                 new cluster with `kafka-storage.sh format --add-scram`"
            } else {
                "if no other login is possible, stop the server and run `weir user create NAME --offline server.properties`"
            };
            tracing::warn!(
                "SCRAM is enabled, but there is no user; {remedy}, or add weir_user_NAME=\"PASSWORD\" to the listener's ScramLoginModule"
            );
        }
    }
}

/// Derives the two SCRAM keys from a salted password. The controller uses this function as its
/// [`ScramKeys`](weir_metadata::controller::ScramKeys).
pub(crate) fn scram_keys(mechanism: i8, salted_password: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    Hash::from_id(mechanism).map(|hash| hash.keys(salted_password))
}
