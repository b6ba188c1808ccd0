//! The bridge's consumer for Python. It waits without the GIL, and only for a time that the caller keeps
//! short.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString};
use weir_bridge::{
    Answer, Dialect, Leave, Limits, LogLevel, OAuthToken, OffsetSpec, Options, Prefetch, Record, Step,
    Subscription,
};

use crate::convert::{self, Key, Position, duration, raise};
use crate::message::Message;
use crate::process::Process;
use crate::request::Request;

const ONE_RECORD: Limits = Limits { records: 1, bytes: usize::MAX };
/// The memory that a message takes in addition to its record's bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 200;

/// The native consumer that the Python package wraps. `_native.pyi` documents its methods.
#[pyclass(module = "weir._native", frozen)]
pub(crate) struct Consumer {
    bridge: weir_bridge::Consumer,
    /// The state of delivering records to Python. This lock is never held across a call that may run Python code.
    delivery: Mutex<Delivery>,
    /// One marker for each running `poll`. Such a poll may have advanced the positions for records that are not in its
    /// result list yet.
    polls: Mutex<Vec<Weak<()>>>,
}

struct Delivery {
    /// From this instant on, the `take` method returns no records, so that the Python code gets to run its timers and
    /// callbacks.
    due: Instant,
    /// The topic of the last message, with its Python string, which consecutive records of that topic share.
    topic: Option<(Arc<str>, Py<PyString>)>,
    /// The first record of each run of one partition among the messages that the program may still be processing.
    unfinished: Vec<(Arc<str>, i32, i64)>,
}

impl Delivery {
    fn copy(&mut self, py: Python<'_>, record: &Record) -> (Message, usize) {
        let name = &record.topic_partition().topic;
        if self
            .unfinished
            .last()
            .is_none_or(|(topic, index, _)| (*index, topic) != (record.partition(), name))
        {
            self.unfinished.push((name.clone(), record.partition(), record.offset()));
        }
        self.topic.take_if(|(last, _)| last != name);
        let (_, topic) = self.topic.get_or_insert_with(|| (name.clone(), PyString::new(py, name).unbind()));
        Message::copy(py, record, topic.clone_ref(py))
    }
}

impl Consumer {
    fn begin_poll(&self) -> Arc<()> {
        let (running, mut polls) = (Arc::new(()), self.polls.lock());
        polls.retain(|poll| poll.strong_count() > 0);
        polls.push(Arc::downgrade(&running));
        running
    }
}

fn event_of(py: Python<'_>, step: weir_bridge::Result<Step<()>>) -> PyResult<Option<Py<PyAny>>> {
    match step {
        Ok(Step::Done(()) | Step::Pending) => Ok(None),
        Ok(Step::Event(event)) => convert::event(py, event),
        Err(error) => convert::failure(py, error).map(Some),
    }
}

#[pymethods]
impl Consumer {
    #[new]
    fn new(
        py: Python<'_>,
        process: &Process,
        properties: Vec<(String, String)>,
        reports_ends: bool,
        asks_for_tokens: bool,
        is_verbose: bool,
    ) -> PyResult<Self> {
        let log_level = if is_verbose { LogLevel::Debug } else { LogLevel::Warn };
        let options = Options {
            properties,
            reports_ends,
            asks_for_tokens,
            log_level,
            ..Options::new(Dialect::Librdkafka)
        };
        let bridge = py.detach(|| weir_bridge::Consumer::in_process(options, &process.0)).map_err(raise)?;
        let delivery = Mutex::new(Delivery { due: Instant::now(), topic: None, unfinished: Vec::new() });
        Ok(Self { bridge, delivery, polls: Mutex::default() })
    }

    fn take(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let mut delivery = self.delivery.lock();
        delivery.unfinished.clear();
        if Instant::now() >= delivery.due {
            return Ok(None);
        }
        let mut records = Vec::new();
        let step = self.bridge.try_poll(&mut records, ONE_RECORD);
        let copy = records.first().map(|record| delivery.copy(py, record));
        drop(delivery);
        match copy {
            Some((message, _)) => message.into_py_any(py).map(Some),
            None => event_of(py, step),
        }
    }

    fn finish_messages(&self) {
        self.delivery.lock().unfinished.clear();
    }

    fn unfinished(&self) -> Vec<((String, i32), i64)> {
        let delivery = self.delivery.lock();
        delivery
            .unfinished
            .iter()
            .rev()
            .map(|(topic, index, offset)| ((topic.to_string(), *index), *offset))
            .collect()
    }

    fn limit_prefetch(&self, keeps_one_fetch: bool, size_bytes: usize) {
        self.bridge
            .limit_prefetch(if keeps_one_fetch { Prefetch::OneFetch } else { Prefetch::Share }, size_bytes);
    }

    fn copy_share_bytes(&self, has_messages: bool) -> usize {
        let process = self.bridge.process();
        if has_messages { process.reader_copy_share_bytes() } else { process.copy_share_bytes() }
    }

    fn allow_take(&self, seconds: f64) {
        self.delivery.lock().due = Instant::now() + duration(seconds);
    }

    fn poll(
        &self,
        messages: &Bound<'_, PyList>,
        max_records: usize,
        max_bytes: usize,
        seconds: f64,
    ) -> PyResult<(usize, Option<Py<PyAny>>)> {
        let (py, mut records) = (messages.py(), Vec::new());
        let limits = Limits { records: max_records, bytes: max_bytes };
        let _running = self.begin_poll();
        let step = py.detach(|| self.bridge.poll(&mut records, limits, duration(seconds)));
        let mut size_bytes = 0;
        for record in records {
            let (message, copied_bytes) = self.delivery.lock().copy(py, &record);
            size_bytes += copied_bytes + MESSAGE_OVERHEAD_BYTES;
            messages.append(message)?;
        }
        Ok((size_bytes, event_of(py, step)?))
    }

    fn wait_for_polls(&self, py: Python<'_>) {
        let polls = self.polls.lock().clone();
        while polls.iter().any(|poll| poll.strong_count() > 0) {
            py.detach(|| std::thread::sleep(Duration::from_millis(2)));
        }
    }

    fn wait(&self, py: Python<'_>, request: &Request, seconds: f64) -> PyResult<(bool, Option<Py<PyAny>>)> {
        match py.detach(|| self.bridge.wait(&mut request.0.lock(), duration(seconds))).map_err(raise)? {
            Step::Done(outcome) => Ok((true, Some(outcome(py)?))),
            Step::Event(event) => Ok((false, convert::event(py, event)?)),
            Step::Pending => Ok((false, None)),
        }
    }

    fn answer(&self, id: u64) -> PyResult<()> {
        self.bridge.answer(id, Answer::Done).map_err(raise)
    }

    fn set_token(&self, token: String, extensions: Vec<(String, String)>, lifetime_seconds: f64) {
        let extend = |token: OAuthToken, (name, value)| token.extension(name, value);
        let token = extensions.into_iter().fold(OAuthToken::new(token), extend);
        self.bridge.set_token(Ok((token, duration(lifetime_seconds))));
    }

    fn set_sasl_credentials(&self, username: &str, password: &str) -> PyResult<()> {
        self.bridge.set_credentials(username, password).map_err(raise)
    }

    fn subscribe(&self, topics: Vec<String>) -> PyResult<()> {
        self.bridge.subscribe(Subscription::Topics(topics)).map_err(raise)
    }

    fn subscribe_pattern(&self, pattern: String) -> PyResult<()> {
        self.bridge.subscribe(Subscription::Regex(pattern)).map_err(raise)
    }

    fn assign(&self, starts: Vec<(Key, i64, Option<i32>)>) -> PyResult<()> {
        let convert = |(key, offset, epoch)| (convert::partition(key), convert::start(offset, epoch));
        self.bridge.assign(&starts.into_iter().map(convert).collect::<Vec<_>>()).map_err(raise)
    }

    fn seek(&self, key: Key, offset: i64, leader_epoch: Option<i32>) -> PyResult<()> {
        self.bridge.seek(&convert::partition(key), convert::start(offset, leader_epoch)).map_err(raise)
    }

    fn pause(&self, keys: Vec<Key>) -> PyResult<()> {
        self.bridge.pause(&convert::partitions(keys)).map_err(raise)
    }

    fn resume(&self, keys: Vec<Key>) -> PyResult<()> {
        self.bridge.resume(&convert::partitions(keys)).map_err(raise)
    }

    fn commit_async(&self, positions: Vec<(Key, Position)>, id: u64) -> PyResult<()> {
        self.bridge.commit_async(convert::offsets(positions), Some(id)).map_err(raise)
    }

    fn partition_state(&self, py: Python<'_>, key: Key) -> PyResult<Option<Py<PyAny>>> {
        let state = self.bridge.partition_state(&convert::partition(key)).ok();
        state.map(|state| convert::partition_state(py, state)).transpose()
    }

    fn group_metadata(&self) -> PyResult<(String, i32, String, Option<String>)> {
        let it = self.bridge.group_metadata().map_err(raise)?;
        Ok((it.group_id, it.generation_id, it.member_id, it.group_instance_id))
    }

    fn counters<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (metrics, counters) = (self.bridge.metrics(), PyDict::new(py));
        let pool = metrics.pool;
        for (name, value) in [
            ("records", metrics.records_consumed),
            ("bytes", metrics.bytes_consumed),
            ("rebalances", metrics.rebalances),
            ("limit_bytes", pool.limit_bytes as u64),
            ("used_bytes", pool.used_bytes as u64),
            ("peak_bytes", pool.peak_bytes as u64),
            ("discarded_bytes", pool.discarded_bytes),
            ("depleted_ms", pool.depleted.as_millis() as u64),
        ] {
            counters.set_item(name, value)?;
        }
        Ok(counters)
    }

    fn failure(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        self.bridge.status().error.map(|error| convert::failure(py, error.into())).transpose()
    }

    fn has_lost_partitions(&self) -> bool {
        self.bridge.has_lost_partitions()
    }

    fn is_fenced(&self) -> bool {
        self.bridge.status().membership == weir_bridge::MemberState::Fenced
    }

    fn drain_logs(&self) -> Vec<(u8, String)> {
        let syslog_level = |level| match level {
            LogLevel::Error => 3,
            LogLevel::Warn => 4,
            LogLevel::Info => 6,
            LogLevel::Debug => 7,
        };
        self.bridge.drain_logs().into_iter().map(|line| (syslog_level(line.level), line.message)).collect()
    }

    fn commit(&self, positions: Vec<(Key, Position)>, seconds: f64) -> Request {
        Request::without_value(self.bridge.commit(convert::offsets(positions), duration(seconds)))
    }

    fn committed(&self, keys: Vec<Key>, seconds: f64) -> Request {
        let request = self.bridge.committed(&convert::partitions(keys), duration(seconds));
        Request::new(request, |py, offsets| convert::positions(offsets).into_py_any(py))
    }

    fn list_offsets(&self, times: Vec<(Key, i64)>, seconds: f64) -> Request {
        let spec = |time| match time {
            -1 => OffsetSpec::Latest,
            -2 => OffsetSpec::Earliest,
            time => OffsetSpec::Timestamp(time),
        };
        let wanted: Vec<_> =
            times.into_iter().map(|(key, time)| (convert::partition(key), spec(time))).collect();
        Request::new(self.bridge.list_offsets(&wanted, duration(seconds)), |py, found| {
            let found =
                found.iter().map(|(id, it)| (convert::key(id), (it.offset, it.leader_epoch, None::<&str>)));
            found.collect::<Vec<_>>().into_py_any(py)
        })
    }

    fn cluster(&self, topics: Option<Vec<String>>, seconds: f64) -> Request {
        Request::new(self.bridge.cluster(topics.as_deref(), duration(seconds)), convert::cluster)
    }

    fn unsubscribe(&self) -> Request {
        Request::without_value(self.bridge.unsubscribe())
    }

    fn close(&self, seconds: f64) -> Request {
        Request::without_value(self.bridge.close(Leave::Default, duration(seconds)))
    }
}
