//! `weir doctor --compare BEFORE AFTER`: what changed between two captures.

use std::path::PathBuf;
use std::process::ExitCode;

use serde_json::json;
use weir_doctor::compare::{Growth, Side, compare, comparison_html, comparison_json, comparison_text};
use weir_doctor::evidence::Scope;
use weir_doctor::findings::evidence_text;
use weir_doctor::heap::Options;

use super::output::{Format, Output};
use super::read::Input;
use super::report::files;

/// Reads both captures and writes what changed. An unreadable dump does not prevent the comparison of the
/// other evidence.
pub(super) fn run(
    before: &PathBuf,
    after: &PathBuf,
    holders: Scope,
    output: &Output,
) -> Result<ExitCode, String> {
    let read = |path: &PathBuf| {
        Input::read(std::slice::from_ref(path), &output.files(), holders, &Options::default())
    };
    let (before, after) = (read(before)?, read(after)?);
    let comparison =
        compare(&Side::of(&before.bundle, &before.dumps()), &Side::of(&after.bundle, &after.dumps()));
    let growth = Growth::of(&before.bundle, &after.bundle);
    let text = match output.format {
        Format::Json => {
            let mut value = comparison_json(&comparison, output.language());
            if let Some(object) = value.as_object_mut() {
                object.insert("heap".into(), json!(growth.as_ref().map(Growth::to_json)));
                object.insert("before_files".into(), json!(files(before.evidence(), output.language())));
                object.insert("after_files".into(), json!(files(after.evidence(), output.language())));
            }
            format!("{value:#}\n")
        }
        Format::Html => match &growth {
            Some(growth) => growth.html(&comparison, before.evidence(), after.evidence(), output.language()),
            None => comparison_html(&comparison, before.evidence(), after.evidence(), output.language()),
        },
        Format::Text => {
            let layout = output.layout();
            let evidence =
                evidence_text(before.evidence(), layout) + &evidence_text(after.evidence(), layout);
            let changes = match &growth {
                Some(growth) => growth.text(&comparison, layout),
                None => comparison_text(&comparison, layout),
            };
            format!("{evidence}\n{changes}")
        }
    };
    output.write(&text)?;
    before.verdict()?;
    after.verdict()?;
    Ok(ExitCode::SUCCESS)
}
