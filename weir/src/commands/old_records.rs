//! Reads partitions from their start up to the first record that is not older than a time.
//!
//! A broker's search by time cannot prove that records are old. It misses those without a timestamp. Kafka also ends it in the
//! first segment that has a later timestamp, even if that record has been deleted, and then reports no offset or, in a tiered
//! topic, one of the local segments.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use weir_client::{Consumer, Error, Record, TopicPartition};

use super::admin::{AdminArgs, Outcome};
use super::progress_bar;

const POLL_TIMEOUT: Duration = Duration::from_millis(50);
const POLL_RECORDS: u64 = 20_000;
const POLL_BYTES: usize = 4 << 20;

/// Where the reading of a partition has stopped.
#[derive(Debug, Clone, Copy)]
pub(super) enum Stop {
    /// At the first record that is not older, or at the end of the range. All records before this offset are older.
    Found(i64),
    /// At a record without a timestamp. All records before this offset are older.
    Undated(i64),
    /// At the limit of bytes. All records before this offset are older.
    Unfinished(i64),
}

/// The stop of each partition, or why its records cannot be read.
pub(super) type Stops = BTreeMap<TopicPartition, Result<Stop, String>>;

/// Reads each range of offsets, and at most about `max_bytes` of records in all. The records of open and aborted transactions
/// count like others. Transaction markers do not count, because they only concern the records before them.
pub(super) async fn read(
    arguments: &AdminArgs,
    mut ranges: BTreeMap<TopicPartition, Range<i64>>,
    before_ms: i64,
    max_bytes: u64,
) -> Outcome<Stops> {
    let empty = ranges.extract_if(.., |_, range| range.is_empty());
    let stops: Stops = empty.map(|(partition, range)| (partition, Ok(Stop::Found(range.end)))).collect();
    if ranges.is_empty() {
        return Ok(stops);
    }
    let mut consumer = Consumer::connect(arguments.consumer_config()?).await?;
    consumer.assign(ranges.keys().cloned())?;
    ranges.iter().try_for_each(|(partition, range)| consumer.seek(partition, range.start))?;
    let mut reading = Reading { ranges, stops, before_ms };
    // The total is an upper bound, because reading stops at the first newer record.
    let total = reading.offsets_left();
    let bar =
        progress_bar(total, "Checking timestamps {wide_bar} {human_pos} of at most {human_len} records");
    let (mut read_bytes, mut progressed) = (0, Instant::now());
    while !reading.ranges.is_empty() {
        let (unfinished, left) = (reading.ranges.len(), reading.offsets_left());
        // A poll that asked for more records than are left would wait for its whole timeout.
        match consumer.poll_batch(left.clamp(1, POLL_RECORDS) as usize, POLL_BYTES, POLL_TIMEOUT).await {
            Ok(records) => {
                read_bytes += records.iter().map(|record| record.size_bytes() as u64).sum::<u64>();
                records.iter().for_each(|record| reading.examine(record));
            }
            Err(error) => reading.fail(&error),
        }
        // The position also passes transaction markers and the gaps of compaction.
        for (partition, position) in consumer.positions() {
            reading.advance(&partition, position.offset);
        }
        if reading.offsets_left() != left {
            progressed = Instant::now();
        } else if progressed.elapsed() > arguments.api_timeout() {
            let cause = consumer.status().error.map(|error| format!(": {error}")).unwrap_or_default();
            let ms = arguments.api_timeout().as_millis();
            reading.stop_where(|_| true, &Err(format!("no record has arrived for {ms} ms{cause}")));
        }
        if read_bytes > max_bytes {
            let unread = std::mem::take(&mut reading.ranges).into_iter();
            reading
                .stops
                .extend(unread.map(|(partition, range)| (partition, Ok(Stop::Unfinished(range.start)))));
        }
        if reading.ranges.len() < unfinished {
            consumer.assign(reading.ranges.keys().cloned())?;
        }
        bar.set_position(total.saturating_sub(reading.offsets_left()));
    }
    Ok(reading.stops)
}

struct Reading {
    /// The offsets that remain to be read in each partition that has not stopped.
    ranges: BTreeMap<TopicPartition, Range<i64>>,
    stops: Stops,
    before_ms: i64,
}

impl Reading {
    fn offsets_left(&self) -> u64 {
        self.ranges.values().map(|range| range.end.abs_diff(range.start)).fold(0, u64::saturating_add)
    }

    fn examine(&mut self, record: &Record) {
        let (partition, offset) = (record.topic_partition(), record.offset());
        let stop = match record.timestamp_ms() {
            ..0 => Stop::Undated(offset),
            ms if ms >= self.before_ms => Stop::Found(offset),
            _ => return,
        };
        if self.ranges.get(partition).is_some_and(|range| offset < range.end) {
            self.stop(partition, Ok(stop));
        }
    }

    fn advance(&mut self, partition: &TopicPartition, position: i64) {
        match self.ranges.get_mut(partition) {
            Some(&mut Range { end, .. }) if position >= end => self.stop(partition, Ok(Stop::Found(end))),
            Some(range) => range.start = position,
            None => {}
        }
    }

    /// Stops the partitions that an error of the consumer concerns, unless the consumer can recover from it.
    fn fail(&mut self, error: &Error) {
        let failure = Err(error.to_string());
        match error {
            _ if error.is_retriable() => {}
            Error::RecordTooLarge { partition, .. } | Error::UnreadableBatch { partition, .. } => {
                self.stop_where(|it| it == partition, &failure);
            }
            Error::Broker { topic: Some(topic), .. } => self.stop_where(|it| it.topic == *topic, &failure),
            _ => self.stop_where(|_| true, &failure),
        }
    }

    fn stop(&mut self, partition: &TopicPartition, stop: Result<Stop, String>) {
        self.ranges.remove(partition);
        self.stops.insert(partition.clone(), stop);
    }

    fn stop_where(&mut self, selects: impl Fn(&TopicPartition) -> bool, stop: &Result<Stop, String>) {
        let selected = self.ranges.extract_if(.., |partition, _| selects(partition));
        self.stops.extend(selected.map(|(partition, _)| (partition, stop.clone())));
    }
}
