//! Starts a child, watches it, restarts it and stops it, on a thread that lives as long as the child may.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::BufMut;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::watch;

use crate::files::TemporaryDirectory;
use crate::frame::{DENIAL_ID, HEARTBEAT_ID, METRICS_ID, START_ID, Status, put_bytes, read_response};
use crate::process::{self, EXIT_TIMEOUT, OUT_OF_MEMORY_CODE, wait_until};
use crate::{Denial, Launch, Metrics, Program, Session, output};

const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// After a failure, a child JVM must run for this long before the failure is no longer reported and no longer raises the
/// restart backoff.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How long a child gets between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Metrics older than this come from a hung child and are not reported.
const METRICS_LIFETIME: Duration = Duration::from_secs(15);

/// Keeps a child running until it is stopped or dropped.
pub struct Supervisor {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The health of a child JVM, as reported to monitoring.
#[derive(Clone, Debug)]
pub struct Health {
    /// The reason why the child JVM is down, or was restarted recently.
    pub problem: Option<String>,
    /// How often the child has exited without being stopped.
    pub failures: u64,
    /// How many of the child JVM's unexpected exits were for lack of memory.
    pub memory_failures: u64,
    /// How many operations a controller has denied.
    pub denials: u64,
    /// The child's anonymous memory, measured at most a second ago.
    pub memory_bytes: u64,
}

struct Shared {
    launch: Launch,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    session: Option<Arc<Session>>,
    /// When the current process completed its startup.
    ready_since: Option<Instant>,
    last_failure: Option<String>,
    failures: u64,
    memory_failures: u64,
    denials: u64,
    metrics: Option<(Instant, Metrics)>,
    memory_bytes: u64,
    is_stopping: bool,
}

impl State {
    fn is_stable(&self) -> bool {
        self.ready_since.is_some_and(|since| since.elapsed() >= STABLE_AFTER)
    }
}

impl Supervisor {
    /// The memory that a supervisor uses in this process: two threads and their buffers.
    pub const MEMORY_BYTES: u64 = 256 * 1024;

    /// Starts the child without waiting for it.
    ///
    /// # Errors
    /// No thread could be started.
    pub fn start(launch: Launch) -> io::Result<Self> {
        let shared = Arc::new(Shared { launch, state: watch::Sender::default() });
        let own = Arc::clone(&shared);
        let thread = thread::Builder::new().name("weir-jvm".to_owned()).spawn(move || own.supervise())?;
        Ok(Self { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Returns the settings with which the child JVM is launched.
    pub fn launch(&self) -> &Launch {
        &self.shared.launch
    }

    /// The session with the running child. It waits only for the child's first startup.
    ///
    /// # Errors
    /// The reason why no child is running.
    pub async fn session(&self) -> Result<Arc<Session>, String> {
        let mut changes = self.shared.state.subscribe();
        let is_decided = |it: &State| it.ready_since.is_some() || it.failures > 0 || it.is_stopping;
        let state = changes.wait_for(is_decided).await.map_err(|error| error.to_string())?;
        let session = state.session.clone().filter(|_| state.ready_since.is_some());
        session.ok_or_else(|| state.last_failure.clone().unwrap_or_else(|| "weir is stopping".to_owned()))
    }

    /// Returns the child JVM's current health: its problem, if any, and its failure counts.
    pub fn health(&self) -> Health {
        let state = self.shared.state.borrow();
        let outcome = if state.ready_since.is_some() { "was restarted" } else { "is being restarted" };
        let failure = state.last_failure.as_ref().filter(|_| !state.is_stable());
        Health {
            problem: failure.map(|reason| format!("{reason}; it {outcome}")),
            failures: state.failures,
            memory_failures: state.memory_failures,
            denials: state.denials,
            memory_bytes: state.memory_bytes,
        }
    }

    /// The metrics of a controller, about a second old. There are none while it is down or hangs.
    pub fn metrics(&self) -> Metrics {
        let latest = self.shared.state.borrow().metrics.clone();
        latest.filter(|(at, _)| at.elapsed() < METRICS_LIFETIME).map(|(_, it)| it).unwrap_or_default()
    }

    /// Tells the child JVM to shut down, and blocks until it has exited.
    pub fn stop(&self) {
        self.shared.state.send_modify(|state| {
            state.is_stopping = true;
            state.session.iter().for_each(|session| session.close());
        });
        if let Some(thread) = self.thread.lock().take() {
            thread.thread().unpark();
            // Ignore a panic of the supervisor thread: the panic hook has logged it, and the child has died with the thread.
            let _ = thread.join();
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn is_stopping(&self) -> bool {
        self.state.borrow().is_stopping
    }

    fn supervise(self: Arc<Self>) {
        let mut backoff = FIRST_BACKOFF;
        while !self.is_stopping() {
            let what = self.run_once().unwrap_or_else(|error| format!("cannot be started: {error}"));
            let reason = format!("{} {what}", self.launch.program);
            if !self.is_stopping() {
                tracing::warn!("{reason}");
            }
            self.state.send_modify(|state| {
                backoff = if state.is_stable() { FIRST_BACKOFF } else { (backoff * 2).min(MAX_BACKOFF) };
                if let Some(session) = state.session.take() {
                    session.fail_calls(&reason);
                }
                (state.ready_since, state.metrics, state.memory_bytes) = (None, None, 0);
                (state.last_failure, state.failures) = (Some(reason), state.failures + 1);
            });
            if !self.is_stopping() {
                thread::park_timeout(backoff);
            }
        }
    }

    /// Runs one process until it exits, and returns a description of how it ended.
    fn run_once(self: &Arc<Self>) -> io::Result<String> {
        let temporary = TemporaryDirectory::new(self.launch.spare_directory.as_deref());
        let ((socket, input), (output, writer)) = (UnixStream::pair()?, io::pipe()?);
        socket.set_read_timeout(Some(self.launch.timeout))?;
        socket.set_write_timeout(Some(self.launch.timeout))?;
        let last_line = Arc::new(Mutex::default());
        let (own, last) = (Arc::clone(self), Arc::clone(&last_line));
        let forwarder = (thread::Builder::new().name("weir-jvm-output".to_owned()))
            .spawn(move || output::forward(output, &own.launch, &last))?;
        let mut child = (self.launch.command(temporary.as_ref())?)
            .stdin(OwnedFd::from(input))
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        let session = Arc::new(Session::new(socket));
        self.state.send_modify(|state| state.session = Some(Arc::clone(&session)));
        let kill_reason = self.serve(&session, &child).err().or_else(|| session.kill_reason.get().cloned());
        let status = self.end(&mut child, kill_reason.is_some())?;
        wait_until(EXIT_TIMEOUT, || forwarder.is_finished());
        Ok(kill_reason.unwrap_or_else(|| self.explain_exit(status, &last_line.lock())))
    }

    fn count_memory_failure(&self) {
        self.state.send_modify(|state| state.memory_failures += 1);
    }

    /// Passes the child's responses to the waiting callers until its socket closes. If this returns an error, the child must
    /// be killed.
    fn serve(&self, session: &Session, child: &Child) -> Result<(), String> {
        let (began, timeout, mut is_starting) = (Instant::now(), self.launch.timeout, true);
        // Do not time out a controller's startup: it first loads its metadata, for which Kafka has no time limit.
        let has_start_limit = self.launch.program != Program::Controller;
        session.send(START_ID, &self.start_request());
        while !self.is_stopping() {
            let (id, response) = match read_response(&mut &session.socket) {
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    return Err(format!("is broken: {error}"));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(format!("has sent no heartbeat for {} ms", timeout.as_millis()));
                }
                Err(_) => break,
            };
            match id {
                START_ID if response.status == Status::Done => {
                    is_starting = false;
                    tracing::info!(pid = child.id(), "{} has started", self.launch.program);
                    self.state.send_modify(|state| state.ready_since = Some(Instant::now()));
                }
                START_ID => {
                    return Err(format!("failed to start: {}", self.launch.redact(&response.payload)));
                }
                HEARTBEAT_ID if is_starting && has_start_limit && began.elapsed() > timeout => {
                    return Err(format!("did not start within {} ms", timeout.as_millis()));
                }
                HEARTBEAT_ID => self.check_memory(child)?,
                METRICS_ID => {
                    let latest = (Instant::now(), Metrics::new(&response.payload));
                    self.state.send_modify(|state| state.metrics = Some(latest));
                }
                DENIAL_ID => {
                    let denial =
                        Denial::parse(&response.payload).ok_or("is broken: a denial is malformed")?;
                    self.state.send_modify(|state| state.denials += 1);
                    (self.launch.on_denial)(&denial);
                }
                _ => session.deliver(id, response),
            }
        }
        Ok(())
    }

    fn start_request(&self) -> Vec<u8> {
        let (Launch { arguments, properties, .. }, mut body) = (&self.launch, Vec::new());
        body.put_u32(arguments.len() as u32);
        arguments.iter().for_each(|argument| put_bytes(&mut body, argument));
        body.put_u32(properties.len() as u32);
        properties.iter().flat_map(|(name, value)| [name, value]).for_each(|text| put_bytes(&mut body, text));
        body
    }

    fn check_memory(&self, child: &Child) -> Result<(), String> {
        let bytes = process::anonymous_bytes(child);
        self.state.send_modify(|state| state.memory_bytes = bytes);
        process::check_memory(&self.launch, bytes).inspect_err(|_| self.count_memory_failure())
    }

    /// Ends the child and the processes that it started.
    fn end(&self, child: &mut Child, is_faulty: bool) -> io::Result<ExitStatus> {
        if self.is_stopping() {
            // The signal fails only for a process that is gone.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
            return process::end(child, STOP_TIMEOUT);
        }
        process::end(child, if is_faulty { Duration::ZERO } else { EXIT_TIMEOUT })
    }

    fn explain_exit(&self, status: ExitStatus, last_line: &str) -> String {
        if last_line.contains("OutOfMemoryError") || status.code() == Some(OUT_OF_MEMORY_CODE) {
            self.count_memory_failure();
            format!("ran out of memory ({last_line}); unless it leaks, raise {}", self.launch.heap.1)
        } else if last_line.is_empty() || status.code().is_none() {
            format!("ended with {status}")
        } else {
            format!("ended with {status}; its last output was: {last_line}")
        }
    }
}
