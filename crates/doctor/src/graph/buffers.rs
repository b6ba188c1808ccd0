//! Finds who holds each native allocation that no thread caches: a field, an I/O call in progress, or nothing.
//!
//! A buffer's views and its arena's session hold its memory too, so the path to any of them is the path to the allocation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use super::census::{LabelKind, ORPHANS, THREADS};
use super::classes::TRANSPARENT;
use super::objects::{Graph, IO_PACKAGE, Local};
use super::tree::{ROOT, Tree};
use crate::heap::text::printable;
use crate::heap::{Books, Handles, Heap, Held, Holder};
use crate::hprof::Origin;
use crate::pattern::pattern;
use crate::secrets::readable_name;

/// The field with the temporary buffers of a scattering read or a gathering write.
const SCATTERED: &str = "sun.nio.ch.IOVecWrapper.shadow";
/// The most owners that get a path, and the most steps of a path. A longer one keeps its beginning and its end.
const MAX_PATHS: usize = 256;
const MAX_STEPS: usize = 48;
const MAX_FILE_NAME_BYTES: usize = 4096;

/// [`Handles`] as objects of the graph.
pub(super) struct Buffers {
    of_allocations: Vec<(usize, u32)>,
    threads: HashMap<u32, usize>,
}

/// What the search looks for among an object's ancestors. Each has 21 bits of the object's memo.
#[derive(Clone, Copy)]
enum Sought {
    /// The nearest label outside the JDK.
    Owner,
    /// The nearest label that is not internal to a collection.
    Label,
    /// The thread whose object is the root.
    Thread,
}

impl Buffers {
    /// `addresses` has the id of each object.
    pub(super) fn of(handles: Handles, addresses: &[u64]) -> Self {
        let object =
            |(index, id)| Some((index, addresses.binary_search(&id).ok().filter(|_| id != 0)? as u32));
        Self {
            of_allocations: handles.of_allocations.into_iter().filter_map(object).collect(),
            threads: handles
                .of_threads
                .into_iter()
                .filter_map(object)
                .map(|(index, object)| (object, index))
                .collect(),
        }
    }

    /// Sets the holder of each allocation. The tree must not have its sums yet, because their space serves as a memo.
    pub(super) fn attribute(
        &self,
        origin: &Origin,
        graph: &Graph<'_>,
        tree: &mut Tree<'_>,
        heap: &mut Heap,
    ) -> io::Result<()> {
        tree.below.fill(0);
        let mut owners = HashMap::<u32, Arc<str>>::new();
        let mut unnamed = HashMap::new();
        let mut largest = BTreeMap::<(Arc<str>, Books), (u64, usize, u32)>::new();
        for handles in self.of_allocations.chunk_by(|one, other| one.0 == other.0) {
            let (index, allocation) = (handles[0].0, &mut heap.allocations[handles[0].0]);
            // A field says more than a collection or a view, and those say more than a local variable.
            let reached =
                handles.iter().map(|(_, object)| *object).filter(|object| tree.parent[*object as usize] != 0);
            let rank = |object: &u32| match tree.mark[*object as usize] {
                TRANSPARENT => 1,
                label if matches!(graph.classes.kind(label), LabelKind::Method | LabelKind::BuiltIn) => 2,
                label if !graph.classes.is_outside_jdk(label) => 1,
                _ => 0,
            };
            let Some(object) =
                reached.min_by_key(rank).filter(|object| tree.mark[*object as usize] != ORPHANS)
            else {
                if heap.condition.proves_garbage() {
                    allocation.held = Held::Garbage;
                }
                continue;
            };
            if allocation.books == Books::Mapped {
                allocation.file = file_name(origin, graph, tree.parent[object as usize])?;
                if allocation.file.is_none() && allocation.views > 0 {
                    unnamed.extend(handles.iter().map(|(_, object)| (*object, index)));
                }
            } else if let Some(held) = self.in_flight(graph, tree, object, handles.len() == 1) {
                allocation.held = held;
                continue;
            }
            // The JDK owns its class image, although an application's class loader may be the first to reach it.
            let nearest = self.find(graph, tree, object, Sought::Label).unwrap_or(ORPHANS);
            let is_image = graph.classes.declaring(nearest).starts_with("jdk.internal.jimage.");
            let label =
                self.find(graph, tree, object, Sought::Owner).filter(|_| !is_image).unwrap_or(nearest);
            let owner = owners.entry(label).or_insert_with(|| graph.classes.step(label).into()).clone();
            let thread = self.find(graph, tree, object, Sought::Thread).map(|index| index as usize);
            let best = largest.entry((owner.clone(), allocation.books)).or_default();
            *best = (allocation.bytes, index, object).max(*best);
            allocation.held = Held::Objects(Holder { owner, thread, complete: true, path: Vec::new() });
        }
        name_by_referrers(origin, graph, tree, &unnamed, heap)?;
        let mut largest: Vec<_> = largest.into_values().collect();
        largest.sort_unstable_by_key(|best| Reverse(*best));
        for (_, index, object) in largest.into_iter().take(MAX_PATHS) {
            if let Held::Objects(holder) = &mut heap.allocations[index].held {
                let thread = holder.thread.and_then(|index| heap.threads[index].name.as_deref());
                (holder.path, holder.complete) = path(graph, tree, object, thread);
            }
        }
        Ok(())
    }

    /// The I/O call that uses a buffer, if nothing else holds it. A temporary buffer `is_alone`: it has no views.
    fn in_flight(&self, graph: &Graph<'_>, tree: &mut Tree<'_>, buffer: u32, is_alone: bool) -> Option<Held> {
        let is_io = |local: &&Local| graph.classes.declaring(local.method).starts_with(IO_PACKAGE);
        let call = |local: &Local| {
            let thread =
                graph.threads.get(&local.thread).and_then(|thread| self.threads.get(thread)).copied();
            let method =
                format!("{}.{}", graph.classes.declaring(local.method), graph.classes.member(local.method));
            Held::InFlight(thread, method)
        };
        let (locals, array) = (graph.locals_at(buffer), tree.parent[buffer as usize]);
        if array == ROOT {
            let is_local = graph.classes.kind(tree.mark[buffer as usize]) == LabelKind::Method;
            return locals
                .first()
                .filter(|_| is_alone && is_local && locals.iter().all(|it| is_io(&it)))
                .map(call);
        }
        let label = tree.mark[array as usize];
        if label == TRANSPARENT || graph.classes.step(label) != SCATTERED {
            return None;
        }
        let of_wrapper = graph.locals_at(tree.parent[array as usize]);
        locals.iter().chain(of_wrapper).find(is_io).map(call).or_else(|| {
            let thread = self.find(graph, tree, buffer, Sought::Thread).map(|index| index as usize);
            Some(Held::InFlight(thread, graph.classes.declaring(label)))
        })
    }

    /// Searches from `object` up to its root. The memo keeps the search linear if many buffers are in one long list.
    fn find(&self, graph: &Graph<'_>, tree: &mut Tree<'_>, object: u32, sought: Sought) -> Option<u32> {
        const BITS: u32 = 21;
        const NOTHING: u64 = (1 << BITS) - 1;
        let shift = BITS * sought as u32;
        let own = |at: u32| {
            let label = Some(tree.mark[at as usize]).filter(|label| *label != TRANSPARENT);
            let found = match sought {
                Sought::Owner => label.filter(|label| graph.classes.is_outside_jdk(*label)),
                Sought::Label => label,
                Sought::Thread => label
                    .filter(|it| *it == THREADS)
                    .and_then(|_| u32::try_from(*self.threads.get(&at)?).ok()),
            };
            found.map(|found| (u64::from(found) + 1).min(NOTHING))
        };
        let known = |at: u32| Some(tree.below[at as usize] >> shift & NOTHING).filter(|memo| *memo != 0);
        let found = tree.ancestors(object).find_map(|at| Some((at, known(at).or_else(|| own(at))?)));
        let ((last, memo), mut at) = (found.unwrap_or((ROOT, NOTHING)), object);
        while at != last {
            tree.below[at as usize] |= memo << shift;
            at = tree.parent[at as usize];
        }
        (memo != NOTHING).then(|| memo as u32 - 1)
    }
}

/// The steps from the root to `object`, and whether that is a GC root and not just an object without a referrer.
fn path(graph: &Graph<'_>, tree: &Tree<'_>, object: u32, thread: Option<&str>) -> (Vec<String>, bool) {
    let mut labels: Vec<(u32, u64)> = Vec::new();
    for label in tree.ancestors(object).map(|at| tree.mark[at as usize]).filter(|label| *label != TRANSPARENT)
    {
        match labels.last_mut() {
            Some((last, count)) if *last == label => *count += 1,
            _ => labels.push((label, 1)),
        }
        if labels.len() > MAX_STEPS {
            labels.remove(MAX_STEPS / 2);
            labels[MAX_STEPS / 2].0 = TRANSPARENT;
        }
    }
    let step = |&(label, count): &(u32, u64)| match (label, thread) {
        (TRANSPARENT, _) => "…".to_owned(),
        (THREADS, Some(name)) => format!("thread \"{name}\""),
        _ if graph.classes.kind(label) == LabelKind::Static => {
            format!("static {}", graph.classes.step(label))
        }
        _ if count > 1 => format!("{} × {count}", graph.classes.step(label)),
        _ => graph.classes.step(label),
    };
    (labels.iter().rev().map(step).collect(), labels.last().is_some_and(|(root, _)| *root != ORPHANS))
}

/// Names the mappings whose shortest path leads through a view, and so misses the object that has their file.
/// `unnamed` has the allocation of each of their buffers and views.
fn name_by_referrers(
    origin: &Origin,
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    unnamed: &HashMap<u32, usize>,
    heap: &mut Heap,
) -> io::Result<()> {
    if unnamed.is_empty() {
        return Ok(());
    }
    let may_have_file = |object: &u32| !graph.layout(*object).is_array && !graph.layout(*object).is_container;
    for holder in tree.objects().filter(may_have_file) {
        for index in graph.references(holder).iter().filter_map(|object| unnamed.get(object)) {
            let file = &mut heap.allocations[*index].file;
            if file.is_none() {
                *file = file_name(origin, graph, holder)?;
            }
        }
    }
    Ok(())
}

/// A mapping has no name, but its holder often has a `File`, a `Path`, or a string called `file` or `path`. Only the names of
/// Kafka's indexes are kept, because an application may name a file after its data.
fn file_name(origin: &Origin, graph: &Graph<'_>, holder: u32) -> io::Result<Option<String>> {
    if holder == ROOT || graph.layout(holder).is_array {
        return Ok(None);
    }
    let is_file = |object: &&u32| {
        matches!(&*graph.classes.name(graph.class(**object)), "java.io.File" | "sun.nio.fs.UnixPath")
    };
    let path = graph.references(holder).iter().find(is_file).and_then(|file| graph.field(*file, "path"));
    let name = match graph.array(origin, path.unwrap_or(0), MAX_FILE_NAME_BYTES)? {
        Some((.., bytes)) => Some(printable(&String::from_utf8_lossy(&bytes))),
        None => {
            let string = path.or_else(|| graph.field(holder, "file")).or_else(|| graph.field(holder, "path"));
            graph.texts(origin, string.as_slice(), MAX_FILE_NAME_BYTES)?.pop().flatten()
        }
    };
    let index = pattern!(r"[/\\](?:\d{20}|\d+_[\w-]{22})\.(?:time)?index(?:\.(?:cleaned|swap|deleted))*$");
    Ok(name.filter(|name| index.is_match(name)).and_then(|name| readable_name(&name)))
}
