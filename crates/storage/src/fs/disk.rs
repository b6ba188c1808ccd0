//! Every call into the file system goes through [`Disk`], so that tests can make each of them fail.
//!
//! A [`Disk`] without a hook adds one branch to a system call. With a [`FaultHook`] the hook sees each attempt
//! before it is made and decides: let it through, fail it with an error number, write only a part of it and report
//! that (short write), or write only a part and then fail (torn write, what a crash leaves).

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IoSlice, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::reserve::with_space;
use super::{fingerprint, no_wait, page_cache};

/// The most slices per system call: 1 MiB of 16 KiB chunks, in an array small enough for the stack.
const SLICES_PER_WRITE: usize = 64;

/// The most bytes that one `copy_file_range` call copies.
const COPY_STEP_BYTES: u64 = 8 << 20;
/// The size of the stack buffer for file copies that the kernel cannot do itself.
const COPY_WINDOW_BYTES: usize = 32 * 1024;

/// A kind of file system operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Op {
    /// Open an existing file for reading.
    OpenRead,
    /// Open or create a file for reading and writing.
    OpenWrite,
    /// Read bytes from a file.
    Read,
    /// Write bytes to a file.
    Write,
    /// Allocate blocks after the end of a file.
    Allocate,
    /// Truncate or extend a file.
    SetLength,
    /// `fdatasync` or `fsync` of a file.
    Sync,
    /// `fsync` of a directory, or `syncfs`.
    SyncDir,
    /// Rename a file or directory.
    Rename,
    /// Remove a file or directory.
    Remove,
    /// Create a directory.
    CreateDir,
    /// List a directory.
    List,
}

impl Op {
    /// Whether this file system operation changes the disk or makes a change durable.
    pub fn is_mutation(self) -> bool {
        !matches!(self, Self::OpenRead | Self::Read | Self::List)
    }
}

/// A file system operation that is about to run.
#[derive(Debug)]
pub struct Attempt<'a> {
    /// The kind of file system operation that is about to run.
    pub op: Op,
    /// The file or directory that the disk operation accesses.
    pub path: &'a Path,
    /// The number of bytes that the operation reads or writes, or the file's new length.
    pub length: u64,
}

/// A [`FaultHook`]'s decision on whether a disk operation ([`Attempt`]) proceeds or fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Perform the operation normally.
    Proceed,
    /// The disk access fails with this `errno`.
    Fail(i32),
    /// The write stores only this many bytes, and returns that count. It applies only to [`Op::Write`].
    Short(usize),
    /// [`Op::Write`] only: write this many bytes, then fail with this `errno`.
    Torn(usize, i32),
}

/// What a disk operation has changed, as [`FaultHook::after`] learns it.
#[derive(Debug)]
pub enum Change<'a> {
    /// The file or directory exists now. It may have existed before.
    Created(&'a Path),
    /// The file or directory no longer exists.
    Removed(&'a Path),
    /// The first path was renamed to the second.
    Renamed(&'a Path, &'a Path),
    /// This range of the file was written.
    Written(&'a File, Range<u64>),
    /// The file was given this length.
    Resized(&'a File, u64),
    /// The file's content was synced. That says nothing about its name.
    Synced(&'a File),
    /// A sync of the file has failed.
    SyncFailed(&'a File),
    /// The directory's entries were synced. That says nothing about the content of its files.
    SyncedDir(&'a Path),
    /// The whole file system was synced.
    SyncedFileSystem,
}

/// A test hook that decides for each disk access whether it succeeds or fails.
pub trait FaultHook: Send + Sync {
    /// Decides the outcome of a disk access before it is made.
    fn before(&self, attempt: &Attempt<'_>) -> Verdict;

    /// Learns what a disk access has changed.
    fn after(&self, _change: &Change<'_>) {}

    /// Whether [`Self::after`] should not learn of a successful sync that the code at `caller` has made.
    fn ignores_sync(&self, _op: Op, _caller: &'static Location<'static>) -> bool {
        false
    }

    /// The release of Linux to assume instead of the running one, as `uname -r` prints it.
    fn kernel_release(&self) -> Option<&str> {
        None
    }

    /// Whether to assume a local file system, or one such as FUSE, instead of the real one.
    fn is_local_file_system(&self) -> Option<bool> {
        None
    }
}

/// The interface to the file system, with optional fault injection.
#[derive(Clone, Default)]
pub struct Disk {
    hook: Option<Arc<dyn FaultHook>>,
    skips_syncs: bool,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("hooked", &self.hook.is_some()).finish()
    }
}

/// Opens a file with `O_NOATIME` if permitted; only the file's owner may. Even with `relatime`, the first read after each
/// write would otherwise journal a new access time.
fn open_without_atime(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    match options.custom_flags(rustix::fs::OFlags::NOATIME.bits() as i32).open(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => options.custom_flags(0).open(path),
        opened => opened,
    }
}

impl Disk {
    /// The real file system.
    pub fn new() -> Self {
        Self::default()
    }

    /// The real file system with a hook that can make accesses fail.
    pub fn with_hook(hook: Arc<dyn FaultHook>) -> Self {
        Self { hook: Some(hook), skips_syncs: false }
    }

    /// The real file system without any sync, for data that ends with the process.
    pub fn without_syncs() -> Self {
        Self { hook: None, skips_syncs: true }
    }

    fn unless_skipped(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.skips_syncs { Ok(()) } else { sync() }
    }

    fn check(&self, op: Op, path: &Path, length: u64) -> io::Result<()> {
        match &self.hook {
            None => Ok(()),
            Some(hook) => match hook.before(&Attempt { op, path, length }) {
                Verdict::Fail(errno) | Verdict::Torn(_, errno) => Err(io::Error::from_raw_os_error(errno)),
                Verdict::Proceed | Verdict::Short(_) => Ok(()),
            },
        }
    }

    fn report(&self, change: Change<'_>) {
        if let Some(hook) = &self.hook {
            hook.after(&change);
        }
    }

    #[track_caller]
    fn report_sync(&self, op: Op, change: Change<'_>) {
        if let Some(hook) = &self.hook
            && !hook.ignores_sync(op, Location::caller())
        {
            hook.after(&change);
        }
    }

    /// Opens an existing file for reading.
    pub fn open_read(&self, path: &Path) -> io::Result<File> {
        self.check(Op::OpenRead, path, 0)?;
        if no_wait::is_on() {
            no_wait::open(path)
        } else {
            open_without_atime(OpenOptions::new().read(true), path)
        }
    }

    pub(crate) fn open_write(&self, path: &Path) -> io::Result<File> {
        self.check(Op::OpenWrite, path, 0)?;
        with_space(|| {
            open_without_atime(OpenOptions::new().read(true).write(true).create(true).truncate(false), path)
        })
        .inspect(|_| self.report(Change::Created(path)))
    }

    /// Fills `buffer` from `position`, stopping at the end of the file. Returns the bytes read.
    pub(crate) fn read_at(
        &self,
        file: &File,
        path: &Path,
        buffer: &mut [u8],
        position: u64,
    ) -> io::Result<usize> {
        self.check(Op::Read, path, buffer.len() as u64)?;
        let mut done = 0;
        while done < buffer.len() {
            let (rest, at) = (&mut buffer[done..], position + done as u64);
            let read = match no_wait::is_on() {
                true => page_cache::read_cached(file, rest, at).ok_or_else(no_wait::miss),
                false => file.read_at(rest, at),
            };
            match read {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    /// One `pwritev`; returns the bytes written, which may be fewer than asked for.
    pub(crate) fn write_vectored_at(
        &self,
        file: &File,
        path: &Path,
        slices: &[IoSlice<'_>],
        position: u64,
    ) -> io::Result<usize> {
        if let Some(hook) = &self.hook {
            let length: usize = slices.iter().map(|slice| slice.len()).sum();
            let (part, errno) = match hook.before(&Attempt { op: Op::Write, path, length: length as u64 }) {
                Verdict::Proceed => (length, None),
                Verdict::Fail(errno) => return Err(io::Error::from_raw_os_error(errno)),
                Verdict::Short(part) => (part.min(length), None),
                Verdict::Torn(part, errno) => (part.min(length), Some(errno)),
            };
            if part < length {
                let bytes: Vec<u8> =
                    slices.iter().flat_map(|slice| slice.iter().copied()).take(part).collect();
                file.write_all_at(&bytes, position)?;
                self.report(Change::Written(file, position..position + part as u64));
                return errno.map_or(Ok(part), |errno| Err(io::Error::from_raw_os_error(errno)));
            }
            if let Some(errno) = errno {
                return Err(io::Error::from_raw_os_error(errno));
            }
        }
        loop {
            match with_space(|| Ok(rustix::io::pwritev(file, slices, position)?)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
                Ok(count) => {
                    self.report(Change::Written(file, position..position + count as u64));
                    return Ok(count);
                }
            }
        }
    }

    /// Writes all of `bytes` at `position`.
    pub(crate) fn write_all_at(
        &self,
        file: &File,
        path: &Path,
        bytes: &[u8],
        position: u64,
    ) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            let count =
                self.write_vectored_at(file, path, &[IoSlice::new(&bytes[done..])], position + done as u64)?;
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            done += count;
        }
        Ok(())
    }

    /// Writes `header` and `body` to the file at `position`, in as few system calls as possible. It continues after a short
    /// write.
    pub(crate) fn write_slices_at(
        &self,
        file: &File,
        path: &Path,
        header: &[u8],
        body: &[IoSlice<'_>],
        mut position: u64,
    ) -> io::Result<()> {
        let mut next = 0;
        let mut skip = 0;
        let part = |index: usize| -> Option<&[u8]> {
            if index == 0 { Some(header) } else { body.get(index - 1).map(|slice| &**slice) }
        };
        loop {
            let mut slices = [IoSlice::new(&[]); SLICES_PER_WRITE];
            let mut used = 0;
            for (slot, index) in slices.iter_mut().zip(next..) {
                let Some(bytes) = part(index) else { break };
                let bytes = if index == next { bytes.get(skip..).unwrap_or_default() } else { bytes };
                *slot = IoSlice::new(bytes);
                used += 1;
            }
            let slices = slices.get(..used).unwrap_or_default();
            let wanted: usize = slices.iter().map(|slice| slice.len()).sum();
            if wanted == 0 {
                return Ok(());
            }
            let mut written = self.write_vectored_at(file, path, slices, position)?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            position += written as u64;
            while let Some(bytes) = part(next) {
                let left = bytes.len() - skip;
                if written < left {
                    skip += written;
                    break;
                }
                written -= left;
                next += 1;
                skip = 0;
            }
        }
    }

    pub(crate) fn set_length(&self, file: &File, path: &Path, length: u64) -> io::Result<()> {
        self.check(Op::SetLength, path, length)?;
        file.set_len(length).map(|()| self.report(Change::Resized(file, length)))
    }

    /// Allocates blocks for `length` bytes from `position`, without changing the file's length.
    pub(crate) fn allocate(&self, file: &File, path: &Path, position: u64, length: u64) -> io::Result<()> {
        self.check(Op::Allocate, path, length)?;
        Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, position, length)?)
    }

    #[track_caller]
    pub(crate) fn sync_data(&self, file: &File, path: &Path) -> io::Result<()> {
        let synced = self.check(Op::Sync, path, 0).and_then(|()| self.unless_skipped(|| file.sync_data()));
        match synced {
            Ok(()) => self.report_sync(Op::Sync, Change::Synced(file)),
            Err(_) => self.report(Change::SyncFailed(file)),
        }
        synced
    }

    /// Syncs the file at `path`. A missing file is not an error.
    #[track_caller]
    pub(crate) fn sync_if_present(&self, path: &Path) -> io::Result<()> {
        match self.open_read(path) {
            Ok(file) => self.sync_data(&file, path),
            Err(error) => ignore_missing(Err(error)),
        }
    }

    /// Writes a file's content again in place, so that the next sync covers the pages that a failed sync marked clean. A
    /// missing file is not an error.
    pub(crate) fn rewrite_if_present(&self, path: &Path, window: &mut [u8]) -> io::Result<()> {
        let source = match self.open_read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        let target = self.open_write(path)?;
        let mut position = 0;
        loop {
            let count = self.read_at(&source, path, window, position)?;
            if count == 0 {
                return Ok(());
            }
            self.write_all_at(&target, path, &window[..count], position)?;
            position += count as u64;
        }
    }

    /// Whether the permissions of `path` forbid this process to write to it.
    pub(crate) fn is_write_denied(&self, path: &Path) -> bool {
        use rustix::fs::{Access, AtFlags, CWD, accessat};
        accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS) == Err(rustix::io::Errno::ACCESS)
    }

    #[track_caller]
    pub(crate) fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.check(Op::SyncDir, path, 0)?;
        self.unless_skipped(|| File::open(path)?.sync_all())?;
        self.report_sync(Op::SyncDir, Change::SyncedDir(path));
        Ok(())
    }

    /// Whether a successful [`Self::sync_file_system`] proves that the files at `path` are durable. Before Linux 5.8 it
    /// reports no errors, and it need not reach the server of a FUSE or network file system.
    pub(crate) fn can_sync_file_system(&self, path: &Path) -> bool {
        let assumed = self.hook.as_ref().and_then(|hook| hook.is_local_file_system());
        if !assumed.unwrap_or_else(|| fingerprint::is_local(path)) {
            return false;
        }
        let running = rustix::system::uname();
        let assumed = self.hook.as_ref().and_then(|hook| hook.kernel_release());
        let release = assumed.or(running.release().to_str().ok()).unwrap_or_default();
        let mut numbers =
            release.split(|c: char| !c.is_ascii_digit()).map(|it| it.parse::<u32>().unwrap_or(0));
        (numbers.next(), numbers.next()) >= (Some(5), Some(8))
    }

    /// Syncs the whole file system that holds `path`.
    #[track_caller]
    pub(crate) fn sync_file_system(&self, path: &Path) -> io::Result<()> {
        self.check(Op::SyncDir, path, 0)?;
        self.unless_skipped(|| Ok(rustix::fs::syncfs(File::open(path)?)?))?;
        self.report_sync(Op::SyncDir, Change::SyncedFileSystem);
        Ok(())
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(Op::Rename, from, 0)?;
        with_space(|| fs::rename(from, to)).map(|()| self.report(Change::Renamed(from, to)))
    }

    /// Gives the file at `from` the second name `to`.
    pub fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(Op::OpenWrite, to, 0)?;
        fs::hard_link(from, to)
    }

    /// Removes a file. A missing file is not an error.
    pub fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.check(Op::Remove, path, 0)?;
        ignore_missing(fs::remove_file(path).map(|()| self.report(Change::Removed(path))))
    }

    /// Removes a directory recursively. A missing directory is not an error.
    pub fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check(Op::Remove, path, 0)?;
        ignore_missing(fs::remove_dir_all(path).map(|()| self.report(Change::Removed(path))))
    }

    /// Creates one directory. Its parent must exist.
    pub fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.check(Op::CreateDir, path, 0)?;
        with_space(|| fs::create_dir(path)).map(|()| self.report(Change::Created(path)))
    }

    /// Creates a directory and its missing parents.
    pub fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check(Op::CreateDir, path, 0)?;
        fs::create_dir_all(path).map(|()| self.report(Change::Created(path)))
    }

    /// Lists a directory as unordered pairs of name and whether the entry is a directory. Skips names that are not UTF-8, which
    /// no Kafka file has.
    pub fn list(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        let mut entries = Vec::new();
        self.visit_entries(path, |name, is_dir| entries.push((name, is_dir)))?;
        Ok(entries)
    }

    /// Calls `visit` for each directory entry that [`Self::list`] would return, without building a list.
    pub(crate) fn visit_entries(&self, path: &Path, mut visit: impl FnMut(String, bool)) -> io::Result<()> {
        self.check(Op::List, path, 0)?;
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let mut kind = entry.file_type()?;
            if kind.is_symlink() {
                let Ok(target) = fs::metadata(entry.path()) else { continue };
                kind = target.file_type();
            }
            if let Ok(name) = entry.file_name().into_string() {
                visit(name, kind.is_dir());
            }
        }
        Ok(())
    }

    pub(crate) fn length(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    /// Returns a file's modification time in milliseconds since 1970.
    pub(crate) fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let modified = fs::metadata(path)?.modified()?;
        let since = modified.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Ok(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    }

    /// Reads a whole small file, or returns `None` if it is missing. A file above `limit` bytes is an error of kind
    /// [`io::ErrorKind::FileTooLarge`], before anything is allocated for it.
    pub fn read_small(&self, path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
        let file = match self.open_read(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        self.check(Op::Read, path, 0)?;
        let length = file.metadata()?.len();
        if length > limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut bytes = Vec::with_capacity(length as usize);
        // Limit the read to the file's length if that is known, which saves a second read to find the end of the file.
        file.take(if length > 0 { length } else { limit }).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    /// Replaces `path` by `bytes` through a `.tmp` file beside it, so that a reader sees the old or the new content and never a
    /// part. With `durable` the content and the directory entry are synced before it returns.
    #[track_caller]
    pub fn replace(&self, path: &Path, bytes: &[u8], durable: bool) -> io::Result<()> {
        self.replace_with(path, ".tmp", durable, |out| out.write_all(bytes))
    }

    /// Like [`Self::replace`], with the content streamed through an 8 KiB buffer. The temporary file is `path` plus
    /// `suffix`; it is removed on failure.
    #[track_caller]
    pub fn replace_with(
        &self,
        path: &Path,
        suffix: &str,
        durable: bool,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.replace_buffered(path, suffix, durable, |out| write(out))
    }

    #[track_caller]
    pub(crate) fn replace_buffered(
        &self,
        path: &Path,
        suffix: &str,
        durable: bool,
        write: impl FnOnce(&mut BufWriter<FileWriter<'_>>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(suffix);
        let temporary = PathBuf::from(temporary);
        let replaced =
            self.write_file(&temporary, durable, write).and_then(|()| self.rename(&temporary, path));
        if replaced.is_err() {
            // If removing the temporary file fails too, the next attempt overwrites it.
            let _ = self.remove_file(&temporary);
        }
        replaced?;
        if durable && let Some(parent) = path.parent() {
            self.sync_dir(parent)?;
        }
        Ok(())
    }

    #[track_caller]
    fn write_file(
        &self,
        path: &Path,
        durable: bool,
        write: impl FnOnce(&mut BufWriter<FileWriter<'_>>) -> io::Result<()>,
    ) -> io::Result<()> {
        let file = self.open_write(path)?;
        // Truncate the file only if it has leftover content, because ext4 writes a truncated file to disk when it is closed.
        if file.metadata()?.len() > 0 {
            self.set_length(&file, path, 0)?;
        }
        let mut out = BufWriter::new(FileWriter { disk: self, file: &file, path, position: 0 });
        write(&mut out)?;
        out.flush()?;
        if durable { self.sync_data(&file, path) } else { Ok(()) }
    }

    /// Creates an unlinked file in `dir`. Without `O_TMPFILE` support it briefly has the name `path`.
    pub(crate) fn create_unlinked(&self, dir: &Path, path: &Path) -> io::Result<File> {
        use rustix::fs::{Mode, OFlags};
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        if self.check(Op::OpenWrite, dir, 0).is_ok()
            && let Ok(file) = rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR)
        {
            return Ok(file.into());
        }
        let file = self.open_write(path)?;
        self.remove_file(path)?;
        Ok(file)
    }

    /// Copies `range` of `source` to the same range of `target` shifted by `position` bytes, in the kernel if possible.
    pub(crate) fn copy(
        &self,
        source: (&File, &Path),
        target: (&File, &Path),
        position: u64,
        range: Range<u64>,
    ) -> io::Result<()> {
        let (mut from, mut to) = (range.start, position + range.start);
        while from < range.end {
            let (start, step) = (to, (range.end - from).min(COPY_STEP_BYTES));
            let allowed = self.hook.as_ref().is_none_or(|hook| {
                [(Op::Read, source.1), (Op::Write, target.1)]
                    .into_iter()
                    .all(|(op, path)| hook.before(&Attempt { op, path, length: step }) == Verdict::Proceed)
            });
            // Fall back to plain reads and writes after any error, because file systems and sandboxes refuse
            // `copy_file_range` with many different errors. A real I/O error recurs in the fallback.
            if !allowed
                || !matches!(
                    rustix::fs::copy_file_range(
                        source.0,
                        Some(&mut from),
                        target.0,
                        Some(&mut to),
                        step as usize
                    ),
                    Ok(1..)
                )
            {
                return self.copy_through_window(source, target, position, from..range.end);
            }
            self.report(Change::Written(target.0, start..to));
        }
        Ok(())
    }

    /// Copies a file range through a buffer on the stack. Not inlined, so that only callers that need the buffer use that
    /// much stack.
    #[inline(never)]
    fn copy_through_window(
        &self,
        source: (&File, &Path),
        target: (&File, &Path),
        position: u64,
        range: Range<u64>,
    ) -> io::Result<()> {
        let mut window = [0; COPY_WINDOW_BYTES];
        for from in range.clone().step_by(COPY_WINDOW_BYTES) {
            let bytes = &mut window[..(range.end - from).min(COPY_WINDOW_BYTES as u64) as usize];
            if self.read_at(source.0, source.1, bytes, from)? < bytes.len() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.write_all_at(target.0, target.1, bytes, position + from)?;
        }
        Ok(())
    }
}

/// Sequential writes through a [`Disk`].
pub(crate) struct FileWriter<'a> {
    disk: &'a Disk,
    file: &'a File,
    path: &'a Path,
    pub(crate) position: u64,
}

impl Write for FileWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.write_all_at(self.file, self.path, bytes, self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
