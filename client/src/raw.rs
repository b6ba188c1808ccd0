//! Fetch requests without a consumer, for `weir bench`. Not part of the stable API.

use weir_protocol::messages::{FetchRequest, FetchResponse};

use crate::cluster::{Address, Cluster, address_of};
use crate::{ClientConfig, Result};

/// A client for Fetch requests to one broker. A response is decoded whole, within `control.memory`.
#[derive(Debug)]
pub struct Fetcher {
    cluster: Cluster,
    address: Address,
}

impl Fetcher {
    /// Connects to a broker with the security of `config`.
    ///
    /// # Errors
    /// If the configuration is invalid, or the connection fails.
    pub async fn connect(config: ClientConfig, host: &str, port: i32) -> Result<Self> {
        let fetcher = Self { cluster: Cluster::new(config)?, address: address_of(host, port) };
        fetcher.fetch(&FetchRequest { max_wait_ms: 0, session_epoch: -1, ..FetchRequest::default() }).await?;
        Ok(fetcher)
    }

    /// Sends a request that names its topics by name.
    ///
    /// # Errors
    /// If the connection fails, or the response does not arrive in time or cannot be decoded.
    pub async fn fetch(&self, request: &FetchRequest) -> Result<FetchResponse> {
        self.cluster.call(&self.address, |_| request.clone()).await
    }
}
