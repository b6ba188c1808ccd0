//! The memory contract, counted: whatever clients ask for, however many they are and although they do not read the
//! responses, the bytes that no lease covers stay within the fixed terms of the plan; and nothing is left afterwards.
//!
//! Method: this binary counts its allocations. Each attack's bytes are made before the count begins, and are sent by
//! threads that allocate nothing, so that what grows during it is the server's.

#[path = "broker/support/mod.rs"]
mod support;

use std::alloc::System;
use std::io::{IoSlice, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use socket2::SockRef;
use support::{Call, Client, Running, frame, frame_of};
use tokio::runtime::{Builder, Handle};
use weir_broker::plan::{PARTITION_BYTES, SEGMENT_BYTES};
use weir_budget::{CountingAllocator, accounted_bytes, allocated_bytes, peak_unaccounted_bytes, reset_peaks};
use weir_protocol::messages::*;
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, HEADER_SIZE_BYTES, MIN_BATCH_LENGTH, crc_of};
use weir_storage::checkpoint::{RECOVERY_POINT_CHECKPOINT, parse_offsets};
use weir_testkit::WithoutHarness;

#[global_allocator]
static ALLOCATOR: WithoutHarness<CountingAllocator<System>> = WithoutHarness(CountingAllocator::new(System));

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// The number of partitions to create. One request can create this many, because the controller accepts 10,000 records at
/// once, as Kafka does.
const PARTITIONS: i32 = 9_900;
/// No periodic checkpoint runs beside a load. Its memory is part of the partitions' charge, and is measured by itself.
const PROPERTIES: &str = "memory.budget.bytes=64MiB\nmax.partitions=10100\noffsets.topic.num.partitions=5\n\
                          offsets.topic.replication.factor=1\nsocket.request.max.bytes=104857600\n\
                          group.initial.rebalance.delay.ms=0\nsocket.listen.backlog.size=2000\n\
                          receive.stall.timeout.ms=500\nlog.flush.offset.checkpoint.interval.ms=86400000\n\
                          log.initial.task.delay.ms=86400000\nlog.segment.delete.delay.ms=86400000";
/// The memory outside any lease that a test may use beyond the planned cost of its connections. It covers the async runtime,
/// the buffers of the test's clients, and one small unit of work.
const SLACK: u64 = 3 * MIB / 2;
/// The size of the runtime's pool of blocking threads, which is more than the server uses at once.
const BLOCKING_THREADS: usize = 64;

/// Runs `work` and returns the peak growth of the memory that no lease covers.
fn unleased<R>(server: &Running, work: impl FnOnce() -> R) -> (u64, R) {
    // Empty the caches of idle buffers, whose leases would hide memory or shrink during `work`.
    drop(server.exhaust_receive());
    // The memory leased for long-lived state is an upper bound. The unused part of those leases must not hide what the
    // measured `work` allocates.
    let _surplus =
        std::hint::black_box(vec![0_u8; accounted_bytes().saturating_sub(allocated_bytes()) as usize]);
    let before = allocated_bytes().saturating_sub(accounted_bytes());
    reset_peaks();
    let result = work();
    (peak_unaccounted_bytes().saturating_sub(before), result)
}

/// The allocated bytes while no background job, such as a checkpoint, is running.
///
/// Those jobs run on the runtime's blocking threads, so this occupies all of them for the measurement.
fn bytes_between_jobs(runtime: &Handle) -> u64 {
    let barrier = Arc::new(Barrier::new(BLOCKING_THREADS + 1));
    for _ in 0..BLOCKING_THREADS {
        let barrier = Arc::clone(&barrier);
        runtime.spawn_blocking(move || {
            barrier.wait();
            barrier.wait();
        });
    }
    barrier.wait();
    let bytes = allocated_bytes();
    barrier.wait();
    bytes
}

/// Checks the server's memory use while `connections` clients send `bytes` repeatedly, for as long as it accepts them, and
/// read no response.
fn attack(server: &Running, name: &str, connections: usize, bytes: &[u8]) {
    attack_and_read(server, name, connections, bytes, false, 0);
}

/// Runs a test load and checks its memory use. `more` is the memory that it may take from other parts of the memory plan.
fn attack_and_read(server: &Running, name: &str, connections: usize, bytes: &[u8], reads: bool, more: u64) {
    let mut streams = Vec::with_capacity(connections);
    let (grown, ()) = unleased(server, || {
        for _ in 0..connections {
            let stream = TcpStream::connect(server.address()).unwrap();
            stream.set_nonblocking(true).unwrap();
            // The load ends with a reset. After a normal close, the kernel would go on sending it, at the pace of TCP's backoff.
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            streams.push((stream, 0_usize));
        }
        let end = Instant::now() + Duration::from_secs(1);
        let mut sink = [0; 16384];
        while Instant::now() < end {
            for (stream, sent) in &mut streams {
                // The load generator ignores whether a request was refused, its connection was closed, or the socket is
                // full.
                if let Ok(count) = stream.write(&bytes[*sent..]) {
                    *sent = (*sent + count) % bytes.len();
                }
                while reads && stream.read(&mut sink).is_ok_and(|count| count > 0) {}
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    drop(streams);
    let allowed = SLACK + more;
    println!("{name}: {} KiB without a lease, {} KiB allowed", grown / KIB, allowed / KIB);
    assert!(grown <= allowed, "{name}: {grown} bytes without a lease, {allowed} allowed");
    // This connection is accepted after all those of the load, some of which may still have been in the backlog.
    assert_eq!(server.client().call(&ApiVersionsRequest::default(), 0).error_code, ErrorCode::NONE, "{name}");
    assert_at_rest(server, name);
}

/// The memory of the groups stays allocated after the load; all other memory must be released.
fn assert_at_rest(server: &Running, name: &str) {
    server.wait_until(&format!("{name}: still leased"), || {
        server.budgets().into_iter().skip(1).all(|it| it.used == 0 || it.name == "memory/groups")
    });
}

fn bytes_of<C: Call>(request: &C, version: i16) -> Vec<u8> {
    frame(request, version, 1, &[])
}

fn topic(name: &str, partitions: i32) -> CreatableTopic {
    CreatableTopic {
        name: name.to_string(),
        num_partitions: partitions,
        replication_factor: 1,
        ..CreatableTopic::default()
    }
}

fn create(client: &mut Client, topics: Vec<CreatableTopic>) -> Vec<ErrorCode> {
    let request = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
    let response = client.call(&request, 7);
    let refused = response.topics.iter().find(|topic| !topic.error_code.is_ok());
    if let Some(refused) = refused {
        println!("{refused:?}");
    }
    response.topics.iter().map(|topic| topic.error_code).collect()
}

fn delete(client: &mut Client, names: Vec<String>) {
    let topics =
        names.into_iter().map(|name| DeleteTopicState { name: Some(name), ..DeleteTopicState::default() });
    let request = DeleteTopicsRequest { topics: topics.collect(), ..DeleteTopicsRequest::default() };
    assert!(client.call(&request, 6).responses.iter().all(|it| it.error_code.is_ok()));
}

/// Checks that the memory of partitions is accounted for by their number, even while they are being created.
fn partitions(server: &Running, runtime: &Handle) {
    let mut client = server.client();
    let before = bytes_between_jobs(runtime);
    let (peak, codes) = unleased(server, || create(&mut client, vec![topic("wide", PARTITIONS)]));
    assert_eq!(codes, [ErrorCode::NONE]);
    let each = (bytes_between_jobs(runtime) - before) / PARTITIONS as u64;
    println!(
        "{PARTITIONS} partitions of one topic: {each} B each, at most {} while they were made",
        peak / PARTITIONS as u64
    );
    let allowed = SLACK;
    assert!(peak <= allowed, "{peak} bytes at most for {PARTITIONS} partitions, {allowed} allowed");
    // A topic that takes the name of a deleted one causes a checkpoint, which lists all partitions.
    assert_eq!(create(&mut client, vec![topic("again", 1)]), [ErrorCode::NONE]);
    delete(&mut client, vec!["again".to_owned()]);
    let (peak, codes) = unleased(server, || create(&mut client, vec![topic("again", 1)]));
    assert_eq!(codes, [ErrorCode::NONE]);
    println!("a checkpoint: {} KiB", peak / KIB);
    let path = server.log_dir().join(RECOVERY_POINT_CHECKPOINT);
    let checkpoint = parse_offsets(&std::fs::read(&path).unwrap(), &path).unwrap();
    assert!(checkpoint.len() >= PARTITIONS as usize, "no checkpoint was written");
    assert!(peak <= 2 * MIB + SLACK, "{peak} bytes for a checkpoint");
}

/// Tests the topics that take the most memory per partition: one partition each, and a name of the maximum length.
fn topics(server: &Running, runtime: &Handle) {
    /// Create as many topics as the file cache has entries at this memory budget.
    const COUNT: u64 = 1024;
    let name = |number: u64| format!("{:x<249}", format!("t{number}.x_"));
    let mut client = server.client();
    let mut batch = BatchBuilder::new(Codec::None);
    batch.append(1, None, Some(b"v"), &[]).unwrap();
    let batch = batch.build().unwrap();
    let mut create_and_write = |numbers: Range<u64>| {
        let before = bytes_between_jobs(runtime);
        for first in numbers.clone().step_by(128) {
            let list = (first..first + 128).map(|number| topic(&name(number), 1)).collect();
            let codes = create(&mut client, list);
            assert!(codes.iter().all(|code| code.is_ok()), "{codes:?}");
        }
        for number in numbers {
            client.produce_batch(&name(number), 0, batch.clone());
        }
        (bytes_between_jobs(runtime) - before) / COUNT
    };
    // The first topics also fill the cache of open files, whose memory the memory plan lists separately.
    let with_file = create_and_write(0..COUNT);
    let each = create_and_write(COUNT..2 * COUNT);
    let allowed = PARTITION_BYTES - SEGMENT_BYTES + 1500;
    println!("a topic of one partition with a record: {each} B, and {with_file} B with its open file");
    assert!(each <= allowed, "{each} bytes for a topic of one partition");
    for chunk in (0..2 * COUNT).collect::<Vec<_>>().chunks(100) {
        delete(&mut client, chunk.iter().map(|number| name(*number)).collect());
    }
}

/// Tests memory use with a group that has committed very many offsets.
fn offsets(server: &Running) {
    let mut client = server.client();
    client.find_coordinator("all");
    for first in (0..4500).step_by(900) {
        let commit = |partition_index| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: 1,
            ..OffsetCommitRequestPartition::default()
        };
        let wide = OffsetCommitRequestTopic {
            name: "wide".to_string(),
            partitions: (first..first + 900).map(commit).collect(),
            ..OffsetCommitRequestTopic::default()
        };
        let request = OffsetCommitRequest {
            group_id: "all".to_string(),
            generation_id_or_member_epoch: -1,
            topics: vec![wide],
            ..OffsetCommitRequest::default()
        };
        let response = client.call(&request, 7);
        assert!(response.topics[0].partitions.iter().all(|it| it.error_code.is_ok()));
    }
}

/// Checks memory use under requests with large responses, such as Metadata for all topics, from clients that never read
/// them.
fn questions_without_a_reader(server: &Running) {
    let all_topics = MetadataRequest { topics: None, ..MetadataRequest::default() };
    attack(server, "Metadata", 200, &bytes_of(&all_topics, 12));
    let resource = |kind, name: &str| DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.to_string(),
        ..DescribeConfigsResource::default()
    };
    let mut resources: Vec<_> = (0..400).map(|_| resource(2, "wide")).collect();
    resources.push(resource(4, "7"));
    let configs = DescribeConfigsRequest {
        resources,
        include_synonyms: true,
        include_documentation: true,
        ..DescribeConfigsRequest::default()
    };
    attack(server, "DescribeConfigs", 200, &bytes_of(&configs, 4));
    let pages = DescribeTopicPartitionsRequest { response_partition_limit: 2000, ..Default::default() };
    attack(server, "DescribeTopicPartitions", 200, &bytes_of(&pages, 0));
    let dirs = DescribeLogDirsRequest { topics: None, ..DescribeLogDirsRequest::default() };
    attack(server, "DescribeLogDirs", 200, &bytes_of(&dirs, 4));
    let resources = ListConfigResourcesRequest::default();
    attack(server, "ListConfigResources", 200, &bytes_of(&resources, 1));
    attack(server, "ListGroups", 200, &bytes_of(&ListGroupsRequest::default(), 4));
    let group = OffsetFetchRequestGroup { group_id: "all".to_string(), topics: None, ..Default::default() };
    let offsets = OffsetFetchRequest { groups: vec![group; 50], ..OffsetFetchRequest::default() };
    attack(server, "OffsetFetch", 200, &bytes_of(&offsets, 9));
    let groups = DescribeGroupsRequest { groups: vec!["all".to_string(); 500], ..Default::default() };
    attack(server, "DescribeGroups", 200, &bytes_of(&groups, 5));
    let keys = FindCoordinatorRequest { coordinator_keys: vec!["k".to_string(); 5000], ..Default::default() };
    attack(server, "FindCoordinator", 100, &bytes_of(&keys, 4));
    let partition =
        |index| ListOffsetsPartition { partition_index: index, timestamp: -1, ..Default::default() };
    let wide = ListOffsetsTopic {
        name: "wide".to_string(),
        partitions: (0..3000).map(partition).collect(),
        ..ListOffsetsTopic::default()
    };
    let lookups = ListOffsetsRequest { topics: vec![wide], ..ListOffsetsRequest::default() };
    attack(server, "ListOffsets", 100, &bytes_of(&lookups, 7));
    let producers = DescribeProducersRequestTopicRequest {
        name: "wide".to_string(),
        partition_indexes: (0..2000).collect(),
        ..DescribeProducersRequestTopicRequest::default()
    };
    let producers =
        DescribeProducersRequest { topics: vec![producers], ..DescribeProducersRequest::default() };
    attack(server, "DescribeProducers", 100, &bytes_of(&producers, 0));
}

/// Builds a Fetch request for the first `partitions` partitions of the topic `name`, which need not exist.
fn fetch(name: &str, partitions: i32, max_wait_ms: i32, session_epoch: i32) -> FetchRequest {
    let partition =
        |partition| FetchPartition { partition, partition_max_bytes: 1 << 20, ..Default::default() };
    let topic = FetchTopic {
        topic: name.to_string(),
        partitions: (0..partitions).map(partition).collect(),
        ..FetchTopic::default()
    };
    FetchRequest { max_wait_ms, min_bytes: 1, session_epoch, topics: vec![topic], ..FetchRequest::default() }
}

fn fetches(server: &Running) {
    attack(server, "Fetch without a session", 200, &bytes_of(&fetch("wide", 3000, 0, -1), 11));
    attack(server, "Fetch of too many partitions", 50, &bytes_of(&fetch("wide", 100_000, 0, -1), 11));
    attack(server, "Fetch that waits", 200, &bytes_of(&fetch("wide", 60, 3_000, -1), 11));
    let long = frame_of(&"c".repeat(30_000), &fetch("wide", 1, 3_000, -1), 11, 1, &[]);
    attack(server, "Fetch that waits, of a client with a long name", 200, &long);
    attack(server, "Fetch that waits, many partitions", 200, &bytes_of(&fetch("wide", 2000, 3_000, -1), 11));
}

/// Run this late. Idle sessions are evicted after two minutes, and the unused part of their leases would then count as growth.
fn fetch_sessions(server: &Running) {
    attack(server, "Fetch with sessions", 200, &bytes_of(&fetch("wide", 1000, 0, 0), 11));
    let mut unknown = fetch("", 1, 0, 0);
    let one = unknown.topics.remove(0);
    unknown.topics =
        (0..12).map(|number| FetchTopic { topic: format!("{number:x<30000}"), ..one.clone() }).collect();
    attack_and_read(server, "Fetch sessions of very long names", 50, &bytes_of(&unknown, 11), true, 0);
    unknown.topics =
        (0..1000).map(|number| FetchTopic { topic: format!("{number:x<249}"), ..one.clone() }).collect();
    attack_and_read(server, "Fetch sessions of unknown topics", 50, &bytes_of(&unknown, 11), true, 0);
}

fn produces(server: &Running) {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.append(1, None, Some(b"v"), &[]).unwrap();
    let batch = batch.build().unwrap();
    let data = |index| PartitionProduceData { index, records: Some(batch.clone()), ..Default::default() };
    let one = TopicProduceData { partition_data: vec![data(0)], ..TopicProduceData::default() };
    let unknown =
        (0..5000).map(|number| TopicProduceData { name: format!("{number:x<500}"), ..one.clone() }).collect();
    let request = ProduceRequest { acks: 1, topic_data: unknown, ..ProduceRequest::default() };
    attack(server, "Produce to unknown topics", 100, &bytes_of(&request, 9));
    let wide = TopicProduceData {
        name: "wide".to_string(),
        partition_data: (0..PARTITIONS).map(data).collect(),
        ..TopicProduceData::default()
    };
    let request = ProduceRequest { acks: 1, topic_data: vec![wide], ..ProduceRequest::default() };
    // The memory accounted for a partition must also cover what it allocates once it is written to.
    let more = PARTITIONS as u64 * (PARTITION_BYTES - SEGMENT_BYTES - 1600);
    attack_and_read(server, "Produce to all partitions", 20, &bytes_of(&request, 9), false, more);
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let mut bomb = BatchBuilder::new(codec);
        // The batch holds 48 MiB of zeros (12 MiB for Snappy), which compress to between a few KiB and a few MiB.
        let zeros = vec![0; 1 << 20];
        for _ in 0..if codec == Codec::Snappy { 12 } else { 48 } {
            bomb.append(1, None, Some(&zeros), &[]).unwrap();
        }
        let records = Some(bomb.build().unwrap());
        drop((bomb, zeros));
        let data = PartitionProduceData { index: 1, records, ..Default::default() };
        let topic =
            TopicProduceData { name: "wide".to_string(), partition_data: vec![data], ..Default::default() };
        let request = ProduceRequest { acks: 1, topic_data: vec![topic], ..ProduceRequest::default() };
        attack(server, &format!("bomb of {codec:?}"), 20, &bytes_of(&request, 9));
    }
}

/// Tests memory use with LZ4 blocks of 4 MiB, the largest that the frame format allows. No Kafka client writes such blocks.
fn large_lz4_blocks(server: &Running) {
    use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
    let mut batch = BatchBuilder::new(Codec::None);
    batch.append(1, None, Some(&vec![0; 4 * MIB as usize]), &[]).unwrap();
    let plain = batch.build().unwrap();
    let info = FrameInfo::new().block_size(BlockSize::Max4MB);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(&plain[HEADER_SIZE_BYTES..]).unwrap();
    let body = encoder.finish().unwrap();
    let mut header = BatchHeader::parse(plain.first_chunk().unwrap()).unwrap();
    header.set_compression(Codec::Lz4);
    header.batch_length = MIN_BATCH_LENGTH + body.len() as i32;
    header.crc = crc_of(&header, &[IoSlice::new(&body)]);
    let records = Some([&header.to_bytes()[..], &body].concat());
    drop((plain, body));
    let data = PartitionProduceData { index: 1, records, ..Default::default() };
    let topic =
        TopicProduceData { name: "wide".to_string(), partition_data: vec![data], ..Default::default() };
    let request = ProduceRequest { acks: 1, topic_data: vec![topic], ..ProduceRequest::default() };
    attack(server, "LZ4 in large blocks", 20, &bytes_of(&request, 9));
}

fn commands(server: &Running) {
    let value = Some("x".repeat(20_000));
    let config = CreatableTopicConfig { name: "retention.ms".to_string(), value, ..Default::default() };
    let hostile = CreatableTopic { configs: vec![config; 10], ..topic("hostile", 1) };
    let request = CreateTopicsRequest { topics: vec![hostile], ..CreateTopicsRequest::default() };
    attack(server, "CreateTopics with long configs", 50, &bytes_of(&request, 7));
    let many = (0..8000).map(|number| topic(&format!("bad name {number}"), 1)).collect();
    let request = CreateTopicsRequest { topics: many, ..CreateTopicsRequest::default() };
    attack(server, "CreateTopics of bad names", 50, &bytes_of(&request, 7));
    let names = (0..8000)
        .map(|number| MetadataRequestTopic { name: Some(format!("{number:x}")), ..Default::default() });
    let request = MetadataRequest {
        topics: Some(names.collect()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    attack(server, "Metadata of unknown topics", 50, &bytes_of(&request, 9));
    let config = IncrementalAlterConfigsRequestAlterableConfig {
        name: "retention.ms".to_string(),
        value: Some("y".repeat(5000)),
        ..Default::default()
    };
    let resource = IncrementalAlterConfigsRequestAlterConfigsResource {
        resource_type: 2,
        resource_name: "wide".to_string(),
        configs: vec![config; 20],
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    attack(server, "IncrementalAlterConfigs", 50, &bytes_of(&request, 1));
    let partitions =
        vec![DeleteRecordsPartition { partition_index: 0, offset: 0, ..Default::default() }; 5000];
    let wide = DeleteRecordsTopic { name: "wide".to_string(), partitions, ..Default::default() };
    let request = DeleteRecordsRequest { topics: vec![wide], ..DeleteRecordsRequest::default() };
    attack(server, "DeleteRecords", 50, &bytes_of(&request, 2));
}

/// Sends small requests that get large responses, for example because each partition's error repeats a long topic name.
fn errors_that_repeat_a_name(server: &Running) {
    let name = "!".repeat(20_000);
    let indexes = || 0..2000;
    let topic = DescribeProducersRequestTopicRequest {
        name: name.clone(),
        partition_indexes: indexes().collect(),
        ..Default::default()
    };
    let request = DescribeProducersRequest { topics: vec![topic], ..Default::default() };
    attack(server, "DescribeProducers of a bad name", 20, &bytes_of(&request, 0));
    let topic = ElectLeadersRequestTopicPartitions {
        topic: name.clone(),
        partitions: indexes().collect(),
        ..Default::default()
    };
    let request = ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };
    attack(server, "ElectLeaders of a long name", 20, &bytes_of(&request, 2));
    let partition = |partition_index| ReassignablePartition { partition_index, ..Default::default() };
    let topic =
        ReassignableTopic { name, partitions: indexes().map(partition).collect(), ..Default::default() };
    let request = AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() };
    attack(server, "AlterPartitionReassignments of a long name", 20, &bytes_of(&request, 0));
    let topic = OffsetFetchRequestTopics { name: "t".to_string(), ..Default::default() };
    let group = OffsetFetchRequestGroup {
        group_id: "all".to_string(),
        topics: Some(vec![topic; 30_000]),
        ..Default::default()
    };
    let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    attack(server, "OffsetFetch of very many topics", 20, &bytes_of(&request, 9));
}

fn groups(server: &Running) {
    let protocol = JoinGroupRequestProtocol {
        name: "range".to_string(),
        metadata: vec![7; 1 << 20],
        ..Default::default()
    };
    let join = JoinGroupRequest {
        group_id: "greedy".to_string(),
        session_timeout_ms: 6000,
        rebalance_timeout_ms: 6000,
        protocol_type: "consumer".to_string(),
        protocols: vec![protocol],
        ..JoinGroupRequest::default()
    };
    // JoinGroup v3 creates a member at once, without asking it to rejoin with a member id.
    let bytes = bytes_of(&join, 3);
    let (grown, ()) = unleased(server, || {
        let streams: Vec<_> = (0..50)
            .map(|_| {
                let mut stream = TcpStream::connect(server.address()).unwrap();
                stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
                let _ = stream.write_all(&bytes);
                stream
            })
            .collect();
        std::thread::sleep(Duration::from_secs(1));
        drop(streams);
    });
    println!("JoinGroup of 1 MiB: {} KiB without a lease", grown / KIB);
    assert!(grown <= SLACK, "{grown} bytes without a lease");
    let commit = |partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_offset: 1,
        committed_metadata: Some("m".repeat(4096)),
        ..OffsetCommitRequestPartition::default()
    };
    let wide = OffsetCommitRequestTopic {
        name: "wide".to_string(),
        partitions: (0..50).map(commit).collect(),
        ..OffsetCommitRequestTopic::default()
    };
    let request = OffsetCommitRequest {
        group_id: "all".to_string(),
        generation_id_or_member_epoch: -1,
        topics: vec![wide],
        ..OffsetCommitRequest::default()
    };
    let bytes = bytes_of(&request, 7);
    let (grown, ()) = unleased(server, || {
        let mut streams: Vec<_> = (0..50).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
        for stream in &mut streams {
            stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
            let _ = stream.write_all(&bytes);
        }
        std::thread::sleep(Duration::from_secs(1));
    });
    println!("OffsetCommit of 4 KiB metadata: {} KiB without a lease", grown / KIB);
    assert!(grown <= SLACK, "{grown} bytes without a lease");
}

/// A connection must use no more memory than the plan says, even with part of a frame in its buffer.
fn connections(server: &Running) {
    const COUNT: u64 = 1000;
    let (grown, streams) = unleased(server, || {
        let mut streams = Vec::with_capacity(COUNT as usize);
        for _ in 0..COUNT {
            let mut stream = TcpStream::connect(server.address()).unwrap();
            stream.write_all(&[0, 0, 2, 0, 0, 3, 0, 12]).unwrap();
            streams.push(stream);
        }
        std::thread::sleep(Duration::from_millis(500));
        streams
    });
    println!("a connection: {} B", grown / COUNT);
    assert!(grown <= 64 * KIB, "{} bytes a connection", grown / COUNT);
    // Connections that are still closing would count towards the baseline of the next measurement.
    for mut stream in streams {
        stream.shutdown(Shutdown::Write).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
}

/// An unread response keeps the metadata snapshot that it was built from, but soon after the metadata has changed, it must
/// lease that snapshot or be closed. `tests/faults/test_slow_readers.py` forces each outcome.
fn metadata_that_change(server: &Running) {
    const REPLIES: usize = 30;
    let request = bytes_of(&MetadataRequest { topics: None, ..MetadataRequest::default() }, 12);
    let ask = || {
        let mut stream = TcpStream::connect(server.address()).unwrap();
        (0..REPLIES).for_each(|_| stream.write_all(&request).unwrap());
        stream
    };
    let used = |name: &str| server.budgets().into_iter().find(|it| it.name == name).unwrap().used;
    let held = || used("memory/replies");
    // Waits until the sockets are full, so that the server holds a response and no more bytes arrive.
    let stuck = |stream: &TcpStream| {
        let (mut came, mut since) = (0, Instant::now());
        server.wait_until("all responses were sent", || {
            let now = rustix::io::ioctl_fionread(stream).unwrap();
            if now != came || held() == 0 {
                (came, since) = (now, Instant::now());
            }
            since.elapsed() > Duration::from_secs(1)
        });
    };
    let before = ask();
    stuck(&before);
    assert_eq!(create(&mut server.client(), vec![topic("changes-all", 1)]), [ErrorCode::NONE]);
    server.wait_until("old metadata are held without a lease", || held() == 0 || used("memory/waiting") > 0);
    let is_leased = used("memory/waiting") > 0;
    let after = ask();
    stuck(&after);
    std::thread::sleep(Duration::from_secs(7));
    let replies = |mut stream: TcpStream| -> usize {
        let (mut size, mut count, mut sink) = ([0; 4], 0, vec![0; 1 << 20]);
        stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        while count < REPLIES && stream.read_exact(&mut size).is_ok() {
            let size = u32::from_be_bytes(size) as usize;
            if stream.read_exact(&mut sink[..size]).is_err() {
                break;
            }
            count += 1;
        }
        count
    };
    assert_eq!(replies(after), REPLIES, "metadata that are those of now may be read slowly");
    assert_eq!(replies(before) == REPLIES, is_leased, "old metadata may be read slowly only under a lease");
    delete(&mut server.client(), vec!["changes-all".to_string()]);
}

/// Runs all memory checks in sequence on one server, because allocations are counted for the whole process.
#[test]
fn unleased_memory_stays_within_the_fixed_terms_of_the_plan() {
    weir_testkit::count_own_allocations!();
    let runtime = Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(BLOCKING_THREADS)
        .enable_all()
        .build()
        .unwrap();
    let handle = runtime.handle().clone();
    let server = Running::start_on(runtime, PROPERTIES);
    // Send one request first, so that one-time allocations are made before the measurements.
    let mut first = TcpStream::connect(server.address()).unwrap();
    first.write_all(&bytes_of(&ApiVersionsRequest::default(), 0)).unwrap();
    first.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    first.read_exact(&mut [0]).unwrap();
    // Reading the end of a connection leases a window, which must not be part of the baseline.
    first.shutdown(Shutdown::Write).unwrap();
    first.read_to_end(&mut Vec::new()).unwrap();
    server.assert_at_rest();
    connections(&server);
    topics(&server, &handle);
    partitions(&server, &handle);
    offsets(&server);
    questions_without_a_reader(&server);
    metadata_that_change(&server);
    fetches(&server);
    produces(&server);
    large_lz4_blocks(&server);
    commands(&server);
    errors_that_repeat_a_name(&server);
    fetch_sessions(&server);
    groups(&server);
}
