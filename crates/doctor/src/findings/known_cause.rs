//! Finds a row of the table of causes without a holder: by the number of its objects, by a stack, or by its words.

use super::{Finding, Fix, Proof, Severity, exact, human, text};
use crate::catalog::condition::Condition;
use crate::catalog::{Area, CAUSES, Cause, Gauge, Population, RECORD_BYTES, counted_as};
use crate::evidence::{ClassRow, MemoryKind, OutOfMemory, Sign};
use crate::fixes::explanation::{Explanation, Share, weigh};
use crate::fixes::sizing::{self, Budget, text_of};
use crate::fixes::{DUMP, HEAP, To};
use crate::model::owner::is_broker;
use crate::model::{Model, Sizes, usable};
use crate::pattern::pattern;

/// Before anything has failed, a known owner's objects get a warning only if they retain at least this much.
const WARNING_BYTES: u64 = 256 << 20;
/// A known owner of native memory is assumed to need at least the container's size divided by this number.
const MIN_ROOM_SHARE: u64 = 32;
/// The number of buffers that an owner is assumed to hold if the evidence gives no higher one.
const ASSUMED_BUFFERS: u64 = 16;
const STRING_ARRAYS: u64 = 100_000;

/// Whether a known owner can explain this memory area.
fn applies(model: &Model<'_>, owner: &Cause, area: Area) -> bool {
    let are_closed = || {
        let mut holders = model.holders().into_iter().flat_map(|holders| &holders.largest);
        owner.conditions.contains(&Condition::OpenClients)
            && holders.any(|it| it.meets(&Condition::ClosedClients))
    };
    owner.areas.contains(&area) && !(owner.is_client && model.is_broker()) && !are_closed()
}

/// Attributes a memory failure to a known component, if it has enough objects to account for a noticeable part of `size`
/// bytes.
pub(super) fn by_count(model: &Model<'_>, area: Area, size: Option<u64>) -> Option<Explanation> {
    // In native memory, an owner's objects must account for half of `size` instead of a tenth, because native memory has no
    // limit against which to judge a smaller share.
    let least = size.unwrap_or(0) / if area == Area::Native { 2 } else { 10 };
    let mut all = counted(model, area, size.unwrap_or(u64::MAX));
    all.retain(|(bytes, ..)| *bytes >= least);
    if area == Area::Native && model.holders().is_none() && all.len() > 1 {
        // A histogram also counts closed objects that await collection, so the most general cause comes first.
        let all = all.into_iter().rev().map(|(.., found)| found);
        return all.reduce(|first, next| first.and(Some(next))).map(Explanation::unconfirmed);
    }
    let (bytes, .., found) = largest(all)?;
    Some(weigh_in(model, area, found, Share::AtMost(bytes)))
}

pub(super) fn of_stack(area: Area, failure: &OutOfMemory) -> Option<&'static Cause> {
    Cause::of_code(area, failure.stack.iter().chain(&failure.threads).map(String::as_str))
        .filter(|row| !row.is_of_broker() || is_broker(failure))
}

/// Attributes a failure to the known owner of memory whose code was allocating when it occurred. Other code may still have
/// used up the memory.
pub(super) fn by_stack(model: &Model<'_>, area: Area, failure: &OutOfMemory) -> Option<Explanation> {
    let owner = of_stack(area, failure)?;
    let found = explain(model, owner, area, None);
    let share = buffers(model, owner, area);
    Some(if area == Area::Threads { found.unconfirmed() } else { weigh_in(model, area, found, share) })
}

fn weigh_in(model: &Model<'_>, area: Area, found: Explanation, share: Share) -> Explanation {
    match area {
        Area::Heap => weigh(model, MemoryKind::Heap, found, share),
        Area::Direct => weigh(model, MemoryKind::Direct, found, share),
        Area::Native | Area::Metaspace | Area::Threads => found,
    }
}

/// Estimates the memory in a known owner's buffers, if the evidence gives the buffer size.
fn buffers(model: &Model<'_>, owner: &Cause, area: Area) -> Share {
    let given =
        owner.buffer.and_then(|buffer| Some((buffer, model.details.foreign_settings.get(buffer.key)?)));
    let Some((buffer, each)) = given else { return Share::Unknown };
    let count = match buffer.count_setting {
        Some(name) => model.facts.setting(name),
        None => model.details.gauges.get(&Gauge::AssignedPartitions).map_or(0, |count| count.value),
    };
    let is_assumed =
        count < ASSUMED_BUFFERS || buffer.count_setting.is_some_and(|name| model.facts.assumes(name));
    let bytes = each.value.saturating_mul(count.max(ASSUMED_BUFFERS));
    let limit = if area == Area::Heap { model.full_heap() } else { model.sizes.direct };
    // If no setting bounds the number of buffers, the estimate can confirm an owner but cannot rule it out.
    let is_decided = buffer.count_setting.is_some() || limit.is_some_and(|limit| bytes >= limit / 2);
    match area {
        _ if !is_decided => Share::Unknown,
        Area::Heap => Share::worst_case(bytes, is_assumed),
        _ if is_assumed && limit.is_some_and(|limit| bytes < limit / 2) => Share::Unknown,
        _ => Share::About(bytes),
    }
}

/// Explains a heap by a class whose instances alone take a fifth of it. Returns `None` if the failure's stack matches a known
/// owner and one of its top four frames shares the first two parts of the class's name.
pub(super) fn by_histogram(model: &Model<'_>, failure: Option<&OutOfMemory>) -> Option<Explanation> {
    let found = model.facts.evidence.class_histograms.last()?;
    let is_retained = model.details.signs.contains(&Sign::LeakSuspect);
    // The shallow bytes of the JDK's classes say nothing about their owner.
    let is_jdk = |name: &str| pattern!(r"^(?:\[|javax?\.|jdk\.|sun\.|scala\.)").is_match(name);
    let own = found.value.classes.iter().filter(|(name, _)| is_retained || !is_jdk(name));
    let (name, row) = own.max_by_key(|(_, row)| row.bytes)?;
    let heap = model.full_heap().filter(|heap| row.bytes >= heap / 5)?;
    let package: String = name.split_inclusive('.').take(2).collect();
    if failure.is_some_and(|failure| {
        of_stack(Area::Heap, failure).is_some()
            && failure.stack.iter().take(4).any(|frame| frame.starts_with(&package))
    }) {
        return None;
    }
    let (count, size, heap) = (exact(row.instances), human(row.bytes), human(heap));
    let cause = match is_retained {
        true => {
            text!("{count} × {name} retain {size} of {heap}.", "{count} 个 {name} 持有 {heap} 中的 {size}。")
        }
        false => text!(
            "The histogram shows {count} instances of {name}: {size} of {heap}, without what they refer to.",
            "直方图中有 {count} 个 {name} 实例：占 {heap} 中的 {size}，还不含它们引用的对象。"
        ),
    };
    let counts = |owner: &&Cause| {
        owner.populations.iter().any(|many| counted_as(name).is_some_and(|it| many.names.contains(&it)))
    };
    let owner = CAUSES
        .iter()
        .filter(|owner| applies(model, owner, Area::Heap))
        .find(counts)
        .or_else(|| Cause::of_class(name));
    let action = text!("find what retains {name} in a heap dump", "在堆转储中查找是谁持有 {name}");
    let evidence = vec![model.facts.proof(found.file, row.line, format!("{count} × {name}"))];
    let known = owner.filter(|_| is_retained).map(|owner| explain(model, owner, Area::Heap, None));
    let mut found = Explanation { evidence, ..Explanation::says(cause) }.and(known);
    found.remedies.push(Fix::new(action, false).about(DUMP));
    Some(found)
}

/// Attributes a heap failure to the known cause whose warning the log repeats before it.
pub(super) fn by_warning(model: &Model<'_>) -> Option<Explanation> {
    let mut rows = CAUSES.iter().filter(|row| !row.warning.is_empty() && applies(model, row, Area::Heap));
    let (row, proof) = rows.find_map(|row| Some((row, model.repeated(row.warning)?)))?;
    Some(explain(model, row, Area::Heap, Some(proof)).unconfirmed())
}

/// Explains an out-of-memory failure by a component that is known to use much memory, when the evidence only mentions that
/// component.
pub(super) fn by_trace(model: &Model<'_>, area: Area) -> Option<Explanation> {
    CAUSES.iter().filter(|owner| applies(model, owner, area)).find_map(|owner| {
        let (word, found) = owner.traces.iter().find_map(|word| model.details.traces.get_key_value(*word))?;
        Some(explain(model, owner, area, Some(model.facts.proof(found.file, found.line, word.trim()))))
    })
}

/// Reports objects that take much of the heap although nothing has failed yet.
pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    leak_suspect(model).or_else(|| known_population(model)).or_else(|| full_heap(model))
}

fn leak_suspect(model: &Model<'_>) -> Option<Finding> {
    model.details.signs.get(&Sign::LeakSuspect)?;
    let Explanation { cause, remedies, evidence } = by_histogram(model, None)?;
    let suspect = &evidence.first()?.says;
    let title = text!("The heap's leak suspect is {suspect}", "堆的泄漏嫌疑对象是 {suspect}"; suspect);
    Some(Finding { id: "heap-retained", severity: Severity::Warning, title, cause, evidence, remedies })
}

/// Reports a class histogram whose total nearly fills the heap, whoever owns the objects.
fn full_heap(model: &Model<'_>) -> Option<Finding> {
    let found = model.facts.evidence.class_histograms.last()?;
    let (total, heap) = (found.value.total?, model.sizes.heap?);
    // A histogram may include garbage, which a dump's graph does not.
    if model.holders().is_some() || !(usable(heap)..=heap).contains(&total.bytes) {
        return None;
    }
    let (used, heap) = (human(total.bytes), human(heap));
    let action = text!(
        "find what holds the histogram's largest classes in a heap dump; if it is all needed, raise -Xmx",
        "在堆转储中查找是谁持有直方图中最大的类；若确实都需要，则提高 -Xmx"
    );
    Some(Finding {
        id: "heap-retained",
        severity: Severity::Warning,
        title: text!("The heap is nearly full: {used} of {heap}", "堆已接近占满：{used}，上限 {heap}"),
        cause: text!(
            "A histogram counts live objects, unless it was taken with -all. The evidence does not show their owner.",
            "除非使用 -all，直方图只统计存活对象。现有证据看不出是谁持有它们。"
        ),
        evidence: vec![model.facts.proof(found.file, total.line, format!("Total = {}", exact(total.bytes)))],
        remedies: vec![Fix::new(action, false).about(DUMP).moves(HEAP, To::Higher)],
    })
}

fn known_population(model: &Model<'_>) -> Option<Finding> {
    let heap = model.heap_used.as_ref().map(|used| used.value).or(model.sizes.heap);
    let (_, population, count, Explanation { cause, remedies, evidence }) =
        largest(counted(model, Area::Heap, u64::MAX))
            .filter(|(bytes, ..)| *bytes >= WARNING_BYTES.max(heap.unwrap_or(0) / 5))?;

    // The number in a client's name says how many were created, not how many the heap holds.
    let is_serial = model.details.gauges.get(&Gauge::Clients).is_some_and(|serial| serial.value == count);
    let (name, count) = (text_of(population.noun), exact(count));
    let title = match is_serial {
        true => text!("The process has created {count} Kafka clients", "进程已创建 {count} 个 Kafka 客户端"),
        false => {
            text!("The heap is filling up with {count} {name}", "堆正被 {count} 个{name}占满"; name)
        }
    };
    Some(Finding { id: "heap-retained", severity: Severity::Warning, title, cause, evidence, remedies })
}

/// Abnormally many objects: their estimated bytes, their kind, their number, and what they explain.
type Counted = (u64, Population, u64, Explanation);

/// No estimate exceeds `size`, the memory that is to be explained.
fn counted(model: &Model<'_>, area: Area, size: u64) -> Vec<Counted> {
    let owners = CAUSES.iter().filter(|owner| applies(model, owner, area));
    let populations =
        owners.flat_map(|owner| owner.populations.iter().map(move |population| (owner, *population)));
    let counted = populations.filter_map(|(owner, population)| {
        let (count, proof) = count(model, area, population).filter(|(count, _)| *count >= population.many)?;
        let each_bytes = match population.each_bytes {
            RECORD_BYTES => record_bytes(model, count)?,
            bytes => bytes,
        };
        let (number, noun) = (exact(count), text_of(population.noun));
        let sentence =
            text!("The evidence shows at least {number} {noun}.", "证据表明至少有 {number} 个{noun}。"; noun);
        let found = Explanation::says(sentence).and(Some(explain(model, owner, area, Some(proof))));
        Some((count.saturating_mul(each_bytes).min(size), population, count, found))
    });
    counted.collect()
}

fn largest(counted: Vec<Counted>) -> Option<Counted> {
    // Prefer the earlier entry in the table of known memory owners, unless a later one holds over a tenth more. Owners
    // overlap: for example, a Connect sink record keeps its consumer record alive.
    counted
        .into_iter()
        .reduce(|first, next| if next.0 > first.0.saturating_add(first.0 / 10) { next } else { first })
}

/// The histogram's row for `byte[]`.
pub(super) fn byte_arrays(model: &Model<'_>) -> Option<ClassRow> {
    model.facts.evidence.class_histograms.last()?.value.classes.get("[B").copied()
}

/// The bytes that each of `count` records can hold: its own objects and its share of the byte arrays.
fn record_bytes(model: &Model<'_>, count: u64) -> Option<u64> {
    let arrays = byte_arrays(model)?;
    // Divide the byte arrays among the records. A record has only a few arrays, and every JVM has tens of thousands of small
    // ones for its strings.
    let sharers = count.max(arrays.instances.saturating_sub(STRING_ARRAYS) / 4);
    Some((arrays.bytes / sharers.max(1)).saturating_add(200))
}

fn count(model: &Model<'_>, area: Area, population: Population) -> Option<(u64, Proof)> {
    let facts = model.facts;
    let mut counts = Vec::new();
    // A dump's graph counts no garbage. It measures the heap, so its counts are needed only for the other areas.
    let graph = model.heap.filter(|heap| heap.holders.is_ok() && area != Area::Heap);
    let dump = graph.and_then(|heap| facts.evidence.files.iter().position(|file| file.path == heap.path));
    for name in population.names {
        let listed = facts.most_instances(name).map(|(file, row, _)| (row.instances, file, row.line));
        let found = dump.map(|file| (model.instances(name), file, 0)).or(listed);
        counts.extend(found.map(|(count, file, line)| (count, file, line, (*name).to_owned())));
        for print in &facts.evidence.thread_prints {
            let mut threads = print.value.threads.iter().filter(|thread| thread.name.starts_with(name));
            if let Some(first) = threads.next() {
                counts.push((threads.count() as u64 + 1, print.file, first.line, (*name).to_owned()));
            }
        }
    }
    let gauge = population.gauge.and_then(|gauge| model.details.gauges.get_key_value(&gauge));
    counts.extend(gauge.map(|(gauge, found)| (found.value, found.file, found.line, format!("{gauge:?}"))));
    let (count, file, line, name) = counts.into_iter().max()?;
    Some((count, facts.proof(file, line, format!("{name}: {}", exact(count)))))
}

/// The memory to allow a user of native memory: half of the container memory that the JVM's own limits leave free.
fn native_room(sizes: Sizes, container: u64) -> u64 {
    let claimed = Sizes { native: 0, ..sizes }.claimed();
    usable(container).saturating_sub(claimed.unwrap_or(container / 2)) / 2
}

/// Whether the JVM's limits leave enough of the container for native memory, so that limiting the owner of that memory is
/// enough without lowering them.
pub(super) fn has_native_room(sizes: Sizes) -> bool {
    sizes.container.is_none_or(|container| native_room(sizes, container) >= container / MIN_ROOM_SHARE)
}

/// The memory limit to recommend for a component that uses too much: an eighth of the heap, or for native memory half of the
/// container memory that the JVM leaves. A native limit is kept below what the process was seen to use, because a higher one
/// would change nothing.
fn bound(model: &Model<'_>, area: Area) -> u64 {
    let sizes = model.expected();
    let bytes = match area {
        Area::Native => {
            let room =
                sizes.container.map_or(512 << 20, |all| native_room(sizes, all).max(all / MIN_ROOM_SHARE));
            let used = model.unexplained().or(model.resident_at_kill);
            used.map_or(room, |used| room.min(used / 2))
        }
        _ => sizes.heap.map_or(64 << 20, |heap| heap / 8),
    };
    (bytes >> 20).max(8) << 20
}

fn explain(model: &Model<'_>, row: &Cause, area: Area, proof: Option<Proof>) -> Explanation {
    let mut found = sizing::explain(model, row, area, &Budget::of(bound(model, area)));
    found.evidence.extend(proof);
    found
}
