//! What was written to the log, and which of it a reader may and must find after a restart.

use weir_protocol::records::{BatchBuilder, Codec, ControlRecordType, EndTxnMarker};

use super::remote::RemoteSegment;
use super::step::Producer;
use crate::common::Batch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Records { key: u8, count: i32, sequence: i32 },
    Marker { commits: bool },
}

/// A batch that was appended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    /// No two batches of a run have the same timestamp, so it identifies a batch also after compaction.
    pub(super) timestamp: i64,
    pub(super) producer: Producer,
    pub(super) content: Content,
}

impl Entry {
    pub(super) fn next_offset(&self) -> i64 {
        match self.content {
            Content::Records { count, .. } => self.offset + i64::from(count),
            Content::Marker { .. } => self.offset + 1,
        }
    }

    pub(super) fn key(&self) -> Option<u8> {
        match self.content {
            Content::Records { key, .. } => Some(key),
            Content::Marker { .. } => None,
        }
    }

    pub(super) fn batch(&self) -> Batch {
        let sequence = if let Content::Records { sequence, .. } = self.content { sequence } else { -1 };
        let builder = BatchBuilder::new(Codec::None);
        let mut builder = match self.producer {
            Producer::Plain => builder,
            Producer::Idempotent => builder.producer(self.producer.id(), 0, sequence),
            Producer::Transactional(id) => builder.producer(id, 0, sequence).transactional(),
        };
        match self.content {
            Content::Records { key, count, .. } => {
                for _ in 0..count {
                    builder.append(self.timestamp, Some(&[key]), Some(&[b'v'; 30]), &[]).unwrap();
                }
            }
            Content::Marker { commits } => {
                let kind = if commits { ControlRecordType::Commit } else { ControlRecordType::Abort };
                let value = EndTxnMarker { coordinator_epoch: 0 }.value();
                builder.append_control(self.timestamp, kind, &value).unwrap();
            }
        }
        Batch::from_bytes(&builder.build().unwrap())
    }
}

/// The batches of a log in their order, including those that retention and compaction have removed.
#[derive(Debug, Clone, Default)]
pub(super) struct History(pub(super) Vec<Entry>);

impl History {
    pub(super) fn before(&self, end: i64) -> Self {
        Self(self.0.iter().copied().filter(|it| it.offset < end).collect())
    }

    /// Whether a batch of records is committed; `None` while its transaction is open.
    pub(super) fn is_committed(&self, entry: &Entry) -> Option<bool> {
        let Producer::Transactional(_) = entry.producer else { return Some(true) };
        let mut later = self.0.iter().filter(|it| it.offset >= entry.offset && it.producer == entry.producer);
        later.find_map(|it| if let Content::Marker { commits } = it.content { Some(commits) } else { None })
    }

    /// Whether compaction may remove a batch: it is aborted, or a later committed batch has its key.
    pub(super) fn is_obsolete(&self, entry: &Entry) -> bool {
        let supersedes = |it: &Entry| {
            it.offset > entry.offset && it.key() == entry.key() && self.is_committed(it) == Some(true)
        };
        entry.key().is_some() && (self.is_committed(entry) == Some(false) || self.0.iter().any(supersedes))
    }

    /// The batches of open transactions.
    pub(super) fn unstable(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().filter(|it| self.is_committed(it).is_none())
    }

    pub(super) fn last_records_of(&self, producer: Producer) -> Option<&Entry> {
        self.0.iter().rfind(|it| it.producer == producer && it.key().is_some())
    }

    pub(super) fn next_sequence(&self, producer: Producer) -> i32 {
        match self.last_records_of(producer).map(|it| it.content) {
            Some(Content::Records { count, sequence, .. }) => sequence + count,
            _ => 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) history: History,
    /// The histories before the truncations that no sync has followed. A power failure may bring one of them back.
    pub(super) truncated: Vec<History>,
    /// Whether a full truncation is unfinished. A crash may then leave any part of the old log.
    pub(super) is_emptied: bool,
    /// The records below this offset survive a power failure.
    pub(super) synced_end: i64,
    /// Whether the log has reported any record as synced.
    pub(super) has_flushed: bool,
    /// The records below this offset survive the end of the process.
    pub(super) written_end: i64,
    /// DeleteRecords has confirmed that the records below this offset are gone.
    pub(super) lowest_start: i64,
    /// No record from this offset on was deleted.
    pub(super) highest_start: i64,
    /// Compaction has removed nothing from this offset on.
    pub(super) cleaned_end: i64,
    /// The log end at the last compaction.
    pub(super) compacted_end: i64,
    /// The last segment that was copied to remote storage.
    pub(super) remote: Option<RemoteSegment>,
}

impl Model {
    /// The records below this offset need not be in the local log.
    pub(super) fn highest_local_start(&self) -> i64 {
        self.remote.as_ref().map_or(0, |it| it.end).max(self.highest_start)
    }

    pub(super) fn truncate(&mut self, end: i64) {
        let shorter = self.history.before(end);
        self.truncated.push(std::mem::replace(&mut self.history, shorter));
        self.synced_end = self.synced_end.min(end);
        self.written_end = self.written_end.min(end);
    }

    pub(super) fn truncate_fully(&mut self, start: i64) {
        *self = Self {
            is_emptied: true,
            synced_end: start,
            written_end: start,
            highest_start: start,
            ..Self::default()
        };
    }

    /// Notes that the log reports everything below `end` as synced.
    pub(super) fn note_synced(&mut self, end: i64) {
        self.has_flushed |= self.history.0.first().is_some_and(|it| it.offset < end);
        if end > self.synced_end && end == self.written_end {
            (self.truncated, self.is_emptied) = (Vec::new(), false);
        }
        self.synced_end = self.synced_end.max(end);
    }
}
