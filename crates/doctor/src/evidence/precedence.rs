//! Decides which settings are in force when several sources give them, and records every disagreement.
//!
//! **Rank of evidence.** A heap dump outranks command output, which outranks configuration, which outranks
//! prose. A JVM option that appears only in prose does not count if the report says that it is not set, or if
//! the command line lacks it; `conflict` lists the contradiction. Command output is never a proposal. In a
//! report with several dates (`2026-04-09`), the later value wins and metrics explain only a failure of their
//! own date. If a report describes a change, the values from the time of its failure count, and none is
//! called current, proposed or conflicting. Thread names give the listeners if no setting does. Failures are
//! counted for each date. Failures under different limits are different runs, and the latest is diagnosed.
//!
//! **Precedence of settings.** From highest to lowest: a heap dump, `kafka-configs.sh`, `--override`, `KAFKA_*`, a
//! properties file, values logged at startup, a sentence. Between sources of equal rank, the larger value
//! wins. If there are several complete properties files, the one on the broker's command line is used,
//! otherwise `server.properties`. Proposed settings are detected by English and Chinese keywords in headings,
//! introductions and table headers ("Proposed fix", "we plan to set", "建议").

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weir_metadata::properties::{Origin, Scope, lookup};

use super::bundle::Bundle;
use super::collect::Found;
use super::details::{Details, push_bounded};
use super::lines::excerpt;
use super::server_properties::ServerProperties;
use super::settings::Source;
use super::signs::OPTIONS;
use super::vm_command_line::VmCommandLine;
use crate::catalog::affects_memory;
use crate::language::text;

/// Puts the command line and the broker settings in force first in their lists.
pub(super) fn resolve(bundle: &mut Bundle) {
    super::change::keep_state_at_failure(bundle);
    command_lines(&mut bundle.evidence.command_lines, &bundle.details);
    OPTIONS.into_iter().for_each(|name| drop_prose(bundle, name));
    if let Some(merged) = broker_settings(bundle) {
        bundle.evidence.server_properties.insert(0, merged);
    }
    super::listeners::apply(bundle);
    if bundle.details.describes_change {
        bundle.details.conflicts.clear();
        bundle.details.proposed.clear();
    }
}

impl Bundle {
    /// Puts the broker settings from the heap dump `file` in force.
    pub(crate) fn adopt_settings(&mut self, file: usize, settings: &BTreeMap<String, String>) {
        if settings.is_empty() {
            return;
        }
        let earlier = self.evidence.server_properties.first();
        let mut value = ServerProperties::default();
        for (name, setting) in earlier.iter().flat_map(|found| found.value.settings.iter()) {
            if !affects_memory(name) {
                value.settings.insert(name, &setting.value, Origin::Override);
            }
        }
        for (name, now) in settings {
            value.settings.insert(name, now, Origin::Override);
            let written =
                earlier.and_then(|found| Some((found.file, found.value.text(name)?.parse::<i64>().ok()?)));
            if let Some((other, written)) =
                written.filter(|(_, written)| now.parse().is_ok_and(|now: i64| now != *written))
            {
                let (here, there) = (self.evidence.path(file).display(), self.evidence.path(other).display());
                let conflict = text!(
                    "{name} is {now} in {here} and {written} in {there}; {now} was used",
                    "{name} 在 {here} 为 {now}，在 {there} 为 {written}；采用 {now}"
                );
                push_bounded(&mut self.details.conflicts, conflict);
            }
        }
        self.evidence.server_properties.insert(0, Found { file, process_id: None, value });
    }
}

fn main_class(found: &Found<VmCommandLine>) -> Option<&str> {
    found.value.java_command.as_ref().map(|(command, _)| command.as_str())
}

/// Discards a JVM option's value that appears only in prose, if a statement or a complete command line shows that the option
/// is not set.
fn drop_prose(bundle: &mut Bundle, name: &str) {
    let (evidence, details) = (&mut bundle.evidence, &mut bundle.details);
    let whole = evidence.command_lines.first().and_then(|found| {
        let (_, line) = found.value.java_command.as_ref()?;
        let is_set = found.value.arguments.iter().any(|(option, _)| option.contains(name));
        Some((found.file, *line)).filter(|place| !is_set && !details.in_prose.contains(place))
    });
    let stated = details.unset.get(name).map(|at| (at.file, at.line));
    let Some(denial) = stated.or(whole) else { return };
    let mut mentions = BTreeMap::new();
    let mut keeps = |option: &str, file: usize, line: u64| {
        if !option.contains(name) || option.starts_with("-XX:-") {
            return true;
        }
        // A value under a later date in the report is a separate observation, so an earlier statement that the option is
        // unset does not cancel it.
        let is_later = details.date(file, line) > details.date(denial.0, denial.1) && file == denial.0;
        let wins = (file, line) != denial && (is_later || !details.in_prose.contains(&(file, line)));
        if (file, line) != denial && (stated.is_some() || !wins) {
            mentions.insert((file, line), wins);
        }
        wins
    };
    for found in &mut evidence.command_lines {
        found.value.arguments.retain(|(option, line)| keeps(option, found.file, *line));
    }
    for found in
        evidence.system_properties.iter_mut().filter(|found| found.value.get("java.version").is_none())
    {
        found.value.properties.retain(|option, (_, line)| keeps(option, found.file, *line));
    }
    for found in evidence.vm_flags.iter_mut().filter(|found| !found.value.all) {
        found.value.flags.retain(|option, flag| keeps(option, found.file, flag.line));
    }
    let place = |(file, line)| format!("{}:{line}", evidence.path(file).display());
    for (mention, wins) in mentions {
        let (unset, set) = (place(denial), place(mention));
        let used = if wins {
            text!("the value was used", "采用该值")
        } else {
            text!("it counts as not set", "按未设置处理")
        };
        let conflict = text!(
            "{name} is not set according to {unset}, but has a value in {set}; {used}",
            "{name} 据 {unset} 未设置，但在 {set} 有取值；{used}"; used
        );
        push_bounded(&mut details.conflicts, conflict);
    }
}

/// Chooses the JVM command line in force; `ps` lists other JVMs too. A complete command line outranks configuration, which
/// outranks prose. After that, the later date wins.
fn command_lines(all: &mut Vec<Found<VmCommandLine>>, details: &Details) {
    let is_broker = |command: &str| command.starts_with("kafka.Kafka");
    if all.iter().filter_map(main_class).any(is_broker) {
        all.retain(|found| found.process_id.is_some() || main_class(found).is_none_or(is_broker));
    }
    all.sort_by_key(|found| {
        let line = found.value.arguments.first().map_or(0, |(_, line)| *line);
        (
            main_class(found).is_none(),
            details.in_prose.contains(&(found.file, line)),
            Reverse(details.date(found.file, line)),
            Reverse(found.value.max_heap().map(|(bytes, _)| bytes)),
        )
    });
}

fn broker_settings(bundle: &mut Bundle) -> Option<Found<ServerProperties>> {
    let evidence = &bundle.evidence;
    let mut sources: Vec<_> = bundle.sources.iter().copied().zip(&evidence.server_properties).collect();
    if sources.len() < 2 {
        return None;
    }
    let started_with = evidence
        .command_lines
        .iter()
        .filter_map(main_class)
        .find_map(|command| command.split(' ').nth(1)?.rsplit('/').next());
    let names = [started_with, Some("server.properties"), Some("broker.properties")];
    let rank = |source: Source, file: usize| {
        let path = evidence.path(file);
        (
            source,
            names
                .iter()
                .position(|name| name.is_some_and(|name| path.ends_with(name)))
                .unwrap_or(names.len()),
        )
    };
    sources.sort_by_key(|(source, found)| {
        (
            rank(*source, found.file),
            evidence.path(found.file).components().count(),
            Reverse(found.value.settings.iter().count()),
        )
    });
    // A node runs with one properties file: the others are compared with it, not merged into it.
    let is_whole = |source: Source, found: &Found<ServerProperties>| {
        let path = evidence.path(found.file);
        source == Source::File
            && path.to_string_lossy().contains(".properties")
            && ["listeners", "log.dirs", "process.roles"].iter().any(|name| found.value.text(name).is_some())
    };
    let chosen = sources.iter().find(|(source, found)| is_whole(*source, found)).map(|(_, found)| found.file);
    let (used, ignored): (Vec<_>, Vec<_>) = sources
        .iter()
        .copied()
        .partition(|(source, found)| !is_whole(*source, found) || Some(found.file) == chosen);
    let outside_logs =
        used.iter().find(|(_, found)| evidence.broker_logs.iter().all(|log| log.file != found.file));
    let file = chosen.unwrap_or(outside_logs.or(used.first())?.1.file);
    let mut merged = ServerProperties::default();
    let names: std::collections::BTreeSet<&str> =
        used.iter().flat_map(|(_, found)| found.value.settings.iter().map(|(name, _)| name)).collect();
    for name in names {
        let candidates =
            used.iter().filter_map(|(source, found)| Some((*source, *found, found.value.text(name)?)));
        let (source, winner, value) = candidates.min_by_key(|(source, found, value)| {
            (rank(*source, found.file), Reverse(value.parse::<i64>().ok()))
        })?;
        // A broker's log lists every default. If a complete properties file is given too, logged defaults add nothing,
        // except that tiered storage is off.
        let is_default = lookup(Scope::Broker, name).is_some_and(|row| row.default == Some(value));
        if source == Source::Logged
            && chosen.is_some()
            && (!affects_memory(name) || (is_default && !name.ends_with("system.enable")))
        {
            continue;
        }
        let origin =
            if winner.file == file { winner.value.settings.get(name)?.origin } else { Origin::Override };
        merged.settings.insert(name, value, origin);
        let place = |found: &Found<ServerProperties>| {
            format!("{}:{}", evidence.path(found.file).display(), found.value.line(name).unwrap_or(0))
        };
        for (other_source, other) in sources.iter().filter(|_| affects_memory(name)) {
            if let Some(differing) =
                other.value.text(name).filter(|other| other.replace(' ', "") != value.replace(' ', ""))
            {
                let (value, differing, here, there) =
                    (excerpt(value), excerpt(differing), place(winner), place(other));
                let mut conflict = text!(
                    "{name} is {value} in {here} and {differing} in {there}; {value} was used",
                    "{name} 在 {here} 为 {value}，在 {there} 为 {differing}；采用 {value}"
                );
                if *other_source == Source::Logged && source != Source::Described {
                    conflict = text!(
                        "{conflict}, but the log may show a dynamic config: capture with --bootstrap-server",
                        "{conflict}，但日志中的值可能是动态配置：请在采集时加上 --bootstrap-server"; conflict
                    );
                }
                push_bounded(&mut bundle.details.conflicts, conflict);
            }
        }
    }
    for (_, other) in ignored {
        let (used, other) = (evidence.path(file).display(), evidence.path(other.file).display());
        push_bounded(
            &mut bundle.details.conflicts,
            text!("{used} was used, not {other}", "采用 {used}，未采用 {other}"),
        );
    }
    Some(Found { file, process_id: None, value: merged })
}
