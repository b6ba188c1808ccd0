//! Sets and removes the throttles of a reassignment. They are the configs that `kafka-reassign-partitions.sh` uses, so
//! either tool can finish what the other has started.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{
    Admin, ConfigChange, ConfigResource, ConfigSource, ErrorCode, Reassignment, TopicPartition,
};

use super::active_brokers;
use super::plan::Plan;
use super::throttled::{Brokers, Throttled};
use crate::commands::admin::{Outcome, Report, commas};
use crate::commands::connection::warn;
use crate::commands::partitions::topics_of;

const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

type Topics<'a> = BTreeMap<&'a str, Throttled>;

/// Throttles the moves from `current` to `plan` and, as Kafka's tool does, those that are `ongoing`. Returns whether there are
/// any. A partition that gains no replica is not throttled, because its ordinary replication would use up the rate.
pub(super) async fn set(
    admin: &Admin,
    plan: &Plan,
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
    let mut after = before.clone();
    for (partition, sides) in &moves {
        let Some(lists) = after.get_mut(&*partition.topic) else { continue };
        let was_permanent =
            !lists.brokers(partition.partition).is_empty() && !lists.is_move(partition.partition);
        lists.set(partition.partition, sides.clone());
        if was_permanent && lists.is_move(partition.partition) {
            warn(&format!("the move's throttled replicas replace those that {partition} has"));
        }
    }
    store(admin, &before, &after).await?;
    let active = active_brokers(admin).await?;
    for id in BTreeSet::from_iter(moves.values().flatten().flatten()) {
        if active.contains_key(id) {
            let changes = RATES.map(|name| ConfigChange::set(name, bytes_per_second.to_string()));
            admin.alter_config(&ConfigResource::Broker(*id), changes).await?;
        } else {
            warn(&format!("broker {id} is not active, so it gets no throttle"));
        }
    }
    Ok(!moves.is_empty())
}

/// Removes the throttles of the plan's moves, except for the partitions that are still `moving`. A broker has one rate for all
/// moves, so it keeps that rate while one of those partitions is throttled on it.
pub(super) async fn clear(
    admin: &Admin,
    plan: &Plan,
    moving: &[TopicPartition],
    report: &mut Report,
) -> Outcome {
    let before = describe(admin, topics_of(plan.keys().chain(moving))).await?;
    let (mut after, mut brokers) = (before.clone(), Brokers::new());
    let moving = BTreeSet::from_iter(moving);
    for partitions in Vec::from_iter(plan).chunk_by(|a, b| a.0.topic == b.0.topic) {
        let topic = &partitions[0].0.topic;
        let Some(lists) = after.get_mut(&**topic) else { continue };
        let targets =
            Vec::from_iter(partitions.iter().map(|(partition, ids)| (partition.partition, &ids[..])));
        for index in lists.of_plan(&targets) {
            if !moving.contains(&TopicPartition::new(topic.clone(), index)) {
                brokers.extend(lists.brokers(index));
                lists.set(index, Default::default());
            }
        }
    }
    let busy: Brokers = (moving.iter())
        .filter_map(|partition| Some(after.get(&*partition.topic)?.brokers(partition.partition)))
        .flatten()
        .collect();
    // The rates go first. If that fails, the lists still name the brokers for the next run.
    let active = active_brokers(admin).await?;
    for id in &brokers - &busy {
        if active.contains_key(&id) {
            admin.alter_config(&ConfigResource::Broker(id), RATES.map(ConfigChange::delete)).await?;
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
    warn_of_other_rates(admin, active.into_keys().filter(|id| !brokers.contains(id) && !busy.contains(id)))
        .await;
    Ok(())
}

/// A rate that no move's entries account for is permanent, or is left from the move of a topic that has `*` or is deleted.
async fn warn_of_other_rates(admin: &Admin, ids: impl Iterator<Item = i32>) {
    let mut throttled = Vec::new();
    for id in ids {
        let configs = admin.describe_config(&ConfigResource::Broker(id)).await.unwrap_or_default();
        let is_set =
            |name: &&str| configs.get(*name).is_some_and(|entry| entry.source == ConfigSource::DynamicBroker);
        throttled.extend(RATES.iter().any(is_set).then_some(id));
    }
    if !throttled.is_empty() {
        let ids = commas(throttled);
        warn(&format!(
            "brokers {ids} keep rates that may not belong to this plan; {}",
            how_to_remove_rates()
        ));
    }
}

fn how_to_remove_rates() -> String {
    format!("to remove them, run `weir config alter --broker ID --delete-config {}`", commas(RATES))
}

/// The lists of those `topics` that exist.
async fn describe<'a>(admin: &Admin, topics: BTreeSet<&'a str>) -> Outcome<Topics<'a>> {
    let mut found = Topics::new();
    // Describe in chunks, because all configs of a topic take far more memory than these two.
    for topics in Vec::from_iter(topics).chunks(100) {
        let resources = Vec::from_iter(topics.iter().copied().map(ConfigResource::topic));
        for (topic, configs) in topics.iter().zip(admin.describe_configs(&resources).await?.into_values()) {
            match configs {
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
                configs => {
                    found.insert(
                        topic,
                        Throttled::of(&configs?).map_err(|reason| format!("topic {topic:?}: {reason}"))?,
                    );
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
