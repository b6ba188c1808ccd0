//! Renders the report as one HTML page that loads no resources, runs no scripts, and shows the same content when printed.
//!
//! Invariants: the page has no script and no external URL, and a content security policy in its head forbids both. All text
//! that does not come from this program goes through [`escape::Page::text`].
//!
//! The page lists the 50 largest buffers and mapped files, and JSON lists all of them. If the heap failed, the page shows
//! the chart and the table of its holders instead.

mod charts;
mod compare;
mod escape;
mod parts;
#[cfg(test)]
pub(super) mod tests;
mod verify;

use crate::evidence::{Evidence, MemoryKind};
use crate::findings::{Finding, Headline, Severity, no_finding};
use crate::fixes::Fix;
use crate::language::{Language, Text, text};
use crate::model::{Dump, Facts};

use super::headline::{counts, standing};
use super::model::{Bar, Block, Chart, Section, Sections, Segment};
use crate::format::{exact, human};
use charts::{Asked, chart};
use escape::Page;
use parts::{badges, begin, blocks, end, files, main, notes, open_section, places, term};

pub(crate) use compare::sections_html;
pub use escape::escape_html;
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
    language: Language,
) -> String {
    let mut page = Page::new(language);
    let mut models: Vec<_> = dumps.iter().map(|dump| Sections::of(dump.heap, dump.account, ROWS)).collect();
    if summary.failed_heap.is_some() {
        models.iter_mut().zip(dumps).for_each(|(model, dump)| model.shorten(dump.account));
    }
    begin(&mut page, &summary.headline.what);
    why_and_fixes(&mut page, summary);
    let of_severity = |(severity, count): (Severity, usize)| {
        let word = severity.counted(count);
        (severity.name(), text!("{count} {word}", "{word} {count}"; word))
    };
    badges(&mut page, counts(findings).into_iter().map(of_severity));
    let facts = Facts::of(evidence, dumps);
    match &summary.failed_heap {
        Some(section) => blocks(&mut page, section, section.id),
        None => {
            for (index, (dump, model)) in dumps.iter().zip(&models).enumerate() {
                overview(&mut page, dump, model, index, asked(&facts, dump.account.limit_bytes).as_ref());
            }
        }
    }
    if let Some((used, limit)) = summary.direct.filter(|_| dumps.is_empty()) {
        let segments = vec![
            Segment { kind: "unknown", label: text!("in use", "已用"), bytes: used },
            Segment { kind: "left", label: text!("free", "剩余"), bytes: limit.saturating_sub(used) },
        ];
        let bars = vec![Bar { label: text!("direct pool", "直接内存池"), segments }];
        chart(
            &mut page,
            &Chart::Limit { bars, limit: Some(limit) },
            "fill",
            asked(&facts, Some(limit)).as_ref(),
        );
    }
    let title = text!("Evidence", "证据");
    main(&mut page, &contents(&models, &title));
    all_findings(&mut page, findings);
    if let Some(section) = &summary.memory {
        open_section(&mut page, section.id, &section.title);
        blocks(&mut page, section, section.id);
        page.raw("</section>\n");
    }
    for (index, section) in summary.other_heaps.iter().enumerate() {
        let id = format!("{}-{}", section.id, index + 1);
        open_section(&mut page, &id, &section.title);
        blocks(&mut page, section, &id);
        page.raw("</section>\n");
    }
    models.iter().enumerate().for_each(|(index, model)| account(&mut page, model, index));
    files(&mut page, evidence, "evidence", &title);
    end(page)
}

/// Writes the cause and the fixes below the headline.
fn why_and_fixes(page: &mut Page, summary: &Summary<'_>) {
    let why = summary.headline.why.clone().map(|why| (text!("why", "原因"), why));
    for (label, text) in why.iter().chain(&summary.rows) {
        page.raw("<p class=\"standing\"><b>");
        page.say(label);
        page.raw("</b> ");
        page.say_with_options(text);
        page.raw("</p>");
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

fn all_findings(page: &mut Page, findings: &[Finding]) {
    open_section(page, "findings", &findings_title());
    if findings.is_empty() {
        page.raw("<p>");
        page.say(&no_finding());
        page.raw("</p>");
    }
    findings.iter().for_each(|each| finding(page, each));
    page.raw("</section>\n");
}

fn finding(page: &mut Page, finding: &Finding) {
    page.raw("<article");
    page.attribute("class", &format!("finding {}", finding.severity.name()));
    page.attribute("data-id", finding.id);
    page.raw("><header><div class=\"between\"><span class=\"badge\">");
    page.say(&finding.severity.label());
    page.raw("</span><span class=\"id\">");
    page.text(finding.id);
    page.raw("</span></div><h3>");
    page.say(&finding.title);
    page.raw("</h3></header><dl class=\"parts\">");
    term(page, &text!("cause", "原因"));
    page.raw("<p>");
    page.say_with_options(&finding.cause);
    page.raw("</p></dd>");
    places(page, &finding.evidence);
    if !finding.remedies.is_empty() {
        term(page, &text!("fixes", "措施"));
        page.raw("<ol class=\"remedies\">");
        finding.remedies.iter().for_each(|each| remedy(page, each));
        page.raw("</ol></dd>");
    }
    page.raw("</dl></article>\n");
}

fn remedy(page: &mut Page, remedy: &Fix) {
    page.raw("<li><p>");
    page.say_with_options(&remedy.action);
    page.raw("</p><p class=\"effect\">");
    if let Some(frees) = remedy.frees_bytes {
        page.say(&text!("frees up to ", "最多释放 "));
        page.raw("<b class=\"n\"");
        page.attribute("data-bytes", &frees.to_string());
        page.raw(">");
        page.text(&exact(frees));
        page.raw("</b>");
        let readable = human(frees);
        page.say(&text!(" bytes ({readable}) · ", " 字节（{readable}） · "));
    }
    page.say(&match remedy.needs_restart {
        true => text!("needs a restart", "需要重启"),
        false => text!("no restart needed", "无需重启"),
    });
    page.raw("</p>");
    if let Some(caution) = &remedy.caution {
        page.raw("<p class=\"caution\">");
        page.say(&text!("caution: ", "注意："));
        page.say_with_options(caution);
        page.raw("</p>");
    }
    page.raw("</li>");
}

/// The largest direct memory allocation that failed. Failures that report a direct memory limit other than `limit` are
/// ignored.
fn asked(facts: &Facts<'_>, limit: Option<u64>) -> Option<Asked> {
    let failures = facts.failures(MemoryKind::Direct).map(|(_, failure)| failure);
    let here = failures.filter(|failure| failure.limit.is_none() || failure.limit == limit);
    here.filter_map(|failure| failure.requested).max().map(|bytes| Asked { bytes })
}

/// Writes the overview of a dump's direct memory use, as a sentence and a chart.
fn overview(page: &mut Page, dump: &Dump<'_>, model: &Sections, index: usize, asked: Option<&Asked>) {
    page.raw("<p class=\"standing\">");
    page.say(&standing(dump.account));
    page.raw("</p>");
    for block in model.sections.iter().flat_map(|section| &section.blocks) {
        if let Block::Chart(of @ Chart::Limit { .. }) = block {
            chart(page, of, &anchor(index, "fill"), asked);
        }
    }
}

fn account(page: &mut Page, model: &Sections, index: usize) {
    page.raw("<section class=\"dump\"");
    page.attribute("id", &anchor(index, "dump"));
    page.raw("><h2>");
    page.say(&text!("Heap dump analysis", "堆转储清单"));
    page.raw("</h2><p><code><bdi>");
    page.text(&model.path);
    page.raw("</bdi></code></p>");
    notes(page, &model.head.iter().collect::<Vec<_>>());
    for section in &model.sections {
        let id = anchor(index, section.id);
        page.raw("<section");
        page.attribute("id", &id);
        page.attribute("class", section.id);
        page.raw("><h4>");
        page.say(&section.title);
        page.raw("</h4>\n");
        blocks(page, section, &id);
        page.raw("</section>\n");
    }
    page.raw("</section>\n");
}
