//! The files of a child JVM. It needs no writable directory to start, and what it leaves behind does not pile up.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, Mode, OFlags, StatVfsMountFlags, memfd_create, statvfs};
use tempfile::TempDir;

const PREFIX: &str = "weir-child-";
const SHARED_MEMORY: &str = "/dev/shm";
/// How often a directory is created again because another process has taken the new one for a leftover.
const ATTEMPTS: usize = 3;

/// Creates a file that is in no directory. It disappears with the last process that has it open.
pub(crate) fn in_memory(name: &str, content: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    Ok(file)
}

/// The path by which a child that inherits `file` opens it.
pub(crate) fn inherited_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// A child's private `java.io.tmpdir`, which is deleted on drop. It is locked until then, so an unlocked one is a leftover
/// of a killed process.
pub(crate) struct TemporaryDirectory {
    directory: TempDir,
    _lock: File,
}

impl TemporaryDirectory {
    /// Deletes leftovers, and creates the directory in the system's temporary directory, in `spare` or in shared memory.
    /// Returns `None` if none of them is writable.
    pub(crate) fn new(spare: Option<&Path>) -> Option<Self> {
        let parents = [Some(std::env::temp_dir()), spare.map(Path::to_owned), Some(SHARED_MEMORY.into())];
        Self::in_one_of(parents.into_iter().flatten().collect())
    }

    fn in_one_of(mut parents: Vec<PathBuf>) -> Option<Self> {
        parents.iter().for_each(|parent| delete_leftovers(parent));
        // Kafka's codecs unpack native libraries into the directory, so prefer a file system that can execute them.
        parents.sort_by_cached_key(|parent| {
            statvfs(parent).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::NOEXEC))
        });
        parents.iter().find_map(|parent| (0..ATTEMPTS).find_map(|_| Self::create(parent)))
    }

    fn create(parent: &Path) -> Option<Self> {
        let private = PermissionsExt::from_mode(0o700);
        let directory =
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent).ok()?;
        let lock = lock(directory.path())?;
        directory.path().exists().then_some(Self { directory, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// Locks `path` if it is a directory, and no link, that no process has locked.
fn lock(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    directory.try_lock().ok()?;
    Some(directory)
}

fn delete_leftovers(parent: &Path) {
    let is_own = |it: &File| it.metadata().is_ok_and(|it| it.uid() == rustix::process::geteuid().as_raw());
    for entry in parent.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())
            && let Some(_lock) = lock(&entry.path()).filter(is_own)
        {
            // The next start of a child tries again if this fails.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_that_nobody_holds_are_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let [leftover, link, other] =
            ["weir-child-left", "weir-child-link", "other"].map(|name| parent.path().join(name));
        for directory in [&leftover, &other] {
            fs::create_dir_all(directory.join("inner")).unwrap();
        }
        std::os::unix::fs::symlink(&other, &link).unwrap();
        let parents = vec![parent.path().join("missing"), parent.path().to_owned()];
        let [first, second] = [(); 2].map(|()| TemporaryDirectory::in_one_of(parents.clone()).unwrap());
        assert!(first.path().exists() && second.path().exists() && link.join("inner").exists());
        assert!(!leftover.exists());
        drop((first, second));
        assert_eq!(parent.path().read_dir().unwrap().count(), 2);
        assert!(TemporaryDirectory::in_one_of(parents[..1].to_vec()).is_none());
    }
}
