//! Metrics as people retype them: `name = 1,234 bytes`, `name: 2 GiB`, or the bare attributes of a buffer pool.

use super::details::Gauge;
use super::metrics::{as_bytes, classify, squash};
use super::normalize::quantity;
use super::prometheus;
use crate::pattern::{groups, pattern};

/// Converts a pasted line to a Prometheus sample. `pool` is the JVM buffer pool that the text named last.
pub(super) fn as_sample(text: &str, pool: Option<&str>) -> Option<String> {
    let [name, labels, value] =
        groups(pattern!(r"^([A-Za-z][\w.]*)(\{[^}]*\})?(?:\s*[=:≈]\s*|\s+)(\d.*)$"), text)?;
    let value = match groups(pattern!(r"^(\d\.\d+[eE]\+?\d+|\d+\.0)\b"), value) {
        Some([float]) => as_bytes(float.parse().ok()?)?,
        None => {
            quantity(value).filter(|(_, rest)| !pattern!(r"^\s*(?:%|[kKmMgGtT][bB]?\b)").is_match(rest))?.0
        }
    };
    if matches!(name, "MemoryUsed" | "TotalCapacity" | "Count") {
        return Some(format!("java_nio_{}_{name} {value}", pool?));
    }
    let is_metric = !labels.is_empty() || classify(&squash(name), |_| None).is_some();
    // Digit groups are ambiguous: `name 1 234 567` has thousands separators, whereas `name 5 1772511129000` is a value and a
    // timestamp.
    let is_exported = name.contains('_')
        && prometheus::sample(text).is_some()
        && !pattern!(r" \d{1,3}(?: \d{3})+$").is_match(text);
    (is_metric && !is_exported).then(|| format!("{name}{labels} {value}"))
}

/// A line of Prometheus or JMX text that gives one of the [`Gauge`]s.
pub(super) fn gauge(text: &str) -> Option<(Gauge, u64)> {
    let names = pattern!(
        r#"(?i)(purgatory_?size|NumDelayedOperations)|(assigned.partitions)|(ActiveBrokerCount)|(Producer_?Id_?Count)|(UnderReplicatedPartitions)|NonHeapMemoryUsage.?used|^jvm_memory_(?:bytes_used|used_bytes)\{[^}]*"nonheap""#
    );
    let gauge = match groups(names, text)? {
        // A sample with an `id` label is one memory pool, not the non-heap total.
        ["", "", "", "", ""] if text.contains("id=\"") => return None,
        ["", "", "", "", ""] => Gauge::NonHeapUsed,
        ["", "", "", "", _] => Gauge::UnderReplicated,
        ["", "", "", ..] => Gauge::ProducerIds,
        ["", "", ..] => Gauge::Brokers,
        ["", ..] => Gauge::AssignedPartitions,
        _ => Gauge::PurgatorySize,
    };
    let value = prometheus::sample(text)
        .map(|sample| sample.value)
        .or_else(|| text.rsplit(['=', ',', '\t']).next()?.trim().parse().ok())?;
    Some((gauge, as_bytes(value)?))
}
