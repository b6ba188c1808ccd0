//! Renders the demo's report as a self-contained HTML page with a table and a chart, in a light and a dark theme.

use maud::{DOCTYPE, Html, html};

use super::report::{Report, size};

const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 320.0;
/// The most points in the chart's line. More would not be visible.
const POINTS: usize = 1000;

const STYLE: &str = "
:root { color-scheme: light dark; --ground: #f6f8fa; --card: #fff; --ink: #17212b; --soft: #64748b; --line: #dde4ea;
  --water: #1d7fb8; --fill: #1d7fb833; --crest: #d64545; --phase: #00000009; --good: #2a8f5b }
@media (prefers-color-scheme: dark) { :root { --ground: #0e151b; --card: #17212a; --ink: #e6edf3; --soft: #8b9cab;
  --line: #27343f; --water: #45a8e0; --fill: #45a8e033; --crest: #ff7b72; --phase: #ffffff0d; --good: #56c48a } }
body { margin: 0; background: var(--ground); color: var(--ink); font: 15px/1.5 system-ui, sans-serif }
main { max-width: 1080px; margin: 0 auto; padding: 28px 16px 48px }
h1 { font-size: 22px; margin: 0 0 4px } p { margin: 0 0 18px; color: var(--soft) }
.card { background: var(--card); border: 1px solid var(--line); border-radius: 10px; padding: 16px; margin: 0 0 16px;
  overflow-x: auto }
svg { width: 100%; height: auto; display: block } svg text { font-size: 13px; fill: var(--soft) }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums }
td { padding: 7px 16px 7px 0; border-top: 1px solid var(--line); vertical-align: top }
tr:first-child td { border-top: 0 } td:first-child { font-weight: 600 }
.verdict { font-size: 17px; font-weight: 600 } .good { color: var(--good) } .bad { color: var(--crest) }
";

/// Reduces the memory samples for the chart: splits them into at most [`POINTS`] equal parts and keeps the largest of each.
fn downsampled(samples: &[(f64, u64)]) -> impl Iterator<Item = (f64, u64)> {
    let each = samples.len().div_ceil(POINTS).max(1);
    samples.chunks(each).filter_map(|part| part.iter().copied().max_by_key(|(_, bytes)| *bytes))
}

fn chart(report: &Report) -> Html {
    let limit = report.limit().max(1);
    let top = limit.max(report.peak()) as f64 * 1.08;
    let end = report.memory.last().map_or(1.0, |(at, _)| at.max(0.001));
    let x = |at: f64| at / end * WIDTH;
    let y = |bytes: f64| HEIGHT - bytes / top * HEIGHT;
    let points =
        downsampled(&report.memory).map(|(at, bytes)| format!("{:.1} {:.1}", x(at), y(bytes as f64)));
    let line = Vec::from_iter(points).join("L");
    let (began, ended, crest) = (x(report.phases.0), x(report.phases.1), y(limit as f64));
    let rounded = |value: f64| format!("{value:.1}");
    html! {
        svg viewBox={ "-70 -14 " (WIDTH + 80.0) " " (HEIGHT + 44.0) } role="img" aria-label="Anonymous memory against the budget" {
            rect x=(rounded(began)) y="0" width=(rounded(ended - began)) height=(HEIGHT) fill="var(--phase)" {}
            @for bytes in (0..=4).map(|quarter| limit / 4 * quarter) {
                path d={ "M0 " (rounded(y(bytes as f64))) "H" (WIDTH) } stroke="var(--line)" {}
                text x="-8" y=(rounded(y(bytes as f64) + 4.0)) text-anchor="end" { (size(bytes)) }
            }
            @if let Some((first, _)) = report.memory.first() {
                path d=(format!("M{line}L{WIDTH} {HEIGHT}L{:.1} {HEIGHT}Z", x(*first))) fill="var(--fill)" {}
                path d={ "M" (line) } fill="none" stroke="var(--water)" stroke-width="2" {}
            }
            path d={ "M0 " (rounded(crest)) "H" (WIDTH) } stroke="var(--crest)" stroke-width="2" stroke-dasharray="8 6" {}
            text x="6" y=(rounded(crest - 5.0)) style="fill:var(--crest)" { "memory.budget.bytes" }
            @for (at, phase) in [(0.0, "idle"), (began, "attack"), (ended, "after")] {
                text x=(rounded(at + 4.0)) y=(HEIGHT + 18.0) { (phase) }
            }
            text x=(WIDTH) y=(HEIGHT + 18.0) text-anchor="end" { (format!("{end:.0} s")) }
        }
    }
}

/// Renders the demo's report as an HTML page.
pub(super) fn render(report: &Report) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "weir demo" }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body { main {
                h1 { "weir demo" }
                p { (report.plan.sentence()) }
                div class={ "card verdict " (if report.faults().is_empty() { "good" } else { "bad" }) } { (report.verdict()) }
                div.card { (chart(report)) }
                div.card { table { @for row in report.rows() { tr { @for cell in row { td { (cell) } } } } } }
            } }
        }
    };
    page.into_string()
}
