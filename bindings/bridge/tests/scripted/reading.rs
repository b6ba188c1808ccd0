//! Tests of the bridge's polls, lookups, errors and SASL tokens for a consumer that is not a group member.

use std::time::Duration;

use weir_bridge::*;
use weir_protocol::messages::{
    ApiKey, MetadataResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use weir_protocol::records::{Codec, HEADER_SIZE_BYTES};

use crate::broker::{Action, Cluster, TIMEOUT, batch, builder, reseal};
use crate::support::*;

fn assigned(options: Options, partitions: &[i32]) -> Consumer {
    let consumer = Consumer::new(options).unwrap();
    consumer.assign(&Vec::from_iter(partitions.iter().map(|index| (t(*index), Start::Keep)))).unwrap();
    consumer
}

#[test]
fn a_poll_ends_with_the_record_that_reaches_its_bytes() {
    let cluster = Cluster::start(1);
    cluster.create_topic("t", 1);
    cluster.append("t", 0, batch(Codec::Zstd, vec![vec![0; 100_000]; 50]));
    let consumer = assigned(options(&cluster, Dialect::Java, &["buffer.memory=8MiB"]), &[0]);
    let (mut records, mut next) = (Vec::new(), 0);
    while next < 50 {
        assert_eq!(poll(&consumer, &mut records, Limits { bytes: 250_000, ..ALL }), Ok(Step::Done(())));
        assert!(records.len() <= 3 && records[0].offset() == next, "{records:?}");
        next += records.len() as i64;
        let state = consumer.partition_state(&t(0)).unwrap();
        assert_eq!((state.position, state.lag, state.lead), (Some(next), Some(50 - next), Some(next)));
    }
    records.clear();
    let metrics = consumer.metrics();
    assert_eq!((metrics.records_consumed, metrics.partitions[0].records_consumed), (50, 50));
    assert!(
        (5_000_000..5_001_000).contains(&metrics.bytes_consumed) && metrics.pool.held_bytes == 0,
        "{metrics:?}"
    );
}

#[test]
fn a_compressed_byte_counts_once_toward_the_size_of_a_poll() {
    let cluster = Cluster::start(1);
    cluster.create_topic("t", 1);
    cluster.append("t", 0, batch(Codec::Lz4, vec![vec![0; 10_000]; 900]));
    let consumer = assigned(options(&cluster, Dialect::Java, &[]), &[0]);
    let mut records = Vec::new();
    for (bytes, count) in [(1_000_000, 100), (usize::MAX, 800)] {
        poll(&consumer, &mut records, Limits { records: 1000, bytes }).unwrap();
        assert_eq!(records.len(), count);
    }
}

#[test]
fn a_poll_of_java_returns_one_fetch_of_each_partition() {
    let (cluster, one) = (Cluster::start(1), batch(Codec::None, [[0; 1000]]));
    cluster.create_topic("t", 2);
    for index in 0..12 {
        cluster.append("t", index % 2, one.clone());
    }
    for (property, count) in [("max.partition.fetch.bytes", 4), ("fetch.max.bytes", 2)] {
        let size = format!("{property}={}", 2 * one.len());
        let consumer = assigned(options(&cluster, Dialect::Java, &[&size]), &[]);
        consumer.assign(&[(t(0), at(0)), (t(1), at(0))]).unwrap();
        until(|| (consumer.metrics().fetches >= 6).then_some(()));
        let mut records = Vec::new();
        for _ in 0..12 / count {
            poll(&consumer, &mut records, ALL).unwrap();
            assert_eq!(records.len(), count, "{property}");
        }
    }
}

#[test]
fn polls_that_never_wait_read_everything_and_then_the_ends() {
    let cluster = cluster();
    let consumer =
        assigned(Options { reports_ends: true, ..options(&cluster, Dialect::Librdkafka, &[]) }, &[1]);
    let (mut records, mut seen) = (Vec::new(), Vec::new());
    let end =
        until(|| match consumer.poll(&mut records, Limits { records: 1, ..ALL }, Duration::ZERO).unwrap() {
            Step::Event(event) => Some(event),
            _ => {
                seen.extend(
                    records.iter().map(|record| (record.offset(), consumer.positions()[&t(1)].offset)),
                );
                None
            }
        });
    assert_eq!((seen, end), (vec![(0, 1), (1, 2)], Event::EndOfPartition { partition: t(1), offset: 2 }));
}

#[test]
fn only_a_poll_of_java_ends_when_a_position_advances_without_a_record() {
    let cluster = Cluster::start(1);
    cluster.create_topic("t", 3);
    cluster.append("t", 0, builder(Codec::None, [b"a"]).producer(1, 0, 0).transactional().build().unwrap());
    cluster.partition("t", 0, |log| log.end_transaction(1, false));
    // Compaction has removed all records of one batch, and the last record of another.
    let header = batch(Codec::None, [b"a", b"b"])[..HEADER_SIZE_BYTES].to_vec();
    cluster.append("t", 1, reseal(header, |header| header.record_count = 0));
    cluster.append("t", 2, reseal(batch(Codec::Lz4, [b"a"]), |header| header.last_offset_delta = 1));
    for (isolation, partition, start) in
        [("committed", 0, 0), ("uncommitted", 0, 1), ("uncommitted", 1, 0), ("committed", 2, 1)]
    {
        let isolation = format!("isolation.level=read_{isolation}");
        let [java, librdkafka] = [Dialect::Java, Dialect::Librdkafka].map(|dialect| {
            let consumer = assigned(options(&cluster, dialect, &[&isolation]), &[]);
            consumer.assign(&[(t(partition), at(start))]).unwrap();
            consumer
        });
        let mut records = Vec::new();
        assert_eq!(java.poll(&mut records, ALL, TIMEOUT), Ok(Step::Done(())));
        let skipped = Vec::from_iter(java.skipped().into_iter().map(|it| (it.partition, it.position)));
        assert_eq!((records.len(), skipped), (0, vec![(t(partition), Some(2))]));
        assert_eq!((java.poll(&mut records, ALL, SLICE), java.skipped()), (Ok(Step::Pending), vec![]));
        until(|| {
            assert_eq!(librdkafka.poll(&mut records, ALL, SLICE), Ok(Step::Pending));
            (librdkafka.positions()[&t(partition)].offset == 2).then_some(())
        });
    }
}

#[test]
fn records_that_are_given_back_come_again_without_a_fetch() {
    let cluster = cluster();
    let consumer = assigned(options(&cluster, Dialect::Java, &[]), &[0]);
    let mut records = Vec::new();
    poll(&consumer, &mut records, ALL).unwrap();
    let fetched_bytes = cluster.state(|state| state.fetched_bytes);
    consumer.give_back(records.split_off(1)).unwrap();
    assert_eq!(consumer.committable()[&t(0)].offset, 1);
    assert_eq!(read(&consumer, 1), [(0, 1)]);
    assert_eq!(cluster.state(|state| state.fetched_bytes), fetched_bytes);
}

#[test]
fn giving_back_seeking_and_pausing_neither_skip_nor_repeat_a_record() {
    let (cluster, mut rng) = (Cluster::start(1), weir_testkit::rng());
    cluster.create_topic("t", 3);
    for index in 0..60 {
        let codec = if rng.bool() { Codec::None } else { Codec::Lz4 };
        cluster.append("t", index % 3, batch(codec, [b"x"; 10]));
    }
    let consumer = assigned(options(&cluster, Dialect::Java, &[]), &[0, 1, 2]);
    let (mut records, mut next) = (Vec::new(), [0; 3]);
    while next != [200; 3] {
        poll(&consumer, &mut records, Limits { records: rng.usize(1..30), ..ALL }).unwrap();
        consumer.give_back(records.split_off(rng.usize(..=records.len()))).unwrap();
        for record in &records {
            assert_eq!(record.offset(), next[record.partition() as usize]);
            next[record.partition() as usize] += 1;
        }
        let index = rng.usize(..3);
        let id = [t(index as i32)];
        match rng.u8(..10) {
            0 => consumer.pause(&id).and_then(|()| consumer.resume(&id)).unwrap(),
            1 => {
                next[index] = (next[index] - 3).max(0);
                consumer.seek(&id[0], at(next[index])).unwrap();
            }
            _ => {}
        }
        for (id, position) in consumer.positions() {
            assert_eq!(position.offset, next[id.partition as usize], "{id}");
        }
    }
}

#[test]
fn java_starts_at_an_offset_that_is_committed_between_assigning_and_polling() {
    let cluster = cluster();
    let consumer = assigned(options(&cluster, Dialect::Java, &[]), &[0]);
    until(|| (consumer.partition_state(&t(0)).unwrap().leader >= 0).then_some(()));
    finish(&consumer, consumer.commit(offsets(0, 1), TIMEOUT)).unwrap();
    assert_eq!((consumer.committable(), cluster.count(ApiKey::OffsetFetch)), (Offsets::new(), 0));
    assert_eq!(read(&consumer, 1), [(0, 1)]);

    consumer.seek(&t(0), Start::End).unwrap();
    finish(&consumer, consumer.commit(offsets(0, 2), TIMEOUT)).unwrap();
    cluster.append("t", 0, batch(Codec::None, [b"c"]));
    assert_eq!(finish(&consumer, consumer.position(&t(0), TIMEOUT)), Ok(3));
}

#[test]
fn a_wakeup_interrupts_one_call_and_loses_nothing() {
    let cluster = cluster();
    let consumer = assigned(options(&cluster, Dialect::Java, &[]), &[0]);
    finish(&consumer, consumer.position(&t(0), TIMEOUT)).unwrap();
    until(|| (consumer.metrics().pool.prefetched_bytes > 0).then_some(()));
    consumer.wakeup();
    assert_eq!(consumer.poll(&mut Vec::new(), ALL, SLICE).unwrap_err().kind, Kind::Wakeup);
    assert_eq!(read(&consumer, 2), [(0, 0), (0, 1)]);
    std::thread::scope(|scope| {
        let poll = scope.spawn(|| consumer.poll(&mut Vec::new(), ALL, TIMEOUT));
        std::thread::sleep(SLICE);
        consumer.wakeup();
        assert_eq!(poll.join().unwrap().unwrap_err().kind, Kind::Wakeup);
    });
}

#[test]
fn closing_ends_a_poll_on_another_thread() {
    let cluster = cluster();
    let consumer = assigned(options(&cluster, Dialect::Librdkafka, &[]), &[]);
    std::thread::scope(|scope| {
        let poll = scope.spawn(|| consumer.poll(&mut Vec::new(), ALL, TIMEOUT));
        std::thread::sleep(SLICE);
        finish(&consumer, consumer.close(Leave::Default, TIMEOUT)).unwrap();
        assert_eq!(poll.join().unwrap().unwrap_err().kind, Kind::Closed);
    });
}

#[test]
fn java_repeats_the_error_of_a_stopped_partition_until_a_seek() {
    let cluster = cluster();
    for dialect in [Dialect::Java, Dialect::Librdkafka] {
        let consumer = assigned(options(&cluster, dialect, &["auto.offset.reset=none"]), &[]);
        consumer.assign(&[(t(1), at(9))]).unwrap();
        let error = poll(&consumer, &mut Vec::new(), ALL).unwrap_err();
        assert_eq!((error.kind, error.partition, error.offset), (Kind::OffsetOutOfRange, Some(1), Some(9)));
        let again = if dialect == Dialect::Java { Err(error) } else { Ok(Step::Pending) };
        assert_eq!(consumer.poll(&mut Vec::new(), ALL, SLICE), again);
        consumer.seek(&t(1), Start::Beginning).unwrap();
        assert_eq!(read(&consumer, 2), [(1, 0), (1, 1)]);
    }
}

#[test]
fn lookups_return_results_name_a_refused_topic_and_time_out() {
    let cluster = cluster();
    let consumer = assigned(options(&cluster, Dialect::Java, &[]), &[]);
    let info = finish(&consumer, consumer.cluster(Some(&["t".into(), "u".into()]), TIMEOUT)).unwrap();
    let topics: Vec<_> = info.topics.iter().map(|topic| (topic.error, topic.partitions.len())).collect();
    assert_eq!(topics, [(ErrorCode::NONE, 2), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, 0)]);
    let ends = consumer.list_offsets(&[(t(0), OffsetSpec::Latest)], TIMEOUT).map(|ends| ends[&t(0)].offset);
    assert_eq!(finish(&consumer, ends), Ok(2));
    assert_eq!(finish(&consumer, consumer.position(&t(0), TIMEOUT)).unwrap_err().kind, Kind::NotAssigned);

    cluster.intercept(ApiKey::Metadata, |request| {
        request.edit(|response: &mut MetadataResponse| {
            for topic in &mut response.topics {
                (topic.error_code, topic.partitions) = (ErrorCode::TOPIC_AUTHORIZATION_FAILED, Vec::new());
            }
        })
    });
    consumer.assign(&[(t(0), Start::End)]).unwrap();
    let refusals = [
        finish(&consumer, consumer.position(&t(0), TIMEOUT)).unwrap_err(),
        poll(&consumer, &mut Vec::new(), ALL).unwrap_err(),
    ];
    for error in refusals {
        assert_eq!(
            (error.code, error.topic),
            (Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED), Some("t".into()))
        );
    }
    cluster.intercept(ApiKey::OffsetFetch, |_| Action::Stall);
    assert_eq!(finish(&consumer, consumer.committed(&[t(0)], SLICE)).unwrap_err().kind, Kind::Timeout);
}

fn with_sasl(cluster: &Cluster) -> impl Fn(&str) -> bool {
    cluster.advertise(ApiKey::SaslHandshake, 1..=1);
    cluster.advertise(ApiKey::SaslAuthenticate, 1..=1);
    cluster.intercept(ApiKey::SaslHandshake, |request| request.respond(&SaslHandshakeResponse::default()));
    cluster
        .intercept(ApiKey::SaslAuthenticate, |request| request.respond(&SaslAuthenticateResponse::default()));
    |secret| {
        let sent = cluster.requests(ApiKey::SaslAuthenticate).into_iter();
        sent.map(|request| request.decode::<SaslAuthenticateRequest>().auth_bytes)
            .any(|message| String::from_utf8_lossy(&message).contains(secret))
    }
}

#[test]
fn a_token_is_asked_for_at_first_and_before_it_expires() {
    let cluster = cluster();
    let was_sent = with_sasl(&cluster);
    let options = options(&cluster, Dialect::Java, &["security.protocol=SASL_PLAINTEXT"]);
    let consumer = assigned(Options { asks_for_tokens: true, ..options }, &[0]);
    assert_eq!(next_event(&consumer), Event::Token);
    consumer.set_token(Ok((OAuthToken::new("first"), Duration::from_secs(1))));
    assert_eq!(next_event(&consumer), Event::Token);
    consumer.set_token(Ok((OAuthToken::new("second"), Duration::MAX)));
    cluster.disconnect(0);
    until(|| was_sent("Bearer second").then_some(()));
}

#[test]
fn new_credentials_apply_to_later_connections() {
    let cluster = cluster();
    let was_sent = with_sasl(&cluster);
    let properties =
        ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", "sasl.username=u", "sasl.password=old"];
    let consumer = assigned(options(&cluster, Dialect::Librdkafka, &properties), &[0]);
    until(|| was_sent("\0u\0old").then_some(()));
    consumer.set_credentials("v", "new").unwrap();
    cluster.disconnect(0);
    until(|| was_sent("\0v\0new").then_some(()));
}

#[test]
fn bad_options_and_panics_are_errors() {
    let cluster = cluster();
    let kind =
        |property| Consumer::new(options(&cluster, Dialect::Java, &[property])).err().map(|error| error.kind);
    assert_eq!(
        ["colour=red", "buffer.memory=1", "group.id="].map(kind),
        [Some(Kind::UnknownProperty), Some(Kind::Config), None]
    );
    assert_eq!(
        ["ssl.truststore.location", "isolation.level", "colour"].map(is_property),
        [true, true, false]
    );
    let error = guard::<()>(|| std::panic::resume_unwind(Box::new("a bug"))).unwrap_err();
    assert!(error.kind == Kind::Internal && error.message.ends_with("a bug"), "{error}");
}
