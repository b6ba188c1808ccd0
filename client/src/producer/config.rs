//! The producer's properties, and the settings that follow from them.

use std::ops::RangeInclusive;
use std::time::Duration;

use weir_protocol::records::{Compression, HEADER_SIZE_BYTES, InPlaceCompressor};

use super::Partitioner;
use crate::cluster::Backoff;
use crate::config::{Value, at_least, millis, one_of, options};
use crate::{ClientConfig, Codec, Error, Result};

/// The most requests in flight for an idempotent producer, because a broker recognizes a retry only among that producer's
/// last five batches in a partition.
const MAX_IDEMPOTENT_IN_FLIGHT: u32 = 5;
/// The minimum memory that a producer needs for batches, not counting the memory for compression.
const MIN_BATCH_MEMORY_BYTES: usize = 64 << 10;
/// The upper limit on a request's size. It leaves space for the framing within the protocol's 2 GiB.
const MAX_REQUEST_BYTES: usize = i32::MAX as usize - (1 << 20);
/// Records up to this size are compressed in one pass if the memory allows.
const ONE_PASS_BYTES: usize = 1 << 20;

/// The producer's `acks` setting: which replicas must have a record before the broker acknowledges it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acks {
    /// The broker sends no acknowledgement (`0`). A record counts as delivered once it is written to the socket.
    None = 0,
    /// A record is acknowledged once the leader has appended it (`1`).
    Leader = 1,
    /// A record is acknowledged when all in-sync replicas have it (`all` or `-1`).
    All = -1,
}

impl Value for Acks {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &[("all", Self::All), ("-1", Self::All), ("0", Self::None), ("1", Self::Leader)])
    }
}

impl Value for Codec {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &Codec::ALL.map(|codec| (codec.name(), codec)))
    }
}

options! {
    /// The configuration of a [`Producer`](crate::Producer).
    ProducerConfig extends ClientConfig {
        /// The hard limit in bytes for open, queued and in-flight batches, their bookkeeping and compression. It is
        /// allocated on demand. Compression takes up to about 6 MiB of it. Default: 100 MiB.
        "buffer.memory" buffer_memory: usize = 100 << 20,
        /// How long `send` waits for metadata and memory. Default: 60 s.
        "max.block.ms" max_block: Duration = Duration::from_secs(60),
        /// The size in bytes, before compression, at which a batch is full. It is capped at `max.request.size` and at
        /// an eighth of `buffer.memory`. A larger record gets a batch of its own. Default: 256 KiB.
        "batch.size" batch_size: usize = 256 << 10,
        /// How long a batch that is not full waits for more records. Default: 5 ms.
        "linger.ms" linger: Duration = Duration::from_millis(5),
        /// The limit in bytes, before compression, for the batches of one request, and so for one record. Default: 1 MiB.
        "max.request.size" max_request_size: usize = 1 << 20,
        /// The compression codec for batches. A batch that the codec cannot shrink may be sent uncompressed. Default: none.
        "compression.type" compression: Codec = Codec::None,
        /// The gzip compression level, from 1 to 9. The default, -1, selects level 6.
        "compression.gzip.level" gzip_level: i32 = -1,
        /// The LZ4 compression level, from 1 to 17. As in Java, the default, 9, selects the fast compressor, and all other
        /// levels select LZ4HC.
        "compression.lz4.level" lz4_level: i32 = 9,
        /// The zstd compression level, from -131072 to 22. Default: 3.
        "compression.zstd.level" zstd_level: i32 = 3,
        /// How a key selects a partition. Default: as in Java.
        "partitioner" partitioner: Partitioner = Partitioner::Murmur2,
        /// Which replicas must have a record before the broker acknowledges it. Default: all in-sync replicas.
        "acks" acks: Acks = Acks::All,
        /// Whether retries keep the order and write no duplicates. It needs `acks=all`, `retries` above 0 and at most 5
        /// requests in flight. Default: on, unless one of those conflicts.
        "enable.idempotence" enable_idempotence: Option<bool> [bool] = None,
        /// How many requests may await one broker's response. Default: 5.
        "max.in.flight.requests.per.connection" max_in_flight: u32 = MAX_IDEMPOTENT_IN_FLIGHT,
        /// How often a batch is retried. Default: until `delivery.timeout.ms`.
        "retries" retries: u32 = u32::MAX,
        /// The time from the creation of a batch until its records fail, including retries. Default: 2 minutes.
        "delivery.timeout.ms" delivery_timeout: Duration = Duration::from_secs(120),
        /// Whether the broker may create a missing topic, if it has `auto.create.topics.enable`. Default: true.
        "allow.auto.create.topics" allow_auto_create_topics: bool = true,
        /// How long an unused topic's metadata, or an unused connection, is kept. Default: 5 minutes.
        "metadata.max.idle.ms" metadata_max_idle: Duration = Duration::from_secs(300),
        /// Makes the producer transactional. Connecting fences earlier producers with the same id. Default: none.
        "transactional.id" transactional_id: Option<String> [String] = None,
        /// How long a transaction may stay open before the coordinator aborts it. Default: 60 s.
        "transaction.timeout.ms" transaction_timeout: Duration = Duration::from_secs(60),
    }
}

/// A validated producer configuration, with the values that are derived from it.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) config: ProducerConfig,
    pub(super) is_idempotent: bool,
    /// The effective `batch.size`, without the batch header.
    pub(super) body_bytes: usize,
    /// The part of `buffer.memory` that is set aside for the compressor.
    pub(super) compressor_bytes: usize,
    pub(super) backoff: Backoff,
}

impl Settings {
    pub(super) fn new(mut config: ProducerConfig) -> Result<Self> {
        // Cap these durations, because adding them to an `Instant` could overflow.
        for duration in [
            &mut config.linger,
            &mut config.delivery_timeout,
            &mut config.metadata_max_idle,
            &mut config.client.metadata_max_age,
            &mut config.client.request_timeout,
            &mut config.client.retry_backoff,
            &mut config.client.retry_backoff_max,
        ] {
            *duration = (*duration).min(Duration::from_millis(i32::MAX as u64));
        }
        config.max_request_size = config.max_request_size.min(MAX_REQUEST_BYTES);
        at_least("max.request.size", config.max_request_size, HEADER_SIZE_BYTES + 7)?;
        at_least("max.in.flight.requests.per.connection", config.max_in_flight, 1)?;
        at_least("transaction.timeout.ms", millis(config.transaction_timeout), 1)?;
        if config.gzip_level != -1 {
            within("compression.gzip.level", config.gzip_level, 1..=9)?;
        }
        within("compression.lz4.level", config.lz4_level, 1..=17)?;
        within("compression.zstd.level", config.zstd_level, -131_072..=22)?;
        if config.delivery_timeout <= config.linger {
            let reason = format!("it must exceed linger.ms ({})", config.linger.as_millis());
            return Err(Error::config("delivery.timeout.ms", reason));
        }
        if config.transactional_id.as_ref().is_some_and(|id| id.is_empty() || id.len() > i16::MAX as usize) {
            return Err(Error::config("transactional.id", "it must have 1 to 32767 bytes"));
        }
        let compressor_bytes = config.compressor().memory_bytes();
        let batch_memory = config.buffer_memory.saturating_sub(compressor_bytes);
        if batch_memory < MIN_BATCH_MEMORY_BYTES {
            let (limit, codec, least) =
                (config.buffer_memory, config.compression, config.memory_for(MIN_BATCH_MEMORY_BYTES));
            let reason = format!("{limit} is below the minimum of {least} for compression.type={codec}");
            return Err(Error::config("buffer.memory", reason));
        }
        Ok(Self {
            is_idempotent: is_idempotent(&config)?,
            body_bytes: config.batch_bytes().min(batch_memory / 4).saturating_sub(HEADER_SIZE_BYTES),
            compressor_bytes,
            backoff: Backoff::new(&config.client),
            config,
        })
    }

    pub(super) fn is_transactional(&self) -> bool {
        self.config.transactional_id.is_some()
    }
}

impl ProducerConfig {
    fn batch_bytes(&self) -> usize {
        self.batch_size.min(self.max_request_size).min(self.buffer_memory / 8)
    }

    pub(super) fn compressor(&self) -> InPlaceCompressor {
        let level = match self.compression {
            Codec::Gzip => Some(self.gzip_level),
            Codec::Lz4 => Some(self.lz4_level),
            Codec::Zstd => Some(self.zstd_level),
            Codec::None | Codec::Snappy => None,
        };
        let body_bytes = self.batch_bytes().max(ONE_PASS_BYTES.min(self.buffer_memory / 8));
        InPlaceCompressor::new(Compression { codec: self.compression, level }, body_bytes)
    }

    /// The `buffer.memory` that leaves `bytes` for batches after the compressor's share, which itself grows slowly with
    /// `buffer.memory`.
    pub(super) fn memory_for(&self, bytes: usize) -> usize {
        let mut config = self.clone().buffer_memory(bytes);
        loop {
            let needed = bytes + config.compressor().memory_bytes();
            if needed <= config.buffer_memory {
                return config.buffer_memory;
            }
            config.buffer_memory = needed;
        }
    }
}

fn is_idempotent(config: &ProducerConfig) -> Result<bool> {
    let conflict = if config.acks != Acks::All {
        Some(("acks", "must be all"))
    } else if config.retries == 0 {
        Some(("retries", "must be above 0"))
    } else if config.max_in_flight > MAX_IDEMPOTENT_IN_FLIGHT {
        Some(("max.in.flight.requests.per.connection", "must be at most 5"))
    } else {
        None
    };
    match (config.enable_idempotence, config.transactional_id.is_some(), conflict) {
        (Some(false), true, _) => {
            Err(Error::config("enable.idempotence", "it must be true with transactional.id"))
        }
        (_, true, Some((name, rule))) => Err(Error::config(name, format!("it {rule} with transactional.id"))),
        (Some(true), _, Some((name, rule))) => {
            Err(Error::config(name, format!("it {rule} with enable.idempotence")))
        }
        (None, _, Some((name, _))) => {
            tracing::info!("idempotence is off because of {name}");
            Ok(false)
        }
        (enabled, ..) => Ok(enabled.unwrap_or(true)),
    }
}

fn within(name: &'static str, value: i32, range: RangeInclusive<i32>) -> Result<()> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(Error::config(name, format!("{value} is outside the range {} to {}", range.start(), range.end())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(properties: &str) -> Result<Settings> {
        let mut config = ProducerConfig::default();
        for (name, value) in properties.split(' ').filter_map(|property| property.split_once('=')) {
            config.set(name, value)?;
        }
        Settings::new(config)
    }

    #[test]
    fn idempotence_is_on_unless_a_property_conflicts() {
        assert!(settings("").unwrap().is_idempotent);
        assert!(!settings("enable.idempotence=false").unwrap().is_idempotent);
        for conflict in ["acks=1", "acks=0", "retries=0", "max.in.flight.requests.per.connection=6"] {
            assert!(!settings(conflict).unwrap().is_idempotent);
            for demand in ["enable.idempotence=true", "transactional.id=a"] {
                let error = settings(&format!("{conflict} {demand}")).unwrap_err();
                assert!(matches!(error, Error::Config { name, .. } if conflict.starts_with(name)), "{error}");
            }
        }
    }

    #[test]
    fn an_invalid_value_names_its_property() {
        for properties in [
            "acks=2",
            "compression.type=brotli",
            "compression.gzip.level=0",
            "compression.lz4.level=18",
            "compression.zstd.level=23",
            "buffer.memory=65535",
            "buffer.memory=2MiB compression.type=zstd",
            "max.request.size=67",
            "max.in.flight.requests.per.connection=0",
            "delivery.timeout.ms=5",
            "transaction.timeout.ms=0",
            "enable.idempotence=false transactional.id=a",
            &format!("transactional.id={}", "a".repeat(32768)),
        ] {
            let error = settings(properties).unwrap_err();
            assert!(matches!(error, Error::Config { name, .. } if properties.starts_with(name)), "{error}");
        }
    }

    #[test]
    fn the_suggested_memory_is_the_least_that_works() {
        for codec in Codec::ALL {
            let config = ProducerConfig::default().compression(codec);
            let least = config.memory_for(MIN_BATCH_MEMORY_BYTES);
            assert!(Settings::new(config.clone().buffer_memory(least)).is_ok(), "{codec}");
            assert!(Settings::new(config.buffer_memory(least - 1)).is_err(), "{codec}");
        }
    }
}
