//! `weir group --reset-offsets`: plans new offsets, and commits them with `--execute`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, value_parser};
use serde_json::json;
use weir_client::{AclOperation, Admin, ErrorCode, OffsetAndMetadata, TopicPartition};

use super::by_time::Search;
use super::{Arguments, csv, find, not_found};
use crate::commands::admin::{Outcome, Report, optional, wrong_arguments};
use crate::commands::connection::{read_text, warn};
use crate::commands::offsets::{Log, ago_ms, datetime_ms, logs};
use crate::commands::partitions::{require_permissions, topics_of};

/// The size limit of a CSV file, which is enough for about a million partitions.
const MAX_CSV_BYTES: u64 = 64 << 20;

type Plan = BTreeMap<TopicPartition, i64>;

/// The reset of one partition.
struct Change {
    previous: Option<i64>,
    /// The new offset, or why its commit has failed.
    new: Outcome<i64>,
}

type Changes = BTreeMap<TopicPartition, Change>;

#[derive(Debug, Args)]
#[command(next_help_heading = "Resetting offsets", group = ArgGroup::new("target"))]
#[group(conflicts_with_all = ["list", "describe", "delete", "delete_offsets"])]
pub(super) struct ResetArgs {
    /// All partitions in which the group has an offset
    #[arg(long, conflicts_with = "from_file")]
    all_topics: bool,
    /// To the log start offset
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// To the log end offset
    #[arg(long, group = "target")]
    to_latest: bool,
    /// To the committed offset, or the log end offset if there is none
    #[arg(long, group = "target")]
    to_current: bool,
    /// To this offset
    #[arg(long, group = "target", value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    #[arg(allow_negative_numbers = true)]
    to_offset: Option<i64>,
    /// Forward from the committed offset, or backward if negative
    #[arg(long, group = "target", value_name = "COUNT", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// To the first record at or after this time, such as 2025-01-31T08:00:00.000; UTC unless it has an offset
    #[arg(long, group = "target", value_name = "DATETIME", value_parser = datetime_ms)]
    to_datetime: Option<i64>,
    /// To the first record at most this old, such as PT1H30M, P2D or 90m
    #[arg(long, group = "target", value_name = "DURATION", value_parser = ago_ms)]
    by_duration: Option<i64>,
    /// To the offsets in a CSV file, as written by --export
    #[arg(long, group = "target", value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Only show the new offsets, which is the default
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
    /// Print the new offsets as CSV
    #[arg(long)]
    export: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    let reset = &arguments.reset;
    if arguments.topic.is_empty() && !reset.all_topics && reset.from_file.is_none() {
        wrong_arguments("--reset-offsets needs --topic or --all-topics");
    }
    if reset.export && arguments.admin.is_json() {
        wrong_arguments("--export prints CSV, and cannot be used with --format json");
    }
    let is_single = arguments.group.len() == 1;
    let file = reset.from_file.as_deref().map(|path| read_plans(path, is_single)).transpose()?;
    arguments.admin.run(async |admin, report| {
        let mut scope = BTreeSet::new();
        for topic in arguments.topic.iter().flatten() {
            scope.extend(topic.resolve(admin).await?.into_keys());
        }
        let mut groups = arguments.group_ids(admin).await?;
        if let Some(file) = file.as_ref().filter(|_| arguments.all_groups) {
            groups = file.keys().flatten().cloned().collect();
        }
        let time = reset.to_datetime.or(reset.by_duration);
        let mut search = time.map(|ms| Search::new(&arguments.admin, ms, reset.export && !reset.execute));
        let mut rows = Vec::new();
        for group in &groups {
            match reset.reset(admin, search.as_mut(), group, &scope, file.as_ref()).await {
                Ok(changes) => rows.extend(reset.show(group, is_single, changes, report)),
                Err(error) => {
                    report.change(json!({ "group": group, "offsets": [] }), "executed", Err(error), None)
                }
            }
        }
        if !rows.is_empty() && !reset.execute && !reset.dry_run {
            warn("this was a dry run; add --execute to commit the offsets");
        }
        if !reset.export {
            report.table("GROUP TOPIC PARTITION NEW-OFFSET PREVIOUS-OFFSET", rows);
        }
        Ok(())
    })
}

fn read_plans(path: &Path, is_single: bool) -> Result<csv::Plans, String> {
    let failed = |reason: &str| format!("cannot use {path:?}: {reason}");
    let plans = csv::parse(&read_text(path, MAX_CSV_BYTES)?).map_err(|reason| failed(&reason))?;
    if plans.is_empty() {
        return Err(failed("it has no offsets"));
    }
    if plans.contains_key(&None) && (!is_single || plans.len() > 1) {
        return Err(failed("with several groups, every line must be GROUP,TOPIC,PARTITION,OFFSET"));
    }
    Ok(plans)
}

impl ResetArgs {
    /// The group's previous and new offsets. Nothing is committed unless every partition has a new offset.
    async fn reset(
        &self,
        admin: &Admin,
        search: Option<&mut Search<'_>>,
        id: &str,
        scope: &BTreeSet<TopicPartition>,
        file: Option<&csv::Plans>,
    ) -> Outcome<Changes> {
        let group = find(admin, id).await?;
        if let Some(group) = group.as_ref().filter(|group| group.state != "Empty") {
            let (state, count) = (&group.state, group.members.len());
            return Err(format!(
                "group {id:?} is active (state {state}, members {count}); stop its consumers first"
            )
            .into());
        }
        if group.as_ref().is_some_and(|group| group.group_type == "share") {
            return Err(format!("group {id:?} is a share group; reset it with kafka-share-groups.sh").into());
        }
        if group.is_none() && self.all_topics {
            return Err(not_found(id));
        }
        let from_file = file.and_then(|file| file.get(&None).or_else(|| file.get(&Some(id.to_owned()))));
        let partitions: Vec<_> = match from_file {
            Some(offsets) => offsets.keys().cloned().collect(),
            None if file.is_some() => return Err(format!("the file has no offsets for group {id:?}").into()),
            None if self.all_topics => admin.group_offsets(id).await?.into_keys().collect(),
            None => scope.iter().cloned().collect(),
        };
        if partitions.is_empty() {
            warn(&format!("group {id:?} has no committed offsets; name its topics with --topic"));
        }
        let logs = logs(admin, &partitions).await?;
        // The real run also checks this, so that it commits all partitions or none. An export changes nothing.
        if self.execute || !self.export {
            require_commit_permissions(admin, id, &partitions).await?;
        }
        let committed = match group {
            Some(_) => admin.group_offsets_in(id, &partitions).await?,
            None => BTreeMap::new(),
        };
        let at_time = match search {
            Some(search) => Some(search.offsets(admin, &logs).await?),
            None => None,
        };
        let plan = self.plan(id, &logs, &committed, at_time.or(from_file))?;
        if group.is_none() {
            warn(&format!("group {id:?} did not exist; --execute creates it"));
        }
        let mut outcomes = BTreeMap::new();
        if self.execute {
            let offsets =
                plan.iter().map(|(partition, offset)| (partition.clone(), OffsetAndMetadata::new(*offset)));
            outcomes = admin.alter_group_offsets(id, &offsets.collect()).await?;
        }
        let change = |(partition, offset)| {
            let new = outcomes.remove(&partition).unwrap_or(Ok(())).map(|()| offset).map_err(Into::into);
            let previous = committed.get(&partition).copied().flatten();
            (partition, Change { previous, new })
        };
        Ok(plan.into_iter().map(change).collect())
    }

    /// `given` has the offsets of a file or of a time.
    fn plan(
        &self,
        id: &str,
        logs: &BTreeMap<TopicPartition, Log>,
        committed: &BTreeMap<TopicPartition, Option<i64>>,
        given: Option<&Plan>,
    ) -> Outcome<Plan> {
        let mut plan = Plan::new();
        for (partition, &Log { start, end, .. }) in logs {
            let current = committed.get(partition).copied().flatten();
            let within_log = |wanted: i64| {
                let offset = wanted.min(end).max(start);
                if offset != wanted {
                    warn(&format!(
                        "offset {wanted} is outside {partition}, which spans {start} to {end}; using {offset}"
                    ));
                }
                offset
            };
            let offset = if let Some(count) = self.shift_by {
                let current =
                    current.ok_or_else(|| format!("group {id:?} has no offset to shift in {partition}"))?;
                within_log(current.saturating_add(count))
            } else if let Some(offset) = self.to_offset.or_else(|| given?.get(partition).copied()) {
                within_log(offset)
            } else if self.to_current {
                current.unwrap_or_else(|| {
                    warn(&format!("group {id:?} has no offset in {partition}; using its end, {end}"));
                    end
                })
            } else if self.to_earliest {
                start
            } else if self.to_latest {
                end
            } else {
                return Err(format!("no offset was found for {partition}").into());
            };
            plan.insert(partition.clone(), offset);
        }
        Ok(plan)
    }

    /// Reports the offset reset as JSON and CSV, and returns its rows for the text table.
    fn show(&self, group: &str, is_single: bool, changes: Changes, report: &mut Report) -> Vec<Vec<String>> {
        let executed = self.execute && changes.values().all(|change| change.new.is_ok());
        let (mut rows, mut items) = (Vec::new(), Vec::new());
        for (partition, Change { previous, new }) in changes {
            let (topic, index, offset) = (&*partition.topic, partition.partition, new.as_ref().ok().copied());
            if let Some(offset) = offset.filter(|_| self.export) {
                report.line(&csv::line((!is_single).then_some(group), &partition, offset));
            }
            rows.push(vec![
                group.to_owned(),
                topic.to_owned(),
                index.to_string(),
                optional(offset),
                optional(previous),
            ]);
            let item = json!({ "topic": topic, "partition": index, "new_offset": offset, "previous_offset": previous });
            items.push(report.with_error(item, new.map(drop)));
        }
        report.item(json!({ "group": group, "executed": executed, "offsets": items }));
        rows
    }
}

async fn require_commit_permissions(admin: &Admin, id: &str, partitions: &[TopicPartition]) -> Outcome {
    if admin.is_denied_on_group(id, AclOperation::Read).await? {
        return Err(format!(
            "the command needs READ on group {id:?}: {}",
            ErrorCode::GROUP_AUTHORIZATION_FAILED
        )
        .into());
    }
    for topic in topics_of(partitions) {
        require_permissions(admin, topic, &[AclOperation::Read]).await?;
    }
    Ok(())
}
