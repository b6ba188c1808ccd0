//! Measures and ends the process of a child JVM.

use std::io;
use std::process::{Child, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use crate::{Launch, memory_bytes};

/// How long a child that has closed its socket gets to exit, and its last output to arrive.
pub(crate) const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The exit code of a child JVM that ran out of memory, used by `-XX:+ExitOnOutOfMemoryError` and by `Parent.java`. The last
/// output line is no reliable sign, because another thread may print after the error.
pub(crate) const OUT_OF_MEMORY_CODE: i32 = 3;

/// The anonymous memory of `child`, or 0 if it has exited.
pub(crate) fn anonymous_bytes(child: &Child) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024
}

/// Fails if `bytes` exceed the child's memory limit. The JVM limits its heap and its direct buffers, but not threads,
/// classes or native libraries.
pub(crate) fn check_memory(launch: &Launch, bytes: u64) -> Result<(), String> {
    let (limit, property) = (memory_bytes(launch.heap.0), launch.heap.1);
    if bytes <= limit {
        return Ok(());
    }
    Err(format!("took {} MiB of memory, above the {} MiB that {property} allows", bytes >> 20, limit >> 20))
}

/// Does not reap the child, so that its process group id cannot be reused yet.
pub(crate) fn has_exited(child: &Child) -> bool {
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::Pid(Pid::from_child(child)), peek), Ok(None))
}

/// Gives the child `grace` to exit, and then kills it and the processes that it started.
pub(crate) fn end(child: &mut Child, grace: Duration) -> io::Result<ExitStatus> {
    wait_until(grace, || has_exited(child));
    // The signal fails only for a process that is gone.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    child.wait()
}

pub(crate) fn wait_until(timeout: Duration, is_done: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_done() && began.elapsed() < timeout {
        thread::sleep(Duration::from_millis(10));
    }
}
