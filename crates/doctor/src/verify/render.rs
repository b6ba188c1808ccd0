//! The checks as text that fits a terminal.

use super::{Outcome, Verdict, Verification};
use crate::findings::proofs;
use crate::language::{Text, text};
use crate::terminal::{Layout, labelled, labelled_in, rows};

/// The maximum number of evidence lines that are listed for one check.
const PLACES: usize = 4;

impl Outcome {
    /// The outcome's name in a report.
    pub(crate) fn label(self) -> Text {
        match self {
            Self::Passes => text!("passes", "通过"),
            Self::Fails => text!("FAILS", "未通过"),
            Self::NotJudged => text!("not checked", "无法判断"),
            Self::Skipped => text!("skipped", "跳过"),
        }
    }

    fn colour(self) -> &'static str {
        match self {
            Self::Passes => "32",
            Self::Fails => "1;31",
            Self::NotJudged => "1;33",
            Self::Skipped => "2",
        }
    }
}

/// Renders a verification's checks and its verdict as terminal text.
pub fn text(verification: &Verification, layout: Layout) -> String {
    let mut out = String::new();
    for check in &verification.checks {
        let (criterion, id) = (&check.criterion, check.id);
        let title = match check.required {
            true => text!("{criterion} [{id}] (required)", "{criterion} [{id}]（必需）"; criterion),
            false => text!("{criterion} [{id}]", "{criterion} [{id}]"; criterion),
        };
        let label = layout.say(&check.outcome.label());
        labelled_in(&mut out, layout, &label, &layout.say(&title), Some(check.outcome.colour()));
        labelled(&mut out, layout, "", &layout.say(&check.says));
        proofs(&mut out, layout, &check.evidence, PLACES);
    }
    out.push('\n');
    rows(&mut out, layout, 0, &layout.say(&verification.verdict_text()));
    out
}

impl Verification {
    /// States the overall result of the checks in one sentence.
    pub(crate) fn verdict_text(&self) -> Text {
        let (passed, failed) = (self.count(Outcome::Passes), self.count(Outcome::Fails));
        let open = || self.checks.iter().filter(|check| check.outcome == Outcome::NotJudged);
        let ids = |required: bool| -> String {
            let ids: Vec<_> =
                open().filter(|check| check.required || !required).map(|check| check.id).collect();
            ids.join(", ")
        };
        let (open_ids, missing) = (ids(false), ids(true));
        let all = passed + failed + open().count();
        let start = match self.verdict() {
            Verdict::Passes => text!(
                "PASSES: {passed} of {all} checks pass, none fails.",
                "通过：{all} 项检查中 {passed} 项通过，没有未通过的。"
            ),
            Verdict::Fails => text!(
                "FAILS: {failed} of {all} checks fail, {passed} pass.",
                "未通过：{all} 项检查中 {failed} 项未通过，{passed} 项通过。"
            ),
            Verdict::TooLittle if missing.is_empty() => {
                text!("TOO LITTLE EVIDENCE: no check could be evaluated.", "证据不足：没有任何一项可以判断。")
            }
            Verdict::TooLittle => text!(
                "TOO LITTLE EVIDENCE: {passed} of {all} checks pass, but required checks were not evaluated: {missing}.",
                "证据不足：{all} 项检查中 {passed} 项通过，但必需的检查无法判断：{missing}。"
            ),
        };
        match open_ids.is_empty() {
            true => start,
            false => text!(
                "{start} Not evaluated: {open_ids}.",
                "{start}无法判断：{open_ids}。"; start
            ),
        }
    }
}
