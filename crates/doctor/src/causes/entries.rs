//! Says in sentences what a holder's entries have in common, and what varies among them.

use std::cmp::Reverse;

use crate::catalog::short;
use crate::format::{exact, human};
use crate::graph::{Entries, Field};
use crate::language::{Text, text};

/// The most fields that one sentence names.
const MAX_FIELDS: usize = 3;
/// Smaller arrays do not explain a heap.
const MIN_ARRAY_BYTES: u64 = 64;

pub(crate) fn describe(entries: &Entries) -> Text {
    let Entries { class, count, sampled, fields, .. } = entries;
    let (class, all, sampled) = (short(class), exact(*count), exact(*sampled));
    let first =
        text!("Compared {sampled} of {all} × {class}.", "已比较 {all} 个 {class} 中的 {sampled} 个。");
    let copies = entries.copies.map(|(same, read)| {
        text!(
            "They are copies of one value: {same} of {read} have the same content.",
            "它们是同一个值的副本：{read} 个中有 {same} 个内容相同。"
        )
    });
    let copied =
        list(fields.iter().filter(|it| it.is_copied && copies.is_none()), |field| match field.values {
            1 => text!("one value", "同一个值"),
            values => text!("{values} values", "{values} 个值"),
        });
    // Names come first. Numbers come last, because counters and times differ in almost any entries.
    let mut ranked: Vec<_> = fields.iter().filter(|it| !it.is_copied).collect();
    ranked.sort_by_key(|it| (it.name.is_none(), it.is_number, it.name.as_ref().map(|_| Reverse(it.values))));
    let varying = list(ranked.iter().copied().filter(|it| it.values > 1), |field| {
        let (values, name) =
            (field.values, field.name.as_ref().map_or(String::new(), |name| format!(", \"{name}\"")));
        text!("{values} values{name}", "{values} 个值{name}")
    });
    // Only the first element of a collection is read, so the others may differ.
    let is_equal = |field: &Field| field.values == 1 && !field.path.contains("[]");
    let equal = list(
        ranked.iter().copied().filter(|it| is_equal(it) && (copies.is_none() || it.name.is_some())),
        |field| field.name.as_ref().map_or(String::new(), |name| format!("\"{name}\"")).into(),
    );
    let mut arrays: Vec<_> =
        fields.iter().filter(|it| it.array_bytes.is_some_and(|[.., most]| most >= MIN_ARRAY_BYTES)).collect();
    arrays.sort_by_key(|it| Reverse(it.array_bytes.map(|[_, median, most]| (median, most))));
    let arrays = list(arrays.into_iter(), |field| match field.array_bytes.unwrap_or_default().map(human) {
        [least, _, most] if least == most => least.into(),
        [least, median, most] => {
            text!("{least} to {most}, median {median}", "{least} 至 {most}，中位数 {median}")
        }
    });
    let sentences = [
        Some(first),
        copies.clone(),
        copied.map(|list| text!("Each has its own copy of {list}.", "每个条目各有一份 {list}的副本。"; list)),
        varying.map(|list| text!("They differ in {list}.", "不同之处：{list}。"; list)),
        equal.map(|list| text!("They are equal in {list}.", "相同之处：{list}。"; list)),
        arrays.map(|list| text!("Their arrays are {list}.", "其中的数组：{list}。"; list)),
    ];
    Text::join(sentences.iter().flatten(), " ", "")
}

/// The first fields, each with its `remark` in parentheses.
fn list<'a>(fields: impl Iterator<Item = &'a Field>, remark: impl Fn(&Field) -> Text) -> Option<Text> {
    let item = |field: &Field| {
        let path =
            if field.path.is_empty() { text!("the content", "内容") } else { field.path.as_str().into() };
        match remark(field) {
            remark if remark.en.is_empty() => path,
            remark => text!("{path} ({remark})", "{path}（{remark}）"; path, remark),
        }
    };
    let items: Vec<_> = fields.take(MAX_FIELDS).map(item).collect();
    (!items.is_empty()).then(|| Text::join(&items, ", ", "、"))
}
