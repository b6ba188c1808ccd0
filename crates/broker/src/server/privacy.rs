//! Keeps records and credentials from the other users of the machine.
//!
//! A log directory itself keeps its mode, because it may be a mount point or have other content. Apart from the bootstrap
//! records, which may have SCRAM keys, its own files hold only offsets and the names of partitions.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rustix::fs::Mode;
use weir_metadata::properties::BrokerConfig;
use weir_storage::{DirName, parse_dir_name};

use super::config::directories;

const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;
const GROUP_WRITE: u32 = 0o020;

/// `mode` without the access of other users. The group keeps its access if it may write, or if only it may read: somebody chose that.
fn private(mode: u32) -> u32 {
    let is_for_group = mode & OTHERS == 0 || mode & GROUP_WRITE != 0;
    mode & !if is_for_group { OTHERS } else { GROUP | OTHERS }
}

/// Makes the files that this process and its children create private. Call it before any other thread creates a file.
pub fn restrict_umask() {
    let before = rustix::process::umask(Mode::from_raw_mode(GROUP | OTHERS)).as_raw_mode();
    rustix::process::umask(Mode::from_raw_mode(!private(!before) & 0o777));
}

/// The directories of partitions, including that of the metadata log, and the bootstrap records, if other users may
/// read them, each with its mode.
fn public_partitions(config: &BrokerConfig) -> impl Iterator<Item = (PathBuf, u32)> {
    let entries = directories(config).0.into_iter().filter_map(|dir| dir.read_dir().ok()).flatten().flatten();
    let is_secret = |name: &str| {
        name.starts_with("bootstrap.checkpoint") || !matches!(parse_dir_name(name), DirName::Other)
    };
    entries.filter(move |it| is_secret(&it.file_name().to_string_lossy())).filter_map(|entry| {
        let mode = entry.path().metadata().ok()?.permissions().mode();
        (mode & OTHERS != 0).then(|| (entry.path(), mode))
    })
}

pub(super) fn has_public_partitions(config: &BrokerConfig) -> bool {
    public_partitions(config).next().is_some()
}

/// Closes the directories that Kafka or an earlier release has created.
pub(super) fn protect_partitions(config: &BrokerConfig) {
    let failures = public_partitions(config).filter_map(|(path, mode)| {
        std::fs::set_permissions(&path, Permissions::from_mode(private(mode)))
            .err()
            .map(|error| (path, error))
    });
    if let Some((path, error)) = failures.last() {
        tracing::warn!("other users can read {}, and its mode cannot be changed: {error}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_that_was_chosen_keeps_its_access() {
        assert_eq!([0o755, 0o750, 0o2775, 0o777, 0o700].map(private), [0o700, 0o750, 0o2770, 0o770, 0o700]);
    }
}
