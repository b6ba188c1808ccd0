//! Direct memory ran out: what was requested, by whom, and what most likely holds the rest.

use std::cmp::Reverse;

use super::client_response::{check_protocol, wrong_protocol};
use super::thread_buffers::{above, kept_or_used, outlook};
use super::{
    CAP_BYTES, Dump, Facts, Finding, Fix, Severity, Text, decode_size, exact, fixes, human, known_cause,
    netty_limit, text,
};
use crate::catalog::Area;
use crate::causes::fetches::Fetches;
use crate::causes::response::{Response, has_small_responses, response};
use crate::evidence::{MemoryKind, Metric, OutOfMemory, ThreadRole, as_bytes};
use crate::fixes::explanation::{Explanation, Share, weigh};
use crate::fixes::{CACHE_CAP, DIRECT, Reduction, To};
use crate::format::percent;
use crate::jvm_plan::{JvmPlan, JvmTerm};
use crate::model::owner::{Owner, is_consumer};
use crate::model::threads::POOLS;
use crate::model::{MANY_CLIENT_THREADS, Model, Shortage, agent};

/// The assumed number of threads that do large reads or writes in a large broker.
const MANY_BROKER_THREADS: u64 = 256;

pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    let facts = model.facts;
    let failures: Vec<_> = facts.failures(MemoryKind::Direct).collect();
    // Ignore failures that report a different direct memory limit, because they are from an earlier run of the JVM.
    let limit = facts.limit.as_ref().map(|limit| limit.value.0);
    let current =
        || failures.iter().copied().filter(|(_, failure)| failure.limit.is_none() || failure.limit == limit);
    let (file, worst) = current().max_by_key(|&(file, failure)| {
        (model.date((file, failure)), failure.requested, failure.allocated, failure.repeats.count)
    })?;
    let owners = current().map(|(_, failure)| failure).filter(|failure| Owner::of(failure) != Owner::Unknown);
    let telling = owners.max_by_key(|failure| (failure.requested, failure.repeats.count)).unwrap_or(worst);
    let usage = usage(model, file, worst);
    let shortage = worst.requested.zip(limit).map(|(requested, limit)| Shortage {
        requested,
        held: usage.map_or(limit, |(used, _)| used),
        limit,
    });
    let mut found = explain(model, telling, shortage, usage);
    if let Some(framework) = known_cause::by_trace(model, Area::Direct) {
        // The evidence shows a framework whose own direct memory limit overrides `-XX:MaxDirectMemorySize`, so raising that
        // flag is not recommended.
        found.remedies.retain(|remedy| remedy.change(DIRECT).is_none());
        let first = if response(model, telling) == Some(Response::WrongProtocol) {
            0
        } else {
            framework.remedies.len()
        };
        found = found.and(Some(framework));
        found.remedies.rotate_right(first);
    }
    let (why, failed) = (found.cause, super::failures::failed_in(model, &failures));
    let proofs = facts.cite(&failures).into_iter();
    Some(Finding {
        id: "direct-memory-exhausted",
        severity: Severity::Critical,
        title: title(worst.requested, usage),
        cause: text!("{why} {failed}.", "{why}{failed}。"; why, failed),
        evidence: proofs.chain(found.evidence).collect(),
        remedies: found.remedies,
    })
}

fn explain(
    model: &Model<'_>,
    failure: &OutOfMemory,
    shortage: Option<Shortage>,
    usage: Option<(u64, u64)>,
) -> Explanation {
    let facts = model.facts;
    if response(model, failure) == Some(Response::WrongProtocol) {
        return wrong_protocol(model, failure);
    }
    // No fix can do better than leave one small buffer in use. If the allocation would fail even then, it is too large by
    // itself.
    if let Some(shortage) = shortage.filter(|it| Shortage { held: it.held.min(CAP_BYTES), ..*it }.fails()) {
        return too_large(model, failure, shortage);
    }
    if let Some(found) = below_one_fetch(model, failure) {
        return found.unconfirmed();
    }
    // Only a heap dump taken while direct memory was at least half full shows what holds that memory.
    let full = facts.dumps.iter().rev().find(|dump| {
        dump.account.limit_bytes.is_some_and(|limit| dump.account.direct.found.bytes >= limit / 2)
    });
    let by_threads = full.map(|dump| kept_or_used(dump.account) >= dump.account.whole_bytes / 2);
    let leak = known_cause::by_count(model, Area::Direct, model.sizes.direct).filter(|_| full.is_none());
    if let (Some(leak), Owner::ThreadCache | Owner::Unknown) = (leak, Owner::of(failure)) {
        return leak;
    }
    let known = || known_cause::by_stack(model, Area::Direct, failure);
    // The code whose allocation failed is blamed only if it requested at least half of the direct memory limit.
    let share = shortage
        .filter(|it| it.requested >= it.limit / 2)
        .map_or(Share::Unknown, |it| Share::About(it.requested));
    let asked = |cause, fix| weigh(model, MemoryKind::Direct, Explanation::new(cause, vec![fix]), share);
    let mut found = match Owner::of(failure) {
        _ if by_threads == Some(false) => Explanation::new(
            text!(
                "The heap dump shows that the per-thread buffer caches are not the cause.",
                "堆转储表明，占满内存的不是线程缓存。"
            ),
            Vec::new(),
        ),
        _ if by_threads == Some(true) => thread_cache(model, failure, full, usage),
        Owner::Netty if let Some((proof, fix)) = netty_limit::leak(model) => {
            let cause = Text::join([&netty_limit::never_released(), &proof.says], " ", "");
            return Explanation { cause, remedies: vec![fix, fixes::shrink_netty()], evidence: vec![proof] };
        }
        Owner::Netty => asked(
            text!(
                "Netty's buffer pool requested the memory. It retains its chunks, and no Kafka setting limits it.",
                "申请者是 Netty 的缓冲池。它会保留内存块，Kafka 的配置限制不了它。"
            ),
            fixes::shrink_netty(),
        ),
        Owner::TieredPlugin(frame) => known().unwrap_or_else(|| {
            let cause = text!(
                "A tiered-storage plugin requested the memory in {frame}.",
                "申请者是分层存储插件，位于 {frame}。"
            );
            asked(cause, fixes::shrink_plugin())
        }),
        Owner::Code(frame) => asked(
            text!(
                "{frame} allocates direct buffers itself, outside the JDK's thread cache.",
                "{frame} 自行分配直接缓冲区，与 JDK 的线程缓存无关。"
            ),
            Fix::new(
                text!("limit the pool or cache used by {frame}", "限制 {frame} 背后的内存池或缓存"),
                true,
            ),
        ),
        Owner::Unknown if !facts.has_broker() || facts.java_that_counts_no_temporary().is_some() => {
            Explanation::new(
                text!("No stack trace shows what requested the memory.", "没有堆栈能说明是谁申请的。"),
                vec![fixes::take_dump(model.facts)],
            )
        }
        Owner::ThreadCache | Owner::Unknown => {
            let mut found = thread_cache(model, failure, None, usage);
            if !has_figure(model, failure) {
                found.remedies.clear();
            }
            weigh(model, MemoryKind::Direct, found, cached(model, failure))
        }
    };
    add_higher_limit(&mut found, model, failure, shortage, by_threads);
    found
}

/// Adds a higher limit to the fixes, where that can help. `by_threads` says whether the threads' caches fill the pool, if a dump
/// shows that.
fn add_higher_limit(
    found: &mut Explanation,
    model: &Model<'_>,
    failure: &OutOfMemory,
    shortage: Option<Shortage>,
    by_threads: Option<bool>,
) {
    let facts = model.facts;
    // The limit is too low if one allocation takes half of it, or if the clients' transfers exceed it.
    let is_crowded = |it: &Shortage| {
        model.transfers().is_some_and(|all| all.threads.saturating_mul(all.each_bytes) > it.limit)
    };
    let tight = shortage.filter(|it| {
        (it.requested > it.limit / 2 || (by_threads != Some(false) && is_crowded(it)))
            && decode_size(it.requested).is_none()
    });
    if let Some(shortage) = tight.filter(|_| found.remedies.iter().all(|fix| fix.change(DIRECT).is_none())) {
        let place = found.remedies.iter().take_while(|fix| **fix != fixes::take_dump(model.facts)).count();
        found.remedies.insert(place, raise_limit(model, failure, shortage));
    } else if (facts.max_cached_buffer().is_some() && found.remedies.len() <= 1 && by_threads.is_none())
        || matches!(Owner::of(failure), Owner::Netty | Owner::Code(_))
    {
        let action = text!(
            "raise -XX:MaxDirectMemorySize if usage is bounded but above the limit",
            "若用量有界但高于上限，提高 -XX:MaxDirectMemorySize"
        );
        found.remedies.push(Fix::new(action, true).moves(DIRECT, To::Higher).caution(text!(
            "with unbounded growth this only postpones the failure; heap and direct memory must fit the container",
            "若用量无界，只会推迟故障；堆与直接内存之和必须小于容器限额"
        )));
    }
}

/// Recommends the direct memory limit needed if all threads that can make an allocation like the failed one do so at once,
/// plus a quarter to spare.
fn raise_limit(model: &Model<'_>, failure: &OutOfMemory, shortage: Shortage) -> Fix {
    let pools: &[&str] = match failure.role {
        // Count both thread pools, because a network thread reads a request and a request handler writes its batch.
        ThreadRole::Network | ThreadRole::RequestHandler => &["num.network.threads", "num.io.threads"],
        ThreadRole::RemoteLogReader => &["remote.log.reader.threads"],
        _ => &[],
    };
    if pools.iter().any(|name| model.facts.assumes(name)) {
        let (size, pools) = (human(shortage.requested), pools.join(" + "));
        return fixes::raise_direct_limit_by(&text!(
            "{size} for each thread ({pools})",
            "每个线程 {size}（{pools}）"
        ));
    }
    // A consumer reads from its sockets in two threads: the application's thread and its heartbeat thread.
    let threads = pools.iter().map(|name| model.facts.setting(name)).reduce(u64::saturating_add);
    let transfers = model.transfers();
    let threads = threads.or(transfers.map(|it| it.threads)).unwrap_or(2);
    let bytes = transfers
        .map_or(0, |it| it.each_bytes)
        .max(shortage.requested)
        .saturating_mul(threads)
        .saturating_add(shortage.held);
    fixes::raise_direct_limit(bytes.saturating_add(bytes / 4))
}

/// Explains a transfer that cannot fit in the direct memory limit, whatever else the pool holds.
fn too_large(model: &Model<'_>, failure: &OutOfMemory, shortage: Shortage) -> Explanation {
    let facts = model.facts;
    let (size, limit) = (human(shortage.requested), human(shortage.limit));
    let what = match failure.role {
        ThreadRole::Network => text!("request", "请求"),
        _ if is_consumer(failure) || failure.role == ThreadRole::ReplicaFetcher => text!("response", "响应"),
        _ => text!("allocation", "分配"),
    };
    let cause = text!(
        "One {what} of {size} is too large for the limit of {limit}: it fails whatever else the pool holds.",
        "单个 {size} 的{what}对 {limit} 的上限而言过大：无论池中还有什么都会失败。"; what
    );
    let mut remedies = Vec::new();
    if decode_size(shortage.requested).is_some() {
        return Explanation::new(cause, remedies);
    }
    if is_consumer(failure) {
        remedies.extend(fixes::smaller_fetches(model, Some(shortage.requested)));
    }
    remedies.extend(window_for(model, failure));
    remedies.push(raise_limit(model, failure, shortage));
    let each = shortage.limit / 2 / facts.setting("num.network.threads").max(1);
    let smaller = match failure.role {
        ThreadRole::Network if each <= CAP_BYTES => None,
        ThreadRole::Network if facts.assumes("num.network.threads") => {
            let set = text!(
                "set socket.request.max.bytes to {half} divided by num.network.threads",
                "把 socket.request.max.bytes 设为 {half} 除以 num.network.threads",
                half = human(shortage.limit / 2)
            );
            Some(fixes::rejecting(set, Some(shortage.requested)))
        }
        ThreadRole::Network => Some(fixes::limit_requests(model, each, Some(shortage.requested))),
        ThreadRole::ReplicaFetcher => Some(lower("replica.fetch.response.max.bytes")),
        ThreadRole::RemoteLogReader => Some(lower("fetch.max.bytes")),
        _ if has_small_responses(failure) => Some(lower("max.request.size")),
        _ => None,
    };
    remedies.extend(smaller);
    Explanation::new(cause, remedies)
}

/// Explains a consumer's direct memory failure by its settings, if they allow a Fetch response larger than the direct memory
/// limit. The settings are needed because before JDK 17 the error message has no sizes.
fn below_one_fetch(model: &Model<'_>, failure: &OutOfMemory) -> Option<Explanation> {
    let is_reading =
        is_consumer(failure) && failure.requested.is_none() && Owner::of(failure) == Owner::ThreadCache;
    let limit = model.sizes.direct.filter(|_| is_reading)?;
    let fetches = Some(Fetches::of(model)).filter(|fetches| fetches.fetch > limit)?;
    let (size, raise) = if fetches.is_given {
        (
            text!("{size} (fetch.max.bytes)", " {size}（fetch.max.bytes）", size = human(fetches.fetch)),
            raise_limit(model, failure, Shortage { requested: fetches.fetch, held: 0, limit }),
        )
    } else {
        (
            text!("the default fetch.max.bytes", "默认的 fetch.max.bytes"),
            fixes::raise_direct_limit_by(&text!("twice fetch.max.bytes", "两倍的 fetch.max.bytes")),
        )
    };
    let cause = text!(
        "One response of up to {size} is too large for the limit of {limit}.",
        "单个响应最大可达{size}，对 {limit} 的上限而言过大。",
        limit = human(limit); size
    );
    let remedies = fixes::smaller_fetches(model, None).into_iter().chain([raise]);
    Some(Explanation::new(cause, remedies.collect()))
}

/// The agent, if the allocation that failed was the temporary buffer of a large transfer.
fn window_for(model: &Model<'_>, failure: &OutOfMemory) -> Option<Fix> {
    fixes::attach_agent(model)
        .filter(|_| Owner::of(failure) == Owner::ThreadCache && failure.requested > Some(CAP_BYTES))
}

fn lower(setting: &'static str) -> Fix {
    Fix::new(text!("set {setting} well below the limit", "把 {setting} 设为远低于上限的值"), true)
        .moves(setting, To::Lower)
}

/// Whether the evidence has a number from which to judge the threads' buffer caches: the size of the failed allocation, a
/// broker's settings, or consumer fetches that can fill half of the direct memory limit. A stack trace alone shows only who
/// allocated last.
fn has_figure(model: &Model<'_>, failure: &OutOfMemory) -> bool {
    failure.requested.is_some()
        || model.facts.plan(None).is_some()
        || (is_consumer(failure)
            && model.sizes.direct.is_some_and(|limit| Fetches::of(model).worst >= limit / 2))
}

/// Estimates the direct memory that the threads' temporary buffer caches can hold, from the broker's settings or from the
/// size of the failed transfer.
fn cached(model: &Model<'_>, failure: &OutOfMemory) -> Share {
    let facts = model.facts;
    // Estimate from the broker's known settings only if they allow a buffer as large as the failed allocation. Otherwise the
    // broker must be running with other settings.
    let plan = facts
        .plan(None)
        .filter(|plan| plan.terms.iter().any(|term| Some(term.each_bytes) >= failure.requested));
    let has_threads = facts.settings().is_some_and(|found| {
        found.value.has_all_listeners() && found.value.text("num.network.threads").is_some()
    });
    let threads = if facts.has_broker() {
        MANY_BROKER_THREADS
    } else {
        model.transfers().map_or(0, |it| it.threads).max(MANY_CLIENT_THREADS)
    };
    let by_request = failure.requested.map(|size| size.saturating_mul(threads));
    let is_cached = |size: u64| facts.max_cached_buffer().is_none_or(|cap| size <= cap);
    match (plan.map(|plan| plan.peak_bytes()), by_request) {
        (Some(peak), _)
            if has_threads && !facts.assumes_plan() && Some(peak.saturating_mul(2)) < model.sizes.direct =>
        {
            Share::AtMost(peak)
        }
        (Some(peak), _) if has_threads && Some(peak.saturating_mul(4)) < model.sizes.direct => {
            Share::Assumed(peak)
        }
        // A small failed allocation says nothing about the size of the buffers that other threads cache.
        (_, Some(bytes)) if Some(bytes) >= model.sizes.direct && failure.requested.is_some_and(is_cached) => {
            Share::About(bytes)
        }
        (Some(peak), _) if facts.max_cached_buffer().is_none() && Some(peak) >= model.sizes.direct => {
            Share::About(peak)
        }
        _ => Share::Unknown,
    }
}

/// Returns the used bytes and the limit of direct memory at the time of the failure. They come from the error message, or
/// else from metrics of the same date that agree with that message.
fn usage(model: &Model<'_>, file: usize, failure: &OutOfMemory) -> Option<(u64, u64)> {
    let Model { facts, details, .. } = model;
    let limit = failure.limit.or(model.sizes.direct)?;
    let date = model.date((file, failure));
    let measured = || {
        let series = facts.evidence.metrics.iter().filter_map(|found| {
            let (bytes, line) = found.value.get(Metric::BufferPoolUsed, "direct")?.max;
            let is_same = details.date(found.file, line).zip(date).is_none_or(|(one, other)| one == other);
            as_bytes(bytes).filter(|_| is_same)
        });
        let used = series.max()?;
        (limit.checked_sub(used)? < failure.requested?).then_some(used)
    };
    Some((failure.allocated.or_else(measured)?, limit))
}

fn title(requested: Option<u64>, usage: Option<(u64, u64)>) -> Text {
    match (requested.map(exact), usage) {
        (Some(requested), Some((used, limit))) => {
            let (bytes, free, limit) =
                (exact(limit.saturating_sub(used)), human(limit.saturating_sub(used)), human(limit));
            text!(
                "Direct memory is exhausted: {requested} bytes requested, {free} free of {limit} ({bytes} bytes free)",
                "直接内存耗尽：请求 {requested} 字节，{limit} 的上限只剩 {free}（{bytes} 字节）"
            )
        }
        (Some(requested), None) => text!(
            "Direct memory is exhausted: {requested} bytes requested",
            "直接内存耗尽：请求 {requested} 字节"
        ),
        (None, _) => text!(
            "Direct memory is exhausted; the message does not say by how much",
            "直接内存耗尽；报错中不含数字"
        ),
    }
}

/// The cause and the fixes for when the JDK's per-thread buffer caches hold the direct memory. `dump` is a heap dump that
/// proves it.
fn thread_cache(
    model: &Model<'_>,
    failure: &OutOfMemory,
    dump: Option<&Dump<'_>>,
    usage: Option<(u64, u64)>,
) -> Explanation {
    let facts = model.facts;
    let plan = facts.plan(Some(CAP_BYTES));
    // Without a limit the cause is unconfirmed, so the worst case only orders the fixes.
    let used = usage.map(|(used, _)| used).or(model.sizes.direct).or(plan.as_ref().map(JvmPlan::peak_bytes));
    let mut remedies = Vec::new();
    if facts.max_cached_buffer().is_none_or(|cap| cap > CAP_BYTES) {
        let most = dump.map(|dump| above(dump.heap, CAP_BYTES)).or(plan.as_ref().and(used));
        remedies.extend(fixes::empty_caches(model, most));
    }
    if is_consumer(failure) {
        remedies.extend(fixes::smaller_fetches(model, failure.requested));
    }
    if response(model, failure) == Some(Response::Either) {
        remedies.push(check_protocol(Some(failure)));
    }
    // Cap each fix's saving at what emptying the threads' buffer caches frees or, if that is unknown, at the direct memory
    // in use.
    let most = remedies.first().and_then(Fix::effect_bytes).or(used).unwrap_or(u64::MAX);
    if let Some(plan) = &plan {
        let others = fixes::shrink_plan(model, plan).into_iter().chain(
            POOLS[..2]
                .iter()
                .filter_map(|pool| fewer_threads(model, plan, failure, pool))
                .map(|remedy| Reduction { remedy, transfer_bytes: None }),
        );
        remedies.extend(others.map(|Reduction { remedy, transfer_bytes }| {
            // A limit on transfers avoids only the buffers that exceed it.
            let measured = dump.zip(transfer_bytes).map(|(dump, limit)| above(dump.heap, limit));
            let avoided = remedy.avoids_bytes.map(|bytes| bytes.min(most).min(measured.unwrap_or(most)));
            remedy.avoids(avoided)
        }));
        remedies.sort_by_key(|remedy| Reverse(remedy.effect_bytes()));
        // An estimate from settings alone orders these fixes, but must not compete with the figures of other findings.
        for fix in &mut remedies {
            let empties = matches!(fix.subject, Some(CACHE_CAP | agent::WINDOW_PROPERTY));
            let removes_threads = fix.changes.iter().any(|(name, _)| name.ends_with(".threads"));
            let is_measured = dump.is_some() && !facts.assumes_plan() && !removes_threads;
            fix.avoids_bytes = fix.avoids_bytes.filter(|_| empties || is_measured);
        }
    }
    // The agent also bounds the transfers that a cap does not.
    let is_capped = facts.max_cached_buffer().is_some_and(|cap| cap <= CAP_BYTES);
    if let Some(fix) = window_for(model, failure).filter(|_| is_capped) {
        remedies.insert(0, fix);
    }
    let allowed = fixes::allow_transfers(model).map(|(_, fix)| fix);
    remedies.splice(..0, allowed);
    Explanation::new(cache_cause(model, plan, dump, usage), remedies)
}

/// Words the cause for [`thread_cache`].
fn cache_cause(
    model: &Model<'_>,
    plan: Option<JvmPlan>,
    dump: Option<&Dump<'_>>,
    usage: Option<(u64, u64)>,
) -> Text {
    let facts = model.facts;
    let cache = match facts.max_cached_buffer().map(human) {
        None => text!(
            "the uncapped JDK cache, in which every thread retains its largest temporary I/O buffer",
            "JDK 缓存未设上限，每个线程都保留用过的最大临时 I/O 缓冲区"
        ),
        Some(cap) => text!(
            "the JDK's temporary I/O buffers: the cache is capped at {cap}, but concurrent transfers are not",
            "JDK 的临时 I/O 缓冲区：缓存上限为 {cap}，但并发传输不受限制"
        ),
    };
    let mut causes = plan.as_ref().map(|plan| largest_terms(facts, plan)).unwrap_or_default();
    let why = if let Some(dump) = dump {
        text!(
            "The cause, as the heap dump shows, is {cache}. These buffers are {share} % of the memory held.",
            "堆转储证实了原因：{cache}。这些缓冲区占已占用内存的 {share} %。",
            share = percent(kept_or_used(dump.account), dump.account.whole_bytes);
            cache
        )
    } else if causes.is_empty() {
        text!("The most likely cause is {cache}.", "最可能的原因：{cache}。"; cache)
    } else {
        causes.insert(1, cache);
        let causes: Vec<_> = causes
            .iter()
            .zip(1..)
            .map(|(cause, number)| text!("({number}) {cause}", "（{number}）{cause}"; cause))
            .collect();
        let causes = Text::join(&causes, "; ", "；");
        text!("The most likely causes: {causes}.", "最可能的原因：{causes}。"; causes)
    };
    let is_estimate = dump.is_none() && facts.max_cached_buffer().is_none();
    let share = plan.zip(usage).filter(|_| is_estimate && !facts.assumes_plan()).map(|(plan, (used, _))| {
        let share = percent(plan.peak_bytes().min(used), used);
        text!("These threads can hold {share} % of the pool.", "这些线程最多可占内存池的 {share} %。")
    });
    let sentences: Vec<_> = [why].into_iter().chain(share).chain([outlook(model)]).collect();
    Text::join(&sentences, " ", "")
}

/// Describes up to three thread pools that can each hold at least 1 % of the direct memory limit, largest first and one per
/// thread role. If there is no limit, the estimated peak is used instead.
fn largest_terms(facts: &Facts<'_>, plan: &JvmPlan) -> Vec<Text> {
    let least = if plan.limit_bytes > 0 { plan.limit_bytes } else { plan.peak_bytes() } / 100;
    let mut seen = std::collections::BTreeSet::new();
    let is_assumed = |source: &Text| assumed_setting(facts, source).is_some();
    let shown =
        plan.terms.iter().filter(|term| !is_assumed(&term.threads_from) || !is_assumed(&term.size_from));
    let terms = shown.filter(|term| term.peak_bytes() >= least && seen.insert(&term.role));
    terms.take(3).map(|term| describe_term(facts, term)).collect()
}

/// The name in `source`, which is `name=value`, if an excerpt of the settings omits it.
fn assumed_setting<'a>(facts: &Facts<'_>, source: &'a Text) -> Option<&'a str> {
    let (name, _) = source.en.split_once('=')?;
    facts.assumes(name).then_some(name)
}

/// Describes a thread pool's worst case. A factor whose value is only assumed has no figure, and neither has the product.
pub(super) fn describe_term(facts: &Facts<'_>, term: &JvmTerm) -> Text {
    let (threads, role) = (term.threads, term.role.counted(term.threads));
    let (each, sum) = (human(term.each_bytes).replace(".00", ""), human(term.peak_bytes()));
    let size = assumed_setting(facts, &term.size_from);
    let each = size.unwrap_or(&each);
    match term.role {
        _ if assumed_setting(facts, &term.threads_from).is_some() => {
            text!("{role} × {each}", "{role} × {each}"; role)
        }
        _ if size.is_some() => text!("{threads} {role} × {each}", "{threads} 个{role} × {each}"; role),
        ThreadRole::Network => text!(
            "{threads} {role} × {each} requests = {sum} per listener",
            "每个监听器 {threads} 个{role} × {each} 的请求 = {sum}"; role
        ),
        _ => text!("{threads} {role} × {each} = {sum}", "{threads} 个{role} × {each} = {sum}"; role),
    }
}

/// Fewer threads in a pool that handles requests as large as the failed one.
fn fewer_threads(
    model: &Model<'_>,
    plan: &JvmPlan,
    failure: &OutOfMemory,
    pool: &(&'static str, u64, Metric),
) -> Option<Fix> {
    let (name, few, idle) = *pool;
    let role =
        if idle == Metric::RequestHandlerIdle { ThreadRole::RequestHandler } else { ThreadRole::Network };
    let requested =
        failure.requested.filter(|_| failure.role == ThreadRole::Network && !model.facts.assumes(name))?;
    let terms = plan.terms.iter().filter(|term| term.role == role && term.each_bytes >= requested);
    let pools = terms.map(|term| term.threads);
    let threads = pools.clone().max().filter(|threads| *threads > few)?;
    let spare = pools.map(|threads| threads.saturating_sub(few)).fold(0, u64::saturating_add);
    let action = text!("lower {name} from {threads} towards {few}", "把 {name} 从 {threads} 逐步降到 {few}");
    Some(
        Fix::new(action, false)
            .moves(name, To::Lower)
            .avoids(Some(spare.saturating_mul(requested)))
            .caution(text!("one dynamic update can at most halve the count", "动态修改每次最多减半")),
    )
}

#[cfg(test)]
mod tests {

    use crate::findings::Finding;
    use crate::findings::tests::{buffer, findings_of_dump, one, thread};
    use crate::fixes::Fix;
    use crate::heap::{Books, Heap, Held};

    const FAILURE: &str = "[2026-11-30 11:57:23,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
        java.lang.OutOfMemoryError: Cannot reserve 82520280 bytes of direct buffer memory (allocated: 2146611245, limit: 2147483648)\n\
        \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\tat kafka.network.Processor.poll(SocketServer.scala:1107)\n";

    #[test]
    fn a_failed_reservation_names_bytes_threads_and_cure() {
        let settings = "log.dirs=/data\nlisteners=PLAINTEXT://:9092\nnum.network.threads=80\n";
        let found = one("direct-memory-exhausted", &[FAILURE, settings]).unwrap();
        assert!(
            found.title.en.contains("82,520,280 bytes requested, 851.96 KiB free of 2.00 GiB (872,403 bytes"),
            "{found:?}"
        );
        assert!(found.cause.en.contains("network threads"), "{found:?}");
        assert_eq!(found.evidence[0].line, 2);
        // Without a dump, only the bytes in use bound what the fix frees.
        assert_eq!(found.remedies[0].frees_bytes, Some(2_146_611_245));
        let smaller = "78.70 MiB, which the agent's status lists, then set socket.request.max.bytes=17070340";
        assert!(found.remedies.iter().any(|remedy| remedy.action.en.contains(smaller)), "{found:?}");
        // Without a dump, nothing shows what the threads of one pool hold.
        let fewer = found
            .remedies
            .iter()
            .find(|remedy| remedy.action.en.contains("lower num.network.threads"))
            .unwrap();
        assert_eq!(fewer.frees_bytes, None);
        assert!(found.cause.en.contains("most likely"), "{found:?}");
    }

    #[test]
    fn threads_are_lowered_by_what_each_listener_has_to_spare() {
        let threads = |texts: &[&str]| {
            let found = one("direct-memory-exhausted", texts).unwrap();
            let fewer = |remedy: &&Fix| remedy.action.en.contains("lower num.network.threads");
            found.remedies.iter().find(fewer).map(|remedy| remedy.action.en.clone())
        };
        let three = "log.dirs=/data\nnum.network.threads=3\nlisteners=A://:1,B://:2,C://:3\n\
                     listener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT,C:PLAINTEXT\n";
        assert_eq!(threads(&[FAILURE, three]), None, "the default has none to spare");
        let more = three.replace("=3\n", "=5\n");
        assert_eq!(threads(&[FAILURE, &more]).unwrap(), "lower num.network.threads from 5 towards 3");
        let tls = more.replace("B:PLAINTEXT,C:PLAINTEXT", "B:SSL,C:SSL");
        // The topics' limit shows that the request handlers hold little.
        let topics = "All configs for topic a are:\n  max.message.bytes=1000 sensitive=false\n";
        assert_eq!(threads(&[FAILURE, &format!("{tls}{topics}")]), None, "five threads cannot hold 2 GiB");
        assert_eq!(
            threads(&[FAILURE, &tls.replace("=5\n", "=9\n")]).unwrap(),
            "lower num.network.threads from 9 towards 3"
        );
    }

    #[test]
    fn a_dump_says_who_fills_the_memory() {
        let heap = |held: Held| {
            let mut heap = Heap::default();
            heap.threads.push(thread("data-plane-kafka-network-thread-1-ListenerName(A)-PLAINTEXT-0"));
            heap.allocations.push(buffer(2_146_611_245, held, Books::Direct));
            heap.statics.max_direct_bytes = Some(2_147_483_648);
            heap
        };
        let found = |held: Held| {
            let found = findings_of_dump(&heap(held), &[FAILURE, "num.network.threads=80\n"]);
            found.into_iter().find(|finding| finding.id == "direct-memory-exhausted").unwrap()
        };
        let cap = |found: &Finding| {
            let cap = |remedy: &&Fix| remedy.action.en.contains("maxCachedBufferSize");
            found.remedies.iter().find(cap).map(|remedy| (remedy.frees_bytes, remedy.avoids_bytes))
        };
        let kept = found(Held::Cached(Some(0)));
        assert!(kept.cause.en.contains("as the heap dump shows"), "{kept:?}");
        assert_eq!(cap(&kept), Some((None, Some(2_146_611_245))));
        let garbage = found(Held::Garbage);
        assert!(garbage.cause.en.contains("per-thread buffer caches are not"), "{garbage:?}");
        assert_eq!(cap(&garbage), None, "what would free nothing is no cure");
    }

    #[test]
    fn a_heap_failure_is_another_matter() {
        assert!(one("direct-memory-exhausted", &["java.lang.OutOfMemoryError: Java heap space\n"]).is_none());
    }

    #[test]
    fn without_settings_nothing_is_computed_that_is_not_known() {
        let found = one("direct-memory-exhausted", &[FAILURE]).unwrap();
        assert!(found.remedies.iter().all(|remedy| remedy.frees_bytes.is_none()));
        let found =
            one("direct-memory-exhausted", &["java.lang.OutOfMemoryError: Direct buffer memory\n"]).unwrap();
        assert!(found.title.en.contains("does not say"));
    }
}
