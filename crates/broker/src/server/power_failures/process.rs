//! A standalone server that dies at a chosen call to its simulated disk, and a connection to it.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use weir_metadata::properties::BrokerConfig;
use weir_protocol::messages::{ApiKey, RequestHeader};
use weir_storage::disk::{Attempt, Change, Disk, FaultHook, Verdict};
use weir_storage::faults::{EIO, SimulatedDisk};

use crate::broker::Broker;
use crate::server::Server;

/// The server has died, so the outcome of the current step is unknown.
#[derive(Debug)]
pub(super) struct Died;

/// One process's access to the disk. Unlike [`SimulatedDisk::stop_after`], it records the calls that other threads have begun,
/// and stays closed when the next process starts.
#[derive(Debug)]
struct Access {
    disk: Arc<SimulatedDisk>,
    calls_left: AtomicI64,
}

impl Access {
    fn check(&self) -> Result<(), Died> {
        if self.calls_left.load(Ordering::SeqCst) < 0 { Err(Died) } else { Ok(()) }
    }
}

impl FaultHook for Access {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        self.calls_left.fetch_sub(attempt.op.is_mutation().into(), Ordering::SeqCst);
        self.check().map_or(Verdict::Fail(EIO), |()| Verdict::Proceed)
    }

    fn after(&self, change: &Change<'_>) {
        // A dead process's sync was never made, and drops nothing.
        if !matches!(change, Change::SyncFailed(_)) {
            self.disk.after(change);
        }
    }
}

pub(super) struct Process {
    server: Server,
    runtime: Runtime,
    access: Arc<Access>,
    connection: TcpStream,
}

impl Process {
    /// Starts a server that may change its disk `calls` times.
    pub(super) fn start(config: BrokerConfig, disk: &Arc<SimulatedDisk>, calls: i64) -> Result<Self, Died> {
        let access = Arc::new(Access { disk: Arc::clone(disk), calls_left: calls.into() });
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let starting =
            Server::start_on(Disk::with_hook(access.clone()), config, false, std::future::pending());
        let started = runtime.block_on(Box::pin(starting));
        if started.is_err() {
            access.check()?;
        }
        let server = started.unwrap_or_else(|error| panic!("the startup is refused: {error}"));
        let connection = TcpStream::connect(server.addresses()[0]).unwrap();
        connection.set_read_timeout(Some(Duration::from_millis(5))).unwrap();
        Ok(Process { server, runtime, access, connection })
    }

    /// Shuts down cleanly, as far as the server still reaches its disk.
    pub(super) fn stop(self) {
        drop(self.connection);
        let stopped = self.runtime.block_on(self.server.stop());
        assert!(stopped.is_ok() || self.access.check().is_err(), "{stopped:?}");
        self.access.calls_left.store(-1, Ordering::SeqCst);
    }

    pub(super) fn broker(&self) -> &Broker {
        &self.server.broker
    }

    /// Returns the value of a call that can fail only because the server has died.
    #[track_caller]
    pub(super) fn expect<T>(&self, outcome: Result<T, impl std::fmt::Debug>) -> Result<T, Died> {
        self.access.check()?;
        Ok(outcome.unwrap())
    }

    /// Repeats `attempt` until it has a result.
    pub(super) fn until<T>(
        &self,
        what: &str,
        mut attempt: impl FnMut() -> Result<Option<T>, Died>,
    ) -> Result<T, Died> {
        let mut result = None;
        weir_testkit::wait_until(what, || {
            result = attempt().and_then(|it| self.access.check().map(|()| it)).transpose();
            result.is_some()
        });
        result.unwrap()
    }

    /// Sends a request of a flexible version, and returns the body of its response.
    pub(super) fn exchange(&self, api: ApiKey, version: i16, body: &[u8]) -> Result<Vec<u8>, Died> {
        const PREFIX_BYTES: usize = 9;
        let header =
            RequestHeader { request_api_key: api.code(), request_api_version: version, ..Default::default() };
        let (mut frame, mut response, mut connection) = (Vec::new(), Vec::new(), &self.connection);
        header.encode(&mut frame, api.request_header_version(version)).unwrap();
        frame.extend(body);
        self.expect(connection.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat()))?;
        self.until(api.name(), || {
            let mut buffer = [0; 16 << 10];
            match connection.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => response.extend_from_slice(&buffer[..self.expect(read)?]),
            }
            let is_whole = response
                .first_chunk()
                .is_some_and(|size| u32::from_be_bytes(*size) as usize + 4 == response.len());
            Ok(is_whole.then(|| response.split_off(PREFIX_BYTES)))
        })
    }
}
