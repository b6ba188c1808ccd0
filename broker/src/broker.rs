//! The state that handlers share: budgets, topics, the metadata image, the role, limits.

mod role;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weir_budget::ChunkPool;
use weir_jvm::Supervisor;
use weir_metadata::image::{MetadataImage, Partition};
use weir_metadata::properties::{BrokerConfig, SecurityProtocol, keys};
use weir_net::SocketBuffers;
use weir_net::sasl::delegation::TokenKey;
use weir_protocol::messages::api_key::VersionRange;
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_storage::{Log, LogManager};

pub(crate) use self::role::{MemberRole, Role, StandaloneRole};
use crate::cluster::Assignment;
use crate::cluster::topic_creation::TopicCreator;
use crate::coordinators::groups::Groups;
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
use crate::replica::read::Sources;
use crate::replica::remote::RemoteLogManager;
use crate::replica::share::{ShareLeaders, ShareSessions};
use crate::replica::throttle::ReplicationThrottles;
use crate::runtime::failure::Failure;
use crate::runtime::scheduling::Watchdog;
use crate::security::authorizer::Authorizer;
use crate::security::quotas::Quotas;
use crate::security::sasl::Sasl;
use crate::security::tls::Tls;
use crate::telemetry::Telemetry;

/// A listener as clients know it.
#[derive(Clone, Debug)]
pub(crate) struct AdvertisedListener {
    pub(crate) name: String,
    /// The host that is advertised to clients.
    pub(crate) host: String,
    /// The port that is advertised to clients.
    pub(crate) port: u16,
    /// Whether its connections use TLS and SASL.
    pub(crate) protocol: SecurityProtocol,
}

/// The shared state of a running server.
pub(crate) struct Broker {
    pub(crate) config: ArcSwap<BrokerConfig>,
    /// The supported APIs, as ApiVersions advertises them.
    pub(crate) apis: Vec<(ApiKey, VersionRange)>,
    /// `config` as it was at startup, without derived defaults and dynamic values.
    pub(crate) static_config: BrokerConfig,
    /// The memory plan. It is replaced when the budget is raised.
    pub(crate) layout: ArcSwap<Layout>,
    /// The file descriptors that connections may take.
    pub(crate) connection_descriptors: u64,
    pub(crate) budgets: Memory,
    pub(crate) socket_buffers: Arc<SocketBuffers>,
    pub(crate) pool: ChunkPool,
    pub(crate) window_pool: ChunkPool,
    /// `None` without a TLS listener.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) _watchdog: Watchdog,
    pub(crate) authorizer: Authorizer,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) throttles: ReplicationThrottles,
    pub(crate) topics: Arc<Topics>,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) role: Role,
    pub(crate) groups: Arc<Groups>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) markers: LocalMarkers,
    pub(crate) share_states: Arc<ShareStates>,
    pub(crate) share_sessions: ShareSessions,
    pub(crate) share_leaders: ShareLeaders,
    /// `None` while delegation tokens are disabled.
    pub(crate) token_key: Option<TokenKey>,
    pub(crate) logs: LogManager,
    /// Admits the disk calls of requests.
    pub(crate) disks: Disks,
    pub(crate) metadata_log: Arc<Log>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) cluster_id: String,
    pub(crate) node_id: i32,
    pub(crate) rack: Option<String>,
    pub(crate) listeners: Vec<AdvertisedListener>,
    pub(crate) sasl: Sasl,
    pub(crate) appender: Appender,
    pub(crate) cleaner: Cleaner,
    pub(crate) lookups: TimestampLookups,
    /// `None` while tiered storage is disabled.
    pub(crate) remote: Option<Arc<RemoteLogManager>>,
    /// Apache Kafka's controller, on a combined node.
    pub(crate) controller_process: Option<Supervisor>,
    pub(crate) socket_request_max_bytes: i32,
    pub(crate) fetch_max_bytes: i32,
    pub(crate) image: Arc<ArcSwap<MetadataImage>>,
    /// The number of times that `image` has been replaced.
    pub(crate) image_changes: AtomicU64,
    /// Held while the server applies a metadata change.
    pub(crate) following: Mutex<()>,
    /// Whether the log of some partition could not be opened.
    pub(crate) lacks_logs: AtomicBool,
    /// Partitions whose directory the metadata does not know yet.
    pub(crate) to_assign: Mutex<Vec<Assignment>>,
    pub(crate) random: AtomicU64,
    pub(crate) started: Instant,
    /// Read-locked while log maintenance or a background flush runs. True once the broker is stopping.
    pub(crate) rounds: parking_lot::RwLock<bool>,
    /// Set once a component of the server has failed.
    pub(crate) failure: Arc<Failure>,
}

impl Broker {
    /// Bytes of pooled chunks and read windows that are idle.
    pub(crate) fn idle_chunk_bytes(&self) -> u64 {
        self.pool.idle_bytes() + self.window_pool.idle_bytes()
    }

    /// The id of the log directory in which the metadata has this broker's replica.
    pub(crate) fn recorded_directory(&self, log: &Log) -> Option<weir_protocol::wire::Uuid> {
        let image = self.image.load();
        image
            .topics()
            .partition(log.topic_id()?, log.topic_partition().partition())?
            .directory_of(self.node_id)
    }

    /// The child JVMs.
    pub(crate) fn children(&self) -> impl Iterator<Item = &Supervisor> {
        self.remote.iter().filter_map(|remote| remote.store.child()).chain(&self.controller_process)
    }

    /// The current memory plan.
    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.layout.load_full()
    }

    /// The current metadata image, which is immutable.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    /// The name of the listener with this index, for the log.
    pub(crate) fn listener_name(&self, index: usize) -> &str {
        self.listeners.get(index).map_or("", |listener| listener.name.as_str())
    }

    /// The protocol of the listener with this index, such as `ConnectionState::listener`.
    pub(crate) fn listener_protocol(&self, index: usize) -> SecurityProtocol {
        self.listeners[index].protocol
    }

    /// The advertised host and port of the listener with this index.
    pub(crate) fn advertised(&self, index: usize) -> (String, i32) {
        match self.listeners.get(index) {
            Some(listener) => (listener.host.clone(), i32::from(listener.port)),
            None => (String::new(), -1),
        }
    }

    /// Host and port of a broker for a client of the listener with this index; `None` while it is fenced or lacks that
    /// listener. A standalone server knows only itself.
    pub(crate) fn address_of<'a>(
        &'a self,
        image: &'a MetadataImage,
        node_id: i32,
        listener: usize,
    ) -> Option<(&'a str, i32)> {
        let own = self.listeners.get(listener)?;
        let registered = image.cluster().broker(node_id).filter(|it| !it.fenced);
        let is_own = node_id == self.node_id;
        let found = match self.role {
            Role::Standalone(_) => return is_own.then_some((&own.host, own.port.into())),
            Role::Member(_) if is_own => return registered.map(|_| (own.host.as_str(), own.port.into())),
            Role::Member(_) => registered?.end_points.iter().find(|it| it.name == own.name)?,
        };
        Some((&found.host, found.port.into()))
    }

    /// The replicas that are reported as offline to a client of this listener.
    pub(crate) fn offline_replicas(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        listener: usize,
    ) -> Vec<i32> {
        let is_online = |id| {
            self.address_of(image, id, listener).is_some() && image.cluster().has_directory(id, partition)
        };
        partition.replicas.iter().copied().filter(|id| !is_online(*id)).collect()
    }

    /// The leader that is reported to a client of this listener, or why there is none.
    pub(crate) fn leader_of(
        &self,
        image: &MetadataImage,
        partition: &Partition,
        listener: usize,
    ) -> Result<i32, ErrorCode> {
        match self.address_of(image, partition.leader, listener) {
            Some(_) => Ok(partition.leader),
            None if image.cluster().broker(partition.leader).is_some_and(|it| !it.fenced) => {
                Err(ErrorCode::LISTENER_NOT_FOUND)
            }
            None => Err(ErrorCode::LEADER_NOT_AVAILABLE),
        }
    }

    /// The broker to which a client sends admin requests. Any broker will do, since every broker forwards them.
    pub(crate) fn controller_id(&self, image: &MetadataImage, listener: usize) -> i32 {
        let mut ids = std::iter::once(self.node_id).chain(image.cluster().brokers().keys().copied());
        ids.find(|id| self.address_of(image, *id, listener).is_some()).unwrap_or(-1)
    }

    /// A number that nobody can guess cheaply, for session ids.
    pub(crate) fn random_i32(&self) -> i32 {
        // SplitMix64 (Steele et al., 2014) over a counter with a random start.
        let mut z = self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) as i32
    }

    /// How often each limit was reached.
    pub(crate) fn limits_reached(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let put_off = self.logs.shared().segments.put_off();
        self.telemetry.metrics.limits_reached().map(move |(property, count)| match property {
            // Rolls that were put off are counted by the logs themselves.
            _ if property == keys::MAX_SEGMENTS.name => (property, count + put_off),
            _ => (property, count),
        })
    }

    /// Where a fetch finds records.
    pub(crate) fn sources(&self) -> Sources<'_> {
        Sources {
            topics: &self.topics,
            telemetry: &self.telemetry,
            files: &self.logs.shared().handles,
            remote: self.remote.as_ref().map(|it| &it.reads),
        }
    }

    pub(crate) fn topic_creator(&self) -> TopicCreator<'_> {
        TopicCreator {
            controller: self.role.controller_route(),
            config: &self.config,
            telemetry: &self.telemetry,
            quota: None,
            client: None,
            caller: None,
        }
    }

    /// Whether a metadata request may create topics.
    pub(crate) fn auto_creates_topics(&self) -> bool {
        self.config.load().get(keys::AUTO_CREATE_TOPICS_ENABLE)
    }
}
