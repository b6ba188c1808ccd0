//! Tests the facts that are measured for every holder, and the causes that follow from them.

use serde_json::json;

use super::causes::{MAIN, MIB, expect};
use super::graph::{Jvm, diagnose};

const UNKNOWN: &str = "The cause is not one that the doctor knows.";

/// A coordinator whose groups have these numbers of members.
fn groups(sizes: &[usize], member: &str, max_size: &str) -> Vec<u8> {
    let mut jvm = Jvm::with_heap(MIB);
    let groups = sizes.iter().enumerate().map(|(number, size)| {
        let (id, members) = (
            jvm.writer.text(&format!("g{number}")),
            jvm.many(*size, |jvm, _, data| jvm.kafka(member, &[("data", data)])),
        );
        jvm.kafka("GroupMetadata", &[("groupId", id), ("members", members)])
    });
    let groups: Vec<_> = groups.collect();
    let groups = jvm.list(&groups);
    jvm.keep("GroupMetadataManager", &[("groups", groups)]);
    jvm.broker(&[("group.max.size", max_size)]);
    jvm.failed(&[MAIN], 0)
}

#[test]
fn the_descent_ends_at_what_multiplies() {
    let (classic, unlimited) = ("MemberMetadata", "2147483647");
    let among_small = [&[800][..], &[1; 200]].concat();
    for sizes in [&[1_000][..], &among_small] {
        let phrases = ["group id \"g0\" has most of the bytes", "fix set group.max.size=", "!unused groups"];
        expect(&groups(sizes, classic, unlimited), &phrases);
    }
    expect(
        &groups(&[250; 4], classic, unlimited),
        &["about 250 × MemberMetadata", "fix set group.max.size=253"],
    );
    expect(
        &groups(&[1; 1_000], classic, unlimited),
        &["fix give each application a stable group.id", "!every member"],
    );
    expect(
        &groups(&[20; 110], classic, unlimited),
        &[UNKNOWN, "about 20 × MemberMetadata", "!unused groups"],
    );
    expect(&groups(&[1_000], "ConsumerGroupMember", unlimited), &["fix set group.consumer.max.size="]);
    expect(&groups(&[1_000], classic, "1000"), &["group.max.size is already 1000", "fix find the clients"]);
}

#[test]
fn a_chain_of_single_entries_ends_at_the_limit_of_levels() {
    for (depth, is_found) in [(11, true), (12, false)] {
        let mut jvm = Jvm::with_heap(MIB);
        let rows = jvm.entries("Row", MIB);
        let top =
            (0..depth).fold(rows, |inner, level| jvm.kafka(&format!("Layer{level}"), &[("inner", inner)]));
        jvm.keep("RemoteIndexCache", &[("internalCache", top)]);
        let (_, heap) = diagnose(&jvm.failed(&[MAIN], 0), "");
        assert_eq!(heap["holders"][0]["facts"]["multiplies"][0]["objects"] == 100, is_found, "{heap:#}");
    }
}

/// A process with 30 producers. `keeper` is a static field with a list of them or of their `wrapper`.
fn producers(is_closed: bool, keeper: Option<&str>, wrapper: Option<&str>) -> Jvm {
    let mut jvm = Jvm::with_heap(MIB);
    let all = jvm.many(30, |jvm, number, _| {
        let (selector, buffer) = (jvm.selector(is_closed), jvm.bytes(MIB / 30));
        let sender =
            jvm.kafka("clients/producer/internals/Sender", &[("selector", selector), ("buffer", buffer)]);
        if !is_closed {
            let thread = jvm.object("java/lang/Thread", &[("target", sender)]);
            jvm.writer.stack(thread, 2 + number as u32, &[MAIN]);
        }
        let producer = jvm.kafka("clients/producer/KafkaProducer", &[("sender", sender)]);
        wrapper.map_or(producer, |class| jvm.object(class, &[("delegate", producer)]))
    });
    keeper.into_iter().for_each(|class| jvm.root(class, "CLIENTS", all));
    jvm
}

#[test]
fn clients_are_open_or_closed_and_have_a_keeper() {
    let (factory, wrapper) =
        ("org/springframework/kafka/Factory", Some("org/springframework/kafka/CloseSafeProducer"));
    for (is_closed, keeper, wrapper, phrases) in [
        (
            true,
            Some("app/Pool"),
            None,
            [
                "0 open and 30 closed clients; Pool.CLIENTS keeps",
                "fix reuse one client instead",
                "!close every",
            ],
        ),
        (
            false,
            Some("app/Pool"),
            None,
            ["30 open and 0 closed clients; Pool.CLIENTS keeps", "close every", "!Spring"],
        ),
        (false, Some("app/Pool"), wrapper, ["Pool.CLIENTS keeps", "close every", "!upgrade"]),
        (
            false,
            Some(factory),
            wrapper,
            ["Spring Kafka keeps them in Factory.CLIENTS", "fix upgrade Spring Kafka,", "!close every"],
        ),
        (
            false,
            None,
            wrapper,
            ["Spring Kafka may have created them", "fix upgrade Spring Kafka if", "!close every"],
        ),
        (false, None, None, ["30 open and 0 closed clients.", "close every", "!keeps them"]),
    ] {
        expect(&producers(is_closed, keeper, wrapper).failed(&[MAIN], 0), &phrases);
    }
}

#[test]
fn leaked_clients_do_not_explain_the_buffer_of_one() {
    let mut jvm = Jvm::with_heap(MIB);
    let (batches, selectors) =
        (jvm.entries("ProducerBatch", MIB), jvm.many(30, |jvm, _, _| jvm.selector(true)));
    jvm.keep("clients/producer/internals/RecordAccumulator", &[("incomplete", batches)]);
    jvm.root("app/Exporter", "ALL", selectors);
    expect(&jvm.failed(&[MAIN], 0), &["fix set buffer.memory=", "!closed"]);
}

/// The dump of a failure in `frames`. The frame at `depth` has a tree, and the last one a record if `has_record`.
fn operation(frames: &[(&str, &str)], depth: u32, has_record: bool) -> Jvm {
    let mut jvm = Jvm::with_heap(MIB);
    let (children, topic) = (jvm.filled(MIB), jvm.writer.text("orders"));
    let (tree, record) = (
        jvm.object("json/Node", &[("children", children)]),
        jvm.kafka("ConsumerRecord", &[("topic", topic)]),
    );
    jvm.writer.java_frame(tree, 1, 1 + depth);
    if has_record {
        jvm.writer.java_frame(record, 1, frames.len() as u32);
    }
    jvm
}

#[test]
fn what_only_the_failed_thread_holds_ends_with_its_operation() {
    let parse = ("json/Parser", "parse");
    let converter = ("org/apache/kafka/connect/json/JsonConverter", "toConnectData");
    let (put, deliver) =
        (("app/Writer", "put"), ("org/apache/kafka/connect/runtime/WorkerSinkTask", "deliverMessages"));
    let handler = ("kafka/server/KafkaApis", "handleMetadataRequest");
    for (frames, depth, has_record, phrases) in [
        (
            [parse, converter, MAIN],
            0,
            true,
            ["One record", "in JsonConverter.toConnectData, for the topic \"orders\"", "!bound"],
        ),
        (
            [parse, ("app/Main", "handle"), MAIN],
            0,
            true,
            ["One record", "through Main.handle, raise -Xmx (try -Xmx4m)", "!bound"],
        ),
        ([parse, put, deliver], 1, false, ["One call", "so that Writer.put handles less", "!bound"]),
        ([parse, handler, MAIN], 0, false, ["One request", "in KafkaApis.handleMetadataRequest", "!bound"]),
        // The variables of `main` outlast each of its operations.
        (
            [parse, converter, MAIN],
            2,
            true,
            [UNKNOWN, "Only the failed thread holds it, in Main.main", "fix bound Node.children"],
        ),
        (
            [parse, ("app/Main", "load"), MAIN],
            1,
            false,
            [UNKNOWN, "if one call of Main.load builds it", "!One record"],
        ),
    ] {
        expect(&operation(&frames, depth, has_record).failed(&frames, 0), &phrases);
    }
}

#[test]
fn a_field_or_another_thread_makes_a_holder_last() {
    let frames = [("json/Parser", "parse"), ("app/JsonConverter", "toConnectData"), MAIN];
    for keeper in ["nothing", "field", "thread"] {
        let mut jvm = Jvm::with_heap(MIB);
        let children = jvm.filled(MIB);
        let (tree, thread) = (
            jvm.object("json/Node", &[("children", children)]),
            jvm.object("java/lang/Thread", &[("name", 0)]),
        );
        match keeper {
            "field" => jvm.root("app/Cache", "LAST", tree),
            "thread" => {
                jvm.writer.stack(thread, 2, &frames);
                jvm.writer.java_frame(tree, 2, 0);
            }
            _ => {}
        }
        let (_, heap) = diagnose(&jvm.failed(&frames, tree), "");
        let expected = (keeper == "nothing")
            .then(|| json!({"method": "app.JsonConverter.toConnectData", "input": "record"}));
        assert_eq!(heap["holders"][0]["facts"]["failed_stack"], json!(expected), "{keeper}");
    }
}

#[test]
fn an_operation_explains_its_bytes_whichever_thread_fails() {
    let frames = [("json/Parser", "parse"), ("app/JsonConverter", "toConnectData"), MAIN];
    for (others, is_failed_one, cause, phrase) in [
        (
            1,
            false,
            "One record",
            "Only local variables hold it, in JsonConverter.toConnectData, which ran in the thread \"task-thread-…\".",
        ),
        (3, true, "Several threads", "which ran in 4 threads at once"),
    ] {
        let mut jvm = Jvm::with_heap(MIB);
        let parts = others + usize::from(is_failed_one);
        let tree = |jvm: &mut Jvm, extra_bytes| {
            let children = jvm.filled(MIB / parts + extra_bytes);
            jvm.object("json/Node", &[("children", children)])
        };
        for number in 0..others as u32 {
            let (name, tree) = (jvm.writer.text(&format!("task-thread-canary-{number}")), tree(&mut jvm, 0));
            let thread = jvm.object("java/lang/Thread", &[("name", name)]);
            jvm.writer.stack(thread, 2 + number, &frames);
            jvm.writer.java_frame(tree, 2 + number, 0);
        }
        let own = if is_failed_one { tree(&mut jvm, 10_000) } else { 0 };
        let dump = jvm.failed(if is_failed_one { &frames } else { &[MAIN] }, own);
        expect(&dump, &[cause, phrase, "!Only the failed thread", "!bound"]);
    }
}

#[test]
fn a_collection_in_an_outer_frame_outlasts_the_operation_that_fills_it() {
    let frames = [("app/Index", "add"), ("app/JsonConverter", "toConnectData"), MAIN];
    let mut jvm = Jvm::with_heap(MIB);
    let all = jvm.filled(MIB);
    let list = jvm.object("java/util/LinkedList", &[("first", all)]);
    let index = jvm.object("app/Index", &[("all", list)]);
    jvm.writer.java_frame(list, 1, 3);
    expect(&jvm.failed(&frames, index), &[UNKNOWN, "!One record"]);
}

#[test]
fn metrics_are_explained_by_whose_they_are() {
    for (is_broker, group, tag, open, phrases) in [
        (true, "Produce", "client-id", 0, ["A broker with quotas", "client id \"job-*\""]),
        (true, "admin-client-metrics", "client-id", 200, ["!quotas", "close every"]),
        (true, "FetcherStats", "client-id", 0, [UNKNOWN, "!closed"]),
        (false, "producer-metrics", "client-id", 0, ["0 open and 200 closed", "!close every"]),
        (false, "producer-topic-metrics", "topic", 0, ["each topic that it uses", "topic \"job-*\""]),
        (
            false,
            "stream-task-metrics",
            "task-id",
            0,
            [UNKNOWN, "task \"job-*\". The largest group of these metrics is \"stream-task-metrics\""],
        ),
    ] {
        let mut jvm = Jvm::with_heap(MIB / 4);
        let names = jvm.many(200, |jvm, number, description| {
            let (group, tags) = (jvm.writer.text(group), jvm.map(&[(tag, &format!("job-{number}"))]));
            jvm.kafka("MetricName", &[("group", group), ("tags", tags), ("description", description)])
        });
        let selectors = jvm.many(open, |jvm, _, _| jvm.selector(false));
        jvm.root("app/Main", "SELECTORS", selectors);
        jvm.keep("common/metrics/Metrics", &[("metrics", names)]);
        if is_broker {
            jvm.broker(&[]);
        }
        expect(&jvm.failed(&[MAIN], 0), &phrases);
    }
}

#[test]
fn the_metrics_of_a_brokers_own_registry_have_their_tags_in_a_name() {
    let mut jvm = Jvm::with_heap(MIB / 4);
    let names = jvm.many(200, |jvm, number, scope| {
        let kind = jvm.writer.text("FetcherLagMetrics");
        let bean =
            jvm.writer.text(&format!("kafka.server:type=FetcherLagMetrics,clientId=a,topic=job-{number}"));
        jvm.object(
            "com/yammer/metrics/core/MetricName",
            &[("type", kind), ("mBeanName", bean), ("scope", scope)],
        )
    });
    jvm.root("com/yammer/metrics/core/MetricsRegistry", "metrics", names);
    expect(&jvm.failed(&[MAIN], 0), &["topic \"job-*\"", "\"FetcherLagMetrics\""]);
}
