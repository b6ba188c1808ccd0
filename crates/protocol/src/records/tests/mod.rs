//! Tests of record batches, and what they share: random records, random splits, reading everything back.

mod fuzz;
mod golden;
mod hostile;
mod in_place;
mod produced;
mod roundtrip;
mod runs;
mod snappy;
mod windowed;
mod zstd_window;

use std::io::IoSlice;

pub(super) use weir_testkit::Rng;

use super::*;

/// Random test data.
pub(super) trait Generate {
    fn one_in(&mut self, n: usize) -> bool;
    /// Returns `length` random bytes, which cannot be compressed.
    fn noise(&mut self, length: usize) -> Vec<u8>;
    /// Generates `length` moderately compressible bytes, made of runs of random length.
    fn bytes(&mut self, length: usize) -> Vec<u8>;
}

impl Generate for Rng {
    fn one_in(&mut self, n: usize) -> bool {
        self.usize(..n) == 0
    }

    fn noise(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.fill(&mut bytes);
        bytes
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(length);
        while out.len() < length {
            let run = (1 + self.usize(..20)).min(length - out.len());
            if self.one_in(3) && out.len() > run {
                let from = self.usize(..=out.len() - run);
                out.extend_from_within(from..from + run);
            } else {
                let byte = self.u8(..);
                out.extend(std::iter::repeat_n(byte, run));
            }
        }
        out
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Owned {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

pub(super) fn random_records(rng: &mut Rng, base_offset: i64) -> Vec<Owned> {
    let most = [3, 40, 400][rng.usize(..3)];
    let count = 1 + rng.usize(..most);
    let longest = [1, 20, 300, 5000, 60_000][rng.usize(..if count > 40 { 3 } else { 5 })];
    (0..count)
        .map(|i| {
            let nullable = |rng: &mut Rng, longest: usize| {
                let length = rng.usize(..=longest);
                (!rng.one_in(5)).then(|| rng.bytes(length))
            };
            Owned {
                offset: base_offset + i as i64,
                timestamp: 1_700_000_000_000 + rng.usize(..1 << 20) as i64 - (1 << 19),
                key: nullable(rng, longest.min(100)),
                value: nullable(rng, longest),
                headers: (0..if rng.one_in(3) { rng.usize(..5) } else { 0 })
                    .map(|_| {
                        let length = rng.usize(..4);
                        (rng.bytes(length), nullable(rng, 40))
                    })
                    .collect(),
            }
        })
        .collect()
}

pub(super) fn append_all(builder: &mut BatchBuilder, records: &[Owned]) {
    let base_offset = records.first().map_or(0, |record| record.offset);
    for record in records {
        let headers: Vec<_> = record.headers.iter().map(|(k, v)| (k.as_slice(), v.as_deref())).collect();
        builder
            .append_at(
                (record.offset - base_offset) as i32,
                record.timestamp,
                record.key.as_deref(),
                record.value.as_deref(),
                &headers,
            )
            .unwrap();
    }
}

pub(super) fn build(compression: impl Into<Compression>, records: &[Owned]) -> Vec<u8> {
    let mut builder =
        BatchBuilder::new(compression).base_offset(records.first().map_or(0, |record| record.offset));
    append_all(&mut builder, records);
    builder.build().unwrap()
}

pub(super) fn parts(batch: &[u8]) -> (BatchHeader, &[u8]) {
    let (front, body) = batch.split_first_chunk().unwrap();
    (BatchHeader::parse(front).unwrap(), body)
}

/// Splits `body` at random positions, with empty and one-byte slices among them.
pub(super) fn split<'a>(rng: &mut Rng, mut body: &'a [u8]) -> Vec<IoSlice<'a>> {
    let longest = [1, 5, 100, 20_000][rng.usize(..4)];
    let mut slices = Vec::new();
    while !body.is_empty() {
        let (head, tail) = body.split_at(rng.usize(..=longest).min(body.len()));
        slices.push(IoSlice::new(head));
        body = tail;
    }
    slices
}

pub(super) fn read_all(header: &BatchHeader, body: &[IoSlice<'_>]) -> Result<Vec<Owned>, BatchError> {
    let mut scratch = Scratch::new(0);
    let mut cursor = RecordCursor::new(header, body, 1 << 20, &InflateLimits::default(), &mut scratch)?;
    let mut out = Vec::new();
    while let Some(view) = cursor.next_record()? {
        out.push(Owned {
            offset: view.offset,
            timestamp: view.timestamp,
            key: view.key.map(<[u8]>::to_vec),
            value: view.value.map(<[u8]>::to_vec),
            headers: view.headers.map(|h| (h.key.to_vec(), h.value.map(<[u8]>::to_vec))).collect(),
        });
    }
    Ok(out)
}

/// The options that validate a batch as it is stored in a log.
pub(super) fn log_options() -> ValidateOptions {
    ValidateOptions { origin: Origin::Log, ..ValidateOptions::default() }
}

pub(super) fn check(batch: &[u8], options: &ValidateOptions) -> Result<BatchSummary, BatchError> {
    let (header, body) = parts(batch);
    validate(&header, &[IoSlice::new(body)], options, &mut Scratch::new(0))
}

/// Corrects the length and the CRC after a test has changed the bytes.
pub(super) fn seal(batch: &mut [u8]) {
    let length = (batch.len() - LOG_OVERHEAD_BYTES) as i32;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = Crc32c::of(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Builds a batch with a correct length and CRC that declares `record_count` records and has an arbitrary body.
pub(super) fn around(codec: Codec, record_count: i32, body: &[u8]) -> Vec<u8> {
    let mut header =
        BatchHeader { record_count, last_offset_delta: record_count - 1, ..BatchHeader::default() };
    header.set_compression(codec);
    let mut batch = header.to_bytes().to_vec();
    batch.extend_from_slice(body);
    seal(&mut batch);
    batch
}

/// Decompresses any bytes within `limit_bytes` of memory.
pub(super) fn decompress(codec: Codec, body: &[u8], limit_bytes: usize) -> Result<Vec<u8>, BatchError> {
    let mut header = BatchHeader { record_count: 1, ..BatchHeader::default() };
    header.set_compression(codec);
    let (mut out, mut scratch, limits) =
        (Vec::new(), Scratch::with_limit(limit_bytes), InflateLimits::default());
    let mut sink = |bytes: &[u8]| {
        out.extend_from_slice(bytes);
        Ok(())
    };
    recompress(&header, &[IoSlice::new(body)], Codec::None.into(), &limits, &mut scratch, &mut sink)
        .map(|_| out)
}

#[test]
fn scratches_and_validators_move_between_threads() {
    fn is_send<T: Send>() {}
    is_send::<Scratch>();
    is_send::<BatchValidator>();
    is_send::<BatchBuilder>();
}
