//! Renders the comparison of two captures as an HTML page.

use maud::html;

use crate::evidence::Evidence;
use crate::language::{Language, Text, text};
use crate::report::model::Section;

use super::ROWS;
use super::parts::{files, page, section};

/// Renders an HTML page from the headline and the sections that `report` builds for a given row limit.
pub(crate) fn sections_html(
    report: impl FnOnce(usize) -> (Option<Text>, Vec<Section>),
    before: &Evidence,
    after: &Evidence,
    lang: Language,
) -> String {
    let (headline, sections) = report(ROWS);
    let title = headline.unwrap_or_else(|| text!("What changed between two captures", "两次采集之间的变化"));
    let sides = [
        ("evidence-before", text!("Evidence before", "之前的证据"), before),
        ("evidence-after", text!("Evidence after", "之后的证据"), after),
    ];
    let links = sections.iter().map(|section| (section.id, &section.title));
    let links = links.chain(sides.iter().map(|(id, title, _)| (*id, title)));
    let links: Vec<_> = links.map(|(id, title)| (id.to_owned(), title.clone())).collect();
    let main = html! {
        @for each in &sections { (section(each, each.id, lang)) }
        @for (id, title, evidence) in &sides { (files(evidence, id, title, lang)) }
    };
    page(&title, html! {}, &links, main, lang)
}
