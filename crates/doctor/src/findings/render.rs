//! Renders evidence and findings for a terminal. Text from the evidence cannot inject control sequences.

use super::{Finding, Fixes, Headline, Language, Proof, Remedy, Severity, exact, human};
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
            kinds.push(text!("format not recognized", "类型无法识别"));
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

/// Renders the findings, the most severe first.
pub fn findings_text(findings: &[Finding], layout: Layout) -> String {
    let mut out = findings_after_summary(findings, None, &[], &Fixes::default(), layout);
    if findings.is_empty() {
        rows(&mut out, layout, 0, &layout.say(&no_finding()));
    }
    out
}

/// Renders the findings below a summary that already gave the cause (`why`) and `fixes`. Each fix is written once, and its
/// caution refers to it by number.
pub(crate) fn findings_after_summary(
    findings: &[Finding],
    why: Option<&Text>,
    fixes: &[Remedy],
    data: &Fixes,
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
        for remedy in finding.remedies.iter().filter(|remedy| written.insert(data.subject(remedy))) {
            if let Some((fix, number)) =
                fixes.iter().zip(1..).find(|(fix, _)| data.subject(fix) == data.subject(remedy))
            {
                if let Some(caution) = fix.caution.as_ref().filter(|_| !data.rejects_traffic(fix)) {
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

/// Renders the first lines of a report, which say what failed, why it failed, and how to fix it.
pub fn headline_text(headline: &Headline, layout: Layout) -> String {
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
    if let Some(cure) = &headline.cure {
        labelled(&mut out, layout, &layout.say(&text!("fix", "措施")), &layout.say(&remedy_text(cure)));
    }
    out
}

/// Formats a recommended fix: its action, the memory that it frees, and whether it needs a restart.
fn remedy_text(remedy: &Remedy) -> Text {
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
    use crate::findings::tests::findings;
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

    #[test]
    fn every_row_fits_the_terminal_in_both_languages() {
        let found = findings(&TEXTS);
        for language in [Language::English, Language::Chinese] {
            for width in [40, 80, 100, 200] {
                let layout = layout(width, language);
                let first = headline_text(&Headline::of(&found), layout);
                let text = findings_text(&found, layout);
                let text = first + &text;
                for row in text.lines() {
                    assert!(text_columns(row) <= width, "{width}: {row}");
                }
                let whole: String = text.split_whitespace().collect();
                for finding in &found {
                    assert!(whole.contains(finding.id), "{text}");
                }
            }
        }
    }

    #[test]
    fn colour_is_written_only_on_demand() {
        let found = findings(&TEXTS);
        let coloured = Layout { colour: true, ..layout(80, Language::English) };
        assert!(findings_text(&found, coloured).contains("\x1b[1;31mcritical"));
        assert!(!findings_text(&found, layout(80, Language::English)).contains('\x1b'));
    }

    #[test]
    fn nothing_in_a_name_commands_the_terminal() {
        let mut evidence = Evidence::default();
        evidence.read(std::path::Path::new("a\u{1b}[2Jb"), &b"num.io.threads=\x1b[31mx\n"[..]);
        evidence.read(std::path::Path::new("nothing"), &b""[..]);
        assert!(evidence_text(&evidence, layout(80, Language::English)).contains("nothing: empty"));
        let found = crate::findings::diagnose(&evidence, &[]);
        let text = evidence_text(&evidence, layout(80, Language::English))
            + &findings_text(&found, layout(80, Language::English));
        assert!(!text.contains('\u{1b}') && text.contains("num.io.threads"), "{text}");
    }

    #[test]
    fn the_first_lines_say_what_failed_why_and_the_cure() {
        let headline = Headline::of(&findings(&TEXTS));
        let text = headline_text(&headline, layout(100, Language::English));
        let rows: Vec<_> = text.lines().collect();
        assert!(rows[0].starts_with("critical    Direct memory is exhausted: 369,295,617 bytes"), "{text}");
        assert!(text.contains("\n  why       The size 369,295,617 is really"), "{text}");
        assert!(text.contains("\n  fix       "), "{text}");
        let well = headline_text(&Headline::of(&[]), layout(100, Language::Chinese));
        assert!(well.starts_with("未知        "), "no evidence is no health: {well}");
        let fine = headline_text(&Headline::of(&findings(&TEXTS[..1])), layout(100, Language::Chinese));
        assert!(fine.starts_with("正常        "), "{fine}");
    }

    #[test]
    fn nothing_found_is_said() {
        assert!(findings_text(&[], layout(80, Language::English)).starts_with("No finding"));
    }
}
