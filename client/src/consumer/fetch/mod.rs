//! Fetches from one broker, on a connection that carries nothing else.
//!
//! A fetch's `max_bytes` is only a soft reservation of `buffer.memory`. It makes other fetches ask for less, but does not
//! keep their batches from using that memory. Otherwise an idle long poll would delay a large batch from another broker.
//!
//! Prefetch uses at most half of what decompression and the application leave. Each fetch asks only for memory that is
//! available, and its response is admitted batch by batch as it arrives. When a batch does not fit, its connection waits,
//! and `request.timeout.ms` does not run. Group and metadata requests use other connections and never wait for this
//! memory.
//!
//! - Brokers get memory in turn. Partitions are delivered in turns of about 128 KiB as received, 1 MiB decompressed, or
//!   one batch. A fetch asks each for the free part of its share, and omits one whose share is full.
//! - A paused partition keeps its data, so `resume` needs no fetch. If batches of other partitions have arrived and
//!   cannot be admitted otherwise, data beyond its share is halved, and after a second any data. It is halved at once if
//!   decompression or another consumer of the pool cannot progress. A revoked partition frees its data at once.
//! - A partition that loses data to a seek is fetched again when its turn comes, as in Kafka's consumer.
//! - A batch is decompressed only as `poll` needs its records, so it may expand far beyond the limit.

mod aborted;
mod batches;
pub(super) mod response;
pub(super) mod session;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use weir_protocol::messages::{ApiKey, FetchRequest};
use weir_rpc::fetch::Watchdog;

use self::response::{ResponseParser, Summary};
use self::session::{NEW_LEADER_VERSION, Session, TOPIC_ID_VERSION, Wanted};
use super::memory::{Grant, Link, SMALL_FETCH_BYTES};
use super::partition::Phase;
use super::shared::Shared;
use crate::cluster::{Address, Backoff, Connection, deadline};
use crate::config::millis;
use crate::error::check;
use crate::handling::Response;
use crate::{Error, Result, TopicPartition};

/// After this many immediate responses without data, the fetcher backs off instead of spinning.
const MAX_FRUITLESS_FETCHES: u32 = 3;

struct Fetcher<'a> {
    shared: &'a Shared,
    broker: i32,
    address: Address,
    connection: Option<Connection>,
    session: Session,
    link: Link,
}

/// The partitions that the consumer can fetch from one broker now, and when others can be retried.
#[derive(Default)]
struct Plan {
    /// The partitions to fetch, the least recently served first.
    wanted: Vec<(TopicPartition, Wanted)>,
    /// Whether the fetch omits a partition that will soon need data, because it has its share of prefetched data, awaits
    /// its turn after a seek, or was just paused.
    is_partial: bool,
    /// The time at which the retry backoff of a partition ends, so that it can be fetched again.
    retry_at: Option<Instant>,
    brokers: usize,
}

pub(super) async fn run(shared: Arc<Shared>, broker: i32, address: Address) {
    let mut fetcher = Fetcher {
        shared: &shared,
        broker,
        address,
        connection: None,
        session: Session::default(),
        link: Link::default(),
    };
    let config = &shared.config;
    let mut backoff = Backoff::new(&config.client);
    let mut fruitless = 0;
    loop {
        let changed = shared.changed.notified();
        let plan = fetcher.plan(0);
        if plan.wanted.is_empty() {
            let _ = timeout_at(plan.retry_at.unwrap_or_else(|| deadline(Duration::MAX)), changed).await;
            continue;
        }
        let mut grant = shared.account.grant(plan.brokers, config.fetch_max_bytes).await;
        let changed = shared.changed.notified();
        let plan = fetcher.plan(grant.bytes);
        if plan.wanted.is_empty() {
            continue;
        }
        // If some partitions were left out of the fetch, wait here instead of at the broker. A long poll on idle partitions
        // would delay those left out.
        let is_partial = plan.is_partial;
        let max_wait = match plan.retry_at {
            _ if is_partial => Duration::ZERO,
            Some(retry_at) => config.fetch_max_wait.min(retry_at.saturating_duration_since(Instant::now())),
            None => config.fetch_max_wait,
        };
        let began = Instant::now();
        let result = fetcher.fetch(plan.wanted, max_wait, &mut grant).await;
        drop(grant);
        let summary = match result {
            Ok(summary) => summary,
            Err(_) if std::mem::take(&mut fetcher.link.is_abandoned) => {
                tracing::debug!(broker, "abandoned a slow response, because other consumers need its memory");
                fetcher.session.epoch.restart();
                continue;
            }
            Err(error) => {
                fetcher.fail(&error, backoff.is_fresh());
                backoff.wait().await;
                continue;
            }
        };
        backoff.reset();
        {
            let mut state = shared.state.lock();
            state.last_fetch = Some(Instant::now());
            state.fetches += 1;
        }
        fruitless = if summary.has_progress || began.elapsed() > max_wait / 2 && !max_wait.is_zero() {
            0
        } else {
            fruitless + 1
        };
        if summary.throttle_time_ms > 0 {
            sleep(crate::cluster::throttle(&config.client, summary.throttle_time_ms)).await;
        } else if is_partial && !summary.has_progress {
            let _ = timeout_at(deadline(config.fetch_max_wait), changed).await;
        } else if fruitless > MAX_FRUITLESS_FETCHES {
            sleep(config.client.retry_backoff.min(config.fetch_max_wait).max(Duration::from_millis(1))).await;
        }
    }
}

impl Fetcher<'_> {
    fn plan(&self, grant_bytes: usize) -> Plan {
        let (config, now) = (&self.shared.config, Instant::now());
        let mut state = self.shared.state.lock();
        let max_queued_bytes = if state.keeps_one_fetch { SMALL_FETCH_BYTES } else { usize::MAX };
        let (shares, loads) =
            (self.shared.shares(&state.assignment), Vec::from_iter(state.assignment.loads()));
        let (mut plan, mut brokers, mut wanted) = (Plan::default(), BTreeSet::new(), Vec::new());
        for ((id, partition), load) in state.assignment.partitions.iter_mut().zip(&loads) {
            if partition.phase != Phase::Fetching {
                continue;
            }
            if partition.paused_since.is_some() {
                plan.is_partial |= partition.source() == self.broker && !partition.is_paused_for_long();
                continue;
            }
            brokers.insert(partition.source());
            if partition.source() != self.broker {
                continue;
            }
            let refill_bytes = shares.refill_bytes(load);
            let is_full = load.held_bytes > refill_bytes || partition.queued_bytes > max_queued_bytes;
            partition.rejoin_below = is_full.then_some(refill_bytes.min(max_queued_bytes) + 1);
            if let Some(retry_at) = partition.retry_at.filter(|at| *at > now) {
                plan.retry_at = Some(plan.retry_at.map_or(retry_at, |other| other.min(retry_at)));
            } else if is_full || partition.awaits_turn {
                plan.is_partial = true;
            } else {
                let (offset, leader_epoch) = (partition.fetch_offset, partition.leadership.epoch);
                let in_session = self.session.partitions.get(id).filter(|old| old.offset == offset);
                // At the end of its log, one partition must be able to supply all that a long poll waits for.
                let awaited_bytes = if load.is_fetched {
                    config.fetch_min_bytes.min(config.max_partition_fetch_bytes)
                } else {
                    0
                };
                let (session_bytes, turn_bytes) =
                    (in_session.map(|old| old.max_bytes), self.link.turn_bytes(grant_bytes));
                let max_bytes = shares.fetch_bytes(load, session_bytes, turn_bytes).max(awaited_bytes);
                let (topic_id, version) = (partition.topic_id, partition.version);
                wanted.push((
                    partition.served,
                    id.clone(),
                    Wanted { topic_id, offset, leader_epoch, max_bytes, version },
                ));
            }
        }
        drop(state);
        wanted.sort_by_key(|(served, ..)| *served);
        Plan {
            wanted: wanted.into_iter().map(|(_, id, wanted)| (id, wanted)).collect(),
            brokers: brokers.len(),
            ..plan
        }
    }

    async fn fetch(
        &mut self,
        wanted: Vec<(TopicPartition, Wanted)>,
        max_wait: Duration,
        grant: &mut Grant<'_>,
    ) -> Result<Summary> {
        let (shared, config) = (self.shared, &self.shared.config);
        let bytes = |bytes: usize| i32::try_from(bytes).unwrap_or(i32::MAX);
        let reusable = match self.connection.take() {
            Some(old) => shared.cluster.reuse(old, &self.address).await,
            None => None,
        };
        let connection = match reusable {
            Some(connection) => Ok(connection),
            None => shared.cluster.open(&self.address).await,
        };
        let versions = connection.as_ref().ok().and_then(|open| open.writer.versions(ApiKey::Fetch));
        let supports_ids = versions.is_some_and(|versions| versions.contains(&TOPIC_ID_VERSION));
        let is_lowered = shared.account.shares_limit() && grant.bytes < config.fetch_max_bytes;
        let max_bytes = if is_lowered { self.link.whole_batches(grant.bytes) } else { grant.bytes };
        // A broker counts a partition only up to its size, so a lowered size must be enough to end a long poll.
        let sizes = wanted.iter().map(|(_, wanted)| wanted.max_bytes);
        let lowered = sizes.filter(|size| *size < config.max_partition_fetch_bytes);
        let min_bytes = lowered.fold(config.fetch_min_bytes.min(max_bytes), usize::min);
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: millis(max_wait),
            min_bytes: bytes(min_bytes),
            max_bytes: bytes(max_bytes),
            isolation_level: config.isolation_level as i8,
            rack_id: config.client_rack.clone().unwrap_or_default(),
            ..self.session.request(wanted, supports_ids)
        };
        // Return a failure to connect only now that the Fetch request is built, because the error must be applied to that
        // request's partitions.
        let mut connection = connection?;
        let watchdog = Watchdog::default();
        let exchange = async {
            let version = if self.session.uses_ids {
                connection.writer.common_version(ApiKey::Fetch, TOPIC_ID_VERSION..=NEW_LEADER_VERSION)?
            } else {
                connection.writer.version::<FetchRequest>()?
            };
            let sent = connection.writer.send(&request, version).await?;
            let mut frame = connection.reader.body(sent).await?;
            let parser = ResponseParser {
                shared,
                wanted: &self.session.partitions,
                grant,
                watchdog: &watchdog,
                link: &mut self.link,
                version,
            };
            let summary = parser.parse(&mut frame).await;
            summary.map_err(|error| connection.reader.error(error))
        };
        let timeout = config.client.request_timeout.saturating_add(max_wait);
        let summary = {
            let mut exchange = pin!(exchange);
            let exchange =
                poll_fn(|context| shared.cluster.activity().working(|| exchange.as_mut().poll(context)));
            tokio::select! {
                biased;
                summary = exchange => summary?,
                () = watchdog.expired(timeout) => return Err(Error::timeout(format!("Fetch from {}", self.address), timeout, None)),
            }
        };
        self.connection = Some(connection);
        let code = self.session.epoch.advance(summary.error, summary.session_id);
        check(code, || format!("fetching from {}", self.address))
            .map_err(|error| shared.cluster.interpret(Response::Fetch, error))?;
        if summary.has_progress {
            self.note_misses(max_bytes.saturating_sub(summary.records_bytes), &summary);
        }
        Ok(summary)
    }

    /// Finds the partitions with a backlog that got no batch, although the response's `unused_bytes` had space for them.
    fn note_misses(&mut self, unused_bytes: usize, &Summary { first_batch_bytes, served, .. }: &Summary) {
        self.link.max_served = None;
        let mut state = self.shared.state.lock();
        for (id, partition) in state.assignment.partitions.iter_mut().filter(|(_, it)| !it.is_fetched()) {
            if let Some(wanted) = self.session.partitions.get(id)
                && (partition.version, partition.fetch_offset) == (wanted.version, wanted.offset)
                && partition.failure.is_none()
            {
                if partition.history.would_fit(wanted.max_bytes.min(unused_bytes), first_batch_bytes) {
                    self.link.max_served = Some(served);
                } else if wanted.max_bytes <= unused_bytes {
                    partition.history.miss(wanted.max_bytes, first_batch_bytes);
                }
            }
        }
    }

    fn fail(&mut self, error: &Error, is_first: bool) {
        if is_first {
            tracing::warn!(broker = self.broker, %error, "a fetch failed; retrying");
        }
        if error.code().is_none() {
            self.shared.cluster.note_failure(&self.address);
        }
        self.session.epoch.restart();
        self.shared.update(|assignment| {
            self.session
                .partitions
                .iter()
                .for_each(|(id, wanted)| assignment.fail(&self.shared.cluster, id, wanted.version, error));
        });
    }
}
