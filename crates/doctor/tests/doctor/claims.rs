//! A fix claims only what it does, and a report quotes nothing that may be a record or a password.

use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::findings::evidence_text;
use weir_doctor::terminal::Layout;

use super::{bundle, report};

const ENTRY: &str = "[2026-12-01 10:00:00,000]";
const FULL_HEAP: &str = "java.lang.OutOfMemoryError: Java heap space\n";

fn brief(input: &str) -> String {
    let text = Diagnosis::of(&bundle(input.as_bytes()), &[]).brief_text(Layout::default());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn nettys_leak_report_names_the_method_if_it_precedes_the_failure() {
    let leak = format!(
        "{ENTRY} ERROR LEAK: ByteBuf.release() was not called before it's garbage-collected.\nRecent access records:\n#1:\n\
         \tapp.Writer.flush(Writer.java:1)\nCreated at:\n\tio.netty.buffer.PooledByteBufAllocator.newDirectBuffer(P.java:1)\n\
         \tapp.Bridge.encode(Bridge.java:4)\n\tapp.Bridge.main(Bridge.java:9)\n (io.netty.util.ResourceLeakDetector)\n"
    );
    for (failure, limit) in [
        (
            "io.netty.util.internal.OutOfDirectMemoryError: failed to allocate 16777216 byte(s) of direct memory (used: 67108864, max: 67108864)\n",
            "set -Dio.netty.maxDirectMemory",
        ),
        (
            "java.lang.OutOfMemoryError: Cannot reserve 4194304 bytes of direct buffer memory (allocated: 67100000, limit: 67108864)\n\
             \tat java.nio.Bits.reserveMemory(Bits.java:1)\n\tat io.netty.buffer.PoolArena$DirectArena.newChunk(PoolArena.java:1)\n",
            "shrink Netty's pool",
        ),
    ] {
        let text = brief(&format!("{leak}{ENTRY} ERROR Could not publish (app.Bridge)\n{failure}"));
        assert!(text.contains("fix 1 release every ByteBuf that app.Bridge.encode allocates"), "{text}");
        assert!(text.contains("release() was not called") && !text.contains("frees"), "{text}");
        assert!(!report(failure).contains("release every") && !report(failure).contains("frees"));
        let logged = format!("{ENTRY} ERROR Could not publish (app.Bridge)\n{failure}");
        let text = report(&format!("{leak}{logged}"));
        assert!(text.contains(&format!("fix 2 {limit}")), "{text}");
        for late in [format!("{logged}{leak}"), leak.replace("12-01", "12-30") + &logged] {
            let text = report(&late);
            assert!(text.contains(limit) && !text.contains("release every"), "{text}");
            assert!(text.contains("release() was not") && !brief(&late).contains("release()"), "{text}");
        }
    }
}

#[test]
fn another_librarys_leak_report_is_evidence() {
    let text = report(&format!(
        "{ENTRY} WARN Connection leak detection triggered for canary (com.zaxxer.hikari.pool.ProxyLeakTask)\n\
         java.lang.Exception: Apparent connection leak detected\n\tat com.zaxxer.hikari.HikariDataSource.getConnection(H.java:1)\n\
         \tat app.Orders.load(Orders.java:1)\n{ENTRY} ERROR Failed (app.Main)\n{FULL_HEAP}"
    ));
    assert!(text.contains("a leak report of HikariCP (×1) for an object from app.Orders.load"), "{text}");
    assert!(!text.contains("canary"), "{text}");
}

#[test]
fn a_record_that_the_cleaner_cannot_expand_is_already_stored() {
    let failure = |caller: &str| {
        format!(
            "{FULL_HEAP}\tat org.apache.kafka.common.record.DefaultRecord.readFrom(D.java:1)\n\tat {caller}(A.java:1)\n"
        )
    };
    let text = report(&failure("kafka.log.LogCleaner$CleanerThread.doWork"));
    assert!(text.contains("compaction has stopped") && text.contains("from being compacted"), "{text}");
    assert!(!report(&failure("kafka.server.KafkaRequestHandler.run")).contains("compaction has stopped"));
}

#[test]
fn a_warning_that_only_mentions_a_leak_is_no_report() {
    for warning in [
        "Leak detection is disabled (com.zaxxer.hikari.HikariConfig)",
        "Bad ticket: a memory leak (app.Desk)",
    ] {
        let text = report(&format!("{ENTRY} WARN {warning}\n{ENTRY} ERROR Failed (app.Main)\n{FULL_HEAP}"));
        assert!(!text.contains("leak report"), "{text}");
    }
}

#[test]
fn a_leak_report_joins_only_a_cause_that_is_open() {
    for (failure, is_open) in [(FULL_HEAP, true), ("java.lang.OutOfMemoryError: Metaspace\n", false)] {
        let log = format!(
            "{ENTRY} WARN Connection leak detection triggered (app.Pool)\n{ENTRY} ERROR Failed (app.Main)\n{failure}"
        );
        let finding = &Diagnosis::of(&bundle(log.as_bytes()), &[]).findings[0];
        assert_eq!(finding.cause.en.contains("leak report"), is_open, "{finding:?}");
        assert!(finding.evidence.iter().any(|proof| proof.says.en.contains("leak report")), "{finding:?}");
    }
}

#[test]
fn only_the_jvms_words_and_known_names_are_quoted() {
    let error = "java.lang.OutOfMemoryError";
    for (log, quoted) in [
        (
            format!("{ENTRY} ERROR Bad ticket {error}: Bob CANARY (app.Desk)\n"),
            "OutOfMemoryError: … (line 1)",
        ),
        (format!("{ENTRY} ERROR Failed (app.Desk)\n{error}: for CANARY\n"), "OutOfMemoryError: … (line 2)"),
        (format!("{error}: CANARY: Map failed\n"), "OutOfMemoryError: Map failed"),
        (
            format!("{ENTRY} [CANARY@example] [customer CANARY] [CANARY] ERROR Failed\n{FULL_HEAP}"),
            "thread unknown",
        ),
        (
            format!("{ENTRY} [CANARY] [pool-1-thread-2] ERROR Failed\n{FULL_HEAP}"),
            "failed in pool-1-thread-2",
        ),
        (
            format!("{ENTRY} WARN Rejected (bob.smith.CANARY5)\n").repeat(200) + FULL_HEAP,
            "a warning, 200 times",
        ),
        (format!("{ENTRY} [CANARY-worker-1] [kafka-CANARY] ERROR Failed\n{FULL_HEAP}"), "thread unknown"),
        (format!("Exception in thread \"CANARY\" {FULL_HEAP}"), "thread unknown"),
        (format!("{ENTRY} ERROR No key kafka-x-thread-CANARY\n{FULL_HEAP}"), "thread unknown"),
        (format!("{ENTRY} [pool-1-thread-2-CANARY] ERROR Failed\n{FULL_HEAP}"), "failed in pool-1-thread-2…"),
        (
            format!("{ENTRY} WARN Rejected (bob.CANARYSmith)\n").repeat(200) + FULL_HEAP,
            "a warning, 200 times",
        ),
        (
            format!("{ENTRY} WARN org.apache.kafka.CANARYSmith: rejected\n").repeat(200) + FULL_HEAP,
            "a warning of Kafka, 200 times",
        ),
        (
            format!("{ENTRY} WARN LEAK: (bob.CANARYSmith)\n{ENTRY} ERROR Failed\n{FULL_HEAP}"),
            "a leak report (×1)",
        ),
    ] {
        let text = report(&log);
        assert!(text.contains(quoted) && !text.contains("CANARY"), "{text}");
    }
}

#[test]
fn a_buffer_that_was_never_allocated_frees_nothing() {
    let text = report(&format!(
        "{FULL_HEAP}\tat kafka.log.SkimpyOffsetMap.<init>(S.java:1)\n\nlog.dirs=/data\nlog.cleaner.dedupe.buffer.size=536870912\n"
    ));
    assert!(
        text.contains("set log.cleaner.dedupe.buffer.size=16777216") && !text.contains("frees"),
        "{text}"
    );
}

#[test]
fn text_in_an_unknown_encoding_gets_the_advice_to_convert_it() {
    let text: Vec<_> =
        "num.io.threads=8\r\nlog.dirs=/data\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let files = evidence_text(bundle(&text).evidence(), Layout::default());
    assert!(files.contains("convert it to UTF-8"), "{files}");
}
