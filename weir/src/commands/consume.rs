//! The arguments of `weir consume`: those of kafka-console-consumer.sh, with kcat's short forms.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use weir_client::{ClientConfig, ConsumerConfig, OffsetReset};

use super::admin::wrong_arguments;
use super::connection::{ConnectionArgs, block_on, name_value, warn};
use super::offsets::time_ms;
use crate::console::consume::Options;
use crate::console::{self, Delimiter, Format, GroupOptions, Start, Topics, Until, flag};

const INSTANCE_ID: &str = "group.instance.id";

const EXAMPLES: &str = "\
Examples:
  weir consume orders -e                    all records, then exit
  weir consume orders -o -5 -e -K:          the last five of each partition, with keys
  weir consume orders -o s@2h -o e@90m      from two hours ago until 90 minutes ago
  weir consume orders payments -G billing --format json
  weir consume -b broker-1:9092 -t orders --from-beginning --max-messages 10 --buffer-memory 16MiB

Formatter properties: print.timestamp, print.topic, print.partition, print.offset, print.epoch, print.headers, print.key,
print.value, key.separator, line.separator, headers.separator, null.literal.";

/// Arguments of `weir consume`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// The topics
    #[arg(value_name = "TOPIC", value_delimiter = ',', required_unless_present_any = ["topic", "include"])]
    topics: Vec<String>,
    /// The same as a topic without a flag; repeatable
    #[arg(long, short, value_delimiter = ',')]
    topic: Vec<String>,
    /// Read all topics whose whole name matches, including those created later
    #[arg(long, alias = "whitelist", value_name = "REGEX", conflicts_with_all = ["topics", "topic", "partition"], value_parser = pattern)]
    include: Option<String>,
    /// Join this consumer group, and commit what the output's reader has taken [default: no group]
    #[arg(long, short = 'G', conflicts_with = "partition")]
    group: Option<String>,
    /// Read only this partition
    #[arg(long, short, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Start at: beginning, end, stored, an offset, -COUNT from the end, or s@TIME [default: stored in a group, else end, or
    /// beginning with --exit or an end]. A second -o e@TIME stops before that time. TIME is milliseconds since 1970, a time such as
    /// 2025-01-31T08:00 (UTC unless it has an offset), or a duration before now such as 90m
    #[arg(long, short, allow_negative_numbers = true, value_parser = bound)]
    offset: Vec<Bound>,
    /// Stop each partition before this offset
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    end_offset: Option<i64>,
    /// Start at the first record, unless the group has a committed offset
    #[arg(long)]
    from_beginning: bool,
    /// Exit after this many records; -1 for no limit
    #[arg(long, short = 'c', value_name = "COUNT", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..))]
    max_messages: Option<i64>,
    /// Exit when no record has arrived for this long
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
    /// Exit after the records that exist now
    #[arg(long, short)]
    exit: bool,
    /// Which records of transactions are printed [default: read_committed]
    #[arg(long, value_name = "LEVEL", value_parser = ["read_uncommitted", "read_committed"])]
    isolation_level: Option<String>,
    /// The hard limit for fetched and decompressed records, such as 16MiB [default: 100MiB]
    #[arg(long, value_name = "SIZE")]
    buffer_memory: Option<String>,
    /// Skip a batch that is corrupt or too large, with a warning
    #[arg(long)]
    skip_message_on_error: bool,
    /// Print values as they are, or one JSON object per record, which `weir produce --format json` reads
    #[arg(long, default_value = "text", value_parser = ["text", "json"], help_heading = "Output")]
    format: String,
    /// The same as --format json
    #[arg(short = 'J', conflicts_with = "format", help_heading = "Output")]
    json: bool,
    /// A formatter property, such as print.key=true; repeatable
    #[arg(long, visible_alias = "formatter-property", value_name = "NAME=VALUE", value_parser = property, help_heading = "Output")]
    property: Vec<(String, String)>,
    /// Print keys, followed by this separator
    #[arg(short = 'K', value_name = "SEPARATOR", help_heading = "Output")]
    key_separator: Option<Delimiter>,
    /// End each record with this separator [default: \n]
    #[arg(short = 'D', value_name = "SEPARATOR", help_heading = "Output")]
    line_separator: Option<Delimiter>,
    /// kcat's flags for consuming, for no messages and for unbuffered output, all of which apply anyway
    #[arg(short = 'C', short_aliases = ['q', 'u'], action = clap::ArgAction::Count, hide = true)]
    _implied: u8,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// A value of `--offset`.
#[derive(Debug, Clone, Copy)]
enum Bound {
    Start(Start),
    EndMs(i64),
}

fn bound(text: &str) -> Result<Bound, &'static str> {
    match text.strip_prefix("e@") {
        Some(time) => time_ms(time).map(Bound::EndMs),
        None => text.parse().map(Bound::Start),
    }
}

fn property(text: &str) -> Result<(String, String), String> {
    let (name, value) = name_value(text)?;
    Format::default().set(&name, &value).map(|()| (name, value))
}

fn pattern(text: &str) -> Result<String, regex::Error> {
    regex::Regex::new(text).map(|_| text.to_owned())
}

/// Prints records on standard output.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    crate::allocator::return_memory_immediately();
    block_on(console::consume::run(arguments.options()?))
}

impl Arguments {
    /// The start, and the time of the end. It exits with 2 if they do not form a range.
    fn range(&self) -> (Option<Start>, Option<i64>) {
        let (mut start, mut end_ms) = (self.from_beginning.then_some(Start::Beginning), None);
        for bound in &self.offset {
            let is_repeated = match *bound {
                Bound::Start(given) => start.replace(given).is_some(),
                Bound::EndMs(ms) => end_ms.replace(ms).is_some(),
            };
            if is_repeated {
                wrong_arguments(
                    "give one start with --offset or --from-beginning, and at most one end with --offset e@TIME",
                );
            }
        }
        match (start, end_ms, self.end_offset) {
            (Some(Start::TimestampMs(start)), Some(end), _) | (Some(Start::Offset(start)), _, Some(end))
                if end < start =>
            {
                wrong_arguments(&format!("the end {end} is before the start {start}"))
            }
            _ => (start, end_ms),
        }
    }

    fn options(&self) -> Result<Options, String> {
        let (start, end_ms) = self.range();
        let until = Until::new(self.end_offset, end_ms);
        let (mut config, mut admin_config) = (ConsumerConfig::default(), ClientConfig::default());
        let mut given = std::collections::BTreeMap::new();
        let mut ignores_instance_id = false;
        let mut set = |name: &str, value: &str| {
            // A file is often an application's, and joining with its id would fence that application's member.
            if name == INSTANCE_ID && !self.connection.has_property(name) {
                ignores_instance_id = true;
                return Ok(());
            }
            config.set(name, value)?;
            // The admin client gets only the properties that all clients share, because it rejects consumer properties.
            let _ = admin_config.set(name, value);
            given.insert(name.to_owned(), value.trim_ascii().to_owned());
            Ok(())
        };
        self.connection.apply(&mut set)?;
        if self.group.as_ref().is_some_and(|group| group.trim().is_empty()) {
            return Err("--group is empty".to_owned());
        }
        for (name, value) in [
            ("group.id", &self.group),
            ("isolation.level", &self.isolation_level),
            ("buffer.memory", &self.buffer_memory),
        ] {
            value.iter().try_for_each(|value| set(name, value)).map_err(|error| error.to_string())?;
        }
        let interval = |name: &str| {
            Duration::from_millis(given.get(name).and_then(|ms| ms.parse().ok()).unwrap_or(5000))
        };
        let commits =
            given.get("enable.auto.commit").map_or(Ok(true), |value| flag("enable.auto.commit", value))?;
        let group = (given.get("group.id").is_some_and(|id| !id.is_empty()))
            .then(|| GroupOptions { commits, commit_interval: interval("auto.commit.interval.ms") });
        if ignores_instance_id && group.is_some() {
            warn(&format!(
                "ignoring the file's {INSTANCE_ID}, which would fence the member that has it; -X sets one"
            ));
        }

        let has_reset = given.contains_key("auto.offset.reset");
        let start = match start {
            Some(Start::Stored) if group.is_none() => return Err("--offset stored needs --group".to_owned()),
            Some(start) => start,
            None if group.is_some() || has_reset => Start::Stored,
            // From the end, there would be nothing to print before the exit.
            None if self.exit || until.is_set() => Start::Beginning,
            None => Start::End,
        };
        config = match (group, start) {
            (Some(_), _) if self.partition.is_some() => {
                return Err("--partition cannot be used with a group.id".to_owned());
            }
            (Some(_), _) if until.is_set() => {
                return Err("an end time or offset cannot be used with a group".to_owned());
            }
            (_, Start::Stored) => config,
            (Some(_), Start::Beginning) => config.auto_offset_reset(OffsetReset::Earliest),
            (Some(_), Start::End) => config.auto_offset_reset(OffsetReset::Latest),
            (Some(_), _) => {
                return Err(
                    "a group starts at its committed offsets; move them with `weir group --reset-offsets`"
                        .to_owned(),
                );
            }
            (None, _) if has_reset => config,
            // Partitions that are created after the command starts are read from their beginning.
            (None, _) => config.auto_offset_reset(OffsetReset::Earliest),
        };
        let names = BTreeSet::from_iter(self.topics.iter().chain(&self.topic).cloned()).into_iter().collect();
        Ok(Options {
            // The consumer must not commit automatically, because its commits would include records that have not been
            // printed yet.
            config: config.enable_auto_commit(false),
            admin_config,
            topics: self
                .include
                .clone()
                .map_or_else(|| Topics::Named(names, self.partition), Topics::Matching),
            start,
            until,
            group,
            discovery_interval: interval("metadata.max.age.ms"),
            format: self.format()?,
            max_records: self.max_messages.and_then(|count| count.try_into().ok()).unwrap_or(u64::MAX),
            idle_timeout: self.timeout_ms.map(Duration::from_millis),
            // A range that is over would otherwise wait for a later record in each idle partition.
            exit_at_end: self.exit || end_ms.is_some_and(|ms| ms <= jiff::Timestamp::now().as_millisecond()),
            reads_committed: given
                .get("isolation.level")
                .is_none_or(|it| it.eq_ignore_ascii_case("read_committed")),
            skip_errors: self.skip_message_on_error,
        })
    }

    fn format(&self) -> Result<Format, String> {
        let mut format = Format::default();
        self.property.iter().try_for_each(|(name, value)| format.set(name, value))?;
        format.json = self.json || self.format == "json";
        if let Some(Delimiter(separator)) = self.key_separator.clone() {
            (format.print_key, format.key_separator) = (true, separator);
        }
        if let Some(Delimiter(separator)) = self.line_separator.clone() {
            format.line_separator = separator;
        }
        Ok(format)
    }
}
