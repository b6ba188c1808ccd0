//! A [`FaultHook`] for tests: makes a disk fail in the ways that disks fail.
//!
//! Injects: a chosen `errno` for chosen operations on chosen files, until lifted (full disk, read-only file system,
//! file-size limit, bad sector, no descriptors); short writes; a crash at the n-th change of the disk, with the write
//! under way torn at any byte and everything after it failing. Does not inject: wrong bytes in the page cache, writes that
//! claim success and do nothing. For a power failure, use [`SimulatedDisk`].

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::fs::disk::{Attempt, Change, FaultHook, Op, Verdict};
pub use crate::fs::simulated::SimulatedDisk;

/// No space left on the device.
pub const ENOSPC: i32 = 28;
/// File larger than the limit of the process or the file system.
pub const EFBIG: i32 = 27;
/// Read-only file system.
pub const EROFS: i32 = 30;
/// Input/output error.
pub const EIO: i32 = 5;
/// Too many open files in the process.
pub const EMFILE: i32 = 24;

/// A fault injection rule that makes the disk operations `ops` fail with `errno` on paths that end with `suffix`.
#[derive(Debug)]
struct Rule {
    ops: Vec<Op>,
    suffix: String,
    errno: i32,
    /// The number of bytes that a failing write stores before it returns its error.
    bytes_through: usize,
}

#[derive(Debug, Default)]
struct State {
    rules: Vec<Rule>,
    short_writes: Option<usize>,
    crash_at: Option<(u64, usize)>,
    crashed: bool,
    mutations: u64,
    lengths: HashMap<PathBuf, (u64, u64)>,
    counts: HashMap<Op, u64>,
}

/// A disk that fails on command. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    state: Arc<Mutex<State>>,
}

impl Faults {
    /// Creates a hook that injects no faults until configured.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the operations `ops` fail with `errno` from now on, for files whose path ends with `suffix`. A write stores
    /// `bytes_through` bytes before it fails.
    pub fn fail(&self, ops: &[Op], suffix: &str, errno: i32, bytes_through: usize) {
        self.state.lock().rules.push(Rule {
            ops: ops.to_vec(),
            suffix: suffix.to_owned(),
            errno,
            bytes_through,
        });
    }

    /// Limits each later write to `most_bytes`, causing short writes.
    pub fn short_writes(&self, most_bytes: usize) {
        self.state.lock().short_writes = Some(most_bytes);
    }

    /// Simulates a crash at the `n`-th disk mutation from now (0 is the next). If it is a write, `bytes_through` bytes
    /// are written; any other mutation has no effect. All later operations fail.
    pub fn crash_at(&self, n: u64, bytes_through: usize) {
        let mut state = self.state.lock();
        let at = state.mutations + n;
        state.crash_at = Some((at, bytes_through));
    }

    /// Whether the simulated crash has happened.
    pub fn has_crashed(&self) -> bool {
        self.state.lock().crashed
    }

    /// Removes all injected faults, including a crash.
    pub fn lift(&self) {
        let mut state = self.state.lock();
        state.rules.clear();
        (state.short_writes, state.crash_at, state.crashed) = (None, None, false);
    }

    /// The number of operations so far that modified the disk.
    pub fn mutations(&self) -> u64 {
        self.state.lock().mutations
    }

    /// The number of times that the file system operation `op` was attempted.
    pub fn count(&self, op: Op) -> u64 {
        self.state.lock().counts.get(&op).copied().unwrap_or(0)
    }

    /// The files with unsynced bytes, each with its synced length and its current length.
    pub fn unsynced(&self) -> Vec<(PathBuf, u64, u64)> {
        let state = self.state.lock();
        let mut files: Vec<_> = state
            .lengths
            .iter()
            .filter_map(|(path, (synced, _))| {
                let now = std::fs::metadata(path).ok()?.len();
                (now > *synced).then(|| (path.clone(), *synced, now))
            })
            .collect();
        files.sort();
        files
    }

    fn note_lengths(state: &mut State, attempt: &Attempt<'_>) {
        let length = |path: &Path| std::fs::metadata(path).map_or(0, |metadata| metadata.len());
        match attempt.op {
            Op::Write => {
                let before = length(attempt.path);
                state.lengths.entry(attempt.path.to_path_buf()).or_insert((before, before));
            }
            Op::Sync => {
                let now = length(attempt.path);
                state.lengths.insert(attempt.path.to_path_buf(), (now, now));
            }
            _ => {}
        }
    }
}

impl FaultHook for Faults {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        let mut state = self.state.lock();
        *state.counts.entry(attempt.op).or_insert(0) += 1;
        if state.crashed {
            return Verdict::Fail(EIO);
        }
        if attempt.op.is_mutation() {
            let number = state.mutations;
            state.mutations += 1;
            if let Some((at, bytes_through)) = state.crash_at
                && number >= at
            {
                state.crashed = true;
                return if attempt.op == Op::Write {
                    Verdict::Torn(bytes_through, EIO)
                } else {
                    Verdict::Fail(EIO)
                };
            }
        }
        Self::note_lengths(&mut state, attempt);
        let path = attempt.path.to_string_lossy();
        let rule =
            state.rules.iter().find(|rule| rule.ops.contains(&attempt.op) && path.ends_with(&rule.suffix));
        if let Some(Rule { errno, bytes_through, .. }) = rule {
            return if attempt.op == Op::Write && *bytes_through > 0 {
                Verdict::Torn(*bytes_through, *errno)
            } else {
                Verdict::Fail(*errno)
            };
        }
        match state.short_writes {
            Some(most) if attempt.op == Op::Write => Verdict::Short(most.max(1)),
            _ => Verdict::Proceed,
        }
    }

    fn after(&self, change: &Change<'_>) {
        let lengths = &mut self.state.lock().lengths;
        match change {
            Change::SyncedFileSystem => lengths.clear(),
            Change::Renamed(from, to) => match lengths.remove(*from) {
                Some(moved) => _ = lengths.insert(to.to_path_buf(), moved),
                None => _ = lengths.remove(*to),
            },
            _ => {}
        }
    }
}
