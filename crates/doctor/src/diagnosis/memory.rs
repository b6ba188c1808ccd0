//! The summary's memory table: one row for each memory area, with what makes that area grow.

use crate::evidence::{Metric, as_bytes};
use crate::language::{Text, text};
use crate::model::{Cited, Facts, Model, Proof};

/// One memory area's row in the diagnosis's table of memory use and limits. A figure that the evidence lacks is `None`.
#[derive(Debug)]
pub(super) struct Area {
    pub(super) id: &'static str,
    pub(super) label: Text,
    pub(super) used_bytes: Option<u64>,
    pub(super) limit_bytes: Option<u64>,
    /// The change in this area's use: the last sample minus the first, in the order in which they were given.
    pub(super) change_bytes: Option<i64>,
    pub(super) grows_with: Text,
    /// The places in the evidence that show this memory area's figures.
    pub(super) evidence: Vec<Proof>,
}

pub(super) fn areas(model: &Model<'_>) -> Vec<Area> {
    let facts = model.facts;
    let row = |id, label, [used, limit]: [&Option<Cited<u64>>; 2], change_bytes, grows_with| Area {
        id,
        label,
        used_bytes: used.as_ref().map(|used| used.value),
        limit_bytes: limit.as_ref().map(|limit| limit.value),
        change_bytes,
        grows_with,
        evidence: used.iter().chain(limit).flat_map(|figure| figure.proofs.clone()).collect(),
    };
    let limit = facts.limit.clone().map(|limit| Cited { value: limit.value.0, proofs: limit.proofs });
    let mapped = facts.metric(Metric::BufferPoolUsed, "mapped").or_else(|| {
        let dump = facts.dumps.last()?;
        let proofs = vec![dump.proof(text!("mapped files", "映射的文件"))];
        Some(Cited { value: dump.account.mapped.found.bytes, proofs })
    });
    let mut rows = vec![
        row(
            "heap",
            text!("heap", "堆"),
            [&model.heap_used, &model.max_heap()],
            change(facts, Metric::HeapUsed, ""),
            text!("requests, fetches, state", "请求、拉取、状态"),
        ),
        row(
            "non_heap",
            text!("non-heap", "非堆"),
            [&model.non_heap_used, &None],
            None,
            text!("classes, compiled code", "类、编译后的代码"),
        ),
        row(
            "direct",
            text!("direct", "直接内存"),
            [&model.direct_used, &limit],
            change(facts, Metric::BufferPoolUsed, "direct"),
            text!("threads × largest I/O, pools", "线程数 × 最大单次读写、内存池"),
        ),
        row(
            "mapped",
            text!("mapped", "映射内存"),
            [&mapped, &None],
            change(facts, Metric::BufferPoolUsed, "mapped"),
            text!("log segments (index files)", "日志段（索引文件）"),
        ),
    ];
    if let Some(value) = model.unexplained() {
        let (used, grows) =
            (Some(Cited { value, proofs: Vec::new() }), text!("native libraries, malloc", "本地库、malloc"));
        rows.push(row("unexplained", text!("unexplained", "无法解释"), [&used, &None], None, grows));
    }
    if model.container.is_some() {
        let (figures, grows) = ([&model.resident, &model.container], text!("all of the above", "以上各项"));
        rows.push(row("container", text!("container", "容器"), figures, None, grows));
    }
    rows
}

fn change(facts: &Facts<'_>, metric: Metric, label: &str) -> Option<i64> {
    let metrics = || facts.evidence.metrics.iter().map(|found| &found.value);
    // Report no change if the metric samples come from different processes, because they do not form one time series.
    let mut targets = metrics()
        .filter_map(|metrics| metrics.points.get(&Metric::BufferPoolUsed))
        .flatten()
        .map(|point| &point.target);
    let first = targets.next();
    let series: Vec<_> = metrics().filter_map(|metrics| metrics.get(metric, label)).collect();
    if targets.any(|target| Some(target) != first)
        || series.iter().map(|series| series.samples).sum::<u64>() < 2
    {
        return None;
    }
    as_bytes(series.last()?.last.0)?.checked_signed_diff(as_bytes(series.first()?.first.0)?)
}
