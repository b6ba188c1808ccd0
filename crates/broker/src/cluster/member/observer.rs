//! Follows the controllers' metadata log as a KRaft observer (KIP-595, KIP-630). It also tells the broker's connection to
//! the controller which node leads the quorum.
//!
//! A snapshot that a JVM broker or an earlier release of weir left there may hold wrong partition epochs, so the broker
//! fetches the metadata again at startup. It recognizes its own snapshots by a tagged field in their header, which Kafka
//! ignores.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::messages::{
    ErrorCode, FetchPartition, FetchRequest, FetchRequestReplicaState, FetchSnapshotRequest,
    FetchSnapshotRequestPartitionSnapshot, FetchSnapshotRequestSnapshotId, FetchSnapshotRequestTopicSnapshot,
    FetchTopic,
};
use weir_storage::{Log, LogDir, LogShared};

use super::discovery::{self, Discovery};
use super::fetch::{self, FetchError, LogDestination};
use super::replica_id::ReplicaId;
use super::{Member, OwnRuntime, Phase, millis};
use crate::cluster::charge::ImageCharge;
use crate::cluster::quorum::{
    MetadataLogError, ObservedLog, OpenOptions, SnapshotId, SnapshotPolicy, TOPIC, TOPIC_ID,
};
use crate::net::peer::{Dialer, Endpoint, PeerConnection, PeerError};
use crate::plan::Memory;
use crate::runtime::now_ms;

const MAX_WAIT: Duration = Duration::from_millis(500);
const FETCH_BYTES: i32 = 8 << 20;
/// The size of one downloaded piece of a metadata snapshot. It is decoded in memory, within the memory reserved for requests
/// to the controller.
const SNAPSHOT_PIECE_BYTES: i32 = 64 * 1024;
const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// A broker that cannot apply metadata for this long shuts down: it would act on stale leaderships.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(30);
const LOG_EVERY: Duration = Duration::from_secs(30);

/// Why an attempt to fetch the metadata log from the controllers made no progress.
enum Interruption {
    /// The failure is temporary: the next fetch of the metadata log may succeed.
    Retry(String),
    Fatal(String),
    Stopped,
}

impl From<PeerError> for Interruption {
    fn from(error: PeerError) -> Self {
        Self::Retry(error.to_string())
    }
}

impl From<MetadataLogError> for Interruption {
    fn from(error: MetadataLogError) -> Self {
        Self::Fatal(error.to_string())
    }
}

pub(crate) struct Observer {
    log: ObservedLog,
    charge: ImageCharge,
    discovery: Discovery,
    replica_id: ReplicaId,
    dialer: Dialer,
    connection: Option<PeerConnection>,
    config: BrokerConfig,
    cluster_id: String,
    buffer: Vec<u8>,
    high_watermark: i64,
    /// The quorum leader's id and epoch in the `quorum-state` file, once this process has written that file.
    stored_leader: Option<(i32, i32)>,
    /// The number of consecutive metadata fetches without a response from a quorum leader.
    failures: u32,
    last_snapshot: Instant,
}

impl Observer {
    /// Opens this broker's local copy of the metadata log.
    pub(crate) fn open(
        member: &Arc<Member>,
        config: &BrokerConfig,
        cluster_id: &str,
        (shared, dir): (Arc<LogShared>, Arc<LogDir>),
        options: &OpenOptions,
        memory: &Memory,
    ) -> Result<Self, MetadataLogError> {
        let waiting = Arc::clone(member);
        let mut charge = ImageCharge::new(&memory.metadata, &memory.controller, move |waited| {
            // Do not wait for metadata memory during startup, because nothing else holds memory yet that it would release.
            matches!(waiting.phase(), Phase::Running | Phase::ControlledShutdown) && waited < MEMORY_TIMEOUT
        });
        let log = ObservedLog::open(shared, dir, options, config.is_combined_node(), &mut charge)?;
        charge.cover(log.image()).map_err(MetadataLogError::Memory)?;
        Ok(Self {
            discovery: Discovery::new(discovery::configured(config), log.stored_epoch()),
            replica_id: if config.is_combined_node() {
                ReplicaId::anonymous()
            } else {
                ReplicaId::new(config.node_id())
            },
            log,
            charge,
            dialer: member.link.dialer().named("metadata").counting(&member.channel_metrics),
            connection: None,
            config: config.clone(),
            cluster_id: cluster_id.to_owned(),
            buffer: vec![0; fetch::BUFFER_BYTES],
            high_watermark: -1,
            stored_leader: None,
            failures: 0,
            last_snapshot: Instant::now(),
        })
    }

    pub(crate) fn log(&self) -> &Arc<Log> {
        self.log.log()
    }

    /// Follows the metadata log until the broker stops or the log cannot be followed any further. Until the broker has
    /// caught up, it also contacts the controllers in `stored_voters`, because the records that name them may not be applied
    /// yet.
    pub(crate) fn run(mut self, member: &Member, mut stored_voters: Vec<Endpoint>) -> Result<(), String> {
        let runtime = OwnRuntime::new()?;
        let fetch_timeout = millis(&self.config, keys::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS);
        let first_backoff = millis(&self.config, keys::CONTROLLER_QUORUM_RETRY_BACKOFF_MS);
        let (mut last_success, mut logged) = (Instant::now(), None::<Instant>);
        loop {
            let voters = self.log.voters(self.dialer.listener_name());
            let voters =
                voters.map(|(node_id, host, port)| Endpoint { node_id, host: host.to_owned(), port });
            if member.status.borrow().has_caught_up {
                stored_voters.clear();
            }
            self.discovery.set_voters(stored_voters.iter().cloned().chain(voters).collect());
            let target = self.discovery.target();
            // The metadata log may use the disk's reserved space, because the fixes for a full disk, such as a lower
            // retention, arrive as metadata changes.
            let reserve = self.log().log_dir().use_reserve();
            let outcome = self.round(member, &runtime, &target);
            drop(reserve);
            self.charge.release_buffers();
            let reason = match outcome {
                Ok(true) => {
                    (self.failures, last_success, logged) = (0, Instant::now(), None);
                    continue;
                }
                Ok(false) => continue,
                Err(Interruption::Retry(reason)) => format!("{target}: {reason}"),
                Err(Interruption::Fatal(reason)) => {
                    // Check the metadata log's directory first: if it has failed, that is the cause to report, and the
                    // refused write is only its effect.
                    member.check_metadata_dir(self.log().log_dir());
                    return Err(reason);
                }
                Err(Interruption::Stopped) => return Ok(()),
            };
            self.failures = self.failures.saturating_add(1);
            let is_lost = last_success.elapsed() >= fetch_timeout;
            if is_lost {
                member.link.set_leader(None);
                if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
                    tracing::warn!("looking for the active controller; {reason}");
                    logged = Some(Instant::now());
                }
            }
            member.status.send_modify(|status| {
                status.leader_id = status.leader_id.filter(|_| !is_lost);
                status.fetch_error = Some(reason);
            });
            let backoff = first_backoff.saturating_mul(self.failures).min(MAX_BACKOFF.max(first_backoff));
            if member.run_until_stopped(&runtime, async { tokio::time::sleep(backoff).await }).is_none() {
                return Ok(());
            }
        }
    }

    /// Fetches the metadata log once. Returns whether the quorum leader responded; false after a newer epoch was learned.
    fn round(
        &mut self,
        member: &Member,
        runtime: &OwnRuntime,
        target: &Endpoint,
    ) -> Result<bool, Interruption> {
        self.discovery.reject();
        let timeout = MAX_WAIT + self.request_timeout();
        let fetch_offset = self.log.end().0;
        let fetch = async { tokio::time::timeout(timeout, self.fetch(member, target)).await };
        let response = match member.run_until_stopped(runtime, fetch).ok_or(Interruption::Stopped)? {
            Ok(Ok(response)) => response,
            Ok(Err(FetchError::Storage(error))) => return Err(MetadataLogError::from(error).into()),
            Ok(Err(FetchError::Peer(error))) => return Err(error.into()),
            Err(_) => return Err(PeerError::Timeout(timeout).into()),
        };
        member.fetched_records.inc_by((self.log.end().0 - fetch_offset).max(0) as u64);
        self.check(response.error, target)?;
        let (partition, tags) =
            response.partition.ok_or_else(|| Interruption::Retry("an empty response".to_owned()))?;
        let (leader_id, epoch) = tags.current_leader.unwrap_or((-1, -1));
        if partition.error != ErrorCode::NONE {
            let advertised = response.leader_endpoint.and_then(|(host, port)| {
                Some(Endpoint { node_id: leader_id, host, port: port.try_into().ok()? })
            });
            if self.discovery.on_leader_reported(leader_id, epoch, advertised) {
                return Ok(false);
            }
            let (code, known) = (partition.error, self.discovery.epoch());
            let reason =
                format!("{code:?} for epoch {known}; it reports leader {leader_id} in epoch {epoch}");
            return Err(Interruption::Retry(reason));
        }
        self.follow_leader(member, Endpoint { node_id: leader_id, ..target.clone() })?;
        if member.has_published(self.log.image().last_offset()) {
            self.log.settle(&mut self.charge);
        }
        let mut has_caught_up = false;
        if let Some((epoch @ 0.., end_offset)) = tags.diverging_epoch {
            tracing::info!(offset = end_offset, "truncating uncommitted metadata");
            self.log.truncate(epoch, end_offset, now_ms())?;
        } else if let Some((end_offset @ 0.., epoch)) = tags.snapshot_id {
            self.load_snapshot(member, runtime, SnapshotId { end_offset, epoch })?;
        } else {
            self.high_watermark = self.high_watermark.max(partition.high_watermark);
            // Only a fetch response that names neither a divergence nor a snapshot confirms that the local metadata log
            // matches the quorum leader's.
            let removed = |offset, id| member.note_removed_topic(offset, id);
            self.log.apply(partition.high_watermark, &mut self.charge, removed)?;
            has_caught_up = self.log.catch_up(partition.high_watermark, &mut self.charge, now_ms())?;
        }
        let image = self.log.image();
        has_caught_up &= image.features().metadata_version() > 0;
        member.status.send_modify(|status| {
            status.image = image.clone();
            status.kraft_version = self.log.kraft_version();
            status.has_caught_up |= has_caught_up;
            (status.leader_id, status.leader_epoch) = (Some(leader_id), self.discovery.epoch());
            status.high_watermark = self.high_watermark;
            (status.last_fetch, status.fetch_error) = (Some(Instant::now()), None);
        });
        if SnapshotPolicy::of(&self.config).is_due(self.log.bytes_since_snapshot(), self.last_snapshot)
            && !self.log().log_dir().is_nearly_full()
        {
            self.log.snapshot(&mut self.charge, now_ms())?;
            self.last_snapshot = Instant::now();
        }
        member.run_until_stopped(runtime, self.learn_voters()).ok_or(Interruption::Stopped)?;
        Ok(true)
    }

    /// Asks the quorum leader, which has just responded to a fetch, for the list of voters if that is due.
    async fn learn_voters(&mut self) {
        let (epoch, now) = (self.discovery.epoch(), Instant::now());
        let Some(request) = self.replica_id.request(epoch, now) else { return };
        let Some(mut connection) = self.connection.take() else { return };
        match connection.call(&request, self.request_timeout()).await {
            Ok(response) => {
                self.replica_id.on_quorum_described(epoch, &response);
                self.connection = Some(connection);
            }
            Err(error) => tracing::debug!("cannot describe the quorum: {error}"),
        }
    }

    /// The timeout of a metadata fetch. It grows with consecutive failures, so that a slow controller is eventually reached.
    fn request_timeout(&self) -> Duration {
        millis(&self.config, keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS) * (1 + self.failures / 8).min(4)
    }

    /// The connection to the controller is reused only if a whole response was read from it.
    async fn fetch(&mut self, member: &Member, target: &Endpoint) -> Result<fetch::Response, FetchError> {
        let is_target = |it: &Endpoint| (&it.host, it.port) == (&target.host, target.port);
        let mut connection = match self.connection.take().filter(|it| is_target(it.endpoint())) {
            Some(connection) => connection,
            None => self.dialer.connect(target).await?,
        };
        let version = connection.version::<FetchRequest>()?;
        if version < fetch::MIN_VERSION {
            return Err(PeerError::Protocol("it is older than Kafka 3.9".to_owned()).into());
        }
        let (fetch_offset, last_fetched_epoch) = self.log.end();
        let mut partition = FetchPartition {
            current_leader_epoch: self.discovery.epoch(),
            fetch_offset,
            last_fetched_epoch,
            partition_max_bytes: FETCH_BYTES,
            replica_directory_id: self.log().log_dir().id().unwrap_or_default(),
            ..FetchPartition::default()
        };
        if version >= 18 {
            partition.high_watermark = self.high_watermark;
        }
        let request = FetchRequest {
            cluster_id: Some(self.cluster_id.clone()),
            replica_state: FetchRequestReplicaState {
                replica_id: self.replica_id.in_epoch(self.discovery.epoch()),
                ..Default::default()
            },
            // Before Fetch v18, the quorum leader does not know that this observer is waiting for the high watermark.
            max_wait_ms: if self.high_watermark < 0 && version < 18 {
                50
            } else {
                MAX_WAIT.as_millis() as i32
            },
            max_bytes: FETCH_BYTES,
            topics: vec![FetchTopic {
                topic_id: TOPIC_ID,
                partitions: vec![partition],
                ..Default::default()
            }],
            ..FetchRequest::default()
        };
        let mut frame = connection.stream(&request, version).await?;
        let (mut log, epoch) = (LogDestination::new(member, self.log.log()), self.discovery.epoch());
        let response = fetch::read_response(&mut frame, version, &mut log, epoch, &mut self.buffer).await?;
        self.connection = Some(connection);
        Ok(response)
    }

    /// Checks the error code of a whole response.
    fn check(&self, code: ErrorCode, target: &Endpoint) -> Result<(), Interruption> {
        match code {
            ErrorCode::NONE => Ok(()),
            // A wrong cluster id is fatal only before a quorum leader is stored. Later, one address may have passed to
            // another cluster's controller while the others are still this cluster's.
            ErrorCode::INCONSISTENT_CLUSTER_ID if self.stored_leader.is_none() => {
                Err(Interruption::Fatal(format!(
                    "the controller ({target}) is not in cluster {}, to which the log directories belong; \
                     check controller.quorum.voters or controller.quorum.bootstrap.servers, and log.dirs",
                    self.cluster_id
                )))
            }
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Err(Interruption::Retry(
                "CLUSTER_AUTHORIZATION_FAILED: this broker's principal needs ClusterAction on the cluster"
                    .to_owned(),
            )),
            code => Err(Interruption::Retry(format!("{code:?}"))),
        }
    }

    fn follow_leader(&mut self, member: &Member, leader: Endpoint) -> Result<(), MetadataLogError> {
        let (leader_id, epoch) = (leader.node_id, self.discovery.epoch());
        member.link.set_leader(Some(leader.clone()));
        if self.stored_leader != Some((leader_id, epoch)) {
            tracing::info!(epoch, "the active controller is {leader}");
            self.log.store_leader(leader_id, epoch, &self.discovery.static_voter_ids())?;
            self.stored_leader = Some((leader_id, epoch));
        }
        self.discovery.confirm(leader);
        Ok(())
    }

    fn load_snapshot(
        &mut self,
        member: &Member,
        runtime: &OwnRuntime,
        id: SnapshotId,
    ) -> Result<(), Interruption> {
        if id.end_offset < self.log.applied_end() {
            return Err(self.log.diverged(id.end_offset).into());
        }
        let mut connection = self.connection.take().ok_or(PeerError::NoController)?;
        let mut interruption = None;
        let stored = self.log.download(id, |out| {
            let mut position = 0;
            loop {
                let piece = self.fetch_piece(&mut connection, id, position, out);
                match member.run_until_stopped(runtime, piece).unwrap_or(Err(Interruption::Stopped)) {
                    Ok(Some(next)) => position = next,
                    Ok(None) => return Ok(()),
                    Err(reason) => {
                        interruption = Some(reason);
                        return Err(io::ErrorKind::ConnectionAborted.into());
                    }
                }
                member.status.send_modify(|status| status.last_fetch = Some(Instant::now()));
            }
        });
        stored.map_err(|error| interruption.unwrap_or_else(|| self.log.io_error(error).into()))?;
        self.connection = Some(connection);
        member.fetched_snapshot_offset.store(id.end_offset, Ordering::Release);
        self.log.install(id, &mut self.charge, now_ms())?;
        self.last_snapshot = Instant::now();
        tracing::info!(
            end_offset = id.end_offset,
            epoch = id.epoch,
            "loaded a metadata snapshot from the controller"
        );
        Ok(())
    }

    /// Downloads the piece of a metadata snapshot at `position` to `out`. Returns the next position, or `None` after the
    /// last piece.
    async fn fetch_piece(
        &self,
        connection: &mut PeerConnection,
        SnapshotId { end_offset, epoch }: SnapshotId,
        position: i64,
        out: &mut dyn io::Write,
    ) -> Result<Option<i64>, Interruption> {
        let partition = FetchSnapshotRequestPartitionSnapshot {
            current_leader_epoch: self.discovery.epoch(),
            snapshot_id: FetchSnapshotRequestSnapshotId { end_offset, epoch, ..Default::default() },
            position,
            replica_directory_id: self.log().log_dir().id().unwrap_or_default(),
            ..Default::default()
        };
        let topic = FetchSnapshotRequestTopicSnapshot {
            name: TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = FetchSnapshotRequest {
            cluster_id: Some(self.cluster_id.clone()),
            replica_id: self.replica_id.in_epoch(self.discovery.epoch()),
            max_bytes: SNAPSHOT_PIECE_BYTES,
            topics: vec![topic],
            ..Default::default()
        };
        let response = connection.call(&request, self.request_timeout()).await?;
        self.check(response.error_code, connection.endpoint())?;
        let piece = response.topics.first().and_then(|topic| topic.partitions.first());
        let piece = piece.ok_or_else(|| Interruption::Retry("an empty FetchSnapshot response".to_owned()))?;
        // An error ends the snapshot download. The next metadata fetch learns of a new leader or a newer snapshot.
        self.check(piece.error_code, connection.endpoint())?;
        let next = position + piece.unaligned_records.len() as i64;
        if piece.position != position || next == position || next > piece.size {
            let (at, size) = (piece.position, piece.size);
            let reason = format!(
                "expected snapshot bytes {position} to {next} of {size}, but the response is for position \
                 {at}"
            );
            return Err(Interruption::Retry(reason));
        }
        out.write_all(&piece.unaligned_records).map_err(|error| self.log.io_error(error))?;
        Ok((next < piece.size).then_some(next))
    }
}
