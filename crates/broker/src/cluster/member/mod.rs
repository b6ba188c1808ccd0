//! A broker's membership in a cluster with Kafka's KRaft controllers (`process.roles=broker`).
//!
//! The metadata observer and the broker's heartbeats each have a thread and a runtime of their own, so that neither client
//! load nor the opening of logs delays them. They communicate with the metadata publisher and the server only through
//! [`Member`]'s state.
//!
//! At startup the broker checks the cluster's id and features, catches up with the metadata log, registers, opens its logs
//! and asks to be unfenced.

mod discovery;
mod features;
mod fetch;
mod heartbeat;
mod observer;
mod probe;
mod replica_id;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Key, keys};
use weir_protocol::wire::Uuid;
use weir_storage::LogDir;

pub(crate) use self::features::{check_features, supported_features};
pub(crate) use self::fetch::fuzz as fuzz_fetch_response;
pub(crate) use self::heartbeat::Registration;
pub(crate) use self::observer::Observer;
pub(crate) use self::probe::probe;
use super::forwarder::Forwarder;
use super::link::ControllerLink;
use crate::net::peer::{Dialer, Endpoint, Peers};
use crate::plan::Memory;
use crate::telemetry::quorum::ChannelMetrics;
use crate::telemetry::rate::Rate;

/// The most deleted topics that are remembered until their deletion is published. The log directories of older ones are set
/// aside at the next startup.
const MAX_REMOVED_TOPICS: usize = 2048;
/// How long the controller may take to move this broker's leaderships.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

/// The lifecycle state that this broker asks the controller for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The broker stays fenced while it catches up and opens its logs.
    #[default]
    Starting,
    Running,
    ControlledShutdown,
    /// The threads that maintain this broker's cluster membership must exit.
    Stopped,
}

/// The state of this broker's cluster membership, shared by the threads that maintain the membership.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub(crate) phase: Phase,
    /// The newest committed metadata, which may not be published yet.
    pub(crate) image: MetadataImage,
    /// Whether this broker's metadata has caught up with the active controller's high watermark at least once.
    pub(crate) has_caught_up: bool,
    kraft_version: i16,
    pub(crate) leader_id: Option<i32>,
    pub(crate) leader_epoch: i32,
    pub(crate) high_watermark: i64,
    pub(crate) last_fetch: Option<Instant>,
    pub(crate) last_heartbeat: Option<Instant>,
    /// Why the last metadata fetch failed, if it did.
    pub(crate) fetch_error: Option<String>,
    /// Why the last heartbeat failed, if it did.
    pub(crate) heartbeat_error: Option<String>,
    /// Whether the controller has moved this broker's partition leaderships to other brokers.
    may_shut_down: bool,
    has_lost_registration: bool,
    /// Why this broker cannot stay in the cluster.
    pub(crate) failure: Option<String>,
}

/// This broker as a member of its cluster.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) link: ControllerLink,
    pub(crate) peers: Peers,
    pub(crate) forwarder: Arc<Forwarder>,
    /// The metrics of the metadata observer's traffic with the controllers.
    pub(crate) channel_metrics: Arc<ChannelMetrics>,
    /// The rate of metadata records that the observer fetches.
    pub(crate) fetched_records: Rate,
    node_id: i32,
    session_timeout: Duration,
    status: watch::Sender<Status>,
    broker_epoch: AtomicI64,
    is_shutting_down: AtomicBool,
    is_writing_metadata: AtomicBool,
    /// The last offset of the metadata image that the server uses; `i64::MAX` before it uses any.
    published_offset: AtomicI64,
    /// The offset of each RemoveTopicRecord that is not published yet, and its topic.
    removed_topics: Mutex<VecDeque<(i64, Uuid)>>,
    /// The end offset of the last snapshot that was fetched from a controller.
    fetched_snapshot_offset: AtomicI64,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Member {
    pub(crate) fn new(
        config: &BrokerConfig,
        link: ControllerLink,
        peers: Peers,
        memory: &Memory,
    ) -> Arc<Self> {
        Arc::new(Self {
            forwarder: Forwarder::new(config, &link, memory),
            link,
            peers,
            channel_metrics: Arc::default(),
            fetched_records: Rate::default(),
            node_id: config.node_id(),
            session_timeout: millis(config, keys::BROKER_SESSION_TIMEOUT_MS),
            status: watch::Sender::default(),
            broker_epoch: AtomicI64::new(-1),
            is_shutting_down: AtomicBool::new(false),
            is_writing_metadata: AtomicBool::new(false),
            published_offset: AtomicI64::new(i64::MAX),
            removed_topics: Mutex::default(),
            fetched_snapshot_offset: AtomicI64::new(0),
            threads: Mutex::default(),
        })
    }

    /// The broker epoch, or -1 before the registration. It never changes afterwards: a broker that loses its registration
    /// exits.
    pub(crate) fn broker_epoch(&self) -> i64 {
        self.broker_epoch.load(Ordering::Acquire)
    }

    /// Whether this broker has begun its controlled shutdown.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Acquire)
    }

    /// Whether fetched metadata is being written to the local log. The status changes after that fetch.
    pub(crate) fn is_writing_metadata(&self) -> bool {
        self.is_writing_metadata.load(Ordering::Acquire)
    }

    fn write_metadata<T>(&self, write: impl FnOnce() -> T) -> T {
        self.is_writing_metadata.store(true, Ordering::Release);
        let written = write();
        self.is_writing_metadata.store(false, Ordering::Release);
        written
    }

    pub(crate) fn kraft_version(&self) -> i16 {
        self.status.borrow().kraft_version
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Whether the metadata `image` shows this broker's current registration as fenced, or does not contain it.
    pub(crate) fn is_fenced(&self, image: &MetadataImage) -> bool {
        image
            .cluster()
            .broker(self.node_id)
            .is_none_or(|it| it.fenced || it.broker_epoch != self.broker_epoch())
    }

    /// Refuses a metadata image in which another process has registered this broker's id, because its partition leaderships
    /// belong to that process.
    pub(crate) fn check_registration(&self, image: &MetadataImage) -> Result<(), String> {
        match image.cluster().broker(self.node_id) {
            Some(registered) if registered.broker_epoch == self.broker_epoch() => Ok(()),
            _ => Err(self.lose_registration()),
        }
    }

    /// Records that this broker has lost its registration, and returns the error message.
    fn lose_registration(&self) -> String {
        self.status.send_modify(|status| status.has_lost_registration = true);
        format!(
            "the controller no longer knows broker {} with epoch {}: another process has registered with this node.id, or \
             the broker was unregistered",
            self.node_id,
            self.broker_epoch()
        )
    }

    /// Returns the reason why the controller counts as unreachable, if heartbeats or metadata fetches have not succeeded for
    /// a whole session timeout.
    pub(crate) fn lost_controller(&self) -> Option<String> {
        let status = self.status.borrow();
        [
            ("heartbeat", status.last_heartbeat, &status.heartbeat_error),
            ("metadata fetch", status.last_fetch, &status.fetch_error),
        ]
        .into_iter()
        .find_map(|(what, last, error)| {
            let silence = last?.elapsed();
            let reason = error.as_deref().unwrap_or("no response");
            (silence > self.session_timeout)
                .then(|| format!("no {what} has succeeded for {} ms: {reason}", silence.as_millis()))
        })
    }

    /// Waits until `condition` holds, or returns why the membership has failed.
    pub(crate) async fn wait_for(
        &self,
        mut condition: impl FnMut(&Status) -> bool,
    ) -> Result<Status, String> {
        let mut changes = self.status.subscribe();
        let seen = changes.wait_for(|it| it.failure.is_some() || condition(it)).await.map(|it| it.clone());
        let status = seen.map_err(|error| error.to_string())?;
        status.failure.clone().map_or(Ok(status), Err)
    }

    /// Records the metadata image that this broker uses from now on. Broker heartbeats report its offset.
    pub(crate) fn set_published(&self, image: &MetadataImage) {
        self.published_offset.store(image.last_offset(), Ordering::Release);
        self.status.send_modify(|_| {});
    }

    /// Whether this broker uses a metadata image at `offset` or later.
    pub(crate) fn has_published(&self, offset: i64) -> bool {
        self.published_offset.load(Ordering::Acquire) >= offset
    }

    /// Takes the ids of the topics that metadata records up to `image` deleted; each is returned only once. A topic that is
    /// merely absent from a snapshot is not among them.
    pub(crate) fn take_removed_topics(&self, image: &MetadataImage) -> HashSet<Uuid> {
        let mut removed = self.removed_topics.lock();
        let count = removed.partition_point(|(offset, _)| *offset <= image.last_offset());
        removed.drain(..count).map(|(_, id)| id).collect()
    }

    fn note_removed_topic(&self, offset: i64, id: Uuid) {
        let mut removed = self.removed_topics.lock();
        if removed.len() == MAX_REMOVED_TOPICS {
            removed.pop_front();
        }
        removed.push_back((offset, id));
    }

    /// Whether this broker has loaded a metadata snapshot that skipped records after `image`.
    pub(crate) fn has_skipped_records_after(&self, image: &MetadataImage) -> bool {
        self.fetched_snapshot_offset.load(Ordering::Acquire) > image.last_offset() + 1
    }

    /// Updates [`Member::peers`] with each broker's endpoint on the inter-broker listener, from the metadata `image`.
    pub(crate) fn follow_brokers(&self, image: &MetadataImage) {
        let listener = self.peers.dialer().listener_name();
        self.peers.set_endpoints(image.cluster().brokers().values().filter_map(|broker| {
            let found = broker.end_points.iter().find(|it| it.name.eq_ignore_ascii_case(listener))?;
            Some(Endpoint { node_id: broker.broker_id, host: found.host.clone(), port: found.port })
        }));
    }

    /// The dialers for other brokers and for the controllers.
    pub(crate) fn dialers(&self) -> [&Dialer; 2] {
        [self.peers.dialer(), self.link.dialer()]
    }

    /// Moves this broker to the lifecycle phase `phase`, unless it is already in a later phase.
    pub(crate) fn enter(&self, phase: Phase) {
        self.is_shutting_down.fetch_or(phase >= Phase::ControlledShutdown, Ordering::AcqRel);
        self.status.send_modify(|status| status.phase = status.phase.max(phase));
    }

    /// Shuts the server down because its cluster membership has failed. Only the first reason is kept.
    pub(crate) fn fail(&self, reason: String) {
        self.status.send_modify(|status| {
            status.failure.get_or_insert(reason);
        });
    }

    /// Ends the server if `dir`, which holds the metadata log, is offline.
    pub(crate) fn check_metadata_dir(&self, dir: &LogDir) {
        if let Some(reason) = dir.offline_reason() {
            let path = dir.path().display();
            let remedy = match dir.is_nearly_full() {
                true => "its disk is full, so restart the broker, then delete a topic or lower its retention",
                false => "repair or replace it",
            };
            self.fail(format!(
                "the log directory of the metadata log has failed, {path}: {reason}; {remedy}"
            ));
        }
    }

    /// Asks the controller to move this broker's leaderships, and waits for that while the controller responds.
    pub(crate) async fn hand_over(&self) {
        self.enter(Phase::ControlledShutdown);
        let (began, mut changes) = (Instant::now(), self.status.subscribe());
        let reason = loop {
            let decided = async {
                let status = changes.wait_for(|it| it.may_shut_down || it.has_lost_registration).await;
                status.is_ok_and(|status| status.may_shut_down)
            };
            match tokio::time::timeout(Duration::from_millis(100), decided).await {
                Ok(true) => {
                    let milliseconds = began.elapsed().as_millis() as u64;
                    return tracing::info!(milliseconds, "controlled shutdown is complete");
                }
                Ok(false) => return,
                Err(_) => {}
            }
            if self.status.borrow().last_heartbeat.is_none_or(|last| last.elapsed() > self.session_timeout) {
                break "the controller is not responding";
            } else if began.elapsed() > CONTROLLED_SHUTDOWN_TIMEOUT {
                break "the controller did not confirm it in time";
            }
        };
        tracing::warn!("shutting down without a controlled shutdown: {reason}");
    }

    /// Runs `work` on a new thread; `work` must return once the cluster membership reaches [`Phase::Stopped`]. An earlier
    /// error, or a panic, fails this broker's membership.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: &'static str,
        work: impl FnOnce(&Member) -> Result<(), String> + Send + 'static,
    ) -> std::io::Result<()> {
        let member = Arc::clone(self);
        let thread =
            std::thread::Builder::new().name(name.to_owned()).spawn(
                move || match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&member))) {
                    Ok(Err(reason)) if member.phase() < Phase::Stopped => member.fail(reason),
                    Ok(_) => {}
                    Err(_) => member.fail(format!("thread {name} panicked; restart the broker")),
                },
            )?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Stops the threads that maintain cluster membership, and waits for them to exit.
    pub(crate) fn stop(&self) {
        self.enter(Phase::Stopped);
        for thread in std::mem::take(&mut *self.threads.lock()) {
            // Ignore the result of the join, because any panic of the thread was already caught.
            let _ = thread.join();
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.status.borrow().phase
    }

    /// Runs `work` on this thread. Returns `None` if the broker's cluster membership is stopped first.
    fn run_until_stopped<T>(&self, runtime: &Runtime, work: impl Future<Output = T>) -> Option<T> {
        let mut changes = self.status.subscribe();
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = changes.wait_for(|status| status.phase == Phase::Stopped) => None,
                done = work => Some(done),
            }
        })
    }
}

/// A Tokio runtime that belongs to one thread. Dropping it does not wait for a DNS lookup in progress.
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    fn new() -> Result<Self, String> {
        let built =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
        built.map(|runtime| Self(Some(runtime))).map_err(|error| format!("cannot start a runtime: {error}"))
    }
}

impl std::ops::Deref for OwnRuntime {
    type Target = Runtime;

    fn deref(&self) -> &Runtime {
        self.0.as_ref().expect("it is there until it is dropped")
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Reads a property that is given in milliseconds. The result is at least 1 ms.
pub(crate) fn millis(config: &BrokerConfig, key: Key<i32>) -> Duration {
    Duration::from_millis(config.get(key).max(1) as u64)
}
