//! The attack load of `weir demo`: concurrent huge requests and connections that stall after a size prefix, alongside three
//! well-behaved clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Barrier, Notify, oneshot};
use tokio::task::JoinSet;
use weir_protocol::records::{BatchBuilder, Codec};

use super::Options;
use super::tally::{Outcome, Tally, lock};
use crate::load::LoadError;
use crate::load::client::Client;
use crate::load::fetch::fetch;
use crate::load::member::Member;
use crate::load::produce::{Produce, batch_of};

const FLOODED: &str = "flood";
const BEHAVED: &str = "orders";
/// The demo's well-behaved producer generates new records at this interval.
const PACE: Duration = Duration::from_millis(10);
const RECORDS_A_BEAT: usize = 10;
/// The well-behaved producer puts the records of at most this many `PACE` intervals in one request.
const MAX_DUE: u32 = 500;
const RECORD_BYTES: usize = 100;
/// How long a huge request may take, from its first byte to its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the demo's consumer may take to read all records that the broker has acknowledged.
const CATCH_UP: Duration = Duration::from_secs(60);

/// The shortest group session timeout that a broker accepts by default.
pub(super) const SESSION_TIMEOUT_MS: i32 = 6000;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The numbers of connections and the request sizes of the demo's load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Connections that each send a huge request at once.
    pub(crate) floods: usize,
    /// The number of batches in a huge request, one for each partition.
    pub(crate) batches: i32,
    /// The size in bytes of one batch in a huge Produce request.
    pub(crate) batch_bytes: usize,
    /// The number of connections that send a size prefix and then stall.
    pub(crate) stalled_connections: usize,
    /// The frame size that the stalled connections declare.
    pub(crate) declared_bytes: i32,
    /// How long new huge requests are sent.
    pub(crate) seconds: u64,
}

impl Plan {
    pub(super) fn new(options: &Options) -> Result<Self, String> {
        let batch_bytes = batch_of(1 << 20, now_ms()).map_err(|error| error.to_string())?.len();
        Ok(Plan {
            floods: options.connections,
            batches: options.batches,
            batch_bytes,
            stalled_connections: 200,
            declared_bytes: 100 << 20,
            seconds: options.seconds,
        })
    }

    /// The total bytes of the batches in one of the demo's huge Produce requests.
    pub(crate) fn request_bytes(&self) -> u64 {
        self.batches as u64 * self.batch_bytes as u64
    }

    /// The memory that a broker would need if it read whole requests into memory and trusted size prefixes.
    pub(crate) fn asked_bytes(&self) -> u64 {
        self.floods as u64 * self.request_bytes()
            + self.stalled_connections as u64 * self.declared_bytes as u64
    }

    pub(super) fn sentence(&self) -> String {
        format!(
            "attack: {} connections concurrently send a produce request of {}, and {} more declare a request of {} and stall; \
             {} in total",
            self.floods,
            super::report::size(self.request_bytes()),
            self.stalled_connections,
            super::report::size(self.declared_bytes as u64),
            super::report::size(self.asked_bytes()),
        )
    }
}

pub(super) fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// The measured outcome of the demo's load of huge requests and stalled connections.
#[derive(Clone, Debug)]
pub(crate) struct Attacked {
    /// The counts, errors and latencies of the demo's huge produce requests.
    pub(crate) floods: Outcome,
    /// The time from the first byte to the last response.
    pub(crate) took: Duration,
    /// The number of stalled connections that were still open when the load ended.
    pub(crate) stalled_open: u64,
}

/// The outcome of the well-behaved clients.
#[derive(Clone, Debug)]
pub(crate) struct WellBehavedOutcome {
    /// The counts, errors and latencies of the well-behaved producer's requests.
    pub(crate) producer: Outcome,
    /// The measurements of the records that the well-behaved consumer read. A record's latency runs from when it was due at
    /// the producer until it was consumed.
    pub(crate) consumer: Outcome,
    /// The measurements of the heartbeats that the demo's group member sends.
    pub(crate) heartbeats: Outcome,
    /// The number of records that were acknowledged but not consumed.
    pub(crate) missing: u64,
}

/// Counts a stalled connection as open until this guard is dropped.
struct Open<'a>(&'a AtomicU64);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All of the demo's clients that run against one broker.
pub(super) struct Attack {
    address: SocketAddr,
    plan: Plan,
    batch: Vec<u8>,
    floods: Tally,
    stalled_open: AtomicU64,
    producer: Tally,
    consumer: Tally,
    heartbeats: Tally,
    produced: AtomicU64,
    producing: AtomicBool,
    end: std::sync::Mutex<Option<oneshot::Receiver<()>>>,
    zero: Instant,
}

impl Attack {
    /// Creates the demo's two topics: one to flood, and one for the well-behaved clients.
    pub(super) async fn prepare(address: SocketAddr, plan: Plan) -> Result<Arc<Self>, String> {
        let fail = |error: LoadError| error.to_string();
        let mut client = Client::connect(address, "weir-demo").await.map_err(fail)?;
        client.create_topic(FLOODED, plan.batches, &[]).await.map_err(fail)?;
        client.create_topic(BEHAVED, 1, &[("retention.bytes", "-1")]).await.map_err(fail)?;
        Ok(Arc::new(Attack {
            address,
            plan,
            batch: batch_of(1 << 20, now_ms()).map_err(fail)?,
            floods: Tally::default(),
            stalled_open: AtomicU64::new(0),
            producer: Tally::default(),
            consumer: Tally::default(),
            heartbeats: Tally::default(),
            produced: AtomicU64::new(0),
            producing: AtomicBool::new(true),
            end: std::sync::Mutex::default(),
            zero: Instant::now(),
        }))
    }

    /// A one-line summary of the progress.
    pub(super) fn progress(&self) -> String {
        let errors: u64 = [&self.floods, &self.producer, &self.consumer, &self.heartbeats]
            .iter()
            .map(|tally| tally.errors.load(Ordering::Relaxed))
            .sum();
        format!(
            "{} large requests completed, {} stalled connections open, {} producer records acknowledged, {errors} errors",
            self.floods.completed.load(Ordering::Relaxed),
            self.stalled_open.load(Ordering::Relaxed),
            self.produced.load(Ordering::Relaxed),
        )
    }

    /// Starts the well-behaved clients on a thread of their own, so that their latencies measure the broker
    /// and not this program's own load.
    pub(super) fn start_well_behaved_clients(self: &Arc<Self>) -> Result<(), String> {
        let fail = |error: std::io::Error| format!("cannot start the clients: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(fail)?;
        let attack = Arc::clone(self);
        let (ended, end) = oneshot::channel();
        *lock(&self.end) = Some(end);
        let thread = std::thread::Builder::new().name("clients".to_string()).spawn(move || {
            runtime.block_on(async {
                let consumer = tokio::spawn(Arc::clone(&attack).consume());
                let ((), member) = tokio::join!(Arc::clone(&attack).produce(), attack.stay_in_group());
                if let Err(error) = member {
                    attack.heartbeats.failed(&error);
                }
                // Wait, up to a timeout, until the consumer has read all acknowledged records.
                let deadline = Instant::now() + CATCH_UP;
                while attack.missing() > 0 && Instant::now() < deadline {
                    tokio::time::sleep(PACE).await;
                }
                consumer.abort();
            });
            // Ignore a failure to signal that the well-behaved clients have finished: the receiver is gone if the demo was
            // interrupted.
            let _ = ended.send(());
        });
        thread.map(drop).map_err(fail)
    }

    /// Acknowledged records that the consumer has not seen.
    fn missing(&self) -> u64 {
        let seen = self.consumer.completed.load(Ordering::Relaxed);
        self.produced.load(Ordering::Relaxed).saturating_sub(seen)
    }

    /// Runs the load until its time has elapsed and all huge requests have a response.
    pub(super) async fn run(self: &Arc<Self>) -> Attacked {
        let stop = Arc::new(Notify::new());
        let mut stalled_connections = JoinSet::new();
        for _ in 0..self.plan.stalled_connections {
            stalled_connections.spawn(Arc::clone(self).stall(Arc::clone(&stop)));
        }
        let start = Arc::new(Barrier::new(self.plan.floods + 1));
        let mut floods = JoinSet::new();
        for _ in 0..self.plan.floods {
            floods.spawn(Arc::clone(self).flood(Arc::clone(&start)));
        }
        start.wait().await;
        let began = Instant::now();
        while floods.join_next().await.is_some() {}
        let took = began.elapsed();
        let stalled_open = self.stalled_open.load(Ordering::Relaxed);
        stop.notify_waiters();
        stalled_connections.shutdown().await;
        Attacked { floods: self.floods.outcome(), took, stalled_open }
    }

    /// Stops the well-behaved clients. The consumer stops once it has read all acknowledged records.
    pub(super) async fn stop_well_behaved_clients(&self) -> WellBehavedOutcome {
        self.producing.store(false, Ordering::Relaxed);
        let end = lock(&self.end).take();
        if let Some(end) = end {
            // If the thread of the well-behaved clients panicked, report the measurements that it had collected.
            let _ = end.await;
        }
        WellBehavedOutcome {
            producer: self.producer.outcome(),
            consumer: self.consumer.outcome(),
            heartbeats: self.heartbeats.outcome(),
            missing: self.missing(),
        }
    }

    async fn flood(self: Arc<Self>, start: Arc<Barrier>) {
        let connected = Client::connect(self.address, "flood").await;
        start.wait().await;
        let mut client = match connected {
            Ok(client) => client,
            Err(error) => return self.floods.failed(&error),
        };
        let until = Instant::now() + Duration::from_secs(self.plan.seconds);
        loop {
            self.floods.sending();
            let began = Instant::now();
            let request =
                Produce { topic: FLOODED, partitions: self.plan.batches, acks: -1, batch: &self.batch };
            match request.send_within(&mut client, REQUEST_TIMEOUT).await {
                Ok(()) => self.floods.completed([began.elapsed()]),
                Err(error) => return self.floods.failed(&error),
            }
            if Instant::now() >= until {
                return;
            }
        }
    }

    async fn stall(self: Arc<Self>, stop: Arc<Notify>) {
        let Ok(mut stream) = TcpStream::connect(self.address).await else { return };
        if stream.write_all(&self.plan.declared_bytes.to_be_bytes()).await.is_err() {
            return;
        }
        self.stalled_open.fetch_add(1, Ordering::Relaxed);
        let _open = Open(&self.stalled_open);
        let mut byte = [0];
        tokio::select! {
            // The broker never responds to the incomplete frame, so this read ends only when the connection closes.
            _ = stream.read(&mut byte) => {}
            () = stop.notified() => {}
        }
    }

    /// Runs the well-behaved producer. Like Kafka's producer, it sends all records that have become due since its last
    /// request in the next one, up to `MAX_DUE` intervals' worth.
    async fn produce(self: Arc<Self>) {
        let mut client = Client::connect(self.address, "orders-producer").await.ok();
        let mut next_due = Instant::now();
        while self.producing.load(Ordering::Relaxed) {
            tokio::time::sleep_until(next_due.into()).await;
            let late = next_due.elapsed().as_nanos() / PACE.as_nanos();
            let count = u32::try_from(late + 1).unwrap_or(u32::MAX).min(MAX_DUE);
            self.producer.sending();
            match self.produce_once(&mut client, next_due, count).await {
                Ok(()) => self.producer.completed((0..count).map(|beat| (next_due + PACE * beat).elapsed())),
                Err(error) => {
                    self.producer.failed(&error);
                    client = Client::connect(self.address, "orders-producer").await.ok();
                }
            }
            next_due += PACE * count;
        }
    }

    async fn produce_once(
        &self,
        client: &mut Option<Client>,
        next_due: Instant,
        beats: u32,
    ) -> Result<(), LoadError> {
        let client = client.as_mut().ok_or_else(|| std::io::Error::from(std::io::ErrorKind::NotConnected))?;
        let mut value = [b'.'; RECORD_BYTES];
        let mut builder = BatchBuilder::new(Codec::None);
        for beat in 0..beats {
            let due = next_due + PACE * beat;
            let due_us = due.saturating_duration_since(self.zero).as_micros() as u64;
            value[..8].copy_from_slice(&due_us.to_be_bytes());
            for _ in 0..RECORDS_A_BEAT {
                builder.append(now_ms(), None, Some(&value), &[])?;
            }
        }
        let batch = builder.build()?;
        Produce { topic: BEHAVED, partitions: 1, acks: -1, batch: &batch }.send(client).await?;
        self.produced.fetch_add(u64::from(beats) * RECORDS_A_BEAT as u64, Ordering::Relaxed);
        Ok(())
    }

    async fn stay_in_group(&self) -> Result<(), LoadError> {
        let client = Client::connect(self.address, "orders-member").await?;
        let mut member = Member::join(client, BEHAVED, SESSION_TIMEOUT_MS).await?;
        while self.producing.load(Ordering::Relaxed) {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            let began = Instant::now();
            self.heartbeats.sending();
            member.heartbeat().await?;
            self.heartbeats.completed([began.elapsed()]);
        }
        Ok(())
    }

    async fn consume(self: Arc<Self>) {
        let mut client = Client::connect(self.address, "orders-consumer").await.ok();
        let mut offset = 0;
        loop {
            let result = self.consume_once(&mut client, offset).await;
            match result {
                Ok(next) => offset = next,
                Err(error) => {
                    self.consumer.failed(&error);
                    client = Client::connect(self.address, "orders-consumer").await.ok();
                    tokio::time::sleep(PACE).await;
                }
            }
        }
    }

    async fn consume_once(&self, client: &mut Option<Client>, offset: i64) -> Result<i64, LoadError> {
        let client = client.as_mut().ok_or_else(|| std::io::Error::from(std::io::ErrorKind::NotConnected))?;
        self.consumer.sending();
        fetch(client, BEHAVED, 0, offset, |record| {
            // Each record's value begins with the time at which it was due to be sent.
            let due_us =
                record.value.and_then(|value| value.first_chunk()).map_or(0, |b| u64::from_be_bytes(*b));
            let took = self.zero.elapsed().saturating_sub(Duration::from_micros(due_us));
            self.consumer.completed([took]);
        })
        .await
    }
}
