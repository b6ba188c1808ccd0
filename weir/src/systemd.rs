//! Tells systemd the state of the server (`sd_notify(3)`).

use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{SendFlags, SocketAddrUnix};

/// How long a startup or a shutdown may go without progress before systemd ends it. It equals the timeouts of the unit.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a change of state waits for space in the queue of systemd's socket.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// The sender of notifications. It does nothing unless `NOTIFY_SOCKET` is set.
#[derive(Clone)]
pub(crate) struct Notifier(Option<Arc<(UnixDatagram, SocketAddrUnix)>>);

impl Notifier {
    pub(crate) fn from_environment() -> Self {
        let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return Self(None);
        };
        let open = || -> std::io::Result<_> {
            let address = match name.as_bytes() {
                [b'@', rest @ ..] => SocketAddrUnix::new_abstract_name(rest)?,
                _ => SocketAddrUnix::new(name.as_os_str())?,
            };
            let socket = UnixDatagram::unbound()?;
            socket.set_write_timeout(Some(SEND_TIMEOUT))?;
            Ok(Arc::new((socket, address)))
        };
        Self(open().inspect_err(|error| tracing::warn!("cannot use NOTIFY_SOCKET={name:?}: {error}")).ok())
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Shows `step` as the status, and extends the timeout of the startup or shutdown. The step may wait for `wait` on purpose.
    pub(crate) fn progress(&self, step: &str, wait: Duration) {
        let extension = format!("EXTEND_TIMEOUT_USEC={}\n", STALL_TIMEOUT.saturating_add(wait).as_micros());
        // A report that finds the queue full is dropped, so that it cannot delay the work.
        let _ = self.send(&extension, step, SendFlags::DONTWAIT);
    }

    pub(crate) fn ready(&self, status: &str) {
        self.change("READY=1\n", status);
    }

    /// Reports that a reload begins. [`Notifier::ready`] ends it.
    pub(crate) fn reloading(&self) {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let microseconds = now.tv_sec * 1_000_000 + now.tv_nsec / 1000;
        self.change(&format!("RELOADING=1\nMONOTONIC_USEC={microseconds}\n"), "reloading");
    }

    pub(crate) fn stopping(&self) {
        self.change("STOPPING=1\n", "stopping");
    }

    /// Sets the status that remains once the process has exited.
    pub(crate) fn ended(&self, status: &str) {
        let _ = self.send("", status, SendFlags::DONTWAIT);
    }

    fn change(&self, assignments: &str, status: &str) {
        if let Err(error) = self.send(assignments, status, SendFlags::empty()) {
            tracing::warn!("cannot notify the service manager at NOTIFY_SOCKET: {error}");
        }
    }

    fn send(&self, assignments: &str, status: &str, flags: SendFlags) -> rustix::io::Result<()> {
        /// systemd ignores a message above 4 KiB.
        const MAX_STATUS_BYTES: usize = 1024;
        let Some((socket, address)) = self.0.as_deref() else { return Ok(()) };
        // A line break in the status would begin another assignment.
        let status = status.replace(char::is_control, " ");
        let message =
            format!("{assignments}STATUS={}\n", &status[..status.floor_char_boundary(MAX_STATUS_BYTES)]);
        rustix::io::retry_on_intr(|| rustix::net::sendto(socket, message.as_bytes(), flags, address))
            .map(drop)
    }
}
