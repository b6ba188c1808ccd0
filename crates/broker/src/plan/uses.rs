//! The table of memory budgets: how much memory is reserved for each, and how much of the shared pool it may borrow.
//!
//! A cluster member has eight more uses, whose reserves clients cannot take:
//!
//! - `peers`: connections to brokers, 6 KiB each and about 6 KiB more with TLS.
//! - `replication`: requests to brokers, and followers' requests and their responses.
//! - `followers`: fetch sessions of followers.
//! - `markers`: transaction markers and verifications on their way to other brokers, and commits that wait for
//!   replication while `waiting` is full.
//! - `share calls`: share state, dead letters and lag lookups on their way to other brokers.
//! - `failover`: inherited groups beyond the `groups` limit, and the estimates of those on other brokers.
//! - `quorum link`: connections to controllers.
//! - `controller`: metadata fetches and other requests to the controller.

use weir_budget::Lifetime::{self, Cache, State, Transient};
use weir_tier::store::StoreKind;

use super::charges::{
    CONNECTION_BYTES, PARTITION_BYTES, PRODUCER_ID_BYTES, SEGMENT_BYTES, SESSION_PARTITION_BYTES,
    WAITING_BYTES,
};
use super::concurrency::Work;

/// A purpose for which the broker uses memory, and which has its own budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    Connections,
    Partitions,
    Segments,
    Metadata,
    Producers,
    Sessions,
    Waiting,
    RemoteSegments,
    RemoteReads,
    RemoteStore,
    RemoteUploads,
    Groups,
    Shares,
    Receive,
    Control,
    Work,
    Replies,
    Fetch,
    LargeFetch,
    Windows,
    Small,
    Streams,
    Cleaner,
    Tls,
    TlsBuffers,
    TlsHandshakes,
    Peers,
    Replication,
    Followers,
    Transactions,
    ShareCalls,
    Failover,
    ControllerLink,
    Controller,
    Cache,
}

/// A feature that the broker's properties turn on. While it is off, its memory budgets are not in the memory plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Tls,
    /// The server is a member of a cluster (`process.roles=broker`).
    Cluster,
    Remote,
    /// The number of directories in `log.dirs`. Without this feature it is 1.
    LogDirs(usize),
    /// The process's limit on file descriptors. Without this feature there is none.
    Descriptors(u64),
    /// The value of the thread property that raises this work's limit.
    Threads(Work, u64),
    /// The memory amounts for tiered storage that depend on the kind of remote store and on the size of its cache.
    RemoteStore {
        kind: StoreKind,
        store_bytes: u64,
        cache_bytes: u64,
    },
}

pub(super) struct Row {
    pub(super) key: Use,
    pub(super) name: &'static str,
    pub(super) lifetime: Lifetime,
    /// The memory in KiB that is reserved for this budget when the server's total budget is below 256 MiB. A server with a
    /// larger total reserves a multiple of this amount.
    pub(super) reserve_kib: u64,
    /// The most that this memory budget may borrow, in eighths of the shared pool.
    pub(super) pool_eighths: u64,
    pub(super) what: &'static str,
}

const fn row(
    key: Use,
    name: &'static str,
    lifetime: Lifetime,
    reserve_kib: u64,
    pool_eighths: u64,
    what: &'static str,
) -> Row {
    Row { key, name, lifetime, reserve_kib, pool_eighths, what }
}

/// The memory budgets, in the order in which the memory plan prints them.
#[rustfmt::skip]
pub(super) const USES: &[Row] = &[
    row(Use::Connections, "connections", State,      384, 6, "connections"),
    row(Use::Partitions,  "partitions",  State,      384, 6, "partitions"),
    row(Use::Segments,    "segments",    State,      128, 6, "segments"),
    row(Use::Metadata,    "metadata",    State,      256, 2, "topics and configs"),
    row(Use::Producers,   "producers",   State,      256, 2, "producer entries"),
    row(Use::Sessions,    "sessions",    State,      128, 1, "fetch session partitions"),
    row(Use::Waiting,     "waiting",     State,      224, 2, "delayed fetches"),
    row(Use::RemoteSegments, "remote logs",  State, 128, 6, "remote segments of 64 B each"),
    row(Use::RemoteReads,    "remote reads", State, 256, 2, "remote reads in progress"),
    // The memory reserved for requests to the remote store is not in this table, because it depends on the kind of store.
    row(Use::RemoteStore,    "remote io", Transient,  0, 0, "requests to the remote store"),
    row(Use::RemoteUploads,  "uploads",   Transient,  0, 1, "further uploads to the remote store"),
    row(Use::Groups,      "groups",      State,      640, 5, "groups, members and offsets"),
    row(Use::Shares,      "shares",      State,        0, 3, "share sessions and record locks"),
    row(Use::Receive,     "receive",     Transient, 2048, 7, "batches and their decompression"),
    row(Use::Control,     "control",     Transient,  512, 4, "requests above 1 KiB"),
    row(Use::Work,        "work",        Transient,  640, 4, "request processing"),
    row(Use::Replies,     "replies",     Transient,  768, 4, "responses above 1 KiB"),
    row(Use::Fetch,       "fetch",       Transient,  160, 1, "fetch response headers"),
    row(Use::LargeFetch,  "large fetch", Transient,  480, 4, "headers of large fetch responses"),
    row(Use::Windows,     "windows",     Transient,  256, 1, "64 KiB read windows"),
    row(Use::Small,       "small",       Transient,  512, 1, "requests up to 1 KiB"),
    row(Use::Streams,     "streams",     Transient,  128, 2, "produce requests between batches"),
    row(Use::Cleaner,     "cleaner",     Transient,    0, 4, "log compaction"),
    row(Use::Tls,           "tls",            State,      256, 6, "TLS sessions and certificates"),
    row(Use::TlsBuffers,    "tls buffers",    Transient,  256, 4, "partial and unsent TLS records"),
    row(Use::TlsHandshakes, "tls handshakes", Transient, 1280, 2, "TLS handshakes"),
    row(Use::Peers,          "peers",       State,      128, 2, "connections to other brokers"),
    row(Use::Replication,    "replication", Transient, 1024, 4, "replica fetches and requests to brokers"),
    row(Use::Followers,      "followers",   State,      256, 2, "fetch sessions of followers"),
    row(Use::Transactions,   "markers",     Transient,  256, 2, "transaction markers and verifications"),
    row(Use::ShareCalls,     "share calls", Transient,  128, 4, "share state and dead-letter requests"),
    row(Use::Failover,       "failover",    State,        0, 2, "groups inherited from another broker"),
    row(Use::ControllerLink, "quorum link", State,      256, 1, "connections to controllers"),
    row(Use::Controller,     "controller",  Transient,  512, 6, "metadata fetches and controller requests"),
    row(Use::Cache,       "cache",       Cache,        0, 2, "idle buffers"),
];

impl Row {
    /// The bytes reserved for this memory budget. `scale` is the bytes for each unit of `reserve_kib`.
    pub(super) fn reserve_bytes(&self, scale: u64, features: &[Feature]) -> u64 {
        let own = features.iter().find_map(|feature| match (self.key, feature) {
            (Use::RemoteStore, Feature::RemoteStore { kind, .. }) => Some(kind.reserve_bytes()),
            _ => None,
        });
        own.unwrap_or(self.reserve_kib * scale)
    }
}

impl Use {
    /// The feature that must be enabled for this memory budget to be needed, if any.
    pub(super) fn feature(self) -> Option<Feature> {
        match self {
            Use::Tls | Use::TlsBuffers | Use::TlsHandshakes => Some(Feature::Tls),
            Use::RemoteSegments | Use::RemoteReads | Use::RemoteStore | Use::RemoteUploads => {
                Some(Feature::Remote)
            }
            Use::Peers
            | Use::Replication
            | Use::Followers
            | Use::Transactions
            | Use::ShareCalls
            | Use::Failover
            | Use::ControllerLink
            | Use::Controller => Some(Feature::Cluster),
            _ => None,
        }
    }

    /// The property that can cap this memory budget, and the bytes of one unit of that property.
    pub(super) fn cap(self) -> Option<(&'static str, u64)> {
        Some(match self {
            Use::Connections => ("max.connections", CONNECTION_BYTES),
            Use::Partitions => ("max.partitions", PARTITION_BYTES),
            Use::Segments => ("max.segments", SEGMENT_BYTES),
            Use::Metadata => ("max.metadata.bytes", 1),
            Use::Producers => ("max.producer.ids", PRODUCER_ID_BYTES),
            Use::Sessions => ("max.fetch.session.partitions", SESSION_PARTITION_BYTES),
            Use::Waiting => ("max.waiting.requests", WAITING_BYTES),
            _ => return None,
        })
    }
}
