//! Finds the offsets for a reset by time. The broker's search is fast, but [can skip newer records](old_records). Where it may
//! have done so, the records are read.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{Admin, OffsetSpec, TopicPartition};

use crate::commands::admin::{AdminArgs, Outcome};
use crate::commands::connection::warn;
use crate::commands::offsets::{Log, lookup};
use crate::commands::old_records::{self, Stop};
use crate::commands::partitions::{topic_config, topics_of};

/// The most bytes that are read to confirm offsets that the brokers have found. A tiered topic can have terabytes before them.
const MAX_CONFIRMATION_BYTES: u64 = 256 << 20;

/// The offset of each partition's first record from `ms` on, or else the end of its log. The logs are looked up before the
/// search, so that a record which is appended meanwhile is not skipped.
pub(super) async fn offsets(
    admin: &Admin,
    arguments: &AdminArgs,
    logs: &BTreeMap<TopicPartition, Log>,
    ms: i64,
) -> Outcome<BTreeMap<TopicPartition, i64>> {
    let mut offsets = lookup(admin, logs.keys(), OffsetSpec::Timestamp(ms)).await?;
    offsets.iter_mut().for_each(|(it, offset)| *offset = (*offset).clamp(logs[it].start, logs[it].end));
    // The search passes over remote segments only after a deletion.
    let mut tiered = BTreeSet::new();
    for topic in topics_of(logs.iter().filter(|(_, log)| log.start > 0).map(|(partition, _)| partition)) {
        if topic_config(admin, topic, "remote.storage.enable").await?.is_none_or(|value| value == "true") {
            tiered.insert(topic);
        }
    }
    let is_tiered =
        |partition: &TopicPartition| logs[partition].start > 0 && tiered.contains(&*partition.topic);
    let doubtful = offsets.iter().filter(|(partition, _)| is_tiered(partition));
    let doubtful = doubtful.map(|(partition, offset)| (partition.clone(), logs[partition].start..*offset));
    let mut stops = old_records::read(arguments, doubtful.collect(), ms, MAX_CONFIRMATION_BYTES).await?;

    // Without an offset, the group moves to the end only if all records are known to be older. If the largest timestamp is,
    // reading can begin at its record. Kafka takes that timestamp only from local segments.
    let unfound = Vec::from_iter(logs.keys().filter(|partition| !offsets.contains_key(partition)).cloned());
    let newest = admin.list_newest(&unfound).await.unwrap_or_default();
    let rest = unfound.into_iter().map(|partition| {
        let Log { start, end, .. } = logs[&partition];
        let older =
            newest.get(&partition).filter(|it| it.timestamp_ms.is_some_and(|newest_ms| newest_ms < ms));
        let from = older.filter(|it| !is_tiered(&partition) && (start..end).contains(&it.offset));
        (partition, from.map_or(start, |it| it.offset)..end)
    });
    stops.extend(old_records::read(arguments, rest.collect(), ms, u64::MAX).await?);

    for (partition, stop) in stops {
        match stop.map_err(|cause| format!("the timestamps of {partition} cannot be checked: {cause}"))? {
            Stop::Found(offset) => drop(offsets.insert(partition, offset)),
            Stop::Undated(offset) => {
                warn(&format!(
                    "the record at offset {offset} of {partition} has no timestamp, so the group starts there"
                ));
                offsets.insert(partition, offset);
            }
            Stop::Unfinished => warn(&format!(
                "the offset of {partition} rests on the broker's search, which can skip records of a tiered topic whose \
                 timestamps are out of order"
            )),
        }
    }
    Ok(offsets)
}
