//! The node's CPU use, as a fraction of the processors that it may use.

use std::fs::{read_dir, read_to_string};
use std::path::Path;

use crate::http::process::cpu_seconds;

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
    quota_below(Path::new("/")).unwrap_or(f64::from(allowed))
}

/// The smallest CPU quota of this process's cgroup and its ancestors, in processors.
fn quota_below(root: &Path) -> Option<f64> {
    let groups = read_to_string(root.join("proc/self/cgroup")).ok()?;
    let quotas = groups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[&str]) = match controllers {
            "" => ("sys/fs/cgroup", &["cpu.max"]),
            _ if controllers.split(',').any(|name| name == "cpu") => {
                ("sys/fs/cgroup/cpu", &["cpu.cfs_quota_us", "cpu.cfs_period_us"])
            }
            _ => return None,
        };
        let of_group = |group: &Path| {
            let read = |file: &&str| read_to_string(root.join(mount).join(group).join(file)).ok();
            let text = files.iter().map(read).collect::<Option<Vec<_>>>()?.join(" ");
            let mut numbers =
                text.split_ascii_whitespace().map(|it| it.parse::<u64>().ok().filter(|n| *n > 0));
            Some(numbers.next()?? as f64 / numbers.next()?? as f64)
        };
        Path::new(path.trim_start_matches('/')).ancestors().filter_map(of_group).reduce(f64::min)
    });
    quotas.reduce(f64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(files: &[(&str, &str)]) -> Option<f64> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        quota_below(root.path())
    }

    #[test]
    fn the_smallest_quota_of_either_cgroup_version_is_found() {
        let (own, unlimited) =
            (("proc/self/cgroup", "0::/a/b\n"), ("sys/fs/cgroup/a/b/cpu.max", "max 100000\n"));
        assert_eq!(quota(&[own, unlimited]), None);
        assert_eq!(quota(&[own, unlimited, ("sys/fs/cgroup/a/cpu.max", "150000 100000\n")]), Some(1.5));
        let own = ("proc/self/cgroup", "4:cpuset:/\n3:cpu,cpuacct:/docker/x\n");
        let period = ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n");
        assert_eq!(quota(&[own, period, ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n")]), None);
        assert_eq!(quota(&[own, period, ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "25000\n")]), Some(0.25));
    }
}
