//! Warns before this process creates files among the data of another user, who could then no longer start a broker on it.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Access, access};
use weir_metadata::properties::BrokerConfig;
use weir_storage::log_dir::META_PROPERTIES;

use super::config::directories;

const ROOT: u32 = 0;

/// A warning for each log directory of `config` that belongs to another user, if this process can write to it.
pub fn ownership_warnings(config: &BrokerConfig) -> Vec<String> {
    let (paths, _) = directories(config);
    paths.iter().filter_map(|path| warning(path)).collect()
}

/// The warning for a log directory that belongs to another user, if this process can write to it.
pub(super) fn warning(dir: &Path) -> Option<String> {
    let (user, owner) = (rustix::process::geteuid().as_raw(), data_owner(dir)?);
    if user == owner || access(dir, Access::WRITE_OK).is_err() {
        return None;
    }
    let (user, owner) = (user_name(user), user_name(owner));
    // `chown -R` would not enter a log directory that is a symbolic link.
    let resolved = dir.canonicalize().ok()?;
    let dir = resolved.display();
    Some(format!(
        "the data in {dir} belongs to user {owner}, but weir runs as user {user}; a server that runs as {user} \
         creates files that {owner} cannot write, which makes a rollback to Kafka fail. Run weir as {owner}. If \
         the server has already run as {user}, stop it and run `chown -R {owner} {dir}` as root"
    ))
}

/// The user who owns a formatted log directory, unless that is root, who can write any file.
///
/// Root may own a mount point that holds another user's data, or may have formatted another user's directory.
fn data_owner(dir: &Path) -> Option<u32> {
    let of_file = dir.join(META_PROPERTIES).metadata().ok()?.uid();
    let of_directory = dir.metadata().ok()?.uid();
    [of_file, of_directory].into_iter().find(|owner| *owner != ROOT)
}

/// The name of a local user, or else the number.
pub(super) fn user_name(uid: u32) -> String {
    let (users, uid) = (std::fs::read_to_string("/etc/passwd").unwrap_or_default(), uid.to_string());
    let entry = users.lines().find(|line| line.split(':').nth(2) == Some(uid.as_str()));
    entry.and_then(|line| line.split(':').next()).map_or(uid, str::to_owned)
}
