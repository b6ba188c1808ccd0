//! The memory plan, which divides `memory.budget.bytes` into fixed overheads, reserved memory for each purpose, and one
//! shared pool.
//!
//! Each purpose owns a small reserved amount and borrows the rest from the shared pool, according to what it holds. A
//! property that limits a count is an optional cap; it reserves no memory.

mod charges;
mod choice;
mod concurrency;
mod memory;
mod pressure;
#[cfg(test)]
mod simulation;
mod threads;
mod uses;

use std::collections::BTreeMap;

use weir_budget::{Budget, BudgetError, Lifetime, Plan, PlanError, Pool};
use weir_net::SocketBuffers;
use weir_net::tls::TLS_WINDOW_BYTES;

pub(crate) use self::charges::REPLICA_BYTES;
pub(crate) use self::charges::{CONNECTION_BYTES, FILE_BYTES, PRODUCER_ID_BYTES, SESSION_PARTITION_BYTES};
pub use self::charges::{PARTITION_BYTES, SEGMENT_BYTES, WAITING_BYTES};
pub(crate) use self::choice::Sizes;
pub use self::concurrency::ConcurrencyLimit;
use self::concurrency::Provided;
pub(crate) use self::concurrency::{Concurrency, Work};
pub use self::memory::Budgets;
pub(crate) use self::memory::{Memory, TlsBudgets};
pub(crate) use self::threads::CallLimit;
use self::threads::ThreadPlan;
pub(crate) use self::uses::Feature;
use self::uses::{USES, Use};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The fixed base amount of the memory plan: code, static data, the table of properties, the allocator's own structures, and
/// [`HTTP_BYTES`] for the HTTP server.
const BASE_BYTES: u64 = 9 * MIB / 2;
/// The part of the memory plan's fixed base amount that is for HTTP response bodies. The eight HTTP connections with their 8
/// KiB buffers are in the rest of that amount.
const HTTP_BYTES: u64 = 768 * KIB;
/// Part of [`HTTP_BYTES`]: the memory history and the table of largest requests, which have fixed sizes.
pub(crate) const STATUS_BYTES: u64 = 224 * KIB;
/// The memory for one thread: the pages of its stack that it touches, and what the allocator keeps for it.
pub(crate) const THREAD_BYTES: u64 = 128 * KIB;
/// The threads outside the runtime: the controller's, the socket watchdog's, the main thread, and the allocator's own.
const OTHER_THREADS: u64 = 5;
/// The memory plan sets aside 1/12 of the total budget for memory that the allocator holds beyond live allocations.
const FRAGMENTATION_DIVISOR: u64 = 12;
/// The minimum size of the shared memory pool. Together with the memory reserved for receiving batches, it is enough to
/// decompress a zstd batch of the default level.
const MIN_POOL_BYTES: u64 = 3 * MIB;
/// The memory that a budget may hold beyond its configured cap, for spare segments and rounding.
const CAP_SLACK_BYTES: u64 = MIB / 2;
const POOL_REASON: &str = "shared by all uses beyond their reserves";
const BUDGET: &str = "memory.budget.bytes";

/// The configured properties from which the memory plan is computed. A limit that is `None` is not set, so only the
/// available memory restricts what it counts.
#[derive(Clone, Debug)]
pub(crate) struct PlanInputs {
    /// The server's total memory budget (`memory.budget.bytes`).
    pub budget_bytes: u64,
    /// The limit on open connections, if `max.connections` is set.
    pub max_connections: Option<u64>,
    /// The limit on partitions, if `max.partitions` is set.
    pub max_partitions: Option<u64>,
    /// `max.segments`, summed over partitions, excluding the active segments.
    pub max_segments: Option<u64>,
    /// The limit on the memory of cluster metadata, if `max.metadata.bytes` is set.
    pub max_metadata_bytes: Option<u64>,
    /// The limit on producer ids, summed over partitions, if `max.producer.ids` is set.
    pub max_producer_ids: Option<u64>,
    /// The limit on partitions in all fetch sessions together, if `max.fetch.session.partitions` is set.
    pub max_session_partitions: Option<u64>,
    /// The limit on waiting requests, if `max.waiting.requests` is set.
    pub max_waiting_requests: Option<u64>,
    /// The number of processors that the machine has.
    pub processors: u64,
}

/// The limits on connections, partitions and other counted state. Each is the configured cap or, if none is set, the most
/// that fits in an otherwise empty memory pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// The maximum number of open connections.
    pub connections: u64,
    /// The maximum number of partitions.
    pub partitions: u64,
    /// The maximum number of segments, summed over partitions and excluding the active segments.
    pub segments: u64,
    /// The maximum memory for the cluster metadata, in bytes.
    pub metadata_bytes: u64,
    /// The maximum number of producer ids, summed over partitions.
    pub producer_ids: u64,
    /// The maximum number of cached partitions, summed over fetch sessions.
    pub session_partitions: u64,
    /// The maximum number of waiting fetch requests.
    pub waiting_requests: u64,
    /// The maximum number of log files that stay open.
    pub open_files: u64,
}

/// The numbers of runtime threads for which the memory plan provides memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threads {
    /// The number of worker threads, which run async tasks.
    pub workers: usize,
    /// The maximum number of threads for blocking work.
    pub blocking: usize,
}

/// A server's memory plan, and the limits on connections, partitions and threads that follow from it.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The itemized memory plan: each amount of memory with the reason for it.
    pub plan: Plan,
    /// The limits on connections, partitions and other counted state.
    pub counts: Counts,
    /// The thread counts of the async runtime.
    pub threads: Threads,
    /// The size of the shared memory pool, in bytes.
    pub pool_bytes: u64,
    /// The total bytes for the kernel's socket buffers. They are not part of the memory budget.
    pub socket_buffer_bytes: u64,
    /// The server's child processes, whose memory is not part of `memory.budget.bytes`.
    pub children: Vec<ChildPlan>,
    /// The size up to which one connection's receive buffer grows.
    pub(crate) receive_buffer_bytes: u64,
    pub(crate) thread_plan: ThreadPlan,
    pub(crate) concurrency: Concurrency,
    /// The pool's size before [`Layout::concurrency`] took its memory. The limits on state and on its records follow from it.
    pub(crate) gross_pool_bytes: u64,
    inputs: PlanInputs,
    features: Vec<Feature>,
    /// The bytes of the shared memory pool that long-lived state may borrow.
    state_bytes: u64,
    uses: BTreeMap<Use, UsePlan>,
}

/// The memory of a child JVM.
#[derive(Clone, Debug)]
pub struct ChildPlan {
    /// The name of the child process in metrics and in `/health`.
    pub name: &'static str,
    /// A description of the program that the child JVM runs.
    pub description: String,
    /// The child's memory limit. A child that exceeds it is restarted.
    pub bytes: u64,
    /// The child JVM's heap size, which is included in its memory limit.
    pub heap_bytes: u64,
    /// The broker property that sets the heap size of this child JVM.
    pub property: &'static str,
}

/// The part of the memory plan that describes one memory budget.
#[derive(Clone, Debug)]
pub struct UsePlan {
    /// The name of this memory budget, which is also the name of its line in the memory plan.
    pub name: &'static str,
    /// How long this budget holds the memory that it borrows from the shared pool.
    pub lifetime: Lifetime,
    /// The bytes reserved for this budget, which no other budget can take.
    pub reserve_bytes: u64,
    /// The most bytes that this memory budget can hold, including its reserve.
    pub limit_bytes: u64,
}

impl PlanInputs {
    fn cap(&self, key: Use) -> Option<u64> {
        match key {
            Use::Connections => self.max_connections,
            Use::Partitions => self.max_partitions,
            Use::Segments => self.max_segments,
            Use::Metadata => self.max_metadata_bytes,
            Use::Producers => self.max_producer_ids,
            Use::Sessions => self.max_session_partitions,
            Use::Waiting => self.max_waiting_requests,
            _ => None,
        }
    }

    /// Fails if the memory for the configured limits, such as `max.partitions`, plus the overheads in `fixed` exceeds the
    /// total budget. Otherwise returns the memory that those limits need.
    fn check_caps(&self, fixed: &Plan) -> Result<u64, PlanError> {
        let mut plan = fixed.clone();
        for row in USES {
            if let Some((count, (property, each))) = self.cap(row.key).zip(row.key.cap()) {
                plan.add(row.name, count.saturating_mul(each), format!("{count} × {each} B"), property);
            }
        }
        plan.check().map(|()| plan.sum() - fixed.sum())
    }
}

impl Layout {
    /// Divides `memory.budget.bytes` into a memory plan. If the reserved amounts or the configured limits do not fit, the
    /// error names the property to change and a budget that is enough. The plan includes the budgets that the optional `features` need.
    pub(crate) fn new(inputs: &PlanInputs, features: &[Feature]) -> Result<Layout, PlanError> {
        Self::of(inputs, features, 0).map_err(|error| PlanError {
            enough: Self::sufficient_budget(inputs, features, error.needed),
            ..error
        })
    }

    /// Finds a total memory budget of at least `needed` bytes, in whole mebibytes, in which the same properties fit. Some
    /// overheads grow with the budget, so adding the shortfall of a smaller budget is not enough.
    fn sufficient_budget(inputs: &PlanInputs, features: &[Feature], needed: u64) -> u64 {
        let mut budget_bytes = needed;
        loop {
            budget_bytes = budget_bytes.checked_next_multiple_of(MIB).unwrap_or(u64::MAX);
            match Self::of(&PlanInputs { budget_bytes, ..inputs.clone() }, features, 0) {
                Err(error) if budget_bytes < u64::MAX => {
                    budget_bytes = error.needed.max(budget_bytes.saturating_add(1));
                }
                _ => return budget_bytes,
            }
        }
    }

    /// The memory plan for `inputs` with its total budget raised to `raised_bytes`, if that is more. Threads, open files,
    /// reserved amounts and socket buffers cannot change while a server runs, so the added memory goes to the allocator's
    /// overhead and the shared pool.
    pub(crate) fn of(
        inputs: &PlanInputs,
        features: &[Feature],
        raised_bytes: u64,
    ) -> Result<Layout, PlanError> {
        let configured = Self::least(inputs, features, 0)?;
        let concurrency = configured.concurrency.clone();
        let is_raised = raised_bytes > inputs.budget_bytes;
        Ok(if is_raised { Self::least(inputs, features, raised_bytes)? } else { configured }
            .paying_for(concurrency))
    }

    /// Moves the memory of `concurrency` from the pool into its own term.
    fn paying_for(mut self, concurrency: Concurrency) -> Layout {
        let (bytes, reserve_bytes) = (concurrency.bytes(), concurrency.download_reserve_bytes);
        self.pool_bytes -= bytes;
        if let Some(requests) = self.uses.get_mut(&Use::RemoteStore) {
            requests.reserve_bytes += reserve_bytes;
            requests.limit_bytes += reserve_bytes;
            for term in self.plan.terms.iter_mut().filter(|term| term.name == requests.name) {
                (term.bytes, term.reason) =
                    (requests.reserve_bytes, "reserve for requests to the remote store".to_owned());
            }
        }
        self.plan.terms.pop();
        if bytes > 0 {
            let reason = "further threads and open files".to_owned();
            self.plan.add("concurrency", bytes - reserve_bytes, reason, BUDGET);
        }
        self.plan.add("pool", self.pool_bytes, POOL_REASON.to_owned(), BUDGET);
        self.counts.open_files = concurrency.of(Work::OpenFiles) as u64;
        Layout { threads: concurrency.threads.runtime, thread_plan: concurrency.threads, concurrency, ..self }
    }

    /// The plan that pays only for the least concurrency. It decides whether a configuration fits, and how much state does.
    fn least(inputs: &PlanInputs, features: &[Feature], raised_bytes: u64) -> Result<Layout, PlanError> {
        let log_dirs = features.iter().find_map(|feature| match feature {
            Feature::LogDirs(count) => Some(*count),
            _ => None,
        });
        let threads = |has_spares| ThreadPlan::new(inputs, log_dirs.unwrap_or(1), has_spares);
        let has_spares = Self::divide(inputs, features, 0, threads(true)).is_ok();
        Self::divide(inputs, features, raised_bytes, threads(has_spares))
    }

    fn divide(
        inputs: &PlanInputs,
        features: &[Feature],
        raised_bytes: u64,
        thread_plan: ThreadPlan,
    ) -> Result<Layout, PlanError> {
        let (budget, threads) = (inputs.budget_bytes, thread_plan.runtime);
        let mut plan = Plan::new(budget.max(raised_bytes));
        plan.add(
            "base",
            BASE_BYTES,
            "code, runtime, allocator, 0.75 MiB for http.listener".to_string(),
            BUDGET,
        );
        let thread_count = (threads.workers + threads.blocking + thread_plan.probes) as u64 + OTHER_THREADS;
        plan.add(
            "threads",
            thread_count * THREAD_BYTES,
            format!("{thread_count} × {} KiB", THREAD_BYTES / KIB),
            BUDGET,
        );
        plan.add(
            "allocator",
            plan.limit / FRAGMENTATION_DIVISOR,
            format!("1/{FRAGMENTATION_DIVISOR} of the budget for allocator overhead"),
            BUDGET,
        );
        for feature in features {
            if let Feature::RemoteStore { kind, store_bytes, cache_bytes } = *feature {
                let reason = format!("threads and idle connections for {}://", kind.scheme());
                plan.add("remote store", store_bytes, reason, BUDGET);
                let reason = "disk cache tables and batch verification buffers".to_string();
                plan.add("remote cache", cache_bytes, reason, "remote.log.cache.bytes");
            }
        }
        let open_files = (budget / 128 / FILE_BYTES).clamp(64, 4096);
        plan.add("files", open_files * FILE_BYTES, format!("{open_files} × {FILE_BYTES} B"), BUDGET);
        let mut window_bytes = 0;
        if features.contains(&Feature::Tls) {
            window_bytes = TLS_WINDOW_BYTES.next_multiple_of(32 << 10) as u64;
            let count = (threads.workers + threads.blocking) as u64;
            plan.add(
                "tls windows",
                count * window_bytes,
                format!("{count} threads × {} KiB", window_bytes / KIB),
                BUDGET,
            );
        }
        let capped_bytes = inputs.check_caps(&plan)?;

        let scale = KIB * (budget / (128 * MIB)).clamp(1, 16);
        let rows = || USES.iter().filter(|row| row.key.feature().is_none_or(|it| features.contains(&it)));
        let reserves: u64 = rows().map(|row| row.reserve_bytes(scale, features)).sum();
        let pool_bytes = plan.limit.saturating_sub(plan.sum() + reserves).max(MIN_POOL_BYTES);
        // Long-lived state may use seven eighths of the shared memory pool, so that the rest stays free for requests. It may
        // use more if the limits that the operator has configured need more.
        let state_bytes =
            (pool_bytes / 8 * 7).max(capped_bytes.saturating_add(capped_bytes / 4)).min(pool_bytes);
        let (mut uses, mut counts) = (BTreeMap::new(), BTreeMap::new());
        for row in rows() {
            let reserve_bytes = row.reserve_bytes(scale, features);
            let mut limit_bytes = reserve_bytes + pool_bytes / 8 * row.pool_eighths;
            let (property, unit_bytes) = row.key.cap().unwrap_or((BUDGET, 1));
            let count = inputs.cap(row.key).unwrap_or(limit_bytes / unit_bytes);
            limit_bytes = match row.key {
                // The limit on waiting requests is enforced only through their memory budget, so that budget gets no margin
                // beyond the limit.
                Use::Waiting => count * unit_bytes,
                _ => limit_bytes
                    .max(inputs.cap(row.key).map_or(0, |cap| cap * unit_bytes + CAP_SLACK_BYTES))
                    .min(reserve_bytes + pool_bytes),
            };
            let reason = match unit_bytes {
                1 => format!("reserve for {}; up to {:.1} MiB", row.what, count as f64 / MIB as f64),
                each => format!("reserve for {}; up to {count} × {each} B", row.what),
            };
            plan.add(row.name, reserve_bytes, reason, property);
            counts.insert(row.key, count);
            uses.insert(
                row.key,
                UsePlan { name: row.name, lifetime: row.lifetime, reserve_bytes, limit_bytes },
            );
        }
        plan.add("pool", pool_bytes, POOL_REASON.to_owned(), BUDGET);
        plan.check()?;
        let counts = Counts {
            connections: counts[&Use::Connections],
            partitions: counts[&Use::Partitions],
            segments: counts[&Use::Segments],
            metadata_bytes: counts[&Use::Metadata],
            producer_ids: counts[&Use::Producers],
            session_partitions: counts[&Use::Sessions],
            waiting_requests: counts[&Use::Waiting],
            open_files,
        };
        let provided = Provided {
            threads: thread_plan,
            open_files,
            window_bytes,
            pool_bytes,
            receive_bytes: uses[&Use::Receive].reserve_bytes,
            spare_bytes: (pool_bytes - state_bytes).saturating_sub(MIN_POOL_BYTES) / 2,
        };
        Ok(Layout {
            concurrency: Concurrency::new(inputs, features, &provided),
            gross_pool_bytes: pool_bytes,
            inputs: inputs.clone(),
            features: features.to_vec(),
            plan,
            counts,
            threads,
            thread_plan,
            pool_bytes,
            socket_buffer_bytes: budget,
            receive_buffer_bytes: SocketBuffers::new(budget, -1, -1).largest_receive_bytes(),
            children: Vec::new(),
            state_bytes,
            uses,
        })
    }

    /// How much work of each kind runs at once.
    pub fn concurrency_limits(&self) -> impl Iterator<Item = ConcurrencyLimit> {
        self.concurrency.table()
    }

    /// A static `memory.budget.bytes` with which every limit has its wanted value, or `None` if this plan has them all.
    pub fn budget_for_concurrency(&self) -> Option<u64> {
        let is_enough = |layout: &Layout| layout.concurrency_limits().all(|it| it.value == it.wanted);
        if is_enough(self) {
            return None;
        }
        let larger = |bytes: &u64| bytes.checked_add(bytes / 16)?.checked_next_multiple_of(32 * MIB);
        std::iter::successors(larger(&self.inputs.budget_bytes), larger).find(|&budget_bytes| {
            Self::of(&PlanInputs { budget_bytes, ..self.inputs.clone() }, &self.features, 0)
                .is_ok_and(|it| is_enough(&it))
        })
    }

    /// How many arenas the allocator may have: one for four cores, if the term `allocator` has 10 MiB for each.
    pub fn allocator_arenas(&self) -> usize {
        let affordable = self.inputs.budget_bytes / FRAGMENTATION_DIVISOR / (10 * MIB);
        (self.thread_plan.cores / 4).min(affordable.min(32) as usize).max(1)
    }

    /// The reserved memory and the limit of each budget in the memory plan.
    pub fn uses(&self) -> impl Iterator<Item = &UsePlan> {
        self.uses.values()
    }

    /// The container memory limit that covers the memory budget, the socket buffers and the child JVMs. The page cache uses
    /// whatever those leave free.
    pub fn container_bytes(&self) -> u64 {
        let own = self.plan.limit.saturating_add(self.socket_buffer_bytes);
        self.children.iter().map(|child| child.bytes).fold(own, u64::saturating_add)
    }

    /// The page cache to allow for beyond the container limit in [`Layout::container_bytes`]: enough for 30 s of writes at
    /// 32 MiB/s, or for the read-ahead of a few hundred consumers that read old records.
    pub fn page_cache_bytes(&self) -> u64 {
        1024 * MIB
    }

    /// The most that one connection queues while the broker is stopped or gets no CPU time.
    pub fn pause_connection_bytes(&self) -> u64 {
        self.receive_buffer_bytes
    }

    /// The most that such a pause adds to [`Layout::socket_buffer_bytes`], unless more arrives meanwhile than the page cache is
    /// planned for. The kernel takes that memory from the page cache, so one allowance covers both.
    pub fn pause_bytes(&self) -> u64 {
        self.counts.connections.saturating_mul(self.receive_buffer_bytes).min(self.page_cache_bytes())
    }

    pub(crate) fn memory(&self) -> Result<Memory, BudgetError> {
        let pool = Pool::new(self.pool_bytes, self.state_bytes).for_threads(self.thread_plan.cores);
        pool.allow_overhead(self.overhead_bytes());
        let open = |key, it: &UsePlan| {
            let name = format!("memory/{}", it.name);
            match key {
                Use::Waiting => pool.request_state_budget(&name, it.reserve_bytes, it.limit_bytes),
                _ => pool.budget(&name, it.lifetime, it.reserve_bytes, it.limit_bytes),
            }
        };
        let uses = self.uses.iter().map(|(key, it)| (*key, open(*key, it))).collect();
        Memory::new(Budget::root("memory", self.plan.limit), pool, uses, HTTP_BYTES - STATUS_BYTES)
    }

    /// Raises the limits of the running server's memory budgets, `memory`, to those of this plan. They must come from a
    /// smaller plan with the same features.
    pub(crate) fn enlarge(&self, memory: &Memory) {
        memory.root.raise_limit(self.plan.limit);
        memory.pool.allow_overhead(self.overhead_bytes());
        memory.pool.enlarge(self.pool_bytes, self.state_bytes);
        self.uses().zip(&memory.uses).for_each(|(plan, budget)| budget.raise_limit(plan.limit_bytes));
    }

    /// The memory that may be resident without being allocated on the heap: fragmentation, stacks and static data.
    fn overhead_bytes(&self) -> u64 {
        self.plan.limit / FRAGMENTATION_DIVISOR + BASE_BYTES / 2
    }

    /// The limits of the memory plan, each with the name of the property that sets it.
    pub(crate) fn limits(&self) -> [(&'static str, u64); 7] {
        let counts = &self.counts;
        [
            (Use::Connections, counts.connections),
            (Use::Partitions, counts.partitions),
            (Use::Segments, counts.segments),
            (Use::Metadata, counts.metadata_bytes),
            (Use::Producers, counts.producer_ids),
            (Use::Sessions, counts.session_partitions),
            (Use::Waiting, counts.waiting_requests),
        ]
        .map(|(key, count)| (key.cap().map_or(BUDGET, |(property, _)| property), count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn inputs(budget_bytes: u64) -> PlanInputs {
        PlanInputs {
            budget_bytes,
            max_connections: None,
            max_partitions: None,
            max_segments: None,
            max_metadata_bytes: None,
            max_producer_ids: None,
            max_session_partitions: None,
            max_waiting_requests: None,
            processors: 4,
        }
    }

    #[test]
    fn tls_is_in_the_plan_only_when_it_is_on() {
        let terms = |features| {
            let layout = Layout::new(&inputs(32 * MIB), features).unwrap();
            assert_eq!(layout.plan.sum(), 32 * MIB);
            assert_eq!(layout.memory().unwrap().tls.is_some(), !features.is_empty());
            layout.plan.terms.iter().filter(|term| term.name.starts_with("tls")).count()
        };
        assert_eq!((terms(&[]), terms(&[Feature::Tls])), (0, 4));
    }

    #[test]
    fn a_cluster_member_keeps_its_reserves_while_clients_hold_the_pool() {
        let layout = Layout::new(&inputs(32 * MIB), &[Feature::Cluster, Feature::Tls]).unwrap();
        let memory = layout.memory().unwrap();
        let fill = |budget: &Budget| budget.try_lease(budget.available(), Default::default()).unwrap();
        let _held =
            [&memory.connections, &memory.groups, &memory.shares, &memory.receive, &memory.work].map(fill);
        for budget in [
            &memory.peers,
            &memory.replication,
            &memory.share_calls,
            &memory.controller_link,
            &memory.controller,
        ] {
            assert!(budget.reserve() > 0 && budget.available() >= budget.reserve(), "{budget:?}");
        }
        assert_eq!(Layout::new(&inputs(32 * MIB), &[]).unwrap().memory().unwrap().replication.limit(), 0);
    }

    #[test]
    fn the_defaults_fit_every_sensible_budget_and_the_sum_never_exceeds_it() {
        for budget in [32 * MIB, 48 * MIB, 64 * MIB, 100 * MIB, 256 * MIB, 1024 * MIB, 64 * 1024 * MIB] {
            let layout = Layout::new(&inputs(budget), &[]).unwrap();
            assert_eq!(layout.plan.sum(), budget, "{}", layout.plan);
            assert!(layout.pool_bytes > budget / 5 * 2, "{}", layout.plan);
            assert!(layout.uses().all(|it| it.limit_bytes - it.reserve_bytes < layout.pool_bytes));
        }
    }

    #[test]
    fn sixty_four_mebibytes_hold_ten_thousand_connections_and_seven_batches() {
        let layout = Layout::new(&inputs(64 * MIB), &[]).unwrap();
        assert!(layout.counts.connections >= 10_100, "{:?}", layout.counts);
        let memory = layout.memory().unwrap();
        let _open = memory.connections.try_lease(10_100 * CONNECTION_BYTES, Default::default()).unwrap();
        assert!(memory.receive.available() >= 7 * MIB, "{}", layout.plan);
    }

    #[test]
    fn a_cap_reserves_nothing_and_can_exceed_the_default_share() {
        let usual = Layout::new(&inputs(64 * MIB), &[]).unwrap();
        let capped =
            Layout::new(&PlanInputs { max_partitions: Some(14_000), ..inputs(64 * MIB) }, &[]).unwrap();
        assert!(usual.counts.partitions < 14_000);
        assert_eq!(capped.counts, Counts { partitions: 14_000, ..usual.counts });
        assert!(capped.memory().unwrap().partitions.available() >= 14_000 * PARTITION_BYTES);
    }

    #[test]
    fn a_machine_with_many_processors_gets_as_many_threads_as_the_budget_allows() {
        let threads = |budget| {
            Layout::new(&PlanInputs { processors: 192, ..inputs(budget) }, &[]).unwrap().threads.workers
        };
        assert_eq!((threads(64 * MIB), threads(256 * MIB), threads(4096 * MIB)), (13, 77, 192));
    }

    #[test]
    fn a_count_that_does_not_fit_is_refused_with_its_property() {
        let error = Layout::new(&PlanInputs { max_connections: Some(1_000_000), ..inputs(64 * MIB) }, &[])
            .unwrap_err();
        assert_eq!((error.property, error.bytes), ("max.connections", 1_000_000 * CONNECTION_BYTES));
        assert!(error.to_string().contains("lower max.connections"), "{error}");
    }

    #[test]
    fn the_budget_that_a_refusal_names_is_enough() {
        for refused in [
            inputs(16 * MIB),
            PlanInputs { processors: 192, ..inputs(18 * MIB) },
            PlanInputs { max_partitions: Some(1_000_000), ..inputs(256 * MIB) },
            PlanInputs { max_metadata_bytes: Some(i64::MAX as u64), ..inputs(64 * MIB) },
        ] {
            let error = Layout::new(&refused, &[]).unwrap_err();
            assert!(error.enough > refused.budget_bytes && error.enough.is_multiple_of(MIB), "{error}");
            Layout::new(&PlanInputs { budget_bytes: error.enough, ..refused }, &[]).unwrap();
        }
    }

    #[test]
    fn the_largest_budget_is_divided_too() {
        let layout = Layout::new(&inputs(i64::MAX as u64), &[]).unwrap();
        let sum: u64 = layout.pool_bytes;
        assert!(sum > i64::MAX as u64 / 16 * 14 && layout.plan.sum() <= i64::MAX as u64, "{}", layout.plan);
    }
}
