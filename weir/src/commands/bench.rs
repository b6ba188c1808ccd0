//! `weir bench`: measures a broker's produce and fetch throughput.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use weir_client::{Acks, ClientConfig, Codec};

use super::connection::ConnectionArgs;
use super::print;
use crate::bench::{self, FetchOptions, ProduceOptions};

/// Arguments of `weir bench`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Produce records, and measure throughput and acknowledgement latency
    Produce(ProduceArguments),
    /// Fetch a topic's records, and measure throughput and fetch latency
    Fetch(FetchArguments),
}

/// The cluster and topic to benchmark, and the output format.
#[derive(Debug, Args)]
struct Target {
    /// The topic [default: weir-bench]
    #[arg(value_name = "TOPIC", conflicts_with = "topic")]
    name: Option<String>,
    /// The same as a topic without a flag
    #[arg(long, short = 't')]
    topic: Option<String>,
    /// Output format; progress goes to standard error
    #[arg(long, default_value = "text", value_parser = ["text", "json"])]
    format: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl Target {
    fn client(&self) -> Result<ClientConfig, String> {
        let mut config = ClientConfig::default().client_id("weir-bench");
        self.connection.apply(|name, value| config.set(name, value).map(drop))?;
        Ok(config)
    }

    fn topic(&self) -> String {
        self.name.as_deref().or(self.topic.as_deref()).unwrap_or("weir-bench").to_owned()
    }
}

#[derive(Debug, Args)]
struct ProduceArguments {
    #[command(flatten)]
    target: Target,
    /// Number of partitions, if the topic has to be created
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(i32).range(1..=10_000))]
    partitions: i32,
    /// Number of producers, each with a connection to every broker
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    producers: u32,
    /// Size of each record's value
    #[arg(long, default_value_t = 1024, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    record_size: u32,
    /// Stop after this many records in total
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    num_records: Option<u64>,
    /// Stop after this many seconds [default: 10, unless --num-records is given]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    /// Target records per second in total; -1 for no limit
    #[arg(long, visible_alias = "rate", default_value_t = -1.0, value_name = "RATE", allow_negative_numbers = true, value_parser = throughput)]
    throughput: f64,
    /// Required acknowledgements (acks)
    #[arg(long, default_value = "all", value_parser = ["0", "1", "-1", "all"], allow_negative_numbers = true)]
    acks: String,
    /// Maximum batch size (batch.size)
    #[arg(long, default_value_t = 16_384, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    batch_size: u32,
    /// How long a partial batch waits for more records (linger.ms)
    #[arg(long, default_value_t = 5, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=60_000))]
    linger_ms: u64,
    /// Maximum in-flight requests per connection
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    max_in_flight: u32,
    /// Compression codec
    #[arg(long, value_enum, default_value = "none", value_name = "CODEC")]
    compression_type: CompressionType,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("end").args(["num_records", "seconds"]).multiple(true))]
struct FetchArguments {
    #[command(flatten)]
    target: Target,
    /// Number of consumers; they share the partitions
    #[arg(long, visible_alias = "threads", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    consumers: u32,
    /// Maximum size of a fetch response
    #[arg(long, default_value_t = 1_048_576, value_name = "BYTES", value_parser = clap::value_parser!(i32).range(1024..=104_857_600))]
    fetch_size: i32,
    /// Stop after this many records [default: all records in the topic at startup]
    #[arg(long, visible_alias = "messages", value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    num_records: Option<u64>,
    /// Stop after this many seconds
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    /// Restart from the beginning at the end of the topic, until --seconds or --num-records is reached
    #[arg(long, requires = "end")]
    repeat: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CompressionType {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<CompressionType> for Codec {
    fn from(name: CompressionType) -> Codec {
        match name {
            CompressionType::None => Codec::None,
            CompressionType::Gzip => Codec::Gzip,
            CompressionType::Snappy => Codec::Snappy,
            CompressionType::Lz4 => Codec::Lz4,
            CompressionType::Zstd => Codec::Zstd,
        }
    }
}

/// Parses `--throughput`: records per second, or -1 for no limit.
fn throughput(text: &str) -> Result<f64, String> {
    let rate = text.parse::<f64>().ok().filter(|rate| *rate == -1.0 || (*rate > 0.0 && rate.is_finite()));
    rate.ok_or_else(|| "expected a number of records per second above 0, or -1 for no limit".to_owned())
}

/// Runs the benchmark and prints its report. It fails if a request failed.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    // Each producer and consumer needs file descriptors for its connections.
    crate::load::raise_descriptor_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the runtime: {error}"))?;
    let (report, format) = match &arguments.command {
        Command::Produce(produce) => {
            let options = produce_options(produce, produce.target.client()?);
            (runtime.block_on(bench::produce(&options))?, &produce.target.format)
        }
        Command::Fetch(fetch) => {
            let options = fetch_options(fetch, fetch.target.client()?);
            (runtime.block_on(bench::fetch(&options))?, &fetch.target.format)
        }
    };
    match format.as_str() {
        "json" => print(&format!("{:#}\n", report.json()))?,
        _ => print(&report.text())?,
    }
    report.fault().map_or(Ok(()), Err)
}

fn produce_options(arguments: &ProduceArguments, client: ClientConfig) -> ProduceOptions {
    let rate = Some(arguments.throughput).filter(|rate| *rate > 0.0);
    let seconds = arguments.seconds.or(if arguments.num_records.is_none() { Some(10) } else { None });
    ProduceOptions {
        client,
        topic: arguments.target.topic(),
        partitions: arguments.partitions,
        producers: arguments.producers as usize,
        record_size_bytes: arguments.record_size as usize,
        batch_size_bytes: arguments.batch_size as usize,
        linger: Duration::from_millis(arguments.linger_ms),
        acks: match arguments.acks.as_str() {
            "0" => Acks::None,
            "1" => Acks::Leader,
            _ => Acks::All,
        },
        codec: arguments.compression_type.into(),
        in_flight: arguments.max_in_flight,
        rate,
        records: arguments.num_records,
        time: seconds.map(Duration::from_secs),
    }
}

fn fetch_options(arguments: &FetchArguments, client: ClientConfig) -> FetchOptions {
    FetchOptions {
        client,
        topic: arguments.target.topic(),
        consumers: arguments.consumers as usize,
        fetch_size_bytes: arguments.fetch_size,
        records: arguments.num_records,
        time: arguments.seconds.map(Duration::from_secs),
        repeat: arguments.repeat,
    }
}
