//! Calls a Java RemoteStorageManager in a child process.
//!
//! The child writes what it reads into the cache's files, so no record passes through this process. A call cannot be
//! cancelled: it keeps its slot until the child responds or is gone, and one that takes too long has the child restarted.
//! A restart waits for the copies that run within their time, because it could otherwise keep a long copy from ever
//! finishing. New copies wait for the restart, unless only a deletion hangs. In that case, the child is restarted after the first
//! timeout that ends while no copy runs.
//!
//! A read may name any byte: the child continues the stream of an earlier read, or begins one at a position from the offset
//! index, as Kafka does.
//!
//! The child's default heap is 64 MiB, 58 MiB for each copy and 16 MiB for each download, which is sized for the upload
//! buffers of 25 MiB and the chunks of 4 MiB of Aiven's plug-in. A stream stays open for up to 1 s for the next download,
//! and at most 8 are open.

mod request;
mod turns;

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;
use tokio::sync::{RwLock, RwLockReadGuard};
use weir_jvm::{Launch, MAX_PAYLOAD_BYTES, Session, Status, Supervisor};
use weir_storage::SealedSegment;

use self::turns::Turns;
use super::attempt::Attempt;
use super::backend::preallocate;
use super::error::Failure;
use super::{ErrorKind, Fetched, Request};
use crate::layout::{self, Named, Part};
use crate::metadata::Described;

/// The slowest expected copy rate. A plug-in's copy reports no progress, so it gets the time that this rate would take, in
/// addition to the timeout.
const MIN_COPY_BYTES_PER_SECOND: u64 = 256 * 1024;
/// The least number of consecutive failed calls after which the plug-in's process may be restarted, however long the calls
/// have been failing.
const MIN_FAILURES: u32 = 3;

/// The settings of a Java RemoteStorageManager plug-in and of the child process that hosts it.
pub struct PluginConfig {
    /// `remote.log.storage.manager.class.path`.
    pub class_path: String,
    /// How long a call may make no progress, or all calls may keep failing, before the child is restarted.
    pub timeout: Duration,
    /// `remote.log.metadata.custom.metadata.max.bytes`.
    pub max_custom_bytes: usize,
    /// The cache's directory. This broker's partial downloads are removed from it after a crash.
    pub cache_dir: Option<PathBuf>,
    /// Raises the concurrent downloads, as [`super::StoreConfig::with_concurrency`] does.
    pub downloads: usize,
    pub(super) class_name: String,
    broker_id: i32,
    launch: Launch,
}

impl PluginConfig {
    /// Creates a configuration. The properties of `launch` are the `rsm.config.` properties without that prefix.
    pub fn new(class_name: String, broker_id: i32, launch: Launch) -> Self {
        let (class_path, timeout) = (String::new(), launch.timeout);
        Self {
            class_path,
            timeout,
            max_custom_bytes: 128,
            cache_dir: None,
            downloads: 0,
            class_name,
            broker_id,
            launch,
        }
    }
}

type Catalog = Box<dyn Fn(&Named) -> Option<Described> + Send + Sync>;

pub(super) struct Plugin {
    pub(super) child: Supervisor,
    pub(super) catalog: OnceLock<Catalog>,
    timeout: Duration,
    max_custom_bytes: usize,
    /// The prefix of the temporary name that a cache file has while the child writes it.
    download_prefix: String,
    cache_dir: Option<PathBuf>,
    /// When the current series of consecutive failed plug-in calls began, and how many calls have failed in it.
    failures: Mutex<Option<(Instant, u32)>>,
    /// Each copy holds a read lock while it runs and has not hung. A restart waits for the write lock.
    copies: RwLock<()>,
    /// The concurrency limits for copies and for reads.
    turns: [Turns; 2],
    threads: Handle,
}

enum Call {
    Copy {
        size_bytes: u64,
    },
    /// A plug-in call that reads remote data into the file `target`. Any change of that file counts as progress, and the
    /// call fails if its byte count differs from `expected`.
    Read {
        target: Option<File>,
        expected: Option<u64>,
    },
    Delete,
}

fn count_in(payload: &[u8]) -> Result<u64, Failure> {
    payload.try_into().map(u64::from_be_bytes).map_err(Failure::unavailable)
}

impl Plugin {
    /// Starts the plug-in's child process. Call it within the store's runtime.
    pub(super) fn start(config: PluginConfig) -> io::Result<Arc<Self>> {
        let PluginConfig { mut launch, class_name, class_path, broker_id, .. } = config;
        launch.arguments = vec![class_name, class_path, broker_id.to_string()];
        let download_prefix = format!(".weir-download-{broker_id}-");
        let entries =
            config.cache_dir.as_ref().and_then(|dir| dir.read_dir().ok()).into_iter().flatten().flatten();
        for entry in entries.filter(|it| it.file_name().to_string_lossy().starts_with(&download_prefix)) {
            // A leftover download only wastes space, so a failure is ignored.
            let _ = std::fs::remove_file(entry.path());
        }
        Ok(Arc::new(Self {
            child: Supervisor::start(launch)?,
            catalog: OnceLock::new(),
            timeout: config.timeout,
            max_custom_bytes: config.max_custom_bytes.min(MAX_PAYLOAD_BYTES - 1),
            download_prefix,
            cache_dir: config.cache_dir,
            failures: Mutex::default(),
            copies: RwLock::default(),
            turns: Turns::of_copies_and_reads(config.downloads),
            threads: Handle::current(),
        }))
    }

    pub(super) async fn copy(
        self: &Arc<Self>,
        described: &Described,
        sealed: &SealedSegment,
        dir: &Path,
        attempt: Attempt,
    ) -> Result<Option<Box<[u8]>>, Failure> {
        let body = request::copy(described, sealed, dir, self.max_custom_bytes);
        let payload = self.call(body, Call::Copy { size_bytes: sealed.size_bytes }, attempt).await?;
        Ok(payload.split_first().map(|(_, custom)| custom.into()))
    }

    pub(super) async fn delete(
        self: &Arc<Self>,
        described: &Described,
        attempt: Attempt,
    ) -> Result<(), Failure> {
        match self.call(request::delete(described), Call::Delete, attempt).await {
            Err(failure) if failure.kind != ErrorKind::NotFound => Err(failure),
            _ => Ok(()),
        }
    }

    /// Serves a remote store request for the object `key` through the plug-in.
    pub(super) async fn serve(
        self: &Arc<Self>,
        key: &str,
        request: &Request,
        attempt: Attempt,
    ) -> Result<(u64, Option<Fetched>), Failure> {
        let found = layout::named_by(key).and_then(|named| Some((self.catalog.get()?(&named)?, named.part)));
        let (described, part) =
            found.ok_or(Failure::new(ErrorKind::NotFound, "no such segment is recorded"))?;
        match request {
            Request::Size => Ok((self.size(&described, part, attempt).await?, None)),
            Request::Fetch { range, size_bytes, cache_dir } => {
                Ok((*size_bytes, Some(self.fetch(&described, part, range, cache_dir, attempt).await?)))
            }
            _ => Err(Failure::unavailable("a plug-in writes and deletes only whole segments")),
        }
    }

    /// Finds an object's size, which a plug-in does not report. An index is read and counted; for a log, the last
    /// recorded byte must exist.
    async fn size(
        self: &Arc<Self>,
        described: &Described,
        part: Part,
        attempt: Attempt,
    ) -> Result<u64, Failure> {
        let log_bytes = u64::from(described.segment.size_bytes);
        let (position, expected) =
            if part == Part::Log { (log_bytes.saturating_sub(1), Some(log_bytes.min(1))) } else { (0, None) };
        let (target, name) = (part == Part::Log)
            .then(|| self.progress_file())
            .flatten()
            .map(NamedTempFile::into_parts)
            .unzip();
        let body =
            request::read(described, part, position, expected.unwrap_or(u32::MAX.into()), name.as_deref());
        let count = count_in(&self.call(body, Call::Read { target, expected }, attempt).await?)?;
        Ok(position + count)
    }

    /// Creates the file into which the plug-in's process downloads a segment's last byte. If the index is sparse, the
    /// process reads much of the segment to reach that byte, and shows its progress in this file's modification time.
    ///
    /// Returns `None` on a full disk, where copies to remote storage must still finish because they free space.
    fn progress_file(&self) -> Option<NamedTempFile> {
        let mut file = self.download_file(self.cache_dir.as_deref()?).ok()?;
        file.write_all(&[0]).ok().map(|()| file)
    }

    fn download_file(&self, cache_dir: &Path) -> io::Result<NamedTempFile> {
        let create = || tempfile::Builder::new().prefix(&self.download_prefix).tempfile_in(cache_dir);
        create().or_else(|_| std::fs::create_dir_all(cache_dir).and_then(|()| create()))
    }

    async fn fetch(
        self: &Arc<Self>,
        described: &Described,
        part: Part,
        range: &Range<u64>,
        cache_dir: &Path,
        attempt: Attempt,
    ) -> Result<Fetched, Failure> {
        let local =
            |error| Failure::local(format!("cannot write to the cache in {}: {error}", cache_dir.display()));
        let (file, name) = self.download_file(cache_dir).map_err(local)?.into_parts();
        let length = range.end - range.start;
        preallocate(&file, length);
        // Try to read one byte beyond the index's counted size, to detect that the plug-in's stream ended early while the
        // size was counted.
        let max_bytes = length + u64::from(part != Part::Log);
        let body = request::read(described, part, range.start, max_bytes, Some(&name));
        let call = Call::Read { target: Some(file.try_clone().map_err(local)?), expected: Some(length) };
        self.call(body, call, attempt).await?;
        if part == Part::TransactionIndex && length == 0 {
            return Err(Failure::new(ErrorKind::NotFound, "the plug-in returned an empty stream"));
        }
        Ok(Fetched { file, position: 0 })
    }

    /// Calls the child and returns the payload of its response. The call continues if this future is dropped.
    async fn call(self: &Arc<Self>, body: Vec<u8>, call: Call, attempt: Attempt) -> Result<Vec<u8>, Failure> {
        let plugin = Arc::clone(self);
        let task = self.threads.spawn(async move {
            let _slot = attempt;
            let failures = plugin.child.health().memory_failures;
            let (_turn, copy) = match call {
                Call::Copy { .. } => {
                    (Some(plugin.turns[0].take(failures).await), Some(plugin.copies.read().await))
                }
                Call::Read { .. } => (Some(plugin.turns[1].take(failures).await), None),
                Call::Delete => (None, None),
            };
            let session = plugin.child.session().await.map_err(Failure::unavailable)?;
            let outcome = plugin.exchange(&session, &body, &call, copy).await;
            plugin.note(&session, outcome.as_ref().err().filter(|it| it.kind == ErrorKind::Unavailable));
            outcome
        });
        task.await.map_err(Failure::unavailable)?
    }

    async fn exchange(
        &self,
        session: &Session,
        body: &[u8],
        call: &Call,
        mut copy: Option<RwLockReadGuard<'_, ()>>,
    ) -> Result<Vec<u8>, Failure> {
        let (what, extra_seconds, target) = match call {
            Call::Copy { size_bytes } => ("copy", size_bytes / MIN_COPY_BYTES_PER_SECOND, None),
            Call::Read { target, .. } => ("read", 0, target.as_ref()),
            Call::Delete => ("deletion", 0, None),
        };
        let timeout = self.timeout.saturating_add(Duration::from_secs(extra_seconds));
        let progress =
            || target.and_then(|file| file.metadata().ok()).map(|it| (it.len(), it.modified().ok()));
        let (mut pending, mut written) = (pin!(session.call(body)), progress());
        let response = loop {
            if let Ok(response) = tokio::time::timeout(timeout, &mut pending).await {
                break response;
            }
            if std::mem::replace(&mut written, progress()) != written {
                continue;
            }
            drop(copy.take());
            let ms = timeout.as_millis();
            let reason = format!("hung in a {what} for {ms} ms (remote.log.storage.plugin.timeout.ms)");
            if self.is_copying() {
                tracing::warn!("the storage plug-in {reason}; it will be restarted when no copy is running");
                if matches!(call, Call::Delete) {
                    continue;
                }
            }
            tokio::select! {
                response = &mut pending => break response,
                _alone = self.copies.write() => if progress() == written {
                    session.restart(reason);
                    break pending.await;
                },
            }
        };
        let response = response.map_err(Failure::unavailable)?;
        let kind = match (response.status, call) {
            (Status::Done, Call::Read { expected: Some(expected), .. })
                if count_in(&response.payload)? != *expected =>
            {
                let count = count_in(&response.payload)?;
                return Err(Failure::unavailable(format!(
                    "the plug-in returned {count} bytes instead of {expected}"
                )));
            }
            (Status::Done, _) => return Ok(response.payload),
            (Status::NotFound, _) => ErrorKind::NotFound,
            (Status::TooLarge, _) => ErrorKind::TooLarge,
            (Status::LocalFailure, _) => ErrorKind::Local,
            _ => ErrorKind::Unavailable,
        };
        Err(Failure::new(kind, self.child.launch().redact(&response.payload)))
    }

    fn is_copying(&self) -> bool {
        self.copies.try_write().is_err()
    }

    /// Records a call's result, and restarts the plug-in's process if all of its calls keep failing, as they do once it has
    /// leaked its file descriptors or connections.
    fn note(&self, session: &Session, failure: Option<&Failure>) {
        let mut run = self.failures.lock();
        let Some(Failure { detail, .. }) = failure else { return *run = None };
        let (since, count) = run.get_or_insert((Instant::now(), 0));
        *count = count.saturating_add(1);
        if *count >= MIN_FAILURES && since.elapsed() >= self.timeout && !self.is_copying() {
            session.restart(format!("failed {count} calls in a row, the last because {detail}"));
            *run = None;
        }
    }
}
