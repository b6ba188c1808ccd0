//! Which holders of the heap grew between two dumps. They are matched by field, or by their row in the table of known holders.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::sections::{ROWS, changed, headline, sections, text_of};
use super::{Comparison, Pair};
use crate::evidence::{Bundle, Evidence};
use crate::format::human;
use crate::graph::{Holders, short_step};
use crate::language::{Language, Text, text};
use crate::report::model::{Block, Chart, Section};
use crate::report::sections_html;
use crate::terminal::Layout;

/// The change of the heap between two captures that were read with [`crate::evidence::Bundle::read_dump`].
#[derive(Debug, Clone)]
pub struct Growth {
    live_bytes: Pair,
    /// The heap holders found in either dump, with their sizes before and after, ordered by largest growth first.
    holders: Vec<(String, Pair)>,
}

fn last_holders(bundle: &Bundle) -> Option<&Holders> {
    bundle.heaps.iter().max_by_key(|heap| heap.time_ms)?.holders.as_ref().ok()
}

impl Growth {
    /// Computes the heap's growth between two captures. Returns `None` unless both have a dump whose holders were found.
    pub fn of(before: &Bundle, after: &Bundle) -> Option<Self> {
        let (before, after) = (last_holders(before)?, last_holders(after)?);
        let (mut keys, mut holders) = (Vec::new(), Vec::new());
        for holder in after.largest.iter().chain(&before.largest) {
            if !keys.contains(&holder.key()) {
                keys.push(holder.key());
                let bytes = |side: &Holders| side.sizes.get(holder.key()).copied().unwrap_or(0);
                holders.push((holder.field.clone(), Pair { before: bytes(before), after: bytes(after) }));
            }
        }
        holders.sort_by_key(|(_, pair)| Reverse(pair.change()));
        Some(Self { live_bytes: Pair { before: before.live_bytes, after: after.live_bytes }, holders })
    }

    /// Renders the comparison of two captures as text, including the heap's growth.
    pub fn text(&self, comparison: &Comparison, layout: Layout) -> String {
        let (headline, sections) = self.report(comparison, ROWS);
        text_of(headline, &sections, layout)
    }

    /// Renders the comparison of two captures as an HTML page, including the heap's growth.
    pub fn html(
        &self,
        comparison: &Comparison,
        before: &Evidence,
        after: &Evidence,
        language: Language,
    ) -> String {
        sections_html(|rows| self.report(comparison, rows), before, after, language)
    }

    /// The change of the heap as JSON.
    pub fn to_json(&self) -> Value {
        let holders = self
            .holders
            .iter()
            .map(|(field, bytes)| json!({ "field": field, "reached_bytes": super::json::pair(*bytes) }));
        json!({ "live_bytes": super::json::pair(self.live_bytes), "holders": holders.collect::<Vec<_>>() })
    }

    /// Builds the headline and sections; the memory area that changed more comes first.
    fn report(&self, comparison: &Comparison, rows: usize) -> (Option<Text>, Vec<Section>) {
        let named: Vec<_> = self.holders.iter().map(|(field, pair)| (short_step(field), *pair)).collect();
        let grown = named.iter().filter(|(_, pair)| pair.change() > 0).take(ROWS);
        let drawn: Vec<_> =
            grown.map(|(name, pair)| (Text::verbatim(name), pair.before, pair.after)).collect();
        let most = drawn.first().map_or(Text::verbatim(""), |(name, before, after)| {
            text!(" {name} grew most, by {size}.", "{name} 增长最多：{size}。", size = human(after - before); name)
        });
        let mut heap = changed("holders", text!("Heap bytes by holder", "各持有者的堆字节数"), named, rows);
        if let Some(section) = heap.as_mut().filter(|_| !drawn.is_empty()) {
            section.blocks.insert(0, Block::Chart(Chart::Pairs(drawn)));
        }
        let others = sections(comparison, rows);
        let direct = comparison.figures.iter().find(|figure| figure.id == "direct_bytes");
        if direct.is_some_and(|direct| direct.pair.size() >= self.live_bytes.size()) {
            return (headline(comparison), others.into_iter().chain(heap).collect());
        }
        let (from, to) = (human(self.live_bytes.before), human(self.live_bytes.after));
        let headline = text!("The live heap went from {from} to {to}.{most}", "存活对象由 {from} 变为 {to}。{most}"; most);
        (Some(headline), heap.into_iter().chain(others).collect())
    }
}
