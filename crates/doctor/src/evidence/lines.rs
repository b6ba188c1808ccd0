//! Text evidence line by line in bounded memory: plain or gzip, UTF-8 or UTF-16 with a byte order mark, any bytes, every line with its number.
//!
//! Invariant: a line that is handed out is at most [`MAX_LINE_BYTES`] long and contains no terminal control sequences.

use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;

use crate::hprof::GZIP_MAGIC;
use crate::language::{Text, text};

/// Longest line that is read whole, in bytes; the rest is dropped and reported. The longest real lines are class paths
/// of some tens of kilobytes.
pub(crate) const MAX_LINE_BYTES: usize = 256 << 10;

/// The maximum number of problems that are kept for one evidence file. If there are more, their number is reported.
pub(crate) const MAX_PROBLEMS: usize = 50;

/// Something in a file that could not be read or is not as it should be. The rest of the file was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The number of the line that has the problem, counted from 1; 0 for the file as a whole.
    pub line: u64,
    /// A description of the problem in the file, including the offending value.
    pub text: Text,
}

/// The problems found in one file: at most [`MAX_PROBLEMS`], plus the error that ended reading and a count of those dropped.
#[derive(Debug, Clone, Default)]
pub(crate) struct Problems {
    kept: Vec<Problem>,
    dropped: u64,
}

impl Problems {
    /// Records a problem at `line` of the evidence file. Problems beyond `MAX_PROBLEMS` are only counted.
    pub(crate) fn add(&mut self, line: u64, text: Text) {
        if self.kept.len() < MAX_PROBLEMS {
            self.kept.push(Problem { line, text });
        } else {
            self.dropped += 1;
        }
    }

    /// Records the error that ended reading. It is kept even if the problem limit was reached.
    fn end(&mut self, line: u64, text: Text) {
        self.kept.push(Problem { line, text });
    }

    /// The problems in the order of their lines; a last one says how many more there were.
    pub(crate) fn into_vec(mut self) -> Vec<Problem> {
        let dropped = self.dropped;
        if dropped > 0 {
            self.kept.push(Problem {
                line: 0,
                text: text!("{dropped} more problems of this kind", "另有 {dropped} 个同类问题"),
            });
        }
        self.kept
    }
}

/// A line without its terminator.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Line<'a> {
    /// The line number, starting at 1.
    pub number: u64,
    /// The line's text, with colour codes removed and control characters other than tabs replaced.
    pub text: &'a str,
}

/// A reader that splits arbitrary bytes into lines of text. Input is untrusted.
pub(crate) struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    compressed: bool,
    number: u64,
    raw: Vec<u8>,
    text: String,
    finished: bool,
    /// The last line ended with CR, so an LF that follows belongs to it.
    after_cr: bool,
    /// Whether reading the input ended with an error.
    pub(super) failed: bool,
}

/// Returns up to `bytes` bytes from the start of an input, and a reader of the whole input. That reader returns any read
/// error at the position where it occurred.
pub(super) fn peek<R: Read>(mut input: R, bytes: u64) -> (Vec<u8>, impl Read) {
    struct Deferred(Option<io::Error>);
    impl Read for Deferred {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            self.0.take().map_or(Ok(0), Err)
        }
    }
    let mut head = Vec::new();
    let error = input.by_ref().take(bytes).read_to_end(&mut head).err();
    (head.clone(), io::Cursor::new(head).chain(Deferred(error)).chain(input))
}

impl<'a> Lines<'a> {
    /// Reads from `input`, through gzip (also of several members) if it begins like that.
    ///
    /// # Errors
    /// When not even the first bytes can be read.
    pub(crate) fn new(input: impl Read + 'a) -> io::Result<Self> {
        let mut input = BufReader::with_capacity(64 << 10, input);
        let compressed = input.fill_buf()?.starts_with(&GZIP_MAGIC);
        let input: Box<dyn Read + 'a> =
            if compressed { Box::new(MultiGzDecoder::new(input)) } else { Box::new(input) };
        let decoder = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input);
        // The first read of a decoder is short, but a file is recognized by its first buffer.
        let mut input = Box::new(BufReader::with_capacity(64 << 10, peek(decoder, 64 << 10).1));
        // Skip leading zero bytes: log rotation with `copytruncate` leaves a hole of zeros as long as the old log.
        while let zeros @ 1.. =
            input.fill_buf().unwrap_or_default().iter().take_while(|byte| **byte == 0).count()
        {
            input.consume(zeros);
        }
        Ok(Self {
            input,
            compressed,
            number: 0,
            raw: Vec::new(),
            text: String::new(),
            finished: false,
            after_cr: false,
            failed: false,
        })
    }

    /// Returns the buffered input without consuming it, so that a file can be recognised by its first bytes.
    pub(crate) fn peek(&mut self) -> &[u8] {
        self.input.fill_buf().unwrap_or_default()
    }

    /// The number of lines returned so far.
    pub(crate) fn count(&self) -> u64 {
        self.number
    }

    /// Returns the next line. A read error ends the input, and a line that is too long is truncated; both are recorded in
    /// `problems`.
    pub(crate) fn next(&mut self, problems: &mut Problems) -> Option<Line<'_>> {
        if self.finished {
            return None;
        }
        self.raw.clear();
        let mut dropped = 0u64;
        let mut any = false;
        loop {
            let available = match self.input.fill_buf() {
                Ok(available) => available,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    (self.finished, self.failed) = (true, true);
                    let how = if self.compressed {
                        text!("the gzip stream is corrupt", "gzip 流已损坏")
                    } else {
                        text!("cannot read", "无法读取")
                    };
                    problems.end(self.number + 1, text!("{how}: {error}; the lines before it were used", "{how}：{error}；此前的内容有效"; how));
                    break;
                }
            };
            if available.is_empty() {
                self.finished = true;
                break;
            }
            let skipped = match std::mem::take(&mut self.after_cr) && available.starts_with(b"\n") {
                true => 1,
                false => available.iter().take_while(|byte| **byte == 0 && !any).count(),
            };
            if skipped > 0 {
                self.input.consume(skipped);
                continue;
            }
            any = true;
            let end = available.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            self.after_cr = end.and_then(|end| available.get(end)) == Some(&b'\r');
            let piece = available.get(..end.unwrap_or(available.len())).unwrap_or_default();
            let room = MAX_LINE_BYTES - self.raw.len();
            self.raw.extend_from_slice(piece.get(..room).unwrap_or(piece));
            dropped += piece.len().saturating_sub(room) as u64;
            let taken = piece.len() + usize::from(end.is_some());
            self.input.consume(taken);
            if end.is_some() {
                break;
            }
        }
        if !any {
            return None;
        }
        self.number += 1;
        if dropped > 0 {
            problems.add(
                self.number,
                text!(
                    "the line is {dropped} bytes longer than the limit of {MAX_LINE_BYTES} and was truncated",
                    "该行比 {MAX_LINE_BYTES} 字节的上限长 {dropped} 字节；已截断"
                ),
            );
        }
        clean(&self.raw, &mut self.text);
        Some(Line { number: self.number, text: &self.text })
    }
}

/// Copies `raw` into `text`, safe for a terminal: colour codes are removed, and other control characters become `�`.
/// Unusual spaces and full-width punctuation become ASCII.
pub(super) fn clean(raw: &[u8], text: &mut String) {
    text.clear();
    let lossy = String::from_utf8_lossy(raw);
    let harmless = |byte: &u8| (*byte >= 0x20 && *byte < 0x7f) || *byte == b'\t';
    if raw.iter().all(harmless) {
        text.push_str(&lossy);
        return;
    }
    // The library also drops tabs, which separate columns.
    let strip = |piece: &str| {
        if piece.contains('\u{1b}') { strip_ansi_escapes::strip_str(piece) } else { piece.to_owned() }
    };
    for c in lossy.split('\t').map(strip).collect::<Vec<_>>().join("\t").chars() {
        if c.is_control() && c != '\t' {
            text.push(char::REPLACEMENT_CHARACTER);
        } else {
            match c {
                '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}' => {}
                '\u{ff01}'..='\u{ff5e}' => text.extend(char::from_u32(u32::from(c) - 0xfee0)),
                _ if c.is_whitespace() && c != '\t' => text.push(' '),
                _ => text.push(c),
            }
        }
    }
}

/// A piece of a line for a message: at most 160 characters, and no secret.
pub(crate) fn excerpt(text: &str) -> String {
    let text = crate::secrets::redact(text.trim());
    let mut short: String = text.chars().take(160).collect();
    if short.len() < text.len() {
        let _ = write!(short, "…");
    }
    short
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn all(bytes: &[u8]) -> (Vec<String>, Vec<Problem>) {
        let mut problems = Problems::default();
        let mut lines = Lines::new(bytes).unwrap();
        let mut found = Vec::new();
        while let Some(line) = lines.next(&mut problems) {
            assert_eq!(line.number, found.len() as u64 + 1);
            assert!(line.text.len() <= MAX_LINE_BYTES * 3);
            found.push(line.text.to_owned());
        }
        (found, problems.into_vec())
    }

    pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn lines_end_with_either_line_end_or_the_end_of_the_file() {
        assert_eq!(all(b"a\nb\r\n\nc").0, ["a", "b", "", "c"]);
        assert_eq!(all(b"").0, Vec::<String>::new());
        assert_eq!(all(b"\xef\xbb\xbfa\n").0, ["a"]);
        let wide: Vec<u8> = "\u{feff}a\r\n内存\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(all(&wide).0, ["a", "内存"]);
        assert_eq!(all(&gzip(&wide)).0, ["a", "内存"]);
    }

    #[test]
    fn what_a_terminal_would_obey_is_gone() {
        let (lines, _) = all(b"\x1b[31mred\x1b[0m\tx\x07\xc2\x9b2J \xff\n");
        assert_eq!(lines, ["red\tx\u{fffd}\u{fffd}2J \u{fffd}"]);
    }

    #[test]
    fn a_line_without_end_is_cut_and_said_so() {
        let mut bytes = vec![b'x'; MAX_LINE_BYTES * 3 + 5];
        bytes.extend_from_slice(b"\nnext\n");
        let (lines, problems) = all(&bytes);
        assert_eq!(lines.first().map(String::len), Some(MAX_LINE_BYTES));
        assert_eq!(lines.get(1).map(String::as_str), Some("next"));
        assert_eq!(problems.len(), 1);
        assert!(problems[0].text.en.contains("524293 bytes longer"), "{problems:?}");
    }

    #[test]
    fn gzip_of_several_members_is_one_text() {
        let mut bytes = gzip(b"a\nb");
        bytes.extend(gzip(b"c\nd\n"));
        assert_eq!(all(&bytes), (vec!["a".to_owned(), "bc".to_owned(), "d".to_owned()], Vec::new()));
    }

    #[test]
    fn a_damaged_gzip_stream_is_read_as_far_as_it_goes() {
        let mut text = String::new();
        for number in 0..20_000 {
            let _ = writeln!(text, "line {number}");
        }
        let whole = gzip(text.as_bytes());
        let (lines, problems) = all(&whole[..whole.len() / 2]);
        assert!(lines.len() > 100, "{}", lines.len());
        assert!(problems[0].text.en.contains("the gzip stream is corrupt"), "{problems:?}");
        assert!(problems[0].line as usize >= lines.len());
    }

    #[test]
    fn problems_are_counted_beyond_their_limit() {
        let mut problems = Problems::default();
        for line in 0..1000 {
            problems.add(line, Text::verbatim("x"));
        }
        let problems = problems.into_vec();
        assert_eq!(problems.len(), MAX_PROBLEMS + 1);
        assert_eq!(problems[MAX_PROBLEMS].text.en, "950 more problems of this kind");
        let mut problems = Problems::default();
        for line in 0..1000 {
            problems.add(line, "x".into());
        }
        problems.end(1000, "the end".into());
        assert!(problems.into_vec().iter().any(|problem| problem.text.en == "the end"));
    }
}
