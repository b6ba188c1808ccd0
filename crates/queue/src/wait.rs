//! The names of the broker's waits, their order, and their counters.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

macro_rules! waits {
    ($($variant:ident $name:literal $description:literal,)*) => {
        /// What a task can wait for, apart from memory.
        ///
        /// A task that holds a permit waits only for the names that follow it here. Memory for batches comes after
        /// [`Wait::Followers`]: a task that holds a permit for a disk call waits for memory only with a timeout.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Wait {
            $(#[doc = $description] $variant,)*
        }

        impl Wait {
            /// All waits, in their order.
            pub const ALL: &[Wait] = &[$(Wait::$variant,)*];

            /// The value of the metrics' label.
            pub fn name(self) -> &'static str {
                [$($name,)*][self as usize]
            }

            /// A sentence for operators.
            pub fn description(self) -> &'static str {
                [$($description,)*][self as usize]
            }
        }
    };
}

waits! {
    HttpConnections "http_connections" "HTTP clients wait for other HTTP connections to end.",
    TlsHandshakes "tls_handshakes" "New TLS connections wait for CPU time.",
    ProducerIds "producer_ids" "New producers wait for a block of ids from the controller.",
    SegmentCopies "segment_copies" "Copies to remote storage wait to record their metadata.",
    PeerConnections "peer_connections" "Requests to another broker wait for a connection.",
    RemoteUploads "remote_uploads" "Uploads wait for the remote store.",
    RemoteDownloads "remote_downloads" "Downloads wait for the remote store.",
    RemoteDeletes "remote_deletes" "Deletions wait for the remote store.",
    PluginCalls "plugin_calls" "Calls wait for the storage plug-in.",
    RemoteChecks "remote_checks" "Downloaded batches wait to be validated.",
    RemoteReaders "remote_readers" "Readers of remote records let other connections send first.",
    SpoolFiles "spool_files" "Batches wait for a file descriptor; raise ulimit -n.",
    SpoolSpace "spool_space" "Batches wait for disk space within max.spool.bytes.",
    Followers "followers" "Producers wait for followers that fall behind.",
    Codecs "codecs" "Batches wait for CPU time to be decompressed or recompressed.",
    SpoolWrites "spool_writes" "Large or slow batches wait to be written to a spool file.",
    SpooledAppends "spooled_appends" "Spooled batches wait to be validated and appended.",
    BulkWrites "bulk_writes" "Batches in memory wait for a disk.",
    Writes "writes" "Appends and commits wait for a disk.",
    Reads "reads" "Consumers wait for records that are not in the page cache.",
    FollowerReads "follower_reads" "Followers wait for records that are not in the page cache.",
    Syncs "syncs" "Producers wait for a disk to sync.",
    TimestampLookups "timestamp_lookups" "Lookups of offsets by time wait for a disk.",
    ReplicaChanges "replica_changes" "Replica fetchers wait for a disk to truncate or sync a log.",
    DiskThreads "disk_threads" "Disk calls of any kind wait for a thread.",
    ReplicaMoves "replica_moves" "Producers wait for a replica to switch to another log directory.",
}

/// The counters of one [`Wait`], for the whole process.
#[derive(Clone, Copy, Debug)]
pub struct WaitReport {
    /// The tasks that wait now.
    pub waiters: u64,
    /// The waits that have begun.
    pub waits: u64,
    /// The sum of all waiting times, including those of the tasks that still wait.
    pub time: Duration,
}

/// Each wait's counters, and the moment up to which they include the waiting time. A task that does not wait never locks them.
static COUNTERS: [Mutex<(WaitReport, Option<Instant>)>; Wait::ALL.len()] =
    [const { Mutex::new((WaitReport { waiters: 0, waits: 0, time: Duration::ZERO }, None)) }; _];

impl Wait {
    /// Counts the caller as waiting until the result is dropped. A [`Queue`](crate::Queue) does so by itself.
    pub fn begin(self) -> Waiter {
        self.update(|it| (it.waiters, it.waits) = (it.waiters + 1, it.waits + 1));
        Waiter(self)
    }

    /// The counters as of now.
    pub fn report(self) -> WaitReport {
        self.update(|_| ())
    }

    fn update(self, change: impl FnOnce(&mut WaitReport)) -> WaitReport {
        let (report, counted_to) = &mut *COUNTERS[self as usize].lock();
        let now = Instant::now();
        report.time += (now - counted_to.replace(now).unwrap_or(now)) * report.waiters as u32;
        change(report);
        *report
    }
}

/// A task that is counted as waiting.
#[derive(Debug)]
#[must_use]
pub struct Waiter(Wait);

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.update(|it| it.waiters -= 1);
    }
}
