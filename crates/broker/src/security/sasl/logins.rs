//! The connections that have not authenticated yet. Together they hold at most a quarter of the connections' budget, and
//! they give way to new connections, so that stalled logins cannot keep a client out.
//!
//! To free memory, the login with the largest frame is closed at once. Otherwise the oldest is closed when it has had
//! [`GRACE`]; until then the newcomer waits, so that a burst of real clients is queued and not cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_budget::{Budget, BudgetError, Holder, Lease};

use crate::net::registry::Registry;
use crate::plan::CONNECTION_BYTES;
use crate::telemetry::Telemetry;
use crate::telemetry::advice::SET_BUDGET;

/// The base memory for one SASL login in progress: its future, its entries in the tables of pending logins, and a small
/// response.
pub(crate) const LOGIN_BYTES: u64 = 3072;
const FIRST_BYTES: u64 = CONNECTION_BYTES + LOGIN_BYTES;
/// A login that holds more memory than this may be closed at once to admit a smaller one. No real client's login needs this much.
const LARGE_BYTES: u64 = 128 << 10;
const GRACE: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Logins {
    budget: Budget,
    limit_bytes: u64,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    /// The start time and the memory of each SASL login in progress, ordered by connection id and therefore by age.
    by_age: BTreeMap<u64, (Instant, u64)>,
    /// The size and connection id of each login above [`LARGE_BYTES`].
    large: BTreeSet<(u64, u64)>,
    bytes: u64,
}

impl Pending {
    fn insert(&mut self, id: u64, since: Instant, bytes: u64) {
        self.by_age.insert(id, (since, bytes));
        self.large.extend((bytes > LARGE_BYTES).then_some((bytes, id)));
        self.bytes += bytes;
    }

    fn remove(&mut self, id: u64) -> Option<Instant> {
        let (since, bytes) = self.by_age.remove(&id)?;
        self.large.remove(&(bytes, id));
        self.bytes -= bytes;
        Some(since)
    }

    /// Removes the SASL login in progress that is evicted to admit one that needs `bytes` in total.
    fn evict(&mut self, bytes: u64, now: Instant) -> Option<u64> {
        let largest = self.large.last().filter(|(held, _)| *held > bytes).map(|(_, id)| *id);
        let oldest =
            self.by_age.first_key_value().filter(|(_, (since, _))| now.duration_since(*since) >= GRACE);
        let id = largest.or(oldest.map(|(id, _)| *id))?;
        self.remove(id).map(|_| id)
    }
}

impl Logins {
    pub(super) fn new(connections: &Budget) -> Arc<Self> {
        Arc::new(Self {
            budget: connections.clone(),
            limit_bytes: connections.limit() / 4,
            pending: Mutex::default(),
        })
    }

    /// The number of logins in progress.
    pub(crate) fn count(&self) -> usize {
        self.pending.lock().by_age.len()
    }

    /// Waits until logins in progress no longer keep a new connection out, either by filling the connection limit or, if it
    /// needs a SASL login too (`is_login`), by using up the memory for logins.
    pub(crate) async fn admit(&self, is_login: bool, registry: &Registry, telemetry: &Telemetry) {
        while self.count() > 0 {
            let is_full = registry.count() >= registry.limit() as usize;
            let fits = !is_login || self.pending.lock().bytes + FIRST_BYTES <= self.limit_bytes;
            if fits && !is_full {
                return;
            }
            match self.evict(FIRST_BYTES, registry, telemetry) {
                // The evicted connection's slot is free once its task has ended.
                Some(id) => {
                    while is_full && registry.peer(id).is_some() {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                }
                None => tokio::time::sleep(RETRY_EVERY).await,
            }
        }
    }

    fn evict(&self, bytes: u64, registry: &Registry, telemetry: &Telemetry) -> Option<u64> {
        let id = self.pending.lock().evict(bytes, Instant::now())?;
        if let Some(peer) = registry.peer(id) {
            let what =
                format_args!("closed unauthenticated connection {id} from {peer} to admit other connections");
            telemetry.limit_reached("sasl.server.authentication.timeout.ms", &what);
        }
        registry.close(id);
        Some(id)
    }

    /// Registers a connection as a SASL login in progress until it has authenticated.
    pub(crate) fn begin(self: &Arc<Self>, id: u64) -> Login {
        self.pending.lock().insert(id, Instant::now(), FIRST_BYTES);
        self.resume(id)
    }

    /// Begins a SASL re-authentication. It leases memory like a first login, but is never closed to admit another
    /// connection.
    pub(crate) fn resume(self: &Arc<Self>, id: u64) -> Login {
        Login { logins: Arc::clone(self), id, lease: self.budget.empty_lease(Holder::new("login", id)) }
    }
}

/// A SASL login in progress, with its memory lease.
#[derive(Debug)]
pub(crate) struct Login {
    logins: Arc<Logins>,
    id: u64,
    lease: Lease,
}

impl Login {
    /// Grows this SASL login's memory lease to at least `bytes`. It may wait forever, so the caller sets a timeout.
    pub(crate) async fn cover(
        &mut self,
        bytes: u64,
        registry: &Registry,
        telemetry: &Telemetry,
    ) -> Result<(), String> {
        let (logins, total) = (&self.logins, CONNECTION_BYTES + bytes);
        if total > logins.limit_bytes {
            let limit = logins.limit_bytes;
            return Err(format!(
                "the login needs {total} bytes, and the limit for all logins is {limit}; raise \
                 memory.budget.bytes{SET_BUDGET}"
            ));
        }
        while self.lease.bytes() < bytes {
            if self.count(total) {
                match self.lease.try_cover(bytes) {
                    Err(error) if !BudgetError::is_retriable(&error) => return Err(error.to_string()),
                    Err(_) => {}
                    Ok(()) => break,
                }
            } else if logins.evict(total, registry, telemetry).is_some_and(|id| id != self.id) {
                continue;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
        Ok(())
    }

    /// Raises the memory counted for this login to `total` bytes. Returns false if all pending SASL logins together would
    /// then exceed their memory limit.
    fn count(&self, total: u64) -> bool {
        let mut pending = self.logins.pending.lock();
        let Some(&(since, held)) = pending.by_age.get(&self.id).filter(|(_, held)| *held < total) else {
            return true;
        };
        let fits = pending.bytes - held + total <= self.logins.limit_bytes;
        if fits {
            pending.remove(self.id);
            pending.insert(self.id, since, total);
        }
        fits
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        self.logins.pending.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_login_gives_way_at_once_and_the_oldest_after_its_grace() {
        let (mut pending, start) = (Pending::default(), Instant::now());
        for (id, bytes) in [(1, FIRST_BYTES), (2, LARGE_BYTES + 1), (3, 2 * LARGE_BYTES), (4, FIRST_BYTES)] {
            pending.insert(id, start, bytes);
        }
        assert_eq!(pending.evict(3 * LARGE_BYTES, start), None);
        assert_eq!([(); 3].map(|()| pending.evict(FIRST_BYTES, start)), [Some(3), Some(2), None]);
        assert_eq!([(); 3].map(|()| pending.evict(FIRST_BYTES, start + GRACE)), [Some(1), Some(4), None]);
        assert_eq!(pending.bytes, 0);
    }
}
