//! Sends requests to one child JVM over a Unix socket, and receives its responses.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::frame::{self, Response};

/// The connection to one child JVM process. A restarted child gets a new connection.
#[derive(Debug)]
pub struct Session {
    pub(crate) socket: UnixStream,
    writing: Mutex<()>,
    calls: Mutex<Calls>,
    /// The reason why weir ended the child.
    pub(crate) kill_reason: OnceLock<String>,
}

#[derive(Debug, Default)]
struct Calls {
    last_id: u64,
    /// The calls that await a response, by id. The callers limit their number.
    pending: BTreeMap<u64, oneshot::Sender<Response>>,
    /// The reason why the child JVM has ended, once it has.
    ended: Option<String>,
}

impl Session {
    pub(crate) fn new(socket: UnixStream) -> Self {
        Self { socket, writing: Mutex::default(), calls: Mutex::default(), kill_reason: OnceLock::new() }
    }

    /// Sends a request and waits until the child has responded or exited, so that no part of the call is
    /// still running.
    ///
    /// # Errors
    /// The reason why the child has exited.
    pub async fn call(&self, body: &[u8]) -> Result<Response, String> {
        let (sender, response) = oneshot::channel();
        let id = {
            let calls = &mut *self.calls.lock();
            if let Some(reason) = &calls.ended {
                return Err(reason.clone());
            }
            calls.last_id += 1;
            calls.pending.insert(calls.last_id, sender);
            calls.last_id
        };
        self.send(id, body);
        response.await.map_err(|_| self.calls.lock().ended.clone().unwrap_or_default())
    }

    /// Has the child killed and restarted. `reason` continues a sentence that begins with the child's name.
    pub fn restart(&self, reason: String) {
        self.kill_reason.get_or_init(|| reason);
        self.close();
    }

    /// Shuts down the socket for reading, which wakes the supervisor.
    pub(crate) fn close(&self) {
        // Ignore an error from the shutdown, which fails only if the socket is closed already.
        let _ = self.socket.shutdown(Shutdown::Read);
    }

    /// Writes a request to the child JVM's socket. The child has a thread that only reads requests, so this blocks only if
    /// the child is stuck.
    pub(crate) fn send(&self, id: u64, body: &[u8]) {
        let _alone = self.writing.lock();
        if (&self.socket).write_all(&frame::request(id, body)).is_err() {
            self.close();
        }
    }

    pub(crate) fn deliver(&self, id: u64, response: Response) {
        if let Some(caller) = self.calls.lock().pending.remove(&id) {
            // Drop the response if its caller has stopped waiting.
            let _ = caller.send(response);
        }
    }

    /// Fails all pending and future calls. Call it once the process has exited.
    pub(crate) fn fail_calls(&self, reason: &str) {
        *self.calls.lock() = Calls { ended: Some(reason.to_owned()), ..Calls::default() };
    }
}
