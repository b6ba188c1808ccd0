//! The memory limits of the machine and of this process's cgroups, read from
//! `/proc` and `/sys`, and which file systems should be mounted, from `/etc/fstab`.

use std::fs::{File, read_to_string};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// A limit on this process's memory, and what imposes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    pub(crate) bytes: u64,
    /// A text that names the source of this limit on the process's memory.
    pub(crate) of: &'static str,
}

/// A mount of a cgroup hierarchy that may have the memory controller.
struct Hierarchy {
    is_v2: bool,
    /// The cgroup that is mounted, named as in `/proc/self/cgroup`.
    group: PathBuf,
    mount_point: PathBuf,
}

/// The mounted hierarchies. They are read once, because a host with many containers has a long mount table.
static HIERARCHIES: LazyLock<Vec<Hierarchy>> = LazyLock::new(|| hierarchies(Path::new("/")));

/// The smallest limit on the memory of this process, `None` if the system reports none.
pub(crate) fn memory_limit() -> Option<MemoryLimit> {
    smallest(limits_below(Path::new("/"), &HIERARCHIES))
}

/// Whether less than a quarter of the machine's or a cgroup's memory is unused. The page cache counts as used.
pub(crate) fn lacks_free_memory() -> bool {
    limits_below(Path::new("/"), &HIERARCHIES).iter().any(|(limit, used)| *used > limit.bytes / 4 * 3)
}

fn smallest(limits: Vec<(MemoryLimit, u64)>) -> Option<MemoryLimit> {
    limits.into_iter().map(|(limit, _)| limit).min_by_key(|limit| limit.bytes)
}

/// The hierarchies in the mount table, and those at the usual mount points if the table has nothing there.
fn hierarchies(root: &Path) -> Vec<Hierarchy> {
    let mut found =
        Vec::from([(true, "sys/fs/cgroup"), (false, "sys/fs/cgroup/memory")].map(|(is_v2, point)| {
            Hierarchy { is_v2, group: PathBuf::from("/"), mount_point: root.join(point) }
        }));
    let Ok(table) = File::open(root.join("proc/self/mountinfo")) else { return found };
    for line in BufReader::new(table).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        let Some((mount, file_system)) = line.split_once(" - ") else { continue };
        let is_v2 = file_system.starts_with("cgroup2 ");
        let is_v1 =
            file_system.starts_with("cgroup ") && file_system.split([' ', ',']).any(|it| it == "memory");
        let mut fields = mount.split(' ').skip(3);
        if let Some((group, point)) = fields.next().zip(fields.next()).filter(|_| is_v1 || is_v2) {
            let mount_point = root.join(unescaped(point.trim_start_matches('/')));
            // A mount hides the earlier ones at its mount point.
            found.retain(|it| it.mount_point != mount_point);
            found.push(Hierarchy { is_v2, group: unescaped(group), mount_point });
        }
    }
    found
}

/// Each memory limit on this process, with the bytes that count against it.
fn limits_below(root: &Path, hierarchies: &[Hierarchy]) -> Vec<(MemoryLimit, u64)> {
    let meminfo = read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let field = |name| {
        let kib = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        kib.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
    };
    let used = |total: u64| field("MemFree:").map_or(0, |free| total.saturating_sub(free));
    let machine = field("MemTotal:").map(|bytes| (MemoryLimit { bytes, of: "the machine" }, used(bytes)));
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut limits = Vec::from_iter(machine);
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let is_v2 = controllers.is_empty();
        if is_v2 || controllers.split(',').any(|name| name == "memory") {
            limits.extend(
                hierarchies.iter().filter(|it| it.is_v2 == is_v2).flat_map(|it| it.limits(Path::new(path))),
            );
        }
    }
    limits
}

impl Hierarchy {
    /// The limits of the cgroup `own` and of its ancestors, as far as this mount shows them.
    fn limits(&self, own: &Path) -> Vec<(MemoryLimit, u64)> {
        let below_mount = match own.strip_prefix(&self.group) {
            Ok(path) if !path.starts_with("..") => path,
            // An ancestor of the cgroup namespace is mounted, and the path from there is not known.
            Err(_) if self.group.ends_with("..") => Path::new(""),
            _ => return Vec::new(),
        };
        let [limit, usage] = match self.is_v2 {
            true => ["memory.max", "memory.current"],
            false => ["memory.limit_in_bytes", "memory.usage_in_bytes"],
        };
        let read = |group: &Path, file: &str| read_to_string(self.mount_point.join(group).join(file)).ok();
        let number = |group: &Path, file: &str| read(group, file)?.trim().parse::<u64>().ok();
        let of = |group: &Path, bytes: u64| {
            (MemoryLimit { bytes, of: "the cgroup" }, number(group, usage).unwrap_or(0))
        };
        let mut limits: Vec<_> =
            below_mount.ancestors().filter_map(|group| Some(of(group, number(group, limit)?))).collect();
        // Only version 1 reports the smallest limit of all ancestors, including those that a container cannot see.
        if !self.is_v2
            && let Some(statistics) = read(below_mount, "memory.stat")
        {
            let inherited =
                statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            limits.extend(inherited.and_then(|text| text.parse().ok()).map(|bytes| of(below_mount, bytes)));
        }
        limits
    }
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

    fn limit_below(root: &Path) -> Option<MemoryLimit> {
        smallest(limits_below(root, &hierarchies(root)))
    }

    #[test]
    fn the_mount_table_says_where_a_group_is_and_which_limits_are_not_its_own() {
        let v1 = |group: &str| format!("1 2 0:3 {group} /cg\\040v1 rw - cgroup cgroup rw,cpu,memory\n");
        let v2 = |group: &str| format!("1 2 0:3 {group} /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n");
        for (mounts, own, expected) in [
            (v1("/docker/x"), "3:cpu,memory:/docker/x/service", Some(1000)),
            (v1("/docker/x"), "3:cpu,memory:/docker/x", Some(2000)),
            (v1("/docker/other"), "3:cpu,memory:/docker/x", None),
            (v2("/"), "0::/service", Some(4000)),
            (v2("/../..") + &v2("/"), "0::/service", Some(4000)),
            (v2("/../.."), "0::/service", Some(5000)),
            (v2("/"), "0::/../outside", None),
            ("no table\n".to_owned(), "0::/service", Some(4000)),
        ] {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            write(root, "cg v1/service/memory.limit_in_bytes", "1000\n");
            write(root, "cg v1/memory.limit_in_bytes", "3000\n");
            write(root, "cg v1/memory.stat", "rss 1\nhierarchical_memory_limit 2000\n");
            write(root, "sys/fs/cgroup/service/memory.max", "4000\n");
            write(root, "sys/fs/cgroup/memory.max", "5000\n");
            write(root, "proc/self/mountinfo", &mounts);
            write(root, "proc/self/cgroup", own);
            assert_eq!(limit_below(root).map(|limit| limit.bytes), expected, "{own} under {mounts}");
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
