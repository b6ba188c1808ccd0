//! Sends each call to the active NameNode, and fails over when one is a standby, is unreachable or does not respond.
//!
//! The library's own failover would wait at a host that drops packets until the request is cancelled, and begin there
//! again. Here every NameNode has a client of its own, which knows no other.
//!
//! A call goes to the NameNode that responded last, and moves on after two thirds of `request.timeout.ms` without a
//! response. An upload that a failover interrupts starts again.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use hdfs_native::{Client, HdfsError};

use super::failure;
use super::name_node::NameNode;
use super::settings::Settings;
use crate::store::attempt::{Attempt, STEP_BYTES};
use crate::store::config::StoreConfig;
use crate::store::error::Failure;

pub(super) struct NameNodes {
    all: Vec<NameNode>,
    /// The index of the NameNode that the next call tries first.
    first: AtomicUsize,
    /// The timeout for one NameNode. It is below the request timeout, and by default equals the 20 s of Hadoop's client.
    timeout: Duration,
}

impl NameNodes {
    /// Creates a client for each NameNode. A client connects at its first call.
    pub(super) fn new(config: &StoreConfig, settings: Settings) -> Result<NameNodes, String> {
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
        let settings = Arc::new(settings);
        let all = settings.name_nodes.iter().map(|address| NameNode::new(config, &settings, address));
        let all = all.collect::<Result<_, String>>()?;
        let (name_nodes, kerberos) = (settings.name_nodes.join(","), settings.uses_kerberos);
        tracing::info!(%name_nodes, kerberos, "using HDFS");
        Ok(NameNodes { all, first: AtomicUsize::new(0), timeout: config.timeout * 2 / 3 })
    }

    /// Runs `call` on the active NameNode, trying each NameNode at most once. After a failover, `call` may have taken effect
    /// twice.
    pub(super) async fn call<T, F: Future<Output = Result<T, HdfsError>>>(
        &self,
        attempt: &Attempt,
        call: impl Fn(Client) -> F,
    ) -> Result<T, Failure> {
        if let [only] = &self.all[..] {
            return only.call(call).await.map_err(failure);
        }
        let (first, count, mut reasons) = (self.first.load(Relaxed), self.all.len(), Vec::new());
        for index in (first..first + count).map(|index| index % count) {
            let (name_node, address) = (&self.all[index], &self.all[index].address);
            let reason = match tokio::time::timeout(self.timeout, name_node.call(&call)).await {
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
