//! Reads what the kernel reports about the captured process, such as its cgroup memory limits, into self-describing text
//! files.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use super::target::Target;

const GROUPS: &str = "/sys/fs/cgroup";
/// The names of a cgroup's memory files, in cgroup v1 and v2.
const FILES: [&str; 11] = [
    "memory.max",
    "memory.high",
    "memory.current",
    "memory.peak",
    "memory.swap.max",
    "memory.events",
    "memory.limit_in_bytes",
    "memory.usage_in_bytes",
    "memory.max_usage_in_bytes",
    "memory.failcnt",
    "memory.oom_control",
];

/// The name of each file to capture, with its content or the reason why it cannot be read.
pub(super) fn texts(target: &Target) -> Vec<(&'static str, Result<String, String>)> {
    let pid = target.pid;
    let read = |name: &str| {
        let path = format!("/proc/{pid}/{name}");
        fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))
    };
    vec![
        ("proc-status.txt", read("status")),
        ("proc-limits.txt", read("limits")),
        ("proc-smaps_rollup.txt", read("smaps_rollup")),
        ("cgroup.txt", read("cgroup").map(|groups| group(target, &groups))),
        ("machine.txt", read("maps").and_then(|maps| machine(pid, maps.lines().count()))),
    ]
}

/// The memory files of the process's cgroups, from the innermost to the root, as `grep . FILE…` prints them.
fn group(target: &Target, groups: &str) -> String {
    let mut out = groups.to_owned();
    let mut folders: Vec<(PathBuf, PathBuf)> = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (fields.next(), fields.next(), fields.next()) else {
            continue;
        };
        let base = match controllers {
            "" => PathBuf::from(GROUPS),
            _ if controllers.split(',').any(|controller| controller == "memory") => {
                Path::new(GROUPS).join("memory")
            }
            _ => continue,
        };
        let inside = Path::new(path.trim_start_matches('/'));
        // In a container, the process's cgroup path may be the host's and not be mounted. The root of the mount is then the
        // container's own cgroup.
        let inside = if base.join(inside).is_dir() { inside } else { Path::new("") };
        folders.extend(inside.ancestors().map(|folder| (base.join(folder), base.join(folder))));
    }
    // The container's own cgroup mount may show limits that this process's mount does not.
    if !target.same_mounts {
        folders.push((target.seen(Path::new(GROUPS)), Path::new(GROUPS).join("container")));
    }
    for (folder, shown) in folders {
        for file in FILES {
            let Ok(text) = fs::read_to_string(folder.join(file)) else { continue };
            for line in text.lines() {
                // Writing to a string does not fail.
                let _ = writeln!(out, "{}:{line}", shown.join(file).display());
            }
        }
    }
    out
}

fn machine(pid: u32, maps: usize) -> Result<String, String> {
    let memory = fs::read_to_string("/proc/meminfo").map_err(|error| format!("/proc/meminfo: {error}"))?;
    let limit = "/proc/sys/vm/max_map_count";
    let max_maps = fs::read_to_string(limit).map_err(|error| format!("{limit}: {error}"))?;
    let memory: String = memory
        .lines()
        .filter(|line| {
            ["MemTotal:", "MemFree:", "MemAvailable:", "SwapTotal:", "SwapFree:"]
                .iter()
                .any(|name| line.starts_with(name))
        })
        .fold(String::new(), |all, line| all + line + "\n");
    Ok(format!("{memory}vm.max_map_count = {}\n{maps} /proc/{pid}/maps\n", max_maps.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_doctor::evidence::{Bundle, FileKind};

    #[test]
    fn what_is_collected_is_understood() {
        let own = Target {
            pid: std::process::id(),
            uid: 0,
            gid: 0,
            exe: None,
            same_mounts: true,
            settings: None,
            node_id: None,
            log_dirs: Vec::new(),
        };
        // A kernel may be built without one of the files that the capture reads.
        let texts =
            texts(&own).into_iter().filter_map(|(name, text)| Some((name, std::io::Cursor::new(text.ok()?))));
        let bundle = Bundle::of_readers(texts);
        let evidence = bundle.evidence();
        for file in &evidence.files {
            assert_eq!(
                (file.kinds.as_slice(), file.problems.as_slice()),
                (&[FileKind::Kernel][..], &[][..]),
                "{file:?}"
            );
        }
        let figure = |figure: fn(&weir_doctor::evidence::Kernel) -> Option<(u64, u64)>| {
            evidence.kernel.iter().find_map(|found| figure(&found.value))
        };
        assert!(figure(|kernel| kernel.resident).is_some_and(|(bytes, _)| bytes > 1 << 20));
        assert!(figure(|kernel| kernel.machine).is_some() && figure(|kernel| kernel.max_maps).is_some());
        assert!(figure(|kernel| kernel.maps).is_some_and(|(maps, _)| maps > 10));
    }
}
