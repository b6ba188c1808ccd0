//! The source of cluster metadata: the controller in this process, or a cluster's controllers. The rest of startup is the
//! same for both.

use std::collections::HashSet;
use std::sync::Arc;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::SocketBuffers;
use weir_protocol::wire::Uuid;
use weir_storage::{Log, LogManager};

use super::directories::{self, Identity};
use super::error::ServerError;
use super::membership::{Joining, Membership};
use super::publisher::ServerPublisher;
use super::{recovery, standalone};
use crate::broker::{Broker, MemberRole, Role, StandaloneRole};
use crate::cluster::charge::MetadataCharge;
use crate::cluster::producer_ids::ProducerIds;
use crate::cluster::quorum::{self, ControllerQueue, MetadataLog, SnapshotPolicy};
use crate::plan::{Layout, Memory};
use crate::replica::follower::Followers;
use crate::replica::leader::fetch::Leaders;

/// The source of cluster metadata, in its state before the broker registers.
pub(super) enum MetadataSource {
    Standalone(Box<MetadataLog>, MetadataCharge),
    Cluster(Box<Joining>),
}

/// The result of the broker's registration with the controller.
pub(super) struct Registered {
    pub(super) source: PendingSource,
    pub(super) role: Role,
    /// The metadata image, which includes this broker's registration.
    pub(super) image: MetadataImage,
    pub(super) metadata_log: Arc<Log>,
    /// The topics whose deletion is known to be intended, so that their directories are deleted and not set aside.
    pub(super) removed_topics: HashSet<Uuid>,
}

/// The source of cluster metadata during startup, when the broker has registered but metadata changes are not yet applied to
/// it.
pub(super) enum PendingSource {
    Standalone {
        role: Arc<StandaloneRole>,
        log: Box<MetadataLog>,
        queue: ControllerQueue,
        charge: MetadataCharge,
    },
    Cluster(Box<Joining>),
}

/// The source of cluster metadata, once it publishes changes to the broker.
pub(super) enum RunningSource {
    Standalone(Arc<StandaloneRole>, std::thread::JoinHandle<()>),
    Cluster(Membership),
}

fn was_clean(logs: &LogManager) -> bool {
    logs.dirs().iter().filter(|dir| dir.is_online()).all(|dir| dir.had_clean_shutdown())
}

impl MetadataSource {
    /// Determines the cluster id of the log directories and reads the current cluster metadata. It changes no partition and
    /// no clean-shutdown marker.
    pub(super) async fn open(
        config: &BrokerConfig,
        logs: &LogManager,
        layout: &Layout,
        memory: &Memory,
        sockets: &Arc<SocketBuffers>,
    ) -> Result<(Self, Identity), ServerError> {
        if config.is_cluster_member() {
            let (joining, identity) = Box::pin(Joining::catch_up(config, logs, memory, sockets)).await?;
            return Ok((Self::Cluster(Box::new(joining)), identity));
        }
        let identity = directories::identify(logs, config)?;
        let log = standalone::open_metadata_log(logs, config, &identity, was_clean(logs))?;
        let mut charge = MetadataCharge::new(&memory.partitions, &memory.metadata);
        // If the operator has set `max.metadata.bytes`, that limit applies exactly.
        if config.written().get(keys::MAX_METADATA_BYTES.name).is_none() {
            charge = charge.with_spare();
        }
        standalone::check_fits(layout, log.image(), &charge)?;
        Ok((Self::Standalone(Box::new(log), charge), identity))
    }

    pub(super) fn image(&self) -> &MetadataImage {
        match self {
            Self::Standalone(log, _) => log.image(),
            Self::Cluster(joining) => &joining.image,
        }
    }

    /// Registers this incarnation of the broker with the controller, and builds the state that it needs as a standalone
    /// server or a cluster member.
    pub(super) async fn register(
        self,
        config: &BrokerConfig,
        logs: &LogManager,
        memory: &Memory,
        identity: &Identity,
        listeners: &[Listener],
    ) -> Result<Registered, ServerError> {
        match self {
            Self::Standalone(mut log, charge) => {
                let was_clean = was_clean(logs);
                // From here on, this server may write to the log directories.
                logs.begin_writing()?;
                standalone::lead(&mut log, logs, config)?;
                let settled = directories::settle(logs, log.image(), identity, config)?;
                let broker_epoch = standalone::register(&mut log, config, &settled, listeners, was_clean)?;
                let (controller, queue) = quorum::channel();
                let role = Arc::new(StandaloneRole {
                    controller,
                    producer_ids: ProducerIds::default(),
                    broker_epoch,
                    metadata_epoch: log.epoch(),
                    kraft_version: log.kraft_version(),
                    voter_directory_id: log.voter_directory_id(),
                });
                Ok(Registered {
                    role: Role::Standalone(Arc::clone(&role)),
                    image: log.image().clone(),
                    metadata_log: Arc::clone(log.log()),
                    removed_topics: log.take_removed_topics(),
                    source: PendingSource::Standalone { role, log, queue, charge },
                })
            }
            Self::Cluster(mut joining) => {
                joining.register(config, logs, identity, listeners).await?;
                let replica_charge = recovery::choose_replicas(logs, config, &joining.image, memory)?;
                Ok(Registered {
                    role: Role::Member(Arc::new(MemberRole {
                        cluster: Arc::clone(&joining.membership),
                        leaders: Leaders::new(config, memory),
                        followers: Followers::default(),
                        replica_charge: replica_charge.into(),
                    })),
                    image: joining.image.clone(),
                    metadata_log: Arc::clone(&joining.log),
                    removed_topics: joining.membership.take_removed_topics(&joining.image),
                    source: PendingSource::Cluster(joining),
                })
            }
        }
    }
}

impl PendingSource {
    /// Starts the thread that applies the metadata changes after [`Registered::image`] to `broker`, which must already have
    /// applied that image.
    pub(super) fn run(self, broker: &Arc<Broker>) -> Result<RunningSource, ServerError> {
        match self {
            Self::Standalone { role, log, queue, charge } => {
                // Scan for open transactions only on a standalone server. The scan treats each transaction without a local
                // coordinator as abandoned, which would be wrong in a cluster.
                broker.coordinators.transactions.survey(&broker.replicas.topics);
                let policy = SnapshotPolicy::of(&broker.config.load());
                let publisher = ServerPublisher { broker: Arc::clone(broker), role: Arc::clone(&role) };
                std::thread::Builder::new()
                    .name("weir-controller".to_string())
                    .spawn(move || quorum::run(*log, queue, publisher, policy, &charge))
                    .map(|thread| RunningSource::Standalone(role, thread))
                    .map_err(|error| ServerError::System {
                        what: "cannot start the controller's thread",
                        error,
                    })
            }
            Self::Cluster(joining) => joining.publish(broker).map(RunningSource::Cluster),
        }
    }
}

impl RunningSource {
    /// Stops the source of cluster metadata. Nothing is published or written to the metadata log afterwards.
    pub(super) async fn stop(self, node_id: i32) {
        match self {
            Self::Standalone(role, thread) => {
                let epoch = role.broker_epoch;
                let shut_down = role
                    .controller
                    .run(move |controller| controller.shut_down_broker(node_id, epoch).into())
                    .await;
                if let Ok(Err(error)) =
                    shut_down.map_err(|error| tracing::warn!("the controller has stopped: {error}"))
                {
                    tracing::warn!("cannot record the controlled shutdown in the metadata log: {error}");
                }
                role.controller.stop().await;
                // Joining the controller's thread is quick, because the thread confirms the stop as its last step.
                let _ = thread.join();
            }
            Self::Cluster(membership) => drop(membership),
        }
    }
}
