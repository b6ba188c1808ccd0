//! Splits a text into sections of any kind, in any order, and hands each line to its parser.
//!
//! Output of programs is routed here. What people write (settings, options, prose) is in [`written`].

mod written;

use super::broker_log::{BrokerLogParser, is_entry};
use super::bundle::Bundle;
use super::collect::Found;
use super::container::ContainerParser;
use super::details::{Located, MAX_DETAILS, Sign, push_bounded};
use super::json::{Document, MAX_DOCUMENT_BYTES};
use super::lines::{Line, Problems, clean};
use super::properties_text::PropertiesText;
use super::proposals::Outline;
use super::readers::{Reader, reader};
use super::recognise::{FileKind, continues, process_id, recognise, restarts};
use super::settings::{Settings, Source};
use super::signs::Signs;
use super::thread_print::NativeUse;
use super::wrapping::{Unwrapped, Wrapping};
use super::{Parser, failure, gc_log, jvm_options, normalize, pasted_metrics};
use crate::language::text;
use crate::pattern::{groups, pattern};

/// The maximum number of command outputs that are kept from one file. The file's log lines are still read beyond this limit.
pub(super) const MAX_OUTPUTS: usize = 200;
/// The most threads that are kept over all thread dumps. Beyond this, only threads that use direct memory are kept.
const MAX_THREADS: usize = 40_000;
/// The maximum depth to which JSON nested in JSON strings is parsed, such as a JSON log line inside Docker's JSON log file.
const MAX_JSON_DEPTH: usize = 2;

/// The parser for one text file of evidence. It passes each line to the parser for that line's kind of evidence.
pub(super) struct Sections<'b> {
    bundle: &'b mut Bundle,
    pub(super) problems: Problems,
    at: Found<()>,
    kinds: Vec<FileKind>,
    /// The kind of evidence that the previous line belonged to.
    active: Option<FileKind>,
    /// One parser for each kind of evidence in the file, so that a section can resume after lines of another kind.
    readers: Vec<(FileKind, Found<()>, Box<dyn Reader>)>,
    outputs: usize,
    log: BrokerLogParser,
    container: ContainerParser,
    wrapping: Wrapping,
    json: Document,
    /// The JVM buffer pool that was mentioned most recently in the file being read.
    pool: Option<&'static str>,
    /// The Kafka config class whose logged block of settings, such as `KafkaConfig values:`, is being parsed.
    logged_config: Option<String>,
    settings: Settings,
    properties: PropertiesText,
    /// The variable name from a manifest's `name: KAFKA_…` line, whose `value:` line is expected next.
    variable: Option<String>,
    /// The topic whose configs `kafka-configs.sh` is listing.
    topic: Option<String>,
    outline: Outline,
    signs: Signs,
    /// The numbers of the lines that have JVM options outside command output and configuration. These options count as prose
    /// if the file turns out to contain prose.
    loose_options: Vec<u64>,
    has_prose: bool,
    in_fence: bool,
    is_properties_file: bool,
}

impl<'b> Sections<'b> {
    pub(super) fn new(bundle: &'b mut Bundle, is_properties_file: bool) -> Self {
        let mut settings = Settings::default();
        settings.is_verbatim = is_properties_file;
        Self {
            at: Found { file: bundle.evidence.files.len(), process_id: None, value: () },
            bundle,
            problems: Problems::default(),
            kinds: Vec::new(),
            active: None,
            readers: Vec::new(),
            outputs: 0,
            log: BrokerLogParser::default(),
            container: ContainerParser::default(),
            wrapping: Wrapping::default(),
            json: Document::default(),
            pool: None,
            logged_config: None,
            settings,
            properties: PropertiesText::default(),
            variable: None,
            topic: None,
            outline: Outline::default(),
            signs: Signs::default(),
            loose_options: Vec::new(),
            has_prose: false,
            in_fence: false,
            is_properties_file,
        }
    }

    /// Parses the next line of the evidence file.
    pub(super) fn line(&mut self, line: Line<'_>) {
        self.wrapping.push(line);
        self.take_lines(false);
    }

    fn take_lines(&mut self, has_ended: bool) {
        while let Some(Unwrapped { number, text, at_ms }) = self.wrapping.pop(has_ended) {
            self.unwrap_all(number, &text, 0, at_ms);
        }
    }

    /// Parses the lines of a decoded string, which may have any character.
    fn unwrap_all(&mut self, number: u64, text: &str, depth: usize, at_ms: Option<i64>) {
        let mut cleaned = String::new();
        for text in text.lines().chain(text.is_empty().then_some("")) {
            clean(text.as_bytes(), &mut cleaned);
            self.unwrap(Line { number, text: &cleaned }, depth, at_ms);
        }
    }

    fn unwrap(&mut self, line: Line<'_>, depth: usize, outer_ms: Option<i64>) {
        let text = normalize::without_colors(line.text);
        let (text, at_ms) = normalize::without_prefixes(&text);
        self.log.runtime_ms = at_ms.or(outer_ms);
        if !self.json.text.is_empty() && !self.json.accepts(text) {
            self.end_json(depth);
        }
        if depth >= MAX_JSON_DEPTH || !self.json.accepts(text) {
            self.route(Line { text, ..line });
        } else if self.json.push(line.number, text) || self.json.text.len() > MAX_DOCUMENT_BYTES {
            self.end_json(depth);
        }
    }

    fn end_json(&mut self, depth: usize) {
        let document = std::mem::take(&mut self.json);
        let number = document.first_line;
        if let Some(text) = document.to_text() {
            return self.unwrap_all(number, &text, depth + 1, None);
        }
        if document.text.contains("\":") {
            self.problems.add(
                number,
                text!(
                    "JSON is invalid, truncated or above {MAX_DOCUMENT_BYTES} bytes; read as text",
                    "JSON 无效、被截断或超过 {MAX_DOCUMENT_BYTES} 字节；按文本读取"
                ),
            );
        }
        (number..).zip(document.text.lines()).for_each(|(number, text)| self.route(Line { number, text }));
    }

    fn route(&mut self, line: Line<'_>) {
        if self.properties.is_continued() {
            return self.property(line);
        }
        if normalize::is_fence(line.text) {
            self.in_fence = !self.in_fence;
            if !self.in_fence {
                self.outline.end_excerpt();
                self.outline.follow_output("");
            }
            return self.enter(None);
        }
        let text = normalize::without_markup(line.text);
        if let Some(rows) = normalize::leak_suspect(&text) {
            self.bundle.details.signs.insert(Sign::LeakSuspect);
            return rows.iter().for_each(|text| self.feed(FileKind::ClassHistogram, Line { text, ..line }));
        }
        let row = self.outline.table_row(&text).filter(|_| failure::start(&text).is_none());
        let row = normalize::histogram_row(&text).or(row);
        let line = Line { text: row.as_deref().unwrap_or(text.trim()), ..line };
        if matches!(line.text, "" | "--" | "..." | "......" | "…" | "……" | "[...]" | "↓") {
            return;
        }
        self.outline.follow_output(line.text);
        let at = self.locate(line.number, ());
        self.signs.scan(line.text, &at, self.outline.is_proposing(), &mut self.bundle.details);
        self.log.dates.extend(self.bundle.details.dates.get(&(at.file, at.line)).map(|day| (at.line, *day)));
        if let Some(id) = process_id(line.text) {
            self.enter(None);
            self.keep(|kind| kind < FileKind::Kernel);
            self.at.process_id = Some(id);
            self.outline.end_excerpt();
        } else if let Some(command) = normalize::command(line.text) {
            self.command(Line { text: command, ..line });
        } else {
            self.outline.numbered(line.text);
            let item = normalize::list_item(line.text).filter(|_| !line.text.contains("(reserved="));
            let line = Line { text: item.unwrap_or(line.text), ..line };
            if !self.logged_setting(line) && !self.output(line) {
                self.written(line, item.is_some() || row.is_some());
            }
        }
    }

    /// Passes a line to the matching parser if it is the output of a program, and returns whether it is.
    fn output(&mut self, line: Line<'_>) -> bool {
        let text = line.text;
        let is_frame = self.active != Some(FileKind::ThreadPrint) && failure::frame(text).is_some();
        if is_frame || self.log.continues_with(text) {
            self.log.line(line, &mut self.problems);
            return true;
        }
        self.log.end_frames(text, &mut self.problems);
        // Check for broker log lines early, because nearly every line of a large file is one.
        if is_entry(text)
            || (self.kinds.contains(&FileKind::BrokerLog) && failure::is_exception(text))
            || (self.log.runtime_ms.is_some() && super::broker_log::level(text).is_some())
        {
            self.log_line(line);
            return true;
        }
        if !(self.outline.is_proposing() && pattern!("^(?:mem|Memory[ML])").is_match(text))
            && self.container.scan(line)
        {
            self.note(FileKind::Kernel);
            return true;
        }
        if let Some([pool]) = groups(pattern!(r"(?i)(\bdirect\b|\bmapped\b|直接内存)"), text) {
            self.pool = Some(if pool.eq_ignore_ascii_case("mapped") { "mapped" } else { "direct" });
        }
        let continued = self.active.filter(|kind| continues(*kind, text));
        if let Some(sample) =
            pasted_metrics::as_sample(text, self.pool).filter(|_| continued != Some(FileKind::Jmx))
        {
            if !self.outline.is_proposing() {
                self.feed(FileKind::Prometheus, Line { text: &sample, ..line });
            }
            return true;
        }
        match recognise(text).or(continued) {
            Some(FileKind::BrokerLog) => {
                self.log_line(line);
                // A line of prose may quote an error from the broker's log and also name settings, so parse it for settings
                // too.
                if !failure::is_exception(text) {
                    self.inline(line);
                }
            }
            Some(_)
                if self.outline.is_proposing()
                    && (text.starts_with("-XX:") || text.starts_with("vm.max")) =>
            {
                return false;
            }
            Some(kind) => self.feed(kind, line),
            None => return false,
        }
        true
    }

    fn log_line(&mut self, line: Line<'_>) {
        self.enter(Some(FileKind::BrokerLog));
        self.note(FileKind::BrokerLog);
        self.outline.end_excerpt();
        self.log.line(line, &mut self.problems);
        self.logged_config =
            groups(pattern!(r"(\w+)Config values:"), line.text).map(|[class]| class.to_owned());
    }

    /// Passes a line of evidence to the parser for the kind of output, `kind`, that the line belongs to.
    fn feed(&mut self, kind: FileKind, line: Line<'_>) {
        if kind == FileKind::HeapInfo && self.active != Some(kind) {
            // A GC log or crash log repeats the heap description many times, so only the first is read unless it comes from
            // `jcmd`.
            if self.at.process_id.is_none() && self.kinds.contains(&kind) {
                return;
            }
            self.keep(|open| open == kind);
        } else if restarts(line.text) || (kind == FileKind::VmFlags && self.active != Some(kind)) {
            self.keep(|open| open == kind);
        }
        self.enter(Some(kind));
        if kind != FileKind::VmFlags {
            self.outline.end_excerpt();
        }
        if self.readers.iter().all(|(open, ..)| *open != kind)
            && (kind >= FileKind::Kernel || self.admit(line))
        {
            self.readers.extend(reader(kind).map(|reader| (kind, self.at, reader)));
            self.note(kind);
        }
        if let Some((.., reader)) = self.readers.iter_mut().find(|(open, ..)| *open == kind) {
            reader.line(line, &mut self.problems);
        }
        match kind {
            FileKind::Prometheus | FileKind::Jmx => {
                if let Some((gauge, value)) = pasted_metrics::gauge(line.text) {
                    self.bundle.details.observe(gauge, self.locate(line.number, value));
                }
            }
            FileKind::VmFlags if self.at.process_id.is_none() && line.text.starts_with("-XX:") => {
                self.note_loose(line);
            }
            FileKind::VmCommandLine => self.overrides(line),
            FileKind::GcLog if jvm_options::is_command_line(line.text) => _ = self.options(line, false),
            FileKind::GcLog => {
                let (first, all) = (self.locate(line.number, 0), &mut self.bundle.details.large_objects);
                if let Some(size) = gc_log::large_object(line.text)
                    .filter(|size| all.len() < MAX_DETAILS || all.contains_key(size))
                {
                    all.entry(size).or_insert(first).value += 1;
                }
            }
            FileKind::ThreadPrint if line.text.starts_with("JNI global") => self.enter(None),
            _ => {}
        }
    }

    /// Switches to a section of evidence of this `kind`. An open block of settings or broker log entry is ended unless
    /// `kind` can continue it.
    fn enter(&mut self, kind: Option<FileKind>) {
        if kind != Some(FileKind::ServerProperties) {
            self.end_settings();
        }
        // A GC log line does not interrupt a broker log, because the JVM writes such lines in the middle of stack traces.
        if !matches!(kind, Some(FileKind::BrokerLog | FileKind::GcLog)) {
            self.log.interrupt(&mut self.problems);
        }
        self.active = kind;
    }

    fn end_settings(&mut self) {
        self.settings.end_block(self.at.file, &mut self.bundle.details, &mut self.problems);
        if !self.settings.broker.is_empty() || (self.settings.has_foreign && self.kinds.is_empty()) {
            self.note(FileKind::ServerProperties);
        }
        if !self.settings.system.properties.is_empty() {
            self.note(FileKind::SystemProperties);
            self.bundle
                .evidence
                .system_properties
                .push(self.at.with(std::mem::take(&mut self.settings.system)));
        }
    }

    /// Counts one command output, and returns whether the file is still within [`MAX_OUTPUTS`].
    fn admit(&mut self, line: Line<'_>) -> bool {
        self.outputs += 1;
        if self.outputs == MAX_OUTPUTS + 1 {
            self.problems.add(
                line.number,
                text!(
                    "more than {MAX_OUTPUTS} outputs; the rest are skipped",
                    "输出超过 {MAX_OUTPUTS} 份；其余略去"
                ),
            );
        }
        self.outputs <= MAX_OUTPUTS
    }

    /// Records the number of a line whose JVM options are in an example, or outside any command line or variable assignment.
    fn note_loose(&mut self, line: Line<'_>) {
        let is_assigned =
            pattern!(r#"^(?:export |Environment=|value:|["']?[A-Z_]{4,}["']?\s*[=:])|CICompilerCount"#)
                .is_match(line.text);
        let is_loose = self.outline.is_example() || !(is_assigned || jvm_options::is_command_line(line.text));
        if is_loose && !self.outline.is_output() && self.loose_options.len() < MAX_OUTPUTS {
            self.loose_options.push(line.number);
        }
    }

    fn note(&mut self, kind: FileKind) {
        if !self.kinds.contains(&kind) {
            self.kinds.push(kind);
        }
    }

    fn locate<T>(&self, line: u64, value: T) -> Located<T> {
        Located { file: self.at.file, line, value }
    }

    /// Finishes the parsers for the file kinds that `ends` selects, and stores their results in the evidence.
    fn keep(&mut self, ends: impl Fn(FileKind) -> bool) {
        let evidence = &mut self.bundle.evidence;
        for (_, at, reader) in self.readers.extract_if(.., |(kind, ..)| ends(*kind)) {
            reader.keep(at, evidence, &mut self.problems);
        }
        // Apply the limit on kept threads starting from the newest thread dump, so that the newest ones stay complete.
        let mut kept = 0;
        for print in evidence.thread_prints.iter_mut().rev() {
            let threads = &mut print.value.threads;
            if kept + threads.len() > MAX_THREADS {
                threads.retain(|thread| thread.native_use == NativeUse::Reserving);
                threads.shrink_to_fit();
            }
            kept += threads.len();
        }
    }

    /// Ends the file and stores all parser results. Returns the kinds of evidence found and the parse problems.
    pub(super) fn finish(mut self) -> (Vec<FileKind>, Problems) {
        self.take_lines(true);
        self.end_json(0);
        if let Some(entry) = self.properties.finish(&mut self.problems) {
            self.setting(Source::File, entry, self.outline.is_proposing());
        }
        self.enter(None);
        self.keep(|_| true);
        if self.has_prose {
            self.bundle.details.in_prose.extend(self.loose_options.iter().map(|line| (self.at.file, *line)));
        }
        let Self { bundle, mut problems, at, kinds, mut log, container, mut settings, .. } = self;
        log.flush(&mut problems);
        for (line, value) in std::mem::take(&mut log.unknown) {
            push_bounded(&mut bundle.details.unknown_errors, Located { file: at.file, line, value });
        }
        settings.broker.values().for_each(|properties| properties.check(&mut problems));
        if kinds.contains(&FileKind::BrokerLog) {
            let mut log = log.finish(&mut problems);
            settings.broker.extend(log.config.take().map(|(config, _)| (Source::Logged, config)));
            bundle.evidence.broker_logs.push(at.with(log));
        }
        bundle.evidence.kernel.extend(container.finish().map(|kernel| at.with(kernel)));
        for (source, properties) in settings.broker {
            bundle.sources.push(source);
            bundle.evidence.server_properties.push(at.with(properties));
        }
        (kinds, problems)
    }
}
