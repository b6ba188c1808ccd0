//! Prevents a client from switching clusters when a broker of another cluster takes over an address that the client uses.

use std::io;

use parking_lot::Mutex;
use weir_protocol::messages::MetadataRequest;

use super::{Address, Connection};
use crate::{Error, Result};

/// The id of the first cluster that sent metadata.
#[derive(Debug, Default)]
pub(super) struct ClusterId(Mutex<Option<String>>);

/// The error for a connection that reached a broker of another cluster.
#[derive(Debug, thiserror::Error)]
#[error("the broker belongs to cluster {found:.80?}, but this client's cluster is {own:.80?}")]
struct OtherCluster {
    own: String,
    found: String,
}

impl ClusterId {
    /// Checks that a new connection's broker belongs to the client's cluster, once the client knows its cluster id.
    pub(super) async fn verify(&self, connection: &mut Connection, address: &Address) -> Result<()> {
        if self.0.lock().is_none() {
            return Ok(());
        }
        let request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
        self.check(connection.call(|_| request).await?.cluster_id.as_deref(), address)
    }

    /// Stores the first cluster id, and compares later ones with it. A broker that sends no id is accepted.
    pub(super) fn check(&self, found: Option<&str>, address: &Address) -> Result<()> {
        let Some(found) = found.filter(|id| !id.is_empty()) else { return Ok(()) };
        let mut own = self.0.lock();
        let own = own.get_or_insert_with(|| found.to_owned());
        if own == found {
            return Ok(());
        }
        let cause = OtherCluster { own: own.clone(), found: found.to_owned() };
        Err(weir_rpc::Error::connection(address, io::Error::other(cause)).into())
    }

    /// Switches the client to another cluster if the `failures` of all bootstrap servers show that they belong to that one,
    /// because the configuration then names that cluster. Returns whether it switched.
    pub(super) fn follow(&self, failures: &[Error]) -> bool {
        let Some(OtherCluster { own, found }) = failures.first().and_then(other_cluster) else {
            return false;
        };
        if !failures.iter().all(|error| other_cluster(error).is_some_and(|other| other.found == *found)) {
            return false;
        }
        tracing::warn!(
            "no broker of cluster {own:.80?} responds, and all bootstrap servers belong to cluster {found:.80?}; continuing there"
        );
        *self.0.lock() = Some(found.clone());
        true
    }
}

fn other_cluster(error: &Error) -> Option<&OtherCluster> {
    let Error::Connection { cause, .. } = error else { return None };
    cause.get_ref()?.downcast_ref()
}
