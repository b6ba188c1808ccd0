//! Applies each fix to the account before it is printed. A fix is not offered if it is already in force, or if:
//!
//! - its heap does not hold the live objects with a margin, or is lower than one that has run out;
//! - its direct memory limit is below what is in use, or lower than one that has run out;
//! - a client's threads × its transfer still exceed the direct memory limit that has run out.
//!
//! A fix whose limits do not fit in the container also names the container that they need.

use super::fix::{CACHE_CAP, CONTAINER, DIRECT, HEAP, NATIVE, Prediction, To};
use super::model::{Model, Sizes, option_size};
use super::{Draft, Fix, human, text};
use crate::agent;
use crate::evidence::MemoryKind;

pub(super) fn test_fixes(model: &Model<'_>, finding: &mut Draft) {
    finding.remedies =
        std::mem::take(&mut finding.remedies).into_iter().filter_map(|fix| apply(model, fix)).collect();
}

/// The first setting of a fix with its present value, if each one is already below its new value or within a tenth of it.
pub(super) fn in_force(model: &Model<'_>, fix: &Fix) -> Option<(&'static str, u64)> {
    let values = fix.changes.iter().filter_map(|(name, _)| Some((*name, fix.value(name)?)));
    let present =
        values.map(|(name, new)| Some((name, model.present(name).filter(|now| now - now / 10 <= new)?)));
    present.collect::<Option<Vec<_>>>()?.first().copied()
}

fn apply(model: &Model<'_>, mut fix: Fix) -> Option<Fix> {
    let has_failed = |kind| model.facts.failures(kind).next().is_some();
    let is_heap_full = has_failed(MemoryKind::Heap) || model.heap.is_some_and(|heap| heap.is_of_failure);
    let starves_heap = match fix.change(HEAP) {
        Some(To::Value(heap)) => is_heap_full || heap < model.heap_needed(),
        Some(To::Lower) => is_heap_full,
        _ => false,
    };
    let direct_needed = if has_failed(MemoryKind::Direct) { model.sizes.direct } else { model.live_direct() };
    let starves_direct = fix.value(DIRECT).is_some_and(|direct| Some(direct) < direct_needed);
    if starves_heap || starves_direct || in_force(model, &fix).is_some() {
        return None;
    }
    size_heap(model, &mut fix);
    let in_container = fit_container(model, &mut fix);
    fix.prediction = fix.prediction.or_else(|| transfers(model, &fix)).or(in_container);
    fix.prediction.is_none_or(|result| result.used_bytes <= result.limit_bytes).then_some(fix)
}

/// Gives a higher heap its size, if a dump shows what the heap must hold.
fn size_heap(model: &Model<'_>, fix: &mut Fix) {
    let change = fix.changes.iter_mut().find(|change| **change == (HEAP, To::Higher));
    if let (Some((_, to)), Some(heap), Some(_)) = (change, model.max_heap(), model.holders()) {
        let (bytes, action) = (heap.value.saturating_mul(2).max(model.heap_needed()), &fix.action);
        *to = To::Value(bytes);
        fix.action = text!("{action} (try -Xmx{size})", "{action}（可先试 -Xmx{size}）", size = option_size(bytes); action);
    }
}

/// The direct memory that a client's transfers need after a fix that changes their size or their limit.
fn transfers(model: &Model<'_>, fix: &Fix) -> Option<Prediction> {
    let now = model.transfers()?;
    let (threads, each_bytes) = match fix.value(agent::WINDOW_PROPERTY).or(fix.value("fetch.max.bytes")) {
        Some(bytes) => (now.threads, bytes),
        // Without a cache only the transfers in progress count, and a client has one at a time.
        None if fix.change(CACHE_CAP).is_some() => (now.clients, now.each_bytes),
        None => fix.value(DIRECT).map(|_| (now.threads, now.each_bytes))?,
    };
    let limit_bytes = fix.value(DIRECT).or(model.sizes.direct)?;
    Some(Prediction { area: "direct", used_bytes: threads.saturating_mul(each_bytes), limit_bytes })
}

/// Adds the container that a fix of the process's limits needs, and predicts how full the container can get.
fn fit_container(model: &Model<'_>, fix: &mut Fix) -> Option<Prediction> {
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
    Some(Prediction { area: "container", used_bytes: sizes.claimed()?, limit_bytes: sizes.container? })
}
