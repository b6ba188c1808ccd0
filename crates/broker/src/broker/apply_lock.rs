//! The lock under which replicas are opened, closed and given their metadata.
//!
//! A move releases it while it switches a replica to its copy, so that the disk work delays no other partition. Whoever
//! changes that replica's state or settings waits for the switch to end. The successor therefore continues in the same state.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use weir_storage::{PlannedMove, TopicPartition};

#[derive(Default)]
pub(crate) struct ApplyLock {
    switches: Mutex<Switches>,
    changed: Condvar,
}

#[derive(Default)]
pub(crate) struct Switches {
    running: Vec<Arc<PlannedMove>>,
    /// The threads that wait for switches to end. No switch begins meanwhile, so they cannot starve.
    waiters: usize,
}

impl Switches {
    pub(crate) fn contains(&self, name: &TopicPartition) -> bool {
        self.running.iter().any(|it| it.log().topic_partition() == name)
    }
}

pub(crate) type Guard<'a> = MutexGuard<'a, Switches>;

impl ApplyLock {
    /// Takes the lock once no move for which `is_affected` holds is switching.
    pub(crate) fn lock_after(&self, is_affected: impl Fn(&PlannedMove) -> bool) -> Guard<'_> {
        let mut switches = self.switches.lock();
        switches.waiters += 1;
        self.changed.wait_while(&mut switches, |all| all.running.iter().any(|it| is_affected(it)));
        switches.waiters -= 1;
        self.changed.notify_all();
        switches
    }

    /// Takes the lock for a caller that leaves the switching replicas alone.
    pub(crate) fn try_lock_for(&self, timeout: Duration) -> Option<Guard<'_>> {
        self.switches.try_lock_for(timeout)
    }

    /// Takes the lock for [`Self::unlocked`], unless no switch may begin within about `timeout`.
    pub(crate) fn try_lock_for_switch(&self, timeout: Duration) -> Option<Guard<'_>> {
        let mut switches = self.try_lock_for(timeout)?;
        self.changed.wait_while_for(&mut switches, |it| it.waiters > 0, timeout);
        (switches.waiters == 0).then_some(switches)
    }

    /// Runs the `switch` of a move without the lock.
    pub(crate) fn unlocked<R>(
        &self,
        guard: &mut Guard<'_>,
        planned: &Arc<PlannedMove>,
        switch: impl FnOnce() -> R,
    ) -> R {
        guard.running.push(Arc::clone(planned));
        // The shutdown that follows a panic must not wait for this switch.
        let outcome = MutexGuard::unlocked(guard, || catch_unwind(AssertUnwindSafe(switch)));
        guard.running.retain(|it| !Arc::ptr_eq(it, planned));
        self.changed.notify_all();
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }
}
