//! The state that all request handlers share, whose parts are defined in the `parts` module, and the queries that span
//! several parts.

pub(crate) mod apply_lock;
mod high_watermarks;
mod parts;
mod role;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use weir_jvm::Supervisor;
use weir_metadata::image::{MetadataImage, Partition};
use weir_metadata::properties::{BrokerConfig, SecurityProtocol, keys};
use weir_protocol::messages::ErrorCode;
use weir_storage::Log;

pub(crate) use self::high_watermarks::{HIGH_WATERMARK_BYTES, HighWatermarks};
pub(crate) use self::parts::{
    AdvertisedListener, BrokerMemory, ConfigChanges, Coordinators, Lifecycle, MetadataState, Network, Node,
    Replicas, Security,
};
pub(crate) use self::role::{MemberRole, Role, StandaloneRole};
use crate::cluster::topic_creation::TopicCreator;
use crate::plan::Layout;
use crate::replica::read::Sources;
use crate::telemetry::Telemetry;

/// The shared state of a running server.
///
/// Lock order: [`Lifecycle::is_stopping`], then [`MetadataState::apply_lock`], then any lock inside the other parts or the
/// role. Requests take neither of the first two. No lock is held across an `.await`.
///
/// The fields are dropped in this order, so the replicas outlive the role and the coordinators that write to them, and a
/// combined node's controller process ends last.
pub(crate) struct Broker {
    pub(crate) node: Node,
    /// The current configuration, with dynamic values. After startup it is replaced only under
    /// [`MetadataState::apply_lock`].
    pub(crate) config: ArcSwap<BrokerConfig>,
    pub(crate) memory: BrokerMemory,
    pub(crate) network: Network,
    pub(crate) security: Security,
    pub(crate) role: Role,
    pub(crate) coordinators: Coordinators,
    pub(crate) replicas: Replicas,
    pub(crate) metadata: MetadataState,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) lifecycle: Lifecycle,
}

impl Broker {
    /// The bytes of idle buffers in the pools of message chunks and of connection read buffers.
    pub(crate) fn idle_chunk_bytes(&self) -> u64 {
        self.memory.chunk_pool.idle_bytes() + self.memory.window_pool.idle_bytes()
    }

    /// The id of the log directory to which the cluster metadata assigns this broker's replica of a partition.
    pub(crate) fn recorded_directory(&self, log: &Log) -> Option<weir_protocol::wire::Uuid> {
        let image = self.metadata.image.load();
        image
            .topics()
            .partition(log.topic_id()?, log.topic_partition().partition())?
            .directory_of(self.node.id)
    }

    /// The JVM processes that this server runs as its children.
    pub(crate) fn children(&self) -> impl Iterator<Item = &Supervisor> {
        self.replicas
            .remote
            .iter()
            .filter_map(|remote| remote.store.child())
            .chain(&self.lifecycle.controller_process)
    }

    /// The current memory plan.
    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.memory.layout.load_full()
    }

    /// The current metadata image, which is immutable.
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image.load_full()
    }

    /// The name of the listener with the given index, for use in log messages.
    pub(crate) fn listener_name(&self, index: usize) -> &str {
        self.network.listeners.get(index).map_or("", |listener| listener.name.as_str())
    }

    /// The protocol of the listener with this index, such as `ConnectionState::listener`.
    pub(crate) fn listener_protocol(&self, index: usize) -> SecurityProtocol {
        self.network.listeners[index].protocol
    }

    /// The advertised host and port of the listener with this index.
    pub(crate) fn advertised(&self, index: usize) -> (String, i32) {
        match self.network.listeners.get(index) {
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
        let own = self.network.listeners.get(listener)?;
        let registered = image.cluster().broker(node_id).filter(|it| !it.fenced);
        let is_own = node_id == self.node.id;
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
        let mut ids = std::iter::once(self.node.id).chain(image.cluster().brokers().keys().copied());
        ids.find(|id| self.address_of(image, *id, listener).is_some()).unwrap_or(-1)
    }

    /// Returns a random number for use as a fetch session id, so that clients cannot easily guess the id.
    pub(crate) fn random_i32(&self) -> i32 {
        // SplitMix64 (Steele et al., 2014) over a counter with a random start.
        let mut z = self.node.random_state.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) as i32
    }

    /// How often each of the broker's resource limits was reached, by the limit's name.
    pub(crate) fn limits_reached(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let put_off = self.replicas.logs.shared().segments.put_off();
        self.telemetry.metrics.limits_reached().map(move |(property, count)| match property {
            // Segment rolls that were postponed by a limit are counted by the logs themselves.
            _ if property == keys::MAX_SEGMENTS.name => (property, count + put_off),
            _ => (property, count),
        })
    }

    /// The storage in which a Fetch request looks for records.
    pub(crate) fn sources(&self) -> Sources<'_> {
        Sources {
            topics: &self.replicas.topics,
            telemetry: &self.telemetry,
            files: &self.replicas.logs.shared().handles,
            memory: &self.memory.budgets.work,
            remote: self.replicas.remote.as_ref().map(|it| &it.reads),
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
