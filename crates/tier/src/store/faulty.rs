//! A store for tests: a directory that is read like a remote store, with faults that can be switched on and off.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use weir_budget::Budget;

use super::attempt::Attempt;
use super::backend::{Backend, CacheFile, Fetched, Source};
use super::error::Failure;
use super::file::Directory;
use super::{Store, StoreConfig, StoreKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Unavailable,
    Stall,
    /// A download ends after half of its bytes.
    Cut,
    CacheDiskFull,
    Panic,
}

type Rule = Box<dyn FnMut(&str) -> Option<Fault> + Send>;

/// Decides the fault of each request from its key.
pub(crate) struct Faults {
    rule: Mutex<Rule>,
    requests: AtomicU64,
}

impl Faults {
    pub(crate) fn set(&self, rule: impl FnMut(&str) -> Option<Fault> + Send + 'static) {
        *self.rule.lock() = Box::new(rule);
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }

    /// Whether the injected fault cuts this download's body short.
    async fn apply(&self, key: &str) -> Result<bool, Failure> {
        self.requests.fetch_add(1, Relaxed);
        let fault = (self.rule.lock())(key);
        match fault {
            Some(Fault::Unavailable) => Err(Failure::unavailable("503")),
            Some(Fault::Stall) => std::future::pending().await,
            Some(Fault::CacheDiskFull) => Err(Failure::local("No space left on device")),
            Some(Fault::Panic) => panic!("a library's bug"),
            _ => Ok(fault == Some(Fault::Cut)),
        }
    }
}

struct Faulty(Directory, Arc<Faults>);

/// Creates a test store in `root` whose memory budget is exactly the store's minimum.
pub(crate) fn open(root: &Path, timeout: Duration, retries: u32) -> (Store, Arc<Faults>, Budget) {
    let faults = Arc::new(Faults { rule: Mutex::new(Box::new(|_| None)), requests: AtomicU64::new(0) });
    let budget = Budget::root("remote", StoreKind::File.reserve_bytes());
    let mut config = StoreConfig::directory(root);
    (config.timeout, config.retries) = (timeout, retries);
    let backend = Box::new(Faulty(Directory::new(root), Arc::clone(&faults)));
    (Store::with_backend(&config, budget.clone(), |_| Ok(backend)).unwrap(), faults, budget)
}

#[async_trait]
impl Backend for Faulty {
    async fn upload(&self, key: &str, source: &Source, attempt: &Attempt) -> Result<(), Failure> {
        self.1.apply(key).await?;
        self.0.upload(key, source, attempt).await
    }

    async fn fetch(
        &self,
        key: &str,
        range: Range<u64>,
        size_bytes: u64,
        cache_dir: &Path,
        attempt: &Attempt,
    ) -> Result<Fetched, Failure> {
        let is_cut = self.1.apply(key).await?;
        let object = self.0.fetch(key, range.clone(), size_bytes, cache_dir, attempt).await?;
        let length = (range.end - range.start) >> u32::from(is_cut);
        let source = Source::file(Arc::new(object.file), object.position, length);
        let (mut file, mut done) = (CacheFile::new(cache_dir, &range)?, 0);
        while done < length {
            let window = source.window(done)?;
            file.append(&window, attempt)?;
            done += window.len() as u64;
        }
        file.finish()
    }

    async fn size(&self, key: &str, attempt: &Attempt) -> Result<u64, Failure> {
        self.1.apply(key).await?;
        self.0.size(key, attempt).await
    }

    async fn delete(&self, key: &str, attempt: &Attempt) -> Result<(), Failure> {
        self.1.apply(key).await?;
        self.0.delete(key, attempt).await
    }

    async fn delete_prefix(&self, prefix: &str, attempt: &Attempt) -> Result<(), Failure> {
        self.1.apply(prefix).await?;
        self.0.delete_prefix(prefix, attempt).await
    }
}
