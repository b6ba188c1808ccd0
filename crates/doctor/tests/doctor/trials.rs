//! The account comes from measured use, and each fix is applied to it. `WEIR_SEED` replays a run.

use serde_json::Value;
use weir_doctor::diagnosis::{Diagnosis, verify};
use weir_doctor::findings::Severity;
use weir_doctor::language::Language;
use weir_doctor::verify::{Options, Verdict, moment_ms};

use super::{bundle, report};

const STORES: &str = "900: 24 2000 org.apache.kafka.streams.state.internals.RocksDBStore\n";

/// A capture without a dump. The sizes are in MiB.
fn captured(heap: u64, used: u64, resident: u64, container: u64) -> String {
    format!(
        "java -Xmx{heap}m org.shop.Main\nmem_limit: {container}m\nName:\tjava\nRssAnon:\t{} kB\n\n\
         7:\n garbage-first heap total {}K, used {}K\n Metaspace used 30000K\n\n7:\n",
        resident << 10,
        heap << 10,
        used << 10
    )
}

fn first_fix(text: &str) -> Value {
    Diagnosis::of(&bundle(text.as_bytes()), &[]).summary_json(Language::English)["fixes"][0].take()
}

fn value(fix: &Value, setting: &str) -> Option<u64> {
    fix["changes"].as_array()?.iter().find(|change| change["setting"] == setting)?["value"].as_u64()
}

#[test]
fn the_objects_that_own_native_memory_explain_a_full_container() {
    for (rows, fix) in [
        ("", "fix 1 set rocksdb.config.setter"),
        ("901: 24 900 org.rocksdb.WriteBufferManager", "fix 1 in the class of rocksdb.config.setter"),
        ("901: 9000 9000 org.rocksdb.RocksIterator", "fix 2 close every iterator"),
        ("901: 9000 9000 java.util.zip.Deflater", "fix 2 close every compression stream"),
    ] {
        let text = report(&format!("{}{STORES}{rows}\n", captured(2048, 500, 3950, 4096)));
        for part in ["is nearly full", "1.83 GiB is native", "unmeasured direct buffers", fix] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}

#[test]
fn a_container_that_is_four_fifths_full_gets_no_warning() {
    for heap in [256, 1024, 3000] {
        let text = captured(heap, 100, 3276, 4096) + STORES;
        assert_eq!(
            Diagnosis::of(&bundle(text.as_bytes()), &[]).headline.severity,
            Some(Severity::Note),
            "{text}"
        );
    }
}

#[test]
fn a_leak_or_an_oversized_heap_is_reported_in_a_small_container() {
    let iterators = "901: 1600 9000 org.rocksdb.RocksIterator\n";
    for (text, part) in [
        (captured(96, 25, 388, 448) + iterators, "fix 1 close every iterator"),
        (captured(320, 25, 420, 448) + iterators, "fix 1 close every iterator"),
        (captured(1024, 500, 660, 768), "warning The JVM can reach"),
    ] {
        assert!(report(&text).contains(part), "{}", report(&text));
    }
}

#[test]
fn a_proposed_heap_holds_the_live_objects() {
    let mut random = weir_testkit::rng();
    for _ in 0..200 {
        let heap = random.u64(256..8192);
        let used = random.u64(1..heap);
        let fix = first_fix(&format!("Reason: OOMKilled\n{}", captured(heap, used, used, heap)));
        match value(&fix, "-Xmx") {
            Some(bytes) => assert!(bytes >= (used << 20) / 2 * 3, "{used}: {fix}"),
            None => assert!(value(&fix, "container") > Some(heap << 20), "{heap}: {fix}"),
        }
        assert!(
            fix["predicted"].is_null() && fix["frees_bytes"].is_null(),
            "limits are no measured use: {fix}"
        );
    }
}

#[test]
fn a_proposed_direct_limit_holds_every_threads_transfer() {
    let log = |consumers: u64, class: &str| {
        let joined = (0..consumers).map(|id| {
            format!("10:00:01 INFO [Consumer clientId=c{id}x, groupId=b] Successfully joined group\n")
        });
        format!(
            "{}java.lang.OutOfMemoryError: Cannot reserve 4000000 bytes of direct buffer memory (allocated: 66000000, limit: \
             67108864)\n\tat sun.nio.ch.{class}(A.java:1)\n\tat sun.nio.ch.IOUtil.read(A.java:1)\n\
             \tat org.apache.kafka.clients.consumer.KafkaConsumer.poll(A.java:1)\n",
            joined.collect::<String>()
        )
    };
    for consumers in [9, 20, 33] {
        let fix = first_fix(&log(consumers, "Util.get"));
        assert!(value(&fix, "-XX:MaxDirectMemorySize") > Some(2 * consumers * 4_000_000), "{fix}");
    }
    let text = report(&log(40, "Util.get"));
    assert!(text.contains("fix 1 restart the JVM with -javaagent") && !text.contains("-Djdk.nio"), "{text}");
    assert!(!report(&log(9, "WeirCache.get")).contains("-javaagent:weir-agent.jar"));
    // Only 256 client ids are kept.
    let limit = |consumers| value(&first_fix(&log(consumers, "Util.get")), "-XX:MaxDirectMemorySize");
    assert!(limit(255) < limit(256) && limit(256) == limit(300));
    // The clients' transfers need not be all that the pool holds.
    for consumers in [1, 9, 40] {
        let text = report(&log(consumers, "Util.get"));
        assert!(!text.contains("predicted use"), "{text}");
    }
}

#[test]
fn any_critical_finding_fails_a_verification_unless_it_is_past() {
    for message in ["Java heap space", "Metaspace", "unable to create native thread"] {
        let text = format!(
            "-Xmx8g -Djdk.nio.maxCachedBufferSize=1048576\njava_nio_direct_memoryused 5\n\
             [2026-05-01 10:00:00,000] ERROR x (y)\njava.lang.OutOfMemoryError: {message}\n"
        );
        let bundle = bundle(text.as_bytes());
        let verdict = |since| {
            verify(&bundle, &[], &Options { since_ms: moment_ms(since), ..Options::default() }).verdict()
        };
        assert_eq!(
            ["", "2026-05-01 09:00:00", "2026-05-01 11:00:00"].map(verdict),
            [Verdict::Fails, Verdict::Fails, Verdict::Passes]
        );
    }
}
