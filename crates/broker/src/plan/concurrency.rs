//! How much work of each kind runs at once, as a function of the cores, the log directories and the budget.
//!
//! Each limit has a minimum, which the plan's other terms pay for. The term `concurrency` pays for the rest, in this order:
//!
//! 1. a flush, a retention pass and a spare disk call in each log directory;
//! 2. what Kafka's thread properties ask for;
//! 3. what the cores and the directories can use;
//! 4. open files and downloads, which follow only the budget.
//!
//! That term is taken from the part of the pool that state cannot use, and takes less than half of it. So it never
//! adds to the budget that a configuration or its stored state needs.

use weir_tier::segment::Segments;
use weir_tier::store::StoreKind;

use super::threads::{CallLimit, ThreadPlan};
use super::{BUDGET, FILE_BYTES, Feature, MIB, PlanInputs, THREAD_BYTES};

/// A thread that recovers, flushes or maintains logs, with its buffers for scans, snapshots and checkpoints.
const LOG_THREAD_BYTES: u64 = 2 * THREAD_BYTES;
/// The pool's size for each concurrent compaction or move. Both lease their threads and buffers.
const POOL_BYTES_PER_COPIER: u64 = 16 * MIB;
/// The concurrent calls that keep one of several disks busy.
const CALLS_PER_DISK: u64 = 16;
/// A thread property counts as at most this.
const MAX_ASKED: u64 = 1024;
/// What fits in the memory that is idle at startup, which stops growing at a budget of 2 GiB.
const MAX_RECOVERY_THREADS: u64 = 160;
const MAX_OPEN_FILES: u64 = 1 << 18;
/// The file descriptor limit that a process needs for each flush, compaction, move or download that it adds.
const DESCRIPTORS_PER_JOB: u64 = 64;

/// Something of which the plan allows only a certain amount at once, such as flushes or open files. [`Work::texts`] says what
/// each limit counts, and which property raises it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Workers,
    Codecs,
    DiskCalls,
    SpareCalls,
    Flushes,
    Retention,
    Compactions,
    Moves,
    Recovery,
    OpenFiles,
    Downloads,
    StoreWorkers,
    RemoteChecks,
    SpoolWrites,
    SpooledAppends,
    ReadAhead,
    TailCaches,
    SocketKib,
}

impl Work {
    /// The limits that one of Kafka's thread properties raises.
    pub(crate) const RAISABLE: [Work; 8] = [
        Work::Workers,
        Work::Codecs,
        Work::DiskCalls,
        Work::Flushes,
        Work::Compactions,
        Work::Moves,
        Work::Recovery,
        Work::Downloads,
    ];

    /// The limit's name, what it counts, and what raises it.
    #[rustfmt::skip]
    fn texts(self) -> [&'static str; 3] {
        match self {
            Work::Workers =>        ["workers",         "cores that serve requests", "num.network.threads"],
            Work::Codecs =>         ["codecs",          "long recompressions and decompressions", "num.io.threads"],
            Work::DiskCalls =>      ["disk calls",      "uncached reads and syncs for requests", "num.io.threads"],
            Work::SpareCalls =>     ["spare calls",     "directories that work while others hold all calls", "log.dirs"],
            Work::Flushes =>        ["flushes",         "background flushes", "background.threads"],
            Work::Retention =>      ["retention",       "directories that delete files or write checkpoints", "log.dirs"],
            Work::Compactions =>    ["compactions",     "logs that are compacted", "log.cleaner.threads"],
            Work::Moves =>          ["moves",           "replicas that change their directory", "num.replica.alter.log.dirs.threads"],
            Work::Recovery =>       ["recovery",        "logs that are opened at startup", "num.recovery.threads.per.data.dir"],
            Work::OpenFiles =>      ["open files",      "log files that stay open, within ulimit -n", BUDGET],
            Work::Downloads =>      ["downloads",       "reads from the remote store", "remote.log.reader.threads"],
            Work::StoreWorkers =>   ["store workers",   "cores that serve the remote store's connections", BUDGET],
            Work::RemoteChecks =>   ["remote checks",   "validations of downloaded batches", BUDGET],
            Work::SpoolWrites =>    ["spool writes",    "large batches that are received, per directory", "num.io.threads"],
            Work::SpooledAppends => ["spooled appends", "large batches that are appended, per directory", "num.io.threads"],
            Work::ReadAhead =>      ["read-ahead",      "loads for backlog readers, per directory", BUDGET],
            Work::TailCaches =>     ["tail caches",     "caches of 256 KiB for the latest batches", BUDGET],
            Work::SocketKib =>      ["socket KiB",      "the largest send buffer of one connection", "socket.send.buffer.bytes"],
        }
    }

    pub(crate) fn property(self) -> &'static str {
        self.texts()[2]
    }
}

/// One row of the plan's table of concurrency.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit {
    /// The row's name in `weir plan`.
    pub name: &'static str,
    /// What the limit counts.
    pub description: &'static str,
    /// The property that raises the limit.
    pub property: &'static str,
    /// The limit in force.
    pub value: u64,
    /// What the cores, the log directories and the property could use, if the budget allowed it. It is at least `value`.
    pub wanted: u64,
}

#[derive(Clone, Debug)]
struct Row {
    work: Work,
    least: u64,
    value: u64,
    /// The value to reach in each of the module's four steps.
    steps: [u64; 4],
    /// What each unit beyond `least` adds to the term `concurrency`.
    unit_bytes: u64,
}

impl Row {
    fn new(work: Work, least: u64, steps: [u64; 4], unit_bytes: u64) -> Self {
        Row { work, least, value: least, steps, unit_bytes }
    }

    /// A limit whose memory is leased, or is in another term that has space for `most`.
    fn unpaid(work: Work, wanted: u64, most: u64) -> Self {
        Row::new(work, wanted.min(most).max(1), [0, 0, wanted, 0], 0)
    }

    fn missing_bytes(&self, step: usize) -> u64 {
        self.steps[step].saturating_sub(self.value) * self.unit_bytes
    }
}

/// What the rest of the plan provides.
pub(super) struct Provided {
    pub(super) threads: ThreadPlan,
    pub(super) open_files: u64,
    /// The TLS window of a thread that serves connections, or 0.
    pub(super) window_bytes: u64,
    pub(super) pool_bytes: u64,
    /// The reserve for produced batches, which is unused until the logs are open.
    pub(super) receive_bytes: u64,
    /// The most that the term `concurrency` may take.
    pub(super) spare_bytes: u64,
}

/// The limits on concurrent work.
#[derive(Clone, Debug)]
pub(crate) struct Concurrency {
    rows: Vec<Row>,
    pub(super) threads: ThreadPlan,
    pub(crate) recovery_per_dir: usize,
    /// The most compactions that a dynamic `log.cleaner.threads` can ask for.
    pub(crate) max_compactions: usize,
    /// The part of [`Self::bytes`] that downloads lease, and that is therefore in the reserve of the store's requests.
    pub(super) download_reserve_bytes: u64,
}

/// The machine and the properties, as the features describe them.
struct Demand<'a> {
    features: &'a [Feature],
    budget_bytes: u64,
    cores: u64,
    dirs: u64,
    descriptors: u64,
    store: Option<StoreKind>,
}

impl<'a> Demand<'a> {
    fn new(inputs: &PlanInputs, features: &'a [Feature]) -> Self {
        let (budget_bytes, cores) = (inputs.budget_bytes, inputs.processors.clamp(1, u16::MAX.into()));
        let mut demand =
            Demand { features, budget_bytes, cores, dirs: 1, descriptors: u64::MAX, store: None };
        for feature in features {
            match *feature {
                Feature::LogDirs(count) => demand.dirs = count.max(1) as u64,
                Feature::Descriptors(count) => demand.descriptors = count,
                Feature::RemoteStore { kind, .. } => demand.store = Some(kind),
                _ => {}
            }
        }
        demand
    }

    /// The value of the work's property, or 0 if it is not set.
    fn asked(&self, work: Work) -> u64 {
        let count = self.features.iter().find_map(|feature| match *feature {
            Feature::Threads(of, count) if of == work => Some(count),
            _ => None,
        });
        count.unwrap_or(0).min(MAX_ASKED)
    }

    fn recovery_per_dir(&self) -> u64 {
        self.cores.min(8).max(self.asked(Work::Recovery))
    }

    fn local_rows(&self, provided: &Provided) -> Vec<Row> {
        let (cores, dirs, threads) = (self.cores, self.dirs, &provided.threads);
        // More threads than cores would not speed up work that only computes.
        let on_cores = |work| self.asked(work).min(cores);
        let jobs = |count: u64| count.min(self.descriptors / DESCRIPTORS_PER_JOB);
        let copiers = |work| {
            Row::unpaid(work, jobs(dirs.max(self.asked(work))), provided.pool_bytes / POOL_BYTES_PER_COPIER)
        };
        let (serving_bytes, calls) = (THREAD_BYTES + provided.window_bytes, threads.blocking.total as u64);
        let busy_calls =
            if dirs > 2 { dirs * CALLS_PER_DISK.min(threads.blocking.per_dir as u64) } else { 0 };
        let recovering =
            (dirs * self.recovery_per_dir()).min((self.descriptors / 32).clamp(8, MAX_RECOVERY_THREADS));
        // The blocking threads have not started while the logs are opened.
        let idle_bytes = provided.receive_bytes + if threads.has_spares() { calls * THREAD_BYTES } else { 0 };
        let files = (self.budget_bytes / 128 / FILE_BYTES).min(MAX_OPEN_FILES).min(self.descriptors / 2);
        let workers = on_cores(Work::Workers).max(on_cores(Work::Codecs));
        vec![
            Row::new(Work::Workers, threads.cores as u64, [0, workers, cores, 0], serving_bytes),
            Row::new(Work::Codecs, 2, [0, on_cores(Work::Codecs), cores / 2, 0], THREAD_BYTES),
            Row::new(
                Work::DiskCalls,
                calls,
                [0, self.asked(Work::DiskCalls) * dirs.min(2), busy_calls, 0],
                serving_bytes,
            ),
            Row::new(Work::SpareCalls, 0, [if dirs > 2 { dirs } else { 0 }, 0, 0, 0], serving_bytes),
            Row::new(Work::Flushes, 1, [jobs(dirs), jobs(self.asked(Work::Flushes)), 0, 0], LOG_THREAD_BYTES),
            Row::new(Work::Retention, 1, [jobs(dirs), 0, 0, 0], LOG_THREAD_BYTES),
            copiers(Work::Compactions),
            copiers(Work::Moves),
            Row::unpaid(Work::Recovery, recovering, idle_bytes / LOG_THREAD_BYTES),
            Row::new(Work::OpenFiles, provided.open_files, [0, 0, 0, files], FILE_BYTES),
        ]
    }

    fn remote_rows(&self, kind: StoreKind) -> [Row; 3] {
        let (least, on_cores) = (kind.download_slots() as u64, [0, 0, self.cores / 4, 0]);
        let most = least + self.descriptors.saturating_sub(4096) / DESCRIPTORS_PER_JOB;
        let by_budget = least * (self.budget_bytes / (64 * MIB)).min(16);
        // A plug-in's downloads also need its child's heap, so only the property raises them.
        let by_budget = if kind == StoreKind::Plugin { 0 } else { by_budget };
        let (leased, unleased) = kind.further_download_bytes();
        let steps = [0, self.asked(Work::Downloads).min(most), 0, by_budget.min(most)];
        let downloads = Row::new(Work::Downloads, least, steps, leased + unleased);
        // The kernel or the child moves the bytes of these stores.
        let workers = if matches!(kind, StoreKind::File | StoreKind::Plugin) { [0; 4] } else { on_cores };
        let checks = Segments::MEMORY_BYTES / Segments::THREAD_BUFFER_BYTES;
        [
            downloads,
            Row::new(Work::StoreWorkers, kind.workers() as u64, workers, THREAD_BYTES),
            Row::new(Work::RemoteChecks, checks, on_cores, THREAD_BYTES + Segments::THREAD_BUFFER_BYTES),
        ]
    }
}

/// Raises the rows step by step. Within a step they get equal shares, and none gets more than it lacks.
fn spend(rows: &mut [Row], mut bytes: u64) {
    for step in 0..4 {
        let mut lacking: Vec<_> = rows.iter_mut().filter(|row| row.missing_bytes(step) > 0).collect();
        lacking.sort_by_key(|row| row.missing_bytes(step));
        for (sharers, row) in (1..=lacking.len() as u64).rev().zip(lacking) {
            let units = row.missing_bytes(step).min(bytes / sharers) / row.unit_bytes;
            row.value += units;
            bytes -= units * row.unit_bytes;
        }
    }
}

impl Concurrency {
    pub(super) fn new(inputs: &PlanInputs, features: &[Feature], provided: &Provided) -> Self {
        let demand = Demand::new(inputs, features);
        let mut rows = demand.local_rows(provided);
        rows.extend(demand.store.into_iter().flat_map(|kind| demand.remote_rows(kind)));
        spend(&mut rows, if provided.threads.has_spares() { provided.spare_bytes } else { 0 });
        let recovery_per_dir = demand.recovery_per_dir() as usize;
        let max_compactions = (provided.pool_bytes / POOL_BYTES_PER_COPIER)
            .min(demand.descriptors / DESCRIPTORS_PER_JOB)
            .min(MAX_ASKED) as usize;
        let mut all = Concurrency {
            rows,
            threads: provided.threads,
            recovery_per_dir,
            max_compactions,
            download_reserve_bytes: 0,
        };
        all.threads = all.raised_threads(&demand);
        if let Some((leased, _)) = demand.store.map(StoreKind::further_download_bytes) {
            all.download_reserve_bytes = all.added(Work::Downloads) as u64 * leased;
        }

        // These run within a directory's disk calls, or lease their memory.
        let (cores, calls) = (all.threads.cores, all.threads.blocking.per_dir);
        let spool_writes = (all.of(Work::Codecs) / 2).min(calls / 4);
        all.set(Work::SpoolWrites, spool_writes);
        all.set(Work::SpooledAppends, 2 * spool_writes);
        all.set(Work::ReadAhead, (calls / 4).min((cores / 4).max(4)));
        all.set(Work::TailCaches, (cores / 4).min(16));
        all
    }

    fn raised_threads(&self, demand: &Demand<'_>) -> ThreadPlan {
        let (mut threads, workers, shares) =
            (self.threads, self.added(Work::Workers), demand.dirs.min(2) as usize);
        let on_blocking = [
            Work::Codecs,
            Work::DiskCalls,
            Work::SpareCalls,
            Work::Flushes,
            Work::Retention,
            Work::RemoteChecks,
        ];
        threads.runtime.blocking += on_blocking.map(|work| self.added(work)).iter().sum::<usize>();
        threads.runtime.workers += workers;
        threads.cores += workers;
        threads.inline.per_dir += workers / 2;
        threads.inline.total += workers / 2 * shares;
        let total = self.of(Work::DiskCalls);
        let per_dir =
            (demand.asked(Work::DiskCalls) as usize).min(total / shares).max(threads.blocking.per_dir);
        ThreadPlan { blocking: CallLimit { per_dir, total }, ..threads }
    }

    /// Records a limit that is decided elsewhere. The plan's terms stay as they are.
    pub(crate) fn set(&mut self, work: Work, value: usize) {
        let row = Row::unpaid(work, value as u64, u64::MAX);
        match self.rows.iter_mut().find(|it| it.work == work) {
            Some(old) => *old = row,
            None => self.rows.push(row),
        }
    }

    /// The limit, or 0 if the server has no such work.
    pub(crate) fn of(&self, work: Work) -> usize {
        self.rows.iter().find(|row| row.work == work).map_or(0, |row| row.value as usize)
    }

    /// By how much the term `concurrency` has raised the limit.
    pub(crate) fn added(&self, work: Work) -> usize {
        self.rows.iter().find(|row| row.work == work).map_or(0, |row| (row.value - row.least) as usize)
    }

    /// The memory of everything beyond the minimums.
    pub(super) fn bytes(&self) -> u64 {
        self.rows.iter().map(|row| (row.value - row.least) * row.unit_bytes).sum()
    }

    pub(super) fn table(&self) -> impl Iterator<Item = ConcurrencyLimit> {
        self.rows.iter().filter(|row| row.value + row.steps[0] > 0).map(|row| {
            let [name, description, property] = row.work.texts();
            let wanted = row.steps[..3].iter().copied().fold(row.value, u64::max);
            ConcurrencyLimit { name, description, property, value: row.value, wanted }
        })
    }
}

#[cfg(test)]
mod tests {
    use weir_budget::Lifetime;

    use super::super::Layout;
    use super::super::tests::inputs;
    use super::*;

    fn store(kind: StoreKind) -> [Feature; 2] {
        [Feature::Remote, Feature::RemoteStore { kind, store_bytes: kind.base_bytes(), cache_bytes: 2 * MIB }]
    }

    fn plan(budget_mib: u64, processors: u64, features: &[Feature]) -> Layout {
        Layout::new(&PlanInputs { processors, ..inputs(budget_mib * MIB) }, features).unwrap()
    }

    fn generated(random: &mut fastrand::Rng) -> (PlanInputs, Vec<Feature>) {
        let budget_bytes = random.u64(16 * MIB..32 * MIB) << random.u32(..10);
        let mut cap = |unit_bytes| (random.u8(..4) == 0).then(|| random.u64(1..budget_bytes / unit_bytes));
        let (max_partitions, max_connections) = (cap(3072), cap(2688));
        let processors = random.u64(1..=4) << random.u32(..7);
        let mut features =
            vec![Feature::LogDirs(random.usize(1..=24)), Feature::Descriptors(256 << random.u32(..13))];
        features.extend([Feature::Tls, Feature::Cluster]);
        features.extend(Work::RAISABLE.map(|work| Feature::Threads(work, 1 << random.u32(..14))));
        features.retain(|_| random.bool());
        let kinds = [StoreKind::File, StoreKind::S3, StoreKind::Hdfs, StoreKind::Plugin];
        features.extend(kinds.get(random.usize(..8)).into_iter().flat_map(|kind| store(*kind)));
        (PlanInputs { processors, max_partitions, max_connections, ..inputs(budget_bytes) }, features)
    }

    /// What each kind of state can lease, when they take their turns from the `first` on.
    fn capacity(layout: &Layout, first: usize) -> Vec<u64> {
        let memory = layout.memory().unwrap();
        let state = layout.uses().zip(&memory.uses).filter(|(it, _)| it.lifetime == Lifetime::State);
        let fill =
            |(_, it): (_, &weir_budget::Budget)| it.try_lease(it.available(), Default::default()).unwrap();
        let leases: Vec<_> = state.skip(first).map(fill).collect();
        leases.iter().map(|lease| lease.bytes()).collect()
    }

    #[test]
    fn concurrency_takes_nothing_from_state_and_every_added_thread_is_paid_for() {
        let (mut random, mut raised_plans) = (weir_testkit::rng(), 0);
        for _ in 0..3000 {
            let (inputs, features) = generated(&mut random);
            let raised_bytes = inputs.budget_bytes * random.u64(..4);
            let Ok(unraised) = Layout::of(&inputs, &features, 0) else {
                assert!(Layout::least(&inputs, &features, 0).is_err());
                continue;
            };
            let least = Layout::least(&inputs, &features, raised_bytes).unwrap();
            let full = Layout::of(&inputs, &features, raised_bytes).unwrap();
            let (case, first) = (format!("{inputs:?} {features:?}"), random.usize(..8));
            assert_eq!(
                (full.limits(), capacity(&full, first)),
                (least.limits(), capacity(&least, first)),
                "{case}"
            );
            assert_eq!((full.plan.sum(), full.threads), (full.plan.limit, unraised.threads), "{case}");
            assert!(
                2 * (full.pool_bytes - full.state_bytes) >= least.pool_bytes - least.state_bytes,
                "{case}"
            );
            assert_eq!(full.thread_plan.has_spares(), least.thread_plan.has_spares(), "{case}");
            let threads = |it: &Layout| (it.threads.workers + it.threads.blocking) as u64;
            let added_bytes = (threads(&full) - threads(&least)) * THREAD_BYTES
                + (full.counts.open_files - least.counts.open_files) * FILE_BYTES;
            assert!(added_bytes <= least.pool_bytes - full.pool_bytes, "{case}");
            raised_plans += u32::from(added_bytes > 0);
        }
        weir_testkit::assert_on_fixed_seeds!(raised_plans > 1000, "{raised_plans}");
    }

    #[test]
    fn the_budget_that_the_plan_names_uses_the_whole_machine() {
        let mut random = weir_testkit::rng();
        for _ in 0..100 {
            let (inputs, features) = generated(&mut random);
            let Ok(layout) = Layout::of(&inputs, &features, 0) else { continue };
            let budget_bytes = layout.budget_for_concurrency().unwrap_or(inputs.budget_bytes);
            let larger = Layout::of(&PlanInputs { budget_bytes, ..inputs }, &features, 0).unwrap();
            assert!(larger.concurrency_limits().all(|it| it.value == it.wanted), "{larger:?}");
        }
    }

    #[test]
    fn a_small_machine_pays_nothing_and_a_large_one_is_used() {
        let small = plan(256, 2, &[]);
        assert_eq!((small.concurrency.bytes(), small.budget_for_concurrency()), (0, None));
        let of_dirs = [Work::Flushes, Work::Retention, Work::Compactions, Work::Moves];
        let default = plan(256, 64, &[Feature::LogDirs(12)]);
        assert_eq!(of_dirs.map(|it| default.concurrency.of(it)), [12; 4]);
        assert!(default.budget_for_concurrency().is_some());
        let large = plan(4096, 64, &[Feature::LogDirs(12)]);
        let others = [Work::Workers, Work::Codecs, Work::DiskCalls, Work::Recovery, Work::OpenFiles];
        assert_eq!(others.map(|it| large.concurrency.of(it)), [64, 32, 192, 96, 65_536]);
    }

    #[test]
    fn each_thread_property_raises_its_limit_and_never_lowers_it() {
        for work in Work::RAISABLE {
            let limit = |asked| {
                let features = [&store(StoreKind::S3)[..], &[Feature::Threads(work, asked)]].concat();
                plan(256, 64, &features).concurrency.of(work)
            };
            assert!(limit(1) == limit(0) && limit(60) > limit(0), "{work:?}");
        }
        let features = [&store(StoreKind::S3)[..], &[Feature::Threads(Work::Downloads, 200)]].concat();
        assert_eq!(plan(1024, 64, &features).concurrency.of(Work::Downloads), 200);
    }
}
