//! Turns JSON evidence into the lines that the text parsers read: log records, Jolokia responses, container state.

use serde_json::{Map, Value};

use crate::pattern::pattern;

/// Largest document that is parsed; a larger one is read as text.
pub(super) const MAX_DOCUMENT_BYTES: usize = 512 << 10;
/// The maximum length of an MBean name in bytes. It is limited because the name is repeated for every attribute.
const MAX_BEAN_BYTES: usize = 256;

/// Collects the lines of one JSON document.
#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) text: String,
    pub(super) first_line: u64,
    depth: i64,
}

impl Document {
    /// Whether a line starts a JSON document or continues the current one.
    pub(super) fn accepts(&self, text: &str) -> bool {
        match self.text.is_empty() {
            true => pattern!(r#"^(?:\[$|\[? ?\{\s*(?:"|$))"#).is_match(text),
            false => pattern!(r#"^(?:["{}\]]|\[(?:$|[ "{\[\]])|[\w.-]*,?$)"#).is_match(text),
        }
    }

    /// Adds a line to the JSON document. Returns whether its brackets are now balanced.
    pub(super) fn push(&mut self, number: u64, text: &str) -> bool {
        if self.text.is_empty() {
            self.first_line = number;
        }
        self.text.extend([text, "\n"]);
        let (mut quoted, mut bytes) = (false, text.bytes());
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => _ = bytes.next(),
                b'"' => quoted = !quoted,
                b'{' | b'[' if !quoted => self.depth += 1,
                b'}' | b']' if !quoted => self.depth -= 1,
                _ => {}
            }
        }
        // A JSON string never spans lines, so a string that is still open here means that the document is truncated.
        self.depth <= 0 || quoted
    }

    /// Flattens the JSON document into lines for the text parsers. Returns `None` if it is not valid JSON.
    pub(super) fn to_text(&self) -> Option<String> {
        let mut out = String::new();
        let text = self.text.trim_end().trim_end_matches(',');
        // Repair JSON that does not parse: shortening a document by hand leaves trailing commas, and some metrics exporters
        // write NaN.
        let repaired = |_| {
            let text = pattern!(r",(\s*[}\]])").replace_all(text, "$1");
            serde_json::from_str(&pattern!(r":\s*(?:NaN|-?Infinity)\b").replace_all(&text, ":null"))
        };
        flatten("", &serde_json::from_str(text).or_else(repaired).ok()?, &mut out);
        Some(out)
    }
}

fn field<'v>(object: &'v Map<String, Value>, names: &[&str]) -> Option<&'v str> {
    names.iter().find_map(|name| {
        let nested = || {
            let (first, rest) = name.split_once('.')?;
            rest.split('.').try_fold(object.get(first)?, |value, key| value.get(key))
        };
        object.get(*name).or_else(nested)?.as_str()
    })
}

/// An entry of Loki's query response: the time in nanoseconds, and the line.
fn timed_line(entry: &Value) -> Option<(u64, &str)> {
    Some((entry.get(0)?.as_str()?.parse().ok()?, entry.get(1)?.as_str()?))
}

fn flatten(key: &str, value: &Value, out: &mut String) {
    match value {
        Value::Array(items) => match items.iter().map(timed_line).collect::<Option<Vec<_>>>() {
            Some(mut lines) => {
                // Loki returns the newest line first.
                if lines.first().map(|line| line.0) > lines.last().map(|line| line.0) {
                    lines.reverse();
                }
                lines.iter().for_each(|(_, line)| out.extend([line, "\n"]));
            }
            None => items.iter().for_each(|item| flatten("", item, out)),
        },
        Value::Object(object) => {
            if let (Some(bean), Some(value)) = (field(object, &["request.mbean"]), object.get("value")) {
                attributes(bean, field(object, &["request.attribute"]).unwrap_or_default(), value, out);
            } else if let Some(bean) = field(object, &["name"]).filter(|name| name.contains("type=")) {
                attributes(bean, "", value, out);
            } else if let Some(message) =
                field(object, &["message", "msg", "log", "MESSAGE", "textPayload", "line", "_raw"])
                    .filter(|_| !object.contains_key("reason"))
            {
                record(object, message, out);
            } else {
                out.extend([key, ":\n"]);
                object.iter().for_each(|(key, value)| flatten(key, value, out));
            }
        }
        Value::String(text) if key.is_empty() || text.contains('\n') => out.extend([text, "\n"]),
        Value::String(text) => out.extend([key, ": ", text, "\n"]),
        other => out.extend([key, ": ", &other.to_string(), "\n"]),
    }
}

/// Writes an MBean's numeric attributes to `out` in JmxTool's format. In the JSON response to a wildcard query, the keys are
/// MBean names.
fn attributes(bean: &str, attribute: &str, value: &Value, out: &mut String) {
    match value {
        _ if bean.len() + attribute.len() > MAX_BEAN_BYTES => {}
        Value::String(number) if pattern!(r"^-?\d[\d,]*(?:\.\d+)?$").is_match(number) => {
            out.extend([bean, ":", attribute, "=", number, "\n"])
        }
        Value::Number(number) => out.extend([bean, ":", attribute, "=", &number.to_string(), "\n"]),
        Value::Object(object) => {
            for (key, value) in object {
                match key.contains(':') {
                    true => attributes(key, "", value, out),
                    false => attributes(bean, &format!("{attribute}{key}"), value, out),
                }
            }
        }
        _ => {}
    }
}

/// Writes a JSON log record to `out` in Kafka's default log layout. A record without a log level is treated as a mere
/// wrapper around another program's output line.
fn record(object: &Map<String, Value>, message: &str, out: &mut String) {
    let message = message.trim_end();
    if let Some(level) = field(object, &["level", "log.level", "severity", "priority"])
        .filter(|_| !object.contains_key("textPayload"))
    {
        let epoch_ms = object
            .get("timeMillis")
            .and_then(Value::as_i64)
            .or_else(|| object.get("instant")?.get("epochSecond")?.as_i64()?.checked_mul(1000));
        let epoch =
            epoch_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()).map(|time| time.to_string());
        let time = field(object, &["@timestamp", "timestamp", "time", "ts"])
            .or(epoch.as_deref())
            .unwrap_or_default();
        let thread = field(object, &["thread", "thread_name", "threadName", "process.thread.name"])
            .unwrap_or_default();
        let logger =
            field(object, &["logger", "logger_name", "loggerName", "log.logger"]).unwrap_or_default();
        let (first, rest) = message.split_once('\n').unwrap_or((message, ""));
        out.extend([
            "[",
            time,
            "] [",
            thread,
            "] ",
            &level.to_uppercase(),
            " ",
            first,
            " (",
            logger,
            ")\n",
            rest,
            "\n",
        ]);
    } else {
        out.extend([message, "\n"]);
    }
    if let Some(class) =
        field(object, &["error.type"]).filter(|_| field(object, &["error.stack_trace"]).is_none())
    {
        out.extend([class, ": ", field(object, &["error.message"]).unwrap_or_default(), "\n"]);
    }
    thrown(object, out);
}

/// Appends the exceptions of a JSON log entry to `out` as text. The entry may hold them as strings or as nested JSON.
fn thrown(object: &Map<String, Value>, out: &mut String) {
    let is_trace = pattern!(r"(?i)stack|exception$|throw|^error$|^cause$|^frames$");
    // Write the exception's own frames first and its cause after them, as in a Java stack trace.
    let own = object.iter().filter(|(key, _)| *key != "cause" && is_trace.is_match(key));
    for (_, value) in own.chain(object.get_key_value("cause")) {
        match value {
            Value::String(text) => out.extend([text, "\n"]),
            Value::Object(inner) => {
                let mut trace = String::new();
                thrown(inner, &mut trace);
                if let Some(class) = field(inner, &["name", "class", "exception_class", "exceptionType"])
                    .filter(|class| !trace.starts_with(class))
                {
                    out.extend([
                        class,
                        ": ",
                        field(inner, &["message", "exception_message"]).unwrap_or_default(),
                        "\n",
                    ]);
                }
                out.push_str(&trace);
            }
            Value::Array(frames) => {
                for frame in frames {
                    match (frame["class"].as_str(), frame["method"].as_str()) {
                        (Some(class), Some(method)) => out.extend(["at ", class, ".", method, "\n"]),
                        _ => out.extend([frame.as_str().unwrap_or_default(), "\n"]),
                    }
                }
            }
            _ => {}
        }
    }
}
