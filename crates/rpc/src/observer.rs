//! Reports the traffic of connections, for a client's metrics.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use weir_net::Transport;
use weir_protocol::messages::ApiKey;

use crate::Address;

/// Receives the traffic events of all connections opened with one [`Options`](crate::Options). Its methods must not block.
pub trait Observer: Debug + Send + Sync + RefUnwindSafe {
    /// A TCP connection is established.
    fn connected(&self, transport: &Arc<Transport>);

    /// A connection, or an attempt to connect, has ended.
    fn closed(&self);

    /// A request was encoded whole and written. `size_bytes` includes the size field of its frame.
    fn sent(&self, address: &Address, key: ApiKey, size_bytes: usize);

    /// A response has begun to arrive, `latency` after its request began. `size_bytes` includes the size field of its frame.
    fn received(&self, address: &Address, key: ApiKey, size_bytes: usize, latency: Duration);
}

/// A guard that tells the observer that the connection has closed when the guard is dropped.
#[derive(Debug)]
pub(crate) struct Observed(pub(crate) Arc<dyn Observer>);

impl Drop for Observed {
    fn drop(&mut self) {
        self.0.closed();
    }
}
