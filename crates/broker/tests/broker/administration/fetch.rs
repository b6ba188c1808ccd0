//! Tests of when a Fetch waits and when it responds at once. A Fetch that waits by mistake makes its test time out.

use weir_protocol::messages::*;
use weir_protocol::records::{BatchBuilder, Codec, ControlRecordType, EndTxnMarker};

use crate::support::Running;

fn fetch(partitions: std::ops::Range<i32>) -> FetchRequest {
    let partition =
        |partition| FetchPartition { partition, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic = FetchTopic {
        topic: "t".to_string(),
        partitions: partitions.map(partition).collect(),
        ..FetchTopic::default()
    };
    let topics = if topic.partitions.is_empty() { Vec::new() } else { vec![topic] };
    FetchRequest {
        session_epoch: -1,
        max_wait_ms: i32::MAX,
        min_bytes: 1,
        max_bytes: 1 << 20,
        topics,
        ..FetchRequest::default()
    }
}

fn records(response: &FetchResponse) -> usize {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.filter_map(|partition| partition.records.as_ref()).map(Vec::len).sum()
}

#[test]
fn a_fetch_of_nothing_or_of_more_than_a_response_holds_does_not_wait() {
    let running = Running::start("log.retention.ms=-1");
    let mut client = running.client();
    client.create(&[("t", 1, &[])]);
    (0..4).for_each(|_| assert!(client.produce("t", 0, Codec::None, &[1, 2, 3]) >= 0));
    assert_eq!(client.call(&fetch(0..0), 12).error_code, ErrorCode::NONE);
    let opened = client.call(&FetchRequest { session_epoch: 0, ..fetch(0..1) }, 12);
    assert!(opened.session_id != 0 && records(&opened) > 0);
    // Close the fetch session with an empty Fetch, as a Java consumer does when it closes.
    let closes = FetchRequest { session_id: opened.session_id, ..fetch(0..0) };
    assert_eq!(client.call(&closes, 12).error_code, ErrorCode::NONE);
    let greedy = FetchRequest { min_bytes: 1 << 30, max_bytes: 500, ..fetch(0..1) };
    assert!(records(&client.call(&greedy, 12)) > 0);
}

#[test]
fn the_beginning_of_a_large_batch_is_not_sent_but_counts_for_the_minimum() {
    let running = Running::start("log.retention.ms=-1");
    let mut client = running.client();
    client.create(&[("t", 1, &[])]);
    let mut builder = BatchBuilder::new(Codec::None);
    builder.append(1, None, Some(&vec![7; 600_000]), &[]).unwrap();
    let batch = builder.build().unwrap();
    for _ in 0..2 {
        client.produce_batch("t", 0, batch.clone());
    }
    let full = FetchRequest { min_bytes: 1 << 20, ..fetch(0..1) };
    assert_eq!(records(&client.call(&full, 12)), batch.len());
}

#[test]
fn a_session_with_topic_ids_is_refused_in_a_version_with_names() {
    let running = Running::start("");
    let mut client = running.client();
    let id = client.create(&[("t", 1, &[])]).topics[0].topic_id;
    let mut by_id = FetchRequest { session_epoch: 0, max_wait_ms: 0, ..fetch(0..1) };
    by_id.topics[0].topic = String::new();
    by_id.topics[0].topic_id = id;
    let session_id = client.call(&by_id, 13).session_id;
    assert_ne!(session_id, 0);
    client.produce("t", 0, Codec::None, &[1]);
    let next = FetchRequest { session_id, session_epoch: 1, ..fetch(0..0) };
    let response = client.call(&next, 12);
    assert_eq!((response.error_code, response.session_id), (ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR, 0));
    assert!(records(&client.call(&next, 13)) > 0);
}

#[test]
fn very_many_partitions_in_error_keep_no_other_from_its_turn() {
    let running = Running::start("log.retention.ms=-1");
    let mut client = running.client();
    client.create(&[("t", 1, &[]), ("u", 1, &[])]);
    client.produce("u", 0, Codec::None, &[1]);
    // The request names many partitions of topic `t`, of which only partition 0 exists. The records are in topic `u`, which
    // comes last in the request.
    let mut many = FetchRequest { session_epoch: 0, ..fetch(1..1500) };
    let mut last = fetch(0..1).topics.remove(0);
    last.topic = "u".to_string();
    many.topics.push(last);
    let opened = client.call(&many, 12);
    assert_ne!(opened.session_id, 0, "{:?}", opened.error_code);
    let mut found = 0;
    for session_epoch in 1..4 {
        let next = FetchRequest { session_id: opened.session_id, session_epoch, ..fetch(0..0) };
        found += records(&client.call(&next, 12));
    }
    assert!(found > 0, "the records behind them are never reached");
}

#[test]
fn a_fetch_of_many_partitions_reports_aborted_transactions() {
    let mut server = Running::start("");
    server.client().create(&[("t", 100, &[])]);
    server.stop();
    // Write a segment with an aborted transaction, as Kafka would leave it. Log recovery then builds the transaction index.
    let batch = |sequence| {
        BatchBuilder::new(Codec::None).partition_leader_epoch(0).producer(9, 0, sequence).transactional()
    };
    let (mut data, mut marker) = (batch(0), batch(-1).base_offset(1));
    data.append(1, None, Some(b"v"), &[]).unwrap();
    marker
        .append_control(1, ControlRecordType::Abort, &EndTxnMarker { coordinator_epoch: 0 }.value())
        .unwrap();
    let segment = [data.build().unwrap(), marker.build().unwrap()].concat();
    for index in 0..100 {
        std::fs::write(server.log_dir().join(format!("t-{index}/{:020}.log", 0)), &segment).unwrap();
    }
    std::fs::remove_file(server.log_dir().join(".kafka_cleanshutdown")).unwrap();
    server.restart();

    let partitions = (0..100).map(|partition| FetchPartition {
        partition,
        partition_max_bytes: 1000,
        ..Default::default()
    });
    let topic = FetchTopic { topic: "t".to_owned(), partitions: partitions.collect(), ..Default::default() };
    let request = FetchRequest { isolation_level: 1, topics: vec![topic], ..Default::default() };
    let partitions = server.client().call(&request, 11).responses.remove(0).partitions;
    let aborted = partitions.into_iter().flat_map(|it| it.aborted_transactions.unwrap());
    assert_eq!(aborted.map(|it| (it.producer_id, it.first_offset)).collect::<Vec<_>>(), [(9, 0); 100]);
    server.assert_at_rest();
}
