//! Removes what wraps a line of evidence: indentation, quoting, markup, and prefixes of grep and container runtimes.
//!
//! Evidence may have indentation, `>` quotes, Markdown, Jira markup, shell prompts, grep prefixes, line numbers and
//! color codes.

use std::borrow::Cow;

use super::clock::date_ms;
use super::kernel;
use crate::pattern::{groups, pattern};

/// The maximum number of prefixes that are stripped from one line of evidence.
const MAX_PREFIXES: usize = 4;

/// Removes from a line the color codes whose escape character was spelled out by a pager, syslog or a browser.
pub(super) fn without_colors(text: &str) -> Cow<'_, str> {
    pattern!(r"(?:\^\[|#033|\\033|\\x1[bB]|ESC|[␛�])\[[\d;]{0,20}m").replace_all(text, "")
}

/// Strips the prefixes that a container runtime or `grep` put before a line. Returns the original line, and the timestamp in
/// those prefixes if there is one.
pub(super) fn without_prefixes(mut text: &str) -> (&str, Option<i64>) {
    let mut at_ms = None;
    for _ in 0..MAX_PREFIXES {
        text = text.trim_start_matches([' ', '\t', '>']);
        let Some(rest) = after_runtime(text).or_else(|| after_grep(text)) else { break };
        at_ms = at_ms.or_else(|| date_ms(&text[..text.len() - rest.len()]));
        text = rest;
    }
    (text.trim(), at_ms)
}

/// Returns the text after a line prefix from Kubernetes, Docker Compose, the systemd journal or syslog.
fn after_runtime(text: &str) -> Option<&str> {
    let prefix = pattern!(
        r"^(?:(?:\w{3} +\d+ [\d:.]{8,}|\d{4}-\d\d-\d\dT\S+) [\w.-]+ [\w./-]+(?:\[\d+\]|\.sh|ernel):(?: |$)",
        r"|\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-][\d:]+\d)(?: std(?:out|err) [FP])?(?:\s|$)",
        r"|[\w-]{1,64} +\|(?: |$)|\[pod/\S+\] |#011)",
    );
    Some(&text[prefix.find(text)?.end()..])
}

/// Returns the text after a file or line-number prefix, such as `logs/server.log:12:`, `server.log-13-`, `12:`, or a number
/// from `cat -n`.
fn after_grep(text: &str) -> Option<&str> {
    let file = pattern!(
        r"^[\w./~@-]+\.(?:log|out|txt|properties|prom|conf|ya?ml|sh|env|service)(?:\.\d{4}(?:-\d\d){2,3}|\.\d+)?(?:\.gz)?",
        r"(?::\d+:|-\d+-|[:-])",
    );
    if let Some(prefix) = file.find(text) {
        let rest = &text[prefix.end()..];
        // `kafka.log:type=Log` is an MBean name, not a file name that grep has put before the line.
        return (!rest.starts_with("type=") && !rest.starts_with("name=")).then_some(rest);
    }
    // A line number from an editor or viewer has no distinctive separator, so it is recognized by the text that follows it.
    let numbered = pattern!(
        r"^((?:L?\d{1,9}[ |│)]|\[\d{1,9}\])\s*)(?:at\s+[\w$]+\.|\[\w[^\]]*\]|\d{4}-\d\d-|\d\d:\d\d:|Caused by|\.\.\. \d|Exception[ :]",
        r"|(?:INFO|WARN|ERROR|FATAL)\b|(?:\w+\.)+\w*(?:Exception|Error)\b[^(]*$|java\.lang\.\w+:|[a-z]+(?:\.\w+)+=)",
    );
    if let Some([number]) = groups(numbered, text) {
        return Some(&text[number.len()..]);
    }
    let [number] = groups(pattern!(r"^(\d{1,9}[:\t-])(?:\s*[^\d\s]|\d{4}-\d\d-)"), text)?;
    (!kernel::is_head(text)).then(|| &text[number.len()..])
}

/// Rewrites a class histogram row of Eclipse MAT or VisualVM (`class | objects | bytes`) in the format of `jcmd`.
pub(super) fn histogram_row(text: &str) -> Option<String> {
    let row = pattern!(r"^\|? ?((?:[a-z]\w*\.)+[A-Z][\w$]*)[\s|]+(\d[\d,]*)[\s|]+(\d[\d,]*)(?:\s|\||$)");
    groups(row, text).map(|[class, objects, bytes]| format!("1: {objects} {bytes} {class}"))
}

/// Whether a line opens or closes a code block in Markdown, Jira or HTML.
pub(super) fn is_fence(text: &str) -> bool {
    pattern!(r"^(?:(?:```+|~~~+) ?[\w+-]*|\{(?:code|noformat)[^}]*\}|(?:</?(?:pre|code)>)+)$").is_match(text)
}

/// The line without inline markup, HTML entities and typographic punctuation.
pub(super) fn without_markup(text: &str) -> Cow<'_, str> {
    pattern!(r"`+|\*\*|\{(?:code|noformat)(?::[^}]*)?\}|</?(?:pre|code|p|li|b|br ?/?)>|&(?:lt|gt|quot|amp|nbsp);|\\_|[“”‘’–−]")
        .replace_all(text, |found: &regex::Captures<'_>| match &found[0] {
            "&lt;" => "<",
            "&gt;" => ">",
            "&amp;" => "&",
            "&nbsp;" => " ",
            "&quot;" | "“" | "”" => "\"",
            "‘" | "’" => "'",
            "–" | "−" => "-",
            "\\_" => "_",
            _ => "",
        })
}

/// Returns the text after a leading bullet or item number, or `None` if `text` is not a list item.
pub(super) fn list_item(text: &str) -> Option<&str> {
    Some(&text[pattern!(r"^(?:(?:[-*•]|\d{1,2}[.)])\s+|\d{1,2}、)").find(text)?.end()..])
}

/// Returns the command that follows a shell prompt at the start of `text`, or `None` if there is no prompt.
pub(super) fn command(text: &str) -> Option<&str> {
    let prompt =
        pattern!(r"^(?:[$%❯]|\[[^\]]+@[^\]]+\] ?[$#]|[\w.-]+@[\w.-]+:\S* ?[$#]|(?:ba)?sh-[\d.]+[$#]) ");
    Some(&text[prompt.find(text)?.end()..])
}

/// The number that starts a text, with thousands separators or a binary unit, and the text after it.
pub(super) fn quantity(text: &str) -> Option<(u64, &str)> {
    let form = pattern!(
        r"^((\d{1,3}(?:[,_' ]\d{3})+\b|\d{1,3}(?:\.\d{3}){2,}\b|\d+)(?:(\.\d+)? ?([KMGT])(?:i?B|i)\b)?)"
    );
    let [all, digits, fraction, unit] = groups(form, text)?;
    let whole: u64 = digits.replace(|c: char| !c.is_ascii_digit(), "").parse().ok()?;
    let unit = super::jvm_size(&format!("1{unit}"))?;
    let fraction = (fraction.parse::<f64>().unwrap_or(0.0) * unit as f64) as u64;
    let rest = &text[all.len()..];
    // Reject a number with a leftover fraction, so that `1.5` and `1,5` are not read as 1.
    let is_whole = !pattern!(r"^[.,]\d").is_match(rest);
    is_whole.then_some((whole.checked_mul(unit)?.checked_add(fraction)?, rest))
}

/// Converts a sentence of Eclipse MAT's leak suspects to a row of a class histogram, and that histogram's total.
pub(super) fn leak_suspect(text: &str) -> Option<[String; 2]> {
    let sentence = pattern!(
        r#"(One|\d[\d,.' ]*) instances? of ["“]?([\w.$]+(?:\[\])*).* occup(?:y|ies) (\d[\d,.' ]*) \((\d+)[.,](\d\d) ?%\) bytes"#
    );
    let [count, class, bytes, whole, hundredths] =
        groups(sentence, Some(text).filter(|text| text.contains(" occup"))?)?;
    let number = |digits: &str| digits.replace([',', '.', '\'', ' '], "").parse::<u64>().ok();
    let (count, bytes) = (number(count).unwrap_or(1), number(bytes)?);
    let total = bytes.checked_mul(10_000)?.checked_div(number(&format!("{whole}{hundredths}"))?)?;
    Some([format!("1: {count} {bytes} {class}"), format!("Total {count} {total}")])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_resemble_prefixes_stay_whole() {
        for text in [
            "[2026-11-30 11:57:23,100] WARN a | b (c)",
            "2026-11-30 11:57:23,100 ERROR thread[1]: words",
            "4711:",
            "212:   61   3904  a.B",
            "9:memory:/docker/1",
            "kafka.log:type=Log,name=Size:Value=1",
            "2026-11-30T11:57:23.200+0000: 1.234: [GC (x)",
        ] {
            assert_eq!(without_prefixes(text), (text, None));
        }
    }

    #[test]
    fn quantities_take_separators_and_units_but_no_bare_fraction() {
        assert_eq!(quantity("17,134,924,451, limit"), Some((17_134_924_451, ", limit")));
        assert_eq!(quantity("1.5 GiB"), Some((3 << 29, "")));
        assert_eq!(quantity("1.5"), None);
        assert_eq!(quantity("99999999999999999999"), None);
    }
}
