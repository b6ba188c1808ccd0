//! A private folder that is written only through its descriptor, so that no other user can redirect a write.
//!
//! Files are created exclusively, relative to the directory's descriptor and never through a link. When
//! capture runs as root, the JVM's user has access only to the subdirectory `dump.partial`, and only while it
//! writes the dump.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, fchmod, mkdirat, openat, renameat, statat, unlinkat};
use rustix::process::geteuid;

const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);
const PRIVATE_FILE: Mode = Mode::RUSR.union(Mode::WUSR);
/// The subfolder in which the JVM writes its dump.
pub(super) const INBOX: &str = "dump.partial";

/// A folder of this process's user, mode 0700.
#[derive(Debug)]
pub(super) struct Folder(File);

impl Folder {
    /// Opens the folder for a capture and makes it private. It must be empty and must not be a symbolic link.
    pub(super) fn claim(path: &Path) -> io::Result<Self> {
        let folder = Self(openat(CWD, path, NO_LINK | OFlags::DIRECTORY, Mode::empty())?.into());
        folder.check_empty()?;
        folder.make_private()?;
        // Check again that the directory is empty, because its previous owner could write to it until now.
        folder.check_empty()?;
        Ok(folder)
    }

    fn check_empty(&self) -> io::Result<()> {
        for entry in Dir::read_from(&self.0)? {
            if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
                return Err(io::Error::other("the directory is not empty; choose a new one"));
            }
        }
        Ok(())
    }

    fn make_private(&self) -> io::Result<()> {
        fchown(&self.0, Some(geteuid().as_raw()), None)?;
        Ok(fchmod(&self.0, Mode::RWXU)?)
    }

    /// Creates a file of mode 0600. It gets its name only when it is complete.
    pub(super) fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let partial = format!("{name}.partial");
        let file = openat(
            &self.0,
            &partial,
            NO_LINK | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
            PRIVATE_FILE,
        )?;
        File::from(file).write_all(text.as_bytes())?;
        Ok(renameat(&self.0, &partial, &self.0, name)?)
    }

    pub(super) fn size_of(&self, name: &str) -> u64 {
        statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW).map_or(0, |stat| stat.st_size.unsigned_abs())
    }

    /// Gives the user `uid` ownership of the subfolder [`INBOX`] while `write` runs, then moves that user's file `name` from
    /// there into the capture folder.
    pub(super) fn receive(
        &self,
        name: &str,
        uid: u32,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        mkdirat(&self.0, INBOX, Mode::RWXU)?;
        let inbox = Self(openat(&self.0, INBOX, NO_LINK | OFlags::DIRECTORY, Mode::empty())?.into());
        if uid != geteuid().as_raw() {
            fchown(&inbox.0, Some(uid), None)?;
            fchmod(&self.0, Mode::RWXU | Mode::XGRP | Mode::XOTH)?;
        }
        let written = write();
        self.make_private()?;
        inbox.make_private()?;
        let moved = written.and_then(|()| {
            let file = File::from(openat(&inbox.0, name, NO_LINK | OFlags::NONBLOCK, Mode::empty())?);
            let data = file.metadata()?;
            if !data.is_file() || data.nlink() != 1 || data.uid() != uid {
                return Err(io::Error::other(format!("{name} is not a regular file written by the JVM")));
            }
            fchmod(&file, PRIVATE_FILE)?;
            Ok(renameat(&inbox.0, name, &self.0, name)?)
        });
        // Removing the subfolder for the JVM's dump fails if it still holds an incomplete dump, which is then kept.
        let _ = unlinkat(&self.0, INBOX, AtFlags::REMOVEDIR);
        moved
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn files_are_private_and_links_are_never_followed() {
        let base = tempfile::tempdir().unwrap();
        let [path, moved, other] = ["capture", "moved", "other"].map(|name| base.path().join(name));
        fs::write(&other, "kept").unwrap();
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        let folder = Folder::claim(&path).unwrap();
        fs::rename(&path, &moved).unwrap();
        symlink(&moved, &path).unwrap();
        Folder::claim(&path).unwrap_err();
        fs::remove_file(&path).unwrap();
        folder.write("a", "text").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!((mode(&moved), mode(&moved.join("a"))), (0o700, 0o600));

        symlink(&other, moved.join("b.partial")).unwrap();
        folder.write("b", "text").unwrap_err();
        let uid = geteuid().as_raw();
        folder.receive("c", uid, || fs::write(moved.join(INBOX).join("c"), "dump")).unwrap();
        folder.receive("d", uid, || symlink(&other, moved.join(INBOX).join("d"))).unwrap_err();
        assert_eq!((folder.size_of("c"), folder.size_of("d")), (4, 0));
        assert_eq!(fs::read_to_string(other).unwrap(), "kept");
    }
}
