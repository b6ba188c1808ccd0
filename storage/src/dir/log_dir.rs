//! One log directory: its lock, `meta.properties`, the clean-shutdown marker and the log start checkpoint.
//!
//! Invariant: [`LogDir::lock`] takes the lock before any other byte in the directory is read or written. The lock is the one a
//! JVM broker takes (a POSIX record lock on `.lock`), so the two exclude each other. Such locks belong to a process, so an
//! in-process table prevents one process from locking a directory twice.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use rustix::fs::{FlockOperation, fcntl_lock};

use weir_protocol::wire::Uuid;

use crate::dir::backlog::RecoveryBacklog;
use crate::dir::checkpoint::{self, LOG_START_OFFSET_CHECKPOINT, OffsetMap};
use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::fs::reserve::{Need, Reserve, ReserveGuard};
use crate::sync::rank::{CHECKPOINTING, DIR_LOCK, LOG_STARTS_FILE};
use crate::sync::{Mutex, MutexGuard, RwLock};
use crate::topic_partition::TopicPartition;

/// The file whose lock shows that a directory is in use.
pub const LOCK_FILE: &str = ".lock";
/// The file that names the cluster and the node that own the directory.
pub const META_PROPERTIES: &str = "meta.properties";
/// The marker file that a clean shutdown writes last. Startup removes it before its first write.
pub const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";

const SMALL_FILE_LIMIT_BYTES: u64 = 1 << 20;

/// Directories locked by this process: (device, inode).
static LOCKED: LazyLock<Mutex<HashSet<(u64, u64)>>> = LazyLock::new(Mutex::default);

/// `meta.properties`, version 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaProperties {
    /// The `cluster.id` of the cluster that owns the log directory.
    pub cluster_id: String,
    /// The `node.id` of the node that owns the log directory.
    pub node_id: i32,
    /// `directory.id`; absent in directories of old releases.
    pub directory_id: Option<Uuid>,
    /// All other properties in `meta.properties`. They are preserved when the file is rewritten.
    pub other: BTreeMap<String, String>,
}

impl MetaProperties {
    /// Reads the content of the file. Input is untrusted.
    ///
    /// # Errors
    /// [`StorageError::MetaProperties`], whose message says how to fix it.
    pub fn parse(bytes: &[u8], path: &Path) -> Result<Self, StorageError> {
        let fail = |reason: String| StorageError::MetaProperties { path: path.to_path_buf(), reason };
        let fix = "restore the file from another log directory of this node (only directory.id differs), \
             or, if the directory holds no data that you need, remove it so that it is formatted again";
        let text = std::str::from_utf8(bytes).map_err(|_| fail(format!("it is not text; {fix}")))?;
        let mut values = parse_properties(text);
        if values.is_empty() {
            return Err(fail(format!("it is empty; {fix}")));
        }
        let version = values.remove("version").ok_or_else(|| fail(format!("it has no version; {fix}")))?;
        match version.as_str() {
            "0" => {
                return Err(fail(
                    "it has version 0, so the directory belongs to a ZooKeeper-mode broker; migrate its \
                     cluster to KRaft with Kafka 3.9 first, or use another directory"
                        .to_owned(),
                ));
            }
            "1" => {}
            other => return Err(fail(format!("unknown version {other:?}; only version 1 is supported"))),
        }
        let node = values.remove("node.id").ok_or_else(|| fail(format!("it has no node.id; {fix}")))?;
        let node_id = node
            .parse()
            .ok()
            .filter(|id: &i32| *id >= 0)
            .ok_or_else(|| fail(format!("node.id={node:?} is not a node id; {fix}")))?;
        let cluster_id =
            values.remove("cluster.id").ok_or_else(|| fail(format!("it has no cluster.id; {fix}")))?;
        let directory_id = match values.remove("directory.id") {
            None => None,
            Some(text) => Some(
                text.parse()
                    .map_err(|_| fail(format!("directory.id={text:?} is not a directory id; {fix}")))?,
            ),
        };
        Ok(Self { cluster_id, node_id, directory_id, other: values })
    }

    /// Serializes the properties as a version 1 file.
    pub fn format(&self) -> Vec<u8> {
        // Kafka writes the date on the second comment line. weir's first release wrote no second comment line, which is how
        // its log directories are recognized.
        let mut text = String::from("#\n#weir\n");
        let mut line = |key: &str, value: &str| {
            let _ = writeln!(text, "{}={}", escape(key, true), escape(value, false));
        };
        line("cluster.id", &self.cluster_id);
        if let Some(directory_id) = self.directory_id {
            line("directory.id", &directory_id.to_string());
        }
        line("node.id", &self.node_id.to_string());
        line("version", "1");
        for (key, value) in &self.other {
            line(key, value);
        }
        text.into_bytes()
    }
}

fn escape(text: &str, is_key: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (index, c) in text.chars().enumerate() {
        match c {
            '\\' | '=' | ':' | '#' | '!' => out.extend(['\\', c]),
            ' ' if is_key || index == 0 => out.push_str("\\ "),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c => out.push(c),
        }
    }
    out
}

/// Parses the subset of the Java properties format that these files use: comments, `key=value`, `key:value`, backslashes.
fn parse_properties(text: &str) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for line in text.lines() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let (mut key, mut value, mut in_value, mut escaped) = (String::new(), String::new(), false, false);
        for c in line.chars() {
            let target = if in_value { &mut value } else { &mut key };
            if escaped {
                escaped = false;
                target.push(match c {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    other => other,
                });
            } else if c == '\\' {
                escaped = true;
            } else if !in_value && (c == '=' || c == ':') {
                in_value = true;
            } else {
                target.push(c);
            }
        }
        values.insert(key.trim().to_owned(), value.trim().to_owned());
    }
    values
}

/// Returns the broker epoch in a clean-shutdown marker file. Returns `None` if the file is empty, as old releases wrote it,
/// or is not readable as JSON. Input is untrusted.
pub fn parse_clean_shutdown(bytes: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let after = text.split_once("\"brokerEpoch\"")?.1.trim_start().strip_prefix(':')?.trim_start();
    let end = after.find(|c: char| !c.is_ascii_digit() && c != '-').unwrap_or(after.len());
    after.get(..end)?.parse().ok()
}

/// The lock file of a directory that is in use, and the directory's identity.
#[derive(Debug)]
struct Lock {
    file: File,
    identity: (u64, u64),
}

/// Identifies a directory, whatever its path.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Creates the directory if it is missing, and locks it.
fn acquire(disk: &Disk, path: &Path) -> Result<Lock, StorageError> {
    let made = disk.create_dir_all(path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            io::Error::new(io::ErrorKind::NotADirectory, "it exists but is not a directory")
        }
        _ => error,
    });
    made.context("create", path)?;
    let lock_path = path.join(LOCK_FILE);
    let identity = identity(path).context("stat", path)?;
    // Check this process's own list of locked directories first, because opening and closing the lock file would release a
    // POSIX lock that this process already holds on it.
    if !LOCKED.lock().insert(identity) {
        return Err(StorageError::DirLocked { path: path.to_path_buf() });
    }
    let locked = disk.open_write(&lock_path).context("open", &lock_path).and_then(|file| {
        match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => {
                Err(StorageError::DirLocked { path: path.to_path_buf() })
            }
            Err(errno) => Err(io::Error::from(errno)).context("lock", &lock_path),
        }
    });
    match locked {
        Ok(file) => Ok(Lock { file, identity }),
        Err(error) => {
            LOCKED.lock().remove(&identity);
            Err(error)
        }
    }
}

/// A log directory whose lock is held, or one that is offline.
#[derive(Debug)]
pub struct LogDir {
    path: PathBuf,
    disk: Disk,
    lock: Mutex<Option<Lock>, DIR_LOCK>,
    had_clean_shutdown: bool,
    /// Whether the marker file of the last clean shutdown is still in the directory.
    has_marker: AtomicBool,
    previous_broker_epoch: Option<i64>,
    offline: AtomicBool,
    vanished: AtomicBool,
    is_lock_lent: AtomicBool,
    hung: AtomicBool,
    timed_out: AtomicBool,
    cordoned: AtomicBool,
    /// If set, an offline directory never comes back online, because the controller has moved its partitions' leadership.
    pub(crate) stays_offline: AtomicBool,
    pub(crate) failed_opens: AtomicU64,
    pub(crate) flushes: AtomicU64,
    offline_reason: RwLock<String>,
    id: OnceLock<Uuid>,
    starts: Mutex<LogStarts>,
    starts_file: Mutex<u64, LOG_STARTS_FILE>,
    /// A lock that is held from collecting the offsets for a checkpoint file until that file is written.
    pub(crate) checkpointing: Mutex<(), CHECKPOINTING>,
    pub(crate) reserve: Arc<Reserve>,
    backlog: Arc<RecoveryBacklog>,
}

/// Log start offsets that the base offset of the first segment does not imply.
#[derive(Debug, Default)]
struct LogStarts {
    offsets: OffsetMap,
    /// Incremented whenever a log start offset changes. `LogDir::starts_file` holds the version that is in the checkpoint
    /// file.
    version: u64,
}

impl LogDir {
    /// Creates the directory if needed and takes its lock, before anything else in it is touched.
    ///
    /// # Errors
    /// [`StorageError::DirLocked`] when another server holds it, [`StorageError::Io`].
    pub fn lock(disk: &Disk, path: &Path) -> Result<Self, StorageError> {
        let mut dir = Self::take_lock(disk, path, true)?;
        dir.begin()?;
        Ok(dir)
    }

    /// Locks several directories; nothing in any of them is touched before all locks are held.
    ///
    /// If none of them is formatted, this is the first startup: all are created, and all must be usable. Otherwise a missing
    /// or unusable directory may be an unmounted disk, so it is marked offline and nothing is created in its place. See
    /// [`Self::bring_in`].
    ///
    /// # Errors
    /// As [`Self::lock`]; [`StorageError::Io`] only at the first startup, or if every directory fails;
    /// [`StorageError::DirNamedTwice`].
    pub fn lock_all(disk: &Disk, paths: &[PathBuf]) -> Result<Vec<Self>, StorageError> {
        let is_first = !paths.iter().any(|path| path.join(META_PROPERTIES).exists());
        let mut failure = None;
        let mut dirs = Vec::with_capacity(paths.len());
        for path in paths {
            let is_missing =
                std::fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            dirs.push(match Self::take_lock(disk, path, is_first || !is_missing) {
                Ok(dir) => dir,
                Err(error @ StorageError::DirLocked { .. }) => {
                    let same = identity(path).ok().and_then(|own| {
                        dirs.iter().find(|dir: &&Self| {
                            dir.lock.lock().as_ref().is_some_and(|lock| lock.identity == own)
                        })
                    });
                    return Err(match same {
                        None => error,
                        Some(dir) => {
                            StorageError::DirNamedTwice { path: path.clone(), other: dir.path.clone() }
                        }
                    });
                }
                Err(error @ StorageError::Io { .. }) if !is_first => {
                    let dir = Self::without_lock(disk, path);
                    dir.mark_offline(error.to_string());
                    failure.get_or_insert(error);
                    dir
                }
                Err(error) => return Err(error),
            });
        }
        for dir in &mut dirs {
            if dir.is_online()
                && let Err(error) = dir.begin()
            {
                if is_first {
                    return Err(error);
                }
                dir.mark_offline(error.to_string());
                failure.get_or_insert(error);
            }
        }
        match failure {
            Some(error) if !dirs.iter().any(Self::is_online) => Err(error),
            _ => Ok(dirs),
        }
    }

    /// Creates and locks a directory that was missing at startup, once it is known to be new.
    ///
    /// # Errors
    /// As [`Self::lock`].
    pub fn bring_in(&self) -> Result<(), StorageError> {
        let mut lock = self.lock.lock();
        if lock.is_none() {
            *lock = Some(acquire(&self.disk, &self.path)?);
        }
        self.offline.store(false, Ordering::Release);
        Ok(())
    }

    /// Reads the clean-shutdown marker and the log start checkpoint, once the lock is held.
    fn begin(&mut self) -> Result<(), StorageError> {
        self.read_clean_shutdown_marker()?;
        self.starts.get_mut().offsets = self.read_checkpoint(LOG_START_OFFSET_CHECKPOINT);
        Ok(())
    }

    /// Opens a log directory. With `make`, creates it if it is missing and locks it. Without `make`, marks it offline.
    fn take_lock(disk: &Disk, path: &Path, make: bool) -> Result<Self, StorageError> {
        let dir = Self::without_lock(disk, path);
        match make {
            true => *dir.lock.lock() = Some(acquire(disk, path)?),
            // A missing log directory stays offline until it is known whether its disk has failed or it is new.
            false => dir.set_offline("the directory does not exist".to_owned()),
        }
        Ok(dir)
    }

    fn without_lock(disk: &Disk, path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            disk: disk.clone(),
            lock: Mutex::new(None),
            had_clean_shutdown: false,
            has_marker: AtomicBool::new(false),
            previous_broker_epoch: None,
            offline: AtomicBool::new(false),
            vanished: AtomicBool::new(false),
            is_lock_lent: AtomicBool::new(false),
            hung: AtomicBool::new(false),
            timed_out: AtomicBool::new(false),
            cordoned: AtomicBool::new(false),
            stays_offline: AtomicBool::new(false),
            failed_opens: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            offline_reason: RwLock::default(),
            id: OnceLock::new(),
            starts: Mutex::default(),
            starts_file: Mutex::new(0),
            checkpointing: Mutex::default(),
            reserve: Reserve::new(disk, path),
            backlog: Arc::default(),
        }
    }

    /// What startup has yet to recover in this directory. Keeping the result does not keep the directory locked.
    pub fn recovery_backlog(&self) -> &Arc<RecoveryBacklog> {
        &self.backlog
    }

    /// The `directory.id`, once `meta.properties` has been read or written.
    pub fn id(&self) -> Option<Uuid> {
        self.id.get().copied()
    }

    /// The size of the directory's file system and the space available to this process, in bytes.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn space_bytes(&self) -> Result<(u64, u64), StorageError> {
        self.check_responsive()?;
        let stat = rustix::fs::statvfs(&self.path).map_err(io::Error::from).context("stat", &self.path)?;
        Ok((stat.f_blocks.saturating_mul(stat.f_frsize), stat.f_bavail.saturating_mul(stat.f_frsize)))
    }

    /// While the returned guard lives, this thread's writes may use the directory's reserved disk space if the disk is full.
    /// Use it for work that frees space, or that a startup needs.
    pub fn use_reserve(&self) -> ReserveGuard {
        self.reserve.enter(Need::Essential)
    }

    /// Whether the directory's disk is nearly full: its free space was smaller than its reserved disk space at the last
    /// [`LogManager::maintain_reserves`](crate::LogManager::maintain_reserves), or a log's write lacked space in the last
    /// few seconds.
    pub fn is_nearly_full(&self) -> bool {
        self.reserve.is_nearly_full()
    }

    pub(crate) fn maintain_reserve(&self, logs: usize) {
        self.reserve.maintain(logs, self.is_lock_lent.load(Ordering::Relaxed));
    }

    /// The path of the log directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file system interface used for this directory.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Whether the previous shutdown was clean, so that no log needs recovery.
    pub fn had_clean_shutdown(&self) -> bool {
        self.had_clean_shutdown
    }

    /// The broker epoch recorded by the last clean shutdown. The broker sends it when it registers with the controller.
    pub fn previous_broker_epoch(&self) -> Option<i64> {
        self.previous_broker_epoch
    }

    /// Whether the directory is usable. False after [`Self::mark_offline`].
    pub fn is_online(&self) -> bool {
        !self.offline.load(Ordering::Acquire)
    }

    /// Whether the directory's disk has stopped responding. Periodic work on all logs skips a hung directory.
    pub fn is_hung(&self) -> bool {
        self.hung.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_hung`], by the result of [`probe_device`](crate::probe_device).
    pub fn set_hung(&self, is_hung: bool) {
        self.hung.store(is_hung, Ordering::Relaxed);
    }

    /// Whether requests no longer wait for this hung directory.
    #[doc(hidden)]
    pub fn is_timed_out(&self) -> bool {
        self.timed_out.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_timed_out`].
    #[doc(hidden)]
    pub fn set_timed_out(&self, is_timed_out: bool) {
        self.timed_out.store(is_timed_out, Ordering::Relaxed);
    }

    /// Like [`Self::check_responsive`], for work that a client has requested and that therefore outlasts a pause of the disk.
    ///
    /// # Errors
    /// [`StorageError::Io`] while the directory is hung and has timed out.
    #[doc(hidden)]
    pub fn check_not_timed_out(&self) -> Result<(), StorageError> {
        if self.is_timed_out() { self.check_responsive() } else { Ok(()) }
    }

    /// Whether this directory is cordoned: it gets new logs only if no other directory can take them (KIP-1066).
    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Relaxed)
    }

    /// Cordons or uncordons this log directory; see [`Self::is_cordoned`].
    pub fn set_cordoned(&self, is_cordoned: bool) {
        self.cordoned.store(is_cordoned, Ordering::Relaxed);
    }

    /// Fails if the directory is hung. Call it before work that would wait for the disk.
    ///
    /// # Errors
    /// [`StorageError::Io`] while the directory is hung.
    pub fn check_responsive(&self) -> Result<(), StorageError> {
        if self.is_hung() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the disk does not respond"))
                .context("access", &self.path);
        }
        Ok(())
    }

    /// How often an I/O error has prevented opening or creating a log in this directory.
    pub fn failed_opens(&self) -> u64 {
        self.failed_opens.load(Ordering::Relaxed)
    }

    /// How often a log in this directory was flushed.
    pub fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::Relaxed)
    }

    /// Why the directory is offline.
    pub fn offline_reason(&self) -> Option<String> {
        (!self.is_online()).then(|| self.offline_reason.read().clone())
    }

    /// Marks the directory as unusable. No clean-shutdown marker will be written to it.
    pub fn mark_offline(&self, reason: impl Into<String>) {
        let reason = reason.into();
        tracing::error!(dir = %self.path.display(), reason, "log directory is offline");
        self.set_offline(reason);
    }

    fn set_offline(&self, reason: String) {
        *self.offline_reason.write() = reason;
        self.offline.store(true, Ordering::Release);
    }

    /// Marks the directory offline if it has vanished (unmounted, removed, replaced), because writes to its open files would
    /// be lost. Brings it back online if the same directory reappears, unless `stays_offline` is set.
    pub(crate) fn check_presence(&self) {
        if self.is_hung() {
            return;
        }
        let locked =
            self.lock.lock().as_ref().and_then(|lock| Some((lock.file.metadata().ok()?, lock.identity)));
        let Some((file, dir)) = locked else { return };
        let there = match self.is_lock_lent.load(Ordering::Relaxed) {
            // Kafka deletes the lock file when it shuts down.
            true => identity(&self.path).ok() == Some(dir) && self.path.join(META_PROPERTIES).exists(),
            false => identity(&self.path.join(LOCK_FILE)).ok() == Some((file.dev(), file.ino())),
        };
        if !there && self.is_online() {
            self.vanished.store(!self.stays_offline.load(Ordering::Relaxed), Ordering::Release);
            self.mark_offline("the directory no longer exists");
        } else if there && self.vanished.swap(false, Ordering::AcqRel) {
            tracing::info!(dir = %self.path.display(), "log directory is back online");
            self.offline.store(false, Ordering::Release);
        }
    }

    /// The content of `meta.properties`, `None` when the file is not there.
    ///
    /// # Errors
    /// [`StorageError::MetaProperties`] when it is empty or corrupt, [`StorageError::Io`].
    pub fn meta_properties(&self) -> Result<Option<MetaProperties>, StorageError> {
        let path = self.path.join(META_PROPERTIES);
        let Some(bytes) = self.disk.read_small(&path, SMALL_FILE_LIMIT_BYTES).context("read", &path)? else {
            return Ok(None);
        };
        let properties = MetaProperties::parse(&bytes, &path)?;
        self.note_id(&properties);
        Ok(Some(properties))
    }

    /// Replaces `meta.properties`, durably.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn write_meta_properties(&self, properties: &MetaProperties) -> Result<(), StorageError> {
        let path = self.path.join(META_PROPERTIES);
        for parent in self.path.canonicalize().context("resolve", &self.path)?.ancestors().skip(1) {
            // Not simulated: the first startup may have created these directories. One that cannot be synced is not its own.
            let _ = self.disk.sync_dir(parent);
        }
        // Not simulated: a directory that has records but no identity cannot be started.
        self.disk.replace(&path, &properties.format(), true).context("write", &path)?;
        self.note_id(properties);
        Ok(())
    }

    fn note_id(&self, properties: &MetaProperties) {
        if let Some(id) = properties.directory_id {
            self.id.get_or_init(|| id);
        }
    }

    /// Reads the offset checkpoint `name`. A corrupt checkpoint is logged and treated as empty, since its content can be
    /// rebuilt from the logs.
    pub fn read_checkpoint(&self, name: &str) -> OffsetMap {
        let path = self.path.join(name);
        checkpoint::read_offsets(&self.disk, &path).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "ignoring the checkpoint and rebuilding it from the logs");
            OffsetMap::new()
        })
    }

    /// Replaces the offset checkpoint `name`, durably.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn write_checkpoint<'a>(
        &self,
        name: &str,
        offsets: impl ExactSizeIterator<Item = (&'a TopicPartition, i64)> + Clone,
    ) -> Result<(), StorageError> {
        let path = self.path.join(name);
        let _lock = self.hold_lock(&path)?;
        checkpoint::write_offsets(&self.disk, &path, offsets)
    }

    /// Lowers a partition's entry in the offset checkpoint `name` to `offset`, durably. The caller first lowers the log's
    /// in-memory value.
    pub(crate) fn lower_checkpoint(
        &self,
        name: &str,
        partition: &TopicPartition,
        offset: i64,
    ) -> Result<(), StorageError> {
        let _turn = self.checkpointing.lock();
        let mut offsets = match checkpoint::read_offsets(&self.disk, &self.path.join(name)) {
            // A corrupt checkpoint file needs no lower offset written to it, because startup ignores such a file.
            Err(StorageError::CorruptFile { .. }) => return Ok(()),
            other => other?,
        };
        let Some(entry) = offsets.get_mut(partition).filter(|entry| **entry > offset) else { return Ok(()) };
        *entry = offset;
        self.write_checkpoint(name, offsets.iter().map(|(name, offset)| (name, *offset)))
    }

    /// Prevents the log directory from being unlocked during a write, because an unlocked directory may belong to another
    /// server.
    fn hold_lock(&self, path: &Path) -> Result<MutexGuard<'_, Option<Lock>, DIR_LOCK>, StorageError> {
        let lock = self.lock.lock();
        match lock.is_some() {
            true => Ok(lock),
            false => {
                let given_back =
                    io::Error::new(io::ErrorKind::NotConnected, "the directory lock was released");
                Err(given_back).context("write", path)
            }
        }
    }

    /// The checkpointed log start offset of a partition, 0 if there is none.
    pub fn log_start_offset(&self, name: &TopicPartition) -> i64 {
        self.starts.lock().offsets.get(name).copied().unwrap_or(0)
    }

    /// Records in memory that a log starts at `start`. `None` means that it starts at its first segment's base offset. Returns
    /// the version to pass to [`Self::persist_log_starts`].
    pub(crate) fn set_log_start(&self, name: &TopicPartition, start: Option<i64>) -> u64 {
        let mut starts = self.starts.lock();
        let changed = match start {
            Some(start) => starts.offsets.insert(name.clone(), start) != Some(start),
            None => starts.offsets.remove(name).is_some(),
        };
        if changed {
            starts.version += 1;
        }
        starts.version
    }

    /// Writes the log start checkpoint unless `version` is on disk already. Concurrent callers share one write.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn persist_log_starts(&self, version: u64) -> Result<(), StorageError> {
        let mut on_disk = self.starts_file.lock();
        if *on_disk >= version {
            return Ok(());
        }
        let (bytes, written) = {
            let starts = self.starts.lock();
            let lines = starts.offsets.iter().map(|(name, offset)| (name, *offset));
            (checkpoint::format_offsets(lines), starts.version)
        };
        let path = self.path.join(LOG_START_OFFSET_CHECKPOINT);
        let _lock = self.hold_lock(&path)?;
        let _reserve = self.use_reserve();
        self.disk.replace(&path, &bytes, true).context("write", &path)?;
        *on_disk = written;
        Ok(())
    }

    /// Writes the log start checkpoint if it is out of date.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn checkpoint_log_starts(&self) -> Result<(), StorageError> {
        let version = self.starts.lock().version;
        self.persist_log_starts(version)
    }

    fn read_clean_shutdown_marker(&mut self) -> Result<(), StorageError> {
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        let Some(bytes) = self.disk.read_small(&path, SMALL_FILE_LIMIT_BYTES).context("read", &path)? else {
            return Ok(());
        };
        self.had_clean_shutdown = true;
        *self.has_marker.get_mut() = true;
        self.previous_broker_epoch = parse_clean_shutdown(&bytes);
        Ok(())
    }

    /// Removes the clean-shutdown marker. Call it before a log is modified, so that a later crash is detected. Do not call it
    /// earlier: a refused startup must leave the marker in place.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn take_clean_shutdown_marker(&self) -> Result<(), StorageError> {
        if self.has_marker.load(Ordering::Acquire) {
            let path = self.path.join(CLEAN_SHUTDOWN_FILE);
            self.disk.remove_file(&path).context("remove", &path)?;
            // Not simulated: the metadata log is written before the checkpoints of the startup sync this directory.
            self.disk.sync_dir(&self.path).context("sync", &self.path)?;
            self.has_marker.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Writes the clean-shutdown marker. This is the last write of a shutdown, so everything else must already be durable.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn write_clean_shutdown_marker(&self, broker_epoch: i64) -> Result<(), StorageError> {
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        let json = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
        self.disk.replace(&path, json.as_bytes(), true).context("write", &path)
    }

    /// Releases the log directory's file lock so that a child process can take it. This process goes on using the directory.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn lend_lock(&self) -> Result<(), StorageError> {
        let Some(Lock { file, .. }) = &*self.lock.lock() else { return Ok(()) };
        self.is_lock_lent.store(true, Ordering::Relaxed);
        self.reserve.release_for_child();
        fcntl_lock(file, FlockOperation::Unlock).map_err(io::Error::from).context("unlock", &self.path)
    }

    /// Releases the lock on the log directory. Dropping the `LogDir` does the same.
    pub fn unlock(&self) {
        if let Some(Lock { file, identity }) = self.lock.lock().take() {
            // Close the lock file first, which releases its lock. Only then may another part of this process lock the
            // directory.
            drop(file);
            LOCKED.lock().remove(&identity);
        }
    }
}

impl Drop for LogDir {
    fn drop(&mut self) {
        self.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_user_of_a_directory_is_refused_and_the_first_keeps_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        let first = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        for _ in 0..2 {
            let error = LogDir::lock(&Disk::new(), dir.path()).unwrap_err();
            assert!(matches!(error, StorageError::DirLocked { .. }), "{error}");
        }
        drop(first);
        LogDir::lock(&Disk::new(), dir.path()).unwrap();
    }

    #[test]
    fn a_directory_that_is_named_twice_is_not_said_to_be_in_use_by_others() {
        let root = tempfile::tempdir().unwrap();
        let (plain, link) = (root.path().join("a"), root.path().join("link"));
        std::os::unix::fs::symlink(&plain, &link).unwrap();
        for other in [root.path().join("../").join(root.path().file_name().unwrap()).join("a"), link] {
            let error = LogDir::lock_all(&Disk::new(), &[plain.clone(), other.clone()]).unwrap_err();
            let wanted = format!("{} and {} are the same directory", other.display(), plain.display());
            assert!(error.to_string().starts_with(&wanted), "{error}");
        }
        LogDir::lock(&Disk::new(), &plain).unwrap();
    }

    #[test]
    fn meta_properties_are_read_and_unknown_keys_kept() {
        let path = Path::new("/d/meta.properties");
        let text = "#\n#Mon Nov 30 03:44:00 UTC 2026\ncluster.id=4L6g3nShT-eMCtK--X86sw\nversion=1\nnode.id=3\n\
                    directory.id=e6wPmSq8Rw2x1Vw9a0bcDQ\nx\\ y=a\\=b\n";
        let parsed = MetaProperties::parse(text.as_bytes(), path).unwrap();
        assert_eq!((parsed.node_id, parsed.cluster_id.as_str()), (3, "4L6g3nShT-eMCtK--X86sw"));
        assert_eq!(parsed.directory_id.unwrap().to_string(), "e6wPmSq8Rw2x1Vw9a0bcDQ");
        assert_eq!(parsed.other.get("x y").map(String::as_str), Some("a=b"));
        assert_eq!(MetaProperties::parse(&parsed.format(), path).unwrap(), parsed);
        let old = MetaProperties::parse(b"version=1\nnode.id=7\ncluster.id=c\n", path).unwrap();
        assert_eq!((old.node_id, old.directory_id), (7, None));
        let of_zookeeper =
            MetaProperties::parse(b"version=0\nbroker.id=7\ncluster.id=c\n", path).unwrap_err();
        assert!(of_zookeeper.to_string().contains("ZooKeeper"), "{of_zookeeper}");
    }

    #[test]
    fn a_damaged_meta_properties_says_how_to_mend_it() {
        let path = Path::new("/d/meta.properties");
        for bytes in [&b""[..], b"#\n", b"\xff", b"version=1\n", b"version=1\nnode.id=x\ncluster.id=c\n"] {
            let error = MetaProperties::parse(bytes, path).unwrap_err().to_string();
            assert!(error.contains("restore the file") && error.contains("/d/meta.properties"), "{error}");
        }
        assert!(MetaProperties::parse(b"version=9\n", path).unwrap_err().to_string().contains("unknown"));
    }

    #[test]
    fn the_borrower_of_the_lock_may_delete_its_file() {
        let root = tempfile::tempdir().unwrap();
        let dir = LogDir::lock(&Disk::new(), root.path()).unwrap();
        std::fs::write(root.path().join(META_PROPERTIES), "").unwrap();
        dir.lend_lock().unwrap();
        for (name, stays_online) in [(LOCK_FILE, true), (META_PROPERTIES, false)] {
            std::fs::remove_file(root.path().join(name)).unwrap();
            dir.check_presence();
            assert_eq!(dir.is_online(), stays_online, "{name}");
        }
    }

    #[test]
    fn a_directory_whose_lock_was_given_back_is_not_written() {
        let root = tempfile::tempdir().unwrap();
        let dir = LogDir::lock(&Disk::new(), root.path()).unwrap();
        let name = TopicPartition::new("t", 0);
        let version = dir.set_log_start(&name, Some(7));
        dir.persist_log_starts(version).unwrap();
        dir.unlock();
        // From here on, the log directory is locked by another server.
        let other = LogDir::lock(&Disk::new(), root.path()).unwrap();
        let version = dir.set_log_start(&name, Some(3));
        assert!(dir.persist_log_starts(version).is_err());
        assert!(dir.write_checkpoint("recovery-point-offset-checkpoint", [(&name, 3)].into_iter()).is_err());
        assert_eq!(other.log_start_offset(&name), 7);
        assert!(!root.path().join("recovery-point-offset-checkpoint").exists());
    }

    #[test]
    fn the_marker_of_a_clean_stop_stays_until_it_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let first = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(!first.had_clean_shutdown());
        first.write_clean_shutdown_marker(42).unwrap();
        drop(first);
        let second = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(second.had_clean_shutdown());
        assert_eq!(second.previous_broker_epoch(), Some(42));
        drop(second);
        // A startup that only locks the directory leaves the clean shutdown marker in place.
        let third = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(third.had_clean_shutdown());
        third.take_clean_shutdown_marker().unwrap();
        third.take_clean_shutdown_marker().unwrap();
        drop(third);
        assert!(!LogDir::lock(&Disk::new(), dir.path()).unwrap().had_clean_shutdown());
        std::fs::write(dir.path().join(CLEAN_SHUTDOWN_FILE), b"").unwrap();
        let old_release = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(old_release.had_clean_shutdown() && old_release.previous_broker_epoch().is_none());
    }

    #[test]
    fn garbled_markers_are_read_without_an_epoch() {
        for bytes in [&b"{"[..], b"{\"brokerEpoch\":}", b"{\"brokerEpoch\":9999999999999999999999}", b"\xff"]
        {
            assert_eq!(parse_clean_shutdown(bytes), None);
        }
        assert_eq!(parse_clean_shutdown(b"{\"version\":0,\"brokerEpoch\": -1}"), Some(-1));
    }
}
