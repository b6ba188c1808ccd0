//! The arguments of `weir consume`: those of kafka-console-consumer.sh, with kcat's short forms.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use weir_client::{ClientConfig, ConsumerConfig, OffsetReset};

use super::connection::{ConnectionArgs, block_on, name_value, warn};
use crate::console::consume::Options;
use crate::console::{self, Delimiter, Format, GroupOptions, Start, Topics, flag};

const INSTANCE_ID: &str = "group.instance.id";

const EXAMPLES: &str = "\
Examples:
  weir consume orders -e                    all records, then exit
  weir consume orders -o -5 -e -K:          the last five of each partition, with keys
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
    /// Join this consumer group, and commit what has been printed [default: no group]
    #[arg(long, short = 'G', conflicts_with = "partition")]
    group: Option<String>,
    /// Read only this partition
    #[arg(long, short, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Start at: beginning, end, stored, an offset, -COUNT from the end, or s@MILLISECONDS [default: stored in a group, else
    /// end, or beginning with --exit]
    #[arg(long, short, allow_negative_numbers = true)]
    offset: Option<Start>,
    /// Start at the first record, unless the group has a committed offset
    #[arg(long, conflicts_with = "offset")]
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
    /// Which records of transactions are printed [default: read_uncommitted]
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
    fn options(&self) -> Result<Options, String> {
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
        let start = match self.offset.or(self.from_beginning.then_some(Start::Beginning)) {
            Some(Start::Stored) if group.is_none() => return Err("--offset stored needs --group".to_owned()),
            Some(start) => start,
            None if group.is_some() || has_reset => Start::Stored,
            // From the end, there would be nothing to print before the exit.
            None if self.exit => Start::Beginning,
            None => Start::End,
        };
        config = match (group, start) {
            (Some(_), _) if self.partition.is_some() => {
                return Err("--partition cannot be used with a group.id".to_owned());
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
            group,
            discovery_interval: interval("metadata.max.age.ms"),
            format: self.format()?,
            max_records: self.max_messages.and_then(|count| count.try_into().ok()).unwrap_or(u64::MAX),
            idle_timeout: self.timeout_ms.map(Duration::from_millis),
            exit_at_end: self.exit,
            reads_committed: given
                .get("isolation.level")
                .is_some_and(|it| it.eq_ignore_ascii_case("read_committed")),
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
