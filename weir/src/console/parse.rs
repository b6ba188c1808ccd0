//! How `weir produce` splits its input into lines and parses each into a record. Input is untrusted.

use std::borrow::Cow;
use std::io::{BufRead, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use encoding_rs::{Encoding, UTF_8};

use super::flag;
use super::json::{Json, Members, take};

/// A key or a value. `None` is null.
pub(crate) type Field<'a> = Option<Cow<'a, [u8]>>;

/// The record that was parsed from one line of input.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Parsed<'a> {
    pub(crate) key: Field<'a>,
    pub(crate) value: Field<'a>,
    pub(crate) headers: Vec<(Cow<'a, [u8]>, Field<'a>)>,
    pub(crate) timestamp_ms: Option<i64>,
}

/// The input format.
#[derive(Debug, Clone)]
pub(crate) struct Parser {
    /// One JSON object per record. Only `line_separator` applies to it.
    pub(crate) json: bool,
    pub(crate) parse_key: bool,
    parse_headers: bool,
    ignore_error: bool,
    pub(crate) key_separator: Vec<u8>,
    pub(crate) line_separator: Vec<u8>,
    headers_delimiter: Vec<u8>,
    headers_separator: Vec<u8>,
    headers_key_separator: Vec<u8>,
    pub(crate) null_marker: Option<Vec<u8>>,
    /// Whether the carriage return of a CRLF, and a byte order mark, are kept as part of the record instead of being
    /// removed.
    pub(crate) keeps_bytes: bool,
}

impl Default for Parser {
    fn default() -> Self {
        Self {
            json: false,
            parse_key: false,
            parse_headers: false,
            ignore_error: false,
            key_separator: b"\t".into(),
            line_separator: b"\n".into(),
            headers_delimiter: b"\t".into(),
            headers_separator: b",".into(),
            headers_key_separator: b":".into(),
            null_marker: None,
            keeps_bytes: false,
        }
    }
}

impl Parser {
    /// Sets a property of Kafka's `LineMessageReader`.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let separator = || if value.is_empty() { Err(format!("{name} is empty")) } else { Ok(value.into()) };
        match name {
            "parse.key" => self.parse_key = flag(name, value)?,
            "parse.headers" => self.parse_headers = flag(name, value)?,
            "ignore.error" => self.ignore_error = flag(name, value)?,
            "key.separator" => self.key_separator = separator()?,
            "headers.delimiter" => self.headers_delimiter = separator()?,
            "headers.separator" => self.headers_separator = separator()?,
            "headers.key.separator" => self.headers_key_separator = separator()?,
            "null.marker" => self.null_marker = Some(value.into()),
            _ => return Err(format!("unknown property {name:?}; client properties are set with -X")),
        }
        Ok(())
    }

    /// Replaces `line` with the next line, without its separator. Returns false at the end of the input.
    pub(crate) fn read_line(
        &self,
        input: &mut impl BufRead,
        line: &mut Vec<u8>,
        buffer_memory_bytes: usize,
    ) -> Result<bool, String> {
        // Allow a JSON line six times the size, because JSON can escape one byte as six characters.
        let limit_bytes = buffer_memory_bytes.saturating_mul(if self.json { 6 } else { 1 });
        let last = self.line_separator.last().copied().unwrap_or(b'\n');
        let mut input = input.take(limit_bytes.saturating_add(self.line_separator.len()) as u64);
        line.clear();
        while input.read_until(last, line).map_err(|error| format!("cannot read: {error}"))? > 0 {
            if line.ends_with(&self.line_separator) {
                line.truncate(line.len() - self.line_separator.len());
                if !self.keeps_bytes && self.line_separator == b"\n" && line.ends_with(b"\r") {
                    line.pop();
                }
                return Ok(true);
            }
        }
        if line.len() > limit_bytes {
            return Err(format!("it does not fit in buffer.memory ({buffer_memory_bytes} bytes)"));
        }
        Ok(!line.is_empty())
    }

    /// The first line of the input without its byte order mark. UTF-16 is refused, because its lines do not end with one byte.
    pub(crate) fn without_bom<'a>(&self, line: &'a [u8]) -> Result<&'a [u8], String> {
        match Encoding::for_bom(line).filter(|_| !self.keeps_bytes) {
            None => Ok(line),
            Some((encoding, mark_bytes)) if encoding == UTF_8 => Ok(&line[mark_bytes..]),
            Some(_) if self.line_separator != b"\n" => Ok(line),
            Some(_) => Err(
                "the input is UTF-16; convert it with iconv -f UTF-16 -t UTF-8, or send it as it is with --keep-bytes".to_owned(),
            ),
        }
    }

    /// Whether the first input line seems to be several lines that each end with a carriage return and no line feed.
    pub(crate) fn has_cr_endings(&self, line: &[u8]) -> bool {
        let inner = line.split_last().map_or(line, |(_, inner)| inner);
        !self.keeps_bytes
            && self.line_separator == b"\n"
            && inner.contains(&b'\r')
            && str::from_utf8(line).is_ok()
    }

    /// The record in `line`, or `None` for a blank line in a format in which that cannot be a record.
    pub(crate) fn parse<'a>(&self, line: &'a [u8]) -> Result<Option<Parsed<'a>>, String> {
        match if self.json { parse_json(line) } else { self.parse_text(line) } {
            Err(_) if line.trim_ascii().is_empty() => Ok(None),
            parsed => parsed.map(Some),
        }
    }

    fn parse_text<'a>(&self, mut rest: &'a [u8]) -> Result<Parsed<'a>, String> {
        let mut parsed = Parsed::default();
        if self.parse_headers
            && let Some(headers) = self.take(&mut rest, &self.headers_delimiter, "headers delimiter")?
        {
            let mut remaining = Some(headers).filter(|headers| self.nullable(headers).is_some());
            while let Some(headers) = remaining {
                let split = split_once(headers, &self.headers_separator);
                let mut header = split.map_or(headers, |(first, _)| first);
                remaining = split.map(|(_, others)| others);
                let key = self.take(&mut header, &self.headers_key_separator, "header key separator")?;
                let (key, value) = key.map_or((header, None), |key| (key, self.nullable(header)));
                parsed.headers.push((key.into(), value));
            }
        }
        if self.parse_key {
            parsed.key = self
                .take(&mut rest, &self.key_separator, "key separator")?
                .and_then(|key| self.nullable(key));
        }
        parsed.value = self.nullable(rest);
        Ok(parsed)
    }

    /// Returns the bytes of `rest` before the first `separator`, and advances `rest` past that separator.
    fn take<'a>(
        &self,
        rest: &mut &'a [u8],
        separator: &[u8],
        name: &str,
    ) -> Result<Option<&'a [u8]>, String> {
        match split_once(rest, separator) {
            Some((before, after)) => {
                *rest = after;
                Ok(Some(before))
            }
            None if self.ignore_error => Ok(None),
            None => Err(format!(
                "no {name} \"{}\" found; --property ignore.error=true accepts such lines",
                separator.escape_ascii()
            )),
        }
    }

    fn nullable<'a>(&self, bytes: &'a [u8]) -> Field<'a> {
        (self.null_marker.as_deref() != Some(bytes)).then_some(bytes.into())
    }
}

/// Splits `bytes` at the first `separator`, which must not be empty.
fn split_once<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}

fn parse_json(line: &[u8]) -> Result<Parsed<'_>, String> {
    let mut object = match serde_json::from_slice(line) {
        Ok(Json::Object(members)) => members,
        other => {
            let column = other.err().map_or(1, |error| error.column());
            return Err(format!(
                "expected a JSON object such as {{\"value\":\"text\"}}, alone on its line; error at column {column}"
            ));
        }
    };
    // Require a value field, because otherwise any unrelated JSON document would be sent as a tombstone.
    if !object.iter().any(|(name, _)| matches!(&**name, "value" | "value_base64")) {
        return Err("the object has no \"value\"; omit --format json to send each line as a value".to_owned());
    }
    let timestamp_ms = match take(&mut object, "timestamp") {
        None | Some(Json::Null) => None,
        // In Kafka, a timestamp of -1 means that the record has none.
        Some(Json::Integer(ms @ -1..)) => Some(ms),
        Some(_) => return Err("\"timestamp\" is not a number of milliseconds".to_owned()),
    };
    let headers = match take(&mut object, "headers") {
        None | Some(Json::Null) => Vec::new(),
        Some(Json::Array(headers)) => headers.into_iter().map(parse_header).collect::<Result<_, _>>()?,
        Some(_) => return Err("\"headers\" is not an array of objects with \"key\" and \"value\"".to_owned()),
    };
    // Ignore the fields that describe where `weir consume` read the record. They do not say where to send it.
    object.retain(|(name, _)| !matches!(&**name, "topic" | "partition" | "offset" | "timestamp_type"));
    let (key, value) = key_and_value(object)?;
    Ok(Parsed { key, value, headers, timestamp_ms })
}

fn parse_header(header: Json<'_>) -> Result<(Cow<'_, [u8]>, Field<'_>), String> {
    let Json::Object(header) = header else { return Err("a header is not an object".to_owned()) };
    let (key, value) = key_and_value(header)?;
    Ok((key.ok_or("a header has no \"key\"")?, value))
}

fn key_and_value(mut object: Members<'_>) -> Result<(Field<'_>, Field<'_>), String> {
    let mut field = |name, encoded| match (take(&mut object, name), take(&mut object, encoded)) {
        (None | Some(Json::Null), None) => Ok(None),
        (Some(Json::Text(Cow::Borrowed(text))), None) => Ok(Some(text.as_bytes().into())),
        (Some(Json::Text(Cow::Owned(text))), None) => Ok(Some(text.into_bytes().into())),
        (None, Some(Json::Text(text))) => match STANDARD.decode(&*text) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("\"{encoded}\" is not base64: {error}")),
        },
        _ => Err(format!("expected either \"{name}\" with a string or null, or \"{encoded}\" with a string")),
    };
    let fields = (field("key", "key_base64")?, field("value", "value_base64")?);
    match object.first() {
        Some((name, _)) => Err(format!("unknown field \"{:.80}\"", name.escape_debug().to_string())),
        None => Ok(fields),
    }
}

#[cfg(test)]
mod tests {
    use super::super::format::write_key_and_value;
    use super::*;

    fn parser(properties: &[(&str, &str)]) -> Parser {
        let mut parser = Parser::default();
        properties.iter().for_each(|(name, value)| parser.set(name, value).unwrap());
        parser
    }

    fn field(text: &str) -> Field<'_> {
        Some(text.as_bytes().into())
    }

    /// The fuzz target of the input parser, whose first byte selects the input format. No input may cause a panic, a
    /// multi-line error or an overlong line.
    fn fuzz_console_input(data: &[u8]) {
        let Some((&options, mut input)) = data.split_first() else { return };
        let parser = Parser {
            json: options & 1 != 0,
            parse_key: options & 2 != 0,
            parse_headers: options & 4 != 0,
            ignore_error: options & 8 != 0,
            null_marker: (options & 16 != 0).then(Vec::new),
            line_separator: if options & 32 == 0 { b"\n".into() } else { b"::".into() },
            ..Parser::default()
        };
        let mut line = Vec::new();
        while parser.read_line(&mut input, &mut line, 100) == Ok(true) {
            assert!(line.len() <= 600);
            parser.has_cr_endings(&line);
            if let Err(error) = parser.without_bom(&line).and_then(|line| parser.parse(line)) {
                assert!(!error.contains(char::is_control), "{error:?}");
            }
        }
    }

    #[test]
    fn mutated_input_is_parsed_or_rejected_in_one_line() {
        let mut random = weir_testkit::rng();
        let samples: [&[u8]; 2] = [
            b"a:1,b:\tkey\tvalue\n\t\t\n",
            br#"{"timestamp":5,"headers":[{"key":"a","value":null}],"key_base64":"/w==","value":"\u0000"}"#,
        ];
        for _ in 0..5000 {
            let mut data = [&[random.u8(..)], samples[random.usize(..2)]].concat();
            for _ in 0..random.usize(..4) {
                let (to, from) = (random.usize(1..data.len()), random.usize(..data.len()));
                data[to] = if random.bool() { data[from] } else { random.u8(..) };
            }
            fuzz_console_input(&data);
        }
    }

    #[test]
    fn any_bytes_survive_json() {
        let mut random = weir_testkit::rng();
        let mut bytes = || {
            let largest = if random.bool() { 127 } else { 255 };
            (random.u8(..8) > 0)
                .then(|| (0..random.usize(..1500)).map(|_| random.u8(..=largest)).collect::<Vec<_>>())
        };
        for _ in 0..300 {
            let (key, value) = (bytes(), bytes());
            let mut line = b"{".to_vec();
            write_key_and_value(&mut line, key.as_deref(), value.as_deref()).unwrap();
            line.push(b'}');
            assert!(!line.contains(&b'\n'));
            let parsed = parse_json(&line).unwrap();
            assert_eq!((parsed.key.as_deref(), parsed.value.as_deref()), (key.as_deref(), value.as_deref()));
        }
    }

    #[test]
    fn a_line_has_headers_then_the_key_then_the_value() {
        let parser = parser(&[("parse.key", "true"), ("parse.headers", "true"), ("null.marker", "-")]);
        let headers = vec![(b"a"[..].into(), field("1:2")), (b"b"[..].into(), None)];
        let expected = Parsed { key: field("k"), value: field("v\tw"), headers, timestamp_ms: None };
        assert_eq!(parser.parse(b"a:1:2,b:-\tk\tv\tw"), Ok(Some(expected)));
        assert_eq!(parser.parse(b"-\t-\t-"), Ok(Some(Parsed::default())));
        assert!(parser.parse(b"a\tk\tv").unwrap_err().starts_with("no header key separator \":\""));
        assert!(parser.parse(b"a:1\tv").unwrap_err().starts_with("no key separator \"\\t\""));
    }

    #[test]
    fn ignore_error_takes_a_line_without_a_separator_for_a_value() {
        let parser = parser(&[("parse.key", "true"), ("parse.headers", "true"), ("ignore.error", "true")]);
        assert_eq!(parser.parse(b"v"), Ok(Some(Parsed { value: field("v"), ..Parsed::default() })));
    }

    #[test]
    fn json_that_would_lose_data_is_rejected() {
        for (line, reason) in [
            (r#"{"id":1}"#, "has no \"value\""),
            (r#"{"value":"v","kye":"k"}"#, "unknown field \"kye\""),
            (r#"{"value":{"id":1}}"#, "with a string or null"),
            (r#"{"value":"v","value_base64":"dg=="}"#, "expected either"),
            (r#"{"value_base64":"!"}"#, "not base64"),
            (r#"{"value":"v","timestamp":"now"}"#, "milliseconds"),
            (r#"{"value":"v","headers":[{"value":"v"}]}"#, "no \"key\""),
            ("[]", "expected a JSON object"),
        ] {
            let error = parse_json(line.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn a_line_may_reach_the_limit_but_not_exceed_it() {
        let parser = Parser { line_separator: b"<>".into(), ..Parser::default() };
        let (mut input, mut line) = (&b"a>cd<><>abcde<>"[..], Vec::new());
        for expected in [&b"a>cd"[..], b""] {
            assert_eq!(parser.read_line(&mut input, &mut line, 4), Ok(true));
            assert_eq!(line, expected);
        }
        assert!(parser.read_line(&mut input, &mut line, 4).unwrap_err().contains("buffer.memory (4 bytes)"));
        let mut unterminated = &b"abcd"[..];
        assert_eq!(parser.read_line(&mut unterminated, &mut line, 4), Ok(true));
        assert_eq!(parser.read_line(&mut unterminated, &mut line, 4), Ok(false));
    }
}
