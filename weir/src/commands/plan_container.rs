//! `weir plan --container-limit`: finds the largest budget whose plan fits in a container.

use weir_broker::largest_plan;
use weir_broker::plan::Layout;
use weir_metadata::properties::{BrokerConfig, keys};

const MIB: u64 = 1 << 20;
/// Up to this size, the budget takes precedence over the page cache.
const SMALL_BUDGET_BYTES: u64 = 64 * MIB;

/// Returns the plan for a container of `limit_bytes`.
///
/// The limit covers the budget, the socket buffers, the child JVMs and the page cache. A small container gets less page cache
/// than the plan recommends: twice the broker's own memory, or what is left beside a small budget.
pub(super) fn fit(config: &BrokerConfig, limit_bytes: u64) -> Result<Layout, String> {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    if config.is_set(property) {
        return Err(format!(
            "--container-limit chooses {property}, but that property is set; remove one of them"
        ));
    }
    let fits = |layout: &Layout| {
        let cache_bytes = if layout.plan.limit > SMALL_BUDGET_BYTES { page_cache_bytes(layout) } else { 0 };
        layout.container_bytes().saturating_add(cache_bytes) <= limit_bytes
    };
    let layout = largest_plan(config, limit_bytes, fits).map_err(|error| error.to_string())?;
    if layout.container_bytes() > limit_bytes {
        let children: String = (layout.children.iter())
            .map(|it| {
                format!(", and {} MiB for {} [{}]", it.bytes.div_ceil(MIB), it.description, it.property)
            })
            .collect();
        return Err(format!(
            "a container limit of {} MiB is too small: raise it to at least {} MiB, which covers a budget of {} MiB, its \
             socket buffers{children}",
            limit_bytes / MIB,
            layout.container_bytes().div_ceil(MIB),
            layout.plan.limit / MIB,
        ));
    }
    Ok(layout)
}

fn page_cache_bytes(layout: &Layout) -> u64 {
    let own_bytes = layout.plan.limit.saturating_add(layout.socket_buffer_bytes);
    layout.page_cache_bytes().min(own_bytes.saturating_mul(2))
}
