//! The transaction coordinator's part of `/metrics`.

use weir_coordinator::transaction::TransactionState;

use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;
use crate::runtime::now_ms;

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Result<(), Disconnected> {
    let (mut ids, mut totals, mut oldest_ms) = ([0_u64; TransactionState::ALL.len()], [0_u64; 5], 0);
    let now_ms = now_ms();
    broker.coordinators.transactions.for_each_shard(|shard| {
        for (_, metadata) in shard.committed() {
            ids[metadata.state as usize] += 1;
            if !metadata.partitions.is_empty() {
                oldest_ms = now_ms.saturating_sub(metadata.start_ms).max(oldest_ms);
            }
        }
        let counters = shard.counters();
        let more =
            [counters.committed, counters.aborted, counters.timed_out, counters.expired, counters.evicted];
        totals.iter_mut().zip(more).for_each(|(total, more)| *total += more);
    });
    page.family("weir_transactional_ids", "Transactional ids by state", Kind::Gauge).await?;
    for state in TransactionState::ALL.into_iter().take_while(|state| *state != TransactionState::Dead) {
        page.value(&[("state", state.as_str())], ids[state as usize]).await?;
    }
    let names = [
        ("weir_transactions_committed", "Transactions committed"),
        ("weir_transactions_aborted", "Transactions aborted, for any reason"),
        ("weir_transactions_timed_out", "Transactions aborted because of their timeout"),
        ("weir_transactional_ids_expired", "Transactional ids expired"),
        ("weir_transactional_ids_evicted", "Idle transactional ids evicted for lack of memory"),
    ];
    for ((name, help), total) in names.into_iter().zip(totals) {
        page.counter(name, help, total).await?;
    }
    let help = "Age of the oldest transaction that is open or lacks markers";
    page.gauge("weir_transaction_oldest_seconds", help, oldest_ms as f64 / 1000.0).await?;
    let bytes = broker.coordinators.transactions.usage().bytes();
    page.gauge("weir_transaction_state_bytes", "Bytes of transaction state", bytes).await?;
    page.family("weir_transaction_coordinator_partitions", "Partitions of __transaction_state", Kind::Gauge)
        .await?;
    for (state, count) in broker.coordinators.transactions.partitions_by_state().labelled() {
        page.value(&[("state", state)], count).await?;
    }
    Ok(())
}
