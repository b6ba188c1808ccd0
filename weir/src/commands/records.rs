//! `weir records delete`: deletes the oldest records of partitions, up to an offset or a time.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args, Subcommand, value_parser};
use serde_json::json;
use weir_client::{AclOperation, Admin, ErrorCode, SeenLog, TopicPartition};

use super::admin::{AdminArgs, Outcome, Report, confirm, counted, optional, wrong_arguments};
use super::connection::warn;
use super::offsets::{Log, ago_ms, datetime_ms, logs};
use super::old_records::{self, Stop};
use super::partitions::{self, PartitionArgs, TopicScope, require_permissions, topic_config, topics_of};

const NEEDS_DELETE_POLICY: &str = "the topic's cleanup.policy must include delete";

const EXAMPLES: &str = "\
Examples:
  weir records delete orders --older-than 7d
  weir records delete orders --before-datetime 2025-01-31T08:00 --dry-run
  weir records delete orders --partition 0 --before-offset 5000 --force";

/// Arguments of `weir records`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Delete the oldest records of partitions, which cannot be undone
    #[command(after_help = EXAMPLES)]
    Delete(Delete),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("end").required(true))]
struct Delete {
    #[command(flatten)]
    partitions: PartitionArgs,
    /// Delete the records before this offset, in each partition
    #[arg(long, group = "end", value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    #[arg(allow_negative_numbers = true)]
    before_offset: Option<i64>,
    /// Delete up to the first record at or after this time, such as 2025-01-31T08:00; UTC unless it has an offset
    #[arg(long, group = "end", value_name = "DATETIME", value_parser = past_datetime_ms)]
    before_datetime: Option<i64>,
    /// Delete up to the first record that is at most this old, such as 7d, 90m or PT1H30M
    #[arg(long, group = "end", value_name = "DURATION", value_parser = ago_ms)]
    older_than: Option<i64>,
    /// Delete all records that exist now
    #[arg(long, group = "end")]
    all: bool,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Delete without a confirmation, as a script must
    #[arg(long, conflicts_with = "dry_run")]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

fn past_datetime_ms(text: &str) -> Result<i64, String> {
    match datetime_ms(text)? {
        ms if ms > jiff::Timestamp::now().as_millisecond() => {
            Err("that time is in the future; to delete every record, use --all".to_owned())
        }
        ms => Ok(ms),
    }
}

/// A partition's log before the deletion, and the offset at which it will start.
struct Deletion {
    log: Log,
    topic_id: Option<String>,
    /// An error says why the deletion is refused or has failed.
    new_start: Result<i64, String>,
}

type Plan = BTreeMap<TopicPartition, Deletion>;

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let Action::Delete(delete) = &arguments.action;
    let scopes = delete.partitions.scopes();
    if scopes.is_empty() {
        wrong_arguments("name a topic, as in: weir records delete orders --older-than 7d");
    }
    delete.admin.run(async |admin, report| {
        let mut plan = delete.plan(admin, &scopes).await?;
        if !delete.dry_run {
            if !delete.force {
                ask(&plan)?;
            }
            execute(admin, &mut plan).await?;
        }
        delete.show(&plan, report);
        Ok(())
    })
}

impl Delete {
    fn before_ms(&self) -> Option<i64> {
        self.before_datetime.or(self.older_than)
    }

    /// Fixes the offsets, so that records which arrive during the confirmation are kept.
    async fn plan(&self, admin: &Admin, scopes: &[TopicScope]) -> Outcome<Plan> {
        let partitions = Vec::from_iter(partitions::resolve(admin, scopes).await?.into_keys());
        let mut topics = BTreeMap::new();
        for name in topics_of(&partitions) {
            let topic = admin.describe_topic(name).await?;
            let checked = self.check_topic(admin, name, topic.is_internal).await;
            topics.insert(name, (topic.id, checked.map_err(|error| error.to_string())));
        }
        let mut plan = Plan::new();
        for (partition, log) in logs(admin, &partitions).await? {
            if let Some(offset) = self.before_offset.filter(|offset| *offset > log.end) {
                return Err(format!(
                    "{partition} ends at offset {}, before {offset}, so nothing was deleted; choose partitions with \
                     --partition, or use --all",
                    log.end
                )
                .into());
            }
            let (topic_id, checked) = topics[&*partition.topic].clone();
            let new_start = checked.map(|()| self.before_offset.unwrap_or(log.end).max(log.start));
            plan.insert(partition, Deletion { log, topic_id, new_start });
        }
        if let Some(ms) = self.before_ms() {
            self.keep_newer(&mut plan, ms).await?;
        }
        Ok(plan)
    }

    /// Fails where the brokers would refuse the deletion, so that a dry run reports that too.
    async fn check_topic(&self, admin: &Admin, name: &str, is_internal: bool) -> Outcome {
        if is_internal {
            return Err(format!("topic {name:?} is internal, so its records cannot be deleted").into());
        }
        let reads = self.before_ms().map(|_| AclOperation::Read);
        require_permissions(admin, name, &Vec::from_iter(reads.into_iter().chain([AclOperation::Delete])))
            .await?;
        match topic_config(admin, name, "cleanup.policy").await? {
            Some(policy) if policy.contains("compact") && !policy.contains("delete") => {
                return Err(format!("topic {name:?} is compacted; {NEEDS_DELETE_POLICY}").into());
            }
            Some(policy) if self.dry_run && !policy.contains("delete") => {
                warn(&format!(
                    "topic {name:?} has an empty cleanup.policy, for which Kafka 3 refuses the deletion"
                ));
            }
            None if self.dry_run => {
                warn(&format!(
                    "the cleanup.policy of topic {name:?} was not checked, because that needs DescribeConfigs"
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// Limits each deletion to the records that have been read and are older than `ms`.
    async fn keep_newer(&self, plan: &mut Plan, ms: i64) -> Outcome {
        let ranges =
            affected(plan).map(|(partition, it, new_start)| (partition.clone(), it.log.start..new_start));
        let mut stops = old_records::read(&self.admin, ranges.collect(), ms, u64::MAX).await?;
        for (partition, deletion) in plan {
            deletion.new_start = match stops.remove(partition) {
                None => continue,
                Some(Ok(Stop::Found(offset))) => Ok(offset.max(deletion.log.start)),
                Some(Ok(Stop::Undated(offset))) => Err(format!(
                    "records of {partition} have no timestamps, the first at offset {offset}, so none was deleted there; use \
                     --before-offset"
                )),
                Some(Ok(Stop::Unfinished(_))) => {
                    Err(format!("{partition} was not read to its first newer record"))
                }
                Some(Err(cause)) => Err(format!(
                    "the timestamps of {partition} cannot be checked, so nothing was deleted there: {cause}"
                )),
            };
        }
        Ok(())
    }

    fn show(&self, plan: &Plan, report: &mut Report) {
        let mut rows = Vec::new();
        for (partition, Deletion { log, new_start, .. }) in plan {
            let (topic, index) = (&*partition.topic, partition.partition);
            let item = json!({
                "topic": topic,
                "partition": index,
                "previous_log_start_offset": log.start,
                "log_start_offset": new_start.as_ref().ok(),
                "log_end_offset": log.end,
                "executed": !self.dry_run && new_start.is_ok(),
            });
            let item = report.with_error(item, new_start.clone().map(drop).map_err(Into::into));
            report.item(item);
            rows.push(vec![
                topic.to_owned(),
                index.to_string(),
                log.start.to_string(),
                optional(new_start.as_ref().ok()),
                log.end.to_string(),
            ]);
        }
        report.table("TOPIC PARTITION PREVIOUS-START-OFFSET LOG-START-OFFSET LOG-END-OFFSET", rows);
        if self.dry_run {
            report.line("This was a dry run, so nothing was deleted.");
        }
    }
}

/// The partitions that lose records, each with its new start offset.
fn affected(plan: &Plan) -> impl Iterator<Item = (&TopicPartition, &Deletion, i64)> {
    plan.iter().filter_map(|(partition, it)| {
        Some((partition, it, *it.new_start.as_ref().ok().filter(|offset| **offset > it.log.start)?))
    })
}

fn ask(plan: &Plan) -> Outcome {
    let (mut lines, mut records) = (Vec::new(), 0_u64);
    for (partition, Deletion { log, .. }, new_start) in affected(plan) {
        let kept = log.end - new_start;
        lines.push(format!("{partition}: offsets {} to {}, which leaves {kept}", log.start, new_start - 1));
        // Transaction markers and the gaps of compaction take offsets too, so the sum is an upper bound.
        records = records.saturating_add(new_start.abs_diff(log.start));
    }
    if lines.is_empty() {
        return Ok(());
    }
    let what =
        format!("up to {} in {}", counted(records, "record"), counted(lines.len() as u64, "partition"));
    let mut refused = Vec::from_iter(plan.values().filter_map(|it| it.new_start.clone().err()));
    refused.dedup();
    lines.extend(refused);
    let refusal = format!("this would delete {what}; check with --dry-run, and add --force");
    if confirm(&lines, &format!("Delete {what}?"), &refusal)? {
        Ok(())
    } else {
        Err("nothing was deleted".into())
    }
}

/// Deletes the records, and replaces each planned start offset with the leader's result.
async fn execute(admin: &Admin, plan: &mut Plan) -> Outcome {
    let deletions: BTreeMap<_, _> = affected(plan)
        .map(|(partition, it, new_start)| {
            let seen = SeenLog { topic_id: it.topic_id.clone(), leader_epoch: it.log.leader_epoch };
            (partition.clone(), (new_start, seen))
        })
        .collect();
    let outcomes = admin.delete_seen_records(&deletions).await;
    let mut outcomes = outcomes.map_err(|error| format!("{error}; nothing was deleted"))?;
    for (partition, deletion) in plan {
        let Some(outcome) = outcomes.remove(partition) else { continue };
        deletion.new_start = outcome.map_err(|error| match error.code() {
            Some(ErrorCode::POLICY_VIOLATION) => format!("{error}; {NEEDS_DELETE_POLICY}"),
            _ if error.is_retriable() => format!("{error}; the records may be deleted or not"),
            _ => error.to_string(),
        });
    }
    Ok(())
}
