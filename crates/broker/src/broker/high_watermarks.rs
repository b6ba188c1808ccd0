//! Finds the high watermarks from which a group's lag follows. Only a partition's leader knows the current one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use weir_protocol::messages::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use weir_storage::TopicPartition;

use super::Broker;

/// The memory for one partition in [`HighWatermarks`], and in the request for it.
pub(crate) const HIGH_WATERMARK_BYTES: usize = 192;
/// Selects a dedicated connection for these requests. No partition of the share state topic uses it, so stalled writes do not
/// delay them.
const LAG_LANE: u64 = u64::MAX;
const LATEST_TIMESTAMP: i64 = -1;

/// The high watermark of each partition, if it is known.
pub(crate) type HighWatermarks = BTreeMap<TopicPartition, Option<i64>>;

impl Broker {
    /// Fills in `ends`. That of a partition whose leader does not respond within `timeout` stays unknown.
    pub(crate) async fn find_high_watermarks(&self, ends: &mut HighWatermarks, timeout: Duration) {
        let (image, mut elsewhere) = (self.image(), BTreeMap::<i32, Vec<ListOffsetsTopic>>::new());
        for (name, end) in &mut *ends {
            let (topic, partition_index) = (name.topic(), name.partition());
            if let Ok(partition) = self.replicas.topics.led_partition(topic, partition_index, -1) {
                *end = Some(partition.high_watermark().get());
            } else if let Some(state) =
                image.topics().by_name(topic).and_then(|it| it.partition(partition_index))
            {
                let wanted = ListOffsetsPartition {
                    partition_index,
                    timestamp: LATEST_TIMESTAMP,
                    ..Default::default()
                };
                let topics = elsewhere.entry(state.leader).or_default();
                match topics.last_mut().filter(|it| it.name == topic) {
                    Some(last) => last.partitions.push(wanted),
                    None => topics.push(ListOffsetsTopic {
                        name: topic.to_owned(),
                        partitions: vec![wanted],
                        ..Default::default()
                    }),
                }
            }
        }
        drop(image);
        let Some(peers) = self.coordinators.share_states.peers() else { return };
        let calls = elsewhere.into_iter().map(|(node_id, topics)| async move {
            let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
            peers.turn(node_id, LAG_LANE, timeout).await?.call(&request, timeout).await
        });
        for response in join_all(calls).await.into_iter().flatten() {
            for topic in &response.topics {
                for found in topic.partitions.iter().filter(|it| it.error_code.is_ok()) {
                    let name = TopicPartition::new(topic.name.as_str(), found.partition_index);
                    ends.entry(name).and_modify(|end| *end = Some(found.offset));
                }
            }
        }
    }
}
