//! Checks whether the device of a directory responds.

use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// A buffer aligned for `O_DIRECT`.
#[repr(align(4096))]
struct Block([u8; 4096]);

/// Blocks while the file system of `dir` is frozen, or its device or server does not respond.
///
/// It writes one block of an unlinked file past the page cache, and forces no journal commit. An error is a response too.
pub fn probe_device(dir: &Path) {
    // On NFS, which has no `O_TMPFILE` for the test write, `statvfs` serves as the probe because it contacts the server.
    let _ = rustix::fs::statvfs(dir);
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    if let Ok(file) = rustix::fs::open(dir, flags, Mode::WUSR) {
        let _ = rustix::io::write(file, &Block([0; 4096]).0);
    }
}
