//! `weir topic`: creates, lists, describes, extends, copies and deletes topics, with the flags of `kafka-topics.sh`.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args, value_parser};
use regex::Regex;
use serde_json::json;
use weir_client::{
    Admin, ConfigResource, ConfigSource, Configs, ErrorCode, NewPartitions, NewTopic, OffsetSpec,
    PartitionDescription, TopicDescription, TopicPartition,
};

use super::admin::{AdminArgs, Outcome, Report, commas, wrong_arguments};
use super::connection::name_value;
use super::copy::{self, CopyArgs};
use super::figures::{Figures, Moves};

const EXAMPLES: &str = "\
Examples:
  weir topic create orders --partitions 3 --config retention.ms=86400000
  weir topic describe 'orders.*'
  weir topic copy orders orders-replay --since 2h
  weir topic copy -b old:9092 orders orders --target-bootstrap-server new:9092
  weir topic delete orders payments
  weir topic -b broker-1:9092 --alter --topic orders --partitions 6

To delete only a topic's old records, use `weir records delete`.";

/// Arguments of `weir topic`.
#[derive(Debug, Args)]
#[command(
    after_help = EXAMPLES,
    group = ArgGroup::new("action").required(true).args(["list", "describe", "create", "alter", "copy", "delete"]),
    group = ArgGroup::new("filter").multiple(true).conflicts_with_all(["list", "create", "alter", "copy", "delete"]),
)]
pub(crate) struct Arguments {
    /// List the topics' names
    #[arg(long, short = 'L')]
    list: bool,
    /// Show the topics' configs, and their partitions' leaders, replicas, offsets and sizes
    #[arg(long)]
    describe: bool,
    /// Create topics
    #[arg(long, requires = "topic")]
    create: bool,
    /// Increase the number of partitions
    #[arg(long, requires = "topic")]
    alter: bool,
    /// Copy the committed records of the first topic to the second, which is created if it does not exist
    #[arg(long, requires = "topic")]
    #[arg(conflicts_with_all = ["partitions", "replica_assignment", "if_not_exists", "if_exists", "exclude_internal"])]
    copy: bool,
    /// Delete topics and their records
    #[arg(long, requires = "topic")]
    delete: bool,
    /// A name or a comma-separated list; except with --create, also a regular expression; repeatable
    #[arg(long, short = 't', value_parser = clap::builder::NonEmptyStringValueParser::new())]
    topic: Vec<String>,
    /// The number of partitions [default: the broker's num.partitions]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(i32).range(1..), allow_negative_numbers = true)]
    #[arg(conflicts_with_all = ["list", "describe", "delete"])]
    partitions: Option<i32>,
    /// The number of replicas of each partition [default: the broker's default.replication.factor, or that of a copy's source]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(i16).range(1..), allow_negative_numbers = true)]
    #[arg(conflicts_with_all = ["list", "describe", "alter", "delete", "replica_assignment"])]
    replication_factor: Option<i16>,
    /// The broker ids of every partition's replicas, such as 1:2,2:3 for two partitions
    #[arg(long, value_name = "ID:ID,…", value_delimiter = ',', value_parser = replicas)]
    #[arg(conflicts_with_all = ["list", "describe", "delete"])]
    replica_assignment: Vec<Replicas>,
    /// A config of the new topic; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_value)]
    #[arg(conflicts_with_all = ["list", "describe", "delete"])]
    config: Vec<(String, String)>,
    /// Only to redirect to weir config; clap would suggest --delete
    #[arg(long, hide = true)]
    delete_config: Vec<String>,
    /// With --create, succeed if the topic exists
    #[arg(long, conflicts_with_all = ["list", "describe", "alter", "delete"])]
    if_not_exists: bool,
    /// With --describe, --alter or --delete, succeed if no topic matches
    #[arg(long, conflicts_with_all = ["list", "create"])]
    if_exists: bool,
    /// Exclude internal topics, such as __consumer_offsets
    #[arg(long, conflicts_with = "create")]
    exclude_internal: bool,
    /// Describe only partitions with a replica that is not in sync
    #[arg(long, group = "filter")]
    under_replicated_partitions: bool,
    /// Describe only partitions without a leader
    #[arg(long, group = "filter")]
    unavailable_partitions: bool,
    /// Describe only partitions with fewer in-sync replicas than min.insync.replicas
    #[arg(long, group = "filter")]
    under_min_isr_partitions: bool,
    /// Describe only partitions with exactly min.insync.replicas in-sync replicas
    #[arg(long, group = "filter")]
    at_min_isr_partitions: bool,
    /// Describe only topics that have configs of their own, without their partitions
    #[arg(long, group = "filter")]
    #[arg(conflicts_with_all = ["under_replicated_partitions", "unavailable_partitions"])]
    #[arg(conflicts_with_all = ["under_min_isr_partitions", "at_min_isr_partitions"])]
    topics_with_overrides: bool,
    #[command(flatten)]
    copying: CopyArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The broker ids of one partition.
type Replicas = Vec<i32>;

fn replicas(text: &str) -> Result<Replicas, String> {
    let id = |id: &str| id.trim().parse().ok().filter(|id| *id >= 0);
    text.split(':')
        .map(id)
        .collect::<Option<_>>()
        .ok_or_else(|| "expected broker ids, such as 1:2".to_owned())
}

/// The topics that one value of `--topic` selects.
enum Selection<'a> {
    /// A valid name is never a pattern: in Kafka's tool, deleting `a.b` also deletes `a-b`.
    Names(Vec<&'a str>),
    Pattern(Regex),
}

impl<'a> Selection<'a> {
    fn new(text: &'a str) -> Self {
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        let names: Vec<_> = text.split([',', '|']).map(str::trim).filter(|name| !name.is_empty()).collect();
        if !names.is_empty() && names.iter().all(|name| is_name(name)) {
            Self::Names(names)
        } else {
            // Commas separate patterns too, except in a repetition such as `{1,3}`.
            let any = if text.contains('{') { text.to_owned() } else { text.replace(',', "|") };
            // First compile the topic pattern without anchors, because an invalid one such as `a)|(b` would become valid
            // inside them.
            match Regex::new(&any).and_then(|_| Regex::new(&format!("^(?:{any})$"))) {
                Ok(pattern) => Self::Pattern(pattern),
                Err(error) => {
                    let error = error.to_string();
                    let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                    wrong_arguments(&format!(
                        "--topic {text:?} is neither a name nor a regular expression: {reason}"
                    ))
                }
            }
        }
    }

    fn contains(&self, name: &str) -> bool {
        match self {
            Self::Names(wanted) => wanted.contains(&name),
            Self::Pattern(pattern) => pattern.is_match(name),
        }
    }
}

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let Arguments { partitions, replica_assignment, topic, .. } = arguments;
    if (arguments.alter && !arguments.config.is_empty()) || !arguments.delete_config.is_empty() {
        wrong_arguments(
            "to change a topic's configs, use weir config --alter with --add-config or --delete-config",
        );
    }
    if arguments.alter && partitions.is_none() {
        wrong_arguments("--alter needs --partitions");
    }
    let assigned = replica_assignment.len();
    if let Some(count) = partitions.filter(|count| assigned > 0 && usize::try_from(*count) != Ok(assigned)) {
        wrong_arguments(&format!("--partitions is {count}, but --replica-assignment lists {assigned}"));
    }
    if arguments.copy {
        let [source, target] = &topic[..] else {
            wrong_arguments("name two topics: weir topic copy SOURCE TARGET")
        };
        let Arguments { admin, copying, config, replication_factor, .. } = arguments;
        return copy::run(
            admin,
            copying,
            source,
            &copy::Target { name: target, configs: config, replication_factor: *replication_factor },
        );
    }
    if arguments.create {
        return arguments.admin.run(async |admin, report| {
            for name in topic.iter().flat_map(|list| list.split(',')) {
                let outcome = arguments.create(admin, name, report).await;
                report.note(outcome);
            }
            Ok(())
        });
    }
    let selections: Vec<_> = topic.iter().map(|text| Selection::new(text)).collect();
    arguments.admin.run(async |admin, report| {
        let topics = arguments.select(admin, &selections, report).await?;
        if arguments.describe {
            return arguments.describe(admin, &topics, report).await;
        }
        for topic in &topics {
            if arguments.list {
                report.line(&topic.name);
                report.item(json!({ "topic": topic.name, "internal": topic.is_internal }));
            } else {
                arguments.change(admin, topic, report).await;
            }
        }
        Ok(())
    })
}

impl Arguments {
    async fn create(&self, admin: &Admin, name: &str, report: &mut Report) -> Outcome {
        let mut topic = NewTopic::new(name).replica_assignment(self.replica_assignment.clone());
        if let Some(count) = self.partitions.filter(|_| self.replica_assignment.is_empty()) {
            topic = topic.partitions(count);
        }
        if let Some(count) = self.replication_factor {
            topic = topic.replication_factor(count);
        }
        for (name, value) in &self.config {
            topic = topic.config(name, value);
        }
        let created = match admin.create_topic(topic).await {
            Err(error) if self.if_not_exists && error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {
                false
            }
            outcome => outcome.map(|()| true)?,
        };
        if created {
            report.line(&format!("Created topic {name}."));
        }
        report.item(json!({ "topic": name, "created": created }));
        Ok(())
    }

    async fn select(
        &self,
        admin: &Admin,
        selections: &[Selection<'_>],
        report: &mut Report,
    ) -> Outcome<Vec<TopicDescription>> {
        let mut topics = match selections {
            [Selection::Names(names)] if names.len() == 1 => match admin.describe_topic(names[0]).await {
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Vec::new(),
                outcome => vec![outcome?],
            },
            _ => admin.list_topics().await?,
        };
        let selects = |selection: &Selection<'_>, topic: &TopicDescription| {
            // A pattern such as `.*` must not delete the groups' offsets or move them to other partitions.
            let skips_internal = self.exclude_internal
                || ((self.alter || self.delete) && matches!(selection, Selection::Pattern(_)));
            selection.contains(&topic.name) && !(topic.is_internal && skips_internal)
        };
        let mut missing = Vec::new();
        for (selection, text) in selections.iter().zip(&self.topic).filter(|_| !self.list && !self.if_exists)
        {
            match selection {
                Selection::Names(names) => {
                    for name in names.iter().filter(|name| topics.iter().all(|topic| topic.name != **name)) {
                        missing.push(format!("topic {name:?} does not exist"));
                    }
                }
                Selection::Pattern(_) if topics.iter().any(|topic| selects(selection, topic)) => {}
                Selection::Pattern(_) => missing.push(format!("no topic matches {text:?}")),
            }
        }
        // A word that is no topic shows that something else was meant, as in `weir topic delete records orders`.
        let is_one = matches!(selections, [Selection::Pattern(_)])
            || matches!(selections, [Selection::Names(names)] if names.len() == 1);
        if (self.delete || self.alter) && !is_one && !missing.is_empty() {
            let (missing, done) = (missing.join(", "), if self.delete { "deleted" } else { "changed" });
            return Err(format!("{missing}, so nothing was {done}; correct the names").into());
        }
        for text in missing {
            report.note::<()>(Err(text.into()));
        }
        topics.retain(|topic| match selections {
            [] => !(topic.is_internal && self.exclude_internal),
            _ => selections.iter().any(|selection| selects(selection, topic)),
        });
        Ok(topics)
    }

    /// Adds partitions with `--alter`, or deletes the topic with `--delete`.
    async fn change(&self, admin: &Admin, topic: &TopicDescription, report: &mut Report) {
        let name = &topic.name;
        if self.delete {
            let outcome = match admin.delete_topic(name).await {
                Err(error)
                    if self.if_exists && error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) =>
                {
                    Ok(())
                }
                outcome => outcome.map_err(Into::into),
            };
            report.change(
                json!({ "topic": name }),
                "deleted",
                outcome,
                Some(&format!("Deleted topic {name}.")),
            );
        } else if let Some(total) = self.partitions {
            let mut partitions = NewPartitions::increase_to(total);
            if !self.replica_assignment.is_empty() {
                let added = self.replica_assignment.iter().skip(topic.partitions.len());
                partitions = partitions.replica_assignment(added.cloned());
            }
            let outcome = admin.create_partitions(name, partitions).await.map_err(Into::into);
            let item = json!({ "topic": name, "partition_count": outcome.is_ok().then_some(total) });
            report.change(
                item,
                "altered",
                outcome,
                Some(&format!("Topic {name} now has {total} partitions.")),
            );
        }
    }

    async fn describe(&self, admin: &Admin, topics: &[TopicDescription], report: &mut Report) -> Outcome {
        let mut figures = Figures::new(admin, self.admin.timeout());
        let moves = figures.moves(topics).await;
        // Describe in chunks, because all configs of a topic take far more memory than the few that are
        // printed.
        for topics in topics.chunks(100) {
            let resources: Vec<_> = topics.iter().map(|topic| ConfigResource::topic(&topic.name)).collect();
            let mut configs = admin.describe_configs(&resources).await?;
            let mut shown = Vec::new();
            for (topic, resource) in topics.iter().zip(&resources) {
                let configs = configs.remove(resource).transpose().map_err(Into::into);
                shown.extend(self.filter(topic, &moves, report.note(configs).flatten().unwrap_or_default()));
            }
            let logs = Logs::of(&shown, &mut figures).await;
            shown.iter().for_each(|it| it.print(&logs, &moves, report));
        }
        Ok(())
    }

    /// Whether the partition matches one of the filter flags, or `None` if no filter is set.
    fn passes_filters(
        &self,
        partition: &PartitionDescription,
        factor: usize,
        min_isr: Option<usize>,
    ) -> Option<bool> {
        let (isr, is_offline) = (partition.isr.len(), partition.leader.is_none());
        let filters = [
            (self.under_replicated_partitions, isr < factor),
            (self.unavailable_partitions, is_offline),
            (self.under_min_isr_partitions, is_offline || min_isr.is_some_and(|min| isr < min)),
            (self.at_min_isr_partitions, min_isr == Some(isr)),
        ];
        filters.iter().filter(|(is_set, _)| *is_set).map(|(_, passes)| *passes).reduce(|a, b| a || b)
    }

    fn filter<'a>(&self, topic: &'a TopicDescription, moves: &Moves, configs: Configs) -> Option<Shown<'a>> {
        let min_isr = configs.get("min.insync.replicas").and_then(|entry| entry.value.as_ref()?.parse().ok());
        let passes = |it| self.passes_filters(it, moves.replication_factor(&topic.name, it), min_isr);
        let is_filtered = topic.partitions.iter().any(|partition| passes(partition).is_some());
        let mut partitions: Vec<_> = topic.partitions.iter().collect();
        partitions.retain(|partition| !self.topics_with_overrides && passes(partition) != Some(false));
        let has_overrides = configs.values().any(|entry| entry.source == ConfigSource::DynamicTopic);
        let is_hidden =
            (is_filtered && partitions.is_empty()) || (self.topics_with_overrides && !has_overrides);
        (!is_hidden).then_some(Shown { topic, configs, partitions, is_filtered })
    }
}

/// A topic with those of its partitions that pass the filters.
struct Shown<'a> {
    topic: &'a TopicDescription,
    configs: Configs,
    partitions: Vec<&'a PartitionDescription>,
    is_filtered: bool,
}

/// The figures that the partitions' leaders have reported.
#[derive(Default)]
struct Logs {
    starts: BTreeMap<TopicPartition, i64>,
    ends: BTreeMap<TopicPartition, i64>,
    sizes: BTreeMap<TopicPartition, u64>,
}

impl Logs {
    async fn of(topics: &[Shown<'_>], figures: &mut Figures<'_>) -> Self {
        let mut by_leader: BTreeMap<i32, Vec<_>> = BTreeMap::new();
        for shown in topics {
            for (index, leader) in shown.partitions.iter().filter_map(|it| Some((it.partition, it.leader?))) {
                by_leader.entry(leader).or_default().push(TopicPartition::new(&*shown.topic.name, index));
            }
        }
        let mut logs = Self::default();
        for (leader, partitions) in by_leader {
            logs.starts.extend(figures.offsets(leader, &partitions, OffsetSpec::Earliest).await);
            logs.ends.extend(figures.offsets(leader, &partitions, OffsetSpec::Latest).await);
            logs.sizes.extend(figures.sizes(leader, &partitions).await);
        }
        logs
    }
}

impl Shown<'_> {
    fn print(&self, logs: &Logs, moves: &Moves, report: &mut Report) {
        let Self { topic, configs, partitions, is_filtered } = self;
        let configs: BTreeMap<_, _> = (configs.iter())
            .filter(|(_, entry)| entry.source != ConfigSource::Default)
            .map(|(name, entry)| (name, entry.value.as_deref()))
            .collect();
        let replication_factor =
            topic.partitions.first().map_or(0, |it| moves.replication_factor(&topic.name, it));
        let name = format!("Topic: {}", topic.name);
        if !is_filtered {
            let configs = configs.iter().map(|(name, value)| format!("{name}={}", value.unwrap_or("null")));
            let mut fields = vec![name.clone()];
            fields.extend(topic.id.as_ref().map(|id| format!("TopicId: {id}")));
            fields.push(format!("PartitionCount: {}", topic.partitions.len()));
            fields.push(format!("ReplicationFactor: {replication_factor}"));
            fields.push(format!("Configs: {}", commas(configs)));
            report.fields(&fields);
        }
        let mut items = Vec::new();
        for partition in partitions {
            let key = TopicPartition::new(&*topic.name, partition.partition);
            let (start, end, size) = (logs.starts.get(&key), logs.ends.get(&key), logs.sizes.get(&key));
            let figure = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
            report.fields(&[
                String::new(),
                name.clone(),
                format!("Partition: {}", partition.partition),
                format!("Leader: {}", partition.leader.map_or("none".to_owned(), |id| id.to_string())),
                format!("Replicas: {}", commas(&partition.replicas)),
                format!("Isr: {}", commas(&partition.isr)),
                format!("LogStartOffset: {}", figure(start.map(i64::to_string))),
                format!("LogEndOffset: {}", figure(end.map(i64::to_string))),
                format!("SizeBytes: {}", figure(size.map(u64::to_string))),
            ]);
            items.push(json!({
                "partition": partition.partition,
                "leader": partition.leader,
                "replicas": partition.replicas,
                "isr": partition.isr,
                "offline_replicas": partition.offline_replicas,
                "log_start_offset": start,
                "log_end_offset": end,
                "size_bytes": size,
            }));
        }
        report.item(json!({
            "topic": topic.name,
            "topic_id": topic.id,
            "internal": topic.is_internal,
            "partition_count": topic.partitions.len(),
            "replication_factor": replication_factor,
            "configs": configs,
            "partitions": items,
        }));
    }
}
