//! Tests that a fix goes where the client that holds the bytes reads it, bounds a whole pipeline, and calls a leak a leak.

use serde_json::Value as Json;
use weir_doctor::language::Language;

use super::causes::{MAIN, MIB, expect};
use super::graph::{Jvm, OBJECT, diagnose};
use super::writer::Value;

const MIRRORED: [(&str, &str); 2] = [("source.cluster.alias", "east"), ("target.cluster.alias", "west")];

impl Jvm {
    fn with_numbers(&mut self, class: &str, fields: &[(&str, usize)]) -> u64 {
        let class = format!("org/apache/kafka/{class}");
        self.writer.class(
            &class,
            OBJECT,
            &fields.iter().map(|(name, _)| (*name, 11)).collect::<Vec<_>>(),
            &[],
        );
        let (id, values) = (self.writer.new_id(), fields.iter().map(|(_, value)| Value::Long(*value as u64)));
        self.writer.instance(id, &class, &values.collect::<Vec<_>>())
    }

    /// A consumer whose fetches hold `bytes`.
    fn consumer(&mut self, id: &str, bytes: usize) -> u64 {
        let (id, fetches) = (self.writer.text(id), self.filled(bytes));
        let config = self.with_numbers("FetchConfig", &[("maxBytes", 50 * MIB), ("fetchSize", 8 * MIB)]);
        let buffer = self.kafka("FetchBuffer", &[("completedFetches", fetches)]);
        self.keep("SubscriptionState$TopicPartitionState", &[]);
        self.kafka("KafkaConsumer", &[("clientId", id), ("fetchBuffer", buffer), ("fetchConfig", config)])
    }

    /// A producer that holds `bytes`, of which `counted_bytes` count toward its `buffer.memory` of `total_bytes`.
    fn producer(&mut self, [bytes, counted_bytes, total_bytes]: [usize; 3]) -> u64 {
        let numbers =
            [("totalMemory", total_bytes), ("nonPooledAvailableMemory", total_bytes - counted_bytes)];
        let (pool, batches) = (self.with_numbers("BufferPool", &numbers), self.filled(bytes));
        let accumulator = self.kafka("RecordAccumulator", &[("incomplete", batches), ("free", pool)]);
        self.kafka("KafkaProducer", &[("accumulator", accumulator)])
    }

    /// A task of the connector "orders", whose settings are `config`, and that connector.
    fn task(&mut self, parts: [u64; 4], config: &[(&str, &str)]) {
        let (name, config) = self.task_alone("orders", parts, config);
        self.keep("WorkerConnector", &[("connName", name), ("config", config)]);
    }

    /// A task whose connector runs on another worker. Returns the connector's name and settings.
    fn task_alone(
        &mut self,
        name: &str,
        [consumer, producer, task, batch]: [u64; 4],
        config: &[(&str, &str)],
    ) -> (u64, u64) {
        let (name, config) = (self.writer.text(name), self.map(config));
        let id = self.kafka("TaskId", &[("connector", name)]);
        let fields = [
            ("id", id),
            ("consumer", consumer),
            ("producer", producer),
            ("task", task),
            ("toSend", batch),
            ("taskConfig", config),
        ];
        self.keep("WorkerTask", &fields);
        (name, config)
    }

    fn file(&mut self, class: &str, key: &str) {
        let originals = self.map(&[(key, "5"), ("ssl.key.password", "canary")]);
        self.keep(class, &[("originals", originals)]);
    }
}

fn first_fix(jvm: &mut Jvm) -> Json {
    let (diagnosis, _) = diagnose(&jvm.failed(&[MAIN], 0), "");
    assert!(!format!("{diagnosis:?}").contains("canary"));
    diagnosis.summary_json(Language::English)["fixes"][0].take()
}

fn keys(fix: &Json) -> Vec<&str> {
    fix["changes"].as_array().unwrap().iter().map(|change| change["setting"].as_str().unwrap()).collect()
}

#[test]
fn the_key_and_the_file_follow_the_creator_of_the_client() {
    for (creator, written, prefix, place) in [
        ("application", "", "", "the consumer \"billing\""),
        ("connector", "", "", "the consumer \"billing\""),
        ("worker", "consumer.override.max.poll.records", "consumer.", "the worker's properties file"),
        ("worker", "consumer.override.fetch.max.bytes", "consumer.override.", "the connector \"orders\""),
        ("other worker", "", "consumer.override.", "the connector \"orders\""),
        ("mirror in a worker", "", "source.consumer.", "the connector \"orders\""),
        ("mirror", "east.consumer.max.poll.records", "east.consumer.", "MirrorMaker's properties file"),
        (
            "mirror",
            "east->west.source.consumer.fetch.max.bytes",
            "east->west.source.consumer.",
            "MirrorMaker's",
        ),
        ("mainConsumer", "fetch.max.bytes", "consumer.", "the configuration of Kafka Streams"),
        (
            "restoreConsumer",
            "restore.consumer.fetch.max.bytes",
            "restore.consumer.",
            "the configuration of Kafka",
        ),
    ] {
        let mut jvm = Jvm::with_heap(4 * MIB);
        let (consumer, idle) = (jvm.consumer("billing", 4 * MIB), jvm.consumer("offsets", 0));
        jvm.keep("KafkaBasedLog", &[("consumer", idle)]);
        let config = [MIRRORED[0], MIRRORED[1], (written, "5"), ("connection.password", "canary")];
        match creator {
            "application" => jvm.root("app/Main", "CONSUMER", consumer),
            "worker" => jvm.task([consumer, 0, 0, 0], &config),
            "other worker" => _ = jvm.task_alone("orders", [consumer, 0, 0, 0], &config),
            "connector" | "mirror" | "mirror in a worker" => {
                let class = if creator == "connector" { "OwnTask" } else { "MirrorSourceTask" };
                let task = jvm.kafka(class, &[("consumer", consumer)]);
                jvm.task([0, 0, task, 0], &config);
                if creator == "mirror" {
                    jvm.file("MirrorMakerConfig", written);
                }
            }
            field => {
                jvm.keep("StreamThread", &[(field, consumer)]);
                jvm.file("StreamsConfig", written);
            }
        }
        let fix = first_fix(&mut jvm);
        assert_eq!(keys(&fix), [format!("{prefix}fetch.max.bytes")], "{creator}: {fix}");
        let action = format!("set {prefix}fetch.max.bytes=1048576 (now 52428800) in {place}");
        assert!(fix["action"].as_str().unwrap().starts_with(&action), "{creator}: {fix}");
    }
}

#[test]
fn fix_1_lowers_the_producer_too_unless_its_bound_is_small() {
    for (total_bytes, counted_bytes, is_lowered, is_predicted) in
        [(32 * MIB, MIB / 4, true, true), (MIB / 2, MIB / 4, false, true), (32 * MIB, 0, true, false)]
    {
        let mut jvm = Jvm::with_heap(8 * MIB);
        let (consumer, producer) =
            (jvm.consumer("a", 7 * MIB), jvm.producer([counted_bytes, counted_bytes, total_bytes]));
        let task = jvm.kafka("MirrorSourceTask", &[("consumer", consumer)]);
        jvm.task([0, producer, task, 0], &MIRRORED);
        jvm.file("MirrorMakerConfig", "clusters");
        let fix = first_fix(&mut jvm);
        let expected = ["east.consumer.fetch.max.bytes", "west.producer.buffer.memory"];
        assert_eq!(keys(&fix), expected[..1 + usize::from(is_lowered)], "{fix}");
        assert_eq!(fix["predicted"].is_object(), is_predicted, "{fix}");
    }
}

#[test]
fn another_large_holder_prevents_a_prediction_and_the_agent_is_a_later_fix() {
    for (other_bytes, is_predicted) in [(0, true), (MIB, false)] {
        let mut jvm = Jvm::with_heap(8 * MIB);
        let (consumer, other) = (jvm.consumer("a", 7 * MIB), jvm.filled(other_bytes));
        jvm.root("app/Main", "CONSUMER", consumer);
        jvm.root("app/Carts", "OPEN", other);
        let fixes = diagnose(&jvm.failed(&[MAIN], 0), "").0.summary_json(Language::English)["fixes"].take();
        assert_eq!(fixes[0]["predicted"].is_object(), is_predicted, "{fixes}");
        assert!(fixes[2]["action"].as_str().unwrap().ends_with("weir-agent.jar=memory=auto"), "{fixes}");
    }
}

#[test]
fn a_prediction_needs_a_fix_that_names_every_client_even_if_it_is_idle() {
    for (connectors, is_predicted) in [(3, true), (4, false)] {
        let mut jvm = Jvm::with_heap(8 * MIB);
        for index in 0..connectors {
            let consumer = jvm.consumer("a", if index == 0 { 7 * MIB } else { 0 });
            jvm.task_alone(&format!("sink{index}"), [consumer, 0, 0, 0], &[]);
        }
        let fix = first_fix(&mut jvm);
        assert_eq!(keys(&fix), ["consumer.override.fetch.max.bytes"; 3], "{fix}");
        assert_eq!(fix["predicted"].is_object(), is_predicted, "{fix}");
        assert_eq!(fix["action"].as_str().unwrap().contains("likewise in 1 more"), !is_predicted, "{fix}");
    }
}

#[test]
fn a_batch_of_connect_belongs_to_the_code_that_fills_it() {
    for (filler, fix) in [
        (
            "io/debezium/connector/base/ChangeEventQueue",
            "fix set max.queue.size.in.bytes=1048576 and max.batch.size=1",
        ),
        ("app/Cursor", "so that Reader returns at most 1"),
    ] {
        let mut jvm = Jvm::with_heap(4 * MIB);
        let batch = jvm.many(3_500, |jvm, _, value| jvm.kafka("source/SourceRecord", &[("value", value)]));
        let (source, producer) = (jvm.object(filler, &[]), jvm.producer([MIB / 4, MIB / 8, 32 * MIB]));
        let task = jvm.object("app/Reader", &[("source", source)]);
        jvm.task([0, producer, task, batch], &[]);
        expect(&jvm.failed(&[MAIN], 0), &[fix, "and set producer.buffer.memory=524288", "!-Xmx"]);
    }
}

#[test]
fn a_batch_that_a_task_has_just_taken_from_debeziums_queue_gets_the_fix_of_that_queue() {
    let (record, event) =
        ("org/apache/kafka/connect/source/SourceRecord", "io/debezium/pipeline/DataChangeEvent");
    let frames =
        [("app/Reader", "poll"), ("org/apache/kafka/connect/runtime/AbstractWorkerSourceTask", "poll")];
    for (task, entry, fix) in [
        ("app/Reader", record, "fix set max.queue.size.in.bytes="),
        ("app/Reader", event, "fix set max.queue.size.in.bytes="),
        // The queue belongs to another connector of the worker.
        ("app/Other", record, "fix lower the connector's batch size"),
    ] {
        let mut jvm = Jvm::with_heap(4 * MIB);
        let batch = jvm.many(3_500, |jvm, _, value| jvm.object(entry, &[("value", value)]));
        let queue = jvm.object("io/debezium/connector/base/ChangeEventQueue", &[]);
        let task = jvm.object(task, &[("source", queue)]);
        jvm.task([0, 0, task, 0], &[]);
        expect(&jvm.failed(&frames, batch), &[fix]);
    }
}

#[test]
fn a_task_of_debezium_that_has_not_started_does_not_hide_the_queue_of_another() {
    let (base, postgres) = ("io/debezium/connector/common/BaseSourceTask", "app/PostgresTask");
    let frames = [(base, "poll"), ("org/apache/kafka/connect/runtime/AbstractWorkerSourceTask", "poll")];
    let mut jvm = Jvm::with_heap(4 * MIB);
    jvm.writer.class(base, OBJECT, &[], &[]);
    jvm.writer.class(postgres, base, &[("queue", 2)], &[]);
    let batch = jvm
        .many(3_500, |jvm, _, value| jvm.object("io/debezium/pipeline/DataChangeEvent", &[("value", value)]));
    let queue = jvm.object("io/debezium/connector/base/ChangeEventQueue", &[]);
    for (owner, queue) in [("app/First", 0), ("app/Second", queue), ("app/Third", 0)] {
        let task = jvm.writer.new_id();
        jvm.writer.instance(task, postgres, &[Value::Ref(queue)]);
        jvm.root(owner, "task", task);
    }
    expect(&jvm.failed(&frames, batch), &["fix set max.queue.size.in.bytes="]);
}

#[test]
fn a_setting_that_does_not_count_split_batches_is_not_offered() {
    for (is_split, phrases) in
        [(1, ["fix set batch.size=16384", "!buffer.memory="]), (0, ["fix set buffer.memory=", "!split"])]
    {
        let mut jvm = Jvm::with_heap(4 * MIB);
        let (producer, batch) = (
            jvm.producer([4 * MIB, MIB / 2, 32 * MIB]),
            jvm.with_numbers("ProducerBatch", &[("isSplitBatch", is_split)]),
        );
        jvm.keep("Application", &[("producer", producer), ("batch", batch)]);
        expect(&jvm.failed(&[MAIN], 0), &phrases);
    }
}

#[test]
fn clients_are_a_leak_by_their_share_of_the_heap() {
    for (catalog_bytes, phrases) in
        [(0, ["in 30 clients", "fix reuse one client"]), (3 * MIB, ["fix bound Shop.catalog", "!leak"])]
    {
        let mut jvm = Jvm::with_heap(catalog_bytes + MIB);
        let clients = jvm.many(30, |jvm, _, _| {
            let (selector, metrics) = (jvm.selector(false), jvm.filled(30_000));
            let metrics = jvm.kafka("common/metrics/Metrics", &[("metrics", metrics)]);
            jvm.kafka("KafkaAdminClient", &[("selector", selector), ("metrics", metrics)])
        });
        let catalog = jvm.filled(catalog_bytes);
        jvm.root("app/Dashboard", "CLIENTS", clients);
        jvm.root("app/Shop", "catalog", catalog);
        expect(&jvm.failed(&[MAIN], 0), &phrases);
    }
}

#[test]
fn a_collection_in_kafka_that_outgrows_its_owners_may_be_a_leak() {
    for (partitions, phrases) in [
        (2, ["fix upgrade Kafka 4.1.0", "either Kafka leaks them or the load"]),
        (200, ["fix reduce the load", "!leaks them"]),
    ] {
        let mut jvm = Jvm::with_heap(2 * MIB);
        let names = jvm.many(1_900, |jvm, _, text| jvm.kafka("Name", &[("text", text)]));
        jvm.keep("StoreMetrics", &[("names", names)]);
        (0..partitions).for_each(|_| jvm.keep("TopicPartition", &[]));
        jvm.release("4.1.0");
        expect(&jvm.failed(&[MAIN], 0), &phrases);
    }
}
