//! This broker's role for a partition. A change waits for the appends in progress, but a reader waits for nothing.

use std::sync::atomic::{AtomicI32, AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use weir_storage::LogDir;

use super::append::pause::ProducerGate;

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// This broker's role for a partition, according to the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) is_leader: bool,
    pub(crate) epoch: i32,
}

#[derive(Debug, Default)]
pub(super) struct LeadershipCell {
    /// The partition's leader epoch, packed with a flag in the lowest bit that says whether this broker leads.
    value: AtomicI64,
    /// While this broker leads, the first epoch of its uninterrupted leadership.
    led_since: AtomicI32,
    /// Read-locked for the duration of an append, so that a deposed leader appends nothing.
    appends: RwLock<()>,
    pub(super) producers: ProducerGate,
}

impl LeadershipCell {
    pub(super) fn new(role: Leadership) -> Self {
        let cell = Self::default();
        cell.set(role);
        cell
    }

    pub(super) fn get(&self) -> Leadership {
        let value = self.value.load(Ordering::Acquire);
        Leadership { is_leader: value & 1 == 1, epoch: (value >> 1) as i32 }
    }

    /// Sets the role. Call it after [`LeadershipCell::fence`].
    pub(super) fn set(&self, role: Leadership) {
        let former = self.get();
        // A skipped leader epoch also interrupts this broker's leadership, because another broker may have led in that
        // epoch.
        if !former.is_leader || role.epoch > former.epoch.saturating_add(1) {
            self.led_since.store(role.epoch, Ordering::Release);
        }
        self.value.store(i64::from(role.epoch) << 1 | i64::from(role.is_leader), Ordering::Release);
    }

    /// Whether this broker has led without interruption from `epoch` until now.
    pub(super) fn has_led_since(&self, epoch: i32) -> bool {
        self.get().is_leader && self.led_since.load(Ordering::Acquire) <= epoch
    }

    /// Returns the role and a guard. The role does not change while the guard lives, unless the log directory fails.
    pub(super) fn hold(&self) -> (Leadership, RwLockReadGuard<'_, ()>) {
        let guard = self.appends.read();
        (self.get(), guard)
    }

    /// Waits for the partition's appends in progress, and blocks new ones while the returned guard lives. Returns `None` if
    /// those appends may never end because the log directory has failed; that directory's logs then accept no further
    /// append.
    pub(super) fn fence(&self, dir: &LogDir) -> Option<RwLockWriteGuard<'_, ()>> {
        while dir.is_online() || !dir.is_hung() {
            if let Some(guard) = self.appends.try_write_for(CHECK_EVERY) {
                return Some(guard);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_epochs_continue_a_leadership() {
        let cell = LeadershipCell::new(Leadership { is_leader: true, epoch: 3 });
        for (is_leader, epoch, since) in
            [(true, 4, Some(3)), (true, 5, Some(3)), (true, 7, Some(7)), (false, 8, None), (true, 9, Some(9))]
        {
            cell.set(Leadership { is_leader, epoch });
            assert_eq!((0..=epoch).find(|it| cell.has_led_since(*it)), since);
        }
    }
}
