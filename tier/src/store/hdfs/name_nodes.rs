//! Sends each call to the active NameNode, and fails over when one is a standby, is unreachable or does not respond.
//!
//! The library has no timeout for a NameNode, so it would wait at a host that drops packets until the request is cancelled,
//! and begin there again. Here every NameNode has a client of its own, which knows no other.
//!
//! A call goes to the NameNode that responded last, and moves on after two thirds of `request.timeout.ms` without a
//! response. An upload that a failover interrupts starts again.

use std::fs::File;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hdfs_native::{Client, ClientBuilder, HdfsError};
use tokio::runtime::Handle;

use super::failure;
use super::settings::Settings;
use crate::store::attempt::{Attempt, STEP_BYTES};
use crate::store::config::StoreConfig;
use crate::store::error::Failure;

pub(super) struct NameNodes {
    /// The address and the client of each NameNode.
    clients: Vec<(String, Client)>,
    /// The index of the NameNode that the next call tries first.
    first: AtomicUsize,
    /// The timeout for one NameNode. It is below the request timeout, and by default equals the 20 s of Hadoop's client.
    timeout: Duration,
}

impl NameNodes {
    /// Creates a client for each NameNode. A client connects at its first call.
    pub(super) fn new(config: &StoreConfig, settings: &Settings) -> Result<NameNodes, String> {
        if let Some(keytab) = config.get("hdfs.kerberos.keytab") {
            let path = keytab.strip_prefix("FILE:").unwrap_or(keytab);
            if !settings.uses_kerberos {
                tracing::warn!(
                    "rsm.config.hdfs.kerberos.keytab has no effect without hadoop.security.authentication=kerberos"
                );
            } else if let Err(error) = File::open(path) {
                return Err(format!("rsm.config.hdfs.kerberos.keytab={keytab}: {error}"));
            }
        }
        let client = |address: &String| Ok((address.clone(), client(config, settings, address)?));
        let clients = settings.name_nodes.iter().map(client).collect::<Result<_, String>>()?;
        let (name_nodes, kerberos) = (settings.name_nodes.join(","), settings.uses_kerberos);
        tracing::info!(%name_nodes, kerberos, "using HDFS");
        Ok(NameNodes { clients, first: AtomicUsize::new(0), timeout: config.timeout * 2 / 3 })
    }

    /// Runs `call` on the active NameNode, trying each NameNode at most once. After a failover, `call` may have taken effect
    /// twice.
    pub(super) async fn call<'a, T, F: Future<Output = Result<T, HdfsError>>>(
        &'a self,
        attempt: &Attempt,
        call: impl Fn(&'a Client) -> F,
    ) -> Result<T, Failure> {
        if let [(_, only)] = &self.clients[..] {
            return call(only).await.map_err(failure);
        }
        let (first, count, mut reasons) = (self.first.load(Relaxed), self.clients.len(), Vec::new());
        for index in (first..first + count).map(|index| index % count) {
            let (address, client) = &self.clients[index];
            let reason = match tokio::time::timeout(self.timeout, call(client)).await {
                Err(_) => format!("no response for {} ms", self.timeout.as_millis()),
                Ok(Err(error)) if is_standby(&error) => "it is not active".to_owned(),
                Ok(Err(HdfsError::IOError(error))) => error.to_string(),
                Ok(result) => {
                    if index != first {
                        tracing::info!(name_node = %address, "failed over from {}", reasons.join("; "));
                    }
                    self.first.store(index, Relaxed);
                    return result.map_err(failure);
                }
            };
            reasons.push(format!("{address}: {reason}"));
            // Switch to the next NameNode now, so that the failover persists even if this call is cancelled before it
            // succeeds.
            let _ = self.first.compare_exchange(index, (index + 1) % count, Relaxed, Relaxed);
            attempt.progress(STEP_BYTES);
        }
        Err(Failure::unavailable(format!("no NameNode is active: {}", reasons.join("; "))))
    }
}

fn is_standby(error: &HdfsError) -> bool {
    matches!(error, HdfsError::RPCError(class, _) | HdfsError::FatalRPCError(class, _)
        if class.ends_with(".StandbyException") || class.ends_with(".ObserverRetryOnActiveException"))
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
