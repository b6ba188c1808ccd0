//! The names and layouts of a dump's classes: where an instance has its references, and what each is called.

use std::io;
use std::ops::Range;

use super::census::{BUILT_IN_CLASSES, BUILT_IN_LABELS, Census, LabelKind};
use super::short;
use crate::catalog::{Cause, is_jdk, is_kafka};
use crate::heap::Progress;
use crate::heap::pass::walk_whole;
use crate::heap::text::java_name;
use crate::hprof::{FieldType, Header, Origin, Place, Visitor};
use crate::pattern::pattern;
use crate::terminal::plain;

const MAX_NAME_BYTES: usize = 256;
const MAX_ALL_NAMES_BYTES: usize = 12 << 20;
/// Most fields over all classes that have instances, including inherited fields.
const MAX_LAYOUT_FIELDS: usize = 1 << 20;
/// The most superclasses that are followed. A longer chain is treated as a cycle.
const MAX_SUPERCLASSES: usize = 64;
/// The most methods of one dump that are recognized as allocating a known holder's memory. Several class loaders can each
/// have the same method.
const MAX_ALLOCATORS: usize = 16;

/// The label of a reference that is internal to a collection. Such references are left out of the reported reference paths.
pub(super) const TRANSPARENT: u32 = u32::MAX;

/// A field of a Java class that holds a reference to another object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    pub(super) offset: u32,
    pub(super) label: u32,
}

/// An extra value that the graph stores after an instance's references, with the offset of the field that it comes from.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Extra {
    #[default]
    None,
    /// The referent of a soft reference or a finalizer, a `SnapshotRegistry`, or a timer's operation. The object is attributed to this reference
    /// only if nothing else holds it.
    Referent(u32),
    /// The `ThreadLocal` key of an entry in a thread's thread-local map. The entry does not keep that key alive.
    ThreadLocal(u32),
    /// The `coder` field of a Java string, which tells whether the string is stored in UTF-16.
    Coder(u32),
    /// The machine words of a virtual thread's stack, which follow the fields in the JVM but not in the dump.
    StackWords(u32),
}

impl Extra {
    pub(super) fn words(self) -> usize {
        usize::from(!matches!(self, Self::None))
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Layout {
    slots: Range<u32>,
    pub(super) extra: Extra,
    /// The bytes that the fields of one instance of this class take in the heap dump.
    pub(super) dumped_bytes: u32,
    /// The size of an instance in the JVM.
    pub(super) bytes: u32,
    pub(super) is_array: bool,
    /// Whether this class's fields are omitted from the reference paths that reports show.
    pub(super) is_transparent: bool,
    /// Whether the class only wraps other objects, so that its instances are not counted as entries of a collection.
    pub(super) is_container: bool,
    pub(super) is_soft_reference: bool,
}

pub(super) struct Classes {
    pub(super) census: Census,
    pub(super) layouts: Vec<Layout>,
    slots: Vec<Slot>,
    names: Names,
}

/// The strings from the heap dump's symbol table that name classes and label references.
struct Names {
    symbols: Vec<u64>,
    places: Vec<Range<u32>>,
    text: String,
    end: u64,
    is_past_end: bool,
}

impl Names {
    fn get(&self, symbol: u64) -> &str {
        let place = self.symbols.binary_search(&symbol).ok().map(|index| &self.places[index]);
        place.filter(|place| !place.is_empty()).map_or("?", |place| &self.text[indexes(place)])
    }
}

impl Visitor for Names {
    const HEAP: bool = false;

    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        let Ok(index) = self.symbols.binary_search(&id) else { return };
        // Reserve three times a name's length, because each invalid UTF-8 byte becomes a three-byte replacement character.
        if self.text.len() + 3 * MAX_NAME_BYTES <= MAX_ALL_NAMES_BYTES {
            let start = self.text.len() as u32;
            self.text += &plain(&String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_NAME_BYTES)]));
            self.places[index] = start..self.text.len() as u32;
        }
    }

    fn boundary(&mut self, place: Place) {
        self.is_past_end = place.at > self.end;
    }

    fn is_done(&self) -> bool {
        self.is_past_end
    }
}

fn indexes(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}

/// Whether a class is a collection, a wrapper or a closure, which reference paths omit. Executors, timers, threads and class
/// loaders are not omitted.
fn is_transparent(name: &str) -> bool {
    let collection = pattern!(
        r"^(?:java\.(?:util|lang|nio)|scala|kotlin|org\.apache\.kafka\.(?:timeline|server\.immutable))\.|\.common\.(?:collect|cache)\.|\.(?:caffeine|jctools|pcollections|unimi\.dsi|eclipse\.collections)\.|\$\$Lambda|\.ImplicitLinkedHash|\.CopyOnWriteMap$|\.OffsetMetadataManager\$Offsets$|^kafka\.utils\.Pool$"
    );
    let holder = pattern!(
        r"^java\..*(?:PoolExecutor(?:\$Worker)?$|ForkJoinPool$|\.Timer|\.TaskQueue|\.Thread(?:\$FieldHolder)?$|ClassLoader$|\.logging\.)"
    );
    collection.is_match(name) && !holder.is_match(name)
}

impl Classes {
    /// Builds the class table, reading the names that it needs from the symbols at the start of the heap dump. Returns
    /// `None` if the classes' field layouts exceed their size limit.
    pub(super) fn read(origin: &Origin, header: &Header, mut census: Census) -> io::Result<Option<Self>> {
        census.shrink();
        let of_classes = census.classes.iter().map(|class| class.symbol);
        let mut symbols: Vec<u64> =
            of_classes.chain(census.labels.iter().map(|label| label.symbol)).collect();
        symbols.sort_unstable();
        symbols.dedup();
        symbols.shrink_to_fit();
        let places = vec![0..0; symbols.len()];
        let text = String::with_capacity((symbols.len() * MAX_NAME_BYTES).min(MAX_ALL_NAMES_BYTES));
        let mut names = Names { symbols, places, text, end: census.symbols_end, is_past_end: false };
        walk_whole(origin, header, &Progress::default(), &mut names)?;
        names.text.shrink_to_fit();
        let mut classes = Self { census, layouts: Vec::new(), slots: Vec::new(), names };
        Ok(classes.lay_out().map(|()| classes))
    }

    fn lay_out(&mut self) -> Option<()> {
        let (mut layouts, mut slots) = (Vec::with_capacity(self.census.classes.len()), Vec::<Slot>::new());
        let mut fields_left = MAX_LAYOUT_FIELDS;
        for (index, class) in (0..).zip(&self.census.classes) {
            let name = self.name(index);
            let is_transparent = is_transparent(&name);
            let is_value =
                pattern!(r"^java\.(?:lang\.(?:String\w*|Long|Integer|Double)|nio\.\w+Buffer|util\.UUID)$");
            let is_container = class.is_array || (is_transparent && !is_value.is_match(&name));
            let mut layout =
                Layout { is_array: class.is_array, is_transparent, is_container, ..Layout::default() };
            if class.instances > 0 && !class.is_array {
                let fields =
                    self.lineage(index).map(|class| self.census.classes[class as usize].fields.len());
                fields_left = fields_left.checked_sub(fields.sum())?;
                self.place_fields(index, &mut layout, &mut slots);
            }
            layouts.push(layout);
        }
        slots.shrink_to_fit();
        (self.layouts, self.slots) = (layouts, slots);
        Some(())
    }

    fn place_fields(&self, index: u32, layout: &mut Layout, slots: &mut Vec<Slot>) {
        let first = slots.len() as u32;
        let mut bytes = self.census.header_bytes();
        let mut keeps_referent = false;
        let is_thread_local = self.name(index) == "java.lang.ThreadLocal$ThreadLocalMap$Entry";
        for class in self.lineage(index) {
            let name = self.name(class);
            layout.is_soft_reference |= name == "java.lang.ref.SoftReference";
            keeps_referent |= layout.is_soft_reference || name == "java.lang.ref.FinalReference";
            for label in self.census.classes[class as usize].fields.clone() {
                let LabelKind::Field(kind) = self.census.labels[label as usize].kind else { continue };
                let offset = layout.dumped_bytes;
                match (name.as_str(), self.member(label), kind) {
                    ("java.lang.ref.Reference", "referent", FieldType::Object) if keeps_referent => {
                        layout.extra = Extra::Referent(offset);
                    }
                    ("java.lang.ref.Reference", "referent", FieldType::Object) if is_thread_local => {
                        layout.extra = Extra::ThreadLocal(offset);
                    }
                    ("java.lang.ref.Reference", "referent" | "discovered", _) => {}
                    // The selector in which a thread waits has an owner, and only the path through that tells whose connections it has.
                    ("java.lang.Thread", "blocker" | "nioBlocker", _) => {}
                    // Kafka's registry refers to all structures of a coordinator or controller, and a coordinator's timers to
                    // its members. They own none of them.
                    (_, "snapshotRegistry" | "val$operation", FieldType::Object)
                        if is_kafka(&name)
                            && matches!(layout.extra, Extra::None)
                            && (self.member(label) != "val$operation"
                                || name.contains("CoordinatorTimer")) =>
                    {
                        layout.extra = Extra::Referent(offset);
                    }
                    ("java.lang.String", "coder", _) => layout.extra = Extra::Coder(offset),
                    ("jdk.internal.vm.StackChunk", "size", FieldType::Int) => {
                        layout.extra = Extra::StackWords(offset);
                    }
                    (_, _, FieldType::Object) => slots.push(Slot { offset, label }),
                    _ => {}
                }
                layout.dumped_bytes += kind.size_bytes(self.census.id_bytes) as u32;
                bytes += kind.size_bytes(self.census.reference_bytes() as usize) as u32;
            }
        }
        layout.bytes = bytes.next_multiple_of(8);
        layout.slots = first..slots.len() as u32;
    }

    /// The primitive fields of `class`, each with its label, its type and its place within an instance's dumped fields.
    pub(super) fn primitives(&self, class: u32) -> impl Iterator<Item = (u32, FieldType, Range<usize>)> {
        let labels = self.lineage(class).flat_map(|class| self.census.classes[class as usize].fields.clone());
        let mut end = 0;
        labels.filter_map(move |label| {
            let LabelKind::Field(kind) = self.kind(label) else { return None };
            let size = kind.size_bytes(self.census.id_bytes);
            end += size;
            (kind != FieldType::Object).then_some((label, kind, end - size..end))
        })
    }

    /// For each class, what `find` returns for the nearest class of Kafka in its lineage. `find` gets that class and its
    /// name without the package.
    pub(super) fn by_kafka_class<T: Copy>(&self, find: impl Fn(u32, &str) -> Option<T>) -> Vec<Option<T>> {
        let all = 0..self.layouts.len() as u32;
        let own = |class| find(class, short(&Some(self.name(class)).filter(|name| is_kafka(name))?));
        let declared: Vec<_> = all.clone().map(own).collect();
        all.map(|class| self.lineage(class).find_map(|class| declared[class as usize])).collect()
    }

    /// Iterates over `class` and then its superclasses.
    pub(super) fn lineage(&self, class: u32) -> impl Iterator<Item = u32> {
        let parent = |class: &u32| self.census.class_by_id.get(self.census.classes[*class as usize].super_id);
        std::iter::successors(Some(class), parent).take(MAX_SUPERCLASSES)
    }

    #[inline]
    pub(super) fn slots(&self, layout: &Layout) -> &[Slot] {
        &self.slots[indexes(&layout.slots)]
    }

    /// An upper bound on the size of all objects' data in the object graph, counted in 32-bit words.
    pub(super) fn words(&self) -> u64 {
        let of_classes = self.census.classes.iter().zip(&self.layouts).map(|(class, layout)| {
            let each = layout.slots.len() as u64 + layout.extra.words() as u64 + 1;
            // An instance record that is shorter than its class's layout takes no space in the graph.
            each * class
                .instances
                .min(class.dumped_bytes.checked_div(layout.dumped_bytes.into()).unwrap_or(u64::MAX))
        });
        of_classes.sum::<u64>() + self.census.array_words
    }

    /// The label under which a reference path shows a field. It is [`TRANSPARENT`], which paths omit, if a collection
    /// declares the field.
    #[inline]
    pub(super) fn shown(&self, label: u32) -> u32 {
        let class = self.census.labels[label as usize].class;
        if self.layouts[class as usize].is_transparent { TRANSPARENT } else { label }
    }

    /// A class's name as in Java source.
    pub(super) fn name(&self, class: u32) -> String {
        match BUILT_IN_CLASSES.get(class as usize) {
            Some(name) => (*name).to_owned(),
            None => java_name(self.names.get(self.census.classes[class as usize].symbol)),
        }
    }

    /// The name of the class that declares the field or method of a reference label.
    pub(super) fn declaring(&self, label: u32) -> String {
        self.name(self.census.labels[label as usize].class)
    }

    /// The name of the field or method that a reference label stands for.
    pub(super) fn member(&self, label: u32) -> &str {
        self.names.get(self.census.labels[label as usize].symbol)
    }

    pub(super) fn kind(&self, label: u32) -> LabelKind {
        self.census.labels[label as usize].kind
    }

    /// Whether the reference label `label` names a field or a method of a class outside the JDK.
    pub(super) fn is_outside_jdk(&self, label: u32) -> bool {
        self.kind(label) != LabelKind::BuiltIn && !is_jdk(&self.declaring(label))
    }

    /// Returns the reference labels of the methods that are known to allocate a heap holder's memory.
    pub(super) fn known_allocators(&self) -> Vec<u32> {
        let methods =
            (0..self.census.labels.len() as u32).filter(|label| self.kind(*label) == LabelKind::Method);
        let is_listed = |label: &u32| Cause::is_allocator(&self.declaring(*label), self.member(*label));
        methods.filter(is_listed).take(MAX_ALLOCATORS).collect()
    }

    /// Formats a reference label as one step of a reference path, such as `Class.field`, with the full class name.
    pub(super) fn step(&self, label: u32) -> String {
        let (class, member) = (self.declaring(label), self.member(label));
        match self.kind(label) {
            LabelKind::Field(_) | LabelKind::Static => format!("{class}.{member}"),
            LabelKind::Method => format!("local variable in {class}.{member}"),
            LabelKind::BuiltIn => BUILT_IN_LABELS[label as usize].to_owned(),
        }
    }
}
