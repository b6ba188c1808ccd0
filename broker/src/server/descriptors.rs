//! Divides the file descriptor limit between connections and log files.
//!
//! A fetch response keeps its files open until it is sent. While unsent responses hold too many, a new
//! response carries the records of one partition only, and consumers get the others with their next fetches.

use super::error::ServerError;
use crate::replica::read::EVICTED_FILES_DIVISOR;

/// File descriptors reserved for everything other than connections and segments.
const RESERVED_DESCRIPTORS: u64 = 256;

/// The minimum for the broker's limit on the number of open segment files.
pub(super) const MIN_FILES: u64 = 64;

/// A number of file descriptors that is enough for the largest file cache of any memory plan, and for the files that
/// responses keep open outside the cache.
const MAX_FILES: u64 = 2 * 4096 + 4096 / EVICTED_FILES_DIVISOR as u64;
/// The server refuses to start with fewer file descriptors than this.
const MIN_DESCRIPTORS: u64 = 160;

/// If the file descriptor limit allows at least this many connections, no warning is logged, unless `max.connections` asks
/// for more.
const AMPLE_CONNECTIONS: u64 = 8192;

/// Raises this process's soft limit on descriptors to the hard one and returns it.
pub fn raise_descriptor_limit() -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // If the limit cannot be raised, it stays as it is, and the plan for open files uses the limit in force.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(1 << 20)
}

/// How the process's descriptors are divided, so that connections never take the ones that logs need.
pub(super) struct Descriptors {
    files: u64,
    pub(super) connections: u64,
    /// The file descriptors that are left for connections, which a raised memory budget may use.
    pub(super) for_connections: u64,
    pub(super) spools: u64,
}

impl Descriptors {
    /// Divides `limit` descriptors. `set` is whether the operator has set `max_connections` explicitly.
    pub(super) fn share(limit: u64, max_connections: u64, set: bool) -> Result<Self, ServerError> {
        if limit < MIN_DESCRIPTORS {
            return Err(ServerError::TooFewDescriptors { limit, least: MIN_DESCRIPTORS });
        }
        let reserved = RESERVED_DESCRIPTORS.min(limit / 4);
        // Spool files, which hold large batches while they are received, get a quarter of the file descriptors that are set
        // aside from connections and segments, and more if descriptors are plentiful.
        let extra_spools = (limit.saturating_sub(4096) / 8).min(4096);
        let (spools, reserved) = (reserved / 4 + extra_spools, reserved + extra_spools);
        let files =
            limit.saturating_sub(reserved + max_connections).max(limit / 4).clamp(MIN_FILES, MAX_FILES);
        let for_connections = limit - reserved - files;
        let connections = max_connections.min(for_connections);
        if needs_warning(connections, max_connections, set) {
            tracing::warn!(
                connections,
                wanted = max_connections,
                limit,
                "the file descriptor limit (ulimit -n) allows fewer connections than {}",
                if set { "max.connections" } else { "the memory plan" }
            );
        }
        Ok(Self { files, connections, for_connections, spools })
    }

    /// The number of log files that the file cache keeps open. Unsent responses can keep the same number of evicted files
    /// open, and a fraction more.
    pub(super) fn cached_files(&self) -> u64 {
        let divisor = EVICTED_FILES_DIVISOR as u64;
        (self.files * divisor / (2 * divisor + 1)).max(MIN_FILES)
    }
}

fn needs_warning(connections: u64, max_connections: u64, set: bool) -> bool {
    connections < max_connections && (set || connections < AMPLE_CONNECTIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_reported_if_it_is_low_or_below_what_the_operator_set() {
        let warns = |limit, wanted, set| {
            needs_warning(Descriptors::share(limit, wanted, set).unwrap().connections, wanted, set)
        };
        assert!(warns(1024, 40_000, false));
        assert!(!warns(1024, 100, true));
        assert!(!warns(20_000, 40_000, false));
        assert!(warns(20_000, 40_000, true));
        assert!(needs_warning(AMPLE_CONNECTIONS - 1, 40_000, false));
        assert!(!needs_warning(AMPLE_CONNECTIONS, 40_000, false));
    }
}
