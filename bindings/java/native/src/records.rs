//! Copies the records of a poll into one Java array, for Java's `RecordReader`. Consecutive records of one partition form
//! runs; the array lists the runs first, then each run's records.

use jni::JNIEnv;
use jni::objects::JByteArray;
use weir_bridge::{Consumer, Error, Kind, Record, Result, Step, TimestampType};

use crate::responses;
use crate::wire::Writer;

/// Small record fields are collected in a staging buffer of this size, because each copy into the Java array is a JNI call.
const STAGE_BYTES: usize = 32 << 10;
/// A record field of at least this size is copied into the Java array by its own JNI call, without being staged.
const DIRECT_BYTES: usize = 2 << 10;
/// The size of the header before each run of records that share a partition, a leader epoch and a timestamp type. The header
/// holds the leader epoch and the timestamp type.
const RUN_BYTES: usize = 5;
/// The fixed size of a record: the offset, the timestamp, two lengths and the number of headers.
const RECORD_BYTES: usize = 28;
/// The largest array that every JVM allows.
const MAX_ARRAY_BYTES: usize = i32::MAX as usize - 8;

/// Copies `records` into `buffer` or a larger array, and returns that array. If the Java heap is full, it
/// returns null with a pending `OutOfMemoryError`.
pub(crate) fn copy<'a>(
    env: &JNIEnv<'a>,
    buffer: JByteArray<'a>,
    consumer: &Consumer,
    records: &[Record],
) -> Result<JByteArray<'a>> {
    let runs: Vec<_> = records.chunk_by(|left, right| run_of(left) == run_of(right)).collect();
    // A response that carries records carries none of the client's log lines. Those go with a later call, so that a failing
    // Java log appender cannot cause the records to be lost.
    let mut stage = responses::step(&[], Ok(Step::Done(Writer::default())));
    stage.i32(runs.len() as i32);
    let mut size_bytes = 0;
    for run in &runs {
        responses::partition_state(&mut stage, &consumer.partition_state(run[0].topic_partition())?);
        stage.i32(run.len() as i32).i64(run.iter().map(Record::size_bytes).sum::<usize>() as i64);
        size_bytes += RUN_BYTES + run.len() * RECORD_BYTES + run.iter().map(payload_bytes).sum::<usize>();
    }
    size_bytes += stage.as_bytes().len();
    if size_bytes > MAX_ARRAY_BYTES {
        let message =
            format!("a poll of {size_bytes} bytes does not fit in a Java array; lower max.poll.bytes");
        return Err(Error::new(Kind::OutOfMemory, message));
    }
    stage.reserve(size_bytes.min(STAGE_BYTES + DIRECT_BYTES));
    Ok(fill(env, buffer, size_bytes, stage, &runs).unwrap_or_default())
}

/// Returns the key by which consecutive records are grouped into runs that share their partition metadata. Topic names are
/// compared by address, because the records of one partition share that allocation; a false mismatch would only split a run.
fn run_of(record: &Record) -> impl PartialEq {
    (record.partition(), record.leader_epoch(), record.timestamp_type(), record.topic().as_ptr())
}

/// Returns the encoded size in bytes of a record's key, value and headers.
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
    runs: &[&[Record]],
) -> jni::errors::Result<JByteArray<'a>> {
    if (env.get_array_length(&array)? as usize) < size_bytes {
        array =
            env.new_byte_array((size_bytes + (size_bytes / 4).min(1 << 20)).min(MAX_ARRAY_BYTES) as i32)?;
    }
    let mut out = ArrayWriter { env, array: &array, at: 0, stage };
    for run in runs {
        out.stage.i32(run[0].leader_epoch().unwrap_or(-1));
        out.stage.flag(run[0].timestamp_type() == TimestampType::LogAppendTime);
        for record in *run {
            out.stage.i64(record.offset()).i64(record.timestamp_ms());
            out.field(record.key())?;
            out.field(record.value())?;
            out.stage.i32(record.headers().len() as i32);
            for header in record.headers() {
                out.field(Some(header.key))?;
                out.field(header.value)?;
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
    #[inline(always)]
    fn field(&mut self, field: Option<&[u8]>) -> jni::errors::Result<()> {
        self.stage.length(field);
        let bytes = field.unwrap_or_default();
        if bytes.len() >= DIRECT_BYTES {
            self.flush()?;
            self.env.set_byte_array_region(self.array, self.at as i32, signed(bytes))?;
            self.at += bytes.len();
        } else if self.stage.raw(bytes).as_bytes().len() >= STAGE_BYTES {
            self.flush()?;
        }
        Ok(())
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
