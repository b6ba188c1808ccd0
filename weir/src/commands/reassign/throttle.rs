//! Sets and removes the throttles of a reassignment. They are the configs that `kafka-reassign-partitions.sh` uses, so
//! either tool can finish what the other has started.
//!
//! Setting a throttle replaces the entries of each moving partition with its old and its added replicas. Removing it takes the
//! entries that `throttled` recognizes as the plan's, and the rates of their brokers, unless another throttled move uses those.
//! What the plan's `marks` have noted is put back. Without marks, a rate stays while any other entry needs it.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{
    Admin, ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ErrorCode, Reassignment, TopicPartition,
};

use super::active_brokers;
use super::marks::Marks;
use super::plan::{Document, Plan, Unmoved};
use super::throttled::{Brokers, Throttled};
use crate::commands::admin::{Outcome, Report, commas};
use crate::commands::connection::warn;
use crate::commands::partitions::topics_of;

const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

type Topics<'a> = BTreeMap<&'a str, Throttled>;

/// Throttles the moves from `current` to `plan` and, as Kafka's tool does, those that are `ongoing`. Returns whether there are
/// any. A partition that gains no replica is not throttled, because its ordinary replication would use up the rate.
/// `note` gets the plan's marks before anything is changed.
pub(super) async fn set(
    admin: &Admin,
    Document { plan, marks, .. }: &Document,
    note: impl FnOnce(&Marks) -> Outcome,
    current: &Plan,
    ongoing: &BTreeMap<TopicPartition, Reassignment>,
    bytes_per_second: u64,
) -> Outcome<bool> {
    let mut moves = BTreeMap::new();
    for (partition, it) in ongoing {
        let adding = Brokers::from_iter(it.adding.iter().copied());
        moves.insert(partition, [&Brokers::from_iter(it.replicas.iter().copied()) - &adding, adding]);
    }
    for (partition, target) in plan {
        let sources = Brokers::from_iter(current[partition].iter().copied());
        let destinations = &Brokers::from_iter(target.iter().copied()) - &sources;
        moves.insert(partition, [sources, destinations]);
    }
    moves.retain(|_, [_, destinations]| !destinations.is_empty());
    let before = describe(admin, topics_of(moves.keys().copied())).await?;
    let (mut after, mut marks) = (before.clone(), marks.clone());
    for (partition, sides) in &moves {
        let Some(lists) = after.get_mut(&*partition.topic) else { continue };
        let is_of_move = ongoing.contains_key(*partition) && lists.is_move(partition.partition);
        let replaced = if is_of_move { Default::default() } else { lists.sides(partition.partition) };
        if plan.contains_key(*partition) {
            marks
                .replicas
                .entry(partition.topic.to_string())
                .or_default()
                .entry(partition.partition)
                .or_insert(replaced);
        }
        lists.set(partition.partition, sides.clone());
    }
    let active = active_brokers(admin).await?;
    let ids = Brokers::from_iter(moves.values().flatten().flatten().copied());
    let is_throttled =
        |it: &&TopicPartition| before.get(&*it.topic).is_some_and(|lists| lists.is_move(it.partition));
    let busy = Brokers::from_iter(
        ongoing.keys().filter(is_throttled).flat_map(|it| before[&*it.topic].brokers(it.partition)),
    );
    for id in ids.iter().filter(|id| active.contains_key(id)) {
        let replaced = if busy.contains(id) { BTreeMap::new() } else { rates_of(admin, *id).await? };
        marks.rates.entry(*id).or_insert(replaced);
    }
    if !moves.is_empty() {
        note(&marks)?;
    }
    store(admin, &before, &after).await?;
    for (topic, _) in after.iter().filter(|(_, lists)| lists.has_wildcard()) {
        warn(&format!(
            "topic {topic:?} throttles `*`, so the rates of its move also limit its ordinary replication"
        ));
    }
    for id in &ids {
        if active.contains_key(id) {
            let changes = RATES.map(|name| ConfigChange::set(name, bytes_per_second.to_string()));
            admin.alter_config(&ConfigResource::Broker(*id), changes).await?;
        } else {
            warn(&format!("broker {id} is not active, so it gets no throttle"));
        }
    }
    Ok(!moves.is_empty())
}

/// The partitions that have entries although they gain no replica on the way from `current` to `plan`. It leaves out those whose
/// configs cannot be described, because neither a plan nor an unthrottled move needs that permission.
pub(super) async fn unmoved(admin: &Admin, plan: &Plan, current: &Plan) -> Unmoved {
    let staying =
        plan.iter().filter(|(it, ids)| ids.iter().all(|id| current[*it].contains(id))).map(|(it, _)| it);
    let topics = describe_each(admin, topics_of(staying.clone())).await.unwrap_or_default();
    let has_entries = |it: &&TopicPartition| matches!(topics.get(&*it.topic), Some(Ok(lists)) if !lists.brokers(it.partition).is_empty());
    staying.filter(has_entries).cloned().collect()
}

/// Removes the throttles of the plan's moves, except for the partitions that are still `moving`. A broker has one rate for all
/// moves, so it keeps that rate while one of those partitions is throttled on it. `seen_moving` has the moves that this
/// command has cancelled or waited for. The `neighbors`, with their replicas, are partitions whose moves may have ended before
/// the plan was made from those in progress. It returns whether the marks are used up.
pub(super) async fn clear(
    admin: &Admin,
    Document { plan, unmoved, marks, .. }: &Document,
    seen_moving: &Plan,
    neighbors: &Plan,
    moving: &BTreeMap<TopicPartition, Reassignment>,
    report: &mut Report,
) -> Outcome<bool> {
    let before = describe(admin, topics_of(plan.keys().chain(moving.keys()))).await?;
    let active = active_brokers(admin).await?;
    let rates = count_rates(admin, active.keys().copied()).await;
    let mut ended = Vec::new();
    let planned = Vec::from_iter(plan.iter().filter(|(partition, _)| !unmoved.contains(partition)));
    for partitions in planned.chunk_by(|a, b| a.0.topic == b.0.topic) {
        let topic = &partitions[0].0.topic;
        let Some(lists) = before.get(&**topic) else { continue };
        let targets =
            Vec::from_iter(partitions.iter().map(|(partition, ids)| (partition.partition, &ids[..])));
        let is_known = |index| {
            marks.of(topic, index).is_some()
                || seen_moving.contains_key(&TopicPartition::new(topic.clone(), index))
        };
        ended.extend(
            lists
                .of_plan(&targets, is_known)
                .into_iter()
                .map(|index| TopicPartition::new(topic.clone(), index)),
        );
    }
    let has_moved = |(it, ids): &(&TopicPartition, &Vec<i32>)| {
        before.get(&*it.topic).is_some_and(|lists| lists.is_move_to(it.partition, ids, false))
    };
    ended.extend(neighbors.iter().filter(has_moved).map(|(partition, _)| partition.clone()));
    let (mut after, mut brokers, mut busy) = (before.clone(), Brokers::new(), Brokers::new());
    for partition in ended.iter().filter(|it| !moving.contains_key(it)) {
        let Some(lists) = after.get_mut(&*partition.topic) else { continue };
        brokers.extend(lists.brokers(partition.partition));
        lists.set(
            partition.partition,
            marks.of(&partition.topic, partition.partition).cloned().unwrap_or_default(),
        );
    }
    brokers.extend(marks.rates.keys());
    for (partition, it) in moving {
        let Some(lists) = after.get(&*partition.topic) else { continue };
        busy.extend(lists.brokers(partition.partition));
        busy.extend(it.replicas.iter().filter(|_| lists.has_wildcard()));
    }
    // The rates go first. If that fails, the lists still name the brokers for the next run.
    let mut ids = &brokers - &busy;
    if ids.iter().any(|id| !marks.rates.contains_key(id)) {
        let needed = permanently_throttled(admin, &after).await?;
        ids.retain(|id| marks.rates.contains_key(id) || !needed.contains(id));
    }
    for &id in &ids {
        if active.contains_key(&id) {
            let restore = |name| match marks.rates.get(&id).and_then(|rates| rates.get(name)) {
                Some(rate) => ConfigChange::set(name, rate),
                None => ConfigChange::delete(name),
            };
            admin.alter_config(&ConfigResource::Broker(id), RATES.map(restore)).await?;
        } else {
            warn(&format!("broker {id} is not active, so it keeps its rates; {}", how_to_remove_rates()));
        }
    }
    store(admin, &before, &after).await?;
    report.line(if brokers.is_empty() {
        "The plan's moves have no throttles."
    } else {
        "Removed the throttles."
    });
    if !brokers.is_disjoint(&busy) {
        warn(&format!(
            "other throttled moves are in progress, so brokers {} keep their rates until those moves are verified",
            commas(&brokers & &busy)
        ));
    }
    warn_of_other_entries(&after, plan.keys().chain(neighbors.keys()).filter(|it| !moving.contains_key(it)));
    // A rate that no move's entries account for is permanent, or is left from the move of a topic that has `*` or is deleted.
    let others = rates.iter().filter(|(id, count)| **count > 0 && !ids.contains(id) && !busy.contains(id));
    let ids = commas(others.map(|(id, _)| id));
    if !ids.is_empty() {
        warn(&format!(
            "brokers {ids} keep rates that may not belong to this plan; {}",
            how_to_remove_rates()
        ));
    }
    Ok(marks.rates.keys().all(|id| !busy.contains(id) && active.contains_key(id)))
}

/// The brokers that entries other than those of a move name, in any topic. The `changed` lists replace those of the cluster.
async fn permanently_throttled(admin: &Admin, changed: &Topics<'_>) -> Outcome<Brokers> {
    let topics = admin.list_topics().await?;
    let described = describe_each(admin, topics.iter().map(|it| &*it.name).collect()).await?;
    let mut brokers = Brokers::new();
    for topic in &topics {
        let Some(lists) = changed.get(&*topic.name).or_else(|| described.get(&*topic.name)?.as_ref().ok())
        else {
            continue;
        };
        for it in topic.partitions.iter().filter(|it| !lists.is_move_to(it.partition, &it.replicas, false)) {
            brokers.extend(lists.brokers(it.partition));
            brokers.extend(it.replicas.iter().filter(|_| lists.has_wildcard()));
        }
    }
    Ok(brokers)
}

fn warn_of_other_entries<'a>(topics: &Topics<'_>, partitions: impl Iterator<Item = &'a TopicPartition>) {
    let has_entries = |it: &&TopicPartition| {
        topics.get(&*it.topic).is_some_and(|lists| !lists.brokers(it.partition).is_empty())
    };
    let kept = commas(partitions.filter(has_entries));
    if !kept.is_empty() {
        warn(&format!(
            "the throttled replicas of {kept} are kept, because they may not belong to this plan; see `weir config describe TOPIC`"
        ));
    }
}

/// How many of the two rates each broker has. A broker whose configs cannot be described has none.
async fn count_rates(admin: &Admin, ids: impl Iterator<Item = i32>) -> BTreeMap<i32, usize> {
    let mut counts = BTreeMap::new();
    for id in ids {
        counts.insert(id, rates_of(admin, id).await.map_or(0, |rates| rates.len()));
    }
    counts
}

/// The rates that are set on a broker, by config name.
async fn rates_of(admin: &Admin, id: i32) -> Outcome<BTreeMap<String, String>> {
    let mut configs = admin.describe_config(&ConfigResource::Broker(id)).await?;
    configs.retain(|name, entry| RATES.contains(&&**name) && entry.source == ConfigSource::DynamicBroker);
    let value = |(name, entry): (String, ConfigEntry)| {
        let hidden = || {
            format!(
                "broker {id} does not show its {name}, which could therefore not be restored; delete that config first"
            )
        };
        Ok((name.clone(), entry.value.ok_or_else(hidden)?))
    };
    configs.into_iter().map(value).collect()
}

fn how_to_remove_rates() -> String {
    format!("to remove them, run `weir config alter --broker ID --delete-config {}`", commas(RATES))
}

/// The lists of those `topics` that exist.
async fn describe<'a>(admin: &Admin, topics: BTreeSet<&'a str>) -> Outcome<Topics<'a>> {
    describe_each(admin, topics).await?.into_iter().map(|(topic, lists)| Ok((topic, lists?))).collect()
}

async fn describe_each<'a>(
    admin: &Admin,
    topics: BTreeSet<&'a str>,
) -> Outcome<BTreeMap<&'a str, Outcome<Throttled>>> {
    let mut found = BTreeMap::new();
    // Describe in chunks, because all configs of a topic take far more memory than these two.
    for topics in Vec::from_iter(topics).chunks(100) {
        let resources = Vec::from_iter(topics.iter().copied().map(ConfigResource::topic));
        for (topic, configs) in topics.iter().zip(admin.describe_configs(&resources).await?.into_values()) {
            match configs {
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
                Err(error) => drop(found.insert(*topic, Err(error.into()))),
                Ok(configs) => {
                    let lists =
                        Throttled::of(&configs).map_err(|reason| format!("topic {topic:?}: {reason}").into());
                    found.insert(*topic, lists);
                }
            }
        }
    }
    Ok(found)
}

async fn store(admin: &Admin, before: &Topics<'_>, after: &Topics<'_>) -> Outcome {
    for (topic, lists) in after {
        let changes = lists.changes_from(&before[topic]);
        if !changes.is_empty() {
            admin.alter_config(&ConfigResource::topic(*topic), changes).await?;
        }
    }
    Ok(())
}
