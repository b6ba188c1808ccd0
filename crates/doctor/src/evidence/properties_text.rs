//! Java's `.properties` syntax, line by line: comments, continued lines, escapes. A malformed line does not affect
//! other lines.

use encoding_rs::UTF_8;
use java_properties::{LineContent, PropertiesIter};

use super::lines::{Line, Problems};
use crate::language::text;

/// One `name = value` entry of a properties file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) value: String,
    /// The line on which the entry begins.
    pub(crate) line: u64,
}

/// Joins the lines of a properties file, including continued ones, into entries.
#[derive(Debug, Default)]
pub(crate) struct PropertiesText {
    pending: String,
    pending_line: u64,
}

/// Longest logical line, put together from continued ones.
const MAX_LOGICAL_BYTES: usize = 1 << 20;

/// How many more properties may be kept from the evidence, and how many more bytes of their names and values.
#[derive(Debug)]
pub(crate) struct Capacity {
    entries: usize,
    bytes: usize,
    said: bool,
}

impl Default for Capacity {
    fn default() -> Self {
        Self { entries: 8192, bytes: 8 << 20, said: false }
    }
}

impl Capacity {
    /// Reserves space for a property within the limits on entries and bytes. If none is left, it returns false and reports
    /// that once.
    pub(crate) fn take(&mut self, name: &str, value: &str, line: u64, problems: &mut Problems) -> bool {
        let size = name.len() + value.len();
        if self.entries == 0 || self.bytes < size {
            if !std::mem::replace(&mut self.said, true) {
                problems.add(
                    line,
                    text!(
                        "the properties exceed the count or size limit; this one and some later ones are skipped",
                        "配置项过多或过大；略去此项及其后的若干项"
                    ),
                );
            }
            return false;
        }
        self.entries -= 1;
        self.bytes -= size;
        true
    }
}

impl PropertiesText {
    /// Whether the last line ended with a backslash.
    pub(crate) fn is_continued(&self) -> bool {
        self.pending_line != 0
    }

    /// Parses a line, and returns the property entry that ends on it, if any.
    pub(crate) fn line(&mut self, line: Line<'_>, problems: &mut Problems) -> Option<Entry> {
        let text = line.text.trim_start_matches([' ', '\t']);
        if self.pending_line == 0 {
            if text.is_empty() || text.starts_with(['#', '!']) {
                return None;
            }
            self.pending_line = line.number;
        }
        let backslashes = text.bytes().rev().take_while(|byte| *byte == b'\\').count();
        let continued = backslashes % 2 == 1;
        let piece = if continued { text.get(..text.len() - 1).unwrap_or_default() } else { text };
        if self.pending.len() + piece.len() <= MAX_LOGICAL_BYTES {
            self.pending.push_str(piece);
        } else {
            problems.add(
                line.number,
                text!(
                    "a continued line is longer than {MAX_LOGICAL_BYTES} bytes and was truncated",
                    "续行超过 {MAX_LOGICAL_BYTES} 字节；已截断"
                ),
            );
        }
        if continued { None } else { self.finish(problems) }
    }

    /// Ends parsing, and returns the entry that was left open if the last line ended with a backslash.
    pub(crate) fn finish(&mut self, problems: &mut Problems) -> Option<Entry> {
        if self.pending_line == 0 {
            return None;
        }
        let line = std::mem::take(&mut self.pending_line);
        let text = std::mem::take(&mut self.pending);
        // Values are printed, so control characters are replaced even if they were written as escapes.
        let printable =
            |text: String| text.replace(|c: char| c.is_control() && c != '\n' && c != '\t', "\u{fffd}");
        match PropertiesIter::new_with_encoding(text.as_bytes(), UTF_8)
            .next()?
            .map(|entry| entry.consume_content())
        {
            Ok(LineContent::KVPair(name, value)) => {
                Some(Entry { name: printable(name), value: printable(value), line })
            }
            Ok(LineContent::Comment(_)) => None,
            Err(_) => {
                problems.add(
                    line,
                    text!("a \\u escape is not valid; the line is skipped", "\\u 转义无效；略去该行"),
                );
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(text: &str) -> (Vec<(String, String, u64)>, usize) {
        let mut parser = PropertiesText::default();
        let mut problems = Problems::default();
        let mut found: Vec<Entry> = Vec::new();
        for (index, text) in text.lines().enumerate() {
            found.extend(parser.line(Line { number: index as u64 + 1, text }, &mut problems));
        }
        found.extend(parser.finish(&mut problems));
        let found = found.into_iter().map(|entry| (entry.name, entry.value, entry.line)).collect();
        (found, problems.into_vec().len())
    }

    #[test]
    fn the_syntax_is_javas() {
        let text = "# c\n! c\n\nlisteners = A://:1,\\\n   B://:2\na:b\nc d e\npath.separator=\\:\nempty\nu=\\u00e9\\\\\n";
        let (found, problems) = entries(text);
        let wanted = [
            ("listeners", "A://:1,B://:2", 4),
            ("a", "b", 6),
            ("c", "d e", 7),
            ("path.separator", ":", 8),
            ("empty", "", 9),
            ("u", "\u{e9}\\", 10),
        ];
        assert_eq!(found, wanted.map(|(name, value, line)| (name.to_owned(), value.to_owned(), line)));
        assert_eq!(problems, 0);
    }

    #[test]
    fn properties_have_a_bounded_room() {
        let mut capacity = Capacity::default();
        let mut problems = Problems::default();
        let value = "x".repeat(1 << 20);
        let kept = (0..100_000).filter(|line| capacity.take("name", &value, *line, &mut problems)).count();
        assert_eq!(kept, 7);
        let mut capacity = Capacity::default();
        assert_eq!((0..100_000).filter(|line| capacity.take("n", "", *line, &mut problems)).count(), 8192);
        assert_eq!(problems.into_vec().len(), 2);
    }

    #[test]
    fn a_damaged_escape_costs_its_line_only() {
        let (found, problems) = entries("a=\\u12\nb=1\nc=2\\");
        assert_eq!(found.len(), 2);
        assert_eq!(problems, 1);
    }
}
