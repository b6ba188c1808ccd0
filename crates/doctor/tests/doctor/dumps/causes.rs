//! Tests that the cause of a heap failure explains it, and that its fix fits the dump. `WEIR_SEED` replays a run.

use weir_doctor::compare::Growth;
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::Scope;
use weir_doctor::language::Language;
use weir_doctor::model::Facts;
use weir_doctor::terminal::Layout;

use super::graph::{Jvm, OBJECT, VICTIM, diagnose, read, why_and_fix};
use super::writer::{Value, gzip};

pub(super) const MIB: usize = 1 << 20;
const TLS_ALERT: u32 = 0x1503_0300;
const RECEIVE: (&str, &str) = ("org/apache/kafka/NetworkReceive", "readFrom");
const POLL: (&str, &str) = ("org/apache/kafka/clients/NetworkClient", "poll");
pub(super) const MAIN: (&str, &str) = ("app/Main", "main");

impl Jvm {
    /// A JVM whose dump shows the size of its heap.
    pub(super) fn with_heap(bytes: usize) -> Self {
        let mut jvm = Self::new(8);
        jvm.writer.class("java/lang/Integer", OBJECT, &[("value", 10)], &[]);
        let saved = jvm.map(&[("java.home", "/jdk")]);
        let statics = [("savedProps", Value::Ref(saved)), ("directMemory", Value::Long(bytes as u64))];
        jvm.writer.class("jdk/internal/misc/VM", OBJECT, &[], &statics);
        jvm
    }

    pub(super) fn kafka(&mut self, class: &str, fields: &[(&str, u64)]) -> u64 {
        self.object(&format!("org/apache/kafka/{class}"), fields)
    }

    pub(super) fn keep(&mut self, class: &str, fields: &[(&str, u64)]) {
        let object = self.kafka(class, fields);
        self.root(&format!("app/Root{object}"), "KEPT", object);
    }

    pub(super) fn with_number(&mut self, class: &str, field: &str, number: u32) -> u64 {
        self.writer.class(class, OBJECT, &[("other", 2), (field, 10)], &[]);
        let id = self.writer.new_id();
        self.writer.instance(id, class, &[Value::Ref(0), Value::Int(number)])
    }

    pub(super) fn map(&mut self, entries: &[(&str, &str)]) -> u64 {
        let mut nodes = Vec::new();
        for (key, value) in entries {
            let (key, id) = (self.writer.text(key), self.writer.new_id());
            let value = match value.parse() {
                Ok(number) => self.writer.instance(id, "java/lang/Integer", &[Value::Int(number)]),
                Err(_) => self.writer.text(value),
            };
            nodes.push(self.object("java/util/HashMap$Node", &[("key", key), ("value", value)]));
        }
        self.list(&nodes)
    }

    /// Makes this a broker whose `settings` were updated dynamically.
    pub(super) fn broker(&mut self, settings: &[(&str, &str)]) {
        let maps = [self.map(settings), self.map(&[("num.network.threads", "1")])];
        let config = maps.into_iter().fold(0, |current, values| {
            self.object("kafka/server/KafkaConfig", &[("values", values), ("currentConfig", current)])
        });
        self.keep("SocketServer", &[("config", config)]);
    }

    pub(super) fn release(&mut self, version: &str) {
        let version = self.writer.text(version);
        self.root("org/apache/kafka/AppInfoParser", "VERSION", version);
    }

    /// An array of zeros at the address `id`.
    pub(super) fn large_at(&mut self, id: u64, bytes: usize) -> u64 {
        let count = (bytes as u32).to_be_bytes().to_vec();
        self.writer
            .objects
            .push([vec![0x23], self.writer.id(id), vec![0; 4], count, vec![8], vec![0; bytes]].concat());
        id
    }

    /// A list of 100 arrays with `bytes` in all.
    pub(super) fn filled(&mut self, bytes: usize) -> u64 {
        let arrays = [(); 100].map(|()| {
            let id = self.writer.new_id();
            self.large_at(id, bytes / 100)
        });
        self.list(&arrays)
    }

    /// A list of 100 instances of a class of Kafka, with `bytes` in all.
    pub(super) fn entries(&mut self, class: &str, bytes: usize) -> u64 {
        let entries = [(); 100].map(|()| {
            let id = self.writer.new_id();
            let payload = self.large_at(id, bytes / 100);
            self.kafka(class, &[("payload", payload)])
        });
        self.list(&entries)
    }

    /// The `Selector` of a client.
    pub(super) fn selector(&mut self, is_closed: bool) -> u64 {
        let inner = self.with_number("sun/nio/ch/EPollSelectorImpl", "closed", is_closed.into());
        self.kafka("common/network/Selector", &[("nioSelector", inner)])
    }

    /// The dump of a failure in `frames`, of which the first has the variable `local`.
    pub(super) fn failed(&mut self, frames: &[(&str, &str)], local: u64) -> Vec<u8> {
        let name = self.writer.text("Thread-1 for canary");
        let thread = self.object("java/lang/Thread", &[("name", name)]);
        self.writer.stack(thread, 1, &[&[("java/lang/OutOfMemoryError", "<init>")], frames].concat());
        self.writer.java_frame(local, 1, 1);
        self.dump()
    }
}

/// Checks phrases of the headline, of fix 1 and of the evidence, with and without a misleading log. A phrase after `!` must be
/// absent from the first two.
#[track_caller]
pub(super) fn expect(dump: &[u8], phrases: &[&str]) {
    for log in ["", VICTIM] {
        let (diagnosis, heap) = diagnose(dump, log);
        let (why, fix) = why_and_fix(&diagnosis);
        let text = format!("{} why {why} fix {fix}", diagnosis.headline.what);
        let evidence = diagnosis.findings[0].evidence.iter().map(|proof| proof.says.en.as_str());
        let all = format!("{text} evidence {}", evidence.collect::<Vec<_>>().join("; "));
        for phrase in phrases {
            let is_right =
                phrase.strip_prefix('!').map_or(all.contains(phrase), |absent| !text.contains(absent));
            assert!(is_right, "{phrase}: {all}");
        }
        assert!(!format!("{diagnosis:?}{heap}").contains("canary"), "{diagnosis:?}");
    }
}

fn shop(catalog_mib: usize) -> (Jvm, u64) {
    let mut jvm = Jvm::with_heap(12 * MIB);
    let catalog = jvm.filled(catalog_mib * MIB);
    jvm.root("app/Shop", "catalog", catalog);
    (jvm, catalog)
}

#[test]
fn the_requested_size_decides_between_the_allocation_and_the_holder() {
    for (catalog_mib, size, phrases) in [
        (4, TLS_ALERT, ["336.19 MiB failed", "a TLS alert", "fix make the client's security.protocol"]),
        (11, TLS_ALERT, ["!Shop.catalog", "a TLS alert", "fix make the client's security.protocol"]),
        (4, u32::from_be_bytes(*b"HTTP"), ["!Shop.catalog", "an HTTP response", "fix correct the port"]),
        (
            4,
            u32::from_be_bytes(*b"AMQP"),
            ["!Shop.catalog", "0x414d5150 is probably", "fix correct the port"],
        ),
        (4, 50 << 20, ["too large", "only a candidate: Shop.catalog", "fix set fetch.max.bytes=1048576"]),
        (11, 1 << 20, ["!too large", "of 12.00 MiB were free", "fix bound Shop.catalog"]),
    ] {
        let (mut jvm, _) = shop(catalog_mib);
        let receive = jvm.with_number(RECEIVE.0, "requestedBufferSize", size);
        expect(&jvm.failed(&[RECEIVE, POLL], receive), &phrases);
    }
}

#[test]
fn with_much_free_heap_a_holder_is_the_cause_only_if_it_was_being_enlarged() {
    let (mut jvm, catalog) = shop(4);
    expect(&jvm.failed(&[MAIN], catalog), &["only a candidate", "fix check the size that Main.main"]);
    let (mut jvm, catalog) = shop(4);
    expect(&jvm.failed(&[("java/util/ArrayList", "grow"), MAIN], catalog), &["fix bound Shop.catalog"]);
    let mut jvm = Jvm::with_heap(12 * MIB);
    let buffer = jvm.large_at(1 << 30, 4 * MIB);
    expect(
        &jvm.failed(&[("java/util/Arrays", "copyOf"), MAIN], buffer),
        &["fix bound local variable in Main.main"],
    );
}

#[test]
fn a_holder_in_a_heap_with_some_space_gets_a_caveat() {
    let mut jvm = Jvm::with_heap(32 * MIB);
    let catalog = jvm.filled(25 * MIB);
    jvm.root("app/Shop", "catalog", catalog);
    expect(&jvm.failed(&[MAIN], 0), &["Another candidate is one large allocation in Main.main"]);
}

#[test]
fn a_leak_beside_a_larger_catalog_is_in_the_first_fix() {
    let (mut jvm, _) = shop(7);
    let carts = jvm.filled(4 * MIB);
    jvm.root("app/Carts", "open", carts);
    expect(&jvm.failed(&[MAIN], 0), &["only a candidate", "if Shop.catalog does not grow, bound Carts.open"]);
    expect(&shop(11).0.failed(&[MAIN], 0), &["fix bound Shop.catalog", "!candidate", "!does not grow"]);
}

#[test]
fn in_a_heap_of_unknown_size_the_allocation_is_in_the_first_fix() {
    let mut jvm = Jvm::new(8);
    let catalog = jvm.filled(4 * MIB);
    jvm.root("app/Shop", "catalog", catalog);
    expect(&jvm.failed(&[MAIN], 0), &["Another candidate", "does not grow, check the size that Main.main"]);
}

#[test]
fn what_is_allocated_at_startup_is_the_cause_only_if_nothing_else_is() {
    for (heap_mib, leak, frame, fix) in [
        (12, 0, ("org/apache/kafka/StripedReplicaPlacer", "place"), "fix correct the number of partitions"),
        (5, MIB, MAIN, "fix make the clients reuse producers"),
        (4, 0, MAIN, "fix set log.cleaner.dedupe.buffer.size="),
    ] {
        let mut jvm = Jvm::with_heap(heap_mib * MIB);
        let (buffer, producers) = (jvm.filled(4 * MIB), jvm.entries("ProducerStateEntry", leak));
        jvm.keep("SkimpyOffsetMap", &[("bytes", buffer)]);
        jvm.keep("ProducerStateManager", &[("producers", producers)]);
        expect(&jvm.failed(&[frame], 0), &[fix]);
    }
    let mut jvm = Jvm::new(8);
    let modules = jvm.filled(10_000);
    jvm.root("java/lang/System", "bootLayer", modules);
    expect(
        &jvm.failed(&[MAIN], 0),
        &["!bound", "lacks the heap's size", "fix check the size that Main.main"],
    );
}

#[test]
fn the_fetches_of_all_consumers_from_all_brokers_fit_in_the_heap() {
    let mut random = weir_testkit::rng();
    for _ in 0..5 {
        let (consumers, brokers, now) =
            (random.usize(2..12), random.usize(1..6), random.u32(1 << 20..1 << 30));
        let mut jvm = Jvm::with_heap(4 * MIB);
        let (fetches, config) =
            (jvm.filled(4 * MIB), jvm.with_number("org/apache/kafka/FetchConfig", "maxBytes", now));
        let nodes = jvm.many(brokers, |jvm, _, _| jvm.kafka("Node", &[]));
        jvm.keep("Cluster", &[("nodes", nodes)]);
        jvm.keep("FetchBuffer", &[("completedFetches", fetches)]);
        (0..consumers).for_each(|_| jvm.keep("KafkaConsumer", &[("config", config)]));
        let (diagnosis, _) = diagnose(&jvm.failed(&[MAIN], 0), "");
        let (why, fix) = why_and_fix(&diagnosis);
        let size: usize = fix.split(['=', ' ']).nth(2).unwrap().parse().unwrap();
        assert!((MIB / 2..=MIB).contains(&(size * consumers * brokers)), "{fix}");
        assert!(
            why.contains(&format!("{consumers} consumers")) && fix.contains(&format!("(now {now})")),
            "{why} {fix}"
        );
    }
}

#[test]
fn a_fetch_setting_is_not_proposed_for_what_it_does_not_limit() {
    let (mut jvm, _) = shop(1);
    let config = jvm.with_number("org/apache/kafka/FetchConfig", "maxBytes", 8 << 20);
    jvm.keep("KafkaConsumer", &[("config", config)]);
    let receive = jvm.with_number(RECEIVE.0, "requestedBufferSize", 20 << 20);
    expect(
        &jvm.failed(&[RECEIVE, POLL], receive),
        &["a single batch", "fix make the producers send smaller"],
    );

    let mut jvm = Jvm::with_heap(4 * MIB);
    let config = jvm.with_number("org/apache/kafka/FetchConfig", "maxPollRecords", 5_000);
    (0..2).for_each(|_| jvm.keep("KafkaConsumer", &[("config", config)]));
    let records = jvm.many(4_000, |jvm, _, value| jvm.kafka("ConsumerRecord", &[("value", value)]));
    let frame = ("org/apache/kafka/clients/consumer/internals/CompletedFetch", "fetchRecords");
    expect(&jvm.failed(&[frame], records), &["fix set max.poll.records=506 (now 5000)"]);
}

#[test]
fn hundreds_of_consumers_in_use_are_not_called_a_leak() {
    for (in_use, fix) in [(200, "If their number keeps growing"), (0, "fix reuse one client")] {
        let mut jvm = Jvm::with_heap(MIB);
        for _ in 0..200 {
            let (fetches, selector) = (jvm.bytes(MIB / 200), jvm.selector(false));
            jvm.keep(
                "clients/consumer/internals/FetchBuffer",
                &[("completedFetches", fetches), ("selector", selector)],
            );
        }
        (0..in_use).for_each(|_| jvm.keep("KafkaConsumer", &[]));
        expect(&jvm.failed(&[MAIN], 0), &[fix]);
    }
}

fn producer(pooled_bytes: usize, batch_size: &str) -> Vec<u8> {
    let (mut jvm, class) = (Jvm::with_heap(4 * MIB), "org/apache/kafka/BufferPool");
    jvm.writer.class(class, OBJECT, &[("totalMemory", 11), ("nonPooledAvailableMemory", 11)], &[]);
    let (id, numbers) = (jvm.writer.new_id(), [32 * MIB, 32 * MIB - pooled_bytes]);
    let pool = jvm.writer.instance(id, class, &numbers.map(|bytes| Value::Long(bytes as u64)));
    let batches = jvm.many(2_100, |jvm, _, input| {
        let output = jvm.bytes(1_000);
        let stream = jvm.object("codec/Compressor", &[("input", input), ("output", output)]);
        jvm.kafka("ProducerBatch", &[("stream", stream)])
    });
    jvm.keep("RecordAccumulator", &[("incomplete", batches), ("free", pool)]);
    let values = jvm.map(&[("buffer.memory", "33554432"), ("batch.size", batch_size)]);
    jvm.keep("ProducerConfig", &[("values", values)]);
    jvm.failed(&[MAIN], 0)
}

#[test]
fn a_producers_buffer_allows_for_its_overhead_and_holds_a_batch() {
    expect(&producer(4 * MIB, "16384"), &["!Compressor", "!already", "fix set buffer.memory=1048576"]);
    expect(&producer(MIB, "16384"), &["instances of Compressor", "fix set buffer.memory=262144"]);
    expect(&producer(MIB, "500000"), &["fix set batch.size=16384 (now 500000)"]);
}

#[test]
fn producers_get_a_size_for_the_agent_unless_the_flags_have_one() {
    let dump = producer(4 * MIB, "16384");
    for (options, is_advised) in
        [("", true), ("=memory=auto", true), ("=memory=off", true), ("=memory=2MiB", false)]
    {
        let (diagnosis, _) = diagnose(&dump, &format!("java -javaagent:weir-agent.jar{options} app.Main\n"));
        let fixes: Vec<_> =
            diagnosis.fixes.iter().filter(|fix| fix.action.en.contains("weir-agent.jar")).collect();
        let actions: Vec<_> = fixes.iter().map(|fix| (&*fix.action.en, fix.frees_bytes)).collect();
        // That is a quarter of the heap.
        let advice = is_advised.then_some(("start the JVM with -javaagent:weir-agent.jar=memory=1MiB", None));
        assert_eq!(actions, advice.as_slice(), "{options}");
        assert_eq!(format!("{fixes:?}").contains("send blocks for up to max.block.ms"), is_advised);
        assert!(why_and_fix(&diagnosis).1.starts_with("set buffer.memory="), "{diagnosis:?}");
    }
}

#[test]
fn the_deprecated_size_of_the_streams_cache_counts_unless_the_new_one_is_set() {
    for (size, now) in [("10485760", "(now 500000000)"), ("7000000", "(now 7000000)")] {
        let mut jvm = Jvm::with_heap(MIB);
        let values =
            jvm.map(&[("statestore.cache.max.bytes", size), ("cache.max.bytes.buffering", "500000000")]);
        let caches = jvm.entries("LRUNode", MIB);
        jvm.keep("ThreadCache", &[("caches", caches)]);
        jvm.keep("StreamsConfig", &[("values", values)]);
        expect(&jvm.failed(&[MAIN], 0), &[now]);
    }
}

#[test]
fn what_each_thread_of_a_pool_keeps_is_limited_by_their_number() {
    for (threads, each, fix) in
        [(300, 1, "fix set num.io.threads=100 (now 300)"), (1, 300, "fix reduce the load")]
    {
        let mut jvm = Jvm::with_heap(3 * MIB);
        jvm.broker(&[("num.io.threads", "300")]);
        for serial in 2..threads + 2 {
            let caches: Vec<_> = (0..each)
                .map(|_| {
                    let buffer = jvm.bytes(10_400);
                    jvm.kafka("NewCache", &[("all", buffer)])
                })
                .collect();
            let (name, caches) = (jvm.writer.text("data-plane-kafka-request-handler-1"), jvm.list(&caches));
            let thread = jvm.object("org/apache/kafka/KafkaThread", &[("name", name), ("caches", caches)]);
            jvm.writer.stack(thread, serial, &[MAIN]);
        }
        expect(&jvm.failed(&[("org/apache/kafka/NewCache", "get"), MAIN], 0), &[fix]);
    }
}

#[test]
fn names_of_removed_metrics_belong_to_the_collection_that_keeps_them() {
    let mut jvm = Jvm::with_heap(MIB / 4);
    let names = jvm.many(200, |jvm, _, text| jvm.kafka("MetricName", &[("description", text)]));
    jvm.keep("StoreMetrics", &[("names", names)]);
    expect(
        &jvm.failed(&[("org/apache/kafka/StoreMetrics", "add"), MAIN], 0),
        &["!registry", "was in StoreMetrics.add ← Main.main", "fills StoreMetrics.names, or upgrade"],
    );
}

fn sink(entry: &str, interval: &str) -> Vec<u8> {
    let mut jvm = Jvm::with_heap(MIB / 8);
    let entries = jvm.many(20, |jvm, _, payload| jvm.object(entry, &[("payload", payload)]));
    let (task, name) = (jvm.object("app/Writer", &[("pending", entries)]), jvm.writer.text("files"));
    let (task, id) =
        (jvm.kafka("WorkerSinkTask", &[("task", task)]), jvm.kafka("TaskId", &[("connector", name)]));
    jvm.keep("WorkerTask", &[("id", id), ("sink", task)]);
    let values = jvm.map(&[("offset.flush.interval.ms", interval), ("ssl.key.password", "canary")]);
    jvm.keep("WorkerConfig", &[("values", values)]);
    jvm.failed(&[MAIN], 0)
}

#[test]
fn a_value_that_is_in_force_is_not_proposed() {
    expect(
        &gzip(&sink("app/SinkRecord", "60000"), 5_000),
        &["fix set offset.flush.interval.ms=1000 (now 60000)"],
    );
    expect(&sink("app/SinkRecord", "500"), &["is already 500", "!=1000", "records from Writer.pending"]);
    expect(
        &sink("app/Offset", "60000"),
        &["not one that the doctor knows", "connector \"files\"", "bound Writer.pending", "!flush"],
    );
}

#[test]
fn a_fix_depends_on_the_release_and_on_the_brokers_settings() {
    let entry =
        |holder: &str| if holder.ends_with("Iterators") { "WindowIterator" } else { "SubmittedRecord" };
    for (holder, release, fix) in [
        ("SubmittedRecords.records", "3.2.0", "fix upgrade Connect from 3.2.0"),
        ("SubmittedRecords.records", "3.9.2", "fix find in the worker's log"),
        ("InMemoryWindowStore.openIterators", "3.9.2", "fix close every iterator"),
        (
            "CoordinatorRuntime$CoordinatorContext.bufferSupplier",
            "4.0.0",
            "fix set message.max.bytes=131072 (now 999999)",
        ),
    ] {
        let mut jvm = Jvm::with_heap(MIB);
        let ((class, field), value) = (holder.split_once('.').unwrap(), jvm.entries(entry(holder), MIB));
        jvm.keep(class, &[(field, value)]);
        jvm.release(release);
        jvm.broker(&[("message.max.bytes", "999999"), ("offsets.topic.num.partitions", "8")]);
        expect(&jvm.failed(&[MAIN], 0), &[fix, &format!("release is {release}")]);
    }
}

#[test]
fn any_holder_in_kafka_gets_the_names_below_it() {
    for (holder, entry, name, phrases) in [
        (
            "Selector.channels",
            "KafkaChannel.id",
            "10.0.0.1:1-10.0.0.7:#-0",
            ["\"10.0.0.7\" (200", "set max.connections.per.ip="],
        ),
        (
            "Selector.channels",
            "KafkaChannel.id",
            "10.0.0.1:1-10.0.1.#:5-0",
            ["\"10.0.1.", "set max.connections="],
        ),
        ("NewCache.all", "NewEntry.clientId", "job-#", ["client id: \"job-*\" (200", "fills NewCache.all"]),
        ("NewCache.all", "NewEntry.topic", "orders", ["topic: \"orders\" (200", "fills NewCache.all"]),
    ] {
        let [holder, entry] = [holder, entry].map(|field| field.split_once('.').unwrap());
        let mut jvm = Jvm::with_heap(MIB / 4);
        let entries = jvm.many(200, |jvm, number, payload| {
            let name = jvm.writer.text(&name.replace('#', &number.to_string()));
            jvm.kafka(entry.0, &[(entry.1, name), ("payload", payload)])
        });
        jvm.keep(holder.0, &[(holder.1, entries)]);
        jvm.broker(&[]);
        expect(&jvm.failed(&[MAIN], 0), &phrases);
    }
}

fn metrics(count: usize, varied: &str, constant: &str) -> Vec<u8> {
    let mut jvm = Jvm::with_heap(5 * MIB);
    let [metrics, sensors] = [(); 2].map(|()| {
        jvm.many(count, |jvm, number, _| {
            let tags =
                jvm.map(&[(varied, &format!("tenant-{number}")), (constant, "same"), ("token", "canary")]);
            jvm.kafka("MetricName", &[("tags", tags)])
        })
    });
    let (registry, buffer) = (
        jvm.kafka("common/metrics/Metrics", &[("metrics", metrics), ("sensors", sensors)]),
        jvm.bytes(5_000),
    );
    let tasks = jvm.list(&[registry, buffer]);
    jvm.root("app/Main", "TASKS", tasks);
    jvm.failed(&[MAIN], 0)
}

#[test]
fn metrics_are_one_holder_with_the_tag_that_has_the_most_values() {
    let many = metrics(600, "client-id", "topic");
    expect(
        &many,
        &[
            "(98 % of",
            "A sample of 1,000 entries by client id: \"tenant-*\"",
            "fix reuse one client",
            "!quotas",
        ],
    );
    expect(&metrics(50, "topic", "client-id"), &["by topic: \"tenant-*\"", "fix use fewer topics"]);
    let [before, after] = [metrics(1, "client-id", "topic"), many].map(|dump| read(&dump, "", Scope::All).0);
    let growth = Growth::of(&before, &after).unwrap().to_json();
    assert!(growth["holders"][0]["field"].as_str().unwrap().contains(".Metrics."), "{growth:#}");
    assert_eq!(growth["holders"][1]["reached_bytes"]["change"], 0, "{growth:#}");
}

#[test]
fn maps_that_share_their_entries_are_one_holder() {
    let mut jvm = Jvm::with_heap(MIB / 2);
    let orders = [(); 100].map(|()| jvm.bytes(1_200));
    let index =
        jvm.many(100, |jvm, number, key| jvm.object("app/Key", &[("key", key), ("order", orders[number])]));
    let (all, catalog) = (jvm.list(&orders), jvm.filled(150_000));
    for (class, value) in [("app/Orders", all), ("app/Index", index), ("app/Catalog", catalog)] {
        jvm.root(class, "ALL", value);
    }
    expect(&jvm.failed(&[MAIN], 0), &["fix bound Orders.ALL and Index.ALL", "Catalog.ALL holds another"]);
}

#[test]
fn a_holder_counts_the_entries_that_were_reached_through_its_other_fields() {
    let mut jvm = Jvm::with_heap(MIB / 4);
    let orders = [(); 100].map(|()| {
        let data = jvm.bytes(2_400);
        jvm.object("app/Order", &[("data", data)])
    });
    let keys = orders.map(|order| jvm.object("app/Key", &[("order", order)]));
    let (recent, index) = (jvm.list(&orders[..85]), jvm.list(&keys));
    jvm.root("app/Orders", "RECENT", recent);
    jvm.root("app/Index", "ALL", index);
    expect(&jvm.failed(&[MAIN], 0), &["Orders.RECENT", "100 × Order"]);
}

#[test]
fn without_its_roots_a_dump_still_names_what_only_a_stack_holds() {
    for is_cycle in [false, true] {
        let mut jvm = Jvm::with_heap(MIB);
        let (templates, rows, job) = (jvm.filled(MIB / 5), jvm.filled(MIB / 2), jvm.writer.new_id());
        jvm.object_at(job, "app/Import", &[("rows", rows), ("parent", if is_cycle { job } else { 0 })]);
        jvm.root("app/Templates", "ALL", templates);
        let dump = jvm.failed(&[MAIN], job);
        expect(&dump[..dump.len() - 35], &["fix bound Import.rows", "without a referrer count as roots"]);
    }
}

#[test]
fn a_dump_that_has_lost_its_holder_asks_for_a_whole_one_and_leaves_a_trace_its_fix() {
    let mut jvm = Jvm::with_heap(MIB);
    jvm.filled(MIB);
    let dump = jvm.failed(&[RECEIVE], 0);
    let trace = "java.lang.OutOfMemoryError: Java heap space\n\
                 \tat org.apache.kafka.common.network.NetworkReceive.readFrom(NetworkReceive.java:1)\n\
                 \tat org.apache.kafka.clients.NetworkClient.poll(NetworkClient.java:1)\n\
                 \tat org.apache.kafka.clients.producer.internals.Sender.run(Sender.java:1)\n";
    for (log, fix) in [("", "get a complete heap dump"), (trace, "security.protocol")] {
        let (diagnosis, _) = diagnose(&dump[..dump.len() - 35], log);
        assert!(why_and_fix(&diagnosis).1.contains(fix), "{:?}", diagnosis.headline);
    }
}

#[test]
fn a_direct_memory_failure_gets_the_settings_from_the_dump_within_their_limits() {
    let (mut jvm, long) = (Jvm::with_heap(MIB), "A".repeat(1_024));
    let listeners: Vec<_> =
        (0..300).map(|number| format!("listener.name.l{number}.num.network.threads")).collect();
    let mut settings = vec![
        ("listeners", "A://:1,B://:2"),
        ("num.network.threads", "40"),
        ("ssl.key.password", "canary"),
        ("controller.listener.names", &long),
    ];
    settings.extend(listeners.iter().map(|name| (name.as_str(), "2")));
    jvm.broker(&settings);
    let log = "num.network.threads=8\njava.lang.OutOfMemoryError: Direct buffer memory\n";
    let (bundle, _) = read(&jvm.dump(), log, Scope::Relevant);
    let found = &Facts::of(bundle.evidence(), &[]).settings().unwrap().value;
    assert_eq!((found.listeners().len(), found.number("num.network.threads").value), (2, 40));
    assert_eq!((found.text("ssl.key.password"), found.text("controller.listener.names")), (None, None));
    assert_eq!(found.settings.iter().count(), 255);
    assert!(bundle.remarks_on_settings()[0].en.ends_with("40 was used"));
}

#[test]
fn the_report_shows_the_failed_thread_and_the_classes() {
    let (bundle, _) =
        read(&shop(4).0.failed(&[MAIN; 100], 0), "java.lang.OutOfMemoryError: Java heap space\n", Scope::All);
    let diagnosis = Diagnosis::of(&bundle, &[]);
    for report in
        [diagnosis.summary_text(Layout::default()), diagnosis.html(bundle.evidence(), &[], Language::English)]
    {
        for part in ["Thread-1…", "Main.main", "48 more", "100 × byte[]"] {
            assert!(
                report.contains(part) && !report.contains("thread unknown") && !report.contains("canary"),
                "{part}: {report}"
            );
        }
    }
    assert_eq!(
        diagnosis.heaps_json(Language::English)[0]["failed_thread"]["stack"].as_array().unwrap().len(),
        64
    );
}

#[test]
fn soft_references_do_not_fill_a_heap() {
    for (class, is_full) in [("java/lang/ref/SoftReference", false), ("java/lang/ref/FinalReference", true)] {
        let mut jvm = Jvm::with_heap(MIB);
        jvm.writer.class(class, "java/lang/ref/Reference", &[], &[]);
        let (pages, reference) = (jvm.filled(MIB), jvm.writer.new_id());
        jvm.writer.instance(reference, class, &[Value::Ref(pages)]);
        jvm.root("app/Cache", "PAGES", reference);
        assert_eq!(diagnose(&jvm.dump(), "").0.headline.what.en.contains("nearly full"), is_full);
    }
}

#[test]
fn the_regions_of_large_arrays_are_not_free() {
    let mut jvm = Jvm::with_heap(16 * MIB);
    let arrays: Vec<_> = (1..=7).map(|number| jvm.large_at((1 << 31) + (number << 21), MIB)).collect();
    let arrays = jvm.list(&arrays);
    jvm.root("app/Main", "PAGES", arrays);
    expect(&jvm.failed(&[MAIN], 0), &["6.00 MiB were unusable", "fix bound Main.PAGES"]);
}

#[test]
fn corrupt_settings_tags_and_sizes_cause_no_panic() {
    let mut jvm = Jvm::with_heap(MIB);
    jvm.broker(&[("listeners", "A://:1"), ("message.max.bytes", "5")]);
    let receive = jvm.with_number(RECEIVE.0, "requestedBufferSize", TLS_ALERT);
    let corpus = [jvm.failed(&[RECEIVE], receive), metrics(2, "topic", "user"), sink("app/SinkRecord", "5")];
    weir_testkit::fuzz(&corpus, 100, weir_doctor::fuzz::fuzz_heap_dump);
}

#[test]
fn a_dump_keeps_the_fix_that_its_stack_gives() {
    let mut jvm = Jvm::with_heap(MIB);
    let rows = jvm.many(900, |jvm, _, data| jvm.object("org/postgresql/core/Tuple", &[("data", data)]));
    let thread = jvm.object("java/lang/Thread", &[]);
    let frames = [
        ("java/lang/OutOfMemoryError", "<init>"),
        ("org/postgresql/core/PGStream", "receiveTupleV3"),
        ("org/postgresql/core/QueryExecutorImpl", "processResults"),
    ];
    jvm.writer.stack(thread, 1, &frames);
    jvm.writer.java_frame(rows, 1, 2);
    let fix = diagnose(&jvm.dump(), "").0.fixes.remove(0);
    assert!(fix.action.en.contains("use a cursor"), "{fix:?}");
}

#[test]
fn a_queue_is_the_holder_and_its_thread_tells_why_it_is_full() {
    for (frame, state, fix) in [
        (("sun/nio/ch/NioSocketImpl", "read"), "waits for the network", "bound Writer.QUEUE"),
        (
            ("org/apache/kafka/clients/BufferPool", "allocate"),
            "waits for a Kafka producer",
            "outstanding sends",
        ),
    ] {
        let mut jvm = Jvm::with_heap(MIB);
        let batches = jvm.many(5, |jvm, _, _| {
            let rows = jvm.many(180, |_, _, row| row);
            jvm.object("app/Batch", &[("rows", rows)])
        });
        let queue = jvm.object("java/util/ArrayDeque", &[("elements", batches)]);
        jvm.root("app/Writer", "QUEUE", queue);
        jvm.fail(0);
        let thread = jvm.object("java/lang/Thread", &[]);
        jvm.writer.stack(thread, 2, &[frame, ("app/Writer", "run")]);
        let log = "10:00:00 WARN [Producer clientId=a] Connection to node 1 (/10.0.0.1:9092) could not be established.\n";
        let headline = format!("{:?}", diagnose(&jvm.dump(), log).0.headline);
        assert!(
            [state, fix, "10.0.0.1:9092 was unreachable"].iter().all(|part| headline.contains(part)),
            "{headline}"
        );
    }
}

#[test]
fn an_upgrade_is_not_proposed_for_a_release_that_has_the_patch() {
    for (release, has_patch) in
        [("3.9.2", false), ("4.2.2", true), ("4.3.1", false), ("4.4.0", true), ("5.0.0", true)]
    {
        let (mut jvm, _) = shop(1);
        jvm.broker(&[]);
        jvm.release(release);
        let dump = jvm.failed(&[("org/apache/kafka/common/record/DefaultRecord", "readFrom"), MAIN], 0);
        expect(
            &dump,
            &[if has_patch { "fix set max.decompressed.message.bytes=" } else { "fix upgrade to" }],
        );
    }
}

#[test]
fn a_dump_that_ends_early_blames_no_small_holder() {
    for (seen_bytes, phrases) in [
        (MIB / 2, ["!Shop.catalog", "fix get a complete heap dump"]),
        (3 * MIB, ["Unconfirmed: the dump ends too early", "fix get a complete heap dump"]),
        (9 * MIB, ["!Unconfirmed", "fix bound Shop.catalog"]),
    ] {
        let mut jvm = Jvm::with_heap(12 * MIB);
        let catalog = jvm.filled(seen_bytes);
        jvm.root("app/Shop", "catalog", catalog);
        let dump = jvm.failed(&[MAIN], 0);
        expect(&dump[..dump.len() - 35], &phrases);
    }
}

#[test]
fn the_sizes_of_objects_follow_the_constants_of_the_jdk() {
    for (array_header, reference, each_bytes) in [(12, 8, 8 + 16), (16, 4, 4 + 24), (16, 8, 8 + 24)] {
        let mut jvm = Jvm::with_heap(MIB);
        let statics = [
            ("ARRAY_BYTE_BASE_OFFSET", Value::Long(array_header)),
            ("ARRAY_OBJECT_INDEX_SCALE", Value::Int(reference)),
        ];
        jvm.writer.class("jdk/internal/misc/Unsafe", OBJECT, &[], &statics);
        let arrays: Vec<_> = (0..1_000).map(|_| jvm.bytes(4)).collect();
        let arrays = jvm.list(&arrays);
        jvm.root("app/Main", "ALL", arrays);
        let (_, heap) = diagnose(&jvm.failed(&[MAIN], 0), "");
        assert_eq!(heap["holders"][0]["reached_bytes"].as_u64().unwrap() / 1_000, each_bytes, "{heap:#}");
    }
}

#[test]
fn a_declared_size_is_the_cause_only_in_a_broker_with_free_heap() {
    let handler = ("org/apache/kafka/storage/LogValidator", "validate");
    let record = ("org/apache/kafka/common/record/DefaultRecord", "readFrom");
    let request = ("org/apache/kafka/common/message/MetadataRequestData", "read");
    for (is_broker, catalog_mib, frame, phrases) in [
        (true, 1, record, ["CVE-2026-114349", "fix upgrade to Kafka 4.2.2"]),
        (true, 1, request, ["CVE-2026-111108", "!-Xmx"]),
        (true, 11, request, ["!CVE", "fix bound Shop.catalog"]),
        (false, 1, record, ["!CVE", "fix make the producer send smaller records"]),
    ] {
        let (mut jvm, _) = shop(catalog_mib);
        if is_broker {
            jvm.broker(&[]);
        }
        expect(&jvm.failed(&[frame, handler], 0), &phrases);
    }
}
