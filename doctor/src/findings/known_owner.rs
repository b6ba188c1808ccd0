//! Finds an owner of memory from the table [`crate::known_owners`] in the evidence, and sizes its fix for the process's
//! memory limits.

use super::explanation::{Explanation, Share};
use super::model::{Model, Sizes, usable};
use super::owner::{involves, is_broker, is_client};
use super::{Finding, Proof, Remedy, Severity, Text, exact, human, text};
use crate::evidence::{ClassRow, Gauge, MemoryKind, OutOfMemory, Sign};
use crate::known_owners::{Area, KNOWN_OWNERS, KnownOwner, Population, RECORD_BYTES, by_frames};
use crate::pattern::pattern;

/// Before anything has failed, a known owner's objects get a warning only if they retain at least this much.
const WARNING_BYTES: u64 = 256 << 20;
/// A known owner of native memory is assumed to need at least the container's size divided by this number.
const MIN_ROOM_SHARE: u64 = 32;
/// The number of buffers that an owner is assumed to hold if the evidence gives no higher one.
const ASSUMED_BUFFERS: u64 = 16;
const STRING_ARRAYS: u64 = 100_000;

/// Whether a known owner can explain this memory area. A broker's evidence also names its clients, but they are not in its
/// process.
fn applies(model: &Model<'_>, owner: &KnownOwner, area: Area) -> bool {
    owner.areas.contains(&area) && !(owner.is_client && is_of_broker(model))
}

fn is_of_broker(model: &Model<'_>) -> bool {
    let evidence = model.facts.evidence;
    let mut failures = evidence.broker_logs.iter().flat_map(|log| &log.value.out_of_memory);
    let mut commands = evidence.command_lines.iter().filter_map(|found| found.value.java_command.as_ref());
    let has_settings = model.facts.settings().is_some_and(|found| {
        ["log.dirs", "process.roles", "num.network.threads"]
            .iter()
            .any(|name| found.value.text(name).is_some())
    });
    let looks_so = has_settings
        || model.details.signs.contains(&Sign::BrokerLog)
        || commands.any(|(command, _)| command.starts_with("kafka.Kafka"));
    failures.clone().any(is_broker) || (looks_so && !failures.any(is_client))
}

/// Attributes a memory failure to a known component, if it has enough objects to account for a noticeable part of `size`
/// bytes.
pub(super) fn by_count(model: &Model<'_>, area: Area, size: Option<u64>) -> Option<Explanation> {
    // In native memory, an owner's objects must account for half of `size` instead of a tenth, because native memory has no
    // limit against which to judge a smaller share.
    let least = size.unwrap_or(0) / if area == Area::Native { 2 } else { 10 };
    let (bytes, owner, count, proof) = largest(model, area).filter(|(bytes, ..)| *bytes >= least)?;
    Some(weigh(model, area, explain(model, owner, area, count, Some(proof)), Share::AtMost(bytes)))
}

/// Attributes a failure to the known owner of memory whose code was allocating when it occurred. Other code may still have
/// used up the memory.
pub(super) fn by_stack(model: &Model<'_>, area: Area, failure: &OutOfMemory) -> Option<Explanation> {
    let (owner, _) = by_frames()
        .iter()
        .find(|(owner, frames)| owner.areas.contains(&area) && involves(failure, frames))?;
    let found = explain(model, owner, area, 0, None);
    let share = buffers(model, owner, area);
    Some(if area == Area::Threads { found.unconfirmed() } else { weigh(model, area, found, share) })
}

/// Returns the fixes for the known component whose code declares `field`, a field that holds heap memory.
pub(super) fn by_field(model: &Model<'_>, field: &str) -> Option<Vec<Remedy>> {
    let mut owners = by_frames().iter().filter(|(owner, _)| owner.areas.contains(&Area::Heap));
    let (owner, _) = owners.find(|(_, frames)| frames.is_match(field))?;
    Some(explain(model, owner, Area::Heap, 0, None).remedies)
}

fn weigh(model: &Model<'_>, area: Area, found: Explanation, share: Share) -> Explanation {
    match area {
        Area::Heap => model.weigh(MemoryKind::Heap, found, share),
        Area::Direct => model.weigh(MemoryKind::Direct, found, share),
        Area::Native | Area::Metaspace | Area::Threads => found,
    }
}

/// Estimates the memory in a known owner's buffers, if the evidence gives the buffer size.
fn buffers(model: &Model<'_>, owner: &KnownOwner, area: Area) -> Share {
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

/// Explains a heap failure by a non-JDK class whose instances alone take a fifth of the heap. Returns `None` if the
/// failure's stack matches a known owner and one of its top four frames shares the first two parts of the class's name.
pub(super) fn by_histogram(model: &Model<'_>, failure: &OutOfMemory) -> Option<Explanation> {
    let found = model.facts.evidence.class_histograms.last()?;
    let own = found
        .value
        .classes
        .iter()
        .filter(|(name, _)| !pattern!(r"^(?:\[|javax?\.|jdk\.|sun\.|scala\.)").is_match(name));
    let (name, row) = own.max_by_key(|(_, row)| row.bytes)?;
    let heap = model.full_heap().filter(|heap| row.bytes >= heap / 5)?;
    let package: String = name.split_inclusive('.').take(2).collect();
    if by_frames().iter().any(|(_, frames)| involves(failure, frames))
        && failure.stack.iter().take(4).any(|frame| frame.starts_with(&package))
    {
        return None;
    }
    let (count, size, heap) = (exact(row.instances), human(row.bytes), human(heap));
    let cause = text!(
        "The histogram shows {count} instances of {name}: {size} of {heap}, without what they refer to.",
        "直方图中有 {count} 个 {name} 实例：占 {heap} 中的 {size}，还不含它们引用的对象。"
    );
    let action = text!("find what retains {name} in a heap dump", "在堆转储中查找是谁持有 {name}");
    let evidence = vec![model.facts.proof(found.file, row.line, format!("{count} × {name}"))];
    Some(Explanation { cause, remedies: vec![Remedy::new(action, false)], evidence })
}

/// Explains an out-of-memory failure by a component that is known to use much memory, when the evidence only mentions that
/// component.
pub(super) fn by_trace(model: &Model<'_>, area: Area) -> Option<Explanation> {
    KNOWN_OWNERS.iter().filter(|owner| applies(model, owner, area)).find_map(|owner| {
        let (word, found) = owner.traces.iter().find_map(|word| model.details.traces.get_key_value(*word))?;
        let mut found =
            explain(model, owner, area, 0, Some(model.facts.proof(found.file, found.line, word.trim())));
        if area != Area::Heap {
            return Some(found);
        }
        // Recommend fixes only if the size of this component's buffers is known. The mere presence of a component is no
        // reason to change its settings.
        let share = buffers(model, owner, area);
        found.remedies.retain(|_| !matches!(share, Share::Unknown));
        Some(weigh(model, area, found, share))
    })
}

/// Reports objects that take much of the heap although nothing has failed yet.
pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    known_population(model).or_else(|| full_heap(model))
}

/// Reports a class histogram whose total nearly fills the heap, whoever owns the objects.
fn full_heap(model: &Model<'_>) -> Option<Finding> {
    let found = model.facts.evidence.class_histograms.last()?;
    let (total, heap) = (found.value.total?, model.sizes.heap?);
    if !(usable(heap)..=heap).contains(&total.bytes) {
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
        remedies: vec![Remedy::new(action, false)],
    })
}

fn known_population(model: &Model<'_>) -> Option<Finding> {
    let heap = model.heap_used.as_ref().map(|used| used.value).or(model.sizes.heap);
    let (_, owner, count, proof) = largest(model, Area::Heap)
        .filter(|(bytes, ..)| *bytes >= WARNING_BYTES.max(heap.unwrap_or(0) / 5))?;
    let Explanation { cause, remedies, evidence } = explain(model, owner, Area::Heap, count, Some(proof));
    // The number in a client's name says how many were created, not how many the heap holds.
    let is_serial = model.details.gauges.get(&Gauge::Clients).is_some_and(|serial| serial.value == count);
    let (name, count) = (owner.name, exact(count));
    let title = match is_serial {
        true => text!("The process has created {count} Kafka clients", "进程已创建 {count} 个 Kafka 客户端"),
        false => {
            text!("The heap is filling up with {count} objects: {name}", "堆正被 {count} 个对象占满：{name}")
        }
    };
    Some(Finding { id: "heap-retained", severity: Severity::Warning, title, cause, evidence, remedies })
}

/// The known owner whose abnormally many objects retain the most memory, with the estimated bytes, the object count and the
/// evidence.
fn largest(model: &Model<'_>, area: Area) -> Option<(u64, &'static KnownOwner, u64, Proof)> {
    let owners = KNOWN_OWNERS.iter().filter(|owner| applies(model, owner, area));
    let counted = owners.filter_map(|owner| {
        let population = owner.population?;
        let (count, proof) = count(model, population).filter(|(count, _)| *count >= population.many)?;
        let each_bytes = match population.each_bytes {
            RECORD_BYTES => record_bytes(model, count)?,
            bytes => bytes,
        };
        Some((count.saturating_mul(each_bytes), owner, count, proof))
    });
    // Prefer the earlier entry in the table of known memory owners, unless a later one holds over a tenth more. Owners
    // overlap: for example, a Connect sink record keeps its consumer record alive.
    counted.reduce(|first, next| if next.0 > first.0.saturating_add(first.0 / 10) { next } else { first })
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

fn count(model: &Model<'_>, population: Population) -> Option<(u64, Proof)> {
    let facts = model.facts;
    let mut counts = Vec::new();
    for name in population.names {
        let row = facts.most_instances(name);
        counts.extend(row.map(|(file, row, _)| (row.instances, file, row.line, (*name).to_owned())));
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
    let claimed = Sizes { direct: sizes.direct.min(Some(container / 8)), ..sizes }.claimed();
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
    let sizes = model.sizes;
    let bytes = match area {
        Area::Native => {
            let room =
                sizes.container.map_or(512 << 20, |all| native_room(sizes, all).max(all / MIN_ROOM_SHARE));
            let used = model.unexplained().or(model.peak());
            used.map_or(room, |used| room.min(used / 2))
        }
        _ => sizes.heap.map_or(64 << 20, |heap| heap / 8),
    };
    (bytes >> 20).max(8) << 20
}

fn explain(
    model: &Model<'_>,
    owner: &KnownOwner,
    area: Area,
    count: u64,
    proof: Option<Proof>,
) -> Explanation {
    let fill = |words: [&str; 2]| {
        let [en, zh] = words.map(|text| {
            text.replace("{count}", &exact(count)).replace("{bound}", &bound(model, area).to_string())
        });
        Text { en, zh }
    };
    let fixes = [owner.fix].into_iter().chain(owner.second_fix);
    let mut found = Explanation::new(
        fill(owner.cause),
        fixes.map(|fix| Remedy::new(fill(fix), owner.needs_restart)).collect(),
    );
    found.evidence.extend(proof);
    if let Some(buffer) = owner.buffer {
        let (name, small) = (buffer.setting, buffer.small_bytes);
        let given = model.details.foreign_settings.get(buffer.key);
        found
            .evidence
            .extend(given.map(|at| model.facts.proof(at.file, at.line, format!("{name}={}", at.value))));
        let bytes = given.map_or(buffer.default_bytes, |given| given.value).max(1);
        let size = match given {
            Some(_) => Text::verbatim(human(bytes)),
            None => text!("{size} (default assumed)", "{size}（假定为默认值）", size = human(bytes)),
        };
        let limit = if area == Area::Heap { model.sizes.heap } else { model.sizes.direct };
        let limit = limit.filter(|_| given.is_some());
        let sized = match limit.map(|limit| limit.div_ceil(bytes)) {
            Some(count) => text!(
                "Each is {name} = {size}, so {count} of them fill the memory.",
                "每个为 {name} = {size}，{count} 个即可占满。"; size
            ),
            None => text!("Each is {name} = {size}.", "每个为 {name} = {size}。"; size),
        };
        found.cause = Text::join([&found.cause, &sized], " ", "");
        if small < bytes {
            let action = text!("set {name}={small}", "设置 {name}={small}");
            let frees = limit.map(|limit| limit - limit / bytes * small).filter(|_| limit >= Some(bytes));
            found.remedies.insert(0, Remedy::new(action, owner.needs_restart).frees(frees));
        }
    }
    found.remedies[0].caution = Some(text!("see {source}", "参见 {source}", source = owner.source));
    found
}
