//! The bounded disk cache through which all remote objects are read.
//!
//! No call blocks or does I/O. Each one returns bytes that are on the local disk now, or starts to download them and returns
//! something to wait on. Downloads continue when nobody waits, so the next fetch finds them.
//!
//! | call | for | unit |
//! |---|---|---|
//! | [`Cache::whole`] | indexes and snapshots | the object |
//! | [`Cache::peek`] | batch headers | 16 KiB blocks, unless a chunk has the bytes |
//! | [`Cache::read`] | records | chunks, with read-ahead |
//!
//! Each call has its own share of the cache and its own queue, so a reader that repeats all three on every attempt does not
//! lose its place. A returned [`FileRange`] pins its file in the cache until it is dropped: **hold none while you wait**.
//! Cached files have no name, so a crash leaves nothing behind. A `file://` store's objects are not copied: a download
//! opens the object and reads the range into the page cache.
//!
//! - Segments are downloaded in chunks of 8 MiB, smaller in a cache below 2 GiB. Readers share them, and each gets up to
//!   128 MiB of read-ahead, which continues into the next segment.
//! - When space is short, readers take turns in arrival order. A finished download is kept for its reader for 10 s.
//! - A batch is sent only when all of it is cached. One that does not fit is read alone and exceeds the size until it is
//!   sent. The same applies to one batch when unread responses have filled the cache for 10 s.
//! - Under load, a response has at most 8 MiB or one batch for each partition, and all remote readers together get as many
//!   turns to send as 16 other connections, so that they do not starve followers and producers.
//! - An eighth of the size is for indexes. When the disk is full, the cache shrinks and tries its full size again after
//!   10 s.

mod config;
mod driver;
mod lane;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::futures::OwnedNotified;
use weir_storage::FileRange;

pub use config::CacheConfig;
use driver::Shared;

use crate::store::{Store, StoreError};

/// The cache of one store. Clones share it.
#[derive(Clone)]
pub struct Cache(Arc<Shared>);

/// An object whose size is known from the metadata. If the store has another size, it counts as corrupt.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a> {
    /// The object's key in the remote store.
    pub key: &'a str,
    /// The size of the remote object, in bytes.
    pub size_bytes: u64,
}

/// The result of looking up bytes of a remote object in the cache.
#[derive(Debug)]
#[must_use]
pub enum Lookup<T> {
    /// The bytes are cached.
    Ready(T),
    /// The bytes are queued for download or being downloaded. Repeat the lookup when the `Wait` completes, or at any other
    /// time.
    Pending(Wait),
    /// The last download failed. A lookup after a short pause starts it again.
    Failed(StoreError),
}

/// A future that completes when the cache lookup should be repeated. Dropping it does not cancel any download.
#[derive(Debug)]
pub struct Wait(Pin<Box<OwnedNotified>>);

impl Future for Wait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}

/// Repeats `request` until it is ready or fails: `until_ready(|| cache.whole(key)).await`. It has no timeout of its own.
pub async fn until_ready<T>(mut request: impl FnMut() -> Lookup<T>) -> Result<T, StoreError> {
    loop {
        let wait = match request() {
            Lookup::Ready(value) => return Ok(value),
            Lookup::Failed(error) => return Err(error),
            Lookup::Pending(wait) => wait,
        };
        wait.await;
    }
}

/// The statistics of the tiered storage cache: counters since startup, and its current usage.
#[derive(Clone, Copy, Debug, Default)]
pub struct CacheStats {
    /// The number of record reads that the cache served without waiting for a download.
    pub hits: u64,
    /// The number of reads of records that missed the cache and had to wait. Each read is counted once.
    pub misses: u64,
    /// The bytes that the cache has downloaded from the remote store.
    pub downloaded_bytes: u64,
    /// Downloads that failed after their retries.
    pub failed_downloads: u64,
    /// The number of files that were evicted from the cache.
    pub evictions: u64,
    /// Bytes cached or reserved for downloads.
    pub used_bytes: u64,
    /// The configured capacity of the cache, in bytes.
    pub capacity_bytes: u64,
    /// The number of files that are in the cache or have space reserved in it.
    pub entries: usize,
    /// Reads that wait for cache space or for the store: Kafka's reader queue size.
    pub waiting_reads: usize,
    /// The number of downloads in progress.
    pub active_downloads: usize,
    /// Downloads that can run at once.
    pub download_slots: usize,
    /// The share of download slots that was idle over about the last 30 s, from 0 to 1.
    pub idle_ratio: f64,
}

impl Cache {
    /// Opens an empty cache. The plan must charge [`CacheConfig::memory_bytes`]. Unless the store is `file://`, it creates
    /// the directory and checks that it is writable. It deletes nothing that it did not write.
    ///
    /// # Errors
    /// The directory cannot be used; the message names it.
    pub fn open(store: Store, config: &CacheConfig) -> io::Result<Cache> {
        Shared::open(store, config).map(Cache)
    }

    /// Reads a whole remote object of less than 4 GiB, such as an index, through the cache. The returned range's `length` is
    /// the object's size; read it with [`FileRange::read_at`], since its `position` need not be 0. A missing object gives
    /// [`crate::store::ErrorKind::NotFound`].
    pub fn whole(&self, key: &str) -> Lookup<FileRange> {
        self.0.whole(key)
    }

    /// Fills `buffer`, of at most 16 KiB, from `position`. It reads the local file, like a read of a local segment.
    /// A range beyond the object's end gives [`crate::store::ErrorKind::Corrupt`].
    pub(crate) fn peek(&self, object: Object<'_>, position: u64, buffer: &mut [u8]) -> Lookup<()> {
        self.0.peek(object, position, buffer)
    }

    /// Returns consecutive ranges of cached files that hold the remote object's bytes from `position` on. They cover at
    /// least `need_bytes`, the whole first batch, and at most the larger of that and `want_bytes`. They stop where the
    /// object or its cached part ends, so the last batch may be incomplete. If `need_bytes` extends past the object's end,
    /// the error is [`crate::store::ErrorKind::Corrupt`].
    ///
    /// `reader` identifies the consumer across its fetches (use the connection's id). Readers get cache space in order, and
    /// data downloaded for a reader is kept until it has read past it or a grace time has passed. A read whose `need_bytes`
    /// is larger than the cache runs alone, and exceeds the cache's size until it is served.
    pub(crate) fn read(
        &self,
        reader: u64,
        object: Object<'_>,
        position: u64,
        need_bytes: u64,
        want_bytes: u64,
    ) -> Lookup<Vec<FileRange>> {
        self.0.read(reader, object, position, need_bytes, want_bytes)
    }

    /// Is ready once a chunk has the header of the batch at `position`. Until then it downloads what [`Cache::read`] would
    /// for a batch of `batch_bytes`, so that [`Cache::peek`] needs no download of its own.
    pub(crate) fn expect_batch(
        &self,
        reader: u64,
        object: Object<'_>,
        position: u64,
        batch_bytes: u64,
        want_bytes: u64,
    ) -> Lookup<()> {
        self.0.expect_batch(reader, object, position, batch_bytes, want_bytes)
    }

    /// Starts to download the first `want_bytes` of an object that `reader` will read next, if the cache has space to spare.
    pub(crate) fn prefetch(&self, reader: u64, object: Object<'_>, want_bytes: u64) {
        self.0.prefetch(reader, object, want_bytes);
    }

    /// Removes the objects whose key begins with `prefix` from the cache, after they were deleted from the remote store.
    /// Responses that are still sending their bytes stay valid.
    pub fn invalidate(&self, prefix: &str) {
        self.0.invalidate(prefix);
    }

    /// Whether a reader waits for space. A response that a stalled client does not read pins its files, so the broker should
    /// then disconnect such clients, as it does when they hold memory.
    pub fn is_contended(&self) -> bool {
        self.0.is_contended()
    }

    /// The remote store behind this cache.
    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// The cache's counters and current state, for metrics.
    pub fn stats(&self) -> CacheStats {
        self.0.stats()
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stats().fmt(f)
    }
}
