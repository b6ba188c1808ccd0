//! What a heap dump says of native memory: every allocation that a Java object knows of, and who holds it.
//!
//! [`Heap::read`] reads the classes (up to the first object), all objects once, and then the threads' names. It attributes the
//! buffers that threads cache, and `graph` finds the holders of the others. Memory use grows with the threads and buffers, not
//! with the dump. Input is untrusted.

mod assemble;
mod classes;
mod collect;
pub(crate) mod ids;
mod natives;
pub(crate) mod pass;
mod read;
mod segments;
pub(crate) mod text;

use std::path::PathBuf;
use std::sync::Arc;

use crate::hprof::Problem;
use crate::language::Text;

pub(crate) use natives::{Pool, Statics};
pub use pass::Progress;

/// How a dump is read.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of reader threads; 0 means one per processor.
    pub threads: usize,
    /// The most bytes of relevant objects (threads and buffers) that are kept. Beyond this, the result is
    /// marked as incomplete.
    pub limit_bytes: usize,
    /// Whether only the verdict is wanted. The holders of buffers are then not sought if they cannot change it.
    pub is_brief: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { threads: 0, limit_bytes: 256 << 20, is_brief: false }
    }
}

/// The properties of a heap dump file, and the parts of it that could not be read.
#[derive(Debug, Clone, Default)]
pub struct Condition {
    /// The path of the file.
    pub path: PathBuf,
    /// Size of the file on disk, in bytes.
    pub(crate) stored_bytes: u64,
    /// Size of the dump after decompression, in bytes.
    pub(crate) size_bytes: u64,
    /// Number of gzip members; 0 for an uncompressed file.
    pub gzip_members: usize,
    /// The `x` in the dump's HPROF format version 1.0.x.
    pub version: u8,
    /// The size of an object id in this dump, in bytes.
    pub id_bytes: usize,
    /// When the dump was begun, milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// If the dump ends inside a record, the least number of bytes that are missing.
    pub truncated: Option<u64>,
    /// Whether a segmented dump lacks its end record, or the dump lacks all of its objects.
    pub(crate) end_missing: bool,
    /// Records that could not be read.
    pub problems: Vec<Problem>,
    /// The number of further unreadable records, which are only counted and not listed in `problems`.
    pub(crate) more_problems: u64,
    /// The description of the corruption in the dump's gzip data, if there is any.
    pub(crate) gzip_problem: Option<Text>,
    /// Number of GC roots of all kinds.
    pub roots: u64,
    /// Number of GC roots that are threads.
    pub thread_roots: usize,
    /// Whether stacks are missing that the JVM had: all of them, or those of virtual threads that do not run (JDK 21 and before).
    pub stacks_missing: bool,
    /// Whether all thread names are blank, as in a redacted dump.
    pub names_redacted: bool,
    /// Whether the dump's numbers were redacted: it has buffers, and all have a capacity and an address of 0.
    pub numbers_redacted: bool,
    /// Whether the dump has more objects of interest than the limits allow.
    pub overflow: bool,
    /// Whether classes came after objects in the file, which costs an extra pass.
    pub late_classes: bool,
    /// Why the holders of the buffers were not searched for, if they were not.
    pub(crate) no_graph: Option<Text>,
    /// The number of passes over the dump or its object graph.
    pub(crate) passes: usize,
    /// The bytes of the heap dump that were read, summed over all passes.
    pub(crate) bytes_read: u64,
}

impl Condition {
    /// Whether every object of the dump was seen. Without that, what was not found proves nothing.
    pub fn is_complete(&self) -> bool {
        self.truncated.is_none()
            && !self.end_missing
            && self.problems.is_empty()
            && self.gzip_problem.is_none()
            && !self.overflow
    }

    /// Whether a buffer for which no holder was found is certainly garbage.
    pub(crate) fn proves_garbage(&self) -> bool {
        self.is_complete() && !self.stacks_missing && self.no_graph.is_none()
    }
}

/// A platform thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thread {
    /// The id of the thread's object.
    pub id: u64,
    /// The known parts of the thread's name, if it has any; see [`crate::secrets::thread_name`].
    pub name: Option<String>,
    /// The name of the thread's class.
    pub class: String,
    /// Number of temporary buffer caches of the thread. A cache, even an empty one, shows I/O through heap buffers.
    pub caches: u32,
}

/// The JVM buffer pool, if any, in which an allocation is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Books {
    /// The allocation counts in the JVM's `direct` buffer pool, and against its limit.
    Direct,
    /// The allocation counts in the JVM's `mapped` buffer pool.
    Mapped,
    /// The allocation counts in no JVM pool. This applies to temporary buffers of JDK 24 and later, memory of native code,
    /// and the JDK's class image.
    None,
}

/// What keeps a native allocation from being freed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Held {
    /// The buffer is in the cache of the thread with this index; `None` if that thread was not found.
    Cached(Option<usize>),
    /// The buffer is the temporary buffer of an I/O call in progress. The values are the thread's index, and the class and
    /// method that make the call.
    InFlight(Option<usize>, String),
    /// The buffer is held by objects of the application or of the JDK.
    Objects(Holder),
    /// The buffer is unreachable. Its native memory is freed when its cleaner runs.
    Garbage,
    /// Nothing was found that keeps the allocation alive, but the heap dump cannot prove that it is unreachable.
    Unknown,
}

/// The Java field that keeps a native allocation alive, and the reference path that leads to it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holder {
    /// The `class.field` of the nearest holder that is neither a collection nor part of the JDK. If there is no such holder,
    /// it is that of the nearest one.
    pub owner: Arc<str>,
    /// The steps from the root to the buffer. Empty except for each owner's largest buffer.
    pub path: Vec<String>,
    /// Whether the reference path to the buffer begins at a GC root.
    pub complete: bool,
    /// The index of the thread at which the reference path begins.
    pub thread: Option<usize>,
}

/// A native memory allocation that a Java object represents. It is listed once, however many buffers are views of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allocation {
    /// The id of the buffer, or of its cleaner if the buffer was already collected.
    pub id: u64,
    /// Class of the buffer.
    pub class: Arc<str>,
    /// The allocation's size in bytes, as the JVM counts it.
    pub bytes: u64,
    /// The capacity of the allocated buffer, in bytes.
    pub capacity: u64,
    /// The buffer's limit. For a cached temporary buffer, this is the size of its last use.
    pub limit: u64,
    /// The buffer's position.
    pub position: u64,
    /// The native address at which the allocation begins.
    pub address: u64,
    /// The number of slices, duplicates and other views of the direct buffer.
    pub views: u64,
    /// The JVM buffer pool whose counters include this native allocation, if any.
    pub books: Books,
    /// What holds the native allocation, if anything: a buffer cache, an I/O call or other objects.
    pub held: Held,
    /// Name of the mapped file, where the dump has it.
    pub file: Option<String>,
}

/// Unreachable buffers without a cleaner. On JDK 24 and later, freed temporary buffers look like this until the next collection.
/// No Java object tracks their memory, so they do not count as allocations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Unheld {
    /// The number of unreachable direct buffers without a cleaner.
    pub count: u64,
    /// The total capacity of the unreachable direct buffers without a cleaner, in bytes.
    pub bytes: u64,
}

/// The objects whose place in the object graph decides who holds an allocation.
#[derive(Debug, Default)]
pub(crate) struct Handles {
    /// The index of an allocation, with the id of its buffer, of each view, and of its arena's session.
    pub(crate) of_allocations: Vec<(usize, u64)>,
    /// The index of a platform thread, with its id or that of the virtual thread that it carries.
    pub(crate) of_threads: Vec<(usize, u64)>,
}

/// The threads and native allocations found in a heap dump.
#[derive(Debug, Clone, Default)]
pub struct Heap {
    /// Facts about the heap dump file itself, including which parts of it could not be read.
    pub condition: Condition,
    /// The number of objects in the heap dump.
    pub objects: u64,
    /// Classes in the dump.
    pub classes: usize,
    /// Platform threads.
    pub threads: Vec<Thread>,
    /// The number of virtual threads. They have no buffer caches of their own.
    pub virtual_threads: u64,
    /// Threads' caches of temporary buffers, empty ones included.
    pub caches: u64,
    /// The number of temporary buffer caches whose thread was not found.
    pub lost_caches: u64,
    /// The number of temporary buffer caches whose own count differs from the buffers found in them.
    pub torn_caches: u64,
    /// All native memory allocations, in the order in which they appear in the heap dump.
    pub allocations: Vec<Allocation>,
    /// Unreachable direct buffers without a cleaner, which do not count as allocations.
    pub unheld: Unheld,
    /// The number of views, such as slices and duplicates, which own no memory.
    pub views: u64,
    /// The number of buffer views whose underlying buffer is missing from the dump.
    pub lost_views: u64,
    /// The values of the JDK's static fields for native memory.
    pub statics: Statics,
}

impl Heap {
    /// Whether the buffers that still lack a holder have under a tenth of the limit, and of what threads cache. No finding then
    /// names their holder, and the caches have most of the memory.
    pub(crate) fn is_explained_by_caches(&self) -> bool {
        let sum = |is_counted: fn(&Held) -> bool| -> u64 {
            let counted =
                self.allocations.iter().filter(|it| it.books != Books::Mapped && is_counted(&it.held));
            counted.map(|it| it.bytes).sum()
        };
        let cached_bytes = sum(|held| matches!(held, Held::Cached(_)));
        let other_bytes = sum(|held| matches!(held, Held::Unknown | Held::Garbage));
        self.statics.max_direct_bytes.is_some_and(|limit| other_bytes < limit.min(cached_bytes) / 10)
    }

    /// Moves the unreachable buffers without a cleaner from the allocations to [`Self::unheld`].
    pub(crate) fn set_aside_unheld(&mut self) {
        let is_unheld = |it: &mut Allocation| {
            it.held == Held::Garbage && it.books == Books::None && it.class.starts_with("java.nio.Direct")
        };
        for allocation in self.allocations.extract_if(.., is_unheld) {
            self.unheld.count += 1;
            self.unheld.bytes += allocation.bytes;
        }
    }
}
