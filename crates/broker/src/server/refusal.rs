//! Tells a startup that only the operator can repair from one that may succeed when it is tried again.
//!
//! In doubt a failure counts as transient: a needless restart costs little, and a missing one leaves the broker down.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::Access;
use rustix::io::Errno;
use weir_jvm::Program;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_net::SocketBuffers;
use weir_storage::StorageError;

use super::directories::{is_first_start, refuse_doubtful_first_start};
use super::error::ServerError;
use super::ownership::user_name;
use super::{check_remote_store, children, combined, config, is_provider_misconfigured, plan_of};
use crate::net::peer::Dialer;
use crate::runtime::machine;
use crate::security::sasl::Sasl;
use crate::telemetry::advice::Deployment;

impl ServerError {
    /// Whether the startup with `config` that failed with this error will fail again until the operator changes something.
    /// That is not so for a port or a directory that is in use, a disk that is not mounted, or a peer that cannot be reached.
    /// It reads files, which blocks.
    pub fn is_misconfiguration(&self, config: &BrokerConfig) -> bool {
        let memory = || plan_of(config).ok()?.memory().ok();
        let lacks_jvm = |program| children::installation(config, program).is_err();
        match self {
            Self::Plan(_) | Self::TooFewDescriptors { .. } | Self::Unprotected(_) => true,
            _ if may_lack_a_disk(config) => false,
            _ if self.denied_access(config).is_some() => true,
            Self::Limit { .. } | Self::MetadataExceedsBudget { .. } | Self::Tls(_) | Self::Identity(_) => {
                true
            }
            Self::LogDirs(error) | Self::Storage(error) => matches!(
                error,
                StorageError::DirNamedTwice { .. }
                    | StorageError::SegmentsExceedBudget { .. }
                    | StorageError::SegmentsExceedCap { .. }
            ),
            // An address that this machine lacks, or a name that does not resolve, may appear once the network is up.
            Self::Listener { error, .. } | Self::HttpListener { error, .. } => {
                error.kind() == ErrorKind::PermissionDenied
            }
            // The other errors may also come from a peer, so the checks that need no peer are repeated.
            Self::Sasl(_) => memory().is_some_and(|memory| Sasl::offline(config, &memory).is_err()),
            Self::Metadata(reason) => is_provider_misconfigured(reason),
            Self::RemoteStorage(reason) => {
                check_remote_store(config).is_err()
                    || weir_jvm::names_unusable_class(reason)
                    || children::plugin_class(config).is_some() && lacks_jvm(Program::Plugin)
            }
            Self::Cluster(_) => {
                let cannot_dial = memory().is_some_and(|memory| {
                    Dialer::controller(config, &memory).is_err()
                        || Dialer::inter_broker(config, &memory, &SocketBuffers::new(0, -1, -1)).is_err()
                });
                cannot_dial
                    || config.is_combined_node()
                        && (lacks_jvm(Program::Controller) || combined::check_voters(config).is_err())
            }
            _ => false,
        }
    }

    /// If startup failed because this process may not write to a log directory: why not, and how to allow it.
    pub fn denied_access(&self, config: &BrokerConfig) -> Option<String> {
        let text = self.to_string();
        let is_denied = [Errno::ACCESS, Errno::ROFS].iter().any(|it| text.contains(&it.to_string()));
        config::directories(config).0.iter().filter(|_| is_denied).find_map(|dir| obstacle(dir))
    }
}

/// Describes what keeps this process from creating or locking `dir`.
fn obstacle(dir: &Path) -> Option<String> {
    let dir = std::path::absolute(dir).ok()?;
    let (existing, lock) = (dir.ancestors().find(|it| it.exists())?, dir.join(".lock"));
    let (dir, user) = (dir.to_string_lossy(), user_name(rustix::process::geteuid().as_raw()));
    // For a user who lacks the permission too, access(2) does not report a read-only mount.
    if rustix::fs::statvfs(existing).ok()?.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
        return Some(format!(
            "{} is read-only: {}",
            existing.display(),
            Deployment::current().make_writable(&dir)
        ));
    }
    let needed = [(existing, Access::WRITE_OK | Access::EXEC_OK), (lock.as_path(), Access::WRITE_OK)];
    let (path, _) =
        needed.into_iter().find(|(path, mode)| rustix::fs::access(*path, *mode) == Err(Errno::ACCESS))?;
    let owner = path.metadata().ok()?.uid();
    Some(format!(
        "the server runs as user {user}, and the owner of {} is {}: {}",
        path.display(),
        user_name(owner),
        Deployment::current().grant_access(&dir, &user, owner)
    ))
}

/// Whether a log directory looks as it would before its disk is mounted: it is unformatted, and startup may not format it.
fn may_lack_a_disk(config: &BrokerConfig) -> bool {
    let (paths, _) = config::directories(config);
    if is_first_start(&paths) {
        refuse_doubtful_first_start(&paths, config).is_err()
            || config.is_combined_node() && config.get(keys::CLUSTER_ID).is_none()
    } else {
        paths
            .iter()
            .any(|path| is_first_start(std::slice::from_ref(path)) || machine::missing_mount(path).is_some())
    }
}
