//! How `weir consume` prints a record. Keys and values go straight to the writer; nothing is copied.

use std::io::{self, Write};

use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use weir_client::{Record, TimestampType};

use super::flag;

/// The format in which the console consumer prints records.
#[derive(Debug, Clone)]
pub(crate) struct Format {
    /// One JSON object per record. Only `line_separator` applies to it.
    pub(crate) json: bool,
    print_timestamp: bool,
    print_topic: bool,
    print_partition: bool,
    print_offset: bool,
    print_epoch: bool,
    print_headers: bool,
    pub(crate) print_key: bool,
    print_value: bool,
    pub(crate) key_separator: Vec<u8>,
    pub(crate) line_separator: Vec<u8>,
    headers_separator: Vec<u8>,
    null_literal: Vec<u8>,
}

impl Default for Format {
    fn default() -> Self {
        Self {
            json: false,
            print_timestamp: false,
            print_topic: false,
            print_partition: false,
            print_offset: false,
            print_epoch: false,
            print_headers: false,
            print_key: false,
            print_value: true,
            key_separator: b"\t".into(),
            line_separator: b"\n".into(),
            headers_separator: b",".into(),
            null_literal: b"null".into(),
        }
    }
}

impl Format {
    /// Sets a property of Kafka's `DefaultMessageFormatter`, or `print.topic`.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "print.timestamp" => self.print_timestamp = flag(name, value)?,
            "print.topic" => self.print_topic = flag(name, value)?,
            "print.partition" => self.print_partition = flag(name, value)?,
            "print.offset" => self.print_offset = flag(name, value)?,
            "print.epoch" => self.print_epoch = flag(name, value)?,
            "print.headers" => self.print_headers = flag(name, value)?,
            "print.key" => self.print_key = flag(name, value)?,
            "print.value" => self.print_value = flag(name, value)?,
            "key.separator" => self.key_separator = value.into(),
            "line.separator" => self.line_separator = value.into(),
            "headers.separator" => self.headers_separator = value.into(),
            "null.literal" => self.null_literal = value.into(),
            "key.deserializer" | "value.deserializer" | "headers.deserializer" => {
                if value != "org.apache.kafka.common.serialization.StringDeserializer" {
                    return Err(format!("{name} is not supported; use --format json for binary data"));
                }
            }
            _ => return Err(format!("unknown property {name:?}; client properties are set with -X")),
        }
        Ok(())
    }

    /// Prints one record, with its line separator.
    pub(super) fn write(&self, out: &mut impl Write, record: &Record) -> io::Result<()> {
        if self.json {
            write_json(out, record)?;
        } else {
            self.write_text(out, record)?;
        }
        out.write_all(&self.line_separator)
    }

    fn write_text<W: Write>(&self, out: &mut W, record: &Record) -> io::Result<()> {
        let mut is_first = true;
        let mut start_field = |out: &mut W, is_printed: bool| {
            if is_printed && !std::mem::take(&mut is_first) {
                out.write_all(&self.key_separator)?;
            }
            io::Result::Ok(is_printed)
        };
        if start_field(out, self.print_timestamp)? {
            write!(out, "{}:{}", timestamp_type(record), record.timestamp_ms())?;
        }
        if start_field(out, self.print_topic)? {
            write!(out, "Topic:{}", record.topic())?;
        }
        if start_field(out, self.print_partition)? {
            write!(out, "Partition:{}", record.partition())?;
        }
        if start_field(out, self.print_offset)? {
            write!(out, "Offset:{}", record.offset())?;
        }
        if start_field(out, self.print_epoch)? {
            match record.leader_epoch() {
                Some(epoch) => write!(out, "Epoch:{epoch}")?,
                None => out.write_all(b"Epoch:NOT_PRESENT")?,
            }
        }
        if start_field(out, self.print_headers)? {
            if record.headers().next().is_none() {
                out.write_all(b"NO_HEADERS")?;
            }
            for (index, header) in record.headers().enumerate() {
                let separator = if index == 0 { &[][..] } else { &self.headers_separator };
                for part in [separator, header.key, b":", header.value.unwrap_or(&self.null_literal)] {
                    out.write_all(part)?;
                }
            }
        }
        if start_field(out, self.print_key)? {
            out.write_all(record.key().unwrap_or(&self.null_literal))?;
        }
        if start_field(out, self.print_value)? {
            out.write_all(record.value().unwrap_or(&self.null_literal))?;
        }
        Ok(())
    }
}

fn timestamp_type(record: &Record) -> &'static str {
    if record.timestamp_type() == TimestampType::LogAppendTime { "LogAppendTime" } else { "CreateTime" }
}

fn write_json(out: &mut impl Write, record: &Record) -> io::Result<()> {
    out.write_all(b"{")?;
    write_json_field(out, "topic", Some(record.topic().as_bytes()))?;
    write!(
        out,
        r#","partition":{},"offset":{},"timestamp":{},"timestamp_type":"{}","headers":["#,
        record.partition(),
        record.offset(),
        record.timestamp_ms(),
        timestamp_type(record),
    )?;
    for (index, header) in record.headers().enumerate() {
        out.write_all(if index == 0 { b"{" } else { b",{" })?;
        write_key_and_value(out, Some(header.key), header.value)?;
        out.write_all(b"}")?;
    }
    out.write_all(b"],")?;
    write_key_and_value(out, record.key(), record.value())?;
    out.write_all(b"}")
}

/// Writes the members `key` and `value` of a JSON object.
pub(super) fn write_key_and_value(
    out: &mut impl Write,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
) -> io::Result<()> {
    write_json_field(out, "key", key)?;
    out.write_all(b",")?;
    write_json_field(out, "value", value)
}

/// Writes `bytes` as the JSON field `name`. Bytes that are not UTF-8 are written as base64, in a field whose name ends in
/// `_base64`, so that no reader takes them for text.
fn write_json_field(out: &mut impl Write, name: &str, bytes: Option<&[u8]>) -> io::Result<()> {
    if let Ok(text) = bytes.map(str::from_utf8).transpose() {
        write!(out, r#""{name}":"#)?;
        return Ok(serde_json::to_writer(out, &text)?);
    }
    write!(out, r#""{name}_base64":""#)?;
    let mut encoder = EncoderWriter::new(out, &STANDARD);
    encoder.write_all(bytes.unwrap_or_default())?;
    encoder.finish()?.write_all(b"\"")
}
