//! Starts Apache Kafka's controller on a combined node's metadata log, and formats a new node.
//!
//! The controller takes over the lock of the metadata directory. While it restarts, a second broker for this node still
//! cannot touch a partition: it opens its logs only once it is registered, which this broker's session prevents.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use weir_jvm::{Denial, Launch, Program, Supervisor};
use weir_metadata::properties::combined::{controller_properties, format_properties};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::{LogManager, StorageError};

use super::error::ServerError;
use super::{children, config, directories, new_voter};
use crate::cluster::member::millis;
use crate::cluster::quorum;
use crate::plan::Memory;
use crate::telemetry::{LogLimiter, progress};

/// How long the controller of a killed weir may take to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(20);

/// Locks the log directories by calling `lock`. A combined node retries for a while, because the previous controller process
/// still holds a directory lock for a moment after kill -9.
pub(super) async fn lock_directories(
    config: &BrokerConfig,
    lock: impl Fn() -> Result<LogManager, StorageError>,
) -> Result<LogManager, StorageError> {
    let began = Instant::now();
    loop {
        match lock() {
            Err(StorageError::DirLocked { .. })
                if config.is_combined_node() && began.elapsed() < LOCK_TIMEOUT => {}
            outcome => return outcome,
        }
        tokio::time::sleep(LOCK_POLL).await;
    }
}

/// Writes an authorization denial by the controller to the audit log. The controller starts before the broker, whose own
/// registration it may deny.
fn audit(denial: &Denial<'_>) {
    static LIMITER: LazyLock<LogLimiter> = LazyLock::new(LogLimiter::new);
    if let Some(suppressed) = LIMITER.allow() {
        // The `?` format quotes and escapes the strings that a client chose before they are logged.
        tracing::info!(
            target: "weir::audit",
            principal = ?denial.principal,
            host = %denial.host,
            api = %denial.api,
            operation = %denial.operation,
            resource_type = %denial.resource_type,
            resource = ?denial.resource,
            suppressed,
            process = Program::Controller.id(),
            "access denied"
        );
    }
}

/// Starts the controller process of a combined node, and returns once it listens. Returns `None` on any other kind of node.
pub(super) async fn start_controller(
    config: &BrokerConfig,
    logs: &LogManager,
    memory: &Memory,
) -> Result<Option<Supervisor>, ServerError> {
    if !config.is_combined_node() {
        return Ok(None);
    }
    let launch = children::launch(config, Program::Controller, controller_properties(config));
    let mut launch = launch.map_err(ServerError::Cluster)?;
    launch.timeout = launch.timeout.max(millis(config, keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS));
    launch.on_denial = audit;
    if directories::is_first_start(&config::directories(config).0) {
        logs.dirs().iter().try_for_each(|dir| directories::refuse_unnamed(logs, dir, config.node_id()))?;
        let format = storage_tool(config).map_err(ServerError::Identity)?;
        new_voter::wait_until_safe(config, &config.get(keys::CLUSTER_ID).unwrap_or_default(), memory).await?;
        drop(start(format).await?);
        directories::mark_unconfirmed(logs)?;
        new_voter::forget_greetings(config).map_err(|error| ServerError::System {
            what: "cannot remove the greetings of the other voters",
            error,
        })?;
    }
    // Check the directory's identity first, so that a directory of another node or cluster is refused before the controller
    // votes with it.
    directories::identify(logs, config)?;
    check_voters(config).map_err(ServerError::Cluster)?;
    directories::metadata_dir(logs, config).lend_lock()?;
    start(launch).await.map(Some)
}

/// Refuses to grow a static quorum of one. The new voters could elect each other, and replace this node's metadata.
pub(super) fn check_voters(config: &BrokerConfig) -> Result<(), String> {
    let dir = config.metadata_log_dir();
    if config.get(keys::CONTROLLER_QUORUM_VOTERS).len() > 1
        && quorum::was_sole_voter(dir.as_ref(), config.node_id())
    {
        return Err(format!(
            "the metadata log in {dir} has this node as its only voter, but controller.quorum.voters names several, and a \
             static quorum cannot grow; see docs/reference/cluster-runbook.md, \"Move a standalone server into a cluster\""
        ));
    }
    Ok(())
}

async fn start(launch: Launch) -> Result<Supervisor, ServerError> {
    tracing::info!("starting {}", launch.program);
    progress::begin_wait(format_args!("starting {}", launch.program), launch.timeout);
    let child = Supervisor::start(launch)
        .map_err(|error| ServerError::System { what: "cannot start a thread", error })?;
    child.session().await.map_err(ServerError::Cluster)?;
    Ok(child)
}

fn storage_tool(config: &BrokerConfig) -> Result<Launch, String> {
    let cluster_id = config.get(keys::CLUSTER_ID).ok_or(
        "the log directories of this combined node are not formatted: set cluster.id (or CLUSTER_ID) to the same id on all \
         nodes, or format them with kafka-storage.sh",
    )?;
    let mut launch = children::launch(config, Program::StorageTool, format_properties(config))?;
    launch.arguments = vec!["format".to_owned(), format!("--cluster-id={cluster_id}")];
    if config.get(keys::CONTROLLER_QUORUM_VOTERS).is_empty() {
        let voters = config.get(keys::INITIAL_CONTROLLERS).filter(|it| !it.is_empty()).ok_or(
            "the log directories of this combined node are not formatted, and its quorum is dynamic: set \
             initial.controllers for a new cluster, or format them with kafka-storage.sh",
        )?;
        launch.arguments.push(format!("--initial-controllers={voters}"));
    }
    Ok(launch)
}
