//! Sorts the `name=value` pairs of one evidence file by what they configure (broker, JVM, client or plugin) and by their
//! source.

use std::collections::BTreeMap;

use weir_metadata::properties::{Origin, PropertyType, Scope, lookup};

use super::change::MAX_STATEMENTS;
use super::details::{Details, Located, push_bounded};
use super::lines::{Problems, excerpt};
use super::normalize::quantity;
use super::properties_text::{Capacity, Entry};
use super::server_properties::{ServerProperties, is_broker_setting};
use super::system_properties::SystemProperties;
use crate::catalog::affects_memory;
use crate::language::text;
use crate::pattern::{groups, pattern};

/// Where broker settings come from; an earlier variant overrides a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// The settings come from the output of `kafka-configs.sh --describe`.
    Described,
    /// The settings come from `--override` options on the broker's command line.
    Override,
    /// The settings come from `KAFKA_*` environment variables.
    Environment,
    /// A properties file or an excerpt of one.
    File,
    /// `KafkaConfig values:` in a log, possibly from an earlier startup.
    Logged,
    /// The broker settings were read from prose that the user wrote.
    Prose,
}

/// The name under which a memory setting of a client or a tiered-storage plugin is kept.
fn foreign_name(name: &str) -> Option<&str> {
    let names = pattern!(
        r"(?:^|\.)(max\.partition\.fetch\.bytes|buffer\.memory|chunk\.cache\.size|upload\.(?:part|chunk|block)\.size|s3\.part\.size)$|consumer\.(?:\w+\.)?(fetch\.max\.bytes)$"
    );
    groups(names, name).map(|[one, other]| if one.is_empty() { other } else { one })
}

/// Whether a setting sizes the memory of a client or plugin.
pub(super) fn is_foreign(name: &str) -> bool {
    foreign_name(name).is_some()
}

/// Whether the setting `name` matters enough to the diagnosis to be extracted from a sentence of prose.
pub(super) fn is_relevant(name: &str) -> bool {
    affects_memory(name) || is_foreign(name) || name.starts_with("jdk.nio.")
}

/// The property that `KAFKA_NUM_IO_THREADS` or Bitnami's `KAFKA_CFG_NUM_IO_THREADS` sets.
pub(super) fn of_variable(variable: &str) -> Option<String> {
    let [name] = groups(pattern!(r"^(?:KAFKA_CFG|KAFKA|CONNECT)_(\w+)$"), variable)?;
    let name = name.to_ascii_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    ((variable.starts_with("KAFKA") && is_broker_setting(&name)) || foreign_name(&name).is_some())
        .then_some(name)
}

/// Extracts a setting's plain number or boolean, without quotes, separators, unit and trailing remark.
fn plain_value(value: &str) -> Option<String> {
    let value = value.trim().trim_start_matches(['"', '\'']);
    let (plain, rest) = match groups(pattern!(r"^(true|false|-1)\b(.*)"), value) {
        Some([word, rest]) => (word.to_owned(), rest),
        None => {
            // Multiply the factors of a value that was copied from source code, such as `55 * 1024 * 1024`.
            let (mut number, mut rest) = quantity(value)?;
            while let Some(times) = pattern!(r"^L?\s*[*×]\s*").find(rest) {
                let (factor, after) = quantity(&rest[times.end()..])?;
                (number, rest) = (number.checked_mul(factor)?, after.trim_start_matches('L'));
            }
            (number.to_string(), rest)
        }
    };
    pattern!(r#"^["']?\s*(?:bytes|B)?\s*(?:[,;.]?$|#|//|\(|->|=>|<-|[^\x00-\x7f])"#)
        .is_match(rest)
        .then_some(plain)
}

/// The broker properties and JVM system properties that were found in one evidence file.
#[derive(Debug, Default)]
pub(super) struct Settings {
    /// Whether the settings come from a file that Kafka would read unchanged. If so, a value that is not valid exactly as
    /// written is reported as a problem.
    pub(super) is_verbatim: bool,
    pub(super) broker: BTreeMap<Source, ServerProperties>,
    pub(super) system: SystemProperties,
    /// Whether a setting of a client or plugin was found.
    pub(super) has_foreign: bool,
    /// The current run of consecutive `name=value` pairs. They are classified together, because an ambiguous name such as
    /// `fetch.max.bytes` has the same owner as its neighbours.
    block: Vec<(Source, Entry)>,
    capacity: Capacity,
}

impl Settings {
    pub(super) fn push(&mut self, source: Source, entry: Entry, problems: &mut Problems) {
        if entry.value != "null" && self.capacity.take(&entry.name, &entry.value, entry.line, problems) {
            self.block.push((source, entry));
        }
    }

    /// Assigns the `name=value` pairs read since the last call to the broker, the JVM, a client or a plugin.
    pub(super) fn end_block(&mut self, file: usize, details: &mut Details, problems: &mut Problems) {
        let block = std::mem::take(&mut self.block);
        let Some(first_line) = block.first().map(|(_, entry)| entry.line) else { return };
        let has = |names: &regex::Regex| block.iter().any(|(_, entry)| names.is_match(&entry.name));
        let of_jvm =
            has(pattern!(r"^(?:java\.(?:vm\.|version|home|specification\.|runtime\.|class\.)|sun\.arch\.)"));
        let of_consumer = has(pattern!(
            r"^(?:group\.id|max\.poll\.\w+|auto\.offset\.reset|\w+\.deserializer)$|max\.partition\.fetch|consumer\.fetch"
        ));
        let of_client = of_consumer || has(pattern!(r"^(?:bootstrap\.servers|buffer\.memory|linger\.ms)$"));
        let of_broker = has(pattern!(
            r"^(?:num\.(?:network|io|replica)\.|log\.dirs|(?:broker|node)\.id|socket\.request|remote\.log|replica\.fetch|message\.max)"
        )) || (!of_jvm
            && !of_client
            && block.iter().any(|(_, entry)| is_broker_setting(&entry.name)));
        details.has_consumer |= of_consumer;
        self.has_foreign |= of_consumer;
        for (source, entry) in block {
            let name = entry.name.as_str();
            let foreign =
                foreign_name(name).or((name == "fetch.max.bytes" && of_client && !of_broker).then_some(name));
            if let Some((name, value)) =
                foreign.zip(foreign.and_then(|_| plain_value(&entry.value)?.parse().ok()))
            {
                self.has_foreign = true;
                keep_larger(name, Located { file, line: entry.line, value }, details);
            }
            let of_nio = name.starts_with("jdk.nio.") && pattern!(r"^-?\d").is_match(&entry.value);
            if of_nio && of_broker && !of_jvm && self.is_verbatim {
                let name = excerpt(name);
                problems.add(
                    entry.line,
                    text!(
                        "{name} has no effect in server.properties: pass it with -D",
                        "{name} 写在 server.properties 中无效：请用 -D 传入"
                    ),
                );
            } else if of_nio || (of_jvm && !(of_broker && is_broker_setting(name))) {
                self.system.insert(entry);
            } else if of_broker {
                self.set(source, entry, (file, first_line), details, problems);
            }
        }
    }

    fn set(
        &mut self,
        source: Source,
        entry: Entry,
        (file, block_start): (usize, u64),
        details: &mut Details,
        problems: &mut Problems,
    ) {
        let Entry { name, mut value, line } = entry;
        let kind = lookup(Scope::Broker, &pattern!(r"^listener\.name\.[^.]+\.").replace(&name, ""))
            .map(|row| row.kind);
        if matches!(
            kind,
            Some(PropertyType::Int | PropertyType::Long | PropertyType::Short | PropertyType::Boolean)
        ) {
            if let Some(plain) = plain_value(&value).filter(|plain| plain != value.trim()) {
                if self.is_verbatim && source == Source::File {
                    let name = excerpt(&name);
                    problems.add(
                        line,
                        text!(
                            "Kafka rejects {name} as written; read as {plain}",
                            "Kafka 不接受 {name} 的这种写法；按 {plain} 处理"
                        ),
                    );
                }
                value = plain;
            }
        } else if name.contains("listener") {
            value = value.trim_matches(['"', '\'', '[', ']', ' ']).to_owned();
        }
        if affects_memory(&name) && !self.is_verbatim && details.stated.len() < MAX_STATEMENTS {
            details.stated.push(Located { file, line, value: (name.clone(), value.trim().to_owned()) });
        }
        let properties = self.broker.entry(source).or_default();
        if let Some((earlier, first)) = properties.text(&name).zip(properties.line(&name)) {
            // If a setting repeats within one block, the last value wins, as in Kafka. Between excerpts the later date wins,
            // then the larger value.
            let keeps = first < block_start
                && (details.date(file, first), earlier.parse::<i64>().ok())
                    > (details.date(file, line), value.trim().parse().ok());
            if earlier != value.trim() && affects_memory(&name) {
                let (name, earlier, later) = (excerpt(&name), excerpt(earlier), excerpt(&value));
                let used = if keeps { &earlier } else { &later };
                push_bounded(
                    &mut details.conflicts,
                    text!(
                        "{name} is {earlier} in line {first} and {later} in line {line}; {used} was used",
                        "{name} 在第 {first} 行为 {earlier}，在第 {line} 行为 {later}；采用 {used}"
                    ),
                );
            }
            if first >= block_start && source == Source::File {
                let name = excerpt(&name);
                problems.add(
                    line,
                    text!(
                        "{name} is set twice, first in line {first}; the last one wins",
                        "{name} 重复设置，首次在第 {first} 行；以最后一次为准"
                    ),
                );
            }
            if keeps {
                return;
            }
        }
        properties.settings.insert(&name, &value, Origin::File(usize::try_from(line).unwrap_or(usize::MAX)));
    }
}

fn keep_larger(name: &str, new: Located<u64>, details: &mut Details) {
    let known = details.foreign_settings.entry(name.to_owned()).or_insert_with(|| new.clone());
    let (low, high) = (known.value.min(new.value), known.value.max(new.value));
    let conflict = text!(
        "{name} is both {low} and {high}; {high} was used",
        "{name} 有 {low} 和 {high} 两个值；采用 {high}"
    );
    if low != high && !details.conflicts.contains(&conflict) {
        push_bounded(&mut details.conflicts, conflict);
    }
    if new.value > known.value {
        *known = new;
    }
}
