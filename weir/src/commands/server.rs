//! `weir server`: reads the properties, starts the broker, stops it on SIGTERM, SIGINT or SIGHUP.

use clap::Args;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use weir_broker::{Server, ServerError};
use weir_metadata::properties::NoteLevel;

use crate::logging::LogOptions;
use crate::properties::PropertyArguments;

/// Linux's number of the signal that a write beyond the file size limit raises. By default, it terminates the
/// process.
const SIGXFSZ: i32 = 25;

/// Arguments of `weir server`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    properties: PropertyArguments,
    #[command(flatten)]
    log: LogOptions,
    /// Shut down when the parent process exits
    #[arg(long, hide = true)]
    end_with_parent: bool,
}

/// Runs the server until it is told to stop.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    arguments.log.start()?;
    serve(arguments).inspect_err(|reason| {
        // Programs that parse the JSON log must see the fatal error there too.
        if arguments.log.is_json() {
            tracing::error!("{reason}");
        }
    })
}

fn serve(arguments: &Arguments) -> Result<(), String> {
    if arguments.end_with_parent {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
            .map_err(|error| format!("cannot monitor the parent process: {error}"))?;
    }
    let (loaded, environment) = arguments.properties.load()?;
    tracing::info!(version = env!("CARGO_PKG_VERSION"), pid = std::process::id(), "starting weir");
    for note in environment.iter().chain(&loaded.notes) {
        match note.level {
            NoteLevel::Info => tracing::info!(property = note.property, "{}", note.text),
            NoteLevel::Warning => tracing::warn!(property = note.property, "{}", note.text),
        }
    }
    let layout = weir_broker::plan_of(&loaded.config).map_err(|error| error.to_string())?;
    let runtime =
        weir_broker::runtime(&layout).map_err(|error| format!("cannot start the runtime: {error}"))?;
    weir_broker::log_panics();
    runtime.block_on(async {
        let signals =
            Signals::install().map_err(|error| format!("cannot install signal handlers: {error}"))?;
        let (started, is_started) = oneshot::channel();
        // Watch for signals on another thread, because this one is busy reading and checking logs.
        let (interrupt, interrupted) = oneshot::channel();
        let watch = tokio::spawn(signals.during_start(is_started, interrupt));
        let written = loaded.config.written();
        let server =
            match Server::start_unless(loaded.config.clone(), async { drop(interrupted.await) }).await {
                Err(ServerError::Interrupted) => {
                    tracing::info!("stopped before joining the cluster");
                    return Ok(());
                }
                started => started.map_err(|error| written.hide(&error.to_string()))?,
            };
        drop(started);
        let (mut signals, early) =
            watch.await.map_err(|error| format!("cannot watch for signals: {error}"))?;
        let signal = async {
            match early {
                Some(name) => name,
                None => signals.stop().await,
            }
        };
        let failed = tokio::select! {
            name = signal => {
                tracing::info!(signal = name, "stopping");
                None
            }
            part = server.failed() => Some(part),
        };
        server.stop().await.map_err(|error| error.to_string())?;
        match failed {
            None => Ok(()),
            Some(part) => Err(format!("{part} has failed; restart the server")),
        }
    })
}

/// The signals that the server listens to.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// SIGHUP, which is sent when the terminal closes. It is not handled under `nohup`.
    hang_up: Option<Signal>,
    // With any handler for SIGXFSZ, the write fails with an error instead of terminating the process.
    _file_size: Signal,
}

impl Signals {
    fn install() -> std::io::Result<Self> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: if ignores_hang_up() { None } else { Some(signal(SignalKind::hangup())?) },
            _file_size: signal(SignalKind::from_raw(SIGXFSZ))?,
        })
    }

    /// Waits until startup ends, and returns the shutdown signal that arrived meanwhile, if any. A second
    /// signal exits at once: recovery after a crash may take long, and interrupting it loses nothing.
    async fn during_start(
        mut self,
        started: oneshot::Receiver<()>,
        interrupt: oneshot::Sender<()>,
    ) -> (Self, Option<&'static str>) {
        let (mut early, mut interrupt) = (None, Some(interrupt));
        tokio::pin!(started);
        loop {
            tokio::select! {
                // The channel completes when its sender is dropped. Nothing is sent on it.
                _ = &mut started => return (self, early),
                name = self.stop() => {
                    if early.is_some() {
                        tracing::warn!(signal = name, "exiting before startup has completed");
                        std::process::exit(1);
                    }
                    tracing::info!(signal = name, "shutting down after startup; a second signal exits immediately");
                    early = Some(name);
                    drop(interrupt.take());
                }
            }
        }
    }

    /// Waits for the signal to stop and returns its name.
    async fn stop(&mut self) -> &'static str {
        let hang_up = async {
            match &mut self.hang_up {
                Some(signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hang_up => "SIGHUP",
        }
    }
}

/// Whether this process was started with SIGHUP ignored, as by `nohup`.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // In the mask of ignored signals, SIGHUP (signal 1) is the lowest bit.
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
