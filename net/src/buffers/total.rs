//! Adds up what all sockets have queued, and tracks whether there is a shortage.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use super::rule::{self, Counts, Usage};
use super::{Direction, INITIAL_BYTES};

/// A shortage ends when the queues have been low for this long.
const CALM_SECONDS: u64 = 5;

/// A memory limit that the kernel socket buffers of many connections share.
#[derive(Debug)]
pub struct SocketBuffers {
    limit: u64,
    /// For each direction, the buffer size that the operator has chosen.
    pub(super) fixed_bytes: [Option<u32>; 2],
    pub(super) account: Arc<Account>,
}

#[derive(Debug)]
pub(super) struct Account {
    clock: Instant,
    /// The sum of each queue's last measurement.
    pub(super) queued_bytes: AtomicU64,
    /// The numbers of queues, indexed by whether they carry replication and by whether they are busy.
    pub(super) queues: [[AtomicU64; 2]; 2],
    /// Whether a measurement of all queues has found a shortage, which has not ended yet.
    is_short: AtomicBool,
    last_high_second: AtomicU64,
}

impl SocketBuffers {
    /// Creates a limit of `limit` bytes for all socket buffers together. `receive` and `send` are the `SO_RCVBUF` and
    /// `SO_SNDBUF` of each socket, if positive.
    pub fn new(limit: u64, receive: i32, send: i32) -> Arc<Self> {
        let account = Arc::new(Account {
            clock: Instant::now(),
            queued_bytes: AtomicU64::new(0),
            queues: Default::default(),
            is_short: AtomicBool::new(false),
            last_high_second: AtomicU64::new(0),
        });
        Arc::new(SocketBuffers { limit, fixed_bytes: [receive, send].map(fixed_bytes), account })
    }

    /// Returns a handle that shares this limit on socket buffer memory, for sockets with another `SO_RCVBUF`.
    pub fn with_receive_limit(&self, receive: i32) -> Arc<Self> {
        let fixed_bytes = [fixed_bytes(receive), self.fixed_bytes[Direction::Send as usize]];
        Arc::new(SocketBuffers { limit: self.limit, fixed_bytes, account: Arc::clone(&self.account) })
    }

    /// Does nothing, because connections start with the kernel's own receive window.
    pub fn prepare_listener(_listener: &impl AsFd) {}

    /// The limit on all socket buffers together, in bytes.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// The bytes in the queues of all sockets, as last measured.
    pub fn granted(&self) -> u64 {
        self.account.queued_bytes.load(Relaxed)
    }

    /// Whether `connections` connections would exceed the limit if all of them filled their initial receive buffers.
    pub fn is_overcommitted(&self, connections: usize) -> bool {
        self.granted() + connections as u64 * u64::from(INITIAL_BYTES) > self.limit
    }

    /// Returns `None`, because the kernel tunes the buffers without any setting.
    pub fn missing_sysctls(&self, _for_many: bool) -> Option<String> {
        None
    }

    /// The bytes that stalled connections should free, because busy ones have too little to share.
    pub fn take_shortage(&self) -> u64 {
        self.usage().missing_bytes()
    }

    /// The queued bytes at which a shortage begins.
    #[doc(hidden)]
    pub fn threshold_bytes(&self) -> u64 {
        rule::shortage_begins(self.limit)
    }

    /// Begins or ends a shortage. Call it when all sockets have just been measured. Returns whether a shortage has begun.
    #[doc(hidden)]
    pub fn review(&self) -> bool {
        let (account, queued_bytes, second) = (&self.account, self.granted(), self.second());
        if queued_bytes >= rule::shortage_ends(self.limit) {
            account.last_high_second.store(second, Relaxed);
        } else if second >= account.last_high_second.load(Relaxed) + CALM_SECONDS {
            account.is_short.store(false, Relaxed);
        }
        queued_bytes >= self.threshold_bytes() && !account.is_short.swap(true, Relaxed)
    }

    /// Whether the queues have ceilings. Sockets that pass the threshold do not wait for the next review.
    pub(super) fn is_short(&self) -> bool {
        self.account.is_short.load(Relaxed) || self.granted() >= self.threshold_bytes()
    }

    pub(super) fn second(&self) -> u64 {
        self.account.clock.elapsed().as_secs()
    }

    pub(super) fn usage(&self) -> Usage {
        let [clients, replication] = self.account.queues.each_ref().map(|counts| {
            let [quiet, busy] = counts.each_ref().map(|count| count.load(Relaxed));
            Counts { queues: quiet + busy, busy }
        });
        let all =
            Counts { queues: clients.queues + replication.queues, busy: clients.busy + replication.busy };
        Usage { limit_bytes: self.limit, queued_bytes: self.granted(), all, replication }
    }
}

fn fixed_bytes(option: i32) -> Option<u32> {
    (option > 0).then(|| option as u32 * 2)
}
