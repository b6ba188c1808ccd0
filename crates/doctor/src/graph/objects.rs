//! The object graph: two passes number the objects by address and store their references as 32-bit indexes.
//!
//! Object 0 is null, and also stands for anything that the dump lacks.

use std::collections::{BTreeMap, HashSet};
use std::io;

use super::census::{JVM_ROOTS, LOCALS, THREADS, may_be_text};
use super::classes::{Classes, Extra, Layout, TRANSPARENT};
use crate::heap::Progress;
use crate::heap::naming::is_jdk;
use crate::heap::pass::walk_whole;
use crate::heap::text::decode;
use crate::hprof::{FieldType, Header, Origin, Reading, Root, Visitor, number};

/// The mean number of objects per bucket in the index that finds objects by their address.
const OBJECTS_PER_BUCKET: usize = 8;
/// The maximum number of bytes that are read of a name in the heap dump.
pub(super) const MAX_NAME_BYTES: usize = 200;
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
    /// The data of all objects. An instance has its references and one optional extra value. A reference array has the
    /// number of its non-null elements, then those elements. A short byte or char array has its offset in the dump.
    words: &'a [u32],
    pub(super) roots: &'a [RankedRoot],
    pub(super) failed: FailedRoots,
    /// The object of each thread whose stack is known, by its serial number.
    pub(super) threads: BTreeMap<u32, u32>,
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
    /// their addresses afterwards.
    pub(super) fn read(
        (origin, header): (&Origin, &Header),
        classes: &'a Classes,
        lengths: Lengths,
        (addresses, numbers): (&mut [u64], &'a mut [u32]),
        failed_thread: Option<u32>,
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
            used: 0,
            rooted: 0,
            last: 0,
            array: 0,
        };
        walk_whole(origin, header, progress, &mut linker)?;
        for (label, id) in &classes.census.statics {
            linker.add_root(1, *id, *label);
        }
        let Linker { class, size, start, words, roots, rooted, mut failed, threads, .. } = linker;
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
        Ok(Self { classes, class, size, start, words, roots, failed, threads })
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

    /// The value of each integer or boolean field, if its object has an [`Extra::Place`]. The dump is read in order.
    pub(super) fn numbers(&self, origin: &Origin, fields: &[(u32, &str)]) -> io::Result<Vec<Option<i64>>> {
        let place = |(index, &(object, name)): (usize, &(u32, &str))| {
            matches!(self.layout(object).extra, Extra::Place).then_some(())?;
            let (offset, size) = self.classes.primitive(self.class(object), name)?;
            let extra = self.start[object as usize] as usize + self.references(object).len();
            let [high, low] = *self.words.get(extra..)?.first_chunk()?;
            // A record has a tag, two ids and two numbers before its fields.
            let before = 9 + 2 * self.classes.census.id_bytes + offset;
            Some(((u64::from(high) << 32 | u64::from(low)) + before as u64, size, index))
        };
        let mut places: Vec<_> = fields.iter().enumerate().filter_map(place).collect();
        places.sort_unstable();
        let (mut numbers, mut reader) = (vec![None; fields.len()], origin.reader());
        for same in places.chunk_by(|one, other| one.0 == other.0) {
            let ((at, size, _), mut bytes) = (same[0], [0; 8]);
            if reader.fill(at, &mut bytes[..size])? == size {
                let value = i64::from_be_bytes(bytes) >> (64 - 8 * size);
                same.iter().for_each(|(.., index)| numbers[*index] = Some(value));
            }
        }
        Ok(numbers)
    }

    /// The offset in the dump of a short `String`'s characters, and its `coder` field (Latin-1 or UTF-16).
    fn text_place(&self, object: u32) -> Option<(u64, Option<i64>)> {
        let array = self
            .field(object, "value")
            .filter(|_| self.classes.name(self.class(object)) == "java.lang.String")?;
        let is_text = [FieldType::Byte as u32, FieldType::Char as u32].contains(&self.class(array));
        // The object graph stores no dump offset for an array that is too long. Such an array's start index is the end of
        // `words`, so this lookup returns `None` for it.
        let [high, low] =
            *self.words.get(self.start[array as usize] as usize..)?.first_chunk().filter(|_| is_text)?;
        let coder =
            matches!(self.layout(object).extra, Extra::Coder(_)).then(|| i64::from(self.extra(object)));
        Some((u64::from(high) << 32 | u64::from(low), coder))
    }

    /// The text of each object that is a short `String`. The dump is read in order, so gzip is decompressed at most once.
    pub(super) fn texts(
        &self,
        origin: &Origin,
        objects: &[u32],
        max_bytes: usize,
    ) -> io::Result<Vec<Option<String>>> {
        let places =
            objects.iter().enumerate().filter_map(|(index, object)| Some((self.text_place(*object)?, index)));
        let mut places: Vec<_> = places.collect();
        places.sort_unstable();
        let (mut texts, mut reader) = (vec![None; objects.len()], origin.reader());
        for same in places.chunk_by(|one, other| one.0 == other.0) {
            let (at, coder) = same[0].0;
            let mut header = [0; 5];
            let at = at + self.classes.census.id_bytes as u64 + 5;
            reader.fill(at, &mut header)?;
            let Some(kind) = FieldType::from_number(header[4]) else { continue };
            let mut bytes = vec![0; (number(&header[..4]) as usize * kind.size_bytes(0)).min(max_bytes)];
            reader.fill(at + 5, &mut bytes)?;
            let text = decode(kind, &bytes, coder);
            same.iter().for_each(|(_, index)| texts[*index] = Some(text.clone()));
        }
        Ok(texts)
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
        self.start[self.last] = if words == 0 { self.words.len() } else { self.used } as u32;
        true
    }

    #[inline]
    fn push(&mut self, word: u32) {
        self.words[self.used] = word;
        self.used += 1;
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
        let words = slots.len() + layout.extra.words();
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
            Extra::Place => {
                self.push((at >> 32) as u32);
                self.push(at as u32);
            }
        }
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
        let (bytes, is_text) = (self.array_bytes(count, kind.size_bytes(0) as u64), may_be_text(kind, count));
        if self.begin(id, kind as u32, bytes, if is_text { 2 } else { 0 }) && is_text {
            self.push((at >> 32) as u32);
            self.push(at as u32);
        }
        Reading::Skip
    }
}
