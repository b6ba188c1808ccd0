//! Spreads replicas over brokers. Kafka's tool places every replica anew, which copies most of the data. Here a replica
//! moves only if that improves the spread, in this order: of its partition over racks, of its topic, and of all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::plan::Plan;

/// The rack of each broker that may have replicas.
pub(super) type Racks = BTreeMap<i32, Option<String>>;

/// How many replicas, or preferred leaders, each broker has.
#[derive(Default)]
struct Load {
    of_topics: BTreeMap<(Arc<str>, i32), i64>,
    total: BTreeMap<i32, i64>,
}

impl Load {
    fn add(&mut self, topic: &Arc<str>, broker: i32, count: i64) {
        *self.of_topics.entry((topic.clone(), broker)).or_default() += count;
        *self.total.entry(broker).or_default() += count;
    }

    fn of(&self, topic: &Arc<str>, broker: i32) -> (i64, i64) {
        let count = |found: Option<&i64>| found.copied().unwrap_or(0);
        (count(self.of_topics.get(&(topic.clone(), broker))), count(self.total.get(&broker)))
    }
}

/// Returns `plan` with all replicas on the brokers of `racks`. Each partition gets `replication_factor` replicas, or keeps
/// its number, which must be from 1 to the number of brokers.
pub(super) fn spread(mut plan: Plan, racks: &Racks, replication_factor: Option<usize>) -> Plan {
    let mut load = Load::default();
    let counts: Vec<_> = plan.values().map(|replicas| replication_factor.unwrap_or(replicas.len())).collect();
    for (partition, replicas) in &mut plan {
        replicas.retain(|id| racks.contains_key(id));
        replicas.iter().for_each(|id| load.add(&partition.topic, *id, 1));
    }
    // The cost of a replica on the broker `id`, beside the other replicas of its partition.
    let cost = |load: &Load, topic: &Arc<str>, replicas: &[i32], id: i32| {
        let shares_rack = |other: &&i32| **other != id && racks[&id].is_some() && racks[*other] == racks[&id];
        (replicas.iter().filter(shares_rack).count(), load.of(topic, id))
    };
    let cheapest = |load: &Load, topic: &Arc<str>, others: &[i32]| {
        racks.keys().filter(|id| !others.contains(id)).map(|id| (cost(load, topic, others, *id), *id)).min()
    };
    for ((partition, replicas), count) in plan.iter_mut().zip(counts) {
        let topic = &partition.topic;
        while replicas.len() > count
            && let Some(slot) =
                (0..replicas.len()).max_by_key(|slot| cost(&load, topic, replicas, replicas[*slot]))
        {
            load.add(topic, replicas.remove(slot), -1);
        }
        while replicas.len() < count
            && let Some((_, id)) = cheapest(&load, topic, replicas)
        {
            load.add(topic, id, 1);
            replicas.push(id);
        }
    }
    // Each move lowers the number of pairs in one rack, or else a sum of squared loads, so the loop ends.
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (partition, replicas) in &mut plan {
            for slot in (0..replicas.len()).rev() {
                let (topic, current) = (&partition.topic, replicas.remove(slot));
                load.add(topic, current, -1);
                let better = cheapest(&load, topic, replicas)
                    .filter(|it| it.0 < cost(&load, topic, replicas, current));
                has_moved |= better.is_some();
                let id = better.map_or(current, |(_, id)| id);
                load.add(topic, id, 1);
                replicas.insert(slot, id);
            }
        }
    }
    spread_leaders(&mut plan);
    plan
}

/// Reorders the replicas, which copies no data.
fn spread_leaders(plan: &mut Plan) {
    let mut load = Load::default();
    plan.iter().for_each(|(partition, replicas)| load.add(&partition.topic, replicas[0], 1));
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (partition, replicas) in &mut *plan {
            load.add(&partition.topic, replicas[0], -1);
            let slot = (0..replicas.len())
                .min_by_key(|slot| load.of(&partition.topic, replicas[*slot]))
                .unwrap_or(0);
            has_moved |= slot > 0;
            replicas[..=slot].rotate_right(1);
            load.add(&partition.topic, replicas[0], 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use weir_client::TopicPartition;

    use super::*;

    #[test]
    fn a_new_broker_gets_its_share_and_nothing_else_moves() {
        let before: Plan =
            (0..12).map(|n| (TopicPartition::new("a", n), vec![n % 3 + 1, (n + 1) % 3 + 1])).collect();
        let after = spread(before.clone(), &(1..=4).map(|id| (id, None)).collect(), None);
        let copied = after.iter().flat_map(|(it, ids)| ids.iter().filter(|id| !before[it].contains(id)));
        assert_eq!(Vec::from_iter(copied.copied()), [4; 6]);
        assert!((1..=4).all(|id| after.values().any(|ids| ids[0] == id)), "{after:?}");
    }

    #[test]
    fn random_clusters_get_valid_even_and_stable_plans() {
        let mut rng = weir_testkit::rng();
        for _ in 0..300 {
            let (brokers, rack_count) = (rng.i32(1..8), rng.i32(0..4));
            let racks: Racks = (0..brokers)
                .map(|id| (id, (rack_count > 0).then(|| rng.i32(0..rack_count).to_string())))
                .collect();
            let mut before = Plan::new();
            for topic in ["a", "b", "c"] {
                let count = rng.usize(1..=brokers as usize);
                for index in 0..rng.i32(1..12) {
                    before.insert(TopicPartition::new(topic, index), rng.choose_multiple(0..10, count));
                }
            }
            let factor = rng.bool().then(|| rng.usize(1..=brokers as usize));
            let after = spread(before.clone(), &racks, factor);
            for (partition, ids) in &after {
                let count = factor.unwrap_or(before[partition].len());
                assert_eq!((ids.len(), BTreeSet::from_iter(ids).len()), (count, count), "{after:?}");
                let used = BTreeSet::from_iter(ids.iter().map(|id| &racks[id]));
                assert_eq!(
                    used.len(),
                    count.min(BTreeSet::from_iter(racks.values()).len()),
                    "{racks:?} {after:?}"
                );
            }
            for topic in ["a", "b", "c"].into_iter().filter(|_| rack_count == 0) {
                let load =
                    |id| after.iter().filter(|(it, ids)| &*it.topic == topic && ids.contains(id)).count();
                let loads = BTreeSet::from_iter(racks.keys().map(load));
                assert!(loads.last().unwrap() - loads.first().unwrap() <= 1, "{after:?}");
            }
            assert_eq!(spread(after.clone(), &racks, factor), after);
        }
    }
}
