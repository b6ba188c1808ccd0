//! Copies one round of a poll into a Java array, for Java's `RecordReader`. Consecutive records of one partition form
//! runs; the array lists the runs first, then each run's records. Records that are neighbours in one buffer form a piece, which
//! is copied whole and is followed by the position of each record's fields in it. Before the runs come a flag for a further
//! round, and the partitions whose position has advanced past offsets without a record.

use jni::Env;
use jni::objects::JByteArray;
use weir_bridge::{Consumer, Error, Kind, Record, Result, Step, TimestampType};

use crate::wire::Writer;
use crate::{calls, responses};

/// Small pieces and the records' positions are collected in a staging buffer of this size, because each copy into the Java array is a JNI call.
const STAGE_BYTES: usize = 32 << 10;
/// A piece of at least this size is copied into the Java array by its own JNI call, without being staged.
const DIRECT_BYTES: usize = 2 << 10;
/// The size of the header before each run of records that share a partition, a leader epoch and a timestamp type. The header
/// holds the leader epoch and the timestamp type.
const RUN_BYTES: usize = 5;
/// The size of the header before each piece: the number of its records, and its length.
const PIECE_BYTES: usize = 8;
/// The size of a field's position and length.
const FIELD_BYTES: usize = 8;
/// The fixed size of a record: the offset, the timestamp, the key and the value as fields, and the number of headers.
const RECORD_BYTES: usize = 20 + 2 * FIELD_BYTES;
/// The most bytes between two records of a piece. That allows for a record's own framing, but not for a batch's header.
const MAX_GAP_BYTES: usize = 32;
/// The largest array that every JVM allows.
const MAX_ARRAY_BYTES: usize = i32::MAX as usize - 8;

/// Copies `records` into `buffer` or a larger array, and returns that array. If the Java heap is full, it
/// returns null with a pending `OutOfMemoryError`.
pub(crate) fn copy<'a>(
    env: &Env<'a>,
    buffer: JByteArray<'a>,
    consumer: &Consumer,
    records: &[Record],
) -> Result<JByteArray<'a>> {
    let runs: Vec<_> = records.chunk_by(|left, right| run_of(left) == run_of(right)).collect();
    // A response that carries records carries none of the client's log lines. Those go with a later call, so that a failing
    // Java log appender cannot cause the records to be lost.
    let mut stage = responses::step(&[], Ok(Step::Done(Writer::default())));
    stage.flag(consumer.has_next_round());
    stage.list(&consumer.skipped(), |out, state| {
        responses::partition_state(out, state).i32(state.leader_epoch.unwrap_or(-1))
    });
    stage.i32(runs.len() as i32);
    let (mut size_bytes, mut pieces) = (0, Vec::with_capacity(runs.len()));
    for run in &runs {
        responses::partition_state(&mut stage, &consumer.partition_state(run[0].topic_partition())?);
        stage.i32(run.len() as i32).i64(run.iter().map(Record::size_bytes).sum::<usize>() as i64);
        let header_count: usize = run.iter().map(|record| record.headers().len()).sum();
        size_bytes += RUN_BYTES + run.len() * RECORD_BYTES + header_count * 2 * FIELD_BYTES;
        for (index, records) in run.chunk_by(are_neighbours).enumerate() {
            let ((buffer, first), (_, last)) = (records[0].place(), records[records.len() - 1].place());
            pieces.push(Piece { records, bytes: &buffer[first.start..last.end], begins_run: index == 0 });
            size_bytes += PIECE_BYTES + last.end - first.start;
        }
    }
    size_bytes += stage.as_bytes().len();
    if size_bytes > MAX_ARRAY_BYTES {
        let message =
            format!("a poll of {size_bytes} bytes does not fit in a Java array; lower max.poll.bytes");
        return Err(Error::new(Kind::OutOfMemory, message));
    }
    stage.reserve(size_bytes.min(STAGE_BYTES + DIRECT_BYTES));
    Ok(fill(env, buffer, size_bytes, stage, &pieces).unwrap_or_default())
}

/// Records that are neighbours in one buffer, and the part of that buffer that holds them.
struct Piece<'a> {
    records: &'a [Record],
    bytes: &'a [u8],
    begins_run: bool,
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

/// Returns the key by which consecutive records are grouped into runs that share their partition metadata. Topic names are
/// compared by address, because the records of one partition share that allocation; a false mismatch would only split a run.
fn run_of(record: &Record) -> impl PartialEq {
    (record.partition(), record.leader_epoch(), record.timestamp_type(), record.topic().as_ptr())
}

/// Returns the size in bytes of a record's key, value and headers.
pub(crate) fn payload_bytes(record: &Record) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = record.headers().map(|header| 8 + header.key.len() + len(header.value)).sum();
    len(record.key()) + len(record.value()) + headers
}

fn fill<'a>(
    env: &Env<'a>,
    mut array: JByteArray<'a>,
    size_bytes: usize,
    stage: Writer,
    pieces: &[Piece<'_>],
) -> jni::errors::Result<JByteArray<'a>> {
    if array.len(env)? < size_bytes {
        let spare_bytes = (size_bytes / 4).min(1 << 20);
        array = calls::new_array(env, (size_bytes + spare_bytes).min(MAX_ARRAY_BYTES))?;
    }
    let mut out = ArrayWriter { env, array: &array, at: 0, stage };
    for &Piece { records, bytes, begins_run } in pieces {
        if begins_run {
            out.stage.i32(records[0].leader_epoch().unwrap_or(-1));
            out.stage.flag(records[0].timestamp_type() == TimestampType::LogAppendTime);
        }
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
    env: &'a Env<'local>,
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
        calls::write(self.env, self.array, self.at, bytes)?;
        self.at += bytes.len();
        Ok(())
    }

    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) -> jni::errors::Result<()> {
        if self.stage.raw(bytes).as_bytes().len() >= STAGE_BYTES { self.flush() } else { Ok(()) }
    }

    #[cold]
    fn flush(&mut self) -> jni::errors::Result<()> {
        calls::write(self.env, self.array, self.at, self.stage.as_bytes())?;
        self.at += self.stage.as_bytes().len();
        self.stage.clear();
        Ok(())
    }
}
