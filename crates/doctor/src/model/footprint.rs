//! Splits resident memory into the committed heap, the JVM's own areas, direct buffers and a native remainder.
//!
//! A limit or an estimate stands in only for a part that was not measured, and the report then says so.
//!
//! | part | measured by | without a measurement |
//! |---|---|---|
//! | committed heap | `GC.heap_info`, Native Memory Tracking | the maximum heap |
//! | the JVM's own areas | Native Memory Tracking, metrics, the Metaspace in `GC.heap_info` | 128 MiB plus 1/16 of the heap |
//! | direct buffers | Native Memory Tracking, a dump, metrics | a part of the remainder if the heap was measured, and otherwise their limit |
//! | native remainder | resident memory minus the other parts | after a kill, the container's limit stands in for resident memory |

use super::Model;
use crate::format::human;
use crate::language::{Text, text};

/// The memory of a process, in bytes.
#[derive(Debug)]
pub(crate) struct Footprint {
    pub(crate) total: u64,
    heap: u64,
    jvm: u64,
    /// `None` if direct buffers are a part of the remainder.
    direct: Option<u64>,
    pub(crate) native: u64,
    /// What stands in for the parts that were not measured.
    pub(crate) stand_ins: Vec<Text>,
}

impl Footprint {
    /// The process as it was measured, or as it was killed if that shows more native memory.
    pub(crate) fn of(model: &Model<'_>) -> Option<Self> {
        let measured = model.resident_now.and_then(|total| Self::split(model, total, model.heap_committed));
        if model.kills.is_none() || (measured.is_some() && model.is_nearly_full()) {
            return measured;
        }
        // A measurement is from another time than the kill, when the heap may have been at its limit.
        let killed = model
            .resident_at_kill
            .or(model.sizes.container)
            .and_then(|total| Self::split(model, total, None));
        measured.into_iter().chain(killed).max_by_key(|split| split.native)
    }

    fn split(model: &Model<'_>, total: u64, committed: Option<u64>) -> Option<Self> {
        let (sizes, mut stand_ins) = (model.sizes, Vec::new());
        let heap = committed.or(sizes.heap)?;
        stand_ins
            .extend(committed.is_none().then(|| text!("the heap had grown to its limit", "堆已增长到上限")));
        let jvm =
            model.tracked.as_ref().or(model.non_heap_used.as_ref()).map(|jvm| jvm.value).unwrap_or_else(
                || {
                    let size = human(sizes.non_heap());
                    stand_ins.push(text!("the JVM's own areas take {size}", "JVM 自身占用 {size}"));
                    sizes.non_heap()
                },
            );
        let direct = match model.buffers() {
            measured @ Some(_) => measured,
            // The limit is by default the heap's size again, which would hide what the measurements show.
            None if model.heap_committed.is_some() => {
                stand_ins.push(text!(
                    "unmeasured direct buffers count as native memory",
                    "未测量的直接缓冲区计入本地内存"
                ));
                None
            }
            None => {
                stand_ins.push(text!("direct memory is at its limit", "直接内存已达到上限"));
                sizes.direct
            }
        };
        let native = [heap, jvm, direct.unwrap_or(0)].into_iter().fold(total, u64::saturating_sub);
        Some(Self { total, heap, jvm, direct, native, stand_ins })
    }

    /// The remainder without what any JVM needs for stacks, code and its collector, if that is over a tenth of the total.
    pub(crate) fn excess(&self, non_heap: u64) -> Option<u64> {
        self.native.checked_sub(non_heap.saturating_sub(self.jvm)).filter(|bytes| *bytes > self.total / 10)
    }

    pub(crate) fn describe(&self) -> Text {
        let [total, heap, jvm, native] = [self.total, self.heap, self.jvm, self.native].map(human);
        let rest = match self.direct.map(human) {
            Some(direct) => text!(
                "direct buffers for {direct}; {native} is native memory outside their limits",
                "直接缓冲区占 {direct}；另有 {native} 是不受其上限约束的本地内存"
            ),
            None => {
                text!("{native} is native memory or direct buffers", "另有 {native} 是本地内存或直接缓冲区")
            }
        };
        text!(
            "Of {total}, the heap accounts for {heap}, the JVM's own areas for {jvm}, and {rest}.",
            "在 {total} 中，堆占 {heap}，JVM 自身占 {jvm}，{rest}。"; rest
        )
    }
}
