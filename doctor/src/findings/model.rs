//! One account of the process: container, heap, direct, non-heap and unexplained memory, each figure with its source.
//!
//! Rules ask it whether a cause can explain the size of a failure. They test a fix by changing a copy of [`Sizes`] or
//! [`Shortage`] and asking again.
//!
//! | figure | source |
//! |---|---|
//! | container | the smallest of the cgroup's limit, the memory that the JVM logs, and the machine's memory |
//! | heap | `-Xmx`, a GC log or a metric; otherwise `-XX:MaxRAMPercentage` of the container |
//! | direct | the error message, a dump or `-XX:MaxDirectMemorySize`; otherwise the heap |
//! | the JVM itself | Native Memory Tracking; otherwise 128 MiB plus 1/16 of the heap is assumed |
//! | unexplained | resident memory, or the container's limit after a kill, minus the three above, if that exceeds 10 % |

use super::explanation::{Explanation, Share};
use super::{Cited, Facts, Proof, exact, fixes, text};
use crate::evidence::{Details, Gauge, MemoryKind, Metric, OutOfMemory};
use crate::graph::{HeapUse, most_telling};

const MIB: u64 = 1 << 20;

/// Nine tenths of a memory size. The last tenth is left as a safety margin for assumed values.
pub(super) fn usable(bytes: u64) -> u64 {
    bytes - bytes / 10
}

/// A size as a JVM option takes it, rounded up to whole MiB.
pub(super) fn option_size(bytes: u64) -> String {
    format!("{}m", bytes.div_ceil(MIB))
}

/// The limits of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    pub(super) container: Option<u64>,
    pub(super) heap: Option<u64>,
    pub(super) direct: Option<u64>,
    /// The memory that Native Memory Tracking reports outside the heap and direct memory.
    pub(super) tracked: Option<u64>,
}

impl Sizes {
    /// The JVM's non-heap memory (classes, code, stacks and GC tables): from Native Memory Tracking, or else an estimate.
    pub(super) fn non_heap(self) -> u64 {
        self.tracked.unwrap_or(128 * MIB + self.heap.unwrap_or(0) / 16)
    }

    /// The most memory that the JVM can use within its own limits: heap, direct and non-heap memory together.
    pub(super) fn claimed(self) -> Option<u64> {
        Some(self.heap?.saturating_add(self.direct.unwrap_or(0)).saturating_add(self.non_heap()))
    }

    /// Whether the container holds the JVM's limits with a margin; `None` if a figure is missing.
    pub(super) fn fits(self) -> Option<bool> {
        Some(self.claimed()? <= usable(self.container?))
    }

    /// The smallest container memory limit, in bytes, that covers the JVM's own memory limits with a margin.
    pub(super) fn container_needed(self) -> Option<u64> {
        (self.claimed()? / 9).saturating_mul(10).checked_add(MIB)?.checked_next_multiple_of(64 * MIB)
    }

    /// The bytes by which `used` exceeds the sum of the JVM's memory limits, or `None` if the excess is within the safety
    /// margin or the heap size is unknown.
    pub(super) fn unexplained(self, used: u64) -> Option<u64> {
        self.claimed().filter(|claimed| *claimed < usable(used)).map(|claimed| used - claimed)
    }
}

/// A failed reservation of direct memory, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shortage {
    pub(super) requested: u64,
    pub(super) held: u64,
    pub(super) limit: u64,
}

impl Shortage {
    pub(super) fn fails(self) -> bool {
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
    pub(super) sizes: Sizes,
    pub(crate) container: Option<Cited<u64>>,
    pub(crate) heap_used: Option<Cited<u64>>,
    /// The non-heap memory in use, for classes and compiled code.
    pub(crate) non_heap_used: Option<Cited<u64>>,
    pub(crate) direct_used: Option<Cited<u64>>,
    pub(super) tracked: Option<Cited<u64>>,
    /// Anonymous resident memory.
    pub(crate) resident: Option<Cited<u64>>,
    /// The number of OOM kills.
    pub(super) kills: Option<Cited<u64>>,
    /// The process's resident memory as the kernel logged it at an OOM kill. Any other measurement may be from after the
    /// process restarted.
    pub(super) resident_at_kill: Option<u64>,
}

impl<'a> Model<'a> {
    pub(crate) fn of(facts: &'a Facts<'a>, details: &'a Details) -> Self {
        let evidence = facts.evidence;
        let cite = |file, (value, line): (u64, u64), name: &str| Cited {
            value,
            proofs: vec![facts.proof(file, line, format!("{name} = {}", exact(value)))],
        };
        let info = evidence.heap_infos.last();
        let heap_used = facts
            .metric(Metric::HeapUsed, "")
            .or_else(|| Some(cite(info?.file, info?.value.used?, "heap used")))
            .or_else(|| {
                let found = evidence.class_histograms.last()?;
                let total = found.value.total?;
                Some(cite(found.file, (total.bytes, total.line), "Total"))
            });
        let native = facts.native_memory();
        let category = |name: &str| Some(native?.value.categories.get(name)?.committed);
        let gauge = details.gauges.get(&Gauge::NonHeapUsed);
        let non_heap_used = gauge
            .map(|found| cite(found.file, (found.value, found.line), "NonHeapMemoryUsage"))
            .or_else(|| {
                let parts = ["Class", "Metaspace", "Code"].into_iter().filter_map(category);
                let sum = (parts.reduce(u64::saturating_add)?, native?.value.total?.line);
                Some(cite(native?.file, sum, "Class + Metaspace + Code"))
            })
            .or_else(|| Some(cite(info?.file, info?.value.metaspace_used?, "Metaspace")));
        let tracked = native.and_then(|found| {
            let total = found.value.total?;
            let known = category("Java Heap").unwrap_or(0).saturating_add(category("Other").unwrap_or(0));
            let value = total.committed.checked_sub(known)?;
            let says = text!(
                "excluding heap and buffers: {bytes} bytes",
                "堆与缓冲区之外：{bytes} 字节",
                bytes = exact(value)
            );
            Some(Cited { value, proofs: vec![facts.proof(found.file, total.line, says)] })
        });
        let at_failure = || {
            let failures = facts.failures(MemoryKind::Direct);
            let (file, failure) = failures.max_by_key(|(_, failure)| {
                (failure.limit.and(failure.repeats.latest_ms), failure.allocated)
            })?;
            Some(Cited { value: failure.allocated?, proofs: vec![facts.failure_proof(file, failure)] })
        };
        let container = facts.memory_at_most();
        let mut kernel = evidence.kernel.iter().rev().map(|found| &found.value);
        let kill = kernel
            .find(|kernel| kernel.name.is_none() && kernel.group_kills.is_some_and(|kills| kills.0 > 0));
        Self {
            facts,
            details,
            heap: None,
            sizes: Sizes {
                container: container.as_ref().map(|memory| memory.value),
                heap: facts.max_heap.as_ref().map(|heap| heap.value),
                direct: facts.limit.as_ref().map(|limit| limit.value.0),
                tracked: tracked.as_ref().map(|tracked| tracked.value),
            },
            container,
            heap_used,
            non_heap_used,
            direct_used: facts.pool_used.clone().or_else(at_failure),
            tracked,
            resident: facts.kernel(
                text!("anonymous resident memory", "驻留内存中没有文件支持的部分"),
                |kernel| kernel.anonymous,
            ),
            kills: facts.kernel(text!("OOM kills", "因内存不足被杀死的进程"), |kernel| {
                kernel.group_kills.filter(|(count, _)| *count > 0)
            }),
            resident_at_kill: kill.and_then(|kernel| Some(kernel.anonymous?.0)),
        }
    }

    /// Adds the heap usage from the heap dumps to the model. A dump written at the failure takes precedence over any other
    /// measurement of heap usage.
    pub(crate) fn with_heaps(mut self, heaps: &'a [HeapUse]) -> Self {
        self.heap = most_telling(heaps);
        if let Some(heap) = self.heap.filter(|heap| heap.is_of_failure || self.heap_used.is_none())
            && let Ok(holders) = &heap.holders
        {
            let says = text!(
                "live objects: {bytes} bytes",
                "存活对象：{bytes} 字节",
                bytes = exact(holders.live_bytes)
            );
            let proofs = vec![Proof { file: heap.path.clone(), line: 0, says }];
            self.heap_used = Some(Cited { value: holders.live_bytes, proofs });
        }
        self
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

    /// Checks whether a cause can hold enough of the exhausted heap or direct memory to be stated, and words its explanation
    /// accordingly.
    pub(super) fn weigh(&self, kind: MemoryKind, found: Explanation, share: Share) -> Explanation {
        match kind {
            MemoryKind::Heap => found.weighed(share, self.full_heap(), fixes::inspect_heap()),
            _ => found.weighed(share, self.sizes.direct, fixes::take_dump()),
        }
    }

    /// The size of the Java heap when it ran out of memory. The maximum heap size is preferred to the measured usage, which
    /// may be from after the restart.
    pub(super) fn full_heap(&self) -> Option<u64> {
        self.sizes.heap.or(self.heap_used.as_ref().map(|used| used.value))
    }

    /// The date under which a user's written report lists a failure.
    pub(super) fn date(&self, (file, failure): (usize, &OutOfMemory)) -> Option<u32> {
        self.details.date(file, failure.repeats.first_line)
    }

    /// The most memory that the process is known to have used: its usage at the OOM kill if it was killed, or else its
    /// measured resident memory.
    pub(super) fn peak(&self) -> Option<u64> {
        match self.kills {
            Some(_) => self.resident_at_kill.or(self.sizes.container),
            None => self.resident.as_ref().map(|resident| resident.value),
        }
    }

    /// The bytes by which the process's peak memory use exceeded the total that the JVM's memory limits allow.
    pub(crate) fn unexplained(&self) -> Option<u64> {
        self.sizes.unexplained(self.peak()?)
    }
}
