//! Decides whether a follower may fetch at its log end. Such a fetch tells the leader that the follower has all earlier records.

/// Why a follower's log needs a reset before its next fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The follower's last batch has no leader epoch, so only the records below the high watermark are known to match the
    /// leader's.
    NoEpoch,
    /// The follower's log is empty, so the leader cannot check it for divergence. See [`FollowerLog::is_unverifiable_at`].
    Empty,
    /// A power failure may have lost the follower's records from this offset on.
    Gap(i64),
    /// The leader does not have the follower's fetch offset.
    OutOfRange,
    /// The leader has the follower's fetch offset only in remote storage.
    Tiered,
    /// The follower's last records lack the sync that `flush.messages` requires, and a fetch at its log end would acknowledge
    /// them. The sync has failed, or the connection broke before it. A truncation that failed halfway has the same effect.
    Unsynced,
}

/// The state of a follower's log.
#[derive(Clone, Copy, Debug)]
pub struct FollowerLog {
    /// The log start offset.
    pub log_start: i64,
    /// The first offset that is not only in remote storage.
    pub local_start: i64,
    /// The follower's high watermark.
    pub high_watermark: i64,
    /// The log end offset.
    pub log_end: i64,
    /// The leader epoch of the last batch. Retention can empty a log, and so drop this epoch, at any time.
    pub last_epoch: Option<i32>,
    /// The first offset of a gap that either compaction or a power failure has left.
    pub unverified_gap: Option<i64>,
    /// Whether records still need the sync that `flush.messages` requires, or a truncation is unfinished.
    pub awaits_sync: bool,
    /// Whether the replica is in the ISR or is an eligible leader replica. It must then keep all its committed records.
    pub is_electable: bool,
}

impl FollowerLog {
    /// The offset of the follower's next fetch. `is_checked` says that the log is known to agree with the leader's in this leader
    /// epoch.
    ///
    /// # Errors
    /// The reason why the follower must not fetch yet.
    pub fn fetch_offset(&self, is_checked: bool) -> Result<i64, Cause> {
        let hides_divergence = self.last_epoch.is_none() && !is_checked;
        match self.unverified_gap {
            Some(gap) if !self.is_electable => Err(Cause::Gap(gap)),
            _ if hides_divergence && self.log_end > self.high_watermark => Err(Cause::NoEpoch),
            _ if hides_divergence && self.is_unverifiable_at(self.log_end) => Err(Cause::Empty),
            _ if self.awaits_sync => Err(Cause::Unsynced),
            _ => Ok(self.log_end),
        }
    }

    /// Whether the log would be empty if it ended at `offset`, so that fetching from there might skip records of the leader.
    pub fn is_unverifiable_at(&self, offset: i64) -> bool {
        let is_empty = offset <= self.log_start || offset < self.local_start;
        is_empty && offset > 0 && !self.is_electable
    }
}
