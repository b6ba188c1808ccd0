//! `weir demo`: runs a broker with a small budget under a load that would take gigabytes elsewhere, and reports the result.
//!
//! Method: the broker is a child process of the same program in a temporary directory, so that its memory is its own.
//! The load runs in this process: clients that each send one huge request at once, clients that declare a large frame
//! and stall, then clients that each send one huge batch, then consumers that read from a remote store. A producer, a
//! consumer and a group member work beside them and measure. The kernel's figure for the broker's anonymous memory is sampled all the time.

mod attack;
mod broker;
mod chart;
mod large;
mod memory;
mod page;
mod remote;
mod report;
mod tally;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use attack::Plan;
use broker::BrokerProcess;
use memory::{Memory, Sampler};
pub(crate) use report::Report;

/// How long the demo's well-behaved clients run alone before the attack (`CALM`) and after it (`AFTER`).
const CALM: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(3);

/// The options of `weir demo`.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// For how many seconds the demo starts new huge requests.
    pub(crate) seconds: u64,
    /// The number of connections that each send a huge request.
    pub(crate) connections: usize,
    /// The number of 1 MiB batches in each of the demo's huge Produce requests.
    pub(crate) batches: i32,
    /// `memory.budget.bytes` of the broker.
    pub(crate) budget: String,
    /// Where the broker's directory is made; the system's temporary directory if `None`.
    pub(crate) dir: Option<PathBuf>,
}

/// Runs the demo.
///
/// # Errors
/// If the broker does not start or its memory cannot be sampled. A load that breaks the memory bound is not
/// an error here; the report shows it.
pub(crate) async fn run(options: &Options) -> Result<Report, String> {
    let live = ProgressDisplay::new();
    live.say(&format!("starting a broker with memory.budget.bytes={}", options.budget));
    let (mut broker, is_tiered) = match BrokerProcess::start(options, true).await {
        Err(error) if error.contains("the plan needs") => {
            live.say("this budget is too small for tiered storage: skipping remote reads");
            (BrokerProcess::start(options, false).await?, false)
        }
        started => (started?, true),
    };
    let sampler = Sampler::start(broker.pid())?;
    let plan = Plan::new(options)?;
    let attack = attack::Attack::prepare(broker.kafka(), plan).await?;
    let remote = if is_tiered {
        Some(remote::RemoteReads::prepare(broker.kafka(), plan, &broker.data_dir()).await?)
    } else {
        None
    };
    let large = large::LargeBatches::prepare(broker.kafka(), plan, broker.free_disk_bytes())
        .await
        .map_err(|error| error.to_string())?;
    live.say(&plan.sentence());

    let watched = live.watch(Arc::clone(&attack), broker.http(), sampler.memory());
    attack.start_well_behaved_clients()?;
    tokio::time::sleep(CALM).await;
    let began = sampler.mark();
    let attacked = attack.run().await;
    live.say(&format!(
        "attack: {} connections each send one batch of {} MiB",
        large.connections, plan.batches
    ));
    large.send().await;
    let remote = match remote {
        Some(reads) => {
            live.say(&format!(
                "attack: {} consumers each fetch {} MiB from tiered storage",
                reads.readers, reads.batches
            ));
            reads.run().await
        }
        None => remote::RemoteOutcome::default(),
    };
    let ended = sampler.mark();
    tokio::time::sleep(AFTER).await;
    let behaved = attack.stop_well_behaved_clients().await;
    watched.abort();
    let at_rest = memory::fetch(broker.http()).await.ok();
    let memory = sampler.stop();

    live.say("kill -9, restart, and read the large batches back");
    broker.crash().map_err(|error| format!("cannot restart the broker: {error}"))?;
    let sampler = Sampler::start(broker.pid())?;
    broker.ready().await?;
    let large = large.read_back().await;
    let restart_peak = sampler.stop().iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
    let logged_error = broker.first_error();
    live.clear();
    broker.stop().await;
    Ok(Report {
        plan,
        attacked,
        large,
        remote,
        behaved,
        memory,
        restart_peak,
        logged_error,
        at_rest,
        phases: (began, ended),
    })
}

/// Shows the demo's progress on standard error: as a progress bar on a terminal, and otherwise as a line every two seconds.
struct ProgressDisplay {
    bar: Option<indicatif::ProgressBar>,
}

impl ProgressDisplay {
    fn new() -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = indicatif::ProgressBar::new_spinner();
            if let Ok(style) = indicatif::ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        ProgressDisplay { bar }
    }

    fn say(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.println(text),
            None => eprintln!("{text}"),
        }
    }

    fn clear(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }

    fn watch(
        &self,
        attack: Arc<attack::Attack>,
        http: std::net::SocketAddr,
        memory: Memory,
    ) -> tokio::task::JoinHandle<()> {
        let bar = self.bar.clone();
        let every = Duration::from_millis(if bar.is_some() { 400 } else { 2000 });
        tokio::spawn(async move {
            let began = Instant::now();
            loop {
                tokio::time::sleep(every).await;
                let page = memory::fetch(http).await.unwrap_or_default();
                let line = format!(
                    "memory {} (peak {}) of {} · receive {} of {}, {} waiting · {}",
                    report::size(memory.last()),
                    report::size(memory.peak()),
                    report::size(page.limit),
                    report::size(page.receive_used),
                    report::size(page.receive_limit),
                    page.receive_waiters,
                    attack.progress(),
                );
                match &bar {
                    Some(bar) => bar.set_message(line),
                    None => eprintln!("{:>5.1} s  {line}", began.elapsed().as_secs_f64()),
                }
            }
        })
    }
}
