//! Connects to one NameNode, whose name may have several addresses.
//!
//! The library tries a name's addresses in order, so a first address that drops packets would block the
//! others. Before the first call, and after one without a response, this finds an address that accepts connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use hdfs_native::{Client, ClientBuilder, HdfsError};
use parking_lot::Mutex;
use tokio::net::{TcpStream, lookup_host};
use tokio::runtime::Handle;

use super::failure;
use super::settings::Settings;
use crate::store::config::StoreConfig;

/// The time after which the next address is tried too, as RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

pub(super) struct NameNode {
    /// The configured `host:port`.
    pub(super) address: String,
    config: StoreConfig,
    settings: Arc<Settings>,
    route: Mutex<Arc<Route>>,
}

struct Route {
    /// The address that the client connects to. Without one, the client uses the name, for which delegation tokens may be
    /// issued and whose address may change.
    peer: Option<SocketAddr>,
    client: Client,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Untried,
    Chosen,
    /// A call has ended without a response.
    Failed,
}

/// Marks a route as failed when it is dropped, which includes a call that has timed out.
struct Unanswered<'a>(Option<&'a Route>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(route) = self.0 {
            *route.state.lock() = State::Failed;
        }
    }
}

impl NameNode {
    pub(super) fn new(config: &StoreConfig, settings: &Arc<Settings>, address: &str) -> Result<Self, String> {
        let route = Mutex::new(Route::new(None, client(config, settings, address)?));
        Ok(NameNode {
            address: address.to_owned(),
            config: config.clone(),
            settings: Arc::clone(settings),
            route,
        })
    }

    pub(super) async fn call<T, F: Future<Output = Result<T, HdfsError>>>(
        &self,
        call: impl Fn(Client) -> F,
    ) -> Result<T, HdfsError> {
        let route = self.route().await?;
        let mut unanswered = Unanswered(Some(&route));
        let result = call(route.client.clone()).await;
        if !matches!(result, Err(HdfsError::IOError(_))) {
            unanswered.0 = None;
        }
        result
    }

    async fn route(&self) -> io::Result<Arc<Route>> {
        let before = Arc::clone(&self.route.lock());
        let state = *before.state.lock();
        if state == State::Chosen {
            return Ok(before);
        }
        // If the name does not resolve, the library reports that, or still has a connection.
        let addresses = lookup_host(&self.address).await.map(Vec::from_iter).unwrap_or_default();
        let peer = match addresses[..] {
            [] => before.peer,
            [_] => None,
            [first, ..] => {
                let failed = (state == State::Failed).then_some(before.peer.unwrap_or(first));
                Some(reachable(addresses, failed).await?).filter(|it| *it != first)
            }
        };
        let mut route = self.route.lock();
        if route.peer != peer {
            let target = peer.map_or_else(|| self.address.clone(), |it| it.to_string());
            tracing::info!(name_node = %self.address, "connecting to {target}");
            *route =
                Route::new(peer, client(&self.config, &self.settings, &target).map_err(io::Error::other)?);
        }
        *route.state.lock() = State::Chosen;
        Ok(Arc::clone(&route))
    }
}

impl Route {
    fn new(peer: Option<SocketAddr>, client: Client) -> Arc<Route> {
        Arc::new(Route { peer, client, state: Mutex::new(State::Untried) })
    }
}

/// The first of several addresses that accepts a connection. The search begins after the one that has `failed`, which may
/// accept connections without responding.
async fn reachable(mut addresses: Vec<SocketAddr>, failed: Option<SocketAddr>) -> io::Result<SocketAddr> {
    let start = addresses.iter().position(|it| Some(*it) == failed).map_or(0, |at| at + 1);
    addresses.rotate_left(start);
    let attempts = (0..).zip(addresses).map(|(turn, address)| {
        Box::pin(async move {
            tokio::time::sleep(ATTEMPT_DELAY * turn).await;
            TcpStream::connect(address).await.map(|_| address)
        })
    });
    select_ok(attempts).await.map(|(address, _)| address)
}

fn client(config: &StoreConfig, settings: &Settings, address: &str) -> Result<Client, String> {
    let mut properties = settings.properties.clone();
    // Configure the NameNode under the name service's name, because delegation tokens are issued for the name service.
    if let Some(name) = &settings.name_service {
        properties.insert(format!("dfs.ha.namenodes.{name}"), "only".to_owned());
        properties.insert(format!("dfs.namenode.rpc-address.{name}.only"), address.to_owned());
    }
    properties.insert("dfs.client.failover.max.attempts".to_owned(), "0".to_owned());
    let mut builder = ClientBuilder::new()
        .with_url(format!("hdfs://{}", settings.name_service.as_deref().unwrap_or(address)))
        // Give the HDFS library a configuration directory that does not exist, so that it reads no configuration file
        // itself.
        .with_config_dir("/dev/null")
        .with_config(properties)
        .with_io_runtime(Handle::current());
    // With Kerberos, ignore a user name that comes from `HADOOP_USER_NAME`, as Hadoop does, because the HDFS library would
    // treat it as a proxy user. A user name set in the configuration still applies.
    let user = config.get("hdfs.user").filter(|_| !settings.uses_kerberos || config.is_written("hdfs.user"));
    builder = user.into_iter().fold(builder, ClientBuilder::with_user);
    builder = config
        .get("hdfs.kerberos.principal")
        .into_iter()
        .fold(builder, ClientBuilder::with_kerberos_principal);
    builder =
        config.get("hdfs.kerberos.keytab").into_iter().fold(builder, ClientBuilder::with_kerberos_keytab);
    builder.build().map_err(|error| failure(error).detail)
}
