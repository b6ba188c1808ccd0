//! `weir group --describe`: offsets with lag, members and state.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weir_client::{
    Admin, ErrorCode, GroupDescription, IsolationLevel, MemberDescription, OffsetSpec, TopicPartition,
};

use super::{Arguments, find, not_found};
use crate::commands::admin::{Outcome, Report, commas, optional};
use crate::commands::connection::warn;

type Rows = Vec<Vec<String>>;

pub(super) async fn run(
    arguments: &Arguments,
    admin: &Admin,
    groups: &BTreeSet<String>,
    report: &mut Report,
) {
    let (header, verbose_header) = if arguments.members {
        (
            "GROUP CONSUMER-ID GROUP-INSTANCE-ID HOST CLIENT-ID #PARTITIONS",
            " EPOCH ASSIGNMENT TARGET-ASSIGNMENT",
        )
    } else if arguments.state.is_some() {
        ("GROUP COORDINATOR ASSIGNMENT-STRATEGY STATE #MEMBERS", " TYPE GROUP-EPOCH")
    } else {
        (
            "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID HOST CLIENT-ID",
            " LEADER-EPOCH",
        )
    };
    let header = [header, if arguments.verbose { verbose_header } else { "" }].concat();
    let mut rows = Vec::new();
    for group in groups {
        if let Some(Some((item, more))) = report.note(describe(arguments, admin, group).await) {
            report.item(item);
            rows.extend(more);
        }
    }
    let columns = header.split(' ').count();
    for row in &mut rows {
        row.truncate(columns);
    }
    report.table(&header, rows);
}

/// The group's JSON object, and its rows with the columns of `--verbose`. `None` if it was deleted since it was listed.
async fn describe(arguments: &Arguments, admin: &Admin, id: &str) -> Outcome<Option<(Value, Rows)>> {
    let Some(group) = find(admin, id).await? else {
        return if arguments.all_groups { Ok(None) } else { Err(not_found(id)) };
    };
    let mut item = json!({
        "group": id,
        "type": group.group_type,
        "state": group.state,
        "assignor": group.assignor,
        "epoch": group.epoch,
        "coordinator": group.coordinator,
        "coordinator_id": group.coordinator_id,
        "members": group.members.iter().map(member_json).collect::<Vec<_>>(),
    });
    if arguments.state.is_some() {
        let coordinator = format!("{}({})", group.coordinator, optional(group.coordinator_id));
        let (count, epoch) = (group.members.len().to_string(), optional(group.epoch));
        let row =
            vec![group.group_id, coordinator, group.assignor, group.state, count, group.group_type, epoch];
        return Ok(Some((item, vec![row])));
    }
    if !arguments.admin.is_json() {
        match &*group.state {
            "Stable" => {}
            "NotReady" => {
                warn(&format!("a topic of group {id:?} is missing or has the wrong partition count"))
            }
            "Empty" => warn(&format!("group {id:?} has no active members")),
            _ => warn(&format!("group {id:?} is rebalancing")),
        }
    }
    let rows = if arguments.members {
        group.members.iter().map(|member| member_row(id, member)).collect()
    } else {
        offsets(admin, &group, &mut item).await?
    };
    Ok(Some((item, rows)))
}

fn member_json(member: &MemberDescription) -> Value {
    json!({
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "host": member.client_host,
        "epoch": member.epoch,
        "assignment": by_topic(&member.assignment),
        "target_assignment": member.target_assignment.as_deref().map(by_topic),
    })
}

fn member_row(group: &str, member: &MemberDescription) -> Vec<String> {
    let text = |partitions: &[TopicPartition]| {
        let topics =
            by_topic(partitions).into_iter().map(|(topic, indexes)| format!("{topic}:{}", commas(indexes)));
        topics.collect::<Vec<_>>().join(";")
    };
    vec![
        group.to_owned(),
        member.member_id.clone(),
        optional(member.instance_id.as_ref()),
        member.client_host.clone(),
        member.client_id.clone(),
        member.assignment.len().to_string(),
        optional(member.epoch),
        text(&member.assignment),
        optional(member.target_assignment.as_deref().map(text)),
    ]
}

fn by_topic(partitions: &[TopicPartition]) -> BTreeMap<&str, Vec<i32>> {
    let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(&*partition.topic).or_default().push(partition.partition);
    }
    topics
}

/// Returns a table row for each partition that is assigned or has a committed offset, and adds the same data to the group's
/// JSON object `item`.
async fn offsets(admin: &Admin, group: &GroupDescription, item: &mut Value) -> Outcome<Rows> {
    let (committed, shared) = match &*group.group_type {
        "share" => (BTreeMap::new(), admin.share_group_offsets(&group.group_id).await?),
        _ => (admin.group_offsets(&group.group_id).await?, BTreeMap::new()),
    };
    let mut owners: BTreeMap<_, _> =
        committed.keys().chain(shared.keys()).map(|partition| (partition, None)).collect();
    for member in &group.members {
        owners.extend(member.assignment.iter().map(|partition| (partition, Some(member))));
    }
    // Look up the end offsets after the committed offsets, so that a running consumer does not appear to be
    // ahead of the log.
    let ends = log_end_offsets(admin, owners.keys().copied().collect()).await?;
    let (mut rows, mut items, mut total_lag) = (Vec::new(), Vec::new(), 0_i64);
    for (partition, owner) in owners {
        let position = committed.get(partition);
        let (offset, end) = (position.map(|position| position.offset), ends.get(partition).copied());
        let lag = offset.zip(end).map(|(offset, end)| end.saturating_sub(offset));
        let (offset, lag) = shared.get(partition).map_or((offset, lag), |(start, lag)| (Some(*start), *lag));
        total_lag = total_lag.saturating_add(lag.unwrap_or(0).max(0));
        rows.push(vec![
            group.group_id.clone(),
            partition.topic.to_string(),
            partition.partition.to_string(),
            optional(offset),
            optional(end),
            optional(lag),
            optional(owner.map(|member| &member.member_id)),
            optional(owner.map(|member| &member.client_host)),
            optional(owner.map(|member| &member.client_id)),
            optional(position.and_then(|position| position.leader_epoch)),
        ]);
        items.push(json!({
            "topic": &*partition.topic,
            "partition": partition.partition,
            "current_offset": offset,
            "log_end_offset": end,
            "lag": lag,
            "member_id": owner.map(|member| &member.member_id),
        }));
    }
    item["offsets"] = items.into();
    item["lag"] = total_lag.into();
    Ok(rows)
}

/// Looks up log end offsets, leaving out partitions that are offline or deleted, because the lag of the other partitions
/// matters most during an outage.
async fn log_end_offsets(
    admin: &Admin,
    partitions: BTreeSet<&TopicPartition>,
) -> Outcome<BTreeMap<TopicPartition, i64>> {
    let mut wanted = Vec::new();
    for name in partitions.iter().map(|partition| &partition.topic).collect::<BTreeSet<_>>() {
        let topic = match admin.describe_topic(name).await {
            Err(error)
                if matches!(
                    error.code(),
                    Some(
                        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                            | ErrorCode::INVALID_TOPIC_EXCEPTION
                            | ErrorCode::TOPIC_AUTHORIZATION_FAILED
                    )
                ) =>
            {
                warn(&error.to_string());
                continue;
            }
            outcome => outcome?,
        };
        for described in &topic.partitions {
            let partition = TopicPartition::new(name.clone(), described.partition);
            match described.leader {
                _ if !partitions.contains(&partition) => {}
                Some(_) => wanted.push((partition, OffsetSpec::Latest)),
                None => warn(&format!("{partition} has no leader, so its lag is unknown")),
            }
        }
    }
    let ends = admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
    Ok(ends.into_iter().map(|(partition, end)| (partition, end.offset)).collect())
}
