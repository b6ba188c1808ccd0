//! Renders evidence and findings for a terminal. Text from the evidence cannot inject control sequences.

use super::{Finding, Fix, Headline, Language, Proof, Severity, exact, human};
use crate::evidence::{Evidence, FileKind, FileNote};
use crate::language::{Text, text};
use crate::terminal::{Layout, labelled, labelled_in, plain, rows};

/// Most evidence lines that are listed; the rest are counted.
const PROOFS: usize = 8;

impl Severity {
    fn colour(self) -> &'static str {
        match self {
            Self::Critical => "1;31",
            Self::Warning => "1;33",
            Self::Note => "1;36",
        }
    }
}

/// Lists each file's recognized kinds and the parts that could not be read.
pub fn evidence_text(evidence: &Evidence, layout: Layout) -> String {
    let mut out = String::new();
    for file in &evidence.files {
        let mut kinds: Vec<_> = file.kinds.iter().map(|kind| kind.label()).collect();
        if kinds.is_empty() && file.lines == 0 && file.problems.is_empty() {
            kinds.push(text!("empty", "空文件"));
        } else if kinds.is_empty() {
            kinds.push(text!(
                "format not recognized; if it is text, convert it to UTF-8",
                "类型无法识别；若是文本，请转换为 UTF-8"
            ));
        } else if file.lines > 0 && !file.kinds.contains(&FileKind::HeapDump) {
            let (count, lines) = (exact(file.lines), if file.lines == 1 { "line" } else { "lines" });
            kinds.push(text!("{count} {lines}", "{count} 行"));
        }
        let (path, what) = (path(file), Text::join(&kinds, ", ", "，"));
        rows(&mut out, layout, 2, &layout.say(&text!("{path}: {what}", "{path}：{what}"; what)));
        for problem in &file.problems {
            let place = if problem.line > 0 { format!("{path}:{}", problem.line) } else { path.clone() };
            let what = &problem.text;
            rows(&mut out, layout, 4, &layout.say(&text!("! {place}: {what}", "! {place}：{what}"; what)));
        }
    }
    out
}

/// Renders the findings below a summary that already gave the cause (`why`) and `fixes`. Each fix is written once, and its
/// caution refers to it by number.
pub(crate) fn findings_text(
    findings: &[Finding],
    why: Option<&Text>,
    fixes: &[Fix],
    layout: Layout,
) -> String {
    let mut out = String::new();
    let mut written = std::collections::BTreeSet::new();
    for finding in findings {
        let severity = layout.say(&finding.severity.label());
        let title = format!("{} [{}]", layout.say(&finding.title), finding.id);
        labelled_in(&mut out, layout, &severity, &title, Some(finding.severity.colour()));
        if why != Some(&finding.cause) {
            labelled(&mut out, layout, &layout.say(&text!("cause", "原因")), &layout.say(&finding.cause));
        }
        proofs(&mut out, layout, &finding.evidence, PROOFS);
        for remedy in finding.remedies.iter().filter(|remedy| written.insert(remedy.key())) {
            if let Some((fix, number)) = fixes.iter().zip(1..).find(|(fix, _)| fix.key() == remedy.key()) {
                if let Some(caution) = fix.caution.as_ref().filter(|_| !fix.rejects_traffic) {
                    labelled(
                        &mut out,
                        layout,
                        &layout.say(&text!("on fix {number}", "措施 {number}")),
                        &layout.say(caution),
                    );
                }
                continue;
            }
            let label = layout.say(&text!("fix", "措施"));
            labelled(&mut out, layout, &label, &layout.say(&remedy_text(remedy)));
            if let Some(caution) = &remedy.caution {
                labelled(&mut out, layout, &layout.say(&text!("caution", "注意")), &layout.say(caution));
            }
        }
        out.push('\n');
    }
    out
}

/// The text that is shown if there are no findings.
pub(crate) fn no_finding() -> Text {
    text!("No findings.", "没有诊断结论。")
}

/// Writes the first `most` citations of the evidence, and how many more there are.
pub(crate) fn proofs(out: &mut String, layout: Layout, all: &[Proof], most: usize) {
    for (index, proof) in all.iter().take(most).enumerate() {
        let label = if index == 0 { layout.say(&text!("evidence", "证据")) } else { String::new() };
        labelled(out, layout, &label, &proof_text(proof, layout.language));
    }
    if let Some(more) = all.len().checked_sub(most).filter(|more| *more > 0) {
        labelled(out, layout, "", &layout.say(&text!("and {more} more", "另有 {more} 处")));
    }
}

/// Renders the first lines of a report, which say what failed and why.
pub(crate) fn headline_text(headline: &Headline, layout: Layout) -> String {
    let mut out = String::new();
    let (label, colour) = match headline.severity {
        Some(Severity::Note) => (text!("fine", "正常"), "1;32"),
        Some(severity) => (severity.label(), severity.colour()),
        // The status is "unknown", because having no findings does not prove health: there may have been nothing to judge.
        None => (text!("unknown", "未知"), "1"),
    };
    labelled_in(&mut out, layout, &layout.say(&label), &layout.say(&headline.what), Some(colour));
    if let Some(why) = &headline.why {
        labelled(&mut out, layout, &layout.say(&text!("why", "原因")), &layout.say(why));
    }
    out
}

/// Formats a recommended fix: its action, the memory that it frees, and whether it needs a restart.
fn remedy_text(remedy: &Fix) -> Text {
    let restart = match remedy.needs_restart {
        true => text!("needs a restart", "需要重启"),
        false => text!("no restart needed", "无需重启"),
    };
    let action = &remedy.action;
    match remedy.frees_bytes {
        None => text!("{action} ({restart})", "{action}（{restart}）"; action, restart),
        Some(bytes) => {
            let (bytes, size) = (exact(bytes), human(bytes));
            text!(
                "{action} (frees up to {bytes} bytes = {size}; {restart})",
                "{action}（最多释放 {bytes} 字节 = {size}；{restart}）";
                action, restart
            )
        }
    }
}

/// Formats a citation of the evidence as text: the file, the line number, and what that line says.
fn proof_text(proof: &Proof, language: Language) -> String {
    let file = plain(&proof.file.display().to_string());
    let place = if proof.line > 0 { format!("{file}:{}", proof.line) } else { file };
    format!("{place}  {}", plain(proof.says.get(language)))
}

fn path(file: &FileNote) -> String {
    plain(&file.path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::Diagnosis;
    use crate::evidence::Bundle;
    use crate::findings::tests::bundle;
    use crate::terminal::text_columns;

    fn layout(width: usize, language: Language) -> Layout {
        Layout { width, colour: false, language }
    }

    const TEXTS: [&str; 3] = [
        "num.network.threads=80\n",
        "-XX:MaxHeapSize=1073741824 -XX:+DisableExplicitGC -XX:+HeapDumpOnOutOfMemoryError\n",
        "java.lang.OutOfMemoryError: Cannot reserve 369295617 bytes of direct buffer memory (allocated: 1073741800, limit: 1073741824)\n\
         \tat java.base/sun.nio.ch.Util.getTemporaryDirectBuffer(Util.java:243)\n\tat kafka.network.Processor.poll(S.scala:1)\n",
    ];

    fn summary(texts: &[&str], language: Language) -> String {
        Diagnosis::of(&bundle(texts), &[]).summary_text(layout(100, language))
    }

    #[test]
    fn every_row_fits_the_terminal_in_both_languages() {
        let found = Diagnosis::of(&bundle(&TEXTS), &[]);
        for language in [Language::English, Language::Chinese] {
            for width in [40, 80, 100, 200] {
                let layout = layout(width, language);
                let text = found.summary_text(layout) + &found.findings_text(layout);
                for row in text.lines() {
                    assert!(text_columns(row) <= width, "{width}: {row}");
                }
                let whole: String = text.split_whitespace().collect();
                for finding in &found.findings {
                    assert!(whole.contains(finding.id), "{text}");
                }
            }
        }
    }

    #[test]
    fn colour_is_written_only_on_demand() {
        let found = Diagnosis::of(&bundle(&TEXTS), &[]);
        let coloured = Layout { colour: true, ..layout(80, Language::English) };
        assert!(found.findings_text(coloured).contains("\x1b[1;31mcritical"));
        assert!(!found.findings_text(layout(80, Language::English)).contains('\x1b'));
    }

    #[test]
    fn nothing_in_a_name_commands_the_terminal() {
        let bundle =
            Bundle::of_readers([("a\u{1b}[2Jb", &b"num.io.threads=\x1b[31mx\n"[..]), ("nothing", b"")]);
        let evidence = bundle.evidence();
        assert!(evidence_text(evidence, layout(80, Language::English)).contains("nothing: empty"));
        let found = Diagnosis::of(&bundle, &[]);
        let text = evidence_text(evidence, layout(80, Language::English))
            + &found.findings_text(layout(80, Language::English));
        assert!(!text.contains('\u{1b}') && text.contains("num.io.threads"), "{text}");
    }

    #[test]
    fn the_first_lines_say_what_failed_why_and_the_cure() {
        let text = summary(&TEXTS, Language::English);
        let rows: Vec<_> = text.lines().collect();
        assert!(rows[0].starts_with("critical    Direct memory is exhausted: 369,295,617 bytes"), "{text}");
        assert!(text.contains("\n  why       The size 369,295,617 is really"), "{text}");
        assert!(text.contains("\n  fix 1     "), "{text}");
        let well = summary(&[], Language::Chinese);
        assert!(well.starts_with("未知        "), "no evidence is no health: {well}");
        let fine = summary(
            &["-Xmx8g -Djdk.nio.maxCachedBufferSize=1048576\n", "java_nio_direct_memoryused 5\n"],
            Language::Chinese,
        );
        assert!(fine.starts_with("正常        "), "{fine}");
    }
}
