//! Applies each fix to the account before it is printed. A fix is not offered if it is already in force, or if it fails one of
//! these conditions:
//!
//! | fix | condition |
//! |---|---|
//! | a lower heap | The heap has not run out, and the new one holds 1.5 times the live objects. Without a dump, the heap in use counts as live. |
//! | a lower direct memory limit | The limit has not run out, and the new one holds the buffers in use. |
//! | any fix for a client's direct memory | The clients' threads × their largest transfer fit in the limit. If they need at most 256 MiB, fix 1 for their caches is a higher limit. |
//! | any new limit | The process fits in 90 % of its container. Otherwise the fix includes a larger container. |
//! | fewer threads | If the metrics have the pool's idle ratio, the fix leaves twice the threads that were busy or had a read waiting, and at least Kafka's default. Less than half of the present threads needs a restart. |

use super::common::{complete_dump, inspect_heap, is_reached, measure_again, take_dump};
use super::fix::{CAPTURE, Fix, To};
use crate::catalog::{CACHE_CAP, CONTAINER, DIRECT, HEAP, NATIVE, Side};
use crate::causes::place::places;
use crate::evidence::MemoryKind;
use crate::format::human;
use crate::language::{Text, text};
use crate::model::threads::Load;
use crate::model::{Model, Sizes, agent, option_size};

const BATCH_SIZE: &str = "message.max.bytes";

/// The fixes that pass their trial.
pub(crate) fn passed(model: &Model<'_>, fixes: Vec<Fix>) -> Vec<Fix> {
    fixes.into_iter().filter_map(|fix| apply(model, fix)).collect()
}

/// Adapts the fixes of an unconfirmed cause: they promise nothing. If `is_perishable`, they would destroy the evidence, so a
/// capture comes first unless there is one.
pub(crate) fn without_proof(model: &Model<'_>, fixes: &mut Vec<Fix>, is_perishable: bool) {
    for fix in fixes.iter_mut() {
        (fix.frees_bytes, fix.avoids_bytes, fix.prediction) = (None, None, None);
    }
    if is_perishable && model.facts.dumps.is_empty() && model.facts.evidence.class_histograms.is_empty() {
        fixes.retain(|fix| fix.subject != Some(CAPTURE));
        let capture = if model.kills.is_some() { measure_again() } else { take_dump(model.facts) };
        fixes.insert(0, capture);
    }
}

/// The first setting of a fix with its present value, if each one has already reached its new value.
/// `side` is the kind of client that the settings are for.
pub(crate) fn in_force(model: &Model<'_>, side: Option<Side>, fix: &Fix) -> Option<(&'static str, u64)> {
    let present = |name| match side {
        Some(side) => places(model, side, name).into_iter().filter_map(|place| place.present).max(),
        None => model.present(name),
    };
    let values = fix.changes.iter().filter_map(|(name, _)| Some((*name, fix.value(name)?)));
    let present = values.map(|(name, new)| Some((name, present(name).filter(|now| is_reached(*now, new))?)));
    present.collect::<Option<Vec<_>>>()?.first().copied()
}

fn apply(model: &Model<'_>, mut fix: Fix) -> Option<Fix> {
    // The JVM already writes a dump at a failure.
    if fix == inspect_heap() && model.heap.is_some_and(|heap| heap.is_of_failure && !heap.is_complete) {
        return Some(complete_dump());
    }
    let has_failed = |kind| model.facts.failures(kind).next().is_some();
    let is_heap_full = has_failed(MemoryKind::Heap) || model.heap.is_some_and(|heap| heap.is_of_failure);
    let starves_heap = match fix.change(HEAP) {
        Some(To::Value(heap)) => is_heap_full || heap < model.heap_needed(),
        Some(To::Lower) => is_heap_full,
        _ => false,
    };
    let direct_needed = if has_failed(MemoryKind::Direct) { model.sizes.direct } else { model.live_direct() };
    let starves_direct = fix.value(DIRECT).is_some_and(|direct| Some(direct) < direct_needed);
    if starves_heap || starves_direct || (fix.prefixes.is_empty() && in_force(model, None, &fix).is_some()) {
        return None;
    }
    size_heap(model, &mut fix);
    size_threads(model, &mut fix)?;
    fit_container(model, &mut fix);
    name_overrides(model, &mut fix);
    fits_transfers(model, &fix).unwrap_or(true).then_some(fix)
}

/// Gives a smaller pool of threads the size that its measured load needs. Returns `None` if the load needs every thread.
fn size_threads(model: &Model<'_>, fix: &mut Fix) -> Option<()> {
    let [(name, to)] = fix.changes[..] else { return Some(()) };
    let load = Load::of(model.facts, name).filter(|_| !model.facts.assumes(name));
    let Some(load) = load else { return Some(()) };
    let (now, percent) = (model.facts.setting(name), load.idle_percent);
    let needed = load.needed_threads(now).max(fix.value(name).unwrap_or(0));
    if to != To::Value(needed) {
        (fix.frees_bytes, fix.avoids_bytes) = (None, None);
    }
    // Kafka rejects a dynamic update to less than half of the present threads.
    fix.needs_restart |= needed < now / 2;
    fix.changes = vec![(name, To::Value(needed))];
    fix.action = text!(
        "set {name}={needed} (now {now}); these threads were at least {percent} % idle",
        "设置 {name}={needed}（现为 {now}）；这些线程至少有 {percent} % 的时间空闲"
    );
    (needed < now).then_some(())
}

/// Adds the dynamic configs and the topic that would keep their values after a change of the broker's file.
fn name_overrides(model: &Model<'_>, fix: &mut Fix) {
    let dynamic = fix.changes.iter().filter_map(|(name, _)| {
        let place = model.dynamic_config(name)?;
        Some(text!(
            "{name} is {place}, which outranks the file, so change or delete it with kafka-configs.sh",
            "{name} 是{place}，优先于配置文件，请用 kafka-configs.sh 修改或删除"; place
        ))
    });
    let topic = fix.value(BATCH_SIZE).and_then(|new| {
        let (bytes, topic) = model.facts.settings()?.value.largest_topic()?;
        // A topic with the broker's value may only inherit it.
        (bytes > new && bytes != model.facts.setting(BATCH_SIZE)).then(|| {
            text!(
                "also lower max.message.bytes of each topic that has its own, such as \"{topic}\"",
                "还需降低各主题自己的 max.message.bytes，例如 \"{topic}\""
            )
        })
    });
    let overrides: Vec<_> = dynamic.chain(topic).collect();
    fix.action = Text::join([&fix.action].into_iter().chain(&overrides), "; ", "；");
}

/// Gives a higher heap its size, if a dump shows what the heap must hold.
fn size_heap(model: &Model<'_>, fix: &mut Fix) {
    let change = fix.changes.iter_mut().find(|change| **change == (HEAP, To::Higher));
    if let (Some((_, to)), Some(heap), Some(holders)) = (change, model.max_heap(), model.holders()) {
        // A dump shows only the part of an operation that fitted, and later steps often copy its result.
        let is_operation =
            holders.largest.iter().any(|it| it.operation().is_some() && it.bytes >= heap.value / 4);
        let (bytes, action) = (
            heap.value.saturating_mul(if is_operation { 4 } else { 2 }).max(model.heap_needed()),
            &fix.action,
        );
        *to = To::Value(bytes);
        fix.action = text!("{action} (try -Xmx{size})", "{action}（可先试 -Xmx{size}）", size = option_size(bytes); action);
    }
}

/// Whether a client's transfers fit in direct memory after a fix that changes their size or their limit. That is no prediction,
/// because other buffers may share the limit.
fn fits_transfers(model: &Model<'_>, fix: &Fix) -> Option<bool> {
    let now = model.transfers()?;
    let (threads, each_bytes) = match fix.value(agent::WINDOW_PROPERTY).or(fix.value("fetch.max.bytes")) {
        Some(bytes) => (now.threads, bytes),
        // Without a cache only the transfers in progress count, and a client has one at a time.
        None if fix.change(CACHE_CAP).is_some() => (now.clients, now.each_bytes),
        None => fix.value(DIRECT).map(|_| (now.threads, now.each_bytes))?,
    };
    let limit_bytes = fix.value(DIRECT).or(model.sizes.direct)?;
    Some(threads.saturating_mul(each_bytes) <= limit_bytes)
}

/// Adds the container that a fix of the process's limits needs.
fn fit_container(model: &Model<'_>, fix: &mut Fix) -> Option<()> {
    let (now, action) = (model.expected(), &fix.action);
    let after = |setting, limit: Option<u64>| match fix.change(setting)? {
        To::Value(bytes) => Some(bytes),
        To::Higher => limit.map(|bytes| bytes.saturating_add(bytes / 2)),
        To::Lower => None,
    };
    let (heap, direct) = (after(HEAP, now.heap), after(DIRECT, model.sizes.direct));
    heap.or(direct).or(fix.value(NATIVE)).or(fix.value(CONTAINER))?;
    let mut sizes = Sizes {
        container: fix.value(CONTAINER).or(now.container),
        heap: heap.or(now.heap),
        direct: direct.or(now.direct),
        native: fix.value(NATIVE).unwrap_or(now.native),
        ..now
    };
    if fix.changes.iter().any(|(_, to)| *to == To::Higher) {
        if !sizes.fits()? {
            fix.action = text!("{action}; a higher limit also needs a larger container", "{action}；提高上限还需要更大的容器"; action);
        }
        return None;
    }
    if !sizes.fits()? {
        sizes.container = sizes.container_needed();
        let size = human(sizes.container?);
        fix.action =
            text!("{action}, and give the container {size}", "{action}，并把容器限额提高到 {size}"; action);
        fix.changes.push((CONTAINER, To::Value(sizes.container?)));
    }
    Some(())
}
