//! Finds settings and JVM options in what people write: properties, variables, commands, tables and sentences.

use super::Sections;
use crate::catalog::affects_memory;
use crate::evidence::details::{Gauge, MAX_DETAILS, push_bounded};
use crate::evidence::lines::{Line, excerpt};
use crate::evidence::properties_text::Entry;
use crate::evidence::proposals::{intent, is_negated, sentences};
use crate::evidence::server_properties::is_broker_setting;
use crate::evidence::settings::{Source, is_foreign, is_relevant, of_variable};
use crate::evidence::{FileKind, Parser, jvm_options, normalize};
use crate::pattern::{groups, pattern};

fn entry(name: &str, value: &str, line: Line<'_>) -> Entry {
    Entry { name: name.to_owned(), value: value.to_owned(), line: line.number }
}

impl Sections<'_> {
    /// Parses a line of evidence that a person wrote, as opposed to a program's output. The sentence that introduces a list
    /// or a table remains the context for its items and rows.
    pub(super) fn written(&mut self, line: Line<'_>, is_item: bool) {
        let text = line.text;
        if let Some([marks, title]) = groups(pattern!(r"^(#+|!|//|h[1-6]\. )\s*(.*)"), text) {
            if self.is_properties_file {
            } else if (2..=6).contains(&marks.len()) && marks != "//" && !self.in_fence {
                self.enter(None);
                self.outline.heading(marks.len(), title);
            } else {
                self.outline.comment(title);
            }
        } else if let Some([name, value]) =
            groups(pattern!(r"^([\w.-]+)=(.*?) sensitive=(?:true|false)\b"), text)
        {
            self.described(entry(name, value, line), text);
        } else if let Some([kind, name]) =
            groups(pattern!(r"^(?:All|Dynamic) configs for (\S+) (\S+) are:$"), text)
        {
            self.topic = (kind == "topic").then(|| name.to_owned());
        } else if self.is_property(text) {
            self.property(line);
        } else if jvm_options::is_command_line(text) {
            self.enter(None);
            // A command line from `ps` shows what is running, so it is never a proposal, wherever the report quotes it.
            let is_running = pattern!(r"^\S+\s+\d+\s|^Command").is_match(text);
            let before = text.split("java").next().unwrap_or_default();
            let proposed = !is_running && intent(before).unwrap_or(self.outline.is_proposing());
            self.options(line, proposed);
            if !proposed {
                self.overrides(line);
            }
        } else if !self.variables(line) {
            let is_code = self.in_fence
                || pattern!(r#"^(?:["'-]|\.\.\.|…|=+$|export |\w+=|[A-Z_]{4,}:|[a-z]\w*:(?: +\S+)?$)"#)
                    .is_match(text);
            if !(self.is_properties_file || is_code && self.active == Some(FileKind::ServerProperties)) {
                self.enter(None);
            }
            let has_values = self.inline(line);
            self.has_prose |= !is_code && pattern!(r"[a-z]+ [a-z]+ |\p{Han}").is_match(text);
            let is_label = text.ends_with(':') && intent(text).is_some();
            if !self.is_properties_file && (is_label || !(is_code || is_item)) {
                self.outline.prose(text, has_values);
            }
        }
    }

    /// Handles a command that follows a shell prompt. Its settings count as in effect only if it starts a JVM or sets its
    /// environment.
    pub(super) fn command(&mut self, line: Line<'_>) {
        self.enter(None);
        self.container.command(line.text);
        if pattern!(r"^(?:export |[A-Z_]+=|(?:\S*/)?java |docker run |\S*kafka-server-start)")
            .is_match(line.text)
        {
            self.written(line, true);
        } else {
            self.outline.end_excerpt();
        }
    }

    /// Parses a `name = value` line of a config that Kafka logged, such as the block after `KafkaConfig values:`. Returns
    /// whether the line belongs to such a block.
    pub(super) fn logged_setting(&mut self, line: Line<'_>) -> bool {
        let Some(class) = &self.logged_config else { return false };
        let Some([name, value]) = groups(pattern!(r"^([\w.-]+) =\s*(.*)"), line.text) else {
            self.logged_config = None;
            return false;
        };
        match class.as_str() {
            "Kafka" => self.log.line(line, &mut self.problems),
            "Consumer" | "Producer"
                if name == "client.id" && pattern!(r"^[\w.-]{1,200}$").is_match(value) =>
            {
                self.bundle.details.note_client(class, value);
            }
            "Consumer" | "Producer" if is_relevant(name) => {
                let name = format!("{}.{name}", class.to_ascii_lowercase());
                self.settings.push(Source::Logged, entry(&name, value, line), &mut self.problems);
            }
            _ if is_foreign(name) => {
                self.settings.push(Source::Logged, entry(name, value, line), &mut self.problems);
            }
            _ => {}
        }
        true
    }

    /// Takes a config as `kafka-configs.sh` prints it in the line `text`. Its first synonym says where it is set.
    fn described(&mut self, entry: Entry, text: &str) {
        let origin =
            groups(pattern!(r"synonyms=\{([A-Z_]{1,40}):"), text).map_or("DEFAULT_CONFIG", |[origin]| origin);
        if let Some(topic) = &self.topic {
            if let (Ok(bytes), "max.message.bytes") = (entry.value.parse(), entry.name.as_str()) {
                self.settings.broker.entry(Source::Described).or_default().note_topic(&excerpt(topic), bytes);
            }
            return;
        }
        let origins = &mut self.bundle.details.origins;
        if affects_memory(&entry.name) && origins.len() < MAX_DETAILS {
            origins.insert(excerpt(&entry.name), (excerpt(&entry.value), origin.to_owned()));
        }
        self.setting(Source::Described, entry, false);
    }

    fn is_property(&self, text: &str) -> bool {
        let Some([name, separator, value]) =
            groups(pattern!(r"^([A-Za-z][\w$-]*(?:\.[\w$-]+)+|listeners)(\s*[=:]\s*|\s+)(.*)"), text)
        else {
            return false;
        };
        if separator.trim().is_empty() {
            return is_broker_setting(name) && value.is_ascii() && !value.contains(' ');
        }
        let is_label = separator == ":" && value.is_empty();
        let is_sentence = is_relevant(name)
            && pattern!(r"^\d[\d,]*(?:[,;、。.]\s*[^\d\s]|\s+[a-z.]{2,}[\s=])").is_match(value);
        let has_options = name != "sun.java.command" && value.contains("-Xm");
        self.is_properties_file || !(is_label || is_sentence || has_options)
    }

    pub(super) fn property(&mut self, line: Line<'_>) {
        self.enter(Some(FileKind::ServerProperties));
        if let Some(entry) = self.properties.line(line, &mut self.problems) {
            // A comment after a setting can mark it as only proposed, as in `x=8 # proposed`. A comment that names another
            // value, as in `x=40 # suggest 8`, does not.
            let remark = entry.value.split_once(['#', '(']).map(|(_, remark)| remark);
            let remark = remark.filter(|remark| {
                !self.is_properties_file && !pattern!(r"\d|lower|reduc|rais|降|调|减").is_match(remark)
            });
            let proposed = remark.and_then(intent).unwrap_or(self.outline.is_proposing());
            self.setting(Source::File, entry, proposed);
        }
    }

    pub(super) fn setting(&mut self, source: Source, entry: Entry, proposed: bool) {
        if !proposed {
            if entry.name.starts_with("jdk.nio.") && self.at.process_id.is_none() {
                self.note_loose(Line { number: entry.line, text: &entry.name });
            }
            self.settings.push(source, entry, &mut self.problems);
        } else if is_relevant(&entry.name) {
            self.propose(entry.line, &format!("{}={}", entry.name, entry.value));
        }
    }

    fn propose(&mut self, line: u64, setting: &str) {
        let setting = self.locate(line, excerpt(setting));
        push_bounded(&mut self.bundle.details.proposed, setting);
    }

    /// Takes `KAFKA_*` variables in shell, Compose and Kubernetes syntax; returns whether the line has one.
    fn variables(&mut self, line: Line<'_>) -> bool {
        let mut found = Vec::new();
        if let Some(name) = self.variable.take() {
            found.extend(line.text.strip_prefix("value:").map(|value| entry(&name, value.trim(), line)));
        }
        self.variable =
            groups(pattern!(r#"^name:\s*["']?(\w+)"#), line.text).and_then(|[name]| of_variable(name));
        for parts in pattern!(r#"\b((?:KAFKA|CONNECT)_\w+)["']?\s*[=:]\s*["']?((?:, |[^\s"'])+)"#)
            .captures_iter(line.text)
        {
            found.extend(of_variable(&parts[1]).map(|name| entry(&name, &parts[2], line)));
        }
        if found.is_empty() {
            return self.variable.is_some();
        }
        let proposed = intent(line.text).unwrap_or(self.outline.is_proposing());
        found.into_iter().for_each(|entry| self.setting(Source::Environment, entry, proposed));
        self.options(line, proposed);
        true
    }

    pub(super) fn overrides(&mut self, line: Line<'_>) {
        for parts in pattern!(r#"--override[ =]+["']?([\w.-]+)=([^\s"']*)"#).captures_iter(line.text) {
            self.setting(Source::Override, entry(&parts[1], &parts[2], line), self.outline.is_proposing());
        }
    }

    /// Records the JVM options in a line, as proposed or as current. Returns whether the line has any.
    pub(super) fn options(&mut self, line: Line<'_>, proposed: bool) -> bool {
        let Some(found) = jvm_options::parse(line.text, line.number) else { return false };
        if proposed {
            found.arguments.iter().for_each(|(option, line)| self.propose(*line, option));
        } else if self.admit(line) {
            self.note(FileKind::VmCommandLine);
            self.note_loose(line);
            self.bundle
                .evidence
                .command_lines
                .push(crate::evidence::Found { process_id: None, ..self.at.with(found) });
        }
        true
    }

    /// Records a heap size or memory limit that a clause of a user's report states in words. Returns whether the clause has
    /// one.
    fn sizes(&mut self, line: Line<'_>, proposed: bool) -> bool {
        let sizes = pattern!(
            r"(?i)(?:^|[^\w-])(direct memory limit|max(?:imum)? heap(?: size)?|heap (?:size|limit)|(?:container|memory) limit|(?:container|pod)s? (?:(?:is|are|was|were) )?(?:limited|set)",
            r"|直接内存上限|最大堆(?:内存)?|(?:堆|heap ?)(?:内存)?(?:大小|上限|设置|配置)|容器(?:内存)?限额)",
            r"(?:[\s:=为是]|设置|配置|is|of|was|to|for|be|set|appears)*(\d+(?:\.\d+)?) ?([MG])i?(?:B|Bytes)?\b",
        );
        let reversed = || {
            let limit = pattern!(
                r"(?i)\b(\d+(?:\.\d+)?) ?([MG])i?B? (?:of )?((?:memory|container|pod) limit|(?:max )?heap\b(?:$|[,.]| and| size))"
            );
            groups(limit, line.text).map(|[number, unit, what]| [what, number, unit])
        };
        let Some([what, number, unit]) = groups(sizes, line.text).or_else(reversed) else { return false };
        let Some((bytes, _)) = normalize::quantity(&format!("{number}{}B", unit.to_uppercase())) else {
            return false;
        };
        let option = match what.to_lowercase() {
            what if what.contains("direct") || what.contains("直接") => {
                format!("-XX:MaxDirectMemorySize={bytes}")
            }
            what if what.contains("heap") || what.contains('堆') => format!("-Xmx{bytes}"),
            _ => {
                if !proposed && self.container.scan(Line { text: &format!("mem_limit: {bytes}"), ..line }) {
                    self.note(FileKind::Kernel);
                }
                return true;
            }
        };
        self.options(Line { text: &option, ..line }, proposed)
    }

    /// Extracts the settings and JVM options from the sentences of a line, and returns whether it found any.
    pub(super) fn inline(&mut self, line: Line<'_>) -> bool {
        let assignment = pattern!(
            r#"(?:^|[^\w.-])([a-z]+(?:\.\w+)+)["']?\s*(?:[=:]|(?:is |was )?(?:set )?to |is |was |(?:设置|配置|设)?[为是])\s*["']?(\d+(?:L? ?[*×] ?\d+)+|\d+(?:,\d{3})*(?:\.\d+)?(?: ?[KMG]i?B|[A-Za-z]+)?|true|false)"#
        );
        let mut any = false;
        self.overrides(line);
        for sentence in sentences(line.text) {
            // A setting on a line that a diff adds (`+`) counts as proposed, because it is not in force yet.
            let mut proposed = self.outline.is_proposing() || pattern!(r"^\+ ?[a-z]+\.").is_match(sentence);
            for text in clauses(sentence) {
                proposed = intent(text).unwrap_or(proposed);
                let is_default = pattern!(r"(?i)\bdefault (?:is|of)\b|默认").is_match(text);
                if is_negated(text) || is_default {
                    continue;
                }
                if !proposed && self.container.scan_prose(Line { text, ..line }) {
                    self.note(FileKind::Kernel);
                }
                any |= self.options(Line { text, ..line }, proposed);
                any |= self.sizes(Line { text, ..line }, proposed);
                for parts in assignment
                    .captures_iter(text.trim_start_matches('-'))
                    .filter(|parts| is_relevant(&parts[1]))
                {
                    any = true;
                    self.setting(Source::Prose, entry(&parts[1], &parts[2], line), proposed);
                }
                for parts in pattern!(r"\b(\d[\d,]*) ?[个台]? ?(?i:(brokers\b)|partitions\b|分区)")
                    .captures_iter(text)
                    .filter(|_| !proposed)
                {
                    let gauge =
                        if parts.get(2).is_some() { Gauge::Brokers } else { Gauge::AssignedPartitions };
                    if let Some((count, _)) = normalize::quantity(&parts[1]) {
                        self.bundle.details.observe(gauge, self.locate(line.number, count));
                    }
                }
            }
        }
        any
    }
}

/// The clauses of a sentence. A comma between digits separates thousands, and one in an agent's options separates those.
fn clauses(sentence: &str) -> impl Iterator<Item = &str> {
    let found =
        pattern!(r"-javaagent:[\w./=,-]*\w|,[^\d]| (?:but|and|with|without) |\(|但").find_iter(sentence);
    let cuts = found.filter(|it| !it.as_str().starts_with('-')).map(|cut| cut.start());
    cuts.chain([sentence.len()])
        .scan(0, |start, end| Some(sentence[std::mem::replace(start, end)..end].trim_start_matches(',')))
}
