//! Checks the settings in force: the cap on cached buffers (including misspellings and invalid units), what it lets
//! threads cache, and explicit collections.

use super::Check;
use super::pool::Limit;
use crate::evidence::excerpt;
use crate::findings::cached_buffer_traps;
use crate::format::{exact, percent};
use crate::jvm_plan::{JvmInputs, KEPT_PERCENT, invalid_settings, jvm_plan};
use crate::language::text;
use crate::model::{Facts, agent};

const NAME: &str = "jdk.nio.maxCachedBufferSize";

pub(super) fn cached_buffer(facts: &Facts<'_>) -> Check {
    let id = "cached-buffer-setting";
    if let Some(window) = agent::window(facts) {
        let (size, heap) = (exact(window.value), agent::heap_caution());
        let criterion = text!("the agent's window or {NAME} is in effect", "agent 的窗口或 {NAME} 生效");
        let says = text!("the window has {size} bytes; {heap}", "窗口为 {size} 字节；{heap}"; heap);
        return Check::judged(id, criterion, true, says)
            .number("window_bytes", window.value)
            .cite(&window.proofs);
    }
    let criterion =
        text!("{NAME} is in effect: correct name, plain digits", "{NAME} 生效：名称正确、纯十进制数字");
    let traps = cached_buffer_traps(facts);
    let in_force =
        facts.dumps.iter().rev().find_map(|dump| Some((dump, dump.heap.statics.max_cached_buffer_bytes?)));
    let from_dump = in_force.map(|(dump, bytes)| {
        (bytes, dump.proof(format!("sun.nio.ch.Util.MAX_CACHED_BUFFER_SIZE = {bytes}")))
    });
    let set = facts.max_cached_buffer();
    let written = facts.system_properties(|name| name == NAME);
    let place = from_dump.as_ref().map(|(_, proof)| proof.clone());
    let places: Vec<_> = place.into_iter().chain(written.iter().map(|(_, _, proof)| proof.clone())).collect();
    if let Some(bytes) = set {
        let size = exact(bytes);
        let says = text!("it is set to {size} bytes", "其值为 {size} 字节");
        return Check::judged(id, criterion, true, says).number("cap_bytes", bytes).cite(&places);
    }
    if let Some((name, value, proof)) = traps.first() {
        let (name, value) = (excerpt(name), excerpt(value));
        let says =
            text!("-D{name}={value} is silently ignored by the JDK", "-D{name}={value} 被 JDK 静默忽略");
        return Check::judged(id, criterion, false, says).cite([proof]).cite(&places);
    }
    let seen_all = !facts.evidence.system_properties.is_empty() || !facts.evidence.command_lines.is_empty();
    if from_dump.is_some() || seen_all {
        let says = text!(
            "{NAME} is not set, so every thread caches its largest buffer",
            "未设置 {NAME}：每个线程都保留其最大的缓冲区"
        );
        let sources = facts.evidence.system_properties.iter().map(|found| found.file);
        let sources = sources.chain(facts.evidence.command_lines.iter().map(|found| found.file));
        let sources: Vec<_> =
            sources.map(|file| facts.proof(file, 0, text!("{NAME} is not set", "未设置 {NAME}"))).collect();
        return Check::judged(id, criterion, false, says).cite(&places).cite(&sources);
    }
    let lacks = text!(
        "no VM.system_properties, VM.command_line or heap dump",
        "没有 VM.system_properties、VM.command_line 或堆转储"
    );
    Check::not_judged(id, criterion, lacks)
}

pub(super) fn kept(facts: &Facts<'_>, limit: Option<&Limit>) -> Check {
    let id = "kept-fits-limit";
    let criterion = text!(
        "with these settings all threads' transfers fit the limit at once, and their caches stay under {KEPT_PERCENT} % of it",
        "按当前设置，所有线程同时传输也不超过上限，且保留的总量低于上限的 {KEPT_PERCENT} %"
    );
    let Some(settings) = facts.settings() else {
        let lacks = text!("no server.properties", "没有 server.properties");
        return Check::not_judged(id, criterion, lacks);
    };
    let Some((limit, proofs)) = limit else {
        return Check::not_judged(id, criterion, text!("the limit is unknown", "上限未知"));
    };
    let plan = jvm_plan(&JvmInputs {
        properties: &settings.value,
        heap_bytes: *limit,
        direct_bytes: Some(*limit),
        peers: 0,
        max_cached_buffer_bytes: facts.max_cached_buffer(),
    });
    let window_bytes = agent::window(facts).map(|window| window.value);
    let plan = agent::windowed(plan, window_bytes);
    if let Some(setting) = invalid_settings(&settings.value).first().filter(|_| plan.has_margin(window_bytes))
    {
        return Check::not_judged(id, criterion, text!("cannot read {setting}", "无法读取 {setting}"));
    }
    let (kept, peak) = (plan.kept_bytes(), plan.peak_bytes());
    let threads: u64 = plan.terms.iter().map(|term| term.threads).sum();
    let (kept_text, peak_text, limit_text, threads_text) =
        (exact(kept), exact(peak), exact(*limit), exact(threads));
    let (kept_share, peak_share) = (percent(kept, *limit), percent(peak, *limit));
    let says = match window_bytes {
        Some(_) => text!(
            "{threads_text} threads with the agent's windows need at most {peak_text} of {limit_text} bytes ({peak_share} %), and \
             their caches yield to other allocations",
            "{threads_text} 个线程使用 agent 的窗口，至多需要上限 {limit_text} 字节中的 {peak_text} 字节（{peak_share} %），其缓存会让位于其他分配"
        ),
        None => text!(
            "{threads_text} threads may cache {kept_text} bytes, and the limit is {limit_text} ({kept_share} %); with every \
             thread at its largest transfer they need {peak_text} ({peak_share} %)",
            "{threads_text} 个线程最多可保留 {kept_text} 字节，上限为 {limit_text} 字节（{kept_share} %）；若同时进行各自最大的传输，\
             则需要 {peak_text} 字节（{peak_share} %）"
        ),
    };
    Check::judged(id, criterion, plan.has_margin(window_bytes), says)
        .number("kept_bytes", kept)
        .number("peak_bytes", peak)
        .number("limit_bytes", *limit)
        .number("threads", threads)
        .cite(&[
            facts.setting_proof(settings, "num.network.threads"),
            facts.setting_proof(settings, "socket.request.max.bytes"),
        ])
        .cite(proofs)
}

pub(super) fn explicit_gc(facts: &Facts<'_>) -> Check {
    let id = "explicit-gc-allowed";
    let criterion = text!(
        "-XX:+DisableExplicitGC is not set, so a failing allocation can trigger a garbage collection",
        "未设置 -XX:+DisableExplicitGC：申请失败时可以请求回收"
    );
    if let Some(proof) = facts.switched_on("DisableExplicitGC") {
        let says = text!("it is set", "已设置");
        return Check::judged(id, criterion, false, says).cite([&proof]);
    }
    let flags = facts.evidence.vm_flags.iter().map(|found| found.file);
    let files: Vec<_> = flags.chain(facts.evidence.command_lines.iter().map(|found| found.file)).collect();
    if files.is_empty() {
        return Check::not_judged(
            id,
            criterion,
            text!("no VM.flags or VM.command_line", "没有 VM.flags 或 VM.command_line"),
        );
    }
    let places: Vec<_> = files
        .into_iter()
        .map(|file| facts.proof(file, 0, text!("DisableExplicitGC is off", "未启用 DisableExplicitGC")))
        .collect();
    Check::judged(id, criterion, true, text!("it is not set", "未设置")).cite(&places)
}
