//! Seeded simulation of mixed demand on the server's real budgets.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use fastrand::Rng;
use weir_budget::{Budget, CHUNK_BYTES, ChunkPool, Holder, Lease, LeaseFuture, Lifetime};

use super::tests::inputs;
use super::{KIB, Layout, MIB, Memory};

const HOLDER: Holder = Holder::new("simulation", 0);

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A simulated request that leases memory from budgets in the same order as the broker does, and keeps each lease while it
/// waits for the next.
struct Request {
    stages: Vec<(Budget, u64)>,
    held: Vec<Lease>,
    pending: Option<LeaseFuture>,
    /// Records whether the simulated request was woken. It runs only then, so a lost wake-up shows as a deadlock.
    woken: Arc<Woken>,
}

impl Request {
    fn new(rng: &mut Rng, memory: &Memory) -> Self {
        let paths = [
            [&memory.streams, &memory.receive, &memory.replies],
            [&memory.control, &memory.work, &memory.replies],
            [&memory.control, &memory.work, &memory.large_fetch],
            [&memory.small, &memory.work, &memory.fetch],
        ];
        let stages = paths[rng.usize(..paths.len())].map(|budget| {
            let most = if rng.u8(..10) == 0 { budget.limit() } else { budget.reserve() };
            (budget.clone(), rng.u64(1..=most))
        });
        Request {
            stages: stages.to_vec(),
            held: Vec::new(),
            pending: None,
            woken: Arc::new(Woken(true.into())),
        }
    }

    fn is_runnable(&self) -> bool {
        self.woken.0.load(Ordering::Relaxed)
    }

    /// Advances the simulated request by one step. Returns whether the request has ended.
    fn step(&mut self) -> bool {
        let Some((budget, bytes)) = self.stages.get(self.held.len()) else { return true };
        if !self.woken.0.swap(false, Ordering::Relaxed) {
            return false;
        }
        let waker = Waker::from(Arc::clone(&self.woken));
        let future = self.pending.get_or_insert_with(|| budget.lease(*bytes, HOLDER));
        match Pin::new(future).poll(&mut Context::from_waker(&waker)) {
            Poll::Pending => {}
            Poll::Ready(Ok(lease)) => {
                self.held.push(lease);
                self.pending = None;
                waker.wake();
            }
            Poll::Ready(Err(error)) => {
                assert!(*bytes > budget.reserve() && error.is_retriable(), "{error}");
                return true;
            }
        }
        false
    }
}

fn setup(budget_bytes: u64) -> (Layout, Memory, Vec<Lease>) {
    let layout = Layout::new(&inputs(budget_bytes), &[]).unwrap();
    let memory = layout.memory().unwrap();
    let state = layout.uses().zip(&memory.uses).filter(|(it, _)| it.lifetime == Lifetime::State);
    let state = state.map(|(_, budget)| budget.empty_lease(HOLDER)).collect();
    (layout, memory, state)
}

fn flood(lease: &mut Lease) {
    lease.try_grow(lease.budget().available()).unwrap();
    lease.try_grow(1).unwrap_err();
}

#[test]
fn mixed_demand_stays_within_the_budget_and_never_deadlocks() {
    for seed in weir_testkit::seeds(40) {
        let mut rng = Rng::with_seed(seed);
        let (layout, memory, mut state) = setup([20, 32, 64, 256][rng.usize(..4)] * MIB);
        let bound = layout.pool_bytes + layout.uses().map(|it| it.reserve_bytes).sum::<u64>();
        let chunks = ChunkPool::cached(CHUNK_BYTES, &memory.pool, &memory.cache);
        let mut requests = Vec::new();
        for _ in 0..3000 {
            let (kind, at) = (rng.usize(..state.len()), rng.usize(..requests.len().max(1)));
            match rng.u8(..100) {
                0..10 => {
                    let bytes = rng.u64(..=state[kind].budget().limit());
                    let fits = bytes <= state[kind].budget().reserve();
                    assert!(state[kind].try_resize(bytes).is_ok() || !fits);
                }
                10 => drop((0..rng.u8(..)).map(|_| chunks.take()).collect::<Vec<_>>()),
                11..25 => requests.push(Request::new(&mut rng, &memory)),
                // If the random number `event` is 25 or 26, the request is dropped unfinished, as when its peer disconnects.
                event if at < requests.len() && (event < 27 || requests[at].step()) => {
                    drop(requests.swap_remove(at))
                }
                _ => {}
            }
            let held: u64 = requests.iter().flat_map(|it| &it.held).chain(&state).map(Lease::bytes).sum();
            let used: u64 = memory.uses.iter().map(Budget::used).sum();
            assert!(held + chunks.idle_bytes() <= used && used <= bound, "{held} held, {used} of {bound}");
            assert!(requests.is_empty() || requests.iter().any(Request::is_runnable), "deadlock");
        }
        while !requests.is_empty() {
            assert!(requests.iter().any(Request::is_runnable), "deadlock");
            requests.retain_mut(|request| !request.step());
        }
        weir_testkit::assert_on_fixed_seeds!(
            memory.root.report(0).iter().any(|it| it.waited > 0),
            "the demand was too low"
        );
        drop((state, chunks));
        assert_eq!(memory.uses.iter().map(Budget::used).sum::<u64>() + memory.pool.report().used, 0);
    }
}

#[test]
fn a_flood_of_one_kind_of_state_leaves_pool_memory_to_every_other_use() {
    let (layout, memory, mut state) = setup(64 * MIB);
    for lease in &mut state {
        flood(lease);
        for other in memory.uses.iter().filter(|other| other.name() != lease.budget().name()) {
            other.try_lease(other.reserve() + layout.pool_bytes / 9, HOLDER).unwrap();
        }
        lease.shrink_to(0);
    }
    state.iter_mut().for_each(flood);
    assert!(state.iter().all(|lease| lease.bytes() >= lease.budget().reserve()));
    memory.receive.try_lease(7 * MIB, HOLDER).unwrap();
}

#[test]
fn a_flood_of_requests_leaves_half_of_the_pool() {
    let (layout, memory, _) = setup(64 * MIB);
    let _held: Vec<_> = std::iter::from_fn(|| memory.receive.try_lease(64 * KIB, HOLDER).ok()).collect();
    assert!(memory.pool.report().used.abs_diff(layout.pool_bytes / 2) <= 64 * KIB);
    assert!(memory.receive.is_contended() && !memory.control.is_contended());
}

#[test]
fn caches_are_dropped_before_a_request_is_refused() {
    let (_, memory, _) = setup(32 * MIB);
    let chunks = ChunkPool::cached(CHUNK_BYTES, &memory.pool, &memory.cache);
    drop((0..1000).map(|_| chunks.take()).collect::<Vec<_>>());
    assert!(memory.cache.limit() - chunks.idle_bytes() < CHUNK_BYTES as u64);
    memory.receive.try_lease(memory.receive.limit(), HOLDER).unwrap();
    assert_eq!((chunks.idle_bytes(), memory.cache.used()), (0, 0));
}
