//! Tests of the doctor on evidence in the forms in which people send it: pasted, mixed, quoted and archived.

mod agent;
mod agreement;
mod archives;
mod assumptions;
mod claims;
mod collectors;
mod corrupt_files;
mod dumps;
mod incident;
mod invariance;
mod jvm;
mod known_causes;
mod layers;
mod short_report;
mod trials;
mod variants;
mod victims;

use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::Bundle;
use weir_doctor::findings::evidence_text;
use weir_doctor::heap::{Heap, Options, Progress};
use weir_doctor::hprof::Origin;
use weir_doctor::jvm_plan::WhatIf;
use weir_doctor::terminal::Layout;
use weir_doctor::{DoctorError, graph};

/// Reads a dump as for a failure of direct memory.
fn read_native(origin: &Origin, options: &Options) -> Result<Heap, DoctorError> {
    Ok(graph::read(origin, options, |_, _| false, &Progress::default(), &|_| ())?.0)
}

fn bundle(bytes: &[u8]) -> Bundle {
    Bundle::of_readers([("report", bytes)])
}

/// Diagnoses `input` and returns the text report joined into one line. Also checks that every setting that the report
/// recommends is valid.
fn report(input: &str) -> String {
    let bundle = bundle(input.as_bytes());
    let diagnosis = Diagnosis::of(&bundle, &[]);
    for remedy in diagnosis.findings.iter().flat_map(|finding| &finding.remedies) {
        let words = remedy
            .action
            .en
            .split(' ')
            .map(|word| word.trim_start_matches("-D").trim_end_matches([',', ';']));
        let of_others = [
            "io.netty",
            "vm.",
            "-XX:",
            "MALLOC",
            "rsm.",
            "s3.",
            "buffer.memory",
            "batch.size",
            "consumer.override.",
            "-javaagent",
            "memory=auto",
            "window=",
            "max.queue.",
            "useCursor",
            "selectMethod",
        ];
        for setting in
            words.filter(|word| word.contains('=') && !of_others.iter().any(|start| word.starts_with(start)))
        {
            assert_eq!(WhatIf::default().set(setting), Ok(()), "{setting}");
        }
    }
    let layout = Layout::default();
    let text = diagnosis.summary_text(layout)
        + &evidence_text(bundle.evidence(), layout)
        + &diagnosis.findings_text(layout);
    assert_eq!(self::bundle(text.as_bytes()).evidence().unknown().count(), 1, "a report is not evidence");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Runs the cases of a text file. Each has a line `=== name`, the input, and a line `--> expected | !unexpected` with
/// phrases that the report must or must not contain.
#[test]
fn every_kind_of_report_gets_its_diagnosis() {
    let mut wrong = Vec::new();
    for case in include_str!("kinds.txt").split("=== ").skip(1) {
        let (name, rest) = case.split_once('\n').unwrap();
        let (input, expected) = rest.split_once("--> ").unwrap();
        let text = report(input);
        let missed = expected
            .trim()
            .split(" | ")
            .filter(|part| text.contains(part.trim_start_matches('!')) == part.starts_with('!'));
        wrong.extend(missed.map(|part| format!("{name}: {part}\n{text}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn the_reference_incident_is_diagnosed_from_a_written_report() {
    for input in
        [include_str!("../corpus/bundle/incident-zh.md"), include_str!("../corpus/bundle/incident-en.md")]
    {
        let text = report(input);
        for part in [
            "77,908,729 bytes requested, 42.86 MiB free of 16.00 GiB (44,944,733 bytes free) why",
            "1 allocation failed in network threads",
            "(1) 200 remote-log readers × fetch.max.bytes; (2) the uncapped JDK cache",
            "(3) 40 network threads × 100 MiB requests",
            "fix 1 run java -jar weir-agent.jar attach PID",
            "-Djdk.nio.maxCachedBufferSize=1048576",
            "fix 3 lower remote.log.reader.threads (now 200) towards 10",
            "not counted as in effect",
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part}: {text}");
        }
        for part in
            ["heap-exhausted", "unknown-out-of-memory", "explicit-gc", "raise -XX", "conflict", "unread"]
        {
            assert!(!text.contains(part), "{part}: {text}");
        }
        let summary = Diagnosis::of(&bundle(input.as_bytes()), &[]).summary_text(Layout::default());
        assert!(summary.lines().take_while(|line| !line.is_empty()).count() <= 24, "{summary}");
    }
}

#[test]
fn a_page_without_a_dump_has_the_chart_and_marks_options_as_code() {
    let bundle = bundle(include_bytes!("../corpus/bundle/incident-zh.md"));
    let page = Diagnosis::of(&bundle, &[]).html(bundle.evidence(), &[], Layout::default().language);
    assert!(page.contains("data-bytes=\"17134924451\""), "{page}");
    assert!(page.contains("<code class=\"option\">-Djdk.nio.maxCachedBufferSize=1048576</code>"), "{page}");
    assert!(page.find("id=\"findings\"") < page.find("id=\"areas\""), "{page}");
}

#[test]
fn a_client_is_identified_below_a_deep_stack() {
    let input = format!(
        "java.lang.OutOfMemoryError: Java heap space\n{}\tat org.apache.kafka.clients.consumer.KafkaConsumer.poll(K.java:1)\n",
        "\tat org.shop.Decoder.read(Decoder.java:1)\n".repeat(60)
    );
    assert!(report(&input).contains("1 allocation failed in a Kafka client"));
}

#[test]
fn long_inputs_reach_their_limits_without_hiding_a_later_error() {
    let thread_dump =
        format!("Full thread dump x\n{}JNI global refs: 1\n", "\"t\" #1 prio=5\n".repeat(15_000));
    let json = format!("{{\n{}}}\n", format!("\"a\": \"{}\",\n", "x".repeat(1000)).repeat(600));
    let input = thread_dump.repeat(3)
        + &json
        + &"-Xmx1g\nWe suggest -Xmx2g\n".repeat(300)
        + "java.lang.OutOfMemoryError: Metaspace";
    let bundle = bundle(input.as_bytes());
    let evidence = bundle.evidence();
    assert_eq!(evidence.thread_prints.iter().map(|print| print.value.threads.len()).sum::<usize>(), 30_000);
    let problems = format!("{:?}", evidence.files[0].problems);
    assert!(
        problems.contains("above 524288 bytes") && problems.contains("more than 200 outputs"),
        "{problems}"
    );
    assert_eq!(bundle.remarks_on_settings().len(), 32);
    assert_eq!(Diagnosis::of(&bundle, &[]).findings[0].id, "metaspace-exhausted");
}

#[test]
fn the_java_agent_is_a_fix_only_if_it_saves_memory() {
    let offers_agent = |fetch_bytes: u64| {
        let text = report(&format!(
            "java.lang.OutOfMemoryError: Java heap space\n\
             \tat org.apache.kafka.clients.consumer.KafkaConsumer.poll(KafkaConsumer.java:1)\n\n\
             group.id=a\nfetch.max.bytes={fetch_bytes}\n"
        ));
        text.contains("fix 2 start the JVM with -javaagent:weir-agent.jar=memory=auto")
    };
    assert!(offers_agent(200 << 20));
    assert!(!offers_agent(8 << 20));
}
