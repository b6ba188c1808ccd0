//! Lays out report text for a terminal: character widths, line wrapping and tables. Invariant: text from evidence cannot
//! inject control sequences, see [`plain`].

use std::borrow::Cow;
use std::fmt::Write as _;

use comfy_table::{CellAlignment, Table, presets};
use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::language::{Language, Text};

/// Width of the column with labels.
pub(crate) const LABEL: usize = 12;
/// A table becomes a list if its first column would have to be cut to fewer columns than this.
const MIN_FIRST_COLUMN: usize = 24;

/// The options for terminal output: width, colour and language.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// Columns of the terminal.
    pub width: usize,
    /// Whether the terminal supports colour.
    pub colour: bool,
    /// The language of the report.
    pub language: Language,
}

impl Default for Layout {
    fn default() -> Self {
        Self { width: 100, colour: false, language: Language::English }
    }
}

impl Layout {
    fn paint(self, code: &str, text: &str) -> String {
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_string() }
    }

    pub(crate) fn title(self, text: &str) -> String {
        self.paint("1", text)
    }

    pub(crate) fn warning(self, text: &str) -> String {
        self.paint("33", text)
    }

    pub(crate) fn good(self, text: &str) -> String {
        self.paint("32", text)
    }

    /// Returns `text` in the output language, without control characters.
    pub(crate) fn say(self, text: &Text) -> String {
        plain(text.get(self.language))
    }
}

/// Whether a character does something instead of being seen: control characters, those that change the direction of the
/// text around them, and those that look like nothing.
pub(crate) fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180e}'
            | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{feff}'
            | '\u{ffa0}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}')
}

/// Replaces control and invisible characters, so that the text is safe for a terminal.
pub fn plain(text: &str) -> String {
    text.chars().map(|c| if is_hidden(c) { '\u{fffd}' } else { c }).collect()
}

/// Columns of a text: Chinese characters take two.
pub(crate) fn text_columns(text: &str) -> usize {
    text.width()
}

/// The width of a character in terminal columns.
pub(crate) fn columns(c: char) -> usize {
    c.width().unwrap_or(1)
}

/// Text of at most `width` columns: a longer one loses its middle.
pub(crate) fn fit(text: &str, width: usize) -> String {
    if text_columns(text) <= width {
        return text.to_string();
    }
    let take = |chars: &mut dyn Iterator<Item = char>, room: usize| -> Vec<char> {
        let mut used = 0;
        chars.take_while(|c| (used + columns(*c) <= room).then(|| used += columns(*c)).is_some()).collect()
    };
    if width < 8 {
        return take(&mut text.chars(), width).into_iter().collect();
    }
    let head = (width - 1) / 3;
    let mut tail = take(&mut text.chars().rev(), width - 1 - head);
    tail.reverse();
    take(&mut text.chars(), head).into_iter().chain(['…']).chain(tail).collect()
}

/// Whether a character is closing punctuation, which must not begin a row.
fn closes(c: char) -> bool {
    "，。；：、？！）】》」』”’…％)]}".contains(c)
}

/// Whether a character is opening punctuation, which must not end a row.
fn opens(c: char) -> bool {
    "（【《「『“‘([{".contains(c)
}

/// Splits a line after blanks and between Chinese characters. Unicode's rules would also split options and paths.
fn words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let splits = |last: char, next: char| {
        let is_wide = || columns(last) == 2 || columns(next) == 2;
        next != ' ' && (last == ' ' || is_wide() && !closes(next) && !opens(last))
    };
    let pairs = line.chars().zip(line.char_indices().skip(1));
    let ends = pairs.filter(move |(last, (_, next))| splits(*last, *next)).map(|(_, (end, _))| end);
    Box::new(
        ends.chain([line.len()])
            .scan(0, |start, end| Some(Word::from(&line[std::mem::replace(start, end)..end]))),
    )
}

/// Wraps `text` into rows of at most `width` columns.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<Cow<'_, str>> {
    let options = Options::new(width).word_separator(WordSeparator::Custom(words));
    textwrap::wrap(text.trim_start(), options.word_splitter(WordSplitter::NoHyphenation))
}

/// Appends `text` to `out` as a bold title, wrapped to the terminal's width.
pub(crate) fn title(out: &mut String, layout: Layout, text: &str) {
    for row in wrap(text, layout.width.max(20)) {
        out.push_str(&layout.title(&row));
        out.push('\n');
    }
}

/// Renders rows under headers: the first column to the left, the others to the right. The first column is shortened to fit.
pub(crate) fn table(layout: Layout, heads: &[String], rows: &[Vec<String>]) -> String {
    let has_heads = heads.iter().any(|head| !head.is_empty());
    let render = |first_width: usize| {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        for row in [heads].into_iter().filter(|_| has_heads).chain(rows.iter().map(Vec::as_slice)) {
            table.add_row(
                (0..)
                    .zip(row)
                    .map(|(column, cell)| fit(cell, if column == 0 { first_width } else { usize::MAX })),
            );
        }
        for column in table.column_iter_mut() {
            column.set_padding((2, 0));
            column.set_cell_alignment(if column.index == 0 {
                CellAlignment::Left
            } else {
                CellAlignment::Right
            });
        }
        table
    };
    let widths = render(usize::MAX).column_max_content_widths();
    let others: usize = widths.iter().skip(1).map(|width| usize::from(*width) + 2).sum();
    let first_width = layout.width.saturating_sub(others + 2);
    if first_width < widths.first().map_or(0, |width| usize::from(*width)).min(MIN_FIRST_COLUMN) {
        return list(layout, heads, rows);
    }
    let mut text = String::new();
    for (index, line) in render(first_width).lines().enumerate() {
        let line = line.trim_end();
        let _ =
            writeln!(text, "{}", if index == 0 && has_heads { layout.title(line) } else { line.to_owned() });
    }
    text
}

/// Renders a table that is too wide for the terminal as a list, one row below the other.
fn list(layout: Layout, heads: &[String], rows: &[Vec<String>]) -> String {
    let mut text = String::new();
    for row in rows {
        let mut figures = String::new();
        for (head, cell) in heads.iter().zip(row).skip(1).filter(|(_, cell)| !cell.is_empty()) {
            // A column without a header shows the previous column's value in another form, so the two are joined by an
            // equals sign.
            let between = if figures.is_empty() {
                ""
            } else if head.is_empty() {
                " = "
            } else {
                ", "
            };
            let head = if head.is_empty() { String::new() } else { format!("{head} ") };
            figures.push_str(&format!("{between}{head}{cell}"));
        }
        for (indent, text_of_row) in [(2, row.first().map_or("", String::as_str)), (4, figures.as_str())] {
            for line in wrap(text_of_row, layout.width.saturating_sub(indent).max(20)) {
                text.push_str(&format!("{:indent$}{line}\n", ""));
            }
        }
    }
    text
}

/// Writes `text` wrapped into rows, each indented by `indent` columns.
pub(crate) fn rows(out: &mut String, layout: Layout, indent: usize, text: &str) {
    for row in wrap(text, layout.width.saturating_sub(indent).max(20)) {
        let _ = writeln!(out, "{:indent$}{row}", "");
    }
}

pub(crate) fn labelled(out: &mut String, layout: Layout, label: &str, text: &str) {
    labelled_in(out, layout, label, text, None);
}

/// Writes `label`, and `text` wrapped in a column beside it.
pub(crate) fn labelled_in(out: &mut String, layout: Layout, label: &str, text: &str, colour: Option<&str>) {
    let indent = if colour.is_some() { 0 } else { 2 };
    let room = layout.width.saturating_sub(LABEL).max(20);
    for (index, row) in wrap(text, room).iter().enumerate() {
        let label = if index == 0 { label } else { "" };
        let gap = LABEL.saturating_sub(indent + text_columns(label));
        let (start, end) = match colour {
            Some(code) if layout.colour => (format!("\x1b[{code}m"), "\x1b[0m"),
            _ => (String::new(), ""),
        };
        let line = format!("{:indent$}{start}{label}{end}{:gap$}{start}{row}{end}", "", "");
        let _ = writeln!(out, "{}", line.trim_end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_its_terminal() {
        for name in [
            "a-very-long-name-of-a-thread-that-fills-a-line-twice-over",
            "一个非常长的线程名，足以占满一整行并且还要多出不少",
        ] {
            let rows = vec![vec![name.into(), "1,234".into()], vec!["x".into(), "5".into()]];
            for width in [0, 20, 40, 80] {
                let layout = Layout { width, ..Layout::default() };
                let text = table(layout, &["线程".into(), "bytes".into()], &rows);
                let longest = text.lines().map(text_columns).max().unwrap();
                assert!(longest <= width.max(24), "{text}");
                assert!(text.contains("1,234"));
            }
        }
    }

    #[test]
    fn figures_stand_under_each_other_whatever_the_script() {
        let rows = [["线程", "1"], ["ab", "22"]].map(|row| row.map(String::from).to_vec());
        let text = table(Layout::default(), &["".into(), "".into()], &rows);
        let ends: Vec<_> = text.lines().map(text_columns).collect();
        assert_eq!(ends, [10, 10], "{text}");
    }

    #[test]
    fn a_table_that_is_too_wide_is_a_list() {
        let heads = ["", "bytes", "", "buffers"].map(String::from);
        let rows = vec![["kept by threads", "83,928,872", "80.04 MiB", "13"].map(String::from).to_vec()];
        let text = table(Layout { width: 30, ..Layout::default() }, &heads, &rows);
        assert_eq!(text, "  kept by threads\n    bytes 83,928,872 = 80.04\n    MiB, buffers 13\n");
    }

    #[test]
    fn no_row_begins_with_what_closes_or_ends_with_what_opens() {
        let text =
            "线程从不归还缓冲区，因此水位不会自行下降。请求（需要重启）被“拒绝”；见 a.log (第 3 行)、b。";
        for width in 8..60 {
            let rows = wrap(text, width);
            assert_eq!(rows.concat().replace(' ', ""), text.replace(' ', ""));
            for row in &rows {
                assert!(
                    text_columns(row) <= width && !row.starts_with(closes) && !row.ends_with(opens),
                    "{rows:#?}"
                );
            }
        }
        let words: Vec<_> = words("水位 x（a b）。y -Xmx/a-b").map(|word| word.word).collect();
        assert_eq!(words, ["水", "位", "x", "（a", "b）。", "y", "-Xmx/a-b"]);
        assert_eq!(wrap("a b", 1), ["a", "b"]);
    }

    #[test]
    fn a_text_that_is_too_long_loses_its_middle() {
        assert_eq!(fit("abcdefghijkl", 9), "ab…ghijkl");
        for width in 0..30 {
            assert!(text_columns(&fit("网络线程 PLAINTEXT 与更多的文字", width)) <= width);
        }
    }

    #[test]
    fn what_changes_the_direction_of_text_is_seen() {
        assert_eq!(plain("a\u{202e}b\u{1b}c\u{200b}"), "a\u{fffd}b\u{fffd}c\u{fffd}");
        // Soft hyphens, fillers and tags are invisible, so names that contain them look like other names.
        assert_eq!(plain("a\u{ad}b\u{3164}c\u{e0041}d"), "a\u{fffd}b\u{fffd}c\u{fffd}d");
        assert_eq!(plain("שלום 网络"), "שלום 网络");
    }
}
