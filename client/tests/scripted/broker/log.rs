//! A partition: its leadership and its log of raw batches.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::io::IoSlice;
use std::sync::Arc;

use weir_protocol::messages::{AbortedTransaction, ErrorCode};
use weir_protocol::records::{
    BatchBuilder, BatchHeader, Codec, Compression, ControlRecordType, Crc32c, EndTxnMarker,
    HEADER_SIZE_BYTES, InflateLimits, RecordCursor, Scratch,
};

use super::produce::ProducerState;

/// The timestamp of the records that [`builder`] makes.
pub(crate) const TIMESTAMP_MS: i64 = 1_700_000_000_000;

/// A batch under construction, with one record per value and no keys.
pub(crate) fn builder(
    compression: impl Into<Compression>,
    values: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> BatchBuilder {
    let mut builder = BatchBuilder::new(compression);
    for value in values {
        builder.append(TIMESTAMP_MS, None, Some(value.as_ref()), &[]).unwrap();
    }
    builder
}

/// A batch with one record per value and no keys.
pub(crate) fn batch(
    compression: impl Into<Compression>,
    values: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Vec<u8> {
    builder(compression, values).build().unwrap()
}

/// Changes a batch's header, and makes its length and checksum match its contents.
pub(crate) fn reseal(mut batch: Vec<u8>, change: impl FnOnce(&mut BatchHeader)) -> Vec<u8> {
    let mut header = header_of(&batch);
    header.batch_length = batch.len() as i32 - 12;
    change(&mut header);
    header.write(batch.first_chunk_mut().unwrap());
    let crc = Crc32c::of(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

pub(super) fn header_of(batch: &[u8]) -> BatchHeader {
    BatchHeader::parse(batch.first_chunk().unwrap()).unwrap()
}

pub(crate) struct Partition {
    /// The node id of the partition's leader, or -1 if it has none.
    pub(crate) leader: i32,
    pub(crate) epoch: i32,
    /// The other replicas. The leader refers a consumer to the one in its rack.
    pub(crate) followers: Vec<i32>,
    pub(crate) start_offset: i64,
    /// The next batch's base offset. Raise it to leave a gap, as compaction does.
    pub(crate) end_offset: i64,
    /// While this is set, every request for the partition gets this error.
    pub(crate) error: Option<ErrorCode>,
    /// A unique id of this partition. That of partition 0 serves as the topic id, so a recreated topic gets a new one.
    pub(crate) id: u64,
    pub(super) producers: HashMap<i64, ProducerState>,
    batches: Vec<StoredBatch>,
    /// Each leader epoch with its first offset.
    epochs: Vec<(i32, i64)>,
    /// The first offset of each open transaction, by producer id.
    open_transactions: HashMap<i64, i64>,
    /// The aborted transactions, each with the offset of its abort marker.
    aborted: Vec<(AbortedTransaction, i64)>,
}

/// A batch in the log. Its offset and epoch are filled in when it is read, so that many logs can share one allocation.
struct StoredBatch {
    base_offset: i64,
    last_offset: i64,
    epoch: Option<i32>,
    bytes: Arc<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Partition {
    pub(crate) fn new(leader: i32) -> Self {
        Self {
            leader,
            epoch: 0,
            followers: Vec::new(),
            start_offset: 0,
            end_offset: 0,
            error: None,
            id: fastrand::u64(..),
            producers: HashMap::new(),
            batches: Vec::new(),
            epochs: vec![(0, 0)],
            open_transactions: HashMap::new(),
            aborted: Vec::new(),
        }
    }

    /// Appends a batch of magic 2 and returns its base offset. Its checksum is not verified.
    pub(crate) fn append(&mut self, batch: impl Into<Arc<Vec<u8>>>) -> i64 {
        let bytes = batch.into();
        let header = header_of(&bytes);
        if header.is_transactional() && !header.is_control() {
            self.open_transactions.entry(header.producer_id).or_insert(self.end_offset);
        }
        self.push(bytes, i64::from(header.last_offset_delta) + 1, Some(self.epoch))
    }

    /// Appends arbitrary bytes to the log as if they were a batch that spans `offsets` offsets. Only their first eight
    /// bytes, the base offset, are overwritten.
    pub(crate) fn append_raw(&mut self, bytes: Vec<u8>, offsets: i64) -> i64 {
        self.push(Arc::new(bytes), offsets, None)
    }

    fn push(&mut self, bytes: Arc<Vec<u8>>, offsets: i64, epoch: Option<i32>) -> i64 {
        let base_offset = self.end_offset;
        self.end_offset += offsets;
        self.batches.push(StoredBatch { base_offset, last_offset: self.end_offset - 1, epoch, bytes });
        base_offset
    }

    /// Appends the marker that commits or aborts a producer's transaction.
    pub(crate) fn end_transaction(&mut self, producer_id: i64, commit: bool) {
        let kind = if commit { ControlRecordType::Commit } else { ControlRecordType::Abort };
        let mut marker = BatchBuilder::new(Codec::None).producer(producer_id, 0, -1).transactional();
        marker.append_control(TIMESTAMP_MS, kind, &EndTxnMarker { coordinator_epoch: 0 }.value()).unwrap();
        let offset = self.append(marker.build().unwrap());
        if let Some(first_offset) = self.open_transactions.remove(&producer_id).filter(|_| !commit) {
            self.aborted
                .push((AbortedTransaction { producer_id, first_offset, ..Default::default() }, offset));
        }
    }

    /// Starts a new leader epoch with `leader` as the partition's leader. -1 means no leader.
    pub(crate) fn elect(&mut self, leader: i32) {
        self.leader = leader;
        self.epoch += 1;
        self.epochs.push((self.epoch, self.end_offset));
    }

    /// Drops the batches from `offset` on, as an unclean election does. `offset` is a batch's base offset.
    pub(crate) fn truncate(&mut self, offset: i64) {
        self.batches.retain(|batch| batch.last_offset < offset);
        self.end_offset = offset;
        self.epochs.iter_mut().for_each(|(_, start)| *start = offset.min(*start));
    }

    /// Forgets the producers' sequences, as retention does.
    pub(crate) fn expire_producers(&mut self) {
        self.producers.clear();
    }

    /// The headers of all batches.
    pub(crate) fn headers(&self) -> Vec<BatchHeader> {
        self.batches.iter().map(StoredBatch::header).collect()
    }

    /// All records except control records.
    pub(crate) fn records(&self) -> Vec<StoredRecord> {
        let mut records = Vec::new();
        let mut scratch = Scratch::default();
        for batch in self.batches.iter().filter(|batch| !batch.header().is_control()) {
            let body = [IoSlice::new(&batch.bytes[HEADER_SIZE_BYTES..])];
            let mut cursor = RecordCursor::new(
                &batch.header(),
                &body,
                usize::MAX,
                &InflateLimits::default(),
                &mut scratch,
            )
            .unwrap();
            while let Some(record) = cursor.next_record().unwrap() {
                records.push(StoredRecord {
                    offset: record.offset,
                    timestamp_ms: record.timestamp,
                    key: record.key.map(<[u8]>::to_vec),
                    value: record.value.map(<[u8]>::to_vec),
                    headers: record.headers.map(|h| (h.key.to_vec(), h.value.map(<[u8]>::to_vec))).collect(),
                });
            }
        }
        records
    }

    pub(super) fn check(&self, node: i32, epoch: i32, allow_follower: bool) -> Result<(), ErrorCode> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let is_replica = node == self.leader || self.followers.contains(&node);
        match epoch.cmp(&self.epoch) {
            Ordering::Less if is_replica && epoch >= 0 => Err(ErrorCode::FENCED_LEADER_EPOCH),
            Ordering::Greater if is_replica => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            _ if node == self.leader || (is_replica && allow_follower) => Ok(()),
            _ => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        }
    }

    /// The end of what a consumer may read: the last stable offset or the high watermark.
    pub(super) fn visible_end(&self, read_committed: bool) -> i64 {
        self.open_transactions.values().copied().filter(|_| read_committed).min().unwrap_or(self.end_offset)
    }

    /// The largest epoch up to `epoch`, and the offset at which it ends.
    pub(super) fn end_of_epoch(&self, epoch: i32) -> (i32, i64) {
        match self.epochs.iter().find(|(later, _)| *later > epoch) {
            _ if epoch < 0 || epoch > self.epoch => (-1, -1),
            Some((_, start)) => (epoch, *start),
            None => (epoch, self.end_offset),
        }
    }

    pub(super) fn epoch_at(&self, offset: i64) -> i32 {
        self.epochs.iter().rfind(|(_, start)| *start <= offset).map_or(-1, |(epoch, _)| *epoch)
    }

    /// Reads as Kafka does: from the batch that holds `offset`, cut at `max_bytes` even inside a batch. A first batch that
    /// does not fit is returned whole if `at_least_one` (KIP-74), and otherwise not at all. Also returns the offset after
    /// the last batch that was touched.
    pub(super) fn read(&self, offset: i64, end: i64, max_bytes: usize, at_least_one: bool) -> (Vec<u8>, i64) {
        let first = self.batches.partition_point(|batch| batch.last_offset < offset);
        let (mut bytes, mut next_offset) = (Vec::new(), offset);
        for batch in self.batches[first..].iter().take_while(|batch| batch.base_offset < end) {
            let start = bytes.len();
            if start >= max_bytes.max(1) || (start == 0 && batch.bytes.len() > max_bytes && !at_least_one) {
                break;
            }
            bytes.extend_from_slice(&batch.bytes);
            bytes[start..start + 8].copy_from_slice(&batch.base_offset.to_be_bytes());
            if let Some(epoch) = batch.epoch {
                bytes[start + 12..start + 16].copy_from_slice(&epoch.to_be_bytes());
            }
            if start > 0 {
                bytes.truncate(max_bytes);
            }
            next_offset = batch.last_offset + 1;
        }
        (bytes, next_offset)
    }

    /// The aborted transactions that overlap `from..to`, in the order of their markers.
    pub(super) fn aborted_between(&self, from: i64, to: i64) -> Vec<AbortedTransaction> {
        let overlapping =
            self.aborted.iter().filter(|(aborted, marker)| *marker >= from && aborted.first_offset < to);
        overlapping.map(|(aborted, _)| aborted.clone()).collect()
    }
}

impl StoredBatch {
    fn header(&self) -> BatchHeader {
        let partition_leader_epoch = self.epoch.unwrap_or(-1);
        BatchHeader { base_offset: self.base_offset, partition_leader_epoch, ..header_of(&self.bytes) }
    }
}
