//! What Kafka's controller reports without a request: its metrics, and the requests that it has denied.

use std::sync::Arc;

const MAX_NAME_BYTES: usize = 128;

/// The controller's metrics, as lines of `name value` or `name:label value`. `ControllerMetrics.java` writes them.
#[derive(Clone, Debug, Default)]
pub struct Metrics(Arc<str>);

impl Metrics {
    /// Stores the metrics text that the child JVM sent. Input is untrusted.
    pub(crate) fn new(payload: &[u8]) -> Self {
        Self(std::str::from_utf8(payload).unwrap_or_default().into())
    }

    /// The name, the label or an empty string, and the value of each series, sorted by name. Names and labels are safe in
    /// Prometheus' text format.
    pub fn series(&self) -> impl Iterator<Item = (&str, &str, f64)> {
        self.0.lines().filter_map(parse_series)
    }

    /// Returns the value of the child JVM's metric `name`, if it has a series without a label.
    pub fn get(&self, name: &str) -> Option<f64> {
        self.series().find(|it| it.0 == name && it.1.is_empty()).map(|it| it.2)
    }
}

fn parse_series(line: &str) -> Option<(&str, &str, f64)> {
    let (series, value) = line.split_once(' ').filter(|(series, _)| series.len() <= MAX_NAME_BYTES)?;
    let (name, label) = series.split_once(':').unwrap_or((series, ""));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_safe = name.bytes().all(is_plain) && label.bytes().all(|byte| is_plain(byte) || byte == b'.');
    is_safe.then_some((name, label, value.parse().ok()?))
}

/// An operation that the controller's authorizer has denied. A client chose the principal and the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denial<'a> {
    /// The client's principal, such as `User:bob`.
    pub principal: &'a str,
    /// The client's address.
    pub host: &'a str,
    /// The request's API, such as `CreateTopics`.
    pub api: &'a str,
    /// The ACL operation, such as `Create`.
    pub operation: &'a str,
    /// The ACL resource type, such as `Topic`.
    pub resource_type: &'a str,
    /// The name of the resource to which access was denied.
    pub resource: &'a str,
}

impl<'a> Denial<'a> {
    /// Parses a denied operation from the six strings that the controller sends. Input is untrusted.
    pub(crate) fn parse(mut payload: &'a [u8]) -> Option<Self> {
        let mut next = || {
            let (length, rest) = payload.split_first_chunk()?;
            let (text, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            payload = rest;
            std::str::from_utf8(text).ok()
        };
        Some(Self {
            principal: next()?,
            host: next()?,
            api: next()?,
            operation: next()?,
            resource_type: next()?,
            resource: next()?,
        })
    }
}

pub(crate) fn fuzz(payload: &[u8]) {
    for (name, label, _) in Metrics::new(payload).series() {
        assert!(name.len() + label.len() <= MAX_NAME_BYTES && !name.contains(['{', '"', ' ', '\n']));
    }
    assert!(Denial::parse(payload).is_none_or(|it| it.resource.len() < payload.len()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::put_bytes;

    #[test]
    fn only_well_formed_series_are_metrics() {
        let text = format!("a 1.0E3\nb:0.50 2\nc{{x}} 3\nd four\n{} 5\n", "e".repeat(MAX_NAME_BYTES + 1));
        let metrics = Metrics::new(text.as_bytes());
        assert_eq!(Vec::from_iter(metrics.series()), [("a", "", 1000.0), ("b", "0.50", 2.0)]);
    }

    #[test]
    fn a_cut_denial_is_none_and_a_changed_report_no_panic() {
        let (mut denial, mut random) = (Vec::new(), weir_testkit::rng());
        for field in ["User:bob", "::1", "CreateTopics", "Create", "Topic", "a\nb"] {
            put_bytes(&mut denial, field);
        }
        assert_eq!(Denial::parse(&denial).map(|it| (it.principal, it.resource)), Some(("User:bob", "a\nb")));
        for _ in 0..2000 {
            assert_eq!(Denial::parse(&denial[..random.usize(..denial.len())]), None);
            for mut payload in [denial.clone(), b"a_b 1\nc:0.99 NaN\n".to_vec()] {
                let at = random.usize(..payload.len());
                payload[at] = random.u8(..);
                fuzz(&payload);
            }
        }
    }
}
