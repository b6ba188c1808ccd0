//! Each row describes a dump that meets its conditions, and disappears if the same field holds something else.
//! `tests/doctor/rows.py` does the same with real dumps.

use super::causes::{MAIN, MIB, expect};
use super::graph::Jvm;

const UNKNOWN: &str = "The cause is not one that the doctor knows.";

/// What a field holds.
#[derive(Clone, Copy)]
enum Contents {
    /// So many instances of a class, which are mostly buffers.
    Many(usize, &'static str),
    /// So many instances of a class, each with a list of small objects.
    Trees(usize, &'static str),
    /// So many instances of a class, each with its own value of a field.
    Named(usize, &'static str, &'static str),
}
use Contents::{Many, Named, Trees};

impl Jvm {
    fn contents(&mut self, package: &str, contents: Contents, bytes: usize) -> u64 {
        let (Many(count, class) | Trees(count, class) | Named(count, class, _)) = contents;
        let entries: Vec<_> = (0..count)
            .map(|number| {
                let payload = match contents {
                    Trees(..) => {
                        let nodes: Vec<_> =
                            (0..bytes / count / 20).map(|_| self.object("app/Node", &[])).collect();
                        self.list(&nodes)
                    }
                    _ => self.bytes(bytes / count),
                };
                let name = self.writer.text(&format!("job-{number}"));
                let field = if let Named(.., field) = contents { field } else { "label" };
                self.object(&format!("{package}/{class}"), &[("payload", payload), (field, name)])
            })
            .collect();
        self.list(&entries)
    }
}

/// The dump of a failure in which `owners` objects have the field `holder`.
fn dump(is_broker: bool, holder: &str, owners: usize, contents: Contents) -> Vec<u8> {
    let (mut jvm, (class, field)) = (Jvm::with_heap(MIB / 4), holder.split_once('.').unwrap());
    let class = if class.contains('/') { class.to_owned() } else { format!("org/apache/kafka/{class}") };
    let owners: Vec<_> = (0..owners)
        .map(|_| {
            let value = jvm.contents(class.rsplit_once('/').unwrap().0, contents, MIB / 4 / owners);
            jvm.object(&class, &[(field, value)])
        })
        .collect();
    let owners = jvm.list(&owners);
    jvm.root("app/Main", "ALL", owners);
    if is_broker {
        jvm.broker(&[]);
    }
    jvm.failed(&[MAIN], 0)
}

#[track_caller]
fn check(is_broker: bool, holder: &str, story: &str, fitting: (usize, Contents), other: (usize, Contents)) {
    expect(&dump(is_broker, holder, fitting.0, fitting.1), &[story, &format!("!{UNKNOWN}")]);
    expect(&dump(is_broker, holder, other.0, other.1), &[&format!("!{story}"), UNKNOWN]);
}

#[test]
fn a_row_of_a_broker_needs_its_contents() {
    let (buffers, objects) = (Many(20, "Entry"), Trees(20, "Entry"));
    for (holder, story, fitting, other) in [
        (
            "ProducerStateManager.producers",
            "producer state",
            Many(200, "ProducerStateEntry"),
            Many(5, "ProducerStateEntry"),
        ),
        (
            "GroupMetadataManager.groupMetadataCache",
            "all groups",
            Named(200, "GroupMetadata", "groupId"),
            Named(3, "GroupMetadata", "groupId"),
        ),
        ("GroupMetadata.members", "every member", Many(200, "MemberMetadata"), Many(5, "MemberMetadata")),
        (
            "TransactionStateManager.transactionMetadataCache",
            "every transactional id",
            Named(200, "TransactionMetadata", "transactionalId"),
            Named(1, "TransactionMetadata", "transactionalId"),
        ),
        (
            "FetchSessionCacheShard.sessions",
            "Fetch sessions",
            Trees(20, "FetchSession"),
            Trees(1, "FetchSession"),
        ),
        ("RequestChannel.requestQueue", "Incoming requests", buffers, objects),
        ("DelayedRemoteFetch.results", "Every remote read", buffers, objects),
        (
            "Processor.inflightResponses",
            "Responses stay",
            Many(20, "FetchRequest"),
            Many(20, "MetadataRequest"),
        ),
        ("RemoteIndexCache.internalCache", "index cache", buffers, Many(1, "Entry")),
        ("RemoteLogMetadataCache.segments", "every remote segment", buffers, Many(1, "Entry")),
        ("CoordinatorRuntime$CoordinatorBatch.buffer", "keeps a buffer", buffers, objects),
        ("BatchMemoryPool.free", "each batch of metadata", buffers, objects),
        ("SkimpyOffsetMap.bytes", "dedupe buffer", buffers, objects),
    ] {
        check(true, holder, story, (1, fitting), (1, other));
    }
    for holder in ["DelayedProduce.status", "DelayedFetch.status"] {
        check(true, holder, "wait in the purgatory", (50, Many(1, "Entry")), (1, buffers));
    }
}

#[test]
fn a_row_of_a_client_needs_its_contents() {
    let (buffers, objects) = (Many(20, "Entry"), Trees(20, "Entry"));
    for (holder, story, fitting, other) in [
        ("FetchBuffer.completedFetches", "buffers a whole fetch", buffers, objects),
        (
            "RecordAccumulator.topicInfoMap",
            "unsent batches",
            Trees(20, "ProducerBatch"),
            Trees(20, "TopicInfo"),
        ),
        (
            "WorkerSinkTask.messageBatch",
            "converts all records",
            Trees(20, "SinkRecord"),
            Trees(1, "SinkRecord"),
        ),
        ("NamedCache.cache", "record cache", Many(20, "LRUNode"), Many(1, "LRUNode")),
        ("InMemoryKeyValueStore.map", "in-memory state store", Many(20, "Bytes"), Many(1, "Bytes")),
        (
            "InMemoryTimeOrderedKeyValueBuffer.sortedMap",
            "suppress()",
            Many(20, "BufferValue"),
            Many(1, "BufferValue"),
        ),
        ("RecordQueue.fifoQueue", "input records", Many(20, "ConsumerRecord"), Many(1, "ConsumerRecord")),
        (
            "RocksDBStore.openIterators",
            "every iterator",
            Many(20, "RocksDbIterator"),
            Many(1, "RocksDbIterator"),
        ),
        (
            "SubmittedRecords.records",
            "unacknowledged record",
            Many(200, "SubmittedRecord"),
            Many(200, "Partition"),
        ),
        ("org/postgresql/PgResultSet.rows", "whole result", Many(200, "Tuple"), Trees(200, "Statement")),
        (
            "io/debezium/connector/oracle/logminer/Cache.all",
            "open transaction",
            Many(200, "DmlEvent"),
            buffers,
        ),
        ("io/debezium/relational/history/Memory.all", "schema history", Many(200, "HistoryRecord"), buffers),
        (
            "io/debezium/base/ChangeEventQueue.queue",
            "queue of change events",
            Many(20, "DataChangeEvent"),
            Trees(1, "DataChangeEvent"),
        ),
        ("app/Indexer.pending", "a poll has", Many(20, "ConsumerRecord"), Many(1, "ConsumerRecord")),
        ("app/Writer.files", "until it flushes", Many(20, "SinkRecord"), Many(1, "SinkRecord")),
        (
            "java/util/concurrent/ThreadPoolExecutor.workQueue",
            "submitted to an executor",
            Many(20, "FutureTask"),
            Many(20, "ScheduledFutureTask"),
        ),
    ] {
        check(false, holder, story, (1, fitting), (1, other));
    }
}

#[test]
fn a_row_about_the_applications_code_does_not_describe_kafkas_own_field() {
    for (holder, entry) in
        [("ChangelogMetadata.bufferedRecords", "ConsumerRecord"), ("Reporter.failed", "SinkRecord")]
    {
        expect(&dump(false, holder, 1, Many(20, entry)), &[UNKNOWN, "!bound", "!flush"]);
    }
    expect(
        &dump(true, "GroupMetadata.members", 1, Many(200, "StreamsGroupMember")),
        &[UNKNOWN, "!group.max.size"],
    );
}

#[test]
fn the_path_decides_whose_buffers_and_connections_these_are() {
    for (is_broker, above, holder, story, fits) in [
        (false, "ConsumerNetworkClient.client", "NetworkReceive.buffer", "buffers a whole fetch", true),
        (false, "Sender.client", "NetworkReceive.buffer", "buffers a whole fetch", false),
        (false, "KafkaAdminClient.client", "NetworkReceive.buffer", "buffers a whole fetch", false),
        (true, "Processor.selector", "NetworkReceive.buffer", "Incoming requests", true),
        (true, "NetworkClient.selector", "NetworkReceive.buffer", "Incoming requests", false),
        (true, "Selector.channels", "KafkaChannel.transportLayer", "open connection", true),
        (true, "Selector.explicitlyMutedChannels", "KafkaChannel.transportLayer", "open connection", false),
    ] {
        let mut jvm = Jvm::with_heap(MIB / 4);
        let [above, holder] = [above, holder].map(|field| field.split_once('.').unwrap());
        let owners = jvm.many(250, |jvm, _, buffer| jvm.kafka(holder.0, &[(holder.1, buffer)]));
        jvm.keep(above.0, &[(above.1, owners)]);
        if is_broker {
            jvm.broker(&[]);
        }
        expect(&jvm.failed(&[MAIN], 0), &[&if fits { story.to_owned() } else { format!("!{story}") }]);
    }
}

#[test]
fn one_fetch_among_other_responses_does_not_explain_them() {
    for (fetches, phrase) in [(200, "Responses stay"), (1, UNKNOWN)] {
        let mut jvm = Jvm::with_heap(MIB / 4);
        let responses = jvm.many(250, |jvm, number, send| {
            let body = jvm.kafka(if number < fetches { "FetchRequest" } else { "MetadataRequest" }, &[]);
            let request = jvm.kafka("RequestChannel$Request", &[("body", body)]);
            jvm.kafka("SendResponse", &[("request", request), ("send", send)])
        });
        jvm.keep("Processor", &[("inflightResponses", responses)]);
        jvm.broker(&[]);
        expect(&jvm.failed(&[MAIN], 0), &[phrase]);
    }
}
