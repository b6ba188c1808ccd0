//! The work of share groups that spans a partition's leader, the group coordinator and the share coordinator.
//!
//! A share fetch reads batch headers without a lock, then acquires what is still available. A partition's task repeats
//! each update until it is committed or fenced, so nothing is rolled back. A share partition that no session uses is
//! closed, so that the next member sees an administrator's reset. `__share_group_state` is pruned up to the oldest
//! snapshot, not compacted.
//!
//! In a cluster, a dead-letter topic or a partition of `__share_group_state` that stalls does not block the others.
//! Each has its own connection, up to 64 of each kind per broker, beside 16 shared connections.

mod dead_letters;
mod driver;
pub(crate) mod lifecycle;

use std::sync::Arc;
use std::time::Duration;

use weir_metadata::properties::keys;

pub(crate) use self::driver::open;
use crate::broker::Broker;
use crate::replica::share::{ACCOUNT_PERIOD, Session};
use crate::runtime::delaying_interval;

/// How soon the records of a closed connection are released, and idle share partitions give up their memory.
pub(crate) const SESSION_CHECK_EVERY: Duration = Duration::from_millis(500);

pub(crate) fn is_disconnected(broker: &Broker, session: &Session) -> bool {
    broker.network.registry.peer(session.connection_id).is_none()
}

/// The timers of share sessions and of the share coordinator.
pub(crate) async fn run(broker: Arc<Broker>) {
    let close_sessions = async {
        let mut timer = delaying_interval(SESSION_CHECK_EVERY);
        loop {
            timer.tick().await;
            for session in broker.replicas.share_sessions.select(|it| is_disconnected(&broker, it)) {
                let settings = broker.coordinators.groups.configs().delivery(session.group_id());
                broker.replicas.share_sessions.close(&session, &broker.replicas.share_leaders, &settings);
            }
            if broker
                .replicas
                .share_leaders
                .evict_idle(broker.replicas.share_sessions.accounts.excess_bytes())
            {
                broker.replicas.share_sessions.drop_evicted();
            }
        }
    };
    let age_accounts = async {
        loop {
            tokio::time::sleep(ACCOUNT_PERIOD).await;
            broker.replicas.share_sessions.accounts.age();
        }
    };
    let prune = async {
        let interval_ms = broker.node.static_config.get(keys::SHARE_STATE_PRUNE_INTERVAL_MS).unsigned_abs();
        loop {
            tokio::time::sleep(Duration::from_millis(interval_ms.into())).await;
            broker.coordinators.share_states.prune().await;
        }
    };
    tokio::join!(close_sessions, age_accounts, prune, broker.coordinators.share_states.tick());
}
