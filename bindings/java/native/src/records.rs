//! Copies the records of a poll into a Java array, one small part at a time, for Java's `RecordReader`. The heap therefore does
//! not hold a whole poll beside its deserialized records, and Java never has the address of native memory.
//!
//! A large poll is decompressed in rounds. Each round says whether another follows, and then lists the partitions whose position has
//! advanced past offsets without a record, and its runs of consecutive records of one partition. A part has the number of its records,
//! and then their pieces. Records that are neighbours in one buffer form a piece, which is copied whole and is followed by the position
//! of each record's fields in it.

use jni::JNIEnv;
use jni::objects::JByteArray;
use weir_bridge::{Consumer, Record, Result, Step, TimestampType};

use crate::responses;
use crate::wire::Writer;

/// The size of a part, unless its only record is larger. Java then reads the part from the CPU's cache.
const PART_BYTES: usize = 32 << 10;
/// A piece of at least this size is copied into the Java array by its own JNI call. Smaller pieces and the records' positions are
/// collected in a staging buffer.
const DIRECT_BYTES: usize = 2 << 10;
/// The size of the header before each piece: the number of its records, and its length.
const PIECE_BYTES: usize = 8;
/// The size of a field's position and length.
const FIELD_BYTES: usize = 8;
/// The fixed size of a record: the offset, the timestamp, the key and the value as fields, and the number of headers.
const RECORD_BYTES: usize = 20 + 2 * FIELD_BYTES;
/// The most bytes between two records of a piece. That allows for a record's own framing, but not for a batch's header.
const MAX_GAP_BYTES: usize = 32;

/// Encodes the start of a round's response, which its first part follows.
pub(crate) fn describe(consumer: &Consumer, records: &[Record]) -> Result<Writer> {
    let runs: Vec<_> = records.chunk_by(share_run).collect();
    // A response that carries records carries none of the client's log lines. Those go with a later call, so that a failing
    // Java log appender cannot cause the records to be lost.
    let mut out = responses::step(&[], Ok(Step::Done(Writer::default())));
    out.flag(consumer.has_next_round());
    out.list(&consumer.skipped(), |out, state| {
        responses::partition_state(out, state).i32(state.leader_epoch.unwrap_or(-1))
    });
    out.i32(runs.len() as i32);
    for run in runs {
        responses::partition_state(&mut out, &consumer.partition_state(run[0].topic_partition())?);
        out.i32(run.len() as i32).i64(run.iter().map(Record::size_bytes).sum::<usize>() as i64);
        out.i32(run[0].leader_epoch().unwrap_or(-1));
        out.flag(run[0].timestamp_type() == TimestampType::LogAppendTime);
    }
    Ok(out)
}

/// Copies `head` and the first part of `records` into `buffer` or a larger array, and returns that array. If the Java heap is full,
/// it returns null with a pending `OutOfMemoryError`.
pub(crate) fn copy_part<'a>(
    env: &JNIEnv<'a>,
    buffer: JByteArray<'a>,
    mut head: Writer,
    records: &[Record],
) -> JByteArray<'a> {
    let (mut count, mut part_bytes) = (0, 0);
    for bytes in records.iter().map(most_bytes) {
        if count > 0 && part_bytes + bytes > PART_BYTES {
            break;
        }
        (count, part_bytes) = (count + 1, part_bytes + bytes);
    }
    let size_bytes = head.i32(count as i32).as_bytes().len() + part_bytes;
    head.reserve(part_bytes.min(PART_BYTES));
    fill(env, buffer, size_bytes, head, &records[..count]).unwrap_or_default()
}

/// The most bytes that a record adds to a part.
fn most_bytes(record: &Record) -> usize {
    PIECE_BYTES
        + MAX_GAP_BYTES
        + record.size_bytes()
        + RECORD_BYTES
        + record.headers().len() * 2 * FIELD_BYTES
}

fn are_neighbours(left: &Record, right: &Record) -> bool {
    let ((buffer, left), (next_buffer, right)) = (left.place(), right.place());
    std::ptr::eq(buffer, next_buffer) && (left.end..=left.end + MAX_GAP_BYTES).contains(&right.start)
}

/// Encodes the position of `field` in `piece`, of which it is a part, and its length, which is -1 for null.
#[inline(always)]
fn locate(piece: &[u8], field: Option<&[u8]>) -> [u8; FIELD_BYTES] {
    let (at, len) =
        field.map_or((0, u32::MAX), |it| (it.as_ptr().addr() - piece.as_ptr().addr(), it.len() as u32));
    ((at as u64) << 32 | u64::from(len)).to_be_bytes()
}

/// Whether two consecutive records share their partition metadata. Topic names are compared by address, because the records of one
/// partition share that allocation; a false mismatch would only split a run.
#[inline(always)]
fn share_run(left: &Record, right: &Record) -> bool {
    let key = |it: &Record| (it.partition(), it.leader_epoch(), it.timestamp_type(), it.topic().as_ptr());
    key(left) == key(right)
}

/// Returns the size in bytes of a record's key, value and headers.
pub(crate) fn payload_bytes(record: &Record) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = record.headers().map(|header| 8 + header.key.len() + len(header.value)).sum();
    len(record.key()) + len(record.value()) + headers
}

fn fill<'a>(
    env: &JNIEnv<'a>,
    mut array: JByteArray<'a>,
    size_bytes: usize,
    stage: Writer,
    records: &[Record],
) -> jni::errors::Result<JByteArray<'a>> {
    if (env.get_array_length(&array)? as usize) < size_bytes {
        let spare_bytes = (size_bytes / 4).min(1 << 20);
        array = env.new_byte_array((size_bytes + spare_bytes).try_into().unwrap_or(i32::MAX))?;
    }
    let mut out = ArrayWriter { env, array: &array, at: 0, stage };
    for records in records.chunk_by(are_neighbours) {
        let ((buffer, first), (_, last)) = (records[0].place(), records[records.len() - 1].place());
        let bytes = &buffer[first.start..last.end];
        out.stage.i32(records.len() as i32);
        out.piece(bytes)?;
        for record in records {
            let (mut fixed, headers) = ([0; RECORD_BYTES], record.headers());
            fixed[..8].copy_from_slice(&record.offset().to_be_bytes());
            fixed[8..16].copy_from_slice(&record.timestamp_ms().to_be_bytes());
            fixed[16..24].copy_from_slice(&locate(bytes, record.key()));
            fixed[24..32].copy_from_slice(&locate(bytes, record.value()));
            fixed[32..].copy_from_slice(&(headers.len() as i32).to_be_bytes());
            out.put(&fixed)?;
            if headers.len() > 0 {
                for header in headers {
                    out.put(&locate(bytes, Some(header.key)))?;
                    out.put(&locate(bytes, header.value))?;
                }
            }
        }
    }
    out.flush()?;
    Ok(array)
}

struct ArrayWriter<'a, 'local> {
    env: &'a JNIEnv<'local>,
    array: &'a JByteArray<'local>,
    at: usize,
    stage: Writer,
}

impl ArrayWriter<'_, '_> {
    fn piece(&mut self, bytes: &[u8]) -> jni::errors::Result<()> {
        self.stage.i32(bytes.len() as i32);
        if bytes.len() < DIRECT_BYTES {
            return self.put(bytes);
        }
        self.flush()?;
        self.env.set_byte_array_region(self.array, self.at as i32, signed(bytes))?;
        self.at += bytes.len();
        Ok(())
    }

    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) -> jni::errors::Result<()> {
        if self.stage.raw(bytes).as_bytes().len() >= PART_BYTES { self.flush() } else { Ok(()) }
    }

    #[cold]
    fn flush(&mut self) -> jni::errors::Result<()> {
        self.env.set_byte_array_region(self.array, self.at as i32, signed(self.stage.as_bytes()))?;
        self.at += self.stage.as_bytes().len();
        self.stage.clear();
        Ok(())
    }
}

#[expect(unsafe_code, reason = "Java's bytes are signed")]
fn signed(bytes: &[u8]) -> &[i8] {
    // SAFETY: u8 and i8 have the same size and alignment, and every value of one is valid for the other.
    unsafe { std::slice::from_raw_parts(bytes.as_ptr().cast(), bytes.len()) }
}
