//! Adds up what all sockets have queued, and tracks whether there is a shortage.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use super::Direction;
use super::rule::{self, Counts, Usage};

/// A shortage ends when the queues have been low for this long.
const CALM_SECONDS: u64 = 5;
/// One buffer may grow to a sixteenth of the limit, but to at least the first of these sizes and at most the second.
const LARGEST_BYTES: (u64, u64) = (2 << 20, 8 << 20);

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
    /// For each direction, the sum of the queues' last measurements.
    pub(super) queued_bytes: [AtomicU64; 2],
    /// The bytes that waited for this process to read them at the last review.
    unread_bytes: AtomicU64,
    is_full: AtomicBool,
    /// The numbers of queues, indexed by whether they carry replication and by whether they are busy.
    pub(super) queues: [[AtomicU64; 2]; 2],
    /// For each direction, whether a measurement of all queues has found a shortage, which has not ended yet.
    is_short: [AtomicBool; 2],
    last_short_second: [AtomicU64; 2],
}

impl SocketBuffers {
    /// Creates a limit of `limit` bytes for all socket buffers together. `receive` and `send` are the `SO_RCVBUF` and
    /// `SO_SNDBUF` of each socket, if positive.
    pub fn new(limit: u64, receive: i32, send: i32) -> Arc<Self> {
        let account = Arc::new(Account {
            clock: Instant::now(),
            queued_bytes: Default::default(),
            unread_bytes: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            queues: Default::default(),
            is_short: Default::default(),
            last_short_second: Default::default(),
        });
        Arc::new(SocketBuffers { limit, fixed_bytes: [receive, send].map(fixed_bytes), account })
    }

    /// Returns a handle that shares this limit on socket buffer memory, for sockets with another `SO_RCVBUF`.
    pub fn with_receive_limit(&self, receive: i32) -> Arc<Self> {
        let fixed_bytes = [fixed_bytes(receive), self.fixed_bytes[Direction::Send as usize]];
        Arc::new(SocketBuffers { limit: self.limit, fixed_bytes, account: Arc::clone(&self.account) })
    }

    /// The limit on all socket buffers together, in bytes.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// The bytes in the queues of all sockets, as last measured, and the room that they keep for dropped segments.
    pub fn granted(&self) -> u64 {
        self.queued_bytes().iter().sum()
    }

    /// Whether `connections` connections would exceed the limit if all of them filled buffers of the largest size.
    pub fn is_overcommitted(&self, connections: usize) -> bool {
        let largest_bytes = [Direction::Receive, Direction::Send].map(|it| u64::from(self.largest_bytes(it)));
        connections as u64 * (largest_bytes[0] + largest_bytes[1]) > self.limit
    }

    /// The number of sockets that share the limit.
    pub fn sockets(&self) -> usize {
        self.usage().all.queues as usize / 2
    }

    /// The queued bytes at which a shortage begins.
    pub fn threshold_bytes(&self) -> u64 {
        rule::threshold_bytes(self.limit)
    }

    /// Whether the last review found the limit exceeded, or too little left for busy connections.
    pub fn is_full(&self) -> bool {
        self.account.is_full.load(Relaxed)
    }

    /// The size up to which one receive buffer grows.
    pub fn largest_receive_bytes(&self) -> u64 {
        self.largest_bytes(Direction::Receive).into()
    }

    /// Begins or ends a shortage, when all sockets have just been measured. Returns whether a shortage has begun.
    pub(crate) fn record_review(&self, unread_bytes: u64) -> bool {
        let (account, second) = (&self.account, self.second());
        account.unread_bytes.store(unread_bytes, Relaxed);
        account.is_full.store(self.usage().is_full(), Relaxed);
        let was_short = account.is_short.each_ref().map(|it| it.load(Relaxed));
        let is_short = rule::is_short(self.limit, self.queued_bytes(), was_short);
        for (at, last_short_second) in account.last_short_second.iter().enumerate() {
            if is_short[at] {
                last_short_second.store(second, Relaxed);
            }
            let is_recent = was_short[at] && second < last_short_second.load(Relaxed) + CALM_SECONDS;
            account.is_short[at].store(is_short[at] || is_recent, Relaxed);
        }
        is_short.contains(&true) && !was_short.contains(&true)
    }

    /// Whether the queues of a direction have ceilings. Sockets that pass the threshold do not wait for the next review.
    pub(super) fn is_short(&self, direction: Direction) -> bool {
        self.account.is_short[direction as usize].load(Relaxed)
            || rule::is_short(self.limit, self.queued_bytes(), [false; 2])[direction as usize]
    }

    pub(super) fn largest_bytes(&self, direction: Direction) -> u32 {
        let (least, most) = LARGEST_BYTES;
        self.fixed_bytes[direction as usize].unwrap_or((self.limit / 16).clamp(least, most) as u32)
    }

    fn queued_bytes(&self) -> [u64; 2] {
        self.account.queued_bytes.each_ref().map(|it| it.load(Relaxed))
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
        let unread_bytes = self.account.unread_bytes.load(Relaxed);
        Usage { limit_bytes: self.limit, queued_bytes: self.granted(), unread_bytes, all, replication }
    }
}

fn fixed_bytes(option: i32) -> Option<u32> {
    (option > 0).then(|| option as u32 * 2)
}
