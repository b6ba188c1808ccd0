//! Learns what a log collector has put around each line, and removes it: a prefix, or a record of CSV, logfmt or JSON.
//!
//! Some lines of a Java log have a known beginning: a stack frame, a setting after `Config values:`, and an entry in Kafka's
//! own layout. Whatever surrounds such a line is the collector's, and is removed from all lines of the same form. Lines are
//! held back for a while, so that this includes the 500 before it. Input is untrusted.

use std::borrow::Cow;
use std::collections::VecDeque;

use serde_json::Value;

use super::clock::date_ms;
use super::lines::Line;
use super::normalize::{without_colors, without_prefixes};
use crate::pattern::pattern;

/// The most lines and bytes that are held back.
const MAX_HELD_LINES: usize = 500;
const MAX_HELD_BYTES: usize = 1 << 20;
/// The most forms that are remembered. One file may mix several sources.
const MAX_FORMS: usize = 32;
const MAX_PREFIX_BYTES: usize = 512;
const MAX_FIELDS: usize = 256;

#[derive(Debug, PartialEq, Eq)]
enum Form {
    /// The tokens of a prefix, as [`general`] gives them.
    Prefix(Vec<String>),
    /// The line is the field `key` of a record.
    Field { syntax: Syntax, key: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Json,
    Logfmt,
    /// The separator, and the number of columns.
    Csv(u8, usize),
}

/// A line without its wrapping. It may have line breaks.
pub(super) struct Unwrapped {
    pub(super) number: u64,
    pub(super) text: String,
    /// The collector's timestamp.
    pub(super) at_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Wrapping {
    held: VecDeque<(u64, String)>,
    held_bytes: usize,
    forms: VecDeque<Form>,
    /// The last line is a record of CSV that continues on the next one.
    is_in_quotes: bool,
}

impl Wrapping {
    pub(super) fn push(&mut self, line: Line<'_>) {
        let text = without_colors(line.text);
        self.held_bytes += text.len();
        let has_odd_quotes = text.matches('"').count() % 2 == 1;
        match self.held.back_mut().filter(|(_, last)| self.is_in_quotes && last.len() < MAX_HELD_BYTES / 2) {
            Some((_, last)) => {
                self.held_bytes += 1;
                last.extend(["\n", &text]);
                self.is_in_quotes = !has_odd_quotes;
            }
            None => {
                self.is_in_quotes = has_odd_quotes && opens_entry(&text);
                self.held.push_back((line.number, text.into_owned()));
            }
        }
        if self.is_in_quotes {
            return;
        }
        let mut latest = self.held.iter().rev().map(|(_, text)| text.as_str());
        let (text, before) = (latest.next().unwrap_or_default(), latest.next().unwrap_or_default());
        if let Some(form) = Form::of(text, before).filter(|form| !self.forms.contains(form)) {
            self.forms.truncate(MAX_FORMS - 1);
            self.forms.push_front(form);
        }
    }

    /// The oldest line, if it has been held long enough or the input has ended.
    pub(super) fn pop(&mut self, has_ended: bool) -> Option<Unwrapped> {
        let is_due = has_ended || self.held.len() > MAX_HELD_LINES || self.held_bytes > MAX_HELD_BYTES;
        let (number, text) = is_due.then(|| self.held.pop_front())??;
        self.held_bytes -= text.len();
        // The shortest result has lost all of its wrapping.
        let found =
            self.forms.iter().filter_map(|form| form.remove(&text)).min_by_key(|(inner, _)| inner.len());
        let (text, at_ms) = found.unwrap_or((text, None));
        Some(Unwrapped { number, text, at_ms })
    }
}

/// Whether a line is a record of CSV that ends inside a quoted field, which begins with a log entry.
fn opens_entry(text: &str) -> bool {
    pattern!(
        r#"^(?:(?:"(?:[^"]|"")*"|[^"\s,;]*(?: [\d:.]+)?)[,;\t])*"#,
        r#""\[?\d{4}-\d\d-\d\d[ T][\d:,.]+\]? +[\[A-Z](?:[^"]|"")*$"#,
    )
    .is_match(text)
}

/// A stack trace that has lost its line breaks has its error before the first frame, where a collector's text would be.
fn has_error(prefix: &str) -> bool {
    pattern!(r"\w(?:Exception|Error)\b").is_match(prefix)
}

/// The offset at which a line of a Java log begins in `text`. `before` is the previous line.
fn log_start(text: &str, before: &str) -> Option<usize> {
    let known = pattern!(
        r"\bat (?:[\w.@-]*/){0,2}[\w$]+(?:\.[\w$<>]+)+\([\w$. :]+\)",
        r"|\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[,.]\d{3}\] (?:TRACE|DEBUG|INFO|WARN|ERROR|FATAL) ",
    );
    let setting =
        || before.contains("Config values:").then(|| pattern!(r"\b[a-z]\w*(?:\.\w+)* = ").find(text))?;
    Some(known.find(text).or_else(setting)?.start())
}

impl Form {
    /// The form that a line shows, if it has a line of a Java log inside.
    fn of(text: &str, before: &str) -> Option<Self> {
        // In a quoted string, a tab is an escape sequence, which would be taken for the start of a word.
        let spaced =
            if text.contains("\\t") { Cow::Owned(text.replace("\\t", "  ")) } else { Cow::Borrowed(text) };
        let prefix = match log_start(&spaced, before) {
            Some(start) => text.get(..start).filter(|prefix| prefix.contains(char::is_alphanumeric))?,
            None => return Self::before_json(text, before),
        };
        let syntaxes = [Syntax::Json, Syntax::Logfmt, Syntax::Csv(b',', 0), Syntax::Csv(b';', 0)];
        // A tab also indents a stack frame, so it separates fields only before a quotation mark.
        let tabs = prefix.contains("\t\"").then_some(Syntax::Csv(b'\t', 0));
        let field = syntaxes.into_iter().chain(tabs).find_map(|syntax| {
            let (syntax, fields) = syntax.fields(text)?;
            let is_log = |value: &str| {
                let starts = |line: &str| log_start(without_prefixes(line).0, before) == Some(0);
                // The parser of JSON knows the records that have a stack trace in a field of its own.
                value.lines().take(if syntax == Syntax::Json { 1 } else { usize::MAX }).any(starts)
            };
            Some(Self::Field { syntax, key: fields.into_iter().find(|(_, value)| is_log(value))?.0 })
        });
        let is_known = log_start(without_prefixes(text).0, before) == Some(0);
        field
            .filter(|_| prefix.contains('"') || !has_error(prefix))
            .or_else(|| Self::before_json(text, before))
            .or_else(|| Self::repeated(prefix, before).filter(|_| !is_known))
    }

    /// The prefix of a log whose entries are JSON.
    fn before_json(text: &str, before: &str) -> Option<Self> {
        let (prefix, _) = text.split_once(" {\"").filter(|_| text.ends_with('}') && before.ends_with('}'))?;
        Self::repeated(prefix, before).filter(|_| super::broker_log::level(prefix).is_none())
    }

    /// The form of a prefix, if the previous line has it too.
    fn repeated(prefix: &str, before: &str) -> Option<Self> {
        let is_plausible = prefix.len() <= MAX_PREFIX_BYTES
            && prefix.contains(char::is_alphanumeric)
            && !prefix.contains("{\"")
            && !has_error(prefix);
        let form = is_plausible
            .then(|| Self::Prefix(tokens(prefix.trim()).map(|token| general(token).to_owned()).collect()))?;
        form.remove(before).map(|_| form)
    }

    /// What a line of this form wraps, and the time in its wrapping.
    fn remove(&self, text: &str) -> Option<(String, Option<i64>)> {
        match self {
            Self::Prefix(expected) => {
                let (text, mut end) = (text.trim_start(), 0);
                let mut found = tokens(text);
                for token in expected {
                    end += found.next().filter(|found| general(found) == token)?.len();
                }
                let (prefix, rest) = text.split_at(end);
                let is_whole = rest.is_empty()
                    || rest.starts_with([' ', '\t'])
                    || !prefix.ends_with(char::is_alphanumeric);
                is_whole.then(|| (rest.to_owned(), date_ms(prefix)))
            }
            Self::Field { syntax, key } => {
                let (_, mut fields) = syntax.fields(text).filter(|(found, _)| found == syntax)?;
                let (_, line) = fields.remove(fields.iter().position(|(name, _)| name == key)?);
                let has_trace = fields.iter().any(|(_, value)| value.trim_end().contains('\n'));
                (!has_trace).then(|| (line, fields.iter().find_map(|(_, value)| date_ms(value))))
            }
        }
    }
}

/// Words, runs of blanks, and single other characters.
fn tokens(text: &str) -> impl Iterator<Item = &str> {
    pattern!(r"\w+|[ \t]+|.").find_iter(text).map(|token| token.as_str())
}

/// What a token has in common with its counterparts in other lines. A word with a digit is a time, a number or an id.
fn general(token: &str) -> &str {
    match token {
        _ if token.contains(|c: char| c.is_ascii_digit()) => "0",
        _ if token.starts_with([' ', '\t']) => " ",
        _ => token,
    }
}

impl Syntax {
    /// The keys and the values of a record, with its syntax. Returns `None` if `text` is no record of this kind.
    fn fields(self, text: &str) -> Option<(Self, Vec<(String, String)>)> {
        let (mut fields, mut rest) = (Vec::new(), text.trim_end());
        match self {
            Self::Json => {
                let record = rest.trim_start().trim_end_matches(',');
                strings(
                    String::new(),
                    record.starts_with('{').then(|| serde_json::from_str(record).ok())??,
                    &mut fields,
                );
            }
            Self::Logfmt => {
                while !rest.is_empty() && fields.len() < MAX_FIELDS {
                    let pair =
                        pattern!(r#"^ *([\w.@/-]+)=("(?:[^"\\]|\\.)*"|[^\s"]*)(?: |$)"#).captures(rest)?;
                    let quoted = || serde_json::from_str(&pair[2].replace('\t', "\\t")).ok();
                    fields.push((
                        pair[1].to_owned(),
                        quoted().unwrap_or_else(|| pair[2].trim_matches('"').to_owned()),
                    ));
                    rest = &rest[pair[0].len()..];
                }
            }
            Self::Csv(separator, _) => {
                let mut reader = csv::ReaderBuilder::new();
                // The library accepts stray quotation marks, so it would split JSON too.
                let is_record = (rest.starts_with('"') || rest.contains(char::from(separator)))
                    && !pattern!(r#"\{"[^"]"#).is_match(rest);
                let reader = is_record
                    .then(|| reader.delimiter(separator).has_headers(false).from_reader(rest.as_bytes()));
                let mut records = reader?.into_records();
                // Under a wrong separator, a quoted line break ends the record.
                let record = records
                    .next()?
                    .ok()
                    .filter(|record| record.len() <= MAX_FIELDS && records.next().is_none())?;
                fields.extend(
                    (0..).zip(&record).map(|(column, value)| (format!("{column}"), value.to_owned())),
                );
                return Some((Self::Csv(separator, fields.len()), fields));
            }
        }
        Some((self, fields))
    }
}

/// Collects the strings in a JSON value, each with its path.
fn strings(path: String, value: Value, fields: &mut Vec<(String, String)>) {
    match value {
        Value::String(text) if fields.len() < MAX_FIELDS => fields.push((path, text)),
        Value::Object(object) if path.len() < MAX_PREFIX_BYTES => {
            object.into_iter().for_each(|(key, value)| strings(format!("{path}/{key:.64}"), value, fields));
        }
        _ => {}
    }
}
