//! The trait that each kind of remote store implements. This module also defines the local data that an upload reads and the
//! local file that a download writes.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::attempt::Attempt;
use super::error::Failure;

/// The most that an upload reads at once.
pub(super) const WINDOW_BYTES: u64 = 64 * 1024;

/// The operations of one kind of remote store. Each call makes a single attempt and reports its progress; the caller handles
/// retries, timeouts and the memory lease.
#[async_trait]
pub(crate) trait Backend: Send + Sync {
    async fn upload(&self, key: &str, source: &Source, attempt: &Attempt) -> Result<(), Failure>;

    /// Fetches all of `range` or fails. It also fails if the object's size is not `size_bytes`.
    async fn fetch(
        &self,
        key: &str,
        range: Range<u64>,
        size_bytes: u64,
        cache_dir: &Path,
        attempt: &Attempt,
    ) -> Result<Fetched, Failure>;

    async fn size(&self, key: &str, attempt: &Attempt) -> Result<u64, Failure>;

    async fn delete(&self, key: &str, attempt: &Attempt) -> Result<(), Failure>;

    async fn delete_prefix(&self, prefix: &str, attempt: &Attempt) -> Result<(), Failure>;
}

/// A fetched byte range of a remote object. The bytes start at `position` in `file`.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) file: File,
    pub(crate) position: u64,
}

/// The bytes of an upload. A file is read in windows, and read again for a retry.
#[derive(Clone)]
pub struct Source {
    content: Content,
    length: u64,
}

#[derive(Clone)]
enum Content {
    File(Arc<dyn AsFd + Send + Sync>, u64),
    Bytes(Bytes),
}

impl Source {
    /// Creates an upload source from `length` bytes of an open file, starting at `position`.
    pub(crate) fn file(file: Arc<impl AsFd + Send + Sync + 'static>, position: u64, length: u64) -> Self {
        Source { content: Content::File(file, position), length }
    }

    /// Creates an upload source from a small object in memory. The caller's memory lease must cover the bytes.
    pub(crate) fn bytes(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        Source { length: bytes.len() as u64, content: Content::Bytes(bytes) }
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn as_file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        match &self.content {
            Content::File(file, position) => Some((file.as_fd(), *position)),
            Content::Bytes(_) => None,
        }
    }

    /// Reads the upload's next bytes after the first `skip`, which must be below its length. Returns at least one byte and
    /// at most one read buffer.
    pub(super) fn window(&self, skip: u64) -> Result<Bytes, Failure> {
        let length = (self.length - skip).min(WINDOW_BYTES) as usize;
        let (file, position) = match &self.content {
            Content::Bytes(bytes) => return Ok(bytes.slice(skip as usize..skip as usize + length)),
            Content::File(file, position) => (file, position + skip),
        };
        let mut buffer = vec![0; length];
        match rustix::io::retry_on_intr(|| rustix::io::pread(file.as_fd(), &mut buffer[..], position)) {
            Ok(0) => Err(Failure::local(format!("its source ends after {skip} of {} bytes", self.length))),
            Ok(read) => Ok(Bytes::from(buffer).slice(..read)),
            Err(error) => Err(Failure::local(format!("cannot read its source: {error}"))),
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Source({} bytes)", self.length)
    }
}

/// Preallocates a download's file, because writes into allocated blocks take less CPU time. A failure is harmless.
pub(super) fn preallocate(file: &File, bytes: u64) {
    let _ = rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, bytes);
}

/// An unlinked file that receives exactly the bytes of one download.
pub(crate) struct CacheFile<'a> {
    file: File,
    dir: &'a Path,
    missing_bytes: u64,
}

#[cfg_attr(not(any(feature = "cloud", feature = "hdfs")), allow(dead_code))]
impl<'a> CacheFile<'a> {
    /// Creates `dir` if it is missing, and a file in it.
    pub(crate) fn create_in(dir: &Path) -> io::Result<File> {
        tempfile::tempfile_in(dir).or_else(|_| {
            std::fs::create_dir_all(dir)?;
            tempfile::tempfile_in(dir)
        })
    }

    pub(super) fn new(dir: &'a Path, range: &Range<u64>) -> Result<Self, Failure> {
        let file = Self::create_in(dir).map_err(|error| Self::failure(dir, &error))?;
        let missing_bytes = range.end - range.start;
        preallocate(&file, missing_bytes);
        Ok(CacheFile { file, dir, missing_bytes })
    }

    pub(super) fn append(&mut self, bytes: &[u8], attempt: &Attempt) -> Result<(), Failure> {
        self.missing_bytes = (self.missing_bytes.checked_sub(bytes.len() as u64))
            .ok_or_else(|| Failure::unavailable("the store sent more bytes than were asked for"))?;
        attempt.progress(bytes.len() as u64);
        self.file.write_all(bytes).map_err(|error| Self::failure(self.dir, &error))
    }

    pub(super) fn finish(self) -> Result<Fetched, Failure> {
        match self.missing_bytes {
            0 => Ok(Fetched { file: self.file, position: 0 }),
            missing => Err(Failure::unavailable(format!("the response ended {missing} bytes early"))),
        }
    }

    fn failure(dir: &Path, error: &io::Error) -> Failure {
        Failure::local(format!("cannot write to the cache in {}: {error}", dir.display()))
    }
}
