//! The bridge's values as tuples and as the classes of `weir._types`, and back.

use std::time::Duration;

use pyo3::call::PyCallArgs;
use pyo3::prelude::*;
use weir_bridge::{
    ClusterInfo, Error, Event, OffsetAndMetadata, Offsets, PartitionState, Start, TopicPartition,
};

/// The duration that stands for no timeout.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// A topic name and a partition index.
pub(crate) type Key = (String, i32);
/// A partition's offset, with its optional leader epoch and commit metadata.
pub(crate) type Position = (i64, Option<i32>, Option<String>);

pub(crate) fn partition((topic, partition): Key) -> TopicPartition {
    TopicPartition::new(topic, partition)
}

pub(crate) fn partitions(keys: Vec<Key>) -> Vec<TopicPartition> {
    keys.into_iter().map(partition).collect()
}

pub(crate) fn key(partition: &TopicPartition) -> Key {
    (partition.topic.to_string(), partition.partition)
}

pub(crate) fn offsets(positions: Vec<(Key, Position)>) -> Offsets {
    let convert = |(key, (offset, leader_epoch, metadata)): (Key, Position)| {
        let mut position = OffsetAndMetadata::new(offset);
        (position.leader_epoch, position.metadata) = (leader_epoch, metadata.unwrap_or_default());
        (partition(key), position)
    };
    positions.into_iter().map(convert).collect()
}

pub(crate) fn positions(offsets: Offsets) -> Vec<(Key, Position)> {
    let convert = |(id, it): (TopicPartition, OffsetAndMetadata)| {
        (key(&id), (it.offset, it.leader_epoch, Some(it.metadata).filter(|text| !text.is_empty())))
    };
    offsets.into_iter().map(convert).collect()
}

/// Reads librdkafka's logical offsets: `OFFSET_END`, `OFFSET_BEGINNING`, `OFFSET_STORED`, those that count back
/// from the end, and any other for no change.
pub(crate) fn start(offset: i64, leader_epoch: Option<i32>) -> Start {
    match offset {
        0.. => Start::Offset { offset, leader_epoch },
        -1 => Start::End,
        -2 => Start::Beginning,
        -1000 => Start::Committed,
        ..=-2000 => Start::Tail(-2000 - offset),
        _ => Start::Keep,
    }
}

/// Converts a Python timeout in seconds to a duration. A negative one means no limit.
pub(crate) fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).map_or(FOREVER, |duration| duration.min(FOREVER))
}

pub(crate) fn build<'py>(py: Python<'py>, class: &str, fields: impl PyCallArgs<'py>) -> PyResult<Py<PyAny>> {
    Ok(py.import("weir._types")?.getattr(class)?.call1(fields)?.unbind())
}

pub(crate) fn failure(py: Python<'_>, error: Error) -> PyResult<Py<PyAny>> {
    let (kind, code) = (format!("{:?}", error.kind), error.code.map(|code| code.0));
    let place = (error.topic.as_deref(), error.partition, error.offset);
    build(py, "Failure", (kind, code, error.message, error.is_retriable, place))
}

/// Converts a bridge error to a Python `KafkaException`.
pub(crate) fn raise(error: Error) -> PyErr {
    Python::attach(|py| match failure(py, error).and_then(|it| it.call_method0(py, "exception")) {
        Ok(exception) => PyErr::from_value(exception.into_bound(py)),
        Err(error) => error,
    })
}

/// Converts an event to a Python object. Returns `None` for the events of features that the Python package does not enable.
pub(crate) fn event(py: Python<'_>, event: Event) -> PyResult<Option<Py<PyAny>>> {
    let rebalance = |kind: &str, id, partitions: Vec<TopicPartition>| {
        build(py, "Rebalance", (kind, id, partitions.iter().map(key).collect::<Vec<_>>()))
    };
    match event {
        Event::Assigned { id, partitions } => rebalance("assign", id, partitions),
        Event::Revoked { id, partitions } => rebalance("revoke", id, partitions),
        Event::Lost { id, partitions } => rebalance("lost", id, partitions),
        Event::Committed { id, error, .. } => {
            build(py, "Committed", (id, error.map(|error| failure(py, error)).transpose()?))
        }
        Event::EndOfPartition { partition, offset } => build(py, "End", (key(&partition), offset)),
        _ => return Ok(None),
    }
    .map(Some)
}

pub(crate) fn partition_state(py: Python<'_>, it: PartitionState) -> PyResult<Py<PyAny>> {
    let consumed =
        it.position.filter(|_| it.has_consumed).map(|offset| (offset, it.leader_epoch, None::<&str>));
    let counters = (it.queued_bytes, it.records_consumed, it.bytes_consumed);
    let fields =
        (key(&it.partition), consumed, it.log_start_offset, it.end_offset, it.lag, it.leader, counters);
    build(py, "PartitionState", fields)
}

pub(crate) fn cluster(py: Python<'_>, cluster: ClusterInfo) -> PyResult<Py<PyAny>> {
    let brokers: Vec<_> = cluster.brokers.into_iter().map(|it| (it.id, it.host, it.port)).collect();
    let topics = cluster.topics.into_iter().map(|topic| {
        let partitions =
            topic.partitions.into_iter().map(|it| (it.partition, it.error.0, it.leader, it.replicas, it.isr));
        (topic.name, topic.error.0, partitions.collect::<Vec<_>>())
    });
    build(py, "Cluster", (cluster.cluster_id, cluster.controller_id, brokers, topics.collect::<Vec<_>>()))
}
