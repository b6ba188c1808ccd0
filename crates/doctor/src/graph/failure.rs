//! Finds the thread that ran out of memory, and what it was allocating. In a dump that the JVM wrote on an OutOfMemoryError,
//! that thread's top frame is the error's constructor.

use std::io;

use super::census::LabelKind;
use super::classes::{Classes, TRANSPARENT};
use super::objects::Graph;
use super::sources::{Named, thread_names};
use super::tree::Tree;
use crate::catalog::condition::SourceKind;
use crate::catalog::is_jdk;
use crate::heap::Progress;
use crate::heap::pass::walk_whole;
use crate::hprof::{ClassDump, Header, Origin, Visitor, number};

const MAX_FRAMES: usize = 64;
const MAX_SUBJECTS: usize = 3;
/// The most unfinished receives whose sizes are read.
const MAX_RECEIVES: usize = 1_000;

#[derive(Debug, Clone)]
pub(crate) struct FailedThread {
    pub(crate) name: Option<String>,
    /// The methods as `package.Class.method`, innermost first.
    pub(crate) stack: Vec<String>,
    /// A dump has no primitive local variables, so the size is known only for a request or response of Kafka.
    pub(crate) requested_bytes: Option<u64>,
    /// The topic, connector, client or address that the thread was working on: the innermost name of each kind.
    pub(crate) subjects: Vec<(SourceKind, String)>,
    /// The size of the record that the thread was working on, and its partition and offset.
    pub(crate) record: Option<(u64, Option<[u64; 2]>)>,
}

impl FailedThread {
    pub(super) fn read(
        origin: &Origin,
        graph: &Graph<'_>,
        tree: &Tree<'_>,
        named: &Named,
    ) -> io::Result<Option<Self>> {
        let classes = graph.classes;
        let Some(serial) = graph.failed.serial else { return Ok(None) };
        let locals = || graph.failed.locals.iter().map(|(_, object)| *object);
        let mut thread = Self {
            name: thread_names(origin, graph, graph.threads.get(&serial).copied().as_slice())?
                .pop()
                .flatten(),
            stack: methods(classes, frames(graph).get(1..).unwrap_or_default()),
            requested_bytes: None,
            subjects: Vec::new(),
            record: record(origin, graph)?,
        };
        for subject in named.names(origin, graph, locals(), |_| true)? {
            if thread.subjects.len() < MAX_SUBJECTS
                && thread.subjects.iter().all(|(kind, _)| *kind != subject.0)
            {
                thread.subjects.push(subject);
            }
        }
        if thread.callers().next().is_some_and(|method| method.contains(".NetworkReceive.read")) {
            let receives = classes.by_kafka_class(|_, name| (name == "NetworkReceive").then_some(()));
            let is_waiting = |object: &u32| {
                receives[graph.class(*object) as usize].is_some() && graph.field(*object, "buffer").is_none()
            };
            // A truncated dump has no local variables, so any receive without a buffer may be the one that failed.
            let all = tree.objects().take_while(|_| graph.failed.locals.is_empty());
            let waiting = locals().chain(all).filter(is_waiting).take(MAX_RECEIVES);
            let fields: Vec<_> = waiting.map(|object| (object, "requestedBufferSize")).collect();
            let largest = graph.numbers(origin, &fields)?.into_iter().flatten().max();
            thread.requested_bytes = largest.filter(|bytes| *bytes > 0).map(i64::unsigned_abs);
        }
        Ok(Some(thread))
    }

    /// The methods that wanted the memory, without those of the JDK and of Kafka's pools, which only allocate it.
    pub(crate) fn callers(&self) -> impl Iterator<Item = &str> {
        self.stack
            .iter()
            .map(String::as_str)
            .filter(|method| !is_jdk(method) && !method.ends_with(".tryAllocate"))
    }
}

/// See [`FailedThread::record`]. While a consumer deserializes a record, that record does not have its partition yet.
fn record(origin: &Origin, graph: &Graph<'_>) -> io::Result<Option<(u64, Option<[u64; 2]>)>> {
    let sizes = graph.classes.by_kafka_class(|_, name| match name {
        "ConsumerRecord" => Some("serializedValueSize"),
        "DefaultRecord" => Some("sizeInBytes"),
        _ => None,
    });
    let mut locals = graph.failed.locals.iter();
    let found = locals.find_map(|(_, object)| Some((*object, sizes[graph.class(*object) as usize]?)));
    let Some((record, size)) = found else { return Ok(None) };
    let numbers = graph.numbers(origin, &[size, "partition", "offset"].map(|field| (record, field)))?;
    let [size, partition, offset] = [0, 1, 2].map(|index| u64::try_from(numbers[index]?).ok());
    Ok(size.map(|size| (size, partition.zip(offset).map(<[u64; 2]>::from))))
}

/// The first frames of a stack, as `package.Class.method`.
pub(super) fn methods(classes: &Classes, stack: &[u32]) -> Vec<String> {
    let methods = stack.iter().filter(|label| classes.kind(**label) == LabelKind::Method).take(MAX_FRAMES);
    methods.map(|label| format!("{}.{}", classes.declaring(*label), classes.member(*label))).collect()
}

pub(super) fn frames<'a>(graph: &Graph<'a>) -> &'a [u32] {
    graph.failed.serial.and_then(|serial| graph.classes.census.stacks.get(&serial)).map_or(&[], |stack| stack)
}

/// The number of frames at the top of the failed stack that belong to the JDK or to a library of collections.
fn collection_depth(graph: &Graph<'_>) -> usize {
    let is_collection = |label: u32| graph.classes.shown(label) == TRANSPARENT;
    frames(graph)
        .iter()
        .take_while(|label| !graph.classes.is_outside_jdk(**label) || is_collection(**label))
        .count()
}

/// The methods that made the failed allocation: those of the JDK and of collections, and their caller.
pub(super) fn allocating<'a>(graph: &Graph<'a>) -> &'a [u32] {
    let frames = frames(graph);
    &frames[..frames.len().min(collection_depth(graph) + 1)]
}

/// The collections and buffers that the failed thread was enlarging: the local variables of their methods.
pub(super) fn enlarged(graph: &Graph<'_>) -> Vec<u32> {
    let depth = collection_depth(graph);
    graph.failed.locals.iter().filter(|(frame, _)| *frame < depth).map(|(_, object)| *object).collect()
}

#[derive(Default)]
struct Search {
    id_bytes: usize,
    class_name: Option<u64>,
    method_name: Option<u64>,
    class_serial: Option<u32>,
    frame: Option<u64>,
    thread: Option<u32>,
    has_seen_heap: bool,
    is_broker: bool,
}

/// Finds the serial number of the thread that ran out of memory, and whether the JVM has a broker's classes. It reads only
/// the beginning of the heap dump.
pub(super) fn glance(origin: &Origin, header: &Header) -> io::Result<(Option<u32>, bool)> {
    let mut search = Search { id_bytes: header.id_bytes, ..Search::default() };
    walk_whole(origin, header, &Progress::default(), &mut search)?;
    Ok((search.thread, search.is_broker))
}

impl Visitor for Search {
    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        match bytes {
            b"java/lang/OutOfMemoryError" => self.class_name = Some(id),
            b"kafka/server/KafkaConfig" => self.is_broker = true,
            b"<init>" => self.method_name = Some(id),
            _ => {}
        }
    }

    fn load_class(&mut self, serial: u32, _class: u64, name: u64) {
        if self.class_name == Some(name) {
            self.class_serial = Some(serial);
        }
    }

    fn frame(&mut self, frame: u64, method: u64, class_serial: u32) {
        if (self.method_name, self.class_serial) == (Some(method), Some(class_serial)) {
            self.frame = Some(frame);
        }
    }

    fn trace(&mut self, _serial: u32, thread: u32, frames: &[u8]) {
        if self.frame.is_some() && frames.get(..self.id_bytes).map(number) == self.frame {
            self.thread = Some(thread);
        }
    }

    fn class(&mut self, _at: u64, _class: ClassDump<'_>) {
        self.has_seen_heap = true;
    }

    fn is_done(&self) -> bool {
        self.has_seen_heap || self.thread.is_some()
    }
}
