//! Writes the records of Cruise Control's metrics reporter, while `metric.reporters` names that reporter.
//!
//! The reporter is a client of its own cluster, as in Kafka. It has a thread and a runtime of its own, and nothing waits for
//! them, so a slow cluster or name server can delay neither a request nor the shutdown.
//!
//! Invariant: a report is streamed through the producer's fixed buffer. Only the rates of topics with traffic grow, and they
//! are leased.

mod cpu;
mod load;
mod record;
mod settings;
mod statistics;
mod topic;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use weir_budget::{BudgetError, Holder, Lease};
use weir_client::Producer;
use weir_metadata::properties::BrokerConfig;

use self::load::Load;
use self::record::Writer;
use self::settings::Settings;
use crate::broker::Broker;
use crate::plan::THREAD_BYTES;
use crate::runtime::{delaying_interval, now_ms};
use crate::telemetry::advice::SET_BUDGET;

const HOLDER: Holder = Holder::new("Cruise Control reporter", 0);
/// How often `metric.reporters`, which is a dynamic config, is read.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// The least time between two warnings about failed reports.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The threads that compress batches and resolve names for the reporter.
const BLOCKING_THREADS: usize = 2;
/// The memory for the reporter's connections to one broker, with their TLS sessions.
const BROKER_BYTES: u64 = 64 << 10;

/// Why a report was not written.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error("{0}; raise memory.budget.bytes{SET_BUDGET}")]
    Memory(#[from] BudgetError),
    #[error("{0}")]
    Client(#[from] weir_client::Error),
}

/// Starts the task that turns the reporter on and off. `address` is that of the first listener. The reporter ends when the
/// task is aborted.
pub(super) fn start(broker: &Arc<Broker>, address: Option<&SocketAddr>) -> JoinHandle<()> {
    let (broker, port) = (Arc::clone(broker), address.map(SocketAddr::port));
    tokio::spawn(async move {
        let (mut timer, mut running) = (delaying_interval(WATCH_EVERY), None);
        loop {
            timer.tick().await;
            if !broker.config.load().reports_to_cruise_control() {
                running = None;
            } else if running.is_none() {
                running = Some(spawn(Arc::clone(&broker), port));
            }
        }
    })
}

/// What is wrong with the reporter's settings, without connecting. It blocks while it reads the key stores.
pub(super) fn problems(config: &BrokerConfig) -> Vec<String> {
    if !config.reports_to_cruise_control() {
        return Vec::new();
    }
    let problems = Settings::new(config, None).map_or_else(|reason| vec![reason], |it| it.warnings);
    problems.iter().map(|text| config.hide(text)).collect()
}

/// Runs the reporter on a new thread until the returned sender is dropped.
fn spawn(broker: Arc<Broker>, port: Option<u16>) -> oneshot::Sender<()> {
    let (stop, stopped) = oneshot::channel();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().max_blocking_threads(BLOCKING_THREADS).thread_name("weir-reporter");
    let spawned = std::thread::Builder::new().name("weir-reporter".to_owned()).spawn(move || {
        let runtime = match builder.build() {
            Ok(runtime) => runtime,
            Err(error) => return tracing::warn!("cannot start the Cruise Control reporter: {error}"),
        };
        // The lease outlives the runtime, whose tasks hold the producer's buffers.
        let mut lease = broker.memory.budgets.connections.empty_lease(HOLDER);
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = run(&broker, port, &mut lease) => {}
            }
        });
        runtime.shutdown_background();
    });
    if let Err(error) = spawned {
        tracing::warn!("cannot start the Cruise Control reporter: {error}");
    }
    stop
}

async fn run(broker: &Broker, port: Option<u16>, lease: &mut Lease) {
    let config = &broker.node.static_config;
    let settings = match Settings::new(config, port) {
        Ok(settings) => settings,
        Err(reason) => return tracing::warn!("{}", config.hide(&reason)),
    };
    for warning in &settings.warnings {
        tracing::warn!("{}", config.hide(warning));
    }
    let interval_ms = settings.interval.as_millis() as u64;
    tracing::info!(topic = config.hide(&settings.topic), interval_ms, "reporting to Cruise Control");
    let mut timer = delaying_interval(settings.interval);
    timer.tick().await;
    let load = Load::new(broker, settings.interval, lease.budget().empty_lease(HOLDER));
    let mut reporter = Reporter { broker, settings: &settings, lease, load, producer: None };
    let (mut warned_at, mut suppressed) = (None::<Instant>, 0_u64);
    // Create the topic now. If this fails, the first report tries again and logs the reason.
    let _ = reporter.connect().await;
    let mut is_failing = false;
    loop {
        timer.tick().await;
        match reporter.report().await {
            Ok(()) if is_failing => {
                is_failing = false;
                tracing::info!("the reports to Cruise Control have resumed");
            }
            Ok(()) => {}
            Err(_) if warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) => suppressed += 1,
            Err(error) => {
                let reason = config.hide(&error.to_string());
                tracing::warn!(suppressed, "cannot report to Cruise Control: {reason}");
                (warned_at, suppressed, is_failing) = (Some(Instant::now()), 0, true);
                reporter.disconnect().await;
            }
        }
    }
}

struct Reporter<'a> {
    broker: &'a Broker,
    settings: &'a Settings,
    /// The memory of the threads and the client. It is kept between reports, so that a broker whose memory has filled up can
    /// still be relieved by a rebalance.
    lease: &'a mut Lease,
    load: Load,
    producer: Option<Producer>,
}

impl Reporter<'_> {
    /// Returns the producer. Before it makes a new one, it creates the topic if the settings ask for that.
    async fn connect(&mut self) -> Result<Producer, ReportError> {
        let brokers = self.broker.image().cluster().brokers().len().max(1) as u64;
        let threads = 1 + BLOCKING_THREADS as u64;
        self.lease.try_cover(self.settings.client_bytes + threads * THREAD_BYTES + brokers * BROKER_BYTES)?;
        if let Some(producer) = &self.producer {
            return Ok(producer.clone());
        }
        topic::prepare(self.broker, self.settings).await;
        Ok(self.producer.insert(Producer::connect_lazy(self.settings.producer.clone())?).clone())
    }

    /// Closes the producer. The next one reads the key stores again, and gets a new producer id.
    async fn disconnect(&mut self) {
        if let Some(producer) = self.producer.take() {
            // Its undelivered records belong to the failure that was just logged.
            let _ = producer.close().await;
        }
    }

    async fn report(&mut self) -> Result<(), ReportError> {
        let producer = self.connect().await?;
        // Wait for the topic before measuring, so that the records' time is not stale when they arrive.
        producer.partitions_for(&self.settings.topic).await?;
        let mut writer = Writer::new(&producer, &self.settings.topic, self.broker.node.id, now_ms());
        self.load.report(self.broker, &mut writer).await?;
        Ok(producer.flush().await?)
    }
}
