//! A disk for tests that knows what a power failure may leave of a directory tree.
//!
//! The real files play the page cache. Beside them, this hook keeps the durable state of each file and directory, and the
//! changes since its last sync.
//!
//! | state | durable after | otherwise, after a power failure |
//! |---|---|---|
//! | a file's content | a sync of that file | Each write is kept, lost or torn, whatever happens to earlier ones. Lost bytes are old or zero. |
//! | a directory's entries | a sync of that directory | The changes from some point on are lost. |
//!
//! Files and directories are independent of each other, and `syncfs` syncs them all. A failed sync drops the file's unsynced
//! writes, as Linux does: they stay readable, but no later sync stores them.
//!
//! Two orders are assumed beyond POSIX, because journaling file systems keep them: the changes of one directory reach the
//! disk in order, and a file's truncation reaches it before later writes to that file.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::panic::Location;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::disk::{Attempt, Change, FaultHook, Op, Verdict};
use super::faults::{EIO, ENOSPC};
use super::reserve;

/// The unit in which a write is torn. It is smaller than a real sector, so that small batches are torn too.
const SECTOR_BYTES: usize = 64;

/// Returns a random number below its argument.
type Choose<'a> = &'a mut dyn FnMut(usize) -> usize;
/// The position of a file or directory in [`Tree::nodes`].
type NodeId = usize;

#[derive(Debug)]
enum Edit {
    Write {
        position: usize,
        bytes: Vec<u8>,
    },
    Resize(usize),
    /// A write up to this position that a failed sync has dropped.
    Extend(usize),
}

impl Edit {
    /// Applies the edit to `content`. `is_stored` decides for each sector of a write.
    fn apply(&self, content: &mut Vec<u8>, mut is_stored: impl FnMut() -> bool) {
        match self {
            Self::Resize(length) => content.resize(*length, 0),
            Self::Extend(end) => content.resize(content.len().max(*end), 0),
            Self::Write { position, bytes } => {
                let (mut from, end) = (*position, position + bytes.len());
                content.resize(content.len().max(end), 0);
                while from < end {
                    let to = (from + 1).next_multiple_of(SECTOR_BYTES).min(end);
                    if is_stored() {
                        content[from..to].copy_from_slice(&bytes[from - position..to - position]);
                    }
                    from = to;
                }
            }
        }
    }
}

/// The entries that one atomic operation has set or removed in a directory.
type Relink = Vec<(OsString, Option<NodeId>)>;

fn relink(entries: &mut BTreeMap<OsString, NodeId>, change: &Relink) {
    for (name, node) in change {
        match node {
            Some(node) => entries.insert(name.clone(), *node),
            None => entries.remove(name),
        };
    }
}

#[derive(Debug)]
enum Node {
    File { durable: Vec<u8>, unsynced: Vec<Edit> },
    Dir { durable: BTreeMap<OsString, NodeId>, unsynced: Vec<Relink>, current: BTreeMap<OsString, NodeId> },
}

impl Node {
    fn sync(&mut self) {
        match self {
            Self::File { durable, unsynced } => {
                unsynced.drain(..).for_each(|edit| edit.apply(durable, || true))
            }
            Self::Dir { durable, unsynced, .. } => {
                unsynced.drain(..).for_each(|change| relink(durable, &change))
            }
        }
    }
}

/// How many of `count` unsynced changes reach the disk, with a bias to all and none.
fn surviving(count: usize, choose: Choose<'_>) -> usize {
    [0, count, count, choose(count + 1), choose(count + 1)][choose(5)]
}

/// All files and directories below a root, which is the first node.
#[derive(Debug, Default)]
struct Tree {
    nodes: Vec<Node>,
    by_inode: HashMap<u64, NodeId>,
}

impl Tree {
    /// Adds `path` and everything below it as durable.
    fn add(&mut self, path: &Path) -> io::Result<NodeId> {
        let (id, metadata) = (self.nodes.len(), fs::metadata(path)?);
        self.by_inode.insert(metadata.ino(), id);
        let durable = if metadata.is_dir() { Vec::new() } else { fs::read(path)? };
        self.nodes.push(Node::File { durable, unsynced: Vec::new() });
        if metadata.is_dir() {
            let mut current = BTreeMap::new();
            let mut listed = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
            listed.sort_by_key(fs::DirEntry::file_name);
            for entry in listed {
                current.insert(entry.file_name(), self.add(&entry.path())?);
            }
            self.nodes[id] = Node::Dir { durable: current.clone(), unsynced: Vec::new(), current };
        }
        Ok(id)
    }

    fn id_of(&self, metadata: io::Result<fs::Metadata>) -> Option<NodeId> {
        self.by_inode.get(&metadata.ok()?.ino()).copied()
    }

    /// The directory that contains `path`, the name in it, and the node that has this name.
    fn entry(&self, path: &Path) -> Option<(NodeId, OsString, Option<NodeId>)> {
        let (dir, name) = (self.id_of(fs::metadata(path.parent()?))?, path.file_name()?);
        let Node::Dir { current, .. } = &self.nodes[dir] else { return None };
        Some((dir, name.to_owned(), current.get(name).copied()))
    }

    fn change_dir(&mut self, dir: NodeId, change: Relink) {
        if let Node::Dir { unsynced, current, .. } = &mut self.nodes[dir] {
            relink(current, &change);
            unsynced.push(change);
        }
    }

    fn edits_of(&mut self, file: &File) -> Option<&mut Vec<Edit>> {
        let id = self.id_of(file.metadata())?;
        let Node::File { unsynced, .. } = &mut self.nodes[id] else { return None };
        Some(unsynced)
    }

    /// Records a change. Returns `None` if it concerns nothing in this tree.
    fn record(&mut self, change: &Change<'_>) -> Option<()> {
        match change {
            Change::Created(path) => {
                if let (dir, name, None) = self.entry(path)? {
                    let node = self.add(path).ok()?;
                    self.change_dir(dir, vec![(name, Some(node))]);
                }
            }
            Change::Removed(path) => {
                let (dir, name, _) = self.entry(path)?;
                self.change_dir(dir, vec![(name, None)]);
            }
            Change::Renamed(from, to) => {
                let ((source, old, node), (target, new, _)) = (self.entry(from)?, self.entry(to)?);
                if source == target {
                    self.change_dir(source, vec![(old, None), (new, node)]);
                } else {
                    self.change_dir(source, vec![(old, None)]);
                    self.change_dir(target, vec![(new, node)]);
                }
            }
            Change::Written(file, range) => {
                let mut bytes = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut bytes, range.start).ok()?;
                self.edits_of(file)?.push(Edit::Write { position: range.start as usize, bytes });
            }
            Change::Resized(file, length) => self.edits_of(file)?.push(Edit::Resize(*length as usize)),
            Change::SyncFailed(file) => {
                for edit in self.edits_of(file)? {
                    if let Edit::Write { position, bytes } = edit {
                        *edit = Edit::Extend(*position + bytes.len());
                    }
                }
            }
            Change::Synced(file) => self.id_of(file.metadata()).map(|id| self.nodes[id].sync())?,
            Change::SyncedDir(path) => self.id_of(fs::metadata(path)).map(|id| self.nodes[id].sync())?,
            Change::SyncedFileSystem => self.nodes.iter_mut().for_each(Node::sync),
        }
        Some(())
    }

    /// Writes to `path` one of the states in which a power failure may leave a node.
    fn write_survivor(&self, id: NodeId, path: &Path, choose: Choose<'_>) -> io::Result<()> {
        match &self.nodes[id] {
            Node::File { durable, unsynced } => {
                let (mut content, is_in_order) = (durable.clone(), choose(3) > 0);
                let (kept, lost) = unsynced.split_at(surviving(unsynced.len(), choose));
                for edit in kept {
                    let fate = if is_in_order { 0 } else { choose(4) };
                    edit.apply(&mut content, || fate < 2 || (fate == 2 && choose(2) == 0));
                }
                if let Some(Edit::Write { position, bytes }) = lost.first()
                    && choose(2) == 0
                {
                    let end = (position + choose(bytes.len() + 1)) / SECTOR_BYTES * SECTOR_BYTES;
                    let bytes = bytes[..end.saturating_sub(*position)].to_vec();
                    Edit::Write { position: *position, bytes }.apply(&mut content, || true);
                }
                fs::write(path, content)
            }
            Node::Dir { durable, unsynced, .. } => {
                let mut entries = durable.clone();
                unsynced[..surviving(unsynced.len(), choose)].iter().for_each(|it| relink(&mut entries, it));
                fs::create_dir(path)?;
                // Visit the entries in the order of their creation, because the names of deleted partitions are random.
                let mut entries = Vec::from_iter(entries);
                entries.sort_by_key(|(_, id)| *id);
                entries.iter().try_for_each(|(name, id)| self.write_survivor(*id, &path.join(name), choose))
            }
        }
    }
}

#[derive(Debug, Default)]
struct State {
    tree: Tree,
    calls_until_stop: Option<u64>,
    syncs_until_failure: Option<u64>,
    is_stopped: bool,
    failed_syncs: u64,
    /// The bytes that can still be written, if the disk is filling up.
    free_bytes: Option<u64>,
    has_reserve: bool,
}

impl State {
    /// Takes the space for `attempt`. Overwriting needs space too, as on a copy-on-write file system.
    fn take_space(&mut self, attempt: &Attempt<'_>) -> Verdict {
        let Some(free_bytes) = &mut self.free_bytes else { return Verdict::Proceed };
        let needed_bytes = match attempt.op {
            _ if self.has_reserve && reserve::is_in_use() => 0,
            Op::Write => attempt.length,
            Op::OpenWrite | Op::CreateDir if !attempt.path.exists() => SECTOR_BYTES as u64,
            _ => 0,
        };
        let taken_bytes = needed_bytes.min(*free_bytes);
        *free_bytes -= taken_bytes;
        if taken_bytes < needed_bytes {
            Verdict::Torn(taken_bytes as usize, ENOSPC)
        } else {
            Verdict::Proceed
        }
    }
}

/// A place in the source that syncs a file ([`Op::Sync`]) or a directory ([`Op::SyncDir`]).
type SyncSite = (Op, &'static Location<'static>);

/// Counts an event, and returns whether it is the one that `remaining` has waited for.
fn is_reached(remaining: &mut Option<u64>) -> bool {
    let before = *remaining;
    *remaining = before.and_then(|count| count.checked_sub(1));
    before == Some(0)
}

/// A [`FaultHook`] that can cut the power of a directory tree. It keeps all files in memory, so they must be small.
#[derive(Debug)]
pub struct SimulatedDisk {
    root: PathBuf,
    state: Mutex<State>,
    removed_sync: Option<SyncSite>,
    sync_sites: Mutex<HashSet<SyncSite>>,
}

impl SimulatedDisk {
    /// Follows the changes below the directory `root`, whose present content counts as durable.
    ///
    /// # Errors
    /// An I/O error of the real file system.
    pub fn new(root: &Path) -> io::Result<Self> {
        let disk = Self {
            root: root.to_path_buf(),
            state: Mutex::default(),
            removed_sync: None,
            sync_sites: Mutex::default(),
        };
        disk.state.lock().tree.add(root)?;
        Ok(disk)
    }

    /// Takes the effect from the syncs of one of the [`Self::sync_sites`], as if that call were removed from the source.
    #[must_use]
    pub fn without_sync(self, site: Option<SyncSite>) -> Self {
        Self { removed_sync: site, ..self }
    }

    /// The places in the source that have synced something on this disk.
    pub fn sync_sites(&self) -> HashSet<SyncSite> {
        self.sync_sites.lock().clone()
    }

    /// Limits the bytes that can still be written, or lifts the limit. With `has_reserve`, a thread that may use the reserve
    /// file always finds space.
    pub fn set_free_bytes(&self, free_bytes: Option<u64>, has_reserve: bool) {
        let mut state = self.state.lock();
        (state.free_bytes, state.has_reserve) = (free_bytes, has_reserve);
    }

    /// Whether no byte is free.
    pub fn is_full(&self) -> bool {
        self.state.lock().free_bytes == Some(0)
    }

    /// Lets `calls` more operations change the disk, and makes every operation fail from the next such one on.
    pub fn stop_after(&self, calls: u64) {
        self.state.lock().calls_until_stop = Some(calls);
    }

    /// Whether the disk has stopped.
    pub fn is_stopped(&self) -> bool {
        self.state.lock().is_stopped
    }

    /// Lets `syncs` more syncs of files succeed, and makes the next one fail.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.state.lock().syncs_until_failure = Some(syncs);
    }

    /// How many syncs [`Self::fail_sync_after`] has failed since the last power failure.
    pub fn failed_syncs(&self) -> u64 {
        self.state.lock().failed_syncs
    }

    /// Cancels all planned faults and lets a stopped disk work again. As after kill -9, nothing is lost and nothing is synced.
    pub fn resume(&self) {
        let mut state = self.state.lock();
        (state.calls_until_stop, state.syncs_until_failure, state.is_stopped) = (None, None, false);
        state.free_bytes = None;
    }

    /// Replaces the tree by what a power failure may leave of it, and resumes. No file in it may be in use. `choose` returns a
    /// random number below its argument; equal numbers give equal files.
    ///
    /// # Errors
    /// An I/O error of the real file system.
    pub fn cut_power(&self, mut choose: impl FnMut(usize) -> usize) -> io::Result<()> {
        let mut state = self.state.lock();
        fs::remove_dir_all(&self.root)?;
        std::mem::take(&mut *state).tree.write_survivor(0, &self.root, &mut choose)?;
        state.tree.add(&self.root).map(drop)
    }
}

impl FaultHook for SimulatedDisk {
    fn before(&self, attempt: &Attempt<'_>) -> Verdict {
        let state = &mut *self.state.lock();
        state.is_stopped |= attempt.op.is_mutation() && is_reached(&mut state.calls_until_stop);
        if state.is_stopped {
            return Verdict::Fail(EIO);
        }
        if attempt.op == Op::Sync && is_reached(&mut state.syncs_until_failure) {
            state.failed_syncs += 1;
            return Verdict::Fail(EIO);
        }
        state.take_space(attempt)
    }

    fn ignores_sync(&self, op: Op, caller: &'static Location<'static>) -> bool {
        self.sync_sites.lock().insert((op, caller));
        self.removed_sync == Some((op, caller))
    }

    fn after(&self, change: &Change<'_>) {
        let mut state = self.state.lock();
        // A sync that fails because the disk has stopped was never made, and drops nothing.
        if !state.is_stopped {
            state.tree.record(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::fs::disk::Disk;

    /// The contents that the file `a` can have after `change` and a power failure; `None` if it is missing.
    fn outcomes(change: impl Fn(&Disk, &SimulatedDisk, &Path)) -> BTreeSet<Option<Vec<u8>>> {
        let outcome = |seed| {
            let (root, mut random) = (tempfile::tempdir().unwrap(), weir_testkit::Rng::with_seed(seed));
            let simulated = Arc::new(SimulatedDisk::new(root.path()).unwrap());
            change(&Disk::with_hook(simulated.clone()), &simulated, &root.path().join("a"));
            simulated.cut_power(|bound| random.usize(..bound)).unwrap();
            fs::read(root.path().join("a")).ok()
        };
        (0..100).map(outcome).collect()
    }

    #[test]
    fn a_name_and_its_content_are_durable_separately() {
        let whole = Some(b"x".to_vec());
        let content_only = outcomes(|disk, _, path| {
            disk.replace(path, b"x", false).and_then(|()| disk.sync_if_present(path)).unwrap();
        });
        assert_eq!(content_only, [None, whole.clone()].into());
        let name_only = outcomes(|disk, _, path| {
            disk.replace(path, b"x", false).and_then(|()| disk.sync_dir(path.parent().unwrap())).unwrap();
        });
        assert_eq!(name_only, [Some(vec![]), Some(vec![0]), whole.clone()].into());
        assert_eq!(outcomes(|disk, _, path| disk.replace(path, b"x", true).unwrap()), [whole].into());
    }

    #[test]
    fn a_sync_after_a_failed_one_stores_only_what_was_written_again() {
        let found = outcomes(|disk, simulated, path| {
            let file = disk.open_write(path).unwrap();
            disk.write_all_at(&file, path, b"xy", 0).unwrap();
            simulated.fail_sync_after(0);
            disk.sync_data(&file, path).unwrap_err();
            disk.write_all_at(&file, path, b"y", 1).unwrap();
            disk.sync_data(&file, path).and_then(|()| disk.sync_dir(path.parent().unwrap())).unwrap();
        });
        assert_eq!(found, [Some(b"\0y".to_vec())].into());
    }
}
