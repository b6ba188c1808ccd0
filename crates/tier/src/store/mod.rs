//! Remote stores: objects under a URL, with bounded memory, concurrency, timeouts and retries.
//!
//! ```text
//! let config = StoreConfig::parse(url, &options, &|name| std::env::var(name).ok())?;   // no I/O
//! // The plan charges config.kind().base_bytes(), and gives `budget` a reserve of config.kind().reserve_bytes().
//! let store = Store::open(&config, budget)?;                                           // no request
//! store.upload("topic-0-id/000-uuid.log", Source::file(handle, 0, size)).await?;
//! ```
//!
//! All I/O runs on the store's own threads, so its futures can be awaited anywhere and never block. Dropping one cancels
//! the request. Objects are read through [`crate::cache::Cache`]. Keys are relative paths with `/` between their parts.
//!
//! Each partition copies one segment at a time. The reserve covers two uploads, or one to HDFS. While more partitions
//! wait, each further upload borrows its memory from the shared pool for one segment, if no request needs it. The plan's
//! row `uploads` shows the limit, an eighth of the pool. At most 60 uploads borrow, and one for every 144 file
//! descriptors of the process.

mod attempt;
mod backend;
#[cfg(feature = "cloud")]
mod cloud;
mod config;
mod error;
#[cfg(test)]
pub(crate) mod faulty;
mod file;
#[cfg(feature = "hdfs")]
mod hdfs;
mod kind;
mod options;
mod plugin;
mod segments;
#[cfg(test)]
mod tests;
mod volume;

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use weir_budget::{Budget, Holder};
use weir_queue::{Queue, Wait};

use attempt::Class;
use backend::Backend;
pub use backend::Source;
pub(crate) use backend::{CacheFile, Fetched};
pub use config::{StoreConfig, fuzz_store_config};
use error::Failure;
pub use error::{ConfigError, ErrorKind, StoreError};
pub use kind::StoreKind;
use plugin::Plugin;
pub use plugin::PluginConfig;

/// The pause before the first retry. It doubles with each further one.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// A handle to an open remote store. Clones share the store, and its threads end when the last clone is dropped.
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    access: Access,
    config: StoreConfig,
    budget: Budget,
    /// Each class of request has its own concurrency limit, and the memory reserved for the store covers all classes at
    /// once, so that none can starve another.
    uploads: Class,
    downloads: Class,
    deletes: Class,
    threads: Threads,
}

enum Access {
    /// A store that weir implements itself, which reads and writes objects by key.
    Keys(Box<dyn Backend>),
    /// A store behind a Java plug-in, which works on whole segments.
    Plugin(Arc<Plugin>),
}

/// Memory for one extra concurrent upload, beyond the memory reserved for the store. See [`Store::borrow_upload_slot`].
pub struct UploadSlot(Arc<Class>);

/// A runtime that can be dropped anywhere, also while one of its threads hangs in a system call.
struct Threads {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// One request to the remote store, which may be attempted several times.
enum Request {
    Upload(Source, Option<Arc<Class>>),
    Fetch { range: Range<u64>, size_bytes: u64, cache_dir: Arc<Path> },
    Size,
    Delete,
    DeletePrefix,
}

impl Store {
    /// Starts the store's threads. It sends no request and writes nothing, so it succeeds while the store is down.
    /// `budget` needs a reserve of [`StoreKind::reserve_bytes`].
    ///
    /// # Errors
    /// Credentials are missing, or a file that an option names cannot be read.
    pub fn open(config: &StoreConfig, budget: Budget) -> Result<Store, ConfigError> {
        Store::with_backend(config, budget, open_backend)
    }

    fn with_backend(
        config: &StoreConfig,
        budget: Budget,
        open: impl FnOnce(&StoreConfig) -> Result<Box<dyn Backend>, String>,
    ) -> Result<Store, ConfigError> {
        Store::with_access(config, budget, |config| open(config).map(Access::Keys))
    }

    /// Opens a store that calls a Java storage plug-in. This starts the plug-in's child JVM, but does not wait until it is ready.
    ///
    /// A plug-in knows segments, not object keys. The store therefore writes and deletes only whole segments, and can read an
    /// object only if the catalog given to [`Store::set_catalog`] describes its segment.
    ///
    /// # Errors
    /// No thread could be started.
    pub fn open_plugin(plugin: PluginConfig, budget: Budget) -> Result<Store, ConfigError> {
        let config = StoreConfig::plugin(&plugin.class_name).with_concurrency(plugin.downloads, 0);
        let open = |_: &_| Plugin::start(plugin).map(Access::Plugin).map_err(|error| error.to_string());
        Store::with_access(&config, budget, open)
    }

    fn with_access(
        config: &StoreConfig,
        budget: Budget,
        open: impl FnOnce(&StoreConfig) -> Result<Access, String>,
    ) -> Result<Store, ConfigError> {
        let refuse = |why: String| ConfigError(format!("cannot open {config}: {}", config.redact(&why)));
        let limits = config.limits();
        let runtime = Builder::new_multi_thread()
            .thread_name("weir-remote")
            .worker_threads(limits.workers)
            .max_blocking_threads(limits.blocking_threads)
            .enable_all()
            .build()
            .map_err(|error| refuse(error.to_string()))?;
        let threads = Threads { handle: runtime.handle().clone(), runtime: Some(runtime) };
        let access = {
            let _context = threads.handle.enter();
            open(config).map_err(refuse)?
        };
        Ok(Store(Arc::new(Shared {
            access,
            config: config.clone(),
            budget,
            uploads: Class::new(
                "remote upload",
                Queue::new(Wait::RemoteUploads, limits.uploads),
                limits.upload_bytes,
            ),
            downloads: Class::new(
                "remote download",
                Queue::new(Wait::RemoteDownloads, limits.downloads),
                limits.download_bytes,
            ),
            deletes: Class::new("remote delete", Queue::new(Wait::RemoteDeletes, 1), limits.delete_bytes),
            threads,
        })))
    }

    /// The kind of this remote store.
    pub fn kind(&self) -> StoreKind {
        self.0.config.kind()
    }

    /// Creates an error like [`StoreError::new`]. If the store is a plug-in, the message uses the plug-in's own name for the
    /// segment.
    pub fn error(&self, kind: ErrorKind, key: &str, detail: impl fmt::Display) -> StoreError {
        let mut error = StoreError::new(kind, key, detail);
        error.is_of_plugin = self.plugin().is_some();
        error
    }

    /// Leases memory for one more concurrent upload, if `pool` has it now and nothing else needs it. Always `None` for a
    /// plug-in, whose uploads use the memory of its child JVM.
    pub fn borrow_upload_slot(&self, pool: &Budget) -> Option<UploadSlot> {
        let bytes = self.kind().upload_slot_bytes();
        // Check for free memory before asking for a lease, because a refused lease signals memory pressure, which makes
        // other parts of the broker release memory.
        if self.plugin().is_some() || pool.available() < bytes || pool.is_contended() {
            return None;
        }
        let lease = pool.try_lease(bytes, Holder::new("remote upload", 0)).ok()?;
        Some(UploadSlot(Arc::new(Class::borrowed(lease))))
    }

    /// Writes an object. It is durable when this returns, and is never partly visible. After a failure or a crash,
    /// [`Store::delete`] of the key removes all that the upload left. If `slot` is given, the upload uses that concurrency slot and does not wait
    /// for other uploads.
    pub(crate) async fn upload(
        &self,
        slot: Option<&UploadSlot>,
        key: &str,
        source: Source,
    ) -> Result<(), StoreError> {
        self.run(key, Request::Upload(source, slot.map(|slot| Arc::clone(&slot.0)))).await.map(drop)
    }

    /// The size of an object in bytes.
    pub async fn size(&self, key: &str) -> Result<u64, StoreError> {
        Ok(self.run(key, Request::Size).await?.0)
    }

    /// Deletes an object; a missing one is not an error. Call [`crate::cache::Cache::invalidate`] too.
    pub(crate) async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.run(key, Request::Delete).await.map(drop)
    }

    /// Deletes the directory `prefix` (with or without a final `/`) and all objects below it.
    pub(crate) async fn delete_prefix(&self, prefix: &str) -> Result<(), StoreError> {
        self.run(prefix.strip_suffix('/').unwrap_or(prefix), Request::DeletePrefix).await.map(drop)
    }

    /// Fetches the byte `range` of a remote object whose size is `size_bytes`, so that the range can then be read without
    /// waiting for the remote store.
    pub(crate) async fn fetch(
        &self,
        key: &str,
        range: Range<u64>,
        size_bytes: u64,
        cache_dir: Arc<Path>,
    ) -> Result<Fetched, StoreError> {
        let (_, fetched) = self.run(key, Request::Fetch { range, size_bytes, cache_dir }).await?;
        Ok(fetched.expect("a fetch returns a file"))
    }

    /// A handle to the Tokio runtime on which the remote store's own threads run.
    pub(crate) fn threads(&self) -> &Handle {
        &self.0.threads.handle
    }

    /// The maximum number of concurrent downloads from this remote store.
    pub(crate) fn download_slots(&self) -> usize {
        self.0.config.limits().downloads
    }

    async fn run(&self, key: &str, request: Request) -> Result<(u64, Option<Fetched>), StoreError> {
        if key.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(StoreError::new(ErrorKind::NotFound, key, "the key is not a relative path"));
        }
        let (shared, owned_key) = (Arc::clone(&self.0), key.to_string());
        let mut task =
            AbortOnDrop(self.threads().spawn(async move { shared.retry(&owned_key, &request).await }));
        // If a storage library panics on a server's bytes, only this request fails.
        let result = (&mut task.0).await.unwrap_or_else(|error| Err(Failure::unavailable(error)));
        result.map_err(|failure| self.error(failure.kind, key, self.0.config.redact(&failure.detail)))
    }
}

/// Fuzzes the parser of Hadoop's configuration files.
#[cfg(feature = "hdfs")]
pub fn fuzz_hadoop_configuration(data: &[u8]) {
    hdfs::configuration::fuzz(data);
}

fn open_backend(config: &StoreConfig) -> Result<Box<dyn Backend>, String> {
    match config.kind() {
        StoreKind::File => Ok(Box::new(file::Directory::open(&config.path))),
        #[cfg(feature = "hdfs")]
        StoreKind::Hdfs => Ok(Box::new(hdfs::Hdfs::open(config)?)),
        #[cfg(feature = "cloud")]
        _ => cloud::open(config),
        #[cfg(not(feature = "cloud"))]
        _ => Err("this build has no support for it".to_string()),
    }
}

impl Shared {
    async fn retry(&self, key: &str, request: &Request) -> Result<(u64, Option<Fetched>), Failure> {
        let (mut retries, mut backoff) = (self.config.retries, FIRST_BACKOFF);
        loop {
            match self.attempt(key, request).await {
                Err(failure) if failure.kind == ErrorKind::Unavailable && retries > 0 => retries -= 1,
                result => return result,
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn attempt(&self, key: &str, request: &Request) -> Result<(u64, Option<Fetched>), Failure> {
        let class = match request {
            Request::Upload(_, slot) => slot.as_deref().unwrap_or(&self.uploads),
            Request::Fetch { .. } | Request::Size => &self.downloads,
            Request::Delete | Request::DeletePrefix => &self.deletes,
        };
        let timeout = self.config.timeout;
        let attempt = class.begin(&self.budget, timeout).await?;
        let backend = match &self.access {
            Access::Keys(backend) => backend,
            Access::Plugin(plugin) => return plugin.serve(key, request, attempt).await,
        };
        let work = async {
            let done = |()| (0, None);
            match request {
                Request::Upload(source, _) => backend.upload(key, source, &attempt).await.map(done),
                Request::Fetch { range, size_bytes, cache_dir } => {
                    let fetched = backend.fetch(key, range.clone(), *size_bytes, cache_dir, &attempt).await?;
                    Ok((*size_bytes, Some(fetched)))
                }
                Request::Size => Ok((backend.size(key, &attempt).await?, None)),
                Request::Delete => backend.delete(key, &attempt).await.map(done),
                Request::DeletePrefix => backend.delete_prefix(key, &attempt).await.map(done),
            }
        };
        attempt.watch(work, timeout).await
    }
}

impl fmt::Debug for UploadSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UploadSlot")
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.config, f)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({})", self.0.config)
    }
}
