//! Reports broker settings that allow more direct memory than its limit, or leave no margin. This either predicts a failure
//! or explains one.

use super::direct_exhausted::describe_term;
use super::{Facts, Finding, Model, Severity, Text, exact, fixes, human, text};
use crate::evidence::MemoryKind;
use crate::jvm_plan::{JvmPlan, JvmTerm};
use crate::model::agent;
use crate::model::owner::Owner;

pub(super) fn find(model: &Model<'_>) -> Vec<Finding> {
    let facts = model.facts;
    let (Some(settings), Some(limit)) = (facts.settings(), &facts.limit) else { return Vec::new() };
    let Some(plan) = facts.plan(facts.max_cached_buffer()) else { return Vec::new() };
    let window_bytes = agent::window(facts).map(|window| window.value);
    let plan = agent::windowed(plan, window_bytes);
    if plan.has_margin(window_bytes) {
        return Vec::new();
    }
    let mut evidence = limit.proofs.clone();
    let breaking: Vec<_> = plan.terms.iter().take(plan.breaking().len().max(1)).collect();
    // Collect, once each, the settings of the thread pools that push the estimate over the direct memory limit.
    let mut names: Vec<&str> = Vec::new();
    for text in breaking.iter().flat_map(|term| [&term.threads_from, &term.size_from]) {
        if let Some((name, _)) = text.en.split_once('=').filter(|(name, _)| !names.contains(name)) {
            names.push(name);
        }
    }
    evidence.extend(names.iter().map(|name| facts.setting_proof(settings, name)));
    let failed = facts
        .failures(MemoryKind::Direct)
        .any(|(_, failure)| matches!(Owner::of(failure), Owner::ThreadCache | Owner::Unknown));
    let near = facts.pool_used.as_ref().is_some_and(|pool| pool.value >= limit.value.0 / 10 * 7);
    let mut remedies: Vec<_> = fixes::shrink_plan(model, &plan).into_iter().map(|it| it.remedy).collect();
    // A worst case shows no use, so these fixes must not precede those with a measured effect.
    remedies.iter_mut().for_each(|remedy| remedy.avoids_bytes = None);
    // A failure under another limit is from an earlier run, and its figures do not apply.
    let current =
        facts.failures(MemoryKind::Direct).filter(|(_, failure)| failure.limit == Some(limit.value.0));
    let allocated = current.filter_map(|(_, failure)| failure.allocated).max();
    let used = allocated.max(facts.pool_used.as_ref().map(|pool| pool.value));
    let used = used.filter(|bytes| *bytes > plan.peak_bytes());
    let cause = cause(facts, &breaking, used);
    let largest = Text::join(
        &breaking.iter().take(1).map(|term| describe_term(facts, term)).collect::<Vec<_>>(),
        "",
        "",
    );
    let id = if plan.excess_bytes() > 0 { "plan-over-limit" } else { "plan-near-limit" };
    let (mut title, total) = (title(&plan, used, &largest), human(plan.limit_bytes));
    if facts.assumes_plan() {
        let says = text!("{title} (with the assumed settings)", "{title}（按假定的设置）"; title);
        evidence.push(facts.proof(settings.file, 0, says));
        title = text!(
            "The settings leave no margin in {total} of direct memory; the largest term is {largest}",
            "按设置，{total} 的直接内存没有余量；最大的项是 {largest}"; largest
        );
    }
    vec![Finding {
        id,
        severity: if failed || near { Severity::Warning } else { Severity::Note },
        title,
        cause,
        evidence,
        remedies,
    }]
}

/// `used` is the direct memory in use, if that is more than the settings explain.
fn cause(facts: &Facts<'_>, breaking: &[&JvmTerm], used: Option<u64>) -> Text {
    let terms: Vec<_> = breaking
        .iter()
        .map(|term| {
            let listener = term.listener.as_ref().map_or(String::new(), |name| format!(" ({name})"));
            let role = term.role.label();
            text!(
                "{role}{listener}: {threads} × {each} = {peak}",
                "{role}{listener}：{threads} × {each} = {peak}",
                threads = term.threads,
                each = exact(term.each_bytes),
                peak = exact(term.peak_bytes());
                role
            )
        })
        .collect();
    let terms = Text::join(&terms, "; ", "；");
    let cause = text!(
        "This is the worst case, with every thread at its largest transfer. Replica fetchers are excluded, \
         because the settings do not give the number of brokers. Largest terms: {terms}.",
        "这是所有线程各自最大传输量之和，只有客户端真的发送这么大的请求才会达到；未计入副本拉取线程，因为设置里没有 Broker 数量。超限的项：{terms}。"; terms
    );
    let cause = used.map_or(cause, |used| {
        text!(
            "{used} are in use, which is more than these settings explain. The assumed settings cannot be right, or something \
             that they do not cover holds the rest, such as replica fetchers or a plugin. Largest terms: {terms}.",
            "已占用 {used}，超过了这些设置所能解释的量。要么假定的设置有误，要么其余部分由设置之外的东西持有，例如副本拉取线程或插件。最大的项：{terms}。",
            used = human(used);
            terms
        )
    });
    match facts.java_that_counts_no_temporary() {
        Some(java) => {
            let (jdk, en, zh) = (java.value, cause.en, cause.zh);
            text!(
                "{en} On JDK {jdk} these bytes do not count against the limit and are used in addition to it.",
                "{zh}在 JDK {jdk} 上，这些字节不受上限约束，而是额外占用。"
            )
        }
        None => cause,
    }
}

fn title(plan: &JvmPlan, used: Option<u64>, largest: &Text) -> Text {
    let (sum, total, excess) =
        (human(plan.peak_bytes()), human(plan.limit_bytes), exact(plan.excess_bytes()));
    let over = human(plan.excess_bytes());
    if let Some(used) = used {
        text!(
            "The settings explain only {sum} of the {used} of direct memory in use; the limit is {total}",
            "设置只能解释已占用的 {used} 直接内存中的 {sum}；上限为 {total}",
            used = human(used)
        )
    } else if plan.excess_bytes() > 0 {
        text!(
            "The settings allow {sum} of direct memory: {over} ({excess} bytes) over the limit of {total}",
            "按设置直接内存可达 {sum}，上限为 {total}：超出 {over}（{excess} 字节）"
        )
    } else {
        let percent = u128::from(plan.peak_bytes()) * 100 / u128::from(plan.limit_bytes.max(1));
        text!(
            "The settings allow {sum} of direct memory, {percent} % of the limit of {total}; the largest term is {largest}",
            "按设置直接内存可达 {sum}，为上限 {total} 的 {percent} %；最大的项是 {largest}"; largest
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::one;

    const THREADS: &str = "num.network.threads=80\nprocess.roles=broker\nlisteners=PLAINTEXT://:9092\n";

    #[test]
    fn settings_that_can_pass_the_limit_are_a_note_until_it_comes_near() {
        let limit = "-XX:MaxDirectMemorySize=2147483648\n";
        let found = one("plan-over-limit", &[THREADS, limit]).unwrap();
        assert_eq!(found.severity, Severity::Note);
        let sum: u64 = 80 * 104_857_600 + 8 * 1_048_588 + 1_048_588 + (8 << 20);
        assert!(found.title.en.contains(&exact(sum - 2_147_483_648)), "{found:?}");
        assert!(found.remedies[0].action.en.contains("set socket.request.max.bytes="), "{found:?}");
        let newer = one("plan-over-limit", &[THREADS, limit, "java.version=25.0.3\n"]).unwrap();
        assert!(newer.cause.en.contains("On JDK 25 these bytes do not count against the limit"), "{newer:?}");
        let full = "jvm_buffer_pool_used_bytes{pool=\"direct\"} 2000000000\n";
        assert_eq!(one("plan-over-limit", &[THREADS, limit, full]).unwrap().severity, Severity::Warning);
    }

    #[test]
    fn readers_that_break_it_are_cited_and_lowered() {
        let settings =
            "num.network.threads=3\nremote.log.storage.system.enable=true\nremote.log.reader.threads=200\n";
        let found = one("plan-over-limit", &[settings, "-XX:MaxDirectMemorySize=2147483648\n"]).unwrap();
        let says: Vec<_> = found.evidence.iter().map(|proof| proof.says.en.as_str()).collect();
        assert!(says.contains(&"remote.log.reader.threads=200"), "{says:?}");
        assert!(says.contains(&"fetch.max.bytes=57671680 (default)"), "{says:?}");
        assert!(
            found.remedies[0].action.en.contains("remote.log.reader.threads (now 200) towards 10"),
            "{found:?}"
        );
    }

    #[test]
    fn settings_that_fit_are_fine() {
        assert!(one("plan-over-limit", &[THREADS, "-XX:MaxDirectMemorySize=16000000000\n"]).is_none());
        assert!(one("plan-over-limit", &[THREADS]).is_none());
    }
}
