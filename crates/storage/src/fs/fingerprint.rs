//! Detects that files have changed, without reading them.
//!
//! A fingerprint is a hash of each file's inode number, size, modification time and change time. The kernel sets the change
//! time whenever a file is written, truncated or renamed and whenever a directory gains or loses an entry, and no program can
//! set it back. Two changes within one tick of the file system's clock can get the same time, so a fingerprint proves
//! something only if it [is older than](Fingerprint::is_older_than) a time that was read from that clock before it was taken.

use std::hash::Hasher;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use siphasher::sip::SipHasher13;

/// The `statfs` types of ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs. A network or FUSE file system may report cached or
/// invented change times.
const LOCAL_FILE_SYSTEMS: [u32; 7] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0x2FC1_2FC1, 0xF2F5_2010, 0x0102_1994, 0x794C_7630];

/// Whether the file system of `path` is known to be local, and so to keep exact change times.
pub(crate) fn is_local(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|stat| LOCAL_FILE_SYSTEMS.contains(&(stat.f_type as u32)))
}

/// A time of a file system's clock, in seconds and nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeTime(i64, i64);

impl ChangeTime {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        std::fs::metadata(path).map(|file| Self(file.ctime(), file.ctime_nsec()))
    }
}

/// The fingerprint of a sequence of files.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fingerprint {
    hasher: SipHasher13,
    newest: ChangeTime,
}

impl Fingerprint {
    /// Adds a file or a directory, and returns its size in bytes.
    pub(crate) fn add(&mut self, path: &Path) -> io::Result<u64> {
        let file = std::fs::metadata(path)?;
        self.hasher.write(&file.ino().to_be_bytes());
        self.hasher.write(&file.len().to_be_bytes());
        for time in [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()] {
            self.hasher.write(&time.to_be_bytes());
        }
        self.newest = self.newest.max(ChangeTime(file.ctime(), file.ctime_nsec()));
        Ok(file.len())
    }

    /// The hash of the files that were added so far.
    pub(crate) fn value(&self) -> u64 {
        self.hasher.finish()
    }

    /// Whether every file was last changed before `time`.
    pub(crate) fn is_older_than(&self, time: ChangeTime) -> bool {
        self.newest < time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_not_older_than_its_own_change_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut fingerprint = Fingerprint::default();
        fingerprint.add(file.path()).unwrap();
        let ChangeTime(seconds, nanoseconds) = ChangeTime::of(file.path()).unwrap();
        assert!(!fingerprint.is_older_than(ChangeTime(seconds, nanoseconds)));
        assert!(fingerprint.is_older_than(ChangeTime(seconds, nanoseconds + 1)));
    }

    #[test]
    fn an_unknown_file_system_is_not_trusted() {
        assert!(!is_local(Path::new("/proc")));
    }
}
