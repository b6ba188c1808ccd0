//! Renders a diagnosis as text, HTML or JSON.

use serde_json::{Map, Value, json};

use super::{Diagnosis, is_about_heap};
use crate::evidence::Evidence;
use crate::findings::{Finding, Headline, Severity, findings_text, headline_text};
use crate::fixes::explanation::is_unconfirmed;
use crate::fixes::{CAPTURE, Fix};
use crate::format::human;
use crate::graph::{HeapUse, most_telling};
use crate::language::{Language, Text, text};
use crate::model::{Dump, proof_json};
use crate::pattern::pattern;
use crate::report::model::{Block, Cell, Kind, Section, Table};
use crate::report::{self, holders};
use crate::terminal::{LABEL, Layout, labelled, text_columns, wrap};

/// The most items that one caveat lists in the report's summary.
const MAX_ITEMS: usize = 8;
/// The most lines of the cause and of a fix's cost in the short report, on a terminal of the default width.
const BRIEF_LINES: usize = 3;

impl Diagnosis {
    /// Renders the short report: what failed, the cause, fix 1 with its cost, and what limits the verdict.
    pub fn brief_text(&self, layout: Layout) -> String {
        let severity = self.headline.severity.filter(|_| !self.is_inconclusive);
        // The entries have a line of their own.
        let entries = self.entries.as_ref().map_or(String::new(), |entries| layout.say(entries));
        let why =
            self.headline.why.as_ref().map(|why| layout.say(why).replace(&entries, "").replace("  ", " "));
        let why = why.map(|why| short_cause(why.trim()).into());
        let mut out = headline_text(&Headline { severity, why, ..self.headline.clone() }, layout);
        let path =
            (!self.path.is_empty()).then(|| (text!("path", "路径"), one_line(&self.path, layout).into()));
        for (label, text) in
            path.into_iter().chain(self.entries.clone().map(|entries| (text!("entries", "条目"), entries)))
        {
            labelled(&mut out, layout, &layout.say(&label), &layout.say(&text));
        }
        let first = self.fixes.first();
        // A capture ends no failure, so the fix for the best candidate follows it.
        let shown = 1 + usize::from(first.is_some_and(|fix| fix.key() == CAPTURE));
        let cost = first.filter(|fix| !fix.rejects_traffic).and_then(|fix| fix.caution.as_ref());
        let cost = cost.map(|cost| Text::from(shortened(&layout.say(cost), pattern!("; |；"))));
        // Missing evidence matters first while the cause is open, and not at all once it is known.
        let is_open = self.headline.why.as_ref().is_none_or(is_unconfirmed);
        let more = match self.fixes.len() {
            0 | 1 => text!("--verbose shows the evidence and all findings", "--verbose 显示证据和全部结论"),
            _ => text!(
                "--verbose shows the other fixes, the evidence and all findings",
                "--verbose 显示其他措施、证据和全部结论"
            ),
        };
        let rows =
            (self.caveat_rows(|key| key == "collect" && is_open))
                .chain(self.fix_rows().take(shown))
                .chain(cost.map(|cost| (text!("on fix 1", "措施 1"), cost)))
                .chain(self.caveat_rows(|key| {
                    key == "unread" || (key == "conflicts" && self.failed_heap().is_none())
                }))
                .chain(self.caveats.changed.clone().map(|changed| (text!("changed", "已变更"), changed)))
                .chain([(text!("more", "更多"), more)]);
        for (label, text) in rows {
            labelled(&mut out, layout, &layout.say(&label), &layout.say(&text));
        }
        out
    }

    /// Renders the summary that begins a whole terminal report: what failed, why, the fixes, the caveats and the memory table.
    pub fn summary_text(&self, layout: Layout) -> String {
        let severity = self.headline.severity.filter(|_| !self.is_inconclusive);
        let mut out = headline_text(&Headline { severity, ..self.headline.clone() }, layout);
        for (label, text) in self.rows() {
            labelled(&mut out, layout, &layout.say(&label), &layout.say(&text));
        }
        for section in self.failed_heap().map(holders::section).into_iter().chain(self.memory_section()) {
            out.push('\n');
            report::section(&mut out, &section, layout);
        }
        out
    }

    /// Renders the findings as text, leaving out what [`Self::summary_text`] already says.
    pub fn findings_text(&self, layout: Layout) -> String {
        // After a heap failure, the sentence of `dump_text` replaces the notes on a direct pool that has space.
        let is_aside = |finding: &&Finding| {
            self.failed_heap().is_some()
                && finding.severity == Severity::Note
                && matches!(finding.id, "thread-buffers" | "limit-in-force")
        };
        let findings: Vec<_> = self.findings.iter().filter(|finding| !is_aside(finding)).cloned().collect();
        let mut out = findings_text(&findings, self.headline.why.as_ref(), &self.fixes, layout);
        for section in self.other_heaps() {
            report::section(&mut out, &section, layout);
            out.push('\n');
        }
        out
    }

    /// Renders the native memory of a dump, in one sentence if only the heap failed.
    pub fn dump_text(&self, dump: &Dump<'_>, layout: Layout) -> String {
        report::dump_text(dump.heap, dump.account, self.failed_heap().is_some(), layout)
    }

    /// What holds the heap in each dump that [`crate::evidence::Bundle::read_dump`] analyzed, as a JSON array.
    pub fn heaps_json(&self, language: Language) -> Value {
        self.heaps.iter().map(|heap| holders::json(heap, language)).collect()
    }

    /// The heap dump that the summary shows first. It is `None` unless the report's first finding is about the heap.
    fn failed_heap(&self) -> Option<&HeapUse> {
        most_telling(&self.heaps).filter(|heap| heap.holders.is_ok() && is_about_heap(&self.findings))
    }

    fn other_heaps(&self) -> Vec<Section> {
        let is_other = |heap: &&HeapUse| self.failed_heap().is_none_or(|first| !std::ptr::eq(first, *heap));
        self.heaps.iter().filter(is_other).map(holders::section).collect()
    }

    /// Renders the whole diagnosis as one HTML page.
    pub fn html(&self, evidence: &Evidence, dumps: &[Dump<'_>], language: Language) -> String {
        let direct = self.memory.iter().find(|area| area.id == "direct");
        let summary = report::Summary {
            headline: &self.headline,
            rows: self.rows(),
            memory: self.memory_section(),
            direct: direct.and_then(|area| area.used_bytes.zip(area.limit_bytes)),
            failed_heap: self.failed_heap().map(holders::section),
            other_heaps: self.other_heaps(),
        };
        report::html(evidence, dumps, &self.findings, &summary, language)
    }

    /// The summary as JSON; `docs/reference/doctor.md` lists the fields.
    pub fn summary_json(&self, language: Language) -> Value {
        let mut fields = Map::new();
        fields.insert("inconclusive".into(), self.is_inconclusive.into());
        fields.insert("fixes".into(), self.fixes.iter().map(|fix| fix.to_json(language)).collect());
        for (key, _, items) in self.caveats.lists() {
            fields.insert(key.into(), items.iter().map(|item| item.get(language)).collect());
        }
        let memory = self.memory.iter().map(|area| {
            json!({
                "area": area.id,
                "used_bytes": area.used_bytes,
                "limit_bytes": area.limit_bytes,
                "change_bytes": area.change_bytes,
                "grows_with": area.grows_with.get(language),
                "evidence": area.evidence.iter().map(|proof| proof_json(proof, language)).collect::<Vec<_>>(),
            })
        });
        fields.insert("memory".into(), memory.collect());
        fields.into()
    }

    fn rows(&self) -> Vec<(Text, Text)> {
        let source = self.fixes.first().map(|fix| fix.source);
        let source =
            source.filter(|source| !source.is_empty()).map(|source| (text!("source", "来源"), source.into()));
        self.fix_rows().chain(source).chain(self.caveat_rows(|_| true)).collect()
    }

    fn fix_rows(&self) -> impl Iterator<Item = (Text, Text)> {
        self.fixes.iter().zip(1..).map(|(fix, number)| (text!("fix {number}", "措施 {number}"), brief(fix)))
    }

    /// The caveats whose JSON keys are wanted.
    fn caveat_rows(&self, is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = (Text, Text)> {
        let is_fix = self.fixes.iter().any(|fix| fix.key() == CAPTURE);
        let is_new = move |item: &Text| !(is_fix && item.en.contains("weir doctor capture"));
        let lists = self.caveats.lists().into_iter();
        lists.filter(move |(key, _, items)| is_wanted(key) && items.iter().any(is_new)).map(
            |(key, label, items)| {
                let more =
                    (items.len() > MAX_ITEMS).then(|| report::model::more((items.len() - MAX_ITEMS) as u64));
                let items = Text::join(items.iter().take(MAX_ITEMS).chain(&more), "; ", "；");
                match key {
                    "proposed" => {
                        (label, text!("not counted as in effect: {items}", "未视为已生效：{items}"; items))
                    }
                    _ => (label, items),
                }
            },
        )
    }

    fn memory_section(&self) -> Option<Section> {
        self.memory.iter().find_map(|area| area.used_bytes.or(area.limit_bytes))?;
        let cell = |text: Option<String>| Cell::Text(text.as_deref().unwrap_or("-").into());
        let rows = self.memory.iter().map(|area| {
            let change = area
                .change_bytes
                .map(|bytes| format!("{}{}", if bytes < 0 { "-" } else { "+" }, human(bytes.unsigned_abs())));
            vec![
                Cell::Text(area.label.clone()),
                cell(area.used_bytes.map(human)),
                cell(area.limit_bytes.map(human)),
                cell(change),
                Cell::Text(area.grows_with.clone()),
            ]
        });
        let heads = [
            text!("area", "区域"),
            text!("used", "已用"),
            text!("limit", "上限"),
            text!("change", "变化"),
            text!("grows with", "增长因素"),
        ];
        let kinds = [Kind::Words, Kind::Count, Kind::Count, Kind::Count, Kind::Words];
        let table = Table { heads: kinds.into_iter().zip(heads).collect(), rows: rows.collect(), more: 0 };
        Some(Section { id: "areas", title: text!("Memory", "内存"), blocks: vec![Block::Table(table)] })
    }
}

fn brief(fix: &Fix) -> Text {
    let frees =
        fix.frees_bytes.map(|bytes| text!("frees up to {size}", "最多释放 {size}", size = human(bytes)));
    let restart = fix.needs_restart.then(|| text!("needs a restart", "需要重启"));
    let caution = fix.caution.as_ref().filter(|_| fix.rejects_traffic);
    let result = fix.prediction.map(|result| {
        let (used, limit) = (human(result.used_bytes), human(result.limit_bytes));
        text!("predicted use {used} of {limit}", "预计占用 {used}，上限 {limit}")
    });
    Text::join(
        [&fix.action].into_iter().chain(caution).chain(&frees).chain(&result).chain(&restart),
        "; ",
        "；",
    )
}

/// A path that fits on a line. It loses steps in its middle, but keeps its root and its end.
fn one_line(steps: &[String], layout: Layout) -> String {
    let line = |omitted: usize| {
        let gap = (omitted > 0).then_some("…");
        let rest = steps[1 + omitted..].iter().map(String::as_str);
        [steps[0].as_str()].into_iter().chain(gap).chain(rest).collect::<Vec<_>>().join(" → ")
    };
    let most = steps.len().saturating_sub(2);
    line((0..most).find(|omitted| text_columns(&line(*omitted)) + LABEL <= layout.width).unwrap_or(most))
}

/// As many sentences or list items of a cause as fit. A doubt about the cause comes first.
fn short_cause(cause: &str) -> String {
    let cause =
        &cause[pattern!("Unconfirmed|未经(?:数据)?证实").find(cause).map_or(0, |doubt| doubt.start())..];
    shortened(cause, pattern!(r"\. |。|; \(|；（"))
}

/// As many parts of a text as fit in [`BRIEF_LINES`], but at least the first. `ends` separates them.
fn shortened(whole: &str, ends: &regex::Regex) -> String {
    let ends = ends.find_iter(whole).map(|end| (end.start(), end.as_str()));
    let texts = ends.map(|(end, mark)| match mark {
        ". " | "。" => whole[..end].to_owned() + mark.trim_end(),
        _ => format!("{} …", &whole[..end]),
    });
    let mut texts = texts.chain([whole.to_owned()]);
    let first = texts.next().unwrap_or_default();
    texts
        .take_while(|text| wrap(text, Layout::default().width - LABEL).len() <= BRIEF_LINES)
        .last()
        .unwrap_or(first)
}
