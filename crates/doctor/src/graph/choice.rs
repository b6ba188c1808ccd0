//! Chooses the few fields that explain a heap's memory use: first those in [`crate::catalog`], then the fields in
//! which the remaining memory accumulates.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::census::{SMALL_STATICS, THREADS};
use super::classes::Classes;
use super::groups::Groups;
use crate::catalog::{CAUSES, Process, is_kafka};
use crate::pattern::pattern;

pub(super) const MAX_HOLDERS: usize = 12;
/// A field is reported as a holder only if it holds at least 1 % of the heap.
const LEAST_SHARE: u64 = 100;
/// Memory counts as accumulating in a field if the field's largest value is at least this many times the size of its own
/// largest part.
const ACCUMULATION: u64 = 8;
/// A queue with so many entries is the holder, however much each entry holds.
const BACKLOG: u64 = 3;
/// An application's field is reported separately from a known Kafka holder if one of its values holds 5 % of the heap,
/// because a callback can lead from Kafka's structures to any object.
const APPLICATION_SHARE: u64 = 20;

/// The identity of a heap holder. Object groups on different paths with the same key are one holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// A known holder, identified by its index in [`CAUSES`].
    Known(u8),
    Label(u32),
}

pub(super) struct Choice {
    /// The chosen heap holders, each with the bytes that it holds, the largest first.
    pub(super) holders: Vec<(Key, u64)>,
    /// The size in bytes of every candidate heap holder, whether or not it was chosen.
    pub(super) sizes: BTreeMap<Key, u64>,
    /// For each object group, the index of the heap holder that it belongs to, if any.
    pub(super) holder_of: Vec<Option<u8>>,
    /// For each holder that was merged into another, the key of that other holder and its own key.
    pub(super) merged: Vec<(Key, Key)>,
    /// For each object group, the key that it had before any merge.
    keys: Vec<Option<Key>>,
}

impl Choice {
    pub(super) fn of(classes: &Classes, groups: &Groups, process: Process) -> Self {
        let mut keys = known_keys(classes, groups, process);
        let mut rest = vec![0_u64; keys.len()];
        for (index, group) in groups.0.iter().enumerate().skip(1).rev() {
            rest[index] = rest[index].saturating_add(if keys[index].is_none() { group.own_bytes } else { 0 });
            rest[group.parent as usize] = rest[group.parent as usize].saturating_add(rest[index]);
        }
        let least = (groups.0[0].bytes / LEAST_SHARE).max(1);
        let mut children: HashMap<u32, Vec<u32>> = HashMap::new();
        for (index, group) in (0..).zip(&groups.0).skip(1).filter(|(index, _)| rest[*index as usize] >= least)
        {
            children.entry(group.parent).or_default().push(index);
        }
        let search = Search { classes, groups, keys: &keys, rest: &rest, children };
        let labels: Vec<u32> = search.below(0).iter().map(|group| groups.0[*group as usize].label).collect();
        let mut sizes = BTreeMap::new();
        for (index, group) in groups.0.iter().enumerate().skip(1) {
            let inherited = keys[group.parent as usize].filter(|key| matches!(key, Key::Label(_)));
            keys[index] = keys[index]
                .or(inherited)
                .or(labels.contains(&group.label).then_some(Key::Label(group.label)));
            if let Some(key) = keys[index] {
                let bytes: &mut u64 = sizes.entry(key).or_default();
                *bytes = bytes.saturating_add(group.own_bytes);
            }
        }
        let mut holders: Vec<_> =
            sizes.iter().map(|(key, bytes)| (*key, *bytes)).filter(|(_, bytes)| *bytes >= least).collect();
        holders.sort_by_key(|(_, bytes)| Reverse(*bytes));
        holders.truncate(MAX_HOLDERS);
        let mut choice = Self { holder_of: Vec::new(), holders, sizes, merged: Vec::new(), keys };
        choice.number();
        choice
    }

    fn number(&mut self) {
        let index_of = |key: &Option<Key>| {
            let key = self.owner((*key)?);
            self.holders.iter().position(|(of, _)| *of == key).map(|index| index as u8)
        };
        self.holder_of = self.keys.iter().map(index_of).collect();
    }

    /// The key of the holder that `key` was merged into, or else `key` itself.
    pub(super) fn owner(&self, key: Key) -> Key {
        self.merged.iter().find(|(_, part)| *part == key).map_or(key, |(owner, _)| *owner)
    }

    /// Makes the holder `part` a part of the holder `owner`.
    pub(super) fn merge(&mut self, owner: Key, part: Key) {
        let bytes = self.sizes.remove(&part).unwrap_or(0);
        self.holders.retain(|(key, _)| *key != part);
        if let Some((_, sum)) = self.holders.iter_mut().find(|(key, _)| *key == owner) {
            *sum = sum.saturating_add(bytes);
            self.sizes.insert(owner, *sum);
        }
        self.holders.sort_by_key(|(_, bytes)| Reverse(*bytes));
        self.merged.iter_mut().filter(|(of, _)| *of == part).for_each(|(of, _)| *of = owner);
        self.merged.push((owner, part));
        self.number();
    }

    /// For each object group, its bytes and those of the groups below it that belong to the same holder.
    pub(super) fn held_bytes(&self, groups: &Groups) -> Vec<u64> {
        let mut held = vec![0_u64; groups.0.len()];
        for (index, group) in groups.0.iter().enumerate().skip(1).rev() {
            let parent = group.parent as usize;
            held[index] = held[index].saturating_add(group.own_bytes);
            if self.holder_of[parent] == self.holder_of[index] {
                held[parent] = held[parent].saturating_add(held[index]);
            }
        }
        held
    }

    /// The topmost object groups of a holder.
    pub(super) fn tops<'a>(&'a self, groups: &'a Groups, holder: u8) -> impl Iterator<Item = u32> + 'a {
        (1..groups.0.len() as u32).filter(move |group| self.begins_at(groups, *group) == Some(holder))
    }

    /// The holder whose topmost object group is `group`, if any. The parts that were merged into a holder do not count.
    pub(super) fn begins_at(&self, groups: &Groups, group: u32) -> Option<u8> {
        let (key, above) = (self.keys[group as usize], self.keys[groups.0[group as usize].parent as usize]);
        self.holder_of[group as usize]
            .filter(|holder| key != above && key == Some(self.holders[usize::from(*holder)].0))
    }
}

/// The known holder that each object group belongs to. The innermost holder wins, because the path to it may cross others by
/// chance.
fn known_keys(classes: &Classes, groups: &Groups, process: Process) -> Vec<Option<Key>> {
    let mut keys = vec![None; groups.0.len()];
    let is_large = |bytes: u64| bytes >= groups.0[0].bytes / APPLICATION_SHARE;
    for (index, group) in groups.0.iter().enumerate().skip(1) {
        let (class, field) = (classes.declaring(group.label), classes.member(group.label));
        let above = || groups.labels_up(group.parent).map(|label| classes.declaring(label));
        let inherited = keys[group.parent as usize].filter(|key| {
            !matches!(key, Key::Known(row) if CAUSES[usize::from(*row)].leads_anywhere && classes.is_outside_jdk(group.label))
        });
        keys[index] = match is_kafka(&class) {
            // A gauge is a closure, which can refer to any collection.
            true if field == "metricValueProvider" && is_large(group.largest.0) => None,
            // A name does not show that its metric exists, so it belongs to the part of Kafka that keeps it.
            true if class.ends_with(".MetricName")
                && above().next().is_some_and(|class| is_kafka(&class)) =>
            {
                keys[group.parent as usize]
            }
            true => {
                let row = CAUSES.iter().position(|row| row.matches(process, &class, field, above()));
                row.map(|row| Key::Known(row as u8)).or(inherited)
            }
            false if is_large(group.largest.0) && classes.is_outside_jdk(group.label) => None,
            false => inherited,
        };
    }
    keys
}

/// Searches for further heap holders in the part of the heap that no known holder accounts for.
struct Search<'a> {
    classes: &'a Classes,
    groups: &'a Groups,
    keys: &'a [Option<Key>],
    /// For each group of heap objects, the bytes of that group and its descendants that belong to no known holder.
    rest: &'a [u64],
    /// For each group of heap objects, the child groups that are worth searching, because enough of their bytes belong to no
    /// known holder.
    children: HashMap<u32, Vec<u32>>,
}

impl Search<'_> {
    fn below(&self, group: u32) -> Vec<u32> {
        self.children.get(&group).into_iter().flatten().flat_map(|child| self.at_or_below(*child)).collect()
    }

    /// Picks the object groups to report as heap holders, from `group` and its descendants. It picks `group` itself if more
    /// objects accumulate there than in the descendants, or if those account for too few of its bytes.
    fn at_or_below(&self, group: u32) -> Vec<u32> {
        let field = &self.groups.0[group as usize];
        // Nobody can bound a field of Kafka's records, so the holder is whatever keeps those.
        let records = pattern!(r"\.kafka\.[\w.]*\.(?:Consumer|Producer|Connect|Source|Sink)Records?$");
        if field.parent != 0 && records.is_match(&self.classes.declaring(field.label)) {
            return Vec::new();
        }
        let (below, bytes) = (self.below(group), self.rest[group as usize]);
        let explained = below.iter().map(|group| self.rest[*group as usize]).fold(0, u64::saturating_add);
        let main = below.iter().max_by_key(|group| self.rest[**group as usize]);
        let spread = self.spread(group);
        let accumulates = spread >= ACCUMULATION
            && (explained < bytes / 2 || main.is_some_and(|main| self.spread(*main) < spread));
        let is_backlog = field.queue().is_some() && spread >= BACKLOG;
        let stops = below.is_empty() || accumulates || is_backlog || field.own_bytes > bytes / 2;
        let is_mixture = [THREADS, SMALL_STATICS].contains(&field.label);
        if stops && !is_mixture && self.keys[group as usize].is_none() { vec![group] } else { below }
    }

    /// Estimates how many parts the largest value of an object group's field has, by dividing its size by the size of its
    /// largest part.
    fn spread(&self, group: u32) -> u64 {
        let group = &self.groups.0[group as usize];
        group.largest.0 / group.largest_part.max(1)
    }
}
