//! Client quotas: finds a client's quota, meters its usage and computes how long it must pause.
//!
//! A meter records one client's usage. Its memory is leased from the budget for sessions, and it expires once it is idle.
//! Meters whose number clients control get a quarter of that budget; beyond that, new client ids share one meter, so
//! rotating ids gains neither memory nor quota.

mod rules;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use weir_budget::{Budget, Holder, Lease};
use weir_metadata::controller::{MutationQuota, quota_names};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Key, keys};
use weir_net::ConnectionState;

use self::rules::{ABSENT, DEFAULT, Names, Rules};
use crate::telemetry::Telemetry;
use crate::telemetry::counter::Counter;
use crate::telemetry::meter::{Meter, Sample, Windows};

/// Quotas distinguish client ids by a prefix of this many bytes, which is what a streamed Produce request keeps of them.
pub(crate) const CLIENT_ID_BYTES: usize = 128;

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Produce,
    Fetch,
    Request,
    Mutation,
    Connection,
}

impl Kind {
    pub(crate) const ALL: [Kind; 5] =
        [Kind::Produce, Kind::Fetch, Kind::Request, Kind::Mutation, Kind::Connection];

    /// The name of this kind of quota in the admin API, such as `producer_byte_rate`.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Kind::Produce => quota_names::PRODUCER_BYTE_RATE,
            Kind::Fetch => quota_names::CONSUMER_BYTE_RATE,
            Kind::Request => quota_names::REQUEST_PERCENTAGE,
            Kind::Mutation => quota_names::CONTROLLER_MUTATION_RATE,
            Kind::Connection => quota_names::CONNECTION_CREATION_RATE,
        }
    }
}

/// The user and the client id by which a client's quota is found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    user: NonZeroU64,
    id: u64,
}

/// How often, and for how long in all, clients were throttled by one kind of quota.
#[derive(Debug, Default)]
pub(crate) struct Throttled {
    pub(crate) count: Counter,
    pub(crate) total_ms: Counter,
}

type MeterKey = (Kind, (u64, u64));

/// Lock order: one shard, then the lease.
#[derive(Debug)]
struct Meters {
    shards: [Shard; 32],
    /// The memory of the meters in all shards.
    lease: Mutex<Lease>,
    /// For each kind of quota, one meter shared by the clients for which no other meter can be allocated.
    last_resort: Mutex<[Meter; Kind::ALL.len()]>,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard(Mutex<HashMap<MeterKey, Meter>>);

/// The quotas of a broker.
#[derive(Debug)]
pub(crate) struct Quotas {
    /// Whether any quota applies to requests; connection quotas do not count. If none does, a request reads only this flag.
    is_active: AtomicBool,
    rules: ArcSwap<Rules>,
    names: Names,
    meters: Meters,
    windows: Windows,
    mutation_windows: Windows,
    clock: Instant,
    telemetry: Arc<Telemetry>,
    /// The throttling counters, indexed by quota kind.
    pub(crate) throttled: [Throttled; Kind::ALL.len()],
}

impl Quotas {
    /// Creates the broker's quota state, with no quota set yet. The memory for measuring each client's usage is leased from
    /// `budget`.
    pub(crate) fn new(config: &BrokerConfig, budget: &Budget, telemetry: &Arc<Telemetry>) -> Arc<Self> {
        let windows = |count: Key<i32>, seconds: Key<i32>| Windows {
            count: config.get(count).max(1) as u64,
            size_ms: config.get(seconds).max(1) as u64 * 1000,
        };
        let lease = budget.empty_lease(Holder::new("quota meters", 0));
        Arc::new(Quotas {
            is_active: AtomicBool::new(false),
            rules: ArcSwap::default(),
            names: Names::default(),
            meters: Meters {
                shards: Default::default(),
                lease: Mutex::new(lease),
                last_resort: Mutex::default(),
            },
            windows: windows(keys::QUOTA_WINDOW_NUM, keys::QUOTA_WINDOW_SIZE_SECONDS),
            mutation_windows: windows(
                keys::CONTROLLER_QUOTA_WINDOW_NUM,
                keys::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS,
            ),
            clock: Instant::now(),
            telemetry: Arc::clone(telemetry),
            throttled: Default::default(),
        })
    }

    /// Applies the quotas of the metadata image `image` from now on. The usage that has been measured so far is kept.
    pub(crate) fn follow(&self, image: &MetadataImage) {
        let rules = Rules::of(image.security(), &self.names);
        let is_active = Kind::ALL.into_iter().any(|kind| kind != Kind::Connection && rules.has(kind));
        self.rules.store(Arc::new(rules));
        self.is_active.store(is_active, Ordering::Relaxed);
    }

    /// The client that a request is metered for, or `None` while there are no quotas.
    #[inline]
    pub(crate) fn client(&self, connection: &ConnectionState, client_id: &str) -> Option<Client> {
        self.is_active.load(Ordering::Relaxed).then(|| Client {
            user: self.names.of(connection.principal().name()),
            id: self.names.of_client_id(client_id),
        })
    }

    /// Records a produce request of `bytes`. Returns the delay in ms.
    pub(crate) fn produced(&self, client: Client, bytes: usize) -> u32 {
        let delay_ms = self.with_meter(Kind::Produce, client, |meter, quota, now_ms| {
            meter.record(bytes as f64, self.windows, now_ms);
            meter.delay_ms(0.0, quota, self.windows, now_ms)
        });
        self.throttle(Kind::Produce, delay_ms.unwrap_or(0.0))
    }

    /// Records the time that a thread worked for the client. Returns the throttle time in ms: this quota's, which is at
    /// most one quota window, or another quota's `other_ms` if that is longer. As in Kafka, the controller's delay of a
    /// forwarded request counts as this quota's, because the controller does not say which quota has caused it.
    pub(crate) fn worked(&self, client: Client, busy: Duration, controller_ms: u32, other_ms: u32) -> u32 {
        let delay_ms = self.with_meter(Kind::Request, client, |meter, percent, now_ms| {
            meter.record(busy.as_secs_f64() * 100.0, self.windows, now_ms);
            meter.delay_ms(0.0, percent, self.windows, now_ms).min(self.windows.size_ms as f64)
        });
        let delay_ms = delay_ms.unwrap_or(0.0).max(controller_ms.into());
        if delay_ms > f64::from(other_ms) { self.throttle(Kind::Request, delay_ms) } else { other_ms }
    }

    /// The largest fetch response that the client's quota can ever admit.
    pub(crate) fn max_fetch_bytes(&self, client: Option<Client>) -> u64 {
        let rule = client.and_then(|client| self.rules.load().find(Kind::Fetch, client));
        rule.map_or(u64::MAX, |rule| (rule.per_second * self.windows.min_span_ms() as f64 / 1000.0) as u64)
    }

    /// Checks whether the client's fetch quota allows sending `bytes` of records. If not, the response must be empty, and
    /// the error is its throttle time in ms.
    pub(crate) fn admit_fetch(&self, client: Option<Client>, bytes: u64) -> Result<(), u32> {
        let Some(client) = client else { return Ok(()) };
        let refusal = self.with_meter(Kind::Fetch, client, |meter, quota, now_ms| {
            let delay_ms = meter.delay_ms(bytes as f64, quota, self.windows, now_ms);
            // A batch larger than the fetch quota could ever admit is still sent once the usage is below one window's
            // quota, which leaves a margin for the empty responses of idle consumers. Kafka never sends it.
            let window_bytes = quota * self.windows.size_ms as f64 / 1000.0;
            let is_refused = delay_ms >= 1.0 && meter.sum(self.windows, now_ms) >= window_bytes;
            // Throttle the client no longer than until all of its recorded usage has expired.
            is_refused.then(|| delay_ms.min(meter.expires_ms.saturating_sub(now_ms) as f64).max(1.0))
        });
        refusal.flatten().map_or(Ok(()), |delay_ms| Err(self.throttle(Kind::Fetch, delay_ms)))
    }

    /// Records a Fetch or ShareFetch response of `bytes`. Returns the throttle time in ms.
    pub(crate) fn fetched(&self, client: Option<Client>, bytes: u64) -> u32 {
        let Some(client) = client else { return 0 };
        let delay_ms = self.with_meter(Kind::Fetch, client, |meter, quota, now_ms| {
            let delay_ms = meter.delay_ms(bytes as f64, quota, self.windows, now_ms);
            meter.record(bytes as f64, self.windows, now_ms);
            delay_ms
        });
        self.throttle(Kind::Fetch, delay_ms.unwrap_or(0.0))
    }

    /// Whether `address` may open another connection now; if so, it is recorded.
    pub(crate) fn admits_connection(&self, address: IpAddr) -> bool {
        if !self.rules.load().has(Kind::Connection) {
            return true;
        }
        let client = Client { user: NonZeroU64::MAX, id: self.names.of_address(address) };
        let is_admitted = self.with_meter(Kind::Connection, client, |meter, quota, now_ms| {
            let is_admitted = meter.delay_ms(1.0, quota, self.windows, now_ms) == 0.0;
            if is_admitted {
                meter.record(1.0, self.windows, now_ms);
            }
            is_admitted
        });
        if is_admitted == Some(false) {
            self.throttled[Kind::Connection as usize].count.inc();
        }
        is_admitted.unwrap_or(true)
    }

    /// The controller mutation quota for one request. In strict mode, mutations are refused while the client is over its
    /// quota; otherwise the client is only throttled.
    pub(crate) fn mutations(self: &Arc<Self>, client: Option<Client>, is_strict: bool) -> Arc<Mutations> {
        let quotas = AssertUnwindSafe(Arc::clone(self));
        Arc::new(Mutations { quotas, client, is_strict, delay_ms: AtomicU32::new(0) })
    }

    pub(crate) fn meter_count(&self) -> usize {
        self.meters.shards.iter().map(|shard| shard.0.lock().len()).sum()
    }

    /// Frees the quota meters whose recorded usage has all expired.
    pub(crate) fn expire(&self) {
        self.expire_at(self.now_ms());
    }

    fn expire_at(&self, now_ms: u64) {
        for Shard(meters) in &self.meters.shards {
            let mut meters = meters.lock();
            let expired = meters.extract_if(|_, meter| meter.expires_ms <= now_ms).count();
            meters.shrink_to_fit();
            let lease = &mut *self.meters.lease.lock();
            lease.shrink_to(lease.bytes() - expired as u64 * self.meter_bytes());
        }
    }

    fn now_ms(&self) -> u64 {
        self.clock.elapsed().as_millis() as u64
    }

    /// The memory for one quota meter, including the slots that a growing hash table holds twice.
    fn meter_bytes(&self) -> u64 {
        4 * size_of::<(MeterKey, Meter)>() as u64 + self.windows.count * size_of::<Sample>() as u64 * 5 / 4
    }

    /// Calls `measure` with the client's meter, its quota and the time, if it has a quota of this kind.
    fn with_meter<R>(
        &self,
        kind: Kind,
        client: Client,
        measure: impl FnOnce(&mut Meter, f64, u64) -> R,
    ) -> Option<R> {
        let rule = self.rules.load().find(kind, client)?;
        let own = self.meter((kind, rule.meter), rule.is_per_client);
        let is_shared = own.is_none();
        let of_user =
            || (rule.meter.1 != ABSENT).then(|| self.meter((kind, (rule.meter.0, DEFAULT)), false))?;
        let last_resort = || MutexGuard::map(self.meters.last_resort.lock(), |it| &mut it[kind as usize]);
        let mut meter = own.or_else(of_user).unwrap_or_else(last_resort);
        // Read the clock under the lock, so that no quota meter sees the time go back.
        let result = measure(&mut meter, rule.per_second, self.now_ms());
        drop(meter);
        if is_shared {
            let what = format_args!("no memory for more {} meters: new clients share one quota", kind.key());
            self.telemetry.state_refused(keys::MEMORY_BUDGET_BYTES.name, &what);
        }
        Some(result)
    }

    /// Locks a meter. Returns `None` if it does not exist, and there is no memory to create it.
    fn meter(&self, key: MeterKey, is_per_client: bool) -> Option<MappedMutexGuard<'_, Meter>> {
        let (Meters { shards, lease, .. }, (_, (user, id))) = (&self.meters, key);
        // The two names are hashes already.
        let shard = shards[(user ^ id.rotate_left(8)) as usize % shards.len()].0.lock();
        let is_admitted = || {
            let (mut lease, bytes) = (lease.lock(), self.meter_bytes());
            let is_crowded = is_per_client && lease.bytes() + bytes > lease.budget().limit() / 4;
            !is_crowded && lease.try_grow(bytes).is_ok()
        };
        MutexGuard::try_map(shard, |meters| {
            (meters.contains_key(&key) || is_admitted()).then(|| meters.entry(key).or_default())
        })
        .ok()
    }

    /// Rounds a throttle time to a value that a response can hold, and adds it to the throttling metrics.
    fn throttle(&self, kind: Kind, delay_ms: f64) -> u32 {
        let delay_ms = (delay_ms as i32).max(0) as u32;
        if delay_ms > 0 {
            self.throttled[kind as usize].count.inc();
            self.throttled[kind as usize].total_ms.inc_by(delay_ms.into());
        }
        delay_ms
    }
}

/// Meters the partitions that one request creates or deletes.
#[derive(Debug)]
pub(crate) struct Mutations {
    quotas: AssertUnwindSafe<Arc<Quotas>>,
    client: Option<Client>,
    is_strict: bool,
    delay_ms: AtomicU32,
}

impl Mutations {
    /// The throttle time for the response, in ms. Call it only once per request.
    pub(crate) fn delay_ms(&self) -> u32 {
        self.quotas.throttle(Kind::Mutation, self.delay_ms.load(Ordering::Relaxed).into())
    }
}

impl MutationQuota for Mutations {
    fn admit(&self, partitions: usize) -> bool {
        let Some(client) = self.client else { return true };
        let windows = self.quotas.mutation_windows;
        let outcome = self.quotas.with_meter(Kind::Mutation, client, |meter, quota, now_ms| {
            let debt_ms = meter.spend(0.0, quota, windows, now_ms);
            if self.is_strict && debt_ms > 0.0 {
                return (false, debt_ms.ceil());
            }
            let debt_ms = meter.spend(partitions as f64, quota, windows, now_ms);
            (true, if self.is_strict { 0.0 } else { debt_ms })
        });
        let (is_admitted, delay_ms) = outcome.unwrap_or((true, 0.0));
        self.delay_ms.fetch_max(delay_ms as u32, Ordering::Relaxed);
        is_admitted
    }
}
