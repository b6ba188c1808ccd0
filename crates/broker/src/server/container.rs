//! Chooses the budget for a container: measures the container and the stored state, and then calls [`Sizes::choose`].
//!
//! The state is measured as the takeover check does, including idle transactional ids. A member that finds more metadata or
//! replicas in its cluster starts again, with a higher minimum. A dynamic config can raise the chosen budget: see `budget`.

use weir_budget::PlanError;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, keys};

use super::coordinator_sizes::CoordinatorSizes;
use super::takeover::StoredState;
use super::{children, plan_of};
use crate::plan::{ChildPlan, Layout, Sizes};
use crate::runtime::machine;
use crate::telemetry::advice::Deployment;
use crate::telemetry::progress;
use crate::telemetry::shortage::{SHORTAGE, Shortage};

const MIB: u64 = 1 << 20;
/// The smallest value of `memory.budget.bytes`.
const MIN_BUDGET_BYTES: u64 = 16 * MIB;
/// The default budget in a container in which no plan fits. A smaller one would refuse ordinary load, and still not fit.
const FALLBACK_BYTES: u64 = 32 * MIB;
/// Up to this size, the budget takes precedence over the page cache.
const SMALL_BUDGET_BYTES: u64 = 64 * MIB;
/// The search for a budget that holds the stored state ends here.
const MAX_BUDGET_BYTES: u64 = 1 << 40;

/// The child JVMs of the node, including that of a config provider which only its stored dynamic configs declare. This reads
/// the metadata log, which blocks.
pub fn stored_children(config: &BrokerConfig) -> Vec<ChildPlan> {
    children::plans_under(config, &StoredState::read_image(config).unwrap_or_else(MetadataImage::empty))
}

fn with_budget(config: &BrokerConfig, bytes: u64) -> BrokerConfig {
    config.with_defaults(&[(keys::MEMORY_BUDGET_BYTES.name, i64::try_from(bytes).unwrap_or(i64::MAX))])
}

/// The plan of the first budget from `bytes` on that has one. Threads and reserves grow in steps, so a larger budget may have
/// no plan where a smaller one has.
fn first_plan_from(config: &BrokerConfig, bytes: u64) -> Result<Layout, PlanError> {
    plan_of(&with_budget(config, bytes)).or_else(|error| plan_of(&with_budget(config, error.enough)))
}

/// The plan of the largest budget up to `max_bytes`, in whole MiB, that `fits`, or the smallest plan if none does. If a plan
/// fits, all smaller ones must. `config` must not set `memory.budget.bytes`.
///
/// # Errors
/// No budget has a plan.
pub fn largest_plan(
    config: &BrokerConfig,
    max_bytes: u64,
    fits: impl Fn(&Layout) -> bool,
) -> Result<Layout, PlanError> {
    let mut largest = first_plan_from(config, MIN_BUDGET_BYTES)?;
    let mut too_large_mib = max_bytes / MIB + 1;
    while largest.plan.limit / MIB + 1 < too_large_mib {
        let middle_mib = (largest.plan.limit / MIB).midpoint(too_large_mib);
        match first_plan_from(config, middle_mib * MIB) {
            Ok(layout)
                if (middle_mib..too_large_mib).contains(&(layout.plan.limit / MIB)) && fits(&layout) =>
            {
                largest = layout;
            }
            _ => too_large_mib = middle_mib,
        }
    }
    Ok(largest)
}

/// The container limit that `layout` needs beside these child JVMs.
fn container_bytes(layout: &Layout, children: &[ChildPlan]) -> u64 {
    let mut layout = layout.clone();
    layout.children = children.to_vec();
    layout.container_bytes()
}

/// A small container gets less page cache than the plan recommends: twice the broker's own memory, or what is left beside a
/// small budget.
fn page_cache_bytes(layout: &Layout) -> u64 {
    if layout.plan.limit <= SMALL_BUDGET_BYTES {
        return 0;
    }
    let own_bytes = layout.plan.limit.saturating_add(layout.socket_buffer_bytes);
    layout.page_cache_bytes().min(own_bytes.saturating_mul(2))
}

/// A node's properties and stored metadata, and the child JVMs that follow from them.
struct Node<'a> {
    config: &'a BrokerConfig,
    image: Option<MetadataImage>,
    children: Vec<ChildPlan>,
}

/// The budget that a node gets.
struct Choice {
    bytes: u64,
    can_grow: bool,
    /// The budget that the node should have, whatever its container allows.
    wanted_bytes: u64,
    /// Whether the node cannot load its state with `bytes`.
    is_too_small: bool,
    /// The end of a sentence that says why the budget is not the preferred one.
    reason: String,
}

impl<'a> Node<'a> {
    fn read(config: &'a BrokerConfig) -> Self {
        progress::begin("measuring the stored state");
        let image = StoredState::read_image(config);
        let children =
            image.as_ref().map_or_else(|| children::plans(config), |it| children::plans_under(config, it));
        Self { config, image, children }
    }

    fn container_bytes(&self, layout: &Layout) -> u64 {
        container_bytes(layout, &self.children)
    }

    /// Reads the coordinators' logs only if the sizes from the last run do not show that the state fits in `budget_bytes`.
    fn stored_state(&self, budget_bytes: u64) -> Result<StoredState, String> {
        let measure_with = |recorded| StoredState::measure(self.config, self.image.clone(), recorded);
        if let Some(image) = &self.image
            && let Some(recorded) = CoordinatorSizes::of_last_run(self.config, image, budget_bytes)
            && let Ok(state) = measure_with(Some(recorded))
            && first_plan_from(self.config, budget_bytes).is_ok_and(|plan| state.fits(&plan))
        {
            return Ok(state);
        }
        measure_with(None)
    }

    /// The stored state, and the first budget from `least_bytes` on that holds it.
    fn measure(&self, least_bytes: u64) -> Result<(StoredState, u64), String> {
        let (config, state) = (self.config, self.stored_state(least_bytes)?);
        let mut plan = first_plan_from(config, least_bytes);
        if plan.as_ref().is_ok_and(|it| !state.fits(it)) {
            let too_small =
                largest_plan(config, MAX_BUDGET_BYTES, |it| it.plan.limit <= least_bytes || !state.fits(it));
            plan = too_small.and_then(|it| first_plan_from(config, it.plan.limit + MIB));
        }
        let plan = plan.ok().filter(|it| state.fits(it)).ok_or("it exceeds a limit other than the budget")?;
        Ok((state, plan.plan.limit))
    }

    fn choose(&self, preferred_bytes: u64, min_bytes: u64, available_bytes: u64) -> Choice {
        let configured_bytes = self.config.memory_budget_bytes();
        let mut sizes =
            Sizes { configured_bytes, preferred_bytes, min_bytes, needed_bytes: None, available_bytes };
        let measured = self.measure(sizes.least_bytes());
        sizes.needed_bytes = measured.as_ref().ok().map(|(_, bytes)| *bytes);
        let (bytes, wanted_bytes) = (sizes.choose(), sizes.wanted_bytes());
        // Not every size has a plan, but the available one has.
        let bytes =
            first_plan_from(self.config, bytes).map_or(bytes, |it| it.plan.limit.min(available_bytes));
        let reason = match &measured {
            Ok(_) if wanted_bytes == preferred_bytes => String::new(),
            Ok(_) => "; the stored state needs that much".to_owned(),
            Err(reason) => format!("; the stored state cannot be measured: {reason}"),
        };
        let is_too_small = measured.is_ok_and(|(state, _)| {
            first_plan_from(self.config, bytes).is_ok_and(|it| !state.fits_barely(&it))
        });
        Choice { bytes, can_grow: bytes < available_bytes, wanted_bytes, is_too_small, reason }
    }
}

/// The result of [`fit_budget`].
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct BudgetFit {
    /// The configuration with the chosen budget.
    pub config: BrokerConfig,
    /// Whether a larger budget is available.
    pub can_grow: bool,
    /// Explains the budget. It is a warning, which names a sufficient limit, if the stored state does not fit.
    pub note: Option<Note>,
}

impl BudgetFit {
    fn unchanged(config: &BrokerConfig) -> Self {
        Self { config: config.clone(), can_grow: false, note: None }
    }

    /// A warning also fails the readiness probe.
    fn new(config: &BrokerConfig, choice: &Choice, level: NoteLevel, text: String) -> Self {
        let shortage = Shortage { budget_bytes: choice.bytes, text: text.clone() };
        *SHORTAGE.lock() = (level == NoteLevel::Warning).then_some(shortage);
        let note = Note { level, property: keys::MEMORY_BUDGET_BYTES.name.to_owned(), text };
        Self { config: with_budget(config, choice.bytes), can_grow: choice.can_grow, note: Some(note) }
    }
}

/// Chooses a budget of at least `min_bytes`, if that is available: for `container_limit`, or else as [`fit_default_budget`]
/// does. This blocks.
///
/// # Errors
/// There is a `container_limit`, but `config` sets a budget, or no plan fits.
#[doc(hidden)]
pub fn fit_budget(
    config: &BrokerConfig,
    container_limit: Option<u64>,
    min_bytes: u64,
) -> Result<BudgetFit, String> {
    match container_limit {
        Some(limit_bytes) => fill_container(config, limit_bytes, min_bytes),
        None => Ok(lower_default(config, min_bytes)),
    }
}

/// Returns `config` with a default for `memory.budget.bytes` whose whole plan fits in the memory of this process's cgroup and
/// machine, and a note that explains it. The default is never raised, and never lowered below `min_bytes` or below what the
/// state in the log directories needs. To measure that state, this reads the metadata log and perhaps the coordinators' logs,
/// which blocks.
pub fn fit_default_budget(config: &BrokerConfig, min_bytes: u64) -> (BrokerConfig, Option<Note>) {
    let fit = lower_default(config, min_bytes);
    (fit.config, fit.note)
}

/// Prefers the largest budget that leaves room for the page cache. Any budget whose plan fits is available.
fn fill_container(config: &BrokerConfig, limit_bytes: u64, min_bytes: u64) -> Result<BudgetFit, String> {
    let property = keys::MEMORY_BUDGET_BYTES.name;
    if config.is_set(property) {
        return Err(format!(
            "--container-limit chooses {property}, but that property is set; remove one of them"
        ));
    }
    let node = Node::read(config);
    let largest_beside = |cache_bytes: fn(&Layout) -> u64| {
        let fits = |it: &Layout| node.container_bytes(it).saturating_add(cache_bytes(it)) <= limit_bytes;
        largest_plan(config, limit_bytes, fits).map_err(|error| error.to_string())
    };
    let (preferred, largest) = (largest_beside(page_cache_bytes)?, largest_beside(|_| 0)?);
    let choice = node.choose(preferred.plan.limit, min_bytes, largest.plan.limit);

    let wanted = first_plan_from(config, choice.wanted_bytes).map_err(|error| error.to_string())?;
    let limit_mib = limit_bytes / MIB;
    let remedy = Deployment::current().raise_memory(node.container_bytes(&wanted).div_ceil(MIB));
    if node.container_bytes(&largest) > limit_bytes {
        let children = node.children.iter().map(|it| {
            format!(", and {} MiB for {} [{}]", it.bytes.div_ceil(MIB), it.description, it.property)
        });
        return Err(format!(
            "a container limit of {limit_mib} MiB is too small: {remedy}, which covers a budget of {} MiB, its socket buffers{}",
            wanted.plan.limit / MIB,
            children.collect::<String>()
        ));
    }
    Ok(if choice.is_too_small {
        let text =
            format!("a container limit of {limit_mib} MiB is too small for the stored state: {remedy}");
        BudgetFit::new(config, &choice, NoteLevel::Warning, text)
    } else {
        let (budget_mib, reason) = (choice.bytes / MIB, &choice.reason);
        let text = format!("the container has {limit_mib} MiB, so the budget is {budget_mib} MiB{reason}");
        BudgetFit::new(config, &choice, NoteLevel::Info, text)
    })
}

/// Prefers the largest budget that fits in the cgroup and the machine. Any budget up to the default is available.
fn lower_default(config: &BrokerConfig, min_bytes: u64) -> BudgetFit {
    let (property, default_bytes) = (keys::MEMORY_BUDGET_BYTES.name, config.memory_budget_bytes());
    let limit = machine::memory_limit().filter(|_| config.written().get(property).is_none());
    let Some((limit, default_plan)) = limit.zip(plan_of(config).ok()) else {
        return BudgetFit::unchanged(config);
    };
    // Strimzi's default is Kafka's heap, which a roll may lower, so its readiness probe always needs the measurement.
    let is_probed = Deployment::current() == Deployment::Strimzi;
    let needs_no_choice =
        |children: &[_]| !is_probed && container_bytes(&default_plan, children) <= limit.bytes;
    // The metadata is read only if a config provider that it declares could make a difference.
    let node = (!needs_no_choice(&children::plans_with(config, true))).then(|| Node::read(config));
    let Some(node) = node.filter(|it| !needs_no_choice(&it.children)) else {
        return BudgetFit::unchanged(config);
    };
    let fits = |layout: &Layout| node.container_bytes(layout) <= limit.bytes;
    let preferred = Some(default_plan.clone()).filter(fits);
    let preferred = preferred.or_else(|| largest_plan(config, default_bytes, fits).ok().filter(fits));
    let preferred = preferred.or_else(|| first_plan_from(config, FALLBACK_BYTES).ok());
    let preferred_bytes = preferred.map_or(default_bytes, |layout| layout.plan.limit.min(default_bytes));
    let choice = node.choose(preferred_bytes, min_bytes, default_bytes);

    let budget_mib = choice.bytes / MIB;
    if is_probed
        && choice.is_too_small
        && let Ok(wanted) = first_plan_from(config, choice.wanted_bytes)
    {
        let [heap_mib, limit_mib] =
            [wanted.plan.limit, node.container_bytes(&wanted)].map(|it| it.div_ceil(MIB));
        let text = format!(
            "a budget of {budget_mib} MiB is too small for the stored state: give the node pool at least \
             `-Xmx: {heap_mib}m` in jvmOptions and `memory: {limit_mib}Mi` in resources"
        );
        BudgetFit::new(config, &choice, NoteLevel::Warning, text)
    } else if fits(&default_plan) {
        BudgetFit::unchanged(config)
    } else {
        let (owner, limit_mib, reason) = (limit.of, limit.bytes / MIB, &choice.reason);
        let text =
            format!("is not set, and {owner} has {limit_mib} MiB, so the budget is {budget_mib} MiB{reason}");
        BudgetFit::new(config, &choice, NoteLevel::Info, text)
    }
}
