//! The object graph: two passes number the objects by address and store their references as 32-bit indexes.
//!
//! Object 0 is null, and also stands for anything that the dump lacks.

use std::collections::{BTreeMap, HashSet};
use std::io;

use flate2::Crc;

use super::census::{JVM_ROOTS, LOCALS, THREADS};
use super::classes::{Classes, Extra, Layout, TRANSPARENT};
use crate::catalog::is_jdk;
use crate::heap::Progress;
use crate::heap::pass::walk_whole;
use crate::heap::text::decode;
use crate::hprof::{FieldType, Header, Origin, Reading, Root, Visitor, number};

/// The mean number of objects per bucket in the index that finds objects by their address.
const OBJECTS_PER_BUCKET: usize = 8;
/// The maximum number of bytes that are read of a name in the heap dump.
pub(super) const MAX_NAME_BYTES: usize = 200;
/// A longer string is no name and no setting.
const MAX_TEXT_ELEMENTS: u32 = 32_767;
/// The package whose methods make I/O calls with temporary buffers.
pub(super) const IO_PACKAGE: &str = "sun.nio.ch.";
/// The most local variables that are kept because they may refer to a native buffer.
const MAX_BUFFER_LOCALS: usize = 1 << 18;
/// The most local variables of the failed thread that are kept.
const MAX_LOCALS: usize = 1 << 14;
/// The maximum number of stack frames that are searched for a method known to allocate a heap holder's memory.
const MAX_CALLERS: usize = 4;

/// A GC root as `[rank, object, label]`. An object that several roots reach is attributed to the root with the lowest rank.
pub(super) type RankedRoot = [u32; 3];
/// The lowest GC root rank of a local variable. Threads, static fields and the JVM's own roots have lower ranks, so they
/// claim objects first.
pub(super) const LOCAL_RANK: u32 = 3;
/// Added to the rank of a GC root that is a local variable of a JDK class, so that objects are attributed to it last. Such a
/// variable usually points into a collection that is being changed, and the field that holds the collection is more
/// informative.
const JDK_RANK: u32 = 1 << 30;

/// The lengths of the arrays that store a heap dump's object graph.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lengths {
    pub(super) objects: usize,
    words: usize,
    roots: usize,
}

impl Lengths {
    /// Computes the lengths of the graph's arrays. Returns `None` if an index would not fit in 31 bits, or an offset in 32.
    pub(super) fn of(classes: &Classes) -> Option<Self> {
        let census = &classes.census;
        Some(Self {
            objects: i32::try_from(census.objects + 1).ok()? as usize,
            words: u32::try_from(classes.words()).ok()? as usize,
            roots: u32::try_from(census.roots + census.statics.len() as u64).ok()? as usize,
        })
    }

    fn buckets(self) -> usize {
        self.objects / OBJECTS_PER_BUCKET + 3
    }

    /// The number of 32-bit integers of storage that [`Graph::read`] needs.
    pub(super) fn numbers(self) -> usize {
        3 * self.objects + self.words + 3 * self.roots + self.buckets()
    }
}

pub(super) struct Graph<'a> {
    pub(super) classes: &'a Classes,
    class: &'a [u32],
    /// Each object's size, in units of 8 bytes.
    size: &'a [u32],
    /// For each heap object, the index in the array `words` at which the object's data begins.
    start: &'a [u32],
    /// The data of all objects. An instance has its references, one optional extra value, and the low half of its offset in
    /// the dump. A primitive array has only that half. A reference array has the number of its non-null elements, then those.
    words: &'a [u32],
    /// The indexes in `words` at which the high half of the offsets grows.
    wraps: Vec<u32>,
    /// The local variables that refer to direct buffers, and all those of I/O calls, by object and innermost first.
    buffer_locals: Vec<Local>,
    pub(super) roots: &'a [RankedRoot],
    pub(super) failed: FailedRoots,
    /// The object of each thread whose stack is known, by its serial number.
    pub(super) threads: BTreeMap<u32, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Local {
    object: u32,
    /// The serial number of the thread.
    pub(super) thread: u32,
    frame: usize,
    /// The label of the method.
    pub(super) method: u32,
}

/// The GC roots of the thread that ran out of memory.
#[derive(Debug, Default)]
pub(super) struct FailedRoots {
    pub(super) serial: Option<u32>,

    /// The local variables as the depth of their frame and their object, innermost first.
    pub(super) locals: Vec<(usize, u32)>,
}

impl<'a> Graph<'a> {
    /// Reads the object graph from the dump. `addresses` is scratch space with one element for each object, and has
    /// their addresses afterwards. `buffers` has the sorted ids of the direct buffers whose local variables are wanted.
    pub(super) fn read(
        (origin, header): (&Origin, &Header),
        classes: &'a Classes,
        lengths: Lengths,
        (addresses, numbers): (&mut [u64], &'a mut [u32]),
        (failed_thread, buffers): (Option<u32>, &[u64]),
        progress: &Progress,
    ) -> io::Result<Self> {
        let (class, rest) = numbers.split_at_mut(lengths.objects);
        let (size, rest) = rest.split_at_mut(lengths.objects);
        let (start, rest) = rest.split_at_mut(lengths.objects);
        let (words, rest) = rest.split_at_mut(lengths.words);
        let (buckets, roots) = rest.split_at_mut(lengths.buckets());
        walk_whole(origin, header, progress, &mut Addresses(addresses[1..].iter_mut()))?;
        addresses.sort_unstable();
        let index = Index::new(addresses, buckets);
        let roots = roots.as_chunks_mut().0;
        let mut linker = Linker {
            classes,
            allocators: classes.known_allocators(),
            index,
            class,
            size,
            start,
            words,
            roots,
            failed: FailedRoots { serial: failed_thread, ..FailedRoots::default() },
            threads: BTreeMap::new(),
            buffers,
            buffer_locals: Vec::new(),
            wraps: Vec::new(),
            used: 0,
            rooted: 0,
            last: 0,
            array: 0,
        };
        walk_whole(origin, header, progress, &mut linker)?;
        for (label, id) in &classes.census.statics {
            linker.add_root(1, *id, *label);
        }
        let Linker {
            class,
            size,
            start,
            words,
            roots,
            rooted,
            mut failed,
            threads,
            wraps,
            mut buffer_locals,
            ..
        } = linker;
        buffer_locals.sort_unstable();
        failed.locals.sort_unstable();
        let roots = &mut roots[..rooted];
        let of_jdk: Vec<bool> = (0..classes.layouts.len() as u32)
            .map(|class| classes.layouts[class as usize].is_container || is_jdk(&classes.name(class)))
            .collect();
        for [rank, object, _] in roots.iter_mut() {
            if *rank >= LOCAL_RANK && of_jdk[class[*object as usize] as usize] {
                *rank += JDK_RANK;
            }
        }
        roots.sort_unstable();
        Ok(Self { classes, class, size, start, words, wraps, buffer_locals, roots, failed, threads })
    }

    /// The number of objects in the graph, including object 0, which stands for null.
    pub(super) fn count(&self) -> u32 {
        self.class.len() as u32
    }

    #[inline]
    pub(super) fn class(&self, object: u32) -> u32 {
        self.class[object as usize]
    }

    #[inline]
    pub(super) fn layout(&self, object: u32) -> &'a Layout {
        &self.classes.layouts[self.class(object) as usize]
    }

    /// The object's shallow size in bytes, which excludes the objects that it refers to.
    #[inline]
    pub(super) fn bytes(&self, object: u32) -> u64 {
        u64::from(self.size[object as usize]) * 8
    }

    /// The strong references of an object. Those of an instance are in the order of its reference fields, and include nulls.
    #[inline]
    pub(super) fn references(&self, object: u32) -> &'a [u32] {
        let (layout, words) = (self.layout(object), &self.words[self.start[object as usize] as usize..]);
        match layout.is_array {
            true => &words[1..=words[0] as usize],
            false => &words[..self.classes.slots(layout).len()],
        }
    }

    fn extra(&self, object: u32) -> u32 {
        self.words[self.start[object as usize] as usize + self.references(object).len()]
    }

    /// If `object` is a soft reference or a finalizer, returns the object that it keeps alive.
    #[inline]
    pub(super) fn referent(&self, object: u32) -> Option<u32> {
        matches!(self.layout(object).extra, Extra::Referent(_)).then(|| self.extra(object))
    }

    /// If `object` is an entry of a thread's map of thread-local values, returns the `ThreadLocal` that is its key.
    pub(super) fn thread_local(&self, object: u32) -> Option<u32> {
        let is_entry = matches!(self.layout(object).extra, Extra::ThreadLocal(_));
        is_entry.then(|| self.extra(object)).filter(|key| *key != 0)
    }

    /// The value of a reference field, unless it is null.
    pub(super) fn field(&self, object: u32, name: &str) -> Option<u32> {
        let slots = self.classes.slots(self.layout(object));
        let slot = slots.iter().position(|slot| self.classes.member(slot.label) == name)?;
        Some(self.references(object)[slot]).filter(|value| *value != 0)
    }

    /// The value of a static field. `class` has no package.
    pub(super) fn static_field(&self, class: &str, name: &str) -> Option<u32> {
        let is_field = |label| {
            self.classes.member(label) == name && super::short(&self.classes.declaring(label)) == class
        };
        self.roots.iter().find(|[.., label]| is_field(*label)).map(|[_, object, _]| *object)
    }

    /// A collection, its nodes and its elements: at most `limit` objects.
    pub(super) fn contents(&self, collection: u32, limit: usize) -> Vec<u32> {
        let (mut objects, mut seen, mut next) = (vec![collection], HashSet::from([0, collection]), 0);
        while let Some(&object) = objects.get(next).filter(|_| objects.len() < limit) {
            let slots = self.classes.slots(self.layout(object));
            if next == 0 || self.layout(object).is_container {
                for (slot, &target) in self.references(object).iter().enumerate().take(limit - objects.len())
                {
                    let is_inside =
                        slots.get(slot).is_none_or(|slot| self.classes.shown(slot.label) == TRANSPARENT);
                    if is_inside && seen.insert(target) {
                        objects.push(target);
                    }
                }
            }
            next += 1;
        }
        objects
    }

    /// The keys and values among the first `limit` objects of a map of Java or Scala.
    pub(super) fn map_entries(&self, map: u32, limit: usize) -> Vec<(u32, u32)> {
        const PAIRS: [(&str, &str); 7] = [
            ("key", "value"),
            ("key", "val"),
            ("k", "v"),
            ("k0", "v0"),
            ("key1", "value1"),
            ("key2", "value2"),
            ("key3", "value3"),
        ];
        let nodes = self.contents(map, limit).into_iter().filter(|node| self.layout(*node).is_container);
        nodes
            .flat_map(|node| {
                PAIRS
                    .iter()
                    .filter_map(move |(key, value)| Some((self.field(node, key)?, self.field(node, value)?)))
            })
            .collect()
    }

    /// The local variables that refer to a direct buffer, or to an object of an I/O call.
    pub(super) fn locals_at(&self, object: u32) -> &[Local] {
        let rest = &self.buffer_locals[self.buffer_locals.partition_point(|local| local.object < object)..];
        &rest[..rest.partition_point(|local| local.object == object)]
    }

    /// The offset in the dump of what follows the object's own id and stack trace.
    fn place(&self, object: u32) -> Option<u64> {
        let layout = Some(self.layout(object)).filter(|layout| !layout.is_array && self.bytes(object) > 0)?;
        let index =
            self.start[object as usize] as usize + self.references(object).len() + layout.extra.words();
        let high = self.wraps.partition_point(|wrap| *wrap as usize <= index) as u64;
        Some((high << 32 | u64::from(self.words[index])) + 5 + self.classes.census.id_bytes as u64)
    }

    /// The bytes of an instance's fields, as the dump has them. Other objects have none.
    pub(super) fn fields(&self, origin: &Origin, object: u32) -> io::Result<Vec<u8>> {
        let Some(at) = self.place(object) else { return Ok(Vec::new()) };
        let mut bytes = vec![0; self.layout(object).dumped_bytes as usize];
        origin.fill(at + self.classes.census.id_bytes as u64 + 4, &mut bytes)?;
        Ok(bytes)
    }

    /// The type, the length and the first bytes of a primitive array.
    pub(super) fn array(
        &self,
        origin: &Origin,
        object: u32,
        max_bytes: usize,
    ) -> io::Result<Option<(FieldType, u32, Vec<u8>)>> {
        let kind = u8::try_from(self.class(object)).ok().and_then(FieldType::from_number);
        let Some((kind, at)) = kind.zip(self.place(object)) else { return Ok(None) };
        let mut length = [0; 4];
        origin.fill(at, &mut length)?;
        let length = u32::from_be_bytes(length);
        let mut bytes = vec![0; (length as usize).saturating_mul(kind.size_bytes(0)).min(max_bytes)];
        origin.fill(at + 5, &mut bytes)?;
        Ok(Some((kind, length, bytes)))
    }

    /// The size in bytes and the checksum of a whole primitive array.
    pub(super) fn checksum(&self, origin: &Origin, array: u32) -> io::Result<Option<(u64, u32)>> {
        const CHUNK_BYTES: u64 = 1 << 18;
        let Some(((kind, length, _), at)) = self.array(origin, array, 0)?.zip(self.place(array)) else {
            return Ok(None);
        };
        let bytes = u64::from(length) * kind.size_bytes(0) as u64;
        let (mut chunk, mut crc) = (vec![0; bytes.min(CHUNK_BYTES) as usize], Crc::new());
        // A truncated dump may end inside the array.
        let (start, end) = (at + 5, (at + 5 + bytes).min(origin.size_bytes));
        for from in (start..end).step_by(CHUNK_BYTES as usize) {
            let part = &mut chunk[..(end - from).min(CHUNK_BYTES) as usize];
            origin.fill(from, part)?;
            crc.update(part);
        }
        Ok(Some((bytes, crc.sum())))
    }

    /// The value of each integer or boolean field.
    pub(super) fn numbers(&self, origin: &Origin, fields: &[(u32, &str)]) -> io::Result<Vec<Option<i64>>> {
        let read = |&(object, name): &(u32, &str)| {
            let field = self
                .classes
                .primitives(self.class(object))
                .find(|(label, ..)| self.classes.member(*label) == name);
            let field = field.filter(|(_, kind, _)| !matches!(kind, FieldType::Float | FieldType::Double));
            let Some((.., place)) = field else { return Ok(None) };
            let unused = 64 - 8 * place.len();
            Ok(self
                .fields(origin, object)?
                .get(place)
                .map(|bytes| (number(bytes) << unused).cast_signed() >> unused))
        };
        fields.iter().map(read).collect()
    }

    /// The array of a `String`.
    pub(super) fn characters(&self, object: u32) -> Option<u32> {
        self.field(object, "value").filter(|_| self.classes.name(self.class(object)) == "java.lang.String")
    }

    /// The text of each object that is a short `String`.
    pub(super) fn texts(
        &self,
        origin: &Origin,
        objects: &[u32],
        max_bytes: usize,
    ) -> io::Result<Vec<Option<String>>> {
        let read = |&object: &u32| {
            let Some(array) = self.characters(object) else { return Ok(None) };
            let coder =
                matches!(self.layout(object).extra, Extra::Coder(_)).then(|| i64::from(self.extra(object)));
            let array =
                self.array(origin, array, max_bytes)?.filter(|(_, length, _)| *length <= MAX_TEXT_ELEMENTS);
            Ok(array.map(|(kind, _, bytes)| decode(kind, &bytes, coder)))
        };
        objects.iter().map(read).collect()
    }
}

/// A visitor that records the address of every object in the dump.
struct Addresses<'a>(std::slice::IterMut<'a, u64>);

impl Addresses<'_> {
    #[inline]
    fn add(&mut self, id: u64) -> Reading {
        if let Some(address) = self.0.next() {
            *address = id;
        }
        Reading::Skip
    }
}

impl Visitor for Addresses<'_> {
    #[inline]
    fn instance(&mut self, _at: u64, id: u64, _class: u64, _fields: &[u8]) {
        self.add(id);
    }

    fn object_array(&mut self, _at: u64, id: u64, _class: u64, _count: u32) -> Reading {
        self.add(id)
    }

    fn primitive_array(&mut self, _at: u64, id: u64, _kind: FieldType, _count: u32) -> Reading {
        self.add(id)
    }
}

/// Finds an object by its address. Unlike a hash table it keeps neighbours together, and most references are to neighbours.
struct Index<'a> {
    addresses: &'a [u64],
    /// For each of the equal ranges into which the heap's addresses are divided, the index of the first object in that
    /// range.
    buckets: &'a [u32],
    lowest: u64,
    shift: u32,
}

impl<'a> Index<'a> {
    fn new(addresses: &'a [u64], buckets: &'a mut [u32]) -> Self {
        let mut next = addresses.partition_point(|address| *address == 0);
        let lowest = addresses.get(next).copied().unwrap_or(0);
        let span = addresses.last().map_or(0, |highest| highest - lowest);
        let shift = (0..63).find(|shift| span >> shift < buckets.len() as u64 - 1).unwrap_or(63);
        for (bucket, first) in (0..).zip(buckets.iter_mut()) {
            while addresses.get(next).is_some_and(|address| (address - lowest) >> shift < bucket) {
                next += 1;
            }
            *first = next as u32;
        }
        Self { addresses, buckets, lowest, shift }
    }

    #[inline]
    fn find(&self, id: u64) -> u32 {
        let bucket =
            id.checked_sub(self.lowest).and_then(|offset| usize::try_from(offset >> self.shift).ok());
        let Some(&[from, to]) = bucket.and_then(|bucket| self.buckets.get(bucket..)?.first_chunk()) else {
            return 0;
        };
        self.addresses[from as usize..to as usize].binary_search(&id).map_or(0, |place| from + place as u32)
    }
}

/// Fills the arrays of the object graph from the heap dump. It checks every length, because the dump may have changed since
/// the pass that counted its objects.
struct Linker<'a, 'i> {
    classes: &'a Classes,
    /// The labels of the methods that are known to allocate a holder's memory; see [`Classes::known_allocators`].
    allocators: Vec<u32>,
    index: Index<'i>,
    class: &'a mut [u32],
    size: &'a mut [u32],
    start: &'a mut [u32],
    words: &'a mut [u32],
    roots: &'a mut [RankedRoot],
    failed: FailedRoots,
    threads: BTreeMap<u32, u32>,
    buffers: &'i [u64],
    buffer_locals: Vec<Local>,
    wraps: Vec<u32>,
    used: usize,
    rooted: usize,
    /// The index of the object that was read last. The next one usually follows it in memory.
    last: usize,
    /// The index in `words` of the element count of the array that is being read.
    array: usize,
}

impl Linker<'_, '_> {
    /// Adds a heap object to the object graph, in which its data takes `words` 32-bit integers. Returns false if the object
    /// is unknown or its data does not fit.
    #[inline]
    fn begin(&mut self, id: u64, class: u32, bytes: u64, words: usize) -> bool {
        let is_next = id != 0 && self.index.addresses.get(self.last + 1) == Some(&id);
        self.last = if is_next { self.last + 1 } else { self.index.find(id) as usize };
        if self.last == 0 || self.used + words > self.words.len() {
            return false;
        }
        self.class[self.last] = class;
        self.size[self.last] = u32::try_from(bytes.div_ceil(8)).unwrap_or(u32::MAX);
        self.start[self.last] = self.used as u32;
        true
    }

    #[inline]
    fn push(&mut self, word: u32) {
        self.words[self.used] = word;
        self.used += 1;
    }

    #[inline]
    fn push_place(&mut self, at: u64) {
        while (self.wraps.len() as u64) < at >> 32 {
            self.wraps.push(self.used as u32);
        }
        self.push(at as u32);
    }

    fn note_buffer(&mut self, id: u64, thread: u32, frame: usize, method: u32) {
        let is_wanted =
            self.buffers.binary_search(&id).is_ok() || self.classes.declaring(method).starts_with(IO_PACKAGE);
        if is_wanted && self.buffer_locals.len() < MAX_BUFFER_LOCALS {
            self.buffer_locals.push(Local { object: self.index.find(id), thread, frame, method });
        }
    }

    fn array_bytes(&self, count: u32, element_bytes: u64) -> u64 {
        u64::from(count) * element_bytes + u64::from(self.classes.census.header_bytes()) + 4
    }

    fn add_root(&mut self, rank: u32, id: u64, label: u32) {
        let object = self.index.find(id);
        if let Some(root) = self.roots.get_mut(self.rooted).filter(|_| object != 0) {
            *root = [rank, object, label];
            self.rooted += 1;
        }
    }
}

impl Visitor for Linker<'_, '_> {
    fn root(&mut self, _at: u64, id: u64, root: Root) {
        match root {
            Root::Thread { thread, .. }
                if Some(thread) == self.failed.serial || self.classes.census.stacks.contains_key(&thread) =>
            {
                self.threads.insert(thread, self.index.find(id));
            }
            Root::JavaFrame { thread, frame }
                if Some(thread) == self.failed.serial && self.failed.locals.len() < MAX_LOCALS =>
            {
                self.failed
                    .locals
                    .extend(usize::try_from(frame).ok().map(|frame| (frame, self.index.find(id))));
            }
            _ => {}
        }
        let (rank, label) = match root {
            Root::Thread { .. } => (0, THREADS),
            Root::JniGlobal | Root::StickyClass | Root::Unknown => (2, JVM_ROOTS),
            Root::JavaFrame { thread, frame } | Root::JniLocal { thread, frame } => {
                let stack = self.classes.census.stacks.get(&thread).map_or(&[][..], |stack| &stack[..]);
                // The outermost stack frame claims objects first, because it owns what it passes to the methods that it
                // calls.
                match usize::try_from(frame).ok().filter(|frame| *frame < stack.len()) {
                    Some(frame) => {
                        self.note_buffer(id, thread, frame, stack[frame]);
                        // JIT-compiled code drops a local variable after its last use, so attribute the object to a calling
                        // method that is known to allocate it, if there is one.
                        let mut callers = stack[frame..].iter().take(MAX_CALLERS);
                        let owner = callers.find(|label| self.allocators.contains(label));
                        // The buffer that the JDK was enlarging belongs to its caller.
                        let owner = owner.or_else(|| {
                            let depth = if Some(thread) == self.failed.serial { 4 * MAX_CALLERS } else { 0 };
                            stack[frame..]
                                .iter()
                                .take(depth)
                                .find(|label| self.classes.is_outside_jdk(**label))
                        });
                        (LOCAL_RANK + (stack.len() - frame) as u32, *owner.unwrap_or(&stack[frame]))
                    }
                    None => (JDK_RANK - 1, LOCALS),
                }
            }
            Root::NativeStack { .. } | Root::ThreadBlock { .. } | Root::Monitor => (JDK_RANK - 1, LOCALS),
        };
        self.add_root(rank, id, label);
    }

    #[inline]
    fn instance(&mut self, at: u64, id: u64, class: u64, fields: &[u8]) {
        let classes = self.classes;
        let class = classes.census.class_by_id.get(class).unwrap_or(0);
        let layout = &classes.layouts[class as usize];
        let slots = classes.slots(layout);
        let words = slots.len() + layout.extra.words() + 1;
        if layout.is_array || fields.len() < layout.dumped_bytes as usize {
            return;
        }
        let stack_words = match layout.extra {
            // Treat a negative stack size as 0. Only a corrupt heap dump has one.
            Extra::StackWords(offset) => {
                i32::try_from(number(&fields[offset as usize..][..4])).map_or(0, i32::unsigned_abs)
            }
            _ => 0,
        };
        let bytes = u64::from(layout.bytes) + u64::from(stack_words) * classes.census.id_bytes as u64;
        if !self.begin(id, class, bytes, words) {
            return;
        }
        let reference = |offset: u32| number(&fields[offset as usize..][..classes.census.id_bytes]);
        for slot in slots {
            self.push(self.index.find(reference(slot.offset)));
        }
        match layout.extra {
            Extra::None => {}
            Extra::Referent(offset) | Extra::ThreadLocal(offset) => {
                self.push(self.index.find(reference(offset)))
            }
            Extra::Coder(offset) => self.push(fields[offset as usize].into()),
            Extra::StackWords(_) => self.push(stack_words),
        }
        self.push_place(at);
    }

    fn object_array(&mut self, _at: u64, id: u64, class: u64, count: u32) -> Reading {
        let class = self.classes.census.class_by_id.get(class).unwrap_or(0);
        let bytes = self.array_bytes(count, self.classes.census.reference_bytes());
        if !self.classes.layouts[class as usize].is_array || !self.begin(id, class, bytes, 1) {
            return Reading::Skip;
        }
        self.array = self.used;
        self.push(0);
        Reading::Show
    }

    fn elements(&mut self, _first: u64, ids: &[u8]) {
        for id in ids.chunks_exact(self.classes.census.id_bytes) {
            let object = self.index.find(number(id));
            if object != 0 && self.used < self.words.len() {
                self.push(object);
                self.words[self.array] += 1;
            }
        }
    }

    fn primitive_array(&mut self, at: u64, id: u64, kind: FieldType, count: u32) -> Reading {
        if self.begin(id, kind as u32, self.array_bytes(count, kind.size_bytes(0) as u64), 1) {
            self.push_place(at);
        }
        Reading::Skip
    }
}
