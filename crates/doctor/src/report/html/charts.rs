//! Draws a report's charts as inline SVG. Widths are given as percentages, so that a chart keeps its proportions and its
//! text size at any page width. Every element of a chart has a title, and a table beside the chart lists its figures.

use maud::{Html, html};

use crate::account::Spread;
use crate::catalog::{short, short_step};
use crate::format::{exact, human};
use crate::graph::Icicle;
use crate::language::{Language, Text, text};
use crate::report::model::{Bar, Chart, Segment};
use crate::terminal::{fit, text_columns};

/// The maximum width of a chart label in columns, chosen for a narrow page. A Chinese character takes two columns.
const LABEL: usize = 34;
/// The characters of a label that fit across a chart on a desktop's screen.
const CHART_COLUMNS: u128 = 100;

/// `asked` is the size of the largest direct memory allocation that failed.
pub(super) fn chart(chart: &Chart, id: &str, asked: Option<u64>, lang: Language) -> Html {
    match chart {
        Chart::Limit { bars, limit } => {
            limit_chart(bars, *limit, id, asked.filter(|_| limit.is_some()), lang)
        }
        Chart::Groups(groups) => {
            html! { div.pair { (sum_chart(groups, id, lang)) (spread_chart(groups, id, lang)) } }
        }
        Chart::Pairs(pairs) => pair_chart(pairs, id, lang),
        Chart::Icicle { icicles, live_bytes, free_bytes } => html! {
            @if *free_bytes > 0 { (free_chart(*live_bytes, *free_bytes, id, lang)) }
            (icicle_chart(icicles, *live_bytes, id, lang))
        },
    }
}

fn percent(part: u64, whole: u64) -> String {
    if whole == 0 { "0%".into() } else { format!("{:.4}%", part as f64 * 100.0 / whole as f64) }
}

/// A chart, with a title and the parts of a description for screen readers.
fn svg(id: &str, height: usize, (title, parts): (&Text, &[Text]), shapes: Html, lang: Language) -> Html {
    html! {
        svg.chart role="img" width="100%" height=(height) aria-labelledby={ (id) "-t " (id) "-d" } {
            title id={ (id) "-t" } { (title.get(lang)) }
            desc id={ (id) "-d" } { (Text::join(parts, "; ", "；").get(lang)) }
            (shapes)
        }
    }
}

fn label(x: &str, y: usize, anchor: &str, says: &str) -> Html {
    html! { text x=(x) y=(y) text-anchor=(anchor) { (says) } }
}

/// The labels at both ends of the row at `y`.
fn labels(y: usize, start: &str, end: &str) -> Html {
    html! { (label("0", y + 13, "start", start)) (label("100%", y + 13, "end", end)) }
}

/// A rectangle for `bytes` from `offset` on, in a chart whose width stands for `scale` bytes.
fn part(kind: &str, [offset, bytes, scale]: [u64; 3], (y, height): (usize, usize), tooltip: &str) -> Html {
    html! {
        rect class={ "k k-" (kind) } x=(percent(offset, scale)) y=(y) width=(percent(bytes, scale)) height=(height)
            data-bytes=(bytes) { title { (tooltip) } }
    }
}

fn line(class: &str, x: &str, top: usize, bottom: usize) -> Html {
    html! { line class=(class) x1=(x) x2=(x) y1=(top) y2=(bottom) {} }
}

fn sized(label: &Text, value: u64) -> Text {
    let (exact, readable) = (exact(value), human(value));
    text!("{label}: {exact} bytes ({readable})", "{label}：{exact} 字节（{readable}）"; label)
}

fn limit_chart(bars: &[Bar], limit: Option<u64>, id: &str, asked: Option<u64>, lang: Language) -> Html {
    let sum = |segments: &[Segment]| {
        let taken = segments.iter().filter(|segment| segment.kind != "left");
        taken.fold(0, |sum, segment| segment.bytes.saturating_add(sum))
    };
    let taken = bars.first().map_or(0, |bar| sum(&bar.segments));
    let request = asked.map(|bytes| taken.saturating_add(bytes));
    let scale =
        bars.iter().map(|bar| sum(&bar.segments)).chain(limit).chain(request).max().unwrap_or(0).max(1);
    let asked = asked.map(|bytes| Segment {
        kind: "asked",
        label: text!("largest failed allocation", "最大的失败申请"),
        bytes,
    });
    let (top, row) = (22, 62);
    let draw = |Segment { kind, label, bytes }: &Segment, offset, place| {
        part(kind, [offset, *bytes, scale], place, sized(label, *bytes).get(lang))
    };
    let shapes = html! {
        @for (y, bar) in (top..).step_by(row).zip(bars) {
            (label("0", y + 12, "start", bar.label.get(lang)))
            @for (index, segment) in bar.segments.iter().enumerate() { (draw(segment, sum(&bar.segments[..index]), (y + 20, 30))) }
            @if let Some(asked) = asked.as_ref().filter(|_| y == top) { (draw(asked, taken, (y + 23, 24))) }
        }
        @if let Some(limit) = limit {
            @let says = text!("limit {n} ({size})", "上限 {n}（{size}）", n = exact(limit), size = human(limit));
            (label(&percent(limit, scale), 12, if limit > scale / 2 { "end" } else { "start" }, says.get(lang)))
            (line("limit", &percent(limit, scale), 17, top + 54))
        }
    };
    let item = |Segment { kind, label, bytes }: &Segment, of: Option<u64>| {
        html! {
            li {
                svg width="12" height="12" aria-hidden="true" { rect width="12" height="12" class={ "k k-" (kind) } {} }
                span { (label.get(lang)) }
                span.n { (exact(*bytes)) }
                small {
                    (human(*bytes))
                    @if let Some(whole) = of { (format!(" · {:.1} %", *bytes as f64 * 100.0 / whole as f64)) }
                }
            }
        }
    };
    let parts: Vec<_> =
        bars.iter().flat_map(|bar| &bar.segments).map(|it| sized(&it.label, it.bytes)).collect();
    html! {
        figure.fill {
            (svg(id, top + row * bars.len(), (&text!("Direct memory usage", "直接内存被什么占用"), &parts), shapes, lang))
            ul.legend {
                @for (index, bar) in bars.iter().enumerate() {
                    @for segment in &bar.segments { (item(segment, limit.filter(|_| index == 0))) }
                }
                @if let Some(asked) = &asked { (item(asked, limit)) }
            }
        }
    }
}

/// Draws the live and the free part of the heap. The icicle chart has its own scale, to stay readable in an empty heap.
fn free_chart(live_bytes: u64, free_bytes: u64, id: &str, lang: Language) -> Html {
    let (live, free, all) =
        (text!("heap in use", "已用的堆"), text!("free", "空闲"), live_bytes.saturating_add(free_bytes));
    let named = |name: &Text, bytes| format!("{} · {}", name.get(lang), human(bytes));
    let parts = [sized(&live, live_bytes), sized(&free, free_bytes)];
    let shapes = html! {
        (labels(0, &named(&live, live_bytes), &named(&free, free_bytes)))
        (part("holder", [0, live_bytes, all], (20, 14), parts[0].get(lang)))
        (part("left", [live_bytes, free_bytes, all], (20, 14), parts[1].get(lang)))
    };
    html! { figure { (svg(&format!("{id}-free"), 36, (&text!("Heap usage", "堆的占用"), &parts), shapes, lang)) } }
}

/// Draws the heap's icicle chart: all live objects on top, and below each box the fields that hold its bytes.
fn icicle_chart(icicles: &[Icicle], live_bytes: u64, id: &str, lang: Language) -> Html {
    let row = 26;
    let title = text!("Paths from the GC roots to the holders of the heap", "从 GC 根到堆持有者的路径");
    let whole = text!("live objects", "存活对象");
    let draw = |kind: &str, y: usize, (offset, bytes): (u64, u64), name: &str, says: &Text| {
        // The label loses its size and then its class until it fits. The tooltip has all of it.
        let forms = [format!("{} · {name}", human(bytes)), name.to_owned(), short(name).to_owned()];
        let columns = u128::from(bytes) * CHART_COLUMNS / u128::from(live_bytes.max(1));
        html! {
            (part(kind, [offset, bytes, live_bytes], (y, row), sized(says, bytes).get(lang)))
            @if let Some(form) = forms.iter().find(|form| text_columns(form) as u128 <= columns) {
                // A nested `svg` element clips the label to its box at any page width.
                svg.name x=(percent(offset, live_bytes)) y=(y) width=(percent(bytes, live_bytes)) height=(row) {
                    (label("98%", 17, "end", form))
                }
            }
        }
    };
    let shapes = html! {
        (draw("path", 0, (0, live_bytes), whole.get(lang), &whole))
        @for icicle in icicles {
            @let kind = icicle.holder.map_or("path", |index| if index == 0 { "first" } else { "holder" });
            @let steps = icicle.steps.iter().map(|step| short_step(step)).collect::<Vec<_>>().join(" → ");
            (draw(kind, row * (icicle.row + 1), (icicle.offset_bytes, icicle.bytes), &icicle.label(), &steps.into()))
        }
    };
    let rows = icicles.iter().map(|icicle| icicle.row + 2).max().unwrap_or(1);
    html! { figure.icicle { (svg(&format!("{id}-icicle"), row * rows, (&title, &[sized(&whole, live_bytes)]), shapes, lang)) } }
}

/// A chart with a caption, and one row of the height `row` for each of `parts`.
fn figure(
    class: &str,
    id: &str,
    row: usize,
    (title, parts): (&Text, &[Text]),
    shapes: Html,
    lang: Language,
) -> Html {
    let chart = svg(&format!("{id}-{class}"), row * parts.len(), (title, parts), shapes, lang);
    html! { figure class=(class) { figcaption { (title.get(lang)) } (chart) } }
}

/// Draws two bars for each item: before and after.
fn pair_chart(pairs: &[(Text, u64, u64)], id: &str, lang: Language) -> Html {
    let (row, title) = (48, text!("Bytes before (pale) and after", "之前（浅色）与之后的字节数"));
    let describe = |(of, before, after): &(Text, u64, u64)| {
        let (before, after) = (exact(*before), exact(*after));
        text!("{of}: {before} → {after} bytes", "{of}：{before} → {after} 字节"; of)
    };
    let parts: Vec<_> = pairs.iter().map(describe).collect();
    let most = pairs.iter().map(|(_, before, after)| (*before).max(*after)).max().unwrap_or(0);
    let shapes = html! {
        @for ((y, (of, before, after)), says) in (0..).step_by(row).zip(pairs).zip(&parts) {
            (labels(y, &fit(of.get(lang), LABEL * 2), &format!("{} → {}", human(*before), human(*after))))
            (part("range before", [0, *before, most], (y + 19, 9), says.get(lang)))
            (part("cached sum", [0, *after, most], (y + 30, 9), says.get(lang)))
        }
    };
    figure("pairs", id, row, (&title, &parts), shapes, lang)
}

fn sum_chart(groups: &[(Text, Spread)], id: &str, lang: Language) -> Html {
    let (row, title) = (38, text!("Bytes by thread group", "各线程组的字节数"));
    let parts: Vec<_> = groups.iter().map(|(label, spread)| sized(label, spread.sum)).collect();
    let most = groups.iter().map(|(_, spread)| spread.sum).max().unwrap_or(0);
    let shapes = html! {
        @for ((y, (of, spread)), says) in (0..).step_by(row).zip(groups).zip(&parts) {
            (labels(y, &fit(of.get(lang), LABEL), &human(spread.sum)))
            (part("track", [0, most, most], (y + 19, 9), of.get(lang)))
            (part("cached sum", [0, spread.sum, most], (y + 19, 9), says.get(lang)))
        }
    };
    figure("sums", id, row, (&title, &parts), shapes, lang)
}

fn spread_chart(groups: &[(Text, Spread)], id: &str, lang: Language) -> Html {
    let (row, title) =
        (38, text!("Bytes per thread: min to max, P50 to P95", "单个线程的字节数：最小至最大，P50 至 P95"));
    let describe = |(of, spread): &(Text, Spread)| {
        let [min, p50, p95, max] = [spread.min, spread.p50, spread.p95, spread.max].map(exact);
        text!("{of}: min {min}, P50 {p50}, P95 {p95}, max {max}", "{of}：最小 {min}，P50 {p50}，P95 {p95}，最大 {max}"; of)
    };
    let parts: Vec<_> = groups.iter().map(describe).collect();
    let most = groups.iter().map(|(_, spread)| spread.max).max().unwrap_or(0);
    let shapes = html! {
        @for ((y, (of, spread)), says) in (0..).step_by(row).zip(groups).zip(&parts) {
            @let Spread { min, p50, p95, max, .. } = *spread;
            @let ends = if min == max { human(max) } else { format!("{} – {}", human(min), human(max)) };
            (labels(y, &fit(of.get(lang), LABEL), &ends))
            (part("track", [0, most, most], (y + 19, 9), of.get(lang)))
            (part("range", [min, max.saturating_sub(min), most], (y + 22, 3), says.get(lang)))
            (part("cached box", [p50, p95.saturating_sub(p50), most], (y + 19, 9), says.get(lang)))
            // The tick that marks the median is drawn even if all threads have the same value.
            (line("tick", &percent(p50, most), y + 17, y + 30))
        }
    };
    figure("spreads", id, row, (&title, &parts), shapes, lang)
}
