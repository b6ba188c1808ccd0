//! The default report fits on a screen, and promises nothing that was not measured.

use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::language::Language;
use weir_doctor::terminal::Layout;

use super::{bundle, report};

fn inputs() -> impl Iterator<Item = &'static str> {
    let cases = [include_str!("kinds.txt"), include_str!("variants.txt")].into_iter();
    cases
        .flat_map(|text| text.split("=== ").skip(1))
        .map(|case| case.split_once('\n').unwrap().1.split_once("--> ").unwrap().0)
}

#[test]
fn the_short_report_has_three_lines_of_cause_and_one_fix() {
    let mut wrong = Vec::new();
    for input in inputs() {
        let diagnosis = Diagnosis::of(&bundle(input.as_bytes()), &[]);
        for language in [Language::English, Language::Chinese] {
            let text = diagnosis.brief_text(Layout { language, ..Layout::default() });
            let cause = text
                .lines()
                .skip_while(|line| !line.starts_with("  why") && !line.starts_with("  原因"))
                .skip(1);
            wrong.extend(
                (cause.take_while(|line| line.starts_with("   ")).count() >= 3).then(|| text.clone()),
            );
            assert!(
                text.lines().count() <= 24 && !text.contains("fix 3") && text.contains("--verbose"),
                "{text}"
            );
            assert_eq!(
                bundle(text.as_bytes()).evidence().unknown().count(),
                1,
                "a report is not evidence: {text}"
            );
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_short_report_keeps_the_candidate_of_a_wrong_protocol() {
    let mut candidates = 0;
    for input in inputs() {
        let diagnosis = Diagnosis::of(&bundle(input.as_bytes()), &[]);
        if diagnosis.headline.why.as_ref().is_some_and(|why| why.en.contains("usual cause is plaintext")) {
            candidates += 1;
            let text = diagnosis.brief_text(Layout::default());
            let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(words.contains("plaintext sent to a TLS listener"), "{text}");
        }
    }
    assert!(candidates > 3, "{candidates}");
}

#[test]
fn an_unconfirmed_cause_promises_nothing_and_collects_evidence_first() {
    let mut unconfirmed = 0;
    for input in inputs() {
        let diagnosis = Diagnosis::of(&bundle(input.as_bytes()), &[]);
        let text = diagnosis.brief_text(Layout::default());
        if diagnosis.headline.why.as_ref().is_some_and(|why| why.en.contains("Unconfirmed")) {
            unconfirmed += 1;
            assert!(text.contains("Unconfirmed"), "{text}");
            assert!(!text.contains("predicted use") && !text.contains("frees up to"), "{text}");
            assert!(text.find("  collect") < text.find("  fix 1") || !text.contains("  fix 1"), "{text}");
        }
    }
    assert!(unconfirmed > 10, "{unconfirmed}");
}

#[test]
fn the_most_frequent_warning_before_the_failure_is_counted() {
    let warn = |count: usize, words: &str| -> String {
        (0..count)
            .map(|id| {
                format!(
                    "[2026-12-01 10:00:00,000] WARN [Producer clientId=p{id}] {words} id {id} (x.Sender)\n"
                )
            })
            .collect()
    };
    let failure = "java.lang.OutOfMemoryError: Java heap space\n";
    // More kinds of warnings than are kept.
    let rare: String = (0..300)
        .map(|kind| warn(1, &"a".repeat(kind / 2 + 1).replacen('a', ["b", "c"][kind % 2], 1)))
        .collect();
    let text = report(
        &[&rare, &warn(12, "Slow"), &warn(30, "Lost password=canary"), failure, &warn(99, "Later")].concat(),
    );
    assert!(text.contains("a warning, 30 times") && !text.contains("Lost"), "{text}");
    assert!(!report(&(warn(9, "Slow") + failure)).contains("a warning,"));
    let text = report(&[&warn(40, "Slow"), &warn(20, "Got error, splitting and retrying"), failure].concat());
    assert!(
        text.contains("fix 1 set batch.size=16384 in the producer") && !text.contains("buffer.memory="),
        "{text}"
    );
}
