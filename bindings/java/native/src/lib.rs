//! The native methods of the Java class `weir.jni.Native`.
//!
//! Java names a consumer by a number, never by an address, so a call after `close` is an error and not a crash. No panic reaches
//! the JVM, and nothing here calls Java code.

mod activity;
mod calls;
mod memory;
mod operations;
mod records;
mod responses;
mod sessions;
mod wire;

use std::time::Duration;

use jni::objects::{JByteArray, JClass};
use jni::sys::{jint, jlong};
use jni::{Env, EnvUnowned};
use weir_bridge::{Limits, Record, Step, guard};

use self::sessions::Session;
use self::wire::Writer;

/// Runs the operation that `request` names. It returns null only with a pending Java exception.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
pub extern "system" fn Java_weir_jni_Native_call<'a>(
    env: EnvUnowned<'a>,
    _: JClass<'a>,
    handle: jlong,
    request: JByteArray<'a>,
) -> JByteArray<'a> {
    calls::enter(env, |env| {
        let Ok(request) = env.convert_byte_array(&request) else { return JByteArray::default() };
        respond(env, handle, guard(|| operations::run(handle, &request)))
    })
}

/// Polls the consumer. The first round of records is returned in `buffer` if it fits, and Java must then call `settle`.
/// It returns null only with a pending Java exception.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
pub extern "system" fn Java_weir_jni_Native_poll<'a>(
    env: EnvUnowned<'a>,
    _: JClass<'a>,
    handle: jlong,
    buffer: JByteArray<'a>,
    max_records: jint,
    max_bytes: jint,
    timeout_ns: jlong,
) -> JByteArray<'a> {
    hand_over(env, handle, buffer, max_bytes, |session, polled, bytes| {
        let limits = Limits { records: max_records as usize, bytes };
        session.consumer.poll(polled, limits, Duration::from_nanos(timeout_ns as u64))
    })
}

/// Releases the current round of the last poll, and returns its next one as `poll` returns the first.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
extern "system" fn Java_weir_jni_Native_nextRound<'a>(
    env: EnvUnowned<'a>,
    _: JClass<'a>,
    handle: jlong,
    buffer: JByteArray<'a>,
    max_bytes: jint,
) -> JByteArray<'a> {
    hand_over(env, handle, buffer, max_bytes, |session, polled, _| session.next_round(polled).map(Step::Done))
}

/// Responds with the records that `take` puts into its vector. Its last argument is the poll's limit in bytes.
fn hand_over<'a>(
    env: EnvUnowned<'a>,
    handle: jlong,
    buffer: JByteArray<'a>,
    max_bytes: jint,
    take: impl FnOnce(&Session, &mut Vec<Record>, usize) -> weir_bridge::Result<Step<()>>,
) -> JByteArray<'a> {
    calls::enter(env, |env| {
        let mut copied = None;
        let step = guard(|| {
            let session = sessions::get(handle)?;
            let share_bytes = session.consumer.process().reader_copy_share_bytes() / memory::COPIES;
            let (max_bytes, mut polled) = (share_bytes.min(max_bytes as usize), session.take_polled());
            match take(&session, &mut polled, max_bytes)? {
                Step::Done(()) => {
                    session.postpone_oversized(&mut polled, max_bytes)?;
                    session.charge_copies(&polled);
                    let array = guard(|| records::copy(env, buffer, &session.consumer, &polled));
                    session.hold(polled);
                    if !array.as_ref().is_ok_and(|array| !array.is_null()) {
                        session.settle(0)?;
                    }
                    copied = Some(array?);
                    Ok(Step::Pending)
                }
                Step::Event(event) => Ok(Step::Event(event)),
                Step::Pending => Ok(Step::Pending),
            }
        });
        copied.unwrap_or_else(|| respond(env, handle, step))
    })
}

/// Releases the first `delivered` records of the last poll, and gives the others back to the consumer for the next poll.
#[expect(unsafe_code, reason = "the JVM finds it by this name")]
#[unsafe(no_mangle)]
pub extern "system" fn Java_weir_jni_Native_settle(
    _: EnvUnowned<'_>,
    _: JClass<'_>,
    handle: jlong,
    delivered: jint,
) {
    // The result is ignored: releasing the records fails only if a deserializer has closed the consumer.
    let _ = guard(|| sessions::get(handle)?.settle(delivered as usize));
}

fn respond<'a>(env: &Env<'a>, handle: i64, step: weir_bridge::Result<Step<Writer>>) -> JByteArray<'a> {
    let response = guard(|| {
        let logs = sessions::get(handle).map(|session| session.consumer.drain_logs()).unwrap_or_default();
        Ok(responses::step(&logs, step))
    });
    let response = response.unwrap_or_else(|panic| responses::step(&[], Err(panic)));
    let bytes = response.as_bytes();
    let array = calls::new_array(env, bytes.len());
    array.and_then(|array| calls::write(env, &array, 0, bytes).map(|()| array)).unwrap_or_default()
}
