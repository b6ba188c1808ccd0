//! JVM options wherever they are written: `ps`, `java …`, `KAFKA_HEAP_OPTS`, crash logs, manifests, sentences.

use super::normalize::quantity;
use super::vm_command_line::VmCommandLine;
use crate::pattern::{groups, pattern};

/// The maximum number of JVM options that are kept from one line.
const MAX_OPTIONS: usize = 256;

/// Whether a line is a process's whole command line.
pub(super) fn is_command_line(text: &str) -> bool {
    pattern!(r"(?:^|[\s/])java(?:\.exe)? +-.* [\w./-]+\.(?:[A-Z]\w*|jar)\b|^Command ?Line(?: flags)?: -")
        .is_match(text)
}

/// The options in a text that concern memory. Other system properties are dropped, since they may be secrets.
pub(super) fn parse(text: &str, line: u64) -> Option<VmCommandLine> {
    let option = pattern!(
        r#"(?:\bXmx(?:["']?\s*[=:]\s*["']?)?|\b(MaxHeapSize|MaxDirectMemorySize)["']?\s*:?[=:]\s*["']?)\s*"#,
        r"(\d[\d,.]*(?: ?[kKmMgGtT](?:i?[bB])?)?)\b",
        r"|-Xm[sn]\d+\w?|-XX:[+-]\w{1,80}|-XX:\w{1,80}=[\w./%-]{1,200}|\bMaxRAMPercentage=[\d.]{1,9}",
        r"|-javaagent:[a-zA-Z0-9_./-]{0,200}weir-[a-zA-Z0-9.-]{1,40}=[a-zA-Z0-9=,]{1,200}",
        r"|-D[\w.-]{0,80}(?i:nio|netty|buffer)[\w.-]{0,80}=[\w-]{1,40}(?:[,.]\d+\w?){0,4}",
    );
    let mut found = VmCommandLine::default();
    for parts in option.captures_iter(text).take(MAX_OPTIONS) {
        let argument = match parts.get(2).map(|size| size.as_str()) {
            None if parts[0].starts_with("Max") => format!("-XX:{}", &parts[0]),
            // Strip a trailing period, because a sentence may end right after the option.
            None => parts[0].trim_end_matches('.').to_owned(),
            Some(size) => {
                let size = size.to_ascii_uppercase().replace(['I', 'B'], "");
                let Some((bytes, _)) = quantity(
                    &format!("{size} ")
                        .replace("K ", "KB")
                        .replace("M ", "MB")
                        .replace("G ", "GB")
                        .replace("T ", "TB"),
                ) else {
                    continue;
                };
                format!("-XX:{}={bytes}", parts.get(1).map_or("MaxHeapSize", |name| name.as_str()))
            }
        };
        found.arguments.push((argument, line));
    }
    if is_command_line(text) {
        let main =
            pattern!(r" (kafka\.Kafka(?: +\S{1,200}\.properties)?|(?:[a-z]\w*\.)+[A-Z]\w*|-jar \S+)(?:\s|$)");
        found.java_command = groups(main, text).map(|[main]| (super::excerpt(main), line));
    }
    (!found.arguments.is_empty()).then_some(found)
}
