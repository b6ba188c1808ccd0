//! Classic groups and commits. The scenarios that hold for both protocols are shared with [`crate::kip848`].

use std::collections::BTreeSet;
use std::time::Duration;

use weir_client::{
    ConsumerConfig, Error, ErrorCode, NewPartitions, NewTopic, OffsetAndMetadata, Offsets, Producer,
    ProducerConfig, ProducerRecord, TopicPartition,
};

use crate::member::Event::{Assigned, Lost, Revoked};
use crate::member::{Member, configure, until, with};
use crate::support::{admin, bootstrap, create_topic, unique, wait_until, within};

const COOPERATIVE: &str = "partition.assignment.strategy=cooperative-sticky";
/// The shortest session that a broker allows by default.
const SESSION: Duration = Duration::from_secs(6);

/// A new group, and a new topic for it.
pub(crate) struct Fixture {
    topic: String,
    partitions: i32,
    config: ConsumerConfig,
}

impl Fixture {
    pub(crate) async fn new(partitions: i32, properties: &[&str]) -> Self {
        let group = unique("group");
        let config = with(configure(&bootstrap(), &group, &["heartbeat.interval.ms=200"]), properties);
        Self { topic: create_topic("groups", partitions).await, partitions, config }
    }

    pub(crate) async fn member(&self, properties: &[&str]) -> Member {
        Member::subscribe(with(self.config.clone(), properties), &[&self.topic]).await
    }

    /// Creates a group member and waits until it owns all partitions.
    async fn sole_member(&self, properties: &[&str]) -> Member {
        let mut member = self.member(properties).await;
        member.until("it has all partitions", |member| member.owned() == self.partitions as usize).await;
        member
    }

    /// Appends `count` records of `size` bytes to each partition.
    async fn produce(&self, count: usize, size: usize) {
        let producer = Producer::connect(ProducerConfig::new(bootstrap())).await.unwrap();
        let (value, mut deliveries) = (vec![b'x'; size], Vec::new());
        for partition in (0..count).flat_map(|_| 0..self.partitions) {
            let record = ProducerRecord::new(&self.topic).partition(partition).value(&value);
            deliveries.push(producer.send(record).await.unwrap());
        }
        for delivery in deliveries {
            delivery.await.unwrap();
        }
    }

    fn partition(&self, index: i32) -> TopicPartition {
        TopicPartition::new(self.topic.as_str(), index)
    }

    async fn committed(&self) -> Vec<i64> {
        let partitions: Vec<_> = (0..self.partitions).map(|index| self.partition(index)).collect();
        let offsets =
            Member::connect(self.config.clone()).await.consumer.committed(&partitions).await.unwrap();
        offsets.values().map(|position| position.offset).collect()
    }
}

/// Members come and go while records arrive. Each record is delivered once, although only revocations and `close` commit.
pub(crate) async fn members_share_a_topic(fixture: Fixture, is_incremental: bool) {
    const NO_INTERVAL: &[&str] = &["auto.commit.interval.ms=600000"];
    fixture.produce(10, 10).await;
    let mut first = fixture.sole_member(NO_INTERVAL).await;
    first.until("it has the records", |member| member.records.len() == 60).await;
    let (mut second, mut third) = (fixture.member(NO_INTERVAL).await, fixture.member(NO_INTERVAL).await);
    let mut all = [&mut first, &mut second, &mut third];
    tokio::join!(
        fixture.produce(10, 10),
        until("all have two", &mut all, |all| all.iter().all(|m| m.owned() == 2))
    );
    let revoked: usize =
        first.events().iter().filter(|(event, _)| *event == Revoked).map(|(_, count)| count).sum();
    assert!(if is_incremental { revoked == 4 } else { revoked >= 6 }, "{:?}", first.events());

    let mut records = std::mem::take(&mut first.records);
    first.close().await;
    fixture.produce(10, 10).await;
    until("the others take over", &mut [&mut second, &mut third], |rest| {
        rest.iter().all(|member| member.owned() == 3)
            && records.len() + rest.iter().map(|member| member.records.len()).sum::<usize>() >= 180
    })
    .await;
    for mut member in [second, third] {
        records.append(&mut member.records);
        assert!(member.close().await.iter().all(|(event, _)| *event != Lost));
    }
    assert_eq!((records.len(), records.iter().collect::<BTreeSet<_>>().len()), (180, 180));
    assert_eq!(fixture.committed().await, [30; 6]);
}

pub(crate) async fn a_static_member_restarts_without_a_rebalance(fixture: Fixture) {
    let mut first = fixture.member(&["group.instance.id=first"]).await;
    let mut second = fixture.member(&["group.instance.id=second"]).await;
    until("both have two", &mut [&mut first, &mut second], |both| both.iter().all(|m| m.owned() == 2)).await;
    let (assignment, events) = (first.consumer.assignment(), second.events());
    first.close().await;
    let mut first = fixture.member(&["group.instance.id=first"]).await;
    until("it is back", &mut [&mut first, &mut second], |both| both[0].owned() == 2).await;
    second.poll_for(Duration::from_secs(1)).await;
    assert_eq!((first.consumer.assignment(), second.events()), (assignment, events));
}

pub(crate) async fn a_pattern_follows_topics_and_partitions(fixture: Fixture) {
    let (admin, name) = (admin().await, &fixture.topic);
    let mut member = Member::connect(with(fixture.config.clone(), &["metadata.max.age.ms=300"])).await;
    member.consumer.subscribe_pattern(&format!("{name}-[0-9]")).unwrap();
    member.poll_for(Duration::from_millis(300)).await;
    for suffix in ["1x", "1"] {
        admin.create_topic(NewTopic::new(format!("{name}-{suffix}")).partitions(1)).await.unwrap();
    }
    member.until("it has the new topic", |member| member.owned() == 1).await;
    admin.create_partitions(&format!("{name}-1"), NewPartitions::increase_to(3)).await.unwrap();
    member.until("it has the new partitions", |member| member.owned() == 3).await;
    assert!(member.consumer.assignment().iter().all(|partition| *partition.topic == format!("{name}-1")));

    member.consumer.subscribe([name.as_str()]).unwrap();
    member
        .until("it has changed topics", |member| member.consumer.assignment() == [fixture.partition(0)])
        .await;
    within("unsubscribe", member.consumer.unsubscribe()).await.unwrap();
    assert_eq!((member.owned(), member.events().pop()), (0, Some((Revoked, 1))));
    member.consumer.subscribe([name.as_str()]).unwrap();
    member.until("it is back", |member| member.owned() == 1).await;
    member.close().await;
}

pub(crate) async fn listeners_seek_and_commit(fixture: Fixture) {
    fixture.produce(10, 10).await;
    let mut first = fixture.member(&["enable.auto.commit=false"]).await;
    first.listen(|event, consumer, partitions| async move {
        if event == Revoked {
            consumer.commit().await.unwrap();
        } else {
            let committed = consumer.committed(&partitions).await.unwrap();
            for partition in partitions.iter().filter(|partition| !committed.contains_key(partition)) {
                consumer.seek(partition, 7).unwrap();
            }
        }
    });
    first.until("it has the records", |member| member.records.len() >= 6).await;
    let mut second = fixture.member(&["enable.auto.commit=false"]).await;
    until("both have one", &mut [&mut first, &mut second], |both| both.iter().all(|m| m.owned() == 1)).await;
    assert_eq!(second.consumer.position(&second.consumer.assignment()[0]).await.unwrap(), 10);
    assert!(first.records.len() == 6 && first.records.iter().all(|(_, offset)| *offset >= 7));
    first.close().await;
    assert_eq!(fixture.committed().await, [10, 10]);
}

pub(crate) async fn a_member_that_stops_polling_leaves_until_it_polls(fixture: Fixture) {
    fixture.produce(1, 10).await;
    let mut slow = fixture.member(&["max.poll.interval.ms=4000", "enable.auto.commit=false"]).await;
    slow.until("it has the records", |member| member.records.len() == 2).await;
    let mut other = fixture.sole_member(&["enable.auto.commit=false"]).await;
    let error = slow.consumer.commit().await.unwrap_err();
    assert!(matches!(error, Error::CommitFailed { .. }), "{error}");
    until("both have one", &mut [&mut slow, &mut other], |both| both.iter().all(|m| m.owned() == 1)).await;
    assert_eq!(slow.events()[..2], [(Assigned, 2), (Lost, 2)]);
    assert!(fixture.committed().await.is_empty());
}

/// The application holds all the memory and has paused its partitions when a second member joins.
pub(crate) async fn pause_and_budget_survive_a_rebalance(fixture: Fixture) {
    fixture.produce(100, 10_000).await;
    let mut first = fixture.sole_member(&["buffer.memory=1MiB", "max.poll.records=1"]).await;
    let held = first.exhaust_memory().await;
    first.consumer.pause(&first.consumer.assignment()).unwrap();
    let mut second = fixture.member(&[]).await;
    until("both have two", &mut [&mut first, &mut second], |both| both.iter().all(|m| m.owned() == 2)).await;
    assert_eq!(first.consumer.paused(), first.consumer.assignment());
    let before = first.records.len();
    drop(held);
    first.poll_for(Duration::from_millis(500)).await;
    assert_eq!(first.records.len(), before);

    first.consumer.resume(&first.consumer.assignment()).unwrap();
    until("all is read", &mut [&mut first, &mut second], |both| {
        both.iter().map(|member| member.records.len()).sum::<usize>() == 400
    })
    .await;
    assert_eq!(first.records.iter().chain(&second.records).collect::<BTreeSet<_>>().len(), 400);
    assert!(first.consumer.memory_pool().metrics().peak_bytes <= 1 << 20);
}

macro_rules! scenarios {
    ($($name:ident: $scenario:ident($partitions:literal, $properties:expr $(, $argument:expr)?);)*) => {$(
        #[tokio::test]
        #[ignore = "run by tests/pytest.sh tests/client"]
        async fn $name() {
            $crate::groups::$scenario($crate::groups::Fixture::new($partitions, &$properties).await $(, $argument)?).await;
        }
    )*};
}
pub(crate) use scenarios;

scenarios! {
    range_delivers_each_record_once: members_share_a_topic(6, [], false);
    round_robin_delivers_each_record_once: members_share_a_topic(6, ["partition.assignment.strategy=roundrobin"], false);
    cooperative_sticky_revokes_only_what_moves: members_share_a_topic(6, [COOPERATIVE], true);
    static_restart_causes_no_rebalance: a_static_member_restarts_without_a_rebalance(4, []);
    eager_pattern_follows_topics: a_pattern_follows_topics_and_partitions(1, []);
    cooperative_pattern_follows_topics: a_pattern_follows_topics_and_partitions(1, [COOPERATIVE]);
    eager_listeners_seek_and_commit: listeners_seek_and_commit(2, []);
    cooperative_listeners_seek_and_commit: listeners_seek_and_commit(2, [COOPERATIVE]);
    max_poll_interval_leaves_and_rejoins: a_member_that_stops_polling_leaves_until_it_polls(2, []);
    cooperative_keeps_pause_and_budget: pause_and_budget_survive_a_rebalance(4, [COOPERATIVE]);
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_member_that_holds_all_memory_stays_in_its_group() {
    let fixture = Fixture::new(1, &["session.timeout.ms=6000", "buffer.memory=1MiB"]).await;
    fixture.produce(300, 10_000).await;
    let mut member = fixture.sole_member(&["max.poll.records=1"]).await;
    let held = member.exhaust_memory().await;
    let identity = member.consumer.group_metadata().unwrap();
    tokio::time::sleep(SESSION + Duration::from_secs(1)).await;
    member.consumer.commit().await.unwrap();
    drop(held);
    member.until("it has all records", |member| member.records.len() == 300).await;
    assert_eq!((member.consumer.group_metadata().unwrap(), member.events()), (identity, vec![(Assigned, 1)]));
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_second_instance_fences_the_first() {
    let fixture = Fixture::new(1, &["group.instance.id=same"]).await;
    let mut first = fixture.sole_member(&[]).await;
    let _second = fixture.sole_member(&[]).await;
    assert_eq!(first.error().await.code(), Some(ErrorCode::FENCED_INSTANCE_ID));
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_member_without_a_common_assignor_is_told_which_property_to_change() {
    let fixture = Fixture::new(1, &[]).await;
    let _first = fixture.sole_member(&["partition.assignment.strategy=roundrobin"]).await;
    let error = fixture.member(&[]).await.error().await;
    assert!(error.to_string().contains("partition.assignment.strategy"), "{error}");
}

#[tokio::test]
#[ignore = "run by tests/pytest.sh tests/client"]
async fn a_manual_assignment_commits_automatically_and_with_metadata() {
    let fixture = Fixture::new(1, &["auto.commit.interval.ms=50"]).await;
    fixture.produce(3, 10).await;
    let mut member = Member::connect(fixture.config.clone()).await;
    member.consumer.assign([fixture.partition(0)]).unwrap();
    member.until("it has the records", |member| member.records.len() == 3).await;
    member.poll_for(Duration::from_millis(1)).await;
    wait_until("they are committed", async || fixture.committed().await == [3]).await;
    member.close().await;

    let consumer = Member::connect(fixture.config.clone()).await.consumer;
    let mut position = OffsetAndMetadata::new(1);
    (position.metadata, position.leader_epoch) = ("état".to_owned(), Some(0));
    let offsets = Offsets::from([(fixture.partition(0), position)]);
    consumer.commit_offsets(&offsets).await.unwrap();
    assert_eq!(consumer.committed(&[fixture.partition(0)]).await.unwrap(), offsets);
    let _member = fixture.sole_member(&[]).await;
    assert_eq!(
        consumer.commit_offsets(&offsets).await.unwrap_err().code(),
        Some(ErrorCode::UNKNOWN_MEMBER_ID)
    );
}
