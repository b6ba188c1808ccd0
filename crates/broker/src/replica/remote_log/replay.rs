//! Tracks how far a cluster member has replayed the metadata of one remote log, and what its table of remote segments may
//! therefore be used for.

use std::time::{Duration, Instant};

use weir_protocol::records::BatchHeader;
use weir_tier::metadata::record::{Change, Record};
use weir_tier::metadata::{SegmentState, SegmentTable};

use super::error::TaskError;

/// A missing remote segment makes the broker read the remote log metadata again at most this often.
const RECHECK_EVERY: Duration = Duration::from_secs(10);

/// How far one partition's table of remote segments has replayed the remote log metadata topic.
#[derive(Debug, Default)]
pub(in crate::replica) struct Replay {
    /// All records below this offset of the remote log metadata partition have been applied to the table of remote segments.
    pub(in crate::replica) position: i64,
    /// The leader epoch in which the table of remote segments last caught up with `__remote_log_metadata`, and the local log
    /// was reconciled with that table.
    settled_epoch: Option<i32>,
    /// A version number that changes whenever the table of remote segments stops being up to date.
    pub(in crate::replica) version: u32,
    pub(in crate::replica) failing_since: Option<Instant>,
    /// When a missing remote segment last made the table count as out of date.
    pub(in crate::replica) rechecked: Option<Instant>,
    /// Whether the metadata has mentioned any segment of this log, even a deleted one.
    pub(in crate::replica) has_records: bool,
    /// The fallback metadata partition, which is read because the expected one had no record for this log.
    pub(in crate::replica) second_home: Option<i32>,
    /// Whether this broker led the partition in the last metadata image that contained the partition.
    pub(in crate::replica) was_leader: bool,
    /// Set once the topic is deleted: the time since which no other broker has made progress deleting its remote objects,
    /// and how long to wait before taking over.
    deleted: Option<(Instant, Duration)>,
}

impl Replay {
    pub(in crate::replica) fn is_current(&self, leader_epoch: i32) -> bool {
        self.settled_epoch == Some(leader_epoch)
    }

    /// Whether the table of remote segments is caught up. False during a replay from the start, when it shows segments that
    /// were deleted since.
    pub(in crate::replica) fn is_settled(&self) -> bool {
        self.settled_epoch.is_some()
    }

    /// Marks the table of remote segments as caught up in `leader_epoch`. Has no effect if the table has gone out of date
    /// since it had `version`.
    pub(in crate::replica) fn settle(&mut self, leader_epoch: i32, version: u32) {
        if version == self.version {
            self.settled_epoch = Some(leader_epoch);
        }
    }

    /// Marks the table as out of date because a remote segment is missing, unless that was done recently. Returns whether it
    /// did. A former leader records a deletion before it deletes the objects, so the next catch-up finds that record.
    pub(in crate::replica) fn recheck(&mut self, now: Instant) -> bool {
        let is_due = self.rechecked.is_none_or(|at| now.saturating_duration_since(at) >= RECHECK_EVERY);
        if is_due {
            self.rechecked = Some(now);
            self.unsettle();
        }
        is_due
    }

    fn unsettle(&mut self) {
        (self.settled_epoch, self.version) = (None, self.version.wrapping_add(1));
    }

    /// Restarts the replay of the remote log metadata from offset 0. Known remote segments are kept even if the records no
    /// longer mention them.
    pub(in crate::replica) fn restart(&mut self) {
        self.position = 0;
        self.unsettle();
    }

    /// The replay position in the metadata partition `home`, unless the table of remote segments has moved to another
    /// partition.
    pub(in crate::replica) fn position_in(&self, home: i32) -> Option<i64> {
        self.second_home.is_none_or(|second| second == home).then_some(self.position)
    }

    /// If no remote log metadata record was found for this log, restarts the replay from the metadata partition `home`,
    /// where an earlier weir version may have written them. This happens at most once.
    pub(in crate::replica) fn try_second_home(&mut self, home: i32) {
        if !self.has_records && self.second_home.is_none() {
            self.second_home = Some(home);
            self.restart();
        }
    }

    /// Notes that all metadata records from offset `from` to below `next` were offered to the table of remote segments.
    pub(in crate::replica) fn advance(&mut self, from: i64, next: i64) {
        if (from..next).contains(&self.position) {
            self.position = next;
        }
    }

    /// Records that the partition was deleted. Its last leader deletes the remote objects at once, and any other replica
    /// takes over after `grace` without progress.
    pub(in crate::replica) fn note_deleted(&mut self, grace: Duration) {
        let wait = if self.was_leader { Duration::ZERO } else { grace };
        self.deleted.get_or_insert_with(|| (Instant::now(), wait));
    }

    /// Whether the topic was deleted and this broker has waited long enough to delete the partition's remote objects itself.
    pub(in crate::replica) fn may_delete_all(&self) -> bool {
        self.deleted.is_some_and(|(since, wait)| since.elapsed() >= wait)
    }

    /// Applies the metadata record at `offset`, from a fetch that began at `from`, to the table of remote segments. It is
    /// skipped if it was already applied or if earlier records are missing.
    pub(in crate::replica) fn apply(
        &mut self,
        table: &mut SegmentTable,
        mut record: Record,
        (from, offset): (i64, i64),
        batch: &BatchHeader,
    ) -> Result<(), TaskError> {
        if !(from..=offset).contains(&self.position) {
            return Ok(());
        }
        if record.has_custom_metadata && !table.has_annotations() {
            return Err(TaskError::ForeignLayout);
        }
        self.has_records = true;
        match record.change {
            Change::Added(ref mut segment, _) => {
                // A metadata record without a producer id is weir's own, because Kafka writes these records with an
                // idempotent producer.
                segment.has_txn_index = !batch.has_producer_id() && !segment.txn_index_empty;
            }
            Change::Moved(id, state) => {
                // A deposed leader's retention can delete a segment that this leader's log start still includes.
                if state == SegmentState::DeleteStarted
                    && self.was_leader
                    && table.iter().find(|it| it.id == id).is_some_and(|it| it.is_finished())
                {
                    self.unsettle();
                }
            }
        }
        table.apply(record)?;
        self.position = offset + 1;
        if !self.may_delete_all()
            && let Some((since, _)) = &mut self.deleted
        {
            *since = Instant::now();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use weir_budget::{Budget, Holder};
    use weir_protocol::wire::Uuid;
    use weir_storage::leader_epoch::EpochEntry;
    use weir_tier::metadata::{PartitionId, RemoteSegment, record};

    use super::*;
    use crate::replica::remote::batch_of;

    struct Subject {
        replay: Replay,
        table: SegmentTable,
    }

    impl Subject {
        fn new(budget_bytes: u64) -> Self {
            let lease = Budget::root("test", budget_bytes).empty_lease(Holder::new("test", 0));
            Self { replay: Replay::default(), table: SegmentTable::new(lease) }
        }

        /// Replays the entries of `log` with offsets in `from..next`, as if one fetch of the remote log metadata topic had
        /// returned them.
        fn fetch(&mut self, log: &[Change], from: usize, next: usize) -> Result<(), TaskError> {
            let id = PartitionId::new("t".into(), Uuid([1; 16]), 0);
            let header =
                BatchHeader::parse_prefix(&batch_of(&id, &log[..1], 1, |_| None).unwrap()).unwrap().unwrap();
            for (offset, change) in log.iter().enumerate().take(next).skip(from) {
                let record = record::decode(&record::encode(&id, change, 1, 0).unwrap()).unwrap().unwrap();
                self.replay.apply(&mut self.table, record, (from as i64, offset as i64), &header)?;
            }
            self.replay.advance(from as i64, next as i64);
            Ok(())
        }

        fn segments(&self) -> Vec<(i64, SegmentState)> {
            self.table.iter().map(|it| (it.start_offset, it.state)).collect()
        }
    }

    /// Builds the metadata changes for `count` copied segments, in which each segment is deleted once `kept` later ones have
    /// been copied.
    fn history(count: i64, kept: i64) -> Vec<Change> {
        let id = |n: i64| Uuid::from_halves(7, n as u64);
        let mut log = Vec::new();
        for n in 0..count {
            let segment = RemoteSegment::new(id(n), 10 * n..=10 * n + 9, 0, 1, true);
            log.push(Change::Added(segment, vec![EpochEntry { epoch: 0, start_offset: 10 * n }]));
            log.push(Change::Moved(id(n), SegmentState::CopyFinished));
            if n >= kept {
                log.push(Change::Moved(id(n - kept), SegmentState::DeleteStarted));
                log.push(Change::Moved(id(n - kept), SegmentState::DeleteFinished));
            }
        }
        log
    }

    #[test]
    fn overlapping_and_premature_fetches_apply_each_record_once_and_in_order() {
        let log = history(12, 3);
        for seed in weir_testkit::seeds(200) {
            let (mut random, mut subject) = (fastrand::Rng::with_seed(seed), Subject::new(1 << 20));
            while (subject.replay.position as usize) < log.len() {
                let from = random.usize(..log.len());
                subject.fetch(&log, from, random.usize(from + 1..=log.len().min(from + 8))).unwrap();
                let mut expected = Subject::new(1 << 20);
                expected.fetch(&log, 0, subject.replay.position as usize).unwrap();
                assert_eq!(subject.segments(), expected.segments(), "seed {seed}");
            }
            assert_eq!(subject.segments(), [90, 100, 110].map(|start| (start, SegmentState::CopyFinished)));
        }
    }

    #[test]
    fn a_table_without_memory_stops_at_the_record_that_does_not_fit() {
        let (log, mut subject) = (history(100, 100), Subject::new(4096));
        assert!(matches!(subject.fetch(&log, 0, log.len()), Err(TaskError::Memory(_))));
        assert_eq!(subject.replay.position, 2 * subject.segments().len() as i64);
    }

    #[test]
    fn a_leader_must_fit_its_log_again_after_another_broker_deleted_a_segment() {
        let (log, mut subject) = (history(2, 1), Subject::new(1 << 20));
        subject.replay.was_leader = true;
        subject.fetch(&log, 0, 4).unwrap();
        let version = subject.replay.version;
        subject.replay.settle(5, version);
        assert!(subject.replay.is_current(5) && !subject.replay.is_current(6));
        subject.fetch(&log, 4, 5).unwrap();
        subject.replay.settle(5, version);
        assert!(!subject.replay.is_current(5));
    }

    #[test]
    fn a_missing_segment_is_rechecked_at_a_limited_rate() {
        let (mut replay, now) = (Replay::default(), Instant::now());
        for (after, is_due) in [(Duration::ZERO, true), (RECHECK_EVERY / 2, false), (RECHECK_EVERY, true)] {
            replay.settle(5, replay.version);
            assert_eq!(replay.recheck(now + after), is_due);
            assert_eq!(replay.is_current(5), !is_due);
        }
    }

    #[test]
    fn only_the_last_leader_deletes_a_topic_at_once() {
        for was_leader in [false, true] {
            let mut replay = Replay { was_leader, ..Replay::default() };
            assert!(!replay.may_delete_all());
            replay.note_deleted(Duration::from_secs(3600));
            assert_eq!(replay.may_delete_all(), was_leader);
        }
    }
}
