//! The JNI calls that need more care than the `jni` crate takes.

use jni::errors::{Error, Result, ThrowRuntimeExAndDefault};
use jni::objects::JByteArray;
use jni::{Env, EnvUnowned};

/// Runs the body of a native method. A panic becomes a Java exception.
pub(crate) fn enter<'a, T: Default>(mut env: EnvUnowned<'a>, body: impl FnOnce(&Env<'a>) -> T) -> T {
    env.with_env(|env| Ok::<_, Error>(body(env))).resolve::<ThrowRuntimeExAndDefault>()
}

/// Allocates an array. If the heap is full, the JVM's `OutOfMemoryError` stays pending, so that the application gets it.
/// `JByteArray::new` would clear that error, and load a class to identify it.
#[expect(unsafe_code, reason = "the safe function clears the exception")]
pub(crate) fn new_array<'a>(env: &Env<'a>, len: usize) -> Result<JByteArray<'a>> {
    if env.exception_check() {
        return Err(Error::JavaException);
    }
    let len = i32::try_from(len).unwrap_or(i32::MAX);
    let raw = env.get_raw();
    // SAFETY: `raw` is the environment of this thread's native method, which has no pending exception and pushes no further
    // frame. The result is null or a new local reference of that frame.
    let array = unsafe { JByteArray::from_raw(env, ((**raw).v1_1.NewByteArray)(raw, len)) };
    if array.is_null() { Err(Error::JavaException) } else { Ok(array) }
}

/// Copies `bytes` into `array` at the index `at`.
#[expect(unsafe_code, reason = "Java's bytes are signed")]
pub(crate) fn write(env: &Env<'_>, array: &JByteArray<'_>, at: usize, bytes: &[u8]) -> Result<()> {
    // SAFETY: u8 and i8 have the same size and alignment, and every value of one is valid for the other.
    let signed = unsafe { std::slice::from_raw_parts(bytes.as_ptr().cast(), bytes.len()) };
    array.set_region(env, at as i32, signed)
}
