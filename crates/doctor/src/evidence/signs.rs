//! Collects facts that any line of evidence can reveal: a known owner of memory, a working connection, the number of
//! clients, an unset JVM option, or a date.

use super::broker_log::is_entry;
use super::details::{Details, Gauge, Located, Sign};
use super::listeners;
use super::proposals::{is_negated, names_change};
use super::warnings::Warnings;
use crate::catalog;
use crate::pattern::{groups, pattern};

/// The JVM options that a user's report may describe as not set.
pub(super) const OPTIONS: [&str; 3] = ["maxCachedBufferSize", "MaxDirectMemorySize", "DisableExplicitGC"];
/// The maximum number of dates found in the evidence that the doctor remembers, summed over all files.
const MAX_DATES: usize = 1024;

/// Scans the lines of one file for incidental facts, such as dates, client counts and unset JVM options.
#[derive(Debug, Default)]
pub(super) struct Signs {
    /// Whether the previous line said "not set:", so that the current line names an unset JVM option.
    announces_unset: bool,
    /// Whether the previous line opened a `security:` section in YAML.
    in_security: bool,
    /// The last client id that ended in a number, as its prefix and that number.
    last_client: Option<(String, u64)>,
    warnings: Warnings,
}

impl Signs {
    pub(super) fn scan(&mut self, text: &str, at: &Located<()>, is_proposed: bool, details: &mut Details) {
        let is_logged = is_entry(text);
        let in_security = std::mem::replace(&mut self.in_security, text == "security:");
        let is_commented_out =
            pattern!(r#"^(?://|#+\s*(?:export |- )?["']?[\w.-]+["']?\s*[=:])"#).is_match(text);
        // Skip lines that name Kafka's distribution (`kafka_2.1…`): its class path always has RocksDB, so that is no sign of use.
        if (!is_proposed || is_logged) && !is_commented_out && !text.contains("kafka_2.1") {
            for word in catalog::traces().find_iter(text).take(8) {
                if !details.traces.contains_key(word.as_str())
                    && (is_logged || !is_negated(&text[..word.start()]))
                {
                    details.traces.insert(word.as_str().to_owned(), at.clone());
                }
            }
            self.count_clients(text, at, details);
            connections(text, at, details);
            match in_security {
                true => clients(&format!("security.{text}"), details),
                false => clients(text, details),
            }
        }
        listeners::note(text, details);
        self.warnings.scan(text, at, is_logged, details);
        if is_logged {
            let is_broker =
                pattern!(r"\(kafka\.(?:server|coordinator|log|cluster)\.|\[GroupCoordinator ").is_match(text);
            details.signs.extend(is_broker.then_some(Sign::BrokerLog));
        } else {
            let complains = pattern!(r"(?i)\booms?\b|\boom.?kill(?:ed|s)\b|out of memory\b|内存溢出")
                .is_match(text)
                && pattern!(r"^[^\[#]*(?:[a-z]+ [a-z]+ |\p{Han})").is_match(text);
            details.signs.extend((complains && !is_negated(text)).then_some(Sign::Complaint));
            details.signs.extend(describes_usage(text).then_some(Sign::Usage));
            self.unset(text, at, details);
            date(text, at, details);
            details.names_change.extend(names_change(text).then_some(at.file));
        }
    }

    /// Infers the number of clients from their ids, because Kafka numbers those that have no `client.id`. A number in any
    /// other id may be a port or a process id, so it is a count only if the next client continues it, or if that client's
    /// thread could not be started.
    fn count_clients(&mut self, text: &str, at: &Located<()>, details: &mut Details) {
        let numbered = pattern!(
            r"(?:thread \| |(?:Producer|Consumer|AdminClient) clientId=)([\w.-]*[^\d\s,\]])(\d{3,7})(?:[^\w.-]|$)"
        );
        let Some([name, number]) = groups(numbered, text) else { return };
        let Ok(value) = number.parse::<u64>() else { return };
        let last = self.last_client.replace((name.to_owned(), value));
        if pattern!(r"^(?:(?:[\w.-]+-)?producer|adminclient|consumer(?:-[\w.-]+)?)-$").is_match(name)
            || last.is_some_and(|(last, before)| last == name && (before + 1..before + 100).contains(&value))
            || text.contains("Failed to start")
        {
            details.observe(Gauge::Clients, Located { file: at.file, line: at.line, value });
        }
    }

    fn unset(&mut self, text: &str, at: &Located<()>, details: &mut Details) {
        let denial = pattern!(
            r"(?i)(?:\bnot|n't|\bnever) (?:\w+ )?(?:set|configured?|present|specif\w+|enabled?|pass(?:ed)?|used?|have)\b",
            r"|\b(?:unset|absent|missing)\b|\b(?:without|no) (?:-|jdk\.|Max)|[=:] ?(?:none|n/a|无)$",
            r"|(?:未|没有?)(?:显式|明确)?(?:设置|配置|指定|启用|开启|发现|使用|加|\s*(?:-|jdk\.))",
        );
        let was_announced = std::mem::take(&mut self.announces_unset);
        if !pattern!(r"maxCachedBufferSize|MaxDirectMemorySize|DisableExplicitGC|:$").is_match(text) {
            return;
        }
        let condition = pattern!(r"(?i)\b(?:if|when|unless)\b|如果|若|(?:Size|GC|设置|配置)\s*时|默认情况");
        for clause in pattern!(r"[.!?]\s+|[;。]|,\s*(?:but|so|and)\s|,[^\x00-\x7f]| but ").split(text) {
            let is_denied = denial.is_match(clause) && !condition.is_match(clause);
            let mut named = OPTIONS.into_iter().filter(|name| clause.contains(name)).peekable();
            self.announces_unset = is_denied && named.peek().is_none() && clause.ends_with(':');
            // A clause such as "We use X=1 and have not set Y" marks only Y as unset.
            let has_value = |name: &str| clause.contains(&format!("{name}=")) && clause.contains(" and ");
            for name in named.filter(|name| was_announced || (is_denied && !has_value(name))) {
                details.unset.entry(name).or_insert_with(|| at.clone());
            }
        }
    }
}

/// Whether a sentence is about how much memory the process uses.
fn describes_usage(text: &str) -> bool {
    let usage = pattern!(
        r"(?i)\b(?:mem(?:ory)?|RAM|RSS|heap) (?:usage|consumption|footprint|leak|grow|keeps|climb|increas|is (?:grow|climb|increas))",
        r"|\b(?:eat|leak|consum)(?:e?s|ing) (?:\S+ ){0,4}(?:memory|RAM)\b|内存(?:泄[漏露]|持续|不断|一直|占用)",
    );
    usage.is_match(text) && pattern!(r"^[^\[#]*(?:(?:[a-z]+ ){3}|\p{Han})").is_match(text)
}

/// Notes the client that logged a line, and a broker that it could not reach.
fn connections(text: &str, at: &Located<()>, details: &mut Details) {
    let client = pattern!(r"\[(Consumer|Producer) (?:instanceId=\S+ )?clientId=([\w.-]{1,200})");
    let Some([kind, id]) = groups(client, text) else { return };
    details.note_client(kind, id);
    let failed = pattern!(r"Connection to node -?\d+ \(/?([\w./:\[\]<>-]{1,200})\) could not be established");
    if let Some([address]) = groups(failed, text) {
        let first = Located { file: at.file, line: at.line, value: (address.to_owned(), 0) };
        details.unreachable.get_or_insert(first).value.1 += 1;
    }
}

fn clients(text: &str, details: &mut Details) {
    let connected = pattern!(
        r"Discovered (?:group |transaction )?coordinator|Successfully (?:joined|synced) group|Cluster ID: |ProducerId set to",
        r"|newly assigned partitions|[Ss]etting offset for partition|Found no committed offset|Committed offset \d",
        r"|\(Re-\)joining group|Finished assignment|Notifying assignor|poll timeout has expired|ASSIGNED to RUNNING",
    );
    if connected.is_match(text) && !text.contains("[Worker clientId") {
        details.signs.insert(Sign::Connected {
            of_task: text.contains("clientId=connector-"),
            is_producer: text.contains("Producer"),
        });
    }
    let protocol = pattern!(
        r#"(?i)security[._]protocol(?:_CONFIG)?["']?\s*(?:=>|->|[=:,]|is)\s*["']?(?:SASL_)?(SSL|PLAINTEXT)"#
    );
    match groups(protocol, text).filter(|_| !is_negated(text)) {
        Some([name]) if name.eq_ignore_ascii_case("SSL") => {
            let of_task = pattern!(r"(?i)(?:producer|consumer)[._](?:override[._])?security").is_match(text);
            details.signs.extend([Sign::Tls { of_task }, Sign::Tls { of_task: false }]);
        }
        Some(_) => _ = details.signs.insert(Sign::Plaintext),
        None => {}
    }
}

/// Records a date in a heading or sentence, which starts a new observation in a user's report. A date with a time in seconds
/// is a program's timestamp and is ignored.
fn date(text: &str, at: &Located<()>, details: &mut Details) {
    let date = pattern!(
        r"(?:^|[\s(]|[^\x00-\x7f])(20\d\d) ?[-/年] ?(\d\d?) ?[-/月] ?(\d\d?)(?:$|[^\dT ]| [^\d]| \d\d:\d\d(?:$|[^:]))"
    );
    if let Some(parts) = groups::<3>(date, text).filter(|_| details.dates.len() < MAX_DATES) {
        let day = parts.iter().fold(0, |day, part| day * 100 + part.parse::<u32>().unwrap_or(0));
        details.dates.insert((at.file, at.line), day);
    }
}
