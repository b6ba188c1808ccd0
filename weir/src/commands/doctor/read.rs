//! Reads evidence, with a progress bar for dumps on a terminal.

use std::io::{IsTerminal, Write, stderr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;
use weir_doctor::account::Account;
use weir_doctor::evidence::{Bundle, Evidence, FileKind, Scope};
use weir_doctor::heap::{Heap, Options, Progress};
use weir_doctor::language::Text;
use weir_doctor::model::Dump;

/// The dump size from which a progress bar is shown. Smaller dumps are read before a bar would be seen.
const BAR_FROM: u64 = 64 << 20;

/// A parsed heap dump with the memory breakdown that was computed from it.
pub(super) struct ReadDump {
    /// The parsed content of the dump.
    pub(super) heap: Heap,
    /// The breakdown of the JVM's memory that was computed from the heap dump.
    pub(super) account: Account,
}

/// All evidence that was named on the command line.
pub(super) struct Input {
    /// The evidence from text files, and the names of all evidence files.
    pub(super) bundle: Bundle,
    /// The heap dumps that could be read.
    pub(super) dumps: Vec<ReadDump>,
}

impl Input {
    /// Reads the evidence in files and folders. A heap dump that cannot be read is left out; see [`Self::verdict`]. It
    /// refuses evidence that is also one of the output files `to_write`, which would overwrite it. `holders` selects the
    /// dumps in which to find what holds the heap.
    pub(super) fn read(
        paths: &[PathBuf],
        to_write: &[&Path],
        holders: Scope,
        options: &Options,
    ) -> Result<Self, String> {
        let mut bundle = Bundle::collect(paths).map_err(|error| error.to_string())?;
        if let Some(target) = to_write.iter().find(|file| bundle.was_read_from(file)) {
            return Err(format!("{} is an input file and will not be overwritten", target.display()));
        }
        let files = bundle.evidence().files.iter().enumerate();
        let dumps: Vec<_> =
            files.filter(|(_, file)| file.kinds == [FileKind::HeapDump]).map(|(index, _)| index).collect();
        let heaps = dumps.into_iter().filter_map(|index| read(&mut bundle, index, holders, options));
        let dumps = heaps.map(|heap| ReadDump { account: Account::of(&heap), heap }).collect();
        Ok(Self { bundle, dumps })
    }

    pub(super) fn evidence(&self) -> &Evidence {
        self.bundle.evidence()
    }

    /// The dumps in the form that the diagnosis rules take.
    pub(super) fn dumps(&self) -> Vec<Dump<'_>> {
        self.dumps
            .iter()
            .map(|read| Dump { path: &read.heap.condition.path, heap: &read.heap, account: &read.account })
            .collect()
    }

    /// Fails if a file could not be read.
    pub(super) fn whole(&self) -> Result<(), String> {
        if self.bundle.errors().is_empty() { Ok(()) } else { Err(self.bundle.errors().join("\nweir: ")) }
    }

    /// Fails if a file could not be read, or if no file was usable evidence, because an empty report would
    /// look healthy.
    pub(super) fn verdict(&self) -> Result<(), String> {
        self.whole()?;
        let files = &self.evidence().files;
        if files.iter().flat_map(|file| &file.kinds).any(|kind| *kind != FileKind::Folder) {
            return Ok(());
        }
        let reason = if files.is_empty() { "no files" } else { "format not recognized" };
        Err(format!(
            "no usable evidence: {reason}. Supported: heap dumps, jcmd and jinfo output, logs, metrics, settings, command \
             lines, dmesg and pod descriptions, also in gzip, tar or zip"
        ))
    }
}

/// Reads a dump, with a bar on a terminal if it is a large one.
fn read(bundle: &mut Bundle, index: usize, holders: Scope, options: &Options) -> Option<Heap> {
    let file = &bundle.evidence().path(index).to_path_buf();
    let progress = Progress::default();
    let large = std::fs::metadata(file).is_ok_and(|metadata| metadata.len() >= BAR_FROM);
    let done = AtomicBool::new(false);
    let bar = if large && stderr().is_terminal() { ProgressBar::no_length() } else { ProgressBar::hidden() };
    let tell = |text: &Text| bar.suspend(|| drop(writeln!(stderr(), "weir: {text}")));
    std::thread::scope(|scope| {
        if !bar.is_hidden() {
            scope.spawn(|| show(file, &bar, &progress, &done));
        }
        let heap = bundle.read_dump(index, options, holders, &progress, &tell);
        done.store(true, Ordering::Release);
        heap
    })
}

/// Draws a progress bar until the heap dump has been read.
fn show(file: &Path, bar: &ProgressBar, progress: &Progress, done: &AtomicBool) {
    let stored = std::fs::metadata(file).map_or(0, |metadata| metadata.len());
    let template = "{msg} {wide_bar} {bytes}/{total_bytes}, {eta} left";
    if let Ok(style) = indicatif::ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    let mut last = 0;
    while !done.load(Ordering::Acquire) {
        let (pass, now, total) = progress.now();
        if pass == 0 {
            // Reading the heap dump has not begun, so there is no progress to show.
            std::thread::sleep(Duration::from_millis(10));
            continue;
        }
        if pass != last {
            bar.reset();
            bar.set_message(format!("pass {pass}"));
            last = pass;
        }
        // The uncompressed size of a gzip file is unknown until its end, so it is estimated.
        bar.set_length(if total > 0 { total } else { stored.saturating_mul(4).max(now) });
        bar.set_position(now);
        std::thread::sleep(Duration::from_millis(100));
    }
    bar.finish_and_clear();
}
