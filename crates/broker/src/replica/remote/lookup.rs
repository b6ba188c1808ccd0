//! Finds the record for a timestamp in a log that may begin in remote storage.

use std::time::Instant;

use weir_protocol::messages::ErrorCode;
use weir_protocol::records::TimestampedOffset;
use weir_tier::layout::{self, Part};
use weir_tier::metadata::Readable;
use weir_tier::store::{ErrorKind, StoreError};

use super::{RemoteLog, RemoteReads};
use crate::replica::Partition;
use crate::replica::jobs::JobError;
use crate::replica::lookup::TimestampLookups;

/// The result of a timestamp lookup: the record's offset and timestamp, and the leader epoch of its batch.
type Found = Option<(TimestampedOffset, i32)>;

/// Why a timestamp lookup in tiered storage has no result.
pub(crate) enum LookupError {
    Job(JobError),
    /// The remote store failed, which was logged. If there is no error code, the client should try again.
    Store(Option<ErrorCode>),
}

/// Looks up an offset by timestamp like [`TimestampLookups::find`], but also in remote segments. It waits for the remote
/// store until `deadline`.
pub(crate) async fn find_timestamp(
    lookups: &TimestampLookups,
    reads: Option<&RemoteReads>,
    partition: &Partition,
    timestamp: Option<i64>,
    connection: u64,
    deadline: Instant,
) -> Result<Found, LookupError> {
    let log = partition.log();
    loop {
        let local_start = log.local_start_offset();
        let mut found = None;
        if let Some((reads, remote)) = reads.zip(partition.remote_holding(partition.log_start_offset().get()))
        {
            let search = Search { reads, remote, lookups, partition, connection, local_start };
            // The future is boxed, to keep it out of the future of every request.
            let search = Box::pin(tokio::time::timeout_at(deadline.into(), search.run(timestamp)));
            found = search.await.map_err(|_| LookupError::Store(Some(ErrorCode::REQUEST_TIMED_OUT)))??;
        }
        if found.is_some() && timestamp.is_some() {
            return Ok(found);
        }
        let local = lookups.find(partition, timestamp, connection).await.map_err(LookupError::Job)?;
        // The result is valid only if local retention has not meanwhile made a segment remote-only, because neither the
        // remote nor the local search would have covered that segment.
        if log.local_start_offset() == local_start || partition.remote_holding(local_start).is_none() {
            return Ok(latest(found, local));
        }
    }
}

/// The result with the larger timestamp, or `first` if they are equal.
fn latest(first: Found, second: Found) -> Found {
    let timestamp = |found: Found| found.map(|(record, _)| record.timestamp);
    if timestamp(second) > timestamp(first) { second } else { first }
}

struct Search<'a> {
    reads: &'a RemoteReads,
    remote: &'a RemoteLog,
    lookups: &'a TimestampLookups,
    partition: &'a Partition,
    connection: u64,
    local_start: i64,
}

impl Search<'_> {
    async fn run(&self, timestamp: Option<i64>) -> Result<Found, LookupError> {
        if !self.remote.becomes_current(|| self.partition.leader_epoch()).await {
            return Err(LookupError::Store(None));
        }
        let (log, table) = (self.partition.log(), || self.remote.state.lock());
        let (mut from, chain) = (log.log_start_offset().get(), log.leader_epochs());
        let mut best = None;
        while from < self.local_start {
            let (next, wanted) = {
                let (state, chain) = (table(), chain.entries());
                let remote = |found: &Readable| found.segment.start_offset < self.local_start;
                let largest = || {
                    let all = state.table.readable_from(from, chain, |_| true).take_while(remote);
                    all.map(|found| found.segment.max_timestamp_ms).max().unwrap_or(0)
                };
                let wanted = timestamp.unwrap_or_else(largest);
                let next = state.table.readable_from(from, chain, |it| it.max_timestamp_ms >= wanted).next();
                (next.filter(remote), wanted)
            };
            let Some(segment) = next else { break };
            from = from.max(segment.segment.start_offset);
            if let Some(found) = self.in_segment(segment, from, wanted).await? {
                return Ok(latest(best, Some(found)));
            }
            if timestamp.is_none() {
                // DeleteRecords removed the record with the segment's largest timestamp. Find the largest remaining one by
                // searching repeatedly for a later timestamp than the last match.
                let mut least = 0;
                while let Some(found) = self.in_segment(segment, from, least).await? {
                    (best, from) = (latest(best, Some(found)), found.0.offset);
                    let Some(next) = found.0.timestamp.checked_add(1) else { break };
                    least = next;
                }
            }
            from = segment.end;
        }
        Ok(best)
    }

    /// Finds the first record of a remote segment whose offset is at least `from` and whose timestamp is at least
    /// `timestamp`.
    async fn in_segment(&self, found: Readable, from: i64, timestamp: i64) -> Result<Found, LookupError> {
        let (reads, log) = (self.reads, self.partition.log());
        let began = Instant::now();
        let failed = |error: StoreError| {
            let is_deleted = found.end <= log.log_start_offset().get();
            LookupError::Store(if is_deleted {
                None
            } else {
                reads.failed(self.remote, log, &error.into(), began)
            })
        };
        let (segment, reader) = (reads.segments.open(&self.remote.id, found), reads.new_reader());
        let mut next = segment.locate_time(timestamp, from).await.map_err(failed)?;
        while let Some(batch) = next {
            let header = batch.header;
            if header.magic < 2 {
                return Ok(Some((
                    TimestampedOffset { offset: header.last_offset(), timestamp: header.max_timestamp },
                    -1,
                )));
            }
            let ranges = segment.read(reader, &batch, 0, false).await.map_err(failed)?.ranges;
            match self
                .lookups
                .find_in_batch(self.partition, &header, &ranges, timestamp, from, self.connection)
                .await
            {
                Ok(Some(record)) => {
                    reads.failures.succeeded(|| layout::segment_prefix(&self.remote.id, &found.segment));
                    return Ok(Some((record, header.partition_leader_epoch)));
                }
                Ok(None) => drop(ranges),
                Err(JobError::Batch(error)) => {
                    let key = layout::key(&self.remote.id, &found.segment, Part::Log);
                    return Err(failed(reads.segments.cache().store().error(
                        ErrorKind::Corrupt,
                        &key,
                        error,
                    )));
                }
                Err(error) => return Err(LookupError::Job(error)),
            }
            let after = segment.batch_at(batch.position + batch.size_bytes).await.map_err(failed)?;
            next = segment
                .first_from(after, |header| header.max_timestamp >= timestamp)
                .await
                .map_err(failed)?;
        }
        Ok(None)
    }
}
