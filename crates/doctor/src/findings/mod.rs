//! Findings: what the evidence means, why, and what helps, each rule in a file of its own.
//!
//! A rule is a pure function of the facts. It says only what its evidence supports and cites every file and line. On a
//! healthy broker no rule says more than a note.

mod cached_buffer_setting;
mod cleaner_map;
mod client_response;
mod container_limit;
mod direct_exhausted;
mod explicit_gc_disabled;
mod failure_loop;
mod failures;
mod foreign_protocol;
mod garbage;
mod headline;
mod heap_allocation;
mod heap_exhausted;
mod heap_holders;
mod heap_not_reserved;
mod heap_owner;
mod held_buffers;
mod kip72_off;
mod known_cause;
mod limit_in_force;
mod map_count;
mod metaspace_exhausted;
mod netty_limit;
mod no_more_threads;
mod oom_flags;
mod plan_over_limit;
mod pool_depleted;
mod pool_level;
mod render;
mod resident_gap;
mod several_processes;
mod thread_buffers;
mod uncounted_buffers;
mod unknown_error;
mod waiting_threads;

use serde_json::{Value, json};

pub(crate) use cached_buffer_setting::traps as cached_buffer_traps;
pub use headline::Headline;
pub use render::evidence_text;
pub(crate) use render::{findings_text, headline_text, no_finding, proofs};

use crate::fixes::explanation::{is_open, is_unconfirmed};
use crate::fixes::{self, CAP_BYTES, Fix, TRANSFER_BYTES, trial};
use crate::format::{exact, human};
use crate::graph::Holder;
use crate::language::{Language, Text, text};
use crate::model::{Cited, Dump, Facts, LimitReason, Model, Proof, decode_size, proof_json};

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The finding is about a failure that has happened or is about to happen.
    Critical,
    /// The finding is about something that will fail under enough load.
    Warning,
    /// Information that needs no immediate action.
    Note,
}

impl Severity {
    /// The severity's name: `critical`, `warning` or `note`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }

    /// The severity's label for `count` findings, in the plural where needed.
    pub(crate) fn counted(self, count: usize) -> Text {
        match self {
            Self::Warning if count != 1 => text!("warnings", "警告"),
            Self::Note if count != 1 => text!("notes", "提示"),
            _ => self.label(),
        }
    }

    /// The severity's label in a report.
    pub fn label(self) -> Text {
        match self {
            Self::Critical => text!("critical", "严重"),
            Self::Warning => text!("warning", "警告"),
            Self::Note => text!("note", "提示"),
        }
    }
}

/// A problem or observation that a rule derived from the evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Stable name of the rule, for scripts.
    pub id: &'static str,
    /// How serious the finding is.
    pub severity: Severity,
    /// A one-line summary of the finding.
    pub title: Text,
    /// The text that explains what caused the problem in this finding.
    pub cause: Text,
    /// The places in the evidence that support the finding.
    pub evidence: Vec<Proof>,
    /// The recommended fixes, best first.
    pub remedies: Vec<Fix>,
}

impl Finding {
    /// Returns the largest number of bytes that a single fix of this finding frees.
    pub fn frees_bytes(&self) -> u64 {
        self.remedies.iter().filter_map(|remedy| remedy.frees_bytes).max().unwrap_or(0)
    }

    /// The finding as JSON.
    pub fn to_json(&self, language: Language) -> Value {
        let remedies: Vec<_> = self.remedies.iter().map(|remedy| remedy.to_json(language)).collect();
        let evidence: Vec<_> = self.evidence.iter().map(|proof| proof_json(proof, language)).collect();
        json!({
            "id": self.id,
            "severity": self.severity.name(),
            "title": self.title.get(language),
            "cause": self.cause.get(language),
            "evidence": evidence,
            "remedies": remedies,
        })
    }
}

/// The ids of the failures whose evidence is in the running process, so that an attach or a restart destroys it.
const CAPTURED: [&str; 2] = ["direct-memory-exhausted", "container-limit"];

/// A rule derives findings from the facts.
type Rule = fn(&Facts<'_>) -> Vec<Finding>;

const RULES: [Rule; 11] = [
    waiting_threads::find,
    garbage::find,
    failure_loop::find,
    explicit_gc_disabled::find,
    cached_buffer_setting::find,
    pool_level::find,
    map_count::find,
    heap_not_reserved::find,
    pool_depleted::find,
    oom_flags::find,
    limit_in_force::find,
];

/// Applies every diagnosis rule to the text evidence and the heap dumps. Findings are sorted by severity, then with failures
/// first, then by the bytes that a fix frees. It also returns the holder of the heap, if one is a cause.
pub(crate) fn apply_rules<'a>(model: &'a Model<'a>) -> (Vec<Finding>, Option<&'a Holder>) {
    let Model { facts, details, .. } = *model;
    let mut findings: Vec<_> = direct_exhausted::find(model).into_iter().collect();
    findings.extend(
        [thread_buffers::find, uncounted_buffers::find, foreign_protocol::find]
            .iter()
            .flat_map(|rule| rule(model)),
    );
    findings.extend(RULES.iter().flat_map(|rule| rule(facts)));
    findings.extend(plan_over_limit::find(model));
    let sized = [no_more_threads::find, metaspace_exhausted::find, container_limit::find, resident_gap::find];
    findings.extend(sized.iter().filter_map(|rule| rule(model)));
    let (heap, holder) = heap_exhausted::find(model).or_else(|| heap_holders::nearly_full(model)).unzip();
    findings.extend(netty_limit::find(model).into_iter().chain(held_buffers::find(model)));
    findings.extend(heap.or_else(|| known_cause::find(model)));
    findings.extend(cleaner_map::find(model));
    findings.extend(kip72_off::find(facts));
    findings.extend(unknown_error::find(facts, details));
    findings.extend(several_processes::find(facts));
    for Finding { id, cause, remedies, .. } in &mut findings {
        *remedies = trial::passed(model, std::mem::take(remedies));
        if is_unconfirmed(cause) {
            trial::without_proof(model, remedies, CAPTURED.contains(id));
        }
    }
    findings.sort_by_key(|finding| {
        let effect_bytes = finding.remedies.iter().filter_map(Fix::effect_bytes).max();
        (finding.severity, headline::rank(finding), std::cmp::Reverse(effect_bytes))
    });
    if let Some(failure) = findings.first_mut().filter(|first| first.severity != Severity::Note) {
        let is_open = is_open(&failure.cause);
        for of_netty in [true, false] {
            let Some((proof, _)) = model.leak(of_netty).filter(|it| !failure.evidence.contains(&it.0)) else {
                continue;
            };
            if is_open && !model.is_late_leak(of_netty) {
                failure.cause = Text::join([&failure.cause, &proof.says], " ", "");
            }
            failure.evidence.push(proof);
        }
    }
    (findings, holder.flatten())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use super::*;
    use crate::account::Account;
    use crate::diagnosis::Diagnosis;
    use crate::evidence::Bundle;
    use crate::heap::{Allocation, Books, Heap, Held, Thread};

    /// Reads each of `texts` as a separate file.
    pub(crate) fn bundle(texts: &[&str]) -> Bundle {
        Bundle::of_readers((0..).zip(texts).map(|(index, text)| (format!("file-{index}"), text.as_bytes())))
    }

    pub(crate) fn findings(texts: &[&str]) -> Vec<Finding> {
        let bundle = bundle(texts);
        assert_eq!(bundle.evidence.unknown().count(), 0, "{:?}", bundle.evidence.files);
        checked(Diagnosis::of(&bundle, &[]).findings)
    }

    pub(crate) fn findings_of_dump(heap: &Heap, texts: &[&str]) -> Vec<Finding> {
        let dump = Dump { path: Path::new("heap.hprof"), heap, account: &Account::of(heap) };
        checked(Diagnosis::of(&bundle(texts), &[dump]).findings)
    }

    pub(crate) fn thread(name: &str) -> Thread {
        Thread { id: 1, name: Some(name.to_owned()), class: "java.lang.Thread".to_owned(), caches: 1 }
    }

    pub(crate) fn buffer(bytes: u64, held: Held, books: Books) -> Allocation {
        Allocation {
            id: 1,
            class: "java.nio.DirectByteBuffer".into(),
            bytes,
            capacity: bytes,
            limit: 0,
            position: 0,
            address: 0,
            views: 0,
            books,
            held,
            file: None,
        }
    }

    fn checked(findings: Vec<Finding>) -> Vec<Finding> {
        for finding in &findings {
            for text in [&finding.title, &finding.cause] {
                assert!(!text.en.is_empty() && !text.zh.is_empty(), "{finding:?}");
                assert!(!text.zh.is_ascii(), "{finding:?}");
            }
            assert!(!finding.evidence.is_empty(), "{} cites nothing", finding.id);
        }
        findings
    }

    /// Runs all diagnosis rules on the evidence in `texts`, and returns the only finding of the rule `id`, if there is one.
    pub(crate) fn one(id: &str, texts: &[&str]) -> Option<Finding> {
        let mut found: Vec<_> = findings(texts).into_iter().filter(|finding| finding.id == id).collect();
        assert!(found.len() <= 1, "{found:?}");
        found.pop()
    }

    #[test]
    fn a_healthy_broker_gets_notes_only() {
        let found = findings(&[
            "-XX:MaxHeapSize=1073741824 -XX:+UseG1GC -XX:+ExplicitGCInvokesConcurrent \n",
            "listeners=PLAINTEXT://:9092\nprocess.roles=broker\n",
            "jvm_buffer_pool_used_bytes{pool=\"direct\"} 1048576\njvm_buffer_pool_used_buffers{pool=\"mapped\"} 200\n\
             kafka_network_socketserver_memorypoolavailable 9.223372036854775807E18\n\
             kafka_network_socketserver_memorypoolused 0\nkafka_server_socket_server_metrics_memorypoolavgdepletedpercent 0.0\n",
            "[2026-11-30 11:57:23,123] INFO fine (kafka.server.KafkaServer)\n",
        ]);
        assert!(!found.is_empty());
        assert!(found.iter().all(|finding| finding.severity == Severity::Note), "{found:#?}");
    }

    /// The published figures of an incident: Kafka 3.9.2 on JDK 17 with -Xmx16G and no limit flag, its direct pool at
    /// 17,134,924,451 bytes in 595 buffers when a request of 77,908,729 bytes came.
    #[test]
    fn the_incidents_figures_give_its_conclusions() {
        let texts = [
            "[2026-08-01 10:00:00,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
             java.lang.OutOfMemoryError: Cannot reserve 77908729 bytes of direct buffer memory (allocated: 17134924451, limit: \
             17179869184)\n\tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\
             \tat kafka.network.Processor.poll(SocketServer.scala:1107)\n",
            "VM Arguments:\njvm_args: -Xmx16G -Xms16G -XX:+UseG1GC -XX:+ExplicitGCInvokesConcurrent \n\
             java_command: kafka.Kafka server.properties\n",
            "jvm_buffer_pool_used_bytes{pool=\"direct\"} 1.7134924451E10\njvm_buffer_pool_used_buffers{pool=\"direct\"} 595.0\n",
            "listeners=SASL://:9092,INTERNAL://:9093\nlistener.security.protocol.map=SASL:SASL_PLAINTEXT,INTERNAL:PLAINTEXT\n\
             num.network.threads=40\nnum.io.threads=40\nremote.log.storage.system.enable=true\nremote.log.reader.threads=200\n",
        ];
        let found = findings(&texts);
        let find = |id: &str| {
            found.iter().find(|finding| finding.id == id).unwrap_or_else(|| panic!("{id}: {found:#?}"))
        };
        let exhausted = find("direct-memory-exhausted");
        assert!(
            exhausted
                .title
                .en
                .contains("77,908,729 bytes requested, 42.86 MiB free of 16.00 GiB (44,944,733")
        );
        // Without a dump, only the bytes in use bound what the first fix frees.
        assert_eq!(exhausted.remedies[0].frees_bytes, Some(17_134_924_451));
        let limit = find("limit-in-force");
        assert!(
            limit.cause.en.contains("-XX:MaxDirectMemorySize is not set") && limit.evidence.len() == 2,
            "{limit:#?}"
        );
        assert!(find("direct-pool-level").title.en.contains("99 % full"));
        // The 200 remote log readers alone, at 55 MiB each, need 10.74 GiB.
        assert!(
            find("plan-over-limit")
                .cause
                .en
                .contains("remote-log readers: 200 × 57,671,680 = 11,534,336,000")
        );
        assert!(
            !found
                .iter()
                .any(|finding| finding.id == "foreign-protocol" || finding.id == "explicit-gc-disabled")
        );
    }

    #[test]
    fn nothing_is_found_in_nothing() {
        assert_eq!(findings(&[]), []);
    }

    #[test]
    fn the_gravest_comes_first() {
        let found = findings(&[
            "-XX:MaxHeapSize=1073741824 -XX:+DisableExplicitGC \n",
            "java.lang.OutOfMemoryError: Cannot reserve 100 bytes of direct buffer memory (allocated: 1073741800, limit: 1073741824)\n",
        ]);
        let severities: Vec<_> = found.iter().map(|finding| finding.severity).collect();
        assert!(severities.is_sorted(), "{severities:?}");
        assert_eq!(severities.first(), Some(&Severity::Critical));
    }
}
