//! An in-process Kafka cluster on loopback whose state and responses a test controls.
//!
//! ```ignore
//! let cluster = Cluster::start(3);
//! cluster.create_topic("t", 6);
//! cluster.append("t", 0, batch(Codec::Zstd, [b"a", b"b"]));
//! cluster.intercept_once(ApiKey::Fetch, |_| Action::Cut(100));
//! cluster.intercept_once(ApiKey::Heartbeat, |request| {
//!     request.edit(|response: &mut HeartbeatResponse| response.error_code = ErrorCode::NOT_COORDINATOR)
//! });
//! ```
//!
//! It runs on a thread of its own, so a test may block. A request without a default handler needs a hook.

#![allow(dead_code, reason = "not every control of the cluster has a test")]

mod fetch;
mod group;
mod hook;
mod log;
mod metadata;
mod produce;
mod server;

use std::collections::{BTreeMap, HashMap};
use std::net::{SocketAddr, TcpListener};
use std::ops::{Deref, RangeInclusive};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use weir_protocol::messages::{ApiKey, ErrorCode};
pub(crate) use weir_testkit::eventually as wait_until;

pub(crate) use self::group::Group;
#[allow(unused_imports, reason = "each test binary uses a part")]
pub(crate) use self::hook::{Action, Gate, Message, Request};
#[allow(unused_imports, reason = "each test binary uses a part")]
pub(crate) use self::log::{Partition, StoredRecord, TIMESTAMP_MS, batch, builder, reseal};

/// How long a test waits for something that must happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The running cluster. Dropping it stops the brokers, and fails the test if a handler or hook panicked.
pub(crate) struct Cluster {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// A handle through which test hooks and tasks access the scripted cluster.
#[derive(Clone)]
pub(crate) struct Handle(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    hooks: Mutex<Vec<hook::Hook>>,
    requests: Mutex<Vec<Request>>,
    /// Wakes long polls, and connections that may have to close.
    changed: watch::Sender<()>,
}

/// The state that all scripted brokers of a test cluster share. Node ids are indexes into `brokers`.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) brokers: Vec<Broker>,
    pub(crate) topics: BTreeMap<String, Vec<Partition>>,
    pub(crate) groups: HashMap<String, Group>,
    /// The id of the broker that coordinates all groups and transactions.
    pub(crate) coordinator: i32,
    /// The advertised versions by API key.
    pub(crate) versions: BTreeMap<i16, RangeInclusive<i16>>,
    /// The finalized feature levels, such as `transaction.version`.
    pub(crate) features: BTreeMap<String, i16>,
    /// Whether the fetch session cache is full, so that no session is created.
    pub(crate) refuses_sessions: bool,
    /// Whether a Fetch response has the records of only one partition, as from the remote store of Kafka 3.9.
    pub(crate) is_remote: bool,
    /// The size of the record data in all Fetch responses so far.
    pub(crate) fetched_bytes: usize,
    sessions: HashMap<(i32, i32), fetch::Session>,
    transactional_ids: HashMap<String, (i64, i16)>,
    last_id: i32,
}

pub(crate) struct Broker {
    pub(crate) address: SocketAddr,
    pub(crate) rack: Option<String>,
    /// The cluster id that this broker reports. A test changes it to make the broker claim another cluster.
    pub(crate) cluster_id: String,
    /// A broker that is down closes every connection and is absent from metadata. It keeps its port.
    pub(crate) is_down: bool,
    pub(crate) open_connections: usize,
    /// A counter that is incremented to close all of the broker's current connections.
    incarnation: u32,
}

impl Cluster {
    /// Starts brokers with the node ids `0..brokers`.
    pub(crate) fn start(brokers: usize) -> Self {
        let listeners: Vec<_> = (0..brokers).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let cluster_id = format!("scripted-{}", fastrand::u32(..));
        let broker = |listener: &TcpListener| Broker {
            address: listener.local_addr().unwrap(),
            rack: None,
            cluster_id: cluster_id.clone(),
            is_down: false,
            open_connections: 0,
            incarnation: 0,
        };
        let state = State {
            brokers: listeners.iter().map(broker).collect(),
            versions: metadata::default_versions(),
            ..State::default()
        };
        let handle = Handle(Arc::new(Shared {
            state: Mutex::new(state),
            hooks: Mutex::default(),
            requests: Mutex::default(),
            changed: watch::Sender::new(()),
        }));
        let (stop, stopped) = oneshot::channel();
        let cluster = handle.clone();
        let thread = std::thread::spawn(move || server::run(&cluster, listeners, stopped));
        Self { handle, stop: Some(stop), thread: Some(thread) }
    }

    pub(crate) fn handle(&self) -> Handle {
        self.handle.clone()
    }
}

impl Deref for Cluster {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.take();
        let result = self.thread.take().unwrap().join();
        self.clear_hooks();
        assert!(result.is_ok() || std::thread::panicking(), "the scripted cluster panicked");
    }
}

impl Handle {
    /// The value for `bootstrap.servers`.
    pub(crate) fn bootstrap(&self) -> String {
        let state = self.0.state.lock();
        state.brokers.iter().map(|broker| broker.address.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Lets a test read or change the scripted cluster's state, such as its brokers and topics.
    pub(crate) fn state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.0.state.lock());
        self.0.changed.send_replace(());
        result
    }

    /// Calls `change` to read or modify one partition of the scripted cluster.
    pub(crate) fn partition<T>(
        &self,
        topic: &str,
        index: i32,
        change: impl FnOnce(&mut Partition) -> T,
    ) -> T {
        self.state(|state| change(state.partition(topic, index).expect("no such partition")))
    }

    /// Runs `change` on the scripted cluster's group `id`, which is created if it does not exist.
    pub(crate) fn group<T>(&self, id: &str, change: impl FnOnce(&mut Group) -> T) -> T {
        self.state(|state| change(state.groups.entry(id.to_owned()).or_default()))
    }

    /// Creates a topic, or adds partitions to it. Partition `p` is led by broker `p % brokers`.
    pub(crate) fn create_topic(&self, name: &str, partitions: i32) {
        self.state(|state| {
            let brokers = state.brokers.len() as i32;
            let topic = state.topics.entry(name.to_owned()).or_default();
            topic.extend((topic.len() as i32..partitions).map(|index| Partition::new(index % brokers)));
        });
    }

    /// Appends a batch at the log's end with the leader's epoch, and returns its base offset.
    pub(crate) fn append(&self, topic: &str, index: i32, batch: impl Into<Arc<Vec<u8>>>) -> i64 {
        self.partition(topic, index, |partition| partition.append(batch))
    }

    /// Elects `leader`, or none for -1, in a new epoch.
    pub(crate) fn move_leader(&self, topic: &str, index: i32, leader: i32) {
        self.partition(topic, index, |partition| partition.elect(leader));
    }

    /// Closes a broker's connections.
    pub(crate) fn disconnect(&self, node: i32) {
        self.state(|state| state.brokers[node as usize].incarnation += 1);
    }

    /// Stops or restarts a broker. Its partitions keep their leader.
    pub(crate) fn set_down(&self, node: i32, is_down: bool) {
        self.state(|state| {
            state.brokers[node as usize].is_down = is_down;
            state.sessions.retain(|(owner, _), _| *owner != node);
        });
    }

    pub(crate) fn evict_fetch_sessions(&self) {
        self.state(|state| state.sessions.clear());
    }

    /// Sets the API versions that the brokers advertise to new connections.
    pub(crate) fn advertise(&self, key: ApiKey, versions: RangeInclusive<i16>) {
        self.state(|state| state.versions.insert(key.code(), versions));
    }

    /// Advertises the API versions of Kafka 2.1, the oldest release that the client supports.
    pub(crate) fn advertise_kafka_2_1(&self) {
        self.state(|state| state.versions = metadata::kafka_2_1_versions());
    }

    /// Returns the requests with the API key `key` that the test cluster has received, in order of arrival.
    pub(crate) fn requests(&self, key: ApiKey) -> Vec<Request> {
        self.0.requests.lock().iter().filter(|request| request.key == key).cloned().collect()
    }

    /// The number of requests of one API so far.
    pub(crate) fn count(&self, key: ApiKey) -> usize {
        self.0.requests.lock().iter().filter(|request| request.key == key).count()
    }

    /// Returns the requests of all APIs so far, and forgets them.
    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.0.requests.lock())
    }
}

impl State {
    pub(crate) fn partition(&mut self, topic: &str, index: i32) -> Option<&mut Partition> {
        self.topics.get_mut(topic)?.get_mut(usize::try_from(index).ok()?)
    }

    /// Returns the requested partition if the broker `node` is its leader in leader epoch `epoch`. An epoch of -1 is not
    /// checked.
    fn led_by(
        &mut self,
        node: i32,
        topic: &str,
        index: i32,
        epoch: i32,
    ) -> Result<&mut Partition, ErrorCode> {
        let partition = self.partition(topic, index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        partition.check(node, epoch, false)?;
        Ok(partition)
    }

    fn next_id(&mut self) -> i32 {
        self.last_id += 1;
        self.last_id
    }
}
