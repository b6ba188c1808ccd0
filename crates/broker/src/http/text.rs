//! Prometheus' text format, written piece by piece while it is sent: a page of any length takes a few pieces of memory.
//!
//! Method: the renderer writes into one piece. A full piece goes to the connection through a channel with a capacity of
//! one, so the renderer waits until the connection has taken the previous piece.

use std::fmt::{self, Write};

use hyper::body::Bytes;
use tokio::sync::mpsc;
use weir_budget::Lease;

/// The metrics page is sent in pieces, each once it has this many bytes.
const PIECE_BYTES: usize = 16 * 1024;
/// The maximum length of one line of the metrics page: an escaped label value of 249 bytes, plus the rest of the line.
const MAX_LINE_BYTES: usize = 2048;
/// The memory for one `/metrics` response, which is sent in pieces: one piece being written, one queued, and one being sent.
pub(super) const PAGE_BYTES: u64 = 3 * (PIECE_BYTES + MAX_LINE_BYTES) as u64;

/// Quantiles that the JMX exporter gives for Kafka's histograms.
pub(super) const QUANTILES: [(&str, f64); 6] =
    [("0.50", 0.50), ("0.75", 0.75), ("0.95", 0.95), ("0.98", 0.98), ("0.99", 0.99), ("0.999", 0.999)];

/// The labels of one Prometheus time series, as pairs of name and value.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// The type of a Prometheus metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A metric whose value can go up and down.
    Gauge,
    /// A metric whose value only grows. Its name ends in `_total`.
    Counter,
    /// A metric that consists of buckets, a sum and a count.
    Histogram,
    /// A counter that is named as Confluent's JMX exporter rules name one of Kafka's meters, with the suffix `persec`.
    Meter,
}

impl Kind {
    /// The two kinds of metric under which the count of a Kafka meter is exported, because dashboards use either name.
    pub(super) const COUNTER_AND_METER: [Kind; 2] = [Kind::Counter, Kind::Meter];
}

/// The error that the HTTP client disconnected while the metrics page was being written.
#[derive(Debug)]
pub(super) struct Disconnected;

/// A metrics page that is being written.
pub(super) struct Page {
    text: String,
    /// The name with which the lines of the current metric family begin, including its suffix.
    name: String,
    /// How many topics, and how many partitions, may have series of their own.
    pub(super) max_named: usize,
    out: mpsc::Sender<Bytes>,
    _lease: Lease,
}

/// Takes the buffered metrics text out as one piece to send, and replaces it with a new, empty buffer.
fn piece(text: &mut String) -> Bytes {
    let next = String::with_capacity(PIECE_BYTES + MAX_LINE_BYTES);
    Bytes::from(std::mem::replace(text, next).into_bytes())
}

impl Page {
    /// Creates an empty metrics page that is sent piece by piece to `out`. `lease` covers [`PAGE_BYTES`].
    pub(super) fn new(out: mpsc::Sender<Bytes>, lease: Lease) -> Self {
        let text = String::with_capacity(PIECE_BYTES + MAX_LINE_BYTES);
        Page { text, name: String::new(), max_named: 0, out, _lease: lease }
    }

    /// Sends the buffered part of the metrics page once it is large enough to fill one piece of the response.
    pub(super) async fn send_if_full(&mut self) -> Result<(), Disconnected> {
        if self.text.len() < PIECE_BYTES {
            return Ok(());
        }
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), Disconnected> {
        let piece = piece(&mut self.text);
        self.out.send(piece).await.map_err(|_| Disconnected)
    }

    /// Sends the part of the metrics page that is still buffered.
    pub(super) async fn finish(mut self) -> Result<(), Disconnected> {
        if self.text.is_empty() { Ok(()) } else { self.flush().await }
    }

    /// Begins a Prometheus metric family. For a counter, `name` excludes the suffix, such as `_total`.
    pub(super) async fn family(&mut self, name: &str, help: &str, kind: Kind) -> Result<(), Disconnected> {
        self.send_if_full().await?;
        let (suffix, kind) = match kind {
            Kind::Gauge => ("", "gauge"),
            Kind::Counter => ("_total", "counter"),
            Kind::Histogram => ("", "histogram"),
            Kind::Meter => ("persec", "untyped"),
        };
        self.name.clear();
        self.name.push_str(name);
        self.name.push_str(suffix);
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.text, "# HELP {0} {help}.\n# TYPE {0} {kind}", self.name);
        Ok(())
    }

    /// Writes one sample line of a Prometheus metric family.
    pub(super) async fn value(
        &mut self,
        labels: Labels<'_>,
        value: impl fmt::Display,
    ) -> Result<(), Disconnected> {
        self.line("", labels, &[], value).await
    }

    /// Writes a histogram. `buckets` has each bucket's upper bound and its own, non-cumulative count.
    pub(super) async fn histogram(
        &mut self,
        labels: Labels<'_>,
        buckets: &[(f64, u64)],
        sum: f64,
    ) -> Result<(), Disconnected> {
        let mut count = 0;
        for (bound, more) in buckets {
            count += more;
            let mut text = InlineString::default();
            let _ = if bound.is_finite() { write!(text, "{bound}") } else { write!(text, "+Inf") };
            self.line("_bucket", labels, &[("le", text.as_str())], count).await?;
        }
        self.line("_sum", labels, &[], sum).await?;
        self.line("_count", labels, &[], count).await
    }

    async fn line(
        &mut self,
        suffix: &str,
        labels: Labels<'_>,
        more: Labels<'_>,
        value: impl fmt::Display,
    ) -> Result<(), Disconnected> {
        self.send_if_full().await?;
        self.text.push_str(&self.name);
        self.text.push_str(suffix);
        let mut before = '{';
        for (name, label) in labels.iter().chain(more) {
            self.text.push(before);
            self.text.push_str(name);
            self.text.push_str("=\"");
            escape(&mut self.text, label);
            self.text.push('"');
            before = ',';
        }
        if before == ',' {
            self.text.push('}');
        }
        let _ = writeln!(self.text, " {value}");
        Ok(())
    }

    /// Writes a gauge family with one series and no labels.
    pub(super) async fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl fmt::Display,
    ) -> Result<(), Disconnected> {
        self.family(name, help, Kind::Gauge).await?;
        self.value(&[], value).await
    }

    /// Writes a counter family with one series and no labels.
    pub(super) async fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl fmt::Display,
    ) -> Result<(), Disconnected> {
        self.family(name, help, Kind::Counter).await?;
        self.value(&[], value).await
    }

    /// Writes one series without labels under both names of [`Kind::COUNTER_AND_METER`].
    pub(super) async fn meter(&mut self, name: &str, help: &str, value: u64) -> Result<(), Disconnected> {
        for kind in Kind::COUNTER_AND_METER {
            self.family(name, help, kind).await?;
            self.value(&[], value).await?;
        }
        Ok(())
    }
}

fn escape(out: &mut String, label: &str) {
    for char in label.chars() {
        match char {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            other => out.push(other),
        }
    }
}

/// A string of up to 32 bytes, such as a number or a version, that is formatted without a heap allocation.
#[derive(Default)]
pub(super) struct InlineString {
    bytes: [u8; 32],
    length: usize,
}

impl InlineString {
    /// `value` as text, truncated after 32 bytes.
    pub(super) fn of(value: impl fmt::Display) -> Self {
        let mut small = InlineString::default();
        let _ = write!(small, "{value}");
        small
    }

    pub(super) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..self.length]).unwrap_or_default()
    }
}

impl Write for InlineString {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let target = self.bytes.get_mut(self.length..self.length + text.len()).ok_or(fmt::Error)?;
        target.copy_from_slice(text.as_bytes());
        self.length += text.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use weir_budget::{Budget, Holder};

    use super::*;

    #[tokio::test]
    async fn a_long_page_comes_in_pieces_and_its_lease_goes_with_it() {
        let budget = Budget::root("http", PAGE_BYTES);
        let lease = budget.try_lease(PAGE_BYTES, Holder::new("test", 0)).unwrap();
        let (sender, mut receiver) = mpsc::channel(1);
        let writer = tokio::spawn(async move {
            let mut page = Page::new(sender, lease);
            page.family("x", "Help", Kind::Counter).await?;
            for number in 0..10_000 {
                page.value(&[("name", "a \"b\" \\ \n"), ("n", InlineString::of(number).as_str())], number)
                    .await?;
            }
            page.finish().await
        });
        let (mut text, mut pieces) = (Vec::new(), 0);
        while let Some(piece) = receiver.recv().await {
            assert!(piece.len() <= PIECE_BYTES + MAX_LINE_BYTES);
            pieces += 1;
            text.extend_from_slice(&piece);
        }
        writer.await.unwrap().unwrap();
        assert!(pieces > 10, "{pieces}");
        assert_eq!(budget.used(), 0);
        let text = String::from_utf8(text).unwrap();
        let mut lines = text.lines();
        assert_eq!(lines.next(), Some("# HELP x_total Help."));
        assert_eq!(lines.next(), Some("# TYPE x_total counter"));
        assert_eq!(lines.next(), Some(r#"x_total{name="a \"b\" \\ \n",n="0"} 0"#));
        assert_eq!(lines.count(), 9_999);
    }

    #[tokio::test]
    async fn a_reader_that_goes_ends_the_page() {
        let budget = Budget::root("http", PAGE_BYTES);
        let lease = budget.try_lease(PAGE_BYTES, Holder::new("test", 0)).unwrap();
        let (sender, receiver) = mpsc::channel(1);
        drop(receiver);
        let mut page = Page::new(sender, lease);
        page.gauge("x", "Help", 1).await.unwrap();
        assert!(page.finish().await.is_err());
        assert_eq!(budget.used(), 0);
    }
}
