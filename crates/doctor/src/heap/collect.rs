//! The first pass over a dump's objects. It keeps the raw bytes of those that the native memory analysis needs.
//!
//! Invariant: what is kept grows with the objects of interest, not with the dump, and is bounded by a limit.

use std::collections::HashSet;

use crate::hprof::{ClassDump, FieldType, Part, Place, Reading, Root, Visitor, number};

use super::classes::{Classes, Kind};

/// The most thread roots that are kept.
const MAX_THREAD_ROOTS: usize = 1 << 18;

/// A heap object that was kept for the native memory analysis.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Object {
    pub(crate) id: u64,
    pub(crate) at: u64,
    /// Index of the object's class.
    pub(crate) class: u32,
    from: u32,
    bytes: u32,
    arena: u16,
    pub(crate) kind: Kind,
}

/// A summary of a dump's virtual threads. They are counted instead of kept, because there may be millions.
#[derive(Debug, Default)]
pub(crate) struct VirtualThreads {
    pub(crate) count: u64,
    /// Number of virtual threads that have started, have not ended, and are unmounted, with their stacks in the heap.
    pub(crate) unmounted: u64,
    /// The running virtual threads, each with its carrier thread.
    pub(crate) carried: Vec<(u64, u64)>,
}

impl VirtualThreads {
    /// The most running virtual threads that are kept. Each needs a platform thread as its carrier, and a JVM has only some
    /// hundreds of those.
    const MAX_CARRIED: usize = 1 << 16;

    fn see(&mut self, classes: &Classes, class: usize, id: u64, fields: &[u8]) {
        const NEW: i64 = 0;
        const TERMINATED: i64 = 99;
        let value = |name: &str| classes.value(class, fields, "java/lang/VirtualThread", name);
        self.count += 1;
        match value("carrierThread").unwrap_or(0).cast_unsigned() {
            0 => self.unmounted += u64::from(!matches!(value("state"), None | Some(NEW | TERMINATED))),
            carrier if self.carried.len() < Self::MAX_CARRIED => self.carried.push((id, carrier)),
            _ => {}
        }
    }

    /// Adds the virtual threads that were found in another part of the dump.
    pub(crate) fn add(&mut self, other: &mut Self) {
        self.count += other.count;
        self.unmounted += other.unmounted;
        self.carried.append(&mut other.carried);
    }
}

/// The lowest and the highest id of the objects and symbols in a part of the dump. Most collectors write objects in the order of
/// their addresses, so a later pass for a few objects can skip nearly all parts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    lowest: u64,
    highest: u64,
}

impl Span {
    pub(crate) const EMPTY: Self = Self { lowest: u64::MAX, highest: 0 };

    #[inline(always)]
    fn add(&mut self, id: u64) {
        *self = self.with(Self { lowest: id, highest: id });
    }

    #[inline(always)]
    fn with(self, other: Self) -> Self {
        Self { lowest: self.lowest.min(other.lowest), highest: self.highest.max(other.highest) }
    }

    /// Whether it includes one of these sorted ids.
    pub(crate) fn has_any(self, ids: &[u64]) -> bool {
        ids.get(ids.partition_point(|id| *id < self.lowest)).is_some_and(|id| *id <= self.highest)
    }
}

/// The maximum size of one buffer of kept objects' bytes, because offsets into it have 32 bits.
const MAX_ARENA: usize = u32::MAX as usize;

/// The visitor of the first object pass, which keeps the objects that the account needs.
pub(crate) struct Collector<'a> {
    classes: &'a Classes,
    counters: &'a HashSet<u64>,
    id_bytes: usize,
    limit_bytes: usize,
    objects: Vec<Object>,
    arena: Vec<u8>,
    parts: &'a [Part],
    /// The index and the span of the part that is being read, and those of the earlier ones.
    current: (usize, Span),
    spans: Vec<(usize, Span)>,
    pub(crate) thread_roots: Vec<u64>,
    pub(crate) virtual_threads: VirtualThreads,
    pub(crate) object_count: u64,
    pub(crate) roots: u64,
    /// Whether this pass over the heap dump saw a class that the earlier search for classes had not found.
    pub(crate) late_classes: bool,
    /// Whether the memory limit for kept objects was reached.
    pub(crate) overflow: bool,
}

impl<'a> Collector<'a> {
    pub(crate) fn new(
        classes: &'a Classes,
        counters: &'a HashSet<u64>,
        parts: &'a [Part],
        id_bytes: usize,
        limit_bytes: usize,
    ) -> Self {
        Self {
            classes,
            counters,
            id_bytes,
            limit_bytes: limit_bytes.min(MAX_ARENA),
            objects: Vec::new(),
            arena: Vec::new(),
            parts,
            current: (0, Span::EMPTY),
            spans: Vec::new(),
            thread_roots: Vec::new(),
            virtual_threads: VirtualThreads::default(),
            object_count: 0,
            roots: 0,
            late_classes: false,
            overflow: false,
        }
    }

    /// Widens the `spans` of the parts by what this collector has read.
    pub(crate) fn add_spans(&self, spans: &mut [Span]) {
        for &(part, span) in self.spans.iter().chain([&self.current]) {
            spans[part] = spans[part].with(span);
        }
    }

    #[inline(always)]
    fn count(&mut self, id: u64) {
        self.object_count += 1;
        self.current.1.add(id);
    }

    fn keep(&mut self, at: u64, id: u64, class: usize, kind: Kind, bytes: &[u8]) -> bool {
        if self.objects.len() * size_of::<Object>() + self.arena.len() + bytes.len() > self.limit_bytes {
            self.overflow = true;
            return false;
        }
        let from = self.arena.len() as u32;
        self.arena.extend_from_slice(bytes);
        self.objects.push(Object {
            id,
            at,
            class: class as u32,
            from,
            bytes: bytes.len() as u32,
            arena: 0,
            kind,
        });
        true
    }
}

impl Visitor for Collector<'_> {
    fn boundary(&mut self, place: Place) {
        // The last part has no end.
        let part = self.parts.partition_point(|part| part.end <= place.at).min(self.parts.len() - 1);
        if part != self.current.0 {
            self.spans.push(std::mem::replace(&mut self.current, (part, Span::EMPTY)));
        }
    }

    fn utf8(&mut self, id: u64, _bytes: &[u8]) {
        self.current.1.add(id);
    }

    fn root(&mut self, _at: u64, id: u64, root: Root) {
        self.roots += 1;
        if matches!(root, Root::Thread { .. }) && self.thread_roots.len() < MAX_THREAD_ROOTS {
            self.thread_roots.push(id);
        }
    }

    fn class(&mut self, _at: u64, class: ClassDump<'_>) {
        self.late_classes |= self.classes.index(class.id).is_none() && !self.classes.overflow;
    }

    #[inline(always)]
    fn instance(&mut self, at: u64, id: u64, class: u64, fields: &[u8]) {
        self.count(id);
        let classes = self.classes;
        let Some((index, kind)) = classes.kind(class) else { return };
        match kind {
            Kind::Other => {}
            Kind::VirtualThread => self.virtual_threads.see(classes, index, id, fields),
            Kind::Counter if !self.counters.contains(&id) => {}
            kind => {
                self.keep(at, id, index, kind, fields);
            }
        }
    }

    #[inline(always)]
    fn object_array(&mut self, at: u64, id: u64, class: u64, _count: u32) -> Reading {
        self.count(id);
        let kind = self
            .classes
            .kind(class)
            .filter(|(_, kind)| matches!(kind, Kind::ThreadLocalTable | Kind::BufferArray));
        if kind.is_some_and(|(index, kind)| self.keep(at, id, index, kind, &[])) {
            Reading::Show
        } else {
            Reading::Skip
        }
    }

    fn elements(&mut self, _first: u64, ids: &[u8]) {
        for id in ids.chunks_exact(self.id_bytes).map(number).filter(|id| *id != 0) {
            if self.arena.len() + 8 > self.limit_bytes {
                self.overflow = true;
                return;
            }
            self.arena.extend_from_slice(&id.to_be_bytes());
            if let Some(last) = self.objects.last_mut() {
                last.bytes += 8;
            }
        }
    }

    #[inline(always)]
    fn primitive_array(&mut self, _at: u64, id: u64, _kind: FieldType, _count: u32) -> Reading {
        self.count(id);
        Reading::Skip
    }
}

/// The heap objects that were kept by all threads of one pass over the dump.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    /// The objects, sorted by id.
    list: Vec<Object>,
    arenas: Vec<Vec<u8>>,
}

impl Objects {
    /// Moves the objects that one thread's collector kept into this set.
    pub(crate) fn take(&mut self, collector: &mut Collector<'_>) {
        let arena = self.arenas.len() as u16;
        self.arenas.push(std::mem::take(&mut collector.arena));
        let mut objects = std::mem::take(&mut collector.objects);
        objects.iter_mut().for_each(|object| object.arena = arena);
        if self.list.is_empty() { self.list = objects } else { self.list.append(&mut objects) }
    }

    /// Sorts the objects by id, after all visitors were merged. If an id repeats (a file with several dumps), the last object
    /// counts.
    pub(crate) fn index(&mut self) {
        self.list.sort_unstable_by_key(|object| (object.id, std::cmp::Reverse(object.at)));
        self.list.dedup_by_key(|object| object.id);
    }

    /// The index of the object `id` in the list that is sorted by id.
    pub(crate) fn place(&self, id: u64) -> Option<usize> {
        self.list.binary_search_by_key(&id, |object| object.id).ok()
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Object> {
        self.list.get(self.place(id)?)
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// The collected heap objects of this `kind`, in the order of their ids.
    pub(crate) fn of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.list.iter().filter(move |object| object.kind == kind)
    }

    /// Returns the raw bytes of an object's fields. For an array, it returns the non-null elements, 8 bytes each.
    pub(crate) fn bytes(&self, object: &Object) -> &[u8] {
        let from = object.from as usize;
        self.arenas
            .get(usize::from(object.arena))
            .and_then(|arena| arena.get(from..from + object.bytes as usize))
            .unwrap_or_default()
    }

    /// The object ids in a Java array, without its null elements.
    pub(crate) fn elements(&self, object: &Object) -> impl Iterator<Item = u64> {
        self.bytes(object).as_chunks().0.iter().copied().map(u64::from_be_bytes)
    }
}
