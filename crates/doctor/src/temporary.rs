//! Where large temporary files go.
//!
//! A file on tmpfs is charged to the cgroup, so it could get a broker in the same container killed.

use std::env;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

use crate::format::human;
use crate::language::{Text, text};
use crate::terminal::plain;

/// Disk space that is left to others: the doctor may run beside a broker.
const SPARE_BYTES: u64 = 16 << 20;
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;

/// Returns the directory for temporary files, which is `TMPDIR` if that is set. Otherwise it is `/tmp`, or `/var/tmp` if
/// `/tmp` is in memory and `/var/tmp` is a writable directory on disk.
pub(crate) fn directory() -> PathBuf {
    let usual = env::temp_dir();
    if env::var_os("TMPDIR").is_some() { usual } else { prefer_disk(usual, Path::new("/var/tmp")) }
}

/// The name of a temporary directory, with a warning if it is in memory.
pub(crate) fn describe(directory: &Path) -> Text {
    let place = plain(&directory.display().to_string());
    match is_in_memory(directory) {
        false => place.into(),
        true => text!(
            "{place}, which is in memory and counts toward a container's limit; set TMPDIR to a directory on a disk to avoid that",
            "{place}；该目录位于内存中，会计入容器的内存限制；把 TMPDIR 设为磁盘上的目录即可避免"
        ),
    }
}

/// A file without a name, so that nothing remains after any kind of exit.
pub(crate) fn file() -> io::Result<File> {
    tempfile::tempfile_in(directory())
        .map_err(|error| io::Error::other(format!("cannot create a temporary file (set TMPDIR): {error}")))
}

/// Copies `input` into a temporary file, so that it can be read with random access.
pub(crate) fn spool(input: &mut dyn Read) -> io::Result<File> {
    let mut file = file()?;
    io::copy(input, &mut file)?;
    file.rewind()?;
    Ok(file)
}

/// Fails unless `file` can grow by `bytes`. Exceeding `ulimit -f` would raise a signal instead of returning an error.
pub(crate) fn check_space(file: &File, bytes: u64) -> io::Result<()> {
    let needed = file.metadata()?.len().saturating_add(bytes);
    if let Some(limit) = getrlimit(Resource::Fsize).current.filter(|limit| *limit < needed) {
        return Err(io::Error::other(format!("ulimit -f allows only {}", human(limit))));
    }
    let disk = rustix::fs::fstatvfs(file)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if disk.f_blocks > 0 && free < bytes.saturating_add(SPARE_BYTES) {
        return Err(io::Error::other(format!("only {} is free", human(free))));
    }
    Ok(())
}

fn prefer_disk(usual: PathBuf, other: &Path) -> PathBuf {
    // Check that `/var/tmp` is writable, because a container's root file system may be read-only.
    let is_better = is_in_memory(&usual) && !is_in_memory(other) && tempfile::tempfile_in(other).is_ok();
    if is_better { other.to_path_buf() } else { usual }
}

fn is_in_memory(directory: &Path) -> bool {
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
