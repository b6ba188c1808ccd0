//! Where large temporary files go.
//!
//! A file on tmpfs is charged to the cgroup, so it could get a broker in the same container killed.

use std::env;
use std::path::{Path, PathBuf};

const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;

/// Returns the directory for temporary files, which is `TMPDIR` if that is set. Otherwise it is `/tmp`, or `/var/tmp` if
/// `/tmp` is in memory and `/var/tmp` is a writable directory on disk.
pub(crate) fn directory() -> PathBuf {
    let usual = env::temp_dir();
    if env::var_os("TMPDIR").is_some() { usual } else { prefer_disk(usual, Path::new("/var/tmp")) }
}

fn prefer_disk(usual: PathBuf, other: &Path) -> PathBuf {
    // Check that `/var/tmp` is writable, because a container's root file system may be read-only.
    let is_better = is_in_memory(&usual) && !is_in_memory(other) && tempfile::tempfile_in(other).is_ok();
    if is_better { other.to_path_buf() } else { usual }
}

pub(crate) fn is_in_memory(directory: &Path) -> bool {
    rustix::fs::statfs(directory).is_ok_and(|stat| matches!(stat.f_type as u32, TMPFS_MAGIC | RAMFS_MAGIC))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usable_disk_is_preferred_to_memory() {
        let (memory, other) = (Path::new("/dev/shm"), tempfile::tempdir().unwrap());
        assert!(is_in_memory(memory));
        let expected = if is_in_memory(other.path()) { memory } else { other.path() };
        assert_eq!(prefer_disk(memory.to_path_buf(), other.path()), expected);
        assert_eq!(prefer_disk(memory.to_path_buf(), &other.path().join("missing")), memory);
        assert_eq!(prefer_disk(other.path().to_path_buf(), memory), other.path());
    }
}
