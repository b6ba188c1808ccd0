//! The records of Cruise Control's metrics topic: their raw metric types, keys and values.

use weir_client::{Producer, ProducerRecord, Result};

/// The id of one of Cruise Control's raw metric types.
#[derive(Clone, Copy, Debug)]
pub(super) struct MetricType(u8);

pub(super) const PARTITION_SIZE: MetricType = MetricType(4);
pub(super) const CPU_UTIL: MetricType = MetricType(5);
/// The rates of replicated bytes, in and out.
pub(super) const REPLICATION: [MetricType; 2] = types([6, 7]);
pub(super) const HANDLER_IDLE: MetricType = MetricType(19);
pub(super) const REQUEST_QUEUE_SIZE: MetricType = MetricType(20);
pub(super) const RESPONSE_QUEUE_SIZE: MetricType = MetricType(21);
pub(super) const FLUSH_RATE: MetricType = MetricType(40);
/// The maximum, mean, median and 99.9th percentile of the time of a flush.
pub(super) const FLUSH_TIME: [MetricType; 4] = types([41, 42, 61, 62]);
/// The rates of bytes in, bytes out, produced batches, partition reads and records, over all topics.
pub(super) const BROKER_TRAFFIC: [MetricType; 5] = types([0, 1, 8, 9, 10]);
/// The rates of one topic, in the order of [`BROKER_TRAFFIC`].
pub(super) const TOPIC_TRAFFIC: [MetricType; 5] = types([2, 3, 13, 14, 15]);

/// The metric types of one kind of request.
pub(super) struct RequestTypes {
    /// Kafka's name for the kind.
    pub(super) name: &'static str,
    pub(super) rate: MetricType,
    /// The queue, total and local time, each in the order of [`FLUSH_TIME`].
    pub(super) times: [[MetricType; 4]; 3],
}

pub(super) const REQUESTS: [RequestTypes; 3] = [
    RequestTypes {
        name: "Produce",
        rate: MetricType(16),
        times: [types([22, 23, 43, 44]), types([28, 29, 49, 50]), types([34, 35, 55, 56])],
    },
    RequestTypes {
        name: "FetchConsumer",
        rate: MetricType(17),
        times: [types([24, 25, 45, 46]), types([30, 31, 51, 52]), types([36, 37, 57, 58])],
    },
    RequestTypes {
        name: "FetchFollower",
        rate: MetricType(18),
        times: [types([26, 27, 47, 48]), types([32, 33, 53, 54]), types([38, 39, 59, 60])],
    },
];

const fn types<const N: usize>(ids: [u8; N]) -> [MetricType; N] {
    let (mut types, mut index) = ([MetricType(0); N], 0);
    while index < N {
        types[index] = MetricType(ids[index]);
        index += 1;
    }
    types
}

const VERSION: u8 = 0;

/// What a metric describes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    Broker,
    Topic(&'a str),
    Partition(&'a str, i32),
}

/// Writes the records of one report, which all have the same time.
pub(super) struct Writer<'a> {
    producer: &'a Producer,
    topic: &'a str,
    broker_id: i32,
    broker_key: String,
    time_ms: i64,
    bytes: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(producer: &'a Producer, topic: &'a str, broker_id: i32, time_ms: i64) -> Self {
        Self { producer, topic, broker_id, broker_key: broker_id.to_string(), time_ms, bytes: Vec::new() }
    }

    /// Sends one record. It waits while the producer's buffer is full.
    pub(super) async fn write(&mut self, subject: Subject<'_>, metric: MetricType, value: f64) -> Result<()> {
        let (class, topic, partition) = match subject {
            Subject::Broker => (0, None, None),
            Subject::Topic(topic) => (1, Some(topic), None),
            Subject::Partition(topic, index) => (2, Some(topic), Some(index)),
        };
        let bytes = &mut self.bytes;
        bytes.clear();
        bytes.extend([class, VERSION, metric.0]);
        bytes.extend(self.time_ms.to_be_bytes());
        bytes.extend(self.broker_id.to_be_bytes());
        let mut name = 0..0;
        if let Some(topic) = topic {
            bytes.extend((topic.len() as i32).to_be_bytes());
            name = bytes.len()..bytes.len() + topic.len();
            // Kafka's metrics have an underscore for each dot of a topic's name, and the sampler expects that.
            bytes.extend(topic.bytes().map(|byte| if byte == b'.' { b'_' } else { byte }));
        }
        bytes.extend(partition.into_iter().flat_map(i32::to_be_bytes));
        bytes.extend(value.to_be_bytes());
        let key = match subject {
            Subject::Topic(_) => &self.bytes[name],
            _ => self.broker_key.as_bytes(),
        };
        let record = ProducerRecord::new(self.topic).key(key).value(&self.bytes).timestamp_ms(self.time_ms);
        self.producer.send(record).await.map(drop)
    }
}
