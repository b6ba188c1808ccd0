//! Words the cause of a heap failure that a dump shows, and attaches its fixes. [`crate::causes::heap`] decides that cause.

use super::{Finding, Fix, Model, Proof, Severity, Text, exact, fixes, heap_allocation, human, text};
use crate::catalog::is_kafka;
use crate::causes::describe::{describe, facts, path, sources};
use crate::causes::heap::{LEAST_SHARE, Measured, RESERVE_BYTES, is_fixed, may_be_constant};
use crate::causes::response::{Response, response};
use crate::evidence::OutOfMemory;
use crate::fixes::explanation::Explanation;
use crate::fixes::{HEAP, To, sizing};
use crate::format::percent;
use crate::graph::{FailedThread, Holder, Holders, short_step};

/// Extends fix 1, which is for `holder`, with the fix that applies if that holder is innocent.
fn add_alternative(found: &mut Explanation, holder: &Holder, other: &Fix) {
    let Some(fix) = found.remedies.first_mut() else { return };
    let field = short_step(holder.application_field.as_ref().unwrap_or(&holder.field));
    let (action, other) = (&fix.action, &other.action);
    fix.action = text!("{action}; if {field} does not grow, {other}", "{action}；若 {field} 并未增长，则{other}"; action, other);
}

impl<'a> Measured<'a> {
    /// Cites the free heap, and says what limits the dump's proof.
    fn space(&self) -> Explanation {
        let free = self.free_bytes().map(human).zip(self.max_bytes.map(human));
        let doubt = match &free {
            _ if self.holders.has_orphans => Some(text!(
                "Part of the dump is missing, so objects without a referrer count as roots, and a larger holder may be absent.",
                "转储不完整，因此把没有引用者的对象当作根，且可能缺少更大的持有者。"
            )),
            _ if !self.heap.is_complete => Some(text!(
                "Part of the dump is missing, so a larger holder may be absent.",
                "转储不完整，可能缺少更大的持有者。"
            )),
            Some(_) => None,
            None => Some(text!(
                "The evidence lacks the heap's size: if -Xmx is far above {live}, the failed allocation is the cause.",
                "证据中没有堆的大小：若 -Xmx 远大于 {live}，则原因是那次失败的分配。",
                live = human(self.holders.live_bytes)
            )),
        };
        let free = free.filter(|_| doubt.is_none()).map(|(free, max)| match self.is_least {
            true => text!(
                "the objects' addresses suggest that {free} or more were free",
                "从对象的地址推断，至少有 {free} 空闲"
            ),
            false => text!("{free} of {max} were free", "{max} 中有 {free} 空闲"),
        });
        let waste = (self.holders.wasted_bytes > self.holders.live_bytes / LEAST_SHARE).then(|| {
            text!(
                "Another {size} were unusable, because large arrays leave the rest of their regions empty (as with G1's humongous objects).",
                "另有 {size} 无法使用，因为大数组所在区域的其余部分被闲置（如 G1 的巨型对象）。",
                size = human(self.holders.wasted_bytes)
            )
        });
        let sentences = Text::join(doubt.iter().chain(&waste), " ", "");
        Explanation {
            evidence: Vec::from_iter(free.map(|free| self.proof(free))),
            ..Explanation::says(sentences)
        }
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
        found.remedies.iter_mut().for_each(|fix| fix.prediction = None);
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
        let row = self.allocated_for(thread);
        let candidate = self.suspect().filter(|holder| {
            !is_fixed(holder)
                && row.is_none_or(|row| row.id != holder.key())
                && self.max_bytes.is_some_and(|max| holder.bytes >= max / 4)
        });
        let candidate = candidate.map(|holder| {
            let holds = describe(holder, self.holders.live_bytes);
            let mut fixes = sizing::of(self, holder.row(), Some(holder)).remedies;
            fixes.truncate(1);
            let condition = text!("only if the candidate keeps growing:", "仅当候选持有者持续增长时：");
            fixes.iter_mut().for_each(|fix| fix.action = Text::join([&condition, &fix.action], " ", ""));
            let caveat = text!("The largest holder is only a candidate:", "最大的持有者只是候选原因：");
            Explanation::new(text!("{caveat} {holds}.", "{caveat}{holds}。"; caveat, holds), fixes)
        });
        Explanation::says(cause).and(Some(heap_allocation::too_large(self, thread))).and(candidate)
    }

    /// Explains a heap in which no field stands out, or whose holder is in the missing part of the dump.
    fn without_suspect(&self) -> Explanation {
        if let Some(lost) = self.suspect() {
            let cause = text!(
                "The dump does not show what holds {size} of its objects.",
                "转储看不出是谁持有其中 {size} 的对象。",
                size = human(lost.bytes)
            );
            return Explanation::new(cause, vec![fixes::complete_dump()])
                .and(lost.sources.as_ref().map(sources).map(Explanation::says));
        }
        if !self.heap.is_complete {
            return Explanation::new(
                text!("The dump ends before it shows a holder.", "转储在显示出持有者之前就结束了。"),
                vec![fixes::complete_dump()],
            );
        }
        let cause = text!(
            "No holder has a tenth of the {live} of live objects, so the heap is too small for the whole.",
            "存活对象共 {live}，没有哪个持有者占到十分之一，说明堆整体偏小。",
            live = human(self.holders.live_bytes)
        );
        Explanation::new(
            cause,
            vec![Fix::new(text!("raise -Xmx", "提高 -Xmx"), true).moves(HEAP, To::Higher)],
        )
    }

    /// The suspect, unless the dump has lost its field.
    fn holder(&self) -> Option<&'a Holder> {
        self.suspect().filter(|holder| !holder.is_lost())
    }

    fn by_holder(&self) -> Explanation {
        let Holders { largest, live_bytes, configuration, failed_thread, .. } = self.holders;
        let Some(first) = self.suspect().filter(|first| !first.is_lost()) else {
            return self.without_suspect();
        };
        let sample = first.sources.as_ref().filter(|all| all.examined > 1 || first.owner.is_none());
        let mut found = facts(first, failed_thread.as_ref())
            .into_iter()
            .fold(sizing::of(self, first.row(), Some(first)), |all, fact| {
                all.and(Some(Explanation::says(fact)))
            })
            .and(heap_allocation::filler(self, first));
        let release = configuration
            .release
            .as_ref()
            .filter(|_| first.path.iter().flat_map(|step| step.split(' ')).any(is_kafka));
        let release = release.map(|release| text!("Kafka's release is {release}", "Kafka 版本为 {release}"));
        found.evidence.extend(sample.map(sources).into_iter().chain(release).map(|says| self.proof(says)));
        let others = largest
            .iter()
            .take(3)
            .filter(|other| !std::ptr::eq(*other, first) && other.bytes >= first.bytes / 2);
        for other in others.clone() {
            let (field, share) = (short_step(&other.field), percent(other.bytes, *live_bytes));
            // A further holder contributes only its best fix, and only if it is in the table of known holders.
            let mut fixes = sizing::of(self, other.row(), Some(other)).remedies;
            let is_in_first = other.row().passes_records && first.row().passes_records;
            fixes.truncate(usize::from(
                other.known.and(other.fitting_row()).is_some() && !first.waits_for_producer() && !is_in_first,
            ));
            found = found.and(Some(Explanation::new(
                text!("{field} holds another {share} %.", "{field} 另占 {share} %。"),
                fixes,
            )));
        }
        if let Some(rival) =
            others.clone().find(|other| may_be_constant(first) && !is_fixed(other) && !other.is_lost())
            && let Some(fix) = sizing::of(self, rival.row(), Some(rival)).remedies.first()
        {
            add_alternative(&mut found, first, fix);
            found = found.and(Some(Explanation::says(text!(
                "Each is only a candidate: weir doctor --compare with an earlier dump shows which one grows.",
                "它们都只是候选原因：用 weir doctor --compare 与更早的转储比较，即可看出哪个在增长。"
            ))));
        }
        for holder in [first].into_iter().chain(others) {
            let (path, bytes) = (path(holder).join(" → "), exact(holder.bytes));
            found.evidence.push(self.proof(text!("{path}: {bytes} bytes", "{path}：{bytes} 字节")));
        }
        let fixed = if is_fixed(first) { 0 } else { self.fixed_bytes() };
        if self.missing_bytes() > first.bytes {
            let caveat = text!(
                "Unconfirmed: the dump ends too early, and its missing part may have a larger holder. A candidate:",
                "未经证实：转储过早结束，缺失的部分可能有更大的持有者。候选原因："
            );
            return Explanation::new(caveat, vec![fixes::complete_dump()]).and(Some(found));
        }
        // The variables of one operation may appear as several holders.
        let is_same = |other: &&Holder| {
            first.operation().zip(other.operation()).is_some_and(|(one, other)| one.method == other.method)
        };
        let held_bytes =
            largest.iter().filter(is_same).map(|other| other.bytes).sum::<u64>().max(first.bytes);
        if held_bytes >= live_bytes.saturating_sub(fixed) / 3 {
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

/// Explains a heap failure by a dump, and returns the holder if one is the cause. A dump from another time explains the
/// `logged` failure only if its heap is filling up.
pub(super) fn explain<'a>(
    model: &'a Model<'a>,
    logged: Option<&OutOfMemory>,
) -> Option<(Explanation, Option<&'a Holder>)> {
    let found = Measured::of(model)?;
    let Some(thread) = &found.holders.failed_thread else {
        let is_explained =
            logged.is_some_and(|failure| response(model, failure) == Some(Response::WrongProtocol));
        let caveat = text!("The dump was not written at the failure.", "该转储不是在故障时写出的。");
        return found.fills(if is_explained { 90 } else { 50 })?.then(|| {
            (found.by_holder().and(Some(Explanation::says(caveat))).and(Some(found.space())), found.holder())
        });
    };
    let (explanation, holder) = match (heap_allocation::foreign(&found, thread), found.unreached()) {
        (Some(foreign), _) => (foreign, None),
        (None, Some(unreached)) if found.fills(25) == Some(false) => return Some((unreached, None)),
        (None, unreached @ Some(_)) => return Some((found.by_holder().and(unreached), found.holder())),
        (None, None) if found.blames_allocation(thread) => (found.by_allocation(thread), None),
        // A dump that has lost the holder says no more than a stack trace, so the rules for logs decide.
        (None, None)
            if logged.is_some_and(|failure| !failure.stack.is_empty())
                && found.suspect().is_some_and(|holder| holder.is_lost() && holder.sources.is_none()) =>
        {
            return None;
        }
        (None, None) => (found.doubt(found.by_holder(), thread), found.holder()),
    };
    Some((explanation.and(Some(found.space())), holder))
}

/// Says why the graph of the heap dump could not be built.
pub(super) fn without_holder(model: &Model<'_>) -> Option<Explanation> {
    let why = model.heap?.holders.as_ref().err()?;
    Some(Explanation::says(text!("The doctor {why}.", "{why}。"; why)))
}

/// Reports a dump of a heap that has not run out yet, but is nearly full.
pub(super) fn nearly_full<'a>(model: &'a Model<'a>) -> Option<(Finding, Option<&'a Holder>)> {
    let found = Measured::of(model).filter(|found| found.fills(75) == Some(true))?;
    let Explanation { cause, remedies, evidence } = found.by_holder().and(Some(found.space()));
    let (live, max) = (human(found.holders.live_bytes), human(found.max_bytes?));
    let title = text!(
        "The heap is nearly full: {live} of {max} are live",
        "堆已接近占满：存活对象 {live}，上限 {max}"
    );
    let title = found
        .holder()
        .map(|holder| describe(holder, found.holders.live_bytes))
        .map_or(title.clone(), |holder| text!("{title}, and {holder}", "{title}；{holder}"; title, holder));
    let evidence = [found.proof(text!("live objects: {live}", "存活对象：{live}"))]
        .into_iter()
        .chain(evidence)
        .collect();
    Some((
        Finding { id: "heap-retained", severity: Severity::Warning, title, cause, evidence, remedies },
        found.holder(),
    ))
}
