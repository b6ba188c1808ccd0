//! The queue and the leases of a single budget.

use crate::ledger::MAX_PASSES;
use crate::lock::lock;
use crate::{Budget, BudgetError, Holder, Lease, LeaseFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

const WHO: Holder = Holder::new("test", 7);

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn poll(future: &mut LeaseFuture) -> Option<Result<Lease, BudgetError>> {
    let waker = Waker::from(Arc::new(Wakes::default()));
    match Pin::new(future).poll(&mut Context::from_waker(&waker)) {
        Poll::Ready(done) => Some(done),
        Poll::Pending => None,
    }
}

fn granted(future: &mut LeaseFuture) -> Option<Lease> {
    poll(future).map(|done| done.expect("the request fits the budget"))
}

#[test]
fn a_dropped_lease_gives_its_bytes_back_and_the_peak_stays() {
    let budget = Budget::root("root", 100);
    let lease = budget.try_lease(60, WHO).unwrap();
    assert_eq!(budget.used(), 60);
    drop(lease);
    assert_eq!(budget.used(), 0);
    assert_eq!(budget.report(1)[0].peak, 60);
}

#[test]
fn a_request_larger_than_the_budget_fails_at_once_and_names_the_limit() {
    let budget = Budget::root("receive", 100);
    let error = granted_error(&mut budget.lease(101, WHO));
    assert_eq!(error.to_string(), "101 bytes can never fit in budget receive, whose limit is 100 bytes");
    assert!(!error.is_retriable());
}

fn granted_error(future: &mut LeaseFuture) -> BudgetError {
    poll(future).expect("an answer").expect_err("a refusal")
}

#[test]
fn children_cannot_be_given_more_than_the_parent_has() {
    let root = Budget::root("root", 100);
    root.child("a", 60).unwrap();
    let error = root.child("b", 41).unwrap_err();
    assert_eq!(
        error.to_string(),
        "budget b of 41 bytes does not fit in root: 60 of 100 bytes are already assigned"
    );
    let b = root.child("b", 40).unwrap();
    let _lease = b.try_lease(10, WHO).unwrap();
    let report = root.report(0);
    assert_eq!(
        report.iter().map(|r| (r.name.as_str(), r.used)).collect::<Vec<_>>(),
        [("root", 10), ("root/a", 0), ("root/b", 10)]
    );
}

#[test]
fn waiting_requests_are_served_in_arrival_order() {
    let budget = Budget::root("root", 100);
    let first = budget.try_lease(80, WHO).unwrap();
    let (mut a, mut b) = (budget.lease(50, WHO), budget.lease(50, WHO));
    assert!(granted(&mut a).is_none() && granted(&mut b).is_none());
    assert!(budget.has_waiters());
    drop(first);
    let a = granted(&mut a).expect("the first in the queue");
    let b = granted(&mut b).expect("both fit");
    assert_eq!(budget.used(), 100);
    drop((a, b));
    assert_eq!(budget.used(), 0);
    assert!(!budget.has_waiters());
}

#[test]
fn small_requests_pass_a_waiting_large_one_a_bounded_number_of_times() {
    let budget = Budget::root("root", 100);
    let holder = budget.try_lease(50, WHO).unwrap();
    let mut large = budget.lease(100, WHO);
    assert!(granted(&mut large).is_none());
    for _ in 0..MAX_PASSES {
        drop(budget.try_lease(1, WHO).expect("may pass"));
    }
    assert!(budget.try_lease(1, WHO).unwrap_err().is_retriable(), "one pass too many");
    drop(holder);
    assert_eq!(granted(&mut large).expect("its turn").bytes(), 100);
}

#[test]
fn an_equal_request_never_passes() {
    let budget = Budget::root("root", 100);
    let _holder = budget.try_lease(50, WHO).unwrap();
    let mut waiting = budget.lease(60, WHO);
    assert!(granted(&mut waiting).is_none());
    let mut same = budget.lease(60, WHO);
    assert!(granted(&mut same).is_none());
    drop(waiting);
    assert!(granted(&mut same).is_none(), "still does not fit");
}

#[test]
fn a_future_dropped_after_its_grant_gives_the_bytes_back() {
    let budget = Budget::root("root", 100);
    let holder = budget.try_lease(100, WHO).unwrap();
    let mut waiting = budget.lease(70, WHO);
    assert!(granted(&mut waiting).is_none());
    drop(holder);
    assert_eq!(budget.used(), 70, "granted before anybody looked");
    drop(waiting);
    assert_eq!(budget.used(), 0);
}

#[test]
fn a_large_request_that_leaves_lets_the_ones_behind_it_go() {
    let budget = Budget::root("root", 100);
    let _holder = budget.try_lease(50, WHO).unwrap();
    let mut large = budget.lease(100, WHO);
    assert!(granted(&mut large).is_none());
    for _ in 0..MAX_PASSES {
        drop(budget.try_lease(1, WHO).unwrap());
    }
    let mut small = budget.lease(10, WHO);
    assert!(granted(&mut small).is_none());
    drop(large);
    assert!(granted(&mut small).is_some());
}

#[test]
fn a_small_request_behind_many_that_do_not_fit_is_found_and_they_are_looked_at_no_more() {
    let budget = Budget::root("root", 100);
    let mut holder = budget.try_lease(100, WHO).unwrap();
    let mut large: Vec<_> = (0..50).map(|_| budget.lease(60, WHO)).collect();
    assert!(large.iter_mut().all(|waiting| granted(waiting).is_none()));
    let mut small = budget.lease(10, WHO);
    assert!(granted(&mut small).is_none());
    holder.shrink_to(85);
    let small = granted(&mut small).expect("it fits, and may pass");
    // Free an amount of memory that is too small for any request that is still waiting.
    holder.shrink_to(50);
    assert_eq!(lock(&budget.0.ledger).accounts[0].least_wanted, 60);
    drop((holder, small));
    assert!(granted(&mut large[0]).is_some() && granted(&mut large[1]).is_some());
}

#[test]
fn shrinking_serves_the_queue_and_growing_never_waits() {
    let budget = Budget::root("root", 100);
    let mut lease = budget.try_lease(90, WHO).unwrap();
    let mut waiting = budget.lease(40, WHO);
    assert!(granted(&mut waiting).is_none());
    lease.shrink_to(60);
    let other = granted(&mut waiting).expect("room was made");
    assert!(lease.try_grow(1).unwrap_err().is_retriable());
    drop(other);
    lease.try_grow(40).unwrap();
    assert_eq!((lease.bytes(), budget.used()), (100, 100));
}

#[test]
fn a_split_lease_is_two_leases_of_the_same_sum() {
    let budget = Budget::root("root", 100);
    let mut lease = budget.try_lease(90, WHO).unwrap();
    let part = lease.split(30);
    assert_eq!((lease.bytes(), part.bytes(), budget.used()), (60, 30, 90));
    drop(lease);
    assert_eq!(budget.used(), 30);
    let mut rest = budget.try_lease(5, WHO).unwrap();
    rest.absorb(part);
    assert_eq!((rest.bytes(), budget.used()), (35, 35));
    drop(rest);
    assert_eq!(budget.used(), 0);
    assert_eq!(budget.report(0)[0].peak, 90);
}

#[test]
fn a_parent_has_no_smaller_peak_than_its_children() {
    let root = Budget::root("root", 100);
    let child = root.child("a", 60).unwrap();
    drop(child.try_lease(50, WHO).unwrap());
    let peaks: Vec<u64> = root.report(0).iter().map(|report| report.peak).collect();
    assert_eq!(peaks, [50, 50]);
}

#[test]
fn the_report_names_the_oldest_holders() {
    let budget = Budget::root("root", 100);
    let _a = budget.try_lease(5, Holder::new("first", 1)).unwrap();
    let b = budget.try_lease(6, Holder::new("second", 2)).unwrap();
    let _c = budget.try_lease(7, Holder::new("third", 3)).unwrap();
    drop(b);
    let oldest = &budget.report(2)[0].oldest;
    assert_eq!(
        oldest.iter().map(|h| (h.holder.what, h.bytes)).collect::<Vec<_>>(),
        [("first", 5), ("third", 7)]
    );
}

#[test]
fn random_traffic_never_exceeds_the_limit_starves_nobody_and_ends_at_zero() {
    for seed in weir_testkit::seeds(40) {
        let mut rng = weir_testkit::Rng::with_seed(seed);
        let mut next = |bound: u64| rng.u64(..bound);
        let budget = Budget::root("root", 1000);
        let mut held: Vec<Lease> = Vec::new();
        let mut waiting: Vec<LeaseFuture> = Vec::new();
        for _ in 0..3000 {
            match next(5) {
                0 => held.extend(budget.try_lease(1 + next(300), WHO).ok()),
                1 => waiting.push(budget.lease(1 + next(1000), WHO)),
                2 if !held.is_empty() => drop(held.swap_remove(next(held.len() as u64) as usize)),
                3 if !waiting.is_empty() && next(4) == 0 => {
                    drop(waiting.swap_remove(next(waiting.len() as u64) as usize));
                }
                _ if !held.is_empty() => {
                    let index = next(held.len() as u64) as usize;
                    let bytes = held[index].bytes();
                    held[index].shrink_to(bytes / 2);
                }
                _ => {}
            }
            waiting.retain_mut(|future| match granted(future) {
                Some(lease) => {
                    held.push(lease);
                    false
                }
                None => true,
            });
            let sum: u64 = held.iter().map(Lease::bytes).sum();
            assert_eq!(budget.used(), sum);
            assert!(sum <= 1000);
            let ledger = lock(&budget.0.ledger);
            let state = &ledger.accounts[0];
            for (position, waiter) in state.queue.iter().enumerate() {
                assert!(!state.admits(1000 - sum, waiter.bytes, position), "overlooked at {position}");
                assert!(state.least_wanted <= waiter.bytes);
            }
        }
        while !waiting.is_empty() || !held.is_empty() {
            let before = waiting.len();
            held.clear();
            waiting.retain_mut(|future| granted(future).is_none());
            assert!(before == 0 || waiting.len() < before, "a queue with all memory free must move");
        }
        assert_eq!(budget.used(), 0);
    }
}

#[test]
fn an_enlarged_pool_and_a_raised_limit_grant_what_waits() {
    let pool = crate::Pool::new(100, 100);
    let budget = pool.budget("test", crate::Lifetime::State, 0, 100);
    let _held = budget.try_lease(80, WHO).unwrap();
    let mut waiting = budget.lease(50, WHO);
    assert!(poll(&mut waiting).is_none());
    budget.raise_limit(200);
    assert!(poll(&mut waiting).is_none());
    pool.enlarge(150, 150);
    let _granted = poll(&mut waiting).unwrap().unwrap();

    budget.raise_limit(10);
    pool.enlarge(10, 10);
    assert_eq!((budget.limit(), budget.available(), pool.report().bytes), (200, 20, 150));
}
