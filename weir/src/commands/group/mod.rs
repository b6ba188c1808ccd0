//! `weir group`: the flags of `kafka-consumer-groups.sh`, and listing and deleting groups.

pub(super) mod by_time;
mod csv;
mod describe;
mod idle;
mod reset;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use clap::{ArgGroup, Args};
use serde_json::json;
use weir_client::{Admin, ErrorCode, GroupDescription, GroupListing, TopicPartition};

use super::admin::{AdminArgs, Outcome, Report, commas, optional, wrong_arguments};
use super::offsets::ago_ms;
use super::partitions::{TopicScope, TopicScopes};

const EXAMPLES: &str = "\
Examples:
  weir group list --state
  weir group describe billing --watch
  weir group reset-offsets billing --topic orders --by-duration PT1H --execute
  weir group -b broker-1:9092 --delete --all-groups --prefix console-consumer- --idle-for P1D";

const STOP_CONSUMERS: &str = "stop the group's consumers first";

const STATES: [&str; 8] = [
    "Empty",
    "NotReady",
    "Stable",
    "PreparingRebalance",
    "CompletingRebalance",
    "Assigning",
    "Reconciling",
    "Dead",
];

/// Arguments of `weir group`.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    group = ArgGroup::new("action").required(true).args(["list", "describe", "delete", "delete_offsets", "reset_offsets"]),
    group = ArgGroup::new("groups").args(["group", "all_groups"]).conflicts_with("list"),
    group = ArgGroup::new("view").args(["offsets", "members", "state"]),
    group = ArgGroup::new("describing").multiple(true).args(["offsets", "members", "verbose", "watch"])
        .conflicts_with_all(["list", "delete", "delete_offsets", "reset_offsets"]),
)]
pub(crate) struct Arguments {
    /// List the consumer, share and streams groups
    #[arg(long, short = 'L')]
    list: bool,
    /// Show the groups' offsets and lag, their members, or their state
    #[arg(long, requires = "groups")]
    describe: bool,
    /// Delete groups that have no members, and their offsets
    #[arg(long, requires = "groups")]
    delete: bool,
    /// Delete a group's offsets of topics that it no longer subscribes to
    #[arg(long, requires_all = ["groups", "topic"], conflicts_with = "all_groups")]
    delete_offsets: bool,
    /// Plan new offsets for groups that have no members; --execute commits them
    #[arg(long, requires_all = ["groups", "target"])]
    reset_offsets: bool,
    /// A group's id; repeatable
    #[arg(long, short = 'G', value_parser = NonEmptyStringValueParser::new())]
    group: Vec<String>,
    /// Added by `action_forms` if a group is named by a plain word
    #[arg(long, hide = true)]
    named_by_word: bool,
    /// All consumer groups; with --describe or --idle-for, also share and streams groups
    #[arg(long)]
    all_groups: bool,
    /// With --list or --all-groups: only groups whose id begins with this
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["group", "reset_offsets"])]
    prefix: Option<String>,
    /// With --list or --all-groups: only groups that have had no member and no commit for this long, such as PT12H or P2D.
    /// It reads __consumer_offsets
    #[arg(long, value_name = "DURATION", value_parser = ago_ms, conflicts_with_all = ["group", "reset_offsets"])]
    idle_for: Option<i64>,
    /// A topic or some of its partitions, such as orders:0,1; repeatable
    #[arg(long, short = 't', value_name = "TOPIC[:N,…]", value_parser = TopicScope::parse)]
    #[arg(conflicts_with_all = ["list", "describe", "delete", "all_topics", "from_file"])]
    topic: Vec<TopicScopes>,
    /// Describe offsets and lag, which is the default
    #[arg(long)]
    offsets: bool,
    /// Describe the members
    #[arg(long)]
    members: bool,
    /// Describe the state; with --list, show it, and list only groups in the given states
    #[arg(long, value_name = "STATE,…", num_args = 0..=1, value_delimiter = ',', ignore_case = true)]
    #[arg(value_parser = PossibleValuesParser::new(STATES), conflicts_with_all = ["delete", "delete_offsets", "reset_offsets"])]
    state: Option<Vec<String>>,
    /// With --list, show the protocol, and list only groups of the given ones
    #[arg(long = "type", value_name = "TYPE,…", num_args = 0..=1, value_delimiter = ',', ignore_case = true)]
    #[arg(value_parser = ["classic", "consumer", "share", "streams"], conflicts_with_all = ["describe", "delete", "delete_offsets", "reset_offsets"])]
    group_type: Option<Vec<String>>,
    /// Also describe assignments and epochs
    #[arg(long, short = 'v')]
    verbose: bool,
    /// Describe the groups again every 2 s, or as --watch=SECONDS says, until interrupted
    #[arg(long, short = 'w', value_name = "SECONDS", num_args = 0..=1, require_equals = true, default_missing_value = "2")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    watch: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    reset: reset::ResetArgs,
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    if arguments.describe && arguments.state.as_ref().is_some_and(|states| !states.is_empty()) {
        wrong_arguments("--state takes a value only with --list");
    }
    if arguments.reset_offsets {
        return reset::run(arguments);
    }
    if let Some(seconds) = arguments.watch {
        return arguments.admin.watch(Duration::from_secs(seconds.into()), async |admin, report| {
            describe::run(arguments, admin, &arguments.group_ids(admin).await?, report).await;
            Ok(())
        });
    }
    arguments.admin.run(async |admin, report| {
        if arguments.list {
            return arguments.list(admin, report).await;
        }
        let groups = arguments.group_ids(admin).await?;
        if arguments.describe {
            describe::run(arguments, admin, &groups, report).await;
            return Ok(());
        }
        let mut topics = Vec::new();
        for topic in arguments.topic.iter().flatten() {
            // A name that is no topic shows that something else was meant, as in `--topic orders,0`.
            let partitions =
                topic.resolve(admin).await.map_err(|error| format!("{error}, so nothing was changed"))?;
            topics.push((&topic.name, Vec::from_iter(partitions.into_keys())));
        }
        for group in &groups {
            if arguments.delete {
                let outcome = admin.delete_group(group).await.map_err(|error| explained(group, error));
                report.change(
                    json!({ "group": group }),
                    "deleted",
                    outcome,
                    Some(&format!("Deleted group {group}.")),
                );
            }
            for (topic, partitions) in &topics {
                delete_offsets(admin, group, topic, partitions, report).await;
            }
        }
        Ok(())
    })
}

impl Arguments {
    async fn group_ids(&self, admin: &Admin) -> Outcome<BTreeSet<String>> {
        if self.all_groups {
            // Include share and streams groups: abandoned ones hold memory too, and `--list` shows them.
            let of_all_types = self.describe || self.idle_for.is_some();
            return Ok(self.select(admin, of_all_types).await?.into_iter().map(|it| it.group_id).collect());
        }
        let ids: BTreeSet<_> = self.group.iter().cloned().collect();
        // A word that is no group shows that something else was meant, as in `weir group delete offsets billing`.
        if self.named_by_word && ids.len() > 1 && !self.describe {
            for id in &ids {
                if find(admin, id).await?.is_none() {
                    let advice = "correct the words, or name each group with --group";
                    return Err(format!("{}, so nothing was changed; {advice}", not_found(id)).into());
                }
            }
        }
        Ok(ids)
    }

    /// The groups that pass `--prefix` and `--idle-for`.
    async fn select(&self, admin: &Admin, of_all_types: bool) -> Outcome<Vec<GroupListing>> {
        let mut groups = all_groups(admin, of_all_types).await?;
        groups.retain(|group| group.group_id.starts_with(self.prefix.as_deref().unwrap_or_default()));
        if let Some(since_ms) = self.idle_for {
            let empty = groups.iter().filter(|group| group.state.as_deref() == Some("Empty"));
            let mut ids = empty.map(|group| group.group_id.clone()).collect();
            let timeout = self.admin.api_timeout();
            idle::retain_idle(&mut ids, since_ms, self.admin.consumer_config()?, timeout).await?;
            groups.retain(|group| ids.contains(&group.group_id));
        }
        Ok(groups)
    }

    async fn list(&self, admin: &Admin, report: &mut Report) -> Outcome {
        let passes = |filter: &Option<Vec<String>>, value: &str| {
            let filter = filter.as_deref().unwrap_or_default();
            filter.is_empty() || filter.iter().any(|wanted| wanted.eq_ignore_ascii_case(value))
        };
        let mut rows = Vec::new();
        for mut group in self.select(admin, true).await? {
            // Before Kafka 2.6, ListGroups does not return group states.
            if group.state.is_none() && self.state.is_some() {
                group.state = find(admin, &group.group_id).await?.map(|described| described.state);
            }
            let state = optional(group.state.as_ref());
            if !passes(&self.state, &state) || !passes(&self.group_type, &group.group_type) {
                continue;
            }
            report.item(json!({ "group": group.group_id, "type": group.group_type, "state": group.state }));
            if self.state.is_none() && self.group_type.is_none() {
                report.line(&group.group_id);
            } else {
                let (group_type, state) =
                    (self.group_type.as_ref().map(|_| group.group_type), self.state.as_ref().map(|_| state));
                rows.push([Some(group.group_id), group_type, state].into_iter().flatten().collect());
            }
        }
        let column = |flag: &Option<Vec<String>>, title| if flag.is_some() { title } else { "" };
        report.table(
            &["GROUP", column(&self.group_type, " TYPE"), column(&self.state, " STATE")].concat(),
            rows,
        );
        Ok(())
    }
}

/// Lists the consumer groups and, with `of_all_types`, the share and streams groups. As in Kafka's tool, the groups of
/// Connect workers are left out. Commands that change groups take consumer groups only.
async fn all_groups(admin: &Admin, of_all_types: bool) -> Outcome<Vec<GroupListing>> {
    let mut groups = admin.list_groups().await?;
    groups.retain(|group| {
        matches!(&*group.protocol_type, "consumer" | "")
            || (of_all_types && matches!(&*group.group_type, "share" | "streams"))
    });
    Ok(groups)
}

async fn find(admin: &Admin, group: &str) -> Outcome<Option<GroupDescription>> {
    match admin.describe_group(group).await {
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(None),
        outcome => Ok(Some(outcome?)),
    }
}

fn not_found(group: &str) -> Box<dyn std::error::Error> {
    format!("group {group:?} does not exist").into()
}

/// Adds what to do to the errors that a user is likely to cause.
fn explained(group: &str, error: weir_client::Error) -> Box<dyn std::error::Error> {
    match error.code() {
        Some(ErrorCode::GROUP_ID_NOT_FOUND) => not_found(group),
        Some(ErrorCode::NON_EMPTY_GROUP) => format!("{error}; {STOP_CONSUMERS}").into(),
        _ => error.into(),
    }
}

/// Reports the partitions of a topic that have the same result together.
async fn delete_offsets(
    admin: &Admin,
    group: &str,
    topic: &str,
    partitions: &[TopicPartition],
    report: &mut Report,
) {
    let mut by_failure: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (partition, outcome) in admin.delete_group_offsets(group, partitions).await {
        let failure = outcome.err().map(|error| match error.code() {
            Some(code @ ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC) => {
                format!("group {group:?} still reads topic {topic:?}: {code}; {STOP_CONSUMERS}")
            }
            _ => explained(group, error).to_string(),
        });
        by_failure.entry(failure).or_default().push(partition.partition);
    }
    for (failure, indexes) in by_failure {
        let success = format!("Deleted the offsets of group {group} in {topic}:{}.", commas(&indexes));
        let item = json!({ "group": group, "topic": topic, "partitions": indexes });
        report.change(item, "deleted", failure.map_or(Ok(()), |text| Err(text.into())), Some(&success));
    }
}
