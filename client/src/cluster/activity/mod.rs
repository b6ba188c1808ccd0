//! Measures a client's connections and requests for the metrics of the Java binding. It records nothing until it is enabled.

mod series;

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_net::Transport;
use weir_protocol::messages::ApiKey;
use weir_rpc::{Address, Connection, Observer};

pub use self::series::Statistics;
use self::series::{Series, Window};
use crate::{Error, Result};

/// The most nodes that are measured separately. Any others count only for the whole client.
const MAX_NODES: usize = 1000;
/// The most topics that have their own metrics. A topic with no value in the metrics' time window is dropped when a new
/// topic needs its place.
const MAX_TOPICS: usize = 10_000;

/// An event or a quantity that the client measures for its metrics. Sizes are in bytes and times in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Measure {
    /// A connection to a broker was established.
    Connect,
    /// The end of a connection, or of an attempt to connect.
    Close,
    /// A new connection has completed its TLS handshake, its SASL login or both.
    Authentication,
    /// A new connection that TLS or SASL refused.
    FailedAuthentication,
    /// The time to renew a SASL session.
    Reauthentication,
    /// A SASL session that could not be renewed.
    FailedReauthentication,
    /// The size of a request that the client sent, in bytes.
    Request,
    /// The measurement is the size of a response.
    Response,
    /// The size of a request or a response.
    Transfer,
    /// The time for which a request's async task runs each time that it is woken.
    Io,
    /// The time for which a blocking call of the application sleeps before each wake-up.
    IoWait,
    /// The time until a Fetch response begins.
    Fetch,
    /// The measurement is the size of a Fetch response's records before decompression.
    FetchBytes,
    /// The number of records in a Fetch response.
    FetchRecords,
    /// The throttle time of a Fetch response.
    Throttle,
    /// A heartbeat request.
    HeartbeatSent,
    /// The time until the response to a heartbeat.
    Heartbeat,
    /// The time of a successful JoinGroup.
    Join,
    /// The time of a successful SyncGroup.
    Sync,
    /// The measurement is of an attempt to join the group that the coordinator refused, or that got no response.
    FailedRebalance,
    /// The time from sending an offset commit until its response arrives.
    Commit,
}

/// What a series of measurements is about: the whole client, one node or one topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Subject {
    /// The measurements are about the client as a whole.
    Client,
    /// A node, numbered as by Java's client: a broker by its id, a coordinator by `i32::MAX` minus its id, and the bootstrap
    /// servers from -1 down.
    Node(i32),
    /// The scope of the metrics for the topic with this name.
    Topic(Arc<str>),
}

/// Counts of the client's connections that neither side has closed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Connections {
    /// The number of established connections.
    pub open: usize,
    /// The number of established connections that have also negotiated API versions and logged in.
    pub ready: usize,
    /// The number of connections that use each TLS cipher suite and protocol, under Java's names.
    pub ciphers: BTreeMap<(String, String), usize>,
}

/// The measurements of one client.
#[derive(Debug, Default)]
pub struct Activity {
    window: OnceLock<Window>,
    bootstrap: Vec<Address>,
    /// The recorded measurements. They are unwind-safe, because a panic can lose at most one value and leaves the rest
    /// valid.
    state: AssertUnwindSafe<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    client: Measures,
    nodes: BTreeMap<i32, Measures>,
    topics: BTreeMap<Arc<str>, Measures>,
    broker_ids: HashMap<Address, i32>,
    /// Each of the client's connections, and whether it has negotiated API versions and logged in.
    connections: Vec<(Weak<Transport>, bool)>,
}

type Measures = BTreeMap<Measure, Series>;

impl State {
    fn record(&mut self, measure: Measure, value: u64, window: Window, now: Instant) {
        self.client.entry(measure).or_default().record(value, window, now);
    }

    /// Records a measurement in the metrics of the whole client, and in those of `node` if it is known.
    fn record_of_node(
        &mut self,
        node: Option<i32>,
        measure: Measure,
        value: u64,
        window: Window,
        now: Instant,
    ) {
        self.record(measure, value, window, now);
        if let Some(id) = node.filter(|id| self.nodes.len() < MAX_NODES || self.nodes.contains_key(id)) {
            self.nodes.entry(id).or_default().entry(measure).or_default().record(value, window, now);
        }
    }
}

impl Activity {
    pub(crate) fn new(bootstrap: Vec<Address>) -> Self {
        Self { bootstrap, ..Self::default() }
    }

    /// Starts recording metrics over a sliding window of `samples` intervals, each of duration `sample`. Only the first call
    /// has an effect.
    pub fn enable(&self, sample: Duration, samples: u32) {
        self.window.get_or_init(|| Window::new(sample, samples));
    }

    /// The statistics of `measure` for `subject`. They are empty if no value was recorded.
    pub fn statistics(&self, subject: &Subject, measure: Measure) -> Statistics {
        let found = self.update(|state, window, now| {
            let measures = match subject {
                Subject::Client => &mut state.client,
                Subject::Node(id) => state.nodes.get_mut(id)?,
                Subject::Topic(name) => state.topics.get_mut(name)?,
            };
            Some(measures.get_mut(&measure)?.statistics(window, now))
        });
        found.flatten().unwrap_or_default()
    }

    /// The nodes that were sent a request.
    pub fn nodes(&self) -> Vec<i32> {
        self.state.lock().nodes.keys().copied().collect()
    }

    /// Counts the client's open connections. One that the broker has closed is left out, even if it is idle and no request
    /// has noticed.
    pub fn connections(&self) -> Connections {
        let known = self.state.lock().connections.clone();
        let mut found = Connections::default();
        for (transport, is_ready) in known {
            let Some(transport) = transport.upgrade().filter(|it| !it.is_closed_by_peer()) else { continue };
            found.open += 1;
            found.ready += usize::from(is_ready);
            if let Some(cipher) = transport.tls_cipher() {
                *found.ciphers.entry(cipher).or_default() += 1;
            }
        }
        found
    }

    /// Runs a blocking call of the application, and records how long it sleeps.
    pub async fn waiting<T>(&self, work: impl Future<Output = T>) -> T {
        let (mut work, mut asleep) = (pin!(work), None::<Instant>);
        poll_fn(|context| {
            if let Some(since) = asleep {
                self.record_time(Measure::IoWait, since.elapsed());
            }
            let poll = work.as_mut().poll(context);
            asleep = self.window.get().map(|_| Instant::now());
            poll
        })
        .await
    }

    /// Runs `poll`, which polls a request's future, and records its duration as I/O time in the client's metrics.
    pub(crate) fn working<T>(&self, poll: impl FnOnce() -> T) -> T {
        let began = self.window.get().map(|_| Instant::now());
        let result = poll();
        if let Some(began) = began {
            self.record_time(Measure::Io, began.elapsed());
        }
        result
    }

    pub(crate) fn record(&self, measure: Measure, value: u64) {
        self.update(|state, window, now| state.record(measure, value, window, now));
    }

    pub(crate) fn record_time(&self, measure: Measure, time: Duration) {
        self.record(measure, nanos(time));
    }

    /// Records an operation's outcome: its duration since `began` under the metric `success`, or else one occurrence of the
    /// metric `failure`.
    pub(crate) fn record_outcome(&self, is_ok: bool, began: Instant, success: Measure, failure: Measure) {
        self.record_time(if is_ok { success } else { failure }, began.elapsed());
    }

    /// Records the bytes and the number of records that one Fetch response had for each of its topics.
    pub(crate) fn record_fetched(&self, topics: BTreeMap<Arc<str>, (u64, u64)>) {
        self.update(|state, window, now| {
            let record = |measures: &mut Measures, (bytes, records)| {
                measures.entry(Measure::FetchBytes).or_default().record(bytes, window, now);
                measures.entry(Measure::FetchRecords).or_default().record(records, window, now);
            };
            if let Some(all) = topics.values().copied().reduce(|all, one| (all.0 + one.0, all.1 + one.1)) {
                record(&mut state.client, all);
            }
            if topics.keys().any(|name| !state.topics.contains_key(name)) {
                let has_values = |series: &mut Series| series.statistics(window, now).count > 0;
                state.topics.retain(|_, measures| measures.values_mut().any(has_values));
            }
            for (name, fetched) in topics {
                if state.topics.len() < MAX_TOPICS || state.topics.contains_key(&name) {
                    record(state.topics.entry(name).or_default(), fetched);
                }
            }
        });
    }

    /// Records how the opening of a connection has ended.
    pub(crate) fn record_opened(&self, opened: &Result<Connection>, is_secured: bool) {
        self.update(|state, window, now| match opened {
            Ok(connection) => {
                let transport = Arc::as_ptr(connection.writer.transport());
                for (known, is_ready) in &mut state.connections {
                    *is_ready |= std::ptr::eq(known.as_ptr(), transport);
                }
                if is_secured {
                    state.record(Measure::Authentication, 1, window, now);
                }
            }
            Err(Error::Authentication { .. } | Error::Tls { .. }) => {
                state.record(Measure::FailedAuthentication, 1, window, now)
            }
            Err(_) => {}
        });
    }

    /// Replaces the mapping from the brokers' addresses to the node ids that metrics are reported under.
    pub(crate) fn name_nodes<'a>(&self, brokers: impl IntoIterator<Item = (&'a i32, &'a Address)>) {
        self.update(|state, _, _| {
            state.broker_ids = brokers.into_iter().map(|(id, address)| (address.clone(), *id)).collect();
        });
    }

    /// The node under which a request to `address` is reported. An address that is both a broker and a bootstrap server has
    /// the broker's id.
    fn node(&self, state: &State, address: &Address, key: ApiKey) -> Option<i32> {
        match state.broker_ids.get(address) {
            Some(&id) if id >= 0 && is_for_coordinator(key) => Some(i32::MAX - id),
            Some(&id) => Some(id),
            None => self.bootstrap.iter().position(|known| known == address).map(|place| -1 - place as i32),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State, Window, Instant) -> T) -> Option<T> {
        let window = *self.window.get()?;
        let mut state = self.state.lock();
        Some(change(&mut state, window, Instant::now()))
    }
}

impl Observer for Activity {
    fn connected(&self, transport: &Arc<Transport>) {
        self.update(|state, window, now| {
            state.connections.retain(|(known, _)| known.strong_count() > 0);
            state.connections.push((Arc::downgrade(transport), false));
            state.record(Measure::Connect, 1, window, now);
        });
    }

    fn closed(&self) {
        self.record(Measure::Close, 1);
    }

    fn sent(&self, address: &Address, key: ApiKey, size_bytes: usize) {
        self.update(|state, window, now| {
            let node = self.node(state, address, key);
            state.record_of_node(node, Measure::Request, size_bytes as u64, window, now);
            state.record(Measure::Transfer, size_bytes as u64, window, now);
            if matches!(key, ApiKey::Heartbeat | ApiKey::ConsumerGroupHeartbeat) {
                state.record(Measure::HeartbeatSent, 1, window, now);
            }
        });
    }

    fn received(&self, address: &Address, key: ApiKey, size_bytes: usize, latency: Duration) {
        self.update(|state, window, now| {
            let node = self.node(state, address, key);
            state.record_of_node(node, Measure::Response, size_bytes as u64, window, now);
            state.record(Measure::Transfer, size_bytes as u64, window, now);
            match key {
                ApiKey::Fetch => state.record_of_node(node, Measure::Fetch, nanos(latency), window, now),
                ApiKey::Heartbeat | ApiKey::ConsumerGroupHeartbeat => {
                    state.record(Measure::Heartbeat, nanos(latency), window, now)
                }
                ApiKey::OffsetCommit => state.record(Measure::Commit, nanos(latency), window, now),
                _ => {}
            }
        });
    }
}

fn is_for_coordinator(key: ApiKey) -> bool {
    use ApiKey::{
        ConsumerGroupHeartbeat, Heartbeat, JoinGroup, LeaveGroup, OffsetCommit, OffsetFetch, SyncGroup,
    };
    matches!(
        key,
        ConsumerGroupHeartbeat | Heartbeat | JoinGroup | LeaveGroup | OffsetCommit | OffsetFetch | SyncGroup
    )
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_and_topics_beyond_the_limits_count_only_for_the_client() {
        let addresses = Vec::from_iter((0..=MAX_NODES as i32).map(|port| weir_rpc::address_of("host", port)));
        let activity = Activity::new(addresses.clone());
        activity.enable(Duration::from_secs(3600), 2);
        addresses.iter().for_each(|address| activity.sent(address, ApiKey::Metadata, 1));
        activity.record_fetched((0..=MAX_TOPICS).map(|number| (number.to_string().into(), (2, 1))).collect());
        assert_eq!((activity.nodes().len(), activity.state.lock().topics.len()), (MAX_NODES, MAX_TOPICS));
        let total = |measure| activity.statistics(&Subject::Client, measure).total_sum as usize;
        assert_eq!((total(Measure::Request), total(Measure::FetchRecords)), (MAX_NODES + 1, MAX_TOPICS + 1));
    }
}
