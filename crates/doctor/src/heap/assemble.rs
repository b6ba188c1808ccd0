//! Assembles the results of the passes: the threads, and one allocation for each piece of memory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::classes::Classes;
use super::collect::{Span, VirtualThreads};
use super::natives::{Natives, Role};
use super::pass::{Outcome, Pass};
use super::text::{java_name, printable};
use super::{Allocation, Books, Condition, Handles, Heap, Held, Holder, Thread};
use crate::hprof::Part;
use crate::secrets::thread_name;

const IMAGE_OWNER: &str = "jdk.internal.jimage.BasicImageReader.memoryMap";

/// The results of the first two passes over a heap dump, which read its classes and its objects.
pub(super) struct First {
    pub(super) classes: Classes,
    pub(super) parts: Vec<(Part, Span)>,
    pub(super) outcome: Outcome,
    /// The ids of the threads that are GC roots.
    pub(super) thread_roots: Vec<u64>,
    pub(super) virtual_threads: VirtualThreads,
    pub(super) object_count: u64,
    pub(super) roots: u64,
    pub(super) overflow: bool,
    pub(super) late: bool,
}

/// `names` has the name and the class of each thread.
pub(super) fn assemble(
    pass: &Pass<'_>,
    first: First,
    natives: Natives,
    names: Vec<(Option<String>, String)>,
) -> (Heap, Handles) {
    let (Pass { origin, header, .. }, buffers) = (pass, &natives.buffers);
    let condition = Condition {
        path: origin.path.clone(),
        stored_bytes: origin.stored_bytes,
        size_bytes: origin.size_bytes,
        gzip_members: origin.gzip_members,
        gzip_problem: origin.gzip_problem.clone(),
        version: header.version,
        id_bytes: header.id_bytes,
        time_ms: header.time_ms,
        stacks_missing: are_stacks_missing(&first, &natives),
        truncated: first.outcome.truncated,
        end_missing: !first.outcome.has_end(header),
        problems: first.outcome.problems,
        more_problems: first.outcome.more_problems,
        roots: first.roots,
        thread_roots: first.thread_roots.len(),
        names_redacted: !names.is_empty() && names.iter().all(|(name, _)| name.is_none()),
        numbers_redacted: !buffers.is_empty()
            && buffers.iter().all(|buffer| buffer.capacity == 0 && buffer.address == 0),
        overflow: first.overflow,
        late_classes: first.late,
        ..Condition::default()
    };
    let (allocations, of_allocations) = allocations(&first.classes, &natives, condition.proves_garbage());
    let indexes: HashMap<u64, usize> = natives.threads.iter().map(|thread| thread.id).zip(0..).collect();
    let carried =
        first.virtual_threads.carried.iter().filter_map(|(id, carrier)| Some((*indexes.get(carrier)?, *id)));
    let of_threads = indexes.iter().map(|(id, index)| (*index, *id)).chain(carried).collect();
    let mut ids: Vec<u64> = buffers.iter().map(|buffer| buffer.id).collect();
    ids.sort_unstable();
    let viewed =
        buffers.iter().filter_map(|buffer| if let Role::View { of } = buffer.role { Some(of) } else { None });
    let names = names.into_iter().map(|(name, class)| (name.as_deref().and_then(thread_name), class));
    let threads = natives.threads.iter().zip(names);
    let heap = Heap {
        condition,
        objects: first.object_count,
        classes: first.classes.list.len(),
        threads: threads
            .map(|(thread, (name, class))| Thread { id: thread.id, name, class, caches: thread.caches })
            .collect(),
        virtual_threads: first.virtual_threads.count,
        caches: natives.cache_count,
        lost_caches: natives.lost_caches,
        torn_caches: natives.torn_caches,
        allocations,
        views: viewed.clone().count() as u64,
        lost_views: viewed.filter(|of| ids.binary_search(of).is_err()).count() as u64,
        statics: natives.statics,
        ..Heap::default()
    };
    (heap, Handles { of_allocations, of_threads })
}

/// Whether the dump lacks thread stacks. It may lack all of them, and JDK 21 and earlier omit those of virtual threads
/// that are not running.
fn are_stacks_missing(first: &First, natives: &Natives) -> bool {
    let VirtualThreads { unmounted, carried, .. } = &first.virtual_threads;
    if *unmounted == 0 {
        return first.thread_roots.is_empty() && !natives.threads.is_empty();
    }
    let others: HashSet<u64> =
        natives.threads.iter().map(|thread| thread.id).chain(carried.iter().map(|(id, _)| *id)).collect();
    first.thread_roots.iter().all(|id| others.contains(id))
}

/// The native allocations, and the handles of those that no thread caches.
fn allocations(
    classes: &Classes,
    natives: &Natives,
    proves_garbage: bool,
) -> (Vec<Allocation>, Vec<(usize, u64)>) {
    let (mut allocations, mut handles) = (Vec::with_capacity(natives.buffers.len()), Vec::new());
    let mut class_names: HashMap<u32, Arc<str>> = HashMap::new();
    for buffer in &natives.buffers {
        let cached = natives.cached.get(&buffer.id);
        let (books, bytes) = match buffer.role {
            Role::Owner { size } | Role::Segment { size, reserved: true } => (Books::Direct, size),
            Role::Map { size } => (Books::Mapped, size),
            Role::Segment { size, .. } => (Books::None, size),
            Role::Foreign => (Books::None, buffer.capacity),
            Role::View { .. } | Role::Freed => continue,
        };
        let held = match cached {
            Some(None) if proves_garbage => Held::Garbage,
            Some(thread) => Held::Cached(thread.map(|thread| thread as usize)),
            None if books == Books::None && bytes == 0 => continue,
            None => {
                let ids = [buffer.id].into_iter().chain(natives.views.of(buffer.id)).chain([buffer.session]);
                handles.extend(ids.clone().filter(|id| *id != 0).map(|id| (allocations.len(), id)));
                match ids.into_iter().any(|id| natives.images.contains(&id)) {
                    true => Held::Objects(Holder { owner: IMAGE_OWNER.into(), ..Holder::default() }),
                    false => Held::Unknown,
                }
            }
        };
        let name = || printable(&java_name(classes.known_name(buffer.class as usize))).into();
        allocations.push(Allocation {
            id: buffer.id,
            class: class_names.entry(buffer.class).or_insert_with(name).clone(),
            bytes,
            capacity: buffer.capacity,
            limit: buffer.limit,
            position: buffer.position,
            address: buffer.address,
            views: natives.views.count(buffer.id),
            books,
            held,
            file: None,
        });
    }
    let class: Arc<str> = "java.nio.DirectByteBuffer".into();
    allocations.extend(natives.orphans.iter().map(|orphan| Allocation {
        id: orphan.cleaner,
        class: class.clone(),
        bytes: orphan.size,
        capacity: orphan.capacity,
        limit: 0,
        position: 0,
        address: orphan.address,
        views: 0,
        books: if orphan.mapped { Books::Mapped } else { Books::Direct },
        held: if proves_garbage { Held::Garbage } else { Held::Unknown },
        file: None,
    }));
    (allocations, handles)
}
