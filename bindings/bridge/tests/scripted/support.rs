//! Test helpers that poll and wait in loops, as a language binding does.

use std::time::{Duration, Instant};

use weir_bridge::*;
use weir_protocol::records::Codec;

use crate::broker::{Cluster, TIMEOUT, batch};

pub(crate) const SLICE: Duration = Duration::from_millis(10);
pub(crate) const ALL: Limits = Limits { records: 500, bytes: usize::MAX };

/// One broker, and the topic `t` with two partitions of two records each.
pub(crate) fn cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.create_topic("t", 2);
    for partition in 0..2 {
        cluster.append("t", partition, batch(Codec::None, [b"a", b"b"]));
    }
    cluster
}

pub(crate) fn options(cluster: &Cluster, dialect: Dialect, properties: &[&str]) -> Options {
    let bootstrap = format!("bootstrap.servers={}", cluster.bootstrap());
    let defaults = [
        &bootstrap,
        "group.id=g",
        "enable.auto.commit=false",
        "auto.offset.reset=earliest",
        "heartbeat.interval.ms=30",
        "fetch.max.wait.ms=50",
        "retry.backoff.ms=10",
    ];
    let pairs = defaults.iter().chain(properties).map(|property| property.split_once('=').unwrap());
    Options {
        properties: pairs.map(|(name, value)| (name.into(), value.into())).collect(),
        ..Options::new(dialect)
    }
}

pub(crate) fn t(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

pub(crate) fn at(offset: i64) -> Start {
    Start::Offset { offset, leader_epoch: None }
}

pub(crate) fn offsets(partition: i32, offset: i64) -> Offsets {
    [(t(partition), OffsetAndMetadata::new(offset))].into()
}

pub(crate) fn committed(cluster: &Cluster, partition: i32) -> Option<i64> {
    cluster.group("g", |group| group.committed("t", partition))
}

/// Repeats `attempt` until it has a result.
#[track_caller]
pub(crate) fn until<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Polls until the result is something other than `Step::Pending`.
#[track_caller]
pub(crate) fn poll(consumer: &Consumer, records: &mut Vec<Record>, limits: Limits) -> Result<Step<()>> {
    until(|| Some(consumer.poll(records, limits, SLICE)).filter(|step| *step != Ok(Step::Pending)))
}

/// Polls until the next event, and discards any records before it.
#[track_caller]
pub(crate) fn next_event(consumer: &Consumer) -> Event {
    until(|| match consumer.poll(&mut Vec::new(), ALL, SLICE).unwrap() {
        Step::Event(event) => Some(event),
        _ => None,
    })
}

/// The partitions and offsets of the next `count` records, sorted.
#[track_caller]
pub(crate) fn read(consumer: &Consumer, count: usize) -> Vec<(i32, i64)> {
    let (mut all, mut records) = (Vec::new(), Vec::new());
    while all.len() < count {
        assert_eq!(
            poll(consumer, &mut records, Limits { records: count - all.len(), ..ALL }),
            Ok(Step::Done(()))
        );
        all.extend(records.iter().map(|record| (record.partition(), record.offset())));
    }
    all.sort_unstable();
    all
}

#[track_caller]
pub(crate) fn finish_with<T>(
    consumer: &Consumer,
    mut request: Request<T>,
    mut handle: impl FnMut(Event),
) -> Result<T> {
    until(|| match consumer.wait(&mut request, SLICE) {
        Ok(Step::Done(result)) => Some(Ok(result)),
        Ok(Step::Event(event)) => {
            handle(event);
            None
        }
        Ok(Step::Pending) => None,
        Err(error) => Some(Err(error)),
    })
}

#[track_caller]
pub(crate) fn finish<T>(consumer: &Consumer, request: Request<T>) -> Result<T> {
    finish_with(consumer, request, |event| panic!("unexpected {event:?}"))
}

/// Polls for the next event, asserts that it matches the macro's pattern argument, and evaluates to the macro's expression
/// argument.
macro_rules! expect_event {
    ($consumer:expr, $pattern:pat => $result:expr) => {
        match $crate::support::next_event($consumer) {
            $pattern => $result,
            event => panic!("unexpected {event:?}"),
        }
    };
}
pub(crate) use expect_event;

/// A member that has been assigned all of `t`.
pub(crate) fn joined(options: Options) -> Consumer {
    let consumer = Consumer::new(options).unwrap();
    consumer.subscribe(Subscription::Topics(vec!["t".into()])).unwrap();
    expect_event!(&consumer, Event::Assigned { id, .. } => consumer.answer(id, Answer::Done).unwrap());
    consumer
}
