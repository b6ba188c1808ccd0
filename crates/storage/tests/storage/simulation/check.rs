//! Compares a log that was just opened with the model.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::path::Path;

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES, crc_of};
use weir_storage::checkpoint::{
    self, CLEANER_OFFSET_CHECKPOINT, LOG_START_OFFSET_CHECKPOINT, RECOVERY_POINT_CHECKPOINT,
    REPLICATION_OFFSET_CHECKPOINT,
};
use weir_storage::disk::Disk;
use weir_storage::transaction_index::AbortedTxn;
use weir_storage::{Isolation, Log, partition_metadata, producer_snapshot};

use super::model::{Content, Entry, History, Model};
use super::step::Producer;
use crate::common::{NOW, bytes_of};

/// Returns a violation from the enclosing function unless the condition holds.
macro_rules! require {
    ($condition:expr, $($violation:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($violation)+));
        }
    };
}
pub(super) use require;

/// The batches and aborted transactions of one fetch.
type Fetched = (Vec<BatchHeader>, Vec<AbortedTxn>);

/// Fetches the log from its start to `end`, a few batches at a time.
fn fetch(log: &Log, end: i64, isolation: Isolation) -> Result<Vec<Fetched>, String> {
    let (mut fetches, mut offset) = (Vec::new(), log.local_start_offset());
    while offset < end {
        let read = match isolation {
            Isolation::LogEnd => log.read_for_follower(offset, 500, true),
            _ => log.read(offset, 500, true, isolation),
        };
        let read = read.map_err(|error| format!("a read fails: {error}"))?;
        let bytes = read.range.as_ref().map(bytes_of).unwrap_or_default();
        let (mut rest, mut headers) = (&bytes[..], Vec::new());
        while let Some(Ok(header)) = BatchHeader::parse_prefix(rest)
            && let Some(body) = rest.get(HEADER_SIZE_BYTES..header.size_bytes())
        {
            require!(
                header.crc == crc_of(&header, &[IoSlice::new(body)]),
                "a corrupt batch is served at {offset}"
            );
            (rest, offset) = (&rest[header.size_bytes()..], header.next_offset());
            headers.push(header);
        }
        if headers.is_empty() {
            break;
        }
        headers.retain(|header| header.record_count > 0);
        fetches.push((headers, read.aborted));
    }
    Ok(fetches)
}

/// All batches with records that a follower gets.
pub(super) fn stored(log: &Log) -> Result<Vec<BatchHeader>, String> {
    Ok(fetch(log, log.log_end_offset().get(), Isolation::LogEnd)?.into_iter().flat_map(|it| it.0).collect())
}

fn is_same(entry: &Entry, header: &BatchHeader) -> bool {
    (entry.offset, entry.timestamp) == (header.base_offset, header.max_timestamp)
}

/// The history up to the log end that has all stored batches.
pub(super) fn history_of(log: &Log, stored: &[BatchHeader], model: &Model) -> Result<History, String> {
    let end = log.log_end_offset().get();
    let matching = [&model.history]
        .into_iter()
        .chain(model.truncated.iter().rev())
        .filter(|history| stored.iter().all(|header| history.0.iter().any(|entry| is_same(entry, header))));
    let reaches_end = |history: &&History| history.0.last().is_none_or(|last| last.next_offset() >= end);
    let found = matching.clone().find(reaches_end).or(matching.clone().next());
    found
        .map(|history| history.before(end))
        .ok_or_else(|| "the log mixes batches of different histories".to_owned())
}

/// The first offset from the log start on that the log lacks, although compaction may not have removed it.
pub(super) fn first_missing(
    log: &Log,
    stored: &[BatchHeader],
    history: &History,
    model: &Model,
) -> Option<i64> {
    let (start, end) = (log.local_start_offset(), log.log_end_offset().get());
    let is_missing = |entry: &&Entry| {
        entry.offset >= start
            && !stored.iter().any(|header| is_same(entry, header))
            && !(entry.offset < model.cleaned_end && history.is_obsolete(entry))
    };
    let known_end = history.0.last().map_or(start, Entry::next_offset);
    history.0.iter().find(is_missing).map(|entry| entry.offset).or((known_end < end).then_some(known_end))
}

/// No index, snapshot or checkpoint refers to an offset beyond the log end.
pub(super) fn files_end_with_log(log: &Log) -> Result<(), String> {
    let end = log.log_end_offset().get();
    let aborted = log.aborted_transactions(0, i64::MAX).map_err(|error| error.to_string())?;
    require!(
        aborted.iter().all(|it| it.last_offset < end),
        "an abort is beyond the log end {end}: {aborted:?}"
    );
    for name in [RECOVERY_POINT_CHECKPOINT, REPLICATION_OFFSET_CHECKPOINT, CLEANER_OFFSET_CHECKPOINT] {
        let offset = log.log_dir().read_checkpoint(name).get(log.topic_partition()).copied();
        require!(offset <= Some(end), "{name} has {offset:?}, beyond the log end {end}");
    }
    for (name, _) in log.log_dir().disk().list(log.dir()).unwrap() {
        let offset = name.strip_suffix(".snapshot").map(|digits| digits.parse::<i64>().unwrap());
        require!(offset <= Some(end), "the snapshot {name} is beyond the log end {end}");
    }
    Ok(())
}

/// For each sealed segment, its range of offsets and the last timestamp in its time index.
pub(super) fn sealed_time_indexes(log: &Log) -> Vec<(std::ops::Range<i64>, Option<i64>)> {
    let last_timestamp = |base_offset: i64| {
        let bytes = std::fs::read(log.dir().join(format!("{base_offset:020}.timeindex"))).ok()?;
        Some(i64::from_be_bytes(*bytes.as_chunks::<12>().0.last()?.first_chunk()?))
    };
    log.segments().windows(2).map(|pair| (pair[0].0..pair[1].0, last_timestamp(pair[0].0))).collect()
}

/// A `read_committed` consumer gets exactly the committed batches before the first open transaction.
pub(super) fn read_committed(log: &Log, stored: &[BatchHeader], history: &History) -> Result<(), String> {
    let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
    let stable_end = history.unstable().next().map_or(end, |first| first.offset.max(start));
    let found = log.last_stable_offset().get();
    require!(found == stable_end, "the last stable offset is {found} instead of {stable_end}");
    let is_abort = |header: &BatchHeader| {
        history.0.iter().any(|it| is_same(it, header) && it.content == Content::Marker { commits: false })
    };
    let mut delivered = Vec::new();
    for (headers, mut aborted) in fetch(log, stable_end, Isolation::Committed)? {
        let mut aborting = BTreeSet::new();
        for header in headers {
            let begun = aborted.extract_if(.., |it| it.first_offset <= header.last_offset());
            aborting.extend(begun.map(|it| it.producer_id));
            if is_abort(&header) {
                aborting.remove(&header.producer_id);
            } else if !header.is_control() && !aborting.contains(&header.producer_id) {
                delivered.push(header.base_offset);
            }
        }
    }
    let committed: Vec<_> = (history.0.iter())
        .filter(|it| it.offset < stable_end && it.key().is_some() && history.is_committed(it) == Some(true))
        .filter(|it| stored.iter().any(|header| is_same(it, header)))
        .map(|it| it.offset)
        .collect();
    require!(delivered == committed, "read_committed delivers {delivered:?} instead of {committed:?}");
    Ok(())
}

/// Each producer's last batch is recognized when it is sent again.
pub(super) fn deduplication(log: &Log, history: &History) -> Result<(), String> {
    for last in Producer::WITH_ID.into_iter().filter_map(|producer| history.last_records_of(producer)) {
        let retried = last.batch().append_at(log, NOW, last.leader_epoch);
        let is_recognized = retried.as_ref().is_ok_and(|it| it.duplicate && it.first_offset == last.offset);
        require!(is_recognized, "a retry is not recognized: the batch at {} gets {retried:?}", last.offset);
    }
    Ok(())
}

/// The files of a log directory without which Kafka does not start are readable before recovery. The log's own topic id must be
/// readable if it `has_synced_records`, or a cluster member would take them for those of a deleted topic.
pub(super) fn vital_files(log_dir: &Path, has_synced_records: bool) -> Result<(), String> {
    for name in [RECOVERY_POINT_CHECKPOINT, REPLICATION_OFFSET_CHECKPOINT, LOG_START_OFFSET_CHECKPOINT] {
        checkpoint::read_offsets(&Disk::new(), &log_dir.join(name))
            .map_err(|_| format!("{name} is corrupt"))?;
    }
    for (name, _) in Disk::new().list(log_dir).unwrap() {
        if name.ends_with("-future") || (name == "t-0" && has_synced_records) {
            let path = log_dir.join(name).join(partition_metadata::PARTITION_METADATA);
            let bytes = std::fs::read(&path).unwrap_or_default();
            require!(partition_metadata::parse(&bytes, &path).is_ok(), "a topic id is lost");
        }
    }
    Ok(())
}

/// Each sealed segment has only whole batches, and its offset index points at them in order. Kafka verifies neither.
pub(super) fn sealed_segments(log: &Log) -> Result<(), String> {
    for (base, _) in log.segments().into_iter().rev().skip(1) {
        let [index, records] = ["index", "log"]
            .map(|it| std::fs::read(log.dir().join(format!("{base:020}.{it}"))).unwrap_or_default());
        let mut end = 0;
        while let Some(Ok(header)) = records.get(end..).and_then(BatchHeader::parse_prefix) {
            end += header.size_bytes();
        }
        require!(end == records.len(), "the sealed segment {base} ends in a torn batch");
        let mut previous = 0;
        for entry in index.as_chunks().0.iter().map(|bytes| u64::from_be_bytes(*bytes)) {
            let header =
                records.get(entry as u32 as usize..).and_then(BatchHeader::parse_prefix).and_then(Result::ok);
            let is_right =
                entry > previous && header.is_some_and(|it| it.last_offset() == base + (entry >> 32) as i64);
            require!(is_right, "the offset index of the sealed segment {base} has the wrong entry {entry:x}");
            previous = entry;
        }
    }
    Ok(())
}

/// Every producer snapshot in a partition's directory is whole, apart from a lost one that had no producer.
pub(super) fn snapshots(dir: &Path) -> Result<(), String> {
    for (name, _) in Disk::new().list(dir).unwrap().iter().filter(|it| it.0.ends_with(".snapshot")) {
        let bytes = std::fs::read(dir.join(name)).unwrap();
        require!(
            bytes.len() <= 10 || producer_snapshot::parse(&bytes, dir).is_ok(),
            "the snapshot {name} is torn"
        );
    }
    Ok(())
}
