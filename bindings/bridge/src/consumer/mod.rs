//! The consumer's state, and the calls that only read it or delegate to the client.

mod partitions;
mod requests;
mod rounds;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use weir_client::embed::{Control, Hosting, Reader, failed_token, with_client};

use self::partitions::Subscribed;
pub use self::waiting::{Limits, Step};
use crate::host::Relay;
use crate::logins::Logins;
use crate::logs::Logs;
use crate::process::Seat;
use crate::runtime::Tasks;
use crate::tokens::Tokens;
use crate::{
    ConsumerStatus, Dialect, Error, Event, GroupMetadata, Kind, LogLine, OAuthToken, Options, PartitionState,
    PoolMetrics, Prefetch, Process, Result, guard,
};

/// A consumer that any thread may call, also while it handles an [`Event`]. Only [`poll`](Self::poll) and
/// [`wait`](Self::wait) block.
///
/// Dropping it stops it without a commit or a callback. A member tries to leave its group in the background.
pub struct Consumer {
    reader: Mutex<Reader>,
    control: Control,
    relay: Relay,
    tokens: Arc<Tokens>,
    logs: Arc<Logs>,
    subscribed: Mutex<Option<Subscribed>>,
    lifecycle: Arc<Lifecycle>,
    is_woken: AtomicBool,
    /// Whether a partition may be stopped by an error. It is set when a poll returns such an error, and cleared when a poll
    /// finds all partitions running.
    may_be_stopped: AtomicBool,
    runtime: Tasks,
    seat: Seat,
}

#[derive(Default)]
struct Lifecycle {
    /// The number of `unsubscribe` and `close` calls that are running. While there are any, they run the steps of a
    /// rebalance, which polls normally do.
    departures: AtomicUsize,
    is_closing: AtomicBool,
    is_closed: AtomicBool,
}

/// A snapshot of a consumer's metrics. The counts begin when the consumer is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metrics {
    /// The metrics of the consumer's memory pool, which `buffer.memory` limits.
    pub pool: PoolMetrics,
    /// The state of each partition that is assigned to the consumer.
    pub partitions: Vec<PartitionState>,
    /// The number of delivered records.
    pub records_consumed: u64,
    /// The total uncompressed bytes of the records delivered to the application.
    pub bytes_consumed: u64,
    /// The number of Fetch responses.
    pub fetches: u64,
    /// The number of successful commit requests.
    pub commits: u64,
    /// The number of rebalances that ended with an assignment.
    pub rebalances: u64,
}

impl Consumer {
    /// Starts a consumer that shares nothing with others. It makes no request.
    pub fn new(options: Options) -> Result<Self> {
        Self::in_process(options, &Arc::default())
    }

    /// Starts a consumer on the threads of `process` and within its memory limit. It makes no request.
    pub fn in_process(options: Options, process: &Arc<Process>) -> Result<Self> {
        guard(|| Self::start(options, process))
    }

    /// The threads and the memory limit that this consumer shares with others.
    pub fn process(&self) -> &Arc<Process> {
        &self.seat.0
    }

    /// Sets when partitions are prefetched (`rule`), and limits the prefetched data to `bytes` even if `buffer.memory`
    /// allows more.
    pub fn limit_prefetch(&self, rule: Prefetch, bytes: usize) {
        self.control.limit_prefetch(rule, bytes);
    }

    fn start(options: Options, process: &Arc<Process>) -> Result<Self> {
        let (mut config, seat) = process.admit(&options)?;
        let logs = Logs::new(options.log_level);
        let runtime = Tasks::new(process.threads()?);
        let handle = Handle::clone(&runtime);
        let (_logs, _runtime) = (logs.enter(), handle.enter());

        let (relay, tokens) =
            (Relay::new(options.dialect, options.reports_auto_commits), Arc::<Tokens>::default());
        if options.asks_for_tokens {
            relay.events.tell(Event::Token);
            runtime.spawn(tokens.clone().refresh(relay.events.clone()));
            let tokens = tokens.clone();
            config = with_client(config, |client| client.oauth_token_callback(move || tokens.clone().get()));
        }
        let Options { assignors, is_cooperative, reports_ends, .. } = options;
        let mut hosting = Hosting::new(relay.clone(), assignors, is_cooperative);
        hosting.follows_java = relay.dialect == Dialect::Java;
        let reader = Reader::start(config, hosting, relay.clone(), reports_ends)?;
        if relay.dialect == Dialect::Java {
            reader.defer_lookups();
        }
        let control = reader.control();
        runtime.spawn(relay.commits.clone().run(control.clone()));
        Ok(Self {
            reader: Mutex::new(reader),
            control,
            relay,
            tokens,
            logs: logs.clone(),
            subscribed: Mutex::default(),
            lifecycle: Arc::default(),
            is_woken: AtomicBool::new(false),
            may_be_stopped: AtomicBool::new(false),
            runtime,
            seat,
        })
    }

    /// Gives the consumer an OAUTHBEARER token with its remaining lifetime, or the reason why the application could not get
    /// one.
    pub fn set_token(&self, token: Result<(OAuthToken, Duration), String>) {
        self.relay.events.take_if(|event| matches!(event, Event::Token));
        self.tokens.set(token);
    }

    /// Makes each OAUTHBEARER login wait for a token from [`answer_login`](Self::answer_login), in place of those from
    /// [`set_token`](Self::set_token). Call it before the consumer's first request.
    pub fn ask_for_each_login(&self) {
        self.relay.events.take_if(|event| matches!(event, Event::Token));
        self.tokens.logins.get_or_init(Logins::default);
    }

    /// Blocks for up to `slice`, and returns whether a login waits for its token. Call it on a thread of its own, because
    /// connections also log in while the application is busy.
    pub fn wait_for_login(&self, slice: Duration) -> bool {
        self.tokens.logins.get().is_some_and(|logins| logins.wait(slice))
    }

    /// Gives the oldest waiting login its token, or the reason for which its authentication fails.
    pub fn answer_login(&self, token: Result<OAuthToken, String>) {
        if let Some(logins) = self.tokens.logins.get() {
            logins.answer(token.unwrap_or_else(failed_token));
        }
    }

    /// Replaces `sasl.username` and `sasl.password` for later logins.
    pub fn set_credentials(&self, username: &str, password: &str) -> Result<()> {
        self.call(|| Ok(self.control.set_credentials(username, password)?))
    }

    /// The consumer's group metadata, which a transactional producer needs to commit its offsets.
    pub fn group_metadata(&self) -> Result<GroupMetadata> {
        self.call(|| {
            self.check_group()?;
            Ok(self.control.group_metadata()?)
        })
    }

    /// The values that the binding reports as metrics.
    pub fn metrics(&self) -> Metrics {
        let totals = self.control.totals();
        Metrics {
            pool: self.control.memory_pool().metrics(),
            partitions: self.control.partition_states(),
            records_consumed: totals.records,
            bytes_consumed: totals.bytes,
            fetches: totals.fetches,
            commits: self.relay.commits.succeeded.load(Ordering::Relaxed),
            rebalances: self.relay.rebalances.load(Ordering::Relaxed),
        }
    }

    /// The measurements of connections and requests, which begin when they are enabled.
    pub fn activity(&self) -> &crate::Activity {
        self.control.activity()
    }

    /// The consumer's health: why its requests fail, if they do, and its group membership state.
    pub fn status(&self) -> ConsumerStatus {
        self.control.status()
    }

    /// Takes the log lines that the consumer has written since this method was last called.
    pub fn drain_logs(&self) -> Vec<LogLine> {
        self.logs.drain()
    }

    /// Runs `call` if the consumer is open, with its log lines collected and its panic caught.
    fn call<T>(&self, call: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.lifecycle.is_closed.load(Ordering::Acquire) {
            return Err(Error::closed());
        }
        let _logs = self.logs.enter();
        guard(call)
    }

    fn check_group(&self) -> Result<()> {
        match self.control.has_group() {
            true => Ok(()),
            false => Err(Error::new(Kind::NoGroup, "the consumer needs a group.id for this call")),
        }
    }
}
