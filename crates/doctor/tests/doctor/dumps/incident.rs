//! A published incident, rebuilt as evidence from its figures: the report comes to the same conclusions, in exact bytes.
//!
//! Kafka 3.9.2 on JDK 17 with `-Xmx16G` and no limit of direct memory; 200 readers of tiered storage, 40 network threads of
//! a SASL listener, 40 request handlers, 76 replica fetchers. A request of 77,908,729 bytes met 44,944,733 bytes that were
//! left. The written report summed the readers of its re-check up to "5.77 GiB", which are GB.

use std::cell::Cell;
use std::path::Path;

use weir_doctor::account::{Account, Class};
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::{Bundle, Scope};
use weir_doctor::findings::{Finding, Severity};
use weir_doctor::format::human;
use weir_doctor::heap::{Heap, Options, Progress};
use weir_doctor::hprof::Origin;
use weir_doctor::jvm_plan::{JvmInputs, jvm_plan};
use weir_doctor::language::Text;
use weir_doctor::model::Dump;
use weir_doctor::terminal::Layout;

use super::writer::{Bits, Broker, Shape, Value};

/// The incident's direct memory limit, which equals its heap size of 16 GiB.
const LIMIT: u64 = 17_179_869_184;
/// The counters of the JVM's direct buffer pool when the allocation failed in the incident that these tests reproduce. One
/// of the 595 buffers is empty, and the JVM reserves a byte for it.
const POOL: Bits = Bits { limit: LIMIT, reserved: 17_134_924_451, capacity: 17_134_924_450, count: 595 };
const REQUEST: u64 = 77_908_729;
/// The number of the incident's direct buffers that have an owner, and their total bytes.
const OWNERS: (u64, u64) = (592, 17_137_743_183);
/// The number of the incident's direct buffers that are in threads' caches.
const CACHED: u64 = 589;
/// The number of threads that have a buffer cache, including empty caches.
const CACHES: u64 = 430;
/// The buffer sizes for one produce request: in the thread that received it, and in the thread that wrote its batch.
const RECEIVED: u64 = 79_159_409;
const WRITTEN: u64 = 79_159_345;
const FETCH_MAX_BYTES: u64 = 57_671_680;

/// Returns `count` sizes that add up to `sum` and are as equal as whole numbers allow.
fn even(count: u64, sum: u64) -> Vec<u64> {
    (0..count).map(|at| sum / count + u64::from(at < sum % count)).collect()
}

/// The buffer sizes of the 200 remote log readers. Each is a whole fetch less its first batch, which has 612 to 1,824 bytes.
fn readers() -> Vec<u64> {
    (0..200).map(|at| 57_669_856 + at * 1_212 / 199).collect()
}

/// The buffer sizes of the incident's network threads: 230 buffers in 40 threads. The first thread has three, of 168.7 MiB
/// in total.
fn processors() -> Vec<Vec<u64>> {
    let first = vec![RECEIVED, REQUEST - 1, 19_827_000];
    let rest = even(227, 3_274_912_563 - first.iter().sum::<u64>());
    let mut threads = vec![first];
    threads.extend((0..39).map(|at| rest.iter().skip(at).step_by(39).copied().collect::<Vec<_>>()));
    threads
}

fn handlers() -> Vec<u64> {
    let mut sizes = vec![WRITTEN];
    sizes.extend(even(39, 1_900_523_028 - WRITTEN));
    sizes
}

fn fetchers() -> Vec<u64> {
    even(76, 412_090_368)
}

/// Builds the incident's dump with these remote log reader buffers. After the fix, there are half as many readers.
fn dump(readers: &[u64]) -> Vec<u8> {
    let mut broker = Broker::new(8);
    for (at, size) in readers.iter().enumerate() {
        broker.thread(&format!("remote-log-reader{at}"), &[*size]);
    }
    for (at, sizes) in processors().iter().enumerate() {
        broker.thread(
            &format!("data-plane-kafka-network-thread-3-ListenerName(SASL)-SASL_PLAINTEXT-{at}"),
            sizes,
        );
    }
    for (at, size) in handlers().iter().enumerate() {
        broker.thread(&format!("data-plane-kafka-request-handler-{at}"), &[*size]);
    }
    for (at, size) in fetchers().iter().enumerate() {
        broker.thread(&format!("ReplicaFetcherThread-{}-{}", at % 4, at / 4), &[*size]);
    }
    // Add 43 threads that cache little memory, 31 threads that cache none, and three buffers that plugins hold.
    let held = [8_388_608, 2_097_152, 1_510_660];
    let others =
        OWNERS.1 - 11_534_092_301 - 3_274_912_563 - 1_900_523_028 - 412_090_368 - held.iter().sum::<u64>();
    for (at, size) in even(43, others).iter().enumerate() {
        broker.thread(&format!("pool-7-thread-{at}"), &[*size]);
    }
    for at in 0..31 {
        broker.thread(&format!("executor-{at}"), &[]);
    }
    for size in held {
        let buffer = broker.buffer(size);
        let holder = broker.w.new_id();
        broker.w.instance(holder, "app/Node", &[Value::Ref(buffer), Value::Ref(0)]);
        broker.w.sticky(holder);
    }
    if readers.len() == 200 {
        broker.bits = POOL;
    } else {
        broker.bits.limit = LIMIT;
    }
    broker.finish().finish(Shape::JDK_17)
}

fn read(bytes: Vec<u8>) -> (Heap, Account) {
    let origin = Origin::of_bytes(Path::new("heap.hprof"), &bytes).unwrap();
    let heap = crate::read_native(&origin, &Options::default()).unwrap();
    let account = Account::of(&heap);
    (heap, account)
}

const LOG: &str = "[2026-08-01 10:00:00,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
    java.lang.OutOfMemoryError: Cannot reserve 77908729 bytes of direct buffer memory (allocated: 17134924451, limit: 17179869184)\n\
    \tat java.base/java.nio.Bits.reserveMemory(Bits.java:178)\n\
    \tat java.base/java.nio.DirectByteBuffer.<init>(DirectByteBuffer.java:121)\n\
    \tat java.base/java.nio.ByteBuffer.allocateDirect(ByteBuffer.java:332)\n\
    \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\
    \tat java.base/sun.nio.ch.IOUtil.read(IOUtil.java:293)\n\
    \tat kafka.network.Processor.poll(SocketServer.scala:1107)\n";
const COMMAND_LINE: &str = "VM Arguments:\njvm_args: -Xmx16G -Xms16G -XX:+UseG1GC -XX:+ExplicitGCInvokesConcurrent \n\
    java_command: kafka.Kafka server.properties\n";
const VERSION: &str = "OpenJDK 64-Bit Server VM version 17.0.7+7\nJDK 17.0.7\n";
const METRICS: &str = "jvm_buffer_pool_used_bytes{pool=\"direct\",} 1.7134924451E10\n\
    jvm_buffer_pool_capacity_bytes{pool=\"direct\",} 1.713492445E10\njvm_buffer_pool_used_buffers{pool=\"direct\",} 595.0\n";
const HISTOGRAM: &str = " num     #instances         #bytes  class name (module)\n\
    -------------------------------------------------------\n   1:          5440         391680  java.nio.DirectByteBuffer (java.base@17.0.7)\n\
    \u{20}  2:          1672         120384  java.nio.DirectByteBufferR (java.base@17.0.7)\n\
    \u{20}  3:           590          18880  java.nio.DirectByteBuffer$Deallocator (java.base@17.0.7)\n\
    \u{20}  4:           430          10320  sun.nio.ch.Util$BufferCache (java.base@17.0.7)\nTotal          8132         541264\n";
const PROPERTIES: &str = "listeners=SASL://:9092,INTERNAL://:9093\nlistener.security.protocol.map=SASL:SASL_PLAINTEXT,INTERNAL:PLAINTEXT\nnum.network.threads=40\n\
    num.io.threads=40\nnum.replica.fetchers=4\nremote.log.storage.system.enable=true\nremote.log.reader.threads=200\n";

fn find<'f>(findings: &'f [Finding], id: &str) -> &'f Finding {
    findings.iter().find(|finding| finding.id == id).unwrap_or_else(|| panic!("{id}: {findings:#?}"))
}

#[test]
fn the_account_names_the_threads_and_the_bytes_of_the_incident() {
    let (heap, account) = read(dump(&readers()));
    let cached = account.sum(Class::Cached);
    assert_eq!((account.direct.found.count, account.direct.found.bytes), OWNERS);
    assert_eq!((cached.count, cached.bytes), (CACHED, 17_125_746_763));
    assert_eq!(cached.bytes * 10_000 / OWNERS.1, 9_993, "99.93 %");
    assert_eq!(heap.threads.iter().map(|thread| thread.caches).sum::<u32>() as u64, CACHES);
    assert_eq!(account.limit_bytes, Some(LIMIT));
    let counted = account.direct.counted.unwrap();
    assert_eq!((counted.used_bytes, counted.count), (POOL.reserved, POOL.count));
    assert_eq!(LIMIT - counted.used_bytes, 44_944_733);
    // The JVM compares a reservation with the pool's capacity, which is one byte less than its reserved bytes.
    assert_eq!(LIMIT - counted.capacity_bytes, 44_944_734);
    // The direct pool's metrics were read at a different moment than the dump was taken, so the report must show the
    // difference.
    assert!(!account.direct.is_exact());
    let json = super::json(&heap, &account);
    assert_eq!(json["direct"]["difference"]["bytes"], -2_818_732);
    assert_eq!(json["direct"]["difference"]["buffers"], 3);
    let groups: Vec<_> = account
        .groups
        .iter()
        .take(4)
        .map(|group| (group.name(), group.threads, group.buffers, group.spread.sum, human(group.spread.sum)))
        .collect();
    let expected = [
        ("remote-log readers", 200, 200, 11_534_092_301, "10.74 GiB"),
        ("network SASL", 40, 230, 3_274_912_563, "3.05 GiB"),
        ("request handlers", 40, 40, 1_900_523_028, "1.77 GiB"),
        ("replica fetchers", 76, 76, 412_090_368, "393.00 MiB"),
    ];
    let expected = expected
        .map(|(name, threads, buffers, sum, size)| (name.to_owned(), threads, buffers, sum, size.to_owned()));
    assert_eq!(groups, expected);
    let readers = &account.groups[0].spread;
    assert_eq!((readers.min, readers.max), (57_669_856, 57_671_068));
    assert_eq!(human(account.groups[1].spread.max), "168.70 MiB");
    let text = super::text(&heap, &account);
    for part in
        ["11,534,092,301", "10.74 GiB", "3,274,912,563", "3.05 GiB", "-2,818,732 bytes", "free 44,944,734"]
    {
        assert!(text.contains(part), "{part} in {text}");
    }
}

#[test]
fn the_report_comes_to_the_conclusions_of_the_incident() {
    let (heap, account) = read(dump(&readers()));
    let files = [
        ("server.log", LOG),
        ("command_line", COMMAND_LINE),
        ("version", VERSION),
        ("metrics", METRICS),
        ("histogram", HISTOGRAM),
        ("server.properties", PROPERTIES),
    ];
    let bundle = Bundle::of_readers(files.map(|(name, text)| (name, text.as_bytes())));
    let evidence = bundle.evidence();
    assert!(
        evidence.files.iter().all(|file| !file.kinds.is_empty() && file.problems.is_empty()),
        "{:?}",
        evidence.files
    );
    let findings =
        Diagnosis::of(&bundle, &[Dump { path: Path::new("heap.hprof"), heap: &heap, account: &account }])
            .findings;
    let exhausted = find(&findings, "direct-memory-exhausted");
    assert_eq!(
        exhausted.title.en,
        "Direct memory is exhausted: 77,908,729 bytes requested, 42.86 MiB free of 16.00 GiB (44,944,733 bytes free)"
    );
    assert!(exhausted.cause.en.contains("network threads"), "{exhausted:?}");
    let limit = find(&findings, "limit-in-force");
    assert!(limit.title.en.contains("17,179,869,184") && limit.cause.en.contains("is not set"), "{limit:?}");
    let kept = find(&findings, "thread-buffers");
    assert_eq!(kept.severity, Severity::Critical);
    assert!(
        kept.title.en.contains("15.95 GiB (17,125,746,763 bytes) of direct memory in 589 buffers"),
        "{kept:?}"
    );
    // The finding must explain the sizes of the cached buffers.
    assert!(
        kept.cause.en.contains("79,159,409 by the thread that received it")
            || kept.cause.en.contains("79,159,409 bytes by the thread that received it"),
        "{kept:?}"
    );
    assert!(kept.cause.en.contains("The difference is 64 bytes of headers"), "{kept:?}");
    assert!(
        kept.cause.en.contains("200 of 200 remote-log reader buffers have the size of a full fetch"),
        "{kept:?}"
    );
    let says: Vec<_> = kept.evidence.iter().map(|proof| proof.says.en.as_str()).collect();
    assert!(
        says.contains(
            &"remote-log readers: 200 of 200 threads, 11,534,092,301 bytes (10.74 GiB), largest 57,671,068"
        ),
        "{says:?}"
    );
    // The fixes must say how much the agent frees, and the most that halving the remote log readers frees.
    let frees: Vec<_> = kept.remedies.iter().filter_map(|remedy| remedy.frees_bytes).collect();
    assert!(frees.contains(&readers()[100..].iter().sum()), "{frees:?}");
    assert!(frees[0] > 17_000_000_000, "{frees:?}");
    // No fix may claim to free more than the direct pool holds.
    let most = findings.iter().map(weir_doctor::findings::Finding::frees_bytes).max().unwrap();
    assert!(most <= 17_134_924_451, "{most}");
    // Check the first finding and the headline, which an on-call operator reads first.
    assert_eq!(findings[0].id, "direct-memory-exhausted", "{findings:#?}");
    let headline = weir_doctor::findings::Headline::of(&findings);
    assert_eq!((&headline.what, headline.why.as_ref()), (&exhausted.title, Some(&kept.title)));
    for part in [
        "99 % of the memory held: 67 % in 200 remote-log readers × up to 55.00 MiB (remote.log.reader.threads=200, fetch.max",
        "; 19 % in 40 network threads of SASL",
        "; 11 % in 40 request handlers",
        "max.message.bytes). A GC does not free",
    ] {
        assert!(kept.title.en.contains(part), "{part}: {kept:?}");
    }
    let cure = headline.cure.unwrap();
    assert!(cure.action.en.contains("weir-agent.jar attach"), "{cure:?}");
    assert_eq!(cure.frees_bytes, Some(frees[0]));
    let plan = find(&findings, "plan-over-limit");
    assert!(plan.cause.en.contains("remote-log readers: 200 × 57,671,680 = 11,534,336,000"), "{plan:?}");
    for absent in [
        "foreign-protocol",
        "explicit-gc-disabled",
        "uncounted-buffers",
        "direct-garbage",
        "cached-buffer-setting-ignored",
    ] {
        assert!(findings.iter().all(|finding| finding.id != absent), "{absent}: {findings:#?}");
    }
}

/// The short report of a dump and the incident's log, and whether it took a graph.
fn short_report(dump: &[u8], is_brief: bool) -> (String, bool) {
    let files =
        [("heap.hprof", dump), ("server.log", LOG.as_bytes()), ("server.properties", PROPERTIES.as_bytes())];
    let (mut bundle, has_graph) = (Bundle::of_readers(files), Cell::new(false));
    let options = Options { is_brief, ..Options::default() };
    let tell = |text: &Text| has_graph.set(text.en.contains("the graph of"));
    let heap = bundle.read_dump(0, &options, Scope::Relevant, &Progress::default(), &tell).unwrap();
    let dump = Dump { path: Path::new("heap.hprof"), heap: &heap, account: &Account::of(&heap) };
    (Diagnosis::of(&bundle, &[dump]).brief_text(Layout::default()), has_graph.get())
}

#[test]
fn the_short_report_of_the_incident_needs_no_graph() {
    let dump = dump(&readers());
    let [(brief, has_graph), (whole, had_graph)] =
        [true, false].map(|is_brief| short_report(&dump, is_brief));
    assert!(!has_graph && had_graph && brief.contains("Threads cache 15.95 GiB"), "{brief}");
    assert_eq!(brief, whole);
}

#[test]
fn the_short_report_needs_the_graph_if_objects_other_than_the_jdks_image_hold_much() {
    for (class, needs_graph) in [("app/Pool", true), ("jdk/internal/jimage/BasicImageReader", false)] {
        let mut broker = Broker::new(8);
        broker.thread("remote-log-reader0", &[100 << 20]);
        let buffer = broker.buffer(140 << 20);
        broker.w.class(class, "java/lang/Object", &[("memoryMap", 2)], &[]);
        let holder = broker.w.new_id();
        broker.w.instance(holder, class, &[Value::Ref(buffer)]);
        broker.w.sticky(holder);
        broker.bits.limit = 256 << 20;
        let (text, has_graph) = short_report(&broker.finish().finish(Shape::JDK_17), true);
        assert_eq!((has_graph, text.contains("app.Pool.memoryMap")), (needs_graph, needs_graph), "{text}");
    }
}

/// The published report gives 5.77 GiB for this figure, but it divided the bytes by 10^9, so the unit should be GB.
#[test]
fn the_re_check_is_5_767_168_000_bytes_which_are_5_37_gib() {
    let (heap, account) = read(dump(&[FETCH_MAX_BYTES; 100]));
    let readers = &account.groups[0];
    assert_eq!(
        (readers.name().as_str(), readers.threads, readers.spread.sum),
        ("remote-log readers", 100, 5_767_168_000)
    );
    let text = super::text(&heap, &account);
    assert!(text.contains("5,767,168,000    5.37 GiB") && !text.contains("5.77 GiB"), "{text}");
    let dump = Dump { path: Path::new("heap.hprof"), heap: &heap, account: &account };
    let findings = Diagnosis::of(&Bundle::default(), &[dump]).findings;
    let says = &find(&findings, "thread-buffers").evidence[0].says.en;
    assert_eq!(
        says,
        "remote-log readers: 100 of 100 threads, 5,767,168,000 bytes (5.37 GiB), largest 57,671,680"
    );
    let (properties, _) = weir_doctor::evidence::ServerProperties::parse(
        PROPERTIES.replace("reader.threads=200", "reader.threads=100").as_bytes(),
    );
    let plan = jvm_plan(&JvmInputs {
        properties: &properties,
        heap_bytes: LIMIT,
        direct_bytes: None,
        peers: 19,
        max_cached_buffer_bytes: None,
    });
    let readers = plan.terms.iter().find(|term| term.size_from.en == "fetch.max.bytes=57671680").unwrap();
    assert_eq!((readers.peak_bytes(), human(readers.peak_bytes()).as_str()), (5_767_168_000, "5.37 GiB"));
    // 19 peers with 4 fetchers each are the 76 threads of the incident.
    assert!(plan.terms.iter().any(|term| term.threads == 76));
}
