//! The signals of `weir server`: SIGTERM and SIGINT stop it, and SIGHUP reloads.

use std::io::{self, IsTerminal};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Linux's number of the signal that a write beyond the file size limit raises. By default, it terminates the
/// process.
const SIGXFSZ: i32 = 25;

/// What a signal asks the server to do.
pub(super) enum Request {
    /// Shut down, because of the signal with this name.
    Stop(&'static str),
    Reload,
}

/// The handler of SIGHUP. It is installed before anything else, so that a reload cannot kill a server that is starting.
pub(super) struct HangUp {
    signal: Signal,
    /// The handler of SIGTERM in a container's first process, where the kernel discards a signal that has no handler.
    terminate: Option<Signal>,
    /// Whether the server has a terminal and ends when that is closed, which is not so under `nohup`.
    ends_with_terminal: bool,
}

impl HangUp {
    pub(super) fn install() -> io::Result<Self> {
        let ends_with_terminal = has_terminal() && !ignores_hang_up();
        // The server's runtime needs the memory plan and does not exist yet. Tokio's handlers belong to the process, so that
        // runtime delivers the signal later.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let _context = runtime.enter();
        let terminate = (std::process::id() == 1).then(|| signal(SignalKind::terminate())).transpose()?;
        Ok(Self { signal: signal(SignalKind::hangup())?, terminate, ends_with_terminal })
    }
}

/// The signals that the server listens to.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: HangUp,
    // With any handler for SIGXFSZ, the write fails with an error instead of terminating the process.
    _file_size: Signal,
}

impl Signals {
    pub(super) fn install(mut hang_up: HangUp) -> io::Result<Self> {
        Ok(Signals {
            terminate: hang_up.terminate.take().map_or_else(|| signal(SignalKind::terminate()), Ok)?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up,
            _file_size: signal(SignalKind::from_raw(SIGXFSZ))?,
        })
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.terminate.recv() => Request::Stop("SIGTERM"),
            _ = self.interrupt.recv() => Request::Stop("SIGINT"),
            // Once a terminal has been closed, its descriptors no longer count as a terminal.
            _ = self.hang_up.signal.recv() => {
                if self.hang_up.ends_with_terminal && !has_terminal() { Request::Stop("SIGHUP") } else { Request::Reload }
            }
        }
    }
}

fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// Whether this process was started with SIGHUP ignored, as by `nohup`.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // In the mask of ignored signals, SIGHUP (signal 1) is the lowest bit.
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
