//! Reads the files of a backup, from a running or a stopped server.

use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use weir_metadata::properties::BrokerConfig;
use weir_storage::capture::{ACTIVE_BYTES, STAGING_DIR};
use weir_storage::checkpoint::{OffsetMap, format_offsets, read_offsets};
use weir_storage::disk::Disk;
use weir_storage::log_dir::{LOCK_FILE, META_PROPERTIES};
use weir_storage::{LOG_SUFFIX, MetaProperties, TopicPartition};

use super::{MANIFEST, MARKER, OUTCOME, UNCHECKED_LINE, at, for_each_part, request_path};
use crate::cluster::quorum::inspect;
use crate::cluster::random_uuid;
use crate::server::config::directories;

const POLL_EVERY: Duration = Duration::from_millis(20);
/// How long a running server may take to notice a request, or to remove the links of the last one.
const SERVER_TIMEOUT: Duration = Duration::from_secs(30);
const IS_MEMBER: &str = "this node is a member of a cluster, so its directories hold only a part of the state. Replicas protect a \
     cluster from the loss of a node; to keep a copy of its topics elsewhere, use MirrorMaker 2";

/// Where a backup is written. Paths are relative, and a directory is added before its files.
pub trait BackupTarget {
    /// Adds a directory with the owner of `like`.
    fn add_dir(&mut self, path: &Path, like: &Metadata) -> io::Result<()>;
    /// Adds the first `length` bytes of `source`, with the owner and the time of `like`.
    fn add_file(&mut self, path: &Path, like: &Metadata, source: File, length: u64) -> io::Result<()>;
    /// Adds a small file with the owner of `like`. What was added before it must be durable first.
    fn add_marker(&mut self, path: &Path, like: &Metadata, content: &[u8]) -> io::Result<()>;
}

/// The state of a server at one instant. It stays readable until this value is dropped.
#[derive(Debug)]
pub struct BackupSource {
    /// Each log directory, and the directory to copy for it.
    dirs: Vec<(PathBuf, PathBuf)>,
    /// The outcome of a running server's staging. It is removed before any of the links.
    outcome: Option<File>,
    _locks: Vec<File>,
}

fn refuse<T>(reason: impl Into<String>) -> io::Result<T> {
    Err(io::Error::other(reason.into()))
}

impl BackupSource {
    /// Asks a running server to fix an instant, or keeps a stopped one from starting.
    ///
    /// # Errors
    /// The server is not standalone, its directories cannot be read, or it cannot fix an instant.
    pub fn open(config: &BrokerConfig) -> io::Result<Self> {
        if config.is_cluster_member() {
            return refuse(IS_MEMBER);
        }
        let (paths, mut locks, mut is_running) = (directories(config).0, Vec::new(), false);
        for path in &paths {
            let (identity, lock) = (path.join(META_PROPERTIES), path.join(LOCK_FILE));
            if !identity.try_exists().map_err(at(&identity))? {
                return refuse(format!(
                    "{} is not the log directory of a server: it has no {META_PROPERTIES}. Name the properties as for `weir server`",
                    path.display()
                ));
            } else if path.join(MARKER).exists() {
                return refuse(format!("{} is a backup itself; copy it as it is", path.display()));
            }
            let file = match File::open(&lock) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened.map_err(at(&lock))?,
            };
            match fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
                Ok(()) => locks.push(file),
                Err(Errno::AGAIN | Errno::ACCESS) => is_running = true,
                Err(errno) => return Err(at(&lock)(errno.into())),
            }
        }
        check_whole(config, &paths)?;
        let mut outcome = None;
        if is_running {
            let staging = Path::new(&config.metadata_log_dir()).join(STAGING_DIR);
            locks = vec![request(&request_path(config), &staging)?];
            outcome = Some(await_outcome(&staging, &Path::new(&config.metadata_log_dir()).join(LOCK_FILE))?);
        }
        let copied = |path: &PathBuf| if is_running { path.join(STAGING_DIR) } else { path.clone() };
        Ok(Self { dirs: paths.iter().map(|it| (it.clone(), copied(it))).collect(), outcome, _locks: locks })
    }

    /// Each log directory, with its place in the backup. A single one is the backup's own directory.
    pub fn places(&self) -> impl Iterator<Item = (&Path, PathBuf)> {
        let place =
            |index: usize| if self.dirs.len() == 1 { PathBuf::new() } else { format!("dir-{index}").into() };
        self.dirs.iter().zip(1..).map(move |((dir, _), index)| (dir.as_path(), place(index)))
    }

    /// The size of all files.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn size_bytes(&self) -> io::Result<u64> {
        let mut bytes = 0;
        for (_, dir) in &self.dirs {
            self.for_each_part(dir, |_, files| {
                bytes += files.iter().map(|(_, _, length)| length).sum::<u64>();
                Ok(())
            })?;
        }
        Ok(bytes)
    }

    /// Writes the backup.
    ///
    /// # Errors
    /// The backup is incomplete, and a server will refuse it.
    pub fn write(&self, target: &mut dyn BackupTarget) -> io::Result<()> {
        let places =
            self.places().map(|(dir, place)| format!("./{} is a copy of {dir:?}\n", place.display()));
        let marker = format!("weir backup {}\n{}", random_uuid(), String::from_iter(places));
        let like = self.dirs[0].0.join(META_PROPERTIES).metadata()?;
        target.add_dir(Path::new(""), &like)?;
        target.add_marker(Path::new(MARKER), &like, marker.as_bytes())?;
        for ((_, dir), (_, place)) in self.dirs.iter().zip(self.places()) {
            if self.dirs.len() > 1 {
                target.add_dir(&place, &like)?;
                target.add_marker(&place.join(MARKER), &like, marker.as_bytes())?;
            }
            let mut sizes = OffsetMap::new();
            let copied = self.for_each_part(dir, |partition, files| {
                if partition != super::top_level() {
                    target.add_dir(&place.join(partition.dir_name()), &like)?;
                }
                sizes.insert(partition, files.iter().map(|(_, _, length)| *length as i64).sum());
                files.iter().try_for_each(|(path, metadata, length)| {
                    if path == Path::new(META_PROPERTIES) {
                        let content = [fs::read(dir.join(path))?, UNCHECKED_LINE.into()].concat();
                        return target.add_marker(&place.join(path), metadata, &content);
                    }
                    let source = File::open(dir.join(path)).map_err(at(&dir.join(path)))?;
                    target.add_file(&place.join(path), metadata, source, *length).map_err(at(path))
                })
            });
            self.check_still_staged().and(copied)?;
            let manifest = format_offsets(sizes.iter().map(|(name, bytes)| (name, *bytes)));
            target.add_marker(&place.join(MANIFEST), &like, &manifest)?;
        }
        Ok(())
    }

    fn check_still_staged(&self) -> io::Result<()> {
        match &self.outcome {
            Some(outcome) if outcome.metadata()?.nlink() == 0 => {
                refuse("the server has ended the backup, because it was restarted or a disk is nearly full")
            }
            _ => Ok(()),
        }
    }

    /// As [`for_each_part`], with the length that each file had at the instant.
    fn for_each_part(
        &self,
        dir: &Path,
        mut visit: impl FnMut(TopicPartition, Vec<(PathBuf, Metadata, u64)>) -> io::Result<()>,
    ) -> io::Result<()> {
        let active_bytes = read_offsets(&Disk::new(), &dir.join(ACTIVE_BYTES)).map_err(io::Error::other)?;
        for_each_part(dir, |partition, files| {
            let mut files = Vec::from_iter(files.into_iter().map(|(path, it)| (path, it.clone(), it.len())));
            let active = files.iter_mut().rfind(|(path, ..)| path.to_string_lossy().ends_with(LOG_SUFFIX));
            if let Some(((.., length), bytes)) = active.zip(active_bytes.get(&partition)) {
                *length = bytes.unsigned_abs();
            }
            visit(partition, files)
        })
    }
}

/// Compares the properties with what the server has stored, because the command may lack one of its variables or overrides.
fn check_whole(config: &BrokerConfig, paths: &[PathBuf]) -> io::Result<()> {
    let read = |dir: &Path| {
        let path = dir.join(META_PROPERTIES);
        MetaProperties::parse(&fs::read(&path).map_err(at(&path))?, &path).map_err(io::Error::other)
    };
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    let node_id = read(&metadata_dir)?.node_id;
    let stored = inspect(&metadata_dir, node_id).map_err(io::Error::other)?;
    if stored.cannot_lead.is_some() {
        return refuse(IS_MEMBER);
    }
    let ids = paths.iter().map(|dir| Ok(read(dir)?.directory_id)).collect::<io::Result<Vec<_>>>()?;
    let registered = stored.image.cluster().broker(node_id).map_or(&[][..], |it| &it.log_dirs);
    match registered.iter().filter(|id| !ids.contains(&Some(**id))).count() {
        0 => Ok(()),
        count => refuse(format!(
            "log.dirs lacks {count} of the server's directories; name its properties as for `weir server`"
        )),
    }
}

/// Takes the lock that asks for a backup, at a time when the links of an earlier one are gone.
fn request(path: &Path, staging: &Path) -> io::Result<File> {
    let (file, began) = (File::open(path).map_err(at(path))?, Instant::now());
    loop {
        let obstacle = match file.try_lock() {
            Ok(()) if !staging.exists() => return Ok(file),
            Ok(()) => file.unlock().map(|()| "the server has not removed the links of the last backup")?,
            // The server takes the lock for a moment whenever it looks for a request.
            Err(TryLockError::WouldBlock) if staging.exists() => {
                return refuse("another backup is in progress");
            }
            Err(TryLockError::WouldBlock) => "another process holds a lock on the metadata log",
            Err(TryLockError::Error(error)) => return Err(at(path)(error)),
        };
        if began.elapsed() > SERVER_TIMEOUT {
            return refuse(obstacle);
        }
        sleep(POLL_EVERY);
    }
}

fn await_outcome(staging: &Path, lock: &Path) -> io::Result<File> {
    let (path, began) = (staging.join(OUTCOME), Instant::now());
    let outcome = loop {
        match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => sleep(POLL_EVERY),
            opened => break opened.map_err(at(&path))?,
        }
        if fcntl_lock(File::open(lock).map_err(at(lock))?, FlockOperation::NonBlockingLockShared).is_ok() {
            return refuse("the server has stopped; run the command again");
        } else if began.elapsed() > SERVER_TIMEOUT && !staging.exists() {
            return refuse(
                "the process that uses the log directory does not respond: it is still starting, its disk is full, or it is \
                 Kafka or a release of weir without backups",
            );
        }
    };
    match io::read_to_string(&outcome)? {
        reason if reason.is_empty() => Ok(outcome),
        reason => refuse(format!("the server cannot make a backup: {reason}")),
    }
}
