//! Builds the parts of a `Broker` from the configuration and from what the earlier phases of startup have opened.

use std::sync::Arc;
use std::time::Instant;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::SocketBuffers;
use weir_storage::LogManager;

use super::connection_limits::connection_limits;
use super::descriptors::Descriptors;
use crate::api::table;
use crate::broker::{AdvertisedListener, BrokerMemory, Network, Node, Replicas, Role, Security};
use crate::net::peer::Peers;
use crate::net::registry::Registry;
use crate::replica::Topics;
use crate::replica::append::Appender;
use crate::replica::cleaner::Cleaner;
use crate::replica::disk::Disks;
use crate::replica::fetch_sessions::FetchSessions;
use crate::replica::lookup::TimestampLookups;
use crate::replica::remote::{self, RemoteLogManager};
use crate::replica::share::{ShareLeaders, ShareSessions};
use crate::replica::throttle::ReplicationThrottles;
use crate::runtime::failure::Failure;
use crate::security::authorizer::Authorizer;
use crate::security::quotas::Quotas;
use crate::security::sasl::Sasl;
use crate::security::tls::Tls;
use crate::security::tokens;
use crate::telemetry::Telemetry;

/// The inputs from which several parts of the broker are built at startup.
pub(super) struct PartBuilder<'a> {
    pub(super) config: &'a BrokerConfig,
    pub(super) memory: &'a BrokerMemory,
    pub(super) role: &'a Role,
    pub(super) descriptors: &'a Descriptors,
    pub(super) telemetry: &'a Arc<Telemetry>,
    pub(super) failure: &'a Arc<Failure>,
}

impl PartBuilder<'_> {
    /// Returns the connections to other brokers, which only a cluster member has.
    pub(super) fn peers(&self) -> Option<&Peers> {
        self.role.member().map(|member| &member.cluster.peers)
    }

    pub(super) fn node(&self, cluster_id: String, static_config: BrokerConfig, started: Instant) -> Node {
        Node {
            id: self.config.node_id(),
            cluster_id,
            rack: self.config.get(keys::BROKER_RACK),
            static_config,
            started,
            random_state: uuid::Uuid::new_v4().as_u64_pair().0.into(),
        }
    }

    pub(super) fn network(&self, listeners: &[Listener], socket_buffers: Arc<SocketBuffers>) -> Network {
        let Self { config, memory, .. } = *self;
        let advertised = |listener: &Listener| AdvertisedListener {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: listener.port,
            protocol: listener.security_protocol,
        };
        Network {
            listeners: listeners.iter().map(advertised).collect(),
            apis: table::advertised(self.role.is_member()).collect(),
            forwarded_apis: table::forwarded().collect(),
            registry: Registry::new(
                connection_limits(config, &memory.layout.load()),
                &memory.budgets.connections,
            ),
            socket_buffers,
            connection_descriptors: self.descriptors.for_connections,
            socket_request_max_bytes: config.get(keys::SOCKET_REQUEST_MAX_BYTES),
            fetch_max_bytes: config.get(keys::FETCH_MAX_BYTES),
        }
    }

    pub(super) fn security(&self, tls: Option<Arc<Tls>>, sasl: Sasl, image: &MetadataImage) -> Security {
        let Self { config, memory, telemetry, .. } = *self;
        Security {
            tls,
            sasl,
            token_key: tokens::key(config),
            authorizer: Authorizer::new(config, image, telemetry),
            quotas: Quotas::new(config, &memory.budgets.sessions, telemetry),
        }
    }

    pub(super) fn replicas(&self, logs: LogManager, remote: Option<remote::Opened>) -> Replicas {
        let Self { config, memory, telemetry, .. } = *self;
        let (layout, budgets) = (memory.layout.load(), &memory.budgets);
        let topics = Arc::new(Topics::default());
        Replicas {
            throttles: ReplicationThrottles::new(config, &budgets.metadata),
            fetch_sessions: FetchSessions::new(
                config.get(keys::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS).max(0) as usize,
                layout.counts.session_partitions as usize,
                &budgets.sessions,
            ),
            share_sessions: ShareSessions::new(
                config.get(keys::GROUP_SHARE_MAX_SHARE_SESSIONS).max(0) as usize,
                &budgets.shares,
                telemetry,
            ),
            share_leaders: ShareLeaders::default(),
            disks: Disks::new(logs.dirs(), layout.thread_plan.inline, layout.thread_plan.blocking, |work| {
                layout.concurrency.of(work)
            })
            .with_syncs(self.failure, telemetry),
            appender: Appender::new(
                config,
                budgets,
                memory.chunk_pool.clone(),
                Arc::clone(telemetry),
                self.descriptors.spools,
                &layout.concurrency,
            ),
            cleaner: Cleaner::default(),
            lookups: TimestampLookups::new(&budgets.receive),
            remote: remote.and_then(|opened| {
                let peers = self.peers().cloned();
                RemoteLogManager::new(
                    config,
                    opened,
                    budgets,
                    Arc::clone(&topics),
                    Arc::clone(telemetry),
                    peers,
                )
            }),
            topics,
            logs,
        }
    }
}
