//! The result of a `weir doctor` run: its findings, and a summary for an operator to read first during an outage.

mod caveats;
mod memory;
mod render;

use std::cmp::Reverse;

use crate::account::Class;
use crate::catalog::short_step;
use crate::causes::{describe, entries};
use crate::evidence::{Bundle, Sign};
use crate::findings::{Finding, Headline, Severity, apply_rules};
use crate::fixes::{CAPTURE, Fix};
use crate::graph::HeapUse;
use crate::language::{Text, text};
use crate::model::{Dump, Facts, Model};
use crate::verify::{Check, Options, Outcome, Verification, judge};

use caveats::Caveats;
use memory::Area;

/// Most fixes in the summary; the findings have the rest.
const MAX_FIXES: usize = 5;

/// The result of a diagnosis: what the evidence shows, the recommended fixes, and what remains uncertain.
#[derive(Debug)]
pub struct Diagnosis {
    /// The summary of what failed and why.
    pub headline: Headline,
    /// The fixes, each once: the headline's, then the others in order of their effect.
    pub fixes: Vec<Fix>,
    /// All findings, the most severe first.
    pub findings: Vec<Finding>,
    caveats: Caveats,
    memory: Vec<Area>,
    heaps: Vec<HeapUse>,
    /// The steps from a GC root to the holder that the headline blames, and what its entries have in common.
    path: Vec<String>,
    entries: Option<Text>,
    /// Nothing was found, but the evidence does not show health either.
    is_inconclusive: bool,
}

impl Diagnosis {
    /// Diagnoses a bundle and the heap dumps that were read from it.
    pub fn of(bundle: &Bundle, dumps: &[Dump<'_>]) -> Self {
        let facts = Facts::of(&bundle.evidence, dumps).assuming_default_limit();
        let model = Model::of(&facts, &bundle.details, &bundle.heaps);
        let (findings, holder) = apply_rules(&model);
        let holder =
            holder.filter(|_| is_about_heap(&findings) && Headline::explanation(&findings).is_none());
        let mut headline = Headline::of(&findings);
        let caveats = Caveats::of(bundle, &model, &findings);
        let is_quiet = headline.why.is_none();
        let failed = judge(&facts, bundle, &findings, &Options::default())
            .checks
            .into_iter()
            .find(|check| check.outcome == Outcome::Fails);
        let fits = failed.is_none() && !complains(bundle) && !is_unmeasured(bundle, &model);
        if is_quiet {
            headline.what = quiet_verdict(bundle, &model, &caveats, &findings, failed);
        }
        Self {
            fixes: fixes(&findings),
            memory: memory::areas(&model),
            is_inconclusive: is_quiet && !(fits && caveats.unread.is_empty() && caveats.collect.is_empty()),
            path: holder.map_or_else(|| buffer_path(dumps, &findings), describe::path),
            entries: holder.and_then(|holder| holder.compared.as_ref()).map(entries::describe),
            heaps: bundle.heaps.clone(),
            headline,
            findings,
            caveats,
        }
    }
}

/// Checks the evidence against every acceptance criterion of a fix, and fails on any critical finding.
pub fn verify(bundle: &Bundle, dumps: &[Dump<'_>], options: &Options) -> Verification {
    judge(&Facts::of(&bundle.evidence, dumps), bundle, &Diagnosis::of(bundle, dumps).findings, options)
}

fn is_about_heap(findings: &[Finding]) -> bool {
    findings.first().is_some_and(|first| matches!(first.id, "heap-exhausted" | "heap-retained"))
}

/// The path to the largest holder of direct buffers, if those are the cause.
fn buffer_path(dumps: &[Dump<'_>], findings: &[Finding]) -> Vec<String> {
    let cause =
        Headline::explanation(findings).or(findings.first().filter(|first| first.severity != Severity::Note));
    let owners = dumps
        .iter()
        .filter(|_| cause.is_some_and(|it| it.id == "held-buffers"))
        .flat_map(|dump| &dump.account.owners);
    let largest =
        owners.filter(|it| matches!(it.class, Class::Held | Class::Foreign)).max_by_key(|it| it.sum.bytes);
    largest.into_iter().flat_map(|it| &it.path).map(|step| short_step(step)).collect()
}

fn complains(bundle: &Bundle) -> bool {
    bundle.details.signs.contains(&Sign::Complaint)
}

/// Whether the user's text describes memory use, but no measurement of the whole process can confirm or refute it.
fn is_unmeasured(bundle: &Bundle, model: &Model<'_>) -> bool {
    bundle.details.signs.contains(&Sign::Usage) && model.resident.is_none()
}

/// Whether a finding says that the settings allow memory use near or above a limit.
fn lacks_margin(finding: &Finding) -> bool {
    matches!(finding.id, "plan-over-limit" | "plan-near-limit" | "container-limit")
}

fn fixes(findings: &[Finding]) -> Vec<Fix> {
    let mut fixes: Vec<Fix> = Vec::new();
    // The fixes of the finding that explains the failure are collected first, because it has the best figure for a fix that
    // several findings share.
    let urgent = findings.iter().filter(|finding| finding.severity != Severity::Note);
    for remedy in
        Headline::explanation(findings).into_iter().chain(urgent).flat_map(|finding| &finding.remedies)
    {
        if fixes.iter().all(|known| known.key() != remedy.key()) {
            fixes.push(remedy.clone());
        }
    }
    // Advice to collect evidence has its own line in the summary, so it is removed from the fixes unless it is the only fix
    // or belongs to the first finding.
    if fixes.len() > 1 {
        fixes.retain(|remedy| {
            remedy.key() != CAPTURE || findings.first().is_some_and(|first| first.remedies.contains(remedy))
        });
    }
    // The headline's fix stays first, even if its effect has no figure.
    fixes.get_mut(1..).unwrap_or_default().sort_by_key(|remedy| Reverse(remedy.effect_bytes()));
    fixes.truncate(MAX_FIXES);
    fixes
}

/// The verdict when no finding is above a note. `failed` is the first check of `--verify` that fails.
fn quiet_verdict(
    bundle: &Bundle,
    model: &Model<'_>,
    caveats: &Caveats,
    findings: &[Finding],
    failed: Option<Check>,
) -> Text {
    let files = |count: usize| {
        let noun = if count == 1 { "file" } else { "files" };
        text!("{count} {noun}", "{count} 个文件")
    };
    let notes = bundle.evidence.files.iter().enumerate();
    let read =
        notes.filter(|(index, file)| !file.kinds.is_empty() && !bundle.truncated.contains(index)).count();
    let (count, unread) = (files(read), files(caveats.unread.len()));
    let mut parts = vec![match findings.iter().find(|finding| lacks_margin(finding)) {
        _ if read == 0 => text!("No usable evidence", "没有可用的证据"),
        Some(Finding { title, .. }) => {
            text!("No failure found in {count}. {title}", "{count}中未发现故障。{title}"; count, title)
        }
        None if complains(bundle) => text!(
            "The text says that memory ran out, but there is no error or kill in {count}",
            "文中提到内存耗尽，但{count}中没有报错或被杀记录"; count
        ),
        None if is_unmeasured(bundle, model) => text!(
            "The text describes memory use, but there is no measurement of the process in {count} to check it against",
            "文字描述了内存占用，但{count}中没有可供核对的进程测量值"; count
        ),
        None => match failed {
            Some(Check { id, says, .. }) => text!(
                "No failure found in {count}, but the check {id} of --verify fails: {says}",
                "{count}中未发现故障，但 --verify 的检查 {id} 未通过：{says}"; count, says
            ),
            None => text!("No problem found in {count}", "{count}中未发现问题"; count),
        },
    }];
    if !caveats.unread.is_empty() {
        parts.push(text!("{unread} could not be read in full", "{unread}未能完整读取"; unread));
    } else if read > 0 && !caveats.collect.is_empty() {
        parts.push(text!("the evidence is incomplete", "证据不完整"));
    }
    Text::join(&parts, "; ", "；")
}
