//! The shared memory pool and the memory budgets of a running server.
//!
//! - State (connections, partitions, segments, metadata, producers, fetch sessions, delayed fetches, groups,
//!   share sessions and locks) may borrow 7/8 of the pool together, and at most 3/4 for one use.
//! - Requests (batches, decompression, other requests, responses, compaction) may borrow half of what is free
//!   for each use; a single large request can take more.
//! - Caches (idle buffers, decompression contexts, and the latest batches) may borrow memory that
//!   no other use needs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};

use weir_budget::{Budget, BudgetError, Pool};
use weir_net::tls::TlsMemory;

use super::uses::Use;

/// The memory budgets that only a server with tiered storage has.
#[derive(Debug)]
pub(crate) struct RemoteBudgets {
    pub(crate) segments: Budget,
    pub(crate) reads: Budget,
    pub(crate) requests: Budget,
    pub(crate) uploads: Budget,
}

/// The server's memory budgets for requests and for group state. On an idle server, all except `groups` have 0 bytes in use.
#[derive(Clone, Debug)]
pub struct Budgets {
    /// The root budget, whose limit is `memory.budget.bytes`.
    pub root: Budget,
    /// The memory budget for produced batches, from when they are read from the socket until they are written to a segment.
    pub receive: Budget,
    /// The memory budget for requests other than Produce that are larger than 1 KiB.
    pub control: Budget,
    /// The budget for handlers' working memory, in addition to the memory of the requests themselves.
    pub work: Budget,
    /// The budget for responses above 1 KiB.
    pub replies: Budget,
    /// The budget for the state of groups and transactional ids.
    pub groups: Budget,
    /// The budget for the headers of fetch responses with few partitions, so that they need not wait for large
    /// responses.
    pub fetch: Budget,
    /// The budget for the headers of all other fetch responses.
    pub large_fetch: Budget,
    /// The memory budget for the buffers through which connections read from their sockets.
    pub windows: Budget,
    /// The budget for decoding frames of up to 1 KiB.
    pub small: Budget,
    /// The memory budget for the state that a Produce request keeps between receiving one batch and the next.
    pub streams: Budget,
    /// The budget for requests that wait, such as delayed fetches.
    pub waiting: Budget,
    /// The memory budget for HTTP response bodies. It is part of the fixed base amount in the memory plan.
    pub http: Budget,
}

/// The memory budgets that only a server with a TLS listener has.
#[derive(Clone, Debug)]
pub(crate) struct TlsBudgets {
    pub(crate) sessions: Budget,
    pub(crate) buffers: Budget,
    pub(crate) handshakes: Budget,
    /// The budgets for TLS sessions and buffers, together with the record buffers that all TLS connections share.
    pub(crate) memory: TlsMemory,
}

/// All of a server's memory budgets: those in [`Budgets`], those for long-lived state, and the shared pool from which they
/// borrow.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(super) budgets: Budgets,
    pub(crate) pool: Pool,
    pub(crate) tls: Option<TlsBudgets>,
    pub(crate) connections: Budget,
    pub(crate) partitions: Budget,
    pub(crate) segments: Budget,
    pub(crate) remote: Option<RemoteBudgets>,
    pub(crate) metadata: Budget,
    pub(crate) producers: Budget,
    pub(crate) sessions: Budget,
    pub(crate) cleaner: Budget,
    /// The budget for connections to other brokers. This budget and the other budgets of a cluster have a limit of 0
    /// on a standalone server.
    pub(crate) peers: Budget,
    /// The budget for replica fetches and other requests between brokers. No client request leases from it.
    pub(crate) replication: Budget,
    /// The memory budget for the fetch sessions of followers.
    pub(crate) followers: Budget,
    /// The memory budget for transaction markers and verifications on their way to other brokers, and for requests that find
    /// the budget for waiting requests full.
    pub(crate) markers: Budget,
    /// The memory budget for share groups' requests to other brokers. It is separate from the replication budget because
    /// these requests can stall, and from the budget for share state because an acknowledgement must be written even while
    /// that one is full.
    pub(crate) share_calls: Budget,
    /// The budget for existing groups and transactional ids that exceed the `groups` budget after a failover, and for the
    /// size estimates of those on other brokers.
    pub(crate) failover: Budget,
    /// The budget for share sessions, and for the share partitions that this broker leads.
    pub(crate) shares: Budget,
    /// The memory budget for connections to controllers. It is separate from the budget for controller requests, so that a
    /// reconnection never waits behind a metadata fetch.
    pub(crate) controller_link: Budget,
    /// The budget for requests to the controller and their responses. No client request leases from it.
    pub(crate) controller: Budget,
    /// The budget for idle buffers, which are dropped when memory is short.
    pub(crate) cache: Budget,
    /// All memory budgets that draw on the shared memory pool.
    pub(crate) uses: Vec<Budget>,
    /// Whether the last attempt to evict producer entries and fetch sessions found too few idle ones.
    pub(crate) eviction_is_exhausted: AtomicBool,
    /// The bytes of idle transactional ids that could be evicted to free memory for groups, as last counted.
    pub(crate) evictable_id_bytes: AtomicU64,
}

impl Memory {
    pub(super) fn new(
        root: Budget,
        pool: Pool,
        uses: BTreeMap<Use, Budget>,
        http_bytes: u64,
    ) -> Result<Self, BudgetError> {
        let listed = |key| root.adopt(&uses[&key]);
        let budgets = Budgets {
            receive: listed(Use::Receive)?,
            control: listed(Use::Control)?,
            work: listed(Use::Work)?,
            replies: listed(Use::Replies)?,
            groups: listed(Use::Groups)?,
            fetch: listed(Use::Fetch)?,
            large_fetch: listed(Use::LargeFetch)?,
            windows: listed(Use::Windows)?,
            small: listed(Use::Small)?,
            streams: listed(Use::Streams)?,
            waiting: listed(Use::Waiting)?,
            http: root.child("http", http_bytes)?,
            root,
        };
        let of_cluster = |key| uses.get(&key).cloned().unwrap_or_else(|| Budget::root("standalone", 0));
        Ok(Memory {
            budgets,
            pool,
            tls: uses.get(&Use::Tls).map(|sessions| TlsBudgets {
                sessions: sessions.clone(),
                buffers: uses[&Use::TlsBuffers].clone(),
                handshakes: uses[&Use::TlsHandshakes].clone(),
                memory: TlsMemory::new(sessions.clone(), uses[&Use::TlsBuffers].clone()).kept_by_threads(),
            }),
            connections: uses[&Use::Connections].clone(),
            partitions: uses[&Use::Partitions].clone(),
            segments: uses[&Use::Segments].clone(),
            remote: uses.get(&Use::RemoteSegments).map(|segments| RemoteBudgets {
                segments: segments.clone(),
                reads: uses[&Use::RemoteReads].clone(),
                requests: uses[&Use::RemoteStore].clone(),
                uploads: uses[&Use::RemoteUploads].clone(),
            }),
            metadata: uses[&Use::Metadata].clone(),
            producers: uses[&Use::Producers].clone(),
            sessions: uses[&Use::Sessions].clone(),
            cleaner: uses[&Use::Cleaner].clone(),
            peers: of_cluster(Use::Peers),
            replication: of_cluster(Use::Replication),
            followers: of_cluster(Use::Followers),
            markers: of_cluster(Use::Transactions),
            share_calls: of_cluster(Use::ShareCalls),
            failover: of_cluster(Use::Failover),
            shares: uses[&Use::Shares].clone(),
            controller_link: of_cluster(Use::ControllerLink),
            controller: of_cluster(Use::Controller),
            cache: uses[&Use::Cache].clone(),
            uses: uses.into_values().collect(),
            eviction_is_exhausted: AtomicBool::new(false),
            evictable_id_bytes: AtomicU64::new(0),
        })
    }
}

impl std::ops::Deref for Memory {
    type Target = Budgets;

    fn deref(&self) -> &Budgets {
        &self.budgets
    }
}
