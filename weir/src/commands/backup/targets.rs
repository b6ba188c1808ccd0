//! The two forms of a backup. Only the owner may read either.

use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::Path;

use indicatif::ProgressBar;
use tar::{EntryType, Header};
use weir_broker::BackupTarget;

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The bytes that are copied between two updates of the progress.
const STEP_BYTES: u64 = 16 << 20;

fn check_all_read(missing_bytes: u64) -> io::Result<()> {
    match missing_bytes {
        0 => Ok(()),
        _ => Err(io::Error::new(ErrorKind::UnexpectedEof, "the file became shorter while it was copied")),
    }
}

pub(super) struct Directory<'a> {
    pub(super) root: &'a Path,
    pub(super) progress: &'a ProgressBar,
}

impl Directory<'_> {
    /// A backup that root makes belongs to the server's user, who can then start on it.
    fn keep_owner(&self, path: &Path, like: &Metadata) {
        // This fails for other users, and on file systems without owners.
        let _ = lchown(self.root.join(path), Some(like.uid()), Some(like.gid()));
    }

    fn create(&self, path: &Path, like: &Metadata) -> io::Result<File> {
        let file =
            OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(self.root.join(path))?;
        self.keep_owner(path, like);
        Ok(file)
    }
}

impl BackupTarget for Directory<'_> {
    fn add_dir(&mut self, path: &Path, like: &Metadata) -> io::Result<()> {
        DirBuilder::new().mode(DIR_MODE).create(self.root.join(path))?;
        self.keep_owner(path, like);
        Ok(())
    }

    fn add_file(&mut self, path: &Path, like: &Metadata, source: File, mut length: u64) -> io::Result<()> {
        let mut file = self.create(path, like)?;
        while length > 0
            && let copied @ 1.. = io::copy(&mut (&source).take(length.min(STEP_BYTES)), &mut file)?
        {
            self.progress.inc(copied);
            length -= copied;
        }
        // Retention uses this time for records without timestamps.
        check_all_read(length).and_then(|()| file.set_modified(like.modified()?))
    }

    fn add_marker(&mut self, path: &Path, like: &Metadata, content: &[u8]) -> io::Result<()> {
        let path_in_root = self.root.join(path);
        let dir = File::open(path_in_root.parent().unwrap_or(self.root))?;
        rustix::fs::syncfs(&dir)?;
        let mut file = self.create(path, like)?;
        file.write_all(content)?;
        file.sync_all().and_then(|()| dir.sync_all())
    }
}

pub(super) struct Tar<'a, W: Write> {
    pub(super) archive: tar::Builder<W>,
    pub(super) progress: &'a ProgressBar,
}

impl<W: Write> Tar<'_, W> {
    fn append(
        &mut self,
        path: &Path,
        like: &Metadata,
        kind: EntryType,
        length: u64,
        data: impl Read,
    ) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_metadata(like);
        header.set_entry_type(kind);
        header.set_mode(if kind.is_dir() { DIR_MODE } else { FILE_MODE });
        header.set_size(length);
        self.archive.append_data(&mut header, path, data)
    }
}

impl<W: Write> BackupTarget for Tar<'_, W> {
    fn add_dir(&mut self, path: &Path, like: &Metadata) -> io::Result<()> {
        self.append(&Path::new(".").join(path), like, EntryType::Directory, 0, io::empty())
    }

    fn add_file(&mut self, path: &Path, like: &Metadata, source: File, length: u64) -> io::Result<()> {
        let mut source = source.take(length);
        let data =
            BufReader::with_capacity(length.min(1 << 20) as usize + 1, self.progress.wrap_read(&mut source));
        self.append(path, like, EntryType::Regular, length, data)?;
        check_all_read(source.limit())
    }

    fn add_marker(&mut self, path: &Path, like: &Metadata, content: &[u8]) -> io::Result<()> {
        self.append(path, like, EntryType::Regular, content.len() as u64, content)
    }
}
