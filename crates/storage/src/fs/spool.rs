//! An unlinked file that holds the body of a batch too large for memory.

use std::fs::File;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::fs::file_handles::FileHandle;

/// The body of one batch on disk, created by [`Log::spool`](crate::Log::spool). It holds one descriptor and no
/// buffer. The kernel frees its blocks when it is dropped or the process dies.
#[derive(Debug)]
pub struct Spool {
    disk: Disk,
    file: File,
    /// The name used in error messages and by fault injection. No file has this name.
    path: PathBuf,
    length: u64,
}

impl Spool {
    pub(crate) fn create(disk: &Disk, dir: &Path) -> Result<Self, StorageError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        // Log recovery removes spool files with names of this form, in case of a crash between creating and unlinking one.
        let path = dir.join(format!("{:020}.spool.tmp", NEXT.fetch_add(1, Ordering::Relaxed)));
        let file = disk.create_unlinked(dir, &path).context("create", &path)?;
        Ok(Self { disk: disk.clone(), file, path, length: 0 })
    }

    /// Appends `slices` to the spool file.
    ///
    /// # Errors
    /// [`StorageError::Io`]. The spool keeps its previous content and the log stays writable.
    pub fn write(&mut self, slices: &[IoSlice<'_>]) -> Result<(), StorageError> {
        self.disk
            .write_slices_at(&self.file, &self.path, &[], slices, self.length)
            .context("write", &self.path)?;
        self.length += slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
        Ok(())
    }

    /// The number of bytes written to the spool file.
    pub(crate) fn len(&self) -> u64 {
        self.length
    }

    /// Fills `buffer` from `position` and returns the bytes read, which are fewer only at the end.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn read_at(&self, buffer: &mut [u8], position: u64) -> Result<usize, StorageError> {
        let length = self.length.saturating_sub(position).min(buffer.len() as u64) as usize;
        self.disk.read_at(&self.file, &self.path, &mut buffer[..length], position).context("read", &self.path)
    }

    pub(crate) fn copy_to(&self, target: &FileHandle, position: u64) -> io::Result<()> {
        self.disk.copy((&self.file, &self.path), (target.file(), target.path()), position, 0..self.length)
    }
}
