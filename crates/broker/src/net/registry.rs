//! The registry of open connections: each one's peer, last activity and leased memory. It enforces the total,
//! per-listener, per-address and per-second connection limits. Its reaper closes idle connections and, while others wait
//! for memory, stalled ones.
//!
//! Invariant: a connection is counted from before its task starts until after its last byte of state is dropped.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use weir_budget::{Budget, Holder, Lease};
use weir_net::{ConnectionState, Principal};

use super::Holding;
use super::software::{Place, Software, SoftwareTable};
use crate::plan::CONNECTION_BYTES;
use crate::runtime::task::Task;
use crate::telemetry::Telemetry;
use crate::telemetry::advice::RAISE_DESCRIPTOR_LIMIT;
use crate::telemetry::rate::Rate;

/// The number of connections for which the registry's tables always keep capacity.
const KEPT_ENTRIES: usize = 1024;

/// Why a connection was refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    /// The limit on all connections is reached.
    #[error("{}", .1.explain(*.0))]
    Total(u32, Bound),
    #[error("the listener's max.connections = {0}")]
    PerListener(u32),
    /// The limit on connections from this address is reached.
    #[error("max.connections.per.ip or its overrides = {0}")]
    PerAddress(u32),
    #[error("the memory pool is full; raise memory.budget.bytes")]
    Memory,
}

impl Refused {
    /// The name of the broker property whose limit caused the connection to be refused.
    pub(crate) fn property(&self) -> &'static str {
        match self {
            Refused::Total(..) | Refused::PerListener(_) => "max.connections",
            Refused::PerAddress(_) => "max.connections.per.ip",
            Refused::Memory => "memory.budget.bytes",
        }
    }
}

/// Where the limit on all connections comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Bound {
    #[default]
    Property,
    Descriptors,
    Memory,
}

impl Bound {
    fn explain(self, limit: u32) -> String {
        match self {
            Bound::Property => format!("max.connections = {limit}"),
            Bound::Descriptors => {
                format!(
                    "the file descriptor limit allows {limit} connections; raise ulimit -n{RAISE_DESCRIPTOR_LIMIT}"
                )
            }
            Bound::Memory => format!("the memory plan allows {limit} connections; raise memory.budget.bytes"),
        }
    }
}

/// The limits on new connections. They are replaced as a whole when a broker property changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionLimits {
    /// The limit on open connections: `max.connections`, but at most what the memory plan provides for.
    pub(crate) total: u32,
    pub(crate) bound: Bound,
    /// The limits of the listeners that have their own `max.connections`, by listener index.
    pub(crate) per_listener: HashMap<usize, u32>,
    /// The most connections from one IP address (`max.connections.per.ip`).
    pub(crate) per_address: u32,
    /// The connection limits of specific IP addresses (`max.connections.per.ip.overrides`).
    pub(crate) overrides: HashMap<IpAddr, u32>,
    /// The most new connections per second (`max.connection.creation.rate`).
    pub(crate) rate: u32,
}

/// Enforces a connection rate limit by counting the connections that were accepted in the current second.
#[derive(Debug)]
pub(crate) struct Allowance {
    since: Instant,
    accepted: u32,
}

impl Allowance {
    pub(crate) fn new() -> Self {
        Allowance { since: Instant::now(), accepted: 0 }
    }

    /// Counts a connection, or returns how long it must wait so that no more than `rate` are accepted in a second.
    pub(crate) fn pause(&mut self, rate: u32, now: Instant) -> Option<Duration> {
        const SECOND: Duration = Duration::from_secs(1);
        if now.duration_since(self.since) >= SECOND {
            *self = Allowance { since: now, accepted: 0 };
        }
        if self.accepted >= rate {
            return Some(SECOND.saturating_sub(now.duration_since(self.since)));
        }
        self.accepted += 1;
        None
    }
}

#[derive(Debug)]
struct Entry {
    state: Arc<ConnectionState>,
    task: Option<Task>,
    /// The bytes of memory that are leased for the name of the connection's principal.
    principal_bytes: u32,
    software: Place,
    /// Identifies the stored credential with which the connection has logged in, if it used one.
    credential: Option<NonZeroU64>,
}

/// The connection rates of one listener.
#[derive(Debug, Default)]
pub(crate) struct ListenerRates {
    pub(crate) opened: Rate,
    pub(crate) closed: Rate,
    /// The time for which a connection rate limit has delayed accepting new connections.
    pub(crate) blocked_us: Rate,
}

#[derive(Debug)]
struct Open {
    /// The memory lease for all open connections: [`CONNECTION_BYTES`] for each, plus its principal's name.
    lease: Lease,
    entries: HashMap<u64, Entry>,
    per_listener: HashMap<usize, u32>,
    per_address: HashMap<IpAddr, u32>,
    software: SoftwareTable,
    /// The connection creation rates, indexed by listener.
    rates: Vec<Arc<ListenerRates>>,
    /// Set once all connections have been closed. A connection that was being accepted at that moment is closed too.
    is_closed: bool,
}

impl Open {
    fn count_of(&self, listener: usize) -> u32 {
        self.per_listener.get(&listener).copied().unwrap_or(0)
    }

    fn rates(&mut self, listener: usize) -> &Arc<ListenerRates> {
        self.rates.resize_with(self.rates.len().max(listener + 1), Arc::default);
        &self.rates[listener]
    }
}

/// The open connections of all listeners.
#[derive(Debug)]
pub(crate) struct Registry {
    next_id: AtomicU64,
    limits: RwLock<ConnectionLimits>,
    allowance: Mutex<Allowance>,
    open: Mutex<Open>,
    stalled: AtomicU64,
    closed_idle: AtomicU64,
}

/// A guard that keeps a connection counted in the registry until it is dropped.
#[derive(Debug)]
pub(crate) struct Registered {
    registry: Arc<Registry>,
    /// The connection's shared state.
    pub(crate) state: Arc<ConnectionState>,
}

impl Registry {
    /// Creates a registry that has no connections yet and enforces the given connection limits.
    pub(crate) fn new(limits: ConnectionLimits, budget: &Budget) -> Arc<Self> {
        Arc::new(Registry {
            next_id: AtomicU64::new(1),
            limits: RwLock::new(limits),
            allowance: Mutex::new(Allowance::new()),
            open: Mutex::new(Open {
                lease: budget.empty_lease(Holder::new("connections", 0)),
                entries: HashMap::new(),
                per_listener: HashMap::new(),
                per_address: HashMap::new(),
                software: SoftwareTable::new(),
                rates: Vec::new(),
                is_closed: false,
            }),
            stalled: AtomicU64::new(0),
            closed_idle: AtomicU64::new(0),
        })
    }

    /// Sets the limits for new connections. Open connections stay open.
    pub(crate) fn set_limits(&self, limits: ConnectionLimits) {
        *self.limits.write() = limits;
    }

    /// How long the next connection must wait so that the limit on new connections per second is not exceeded.
    pub(crate) fn pause(&self, now: Instant) -> Option<Duration> {
        let rate = self.limits.read().rate;
        self.allowance.lock().pause(rate, now)
    }

    /// Registers a new connection, unless a limit is reached.
    pub(crate) fn register(
        self: &Arc<Self>,
        peer: SocketAddr,
        listener: usize,
    ) -> Result<Registered, Refused> {
        let address = peer.ip().to_canonical();
        let limits = self.limits.read();
        let (total, per_address) =
            (limits.total, limits.overrides.get(&address).copied().unwrap_or(limits.per_address));
        let (bound, per_listener) = (limits.bound, limits.per_listener.get(&listener).copied());
        drop(limits);
        let mut open = self.open.lock();
        if let Some(limit) = per_listener.filter(|limit| open.count_of(listener) >= *limit) {
            return Err(Refused::PerListener(limit));
        }
        if open.entries.len() >= total as usize {
            return Err(Refused::Total(total, bound));
        }
        // Check the per-address limit before creating the address's counter, so that a refused address leaves no entry in
        // the map.
        if open.per_address.get(&address).copied().unwrap_or(0) >= per_address {
            return Err(Refused::PerAddress(per_address));
        }
        open.lease.try_grow(CONNECTION_BYTES).map_err(|_| Refused::Memory)?;
        *open.per_listener.entry(listener).or_insert(0) += 1;
        *open.per_address.entry(address).or_insert(0) += 1;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let state = Arc::new(ConnectionState::new(id, peer, listener));
        let entry = Entry {
            state: Arc::clone(&state),
            task: None,
            principal_bytes: 0,
            software: Place::Unknown,
            credential: None,
        };
        open.entries.insert(id, entry);
        open.rates(listener).opened.inc_by(1);
        Ok(Registered { registry: Arc::clone(self), state })
    }

    /// Sets a connection's principal, and charges the connection for the name.
    pub(crate) fn authenticate(&self, state: &ConnectionState, principal: Principal) -> Result<(), Refused> {
        let open = &mut *self.open.lock();
        if let Some(entry) = open.entries.get_mut(&state.id) {
            let more = principal.heap_bytes().saturating_sub(entry.principal_bytes.into());
            open.lease.try_grow(more).map_err(|_| Refused::Memory)?;
            entry.principal_bytes += more as u32;
        }
        state.set_principal(principal);
        Ok(())
    }

    /// Notes the stored credential of a connection's latest login, for [`Self::close_logged_in_with`].
    pub(crate) fn set_credential(&self, id: u64, credential: Option<NonZeroU64>) {
        self.open.lock().entries.entry(id).and_modify(|entry| entry.credential = credential);
    }

    /// Closes the connections whose credential is revoked, and returns their number.
    pub(crate) fn close_logged_in_with(&self, is_revoked: impl Fn(NonZeroU64) -> bool) -> usize {
        let mut open = self.open.lock();
        let revoked = open.entries.values_mut().filter(|entry| entry.credential.is_some_and(&is_revoked));
        let tasks: Vec<Task> = revoked.filter_map(|entry| entry.task.take()).collect();
        drop(open);
        tasks.len()
    }

    /// Notes the client software that a connection has announced.
    pub(crate) fn identify(&self, state: &ConnectionState, name: &str, version: &str) {
        let software = Software::new(state.listener, name, version);
        let open = &mut *self.open.lock();
        if let Some(entry) = open.entries.get_mut(&state.id) {
            open.software.leave(entry.software);
            entry.software = open.software.enter(software);
        }
    }

    /// Counts the open connections of the first `listeners` listeners by client software name and version.
    pub(crate) fn count_by_software(&self, listeners: usize) -> Vec<(Software, u32)> {
        let open = self.open.lock();
        open.software.count(listeners, open.entries.values().map(|it| (it.state.listener, it.software)))
    }

    pub(crate) fn rates(&self, listener: usize) -> Arc<ListenerRates> {
        Arc::clone(self.open.lock().rates(listener))
    }

    /// Begins a new measuring interval for the listeners' connection rates.
    pub(crate) fn turn(&self, now: Instant) {
        let open = self.open.lock();
        open.rates.iter().flat_map(|it| [&it.opened, &it.closed, &it.blocked_us]).for_each(|it| it.turn(now));
    }

    /// Stores the task that serves a connection, so that the registry can close the connection by ending that task.
    pub(crate) fn runs(&self, id: u64, task: Task) {
        let mut open = self.open.lock();
        let is_closed = open.is_closed;
        match open.entries.get_mut(&id) {
            Some(entry) if !is_closed => entry.task = Some(task),
            // The connection has already ended, or is closed now. Release the registry's lock before dropping the
            // connection's task, because a task that ends may call back into the registry.
            _ => {
                drop(open);
                drop(task);
            }
        }
    }

    /// Number of open connections.
    pub(crate) fn count(&self) -> usize {
        self.open.lock().entries.len()
    }

    /// The number of connections that were closed because they stalled while others waited.
    pub(crate) fn closed_stalled_count(&self) -> u64 {
        self.stalled.load(Ordering::Relaxed)
    }

    /// The number of connections that were closed because they were idle.
    pub(crate) fn closed_idle_count(&self) -> u64 {
        self.closed_idle.load(Ordering::Relaxed)
    }

    /// The maximum number of open connections.
    pub(crate) fn limit(&self) -> u32 {
        self.limits.read().total
    }

    /// Whether the broker and the listener each have fewer than half of the connections that they may have.
    pub(crate) fn is_half_free(&self, listener: usize) -> bool {
        let own = self.limits.read().per_listener.get(&listener).copied();
        self.count() < self.limit() as usize / 2
            && own.is_none_or(|own| self.open.lock().count_of(listener) < own / 2)
    }

    /// The number of open connections on each of the first `listeners` listeners.
    pub(crate) fn count_by_listener(&self, listeners: usize) -> Vec<u64> {
        let open = self.open.lock();
        (0..listeners).map(|listener| open.count_of(listener).into()).collect()
    }

    /// Returns the peer's address of the connection `id`, or `None` if that connection is not open.
    pub(crate) fn peer(&self, id: u64) -> Option<SocketAddr> {
        self.open.lock().entries.get(&id).map(|entry| entry.state.peer)
    }

    /// The state of every open connection.
    pub(crate) fn states(&self) -> Vec<Arc<ConnectionState>> {
        self.open.lock().entries.values().map(|entry| Arc::clone(&entry.state)).collect()
    }

    /// Closes the connection with this id by ending its task.
    pub(crate) fn close(&self, id: u64) {
        let task = self.open.lock().entries.get_mut(&id).and_then(|entry| entry.task.take());
        drop(task);
    }

    /// Closes the connection that has been idle longest among those that the predicate `may_close` accepts. Returns its id
    /// and peer.
    pub(crate) fn close_idlest(
        &self,
        may_close: impl Fn(&ConnectionState) -> bool,
    ) -> Option<(u64, SocketAddr)> {
        let mut open = self.open.lock();
        let others = open.entries.values_mut().filter(|it| it.task.is_some() && may_close(&it.state));
        let idlest = others.max_by_key(|entry| entry.state.idle())?;
        let (closed, task) = ((idlest.state.id, idlest.state.peer), idlest.task.take());
        drop(open);
        drop(task);
        Some(closed)
    }

    /// Closes every connection and stops admitting new ones.
    pub(crate) fn close_all(&self) {
        let mut open = self.open.lock();
        open.is_closed = true;
        let tasks: Vec<Task> = open.entries.values_mut().filter_map(|entry| entry.task.take()).collect();
        drop(open);
        drop(tasks);
    }

    /// Closes idle connections, and stalled connections that hold a resource for which other requests are waiting
    /// (`contended`).
    pub(crate) fn reap(
        &self,
        telemetry: &Telemetry,
        contended: &[(Holding, &str)],
        max_idle: Duration,
        stall_timeout: Duration,
    ) {
        let mask = contended.iter().fold(0, |mask, (kind, _)| mask | u32::from(*kind));
        let mut ended = Vec::new();
        let mut open = self.open.lock();
        for entry in open.entries.values_mut() {
            let state = &entry.state;
            // The connection's task ends as soon as it is next scheduled.
            if state.is_given_up() && state.is_awaiting() {
                continue;
            }
            let stalled = state.is_stalled(mask, state.now_ms(), stall_timeout.as_millis() as u64);
            let idle = state.idle() >= max_idle && !state.has_unread_requests();
            if entry.task.is_none() || !(stalled || idle) {
                continue;
            }
            if !state.give_up() {
                ended.extend(entry.task.take());
            }
            if stalled {
                self.stalled.fetch_add(1, Ordering::Relaxed);
                let held = contended.iter().find(|(kind, _)| state.held() & u32::from(*kind) != 0);
                let (peer, budget) = (state.peer, held.map_or("", |(_, name)| name));
                let waited = stall_timeout.as_millis();
                telemetry.limit_reached(
                    "receive.stall.timeout.ms",
                    &format_args!(
                        "closed connection {} from {peer}: it made no progress for {waited} ms while \
                         holding {budget} memory that other requests are waiting for",
                        state.id
                    ),
                );
            } else {
                self.closed_idle.fetch_add(1, Ordering::Relaxed);
                let (peer, waited) = (state.peer, max_idle.as_millis());
                telemetry.limit_reached(
                    "connections.max.idle.ms",
                    &format_args!("closed connection {} from {peer}: it was idle for {waited} ms", state.id),
                );
            }
        }
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let mut open = self.registry.open.lock();
        let entry = open.entries.remove(&self.state.id);
        open.software.leave(entry.as_ref().map_or(Place::Unknown, |it| it.software));
        open.rates(self.state.listener).closed.inc_by(1);
        open.per_listener.entry(self.state.listener).and_modify(|count| *count -= 1);
        // The hash tables of open connections keep their capacity while there are many connections, and shrink after a flood
        // of connections has ended.
        if open.entries.capacity() > KEPT_ENTRIES && open.entries.len() < open.entries.capacity() / 8 {
            let keep = (2 * open.entries.len()).max(KEPT_ENTRIES / 2);
            open.entries.shrink_to(keep);
            open.per_address.shrink_to(keep);
        }
        let address = self.state.peer.ip().to_canonical();
        if let Some(count) = open.per_address.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                open.per_address.remove(&address);
            }
        }
        let charge =
            open.lease.split(CONNECTION_BYTES + entry.as_ref().map_or(0, |it| u64::from(it.principal_bytes)));
        drop(open);
        drop((entry, charge));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry_with(limits: ConnectionLimits) -> Arc<Registry> {
        Registry::new(limits, &Budget::root("connections", 4 * CONNECTION_BYTES))
    }

    #[test]
    fn connections_are_refused_only_while_their_memory_is_in_use() {
        let registry =
            registry_with(ConnectionLimits { total: 9, per_address: 9, ..ConnectionLimits::default() });
        let mut open: Vec<_> = (0..4).map(|_| registry.register(peer(1), 0).unwrap()).collect();
        assert_eq!(registry.register(peer(1), 0).unwrap_err(), Refused::Memory);
        open.pop();
        registry.register(peer(1), 0).unwrap();
    }

    #[test]
    fn a_principal_is_charged_until_its_connection_ends() {
        let registry =
            registry_with(ConnectionLimits { total: 9, per_address: 9, ..ConnectionLimits::default() });
        let open = registry.register(peer(1), 0).unwrap();
        let long = Principal::user(&"x".repeat(4 * CONNECTION_BYTES as usize));
        assert_eq!(registry.authenticate(&open.state, long), Err(Refused::Memory));
        assert!(open.state.principal().is_anonymous());
        registry.authenticate(&open.state, Principal::user("alice")).unwrap();
        assert_eq!(open.state.principal().name(), "alice");
        assert!(registry.open.lock().lease.bytes() > CONNECTION_BYTES);
        drop(open);
        assert_eq!(registry.open.lock().lease.bytes(), 0);
    }

    fn peer(last: u8) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, last], 1000))
    }

    #[test]
    fn limits_in_all_and_per_address_are_reached_and_freed_again() {
        let registry =
            registry_with(ConnectionLimits { total: 3, per_address: 2, ..ConnectionLimits::default() });
        let a = registry.register(peer(1), 0).unwrap();
        let _b = registry.register(peer(1), 0).unwrap();
        assert_eq!(registry.register(peer(1), 0).unwrap_err(), Refused::PerAddress(2));
        let _c = registry.register(peer(2), 0).unwrap();
        assert_eq!(registry.register(peer(3), 0).unwrap_err(), Refused::Total(3, Bound::Property));
        drop(a);
        assert_eq!(registry.count(), 2);
        registry.register(peer(1), 0).unwrap();
    }

    #[test]
    fn addresses_have_exceptions_and_refused_ones_leave_nothing_behind() {
        let overrides = HashMap::from([(peer(9).ip(), 1)]);
        let limits = ConnectionLimits { total: 10, per_address: 0, overrides, ..ConnectionLimits::default() };
        let registry = registry_with(limits);
        for last in 0..8 {
            assert_eq!(registry.register(peer(last), 0).unwrap_err(), Refused::PerAddress(0));
        }
        assert_eq!(registry.open.lock().per_address.len(), 0);
        let _one = registry.register(peer(9), 0).unwrap();
        assert_eq!(registry.register(peer(9), 0).unwrap_err(), Refused::PerAddress(1));
    }

    #[test]
    fn no_more_than_the_rate_are_accepted_in_a_second() {
        let registry = registry_with(ConnectionLimits { rate: 2, ..ConnectionLimits::default() });
        let now = Instant::now() + Duration::from_secs(2);
        assert_eq!((registry.pause(now), registry.pause(now)), (None, None));
        assert_eq!(registry.pause(now), Some(Duration::from_secs(1)));
        assert_eq!(registry.pause(now + Duration::from_secs(1)), None);
    }
}
