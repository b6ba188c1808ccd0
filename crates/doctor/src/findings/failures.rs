//! Summarizes logged failures: how many there were, when, and in which threads.

use std::collections::{BTreeMap, BTreeSet};

use super::{Model, Text, exact, text};
use crate::evidence::{OutOfMemory, ThreadRole, excerpt};
use crate::model::owner::is_client;
use crate::secrets::REDACTED;

/// Counts the failures of the latest date in a user's report, and returns a remark about the failures of earlier dates.
pub(super) fn tally(model: &Model<'_>, failures: &[(usize, &OutOfMemory)]) -> (u64, Text) {
    let first = failures.iter().filter_map(|failure| model.date(*failure)).min();
    let mut days = BTreeMap::<u32, u64>::new();
    for failure in failures {
        *days.entry(model.date(*failure).or(first).unwrap_or(0)).or_default() += failure.1.repeats.count;
    }
    let date = |day: u32| format!("{}-{:02}-{:02}", day / 10_000, day / 100 % 100, day % 100);
    let (last, count) = days.pop_last().unwrap_or_default();
    let earlier: Vec<_> =
        days.iter().rev().take(3).map(|(day, count)| format!("{}: {count}", date(*day))).collect();
    match (date(last), earlier.join(", ")) {
        (_, earlier) if earlier.is_empty() => (count, Text::verbatim("")),
        (last, earlier) => (count, text!(" on {last} (earlier, {earlier})", "（{last}；此前 {earlier}）")),
    }
}

/// Summarizes failures by thread role, as in "3 allocations failed in network threads".
pub(super) fn failed_in(model: &Model<'_>, failures: &[(usize, &OutOfMemory)]) -> Text {
    let (count, when) = tally(model, failures);
    let places: BTreeSet<Text> = failures
        .iter()
        .filter_map(|(_, failure)| match &failure.role {
            ThreadRole::Other if is_client(failure) => Some(text!("a Kafka client", "Kafka 客户端")),
            ThreadRole::Other => {
                failure.threads.iter().find(|name| *name != REDACTED).map(|name| excerpt(name).into())
            }
            role => Some(role.label()),
        })
        .collect();
    let (noun, count) = (if count == 1 { "allocation" } else { "allocations" }, exact(count));
    if places.is_empty() {
        return text!("{count} {noun} failed{when}; thread unknown", "{count} 次分配失败{when}，线程未知"; when);
    }
    let places = Text::join(places.iter().take(6), ", ", "、");
    text!("{count} {noun} failed in {places}{when}", "{count} 次分配失败{when}，来自{places}"; places, when)
}
