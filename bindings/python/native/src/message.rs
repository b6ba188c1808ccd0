//! A copy of one record, or an error, with the methods of confluent-kafka's `Message`.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString, PyTuple, PyType};
use pyo3::{PyTraverseError, PyVisit};
use weir_bridge::{Record, TimestampType};

type Field = Option<Py<PyAny>>;

/// The accessors that decide whether two messages are equal.
const COMPARED: [&str; 9] =
    ["topic", "partition", "offset", "key", "value", "headers", "error", "timestamp", "leader_epoch"];

/// A consumed record or an error, as a Python object. Python's `isinstance` accepts it as a `confluent_kafka.Message`.
#[pyclass(module = "weir", generic)]
pub(crate) struct Message {
    topic: Field,
    key: Field,
    value: Field,
    error: Field,
    headers: Field,
    /// The record's headers in encoded form. Most programs never ask for them, so they become Python objects only on demand.
    packed_headers: Vec<u8>,
    partition: Option<i32>,
    offset: Option<i64>,
    leader_epoch: Option<i32>,
    timestamp: (i32, i64),
}

impl Message {
    /// Copies `record` into a message, and returns it with the number of bytes copied.
    pub(crate) fn copy(py: Python<'_>, record: &Record, topic: Py<PyString>) -> (Self, usize) {
        let (key, value) = (record.key(), record.value());
        let mut packed_headers = Vec::new();
        for header in record.headers() {
            pack(&mut packed_headers, Some(header.key));
            pack(&mut packed_headers, header.value);
        }
        let size_bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + packed_headers.len();
        let bytes = |bytes| PyBytes::new(py, bytes).into_any().unbind();
        let timestamp_type = if record.timestamp_type() == TimestampType::LogAppendTime { 2 } else { 1 };
        let message = Self {
            topic: Some(topic.into_any()),
            key: key.map(bytes),
            value: value.map(bytes),
            error: None,
            headers: None,
            packed_headers,
            partition: Some(record.partition()),
            offset: Some(record.offset()),
            leader_epoch: record.leader_epoch(),
            timestamp: (timestamp_type, record.timestamp_ms()),
        };
        (message, size_bytes)
    }
}

/// Appends a length, which is -1 for null, and the bytes. A record is smaller than 2 GiB.
fn pack(packed: &mut Vec<u8>, bytes: Option<&[u8]>) {
    packed.extend(bytes.map_or(-1, |bytes| bytes.len() as i32).to_ne_bytes());
    packed.extend_from_slice(bytes.unwrap_or_default());
}

fn unpack<'a>(packed: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = packed.split_off(..4)?.try_into().map(i32::from_ne_bytes).ok()?;
    packed.split_off(..usize::try_from(length).ok()?)
}

#[pymethods]
impl Message {
    #[new]
    #[pyo3(signature = (topic=None, partition=None, offset=None, key=None, value=None, headers=None, error=None, timestamp=None, leader_epoch=None))]
    #[expect(clippy::too_many_arguments, reason = "one for each field, in the order of COMPARED")]
    fn new(
        topic: Field,
        partition: Option<i32>,
        offset: Option<i64>,
        key: Field,
        value: Field,
        headers: Field,
        error: Field,
        timestamp: Option<(i32, i64)>,
        leader_epoch: Option<i32>,
    ) -> Self {
        let (packed_headers, timestamp) = (Vec::new(), timestamp.unwrap_or((0, -1)));
        Self { topic, key, value, error, headers, packed_headers, partition, offset, leader_epoch, timestamp }
    }

    fn topic(&self) -> Option<&Py<PyAny>> {
        self.topic.as_ref()
    }

    fn key(&self) -> Option<&Py<PyAny>> {
        self.key.as_ref()
    }

    fn value(&self) -> Option<&Py<PyAny>> {
        self.value.as_ref()
    }

    fn deserialized_key(&self) -> Option<&Py<PyAny>> {
        self.key()
    }

    fn deserialized_value(&self) -> Option<&Py<PyAny>> {
        self.value()
    }

    fn error(&self) -> Option<&Py<PyAny>> {
        self.error.as_ref()
    }

    fn partition(&self) -> Option<i32> {
        self.partition
    }

    fn offset(&self) -> Option<i64> {
        self.offset
    }

    fn leader_epoch(&self) -> Option<i32> {
        self.leader_epoch
    }

    fn timestamp(&self) -> (i32, i64) {
        self.timestamp
    }

    /// Always `None`, because only a producer's message has a latency.
    fn latency(&self) -> Option<f64> {
        None
    }

    /// Always `None`, because only a share consumer's message has a delivery count.
    fn delivery_count(&self) -> Option<i32> {
        None
    }

    fn headers(&mut self, py: Python<'_>) -> PyResult<Option<&Py<PyAny>>> {
        if !self.packed_headers.is_empty() {
            let (list, mut packed) = (PyList::empty(py), self.packed_headers.as_slice());
            while let Some(key) = unpack(&mut packed) {
                list.append((String::from_utf8_lossy(key), unpack(&mut packed)))?;
            }
            self.set_headers(Some(list.into_any().unbind()));
        }
        Ok(self.headers.as_ref())
    }

    fn set_headers(&mut self, headers: Field) {
        (self.headers, self.packed_headers) = (headers, Vec::new());
    }

    fn set_topic(&mut self, topic: Field) {
        self.topic = topic;
    }

    fn set_key(&mut self, key: Field) {
        self.key = key;
    }

    fn set_value(&mut self, value: Field) {
        self.value = value;
    }

    fn set_error(&mut self, error: Field) {
        self.error = error;
    }

    #[getter(__class__)]
    fn class<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        stock_class(py)
    }

    fn __len__(&self, py: Python<'_>) -> PyResult<usize> {
        self.value.as_ref().map_or(Ok(0), |value| value.bind(py).len())
    }

    fn __eq__(this: &Bound<'_, Self>, other: &Bound<'_, PyAny>) -> PyResult<bool> {
        if !other.is_instance(&stock_class(this.py())?)? {
            return Ok(false);
        }
        for accessor in COMPARED {
            let (ours, theirs) = (this.call_method0(accessor)?, other.call_method0(accessor)?);
            // A KafkaError cannot be compared with None.
            if ours.is_none() != theirs.is_none() || ours.ne(theirs)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn __hash__(&self) -> i64 {
        self.offset.unwrap_or_default() ^ (i64::from(self.partition.unwrap_or_default()) << 40)
    }

    fn __reduce__<'py>(this: &Bound<'py, Self>) -> PyResult<(Bound<'py, PyType>, Bound<'py, PyTuple>)> {
        let fields: PyResult<Vec<_>> = COMPARED.iter().map(|accessor| this.call_method0(accessor)).collect();
        Ok((this.get_type(), PyTuple::new(this.py(), fields?)?))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        [&self.topic, &self.key, &self.value, &self.error, &self.headers]
            .into_iter()
            .try_for_each(|field| visit.call(field))
    }

    fn __clear__(&mut self) {
        (self.topic, self.key, self.value, self.error, self.headers) = (None, None, None, None, None);
    }
}

fn stock_class(py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
    py.import("confluent_kafka.cimpl")?.getattr("Message")
}
