//! Everything a user hands over: files, folders, archives and standard input, each recognized by its content.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;

use super::archive::{self, Allowance, Format};
use super::collect::{Evidence, FileNote};
use super::details::Details;
use super::lines::{excerpt, peek};
use super::recognise::FileKind;
use super::settings::Source;
use crate::DoctorError;
use crate::graph::HeapUse;
use crate::hprof::{GZIP_MAGIC, is_heap_dump};
use crate::language::{Text, text};
use crate::temporary::spool;

/// The maximum number of files that are read for one command-line argument, including the entries of archives.
const MAX_FILES: usize = 1000;
/// The maximum depth of subfolders that are searched for evidence.
const MAX_FOLDER_DEPTH: usize = 8;
/// Most levels of archives inside archives.
const MAX_ARCHIVE_DEPTH: usize = 3;
/// The maximum number of bytes to which the archives under one input path may expand.
const MAX_EXPANDED_BYTES: u64 = 64 << 30;

/// The evidence of one run, with what is needed to judge how complete it is.
#[derive(Debug, Default)]
pub struct Bundle {
    pub(crate) evidence: Evidence,
    pub(crate) details: Details,
    /// The source of each entry that the parsers added to `evidence.server_properties`.
    pub(super) sources: Vec<Source>,
    /// Files that could not be read to their end.
    pub(crate) truncated: BTreeSet<usize>,
    /// Heap dumps from archives and pipes, in unnamed temporary files, by file index.
    pub(super) spooled: BTreeMap<usize, File>,
    /// Device and inode of the files that held evidence.
    inputs: BTreeSet<(u64, u64)>,
    pub(super) errors: Vec<String>,
    /// The analysis of heap usage that [`crate::evidence::Bundle::read_dump`] produced for each heap dump.
    pub(crate) heaps: Vec<HeapUse>,
}

/// How many more files and expanded bytes may be read for one command-line argument.
struct Limits {
    files: usize,
    expanded: Allowance,
    seen: BTreeSet<(u64, u64)>,
}

impl Bundle {
    /// Reads files and folders; `-` is standard input. What cannot be read is recorded and the rest is still read.
    ///
    /// # Errors
    /// [`DoctorError::Io`] for a path that does not exist.
    pub fn collect(paths: &[PathBuf]) -> Result<Self, DoctorError> {
        let is_stdin = |path: &Path| path.as_os_str() == "-";
        for path in paths.iter().filter(|path| !is_stdin(path)) {
            if let Some(error) = fs::metadata(path).err().filter(|error| error.kind() == ErrorKind::NotFound)
            {
                return Err(DoctorError::io(path, error));
            }
        }
        let mut bundle = Self::default();
        for path in paths {
            let read = match path {
                _ if is_stdin(path) => {
                    bundle.stream(path, &mut io::stdin().lock(), None, 0, &mut Limits::new())
                }
                _ if path.is_dir() => bundle.folder(path, 0, &mut Limits::new()),
                _ => bundle.file(path, &mut Limits::new()),
            };
            bundle.record(path, read);
        }
        super::precedence::resolve(&mut bundle);
        Ok(bundle)
    }

    /// Reads inputs of any format, each with the name that reports call it.
    pub fn of_readers(inputs: impl IntoIterator<Item = (impl AsRef<Path>, impl Read)>) -> Self {
        let mut bundle = Self::default();
        for (name, mut input) in inputs {
            let read = bundle.stream(name.as_ref(), &mut input, None, 0, &mut Limits::new());
            bundle.record(name.as_ref(), read);
        }
        super::precedence::resolve(&mut bundle);
        bundle
    }

    /// The evidence that was parsed from all inputs.
    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    /// One message for each input that could not be read.
    pub fn errors(&self) -> &[String] {
        &self.errors
    }

    /// Remarks on the settings: conflicting values with the one that was used, and settings that were ignored because the
    /// evidence only proposes them.
    pub fn remarks_on_settings(&self) -> Vec<Text> {
        let proposed = self.details.proposed.iter().map(|found| {
            text!(
                "only proposed, not counted: {setting}",
                "仅为建议，未计入：{setting}",
                setting = found.value
            )
        });
        self.details.conflicts.iter().cloned().chain(proposed).collect()
    }

    /// Whether every input was read to its end.
    pub fn is_complete(&self) -> bool {
        self.truncated.is_empty()
    }

    /// Whether a file on disk held evidence, directly or as an archive.
    pub fn was_read_from(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|data| self.inputs.contains(&(data.dev(), data.ino())))
    }

    fn folder(&mut self, path: &Path, depth: usize, limits: &mut Limits) -> io::Result<()> {
        let entries =
            fs::read_dir(path)?.map(|entry| entry.map(|entry| (entry.path().is_dir(), entry.path())));
        let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
        entries.sort();
        let mut skipped = Vec::new();
        for (is_folder, entry) in entries {
            let name = excerpt(&entry.file_name().unwrap_or_default().to_string_lossy());
            if limits.files == 0 {
                skipped.push(text!(
                    "more than {MAX_FILES} files; skipped from {name} on",
                    "文件超过 {MAX_FILES} 个；从 {name} 起略去"
                ));
                break;
            }
            match fs::metadata(&entry) {
                Ok(_) if is_folder && (depth == MAX_FOLDER_DEPTH || entry.is_symlink()) => skipped.push(text!("subdirectory {name} skipped (a link, or deeper than {MAX_FOLDER_DEPTH} levels); pass it as an argument", "已跳过子目录 {name}（链接，或深度超过 {MAX_FOLDER_DEPTH} 层）；请作为参数单独给出")),
                Ok(_) if is_folder => {
                    let read = self.folder(&entry, depth + 1, limits);
                    self.record(&entry, read);
                }
                Ok(_) if is_clutter(&entry) => {}
                Ok(data) if data.is_file() => {
                    limits.files -= 1;
                    let read = self.file(&entry, limits);
                    self.record(&entry, read);
                }
                // Reading a pipe or a device might never end.
                Ok(_) => skipped.push(text!("pipe or device skipped: {name}", "已跳过管道或设备：{name}")),
                Err(_) => skipped.push(text!("broken link: {name}", "链接已失效：{name}")),
            }
        }
        if !skipped.is_empty() {
            self.unread(path, vec![FileKind::Folder], skipped);
        }
        Ok(())
    }

    fn file(&mut self, path: &Path, limits: &mut Limits) -> io::Result<()> {
        let file = File::open(path)?;
        let data = file.metadata()?;
        if !limits.seen.insert((data.dev(), data.ino())) {
            return Ok(());
        }
        let first = self.evidence.files.len();
        let read = self.stream(path, &mut &file, data.is_file().then_some(&file), 0, limits);
        if read.is_err() || self.evidence.files.iter().skip(first).any(|note| !note.kinds.is_empty()) {
            self.inputs.insert((data.dev(), data.ino()));
        }
        read
    }

    /// Reads one evidence input from a stream. If the input is a regular file, `seekable` is that file.
    fn stream(
        &mut self,
        path: &Path,
        input: &mut dyn Read,
        seekable: Option<&File>,
        depth: usize,
        limits: &mut Limits,
    ) -> io::Result<()> {
        let (stored, mut input) = peek(input, 16 << 10);
        let is_gzip = stored.starts_with(&GZIP_MAGIC);
        let head = if is_gzip { peek(MultiGzDecoder::new(stored.as_slice()), 512).0 } else { stored };
        let Some(format) = Format::of(&head) else {
            if is_heap_dump(&head) && seekable.is_none() {
                self.spooled.insert(self.evidence.files.len(), spool(&mut input)?);
                self.read_text(path, head.as_slice());
            } else {
                self.read_text(path, input);
            }
            return Ok(());
        };
        if depth == MAX_ARCHIVE_DEPTH {
            return Err(io::Error::other(format!(
                "archives are nested more than {MAX_ARCHIVE_DEPTH} deep; unpack it first"
            )));
        }
        let expanded = limits.expanded.clone();
        let mut input: Box<dyn Read + '_> =
            if is_gzip { Box::new(MultiGzDecoder::new(BufReader::new(input))) } else { Box::new(input) };
        let mut visit = |name: &str, entry: io::Result<&mut dyn Read>| {
            // The entry's name is only a label: nothing is ever opened or created under it.
            let label =
                PathBuf::from(format!("{}!/{}", path.display(), excerpt(name.trim_start_matches("./"))));
            if !is_clutter(&label) {
                limits.files = limits.files.checked_sub(1).ok_or_else(|| {
                    io::Error::other(format!("more than {MAX_FILES} files; the rest are skipped"))
                })?;
                let read = entry.and_then(|entry| self.stream(&label, entry, None, depth + 1, limits));
                self.record(&label, read);
            }
            Ok(())
        };
        match (format, seekable.filter(|_| !is_gzip)) {
            (Format::Tar, _) => archive::read_tar(&mut input, &expanded, &mut visit),
            (Format::Zip, Some(file)) => archive::read_zip(file, &expanded, &mut visit),
            (Format::Zip, None) => {
                archive::read_zip(&spool(&mut expanded.limit(input))?, &expanded, &mut visit)
            }
        }
    }

    fn record(&mut self, path: &Path, read: io::Result<()>) {
        if let Err(error) = read {
            let error = crate::terminal::plain(&excerpt(&error.to_string()));
            self.errors.push(format!("cannot read {}: {error}", path.display()));
            self.unread(path, Vec::new(), vec![text!("cannot read: {error}", "无法读取：{error}")]);
        }
    }

    fn unread(&mut self, path: &Path, kinds: Vec<FileKind>, reasons: Vec<Text>) {
        let mut problems = super::Problems::default();
        reasons.into_iter().for_each(|reason| problems.add(0, reason));
        self.truncated.insert(self.evidence.files.len());
        self.evidence.files.push(FileNote {
            path: path.to_path_buf(),
            kinds,
            lines: 0,
            problems: problems.into_vec(),
        });
    }
}

impl Limits {
    fn new() -> Self {
        let expanded = Allowance::new(MAX_EXPANDED_BYTES, "the content of the archives");
        Self { files: MAX_FILES, expanded, seen: BTreeSet::new() }
    }
}

/// Files that travel with evidence but say nothing about the running process: Kafka's own jars and scripts, macOS metadata.
fn is_clutter(path: &Path) -> bool {
    crate::pattern::pattern!(r"\.jar$|/bin/.*\.(?:sh|bat)$|/\._[^/]*$|/\.DS_Store$")
        .is_match(&path.to_string_lossy())
}
