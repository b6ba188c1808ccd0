//! The properties of `weir server --temporary`.

use tempfile::TempDir;
use weir_metadata::properties::keys;

use super::{Failure, PropertyArguments};

/// `--override` can change these. The internal topics have one partition each, because they are created while a test waits.
const SETTINGS: [&str; 6] = [
    "listeners=PLAINTEXT://127.0.0.1:0",
    "http.listener=127.0.0.1:0",
    "log.flush.interval.messages=9223372036854775807",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
];
const DIRECTORIES: [&str; 3] = [keys::LOG_DIRS.name, keys::LOG_DIR.name, keys::METADATA_LOG_DIR.name];

impl PropertyArguments {
    /// Makes these the properties of a temporary server, and returns its directory, which is removed when it is dropped.
    pub(crate) fn make_temporary(&mut self) -> Result<TempDir, Failure> {
        let mut names = self.overrides.iter().filter_map(|it| Some(it.split_once('=')?.0.trim()));
        if let Some(name) = names.find(|name| DIRECTORIES.contains(name)) {
            let reason = format!(
                "--temporary makes a directory of its own, so it cannot use {name}; TMPDIR chooses where"
            );
            return Err(Failure::misconfiguration(reason));
        }
        let directory = TempDir::with_prefix("weir-").map_err(|error| {
            Failure::misconfiguration(format!("cannot make a temporary directory: {error}"))
        })?;
        let log_dirs = format!("{}={}", keys::LOG_DIRS.name, directory.path().display());
        self.overrides.splice(..0, SETTINGS.map(str::to_owned).into_iter().chain([log_dirs]));
        // A variable that is meant for another broker could name that broker's directories or cluster.
        self.ignore_environment = true;
        Ok(directory)
    }
}
