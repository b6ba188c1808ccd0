//! The process that all consumers of the JVM belong to, and the native methods for its memory limit.

use std::sync::{Arc, LazyLock};

use jni::EnvUnowned;
use jni::objects::{JByteArray, JClass};
use jni::sys::{jboolean, jint, jlong};
use parking_lot::Mutex;
use weir_bridge::{Allocator, Consumer, Options, Prefetch, Process, Result, parse_size};

use crate::calls;

/// The number of copies of a poll's records on the Java heap: the array that Java reads them from, and the deserialized
/// records.
pub(crate) const COPIES: usize = 2;
/// The bytes of a poll that are decompressed and copied before Java deserializes them.
const ROUND_BYTES: usize = 512 << 10;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;
static PROCESS: LazyLock<Mutex<Arc<Process>>> = LazyLock::new(Mutex::default);

/// `prefetch.bytes` is a property of the Java binding only. If it is set, the consumer prefetches as Kafka's does, up to
/// that size.
pub(crate) fn open(mut options: Options) -> Result<Consumer> {
    let own = options.properties.iter().position(|(name, _)| name == "prefetch.bytes");
    let prefetch_bytes = own.and_then(|index| parse_size(&options.properties.remove(index).1));
    let process = PROCESS.lock().clone();
    let consumer = Consumer::in_process(options, &process)?;
    if let Some(bytes) = prefetch_bytes {
        consumer.limit_prefetch(Prefetch::OneFetch, bytes);
    }
    // A limit already bounds the polls, and is charged once for each.
    if process.copy_share_bytes() == usize::MAX {
        consumer.poll_in_rounds(ROUND_BYTES);
    }
    Ok(consumer)
}

fn text(env: EnvUnowned<'_>, bytes: &JByteArray<'_>) -> Option<String> {
    calls::enter(env, |env| String::from_utf8(env.convert_byte_array(bytes).ok()?).ok())
}

/// Sets the memory limit for consumers that are created later, and returns whether the size is valid.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
extern "system" fn Java_weir_jni_Native_limitMemory(
    env: EnvUnowned<'_>,
    _: JClass<'_>,
    size: JByteArray<'_>,
) -> jboolean {
    let Some(Ok(process)) = text(env, &size).map(|size| Process::with_limit(&size)) else { return false };
    *PROCESS.lock() = Arc::new(process);
    true
}

/// Returns one metric of the memory limit, selected by its index in the order of Java's `MemoryMXBean`.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
extern "system" fn Java_weir_jni_Native_memory(_: EnvUnowned<'_>, _: JClass<'_>, index: jint) -> jlong {
    let it = PROCESS.lock().metrics();
    let gauges = [it.limit_bytes, it.used_bytes, it.peak_bytes, it.consumers, it.waiters];
    gauges.get(index as usize).map_or(0, |value| *value as jlong)
}
