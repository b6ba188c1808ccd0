//! The visitor that receives a heap dump's records. It has one method per record kind, and each does nothing by default.

/// The type of a field or of an array's elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub(crate) enum FieldType {
    /// A Java reference, as wide as an object id.
    Object = 2,
    /// A Java `boolean`, one byte.
    Boolean = 4,
    /// A Java `char`, two bytes.
    Char = 5,
    /// A Java `float`, four bytes.
    Float = 6,
    /// A Java `double`, eight bytes.
    Double = 7,
    /// A Java `byte`, one byte.
    Byte = 8,
    /// A Java `short`, two bytes.
    Short = 9,
    /// A Java `int`, four bytes.
    Int = 10,
    /// A Java `long`, eight bytes.
    Long = 11,
}

impl FieldType {
    /// The field type that a heap dump encodes as `number`, or `None` if the number is unknown.
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            2 => Self::Object,
            4 => Self::Boolean,
            5 => Self::Char,
            6 => Self::Float,
            7 => Self::Double,
            8 => Self::Byte,
            9 => Self::Short,
            10 => Self::Int,
            11 => Self::Long,
            _ => return None,
        })
    }

    /// The size in bytes of a value of this type.
    pub(crate) fn size_bytes(self, id_bytes: usize) -> usize {
        match self {
            Self::Object => id_bytes,
            Self::Boolean | Self::Byte => 1,
            Self::Char | Self::Short => 2,
            Self::Float | Self::Int => 4,
            Self::Double | Self::Long => 8,
        }
    }
}

/// Reads a big-endian number of up to 8 bytes. Of longer input, only the last 8 bytes count.
#[inline(always)]
pub(crate) fn number(bytes: &[u8]) -> u64 {
    if let Ok(eight) = <[u8; 8]>::try_from(bytes) {
        u64::from_be_bytes(eight)
    } else if let Ok(four) = <[u8; 4]>::try_from(bytes) {
        u64::from(u32::from_be_bytes(four))
    } else {
        bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
    }
}

/// A class dump record of a heap dump. Its tables of fields have been checked to be complete and to use only known types.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClassDump<'a> {
    /// The id of the class.
    pub id: u64,
    /// The id of the superclass, or 0 if there is none.
    pub(crate) super_id: u64,
    pub(crate) id_bytes: usize,
    pub(crate) statics: &'a [u8],
    pub(crate) fields: &'a [u8],
}

impl<'a> ClassDump<'a> {
    /// Iterates over the class's static fields.
    pub(crate) fn statics(&self) -> Statics<'a> {
        Statics { rest: self.statics, id_bytes: self.id_bytes }
    }

    /// The class's own instance fields, in the order in which an instance has them.
    pub(crate) fn fields(&self) -> Fields<'a> {
        Fields { rest: self.fields, id_bytes: self.id_bytes }
    }
}

/// An iterator over a class's static fields, each as the symbol id of its name, its type and its value.
#[derive(Debug, Clone)]
pub(crate) struct Statics<'a> {
    rest: &'a [u8],
    id_bytes: usize,
}

impl Iterator for Statics<'_> {
    type Item = (u64, FieldType, u64);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, rest) = self.rest.split_at_checked(self.id_bytes)?;
        let (kind, rest) = rest.split_first()?;
        let kind = FieldType::from_number(*kind)?;
        let (value, rest) = rest.split_at_checked(kind.size_bytes(self.id_bytes))?;
        self.rest = rest;
        Some((number(name), kind, number(value)))
    }
}

/// An iterator over a class's instance fields, which yields each field's name id and type.
#[derive(Debug, Clone)]
pub(crate) struct Fields<'a> {
    rest: &'a [u8],
    id_bytes: usize,
}

impl Iterator for Fields<'_> {
    type Item = (u64, FieldType);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, rest) = self.rest.split_at_checked(self.id_bytes)?;
        let (kind, rest) = rest.split_first()?;
        self.rest = rest;
        Some((number(name), FieldType::from_number(*kind)?))
    }
}

/// The kind of a GC root, which is why the garbage collector keeps an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Root {
    /// A GC root whose kind the dump does not give.
    Unknown,
    /// A global reference of native code.
    JniGlobal,
    /// A local reference of native code.
    JniLocal {
        /// The serial number of the thread that holds this JNI local reference.
        thread: u32,
        /// The frame number: 0 is the top frame, and -1 means none.
        frame: i32,
    },
    /// A GC root that is a local variable of a Java method.
    JavaFrame {
        /// The serial number of the thread that holds this GC root.
        thread: u32,
        /// The frame number: 0 is the top frame, and -1 means none.
        frame: i32,
    },
    /// A GC root that a native stack frame holds.
    NativeStack {
        /// Serial of the thread.
        thread: u32,
    },
    /// A GC root that is a system class.
    StickyClass,
    /// A GC root that a thread block holds.
    ThreadBlock {
        /// The serial number of the thread that holds this GC root.
        thread: u32,
    },
    /// A GC root that is an object whose monitor is in use.
    Monitor,
    /// A GC root that is a live thread.
    Thread {
        /// Serial of the thread.
        thread: u32,
        /// The serial number of the thread's stack trace in the heap dump.
        trace: u32,
    },
}

/// Whether a visitor wants to receive an array's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The array's content is skipped and not passed to the visitor.
    Skip,
    /// The array's content is passed to the visitor in pieces.
    Show,
}

/// Receives a dump's records in file order. The `at` arguments are byte offsets in the dump.
pub(crate) trait Visitor {
    /// Whether the visitor receives the contents of heap dump records. If not, it receives only the other records, such as
    /// symbols and stack traces.
    const HEAP: bool = true;

    /// A symbol, in modified UTF-8.
    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        let _ = (id, bytes);
    }

    /// Visits the record of a loaded class: its serial number, its object id and the symbol id of its name.
    fn load_class(&mut self, serial: u32, class: u64, name: u64) {
        let _ = (serial, class, name);
    }

    /// A stack frame: the symbol of the method and the serial of its class.
    fn frame(&mut self, frame: u64, method: u64, class_serial: u32) {
        let _ = (frame, method, class_serial);
    }

    /// A stack trace. `frames` are ids one after the other, the top one first.
    fn trace(&mut self, serial: u32, thread: u32, frames: &[u8]) {
        let _ = (serial, thread, frames);
    }

    /// Visits a GC root.
    fn root(&mut self, at: u64, id: u64, root: Root) {
        let _ = (at, id, root);
    }

    /// Visits a class dump.
    fn class(&mut self, at: u64, class: ClassDump<'_>) {
        let _ = (at, class);
    }

    /// Visits a Java object that is not an array. `fields` holds the raw values of its fields.
    fn instance(&mut self, at: u64, id: u64, class: u64, fields: &[u8]) {
        let _ = (at, id, class, fields);
    }

    /// An array of objects.
    fn object_array(&mut self, at: u64, id: u64, class: u64, count: u32) -> Reading {
        let _ = (at, id, class, count);
        Reading::Skip
    }

    /// Visits a piece of the current object array. `ids` are consecutive elements, starting at index `first`.
    fn elements(&mut self, first: u64, ids: &[u8]) {
        let _ = (first, ids);
    }

    /// An array of primitive values.
    fn primitive_array(&mut self, at: u64, id: u64, kind: FieldType, count: u32) -> Reading {
        let _ = (at, id, kind, count);
        Reading::Skip
    }

    /// Visits a piece of the current primitive array.
    fn primitives(&mut self, bytes: &[u8]) {
        let _ = bytes;
    }

    /// Called periodically with a position in the dump from which a later pass can start reading.
    fn boundary(&mut self, place: super::Place) {
        let _ = place;
    }

    /// Whether reading the heap dump should stop. It is called before every record, and at every position from which a later
    /// pass could start reading.
    fn is_done(&self) -> bool {
        false
    }
}
