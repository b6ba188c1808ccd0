//! `weir records delete`: deletes the oldest records of partitions, up to an offset or a time.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args, Subcommand, value_parser};
use serde_json::json;
use weir_client::{Admin, ErrorCode, OffsetSpec, TopicPartition};

use super::admin::{AdminArgs, Outcome, Report, confirm, counted, wrong_arguments};
use super::offsets::{ago_ms, datetime_ms, lookup};
use super::partitions::{self, PartitionArgs, TopicScope};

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
    partition: TopicPartition,
    start: i64,
    end: i64,
    new_start: i64,
}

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
            plan = execute(admin, plan, report).await;
        }
        delete.show(&plan, report);
        Ok(())
    })
}

impl Delete {
    /// Fixes the offsets, so that records which arrive during the confirmation are kept.
    async fn plan(&self, admin: &Admin, scopes: &[TopicScope]) -> Outcome<Vec<Deletion>> {
        let partitions = partitions::resolve(admin, scopes).await?;
        let starts = lookup(admin, partitions.keys(), OffsetSpec::Earliest).await?;
        // The end is looked up before the time, so that a record which is appended between the two lookups is kept.
        let ends = lookup(admin, partitions.keys(), OffsetSpec::Latest).await?;
        let at_time = match self.before_datetime.or(self.older_than) {
            Some(ms) => {
                let found = lookup(admin, partitions.keys(), OffsetSpec::Timestamp(ms)).await?;
                let to_be_emptied = partitions
                    .keys()
                    .filter(|it| !found.contains_key(*it) && starts.get(*it) < ends.get(*it));
                require_older(admin, &Vec::from_iter(to_be_emptied.cloned()), ms, &ends).await?;
                found
            }
            None => Default::default(),
        };
        let mut plan = Vec::new();
        for partition in partitions.into_keys() {
            let (Some(&start), Some(&end)) = (starts.get(&partition), ends.get(&partition)) else {
                return Err(format!("the leader of {partition} reported no offset").into());
            };
            if let Some(offset) = self.before_offset.filter(|offset| *offset > end) {
                return Err(format!(
                    "{partition} ends at offset {end}, before {offset}, so nothing was deleted; choose partitions with \
                     --partition, or use --all"
                )
                .into());
            }
            let new_start =
                self.before_offset.or(at_time.get(&partition).copied()).unwrap_or(end).min(end).max(start);
            plan.push(Deletion { partition, start, end, new_start });
        }
        Ok(plan)
    }

    fn show(&self, plan: &[Deletion], report: &mut Report) {
        let mut rows = Vec::new();
        for Deletion { partition, start, end, new_start } in plan {
            let (topic, index) = (&*partition.topic, partition.partition);
            report.item(json!({
                "topic": topic,
                "partition": index,
                "previous_log_start_offset": start,
                "log_start_offset": new_start,
                "log_end_offset": end,
                "executed": !self.dry_run,
            }));
            rows.push(vec![
                topic.to_owned(),
                index.to_string(),
                start.to_string(),
                new_start.to_string(),
                end.to_string(),
            ]);
        }
        report.table("TOPIC PARTITION PREVIOUS-START-OFFSET LOG-START-OFFSET LOG-END-OFFSET", rows);
        if self.dry_run {
            report.line("This was a dry run, so nothing was deleted.");
        }
    }
}

/// A search by time that finds nothing does not prove that all records are older. It misses those without a timestamp, and Kafka
/// ends it in the first segment that has a later timestamp, even if that record has been deleted.
async fn require_older(
    admin: &Admin,
    partitions: &[TopicPartition],
    ms: i64,
    ends: &BTreeMap<TopicPartition, i64>,
) -> Outcome {
    if partitions.is_empty() {
        return Ok(());
    }
    let dated = lookup(admin, partitions, OffsetSpec::Timestamp(0)).await?;
    let newest = admin.list_newest(partitions).await?;
    for partition in partitions {
        let newest = newest.get(partition).filter(|it| Some(&it.offset) < ends.get(partition));
        let reason = if !dated.contains_key(partition) {
            "have no timestamps"
        } else if newest.is_some_and(|it| it.timestamp_ms >= Some(ms)) {
            "may include newer ones that the broker's search by time does not find"
        } else {
            continue;
        };
        return Err(format!(
            "the records of {partition} {reason}, so nothing was deleted; use --before-offset"
        )
        .into());
    }
    Ok(())
}

fn ask(plan: &[Deletion]) -> Outcome {
    let affected = plan.iter().filter(|it| it.new_start > it.start);
    let lines: Vec<_> = (affected.clone())
        .map(|it| {
            let kept = it.end - it.new_start;
            format!("{}: offsets {} to {}, which leaves {kept}", it.partition, it.start, it.new_start - 1)
        })
        .collect();
    if lines.is_empty() {
        return Ok(());
    }
    // Transaction markers and the gaps of compaction take offsets too, so the sum is an upper bound.
    let records = affected.map(|it| it.new_start.abs_diff(it.start)).fold(0, u64::saturating_add);
    let what =
        format!("up to {} in {}", counted(records, "record"), counted(lines.len() as u64, "partition"));
    let refusal = format!("this would delete {what}; check with --dry-run, and add --force");
    if confirm(&lines, &format!("Delete {what}?"), &refusal)? {
        Ok(())
    } else {
        Err("nothing was deleted".into())
    }
}

/// Deletes one topic's records at a time, and returns the partitions of the topics for which that has succeeded.
async fn execute(admin: &Admin, mut plan: Vec<Deletion>, report: &mut Report) -> Vec<Deletion> {
    let mut failed = Vec::new();
    for topic in plan.chunk_by_mut(|a, b| a.partition.topic == b.partition.topic) {
        let affected = topic.iter().filter(|it| it.new_start > it.start);
        let before: Vec<_> = affected.map(|it| (it.partition.clone(), it.new_start)).collect();
        let outcome = admin.delete_records(&before).await.map_err(|error| match error.code() {
            Some(ErrorCode::POLICY_VIOLATION) => {
                format!("{error}; the topic's cleanup.policy must include delete").into()
            }
            _ => error.into(),
        });
        match report.note(outcome) {
            Some(starts) => {
                topic.iter_mut().for_each(|it| it.new_start = *starts.get(&it.partition).unwrap_or(&it.start))
            }
            None => failed.push(topic[0].partition.topic.clone()),
        }
    }
    plan.retain(|it| !failed.contains(&it.partition.topic));
    plan
}
