//! Measures what multiplies inside a holder, by descending through the fields that have most of its bytes.
//!
//! The descent follows up to 12 fields, and counts the objects in each. If one entry has most of the bytes, the report names that
//! entry and counts what is inside.

use std::collections::BTreeMap;

use super::census::LabelKind;
use super::choice::Choice;
use super::groups::Groups;
use super::objects::Graph;
use super::tree::{ROOT, Tree};

/// The most fields that are followed in one holder.
const MAX_LEVELS: usize = 12;
/// The most pairs of a field and a class that are counted.
const MAX_TALLIES: usize = 1 << 14;

/// The objects of the main class in the values of one field.
#[derive(Debug, Clone)]
pub(crate) struct Level {
    pub(crate) field: String,
    pub(crate) class: String,
    pub(crate) count: u64,
    /// Their number in the value that has most of the bytes, or else in the mean value.
    pub(crate) each: u64,
    pub(crate) bytes: u64,
    /// Whether no one of them has most of the bytes.
    pub(crate) is_spread: bool,
    /// Whether they are in collections, and are not the values themselves.
    pub(crate) are_entries: bool,
    /// The field's largest value.
    pub(super) value: u32,
}

impl Level {
    pub(crate) fn multiplies(&self) -> bool {
        self.is_spread && self.each >= 2
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Levels {
    /// The objects that have the holder's field, unless that is a static field or a local variable.
    pub(crate) owners: Option<Level>,
    /// The contents of that field, and then those of each field below it.
    pub(crate) inside: Vec<Level>,
}

impl Levels {
    pub(crate) fn all(&self) -> impl Iterator<Item = &Level> {
        self.owners.iter().chain(&self.inside)
    }

    /// The first level below the holder's own entries that multiplies.
    pub(crate) fn inner(&self) -> Option<&Level> {
        self.inside.iter().skip(1).find(|level| level.multiplies())
    }

    /// The entry that has most of the bytes, and what multiplies in it.
    pub(crate) fn descent(&self) -> Option<(&Level, &Level)> {
        self.inside.first().filter(|first| !first.is_spread).zip(self.inner())
    }
}

/// The levels of each holder, from its largest group in `tops`.
pub(super) fn of(
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    groups: &Groups,
    choice: &Choice,
    tops: &[u32],
) -> Vec<Levels> {
    let chains = chains(groups, choice, tops);
    let mut is_followed = vec![false; groups.0.len()];
    chains.iter().flatten().for_each(|group| is_followed[*group as usize] = true);
    let (mut values, mut tallies) = (vec![0_u64; groups.0.len()], BTreeMap::<(u32, u32), (u64, u64)>::new());
    for object in tree.objects().filter(|object| is_followed[tree.mark[*object as usize] as usize]) {
        let (group, class) = (tree.mark[object as usize], graph.class(object));
        let parent = Some(tree.parent[object as usize]).filter(|parent| *parent != ROOT);
        values[group as usize] += u64::from(parent.is_none_or(|parent| tree.mark[parent as usize] != group));
        if !graph.layout(object).is_container
            && (tallies.len() < MAX_TALLIES || tallies.contains_key(&(group, class)))
        {
            let (bytes, count) = tallies.entry((group, class)).or_default();
            // The first node of a linked list already has the bytes of the others.
            if parent.is_none_or(|parent| graph.class(parent) != class) {
                *bytes = bytes.saturating_add(tree.below[object as usize]);
            }
            *count += 1;
        }
    }
    let level = |index: u32, class: u32, count: u64, each: u64, largest_bytes: u64| {
        let group = &groups.0[index as usize];
        Level {
            field: graph.classes.step(group.label),
            class: graph.classes.name(class),
            count,
            each,
            bytes: group.bytes,
            is_spread: count >= 2 && largest_bytes <= group.bytes / 2,
            are_entries: graph.layout(group.largest.1).is_container,
            value: group.largest.1,
        }
    };
    let inside = |&index: &u32| {
        let group = &groups.0[index as usize];
        let ((_, class), (_, count)) =
            tallies.range((index, 0)..(index + 1, 0)).max_by_key(|(_, tally)| **tally)?;
        let each = match group.largest.0 > group.bytes / 2 {
            true => {
                (u128::from(*count) * u128::from(group.largest.0)).div_ceil(group.bytes.max(1).into()) as u64
            }
            false => count / values[index as usize].max(1),
        };
        Some(level(index, *class, *count, each.max(1), group.largest_part))
    };
    let owners = |top: u32| {
        let (group, count) = (&groups.0[top as usize], values[top as usize]);
        let label = graph.classes.census.labels[group.label as usize];
        matches!(label.kind, LabelKind::Field(_))
            .then(|| level(top, label.class, count, count, group.largest.0))
    };
    let levels = |chain: &Vec<u32>| Levels {
        owners: owners(chain[0]),
        inside: chain.iter().filter_map(inside).collect(),
    };
    chains.iter().map(levels).collect()
}

/// For each top, the groups of its holder that lead down from it, as long as they have a third of its bytes.
fn chains(groups: &Groups, choice: &Choice, tops: &[u32]) -> Vec<Vec<u32>> {
    let held = choice.held_bytes(groups);
    let mut largest_child = vec![0; groups.0.len()];
    for (index, group) in groups.0.iter().enumerate().skip(1) {
        let (parent, largest) = (group.parent as usize, &mut largest_child[group.parent as usize]);
        if choice.holder_of[parent] == choice.holder_of[index]
            && (*largest == 0 || held[index] > held[*largest])
        {
            *largest = index;
        }
    }
    let chain = |&top: &u32| {
        let is_large = |child: &usize| *child != 0 && held[*child] > held[top as usize] / 3;
        let down =
            std::iter::successors(Some(top as usize), |group| Some(largest_child[*group]).filter(is_large));
        down.take(MAX_LEVELS).map(|group| group as u32).collect()
    };
    tops.iter().map(chain).collect()
}
