//! Writes each log directory's summary after a clean shutdown, and finds the partitions in it at startup.

use std::path::Path;
use std::sync::Arc;

use super::threads::on_threads;
use crate::dir::log_dir::LogDir;
use crate::dir::summary::{self, Found, Located, SummaryFile};
use crate::error::StorageError;
use crate::fs::fingerprint;
use crate::log::Log;
use crate::log::recovery::summarized::directory_fingerprint;

/// A directory with fewer logs gets no summary, because startup reads their files quickly enough.
const MIN_SUMMARIZED_LOGS: usize = 1000;

/// Sorts the partitions of `dir` and finds their entries in its summary. Returns that file, with the failure that ended the
/// search if there was one.
pub(super) fn locate<T>(
    dir: &LogDir,
    partitions: &mut [Found<T>],
) -> Option<(SummaryFile, Result<(), StorageError>)> {
    // Opening logs in this order also reads a cold disk more sequentially than the order of a listing does.
    partitions.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let file = SummaryFile::open(dir)?;
    let outcome = file.locate(partitions);
    Some((file, outcome))
}

/// Whether `entry` still has the segment count and the topic id of the partition directory `path`.
pub(super) fn describes_directory(entry: &Located, path: &Path) -> bool {
    directory_fingerprint(path).is_some_and(|found| found.value() == entry.directory_fingerprint)
}

/// Replaces the summary of a directory whose logs are closed and synced. A failure only slows down the next startup.
pub(super) fn write_summary(dir: &LogDir, logs: &[Arc<Log>], threads: usize) {
    let is_useful = logs.len() >= MIN_SUMMARIZED_LOGS && fingerprint::is_local(dir.path());
    let written = if !is_useful || dir.is_nearly_full() {
        summary::remove(dir)
    } else {
        on_threads(logs, threads, |log| {
            // Ignore a snapshot that cannot be removed: its log gets no entry, and the next startup tries again.
            let _ = log.remove_stray_snapshots();
        });
        summary::write(dir, |began, add| {
            on_threads(logs, threads, |log| {
                if let Some(entry) = log.summarize(began) {
                    add(&entry);
                }
            });
        })
    };
    if let Err(error) = written {
        tracing::warn!(%error, "cannot update the summary of the logs; the next startup may take longer");
    }
}
