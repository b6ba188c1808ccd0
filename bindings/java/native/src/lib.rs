//! The native methods of the Java class `weir.jni.Native`.
//!
//! Java names a consumer by a number, never by an address, so a call after `close` is an error and not a crash. No panic reaches
//! the JVM, and nothing here calls Java code.

mod operations;
mod records;
mod responses;
mod sessions;
mod wire;

use std::time::Duration;

use jni::JNIEnv;
use jni::objects::{JByteArray, JClass};
use jni::sys::{jint, jlong};
use weir_bridge::{Limits, Step, guard};

use self::wire::Writer;

/// Runs the operation that `request` names. It returns null only with a pending Java exception.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
pub extern "system" fn Java_weir_jni_Native_call<'a>(
    env: JNIEnv<'a>,
    _: JClass<'a>,
    handle: jlong,
    request: JByteArray<'a>,
) -> JByteArray<'a> {
    let Ok(request) = env.convert_byte_array(&request) else { return JByteArray::default() };
    let step = guard(|| operations::run(handle, &request));
    respond(&env, handle, step)
}

/// Polls. The response is in `buffer` if it is records that fit. It returns null only with a pending Java exception.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
pub extern "system" fn Java_weir_jni_Native_poll<'a>(
    env: JNIEnv<'a>,
    _: JClass<'a>,
    handle: jlong,
    buffer: JByteArray<'a>,
    max_records: jint,
    max_bytes: jint,
    timeout_ns: jlong,
) -> JByteArray<'a> {
    let mut copied = None;
    let step = guard(|| {
        let session = sessions::get(handle)?;
        let limits = Limits { records: max_records as usize, bytes: max_bytes as usize };
        let mut polled = Vec::new();
        match session.consumer.poll(&mut polled, limits, Duration::from_nanos(timeout_ns as u64))? {
            Step::Done(()) => {
                copied = Some(records::copy(&env, buffer, &session.consumer, &polled)?);
                Ok(Step::Pending)
            }
            Step::Event(event) => Ok(Step::Event(event)),
            Step::Pending => Ok(Step::Pending),
        }
    });
    copied.unwrap_or_else(|| respond(&env, handle, step))
}

fn respond<'a>(env: &JNIEnv<'a>, handle: i64, step: weir_bridge::Result<Step<Writer>>) -> JByteArray<'a> {
    let logs = sessions::get(handle).map(|session| session.consumer.drain_logs()).unwrap_or_default();
    env.byte_array_from_slice(responses::step(&logs, step).as_bytes()).unwrap_or_default()
}
