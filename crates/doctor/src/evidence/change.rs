//! Recognizes a user's report that describes a broker before and after a configuration change, and keeps the settings from
//! the time of the broker's failure.
//!
//! In such a report, two values of one setting do not conflict, and a proposed setting may already have been applied.

use std::collections::BTreeSet;

use weir_metadata::properties::Origin;

use super::bundle::Bundle;
use super::details::{Details, Located};
use super::jvm_size;
use crate::pattern::{groups, pattern};

/// Most values of broker settings that are compared, and most values of JVM options.
pub(super) const MAX_STATEMENTS: usize = 256;
/// The only setting that is assumed to be unset unless a user's report says otherwise. Proposing it therefore implies a
/// change.
const CAP: &str = "maxCachedBufferSize";

/// The value that an evidence file states for a setting. The value is empty if the file says that the setting is not set.
struct Statement {
    file: usize,
    /// The date under which a user's report gives the setting's value, and the line number of that value.
    time: (Option<u32>, u64),
    name: String,
    value: String,
}

impl Statement {
    /// Parses a setting and its value from a `name=value` pair or a JVM option.
    fn parse(details: &Details, file: usize, line: u64, text: &str) -> Option<Self> {
        let [option, name, value] =
            groups(pattern!(r"^(?:-(Xmx)|(?:-XX:|(?:-D)?jdk\.nio\.)?([\w.]+)=)(\S*)"), text)?;
        let value = jvm_size(value).map_or(value.to_owned(), |bytes| bytes.to_string());
        Some(Self { file, time: (details.date(file, line), line), name: format!("{option}{name}"), value })
    }

    fn follows(&self, other: &Self) -> bool {
        (self.file, &self.name) == (other.file, &other.name) && self.time > other.time
    }

    fn replaces(&self, other: &Self) -> bool {
        self.follows(other) && self.value != other.value
    }
}

fn statements(bundle: &Bundle) -> Vec<Statement> {
    let (evidence, details) = (&bundle.evidence, &bundle.details);
    let arguments = evidence.command_lines.iter().flat_map(|found| {
        found.value.arguments.iter().map(|(option, line)| (found.file, *line, option.clone()))
    });
    let properties = evidence.system_properties.iter().flat_map(|found| {
        let all = found.value.properties.iter();
        all.map(|(name, (value, line))| (found.file, *line, format!("{name}={value}")))
    });
    let flags = evidence.vm_flags.iter().flat_map(|found| {
        found.value.flags.iter().map(|(name, flag)| (found.file, flag.line, format!("{name}={}", flag.value)))
    });
    let unset = details.unset.iter().map(|(name, at)| (at.file, at.line, format!("{name}=")));
    let options = (unset.chain(arguments).chain(properties).chain(flags)).filter(|(.., text)| is_size(text));
    let settings =
        details.stated.iter().map(|at| (at.file, at.line, format!("{}={}", at.value.0, at.value.1)));
    let all = settings.chain(options.take(MAX_STATEMENTS));
    all.filter_map(|(file, line, text)| Statement::parse(details, file, line, &text)).collect()
}

fn is_size(option: &str) -> bool {
    pattern!(r"^-Xmx|MaxDirectMemorySize|maxCachedBufferSize").is_match(option)
}

/// Sets [`Details::describes_change`], and takes back each value that replaced another after the report's last failure.
pub(super) fn keep_state_at_failure(bundle: &mut Bundle) {
    let all = statements(bundle);
    let (evidence, details) = (&mut bundle.evidence, &mut bundle.details);
    let parse = |at: &Located<String>| Statement::parse(details, at.file, at.line, &at.value);
    let proposals: Vec<_> = details.proposed.iter().filter_map(parse).collect();
    let was_proposed =
        |new: &Statement| proposals.iter().any(|old| new.follows(old) && new.value == old.value);
    let is_new = |new: &&Statement| {
        all.iter().any(|old| new.replaces(old))
            || (new.name == CAP && was_proposed(new) && !all.iter().any(|old| new.follows(old)))
    };
    let is_dated = |new: &Statement| {
        all.iter().any(|old| new.replaces(old) && old.time.0.is_some() && old.time.0 < new.time.0)
    };
    let shown = all.iter().filter(is_new).filter(|new| was_proposed(new) || is_dated(new));
    // A user's report that mentions a configuration change counts as describing a change even if only one value of the
    // setting was parsed. The reason is that only the "before" column of a before-and-after table is read.
    let named = all.iter().chain(&proposals).filter(|new| details.names_change.contains(&new.file));
    let files: BTreeSet<usize> = shown.chain(named).map(|new| new.file).collect();
    details.describes_change = !files.is_empty();
    for file in files {
        let failures = evidence
            .broker_logs
            .iter()
            .filter(|log| log.file == file)
            .flat_map(|log| &log.value.out_of_memory);
        let lines = failures.map(|failure| failure.repeats.first_line);
        let Some(failure) = lines.map(|line| (details.date(file, line), line)).max() else { continue };
        let (later, earlier): (Vec<_>, Vec<_>) =
            all.iter().filter(|it| it.file == file).partition(|it| it.time > failure && is_new(it));
        let keeps = |text: &str, at: usize, line: u64| {
            let this = Statement::parse(details, at, line, text).filter(|_| at == file);
            !this.is_some_and(|this| {
                later
                    .iter()
                    .any(|new| new.time == this.time && new.name == this.name && !new.value.is_empty())
            })
        };
        for found in &mut evidence.command_lines {
            found.value.arguments.retain(|(option, line)| keeps(option, found.file, *line));
        }
        for found in &mut evidence.system_properties {
            found.value.properties.retain(|name, (_, line)| keeps(&format!("{name}="), found.file, *line));
        }
        for found in &mut evidence.vm_flags {
            found.value.flags.retain(|name, flag| keeps(&format!("{name}="), found.file, flag.line));
        }
        for found in evidence.server_properties.iter_mut().filter(|found| found.file == file) {
            for new in &later {
                let old = earlier.iter().filter(|old| old.name == new.name).max_by_key(|old| old.time);
                if let Some(old) = old.filter(|_| found.value.text(&new.name).is_some()) {
                    let origin = Origin::File(usize::try_from(old.time.1).unwrap_or(usize::MAX));
                    found.value.settings.insert(&old.name, &old.value, origin);
                }
            }
        }
    }
}
