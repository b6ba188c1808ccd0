//! `weir topic copy`: its arguments, the checks before the first record, and its report.

mod pump;
mod target;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use weir_client::{
    AclOperation, Admin, ClientConfig, Codec, ConfigResource, Consumer, ConsumerConfig, ErrorCode,
    IsolationLevel, OffsetReset, OffsetSpec, Producer, ProducerConfig, TopicDescription, TopicPartition,
};

use self::pump::{Progress, Pump};
use self::target::Prepared;
pub(super) use self::target::Target;
use super::admin::{AdminArgs, Outcome, Report, commas, counted, wrong_arguments};
use super::connection::{name_value, warn};
use super::figures::Figures;
use super::group::by_time::Search;
use super::offsets::{logs, time_ms};
use super::partitions::require_permissions;
use super::retention::{Retention, value};

const BUFFER_MEMORY_BYTES: usize = 100 << 20;
/// The reader and the writer each get half, and the reader needs 1 MiB.
const MIN_BUFFER_MEMORY_BYTES: usize = 2 << 20;
/// A broker refuses a request above 100 MiB by default.
const MAX_REQUEST_BYTES: usize = 64 << 20;

#[derive(Debug, Args)]
#[command(next_help_heading = "Copying")]
#[group(conflicts_with_all = ["list", "describe", "create", "alter", "delete"])]
pub(super) struct CopyArgs {
    /// Only records from this time on: milliseconds since 1970, a time such as 2025-01-31T08:00 (UTC unless it has an offset), or a
    /// duration before now such as 90m
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    since: Option<i64>,
    /// Only records before this time
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    until: Option<i64>,
    /// Continue a copy at the source's offsets that it has printed
    #[arg(long, value_name = "PARTITION:OFFSET,…", value_delimiter = ',', value_parser = position)]
    resume: Vec<(i32, i64)>,
    /// The hard limit for records that are read or written, such as 16MiB [default: 100MiB]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    buffer_memory: Option<usize>,
    /// The target's cluster, which gets none of the source's properties [default: the source's cluster]
    #[arg(long, value_name = "HOST:PORT,…")]
    target_bootstrap_server: Option<String>,
    /// A Java properties file with the client properties for the target, in place of the source's
    #[arg(long, value_name = "FILE")]
    target_command_config: Option<PathBuf>,
    /// A client property for the target, such as compression.type=zstd; repeatable, and overrides the file
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_value)]
    target_command_property: Vec<(String, String)>,
}

fn position(text: &str) -> Result<(i32, i64), &'static str> {
    let parsed = text.split_once(':').and_then(|(index, offset)| index.parse().ok().zip(offset.parse().ok()));
    parsed
        .filter(|(index, offset)| *index >= 0 && *offset >= 0)
        .ok_or("expected a partition and an offset, such as 0:120")
}

fn size(text: &str) -> Result<usize, &'static str> {
    let bytes = weir_budget::parse_size(text).and_then(|bytes| usize::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes >= MIN_BUFFER_MEMORY_BYTES).ok_or("expected a size of at least 2MiB")
}

/// Copies the topic `source` of the cluster in `connection`.
pub(super) fn run(
    connection: &AdminArgs,
    arguments: &CopyArgs,
    source: &str,
    target: &Target<'_>,
) -> Result<(), String> {
    if arguments.since.zip(arguments.until).is_some_and(|(since, until)| until < since) {
        wrong_arguments("--until is before --since");
    }
    if connection.connection.has_property("buffer.memory") {
        wrong_arguments("give the memory of a copy with --buffer-memory");
    }
    crate::allocator::return_memory_immediately();
    let half_bytes = arguments.buffer_memory.unwrap_or(BUFFER_MEMORY_BYTES) / 2;
    // Without a reset, records that retention deletes before they are read fail the copy.
    let reader = (connection.consumer_config()?.buffer_memory(half_bytes))
        .isolation_level(IsolationLevel::ReadCommitted)
        .auto_offset_reset(OffsetReset::None);
    let (target_config, writer) = arguments.target_configs(connection, half_bytes)?;
    let copy = Copy { connection, arguments, source, target, reader, writer, half_bytes };
    connection.run(async |admin, report| {
        let target_admin = Admin::connect(target_config).await?;
        Box::pin(copy.run(admin, &target_admin, report)).await
    })
}

impl CopyArgs {
    /// The configurations of the target's admin client and producer.
    fn target_configs(
        &self,
        source: &AdminArgs,
        memory_bytes: usize,
    ) -> Result<(ClientConfig, ProducerConfig), String> {
        let (address, file) = (self.target_bootstrap_server.clone(), self.target_command_config.clone());
        let connection = source.connection.second(address, file, self.target_command_property.clone())?;
        // A record does not tell how its batch was compressed, and an uncompressed copy can exceed the size limits of its source.
        let mut producer = ProducerConfig::default()
            .compression(Codec::Lz4)
            .max_request_size(memory_bytes.min(MAX_REQUEST_BYTES));
        let mut admin = ClientConfig::default();
        if let Some(timeout) = source.timeout() {
            producer = producer.delivery_timeout(timeout.max(Duration::from_millis(100))).max_block(timeout);
            admin = admin.api_timeout(timeout);
        }
        connection.apply(|name, value| {
            // A file is often an application's, whose id must not be fenced, and whose settings may lose or reorder records.
            match name {
                "transactional.id" => return Err(weir_client::Error::UnknownProperty(name.to_owned())),
                "acks" | "enable.idempotence" | "retries" | "max.in.flight.requests.per.connection"
                    if !connection.has_property(name) =>
                {
                    return Ok(());
                }
                _ => {}
            }
            let _ = admin.set(name, value);
            producer.set(name, value).map(drop)
        })?;
        Ok((admin, producer.buffer_memory(memory_bytes).allow_auto_create_topics(false)))
    }
}

/// Describes a topic by two brokers, because one with old metadata would lack the topic or its added partitions.
async fn describe(admin: &Admin, name: &str) -> Outcome<TopicDescription> {
    let first = admin.describe_topic(name).await;
    admin.ask_another_broker();
    match (first, admin.describe_topic(name).await) {
        (Ok(first), Ok(second)) if second.partitions.len() > first.partitions.len() => Ok(second),
        (Ok(topic), _) | (_, Ok(topic)) => Ok(topic),
        (Err(error), _) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
            Err(format!("topic {name:?} does not exist").into())
        }
        (Err(error), _) => Err(error.into()),
    }
}

struct Copy<'a> {
    connection: &'a AdminArgs,
    arguments: &'a CopyArgs,
    source: &'a str,
    target: &'a Target<'a>,
    reader: ConsumerConfig,
    writer: ProducerConfig,
    half_bytes: usize,
}

impl Copy<'_> {
    async fn run(&self, admin: &Admin, target_admin: &Admin, report: &mut Report) -> Outcome {
        let (source, name) = (self.source, self.target.name);
        let topic = describe(admin, source).await?;
        if source == name
            && admin.describe_cluster().await?.cluster_id == target_admin.describe_cluster().await?.cluster_id
        {
            return Err(format!("topic {source:?} cannot be copied to itself; name another topic, or --target-bootstrap-server").into());
        }
        require_permissions(admin, source, &[AclOperation::Read]).await?;
        let configs = admin.describe_config(&ConfigResource::topic(source)).await?;
        let partitions =
            Vec::from_iter(topic.partitions.iter().map(|it| TopicPartition::new(source, it.partition)));
        let (mut progress, shares) = self.ranges(admin, &partitions).await?;

        let is_resumed = !self.arguments.resume.is_empty();
        let prepared = self.target.prepare(target_admin, &topic, &configs, is_resumed).await?;
        if prepared.is_created {
            report.line(&format!("Created topic {name}."));
        }
        // A target that was created for this copy keeps what the source keeps.
        let retention = Retention::of(&prepared.configs);
        let is_same = |name| value(&prepared.configs, name) == value(&configs, name);
        let is_like_source =
            (prepared.is_created || is_resumed) && is_same("cleanup.policy") && is_same("retention.ms");
        let enforced = if is_like_source { Retention::default() } else { retention };
        let started = async {
            for ms in self.first_timestamps(admin, &partitions, &progress).await? {
                enforced.check(name, ms)?;
                if let Err(reason) = retention.check(name, ms) {
                    warn(&format!("the source has records that are due for deletion, and {reason}"));
                    break;
                }
            }
            if let Some(limit) = enforced.bytes {
                let mut figures = Figures::new(admin, self.connection.timeout());
                for (it, id) in topic.partitions.iter().zip(&partitions) {
                    let sizes = figures.sizes(it.leader.unwrap_or(-1), std::slice::from_ref(id)).await;
                    let bytes = sizes.get(id).map_or(0, |bytes| (*bytes as f64 * shares[id]) as u64);
                    if bytes > limit {
                        return Err(format!("topic {name:?} would delete records at once: {id} has {bytes} bytes to copy, but retention.bytes is {limit}; raise that").into());
                    }
                }
            }

            let pump = Pump {
                consumer: Consumer::connect(self.reader.clone()).await?,
                producer: Producer::connect(self.writer.clone()).await?,
                target: name,
                times: self.arguments.since.unwrap_or(i64::MIN)..self.arguments.until.unwrap_or(i64::MAX),
                retention: enforced,
                limits: prepared.limits(),
                poll_bytes: self.half_bytes / 4,
                timeout: self.connection.api_timeout(),
            };
            Outcome::Ok((pump, prepared.logs(target_admin, name, partitions.len()).await?))
        };
        let (pump, before) = match Box::pin(started).await {
            // Without the options, a second run would not set the deferred configs.
            Err(reason) if prepared.is_created => {
                return Err(format!("{reason}; {}", self.how_to_continue(&progress, &prepared)).into());
            }
            started => started?,
        };
        let copied = pump.run(&partitions, &mut progress).await;
        self.show(&progress, copied.is_ok(), report);
        if let Err(reason) = copied {
            return Err(format!("{reason}; {}", self.how_to_continue(&progress, &prepared)).into());
        }
        prepared.finish(target_admin, name, &before, self.connection.timeout()).await
    }

    /// The offsets to read in each partition, and their share of its log. They end at the high watermark, because committed
    /// records can follow the first offset of an open transaction.
    async fn ranges(
        &self,
        admin: &Admin,
        partitions: &[TopicPartition],
    ) -> Outcome<(Vec<Progress>, BTreeMap<TopicPartition, f64>)> {
        let logs = logs(admin, partitions).await?;
        let resumed = BTreeMap::from_iter(self.arguments.resume.iter().copied());
        if let Some(index) = resumed.keys().find(|index| **index as usize >= partitions.len()) {
            return Err(format!(
                "--resume names partition {index}, which topic {:?} does not have",
                self.source
            )
            .into());
        }
        if let Some(id) =
            partitions.iter().find(|id| !resumed.is_empty() && !resumed.contains_key(&id.partition))
        {
            return Err(format!(
                "--resume lacks partition {}, so it would be copied again; name every partition",
                id.partition
            )
            .into());
        }
        let mut searched = logs.clone();
        searched.retain(|id, _| !resumed.contains_key(&id.partition));
        let found = match self.arguments.since {
            Some(ms) => Search::new(self.connection, ms, false).offsets(admin, &searched).await?.clone(),
            None => BTreeMap::new(),
        };
        let (mut progress, mut shares) = (Vec::new(), BTreeMap::new());
        for (id, log) in logs {
            let start = resumed.get(&id.partition).or(found.get(&id)).copied().unwrap_or(log.start);
            if !(log.start..=log.end).contains(&start) {
                return Err(format!(
                    "--resume names offset {start} of {id}, but its log starts at {} and ends at {}",
                    log.start, log.end
                )
                .into());
            }
            progress.push(Progress::new(start..log.end));
            shares.insert(id, (log.end - start) as f64 / (log.end - log.start).max(1) as f64);
        }
        Ok((progress, shares))
    }

    /// The timestamp of the first record that each partition will copy, as far as its leader can tell.
    async fn first_timestamps(
        &self,
        admin: &Admin,
        partitions: &[TopicPartition],
        progress: &[Progress],
    ) -> Outcome<Vec<i64>> {
        let spec = OffsetSpec::Timestamp(self.arguments.since.unwrap_or(0));
        let wanted = Vec::from_iter(partitions.iter().map(|id| (id.clone(), spec)));
        let mut firsts = admin.list_offsets(&wanted, IsolationLevel::ReadCommitted).await?;
        firsts.retain(|id, first| {
            progress.get(id.partition as usize).is_some_and(|it| it.offsets.contains(&first.offset))
        });
        let times = firsts.values().filter_map(|first| first.timestamp_ms);
        Ok(times.filter(|ms| self.arguments.until.is_none_or(|until| *ms < until)).collect())
    }

    fn show(&self, progress: &[Progress], is_complete: bool, report: &mut Report) {
        let mut rows = Vec::new();
        for (index, it) in progress.iter().enumerate() {
            let (start, next, end) = (it.offsets.start, it.next, it.offsets.end);
            rows.push(vec![
                index.to_string(),
                it.copied.to_string(),
                start.to_string(),
                next.to_string(),
                end.to_string(),
            ]);
            report.item(json!({
                "source": self.source,
                "target": self.target.name,
                "partition": index,
                "records": it.copied,
                "start_offset": start,
                "next_offset": next,
                "end_offset": end,
                "complete": next >= end,
            }));
        }
        report.table("PARTITION RECORDS START-OFFSET NEXT-OFFSET END-OFFSET", rows);
        let records = counted(progress.iter().map(|it| it.copied).sum(), "record");
        let rest = if is_complete { "" } else { ", and the copy is incomplete" };
        report.line(&format!("Copied {records} from {} to {}{rest}.", self.source, self.target.name));
    }

    fn how_to_continue(&self, progress: &[Progress], prepared: &Prepared) -> String {
        let mut options = format!(
            "--resume {}",
            commas(progress.iter().enumerate().map(|(index, it)| format!("{index}:{}", it.next)))
        );
        // A duration would mean another time by then.
        for (flag, ms) in [("since", self.arguments.since), ("until", self.arguments.until)] {
            options.extend(ms.map(|ms| format!(" --{flag} {ms}")));
        }
        options.extend(prepared.deferred.iter().map(|(name, value)| format!(" --config {name}={value}")));
        let twice = match progress.iter().map(|it| it.doubtful).sum() {
            0 => String::new(),
            count => format!(
                "up to {} after the next offsets may be in the target already, and would be copied again; ",
                counted(count, "record")
            ),
        };
        format!("{twice}to continue, repeat the command with these options in place of its own: {options}")
    }
}
