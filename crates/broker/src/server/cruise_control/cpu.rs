//! The node's CPU use, as a fraction of the processors that it may use.

use std::fs::{read_dir, read_to_string};

use crate::http::process::cpu_seconds;
use crate::runtime::machine;

/// The processor time of this process and its children so far, in seconds. A controller or a storage plug-in would run inside
/// Kafka's process, so the child JVMs count.
pub(super) fn used_seconds() -> f64 {
    // Sums two fields of `/proc/PID/stat`, which are counted from the one after the program's name.
    let ticks = |pid: &str, first: usize| -> u64 {
        let stat = read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let fields = stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace();
        fields.skip(first).take(2).filter_map(|field| field.parse::<u64>().ok()).sum()
    };
    let mut children = ticks("self", 13);
    for thread in read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let running = read_to_string(thread.path().join("children")).unwrap_or_default();
        children += running.split_ascii_whitespace().map(|pid| ticks(pid, 11)).sum::<u64>();
    }
    cpu_seconds() + children as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// The processors that this process may use: its cgroup's CPU quota, or else the processors that it can run on. Java 17
/// divides by the same figure, and it is what the reporter's Kubernetes mode asks for.
pub(super) fn processors() -> f64 {
    let allowed = rustix::thread::sched_getaffinity(None).map_or(1, |set| set.count());
    machine::cpu_quota().unwrap_or(f64::from(allowed))
}
