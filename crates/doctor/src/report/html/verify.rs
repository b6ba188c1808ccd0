//! Renders the result of `weir doctor --verify` as an HTML page.

use maud::{Html, html};

use crate::evidence::Evidence;
use crate::language::{Language, text};
use crate::verify::{Check, Outcome, Verification};

use super::parts::{badges, files, page, places};

/// The acceptance criteria of a fix, as a page of HTML.
pub fn verification_html(verification: &Verification, evidence: &Evidence, lang: Language) -> String {
    let outcomes = [Outcome::Fails, Outcome::NotJudged, Outcome::Skipped, Outcome::Passes];
    let mut counts =
        outcomes.map(|outcome| (class(outcome), outcome.label(), verification.count(outcome))).to_vec();
    counts.retain(|(.., count)| *count > 0);
    let (checks, files_title) = (text!("Checks", "检查项"), text!("Evidence", "证据"));
    let main = html! {
        section id="checks" { h2 { (checks.get(lang)) } @for each in &verification.checks { (check(each, lang)) } }
        (files(evidence, "evidence", &files_title, lang))
    };
    let links = [("checks".into(), checks), ("evidence".into(), files_title)];
    page(&verification.verdict_text(), badges(&counts, lang), &links, main, lang)
}

/// Returns the CSS class that colours the outcome of a check.
fn class(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Passes => "good",
        Outcome::Fails => "critical",
        Outcome::NotJudged => "warning",
        Outcome::Skipped => "note",
    }
}

fn check(check: &Check, lang: Language) -> Html {
    html! {
        article class={ "finding " (class(check.outcome)) } data-id=(check.id) data-outcome=(check.outcome.name()) {
            header {
                div.between {
                    span.badge { (check.outcome.label().get(lang)) }
                    span.id { (check.id) @if check.required { (text!(" (required)", "（必需）").get(lang)) } }
                }
                h3 { (check.criterion.get(lang)) }
            }
            dl.parts {
                dt { (text!("result", "结果").get(lang)) }
                dd { p { (check.says.get(lang)) } }
                (places(&check.evidence, lang))
            }
        }
    }
}
