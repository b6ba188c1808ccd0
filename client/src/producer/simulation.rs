//! Seeded simulation of the accumulator and its queues against a model of Kafka's sequence checks.
//!
//! The model loses requests and responses, handles the requests of a closed connection late, moves leaders, refuses
//! batches and changes their size limit. Whatever happens, a log has no duplicate and no reordering, and holds each
//! acknowledged record at its offset.

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt;
use tokio::time::Instant;
use weir_protocol::records::{InPlaceCompressor, InflateLimits, RecordCursor, Scratch, increment_sequence};

use super::accumulator::{Accumulator, Blocked, Request};
use super::config::Settings;
use super::delivery::Ack;
use super::memory::Memory;
use super::queue::{Attempt, Identity, Response};
use super::topics::Partition;
use super::{Delivery, ProducerConfig, ProducerRecord};
use crate::{ClientConfig, Codec, Error, ErrorCode};

const PARTITIONS: usize = 2;
const BROKERS: usize = 2;
const MEMORY_BYTES: usize = 1 << 20;

/// A batch as the simulated broker sees it. Each record is represented by a number, which is also its timestamp.
#[derive(Clone)]
struct WireBatch {
    partition: usize,
    identity: Identity,
    sequence: i32,
    size_bytes: usize,
    records: Vec<i64>,
}

#[derive(Default)]
struct Log {
    leader: usize,
    records: Vec<i64>,
    /// The last five batches of each producer id with their offsets, which the simulated broker uses to detect duplicates.
    producers: BTreeMap<i64, VecDeque<(WireBatch, usize)>>,
}

impl Log {
    fn append(&mut self, batch: &WireBatch) -> Result<usize, ErrorCode> {
        let recent = self.producers.entry(batch.identity.id).or_default();
        let name = |batch: &WireBatch| (batch.identity, batch.sequence, batch.records.len());
        if let Some((_, offset)) = recent.iter().find(|(old, _)| name(old) == name(batch)) {
            return Ok(*offset);
        }
        if let Some((last, _)) = recent.back() {
            let is_new_epoch = batch.identity.epoch > last.identity.epoch;
            let next = increment_sequence(last.sequence, last.records.len() as i32);
            if batch.identity.epoch < last.identity.epoch {
                return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
            } else if batch.sequence != if is_new_epoch { 0 } else { next } {
                return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
            }
        }
        recent.retain(|(old, _)| old.identity == batch.identity);
        recent.push_back((batch.clone(), self.records.len()));
        recent.drain(..recent.len().saturating_sub(5));
        self.records.extend(&batch.records);
        Ok(self.records.len() - batch.records.len())
    }
}

#[derive(Default)]
struct Link {
    unhandled: VecDeque<(Request, Vec<WireBatch>)>,
    handled: VecDeque<(Request, Vec<Response>)>,
}

struct Simulation {
    rng: Rng,
    /// Whether records may fail: batches are refused or too large, and time passes quickly.
    is_lossy: bool,
    has_faults: bool,
    max_message_bytes: usize,
    now: Instant,
    settings: Arc<Settings>,
    memory: Arc<Memory>,
    state: Accumulator,
    compressor: InPlaceCompressor,
    links: [Link; BROKERS],
    /// The requests that closed connections left in brokers' sockets.
    late: Vec<(usize, VecDeque<Vec<WireBatch>>)>,
    logs: [Log; PARTITIONS],
    deliveries: Vec<Delivery>,
    most_in_flight: usize,
}

fn refusal(code: ErrorCode) -> Response {
    Response::Failed(Error::broker("producing", code, None))
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let is_lossy = rng.bool();
        let config =
            ProducerConfig::from(ClientConfig::default().retry_backoff_max(Duration::from_millis(200)))
                .buffer_memory(MEMORY_BYTES)
                .batch_size(rng.usize(0..1500))
                .compression(if rng.u8(..4) == 0 { Codec::Lz4 } else { Codec::None })
                .delivery_timeout(Duration::from_secs(if is_lossy { 2 } else { 1 << 20 }));
        let settings = Arc::new(Settings::new(config).unwrap());
        let (memory, now) = (Memory::new(&settings), Instant::now());
        let mut state = Accumulator::new(settings.clone(), memory.clone(), Arc::default());
        state.identity = Some(Identity { id: 1, epoch: 0 });
        let index = state.topics.find_or_add("t", &settings, now).unwrap();
        let partition = || Partition { leader: 0, ..Partition::new(&settings) };
        state.topics[index].partitions.resize_with(PARTITIONS, partition);
        state.topics[index].count = PARTITIONS;
        Self {
            max_message_bytes: if is_lossy { rng.usize(150..2000) } else { usize::MAX },
            compressor: settings.config.compressor(),
            rng,
            is_lossy,
            has_faults: true,
            now,
            settings,
            memory,
            state,
            links: Default::default(),
            late: Vec::new(),
            logs: Default::default(),
            deliveries: Vec::new(),
            most_in_flight: 0,
        }
    }

    fn step(&mut self) {
        let (broker, partition) = (self.rng.usize(..BROKERS), self.rng.usize(..PARTITIONS));
        match self.rng.u8(..100) {
            0..25 if self.has_faults => self.send(partition),
            25..45 => self.drain(),
            45..65 => self.handle(broker),
            65..85 => self.respond(broker),
            85..87 if self.has_faults => self.disconnect(broker),
            87..88 if self.has_faults => self.logs[partition].leader = broker,
            88..92 => self.state.topics[0].partitions[partition].leader = self.logs[partition].leader as i32,
            92..95 => self.handle_late(),
            95 if self.has_faults && self.is_lossy => self.max_message_bytes = self.rng.usize(150..2000),
            95.. => self.now += Duration::from_millis(self.rng.u64(..300)),
            _ => {}
        }
        assert!(self.memory.usage().peak_bytes + self.settings.compressor_bytes <= MEMORY_BYTES);
    }

    fn send(&mut self, partition: usize) {
        let number = self.deliveries.len() as i64;
        let value = [&number.to_be_bytes()[..], &vec![7; self.rng.usize(..150)]].concat();
        let record = ProducerRecord::new("t").partition(partition as i32).value(&value);
        match self.state.append(&record, number, false, || self.now) {
            Ok(delivery) => self.deliveries.push(delivery),
            Err(blocked) => assert!(matches!(blocked, Blocked::Memory), "{blocked:?}"),
        }
    }

    fn drain(&mut self) {
        for mut request in self.state.drain(self.now).0 {
            let batches = request.batches.iter_mut().map(|(_, attempt)| self.seal(attempt)).collect();
            let link = &mut self.links[request.broker as usize];
            link.unhandled.push_back((request, batches));
            self.most_in_flight = self.most_in_flight.max(link.unhandled.len() + link.handled.len());
        }
    }

    fn seal(&mut self, attempt: &mut Attempt) -> WireBatch {
        attempt
            .payload
            .seal(attempt.records, self.settings.config.compression, &mut self.compressor)
            .unwrap();
        let (header, body) = attempt.payload.sealed();
        let (body, mut scratch, mut records) = ([IoSlice::new(body)], Scratch::default(), Vec::new());
        let mut cursor =
            RecordCursor::new(&header, &body, MEMORY_BYTES, &InflateLimits::default(), &mut scratch).unwrap();
        while let Some(record) = cursor.next_record().unwrap() {
            let number = i64::from_be_bytes(*record.value.unwrap().first_chunk().unwrap());
            assert_eq!((record.offset, record.timestamp), (records.len() as i64, number));
            records.push(number);
        }
        assert_eq!((records.len(), records.last()), (attempt.records as usize, Some(&header.max_timestamp)));
        let (identity, sequence) = attempt.producer.unwrap();
        let partition = attempt.outcome.partition.partition as usize;
        WireBatch { partition, identity, sequence, size_bytes: header.size_bytes(), records }
    }

    fn apply(&mut self, broker: usize, batch: &WireBatch) -> Response {
        let log = &mut self.logs[batch.partition];
        let fault = if self.has_faults { self.rng.u8(..40) } else { u8::MAX };
        let result = match fault {
            _ if log.leader != broker => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            _ if batch.size_bytes > self.max_message_bytes => Err(ErrorCode::MESSAGE_TOO_LARGE),
            0 => Err(ErrorCode::NOT_ENOUGH_REPLICAS),
            1 => log.append(batch).and(Err(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND)),
            2 => log.append(batch).and(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            3 if self.is_lossy => Err(ErrorCode::INVALID_RECORD),
            _ => log.append(batch),
        };
        result.map_or_else(refusal, |offset| {
            Response::Written(Ack { base_offset: Some(offset as i64), ..Ack::default() })
        })
    }

    fn handle(&mut self, broker: usize) {
        let Some((request, batches)) = self.links[broker].unhandled.pop_front() else { return };
        let responses = batches.iter().map(|batch| self.apply(broker, batch)).collect();
        self.links[broker].handled.push_back((request, responses));
    }

    fn respond(&mut self, broker: usize) {
        let Some((request, responses)) = self.links[broker].handled.pop_front() else { return };
        let mut responses = responses.into_iter();
        self.state.resolve(request, |_| responses.next().unwrap(), Duration::ZERO, self.now);
    }

    fn disconnect(&mut self, broker: usize) {
        let Link { handled, unhandled } = std::mem::take(&mut self.links[broker]);
        let (requests, mut late): (Vec<_>, VecDeque<_>) = unhandled.into_iter().unzip();
        late.truncate(self.rng.usize(..=late.len()));
        self.late.push((broker, late));
        for request in handled.into_iter().map(|(request, _)| request).chain(requests) {
            self.state.resolve(request, |_| refusal(ErrorCode::NETWORK_EXCEPTION), Duration::ZERO, self.now);
        }
    }

    fn handle_late(&mut self) {
        self.late.retain(|(_, requests)| !requests.is_empty());
        let Some(index) = self.rng.choice(0..self.late.len()) else { return };
        let (broker, batches) = (self.late[index].0, self.late[index].1.pop_front());
        batches.iter().flatten().for_each(|batch| drop(self.apply(broker, batch)));
    }

    /// Returns the numbers of delivered and of failed records.
    fn run(&mut self) -> (u64, u64) {
        (0..1500).for_each(|_| self.step());
        self.has_faults = false;
        let mut steps = 0..200_000;
        while !self.state.is_empty() || !self.late.is_empty() {
            assert!(steps.next().is_some(), "the producer is stuck");
            self.step();
        }
        assert_eq!(self.memory.usage().batch_bytes, 0);
        assert!(self.most_in_flight <= 5);
        for log in &self.logs {
            assert!(log.records.is_sorted_by(|a, b| a < b), "duplicated or reordered: {:?}", log.records);
        }
        let (mut delivered, mut failed) = (0, 0);
        for (number, delivery) in (0..).zip(self.deliveries.drain(..)) {
            match delivery.now_or_never().expect("a record has no result") {
                Ok(at) => {
                    assert_eq!(
                        self.logs[at.partition() as usize].records[at.offset().unwrap() as usize],
                        number
                    );
                    delivered += 1;
                }
                Err(error) => {
                    assert!(self.is_lossy, "{error}");
                    failed += 1;
                }
            }
        }
        assert_eq!(
            (self.state.tally.delivered_records, self.state.tally.failed_records),
            (delivered, failed)
        );
        assert!(self.state.tally.take_unobserved().is_ok());
        (delivered, failed)
    }
}

#[test]
fn no_fault_duplicates_reorders_or_silently_loses_a_record() {
    let (mut delivered, mut failed, mut most_in_flight) = (0, 0, 0);
    for seed in weir_testkit::seeds(300) {
        // Seed the thread-local random generator too, because the jitter of the retry backoff uses it.
        fastrand::seed(seed);
        let mut simulation = Simulation::new(seed);
        let counts = simulation.run();
        (delivered, failed) = (delivered + counts.0, failed + counts.1);
        most_in_flight = most_in_flight.max(simulation.most_in_flight);
    }
    assert!(
        delivered > failed && failed > 0 && most_in_flight == 5,
        "{delivered}, {failed}, {most_in_flight}"
    );
}
