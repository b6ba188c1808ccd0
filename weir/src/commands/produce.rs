//! The arguments of `weir produce`: those of kafka-console-producer.sh, with kcat's short forms.

use std::time::Duration;

use clap::Args;
use weir_client::{ClientConfig, ProducerConfig};

use super::admin::wrong_arguments;
use super::connection::{ConnectionArgs, block_on, name_value};
use super::partitions::one_topic;
use crate::console::produce::Options;
use crate::console::{self, Delimiter, Parser};

const EXAMPLES: &str = "\
Examples:
  seq 100 | weir produce orders
  echo 17:paid | weir produce orders -K: -H source=shell -z zstd
  echo 17: | weir produce orders -K: -Z       a tombstone

Reader properties: parse.key, key.separator, parse.headers, headers.delimiter, headers.separator, headers.key.separator,
null.marker, ignore.error.";

/// The tip for a second word, which is a file in kcat.
pub(crate) const ONE_TOPIC: &str =
    "name one topic, and redirect a file to standard input: weir produce TOPIC < FILE";

/// How long to wait for the topic to exist. The client library's default of a minute would report a missing topic too late.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `weir produce`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// The topic
    #[arg(value_name = "TOPIC", value_parser = one_topic, required_unless_present = "topic")]
    name: Option<String>,
    /// The same as a topic without a flag
    #[arg(long, short, value_parser = one_topic)]
    topic: Option<String>,
    /// The partition [default: by the key, as in Java]
    #[arg(long, short, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// The key of records that have none
    #[arg(long, short)]
    key: Option<String>,
    /// A header for every record, with a null value if there is no "="; repeatable
    #[arg(long, short = 'H', value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// Exit after this many records
    #[arg(long, short = 'c', value_name = "COUNT")]
    max_messages: Option<u64>,
    /// Wait for each record's acknowledgement before sending the next
    #[arg(long)]
    sync: bool,
    /// Send each line as a value, or read one JSON object per record, as `weir consume --format json` prints them
    #[arg(long, default_value = "text", value_parser = ["text", "json"], help_heading = "Input")]
    format: String,
    /// The same as --format json
    #[arg(short = 'J', conflicts_with = "format", help_heading = "Input")]
    json: bool,
    /// A reader property, such as parse.key=true; repeatable
    #[arg(long, visible_alias = "reader-property", value_name = "NAME=VALUE", value_parser = property, help_heading = "Input")]
    property: Vec<(String, String)>,
    /// Each line has a key, followed by this separator
    #[arg(short = 'K', value_name = "SEPARATOR", help_heading = "Input")]
    key_separator: Option<Delimiter>,
    /// Each record ends with this separator [default: \n]
    #[arg(short = 'D', value_name = "SEPARATOR", help_heading = "Input")]
    line_separator: Option<Delimiter>,
    /// Send empty keys and values as null
    #[arg(short = 'Z', help_heading = "Input")]
    empty_is_null: bool,
    /// Keep the carriage return of a CRLF line ending, and a byte order mark at the start of the input
    #[arg(long, help_heading = "Input")]
    keep_bytes: bool,
    /// kcat's flags for producing and for no messages, both of which apply anyway
    #[arg(short = 'P', short_alias = 'q', action = clap::ArgAction::Count, hide = true)]
    _implied: u8,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Flags that each set one producer property.
#[derive(Debug, Args)]
#[command(next_help_heading = "Producer")]
struct Tuning {
    /// compression.type; gzip if no codec follows [default: none]
    #[arg(long, short = 'z', value_name = "CODEC", num_args = 0..=1, default_missing_value = "gzip", value_parser = ["none", "gzip", "snappy", "lz4", "zstd"])]
    compression_codec: Option<String>,
    /// buffer.memory: the hard limit for unacknowledged records [default: 100MiB]
    #[arg(long, alias = "max-memory-bytes", value_name = "SIZE")]
    buffer_memory: Option<String>,
    /// max.request.size, which also limits a record [default: 1MiB]
    #[arg(long, value_name = "SIZE")]
    max_request_size: Option<String>,
    /// batch.size [default: 256KiB]
    #[arg(long, alias = "max-partition-memory-bytes", value_name = "SIZE")]
    batch_size: Option<String>,
    /// linger.ms [default: 5]
    #[arg(long, visible_alias = "timeout", value_name = "MS")]
    linger_ms: Option<String>,
    /// acks [default: all]
    #[arg(long, visible_alias = "request-required-acks", allow_negative_numbers = true, value_parser = ["0", "1", "-1", "all"])]
    acks: Option<String>,
    /// max.block.ms: the longest wait for the topic or for memory [default: 10000 for the topic, 60000 for memory]
    #[arg(long, value_name = "MS")]
    max_block_ms: Option<String>,
    /// request.timeout.ms [default: 30000]
    #[arg(long, value_name = "MS")]
    request_timeout_ms: Option<String>,
    /// retries [default: until delivery.timeout.ms]
    #[arg(long, value_name = "COUNT")]
    message_send_max_retries: Option<String>,
    /// retry.backoff.ms [default: 100]
    #[arg(long, value_name = "MS")]
    retry_backoff_ms: Option<String>,
    /// metadata.max.age.ms [default: 300000]
    #[arg(long, value_name = "MS")]
    metadata_expiry_ms: Option<String>,
    /// send.buffer.bytes [default: sized by the kernel]
    #[arg(long, value_name = "SIZE")]
    socket_buffer_size: Option<String>,
}

impl Tuning {
    fn properties(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = [
            ("compression.type", &self.compression_codec),
            ("buffer.memory", &self.buffer_memory),
            ("max.request.size", &self.max_request_size),
            ("batch.size", &self.batch_size),
            ("linger.ms", &self.linger_ms),
            ("acks", &self.acks),
            ("max.block.ms", &self.max_block_ms),
            ("request.timeout.ms", &self.request_timeout_ms),
            ("retries", &self.message_send_max_retries),
            ("retry.backoff.ms", &self.retry_backoff_ms),
            ("metadata.max.age.ms", &self.metadata_expiry_ms),
            ("send.buffer.bytes", &self.socket_buffer_size),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)))
    }
}

fn property(text: &str) -> Result<(String, String), String> {
    let (name, value) = name_value(text)?;
    Parser::default().set(&name, &value).map(|()| (name, value))
}

/// Sends the lines of standard input.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    let ((Some(topic), None) | (None, Some(topic))) = (&arguments.name, &arguments.topic) else {
        wrong_arguments(ONE_TOPIC)
    };
    let (mut config, mut topic_timeout) = (ProducerConfig::default(), TOPIC_TIMEOUT);
    let (mut admin_config, mut is_transactional) = (ClientConfig::default(), false);
    let mut set = |name: &str, value: &str| {
        match name {
            "max.block.ms" => topic_timeout = Duration::MAX,
            "transactional.id" => is_transactional = !value.trim().is_empty(),
            _ => {}
        }
        // The admin client takes only the properties that all clients share.
        let _ = admin_config.set(name, value);
        config.set(name, value).map(drop)
    };
    arguments.connection.apply(&mut set)?;
    arguments
        .tuning
        .properties()
        .try_for_each(|(name, value)| set(name, value))
        .map_err(|error| error.to_string())?;
    // Refuse `transactional.id`, because connecting with it would fence the application that owns that id.
    if is_transactional {
        return Err("transactional.id is not supported: this command does not use transactions".to_owned());
    }
    let header = |text: &String| match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.clone(), None),
    };
    let options = Options {
        topic: topic.clone(),
        admin_config,
        topic_timeout,
        partition: arguments.partition,
        parser: arguments.parser()?,
        key: arguments.key.clone(),
        headers: arguments.header.iter().map(header).collect(),
        max_records: arguments.max_messages.unwrap_or(u64::MAX),
        is_synchronous: arguments.sync,
    };
    block_on(console::produce::run(config, options))
}

impl Arguments {
    fn parser(&self) -> Result<Parser, String> {
        let mut parser = Parser::default();
        self.property.iter().try_for_each(|(name, value)| parser.set(name, value))?;
        parser.json = self.json || self.format == "json";
        parser.keeps_bytes = self.keep_bytes;
        if let Some(Delimiter(separator)) = self.key_separator.clone() {
            (parser.parse_key, parser.key_separator) = (true, separator);
        }
        if let Some(Delimiter(separator)) = self.line_separator.clone() {
            parser.line_separator = separator;
        }
        if self.empty_is_null {
            parser.null_marker = Some(Vec::new());
        }
        Ok(parser)
    }
}
