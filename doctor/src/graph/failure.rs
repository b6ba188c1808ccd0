//! Recognizes a dump that the JVM wrote on an OutOfMemoryError: the top frame of one thread is that error's constructor.

use std::io;

use crate::heap::Progress;
use crate::heap::pass::walk_whole;
use crate::hprof::{ClassDump, Header, Origin, Visitor, number};

#[derive(Default)]
struct Search {
    id_bytes: usize,
    class_name: Option<u64>,
    method_name: Option<u64>,
    class_serial: Option<u32>,
    frame: Option<u64>,
    thread: Option<u32>,
    has_seen_heap: bool,
}

/// Finds the serial number of the thread that ran out of memory. It reads only the beginning of the heap dump.
pub(super) fn failed_thread(origin: &Origin, header: &Header) -> io::Result<Option<u32>> {
    let mut search = Search { id_bytes: header.id_bytes, ..Search::default() };
    walk_whole(origin, header, &Progress::default(), &mut search)?;
    Ok(search.thread)
}

impl Visitor for Search {
    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        match bytes {
            b"java/lang/OutOfMemoryError" => self.class_name = Some(id),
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
