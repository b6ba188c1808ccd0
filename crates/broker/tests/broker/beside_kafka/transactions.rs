//! Compares transactions in Kafka and weir: their life cycle, refused requests, markers and the admin APIs.

use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;

use super::batch::{idempotent, with_header};
use super::pair::{Both, Pair, Release};

const TOPIC: &str = "transactions";
const GROUP: &str = "transactional-group";

/// A producer id and its epoch.
type Producer = (i64, i16);

struct Session {
    id: String,
    producer: Both<Producer>,
}

fn init(
    id: &str,
    transaction_timeout_ms: i32,
    (producer_id, producer_epoch): Producer,
) -> InitProducerIdRequest {
    let transactional_id = Some(id.to_string());
    InitProducerIdRequest {
        transactional_id,
        transaction_timeout_ms,
        producer_id,
        producer_epoch,
        ..Default::default()
    }
}

impl Session {
    fn new(pair: &mut Pair, id: String) -> Session {
        pair.scene("a new transactional id");
        let responses = pair.ask(4, &init(&id, 600_000, (-1, -1))).unwrap();
        Session { id, producer: responses.map(|it| (it.producer_id, it.producer_epoch)) }
    }

    /// Returns the same transactional id with its producer id or epoch shifted by the given amounts.
    fn wrong(&self, id: i64, epoch: i16) -> Session {
        Session { id: self.id.clone(), producer: self.producer.map(|it| (it.0 + id, it.1 + epoch)) }
    }

    fn add(&self, pair: &mut Pair, version: i16, scene: &str, partitions: &[i32], verify_only: bool) {
        let topics = || {
            vec![AddPartitionsToTxnTopic {
                name: TOPIC.into(),
                partitions: partitions.into(),
                ..Default::default()
            }]
        };
        let requests = self.producer.map(|&(producer_id, producer_epoch)| match version {
            0..=3 => AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: self.id.clone(),
                v3_and_below_producer_id: producer_id,
                v3_and_below_producer_epoch: producer_epoch,
                v3_and_below_topics: topics(),
                ..Default::default()
            },
            _ => {
                let (transactional_id, topics) = (self.id.clone(), topics());
                let transaction = AddPartitionsToTxnTransaction {
                    transactional_id,
                    producer_id,
                    producer_epoch,
                    verify_only,
                    topics,
                    ..Default::default()
                };
                AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() }
            }
        });
        pair.scene(scene);
        pair.ask_each(version, &requests);
    }

    fn add_offsets(&self, pair: &mut Pair, version: i16, scene: &str) {
        let requests = self.producer.map(|&(producer_id, producer_epoch)| AddOffsetsToTxnRequest {
            transactional_id: self.id.clone(),
            producer_id,
            producer_epoch,
            group_id: GROUP.into(),
            ..Default::default()
        });
        pair.scene(scene);
        pair.ask_each(version, &requests);
    }

    fn produce(&self, pair: &mut Pair, version: i16, scene: &str, index: i32) {
        let requests = self.producer.map(|producer| {
            let records =
                Some(with_header(&idempotent(*producer, 0, 1), |header| header.set_transactional(true)));
            let partition_data = vec![PartitionProduceData { index, records, ..Default::default() }];
            let topic_data =
                vec![TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() }];
            ProduceRequest {
                transactional_id: Some(self.id.clone()),
                acks: -1,
                timeout_ms: 60_000,
                topic_data,
                ..Default::default()
            }
        });
        pair.scene(format!("transactional {scene}"));
        pair.ask_each(version, &requests);
    }

    fn commit_offset(&self, pair: &mut Pair, version: i16, scene: &str, topic: &Both<Uuid>, generation: i32) {
        let request = |(producer_id, producer_epoch): Producer, topic_id| {
            let partition = |partition_index| TxnOffsetCommitRequestPartition {
                partition_index,
                committed_offset: version.into(),
                ..Default::default()
            };
            let partitions = vec![partition(9), partition(0)];
            TxnOffsetCommitRequest {
                transactional_id: self.id.clone(),
                group_id: GROUP.into(),
                producer_id,
                producer_epoch,
                generation_id_or_member_epoch: generation,
                topics: vec![TxnOffsetCommitRequestTopic {
                    name: TOPIC.into(),
                    topic_id,
                    partitions,
                    ..Default::default()
                }],
                ..Default::default()
            }
        };
        pair.scene(scene);
        pair.ask_each(
            version,
            &Both {
                kafka: request(self.producer.kafka, topic.kafka),
                weir: request(self.producer.weir, topic.weir),
            },
        );
    }

    /// Ends the transaction with EndTxn, and waits until Kafka has written the transaction markers.
    fn end(&self, pair: &mut Pair, version: i16, scene: &str, committed: bool) {
        let requests = self.producer.map(|&(producer_id, producer_epoch)| EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id,
            producer_epoch,
            committed,
            ..Default::default()
        });
        pair.scene(scene);
        pair.ask_each(version, &requests);
        self.describe(pair);
    }

    fn describe(&self, pair: &mut Pair) {
        let request = DescribeTransactionsRequest {
            transactional_ids: vec![self.id.clone(), "unknown".into(), String::new()],
            ..Default::default()
        };
        pair.settle(0, &Both::same(request.clone()), |it| {
            !it.transaction_states[0].transaction_state.starts_with("Prepare")
        });
        pair.ask(0, &request);
    }
}

fn fetch_offset(require_stable: bool) -> Both<OffsetFetchRequest> {
    let topics = Some(vec![OffsetFetchRequestTopic {
        name: TOPIC.into(),
        partition_indexes: vec![0, 1],
        ..Default::default()
    }]);
    Both::same(OffsetFetchRequest { group_id: GROUP.into(), topics, require_stable, ..Default::default() })
}

/// Creates `__transaction_state`, and waits until its partitions are loaded.
pub(crate) fn wait_for_coordinator(pair: &mut Pair) {
    for id in ["a", "b"] {
        let find = FindCoordinatorRequest { key: id.into(), key_type: 1, ..Default::default() };
        pair.settle(3, &Both::same(find), |it| it.error_code.is_ok());
        pair.settle(4, &Both::same(init(id, 1000, (-1, -1))), |it| it.error_code.is_ok());
    }
}

pub(crate) fn compare(pair: &mut Pair) {
    let topic = pair.create(&[(TOPIC, 3, &[])]).remove(0);
    wait_for_coordinator(pair);
    pair.settle(3, &Both::same(FindCoordinatorRequest { key: GROUP.into(), ..Default::default() }), |it| {
        it.error_code.is_ok()
    });
    pair.settle(7, &fetch_offset(false), |it| it.error_code.is_ok());
    for version in pair.served(ApiKey::WriteTxnMarkers) {
        write_markers(pair, version);
    }
    if pair.release == Release::Kafka3_9 {
        return;
    }
    sessions(pair, &topic, 0);
    pair.upgrade("transaction.version", 2);
    sessions(pair, &topic, 2);
    for version in pair.served(ApiKey::ListTransactions) {
        list(pair, version);
    }
}

/// Runs the comparison at one level of `transaction.version`. Clients use the API versions of KIP-890 only at level 2.
fn sessions(pair: &mut Pair, topic: &Both<Uuid>, level: i16) {
    let below = |first_of_level_2: i16| move |version: &i16| level == 2 || *version < first_of_level_2;
    for version in pair.served(ApiKey::InitProducerId) {
        let session = Session::new(pair, format!("init-v{version}-{level}"));
        for (scene, timeout_ms) in
            [("without a timeout", 0), ("with too long a timeout", 900_001), ("again", 1000)]
        {
            pair.scene(format!("a transactional id {scene}"));
            pair.ask(version, &init(&session.id, timeout_ms, (-1, -1)));
        }
        for (scene, epoch) in [("fenced", 0), ("own", 1), ("retried", 1)].into_iter().filter(|_| version >= 3)
        {
            pair.scene(format!("a bump of the {scene} epoch"));
            pair.ask_each(version, &session.producer.map(|it| init(&session.id, 1000, (it.0, epoch))));
        }
    }
    for version in pair.served(ApiKey::AddPartitionsToTxn).into_iter().filter(below(4)) {
        let session = Session::new(pair, format!("add-v{version}-{level}"));
        session.wrong(1000, 0).add(pair, version, "add with another producer id", &[0], false);
        session.wrong(0, 1).add(pair, version, "add with another epoch", &[0], false);
        session.add(pair, version, "add an unknown partition", &[0, 9], false);
        session.add(pair, version, "add", &[0], false);
        session.add(pair, version, "verify", &[0, 1], true);
    }
    for version in pair.served(ApiKey::AddOffsetsToTxn) {
        let session = Session::new(pair, format!("offsets-v{version}-{level}"));
        session.wrong(0, 1).add_offsets(pair, version, "add offsets with another epoch");
        session.add_offsets(pair, version, "add offsets");
        session.describe(pair);
    }
    for version in pair.served(ApiKey::EndTxn).into_iter().filter(below(5)) {
        let session = Session::new(pair, format!("end-v{version}-{level}"));
        session.end(pair, version, "commit nothing", true);
        session.add(pair, 3, "add", &[0], false);
        session.wrong(1000, 0).end(pair, version, "commit with another producer id", true);
        session.wrong(0, 2).end(pair, version, "commit with another epoch", true);
        for (scene, commit) in [("commit", true), ("commit again", true), ("abort after the commit", false)] {
            session.end(pair, version, scene, commit);
        }
    }
    for version in [3, 10, 11, 12].into_iter().filter(below(12)) {
        let session = Session::new(pair, format!("produce-v{version}-{level}"));
        session.add(pair, 3, "add", &[0], false);
        session.wrong(1000, 0).produce(pair, version, "batch of another producer id", 0);
        session.wrong(0, 1).produce(pair, version, "batch of another epoch", 0);
        session.produce(pair, version, "batch", 0);
        session.produce(pair, version, "batch for a partition that was not added", 1);
        session.end(pair, 4, "abort", false);
    }
    for version in pair.served(ApiKey::TxnOffsetCommit).into_iter().filter(below(5)) {
        let session = Session::new(pair, format!("commit-v{version}-{level}"));
        session.commit_offset(pair, version, "offsets that were not added", topic, -1);
        session.add_offsets(pair, 3, "add offsets");
        session.wrong(0, 1).commit_offset(pair, version, "offsets of another epoch", topic, -1);
        if version >= 3 {
            session.commit_offset(pair, version, "offsets of an unknown member", topic, 5);
        }
        session.commit_offset(pair, version, "offsets", topic, -1);
        pair.ask_each(7, &fetch_offset(true));
        pair.ask_each(7, &fetch_offset(false));
        session.end(pair, 4, "end with offsets", version % 2 == 0);
        pair.ask_each(7, &fetch_offset(true));
    }
}

fn write_markers(pair: &mut Pair, version: i16) {
    let producer_id = 1_000_000 + i64::from(version);
    for (scene, producer_epoch, coordinator_epoch) in
        [("a marker", 5, 5), ("an old producer epoch", 4, 5), ("an old coordinator", 5, 4)]
    {
        let topics = vec![WritableTxnMarkerTopic {
            name: TOPIC.into(),
            partition_indexes: vec![2, 9],
            ..Default::default()
        }];
        let markers = vec![WritableTxnMarker {
            producer_id,
            producer_epoch,
            topics,
            coordinator_epoch,
            ..Default::default()
        }];
        pair.scene(scene);
        pair.ask(version, &WriteTxnMarkersRequest { markers, ..Default::default() });
    }
}

fn list(pair: &mut Pair, version: i16) {
    let mut ask = |scene: &str, first_version: i16, change: &dyn Fn(&mut ListTransactionsRequest)| {
        let mut request = ListTransactionsRequest::default();
        change(&mut request);
        if version >= first_version {
            pair.scene(format!("list {scene}"));
            pair.ask(version, &request);
        }
    };
    ask("all", 0, &|_| ());
    ask("by state", 0, &|it| it.state_filters = vec!["Ongoing".into(), "no such state ".repeat(20)]);
    ask("by producer id", 0, &|it| it.producer_id_filters = vec![999_999]);
    ask("by age", 1, &|it| it.duration_filter = 3_600_000);
    ask("by pattern", 2, &|it| it.transactional_id_pattern = Some("a|end-v[12]-0".into()));
    ask("by an invalid pattern", 2, &|it| it.transactional_id_pattern = Some("(".into()));
}
