//! One account of the process: container, heap, direct, non-heap and unexplained memory, each figure with its source.
//!
//! Rules ask it whether a cause can explain the size of a failure, and `fixes::trial` applies each fix to it.
//!
//! | figure | source |
//! |---|---|
//! | container | the smallest of the cgroup's limit, the memory that the JVM logs, and the machine's memory |
//! | heap | `-Xmx`, a GC log or a metric; otherwise `-XX:MaxRAMPercentage` of the container |
//! | direct | the error message, a dump or `-XX:MaxDirectMemorySize`; otherwise the heap |
//! | the JVM itself | Native Memory Tracking; otherwise 128 MiB plus 1/16 of the heap is assumed |
//! | native | the remainder of the [`Footprint`] |

pub mod agent;
pub(crate) mod facts;
mod footprint;
pub(crate) mod owner;
pub(crate) mod protocol;
pub(crate) mod threads;

pub(crate) use facts::{Cited, Proof, proof_json};
pub use facts::{Dump, Facts, LimitReason};
use footprint::Footprint;
use owner::{Owner, is_broker, is_client};
pub(crate) use protocol::decode_size;

use crate::account::Class;
use crate::catalog::Gauge;
use crate::evidence::{Details, Kernel, MemoryKind, Metric, OutOfMemory, Sign, ThreadRole};
use crate::format::exact;
use crate::graph::{HeapUse, Holders, most_telling};
use crate::language::{Text, text};

const MIB: u64 = 1 << 20;
/// A warning counts as repeated if the logs have it this often.
const MIN_REPEATS: u64 = 10;
/// The most threads that are assumed to do large reads or writes in a client's process.
pub(crate) const MANY_CLIENT_THREADS: u64 = 32;
/// The assumed size of the classes and the compiled code of a JVM, and that of its stacks and other small areas.
const CLASSES_BYTES: u64 = 80 * MIB;
const STACKS_BYTES: u64 = 48 * MIB;

/// Nine tenths of a memory size. The last tenth is left as a safety margin for assumed values.
pub(crate) fn usable(bytes: u64) -> u64 {
    bytes - bytes / 10
}

/// A size as a JVM option takes it, rounded up to whole MiB.
pub(crate) fn option_size(bytes: u64) -> String {
    format!("{}m", bytes.div_ceil(MIB))
}

/// The limits of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) container: Option<u64>,
    pub(crate) heap: Option<u64>,
    pub(crate) direct: Option<u64>,
    /// The memory that Native Memory Tracking reports outside the heap and direct memory.
    pub(crate) tracked: Option<u64>,
    /// Classes and compiled code, as far as they were measured.
    pub(crate) classes: u64,
    /// The native memory in use beyond that of an ordinary JVM.
    pub(crate) native: u64,
}

impl Sizes {
    /// The JVM's non-heap memory (classes, code, stacks and GC tables): from Native Memory Tracking, or else an estimate.
    pub(crate) fn non_heap(self) -> u64 {
        self.tracked.unwrap_or(
            self.classes.max(CLASSES_BYTES).saturating_add(STACKS_BYTES + self.heap.unwrap_or(0) / 16),
        )
    }

    /// The memory of the process when the heap and direct memory are at these limits.
    pub(crate) fn claimed(self) -> Option<u64> {
        Some(
            [self.direct.unwrap_or(0), self.non_heap(), self.native]
                .into_iter()
                .fold(self.heap?, u64::saturating_add),
        )
    }

    /// Whether the container holds the JVM's limits with a margin; `None` if a figure is missing.
    pub(crate) fn fits(self) -> Option<bool> {
        Some(self.claimed()? <= usable(self.container?))
    }

    /// The smallest container memory limit, in bytes, that covers the JVM's own memory limits with a margin.
    pub(crate) fn container_needed(self) -> Option<u64> {
        (self.claimed()? / 9).saturating_mul(10).checked_add(MIB)?.checked_next_multiple_of(64 * MIB)
    }
}

/// The threads of a JVM's Kafka clients, each of which caches a direct buffer as large as its largest transfer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Transfers {
    pub(crate) clients: u64,
    pub(crate) threads: u64,
    pub(crate) each_bytes: u64,
}

/// A failed reservation of direct memory, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shortage {
    pub(crate) requested: u64,
    pub(crate) held: u64,
    pub(crate) limit: u64,
}

impl Shortage {
    pub(crate) fn fails(self) -> bool {
        self.requested.saturating_add(self.held) > self.limit
    }
}

/// The known memory sizes and limits of the diagnosed JVM process, with the evidence that they come from.
#[derive(Debug)]
pub(crate) struct Model<'a> {
    pub(crate) facts: &'a Facts<'a>,
    pub(crate) details: &'a Details,
    /// The analysis of the heap dump that is most relevant to the failure, if the evidence has one.
    pub(crate) heap: Option<&'a HeapUse>,
    pub(crate) sizes: Sizes,
    pub(crate) container: Option<Cited<u64>>,
    pub(crate) heap_used: Option<Cited<u64>>,
    /// The non-heap memory in use, for classes and compiled code.
    pub(crate) non_heap_used: Option<Cited<u64>>,
    pub(crate) direct_used: Option<Cited<u64>>,
    pub(crate) tracked: Option<Cited<u64>>,
    /// Anonymous resident memory.
    pub(crate) resident: Option<Cited<u64>>,
    /// The number of OOM kills.
    pub(crate) kills: Option<Cited<u64>>,
    /// The process's resident memory as the kernel logged it at an OOM kill. Any other measurement may be from after the
    /// process restarted.
    pub(crate) resident_at_kill: Option<u64>,
    /// The resident memory of the running process.
    pub(crate) resident_now: Option<u64>,
    pub(crate) heap_committed: Option<u64>,
    pub(crate) footprint: Option<Footprint>,
}

impl<'a> Model<'a> {
    pub(crate) fn of(facts: &'a Facts<'a>, details: &'a Details, heaps: &'a [HeapUse]) -> Self {
        let evidence = facts.evidence;
        let (info, native) = (evidence.heap_infos.last(), facts.native_memory());
        let (non_heap_used, tracked) = (non_heap_used(facts, details), tracked(facts));
        let at_failure = || {
            let failures = facts.failures(MemoryKind::Direct);
            let (file, failure) = failures.max_by_key(|(_, failure)| {
                (failure.limit.and(failure.repeats.latest_ms), failure.allocated)
            })?;
            Some(Cited { value: failure.allocated?, proofs: vec![facts.failure_proof(file, failure)] })
        };
        let container = facts.memory_at_most();
        let is_kill =
            |kernel: &Kernel| kernel.name.is_none() && kernel.group_kills.is_some_and(|kills| kills.0 > 0);
        let anonymous = |at_kill| {
            Some(facts.kernel("", |kernel| kernel.anonymous.filter(|_| is_kill(kernel) == at_kill))?.value)
        };
        // An exporter's figure includes the pages of mapped files, up to the size of the JVM's pool of them.
        let exported = facts.metric(Metric::ResidentMemory, "").and_then(|resident| {
            let mapped = facts
                .metric(Metric::BufferPoolUsed, "mapped")
                .map(|mapped| mapped.value)
                .or(native.map(|_| 0))?;
            Some(Cited { value: resident.value.checked_sub(mapped)?, ..resident })
        });
        let mut model = Self {
            resident_now: anonymous(false).or(exported.as_ref().map(|resident| resident.value)),
            heap_committed: native
                .map(|_| committed(facts, "Java Heap").unwrap_or(0))
                .or_else(|| Some(info?.value.committed?.0)),
            footprint: None,
            facts,
            details,
            heap: most_telling(heaps),
            sizes: Sizes {
                container: container.as_ref().map(|memory| memory.value),
                heap: facts.max_heap.as_ref().map(|heap| heap.value),
                direct: facts.limit.as_ref().map(|limit| limit.value.0),
                tracked: tracked.as_ref().map(|tracked| tracked.value),
                classes: non_heap_used.as_ref().map_or(0, |used| used.value),
                native: 0,
            },
            container,
            heap_used: heap_used(facts, most_telling(heaps)),
            non_heap_used,
            direct_used: facts.pool_used.clone().or_else(at_failure),
            tracked,
            resident: facts
                .kernel(
                    text!("anonymous resident memory", "驻留内存中没有文件支持的部分"),
                    |kernel| kernel.anonymous,
                )
                .or(exported),
            kills: facts.kernel(text!("OOM kills", "因内存不足被杀死的进程"), |kernel| {
                kernel.group_kills.filter(|(count, _)| *count > 0)
            }),
            resident_at_kill: anonymous(true),
        };
        model.footprint = Footprint::of(&model);
        model.sizes.native =
            model.footprint.as_ref().and_then(|it| it.excess(model.sizes.non_heap())).unwrap_or(0);
        model
    }

    pub(crate) fn holders(&self) -> Option<&'a Holders> {
        self.heap?.holders.as_ref().ok()
    }

    /// The size of the heap by a dump, or else by the JVM's flags, which may be from another run.
    pub(crate) fn max_heap(&self) -> Option<Cited<u64>> {
        let dumped = || {
            let heap = self.heap?;
            let value = heap.holders.as_ref().ok()?.max_heap_bytes?;
            let says = text!("maximum heap: {bytes} bytes", "堆上限：{bytes} 字节", bytes = exact(value));
            Some(Cited { value, proofs: vec![Proof { file: heap.path.clone(), line: 0, says }] })
        };
        dumped().or_else(|| self.facts.max_heap.clone())
    }

    /// The size of the Java heap when it ran out of memory. The maximum heap size is preferred to the measured usage, which
    /// may be from after the restart.
    pub(crate) fn full_heap(&self) -> Option<u64> {
        self.sizes.heap.or(self.heap_used.as_ref().map(|used| used.value))
    }

    /// The date under which a user's written report lists a failure.
    pub(crate) fn date(&self, (file, failure): (usize, &OutOfMemory)) -> Option<u32> {
        self.details.date(file, failure.repeats.first_line)
    }

    /// The native remainder of resident memory, if it is more than an ordinary JVM has.
    pub(crate) fn unexplained(&self) -> Option<u64> {
        self.footprint.as_ref().filter(|_| self.sizes.native > 0).map(|footprint| footprint.native)
    }

    /// Whether the running process has used up all of its container but the safety margin.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.sizes.container.is_some_and(|container| self.resident_now >= Some(usable(container)))
    }

    /// The measured bytes of direct buffers, including those that the JVM's pool does not count.
    pub(crate) fn buffers(&self) -> Option<u64> {
        let tracked = self
            .facts
            .native_memory()
            .map(|found| found.value.categories.get("Other").map_or(0, |it| it.committed));
        let dumped = self.facts.dumps.last().map(|dump| dump.account.whole_bytes);
        tracked.or(self.direct_used.as_ref().map(|used| used.value).max(dumped))
    }

    /// The part of the direct pool that no garbage collection frees.
    pub(crate) fn live_direct(&self) -> Option<u64> {
        let garbage = self.facts.dumps.last().map_or(0, |dump| dump.account.sum(Class::Garbage).bytes);
        Some(self.direct_used.as_ref()?.value.saturating_sub(garbage))
    }

    /// The sizes to plan with. The default limit of direct memory says nothing about its use, so only what was measured counts.
    pub(crate) fn expected(&self) -> Sizes {
        let chosen = self.sizes.direct.filter(|_| !self.has_default_limit());
        Sizes { direct: self.live_direct().or(chosen), ..self.sizes }
    }

    pub(crate) fn has_default_limit(&self) -> bool {
        self.facts.limit.as_ref().is_none_or(|limit| limit.value.1 == LimitReason::Heap)
    }

    /// The most frequent of the warnings that the logs repeat before a failure, among those that contain `words`.
    pub(crate) fn repeated(&self, words: &str) -> Option<Proof> {
        let all = self
            .details
            .warnings
            .iter()
            .filter(|(key, it)| it.value.count >= MIN_REPEATS && key.contains(words));
        let (_, found) = all.max_by_key(|(_, found)| found.value.count)?;
        let (library, count) = (found.value.library(), exact(found.value.count));
        let library = library.map_or("".into(), |name| text!(" of {name}", " {name} 的"));
        let says = text!("a warning{library}, {count} times", "出现 {count} 次的{library}警告"; library);
        Some(self.facts.proof(found.file, found.line, says))
    }

    /// What the logs' reports of leaks say, either of Netty's buffers or of anything else, and the method that created the object.
    pub(crate) fn leak(&self, of_netty: bool) -> Option<(Proof, Option<&str>)> {
        let found = self.details.leaks.get(&of_netty)?;
        let (count, method) = (exact(found.value.count), found.value.method.as_deref());
        let what = match (of_netty, found.value.library()) {
            (true, _) => "\"LEAK: ByteBuf.release() was not called\"".into(),
            (false, Some(library)) => text!("a leak report of {library}", "{library} 的泄漏报告"),
            (false, None) => text!("a leak report", "泄漏报告"),
        };
        let place =
            method.map_or("".into(), |method| text!(" for an object from {method}", "，对象创建于 {method}"));
        let says = text!("The log has {what} (×{count}){place}.", "日志中有 {what}（×{count}）{place}。"; what, place);
        Some((self.facts.proof(found.file, found.line, says), method))
    }

    /// Whether the first report of a leak is known to be later than every logged failure. It may then be a consequence.
    pub(crate) fn is_late_leak(&self, of_netty: bool) -> bool {
        let Some(leak) = self.details.leaks.get(&of_netty) else { return false };
        let logs = self.facts.evidence.broker_logs.iter();
        let mut failures =
            logs.flat_map(|log| log.value.out_of_memory.iter().map(|it| (log.file, it.repeats))).peekable();
        failures.peek().is_some()
            && failures.all(|(file, failure)| match leak.value.first_ms.zip(failure.latest_ms) {
                Some((reported, failed)) if reported != failed => reported > failed,
                _ => file == leak.file && leak.line > failure.last_line,
            })
    }

    /// The smallest heap that holds the live objects and a failed allocation, with half as much again for the collector.
    pub(crate) fn heap_needed(&self) -> u64 {
        let at_startup = self.is_broker().then(|| self.facts.setting("log.cleaner.dedupe.buffer.size"));
        let live = self
            .holders()
            .map(|holders| holders.live_bytes)
            .or(self.heap_used.as_ref().map(|used| used.value));
        let requested = self.holders().and_then(|holders| holders.failed_thread.as_ref()?.requested_bytes);
        live.or(at_startup).unwrap_or(0).saturating_add(requested.unwrap_or(0)).saturating_mul(3) / 2
    }

    /// The positive value that a setting has now, if the evidence shows it.
    pub(crate) fn present(&self, name: &str) -> Option<u64> {
        let dumped = self.holders().and_then(|holders| holders.configuration.number(name)?.try_into().ok());
        let written = || match self.facts.has_broker() {
            true => self.facts.settings()?.value.text(name)?.parse().ok(),
            // A text may describe another client than those in the dump.
            false if self.holders().is_some() => None,
            false => self.details.foreign_settings.get(name).map(|found| found.value),
        };
        dumped.or_else(written).or_else(|| agent::limit(self.facts, name)).filter(|value| *value > 0)
    }

    /// Describes the dynamic config from which the running broker has a setting, if it has it from one.
    pub(crate) fn dynamic_config(&self, name: &str) -> Option<Text> {
        match self.details.origins.get(name)?.1.as_str() {
            "DYNAMIC_BROKER_CONFIG" => Some(text!("a dynamic config of this broker", "该 Broker 的动态配置")),
            "DYNAMIC_DEFAULT_BROKER_CONFIG" => {
                Some(text!("a dynamic config of all brokers", "所有 Broker 的动态配置"))
            }
            _ => None,
        }
    }

    /// The instances of a class that the table of causes counts, by a dump or else by a histogram.
    pub(crate) fn instances(&self, class: &str) -> u64 {
        let dumped = self.holders().map(|holders| holders.instances.get(class).copied().unwrap_or(0));
        dumped.or_else(|| Some(self.facts.most_instances(class)?.1.instances)).unwrap_or(0)
    }

    /// Whether an error ended threads or the whole process. Only a broker's threads survive a failed transfer.
    pub(crate) fn has_lost_threads(&self) -> bool {
        self.kills.is_some() || self.facts.failures(MemoryKind::Direct).any(|(_, failure)| is_client(failure))
    }

    /// Whether the heap ran out in a thread of the log cleaner.
    pub(crate) fn has_cleaner_failed(&self) -> bool {
        let dumped = self.holders().and_then(|holders| holders.failed_thread.as_ref()?.name.as_deref());
        let logged = self.facts.failures(MemoryKind::Heap).map(|(_, failure)| failure.role.clone());
        logged.chain(dumped.map(ThreadRole::of_name)).any(|role| role == ThreadRole::LogCleaner)
    }

    /// The transfers of the clients, if one of them failed for lack of direct memory.
    pub(crate) fn transfers(&self) -> Option<Transfers> {
        let failures = self.facts.failures(MemoryKind::Direct).map(|(_, failure)| failure);
        let failures =
            failures.filter(|failure| is_client(failure) && Owner::of(failure) == Owner::ThreadCache);
        let failed = failures
            .filter_map(|failure| failure.requested)
            .max()
            .filter(|size| decode_size(*size).is_none())?;
        let cached =
            self.facts.dumps.iter().flat_map(|dump| &dump.account.groups).map(|group| group.spread.max);
        // A client whose thread has failed may be closed by now, so only the log shows it.
        let logged =
            |is_consumer| self.details.clients.iter().filter(|client| client.0 == is_consumer).count() as u64;
        let consumers = self.instances("KafkaConsumer").max(logged(true));
        let clients = self.instances("KafkaProducer").max(logged(false)).saturating_add(consumers);
        let each_bytes = cached.fold(failed, u64::max);
        let filling = self
            .live_direct()
            .and_then(|used| used.checked_div(each_bytes))
            .filter(|count| *count < MANY_CLIENT_THREADS);
        // A consumer's heartbeat thread also reads its responses. Without a count, the buffers that fill the pool give one.
        let threads = if clients > 0 { clients.saturating_add(consumers) } else { filling.unwrap_or(0) + 1 };
        Some(Transfers { clients: clients.max(1), threads: threads.max(2), each_bytes })
    }

    /// Whether the process is a broker. A broker's evidence also names its clients, but they are not in its process.
    pub(crate) fn is_broker(&self) -> bool {
        let evidence = self.facts.evidence;
        let mut failures = evidence.broker_logs.iter().flat_map(|log| &log.value.out_of_memory);
        let mut commands =
            evidence.command_lines.iter().filter_map(|found| found.value.java_command.as_ref());
        let has_settings = self.facts.settings().is_some_and(|found| {
            ["log.dirs", "process.roles", "num.network.threads"]
                .iter()
                .any(|name| found.value.text(name).is_some())
        });
        let looks_so = has_settings
            || self.details.signs.contains(&Sign::BrokerLog)
            || commands.any(|(command, _)| command.starts_with("kafka.Kafka"));
        failures.clone().any(is_broker) || (looks_so && !failures.any(is_client))
    }
}

fn cite(facts: &Facts<'_>, file: usize, (value, line): (u64, u64), name: &str) -> Cited<u64> {
    Cited { value, proofs: vec![facts.proof(file, line, format!("{name} = {}", exact(value)))] }
}

/// The committed bytes of a category of Native Memory Tracking.
fn committed(facts: &Facts<'_>, category: &str) -> Option<u64> {
    Some(facts.native_memory()?.value.categories.get(category)?.committed)
}

/// A dump that was written at the failure outranks any other measurement of the heap.
fn heap_used(facts: &Facts<'_>, dump: Option<&HeapUse>) -> Option<Cited<u64>> {
    let (info, histogram) = (facts.evidence.heap_infos.last(), facts.evidence.class_histograms.last());
    let live = |dump: Option<&HeapUse>| {
        let value = dump?.holders.as_ref().ok()?.live_bytes;
        let says = text!("live objects: {bytes} bytes", "存活对象：{bytes} 字节", bytes = exact(value));
        Some(Cited { value, proofs: vec![Proof { file: dump?.path.clone(), line: 0, says }] })
    };
    live(dump.filter(|dump| dump.is_of_failure))
        .or_else(|| facts.metric(Metric::HeapUsed, ""))
        .or_else(|| Some(cite(facts, info?.file, info?.value.used?, "heap used")))
        .or_else(|| {
            let total = histogram?.value.total?;
            Some(cite(facts, histogram?.file, (total.bytes, total.line), "Total"))
        })
        .or_else(|| live(dump))
}

fn non_heap_used(facts: &Facts<'_>, details: &Details) -> Option<Cited<u64>> {
    let (info, native) = (facts.evidence.heap_infos.last(), facts.native_memory());
    let gauge = details.gauges.get(&Gauge::NonHeapUsed);
    gauge
        .map(|found| cite(facts, found.file, (found.value, found.line), "NonHeapMemoryUsage"))
        .or_else(|| {
            let parts = ["Class", "Metaspace", "Code"].into_iter().filter_map(|name| committed(facts, name));
            let sum = (parts.reduce(u64::saturating_add)?, native?.value.total?.line);
            Some(cite(facts, native?.file, sum, "Class + Metaspace + Code"))
        })
        .or_else(|| Some(cite(facts, info?.file, info?.value.metaspace_used?, "Metaspace")))
}

/// The memory that Native Memory Tracking reports outside the heap and direct buffers.
fn tracked(facts: &Facts<'_>) -> Option<Cited<u64>> {
    let found = facts.native_memory()?;
    let total = found.value.total?;
    let known = ["Java Heap", "Other"].into_iter().filter_map(|name| committed(facts, name));
    let value = total.committed.checked_sub(known.fold(0, u64::saturating_add))?;
    let says = text!(
        "excluding heap and buffers: {bytes} bytes",
        "堆与缓冲区之外：{bytes} 字节",
        bytes = exact(value)
    );
    Some(Cited { value, proofs: vec![facts.proof(found.file, total.line, says)] })
}
