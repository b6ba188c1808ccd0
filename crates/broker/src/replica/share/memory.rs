//! Divides the `shares` budget among share groups, so that no group can keep another one out.
//!
//! Each group has one lease for its sessions and share partitions. The lease keeps what the group's sessions and its first
//! share partitions took within the last [`PERIOD`], so a member that restarts needs no new memory. A large group stops
//! growing before a small one does, so its lease also keeps memory for acknowledgements that arrive out of order.
//!
//! - A group keeps the memory of its sessions, and up to 64 KiB for its share partitions, for 65 to 130 s after they end.
//!   A member that restarts within that time gets its session whatever other groups hold, also beyond
//!   `group.share.max.share.sessions`.
//! - A group that holds more than 1/64 of the budget stops growing when the budget is about three quarters full. The rest
//!   is for smaller groups.
//! - For acknowledgements out of order, a group keeps 1/8 of its share partitions' memory beyond 64 KiB, or what they
//!   recently took, up to as much again.
//! - When the budget is more than 9/16 full, share partitions without locks are closed. Each is opened again when it has
//!   records. `weir_share_partitions` counts only the open ones.
//!
//! A share partition takes about 5 KB, and 1 KB more on a cluster member. A closed one takes 50 bytes in each session.
//!
//! Locks are kept as ranges of offsets, so a consumer that never acknowledges holds one range for each fetch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};

/// A share group's memory stays reserved for one to two of these periods after its last use.
pub(crate) const PERIOD: Duration = Duration::from_secs(65);
/// The memory for a share group's memory account and its entry in the table of accounts.
const ACCOUNT_BYTES: u64 = 384;
/// The most memory that a share group keeps reserved for share partitions that are closed.
const KEPT_PARTITION_BYTES: u64 = 64 * 1024;
/// A share group reserves memory for acknowledgements. The reserve is the memory that its share partitions use beyond
/// [`KEPT_PARTITION_BYTES`], divided by this number.
const ACKNOWLEDGEMENT_FRACTION: u64 = 8;
/// A share group counts as large if it holds more than the memory budget for share groups divided by this number.
const LARGE_FRACTION: u64 = 64;
/// Idle share partitions are closed once more than this many sixteenths of the share groups' memory budget are in use.
const PRESSURE_SIXTEENTHS: u64 = 9;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Session,
    Partition,
    /// The memory is for the record state of an open share partition.
    Records,
    /// The memory is for the offset ranges that an acknowledgement splits off a range of locked records.
    Acknowledgement,
}

impl Purpose {
    /// How many sixteenths of the share groups' memory budget may be in use after a group has taken more memory for this
    /// purpose.
    fn sixteenths(self, is_large: bool) -> u64 {
        let small = match self {
            Purpose::Partition => 14,
            Purpose::Session => 15,
            Purpose::Records | Purpose::Acknowledgement => 16,
        };
        if is_large { small - 3 } else { small }
    }
}

/// A byte count, with its maxima in the current and the previous period.
#[derive(Clone, Copy, Default)]
struct Recent {
    now: u64,
    peaks: [u64; 2],
}

impl Recent {
    fn shift(&mut self, before: u64, after: u64) {
        self.now = self.now + after - before;
        if after > before {
            self.peaks[0] = self.peaks[0].max(self.now);
        }
    }

    fn peak(&self) -> u64 {
        self.peaks[0].max(self.peaks[1]).max(self.now)
    }

    fn age(&mut self) {
        self.peaks = [self.now, self.peaks[0]];
    }
}

#[derive(Clone, Copy, Default)]
struct Usage {
    fixed_bytes: u64,
    sessions: Recent,
    session_bytes: Recent,
    partition_bytes: Recent,
    acknowledgement_bytes: Recent,
    /// The memory for one share partition. It stays reserved once the share group has opened any share partition.
    one_partition_bytes: u64,
}

impl Usage {
    fn bytes(&self) -> u64 {
        let kept = self.partition_bytes.peak().min(KEPT_PARTITION_BYTES).max(self.one_partition_bytes);
        let partition_bytes = self.partition_bytes.now.max(kept);
        self.fixed_bytes
            + self.session_bytes.peak()
            + partition_bytes
            + self.bytes_for_acknowledgements(partition_bytes)
    }

    /// The bytes that a share group reserves for acknowledgements: a fraction of `partition_bytes`, its share partitions'
    /// memory, or the acknowledgements' recent peak if that is more. The result exceeds `partition_bytes` only while
    /// acknowledgements use that much.
    fn bytes_for_acknowledgements(&self, partition_bytes: u64) -> u64 {
        let taken = self.acknowledgement_bytes;
        let reserve = partition_bytes.saturating_sub(KEPT_PARTITION_BYTES) / ACKNOWLEDGEMENT_FRACTION;
        taken.peak().min(partition_bytes).max(reserve).max(taken.now)
    }
}

/// The memory of one share group on this broker.
pub(super) struct Account {
    state: Mutex<(Usage, Lease)>,
    /// Set if the group was refused memory for a session or a share partition, and none of its share partitions has been
    /// closed since.
    pub(super) is_short: AtomicBool,
}

impl Account {
    /// Whether the share group has fewer share sessions than at its recent peak.
    pub(super) fn lacks_a_session(&self) -> bool {
        let sessions = self.state.lock().0.sessions;
        sessions.now < sessions.peak()
    }

    pub(super) fn is_large(&self) -> bool {
        let lease = &self.state.lock().1;
        lease.bytes() > lease.budget().limit() / LARGE_FRACTION
    }

    /// Releases the memory that the group still reserves for share partitions that have been closed, or are about to be.
    pub(super) fn forget_partitions(&self) {
        self.update(|usage| usage.partition_bytes.peaks = [0; 2]);
    }

    fn update(&self, change: impl FnOnce(&mut Usage)) {
        let (usage, lease) = &mut *self.state.lock();
        change(usage);
        lease.shrink_to(usage.bytes());
    }
}

/// The memory that is charged to a share group for one share session or one share partition.
pub(super) struct Charge {
    pub(super) account: Arc<Account>,
    is_session: bool,
    bytes: u64,
    /// The part of the charged bytes that acknowledgements have added. It is released first.
    acknowledgement_bytes: u64,
}

impl Charge {
    /// Charges `bytes` to the account. Returns `None` if no memory is available.
    pub(super) fn new(account: &Arc<Account>, purpose: Purpose, bytes: u64) -> Option<Self> {
        let is_session = purpose == Purpose::Session;
        let mut charge =
            Charge { account: Arc::clone(account), is_session, bytes: 0, acknowledgement_bytes: 0 };
        charge.cover(purpose, bytes).then_some(charge)
    }

    /// Grows the share group's memory charge to at least `bytes`. Returns false if no memory is available.
    pub(super) fn cover(&mut self, purpose: Purpose, bytes: u64) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let (usage, lease) = &mut *self.account.state.lock();
        let mut grown = *usage;
        let added = if purpose == Purpose::Acknowledgement { bytes - self.bytes } else { 0 };
        let acknowledgement_bytes = self.acknowledgement_bytes + added;
        self.apply(&mut grown, bytes, acknowledgement_bytes);
        if purpose == Purpose::Partition {
            grown.one_partition_bytes = bytes;
        }
        let fits = grown.bytes() <= lease.bytes() || {
            let budget = lease.budget();
            let is_large = grown.bytes() > budget.limit() / LARGE_FRACTION;
            let ceiling = budget.attainable() / 16 * purpose.sixteenths(is_large);
            budget.used() + grown.bytes() - lease.bytes() <= ceiling && lease.try_cover(grown.bytes()).is_ok()
        };
        if fits {
            (*usage, self.bytes, self.acknowledgement_bytes) = (grown, bytes, acknowledgement_bytes);
        } else if matches!(purpose, Purpose::Session | Purpose::Partition) {
            self.account.is_short.store(true, Ordering::Relaxed);
        }
        fits
    }

    pub(super) fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            let acknowledgement_bytes = self.acknowledgement_bytes.saturating_sub(self.bytes - bytes);
            self.account.update(|usage| self.apply(usage, bytes, acknowledgement_bytes));
            (self.bytes, self.acknowledgement_bytes) = (bytes, acknowledgement_bytes);
        }
    }

    /// Moves `bytes` of a share session's charge to the session that replaces it, and releases the rest.
    pub(super) fn take(&mut self, bytes: u64) -> Self {
        self.shrink_to(bytes);
        Charge { account: Arc::clone(&self.account), bytes: std::mem::take(&mut self.bytes), ..*self }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn apply(&self, usage: &mut Usage, bytes: u64, acknowledgement_bytes: u64) {
        if self.is_session {
            usage.sessions.shift(self.bytes.min(1), bytes.min(1));
            usage.session_bytes.shift(self.bytes, bytes);
        } else {
            usage
                .partition_bytes
                .shift(self.bytes - self.acknowledgement_bytes, bytes - acknowledgement_bytes);
            usage.acknowledgement_bytes.shift(self.acknowledgement_bytes, acknowledgement_bytes);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// The accounts of the groups that have a session or a share partition, or had one recently.
pub(crate) struct Accounts {
    table: Mutex<BTreeMap<Arc<str>, Arc<Account>>>,
    budget: Budget,
}

impl Accounts {
    pub(super) fn new(budget: &Budget) -> Self {
        Accounts { table: Mutex::default(), budget: budget.clone() }
    }

    pub(super) fn find(&self, group_id: &str) -> Option<Arc<Account>> {
        self.table.lock().get(group_id).cloned()
    }

    /// Charges the memory for a new share session to its group. Returns `None` if no memory is available.
    pub(super) fn charge_session(&self, group_id: &Arc<str>, bytes: u64) -> Option<Charge> {
        let mut table = self.table.lock();
        if let Some(account) = table.get(group_id) {
            return Charge::new(account, Purpose::Session, bytes);
        }
        let usage = Usage { fixed_bytes: ACCOUNT_BYTES + group_id.len() as u64 * 5 / 4, ..Usage::default() };
        let lease = self.budget.empty_lease(Holder::new("share group", 0));
        let account = Arc::new(Account { state: Mutex::new((usage, lease)), is_short: false.into() });
        let charge = Charge::new(&account, Purpose::Session, bytes)?;
        table.insert(Arc::clone(group_id), account);
        Some(charge)
    }

    /// The bytes of memory that should be freed by closing idle share partitions.
    pub(crate) fn excess_bytes(&self) -> u64 {
        self.budget.used().saturating_sub(self.budget.attainable() / 16 * PRESSURE_SIXTEENTHS)
    }

    /// Frees what no group has used for a whole [`PERIOD`]. Call it at that interval.
    pub(crate) fn age(&self) {
        self.table.lock().retain(|_, account| {
            account.update(|usage| {
                usage.sessions.age();
                usage.session_bytes.age();
                usage.partition_bytes.age();
                usage.acknowledgement_bytes.age();
            });
            Arc::strong_count(account) > 1 || account.lacks_a_session()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION_BYTES: u64 = 5_000;

    /// Charges a group for one share session and for up to `partitions` share partitions, stopping when memory runs out.
    fn join(accounts: &Accounts, group_id: &str, partitions: usize) -> Vec<Charge> {
        let Some(session) = accounts.charge_session(&group_id.into(), 600) else { return Vec::new() };
        let account = Arc::clone(&session.account);
        let open = || Charge::new(&account, Purpose::Partition, PARTITION_BYTES);
        std::iter::once(session).chain(std::iter::from_fn(open).take(partitions)).collect()
    }

    #[test]
    fn a_large_group_leaves_memory_to_small_ones() {
        let accounts = Accounts::new(&Budget::root("shares", 16 << 20));
        let mut large = join(&accounts, "large", usize::MAX);
        assert!(large.len() > 2_000 && accounts.excess_bytes() > 0);
        let charge = large.last_mut().unwrap();
        while charge.cover(Purpose::Records, charge.bytes() + 1_000) {}
        assert_eq!(join(&accounts, "small", 20).len(), 21);
    }

    #[test]
    fn other_groups_cannot_take_the_memory_for_acknowledgements() {
        let budget = Budget::root("shares", 4 << 20);
        let accounts = Accounts::new(&budget);
        let (mut steady, mut sudden) = (join(&accounts, "steady", 100), join(&accounts, "sudden", 100));
        let acknowledge = |charge: &mut Charge, bytes| {
            let fits = charge.cover(Purpose::Acknowledgement, PARTITION_BYTES + bytes);
            charge.shrink_to(PARTITION_BYTES);
            fits
        };
        assert!(acknowledge(&mut steady[1], 300_000));
        accounts.age();
        let mut small: Vec<_> = (0..1_000).map(|number| join(&accounts, &number.to_string(), 2)).collect();
        for charge in small.iter_mut().flat_map(|it| it.get_mut(1)) {
            while charge.cover(Purpose::Records, charge.bytes() + 1_000) {}
        }
        assert!(budget.available() < 1_000);
        assert!(!sudden[1].cover(Purpose::Records, PARTITION_BYTES + 1_000));
        assert!(acknowledge(&mut sudden[1], 50_000) && !acknowledge(&mut sudden[1], 300_000));
        assert!(acknowledge(&mut steady[2], 300_000));
        drop((steady, sudden, small));
        accounts.age();
        accounts.age();
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_group_can_return_for_a_whole_period_and_is_then_forgotten() {
        let budget = Budget::root("shares", 1 << 20);
        let accounts = Accounts::new(&budget);
        drop(join(&accounts, "returning", 3));
        accounts.age();
        let others: Vec<_> = (0..1_000).map(|number| join(&accounts, &number.to_string(), 2)).collect();
        assert!(others[999].is_empty());
        assert_eq!(join(&accounts, "returning", 3).len(), 4);
        drop(others);
        accounts.age();
        accounts.age();
        assert_eq!((budget.used(), accounts.table.lock().len()), (0, 0));
    }
}
