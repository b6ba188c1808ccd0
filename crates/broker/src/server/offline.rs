//! Changes the metadata of a server that is not running.

use weir_metadata::controller::Controller;
use weir_metadata::properties::BrokerConfig;
use weir_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResult};
use weir_storage::disk::Disk;
use weir_storage::{LogManager, LogManagerConfig};

use super::config::{self, log_manager_config};
use super::descriptors::{Descriptors, raise_descriptor_limit};
use super::directories;
use super::error::ServerError;
use super::recovery::load_logs;
use super::standalone::{lead, open_metadata_log};
use crate::runtime::now_ms;
use crate::security::sasl::scram_keys;

/// Applies `requests` to the metadata log of a stopped server, so that the first user needs no login. The log directories
/// are formatted, locked, recovered and closed as by a server, but nothing listens.
///
/// # Errors
/// The server is running, or its directories cannot be used.
pub fn alter_scram_credentials_offline(
    config: &BrokerConfig,
    requests: &[AlterUserScramCredentialsRequest],
) -> Result<Vec<AlterUserScramCredentialsResult>, ServerError> {
    if config.is_cluster_member() {
        return Err(ServerError::Cluster(
            "with process.roles=broker the controllers store the users; change them through a running broker"
                .to_owned(),
        ));
    }
    let layout = super::budget::startup_plan(config)?;
    let budgets = layout.memory()?;
    let descriptors = Descriptors::share(
        raise_descriptor_limit(),
        layout.counts.connections,
        false,
        layout.counts.open_files,
    )?;
    let (paths, metadata_dir) = config::directories(config);
    directories::refuse_doubtful_first_start(&paths, config)?;
    super::own_quorum::check(config)?;
    let settings =
        LogManagerConfig { metadata_dir, ..log_manager_config(config, &layout, descriptors.cached_files()) };
    let logs =
        LogManager::lock_with_budgets(&Disk::new(), &paths, &settings, &budgets.producers, &budgets.segments)
            .map_err(ServerError::LogDirs)?;
    super::backup::restore::adopt(&Disk::new(), &paths)?;
    logs.check_segments_fit()?;
    let identity = directories::identify(&logs, config)?;
    let was_clean = logs.dirs().iter().filter(|dir| dir.is_online()).all(|dir| dir.had_clean_shutdown());
    let mut log = open_metadata_log(&logs, config, &identity, was_clean)?;
    logs.begin_writing()?;
    lead(&mut log, &logs, config)?;
    let mut results = Vec::new();
    for request in requests {
        let decided = Controller::new(log.image(), config).alter_scram_credentials(request, scram_keys);
        log.append(&decided.records, now_ms())?;
        results.extend(decided.reply.results);
    }
    let image = log.image().clone();
    log.log().close(now_ms(), true)?;
    // If the server last crashed, leave log recovery to its next startup. If it shut down cleanly, load and close the logs,
    // so that the log directories are marked as clean again.
    if was_clean && let Some(broker) = image.cluster().broker(config.node_id()) {
        directories::settle(&logs, &image, &identity, config)?;
        load_logs(&logs, config, &image, log.take_removed_topics(), None)?;
        logs.close(broker.broker_epoch, now_ms())?;
    }
    Ok(results)
}
