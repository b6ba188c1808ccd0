//! The classes of a dump: the kind of each, and field lookup.
//!
//! Fields are found by declaring class, name and type; no offset and no order is taken for granted, since JDKs differ in both.

use std::collections::HashMap;

use crate::hprof::{ClassDump, FieldType, Visitor, number};

use super::ids::IdMap;

/// Most superclasses that are followed; a deeper chain is treated as a cycle.
const MAX_DEPTH: usize = 200;
/// The maximum number of classes that are kept from a heap dump. A large application server has 100,000.
const MAX_CLASSES: usize = 1 << 20;
/// The maximum number of declared fields that are kept, summed over all classes.
const MAX_FIELDS: usize = 1 << 20;
/// The maximum number of static fields that are kept while the names of their classes are still unknown.
const MAX_STATICS: usize = 1 << 18;
/// The maximum total number of fields in all class layouts. An inherited field counts once for each class that has it.
const MAX_LAYOUT_FIELDS: usize = 1 << 24;
/// Most bytes of symbols that are kept, including their bookkeeping.
const MAX_SYMBOL_BYTES: usize = 4 << 20;

/// The role of an object in the account of native memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Kind {
    Other,
    Thread,
    VirtualThread,
    /// An instance of the JDK's `Thread$FieldHolder`, which holds some of a thread's fields.
    ThreadFields,
    ThreadLocalMap,
    ThreadLocalEntry,
    ThreadLocalTable,
    BufferCache,
    BufferArray,
    /// A buffer of native memory, of any element type.
    Direct,
    Deallocator,
    Unmapper,
    Cleaner,
    /// A memory segment outside of the heap.
    Segment,
    /// An arena's session object, which records whether the arena is open.
    Session,
    /// The list of cleanup actions that an arena runs when it is closed.
    ResourceList,
    ResourceCleanup,
    /// The reader of the JDK's class image.
    ImageReader,
    /// A counter object that a static field refers to.
    Counter,
}

/// The class and field names that the native memory analysis needs. Symbols with other names are not kept.
const SYMBOLS: &[&str] = &[
    "java/lang/Thread",
    "java/lang/BaseVirtualThread",
    "java/lang/VirtualThread",
    "java/lang/Thread$FieldHolder",
    "java/lang/ThreadLocal$ThreadLocalMap",
    "java/lang/ThreadLocal$ThreadLocalMap$Entry",
    "[Ljava/lang/ThreadLocal$ThreadLocalMap$Entry;",
    "sun/nio/ch/Util$BufferCache",
    "[Ljava/nio/ByteBuffer;",
    "java/nio/Buffer",
    "java/nio/MappedByteBuffer",
    "jdk/internal/ref/Cleaner",
    "sun/misc/Cleaner",
    "java/util/concurrent/atomic/AtomicLong",
    "java/lang/String",
    "java/nio/Bits",
    "sun/nio/ch/Util",
    "jdk/internal/misc/VM",
    "sun/misc/VM",
    "jdk/internal/jimage/BasicImageReader",
    "memoryMap",
    "name",
    "threadLocals",
    "inheritableThreadLocals",
    "holder",
    "carrierThread",
    "terminatingThreadLocals",
    "table",
    "value",
    "coder",
    "count",
    "buffers",
    "cleaner",
    "att",
    "viewedBuffer",
    "fd",
    "segment",
    "address",
    "capacity",
    "limit",
    "position",
    "thunk",
    "next",
    "size",
    "cap",
    "first",
    "MAX_MEMORY",
    "maxMemory",
    "RESERVED_MEMORY",
    "reservedMemory",
    "TOTAL_CAPACITY",
    "totalCapacity",
    "COUNT",
    "totalSize",
    "MAX_CACHED_BUFFER_SIZE",
    "pageAlignDirectMemory",
    "min",
    "length",
    "scope",
    "state",
    "resourceList",
    "fst",
    "val$allocationBase",
    "val$allocationSize",
    "val$cleanupByteSize",
    "val$shouldReserve",
    "val$buf",
    "val$alignedSize",
    "val$byteSize",
    "val$unmapper",
    "DIRECT_MEMORY_COUNTER",
    "DIRECT_MEMORY_LIMIT",
];

/// Whether a symbol is a name that the native memory analysis needs, and is therefore kept.
fn is_known(bytes: &[u8]) -> bool {
    bytes.starts_with(b"java/nio/Direct")
        || bytes.starts_with(b"sun/nio/ch/FileChannelImpl$")
        || bytes.starts_with(b"jdk/internal/foreign/")
        || bytes.ends_with(b"io/netty/util/internal/PlatformDependent")
        || SYMBOLS.iter().any(|symbol| symbol.as_bytes() == bytes)
}

/// A static field of a class that the native memory analysis needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Static {
    pub(crate) class: u64,
    pub(crate) name: u64,
    pub(crate) kind: FieldType,
    pub(crate) value: u64,
}

#[derive(Debug)]
pub(crate) struct Class {
    pub(crate) id: u64,
    pub(crate) super_id: u64,
    /// The symbol of the field's name.
    pub(crate) name: u64,
    fields: (usize, usize),
}

/// The classes of a dump, with their fields and layouts.
#[derive(Debug)]
pub(crate) struct Classes {
    id_bytes: usize,
    pub(crate) list: Vec<Class>,
    kinds: Vec<Kind>,
    by_id: IdMap,
    fields: Vec<(u64, FieldType)>,
    names: HashMap<u64, u64>,
    pub(crate) symbols: HashMap<u64, String>,
    symbol_bytes: usize,
    pub(crate) statics: Vec<Static>,
    /// Whether the heap dump has more classes, fields or symbols than the analysis can keep.
    pub(crate) overflow: bool,
    /// Whether the pass that reads the classes stops at the dump's first object.
    stop_at_objects: bool,
    done: bool,
    /// The position in the dump at which the pass that reads the classes ended.
    pub(crate) place: crate::hprof::Place,
}

impl Classes {
    /// Creates an empty class table, which a pass over the dump fills.
    pub(crate) fn new(id_bytes: usize, stop_at_objects: bool) -> Self {
        Self {
            id_bytes,
            list: Vec::new(),
            kinds: Vec::new(),
            by_id: IdMap::default(),
            fields: Vec::new(),
            names: HashMap::new(),
            symbols: HashMap::new(),
            symbol_bytes: 0,
            statics: Vec::new(),
            overflow: false,
            stop_at_objects,
            done: false,
            place: crate::hprof::Place { at: 0, record_end: 0 },
        }
    }

    /// Finds each class's kind. Call it once all classes are known.
    pub(crate) fn resolve(&mut self) {
        for class in &mut self.list {
            class.name = self.names.get(&class.id).copied().unwrap_or(0);
        }
        let mut fields = 0;
        for index in 0..self.list.len() {
            fields += self.chain(index).map(|class| self.own_fields(class).len() + 1).sum::<usize>();
            self.overflow |= fields > MAX_LAYOUT_FIELDS;
            self.kinds.push(if fields > MAX_LAYOUT_FIELDS { Kind::Other } else { self.kind_of(index) });
        }
        let wanted = |class: &Class| {
            let name = self.symbol(class.name);
            matches!(
                name,
                "java/nio/Bits"
                    | "sun/nio/ch/Util"
                    | "jdk/internal/misc/VM"
                    | "sun/misc/VM"
                    | "jdk/internal/ref/Cleaner"
                    | "sun/misc/Cleaner"
            ) || name.ends_with("Unmapper")
                || name.ends_with("PlatformDependent")
        };
        let statics = self.statics.iter();
        let kept = statics.filter(|entry| self.index(entry.class).is_some_and(|at| wanted(&self.list[at])));
        self.statics = kept.copied().collect();
        self.names = HashMap::new();
    }

    fn kind_of(&self, index: usize) -> Kind {
        let name = self.known_name(index);
        let exact = match name {
            "java/lang/Thread$FieldHolder" => Kind::ThreadFields,
            "java/lang/ThreadLocal$ThreadLocalMap" => Kind::ThreadLocalMap,
            "java/lang/ThreadLocal$ThreadLocalMap$Entry" => Kind::ThreadLocalEntry,
            "[Ljava/lang/ThreadLocal$ThreadLocalMap$Entry;" => Kind::ThreadLocalTable,
            "sun/nio/ch/Util$BufferCache" => Kind::BufferCache,
            "[Ljava/nio/ByteBuffer;" => Kind::BufferArray,
            "jdk/internal/ref/Cleaner" | "sun/misc/Cleaner" => Kind::Cleaner,
            "java/util/concurrent/atomic/AtomicLong" => Kind::Counter,
            name if name.starts_with("java/nio/Direct") && name.ends_with("$Deallocator") => {
                Kind::Deallocator
            }
            name if name.starts_with("sun/nio/ch/FileChannelImpl$") && name.ends_with("Unmapper") => {
                Kind::Unmapper
            }
            _ => Kind::Other,
        };
        if exact != Kind::Other {
            return exact;
        }
        for class in self.chain(index) {
            match self.known_name(class) {
                "java/lang/BaseVirtualThread" | "java/lang/VirtualThread" => return Kind::VirtualThread,
                "java/lang/Thread" => return Kind::Thread,
                "java/nio/Buffer" if name.starts_with("java/nio/Direct") => return Kind::Direct,
                "jdk/internal/jimage/BasicImageReader" => return Kind::ImageReader,
                "jdk/internal/foreign/NativeMemorySegmentImpl" => return Kind::Segment,
                "jdk/internal/foreign/MemorySessionImpl" => return Kind::Session,
                "jdk/internal/foreign/MemorySessionImpl$ResourceList" => return Kind::ResourceList,
                "jdk/internal/foreign/MemorySessionImpl$ResourceList$ResourceCleanup" => {
                    return Kind::ResourceCleanup;
                }
                _ => {}
            }
        }
        Kind::Other
    }

    /// Iterates over the class at `index` and its superclasses, yielding their indexes.
    fn chain(&self, index: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(index), |index| self.index(self.list.get(*index)?.super_id))
            .take(MAX_DEPTH)
    }

    fn own_fields(&self, index: usize) -> &[(u64, FieldType)] {
        self.list
            .get(index)
            .and_then(|class| self.fields.get(class.fields.0..class.fields.1))
            .unwrap_or_default()
    }

    /// A symbol's text, or an empty string if the analysis does not need that symbol.
    fn symbol(&self, id: u64) -> &str {
        self.symbols.get(&id).map_or("", String::as_str)
    }

    /// The class's name, or an empty string if the analysis does not need that name.
    pub(crate) fn known_name(&self, index: usize) -> &str {
        self.list.get(index).map_or("", |class| self.symbol(class.name))
    }

    /// The index of the class with this id.
    #[inline(always)]
    pub(crate) fn index(&self, id: u64) -> Option<usize> {
        self.by_id.get(id).map(|index| index as usize)
    }

    /// The index and the kind of the class with this id.
    #[inline(always)]
    pub(crate) fn kind(&self, id: u64) -> Option<(usize, Kind)> {
        let index = self.index(id)?;
        Some((index, *self.kinds.get(index)?))
    }

    /// Offset and type of a field. A `declared_by` that ends with `*` is the beginning of the class's name.
    pub(crate) fn field(&self, index: usize, declared_by: &str, name: &str) -> Option<(usize, FieldType)> {
        let mut offset = 0;
        for class in self.chain(index) {
            let name_of_class = self.known_name(class);
            let declares = match declared_by.strip_suffix('*') {
                Some(begin) => name_of_class.starts_with(begin),
                None => name_of_class == declared_by,
            };
            for (field, kind) in self.own_fields(class) {
                if declares && self.symbols.get(field).is_some_and(|known| known == name) {
                    return Some((offset, *kind));
                }
                offset += kind.size_bytes(self.id_bytes);
            }
        }
        None
    }

    /// A field's value in an object with these `bytes`: a reference, or a number with its sign.
    pub(crate) fn value(&self, index: usize, bytes: &[u8], declared_by: &str, name: &str) -> Option<i64> {
        let (offset, kind) = self.field(index, declared_by, name)?;
        self.value_at(bytes, offset, kind)
    }

    /// Reads the field value of type `kind` at `offset` in an object's `bytes`.
    pub(crate) fn value_at(&self, bytes: &[u8], offset: usize, kind: FieldType) -> Option<i64> {
        let value = number(bytes.get(offset..offset + kind.size_bytes(self.id_bytes))?);
        Some(match kind {
            FieldType::Byte => i64::from(value as u8 as i8),
            FieldType::Short => i64::from(value as u16 as i16),
            FieldType::Int => i64::from(value as u32 as i32),
            _ => value.cast_signed(),
        })
    }

    /// Returns the class name, field name, type and value of each static field that was kept from the dump.
    pub(crate) fn named_statics(&self) -> impl Iterator<Item = (&str, &str, FieldType, u64)> {
        self.statics.iter().filter_map(|entry| {
            let class = self.known_name(self.index(entry.class)?);
            Some((class, self.symbols.get(&entry.name)?.as_str(), entry.kind, entry.value))
        })
    }

    fn keep_symbol(&mut self, id: u64, bytes: &[u8]) {
        if !is_known(bytes) {
            return;
        }
        self.symbol_bytes += bytes.len() + 64;
        if self.symbol_bytes > MAX_SYMBOL_BYTES {
            self.overflow = true;
            return;
        }
        self.symbols.insert(id, String::from_utf8_lossy(bytes).into_owned());
    }

    /// Notes that an object was reached, which ends this pass if `stop_at_objects` is set. HotSpot writes all classes before
    /// any object.
    fn object(&mut self) {
        self.done |= self.stop_at_objects;
    }
}

impl Visitor for Classes {
    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        // The profiling agent of JDK 8 and before writes names of classes with dots.
        if bytes.contains(&b'.') {
            let slashed: Vec<u8> =
                bytes.iter().map(|byte| if *byte == b'.' { b'/' } else { *byte }).collect();
            self.keep_symbol(id, &slashed);
        } else {
            self.keep_symbol(id, bytes);
        }
    }

    fn load_class(&mut self, _serial: u32, class: u64, name: u64) {
        if self.names.len() < MAX_CLASSES {
            self.names.insert(class, name);
        } else {
            self.overflow = true;
        }
    }

    fn class(&mut self, _at: u64, dump: ClassDump<'_>) {
        if self.by_id.get(dump.id).is_some() {
            return;
        }
        let from = self.fields.len();
        self.fields.extend(dump.fields());
        if self.list.len() >= MAX_CLASSES || self.fields.len() > MAX_FIELDS {
            self.overflow = true;
            self.fields.truncate(from);
            return;
        }
        let fields = (from, self.fields.len());
        self.by_id.insert(dump.id, self.list.len() as u32);
        self.list.push(Class { id: dump.id, super_id: dump.super_id, name: 0, fields });
        for (name, kind, value) in dump.statics() {
            // A dump's symbols precede its classes, so a static field can be kept or dropped by its name here. The static
            // fields of irrelevant classes are dropped later, once all classes are known.
            if self.symbols.contains_key(&name) {
                self.overflow |= self.statics.len() >= MAX_STATICS;
                if self.statics.len() < MAX_STATICS {
                    self.statics.push(Static { class: dump.id, name, kind, value });
                }
            }
        }
    }

    fn instance(&mut self, _at: u64, _id: u64, _class: u64, _fields: &[u8]) {
        self.object();
    }

    fn object_array(&mut self, _: u64, _: u64, _: u64, _: u32) -> crate::hprof::Reading {
        self.object();
        crate::hprof::Reading::Skip
    }

    fn primitive_array(&mut self, _: u64, _: u64, _: FieldType, _: u32) -> crate::hprof::Reading {
        self.object();
        crate::hprof::Reading::Skip
    }

    fn boundary(&mut self, place: crate::hprof::Place) {
        if !self.done {
            self.place = place;
        }
    }

    fn is_done(&self) -> bool {
        self.done
    }
}
