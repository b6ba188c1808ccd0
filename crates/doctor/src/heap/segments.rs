//! Memory segments of `java.lang.foreign`: what arenas will free, and the segments and buffers that refer to that memory.
//!
//! An arena's session has a list of what to do when it is closed. An entry that frees memory says where and how much; segments
//! only say what part of it they show. The global arena keeps no list, since nothing of it is ever freed. Only automatic
//! arenas count against the direct pool.

use std::collections::HashMap;

use super::classes::Kind;
use super::collect::Object;
use super::natives::{Buffer, MAX_BYTES, MAX_LINKS, Reader, Role, size, unmapping};

/// The value of the `state` field of a JDK memory session (the scope of an arena) once it is closed.
const CLOSED: i64 = -1;
const FOREIGN: &str = "jdk/internal/foreign/*";

struct Segment<'a> {
    object: &'a Object,
    address: u64,
    length: u64,
    session: u64,
    taken: bool,
}

/// The memory that one entry of an arena's cleanup list frees.
struct Freed {
    size: u64,
    capacity: u64,
    address: u64,
    role: Role,
}

/// Adds the memory segments to `buffers`, and pairs of a view and its viewed object to `views`. Returns false if there are
/// more than any real JVM has.
pub(super) fn find(reader: &Reader<'_>, buffers: &mut Vec<Buffer>, views: &mut Vec<(u64, u64)>) -> bool {
    let segment = |object| Segment {
        object,
        address: reader.reference(object, FOREIGN, "min"),
        length: reader.bytes(object, FOREIGN, "length"),
        session: reader.reference(object, FOREIGN, "scope"),
        taken: false,
    };
    let mut segments: Vec<Segment<'_>> = reader.objects.of(Kind::Segment).map(segment).collect();
    segments.sort_unstable_by_key(|each| (each.address, std::cmp::Reverse(each.length), each.object.id));
    let mut buffer = |object: &Object, role, address, capacity, session| {
        let (id, at, class) = (object.id, object.at, object.class);
        buffers.push(Buffer {
            id,
            at,
            role,
            capacity,
            limit: capacity,
            position: 0,
            address,
            session,
            class,
        });
    };

    let sessions = reader.objects.of(Kind::Session);
    let sessions: HashMap<u64, u64> =
        sessions.map(|session| (reader.reference(session, FOREIGN, "resourceList"), session.id)).collect();
    let mut links = MAX_LINKS;
    for list in reader.objects.of(Kind::ResourceList) {
        let session = sessions.get(&list.id).copied().unwrap_or(0);
        let mut at = reader.reference(list, FOREIGN, "fst");
        while let Some(cleanup) = reader.object(at, Kind::ResourceCleanup).filter(|_| links > 0) {
            links -= 1;
            at = reader.reference(cleanup, FOREIGN, "next");
            let Some(Freed { size, capacity, address, role }) = freed(reader, cleanup) else { continue };
            // Several memory segments may lie within one arena allocation. The one that covers most of it counts as its
            // owner, and the others count as views.
            let from = segments.partition_point(|each| each.address < address);
            let to = segments.partition_point(|each| each.address < address.saturating_add(size.max(1)));
            let mut owner = None;
            // Arena allocations do not overlap, so this loop visits each memory segment only once.
            for segment in segments.get_mut(from..to).into_iter().flatten().take(links) {
                links -= 1;
                if segment.taken || segment.session != session {
                    continue;
                }
                segment.taken = true;
                let Some(of) = owner else {
                    owner = Some(segment.object.id);
                    buffer(segment.object, role, address, capacity, session);
                    continue;
                };
                views.push((segment.object.id, of));
                buffer(segment.object, Role::View { of }, segment.address, segment.length, session);
            }
            if owner.is_none() {
                buffer(cleanup, role, address, capacity, session);
            }
        }
    }

    // Add the `MemorySegment` objects that no arena frees. Skip extremely long ones, which are views of the whole address
    // space and not allocations.
    let mut last: Option<(u64, u64)> = None;
    for segment in segments.iter().filter(|each| !each.taken && (1..MAX_BYTES).contains(&each.length)) {
        let Segment { object, address, length, session, .. } = *segment;
        let state =
            reader.object(session, Kind::Session).and_then(|each| reader.value(each, FOREIGN, "state"));
        if state == Some(CLOSED) {
            buffer(object, Role::Freed, address, length, session);
        } else if let Some((of, _)) = last.filter(|(_, end)| address.saturating_add(length) <= *end) {
            views.push((object.id, of));
            buffer(object, Role::View { of }, address, length, session);
        } else {
            last = Some((object.id, address.saturating_add(length)));
            buffer(object, Role::Foreign, address, length, 0);
        }
    }
    links > 0
}

fn freed(reader: &Reader<'_>, cleanup: &Object) -> Option<Freed> {
    // JDK 24 renamed these fields, so look each up under its name in JDK 24 and later, and then under its earlier name.
    let either =
        |names: [&'static str; 2]| names.into_iter().find_map(|name| reader.value(cleanup, FOREIGN, name));
    if let Some(address) = either(["val$allocationBase", "val$buf"]) {
        let bytes = size(either(["val$allocationSize", "val$alignedSize"])?);
        let capacity = either(["val$cleanupByteSize", "val$byteSize"]).map_or(bytes, size);
        let reserved = reader.value(cleanup, FOREIGN, "val$shouldReserve") != Some(0);
        let role = Role::Segment { size: bytes, reserved };
        return Some(Freed { size: bytes, capacity, address: address.cast_unsigned(), role });
    }
    let unmapper = reader.reference(cleanup, FOREIGN, "val$unmapper");
    let (size, capacity, address) = unmapping(reader, reader.object(unmapper, Kind::Unmapper)?);
    Some(Freed { size, capacity, address, role: Role::Map { size } })
}
