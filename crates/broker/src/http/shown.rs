//! Selects the topics and partitions that have series of their own, up to `max.metric.partitions`.

use std::sync::Arc;

use weir_metadata::image::MetadataImage;

use super::text::{Disconnected, InlineString, Kind, Page};
use crate::broker::Broker;
use crate::replica::{Partition, Topic};

/// The topics that get their own series on the metrics page.
pub(super) struct Shown {
    pub(super) image: Arc<MetadataImage>,
    pub(super) most: usize,
}

impl Shown {
    pub(super) fn of(broker: &Broker, page: &Page) -> Self {
        Shown { image: broker.image(), most: page.max_named }
    }

    /// The topic that comes after the topic `after` on the metrics page, where internal topics are listed last.
    pub(super) fn next(&self, broker: &Broker, after: Option<&Topic>) -> Option<Arc<Topic>> {
        let from = after.map_or("", |topic| &topic.name);
        let mut internal = after.is_some_and(|topic| topic.internal);
        let mut from = Some(from);
        loop {
            let start = from.unwrap_or("");
            let found = self
                .image
                .topics()
                .iter_from(start)
                .filter(|topic| from.is_none_or(|from| from.is_empty() || topic.name() > from))
                .find_map(|topic| {
                    broker.replicas.topics.by_name(topic.name()).filter(|it| it.internal == internal)
                });
            if found.is_some() || internal {
                return found;
            }
            (internal, from) = (true, None);
        }
    }
}

/// A function that reads one metric value from a partition.
pub(super) type OfPartition = fn(&Partition) -> u64;

/// Writes a gauge for each of the first `max.metric.partitions` partitions on this broker.
pub(super) async fn by_partition(
    page: &mut Page,
    broker: &Broker,
    (name, help, figure): (&str, &str, OfPartition),
) -> Result<(), Disconnected> {
    page.family(name, help, Kind::Gauge).await?;
    let shown = Shown::of(broker, page);
    let (mut left, mut topic) = (shown.most, None);
    while left > 0 {
        topic = shown.next(broker, topic.as_deref());
        let Some(topic) = &topic else { break };
        for index in 0..topic.partition_count() as i32 {
            let Some(partition) = topic.partition(index).filter(|_| left > 0) else { continue };
            left -= 1;
            let index = InlineString::of(index);
            page.value(&[("partition", index.as_str()), ("topic", &topic.name)], figure(&partition)).await?;
        }
    }
    Ok(())
}
