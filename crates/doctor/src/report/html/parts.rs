//! The parts that all HTML reports share: the page around them, tables, lists, and references to the evidence.

use maud::{DOCTYPE, Html, html};

use super::charts::chart;
use crate::evidence::{Evidence, FileKind, FileNote};
use crate::format::{exact, human, signed};
use crate::language::{Language, Text, text};
use crate::model::Proof;
use crate::pattern::pattern;
use crate::report::model::{Block, Cell, Chart, Judged, Kind, Note, Section, Table, Tone, Way, more};
use crate::terminal::is_hidden;

/// Most evidence lines that are shown for one item.
const PROOFS: usize = 50;
const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; img-src data:; base-uri 'none'; form-action 'none'";

/// A whole page. `header` follows the title, and `links` has the anchor and the title of each section of `main`.
pub(super) fn page(
    title: &Text,
    header: Html,
    links: &[(String, Text)],
    main: Html,
    lang: Language,
) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let footer = text!(
        "weir doctor {version}. This page loads no external resources and runs no scripts. It contains the JVM's thread \
         names, file names and settings, and may contain topic names, client and group ids, and addresses.",
        "weir doctor {version}。本页不加载任何外部内容，也不运行脚本。页中含有 JVM 的线程名、文件名与配置，还可能含有主题名、客户端与消费组 ID 及地址。"
    );
    let body = html! {
        header {
            p.kicker { (text!("weir doctor · memory of a JVM", "weir doctor · JVM 的内存").get(lang)) }
            h1 { (title.get(lang)) }
            (header)
        }
        nav aria-label=(text!("contents", "目录").get(lang)) {
            ul { @for (to, says) in links { li { a href={ "#" (to) } { (says.get(lang)) } } } }
        }
        main { (main) }
        footer { (footer.get(lang)) }
    };
    let page = html! {
        (DOCTYPE)
        html lang=(if lang == Language::Chinese { "zh-CN" } else { "en" }) {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="referrer" content="no-referrer";
                meta name="color-scheme" content="light dark";
                link rel="icon" href="data:,";
                title { (visible(html! { "weir doctor: " (title.get(lang)) })) }
                style { (Html::from_already_escaped_const(include_str!("style.css"))) }
            }
            body { (visible(body)) }
        }
    };
    page.into_string() + "\n"
}

/// Shows invisible and bidirectional control characters as their code points.
fn visible(markup: Html) -> Html {
    let mut out = String::new();
    for c in markup.into_string().chars() {
        if is_hidden(c) { out += &format!("⟨U+{:04X}⟩", u32::from(c)) } else { out.push(c) }
    }
    Html::from_already_escaped(out)
}

/// A text whose JVM options and settings are marked as code, so that they do not break at a hyphen.
pub(super) fn with_options(text: &str) -> Html {
    let option = pattern!(r"-(?:D[a-z]|XX:|Xm)[\w.:+=-]*\w|\b[a-z]\w*(?:\.[\w-]+)+=[\w.-]*\w");
    let mut options = option.find_iter(text);
    html! {
        @for prose in option.split(text) {
            (prose)
            @if let Some(found) = options.next() { code.option { (found.as_str()) } }
        }
    }
}

pub(super) fn section(of: &Section, id: &str, lang: Language) -> Html {
    html! { section id=(id) { h2 { (of.title.get(lang)) } (blocks(of, id, lang)) } }
}

/// Badges with counts, such as findings by severity. Each comes with the CSS class of its colour.
pub(super) fn badges(counts: &[(&str, Text, usize)], lang: Language) -> Html {
    html! {
        @if !counts.is_empty() {
            ul.counts {
                @for (class, word, count) in counts {
                    li { span class={ "badge " (class) } { (text!("{count} {word}", "{word} {count}"; word).get(lang)) } }
                }
            }
        }
    }
}

/// A section's blocks: charts and tables first, then the sentences. `id` is the section's anchor.
pub(super) fn blocks(section: &Section, id: &str, lang: Language) -> Html {
    let name = section.title.get(lang);
    let said = section
        .blocks
        .iter()
        .filter_map(|block| if let Block::Note(note) = block { Some(note) } else { None });
    html! {
        @for block in &section.blocks {
            @match block {
                // The chart of the direct memory limit is drawn at the top of the page.
                Block::Note(_) | Block::Chart(Chart::Limit { .. }) => {}
                Block::Table(each) | Block::Details(each) => { (table(each, name, lang)) }
                Block::Chart(each) => { (chart(each, id, None, lang)) }
                Block::Ways(all, left) => { ul.ways { @for each in all { (way(each, lang)) } } (rest(*left, lang)) }
                Block::Judged(heads, all) => { (judged(heads, all, name, lang)) }
                Block::Differ(heads, all) => { (differ(heads, all, name, lang)) }
            }
        }
        (notes(&said.collect::<Vec<_>>(), lang))
    }
}

fn words(heads: &[Text; 3]) -> Vec<(Kind, Text)> {
    let heads = heads.iter().filter(|head| !head.en.is_empty());
    heads.map(|head| (Kind::Words, head.clone())).collect()
}

fn judged(heads: &[Text; 3], all: &[Judged], name: &str, lang: Language) -> Html {
    let heads = words(heads);
    let rows = html! {
        @for Judged { tone, word, what, why } in all {
            tr {
                th scope="row" { bdi { (what.get(lang)) } }
                td.words { span.badge.good[*tone == Tone::Good].warning[*tone == Tone::Warning] { (word.get(lang)) } }
                @if heads.len() > 2 { td.words { (why.get(lang)) } }
            }
        }
    };
    scrolling(name, &heads, rows, lang)
}

fn differ(heads: &[Text; 3], all: &[[Text; 3]], name: &str, lang: Language) -> Html {
    let rows = html! {
        @for [name, before, after] in all {
            tr {
                th scope="row" { code { bdi { (name.get(lang)) } } }
                @for value in [before, after] { td.words { bdi { (value.get(lang)) } } }
            }
        }
    };
    scrolling(name, &words(heads), rows, lang)
}

/// The citations of the evidence, if there are any. Consecutive citations of one line share a heading.
pub(super) fn places(proofs: &[Proof], lang: Language) -> Html {
    let mut before = None;
    html! {
        @if !proofs.is_empty() {
            dt { (text!("evidence", "证据").get(lang)) }
            dd { ul.proofs {
                @for Proof { file, line, says } in proofs.iter().take(PROOFS) {
                    li {
                        @if before.replace((file, line)) != Some((file, line)) {
                            code.place { bdi { (file.display()) } @if *line > 0 { ":" (line) } }
                        }
                        bdi { (says.get(lang)) }
                    }
                }
                @if proofs.len() > PROOFS { li.soft { (more((proofs.len() - PROOFS) as u64).get(lang)) } }
            } }
        }
    }
}

pub(super) fn notes(notes: &[&Note], lang: Language) -> Html {
    let class = |tone| match tone {
        Tone::Plain => None,
        Tone::Good => Some("good"),
        Tone::Warning => Some("warn"),
    };
    html! {
        @if !notes.is_empty() { ul.plain { @for note in notes { li class=[class(note.tone)] { (note.text.get(lang)) } } } }
    }
}

/// A table that scrolls by itself where the page is narrower than it.
fn scrolling(name: &str, heads: &[(Kind, Text)], rows: Html, lang: Language) -> Html {
    let sizes = heads.iter().filter(|(kind, _)| matches!(kind, Kind::Bytes | Kind::Sizes | Kind::Exact));
    html! {
        div.scroll role="region" tabindex="0" aria-label=(name) {
            table class=[(sizes.count() <= 1).then_some("one")] {
                thead { tr { @for (kind, head) in heads { th scope="col" class=[class_of(*kind)] { (head.get(lang)) } } } }
                tbody { (rows) }
            }
        }
    }
}

fn class_of(kind: Kind) -> Option<&'static str> {
    (kind == Kind::Words).then_some("words")
}

fn table(table: &Table, name: &str, lang: Language) -> Html {
    let rows = html! {
        @for row in &table.rows {
            tr {
                @for (column, (each, (kind, _))) in row.iter().zip(&table.heads).enumerate() {
                    @if column == 0 { th scope="row" { (cell(each, lang)) } } @else { td class=[class_of(*kind)] { (cell(each, lang)) } }
                }
            }
        }
    };
    html! { (scrolling(name, &table.heads, rows, lang)) (rest(table.more, lang)) }
}

fn cell(cell: &Cell, lang: Language) -> Html {
    match cell {
        Cell::Nothing => html! {},
        Cell::Text(says) => html! { bdi { (says.get(lang)) } },
        Cell::Part(says) => html! { bdi.part { (says.get(lang)) } },
        Cell::Count(count) => html! { (exact(*count)) },
        Cell::Of(part, whole) => html! { (exact(*part)) (text!(" of ", "/").get(lang)) (exact(*whole)) },
        Cell::Bytes(value) => html! { (exact(*value)) small { (human(*value)) } },
        Cell::Difference(value) => html! { (signed(*value)) },
        Cell::Share(share) => html! { (format!("{:.1} %", share * 100.0)) },
    }
}

fn rest(left: u64, lang: Language) -> Html {
    html! { @if left > 0 { p.soft { (more(left).get(lang)) } } }
}

fn way(way: &Way, lang: Language) -> Html {
    let (count, buffers) = (exact(way.buffers), if way.buffers == 1 { "buffer" } else { "buffers" });
    let buffers = text!(" · {count} {buffers}", " · {count} 个缓冲区");
    html! {
        li {
            div.between {
                b { bdi { (way.name) } }
                span.n { (exact(way.bytes)) " " small { (human(way.bytes)) (buffers.get(lang)) } }
            }
            @if !way.path.is_empty() {
                ol class=[way.complete.then_some("rooted")] { @for step in &way.path { li { bdi { (step) } } } }
            }
        }
    }
}

/// The section that lists each evidence file's recognized kinds and the parts that could not be parsed.
pub(super) fn files(evidence: &Evidence, id: &str, title: &Text, lang: Language) -> Html {
    let heads = [
        (Kind::Words, text!("file", "文件")),
        (Kind::Words, text!("recognized as", "识别为")),
        (Kind::Count, text!("lines", "行数")),
        (Kind::Words, text!("not parsed", "未能理解之处")),
    ];
    let rows = html! { @for each in &evidence.files { (file(each, lang)) } };
    html! { section id=(id) { h2 { (title.get(lang)) } (scrolling(title.get(lang), &heads, rows, lang)) } }
}

fn file(file: &FileNote, lang: Language) -> Html {
    let mut kinds: Vec<_> = file.kinds.iter().map(|kind| kind.label()).collect();
    kinds.extend(kinds.is_empty().then(|| {
        text!(
            "format not recognized; if it is text, convert it to UTF-8",
            "不是可识别的类型；若是文本，请转换为 UTF-8"
        )
    }));
    let line = |line| text!("line {line}: ", "第 {line} 行：");
    html! {
        tr {
            th scope="row" { code { bdi { (file.path.display()) } } }
            td.words { (Text::join(&kinds, ", ", "、").get(lang)) }
            td { @if file.lines > 0 && !file.kinds.contains(&FileKind::HeapDump) { (exact(file.lines)) } }
            td.words {
                @if !file.problems.is_empty() {
                    ul.plain {
                        @for problem in &file.problems {
                            li.warn { @if problem.line > 0 { (line(problem.line).get(lang)) } bdi { (problem.text.get(lang)) } }
                        }
                    }
                }
            }
        }
    }
}
