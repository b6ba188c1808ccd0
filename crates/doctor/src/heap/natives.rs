//! What the kept objects say of native memory: buffers, what frees them, caches and their threads, and the JVM's own counters.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

use crate::hprof::FieldType;

use super::classes::{Classes, Kind};
use super::collect::{Object, Objects};
use super::segments;

/// The maximum number of links that are followed in a linked list, because a corrupt heap dump may have made the list
/// circular.
pub(super) const MAX_LINKS: usize = 1 << 22;

/// The largest size that is accepted, 1 TiB. Larger sizes in a hostile dump are clamped, so that no sum overflows: fewer than 2^23
/// objects are kept of a dump.
pub(super) const MAX_BYTES: u64 = 1 << 40;

/// Clamps a size from the dump to the accepted range.
pub(super) fn size(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0).min(MAX_BYTES)
}

/// Whether a buffer owns its native memory, maps a file or is a view of other memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The buffer's cleaner frees `size` bytes of memory.
    Owner { size: u64 },
    /// The buffer's cleaner unmaps `size` bytes of a file.
    Map { size: u64 },
    /// The buffer is a view of another buffer, or of a memory segment.
    View { of: u64 },
    /// The memory belongs to a Java `MemorySegment` whose arena frees `size` bytes. `reserved` says whether it counts in the
    /// direct pool.
    Segment { size: u64, reserved: bool },
    /// The heap dump does not show what frees this buffer's native memory.
    Foreign,
    /// The buffer's native memory has already been freed.
    Freed,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Buffer {
    pub(crate) id: u64,
    pub(crate) at: u64,
    pub(crate) role: Role,
    pub(crate) capacity: u64,
    pub(crate) limit: u64,
    pub(crate) position: u64,
    pub(crate) address: u64,
    /// The id of the arena session that frees this memory segment, or 0 if none does.
    pub(crate) session: u64,
    pub(crate) class: u32,
}

/// Native memory whose buffer object was garbage-collected, but whose cleaner has not freed it yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Orphan {
    pub(crate) cleaner: u64,
    pub(crate) size: u64,
    pub(crate) capacity: u64,
    pub(crate) address: u64,
    pub(crate) mapped: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ThreadObject {
    pub(crate) id: u64,
    pub(crate) name: u64,
    pub(crate) class: u32,
    pub(crate) caches: u32,
}

/// The JVM's own counters for one of its buffer pools.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pool {
    /// The bytes in use in this JVM buffer pool.
    pub used_bytes: u64,
    /// The sum of the buffers' capacities. It may be below the bytes in use, because of page alignment and empty buffers.
    pub capacity_bytes: u64,
    /// The number of buffers that the JVM counts in this buffer pool.
    pub count: u64,
}

/// The values of the JDK's static fields for native memory.
#[derive(Debug, Clone, Default)]
pub struct Statics {
    /// The counters of the direct pool, from `java.nio.Bits`.
    pub direct: Option<Pool>,
    /// The effective limit of the JVM's direct buffer pool, in bytes.
    pub(crate) max_direct_bytes: Option<u64>,
    /// The counters of mapped files, from `FileChannelImpl`.
    pub mapped: Option<Pool>,
    /// The size of the largest temporary buffer that a thread may cache; `i64::MAX` means no limit.
    pub max_cached_buffer_bytes: Option<u64>,
    /// Whether the JVM aligns direct buffers to memory pages, if known.
    pub page_aligned: Option<bool>,
    /// Netty's own counters: bytes in use, limit.
    pub netty: Vec<(Option<u64>, Option<u64>)>,
    /// The number of memory-freeing cleaners in the JVM's list and their total bytes, if the whole list could be read.
    pub cleaner_list: Option<(u64, u64)>,
}

/// The direct buffers, buffer caches, threads and JVM counters that were found in a heap dump.
#[derive(Debug, Default)]
pub(crate) struct Natives {
    pub(crate) buffers: Vec<Buffer>,
    pub(crate) orphans: Vec<Orphan>,
    pub(crate) threads: Vec<ThreadObject>,
    /// The buffer views, each with the buffer that it is a view of.
    pub(crate) views: Views,
    /// For each cached buffer's id, the index of the thread that caches it, if that thread was found.
    pub(crate) cached: HashMap<u64, Option<u32>>,
    /// The ids of the buffers through which the JDK reads its class image.
    pub(crate) images: HashSet<u64>,
    /// The number of temporary buffer caches whose thread was not found.
    pub(crate) lost_caches: u64,
    pub(crate) cache_count: u64,
    /// The number of temporary buffer caches whose own count differs from the buffers found in them.
    pub(crate) torn_caches: u64,
    pub(crate) statics: Statics,
    /// Whether the search for native allocations exceeded one of its limits, which no dump of a real JVM reaches.
    pub(crate) overflow: bool,
}

/// Buffer views, as pairs of the viewed buffer's id and the view's id, sorted for lookup.
#[derive(Debug, Default)]
pub(crate) struct Views(Vec<(u64, u64)>);

impl Views {
    fn new(mut pairs: Vec<(u64, u64)>) -> Self {
        pairs.sort_unstable();
        pairs.dedup();
        pairs.shrink_to_fit();
        Self(pairs)
    }

    fn range(&self, id: u64) -> &[(u64, u64)] {
        let from = self.0.partition_point(|(of, _)| *of < id);
        let rest = self.0.get(from..).unwrap_or_default();
        rest.get(..rest.partition_point(|(of, _)| *of == id)).unwrap_or_default()
    }

    /// The object ids of the views, such as slices and duplicates, of the buffer `id`.
    pub(crate) fn of(&self, id: u64) -> impl Iterator<Item = u64> + Clone {
        self.range(id).iter().map(|(_, view)| *view)
    }

    /// The number of views of one buffer.
    pub(crate) fn count(&self, id: u64) -> u64 {
        self.range(id).len() as u64
    }
}

type Slot = Option<(usize, FieldType)>;

/// Reads the fields of the objects kept from a heap dump. Each field's offset is looked up once per class.
pub(super) struct Reader<'a> {
    pub(super) classes: &'a Classes,
    pub(super) objects: &'a Objects,
    /// Field locations, keyed by class and by the addresses of the two name strings.
    slots: RefCell<HashMap<(u32, *const str, *const str), Slot>>,
}

impl<'a> Reader<'a> {
    pub(super) fn value(
        &self,
        object: &Object,
        declared_by: &'static str,
        name: &'static str,
    ) -> Option<i64> {
        let key = (object.class, std::ptr::from_ref(declared_by), std::ptr::from_ref(name));
        let find = || self.classes.field(object.class as usize, declared_by, name);
        let slot = *self.slots.borrow_mut().entry(key).or_insert_with(find);
        let (offset, kind) = slot?;
        self.classes.value_at(self.objects.bytes(object), offset, kind)
    }

    /// Reads a field of a Java object that holds an object id or a native address. Returns 0 if the field is missing.
    pub(super) fn reference(&self, object: &Object, declared_by: &'static str, name: &'static str) -> u64 {
        self.value(object, declared_by, name).unwrap_or(0).cast_unsigned()
    }

    /// Reads a field that holds a size; 0 if it is missing.
    pub(super) fn bytes(&self, object: &Object, declared_by: &'static str, name: &'static str) -> u64 {
        size(self.value(object, declared_by, name).unwrap_or(0))
    }

    pub(super) fn object(&self, id: u64, kind: Kind) -> Option<&'a Object> {
        self.objects.get(id).filter(|object| object.kind == kind)
    }
}

const CLEANERS: [&str; 2] = ["jdk/internal/ref/Cleaner", "sun/misc/Cleaner"];

#[derive(Debug, Clone, Copy)]
struct Cleaning {
    size: u64,
    capacity: u64,
    address: u64,
    mapped: bool,
    /// Whether the buffer's cleaner has not run yet.
    live: bool,
}

impl Natives {
    /// Finds the buffers, caches and counters among the kept objects. `complete` means that the whole dump was read, so an
    /// object that is missing did not exist in the JVM either.
    pub(crate) fn read(classes: &Classes, objects: &Objects, complete: bool) -> Self {
        let reader = Reader { classes, objects, slots: RefCell::default() };
        let mut natives = Self::default();
        // For each object in `objects`, whether it is the `Cleaner` of a direct buffer in the dump, or the action that such
        // a cleaner runs.
        let mut used = vec![false; objects.len()];
        let mut mark = |id: u64| {
            if let Some(used) = objects.place(id).and_then(|place| used.get_mut(place)) {
                *used = true;
            }
        };
        let mut views = Vec::new();
        for object in objects.of(Kind::Direct) {
            let cleaner = reader.reference(object, "java/nio/Direct*", "cleaner");
            let att = match reader.reference(object, "java/nio/Direct*", "att") {
                0 => reader.reference(object, "java/nio/Direct*", "viewedBuffer"),
                att => att,
            };
            let segment = reader.reference(object, "java/nio/Buffer", "segment");
            let number = |name: &'static str| reader.bytes(object, "java/nio/Buffer", name);
            let is_view_of = |id: u64, kind: Kind| {
                reader.object(id, kind).is_some() || id != 0 && !complete && objects.get(id).is_none()
            };
            let role = match cleaning(&reader, cleaner) {
                Some(cleaning) => {
                    mark(cleaner);
                    match cleaning {
                        Cleaning { live: false, .. } => Role::Freed,
                        Cleaning { mapped: true, size, .. } => Role::Map { size },
                        Cleaning { size, .. } => Role::Owner { size },
                    }
                }
                // A cleaner shows that the buffer owns its memory, even if its action is unknown or lies after the end of the
                // dump.
                None if cleaner != 0 => match reader.reference(object, "java/nio/MappedByteBuffer", "fd") {
                    0 => Role::Owner { size: number("capacity") },
                    _ => Role::Map { size: number("capacity") },
                },
                None if att != object.id && is_view_of(att, Kind::Direct) => {
                    views.push((object.id, att));
                    Role::View { of: att }
                }
                None if is_view_of(segment, Kind::Segment) => {
                    views.push((object.id, segment));
                    Role::View { of: segment }
                }
                None => Role::Foreign,
            };
            natives.buffers.push(Buffer {
                id: object.id,
                at: object.at,
                class: object.class,
                role,
                capacity: number("capacity"),
                limit: number("limit"),
                position: number("position"),
                address: reader.reference(object, "java/nio/Buffer", "address"),
                session: 0,
            });
        }
        natives.overflow = !segments::find(&reader, &mut natives.buffers, &mut views);
        natives.flatten_views(views);
        natives.buffers.sort_unstable_by_key(|buffer| (buffer.at, buffer.id));
        for object in objects.of(Kind::Cleaner) {
            let seen = objects.place(object.id).and_then(|place| used.get(place)) == Some(&true);
            let Some(cleaning) = cleaning(&reader, object.id).filter(|cleaning| cleaning.live && !seen)
            else {
                continue;
            };
            let Cleaning { size, capacity, address, mapped, .. } = cleaning;
            natives.orphans.push(Orphan { cleaner: object.id, size, capacity, address, mapped });
        }
        let image = |object| reader.reference(object, "jdk/internal/jimage/BasicImageReader", "memoryMap");
        natives.images = objects.of(Kind::ImageReader).map(image).filter(|id| *id != 0).collect();
        natives.read_threads(&reader);
        natives.read_statics(&reader);
        natives
    }

    /// Resolves chains of views to the buffer that owns the memory; JDK 11 and earlier make chains of any length. Views that
    /// form a cycle resolve to the first of them that is visited.
    fn flatten_views(&mut self, mut of: Vec<(u64, u64)>) {
        of.sort_unstable();
        of.dedup_by_key(|(view, _)| *view);
        let place = |of: &[(u64, u64)], id: u64| of.binary_search_by_key(&id, |(view, _)| *view).ok();
        let mut chain = Vec::new();
        for start in 0..of.len() {
            let mut at = start;
            let owner = loop {
                let Some((view, viewed)) = of.get(at).copied() else { break 0 };
                chain.push(at);
                match place(&of, viewed) {
                    // A view that is already resolved points at the memory's owner. Views on the chain that is being
                    // followed point at themselves, which reveals a cycle.
                    Some(next) if viewed != view => {
                        if let Some(entry) = of.get_mut(at) {
                            entry.1 = view;
                        }
                        at = next;
                    }
                    _ => break viewed,
                }
            };
            for at in chain.drain(..) {
                if let Some(entry) = of.get_mut(at) {
                    entry.1 = owner;
                }
            }
        }
        for buffer in &mut self.buffers {
            if let Role::View { of: viewed } = &mut buffer.role
                && let Some((_, owner)) = place(&of, buffer.id).and_then(|at| of.get(at))
            {
                *viewed = *owner;
            }
        }
        self.views = Views::new(of.into_iter().map(|(view, owner)| (owner, view)).collect());
    }

    fn read_threads(&mut self, reader: &Reader<'_>) {
        let mut thread_of_cache: HashMap<u64, u32> = HashMap::new();
        // Real threads never share thread-local tables or buffer cache arrays. Each table and array is read only once, so
        // that a corrupt heap dump in which threads share them stays cheap to read.
        let mut tables = HashSet::new();
        let mut arrays = HashSet::new();
        let mut objects: Vec<&Object> = reader.objects.of(Kind::Thread).collect();
        objects.sort_unstable_by_key(|object| object.at);
        for object in objects {
            let index = self.threads.len() as u32;
            let name = reader.reference(object, "java/lang/Thread", "name");
            let mut caches = 0;
            let holder = reader.reference(object, "java/lang/Thread", "holder");
            let held = reader.object(holder, Kind::ThreadFields).map_or(0, |fields| {
                reader.reference(fields, "java/lang/Thread$FieldHolder", "terminatingThreadLocals")
            });
            let own = ["threadLocals", "inheritableThreadLocals", "terminatingThreadLocals"];
            let own = own.map(|name| reader.reference(object, "java/lang/Thread", name));
            for map in own.into_iter().chain([held]) {
                let Some(map) = reader.object(map, Kind::ThreadLocalMap) else { continue };
                let table = reader.reference(map, "java/lang/ThreadLocal$ThreadLocalMap", "table");
                let table =
                    reader.object(table, Kind::ThreadLocalTable).filter(|table| tables.insert(table.id));
                let Some(table) = table else { continue };
                for entry in reader.objects.elements(table) {
                    let Some(entry) = reader.object(entry, Kind::ThreadLocalEntry) else { continue };
                    let value =
                        reader.reference(entry, "java/lang/ThreadLocal$ThreadLocalMap$Entry", "value");
                    if reader.object(value, Kind::BufferCache).is_some() {
                        caches += 1;
                        thread_of_cache.entry(value).or_insert(index);
                    }
                }
            }
            self.threads.push(ThreadObject { id: object.id, class: object.class, name, caches });
        }
        for cache in reader.objects.of(Kind::BufferCache) {
            let thread = thread_of_cache.get(&cache.id).copied();
            self.cache_count += 1;
            self.lost_caches += u64::from(thread.is_none());
            let array = reader.reference(cache, "sun/nio/ch/Util$BufferCache", "buffers");
            let mut found = 0;
            if let Some(array) =
                reader.object(array, Kind::BufferArray).filter(|array| arrays.insert(array.id))
            {
                for buffer in reader.objects.elements(array) {
                    found += 1;
                    self.cached.entry(buffer).or_insert(thread);
                }
            }
            self.torn_caches +=
                u64::from(reader.bytes(cache, "sun/nio/ch/Util$BufferCache", "count") != found);
        }
    }

    fn read_statics(&mut self, reader: &Reader<'_>) {
        let counter = |kind: FieldType, value: u64| {
            if kind != FieldType::Object {
                return u64::try_from(value.cast_signed()).ok();
            }
            let object = reader.object(value, Kind::Counter)?;
            let value = reader.value(object, "java/util/concurrent/atomic/AtomicLong", "value")?;
            u64::try_from(value).ok()
        };
        let statics = &mut self.statics;
        let mut direct = [None; 3];
        let mut mapped: HashMap<&str, [Option<u64>; 3]> = HashMap::new();
        let mut netty: HashMap<&str, (Option<u64>, Option<u64>)> = HashMap::new();
        let mut first = 0;
        for (class, name, kind, value) in reader.classes.named_statics() {
            match (class, name) {
                ("java/nio/Bits", "MAX_MEMORY" | "maxMemory") => {
                    statics.max_direct_bytes = counter(kind, value);
                }
                ("java/nio/Bits", "RESERVED_MEMORY" | "reservedMemory") => direct[0] = counter(kind, value),
                ("java/nio/Bits", "TOTAL_CAPACITY" | "totalCapacity") => direct[1] = counter(kind, value),
                ("java/nio/Bits", "COUNT" | "count") => direct[2] = counter(kind, value),
                ("sun/nio/ch/Util", "MAX_CACHED_BUFFER_SIZE") => {
                    statics.max_cached_buffer_bytes = counter(kind, value);
                }
                ("jdk/internal/misc/VM" | "sun/misc/VM", "pageAlignDirectMemory")
                    if kind == FieldType::Boolean =>
                {
                    statics.page_aligned = Some(value != 0);
                }
                ("jdk/internal/ref/Cleaner" | "sun/misc/Cleaner", "first") => first = value,
                (class, "totalSize") if class.ends_with("Unmapper") => {
                    mapped.entry(class).or_default()[0] = Some(value);
                }
                (class, "totalCapacity") if class.ends_with("Unmapper") => {
                    mapped.entry(class).or_default()[1] = Some(value);
                }
                (class, "count") if class.ends_with("Unmapper") => {
                    mapped.entry(class).or_default()[2] = Some(value);
                }
                (class, "DIRECT_MEMORY_COUNTER") if class.ends_with("PlatformDependent") => {
                    netty.entry(class).or_default().0 = counter(kind, value);
                }
                (class, "DIRECT_MEMORY_LIMIT") if class.ends_with("PlatformDependent") => {
                    netty.entry(class).or_default().1 = counter(kind, value);
                }
                _ => {}
            }
        }
        if let [Some(used_bytes), capacity, Some(count)] = direct {
            let capacity_bytes = capacity.unwrap_or(used_bytes);
            statics.direct = Some(Pool { used_bytes, capacity_bytes, count });
        } else if let [Some(used_bytes), _, None] = direct {
            // JDK 6 counts only the direct pool's bytes, not its capacity or its buffers.
            statics.direct = Some(Pool { used_bytes, capacity_bytes: used_bytes, count: 0 });
        }
        for pool in mapped.into_values() {
            if let [Some(used), capacity, Some(count)] = pool {
                let sum = statics.mapped.get_or_insert_default();
                sum.used_bytes = sum.used_bytes.saturating_add(used);
                sum.capacity_bytes = sum.capacity_bytes.saturating_add(capacity.unwrap_or(used));
                sum.count = sum.count.saturating_add(count);
            }
        }
        let mut netty: Vec<_> = netty.into_iter().collect();
        netty.sort();
        statics.netty = netty.into_iter().map(|(_, counters)| counters).collect();
        statics.cleaner_list = cleaner_list(reader, first);
    }
}

/// Returns the memory that the `cleaner` object frees, or `None` if it does not free memory.
fn cleaning(reader: &Reader<'_>, cleaner: u64) -> Option<Cleaning> {
    let object = reader.object(cleaner, Kind::Cleaner)?;
    let field = |name: &'static str| {
        CLEANERS.iter().find_map(|class| reader.value(object, class, name)).unwrap_or(0).cast_unsigned()
    };
    let thunk = field("thunk");
    // A cleaner that has run is removed from the list and points at itself.
    let waits = field("next") != object.id;
    if let Some(thunk) = reader.object(thunk, Kind::Deallocator) {
        let number = |name: &'static str| reader.bytes(thunk, "java/nio/Direct*", name);
        let capacity = number("capacity");
        let address = reader.reference(thunk, "java/nio/Direct*", "address");
        let size = match number("size") {
            0 => capacity,
            size => size,
        };
        // A buffer with address 0 counts as freed, because JDK 17 clears the address when it frees the memory. The exception
        // is a capacity of 0, because a redacted dump has no addresses at all.
        let live = waits && (address != 0 || capacity == 0);
        return Some(Cleaning { size, capacity, address, mapped: false, live });
    }
    let (size, capacity, address) = unmapping(reader, reader.object(thunk, Kind::Unmapper)?);
    Some(Cleaning { size, capacity, address, mapped: true, live: waits && (address != 0 || size == 0) })
}

/// Reads the size, capacity and address of a mapped file region from the JDK's unmapper object.
pub(super) fn unmapping(reader: &Reader<'_>, unmapper: &Object) -> (u64, u64, u64) {
    const UNMAPPER: &str = "sun/nio/ch/FileChannelImpl$*";
    let address = reader.reference(unmapper, UNMAPPER, "address");
    (reader.bytes(unmapper, UNMAPPER, "size"), reader.bytes(unmapper, UNMAPPER, "cap"), address)
}

/// Walks the JVM's linked list of buffer cleaners, and returns the number and total bytes of the allocations that they free,
/// excluding mapped files. Returns `None` if the list is incomplete in the heap dump.
fn cleaner_list(reader: &Reader<'_>, first: u64) -> Option<(u64, u64)> {
    let (mut count, mut bytes) = (0, 0_u64);
    let mut at = first;
    for _ in 0..MAX_LINKS {
        if at == 0 {
            return (first != 0).then_some((count, bytes));
        }
        let object = reader.object(at, Kind::Cleaner)?;
        if let Some(Cleaning { size, mapped: false, .. }) = cleaning(reader, at) {
            count += 1;
            bytes += size;
        }
        at = CLEANERS.iter().find_map(|class| reader.value(object, class, "next"))?.cast_unsigned();
    }
    None
}
