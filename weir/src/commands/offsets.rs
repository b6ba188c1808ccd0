//! Times as arguments, and the offsets of partitions at such a time or at either end of their logs.

use std::collections::BTreeMap;

use jiff::tz::Offset;
use jiff::{Span, Timestamp, civil};
use weir_client::{Admin, IsolationLevel, OffsetSpec, TopicPartition};

use super::admin::Outcome;

/// The offsets of a partition's records.
#[derive(Debug, Clone, Copy)]
pub(super) struct Log {
    pub(super) start: i64,
    /// The high watermark.
    pub(super) end: i64,
    /// The epoch of the leader that has reported the end.
    pub(super) leader_epoch: Option<i32>,
}

/// Parses a date and time, and returns it in milliseconds since the epoch.
pub(super) fn datetime_ms(text: &str) -> Result<i64, String> {
    // A timestamp with a time zone name in brackets needs a UTC offset too, because the name would be parsed and then
    // ignored.
    let in_utc = || text.parse::<civil::DateTime>().ok().filter(|_| !text.contains('['));
    let time = text.parse().ok().or_else(|| Offset::UTC.to_timestamp(in_utc()?).ok());
    (time.map(Timestamp::as_millisecond).filter(|ms| *ms >= 0)).ok_or_else(|| {
        "expected a time from 1970 on, such as 2025-01-31T08:00:00.000 or 2025-01-31T08:00+01:00".to_owned()
    })
}

/// Parses a duration, and returns the time that long ago, in milliseconds since the epoch.
pub(super) fn ago_ms(text: &str) -> Result<i64, String> {
    // Months are refused: `P1M` is usually a misspelling of `PT1M`.
    let span = text.parse::<Span>().ok().filter(|span| !span.is_negative());
    let duration = span.and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok());
    let ms = duration.and_then(|duration| i64::try_from(duration.as_millis()).ok());
    (ms.map(|ms| Timestamp::now().as_millisecond().saturating_sub(ms).max(0)))
        .ok_or_else(|| "expected days, hours, minutes and seconds, such as PT1H30M, P2D or 90m".to_owned())
}

/// Parses milliseconds since the epoch, a date and time, or a duration before now.
pub(crate) fn time_ms(text: &str) -> Result<i64, &'static str> {
    let ms = text.parse().ok().filter(|ms| *ms >= 0);
    ms.or_else(|| datetime_ms(text).ok()).or_else(|| ago_ms(text).ok()).ok_or(
        "expected milliseconds since 1970, a time such as 2025-01-31T08:00, or a duration before now such as 90m",
    )
}

/// The log of each partition. It fails unless every leader reports both ends.
pub(super) async fn logs(
    admin: &Admin,
    partitions: &[TopicPartition],
) -> Outcome<BTreeMap<TopicPartition, Log>> {
    let starts = lookup(admin, partitions, OffsetSpec::Earliest).await?;
    let wanted: Vec<_> = partitions.iter().map(|partition| (partition.clone(), OffsetSpec::Latest)).collect();
    let ends = admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
    let log = |partition: &TopicPartition| match (starts.get(partition), ends.get(partition)) {
        (Some(&start), Some(end)) if start <= end.offset => {
            Ok((partition.clone(), Log { start, end: end.offset, leader_epoch: end.leader_epoch }))
        }
        _ => Err(format!("the leader of {partition} reported no valid offsets").into()),
    };
    partitions.iter().map(log).collect()
}

/// The offset of each partition. A partition with no record at or after a timestamp is left out.
pub(super) async fn lookup(
    admin: &Admin,
    partitions: impl IntoIterator<Item = &TopicPartition>,
    spec: OffsetSpec,
) -> weir_client::Result<BTreeMap<TopicPartition, i64>> {
    let wanted: Vec<_> = partitions.into_iter().map(|partition| (partition.clone(), spec)).collect();
    let found = admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
    Ok(found.into_iter().map(|(partition, listed)| (partition, listed.offset)).collect())
}
