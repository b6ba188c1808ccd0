//! `weir server`: reads the properties, starts the broker, reloads on SIGHUP, and stops it on SIGTERM or SIGINT.

use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot};
use weir_broker::{BudgetFit, SET_BUDGET, SET_PROPERTY, Server, ServerError, SoleVoter};
use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, PropertySet, keys};
use weir_storage::disk::Disk;

use super::server_signals::{HangUp, Request, Signals};
use crate::journal::StandardError;
use crate::logging::{LogOptions, Logger};
use crate::properties::{Failure, PropertyArguments};
use crate::systemd::Notifier;

/// Arguments of `weir server`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    properties: PropertyArguments,
    #[command(flatten)]
    log: LogOptions,
    /// For tests: use free ports, no syncs and a directory that is removed at the end, and print the address when ready
    #[arg(long, conflicts_with = "file")]
    temporary: bool,
    /// Choose memory.budget.bytes for a container with this memory limit, as `weir plan --container-limit` does
    #[arg(long, value_name = "SIZE", value_parser = super::plan::size)]
    container_limit: Option<u64>,
    /// Exit code of a startup that a restart cannot fix, such as one with an invalid property
    #[arg(long, default_value_t = 1, value_name = "CODE", value_parser = clap::value_parser!(u8).range(1..))]
    config_error_exit_code: u8,
    /// Shut down when the parent process exits
    #[arg(long, hide = true)]
    end_with_parent: bool,
    /// Turn a standalone server into a combined node if other brokers need it as their controller
    #[arg(long, hide = true)]
    controller_on_demand: bool,
}

/// Runs the server until it is told to stop.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    weir_broker::restrict_umask();
    let hang_up = HangUp::install().map_err(|error| format!("cannot install signal handlers: {error}"))?;
    let logger = arguments.log.start()?;
    let notifier = Notifier::from_environment();
    let Err(Failure { reason, is_misconfiguration }) = serve(arguments, logger, hang_up, &notifier) else {
        notifier.ended("stopped");
        return Ok(ExitCode::SUCCESS);
    };
    notifier.ended(&reason);
    // Programs that parse the JSON log must see the fatal error there too.
    if arguments.log.is_json() {
        tracing::error!("{reason}");
    }
    let message = format!("weir: {}\n", crate::harmless(&reason));
    // If the error message cannot be written to standard error, only the exit code reports the failure.
    let _ = StandardError::new().at(tracing::Level::ERROR).write_all(message.as_bytes());
    Ok(if is_misconfiguration { arguments.config_error_exit_code.into() } else { ExitCode::FAILURE })
}

fn serve(arguments: &Arguments, logger: Logger, hang_up: HangUp, notifier: &Notifier) -> Result<(), Failure> {
    if arguments.end_with_parent {
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
            .map_err(|error| Failure::transient(format!("cannot monitor the parent process: {error}")))?;
    }
    if notifier.is_enabled() {
        notifier.progress("reading the configuration", Duration::ZERO);
        let notifier = notifier.clone();
        weir_broker::observe_progress(move |step, wait| notifier.progress(step, wait));
    }
    let mut properties = arguments.properties.clone();
    let _directory = arguments.temporary.then(|| properties.make_temporary()).transpose()?;
    let (loaded, environment, written) = properties
        .load_for_server()
        .map_err(|failure| Failure { reason: format!("{}{SET_PROPERTY}", failure.reason), ..failure })?;
    logger.configure(loaded.config.get(keys::LOGGING_LEVEL).as_deref()).map_err(Failure::misconfiguration)?;
    tracing::info!(version = env!("CARGO_PKG_VERSION"), pid = std::process::id(), "starting weir");
    if cfg!(unoptimized) {
        tracing::info!(
            "this is a quick build for trying weir; `cargo install --locked --path weir` builds the optimized one"
        );
    }
    let voter = SoleVoter::of(&loaded.config).filter(|_| arguments.controller_on_demand);
    if voter.as_ref().is_some_and(SoleVoter::has_other_brokers) {
        return Err(restart_with_controller());
    }
    log_notes(environment.iter().chain(&loaded.notes));
    weir_broker::log_panics();
    let settings = Arc::new(Settings {
        properties,
        is_temporary: arguments.temporary,
        at_startup: written,
        logger,
        reload_requested: Notify::new(),
    });
    let (mut config, mut can_grow, mut runtime) = plan(&loaded.config, arguments.container_limit, 0)?;
    let mut signals = runtime
        .block_on(async { Signals::install(hang_up) })
        .map_err(|error| Failure::transient(format!("cannot install signal handlers: {error}")))?;
    loop {
        let budget_bytes = config.memory_budget_bytes();
        match runtime.block_on(start_and_serve(
            &config,
            can_grow,
            voter.as_ref(),
            signals,
            &settings,
            notifier,
        )) {
            Ok(Ended::BudgetTooSmall(kept)) => signals = kept,
            Ok(Ended::NeedsController) => return Err(restart_with_controller()),
            ended => {
                // Dropping the runtime waits for its blocking threads.
                weir_jvm::cancel_provider_queries();
                return ended.map(drop);
            }
        }
        drop(runtime);
        // Each attempt has a larger budget, and that of the last one cannot grow.
        (config, can_grow, runtime) = plan(&loaded.config, arguments.container_limit, budget_bytes + 1)?;
    }
}

/// Replaces this process with a combined node. It returns only if that fails.
fn restart_with_controller() -> Failure {
    let setting = format!("{}=true", keys::KAFKA_CONTROLLER_ENABLE.name);
    tracing::info!("other brokers need this node as their controller; starting again with {setting}");
    let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| "weir".into()));
    let error = command.arg0("weir").args(std::env::args_os().skip(1)).args(["--override", &setting]).exec();
    Failure::transient(format!("cannot start again: {error}"))
}

fn log_notes<'a>(notes: impl Iterator<Item = &'a Note>) {
    for note in notes {
        match note.level {
            NoteLevel::Info => tracing::info!(property = note.property, "{}", note.text),
            NoteLevel::Warning => tracing::warn!(property = note.property, "{}", note.text),
        }
    }
}

/// Fits the budget to the container, but not below `min_bytes`, and starts the threads of the resulting plan. Also returns
/// whether another attempt could have a larger budget.
fn plan(
    config: &BrokerConfig,
    container_limit: Option<u64>,
    min_bytes: u64,
) -> Result<(BrokerConfig, bool, Runtime), Failure> {
    let BudgetFit { config, can_grow, note, .. } =
        weir_broker::fit_budget(config, container_limit, min_bytes).map_err(Failure::misconfiguration)?;
    log_notes(note.iter());
    let layout = weir_broker::plan_of(&config)
        .map_err(|error| Failure::misconfiguration(format!("{error}{SET_BUDGET}")))?;
    let runtime =
        weir_broker::runtime(&layout, crate::allocator::spread_over_arenas(layout.allocator_arenas()))
            .map_err(|error| Failure::transient(format!("cannot start the runtime: {error}")))?;
    runtime.spawn(crate::allocator::idle_caches::empty_idle_caches());
    Ok((config, can_grow, runtime))
}

/// How a server has ended without a failure.
enum Ended {
    Stopped,
    /// Startup needs a larger default budget. The next attempt takes over the signals, so that none is lost.
    BudgetTooSmall(Signals),
    /// Another broker has asked for this node's controller.
    NeedsController,
}

async fn start_and_serve(
    config: &BrokerConfig,
    can_grow: bool,
    voter: Option<&SoleVoter<'_>>,
    signals: Signals,
    settings: &Arc<Settings>,
    notifier: &Notifier,
) -> Result<Ended, Failure> {
    let (started, is_started) = oneshot::channel();
    // Watch for signals on another thread, because this one is busy reading and checking logs.
    let (interrupt, interrupted) = oneshot::channel();
    let watch = tokio::spawn(watch_startup(signals, Arc::clone(settings), is_started, interrupt));
    let interrupted = async { drop(interrupted.await) };
    let disk = if settings.is_temporary { Disk::without_syncs() } else { Disk::new() };
    let server = match Server::start_on(disk, config.clone(), can_grow, interrupted).await {
        Ok(server) => Some(server),
        Err(error @ ServerError::LoweredBudgetTooSmall) => {
            tracing::info!("{error}; starting again with a larger one");
            None
        }
        Err(ServerError::Interrupted) => {
            tracing::info!("stopped before joining the cluster");
            return Ok(Ended::Stopped);
        }
        Err(error) => {
            let cause = error.denied_access(config).map(|it| format!("; {it}")).unwrap_or_default();
            let reason = config.written().hide(&format!("{error}{cause}"));
            return Err(Failure { reason, is_misconfiguration: error.is_misconfiguration(config) });
        }
    };
    drop(started);
    let (mut signals, early) =
        watch.await.map_err(|error| Failure::transient(format!("cannot watch for signals: {error}")))?;
    let Some(server) = server else {
        return Ok(if early.is_some() { Ended::Stopped } else { Ended::BudgetTooSmall(signals) });
    };
    let signal = async {
        match early {
            Some(name) => name,
            None if server.has_begun_serving() => {
                serve_until_signal(&server, &mut signals, settings, notifier).await
            }
            None => std::future::pending().await,
        }
    };
    let mut needs_controller = false;
    let failed = tokio::select! {
        name = signal => {
            tracing::info!(signal = name, "stopping");
            None
        }
        Some(peer) = async { voter?.wait_for_broker().await } => {
            tracing::info!(%peer, "stopping, because a broker has connected to the controller's listener");
            needs_controller = true;
            None
        }
        part = server.failed() => Some(part),
    };
    notifier.stopping();
    server.stop().await.map_err(|error| Failure::transient(error.to_string()))?;
    // The next process would not see a signal that has arrived during the shutdown.
    if needs_controller
        && !matches!(tokio::time::timeout(Duration::ZERO, signals.next()).await, Ok(Request::Stop(_)))
    {
        return Ok(Ended::NeedsController);
    }
    failed.map_or(Ok(Ended::Stopped), |part| {
        Err(Failure::transient(format!("{part} has failed; restart the server")))
    })
}

/// Waits until startup ends, and returns the shutdown signal that arrived meanwhile, if any. A second
/// signal exits at once: recovery after a crash may take long, and interrupting it loses nothing.
async fn watch_startup(
    mut signals: Signals,
    settings: Arc<Settings>,
    started: oneshot::Receiver<()>,
    interrupt: oneshot::Sender<()>,
) -> (Signals, Option<&'static str>) {
    let (mut early, mut interrupt, mut started) = (None, Some(interrupt), pin!(started));
    loop {
        let request = tokio::select! {
            // The channel completes when its sender is dropped. Nothing is sent on it.
            _ = &mut started => return (signals, early),
            request = signals.next() => request,
        };
        match request {
            // The log levels apply at once. The whole reload follows, because the broker may have read its certificates already.
            Request::Reload => {
                settings.reload_requested.notify_one();
                settings.reload().await;
            }
            Request::Stop(name) if early.is_some() => {
                tracing::warn!(signal = name, "exiting before startup has completed");
                std::process::exit(1);
            }
            Request::Stop(name) => {
                tracing::info!(
                    signal = name,
                    "shutting down after startup; a second signal exits immediately"
                );
                early = Some(name);
                drop(interrupt.take());
            }
        }
    }
}

/// Reports that the server is ready, and reloads on request. Returns the name of the signal that stops the server.
async fn serve_until_signal(
    server: &Server,
    signals: &mut Signals,
    settings: &Arc<Settings>,
    notifier: &Notifier,
) -> &'static str {
    let addresses: Vec<String> = server.addresses().iter().map(ToString::to_string).collect();
    let status = format!("serving on {}", addresses.join(", "));
    notifier.ready(&status);
    if settings.is_temporary
        && let Some(address) = addresses.first()
        && let Err(error) = super::print(&format!("{address}\n"))
    {
        tracing::warn!("{error}");
    }
    // Reloading is a future of its own, so that a file that hangs does not keep the broker from shutting down.
    let mut reloading = pin!(async {
        loop {
            settings.reload_requested.notified().await;
            notifier.reloading();
            settings.reload().await;
            server.reload_certificates().await;
            tracing::info!("the reload is complete");
            notifier.ready(&status);
        }
    });
    loop {
        tokio::select! {
            () = &mut reloading => {}
            request = signals.next() => match request {
                Request::Stop(name) => return name,
                Request::Reload => settings.reload_requested.notify_one(),
            }
        }
    }
}

/// The sources of the properties, which SIGHUP reads again.
struct Settings {
    properties: PropertyArguments,
    is_temporary: bool,
    /// The properties as they were written at startup, with their references to config providers.
    at_startup: PropertySet,
    logger: Logger,
    /// Holds a SIGHUP until the server can reload.
    reload_requested: Notify,
}

impl Settings {
    /// Applies the current log levels, and names the changed properties that need a restart.
    async fn reload(self: &Arc<Self>) {
        let settings = Arc::clone(self);
        if let Ok(Err(reason)) = tokio::task::spawn_blocking(move || settings.apply()).await {
            tracing::warn!("keeping the previous log levels: {}", crate::harmless(&reason));
        }
    }

    fn apply(&self) -> Result<(), String> {
        let current = self.properties.written()?;
        let value =
            |set: &PropertySet, name: &str| set.get(name).map(|setting| setting.value.trim().to_owned());
        let outcome = self.logger.configure(value(&current, keys::LOGGING_LEVEL.name).as_deref());
        let changed: BTreeSet<&str> = (current.iter().chain(self.at_startup.iter()).map(|(name, _)| name))
            .filter(|name| {
                *name != keys::LOGGING_LEVEL.name && value(&current, name) != value(&self.at_startup, name)
            })
            .collect();
        if !changed.is_empty() {
            tracing::warn!(properties = ?Vec::from_iter(changed), "changed properties apply only after a restart");
        }
        outcome
    }
}
