//! The headline of a report: what failed, why, and the fix, each as a sentence from the findings.
//!
//! The failure is the symptom that the operator saw. The finding that explains it comes later in the list, and supplies
//! the cause and the fix.

use serde_json::{Value, json};

use super::{Finding, Fix, Language, Severity, Text, text};
use crate::fixes::explanation::is_unconfirmed;

/// Failure rules, ordered so that a cause precedes its consequences.
const FAILURES: [&str; 12] = [
    "heap-not-reserved",
    "direct-memory-exhausted",
    "netty-limit",
    "cleaner-map",
    "heap-exhausted",
    "map-count",
    "no-more-threads",
    "metaspace-exhausted",
    "container-limit",
    "failure-loop",
    "waiting-for-direct-memory",
    "unknown-out-of-memory",
];

/// The rules that can explain a failure.
fn causes(failure: &str) -> &'static [&'static str] {
    match failure {
        "direct-memory-exhausted" | "failure-loop" | "waiting-for-direct-memory" => {
            &["foreign-protocol", "thread-buffers", "direct-garbage", "held-buffers", "explicit-gc-disabled"]
        }
        "heap-exhausted" => &["foreign-protocol"],
        "direct-pool-level" => &["thread-buffers", "direct-garbage", "held-buffers"],
        _ => &[],
    }
}

/// A finding's rank within its severity: failures first, and among them causes before consequences.
pub(super) fn rank(finding: &Finding) -> usize {
    let place = FAILURES.iter().position(|id| *id == finding.id);
    place.filter(|_| finding.severity == Severity::Critical).unwrap_or(FAILURES.len())
}

/// The summary at the top of a report: what failed, why, and the best fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headline {
    /// The severity of the first finding; `None` if there are no findings.
    pub severity: Option<Severity>,
    /// The headline's description of the failure, or of the most severe finding if nothing failed.
    pub what: Text,
    /// The cause that the report's headline gives. It is set only if some finding is more severe than a note.
    pub why: Option<Text>,
    /// The fix that the report's headline recommends.
    pub cure: Option<Fix>,
}

impl Headline {
    /// Builds the headline from findings in the order of [`super::apply_rules`].
    pub fn of(findings: &[Finding]) -> Self {
        let plain = |severity, what| Self { severity, what, why: None, cure: None };
        let Some(first) = findings.first() else {
            return plain(None, text!("Not enough evidence for a diagnosis", "证据不足，无法诊断"));
        };
        if first.severity == Severity::Note {
            let what = text!("No problem found", "未发现问题");
            return plain(Some(Severity::Note), what);
        }
        let cause = Self::explanation(findings);
        let why = match cause {
            // `-XX:+DisableExplicitGC` is only a candidate cause, because it does not show what holds the memory.
            Some(flag) if flag.id == "explicit-gc-disabled" => {
                let (cause, title) = (&first.cause, &flag.title);
                text!("{cause} Another candidate: {title}.", "{cause}另一个候选原因：{title}。"; cause, title)
            }
            Some(cause) => cause.title.clone(),
            None => first.cause.clone(),
        };
        let cure = cause.and_then(|cause| cause.remedies.first()).or(first.remedies.first()).cloned();
        Self { severity: Some(first.severity), what: first.title.clone(), why: Some(why), cure }
    }

    /// The finding that gives the cause of the report's first finding.
    pub(crate) fn explanation(findings: &[Finding]) -> Option<&Finding> {
        let first = findings
            .first()
            .filter(|first| first.severity == Severity::Critical || first.id == "direct-pool-level")?;
        let mut related = findings.iter().filter(|finding| causes(first.id).contains(&finding.id));
        let mut urgent = related.clone().filter(|finding| finding.severity != Severity::Note);
        // If another protocol's bytes were read as a request size and that size was allocated, this is the cause of all
        // later failures. A size that the broker rejected is not a cause.
        let foreign = urgent
            .clone()
            .find(|finding| finding.id == "foreign-protocol" && finding.severity == Severity::Critical);
        // A heap dump that names the holder outranks `-XX:+DisableExplicitGC` as the cause, because no garbage collection
        // frees the buffers that threads cache.
        let is_cached = first.remedies.iter().any(|remedy| remedy.effect_bytes().is_some())
            || (first.remedies.len() > 1 && !is_unconfirmed(&first.cause));
        foreign
            .or_else(|| {
                urgent
                    .clone()
                    .find(|finding| !matches!(finding.id, "foreign-protocol" | "explicit-gc-disabled"))
            })
            .or_else(|| related.find(|finding| first.remedies.is_empty() && finding.id == "held-buffers"))
            .or_else(|| urgent.find(|finding| !is_cached && finding.id == "explicit-gc-disabled"))
    }

    /// The headline as JSON, with `null` for absent parts.
    pub fn to_json(&self, language: Language) -> Value {
        json!({
            "severity": self.severity.map(Severity::name),
            "what": self.what.get(language),
            "why": self.why.as_ref().map(|why| why.get(language)),
            "cure": self.cure.as_ref().map(|cure| cure.to_json(language)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::{buffer, findings, findings_of_dump, thread};
    use crate::heap::{Books, Heap, Held};

    const FAILURE: &str = "[2026-11-30 11:57:23,100] ERROR Processor got uncaught exception. (kafka.network.Processor)\n\
        java.lang.OutOfMemoryError: Cannot reserve 82520280 bytes of direct buffer memory (allocated: 2146611245, limit: 2147483648)\n\
        \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\tat kafka.network.Processor.poll(SocketServer.scala:1107)\n";

    fn heap(holds: impl Fn(usize) -> Held) -> Heap {
        let mut heap = Heap::default();
        for index in 0..26 {
            heap.threads.push(thread(&format!(
                "data-plane-kafka-network-thread-1-ListenerName(A)-PLAINTEXT-{index}"
            )));
            heap.allocations.push(buffer(82_520_280, holds(index), Books::Direct));
        }
        heap.statics.max_direct_bytes = Some(2_147_483_648);
        heap
    }

    #[test]
    fn the_failure_comes_first_then_what_explains_it_and_its_cure() {
        let found = findings_of_dump(
            &heap(|index| Held::Cached(Some(index))),
            &[
                FAILURE,
                "-XX:+DisableExplicitGC\n",
                "jvm_buffer_pool_used_bytes{pool=\"direct\"} 2146611245\n",
            ],
        );
        assert_eq!(found[0].id, "direct-memory-exhausted", "{found:#?}");
        let headline = Headline::of(&found);
        assert!(headline.what.en.contains("82,520,280 bytes requested"), "{headline:?}");
        let why = headline.why.unwrap();
        assert!(why.en.contains("Threads cache") && why.en.contains("2,145,527,280 bytes"), "{why:?}");
        let cure = headline.cure.unwrap();
        assert!(cure.action.en.contains("weir-agent.jar attach"), "{cure:?}");
        assert_eq!((cure.frees_bytes, cure.needs_restart), (Some(26 * 82_520_280), false));
    }

    #[test]
    fn a_limit_above_all_cached_buffers_has_no_effect() {
        let mut heap = heap(|index| Held::Cached(Some(index)));
        heap.allocations =
            (0..260).map(|index| buffer(8_252_028, Held::Cached(Some(index % 26)), Books::Direct)).collect();
        let found =
            findings_of_dump(&heap, &[FAILURE, "listeners=PLAINTEXT://:9092\nnum.network.threads=26\n"]);
        let limit = found[0].remedies.iter().find(|fix| fix.action.en.contains("socket.request.max.bytes="));
        assert_eq!(limit.unwrap().effect_bytes(), None);
    }

    #[test]
    fn without_a_dump_the_log_itself_gives_reason_and_cure() {
        let found = findings(&[FAILURE]);
        let headline = Headline::of(&found);
        assert_eq!(headline.severity, Some(Severity::Critical));
        assert!(headline.why.unwrap().en.contains("network threads"));
        assert!(headline.cure.unwrap().action.en.contains("weir-agent.jar attach"));
    }

    #[test]
    fn what_fills_the_memory_is_named_whatever_it_is() {
        let found = findings_of_dump(&heap(|_| Held::Garbage), &[FAILURE]);
        let headline = Headline::of(&found);
        assert!(headline.why.unwrap().en.contains("are garbage"), "{found:#?}");
        assert!(headline.cure.unwrap().action.en.contains("GC.run"));
    }

    #[test]
    fn a_foreign_size_that_was_reserved_is_the_reason_and_a_refused_one_is_not() {
        let hello = FAILURE.replace("82520280", "369295617");
        let found = findings_of_dump(&heap(|index| Held::Cached(Some(index))), &[&hello]);
        assert_eq!(found[0].id, "direct-memory-exhausted");
        assert!(Headline::of(&found).why.unwrap().en.contains("a TLS ClientHello"));
        let refused = "WARN x from /10.0.0.7 (y)\norg.apache.kafka.common.network.InvalidReceiveException: Invalid receive \
                       (size = 1195725856 larger than 104857600)\n";
        let found = findings_of_dump(&heap(|index| Held::Cached(Some(index))), &[FAILURE, refused]);
        assert!(Headline::of(&found).why.unwrap().en.contains("Threads cache"));
    }

    #[test]
    fn a_broker_that_is_well_is_said_to_be_so() {
        assert!(Headline::of(&[]).what.en.contains("Not enough evidence"));
        let found = findings(&["-XX:MaxHeapSize=1073741824\n"]);
        let headline = Headline::of(&found);
        assert!(headline.what.en.contains("No problem found"));
        assert_eq!((headline.why, headline.cure), (None, None));
    }
}
