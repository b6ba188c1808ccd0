//! The acceptance criteria of a direct-memory incident as checks: is the fix in force, and does it hold?
//!
//! A check passes or fails only on evidence; without any it is not judged and says what it lacks. So that partial evidence
//! never looks like a pass, some checks are required: see [`Verification::verdict`].

mod health;
mod logs;
mod next;
mod pool;
mod render;
mod series;
mod settings;
mod threads;

use serde_json::{Value, json};

pub use render::text as verification_text;
pub(crate) use series::Order;

use crate::evidence::{Bundle, date_ms};
use crate::findings::Finding;
use crate::language::{Language, Text, text};
use crate::model::{Facts, Proof};
use series::Scrapes;

/// The user's options for a verification.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Failures that were logged up to this time, in milliseconds on the log's own clock, do not count.
    pub since_ms: Option<i64>,
    /// The limit of direct memory in bytes, used where the evidence does not say it.
    pub limit_bytes: Option<u64>,
    /// By how many bytes the direct pool may grow over the metric samples.
    pub tolerance_bytes: Option<u64>,
    /// The ids of further checks that the user requires to be judged for a passing verdict.
    pub required: Vec<String>,
    /// The ids of the checks that the user wants to skip.
    pub skipped: Vec<String>,
    /// The modification time of each evidence file, by file index. Only the order matters, so any unit and epoch will do.
    pub file_times: Vec<Option<i64>>,
}

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The evidence shows that the check's criterion is met.
    Passes,
    /// The evidence shows that the check's criterion is not met.
    Fails,
    /// The evidence is insufficient to judge the criterion.
    NotJudged,
    /// The user skipped the check.
    Skipped,
}

impl Outcome {
    /// The string that stands for this outcome of a check in the JSON report.
    pub fn name(self) -> &'static str {
        match self {
            Self::Passes => "passes",
            Self::Fails => "fails",
            Self::NotJudged => "not_judged",
            Self::Skipped => "skipped",
        }
    }
}

/// One criterion and whether it holds.
#[derive(Debug, Clone, PartialEq)]
pub struct Check {
    /// The check's stable name, for scripts.
    pub id: &'static str,
    /// The criterion that is checked, in words.
    pub(crate) criterion: Text,
    /// Whether the evidence meets this check's criterion.
    pub outcome: Outcome,
    /// Whether the verification can pass only if the evidence is enough to judge this check.
    pub required: bool,
    /// A description of what the check found, or of the evidence that it lacks. If it fails, the next step follows.
    pub says: Text,
    /// The figures that the check measured, by name. The names of figures in bytes end in `_bytes`.
    pub numbers: Vec<(&'static str, u64)>,
    /// The places in the evidence that show the figures.
    pub evidence: Vec<Proof>,
}

impl Check {
    fn new(id: &'static str, criterion: Text, outcome: Outcome, says: Text) -> Self {
        Self { id, criterion, outcome, required: false, says, numbers: Vec::new(), evidence: Vec::new() }
    }

    /// Creates a check that cannot be judged from the evidence. `lacks` says what is missing.
    fn not_judged(id: &'static str, criterion: Text, lacks: Text) -> Self {
        Self::new(id, criterion, Outcome::NotJudged, lacks)
    }

    /// Creates a check for which the evidence is sufficient. It passes if `holds` is true, and fails otherwise.
    fn judged(id: &'static str, criterion: Text, holds: bool, says: Text) -> Self {
        Self::new(id, criterion, if holds { Outcome::Passes } else { Outcome::Fails }, says)
    }

    fn number(mut self, name: &'static str, value: u64) -> Self {
        self.numbers.push((name, value));
        self
    }

    fn cite<'p>(mut self, proofs: impl IntoIterator<Item = &'p Proof>) -> Self {
        for proof in proofs {
            if !self.evidence.contains(proof) {
                self.evidence.push(proof.clone());
            }
        }
        self
    }
}

/// The overall result of the checks of a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Every check that could be judged passes, the required ones among them.
    Passes,
    /// At least one check fails.
    Fails,
    /// No check fails, but the evidence is insufficient to judge one of the required checks, or to judge any check at all.
    TooLittle,
}

impl Verdict {
    /// Returns the name of this verdict in the JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Passes => "passes",
            Self::Fails => "fails",
            Self::TooLittle => "too_little_evidence",
        }
    }

    /// The exit code for scripts; 1 and 2 are for evidence that cannot be read and wrong arguments.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Passes => 0,
            Self::Fails => 3,
            Self::TooLittle => 4,
        }
    }
}

/// The results of checking the evidence against all acceptance criteria of a direct memory fix.
#[derive(Debug, Clone, PartialEq)]
pub struct Verification {
    /// The results of the checks, in the order in which the documentation lists them.
    pub checks: Vec<Check>,
    /// The number of metric samples of the JVM's direct buffer pool in the evidence.
    pub values: u64,
    /// How the order of the scrapes was determined.
    pub order: Order,
}

/// The names of all checks that verify a direct memory fix, in the order in which they are reported.
pub const CHECKS: [&str; 11] = [
    "direct-pool-below-70",
    "direct-pool-below-80",
    "direct-pool-below-90",
    "direct-pool-growth",
    "direct-buffer-count",
    "uncounted-buffers",
    "no-reservation-failures",
    "cached-buffer-setting",
    "thread-buffer-size",
    "kept-fits-limit",
    "explicit-gc-allowed",
];

/// The checks of whether a change has harmed the broker. A verification lists one only if it has evidence or is required.
pub const HEALTH_CHECKS: [&str; 3] = ["threads-idle", "remote-reads", "replication"];

/// The check that fails on a critical finding. A verification lists it only if there is one.
pub const NO_CRITICAL_FINDING: &str = "no-critical-finding";

impl Verification {
    /// Counts the checks with this outcome.
    pub fn count(&self, outcome: Outcome) -> usize {
        self.checks.iter().filter(|check| check.outcome == outcome).count()
    }

    /// Returns the overall verdict, which passes only if no check fails and every required check was judged. Required are
    /// the checks of the direct pool's levels, the check for uncounted buffers on JDK 24 and later, and those that the user
    /// requires.
    pub fn verdict(&self) -> Verdict {
        let missing = |check: &Check| check.required && check.outcome == Outcome::NotJudged;
        if self.count(Outcome::Fails) > 0 {
            Verdict::Fails
        } else if self.checks.iter().any(missing) || self.count(Outcome::Passes) == 0 {
            Verdict::TooLittle
        } else {
            Verdict::Passes
        }
    }

    /// The verification as JSON; the schema is documented in `docs/reference/doctor.md`.
    pub fn to_json(&self, language: Language) -> Value {
        let checks: Vec<_> = self
            .checks
            .iter()
            .map(|check| {
                let evidence: Vec<_> =
                    check.evidence.iter().map(|proof| crate::model::proof_json(proof, language)).collect();
                let numbers: serde_json::Map<_, _> =
                    check.numbers.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect();
                json!({
                    "id": check.id,
                    "criterion": check.criterion.get(language),
                    "outcome": check.outcome.name(),
                    "required": check.required,
                    "says": check.says.get(language),
                    "numbers": numbers,
                    "evidence": evidence,
                })
            })
            .collect();
        let verdict = self.verdict();
        json!({
            "verdict": verdict.name(),
            "exit_code": verdict.exit_code(),
            "passed": self.count(Outcome::Passes),
            "failed": self.count(Outcome::Fails),
            "not_judged": self.count(Outcome::NotJudged),
            "skipped": self.count(Outcome::Skipped),
            "values_over_time": self.values,
            "ordered_by": self.order.name(),
            "checks": checks,
        })
    }
}

/// Parses a date and time such as `2026-11-30 11:57:23` into milliseconds. It also accepts `T` as the separator, and
/// milliseconds after the seconds.
pub fn moment_ms(text: &str) -> Option<i64> {
    let text = text.trim();
    let fits = text.starts_with(|c: char| c.is_ascii_digit()) && text.len() <= 24;
    date_ms(text).filter(|_| fits)
}

/// Runs every check. `findings` are those of the report.
pub(crate) fn judge(
    facts: &Facts<'_>,
    bundle: &Bundle,
    findings: &[Finding],
    options: &Options,
) -> Verification {
    let scrapes = Scrapes::of(facts, &options.file_times);
    let limit = facts.limit.as_ref().map(|limit| (limit.value.0, limit.proofs.clone()));
    let limit = limit.or(options.limit_bytes.map(|bytes| (bytes, Vec::new())));
    let mut checks = pool::levels(facts, &scrapes, limit.as_ref());
    checks.push(pool::growth(facts, &scrapes, limit.as_ref(), options.tolerance_bytes));
    checks.push(pool::count(facts, &scrapes));
    checks.push(threads::uncounted(facts, limit.as_ref()));
    checks.push(logs::failures(facts, options.since_ms));
    checks.push(settings::cached_buffer(facts));
    checks.push(threads::largest(facts));
    checks.push(settings::kept(facts, limit.as_ref()));
    checks.push(settings::explicit_gc(facts));
    let is_listed = |check: &Check| {
        check.outcome != Outcome::NotJudged || options.required.iter().any(|id| id == check.id)
    };
    checks.extend(health::checks(facts, &bundle.details).into_iter().filter(is_listed));
    checks.extend(logs::critical(facts, findings, options.since_ms));
    let outside_the_pool = facts.java.as_ref().is_some_and(|java| java.value >= threads::UNCOUNTED_FROM_JDK);
    for check in &mut checks {
        let always =
            check.id.starts_with("direct-pool-below-") || check.id == "uncounted-buffers" && outside_the_pool;
        check.required = always || options.required.iter().any(|id| id == check.id || id == "all");
        if let Some(step) = next::step(check.id, facts).filter(|_| check.outcome == Outcome::Fails) {
            check.says = next::with_step(&check.says, &step);
        }
        if options.skipped.iter().any(|id| id == check.id) {
            check.outcome = Outcome::Skipped;
            check.required = false;
            check.says = text!("skipped on request", "按要求跳过");
            check.numbers.clear();
            check.evidence.clear();
        }
    }
    Verification { checks, values: scrapes.values(), order: scrapes.order }
}

#[cfg(test)]
pub(crate) mod tests;
