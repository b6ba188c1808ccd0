//! A figure that rests on an assumed setting stays out of the headline and the fixes.

use std::collections::BTreeSet;

use regex::Regex;
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::language::Language;

use super::{bundle, report};

/// The figures of the headline and of all fixes, apart from those that are quoted as a default.
fn figures(input: &str) -> BTreeSet<String> {
    let diagnosis = Diagnosis::of(&bundle(input.as_bytes()), &[]);
    let mut text = diagnosis.headline.to_json(Language::default()).to_string();
    text.extend(
        diagnosis.findings.iter().map(|found| found.to_json(Language::default())["remedies"].to_string()),
    );
    let figure = Regex::new(r"\(default[^)]*\)|[\d.]+ MiB \(default|(\d+(?:[.,]\d+)*)").unwrap();
    figure.captures_iter(&text).filter_map(|found| Some(found.get(1)?.as_str().to_owned())).collect()
}

/// A figure rests on a setting if it changes with its value. `settings` has each name with its default.
fn check(evidence: &str, settings: &[(&str, u64)]) {
    for (name, default) in settings {
        let others = settings.iter().filter(|(other, _)| other != name);
        let others: String = others.map(|(other, value)| format!("{other}={value}\n")).collect();
        let excerpt = format!("{evidence}\n{others}");
        let [usual, raised] =
            [*default, default * 3 / 2].map(|value| figures(&format!("{excerpt}{name}={value}\n")));
        let dependent = &usual - &raised;
        assert!(!dependent.is_empty(), "no figure depends on {name}: {}", report(&excerpt));
        assert_eq!(&dependent & &figures(&excerpt), BTreeSet::new(), "{name}: {}", report(&excerpt));
    }
}

fn failure(message: &str, stack: &str) -> String {
    let frames: String = stack.split(' ').map(|frame| format!("\tat {frame}(A.java:1)\n")).collect();
    format!("java.lang.OutOfMemoryError: {message}\n{frames}\n")
}

const FETCH: (&str, u64) = ("fetch.max.bytes", 57_671_680);
const REQUEST: (&str, u64) = ("socket.request.max.bytes", 104_857_600);

#[test]
fn direct_memory_is_not_sized_on_defaults() {
    let receive = |used: u64, limit: u64| {
        let message = format!(
            "Cannot reserve 60000000 bytes of direct buffer memory (allocated: {used}, limit: {limit})"
        );
        failure(&message, "sun.nio.ch.Util.getTemporaryDirectBuffer kafka.network.Processor.poll")
    };
    for listeners in ["", "listeners=PLAINTEXT://:9092\n"] {
        let threads = "remote.log.reader.threads=200\nnum.network.threads=40\nnum.io.threads=9\nmessage.max.bytes=2000000\n";
        check(&(receive(17_170_000_000, 16 << 30) + listeners + threads), &[FETCH, REQUEST]);
        check(&(receive(8192, 54 << 20) + listeners), &[("num.network.threads", 3), ("num.io.threads", 8)]);
    }
    let poll = failure(
        "Direct buffer memory",
        "sun.nio.ch.Util.getTemporaryDirectBuffer org.apache.kafka.clients.consumer.KafkaConsumer.poll",
    );
    check(&(poll + "-XX:MaxDirectMemorySize=20m\ngroup.id=a"), &[("fetch.max.bytes", 50 << 20)]);
}

#[test]
fn the_heap_is_not_sized_on_defaults() {
    let heap = |frame| failure("Java heap space", frame) + "-Xmx400m\n";
    check(&heap("kafka.log.SkimpyOffsetMap.<init>"), &[("log.cleaner.dedupe.buffer.size", 128 << 20)]);
    check(&heap("io.confluent.connect.s3.storage.S3OutputStream.<init>"), &[("s3.part.size", 25 << 20)]);
}

#[test]
fn a_consumers_worst_case_needs_the_number_of_brokers() {
    let poll = failure("Java heap space", "org.apache.kafka.clients.consumer.KafkaConsumer.poll");
    let input = format!("{poll}-Xmx256m\ngroup.id=a\nfetch.max.bytes=314572800\n");
    assert!(!figures(&input).contains("900.00"), "{}", report(&input));
    assert!(report(&input).contains("which suits up to 3 brokers"), "{}", report(&input));
    assert!(figures(&(input + "\nWe have 3 brokers.\n")).contains("900.00"));
}

#[test]
fn a_whole_file_shows_that_a_setting_has_its_default() {
    let text =
        report("-Xmx16g\nlog.dirs=/data\nlisteners=PLAINTEXT://:9092\nremote.log.reader.threads=300\n");
    assert!(text.contains("set remote.log.reader.threads=37 (now 300)"), "{text}");
}
