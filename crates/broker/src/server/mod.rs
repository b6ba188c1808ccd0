//! A running server and its shutdown. `startup` has the order in which things are locked, read and opened.
//!
//! Invariant: the clean-shutdown marker is written last.

mod acceptor;
mod background;
mod backup;
mod bootstrap;
mod broker_configs;
mod budget;
mod changes;
mod children;
mod cleaning;
mod combined;
mod config;
mod connection_limits;
mod container;
mod coordinator_health;
mod coordinator_sizes;
mod coordinators;
mod cordon;
mod cruise_control;
mod declared_topics;
mod descriptors;
mod directories;
mod directory_failure;
mod durability;
mod error;
mod fetchers;
mod forgotten_producers;
mod full_directory;
mod hung_directories;
mod ineffective;
mod java_providers;
mod listeners;
mod log_maintenance;
mod membership;
mod memory_limit;
mod memory_plan;
mod moves;
mod new_voter;
mod offline;
mod offline_replicas;
mod own_quorum;
mod ownership;
mod parts;
#[cfg(test)]
mod power_failures;
mod pressure;
mod privacy;
mod publisher;
mod recovery;
mod references;
mod refusal;
mod release;
mod socket_queues;
mod sole_voter;
mod source;
mod standalone;
mod startup;
mod strays;
pub mod takeover;
mod tiering;
mod tls;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use weir_jvm::Supervisor;
use weir_metadata::properties::keys;

use self::source::RunningSource;
use crate::broker::Broker;
use crate::http::HttpServer;
use crate::runtime::now_ms;
use crate::telemetry::progress;

pub use self::backup::{BackupSource, BackupTarget};
pub use self::budget::startup_plan;
pub use self::container::{BudgetFit, fit_budget};
pub use self::durability::durability;
pub use self::error::ServerError;
pub use self::java_providers::{is_provider_misconfigured, query_java_providers};
pub use self::memory_limit::{check_memory_limit, memory_limit_bytes};
pub use self::memory_plan::plan_of;
pub use self::offline::alter_scram_credentials_offline;
pub use self::ownership::ownership_warnings;
pub use self::privacy::restrict_umask;
pub use self::sole_voter::SoleVoter;
pub use self::tiering::check_remote_store;

/// Longest wait at shutdown for the responses to the produce requests in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for connections to end at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running server.
pub struct Server {
    broker: Arc<Broker>,
    tasks: Vec<JoinHandle<()>>,
    http: HttpServer,
    source: RunningSource,
    addresses: Vec<SocketAddr>,
    has_begun_serving: bool,
}

impl Server {
    /// The addresses that the server listens on, in the order of `listeners`. A port configured as 0 is replaced by the
    /// bound port.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The address of `http.listener`, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http.address()
    }

    /// Whether the listeners have begun to accept clients. They have not if the startup of a cluster member was interrupted, or
    /// failed, while it waited to be unfenced.
    pub fn has_begun_serving(&self) -> bool {
        self.has_begun_serving
    }

    /// Loads the key stores, trust stores and revocation lists again, without waiting for the periodic check of their files.
    /// Stores that do not load are logged, and the previous ones stay in use.
    pub async fn reload_certificates(&self) {
        tls::reload(&self.broker, true).await;
    }

    /// Reports the current use of the memory budgets for requests and groups. Each parent budget precedes its children.
    pub fn budgets(&self) -> Vec<weir_budget::BudgetReport> {
        self.broker.memory.budgets.root.report(0)
    }

    /// The memory for batches, which tests exhaust because no client can hold all of it.
    pub fn receive_budget_for_tests(&self) -> &weir_budget::Budget {
        &self.broker.memory.budgets.receive
    }

    /// Waits until an essential component of the server has failed because of a bug, and returns the component's name. The
    /// caller should then stop the server.
    pub async fn failed(&self) -> &'static str {
        self.broker.lifecycle.failure.wait().await
    }

    /// Stops the server cleanly: no more requests, all logs closed, the marker written.
    ///
    /// # Errors
    /// When a log could not be closed, which the next startup then checks; and why a cluster member could not stay one.
    pub async fn stop(self) -> Result<(), ServerError> {
        let broker = &self.broker;
        self.http.set_stopping();
        let member = broker.role.member().map(|role| &role.cluster);
        if let Some(member) = member
            && broker.config.load().get(keys::CONTROLLED_SHUTDOWN_ENABLE)
        {
            progress::begin("moving leadership to other brokers");
            member.hand_over().await;
        }
        progress::begin("closing the connections");
        // A producer without an id would store a batch twice if it got no response for it.
        broker.lifecycle.is_draining.store(true, Ordering::Relaxed);
        wait_while(DRAIN_TIMEOUT, || broker.memory.budgets.streams.used() > 0).await;
        self.http.detach();
        for task in &self.tasks {
            task.abort();
        }
        // Stop the coordinators first, so that waiting members look for another coordinator and nothing is written for
        // them.
        broker.coordinators.transactions.stop();
        broker.coordinators.groups.stop();
        broker.coordinators.share_states.stop();
        broker.network.registry.close_all();
        let is_busy = || {
            broker.network.registry.count() > 0
                || broker.coordinators.groups.is_writing()
                || broker.coordinators.transactions.is_writing()
                || broker.coordinators.share_states.is_writing()
                || broker.replicas.share_leaders.close_all()
        };
        wait_while(SHUTDOWN_TIMEOUT, is_busy).await;
        if let Some(remote) = &broker.replicas.remote {
            remote.reads.stop();
        }
        self.source.stop(broker.node.id).await;
        broker.replicas.cleaner.stop();
        *broker.lifecycle.is_stopping.write() = true;
        // Update the reserved disk space before closing the logs, because the disk may have filled up since log maintenance
        // last ran.
        broker.replicas.logs.maintain_reserves();
        forgotten_producers::store(broker);
        let metadata_closed = {
            let _reserve = broker.metadata.log.log_dir().use_reserve();
            broker.metadata.log.close(now_ms(), true)
        };
        if let Err(error) = &metadata_closed {
            // The metadata directory is not marked clean, but the logs of the other directories are still closed.
            broker.metadata.log.log_dir().mark_offline(format!("cannot close the metadata log: {error}"));
        }
        let logs = &broker.replicas.logs;
        let syncs = || logs.counters().flushes.load(Ordering::Relaxed);
        let (count, earlier_syncs) = (logs.log_count(), syncs());
        let logs_closed = progress::watch(
            || format!("closing {count} logs: {} syncs completed", syncs() - earlier_syncs),
            || logs.close(broker.role.broker_epoch(), now_ms()),
        );
        // Stop the child JVMs last, because the controlled shutdown may need this node's controller, which also holds a
        // directory's lock.
        broker.children().for_each(Supervisor::stop);
        // Report the cluster membership error before any error from closing the logs, because a failed log directory causes
        // both.
        if let Some(reason) = member.and_then(|member| member.status().failure) {
            return Err(ServerError::Cluster(reason));
        }
        logs_closed?;
        metadata_closed?;
        tracing::info!("stopped");
        Ok(())
    }
}

async fn wait_while(timeout: Duration, is_busy: impl Fn() -> bool) {
    let deadline = Instant::now() + timeout;
    while is_busy() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
