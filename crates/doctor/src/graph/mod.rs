//! What holds the heap and the native buffers, found in the object graph of a dump.
//!
//! `census` counts, `objects` stores the graph in a mapped temporary file, `tree` gives each live object one parent, `groups`
//! merges objects by their path of fields, and `choice` picks the holders. `entries`, `levels`, `lifecycle`, `operation` and `sources`
//! measure the same facts for each holder, and `kind` finds the row whose conditions they meet. `buffers` attributes the native allocations.
//! The file takes about 50 bytes per object; anonymous
//! memory follows the classes, not the objects. Input is untrusted.

mod addresses;
mod buffers;
mod census;
mod choice;
mod classes;
mod clients;
mod configuration;
mod entries;
mod failure;
mod groups;
mod icicle;
mod kind;
mod levels;
mod lifecycle;
mod measure;
mod merge;
mod objects;
mod operation;
mod scratch;
mod sources;
mod summary;
mod tree;
mod workers;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

pub(crate) use crate::catalog::condition::SourceKind;
use crate::catalog::{Cause, Process};
pub(crate) use crate::catalog::{short, short_step};
use crate::error::DoctorError;
use crate::format::{exact, human};
use crate::heap::pass::walk_whole;
use crate::heap::{Handles, Heap, Options, Progress};
use crate::hprof::{Header, Origin};
use crate::language::{Text, text};
use crate::pattern::pattern;
use crate::temporary;
use crate::terminal::plain;

use buffers::Buffers;
use census::Census;
use classes::Classes;
pub(crate) use clients::{Client, Creator};
pub(crate) use configuration::Configuration;
pub(crate) use entries::{Entries, Field};
pub(crate) use failure::FailedThread;
pub(crate) use icicle::Icicle;
pub(crate) use levels::{Level, Levels};
pub(crate) use lifecycle::Clients;
use objects::{Graph, Lengths};
pub(crate) use operation::OnStack;
use scratch::Scratch;
use tree::Tree;
pub(crate) use workers::Workers;

/// The result of analyzing what fills the Java heap in one heap dump.
#[derive(Debug, Clone)]
pub struct HeapUse {
    pub(crate) path: PathBuf,
    pub(crate) time_ms: u64,
    /// The size of the heap dump, in bytes.
    pub(crate) size_bytes: u64,
    /// The JVM wrote the dump on an OutOfMemoryError.
    pub(crate) is_of_failure: bool,
    /// Whether the heap dump is complete, with no part missing.
    pub(crate) is_complete: bool,
    /// The objects that hold the most heap memory, or the reason why the object graph could not be built.
    pub(crate) holders: Result<Holders, Text>,
}

impl HeapUse {
    pub(crate) fn rank(&self) -> (bool, bool, u64) {
        (self.is_of_failure, self.holders.is_ok(), self.time_ms)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Holders {
    /// The bytes of all objects reachable from GC roots, with the sizes of HotSpot's object layout.
    pub(crate) live_bytes: u64,
    pub(crate) live_objects: u64,
    /// The bytes of all other objects: garbage, or objects behind a reference that the dump omits.
    pub(crate) unreached_bytes: u64,
    /// The live bytes that only soft references keep.
    pub(crate) soft_bytes: u64,
    /// The unusable rest of the regions of large arrays, at a failure.
    pub(crate) wasted_bytes: u64,
    /// Whether objects without a referrer count as live, because part of the dump is missing.
    pub(crate) has_orphans: bool,
    pub(crate) max_heap_bytes: Option<u64>,
    /// A low estimate of the heap's size, for a dump that lacks the size itself.
    pub(crate) least_heap_bytes: Option<u64>,
    pub(crate) failed_thread: Option<FailedThread>,
    pub(crate) configuration: Configuration,
    /// The first consumers and producers of a process that is not a broker.
    pub(crate) clients: Vec<Client>,
    /// The live instances of Kafka's classes and of those that the table of causes counts, by the table's names.
    pub(crate) instances: BTreeMap<String, u64>,
    /// The holders of heap memory, largest first. No byte is attributed to more than one holder.
    pub(crate) largest: Vec<Holder>,
    pub(crate) icicles: Vec<Icicle>,
    /// The bytes of each holder, keyed by [`Holder::key`]. It includes fields that are too small to be reported as holders.
    pub(crate) sizes: BTreeMap<String, u64>,
}

impl Holders {
    /// The free part of a heap of `max_bytes`.
    pub(crate) fn free_bytes(&self, max_bytes: u64) -> u64 {
        max_bytes.saturating_sub(self.live_bytes).saturating_sub(self.wasted_bytes)
    }
}

#[derive(Debug, Clone)]
pub struct Holder {
    pub(crate) known: Option<&'static Cause>,
    /// The Java field that holds the heap memory, as `package.Class.field`.
    pub(crate) field: String,
    /// The other fields that hold the same entries.
    pub(crate) merged_fields: Vec<String>,
    /// The application's field that refers to the JDK object with `field`, or to the value of `field`. It is set only if
    /// `field` belongs to a JDK class.
    pub(crate) application_field: Option<String>,
    /// The reference path from a GC root to the holding field. If there are several paths, this is the one with the most
    /// bytes.
    pub(crate) path: Vec<String>,
    /// The name of the thread at which the path begins.
    pub(crate) thread: Option<String>,
    /// The connector or state store that the largest value of the field belongs to.
    pub(crate) owner: Option<(SourceKind, String)>,
    /// The heap bytes that are reached through the holding field.
    pub(crate) bytes: u64,
    /// The heap bytes that this holding field keeps alive and no other field does.
    pub(crate) retained_bytes: u64,
    /// The Java class of the entries that this heap holder contains, and the number of those entries.
    pub(crate) entries: Option<(String, u64)>,
    /// What a sample of the objects that multiply has in common.
    pub(crate) compared: Option<Entries>,
    /// The classes with the most bytes in the holder.
    pub(crate) classes: Vec<ClassUse>,
    /// Those of its classes that a condition of the catalog asks for.
    looked_for: Vec<ClassUse>,
    pub(crate) largest_object_bytes: u64,
    /// What multiplies inside the holder.
    pub(crate) levels: Levels,
    /// The name of the entry that has most of the bytes, if there is such an entry.
    pub(crate) within: Option<(SourceKind, String)>,
    pub(crate) clients: Clients,
    /// Set if only local variables keep the holder: those of the failed thread, or those of an operation in any thread.
    pub(crate) on_stack: Option<OnStack>,
    /// The group of most of its metrics, if it consists of metrics.
    pub(crate) metric_group: Option<String>,
    /// The class of the innermost objects that reach most of the holder's bytes.
    pub(crate) bulk_class: String,
    /// The largest value of the field, if each of several threads has its own.
    pub(crate) per_thread_bytes: Option<u64>,
    /// Whether a variable of the failed thread shows that it was enlarging one of the holder's collections or buffers.
    pub(crate) was_enlarged: bool,
    /// The same, or else the class of the allocating method suggests it, because compiled code drops its variables.
    pub(crate) was_growing: bool,
    pub(crate) sources: Option<Sources>,
    /// The stack of the thread whose local variable leads to the holder, or else that of the failed thread.
    pub(crate) stack: Vec<String>,
    /// The threads that drain the holder, if it is a queue.
    pub(crate) workers: Option<Workers>,
    pub(crate) process: Process,
    /// The instances of the field's class, plus the partitions and connections of the process.
    pub(crate) owners: u64,
    /// If Connect's own field or a task's call has the holder: the class of the task, then the classes of its fields.
    pub(crate) fillers: Vec<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct ClassUse {
    pub(crate) name: String,
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
}

impl Holder {
    /// Whether the holder is a queue whose threads wait for a producer's buffer, metadata or acknowledgements.
    pub(crate) fn waits_for_producer(&self) -> bool {
        let waits = pattern!(
            r"\.kafka\..*\.(?:BufferPool\.allocate|ProducerMetadata\.awaitUpdate|ProduceRequestResult\.await)"
        );
        self.workers.iter().flat_map(|workers| &workers.stack).any(|method| waits.is_match(method))
    }

    /// Whether the field that holds these objects is in the missing part of the dump.
    pub(crate) fn is_lost(&self) -> bool {
        self.application_field.is_none() && self.field == census::BUILT_IN_LABELS[census::ORPHANS as usize]
    }

    /// The key that identifies the holder in another dump.
    pub(crate) fn key(&self) -> &str {
        self.known.map_or(&self.field, |known| known.id)
    }
}

/// The clients, addresses, topics or groups that a holder's largest entries belong to.
#[derive(Debug, Clone)]
pub(crate) struct Sources {
    pub(crate) kind: SourceKind,
    /// The number of the holder's entries that were examined for a client, address, topic or group.
    pub(crate) examined: u64,
    /// Whether the examined entries are a sample, and not the largest ones.
    pub(crate) is_sample: bool,
    /// The number of their different names.
    pub(crate) names: u64,
    /// Whether no name has more than a quarter of their bytes.
    pub(crate) is_spread: bool,
    pub(crate) largest: Vec<Source>,
}

#[derive(Debug, Clone)]
pub(crate) struct Source {
    /// The client id, address, topic or group id, or a common prefix followed by `*`.
    pub(crate) name: String,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

/// The dump that says most about a failure: the last one that was written on an error, or else the last one.
pub(crate) fn most_telling(heaps: &[HeapUse]) -> Option<&HeapUse> {
    heaps.iter().max_by_key(|heap| heap.rank())
}

/// Reads a dump. The holders of its heap are found too if it was written on an OutOfMemoryError, or if `is_wanted` says so. That
/// is told whether the dump is a broker's.
///
/// # Errors
/// The file cannot be read, or is no heap dump of a JVM.
pub fn read(
    origin: &Origin,
    options: &Options,
    is_wanted: impl Fn(&Heap, bool) -> bool,
    progress: &Progress,
    tell: &dyn Fn(&Text),
) -> Result<(Heap, Option<HeapUse>), DoctorError> {
    let (header, first_pass) = (Header::read(origin)?, progress.now().0);
    let failed = |error| DoctorError::io(&origin.path, error);
    let (mut heap, handles) = Heap::read(origin, &header, options, progress).map_err(failed)?;
    let (failed_thread, is_broker) = failure::glance(origin, &header).map_err(failed)?;
    let wants_holders = failed_thread.is_some() || is_wanted(&heap, is_broker);
    let is_skipped = options.is_brief && !wants_holders && heap.is_explained_by_caches();
    let found = match heap.objects > 0 && !is_skipped && (wants_holders || !handles.of_allocations.is_empty())
    {
        true => {
            find((origin, &header), &mut heap, Job { failed_thread, handles, wants_holders }, progress, tell)
        }
        false => Ok(Ok(None)),
    };
    let path = plain(&origin.path.display().to_string());
    let found = found.unwrap_or_else(|error| Err(error.to_string().into()));
    let found = found.map_err(|why| text!("cannot find what holds the heap in {path}: {why}", "无法确定 {path} 中是谁占用堆：{why}"; why));
    let skipped =
        is_skipped.then(|| text!("only --verbose searches for them", "只有 --verbose 才会查找它们"));
    heap.condition.no_graph = found.as_ref().err().inspect(|why| tell(why)).cloned().or(skipped);
    (heap.condition.passes, heap.condition.bytes_read) = (progress.now().0 - first_pass, origin.bytes_read());
    heap.set_aside_unheld();
    let used = found.transpose().filter(|_| wants_holders).map(|holders| HeapUse {
        path: origin.path.clone(),
        time_ms: header.time_ms,
        size_bytes: origin.size_bytes,
        is_of_failure: failed_thread.is_some(),
        is_complete: is_whole(&heap),
        holders,
    });
    Ok((heap, used))
}

/// Whether the file has all records of the dump.
fn is_whole(heap: &Heap) -> bool {
    heap.condition.truncated.is_none() && !heap.condition.end_missing && heap.condition.problems.is_empty()
}

/// What a graph is built for.
struct Job {
    /// The serial number of the thread that ran out of memory.
    failed_thread: Option<u32>,
    handles: Handles,
    wants_holders: bool,
}

fn find(
    dump: (&Origin, &Header),
    heap: &mut Heap,
    Job { failed_thread, handles, wants_holders }: Job,
    progress: &Progress,
    tell: &dyn Fn(&Text),
) -> io::Result<Result<Option<Holders>, Text>> {
    let (origin, header) = dump;
    let mut census = Census::new(header.id_bytes);
    walk_whole(origin, header, progress, &mut census)?;
    let classes = if census.is_over_limit { None } else { Classes::read(origin, header, census)? };
    let Some((lengths, classes)) = classes.and_then(|classes| Some((Lengths::of(&classes)?, classes))) else {
        return Ok(Err(text!("it has too many classes, fields or objects", "其中的类、字段或对象过多")));
    };
    let of_tree = Tree::NUMBERS_PER_OBJECT * lengths.objects;
    let file_bytes = 8 * lengths.objects as u64 + 4 * (of_tree as u64 + lengths.numbers() as u64);
    let directory = temporary::directory();
    let (needed, place) = (human(file_bytes), plain(&directory.display().to_string()));
    let described = temporary::describe(&directory);
    tell(&text!(
        "the graph of {objects} objects takes {needed} of temporary space in {described}",
        "{objects} 个对象的引用图需要 {needed} 的临时空间，位于 {described}",
        objects = exact(classes.census.objects);
        described
    ));
    let mut scratch = match Scratch::new(file_bytes) {
        Ok(scratch) => scratch,
        Err(error) => {
            return Ok(Err(text!(
                "{place} has no room for a temporary file of {needed} ({error}); set TMPDIR to a directory that has",
                "无法在 {place} 中创建 {needed} 的临时文件（{error}）；请把 TMPDIR 设为空间足够的目录"
            )));
        }
    };
    let (wide, numbers) = scratch.split(lengths.objects);
    let (of_tree, of_graph) = numbers.split_at_mut(of_tree);
    let mut ids: Vec<_> = handles.of_allocations.iter().map(|(_, id)| *id).collect();
    ids.sort_unstable();
    let graph =
        Graph::read(dump, &classes, lengths, (&mut *wide, of_graph), (failed_thread, &ids), progress)?;
    let buffers = Buffers::of(handles, wide);
    let least_heap_bytes = addresses::least_heap_bytes(wide).filter(|_| header.id_bytes == 8);
    let (wasted_bytes, filler_bytes) =
        failed_thread.map_or((0, 0), |_| addresses::wasted_bytes(&graph, wide));
    // A collection precedes a failure, so its dump has no garbage that could pass for a lost root.
    let lacks_roots = !is_whole(heap) && (failed_thread.is_some() || classes.census.roots == 0);
    let mut tree = Tree::grow(&graph, wide, of_tree, lacks_roots, progress);
    buffers.attribute(origin, &graph, &mut tree, heap)?;
    if !wants_holders {
        return Ok(Ok(None));
    }
    tree.sum(&graph);
    tree.unreached_bytes = tree.unreached_bytes.saturating_sub(filler_bytes);
    summary::of(origin, &graph, tree, least_heap_bytes, wasted_bytes).map(|holders| Ok(Some(holders)))
}
