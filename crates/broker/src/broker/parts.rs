//! The parts of a `Broker`. Each states its invariant and its locks, and `Broker` states the lock order between them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use weir_budget::{CHUNK_BYTES, ChunkPool};
use weir_jvm::Supervisor;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, SecurityProtocol};
use weir_net::sasl::delegation::TokenKey;
use weir_net::{SocketBuffers, WINDOW_BYTES};
use weir_protocol::messages::ApiKey;
use weir_protocol::messages::api_key::VersionRange;
use weir_storage::{Log, LogManager};

use super::apply_lock::ApplyLock;
use crate::cluster::Assignment;
use crate::coordinators::groups::Groups;
use crate::coordinators::runtime::PartitionCounts;
use crate::coordinators::share::ShareStates;
use crate::coordinators::transactions::{LocalMarkers, Transactions};
use crate::net::registry::Registry;
use crate::plan::{Layout, Memory};
use crate::replica::Topics;
use crate::replica::append::Appender;
use crate::replica::cleaner::Cleaner;
use crate::replica::disk::Disks;
use crate::replica::fetch_sessions::FetchSessions;
use crate::replica::lookup::TimestampLookups;
use crate::replica::remote::RemoteLogManager;
use crate::replica::share::{ShareLeaders, ShareSessions};
use crate::replica::throttle::ReplicationThrottles;
use crate::runtime::failure::Failure;
use crate::runtime::scheduling::Watchdog;
use crate::security::authorizer::Authorizer;
use crate::security::quotas::Quotas;
use crate::security::sasl::Sasl;
use crate::security::tls::Tls;

/// The identity of this process. Apart from `random_state` it never changes, so it has no lock.
pub(crate) struct Node {
    pub(crate) id: i32,
    pub(crate) cluster_id: String,
    pub(crate) rack: Option<String>,
    /// The configuration as it was at startup, without derived defaults and dynamic values.
    pub(crate) static_config: BrokerConfig,
    pub(crate) started: Instant,
    /// The state of the random number generator that produces fetch session ids.
    pub(crate) random_state: AtomicU64,
}

/// The memory plan, the budgets that enforce it, and the pools of buffers.
///
/// Invariant: the budget only grows, and the budgets are enlarged before the larger plan is published. After startup both
/// change only under [`MetadataState::apply_lock`]. Readers take no lock.
pub(crate) struct BrokerMemory {
    pub(crate) layout: ArcSwap<Layout>,
    pub(crate) budgets: Memory,
    /// The pool of the memory chunks that hold requests and responses.
    pub(crate) chunk_pool: ChunkPool,
    /// The pool of the buffers through which connections read.
    pub(crate) window_pool: ChunkPool,
}

impl BrokerMemory {
    pub(crate) fn new(layout: Layout, budgets: Memory) -> Self {
        Self {
            layout: ArcSwap::from_pointee(layout),
            chunk_pool: ChunkPool::cached(CHUNK_BYTES, &budgets.pool, &budgets.cache),
            window_pool: ChunkPool::cached(WINDOW_BYTES, &budgets.pool, &budgets.cache),
            budgets,
        }
    }
}

/// A listener with the host and port that are advertised to clients.
#[derive(Clone, Debug)]
pub(crate) struct AdvertisedListener {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) protocol: SecurityProtocol,
}

/// The listeners, their connections, and the limits on those connections.
///
/// Invariant: `listeners` never changes and has the order of the `listeners` property, so an index into it identifies a
/// listener throughout the broker. Only `registry` and `socket_buffers` change, and each synchronizes itself.
pub(crate) struct Network {
    pub(crate) listeners: Vec<AdvertisedListener>,
    /// The supported APIs, as ApiVersions advertises them.
    pub(crate) apis: Vec<(ApiKey, VersionRange)>,
    /// The APIs that a cluster member sends to the active controller.
    pub(crate) forwarded_apis: Vec<ApiKey>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) socket_buffers: Arc<SocketBuffers>,
    /// The number of file descriptors that connections may take.
    pub(crate) connection_descriptors: u64,
    pub(crate) socket_request_max_bytes: i32,
    pub(crate) fetch_max_bytes: i32,
}

/// Authentication, authorization and quotas.
///
/// Invariant: ACLs and quotas are updated before the image that contains the change is published. Each field synchronizes
/// itself.
pub(crate) struct Security {
    /// The broker's TLS state, or `None` if no listener uses TLS.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) sasl: Sasl,
    /// The secret key for delegation tokens, or `None` while they are disabled.
    pub(crate) token_key: Option<TokenKey>,
    pub(crate) authorizer: Authorizer,
    pub(crate) quotas: Arc<Quotas>,
}

/// The group, transaction and share coordinators.
///
/// Invariant: a coordinator has a loaded shard only for a partition of its topic that this broker leads. Each shard has its
/// own lock, which is never held across a disk call.
pub(crate) struct Coordinators {
    pub(crate) groups: Arc<Groups>,
    pub(crate) transactions: Arc<Transactions>,
    /// The writer of transaction markers to the partitions that this broker leads.
    pub(crate) markers: LocalMarkers,
    pub(crate) share_states: Arc<ShareStates>,
}

impl Coordinators {
    /// How many shards of each coordinator are loading, active and failed.
    pub(crate) fn partitions_by_state(&self) -> [PartitionCounts; 3] {
        [
            self.groups.partitions_by_state(),
            self.transactions.partitions_by_state(),
            self.share_states.partitions_by_state(),
        ]
    }
}

/// The local replicas, and the services that write, read, clean and tier their logs.
///
/// Invariant: a partition's log is open in `logs` before `topics` serves the partition. Partitions are added to `topics`
/// and removed from it only under [`MetadataState::apply_lock`]. Each field synchronizes itself.
pub(crate) struct Replicas {
    pub(crate) topics: Arc<Topics>,
    pub(crate) throttles: ReplicationThrottles,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) share_sessions: ShareSessions,
    pub(crate) share_leaders: ShareLeaders,
    pub(crate) logs: LogManager,
    /// The disk queues of the log directories. Every disk call of a request passes through them.
    pub(crate) disks: Disks,
    pub(crate) appender: Appender,
    pub(crate) cleaner: Cleaner,
    pub(crate) lookups: TimestampLookups,
    /// The state of tiered storage, or `None` while it is disabled.
    pub(crate) remote: Option<Arc<RemoteLogManager>>,
}

/// The metadata log, the published image, and the work that remains to make the replicas match that image.
///
/// Invariant: `image` is replaced after the rest of the broker has applied the change, so whatever it names exists.
///
/// Lock order: `apply_lock`, then `pending_assignments`, under which no other lock is taken.
pub(crate) struct MetadataState {
    pub(crate) log: Arc<Log>,
    pub(crate) image: Arc<ArcSwap<MetadataImage>>,
    /// The number of times that the published metadata image was replaced by one with different content.
    pub(crate) image_changes: AtomicU64,
    /// This lock is held while the server applies a metadata change, or opens or closes a replica for another reason. Its
    /// holder may be waiting for a disk.
    pub(crate) apply_lock: ApplyLock,
    /// This is true if the log of some local replica is not open, so that log maintenance tries to open it again.
    pub(crate) has_offline_replicas: AtomicBool,
    /// The replicas whose log directory the controller does not know yet.
    pub(crate) pending_assignments: Mutex<Vec<Assignment>>,
    /// How far the broker's configuration lags behind `image`. It changes only under `apply_lock`.
    pub(crate) config_changes: watch::Sender<ConfigChanges>,
}

/// Counts the changes of this broker's dynamic configs. A change is applied later than it is published if a config provider in
/// a JVM must be asked first.
#[derive(Clone, Copy, Default)]
pub(crate) struct ConfigChanges {
    pub(crate) published: u64,
    pub(crate) applied: u64,
}

impl ConfigChanges {
    pub(crate) fn is_pending(&self) -> bool {
        self.applied < self.published
    }
}

impl MetadataState {
    /// Creates the broker's metadata state with an empty metadata image, to which startup then applies the first change.
    pub(crate) fn new(log: Arc<Log>) -> Self {
        Self {
            log,
            image: Arc::new(ArcSwap::from_pointee(MetadataImage::empty())),
            image_changes: AtomicU64::new(0),
            apply_lock: ApplyLock::default(),
            has_offline_replicas: AtomicBool::new(false),
            pending_assignments: Mutex::default(),
            config_changes: watch::Sender::default(),
        }
    }
}

/// The state that decides when the server stops, and the helpers that live as long as it does.
///
/// Invariant: once `is_stopping` is true, log maintenance, background flushes and the final step of a log move no longer
/// run, so shutdown can close the logs.
pub(crate) struct Lifecycle {
    /// Whether the server is shutting down. Background work holds the read lock while it changes logs, so shutdown waits for
    /// that work when it sets this flag.
    pub(crate) is_stopping: RwLock<bool>,
    /// Whether the shutdown waits for the produce requests in progress. No further one is read.
    pub(crate) is_draining: AtomicBool,
    /// Records that an essential component of the server has failed.
    pub(crate) failure: Arc<Failure>,
    pub(crate) watchdog: Watchdog,
    /// The supervisor of Apache Kafka's controller process, which only a combined node (broker and controller) has.
    pub(crate) controller_process: Option<Supervisor>,
}
