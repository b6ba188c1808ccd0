//! Reads the names that a report needs from the start of the dump again, because keeping every symbol would take more memory
//! than everything else.

use std::collections::{HashMap, HashSet};
use std::io;

use crate::hprof::{Header, Origin, Part, Place, Visitor, number};

use super::pass::{PartVisitor, Progress, run};

/// The most symbols that are kept from one heap dump.
const MAX_SYMBOLS: usize = 1 << 18;

/// One stack frame, given by the symbol id of its method's name and the serial number of its class.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame {
    pub(crate) method: u64,
    pub(crate) class_serial: u32,
}

#[derive(Default)]
struct Traces<'a> {
    id_bytes: usize,
    wanted: Option<&'a HashSet<u32>>,
    found: HashMap<u32, Vec<u64>>,
}

impl Visitor for Traces<'_> {
    const HEAP: bool = false;

    fn trace(&mut self, serial: u32, _thread: u32, frames: &[u8]) {
        if self.wanted.is_some_and(|wanted| wanted.contains(&serial)) {
            let frames = frames.chunks_exact(self.id_bytes).take(2_048).map(number).collect();
            self.found.insert(serial, frames);
        }
    }
}

impl PartVisitor for Traces<'_> {}

#[derive(Default)]
struct Frames {
    wanted: HashSet<u64>,
    found: HashMap<u64, Frame>,
}

impl Visitor for Frames {
    const HEAP: bool = false;

    fn frame(&mut self, frame: u64, method: u64, class_serial: u32) {
        if self.wanted.contains(&frame) {
            self.found.insert(frame, Frame { method, class_serial });
        }
    }
}

impl PartVisitor for Frames {}

struct Symbols<'a> {
    wanted: &'a HashSet<u64>,
    found: HashMap<u64, String>,
}

impl Visitor for Symbols<'_> {
    const HEAP: bool = false;

    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        if self.wanted.contains(&id) && self.found.len() < MAX_SYMBOLS {
            self.found.insert(id, printable(&String::from_utf8_lossy(bytes)));
        }
    }

    fn is_done(&self) -> bool {
        self.found.len() == self.wanted.len()
    }
}

impl PartVisitor for Symbols<'_> {}

/// Replaces control characters, so that the text is safe for a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// How many bytes are read past the start of a heap dump's last symbol, stack frame or stack trace record, so that this
/// record is read whole.
const MAX_RECORD: u64 = 4 << 20;

/// The first part of a heap dump, which holds its symbol and stack trace records. `end` is the offset at which the last such
/// record begins.
pub(crate) struct Front<'a> {
    pub(crate) origin: &'a Origin,
    pub(crate) header: &'a Header,
    pub(crate) end: u64,
}

impl Front<'_> {
    fn walk<V: PartVisitor>(&self, make: impl Fn() -> V + Sync) -> io::Result<Option<V>> {
        let at = self.header.size_bytes;
        let part = Part { from: Place { at, record_end: at }, end: self.end.saturating_add(MAX_RECORD) };
        let (mut visitors, _) = run(self.origin, self.header, &[part], 1, &Progress::default(), make)?;
        Ok(visitors.pop())
    }

    /// Reads the frames of the given stack traces, the top frame first.
    pub(crate) fn stacks(&self, traces: &HashSet<u32>) -> io::Result<HashMap<u32, Vec<Frame>>> {
        if traces.is_empty() {
            return Ok(HashMap::new());
        }
        let id_bytes = self.header.id_bytes;
        let make = || Traces { id_bytes, wanted: Some(traces), ..Traces::default() };
        let found = self.walk(make)?.map(|visitor| visitor.found).unwrap_or_default();
        let wanted: HashSet<u64> = found.values().flatten().copied().collect();
        let frames = self.walk(|| Frames { wanted: wanted.clone(), ..Frames::default() })?;
        let frames = frames.map(|visitor| visitor.found).unwrap_or_default();
        let none = Frame { method: 0, class_serial: 0 };
        let stack = |ids: Vec<u64>| ids.iter().map(|id| frames.get(id).copied().unwrap_or(none)).collect();
        Ok(found.into_iter().map(|(serial, ids)| (serial, stack(ids))).collect())
    }

    /// Reads the text of each symbol in `wanted`.
    pub(crate) fn symbols(&self, wanted: &HashSet<u64>) -> io::Result<HashMap<u64, String>> {
        if wanted.is_empty() {
            return Ok(HashMap::new());
        }
        let visitor = self.walk(|| Symbols { wanted, found: HashMap::new() })?;
        Ok(visitor.map(|visitor| visitor.found).unwrap_or_default())
    }
}
