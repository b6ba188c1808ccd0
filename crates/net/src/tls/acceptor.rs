//! Admits a server's handshakes within limits on their memory, number, duration and CPU time.
//!
//! A handshake takes no memory before its first byte. It then waits with its bytes still in the kernel, and the newest enters
//! first: behind a backlog of abandoned handshakes, a new client would wait for the CPU time of them all.
//! A handshake that lacks memory evicts the oldest handshakes that wait for their peers, so stalled ones cannot keep new ones out.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::net::Shutdown;
use rustls::server::UnbufferedServerConnection;
use tokio::time::{sleep, timeout};
use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_queue::{Queue, Wait};

use super::config::ServerTls;
use super::engine::Engine;
use super::error::TlsError;
use super::handshake::{self, Throttle};
use super::session::{Session, TlsMemory};
use crate::{ConnectionState, Principal, Receiver};

/// The memory for rustls's state and the future of an admitted handshake, excluding the bytes that either end has sent.
const BASE_BYTES: u64 = 8 * 1024;
/// The bytes of memory that rustls keeps for each handshake byte received. It stores the peer's certificate and the
/// handshake transcript, whose buffer has spare capacity.
const KEPT_PER_BYTE: u64 = 3;
/// The bytes that parsing may allocate per byte received, because as few as two bytes can become a list
/// entry.
const PARSED_PER_BYTE: u64 = 24;
/// The memory for key exchange, signatures and the copies of a handshake flight, besides its certificates.
const COMPUTE_BYTES: u64 = 16 * 1024;
/// The bytes of the handshake memory budget that must stay free when a new TLS handshake starts, so that those in progress
/// can finish.
const HEADROOM_BYTES: u64 = 256 * 1024;
/// A TLS handshake that has run this long and is waiting for its peer may be closed to free memory for a new one.
const STALLED: Duration = Duration::from_secs(1);
/// The shorter time that replaces [`STALLED`] under overload, after which a waiting TLS handshake may be closed for a new
/// one. It applies to a handshake that is still waiting to be admitted, or that waited longer than `STALLED` for admission.
const STALLED_IN_OVERLOAD: Duration = Duration::from_millis(100);
/// The maximum number of handshakes evicted before the memory budget is checked again.
const EVICTED_AT_ONCE: usize = 16;
const RETRY_EVERY: Duration = Duration::from_millis(2);
/// How long a TLS handshake in progress waits for more memory. The wait is limited because the handshake already holds
/// memory that others may be waiting for.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a rejected peer gets to read the alert; closing with unread bytes would reset the connection.
const LINGER: Duration = Duration::from_secs(1);

/// Limits on the handshakes of all listeners together.
#[derive(Debug, Clone, Copy)]
pub struct HandshakeLimits {
    /// Once this many TLS handshakes are in progress, each new handshake closes stalled ones.
    pub count: usize,
    /// The maximum number of handshakes that compute at once.
    pub threads: usize,
    /// The maximum duration of one handshake.
    pub timeout: Duration,
}

#[derive(Debug)]
struct Entry {
    state: Arc<ConnectionState>,
    /// The time from which this TLS handshake may be closed to free its memory or its slot for a new one.
    stalls_at: Instant,
    is_admitted: bool,
}

/// A queue that lets one new handshake at a time try to lease memory.
#[derive(Debug, Default)]
struct AdmissionQueue {
    holder: Option<u64>,
    waiting: BTreeMap<u64, Waker>,
}

impl AdmissionQueue {
    fn poll_enter(&mut self, id: u64, waker: &Waker) -> Poll<()> {
        if self.holder.is_some() || self.waiting.last_key_value().is_some_and(|(newest, _)| *newest > id) {
            self.waiting.insert(id, waker.clone());
            return Poll::Pending;
        }
        self.waiting.remove(&id);
        self.holder = Some(id);
        Poll::Ready(())
    }

    /// Removes a handshake from the admission queue, whether it is being admitted or still waits. Returns the waker of the
    /// handshake to admit next.
    fn leave(&mut self, id: u64) -> Option<Waker> {
        self.waiting.remove(&id);
        self.holder.take_if(|holder| *holder == id);
        self.waiting.values().next_back().filter(|_| self.holder.is_none()).cloned()
    }
}

/// Accepts TLS connections, and tracks the handshakes in progress to enforce their limits.
#[derive(Debug)]
pub struct Acceptor {
    memory: TlsMemory,
    budget: Budget,
    limits: HandshakeLimits,
    /// The handshakes in progress by connection id, so the oldest comes first.
    pending: Mutex<BTreeMap<u64, Entry>>,
    admission_queue: Mutex<AdmissionQueue>,
    turns: Queue,
}

/// A handshake's registration among those in progress, and its leased memory.
struct Ticket<'a> {
    acceptor: &'a Acceptor,
    id: u64,
    /// The bytes of memory that the TLS handshake needs before the peer has sent anything.
    base_bytes: u64,
    lease: Option<Lease>,
}

impl Acceptor {
    /// Creates an acceptor whose handshakes take their memory from `budget`. The budget must have 1 MiB for the largest
    /// handshake.
    pub fn new(memory: TlsMemory, budget: Budget, limits: HandshakeLimits) -> Self {
        let (admission_queue, turns) =
            (Mutex::default(), Queue::new(Wait::TlsHandshakes, limits.threads.max(1)));
        Acceptor { memory, budget, limits, pending: Mutex::default(), admission_queue, turns }
    }

    /// The number of handshakes in progress.
    pub fn pending(&self) -> usize {
        self.pending.lock().len()
    }

    /// Closes a few of the oldest stalled handshakes, for a caller that needs their connection slots.
    pub fn evict_stalled(&self) {
        self.evict(2, false);
    }

    fn leave_admission_queue(&self, id: u64) {
        let next = self.admission_queue.lock().leave(id);
        if let Some(waker) = next {
            waker.wake();
        }
    }

    fn evict(&self, count: usize, needs_memory: bool) {
        let (mut pending, now) = (self.pending.lock(), Instant::now());
        let is_stalled = |_: &u64, entry: &mut Entry| {
            (entry.is_admitted || !needs_memory) && now >= entry.stalls_at && entry.state.waits_for_peer()
        };
        for (_, entry) in pending.extract_if(.., is_stalled).take(count) {
            let _ = entry.state.transport().map(|transport| transport.shutdown(Shutdown::Both));
        }
    }

    /// Runs the server's handshake on a new connection, whose id must be unique. Returns the principal of the peer's
    /// certificate, or `User:ANONYMOUS`. Not cancel-safe: the connection must end.
    ///
    /// The returned future fits in the memory that is counted for the connection's buffers, which are not in use yet.
    pub async fn accept(&self, tls: &ServerTls, receiver: &Receiver) -> Result<Principal, TlsError> {
        if self.pending() >= self.limits.count {
            self.evict_stalled();
        }
        let id = receiver.state.id;
        let entry = Entry {
            state: Arc::clone(&receiver.state),
            stalls_at: Instant::now() + STALLED_IN_OVERLOAD,
            is_admitted: false,
        };
        self.pending.lock().insert(id, entry);
        let mut ticket =
            Ticket { acceptor: self, id, base_bytes: BASE_BYTES + 2 * tls.flight_bytes, lease: None };
        let outcome = timeout(self.limits.timeout, async {
            ticket.admit(receiver).await?;
            Box::pin(ticket.run_handshake(tls, receiver)).await
        })
        .await;
        match (outcome, self.pending.lock().remove(&id)) {
            (_, None) => Err(TlsError::Evicted),
            (Err(_), _) => Err(TlsError::TimedOut(self.limits.timeout.as_millis())),
            (Ok(outcome), _) => outcome,
        }
    }
}

impl Ticket<'_> {
    async fn admit(&mut self, receiver: &Receiver) -> Result<(), TlsError> {
        let awaited = receiver.state.awaits(1);
        if !receiver.transport.has_first_byte().await {
            return Err(TlsError::Silent);
        }
        drop(awaited);
        let (acceptor, began) = (self.acceptor, Instant::now());
        poll_fn(|context| acceptor.admission_queue.lock().poll_enter(self.id, context.waker())).await;
        let grace = if began.elapsed() < STALLED { STALLED } else { STALLED_IN_OVERLOAD };
        // New handshakes are admitted no faster than they can be processed, so admitted ones never queue behind many of
        // them.
        drop(acceptor.turns.acquire(1).await);
        while !acceptor.budget.has_available(self.base_bytes + HEADROOM_BYTES)
            || self.reserve(self.base_bytes).is_err()
        {
            acceptor.evict(EVICTED_AT_ONCE, true);
            sleep(RETRY_EVERY).await;
        }
        if let Some(entry) = acceptor.pending.lock().get_mut(&self.id) {
            (entry.stalls_at, entry.is_admitted) = (Instant::now() + grace, true);
        }
        acceptor.leave_admission_queue(self.id);
        Ok(())
    }

    async fn run_handshake(&mut self, tls: &ServerTls, receiver: &Receiver) -> Result<Principal, TlsError> {
        let mut engine = Box::new(Engine::Server(UnbufferedServerConnection::new(Arc::clone(&tls.config))?));
        if let Err(error) = handshake::run(&mut engine, receiver, self).await {
            if matches!(error, TlsError::Rejected(_)) && receiver.transport.shutdown(Shutdown::Write).is_ok()
            {
                let drain = async { while let Ok(1..) = handshake::read(receiver, &mut [0; 512]).await {} };
                let _ = timeout(LINGER, drain).await;
            }
            return Err(error);
        }
        let leaf = engine.common().peer_certificates().and_then(<[_]>::first);
        let principal = leaf.map_or(Ok(Principal::ANONYMOUS), |leaf| tls.principal_of(leaf));
        receiver.transport.secure(Session::new(engine, &self.acceptor.memory, self.id)?);
        principal
    }

    fn reserve(&mut self, bytes: u64) -> Result<(), BudgetError> {
        let holder = Holder::new("tls handshake", self.id);
        self.lease.get_or_insert_with(|| self.acceptor.budget.empty_lease(holder)).try_cover(bytes)
    }

    async fn reserve_or_evict(&mut self, bytes: u64) -> Result<(), BudgetError> {
        let began = Instant::now();
        loop {
            match self.reserve(bytes) {
                Err(error) if error.is_retriable() && began.elapsed() < GROWTH_TIMEOUT => {}
                done => return done,
            }
            self.acceptor.evict(EVICTED_AT_ONCE, true);
            sleep(RETRY_EVERY).await;
        }
    }
}

impl Throttle for Ticket<'_> {
    /// The most bytes that a peer may send in a handshake. It equals the JDK's limit for one handshake message.
    const MAX_RECEIVED_BYTES: usize = 32 * 1024;

    async fn grow(&mut self, received: usize) -> Result<(), TlsError> {
        Ok(self.reserve_or_evict(self.base_bytes + KEPT_PER_BYTE * received as u64).await?)
    }

    async fn compute<T>(&mut self, input: usize, work: impl FnOnce() -> T + Send) -> Result<T, TlsError> {
        let (acceptor, kept) = (self.acceptor, self.lease.as_ref().map_or(0, Lease::bytes));
        let needed = kept + self.base_bytes + COMPUTE_BYTES + PARSED_PER_BYTE * input as u64;
        let _turn = loop {
            let turn = acceptor.turns.acquire(1).await;
            if self.reserve(needed).is_ok() {
                break turn;
            }
            drop(turn);
            self.reserve_or_evict(needed).await?;
        };
        // Yield while holding the permit to compute a handshake, so that at most `threads` handshakes are ever scheduled
        // ahead of another ready task.
        requeue().await;
        let outcome = work();
        if let Some(lease) = &mut self.lease {
            lease.shrink_to(kept);
        }
        Ok(outcome)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.acceptor.pending.lock().remove(&self.id);
        self.acceptor.leave_admission_queue(self.id);
    }
}

/// Yields, so that the current task goes to the end of the queue of ready tasks, on any executor.
async fn requeue() {
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
