//! Sets and removes the throttles of a reassignment. They are the configs that `kafka-reassign-partitions.sh` uses, so
//! either tool can finish what the other has started.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{Admin, ConfigChange, ConfigResource, ErrorCode, Reassignment, TopicPartition};

use super::active_brokers;
use super::plan::Plan;
use crate::commands::admin::{Outcome, commas};
use crate::commands::connection::warn;

/// The topic configs that list the throttled replicas: first the sources, then the destinations.
const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// Throttles the moves from `current` to `plan`, and those that are `ongoing`: a topic has one list for all its moves.
pub(super) async fn set(
    admin: &Admin,
    plan: &Plan,
    current: &Plan,
    ongoing: &BTreeMap<TopicPartition, Reassignment>,
    bytes_per_second: u64,
) -> Outcome {
    let mut moves = BTreeMap::new();
    for (partition, it) in ongoing {
        let sources = it.replicas.iter().copied().filter(|id| !it.adding.contains(id));
        moves.insert(partition, [sources.collect(), it.adding.clone()]);
    }
    for (partition, target) in plan {
        let [sources, destinations] =
            moves.entry(partition).or_insert_with(|| [current[partition].clone(), Vec::new()]);
        *destinations = target.iter().copied().filter(|id| !sources.contains(id)).collect();
    }
    let mut topics: BTreeMap<&str, [BTreeSet<String>; 2]> = BTreeMap::new();
    for (partition, sides) in &moves {
        for (list, ids) in topics.entry(&partition.topic).or_default().iter_mut().zip(sides) {
            list.extend(ids.iter().map(|id| format!("{}:{id}", partition.partition)));
        }
    }
    for (topic, lists) in topics {
        let changes =
            REPLICAS.into_iter().zip(lists).map(|(name, list)| ConfigChange::set(name, commas(list)));
        admin.alter_config(&ConfigResource::topic(topic), changes).await?;
    }
    let active = active_brokers(admin).await?;
    for id in BTreeSet::from_iter(moves.into_values().flatten().flatten()) {
        if active.contains_key(&id) {
            let changes = RATES.map(|name| ConfigChange::set(name, bytes_per_second.to_string()));
            admin.alter_config(&ConfigResource::Broker(id), changes).await?;
        } else {
            warn(&format!("broker {id} is not active, so it gets no throttle"));
        }
    }
    Ok(())
}

/// Removes the throttles of those topics of the plan that have no partition among the `moving` ones.
pub(super) async fn clear_topics(admin: &Admin, plan: &Plan, moving: &[TopicPartition]) -> Outcome {
    let busy = BTreeSet::from_iter(moving.iter().map(|it| &*it.topic));
    for topic in &BTreeSet::from_iter(plan.keys().map(|it| &*it.topic)) - &busy {
        match admin.alter_config(&ConfigResource::topic(topic), REPLICAS.map(ConfigChange::delete)).await {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Removes the rates of all active brokers, because a plan does not name the brokers that were its sources.
pub(super) async fn clear_brokers(admin: &Admin, plan: &Plan) -> Outcome {
    let active = active_brokers(admin).await?;
    for id in active.keys() {
        admin.alter_config(&ConfigResource::Broker(*id), RATES.map(ConfigChange::delete)).await?;
    }
    for id in BTreeSet::from_iter(plan.values().flatten().filter(|id| !active.contains_key(id))) {
        warn(&format!(
            "broker {id} is not active, so it keeps its throttle; run `weir reassign verify` when it is back"
        ));
    }
    Ok(())
}
