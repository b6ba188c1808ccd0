//! Shows and checks the files of a log directory: segments, indexes, snapshots, checkpoints, metadata.
//!
//! Method: each file is streamed through fixed windows and recognised by its name. Corruption is reported with its
//! position, its reason and the number of bytes after it, and the dump continues where it can. Input is untrusted.
//! Invariant: memory is bounded by the windows, one record of [`MAX_RECORD_BYTES`] and the history that a compressed
//! batch really uses, never by what a file claims.

#[cfg(test)]
mod fuzz;
mod indexes;
#[cfg(test)]
mod large_tests;
mod print;
mod record_lines;
mod records;
mod segment;
mod small_files;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use weir_storage::leader_epoch::LEADER_EPOCH_CHECKPOINT;
use weir_storage::partition_metadata::PARTITION_METADATA;

use print::Field::{Number, Text};
use print::Printer;

/// The largest record that is read whole. For a larger one, only the start of its key, value and headers is
/// shown.
pub(crate) const MAX_RECORD_BYTES: usize = 16 << 20;
/// How deep directories are searched: a log directory, its partitions, and one level to spare.
const MAX_DEPTH: usize = 3;

/// How to decode records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum RecordsAs {
    /// Choose by directory name: decode `__consumer_offsets` and `__cluster_metadata`
    Auto,
    /// Print keys and values without decoding
    Plain,
    /// Decode as `__consumer_offsets` records
    Offsets,
    /// Decode as metadata log records
    Metadata,
}

/// The options of `weir log dump`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Whether to print one JSON object per line.
    pub(crate) json: bool,
    /// Whether to show the records as well as the batches.
    pub(crate) deep: bool,
    /// Whether to print only the files, their totals and corruption.
    pub(crate) quiet: bool,
    /// Bytes of a key or value that are printed; 0 for all.
    pub(crate) width: usize,
    /// How records are read.
    pub(crate) records_as: RecordsAs,
}

/// The totals of a dump.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The number of files that were examined.
    pub(crate) files: u64,
    /// Corrupt ranges, and files that cannot be read.
    pub(crate) damages: u64,
}

/// Shows `paths`, files or directories, on `out`.
///
/// # Errors
/// Only if writing to `out` fails. A problem with a file is shown and counted instead.
pub(crate) fn dump(paths: &[PathBuf], options: &Options, out: &mut dyn Write) -> io::Result<Totals> {
    let mut printer = Printer::new(out, options);
    for path in paths {
        match std::fs::metadata(path) {
            Err(error) => {
                printer.begin(path, "missing")?;
                printer.unreadable(&format!("cannot access it: {error}"))?;
            }
            Ok(metadata) if metadata.is_dir() => directory(path, options, &mut printer, 0)?,
            Ok(_) => {
                if !file(path, options, &mut printer)? {
                    printer.begin(path, "unknown")?;
                    printer.unreadable("the file name is not one that Kafka uses in a log directory")?;
                }
            }
        }
    }
    printer.totals()
}

fn directory(path: &Path, options: &Options, printer: &mut Printer<'_>, depth: usize) -> io::Result<()> {
    let mut entries = Vec::new();
    let listed = std::fs::read_dir(path).and_then(|listing| {
        for entry in listing {
            let entry = entry?;
            entries.push((entry.path(), entry.file_type()?.is_dir()));
        }
        Ok(())
    });
    if let Err(error) = listed {
        printer.begin(path, "directory")?;
        printer.unreadable(&format!("cannot list it: {error}"))?;
    }
    entries.sort();
    for (path, is_dir) in entries {
        if !is_dir {
            // A directory may also hold unrelated files; only the files that Kafka uses are shown.
            file(&path, options, printer)?;
        } else if depth < MAX_DEPTH {
            directory(&path, options, printer, depth + 1)?;
        }
    }
    Ok(())
}

/// Shows one file. Returns false if Kafka does not use a file of this name.
fn file(path: &Path, options: &Options, printer: &mut Printer<'_>) -> io::Result<bool> {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let stem =
        [".deleted", ".swap", ".cleaned"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(&name);
    let known = match stem {
        LEADER_EPOCH_CHECKPOINT => small_files::leader_epochs(path, printer)?,
        PARTITION_METADATA => small_files::partition_metadata(path, printer)?,
        "meta.properties" => small_files::meta_properties(path, printer)?,
        "quorum-state" => small_files::quorum_state(path, printer)?,
        ".kafka_cleanshutdown" => small_files::clean_shutdown(path, printer)?,
        _ if stem.ends_with("-offset-checkpoint") => small_files::offsets(path, printer)?,
        _ => return numbered(path, stem, options, printer),
    };
    Ok(known)
}

/// Shows a file that is named after an offset, or `bootstrap.checkpoint`. Returns false for any other name.
fn numbered(path: &Path, name: &str, options: &Options, printer: &mut Printer<'_>) -> io::Result<bool> {
    if name == "bootstrap.checkpoint" {
        return segment::dump(path, segment::Kind::Snapshot, options, printer).map(|()| true);
    }
    let Some((stem, suffix)) = name.rsplit_once('.') else { return Ok(false) };
    if suffix == "checkpoint" {
        let numbers = stem.split_once('-');
        if numbers.is_some_and(|(end, epoch)| offset_of(end).is_some() && epoch.parse::<u32>().is_ok()) {
            return segment::dump(path, segment::Kind::Snapshot, options, printer).map(|()| true);
        }
        return Ok(false);
    }
    let Some(base_offset) = offset_of(stem) else { return Ok(false) };
    match suffix {
        "log" => segment::dump(path, segment::Kind::Segment { base_offset }, options, printer)?,
        "index" => indexes::offsets(path, base_offset, printer)?,
        "timeindex" => indexes::times(path, base_offset, printer)?,
        "txnindex" => indexes::transactions(path, base_offset, printer)?,
        "snapshot" => small_files::producers(path, base_offset, printer)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn offset_of(stem: &str) -> Option<i64> {
    (stem.len() == 20).then(|| stem.parse().ok()).flatten().filter(|offset| *offset >= 0)
}

/// Opens a file under its own heading and returns it with its length.
fn open(path: &Path, kind: &'static str, printer: &mut Printer<'_>) -> io::Result<Option<(File, u64)>> {
    printer.begin(path, kind)?;
    // Opening a pipe, whatever its name, would wait for a writer.
    let is_file = |metadata: std::fs::Metadata| match metadata.is_file() {
        true => Ok(()),
        false => Err(io::Error::other("it is not a regular file")),
    };
    let opened = std::fs::metadata(path).and_then(is_file).and_then(|()| File::open(path));
    match opened.and_then(|file| file.metadata().map(|metadata| (file, metadata.len()))) {
        Ok(opened) => Ok(Some(opened)),
        Err(error) => {
            printer.unreadable(&format!("cannot open it: {error}"))?;
            Ok(None)
        }
    }
}

/// Prints the totals at the end of a file that consists of entries.
fn end_list(entries: u64, bytes: u64, printer: &mut Printer<'_>) -> io::Result<()> {
    printer.end(&[("entries", Number(entries as i64)), ("bytes", Number(bytes as i64))])
}

/// The name of the directory that contains `path`, which identifies the topic.
fn directory_name(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    let parent = absolute.parent().and_then(Path::file_name);
    parent.map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Prints a note that the file ends with `count` zero bytes.
fn note_zeros(count: u64, printer: &mut Printer<'_>) -> io::Result<()> {
    printer.item(
        "note",
        1,
        &[
            ("text", Text("zero-filled to the end (preallocated space)".into())),
            ("bytes", Number(count as i64)),
        ],
    )
}
