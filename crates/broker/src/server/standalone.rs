//! Opens a standalone server's metadata log at startup, takes over its leadership and registers the broker.

use std::sync::Arc;

use weir_metadata::controller::{BrokerRegistration, activation_records, unsupported_features};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_storage::{LogConfig, LogManager};

use super::directories::{self, Identity, Settled};
use super::error::ServerError;
use crate::cluster::charge::MetadataCharge;
use crate::cluster::quorum::{MetadataLog, OpenOptions, Voter};
use crate::cluster::random_uuid;
use crate::plan::Layout;
use crate::runtime::now_ms;

/// Refuses startup if the stored metadata exceeds a limit of the memory plan.
pub(super) fn check_fits(
    layout: &Layout,
    image: &MetadataImage,
    charge: &MetadataCharge,
) -> Result<(), ServerError> {
    let counts = &layout.counts;
    let partitions = image.topics().partition_count() as u64;
    let bytes = image.memory_bytes() as u64;
    for (what, count, property, limit) in [
        ("partitions", partitions, keys::MAX_PARTITIONS.name, counts.partitions),
        ("bytes of topics and configs", bytes, keys::MAX_METADATA_BYTES.name, counts.metadata_bytes),
    ] {
        if count > limit {
            return Err(ServerError::Limit { what, count, property, limit });
        }
    }
    if !charge.settle(image) {
        return Err(ServerError::MetadataExceedsBudget {
            partitions,
            bytes,
            budget_bytes: layout.plan.limit,
        });
    }
    Ok(())
}

pub(super) fn metadata_log_options(config: &BrokerConfig, was_clean: bool) -> OpenOptions {
    OpenOptions {
        node_id: config.node_id(),
        config: Arc::new(LogConfig {
            segment_bytes: config.get(keys::METADATA_LOG_SEGMENT_BYTES).max(0) as u32,
            segment_ms: config.get(keys::METADATA_LOG_SEGMENT_MS),
            // The metadata log has no retention limits. It is trimmed only by moving the log start past what a snapshot
            // covers.
            retention_bytes: -1,
            retention_ms: -1,
            ..LogConfig::default()
        }),
        clean: was_clean,
        now_ms: now_ms(),
    }
}

pub(super) fn open_metadata_log(
    logs: &LogManager,
    config: &BrokerConfig,
    identity: &Identity,
    was_clean: bool,
) -> Result<MetadataLog, ServerError> {
    let dir = directories::metadata_dir(logs, config);
    let options = metadata_log_options(config, was_clean);
    let log = MetadataLog::open(Arc::clone(logs.shared()), Arc::clone(dir), &options)?;
    if identity.is_new {
        tracing::info!(cluster = identity.cluster_id, dir = %dir.path().display(), "formatted a new log directory");
    }
    match unsupported_features(log.image()).filter(|_| !log.image().is_empty()) {
        Some(reason) => {
            let is_unused = log.image().topics().is_empty();
            let instead = "; it has no topics yet, so you can replace it with an empty directory, \
                 which is formatted at startup";
            Err(ServerError::Identity(format!(
                "the metadata log in {}: {reason}{}",
                dir.path().display(),
                if is_unused { instead } else { "" }
            )))
        }
        None => Ok(log),
    }
}

/// Becomes the leader of the single-node quorum.
pub(super) fn lead(
    log: &mut MetadataLog,
    logs: &LogManager,
    config: &BrokerConfig,
) -> Result<(), ServerError> {
    let node_id = config.node_id();
    let voter = config.dynamic_quorum().map(|(listener, host, port)| Voter {
        node_id,
        directory_id: directories::metadata_dir(logs, config).id().unwrap_or_default(),
        listener: listener.to_owned(),
        host,
        port,
    });
    let bootstrap = match log.image().is_empty() {
        true => super::bootstrap::records(directories::metadata_dir(logs, config), config)?,
        false => Vec::new(),
    };
    log.lead(node_id, voter.as_ref(), now_ms())?;
    let mut records = activation_records(log.replay(), &bootstrap);
    // Kafka 4.4's storage tool writes the bootstrap records into the snapshot at offset 0, and Kafka ignores that snapshot
    // once the metadata log has records.
    if log.lacks_bootstrap() && !log.image().is_empty() {
        records.extend(super::bootstrap::records_of(log.image()));
    }
    log.append(&records, now_ms())?;
    Ok(())
}

/// Registers this incarnation of the broker and takes over its partitions. Returns the broker epoch.
pub(super) fn register(
    log: &mut MetadataLog,
    config: &BrokerConfig,
    settled: &Settled,
    listeners: &[Listener],
    was_clean: bool,
) -> Result<i64, ServerError> {
    use weir_metadata::controller::Controller;
    let registration = BrokerRegistration {
        broker_id: config.node_id(),
        incarnation_id: random_uuid(),
        listeners: listeners.to_vec(),
        rack: config.get(keys::BROKER_RACK),
        log_dirs: settled.directories.clone(),
    };
    let fail = |error: weir_metadata::controller::ApiError| ServerError::Metadata(error.to_string());
    let image = log.image().clone();
    let registered = Controller::new(&image, config).register_broker(&registration).map_err(fail)?;
    log.append(&registered.records, now_ms())?;
    let epoch = registered.reply;
    for moved in settled.moved.chunks(weir_metadata::controller::MAX_RECORDS_PER_USER_OP) {
        let image = log.image().clone();
        let assigned = Controller::new(&image, config)
            .assign_directories(config.node_id(), epoch, moved)
            .map_err(fail)?;
        log.append(&assigned.records, now_ms())?;
    }
    let image = log.image().clone();
    let unfenced =
        Controller::new(&image, config).unfence_broker(config.node_id(), epoch, !was_clean).map_err(fail)?;
    for records in unfenced.records.chunks(weir_metadata::controller::MAX_RECORDS_PER_USER_OP) {
        log.append(records, now_ms())?;
    }
    Ok(epoch)
}
