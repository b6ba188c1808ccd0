//! Divides the file descriptor limit between connections and log files.
//!
//! A fetch response keeps its files open until it is sent. While unsent responses hold too many, a new
//! response carries the records of one partition only, and consumers get the others with their next fetches.

use weir_metadata::properties::BrokerConfig;

use super::config::written_connections;
use super::error::ServerError;
use super::{membership, tiering};
use crate::plan::{Layout, Work};
use crate::replica::read::EVICTED_FILES_DIVISOR;
use crate::telemetry::advice::RAISE_DESCRIPTOR_LIMIT;

/// File descriptors reserved for everything other than connections and segments.
const RESERVED_DESCRIPTORS: u64 = 256;

/// The minimum for the broker's limit on the number of open segment files.
const MIN_FILES: u64 = 64;

/// A file cache of up to this size may take descriptors that connections could use.
const BASIC_CACHED_FILES: u64 = 4096;
/// Without `max.connections`, a larger file cache leaves descriptors for at least this many connections.
const PLENTY_CONNECTIONS: u64 = 100_000;
/// The files outside the cache that a flush, a retention pass, a compaction or a move has open.
const JOB_DESCRIPTORS: u64 = 3;
/// The server refuses to start with fewer file descriptors than this.
const MIN_DESCRIPTORS: u64 = 160;

/// If the file descriptor limit allows at least this many connections, no warning is logged, unless `max.connections` asks
/// for more.
const AMPLE_CONNECTIONS: u64 = 8192;

/// The descriptors for a cache of `files`, and for the files that responses keep open outside it.
fn for_cache(files: u64) -> u64 {
    2 * files + files.div_ceil(EVICTED_FILES_DIVISOR as u64)
}

/// What [`raise_descriptor_limit`] would return.
pub(super) fn hard_descriptor_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(1 << 20)
}

/// Raises this process's soft limit on descriptors to the hard one and returns it.
pub(crate) fn raise_descriptor_limit() -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // If the limit cannot be raised, it stays as it is, and the plan for open files uses the limit in force.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(1 << 20)
}

/// How the process's descriptors are divided, so that connections never take the ones that logs need.
pub(super) struct Descriptors {
    files: u64,
    /// The open files that the memory plan pays for.
    planned_files: u64,
    pub(super) connections: u64,
    /// The file descriptors that are left for connections, which a raised memory budget may use.
    pub(super) for_connections: u64,
    pub(super) spools: u64,
}

impl Descriptors {
    /// Divides the `limit` of a server with this configuration.
    pub(super) fn of(config: &BrokerConfig, layout: &Layout, limit: u64) -> Result<Self, ServerError> {
        let left = limit.saturating_sub(
            tiering::descriptors(config, layout, limit) + membership::descriptors(config, limit),
        );
        let jobs = [Work::Flushes, Work::Retention, Work::Compactions, Work::Moves];
        let further_jobs: u64 = jobs.map(|work| layout.concurrency.of(work) as u64 - 1).iter().sum();
        let left = left - (further_jobs * JOB_DESCRIPTORS).min(left.saturating_sub(MIN_DESCRIPTORS));
        Self::share(
            left,
            layout.counts.connections,
            written_connections(config).is_some(),
            layout.counts.open_files,
        )
    }

    /// Divides `limit` descriptors. `set` is whether the operator has set `max_connections` explicitly.
    pub(super) fn share(
        limit: u64,
        max_connections: u64,
        set: bool,
        planned_files: u64,
    ) -> Result<Self, ServerError> {
        if limit < MIN_DESCRIPTORS {
            return Err(ServerError::TooFewDescriptors { limit, least: MIN_DESCRIPTORS });
        }
        let reserved = RESERVED_DESCRIPTORS.min(limit / 4);
        // Spool files, which hold large batches while they are received, get a quarter of the file descriptors that are set
        // aside from connections and segments, and more if descriptors are plentiful.
        let extra_spools = (limit.saturating_sub(4096) / 8).min(4096);
        let (spools, reserved) = (reserved / 4 + extra_spools, reserved + extra_spools);
        let files = limit
            .saturating_sub(reserved + max_connections)
            .max(limit / 4)
            .clamp(MIN_FILES, for_cache(BASIC_CACHED_FILES));
        let kept =
            if set { max_connections } else { max_connections.min(PLENTY_CONNECTIONS.max(limit / 4 * 3)) };
        let files = files.max(limit.saturating_sub(reserved + kept).min(for_cache(planned_files)));
        let for_connections = limit - reserved - files;
        let connections = max_connections.min(for_connections);
        Ok(Self { files, planned_files, connections, for_connections, spools })
    }

    /// Warns if the process's `limit` allows too few of `max_connections`.
    pub(super) fn warn_if_scarce(&self, limit: u64, max_connections: u64, set: bool) {
        let connections = self.connections;
        if needs_warning(connections, max_connections, set) {
            tracing::warn!(
                connections,
                wanted = max_connections,
                limit,
                "the file descriptor limit (ulimit -n) allows fewer connections than {}{RAISE_DESCRIPTOR_LIMIT}",
                if set { "max.connections" } else { "the memory plan" }
            );
        }
    }

    /// The number of log files that the file cache keeps open. Unsent responses can keep the same number of evicted files
    /// open, and a fraction more.
    pub(super) fn cached_files(&self) -> u64 {
        let divisor = EVICTED_FILES_DIVISOR as u64;
        (self.files * divisor / (2 * divisor + 1)).min(self.planned_files).max(MIN_FILES)
    }
}

fn needs_warning(connections: u64, max_connections: u64, set: bool) -> bool {
    connections < max_connections && (set || connections < AMPLE_CONNECTIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_file_cache_takes_only_descriptors_that_connections_can_spare() {
        let share = |limit, wanted, set, files| Descriptors::share(limit, wanted, set, files).unwrap();
        for (limit, wanted, set) in
            [(20_000, 900_000, false), (100_000, 900_000, false), (500_000, 480_000, true)]
        {
            assert_eq!(
                share(limit, wanted, set, 65_536).connections,
                share(limit, wanted, set, 4096).connections
            );
        }
        assert_eq!(share(1 << 20, 2_000_000, false, 65_536).cached_files(), 65_536);
        assert!(share(100_000, 10_000, true, 65_536).cached_files() > 40_000);
    }

    #[test]
    fn a_limit_is_reported_if_it_is_low_or_below_what_the_operator_set() {
        let warns = |limit, wanted, set| {
            needs_warning(Descriptors::share(limit, wanted, set, 4096).unwrap().connections, wanted, set)
        };
        assert!(warns(1024, 40_000, false));
        assert!(!warns(1024, 100, true));
        assert!(!warns(20_000, 40_000, false));
        assert!(warns(20_000, 40_000, true));
        assert!(needs_warning(AMPLE_CONNECTIONS - 1, 40_000, false));
        assert!(!needs_warning(AMPLE_CONNECTIONS, 40_000, false));
    }
}
