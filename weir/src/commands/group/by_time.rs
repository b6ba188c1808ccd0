//! Finds the offsets for a reset by time. The broker's search is fast, but [can skip newer records](old_records). Where it may
//! have done so, the records are read.
//!
//! - If the broker finds no record, the command reads from the log's start, and the group moves to the end only if all records are
//!   older.
//! - In a tiered topic whose first records have been deleted, it reads from the log's start to the broker's offset. Without
//!   DescribeConfigs, every topic counts as tiered.
//!
//! After [`MAX_CONFIRMATION_BYTES`] for all partitions, an offset that the broker has found is used. A partition that is not tiered
//! and whose largest timestamp is older is read on from the record with that timestamp. Any other is read on without a limit.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{AclOperation, Admin, OffsetSpec, TopicPartition};

use crate::commands::admin::{AdminArgs, Outcome, commas, counted};
use crate::commands::connection::warn;
use crate::commands::offsets::{Log, lookup};
use crate::commands::old_records::{self, Stop, Stops};
use crate::commands::partitions::{topic_config, topics_of};

/// The most bytes that are read from the starts of the logs without a notice. A tiered topic can have terabytes.
const MAX_CONFIRMATION_BYTES: u64 = 256 << 20;

type Logs = BTreeMap<TopicPartition, Log>;
type Offsets = BTreeMap<TopicPartition, i64>;

/// The search for one time, on behalf of all groups of a command.
pub(in crate::commands) struct Search<'a> {
    arguments: &'a AdminArgs,
    ms: i64,
    /// Whether the offsets are only exported, which needs no Read permission.
    is_export: bool,
    known: Offsets,
}

impl<'a> Search<'a> {
    pub(in crate::commands) fn new(arguments: &'a AdminArgs, ms: i64, is_export: bool) -> Self {
        Self { arguments, ms, is_export, known: Offsets::new() }
    }

    /// The offset of each partition's first record from the time on, or else the end of its log. The logs are looked up before
    /// the search, so that a record which is appended meanwhile is not skipped. Each partition is searched only once.
    pub(in crate::commands) async fn offsets(&mut self, admin: &Admin, logs: &Logs) -> Outcome<&Offsets> {
        let mut logs = logs.clone();
        logs.retain(|partition, _| !self.known.contains_key(partition));
        if !logs.is_empty() {
            let found = self.find(admin, &logs).await?;
            self.known.extend(found);
        }
        Ok(&self.known)
    }

    async fn find(&self, admin: &Admin, logs: &Logs) -> Outcome<Offsets> {
        let mut offsets = lookup(admin, logs.keys(), OffsetSpec::Timestamp(self.ms)).await?;
        offsets.iter_mut().for_each(|(it, offset)| *offset = (*offset).clamp(logs[it].start, logs[it].end));
        let tiered = tiered(admin, logs).await?;
        let doubtful = logs.iter().filter(|(it, _)| !offsets.contains_key(it) || tiered.contains(it));
        let mut ranges = BTreeMap::from_iter(
            doubtful.map(|(it, log)| (it.clone(), log.start..offsets.get(it).copied().unwrap_or(log.end))),
        );
        for topic in topics_of(logs.keys().filter(|_| self.is_export)) {
            if !admin.denied_on_topic(topic, &[AclOperation::Read]).await?.is_empty() {
                for (partition, range) in
                    ranges.extract_if(.., |it, range| &*it.topic == topic && !range.is_empty())
                {
                    warn(&format!(
                        "the offset of {partition} rests on the broker's search, which can skip records; checking it needs Read \
                         on the topic"
                    ));
                    offsets.insert(partition, range.end);
                }
            }
        }
        let mut stops = old_records::read(self.arguments, ranges, self.ms, MAX_CONFIRMATION_BYTES).await?;
        let unfinished = stops.iter().filter_map(|(partition, stop)| match stop {
            Ok(Stop::Unfinished(position)) if !offsets.contains_key(partition) => {
                Some((partition.clone(), *position))
            }
            _ => None,
        });
        let rest = self.read_to_end(admin, unfinished.collect(), logs, &tiered).await?;
        stops.extend(rest);

        for (partition, stop) in stops {
            match stop.map_err(|cause| format!("the timestamps of {partition} cannot be checked: {cause}"))? {
                Stop::Found(offset) => drop(offsets.insert(partition, offset)),
                Stop::Undated(offset) => {
                    warn(&format!(
                        "the record at offset {offset} of {partition} has no timestamp, so reading starts there"
                    ));
                    offsets.insert(partition, offset);
                }
                Stop::Unfinished(_) => warn(&format!(
                    "the offset of {partition} rests on the broker's search, which can skip records of a tiered topic whose \
                     timestamps are out of order"
                )),
            }
        }
        Ok(offsets)
    }

    /// Reads on from `positions`, because a group moves to the end only if no record is newer. If the largest timestamp is older,
    /// reading can continue at its record. Kafka takes that timestamp only from local segments.
    async fn read_to_end(
        &self,
        admin: &Admin,
        mut positions: Offsets,
        logs: &Logs,
        tiered: &BTreeSet<TopicPartition>,
    ) -> Outcome<Stops> {
        if positions.is_empty() {
            return Ok(Stops::new());
        }
        let local = Vec::from_iter(positions.keys().filter(|it| !tiered.contains(it)).cloned());
        let mut newest = admin.list_newest(&local).await.unwrap_or_default();
        newest.retain(|partition, it| {
            it.timestamp_ms.is_some_and(|ms| ms < self.ms)
                && (positions[partition]..logs[partition].end).contains(&it.offset)
        });
        if !newest.is_empty() {
            warn(&format!(
                "the records of {} are older, but not all were checked for a missing timestamp",
                commas(newest.keys())
            ));
        }
        let whole = Vec::from_iter(positions.iter().filter(|(it, _)| !newest.contains_key(it)));
        if !whole.is_empty() {
            let count =
                whole.iter().map(|(it, from)| logs[*it].end.abs_diff(**from)).fold(0, u64::saturating_add);
            warn(&format!(
                "reading up to {} of {}, because the broker cannot prove that none is newer; --to-latest reads nothing",
                counted(count, "more record"),
                commas(whole.iter().map(|(partition, _)| partition))
            ));
        }
        positions.extend(newest.into_iter().map(|(partition, it)| (partition, it.offset)));
        let ranges =
            positions.iter().map(|(partition, from)| (partition.clone(), *from..logs[partition].end));
        old_records::read(self.arguments, ranges.collect(), self.ms, u64::MAX).await
    }
}

/// The partitions in which the broker's search may pass over remote segments, as it does only after a deletion.
async fn tiered(admin: &Admin, logs: &Logs) -> Outcome<BTreeSet<TopicPartition>> {
    let shortened = logs.iter().filter(|(_, log)| log.start > 0).map(|(partition, _)| partition);
    let mut topics = BTreeSet::new();
    for topic in topics_of(shortened.clone()) {
        if topic_config(admin, topic, "remote.storage.enable").await?.is_none_or(|value| value == "true") {
            topics.insert(topic);
        }
    }
    Ok(shortened.filter(|it| topics.contains(&*it.topic)).cloned().collect())
}
