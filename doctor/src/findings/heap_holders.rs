//! Explains a full heap by the holders that a dump shows. These are measured, so they outrank every other explanation.

use super::explanation::Explanation;
use super::model::Model;
use super::owner::is_tiered_plugin;
use super::{Finding, Proof, Remedy, Severity, Text, exact, fixes, human, known_owner, text};
use crate::graph::{HeapUse, Holder, Holders, short_step};
use crate::heap::naming::is_jdk;
use crate::known_holders::{KnownHolder, is_kafka};
use crate::pattern::pattern;
use crate::report::holders::{describe, percent, sources};

/// A holder is not reported as the cause of a full heap if it has less than a tenth of the live bytes.
const LEAST_SHARE: u64 = 10;
const MIB: u64 = 1 << 20;
/// A heap holder may be internal to a library if at least this many fields at the end of its reference path belong to the
/// same root Java package.
const LIBRARY_STEPS: usize = 3;

/// The heap dump that is most relevant to the failure, with what holds its heap and the maximum heap size.
struct Measured<'a> {
    heap: &'a HeapUse,
    holders: &'a Holders,
    max_bytes: Option<u64>,
}

impl<'a> Measured<'a> {
    fn of(model: &Model<'a>) -> Option<Self> {
        let heap = model.heap?;
        let holders = heap.holders.as_ref().ok()?;
        Some(Self { heap, holders, max_bytes: model.sizes.heap.or(holders.max_heap_bytes) })
    }

    /// Whether the live objects take at least `percent` percent of the heap; `None` if its size is unknown.
    fn fills(&self, percent: u64) -> Option<bool> {
        self.max_bytes.map(|max| self.holders.live_bytes >= max / 100 * percent)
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
        Some(Explanation::new(cause, vec![Remedy::new(action, false)]))
    }

    fn explain(&self, model: &Model<'_>) -> Explanation {
        let Holders { largest, live_bytes, .. } = self.holders;
        // In an incomplete dump, a holder's share is measured against the whole dump's size, because the missing part may
        // contain larger holders or the only references to other objects.
        let least =
            if self.heap.is_complete { live_bytes / LEAST_SHARE } else { self.heap.size_bytes / LEAST_SHARE };
        let Some(first) = largest.first().filter(|first| first.bytes >= least) else {
            if !self.heap.is_complete {
                let cause = text!(
                    "Part of the dump is missing, and the rest shows no holder.",
                    "转储不完整，其余部分看不出持有者。"
                );
                return Explanation::new(cause, vec![fixes::inspect_heap()]);
            }
            let cause = text!(
                "No holder has a tenth of the {live} of live objects, so the heap is too small for the whole.",
                "存活对象共 {live}，没有哪个持有者占到十分之一，说明堆整体偏小。",
                live = human(*live_bytes)
            );
            return Explanation::new(cause, vec![Remedy::new(text!("raise -Xmx", "提高 -Xmx"), true)]);
        };
        let main: Vec<_> = largest.iter().take(3).filter(|holder| holder.bytes >= first.bytes / 2).collect();
        let mut sentences =
            vec![describe(first, *live_bytes), self.fill(model, Some(first), KnownHolder::of(first).cause)];
        sentences.extend(first.sources.as_ref().map(sources));
        sentences.extend(main.iter().skip(1).map(|holder| {
            let (field, share) = (short_step(&holder.field), percent(holder.bytes, *live_bytes));
            text!("{field} holds another {share} %.", "{field} 另占 {share} %。")
        }));
        let mut found = Explanation::new(Text::join(&sentences, " ", ""), Vec::new());
        if first.known.is_none() {
            let plugin = || is_tiered_plugin(&first.field).then(|| vec![fixes::shrink_plugin()]);
            found
                .remedies
                .extend(known_owner::by_field(model, &first.field).or_else(plugin).unwrap_or_default());
        }
        for (rank, holder) in main.into_iter().enumerate() {
            // Each holder after the largest contributes only its best fix, and only if it is in the table of known holders.
            let count = if rank == 0 { usize::MAX } else { usize::from(holder.known.is_some()) };
            for (place, (fix, needs_restart)) in KnownHolder::of(holder).fixes.iter().take(count).enumerate()
            {
                let action = self.fill(model, Some(holder), *fix);
                let action = match library_fix(holder).filter(|_| place == 0) {
                    Some(library) => {
                        text!("{library}; otherwise {action}", "{library}；否则{action}"; library, action)
                    }
                    None => action,
                };
                found.remedies.push(Remedy::new(action, *needs_restart));
            }
            let path: Vec<_> = holder.path.iter().map(|step| short_step(step)).collect();
            let (path, bytes) = (path.join(" → "), exact(holder.bytes));
            found.evidence.push(self.proof(text!("{path}: {bytes} bytes", "{path}：{bytes} 字节")));
        }
        found
    }

    /// Fills in the placeholders of a text from the table of known holders.
    fn fill(&self, model: &Model<'_>, holder: Option<&Holder>, words: [&str; 2]) -> Text {
        let heap = self.max_bytes.unwrap_or(self.holders.live_bytes);
        let part = |parts: u64| (heap / parts / MIB).max(1) * MIB;
        // Kafka refuses a `queued.max.request.bytes` below the maximum size of one request, and may exceed that limit by one
        // request.
        let requests = match model.facts.setting("socket.request.max.bytes") {
            request if request <= heap / 2 => format!("queued.max.request.bytes={request}"),
            _ => format!("queued.max.request.bytes={0} and socket.request.max.bytes={0}", part(4)),
        };
        let field =
            holder.map(|holder| short_step(holder.application_field.as_ref().unwrap_or(&holder.field)));
        let each = holder.and_then(|holder| holder.bytes.checked_div(holder.entries.as_ref()?.1));
        let [en, zh] = words.map(|text| {
            text.replace("{requests}", &requests)
                .replace("{eighth}", &part(8).to_string())
                .replace("{fetch}", &part(24).min(16 * MIB).to_string())
                .replace("{fewer}", &(heap / 8 / each.unwrap_or(MIB).max(1)).max(1).to_string())
                .replace("{field}", field.as_deref().unwrap_or_default())
        });
        Text { en, zh }
    }
}

/// The part of a field's package that names its project, such as `org.h2` or `reactor`. `None` in the default package.
fn package_root(field: &str) -> Option<&str> {
    let package = field.rsplitn(3, '.').nth(2)?;
    let root = pattern!(r"^(?:(?:org\.apache|(?:com|io)\.github|com|org|net|dev|[a-z]{2})\.)?[^.]+");
    root.find(package).map(|root| root.as_str())
}

/// Returns the advice for an unrecognized holder of heap memory that lies deep inside one library, which the user may be
/// unable to change. The advice is worded conditionally, because a dump does not show which packages are the user's own.
fn library_fix(holder: &Holder) -> Option<Text> {
    let is_other = |step: &str| !step.contains(' ') && !is_jdk(step) && !is_kafka(step);
    if KnownHolder::of(holder).id != "unknown" || !is_other(&holder.field) {
        return None;
    }
    let root = package_root(&holder.field)?;
    let mut steps = holder.path.iter().rev();
    if steps.clone().take_while(|step| package_root(step) == Some(root)).count() < LIBRARY_STEPS {
        return None;
    }
    let user = steps.find(|step| is_other(step) && package_root(step) != Some(root));
    Some(match user.map(|step| short_step(step)) {
        Some(field) => text!(
            "if {root} is a library, limit the data that it keeps for {field}",
            "若 {root} 是第三方库，限制它为 {field} 保留的数据量"
        ),
        None => text!(
            "if {root} is a library, limit the data that the application keeps in it",
            "若 {root} 是第三方库，限制应用存放在其中的数据量"
        ),
    })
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
fn is_of_metaspace(model: &Model<'_>) -> bool {
    Measured::of(model).is_some_and(|found| found.holders.is_loading_class && found.fills(75) == Some(false))
}

/// The method that was running when the failure recorded in the heap dump occurred.
pub(super) fn failed_in(model: &Model<'_>) -> Option<String> {
    Measured::of(model)?.holders.failed_in.as_deref().map(short_step)
}

/// Explains a heap failure by the holders in a dump of the full heap. A dump from after a restart, or of a single huge
/// allocation, shows only unrelated holders.
pub(super) fn explain(model: &Model<'_>) -> Option<Explanation> {
    let found = Measured::of(model)?;
    // An array that doubles needs three times its size within one GC generation, so growing it can fail even in a mostly
    // empty heap.
    let is_growing =
        found.holders.largest.first().is_some_and(|first| {
            first.known.is_none() && percent(first.bytes, found.holders.live_bytes) >= 70
        });
    // If the heap is half empty and the failing method is known to allocate one large buffer, that buffer explains the
    // failure better than the live objects do.
    let is_one_buffer = failed_in(model).is_some_and(|method| KnownHolder::allocated_in(&method).is_some())
        && found.fills(50) == Some(false);
    let is_full = match found.heap.is_of_failure {
        true if is_one_buffer => false,
        true => !found.heap.is_complete || found.fills(if is_growing { 15 } else { 25 }) != Some(false),
        false => found.fills(50) == Some(true),
    };
    is_full.then(|| found.explain(model).and(found.unreached()))
}

/// Explains why the heap dump of a failure reveals no holder of the memory.
pub(super) fn without_holder(model: &Model<'_>) -> Option<Explanation> {
    if let Err(why) = &model.heap?.holders {
        let cause = text!("The doctor {why}.", "{why}。"; why);
        return Some(Explanation::new(cause, Vec::new()));
    }
    let found = Measured::of(model).filter(|found| found.heap.is_of_failure)?;
    if let Some(unreached) = found.unreached() {
        return Some(unreached);
    }
    let (live, max) = (human(found.holders.live_bytes), human(found.max_bytes?));
    let cause = text!(
        "Only {live} of {max} were in use at the failure, so one allocation was too large.",
        "故障时 {max} 中只用了 {live}，说明是某一次分配过大。"
    );
    if let Some(row) = failed_in(model).and_then(|method| KnownHolder::allocated_in(&method)) {
        let fixes =
            row.fixes.iter().map(|(fix, restart)| Remedy::new(found.fill(model, None, *fix), *restart));
        let known = Explanation::new(found.fill(model, None, row.cause), fixes.collect());
        return Some(Explanation::new(cause, Vec::new()).and(Some(known)));
    }
    let check = failed_in(model).map(|method| {
        let action = text!(
            "check the size that {method} allocates; if it is right, raise -Xmx",
            "检查 {method} 申请的大小；若无误，则提高 -Xmx"
        );
        Remedy::new(action, true)
    });
    Some(Explanation::new(cause, vec![check.unwrap_or_else(fixes::inspect_heap)]))
}

/// Reports a dump of a heap that has not run out yet, but is nearly full.
pub(super) fn nearly_full(model: &Model<'_>) -> Option<Finding> {
    let found = Measured::of(model).filter(|found| found.fills(75) == Some(true))?;
    let Explanation { cause, remedies, evidence } = found.explain(model);
    let (live, max) = (human(found.holders.live_bytes), human(found.max_bytes?));
    let title = text!(
        "The heap is nearly full: {live} of {max} are live",
        "堆已接近占满：存活对象 {live}，上限 {max}"
    );
    let evidence = [found.proof(text!("live objects: {live}", "存活对象：{live}"))]
        .into_iter()
        .chain(evidence)
        .collect();
    Some(Finding { id: "heap-retained", severity: Severity::Warning, title, cause, evidence, remedies })
}

/// Builds the finding for a heap dump that was written because metaspace ran out, although the heap had space.
pub(super) fn metaspace(model: &Model<'_>) -> Option<Finding> {
    let found = Measured::of(model).filter(|_| is_of_metaspace(model))?;
    let action = text!(
        "look for a class loader leak, or raise -XX:MaxMetaspaceSize",
        "查找类加载器泄漏，或提高 -XX:MaxMetaspaceSize"
    );
    Some(Finding {
        id: "metaspace-exhausted",
        severity: Severity::Critical,
        title: text!("Metaspace is exhausted", "Metaspace 耗尽"),
        cause: text!(
            "The JVM wrote the dump when it could not define a class, and the heap was not full.",
            "JVM 在无法定义类时写出了该转储，而堆并未占满。"
        ),
        evidence: vec![
            found.proof(text!("OutOfMemoryError in defineClass", "defineClass 中的 OutOfMemoryError")),
        ],
        remedies: vec![Remedy::new(action, true)],
    })
}
