//! The startup of a cluster member: check the cluster, catch up with its metadata, register, publish, be unfenced.
//!
//! Whatever can refuse startup comes before the registration, which takes the broker out of its ISRs. The clean-shutdown
//! markers stay until the logs are opened.

use std::sync::Arc;

use weir_metadata::image::MetadataImage;
use weir_metadata::metadata_version::FEATURE_NAME;
use weir_metadata::properties::{BrokerConfig, Listener, keys};
use weir_net::SocketBuffers;
use weir_storage::{Log, LogManager};

use super::directories::{self, Identity};
use super::error::ServerError;
use super::standalone::metadata_log_options;
use crate::broker::Broker;
use crate::cluster::link::ControllerLink;
use crate::cluster::member::{self, Member, Observer, Phase, Registration};
use crate::cluster::quorum::ObservedLog;
use crate::net::peer::{Dialer, Endpoint, Peers};
use crate::plan::Memory;
use crate::telemetry::progress;

/// The name under which `/health` reports a failed membership.
pub(super) const PART: &str = "cluster membership";

/// How many of `limit` file descriptors are kept for connections to controllers and other brokers.
pub(super) fn descriptors(config: &BrokerConfig, limit: u64) -> u64 {
    if config.is_cluster_member() { (limit / 16).min(4096) } else { 0 }
}

/// A guard that stops the cluster member's threads when it is dropped.
pub(super) struct Membership(Arc<Member>);

impl std::ops::Deref for Membership {
    type Target = Arc<Member>;

    fn deref(&self) -> &Arc<Member> {
        &self.0
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// A broker that is joining its cluster and is already fetching the metadata log.
pub(super) struct Joining {
    pub(super) membership: Membership,
    pub(super) image: MetadataImage,
    pub(super) log: Arc<Log>,
}

fn no_thread(error: std::io::Error) -> ServerError {
    ServerError::System { what: "cannot start a thread", error }
}

/// Reports a step of startup that `initial.broker.registration.timeout.ms` limits.
fn begin_wait(step: &str, config: &BrokerConfig) {
    progress::begin_wait(step, member::millis(config, keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS));
}

impl Joining {
    pub(super) async fn catch_up(
        config: &BrokerConfig,
        logs: &LogManager,
        memory: &Memory,
        sockets: &Arc<SocketBuffers>,
    ) -> Result<(Self, Identity), ServerError> {
        logs.enable_replication();
        let dir = directories::metadata_dir(logs, config);
        if !config.is_combined_node() {
            ObservedLog::check_is_observers(dir, config.node_id())?;
        }
        let link = ControllerLink::new(Dialer::controller(config, memory).map_err(ServerError::Cluster)?);
        let peers = Peers::new(Dialer::inter_broker(config, memory, sockets).map_err(ServerError::Cluster)?);
        let voters = ObservedLog::stored_voters(dir, link.dialer().listener_name()).into_iter();
        let voters: Vec<_> = voters.map(|(node_id, host, port)| Endpoint { node_id, host, port }).collect();
        begin_wait("waiting for the controller quorum", config);
        let probed = member::probe(config, link.dialer(), &voters).await.map_err(ServerError::Cluster)?;
        let identity = identify(config, logs, &probed.cluster_id)?;

        let membership = Membership(Member::new(config, link, peers, memory));
        // The metadata log is written while the clean-shutdown marker still exists. So the end of that log is checked at
        // every startup, as in Kafka.
        let options = metadata_log_options(config, false);
        let place = (Arc::clone(logs.shared()), Arc::clone(dir));
        let observer = Observer::open(&membership, config, &identity.cluster_id, place, &options, memory)?;
        let log = Arc::clone(observer.log());
        membership.spawn("weir-metadata", move |member| observer.run(member, voters)).map_err(no_thread)?;
        let image = wait_until_caught_up(&membership, config).await?;
        let features = image.features();
        let levels = features.levels().iter().map(|(name, level)| (name.as_str(), *level));
        member::check_features(
            levels.chain([(FEATURE_NAME, features.metadata_version())]),
            &probed.controller,
        )
        .map_err(ServerError::Cluster)?;
        directories::confirm_format(logs, &image, config)?;
        Ok((Self { membership, image, log }, identity))
    }

    /// Registers this broker with the controller, and returns once the metadata image contains the registration.
    pub(super) async fn register(
        &mut self,
        config: &BrokerConfig,
        logs: &LogManager,
        identity: &Identity,
        listeners: &[Listener],
    ) -> Result<(), ServerError> {
        let online = || logs.partition_dirs().filter(|dir| dir.is_online());
        let mut epochs = online().map(|dir| dir.previous_broker_epoch().unwrap_or(-1));
        let first = epochs.next().filter(|first| epochs.all(|epoch| epoch == *first));
        // As in Kafka, a directory that is missing or new makes the shutdown count as unclean.
        let previous_broker_epoch =
            first.filter(|_| logs.partition_dirs().all(|dir| dir.is_online())).unwrap_or(-1);
        directories::settle(logs, &self.image, identity, config)?;
        let is_advertised =
            |it: &&Listener| config.listeners().advertised.iter().any(|other| other.name == it.name);
        let registration = Registration {
            config: config.clone(),
            cluster_id: identity.cluster_id.clone(),
            listeners: listeners.iter().filter(is_advertised).cloned().collect(),
            dirs: online().cloned().collect(),
            previous_broker_epoch,
        };
        begin_wait("registering with the controller", config);
        let member = Arc::clone(&self.membership);
        member.spawn("weir-heartbeat", move |member| registration.run(member)).map_err(no_thread)?;
        // Drop the old metadata image, or it would keep a copy of all metadata that changes meanwhile.
        self.image = MetadataImage::empty();
        // Find the registration by its broker epoch. That epoch is not always the registration record's offset, because a
        // dynamic quorum may put a control record there.
        let is_registered = |image: &MetadataImage| {
            let registered = image.cluster().broker(config.node_id());
            registered.is_some_and(|it| (0..=it.broker_epoch).contains(&member.broker_epoch()))
        };
        self.image =
            member.wait_for(|it| is_registered(&it.image)).await.map_err(ServerError::Cluster)?.image;
        member.check_registration(&self.image).map_err(ServerError::Cluster)?;
        member.set_published(&self.image);
        Ok(())
    }

    /// Starts the thread that applies metadata changes to `broker`. Changes that arrive while it is busy, such as when it
    /// opens logs, are applied together afterwards.
    pub(super) fn publish(self, broker: &Arc<Broker>) -> Result<Membership, ServerError> {
        let Self { membership, image: mut old, .. } = self;
        let (broker, runtime) = (Arc::clone(broker), tokio::runtime::Handle::current());
        let publish = move |member: &Member| loop {
            let next = member
                .wait_for(|it| it.phase == Phase::Stopped || it.image.last_offset() > old.last_offset());
            let status = runtime.block_on(next)?;
            if status.phase == Phase::Stopped {
                return Ok(());
            }
            match member.check_registration(&status.image) {
                // A new incarnation of this broker may register as soon as the controlled shutdown is complete.
                Err(_) if member.is_shutting_down() => return Ok(()),
                checked => checked?,
            }
            let _context = runtime.enter();
            super::changes::log(&broker.follow(&old, &status.image), &old, &status.image, None);
            old = status.image;
            member.set_published(&old);
        };
        membership.spawn("weir-publisher", publish).map_err(no_thread)?;
        Ok(membership)
    }
}

/// Checks that the log directories have the cluster's id, or formats them with that id.
fn identify(
    config: &BrokerConfig,
    logs: &LogManager,
    reported: &Result<String, String>,
) -> Result<Identity, ServerError> {
    let is_unformatted = || logs.dirs().iter().all(|dir| matches!(dir.meta_properties(), Ok(None)));
    match (reported, config.get(keys::CLUSTER_ID)) {
        (Ok(reported), Some(configured)) if *reported != configured => Err(ServerError::Identity(format!(
            "the property cluster.id names cluster {configured}, but the controllers belong to cluster {}",
            reported.escape_debug()
        ))),
        (Ok(reported), _) => {
            directories::identify_as(logs, config, Some((reported, "the controllers belong to")))
        }
        (Err(reason), None) if is_unformatted() => Err(ServerError::Identity(format!(
            "the log directories are not formatted, and the controllers do not report the cluster id \
             ({reason}): set cluster.id, or format them with kafka-storage.sh"
        ))),
        (Err(_), _) => directories::identify(logs, config),
    }
}

/// Waits until the metadata has caught up. There is no limit while the controllers respond; otherwise the limit is
/// `initial.broker.registration.timeout.ms`.
async fn wait_until_caught_up(member: &Member, config: &BrokerConfig) -> Result<MetadataImage, ServerError> {
    let limit = member::millis(config, keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
    let mut last_fetch = None;
    begin_wait("waiting for the controller quorum's metadata", config);
    loop {
        let fetched = member.wait_for(move |it| it.has_caught_up || it.last_fetch != last_fetch);
        let Ok(status) = tokio::time::timeout(limit, fetched).await else {
            return Err(ServerError::Cluster(format!(
                "cannot fetch the metadata log within {}={} ({}). Check that a majority of the controllers is running",
                keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS.name,
                limit.as_millis(),
                member.status().fetch_error.as_deref().unwrap_or("no response"),
            )));
        };
        let status = status.map_err(ServerError::Cluster)?;
        if status.has_caught_up {
            tracing::info!(offset = status.image.last_offset(), "caught up with the cluster's metadata");
            return Ok(status.image);
        }
        progress::advance(format_args!(
            "fetching the metadata log: at offset {}",
            status.image.last_offset()
        ));
        last_fetch = status.last_fetch;
    }
}

/// Asks the controller to unfence this broker, and waits until the published metadata shows it as unfenced.
pub(super) async fn unfence(broker: &Broker, member: &Member) -> Result<(), ServerError> {
    progress::begin("waiting for the controller to unfence this broker");
    member.enter(Phase::Running);
    member.wait_for(|_| !member.is_fenced(&broker.image())).await.map(drop).map_err(ServerError::Cluster)
}

/// Stops the server when this broker can no longer stay in the cluster.
pub(super) async fn watch(broker: Arc<Broker>, member: Arc<Member>) {
    if member.wait_for(|_| false).await.is_err() {
        broker.lifecycle.failure.note(PART);
    }
}
