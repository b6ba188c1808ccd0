//! A topic's lists of throttled replicas, and which of their entries belong to a plan.
//!
//! The cluster does not record who has written an entry. Without the marks of `execute`, entries belong to a plan only if their
//! form proves it.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{ConfigChange, ConfigSource, Configs};

use crate::commands::admin::commas;

/// The topic configs that list the throttled replicas: first the sources, then the destinations.
const NAMES: [&str; 2] = ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

pub(super) type Brokers = BTreeSet<i32>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum List {
    Unset,
    /// `*`, which throttles every replica.
    All,
    /// The brokers of each partition.
    Replicas(BTreeMap<i32, Brokers>),
}

impl List {
    /// Parses the value of a config. Input is untrusted.
    fn parse(text: &str) -> Option<Self> {
        if text.trim() == "*" {
            return Some(Self::All);
        }
        let mut replicas: BTreeMap<_, Brokers> = BTreeMap::new();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (partition, broker) = entry.split_once(':')?;
            replicas.entry(partition.parse().ok()?).or_default().insert(broker.parse().ok()?);
        }
        Some(Self::Replicas(replicas))
    }

    /// The value in the order of Kafka's tool, or `None` if the list has no entry.
    fn text(&self) -> Option<String> {
        match self {
            Self::Unset => None,
            Self::All => Some("*".to_owned()),
            Self::Replicas(replicas) => {
                let entries = replicas
                    .iter()
                    .flat_map(|(index, ids)| ids.iter().map(move |id| format!("{index}:{id}")));
                Some(commas(BTreeSet::from_iter(entries))).filter(|text| !text.is_empty())
            }
        }
    }

    fn get(&self, partition: i32) -> Brokers {
        match self {
            Self::Replicas(replicas) => replicas.get(&partition).cloned().unwrap_or_default(),
            _ => Brokers::new(),
        }
    }

    fn set(&mut self, partition: i32, brokers: Brokers) {
        match self {
            Self::Replicas(replicas) => drop(replicas.insert(partition, brokers)),
            _ => *self = Self::Replicas([(partition, brokers)].into()),
        }
    }
}

/// The sources and the destinations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Throttled([List; 2]);

impl Throttled {
    pub(super) fn of(configs: &Configs) -> Result<Self, String> {
        let list = |name: &str| {
            let own = configs.get(name).filter(|entry| entry.source == ConfigSource::DynamicTopic);
            match own.map(|entry| entry.value.as_deref().unwrap_or_default()) {
                Some(text) => {
                    List::parse(text).ok_or_else(|| format!("{name} has the unexpected value {text:?}"))
                }
                None => Ok(List::Unset),
            }
        };
        Ok(Self([list(NAMES[0])?, list(NAMES[1])?]))
    }

    /// The changes that turn `before` into these lists.
    pub(super) fn changes_from(&self, before: &Self) -> Vec<ConfigChange> {
        let changed = (0..2).filter(|side| self.0[*side] != before.0[*side]);
        let change = |side: usize| match self.0[side].text() {
            Some(text) => ConfigChange::set(NAMES[side], text),
            None => ConfigChange::delete(NAMES[side]),
        };
        changed.map(change).collect()
    }

    /// A partition's sources and destinations.
    pub(super) fn sides(&self, partition: i32) -> [Brokers; 2] {
        self.0.each_ref().map(|list| list.get(partition))
    }

    /// The brokers that a partition's entries name.
    pub(super) fn brokers(&self, partition: i32) -> Brokers {
        self.0.iter().flat_map(|list| list.get(partition)).collect()
    }

    /// Whether a list is `*`.
    pub(super) fn has_wildcard(&self) -> bool {
        self.0.contains(&List::All)
    }

    /// Replaces a partition's entries, unless a list is `*`. That list already throttles every move, and entries in only the other
    /// list could not be recognized later.
    pub(super) fn set(&mut self, partition: i32, sides: [Brokers; 2]) {
        if !self.has_wildcard() {
            self.0.iter_mut().zip(sides).for_each(|(list, brokers)| list.set(partition, brokers));
        }
    }

    /// Whether a partition's entries are those of a move: it has sources, and other brokers as destinations.
    pub(super) fn is_move(&self, partition: i32) -> bool {
        let [sources, destinations] = self.sides(partition);
        !sources.is_empty() && !destinations.is_empty() && sources.is_disjoint(&destinations)
    }

    /// Whether a partition's entries are those of a move to `target`, whose destinations are exactly the replicas that it gains.
    /// If no source has left the partition, a permanent throttle of its leader and followers has that form too. The entries then
    /// count only if the move `is_known` to have been throttled or in progress.
    pub(super) fn is_move_to(&self, partition: i32, target: &[i32], is_known: bool) -> bool {
        let [sources, destinations] = self.sides(partition);
        let target = Brokers::from_iter(target.iter().copied());
        self.is_move(partition)
            && destinations == &target - &sources
            && (!sources.is_subset(&target) || is_known)
    }

    /// The partitions whose entries were written for a plan, which has these `targets` in the topic. Kafka's tool also lists
    /// the replicas of each partition that gains none as sources, and always replaces both lists.
    pub(super) fn of_plan(&self, targets: &[(i32, &[i32])], is_known: impl Fn(i32) -> bool) -> Vec<i32> {
        let [sources, destinations] = &self.0;
        let is_move =
            |(partition, target): &(i32, &[i32])| self.is_move_to(*partition, target, is_known(*partition));
        let is_of_kafkas_tool = |it @ (partition, target): &(i32, &[i32])| {
            let is_listed = sources.get(*partition).is_superset(&target.iter().copied().collect());
            is_move(it) || (is_listed && destinations.get(*partition).is_empty())
        };
        let planned = BTreeSet::from_iter(targets.iter().map(|(partition, _)| partition));
        let takes_all = matches!(destinations, List::Replicas(it) if it.keys().all(|index| planned.contains(index)))
            && targets.iter().all(is_of_kafkas_tool);
        targets.iter().filter(|it| takes_all || is_move(it)).map(|(partition, _)| *partition).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(texts: [Option<&str>; 2]) -> Throttled {
        Throttled(texts.map(|text| text.map_or(List::Unset, |text| List::parse(text).unwrap())))
    }

    /// The fuzz entry: a list that parses is written in a form that parses to the same list.
    fn fuzz_list(data: &[u8]) {
        if let Some(list) = List::parse(&String::from_utf8_lossy(data)) {
            assert_eq!(List::parse(&list.text().unwrap_or_default()), Some(list));
        }
    }

    #[test]
    fn a_list_and_its_mutations_are_read() {
        assert_eq!(List::parse("2:1, 10:3,2:0").unwrap().text().unwrap(), "10:3,2:0,2:1");
        assert_eq!(List::parse("0:"), None);
        weir_testkit::fuzz(&["0:1,0:2,11:3".into(), "*".into()], 3000, fuzz_list);
    }

    #[test]
    fn only_the_entries_of_a_move_belong_to_a_plan() {
        let targets: [(i32, &[i32]); 2] = [(0, &[1, 3]), (1, &[1, 2])];
        for (sources, destinations, expected) in [
            (Some("0:1,0:2"), Some("0:3"), &[0][..]),
            (Some("0:1,0:2,1:1,1:2"), Some("0:3"), &[0, 1]),
            (Some("0:1,0:3,1:1,1:2"), Some(""), &[0, 1]),
            (Some("0:1,0:2,1:1,1:2"), Some("0:3,1:1,1:2"), &[0]),
            (Some("0:1,0:2,1:1,7:1"), Some("0:3,7:2"), &[0]),
            (Some("0:1,0:3,1:1,1:2"), None, &[]),
            (Some("0:1,0:3,1:1,1:2"), Some("5:2"), &[]),
            (Some("0:3"), Some("0:1,0:2"), &[]),
            (Some("0:2"), Some("0:3"), &[]),
            (Some("0:1"), Some("0:3"), &[0]),
            (Some("1:1"), Some("1:2"), &[]),
            (None, Some("0:3"), &[]),
            (Some("*"), Some("0:3"), &[]),
            (Some("*"), Some("*"), &[]),
            (Some("*"), None, &[]),
        ] {
            assert_eq!(
                lists([sources, destinations]).of_plan(&targets, |partition| partition == 0),
                expected,
                "{sources:?} {destinations:?}"
            );
        }
    }
}
