//! A consumer that records what it is given, for the tests of groups on scripted and real brokers.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use weir_client::{
    Consumer, ConsumerConfig, ConsumerHandle, Error, RebalanceListener, Record, TopicPartition,
};

/// How long a test waits for a condition. The timeout only serves to end a test that hangs.
const WAIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Assigned,
    Revoked,
    Lost,
}

/// The calls of the rebalance listener, each with its number of partitions.
pub(crate) type Events = Vec<(Event, usize)>;

pub(crate) struct Member {
    pub(crate) consumer: Consumer,
    /// The partition and offset of each record that this member has consumed so far.
    pub(crate) records: Vec<(TopicPartition, i64)>,
    events: Arc<Mutex<Events>>,
}

/// A member of `group` that starts at the earliest offset.
pub(crate) fn configure(bootstrap: &str, group: &str, properties: &[&str]) -> ConsumerConfig {
    with(with(ConsumerConfig::new(bootstrap).group_id(group), &["auto.offset.reset=earliest"]), properties)
}

/// Sets properties that are written as `name=value`.
pub(crate) fn with(mut config: ConsumerConfig, properties: &[&str]) -> ConsumerConfig {
    for property in properties {
        let (name, value) = property.split_once('=').unwrap();
        config.set(name, value).unwrap();
    }
    config
}

/// Polls `members` until `condition` holds. An error from `poll` fails the test.
pub(crate) async fn until(
    what: &str,
    members: &mut [&mut Member],
    mut condition: impl FnMut(&[&mut Member]) -> bool,
) {
    let start = Instant::now();
    while !condition(members) {
        let events: Vec<_> = members.iter().map(|member| (member.events(), member.records.len())).collect();
        assert!(start.elapsed() < WAIT, "timed out waiting until {what}: {events:?}");
        for result in join_all(members.iter_mut().map(|member| member.poll(POLL))).await {
            match result {
                Ok(_) | Err(Error::BudgetHeld { .. }) => {}
                Err(error) => panic!("while waiting until {what}: {error}"),
            }
        }
    }
}

impl Member {
    pub(crate) async fn connect(config: ConsumerConfig) -> Self {
        let consumer = Consumer::connect(config).await.unwrap();
        let mut member = Self { consumer, records: Vec::new(), events: Arc::default() };
        member.listen(|_, _, _| async {});
        member
    }

    pub(crate) async fn subscribe(config: ConsumerConfig, topics: &[&str]) -> Self {
        let mut member = Self::connect(config).await;
        member.consumer.subscribe(topics).unwrap();
        member
    }

    /// Runs `callback` in each call of the listener.
    pub(crate) fn listen<F: Future<Output = ()> + Send>(
        &mut self,
        callback: impl Fn(Event, ConsumerHandle, Vec<TopicPartition>) -> F + Send + Sync + 'static,
    ) {
        let events = self.events.clone();
        self.consumer.set_rebalance_listener(Listener(move |event, consumer, partitions: Vec<_>| {
            events.lock().push((event, partitions.len()));
            callback(event, consumer, partitions)
        }));
    }

    pub(crate) fn events(&self) -> Events {
        self.events.lock().clone()
    }

    pub(crate) fn owned(&self) -> usize {
        self.consumer.assignment().len()
    }

    pub(crate) async fn until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        until(what, &mut [self], |members| condition(members[0])).await;
    }

    /// Polls for `duration`, to show that something does not happen.
    pub(crate) async fn poll_for(&mut self, duration: Duration) {
        let start = Instant::now();
        self.poll(POLL).await.unwrap();
        self.until("the time has passed", |_| start.elapsed() >= duration).await;
    }

    /// Polls the consumer until a poll fails, and returns that error.
    pub(crate) async fn error(&mut self) -> Error {
        self.hold_until_error().await.1
    }

    /// Polls and keeps the records until the consumer has no memory for more.
    pub(crate) async fn exhaust_memory(&mut self) -> Vec<Record> {
        let (held, error) = self.hold_until_error().await;
        assert!(matches!(error, Error::BudgetHeld { .. }), "{error}");
        held
    }

    pub(crate) async fn close(self) -> Events {
        tokio::time::timeout(WAIT, self.consumer.close()).await.expect("close hangs").unwrap();
        self.events.lock().clone()
    }

    async fn hold_until_error(&mut self) -> (Vec<Record>, Error) {
        let (start, mut held) = (Instant::now(), Vec::new());
        loop {
            assert!(start.elapsed() < WAIT, "poll returned no error: {:?}", self.events());
            match self.poll(POLL).await {
                Ok(records) => held.extend(records),
                Err(error) => return (held, error),
            }
        }
    }

    async fn poll(&mut self, timeout: Duration) -> Result<Vec<Record>, Error> {
        let records = self.consumer.poll(timeout).await?;
        let place =
            |record: &Record| (TopicPartition::new(record.topic(), record.partition()), record.offset());
        self.records.extend(records.iter().map(place));
        Ok(records)
    }
}

struct Listener<C>(C);

impl<C, F> RebalanceListener for Listener<C>
where
    C: Fn(Event, ConsumerHandle, Vec<TopicPartition>) -> F + Send + Sync + 'static,
    F: Future<Output = ()> + Send,
{
    async fn assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.0(Event::Assigned, consumer.clone(), partitions.to_vec()).await;
    }

    async fn revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.0(Event::Revoked, consumer.clone(), partitions.to_vec()).await;
    }

    async fn lost(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.0(Event::Lost, consumer.clone(), partitions.to_vec()).await;
    }
}
