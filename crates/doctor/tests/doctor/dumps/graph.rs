//! Tests of finding what holds a heap's memory, on generated heaps with a known holder and on Kafka's data structures.
//! `WEIR_SEED` replays a run.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use fastrand::Rng;
use serde_json::{Value as Json, json};
use weir_doctor::compare::{Comparison, Growth};
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::{Bundle, FileKind, Scope};
use weir_doctor::heap::{Options, Progress};
use weir_doctor::language::Language;
use weir_doctor::terminal::Layout;

use super::writer::{Shape, Value, Writer, broker, gzip};

pub(super) const OBJECT: &str = "java/lang/Object";
const ARRAY: &str = "[Ljava/lang/Object;";
const WEAK: &str = "java/lang/ref/WeakReference";

/// A dump under construction, with the size and the strong references of each object for an independent count.
pub(super) struct Jvm {
    pub(super) writer: Writer,
    objects: HashMap<u64, (u64, Vec<u64>)>,
    declared: HashSet<String>,
    roots: Vec<u64>,
}

impl Jvm {
    pub(super) fn new(id_bytes: usize) -> Self {
        let mut writer = Writer::new(id_bytes);
        writer.class(OBJECT, "", &[], &[]);
        writer.class(ARRAY, OBJECT, &[], &[]);
        writer.class("java/lang/String", OBJECT, &[("value", 2)], &[]);
        writer.class("java/lang/ref/Reference", OBJECT, &[("referent", 2)], &[]);
        writer.class(WEAK, "java/lang/ref/Reference", &[], &[]);
        Self { writer, objects: HashMap::new(), declared: HashSet::new(), roots: Vec::new() }
    }

    /// Records an object's size and references for the independent count. Sizes follow HotSpot's layout with 4-byte
    /// references.
    fn record(&mut self, id: u64, bytes_after_header: usize, references: Vec<u64>) -> u64 {
        let header = if self.writer.id_bytes == 8 { 12 } else { 8 };
        self.objects.insert(id, ((header + bytes_after_header as u64).next_multiple_of(8), references));
        id
    }

    pub(super) fn object_at(&mut self, id: u64, class: &str, fields: &[(&str, u64)]) -> u64 {
        if self.declared.insert(class.to_owned()) {
            let declared: Vec<_> = fields.iter().map(|(name, _)| (*name, 2)).collect();
            self.writer.class(class, OBJECT, &declared, &[]);
        }
        let values: Vec<_> = fields.iter().map(|(_, value)| Value::Ref(*value)).collect();
        self.writer.instance(id, class, &values);
        self.record(id, 4 * fields.len(), fields.iter().map(|(_, value)| *value).collect())
    }

    pub(super) fn object(&mut self, class: &str, fields: &[(&str, u64)]) -> u64 {
        let id = self.writer.new_id();
        self.object_at(id, class, fields)
    }

    pub(super) fn bytes(&mut self, count: usize) -> u64 {
        let id = self.writer.new_id();
        let header =
            [vec![0x23], self.writer.id(id), vec![0; 4], (count as u32).to_be_bytes().to_vec(), vec![8]];
        self.writer
            .objects
            .push([header.concat(), b"secret".iter().copied().cycle().take(count).collect()].concat());
        self.record(id, 4 + count, Vec::new())
    }

    pub(super) fn list(&mut self, elements: &[u64]) -> u64 {
        let array = self.writer.new_id();
        self.writer.array(array, ARRAY, elements);
        self.record(array, 4 + 4 * elements.len(), elements.to_vec());
        self.object("java/util/ArrayList", &[("elementData", array)])
    }

    fn weak(&mut self, referent: u64) -> u64 {
        let id = self.writer.new_id();
        self.writer.instance(id, WEAK, &[Value::Ref(referent)]);
        self.record(id, 4, Vec::new())
    }

    /// Writes a list of `count` objects. `make` creates each one from its index and a payload of 1,000 bytes.
    pub(super) fn many(&mut self, count: usize, make: impl Fn(&mut Self, usize, u64) -> u64) -> u64 {
        let mut elements = Vec::new();
        for number in 0..count {
            let payload = self.bytes(1_000);
            elements.push(make(self, number, payload));
        }
        self.list(&elements)
    }

    pub(super) fn root(&mut self, class: &str, field: &str, object: u64) {
        self.writer.class(class, OBJECT, &[], &[(field, Value::Ref(object))]);
        self.roots.push(object);
    }

    /// Turns the dump into one written on an OutOfMemoryError, in which the top method has `local` as a local variable.
    pub(super) fn fail(&mut self, local: u64) {
        let thread = self.object("java/lang/Thread", &[]);
        self.roots.push(thread);
        self.writer.stack(thread, 1, &[("java/lang/OutOfMemoryError", "<init>"), ("app/Main", "add")]);
        self.writer.java_frame(local, 1, 1);
    }

    /// The bytes of the objects that are reachable from the GC roots without passing through the object `cut`.
    fn reached(&self, cut: u64) -> u64 {
        let (mut seen, mut pending, mut bytes) = (HashSet::from([0, cut]), self.roots.clone(), 0);
        while let Some(id) = pending.pop() {
            if seen.insert(id) {
                bytes += self.objects[&id].0;
                pending.extend(&self.objects[&id].1);
            }
        }
        bytes
    }

    pub(super) fn dump(&self) -> Vec<u8> {
        self.writer.finish(Shape { id_bytes: self.writer.id_bytes, segment: Some(100), ..Shape::JDK_17 })
    }
}

/// Reads a dump and a log. Returns the evidence with the heap's holders, and the messages that the user was shown meanwhile.
pub(super) fn read(dump: &[u8], log: &str, scope: Scope) -> (Bundle, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("heap.hprof"), dump).unwrap();
    if !log.is_empty() {
        std::fs::write(directory.path().join("jvm.log"), log).unwrap();
    }
    let mut bundle = Bundle::collect(&[directory.path().to_path_buf()]).unwrap();
    let file = bundle.evidence().files.iter().position(|file| file.kinds == [FileKind::HeapDump]).unwrap();
    let told = RefCell::new(Vec::new());
    bundle
        .read_dump(file, &Options::default(), scope, &Progress::default(), &|text| {
            told.borrow_mut().push(text.en.clone())
        })
        .unwrap();
    (bundle, told.into_inner())
}

pub(super) fn diagnose(dump: &[u8], log: &str) -> (Diagnosis, Json) {
    let diagnosis = Diagnosis::of(&read(dump, log, Scope::Relevant).0, &[]);
    let heap = diagnosis.heaps_json(Language::English)[0].take();
    (diagnosis, heap)
}

pub(super) fn why_and_fix(diagnosis: &Diagnosis) -> (&str, &str) {
    (&diagnosis.headline.why.as_ref().unwrap().en, &diagnosis.headline.cure.as_ref().unwrap().action.en)
}

/// Fills `Cache.entries` with entries that refer to each other, to their cache and to weakly held bytes. A second owner
/// shares some of them.
fn generate(random: &mut Rng) -> (Jvm, u64, usize) {
    let mut jvm = Jvm::new(random.choice([4, 8]).unwrap());
    let cache = jvm.writer.new_id();
    let entries: Vec<u64> = (0..random.usize(200..600)).map(|_| jvm.writer.new_id()).collect();
    let mut payloads = Vec::new();
    for entry in &entries {
        let (payload, weakly_held) = (jvm.bytes(random.usize(300..900)), jvm.bytes(random.usize(..3_000)));
        let (weak, peer) = (jvm.weak(weakly_held), *random.choice(&entries).unwrap());
        let link = jvm.object("app/Link", &[("peer", peer)]);
        jvm.object_at(
            *entry,
            "app/Entry",
            &[("payload", payload), ("cache", cache), ("weak", weak), ("link", link)],
        );
        payloads.push(payload);
    }
    let collection = match random.bool() {
        true => jvm.list(&entries),
        false => entries.iter().fold(0, |next, entry| {
            jvm.object("java/util/LinkedList$Node", &[("item", *entry), ("next", next)])
        }),
    };
    jvm.object_at(cache, "app/Cache", &[("entries", collection)]);
    let top = (0..random.usize(..6))
        .fold(cache, |inner, depth| jvm.object(&format!("app/Layer{depth}"), &[("inner", inner)]));
    jvm.root("app/Main", "APPLICATION", top);
    let mut shared: Vec<_> = (0..random.usize(..40)).map(|_| *random.choice(&payloads).unwrap()).collect();
    shared.extend(random.bool().then_some(entries[0]));
    // Put the second owner of the shared objects far from the GC roots, so that their shortest reference paths still go
    // through the cache.
    let far = (0..20)
        .fold(jvm.list(&shared), |next, depth| jvm.object(&format!("app/Far{depth}"), &[("next", next)]));
    jvm.root("app/Other", "SHARED", far);
    jvm.fail(collection);
    random.shuffle(&mut jvm.writer.objects);
    (jvm, collection, entries.len())
}

#[test]
fn the_holder_of_a_generated_heap_is_found_with_its_exact_sizes() {
    let mut random = weir_testkit::rng();
    for _ in 0..30 {
        let (jvm, collection, count) = generate(&mut random);
        let shape = Shape {
            id_bytes: jvm.writer.id_bytes,
            segment: random.bool().then_some(50),
            roots_first: random.bool(),
            classes_last: random.bool(),
        };
        let dump = jvm.writer.finish(shape);
        let (diagnosis, heap) = diagnose(&if random.bool() { gzip(&dump, 100_000) } else { dump }, "");
        let holder = &heap["holders"][0];
        assert_eq!(heap["live_bytes"], jvm.reached(0), "{heap:#}");
        assert_eq!(holder["field"], "app.Cache.entries", "{heap:#}");
        assert_eq!(holder["path"][0], "app.Main.APPLICATION");
        assert_eq!((&holder["entry_class"], &holder["entries"]), (&json!("app.Entry"), &json!(count)));
        let mut alone = Jvm { roots: vec![collection], ..jvm };
        let cache =
            alone.objects.iter().find(|(_, (_, references))| *references == [collection]).map(|(id, _)| *id);
        assert_eq!(holder["reached_bytes"], alone.reached(cache.unwrap()), "{heap:#}");
        alone.roots = jvm.roots;
        assert_eq!(holder["retained_bytes"], alone.reached(0) - alone.reached(collection), "{heap:#}");
        let (why, fix) = why_and_fix(&diagnosis);
        assert!(diagnosis.headline.what.en.contains("exhausted: Cache.entries holds"), "{diagnosis:?}");
        assert!(why.starts_with("The cause is not one") && fix.contains("Cache.entries"), "{why} {fix}");
    }
}

/// Builds a heap dump of a failure in which `class.field` holds 200 entries, and each class in `others` has one instance.
fn held_by(class: &str, field: &str, entry: &str, others: &[&str]) -> Vec<u8> {
    let mut jvm = Jvm::new(8);
    let entries = jvm.many(200, |jvm, _, payload| jvm.object(entry, &[("payload", payload)]));
    let mut all = vec![jvm.object(class, &[(field, entries)])];
    all.extend(others.iter().map(|other| jvm.object(other, &[])));
    let all = jvm.list(&all);
    jvm.root("app/Main", "ALL", all);
    jvm.fail(entries);
    jvm.dump()
}

/// A log whose stack trace points at a consumer's fetch, although that was only the last code to allocate.
pub(super) const VICTIM: &str = "java.lang.OutOfMemoryError: Java heap space\n\
    \tat org.apache.kafka.common.network.NetworkReceive.readFrom(NetworkReceive.java:1)\n\
    \tat org.apache.kafka.clients.consumer.KafkaConsumer.poll(KafkaConsumer.java:1)\n\n\
    group.id=a\nfetch.max.bytes=500000000\n";

#[test]
fn each_known_holder_gets_its_fix_whatever_the_log_suggests() {
    let broker = &["kafka/network/SocketServer"][..];
    for (holder, entry, others, fix) in [
        ("storage/ProducerStateManager.producers", "ProducerStateEntry", broker, "reuse producers"),
        ("server/FetchSessionCacheShard.sessions", "FetchSession", broker, "session.cache.slots"),
        ("network/KafkaChannel.receive", "Entry", broker, "queued.max.request.bytes=1048576 and socket"),
        ("network/KafkaChannel.receive", "Entry", &[], "fetch.max.bytes=1048576 in the consumer"),
        ("network/KafkaChannel.send", "FetchRequest", broker, "max.connections"),
        ("server/DelayedRemoteFetch.remoteFetchResults", "Entry", broker, "remote.log.reader.threads"),
        ("storage/RemoteIndexCache.internalCache", "Entry", broker, "index.file.cache"),
        ("storage/SkimpyOffsetMap.bytes", "Entry", broker, "dedupe.buffer.size"),
        ("clients/FetchBuffer.completedFetches", "Entry", &[], "in the consumer"),
        ("clients/RecordAccumulator.topicInfoMap", "Entry", &[], "buffer.memory"),
        ("streams/NamedCache.cache", "LRUNode", &[], "statestore.cache.max.bytes"),
        ("app/Writer.openFiles", "SinkRecord", &[], "flushes Writer.openFiles"),
        (
            "app/Indexer.pending",
            "ConsumerRecord",
            &[],
            "bound Indexer.pending to 1012 × ConsumerRecord, or pause",
        ),
    ] {
        let (class, field) = holder.split_once('.').unwrap();
        let dump = held_by(
            &if class.starts_with("app/") { class.to_owned() } else { format!("org/apache/kafka/{class}") },
            field,
            &format!("org/apache/kafka/{entry}"),
            others,
        );
        for log in ["", VICTIM] {
            let (diagnosis, heap) = diagnose(&dump, log);
            let (why, first) = why_and_fix(&diagnosis);
            assert!(
                first.contains(fix) && diagnosis.headline.what.en.contains(" of the live heap"),
                "{holder}: {why} {first} {heap:#}"
            );
            assert!(
                diagnosis.fixes.iter().skip(1).all(|fix| !fix.action.en.contains("fetch.max.bytes=")),
                "{holder}"
            );
        }
    }
}

#[test]
fn a_librarys_field_gets_the_librarys_setting() {
    let (diagnosis, _) =
        diagnose(&held_by("io/debezium/connector/base/ChangeEventQueue", "queue", "app/Event", &[]), VICTIM);
    assert!(why_and_fix(&diagnosis).1.starts_with("set max.queue.size.in.bytes="), "{diagnosis:?}");
}

#[test]
fn an_executors_queue_is_named_by_the_applications_field() {
    let mut jvm = Jvm::new(8);
    let queue = jvm
        .many(100, |jvm, _, payload| jvm.object("java/util/concurrent/FutureTask", &[("callable", payload)]));
    let executor = jvm.object("java/util/concurrent/ThreadPoolExecutor", &[("workQueue", queue)]);
    let wrapper = jvm.object("java/util/concurrent/Executors$DelegatedExecutorService", &[("e", executor)]);
    let indexer = jvm.object("app/Indexer", &[("workers", wrapper)]);
    jvm.writer.sticky(executor);
    jvm.fail(indexer);
    let (diagnosis, _) = diagnose(&jvm.dump(), "");
    let (why, fix) = why_and_fix(&diagnosis);
    assert!(
        diagnosis.headline.what.en.contains(": ThreadPoolExecutor.workQueue of Indexer.workers")
            && fix.starts_with("bound the queue of Indexer.workers"),
        "{why} {fix}"
    );
}

#[test]
fn a_queue_that_a_worker_thread_shares_is_named_by_the_applications_field() {
    let mut jvm = Jvm::new(8);
    let queue = jvm.many(100, |_, _, payload| payload);
    let task = jvm.object("app/Indexer$$Lambda$1", &[("arg$1", queue)]);
    let thread = jvm.object("java/lang/Thread$FieldHolder", &[("task", task)]);
    let indexer = jvm.object("app/Indexer", &[("pending", queue)]);
    jvm.writer.sticky(thread);
    jvm.fail(indexer);
    let (diagnosis, _) = diagnose(&jvm.dump(), "");
    let (why, fix) = why_and_fix(&diagnosis);
    assert!(
        diagnosis.headline.what.en.contains(": Indexer.pending (through")
            && fix.starts_with("bound Indexer.pending"),
        "{why} {fix}"
    );
}

#[test]
fn the_sources_are_named_as_text_and_no_content_is_shown() {
    let mut jvm = Jvm::new(8);
    let groups = jvm.many(300, |jvm, number, offsets| {
        let id = jvm.writer.text(&if number < 5 {
            "<img src=x>\u{1b}".into()
        } else {
            format!("report-{:08x}-0000-1", number * 7919)
        });
        jvm.object("kafka/coordinator/group/GroupMetadata", &[("groupId", id), ("offsets", offsets)])
    });
    let manager =
        jvm.object("kafka/coordinator/group/GroupMetadataManager", &[("groupMetadataCache", groups)]);
    jvm.root("app/Main", "MANAGER", manager);
    jvm.fail(manager);
    let (bundle, _) = read(&gzip(&jvm.dump(), 10_000), "", Scope::Relevant);
    let diagnosis = Diagnosis::of(&bundle, &[]);
    assert!(why_and_fix(&diagnosis).0.contains("for the group id \"report-*\""), "{diagnosis:?}");
    let sample = "by group id: \"report-*\" (295, ";
    assert!(
        diagnosis.findings[0].evidence.iter().any(|proof| proof.says.en.contains(sample)),
        "{diagnosis:?}"
    );
    let (text, page) = (
        diagnosis.summary_text(Layout::default()) + &diagnosis.findings_text(Layout::default()),
        diagnosis.html(bundle.evidence(), &[], Language::English),
    );
    assert!(
        page.contains("&lt;img src=x&gt;") && !page.contains("<img") && !text.contains('\u{1b}'),
        "{page}"
    );
    assert!(page.find("class=\"icicle\"").unwrap() < page.find("id=\"findings\"").unwrap());
    assert!(
        text.find("\n    GroupMetadataManager.groupMetadataCache\n").unwrap()
            < text.find("grows with").unwrap(),
        "{text}"
    );
    assert!(!(text + &page + &diagnosis.heaps_json(Language::English).to_string()).contains("secret"));
}

#[test]
fn a_heap_that_was_not_full_has_no_culprit() {
    let dump = held_by("app/Cache", "entries", "app/Entry", &[]);
    let (diagnosis, _) = diagnose(&dump, "java -Xmx1g app.Main\n");
    let (why, fix) = why_and_fix(&diagnosis);
    assert!(
        why.contains("one allocation was too large") && fix.contains("Main.add allocates"),
        "{why} {fix}"
    );
    let (diagnosis, _) = diagnose(&dump, "java.lang.OutOfMemoryError: Metaspace\n");
    assert!(diagnosis.findings.iter().all(|finding| finding.id != "heap-exhausted"), "{diagnosis:?}");
}

#[test]
fn objects_that_no_root_reaches_are_not_one_large_allocation() {
    let mut jvm = Jvm::new(8);
    jvm.many(3_000, |_, _, payload| payload);
    let local = jvm.bytes(10);
    jvm.fail(local);
    let (diagnosis, _) = diagnose(&jvm.dump(), "java -Xmx4m app.Main\n");
    let (why, fix) = why_and_fix(&diagnosis);
    assert!(why.contains("MiB of 4.00 MiB are reached by no root") && !why.contains("too large"), "{why}");
    assert!(fix.contains("ClassValue"), "{fix}");
}

#[test]
fn the_stacks_of_virtual_threads_are_counted() {
    const CHUNK: &str = "jdk/internal/vm/StackChunk";
    let mut jvm = Jvm::new(8);
    jvm.writer.class(CHUNK, OBJECT, &[("parent", 2), ("size", 10)], &[]);
    let threads = [100_000, 100_000, 100_000, u32::MAX].map(|words| {
        let chunk = jvm.writer.new_id();
        jvm.writer.instance(chunk, CHUNK, &[Value::Ref(0), Value::Int(words)]);
        jvm.object("jdk/internal/vm/Continuation", &[("tail", chunk)])
    });
    let threads = jvm.list(&threads);
    jvm.root("app/Main", "THREADS", threads);
    jvm.fail(threads);
    let (diagnosis, heap) = diagnose(&jvm.dump(), "");
    assert_eq!(heap["holders"][0]["reached_bytes"], 4 * 24 + 8 * 300_000, "{heap:#}");
    assert!(why_and_fix(&diagnosis).1.contains("number of virtual threads"), "{diagnosis:?}");
}

#[test]
fn a_holder_deep_in_a_library_names_the_library_and_its_user() {
    for (root, limit) in
        [("Main", "it keeps for Main.STORE;"), ("org/h2/Engine", "the application keeps in it;")]
    {
        let mut jvm = Jvm::new(8);
        let rows = jvm.many(200, |_, _, payload| payload);
        let page = jvm.object("org/h2/store/Page", &[("values", rows)]);
        let table = jvm.object("org/h2/table/Table", &[("page", page)]);
        let database = jvm.object("org/h2/Database", &[("table", table)]);
        jvm.root(root, "STORE", database);
        jvm.fail(rows);
        let (diagnosis, _) = diagnose(&jvm.dump(), "");
        let fix = why_and_fix(&diagnosis).1;
        assert!(fix.starts_with("if org.h2 is a library") && fix.contains(limit), "{fix}");
        assert!(fix.contains("otherwise bound Page.values"), "{fix}");
    }
}

#[test]
fn only_a_direct_memory_failure_gets_no_holders_of_the_heap() {
    let (dump, direct) =
        (broker(8).finish(Shape::JDK_17), "java.lang.OutOfMemoryError: Direct buffer memory\n");
    assert_eq!(
        Diagnosis::of(&read(&dump, direct, Scope::Relevant).0, &[]).heaps_json(Language::English),
        json!([])
    );
    for (log, scope) in [("", Scope::Relevant), (direct, Scope::All)] {
        let (bundle, told) = read(&dump, log, scope);
        assert!(told.len() == 1 && told[0].contains("KiB of temporary space"), "{told:?}");
        let diagnosis = Diagnosis::of(&bundle, &[]);
        assert_eq!(diagnosis.heaps_json(Language::English)[0]["written_on_out_of_memory"], false);
        assert!(diagnosis.findings.iter().all(|finding| finding.id != "heap-exhausted"));
    }
}

#[test]
fn a_comparison_names_the_holder_that_grew() {
    let capture = |sessions: usize| {
        let mut jvm = Jvm::new(8);
        for (class, count) in [("app/Sessions", sessions), ("app/Catalog", 500)] {
            let list = jvm.many(count, |_, _, payload| payload);
            jvm.root(class, "ALL", list);
        }
        read(&jvm.dump(), "", Scope::Relevant).0
    };
    let (before, after) = (capture(2), capture(102));
    let growth = Growth::of(&before, &after).unwrap();
    let holders = &growth.to_json()["holders"];
    assert_eq!(
        (&holders[0]["field"], &holders[0]["reached_bytes"]["change"]),
        (&json!("app.Sessions.ALL"), &json!(100 * 1_020))
    );
    assert_eq!(holders[1]["reached_bytes"]["change"], 0);
    assert!(growth.text(&Comparison::default(), Layout::default()).contains("Sessions.ALL grew most"));
    assert!(Growth::of(&before, &Bundle::of_readers([("log", &b"-Xmx1g"[..])])).is_none());
}

#[test]
fn a_truncated_dump_of_a_failure_is_still_one() {
    let dump = held_by("app/Cache", "entries", "app/Entry", &[]);
    let (diagnosis, _) = diagnose(&dump[..dump.len() / 2], "");
    assert_eq!(diagnosis.findings[0].id, "heap-exhausted");
    assert!(why_and_fix(&diagnosis).0.contains("Part of the dump is missing"), "{diagnosis:?}");
}
