//! The folder for the evidence: new, outside Kafka's directories, and on a file system with enough space.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use weir_doctor::format::{exact, human};

use super::folder::Folder;
use super::target::Target;

/// The most entries of a directory that are checked for signs of a Kafka log directory.
const MAX_ENTRIES: usize = 100_000;
/// Files that only a Kafka log directory has.
const MARKS: [&str; 4] = [
    "meta.properties",
    "recovery-point-offset-checkpoint",
    "replication-offset-checkpoint",
    "log-start-offset-checkpoint",
];
/// The percentage of a file system that a heap dump must leave free if the broker's log directories are on that file system.
const KEEP_FREE_PERCENT: u64 = 5;

/// The folder of a capture.
#[derive(Debug)]
pub(crate) struct Place {
    path: PathBuf,
    pub(super) folder: Folder,
}

impl Place {
    /// Creates the directory, which only the caller can read, or takes over an empty one.
    ///
    /// # Errors
    /// If the directory is inside a Kafka log directory, is not empty, cannot be created, or is not visible
    /// to a JVM that must write a dump into it.
    pub(crate) fn make(dir: &Path, target: &Target, for_dump: bool) -> Result<Self, String> {
        let shown = dir.display();
        let path = std::path::absolute(dir).map_err(|error| format!("{shown}: {error}"))?;
        if path.to_string_lossy().contains(['"', '\n']) {
            return Err(format!(
                "{shown}: jcmd does not accept a path with a quotation mark or a line break"
            ));
        }
        let path: PathBuf = path.components().collect();
        let own = rustix::process::geteuid().as_raw();
        let is_foreign_link = |part: &&Path| {
            fs::symlink_metadata(part).is_ok_and(|data| data.is_symlink() && own == 0 && data.uid() != 0)
        };
        if let Some(link) = path.ancestors().find(is_foreign_link) {
            return Err(format!("{} is another user's symbolic link; use the real path", link.display()));
        }
        let existing = path
            .ancestors()
            .find(|ancestor| fs::symlink_metadata(ancestor).is_ok())
            .unwrap_or(Path::new("/"));
        // Guard against `..` after a missing directory: a path such as `new/../logs` would lead into Kafka's logs once `new`
        // is created.
        let to_make = path.strip_prefix(existing).unwrap_or(&path);
        if to_make.components().any(|part| part == Component::ParentDir) {
            return Err(format!("{shown}: the path has .. after a directory that does not exist"));
        }
        let existing = existing.canonicalize().map_err(|error| format!("{}: {error}", existing.display()))?;
        if let Some(reason) = belongs_to_kafka(&existing, target) {
            return Err(format!(
                "refusing to write to {shown}: {reason}. A dump there could fill the broker's disk; choose another directory"
            ));
        }
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        }
        match fs::DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(format!("{shown}: {error}")),
        }
        if path.is_symlink() {
            return Err(format!("{shown} is a symbolic link; use the real path"));
        }
        let folder = Folder::claim(&path).map_err(|error| format!("{shown}: {error}"))?;
        let path = path.canonicalize().map_err(|error| format!("{shown}: {error}"))?;
        if for_dump && !target.sees(&path) {
            let _ = fs::remove_dir(&path);
            return Err(format!(
                "process {} cannot access {} because it has its own file system, as in a container, and the JVM writes the dump \
                 itself: run this command inside the container, use a directory that has the same path for both, or pass \
                 --no-dump",
                target.pid,
                path.display()
            ));
        }
        Ok(Self { path, folder })
    }

    /// The directory's absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The reason why a dump of `heap_bytes` of heap does not fit in this directory, or `None` if it fits.
    pub(crate) fn space_shortage_for(&self, heap_bytes: u64, target: &Target) -> Option<String> {
        let space = match rustix::fs::statvfs(&self.path) {
            Ok(space) => space,
            Err(error) => {
                return Some(format!("cannot determine the free space in {}: {error}", self.path.display()));
            }
        };
        let device = |path: &Path| fs::metadata(path).ok().map(|data| data.dev());
        let here = device(&self.path);
        let shared = target.log_dirs.iter().find(|dir| device(&target.seen(dir)) == here);
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        let keep = if shared.is_some() {
            space.f_blocks.saturating_mul(space.f_frsize) / 100 * KEEP_FREE_PERCENT
        } else {
            0
        };
        let need = dump_bytes(heap_bytes);
        if need.saturating_add(keep) <= free {
            return None;
        }
        let why = shared.map_or(String::new(), |dir| {
            format!(", and {} bytes must stay free for the broker's logs in {}", exact(keep), dir.display())
        });
        Some(format!(
            "not enough space for the heap dump: {} bytes are free in {}, but the dump of a heap with {} bytes in use ({}) may \
             need {}{why}",
            exact(free),
            self.path.display(),
            exact(heap_bytes),
            human(heap_bytes),
            exact(need),
        ))
    }
}

/// The estimated maximum size of a dump. A reference takes 4 bytes in the heap, but 8 in a dump.
fn dump_bytes(heap_bytes: u64) -> u64 {
    heap_bytes.saturating_add(heap_bytes / 2).saturating_add(16 << 20)
}

/// The evidence that `existing` is a Kafka log directory or is inside one, if there is any.
fn belongs_to_kafka(existing: &Path, target: &Target) -> Option<String> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|data| (data.dev(), data.ino()));
    for ancestor in existing.ancestors() {
        let here = identity(ancestor);
        if let Some(dir) =
            target.log_dirs.iter().find(|dir| here.is_some() && identity(&target.seen(dir)) == here)
        {
            return Some(format!(
                "it is inside {}, a log directory of process {}",
                dir.display(),
                target.pid
            ));
        }
        if let Some(mark) = MARKS.iter().find(|mark| ancestor.join(mark).exists()) {
            return Some(format!("{} is a Kafka log directory: it contains {mark}", ancestor.display()));
        }
        if let Some(segment) = segment(ancestor) {
            return Some(format!("{} is a Kafka log directory: it contains {segment}", ancestor.display()));
        }
    }
    // The new capture directory might be created directly in a Kafka log directory, next to the partition directories.
    let entries = fs::read_dir(existing).ok()?;
    entries.take(MAX_ENTRIES).filter_map(Result::ok).find_map(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let (_, number) = name.rsplit_once('-')?;
        let is_partition = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        let segment = is_partition.then(|| segment(&entry.path())).flatten()?;
        Some(format!("{} is a Kafka log directory: it contains {name}/{segment}", existing.display()))
    })
}

/// The name of a log segment in `folder`, if there is one: twenty digits and `.log`.
fn segment(folder: &Path) -> Option<String> {
    let entries = fs::read_dir(folder).ok()?;
    entries.take(MAX_ENTRIES).filter_map(Result::ok).find_map(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let digits = name.strip_suffix(".log")?;
        (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(log_dirs: Vec<PathBuf>) -> Target {
        Target {
            pid: std::process::id(),
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            exe: None,
            same_mounts: true,
            settings: None,
            node_id: None,
            log_dirs,
        }
    }

    #[test]
    fn no_folder_of_kafkas_is_written_to() {
        let temporary = tempfile::tempdir().unwrap();
        let logs = temporary.path().join("logs");
        let partition = logs.join("t-0");
        fs::create_dir_all(&partition).unwrap();
        let link = temporary.path().join("link");
        std::os::unix::fs::symlink(&logs, &link).unwrap();
        let known = target(vec![logs.clone()]);
        for dir in [logs.clone(), logs.join("new"), partition.join("deep/er"), link.join("new"), link.clone()]
        {
            let error = Place::make(&dir, &known, true).unwrap_err();
            assert!(
                error.contains("it is inside") && error.contains("a log directory of process"),
                "{error}"
            );
        }
        // If the captured process reveals no log directories, a Kafka log directory must still be recognized by the files in
        // it.
        let unknown = target(Vec::new());
        fs::write(partition.join("00000000000000000042.log"), b"").unwrap();
        for (dir, mark) in [
            (logs.join("new"), "t-0/00000000000000000042.log"),
            (partition.join("new"), "00000000000000000042.log"),
        ] {
            let error = Place::make(&dir, &unknown, true).unwrap_err();
            assert!(error.contains(mark), "{error}");
        }
        fs::write(logs.join("meta.properties"), b"").unwrap();
        let error = Place::make(&logs.join("a/b"), &unknown, true).unwrap_err();
        assert!(error.contains("it contains meta.properties"), "{error}");
        assert!(!logs.join("a").exists() && !logs.join("new").exists());
        // Indirect paths are refused too: through a missing directory, and through `..` of an existing one.
        for dir in ["absent/../logs/new", "absent/deep/../../link/new", "link/../logs/new", "./logs/./new"] {
            Place::make(&temporary.path().join(dir), &known, true).unwrap_err();
            assert!(!logs.join("new").exists() && !temporary.path().join("absent").exists(), "{dir}");
        }
        Place::make(&temporary.path().join("beside/it"), &known, true).unwrap();
    }

    #[test]
    fn the_folder_is_new_or_empty_and_nobody_elses() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("capture");
        let place = Place::make(&dir, &target(Vec::new()), true).unwrap();
        assert_eq!(fs::metadata(place.path()).unwrap().mode() & 0o777, 0o700);
        Place::make(&dir, &target(Vec::new()), true).unwrap();
        fs::write(dir.join("x"), b"").unwrap();
        let error = Place::make(&dir, &target(Vec::new()), true).unwrap_err();
        assert!(error.contains("is not empty"), "{error}");
        assert!(Place::make(&dir.join("x/y"), &target(Vec::new()), true).is_err());
    }

    #[test]
    fn a_dump_without_room_is_refused_with_both_numbers() {
        let temporary = tempfile::tempdir().unwrap();
        let place = Place::make(&temporary.path().join("capture"), &target(Vec::new()), true).unwrap();
        let error = place.space_shortage_for(1 << 60, &target(Vec::new())).unwrap();
        assert!(
            error.contains("a heap with 1,152,921,504,606,846,976 bytes") && error.contains("bytes are free"),
            "{error}"
        );
        assert!(place.space_shortage_for(0, &target(Vec::new())).is_none());
        // A file system that holds the broker's logs must keep more space free.
        let space = rustix::fs::statvfs(place.path()).unwrap();
        let free = space.f_bavail * space.f_frsize;
        let heap = (free.saturating_sub(32 << 20)) / 3 * 2;
        let beside = target(vec![temporary.path().to_path_buf()]);
        let error = place.space_shortage_for(heap, &beside).unwrap();
        assert!(error.contains("must stay free for the broker's logs"), "{error}");
    }
}
