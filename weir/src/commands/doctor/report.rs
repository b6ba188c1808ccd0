//! The report of `weir doctor`: the findings, the memory breakdown of each heap dump, and the kind of each evidence file.

use std::process::ExitCode;

use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value, json};
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::Evidence;
use weir_doctor::findings::evidence_text;
use weir_doctor::language::{Language, Text};
use weir_doctor::report;

use super::output::{Format, Output};
use super::read::Input;

/// Diagnoses the evidence and writes the report. An unreadable heap dump does not prevent the other evidence from being
/// reported.
pub(super) fn run(input: &Input, output: &Output, is_verbose: bool) -> Result<ExitCode, String> {
    let diagnosis = Diagnosis::of(&input.bundle, &input.dumps());
    match output.format {
        Format::Json => {
            output.write_json(&Document { input, diagnosis: &diagnosis, language: output.language() })?
        }
        Format::Html => output.write(&diagnosis.html(input.evidence(), &input.dumps(), output.language()))?,
        // Without usable evidence, the list of files is all that there is to say.
        Format::Text if is_verbose || input.verdict().is_err() && diagnosis.findings.is_empty() => {
            output.write(&text_of(input, &diagnosis, output))?
        }
        Format::Text => output.write(&diagnosis.brief_text(output.layout()))?,
    }
    input.verdict()?;
    Ok(ExitCode::SUCCESS)
}

fn text_of(input: &Input, diagnosis: &Diagnosis, output: &Output) -> String {
    let layout = output.layout();
    let mut text = format!("{}\n{}", diagnosis.summary_text(layout), diagnosis.findings_text(layout));
    for dump in &input.dumps() {
        text.push_str(&diagnosis.dump_text(dump, layout));
        text.push('\n');
    }
    let title = Text { en: "Files\n".into(), zh: "文件\n".into() };
    text + title.get(output.language()) + &evidence_text(input.evidence(), layout)
}

/// The whole report, for serialization as JSON.
struct Document<'a> {
    input: &'a Input,
    diagnosis: &'a Diagnosis,
    language: Language,
}

impl Serialize for Document<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { input, diagnosis, language } = *self;
        let dumps = input.dumps.iter();
        let dumps = dumps.map(|dump| report::Json { heap: &dump.heap, account: &dump.account, language });
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("headline", &diagnosis.headline.to_json(language))?;
        map.serialize_entry("summary", &diagnosis.summary_json(language))?;
        map.serialize_entry("dumps", &dumps.collect::<Vec<_>>())?;
        map.serialize_entry("heaps", &diagnosis.heaps_json(language))?;
        map.serialize_entry("files", &files(input.evidence(), language))?;
        let findings = diagnosis.findings.iter().map(|finding| finding.to_json(language));
        map.serialize_entry("findings", &findings.collect::<Vec<_>>())?;
        map.end()
    }
}

/// The recognized kinds of each file, and the problems in parsing it, as JSON.
pub(super) fn files(evidence: &Evidence, language: Language) -> Value {
    let files = evidence.files.iter().map(|file| {
        let kinds: Vec<_> = file.kinds.iter().map(|kind| kind.name()).collect();
        let problems: Vec<_> =
            file.problems.iter().map(|problem| json!({ "line": problem.line, "text": problem.text.get(language) })).collect();
        json!({ "path": file.path.to_string_lossy(), "kinds": kinds, "lines": file.lines, "problems": problems })
    });
    files.collect()
}
