//! Backups of a standalone server: `staging` is the running server's part, `source` that of `weir backup`, and `restore` that of
//! the server which starts on the copy.
//!
//! The two processes meet only in the file system. The command asks for a backup by holding a `flock` on the metadata log's
//! directory, which takes no more than the right to read it. The server then fixes an instant in hard links, and removes them
//! once that lock is released.

pub(super) mod restore;
mod source;
pub(super) mod staging;

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use weir_metadata::properties::BrokerConfig;
use weir_storage::checkpoint::{
    CLEANER_OFFSET_CHECKPOINT, LOG_START_OFFSET_CHECKPOINT, RECOVERY_POINT_CHECKPOINT,
    REPLICATION_OFFSET_CHECKPOINT,
};
use weir_storage::log_dir::{CLEAN_SHUTDOWN_FILE, META_PROPERTIES};
use weir_storage::{DirName, TopicPartition, parse_dir_name};

pub use self::source::{BackupSource, BackupTarget};
use crate::cluster::quorum;

/// The file in the metadata directory's staging directory that ends the staging. It is empty, or says what has failed.
const OUTCOME: &str = "outcome";
/// The first file of each directory of a backup. It has a line for the backup, and one for each of its directories.
const MARKER: &str = "weir-backup";
/// The last file of each directory of a backup: an offset checkpoint with the bytes of each partition.
const MANIFEST: &str = "weir-backup-complete";
/// The name of [`MARKER`] once a server has started on the backup.
const RESTORED: &str = "weir-restored";
/// Ends `meta.properties` until then, so that a partial copy without [`MARKER`] is not taken for a server's directory.
const UNCHECKED_LINE: &[u8] = b"\nweir.backup.unchecked=true\n";

/// The files of a log directory that do not depend on the instant.
const SETTINGS_FILES: [&str; 4] =
    [META_PROPERTIES, quorum::BOOTSTRAP_FILE, super::budget::FILE_NAME, super::coordinator_sizes::FILE_NAME];
const STATE_FILES: [&str; 5] = [
    CLEAN_SHUTDOWN_FILE,
    CLEANER_OFFSET_CHECKPOINT,
    LOG_START_OFFSET_CHECKPOINT,
    RECOVERY_POINT_CHECKPOINT,
    REPLICATION_OFFSET_CHECKPOINT,
];

fn request_path(config: &BrokerConfig) -> PathBuf {
    Path::new(&config.metadata_log_dir()).join(TopicPartition::new(quorum::TOPIC, 0).dir_name())
}

/// Adds the path to an I/O error.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The entry of [`MANIFEST`] for the files that belong to no partition.
fn top_level() -> TopicPartition {
    TopicPartition::new("/", 0)
}

/// Calls `visit` with the files that a backup has of the log directory `dir`, in order: first the directory's own, and then
/// those of each partition. Their paths are relative to `dir`.
fn for_each_part(
    dir: &Path,
    mut visit: impl FnMut(TopicPartition, Vec<(PathBuf, Metadata)>) -> io::Result<()>,
) -> io::Result<()> {
    let names = |dir: &Path| {
        let names = fs::read_dir(dir).and_then(|all| all.map(|it| Ok(it?.file_name())).collect());
        let mut names: Vec<_> = names.map_err(at(dir))?;
        names.sort_unstable();
        io::Result::Ok(names)
    };
    let with_metadata = |path: PathBuf| {
        let whole = dir.join(&path);
        whole.metadata().map(|metadata| (path, metadata)).map_err(at(&whole))
    };
    let entries = names(dir)?;
    let own = entries.iter().filter(|name| SETTINGS_FILES.iter().chain(&STATE_FILES).any(|it| *name == it));
    visit(top_level(), own.map(|name| with_metadata(name.into())).collect::<io::Result<_>>()?)?;
    for name in &entries {
        if let DirName::Partition(partition) = parse_dir_name(&name.to_string_lossy())
            && dir.join(name).is_dir()
        {
            let files = names(&dir.join(name))?.into_iter().map(|it| with_metadata(Path::new(name).join(it)));
            let mut files = files.collect::<io::Result<Vec<_>>>()?;
            files.retain(|(_, metadata)| metadata.is_file());
            visit(partition, files)?;
        }
    }
    Ok(())
}
