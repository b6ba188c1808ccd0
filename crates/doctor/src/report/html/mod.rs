//! Renders the report as one HTML page that loads no resources, runs no scripts, and shows the same content when printed.
//!
//! Invariants: the page has no script and no external URL, and a content security policy in its head forbids both. All text
//! that does not come from this program is escaped by `maud`.
//!
//! The page lists the 50 largest buffers and mapped files, and JSON lists all of them. If the heap failed, the page shows
//! the chart and the table of its holders instead.

mod charts;
mod compare;
mod parts;
#[cfg(test)]
pub(super) mod tests;
mod verify;

use maud::{Html, html};

use crate::evidence::{Evidence, MemoryKind};
use crate::findings::{Finding, Headline, no_finding};
use crate::fixes::Fix;
use crate::language::{Language, Text, text};
use crate::model::{Dump, Facts};

use super::headline::{counts, standing};
use super::model::{Bar, Block, Chart, Section, Sections, Segment};
use crate::format::{exact, human};
use charts::chart;
use parts::{badges, blocks, files, notes, page, places, section, with_options};

pub(crate) use compare::sections_html;
pub use verify::verification_html;

/// The maximum number of rows that the HTML report shows of a list that can be arbitrarily long.
const ROWS: usize = 50;

/// The summary at the top of the HTML report.
pub(crate) struct Summary<'a> {
    pub(crate) headline: &'a Headline,
    /// The labelled lines that the summary shows below the failure's cause.
    pub(crate) rows: Vec<(Text, Text)>,
    pub(crate) memory: Option<Section>,
    /// The used bytes and the limit of the JVM's direct buffer pool. A report without a heap dump draws its chart from them.
    pub(crate) direct: Option<(u64, u64)>,
    /// The report section about the holders of a heap that ran out of memory. It replaces the chart of the direct pool.
    pub(crate) failed_heap: Option<Section>,
    pub(crate) other_heaps: Vec<Section>,
}

pub(crate) fn html(
    evidence: &Evidence,
    dumps: &[Dump<'_>],
    findings: &[Finding],
    summary: &Summary<'_>,
    lang: Language,
) -> String {
    let mut models: Vec<_> = dumps.iter().map(|dump| Sections::of(dump.heap, dump.account, ROWS)).collect();
    if summary.failed_heap.is_some() {
        models.iter_mut().zip(dumps).for_each(|(model, dump)| model.shorten(dump.account));
    }
    let facts = Facts::of(evidence, dumps);
    let why = summary.headline.why.clone().map(|why| (text!("why", "原因"), why));
    let counts = counts(findings)
        .into_iter()
        .map(|(severity, count)| (severity.name(), severity.counted(count), count));
    let header = html! {
        @for (label, text) in why.iter().chain(&summary.rows) {
            p.standing { b { (label.get(lang)) } " " (with_options(text.get(lang))) }
        }
        (badges(&counts.collect::<Vec<_>>(), lang))
        @if let Some(section) = &summary.failed_heap {
            (blocks(section, section.id, lang))
        } @else {
            @for (index, (dump, model)) in dumps.iter().zip(&models).enumerate() {
                (overview(dump, model, index, asked(&facts, dump.account.limit_bytes), lang))
            }
        }
        @if let Some((used, limit)) = summary.direct.filter(|_| dumps.is_empty()) {
            (chart(&pool_chart(used, limit), "fill", asked(&facts, Some(limit)), lang))
        }
    };
    let title = text!("Evidence", "证据");
    let main = html! {
        section id="findings" {
            h2 { (findings_title().get(lang)) }
            @if findings.is_empty() { p { (no_finding().get(lang)) } }
            @for each in findings { (finding(each, lang)) }
        }
        @if let Some(memory) = &summary.memory { (section(memory, memory.id, lang)) }
        @for (number, heap) in (1..).zip(&summary.other_heaps) { (section(heap, &format!("{}-{number}", heap.id), lang)) }
        @for (index, model) in models.iter().enumerate() { (account(model, index, lang)) }
        (files(evidence, "evidence", &title, lang))
    };
    page(&summary.headline.what, header, &contents(&models, &title), main, lang)
}

fn pool_chart(used: u64, limit: u64) -> Chart {
    let segments = vec![
        Segment { kind: "unknown", label: text!("in use", "已用"), bytes: used },
        Segment { kind: "left", label: text!("free", "剩余"), bytes: limit.saturating_sub(used) },
    ];
    Chart::Limit {
        bars: vec![Bar { label: text!("direct pool", "直接内存池"), segments }],
        limit: Some(limit),
    }
}

/// The HTML anchor of one section of a dump's report.
fn anchor(index: usize, id: &str) -> String {
    format!("dump-{}-{id}", index + 1)
}

/// The table of contents: the anchor and the title of each part of the report.
fn contents(models: &[Sections], evidence: &Text) -> Vec<(String, Text)> {
    let mut links = vec![("findings".to_owned(), findings_title())];
    for (index, model) in models.iter().enumerate() {
        let number = index + 1;
        for section in &model.sections {
            let title = &section.title;
            let of = match models.len() {
                1 => title.clone(),
                _ => text!("{number}. {title}", "{number}. {title}"; title),
            };
            links.push((anchor(index, section.id), of));
        }
    }
    links.push(("evidence".to_owned(), evidence.clone()));
    links
}

fn findings_title() -> Text {
    text!("Findings", "诊断结论")
}

fn finding(finding: &Finding, lang: Language) -> Html {
    html! {
        article class={ "finding " (finding.severity.name()) } data-id=(finding.id) {
            header {
                div.between { span.badge { (finding.severity.label().get(lang)) } span.id { (finding.id) } }
                h3 { (finding.title.get(lang)) }
            }
            dl.parts {
                dt { (text!("cause", "原因").get(lang)) }
                dd { p { (with_options(finding.cause.get(lang))) } }
                (places(&finding.evidence, lang))
                @if !finding.remedies.is_empty() {
                    dt { (text!("fixes", "措施").get(lang)) }
                    dd { ol.remedies { @for each in &finding.remedies { (fix(each, lang)) } } }
                }
            }
        }
    }
}

fn fix(fix: &Fix, lang: Language) -> Html {
    let restart = match fix.needs_restart {
        true => text!("needs a restart", "需要重启"),
        false => text!("no restart needed", "无需重启"),
    };
    html! {
        li {
            p { (with_options(fix.action.get(lang))) }
            p.effect {
                @if let Some(frees) = fix.frees_bytes {
                    (text!("frees up to ", "最多释放 ").get(lang))
                    b.n data-bytes=(frees) { (exact(frees)) }
                    (text!(" bytes ({size}) · ", " 字节（{size}） · ", size = human(frees)).get(lang))
                }
                (restart.get(lang))
            }
            @if let Some(caution) = &fix.caution {
                p.caution { (text!("caution: ", "注意：").get(lang)) (with_options(caution.get(lang))) }
            }
        }
    }
}

/// The largest direct memory allocation that failed. Failures that report a direct memory limit other than `limit` are
/// ignored.
fn asked(facts: &Facts<'_>, limit: Option<u64>) -> Option<u64> {
    let failures = facts.failures(MemoryKind::Direct).map(|(_, failure)| failure);
    let here = failures.filter(|failure| failure.limit.is_none() || failure.limit == limit);
    here.filter_map(|failure| failure.requested).max()
}

/// The overview of a dump's direct memory use, as a sentence and a chart.
fn overview(dump: &Dump<'_>, model: &Sections, index: usize, asked: Option<u64>, lang: Language) -> Html {
    html! {
        p.standing { (standing(dump.account).get(lang)) }
        @for block in model.sections.iter().flat_map(|section| &section.blocks) {
            @if let Block::Chart(of @ Chart::Limit { .. }) = block { (chart(of, &anchor(index, "fill"), asked, lang)) }
        }
    }
}

fn account(model: &Sections, index: usize, lang: Language) -> Html {
    html! {
        section.dump id=(anchor(index, "dump")) {
            h2 { (text!("Heap dump analysis", "堆转储清单").get(lang)) }
            p { code { bdi { (model.path) } } }
            (notes(&model.head.iter().collect::<Vec<_>>(), lang))
            @for section in &model.sections {
                @let id = anchor(index, section.id);
                section id=(id) class=(section.id) { h4 { (section.title.get(lang)) } (blocks(section, &id, lang)) }
            }
        }
    }
}
