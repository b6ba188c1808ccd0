//! `cordoned.log.dirs` (KIP-1066): the log directories that get no new replicas.

use super::broker_config::BrokerConfig;
use super::keys;
use crate::MetadataError;

const ALL: &str = "*";

impl BrokerConfig {
    /// The entries of [`BrokerConfig::log_dirs`] that are cordoned.
    pub fn cordoned_log_dirs(&self) -> Vec<String> {
        let (mut dirs, cordoned) = (self.log_dirs(), self.get(keys::CORDONED_LOG_DIRS));
        dirs.retain(|dir| cordoned.iter().any(|entry| entry == ALL || entry == dir));
        dirs
    }
}

/// Checks `cordoned.log.dirs`. As in Kafka, an entry must be spelled as in `log.dirs`.
pub(super) fn check(config: &BrokerConfig) -> Result<(), MetadataError> {
    let (dirs, mut entries) = (config.log_dirs(), config.get(keys::CORDONED_LOG_DIRS));
    let name = keys::CORDONED_LOG_DIRS.name;
    if entries.len() > 1 && entries.iter().any(|entry| entry == ALL) {
        let text = format!("When {name} is set to {ALL}, it must not contain other values");
        return Err(MetadataError::Conflict(text));
    }
    entries.retain(|entry| entry != ALL && !dirs.contains(entry));
    if entries.is_empty() {
        return Ok(());
    }
    Err(MetadataError::Conflict(format!(
        "All entries in {name} must be present in log.dirs or log.dir. Missing entries : {}",
        entries.join(", ")
    )))
}
