//! `weir plan --container-limit`: finds the largest budget whose plan fits in a container.

use weir_broker::plan::Layout;
use weir_broker::plan_of;
use weir_metadata::properties::{BrokerConfig, keys};

const MIB: u64 = 1 << 20;
/// The smallest value of `memory.budget.bytes`.
const MIN_BUDGET_MIB: u64 = 16;
/// Up to this size, the budget takes precedence over the page cache.
const SMALL_BUDGET_MIB: u64 = 64;

/// Returns `config` with the budget for a container of `limit_bytes`.
///
/// The limit covers the budget, the socket buffers, the child JVMs and the page cache. A small container gets less page cache
/// than the plan recommends: twice the broker's own memory, or what is left beside a small budget.
pub(super) fn fit(config: &BrokerConfig, limit_bytes: u64) -> Result<BrokerConfig, String> {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    if config.is_set(property) {
        return Err(format!(
            "--container-limit chooses {property}, but that property is set; remove one of them"
        ));
    }
    let with_budget = |mib: u64| config.with_defaults(&[(property, (mib * MIB) as i64)]);
    let plan = |mib: u64| plan_of(&with_budget(mib));
    let least = plan(MIN_BUDGET_MIB).map_or_else(|error| error.enough / MIB, |_| MIN_BUDGET_MIB);
    let needed = plan(least).map_err(|error| error.to_string())?;
    if needed.container_bytes() > limit_bytes {
        let children: String = (needed.children.iter())
            .map(|it| {
                format!(", and {} MiB for {} [{}]", it.bytes.div_ceil(MIB), it.description, it.property)
            })
            .collect();
        return Err(format!(
            "a container limit of {} MiB is too small: raise it to at least {} MiB, which covers a budget of {least} MiB, its \
             socket buffers{children}",
            limit_bytes / MIB,
            needed.container_bytes().div_ceil(MIB),
        ));
    }
    let fits = |mib: u64| {
        plan(mib).is_ok_and(|layout| {
            let cache_bytes = if mib > SMALL_BUDGET_MIB { page_cache_bytes(&layout) } else { 0 };
            layout.container_bytes().saturating_add(cache_bytes) <= limit_bytes
        })
    };
    let (mut fitting, mut too_large) = (least, limit_bytes / MIB + 1);
    while fitting + 1 < too_large {
        let middle = fitting.midpoint(too_large);
        if fits(middle) { fitting = middle } else { too_large = middle }
    }
    Ok(with_budget(fitting))
}

fn page_cache_bytes(layout: &Layout) -> u64 {
    let own_bytes = layout.plan.limit.saturating_add(layout.socket_buffer_bytes);
    layout.page_cache_bytes().min(own_bytes.saturating_mul(2))
}
