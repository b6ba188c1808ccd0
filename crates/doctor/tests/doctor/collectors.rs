//! A log gives the same findings in the prefix or the wrapper of any collector, and a refusal names the format.

use serde_json::json;
use weir_doctor::diagnosis::Diagnosis;

use super::{bundle, report};

const LOG: &str = "[2026-05-01 10:00:00,000] INFO KafkaConfig values: \n\
    \tfetch.max.bytes = 3604480\n\tnum.network.threads = 10\n\tremote.log.reader.threads = 50\n\
    \tremote.log.storage.system.enable = true\n (kafka.server.KafkaConfig)\n\
    [2026-05-01 10:00:01,000] INFO ConsumerConfig values: \n\
    \tclient.id = metadata\n\tfetch.max.bytes = 52428800\n (org.apache.kafka.clients.consumer.ConsumerConfig)\n\
    [2026-05-01 10:05:00,000] ERROR Uncaught exception in thread \"remote-log-reader-3\" (kafka.Utils)\n\
    java.lang.OutOfMemoryError: Cannot reserve 3000000 bytes of direct buffer memory (allocated: 266940274, limit: 268435456)\n\
    \tat java.base/java.nio.Bits.reserveMemory(Bits.java:178)\n\
    \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\
    \tat kafka.log.remote.RemoteLogReader.call(RemoteLogReader.java:1)\n";

fn csv(line: &str) -> String {
    format!("\"{}\"", line.replace('"', "\"\""))
}

/// Each gets a time and a line.
const WRAPPERS: [fn(&str, &str) -> String; 15] = [
    |_, line| format!("kafka-0 kafka {line}"),
    |time, line| format!("kafka-7d9f8-x{} kafka {line}", &time[17..19]),
    |_, line| format!("kafka.1.x8y7z6@node-2    | {line}"),
    |time, line| format!("{} {} {line}", &time[..10], &time[11..19]),
    |time, line| format!("{time} broker-1/abc {line}"),
    |time, line| format!("{time} {{pod=\"kafka-0\"}} {line}"),
    |time, line| format!("{time}\ti-0a1b\t{}", line.trim_start()),
    |time, line| json!({"labels": {"pod": "kafka-0"}, "line": line, "timestamp": time}).to_string(),
    |time, line| json!({"result": {"_raw": line, "_time": time}}).to_string(),
    |time, line| json!({"Body": line, "level": "info", "message": "stdout", "at": time}).to_string(),
    |time, line| format!("\"{time}\",{}", csv(line)),
    |time, line| format!("{time};{};kafka-0", csv(line)),
    |time, line| {
        format!("{time},{},kafka-0", if line.contains([',', '"']) { csv(line) } else { line.to_owned() })
    },
    |time, line| format!("ts={time} pod=kafka-0 msg={} stream=stdout", json!(line)),
    |time, line| format!("kafka-0 kafka {}", json!({"log": line, "time": time})),
];

fn essence(text: &str) -> String {
    let bundle = bundle(text.as_bytes());
    let findings = Diagnosis::of(&bundle, &[]).findings;
    let findings: Vec<_> =
        findings.iter().map(|found| (&found.title.en, &found.cause.en, &found.remedies)).collect();
    format!("{findings:?} {:?} {:?}", bundle.remarks_on_settings(), bundle.evidence().files[0].problems)
}

#[test]
fn a_wrapped_log_gives_the_result_of_the_plain_one() {
    let mut random = weir_testkit::rng();
    assert!(essence(LOG).contains("50 remote-log readers × 3.44 MiB"), "{}", essence(LOG));
    // The second layout has no entry that would show the wrapping.
    for log in [LOG.to_owned(), LOG.replace("[2026", "2026").replace(",000] ", ",000 [main] ")] {
        // More lines than are held back come first.
        let log =
            "[2026-05-01 09:00:00,000] INFO Started (kafka.Kafka)\n".repeat(random.usize(..2) * 600) + &log;
        let expected = essence(&log);
        for wrap in WRAPPERS {
            let mut time = || format!("2026-05-01T10:05:{:02}.{}Z", random.u8(..60), random.u32(..1_000_000));
            let text: String = log.lines().map(|line| wrap(&time(), line) + "\n").collect();
            assert_eq!(essence(&text), expected, "{text}");
        }
    }
}

#[test]
fn a_record_may_have_a_whole_entry() {
    let entries = LOG.replace("\n[", "\0[");
    let time = "2026-05-01T10:05:00.1Z";
    for wrap in &WRAPPERS[7..14] {
        let text: String = entries.split('\0').map(|entry| wrap(time, entry) + "\n").collect();
        assert_eq!(essence(&text), essence(LOG), "{text}");
    }
    let newest_first: Vec<_> =
        LOG.lines().rev().zip((0..99).rev()).map(|(line, at)| json!([at.to_string(), line])).collect();
    let response = json!({"data": {"result": [{"stream": {"pod": "kafka-0"}, "values": newest_first}]}});
    assert_eq!(essence(&response.to_string()), essence(LOG));
}

#[test]
fn more_sources_than_are_remembered_lose_nothing() {
    let source = |index: usize| "x".repeat(index + 1);
    let idle =
        |index| format!("{} [2026-05-01 09:00:00,000] INFO Started (kafka.Kafka)\n", source(index)).repeat(2);
    let text: String =
        (0..40).map(idle).chain(LOG.lines().map(|line| format!("kafka-0 kafka {line}\n"))).collect();
    assert_eq!(essence(&text), essence(LOG));
}

#[test]
fn what_is_not_a_wrapping_stays() {
    let flat = "10:00 worker java.lang.OutOfMemoryError: Metaspace at app.Main.load(Main.java:1)\n".repeat(2);
    for text in [flat.replace(" at ", ", at "), flat] {
        assert!(report(&text).contains("metaspace-exhausted"), "{text}");
    }
    let commented = "# java.io.IOException\n# at app.Main.load(Main.java:1)\n# num.io.threads=99\nnum.network.threads=4\n";
    assert_eq!(
        bundle(commented.as_bytes()).evidence().server_properties[0].value.text("num.io.threads"),
        None
    );
}

#[test]
fn corrupt_wrappers_cause_no_panic() {
    let wrapped = |wrap: fn(&str, &str) -> String| {
        LOG.lines().map(|line| wrap("2026-05-01T10:05:00.1Z", line) + "\n").collect::<String>()
    };
    weir_testkit::fuzz(&WRAPPERS.map(|wrap| wrapped(wrap).into_bytes()), 150, weir_doctor::fuzz::fuzz_bundle);
}

#[test]
fn a_refusal_names_the_format() {
    for (bytes, name) in [
        (&b"\0\x12portable heap dump\0\0\0\x06"[..], "OpenJ9"),
        (b"\xfd7zXZ\0\0\x04", "xz -d"),
        (b"BZh91AY&SYabc", "bzip2 -d"),
        (b"\x28\xb5\x2f\xfdabc", "zstd -d"),
        (b"7z\xbc\xaf\x27\x1c\0\x04", "the 7z format"),
        (b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x04\0", "a core dump"),
        (b"FLR\0\0\x02", "a JFR recording"),
        (b"\x89PNG\r\n", "an image"),
    ] {
        let bundle = bundle(bytes);
        let problems = &bundle.evidence().files[0].problems;
        assert!(
            problems.first().is_some_and(|problem| problem.text.en.contains(name)),
            "{name}: {problems:?}"
        );
    }
}
