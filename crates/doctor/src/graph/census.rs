//! The first pass over a heap dump: it reads classes, fields and stacks, and the counts that size the object graph's
//! temporary file.
//!
//! These tables are the only anonymous memory that grows with the dump, and each has a limit.

use std::collections::HashMap;
use std::ops::Range;

use crate::heap::ids::IdMap;
use crate::hprof::{ClassDump, FieldType, Place, Reading, Root, Visitor, number};

const MAX_CLASSES: usize = 1 << 17;
const MAX_LABELS: usize = 1 << 19;
/// Most stack frames that are kept. Beyond this, a local variable is reported without its method.
const MAX_FRAMES: usize = 1 << 17;
/// The number of arrays that must have space for 8-byte references before references count as uncompressed.
const MIN_SAMPLES: u64 = 20;

/// The static fields in which the JDK's `Unsafe` has the size of an array's header and that of a reference.
const LAYOUT_FIELDS: [&[u8]; 2] = [b"ARRAY_BYTE_BASE_OFFSET", b"ARRAY_OBJECT_INDEX_SCALE"];

/// The names of the built-in classes, by index. Class 0 stands for an unreadable record, and the primitive array classes
/// have the numbers of their HPROF types.
pub(super) const BUILT_IN_CLASSES: [&str; 12] = [
    "?",
    "?",
    "?",
    "?",
    "boolean[]",
    "char[]",
    "float[]",
    "double[]",
    "byte[]",
    "short[]",
    "int[]",
    "long[]",
];

/// The first entries in the table of reference labels. They stand for GC roots that no field names.
pub(super) const BUILT_IN_LABELS: [&str; 5] =
    ["threads", "local variables", "JVM roots", "small static fields", "objects without a referrer"];
pub(super) const THREADS: u32 = 0;
pub(super) const LOCALS: u32 = 1;
pub(super) const JVM_ROOTS: u32 = 2;
pub(super) const SMALL_STATICS: u32 = 3;
pub(super) const ORPHANS: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LabelKind {
    Field(FieldType),
    Static,
    /// A label for references from the local variables of a method.
    Method,
    BuiltIn,
}

/// The name of a reference in a path from a GC root, such as a field or a method.
#[derive(Debug, Clone, Copy)]
pub(super) struct Label {
    pub(super) symbol: u64,
    pub(super) class: u32,
    pub(super) kind: LabelKind,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Class {
    pub(super) symbol: u64,
    pub(super) super_id: u64,
    /// The instance fields that the class itself declares, as a range of indexes into `Census::labels`.
    pub(super) fields: Range<u32>,
    pub(super) instances: u64,
    /// The total bytes that the field values of this class's instances take in the heap dump.
    pub(super) dumped_bytes: u64,
    pub(super) is_array: bool,
}

#[derive(Default)]
pub(super) struct Census {
    pub(super) id_bytes: usize,
    pub(super) classes: Vec<Class>,
    pub(super) class_by_id: IdMap,
    pub(super) labels: Vec<Label>,
    /// The static fields that are not null, each as its index in `labels` and the id of the object that it refers to.
    pub(super) statics: Vec<(u32, u64)>,
    /// The methods on each thread's stack, top frame first, keyed by the thread's serial number.
    pub(super) stacks: HashMap<u32, Box<[u32]>>,
    pub(super) objects: u64,
    pub(super) roots: u64,
    /// The number of 32-bit words that all arrays need in the object graph.
    pub(super) array_words: u64,
    /// The offset in the dump at which the last symbol record begins.
    pub(super) symbols_end: u64,
    pub(super) is_over_limit: bool,
    /// The JVM's direct memory limit. It is read from a class that, unlike `java.nio.Bits`, is loaded in every JVM.
    pub(super) direct_limit_bytes: Option<u64>,
    /// The symbols of the class, which has another name in JDK 8, and of the field that hold the direct memory limit.
    vm_symbols: [u64; 2],
    direct_limit_symbol: u64,
    /// The symbols of [`LAYOUT_FIELDS`], and their values.
    layout_symbols: [u64; 2],
    layout: [Option<u64>; 2],
    class_by_serial: IdMap,
    methods: HashMap<(u32, u64), u32>,
    method_by_frame: IdMap,
    frames: usize,
    stack_frames: usize,
    at: u64,
    /// The address and length of the previous object, if it was an array of references.
    last_array: Option<(u64, u32)>,
    /// The number of reference arrays that are followed by an object at a higher address. They reveal the size of a
    /// reference.
    samples: u64,
    /// Whether an object starts inside the space that the preceding array would need with 8-byte references, which proves
    /// that references are compressed.
    has_overlap: bool,
    /// The address and the bytes of the elements of the previous object, if it was a primitive array.
    last_elements: Option<(u64, u64)>,
    /// The number of primitive arrays that have no space for the default header.
    tight_arrays: u64,
    /// Whether an array has no space for any header, which shows that the ids are not addresses.
    has_false_addresses: bool,
}

/// Packs two small numbers into a key for an [`IdMap`], which expects object addresses as keys.
pub(super) fn key(high: u32, low: u32) -> u64 {
    (u64::from(high) << 32 | u64::from(low)) << 2 | 1
}

impl Census {
    pub(super) fn new(id_bytes: usize) -> Self {
        Self {
            id_bytes,
            classes: vec![Class::default(); BUILT_IN_CLASSES.len()],
            labels: vec![Label { symbol: 0, class: 0, kind: LabelKind::BuiltIn }; BUILT_IN_LABELS.len()],
            ..Self::default()
        }
    }

    /// Frees the lookup tables that are needed only while the first pass reads the dump.
    pub(super) fn shrink(&mut self) {
        self.class_by_serial = IdMap::default();
        self.method_by_frame = IdMap::default();
        self.methods = HashMap::new();
        self.classes.shrink_to_fit();
        self.labels.shrink_to_fit();
        self.statics.shrink_to_fit();
    }

    /// The size of a reference in the JVM. A dump writes full addresses even if the JVM compressed them.
    pub(super) fn reference_bytes(&self) -> u64 {
        match self.layout[1] {
            Some(bytes @ (4 | 8)) => bytes,
            _ if self.id_bytes == 8 && self.samples >= MIN_SAMPLES && !self.has_overlap => 8,
            _ => 4,
        }
    }

    /// The size of an instance's header in the JVM. An array's has 4 bytes more.
    ///
    /// The addresses decide only if the dump lacks the JDK's constants, because ZGC does not dump neighbours in sequence.
    pub(super) fn header_bytes(&self) -> u32 {
        let is_compact = self.tight_arrays >= MIN_SAMPLES && !self.has_false_addresses;
        match self.layout[0] {
            Some(bytes @ 12..=24) => (bytes as u32 - 4).min(16),
            _ if self.id_bytes == 8 && !is_compact => 12,
            _ => 8,
        }
    }

    /// Returns the index of the class `id`, and assigns one if needed, because a dump may refer to a class before its
    /// record.
    #[inline]
    fn class_index(&mut self, id: u64) -> usize {
        if let Some(index) = self.class_by_id.get(id) {
            return index as usize;
        }
        self.is_over_limit |= self.classes.len() == MAX_CLASSES;
        if id == 0 || self.is_over_limit {
            return 0;
        }
        self.class_by_id.insert(id, self.classes.len() as u32);
        self.classes.push(Class::default());
        self.classes.len() - 1
    }

    fn label(&mut self, class: u32, symbol: u64, kind: LabelKind) -> u32 {
        self.is_over_limit |= self.labels.len() == MAX_LABELS;
        if !self.is_over_limit {
            self.labels.push(Label { symbol, class, kind });
        }
        self.labels.len() as u32 - 1
    }

    #[inline]
    fn object(&mut self, id: u64) {
        self.objects += 1;
        if let Some((array, bytes)) = self.last_elements.take()
            && id > array
        {
            self.tight_arrays += u64::from(id - array < bytes + 16);
            self.has_false_addresses |= id - array < bytes + 12;
        }
        if let Some((array, count)) = self.last_array.take()
            && id > array
        {
            self.samples += 1;
            self.has_overlap |= id - array < 8 * u64::from(count);
        }
    }
}

impl Visitor for Census {
    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        match bytes {
            b"jdk/internal/misc/VM" | b"sun/misc/VM" => {
                self.vm_symbols[usize::from(bytes.starts_with(b"sun"))] = id
            }
            b"directMemory" => self.direct_limit_symbol = id,
            _ => {}
        }
        if let Some(index) = LAYOUT_FIELDS.iter().position(|name| *name == bytes) {
            self.layout_symbols[index] = id;
        }
        self.symbols_end = self.at;
    }

    fn load_class(&mut self, serial: u32, class: u64, name: u64) {
        let index = self.class_index(class);
        if index > 0 && self.classes[index].symbol == 0 && name != 0 {
            self.classes[index].symbol = name;
            self.class_by_serial.insert(key(0, serial), index as u32);
        }
    }

    fn frame(&mut self, frame: u64, method: u64, class_serial: u32) {
        if self.frames == MAX_FRAMES {
            return;
        }
        self.frames += 1;
        let class = self.class_by_serial.get(key(0, class_serial)).unwrap_or(0);
        let known = self.methods.get(&(class, method)).copied();
        let label = known.unwrap_or_else(|| self.label(class, method, LabelKind::Method));
        self.methods.insert((class, method), label);
        self.method_by_frame.insert(frame, label);
    }

    fn trace(&mut self, _serial: u32, thread: u32, frames: &[u8]) {
        let frames = frames.chunks_exact(self.id_bytes);
        self.stack_frames += frames.len();
        if frames.len() > 0 && self.stack_frames <= MAX_FRAMES {
            let methods = frames.map(|frame| self.method_by_frame.get(number(frame)).unwrap_or(LOCALS));
            self.stacks.insert(thread, methods.collect());
        }
    }

    fn root(&mut self, _at: u64, _id: u64, _root: Root) {
        self.roots += 1;
    }

    fn class(&mut self, _at: u64, dump: ClassDump<'_>) {
        let index = self.class_index(dump.id);
        if index == 0 {
            return;
        }
        let first = self.labels.len() as u32;
        for (name, kind) in dump.fields() {
            self.label(index as u32, name, LabelKind::Field(kind));
        }
        self.classes[index].fields = first..self.labels.len() as u32;
        self.classes[index].super_id = dump.super_id;
        for (name, kind, value) in dump.statics() {
            if name == self.direct_limit_symbol
                && self.vm_symbols.contains(&self.classes[index].symbol)
                && value > 0
            {
                self.direct_limit_bytes = Some(value);
            }
            if let Some(index) = self.layout_symbols.iter().position(|symbol| *symbol == name && name != 0)
                && kind != FieldType::Object
                && value > 0
            {
                self.layout[index].get_or_insert(value);
            }
            if kind == FieldType::Object && value != 0 && !self.is_over_limit {
                let label = self.label(index as u32, name, LabelKind::Static);
                self.statics.push((label, value));
            }
        }
    }

    #[inline]
    fn instance(&mut self, _at: u64, id: u64, class: u64, fields: &[u8]) {
        self.object(id);
        let index = self.class_index(class);
        self.classes[index].instances += 1;
        self.classes[index].dumped_bytes += fields.len() as u64;
    }

    fn object_array(&mut self, _at: u64, id: u64, class: u64, count: u32) -> Reading {
        self.object(id);
        self.last_array = (count >= 16).then_some((id, count));
        let index = self.class_index(class);
        self.classes[index].is_array = index > 0;
        self.array_words += 1;
        Reading::Show
    }

    fn elements(&mut self, _first: u64, ids: &[u8]) {
        self.array_words += ids.chunks_exact(self.id_bytes).filter(|id| number(id) != 0).count() as u64;
    }

    fn primitive_array(&mut self, _at: u64, id: u64, kind: FieldType, count: u32) -> Reading {
        self.object(id);
        self.last_elements = Some((id, u64::from(count) * kind.size_bytes(0) as u64));
        self.array_words += 1;
        Reading::Skip
    }

    fn boundary(&mut self, place: Place) {
        self.at = place.at;
    }

    fn is_done(&self) -> bool {
        self.is_over_limit
    }
}
