//! The memory and CPU limits of the machine and of this process's cgroups, read from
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

/// A mount of a cgroup hierarchy.
struct Hierarchy {
    /// The controllers of a version 1 hierarchy, among other words that commas separate. It is empty for version 2.
    controllers: String,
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

/// The smallest CPU quota of this process's cgroup and its ancestors, in processors.
pub(crate) fn cpu_quota() -> Option<f64> {
    quota_below(Path::new("/"), &HIERARCHIES)
}

fn smallest(limits: Vec<(MemoryLimit, u64)>) -> Option<MemoryLimit> {
    limits.into_iter().map(|(limit, _)| limit).min_by_key(|limit| limit.bytes)
}

/// The hierarchies in the mount table, and those at the usual mount points if the table has nothing there.
fn hierarchies(root: &Path) -> Vec<Hierarchy> {
    let mut found = Vec::from(["", "memory", "cpu"].map(|controller| Hierarchy {
        controllers: controller.to_owned(),
        group: PathBuf::from("/"),
        mount_point: root.join("sys/fs/cgroup").join(controller),
    }));
    let Ok(table) = File::open(root.join("proc/self/mountinfo")) else { return found };
    for line in BufReader::new(table).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        let Some((mount, file_system)) = line.split_once(" - ") else { continue };
        let controllers = match file_system.split_once(' ') {
            Some(("cgroup2", _)) => "",
            Some(("cgroup", source_and_options)) => source_and_options.rsplit(' ').next().unwrap_or_default(),
            _ => continue,
        };
        let mut fields = mount.split(' ').skip(3);
        if let Some((group, point)) = fields.next().zip(fields.next()) {
            let mount_point = root.join(unescaped(point.trim_start_matches('/')));
            // A mount hides the earlier ones at its mount point.
            found.retain(|it| it.mount_point != mount_point);
            found.push(Hierarchy {
                controllers: controllers.to_owned(),
                group: unescaped(group),
                mount_point,
            });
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
    let groups = own_groups(root, hierarchies, "memory");
    machine
        .into_iter()
        .chain(groups.iter().flat_map(|(hierarchy, own)| hierarchy.memory_limits(own)))
        .collect()
}

fn quota_below(root: &Path, hierarchies: &[Hierarchy]) -> Option<f64> {
    let groups = own_groups(root, hierarchies, "cpu");
    let quotas = groups
        .iter()
        .flat_map(|(hierarchy, own)| own.ancestors().filter_map(move |it| hierarchy.cpu_quota(it)));
    quotas.reduce(f64::min)
}

/// Each mount that may have `controller` and shows this process's cgroup, with the path of that cgroup below the mount point.
fn own_groups<'a>(
    root: &Path,
    hierarchies: &'a [Hierarchy],
    controller: &str,
) -> Vec<(&'a Hierarchy, PathBuf)> {
    let may_have =
        |controllers: &str| controllers.is_empty() || controllers.split(',').any(|it| it == controller);
    let mut found = Vec::new();
    for line in read_to_string(root.join("proc/self/cgroup")).unwrap_or_default().lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        for hierarchy in hierarchies.iter().filter(|it| it.is_v2() == controllers.is_empty()) {
            if may_have(controllers) && may_have(&hierarchy.controllers) {
                found.extend(hierarchy.below_mount(Path::new(path)).map(|own| (hierarchy, own.to_owned())));
            }
        }
    }
    found
}

impl Hierarchy {
    fn is_v2(&self) -> bool {
        self.controllers.is_empty()
    }

    /// The path below the mount point of the cgroup that `/proc/self/cgroup` names `group`, if this mount shows it.
    fn below_mount<'a>(&self, group: &'a Path) -> Option<&'a Path> {
        match group.strip_prefix(&self.group) {
            Ok(path) if !path.starts_with("..") => Some(path),
            // An ancestor of the cgroup namespace is mounted, and the path from there is not known.
            Err(_) if self.group.ends_with("..") => Some(Path::new("")),
            _ => None,
        }
    }

    fn read(&self, group: &Path, file: &str) -> Option<String> {
        read_to_string(self.mount_point.join(group).join(file)).ok()
    }

    /// The memory limits of the cgroup `own` and of its ancestors, as far as this mount shows them.
    fn memory_limits(&self, own: &Path) -> Vec<(MemoryLimit, u64)> {
        let [limit, usage] = match self.is_v2() {
            true => ["memory.max", "memory.current"],
            false => ["memory.limit_in_bytes", "memory.usage_in_bytes"],
        };
        let number = |group: &Path, file: &str| self.read(group, file)?.trim().parse::<u64>().ok();
        let of = |group: &Path, bytes: u64| {
            (MemoryLimit { bytes, of: "the cgroup" }, number(group, usage).unwrap_or(0))
        };
        let mut limits: Vec<_> =
            own.ancestors().filter_map(|group| Some(of(group, number(group, limit)?))).collect();
        // Above `memory.high`, the kernel throttles the cgroup until it has reclaimed enough, which anonymous memory prevents.
        for group in own.ancestors().filter(|_| self.is_v2()) {
            let high = number(group, "memory.high").map(|bytes| of(group, bytes));
            limits.extend(
                high.map(|(limit, used)| (MemoryLimit { of: "the cgroup (memory.high)", ..limit }, used)),
            );
        }
        // Only version 1 reports the smallest limit of all ancestors, including those that a container cannot see.
        if !self.is_v2()
            && let Some(statistics) = self.read(own, "memory.stat")
        {
            let inherited =
                statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            limits.extend(inherited.and_then(|text| text.parse().ok()).map(|bytes| of(own, bytes)));
        }
        limits
    }

    /// The CPU quota of one cgroup, in processors.
    fn cpu_quota(&self, group: &Path) -> Option<f64> {
        let text = match self.is_v2() {
            true => self.read(group, "cpu.max")?,
            false => {
                [self.read(group, "cpu.cfs_quota_us")?, self.read(group, "cpu.cfs_period_us")?].join(" ")
            }
        };
        let mut numbers = text.split_ascii_whitespace().map(|it| it.parse::<u64>().ok().filter(|n| *n > 0));
        Some(numbers.next()?? as f64 / numbers.next()?? as f64)
    }
}

/// The mount point in `/etc/fstab` at or above `path` on which nothing is mounted, if there is one.
pub(crate) fn missing_mount(path: &Path) -> Option<PathBuf> {
    let tables = (read_to_string("/etc/fstab").ok()?, read_to_string("/proc/self/mountinfo").ok()?);
    let path = std::path::absolute(path).ok()?;
    missing_mount_in(&tables.0, &tables.1, &path)
}

fn missing_mount_in(fstab: &str, mounted: &str, path: &Path) -> Option<PathBuf> {
    let path = without_links(path);
    let mounted: Vec<PathBuf> =
        mounted.lines().filter_map(|line| line.split_whitespace().nth(4)).map(unescaped).collect();
    fstab
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(unescaped)
        // A mounted file system is not accessed, because its server may not respond.
        .filter(|point| point.is_absolute() && !mounted.contains(point))
        .map(|point| without_links(&point))
        .find(|point| point.parent().is_some() && path.starts_with(point) && !mounted.contains(point))
}

/// Resolves the symbolic links in an absolute path whose end need not exist. A link into an unmounted volume dangles.
fn without_links(path: &Path) -> PathBuf {
    /// Linux follows no more links in one path.
    const MAX_LINKS: usize = 40;
    let follow = |path: &PathBuf| {
        path.ancestors().find_map(|link| {
            Some(
                link.parent()?
                    .join(link.read_link().ok()?)
                    .join(path.strip_prefix(link).ok()?)
                    .components()
                    .collect(),
            )
        })
    };
    let path =
        std::iter::successors(Some(path.to_owned()), follow).take(MAX_LINKS).last().unwrap_or_default();
    let normalize = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
    path.ancestors().find_map(normalize).map_or_else(|| path.clone(), |it| it.components().collect())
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

    #[test]
    fn a_symbolic_link_neither_hides_a_missing_mount_nor_invents_one() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().canonicalize().unwrap();
        let (volume, link) = (root.join("volume"), root.join("link"));
        std::fs::create_dir(&volume).unwrap();
        std::os::unix::fs::symlink(&volume, &link).unwrap();
        let mounted = format!("30 22 8:17 / {} rw - ext4 /dev/sdb1 rw\n", volume.display());
        let dangling = root.join("dangling");
        std::os::unix::fs::symlink("volume/inside", &dangling).unwrap();
        for (point, path) in [(&volume, &link), (&link, &volume), (&link, &link), (&volume, &dangling)] {
            let fstab = format!("/dev/sdb1 {} ext4 nofail 0 2\n", point.display());
            assert_eq!(missing_mount_in(&fstab, "", &path.join("kafka/data")), Some(volume.clone()));
            assert_eq!(missing_mount_in(&fstab, &mounted, &path.join("kafka/data")), None);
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

    #[test]
    fn the_smallest_cpu_quota_of_either_version_is_found_at_any_mount_point() {
        let quota = |files: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            for (name, text) in files {
                write(root.path(), name, text);
            }
            quota_below(root.path(), &hierarchies(root.path()))
        };
        let (own, unlimited) =
            (("proc/self/cgroup", "0::/a/b\n"), ("sys/fs/cgroup/a/b/cpu.max", "max 100000\n"));
        assert_eq!(quota(&[own, unlimited]), None);
        assert_eq!(quota(&[own, unlimited, ("sys/fs/cgroup/a/cpu.max", "150000 100000\n")]), Some(1.5));
        let own = ("proc/self/cgroup", "4:cpuset:/\n3:cpu,cpuacct:/docker/x\n");
        let period = ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n");
        assert_eq!(quota(&[own, period, ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n")]), None);
        assert_eq!(quota(&[own, period, ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "25000\n")]), Some(0.25));
        let mounts = ("proc/self/mountinfo", "1 2 0:3 /docker /cg rw - cgroup cgroup rw,cpu,cpuacct\n");
        let files =
            [own, mounts, ("cg/x/cpu.cfs_period_us", "100000\n"), ("cg/x/cpu.cfs_quota_us", "50000\n")];
        assert_eq!(quota(&files), Some(0.5));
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
        write(root, "sys/fs/cgroup/a/b/memory.high", "4096\n");
        assert_eq!(limit_below(root), limit(4096, "the cgroup (memory.high)"));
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
