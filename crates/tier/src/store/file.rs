//! The `file://` store: objects are files below a directory, which may be a slow or hung mount.

use std::fs::{self, File};
use std::io::{self, ErrorKind::NotFound};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;

use super::attempt::{Attempt, STEP_BYTES};
use super::backend::{Backend, Fetched, Source};
use super::error::{ErrorKind, Failure};
use super::volume::Volume;

/// The suffix added to the name of an object until it is complete.
pub(super) const PARTIAL_SUFFIX: &str = ".partial";
/// The most bytes that one system call transfers, so that progress is visible and a transfer can be cancelled.
const STEP_LIMIT_BYTES: u64 = 4 << 20;
/// An upload is synced in steps: one sync of 2 GiB would look like a stall.
const SYNC_EVERY_BYTES: u64 = 64 << 20;

pub(super) struct Directory {
    volume: Arc<Volume>,
}

/// One operation on the `file://` store, which runs on a thread that may block.
struct Call {
    volume: Arc<Volume>,
    path: PathBuf,
    attempt: Attempt,
    /// Whether the `file://` store's root directory existed when this store operation began.
    had_root: bool,
}

impl Directory {
    pub(super) fn new(root: &Path) -> Self {
        Directory { volume: Arc::new(Volume::new(root)) }
    }

    /// Opens the root directory of a `file://` store, and starts a background check of the volume that holds it.
    pub(super) fn open(root: &Path) -> Self {
        let directory = Directory::new(root);
        let volume = Arc::clone(&directory.volume);
        tokio::task::spawn_blocking(move || volume.check());
        directory
    }

    async fn call<T: Send + 'static>(
        &self,
        key: &str,
        attempt: &Attempt,
        work: impl FnOnce(&Call) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (volume, path, attempt) =
            (Arc::clone(&self.volume), path_of(&self.volume.root, key), attempt.clone());
        let is_borrowed = attempt.is_borrowed();
        let call = move || {
            volume.check()?;
            work(&Call { had_root: volume.root.exists(), volume, path, attempt })
        };
        if !is_borrowed {
            return tokio::task::spawn_blocking(call).await.map_err(Failure::unavailable)?;
        }
        // Run an extra upload on a thread of its own, because the store's threads are only enough for its regular requests.
        // The thread ends together with the memory lease that covers it.
        let (sender, result) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new().name("weir-remote".to_owned());
        thread.spawn(move || sender.send(call()).is_ok()).map_err(Failure::unavailable)?;
        result.await.map_err(Failure::unavailable)?
    }
}

#[async_trait]
impl Backend for Directory {
    async fn upload(&self, key: &str, source: &Source, attempt: &Attempt) -> Result<(), Failure> {
        let source = source.clone();
        self.call(key, attempt, move |call| call.upload(&source)).await
    }

    async fn fetch(
        &self,
        key: &str,
        range: Range<u64>,
        size_bytes: u64,
        _cache_dir: &Path,
        attempt: &Attempt,
    ) -> Result<Fetched, Failure> {
        self.call(key, attempt, move |call| call.fetch(range, size_bytes)).await
    }

    async fn size(&self, key: &str, attempt: &Attempt) -> Result<u64, Failure> {
        self.call(key, attempt, |call| Ok(fs::metadata(&call.path).map_err(|e| call.read_failure(e))?.len()))
            .await
    }

    async fn delete(&self, key: &str, attempt: &Attempt) -> Result<(), Failure> {
        self.call(key, attempt, |call| {
            let removed = ignore_not_found(fs::remove_file(call.partial()));
            call.finish_delete(removed.and_then(|()| ignore_not_found(fs::remove_file(&call.path))))
        })
        .await
    }

    async fn delete_prefix(&self, prefix: &str, attempt: &Attempt) -> Result<(), Failure> {
        self.call(prefix, attempt, |call| {
            // Delete file by file first, so that a long deletion shows its progress.
            for entry in fs::read_dir(&call.path).into_iter().flatten().map_while(Result::ok) {
                call.attempt.check()?;
                if fs::remove_file(entry.path()).is_ok() {
                    call.attempt.progress(STEP_BYTES);
                }
            }
            call.finish_delete(ignore_not_found(fs::remove_dir_all(&call.path)))
        })
        .await
    }
}

impl Call {
    fn upload(&self, source: &Source) -> Result<(), Failure> {
        let (dir, partial) = (self.dir(), self.partial());
        let file = create_dirs(dir)
            .and_then(|()| ignore_not_found(fs::remove_file(&partial)))
            .and_then(|()| File::create_new(&partial))
            .map_err(|error| self.failure(error))?;
        let copied = self.copy(source, &file);
        // Stop if this upload has timed out, because its temporary file name may belong to the next attempt by now.
        self.attempt.check()?;
        if copied.is_err() {
            let _ = fs::remove_file(&partial);
        }
        copied?;
        fs::rename(&partial, &self.path).and_then(|()| sync_dir(dir)).map_err(|error| self.failure(error))
    }

    fn copy(&self, source: &Source, file: &File) -> Result<(), Failure> {
        let (mut done, mut synced, mut in_kernel) = (0, 0, source.as_file());
        while done < source.length() {
            self.attempt.check()?;
            let step = (source.length() - done).min(STEP_LIMIT_BYTES) as usize;
            let copied = in_kernel.and_then(|(from, position)| {
                let (mut at, mut to) = (position + done, done);
                rustix::fs::copy_file_range(from, Some(&mut at), file, Some(&mut to), step).ok()
            });
            let copied = match copied {
                Some(copied @ 1..) => copied as u64,
                // The kernel cannot copy between these file systems, or there was an error that plain reads and writes will
                // report again.
                _ => {
                    in_kernel = None;
                    let window = source.window(done)?;
                    file.write_all_at(&window, done).map_err(|error| self.failure(error))?;
                    window.len() as u64
                }
            };
            done += copied;
            self.attempt.progress(copied);
            if done - synced >= SYNC_EVERY_BYTES {
                file.sync_data().map_err(|error| self.failure(error))?;
                synced = done;
            }
        }
        file.sync_all().map_err(|error| self.failure(error))
    }

    /// Loads `range` of the object's file into the page cache, so that a response's `sendfile` does not wait for the remote
    /// store.
    fn fetch(&self, range: Range<u64>, size_bytes: u64) -> Result<Fetched, Failure> {
        let file = File::open(&self.path).map_err(|error| self.read_failure(error))?;
        Failure::check_size(file.metadata().map_err(|error| self.failure(error))?.len(), size_bytes)?;
        let mut position = range.start;
        while position < range.end {
            self.attempt.check()?;
            let step = (range.end - position).min(STEP_LIMIT_BYTES) as usize;
            match weir_storage::load_into_page_cache(&file, &mut position, step) {
                Ok(0) => Failure::check_size(position, size_bytes)?,
                Ok(read) => self.attempt.progress(read as u64),
                Err(error) => return Err(self.failure(error)),
            }
        }
        Ok(Fetched { file, position: range.start })
    }

    fn finish_delete(&self, removed: io::Result<()>) -> Result<(), Failure> {
        removed.and_then(|()| ignore_not_found(sync_dir(self.dir()))).map_err(|error| self.failure(error))?;
        self.check_root()
    }

    /// Fails if the store's root directory is or was missing. Its file system may then be unmounted, so an object that is
    /// not found may still exist.
    fn check_root(&self) -> Result<(), Failure> {
        let root = self.volume.root.display();
        fs::metadata(&self.volume.root).map_err(|error| Failure::unavailable(format!("{root}: {error}")))?;
        if self.had_root { Ok(()) } else { Err(Failure::unavailable(format!("{root} was missing"))) }
    }

    fn read_failure(&self, error: io::Error) -> Failure {
        if error.kind() != NotFound {
            return self.failure(error);
        }
        let missing =
            || Failure::new(ErrorKind::NotFound, format!("no such file in {}", self.volume.root.display()));
        self.check_root().err().unwrap_or_else(missing)
    }

    fn failure(&self, error: io::Error) -> Failure {
        Failure::unavailable(format!("{error} in {}", self.volume.root.display()))
    }

    fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.volume.root)
    }

    fn partial(&self) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(PARTIAL_SUFFIX);
        name.into()
    }
}

/// The path of `key`. A name that is too long for a file system is shortened in the middle, because the end of a
/// partition's name (its index and topic id) identifies it.
fn path_of(root: &Path, key: &str) -> PathBuf {
    const MAX_NAME_BYTES: usize = 255;
    const END_BYTES: usize = 64;
    key.split('/').fold(root.to_owned(), |path, name| {
        if name.len() <= MAX_NAME_BYTES {
            return path.join(name);
        }
        let start = &name[..name.floor_char_boundary(MAX_NAME_BYTES - END_BYTES - 1)];
        path.join(format!("{start}~{}", &name[name.ceil_char_boundary(name.len() - END_BYTES)..]))
    })
}

/// Creates a directory and its parents, each one durably.
fn create_dirs(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    create_dirs(parent)?;
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => sync_dir(parent),
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::attempt::Class;
    use super::*;

    #[tokio::test]
    async fn a_root_that_returns_during_a_call_proves_no_object_absent() {
        let dir = tempfile::tempdir().unwrap();
        let budget = weir_budget::Budget::root("store", 1 << 20);
        let slots = weir_queue::Queue::new(weir_queue::Wait::RemoteDownloads, 1);
        let attempt = Class::new("reads", slots, 1).begin(&budget, Duration::from_secs(60)).await.unwrap();
        let failures = Directory::new(&dir.path().join("root"))
            .call("t-0/x", &attempt, |call| {
                let not_found = File::open(&call.path).unwrap_err();
                fs::create_dir(&call.volume.root).unwrap();
                Ok([call.read_failure(not_found), call.finish_delete(Ok(())).unwrap_err()])
            })
            .await;
        assert!(failures.unwrap().iter().all(|failure| failure.kind == ErrorKind::Unavailable));
    }
}
