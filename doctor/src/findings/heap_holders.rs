//! Decides what explains a heap failure in a dump: a holder, or the allocation that failed.
//!
//! | the dump shows | the cause |
//! |---|---|
//! | a requested size that is another protocol's first bytes | that protocol |
//! | a request for a quarter of the heap, and for more than the suspect holds | the allocation |
//! | a quarter of the heap free, unless the allocation was for the suspect | the allocation; the suspect is a candidate |
//! | anything else | the suspect |
//!
//! The suspect is the largest holder that can grow. What has its size from startup on, such as the cleaner's buffer, is the
//! suspect only if nothing else stands out.

use super::client_response::{Response, response};
use super::explanation::Explanation;
use super::fix::{HEAP, To};
use super::model::Model;
use super::{Draft, Fix, Proof, Severity, Text, exact, fixes, heap_allocation, human, sizing, text};
use crate::causes::{Cause, is_kafka};
use crate::evidence::OutOfMemory;
use crate::graph::{FailedThread, HeapUse, Holder, Holders, short_step};
use crate::report::holders::{describe, named, path, percent, sources, waiting};

/// A holder is not reported as the cause of a full heap if it has less than a tenth of the live bytes.
const LEAST_SHARE: u64 = 10;
/// A collector can fail with this much free, because it needs a few regions and a dump omits the classes' own objects.
const RESERVE_BYTES: u64 = 6 << 20;
/// Apart from the cleaner's buffer, a holder of more than this has grown since startup.
const MAX_FIXED_BYTES: u64 = 32 << 20;

fn is_fixed(holder: &Holder) -> bool {
    Cause::of(holder).is_fixed && (holder.key() == "cleaner" || holder.bytes <= MAX_FIXED_BYTES)
}

/// Whether a holder may be an application's fixed data, such as a catalog. One dump cannot tell that from a leak.
fn may_be_constant(holder: &Holder) -> bool {
    !holder.was_growing && Cause::of(holder).id == "unknown" && !is_kafka(&holder.field)
}

/// Extends fix 1, which is for `holder`, with the fix that applies if that holder is innocent.
fn add_alternative(found: &mut Explanation, holder: &Holder, other: &Fix) {
    let Some(fix) = found.remedies.first_mut() else { return };
    let field = short_step(holder.application_field.as_ref().unwrap_or(&holder.field));
    let (action, other) = (&fix.action, &other.action);
    fix.action = text!("{action}; if {field} does not grow, {other}", "{action}；若 {field} 并未增长，则{other}"; action, other);
}

/// The heap dump that is most relevant to the failure, with what holds its heap and the maximum heap size.
pub(super) struct Measured<'a> {
    pub(super) model: &'a Model<'a>,
    heap: &'a HeapUse,
    pub(super) holders: &'a Holders,
    pub(super) max_bytes: Option<u64>,
    /// Whether `max_bytes` is only a low estimate.
    is_least: bool,
}

impl<'a> Measured<'a> {
    fn of(model: &'a Model<'a>) -> Option<Self> {
        let heap = model.heap?;
        let holders = heap.holders.as_ref().ok()?;
        let known = model.max_heap().map(|max| max.value);
        let least = holders.least_heap_bytes.filter(|_| heap.is_of_failure);
        Some(Self { model, heap, holders, max_bytes: known.or(least), is_least: known.is_none() })
    }

    fn fixed_bytes(&self) -> u64 {
        self.holders.largest.iter().filter(|holder| is_fixed(holder)).map(|holder| holder.bytes).sum()
    }

    /// Whether objects that the collector cannot free take `percent` percent of the heap that the cleaner leaves; `None` if
    /// the heap's size is unknown.
    fn fills(&self, percent: u64) -> Option<bool> {
        let fixed = self.holders.sizes.get("cleaner").copied().unwrap_or(0);
        let held = self.holders.live_bytes.saturating_sub(self.holders.soft_bytes).saturating_sub(fixed);
        self.max_bytes.map(|max| held >= max.saturating_sub(fixed) / 100 * percent)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.holders.free_bytes(self.max_bytes?))
    }

    /// States the free heap, or why it is unknown.
    fn space(&self) -> Explanation {
        let sentence = match self.free_bytes().map(human).zip(self.max_bytes.map(human)) {
            _ if self.holders.has_orphans => text!(
                "Part of the dump is missing, so objects without a referrer count as roots, and a larger holder may be absent.",
                "转储不完整，因此把没有引用者的对象当作根，且可能缺少更大的持有者。"
            ),
            _ if !self.heap.is_complete => text!(
                "Part of the dump is missing, so a larger holder may be absent.",
                "转储不完整，可能缺少更大的持有者。"
            ),
            Some((free, _)) if self.is_least => {
                text!(
                    "The objects' addresses suggest that {free} or more were free.",
                    "从对象的地址推断，至少有 {free} 空闲。"
                )
            }
            Some((free, max)) => text!("{free} of {max} were free.", "{max} 中有 {free} 空闲。"),
            None => text!(
                "The evidence lacks the heap's size: if -Xmx is far above {live}, the failed allocation is the cause.",
                "证据中没有堆的大小：若 -Xmx 远大于 {live}，则原因是那次失败的分配。",
                live = human(self.holders.live_bytes)
            ),
        };
        let waste = (self.holders.wasted_bytes > self.holders.live_bytes / LEAST_SHARE).then(|| {
            text!(
                "Another {size} were unusable, because large arrays leave the rest of their regions empty (as with G1's humongous objects).",
                "另有 {size} 无法使用，因为大数组所在区域的其余部分被闲置（如 G1 的巨型对象）。",
                size = human(self.holders.wasted_bytes)
            )
        });
        Explanation::says(sentence).and(waste.map(Explanation::says))
    }

    fn proof(&self, says: Text) -> Proof {
        Proof { file: self.heap.path.clone(), line: 0, says }
    }

    /// Reports the objects without a path from a GC root, if they took more than a quarter of the heap at the failure.
    fn unreached(&self) -> Option<Explanation> {
        let (bytes, max) = (self.holders.unreached_bytes, self.max_bytes?);
        if !self.heap.is_of_failure || !self.heap.is_complete || bytes <= max / 4 {
            return None;
        }
        let cause = text!(
            "{part} of {max} are reached by no root in the dump. They are garbage, or held by a reference that a dump omits, \
             such as that from a class to its ClassValue entries.",
            "{max} 中有 {part} 无法从转储中的任何根到达。它们或是垃圾，或由转储未记录的引用持有，例如类对其 ClassValue 条目的引用。",
            part = human(bytes),
            max = human(max)
        );
        let action = text!(
            "list the classes of these objects with jcmd PID GC.class_histogram while the heap is full, and look for a \
             ClassValue that keeps them",
            "在堆占满时用 jcmd PID GC.class_histogram 列出这些对象的类，并查找持有它们的 ClassValue"
        );
        Some(Explanation::new(cause, vec![Fix::new(action, false)]))
    }

    fn suspect(&self) -> Option<&'a Holder> {
        let Holders { largest, live_bytes, .. } = self.holders;
        // A buffer for which threads wait has reached its bound, so what grows is the queue in front of it.
        let unbounded = largest.iter().find(|holder| !is_fixed(holder) && holder.key() != "producer-buffer");
        if let Some(queue) = unbounded.filter(|holder| holder.waits_for_producer()) {
            return Some(queue);
        }
        let allocated =
            self.holders.failed_thread.as_ref().and_then(|thread| heap_allocation::row(self, thread));
        if let Some(first) =
            largest.first().filter(|first| allocated.is_some_and(|row| row.id == first.key()))
        {
            return Some(first);
        }
        let fixed = self.fixed_bytes();
        let rest = live_bytes.saturating_sub(fixed);
        let mut growing = largest.iter().filter(|holder| !is_fixed(holder));
        let first = growing.clone().next().filter(|first| first.bytes >= (rest / 4).max(fixed / 24));
        // Among holders of similar size, the one that the failed thread was enlarging comes first.
        let first = first.map(|first| {
            growing.find(|other| other.was_growing && other.bytes >= first.bytes / 2).unwrap_or(first)
        });
        // The missing part of a dump may contain larger holders.
        let all = if self.heap.is_complete { *live_bytes } else { self.heap.size_bytes };
        first.or(largest.first().filter(|first| first.bytes >= all / LEAST_SHARE))
    }

    /// Whether the failed allocation explains the failure better than any holder does.
    fn blames_allocation(&self, thread: &FailedThread) -> bool {
        let suspect = self.suspect();
        let Some((free, max)) = self.free_bytes().zip(self.max_bytes) else {
            return suspect.is_none_or(|holder| Cause::of(holder).id == "jvm-table") && self.heap.is_complete;
        };
        let suspect = suspect.filter(|holder| !is_fixed(holder));
        let held = suspect.map_or(0, |holder| holder.bytes);
        let much = (max.saturating_sub(self.fixed_bytes()) / 4).max(max / 8).max(RESERVE_BYTES);
        let row = heap_allocation::row(self, thread);
        let is_for_suspect = suspect.is_some_and(|holder| {
            // An array that doubles needs three times its size within one generation.
            let was_doubling = holder.was_growing && held >= free / 6;
            // The free heap may have had no place for another of the holder's arrays.
            let largest = holder.largest_object_bytes;
            let has_large_entries = largest >= free / 4
                && held / 2 >= largest
                && held >= free
                && thread.requested_bytes.is_none();
            was_doubling
                || has_large_entries
                || (row.is_some_and(|row| row.id == holder.key()) && held >= free / 2)
        });
        match thread.requested_bytes {
            Some(requested) if requested >= much.max(held) => true,
            // A small request fails only in a full heap. Another thread may have freed memory before the dump.
            Some(requested) if requested < free / 8 => false,
            _ => self.heap.is_complete && free >= much && !is_for_suspect,
        }
    }

    /// Adds the failed allocation as a candidate if its size is unknown, and an eighth of the heap was or may have been free.
    fn doubt(&self, found: Explanation, thread: &FailedThread) -> Explanation {
        let share = if self.is_least { 16 } else { 8 };
        let is_open = self.heap.is_complete
            && thread.requested_bytes.is_none()
            && self
                .max_bytes
                .is_none_or(|max| self.holders.free_bytes(max) >= (max / share).max(RESERVE_BYTES));
        let suspect = self.suspect().filter(|holder| is_open && !holder.was_growing);
        let Some((suspect, method)) = suspect.zip(thread.callers().next().map(short_step)) else {
            return found;
        };
        let cause = text!(
            "Another candidate is one large allocation in {method}, whose size the dump does not show.",
            "另一个候选原因是 {method} 中的某一次大分配，转储中没有它的大小。"
        );
        let mut found = found.and(Some(Explanation::says(cause)));
        if may_be_constant(suspect) {
            add_alternative(&mut found, suspect, &heap_allocation::check_size(&method));
        }
        found
    }

    fn by_allocation(&self, thread: &FailedThread) -> Explanation {
        let cause = text!(
            "Only {live} were in use at the failure, so one allocation was too large.",
            "故障时只用了 {live}，说明是某一次分配过大。",
            live = human(self.holders.live_bytes)
        );
        let row = heap_allocation::row(self, thread);
        let candidate = self.suspect().filter(|holder| {
            !is_fixed(holder)
                && row.is_none_or(|row| row.id != holder.key())
                && self.max_bytes.is_some_and(|max| holder.bytes >= max / 4)
        });
        let candidate = candidate.map(|holder| {
            let holds = describe(holder, self.holders.live_bytes);
            let mut fixes = sizing::of(self, Cause::of(holder), Some(holder)).remedies;
            fixes.truncate(1);
            let condition = text!("only if the candidate keeps growing:", "仅当候选持有者持续增长时：");
            fixes.iter_mut().for_each(|fix| fix.action = Text::join([&condition, &fix.action], " ", ""));
            let caveat = text!("The largest holder is only a candidate:", "最大的持有者只是候选原因：");
            Explanation::new(Text::join([&caveat, &holds], " ", ""), fixes)
        });
        Explanation::says(cause).and(Some(heap_allocation::too_large(self, thread))).and(candidate)
    }

    fn by_holder(&self) -> Explanation {
        let Holders { largest, live_bytes, configuration, .. } = self.holders;
        let Some(first) = self.suspect() else {
            if !self.heap.is_complete {
                return Explanation::new(
                    text!("The dump shows no holder.", "转储中看不出持有者。"),
                    vec![fixes::inspect_heap()],
                );
            }
            let cause = text!(
                "No holder has a tenth of the {live} of live objects, so the heap is too small for the whole.",
                "存活对象共 {live}，没有哪个持有者占到十分之一，说明堆整体偏小。",
                live = human(*live_bytes)
            );
            return Explanation::new(
                cause,
                vec![Fix::new(text!("raise -Xmx", "提高 -Xmx"), true).moves(HEAP, To::Higher)],
            );
        };
        if first.is_lost() {
            let cause = text!(
                "The dump does not show what holds {size} of its objects.",
                "转储看不出是谁持有其中 {size} 的对象。",
                size = human(first.bytes)
            );
            let fix = text!(
                "get a complete heap dump: give -XX:HeapDumpPath enough space, and the JVM enough time before it is killed",
                "获取完整的堆转储：为 -XX:HeapDumpPath 留足空间，并在终止 JVM 之前留足时间"
            );
            return Explanation::new(cause, vec![Fix::new(fix, false)])
                .and(first.sources.as_ref().map(sources).map(Explanation::says));
        }
        let owner = first
            .owner
            .as_ref()
            .map(named)
            .map(|name| text!("It belongs to the {name}.", "它属于{name}。"; name));
        let release = configuration
            .release
            .as_ref()
            .filter(|_| first.path.iter().flat_map(|step| step.split(' ')).any(is_kafka));
        let release =
            release.map(|release| text!("Kafka's release is {release}.", "Kafka 版本为 {release}。"));
        let mut found = Explanation::says(describe(first, *live_bytes))
            .and(owner.map(Explanation::says))
            .and(waiting(first).map(Explanation::says))
            .and(Some(sizing::of(self, Cause::of(first), Some(first))))
            .and(heap_allocation::filler(self, first))
            .and(
                first
                    .sources
                    .as_ref()
                    .filter(|all| all.examined > 1 || first.owner.is_none())
                    .map(sources)
                    .map(Explanation::says),
            )
            .and(release.map(Explanation::says));
        let others = largest
            .iter()
            .take(3)
            .filter(|other| !std::ptr::eq(*other, first) && other.bytes >= first.bytes / 2);
        for other in others.clone() {
            let (field, share) = (short_step(&other.field), percent(other.bytes, *live_bytes));
            // A further holder contributes only its best fix, and only if it is in the table of known holders.
            let mut fixes = sizing::of(self, Cause::of(other), Some(other)).remedies;
            fixes.truncate(usize::from(other.known.is_some() && !first.waits_for_producer()));
            found = found.and(Some(Explanation::new(
                text!("{field} holds another {share} %.", "{field} 另占 {share} %。"),
                fixes,
            )));
        }
        if let Some(rival) =
            others.clone().find(|other| may_be_constant(first) && !is_fixed(other) && !other.is_lost())
            && let Some(fix) = sizing::of(self, Cause::of(rival), Some(rival)).remedies.first()
        {
            add_alternative(&mut found, first, fix);
            found = found.and(Some(Explanation::says(text!(
                "Each is only a candidate: weir doctor --compare with an earlier dump shows which one grows.",
                "它们都只是候选原因：用 weir doctor --compare 与更早的转储比较，即可看出哪个在增长。"
            ))));
        }
        for holder in [first].into_iter().chain(others) {
            let (path, bytes) = (path(holder), exact(holder.bytes));
            found.evidence.push(self.proof(text!("{path}: {bytes} bytes", "{path}：{bytes} 字节")));
        }
        let fixed = if is_fixed(first) { 0 } else { self.fixed_bytes() };
        if first.bytes >= live_bytes.saturating_sub(fixed) / 3 {
            return found;
        }
        let caveat = text!(
            "Unconfirmed: no holder dominates, so the heap may just be too small. A candidate:",
            "未经证实：没有哪个持有者占主导，也可能只是堆偏小。候选原因："
        );
        Explanation::says(caveat).and(Some(found))
    }
}

/// Cites the heap dump as evidence that the heap ran out, if the JVM wrote it on an OutOfMemoryError that was not about
/// Metaspace.
pub(super) fn failure(model: &Model<'_>) -> Option<Proof> {
    let heap = model.heap.filter(|heap| heap.is_of_failure && !is_of_metaspace(model))?;
    let says =
        text!("the JVM wrote this dump on an OutOfMemoryError", "该转储由 JVM 在 OutOfMemoryError 时写出");
    Some(Proof { file: heap.path.clone(), line: 0, says })
}

/// Whether the heap dump was written because Metaspace ran out, rather than the heap. The JVM writes a dump in both cases.
pub(super) fn is_of_metaspace(model: &Model<'_>) -> bool {
    Measured::of(model).is_some_and(|found| {
        let top = found.holders.failed_thread.as_ref().and_then(|thread| thread.stack.first());
        top.is_some_and(|method| method.contains(".defineClass")) && found.fills(75) == Some(false)
    })
}

/// Says where the allocation that a dump records failed.
pub(super) fn failed_in(model: &Model<'_>) -> Option<Text> {
    let thread = Measured::of(model)?.holders.failed_thread.as_ref()?;
    let method = short_step(thread.callers().next().or(thread.stack.first().map(String::as_str))?);
    let name = thread
        .name
        .as_ref()
        .map_or(Text::verbatim(""), |name| text!(" (thread \"{name}\")", "（线程 \"{name}\"）"));
    Some(match thread.requested_bytes.map(human) {
        Some(size) => {
            text!("an allocation of {size} failed in {method}{name}", "{method} 中 {size} 的分配失败{name}"; name)
        }
        None => text!("an allocation failed in {method}{name}", "{method} 中的分配失败{name}"; name),
    })
}

/// Explains a heap failure by a dump. A dump from another time explains the `logged` failure only if its heap is filling up.
pub(super) fn explain(model: &Model<'_>, logged: Option<&OutOfMemory>) -> Option<Explanation> {
    let found = Measured::of(model)?;
    let Some(thread) = &found.holders.failed_thread else {
        let is_explained =
            logged.is_some_and(|failure| response(model, failure) == Some(Response::WrongProtocol));
        let caveat = text!("The dump was not written at the failure.", "该转储不是在故障时写出的。");
        return found
            .fills(if is_explained { 90 } else { 50 })?
            .then(|| found.by_holder().and(Some(Explanation::says(caveat))).and(Some(found.space())));
    };
    let explanation = match (heap_allocation::foreign(&found, thread), found.unreached()) {
        (Some(foreign), _) => foreign,
        (None, unreached @ Some(_)) if found.fills(25) == Some(false) => return unreached,
        (None, unreached @ Some(_)) => return Some(found.by_holder().and(unreached)),
        (None, None) if found.blames_allocation(thread) => found.by_allocation(thread),
        // A dump that has lost the holder says no more than a stack trace, so the rules for logs decide.
        (None, None)
            if logged.is_some_and(|failure| !failure.stack.is_empty())
                && found.suspect().is_some_and(|holder| holder.is_lost() && holder.sources.is_none()) =>
        {
            return None;
        }
        (None, None) => found.doubt(found.by_holder(), thread),
    };
    Some(explanation.and(Some(found.space())))
}

/// Says why the graph of the heap dump could not be built.
pub(super) fn without_holder(model: &Model<'_>) -> Option<Explanation> {
    let why = model.heap?.holders.as_ref().err()?;
    Some(Explanation::says(text!("The doctor {why}.", "{why}。"; why)))
}

/// Reports a dump of a heap that has not run out yet, but is nearly full.
pub(super) fn nearly_full(model: &Model<'_>) -> Option<Draft> {
    let found = Measured::of(model).filter(|found| found.fills(75) == Some(true))?;
    let Explanation { cause, remedies, evidence } = found.by_holder().and(Some(found.space()));
    let (live, max) = (human(found.holders.live_bytes), human(found.max_bytes?));
    let title = text!(
        "The heap is nearly full: {live} of {max} are live",
        "堆已接近占满：存活对象 {live}，上限 {max}"
    );
    let evidence = [found.proof(text!("live objects: {live}", "存活对象：{live}"))]
        .into_iter()
        .chain(evidence)
        .collect();
    Some(Draft { id: "heap-retained", severity: Severity::Warning, title, cause, evidence, remedies })
}
