//! The reporter's `cruise.control.metrics.*` properties. They are read from the properties file only.

use std::str::FromStr;
use std::time::Duration;

use weir_client::{Admin, ClientConfig, Codec, Error, ProducerConfig};
use weir_metadata::controller::validate_topic_name;
use weir_metadata::properties::BrokerConfig;
use weir_protocol::java::trim;
use weir_protocol::records::compressor_memory_bytes;

const PREFIX: &str = "cruise.control.metrics.";
/// After [`PREFIX`], the prefix of the producer's properties.
const CLIENT_PREFIX: &str = "reporter.";
/// The producer's properties that are not passed on, because the reporter decides them.
const NOT_PASSED: [&str; 8] = [
    "buffer.memory",
    "control.memory",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "key.serializer",
    "value.serializer",
    "transactional.id",
];
/// The producer's memory for batches, besides that for compression.
const BATCH_BYTES: usize = 384 << 10;
/// The client's memory for responses. It holds the metadata of a metrics topic with about a thousand partitions.
const CONTROL_BYTES: usize = 512 << 10;
/// The client's read windows, and its TLS records that are not sent yet.
const TRANSPORT_BYTES: usize = 768 << 10;

pub(super) struct Settings {
    pub(super) topic: String,
    pub(super) interval: Duration,
    pub(super) producer: ProducerConfig,
    /// The most memory that the client holds, apart from its connections.
    pub(super) client_bytes: u64,
    pub(super) creation: Option<Creation>,
    /// The settings that have no effect, each with the reason.
    pub(super) warnings: Vec<String>,
}

/// How the reporter creates its topic.
pub(super) struct Creation {
    pub(super) client: ClientConfig,
    pub(super) attempts: i32,
    pub(super) partitions: i32,
    pub(super) replicas: i16,
    /// It is not positive if the broker's default applies.
    pub(super) min_insync_replicas: i16,
    pub(super) retention_ms: i64,
}

/// The properties that have not been read yet, without [`PREFIX`].
struct Unread<'a>(Vec<(&'a str, &'a str)>);

impl Unread<'_> {
    fn take<T: FromStr>(&mut self, name: &str, default: T, expected: &str) -> Result<T, String> {
        let Some(at) = self.0.iter().position(|(own, _)| *own == name) else { return Ok(default) };
        let text = trim(self.0.remove(at).1);
        let parsed = text.parse().or_else(|_| text.to_ascii_lowercase().parse());
        parsed.map_err(|_| format!("{PREFIX}{name} is {text:?}, which is not {expected}"))
    }

    fn number<T: FromStr>(&mut self, name: &str, default: T) -> Result<T, String> {
        self.take(name, default, &format!("a whole number of {} bits", 8 * size_of::<T>()))
    }

    fn flag(&mut self, name: &str) -> Result<bool, String> {
        self.take(name, false, "true or false")
    }
}

impl Settings {
    /// Reads the settings. `port` is the one that the first listener is bound to. It blocks while it reads the key stores.
    pub(super) fn new(config: &BrokerConfig, port: Option<u16>) -> Result<Self, String> {
        Self::read(config, port).map_err(|reason| format!("nothing is reported to Cruise Control: {reason}"))
    }

    fn read(config: &BrokerConfig, port: Option<u16>) -> Result<Self, String> {
        let written = config.written().iter();
        let mut unread =
            Unread(written.filter_map(|(name, it)| Some((name.strip_prefix(PREFIX)?, &*it.value))).collect());
        let topic = unread.take("topic", "__CruiseControlMetrics".to_owned(), "text")?;
        validate_topic_name(&topic).map_err(|error| format!("{PREFIX}topic: {}", error.message))?;
        let interval_ms: i64 = unread.number("reporter.metrics.reporting.interval.ms", 60_000)?;
        if interval_ms < 1 {
            return Err(format!("{PREFIX}reporter.metrics.reporting.interval.ms must be at least 1"));
        }
        // CPU use is always relative to the container's limit, and the producer is always retried.
        unread.flag("reporter.kubernetes.mode")?;
        unread.number("reporter.create.retries", 0_i32)?;
        let creates = unread.flag("topic.auto.create")?;
        let timeout_ms: i64 = unread.number("topic.auto.create.timeout.ms", 10_000)?;
        let attempts: i32 = unread.number("topic.auto.create.retries", 5)?;
        let partitions: i32 = unread.number("topic.num.partitions", -1)?;
        let replicas: i16 = unread.number("topic.replication.factor", -1)?;
        let min_insync_replicas: i16 = unread.number("topic.min.insync.replicas", -1)?;
        let retention_ms: i64 = unread.number("topic.retention.ms", 5 * 3_600_000)?;
        let codec = unread.take("reporter.compression.type", Codec::Gzip, "a compression type")?;

        let mut warnings = Vec::new();
        let defaults = ClientConfig::new(first_listener(config, port))
            .client_id("CruiseControlMetricsReporter")
            .control_memory(CONTROL_BYTES);
        let (client, producer) = clients(defaults, &unread, &mut warnings)?;
        // Making a client checks its addresses, key stores and credentials.
        Admin::connect_lazy(client.clone()).map_err(|error| format!("{PREFIX}{CLIENT_PREFIX}*: {error}"))?;
        let conflict = if partitions < 1 || replicas < 1 {
            Some("topic.num.partitions and topic.replication.factor must be set")
        } else if min_insync_replicas > replicas {
            Some("topic.min.insync.replicas exceeds topic.replication.factor")
        } else {
            None
        };
        let conflict = conflict.filter(|_| creates);
        warnings.extend(conflict.map(|reason| format!("{PREFIX}topic.auto.create has no effect: {reason}")));
        let creation = (creates && conflict.is_none()).then(|| Creation {
            client: client.api_timeout(millis(timeout_ms)),
            attempts: attempts.max(1),
            partitions,
            replicas,
            min_insync_replicas,
            retention_ms,
        });
        let buffer_bytes = compressor_memory_bytes(codec.into()) / 4 * 5 + BATCH_BYTES;
        Ok(Self {
            topic,
            interval: millis(interval_ms),
            producer: producer.compression(codec).buffer_memory(buffer_bytes),
            client_bytes: (buffer_bytes + CONTROL_BYTES + TRANSPORT_BYTES) as u64,
            creation,
            warnings,
        })
    }
}

fn millis(count: i64) -> Duration {
    Duration::from_millis(count.clamp(1, i32::MAX.into()).unsigned_abs())
}

/// The default bootstrap server.
fn first_listener(config: &BrokerConfig, port: Option<u16>) -> String {
    let first = config.listeners().bind.first();
    let port = port.or(first.map(|it| it.port)).filter(|port| *port > 0).unwrap_or(9092);
    match first.map_or("", |it| it.host.as_str()) {
        "" | "0.0.0.0" | "::" => format!("localhost:{port}"),
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// Applies the remaining properties to the configurations of the admin client and the producer.
fn clients(
    mut client: ClientConfig,
    unread: &Unread<'_>,
    warnings: &mut Vec<String>,
) -> Result<(ClientConfig, ProducerConfig), String> {
    let mut producer = ProducerConfig::from(client.clone()).linger(Duration::from_secs(1));
    let protocol = unread.0.iter().find(|(name, _)| *name == "reporter.security.protocol");
    let protocol = protocol.map(|(_, value)| value.to_ascii_uppercase()).unwrap_or_default();
    for (full_name, value) in &unread.0 {
        let unknown = || format!("{PREFIX}{full_name} is unknown, and is ignored");
        let Some(name) = full_name.strip_prefix(CLIENT_PREFIX) else {
            warnings.push(unknown());
            continue;
        };
        // Java's client ignores the settings of a protocol that it does not use.
        let is_unused = (name.starts_with("ssl.") && !protocol.contains("SSL"))
            || (name.starts_with("sasl.") && !protocol.contains("SASL"));
        if is_unused || NOT_PASSED.contains(&name) {
            continue;
        }
        match producer.set(name, value) {
            // The admin client has only the properties that all clients share.
            Ok(_) => drop(client.set(name, value)),
            Err(Error::UnknownProperty(_)) if !ClientConfig::concerns_security(name) => {
                warnings.push(unknown())
            }
            Err(error) => return Err(format!("{PREFIX}{full_name}: {error}")),
        }
    }
    Ok((client, producer))
}
