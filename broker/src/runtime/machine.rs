//! The memory limits of the machine and of this process's cgroups, read from
//! `/proc` and `/sys`, and which file systems should be mounted, from `/etc/fstab`.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// A limit on this process's memory, and what imposes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    pub(crate) bytes: u64,
    /// A text that names the source of this limit on the process's memory.
    pub(crate) of: &'static str,
}

/// The smallest limit on the memory of this process, `None` if the system reports none.
pub(crate) fn memory_limit() -> Option<MemoryLimit> {
    limit_below(Path::new("/"))
}

/// Whether less than a quarter of the machine's or a cgroup's memory is unused. The page cache counts as used.
pub(crate) fn lacks_free_memory() -> bool {
    limits_below(Path::new("/")).iter().any(|(limit, used)| *used > limit.bytes / 4 * 3)
}

fn limit_below(root: &Path) -> Option<MemoryLimit> {
    limits_below(root).into_iter().map(|(limit, _)| limit).min_by_key(|limit| limit.bytes)
}

/// Each memory limit on this process, with the bytes that count against it.
fn limits_below(root: &Path) -> Vec<(MemoryLimit, u64)> {
    let meminfo = read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let field = |name| {
        let kib = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        kib.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
    };
    let used = |total: u64| field("MemFree:").map_or(0, |free| total.saturating_sub(free));
    let machine = field("MemTotal:").map(|bytes| (MemoryLimit { bytes, of: "the machine" }, used(bytes)));
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let grouped = groups.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        match controllers {
            "" => limits_of_group(&root.join("sys/fs/cgroup"), path, ["memory.max", "memory.current"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                let files = ["memory.limit_in_bytes", "memory.usage_in_bytes"];
                limits_of_group(&root.join("sys/fs/cgroup/memory"), path, files)
            }
            _ => Vec::new(),
        }
    });
    machine.into_iter().chain(grouped).collect()
}

/// The limits of a cgroup and of its ancestors. Inside a container, the path may be a host path that does not exist
/// there. The mount point itself is then the cgroup.
fn limits_of_group(mount: &Path, path: &str, [limit, usage]: [&str; 2]) -> Vec<(MemoryLimit, u64)> {
    let read = |group: &Path, file| read_to_string(mount.join(group).join(file)).ok()?.trim().parse().ok();
    let of = |group| {
        Some((MemoryLimit { bytes: read(group, limit)?, of: "the cgroup" }, read(group, usage).unwrap_or(0)))
    };
    Path::new(path.trim_start_matches('/')).ancestors().filter_map(of).collect()
}

/// The mount point in `/etc/fstab` at or above `path` on which nothing is mounted, if there is one.
pub(crate) fn missing_mount(path: &Path) -> Option<PathBuf> {
    let tables = (read_to_string("/etc/fstab").ok()?, read_to_string("/proc/self/mountinfo").ok()?);
    let path = std::path::absolute(path).ok()?;
    missing_mount_in(&tables.0, &tables.1, &path)
}

fn missing_mount_in(fstab: &str, mounted: &str, path: &Path) -> Option<PathBuf> {
    let mounted: Vec<PathBuf> =
        mounted.lines().filter_map(|line| line.split_whitespace().nth(4)).map(unescaped).collect();
    fstab
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(unescaped)
        .filter(|point| point.is_absolute() && point.parent().is_some() && path.starts_with(point))
        .find(|point| !mounted.contains(point))
}

/// Decodes a path from `/etc/fstab` or the kernel's mount table, in which a field separator is written as `\\` and three
/// octal digits.
fn unescaped(field: &str) -> PathBuf {
    let mut path = String::new();
    let mut rest = field;
    while let Some((before, after)) = rest.split_once('\\') {
        path.push_str(before);
        let code = after.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match code {
            Some(code) => path.push(char::from(code)),
            None => path.push('\\'),
        }
        rest = if code.is_some() { &after[3..] } else { after };
    }
    path.push_str(rest);
    PathBuf::from(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_that_is_not_mounted_is_found_above_a_path() {
        let fstab = "# <file system> <mount point>\nUUID=1 / ext4 defaults 0 1\n/dev/sdb1 /mnt/disk ext4 nofail 0 2\n\
                     /dev/sdc1 /mnt/two\\040words xfs defaults 0 2\nUUID=2 none swap sw 0 0\n";
        let root = "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n";
        let disk = "30 22 8:17 / /mnt/disk rw - ext4 /dev/sdb1 rw\n31 22 8:33 / /mnt/two\\040words rw - xfs /dev/sdc1 rw\n";
        let missing = |mounted: &str, path: &str| missing_mount_in(fstab, mounted, Path::new(path));
        assert_eq!(missing(root, "/mnt/disk/kafka/logs"), Some(PathBuf::from("/mnt/disk")));
        assert_eq!(missing(root, "/mnt/disk"), Some(PathBuf::from("/mnt/disk")));
        assert_eq!(missing(root, "/mnt/two words/a"), Some(PathBuf::from("/mnt/two words")));
        for path in ["/var/lib/kafka", "/mnt/disk2", "/mnt", "/"] {
            assert_eq!(missing(root, path), None, "{path}");
        }
        let all = format!("{root}{disk}");
        for path in ["/mnt/disk/kafka/logs", "/mnt/two words/a"] {
            assert_eq!(missing(&all, path), None, "{path}");
        }
    }

    fn write(root: &Path, name: &str, text: &str) {
        let path = root.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    #[test]
    fn the_smallest_of_machine_and_groups_is_the_limit() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let limit = |bytes, of| Some(MemoryLimit { bytes, of });
        assert_eq!(limit_below(root), None);
        write(root, "proc/meminfo", "MemTotal:        1024 kB\nMemFree:    1 kB\n");
        assert_eq!(limit_below(root), limit(1 << 20, "the machine"));
        write(root, "proc/self/cgroup", "0::/a/b\n");
        write(root, "sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(limit_below(root), limit(1 << 20, "the machine"));
        write(root, "sys/fs/cgroup/a/memory.max", "65536\n");
        assert_eq!(limit_below(root), limit(65_536, "the cgroup"));
    }

    #[test]
    fn groups_of_the_first_version_and_paths_of_the_host_are_understood() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        write(root, "proc/self/cgroup", "3:cpu,memory:/docker/x\n2:pids:/docker/x\n");
        write(root, "sys/fs/cgroup/memory/memory.limit_in_bytes", "4096\n");
        assert_eq!(limit_below(root), Some(MemoryLimit { bytes: 4096, of: "the cgroup" }));
    }
}
