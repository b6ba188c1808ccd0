//! Raises `memory.budget.bytes` on a running broker, and starts with the raised budget.
//!
//! The metadata has the dynamic value, but startup needs it before it reads the metadata: state that fitted in the raised
//! budget must fit again. A file beside the metadata log therefore repeats it.
//!
//! Because the pool can grow, other code must ask a budget for its limit instead of keeping that limit.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use weir_budget::PlanError;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::disk::Disk;

use super::memory_plan::raised_plan;
use crate::broker::Broker;
use crate::plan::Layout;
use crate::runtime::machine;

pub(super) const FILE_NAME: &str = "weir-memory-budget";
const MAX_FILE_BYTES: u64 = 32;
/// The name under which `/health` reports a problem with the memory budget.
const PROBLEM: &str = "memory_budget";

fn path(config: &BrokerConfig) -> PathBuf {
    Path::new(&config.metadata_log_dir()).join(FILE_NAME)
}

fn read(config: &BrokerConfig) -> Option<u64> {
    let bytes = Disk::new().read_small(&path(config), MAX_FILE_BYTES).ok()??;
    std::str::from_utf8(&bytes).ok()?.trim().parse().ok()
}

/// The most that the memory budget may be raised to. Beyond it, the OOM killer would stop the process.
fn ceiling_bytes() -> u64 {
    machine::memory_limit().map_or(u64::MAX, |limit| limit.bytes)
}

/// Builds the memory plan for startup from the broker properties. If the memory budget had been raised when the broker last
/// ran, the raised value applies. `config` contains no dynamic configs.
///
/// # Errors
/// As [`plan_of`](super::plan_of).
pub fn startup_plan(config: &BrokerConfig) -> Result<Layout, PlanError> {
    let is_ignored =
        config.get(keys::DYNAMIC_CONFIG_IGNORE).iter().any(|it| it == keys::MEMORY_BUDGET_BYTES.name);
    let raised = read(config).filter(|bytes| !is_ignored && *bytes <= ceiling_bytes());
    raised_plan(config, raised.unwrap_or(0))
}

/// Returns `config` with the defaults, and the upper bounds for dynamic configs, that follow from the memory plan `layout`.
pub(super) fn with_limits(config: &BrokerConfig, layout: &Layout) -> BrokerConfig {
    let limits = layout.limits().map(|(name, limit)| (name, i64::try_from(limit).unwrap_or(i64::MAX)));
    let mut ceilings = config.ceilings();
    ceilings.connections = layout.counts.connections;
    config
        .with_defaults(&limits)
        .with_ceilings(ceilings)
        .with_running_budget(layout.plan.limit, ceiling_bytes)
}

impl Broker {
    /// Applies the `memory.budget.bytes` of `config`, which has the newest dynamic configs. Returns `config` with the limits
    /// that follow from that budget.
    pub(super) fn follow_budget(&self, config: BrokerConfig) -> BrokerConfig {
        let (wanted, running) = (config.memory_budget_bytes(), self.layout().plan.limit);
        let configured = self.node.static_config.memory_budget_bytes();
        let outcome = self.raise_budget(wanted).and_then(|()| {
            let raised = (wanted > configured).then_some(wanted);
            let _reserve = self.metadata.log.log_dir().use_reserve();
            write(&config, raised).map_err(|error| {
                format!(
                    "cannot write {}, so the next startup may lack the budget: {error}",
                    path(&config).display()
                )
            })
        });
        match outcome {
            Ok(()) => drop(self.telemetry.problems.clear(PROBLEM)),
            Err(reason) => {
                tracing::warn!(property = keys::MEMORY_BUDGET_BYTES.name, "{reason}");
                self.telemetry.problems.set(PROBLEM, reason);
            }
        }
        if wanted < running {
            tracing::warn!(
                property = keys::MEMORY_BUDGET_BYTES.name,
                "the budget of a running broker cannot be lowered: it stays at {running}, and is {} after a restart",
                wanted.max(configured)
            );
        }
        with_limits(&config, &self.layout())
    }

    fn raise_budget(&self, wanted: u64) -> Result<(), String> {
        let before = self.layout().plan.limit;
        if wanted <= before {
            return Ok(());
        }
        // Check the new memory budget against this machine's limit, because a cluster-wide value was checked only by the
        // broker that received the request.
        if let Some(limit) = machine::memory_limit().filter(|limit| limit.bytes < wanted) {
            return Err(format!(
                "the dynamic value {wanted} is not applied, because {} has only {} bytes; the budget stays at {before}",
                limit.of, limit.bytes
            ));
        }
        let mut layout = raised_plan(&self.node.static_config, wanted).map_err(|error| error.to_string())?;
        layout.counts.connections = layout.counts.connections.min(self.network.connection_descriptors);
        layout.enlarge(&self.memory.budgets);
        tracing::info!(
            property = keys::MEMORY_BUDGET_BYTES.name,
            container_bytes = layout.container_bytes(),
            "raised the memory budget from {before} to {wanted}"
        );
        self.memory.layout.store(Arc::new(layout));
        Ok(())
    }
}

fn write(config: &BrokerConfig, raised: Option<u64>) -> std::io::Result<()> {
    match raised {
        _ if raised == read(config) => Ok(()),
        Some(bytes) => Disk::new().replace(&path(config), format!("{bytes}\n").as_bytes(), true),
        None => Disk::new().remove_file(&path(config)),
    }
}
