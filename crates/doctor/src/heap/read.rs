//! Runs the passes over a dump in order.

use std::collections::HashSet;
use std::io;

use super::assemble::{First, assemble};
use super::classes::Classes;
use super::collect::{Collector, Objects, Span, VirtualThreads};
use super::natives::Natives;
use super::pass::{Pass, Progress};
use super::text::thread_names;
use super::{Handles, Heap, Options};
use crate::hprof::{FieldType, Header, Origin, Part, Place, split};

/// The least size of a part of the dump that one thread reads.
const PART_BYTES: u64 = 4 << 20;

impl Heap {
    /// Reads a dump. One that is corrupt after its header is no error: its condition says what could not be read.
    pub(crate) fn read(
        origin: &Origin,
        header: &Header,
        options: &Options,
        progress: &Progress,
    ) -> io::Result<(Self, Handles)> {
        let threads = match options.threads {
            0 => std::thread::available_parallelism().map_or(1, |count| count.get().min(8)),
            threads => threads,
        };
        let pass = Pass { origin, header, threads, progress };
        let (mut first, mut objects) = read_objects(&pass, options, true)?;
        if first.late {
            // The dump is not in HotSpot's order, so read all classes first and then the objects again.
            drop((first, objects));
            (first, objects) = read_objects(&pass, options, false)?;
            first.late = true;
        }
        let complete = first.outcome.is_whole(header) && first.outcome.problems.is_empty() && !first.overflow;
        let natives = Natives::read(&first.classes, &objects, complete);
        first.overflow |= natives.overflow;
        drop(objects);
        let names = thread_names(&pass, &first.parts, &first.classes, &natives.threads)?;
        Ok(assemble(&pass, first, natives, names))
    }
}

/// Reads the classes and then all objects.
fn read_objects(pass: &Pass<'_>, options: &Options, stop_at_objects: bool) -> io::Result<(First, Objects)> {
    let begin = Place { at: pass.header.size_bytes, record_end: pass.header.size_bytes };
    let (id_bytes, whole) = (pass.header.id_bytes, [Part { from: begin, end: u64::MAX }]);
    let Some(mut classes) = pass.run(&whole, || Classes::new(id_bytes, stop_at_objects))?.0.pop() else {
        return Err(io::Error::other("the dump contains no classes"));
    };
    classes.resolve();
    let counters = classes.named_statics().filter(|(_, _, kind, _)| *kind == FieldType::Object);
    let counters: HashSet<u64> = counters.map(|(_, _, _, value)| value).collect();
    let parts = split(pass.origin, begin, classes.place, PART_BYTES)?;
    let limit_bytes = options.limit_bytes / pass.threads;
    let (collectors, outcome) =
        pass.run(&parts, || Collector::new(&classes, &counters, &parts, id_bytes, limit_bytes))?;
    let (mut objects, mut thread_roots, mut virtual_threads) =
        (Objects::default(), Vec::new(), VirtualThreads::default());
    let (mut object_count, mut roots, mut overflow, mut late) = (0, 0, classes.overflow, false);
    let mut spans = vec![Span::EMPTY; parts.len()];
    for mut collector in collectors {
        collector.add_spans(&mut spans);
        objects.take(&mut collector);
        thread_roots.append(&mut collector.thread_roots);
        virtual_threads.add(&mut collector.virtual_threads);
        object_count += collector.object_count;
        roots += collector.roots;
        overflow |= collector.overflow;
        late |= collector.late_classes;
    }
    objects.index();
    let parts = parts.into_iter().zip(spans).collect();
    Ok((
        First { classes, parts, outcome, thread_roots, virtual_threads, object_count, roots, overflow, late },
        objects,
    ))
}
